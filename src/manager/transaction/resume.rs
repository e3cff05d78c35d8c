//! Locks that pass from one transaction to another: after a restore, or with a shard.

use super::Transaction;
use super::list::Lock;
use crate::engine::Whereabouts;
use crate::error::TransactionError;
use crate::queue::Acquired;
use crate::table::{FIRST_ENTRY, Handle};
use crate::types::{FencingToken, Key, ToKey};

impl Transaction<'_> {
    /// Makes live leases of its owner locks of this transaction, and renews them: after a
    /// [restore](crate::Builder::restore), or on the node that has [imported](crate::Node::import) their
    /// shard.
    ///
    /// Pass what [`tokens`](Self::tokens) or [`take_moved`](Self::take_moved) of the former transaction has
    /// returned. The locks keep their modes and tokens. Of a range that a split has divided, the transaction
    /// gets the parts that this node serves: resume it on each node that has one.
    ///
    /// Do not pass a lock that another transaction of this manager still lists: only that one may go on with it, and its end
    /// releases it. `take_moved` takes a lock off the list.
    ///
    /// # Errors
    ///
    /// [`Lost`](TransactionError::Lost) if one is over, was transferred, is of another owner, or is known to be in use by
    /// another transaction, and
    /// [`Moved`](TransactionError::Moved) if its shard is not open here. The other errors are those of
    /// [`keep_alive`](Self::keep_alive). The transaction then gets none of them.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let (locks, ttl) = (LockManager::new(), Duration::from_secs(10));
    /// let mut before = locks.transaction(7, ttl);
    /// let token = before.try_lock("row", Mode::Exclusive)?;
    /// before.try_lock_range(&locks.space("index"), 10..20, Mode::Shared)?;
    /// let (held, checkpoint): (Vec<_>, _) = (before.tokens().collect(), locks.checkpoint());
    ///
    /// let restored = LockManager::builder().restore(&checkpoint)?;
    /// let mut after = restored.transaction(7, ttl);
    /// after.resume(held)?;
    /// assert_eq!(after.token("row"), Some(token));
    /// after.commit()?;
    /// assert!(restored.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn resume<K: ToKey>(
        &mut self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Result<(), TransactionError> {
        let mut names: Vec<_> = locks
            .into_iter()
            .map(|(key, it)| (self.key_of(&key), it))
            .collect();
        names.sort_unstable();
        names.dedup();
        let (engine, state) = (self.engine.get(), &mut self.state);
        state.note_resumption(engine);
        let mut new: Vec<Lock> = vec![];
        for &(key, token) in &names {
            let seen = engine
                .transactions()
                .find_own(key, token.get(), state.owner);
            let seen = seen.map_err(|lost| state.explain(engine, lost))?;
            let own = state
                .locks
                .place_of(key)
                .map(|at| &state.locks.places()[at]);
            match own.or(new.last().filter(|last| last.key == key)) {
                Some(own) if own.token == token.get() => continue,
                // One transaction can't have had both.
                Some(_) => return Err(TransactionError::Lost { key, token }),
                None => {}
            }
            if engine
                .transactions()
                .is_of_another(state.core(engine), (key, token.get()))
            {
                return Err(TransactionError::Lost { key, token });
            }
            let acquired = Acquired {
                // The former transaction may still exist, so this one releases by token.
                handle: Handle::queued(seen.mode.code(), FIRST_ENTRY),
                token: token.get(),
                deadline: 0,
            };
            let mut lock = Lock::new(key, seen.mode, &acquired);
            // It may be older than a range among these.
            lock.ranges = state.rare().ranges.wrapping_sub(1);
            new.push(lock);
        }
        state.check(engine)?;
        let first =
            engine
                .transactions()
                .renew_all(new.iter().map(Lock::name), state.ttl, |_| true)?;
        let id = state.core(engine).id;
        for lock in &new {
            engine
                .transactions()
                .owned_until(lock.key, lock.token, id)?;
        }
        for lock in &new {
            state.push(*lock, first.unwrap_or(0));
        }
        state.note_renewal(engine);
        state
            .rare()
            .moved
            .retain(|it| names.binary_search(it).is_err());
        state.check(engine)?;
        new.iter()
            .try_for_each(|lock| state.prevent_waits_for(engine, lock.name()))
    }

    /// Returns the keys and tokens of its locks whose shards have left the [`Node`](crate::Node), and goes on
    /// without them.
    ///
    /// Pass them to [`resume`](Self::resume) of a transaction on the node that serves them now. Only if that
    /// succeeds were they held throughout. A range that has left in part is among them, and also stays here
    /// with its other part. Locks of a frozen shard stay: it may thaw.
    #[must_use]
    pub fn take_moved(&mut self) -> Vec<(Key, FencingToken)> {
        let (engine, state) = (self.engine.get(), &mut self.state);
        let mut moved = std::mem::take(&mut state.rare().moved);
        let names: Vec<_> = state.locks.from(0).map(Lock::name).collect();
        for (key, token) in names {
            let whereabouts = engine.transactions().take_moved(key, token, state.owner);
            if whereabouts != Whereabouts::Here {
                moved.push((key, FencingToken::granted(token)));
            }
            if let Some(place) = state
                .locks
                .place_of(key)
                .filter(|_| whereabouts == Whereabouts::Left)
            {
                state.forget(place);
            }
        }
        moved
    }
}
