//! Clients that use single leases: grants, waiters and guards.

use std::time::Duration;

use tenure::{Acquire, AcquireError, FencingToken, Holder, Mode, RenewError};

use crate::layout::{KEYS, unit_of, with_name};
use crate::lock_modes::both;
use crate::oracle::{KeyState, Lease, Window, admits};
use crate::task::Task;
use crate::world::{World, ms};

/// Makes a call on a key, of the node itself or of a shard's handle.
macro_rules! call {
    ($world:ident, $at:expr, $key:expr, |$target:ident, $name:ident| $call:expr) => {{
        let node = $world.servers[$at].node;
        if $world.rng.bool() {
            let $target = node;
            with_name!($world.layout.names[$key], |$name| $call)
        } else {
            let unit = unit_of($key);
            let $target = node.shard($world.layout.span(&(unit..unit + 1)));
            with_name!($world.layout.names_in_shard[$key], |$name| $call)
        }
    }};
}
pub(crate) use call;

pub(crate) struct Guard<'n> {
    pub(crate) at: usize,
    pub(crate) key: usize,
    pub(crate) lease: tenure::Lease<'n>,
}

pub(crate) struct Waiter<'n> {
    pub(crate) at: usize,
    pub(crate) key: usize,
    request: Request,
    task: Task<Acquire<'n>>,
    /// The wake-ups that it has been polled for.
    wakes: usize,
}

/// Lengths are in milliseconds; 0 turns an option off.
#[derive(Clone, Copy, Debug)]
struct Request {
    owner: u64,
    mode: Mode,
    ttl: u64,
    lock_delay: u64,
    min_hold: u64,
    max_hold: u64,
}

impl Waiter<'_> {
    pub(crate) fn owner(&self) -> u64 {
        self.request.owner
    }
}

impl Request {
    fn apply(self, acquire: Acquire<'_>) -> Acquire<'_> {
        let mut acquire = acquire.mode(self.mode);
        if self.lock_delay > 0 {
            acquire = acquire.lock_delay(ms(self.lock_delay));
        }
        if self.min_hold > 0 {
            acquire = acquire.min_hold(ms(self.min_hold));
        }
        if self.max_hold > 0 {
            acquire = acquire.auto_renew(ms(self.max_hold));
        }
        acquire
    }

    /// The lease that this request gets at `now`. The options may last for a tick more than they say.
    fn lease(self, token: FencingToken, (now, term): (u64, u64)) -> Lease {
        let mut lease = Lease::new(self.owner, self.mode, (now, term), self.ttl);
        (lease.token, lease.lock_delay) = (token, self.lock_delay);
        if self.min_hold > 0 {
            lease.min_hold = Window::new(now + self.min_hold, now + self.min_hold + 1);
        }
        if self.max_hold > 0 {
            lease.max_hold = Some(now + self.max_hold);
            lease.end.latest = now + self.max_hold + 1;
        }
        lease
    }
}

impl<'n> World<'n> {
    pub(crate) fn lease_step(&mut self) {
        match self.rng.u32(..100) {
            0..28 => self.try_acquire(),
            28..38 => self.wait(),
            38..40 if !self.waiters.is_empty() => {
                let number = self.rng.usize(..self.waiters.len());
                self.cancel_waiter(number);
            }
            40..58 if !self.guards.is_empty() => self.use_guard(),
            58..65 => self.call_by_key(),
            _ => self.call_by_token(),
        }
    }

    pub(crate) fn any_mode(&mut self) -> Mode {
        match self.rng.u32(..10) {
            0..3 => Mode::Exclusive,
            3..6 => Mode::Shared,
            6 => Mode::Permit { of: 2 },
            7 => Mode::IntentionShared,
            8 => Mode::IntentionExclusive,
            _ => Mode::SharedIntentionExclusive,
        }
    }

    /// Shorter or longer than a term.
    pub(crate) fn any_ttl(&mut self) -> u64 {
        self.rng.u64(6..60)
    }

    /// The time, and the end of that node's term.
    pub(crate) fn times(&self, at: usize) -> (u64, u64) {
        (self.now, self.servers[at].term)
    }

    pub(crate) fn state(&mut self, at: usize, key: usize) -> &mut KeyState {
        &mut self.servers[at].book.keys[key]
    }

    fn request(&mut self) -> Request {
        let mut option = || {
            if self.one_in(6) {
                self.rng.u64(5..40)
            } else {
                0
            }
        };
        let (lock_delay, min_hold, renewed) = (option(), option(), option());
        let ttl = if renewed > 0 {
            self.rng.u64(6..15)
        } else {
            self.any_ttl()
        };
        Request {
            owner: self.new_owner(),
            mode: self.any_mode(),
            ttl,
            lock_delay,
            min_hold,
            max_hold: if renewed > 0 { ttl + 2 * renewed } else { 0 },
        }
    }

    fn try_acquire(&mut self) {
        let (key, request) = (self.rng.usize(..KEYS), self.request());
        let (at, Request { owner, mode, .. }, ttl) = (self.node_for(key), request, ms(request.ttl));
        self.check(at, key);
        let is_plain = mode == Mode::Exclusive
            && request.lock_delay + request.min_hold + request.max_hold == 0;
        let answer = if is_plain {
            call!(self, at, key, |it, name| it.try_acquire(name, owner, ttl))
        } else {
            call!(self, at, key, |it, name| request
                .apply(it.acquire(name, owner, ttl))
                .try_now())
        };
        self.note(format!(
            "node {at}, key {key}: {request:?}: {:?}",
            answer.as_ref().err()
        ));
        match answer {
            Ok(lease) => {
                self.check_room(at, key);
                self.check_grant(at, key, &request.lease(lease.token(), self.times(at)));
                self.keep(at, key, lease);
            }
            Err(error) => self.check_refusal(at, key, mode, &error),
        }
    }

    fn keep(&mut self, at: usize, key: usize, lease: tenure::Lease<'n>) {
        if self.one_in(2) {
            self.guards.push(Guard { at, key, lease });
        } else {
            let _ = lease.detach();
        }
    }

    /// Checks that the limit of the key's shard allows one more lease.
    pub(crate) fn check_room(&self, at: usize, key: usize) {
        let book = &self.servers[at].book;
        assert!(
            book.serves(key),
            "node {at} grants key {key}, which it does not serve"
        );
        let leases = book.neighbours(key).iter().flat_map(|it| &it.leases);
        let live = leases.filter(|it| it.must_be_live(self.now)).count();
        assert!(
            self.layout.options.limit.is_none_or(|limit| live < limit),
            "a grant beside {live} leases"
        );
    }

    /// Checks that there is a reason for a refusal.
    pub(crate) fn check_refusal(
        &mut self,
        at: usize,
        key: usize,
        mode: Mode,
        error: &AcquireError,
    ) {
        self.check(at, key);
        let (now, server) = (self.now, &self.servers[at]);
        let state = &server.book.keys[key];
        let has_waiter = self.waiters.iter().any(|it| (it.at, it.key) == (at, key));
        let is_busy = has_waiter || state.delay.latest > now || !admits(&state.leases, mode);
        let is_served = server.book.serves(key);
        let (event, has_reason) = match *error {
            AcquireError::Held { .. } | AcquireError::TimedOut => {
                ("refusal: held", is_served && is_busy)
            }
            AcquireError::Delayed { .. } => ("refusal: delayed", is_served && is_busy),
            AcquireError::AuthorityLost => ("refusal: no authority", now >= server.term),
            AcquireError::ShardFull { limit } => {
                // A key that is kept free or waited for may count, and so may a lease that is not reclaimed yet.
                let count = |it: &KeyState| it.leases.len() + usize::from(it.delay.latest > now);
                let leases: usize = server.book.neighbours(key).iter().map(count).sum();
                let waiters = self.waiters.iter().filter(|it| it.at == at).count();
                let is_full = leases + waiters >= limit || server.is_behind;
                (
                    "refusal: shard full",
                    is_full && self.layout.options.limit == Some(limit),
                )
            }
            AcquireError::NotServed { state, epoch } => {
                self.check_not_served(at, key, state, epoch);
                return self.count("refusal: not served");
            }
            _ => ("", false),
        };
        assert!(
            has_reason,
            "at {now}, node {at} refuses key {key} with {error:?}: {state:?}"
        );
        self.count(event);
    }

    fn wait(&mut self) {
        let (key, request) = (self.rng.usize(..KEYS), self.request());
        let (at, ttl) = (self.node_for(key), ms(request.ttl));
        self.advance(at);
        self.check(at, key);
        self.note(format!("node {at}, key {key}: waits with {request:?}"));
        let acquire = call!(self, at, key, |it, name| it.acquire(
            name,
            request.owner,
            ttl
        ));
        self.waiters.push(Waiter {
            at,
            key,
            request,
            task: Task::new(request.apply(acquire)),
            wakes: 0,
        });
        self.poll_waiter(self.waiters.len() - 1);
    }

    /// The lease of a holder that is new to the oracle, if a waiter has asked for it.
    pub(crate) fn lease_of_waiter(&self, at: usize, key: usize, holder: &Holder) -> Option<Lease> {
        let mut waiters = self
            .waiters
            .iter()
            .filter(|it| (it.at, it.key) == (at, key));
        let waiter = waiters.find(|it| it.request.owner == holder.owner.0)?;
        let mut lease = waiter.request.lease(holder.token, self.times(at));
        lease.may_vanish = true;
        Some(lease)
    }

    /// Polls the waiters that were woken. None of the others may be in a shard that has left, or wait for a free key.
    pub(crate) fn poll_waiters(&mut self) {
        while let Some(number) = self
            .waiters
            .iter()
            .position(|it| it.task.wakes() > it.wakes)
        {
            self.poll_waiter(number);
        }
        for &Waiter { at, key, .. } in &self.waiters {
            let server = &self.servers[at];
            let state = &server.book.keys[key];
            assert!(
                server.book.serves(key),
                "node {at} keeps a waiter for key {key}, which has left"
            );
            let is_free = state.leases.is_empty() && state.delay.latest <= self.now;
            assert!(
                !is_free || self.now >= server.term,
                "node {at} keeps a waiter for key {key}, which is free"
            );
        }
    }

    fn poll_waiter(&mut self, number: usize) {
        let waiter = &mut self.waiters[number];
        let Waiter {
            at, key, request, ..
        } = *waiter;
        let has_waited = waiter.task.wakes() > 0;
        waiter.wakes = waiter.task.wakes();
        let answer = waiter.task.poll();
        self.check(at, key);
        let Some(answer) = answer else {
            return;
        };
        self.note(format!(
            "node {at}, key {key}: owner {} is told {:?}",
            request.owner,
            answer.as_ref().err()
        ));
        match answer {
            Ok(lease) => {
                self.waiters.remove(number);
                // It gets an earlier grant also if the shard has just been closed: an export may have the lease.
                let is_closed = self.servers[at].book.shard_of(key).is_none();
                match self.state(at, key).get(lease.token()) {
                    Some(granted) => granted.may_vanish = false,
                    None => assert!(
                        is_closed && self.granted.contains(&(key, lease.token())),
                        "I4: it is over"
                    ),
                }
                self.keep(at, key, lease);
                if has_waited {
                    self.count("grant to a waiter");
                }
            }
            Err(error) => {
                // These may have been true when the waiter was woken.
                let may_be_stale = match error {
                    AcquireError::ShardFull { .. } => self.layout.options.limit.is_some(),
                    AcquireError::AuthorityLost => self.layout.options.has_term,
                    _ => false,
                };
                if !has_waited || !may_be_stale {
                    self.check_refusal(at, key, request.mode, &error);
                }
                self.cancel_waiter(number);
                if has_waited && matches!(error, AcquireError::NotServed { .. }) {
                    self.count("waiter sent away");
                }
            }
        }
    }

    /// A waiter leaves nothing behind, also if it has been granted the key.
    pub(crate) fn cancel_waiter(&mut self, number: usize) {
        let Waiter {
            at, key, request, ..
        } = self.waiters.remove(number);
        self.note(format!(
            "node {at}, key {key}: owner {} leaves",
            request.owner
        ));
        self.state(at, key)
            .leases
            .retain(|it| it.owner != request.owner);
        self.check(at, key);
    }

    fn use_guard(&mut self) {
        let recent = self.guards.len().saturating_sub(8)..self.guards.len();
        let Guard { at, key, mut lease } = self.guards.remove(self.rng.usize(recent));
        let token = lease.token();
        self.check(at, key);
        let is_served = self.servers[at].book.serves(key);
        let known = self.state(at, key).get(token).cloned();
        // After a move away and back, the guard may or may not find its lease.
        let must_work = is_served && known.as_ref().is_some_and(|it| !it.has_moved);
        let (ttl, choice) = (self.any_ttl(), self.rng.u32(..8));
        self.note(format!(
            "node {at}, key {key}: call {choice} of the guard of {token}"
        ));
        match choice {
            0..3 => {
                let answer = lease.release();
                assert!(answer.is_ok() || !must_work, "I3: {answer:?} for {known:?}");
                assert!(
                    answer.is_err() || (is_served && known.is_some()),
                    "I4: released {known:?}"
                );
                match self.state(at, key).get(token) {
                    Some(lease) if lease.has_moved && answer.is_err() => lease.may_vanish = true,
                    Some(lease) if !is_served => {
                        // If it has expired before, its lock-delay has begun.
                        let end = lease.end;
                        lease.may_vanish = true;
                        self.state(at, key).lose(token, end);
                        self.count("guard released in a frozen shard");
                    }
                    _ => self.state(at, key).release(token),
                }
                return self.check(at, key);
            }
            3..6 => match lease.renew(ms(ttl)) {
                Err(RenewError::Expired { .. } | RenewError::NotServed { .. }) if !must_work => {}
                answer => self.check_renewal(at, key, token, ttl, answer),
            },
            6 => match lease.downgrade() {
                Ok(()) => {
                    let known = self.state(at, key).get(token).filter(|_| is_served);
                    let mode = &mut known
                        .expect("I4: a downgrade of a lease that is not served")
                        .mode;
                    if matches!(mode, Mode::Exclusive | Mode::SharedIntentionExclusive) {
                        *mode = Mode::Shared;
                        self.count("downgrade");
                    }
                }
                Err(error) => assert!(!must_work, "I3: {error:?} for {known:?}"),
            },
            _ => {
                if lease.upgrade(ms(ttl)).wait_timeout(Duration::ZERO).is_ok()
                    && lease.token() != token
                {
                    self.check_upgrade(at, key, (token, lease.token()), Mode::Exclusive, ttl);
                }
            }
        }
        self.check(at, key);
        if known.is_some() || !self.one_in(3) {
            self.guards.push(Guard { at, key, lease });
        } else {
            let _ = lease.detach();
        }
    }

    pub(crate) fn check_upgrade(
        &mut self,
        at: usize,
        key: usize,
        (old, new): (FencingToken, FencingToken),
        mode: Mode,
        ttl: u64,
    ) {
        let wanted = self.extension(at, key, old, ttl);
        let mut lease = self
            .state(at, key)
            .remove(old)
            .expect("the extension has found it");
        (lease.token, lease.mode) = (new, both(lease.mode, mode));
        lease.end.extend(wanted);
        self.check_grant(at, key, &lease);
        self.count("upgrade");
    }

    /// The end that a renewal asks for, within the limits of the term and of the lease.
    fn extension(&mut self, at: usize, key: usize, token: FencingToken, ttl: u64) -> Window {
        let ((now, term), is_served) = (self.times(at), self.servers[at].book.serves(key));
        let lease = self.state(at, key).get(token).filter(|_| is_served);
        let lease = lease.expect("I4: a lease is prolonged that is over, or not served");
        let most = lease.max_hold.unwrap_or(u64::MAX);
        Window::new(
            (now + ttl).min(term).min(most),
            (now + ttl).min(most.saturating_add(1)),
        )
    }

    pub(crate) fn check_renewal(
        &mut self,
        at: usize,
        key: usize,
        token: FencingToken,
        ttl: u64,
        answer: Result<tenure::Timestamp, RenewError>,
    ) {
        match answer {
            Ok(deadline) => {
                let (wanted, deadline) = (
                    self.extension(at, key, token, ttl),
                    self.servers[at].time(deadline),
                );
                let lease = self
                    .state(at, key)
                    .get(token)
                    .expect("the extension has found it");
                lease.end.extend(wanted);
                let (end, has_moved) = (lease.end, lease.has_moved);
                assert!(
                    (wanted.earliest..=end.latest).contains(&deadline),
                    "I5: {deadline}, for {end:?}"
                );
                self.promise(at, key, token, deadline);
                if has_moved {
                    self.count("renewal of a moved lease");
                }
            }
            Err(RenewError::Expired { .. }) => self.check_dead(at, key, token),
            Err(RenewError::NotServed { state, epoch }) => {
                self.check_not_served(at, key, state, epoch);
            }
            Err(RenewError::AuthorityLost) => assert!(self.now >= self.servers[at].term),
            Err(RenewError::InSession { .. }) => {
                assert!(
                    self.state(at, key)
                        .get(token)
                        .is_some_and(|it| it.group.is_some() && !it.has_moved)
                );
            }
            Err(error) => panic!("{error:?}"),
        }
    }

    /// A node has called a token expired. It may say so only of a shard that it serves.
    pub(crate) fn check_dead(&mut self, at: usize, key: usize, token: FencingToken) {
        assert!(
            self.servers[at].book.serves(key),
            "I3: expired, of a shard that is not served"
        );
        let lease = self.state(at, key).get(token);
        assert!(lease.is_none(), "I3: expired, of {lease:?}");
        self.count("call with a dead token");
    }
}
