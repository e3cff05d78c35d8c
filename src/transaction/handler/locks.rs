//! Operations on one lock of a transaction, by its key and token: the lease of a key, or a lock in
//! a space.
//!
//! Unlike a guard, a transaction loses a lock by a transfer. Such a lease goes on for another
//! owner, and is left alone.

use std::time::Duration;

use super::TransactionHandler;
use crate::engine::spaces::{SpaceCore, SpaceLockMiss};
use crate::engine::{ReleaseFailure, SeenLease};
use crate::error::TransactionError;
use crate::queue::LockName;
use crate::routing::{NotServed, ShardState};
use crate::table::{FIRST_HOLD, GrantId, Handle, LeaseMiss, RenewalFailure, WantedDeadline};
use crate::types::{FencingToken, Key, Mode, OwnerId, Tick, Timestamp, Token};

/// Where a lock is, on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// In an open or a frozen shard, or over.
    Here,
    LeftInPart,
    Left,
}

/// The earlier of a deadline and the first one so far.
pub(crate) fn earlier(so_far: Option<Tick>, deadline: Tick) -> Tick {
    so_far.map_or(deadline, |so_far| so_far.min(deadline))
}

pub(crate) fn lost(key: Key, token: Token) -> TransactionError {
    let token = FencingToken::granted(token);
    TransactionError::Lost { key, token }
}

pub(crate) fn moved(key: Key, token: Token) -> TransactionError {
    let token = FencingToken::granted(token);
    TransactionError::Moved { key, token }
}

fn gone(key: Key, token: Token) -> impl Fn(SpaceLockMiss) -> TransactionError {
    move |gone| match gone {
        SpaceLockMiss::Ended(_) => lost(key, token),
        SpaceLockMiss::NotServed(_) => moved(key, token),
    }
}

/// Whether a shard that refuses a call has left. A frozen one may still thaw.
fn has_left(refusal: NotServed) -> bool {
    refusal.state != ShardState::Frozen
}

impl TransactionHandler<'_> {
    /// Other holds of the lease are not the transaction's.
    pub(crate) fn name(self, key: Key, token: Token) -> GrantId {
        GrantId {
            hold: FIRST_HOLD,
            ..self.engine.name(key, token)
        }
    }

    /// Whether a part of the lock has been exported, and is not back.
    pub(crate) fn is_exported(self, (key, token): LockName) -> bool {
        let engine = self.engine;
        match engine.spaces().of(key) {
            Some(space) => matches!(
                engine.spaces().owned(&space, (key, token), self.in_part),
                Err(SpaceLockMiss::NotServed(_))
            ),
            None => engine.shards().is_exported(key),
        }
    }

    fn confirm(self, lock: LockName, deadline: Tick) -> Result<Tick, TransactionError> {
        match self.engine.authority().confirm(lock, deadline) {
            Some(_) if self.is_durable => Ok(deadline),
            until => until.ok_or(TransactionError::AuthorityLost),
        }
    }

    /// The handler for answers that wait for a journal, if they do.
    #[inline]
    pub(crate) fn durable_if(self, is_durable: bool) -> Self {
        Self { is_durable, ..self }
    }

    /// A tick before which the lock is safe.
    pub(crate) fn owned_until(self, key: Key, token: Token) -> Result<Tick, TransactionError> {
        self.confirm((key, token), self.lasts_until(key, token)?)
    }

    /// A tick before which the lock does not expire, whatever its term is.
    fn lasts_until(self, key: Key, token: Token) -> Result<Tick, TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let owned = engine.spaces().owned(&space, (key, token), self.in_part);
            return Ok(owned.map_err(gone(key, token))?.contents.deadline);
        }
        let until = engine
            .shards()
            .for_holder(key, || engine.leases().owned_until(&self.name(key, token)));
        until.ok_or(moved(key, token))?.ok_or(lost(key, token))
    }

    /// The lock, if it is on this node as far as its shards are, and a transaction of that owner
    /// may take it over.
    pub(crate) fn find_own(
        self,
        key: Key,
        token: Token,
        owner: OwnerId,
    ) -> Result<SeenLease, TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let seen = engine.spaces().accept_part(&space, (key, token), owner);
            return seen.map_err(gone(key, token));
        }
        if self.may_be_elsewhere(key) {
            return Err(moved(key, token));
        }
        self.lasts_until(key, token)?;
        let seen = engine
            .leases()
            .validate(&self.name(key, token), engine.time.now());
        let own = seen.ok().filter(|seen| seen.contents.owner == owner);
        own.ok_or(lost(key, token))
    }

    /// Whether another node may have the shard of the key.
    fn may_be_elsewhere(self, key: Key) -> bool {
        let shards = self.engine.shards();
        let Err(refusal) = shards.check(key) else {
            return false;
        };
        match refusal.state {
            // A long name is known only once its lease has arrived.
            ShardState::Unrouted => shards
                .routes()
                .is_some_and(|routes| !routes.serves_all_keys()),
            state => state == ShardState::Closed,
        }
    }

    /// Finds out where a lock is. If a range has left in part, the transaction of that owner goes
    /// on with the rest.
    pub(crate) fn take_moved(self, key: Key, token: Token, owner: OwnerId) -> Location {
        let spaces = self.engine.spaces();
        let name = (key, token);
        let Some(space) = spaces.of(key) else {
            let shards = self.engine.shards();
            return if shards.refusal(key).is_some_and(has_left) && shards.is_exported(key) {
                Location::Left
            } else if shards.has_exported() && shards.has_forgotten(key) {
                // It is lost, in a shard that is unknown. Both halves of the transaction have to
                // fail.
                Location::LeftInPart
            } else {
                Location::Here
            };
        };
        if spaces.is_whole_for_holder(&space, name) {
            return Location::Here;
        }
        match spaces.accept_part(&space, name, owner) {
            Ok(_) => Location::LeftInPart,
            Err(SpaceLockMiss::NotServed(refusal)) if has_left(refusal) => {
                spaces.forget_left(&space, name);
                Location::Left
            }
            Err(_) => Location::Here,
        }
    }

    /// The lock, if it is still there, over or not.
    pub(crate) fn find(self, key: Key, token: Token) -> Option<SeenLease> {
        let engine = self.engine;
        match engine.spaces().of(key) {
            Some(space) => engine.spaces().owned(&space, (key, token), true).ok(),
            None => engine
                .leases()
                .find(&self.name(key, token), engine.time.now()),
        }
    }

    pub(crate) fn deadline(self, key: Key, token: Token) -> Option<Tick> {
        Some(self.find(key, token)?.contents.deadline)
    }

    pub(crate) fn mode_of(self, key: Key, token: Token) -> Option<Mode> {
        Some(self.find(key, token)?.mode)
    }

    /// Makes each lock last for `ttl` from now at least. Returns the first deadline, if there
    /// are locks. `Lost` comes before other errors, and `Moved` after them. An error counts only if
    /// its lock `is_selected` afterwards.
    pub(crate) fn renew_all(
        self,
        locks: impl IntoIterator<Item = LockName>,
        ttl: Duration,
        is_selected: impl Fn(LockName, &TransactionError) -> bool,
    ) -> Result<Option<Tick>, TransactionError> {
        let mut first = None;
        let mut kept = Ok(());
        // With one deadline for all, a journal needs only one row for them.
        let now = self.engine.journaling().map(|_| self.engine.time.now());
        for (key, token) in locks {
            match self.renew(
                (key, token),
                ttl,
                now.unwrap_or_else(|| self.engine.time.now()),
            ) {
                Ok(deadline) => first = Some(earlier(first, deadline)),
                Err(error) if !is_selected((key, token), &error) => {}
                Err(TransactionError::Moved { .. }) if kept.is_err() => {}
                Err(_) if matches!(kept, Err(TransactionError::Lost { .. })) => {}
                Err(error) => kept = Err(error),
            }
        }
        kept.map(|()| first)
    }

    /// Also prolongs a lock whose term has lapsed, or the copy of an exported one. They may be back
    /// in time.
    pub(crate) fn renew(
        self,
        (key, token): LockName,
        ttl: Duration,
        now: Timestamp,
    ) -> Result<Tick, TransactionError> {
        let engine = self.engine;
        let name = self.name(key, token);
        let Ok(wanted) = engine.time.renewal(now, ttl) else {
            return self.owned_until(key, token);
        };
        let deadline = wanted.ticks().1;
        let renewed = if let Some(space) = engine.spaces().of(key) {
            let renewed = engine
                .spaces()
                .renew_owned(&space, (key, token), self.in_part, deadline);
            renewed.map_err(gone(key, token))
        } else {
            // A lease that was transferred is in its key's queue, so the fast path does not find
            // it.
            let renewed = engine.shards().for_holder(key, || {
                match engine.renew_by_key_fast(&name, &wanted) {
                    Some(deadline) => {
                        engine.note_renewal(key);
                        Ok(deadline)
                    }
                    None => self.renew_slow(&name, deadline, now),
                }
            });
            renewed.unwrap_or(Err(moved(key, token)))
        };
        let until = self.confirm((key, token), renewed?)?;
        // A manager that has lost its reservation promises nothing new.
        if !engine.time.has_authority(now) {
            return Err(TransactionError::AuthorityLost);
        }
        Ok(until)
    }

    fn renew_slow(
        self,
        name: &GrantId,
        deadline: Tick,
        now: Timestamp,
    ) -> Result<Tick, TransactionError> {
        let leases = self.engine.leases();
        let lost = lost(name.key, name.token);
        leases.owned_until(name).ok_or(lost)?;
        match leases.renew_by_key(name, deadline, now) {
            Ok((deadline, _)) => Ok(deadline),
            Err(RenewalFailure::NoMemory) => Err(TransactionError::OutOfMemory),
            Err(_) => Err(lost),
        }
    }

    /// Gives the lock a weaker mode, and returns its handle.
    pub(crate) fn weaken(
        self,
        key: Key,
        token: Token,
        mode: Mode,
    ) -> Result<Handle, TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let weaker = engine
                .spaces()
                .weaken(&space, ((key, token), self.in_part), mode);
            weaker.map_err(gone(key, token))?;
            return Ok(Handle::queued(mode.code(), FIRST_HOLD));
        }
        let name = self.name(key, token);
        let weaker = engine.shards().for_holder(key, || {
            engine.leases().owned_until(&name)?;
            match mode {
                Mode::Permit { .. } => engine.queues().weaken_to_permit(&name, mode),
                _ => engine.leases().weaken(&name, mode).ok(),
            }
        });
        weaker.ok_or(moved(key, token))?.ok_or(lost(key, token))
    }

    /// Releases a lock that no fast path has released. Fails unless it was in force until now.
    #[inline(never)]
    pub(crate) fn release(self, key: Key, token: Token) -> Result<(), TransactionError> {
        match self.engine.spaces().of(key) {
            Some(space) => self.release_in(&space, (key, token)),
            None => self.release_lease(key, token),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_in(self, space: &SpaceCore, lock: LockName) -> Result<(), TransactionError> {
        let confirmed = self.confirm(lock, Tick::ENDLESS).map(drop);
        let released = self
            .engine
            .spaces()
            .release_owned(space, lock, self.in_part);
        released.map_err(gone(lock.0, lock.1)).and(confirmed)
    }

    fn release_lease(self, key: Key, token: Token) -> Result<(), TransactionError> {
        let leases = self.engine.leases();
        let released = leases.release_here(key, || {
            if leases.release_if_owned(&self.name(key, token), false) {
                Ok(())
            } else {
                Err(LeaseMiss::Expired)
            }
        });
        released.map_err(|unreleased| match unreleased {
            ReleaseFailure::Ended(_) => lost(key, token),
            ReleaseFailure::Lapsed => TransactionError::AuthorityLost,
            ReleaseFailure::Exported => moved(key, token),
        })
    }
}
