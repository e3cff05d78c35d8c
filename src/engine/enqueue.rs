//! Acquisitions by way of the key's queue: grants the key, or adds the caller to the waiters.
//!
//! The functions call each other in this order:
//!
//! 1. [`Engine::enter`] checks the request, and runs the rest once. If all places are taken, it ends expired
//!    leases, and runs the rest once more.
//! 2. `enter_in` locks the queue, and `enter_under` works under that lock, in a loop: it ends what is over
//!    ([`Engine::serve`]), asks the queue, and adds a waiter if the key can't be granted.
//! 3. `ask_queue` enters a lease that the owner holds already, lets the caller wait behind the other waiters,
//!    or calls `admit`.
//! 4. [`Engine::admit`] grants the key. The next waiter is granted the key by the same function
//!    (`hand_over.rs`).
//! 5. `join` puts the key's mark in the table, and adds the caller to the waiters.
//!
//! A key's queue and its mark in the table are kept in step here, under the queue's lock. Meanwhile no other
//! thread can grant the key (rule 8 in `table/mark.rs`). Leases without options still stand in the table, unless
//! too many share the key. Any other lease is held by the queue, with a token from the table.
//!
//! Every change of a queue ends with [`Engine::serve`]: it ends what is over, grants the key to the next
//! waiters in their order, and sets the timer for what comes next.

use scopeguard::ScopeGuard;

use super::Engine;
use super::grant::{Denied, MAX_AT_LEAST};
use super::observe::Change;
use super::thread_state::ThreadState;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::events::EventKind;
use crate::queue::{
    Acquired, Holder, KeyQueue, Request, Shortage, Stripe, Terms, WaitPolicy, Waiter,
};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{Ask, Contents, FIRST_ENTRY, Granted, Layout, Marked, Name, Refused};
use crate::types::{Key, MAX_PERMITS, Mode};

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

/// What an acquisition is ready to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Patience {
    None,
    /// For the key. Not for a place that another look, after the wheel has been turned, may find free at
    /// once.
    ForKey,
    ForAll,
}

/// A lease that another one may have to wait for.
enum Rival<'l> {
    Queued(&'l Holder),
    InTable(&'l Contents),
}

impl Rival<'_> {
    /// By the end, and then by the token.
    fn rank(&self) -> (u64, u64) {
        match self {
            Self::Queued(holder) => (holder.until(), holder.token),
            Self::InTable(lease) => (lease.deadline, lease.token),
        }
    }
}

/// The result of an acquisition that may wait.
#[derive(Debug)]
pub(crate) enum Entered {
    Granted(Acquired),
    Waiting(Arc<Waiter>),
}

impl<L: Layout> Engine<L> {
    /// Grants the request if that is possible. If not, adds the caller to the queue, provided that it has
    /// `patience`.
    ///
    /// If all places are taken, this ends expired leases and asks a second time, since expired leases that
    /// are not swept yet take places. Only then does the caller wait for a place.
    pub(crate) fn enter(&self, request: &Request, patience: bool) -> Result<Entered, Denied> {
        let plain = &request.plain;
        let bad = self.time.deadline(self.time.now(), plain.ttl).err();
        let waits = patience && bad == Some(BadTtl::NoAuthority) && self.awaits_authority(request);
        if bad.is_some() && !waits || plain.at_least > MAX_AT_LEAST {
            return Err(Denied::Other(plain.refused(bad)));
        }
        if let Mode::Permit { of } = request.mode
            && !(1..=MAX_PERMITS).contains(&of)
        {
            return Err(Denied::Other(AcquireError::Permits { of }));
        }
        if let Some(acquired) = self.grant_in_session(request) {
            return Ok(Entered::Granted(acquired));
        }
        let hash = self.table.hash(plain.key);
        let enter = |patience| {
            self.with(self.time.now(), |thread| {
                self.enter_in(thread, request, hash, patience)
            })
        };
        let (first, second) = match patience {
            false => (Patience::None, Patience::None),
            true if matches!(request.waits, WaitPolicy::ForKey | WaitPolicy::ForNoPlace) => {
                (Patience::ForKey, Patience::ForKey)
            }
            true => (Patience::ForKey, Patience::ForAll),
        };
        match enter(first) {
            Err(Denied::Other(AcquireError::CapacityExceeded { .. })) => {
                self.advance();
                match enter(second)? {
                    Entered::Waiting(waiter) => self.stay_unless_deadlocked(waiter),
                    granted @ Entered::Granted(_) => Ok(granted),
                }
            }
            Ok(Entered::Waiting(waiter)) => self.stay_unless_deadlocked(waiter),
            entered => entered,
        }
    }

    fn enter_in(
        &self,
        thread: &mut ThreadState,
        request: &Request,
        hash: u64,
        patience: Patience,
    ) -> Result<Entered, Denied> {
        let mut stripe = self.queues.lock(hash);
        self.keep_name(request);
        let mut unserved = Self::unserved(thread, request.plain.key, hash);
        let entered = self.enter_under(&mut unserved, &mut stripe, request, hash, patience);
        ScopeGuard::into_inner(unserved);
        if entered.is_err() {
            self.forget_name(thread, &mut stripe, request.plain.key, hash);
        }
        entered
    }

    fn enter_under(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        request: &Request,
        hash: u64,
        patience: Patience,
    ) -> Result<Entered, Denied> {
        let key = request.plain.key;
        loop {
            if stripe.is_closed() {
                return Err(Denied::Other(AcquireError::Closed));
            }
            self.serve(thread, stripe, key, hash);
            let now = self.refresh_now(thread);
            if let Some(session) = &request.session
                && session.is_over(thread.now)
            {
                return Err(Denied::Other(AcquireError::SessionOver));
            }
            // Only a queue can count the entries of a lease. If there is no memory for one, the owner's own
            // lease is in its way.
            let own = |lease: &Contents| request.reentrant && lease.owner == request.plain.owner;
            let enters = request.reentrant && self.take_over(thread, stripe, (key, hash), own);
            let answer = self.ask_queue(thread, stripe, request, hash, now);
            let obstacle = match answer {
                Ok(acquired) => {
                    self.tidy(thread, stripe, key, hash);
                    return Ok(Entered::Granted(acquired));
                }
                Err(obstacle) => obstacle,
            };
            let wants = match obstacle {
                Obstacle::Wants(want) if self.waits_for(want, request, patience) => true,
                Obstacle::Wants(want) => {
                    self.tidy(thread, stripe, key, hash);
                    return Err(Denied::Other(self.shortage_error(want)));
                }
                Obstacle::Denied(Denied::Again) => continue,
                Obstacle::Denied(Denied::Other(error)) => {
                    self.tidy(thread, stripe, key, hash);
                    return Err(Denied::Other(error));
                }
                // The owner has been granted the key elsewhere, since the queue took over its leases.
                Obstacle::Denied(_)
                    if enters && self.table.live_of(thread, (key, hash), own).is_ok() =>
                {
                    continue;
                }
                // The same, and that lease has ended again. An earlier one of the owner would be in a queue.
                Obstacle::Denied(Denied::Held { owner, .. })
                    if enters && owner == request.plain.owner && stripe.get(key).is_none() =>
                {
                    continue;
                }
                Obstacle::Denied(denied) => {
                    if patience == Patience::None {
                        return Err(denied);
                    }
                    let barred = |queue: &mut KeyQueue| queue.is_barred_by_own(request);
                    if request.reentrant && stripe.get(key).is_some_and(barred) {
                        return Err(Denied::Other(self.own_deadlock(thread, request)));
                    }
                    false
                }
            };
            if let Some(waiter) = self.join(thread, stripe, request, hash, now, wants)? {
                return Ok(Entered::Waiting(waiter));
            }
        }
    }

    /// Whether a new acquisition waits for `want`.
    fn waits_for(&self, want: Shortage, request: &Request, patience: Patience) -> bool {
        match want {
            Shortage::Place => patience == Patience::ForAll,
            Shortage::Authority => patience != Patience::None && self.awaits_authority(request),
            Shortage::Tokens { .. } => {
                patience != Patience::None && request.waits != WaitPolicy::ForKey
            }
            // The other waiters hold no memory that they could give back.
            Shortage::Memory => false,
        }
    }

    /// The error for an acquisition that does not wait for `want`.
    pub(super) fn shortage_error(&self, want: Shortage) -> AcquireError {
        match want {
            Shortage::Place | Shortage::Memory => AcquireError::CapacityExceeded {
                capacity: self.most_leases(),
            },
            Shortage::Authority => AcquireError::AuthorityLost,
            Shortage::Tokens { wanted, last } => AcquireError::TokensNotReserved { wanted, last },
        }
    }

    /// What to wait for, if `error` goes away without anything that the caller does.
    pub(super) fn shortage_of(error: &AcquireError, request: &Request) -> Option<Shortage> {
        match *error {
            AcquireError::AuthorityLost => Some(Shortage::Authority),
            // The next block of tokens is on its way, unless the caller asked for more than is reserved.
            AcquireError::TokensNotReserved { wanted, last }
                if (1..=last).contains(&request.plain.at_least.max(1)) =>
            {
                Some(Shortage::Tokens { wanted, last })
            }
            AcquireError::CapacityExceeded { .. } => Some(Shortage::Memory),
            _ => None,
        }
    }

    /// Tells what is waited for from what ends the acquisition.
    fn obstacle(denied: Denied, request: &Request) -> Obstacle {
        match &denied {
            Denied::Other(error) => match Self::shortage_of(error, request) {
                Some(want) => Obstacle::Wants(want),
                None => Obstacle::Denied(denied),
            },
            _ => Obstacle::Denied(denied),
        }
    }

    /// Asks the key's queue, or an empty one if the key has none.
    fn ask_queue(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        request: &Request,
        hash: u64,
        now: u64,
    ) -> Result<Acquired, Obstacle> {
        let key = request.plain.key;
        let Some(queue) = stripe.get(key) else {
            let crowded = |thread: &mut ThreadState| {
                request.mode != Mode::Exclusive && self.table.has_many(thread, key, hash)
            };
            if request.fits_table() && !crowded(thread) {
                // The table holds the lease, so the key needs no queue.
                let mut none = KeyQueue::default();
                return self.admit(thread, &mut none, request, hash, now, Arrival::Plain);
            }
            // The queue must be there before the mark, as in `join`.
            let queue = stripe.get_or_insert(key);
            let acquired = self.admit(thread, queue, request, hash, now, Arrival::Anew);
            if acquired.is_err() {
                self.tidy(thread, stripe, key, hash);
            }
            return acquired;
        };
        if request.reentrant
            && let Some(token) = queue.holders.entered_by(request)
        {
            let entered = self.enter_again(thread, queue, request, token, now);
            return entered.map_err(|denied| match denied {
                Denied::Other(AcquireError::AuthorityLost) => Obstacle::Wants(Shortage::Authority),
                denied => Obstacle::Denied(denied),
            });
        }
        if queue.has_waiters() {
            return Err(self.busy(thread, queue, request, hash, now));
        }
        self.admit(thread, queue, request, hash, now, Arrival::Alone)
    }

    /// Adds a waiter for a key that has just been found to be held, and has no queue yet. `None` if the case is not
    /// that simple; then [`enter`](Self::enter) goes on.
    pub(crate) fn wait_behind(&self, request: &Request) -> Option<Result<Entered, Denied>> {
        let (key, now) = (request.plain.key, self.time.now());
        let hash = self.table.hash(key);
        let joined = self.with(now, |thread| {
            let mut stripe = self.queues.lock(hash);
            if stripe.is_closed() || stripe.get(key).is_some() {
                return None;
            }
            self.join(thread, &mut stripe, request, hash, now, false)
                .transpose()
        })?;
        Some(joined.and_then(|waiter| self.stay_unless_deadlocked(waiter)))
    }

    /// Adds a waiter to the queue. `None` if the key is free after all. If the caller `wants` something other
    /// than the end of a lease, it waits although the key is free.
    fn join(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        request: &Request,
        hash: u64,
        now: u64,
        wants: bool,
    ) -> Result<Option<Arc<Waiter>>, Denied> {
        let key = request.plain.key;
        let waiter = Waiter::new(request.clone(), hash, now);
        if let Some(session) = &request.session
            && !session.book.lock().add_waiter(&waiter)
        {
            return Err(Denied::Other(AcquireError::SessionOver));
        }
        // The mark comes first, together with a queue: a release that finds no mark does not look for
        // waiters. If the waiter is not added after all, the queue is empty, and the next thread that serves
        // it drops it with its mark.
        let mut marked = Marked::Yes;
        if stripe.get(key).is_none() {
            if wants {
                let ask = request.plain.ask(hash, 0, request.mode);
                marked = self.table.put_lone_mark(thread, &ask);
            }
            // The key may be held all the same, whatever else the caller wants.
            if marked == Marked::Yes {
                marked = self.table.put_mark(thread, key, hash);
            }
            match marked {
                Marked::Yes | Marked::Ended => _ = stripe.get_or_insert(key),
                Marked::Full if wants || self.table.live(thread, key, hash).is_ok() => {
                    return Err(Denied::Other(self.shortage_error(Shortage::Memory)));
                }
                Marked::Full | Marked::Free => return Ok(None),
            }
        }
        failpoint!("wait/marked");
        if let Err(full) = self.queues.push(stripe, &waiter) {
            self.tidy(thread, stripe, key, hash);
            return Err(Denied::Other(full));
        }
        // An empty queue of this key may have been dropped in between, and the key's name with it.
        self.keep_name(request);
        failpoint!("wait/queued");
        if request.reentrant
            && let Some(queue) = stripe.get(key)
        {
            // The lease may have been given to this owner before the mark was there (`transfer`).
            let now = self.refresh_now(thread);
            self.admit_reentrants(thread, queue, request.plain.owner, key, hash, now);
        }
        if wants || marked == Marked::Ended {
            self.serve(thread, stripe, key, hash);
        }
        Ok(Some(waiter))
    }

    /// Reads the clock again, under the queue's lock. The thread may have waited for the lock, and a TTL
    /// counts from the grant.
    pub(super) fn refresh_now(&self, thread: &mut ThreadState) -> u64 {
        let now = self.time.now();
        // The thread may have turned the wheel to a later tick than this reading.
        thread.now = thread.now.max(self.time.tick_of(now));
        now
    }

    /// Grants the request, if the queue's leases allow it and the key is not kept free. The caller has swept
    /// the queue, and knows that no waiter comes before this one.
    pub(super) fn admit(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        request: &Request,
        hash: u64,
        now: u64,
        arrival: Arrival,
    ) -> Result<Acquired, Obstacle> {
        let plain = &request.plain;
        if queue.quarantine.is_some() || !queue.holders.admit(request.mode) {
            return Err(self.busy(thread, queue, request, hash, now));
        }
        let obstacle = |denied| Self::obstacle(denied, request);
        let deadline = self.time.deadline(now, plain.ttl);
        let deadline = deadline.map_err(|bad| obstacle(Denied::Other(plain.refused(Some(bad)))))?;
        let in_table = request.fits_table() && arrival != Arrival::Anew;
        let ask = Ask {
            admitted: true,
            permits_out: queue.holders.permits(),
            ..plain.ask(hash, deadline, request.mode)
        };
        let refused = |refused| obstacle(self.refused(refused, self.most_leases(), now));
        let kept = self.find_place(thread, &mut queue.in_line, &ask, arrival, now)?;
        if in_table {
            match self.grant_and_schedule(thread, &ask) {
                Ok(granted) => {
                    thread.vacated -= i64::from(kept);
                    self.tell_ends(thread);
                    let contents = ask.contents(granted.token);
                    self.tell(thread, &Change::of_plain(EventKind::Granted, contents));
                    return Ok(Acquired::new(&granted, deadline));
                }
                // Too many share the key. Its queue holds this lease.
                Err(Refused::Crowded) if arrival != Arrival::Plain => {}
                Err(Refused::Held(_)) => return Err(self.busy(thread, queue, request, hash, now)),
                Err(cause) => return Err(refused(cause)),
            }
        }
        if request.session.is_none() || request.terms != Terms::default() {
            // Now, because a lease that is granted must not fail later because there is no timer.
            self.need_timer(thread, queue, plain.key, hash)
                .map_err(refused)?;
        }
        let token = match self.table.issue(thread, &ask, arrival == Arrival::Anew) {
            Ok(token) => token,
            Err(cause) => {
                self.drop_timer(thread, queue);
                return Err(match cause {
                    Refused::Held(_) => self.busy(thread, queue, request, hash, now),
                    cause => refused(cause),
                });
            }
        };
        failpoint!("queue/issued");
        let holder = self.new_holder(thread, request, token, now, deadline);
        let acquired = Acquired::queued(&holder, FIRST_ENTRY);
        if request.session.is_some() {
            // Others may have been granted the key in the table since the clock was read. What has a later token is
            // granted later.
            self.refresh_now(thread);
        }
        if let Some(session) = &request.session
            && !session.add_lease(thread.now, (plain.key, token), hash, deadline)
        {
            // The caller tidies up, which drops the empty queue with its mark.
            return Err(Denied::Other(AcquireError::SessionOver).into());
        }
        thread.counters.add_grant();
        thread.vacated -= i64::from(kept);
        self.tell_ends(thread);
        self.tell(
            thread,
            &Change::of_holder(EventKind::Granted, plain.key, &holder),
        );
        queue.holders.insert(holder);
        Ok(acquired)
    }

    /// How long the lease lasts, in nanoseconds, as other callers are told.
    pub(super) fn remaining(&self, holder: &Holder, now: u64) -> u64 {
        self.time.nanos_until(self.told_deadline(holder), now)
    }

    /// Why the request is not admitted.
    fn busy(
        &self,
        thread: &mut ThreadState,
        queue: &KeyQueue,
        request: &Request,
        hash: u64,
        now: u64,
    ) -> Obstacle {
        let place = (request.plain.key, hash);
        if let Some(denied) = self.rival(thread, queue, place, request.mode, 0, now) {
            return denied.into();
        }
        // If the first waiter is tried again at a tick, this caller is not granted the key before that either.
        let kept = queue.quarantine.max(queue.retry);
        match (kept, queue.wants) {
            (Some(until), _) => Obstacle::Denied(Denied::Delayed {
                remaining: self.time.nanos_until(until, now),
            }),
            (None, Some(want)) => Obstacle::Wants(want),
            // The key's lease has just ended, and the first waiter comes before this caller.
            (None, None) => Denied::Again.into(),
        }
    }

    /// The lease of the key that a refusal names, in the queue or in the table; but not that with the token
    /// `but`. `None` if the key has no other lease.
    ///
    /// Of the leases that exclude the wanted mode it is the one that lasts longest. If all permits are taken, it
    /// is the one that makes room for another. If no lease is in the way, the caller comes behind others that
    /// wait, and is told of the lease that lasts longest. So the answer follows from what is held, and not from
    /// where the leases stand: replicas have to give the same answers.
    pub(super) fn rival(
        &self,
        thread: &mut ThreadState,
        queue: &KeyQueue,
        (key, hash): (Key, u64),
        mode: Mode,
        but: u64,
        now: u64,
    ) -> Option<Denied> {
        let (mut found, _) = self.table.all_live(thread, key, hash);
        found.retain(|it| it.contents.token != but);
        let rival = |spared: &dyn Fn(Mode) -> bool| {
            let spares = |it: &Holder| it.token == but || spared(it.mode);
            let queued = queue.holders.last_but(spares).map(Rival::Queued);
            let others = found.iter().map(|it| &it.contents);
            let others = others
                .filter(|it| !spared(it.mode.get()))
                .map(Rival::InTable);
            others.chain(queued).max_by_key(Rival::rank)
        };
        let excludes = rival(&|held| mode.is_compatible(held));
        let rival = match (excludes, mode) {
            (None, Mode::Permit { of }) => {
                let out = queue.holders.len() + found.len();
                let too_many = out.saturating_sub(of as usize);
                let queued = queue.holders.first(too_many + 1).into_iter();
                let others = found.iter().map(|it| Rival::InTable(&it.contents));
                let mut all: Vec<Rival<'_>> = queued.map(Rival::Queued).chain(others).collect();
                all.sort_by_key(Rival::rank);
                all.into_iter().nth(too_many)
            }
            (None, _) => rival(&|_| false),
            (excludes, _) => excludes,
        }?;
        Some(match rival {
            // The lease's session has been closed since the queue was swept.
            Rival::Queued(holder) if holder.until() <= thread.now => Denied::Again,
            Rival::Queued(holder) => Denied::Held {
                owner: holder.owner,
                token: holder.token,
                remaining: self.remaining(holder, now),
            },
            Rival::InTable(lease) => self.held(lease, now),
        })
    }

    /// Grants a lease in the table that the queue has admitted.
    pub(super) fn grant_and_schedule(
        &self,
        thread: &mut ThreadState,
        ask: &Ask,
    ) -> Result<Granted, Refused> {
        let granted = self.table.grant(thread, ask)?;
        self.schedule(granted.handle.cell(), granted.wheel, ask.deadline);
        Ok(granted)
    }

    /// Grants the request at once, or says why not. Never waits.
    pub(crate) fn enter_now(&self, request: &Request) -> Result<Acquired, Denied> {
        match self.enter(request, false)? {
            Entered::Granted(acquired) => Ok(acquired),
            // Does not happen without patience.
            Entered::Waiting(waiter) => {
                self.leave(&waiter);
                Err(Denied::Other(AcquireError::TimedOut))
            }
        }
    }

    /// Gives up waiting. A lease that has been granted meanwhile passes on to the next waiter.
    pub(crate) fn leave(&self, waiter: &Arc<Waiter>) {
        let key = waiter.key();
        failpoint!("cancel/leaving");
        self.leave_queue(waiter, None);
        // Taken at the end: no caller has had it.
        if let Some(acquired) = waiter.untaken() {
            failpoint!("cancel/returning");
            if acquired.handle.queued_code().is_some() {
                self.cancel_entry(&Name {
                    entry: acquired.handle.entry(),
                    ..self.name(key, acquired.token)
                });
            } else {
                // An error says that the lease has expired meanwhile, which is as good.
                let _ = self.release(
                    (acquired.handle, None),
                    acquired.deadline,
                    key,
                    acquired.token,
                );
            }
            waiter.take();
        }
    }

    /// Takes a waiter out of the queue, and tells it that error, if there is one. It may have been granted the lease
    /// meanwhile: then its answer stays, and the result is false.
    pub(crate) fn leave_queue(&self, waiter: &Arc<Waiter>, error: Option<AcquireError>) -> bool {
        let key = waiter.key();
        self.with(self.time.now(), |thread| {
            let mut stripe = self.queues.lock(waiter.hash);
            let queue = stripe.get(key);
            let left = queue.filter(|queue| queue.has(waiter));
            let has_left = left.is_some();
            if let Some(queue) = left {
                self.queues.remove(queue, waiter);
                if let Some(error) = error {
                    thread.wakes.extend(waiter.answer(Err(error)));
                }
                let mut unserved = Self::unserved(thread, key, waiter.hash);
                failpoint!("cancel/left");
                self.metrics.gave_up(&mut unserved);
                if waiter.request.upgrade.is_some() {
                    let (owner, now) =
                        (waiter.request.plain.owner, self.refresh_now(&mut unserved));
                    self.admit_reentrants(&mut unserved, queue, owner, key, waiter.hash, now);
                }
                // The next waiter may be admitted where this one was not.
                self.serve(&mut unserved, &mut stripe, key, waiter.hash);
                ScopeGuard::into_inner(unserved);
            }
            has_left
        })
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queues.waiting()
    }
}
