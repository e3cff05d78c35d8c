//! Queries: the holders and waiters of keys, snapshots and events.

use std::collections::VecDeque;

use super::remote::WaitForAnswer;
use super::{Events, LockManager, Lost};
use crate::engine::SeenLease;
#[cfg(feature = "histograms")]
use crate::engine::metrics::Histograms;
use crate::engine::seam::coordination::KeyOp;
use crate::error::{Cycle, ValidateError};
use crate::routing::ShardState;
use crate::snapshot::{Holder, KeySnapshot, WaitEdge};
use crate::types::{FencingToken, Key, Loss, Tick, ToKey, Token};

/// # Who holds a key
impl LockManager {
    /// Returns the live lease of `key`, if there is one. Of several leases, returns the one that
    /// lasts longest.
    ///
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node blocks for the node of the
    /// key. A task calls [`holder_async`](Self::holder_async) there.
    ///
    /// # Errors
    ///
    /// Fails if this manager can't know the answer. One without a node or a
    /// [reservation](crate::Builder::reservation) never fails.
    ///
    /// - [`Unanswered`](ValidateError::Unanswered) if the node of the key has not answered.
    /// - [`NotServed`](ValidateError::NotServed) as for
    ///   [`Node::local_holder`](crate::Node::local_holder).
    /// - [`AuthorityLost`](ValidateError::AuthorityLost) while the manager has no authority, since
    ///   another one may have granted the key.
    pub fn holder(&self, key: impl ToKey) -> Result<Option<Holder>, ValidateError> {
        if !self.engine.time.is_distributed() {
            return Ok(self.longest_holder(self.key(&key)));
        }
        match self.ask(KeyOp::Holder, &key, None, WaitForAnswer::Block) {
            Some(asked) => Ok(asked.holders_now()?.pop()),
            None => self.query(&key, || self.longest_holder(self.key(&key))),
        }
    }

    #[inline(never)]
    pub(crate) fn longest_holder(&self, key: Key) -> Option<Holder> {
        let engine = &*self.engine;
        let any = engine.name(key, Token::NONE);
        loop {
            let now = engine.time.now();
            let seen = match engine.live_fast(any.key, any.hash, now) {
                Some(found) => SeenLease::plain(found),
                None => self
                    .all_live(any.key)
                    .into_iter()
                    .max_by_key(|seen| seen.contents.deadline)?,
            };
            if let Some(holder) = self.still_live(seen) {
                return Some(self.capped(holder));
            }
        }
    }

    /// Returns the live leases of `key`, in the order of their tokens.
    ///
    /// # Errors
    ///
    /// Those of [`holder`](Self::holder).
    pub fn holders(&self, key: impl ToKey) -> Result<Vec<Holder>, ValidateError> {
        match self.ask(KeyOp::Holders, &key, None, WaitForAnswer::Block) {
            Some(asked) => asked.holders_now(),
            None => self.query(&key, || self.all_holders(self.key(&key))),
        }
    }

    pub(crate) fn all_holders(&self, key: Key) -> Vec<Holder> {
        'again: loop {
            let mut holders = vec![];
            for seen in self.all_live(key) {
                match self.still_live(seen) {
                    Some(holder) => holders.push(holder),
                    // If one is over, others may have come since.
                    None => continue 'again,
                }
            }
            return holders.into_iter().map(|own| self.capped(own)).collect();
        }
    }

    /// Returns a future that resolves when the lease with that token is over.
    ///
    /// Like [`Lease::lost`](crate::Lease::lost), for leases with a guard elsewhere, or without one.
    /// If the lease was over before this call, the result is [`Over`](crate::Loss::Over). On a node
    /// that does not have the key's shard, it is [`Moved`](crate::Loss::Moved).
    ///
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node follows the lease on any node
    /// instead. If that does not answer at first, or until the last known deadline, the result is
    /// [`Unwatched`](crate::Loss::Unwatched). The watch goes on for 30 s after each call, so that a
    /// caller that polls gets the answer too.
    pub fn lost(&self, key: impl ToKey, token: FencingToken) -> Lost {
        let engine = &*self.engine;
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        if let Some(lock) = self.in_space(name.key, token) {
            return lock.lost().by_token();
        }
        let _pin = engine.shards().pin(name.key, &key);
        if engine.coordinator().is_some()
            && let Some(lost) = self.lost_anywhere(self.named(&key), token)
        {
            return lost;
        }
        if engine
            .shards()
            .check(name.key)
            .is_err_and(|refusal| refusal.state == ShardState::Closed)
        {
            return Lost::after(Loss::Moved);
        }
        Lost::new(engine.queues().signal(&name, Tick::ENDLESS))
            .of(engine)
            .by_token()
    }
}

/// # Lists, events and histograms
///
/// On a node these cover only the keys that it serves, and so none on a client. `Node::inspect`
/// lists those of all nodes.
impl LockManager {
    /// Returns an iterator over the live leases, in no particular order.
    ///
    /// To list the waiters too, call [`snapshot`](Self::snapshot).
    ///
    /// A lease that is live from the first call of `next` to the last is returned exactly once. A
    /// lease that starts or ends meanwhile may or may not be returned.
    ///
    /// Holds no lock between two calls of `next`. Takes time in the number of buckets.
    pub fn iter(&self) -> impl Iterator<Item = Holder> + '_ {
        let bits = self.engine.scan().class_bits();
        let mut class = 0;
        let mut ready = VecDeque::new();
        std::iter::from_fn(move || {
            while ready.is_empty() && class <= 1 << bits {
                // Before the scan: a lease may be renewed after it, so a later reading can't show
                // that it is over.
                let now = self.engine.time.now();
                let found = match class >> bits {
                    0 => self.engine.scan().collect(class, bits),
                    _ => self.engine.spaces().all_live(),
                };
                class += 1;
                ready.extend(found.into_iter().filter_map(|seen| self.live(seen, now)));
            }
            ready.pop_front()
        })
    }

    /// Returns all keys that are held or waited for, with their holders and waiters, sorted by key.
    /// Like PostgreSQL's `pg_locks`.
    ///
    /// Each key is consistent in itself, but different keys are seen at different moments. Takes
    /// one lock at a time, and time in the number of buckets, queues and leases. Names, and the
    /// ages of leases without options, are only known with
    /// [`introspection`](crate::Builder::introspection).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::builder().introspection(true).build()?;
    /// let ttl = Duration::from_secs(10);
    /// let _held = locks.try_acquire("a key with a long name", 1, ttl)?;
    /// let keys = locks.snapshot();
    /// assert_eq!(keys[0].name.as_deref(), Some("a key with a long name"));
    /// assert_eq!(keys[0].holders.len(), 1);
    /// print!("{}", keys[0]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn snapshot(&self) -> Vec<KeySnapshot> {
        self.engine.scan().snapshot()
    }

    /// Subscribes to the events of all leases, with a buffer for `capacity` events.
    ///
    /// A subscriber that is too slow loses the oldest events, and receives their number as
    /// [`Missed`](crate::Missed). It slows down no other thread.
    ///
    /// The events of one key arrive in the order in which they happened. Operations that are under
    /// way in other threads during this call may be missing. Expiries are reported when the driver
    /// thread reclaims the leases, or a call of [`advance`](Self::advance) does.
    ///
    /// With a subscriber, no operation of the manager takes the fast path: a grant and its release
    /// take locks.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{EventKind, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let mut events = locks.events(100);
    /// drop(locks.try_acquire("a", 1, Duration::from_secs(10))?);
    /// let kinds: Vec<_> = std::iter::from_fn(|| events.try_next())
    ///     .map(|event| event.map(|event| event.kind))
    ///     .collect();
    /// let expected = [EventKind::Granted, EventKind::Released, EventKind::Reclaimed];
    /// assert_eq!(kinds, expected.map(Ok));
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn events(&self, capacity: usize) -> Events {
        Events::new(self.engine.subscribe(capacity), self.engine.weak_share())
    }

    /// Returns the leases that have expired since the last call, with
    /// [`keep_expired`](crate::Builder::keep_expired).
    ///
    /// Each lease is returned once, in the order in which the manager has noticed their ends: by
    /// the driver thread or [`advance`](Self::advance), or by another caller that has asked for the
    /// key. A lease that was released, revoked or [replaced](Self::replace) is not among them,
    /// except perhaps one that was released in the very moment of its deadline. Nor is one that a
    /// node has exported. They take memory until they are taken, so call this from time to time.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, ManualClock};
    ///
    /// let clock = ManualClock::new();
    /// let builder = LockManager::builder().clock(clock.clone()).driver(false);
    /// let locks = builder.keep_expired(true).build()?;
    /// let token = locks.try_acquire("a", 1, Duration::from_secs(10))?.detach();
    /// clock.advance(Duration::from_secs(10));
    /// locks.advance();
    /// let expired = locks.take_expired();
    /// assert_eq!((expired.len(), expired[0].token), (1, token));
    /// assert!(locks.take_expired().is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn take_expired(&self) -> Vec<Holder> {
        let describe = |lease: SeenLease| {
            let end = self.engine.time.start_of(lease.contents.deadline);
            Holder::of(&self.engine, lease, end)
        };
        self.engine.leases().take_expired().map(describe).collect()
    }

    /// Returns how long leases were held and acquisitions waited so far. Needs the feature
    /// `histograms`.
    #[cfg(feature = "histograms")]
    #[must_use]
    pub fn histograms(&self) -> Histograms {
        self.engine.metrics.histograms()
    }
}

/// # Waits and deadlocks
impl LockManager {
    /// Returns how many acquisitions wait in the queues of this manager at the moment.
    ///
    /// The requests of a coordinator wait on the nodes of their keys, and count there.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.engine.queues().waiting()
    }

    /// Returns the last 16 deadlocks that were found, the oldest first.
    ///
    /// Deadlocks among [transactions](crate::Transaction) are always found, others with
    /// [`deadlock_detection`](crate::Builder::deadlock_detection). Two holders of one key whose
    /// upgrades exclude each other are found without it.
    #[must_use]
    pub fn deadlocks(&self) -> Vec<Cycle> {
        self.engine.detector.last()
    }

    /// Returns which owner waits for which: the edges of the wait-for graph, for a deadlock
    /// detector that sees several managers.
    ///
    /// Each waiter has an edge to the owner of each lease that excludes it, and to the waiter right
    /// before it. They come in the order of the waiters' places. The keys are read one after
    /// the other, so a cycle is certain only if a second call has its edges again, with the same
    /// [`number`](WaitEdge::number)s. Takes time in the number of edges.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Mode, OwnerId};
    ///
    /// let (locks, ttl) = (LockManager::new(), Duration::from_secs(10));
    /// let _held = locks.try_acquire("row", 1, ttl)?;
    /// std::thread::scope(|scope| {
    ///     let waiter = scope.spawn(|| locks.transaction(2, ttl).lock("row", Mode::Shared).wait());
    ///     let mut edges = std::iter::repeat_with(|| locks.waits_for().pop()).flatten();
    ///     let edge = edges.next().expect("it waits");
    ///     assert_eq!((edge.waiter, edge.waits_for), (OwnerId(2), OwnerId(1)));
    ///     // Say that another node has an edge from 1 to 2.
    ///     assert!(locks.fail_waiter(edge.key, edge.number));
    ///     assert!(matches!(waiter.join(), Ok(Err(AcquireError::Deadlock { .. }))));
    /// });
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[must_use]
    pub fn waits_for(&self) -> Vec<WaitEdge> {
        self.engine.waits().edges()
    }

    /// Fails the wait of an [edge](Self::waits_for) with
    /// [`Deadlock`](crate::AcquireError::Deadlock), given the edge's `key` and `number`.
    ///
    /// Returns `false` if that wait is over. So an old edge never fails a later wait of the same
    /// owner.
    #[expect(clippy::must_use_candidate, reason = "it is called for its effect")]
    pub fn fail_waiter(&self, key: Key, number: u64) -> bool {
        self.engine.waits().fail_waiter(key, number)
    }
}

impl LockManager {
    /// The live leases of a key of any kind, in the order of their tokens.
    #[inline(never)]
    fn all_live(&self, key: Key) -> Vec<SeenLease> {
        let engine = &*self.engine;
        match engine.spaces().of(key) {
            Some(space) => engine.spaces().holders(&space, key).unwrap_or_default(),
            None => engine.leases().all_live(key, engine.time.now()),
        }
    }
}
