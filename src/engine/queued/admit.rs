//! How a queue grants its key, to a new acquisition or to its first waiter, and which obstacle it
//! names if it can't.
//!
//! A plain lease still goes to the table, with two exceptions. One is the lease of a waiter: more
//! waiters often follow, and then the queue and its mark stay from one holder to the next. The
//! other is a sharer of a crowded key. The queue holds these and all other leases, with a token
//! from the table.

use super::{LockedKey, LockedQueue};
use crate::engine::capacity::WantedKey;
use crate::engine::grant::Denied;
use crate::engine::lease_times;
use crate::engine::observe::ObservedChange;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{
    AcquireRequest, Acquired, KeyQueue, LeaseHold, QueuedLease, SessionCore, Shortage,
};
use crate::sync::failpoint::failpoint;
use crate::table::{CellContents, FIRST_HOLD, FoundLease, GrantAsk, GrantRefusal, Layout};
use crate::types::{Loss, Mode, Tick, Timestamp, Token};

/// Why an acquisition is not granted its key now.
#[derive(Debug)]
pub(super) enum GrantObstacle {
    /// By a lease, a lock-delay or an earlier waiter. A caller that waits need not know which: its
    /// end serves the queue. [`busy`](LockedQueue::busy) finds out for any other.
    Blocked,
    Denied(Denied),
    Wants(Shortage),
}

impl From<Denied> for GrantObstacle {
    fn from(denied: Denied) -> Self {
        Self::Denied(denied)
    }
}

impl GrantObstacle {
    /// Separates a shortage that the request can wait for from a final refusal.
    fn of(denied: Denied, request: &AcquireRequest) -> Self {
        match &denied {
            Denied::Other(error) => match Shortage::of(error, request) {
                Some(want) => Self::Wants(want),
                None => Self::Denied(denied),
            },
            _ => Self::Denied(denied),
        }
    }
}

/// Which acquisition asks for the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueArrival {
    /// A new one, and the key has no queue, and needs none.
    Plain,
    /// A new one, for which the key gets a queue.
    Anew,
    /// A new one, and the key's queue has no waiters.
    Alone,
    /// The first waiter of the queue, with its number.
    Next(u64),
}

/// A request that the queue's leases admit, at a reading of the clock.
#[derive(Clone, Copy)]
struct AdmittedRequest<'r> {
    request: &'r AcquireRequest,
    now: Timestamp,
    deadline: Tick,
}

/// A lease that another one may have to wait for.
enum RivalLease<'l> {
    Queued(&'l QueuedLease),
    InTable(&'l CellContents),
}

impl RivalLease<'_> {
    fn permits(&self) -> u32 {
        match self {
            Self::Queued(holder) => holder.attributes.permits,
            Self::InTable(_) => 1,
        }
    }

    /// By the end, and then by the token.
    fn rank(&self) -> (Tick, Token) {
        match self {
            Self::Queued(holder) => (holder.until(), holder.token),
            Self::InTable(lease) => (lease.deadline, lease.token),
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Grants a plain lease of a key that has no queue.
    #[inline(never)]
    pub(super) fn admit_without_queue(
        &mut self,
        request: &AcquireRequest,
        now: Timestamp,
    ) -> Result<Acquired, GrantObstacle> {
        debug_assert!(!self.has_queue(), "the grant would bypass the queue");
        self.with_queue_or_empty(|empty| empty.admit_outlined(request, now, QueueArrival::Plain))
    }

    /// Why the request is [blocked](GrantObstacle::Blocked).
    #[inline(never)]
    pub(super) fn busy(&mut self, request: &AcquireRequest, now: Timestamp) -> GrantObstacle {
        self.with_queue_or_empty(|queued| queued.busy(request, now))
    }

    /// Runs `f` on the key's queue. If it has none, an empty one stands in for it.
    fn with_queue_or_empty<R>(&mut self, f: impl FnOnce(&mut LockedQueue<'_, L>) -> R) -> R {
        let mut empty = None;
        f(&mut LockedQueue {
            queue: (self.stripe.get(self.key)).unwrap_or_else(|| empty.insert(KeyQueue::default())),
            base: self.base,
            queues: self.queues,
            thread: self.thread,
            key: self.key,
            hash: self.hash,
        })
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Grants the request, if the queue's leases allow it and the key is not under a lock-delay.
    /// The caller has swept the queue, and knows that no waiter comes before this one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn admit(
        &mut self,
        request: &AcquireRequest,
        now: Timestamp,
        arrival: QueueArrival,
    ) -> Result<Acquired, GrantObstacle> {
        debug_assert!(self.queue.lanes.is_none(), "open lanes hide leases");
        let holders = &self.queue.holders;
        if self.queue.delayed_until.is_some() || !holders.admit(request.mode, request.permits()) {
            return Err(GrantObstacle::Blocked);
        }
        if let Mode::Permit { of } = request.mode
            && holders.permits() + u64::from(request.permits()) > self.limit_in_queue(of).into()
        {
            return Err(GrantObstacle::Blocked);
        }
        let base = self.base;
        let last = &self.thread.last;
        let deadline = if last.is_of(now, request.plain.ttl) && base.time.grants_all(now) {
            last.stamp.deadline
        } else {
            self.deadline(request, now)?
        };
        let grant = AdmittedRequest {
            request,
            now,
            deadline,
        };
        let reuses_slot = base.capacity.is_limited() && self.find_slot(grant, arrival)?;
        let is_plain = request.fits_table() && self.queue.holders.set_limit.is_none();
        // Events say where a lease is.
        let is_like_table = is_plain && !self.thread.observed;
        // The two exceptions in the head of this file.
        let prefers_queue = matches!(arrival, QueueArrival::Next(_)) || self.queue.is_crowded();
        let in_table =
            is_plain && arrival != QueueArrival::Anew && !(is_like_table && prefers_queue);
        let acquired = if in_table && let Some(acquired) = self.grant_in_table(grant, arrival)? {
            acquired
        } else {
            let token = self.issue(grant, arrival)?;
            let acquired = self.hold(grant, token, is_like_table)?;
            if is_like_table && (in_table || arrival == QueueArrival::Anew) {
                self.take_over_crowd();
            }
            acquired
        };
        self.thread.vacated -= i64::from(reuses_slot);
        Ok(acquired)
    }

    #[inline(never)]
    fn deadline(&self, request: &AcquireRequest, now: Timestamp) -> Result<Tick, GrantObstacle> {
        let plain = &request.plain;
        let deadline = self.base.terms().deadline(self.key, now, plain.ttl);
        deadline.map_err(|bad| GrantObstacle::of(Denied::Other(plain.refused(Some(bad))), request))
    }

    /// What the table has to check, beside the leases of the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask(
        &self,
        AdmittedRequest {
            request, deadline, ..
        }: AdmittedRequest<'_>,
    ) -> GrantAsk {
        let mut ask = request.plain.ask(self.hash, deadline, request.mode);
        ask.admitted = true;
        if let Mode::Permit { of } = request.mode {
            let holders = &self.queue.holders;
            // The table counts the new lease as one permit.
            ask.permits_held = (holders.permits() + u64::from(request.permits()) - 1) as usize;
            ask.permit_limit = self.limit_in_queue(of);
            if let Some(of) = holders.set_limit {
                ask.mode = Mode::Permit { of };
            }
        }
        ask
    }

    /// `None` if too many share the key, so that its queue has to hold the lease.
    #[inline(never)]
    fn grant_in_table(
        &mut self,
        grant: AdmittedRequest<'_>,
        arrival: QueueArrival,
    ) -> Result<Option<Acquired>, GrantObstacle> {
        let ask = self.ask(grant);
        match self.base.grant_and_schedule(self.thread, &ask) {
            Ok(granted) => {
                self.signal_grant(Loss::Over);
                self.emit_ends();
                self.emit(&ObservedChange::of_plain(
                    EventKind::Granted,
                    ask.contents(granted.token),
                ));
                Ok(Some(Acquired::new(&granted, grant.deadline)))
            }
            Err(GrantRefusal::Crowded) if arrival != QueueArrival::Plain => Ok(None),
            Err(cause) => Err(self.obstacle_of(cause, grant)),
        }
    }

    /// The token of a lease that the queue is to hold.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn issue(
        &mut self,
        grant: AdmittedRequest<'_>,
        arrival: QueueArrival,
    ) -> Result<Token, GrantObstacle> {
        if self.queue.timer.is_none() {
            self.prepare_timer(grant)?;
        }
        let is_new = arrival == QueueArrival::Anew;
        let ask = self.ask(grant);
        if !is_new
            && !self.base.table.counts_leases
            && let Some(token) = self.base.table.issue_fast(self.thread, &ask)
        {
            return Ok(token);
        }
        self.issue_slow(grant, is_new)
    }

    /// A lease that is granted must not fail later because there is no timer. A session has its
    /// own.
    #[inline]
    fn prepare_timer(&mut self, grant: AdmittedRequest<'_>) -> Result<(), GrantObstacle> {
        let request = grant.request;
        if request.session.is_some() && !request.options.has_times() {
            return Ok(());
        }
        self.need_timer().map_err(|cause| {
            // A caller that would not get the key anyway gets that refusal, or waits.
            if self.is_held_in_table(grant) {
                GrantObstacle::Blocked
            } else {
                self.obstacle_of(cause, grant)
            }
        })
    }

    fn is_held_in_table(&mut self, grant: AdmittedRequest<'_>) -> bool {
        let ask = self.ask(grant);
        self.base
            .table
            .conflicting_lease(self.thread, &ask)
            .is_some()
    }

    #[inline(never)]
    fn issue_slow(
        &mut self,
        grant: AdmittedRequest<'_>,
        puts_mark: bool,
    ) -> Result<Token, GrantObstacle> {
        let base = self.base;
        let ask = self.ask(grant);
        let issued = base.shards().within_limit(self.thread, &ask, |thread| {
            base.table.issue(thread, &ask, puts_mark)
        });
        issued.map_err(|cause| {
            self.drop_timer();
            self.obstacle_of(cause, grant)
        })
    }

    /// Holds and counts the lease that the table has issued that token for.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn hold(
        &mut self,
        grant: AdmittedRequest<'_>,
        token: Token,
        is_like_table: bool,
    ) -> Result<Acquired, GrantObstacle> {
        let AdmittedRequest {
            request,
            now,
            deadline,
        } = grant;
        let base = self.base;
        self.signal_grant(Loss::Over);
        failpoint!("queue/issued");
        let is_bare = is_like_table || request.is_bare();
        let mut hold = if is_bare {
            LeaseHold {
                mode: request.mode,
                unguarded: request.unguarded,
                ..LeaseHold::plain(deadline)
            }
        } else {
            lease_times::hold(&base.time, self.thread.tick, request, deadline)
        };
        // As if it came from the table, which does not track guards. No message says that a remote
        // guard has detached a first hold.
        hold.unguarded |= is_like_table || request.is_remote || request.fits_table();
        if let Some(session) = &request.session {
            self.enter_session(session, token, deadline)?;
        }
        self.thread.counters.add_grant();
        let granted = (!is_like_table || base.table.labels_all()).then_some(now);
        let lease = (token, request.plain.owner, granted);
        let holder = (self.queue.holders).begin(lease, hold, (!is_bare).then_some(request));
        let acquired = Acquired::queued(holder, FIRST_HOLD);
        if self.thread.observed {
            let granted = ObservedChange::of_holder(EventKind::Granted, self.key, holder);
            self.emit_ends();
            self.emit(&granted);
        }
        Ok(acquired)
    }

    #[inline(never)]
    fn enter_session(
        &mut self,
        session: &SessionCore,
        token: Token,
        deadline: Tick,
    ) -> Result<(), GrantObstacle> {
        // Others may have been granted the key in the table since the clock was read. A lease with
        // a later token is granted later.
        self.refresh_now();
        if !session.add_lease(self.thread.tick, self.key, token, self.hash, deadline) {
            self.base.table.uncount(|| self.key);
            // The caller tidies up, which drops the empty queue with its mark.
            return Err(Denied::Other(AcquireError::SessionOver).into());
        }
        Ok(())
    }

    /// [`admit`](Self::admit) for all callers but the usual hand-over.
    #[inline(never)]
    pub(super) fn admit_outlined(
        &mut self,
        request: &AcquireRequest,
        now: Timestamp,
        arrival: QueueArrival,
    ) -> Result<Acquired, GrantObstacle> {
        self.admit(request, now, arrival)
    }

    /// Explains why the table has refused the request.
    #[inline(never)]
    fn obstacle_of(
        &mut self,
        refused: GrantRefusal,
        AdmittedRequest { request, now, .. }: AdmittedRequest<'_>,
    ) -> GrantObstacle {
        if let GrantRefusal::Held(_) = refused {
            return GrantObstacle::Blocked;
        }
        let denied = self.base.denial(refused, self.base.capacity.max(), now);
        GrantObstacle::of(denied, request)
    }

    /// Finds a slot for a new lease within the limit on the number of leases (`capacity.rs`).
    /// Returns true if it is the slot of a lease of this very key that has just ended: so a key
    /// that passes on to its next waiter is never short of a slot.
    #[inline(never)]
    fn find_slot(
        &mut self,
        grant: AdmittedRequest<'_>,
        arrival: QueueArrival,
    ) -> Result<bool, GrantObstacle> {
        let capacity = &self.base.capacity;
        if capacity.has_vacated(self.thread) {
            return Ok(true);
        }
        if !matches!(arrival, QueueArrival::Next(_)) && capacity.take_for_new(self.thread) {
            return Ok(false);
        }
        // While the key is held, its next waiter waits for the end of that lease, and does not join
        // the capacity queue.
        if self.is_held_in_table(grant) {
            return Err(GrantObstacle::Blocked);
        }
        if let QueueArrival::Next(number) = arrival {
            let wanted = WantedKey {
                key: self.key,
                hash: self.hash,
            };
            if capacity.take_for_waiter(self.thread, number, wanted, &mut self.queue.slot_ticket) {
                return Ok(false);
            }
        }
        Err(GrantObstacle::Wants(Shortage::Capacity))
    }

    /// Why the request is [blocked](GrantObstacle::Blocked).
    pub(super) fn busy(&mut self, request: &AcquireRequest, now: Timestamp) -> GrantObstacle {
        if let Some(denied) = self.rival(request, Token::NONE, now) {
            return denied.into();
        }
        // If the first waiter is tried again at a tick, this caller is not granted the key before
        // that either.
        let not_before = self.queue.delayed_until.max(self.queue.retry);
        match (not_before, self.queue.wants) {
            (Some(until), _) => {
                // Another thread may have ended a rival by a later reading of the clock. The answer
                // has to use that time.
                let now = self.refresh_now();
                let remaining = self.base.time.nanos_until(until, now);
                let is_over = self.queue.delayed_until == not_before && until <= self.thread.tick;
                GrantObstacle::Denied(if is_over {
                    Denied::Again
                } else {
                    Denied::Delayed { remaining }
                })
            }
            (None, Some(want)) => GrantObstacle::Wants(want),
            // The key's lease has just ended, and the first waiter comes before this caller.
            (None, None) => Denied::Again.into(),
        }
    }

    /// The lease of the key that a refusal names, in the queue or in the table; but not that with
    /// the token `but`. `None` if the key has no other lease.
    ///
    /// If leases exclude the wanted mode, it is the one of them that lasts longest. If too many
    /// permits are taken, it is the one whose end frees enough. If the caller is blocked only by
    /// waiters, it is the lease that lasts longest. So the answer depends only on which leases are
    /// held, and not on where they are stored: replicas have to give the same answers.
    pub(super) fn rival(
        &mut self,
        request: &AcquireRequest,
        but: Token,
        now: Timestamp,
    ) -> Option<Denied> {
        let mode = request.mode;
        let time = &self.base.time;
        let (mut found, _) = self.base.table.all_live(self.thread, self.key, self.hash);
        found.retain(|lease| lease.contents.token != but);
        let rival = match (self.last_rival(&found, mode.excluded_kinds(), but), mode) {
            (Some(excluding), _) => excluding,
            (None, Mode::Permit { of }) => self.rival_for_permits(&found, request.permits(), of)?,
            (None, _) => self.last_rival(&found, u64::MAX, but)?,
        };
        Some(match rival {
            // The lease's session has been closed since the queue was swept.
            RivalLease::Queued(holder) if holder.until() <= self.thread.tick => Denied::Again,
            RivalLease::Queued(holder) => Denied::Held {
                owner: holder.owner,
                token: holder.token,
                remaining: lease_times::remaining(time, holder, now),
                value: holder.attributes.value.clone(),
            },
            RivalLease::InTable(lease) => Denied::held(time, lease, now),
        })
    }

    /// Of the leases in these kinds of modes, the one that lasts longest. `in_table` lacks the
    /// lease with the token `but`, and that of the queue is skipped.
    fn last_rival<'l>(
        &'l self,
        in_table: &'l [FoundLease<L>],
        kinds: u64,
        but: Token,
    ) -> Option<RivalLease<'l>> {
        let mut last = self
            .queue
            .holders
            .last_of(kinds, but)
            .map(RivalLease::Queued);
        for lease in in_table {
            let rival = RivalLease::InTable(&lease.contents);
            if kinds >> lease.contents.mode.kind() & 1 == 1
                && last.as_ref().is_none_or(|last| rival.rank() > last.rank())
            {
                last = Some(rival);
            }
        }
        last
    }

    /// The number of permits that counts for a request with the limit `of`: the lowest among that
    /// one, those of the queue's leases, and those of the leases `in_table`.
    #[inline(never)]
    fn permit_limit(&self, of: u32, in_table: &mut dyn Iterator<Item = &CellContents>) -> u32 {
        if !self.base.table.heeds_limits_of_holders() {
            return of;
        }
        let limits = in_table.filter_map(|lease| lease.mode.get().permit_limit());
        limits.fold(self.limit_in_queue(of), u32::min)
    }

    /// The same without the table.
    #[inline]
    fn limit_in_queue(&self, of: u32) -> u32 {
        let holders = &self.queue.holders;
        holders.limit_for(match holders.permit_limit() {
            Some(limit) if self.base.table.heeds_limits_of_holders() => limit.min(of),
            _ => of,
        })
    }

    /// The number of permits that have to be given back before `count` of `of` can be granted.
    pub(super) fn missing_permits(
        &self,
        (count, of): (u32, u32),
        in_table: &mut dyn ExactSizeIterator<Item = &CellContents>,
    ) -> u64 {
        let held = self.queue.holders.permits() + in_table.len() as u64;
        (held + u64::from(count)).saturating_sub(self.permit_limit(of, in_table).into())
    }

    /// The lease whose end frees enough permits for a request for `count` of `of`.
    fn rival_for_permits<'l>(
        &'l self,
        in_table: &'l [FoundLease<L>],
        count: u32,
        of: u32,
    ) -> Option<RivalLease<'l>> {
        let mut contents = in_table.iter().map(|found| &found.contents);
        // A request for more than the limit of the holders has to wait for all of them.
        let held = self.queue.holders.permits() + in_table.len() as u64;
        let missing = (self.missing_permits((count, of), &mut contents).min(held)).max(1);
        let mut all = vec![];
        // Each lease has one permit at least, so that many leases are enough to free the missing
        // ones.
        for holder in (self.queue.holders).first(missing.try_into().unwrap_or(usize::MAX)) {
            all.push(RivalLease::Queued(holder));
        }
        for lease in in_table {
            all.push(RivalLease::InTable(&lease.contents));
        }
        // A heartbeat may change a rank, so each is read only once.
        all.sort_by_cached_key(RivalLease::rank);
        let mut freed = 0;
        all.into_iter().find(|rival| {
            freed += u64::from(rival.permits());
            freed >= missing
        })
    }
}
