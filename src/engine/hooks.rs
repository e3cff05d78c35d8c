//! Hooks: how the engine calls a part that many programs never use.
//!
//! Each engine fires timers, trims its maps and closes. If that code named such a part, every
//! program would link all of it. So it calls a trait object, which the first use of the part
//! installs. Until then the part has nothing to do.
//!
//! | part | trait | installed by |
//! |---|---|---|
//! | sessions | [`PartHooks`] | `SessionHandler::open_until` and `grant_set` |
//! | spaces | [`PartHooks`] | `SpaceHandler::open` |
//! | transactions | `TransactionHooks` | `Transactions::next_id` |
//! | the keeper | `KeeperHooks` | `AuthorityState::install` |
//!
//! A slot is empty, and then installed for ever. The first use may race with the close of the
//! engine: each writes, and then reads what the other writes. Both take the slot's mutex in
//! between. If the first use has it first, the close finds the hooks. If the close has it first,
//! that use finds the engine closed, and so does each later one: it has acquired the hooks.

#[cfg(all(test, tenure_loom))]
mod models;

use std::task::Waker;

use super::Engine;
use super::thread_state::ThreadState;
use crate::sync::{Mutex, OnceLock};
use crate::table::Layout;

/// The calls of the engine into its sessions, or into its spaces.
pub(super) trait PartHooks<L: Layout>: Sync {
    /// The timer of the session or space with that number is due. Called within an operation.
    fn timer_fired(&self, engine: &Engine<L>, thread: &mut ThreadState, number: u64);
    /// Frees the memory that is not in use.
    fn trim(&self, engine: &Engine<L>);
    /// The engine is closed. The caller wakes the result.
    fn close(&self, engine: &Engine<L>) -> Vec<Waker>;
}

/// The hooks of one part, from its first use on.
pub(super) struct HookSlot<H: ?Sized + 'static> {
    hooks: OnceLock<&'static H>,
    /// Orders the first use against the close of the engine.
    installing: Mutex<()>,
}

impl<H: ?Sized> HookSlot<H> {
    pub(super) fn new() -> Self {
        Self {
            hooks: OnceLock::new(),
            installing: Mutex::new(()),
        }
    }

    /// Called before the part gets any state. Only the first call has an effect.
    #[inline]
    pub(super) fn install(&self, hooks: &'static H) {
        if self.get().is_none() {
            self.install_slow(hooks);
        }
    }

    #[cold]
    #[inline(never)]
    fn install_slow(&self, hooks: &'static H) {
        let _installing = self.installing.lock();
        self.hooks.get_or_init(|| hooks);
    }

    /// `None` if the part was never used.
    #[inline]
    pub(super) fn get(&self) -> Option<&'static H> {
        self.hooks.get().copied()
    }

    /// The hooks, for a caller that has just marked the engine as closed.
    pub(super) fn get_for_close(&self) -> Option<&'static H> {
        let _installing = self.installing.lock();
        self.get()
    }
}
