//! Grants that no fast path has decided. The table decides them, unless the key has a queue.

use super::{Denied, MAX_AT_LEAST};
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::{Engine, after_op};
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, PlainRequest};
use crate::table::{GateChecks, Given, GrantAsk, GrantRefusal, Layout, TableGrant};
use crate::types::{Mode, Timestamp};

/// Grants without the fast paths.
#[derive(Clone, Copy)]
pub(crate) struct GrantHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> GrantHandler<'e, L> {
    #[inline]
    pub(in crate::engine) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Grants or refuses where no inlined path applies.
    #[cold]
    #[inline(never)]
    pub(crate) fn grant(self, plain: &PlainRequest, mode: Mode) -> Result<Acquired, AcquireError> {
        if self.engine.shards().is_node()
            && let Some(answer) = self.engine.grant_fast(*plain, mode, GateChecks::Inlined)
        {
            return Ok(answer?.0);
        }
        let now = self.engine.time.now();
        let hash = self.engine.table.hash(plain.key);
        Ok(self.grant_slow(thread_state::take(self.engine), now, hash, plain, mode)?)
    }

    #[inline(never)]
    pub(super) fn grant_slow(
        self,
        mut state: Box<ThreadState>,
        now: Timestamp,
        hash: u64,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Result<Acquired, Denied> {
        // A short grant that has failed may have left its slot.
        if !self.engine.table.settle(&state) {
            self.engine.begin_operation(&mut state, now);
            self.engine.end_cold(state);
            state = thread_state::take(self.engine);
        }
        let deadline = match self.engine.terms().deadline(plain.key, now, plain.ttl) {
            Ok(deadline) if plain.at_least <= MAX_AT_LEAST => deadline,
            refused => {
                thread_state::put(state);
                let error = self.engine.shards().refuse(plain, refused.err());
                return Err(Denied::Other(error));
            }
        };
        if self.engine.observers.is_on() {
            let granted = self.engine.queues().grant_observed(
                &mut state,
                plain,
                mode,
                Given::Pinned,
                hash,
                (now, deadline),
            );
            after_op::put(state);
            return match granted {
                Some(acquired) => Ok(acquired),
                None => self.ask_queue(plain, mode),
            };
        }

        let ask = plain.ask(hash, deadline, mode);
        let granted = if self.engine.capacity.is_limited() {
            thread_state::put(state);
            self.grant_within_capacity(&ask, now)
        } else {
            self.engine
                .with_state(state, now, |thread| self.grant_or_mark(thread, &ask))
                .or_else(|refused| self.grant_after_sweep(refused, &ask, now))
        };
        match granted {
            Ok(Some(granted)) => Ok(Acquired::new(&granted, deadline)),
            // The key has a queue, which decides.
            Ok(None) => self.ask_queue(plain, mode),
            // The table finds a lease before it reads the gate: see `Table::is_served`.
            Err(held @ Denied::Held { .. }) => {
                let served = self.engine.shards().check_grant(plain.key);
                served.map_err(Denied::Other)?;
                Err(held)
            }
            Err(denied) => Err(denied),
        }
    }

    /// Leaves the decision to the queue of the key.
    #[inline(never)]
    fn ask_queue(self, plain: &PlainRequest, mode: Mode) -> Result<Acquired, Denied> {
        let request = AcquireRequest::in_mode(*plain, mode);
        self.engine.requests().enter_now(&request)
    }

    /// Grants the lease in the table. `None` if the key has a queue: then the queue has to be
    /// asked.
    fn grant_or_mark(
        self,
        thread: &mut ThreadState,
        ask: &GrantAsk,
    ) -> Result<Option<TableGrant>, GrantRefusal> {
        match self.engine.grant_and_schedule(thread, ask) {
            Ok(granted) => Ok(Some(granted)),
            Err(GrantRefusal::Marked | GrantRefusal::Crowded | GrantRefusal::InSession) => Ok(None),
            Err(refused) => Err(refused),
        }
    }

    /// If all cells were taken, advances the wheel and tries once more: expired leases that are not
    /// swept yet hold cells.
    fn grant_after_sweep(
        self,
        mut refused: GrantRefusal,
        ask: &GrantAsk,
        now: Timestamp,
    ) -> Result<Option<TableGrant>, Denied> {
        if matches!(refused, GrantRefusal::NoCell | GrantRefusal::ShardFull(_)) {
            self.engine.expiry().advance();
            match self
                .engine
                .with_cold(now, |thread| self.grant_or_mark(thread, ask))
            {
                Ok(granted) => return Ok(granted),
                Err(again) => refused = again,
            }
        }
        Err(self.engine.denial(refused, L::MAX_LEASES, now))
    }

    /// Grants within a limit on the number of leases. Counts the lease before it exists, so that
    /// there are never too many.
    #[cold]
    fn grant_within_capacity(
        self,
        ask: &GrantAsk,
        now: Timestamp,
    ) -> Result<Option<TableGrant>, Denied> {
        let capacity = &self.engine.capacity;
        let mut swept = false;
        loop {
            if capacity.reserve() {
                let granted = self.engine.with_cold(now, |thread| {
                    thread.reserved += 1;
                    self.grant_or_mark(thread, ask)
                });
                if matches!(granted, Err(GrantRefusal::ShardFull(_))) && !swept {
                    swept = true;
                    self.engine.expiry().advance();
                    continue;
                }
                return granted.map_err(|refused| self.engine.denial(refused, capacity.max(), now));
            }
            self.engine
                .shards()
                .check_grant(ask.key)
                .map_err(Denied::Other)?;
            // Ends the key's own leases if they have expired, which frees slots.
            let (held, marked) = self.engine.with_cold(now, |thread| {
                let held = self.engine.table.conflicting_lease(thread, ask);
                let marked = held.is_none()
                    && (self.engine.table.has_mark(thread, ask.key, ask.hash)
                        || self.engine.table.check_admissible(thread, ask)
                            == Err(GrantRefusal::InSession));
                (held, marked)
            });
            if let Some(held) = held {
                return Err(Denied::held(&self.engine.time, &held, now));
            }
            if marked {
                // The key has a queue, which may have a slot for this caller, or a lease that only
                // a queue can name.
                return Ok(None);
            }
            if swept {
                return Err(self
                    .engine
                    .denial(GrantRefusal::NoCell, capacity.max(), now));
            }
            self.engine.expiry().advance();
            swept = true;
        }
    }
}
