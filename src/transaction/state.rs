//! A transaction without its reference to the engine: how a lock is added, checked and released.
//!
//! A transaction is a list of keys and tokens. Each lock on a key is a lease of its own, which the
//! table grants as it grants any other. So a lock costs what a lease costs.
//!
//! After each grant the transaction checks that it has lost no lock. Otherwise it could write, with
//! a new token, what it has read under a lock that another owner has had since. The check takes
//! constant time, unless the earliest known deadline has passed or there was an intervention
//! (`engine/lease/interventions.rs`).
//!
//! Other threads see only the locks that it has *published* (`queue/transaction.rs`). It publishes
//! them before a wait, and each at its grant once it is *shared*: once other threads may renew or
//! abort it at any time.

use std::collections::HashMap;
use std::time::Duration;

use super::SavepointState;
use super::handler::{lost, moved};
use super::list::{FEW, LockList, LockOfList};
use crate::engine::seam::coordination::RemoteTransaction;
use crate::engine::{Engine, KeyWatch};
use crate::error::TransactionError;
use crate::manager::remote::WaitForAnswer;
use crate::queue::{Acquired, Age, LockName, Releasing, TransactionCore, TransactionPhase};
use crate::sync::{Arc, MODELLED};
use crate::types::{Key, Mode, OwnerId, Tick, Timestamp, Token};

/// Up to so many locks are validated without a [`KeyWatch`].
const UNWATCHED: usize = if MODELLED { 1 } else { FEW };

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct TransactionState {
    pub(super) owner: OwnerId,
    pub(super) ttl: Duration,
    pub(super) locks: LockList,
    /// The name of the key that it asks for, on a manager that keeps names.
    pub(super) name: Vec<u8>,
    /// The slot of its names, on a node whose callers route them.
    pub(super) slot: Option<u32>,
    /// A new lock needs nothing but the check: it is not shared or prepared, and has given up no
    /// wait.
    is_simple: bool,
    /// The version of its owner's interventions before all locks were last found in force.
    validated: u64,
    /// Its owner's count of resumptions, as long as there were none but its own since it began.
    resumptions: u64,
    /// No lock expires before this tick, and neither does the term of one.
    valid_until: Tick,
    /// No lock was granted before this reading of the clock.
    begun: Timestamp,
    pub(super) core: Option<Arc<TransactionCore>>,
    /// The locks before this index are published.
    published: usize,
    pub(super) rare: Option<Box<Rare>>,
}

/// The fields that most transactions never need.
#[derive(Debug, Default)]
pub(super) struct Rare {
    /// On a coordinating node it has all locks, and the list stays empty.
    pub(super) coordinated: Option<Arc<dyn RemoteTransaction>>,
    pub(super) age: Age,
    is_shared: bool,
    pub(super) is_prepared: bool,
    /// The last `prepare` has made its locks durable until then.
    pub(super) durable_until: Timestamp,
    pub(super) has_resumed: bool,
    watch: Option<KeyWatch>,
    /// Those to which it can still return, from the first.
    pub(super) savepoints: Vec<SavepointState>,
    /// The keys of locks that were given a stronger mode since the first of these, and the modes
    /// before.
    pub(super) strengthened: Vec<(Key, Mode)>,
    /// The locks that it could not release, because they had left.
    pub(super) moved: Vec<LockName>,
    /// The wait that it has given up, until it waits again or gets that key.
    pub(super) given_up: Option<GivenUp>,
    /// The number of ranges that it has locked. It may wrap.
    pub(super) ranges: u32,
}

impl Rare {
    /// Not inlined: each call of [`TransactionState::rare`] would have a copy.
    #[inline(never)]
    fn boxed() -> Box<Self> {
        Box::default()
    }
}

/// A wait that was dropped. The next wait for its key gets its position in the queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct GivenUp {
    pub(super) key: Key,
    /// The number of its waiter.
    pub(super) number: u64,
}

impl TransactionState {
    /// Begins a transaction in a state that is new, or whose transaction has ended.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn begin(&mut self, engine: &Engine, owner: OwnerId, ttl: Duration) {
        debug_assert!(self.has_ended(), "the last transaction has left nothing");
        // Each field is named, so that a new one can't keep its old value by mistake.
        let Self {
            owner: own_owner,
            ttl: own_ttl,
            locks,
            name: _,
            slot,
            is_simple,
            validated,
            resumptions,
            valid_until,
            begun,
            core: _,
            published,
            rare: _,
        } = self;
        *own_owner = owner;
        *own_ttl = ttl;
        *slot = None;
        *published = 0;
        *is_simple = true;
        *validated = engine.interventions.counter(owner).version();
        *resumptions = engine.interventions.resumptions(owner);
        *valid_until = engine.time.horizon_tick();
        *begun = engine.time.now();
        locks.reset();
        if engine
            .begins_slowly
            .load(std::sync::atomic::Ordering::Relaxed)
        {
            self.begin_slow(engine);
        }
    }

    #[cold]
    #[inline(never)]
    fn begin_slow(&mut self, engine: &Engine) {
        let Some(coordinator) = engine.coordinator() else {
            self.rare().age.number = Some(engine.queues().take_number());
            return;
        };
        self.rare().coordinated = Some(coordinator.begin(self.owner, self.ttl));
        self.is_simple = false;
    }

    #[inline]
    pub(super) fn coordinated(&self) -> Option<&Arc<dyn RemoteTransaction>> {
        self.rare.as_ref()?.coordinated.as_ref()
    }

    pub(super) fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_with(Rare::boxed)
    }

    #[inline]
    pub(super) fn is_simple(&self) -> bool {
        self.is_simple
    }

    pub(super) fn is_shared(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.is_shared)
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.is_prepared)
    }

    pub(super) fn durable_until(&self) -> Timestamp {
        (self.rare.as_ref()).map_or(Timestamp::ZERO, |rare| rare.durable_until)
    }

    /// Ends the time in which it takes locks and can be wounded, unless it was aborted.
    pub(super) fn prepare(&mut self) -> Result<(), TransactionError> {
        if let Some(core) = &self.core {
            let mut published = core.state.lock();
            if let TransactionPhase::Aborted(by) = published.phase {
                return Err(TransactionError::Aborted { by });
            }
            published.phase = TransactionPhase::Prepared;
        }
        self.set_prepared();
        Ok(())
    }

    pub(super) fn set_prepared(&mut self) {
        self.rare().is_prepared = true;
        self.is_simple = false;
    }

    pub(super) fn set_given_up(&mut self, key: Key, number: u64) {
        self.rare().given_up = Some(GivenUp { key, number });
        self.is_simple = false;
    }

    /// The part that other threads see.
    pub(super) fn core(&mut self, engine: &Engine) -> &Arc<TransactionCore> {
        self.core.get_or_insert_with(|| {
            engine
                .transactions()
                .register(self.owner, self.ttl, self.begun)
        })
    }

    /// Returns the part that other threads see, with all locks published from now on.
    pub(super) fn share(&mut self, engine: &Engine) -> Arc<TransactionCore> {
        self.rare().is_shared = true;
        self.is_simple = false;
        // The next call finds an abort again.
        let _ = self.publish(engine);
        Arc::clone(self.core(engine))
    }

    /// Publishes the locks that are new, unless the transaction was aborted.
    pub(super) fn publish(&mut self, engine: &Engine) -> Result<(), TransactionError> {
        self.publish_and(engine, || ())
    }

    /// Publishes the locks that are new, and runs `before_note` before journals learn of them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn publish_and(
        &mut self,
        engine: &Engine,
        before_note: impl FnOnce(),
    ) -> Result<(), TransactionError> {
        let core = Arc::clone(self.core(engine));
        let mut state = core.state.lock();
        if let TransactionPhase::Aborted(by) = state.phase {
            return Err(TransactionError::Aborted { by });
        }
        for lock in self.locks.from(self.published) {
            state.publish(lock.name());
            state.has_permit |= lock.is_permit();
        }
        drop(state);
        before_note();
        let new = self.locks.from(self.published).map(LockOfList::name);
        engine.transactions().note(&core, new);
        self.published = self.locks.with_holes().len();
        Ok(())
    }

    /// Takes a lock from those that other threads see, before it is released.
    fn unpublish(&self, index: usize) {
        if let Some(core) = &self.core
            && index < self.published
        {
            core.state
                .lock()
                .locks
                .remove(&self.locks.with_holes()[index].key);
        }
    }

    /// Announces to other threads that the lock at that index may get another token at any moment,
    /// or with `None` that it has its last one.
    pub(super) fn announce_upgrade(&self, index: Option<usize>) {
        if let Some(core) = &self.core
            && self.is_shared()
        {
            core.state.lock().upgrading = index.map(|at| self.locks.with_holes()[at].key);
        }
    }

    /// Whether all locks are known to be in force.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_valid(&self, engine: &Engine) -> bool {
        engine
            .interventions
            .counter(self.owner)
            .is_still(self.validated)
            && engine
                .time
                .is_before(engine.time.now_for(self.valid_until), self.valid_until)
            && !engine.is_closed()
    }

    /// Fails if a lock is lost, or the transaction was aborted.
    pub(super) fn check(&mut self, engine: &Engine) -> Result<(), TransactionError> {
        debug_assert!(
            !(self.is_simple && (self.is_shared() || self.is_prepared())),
            "a shared or prepared transaction takes no fast path"
        );
        if self.is_shared() {
            self.publish(engine)?;
        }
        if self.is_valid(engine) {
            return Ok(());
        }
        self.validate(engine)
            .map_err(|lost| self.explain(engine, lost))
    }

    /// Fails if the transaction was aborted or a lock was taken over, or the manager is closed.
    #[inline(never)]
    pub(super) fn check_running(&self, engine: &Engine) -> Result<(), TransactionError> {
        match self.core.as_ref().map(|core| core.state.lock().phase) {
            _ if engine.is_closed() => Err(TransactionError::Closed),
            Some(TransactionPhase::Aborted(by)) => Err(TransactionError::Aborted { by }),
            _ => self.check_not_taken_over(),
        }
    }

    /// Names the cause of a lock's loss, if it is not the lock's own.
    pub(super) fn explain(&self, engine: &Engine, lost: TransactionError) -> TransactionError {
        self.check_running(engine).err().unwrap_or(lost)
    }

    #[cold]
    fn validate(&mut self, engine: &Engine) -> Result<(), TransactionError> {
        if engine.is_closed() {
            return Err(TransactionError::Closed);
        }
        let owner = self.owner;
        if self.locks.len() > UNWATCHED {
            let watch = &mut self.rare().watch;
            watch.get_or_insert_with(|| engine.interventions.watch(owner));
        }
        if let Some(watch) = self.rare.as_ref().and_then(|rare| rare.watch.as_ref()) {
            watch.add(self.locks.from(watch.covered).map(|lock| lock.key));
        }
        let counter = engine.interventions.counter(owner);
        let version = counter.version();
        // After the counter: an import changes it after it has noted a lock as taken over.
        self.check_not_taken_over()?;
        let watch = self.rare.as_mut().and_then(|rare| rare.watch.as_mut());
        let is_idle = counter.is_still(version);
        let of_watch = watch.as_ref().map_or(0, |watch| watch.counter().version());
        let is_in_time = engine.time.is_before(engine.time.now(), self.valid_until);
        let (trusted, mut until) = match &watch {
            Some(watch) if watch.counter().is_still(watch.validated) && is_in_time => {
                (watch.covered, self.valid_until)
            }
            _ => (0, Tick::ENDLESS),
        };
        // After the counter: a horizon that falls later changes it.
        until = until.min(engine.time.horizon_tick());
        for lock in self.locks.from(trusted) {
            until = until.min(engine.transactions().owned_until(lock.key, lock.token)?);
        }
        self.validated = version;
        self.valid_until = until;
        if let Some(watch) = watch {
            watch.validated = of_watch;
            if is_idle {
                watch.covered = self.locks.with_holes().len();
            }
        }
        Ok(())
    }

    /// Adds a lock that was just granted. If this returns false, or the transaction is not simple,
    /// [`add_slow`](Self::add_slow) has to follow.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push_and_check(
        &mut self,
        engine: &Engine,
        lock: LockOfList,
        deadline: Tick,
    ) -> bool {
        self.push(lock, deadline);
        self.is_valid(engine)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(&mut self, lock: LockOfList, deadline: Tick) {
        debug_assert!(self.coordinated().is_none(), "a coordinator has all locks");
        self.locks.push(lock);
        self.valid_until = self.valid_until.min(deadline);
    }

    /// Releases the last lock again if the transaction may not continue.
    #[inline(never)]
    pub(super) fn add_slow(&mut self, engine: &Engine) -> Result<(), TransactionError> {
        let index = self.locks.with_holes().len() - 1;
        let added = self.settle(engine, index);
        if added.is_err() {
            // The caller gets the cause as the error.
            let _ = self.release_from(engine, index);
        }
        added
    }

    /// Records an upgrade of the lock at that index. The lock stays, whatever the result.
    pub(super) fn upgrade(
        &mut self,
        engine: &Engine,
        index: usize,
        mode: Mode,
        acquired: &Acquired,
    ) -> Result<(), TransactionError> {
        let old = *self.locks.at(index);
        debug_assert!(old.token != Token::NONE, "a hole is not upgraded");
        *self.locks.at(index) = LockOfList::new(old.key, old.mode().join(mode), acquired);
        self.locks.at(index).set_resumed(old.is_resumed());
        if let Some(rare) = &mut self.rare
            && !rare.savepoints.is_empty()
        {
            rare.strengthened.push((old.key, old.mode()));
        }
        if let Some(core) = &self.core
            && index < self.published
        {
            let mut state = core.state.lock();
            if let Some(token) = state.locks.get_mut(&old.key) {
                *token = acquired.token;
            }
            drop(state);
            engine
                .transactions()
                .note(core, [(old.key, acquired.token)]);
        }
        self.announce_upgrade(None);
        self.settle(engine, index)
    }

    /// Completes a grant, if the transaction is not simple.
    fn settle(&mut self, engine: &Engine, index: usize) -> Result<(), TransactionError> {
        let (key, token) = self.locks.at(index).name();
        if let Some(rare) = &mut self.rare {
            rare.given_up.take_if(|given_up| given_up.key == key);
        }
        self.check(engine)?;
        self.prevent_waits_for(engine, (key, token))
    }

    /// Applies wait-die or wound-wait to the waiters of a lock that is published.
    pub(super) fn prevent_waits_for(
        &mut self,
        engine: &Engine,
        lock: (Key, Token),
    ) -> Result<(), TransactionError> {
        let age = self.rare.as_ref().and_then(|rare| rare.age.given);
        match (age, &self.core) {
            (Some(age), Some(core)) if engine.detector.prevents() => {
                engine
                    .waits()
                    .prevent_waits_for(core, (age, self.owner), lock);
                self.publish(engine)
            }
            _ => Ok(()),
        }
    }

    /// Called before it reads the locks that it resumes.
    pub(super) fn note_resumption(&mut self, engine: &Engine) {
        let before = engine.interventions.count_resumption(self.owner);
        self.resumptions += u64::from(before == self.resumptions);
    }

    /// Whether another transaction may have resumed one of its locks
    /// (`engine/lease/interventions.rs`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn may_be_resumed(&self, engine: &Engine) -> bool {
        engine.interventions.resumptions(self.owner) != self.resumptions
    }

    /// Releases a lock at the clock reading `now`. Fails unless it was in force.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release(
        &self,
        engine: &Engine,
        lock: &LockOfList,
        now: &mut Timestamp,
    ) -> Result<(), TransactionError> {
        if self.is_taken_over(lock) {
            return Err(lost(lock.key, lock.token));
        }
        let _intervention = self
            .may_be_resumed(engine)
            .then(|| engine.interventions.begin(self.owner, lock.key));
        // A transfer changes the bucket, so the fast path fails after it.
        if lock.handle.queued_code().is_none()
            && engine.release_fast(*now, lock.handle, None, self.valid_until, lock.name())
        {
            return Ok(());
        }
        let is_plain = lock.handle.queued_code().is_some()
            && lock.key.space_of_lock().is_none()
            && engine.leases().is_sure(lock.key, *now)
            && engine
                .queues()
                .release_queued(lock.handle, lock.name(), *now, Releasing::Plain);
        let released = if is_plain {
            Ok(())
        } else {
            engine.transactions().release(lock.key, lock.token)
        };
        *now = engine.time.now();
        released
    }

    /// Releases the lock at that index. One that was not in force stays in the list, so that the
    /// transaction fails.
    pub(super) fn unlock(&mut self, engine: &Engine, index: usize) -> Result<(), TransactionError> {
        if let Err(lost) = self.release_one(engine, index) {
            self.valid_until = Tick::ZERO;
            return Err(self.explain(engine, lost));
        }
        self.forget(index);
        Ok(())
    }

    /// Releases the lock at that index on this node. It stays published if it fails for good.
    fn release_one(&mut self, engine: &Engine, index: usize) -> Result<(), TransactionError> {
        let lock = *self.locks.at(index);
        let _call = self.hold_imports(engine);
        // An import has to find a resumed lock that the guard will keep.
        if !lock.is_resumed() || !engine.transactions().is_exported(lock.name()) {
            self.unpublish(index);
        }
        let released = self.release(engine, &lock, &mut engine.time.now());
        match released {
            Ok(()) => {}
            Err(TransactionError::Moved { .. }) => self.publish_again(index),
            Err(_) => self.publish_lost(index),
        }
        released
    }

    fn publish_again(&self, index: usize) {
        if let Some(core) = &self.core
            && index < self.published
        {
            let lock = self.locks.with_holes()[index].name();
            core.state.lock().publish(lock);
        }
    }

    /// Lets its handle find the lock lost, too. One that was resumed may be live for another
    /// transaction.
    fn publish_lost(&self, index: usize) {
        let lock = self.locks.with_holes()[index];
        if let Some(core) = &self.core
            && lock.is_resumed()
        {
            core.state.lock().taken_over.insert(lock.name());
        } else {
            self.publish_again(index);
        }
    }

    /// Takes the lock at that index out of the list. The others may move.
    pub(super) fn forget(&mut self, index: usize) {
        self.unpublish(index);
        self.locks.remove(index);
        let savepoints = match &mut self.rare {
            Some(rare) => rare.savepoints.as_mut_slice(),
            None => &mut [],
        };
        let points = savepoints.iter_mut().map(|point| &mut point.locks);
        if self.locks.compact(points) {
            self.rewind(0);
            // Their indexes are no longer known, so they are published anew.
            if let Some(core) = &self.core {
                let mut state = core.state.lock();
                state.locks = HashMap::default();
                for lock in self.locks.from(0) {
                    state.publish(lock.name());
                }
                state.has_permit |= self.locks.from(0).any(LockOfList::is_permit);
                self.published = self.locks.with_holes().len();
            }
        }
    }

    /// Releases the locks from that index on. Fails if one is lost here.
    pub(super) fn release_from(
        &mut self,
        engine: &Engine,
        first: usize,
    ) -> Result<(), TransactionError> {
        let _call = self.hold_imports(engine);
        for index in first..self.published {
            if self.locks.at(index).token != Token::NONE {
                self.unpublish(index);
            }
        }
        let (released, moved) = self.release_locks(engine, first);
        if !moved.is_empty() {
            self.rare().moved.extend(moved);
        }
        self.locks.truncate(first);
        self.rewind(first);
        released
    }

    /// Releases the locks from that index on, except those that are `kept`. These become the last
    /// of the list.
    pub(super) fn release_from_but(
        &mut self,
        engine: &Engine,
        first: usize,
        kept: &[LockOfList],
    ) -> Result<(), TransactionError> {
        for lock in kept {
            if let Some(index) = self.locks.index_of(lock.key) {
                self.locks.remove(index);
            }
        }
        let released = self.release_from(engine, first);
        for lock in kept {
            self.push(*lock, Tick::ZERO);
        }
        released
    }

    /// Notes that the locks from that index on are neither published nor watched.
    fn rewind(&mut self, first: usize) {
        self.published = self.published.min(first);
        if let Some(watch) = self.rare.as_mut().and_then(|rare| rare.watch.as_mut()) {
            watch.covered = watch.covered.min(first);
        }
    }

    /// Returns the first error, and the locks that have left.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_locks(
        &self,
        engine: &Engine,
        first: usize,
    ) -> (Result<(), TransactionError>, Vec<LockName>) {
        if engine.is_closed() {
            return (Err(TransactionError::Closed), vec![]);
        }
        let now = engine.time.now();
        let next = self.release_unchanged(engine, first, now);
        if next == self.locks.with_holes().len() {
            return (Ok(()), vec![]);
        }
        self.release_locks_slow(engine, next, now)
    }

    /// Releases the locks from that index on that need only one step each. Returns the index of the
    /// next one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_unchanged(&self, engine: &Engine, first: usize, now: Timestamp) -> usize {
        let locks = self.locks.with_holes()[first..].iter();
        if engine.time.is_before(now, self.valid_until) && !self.may_be_resumed(engine) {
            return first
                + engine.release_unchanged(locks, |lock| (lock.handle, &lock.key, lock.token));
        }
        first
    }

    #[inline(never)]
    fn release_locks_slow(
        &self,
        engine: &Engine,
        first: usize,
        mut now: Timestamp,
    ) -> (Result<(), TransactionError>, Vec<LockName>) {
        let mut released = Ok(());
        let mut moved = vec![];
        let mut index = first;
        while let Some(lock) = self.locks.with_holes().get(index) {
            match (lock.token != Token::NONE).then(|| self.release(engine, lock, &mut now)) {
                None | Some(Ok(())) => {}
                Some(Err(TransactionError::Moved { .. })) => moved.push(lock.name()),
                Some(Err(lost)) => {
                    // `Lost` takes precedence over `AuthorityLost`.
                    if matches!(released, Ok(()) | Err(TransactionError::AuthorityLost)) {
                        released = Err(lost);
                    }
                }
            }
            index = self.release_unchanged(engine, index + 1, now);
        }
        (released, moved)
    }

    /// Whether [`end`](Self::end) has nothing to do.
    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.locks.with_holes().is_empty() && self.core.is_none() && self.rare.is_none()
    }

    /// Ends the transaction, and releases all locks. Fails unless each was in force until now. The
    /// caller blocks for a coordinator, or skips that wait.
    #[inline]
    pub(super) fn end(
        &mut self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<(), TransactionError> {
        debug_assert!(
            !matches!(wait, WaitForAnswer::Yield),
            "a task awaits its coordinator"
        );
        if self.core.is_some() || self.rare.is_some() || engine.is_closed() {
            return self.end_slow(engine, 0, wait);
        }
        let next = self.release_unchanged(engine, 0, engine.time.now());
        if next < self.locks.with_holes().len() {
            return self.end_slow(engine, next, wait);
        }
        self.locks.clear();
        Ok(())
    }

    /// The locks before the index `first` are released.
    #[inline(never)]
    fn end_slow(
        &mut self,
        engine: &Engine,
        first: usize,
        wait: WaitForAnswer,
    ) -> Result<(), TransactionError> {
        if self.coordinated().is_some() {
            return self.end_coordinated(engine, wait);
        }
        let call = self.hold_imports(engine);
        let phase = self
            .core
            .as_ref()
            .map(|core| engine.transactions().end(core));
        let (mut released, left) = match first {
            0 => self.release_locks(engine, 0),
            _ => self.release_locks_slow(engine, first, engine.time.now()),
        };
        drop(call);
        self.core = None;
        self.locks.clear();
        if self.rare.is_some() || !left.is_empty() {
            released = released.and(self.end_rare(engine, &left));
        }
        match phase {
            Some(TransactionPhase::Aborted(by)) => Err(TransactionError::Aborted { by }),
            _ => released,
        }
    }

    /// Drops the rare part. Fails if a lock has `left`, now or before a rollback.
    #[inline(never)]
    fn end_rare(&mut self, engine: &Engine, left: &[LockName]) -> Result<(), TransactionError> {
        let first = left.first().or(self.unreleased().first()).copied();
        if let Some(rare) = self.rare.take()
            && let Some(watch) = &rare.watch
        {
            engine.interventions.unwatch(watch);
        }
        first.map_or(Ok(()), |(key, token)| Err(moved(key, token)))
    }

    /// Releases all locks, and leaves the transaction as new but for its age and its options.
    pub(super) fn restart(&mut self, engine: &Engine) {
        // The caller gives up the work under these locks, in force or not.
        let _ = self.release_from(engine, 0);
        if let Some(core) = &self.core {
            engine.transactions().restart(core);
        }
        let old = std::mem::take(self.rare());
        let number = old
            .age
            .number
            .or_else(|| Some(engine.queues().take_number()));
        *self.rare() = Rare {
            age: Age {
                number,
                was_restarted: true,
                ..old.age
            },
            is_shared: old.is_shared,
            watch: old.watch,
            ..Rare::default()
        };
        self.valid_until = engine.time.horizon_tick();
        self.is_simple = !old.is_shared;
    }
}
