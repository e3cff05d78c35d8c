//! Takes a checkpoint while other threads go on.
//!
//! `observe/survey.rs` says why no lease is missed, and why each key is saved as it was at one moment.
//!
//! The highest token is read last. Tokens only rise, so it is above every token that was granted before, and
//! above the tokens of all leases that were seen. The remaining time of each lease counts from the reading of
//! the clock at the start, before which none of them was over.

use crate::checkpoint::{Content, Kept, Saved, Terms};
use crate::clock::limits::LONGEST_TTL;
use crate::engine::Engine;
use crate::engine::observe::Surveyed;
use crate::engine::queued::terms::over_and_kept;
use crate::engine::ticks::{Timeline, nanos};
use crate::queue::{Entry, Holder, delayed};
use crate::table::Layout;
use crate::types::Key;

/// The content of a checkpoint of this moment; see the head of this file.
pub(crate) fn save<L: Layout>(engine: &Engine<L>) -> Content {
    let time = &engine.time;
    let now = time.now();
    let (mut leases, mut kept) = (vec![], vec![]);
    engine.survey().all(|part, seen| match part {
        Surveyed::Lease(lease) => leases.push(Saved {
            key: lease.key,
            owner: lease.owner,
            token: lease.token,
            mode: lease.mode.get(),
            entries: 1,
            remaining: remaining(time, lease.deadline, now),
            terms: None,
        }),
        Surveyed::Queue(key, queue) => {
            let tick = time.tick_of(seen);
            let (over, until) = over_and_kept(time, queue, tick);
            kept.extend(until.map(|until| Kept {
                key,
                remaining: remaining(time, until, now),
            }));
            let holders = queue.holders.iter();
            let live = holders.filter(|it| !over.contains_key(&it.token));
            leases.extend(live.flat_map(|holder| save_holder(time, key, holder, tick, now)));
        }
    });
    // A stable sort, which keeps the entries of a lease in their order.
    leases.sort_by_key(Saved::place);
    kept.sort_unstable_by_key(|kept| kept.key);
    Content {
        format: Content::format_of(&leases),
        seed: engine.seed,
        tick: nanos(time.tick()),
        now,
        floor: newest_token(engine),
        log: None,
        leases,
        kept,
    }
}

/// The entries of a lease; none if the checkpoint leaves the lease out.
fn save_holder(time: &Timeline, key: Key, holder: &Holder, tick: u64, now: u64) -> Vec<Saved> {
    // Read once, because another thread may change it. Read even if the session is over: the lease was
    // live when the queue was read.
    let ends = holder.session.as_ref().map(|session| session.deadline());
    let ends = ends.unwrap_or(u64::MAX);
    // The lease is one of an `acquire_all` that still waits for other keys. No caller knows of the lease
    // yet, and the acquisition ends with this process.
    if ends <= tick || holder.session.is_some() && ends >= time.last_tick() {
        return vec![];
    }
    let left = |tick| time.nanos_until(tick, now);
    let (lasting, lapsed): (Vec<&Entry>, Vec<&Entry>) =
        holder.entries().partition(|entry| entry.deadline > tick);
    // The lock-delays and minimum holds of lapsed entries are saved with the first entry that lasts.
    let after = |tick, length| time.after(tick, length);
    let kept = |entry: &&Entry| delayed(entry, entry.deadline, after).max(entry.min_until);
    let mut kept = lapsed.iter().map(kept).fold(holder.kept_until, u64::max);
    let save = |entry: &Entry| {
        let terms = Terms {
            lock_delay: nanos(entry.lock_delay),
            min_hold: left(entry.min_until.max(std::mem::take(&mut kept))),
            max_hold: (entry.cap < u64::MAX).then(|| left(entry.cap)),
            // The guard for which the manager renews the entry will be gone.
            renewal: None,
        };
        Saved {
            key,
            owner: holder.owner,
            token: holder.token,
            mode: entry.mode,
            entries: entry.times,
            remaining: remaining(time, entry.deadline.min(ends), now),
            terms: (terms != Terms::default()).then_some(terms),
        }
    };
    lasting.into_iter().map(save).collect()
}

/// The time until a tick, in nanoseconds. Rounding, a grace period or a lock-delay can make it longer
/// than any TTL. It is cut to the 146 years that can be read again.
fn remaining(time: &Timeline, tick: u64, now: u64) -> u64 {
    time.nanos_until(tick, now).min(nanos(LONGEST_TTL))
}

/// A token such that no token granted before the call is above it.
fn newest_token<L: Layout>(engine: &Engine<L>) -> u64 {
    let bits = engine.survey().class_bits();
    let newest = |class| {
        engine.with(engine.time.now(), |thread| {
            engine.table.newest_token(thread, class, bits)
        })
    };
    (0..1_usize << bits).map(newest).max().unwrap_or(0)
}
