//! Operations on one lock of a transaction, by its key and token: the lease of a key, or a lock in a space.
//!
//! Unlike a guard, a transaction loses a lock by a transfer. Such a lease goes on for another owner, and is left alone.

use std::time::Duration;

use super::TransactionHandler;
use crate::engine::Seen;
use crate::engine::spaces::Gone;
use crate::engine::ticks::BadTtl;
use crate::error::TransactionError;
use crate::routing::{NotServed, ShardState};
use crate::table::{FIRST_ENTRY, Handle, Layout, Name, Unrenewed, Wanted};
use crate::types::{FencingToken, Key, Mode};

/// Where a lock is, on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// In an open or a frozen shard, or over.
    Here,
    LeftInPart,
    Left,
}

fn lost(key: Key, token: u64) -> TransactionError {
    let token = FencingToken::granted(token);
    TransactionError::Lost { key, token }
}

fn moved(key: Key, token: u64) -> TransactionError {
    let token = FencingToken::granted(token);
    TransactionError::Moved { key, token }
}

fn gone(key: Key, token: u64) -> impl Fn(Gone) -> TransactionError {
    move |gone| match gone {
        Gone::Ended(_) => lost(key, token),
        Gone::NotServed(_) => moved(key, token),
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// Other entries of the lease are not the transaction's.
    pub(crate) fn name(self, key: Key, token: u64) -> Name {
        Name {
            entry: FIRST_ENTRY,
            ..self.engine.name(key, token)
        }
    }

    /// Why the lease of a key is not there any more.
    #[cold]
    fn missing(self, key: Key, token: u64) -> TransactionError {
        match self.engine.shards().refusal(key) {
            Some(_) => moved(key, token),
            None => lost(key, token),
        }
    }

    /// A tick before which the lock does not expire. `id` is that of the transaction's shared part, or 0.
    pub(crate) fn owned_until(
        self,
        key: Key,
        token: u64,
        id: u64,
    ) -> Result<u64, TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let owned = engine.spaces().owned(&space, (key, token), id);
            return owned
                .map(|it| it.contents.deadline)
                .map_err(gone(key, token));
        }
        // A frozen lease is only a copy: the lock may have ended on another node. So the gate comes first.
        if engine.shards().refusal(key).is_some() {
            return Err(moved(key, token));
        }
        let until = engine.leases().owned_until(&self.name(key, token));
        until.ok_or_else(|| self.missing(key, token))
    }

    /// The lock, if it is on this node as far as its shards are, and a transaction of that owner may take it over.
    pub(crate) fn find_own(
        self,
        key: Key,
        token: u64,
        owner: u64,
    ) -> Result<Seen, TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let seen = engine.spaces().accept_part(&space, (key, token), owner);
            return seen.map_err(gone(key, token));
        }
        engine.shards().check(key).map_err(|_| moved(key, token))?;
        self.owned_until(key, token, 0)?;
        let seen = engine
            .leases()
            .validate(&self.name(key, token), engine.time.now());
        let own = seen.ok().filter(|it| it.contents.owner == owner);
        own.ok_or_else(|| self.missing(key, token))
    }

    /// Finds out where a lock is. If a range has left in part, the transaction of that owner goes on with the rest.
    pub(crate) fn take_moved(self, key: Key, token: u64, owner: u64) -> Whereabouts {
        let (spaces, name) = (self.engine.spaces(), (key, token));
        let has_left = |refusal: NotServed| refusal.state != ShardState::Frozen;
        let Some(space) = spaces.of(key) else {
            let refusal = self.engine.shards().refusal(key);
            return if refusal.is_some_and(has_left) {
                Whereabouts::Left
            } else {
                Whereabouts::Here
            };
        };
        if spaces.is_whole_for_holder(&space, name) {
            return Whereabouts::Here;
        }
        match spaces.accept_part(&space, name, owner) {
            Ok(_) => Whereabouts::LeftInPart,
            Err(Gone::NotServed(refusal)) if has_left(refusal) => {
                spaces.forget_left(&space, name);
                Whereabouts::Left
            }
            Err(_) => Whereabouts::Here,
        }
    }

    /// The lock's deadline, if it is still there, over or not.
    pub(crate) fn deadline(self, key: Key, token: u64) -> Option<u64> {
        let engine = self.engine;
        let seen = match engine.spaces().of(key) {
            Some(space) => engine.spaces().validate(&space, (key, token)).ok(),
            None => engine
                .leases()
                .find(&self.name(key, token), engine.time.now()),
        };
        Some(seen?.contents.deadline)
    }

    /// Makes each lock last for `ttl` from now at least, and returns the first deadline. A lock that is lost comes
    /// before other errors. An error counts only if its lock `is_meant` afterwards.
    pub(crate) fn renew_all(
        self,
        locks: impl IntoIterator<Item = (Key, u64)>,
        ttl: Duration,
        is_meant: impl Fn((Key, u64)) -> bool,
    ) -> Result<Option<u64>, TransactionError> {
        let (mut first, mut kept) = (None, Ok(()));
        for (key, token) in locks {
            match self.renew(key, token, ttl) {
                Ok(deadline) => first = first.into_iter().chain([deadline]).min(),
                Err(_)
                    if matches!(kept, Err(TransactionError::Lost { .. }))
                        || !is_meant((key, token)) => {}
                Err(error) => kept = Err(error),
            }
        }
        kept.map(|()| first)
    }

    fn renew(self, key: Key, token: u64, ttl: Duration) -> Result<u64, TransactionError> {
        let (engine, name) = (self.engine, self.name(key, token));
        let now = engine.time.now();
        let wanted = match engine.time.renewal(now, ttl) {
            Ok(wanted) => wanted,
            Err(bad) => {
                let live = self
                    .deadline(key, token)
                    .filter(|&it| engine.time.is_before(now, it));
                let deadline = live.ok_or_else(|| self.missing(key, token))?;
                let is_kept = (bad != BadTtl::NoAuthority).then_some(deadline);
                return is_kept.ok_or(TransactionError::AuthorityLost);
            }
        };
        let deadline = wanted.ticks().1;
        if let Some(space) = engine.spaces().of(key) {
            let renewed = engine
                .spaces()
                .renew_owned(&space, (key, token), (deadline, ttl));
            return renewed.map_err(gone(key, token));
        }
        // A lease that was transferred or frozen is in its key's queue, so the fast path does not find it.
        let deadline = match engine.renew_by_key_fast(&name, &wanted) {
            Some(deadline) => deadline,
            None => self.renew_slow(&name, deadline, now)?,
        };
        if engine.time.has_limit() {
            engine.authority().extend_lock(&name, deadline, ttl);
        }
        Ok(deadline)
    }

    fn renew_slow(self, name: &Name, deadline: u64, now: u64) -> Result<u64, TransactionError> {
        let (key, token) = (name.key, name.token);
        self.owned_until(key, token, 0)?;
        let renewed = self.engine.shards().in_shard(key, || {
            let renewed = self.engine.leases().renew_by_key(name, deadline, now);
            renewed.map_err(Unchanged::Refused)
        });
        renewed.map(|it| it.0).map_err(|unchanged| match unchanged {
            Unchanged::NotServed => moved(key, token),
            Unchanged::Refused(Unrenewed::NoMemory) => TransactionError::OutOfMemory,
            Unchanged::Refused(_) => lost(key, token),
        })
    }

    /// Gives the lock a weaker mode, and returns its handle. `None` if it is lost, or its shard is not open.
    pub(crate) fn weaken(self, key: Key, token: u64, mode: Mode) -> Option<Handle> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let is_weaker = engine.spaces().weaken(&space, (key, token), mode);
            return is_weaker.then(|| Handle::queued(mode.code(), FIRST_ENTRY));
        }
        self.owned_until(key, token, 0).ok()?;
        engine.leases().weaken(&self.name(key, token), mode).ok()
    }

    /// Releases a lock that no fast path has released. Fails unless it was in force until now.
    #[inline(never)]
    pub(crate) fn release(self, key: Key, token: u64) -> Result<(), TransactionError> {
        let engine = self.engine;
        if let Some(space) = engine.spaces().of(key) {
            let released = engine.spaces().release_owned(&space, (key, token));
            return released.map_err(gone(key, token));
        }
        let released = engine
            .leases()
            .release_if_owned(&self.name(key, token), false);
        released
            .then_some(())
            .ok_or_else(|| self.missing(key, token))
    }
}

enum Unchanged {
    Refused(Unrenewed),
    NotServed,
}

impl From<NotServed> for Unchanged {
    fn from(_: NotServed) -> Self {
        Self::NotServed
    }
}
