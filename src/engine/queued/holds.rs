//! How an acquisition becomes a hold of a lease in a queue, and how the hold is left;
//! see `queue/holds.rs`.

use super::{LockedQueue, QueueHandler, RequestHandler};
use crate::engine::grant::Denied;
use crate::engine::lease_times;
use crate::engine::seam::GuardOp;
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, GuardedHolds, KeyQueue, LeaveOutcome, QueuedLease};
use crate::table::{BY_TOKEN, GrantId, Handle, Layout};
use crate::types::{Amendment, Key, Loss, Mode, Tick, Timestamp, Token};

impl<L: Layout> RequestHandler<'_, L> {
    /// Notes that the hold has no guard any more. The hold stays, and can be left by token.
    #[inline]
    pub(crate) fn unguard(self, handle: Handle, key: Key, token: Token) {
        if !(handle.is_in_session() && self.engine.sessions().unguard(handle, key, token)) {
            self.unguard_slow(handle, key, token);
        }
    }

    #[inline(never)]
    fn unguard_slow(self, handle: Handle, key: Key, token: Token) {
        if let Some(coordinator) = self.engine.coordinator()
            && let Some(guard) = coordinator.guard(handle.hold())
        {
            drop(guard.call(GuardOp::Detach));
            return;
        }
        let name = &GrantId {
            hold: handle.hold(),
            ..self.engine.name(key, token)
        };
        self.queues().unguard_hold(name);
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Takes back a hold that was granted to an acquisition which has been given up. It leaves no
    /// trace, such as a lock-delay. False if the lease is not here, or is exported.
    pub(crate) fn cancel_hold(self, name: &GrantId) -> bool {
        let cancelled = self.change_lease(name, |queued| {
            if self.engine.shards().is_exported(name.key) {
                return false;
            }
            let tick = queued.thread.tick;
            let token = queued.queue.holders.current(name.token);
            let left = queued.change_holder(token, false, |holder| holder.cancel(name.hold, tick));
            if left == Some(LeaveOutcome::Last) {
                queued.end_holder(token, Loss::Released);
            }
            true
        });
        cancelled == Some(true)
    }

    /// Begins the lock-delay of that hold. Its holder has panicked on another node.
    pub(in crate::engine) fn fail_hold(self, name: &GrantId) {
        let time = &self.engine.time;
        self.change_lease(name, |queued| {
            let tick = queued.thread.tick;
            queued.queue.holders.change(name.token, |holder| {
                holder.fail(name.hold, tick, |tick, length| time.after(tick, length));
            });
        });
    }

    pub(crate) fn unguard_hold(self, name: &GrantId) {
        self.change_lease(name, |queued| {
            queued.queue.holders.unguard(name.token, name.hold);
        });
    }

    /// The deadline of that hold of a lease in a queue, whatever the other holds ask
    /// for.
    pub(crate) fn hold_deadline(self, name: &GrantId) -> Option<Tick> {
        self.read_holder(name, |holder| holder.hold_deadline(name.hold))
    }

    /// Whether the lease has had a further hold.
    pub(crate) fn was_entered(self, name: &GrantId) -> bool {
        let was_entered = |queue: &KeyQueue| Some(queue.holders.get(name.token)?.was_entered());
        self.peek_at_queue(name.key, was_entered) == Some(true)
    }

    /// See [`QueuedLease::guarded_holds`].
    pub(crate) fn guarded_holds(self, name: &GrantId) -> Option<GuardedHolds> {
        let tick = self.engine.time.current_tick();
        self.peek_at_queue(name.key, |queue| {
            queue
                .holders
                .get(name.token)?
                .guarded_holds(name.token, tick)
        })
    }

    /// Gives the guard's hold that mode, like [`keep_mode`](Self::keep_mode), and leaves it its
    /// token. False if the lease does not cover the mode.
    pub(crate) fn share_mode(self, name: &GrantId, mode: Mode) -> bool {
        let shared = self.change_lease(name, |queued| {
            let tick = queued.thread.tick;
            queued.queue.holders.change(name.token, |holder| {
                holder.mode.covers(mode) && holder.set_mode(name.hold, tick, |own| own.join(mode))
            })
        });
        shared.flatten() == Some(true)
    }

    /// Gives the guard's hold the token of its upgrade. Its earlier token no longer names it.
    pub(crate) fn adopt_token(self, name: &GrantId) {
        self.change_lease(name, |queued| {
            let holders = &mut queued.queue.holders;
            holders.change(name.token, |holder| {
                holder.keep_token(name.hold, name.token);
            });
        });
    }

    /// Makes the guard's hold ask for that mode, if the lease covers it now. Then the lease keeps
    /// it when the other holds are left. Returns the token under which the lease has that mode;
    /// `None` if it does not cover it.
    pub(crate) fn keep_mode(self, name: &GrantId, mode: Mode) -> Option<Token> {
        self.change_lease(name, |queued| {
            let tick = queued.thread.tick;
            queued.queue.holders.change(name.token, |holder| {
                let kept = holder.mode.covers(mode)
                    && holder.set_mode(name.hold, tick, |own| own.join(mode));
                kept.then(|| holder.update_token(name.hold))
            })?
        })?
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Enters a lease that the owner holds already once more.
    pub(super) fn enter_again(
        &mut self,
        request: &AcquireRequest,
        token: Token,
        now: Timestamp,
    ) -> Result<Acquired, Denied> {
        let time = &self.base.time;
        let tick = self.thread.tick;
        let plain = &request.plain;
        let deadline = self.base.terms().deadline(self.key, now, plain.ttl);
        let deadline = deadline.map_err(|bad| Denied::Other(plain.refused(Some(bad))))?;
        let has_capacity = self.queue.holders.change(token, |holder| {
            holder.skip_numbers(|| self.base.shards().led_epoch(self.key));
            holder.has_capacity()
        });
        if has_capacity == Some(false) {
            let capacity = u32::MAX as usize;
            return Err(Denied::Other(AcquireError::CapacityExceeded { capacity }));
        }
        self.leave_automatic_part(token);
        let mut hold = lease_times::hold(time, tick, request, deadline);
        let entered = self.change_holder(token, true, |holder| {
            if let (None, Some(session)) = (&holder.session, &request.session) {
                // The lease has moved, and has a deadline of its own. The session's heartbeats
                // renew it.
                hold.deadline = hold.cap.min(session.deadline());
            }
            // An exclusive lease may become a permit with this hold.
            holder.attributes.permits = holder.attributes.permits.max(request.permits());
            let watches = match &request.value {
                Some(value) => holder.amend(&Amendment::Value(Some(value.clone()))),
                None => vec![],
            };
            let hold = (hold, request.session.is_some());
            let number = holder.enter(hold, tick, |tick, length| time.after(tick, length));
            (Acquired::queued(holder, number), watches)
        });
        let (acquired, watches) = entered.ok_or(Denied::Again)?;
        self.thread.signal_loss(&watches, Loss::Over);
        Ok(acquired)
    }

    /// Leaves a hold; leaving the last one frees the key. `dropped` means that the guard was
    /// dropped, maybe by a panic.
    pub(super) fn leave_hold(&mut self, name: &GrantId, dropped: bool) -> LeaveOutcome {
        let time = &self.base.time;
        let tick = self.thread.tick;
        // A former token may go with the hold.
        let token = self.queue.holders.current(name.token);
        let left = self.change_holder(token, false, |holder| {
            if holder.is_transferred(name.hold) {
                return LeaveOutcome::Lapsed;
            }
            if dropped && std::thread::panicking() {
                holder.fail(name.hold, tick, |tick, length| time.after(tick, length));
            }
            let hold = match name.hold {
                BY_TOKEN => holder.hold_of(name.token, tick),
                hold => Some(hold),
            };
            hold.map_or(LeaveOutcome::Lapsed, |hold| holder.leave(hold, tick))
        });
        let left = left.unwrap_or(LeaveOutcome::Lapsed);
        if left == LeaveOutcome::Last {
            self.end_holder(token, Loss::Released);
        }
        left
    }
}

impl Acquired {
    /// The hold with that number, of a lease in a queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn queued(holder: &QueuedLease, number: u64) -> Self {
        Self {
            handle: Handle::queued(holder.mode.code(), number),
            token: holder.token,
            deadline: holder.deadline(),
        }
    }
}
