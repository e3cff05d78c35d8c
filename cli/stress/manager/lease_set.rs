//! Several leases that end together: those of a session, and those of `acquire_all`.
//!
//! The set has a [`Lifetime`] of its own, which each of its leases shares. The revocation of a key ends the set of
//! `acquire_all`, and not a session. A lease is over while its set is live only if it was revoked from a session.
//!
//! The guard of a crashed holder is dropped after its deadline. If it were forgotten, its memory would never be freed.

use rand::Rng;
use tenure::{AcquireError, FencingToken, Mode, MultiLease, OwnerId, Session};

use super::latencies::Kind;
use super::subject::Subject;
use super::waiting::{Ask, Part, Turn};
use crate::stress::checker::{self, Answer, Claim, Lifetime, Request};
use crate::stress::tally::{Count, Tally, Violation};
use crate::stress::worker::{Holder, Pace, Way, Worker};

/// The most keys of a set.
const MOST: usize = 4;

/// The way of `--mode sessions` and `--mode multi`.
#[derive(Debug)]
pub(super) struct LeaseSets(pub(super) Part);

#[derive(Debug)]
enum Set {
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

#[derive(Debug)]
pub(super) struct Guard {
    set: Set,
    owner: OwnerId,
    lifetime: Lifetime,
}

impl LeaseSets {
    fn uses_sessions(&self) -> bool {
        self.0.kind == Some(Kind::Sessions)
    }

    /// Opens a session, and waits for some keys in it.
    async fn session(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let subject = self.0.subject;
        let (owner, mut lifetime) = (subject.owner(), subject.lifetime());
        let session = subject.manager.session(owner, worker.control.ttl);
        let session = session
            .inspect_err(|error| worker.tally.unexpected("a session", error))
            .ok()?;
        checker::report(
            "a session",
            lifetime.set_deadline(session.deadline(), true),
            &mut worker.tally,
        );
        let guard = Guard {
            set: Set::Session(session),
            owner,
            lifetime,
        };
        let mut holder = Holder {
            guard,
            claims: vec![],
        };
        let mut keys = self.0.pick_several(MOST, worker);
        // The others deadlock, and their TTLs resolve that.
        if worker.rng.random() {
            keys.sort_unstable_by_key(|key| key.number);
        }
        for key in keys {
            let Set::Session(session) = &holder.guard.set else {
                break;
            };
            let request = key.request(owner, Mode::Exclusive, holder.guard.lifetime);
            let ask = Ask::one(&request, Turn::InOrder);
            match self.0.wait(ask, session.acquire(key.number), worker).await {
                // The session is to end the lease, not its guard.
                Ok(lease) => {
                    holder
                        .claims
                        .push(granted(request, lease.detach(), &mut worker.tally))
                }
                Err(AcquireError::TimedOut | AcquireError::Deadlock { .. }) => {}
                Err(AcquireError::SessionOver) if !session.is_live() => break,
                Err(error) => worker.tally.unexpected(key, error),
            }
            if worker.rng.random() {
                self.renew(&mut holder, worker);
            }
        }
        Some(holder)
    }

    /// Waits for some keys at once.
    async fn multi(&self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let (subject, manager) = (self.0.subject, &self.0.subject.manager);
        let (owner, mut lifetime) = (subject.owner(), subject.lifetime());
        let keys = self.0.pick_several(MOST, worker);
        let request =
            |key: &&'static checker::CheckedKey| key.request(owner, Mode::Exclusive, lifetime);
        let requests: Vec<_> = keys.iter().map(request).collect();
        let numbers: Vec<_> = keys.iter().map(|key| key.number).collect();
        let ask = Ask {
            requests: &requests,
            turn: Turn::Set,
            owner: Some(owner),
        };
        let all = manager.acquire_all(numbers, owner, worker.control.ttl);
        let (answer, tally) = (self.0.wait(ask, all, worker).await, &mut worker.tally);
        let multi = match answer {
            Ok(multi) => multi,
            Err(AcquireError::TimedOut) => {
                // Not always, since the question makes the manager maintain the key.
                for key in keys.iter().filter(|_| worker.rng.random_ratio(1, 4)) {
                    if manager
                        .holder(key.number)
                        .is_some_and(|holder| holder.owner == owner)
                    {
                        tally.violate(
                            Violation::Ghost,
                            format!("{key}: held by a set that was given up"),
                        );
                    }
                }
                return None;
            }
            Err(error) => {
                tally.unexpected("a set", error);
                return None;
            }
        };
        // A set that is over already may have no deadline any more.
        let deadline = multi.deadline();
        if deadline != tenure::Timestamp::ZERO {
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
        let guard = Guard {
            set: Set::Multi(multi),
            owner,
            lifetime,
        };
        Some(Holder { guard, claims })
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

fn validate(subject: &Subject, claim: &Claim) -> Answer {
    claim.validated(subject.manager.validate(claim.key(), claim.token))
}

impl Way for LeaseSets {
    type Guard = Guard;

    fn pace(&self) -> Pace {
        self.0.pace()
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        if self.uses_sessions() {
            self.session(worker).await
        } else {
            self.multi(worker).await
        }
    }

    fn confirm(
        &mut self,
        Holder { guard, claims }: &mut Holder<Guard>,
        worker: &mut Worker,
    ) -> bool {
        let tally = &mut worker.tally;
        let mut all_are_live = true;
        for claim in claims.iter_mut() {
            if !claim.confirm(tally, |claim| validate(self.0.subject, claim)) {
                all_are_live = false;
                let is_revoked = self.uses_sessions() && claim.request.interruptions() > 0;
                if !is_revoked && guard.set.is_live() {
                    tally.violate(
                        Violation::EarlyExpiry,
                        format!("{claim}: over before its set"),
                    );
                }
            }
        }
        self.ask(&mut guard.lifetime, claims, tally, || guard.set.is_live()) && all_are_live
    }

    fn renew(&mut self, Holder { guard, claims }: &mut Holder<Guard>, worker: &mut Worker) {
        let (renewal, tally) = (self.0.subject.lifetime(), &mut worker.tally);
        let mut deadline = None;
        let is_renewed = self.ask(&mut guard.lifetime, claims, tally, || {
            deadline = match &guard.set {
                Set::Session(session) => session.keep_alive().ok(),
                Set::Multi(multi) => multi.renew(worker.control.ttl).ok(),
            };
            deadline.is_some()
        });
        if is_renewed {
            tally[Count::Renewals] += 1;
            checker::report("a set", guard.lifetime.renew(renewal, deadline), tally);
        }
        for claim in claims {
            if is_renewed {
                claim.renewed(renewal, &Answer::Live(deadline), tally);
            } else if !self.uses_sessions() {
                // A set that loses a key during the call may have renewed its other keys.
                claim.request.lifetime.unfix();
            }
        }
    }

    async fn release(&mut self, mut holder: Holder<Guard>, worker: &mut Worker) {
        let (subject, tally) = (self.0.subject, &mut worker.tally);
        holder.suspend(tally);
        let Guard {
            set,
            owner,
            mut lifetime,
        } = holder.guard;
        self.ask(&mut lifetime, &holder.claims, tally, || match set {
            Set::Session(session) => session.close().is_ok(),
            Set::Multi(multi) => multi.release().is_ok(),
        });
        for claim in &holder.claims {
            let is_live = matches!(validate(subject, claim), Answer::Live(_));
            claim.check_ended(is_live, Violation::Resurrection, tally);
        }
        subject.waiters.gone.lock().push(owner);
    }

    fn disturb(&mut self, worker: &mut Worker) {
        self.0.disturb(worker);
    }
}
