//! Leases, sessions and transactions, each on one node at first.
//!
//! Half of the single leases are used by their guards until their shard leaves, and then by their
//! tokens. The others are used by their tokens from the start, wherever the directory points. Any
//! lease is confirmed by whichever node serves its key.
//!
//! A worker goes on calling with the tokens that it has released. No node may accept one (I4). Nor
//! may such a call end another lease (I6), or the holder of that one would see an early end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rand::RngExt;
use tenure::{
    AcquireError, FencingToken, Lease, Mode, Node, OwnerId, ReleaseError, RenewError, Session,
    Timestamp, Transaction, ValidateError,
};

use super::cluster::{Cluster, NODES};
use crate::stress::args::TICK;
use crate::stress::checker::modes::ALL;
use crate::stress::checker::{Answer, CheckedKey, Claim, Lifetime, Request};
use crate::stress::ranges::BACKOFF;
use crate::stress::tally::{Count, Tally, Violation};
use crate::stress::worker::{Holder, Pace, Way, Worker};

/// The number of released leases that a worker keeps asking about.
const REMEMBERED: usize = 32;
/// The longest wait for a key. The waiter may hold what the holder of that key waits for.
const TIMEOUT: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(super) struct Leases {
    cluster: &'static Cluster,
    keys: &'static [CheckedKey],
    released: VecDeque<Claim>,
}

#[derive(Debug)]
pub(super) struct Guard {
    held: Held,
    /// The node that has granted the leases, whose clock the guard's deadlines are on, and its
    /// number.
    granter: (Arc<Node>, usize),
}

#[derive(Debug)]
enum Held {
    ByToken,
    Lease(Lease<'static>),
    Session(#[expect(dead_code, reason = "its drop ends the leases")] Session<'static>),
    Transaction(Transaction<'static>),
}

impl Held {
    /// Leaves a single lease in place, for calls by token.
    fn detach(&mut self) {
        if let Self::Lease(lease) = std::mem::replace(self, Self::ByToken) {
            lease.detach();
        }
    }
}

impl Leases {
    pub(super) fn new(cluster: &'static Cluster, keys: &'static [CheckedKey]) -> Self {
        Self {
            cluster,
            keys,
            released: VecDeque::new(),
        }
    }

    /// Mostly the node that the directory has for the key.
    fn node_for(&self, key: u32, worker: &mut Worker) -> (Arc<Node>, usize) {
        let number = if worker.rng.random_ratio(1, 16) {
            worker.rng.random_range(0..NODES)
        } else {
            self.cluster.home_of(key)
        };
        (self.cluster.node(number), number)
    }

    fn request(&self, worker: &mut Worker) -> Request {
        let key = &self.keys[worker.rng.random_range(0..self.keys.len())];
        let mode = match worker.rng.random_range(0..4) {
            0 => ALL[worker.rng.random_range(0..ALL.len())],
            1 if key.number.is_multiple_of(4) => Mode::Permit { of: 2 },
            _ => Mode::Exclusive,
        };
        let lifetime = Lifetime::from_now(self.cluster, worker.control.ttl);
        key.request(OwnerId(u64::from(worker.index) + 1), mode, lifetime)
    }

    /// The first request and up to two more, for other keys of that node.
    fn requests(&self, first: Request, node: usize, worker: &mut Worker) -> Vec<Request> {
        let mut requests = vec![first];
        for _ in 0..6 {
            let next = self.request(worker);
            let key = next.key.number;
            let is_new = requests.iter().all(|request| request.key.number != key);
            if is_new && self.cluster.home_of(key) == node && requests.len() < 3 {
                requests.push(next);
            }
        }
        requests
    }

    /// Releases by token. A shard is not served for a while during its move.
    fn release_by_token(&self, claim: &Claim, worker: &Worker) -> Result<(), ReleaseError> {
        loop {
            let node = self.cluster.home(claim.key());
            match node.release(claim.key(), claim.token) {
                Err(ReleaseError::NotServed { .. }) if !worker.control.is_stopping() => {
                    thread::sleep(BACKOFF);
                }
                answer => return answer,
            }
        }
    }

    /// Releases a lease whose guard has ended only its own node's copy. That copy counts if the
    /// move is called off, so the lease may be over already.
    fn release_moved(&self, claim: &Claim, worker: &mut Worker) {
        let is_released = self.release_by_token(claim, worker).is_ok();
        worker.tally[Count::Releases] += u64::from(is_released);
    }
}

/// Checks and counts the answer to a request.
fn claim(
    request: Request,
    answer: Result<FencingToken, AcquireError>,
    tally: &mut Tally,
) -> Option<Claim> {
    match answer {
        Ok(token) => {
            tally[Count::Grants] += 1;
            return Some(request.granted(token, tally));
        }
        Err(
            AcquireError::Held { .. }
            | AcquireError::NotServed { .. }
            | AcquireError::AuthorityLost
            | AcquireError::TimedOut
            | AcquireError::Deadlock { .. }
            | AcquireError::Lapsed { .. }
            | AcquireError::Moved { .. }
            | AcquireError::SessionOver,
        ) => tally[Count::Refusals] += 1,
        Err(error) => tally.unexpected(request.key, error),
    }
    None
}

/// A time that is not after a deadline on that node's clock. It is a tick earlier, since the
/// authority lease of the next node may be rounded down to one of that node's ticks.
fn not_after(node: &Node, deadline: Timestamp) -> Instant {
    let before = Instant::now();
    let left = deadline.saturating_duration_since(node.precise_now());
    before + left.saturating_sub(TICK)
}

impl Way for Leases {
    type Guard = Guard;

    /// A few leases are held at all times, so that moves have some to carry.
    fn pace(&self) -> Pace {
        Pace {
            capacity: 6,
            crash: 1.0 / 4096.0,
            pause: 1.0 / 4096.0,
            work: 1.0,
            work_time: Duration::from_micros(500),
            ..Pace::default()
        }
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let request = self.request(worker);
        let key = request.key.number;
        let owner = request.owner;
        let ttl = worker.control.ttl;
        let (node, number) = self.node_for(key, worker);
        let mut claims = vec![];
        let kind = worker.rng.random_range(0..8);
        let (held, deadline) = if kind == 0 {
            let mut transaction = node.transaction(owner, ttl);
            for request in self.requests(request, number, worker) {
                let answer = transaction.try_lock(request.key.number, request.mode);
                claims.extend(claim(request.in_transaction(), answer, &mut worker.tally));
            }
            let deadline = transaction.keep_alive().ok().flatten();
            (Held::Transaction(transaction.into_owned()), deadline)
        } else if kind == 1 {
            // Before the session, whose TTL the leases share.
            let requests = self.requests(request, number, worker);
            let session = node.session(owner, ttl);
            let session = session
                .map_err(|error| claim(request, Err(error), &mut worker.tally))
                .ok()?;
            let deadline = session.deadline();
            for request in requests {
                let acquire = session.acquire(request.key.number).mode(request.mode);
                let answer = acquire.try_now().map(Lease::detach);
                claims.extend(claim(request, answer, &mut worker.tally));
            }
            (Held::Session(session.into_owned()), Some(deadline))
        } else {
            let acquire = || node.acquire(key, owner, ttl).mode(request.mode);
            let answer = match worker.rng.random_range(0..256) {
                0 => acquire().wait_timeout(TIMEOUT),
                _ if request.mode == Mode::Exclusive => node.try_acquire(key, owner, ttl),
                _ => acquire().try_now(),
            };
            let token = answer.as_ref().map(Lease::token).map_err(Clone::clone);
            claims.extend(claim(request, token, &mut worker.tally));
            let lease = answer.ok()?;
            let deadline = Some(lease.deadline());
            if worker.rng.random() {
                (Held::Lease(lease.into_owned()), deadline)
            } else {
                lease.detach();
                (Held::ByToken, deadline)
            }
        };
        for claim in &mut claims {
            claim.set_safe_until(not_after(&node, deadline.unwrap_or_default()));
        }
        let granter = (node, number);
        (!claims.is_empty()).then(|| Holder::new(Guard { held, granter }, claims))
    }

    fn confirm(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) -> bool {
        let mut all_are_live = true;
        for claim in &mut holder.claims {
            let (node, number) = self.node_for(claim.key(), worker);
            let question = claim.question();
            let tally = &mut worker.tally;
            let answer = match node.validate(claim.key(), claim.token) {
                Err(ValidateError::NotServed { .. } | ValidateError::AuthorityLost) => continue,
                answer => claim.validated(answer),
            };
            all_are_live &= claim.answered(question, &answer, tally);
            if let Answer::Live(Some(deadline)) = answer {
                tally[Count::ConfirmedAfterMove] += u64::from(number != holder.guard.granter.1);
                let left = deadline.saturating_duration_since(node.precise_now());
                claim.ends_by(Instant::now() + left, tally);
            }
        }
        all_are_live
    }

    fn renew(&mut self, Holder { guard, claims }: &mut Holder<Guard>, worker: &mut Worker) {
        let claim = &mut claims[0];
        let ttl = worker.control.ttl;
        let renewal = Lifetime::from_now(self.cluster, ttl);
        let (node, answer) = match &guard.held {
            Held::Lease(lease) => (Arc::clone(&guard.granter.0), lease.renew(ttl)),
            Held::ByToken => {
                let (node, _) = self.node_for(claim.key(), worker);
                let answer = node.renew(claim.key(), claim.token, ttl);
                (node, answer)
            }
            Held::Session(_) | Held::Transaction(_) => return,
        };
        match answer {
            Ok(deadline) => claim.set_safe_until(not_after(&node, deadline)),
            Err(RenewError::NotServed { .. }) => return guard.held.detach(),
            Err(RenewError::AuthorityLost) => return,
            Err(_) => {}
        }
        let tally = &mut worker.tally;
        tally[Count::Renewals] += u64::from(claim.renewed(renewal, &answer.into(), tally));
    }

    async fn release(&mut self, mut holder: Holder<Guard>, worker: &mut Worker) {
        holder.suspend(&mut worker.tally);
        let Holder { guard, mut claims } = holder;
        let control = worker.control;
        let has_ended = match guard.held {
            Held::Session(_) => false,
            Held::Transaction(transaction) => {
                let has_committed = transaction.commit().is_ok();
                worker.tally.count_end(has_committed);
                has_committed
            }
            held => {
                let answer = match held {
                    Held::Lease(lease) => match lease.release() {
                        Err(ReleaseError::NotServed { .. }) => {
                            return self.release_moved(&claims[0], worker);
                        }
                        answer => answer,
                    },
                    _ => self.release_by_token(&claims[0], worker),
                };
                // It has freed the key.
                let is_late = matches!(answer, Err(ReleaseError::AuthorityLost));
                worker.tally[Count::LateReleases] += u64::from(is_late);
                let is_given_up =
                    matches!(answer, Err(ReleaseError::NotServed { .. })) && control.is_stopping();
                !is_late && !is_given_up && claims[0].release(&mut worker.tally, |_| answer.into())
            }
        };
        if has_ended {
            self.released.extend(claims);
            self.released
                .drain(..self.released.len().saturating_sub(REMEMBERED));
        }
    }

    fn expires(guard: &Guard) -> bool {
        matches!(guard.held, Held::ByToken | Held::Lease(_))
    }

    async fn abandon(&mut self, holder: &mut Holder<Guard>, _: &mut Worker) {
        holder.guard.held.detach();
    }

    /// Now and then calls with a token that it has released.
    fn disturb(&mut self, worker: &mut Worker) {
        let index = worker.rng.random_range(0..4 * REMEMBERED);
        let Some(claim) = self.released.get(index) else {
            return;
        };
        let key = claim.key();
        let token = claim.token;
        let (node, _) = self.node_for(key, worker);
        let is_live = match worker.rng.random_range(0..3) {
            0 => node.validate(key, token).is_ok(),
            1 => node.renew(key, token, worker.control.ttl).is_ok(),
            _ => node.release(key, token).is_ok(),
        };
        if is_live {
            claim.violate(
                Violation::Resurrection,
                "live after its release",
                &mut worker.tally,
            );
        }
    }
}
