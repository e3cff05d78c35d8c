//! A worker's transactions across the nodes, by their ids.
//!
//! The coordinator asks the directory only for a new lock. It makes all other calls on the nodes
//! that have granted its locks, and these forward them. Half of the commits go to the nodes that
//! have the keys now.
//!
//! A lock has to last for its TTL from the last call that has confirmed it, unless its slot was
//! opened empty after a crash. A move, a freeze or a lapse of an authority lease only delays a
//! call.
//!
//! A node forgets a transaction that has been idle for a TTL, and a later call or import begins it
//! anew. A keep-alive then no longer covers the earlier locks, nor does it ever cover one that a
//! crash has lost. So after a pause or a crash only `prepare` confirms them, since it names them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use tenure::{
    AcquireError, Confirmation, FencingToken, HolderId, Key, Node, Remedy, ShardState,
    TransactionError, TransactionPart,
};

use super::cluster::{Cluster, NODES};
use crate::stress::checker::{Lifetime, Request};
use crate::stress::ranges::{BACKOFF, Grant, Handle, Lock, Locks, MAX_HOLD, Outcome, STUCK, Shape};
use crate::stress::tally::{Count, Tally, Violation};

pub(super) struct Coordinator {
    cluster: &'static Cluster,
    id: HolderId,
    ttl: Duration,
    age: u64,
    is_renewed: bool,
    is_prepared: bool,
    /// One for each request. Its position is its step.
    steps: Vec<Step>,
    ends: Arc<Ends>,
}

/// The ends of a transaction that have begun. They may cross.
#[derive(Default)]
struct Ends {
    /// Another worker's abort may then find the id forgotten.
    is_committing: AtomicBool,
    /// By another worker. A shard that has some other end already calls the freed locks lost.
    is_aborting: AtomicBool,
}

struct Step {
    node: Arc<Node>,
    key: Key,
    /// One for each row, with the lifetime from the last call that has granted or renewed the lock.
    rows: Vec<Request>,
    token: Option<FencingToken>,
    is_rolled_back: bool,
    /// Its lock was confirmed while another node had it.
    is_counted: bool,
}

impl Step {
    fn lock(&self) -> Option<Grant> {
        Some((self.key, self.token?))
    }

    /// Whether its TTL may be over.
    fn is_due(&self) -> bool {
        self.rows[0].lifetime.left().is_zero()
    }

    /// Whether its TTL may be over, or a crash may have lost it.
    fn may_be_over(&self) -> bool {
        self.rows.iter().any(Request::may_be_over)
    }

    fn is_held(&self) -> bool {
        self.token.is_some() && !self.is_rolled_back
    }
}

impl Coordinator {
    pub(super) fn new(cluster: &'static Cluster, owner: u64, ttl: Duration) -> Self {
        let id = HolderId::new(owner, 0);
        let ends = Arc::default();
        Self {
            cluster,
            id,
            ttl,
            age: 0,
            is_renewed: false,
            is_prepared: false,
            steps: vec![],
            ends,
        }
    }

    fn held(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.is_held())
    }

    /// The nodes of these steps, each once.
    fn nodes(&self, is_meant: impl Fn(&Step) -> bool) -> Vec<Arc<Node>> {
        let steps = self.steps.iter().filter(|step| is_meant(step));
        distinct(steps.map(|step| Arc::clone(&step.node)))
    }

    /// The locks that this node has granted, and that were not rolled back.
    fn granted_by(&self, node: &Arc<Node>) -> Vec<Grant> {
        let steps = self.held().filter(|step| Arc::ptr_eq(&step.node, node));
        steps.filter_map(Step::lock).collect()
    }

    /// Makes a call until its answer is final.
    fn call(&self, node: &Node, call: impl Fn(TransactionPart<'_>) -> Confirmation) -> Outcome {
        let begun = Instant::now();
        loop {
            let confirmation = call(node.transaction_by_id(self.id, self.ttl));
            // The node has forgotten that lock, so it has not forwarded the call. Otherwise a
            // keep-alive has only been slow.
            if let Some(Err(TransactionError::Moved { token, .. })) = confirmation.now()
                && self.is_prepared
                && (self.may_be_forgotten() || self.may_have_lost_a_lock())
            {
                return Err(AcquireError::Lapsed { token });
            }
            match confirmation.wait_timeout(STUCK) {
                Some(Ok(())) => return Ok(()),
                // The call names no shard, so this means that the node has no record.
                Some(Err(error @ TransactionError::NotServed { .. })) => return Err(error.into()),
                // So does this, on a node that serves some keys.
                Some(Err(TransactionError::Unknown)) => {
                    let state = ShardState::Closed;
                    return Err(AcquireError::NotServed { state, epoch: 0 });
                }
                Some(Err(error)) if error.remedy() != Remedy::Over && begun.elapsed() < STUCK => {
                    thread::sleep(BACKOFF);
                }
                Some(Err(error)) => return Err(error.into()),
                None => return Err(AcquireError::TimedOut),
            }
        }
    }

    /// Makes a call that frees locks. A node without a record has none to free.
    fn free(&self, node: &Node, call: impl Fn(TransactionPart<'_>) -> Confirmation) -> Outcome {
        match self.call(node, call) {
            Err(AcquireError::NotServed { .. }) => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes a call that counts on the node's record.
    fn confirm(&self, node: &Node, call: impl Fn(TransactionPart<'_>) -> Confirmation) -> Outcome {
        match self.call(node, call) {
            Err(AcquireError::NotServed { .. }) if self.may_be_forgotten() => {
                Err(TransactionError::Unknown.into())
            }
            // A shard that is opened empty after a crash has no records. The caller checks that.
            Err(error @ AcquireError::NotServed { .. }) => {
                let token = self.held().find_map(|step| step.token);
                Err(token.map_or(error, |token| AcquireError::Lapsed { token }))
            }
            outcome => outcome,
        }
    }

    fn next_id(&mut self) {
        self.id = HolderId::new(self.id.owner(), self.id.number() + 1);
        self.steps.clear();
        self.is_prepared = false;
        self.ends = Arc::default();
    }
}

fn distinct(nodes: impl Iterator<Item = Arc<Node>>) -> Vec<Arc<Node>> {
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by_key(Arc::as_ptr);
    nodes.dedup_by(|one, other| Arc::ptr_eq(one, other));
    nodes
}

impl Locks for Coordinator {
    /// A cycle may span nodes.
    const NEEDS_AGE: bool = true;

    fn begin(&mut self, age: Option<u64>, is_renewed: bool) {
        self.age = age.unwrap_or_default();
        self.is_renewed = is_renewed;
    }

    fn handle(&mut self) -> Option<Box<dyn Handle>> {
        let node = Arc::clone(&self.held().next()?.node);
        let ends = Arc::clone(&self.ends);
        Some(Box::new(Remote {
            node,
            id: self.id,
            ttl: self.ttl,
            ends,
        }))
    }

    fn ask(&mut self, lock: &Lock, rows: &[Request], _: &mut Tally) -> Outcome<Option<Grant>> {
        let node = self.cluster.home(rows[0].key.number);
        let number = self.steps.len() as u64;
        let part = node
            .transaction_by_id(self.id, self.ttl)
            .with_age(self.age)
            .at_step(number);
        let part = if self.is_renewed {
            part.auto_renew(MAX_HOLD)
        } else {
            part
        };
        let space = node.space("rows");
        let range = lock.range.clone();
        let (key, wait) = if lock.shape == Shape::Key {
            (node.key(range.start), part.lock(range.start, lock.mode))
        } else {
            (
                space.key(range.clone()),
                part.lock_range(&space, range, lock.mode),
            )
        };
        let answer = wait.wait_timeout(lock.timeout.unwrap_or_default());
        let token = answer.as_ref().ok().copied();
        let is_repeat = |step: &Step| step.is_held() && step.key == key && step.token == token;
        let is_new = !self.steps.iter().any(is_repeat);
        self.steps.push(Step {
            node: Arc::clone(&node),
            key,
            rows: rows.to_vec(),
            token,
            is_rolled_back: false,
            is_counted: false,
        });
        if let Err(
            AcquireError::NotServed { .. } | AcquireError::AuthorityLost | AcquireError::TimedOut,
        ) = answer
        {
            // It may have been granted unseen. The next request would then get that older token.
            self.free(&node, |part| part.rollback(number..number + 1))?;
        }
        Ok(Some((key, answer?)).filter(|_| is_new))
    }

    fn keep_alive(&mut self, tally: &mut Tally) -> Outcome<bool> {
        let renewal = Lifetime::from_now(self.cluster, self.ttl);
        for node in self.nodes(Step::is_held) {
            self.confirm(&node, |part| part.keep_alive())?;
        }
        if self.is_prepared {
            self.prepare()?;
        } else if self.held().any(Step::may_be_over) {
            return Ok(false);
        }
        for step in self.steps.iter_mut().filter(|step| step.is_held()) {
            for row in &mut step.rows {
                row.lifetime = renewal;
            }
            let home = self.cluster.home(step.rows[0].key.number);
            if !Arc::ptr_eq(&home, &step.node) && !std::mem::replace(&mut step.is_counted, true) {
                tally[Count::ConfirmedAfterMove] += 1;
            }
        }
        Ok(true)
    }

    fn prepare(&mut self) -> Outcome {
        self.is_prepared = true;
        for node in self.nodes(Step::is_held) {
            self.confirm(&node, |part| part.prepare(self.granted_by(&node)))?;
        }
        Ok(())
    }

    fn unlock(&mut self, key: Key) -> Outcome {
        let is_meant = |step: &Step| step.key == key && !step.is_rolled_back;
        for node in self.nodes(is_meant) {
            for (number, _) in (0..).zip(&self.steps).filter(|(_, step)| is_meant(step)) {
                self.free(&node, |part| part.rollback(number..number + 1))?;
            }
        }
        for step in self.steps.iter_mut().filter(|step| step.key == key) {
            step.is_rolled_back = true;
        }
        Ok(())
    }

    fn commit(&mut self, tally: &mut Tally) -> bool {
        self.ends.is_committing.store(true, SeqCst);
        let mut has_committed = true;
        if self.id.number().is_multiple_of(2) {
            let rows = self.held().flat_map(|step| &step.rows);
            for node in distinct(rows.map(|row| self.cluster.home(row.key.number))) {
                has_committed &= self.free(&node, |part| part.commit::<Key>([])).is_ok();
            }
        }
        for node in self.nodes(|_| true) {
            let answer = self.free(&node, |part| part.commit(self.granted_by(&node)));
            has_committed &= answer.is_ok();
            match answer {
                Ok(()) | Err(AcquireError::Aborted { .. }) => {}
                Err(AcquireError::Lapsed { .. })
                    if self.may_be_forgotten() || self.may_have_lost_a_lock() => {}
                Err(error) => tally.violate(Violation::EarlyExpiry, format!("a commit: {error}")),
            }
        }
        // A node that has forgotten an abort says `Ok`, unless it is told of a lock from before.
        // One that was rolled back can't be named.
        let may_hide_abort = self
            .steps
            .iter()
            .any(|step| step.is_rolled_back && step.is_due());
        if has_committed {
            let is_live = |&(key, token): &Grant| {
                (0..NODES).any(|node| self.cluster.node(node).validate(key, token).is_ok())
            };
            if let Some((key, token)) = self.steps.iter().filter_map(Step::lock).find(is_live) {
                tally.violate(
                    Violation::Ghost,
                    format!("{key:?}: {token} after its commit"),
                );
            }
            self.next_id();
        }
        has_committed && !may_hide_abort
    }

    fn restart(&mut self) {
        self.end();
    }

    fn end(&mut self) {
        for node in self.nodes(|_| true) {
            // A lock that stays behind makes another worker stuck, or is found at the end.
            let _ = self.free(&node, |part| part.abort());
        }
        self.next_id();
    }

    fn may_have_lost_a_lock(&self) -> bool {
        // Also those that have failed: they may have been granted unseen.
        let mut steps = self.steps.iter().filter(|step| !step.is_rolled_back);
        steps.any(Step::may_be_over) || self.ends.is_aborting.load(SeqCst)
    }

    fn may_be_forgotten(&self) -> bool {
        self.steps.iter().any(Step::is_due)
    }
}

/// Another worker's handle for a transaction: its id, and one of its nodes.
struct Remote {
    node: Arc<Node>,
    id: HolderId,
    ttl: Duration,
    ends: Arc<Ends>,
}

impl Handle for Remote {
    fn keep_alive(&self) {
        drop(self.node.transaction_by_id(self.id, self.ttl).keep_alive());
    }

    fn abort(&self) -> bool {
        self.ends.is_aborting.store(true, SeqCst);
        let answer = self.node.transaction_by_id(self.id, self.ttl).abort().now();
        answer != Some(Err(TransactionError::Ended)) && !self.ends.is_committing.load(SeqCst)
    }
}
