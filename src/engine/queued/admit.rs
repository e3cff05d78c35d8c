//! How a queue grants its key, to a new acquisition or to its first waiter, and which obstacle it
//! names if it can't.
//!
//! A plain lease still goes to the table, with two exceptions that the queue holds as light leases
//! (`queue/light.rs`). One is the lease of a waiter: more waiters often follow, and then the queue
//! and its mark stay from one holder to the next. The other is a sharer of a crowded key. The queue
//! holds any other lease too, with a token from the table.

use super::{LockedKey, LockedQueue};
use crate::engine::capacity::WantedKey;
use crate::engine::grant::Denied;
use crate::engine::lease_times;
use crate::engine::observe::Change;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{Acquired, Holder, KeyQueue, LeaseOptions, Request, Shortage};
use crate::sync::failpoint::failpoint;
use crate::table::{Ask, Contents, FIRST_HOLD, Found, Layout, Refused};
use crate::types::{Loss, Mode, Tick, Timestamp, Token};

/// Why an acquisition is not granted its key now.
#[derive(Debug)]
pub(super) enum Obstacle {
    Denied(Denied),
    Wants(Shortage),
}

impl From<Denied> for Obstacle {
    fn from(denied: Denied) -> Self {
        Self::Denied(denied)
    }
}

impl Obstacle {
    /// Separates a shortage that the request can wait for from a final refusal.
    fn of(denied: Denied, request: &Request) -> Self {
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
pub(super) enum Arrival {
    /// A new one, and the key has no queue, and needs none.
    Plain,
    /// A new one, for which the key gets a queue.
    Anew,
    /// A new one, and the key's queue has no waiters.
    Alone,
    /// The first waiter of the queue, with its number.
    Next(u64),
}

/// A lease that another one may have to wait for.
enum Rival<'l> {
    Queued(&'l Holder),
    InTable(&'l Contents),
}

impl Rival<'_> {
    /// By the end, and then by the token.
    fn rank(&self) -> (Tick, Token) {
        match self {
            Self::Queued(holder) => (holder.until(), holder.token),
            Self::InTable(lease) => (lease.deadline, lease.token),
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Grants a plain lease of a key that has no queue. An empty one stands in for it.
    #[inline(never)]
    pub(super) fn admit_without_queue(
        &mut self,
        request: &Request,
        now: Timestamp,
    ) -> Result<Acquired, Obstacle> {
        debug_assert!(!self.has_queue(), "the grant would bypass the queue");
        let mut empty = LockedQueue {
            queue: &mut KeyQueue::default(),
            base: self.base,
            queues: self.queues,
            thread: self.thread,
            key: self.key,
            hash: self.hash,
        };
        empty.admit(request, now, Arrival::Plain)
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Grants the request, if the queue's leases allow it and the key is not under a lock-delay.
    /// The caller has swept the queue, and knows that no waiter comes before this one.
    pub(super) fn admit(
        &mut self,
        request: &Request,
        now: Timestamp,
        arrival: Arrival,
    ) -> Result<Acquired, Obstacle> {
        debug_assert!(self.queue.lanes.is_none(), "open lanes hide leases");
        let base = self.base;
        let plain = &request.plain;
        if self.queue.delayed_until.is_some() || !self.queue.holders.admit(request.mode) {
            return Err(self.busy(request, now));
        }
        let mut permit_limit = u32::MAX;
        if let Mode::Permit { of } = request.mode {
            permit_limit = self.permit_limit(of, &mut std::iter::empty());
            if self.queue.holders.permits() >= permit_limit as usize {
                return Err(self.busy(request, now));
            }
        }
        let deadline = match base.terms().deadline(self.key, now, plain.ttl) {
            Ok(deadline) => deadline,
            Err(bad) => {
                let denied = Denied::Other(plain.refused(Some(bad)));
                return Err(Obstacle::of(denied, request));
            }
        };
        let is_plain = request.fits_table();
        // Events distinguish the two kinds of leases, and a light lease does not store the number
        // of permits.
        let is_light =
            is_plain && !self.thread.observed && !matches!(request.mode, Mode::Permit { .. });
        let prefers_queue = matches!(arrival, Arrival::Next(_)) || self.queue.is_crowded();
        let in_table = is_plain && arrival != Arrival::Anew && !(is_light && prefers_queue);
        let mut is_one_too_many = arrival == Arrival::Anew;
        let ask = Ask {
            admitted: true,
            permits_held: self.queue.holders.permits(),
            permit_limit,
            ..plain.ask(self.hash, deadline, request.mode)
        };
        self.queue.reserved.discard();
        let reuses_slot = base.capacity.is_limited() && self.find_slot(&ask, arrival, now)?;
        if in_table {
            match base.grant_and_schedule(self.thread, &ask) {
                Ok(granted) => {
                    self.thread.vacated -= i64::from(reuses_slot);
                    self.signal_grant(Loss::Over);
                    self.emit_ends();
                    self.emit(&Change::of_plain(
                        EventKind::Granted,
                        ask.contents(granted.token),
                    ));
                    return Ok(Acquired::new(&granted, deadline));
                }
                // Too many share the key. Its queue holds this lease.
                Err(Refused::Crowded) if arrival != Arrival::Plain => is_one_too_many = true,
                Err(cause) => return Err(self.obstacle_of(cause, request, now)),
            }
        }
        if request.session.is_none() || request.options != LeaseOptions::default() {
            // Now, because a lease that is granted must not fail later because there is no timer.
            if let Err(cause) = self.need_timer() {
                // A caller that would not get the key anyway gets that refusal, or waits.
                let is_held = base.table.conflicting_lease(self.thread, &ask).is_some();
                return Err(if is_held {
                    self.busy(request, now)
                } else {
                    self.obstacle_of(cause, request, now)
                });
            }
        }
        let issued = base.shards().within_limit(self.thread, &ask, |thread| {
            base.table.issue(thread, &ask, arrival == Arrival::Anew)
        });
        let token = match issued {
            Ok(token) => token,
            Err(cause) => {
                self.drop_timer();
                return Err(self.obstacle_of(cause, request, now));
            }
        };
        self.signal_grant(Loss::Over);
        failpoint!("queue/issued");
        if is_light {
            let acquired = self.hold_light(&ask, token);
            self.thread.vacated -= i64::from(reuses_slot);
            if is_one_too_many {
                self.take_over_crowd();
            }
            return Ok(acquired);
        }
        let holder = self.new_holder(request, token, now, deadline);
        let acquired = Acquired::queued(&holder, FIRST_HOLD);
        if let Some(session) = &request.session {
            // Others may have been granted the key in the table since the clock was read. A lease
            // with a later token is granted later.
            self.refresh_now();
            if !session.add_lease(self.thread.tick, self.key, token, self.hash, deadline) {
                base.table.uncount(|| self.key);
                // The caller tidies up, which drops the empty queue with its mark.
                return Err(Denied::Other(AcquireError::SessionOver).into());
            }
        }
        self.thread.counters.add_grant();
        self.thread.vacated -= i64::from(reuses_slot);
        self.emit_ends();
        self.emit(&Change::of_holder(EventKind::Granted, self.key, &holder));
        self.queue.holders.insert(holder);
        Ok(acquired)
    }

    /// Explains why the table has refused the request.
    #[inline(never)]
    fn obstacle_of(&mut self, refused: Refused, request: &Request, now: Timestamp) -> Obstacle {
        if let Refused::Held(_) = refused {
            return self.busy(request, now);
        }
        let denied = self.base.denial(refused, self.base.capacity.max(), now);
        Obstacle::of(denied, request)
    }

    /// Finds a slot for a new lease within the limit on the number of leases (`capacity.rs`).
    /// Returns true if it is the slot of a lease of this very key that has just ended: so a key
    /// that passes on to its next waiter is never short of a slot.
    fn find_slot(&mut self, ask: &Ask, arrival: Arrival, now: Timestamp) -> Result<bool, Obstacle> {
        let capacity = &self.base.capacity;
        if capacity.has_vacated(self.thread) {
            return Ok(true);
        }
        if !matches!(arrival, Arrival::Next(_)) && capacity.take_for_new(self.thread) {
            return Ok(false);
        }
        // While the key is held, its next waiter waits for the end of that lease, and does not join
        // the capacity queue.
        if let Some(lease) = self.base.table.conflicting_lease(self.thread, ask) {
            return Err(Denied::held(&self.base.time, &lease, now).into());
        }
        if let Arrival::Next(number) = arrival {
            let wanted = WantedKey {
                key: self.key,
                hash: self.hash,
            };
            if capacity.take_for_waiter(self.thread, number, wanted, &mut self.queue.slot_ticket) {
                return Ok(false);
            }
        }
        Err(Obstacle::Wants(Shortage::Capacity))
    }

    /// Why the request is not admitted.
    pub(super) fn busy(&mut self, request: &Request, now: Timestamp) -> Obstacle {
        if let Some(denied) = self.rival(request.mode, Token::NONE, now) {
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
                Obstacle::Denied(if is_over {
                    Denied::Again
                } else {
                    Denied::Delayed { remaining }
                })
            }
            (None, Some(want)) => Obstacle::Wants(want),
            // The key's lease has just ended, and the first waiter comes before this caller.
            (None, None) => Denied::Again.into(),
        }
    }

    /// The lease of the key that a refusal names, in the queue or in the table; but not that with
    /// the token `but`. `None` if the key has no other lease.
    ///
    /// If leases exclude the wanted mode, it is the one of them that lasts longest. If all permits
    /// are taken, it is the one whose end frees a permit. If the caller is blocked only by waiters,
    /// it is the lease that lasts longest. So the answer depends only on which leases are held, and
    /// not on where they are stored: replicas have to give the same answers.
    pub(super) fn rival(&mut self, mode: Mode, but: Token, now: Timestamp) -> Option<Denied> {
        self.queue.holders.inflate();
        let time = &self.base.time;
        let (mut found, _) = self.base.table.all_live(self.thread, self.key, self.hash);
        found.retain(|lease| lease.contents.token != but);
        let rival = match (self.last_rival(&found, mode.excluded_kinds(), but), mode) {
            (Some(excluding), _) => excluding,
            (None, Mode::Permit { of }) => self.rival_for_permit(&found, of)?,
            (None, _) => self.last_rival(&found, u64::MAX, but)?,
        };
        Some(match rival {
            // The lease's session has been closed since the queue was swept.
            Rival::Queued(holder) if holder.until() <= self.thread.tick => Denied::Again,
            Rival::Queued(holder) => Denied::Held {
                owner: holder.owner,
                token: holder.token,
                remaining: lease_times::remaining(time, holder, now),
            },
            Rival::InTable(lease) => Denied::held(time, lease, now),
        })
    }

    /// Of the leases in these kinds of modes, the one that lasts longest. `in_table` lacks the
    /// lease with the token `but`, and that of the queue is skipped.
    fn last_rival<'l>(
        &'l self,
        in_table: &'l [Found<L>],
        kinds: u64,
        but: Token,
    ) -> Option<Rival<'l>> {
        let mut last = self.queue.holders.last_of(kinds, but).map(Rival::Queued);
        for lease in in_table {
            let rival = Rival::InTable(&lease.contents);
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
    pub(super) fn permit_limit(
        &self,
        of: u32,
        in_table: &mut dyn Iterator<Item = &Contents>,
    ) -> u32 {
        if !self.base.table.heeds_limits_of_holders() {
            return of;
        }
        let limits = in_table.filter_map(|lease| lease.mode.get().permit_limit());
        limits
            .chain(self.queue.holders.permit_limit())
            .fold(of, u32::min)
    }

    /// The lease whose end frees a permit for a request with the limit `of`.
    fn rival_for_permit<'l>(&'l self, in_table: &'l [Found<L>], of: u32) -> Option<Rival<'l>> {
        let permits = self.permit_limit(of, &mut in_table.iter().map(|found| &found.contents));
        let holders = &self.queue.holders;
        let too_many = (holders.len() + in_table.len()).saturating_sub(permits as usize);
        let mut all = vec![];
        for holder in holders.first(too_many + 1) {
            all.push(Rival::Queued(holder));
        }
        for lease in in_table {
            all.push(Rival::InTable(&lease.contents));
        }
        // A heartbeat may change a rank, so each is read only once.
        all.sort_by_cached_key(Rival::rank);
        all.into_iter().nth(too_many)
    }
}
