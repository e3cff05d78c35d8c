//! Starts an engine with the leases of a checkpoint, or adds those of a shard's export.

use std::time::Duration;

use crate::checkpoint::{Content, Renewal, RestoreError, Saved};
use crate::engine::Engine;
use crate::engine::observe::ObservedChange;
use crate::engine::ticks::nanos;
use crate::error::BuildError;
use crate::events::EventKind;
use crate::queue::{AutoRenewal, LeaseHold, QueuedLease};
use crate::reservation::ReservationError;
use crate::table::{CellContents, Layout};
use crate::types::{Key, Nanos, Tick, Timestamp};

/// Starts with the leases of a checkpoint. No other thread knows of the engine yet.
pub(crate) fn restore<L: Layout>(
    engine: &Engine<L>,
    content: &Content,
    grace: Duration,
) -> Result<(), RestoreError> {
    let leases = content.len() + content.marked_keys().count();
    // A checkpoint is not an atomic snapshot: a slot may have passed from one of its leases to
    // another in between, so it may have a few more than `max_keys`. They keep their slots, and the
    // next ones are given when enough of them have ended. (Of a replica, `Content::check` has
    // compared the number with the limit of the log.)
    let limit = L::MAX_LEASES;
    if leases > limit {
        return Err(RestoreError::MaxKeys { leases, limit });
    }
    let now = engine.time.now();
    if engine.time.authority(now) == Some(Duration::ZERO) {
        // The manager that has the authority grants the keys of this shard.
        let error = engine.authority.error().unwrap_or(ReservationError::Lost);
        return Err(BuildError::Reservation { error }.into());
    }
    let restorer = Restorer {
        engine,
        now,
        grace,
        is_import: false,
    };
    put_keys(restorer, content)?;
    put_ranges(restorer, content)
}

/// Adds the leases on keys of a shard whose gate is closed, and which has none here.
pub(crate) fn import_keys<L: Layout>(
    engine: &Engine<L>,
    content: &Content,
) -> Result<(), RestoreError> {
    put_keys(importer(engine), content)
}

/// The same for its locks in spaces.
pub(crate) fn import_ranges<L: Layout>(
    engine: &Engine<L>,
    content: &Content,
) -> Result<(), RestoreError> {
    put_ranges(importer(engine), content)
}

fn importer<L: Layout>(engine: &Engine<L>) -> Restorer<'_, L> {
    Restorer {
        engine,
        // A reading that lags would take time off the leases, whose holders know their deadlines.
        now: engine.time.precise_now(),
        grace: Duration::ZERO,
        is_import: true,
    }
}

fn put_keys<L: Layout>(restorer: Restorer<'_, L>, content: &Content) -> Result<(), RestoreError> {
    for leases in content.by_key() {
        let key = leases[0].key;
        if !restorer.is_import {
            restorer.engine.spaces().note_stray(key);
        }
        // A lock-delay or a limit is kept by the key's queue, so such a key needs one.
        let is_marked = content.delay_of(key).is_some() || content.limit_of(key).is_some();
        if !is_marked && Saved::fit_table(leases) {
            for lease in leases {
                restorer.restore_plain(lease)?;
            }
        } else {
            restorer.restore_queue(key, leases, content)?;
        }
    }
    // A free key may have a lock-delay or a limit too. The loop above has not seen it.
    for key in content.marked_keys() {
        let held = content.leases.binary_search_by_key(&key, |lease| lease.key);
        if held.is_err() {
            restorer.restore_queue(key, &[], content)?;
        }
    }
    Ok(())
}

fn put_ranges<L: Layout>(restorer: Restorer<'_, L>, content: &Content) -> Result<(), RestoreError> {
    for range in &content.ranges {
        let deadline = restorer.resumed(range.key, range.remaining)?;
        restorer.engine.spaces().restore(range, deadline);
    }
    Ok(())
}

/// Puts leases back at the clock reading `now`. Each lasts `grace` longer than it had left.
#[derive(Clone, Copy)]
struct Restorer<'e, L: Layout> {
    engine: &'e Engine<L>,
    now: Timestamp,
    grace: Duration,
    /// The holders are still there, so automatic renewals go on.
    is_import: bool,
}

impl<L: Layout> Restorer<'_, L> {
    /// The tick at which a lease is over that had `left` nanoseconds left.
    fn resumed(self, key: Key, left: Nanos) -> Result<Tick, RestoreError> {
        let time = &self.engine.time;
        let grace = self.grace;
        let resumed = time.resumed(self.now, left.saturating_add(nanos(grace)));
        resumed.ok_or(RestoreError::TooLong { key, grace })
    }

    /// The tick that is `left` nanoseconds away, or the last one. After a restart a lock-delay is
    /// rather too long than too short.
    #[inline(never)]
    fn after(self, left: Nanos) -> Tick {
        let time = &self.engine.time;
        time.resumed(self.now, left).unwrap_or(time.last_tick())
    }

    fn restore_plain(self, lease: &Saved) -> Result<(), RestoreError> {
        let key = lease.key;
        let contents = CellContents {
            key,
            token: lease.token,
            owner: lease.owner,
            deadline: self.resumed(key, lease.remaining)?,
            mode: lease.mode.into(),
        };
        self.engine.with_cold(self.now, |thread| {
            let engine = self.engine;
            let hash = engine.table.hash(key);
            engine.queues().in_event_order(thread, key, hash, |thread| {
                let put = engine.table.put(thread, &contents, hash);
                let put = put.map_err(|_| RestoreError::NoRoom { key })?;
                engine.schedule(put.handle.cell(), put.wheel, contents.deadline);
                if self.is_import {
                    engine.events().emit(
                        thread,
                        &ObservedChange::of_plain(EventKind::Granted, contents),
                    );
                }
                Ok(())
            })
        })
    }

    fn restore_queue(
        self,
        key: Key,
        leases: &[Saved],
        content: &Content,
    ) -> Result<(), RestoreError> {
        let engine = self.engine;
        let hash = engine.table.hash(key);
        let mut holders = vec![];
        for holds in leases.chunk_by(Saved::is_of) {
            holders.push(self.holder(holds)?);
        }
        let kept = content.delay_of(key).map(|left| self.after(left));
        let restored = engine.with_cold(self.now, |thread| {
            engine.queues().lock(thread, key, hash).restore(
                holders,
                kept,
                content.limit_of(key),
                self.is_import,
            )
        });
        restored.map_err(|_| RestoreError::NoRoom { key })
    }

    /// A lease with these holds.
    fn holder(self, holds: &[Saved]) -> Result<QueuedLease, RestoreError> {
        let time = &self.engine.time;
        let tick = time.tick_of(self.now);
        let first = &holds[0];
        let others = &holds[1..];
        let mut holder = QueuedLease::new(first.token, first.owner, None, self.hold(first)?);
        holder.attributes = first.attributes();
        for other in others {
            holder.enter((self.hold(other)?, false), tick, |tick, length| {
                time.after(tick, length)
            });
        }
        Ok(holder)
    }

    /// A hold without a guard.
    fn hold(self, saved: &Saved) -> Result<LeaseHold, RestoreError> {
        let deadline = self.resumed(saved.key, saved.remaining)?;
        let mut hold = LeaseHold::plain(deadline);
        hold.mode = saved.mode;
        hold.times = saved.entries;
        let Some(options) = &saved.options else {
            return Ok(hold);
        };
        hold.lock_delay = options.lock_delay.to_duration();
        if options.min_hold > Nanos::ZERO {
            hold.min_until = self.after(options.min_hold);
        }
        if let Some(left) = options.max_hold {
            // The hold ends at its deadline or later, so its cap is no earlier.
            hold.cap = self
                .after(left.saturating_add(nanos(self.grace)))
                .max(deadline);
        }
        if self.is_import
            && let Some(renewal) = options.renewal
        {
            let ttl = renewal.ttl.to_duration();
            let next = self.after(renewal.due);
            hold.auto_renewal = Some(AutoRenewal { ttl, next });
            hold.renew_next(self.engine.time.tick_of(self.now), next);
            if renewal.due == Renewal::UNTAKEN {
                hold.auto_renewal = Some(AutoRenewal {
                    ttl,
                    next: Tick::ENDLESS,
                });
            }
        }
        Ok(hold)
    }
}
