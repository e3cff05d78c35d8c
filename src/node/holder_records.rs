//! The records of the holders whose guards are elsewhere: one for each holder and shard. A holder
//! is a transaction, a set, a lease, a call or a session (`stored_record.rs`), and a coordinator's
//! requests change its records. A record without a coordinator has come with the locks of a local
//! guard, or from stored data. No caller renews that one, so it ends with its locks.
//!
//! | file | job |
//! |---|---|
//! | this file | the indexes of the node; the sweep |
//! | `record.rs` | one record: its locks, their steps, and its request that waits |
//! | `book.rs`, `record_map.rs` | the records of one shard, and how they split and merge |
//! | `resting.rs` | the leases and calls that are nothing but their record |
//! | `ended.rs` | the index of the transactions that have ended |
//! | `call.rs` | a call for one transaction, and the operations on one of its locks |
//! | `evaluate.rs` | the *evaluator*: checks, renewals and rollbacks in one book |
//! | `request.rs`, `commit.rs` | its grants; its commits |
//! | `request/waiting_lock.rs` | a request that may wait, as its task polls it |
//! | `request/across.rs` | a request for a range that lies in several shards |
//! | `verdicts.rs`, `waits.rs`, `queueing.rs` | its answers to a coordinator; the waits of one |
//! | `pieces.rs` | whether an absent piece of a range was released or lost |
//! | `leases.rs` | calls that go to a lease itself, and what their retries find |
//! | `reentries.rs` | the further holds of a lease, and its releases by token |
//! | `owners.rs` | the coordinator to which the owner of a lease belongs |
//! | `lease_groups.rs` | the leases that belong to a set, or to a session that has moved |
//! | `moves.rs` | export and import; locks that come from a guard, or go to one |
//! | `cut.rs` | the changes for a journal |
//! | `details.rs` | the name, the age and the client of a lock, as they are stored |
//! | `operators.rs` | the locks in an operator's lists; the end that one asks for |
//! | `seam.rs` | the calls of the engine |
//! | `remote.rs` | a coordinator's calls, for unit tests and models |
//!
//! # Invariants
//!
//! - **The shard's part.** A record has only what its shard has decided: grants, losses, wounds,
//!   facts and receipts. It goes when the shard closes. An import builds it from its bytes alone.
//!   So a deposed leader keeps no opinion.
//! - **The node's part.** The node keeps only what a coordinator has said: age, TTL, automatic
//!   renewal, `prepare`, rollbacks and ends. These are true whichever node leads, and any late copy
//!   of the call would say the same. They are in the [`TransactionCore`] of an active holder, which
//!   its records share. It also keeps the wound of a shard without a journal, since no failover
//!   undoes that.
//! - **Changed together.** A lease and its record change together, under the lock of the shard's
//!   book. So an export or a cut finds both or neither. Only a hand-over and a wound come from
//!   other threads: each reader of a record first lets it [catch up](book::ShardBook::catch_up)
//!   with those. A range may have records in several books. So its calls read `ranges`, and an
//!   export writes that from before it stops its book until it has marked its shard. An import and
//!   a thaw write it from before they open their gate until their book serves. An import also
//!   writes it while it adds its ranges.
//! - **No pursuit.** No call follows a record that has left. Its coordinator asks the next node,
//!   which answers from its own record. So an abort or a wound ends only the records here.
//! - **Reachable records.** Each record is in a shard that the stripe of its holder leads to.
//!
//! # Locks
//!
//! In their order: the stripe of a holder; `ranges`; the directory; the book of a shard; then the
//! locks of the engine, or a stripe of the ends. The cut of a journal takes `ranges` and books
//! under its own state, and no stripe of holders. A thread holds one book at a time, but for a
//! split, a merge, or a range in several shards. Wakers are postponed throughout.

mod book;
mod call;
mod commit;
mod cut;
mod details;
mod ended;
mod evaluate;
mod lease_groups;
mod leases;
mod moves;
mod operators;
mod owners;
mod pieces;
mod queueing;
mod record;
mod record_map;
mod reentries;
#[cfg(all(test, not(tenure_loom)))]
pub(crate) mod remote;
mod request;
mod resting;
mod seam;
mod verdicts;
mod waits;

use std::collections::HashMap;
use std::fmt;
use std::hash::BuildHasher;
use std::sync::PoisonError;
use std::task::Waker;
use std::time::Duration;

use crossbeam_utils::CachePadded;
use foldhash::fast::{FixedState, RandomState};
use smallvec::SmallVec;

pub(super) use self::book::RecordShard;
pub(super) use self::call::Addressee;
use self::ended::EndIndex;
pub(super) use self::leases::{LeaseCallFailure, LeaseChange, Sighting, sight};
pub(super) use self::operators::{Busy, RecordedLock};
pub(super) use self::queueing::Queueing;
use self::reentries::Uncounted;
pub(super) use self::request::{LockArguments, LockExtent, WaitingLock};
pub(super) use self::verdicts::{RecordShards, ShardPiece};
use super::export_content::{SavedHolders, SavedRecord};
use super::journal::JournalCore;
use super::stored_record::HolderKind;
use crate::engine::Engine;
use crate::queue::{TransactionCore, Waiter};
use crate::routing::{Routing, ShardedLock, Span, SpanMap};
use crate::sync::shrink::shrink;
use crate::sync::{Arc, AtomicBool, AtomicU64, MODELLED, Mutex, MutexGuard, Ordering};
use crate::types::{HolderId, SharedSort, Tick, Timestamp};

const STRIPES: usize = if MODELLED { 1 } else { 64 };

/// The least time between two sweeps, for each holder and shard that the last one has visited.
const SWEEP_PAUSE: Duration = Duration::from_micros(20);

/// The holders at rest, each with the shard of its record, or one that this has replaced.
type Resting = HashMap<HolderId, Arc<RecordShard>, RandomState>;

/// A holder is in one of the two maps at most.
#[derive(Debug, Default)]
struct HolderStripe {
    active: HashMap<HolderId, ActiveHolder, RandomState>,
    resting: Resting,
}

/// See the head of this file.
pub(crate) struct HolderRecords {
    routing: Routing,
    stripes: Box<[CachePadded<Mutex<HolderStripe>>]>,
    /// The shards that are open or frozen.
    directory: ShardedLock<SpanMap<Arc<RecordShard>>>,
    /// Rises after each change of the directory, and when ends have arrived.
    generation: AtomicU64,
    /// Read by each call that may change a range. A range may have records in several shards, so
    /// the lock of one book does not keep a cut or a move out.
    ranges: ShardedLock<()>,
    ended: EndIndex,
    uncounted: Uncounted,
    /// Set before a book gets its first further hold. It saves other releases by token a look.
    has_reentries: AtomicBool,
    /// The tick of the alarm for the next sweep, or `u64::MAX`.
    next_sweep: AtomicU64,
}

/// An active holder in the index of the node.
#[derive(Debug)]
struct ActiveHolder {
    core: Arc<TransactionCore>,
    kind: HolderKind,
    /// Those with its records, or those that they have replaced.
    shards: SmallVec<Arc<RecordShard>, 6>,
    /// The [`HolderRecords::generation`] at which `shards` was brought up to date.
    generation: u64,
    /// Its locks are in its core, where waiters and timers find them. Most transactions never wait.
    is_published: bool,
    has_ranges: bool,
    /// One request at a time asks for a lock. While one waits, these wait for their turn.
    turn: Option<Vec<Waker>>,
    /// A rollback has met a lock that it could not change, since a shard was exported.
    has_unsettled: bool,
    /// The last upgrade of a lease's guard that has waited.
    upgrade: Option<Arc<Waiter>>,
}

fn stripe_of(id: HolderId) -> usize {
    FixedState::default().hash_one(id) as usize % STRIPES
}

impl HolderRecords {
    pub(super) fn new(routing: Routing) -> Self {
        Self {
            routing,
            stripes: (0..STRIPES).map(|_| CachePadded::default()).collect(),
            directory: ShardedLock::default(),
            generation: AtomicU64::new(0),
            ranges: ShardedLock::default(),
            ended: EndIndex::new(),
            uncounted: Uncounted::default(),
            has_reentries: AtomicBool::new(false),
            next_sweep: AtomicU64::new(Tick::ENDLESS.0),
        }
    }

    #[inline]
    fn stripe(&self, id: HolderId) -> MutexGuard<'_, HolderStripe> {
        self.stripes[stripe_of(id)].lock()
    }

    #[inline]
    pub(super) fn directory(&self) -> impl std::ops::Deref<Target = SpanMap<Arc<RecordShard>>> {
        (self.directory.read()).unwrap_or_else(PoisonError::into_inner)
    }

    fn change_directory<R>(&self, change: impl FnOnce(&mut SpanMap<Arc<RecordShard>>) -> R) -> R {
        let mut directory = (self.directory.write()).unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut directory);
        self.generation.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Changes when a shard opens, closes, splits or merges.
    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Waits for the calls under way. Later ones read the ends of their transaction again. So no
    /// call finds a shard without knowing of the ends that have arrived with it.
    fn await_calls(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
        for stripe in &self.stripes {
            drop(stripe.lock());
        }
    }

    #[inline(never)]
    pub(super) fn shard_at(&self, position: &[u8]) -> Option<Arc<RecordShard>> {
        Some(Arc::clone(&self.directory().find(position)?.1))
    }

    pub(super) fn shards_in(&self, span: &Span) -> Vec<Arc<RecordShard>> {
        let directory = self.directory();
        let shards = directory.overlapping(span);
        shards.map(|(_, shard)| Arc::clone(shard)).collect()
    }

    /// Makes sure that a sweep runs at that tick.
    #[inline]
    fn sweep_at(&self, engine: &Engine, tick: Tick) {
        if tick < Tick(self.next_sweep.load(Ordering::SeqCst))
            && tick < Tick(self.next_sweep.fetch_min(tick.0, Ordering::SeqCst))
        {
            engine.expiry().alarm(tick, |engine| {
                engine.node_state().holders.sweep_now(engine);
            });
        }
    }

    /// Makes sure that a sweep runs after that reading of the clock, when some ends are due.
    fn sweep_after(&self, engine: &Engine, reading: Timestamp) {
        self.sweep_at(engine, engine.time.tick_of(reading).saturating_add(1));
    }

    /// Makes the holders at rest active whose time is up. Returns the tick of the next one.
    fn wake_due(&self, engine: &Engine, shards: &[Arc<RecordShard>], tick: Tick) -> Tick {
        let mut next = Tick::ENDLESS;
        let mut due = vec![];
        for shard in shards {
            let _postponed = crate::sync::wake::postpone();
            shard.visit(|_, book| next = next.min(book.check_resting(engine, tick, &mut due)));
        }
        due.order();
        for id in due {
            self.activate(engine, id);
        }
        next
    }

    /// Forgets idle transactions in the order of their ids. Each frees a timer and leaves notes, so
    /// the order of the stripes would keep a simulation from replaying.
    fn forget_in_order(&self, engine: &Engine, tick: Tick) {
        let mut due = vec![];
        for stripe in &self.stripes {
            for (&id, holder) in &stripe.lock().active {
                if holder.core.state.lock().kept_until <= tick {
                    due.push(id);
                }
            }
        }
        due.order();
        for id in due {
            let _postponed = crate::sync::wake::postpone();
            let stripe = &mut self.stripe(id).active;
            if let Some(holder) = stripe.get_mut(&id)
                && call::HolderCall::new(engine, self, id, holder)
                    .forget_if_idle(tick)
                    .is_none()
            {
                stripe.remove(&id);
            }
        }
    }

    /// Forgets what is due. It resets `next_sweep`, *then* reads the holders and books. A call
    /// changes one of those, *then* reads `next_sweep`. So one of the two sets the next alarm.
    fn sweep_now(&self, engine: &Engine) {
        let time = &engine.time;
        let now = time.precise_now();
        let tick = time.tick_of(now);
        // An earlier alarm has replaced this one.
        if Tick(self.next_sweep.load(Ordering::SeqCst)) > tick {
            return;
        }
        self.next_sweep.store(Tick::ENDLESS.0, Ordering::SeqCst);
        let shards = self.shards_in(&self.routing.whole());
        let mut next = self.wake_due(engine, &shards, tick);
        if time.is_simulated() {
            self.forget_in_order(engine, tick);
        }
        let mut visited = 0;
        for stripe in &self.stripes {
            let _postponed = crate::sync::wake::postpone();
            let mut stripe = stripe.lock();
            visited += stripe.active.len() + stripe.resting.len();
            stripe.drop_departed();
            stripe.active.retain(|&id, holder| {
                let due = call::HolderCall::new(engine, self, id, holder).forget_if_idle(tick);
                next = next.min(due.unwrap_or(Tick::ENDLESS));
                due.is_some()
            });
            shrink(&mut stripe.active);
            shrink(&mut stripe.resting);
        }
        visited += shards.len();
        let mut first_end = self.ended.sweep_shardless(now);
        for shard in shards {
            shard.visit(|_, book| {
                let due = book.sweep(&self.ended, now);
                first_end = first_end.into_iter().chain(due).min();
            });
        }
        let first_end = first_end.map(|reading| time.tick_of(reading).saturating_add(1));
        let next = next.min(first_end.unwrap_or(Tick::ENDLESS));
        if next < time.last_tick() {
            let pause = SWEEP_PAUSE.saturating_mul(u32::try_from(visited).unwrap_or(u32::MAX));
            self.sweep_at(engine, next.max(time.after(tick, pause)).max(tick + 1));
        }
    }
}

impl fmt::Debug for HolderRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holders").finish_non_exhaustive()
    }
}

/// A shard that opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpeningShard<'a> {
    pub(crate) span: &'a Span,
    pub(crate) journal: Option<&'a Arc<JournalCore>>,
    /// Those that have a record there.
    pub(crate) sessions: &'a [HolderId],
    pub(crate) holders: &'a SavedHolders,
}

/// Why a shard is marked as exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportReason {
    /// It moves with all its locks.
    Planned,
    /// The lead of its journal has ended. No caller reads the export.
    Deposed,
}

/// The records of a shard that is exported.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    pub(crate) records: Vec<SavedRecord>,
    pub(crate) sessions: Vec<HolderId>,
}
