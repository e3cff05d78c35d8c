//! The life of a transaction that other threads see (`queue/transaction.rs`): it is found by its locks, kept alive,
//! and aborted.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the registry; begin, abort and end |
//! | `renewal.rs` | the timer that renews the locks during a wait, or automatically |
//! | `locks.rs` | operations on one lock, be it a key's or a space's |

mod locks;
mod renewal;

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_utils::CachePadded;

pub(crate) use self::locks::Whereabouts;
use super::Engine;
use crate::error::AcquireError;
use crate::queue::{Phase, Published, TransactionCore};
use crate::sync::{Arc, MODELLED, Mutex, MutexGuard};
use crate::table::Layout;
use crate::types::{Key, OwnerId};

const STRIPE_BITS: u32 = if MODELLED { 1 } else { 6 };

/// The transactions that have a shared part, by owner and id. The lock of a stripe comes before that of a transaction.
#[derive(Debug)]
pub(super) struct Transactions(Box<[CachePadded<Mutex<Stripe>>]>);

#[derive(Debug, Default)]
struct Stripe {
    cores: BTreeMap<(u64, u64), Arc<TransactionCore>>,
    /// The number of ids that it has given out.
    begun: u64,
}

impl Transactions {
    pub(super) fn new() -> Self {
        let stripe = |_| CachePadded::new(Mutex::new(Stripe::default()));
        Self((0..1 << STRIPE_BITS).map(stripe).collect())
    }

    fn index(owner: u64) -> u64 {
        owner.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - STRIPE_BITS)
    }

    fn stripe(&self, owner: u64) -> MutexGuard<'_, Stripe> {
        self.0[Self::index(owner) as usize].lock()
    }

    fn get(&self, owner: u64, id: u64) -> Option<Arc<TransactionCore>> {
        self.stripe(owner).cores.get(&(owner, id)).cloned()
    }
}

/// The transactions of one owner that have published a lock on one key, by its token. The sharers of a key are asked for one
/// after the other, and all may have the same owner.
#[derive(Debug, Default)]
pub(super) struct HolderCache {
    of: Option<(u64, Key)>,
    holders: Vec<(u64, Arc<TransactionCore>)>,
}

impl HolderCache {
    /// The transaction that has published that lock. Takes time in the number of the owner's transactions, unless the last
    /// call was for the same owner and key.
    pub(super) fn get(
        &mut self,
        all: &Transactions,
        owner: u64,
        (key, token): (Key, u64),
    ) -> Option<Arc<TransactionCore>> {
        if self.of.replace((owner, key)) != self.of {
            let stripe = all.stripe(owner);
            let own = stripe.cores.range((owner, 0)..=(owner, u64::MAX));
            self.holders.clear();
            self.holders
                .extend(own.filter_map(|(_, it)| Some((it.token_of(key)?, Arc::clone(it)))));
            self.holders.sort_unstable_by_key(|it| it.0);
        }
        let place = self.holders.binary_search_by_key(&token, |it| it.0).ok()?;
        Some(Arc::clone(&self.holders[place].1))
    }
}

/// The operations on transactions. The caller holds no lock of a queue or of a space.
#[derive(Clone, Copy)]
pub(crate) struct TransactionHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> TransactionHandler<'e, L> {
    #[inline(always)]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Makes the shared part of a transaction. None of its locks was granted before the clock reading `begun`.
    pub(crate) fn register(self, owner: u64, ttl: Duration, begun: u64) -> Arc<TransactionCore> {
        let time = &self.engine.time;
        let published = Published {
            renew_at: time.part(time.tick_of(begun), ttl, 3),
            ..Published::default()
        };
        let mut stripe = self.engine.transactions.stripe(owner);
        stripe.begun += 1;
        let core = Arc::new(TransactionCore {
            id: stripe.begun << STRIPE_BITS | Transactions::index(owner),
            owner,
            ttl,
            state: Mutex::new(published),
        });
        stripe.cores.insert((owner, core.id), Arc::clone(&core));
        core
    }

    /// Whether another transaction of the same owner is known to have that lock.
    pub(crate) fn is_of_another(self, core: &TransactionCore, lock: (Key, u64)) -> bool {
        let (all, spaces) = (&self.engine.transactions, self.engine.spaces());
        let holder = match spaces.of(lock.0) {
            Some(space) => all.get(core.owner, spaces.transaction_of(&space, lock)),
            None => HolderCache::default().get(all, core.owner, lock),
        };
        holder.is_some_and(|it| it.id != core.id)
    }

    /// Ends a transaction for other threads, and returns the phase that it was in. Its locks stay.
    pub(crate) fn end(self, core: &TransactionCore) -> Phase {
        let (phase, timer) = {
            let mut state = core.state.lock();
            (
                std::mem::replace(&mut state.phase, Phase::Ended),
                state.timer.take(),
            )
        };
        self.stop_timer(timer);
        let mut stripe = self.engine.transactions.stripe(core.owner);
        stripe.cores.remove(&(core.owner, core.id));
        phase
    }

    /// Fails the transaction's wait, and releases its locks. It is wounded `by` an older one, or else its handle asks for
    /// it. False if it is in a phase that rules that out.
    pub(crate) fn abort(self, core: &TransactionCore, by: Option<OwnerId>) -> bool {
        let (locks, waiter) = {
            let mut state = core.state.lock();
            match (state.phase, by) {
                (Phase::Active, _) | (Phase::Prepared, None) => state.phase = Phase::Aborted(by),
                _ => return false,
            }
            (std::mem::take(&mut state.locks), state.waiter.upgrade())
        };
        if let Some(waiter) = waiter
            && !self
                .engine
                .waits()
                .fail(&waiter, AcquireError::Aborted { by })
            && let Some(granted) = waiter.untaken()
        {
            // Its task may not run for a long time.
            let _ = self.release(waiter.key(), granted.token);
        }
        for (key, token) in locks {
            // An error says that the lock is over, or is no longer here.
            let _ = self.release(key, token);
        }
        true
    }
}
