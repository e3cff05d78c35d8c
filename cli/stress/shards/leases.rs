//! Leases, sessions and transactions, each on one node at first.
//!
//! Half of the single leases are used by their guards, which follow them, and the others by their tokens, wherever the
//! directory points. Any lease is confirmed by whichever node serves its key.
//!
//! A worker goes on calling with the tokens that it has released. No node may accept one (I4). Nor may such a call end
//! another lease (I6), or the holder of that one would see an early end.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rand::Rng;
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
    released: Vec<Claim>,
}

#[derive(Debug)]
pub(super) struct Guard {
    held: Held,
    /// The node that has granted the leases, whose clock the guard's deadlines are on, and its number.
    granter: (Arc<Node>, usize),
}

#[derive(Debug)]
enum Held {
    ByToken,
    Lease(Lease<'static>),
    Session(#[expect(dead_code, reason = "its drop ends the leases")] Session<'static>),
    Transaction(Transaction<'static>),
}

impl Leases {
    pub(super) fn new(cluster: &'static Cluster, keys: &'static [CheckedKey]) -> Self {
        Self {
            cluster,
            keys,
            released: vec![],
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
            let is_new = requests
                .iter()
                .all(|request| request.key.number != next.key.number);
            if is_new && self.cluster.home_of(next.key.number) == node && requests.len() < 3 {
                requests.push(next);
            }
        }
        requests
    }

    fn remember(&mut self, claim: Claim, worker: &mut Worker) {
        if self.released.len() == REMEMBERED {
            self.released
                .swap_remove(worker.rng.random_range(0..REMEMBERED));
        }
        self.released.push(claim);
    }

    /// Releases by token. A shard is not served for a while during its move.
    fn release_by_token(&self, claim: &Claim, worker: &Worker) -> Result<(), ReleaseError> {
        loop {
            let node = self.cluster.node(self.cluster.home_of(claim.key()));
            match node.release(claim.key(), claim.token) {
                Err(ReleaseError::NotServed { .. }) if !worker.control.is_stopping() => {
                    thread::sleep(BACKOFF)
                }
                answer => return answer,
            }
        }
    }
}

/// Checks and counts the answer to a request, with the deadline that the node has named.
fn claim(
    mut request: Request,
    answer: Result<FencingToken, AcquireError>,
    safe_until: Option<Instant>,
    tally: &mut Tally,
) -> Option<Claim> {
    match answer {
        Ok(token) => {
            tally[Count::Grants] += 1;
            if let Some(time) = safe_until {
                request.lifetime.set_safe_until(time);
            }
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

/// A time that is not after a deadline on that node's clock. It is a tick earlier, since the authority lease of the next
/// node may be rounded down to one of that node's ticks.
fn not_after(node: &Node, deadline: Timestamp) -> Instant {
    let before = Instant::now();
    let left = deadline.saturating_duration_since(node.precise_now());
    before + left.saturating_sub(TICK)
}

fn lease(node: &Node, request: Request, worker: &mut Worker) -> (Held, Vec<Claim>) {
    let (key, ttl) = (request.key.number, worker.control.ttl);
    let acquire = || node.acquire(key, request.owner, ttl).mode(request.mode);
    let answer = match worker.rng.random_range(0..256) {
        0 => acquire().wait_timeout(TIMEOUT),
        _ if request.mode == Mode::Exclusive => node.try_acquire(key, request.owner, ttl),
        _ => acquire().try_now(),
    };
    let safe_until = answer
        .as_ref()
        .ok()
        .map(|lease| not_after(node, lease.deadline()));
    let mut held = Held::ByToken;
    let token = answer.map(|lease| {
        let token = lease.token();
        if worker.rng.random() {
            held = Held::Lease(lease.into_owned());
        } else {
            lease.detach();
        }
        token
    });
    (
        held,
        Vec::from_iter(claim(request, token, safe_until, &mut worker.tally)),
    )
}

fn session(node: &Node, requests: &[Request], worker: &mut Worker) -> (Held, Vec<Claim>) {
    let session = match node.session(requests[0].owner, worker.control.ttl) {
        Ok(session) => session,
        Err(error) => {
            claim(requests[0], Err(error), None, &mut worker.tally);
            return (Held::ByToken, vec![]);
        }
    };
    let safe_until = not_after(node, session.deadline());
    let acquire = |request: &Request| {
        let answer = session
            .acquire(request.key.number)
            .mode(request.mode)
            .try_now();
        claim(
            *request,
            answer.map(Lease::detach),
            Some(safe_until),
            &mut worker.tally,
        )
    };
    let claims = requests.iter().filter_map(acquire).collect();
    (Held::Session(session.into_owned()), claims)
}

fn transaction(node: &Node, requests: &[Request], worker: &mut Worker) -> (Held, Vec<Claim>) {
    let mut transaction = node.transaction(requests[0].owner, worker.control.ttl);
    let lock = |request: &Request| {
        let answer = transaction.try_lock(request.key.number, request.mode);
        claim(request.in_transaction(), answer, None, &mut worker.tally)
    };
    let mut claims: Vec<_> = requests.iter().filter_map(lock).collect();
    if let Ok(Some(deadline)) = transaction.keep_alive() {
        for claim in &mut claims {
            claim
                .request
                .lifetime
                .set_safe_until(not_after(node, deadline));
        }
    }
    (Held::Transaction(transaction.into_owned()), claims)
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
            work_time: Duration::from_micros(200),
            ..Pace::default()
        }
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let request = self.request(worker);
        let (node, number) = self.node_for(request.key.number, worker);
        let (held, claims) = match worker.rng.random_range(0..8) {
            0 => transaction(&node, &self.requests(request, number, worker), worker),
            1 => session(&node, &self.requests(request, number, worker), worker),
            _ => lease(&node, request, worker),
        };
        let guard = Guard {
            held,
            granter: (node, number),
        };
        (!claims.is_empty()).then_some(Holder { guard, claims })
    }

    fn confirm(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) -> bool {
        let mut all_are_live = true;
        for claim in &mut holder.claims {
            let (node, number) = self.node_for(claim.key(), worker);
            let mut deadline = None;
            all_are_live &= claim.confirm(&mut worker.tally, |claim| {
                match node.validate(claim.key(), claim.token) {
                    Err(ValidateError::NotServed { .. } | ValidateError::AuthorityLost) => {
                        Answer::Unknown
                    }
                    answer => {
                        deadline = answer.as_ref().ok().map(|holder| holder.deadline);
                        claim.validated(answer)
                    }
                }
            });
            if let Some(deadline) = deadline {
                worker.tally[Count::ConfirmedAfterMove] +=
                    u64::from(number != holder.guard.granter.1);
                let left = deadline.saturating_duration_since(node.precise_now());
                claim.ends_by(Instant::now() + left, &mut worker.tally);
            }
        }
        all_are_live
    }

    fn renew(&mut self, Holder { guard, claims }: &mut Holder<Guard>, worker: &mut Worker) {
        let (claim, ttl) = (&mut claims[0], worker.control.ttl);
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
        if let Ok(deadline) = answer {
            worker.tally[Count::Renewals] += 1;
            claim
                .request
                .lifetime
                .set_safe_until(not_after(&node, deadline));
        }
        // A guard gives up after the TTL, if no node serves its shard for so long.
        if !matches!(
            answer,
            Err(RenewError::NotServed { .. } | RenewError::AuthorityLost)
        ) {
            claim.renewed(renewal, &answer.into(), &mut worker.tally);
        }
    }

    async fn release(&mut self, mut holder: Holder<Guard>, worker: &mut Worker) {
        holder.suspend(&mut worker.tally);
        let (Holder { guard, mut claims }, control) = (holder, worker.control);
        let has_ended = match guard.held {
            Held::Session(_) => false,
            Held::Transaction(transaction) => {
                let has_committed = transaction.commit().is_ok();
                worker.tally[if has_committed {
                    Count::Commits
                } else {
                    Count::Aborts
                }] += 1;
                has_committed
            }
            held => {
                let answer = match held {
                    Held::Lease(lease) => lease.release(),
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
        for claim in claims.into_iter().filter(|_| has_ended) {
            self.remember(claim, worker);
        }
    }

    fn expires(guard: &Guard) -> bool {
        matches!(guard.held, Held::ByToken | Held::Lease(_))
    }

    async fn abandon(&mut self, holder: &mut Holder<Guard>, _: &mut Worker) {
        if let Held::Lease(lease) = std::mem::replace(&mut holder.guard.held, Held::ByToken) {
            lease.detach();
        }
    }

    /// Now and then calls with a token that it has released.
    fn disturb(&mut self, worker: &mut Worker) {
        let Some(claim) = self
            .released
            .get(worker.rng.random_range(0..4 * REMEMBERED))
        else {
            return;
        };
        let (key, token) = (claim.key(), claim.token);
        let (node, _) = self.node_for(key, worker);
        let is_live = match worker.rng.random_range(0..3) {
            0 => node.validate(key, token).is_ok(),
            1 => node.renew(key, token, worker.control.ttl).is_ok(),
            _ => node.release(key, token).is_ok(),
        };
        claim.check_ended(is_live, Violation::Resurrection, &mut worker.tally);
    }
}
