//! Takes a checkpoint while other threads go on.
//!
//! `observe/scan.rs` says why no lease is missed, and why each key is saved as it was at one
//! moment.
//!
//! The highest token is read last. Tokens only rise, so it is above every token that was granted
//! before, and above the tokens of all leases that were seen. The remaining time of each lease
//! counts from the reading of the clock at the start, before which none of them was over.

use crate::checkpoint::{Content, Renewal, Saved, SavedDelay, SavedOptions, SavedRange};
use crate::clock::limits::LONGEST_TTL;
use crate::engine::Engine;
use crate::engine::lease_times::over_and_delayed;
use crate::engine::observe::Scanned;
use crate::engine::ticks::{Timeline, nanos};
use crate::queue::{LeaseHold, Numbering, QueuedLease, delayed};
use crate::table::Layout;
use crate::types::{Key, Nanos, SharedSort, Tick, Timestamp, Token};

/// The content of a checkpoint of this moment; see the head of this file.
pub(crate) fn save<L: Layout>(engine: &Engine<L>) -> Content {
    let mut saver = Saver::new(engine, false);
    engine.scan().all(&mut |part, seen| saver.add(&part, seen));
    saver.ranges = engine.spaces().save(saver.now);
    let newest = engine.shards().highest_token();
    Content {
        tick: nanos(engine.time.tick()),
        now: saver.now,
        floor: newest.unwrap_or_else(|| newest_token(engine)),
        ..saver.finish().with_seed(engine.seed)
    }
}

/// Collects the content of a checkpoint, or of an export.
pub(crate) struct Saver<'e, L: Layout> {
    engine: &'e Engine<L>,
    pub(crate) now: Timestamp,
    /// The holders are still there after a move. So their automatic renewals are saved too.
    is_export: bool,
    leases: Vec<Saved>,
    kept: Vec<SavedDelay>,
    limits: Vec<(Key, u32)>,
    /// Sorted.
    pub(crate) ranges: Vec<SavedRange>,
    /// The keys and tokens of the leases that were transferred. Only an export has them.
    pub(crate) transferred: Vec<(Key, Token)>,
    /// Only an export has these, too.
    pub(crate) numberings: Vec<((Key, Token), Numbering)>,
}

impl<'e, L: Layout> Saver<'e, L> {
    pub(crate) fn new(engine: &'e Engine<L>, is_export: bool) -> Self {
        Self {
            engine,
            now: engine.time.now(),
            is_export,
            leases: vec![],
            kept: vec![],
            limits: vec![],
            ranges: vec![],
            transferred: vec![],
            numberings: vec![],
        }
    }

    /// Adds a part that was seen at the clock reading `seen`.
    pub(crate) fn add(&mut self, part: &Scanned<'_>, seen: Timestamp) {
        let time = &self.engine.time;
        let now = self.now;
        match *part {
            Scanned::Lease(lease) => self.leases.push(Saved {
                key: lease.key,
                owner: lease.owner,
                token: lease.token,
                mode: lease.mode.get(),
                entries: 1,
                remaining: remaining(time, lease.deadline, now),
                options: None,
                attributes: None,
            }),
            Scanned::Queue(key, queue) => {
                let tick = time.tick_of(seen);
                let (over, until) = over_and_delayed(time, queue, tick);
                if let Some(until) = until {
                    self.kept.push(SavedDelay {
                        key,
                        remaining: remaining(time, until, now),
                    });
                }
                self.limits
                    .extend(queue.holders.set_limit.map(|limit| (key, limit)));
                let holders = queue.holders.iter();
                for holder in holders.filter(|holder| !over.contains_key(&holder.token)) {
                    let before = self.leases.len();
                    self.save_holder(key, holder, tick);
                    // A lease is saved as one entry for each hold. Its attributes go with the first
                    // one.
                    if let Some(first) = self.leases.get_mut(before)
                        && !holder.attributes.is_default()
                    {
                        first.attributes = Some(Box::new(holder.attributes.clone()));
                    }
                    if holder.was_transferred && self.leases.len() > before {
                        self.transferred.push((key, holder.token));
                    }
                }
            }
        }
    }

    /// Adds the holds of a lease, unless the checkpoint leaves it out.
    fn save_holder(&mut self, key: Key, holder: &QueuedLease, tick: Tick) {
        let time = &self.engine.time;
        // Read once, because another thread may change it. Read even if the session is over: the
        // lease was live when the queue was read.
        let ends = holder.session.as_ref().map(|session| session.deadline());
        let ends = ends.unwrap_or(Tick::ENDLESS);
        // The lease is one of an `acquire_all` that still waits for other keys. No caller knows of
        // the lease yet, and the acquisition ends with this process.
        if ends <= tick || holder.session.is_some() && ends >= time.last_tick() {
            return;
        }
        // The `lock_delay` and `min_hold` of lapsed holds are saved with the first hold that
        // lasts.
        let mut kept_until = holder.delayed_until;
        for hold in holder.holds() {
            if hold.deadline <= tick {
                let delay_end = delayed(hold, hold.deadline, |end, delay| time.after(end, delay));
                kept_until = kept_until.max(delay_end).max(hold.min_until);
            }
        }
        for (number, hold) in holder.numbered() {
            if hold.deadline <= tick {
                continue;
            }
            let min_until = hold.min_until.max(std::mem::take(&mut kept_until));
            let options = SavedOptions {
                lock_delay: nanos(hold.lock_delay),
                min_hold: self.left(min_until),
                max_hold: (hold.cap < Tick::ENDLESS).then(|| self.left(hold.cap)),
                renewal: self.renewal_of(hold, holder.is_offered(number)),
            };
            self.leases.push(Saved {
                key,
                owner: holder.owner,
                token: holder.token,
                mode: hold.mode,
                entries: hold.times,
                remaining: remaining(time, hold.deadline.min(ends), self.now),
                options: (options != SavedOptions::default()).then_some(options),
                attributes: None,
            });
        }
        if self.is_export
            && let Some(numbering) = holder.numbering(tick)
        {
            self.numberings.push(((key, holder.token), numbering));
        }
    }

    /// The automatic renewal of a hold. Only an export has it.
    fn renewal_of(&self, hold: &LeaseHold, is_offered: bool) -> Option<Renewal> {
        if !self.is_export {
            return None;
        }
        let renewal = hold.auto_renewal?;
        let due = if is_offered || renewal.next == Tick::ENDLESS {
            Renewal::UNTAKEN
        } else {
            self.left(renewal.next.min(hold.deadline))
        };
        Some(Renewal {
            ttl: nanos(renewal.ttl),
            due,
        })
    }

    /// The time from the start of the checkpoint to that tick.
    fn left(&self, tick: Tick) -> Nanos {
        self.engine.time.nanos_until(tick, self.now)
    }

    /// The number of holds, lock-delays and limits so far.
    pub(crate) fn len(&self) -> usize {
        self.leases.len() + self.kept.len() + self.limits.len()
    }

    pub(crate) fn finish(mut self) -> Content {
        // A stable sort, which keeps the holds of a lease in their order.
        self.leases.sort_by_key(Saved::name);
        self.kept.sort_by_key(|kept| kept.key);
        self.limits.order_by_key(|own| own.0);
        Content::of_leases(self.leases, self.kept, self.limits, self.ranges)
    }
}

/// The time until a tick, in nanoseconds. Rounding, a grace period or a lock-delay can make it
/// longer than any TTL. It is cut to the 146 years that can be read again.
fn remaining(time: &Timeline, tick: Tick, now: Timestamp) -> Nanos {
    time.nanos_until(tick, now).min(nanos(LONGEST_TTL))
}

/// An upper bound of all tokens that were granted before the call.
fn newest_token<L: Layout>(engine: &Engine<L>) -> Token {
    let bits = engine.scan().class_bits();
    let mut newest = Token::NONE;
    for class in 0..1_usize << bits {
        let of_class = engine.with_cold(engine.time.now(), |thread| {
            engine.table.newest_token(thread, class, bits)
        });
        newest = newest.max(of_class);
    }
    newest
}
