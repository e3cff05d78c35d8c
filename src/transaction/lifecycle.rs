//! The life of a transaction: its begin, its keep-alive, its restart and its commit.

use std::time::Duration;

use super::handler::earlier;
use super::{Transaction, spare};
use crate::error::TransactionError;
use crate::manager::engine_ref::EngineRef;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::manager::{LockManager, coordinated};
use crate::types::{FencingToken, Key, OwnerId, Timestamp, ToKey};

/// # Transactions
impl LockManager {
    /// Begins a transaction of `owner`: locks that are taken one by one, and released together.
    ///
    /// Each lock lasts for `ttl` from its grant, unless the transaction waits for another one or is
    /// [kept alive](Transaction::keep_alive).
    ///
    /// A transaction has an identity of its own: two of one owner exclude each other and wait for
    /// each other like any two. Still, give each its own owner id. Errors, snapshots and
    /// [`waits_for`](Self::waits_for) name only the owner, and a search for a cycle visits all
    /// transactions of a holder's owner.
    ///
    /// A lock that closes a cycle of transactions fails with
    /// [`Deadlock`](crate::AcquireError::Deadlock), however long the cycle is.
    /// [`deadlock_victim`](crate::Builder::deadlock_victim) sets which of them fails. A cycle
    /// through a wait for a permit is found within a third of the TTL.
    /// [`deadlock_detection`](crate::Builder::deadlock_detection) also finds cycles with
    /// acquisitions outside of transactions, but needs an owner id for each transaction.
    ///
    /// A shared owner can also cause a false `Deadlock` on a node, once a move has brought locks
    /// whose guard stays on another node. Their owner may continue the same work by a second
    /// transaction here. So the node counts that owner's transactions as one, when a wait has
    /// lasted for a third of its TTL.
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
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn transaction(&self, owner: impl Into<OwnerId>, ttl: Duration) -> Transaction<'_> {
        Transaction {
            engine: EngineRef::Borrowed(&self.engine, None),
            state: spare::begin(&self.engine, owner.into(), ttl),
        }
    }
}

/// # Ending it
impl Transaction<'_> {
    /// Releases all locks, and returns whether each of them was in force until now.
    ///
    /// Dropping the transaction releases them too, but does not return that.
    ///
    /// # Errors
    ///
    /// [`TransactionError::Lost`] if a lock was over before, and [`TransactionError::Aborted`].
    /// Reads and writes under it may be out of date: undo them, and begin again. A fenced resource
    /// has rejected such writes if another owner was faster. [`TransactionError::AuthorityLost`] if
    /// a term had lapsed, so that another manager may have granted a key. On a node,
    /// [`TransactionError::Moved`] if no lock is known to be lost, but one has left with its shard.
    /// It stays on the next node until its deadline. The error names only one such lock: to release
    /// them there, copy [`tokens`](Self::tokens) before the call.
    /// [`TransactionError::Closed`] if every handle of the manager was dropped.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn commit(mut self) -> Result<(), TransactionError> {
        self.state.end(self.engine.get(), WaitForAnswer::Block)
    }

    /// Like [`commit`](Self::commit), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it is like dropping the transaction.
    pub async fn commit_async(mut self) -> Result<(), TransactionError> {
        let engine = self.engine.get();
        if let Some(holder) = self.state.coordinated() {
            return coordinated::answer(engine, WaitForAnswer::Yield, holder.commit()).await;
        }
        self.state.end(engine, WaitForAnswer::Skip)
    }

    /// Checks that all locks are in force, and ends the time in which the transaction takes locks.
    ///
    /// From then on no older transaction can wound it
    /// ([`WoundWait`](crate::Prevention::WoundWait)): those wait. So prepare all parts of a
    /// transaction, then write, then commit them. Its locks still expire, and its handle can still
    /// abort it.
    ///
    /// In shards with a journal it also waits until the locks are durable, once for all of them.
    ///
    /// # Errors
    ///
    /// Those of [`commit`](Self::commit). Nothing changes then, with one exception. If the wait
    /// for a journal fails, or a shard leaves during the call, the transaction takes no further
    /// lock: call this again, or [`restart`](Self::restart).
    pub fn prepare(&mut self) -> Result<(), TransactionError> {
        blocking(self.prepare_with(WaitForAnswer::Block))
    }

    /// Like [`prepare`](Self::prepare), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. That is like an error: call it again.
    pub async fn prepare_async(&mut self) -> Result<(), TransactionError> {
        self.prepare_with(WaitForAnswer::Yield).await
    }

    async fn prepare_with(&mut self, wait: WaitForAnswer) -> Result<(), TransactionError> {
        if let Some(holder) = self.state.coordinated() {
            return coordinated::answer(self.engine.get(), wait, holder.prepare()).await;
        }

        let engine = self.engine.get();
        if engine.shards().is_node() {
            return self.state.prepare_on_node(engine, wait).await;
        }
        self.state.check(engine)?;
        self.state.prepare()
    }

    /// Releases all locks, and begins the transaction again with the age that it had.
    ///
    /// Call it after an error that [`needs_restart`](crate::AcquireError::needs_restart). From then
    /// on the transaction yields only to older ones in a deadlock, so small transactions can't
    /// starve a large one. Its handles and options stay, and its savepoints end.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Mode, Transaction};
    ///
    /// fn lock_both(transfer: &mut Transaction<'_>) -> Result<(), AcquireError> {
    ///     transfer.lock("alice", Mode::Exclusive).wait()?;
    ///     transfer.lock("bob", Mode::Exclusive).wait()?;
    ///     Ok(())
    /// }
    ///
    /// let locks = LockManager::new();
    /// let mut transfer = locks.transaction(1, Duration::from_secs(10));
    /// while let Err(error) = lock_both(&mut transfer) {
    ///     if !error.needs_restart() {
    ///         return Err(error.into());
    ///     }
    ///     transfer.restart();
    /// }
    /// transfer.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn restart(&mut self) {
        if let Some(holder) = self.state.coordinated() {
            holder.restart();
            return self.state.rare().savepoints.clear();
        }

        self.state.restart(self.engine.get());
    }

    /// Gives the transaction an age, such as the time at which it began: a lower number is older.
    ///
    /// Call it before the first lock. Give the same age and owner to all parts of a transaction
    /// that spans several managers, and to each retry. Of equal ages, the lower owner id is the
    /// older.
    ///
    /// In a cycle on this manager, the transaction then yields to older ones only. With
    /// [`deadlock_prevention`](crate::Builder::deadlock_prevention), no cycle of such transactions
    /// can form at all, across any number of managers. Each lock then takes the mutex of its key
    /// for a moment.
    pub fn with_age(mut self, age: u64) -> Self {
        if let Some(holder) = self.state.coordinated() {
            holder.set_age(age);
            return self;
        }

        let engine = self.engine.get();
        self.state.rare().age.given = Some(age);
        // On a node, so that it moves with the locks.
        if engine.detector.prevents() || engine.shards().is_node() {
            self.state.share(engine).state.lock().age = Some(age);
        }
        self
    }
}

/// # Keeping it alive
impl Transaction<'_> {
    /// Makes the manager keep the transaction alive, for `max_hold` from now at most.
    ///
    /// The driver thread, or the caller of [`advance`](crate::LockManager::advance), renews all
    /// locks each time that a third of the TTL has passed. No such renewal reaches beyond
    /// `max_hold`, so the locks of a transaction that hangs still end.
    pub fn auto_renew(mut self, max_hold: Duration) -> Self {
        if let Some(holder) = self.state.coordinated() {
            holder.auto_renew(max_hold);
            return self;
        }

        let engine = self.engine.get();
        engine
            .transactions()
            .renew_for(&self.state.share(engine), max_hold);
        self
    }

    /// Makes every lock last for the TTL from now at least, and returns the time at which the first
    /// of them ends.
    ///
    /// Call it about three times in a TTL. Costs one compare-and-swap for each lock on a key.
    ///
    /// Under an authority lease (a *term*), the locks last for the TTL all the same, but the
    /// returned time is no later than the end of the term.
    ///
    /// # Errors
    ///
    /// [`TransactionError::Lost`] if a lock is over. The others stay until the transaction is
    /// dropped, but their writes may rest on what another owner has changed since: begin again.
    /// [`TransactionError::AuthorityLost`] and [`TransactionError::OutOfMemory`] if a lock can't be
    /// prolonged or confirmed at the moment. The other errors are those of
    /// [`commit`](Self::commit).
    pub fn keep_alive(&self) -> Result<Option<Timestamp>, TransactionError> {
        blocking(self.keep_alive_with(WaitForAnswer::Block))
    }

    /// Like [`keep_alive`](Self::keep_alive), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn keep_alive_async(&self) -> Result<Option<Timestamp>, TransactionError> {
        self.keep_alive_with(WaitForAnswer::Yield).await
    }

    async fn keep_alive_with(
        &self,
        wait: WaitForAnswer,
    ) -> Result<Option<Timestamp>, TransactionError> {
        let engine = self.engine.get();
        let state = &self.state;
        if let Some(holder) = self.state.coordinated() {
            return coordinated::answer(engine, wait, holder.keep_alive()).await;
        }
        state.check_running(engine)?;
        let renewed = engine
            .transactions()
            .renew_all(state.locks.names(), state.ttl, |_, _| true);
        let first = renewed.map_err(|lost| state.explain(engine, lost))?;
        Ok(first.map(|tick| engine.time.start_of(tick)))
    }

    /// Returns the time until which all its locks are safe, unless the transaction is
    /// [kept alive](Self::keep_alive) for longer. `None` if it has none.
    ///
    /// With a journal it promises only what is durable. So it is not in the future between a grant
    /// and the next [`prepare`](Self::prepare). On a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node, a heartbeat makes the locks
    /// durable too.
    ///
    /// A term bounds it as it does [that of a lease](crate::Lease::deadline). If a lock is no
    /// longer there, that time is not in the future.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        if let Some(holder) = self.state.coordinated() {
            return holder.deadline();
        }

        let engine = self.engine.get();
        let transactions = engine.transactions();
        let current_tick = engine.time.tick_of(engine.time.now());
        if self.state.check_not_taken_over().is_err() {
            return Some(engine.time.start_of(current_tick));
        }
        let mut first = None;
        for lock @ (key, token) in self.state.locks.names() {
            let here = transactions.deadline(key, token);
            let deadline =
                (here.filter(|_| !transactions.is_exported(lock))).unwrap_or(current_tick);
            let term_end = engine.authority().term_end(key, token);
            first = Some(earlier(first, deadline.min(term_end)));
        }
        if engine.journaling().is_some() {
            let durable = engine.time.tick_of(self.state.durable_until());
            first = first.map(|first| first.min(durable.max(current_tick)));
        }
        first.map(|tick| engine.time.start_of(tick))
    }
}

/// # Its locks, and the guard
impl Transaction<'_> {
    /// Returns the fencing token of the lock on `key`, if the transaction has one.
    ///
    /// A lock that gets a stronger mode gets a new token, too.
    #[must_use]
    pub fn token(&self, key: impl ToKey) -> Option<FencingToken> {
        if let Some(holder) = self.state.coordinated() {
            return holder.token(self.key_of(&key));
        }

        let token = self.state.locks.token_of(self.key_of(&key))?;
        Some(FencingToken::granted(token))
    }

    /// Returns the key and the fencing token of each lock, in the order in which they were taken.
    ///
    /// On a node they are followed by the locks that a rollback could not release, because their
    /// shards had left.
    pub fn tokens(&self) -> impl Iterator<Item = (Key, FencingToken)> {
        let moved = self.state.unreleased().iter().copied();
        let all = self.state.locks.names().chain(moved);
        let coordinated = self.state.coordinated().map(|holder| holder.tokens());
        all.map(|(key, token)| (key, FencingToken::granted(token)))
            .chain(coordinated.unwrap_or_default())
    }

    /// Returns the number of its locks: one for each key, position and range.
    #[must_use]
    pub fn len(&self) -> usize {
        if let Some(holder) = self.state.coordinated() {
            return holder.len();
        }

        self.state.locks.len()
    }

    /// Returns `true` if the transaction has no lock.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the owner of the transaction and of its locks.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.state.owner
    }

    /// Returns the same transaction without the borrow of the manager, so that it can be stored or
    /// sent to another thread or task.
    ///
    /// An owned transaction does not keep the manager running. When the last
    /// [`LockManager`](crate::LockManager) handle is dropped, its calls fail with `Closed`.
    pub fn into_owned(mut self) -> Transaction<'static> {
        let empty = spare::begin(self.engine.get(), self.state.owner, self.state.ttl);
        Transaction {
            engine: self.engine.to_owned_ref(),
            state: std::mem::replace(&mut self.state, empty),
        }
    }
}
