//! The leases that a queue holds: how they change, are renewed by the manager, and end.
//!
//! `sweep` runs each time that a queue is served (`hand_over.rs`).

use std::sync::Weak;

use super::{LockedKey, LockedQueue};
use crate::engine::lease_times::{self, MIN_RENEWED_TICKS};
use crate::engine::observe::{ObservedChange, kind_of};
use crate::engine::ticks::Timeline;
use crate::events::EventKind;
use crate::queue::{AutoRenewal, EndSignal, LeaseHold, QueuedLease};
use crate::sync::failpoint::failpoint;
use crate::table::Layout;
use crate::types::{Key, Loss, Mode, Tick, Timestamp, Token};

impl<L: Layout> LockedKey<'_, L> {
    /// Ends the lease with that token, whose session is over.
    pub(in crate::engine) fn end_session_lease(&mut self, token: Token) {
        self.take_over_session_lease();
        if let Some(mut queued) = self.queue() {
            // It may have left the session since it was taken out of its book.
            let holder = queued.queue.holders.get(token);
            if let Some(holder) = holder
                && (holder.session.as_ref()).is_some_and(|own| own.until() == Tick::ZERO)
            {
                queued.end_holder(token, holder.loss_with_session());
            }
            failpoint!("session/winding");
            self.serve();
        }
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Ends the queue's leases that are over, and renews those that the manager renews.
    #[inline]
    pub(super) fn sweep(&mut self, now: Timestamp) {
        if self.queue.holders.may_be_due(self.thread.tick) || self.queue.delayed_until.is_some() {
            self.sweep_slow(now);
        }
    }

    #[inline(never)]
    fn sweep_slow(&mut self, now: Timestamp) {
        for (token, loss) in self.queue.holders.over(self.thread.tick) {
            failpoint!("queue/sweeping");
            self.end_holder(token, loss);
        }
        for token in self.queue.holders.to_maintain(self.thread.tick) {
            self.maintain_holder(token, now);
        }
        if self.queue.holders.due() <= self.thread.tick {
            self.queue.holders.update_due();
        }
        if self
            .queue
            .delayed_until
            .is_some_and(|until| until <= self.thread.tick)
        {
            self.end_lock_delay();
        }
    }

    /// Renews the holds that the manager renews, and updates the lease's mode and deadline after
    /// holds have lapsed.
    fn maintain_holder(&mut self, token: Token, now: Timestamp) {
        let time = &self.base.time;
        let key = self.key;
        let tick = self.thread.tick;
        // The successor of a manager that has resigned waits until no lease is held. Automatic
        // renewals would keep it waiting for ever.
        let has_resigned = self.base.authority.has_resigned();
        let given_up = self.change_holder(token, false, |holder| {
            let was_renewed = holder.is_auto_renewed();
            holder.maintain(tick, |hold| {
                if has_resigned {
                    hold.auto_renewal = None;
                }
                auto_renew(hold, time, now, tick);
            });
            let given_up = ObservedChange::of_holder(EventKind::GivenUp, key, holder);
            (was_renewed && !holder.is_auto_renewed()).then_some(given_up)
        });
        if let Some(Some(given_up)) = given_up {
            self.base
                .metrics
                .auto_renewal_ended(self.thread, key, token);
            self.emit(&given_up);
        }
    }

    /// Changes a lease. Emits an event if `always` is set, or if the lease's mode or deadline has
    /// changed. If the lease's mode no longer covers a lapsed hold, the guard of that hold is
    /// notified that it has lost the lease.
    pub(super) fn change_holder<R>(
        &mut self,
        token: Token,
        always: bool,
        f: impl FnOnce(&mut QueuedLease) -> R,
    ) -> Option<R> {
        let tick = self.thread.tick;
        let (result, effects) = self.queue.holders.change(token, |holder| {
            let before = Before {
                mode: holder.mode,
                deadline: holder.deadline,
            };
            let result = f(holder);
            (result, before.effects(self.key, holder, tick, always))
        })?;
        self.announce(effects);
        Some(result)
    }

    #[inline(never)]
    fn announce(&mut self, effects: LeaseChangeEffects) {
        let LeaseChangeEffects { renewed, lapsed } = effects;
        self.thread.signal_loss(&lapsed, Loss::Expired);
        if let Some(renewed) = renewed {
            self.emit(&renewed);
        }
    }

    /// Ends a lease that the queue holds: counts it, sets the signals, and begins the lock-delay if
    /// the lease's options ask for one.
    #[inline(never)]
    pub(super) fn end_holder(&mut self, token: Token, loss: Loss) {
        self.end_present(self.queue.holders.current(token), loss);
    }

    /// The same for the present token of a lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end_present(&mut self, token: Token, loss: Loss) {
        let Some(holder) = self.queue.holders.take(token) else {
            return;
        };
        self.queue.note_end(token);
        self.thread.counters.add_end();
        self.base.table.uncount(|| self.key);
        self.thread.vacated += 1;
        if loss != Loss::Released || self.thread.observed {
            self.report_end(&holder, loss);
        }
        if !holder.is_plain() {
            self.follow_end(&holder, loss);
        }
        self.queue.holders.recycle(holder);
    }

    /// Begins the lock-delay of a lease that has ended, and tells its guards and its session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn follow_end(&mut self, holder: &QueuedLease, loss: Loss) {
        let tick = self.thread.tick;
        if let Some(until) = lease_times::delayed_until(&self.base.time, holder, loss, tick) {
            self.delay_until(until);
        }
        if holder.watches().next().is_some() {
            self.thread.signal_loss(holder.watches(), loss);
        }
        if holder.session.is_some() {
            self.thread
                .signal_loss(&holder.leave_session(self.key, loss), loss);
        }
    }

    /// Counts the way in which a lease has ended, and tells subscribers.
    #[inline(never)]
    fn report_end(&mut self, holder: &QueuedLease, loss: Loss) {
        let (base, key) = (self.base, self.key);
        let thread = &mut *self.thread;
        let clean = lease_times::is_clean(holder, loss);
        if !clean {
            base.table.keep_name_of_lost(key);
        }
        // A lease without a deadline belongs to an unfinished `acquire_all`, whose caller never got
        // it.
        if !clean
            && !matches!(loss, Loss::Revoked | Loss::Moved)
            && holder.deadline() < base.time.last_tick()
        {
            let contents = holder.contents(key, holder.deadline());
            base.table
                .keep_expired_with(&contents, || holder.attributes.clone());
        }
        let lag = thread.tick - holder.deadline().min(thread.tick);
        match loss {
            Loss::Expired | Loss::MaxHold => thread.counters.add_expired(lag),
            Loss::SessionOver if !clean => thread.counters.add_expired(lag),
            Loss::Revoked | Loss::Moved => thread.counters.add_revoked(),
            _ => {}
        }
        let kind = if clean {
            EventKind::Released
        } else {
            kind_of(loss)
        };
        self.emit(&ObservedChange::of_holder(kind, key, holder));
        self.queue.last = self.thread.last_end.take();
    }

    /// Extends the lock-delay to that tick. Meanwhile the key takes a slot.
    pub(super) fn delay_until(&mut self, tick: Tick) {
        if self.queue.delay_until(tick) {
            self.base.capacity.count_delayed(self.thread, 1);
        }
    }

    /// Returns the tick at which the lock-delay would have ended.
    pub(super) fn end_lock_delay(&mut self) -> Option<Tick> {
        let until = self.queue.delayed_until.take()?;
        self.base.capacity.count_delayed(self.thread, -1);
        Some(until)
    }
}

/// Renews a hold for the manager, and plans its next renewal.
fn auto_renew(hold: &mut LeaseHold, time: &Timeline, now: Timestamp, tick: Tick) {
    let Some(AutoRenewal { ttl, .. }) = hold.auto_renewal else {
        return;
    };
    // Also while the shard is frozen or the term has lapsed: no holder sees the new
    // deadline before the thaw or the next term.
    let deadline = time.deadline_of(now, ttl).unwrap_or(Tick::ENDLESS);
    hold.extend(deadline.max(tick + MIN_RENEWED_TICKS).min(time.last_tick()));
    hold.renew_next(tick, time.part(tick, ttl, 3));
    if hold.deadline >= hold.cap {
        hold.auto_renewal = None;
    }
}

/// The effects of a change of a lease on subscribers and guards.
struct LeaseChangeEffects {
    renewed: Option<ObservedChange>,
    /// The signals of the guards that have lost the lease.
    lapsed: Vec<Weak<EndSignal>>,
}

/// A lease's mode and deadline before a change.
#[derive(Clone, Copy)]
struct Before {
    mode: Mode,
    deadline: Tick,
}

impl Before {
    #[inline(never)]
    fn effects(
        self,
        key: Key,
        holder: &mut QueuedLease,
        tick: Tick,
        always_emits: bool,
    ) -> LeaseChangeEffects {
        let lapsed = if holder.mode == self.mode {
            holder.take_gone()
        } else {
            holder.take_lapsed_watches(tick)
        };
        let has_changed = holder.mode != self.mode || holder.deadline != self.deadline;
        let emits = always_emits || has_changed && holder.deadline > tick;
        let renewed = ObservedChange::of_holder(EventKind::Renewed, key, holder);
        LeaseChangeEffects {
            renewed: emits.then_some(renewed),
            lapsed,
        }
    }
}
