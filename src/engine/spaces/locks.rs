//! Operations on a lock of a space, by its key and token: for its transaction, and for any caller
//! that has the token.

use super::{LockedSpace, SpaceCore, SpaceHandler, contents};
use crate::engine::SeenLease;
use crate::engine::seam::RangeChange;
use crate::events::EventKind;
use crate::queue::{EndSignal, LockName, RangeLock, add_watch};
use crate::routing::NotServed;
use crate::sync::Arc;
use crate::table::{Layout, LeaseMiss};
use crate::types::{Interval, Key, Loss, Mode, OwnerId, Tick};

/// Why an operation has not found a lock, or has left it alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceLockMiss {
    Ended(LeaseMiss),
    NotServed(NotServed),
}

pub(super) const OVER: SpaceLockMiss = SpaceLockMiss::Ended(LeaseMiss::Expired);

impl<L: Layout> SpaceHandler<'_, L> {
    /// Runs `f` on a lock that is live, and whose shards here are open.
    fn with_lock<R>(
        self,
        space: &SpaceCore,
        name: LockName,
        f: impl FnOnce(&mut LockedSpace<'_, L>, SeenLease) -> R,
    ) -> Result<R, SpaceLockMiss> {
        self.with(space, |locked| {
            let seen = SeenLease::plain(contents(name, locked.served(name)?));
            Ok(f(locked, seen))
        })
    }

    #[inline(never)]
    pub(crate) fn validate(
        self,
        space: &SpaceCore,
        name: LockName,
    ) -> Result<SeenLease, SpaceLockMiss> {
        self.with_lock(space, name, |_, seen| seen)
    }

    /// Returns the deadline. It is never shortened.
    #[inline(never)]
    pub(crate) fn renew(
        self,
        space: &SpaceCore,
        name: LockName,
        deadline: Tick,
    ) -> Result<Tick, SpaceLockMiss> {
        self.with(space, |locked| {
            // Also in a frozen shard, which may thaw.
            let deadline = locked.prolong(name, deadline);
            locked.served(name).map(|_| deadline)
        })
    }

    pub(crate) fn set_deadline(
        self,
        space: &SpaceCore,
        name: LockName,
        deadline: Tick,
    ) -> Result<Tick, SpaceLockMiss> {
        self.with_lock(space, name, |locked, seen| {
            let _intervention = self.engine.interventions.begin(seen.contents.owner, name.0);
            locked.set_deadline(name, deadline)
        })
    }

    pub(crate) fn release(self, space: &SpaceCore, name: LockName) -> Result<(), SpaceLockMiss> {
        self.with_lock(space, name, |locked, seen| {
            let _intervention = self.engine.interventions.begin(seen.contents.owner, name.0);
            locked.end(name, Loss::Released);
        })
    }

    /// Gives a position another owner. False for a range, which stays as it is.
    pub(crate) fn transfer(
        self,
        space: &SpaceCore,
        name: LockName,
        owner: OwnerId,
    ) -> Result<bool, SpaceLockMiss> {
        self.with_lock(space, name, |locked, seen| {
            let is_position = locked
                .get(name)
                .is_some_and(|lock| lock.whole.is_position());
            if is_position && seen.contents.owner != owner {
                let _intervention = self.engine.interventions.begin(seen.contents.owner, name.0);
                locked.state.table.change(name, |lock| {
                    lock.owner = owner;
                    lock.transaction = 0;
                    lock.was_transferred = true;
                });
                locked.set_deadline(name, seen.contents.deadline);
            }
            is_position
        })
    }

    /// The live locks with that key, in the order of their tokens. Reads all locks of the space,
    /// unless the key is that of a number.
    pub(crate) fn holders(self, space: &SpaceCore, key: Key) -> Result<Vec<SeenLease>, NotServed> {
        self.with(space, |locked| locked.holders(key))
    }

    /// Ends the live locks with that key, and returns them.
    pub(crate) fn revoke(self, space: &SpaceCore, key: Key) -> Result<Vec<SeenLease>, NotServed> {
        self.with(space, |locked| {
            let holders = locked.holders(key)?;
            for SeenLease { contents, .. } in &holders {
                let _intervention = self.engine.interventions.begin(contents.owner, key);
                locked.end((key, contents.token), Loss::Revoked);
            }
            Ok(holders)
        })
    }

    /// Returns a signal that is set when the lock ends. It is set at once if the lock is over.
    pub(crate) fn signal(self, space: &SpaceCore, name: LockName) -> Arc<EndSignal> {
        let signal = EndSignal::new();
        self.with(space, |locked| {
            let loss = match locked.get(name) {
                _ if self.engine.is_closed() => Some(Loss::Closed),
                Some(lock) if locked.is_exported(lock) => Some(Loss::Moved),
                Some(lock) if locked.has_lapsed(lock) => Some(Loss::Expired),
                Some(lock) if !lock.has_left() => None,
                _ => Some(Loss::Revoked),
            };
            match (loss, locked.state.table.get_mut(name)) {
                (None, Some(lock)) => {
                    add_watch(&mut lock.watches, Arc::downgrade(&signal), |watch| watch);
                }
                (loss, _) => _ = signal.set(loss.unwrap_or(Loss::Revoked)),
            }
        });
        signal
    }

    /// The lock, if its transaction can rely on it: on the whole, or `in_part` on the pieces on
    /// this node.
    #[inline(never)]
    pub(crate) fn owned(
        self,
        space: &SpaceCore,
        name: LockName,
        in_part: bool,
    ) -> Result<SeenLease, SpaceLockMiss> {
        self.with(space, |locked| {
            Ok(SeenLease::plain(contents(
                name,
                locked.owned(name, in_part)?,
            )))
        })
    }

    /// Gives the lock to the transaction with that id. If that is `in_part`, it answers only for
    /// the pieces on this node.
    #[inline(never)]
    pub(crate) fn set_transaction(self, space: &SpaceCore, name: LockName, id: u64, in_part: bool) {
        self.with(space, |locked| {
            locked.state.table.change(name, |lock| {
                lock.transaction = id;
                lock.is_known_in_part |= in_part;
            });
        });
    }

    /// The id of the lock's transaction, or 0.
    #[inline(never)]
    pub(crate) fn transaction_of(self, space: &SpaceCore, name: LockName) -> u64 {
        self.with(space, |locked| {
            locked.get(name).map_or(0, |lock| lock.transaction)
        })
    }

    /// Whether its transaction knows of all parts of the lock that have left.
    #[inline(never)]
    pub(crate) fn is_whole_for_holder(self, space: &SpaceCore, name: LockName) -> bool {
        self.with(space, |locked| locked.owned(name, false).is_ok())
    }

    /// Lets the transaction of that owner go on with the part of the lock that is on this node.
    pub(crate) fn accept_part(
        self,
        space: &SpaceCore,
        name: LockName,
        owner: OwnerId,
    ) -> Result<SeenLease, SpaceLockMiss> {
        self.with(space, |locked| {
            let seen = SeenLease::plain(contents(name, locked.owned(name, true)?));
            let own = locked
                .state
                .table
                .get_mut(name)
                .filter(|lock| lock.owner == owner);
            own.ok_or(OVER)?.is_known_in_part = true;
            Ok(seen)
        })
    }

    /// Whether the lock has exactly these bounds, and is on this node as a whole. Also true if it
    /// is over.
    #[inline(never)]
    pub(crate) fn has_bounds(self, space: &SpaceCore, name: LockName, interval: &Interval) -> bool {
        self.with(space, |locked| {
            locked
                .get(name)
                .is_none_or(|lock| lock.whole == *interval && lock.parts.is_none())
        })
    }

    /// Whether the space has that lock, and the position is within its bounds.
    #[inline(never)]
    pub(crate) fn covers(self, space: &SpaceCore, name: LockName, position: &Interval) -> bool {
        self.with(space, |locked| {
            locked
                .get(name)
                .is_some_and(|lock| position.starts_in(&lock.whole))
        })
    }

    /// Renews the lock of a transaction. The local copy of an exported one is prolonged, too.
    #[inline(never)]
    pub(crate) fn renew_owned(
        self,
        space: &SpaceCore,
        name: LockName,
        in_part: bool,
        deadline: Tick,
    ) -> Result<Tick, SpaceLockMiss> {
        self.with(space, |locked| {
            if let Err(over @ SpaceLockMiss::Ended(_)) = locked.owned(name, true) {
                return Err(over);
            }
            let deadline = locked.prolong(name, deadline);
            locked.owned(name, in_part).map(|_| deadline)
        })
    }

    /// Releases the lock of a transaction, as far as it is here. Fails unless the transaction could
    /// rely on it until now.
    pub(crate) fn release_owned(
        self,
        space: &SpaceCore,
        name: LockName,
        in_part: bool,
    ) -> Result<(), SpaceLockMiss> {
        self.with_inlined(space, |locked| {
            let owned = locked.owned(name, in_part).map(drop);
            let own = locked.state.table.get(name);
            if own.is_some_and(|lock| !lock.was_transferred) {
                locked.end(name, Loss::Released);
            }
            owned
        })
    }

    /// Drops the name of a lock that has left. A lock that is on its way back stays: an import adds
    /// it before the shard opens.
    #[inline(never)]
    pub(crate) fn forget_left(self, space: &SpaceCore, name: LockName) {
        self.with(space, |locked| {
            if locked.get(name).is_some_and(RangeLock::has_left) {
                locked.state.table.remove(name);
            }
        });
    }

    /// Gives the lock of a transaction a weaker mode, as far as it is here.
    #[inline(never)]
    pub(crate) fn weaken(
        self,
        space: &SpaceCore,
        (name, in_part): (LockName, bool),
        mode: Mode,
    ) -> Result<(), SpaceLockMiss> {
        self.with(space, |locked| {
            let lock = locked.owned(name, true)?;
            let deadline = lock.deadline;
            let mode = if lock.mode.covers(mode) {
                mode
            } else {
                lock.mode
            };
            locked.state.table.change(name, |lock| lock.mode = mode);
            locked.set_deadline(name, deadline);
            locked.owned(name, in_part).map(drop)
        })
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    /// The lock, if it is live and its shards here are open.
    #[inline(never)]
    fn served(&mut self, name: LockName) -> Result<&RangeLock, SpaceLockMiss> {
        let Some(lock) = self.state.table.get(name) else {
            self.check_slot().map_err(SpaceLockMiss::NotServed)?;
            self.base
                .shards()
                .check_token(name.1)
                .map_err(SpaceLockMiss::NotServed)?;
            let of_space = self.base.name(Key::whole(self.space.number), name.1);
            return Err(SpaceLockMiss::Ended(
                self.base.table.over(self.thread, &of_space),
            ));
        };
        self.check_served(lock)?;
        Ok(lock)
    }

    /// The lock, if its transaction can rely on it: on the whole, or `in_part` on the pieces that
    /// belong on this node.
    fn owned(&self, name: LockName, in_part: bool) -> Result<&RangeLock, SpaceLockMiss> {
        loop {
            // A shard opens without the lock of the space. Gates and marks from before and after
            // that make a lock look lost.
            let before = self.base.shards().generation();
            let owned = self.owned_now(name, in_part);
            if owned.is_ok() || self.base.shards().generation() == before {
                return owned;
            }
        }
    }

    fn owned_now(&self, name: LockName, in_part: bool) -> Result<&RangeLock, SpaceLockMiss> {
        let Some(lock) = self.state.table.get(name) else {
            return Err(match self.check_slot() {
                Err(refusal) if self.is_exported_in(&Interval::all()) => {
                    SpaceLockMiss::NotServed(refusal)
                }
                _ => OVER,
            });
        };
        self.check_for_holder(lock)?;
        if lock.was_transferred {
            return Err(OVER);
        }
        match self.elsewhere(lock)? {
            Some(refusal) if !in_part && !lock.is_known_in_part => {
                Err(SpaceLockMiss::NotServed(refusal))
            }
            _ => Ok(lock),
        }
    }

    /// Whether the term of the engine, or of a shard of the lock, has lapsed.
    fn has_lapsed(&self, lock: &RangeLock) -> bool {
        let end = self
            .term_over(lock.intervals())
            .min(self.base.time.safe_tick());
        self.base.terms().confirm_within(end, Tick::ZERO).is_none()
    }

    pub(super) fn holders(&self, key: Key) -> Result<Vec<SeenLease>, NotServed> {
        self.check_slot()?;
        let table = &self.state.table;
        let mut names = match key.as_position() {
            Some(at) => table.overlapping(&Interval::of_position(at)),
            None => table.locks().map(|(name, _)| name).collect(),
        };
        names.retain(|name| name.0 == key);
        names.sort_unstable();
        let mut holders = vec![];
        for name in names {
            let Some(lock) = self.get(name) else {
                continue;
            };
            match self.check_served(lock) {
                Ok(()) => holders.push(SeenLease::plain(contents(name, lock))),
                Err(SpaceLockMiss::NotServed(refusal)) => return Err(refusal),
                Err(SpaceLockMiss::Ended(_)) => {}
            }
        }
        Ok(holders)
    }

    /// Makes a lock last until that tick at least, and returns its deadline.
    #[inline(never)]
    fn prolong(&mut self, name: LockName, deadline: Tick) -> Tick {
        let Some(lock) = self.state.table.get(name) else {
            return deadline;
        };
        let deadline = deadline.max(lock.deadline);
        if lock.has_left() {
            self.state.table.set_deadline(name, deadline);
            return deadline;
        }
        self.set_deadline(name, deadline)
    }

    /// Sets the deadline, emits the event of a renewal, and returns the deadline.
    fn set_deadline(&mut self, name: LockName, deadline: Tick) -> Tick {
        self.state.table.set_deadline(name, deadline);
        // A record ships one heartbeat for all its locks.
        if self.thread.recorded != Some(name.0) {
            self.note_present(name, || RangeChange::Changed);
        }
        if self.thread.observed
            && let Some(lock) = self.state.table.get(name)
        {
            let renewed = contents(name, lock);
            self.emit(EventKind::Renewed, renewed, None);
        }
        deadline
    }
}
