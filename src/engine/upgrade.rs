//! Changes of a lease's mode: upgrades to a stronger one, and downgrades to a weaker one.
//!
//! A downgrade keeps the token. In the table it is one compare-and-swap on the lease's state.
//!
//! An upgrade is a new grant with a new token, which takes the place of the old lease. If no other lease is in
//! the way and no caller waits for the key, the table does it ([`Engine::upgrade_in_table`]). Otherwise the key's
//! queue takes the lease over, and the upgrade waits there, before all other waiters.

use super::Engine;
use super::grant::MAX_AT_LEAST;
use super::observe::Change;
use super::thread_state::ThreadState;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{Acquired, Holder, KeyQueue, Request, Shortage, Waiter};
use crate::sync::Arc;
use crate::table::{Ask, Ended, Handle, Layout, Name, Refused, Unrenewed};
use crate::types::{FencingToken, Loss, Mode};

impl<L: Layout> Engine<L> {
    /// Gives a lease a weaker mode, with the same token and deadline. If its mode does not cover that one, it
    /// stays as it is. No other owner has held the key in between.
    pub(crate) fn weaken(&self, name: &Name, mode: Mode) -> Result<Handle, Unrenewed> {
        self.with(self.time.now(), |thread| {
            let weaker = self.guarded(thread, (name.key, name.hash), |thread| {
                let weaker = self.table.weaken(thread, name, mode);
                if let Ok((found, true)) = &weaker {
                    self.tell_renewal(thread, name, found.contents.deadline);
                }
                weaker
            });
            match weaker {
                Ok((found, _)) => Ok(found.handle()),
                Err(Ended::Queued) => self.weaken_queued(thread, name, mode),
                Err(ended) => Err(Unrenewed::Ended(ended)),
            }
        })
    }

    fn weaken_queued(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        mode: Mode,
    ) -> Result<Handle, Unrenewed> {
        let weaker = |old: Mode| if old.covers(mode) { mode } else { old };
        let weakened = self.with_holder(thread, name, |engine, thread, queue| {
            let (tick, lease) = (thread.now, (name.key, name.token));
            engine.change_holder(thread, queue, lease, false, |holder| {
                let good = holder.set_mode(name.entry, tick, weaker);
                (good, Handle::queued(holder.mode.code(), name.entry))
            })
        });
        match weakened.flatten() {
            Some((true, handle)) => Ok(handle),
            Some((false, _)) => Err(Unrenewed::Ended(Ended::Expired)),
            None => Err(Unrenewed::Ended(self.table.over(thread, name))),
        }
    }

    /// Upgrades a lease that the table holds, if the key has no queue and no other lease is in the way, by a copy
    /// of its bucket. `None` if the case is not that simple; then the lease is as it was.
    pub(crate) fn upgrade_in_table(&self, request: &Request) -> Option<Acquired> {
        let plain = &request.plain;
        let token = request.upgrade?;
        let now = self.time.now();
        let deadline = self.time.deadline(now, plain.ttl).ok()?;
        let name = self.name(plain.key, token);
        if self.is_observed() {
            return None;
        }
        let tick = || self.time.tick_of(self.time.now());
        self.with(now, |thread| {
            let terms = (request.mode, deadline);
            let (lease, handle) = self.table.upgrade(thread, &name, terms, tick)?;
            Some(Acquired {
                handle,
                token: lease.token,
                deadline: lease.deadline,
            })
        })
    }

    /// Gives a lease of the queue a stronger mode, with a new token, if no other lease is in the way. `None` if
    /// there is one, or if the key is kept free.
    pub(super) fn try_upgrade(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        request: &Request,
        hash: u64,
        now: u64,
    ) -> Option<Result<Acquired, AcquireError>> {
        let plain = &request.plain;
        let token = request.upgrade?;
        let lapsed = AcquireError::Lapsed {
            token: FencingToken::granted(token),
        };
        let token = queue.holders.current(token);
        // A lease that was transferred meanwhile keeps its token.
        let is_own = |it: &&Holder| {
            it.owner == plain.owner && !(it.was_transferred && request.work.is_some())
        };
        let Some(old) = queue.holders.get(token).filter(is_own) else {
            return Some(Err(lapsed));
        };
        if !old.is_good(request.entry, thread.now) || !old.may_go_on(request.entry, thread.now) {
            return Some(Err(lapsed));
        }
        let mode = old.mode.join(request.mode);
        if queue.quarantine.is_some() || queue.holders.is_in_the_way(token, mode) {
            return None;
        }
        let deadline = match self.time.deadline(now, plain.ttl) {
            Ok(deadline) => deadline,
            Err(bad) => return Some(Err(plain.refused(Some(bad)))),
        };
        let ask = Ask {
            admitted: true,
            ..plain.ask(hash, deadline, mode)
        };
        let issued = match self.table.issue(thread, &ask, false) {
            Ok(issued) => issued,
            // The table holds leases of others.
            Err(Refused::Held(_)) => return None,
            Err(refused) => {
                let denied = self.refused(refused, self.most_leases(), now);
                return Some(Err(denied.into()));
            }
        };
        self.tell_ends(thread);
        // The table's leases may have ended since the clock was read. It may be too late for this one, too.
        self.refresh_now(thread);
        let is_in_force =
            |old: &Holder| old.over(thread.now).is_none() && old.is_good(request.entry, thread.now);
        if !queue.holders.get(token).is_some_and(is_in_force) {
            return Some(Err(lapsed));
        }
        let mut holder = queue.holders.remove(token)?;
        if let Some(session) = &holder.session {
            let mut book = session.book.lock();
            book.remove_lease(plain.key, token);
            book.add_lease(plain.key, issued, hash);
        }
        let released = Change::of_holder(EventKind::Released, plain.key, &holder);
        let after = |tick, length| self.time.after(tick, length);
        let (entry, others) =
            holder.upgrade(request.entry, (issued, mode, deadline), thread.now, after)?;
        Self::tell_loss(thread, &others, Loss::Released);
        if request.work.is_some() {
            // The transaction may learn its new token only after a term.
            self.record_extension(&self.name(plain.key, issued), plain.ttl);
        }
        // The upgraded lease is a new grant, and its time begins now.
        holder.granted = Some(now);
        // For the counts, the old lease has ended, and the new one was granted.
        thread.counters.add_end();
        thread.counters.add_grant();
        self.tell(thread, &released);
        thread.last_end = None;
        let granted = Change::of_holder(EventKind::Granted, plain.key, &holder);
        self.tell(thread, &granted);
        let acquired = Acquired::queued(&holder, entry);
        queue.holders.insert(holder);
        self.admit_reentrants(thread, queue, plain.owner, plain.key, hash, now);
        Some(Ok(acquired))
    }

    /// Upgrades at once, or waits before all other waiters.
    pub(crate) fn enter_upgrade(&self, request: &Request) -> Result<super::Entered, AcquireError> {
        let plain = &request.plain;
        if let Some(acquired) = self.upgrade_in_table(request) {
            return Ok(super::Entered::Granted(acquired));
        }
        let (key, hash) = (plain.key, self.table.hash(plain.key));
        match self.time.deadline(self.time.now(), plain.ttl) {
            Err(BadTtl::NoAuthority) if self.awaits_authority(request) => {}
            Err(bad) => return Err(plain.refused(Some(bad))),
            Ok(_) => {}
        }
        debug_assert!(plain.at_least <= MAX_AT_LEAST, "an upgrade asks for none");
        let mut request = request.clone();
        let entered = self.with(self.time.now(), |thread| {
            let mut stripe = self.queues.lock(hash);
            if stripe.is_closed() {
                return Err(AcquireError::Closed);
            }
            self.serve(thread, &mut stripe, key, hash);
            let token = request.upgrade.unwrap_or(1);
            let lapsed = AcquireError::Lapsed {
                token: FencingToken::granted(token),
            };
            if !self.take_over(thread, &mut stripe, (key, hash), |it| it.token == token) {
                return Err(self.shortage_error(Shortage::Memory));
            }
            let now = self.time.now();
            let queue = stripe.get(key);
            // Checked first: a caller without a lease does not block another upgrade, so there is no
            // deadlock.
            let queue = queue.filter(|queue| queue.holders.get(token).is_some());
            let queue = queue.ok_or(lapsed)?;
            // A guard goes with a transferred lease, and a transaction does not.
            if request.work.is_none()
                && let Some(holder) = queue.holders.get(token)
            {
                request.plain.owner = holder.owner;
            }
            let request = &request;
            // The search below chooses the victim if it finds the cycle. It follows no wait for a permit.
            let is_searched = |request: &Request| {
                let held = request.upgrade.and_then(|token| queue.holders.get(token));
                let mut modes = held.map(|it| it.mode).into_iter().chain([request.mode]);
                self.detector.chooses_for(request)
                    && !modes.any(|mode| matches!(mode, Mode::Permit { .. }))
            };
            let is_known =
                |other: &&Arc<Waiter>| !(is_searched(request) && is_searched(&other.request));
            if let Some(other) = queue.deadlocked_upgrader(request).filter(is_known) {
                // Each would wait for the other one to leave.
                let owners = [request.plain.owner, other.request.plain.owner];
                let waits = owners.map(|owner| (crate::OwnerId(owner), key)).to_vec();
                let cycle = Box::new(crate::Cycle { waits });
                self.detector.keep(&cycle);
                thread.reports.push(self.metrics.deadlock(&cycle));
                return Err(AcquireError::Deadlock { cycle });
            }
            let answer = self.try_upgrade(thread, queue, request, hash, now);
            // An obstacle that goes away by itself is waited for, as the other holders are.
            let passes = |answer: &Result<_, _>| match answer {
                Ok(_) => false,
                Err(error) => match Self::shortage_of(error, request) {
                    Some(Shortage::Authority) => self.awaits_authority(request),
                    want => want.is_some(),
                },
            };
            if let Some(answer) = answer.filter(|answer| !passes(answer)) {
                self.serve(thread, &mut stripe, key, hash);
                return answer.map(super::Entered::Granted);
            }
            let waiter = Waiter::new(request.clone(), hash, now);
            self.queues.push_upgrader(queue, &waiter)?;
            self.serve(thread, &mut stripe, key, hash);
            Ok(super::Entered::Waiting(waiter))
        })?;
        match entered {
            super::Entered::Waiting(waiter) => self
                .stay_unless_deadlocked(waiter)
                .map_err(AcquireError::from),
            granted @ super::Entered::Granted(_) => {
                if self.detector.max_depth > 0 {
                    self.break_cycles_of(request.plain.owner);
                }
                Ok(granted)
            }
        }
    }

    /// Answers the first of the waiting upgrades that can be answered now. False if there is none.
    pub(super) fn serve_upgraders(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        hash: u64,
        now: u64,
    ) -> Served {
        for waiter in queue.upgraders.clone() {
            let Some(answer) = self.try_upgrade(thread, queue, &waiter.request, hash, now) else {
                continue;
            };
            let error = answer.as_ref().err();
            let want = error.and_then(|error| Self::shortage_of(error, &waiter.request));
            if let Some(want) = want.filter(|&want| self.keeps_turn(want)) {
                return Served::Wants(want);
            }
            return Served::Answered(waiter, answer);
        }
        Served::No
    }
}

/// What became of the upgrades that wait for a key.
pub(super) enum Served {
    Answered(Arc<Waiter>, Result<Acquired, AcquireError>),
    /// One of them can go on as soon as there is this.
    Wants(Shortage),
    /// Leases of others are in their way.
    No,
}
