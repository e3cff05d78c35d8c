//! Changes of a lease's mode in its key's queue: upgrades to a stronger one, and downgrades to a
//! weaker one.
//!
//! A downgrade keeps the token. An upgrade is a new grant with a new token, which replaces the old
//! lease. If no other lease is in the way and no caller waits for the key, the table does it
//! (`upgrade_in_table` in `engine/lease`). Otherwise the queue takes the lease over, and the
//! upgrade waits there, before all other waiters.

use super::{LockedKey, LockedQueue, QueueHandler, RequestHandler};
use crate::engine::grant::{Denied, MAX_AT_LEAST};
use crate::engine::observe::ObservedChange;
use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{AcquireRequest, Acquired, EnterResult, Shortage, Waiter};
use crate::sync::Arc;
use crate::table::{GrantAsk, GrantId, GrantRefusal, Handle, Layout, LeaseMiss, RenewalFailure};
use crate::types::{FencingToken, Loss, Mode, OwnerId, Timestamp, Token};

/// The result of serving the upgrades that wait for a key.
pub(super) enum UpgradeOutcome {
    Answered(Arc<Waiter>, Result<Acquired, AcquireError>),
    /// One of them can go on when this shortage is over.
    Wants(Shortage),
    /// Other leases block them.
    No,
}

pub(super) fn lapsed(token: Token) -> AcquireError {
    AcquireError::Lapsed {
        token: FencingToken::granted(token),
    }
}

impl<L: Layout> RequestHandler<'_, L> {
    /// Upgrades at once, or waits before all other waiters.
    pub(crate) fn enter_upgrade(
        self,
        request: &AcquireRequest,
    ) -> Result<EnterResult, AcquireError> {
        let engine = self.engine;
        let plain = &request.plain;
        if let Some(acquired) = engine.leases().upgrade_in_table(request) {
            return Ok(EnterResult::Granted(acquired));
        }
        match engine
            .terms()
            .deadline(plain.key, engine.time.now(), plain.ttl)
        {
            Err(BadTtl::NoAuthority) if engine.authority.is_awaited_by(request) => {}
            Err(BadTtl::NoAuthority) if engine.shards().has_forgotten(plain.key) => {
                return Err(lapsed(request.upgrade.unwrap_or(Token(1))));
            }
            Err(bad) => return Err(engine.shards().refuse(plain, Some(bad))),
            Ok(_) => {}
        }
        debug_assert!(plain.at_least <= MAX_AT_LEAST, "an upgrade asks for none");
        let key = plain.key;
        let hash = engine.table.hash(plain.key);
        let mut request = request.clone();
        match self
            .queues()
            .with_key(key, hash, |locked| locked.enter_upgrade(&mut request))?
        {
            EnterResult::Waiting(waiter) => Ok(engine.waits().begin(waiter)?),
            granted @ EnterResult::Granted(_) => {
                engine.waits().break_cycles_of(request.plain.owner);
                Ok(granted)
            }
        }
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Gives a lease of the queue a weaker mode.
    pub(in crate::engine) fn weaken(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        mode: Mode,
    ) -> Result<Handle, RenewalFailure> {
        let weakened = self.with_holder(thread, name, |queued| {
            let tick = queued.thread.tick;
            queued.change_holder(name.token, false, |holder| {
                let good =
                    holder.set_mode(
                        name.hold,
                        tick,
                        |old| {
                            if old.covers(mode) { mode } else { old }
                        },
                    );
                (good, Handle::queued(holder.mode.code(), name.hold))
            })
        });
        match weakened.flatten() {
            Some((true, handle)) => Ok(handle),
            Some((false, _)) => Err(RenewalFailure::Ended(LeaseMiss::Expired)),
            None => Err(RenewalFailure::Ended(self.engine.table.over(thread, name))),
        }
    }

    /// Makes an exclusive lease a permit. Its queue takes it over, since the table holds no permit.
    /// `None` if the lease is over, or there is no memory for that.
    #[cold]
    pub(crate) fn weaken_to_permit(self, name: &GrantId, permit: Mode) -> Option<Handle> {
        let taken = self.with_key(name.key, name.hash, |locked| {
            locked.take_over_token(name.token)
        });
        taken.ok()?;
        let weaken = |thread: &mut ThreadState| self.weaken(thread, name, permit).ok();
        self.engine.with(self.engine.time.now(), weaken)
    }

    /// Upgrades at once, or says which lease is in the way. Never waits.
    pub(crate) fn upgrade_now(self, request: &AcquireRequest) -> Result<Acquired, Denied> {
        let engine = self.engine;
        let key = request.plain.key;
        let token = request.upgrade.unwrap_or(Token(1));
        self.with_key(key, engine.table.hash(key), |locked| {
            locked.take_over_token(token).map_err(Denied::Other)?;
            let now = locked.refresh_now();
            let mut queued = locked.queue().ok_or_else(|| Denied::Other(lapsed(token)))?;
            if let Some(upgraded) = queued.try_upgrade(request, now) {
                locked.serve();
                return upgraded.map_err(Denied::Other);
            }
            let token = queued.queue.holders.current(token);
            if let Some(denied) = queued.rival(request, token, now) {
                return Err(denied);
            }
            let until = queued.queue.delayed_until.unwrap_or(queued.thread.tick);
            Err(Denied::Delayed {
                remaining: engine.time.nanos_until(until, now),
            })
        })
    }

    /// The error of an upgrade that would close a cycle with another one if it waited.
    #[cold]
    pub(crate) fn deadlock_of_upgrade(self, request: &AcquireRequest) -> Option<AcquireError> {
        let key = request.plain.key;
        self.with_key(key, self.engine.table.hash(key), |locked| {
            if !locked.queue()?.queue.has_upgraders() {
                return None;
            }
            locked.take_over_token(request.upgrade?).ok()?;
            let mut queued = locked.queue()?;
            // A caller without a lease does not block another upgrade.
            (queued.queue.upgraded_by(request))
                .filter(|holder| holder.is_good(request.hold, queued.thread.tick))?;
            let other = queued.deadlocked_upgrader(request)?;
            Some(queued.deadlock_of(&[request.plain.owner, other]))
        })
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Serves the queue, and has it take over the lease with that token.
    fn take_over_token(&mut self, token: Token) -> Result<(), AcquireError> {
        if let Some(refusal) = self.base.shards().refusal(self.key) {
            return Err(refusal.into());
        }
        self.serve();
        if !self.take_over(&|lease| lease.token == token) {
            return Err(Shortage::Memory.error(&self.base.capacity));
        }
        Ok(())
    }

    /// Sets the request's owner to that of the lease, unless it is a transaction's.
    fn enter_upgrade(&mut self, request: &mut AcquireRequest) -> Result<EnterResult, AcquireError> {
        if self.stripe.is_closed() {
            return Err(AcquireError::Closed);
        }
        let token = request.upgrade.unwrap_or(Token(1));
        self.take_over_token(token)?;
        let now = self.base.time.now();
        // Checked first: a caller without a lease does not block another upgrade, so there is no
        // deadlock.
        let mut queued = self.queue().ok_or_else(|| lapsed(token))?;
        let holder = (queued.queue.holders.get(token))
            .filter(|holder| holder.is_good(request.hold, queued.thread.tick))
            .ok_or_else(|| lapsed(token))?;
        // A guard follows a transferred lease, and a transaction does not.
        if request.work.is_none() {
            request.plain.owner = holder.owner;
        }
        let request = &*request;
        if let Some(other) = queued.deadlocked_upgrader(request) {
            return Err(queued.deadlock_of(&[request.plain.owner, other]));
        }
        if let Some(answer) = queued.try_upgrade(request, now)
            && !matches!(&answer, Err(error) if queued.upgrade_waits_out(error, request))
        {
            self.serve();
            return answer.map(EnterResult::Granted);
        }
        let waiter = Waiter::for_request(request, queued.hash, now);
        queued.queues.0.push_upgrader(queued.queue, &waiter)?;
        self.serve();
        Ok(EnterResult::Waiting(waiter))
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// The owner of another upgrade, if each of the two would wait for the other one to leave.
    /// `None` also if the detector's search will find that cycle, and choose its victim.
    fn deadlocked_upgrader(&self, request: &AcquireRequest) -> Option<OwnerId> {
        let other = &self.queue.deadlocked_upgrader(request)?.request;
        if self.is_searched(request) && self.is_searched(other) {
            return None;
        }
        Some(other.plain.owner)
    }

    /// Whether the detector's search follows the wait of that upgrade. It follows none for a
    /// permit.
    fn is_searched(&self, request: &AcquireRequest) -> bool {
        let held = self.queue.upgraded_by(request);
        let wanted = held.map_or(request.mode, |holder| holder.mode.join(request.mode));
        self.base.detector.chooses_for(request) && !matches!(wanted, Mode::Permit { .. })
    }

    /// Whether the error is a temporary shortage. A new upgrade waits for its end, as it does for
    /// the other holders.
    fn upgrade_waits_out(&self, error: &AcquireError, request: &AcquireRequest) -> bool {
        match Shortage::of(error, request) {
            Some(Shortage::Authority) => self.base.authority.is_awaited_by(request),
            shortage => shortage.is_some(),
        }
    }

    /// Gives a lease of the queue a stronger mode, with a new token, if no other lease is in the
    /// way. `None` if there is one, or if the key is under a lock-delay.
    fn try_upgrade(
        &mut self,
        request: &AcquireRequest,
        now: Timestamp,
    ) -> Option<Result<Acquired, AcquireError>> {
        let base = self.base;
        let plain = &request.plain;
        let token = request.upgrade?;
        let lapsed = Some(Err(lapsed(token)));
        let token = self.queue.holders.current(token);
        let Some(old) = self.queue.holders.get(token) else {
            return lapsed;
        };
        // A lease that was transferred meanwhile keeps its token.
        if old.owner != plain.owner || old.was_transferred && request.work.is_some() {
            return lapsed;
        }
        let tick = self.thread.tick;
        if !old.is_good(request.hold, tick) || !old.may_go_on(request.hold, tick) {
            return lapsed;
        }
        let mode = old.mode.join(request.mode);
        if self.queue.delayed_until.is_some() || self.queue.holders.block_upgrade(old, mode) {
            return None;
        }
        let deadline = match base.terms().deadline(self.key, now, plain.ttl) {
            Ok(deadline) => deadline,
            Err(bad) => return Some(Err(plain.refused(Some(bad)))),
        };
        let ask = GrantAsk {
            admitted: true,
            ..plain.ask(self.hash, deadline, mode)
        };
        let issued = match base.table.issue(self.thread, &ask, false) {
            Ok(issued) => issued,
            // The table holds leases of others.
            Err(GrantRefusal::Held(_)) => return None,
            Err(refused) => {
                return Some(Err(base.denial(refused, base.capacity.max(), now).into()));
            }
        };
        base.events().emit_ends(self.thread);
        // The table's leases may have ended since the clock was read. It may be too late for this
        // one, too.
        self.thread.refresh_now(&base.time);
        let tick = self.thread.tick;
        if old.over(tick).is_some() || !old.is_good(request.hold, tick) {
            return lapsed;
        }
        self.leave_automatic_part(token);
        let mut holder = self.queue.holders.remove(token)?;
        if let Some(session) = &holder.session {
            let mut book = session.book.lock();
            book.remove_lease(self.key, token);
            book.add_lease(self.key, issued, self.hash);
        }
        let released = ObservedChange::of_holder(EventKind::Released, self.key, &holder);
        let (hold, others) = holder.upgrade(
            request.hold,
            issued,
            mode,
            deadline,
            tick,
            |tick, length| base.time.after(tick, length),
        )?;
        if request.is_remote {
            holder.keep_token(hold, request.upgrade?);
        }
        self.thread.signal_loss(&others, Loss::Released);
        // The upgraded lease is a new grant, and its time begins now.
        holder.granted = Some(now);
        // For the counts, the old lease has ended, and the new one was granted.
        self.thread.counters.add_end();
        self.thread.counters.add_grant();
        self.emit(&released);
        self.thread.last_end = None;
        self.emit(&ObservedChange::of_holder(
            EventKind::Granted,
            self.key,
            &holder,
        ));
        let acquired = Acquired::queued(&holder, hold);
        self.queue.holders.insert(holder);
        self.admit_reentrants(plain.owner, now);
        Some(Ok(acquired))
    }

    /// Answers the first of the waiting upgrades that can be answered now.
    pub(super) fn serve_upgraders(&mut self, now: Timestamp) -> UpgradeOutcome {
        for waiter in self.queue.upgraders_to_try() {
            let Some(answer) = self.try_upgrade(&waiter.request, now) else {
                // Other holds may keep the lease beyond this one's `max_hold`. Then nothing else
                // is due at its end.
                if let Some(holder) = self.queue.upgraded_by(&waiter.request)
                    && let Some(cap) = holder.cap_of(waiter.request.hold, self.thread.tick)
                    && cap < self.base.time.last_tick()
                {
                    self.set_timer_by(cap);
                }
                continue;
            };
            if let Err(error) = &answer
                && let Some(want) = Shortage::of(error, &waiter.request)
                && self.keeps_turn(want)
            {
                return UpgradeOutcome::Wants(want);
            }
            return UpgradeOutcome::Answered(waiter, answer);
        }
        UpgradeOutcome::No
    }
}
