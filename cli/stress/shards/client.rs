//! One worker: its calls, and the checks of their answers.
//!
//! A worker holds several leases at once. It uses half of them by their guards, which follow them, and the others by their
//! tokens, wherever the directory points. These claims hold however late a thread reads an answer:
//!
//! - *Exclusion* (I1): see `occupancy.rs`. A lease is confirmed by whichever node serves its key.
//! - *Tokens rise* (I2): a token is above each one that was recorded for the key before the call began.
//! - *Never early* (I3, I5): a grant or a renewal returns a deadline. No node reports an earlier one, or calls the
//!   lease expired before that time, unless the worker has begun to release it. Nor is a lease expired before its TTL,
//!   unless its node has crashed.
//! - *Never live again* (I4): no node confirms a lease after a release that returned `Ok`.
//! - *By token* (I6): a node confirms a token with the owner and the mode of its grant. The release of an old token ends
//!   no other lease, or the holder of that one would see an early end.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tenure::{
    AcquireError, FencingToken, Lease, Mode, Node, OwnerId, ReleaseError, RenewError, Timestamp,
    ValidateError,
};

use super::cluster::{Cluster, NODES};
use crate::stress::args::{Args, TICK};
use crate::stress::lock_modes::ALL;
use crate::stress::occupancy::{Occupancy, OpenInterval, Overlap};
use crate::stress::tally::{Tally, Violation};

/// The most leases that a worker holds at once, besides those of a transaction or a session.
const HELD: usize = 6;
/// The number of released leases that a worker keeps asking about.
const REMEMBERED: usize = 32;
/// The longest wait for a key. The waiter may hold what the holder of that key waits for.
const TIMEOUT: Duration = Duration::from_micros(500);

/// The words that all workers share about one key.
#[derive(Debug, Default)]
pub(super) struct KeyChecks {
    occupancy: Occupancy,
    highest_token: AtomicU64,
}

#[derive(Debug)]
struct Held {
    key: u32,
    token: FencingToken,
    mode: Mode,
    /// The number of the node that has granted it.
    granter: usize,
    /// With its node, whose clock its deadlines are on.
    guard: Option<(Lease<'static>, Arc<Node>)>,
    /// The lease lasts at least until then.
    promised: Instant,
    /// It lasts until then unless its node crashes, and the count of its crashes before the grant.
    expected: (Instant, usize),
    interval: OpenInterval,
}

/// A request, and the highest token of its key before it.
#[derive(Clone, Copy, Debug)]
struct Request {
    key: u32,
    mode: Mode,
    node: usize,
    highest_token: u64,
    begun: Instant,
    crashes: usize,
}

#[derive(Debug)]
pub(super) struct Client<'r> {
    args: &'r Args,
    cluster: &'r Cluster,
    keys: &'r [KeyChecks],
    owner: OwnerId,
    rng: SmallRng,
    held: Vec<Held>,
    released: Vec<(u32, FencingToken)>,
    tally: Tally,
    /// Confirmations of a lease by another node than the one that has granted it.
    carried: u64,
}

impl<'r> Client<'r> {
    pub(super) fn new(
        args: &'r Args,
        cluster: &'r Cluster,
        keys: &'r [KeyChecks],
        index: u32,
        seed: u64,
    ) -> Self {
        let number = u64::from(index) + 1;
        Self {
            args,
            cluster,
            keys,
            owner: OwnerId(number),
            rng: SmallRng::seed_from_u64(seed.wrapping_add(number)),
            held: vec![],
            released: vec![],
            tally: Tally::new(),
            carried: 0,
        }
    }

    /// Returns its findings, and how often a lease was confirmed after a move.
    pub(super) fn work(mut self, stop: &AtomicBool) -> (Tally, u64) {
        while !stop.load(SeqCst) {
            match self.rng.random_range(0..16) {
                0 => self.transaction(),
                1 => self.session(),
                2 => self.ask_about_released(),
                3..10 if self.held.len() < HELD => self.acquire(),
                _ => self.use_lease(),
            }
            if self.rng.random_ratio(1, 1 << 16) {
                self.tally.counts.pauses += 1;
                let until = Instant::now() + self.args.pause().mul_f64(self.rng.random());
                while Instant::now() < until && !stop.load(SeqCst) {
                    thread::sleep(TICK);
                }
            }
        }
        for held in std::mem::take(&mut self.held) {
            self.release(held);
        }
        (self.tally, self.carried)
    }

    /// Mostly the node that the directory has for the key.
    fn node_for(&mut self, key: u32) -> usize {
        if self.rng.random_ratio(1, 16) {
            self.rng.random_range(0..NODES)
        } else {
            self.cluster.home_of(key)
        }
    }

    fn request(&mut self) -> Request {
        let key = self.rng.random_range(0..self.keys.len() as u32);
        Request {
            key,
            mode: match self.rng.random_range(0..4) {
                0 => ALL[self.rng.random_range(0..ALL.len())],
                1 if key.is_multiple_of(4) => Mode::Permit { of: 2 },
                _ => Mode::Exclusive,
            },
            node: self.node_for(key),
            highest_token: self.keys[key as usize].highest_token.load(SeqCst),
            begun: self.cluster.now(),
            crashes: self.cluster.crashes_of(key..key + 1),
        }
    }

    /// Up to three requests for different keys, all to one node.
    fn requests(&mut self) -> Vec<Request> {
        let mut requests = vec![self.request()];
        for _ in 0..6 {
            let next = self.request();
            let is_new = requests.iter().all(|it| it.key != next.key);
            if is_new && next.node == requests[0].node && requests.len() < 3 {
                requests.push(next);
            }
        }
        requests
    }

    fn acquire(&mut self) {
        let request = self.request();
        let node = self.cluster.node(request.node);
        let acquire = || node.acquire(request.key, self.owner, self.args.ttl);
        let answer = match self.rng.random_range(0..256) {
            0 => acquire().mode(request.mode).wait_timeout(TIMEOUT),
            _ if request.mode == Mode::Exclusive => {
                node.try_acquire(request.key, self.owner, self.args.ttl)
            }
            _ => acquire().mode(request.mode).try_now(),
        };
        match answer {
            Ok(lease) => {
                let promised = promise(&node, lease.deadline());
                let mut held = self.granted(request, lease.token(), promised);
                if self.rng.random() {
                    held.guard = Some((lease.into_owned(), Arc::clone(&node)));
                } else {
                    let _ = lease.detach();
                }
                self.held.push(held);
            }
            Err(error) => self.refused(request.key, &error),
        }
    }

    fn transaction(&mut self) {
        let requests = self.requests();
        let node = self.cluster.node(requests[0].node);
        let mut transaction = node.transaction(self.owner, self.args.ttl);
        let mut locks = vec![];
        for request in requests {
            match transaction.try_lock(request.key, request.mode) {
                Ok(token) => locks.push(self.granted(request, token, Instant::now())),
                Err(error) => self.refused(request.key, &error),
            }
        }
        if let Ok(Some(deadline)) = transaction.keep_alive() {
            let promised = promise(&node, deadline);
            for lock in &mut locks {
                lock.promised = promised;
            }
        }
        for lock in &mut locks {
            self.confirm(lock);
        }
        let has_committed = transaction.commit().is_ok();
        if !locks.is_empty() {
            self.tally.counts.commits += u64::from(has_committed);
            self.tally.counts.aborts += u64::from(!has_committed);
        }
        for lock in locks {
            if has_committed {
                self.remember(&lock);
            }
            self.leave(lock);
        }
    }

    fn session(&mut self) {
        let requests = self.requests();
        let node = self.cluster.node(requests[0].node);
        let session = match node.session(self.owner, self.args.ttl) {
            Ok(session) => session,
            Err(error) => return self.refused(requests[0].key, &error),
        };
        let promised = promise(&node, session.deadline());
        let mut leases = vec![];
        for request in requests {
            match session.acquire(request.key).mode(request.mode).try_now() {
                Ok(lease) => leases.push(self.granted(request, lease.detach(), promised)),
                Err(error) => self.refused(request.key, &error),
            }
        }
        for lease in &mut leases {
            self.confirm(lease);
        }
        drop(session);
        for lease in leases {
            self.leave(lease);
        }
    }

    fn granted(&mut self, request: Request, token: FencingToken, promised: Instant) -> Held {
        let Request { key, mode, .. } = request;
        let checks = &self.keys[key as usize];
        checks.highest_token.fetch_max(token.get(), SeqCst);
        if token.get() <= request.highest_token {
            self.tally.violate(Violation::TokenRegression, || {
                format!("key {key}: {token} after {}", request.highest_token)
            });
        }
        self.tally.counts.grants += 1;
        Held {
            key,
            token,
            mode,
            granter: request.node,
            guard: None,
            promised,
            expected: (request.begun + self.args.ttl, request.crashes),
            interval: checks.occupancy.enter(mode, token),
        }
    }

    fn refused(&mut self, key: u32, error: &AcquireError) {
        match error {
            AcquireError::Held { .. }
            | AcquireError::NotServed { .. }
            | AcquireError::AuthorityLost
            | AcquireError::TimedOut
            | AcquireError::Deadlock { .. }
            | AcquireError::Lapsed { .. }
            | AcquireError::Moved { .. }
            | AcquireError::SessionOver => self.tally.counts.refusals += 1,
            _ => self.tally.unexpected(key, error),
        }
    }

    fn use_lease(&mut self) {
        if self.held.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.held.len());
        let mut held = self.held.swap_remove(at);
        if !self.confirm(&mut held) {
            return self.leave(held);
        }
        match self.rng.random_range(0..4096) {
            // The lease is left to expire.
            0 => {
                let _ = held.guard.take().map(|(guard, _)| guard.detach());
                self.leave(held);
            }
            1..2048 => self.release(held),
            _ => {
                self.renew(&mut held);
                self.held.push(held);
            }
        }
    }

    /// Asks a node about a lease. Returns `false` if it is over.
    fn confirm(&mut self, held: &mut Held) -> bool {
        let Held { key, token, .. } = *held;
        let number = self.node_for(key);
        let node = self.cluster.node(number);
        let mut answer = None;
        let occupancy = &self.keys[key as usize].occupancy;
        occupancy.confirm(&mut held.interval, || {
            answer.insert(node.validate(key, token)).is_ok()
        });
        match answer {
            Some(Ok(holder)) => {
                self.carried += u64::from(number != held.granter);
                let left = holder
                    .deadline
                    .saturating_duration_since(node.precise_now());
                self.ends_by(held, Instant::now() + left);
                if (holder.token, holder.owner, holder.mode) != (token, self.owner, held.mode) {
                    self.tally.violate(Violation::UnexpectedError, || {
                        format!("{held:?} was confirmed as {holder:?}")
                    });
                }
            }
            Some(Err(ValidateError::NotServed { .. } | ValidateError::AuthorityLost)) | None => {}
            Some(Err(ValidateError::Expired { .. })) => {
                self.has_expired(held);
                return false;
            }
            Some(Err(error)) => self.tally.unexpected(key, &error),
        }
        true
    }

    fn renew(&mut self, held: &mut Held) {
        let number = match held.guard {
            Some(_) => held.granter,
            None => self.node_for(held.key),
        };
        let (node, begun) = (self.cluster.node(number), self.cluster.now());
        let answer = match &held.guard {
            Some((guard, _)) => guard.renew(self.args.ttl),
            None => node.renew(held.key, held.token, self.args.ttl),
        };
        match answer {
            Ok(deadline) => {
                self.tally.counts.renewals += 1;
                let clock = held.guard.as_ref().map_or(&node, |(_, granter)| granter);
                held.promised = held.promised.max(promise(clock, deadline));
                held.expected.0 = begun + self.args.ttl;
            }
            // A guard gives up after the TTL, if no node serves its shard for so long.
            Err(RenewError::NotServed { .. } | RenewError::AuthorityLost) => {}
            Err(RenewError::Expired { .. }) => self.has_expired(held),
            Err(error) => self.tally.unexpected(held.key, &error),
        }
    }

    fn release(&mut self, mut held: Held) {
        let has_guard = held.guard.is_some();
        let answer = match held.guard.take() {
            Some((guard, _)) => guard.release(),
            None => self
                .cluster
                .node(self.cluster.home_of(held.key))
                .release(held.key, held.token),
        };
        match answer {
            Ok(()) => {
                self.tally.counts.releases += 1;
                self.remember(&held);
            }
            Err(ReleaseError::NotServed { .. }) if !has_guard => return self.held.push(held),
            // It has freed the key.
            Err(ReleaseError::AuthorityLost) => self.tally.counts.late_releases += 1,
            Err(ReleaseError::Expired { .. }) => {
                self.tally.counts.late_releases += 1;
                self.has_expired(&mut held);
            }
            Err(error) => self.tally.unexpected(held.key, &error),
        }
        self.leave(held);
    }

    /// A node has said that the lease is over.
    fn has_expired(&mut self, held: &mut Held) {
        let (expected, crashes) = held.expected;
        if self.cluster.crashes_of(held.key..held.key + 1) == crashes {
            // Each node rounds a deadline to its own ticks.
            held.promised = held
                .promised
                .max(expected.checked_sub(2 * TICK).unwrap_or(held.promised));
        }
        self.ends_by(held, Instant::now());
        held.expected.0 = held.promised;
    }

    /// A node has said that the lease ends at that time or before.
    fn ends_by(&mut self, held: &mut Held, end: Instant) {
        if end < held.promised {
            let early = held.promised - end;
            held.promised = end;
            self.tally.violate(Violation::EarlyExpiry, || {
                format!(
                    "key {}: token {} ends {early:?} early",
                    held.key, held.token
                )
            });
        }
    }

    fn leave(&mut self, held: Held) {
        match self.keys[held.key as usize].occupancy.leave(held.interval) {
            Overlap::Alone => {}
            Overlap::Allowed => self.tally.counts.accompanied += 1,
            Overlap::Forbidden(how) => self
                .tally
                .violate(Violation::Exclusion, || format!("key {}: {how}", held.key)),
        }
    }

    fn remember(&mut self, held: &Held) {
        if self.released.len() == REMEMBERED {
            self.released
                .swap_remove(self.rng.random_range(0..REMEMBERED));
        }
        self.released.push((held.key, held.token));
    }

    fn ask_about_released(&mut self) {
        if self.released.is_empty() {
            return;
        }
        let (key, token) = self.released[self.rng.random_range(0..self.released.len())];
        let node = self.cluster.node(self.node_for(key));
        let is_live = match self.rng.random_range(0..3) {
            0 => node.validate(key, token).is_ok(),
            1 => node.renew(key, token, self.args.ttl).is_ok(),
            _ => node.release(key, token).is_ok(),
        };
        if is_live {
            self.tally.violate(Violation::Resurrection, || {
                format!("key {key}: token {token} is live after its release")
            });
        }
    }
}

/// A time that is not after a deadline on that node's clock. It is a tick earlier, since the term of the next node may be
/// rounded down to one of that node's ticks.
fn promise(node: &Node, deadline: Timestamp) -> Instant {
    let before = Instant::now();
    let left = deadline.saturating_duration_since(node.precise_now());
    before + left.saturating_sub(TICK)
}
