//! Interventions: changes of a lease that bypass its guard. These are `revoke`, `replace`, `transfer`, `set_ttl` and a
//! release by token.
//!
//! A transaction has to know at each grant that it still has all its locks. Before its deadline a lock is lost only by
//! an intervention. So interventions are counted by owner, and the transaction validates its locks only if its owner's
//! counter has changed. Owners share counters, which costs a needless validation now and then.
//!
//! | the counter | meaning | the transaction |
//! |---|---|---|
//! | as before the last validation | no intervention has begun since | trusts that validation |
//! | another value, none under way | some have finished | validates, and remembers the value |
//! | some under way | a lock may end at any moment | validates, and does so the next time too |
//!
//! The counter changes before the lease does, and the transaction reads it after its grant. So a grant that follows
//! the loss of a lock sees the change.

use std::sync::OnceLock;

use super::Engine;
use crate::sync::{AtomicU64, MODELLED, Ordering};
use crate::table::{Layout, Name};

const COUNTER_BITS: u32 = if MODELLED { 1 } else { 10 };
/// One finished intervention. The bits below count those under way.
const FINISHED: u64 = 1 << 20;

/// The counters of all owners. A manager has none before its first transaction.
#[derive(Debug, Default)]
pub(crate) struct Interventions(OnceLock<Box<[InterventionCounter]>>);

/// The interventions in the leases of some owners.
#[derive(Debug, Default)]
pub(crate) struct InterventionCounter(AtomicU64);

/// An intervention that is under way until this is dropped.
pub(crate) struct Intervention<'e>(&'e InterventionCounter);

impl Interventions {
    /// The counter of that owner. From now on, interventions are counted.
    #[inline]
    pub(crate) fn counter(&self, owner: u64) -> &InterventionCounter {
        let new = || {
            (0..1 << COUNTER_BITS)
                .map(|_| InterventionCounter::default())
                .collect()
        };
        let at = owner.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - COUNTER_BITS);
        &self.0.get_or_init(new)[at as usize]
    }

    /// Begins an intervention in a lease of that owner, which the caller has found.
    pub(super) fn begin(&self, owner: u64) -> Option<Intervention<'_>> {
        self.0.get()?;
        let counter = self.counter(owner);
        counter.0.fetch_add(1, Ordering::SeqCst);
        Some(Intervention(counter))
    }
}

impl InterventionCounter {
    /// A value to remember, read before a validation. If an intervention is under way, the counter never has it.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.0.load(Ordering::SeqCst) & !(FINISHED - 1)
    }

    /// Whether no intervention has been under way since that version was read.
    #[inline]
    pub(crate) fn is_still(&self, version: u64) -> bool {
        self.0.load(Ordering::SeqCst) == version
    }
}

impl Drop for Intervention<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(FINISHED - 1, Ordering::SeqCst);
    }
}

impl<L: Layout> Engine<L> {
    /// Begins an intervention in the lease with that token.
    #[inline]
    pub(crate) fn intervene(&self, name: &Name) -> Option<Intervention<'_>> {
        self.interventions.0.get()?;
        let lease = self.find(name, self.time.now())?;
        self.interventions.begin(lease.contents.owner)
    }
}
