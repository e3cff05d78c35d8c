//! Lets a manager outlive its last handle, as the client of a network does for its owned guards.

use std::fmt;

use super::{Life, LockManager};
use crate::sync::Arc;

/// Gets a new handle when the last one is dropped.
pub(super) struct Heir(Box<dyn FnOnce(LockManager) + Send + Sync>);

impl LockManager {
    /// Makes the drop of the last handle pass a new one to `heir`. The manager ends with that one.
    pub(crate) fn outlive_handles(&self, heir: impl FnOnce(Self) + Send + Sync + 'static) {
        let is_first = self.life.heir.set(Heir(Box::new(heir))).is_ok();
        debug_assert!(is_first, "a manager has one heir");
    }

    /// Whether an owned guard or a future has the engine, for the only handle of a manager without
    /// a keeper. A thread that is within a call of the engine counts too.
    pub(crate) fn has_owned_guards(&self) -> bool {
        let of_handle_and_life = 2;
        let of_driver_and_its_thread = self.life.driver.get().map_or(0, |_| 2);
        Arc::strong_count(&self.engine) > of_handle_and_life + of_driver_and_its_thread
    }
}

impl Life {
    /// Returns whether the manager lives on.
    pub(super) fn pass_to_heir(&mut self) -> bool {
        let Some(Heir(heir)) = self.heir.take() else {
            return false;
        };
        let locks = LockManager::assemble(Arc::clone(&self.engine));
        locks.driven_by(self.driver.take(), self.keeper.take());
        heir(locks);
        true
    }
}

impl fmt::Debug for Heir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Heir")
    }
}
