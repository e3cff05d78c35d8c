//! Several locks of a transaction in one request.
//!
//! The keys are taken in the order of their identities, in up to three steps. Each goes on where
//! the one before has stopped:
//!
//! 1. The free keys are granted together.
//! 2. Keys that need no wait are locked one by one.
//! 3. A boxed future waits for the others. Only this step may make a lock stronger, so only it
//!    needs a savepoint.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::list::LockOfList;
use super::request::{LockRequest, Target};
use super::savepoint::Permits;
use super::state::TransactionState;
use super::{Savepoint, Transaction};
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{self, Patience};
use crate::error::AcquireError;
use crate::manager::acquire_all::Names;
use crate::manager::coordinated::{self, as_timeout};
use crate::manager::engine_ref::EngineRef;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::queue::PlainRequest;
use crate::sync::spare::{Spare, SpareList};
use crate::table::Given;
use crate::types::{FencingToken, Key, Mode, ToKey, Token, sort_by_key};

type Answer = Result<Vec<FencingToken>, AcquireError>;

thread_local!(static SPARE: Spare<WantedLock> = const { Spare::new() });

#[derive(Clone, Copy)]
struct WantedLock {
    key: Key,
    mode: Mode,
    /// The index of its token in the answer.
    position: usize,
}

/// The locks of a request.
enum RequestedLocks {
    Local(LocalLocks),
    Coordinated(Box<Result<Vec<(coordination::CoordinatedTarget, Mode)>, AcquireError>>),
}

struct LocalLocks {
    /// Sorted by key. All entries of one key have the mode that covers them.
    wanted: Vec<WantedLock>,
    names: Names,
    /// The length of the transaction's list before the first step.
    first: usize,
    /// The number of the first entries that steps 1 and 2 have locked. Each has added one lock.
    locked: usize,
}

impl LocalLocks {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new<K: ToKey>(
        engine: &Engine,
        state: &TransactionState,
        locks: impl Iterator<Item = (K, Mode)>,
    ) -> Self {
        let mut wanted = SPARE.take_list();
        let mut names = Names::default();
        let mut add = |named: &K, mode| {
            let key = Key::of_name(named, state.slot, &engine.seed);
            let position = wanted.len();
            wanted.push(WantedLock {
                key,
                mode,
                position,
            });
            key
        };
        if engine.shards().wants_names() {
            for (named, mode) in locks {
                names.add(engine, add(&named, mode), &named);
            }
            names.sort();
        } else {
            for (named, mode) in locks {
                add(&named, mode);
            }
        }
        if !sort_by_key(&mut wanted, |wanted| wanted.key) {
            join_modes(&mut wanted);
        }
        Self {
            wanted,
            names,
            first: state.locks.with_holes().len(),
            locked: 0,
        }
    }

    /// Steps 1 and 2. `None` if keys are left for step 3. With an answer, it frees its lists.
    #[inline(never)]
    fn lock_now(&mut self, engine: &Engine, state: &mut TransactionState) -> Option<Answer> {
        let answer = match self.lock_without_wait(engine, state) {
            Ok(()) if self.locked < self.wanted.len() => return None,
            Ok(()) => {
                let new = &state.locks.with_holes()[self.first..];
                Ok(self.tokens(new.iter().map(|lock| lock.token)))
            }
            Err(error) => {
                // The caller gets the cause as the error.
                let _ = state.release_from(engine, self.first);
                Err(error)
            }
        };
        SPARE.keep(std::mem::take(&mut self.wanted));
        self.names.free();
        Some(answer)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_without_wait(
        &mut self,
        engine: &Engine,
        state: &mut TransactionState,
    ) -> Result<(), AcquireError> {
        if state.is_simple() {
            self.locked = state.lock_free(engine, &self.wanted);
            if self.first > 0 && self.locked > 0 && !state.is_valid(engine) {
                state.check(engine)?;
            }
        } else if state.rare().given_up.is_some() {
            // Step 3 uses its turn.
            return Ok(());
        }
        while let Some(&WantedLock { key, mode, .. }) = self.wanted.get(self.locked)
            && let Some(answer) = LockRequest::new(engine, state, key, mode, None).answer_plain()
        {
            answer?;
            self.locked += 1;
        }
        Ok(())
    }

    /// Brings tokens from the order of the keys into that of the caller.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn tokens(&self, sorted: impl Iterator<Item = Token>) -> Vec<FencingToken> {
        let mut tokens = vec![FencingToken::MIN; self.wanted.len()];
        for (wanted, token) in self.wanted.iter().zip(sorted) {
            tokens[wanted.position] = FencingToken::granted(token);
        }
        tokens
    }
}

/// Gives all entries of a key the weakest mode that covers them.
#[cold]
fn join_modes(sorted: &mut [WantedLock]) {
    for same in sorted.chunk_by_mut(|one, other| one.key == other.key) {
        let others = same[1..].iter().map(|wanted| wanted.mode);
        let mode = others.fold(same[0].mode, Mode::join);
        for wanted in same {
            wanted.mode = mode;
        }
    }
}

impl TransactionState {
    /// Step 1: returns the number of the new locks. The transaction is simple, and the caller
    /// checks it afterwards. If it had a lock on a free key, it has lost that, which the check
    /// detects.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_free(&mut self, engine: &Engine, wanted: &[WantedLock]) -> usize {
        let before = self.locks.with_holes().len();
        let plain = PlainRequest {
            key: Key::from_raw(0),
            owner: self.owner,
            ttl: self.ttl,
            at_least: Token::NONE,
        };
        let keys = (wanted.iter().map(|wanted| (wanted.key, wanted.mode)))
            // The locks of spaces are in no bucket.
            .take_while(|(key, _)| key.space_of_lock().is_none());
        engine.grant_while_free(
            &plain,
            keys,
            #[inline(always)]
            |key, mode, acquired| {
                self.push(LockOfList::new(key, mode, acquired), acquired.deadline);
            },
        );
        self.locks.with_holes().len() - before
    }
}

/// Step 3. Its drop takes the new locks of all steps back, unless it has succeeded.
struct LockAllAttempt<'t, 'm> {
    transaction: &'t mut Transaction<'m>,
    locks: LocalLocks,
    before: Option<Savepoint>,
    /// The number of savepoints that the caller has made.
    savepoints: usize,
}

impl<'t, 'm> LockAllAttempt<'t, 'm> {
    fn new(transaction: &'t mut Transaction<'m>, locks: LocalLocks) -> Self {
        Self {
            savepoints: transaction.state.rare().savepoints.len(),
            before: Some(transaction.savepoint()),
            transaction,
            locks,
        }
    }

    async fn lock_rest(mut self, tries: Option<WaitForAnswer>) -> Answer {
        let Transaction { engine, state } = &mut *self.transaction;
        let wanted = &self.locks.wanted;
        // The last slice has given up its earlier keys too, so its turn counts for each of them.
        let given_up = state.rare().given_up;
        let turn = given_up
            .filter(|last| tries.is_none() && wanted.iter().any(|wanted| wanted.key == last.key));
        let mut rest = &wanted[self.locks.locked..];
        while let Some(&WantedLock { key, mode, .. }) = rest.first() {
            rest = &rest[rest.partition_point(|wanted| wanted.key == key)..];
            if let Some(turn) = turn {
                state.set_given_up(key, turn.number);
            }
            let name = self.locks.names.of(key).map(Target::Named);
            let mut request = LockRequest::new(engine.get(), state, key, mode, name);
            match (request.answer_plain(), tries) {
                (Some(answer), _) => answer,
                (None, None) => poll_fn(|context| request.poll(context)).await,
                (None, Some(WaitForAnswer::Yield)) => request.try_async().await,
                (None, Some(_)) => request.answer_now_slow(),
            }?;
        }
        self.before = None;
        if turn.is_some() {
            state.rare().given_up = None;
        }
        let token_of =
            |wanted: &WantedLock| state.locks.token_of(wanted.key).expect("it is locked");
        Ok(self.locks.tokens(wanted.iter().map(token_of)))
    }
}

impl Drop for LockAllAttempt<'_, '_> {
    fn drop(&mut self) {
        if let Some(before) = self.before {
            self.transaction.roll_back(before, Permits::Return);
            let Transaction { engine, state } = &mut *self.transaction;
            // The caller has never had these locks, in force or not.
            let _ = state.release_from(engine.get(), self.locks.first);
        }
        let rare = self.transaction.state.rare();
        rare.savepoints.truncate(self.savepoints);
        SPARE.keep(std::mem::take(&mut self.locks.wanted));
    }
}

/// # Locking several keys
impl<'m> Transaction<'m> {
    /// Waits until all keys can be locked in their modes, and locks them.
    ///
    /// Returns a [`LockAll`]: `.await` it, or block with [`LockAll::wait`]. It resolves to the
    /// fencing tokens, in the order of the `locks`. A key may be named twice.
    ///
    /// All such requests wait for their keys in one order. So transactions that take all their
    /// locks in this way never deadlock. A [coordinating](crate::node::NodeBuilder::coordinating)
    /// node sends one message to each node, unless a key is held.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock). The transaction then has the locks that it had before.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut transfer = locks.transaction(1, Duration::from_secs(10));
    /// let tokens = transfer.lock_all([("rates", Mode::Shared), ("bob", Mode::Exclusive)]).wait()?;
    /// assert_eq!(transfer.token("bob"), Some(tokens[1]));
    /// transfer.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lock_all<K: ToKey>(
        &mut self,
        locks: impl IntoIterator<Item = (K, Mode)>,
    ) -> LockAll<'_, 'm> {
        let locks = locks.into_iter();
        let wanted = if self.state.coordinated().is_some() {
            RequestedLocks::Coordinated(Box::new(self.targets(locks)))
        } else {
            RequestedLocks::Local(LocalLocks::new(self.engine.get(), &self.state, locks))
        };
        LockAll {
            engine: self.engine.clone(),
            new: Some((self, wanted)),
            waiting: None,
        }
    }

    /// The locks as a coordinator takes them.
    #[inline(never)]
    fn targets<K: ToKey>(
        &self,
        locks: impl Iterator<Item = (K, Mode)>,
    ) -> Result<Vec<(coordination::CoordinatedTarget, Mode)>, AcquireError> {
        let engine = self.engine.get();
        coordination::check_count(locks.size_hint().0)?;
        let mut targets = Vec::with_capacity(locks.size_hint().0);
        let mut checked = None;
        for (named, mode) in locks {
            coordination::check_count(targets.len() + 1)?;
            if checked.replace(mode) != Some(mode) {
                coordinated::check(engine, self.state.ttl, mode)?;
            }
            let key = Key::of_name(&named, self.state.slot, &engine.seed);
            let target = |given: Given<'_>| coordinated::target(engine, key, given);
            targets.push((engine.shards().with_name(key, &named, target)?, mode));
        }
        Ok(targets)
    }

    /// Waits for the keys, unless it `tries`: then it waits only for other nodes, in that way.
    ///
    /// The future takes the locks of steps 1 and 2 back, so it must be polled before it is dropped.
    async fn lock_rest(
        &mut self,
        locks: RequestedLocks,
        tries: Option<WaitForAnswer>,
        patience: Patience,
    ) -> Answer {
        let targets = match locks {
            RequestedLocks::Local(locks) => {
                return LockAllAttempt::new(self, locks).lock_rest(tries).await;
            }
            RequestedLocks::Coordinated(targets) => *targets,
        };
        let holder = self.state.coordinated().ok_or(AcquireError::Closed)?;
        let locking = holder.lock(targets?, patience);
        match tries {
            Some(wait) => coordinated::answer(self.engine.get(), wait, locking).await,
            None => locking.await,
        }
    }
}

/// Pending locks of a transaction, made by [`Transaction::lock_all`]: a future that resolves to
/// their fencing tokens.
///
/// It has the calls of a [`TransactionLock`](crate::TransactionLock).
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then has the locks that it had before. If it asks
/// for the same keys next, it keeps its turn for each of them.
#[must_use = "locks do nothing until they are awaited or waited for"]
pub struct LockAll<'t, 'm> {
    engine: EngineRef<'m>,
    new: Option<(&'t mut Transaction<'m>, RequestedLocks)>,
    waiting: Option<Pin<Box<dyn Future<Output = Answer> + Send + Sync + 't>>>,
}

impl LockAll<'_, '_> {
    /// Blocks the thread until all keys are locked.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_all`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(mut self) -> Result<Vec<FencingToken>, AcquireError> {
        let Some(answer) = self.lock_now() else {
            return self.block(None);
        };
        if let EngineRef::Borrowed(..) = self.engine {
            // It has nothing left to drop.
            std::mem::forget(self);
        }
        answer
    }

    /// Blocks the thread until all keys are locked, for `timeout` of real time at most. With a
    /// `timeout` of zero the call tries once.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_all`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<Vec<FencingToken>, AcquireError> {
        if timeout.is_zero() {
            return self.try_now().map_err(as_timeout);
        }
        self.wait_for(timeout)
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<Vec<FencingToken>, AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for `timeout` of real time at most, and keeps the granted locks and its
    /// place in the queue at the timeout, like
    /// [`TransactionLock::wait_for`](crate::TransactionLock::wait_for).
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_for(&mut self, timeout: Duration) -> Result<Vec<FencingToken>, AcquireError> {
        if self.new.is_none() && self.waiting.is_none() {
            return Err(AcquireError::TimedOut);
        }
        self.lock_now().unwrap_or_else(|| self.block(Some(timeout)))
    }

    /// Steps 1 and 2. If there is no answer, the caller polls step 3 at once.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_now(&mut self) -> Option<Answer> {
        let Some((transaction, RequestedLocks::Local(locks))) = &mut self.new else {
            return None;
        };
        let answer = locks.lock_now(self.engine.get(), &mut transaction.state)?;
        // It has nothing left to drop.
        std::mem::forget(self.new.take());
        Some(answer)
    }

    #[inline(never)]
    fn poll_rest(&mut self, context: &mut Context<'_>, patience: Patience) -> Poll<Answer> {
        if let Some((transaction, wanted)) = self.new.take() {
            self.waiting = Some(Box::pin(transaction.lock_rest(wanted, None, patience)));
        }
        let Some(waiting) = &mut self.waiting else {
            return Poll::Pending;
        };
        let answer = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(answer)
    }

    #[inline(never)]
    fn block(&mut self, timeout: Option<Duration>) -> Answer {
        let patience = timeout.map_or(Patience::Default, |_| Patience::Endless);
        // `None` if the sum overflows: then there is no limit.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let engine = self.engine.clone();
        let rest = poll_fn(|context| self.poll_rest(context, patience));
        block_on(rest, deadline, Some(engine.get())).unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Locks all keys now, or none, like [`Transaction::try_lock`].
    ///
    /// # Errors
    ///
    /// Those of that method. [`AcquireError::TimedOut`] if the request was polled before.
    pub fn try_now(self) -> Result<Vec<FencingToken>, AcquireError> {
        blocking(self.try_with(WaitForAnswer::Block))
    }

    /// Like [`try_now`](Self::try_now), but awaits the answers of other nodes.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// That of this type.
    pub async fn try_async(self) -> Result<Vec<FencingToken>, AcquireError> {
        self.try_with(WaitForAnswer::Yield).await
    }

    async fn try_with(mut self, wait: WaitForAnswer) -> Answer {
        if let Some(answer) = self.lock_now() {
            return answer;
        }
        let (transaction, wanted) = self.new.ok_or(AcquireError::TimedOut)?;
        transaction
            .lock_rest(wanted, Some(wait), Patience::None)
            .await
    }
}

impl Future for LockAll<'_, '_> {
    type Output = Result<Vec<FencingToken>, AcquireError>;

    /// Polls the request. Does not panic: after it has resolved, it stays pending.
    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.lock_now() {
            Some(answer) => Poll::Ready(answer),
            None => self.poll_rest(context, Patience::Default),
        }
    }
}

impl fmt::Debug for LockAll<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockAll")
            .field("waiting", &self.waiting.is_some())
            .finish_non_exhaustive()
    }
}
