//! How an acquisition becomes an entry of a lease that a queue holds, and how the entry is left; see
//! `queue/entries.rs`.

use std::time::Duration;

use super::Engine;
use super::grant::Denied;
use super::observe::Change;
use super::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{Acquired, AutoRenewal, Entry, Holder, KeyQueue, LeaveOutcome, Request};
use crate::table::{BY_TOKEN, Handle, Layout, Local, Name};
use crate::types::{Key, Loss, Mode};

/// The least length of a lease that the manager renews, in ticks: one tick for each third.
pub(super) const KEPT_TICKS: u64 = 3;

impl<L: Layout> Engine<L> {
    /// Enters a lease that the owner holds already once more.
    pub(super) fn enter_again(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        request: &Request,
        token: u64,
        now: u64,
    ) -> Result<Acquired, Denied> {
        let plain = &request.plain;
        let deadline = self.time.deadline(now, plain.ttl);
        let deadline = deadline.map_err(|bad| Denied::Other(plain.refused(Some(bad))))?;
        if queue.holders.get(token).is_some_and(|it| !it.has_room()) {
            let capacity = u32::MAX as usize;
            return Err(Denied::Other(AcquireError::CapacityExceeded { capacity }));
        }
        let entry = self.entry(thread, request, deadline);
        let tick = thread.now;
        let entered = self.change_holder(thread, queue, (plain.key, token), true, |holder| {
            let number = holder.enter(entry, tick, |tick, length| self.time.after(tick, length));
            Acquired::queued(holder, number)
        });
        entered.ok_or(Denied::Again)
    }

    /// Changes a lease, and then tells of the change. Event streams are told if `always` is set, or if the
    /// lease's mode or deadline has changed. If the lease's mode no longer covers a lapsed entry, the guard
    /// of that entry is told that it has lost the lease.
    pub(super) fn change_holder<R>(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        (key, token): (Key, u64),
        always: bool,
        f: impl FnOnce(&mut Holder) -> R,
    ) -> Option<R> {
        let tick = thread.now;
        let (result, renewed, lapsed) = queue.holders.change(token, |holder| {
            let before = (holder.mode, holder.deadline);
            let result = f(holder);
            let lapsed = if holder.mode == before.0 {
                holder.take_gone()
            } else {
                holder.take_lapsed_watches(tick)
            };
            let changed = (holder.mode, holder.deadline) != before && holder.deadline > tick;
            let renewed = Change::of_holder(EventKind::Renewed, key, holder);
            (result, (always || changed).then_some(renewed), lapsed)
        })?;
        Self::tell_loss(thread, &lapsed, Loss::Expired);
        if let Some(renewed) = renewed {
            self.tell(thread, &renewed);
        }
        Some(result)
    }

    /// The lease that is granted to that request.
    pub(super) fn new_holder(
        &self,
        thread: &Local,
        request: &Request,
        token: u64,
        now: u64,
        deadline: u64,
    ) -> Holder {
        let mut entry = self.entry(thread, request, deadline);
        // As if it came from the table, which does not know of guards.
        entry.unguarded |= request.fits_table();
        let mut holder = Holder::new(token, request.plain.owner, Some(now), entry);
        holder.session.clone_from(&request.session);
        holder
    }

    /// What the request asks of its lease, counted from now.
    fn entry(&self, thread: &Local, request: &Request, deadline: u64) -> Entry {
        let (tick, ttl) = (thread.now, request.plain.ttl);
        let after = |length| self.time.after(tick + 1, length);
        let cap = request.terms.max_hold.map_or(u64::MAX, after);
        let mut entry = Entry {
            mode: request.mode,
            deadline,
            cap,
            lock_delay: request.terms.lock_delay,
            min_until: match request.terms.min_hold {
                Duration::ZERO => 0,
                length => after(length),
            },
            auto_renewal: None,
            times: 1,
            unguarded: request.unguarded,
            unwinding: request.unwinding,
        };
        if request.session.is_some() {
            // The session is kept alive, and with it the lease.
            entry.deadline = cap;
        } else if request.terms.max_hold.is_some() {
            // Long enough for at least one tick between a renewal and the end.
            let least = (tick + KEPT_TICKS).min(self.time.limit_tick());
            entry.deadline = deadline.max(least).min(cap);
            let next = self.time.part(tick, ttl, 3);
            entry.auto_renewal = Some(AutoRenewal { ttl, next });
            entry.renew_next(tick, next);
        }
        entry
    }

    /// Leaves an entry; leaving the last one frees the key. `dropped` means that the guard was dropped, maybe
    /// by a panic.
    pub(super) fn leave_entry(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        name: &Name,
        dropped: bool,
    ) -> LeaveOutcome {
        let tick = thread.now;
        // A former token may go with the entry.
        let token = queue.holders.current(name.token);
        let left = self.change_holder(thread, queue, (name.key, token), false, |holder| {
            if dropped && std::thread::panicking() {
                let after = |tick, length| self.time.after(tick, length);
                holder.fail(name.entry, tick, after);
            }
            let entry = match name.entry {
                BY_TOKEN => holder.entry_of(name.token, tick),
                entry => Some(entry),
            };
            entry.map_or(LeaveOutcome::Lapsed, |entry| holder.leave(entry, tick))
        });
        let left = left.unwrap_or(LeaveOutcome::Lapsed);
        if left == LeaveOutcome::Last {
            self.end_holder(thread, queue, name.key, token, Loss::Released);
        }
        left
    }

    /// Takes back an entry that was granted to an acquisition which has been given up. It leaves no trace,
    /// such as a lock-delay.
    pub(super) fn cancel_entry(&self, name: &Name) {
        self.with(self.time.now(), |thread| {
            self.with_holder(thread, name, |engine, thread, queue| {
                let tick = thread.now;
                let cancel = |holder: &mut Holder| holder.cancel(name.entry, tick);
                let token = queue.holders.current(name.token);
                let lease = (name.key, token);
                if engine.change_holder(thread, queue, lease, false, cancel)
                    == Some(LeaveOutcome::Last)
                {
                    engine.end_holder(thread, queue, name.key, token, Loss::Released);
                }
            });
        });
    }

    /// Notes that the entry has no guard any more. The entry stays, and can be left by token.
    pub(crate) fn unguard(&self, name: &Name) {
        self.with(self.time.now(), |thread| {
            self.with_holder(thread, name, |_, _, queue| {
                let unguard = |holder: &mut Holder| holder.unguard(name.entry);
                queue.holders.change(name.token, unguard);
            });
        });
    }

    /// The deadline of that entry of a lease that a queue holds, whatever the other entries ask for.
    pub(crate) fn entry_deadline(&self, name: &Name) -> Option<u64> {
        let mut stripe = self.queues.lock(name.hash);
        stripe
            .get(name.key)?
            .holders
            .get(name.token)?
            .entry_deadline(name.entry)
    }

    /// Makes the guard's entry ask for that mode, if the lease covers it now. Then the lease keeps it when the
    /// other entries are left. Returns the token under which the lease has that mode; `None` if it does not cover it.
    pub(crate) fn keep_mode(&self, name: &Name, mode: Mode) -> Option<u64> {
        self.with(self.time.now(), |thread| {
            self.with_holder(thread, name, |_, thread, queue| {
                let tick = thread.now;
                queue.holders.change(name.token, |holder| {
                    let kept = holder.mode.covers(mode)
                        && holder.set_mode(name.entry, tick, |own| own.join(mode));
                    kept.then(|| holder.update_token(name.entry))
                })?
            })?
        })
    }
}

impl Acquired {
    /// The entry with that number, of a lease that a queue holds.
    pub(super) fn queued(holder: &Holder, number: u64) -> Self {
        Self {
            handle: Handle::queued(holder.mode.code(), number),
            token: holder.token,
            deadline: holder.deadline(),
        }
    }
}
