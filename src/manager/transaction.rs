//! Transactions: leases that are taken one by one, and released together.
//!
//! A transaction is a list of guards. Each lock is a lease of its own, which the table grants as it
//! grants any other. So a lock costs what a lease costs.
//!
//! After each grant the transaction checks that it has lost no lock. Otherwise it could write, with a new token, what
//! it has read under a lock that another owner has had since. The check takes constant time, unless the earliest known
//! deadline has passed or there was an intervention (`engine/lease/interventions.rs`).

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;

use super::space::{Claims, OwnClaim};
use super::upgrade::Upgrading;
use crate::engine::block_on::block_on;
use crate::engine::{Engine, InterventionCounter, Interventions, KeyWatch};
use crate::error::{AcquireError, RenewError, TransactionError};
use crate::manager::engine_ref::EngineRef;
use crate::manager::{Acquire, Lease, LockManager};
use crate::queue::{PlainRequest, Work};
use crate::sync::{Arc, MODELLED};
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp, ToKey};

/// More locks than this have an index. Fewer are searched one by one, if a key may be among them.
const FEW: usize = 128;
/// Up to so many locks are validated without a [`KeyWatch`].
const UNWATCHED: usize = if MODELLED { 1 } else { FEW };
/// Room for so many locks is made at first. Common allocators keep blocks of up to 1 KiB at hand.
const FIRST: usize = 1_024 / size_of::<Lock<'_>>();
/// As documented. (The atomics of models are larger.)
#[cfg(all(target_pointer_width = "64", not(any(tenure_loom, tenure_shuttle))))]
const _: () = assert!(size_of::<Lock<'_>>() == 96);

impl LockManager {
    /// Begins a transaction of `owner`: locks that are taken one by one, and released together.
    ///
    /// Each lock lasts for `ttl` from its grant, unless the transaction is
    /// [kept alive](Transaction::keep_alive). Use another owner id for each transaction: locks of
    /// one owner in two transactions exclude each other too, but one that waits for the other fails
    /// with `Deadlock`.
    ///
    /// A lock that closes a deadlock among transactions fails with
    /// [`Deadlock`](AcquireError::Deadlock), also without
    /// [`deadlock_detection`](crate::Builder::deadlock_detection). Chains of up to 64 owners are
    /// followed, or more if that option says so; waits for permits are not. That option also finds
    /// deadlocks with acquisitions outside of transactions.
    /// [`deadlock_victim`](crate::Builder::deadlock_victim) sets which transaction gives way.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut transfer = locks.transaction(1, Duration::from_secs(10));
    /// transfer.lock("accounts", Mode::IntentionExclusive).wait()?;
    /// let from = transfer.lock("accounts/alice", Mode::Exclusive).wait()?;
    /// let to = transfer.lock("accounts/bob", Mode::Exclusive).wait()?;
    /// // ... write both rows, each with its token ...
    /// # let _ = (from, to);
    /// transfer.commit()?;
    /// assert!(locks.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transaction(&self, owner: impl Into<OwnerId>, ttl: Duration) -> Transaction<'_> {
        let owner = owner.into();
        let interventions = self.engine.interventions.counter(owner.0);
        Transaction {
            engine: EngineRef::Borrowed(&self.engine),
            owner,
            ttl,
            begun: self.engine.queues().transaction_number(),
            interventions,
            registry: &self.engine.interventions,
            watch: None,
            validated: interventions.version(),
            valid_until: u64::MAX,
            extended: AtomicBool::new(false),
            locks: Vec::new(),
            seen: KeyFilter::default(),
            index: None,
            claims: Vec::new(),
            strengthened: Vec::new(),
            savepoints: Vec::new(),
            slot: None,
            moved: Vec::new(),
        }
    }
}

/// Locks that are taken one by one and released together, made by
/// [`LockManager::transaction`](crate::LockManager::transaction).
///
/// This is two-phase locking: take a lock on whatever the transaction reads or writes, and release
/// all of them at the end, with [`commit`](Self::commit) or by a drop. A key that is locked again
/// gets the weakest [mode](Mode) that covers both requests.
///
/// Each lock has a fencing token. Pass it along with every write to that key, to a resource that
/// rejects old tokens ([`Fenced`](crate::Fenced)): the transaction may have been paused for longer
/// than its TTL.
///
/// A lock is *lost* if it expires, or is revoked, replaced, transferred or released by its token.
/// Every further lock then fails with [`Lapsed`](AcquireError::Lapsed), and `keep_alive` and `commit`
/// with [`Lost`](TransactionError::Lost). Begin again, or [roll back](Self::rollback_to) to a
/// savepoint from before that lock was taken.
///
/// On a [`Node`](crate::Node), these calls fail with `Moved` while the shard of a lock is frozen or has left. They work
/// again if it thaws. Otherwise release the [`tokens`](Self::tokens) on the nodes that serve them, and begin again.
///
/// # Cost
///
/// A lock costs as much as a lease, so it takes no mutex while the key is free or can be shared.
/// The transaction keeps 96 bytes for each, and finds a key among more than 128 by an index.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager, Mode};
///
/// let locks = LockManager::new();
/// let ttl = Duration::from_secs(10);
/// let mut one = locks.transaction(1, ttl);
/// let read = one.try_lock("a", Mode::Shared)?;
/// let mut two = locks.transaction(2, ttl);
/// two.try_lock("a", Mode::Shared)?;
/// assert!(matches!(one.try_lock("a", Mode::Exclusive), Err(AcquireError::Held { .. })));
/// drop(two);
/// assert!(one.try_lock("a", Mode::Exclusive)? > read);
/// # Ok::<(), AcquireError>(())
/// ```
#[must_use = "dropping a transaction releases its locks"]
pub struct Transaction<'m> {
    engine: EngineRef<'m>,
    owner: OwnerId,
    ttl: Duration,
    /// Its place in the order of age.
    begun: u64,
    interventions: &'m InterventionCounter,
    /// Where a large transaction registers its `watch`.
    registry: &'m Interventions,
    watch: Option<KeyWatch<'m>>,
    /// The version of `interventions` before all locks were last found in force.
    validated: u64,
    /// No lock expires before this clock reading.
    valid_until: u64,
    /// The manager may have records of its locks (`engine/authority/extensions.rs`).
    extended: AtomicBool,
    /// In the order in which they were taken.
    locks: Vec<Lock<'m>>,
    /// The keys in `locks`, and maybe others.
    seen: KeyFilter,
    /// The places of the keys in `locks`, if there are many.
    index: Option<HashMap<Key, usize, RandomState>>,
    /// The ranges that the transaction has locked or waits for.
    claims: Vec<OwnClaim>,
    /// The places of locks that were given a stronger mode, and the modes before.
    strengthened: Vec<(usize, Mode)>,
    /// Those to which it can still return, from the first.
    savepoints: Vec<Savepoint>,
    /// The slot of its names, on a node whose callers route them.
    slot: Option<u32>,
    /// The locks that a rollback could not release, because their shards were not open.
    moved: Vec<(Key, FencingToken)>,
}

/// A set of keys that errs on one side: it has all that were added, and some others. Most keys of a transaction are
/// locked once, and need not be searched for among the others.
#[derive(Default)]
struct KeyFilter([u64; 8]);

impl KeyFilter {
    fn place(key: Key) -> (usize, u64) {
        let raw = key.as_raw();
        let mixed = (raw as u64 ^ (raw >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 55;
        ((mixed >> 6) as usize, 1 << (mixed & 63))
    }

    fn add(&mut self, key: Key) {
        let (word, bit) = Self::place(key);
        self.0[word] |= bit;
    }

    fn may_have(&self, key: Key) -> bool {
        let (word, bit) = Self::place(key);
        self.0[word] & bit != 0
    }
}

/// One key of a transaction.
struct Lock<'m> {
    lease: Lease<'m>,
    mode: Mode,
}

/// A point in a transaction, made by [`Transaction::savepoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint {
    point: Point,
    /// Tells it from all others in the process.
    number: u64,
}

/// The length of the lists of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) locks: usize,
    strengthened: usize,
}

impl<'m> Transaction<'m> {
    pub(crate) fn in_slot(mut self, slot: Option<u32>) -> Self {
        self.slot = slot;
        self
    }

    #[inline(always)]
    fn key_of(&self, named: &impl ToKey) -> Key {
        Key::of_name(named, self.slot, &self.engine.get().seed)
    }

    /// Returns the owner of the transaction and of its locks.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.owner
    }

    /// Returns the number of leases that the transaction has: one for each key, position and range,
    /// and another one for a position that had to wait for a range.
    #[must_use]
    pub fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns `true` if the transaction has locked no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Returns the fencing token of the lock on `key`, if the transaction has one.
    ///
    /// A lock that gets a stronger mode gets a new token, too.
    #[must_use]
    pub fn token(&self, key: impl ToKey) -> Option<FencingToken> {
        let at = self.place_of(self.key_of(&key))?;
        Some(self.locks[at].lease.token())
    }

    /// Returns the key and the fencing token of each lock, in the order in which they were taken.
    ///
    /// On a node they are followed by the locks that a rollback could not release, because their shards had left.
    pub fn tokens(&self) -> impl Iterator<Item = (Key, FencingToken)> {
        let locks = self.locks.iter();
        let held = locks.map(|it| (it.lease.key(), it.lease.token()));
        held.chain(self.moved.iter().copied())
    }

    /// Locks `key` now, or returns why that is not possible. Never waits.
    ///
    /// Returns the fencing token of the lock.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::try_acquire`](crate::LockManager::try_acquire), and
    /// [`Lapsed`](AcquireError::Lapsed) if the transaction has lost any of its locks:
    /// begin the transaction again. Otherwise its other locks stay.
    #[inline]
    pub fn try_lock(&mut self, key: impl ToKey, mode: Mode) -> Result<FencingToken, AcquireError> {
        let engine = self.engine.get();
        let raw = self.key_of(&key);
        let name = engine.shards().name_of(raw, &key);
        self.try_lock_key(raw, name, mode)
    }

    fn try_lock_key(
        &mut self,
        key: Key,
        name: Option<Arc<str>>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        if let Some(at) = self.place_of(key) {
            return self.try_again(at, mode);
        }
        let mut acquire = self.acquire(key, mode);
        if name.is_some() {
            acquire = acquire.in_transaction(self.work(), name);
        }
        match acquire.try_now() {
            Ok(lease) => self.add(lease, mode),
            Err(error) => self.check().and(Err(error)),
        }
    }

    /// The same for a key that the transaction has locked already.
    fn try_again(&mut self, at: usize, mode: Mode) -> Result<FencingToken, AcquireError> {
        self.check()?;
        let lock = &mut self.locks[at];
        let token = lock.lease.token();
        if lock.mode.covers(mode) {
            return Ok(token);
        }
        let upgraded = Upgrading::new(mode, self.ttl, None).try_now(&mut lock.lease);
        self.note_upgrade(at, token);
        self.check()
            .and(upgraded)
            .map(|()| self.locks[at].lease.token())
    }

    /// Fails if a lock is lost.
    #[inline]
    pub(super) fn check(&mut self) -> Result<(), AcquireError> {
        if self.interventions.is_still(self.validated)
            && self.engine.get().time.now() < self.valid_until
        {
            return Ok(());
        }
        self.check_slow()
    }

    #[cold]
    fn check_slow(&mut self) -> Result<(), AcquireError> {
        let time = &self.engine.get().time;
        if self.locks.len() > UNWATCHED && self.watch.is_none() {
            self.watch = Some(self.registry.watch(self.owner.0));
        }
        if let Some(watch) = &self.watch {
            watch.add(
                self.locks[watch.covered..]
                    .iter()
                    .map(|lock| lock.lease.key()),
            );
        }
        let version = self.interventions.version();
        let is_idle = self.interventions.is_still(version);
        let of_watch = self
            .watch
            .as_ref()
            .map_or(0, |watch| watch.counter().version());
        let (trusted, mut until) = match &self.watch {
            Some(watch)
                if watch.counter().is_still(watch.validated) && time.now() < self.valid_until =>
            {
                (watch.covered, self.valid_until)
            }
            _ => (0, u64::MAX),
        };
        for Lock { lease, .. } in &self.locks[trusted..] {
            // A frozen lease is only a copy: the lock may have ended on another node. So the gate comes first.
            if self.engine.get().shards().refusal(lease.key()).is_some() {
                let token = lease.token();
                return Err(AcquireError::Moved { token });
            }
            let tick = lease.owned_until().ok_or_else(|| lapsed(lease))?;
            until = until.min(time.start_of(tick.min(time.last_tick())).as_nanos());
        }
        (self.validated, self.valid_until) = (version, until);
        if let Some(watch) = &mut self.watch {
            watch.validated = of_watch;
            if is_idle {
                watch.covered = self.locks.len();
            }
        }
        Ok(())
    }

    /// Whether an intervention has taken that lock. Its lease may go on for another owner, and must be left alone.
    fn is_taken(&self, lease: &Lease<'_>) -> bool {
        !self.interventions.is_still(self.validated) && lease.owned_until().is_none()
    }

    /// Makes a lock last for the TTL from now, and returns its deadline.
    fn renew(&self, lease: &Lease<'_>) -> Result<Timestamp, TransactionError> {
        let lost = || lost(self.engine.get(), lease.key(), lease.token());
        if self.is_taken(lease) {
            return Err(lost());
        }
        let deadline = lease.renew(self.ttl).map_err(|error| match error {
            RenewError::AuthorityLost if lease.is_live() => TransactionError::AuthorityLost,
            RenewError::OutOfMemory => TransactionError::OutOfMemory,
            RenewError::NotServed { .. } => TransactionError::Moved {
                key: lease.key(),
                token: lease.token(),
            },
            _ => lost(),
        })?;
        self.extend(lease);
        Ok(deadline)
    }

    /// Makes a lock that was just granted or renewed last for the whole TTL, even if a term is shorter.
    #[inline]
    fn extend(&self, lease: &Lease<'_>) {
        if self.engine.get().time.has_limit() && !self.is_taken(lease) && lease.extend(self.ttl) {
            self.extended.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    fn cancel_extension(&self, key: Key, token: FencingToken) {
        if self.extended.load(Ordering::Relaxed) {
            let engine = self.engine.get();
            engine
                .authority()
                .cancel_extension(&engine.name(key, token.get()));
        }
    }

    /// Waits until `key` can be locked in that mode, and locks it.
    ///
    /// Returns a [`TransactionLock`]: `.await` it, or block with [`TransactionLock::wait`]. It
    /// resolves to the fencing token of the lock. Waiting locks are granted in the order of their
    /// arrival; a transaction that has locked the key already comes before the others.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::acquire`](crate::LockManager::acquire), and
    /// [`Lapsed`](AcquireError::Lapsed) if the transaction has lost any of its locks:
    /// begin the transaction again. Otherwise its other locks stay. After
    /// [`Deadlock`](AcquireError::Deadlock), drop the transaction and begin it again, so that the
    /// others can go on.
    pub fn lock(&mut self, key: impl ToKey, mode: Mode) -> TransactionLock<'_, 'm> {
        let engine = self.engine.get();
        let raw = self.key_of(&key);
        if let Some(at) = self.place_of(raw) {
            return self.lock_again(at, mode);
        }
        let name = engine.shards().name_of(raw, &key);
        let acquire = self.acquire(raw, mode).in_transaction(self.work(), name);
        TransactionLock {
            step: Step::Acquire(acquire),
            mode,
            transaction: self,
            polled: false,
        }
    }

    /// Makes every lock last for the TTL from now at least, and returns the time at which the first
    /// of them ends.
    ///
    /// Call it about three times in a TTL. Costs one compare-and-swap for each lock.
    ///
    /// No deadline is beyond the term of a [reservation](crate::reservation). The manager then extends
    /// the locks with each renewal of the term, until the TTL is reached. Each such lock takes a mutex.
    ///
    /// # Errors
    ///
    /// [`TransactionError::Lost`] if a lock is over. The others stay until the transaction is
    /// dropped, but their writes may rest on what another owner has changed since: begin again.
    /// [`TransactionError::AuthorityLost`] and [`TransactionError::OutOfMemory`] if a lock can't be
    /// prolonged at the moment. It then lasts until its deadline.
    pub fn keep_alive(&self) -> Result<Option<Timestamp>, TransactionError> {
        let (mut first, mut kept) = (None, Ok(()));
        for lock in &self.locks {
            match self.renew(&lock.lease) {
                Ok(deadline) => first = first.into_iter().chain([deadline]).min(),
                Err(_) if matches!(kept, Err(TransactionError::Lost { .. })) => {}
                Err(error) => kept = Err(error),
            }
        }
        kept.map(|()| first)
    }

    /// Returns the time at which the first lock ends, unless the transaction is
    /// [kept alive](Self::keep_alive). `None` if it has none.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        self.locks.iter().map(|lock| lock.lease.deadline()).min()
    }

    /// Marks a point to which the transaction can return with [`rollback_to`](Self::rollback_to).
    #[must_use]
    pub fn savepoint(&mut self) -> Savepoint {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let point = self.point();
        if let Some(last) = self.savepoints.last().filter(|last| last.point == point) {
            return *last;
        }
        let savepoint = Savepoint {
            point,
            number: NEXT.fetch_add(1, Ordering::Relaxed),
        };
        self.savepoints.push(savepoint);
        savepoint
    }

    pub(super) fn point(&self) -> Point {
        Point {
            locks: self.locks.len(),
            strengthened: self.strengthened.len(),
        }
    }

    /// Releases the locks that were taken after a savepoint, and gives those that got a stronger
    /// mode after it their old one.
    ///
    /// The savepoint stays valid. One that was made after it has no effect any more, and one of
    /// another transaction never has. A permit that was made exclusive stays exclusive.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut transaction = locks.transaction(1, Duration::from_secs(10));
    /// transaction.try_lock("a", Mode::Shared)?;
    /// let before = transaction.savepoint();
    /// transaction.try_lock("a", Mode::Exclusive)?;
    /// transaction.try_lock("b", Mode::Exclusive)?;
    /// transaction.rollback_to(before);
    /// assert_eq!(locks.holder("a").map(|holder| holder.mode), Some(Mode::Shared));
    /// assert_eq!(locks.holder("b"), None);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn rollback_to(&mut self, savepoint: Savepoint) {
        let place = self.savepoints.iter().rposition(|it| *it == savepoint);
        if let Some(at) = place {
            self.savepoints.truncate(at + 1);
            self.return_to(savepoint.point);
        }
    }

    pub(super) fn return_to(&mut self, point: Point) {
        while self.strengthened.len() > point.strengthened
            && let Some((at, mode)) = self.strengthened.pop()
        {
            if self.is_taken(&self.locks[at].lease) {
                continue;
            }
            let lock = &mut self.locks[at];
            // An error says that the lock is over, which is as good.
            if !matches!(mode, Mode::Permit { .. }) && lock.lease.weaken(mode).is_ok() {
                lock.mode = mode;
            }
        }
        self.claims.retain(|claim| claim.at < point.locks);
        if let Some(index) = &mut self.index {
            for lock in self.locks.iter().skip(point.locks) {
                index.remove(&lock.lease.key());
            }
        }
        // The caller gives up the work under these locks, in force or not.
        let _ = self.release_from(point.locks);
    }

    /// Releases all locks, and returns whether each of them was in force until now.
    ///
    /// Dropping the transaction releases them too, but does not return that.
    ///
    /// # Errors
    ///
    /// [`TransactionError::Lost`] if a lock was over before. What was read or written under it may
    /// be out of date: undo it, and begin again. A fenced resource has rejected such writes if
    /// another owner was faster. On a node, [`TransactionError::Moved`] if no lock is known to be lost, but the shard
    /// of one is not open. The error names only one such lock: copy [`tokens`](Self::tokens) before the call.
    pub fn commit(mut self) -> Result<(), TransactionError> {
        self.release_all()?;
        match self.moved.first() {
            Some(&(key, token)) => Err(TransactionError::Moved { key, token }),
            None => Ok(()),
        }
    }

    fn release_all(&mut self) -> Result<(), TransactionError> {
        self.claims.clear();
        self.release_from(0)
    }

    /// Releases the locks from that place on. Fails if one is lost; those that have moved are noted.
    fn release_from(&mut self, first: usize) -> Result<(), TransactionError> {
        if self.locks.len() <= first {
            return Ok(());
        }
        let mut now = self.engine.get().time.now();
        let mut released = Ok(());
        for at in first..self.locks.len() {
            let lease = &mut self.locks[at].lease;
            let (key, token) = (lease.key(), lease.token());
            if !lease.release_if_owned(&mut now) {
                released = released.and(self.note_unreleased(key, token));
            }
            self.cancel_extension(key, token);
        }
        self.locks.truncate(first);
        if let Some(watch) = &mut self.watch {
            watch.covered = watch.covered.min(first);
        }
        released
    }

    #[cold]
    fn note_unreleased(&mut self, key: Key, token: FencingToken) -> Result<(), TransactionError> {
        match lost(self.engine.get(), key, token) {
            TransactionError::Moved { .. } => self.moved.push((key, token)),
            lost => return Err(lost),
        }
        Ok(())
    }

    pub(super) fn engine_ref(&self) -> &EngineRef<'m> {
        &self.engine
    }

    pub(super) fn own_claim(&mut self, claim: OwnClaim) {
        self.claims.push(claim);
    }

    pub(super) fn owns_claim(&self, claims: &Arc<Claims>, number: u64) -> bool {
        let mut own = self.claims.iter();
        own.any(|claim| claim.is(claims, number))
    }

    /// The mode and the token of the lock on that key.
    pub(super) fn lock_of(&self, key: Key) -> Option<(Mode, FencingToken)> {
        let lock = &self.locks[self.place_of(key)?];
        Some((lock.mode, lock.lease.token()))
    }

    /// The keys that were locked at that point, with their modes then.
    pub(super) fn locks_at(&self, point: Point) -> impl Iterator<Item = (Key, Mode)> {
        let since = &self.strengthened[point.strengthened..];
        let locks = self.locks[..point.locks].iter().enumerate();
        locks.map(move |(at, lock)| {
            let stronger = since.iter().find(|change| change.0 == at);
            (
                lock.lease.key(),
                stronger.map_or(lock.mode, |change| change.1),
            )
        })
    }

    /// Makes one lock last for the TTL from now, unless any lock is lost.
    pub(super) fn renew_lock(&mut self, key: Key) -> Result<(), AcquireError> {
        self.check()?;
        let lock = self.place_of(key).map(|at| &self.locks[at].lease);
        let renewed = lock.and_then(|lease| self.renew(lease).ok());
        let token = lock.map_or(FencingToken::MIN, Lease::token);
        renewed.map(drop).ok_or(AcquireError::Lapsed { token })
    }

    /// Waits for a key that is not to be a lock of the transaction.
    pub(super) fn waits(&self, key: Key, mode: Mode) -> Acquire<'m> {
        self.acquire(key, mode).in_transaction(self.work(), None)
    }

    /// What deadlock detection has to know.
    fn work(&self) -> Work {
        Work {
            begun: self.begun,
            locks: self.locks.len(),
        }
    }

    pub(super) fn acquire(&self, key: Key, mode: Mode) -> Acquire<'m> {
        let plain = PlainRequest {
            key,
            owner: self.owner.0,
            ttl: self.ttl,
            at_least: 0,
        };
        Acquire::new(self.engine.clone(), plain, None).mode(mode)
    }

    fn lock_again(&mut self, at: usize, mode: Mode) -> TransactionLock<'_, 'm> {
        TransactionLock {
            step: Step::Upgrade(at, Upgrading::new(mode, self.ttl, Some(self.work()))),
            mode,
            transaction: self,
            polled: false,
        }
    }

    fn place_of(&self, key: Key) -> Option<usize> {
        if !self.seen.may_have(key) {
            return None;
        }
        match &self.index {
            Some(index) => index.get(&key).copied(),
            None => self.locks.iter().position(|it| it.lease.key() == key),
        }
    }

    /// Adds a lock that was just granted, or releases it if a lock is lost.
    fn add(&mut self, lease: Lease<'m>, mode: Mode) -> Result<FencingToken, AcquireError> {
        let before = self.point();
        let (key, token) = (lease.key(), lease.token());
        let at = self.locks.len();
        if at == 0 {
            self.locks.reserve(FIRST);
        }
        self.extend(&lease);
        let deadline = self.engine.get().time.start_of(lease.known_deadline());
        self.valid_until = self.valid_until.min(deadline.as_nanos());
        self.seen.add(key);
        self.locks.push(Lock { lease, mode });
        if let Some(index) = &mut self.index {
            index.insert(key, at);
        } else if at == FEW {
            let locks = self.locks.iter().enumerate();
            let index = locks.map(|(at, lock)| (lock.lease.key(), at)).collect();
            self.index = Some(index);
        }
        self.check()
            .map(|()| token)
            .inspect_err(|_| self.return_to(before))
    }

    /// Takes notice of the mode and the token that an upgrade has left.
    fn note_upgrade(&mut self, at: usize, old: FencingToken) {
        let lease = &self.locks[at].lease;
        if lease.token() != old {
            self.cancel_extension(lease.key(), old);
            self.extend(lease);
        }
        let lock = &mut self.locks[at];
        let mode = lock.lease.mode();
        if mode != lock.mode {
            self.strengthened.push((at, lock.mode));
            lock.mode = mode;
        }
    }
}

/// Why a lock is not there any more.
#[cold]
fn lost(engine: &Engine, key: Key, token: FencingToken) -> TransactionError {
    match engine.shards().refusal(key) {
        Some(_) => TransactionError::Moved { key, token },
        None => TransactionError::Lost { key, token },
    }
}

/// The same, for a call that asks for another lock.
#[cold]
fn lapsed(lease: &Lease<'_>) -> AcquireError {
    let token = lease.token();
    match lost(lease.engine_ref().get(), lease.key(), token) {
        TransactionError::Moved { .. } => AcquireError::Moved { token },
        _ => AcquireError::Lapsed { token },
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        // The caller does not ask whether the locks were in force.
        let _ = self.release_all();
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("owner", &self.owner)
            .field("ttl", &self.ttl)
            .field("locks", &self.locks.len())
            .finish_non_exhaustive()
    }
}

/// A pending lock of a transaction, made by [`Transaction::lock`]: a future that resolves to the
/// lock's fencing token.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then gives up its place in the queue, and keeps the
/// locks that it has.
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct TransactionLock<'t, 'm> {
    transaction: &'t mut Transaction<'m>,
    mode: Mode,
    step: Step<'m>,
    polled: bool,
}

enum Step<'m> {
    Acquire(Acquire<'m>),
    /// The transaction has locked the key already, at that place.
    Upgrade(usize, Upgrading),
    Done,
}

impl TransactionLock<'_, '_> {
    /// Blocks the thread until the key is locked.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock`].
    pub fn wait(self) -> Result<FencingToken, AcquireError> {
        self.block(None)
    }

    /// Blocks the thread until the key is locked, for `timeout` of real time at most.
    ///
    /// With a `timeout` of zero the call tries once, and never waits.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(self, deadline: Option<Instant>) -> Result<FencingToken, AcquireError> {
        let engine = self.transaction.engine.clone();
        let answer = block_on(self, deadline, Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }
}

impl Future for TransactionLock<'_, '_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        // Not during the wait: a lock may have been granted by then that the transaction does not know yet.
        if !std::mem::replace(&mut this.polled, true)
            && let Err(lapsed) = this.transaction.check()
        {
            this.step = Step::Done;
            return Poll::Ready(Err(lapsed));
        }
        let answer = match &mut this.step {
            Step::Acquire(acquire) => match Pin::new(acquire).poll(context) {
                Poll::Ready(Ok(lease)) => this.transaction.add(lease, this.mode),
                Poll::Ready(Err(error)) => Err(error),
                Poll::Pending => return Poll::Pending,
            },
            Step::Upgrade(at, upgrading) => {
                let at = *at;
                let lease = &mut this.transaction.locks[at].lease;
                let old = lease.token();
                match upgrading.poll(lease, context) {
                    Poll::Ready(upgraded) => {
                        let token = lease.token();
                        this.transaction.note_upgrade(at, old);
                        upgraded
                            .and_then(|()| this.transaction.check())
                            .map(|()| token)
                    }
                    Poll::Pending => return Poll::Pending,
                }
            }
            Step::Done => return Poll::Pending,
        };
        this.step = Step::Done;
        Poll::Ready(answer)
    }
}

impl Drop for TransactionLock<'_, '_> {
    fn drop(&mut self) {
        if let Step::Upgrade(at, upgrading) = &mut self.step {
            let lease = &mut self.transaction.locks[*at].lease;
            let old = lease.token();
            upgrading.leave(lease);
            self.transaction.note_upgrade(*at, old);
        }
    }
}

impl fmt::Debug for TransactionLock<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionLock")
            .field("transaction", &self.transaction)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}
