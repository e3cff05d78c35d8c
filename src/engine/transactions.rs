//! The life of a transaction that other threads see (`queue/transaction.rs`): it is found by its
//! locks, kept alive, and aborted.
//!
//! | file | job |
//! |---|---|
//! | this file | the registry; begin, abort and end |
//! | `renewal.rs` | the timer that renews the locks during a wait, or automatically |
//! | `locks.rs` | operations on one lock, of a key or of a space |
//! | `moves.rs`, `publishers.rs` | on a node: exports and imports |
//! | `resumed.rs` | which transaction has a lock that was resumed |

mod locks;
mod moves;
mod publishers;
mod renewal;
mod resumed;

use std::time::Duration;

use crossbeam_utils::CachePadded;

pub(crate) use self::locks::{Location, lost, moved};
pub(super) use self::publishers::Publishers;
use super::Engine;
use super::call::{Call, Member, Op};
use super::journal::Commit;
use super::ticks::ENDLESS;
use crate::collections::{CompactSort, SortedMap};
use crate::error::{AcquireError, TransactionError};
use crate::queue::{HolderCache, LockName, Phase, Published, TransactionCore};
use crate::sync::wake::run_unless_postponed;
use crate::sync::{Arc, AtomicBool, MODELLED, Mutex, MutexGuard, Ordering};
use crate::table::Layout;
use crate::types::{HolderId, Key, OwnerId};

const STRIPE_BITS: u32 = if MODELLED { 1 } else { 6 };

/// The number of a guard's transaction is `[restarts | id]`, mixed with the origin of its engine.
/// The id has this many bits.
const ID_BITS: u32 = 48;

/// The transactions that have a shared part, by owner and id. The lock of a stripe comes before
/// that of a transaction.
#[derive(Debug)]
pub(super) struct Transactions {
    stripes: Box<[CachePadded<Mutex<Stripe>>]>,
    /// Held from the check that a lock is of no other transaction until it is published. It comes
    /// before all other locks.
    resuming: Mutex<()>,
    /// The lock of a guard on another node has ever arrived here.
    has_far_guards: AtomicBool,
}

#[derive(Debug, Default)]
struct Stripe {
    cores: SortedMap<(u64, u64), Arc<TransactionCore>>,
    /// The number of ids that it has given out.
    begun: u64,
}

impl Transactions {
    pub(super) fn new() -> Self {
        let stripe = |_| CachePadded::new(Mutex::new(Stripe::default()));
        Self {
            stripes: (0..1 << STRIPE_BITS).map(stripe).collect(),
            resuming: Mutex::new(()),
            has_far_guards: AtomicBool::new(false),
        }
    }

    fn index(owner: u64) -> u64 {
        owner.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - STRIPE_BITS)
    }

    fn stripe(&self, owner: u64) -> MutexGuard<'_, Stripe> {
        self.stripes[Self::index(owner) as usize].lock()
    }

    /// The caller may hold the lock of a space.
    pub(super) fn has(&self, owner: u64, id: u64) -> bool {
        self.stripe(owner).cores.contains_key(&(owner, id))
    }

    fn get(&self, owner: u64, id: u64) -> Option<Arc<TransactionCore>> {
        self.stripe(owner).cores.get(&(owner, id)).cloned()
    }
}

impl HolderCache {
    /// The transaction that has published that lock. Takes time in the number of the owner's
    /// transactions, unless the last call was for the same owner and key.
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
                .extend(own.filter_map(|(_, core)| Some((core.token_of(key)?, Arc::clone(core)))));
            self.holders.compact_sort_by_key(|holder| holder.0);
        }
        let index = self
            .holders
            .binary_search_by_key(&token, |holder| holder.0)
            .ok()?;
        Some(Arc::clone(&self.holders[index].1))
    }
}

/// The operations on transactions. The caller holds no lock of a queue or of a space.
#[derive(Clone, Copy)]
pub(crate) struct TransactionHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
    /// A range counts as far as this node has it: the call is a forwarded one, and goes on to its
    /// other shards.
    in_part: bool,
    /// That call is for a lock in a space. If the node has dropped the space, the key says nothing
    /// about the lock's shard.
    in_space: bool,
}

impl<'e, L: Layout> TransactionHandler<'e, L> {
    #[inline(always)]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self {
            engine,
            in_part: false,
            in_space: false,
        }
    }

    pub(crate) fn in_part(self) -> Self {
        Self {
            in_part: true,
            ..self
        }
    }

    /// The handler for a forwarded call.
    pub(crate) fn for_call(self, call: &Call) -> Self {
        let key = call.lock.0;
        let node = self.engine.node();
        // A raw key may have the same form. Its call goes to the key's own position.
        let is_own = |position: &[u8]| position == call.position;
        let in_space = key.space_of_lock().is_some()
            && node.and_then(|node| node.routes.at(key, None, is_own)) != Some(true);
        Self {
            in_space,
            ..self.in_part()
        }
    }

    /// Makes the shared part of a guard's transaction. None of its locks was granted before the
    /// clock reading `begun`.
    pub(crate) fn register(self, owner: u64, ttl: Duration, begun: u64) -> Arc<TransactionCore> {
        let mut stripe = self.engine.transactions.stripe(owner);
        let core = self.new_core(&mut stripe, (owner, None), ttl, begun);
        stripe.cores.insert((owner, core.id), Arc::clone(&core));
        core
    }

    /// The same for a transaction by id. No other thread finds it before [`enlist`](Self::enlist).
    pub(crate) fn core_by_id(
        self,
        id: HolderId,
        ttl: Duration,
        begun: u64,
    ) -> Arc<TransactionCore> {
        let mut stripe = self.engine.transactions.stripe(id.owner().0);
        self.new_core(&mut stripe, (id.owner().0, Some(id.number())), ttl, begun)
    }

    pub(crate) fn enlist(self, core: &Arc<TransactionCore>) {
        let mut stripe = self.engine.transactions.stripe(core.owner);
        stripe.cores.insert((core.owner, core.id), Arc::clone(core));
    }

    #[inline(always)]
    fn new_core(
        self,
        stripe: &mut Stripe,
        (owner, number): (u64, Option<u64>),
        ttl: Duration,
        begun: u64,
    ) -> Arc<TransactionCore> {
        let time = &self.engine.time;
        stripe.begun += 1;
        let id = stripe.begun << STRIPE_BITS | Transactions::index(owner);
        Arc::new(TransactionCore {
            id,
            owner,
            ttl,
            state: Mutex::new(Published {
                number: number.unwrap_or(id ^ self.engine.outbox.origin()),
                is_by_id: number.is_some(),
                renew_at: time.part(time.tick_of(begun), ttl, 3),
                ..Published::default()
            }),
        })
    }

    /// The [`TransactionCore::id`] that a guard on this node would have, if it has or had that id
    /// in the cluster.
    pub(crate) fn id_of_guard(self, id: HolderId) -> u64 {
        (id.number() ^ self.engine.outbox.origin()) & ((1 << ID_BITS) - 1)
    }

    /// The transaction with that id, if its guard is on this node.
    pub(crate) fn with_guard(self, id: HolderId) -> Option<Arc<TransactionCore>> {
        let own = self.id_of_guard(id);
        let core = self.engine.transactions.get(id.owner().0, own)?;
        let state = core.state.lock();
        let has_guard = state.number == id.number() && !state.is_by_id;
        drop(state);
        has_guard.then_some(core)
    }

    /// The transaction with that id, if it has published a lock on the key. Takes time in the
    /// number of its owner's transactions, unless its guard is here.
    pub(in crate::engine) fn find_by_id(
        self,
        id: HolderId,
        key: Key,
    ) -> Option<Arc<TransactionCore>> {
        let is_wanted = |core: &Arc<TransactionCore>| {
            let state = core.state.lock();
            state.number == id.number() && state.locks.contains_key(&key)
        };
        let all = || self.engine.transactions.of_owner(id.owner().0);
        self.with_guard(id)
            .or_else(|| all().into_iter().find(is_wanted))
    }

    /// Notes for the journals of these locks that a guard has them, or has changed.
    #[inline]
    pub(crate) fn note(self, core: &TransactionCore, locks: impl IntoIterator<Item = LockName>) {
        if let Some(journals) = self.engine.journals()
            && !core.state.lock().is_by_id
            && let Some(shared) = self.engine.transactions.get(core.owner, core.id)
        {
            journals.note_transaction(&shared, locks);
        }
    }

    /// The same for all its locks.
    pub(crate) fn note_all(self, core: &TransactionCore) {
        if self.engine.table.has_journals() {
            self.note(core, core.locks());
        }
    }

    /// Waits until those of these locks are durable that are in shards with a journal, with the
    /// transaction as it is now.
    pub(crate) fn commit_of(
        self,
        core: &TransactionCore,
        locks: &[LockName],
    ) -> Option<Arc<Commit>> {
        let journals = self.engine.journals()?;
        self.note(core, locks.iter().copied());
        Some(journals.wait_for_journaled(locks))
    }

    /// The transaction of that owner that is known to have the lock.
    pub(crate) fn publisher(self, owner: u64, lock: LockName) -> Option<Arc<TransactionCore>> {
        let all = &self.engine.transactions;
        let spaces = self.engine.spaces();
        match spaces.of(lock.0) {
            Some(space) => all.get(owner, spaces.transaction_of(&space, lock)),
            None => HolderCache::default().get(all, owner, lock),
        }
    }

    /// Links a lock in a space to its transaction. Unless the node forwards, one by id answers only
    /// for the pieces on this node.
    pub(crate) fn link(self, core: &TransactionCore, lock: LockName) {
        let spaces = self.engine.spaces();
        if let Some(space) = spaces.of(lock.0) {
            let in_part = !self.engine.forward().is_on() && core.state.lock().is_by_id;
            spaces.set_transaction(&space, lock, core.id, in_part);
        }
    }

    /// Notes that a lock of the transaction has arrived without its guard.
    pub(crate) fn note_far_guard(self, core: &TransactionCore) {
        core.state.lock().has_guard_elsewhere = true;
        (self.engine.transactions.has_far_guards).store(true, Ordering::Relaxed);
    }

    /// Ends a transaction for other threads, and returns the phase that it was in. Its locks stay.
    pub(crate) fn end(self, core: &TransactionCore) -> Phase {
        let mut state = core.state.lock();
        let phase = std::mem::replace(&mut state.phase, Phase::Ended);
        let timer = state.timer.take();
        drop(state);
        self.stop_timer(timer);
        let mut stripe = self.engine.transactions.stripe(core.owner);
        stripe.cores.remove(&(core.owner, core.id));
        phase
    }

    /// Leaves the locks of a guard to their deadlines and to its automatic renewal. For a manager
    /// without records.
    pub(crate) fn abandon(self, core: &Arc<TransactionCore>) {
        let time = &self.engine.time;
        let core = Arc::clone(core);
        let renewed = core.state.lock().renew_until;
        let until = time.after(renewed.max(time.tick_of(time.now())) + 1, core.ttl);
        let end = move |engine: &Engine<L>| _ = engine.transactions().end(&core);
        self.engine.expiry().alarm(until, end);
    }

    /// Fails the transaction's wait, and releases its locks. It is wounded `by` an older one, or
    /// else its handle asks for it. False if it is in a phase that rules that out.
    pub(crate) fn abort(self, core: &TransactionCore, by: Option<OwnerId>) -> bool {
        let mut call = None;
        let mut state = core.state.lock();
        // See `resumed.rs`. The call comes before the lock of the state.
        if state.has_resumed {
            drop(state);
            call = self.engine.shards().begin_call();
            state = core.state.lock();
        }
        match (state.phase, by) {
            (Phase::Active, _) | (Phase::Prepared, None) => state.phase = Phase::Aborted(by),
            _ => return false,
        }
        let mut locks: Vec<_> = std::mem::take(&mut state.locks).into_iter().collect();
        if state.has_resumed {
            state.forfeited.extend(locks.iter().copied());
        }
        let waiter = state.waiter.upgrade();
        let is_by_id = state.is_by_id;
        drop(state);
        locks.compact_sort();
        if let Some(waiter) = waiter
            && !self
                .engine
                .waits()
                .fail(&waiter, AcquireError::Aborted { by })
            && let Some(granted) = waiter.untaken()
        {
            // Its task may not run for a long time.
            locks.push((waiter.key(), granted.token));
        }
        for &(key, _) in &locks {
            self.engine.table.keep_name_of_lost(key);
        }
        // Any other error says that the lock is over.
        let whole = self.engine.transactions();
        locks.retain(|&(key, token)| match whole.release(key, token) {
            Err(TransactionError::Moved { .. }) => true,
            released => released.is_err() && whole.has_rest((key, token)),
        });
        self.engine
            .forward()
            .ask(locks, Op::Abort(by), core.member());
        drop(call);
        if is_by_id {
            self.follow_later(core, Op::Abort(by));
        }
        true
    }

    /// Lets the records of a transaction by id follow, once the thread holds no lock.
    fn follow_later(self, core: &TransactionCore, op: Op) {
        let engine = self.engine.weak_share();
        let owner = core.owner;
        let id = core.id;
        run_unless_postponed(move || {
            if let Some(engine) = engine.upgrade()
                && let Some(core) = engine.transactions.get(owner, id)
                && let Some(records) = engine.records()
            {
                records.follow(&engine, &core, op);
            }
        });
    }

    /// Carries out a call that another node has forwarded for one lock of a transaction. Returns
    /// the tick until which the lock is safe.
    pub(in crate::engine) fn receive(
        self,
        id: HolderId,
        call: &Call,
    ) -> Result<u64, TransactionError> {
        let Some(core) = self.with_guard(id) else {
            let records = self.engine.records().ok_or(TransactionError::Closed)?;
            return records.receive(self.engine, call);
        };
        if let Op::Abort(by) = call.op {
            self.abort(&core, by);
            // A wound spares a transaction that is prepared.
            if core.state.lock().phase == Phase::Prepared {
                return Ok(ENDLESS);
            }
        }
        let applied = self.apply_to_lock(call.lock, call.op, Some(&core));
        // Afterwards: a wound may have released the lock just now.
        let phase = core.state.lock().phase;
        match (call.op, phase, applied) {
            (
                Op::Abort(_) | Op::Release { .. } | Op::Commit,
                _,
                Err(TransactionError::Moved { .. }),
            ) => applied,
            (Op::Abort(_), ..) => Ok(ENDLESS),
            (_, Phase::Aborted(by), _) => Err(TransactionError::Aborted { by }),
            _ => applied,
        }
    }
}

impl TransactionCore {
    /// Fails if it was aborted, or has ended.
    pub(crate) fn check_running(&self) -> Result<(), TransactionError> {
        match self.state.lock().phase {
            Phase::Aborted(by) => Err(TransactionError::Aborted { by }),
            Phase::Ended => Err(TransactionError::Ended),
            Phase::Active | Phase::Prepared => Ok(()),
        }
    }

    /// The description of the transaction in a call that it forwards.
    pub(crate) fn member(&self) -> Member {
        let state = self.state.lock();
        Member::Transaction {
            id: self.id_in(&state),
            ttl: self.ttl,
            age: state.age,
        }
    }
}
