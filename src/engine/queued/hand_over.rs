//! How a key passes on to its next waiter.
//!
//! A release, a revocation or an expiry ends a lease in the table. If the key has a queue, the
//! thread notes that end ([`Table::note_end`](crate::table::Table)). At the end of its operation it
//! does the rest, in this order:
//!
//! 1. `follow_ends` (`after_op.rs`) locks the key, and calls [`LockedKey::lease_ended`], which
//!    calls `serve`.
//! 2. `serve` ends the queue's own leases that are over (`sweep` in `holders.rs`).
//! 3. It calls `admit` (`admit.rs`) for the first waiter, which grants the key if that is free.
//! 4. `answer` gives the waiter its lease, and takes it out of the queue. If the key is shared, the
//!    next waiter follows.
//! 5. `tidy` sets the timer for the next deadline, or drops the queue if it is empty.
//! 6. `notify` (`after_op.rs`) wakes the waiters, when no lock is held.

use std::ops::ControlFlow;

use super::admit::{GrantObstacle, QueueArrival};
use super::upgrade::UpgradeOutcome;
use super::{LockedKey, LockedQueue};
use crate::engine::grant::Denied;
use crate::engine::session::LiveSessions;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, PlainRequest, QueueTimer, Shortage, Waiter};
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{Due, GrantRefusal, Layout, LeaseEnd};
use crate::types::{Mode, OwnerId, Tick, Timestamp, Token};

impl<L: Layout> LockedKey<'_, L> {
    /// Passes the key on after the end of a lease that the table held.
    pub(in crate::engine) fn lease_ended(&mut self, end: &mut LeaseEnd) {
        self.base.events().emit_end(self.thread, end);
        if let Some(queue) = self.stripe.get_open(self.key) {
            queue.close_lanes(self.key);
            queue.signal_end(end.token, end.loss, &mut self.thread.wakes);
        }
        self.thread.vacated += 1;
        failpoint!("queue/hearing");
        self.serve();
    }

    /// Called when the wheel has found the key due.
    pub(in crate::engine) fn timer_fired(&mut self) {
        if self.thread.observed {
            // The wheel has not ended the leases in the table of an observed manager, but left that
            // to this thread, which has the lock of the queue.
            let _ = self.base.table.all_live(self.thread, self.key, self.hash);
        }
        self.serve();
    }

    /// Brings the key's queue up to date, and grants the key to the next waiters.
    #[inline]
    pub(super) fn serve(&mut self) {
        self.serve_at(None);
    }

    /// The same with a reading of the clock, if the caller has taken one under the lock.
    #[inline(never)]
    pub(super) fn serve_at(&mut self, now: Option<Timestamp>) {
        self.changing(|locked| {
            if locked.thread.observed {
                locked.emit_ends();
            }
            locked.take_over_session_lease();
            let sessions = locked.sessions;
            if let Some(mut queued) = locked.queue() {
                queued.open_lease(sessions);
                let now = now.unwrap_or_else(|| queued.refresh_now());
                let wants = queued.serve_waiters(sessions, now);
                if queued.queue.is_empty() {
                    locked.tidy();
                } else {
                    queued.set_timer();
                }
                locked.stripe.wants_authority |= wants.is_some_and(Shortage::is_for_keeper);
            } else {
                locked.finish_events();
            }
        });
        // A slot that a lease of this key has left, and that none of its waiters needs, goes to the
        // capacity queue (`capacity.rs`).
        self.thread.vacated = 0;
    }

    /// Drops the key's queue, with its mark, if it is empty. Otherwise sets its timer.
    #[inline(never)]
    pub(super) fn tidy(&mut self) {
        let Some(mut queued) = self.queue() else {
            return;
        };
        if !queued.queue.is_empty() {
            queued.set_timer();
            return;
        }
        queued.drop_timer();
        if queued.thread.observed && queued.thread.last_end.is_none() {
            queued.thread.last_end = queued.queue.last;
        }
        self.drop_queue();
    }

    #[cold]
    fn emit_ends(&mut self) {
        self.base.events().emit_ends(self.thread);
    }

    /// Drops a queue that is empty and has no timer.
    pub(super) fn drop_queue(&mut self) {
        self.base.table.take_mark(self.thread, self.key, self.hash);
        // The queue goes after its mark: a mark without a queue would stay for ever.
        failpoint!("queue/emptied");
        self.stripe.remove(self.key);
        self.finish_events();
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Returns the resource that the first waiter now lacks, if any. The caller calls `tidy`.
    fn serve_waiters(&mut self, sessions: &LiveSessions, now: Timestamp) -> Option<Shortage> {
        debug_assert!(self.queue.lanes.is_none(), "lanes are closed");
        self.queue.wants = None;
        self.queue.retry = None;
        let wants = self.answer_waiters(sessions, now);
        self.set_wants(wants);
        self.emit_ends();
        if self.thread.last_end.is_some() {
            self.queue.last = self.thread.last_end.take();
        }
        wants
    }

    /// Answers waiters in their order, up to the first one that has to go on waiting.
    fn answer_waiters(&mut self, sessions: &LiveSessions, mut now: Timestamp) -> Option<Shortage> {
        let base = self.base;
        loop {
            self.sweep(now);
            self.drop_abandoned();
            if let Err(refusal) = base.shards().check(self.key) {
                // A frozen shard may thaw.
                if refusal.state != ShardState::Frozen {
                    self.refuse_waiters(refusal, now);
                }
                return None;
            }
            if self.queue.has_upgraders() {
                let (waiter, answer) = match self.serve_upgraders(now) {
                    UpgradeOutcome::Answered(waiter, answer) => (waiter, answer),
                    UpgradeOutcome::Wants(want) => return Some(want),
                    UpgradeOutcome::No => return None,
                };
                self.answer(&waiter, answer, now);
                // Also after a grant: while the upgrade was in the queue, its owner's reentrant
                // waiters could still have entered its lease.
                self.admit_reentrants(waiter.request.plain.owner, now);
                continue;
            }
            let head = Arc::clone(self.queue.head()?);
            let request = &head.request;
            let admitted = if head.set.is_some() {
                self.admit_set(sessions, &head, now)
            } else if let Err(over) = self.check_session(request) {
                Err(over)
            } else {
                self.admit(request, now, QueueArrival::Next(head.number()))
            };
            let acquired = match admitted {
                Ok(acquired) => acquired,
                // The thread that ends that lease, or the queue's timer, serves this queue again.
                Err(GrantObstacle::Blocked) if !self.may_enter(request) => return None,
                Err(obstacle) => match self.overcome(&head, obstacle, now) {
                    ControlFlow::Break(wants) => return wants,
                    ControlFlow::Continue(()) => {
                        now = self.refresh_now();
                        continue;
                    }
                },
            };
            failpoint!("handover/granted");
            self.tell(&head, Ok(acquired), now);
            self.queues.0.remove_head(self.queue);
            failpoint!("handover/popped");
            if self.queue.has_reentrants() && self.queue.has_reentrants_of(request.plain.owner) {
                self.admit_siblings(request, acquired.token, now);
            }
            if matches!(request.mode, Mode::Exclusive) {
                return None;
            }
        }
    }

    #[inline]
    pub(super) fn check_session(&self, request: &AcquireRequest) -> Result<(), GrantObstacle> {
        match &request.session {
            Some(session) if session.is_over(self.thread.tick) => {
                Err(Denied::Other(AcquireError::SessionOver).into())
            }
            _ => Ok(()),
        }
    }

    /// Decides about the first waiter, which is not admitted. It stays, and may lack a resource. Or
    /// the queue is served again, mostly because the waiter has got an answer after all.
    #[inline(never)]
    fn overcome(
        &mut self,
        head: &Arc<Waiter>,
        mut obstacle: GrantObstacle,
        now: Timestamp,
    ) -> ControlFlow<Option<Shortage>> {
        let request = &head.request;
        let PlainRequest { owner, ttl, .. } = request.plain;
        if let GrantObstacle::Blocked = obstacle {
            obstacle = self.busy(request, now);
        }
        let want = match obstacle {
            GrantObstacle::Wants(want) => want,
            // A reentrant acquisition that came while the manager could not grant. It enters the
            // lease that its owner holds.
            GrantObstacle::Denied(Denied::Held { owner: holder, .. })
                if request.reentrant
                    && (holder == owner || self.queue.holders.entered_by(request).is_some()) =>
            {
                self.admit_reentrants(owner, now);
                if head.is_answered() {
                    return ControlFlow::Continue(());
                }
                if self.base.terms().deadline(self.key, now, ttl) != Err(BadTtl::NoAuthority) {
                    return ControlFlow::Break(None);
                }
                Shortage::Authority
            }
            GrantObstacle::Blocked
            | GrantObstacle::Denied(Denied::Held { .. } | Denied::Delayed { .. }) => {
                return ControlFlow::Break(None);
            }
            GrantObstacle::Denied(Denied::Again) => return ControlFlow::Continue(()),
            GrantObstacle::Denied(Denied::Other(error)) => {
                self.answer(head, Err(error), now);
                return ControlFlow::Continue(());
            }
        };
        if self.keeps_turn(want) {
            return ControlFlow::Break(Some(want));
        }
        self.answer(head, Err(want.error(&self.base.capacity)), now);
        ControlFlow::Continue(())
    }

    /// False if the request surely enters no lease of the key.
    #[inline]
    pub(super) fn may_enter(&self, request: &AcquireRequest) -> bool {
        let only = self.queue.holders.exclusive();
        request.reentrant && only.is_none_or(|holder| holder.owner == request.plain.owner)
    }

    /// Lets the reentrant waiters of the request's owner enter its new lease.
    #[inline(never)]
    fn admit_siblings(&mut self, request: &AcquireRequest, token: Token, now: Timestamp) {
        let owner = request.plain.owner;
        // The record of a coordinator would tell its own waiters only later, when one of them may
        // have got a second lease beside this one.
        if let Some(number) = request.core().and_then(|core| core.number_on_coordinator()) {
            for waiter in self.queue.reentrants(owner) {
                if let Some(core) = waiter.request.core() {
                    core.note_lease_of(number, token);
                }
            }
        }
        self.admit_reentrants_slow(owner, now);
    }

    /// Gives a waiter its answer, and takes it out of the queue.
    #[inline(never)]
    pub(super) fn answer(
        &mut self,
        waiter: &Arc<Waiter>,
        answer: Result<Acquired, AcquireError>,
        now: Timestamp,
    ) {
        self.tell(waiter, answer, now);
        self.queues.0.remove(self.queue, waiter);
        failpoint!("handover/popped");
    }

    /// Gives a waiter its answer. That comes before it leaves: a waiter that is neither in the
    /// queue nor answered would wait for ever.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn tell(
        &mut self,
        waiter: &Arc<Waiter>,
        answer: Result<Acquired, AcquireError>,
        now: Timestamp,
    ) {
        if let Ok(acquired) = &answer
            && !waiter.is_plain
            && waiter.request.options.has_times()
            && waiter.request.upgrade.is_none()
        {
            self.queue.holders.offer(acquired, waiter);
        }
        if let Some(waker) = waiter.answer.give(answer) {
            self.thread.wakes.push(waker);
        }
        failpoint!("handover/settled");
        self.base
            .metrics
            .waited(self.thread, now.nanos_since(waiter.since));
    }

    /// Takes abandoned waiters out of the head of the queue. A caller that gives up takes its
    /// waiter out itself, unless its thread has died of a panic before it could.
    fn drop_abandoned(&mut self) {
        while let Some(abandoned) = self.queue.first_abandoned() {
            self.queues.0.remove(self.queue, &abandoned);
            self.base.metrics.gave_up(self.thread);
            // Kept until no lock is held: the last reference to a waiter drops a waker, which is
            // user code.
            self.thread.waiters.push(abandoned);
        }
    }

    /// Called after an owner has been granted the key, or has given up an upgrade. Waiting
    /// reentrant acquisitions of that owner enter its lease now. If its lease blocks such an
    /// acquisition, that would wait for ever, and fails with a deadlock.
    #[inline]
    pub(super) fn admit_reentrants(&mut self, owner: OwnerId, now: Timestamp) {
        if self.queue.has_reentrants() {
            self.admit_reentrants_slow(owner, now);
        }
    }

    #[inline(never)]
    fn admit_reentrants_slow(&mut self, owner: OwnerId, now: Timestamp) {
        for waiter in self.queue.reentrants(owner) {
            // A waiter whose session is over must get no lease. The end of that session answers it.
            if (waiter.session()).is_some_and(|session| session.is_over(self.thread.tick)) {
                continue;
            }
            if !self.take_over(&|lease| lease.owner == owner) {
                return;
            }
            if let Some(token) = self.queue.holders.entered_by(&waiter.request) {
                if let Ok(acquired) = self.enter_again(&waiter.request, token, now) {
                    self.answer(&waiter, Ok(acquired), now);
                }
            } else if self.queue.is_barred_by_own(&waiter.request) {
                let deadlock = self.deadlock_of(&[owner]);
                self.answer(&waiter, Err(deadlock), now);
            }
        }
    }

    /// Makes sure that the queue has a timer.
    #[inline]
    pub(super) fn need_timer(&mut self) -> Result<(), GrantRefusal> {
        if self.queue.timer.is_some() {
            return Ok(());
        }
        self.make_timer()
    }

    #[inline]
    fn make_timer(&mut self) -> Result<(), GrantRefusal> {
        debug_assert!(self.queue.timer.is_none(), "a queue has one timer");
        let due = Due::KeyQueue {
            key: self.key,
            hash: self.hash,
        };
        // The wheel does not visit it before it is set.
        let never = self.base.time.last_tick();
        let timer = self.base.table.timer(self.thread, due, never);
        let (cell, _) = timer.ok_or(GrantRefusal::NoCell)?;
        self.queue.timer = Some(QueueTimer {
            cell,
            set_to: Tick::ENDLESS,
        });
        Ok(())
    }

    /// Sets the timer to the next tick at which the queue has to be served.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn set_timer(&mut self) {
        if let Some(due) = self.queue.next_due() {
            self.set_timer_by(due);
        }
    }

    /// Makes sure that the timer fires by that tick.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn set_timer_by(&mut self, due: Tick) {
        // A timer that fires earlier than `due` is set again when it fires.
        let is_set = |timer: QueueTimer| self.thread.tick < timer.set_to && timer.set_to <= due;
        if !self.queue.timer.is_some_and(is_set) {
            self.move_timer(due);
        }
    }

    #[inline(never)]
    fn move_timer(&mut self, due: Tick) {
        // A queue that has only waiters may have no timer yet. If there is no cell for one, it does
        // without: each operation on the key tries again.
        if self.need_timer().is_ok()
            && let Some(timer) = &mut self.queue.timer
        {
            timer.set_to = due;
            let word = self.base.table.set_timer(timer.cell, due);
            self.base.schedule(timer.cell, word, due);
        }
    }

    /// Frees the timer of a queue that turns out not to be needed.
    pub(super) fn drop_timer(&mut self) {
        if self.queue.is_empty()
            && let Some(timer) = self.queue.timer.take()
        {
            self.base.table.stop_timer(self.thread, timer.cell);
        }
    }
}
