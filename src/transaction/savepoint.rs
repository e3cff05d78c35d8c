//! Savepoints: a transaction releases the locks that it has taken since.

use std::sync::atomic::{AtomicU64, Ordering};

use super::list::LockOfList;
use super::{SavepointState, Transaction};
use crate::types::Mode;

/// A point in a transaction, made by [`Transaction::savepoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint {
    /// Unique in the process.
    number: u64,
    /// That of the next request of a coordinated transaction.
    step: Option<u64>,
}

/// # Savepoints
impl Transaction<'_> {
    /// Marks a point to which the transaction can return with [`rollback_to`](Self::rollback_to).
    #[must_use]
    pub fn savepoint(&mut self) -> Savepoint {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let locks = self.state.locks.with_holes().len();
        let step = self.state.coordinated().map(|holder| holder.next_step());
        let rare = self.state.rare();
        let strengthened = rare.strengthened.len();
        if let Some(last) = rare.savepoints.last()
            && (last.locks, last.strengthened) == (locks, strengthened)
            && step == last.savepoint.step
        {
            return last.savepoint;
        }
        let savepoint = Savepoint {
            number: NEXT.fetch_add(1, Ordering::Relaxed),
            step,
        };
        rare.savepoints.push(SavepointState {
            savepoint,
            locks,
            strengthened,
        });
        savepoint
    }

    /// Releases the locks that were taken after a savepoint, and gives those that got a stronger
    /// mode after it their old one.
    ///
    /// The savepoint stays valid. One that was made after it has no effect any more, and one of
    /// another transaction never has. A permit that was made exclusive stays exclusive.
    /// A lock that was [released early](Self::unlock) does not come back. One that was
    /// [resumed](Self::resume) stays, since it may be older than the savepoint.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut transaction = locks.transaction(1, Duration::from_secs(10));
    /// transaction.try_lock("a", Mode::Shared)?;
    /// let before = transaction.savepoint();
    /// transaction.try_lock("a", Mode::Exclusive)?;
    /// transaction.try_lock("b", Mode::Exclusive)?;
    /// transaction.rollback_to(before);
    /// assert_eq!(locks.holder("a")?.map(|holder| holder.mode), Some(Mode::Shared));
    /// assert_eq!(locks.holder("b")?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn rollback_to(&mut self, savepoint: Savepoint) {
        self.roll_back(savepoint, Permits::StayExclusive);
    }

    pub(super) fn roll_back(&mut self, savepoint: Savepoint, permits: Permits) {
        let engine = self.engine.get();
        let state = &mut self.state;
        let rare = state.rare();
        let Some(at) = rare
            .savepoints
            .iter()
            .rposition(|point| point.savepoint == savepoint)
        else {
            return;
        };
        let point = rare.savepoints[at];
        rare.savepoints.truncate(at + 1);
        if let (Some(holder), Some(step)) = (&rare.coordinated, savepoint.step) {
            holder.roll_back(step);
            return;
        }
        let strengthened = rare.strengthened.split_off(point.strengthened);
        let resumed: Vec<LockOfList> = state
            .locks
            .from(point.locks)
            .filter(|lock| lock.is_resumed())
            .copied()
            .collect();
        // The caller gives up the work under these locks, in force or not.
        let _ = state.release_from_but(engine, point.locks, &resumed);
        let _call = state.hold_imports(engine);
        for (key, mode) in strengthened.into_iter().rev() {
            let is_permit = matches!(mode, Mode::Permit { .. });
            if is_permit && permits == Permits::StayExclusive {
                continue;
            }
            let Some(index) = state.locks.index_of(key) else {
                continue;
            };
            let lock = *state.locks.at(index);
            if state.is_taken_over(&lock) {
                continue;
            }
            match engine.transactions().weaken(key, lock.token, mode) {
                Ok(handle) => state.locks.at(index).handle = handle,
                // The next call finds that the lock is lost, or has left.
                Err(_) => continue,
            }
            state.locks.at(index).set_mode(mode);
            if let Some(core) = state.core.as_ref().filter(|_| is_permit) {
                core.state.lock().has_permit = true;
            }
        }
    }
}

/// What a rollback does to the permits that were made exclusive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Permits {
    StayExclusive,
    /// The request has failed, so its caller has never had the stronger mode.
    Return,
}
