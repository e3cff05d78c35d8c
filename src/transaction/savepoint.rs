//! Savepoints: a transaction releases the locks that it has taken since.

use std::sync::atomic::{AtomicU64, Ordering};

use super::list::Lock;
use super::state::State;
use super::{SavepointState, Transaction};
use crate::queue::Steps;
use crate::types::Mode;

/// A point in a transaction, made by [`Transaction::savepoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint {
    /// Unique in the process.
    number: u64,
    step: u64,
}

impl State {
    /// The steps of each lock, as the savepoints divide them. They are at the index of their lock,
    /// so the holes have some too.
    pub(super) fn steps(&self) -> Vec<Steps> {
        let rare = self.rare.as_deref();
        let points = rare.map_or(&[][..], |rare| &rare.savepoints);
        let strengthened = rare.map_or(&[][..], |rare| &rare.strengthened);
        let mut all = Vec::with_capacity(self.locks.with_holes().len());
        for (at, lock) in self.locks.with_holes().iter().enumerate() {
            let step = if lock.is_resumed() {
                0
            } else {
                points.partition_point(|point| point.locks <= at) as u64
            };
            all.push(Steps::from_elem((step, lock.mode()), 1));
        }
        // From the last upgrade back, so that the first step ends with the first mode.
        for (at, &(key, before)) in strengthened.iter().enumerate().rev() {
            let Some(index) = self.locks.index_of(key) else {
                continue;
            };
            let steps = &mut all[index];
            let (first_step, after) = steps[0];
            let step = points.partition_point(|point| point.strengthened <= at) as u64;
            steps[0] = (first_step, before);
            steps.push((step.max(first_step), after));
        }
        all
    }
}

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
            && step.is_none_or(|step| step == last.savepoint.step)
        {
            return last.savepoint;
        }
        let savepoint = Savepoint {
            number: NEXT.fetch_add(1, Ordering::Relaxed),
            step: step.unwrap_or(rare.savepoints.len() as u64 + 1),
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
        if let Some(holder) = &rare.coordinated {
            holder.roll_back(savepoint.step);
            return;
        }
        let strengthened = rare.strengthened.split_off(point.strengthened);
        let resumed: Vec<Lock> = state
            .locks
            .from(point.locks)
            .filter(|lock| lock.is_resumed())
            .copied()
            .collect();
        // The caller gives up the work under these locks, in force or not.
        let _ = state.release_from_but(engine, point.locks, &resumed);
        let _call = state.hold_imports(engine);
        for (key, mode) in strengthened.into_iter().rev() {
            if matches!(mode, Mode::Permit { .. }) {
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
        }
    }
}
