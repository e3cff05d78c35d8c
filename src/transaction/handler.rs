//! The life of a transaction that other threads see (`queue/transaction.rs`): it is found by its
//! locks, kept alive, and aborted.
//!
//! | file | job |
//! |---|---|
//! | this file | begin, abort and end; the hooks of the engine |
//! | `renewal.rs` | the timer that renews the locks during a wait, or automatically |
//! | `locks.rs` | operations on one lock, of a key or of a space |
//! | `resumed.rs` | which transaction has a lock that was resumed |

mod locks;
mod renewal;
mod resumed;

use std::time::Duration;

pub(super) use self::locks::earlier;
pub(crate) use self::locks::{Location, lost, moved};
use crate::engine::Engine;
use crate::engine::seam::{Commit, NotedHolder};
use crate::engine::thread_state::ThreadState;
use crate::engine::transactions::{TransactionHooks, TransactionStripe};
use crate::error::{AcquireError, TransactionError};
use crate::queue::{HolderCache, LockName, Published, TransactionCore, TransactionPhase, Waiter};
use crate::sync::wake::{postpone, run_unless_postponed};
use crate::sync::{Arc, Mutex, Ordering};
use crate::table::Wide;
use crate::types::{HolderId, OwnerId, Timestamp};

/// The number of a guard's transaction is `[restarts | id]`, mixed with the origin of its engine.
/// The id has this many bits.
const ID_BITS: u32 = 48;

/// The operations on transactions. The caller holds no lock of a queue or of a space.
#[derive(Clone, Copy)]
pub(crate) struct TransactionHandler<'e> {
    pub(crate) engine: &'e Engine,
    /// A range counts as far as this node has it: its coordinator asks the other shards.
    pub(crate) in_part: bool,
    /// Its caller waits until the answer is durable. So the end of a term does not shorten that.
    pub(crate) is_durable: bool,
}

impl Engine {
    #[inline]
    pub(crate) fn transactions(&self) -> TransactionHandler<'_> {
        TransactionHandler {
            engine: self,
            in_part: false,
            is_durable: false,
        }
    }
}

struct EngineHooks;

impl TransactionHooks<Wide> for EngineHooks {
    fn begin_wait(
        &self,
        engine: &Engine,
        core: &TransactionCore,
        waiter: &Arc<Waiter>,
    ) -> Result<(), AcquireError> {
        engine.transactions().begin_wait(core, waiter)
    }

    fn wound(&self, engine: &Engine, core: &TransactionCore, by: OwnerId) {
        engine.transactions().abort(core, Some(by));
    }

    fn timer_fired(&self, engine: &Engine, thread: &mut ThreadState, owner: OwnerId, id: u64) {
        engine.transactions().timer_fired(thread, owner, id);
    }
}

impl TransactionHandler<'_> {
    pub(crate) fn in_part(self) -> Self {
        Self {
            in_part: true,
            ..self
        }
    }

    /// Makes the shared part of a guard's transaction. None of its locks was granted before the
    /// clock reading `begun`.
    pub(crate) fn register(
        self,
        owner: OwnerId,
        ttl: Duration,
        begun: Timestamp,
    ) -> Arc<TransactionCore> {
        let mut stripe = self.engine.transactions.stripe(owner);
        let core = self.new_core(&mut stripe, owner, None, ttl, begun);
        stripe.cores.insert((owner, core.id), Arc::clone(&core));
        core
    }

    /// Makes the shared part of a transaction without a guard. No other thread finds it before
    /// [`enlist`](Self::enlist).
    pub(crate) fn core_for_records(
        self,
        id: HolderId,
        ttl: Duration,
        begun: Timestamp,
    ) -> Arc<TransactionCore> {
        let mut stripe = self.engine.transactions.stripe(id.owner());
        self.new_core(&mut stripe, id.owner(), Some(id.number()), ttl, begun)
    }

    pub(crate) fn enlist(self, core: &Arc<TransactionCore>) {
        let mut stripe = self.engine.transactions.stripe(core.owner);
        stripe.cores.insert((core.owner, core.id), Arc::clone(core));
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new_core(
        self,
        stripe: &mut TransactionStripe,
        owner: OwnerId,
        number: Option<u64>,
        ttl: Duration,
        begun: Timestamp,
    ) -> Arc<TransactionCore> {
        let time = &self.engine.time;
        let id = self
            .engine
            .transactions
            .next_id(stripe, owner, &EngineHooks);
        Arc::new(TransactionCore {
            id,
            owner,
            ttl,
            state: Mutex::new(Published {
                number: number.unwrap_or(id ^ self.engine.origin),
                is_recorded: number.is_some(),
                renew_at: time.part(time.tick_of(begun), ttl, 3),
                ..Published::default()
            }),
        })
    }

    /// The [`TransactionCore::id`] that a guard on this node would have, if it has or had that id
    /// in the cluster.
    pub(crate) fn id_of_guard(self, id: HolderId) -> u64 {
        (id.number() ^ self.engine.origin) & ((1 << ID_BITS) - 1)
    }

    /// The transaction with that id, if its guard is on this node.
    pub(crate) fn with_guard(self, id: HolderId) -> Option<Arc<TransactionCore>> {
        let own = self.id_of_guard(id);
        let core = self.engine.transactions.get(id.owner(), own)?;
        let state = core.state.lock();
        let has_guard = state.number == id.number() && !state.is_recorded;
        drop(state);
        has_guard.then_some(core)
    }

    /// Notes for the journals of these locks that a guard has them, or has changed.
    #[inline]
    pub(crate) fn note(self, core: &TransactionCore, locks: impl IntoIterator<Item = LockName>) {
        if let Some(journals) = self.engine.journaling()
            && !core.state.lock().is_recorded
            && let Some(shared) = self.engine.transactions.get(core.owner, core.id)
        {
            let _postponed = postpone();
            for lock in locks {
                journals.note_holder(
                    self.engine,
                    NotedHolder::Transaction(Arc::clone(&shared)),
                    lock,
                );
            }
        }
    }

    /// Notes for the journals of all its published locks that a guard has changed.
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
        let journals = self.engine.journaling()?;
        self.note(core, locks.iter().copied());
        Some(journals.wait_for_journaled(self.engine, locks))
    }

    /// The transaction of that owner that is known to have the lock.
    pub(crate) fn publisher(self, owner: OwnerId, lock: LockName) -> Option<Arc<TransactionCore>> {
        let all = &self.engine.transactions;
        let spaces = self.engine.spaces();
        match spaces.of(lock.0) {
            Some(space) => all.get(owner, spaces.transaction_of(&space, lock)),
            None => HolderCache::default().get(all, owner, lock),
        }
    }

    /// Links a lock in a space to its transaction. A recorded one answers only for the pieces on
    /// this node.
    pub(crate) fn link(self, core: &TransactionCore, lock: LockName) {
        let spaces = self.engine.spaces();
        if let Some(space) = spaces.of(lock.0) {
            let in_part = core.state.lock().is_recorded;
            spaces.set_transaction(&space, lock, core.id, in_part);
        }
    }

    /// Notes that a lock of the transaction has arrived without its guard.
    pub(crate) fn note_far_guard(self, core: &TransactionCore) {
        core.state.lock().has_guard_elsewhere = true;
        self.engine
            .transactions
            .has_far_guards
            .store(true, Ordering::Relaxed);
    }

    /// Ends a transaction for other threads, and returns the phase that it was in. Its locks stay.
    pub(crate) fn end(self, core: &TransactionCore) -> TransactionPhase {
        let mut state = core.state.lock();
        let phase = std::mem::replace(&mut state.phase, TransactionPhase::Ended);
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
        self.engine.expiry().alarm(until, move |engine: &Engine| {
            engine.transactions().end(&core);
        });
    }

    /// Fails the transaction's wait, and releases its locks. It is wounded `by` an older one, or
    /// else its handle asks for it. False if it is in a phase that rules that out.
    pub(crate) fn abort(self, core: &TransactionCore, by: Option<OwnerId>) -> bool {
        self.abort_unless(core, by, by.is_some())
    }

    /// Like [`abort`](Self::abort), where the caller decides about a prepared transaction.
    pub(crate) fn abort_unless(
        self,
        core: &TransactionCore,
        by: Option<OwnerId>,
        spares_prepared: bool,
    ) -> bool {
        let mut call = None;
        let mut state = core.state.lock();
        // See `resumed.rs`. The call comes before the lock of the state.
        if state.has_resumed {
            drop(state);
            call = self.engine.shards().begin_call();
            state = core.state.lock();
        }
        match (state.phase, spares_prepared) {
            (TransactionPhase::Active, _) | (TransactionPhase::Prepared, false) => {
                state.phase = TransactionPhase::Aborted(by);
            }
            _ => return false,
        }
        let mut locks: Vec<_> = std::mem::take(&mut state.locks).into_iter().collect();
        if state.has_resumed {
            state.taken_over.extend(locks.iter().copied());
        }
        let waiter = state.waiter.upgrade();
        let is_recorded = state.is_recorded;
        let watch = state.remote.as_mut().and_then(|remote| remote.watch.take());
        drop(state);
        locks.sort_unstable();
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
        for (key, token) in locks {
            // An error says that the lock is over, or has left: it then ends on its next node.
            let _ = self.engine.transactions().release(key, token);
        }
        drop(call);
        if is_recorded {
            self.abort_records_later(core);
        }
        if let Some(watch) = watch {
            run_unless_postponed(move || watch.wake());
        }
        true
    }

    /// Lets the records of a transaction follow its abort, once the thread holds no lock.
    fn abort_records_later(self, core: &TransactionCore) {
        let engine = self.engine.weak_share();
        let owner = core.owner;
        let id = core.id;
        run_unless_postponed(move || {
            if let Some(engine) = engine.upgrade()
                && let Some(core) = engine.transactions.get(owner, id)
                && let Some(records) = engine.records()
            {
                records.follow_abort(&engine, &core);
            }
        });
    }
}

impl TransactionCore {
    /// Fails if it was aborted, or has ended.
    pub(crate) fn check_running(&self) -> Result<(), TransactionError> {
        match self.state.lock().phase {
            TransactionPhase::Aborted(by) => Err(TransactionError::Aborted { by }),
            TransactionPhase::Ended => Err(TransactionError::Ended),
            TransactionPhase::Active | TransactionPhase::Prepared => Ok(()),
        }
    }
}
