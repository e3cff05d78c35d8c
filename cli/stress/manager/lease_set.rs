//! Several leases that end together: those of a session, and those of `acquire_all`.
//!
//! The set has a [`Lifetime`] of its own, which each of its leases shares. The revocation of a key
//! ends the set of `acquire_all`, and not a session. A lease is over while its set is live only if
//! it was revoked from a session.
//!
//! The guard of a crashed holder is dropped after its deadline. If it were forgotten, its memory
//! would never be freed.

use rand::RngExt;
use tenure::{AcquireError, FencingToken, Mode, MultiLease, Session, Timestamp};

use super::latencies::Kind;
use super::waiting::{Part, Turn};
use crate::stress::checker::{self, Answer, CheckedKey, Claim, Lifetime, Request};
use crate::stress::tally::{Count, Tally, Violation};
use crate::stress::worker::{Holder, Pace, Way, Worker};

/// The way of `--mode sessions` and `--mode multi`.
#[derive(Debug)]
pub(super) struct LeaseSets(pub(super) Part);

#[derive(Debug)]
pub(super) enum Set {
    Session(Session<'static>),
    Multi(MultiLease<'static>),
}

impl Set {
    fn is_live(&self) -> bool {
        match self {
            Self::Session(session) => session.is_live(),
            Self::Multi(multi) => multi.is_live(),
        }
    }
}

/// The guard, and the lifetime of the set.
type Guard = (Set, Lifetime);

impl LeaseSets {
    fn uses_sessions(&self) -> bool {
        self.0.kind == Some(Kind::Sessions)
    }

    /// Opens a session, and waits for some keys in it.
    async fn session(&mut self, worker: &mut Worker) -> Result<Holder<Guard>, AcquireError> {
        let subject = self.0.subject;
        let owner = subject.owner();
        let mut lifetime = subject.lifetime();
        let session = subject.manager.session(owner, worker.control.ttl)?;
        let checked = lifetime.set_deadline(session.deadline(), true);
        checker::report("a session", checked, &mut worker.tally);
        let mut holder = Holder::new((Set::Session(session), lifetime), vec![]);
        let mut keys = self.0.pick_several(worker);
        // The others deadlock, and their TTLs resolve that.
        if worker.rng.random() {
            keys.sort_unstable_by_key(|key| key.number);
        }
        while let (Some(key), (Set::Session(session), lifetime)) = (keys.pop(), &holder.guard) {
            let request = key.request(owner, Mode::Exclusive, *lifetime);
            let acquire = session.acquire(key.number);
            let answer = self
                .0
                .wait(&[request], Turn::InOrder, acquire, worker)
                .await;
            let claims = &mut holder.claims;
            let tally = &mut worker.tally;
            match answer {
                // The session is to end the lease, not its guard.
                Ok(lease) => claims.push(granted(request, lease.detach(), tally)),
                Err(AcquireError::TimedOut | AcquireError::Deadlock { .. }) => {}
                Err(AcquireError::SessionOver) if !session.is_live() => break,
                Err(error) => tally.unexpected(key, error),
            }
            if worker.rng.random() {
                self.renew(&mut holder, worker);
            }
        }
        Ok(holder)
    }

    /// Waits for some keys at once.
    async fn multi(&self, worker: &mut Worker) -> Result<Holder<Guard>, AcquireError> {
        let subject = self.0.subject;
        let manager = &self.0.subject.manager;
        let owner = subject.owner();
        let mut lifetime = subject.lifetime();
        let keys = self.0.pick_several(worker);
        let request = |key: &&'static CheckedKey| key.request(owner, Mode::Exclusive, lifetime);
        let requests: Vec<_> = keys.iter().map(request).collect();
        let numbers: Vec<_> = keys.iter().map(|key| key.number).collect();
        let all = manager.acquire_all(numbers, owner, worker.control.ttl);
        let answer = self.0.wait(&requests, Turn::Set, all, worker).await;
        let tally = &mut worker.tally;
        // Not always, since the question makes the manager maintain the key.
        if answer.is_err() && worker.rng.random_ratio(1, 4) {
            let holders = keys
                .iter()
                .filter_map(|key| manager.holder(key.number).ok()?);
            let ghosts = holders.filter(|holder| holder.owner == owner).count() as u64;
            tally.violate_times(ghosts, Violation::Ghost, "a set that was given up has keys");
        }
        let multi = answer?;
        // A set that is over already may have no deadline any more.
        let deadline = multi.deadline();
        if deadline != Timestamp::ZERO {
            checker::report("a set", lifetime.set_deadline(deadline, true), tally);
        }
        let mut claims = vec![];
        for mut request in requests {
            request.lifetime = lifetime;
            match multi.token(manager.key(request.key.number)) {
                Some(token) => claims.push(granted(request, token, tally)),
                None => tally.unexpected(request.key, "missing from its set"),
            }
        }
        Ok(Holder::new((Set::Multi(multi), lifetime), claims))
    }

    /// Makes a call that succeeds only if the set is live, and checks its time.
    fn ask(
        &self,
        lifetime: &mut Lifetime,
        claims: &[Claim],
        tally: &mut Tally,
        call: impl FnOnce() -> bool,
    ) -> bool {
        let begun = self.0.subject.manager.now();
        let is_live = call();
        let is_revoked = |claim: &Claim| claim.request.interruptions() > 0;
        let checked = if is_live {
            lifetime.was_live(Some(begun), None)
        } else {
            lifetime.is_over(|| !self.uses_sessions() && claims.iter().any(is_revoked))
        };
        checker::report("a set", checked, tally);
        is_live
    }
}

fn granted(request: Request, token: FencingToken, tally: &mut Tally) -> Claim {
    tally[Count::Grants] += 1;
    tally[Count::Closed] += 1;
    request.granted(token, tally)
}

impl Way for LeaseSets {
    type Guard = Guard;

    fn pace(&self) -> Pace {
        self.0.pace()
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let answer = if self.uses_sessions() {
            self.session(worker).await
        } else {
            self.multi(worker).await
        };
        match &answer {
            Ok(_) | Err(AcquireError::TimedOut) => {}
            Err(error) => worker.tally.unexpected("a set", error),
        }
        answer.ok()
    }

    fn confirm(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) -> bool {
        let (set, lifetime) = &mut holder.guard;
        let tally = &mut worker.tally;
        let mut all_are_live = true;
        for claim in &mut holder.claims {
            if !self.0.subject.confirm(claim, tally) {
                all_are_live = false;
                let is_revoked = self.uses_sessions() && claim.request.interruptions() > 0;
                if !is_revoked && set.is_live() {
                    claim.violate(Violation::EarlyExpiry, "over before its set", tally);
                }
            }
        }
        self.ask(lifetime, &holder.claims, tally, || set.is_live()) && all_are_live
    }

    fn renew(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) {
        let (set, lifetime) = &mut holder.guard;
        let tally = &mut worker.tally;
        let renewal = self.0.subject.lifetime();
        let mut deadline = None;
        let is_renewed = self.ask(lifetime, &holder.claims, tally, || {
            deadline = match set {
                Set::Session(session) => session.keep_alive().ok(),
                Set::Multi(multi) => multi.renew(worker.control.ttl).ok(),
            };
            deadline.is_some()
        });
        if is_renewed {
            tally[Count::Renewals] += 1;
            checker::report("a set", lifetime.renew(renewal, deadline), tally);
        }
        for claim in &mut holder.claims {
            if is_renewed {
                claim.renewed(renewal, &Answer::Live(deadline), tally);
            } else if !self.uses_sessions() {
                // A set that loses a key during the call may have renewed its other keys.
                claim.request.lifetime.unfix();
            }
        }
    }

    async fn release(&mut self, mut holder: Holder<Guard>, worker: &mut Worker) {
        let subject = self.0.subject;
        let tally = &mut worker.tally;
        holder.suspend(tally);
        let (set, mut lifetime) = holder.guard;
        let owner = match &set {
            Set::Session(session) => session.owner(),
            Set::Multi(multi) => multi.owner(),
        };
        self.ask(&mut lifetime, &holder.claims, tally, || match set {
            Set::Session(session) => session.close().is_ok(),
            Set::Multi(multi) => multi.release().is_ok(),
        });
        subject.check_ended(&holder.claims, Violation::Resurrection, tally);
        subject.waiters.gone.lock().push(owner);
    }

    fn disturb(&mut self, worker: &mut Worker) {
        self.0.disturb(worker);
    }
}
