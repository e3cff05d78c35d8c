//! Acquisitions by way of the key's queue: grants the key, or adds the caller to the waiters.
//!
//! The functions call each other in this order:
//!
//! 1. [`RequestHandler::enter`] tries the table, and `join.rs`. `check_and_ask` checks the request,
//!    locks the key, and runs the rest once. If all slots are taken, it ends expired leases, and
//!    runs the rest once more.
//! 2. `grant_or_join` loops: it ends expired leases ([`LockedKey::serve`]), asks the queue, and
//!    adds a waiter if the key can't be granted.
//! 3. `ask_queue` enters a lease that the owner holds already, lets the caller wait behind the
//!    other waiters, or calls `admit` (`admit.rs`), which grants the key.
//! 4. `join` puts the key's mark in the table, and adds the caller to the waiters.

use super::admit::{GrantObstacle, QueueArrival};
use super::{JoinRequest, LockedKey, RequestHandler};
use crate::engine::grant::{Denied, MAX_AT_LEAST};
use crate::engine::seam::RecordHost;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::queue::{
    AcquireRequest, Acquired, EnterResult, PlainRequest, Shortage, WaitPolicy, Waiter,
};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{Given, Layout, Marked, table_can_hold};
use crate::types::{Key, Mode, OwnerId, Tick, Timestamp, Value};

/// The resources that an acquisition may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitsFor {
    Nothing,
    /// The key, but not a slot: one may be free once the wheel has been turned.
    Key,
    All,
}

impl<L: Layout> RequestHandler<'_, L> {
    /// Grants the request if that is possible. If not, adds the caller to the queue, provided that
    /// it `may_wait`.
    #[inline]
    pub(crate) fn enter(
        self,
        request: &AcquireRequest,
        may_wait: bool,
    ) -> Result<EnterResult, Denied> {
        if may_wait {
            self.enter_or_wait(request)
        } else {
            self.enter_now(request).map(EnterResult::Granted)
        }
    }

    #[inline(never)]
    fn enter_or_wait(self, request: &AcquireRequest) -> Result<EnterResult, Denied> {
        let queues = self.queues();
        let joining = JoinRequest::of(request);
        let is_valid = request.value.as_ref().is_none_or(Value::is_valid);
        let may_join = is_valid && request.is_new() && !self.asks_records(request);
        // The glance takes no lock, so it may be stale. It only chooses which short paths are worth
        // trying. If none succeeds, `enter_slow` decides.
        let glance = may_join.then(|| queues.glance(joining)).flatten();
        let mut waiter = None;
        let mut new = |hash, now| self.new_waiter(request, hash, now, &mut waiter);
        let joined = glance
            .filter(|glance| glance.seems_queued())
            .and_then(|glance| queues.join_behind_queue(joining, glance, &mut new));
        if joined.is_none() {
            let is_closed = glance.is_some_and(|glance| glance.is_closed_to(request.mode));
            if !is_closed && let Some(acquired) = self.grant_without_queue(request, true) {
                return Ok(EnterResult::Granted(acquired));
            }
            if glance.is_some_and(|glance| !glance.seems_free()) {
                queues.join_behind_table(joining, &mut new);
            }
        }
        match waiter {
            Some(waiter) => self.engine.waits().begin(waiter),
            None => self.enter_slow(request),
        }
    }

    /// Makes a waiter that is about to join, and also leaves it in `kept`. `None` if its session is
    /// over.
    #[inline(never)]
    fn new_waiter(
        self,
        request: &AcquireRequest,
        hash: u64,
        now: Timestamp,
        kept: &mut Option<Arc<Waiter>>,
    ) -> Option<Arc<Waiter>> {
        let waiter = Waiter::for_request(request, hash, now);
        if let Some(session) = &request.session
            && (session.is_over(self.engine.time.tick_of(now))
                || !session.book.lock().add_waiter(&waiter))
        {
            return None;
        }
        Some(Arc::clone(kept.insert(waiter)))
    }

    /// Grants the request in the table or in a lane, if that is simple.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_without_queue(self, request: &AcquireRequest, may_wait: bool) -> Option<Acquired> {
        let AcquireRequest { plain, mode, .. } = request;
        if !table_can_hold(*mode) {
            None
        } else if !request.fits_table() {
            self.engine.sessions().grant_request(request)
        } else if self.engine.observers.is_on() {
            self.queues().grant_named(plain, *mode, Given::Pinned)
        } else if may_wait && !request.reentrant {
            self.queues().grant_plain(plain, *mode, Given::Pinned).ok()
        } else {
            None
        }
    }

    /// Whether the records of a node decide which leases the request may enter.
    #[inline]
    fn asks_records(self, request: &AcquireRequest) -> bool {
        request.reentrant && !request.is_remote && self.engine.records().is_some()
    }

    /// Asks the queue, and searches for a deadlock if the caller has to wait.
    #[inline(never)]
    fn enter_slow(self, request: &AcquireRequest) -> Result<EnterResult, Denied> {
        match self.check_and_ask(request, true) {
            Ok(EnterResult::Waiting(waiter)) => self.engine.waits().begin(waiter),
            entered => entered,
        }
    }

    /// Lets the reentrant waiters of that owner enter its lease.
    #[cold]
    pub(crate) fn admit_reentrants(self, key: Key, owner: OwnerId) {
        let hash = self.engine.table.hash(key);
        self.queues().with_key(key, hash, |locked| {
            locked.changing(|locked| {
                let now = locked.refresh_now();
                if let Some(mut queued) = locked.queue() {
                    queued.admit_reentrants(owner, now);
                }
                locked.serve();
            });
        });
    }

    #[inline]
    fn check_and_ask(
        self,
        request: &AcquireRequest,
        may_wait: bool,
    ) -> Result<EnterResult, Denied> {
        if self.asks_records(request)
            && let Some(records) = self.engine.records()
        {
            return self.ask_beside_coordinators(records, request, may_wait);
        }
        self.check_and_ask_queue(request, may_wait)
    }

    /// A reentrant request of a node's own caller enters no lease of a coordinator.
    #[cold]
    fn ask_beside_coordinators(
        self,
        records: &dyn RecordHost<L>,
        request: &AcquireRequest,
        may_wait: bool,
    ) -> Result<EnterResult, Denied> {
        let mut request = request.clone();
        let PlainRequest { key, owner, .. } = request.plain;
        let mut entered = None;
        records.with_owner(self.engine, key, owner, &mut |is_foreign| {
            request.reentrant = !is_foreign;
            entered = Some(self.check_and_ask_queue(&request, may_wait));
        });
        entered.expect("it is called once")
    }

    /// If all slots are taken, this ends expired leases and asks a second time, since expired
    /// leases that are not swept yet take slots. Only then does the caller wait for a slot.
    #[inline(never)]
    fn check_and_ask_queue(
        self,
        request: &AcquireRequest,
        may_wait: bool,
    ) -> Result<EnterResult, Denied> {
        let engine = self.engine;
        let plain = &request.plain;
        let now = engine.time.now();
        let bad = engine.terms().deadline(plain.key, now, plain.ttl).err();
        let waits =
            may_wait && bad == Some(BadTtl::NoAuthority) && engine.authority.is_awaited_by(request);
        if bad.is_some() && !waits || plain.at_least > MAX_AT_LEAST {
            return Err(Denied::Other(engine.shards().refuse(plain, bad)));
        }
        request.check().map_err(Denied::Other)?;
        let hash = engine.table.hash(plain.key);
        // The first attempt must not wait for a slot: the expiry below may free one.
        let (first, second) = match may_wait {
            false => (WaitsFor::Nothing, WaitsFor::Nothing),
            true if matches!(request.waits, WaitPolicy::ForKey | WaitPolicy::ForNoSlot) => {
                (WaitsFor::Key, WaitsFor::Key)
            }
            true => (WaitsFor::Key, WaitsFor::All),
        };
        match self.lock_and_ask(request, (hash, now), first) {
            Err(Denied::Other(
                AcquireError::CapacityExceeded { .. } | AcquireError::ShardFull { .. },
            )) => {
                engine.expiry().advance();
                self.lock_and_ask(request, (hash, engine.time.now()), second)
            }
            entered => entered,
        }
    }

    #[inline(never)]
    fn lock_and_ask(
        self,
        request: &AcquireRequest,
        (hash, now): (u64, Timestamp),
        waits_for: WaitsFor,
    ) -> Result<EnterResult, Denied> {
        self.engine.with(now, |thread| {
            let mut locked = self.queues().lock_to_serve(thread, request.plain.key, hash);
            locked.open_sets();
            locked.changing(|locked| locked.grant_or_join(request, waits_for))
        })
    }

    /// Grants the request at once, or says why not. Never waits.
    #[inline(never)]
    pub(crate) fn enter_now(self, request: &AcquireRequest) -> Result<Acquired, Denied> {
        if let Some(acquired) = self.grant_without_queue(request, false) {
            return Ok(acquired);
        }
        match self.check_and_ask(request, false)? {
            EnterResult::Granted(acquired) => Ok(acquired),
            EnterResult::Waiting(_) => unreachable!("`WaitsFor::Nothing` adds no waiter"),
        }
    }

    /// The lease of a caller that may not wait.
    #[inline]
    pub(crate) fn granted_now(self, entered: EnterResult) -> Result<Acquired, Denied> {
        match entered {
            EnterResult::Granted(acquired) => Ok(acquired),
            // Does not happen to a caller that may not wait.
            EnterResult::Waiting(waiter) => {
                self.queues().leave(&waiter);
                Err(Denied::Other(AcquireError::TimedOut))
            }
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    fn grant_or_join(
        &mut self,
        request: &AcquireRequest,
        waits_for: WaitsFor,
    ) -> Result<EnterResult, Denied> {
        let owner = request.plain.owner;
        loop {
            if self.stripe.is_closed() {
                return Err(Denied::Other(AcquireError::Closed));
            }
            self.check_served().map_err(Denied::Other)?;
            let now = self.refresh_now();
            if self.has_queue() || self.sessions.is_used() || self.thread.observed {
                self.serve_at(Some(now));
            }
            let now = self.thread.reading;
            if let Some(session) = &request.session
                && session.is_over(self.thread.tick)
            {
                return Err(Denied::Other(AcquireError::SessionOver));
            }
            // Only a queue can count the holds of a lease. If there is no memory for one, the
            // owner's own lease blocks it.
            let enters = request.reentrant && self.take_over(&|lease| lease.owner == owner);
            let obstacle = match self.ask_queue(request, now) {
                Ok(acquired) => {
                    self.tidy();
                    return Ok(EnterResult::Granted(acquired));
                }
                Err(GrantObstacle::Blocked) if self.needs_cause(request, waits_for) => {
                    self.busy(request, now)
                }
                Err(obstacle) => obstacle,
            };
            let wants = match obstacle {
                GrantObstacle::Blocked => false,
                GrantObstacle::Wants(want) if self.waits_out(want, request, waits_for) => true,
                GrantObstacle::Wants(want) => {
                    self.tidy();
                    return Err(Denied::Other(want.error(&self.base.capacity)));
                }
                GrantObstacle::Denied(Denied::Again) => continue,
                GrantObstacle::Denied(Denied::Other(error)) => {
                    self.tidy();
                    return Err(Denied::Other(error));
                }
                // The owner has been granted the key elsewhere, since the queue took over its
                // leases.
                GrantObstacle::Denied(_)
                    if enters && self.has_in_table(&|lease| lease.owner == owner) =>
                {
                    continue;
                }
                // The owner has been granted the key elsewhere, and that lease has ended again. An
                // earlier one of the owner would be in a queue.
                GrantObstacle::Denied(Denied::Held { owner: holder, .. })
                    if enters && holder == owner && !self.has_queue() =>
                {
                    continue;
                }
                GrantObstacle::Denied(denied) => {
                    if waits_for == WaitsFor::Nothing {
                        return Err(denied);
                    }
                    if request.reentrant
                        && let Some(mut queued) = self.queue()
                        && queued.queue.is_barred_by_own(request)
                    {
                        return Err(Denied::Other(queued.deadlock_of(&[owner])));
                    }
                    false
                }
            };
            debug_assert_ne!(waits_for, WaitsFor::Nothing, "the caller may wait");
            let waiter = Waiter::for_request(request, self.hash, now);
            if self.join(&waiter, wants)? {
                return Ok(EnterResult::Waiting(waiter));
            }
        }
    }

    /// Whether a blocked request may do anything but wait.
    fn needs_cause(&mut self, request: &AcquireRequest, waits_for: WaitsFor) -> bool {
        let queue = self.stripe.get_open(self.key);
        let has_shortage = queue.is_some_and(|queue| queue.wants.is_some());
        waits_for == WaitsFor::Nothing || request.reentrant || has_shortage
    }

    /// Whether a new acquisition waits until the shortage is over.
    fn waits_out(&self, want: Shortage, request: &AcquireRequest, waits_for: WaitsFor) -> bool {
        let may_wait = waits_for != WaitsFor::Nothing;
        match want {
            Shortage::Capacity => waits_for == WaitsFor::All,
            Shortage::Authority => may_wait && self.base.authority.is_awaited_by(request),
            Shortage::Tokens { .. } => may_wait && request.waits != WaitPolicy::ForKey,
            // The other waiters hold no memory that they could give back.
            Shortage::Memory => false,
        }
    }

    /// Asks the key's queue, or an empty one if the key has none.
    fn ask_queue(
        &mut self,
        request: &AcquireRequest,
        now: Timestamp,
    ) -> Result<Acquired, GrantObstacle> {
        let Some(mut queued) = self.queue() else {
            if request.fits_table() && !self.is_crowded_for(request.mode) {
                // The table holds the lease, so the key needs no queue.
                return self.admit_without_queue(request, now);
            }
            // The queue must be there before the mark, as in `join`.
            let acquired = self
                .queue_or_new()
                .admit_outlined(request, now, QueueArrival::Anew);
            if acquired.is_err() {
                self.tidy();
            }
            return acquired;
        };
        if request.reentrant
            && let Some(token) = queued.queue.holders.entered_by(request)
        {
            return queued
                .enter_again(request, token, now)
                .map_err(|denied| match denied {
                    Denied::Other(AcquireError::AuthorityLost) => {
                        GrantObstacle::Wants(Shortage::Authority)
                    }
                    denied => GrantObstacle::Denied(denied),
                });
        }
        queued.check_set_limit(request).map_err(Denied::Other)?;
        if queued.queue.has_waiters() {
            return Err(GrantObstacle::Blocked);
        }
        queued.admit_outlined(request, now, QueueArrival::Alone)
    }

    /// Whether the table holds so many sharers of the key that one more needs a queue.
    fn is_crowded_for(&mut self, mode: Mode) -> bool {
        mode != Mode::Exclusive && self.base.table.has_many(self.thread, self.key, self.hash)
    }

    /// Adds a waiter to the queue. False if the key is free after all. If the caller `wants`
    /// something other than the end of a lease, it waits although the key is free.
    fn join(&mut self, waiter: &Arc<Waiter>, wants: bool) -> Result<bool, Denied> {
        let base = self.base;
        let key = self.key;
        let hash = self.hash;
        let request = &waiter.request;
        if let Some(session) = &request.session
            && !session.book.lock().add_waiter(waiter)
        {
            return Err(Denied::Other(AcquireError::SessionOver));
        }
        // The mark comes first, together with a queue: a release that finds no mark does not look
        // for waiters. If the waiter is not added after all, the queue is empty, and the next
        // thread that serves it drops it with its mark.
        let mut marked = Marked::Yes;
        let queue = if let Some(queue) = self.stripe.get(key) {
            queue
        } else {
            if wants {
                let ask = request.plain.ask(hash, Tick::ZERO, request.mode);
                marked = base.table.put_lone_mark(self.thread, &ask);
            }
            // The key may be held all the same, whatever else the caller wants.
            if marked == Marked::Yes {
                marked = base.table.put_mark(self.thread, key, hash);
            }
            match marked {
                Marked::Yes | Marked::Ended => self.stripe.get_or_insert(key),
                Marked::Full if wants || base.table.live(self.thread, key, hash).is_ok() => {
                    return Err(Denied::Other(Shortage::Memory.error(&base.capacity)));
                }
                Marked::Full | Marked::Free => return Ok(false),
            }
        };
        failpoint!("wait/marked");
        if let Err(limit) = self.queues.0.push(queue, || Some(Arc::clone(waiter))) {
            self.tidy();
            return Err(Denied::Other(AcquireError::QueueFull { limit }));
        }
        failpoint!("wait/queued");
        if request.reentrant
            && let Some(mut queued) = self.queue()
            && queued.may_enter(request)
        {
            // The lease may have been given to this owner before the mark was there (`transfer`).
            let now = queued.refresh_now();
            queued.admit_reentrants(request.plain.owner, now);
        }
        // With its old position, the waiter may be the first, and free to go on.
        let is_back = request
            .work
            .as_ref()
            .is_some_and(|work| work.position.is_some());
        if wants || is_back || marked == Marked::Ended {
            self.serve();
        }
        Ok(true)
    }
}
