//! Keeps the locks of a transaction alive: while it waits, and throughout if it has asked for that.
//!
//! Its timer is due each time that a third of the TTL has passed. Most transactions end before, so
//! they pay for the timer and for no renewal. A timer that finds the transaction running is freed,
//! and the next wait takes a new one.
//!
//! Each renewal is an operation of its own. So the timer leaves a waker, which runs them when its
//! own operation is over.

use std::sync::Weak;
use std::task::{Wake, Waker};
use std::time::Duration;

use super::{ID_BITS, TransactionHandler};
use crate::engine::Engine;
use crate::engine::thread_state::ThreadState;
use crate::error::{AcquireError, TransactionError};
use crate::queue::{LockName, Published, TransactionCore, TransactionPhase, Waiter};
use crate::routing::ShardState;
use crate::sync::{Arc, Ordering};
use crate::table::Due;
use crate::types::{Key, OwnerId, Tick, Timestamp};

/// See the head of this file.
struct TransactionRenewal {
    engine: Weak<Engine>,
    core: Arc<TransactionCore>,
}

impl Wake for TransactionRenewal {
    fn wake(self: Arc<Self>) {
        if let Some(engine) = self.engine.upgrade().filter(|engine| !engine.is_closed()) {
            engine.transactions().maintain(&self.core);
        }
    }
}

/// Whether the failed renewal of a lock counts: the transaction has not released or upgraded it
/// meanwhile. It takes a lock out before it releases it, and says so before it upgrades one.
fn is_real_failure(core: &TransactionCore, lock: LockName, error: &TransactionError) -> bool {
    let (key, token) = lock;
    let state = core.state.lock();
    let is_lost = matches!(error, TransactionError::Lost { .. });
    !(is_lost && state.upgrading == Some(key)) && state.locks.get(&key) == Some(&token)
}

impl TransactionHandler<'_> {
    /// Publishes the waiter of a transaction, whose locks last from now on until it has its answer.
    pub(crate) fn begin_wait(
        self,
        core: &TransactionCore,
        waiter: &Arc<Waiter>,
    ) -> Result<(), AcquireError> {
        let mut state = core.state.lock();
        if let TransactionPhase::Aborted(by) = state.phase {
            return Err(AcquireError::Aborted { by });
        }
        state.waiter = Arc::downgrade(waiter);
        // On a node, its owner may have locks that have come from another guard.
        let needs_timer =
            state.timer.is_none() && (!state.locks.is_empty() || self.engine.shards().is_node());
        let is_due = self.engine.time.tick_of(waiter.since) >= state.renew_at;
        let was_cut_short = state.was_cut_short;
        drop(state);
        if needs_timer && is_due || was_cut_short {
            self.maintain(core);
        } else if needs_timer {
            self.set_timer(core);
        }
        Ok(())
    }

    /// Renews the published locks while the transaction goes on. Returns the first deadline.
    pub(crate) fn keep_alive(
        self,
        core: &TransactionCore,
        ttl: Duration,
    ) -> Result<Option<Tick>, TransactionError> {
        if self.engine.is_closed() {
            return Err(TransactionError::Closed);
        }
        // A grant that its task has not seen yet is not published. Read first, so that it is in one
        // of the two.
        let newest = core.state.lock().waiter.upgrade();
        let unseen = newest.and_then(|waiter| Some((waiter.key(), waiter.untaken()?.token)));
        let mut locks = core.locks();
        if let Some(unseen) = unseen {
            locks.push(unseen);
        }
        let renewed = self.renew_all(locks, ttl, |lock, error| is_real_failure(core, lock, error));
        let state = core.state.lock();
        let phase = state.phase;
        let kept = state.check_not_taken_over();
        drop(state);
        match phase {
            TransactionPhase::Aborted(by) => return Err(TransactionError::Aborted { by }),
            TransactionPhase::Ended => return Err(TransactionError::Ended),
            TransactionPhase::Active | TransactionPhase::Prepared => {}
        }
        kept.and(renewed)
    }

    /// Makes the manager renew the transaction's locks for `max_hold` from now.
    pub(crate) fn renew_for(self, core: &TransactionCore, max_hold: Duration) {
        let time = &self.engine.time;
        let until = time.after(time.tick_of(time.now()) + 1, max_hold);
        core.state.lock().renew_until = until;
        self.note_all(core);
        self.maintain(core);
    }

    /// Renews the locks now. Some have just arrived, whose renewal may have been due.
    pub(crate) fn renew_now(self, core: &TransactionCore) {
        core.state.lock().renew_at = Tick::ZERO;
        self.maintain(core);
    }

    /// Schedules the renewal of locks that an import has brought. They may have less than a third
    /// of the TTL left.
    pub(crate) fn renew_arrived(self, core: &TransactionCore, locks: Vec<LockName>) {
        let waiter = core.waiter();
        let mut state = core.state.lock();
        let waits = waiter.is_some();
        let ttl = self.renewal_ttl(core, &state, waits, self.engine.time.now());
        let is_timed = state.timer.is_some();
        if ttl.is_none() && !locks.is_empty() && state.is_recorded {
            state.renew_at = Tick::ZERO;
        }
        state.was_cut_short |= ttl.is_some_and(|ttl| ttl < core.ttl);
        // A wait may have begun since `waiter` was read, and have set its timer too late for them.
        let may_wait = state.waiter.strong_count() > 0;
        drop(state);
        match ttl {
            // The timer renews the others, and finds a loss.
            Some(ttl) if is_timed => _ = self.renew_all(locks, ttl, |_, _| false),
            _ if ttl.is_some() || may_wait => self.renew_now(core),
            _ => {}
        }
    }

    /// For how long the manager renews the locks at that clock reading, if it does.
    fn renewal_ttl(
        self,
        core: &TransactionCore,
        state: &Published,
        waits: bool,
        now: Timestamp,
    ) -> Option<Duration> {
        let time = &self.engine.time;
        match state.phase {
            TransactionPhase::Aborted(_) | TransactionPhase::Ended => None,
            _ if waits && !state.is_coordinated => Some(core.ttl),
            _ if time.tick_of(now) >= state.renew_until => None,
            _ => Some(time.until(state.renew_until, now).min(core.ttl)),
        }
    }

    /// Makes the transaction active again. Its automatic renewal may have stopped while it was
    /// aborted.
    pub(crate) fn restart(self, core: &TransactionCore) {
        let mut state = core.state.lock();
        state.phase = TransactionPhase::Active;
        state.has_resumed = false;
        state.taken_over.clear();
        // Its parts on other nodes stay as they have ended.
        let origin = self.engine.origin;
        state.number = (state.number ^ origin).wrapping_add(1 << ID_BITS) ^ origin;
        let needs_timer = state.timer.is_none() && state.renew_until > Tick::ZERO;
        drop(state);
        if needs_timer {
            self.maintain(core);
        }
    }

    pub(crate) fn timer_fired(self, thread: &mut ThreadState, owner: OwnerId, id: u64) {
        if let Some(core) = self.engine.transactions.get(owner, id) {
            let engine = self.engine.weak_share();
            let renewal = Arc::new(TransactionRenewal { engine, core });
            thread.wakes.push(Waker::from(renewal));
        }
    }

    /// Renews the locks if that is due, and sets the timer for the next time.
    fn maintain(self, core: &TransactionCore) {
        let time = &self.engine.time;
        let now = time.now();
        let tick = time.tick_of(now);
        let mut state = core.state.lock();
        // Read under the lock: a wait that begins later finds no timer, and takes one.
        let newest = state.waiter.upgrade();
        let waiter = newest.as_ref().filter(|waiter| !waiter.is_answered());
        let waits = waiter.is_some();
        let Some(ttl) = self.renewal_ttl(core, &state, waits, now) else {
            let timer = state.timer.take();
            drop(state);
            return self.stop_timer(timer);
        };
        let is_due = tick >= state.renew_at || waits && state.was_cut_short;
        let has_far_guards = &self.engine.transactions.has_far_guards;
        let may_be_in_knot = state.has_permit || has_far_guards.load(Ordering::Relaxed);
        let is_recorded = state.is_recorded;
        if is_due {
            state.renew_at = time.part(tick, core.ttl, 3);
            state.was_cut_short = ttl < core.ttl;
        }
        drop(state);
        self.set_timer(core);
        if !is_due {
            return;
        }
        let lost = match self.keep_alive(core, ttl) {
            Err(TransactionError::Lost { token, .. }) => Some(AcquireError::Lapsed { token }),
            Err(TransactionError::Aborted { by }) => Some(AcquireError::Aborted { by }),
            // The locks that have left a record are up to its coordinator.
            Err(TransactionError::Moved { key, token })
                if self.is_shard_closed(key) && !is_recorded =>
            {
                Some(AcquireError::Moved { token })
            }
            // The authority may be back in time.
            _ => None,
        };
        match (waiter, lost) {
            (Some(waiter), Some(error)) => _ = self.engine.waits().fail(waiter, error),
            (Some(waiter), None) if !self.engine.waits().refuse_slot(waiter) && may_be_in_knot => {
                self.engine.waits().break_knot(waiter);
            }
            _ => {}
        }
    }

    fn is_shard_closed(self, key: Key) -> bool {
        let refusal = self.engine.shards().refusal(key);
        refusal.is_some_and(|refusal| refusal.state == ShardState::Closed)
    }

    /// Sets the timer, unless the transaction has ended. Without a cell for it, the locks end at
    /// their deadlines.
    fn set_timer(self, core: &TransactionCore) {
        let engine = self.engine;
        let owner = core.owner;
        let id = core.id;
        engine.with_cold(engine.time.now(), |thread| {
            let mut state = core.state.lock();
            // Tick 0 stands for "at once", and may be before the wheel's first one.
            let due = state.renew_at.max(engine.time.start());
            let set = match state.timer {
                _ if state.phase == TransactionPhase::Ended => None,
                Some(cell) => Some((cell, engine.table.set_timer(cell, due))),
                None => engine
                    .table
                    .timer(thread, Due::Transaction { owner, id }, due),
            };
            if let Some((cell, word)) = set {
                state.timer = Some(cell);
                engine.schedule(cell, word, due);
            }
        });
    }

    pub(super) fn stop_timer(self, timer: Option<u32>) {
        let engine = self.engine;
        if let Some(cell) = timer
            && !engine.is_closed()
        {
            engine.with_cold(engine.time.now(), |thread| {
                engine.table.stop_timer(thread, cell);
            });
        }
    }
}
