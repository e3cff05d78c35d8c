//! The registry in which the search for deadlocks finds transactions. Their logic is in
//! `src/transaction`, above the engine, which calls it only by [`TransactionHooks`].

use std::collections::BTreeMap;

use crossbeam_utils::CachePadded;

use super::Engine;
use super::hooks::HookSlot;
use super::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::queue::{HolderCache, LockName, TransactionCore, Waiter};
use crate::sync::{Arc, AtomicBool, MODELLED, Mutex, MutexGuard};
use crate::table::Layout;
use crate::types::{OwnerId, SharedSort};

/// The events of the engine that a transaction has to act on.
pub(crate) trait TransactionHooks<L: Layout>: Sync {
    /// It has joined a queue. Fails if it was aborted before.
    fn begin_wait(
        &self,
        engine: &Engine<L>,
        core: &TransactionCore,
        waiter: &Arc<Waiter>,
    ) -> Result<(), AcquireError>;
    /// An older transaction of that owner waits for it.
    fn wound(&self, engine: &Engine<L>, core: &TransactionCore, by: OwnerId);
    /// Its timer is due. Called within an operation.
    fn timer_fired(&self, engine: &Engine<L>, thread: &mut ThreadState, owner: OwnerId, id: u64);
}

const STRIPE_BITS: u32 = if MODELLED { 1 } else { 6 };

/// The transactions that have a shared part, by owner and id. The lock of a stripe comes before
/// that of a transaction.
pub(crate) struct Transactions<L: Layout> {
    /// Set before the first transaction gets its id.
    hooks: HookSlot<dyn TransactionHooks<L>>,
    stripes: super::LazyStripes<CachePadded<Mutex<TransactionStripe>>, { 1 << STRIPE_BITS }>,
    /// Held from the check that a lock is of no other transaction until it is published. It comes
    /// before all other locks.
    pub(crate) resuming: Mutex<()>,
    /// The lock of a guard on another node has ever arrived here.
    pub(crate) has_far_guards: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct TransactionStripe {
    pub(crate) cores: BTreeMap<(OwnerId, u64), Arc<TransactionCore>>,
    /// The number of ids that it has given out.
    begun: u64,
}

impl<L: Layout> Transactions<L> {
    pub(crate) fn new() -> Self {
        Self {
            stripes: super::stripes(),
            hooks: HookSlot::new(),
            resuming: Mutex::new(()),
            has_far_guards: AtomicBool::new(false),
        }
    }

    pub(crate) fn index(owner: OwnerId) -> u64 {
        owner.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - STRIPE_BITS)
    }

    pub(crate) fn stripe(&self, owner: OwnerId) -> MutexGuard<'_, TransactionStripe> {
        self.stripes[Self::index(owner) as usize].lock()
    }

    #[inline(never)]
    pub(crate) fn of_owner(&self, owner: OwnerId) -> Vec<Arc<TransactionCore>> {
        let stripe = self.stripe(owner);
        let own = stripe.cores.range((owner, 0)..=(owner, u64::MAX));
        own.map(|(_, core)| Arc::clone(core)).collect()
    }

    /// Those whose guards are on this node.
    pub(crate) fn guarded(&self) -> Vec<Arc<TransactionCore>> {
        let mut guarded = vec![];
        for stripe in self.stripes.iter() {
            let stripe = stripe.lock();
            let cores = stripe.cores.values();
            guarded.extend(cores.filter(|core| !core.state.lock().is_recorded).cloned());
        }
        guarded
    }

    /// A new id for a transaction of that owner, whose stripe is locked.
    #[inline]
    pub(crate) fn next_id(
        &self,
        stripe: &mut TransactionStripe,
        owner: OwnerId,
        hooks: &'static dyn TransactionHooks<L>,
    ) -> u64 {
        self.hooks.install(hooks);
        stripe.begun += 1;
        stripe.begun << STRIPE_BITS | Self::index(owner)
    }

    /// Whether any transaction has ever had a shared part, as each has that waits with a lock.
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.hooks.get().is_some()
    }

    /// For a caller that has met a transaction.
    pub(super) fn hooks(&self) -> &dyn TransactionHooks<L> {
        self.hooks.get().expect("a transaction has got its id")
    }

    /// The caller may hold the lock of a space.
    pub(crate) fn has(&self, owner: OwnerId, id: u64) -> bool {
        self.stripe(owner).cores.contains_key(&(owner, id))
    }

    pub(crate) fn get(&self, owner: OwnerId, id: u64) -> Option<Arc<TransactionCore>> {
        self.stripe(owner).cores.get(&(owner, id)).cloned()
    }
}

impl HolderCache {
    /// The transaction that has published that lock. Takes time in the number of the owner's
    /// transactions, unless the last call was for the same owner and key.
    pub(crate) fn get(
        &mut self,
        all: &Transactions<impl Layout>,
        owner: OwnerId,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>> {
        let (key, token) = lock;
        if self.of != Some((owner, key)) {
            self.of = Some((owner, key));
            let stripe = all.stripe(owner);
            let own = stripe.cores.range((owner, 0)..=(owner, u64::MAX));
            self.holders.clear();
            for (_, core) in own {
                if let Some(held) = core.token_of(key) {
                    self.holders.push((held, Arc::clone(core)));
                }
            }
            self.holders.order_by_key(|holder| holder.0);
        }
        let index = self
            .holders
            .binary_search_by_key(&token, |holder| holder.0)
            .ok()?;
        Some(Arc::clone(&self.holders[index].1))
    }
}
