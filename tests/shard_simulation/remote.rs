//! Clients without a guard: remote holders, which call by token, and operators, which call by key.

use tenure::{
    AcquireError, FencingToken, LiftError, Mode, ReleaseError, RevokeError, ValidateError,
};

use crate::layout::{KEYS, unit_of, with_name};
use crate::leases::call;
use crate::oracle::{KeyState, Lease, Window};
use crate::world::{World, ms};

impl World<'_> {
    /// The token is a recent one, live or not, and now and then one of another key.
    pub(crate) fn call_by_token(&mut self) {
        let recent = self.granted.len().saturating_sub(24)..self.granted.len();
        let Some((mut key, token)) = self.rng.choice(recent).map(|at| self.granted[at]) else {
            return;
        };
        if self.one_in(16) {
            key = self.rng.usize(..KEYS);
        }
        let (at, ttl, choice) = (self.node_for(key), self.any_ttl(), self.rng.u32(..12));
        self.check(at, key);
        self.note(format!(
            "node {at}, key {key}: call {choice} by token {token}, TTL {ttl}"
        ));
        let is_served = self.servers[at].book.serves(key);
        let known = self
            .state(at, key)
            .get(token)
            .filter(|_| is_served)
            .cloned();
        // A waiter has not been told its token.
        if known
            .as_ref()
            .is_some_and(|it| self.waiters.iter().any(|waiter| waiter.owner() == it.owner))
        {
            return;
        }
        match choice {
            0..3 => self.release(at, key, token),
            3..5 => match call!(self, at, key, |it, name| it.validate(name, token)) {
                Ok(holder) => {
                    assert!(is_served && holder.token == token, "I6: {holder:?}");
                    self.check_holder(at, key, &holder);
                }
                Err(ValidateError::NotServed { state, epoch }) => {
                    self.check_not_served(at, key, state, epoch);
                }
                Err(ValidateError::Expired { .. }) => self.check_dead(at, key, token),
                Err(error) => panic!("{error:?}"),
            },
            5 => self.transfer(at, key, token),
            6 if known.as_ref().is_none_or(|it| it.max_hold.is_none()) => {
                let answer = call!(self, at, key, |it, name| it.set_ttl(name, token, ms(ttl)));
                if let (Ok(_), Some(lease)) = (answer, self.state(at, key).get(token)) {
                    (lease.end, lease.wanted) = (Window::default(), 0);
                    self.count("new TTL");
                }
                self.check_renewal(at, key, token, ttl, answer);
            }
            7..9 => known
                .iter()
                .for_each(|lease| self.enter_again(at, key, lease)),
            _ => {
                let answer = call!(self, at, key, |it, name| it.renew(name, token, ms(ttl)));
                self.check_renewal(at, key, token, ttl, answer);
            }
        }
        self.check(at, key);
    }

    fn release(&mut self, at: usize, key: usize, token: FencingToken) {
        match call!(self, at, key, |it, name| it.release(name, token)) {
            Ok(()) => {
                let is_served = self.servers[at].book.serves(key);
                let lease = self.state(at, key).get(token).filter(|_| is_served);
                let lease =
                    lease.expect("I4, I6: a release of a lease that is over, or not served");
                lease.entries -= 1;
                let (entries, has_moved) = (lease.entries, lease.has_moved);
                if entries == 0 {
                    self.state(at, key).release(token);
                }
                if has_moved {
                    self.count("release of a moved lease");
                }
            }
            Err(ReleaseError::NotServed { state, epoch }) => {
                self.check_not_served(at, key, state, epoch);
            }
            Err(ReleaseError::Expired { .. }) => self.check_dead(at, key, token),
            Err(error) => panic!("{error:?}"),
        }
    }

    fn transfer(&mut self, at: usize, key: usize, token: FencingToken) {
        let owner = self.new_owner();
        match call!(self, at, key, |it, name| it.transfer(name, token, owner)) {
            Ok(()) => {
                let is_served = self.servers[at].book.serves(key);
                let lease = self.state(at, key).get(token).filter(|_| is_served);
                let lease = lease.expect("I4: a transfer of a lease that is over, or not served");
                (lease.owner, lease.group, lease.wanted) = (owner, None, 0);
                self.count("transfer");
            }
            Err(error) => self.check_renewal(at, key, token, 0, Err(error)),
        }
    }

    /// Enters a plain lease without a guard, up to its deadline. All its entries are then alike.
    fn enter_again(&mut self, at: usize, key: usize, lease: &Lease) {
        let has_guard = self
            .guards
            .iter()
            .any(|it| (it.key, it.lease.token()) == (key, lease.token));
        let has_options =
            lease.lock_delay > 0 || lease.min_hold.latest > self.now || lease.max_hold.is_some();
        let is_exact = lease.end.earliest == lease.end.latest && !lease.may_vanish;
        let has_group = lease.group.is_some_and(|it| self.groups.contains_key(&it));
        let is_only = self
            .state(at, key)
            .leases
            .iter()
            .filter(|it| it.owner == lease.owner)
            .count()
            == 1;
        if has_guard || has_options || has_group || !is_exact || !is_only {
            return;
        }
        let ttl = ms(lease.end.latest - self.now);
        let acquire = call!(self, at, key, |it, name| it.acquire(name, lease.owner, ttl));
        let answer = acquire.mode(lease.mode).reentrant().try_now();
        assert_eq!(answer.map(tenure::Lease::detach), Ok(lease.token));
        self.state(at, key)
            .get(lease.token)
            .expect("it is known")
            .entries += 1;
        if lease.has_moved {
            self.count("re-entry of a moved lease");
        }
    }

    /// The calls of an operator.
    pub(crate) fn call_by_key(&mut self) {
        self.poll_waiters();
        let (key, choice) = (self.rng.usize(..KEYS), self.rng.u32(..3));
        let (at, now) = (self.node_for(key), self.now);
        self.check(at, key);
        self.note(format!("node {at}, key {key}: call {choice} by key"));
        let (before, is_served) = (
            self.state(at, key).clone(),
            self.servers[at].book.serves(key),
        );
        match choice {
            0 => match call!(self, at, key, |it, name| it.revoke(name)) {
                Ok(holder) => {
                    assert!(is_served && before.leases.iter().any(|it| it.token == holder.token));
                    for lease in &before.leases {
                        self.state(at, key).lose(lease.token, Window::new(now, now));
                    }
                    self.count("revocation");
                }
                Err(RevokeError::NotServed { state, epoch }) => {
                    self.check_not_served(at, key, state, epoch);
                }
                Err(_) => assert!(is_served && before.leases.is_empty(), "{before:?}"),
            },
            1 => match call!(self, at, key, |it, name| it.lift_delay(name)) {
                Ok(_) => {
                    assert!(is_served && before.delay.latest > now, "{before:?}");
                    self.state(at, key).delay = Window::default();
                    self.count("delay lifted");
                }
                Err(LiftError::NotServed { state, epoch }) => {
                    self.check_not_served(at, key, state, epoch);
                }
                Err(_) => assert!(is_served && before.delay.earliest <= now, "{before:?}"),
            },
            _ => self.replace(at, key),
        }
        self.check(at, key);
    }

    fn replace(&mut self, at: usize, key: usize) {
        let (owner, ttl) = (self.new_owner(), self.any_ttl());
        match call!(self, at, key, |it, name| it.replace(name, owner, ms(ttl))) {
            Ok(guard) => {
                *self.state(at, key) = KeyState::default();
                let mut lease = Lease::new(owner, Mode::Exclusive, self.times(at), ttl);
                lease.token = guard.detach();
                self.check_grant(at, key, &lease);
                self.count("replacement");
            }
            Err(error) => {
                // "The former leases may have ended then."
                if matches!(error, AcquireError::ShardFull { .. }) {
                    let state = self.state(at, key);
                    state.delay.earliest = 0;
                    state.leases.iter_mut().for_each(|it| it.may_vanish = true);
                }
                self.check_refusal(at, key, Mode::Exclusive, &error);
            }
        }
    }
}
