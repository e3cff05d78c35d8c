//! The parts of an engine that may be used under the lock of a queue or a space.
//!
//! Nothing that [`EngineBase`] reaches takes such a lock or starts an operation. So code that
//! borrows only this can't break the order of locks (`queue.rs`), and can't run deferred work in
//! the middle of a change.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_utils::CachePadded;

use super::authority::{AuthorityState, TermHandler};
use super::capacity::LeaseCapacity;
use super::deadlock::Detector;
use super::expiry::ExpiryTimers;
use super::grant::Denied;
use super::lease::Interventions;
use super::observe::metrics::Metrics;
use super::observe::{EventHandler, Observers};
use super::seam::{EngineShards, Seam, ShardHandler};
use super::thread_state::ThreadState;
use super::ticks::Timeline;
use crate::error::AcquireError;
use crate::events::Stream;
use crate::queue::KeyQueue;
use crate::routing::{NoToken, NotServed, ShardState};
use crate::sync::{AtomicBool, Ordering};
use crate::table::{
    BY_TOKEN, FoundLease, GrantAsk, GrantId, GrantRefusal, Layout, MAX_TOKEN, Table, TableGrant,
};
use crate::types::{HashSeed, Key, Tick, Timestamp, Token};

/// A name stays for so long after its lease would have ended here. The move to the next node adds
/// time to the lease.
const NAME_GRACE: Duration = Duration::from_secs(60);

/// The table, and the parts that record or limit its changes.
#[repr(C)]
pub(crate) struct EngineBase<L: Layout> {
    pub(crate) table: Table<L>,
    pub(crate) seed: HashSeed,
    pub(crate) time: Timeline,
    pub(crate) timers: ExpiryTimers,
    pub(crate) observers: Observers,
    pub(crate) capacity: LeaseCapacity,
    pub(crate) shards: EngineShards,
    pub(super) seam: Seam<L>,
    pub(crate) detector: Detector,
    pub(crate) interventions: Interventions,
    pub(crate) authority: AuthorityState,
    pub(super) closed: AtomicBool,
    /// Written by every waiter, and so apart from what the fast paths read.
    pub(crate) metrics: CachePadded<Metrics>,
}

impl<L: Layout> EngineBase<L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn terms(&self) -> TermHandler<'_, L> {
        TermHandler::new(&self.authority, &self.table, &self.time)
    }

    /// The name under which the table and the queues find a lease by its token.
    #[inline]
    pub(crate) fn name(&self, key: Key, token: Token) -> GrantId {
        GrantId {
            key,
            hash: self.table.hash(key),
            token,
            hold: BY_TOKEN,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn events(&self) -> EventHandler<'_, L> {
        EventHandler::new(&self.observers, &self.metrics, self.shards(), &self.time)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn shards(&self) -> ShardHandler<'_, L> {
        ShardHandler::new(&self.shards, &self.table)
    }

    /// Makes sure that the wheel visits a published cell by its deadline. `word` is the cell's
    /// wheel word, loaded after the cell was published: loaded before, it could show a registration
    /// that the wheel has used up.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn schedule(&self, cell: u32, word: u64, deadline: Tick) {
        if !self.timers.wheel().is_linked_by(word, deadline) {
            self.schedule_slow(cell, word, deadline);
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn schedule_slow(&self, cell: u32, word: u64, deadline: Tick) {
        self.timers.register(&self.table, cell, word, deadline);
    }

    /// Whether there is a limit on the leases of the engine, or on those of each shard.
    #[inline]
    pub(super) fn counts_leases(&self) -> bool {
        self.capacity.is_limited() | self.table.counts_leases
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// A new stream that buffers this many events.
    pub(crate) fn subscribe(&self, capacity: usize) -> Arc<Stream> {
        self.observers.subscribe(capacity, || self.is_closed())
    }

    /// Grants a lease in the table, and registers it with the wheel.
    #[inline]
    pub(super) fn grant_and_schedule(
        &self,
        thread: &mut ThreadState,
        ask: &GrantAsk,
    ) -> Result<TableGrant, GrantRefusal> {
        let granted = self
            .shards()
            .within_limit(thread, ask, |thread| self.table.grant(thread, ask))?;
        self.schedule(granted.handle.cell(), granted.wheel, ask.deadline);
        Ok(granted)
    }

    /// Fails if a lease that its guard knows to last until that tick may have left with its name.
    /// The name is kept for longer than that. But calls by token may have renewed the lease on its
    /// next node since.
    #[cold]
    pub(crate) fn check_traceable(&self, key: Key, deadline: Tick) -> Result<(), NotServed> {
        let time = &self.time;
        let shards = self.shards();
        if shards.has_exported()
            && time.after(deadline, NAME_GRACE) <= time.current_tick()
            && shards.has_forgotten(key)
        {
            return Err(NotServed {
                state: ShardState::Closed,
                epoch: 0,
            });
        }
        Ok(())
    }

    /// Keeps the name of a key whose lease may last for so long on another node, so that its
    /// holder learns that it has left.
    #[inline(never)]
    pub(crate) fn keep_name(&self, key: Key, lasting: Duration) {
        if !self.table.needs_name(key) {
            return;
        }
        let time = &self.time;
        let until = time.after(time.current_tick(), lasting.saturating_add(NAME_GRACE));
        if self.table.keep_name_until(key, until) {
            self.timers.wake_driver();
        }
    }

    /// The leases of a key that the table holds, whether the key has a mark, and a reading of the
    /// clock. At that reading none of these leases was over, and no lease of the queue had expired
    /// since the table was read.
    pub(super) fn all_in_table(
        &self,
        thread: &mut ThreadState,
        key: Key,
        hash: u64,
        queue: Option<&KeyQueue>,
    ) -> (Vec<FoundLease<L>>, bool, Timestamp) {
        let mut now = thread.refresh_now(&self.time);
        loop {
            let before = thread.tick;
            let (found, marked) = self.table.all_live(thread, key, hash);
            now = now.max(thread.refresh_now(&self.time));
            let tick = thread.tick;
            if found.iter().all(|lease| lease.contents.deadline > tick)
                && count_over(queue, before) == count_over(queue, tick)
            {
                return (found, marked, now);
            }
        }
    }

    /// The error for a refusal of the table. `capacity` is the limit to report if no slot or cell
    /// is free.
    pub(super) fn denial(&self, refused: GrantRefusal, capacity: usize, now: Timestamp) -> Denied {
        Denied::Other(match refused {
            GrantRefusal::Held(lease) => return Denied::held(&self.time, &lease, now),
            // The next round finds that the key needs a queue.
            GrantRefusal::Crowded | GrantRefusal::InSession => return Denied::Again,
            GrantRefusal::NoToken { wanted } => match self.table.last_allowed() {
                MAX_TOKEN => AcquireError::TokensExhausted { wanted: wanted.0 },
                // The table is shut.
                Token::NONE => self.terms().shut_error(wanted, now),
                last => AcquireError::TokensNotReserved {
                    wanted: wanted.0,
                    last: last.0,
                },
            },
            GrantRefusal::Gate(NoToken::NotServed(refusal)) => refusal.into(),
            GrantRefusal::Gate(NoToken::Exhausted(epoch)) => {
                AcquireError::EpochExhausted { epoch: epoch.0 }
            }
            GrantRefusal::Gate(NoToken::Lapsed) => AcquireError::AuthorityLost,
            GrantRefusal::Gate(NoToken::Nameless) => AcquireError::Unroutable,
            GrantRefusal::ShardFull(limit) => AcquireError::ShardFull { limit },
            // `Marked` does not occur here: an acquisition by way of the queue passes the mark, and
            // all others have gone to the queue by now.
            GrantRefusal::Marked | GrantRefusal::NoCell => {
                AcquireError::CapacityExceeded { capacity }
            }
        })
    }
}

/// The number of the queue's leases that are over at that tick.
fn count_over(queue: Option<&KeyQueue>, tick: Tick) -> usize {
    queue.map_or(0, |queue| queue.holders.over(tick).len())
}
