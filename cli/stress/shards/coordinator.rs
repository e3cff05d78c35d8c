//! A worker's transactions across the nodes, by the guards of a client.
//!
//! A lock has to last for its TTL from the last call that has confirmed it, or until the authority
//! lease of a node ends. That covers a crash, since its shards are opened only after that end. A
//! move or a freeze only delays a call.

use std::mem;
use std::time::{Duration, Instant};

use tenure::{FencingToken, Key, Node, Space, Transaction, TransactionError, TransactionHandle};

use super::cluster::{Cluster, NODES};
use crate::stress::checker::Clock;
use crate::stress::ranges::{Grant, Lock, Locks, MAX_HOLD, Outcome, STUCK, Shape};
use crate::stress::tally::{Count, Tally, Violation};

pub(super) struct Coordinator {
    cluster: &'static Cluster,
    client: &'static Node,
    space: Space,
    ttl: Duration,
    transaction: Transaction<'static>,
    /// None of its locks ends before.
    promised: Option<Instant>,
    /// The locks that were not yet confirmed after a move.
    unmoved: Vec<Granted>,
}

/// A lock, with its first row and the node that had this row at the grant.
struct Granted {
    key: Key,
    row: u32,
    node: usize,
}

impl Coordinator {
    pub(super) fn new(cluster: &'static Cluster, owner: u64, ttl: Duration) -> Self {
        let client = cluster.client();
        Self {
            cluster,
            client,
            space: client.space("rows"),
            ttl,
            transaction: client.transaction(owner, ttl),
            promised: None,
            unmoved: vec![],
        }
    }

    /// The earliest end of a lock that is confirmed from now on. A client allows for a clock that
    /// is 1 % fast.
    fn promise(&self) -> Instant {
        let begun = Instant::now();
        let time = self.ttl.min(self.cluster.shortest_term()) / 100 * 99;
        let lag = self.cluster.lag(None, begun);
        begun + time.saturating_sub(lag)
    }

    fn take(&mut self) -> Transaction<'static> {
        let next = self.client.transaction(self.transaction.owner(), self.ttl);
        mem::replace(&mut self.transaction, next)
    }

    fn forget(&mut self) {
        self.promised = None;
        self.unmoved.clear();
    }

    /// The token for each row of the lock. A range may have another one in each shard.
    fn tokens(&self, lock: &Lock) -> Vec<Option<FencingToken>> {
        let token = |row: u64| match lock.shape {
            Shape::Key => self.transaction.token(row),
            _ => self.transaction.token_at(&self.space, row.to_be_bytes()),
        };
        lock.range.clone().map(token).collect()
    }
}

impl Locks for Coordinator {
    /// Under wait-die and wound-wait.
    const NEEDS_AGE: bool = true;

    fn begin(&mut self, age: Option<u64>, is_renewed: bool) {
        let transaction = self.take().with_age(age.unwrap_or_default());
        self.transaction = if is_renewed {
            transaction.auto_renew(MAX_HOLD)
        } else {
            transaction
        };
    }

    fn handle(&mut self) -> TransactionHandle {
        self.transaction.handle()
    }

    fn ask(&mut self, lock: &Lock, _: &mut Tally) -> Outcome<Grant> {
        let row = lock.range.start as u32;
        let node = self.cluster.home_of(row);
        let key = lock.key(self.client, &self.space, row.into());
        let before = self.tokens(lock);
        self.promised = self.promised.into_iter().chain([self.promise()]).min();
        lock.take(&mut self.transaction, &self.space, row.into())?;
        self.unmoved.push(Granted { key, row, node });
        let tokens = self.tokens(lock).into_iter().zip(before);
        let tokens = tokens.map(|(token, old)| token.filter(|_| token != old));
        Ok(Grant {
            key,
            tokens: tokens.collect(),
        })
    }

    fn keep_alive(&mut self, tally: &mut Tally) -> Outcome<bool> {
        let promise = self.promise();
        match self.transaction.keep_alive() {
            // It gives up after a third of the TTL.
            Err(TransactionError::Unanswered) => return Ok(false),
            answer => answer?,
        };
        self.promised = Some(promise);
        let has_moved = |lock: &mut Granted| self.cluster.home_of(lock.row) != lock.node;
        tally[Count::ConfirmedAfterMove] += self.unmoved.extract_if(.., has_moved).count() as u64;
        Ok(true)
    }

    fn prepare(&mut self) -> Outcome {
        let begun = Instant::now();
        loop {
            match self.transaction.prepare() {
                Err(TransactionError::Unanswered) if begun.elapsed() < STUCK => {}
                answer => return Ok(answer?),
            }
        }
    }

    fn unlock(&mut self, key: Key) -> Outcome {
        self.unmoved.retain(|lock| lock.key != key);
        match self.transaction.unlock(key) {
            // As for a commit.
            Err(TransactionError::Unanswered) if self.may_have_lost_a_lock() => Ok(()),
            answer => Ok(answer.map(drop)?),
        }
    }

    fn commit(&mut self, tally: &mut Tally) -> bool {
        let locks: Vec<_> = self.transaction.tokens().collect();
        let answer = self.take().commit();
        let is_live = |&(key, token): &(Key, FencingToken)| {
            (0..NODES).any(|node| self.cluster.node(node).validate(key, token).is_ok())
        };
        match answer {
            Ok(()) => {
                if let Some((key, token)) = locks.into_iter().find(is_live) {
                    let detail = format!("{key:?}: {token} after its commit");
                    tally.violate(Violation::Ghost, detail);
                }
            }
            Err(TransactionError::Aborted { .. }) => {}
            // The client waits for a crashed node only until the locks have expired.
            Err(TransactionError::Lost { .. } | TransactionError::Unanswered)
                if self.may_have_lost_a_lock() => {}
            Err(error) => tally.violate(Violation::EarlyExpiry, format!("a commit: {error}")),
        }
        answer.is_ok()
    }

    fn restart(&mut self) {
        self.transaction.restart();
        self.forget();
    }

    fn end(&mut self) {
        drop(self.take());
        self.forget();
    }

    fn may_have_lost_a_lock(&self) -> bool {
        self.promised.is_some_and(|end| end <= Instant::now())
    }
}
