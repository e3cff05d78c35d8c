//! Several locks of a transaction in one request.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::request::{LockRequest, Target};
use super::savepoint::Permits;
use super::{Savepoint, Transaction};
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{self, Patience};
use crate::error::AcquireError;
use crate::manager::coordinated::{self, as_timeout};
use crate::manager::engine_ref::EngineRef;
use crate::manager::remote::{Wait, blocking};
use crate::table::{self, Given};
use crate::types::{FencingToken, Key, Mode, ToKey};

type Answer = Result<Vec<FencingToken>, AcquireError>;

struct Wanted {
    key: Key,
    mode: Mode,
    name: Option<table::Pin>,
}

/// The locks of a request.
enum Locks {
    Local(Vec<Wanted>),
    Coordinated(Result<Vec<(coordination::Target, Mode)>, AcquireError>),
}

/// Its drop takes the new locks back, unless it has succeeded.
struct Attempt<'t, 'm> {
    transaction: &'t mut Transaction<'m>,
    before: Option<Savepoint>,
    /// The number of savepoints that the caller has made.
    savepoints: usize,
}

impl Drop for Attempt<'_, '_> {
    fn drop(&mut self) {
        if let Some(before) = self.before {
            self.transaction.roll_back(before, Permits::Return);
        }
        self.transaction
            .state
            .rare()
            .savepoints
            .truncate(self.savepoints);
    }
}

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
    pub fn lock_all<K: ToKey>(
        &mut self,
        locks: impl IntoIterator<Item = (K, Mode)>,
    ) -> LockAll<'_, 'm> {
        let engine = self.engine.get();
        let locks = locks.into_iter();
        let wanted = if self.state.coordinated().is_some() {
            Locks::Coordinated(self.targets(locks))
        } else {
            let wanted = locks.map(|(named, mode)| {
                let key = Key::of_name(&named, self.state.slot, &engine.seed);
                Wanted {
                    key,
                    mode,
                    name: engine.shards().name_of(key, &named),
                }
            });
            Locks::Local(wanted.collect())
        };
        LockAll {
            engine: self.engine.clone(),
            new: Some((self, wanted)),
            waiting: None,
        }
    }

    /// The locks as a coordinator takes them.
    fn targets<K: ToKey>(
        &self,
        locks: impl Iterator<Item = (K, Mode)>,
    ) -> Result<Vec<(coordination::Target, Mode)>, AcquireError> {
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
    async fn lock_each(&mut self, locks: Locks, tries: Option<Wait>, patience: Patience) -> Answer {
        let mut wanted = match locks {
            Locks::Local(wanted) => wanted,
            Locks::Coordinated(targets) => {
                let holder = self.state.coordinated().ok_or(AcquireError::Closed)?;
                let locking = holder.lock(targets?, patience);
                return match tries {
                    Some(wait) => coordinated::answer(self.engine.get(), wait, locking).await,
                    None => locking.await,
                };
            }
        };
        let keys: Vec<_> = wanted.iter().map(|wanted| wanted.key).collect();
        wanted.sort_by_key(|wanted| wanted.key);
        let savepoints = self.state.rare().savepoints.len();
        // The last slice has given up its earlier keys too, so its turn counts for each of them.
        let given_up = self.state.rare().given_up;
        let turn = given_up.filter(|last| tries.is_none() && keys.contains(&last.key));
        let mut attempt = Attempt {
            before: Some(self.savepoint()),
            savepoints,
            transaction: self,
        };
        let by_key: Vec<_> = wanted.chunk_by(|one, other| one.key == other.key).collect();
        for same in by_key {
            let mode = same[1..]
                .iter()
                .map(|wanted| wanted.mode)
                .fold(same[0].mode, Mode::join);
            let Self { engine, state } = &mut *attempt.transaction;
            if let Some(turn) = turn {
                state.set_given_up(same[0].key, turn.number);
            }
            let name = same[0].name.clone();
            let mut request = LockRequest::new(
                engine.get(),
                state,
                same[0].key,
                mode,
                name.map(Target::Named),
            );
            match (request.answer_plain(), tries) {
                (Some(answer), _) => answer,
                (None, None) => poll_fn(|context| request.poll(context)).await,
                (None, Some(Wait::Yield)) => request.try_async().await,
                (None, Some(_)) => request.answer_now_slow(),
            }?;
        }
        attempt.before = None;
        if turn.is_some() {
            attempt.transaction.state.rare().given_up = None;
        }
        let state = &attempt.transaction.state;
        let mut tokens = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(token) = state.locks.token_of(key) {
                tokens.push(FencingToken::granted(token));
            }
        }
        Ok(tokens)
    }
}

/// Pending locks of a transaction, made by [`Transaction::lock_all`]: a future that resolves to
/// their fencing tokens.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then has the locks that it had before. If it asks
/// for the same keys next, it keeps its turn for each of them.
#[must_use = "locks do nothing until they are awaited or waited for"]
pub struct LockAll<'t, 'm> {
    engine: EngineRef<'m>,
    new: Option<(&'t mut Transaction<'m>, Locks)>,
    waiting: Option<Pin<Box<dyn Future<Output = Answer> + Send + Sync + 't>>>,
}

impl LockAll<'_, '_> {
    /// Blocks the thread until all keys are locked.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_all`].
    pub fn wait(self) -> Result<Vec<FencingToken>, AcquireError> {
        self.block(None)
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
        self.begin(Patience::Endless);
        self.block(Instant::now().checked_add(timeout))
    }

    fn begin(&mut self, patience: Patience) {
        if let Some((transaction, wanted)) = self.new.take() {
            self.waiting = Some(Box::pin(transaction.lock_each(wanted, None, patience)));
        }
    }

    fn block(self, deadline: Option<Instant>) -> Answer {
        let engine = self.engine.clone();
        block_on(self, deadline, Some(engine.get())).unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Locks all keys now, or none, like [`Transaction::try_lock`].
    ///
    /// # Errors
    ///
    /// Those of that method. [`AcquireError::TimedOut`] if the request was polled before.
    pub fn try_now(self) -> Result<Vec<FencingToken>, AcquireError> {
        blocking(self.try_with(Wait::Block))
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
        self.try_with(Wait::Yield).await
    }

    async fn try_with(self, wait: Wait) -> Answer {
        let (transaction, wanted) = self.new.ok_or(AcquireError::TimedOut)?;
        transaction
            .lock_each(wanted, Some(wait), Patience::None)
            .await
    }
}

impl Future for LockAll<'_, '_> {
    type Output = Result<Vec<FencingToken>, AcquireError>;

    /// Polls the request. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.begin(Patience::Default);
        let Some(waiting) = &mut self.waiting else {
            return Poll::Pending;
        };
        let answer = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(answer)
    }
}

impl fmt::Debug for LockAll<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockAll")
            .field("waiting", &self.waiting.is_some())
            .finish_non_exhaustive()
    }
}
