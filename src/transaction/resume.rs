//! Locks that pass from one transaction to another: after a restore, or with a shard.

use super::Transaction;
use super::handler::Location;
use super::list::LockOfList;
use super::state::TransactionState;
use crate::engine::Engine;
use crate::error::TransactionError;
use crate::queue::{TransactionCore, TransactionPhase};
use crate::sync::Arc;
use crate::types::{FencingToken, Key, Tick, ToKey};

/// # Taking over locks
impl Transaction<'_> {
    /// Makes live leases of its owner locks of this transaction, and renews them: after a
    /// [restore](crate::Builder::restore), or on the node that has [imported](crate::Node::import)
    /// their shard.
    ///
    /// Pass what [`tokens`](Self::tokens) or [`take_moved`](Self::take_moved) of the former
    /// transaction has returned. The locks keep their modes and tokens. Of a range that a split has
    /// divided, the transaction gets the parts that this node serves: resume it on each node that
    /// has one.
    ///
    /// With an imported lock, the transaction inherits from the former one: its age unless this one
    /// has its own, its automatic renewal, and its prepared state.
    ///
    /// Do not pass a lock that another guard still lists, on whichever node: its end releases the
    /// lock. `take_moved` takes a lock off the list.
    ///
    /// In a shard with a journal, a resumption is durable once [`prepare`](Self::prepare) has
    /// succeeded. A failover before that may leave the lock with the former transaction. This one
    /// then fails with `Lost`, and a new one can resume the lock.
    ///
    /// # Errors
    ///
    /// [`Coordinated`](TransactionError::Coordinated) on a coordinating node.
    /// [`Lost`](TransactionError::Lost) if one is over, was transferred, is of another owner, or is
    /// known to be in use by another transaction, and [`Moved`](TransactionError::Moved) if its
    /// shard is not open here. The other errors are those of [`keep_alive`](Self::keep_alive). The
    /// transaction then gets none of them.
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
        if self.state.coordinated().is_some() {
            return Err(TransactionError::Coordinated);
        }
        let mut names = vec![];
        let mut pins = vec![];
        for (named, token) in locks {
            let key = self.key_of(&named);
            // So that a lock that is over can be distinguished from one on another node.
            if let Some(pin) = self.engine.get().shards().pin(key, &named) {
                pins.push(pin);
            }
            names.push((key, token));
        }
        names.sort_unstable();
        names.dedup();
        let engine = self.engine.get();
        let state = &mut self.state;
        engine
            .transactions()
            .resuming(|| state.resume(engine, &names))
    }

    /// Returns the keys and tokens of its locks whose shards have left the [`Node`](crate::Node),
    /// and continues without them.
    ///
    /// Pass them to [`resume`](Self::resume) of a transaction on the node that serves them now.
    /// Only if that succeeds were they held throughout. A range that has left in part is among
    /// them, and also stays here with its other part. Locks of a frozen shard stay: it may thaw. A
    /// lost lock whose name the node has [forgotten](crate::node::Routing::Ranges) counts as one
    /// that has left in part, so that both transactions fail.
    ///
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node needs neither call.
    #[must_use]
    pub fn take_moved(&mut self) -> Vec<(Key, FencingToken)> {
        let engine = self.engine.get();
        let state = &mut self.state;
        let mut moved = std::mem::take(&mut state.rare().moved);
        let names: Vec<_> = state.locks.names().collect();
        for (key, token) in names {
            let location = engine.transactions().take_moved(key, token, state.owner);
            if location != Location::Here {
                moved.push((key, token));
            }
            if location == Location::Left
                && let Some(index) = state.locks.index_of(key)
            {
                state.forget(index);
            }
        }
        moved
            .into_iter()
            .map(|(key, token)| (key, FencingToken::granted(token)))
            .collect()
    }
}

impl TransactionState {
    /// The shared part, if it has resumed locks.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn resumer(&self) -> Option<&TransactionCore> {
        let has_resumed = self.rare.as_ref().is_some_and(|rare| rare.has_resumed);
        if has_resumed {
            self.core.as_deref()
        } else {
            None
        }
    }

    /// Until the result is dropped, no import takes a lock over without this guard knowing it
    /// (`transaction/handler/resumed.rs`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hold_imports<'e>(&self, engine: &'e Engine) -> Option<impl Sized + use<'e>> {
        self.resumer()?;
        engine.shards().begin_call()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_taken_over(&self, lock: &LockOfList) -> bool {
        lock.is_resumed()
            && self
                .resumer()
                .is_some_and(|core| core.state.lock().taken_over.contains(&lock.name()))
    }

    pub(super) fn check_not_taken_over(&self) -> Result<(), TransactionError> {
        match self.resumer() {
            Some(core) => core.state.lock().check_not_taken_over(),
            None => Ok(()),
        }
    }

    /// Makes these leases its locks, all or none. No other resumption is under way.
    fn resume(
        &mut self,
        engine: &Engine,
        names: &[(Key, FencingToken)],
    ) -> Result<(), TransactionError> {
        debug_assert!(names.is_sorted(), "the tokens of one key are adjacent");
        let transactions = engine.transactions();
        // So that no shard leaves and returns with another record meanwhile.
        let _call = engine.shards().begin_call();
        self.note_resumption(engine);
        let core = Arc::clone(self.core(engine));
        self.rare().has_resumed = true;
        core.state.lock().has_resumed = true;
        let mut new = Vec::<LockOfList>::new();
        let mut parts = vec![];
        for &(key, token) in names {
            let seen = transactions.find_own(key, token.to_token(), self.owner);
            let seen = seen.map_err(|lost| self.explain(engine, lost))?;
            let previous = new.last().filter(|lock| lock.key == key);
            match self.locks.token_of(key).or(previous.map(|lock| lock.token)) {
                Some(own) if own == token.to_token() => continue,
                // One transaction can't have had both.
                Some(_) => return Err(TransactionError::Lost { key, token }),
                None => {}
            }
            let mut lock = Self::adopted(key, token.to_token(), seen.mode);
            let former = transactions
                .publisher(self.owner, lock.name())
                .or_else(|| engine.records()?.holder_of(engine, self.owner, lock.name()));
            match former.filter(|other| other.id != core.id) {
                Some(former) if former.state.lock().is_recorded => {
                    parts.push((former, lock.name()));
                }
                Some(_) => return Err(TransactionError::Lost { key, token }),
                None => {}
            }
            // It may be older than a range among these.
            lock.set_ranges(self.rare().ranges.wrapping_sub(1));
            lock.set_resumed(true);
            new.push(lock);
        }
        self.check(engine)?;
        let renewed =
            transactions.renew_all(new.iter().map(LockOfList::name), self.ttl, |_, _| true);
        let first = renewed?.unwrap_or(Tick::ZERO);
        let mut is_renewed_longer = false;
        for (part, _) in &parts {
            is_renewed_longer |= self.inherit(engine, part);
        }
        for lock in &new {
            transactions.link(&core, lock.name());
            self.push(*lock, first);
        }
        // So that no other transaction resumes them. Before the records give them up, so that a
        // waiter always finds their age. A cut reads the guard only after that, or a delta could
        // list a lock for both (I1).
        self.publish_and(engine, || {
            for (part, lock) in parts {
                let records = engine.records();
                if !records.is_some_and(|records| records.pass_on(engine, &part, lock)) {
                    // Its coordinator may have released it just now.
                    drop(engine.interventions.begin(core.owner, lock.0));
                }
            }
        })?;
        if is_renewed_longer {
            transactions.renew_now(&core);
        }
        self.rare().moved.retain(|&(key, token)| {
            let name = (key, FencingToken::granted(token));
            names.binary_search(&name).is_err()
        });
        self.check(engine)?;
        for lock in &new {
            self.prevent_waits_for(engine, lock.name())?;
        }
        Ok(())
    }

    /// Takes over the age, the renewal and the prepared state that an import has brought. Returns
    /// whether the renewal lasts longer now.
    fn inherit(&mut self, engine: &Engine, part: &TransactionCore) -> bool {
        let former = part.state.lock();
        let age = former.age;
        let phase = former.phase;
        let renew_until = former.renew_until;
        drop(former);
        let core = Arc::clone(self.core(engine));
        let age = self.rare().age.given.or(age);
        self.rare().age.given = age;
        let mut own = core.state.lock();
        own.age = own.age.or(age);
        if phase == TransactionPhase::Prepared && own.phase == TransactionPhase::Active {
            own.phase = TransactionPhase::Prepared;
            self.set_prepared();
        }
        let is_renewed_longer = renew_until > own.renew_until;
        let is_aged = own.age.is_some();
        own.renew_until = own.renew_until.max(renew_until);
        drop(own);
        if (is_renewed_longer || is_aged) && !self.is_shared() {
            self.share(engine);
        }
        is_renewed_longer
    }
}
