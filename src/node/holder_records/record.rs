//! The record of one holder in one shard.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use foldhash::fast::RandomState;

use crate::checkpoint::Bounds;
use crate::engine::Engine;
use crate::engine::ticks::nanos;
use crate::node::ended_transactions::fingerprint;
use crate::node::released_locks::Released;
use crate::node::stored_record::RecordRole;
use crate::queue::{Acquired, LockName, Published, Steps, TransactionCore, Undone, Waiter};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle, HeldName};
use crate::types::{Key, Mode, Nanos, SharedSort, Tick, Timestamp, Token};

/// A record with more locks has an index.
const FEW: usize = 16;

/// A lock that was granted, and that the transaction has not given up. It may be lost.
#[derive(Clone, Debug)]
pub(super) struct RecordLock {
    pub(super) key: Key,
    pub(super) token: Token,
    /// Where the lease was last seen.
    pub(super) handle: Handle,
    /// It lasts until that tick, unless its cell has changed.
    pub(super) deadline: Tick,
    pub(super) granted: GrantTime,
    /// The identities of the requests that it has answered, in the order of their steps. A lock of
    /// a guard has none.
    pub(super) steps: Steps,
    /// The bytes of a key that needs them to be routed. The table drops them with the lease.
    pub(super) name: Option<Arc<[u8]>>,
    /// Its coordinator has told that name for operators. No routing needs it.
    pub(super) is_name_told: bool,
    /// The journal's image may list it.
    pub(super) is_shipped: bool,
    /// The image has got it by itself, as a plain lease. So a commit's end can stand for its
    /// release.
    pub(super) is_shipped_alone: bool,
    /// Lets the table's note of its loss be routed.
    pub(super) pin: Option<HeldName>,
    pub(super) rare: Option<Box<RareLock>>,
}

/// When a lock was granted, for operators.
#[derive(Clone, Copy, Debug)]
pub(super) enum GrantTime {
    Unknown,
    /// On this node, with that deadline. So the grant needs no reading of the clock.
    Until(Tick),
    /// At that time of day.
    At(Nanos),
}

#[derive(Clone, Debug, Default)]
pub(super) struct RareLock {
    /// Its tokens from before upgrades, in their order.
    pub(super) earlier: Vec<Token>,
    /// For a lock in a space: the span of the shards that may have a piece of it.
    pub(super) extent: Option<Span>,
    /// For one that was lost before it arrived: the smallest span that had it.
    pub(super) home: Option<Span>,
}

impl RecordLock {
    #[inline]
    pub(super) fn new(key: Key, granted: &Acquired, steps: Steps) -> Self {
        Self {
            key,
            token: granted.token,
            handle: granted.handle,
            deadline: granted.deadline,
            granted: GrantTime::Until(granted.deadline),
            steps,
            name: None,
            is_name_told: false,
            is_shipped: false,
            is_shipped_alone: false,
            pin: None,
            rare: None,
        }
    }

    /// One that was granted elsewhere. It is found by its token, and any image may have it.
    pub(super) fn adopted(engine: &Engine, name: LockName, mut steps: Steps) -> Self {
        let (key, token) = name;
        steps.order_by_key(|step| step.0);
        let granted = Acquired {
            handle: Handle::queued(Mode::Exclusive.code(), FIRST_HOLD),
            token,
            deadline: Tick::ZERO,
        };
        let mut lock = Self::new(key, &granted, steps);
        lock.is_shipped = true;
        lock.granted = GrantTime::Unknown;
        if engine.spaces().of(key).is_some() {
            lock.rare().extent = engine.span_of(name);
        } else {
            lock.name = engine.node().routes.name_of(key);
        }
        lock
    }

    #[inline]
    pub(super) fn id(&self) -> LockName {
        (self.key, self.token)
    }

    pub(super) fn rare(&mut self) -> &mut RareLock {
        self.rare.get_or_insert_default()
    }

    /// Gives it a higher token.
    pub(super) fn upgrade(&mut self, token: Token) {
        let old = std::mem::replace(&mut self.token, token);
        self.rare().earlier.push(old);
    }

    #[inline]
    pub(super) fn earlier(&self) -> &[Token] {
        self.rare.as_ref().map_or(&[], |rare| &rare.earlier)
    }

    #[inline]
    pub(super) fn extent(&self) -> Option<&Span> {
        self.rare.as_ref()?.extent.as_ref()
    }

    /// Whether it is in force, and unchanged in its cell. If not, it may be in force all the same.
    #[inline]
    pub(super) fn is_in_place(&self, engine: &Engine, now: Timestamp) -> bool {
        self.handle.queued_code().is_none()
            && engine.time.is_before(now, self.deadline)
            && engine.is_unchanged(self.handle, self.key, self.token, self.deadline)
    }

    /// The bytes of a key that needs them to be routed.
    #[inline]
    pub(super) fn routing_name(&self) -> Option<&Arc<[u8]>> {
        self.name.as_ref().filter(|_| !self.is_name_told)
    }

    /// The name that only operators need.
    #[inline]
    pub(super) fn told_name(&self) -> Option<&Arc<[u8]>> {
        self.name.as_ref().filter(|_| self.is_name_told)
    }

    /// Keeps the name that a request has told, if it has none.
    #[inline]
    pub(super) fn note_told(&mut self, told: Option<&Arc<[u8]>>) {
        if let Some(told) = told.filter(|_| self.name.is_none()) {
            self.name = Some(Arc::clone(told));
            self.is_name_told = true;
        }
    }

    /// Copies its name from the table, before its shard splits or leaves.
    pub(super) fn keep_name(&mut self, engine: &Engine) {
        if self.name.is_none() && self.extent().is_none() {
            self.name = engine.node().routes.name_of(self.key);
        }
    }

    /// Its name under each token that it has had, from the first.
    #[inline]
    pub(super) fn names(&self) -> impl Iterator<Item = LockName> {
        let tokens = self.earlier().iter().chain([&self.token]);
        tokens.map(|&token| (self.key, token))
    }

    /// The mode that the steps need which were not rolled back.
    pub(super) fn standing_mode(&self, undone: &Undone) -> Option<Mode> {
        debug_assert!(
            self.steps.is_sorted_by_key(|step| step.0),
            "the steps of a lock are in order"
        );
        let standing = self
            .steps
            .iter()
            .filter(|(step, _)| !undone.contains(*step));
        standing.map(|(_, mode)| *mode).reduce(Mode::join)
    }

    pub(super) fn is_rolled_back(&self, undone: &Undone) -> bool {
        !self.steps.is_empty() && self.standing_mode(undone).is_none()
    }

    /// The smallest span that has all of it. `None` if it is lost, and its position forgotten.
    pub(super) fn span(&self, engine: &Engine) -> Option<Span> {
        let routes = engine.node().routes;
        match self.extent().or_else(|| self.rare.as_ref()?.home.as_ref()) {
            Some(extent) if extent.is_empty() => Some(routes.routing.span_at(extent.start())),
            Some(extent) => Some(extent.clone()),
            None if self.key.space_of_lock().is_some() && self.deadline == Tick::ZERO => None,
            None => routes.at(self.key, self.name.as_deref(), |at| {
                routes.routing.span_at(at)
            }),
        }
    }
}

/// A request that waits. It is not exported or shipped.
#[derive(Debug)]
pub(super) struct RecordWait {
    pub(super) waiter: Arc<Waiter>,
    pub(super) step: (u64, Mode),
    /// The smallest span that has the lock.
    pub(super) span: Span,
    /// As in a [`RecordLock`].
    pub(super) name: Option<Arc<[u8]>>,
    /// The name that only operators need.
    pub(super) told: Option<Arc<[u8]>>,
}

/// The state of a record's holder (`resting.rs`).
#[derive(Clone, Debug)]
pub(super) enum RecordCore {
    /// All records of the holder share it.
    Active(Arc<TransactionCore>),
    AtRest {
        /// In nanoseconds.
        ttl: NonZeroU64,
        kept_until: Tick,
    },
}

impl RecordCore {
    #[inline]
    pub(super) fn at_rest(ttl: Duration, kept_until: Tick) -> Self {
        let ttl = NonZeroU64::new(nanos(ttl).0).unwrap_or(NonZeroU64::MIN);
        Self::AtRest { ttl, kept_until }
    }

    #[inline]
    pub(super) fn ttl(&self) -> Duration {
        match self {
            Self::Active(core) => core.ttl,
            Self::AtRest { ttl, .. } => Duration::from_nanos(ttl.get()),
        }
    }

    /// It is there during each call of the holder, and while that waits.
    #[inline]
    pub(super) fn active(&self) -> Option<&Arc<TransactionCore>> {
        match self {
            Self::Active(core) => Some(core),
            Self::AtRest { .. } => None,
        }
    }

    /// Reads its state, or the one that it would have if it were active.
    pub(super) fn read<R>(&self, read: impl FnOnce(&Published) -> R) -> R {
        match *self {
            Self::Active(ref core) => read(&core.state.lock()),
            Self::AtRest { kept_until, .. } => read(&Published {
                kept_until,
                ..Published::default()
            }),
        }
    }
}

/// See the head of `holder_records.rs`.
#[derive(Debug)]
pub(super) struct HolderRecord {
    pub(super) core: RecordCore,
    pub(super) role: RecordRole,
    locks: RecordLocks,
    /// The journal has yet to get a heartbeat that has made all locks last until this tick, or 0.
    pub(super) prolonged: Tick,
    /// The journal has yet to get that, or a change of the core.
    pub(super) is_changed: bool,
    rare: Option<Box<RareRecordState>>,
}

/// Most records have one lock, which takes no allocation.
#[derive(Debug)]
enum RecordLocks {
    One(RecordLock),
    Many(Vec<RecordLock>),
}

impl RecordLocks {
    fn take(&mut self) -> Vec<RecordLock> {
        match std::mem::replace(self, Self::Many(vec![])) {
            Self::Many(all) => all,
            Self::One(only) => {
                let mut all = Vec::with_capacity(FEW);
                all.push(only);
                all
            }
        }
    }

    fn swap_remove(&mut self, at: usize) -> RecordLock {
        let mut all = self.take();
        let lock = all.swap_remove(at);
        if !all.is_empty() {
            *self = Self::Many(all);
        }
        lock
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, lock: RecordLock) {
        match self {
            Self::Many(all) if all.is_empty() => *self = Self::One(lock),
            Self::Many(all) => all.push(lock),
            Self::One(_) => {
                let mut all = self.take();
                all.push(lock);
                *self = Self::Many(all);
            }
        }
    }
}

impl std::ops::Deref for RecordLocks {
    type Target = [RecordLock];

    #[inline]
    fn deref(&self) -> &[RecordLock] {
        match self {
            Self::One(only) => std::slice::from_ref(only),
            Self::Many(all) => all,
        }
    }
}

impl std::ops::DerefMut for RecordLocks {
    #[inline]
    fn deref_mut(&mut self) -> &mut [RecordLock] {
        match self {
            Self::One(only) => std::slice::from_mut(only),
            Self::Many(all) => all,
        }
    }
}

#[derive(Debug, Default)]
struct RareRecordState {
    index: Option<RecordLockIndex>,
    /// The locks that it has given up while they were in force.
    released: Released,
    waiting: Option<Arc<RecordWait>>,
}

#[derive(Debug, Default)]
struct RecordLockIndex {
    by_key: HashMap<Key, usize, RandomState>,
    /// Some of the keys may have been given up.
    by_step: BTreeSet<(u64, Key)>,
}

impl RecordLockIndex {
    fn add(&mut self, at: usize, lock: &RecordLock) {
        self.by_key.insert(lock.key, at);
        let steps = lock.steps.iter();
        self.by_step.extend(steps.map(|step| (step.0, lock.key)));
    }
}

impl HolderRecord {
    #[inline]
    pub(super) fn new(core: RecordCore) -> Self {
        Self {
            core,
            role: RecordRole::Transaction,
            locks: RecordLocks::Many(vec![]),
            prolonged: Tick::ZERO,
            is_changed: false,
            rare: None,
        }
    }

    #[inline]
    pub(super) fn locks(&self) -> &[RecordLock] {
        &self.locks
    }

    /// Whether it has few locks, has given up none, and has never waited.
    #[inline]
    pub(super) fn is_simple(&self) -> bool {
        self.rare.is_none()
    }

    /// Whether it has no lock, and no request that waits.
    pub(super) fn is_idle(&self) -> bool {
        self.locks.is_empty() && self.waiting().is_none()
    }

    /// For changes of anything but keys and steps.
    #[inline]
    pub(super) fn locks_mut(&mut self) -> &mut [RecordLock] {
        &mut self.locks
    }

    #[inline]
    fn index(&mut self) -> Option<&mut RecordLockIndex> {
        self.rare.as_mut()?.index.as_mut()
    }

    #[inline]
    fn position(&self, key: Key) -> Option<usize> {
        if let Some(index) = self.rare.as_ref().and_then(|rare| rare.index.as_ref()) {
            debug_assert_eq!(
                index.by_key.len(),
                self.locks.len(),
                "the index has each lock"
            );
            return index.by_key.get(&key).copied();
        }
        debug_assert!(self.locks.len() <= FEW, "many locks have an index");
        self.locks.iter().position(|lock| lock.key == key)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get(&self, key: Key) -> Option<&RecordLock> {
        Some(&self.locks[self.position(key)?])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut RecordLock> {
        let at = self.position(key)?;
        Some(&mut self.locks[at])
    }

    /// Adds a lock on a key that has none.
    #[inline(never)]
    pub(super) fn insert(&mut self, lock: RecordLock) -> &mut RecordLock {
        self.insert_fast(lock)
    }

    /// The inlined form of [`insert`](Self::insert).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn insert_fast(&mut self, lock: RecordLock) -> &mut RecordLock {
        debug_assert!(self.get(lock.key).is_none(), "one lock for each key");
        let at = self.locks.len();

        self.locks.push(lock);
        if at >= FEW || self.rare.is_some() {
            self.add_to_index(at);
        }
        &mut self.locks[at]
    }

    #[cold]
    fn add_to_index(&mut self, at: usize) {
        let index = &mut self.rare.get_or_insert_default().index;
        match index {
            Some(index) => index.add(at, &self.locks[at]),
            None if at >= FEW => {
                let index = index.insert(RecordLockIndex::default());
                for (at, lock) in self.locks.iter().enumerate() {
                    index.add(at, lock);
                }
            }
            None => {}
        }
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<RecordLock> {
        let at = self.position(key)?;
        let lock = self.locks.swap_remove(at);
        debug_assert_eq!(lock.key, key, "the index follows each move of a lock");
        let moved = self.locks.get(at).map(|moved| moved.key);
        if let Some(index) = self.index() {
            index.by_key.remove(&key);
            if let Some(moved) = moved {
                index.by_key.insert(moved, at);
            }
            for &(step, _) in &lock.steps {
                index.by_step.remove(&(step, key));
            }
        }
        Some(lock)
    }

    /// Notes that the lock has answered this request. False if it had before.
    pub(super) fn add_step(&mut self, key: Key, step: (u64, Mode)) -> bool {
        debug_assert!(self.get(key).is_some(), "only a lock answers a request");
        if self.has_step(key, step) {
            return false;
        }
        if let Some(lock) = self.get_mut(key) {
            let at = lock.steps.partition_point(|known| known.0 <= step.0);
            lock.steps.insert(at, step);
        }
        if let Some(index) = self.index() {
            index.by_step.insert((step.0, key));
        }
        true
    }

    /// Forgets the steps of a lock that were rolled back. Their late requests are refused anyway.
    pub(super) fn drop_steps(&mut self, key: Key, undone: &Undone) {
        let Some(lock) = self.get_mut(key) else {
            return;
        };
        let steps = std::mem::take(&mut lock.steps).into_iter();
        let (dropped, standing): (Steps, Steps) = steps.partition(|step| undone.contains(step.0));
        lock.steps = standing;
        if let Some(index) = self.index() {
            for (step, _) in dropped {
                index.by_step.remove(&(step, key));
            }
        }
    }

    pub(super) fn has_step(&self, key: Key, step: (u64, Mode)) -> bool {
        let steps = self.get(key).map_or(&[][..], |lock| &lock.steps);
        let later = &steps[steps.partition_point(|known| known.0 < step.0)..];
        let mut same = later.iter().take_while(|known| known.0 == step.0);
        same.any(|known| *known == step)
    }

    /// The keys that were asked for at these steps, in the order of their tokens.
    pub(super) fn keys_at(&self, steps: &Range<u64>) -> Vec<Key> {
        let mut locks: Vec<_> = match self.rare.as_ref().and_then(|rare| rare.index.as_ref()) {
            Some(index) => {
                let later = index.by_step.range((steps.start, Key::from_raw(0))..);
                let asked = later.take_while(|asked| asked.0 < steps.end);
                asked.filter_map(|asked| self.get(asked.1)).collect()
            }
            None => self
                .locks
                .iter()
                .filter(|lock| lock.steps.iter().any(|step| steps.contains(&step.0)))
                .collect(),
        };
        locks.order_by_key(|lock| (lock.token, lock.key));
        locks.dedup_by_key(|lock| lock.key);
        locks.into_iter().map(|lock| lock.key).collect()
    }

    pub(super) fn released(&self) -> impl Iterator<Item = (u64, &[Bounds])> {
        self.rare.iter().flat_map(|rare| rare.released.iter())
    }

    /// Whether it has facts or a receipt, or has given up a lock or a step.
    pub(super) fn has_past(&self) -> bool {
        self.role.has_decisions()
            || self.released().next().is_some()
            || self.core.read(|state| !state.undone.is_empty())
    }

    pub(super) fn has_released(&self, lock: LockName) -> bool {
        self.rest_of(lock).is_some()
    }

    /// `None` unless it has released that lock.
    pub(super) fn rest_of(&self, lock: LockName) -> Option<&[Bounds]> {
        self.rare.as_ref()?.released.rest_of(fingerprint(lock))
    }

    /// Notes the release of the lock with that fingerprint.
    #[inline(never)]
    pub(super) fn add_note(&mut self, lock: u64, rest: &[Bounds]) {
        self.rare.get_or_insert_default().released.add(lock, rest);
    }

    /// Notes the release of a lock, under each token that it has had.
    pub(super) fn add_released(&mut self, lock: &RecordLock, rest: &[Bounds]) {
        for name in lock.names() {
            self.add_note(fingerprint(name), rest);
        }
    }

    /// Its lock with that token, or the upgrade of it. An export has the earlier tokens among the
    /// released ones.
    pub(super) fn find(&self, named: LockName) -> Option<&RecordLock> {
        let (key, token) = named;
        self.get(key).filter(|lock| {
            lock.names().any(|own| own == named) || lock.token > token && self.has_released(named)
        })
    }

    #[inline]
    pub(super) fn waiting(&self) -> Option<&Arc<RecordWait>> {
        self.rare.as_ref()?.waiting.as_ref()
    }

    pub(super) fn set_waiting(&mut self, waiting: Option<Arc<RecordWait>>) {
        if waiting.is_some() || self.rare.is_some() {
            self.rare.get_or_insert_default().waiting = waiting;
        }
    }

    /// Adds the part of the same transaction's record that is in the span. A lock whose position is
    /// forgotten is lost, and counts for each part.
    pub(super) fn absorb(&mut self, engine: &Engine, other: &Self, span: &Span) {
        for lock in other.locks() {
            if lock.span(engine).is_some_and(|own| !own.overlaps(span)) {
                continue;
            }
            // Two shards have the same range, or the same lost lock.
            if self.get(lock.key).is_none_or(|own| own.token < lock.token) {
                self.remove(lock.key);
                self.insert(lock.clone());
            }
        }
        for (lock, rest) in other.released() {
            self.add_note(lock, rest);
        }
        if let Some(waiting) = other.waiting().filter(|own| own.span.overlaps(span)) {
            self.set_waiting(Some(Arc::clone(waiting)));
        }
        self.role.join(&other.role);
        self.is_changed |= other.is_changed;
    }
}
