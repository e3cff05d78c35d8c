//! Savepoints: a transaction gives back what it has locked since.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Transaction;
use crate::types::Mode;

/// A point in a transaction, made by [`Transaction::savepoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint {
    /// Tells it from all others in the process.
    number: u64,
}

/// A savepoint, and the lengths of the transaction's lists at it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    savepoint: Savepoint,
    pub(super) locks: usize,
    strengthened: usize,
}

impl Transaction<'_> {
    /// Marks a point to which the transaction can return with [`rollback_to`](Self::rollback_to).
    #[must_use]
    pub fn savepoint(&mut self) -> Savepoint {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let locks = self.state.locks.places().len();
        let rare = self.state.rare();
        let strengthened = rare.strengthened.len();
        if let Some(last) = rare.savepoints.last()
            && (last.locks, last.strengthened) == (locks, strengthened)
        {
            return last.savepoint;
        }
        let savepoint = Savepoint {
            number: NEXT.fetch_add(1, Ordering::Relaxed),
        };
        rare.savepoints.push(Mark {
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
    /// A lock that was [released early](Self::unlock) does not come back.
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
    /// assert_eq!(locks.holder("a").map(|holder| holder.mode), Some(Mode::Shared));
    /// assert_eq!(locks.holder("b"), None);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn rollback_to(&mut self, savepoint: Savepoint) {
        let (engine, state) = (self.engine.get(), &mut self.state);
        let rare = state.rare();
        let Some(at) = rare
            .savepoints
            .iter()
            .rposition(|it| it.savepoint == savepoint)
        else {
            return;
        };
        let mark = rare.savepoints[at];
        rare.savepoints.truncate(at + 1);
        let strengthened = rare.strengthened.split_off(mark.strengthened);
        // The caller gives up the work under these locks, in force or not.
        let _ = state.release_from(engine, mark.locks);
        for (key, mode) in strengthened.into_iter().rev() {
            // Without a handle the lock is lost, which the next call finds.
            if let Some(lock) = state.locks.place_of(key).map(|at| state.locks.at(at))
                && !matches!(mode, Mode::Permit { .. })
                && let Some(handle) = engine.transactions().weaken(key, lock.token, mode)
            {
                lock.handle = handle;
                lock.set_mode(mode);
            }
        }
    }
}
