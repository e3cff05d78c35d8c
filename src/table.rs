//! The lock-free table of leases.
//!
//! ```text
//! Table ── current ──▶ Array: a word for each bucket ── parent ──▶ the old Array, during a resize
//!                        │
//!                        │  bucket word: [version | fingerprint | flag | first cell]
//!                        ▼
//!                      Cell ── next ──▶ Cell ── next ──▶ 0
//!
//!                      cell: state, key, token, owner, era + next, two words of the timing wheel
//! ```
//!
//! The hash of a key selects its bucket. Each lease is a cell in the chain of its key's bucket. A
//! grant puts a cell in front of the chain and raises the bucket's version, both by one
//! compare-and-swap (CAS) on the bucket word. Its fencing token is the base of the array plus that
//! version, so tokens rise although idle keys take no memory. Cells are never returned to the
//! system: a thread may read any cell at any time.
//!
//! # Ground rules
//!
//! - Any thread may change any bucket word, and the state of any linked cell, by a CAS on the exact
//!   value that it has loaded.
//! - The other words of a cell are written by one thread, while the cell is private: before the CAS
//!   that publishes it, and after the one that unlinks it. (The two words of the wheel belong to
//!   `wheel`.)
//! - A reader of those words checks afterwards that the state, or the bucket word, is still as it
//!   was. Without that check, the values mean nothing.
//! - The thread that unlinks a cell, or a whole chain, by its CAS on the bucket frees it. Free
//!   cells are `DEAD`.
//! - No thread waits for another. A thread that finds a move or a rebuild half done finishes it.
//! - A thread that wins a CAS has to finish the step: report an end, free a cell, register with the
//!   wheel. A scope guard does that even after a panic (`sync/failpoint.rs`);
//!   `ScopeGuard::into_inner` disarms it.
//! - Only its own thread reads and writes a [`TableLocal`], except for its counters.
//!
//! # Rules
//!
//! The code cites the rules of the protocol by name. In short:
//!
//! - **`grant`** (`grant.rs`, `share.rs`): take a free cell, *then* load the bucket, fill in the
//!   cell, and publish it by one CAS on the bucket. Refuse if a live lease of the key conflicts.
//! - **`handle-release`** (`release.rs`): load the bucket, *then* the state. Unlink the first
//!   cell by one CAS; kill a deeper one.
//! - **`renew`** (`renew.rs`): one CAS on the exact state.
//! - **`kill`** (`kill.rs`), the logical deletion: CAS `HELD -> KILLED_*` on the exact state, of a
//!   cell that was found linked in its key's bucket.
//! - **`finish-kill`** (`kill.rs`): unlink the cell if it is the first, or else turn it `DEAD`.
//! - **`skipped-cells`** (`chain.rs`): a killed cell is turned `DEAD` before it is skipped or
//!   freed. The winner of that CAS reports the end.
//! - **`by-key`** (`lookup.rs`): walk, read the cell, reload the bucket, *then* CAS the state.
//! - **`queue-mark`** (`mark.rs`, `session.rs`): a key with a wait queue has a *mark* in its
//!   bucket, a cell that refuses grants. Its leases may be in the table, in the queue, or in both.
//!   A session's lease acts as a mark until the queue takes it over.
//! - **`freeze`** (`copy.rs`): first the word of the bucket, then the states of its cells.
//! - **`copy`** (`copy.rs`): into fresh cells, published by one CAS. The old chain is freed when
//!   all copies are published.
//! - **`one-resize`** (`growth.rs`): all old buckets are `DONE` before the next one starts.
//! - **`rebuild`** (`copy.rs`): the same copy within one bucket, when dead cells pile up.
//! - **`bounded-walks`** (`chain.rs`): a walk reloads its bucket every [`WALK_CHECK`] cells,
//!   because recycled cells can form a cycle.
//! - **`fresh-arrays`** (`array.rs`): each resize makes a new array. A thread uses its cached
//!   array until a bucket's flag says that the bucket has moved.
//! - **`shrink`** (`growth.rs`): each new bucket takes the leases of two old ones.
//! - **`wheel`** (`expire.rs`): the wheel may visit any cell at any time. It ends a lease only
//!   after it has found the cell linked.
//! - **`handle-check`** (`release.rs`): life, key, token, tag and deadline are checked. If one
//!   differs, the lease is looked up by key.
//! - **`end-reason`** (`kill.rs`): the tag of a killed cell is the reason that is reported.
//! - **`never-shorten`** (`renew.rs`): a renewal keeps a deadline that is later than its own.
//! - **`word-release`** (`release.rs`): one CAS from the word that the grant published, without a
//!   load of the bucket.
//! - **`overflow`** (`layout.rs`) of versions, lives and deadlines.
//! - **`spare-cells`** (`grant.rs`): grants take at most half; the rest is for copies.
//! - **`token-limit`** (`token_limit.rs`): no token above it is granted. A *shut* table grants
//!   none.
//! - **`raise`** (`raise.rs`): one CAS on the bucket raises its version and keeps the chain.
//! - **`hints`** (`bucket.rs`) in the bucket word let a grant or an end skip the walk.
//! - **`gates`** (`sweep.rs`, `shard_index.rs`): on a node, a grant reads its key's gate between
//!   the load of the bucket and the CAS. A sweep makes the grants under way fail.
//! - **`notes`** (`changes.rs`): in a shard with a journal, a thread notes the key of each change,
//!   except for a `word-release`.
//! - **`labels`** (`names.rs`): each cell of a named key has a label with the name, which is
//!   written and read like the cell.
//!
//! `table/rules.rs` defines all of them in full. The protocol is model-checked: `tests/spin`.
//!
//! # Orderings
//!
//! - The state is loaded (acquire) before key, token, owner and next; each of these is stored with
//!   release. See `cell.rs`.
//! - Each CAS on a bucket or a state is sequentially consistent. On x86-64, and with `CASAL` on
//!   Aarch64, that costs nothing over acquire-release.
//! - *A kill* changes the state, then loads the bucket. *A release* loads the bucket, then the
//!   state. Both sides are sequentially consistent. If the kill's CAS comes first, the release sees
//!   `KILLED`. If the loads of the release do, the kill does not load an older word of the bucket
//!   than the release did. So both try to unlink the cell from the front, and one of them fails.
//!   (With an older word, the kill could mistake the cell for a deeper one, and both would report
//!   the end.)
//! - *A grant* publishes the cell by its CAS on the bucket, then loads the cell's wheel word. *The
//!   wheel* stores that word, then loads the state. Both sides have a fence in between. If the
//!   grant's fence comes first, the wheel sees the lease. If the wheel's does, the grant sees that
//!   it has to register the cell.

mod admission;
mod array;
mod ask;
mod bucket;
mod cell;
mod chain;
mod changes;
mod copy;
mod deferred;
mod expire;
mod fetch;
mod free;
mod grant;
mod growth;
mod hysteresis;
mod kill;
mod layout;
mod loan;
mod local;
mod lookup;
#[cfg(all(test, tenure_loom))]
mod loom_models;
mod mark;
mod names;
mod pins;
mod raise;
mod release;
mod renew;
mod restore;
mod rules;
mod session;
mod shard_index;
mod share;
mod slab;
mod sweep;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
mod timer;
mod token_limit;
mod upgrade;

use self::array::{Allowed, Array};
pub(crate) use self::ask::{GateChecks, Given, GrantAsk};
use self::bucket::{BucketWord, ChainHead};
use self::cell::CellState;
pub(crate) use self::cell::{Cell, CellContents, DeadlineStamp, table_can_hold};
pub(crate) use self::deferred::Deferral;
pub(crate) use self::fetch::{CHUNK, Turned};
pub(crate) use self::grant::{ChainGrant, FEW, GrantRefusal, MOST_SHARERS, TableGrant};
pub(crate) use self::growth::buckets_for;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
pub(crate) use self::layout::Narrow;
pub(crate) use self::layout::{Layout, Wide};
pub(crate) use self::loan::LENT_AT_ONCE;
pub(crate) use self::local::{
    Due, FirstRenewal, LastStamp, LeaseEnd, Moved, TableLocal, ThreadCounters, UNKNOWN_TIME,
};
pub(crate) use self::lookup::{Collected, FoundLease};
pub(crate) use self::mark::{Marked, Seems, Unissued};
pub(crate) use self::names::REPORTS_ENDS;
pub(crate) use self::pins::{HeldName, Pin};
pub(crate) use self::raise::RaiseRefusal;
pub(crate) use self::release::LeaseMiss;
pub(crate) use self::renew::{RenewalFailure, WantedDeadline};
pub(crate) use self::restore::TokenOrigin;
pub(crate) use self::session::{GrantLocation, SessionLease, SlotInSession};
use self::slab::Slab;
pub(crate) use self::timer::WheelVisit;
use self::token_limit::TokenLimit;
pub(crate) use self::token_limit::{GROUPS_PER_CALL, MoveProgress};
use crate::routing::NodeRoutes;
use crate::sync::cold_drop::ColdDrop;
use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, Mutex, SharedArc};
use crate::types::{Attributes, BucketHasher, Mode, Token};

/// The greatest token: what a signed 64-bit database column holds.
pub(crate) const MAX_TOKEN: Token = Token(i64::MAX as u64);

/// Cells that a walk passes before it reloads its bucket (rule `bounded-walks`).
const WALK_CHECK: usize = 32;

/// The cell and the state in which a lease was last seen. It is a hint: each use checks that the
/// cell still holds that lease.
///
/// It is two whole words and no enum, so that a guard can keep it in two atomics, and a plain
/// release can use it without decoding it. Exactly one of three tests is true of it:
///
/// | test | lease | upper half of `location` | lower half | `state` |
/// |---|---|---|---|---|
/// | `is_plain` | in the table | hash | head | the cell's |
/// | | a permit in the table | number of permits, hash | head | the cell's |
/// | `is_in_session` | a session's | kind of mode, hash | head | the cell's, as `GUARDED_SESSION` |
/// | | deferred | kind of mode, hash | head | the same, or the cell's: see `deferred.rs` |
/// | `is_queued` | its first hold | code of mode | 0 | `u64::MAX` - hold |
/// | | a later hold | code of mode | `LATER_HOLD` | `u64::MAX` - hold |
/// | | in a lane | seat, code of mode | 0 | `u64::MAX` - hold |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    /// `[low bits of the key's hash, or code : 32 | head, or 0 : 32]`.
    ///
    /// The [`ChainHead`] names the cell, and has the hint that a release expects in the bucket
    /// (rule `word-release`). Whole words keep results that carry a handle in registers.
    pub(crate) location: u64,
    /// See the table above.
    pub(crate) state: u64,
}

impl Handle {
    #[inline]
    pub(crate) fn new<L: Layout>(hash: u64, head: ChainHead, state: CellState<L>) -> Self {
        debug_assert!(head.has_hint(), "a release relies on it");
        Self {
            location: hash << 32 | u64::from(head.0),
            state: state.0,
        }
    }

    /// This handle, for a lease in that mode. The number of permits replaces bits of the hash that
    /// choose no bucket, since no array has as many as 2^26.
    #[inline]
    pub(crate) fn of_mode(mut self, mode: Mode) -> Self {
        if let Mode::Permit { .. } = mode {
            self.location = self.location & ((1 << cell::PERMITS_SHIFT) - 1) | cell::permits(mode);
        }
        self
    }

    /// This handle, after its cell was seen in that state.
    #[inline]
    fn with_state<L: Layout>(self, state: CellState<L>) -> Self {
        Self {
            state: state.0,
            ..self
        }
    }

    /// The mode that the lease had when it was last seen.
    pub(crate) fn mode<L: Layout>(self) -> Mode {
        match self.queued_code() {
            Some(code) => Mode::from_code(code),
            None if self.is_in_session() => self.session_mode(),
            None => self.state::<L>().mode(self.location).get(),
        }
    }

    /// The handle of a hold of a lease in the key's queue. It points to cell 0, whose
    /// state is always 0.
    pub(crate) fn queued(code: u64, hold: u64) -> Self {
        let is_first = hold == FIRST_HOLD || hold == BY_TOKEN;
        let flag = if is_first { 0 } else { LATER_HOLD };
        Self {
            location: code << 32 | flag,
            state: u64::MAX - hold,
        }
    }

    /// This handle of a queued lease, with its seat in a lane (`queue/lanes.rs`). The lease is no
    /// permit, and no seat is 0.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn with_seat(mut self, seat: u32) -> Self {
        self.location |= u64::from(seat) << SEAT_SHIFT;
        self
    }

    /// The seat of the lease in a lane, if it has one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn seat(self) -> Option<u32> {
        let is_permit = matches!(Mode::from_code(self.queued_code()?), Mode::Permit { .. });
        let seat = (self.location >> SEAT_SHIFT) as u32;
        (seat != 0 && !is_permit).then_some(seat)
    }

    /// The number of the hold that this handle's guard belongs to. A plain lease has only the
    /// first one.
    pub(crate) fn hold(self) -> u64 {
        // A guard stores `location` and `state` one after the other, so a first hold may have
        // the state of the cell that its lease has left.
        if self.is_queued() && self.location & LATER_HOLD != 0 {
            u64::MAX - self.state
        } else {
            FIRST_HOLD
        }
    }

    /// Whether the key's queue holds the lease.
    #[inline]
    pub(crate) fn is_queued(self) -> bool {
        self.cell() == 0
    }

    /// Whether the lease was in the table, and neither in a session nor deferred.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_plain(self) -> bool {
        !self.is_in_session() && !self.is_queued()
    }

    /// The code of the mode, if the key's queue holds the lease.
    pub(crate) fn queued_code(self) -> Option<u64> {
        self.is_queued().then_some(self.location >> 32)
    }

    #[inline]
    pub(crate) fn cell(self) -> u32 {
        self.head().cell()
    }

    #[inline]
    fn head(self) -> ChainHead {
        ChainHead(self.location as u32)
    }

    /// Whether no cell was behind that of the lease.
    pub(crate) fn was_alone(self) -> bool {
        self.head().is_alone()
    }

    #[inline]
    pub(crate) fn hash(self) -> u64 {
        self.location >> 32
    }

    #[inline]
    pub(crate) fn state<L: Layout>(self) -> CellState<L> {
        CellState::from_raw(self.state)
    }
}

/// A seat is above the code of a mode in a handle.
const SEAT_SHIFT: u32 = 32 + 5;

/// The number of the first hold of a lease.
pub(crate) const FIRST_HOLD: u64 = 0;

/// The numbers of holds are below this.
pub(crate) const MAX_HOLDS: u64 = 3 << 62;

/// In the location of a queued lease's handle: its state is the number of a later hold.
const LATER_HOLD: u64 = 1 << 31;

/// Stands for the number of a hold if the caller has the token but no guard.
pub(crate) const BY_TOKEN: u64 = u64::MAX;

/// Identifies one grant, and carries the key's bucket hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantId {
    pub(crate) key: crate::Key,
    pub(crate) hash: u64,
    pub(crate) token: Token,
    /// The number of the hold that the caller's guard belongs to, or [`BY_TOKEN`].
    pub(crate) hold: u64,
}

impl GrantId {
    /// Whether it may refer to a lease that has only its first hold. The guard of a later hold
    /// can find such a lease after a takeover has lost that hold. It must not release or change
    /// the first one.
    #[inline]
    pub(crate) fn fits_plain(&self) -> bool {
        matches!(self.hold, FIRST_HOLD | BY_TOKEN)
    }

    /// Whether it refers to that lease of its key in the table.
    #[inline]
    fn refers_to(&self, lease: &CellContents) -> bool {
        lease.token == self.token && self.fits_plain()
    }
}

/// The table; see the head of this file.
///
/// Each use of [`router`](Self::router) makes a trait object of it. That is the reason for
/// [`ColdDrop`].
#[derive(Debug)]
pub(crate) struct Table<L: Layout> {
    slab: Slab<L>,
    /// The newest array. Never empty.
    current: SharedArc<Array>,
    hasher: BucketHasher,
    /// The stack of free cells (`free.rs`).
    free: AtomicU64,
    /// Cells in use or in the free lists of threads. The size of the array follows from it.
    cells_in_use: AtomicUsize,
    /// The next array's token base is at least this.
    need_base: AtomicU64,
    token_limit: TokenLimit,
    /// The last resize could not be started, for lack of memory.
    resize_failed: AtomicBool,
    hysteresis: hysteresis::Hysteresis,
    /// Arrays don't shrink below this many buckets.
    min_buckets: usize,
    /// Each grant gets exactly the token that it asks for (`restore.rs`).
    pub(crate) exact: bool,
    /// The leases that have expired since the last drain, if they are collected.
    pub(crate) expired: Option<Mutex<Vec<(CellContents, Attributes)>>>,
    /// The shards, if this is the table of a node (rule `gates`).
    pub(crate) routes: ColdDrop<Option<NodeRoutes>>,
    /// The shards have a limit on their leases.
    pub(crate) counts_leases: bool,
    /// The engine has a limit on its leases (`loan.rs`).
    needs_slots: bool,
    names: ColdDrop<Option<Box<names::TableNames<L>>>>,
    told: ColdDrop<std::sync::OnceLock<Box<names::Told>>>,
    /// Whether there are `names` or `told`, in one load. It publishes nothing.
    wants_names: std::sync::atomic::AtomicBool,
    deferrals: deferred::Deferrals<L>,
    copied_keys: sweep::CopiedKeys,
    changes: changes::DirtyKeys,
    shard_index: ColdDrop<Option<Box<shard_index::ShardIndex>>>,
}

impl<L: Layout> Table<L> {
    /// `None` if the allocation fails.
    pub(crate) fn new(buckets: usize, hasher: BucketHasher) -> Option<Self> {
        let slab = Slab::new()?;
        let min_buckets = buckets.next_power_of_two();
        let first = Arc::new(Array::first::<L>(
            min_buckets,
            Token::NONE,
            Allowed::UpTo(MAX_TOKEN),
        )?);
        Some(Self {
            slab,
            current: SharedArc::new(Some(first)),
            hasher,
            free: AtomicU64::new(0),
            cells_in_use: AtomicUsize::new(0),
            need_base: AtomicU64::new(0),
            token_limit: TokenLimit::all(),
            resize_failed: AtomicBool::new(false),
            hysteresis: hysteresis::Hysteresis::default(),
            min_buckets,
            exact: false,
            expired: None,
            routes: ColdDrop::default(),
            counts_leases: false,
            needs_slots: false,
            names: ColdDrop::default(),
            told: ColdDrop::default(),
            wants_names: false.into(),
            deferrals: deferred::Deferrals::new(),
            copied_keys: sweep::CopiedKeys::new(),
            changes: changes::DirtyKeys::default(),
            shard_index: ColdDrop::default(),
        })
    }

    /// Creates a thread's state for this table.
    pub(crate) fn local(&self, counters: Arc<ThreadCounters>) -> TableLocal {
        let mut local = TableLocal::new(self.newest(), counters);
        local.counter_mask = self
            .routes
            .as_ref()
            .map_or(u64::MAX, NodeRoutes::counter_mask);
        local.is_limited = self.needs_slots || self.counts_leases;
        local
    }

    #[inline]
    pub(crate) fn hash(&self, key: crate::Key) -> u64 {
        self.hasher.hash(key)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn cell(&self, index: u32) -> Cell<'_> {
        self.slab.cell(index)
    }

    fn newest(&self) -> Arc<Array> {
        self.current.load().expect("there is always a newest array")
    }

    /// Sets whether expired leases are collected.
    pub(crate) fn keeping_expired(mut self, keeps: bool) -> Self {
        self.expired = keeps.then(Mutex::default);
        self
    }

    /// Adds a lease to the expired ones, if they are collected.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn keep_expired(&self, lease: &CellContents) {
        self.keep_expired_with(lease, Attributes::default);
    }

    /// The same for a lease of a queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn keep_expired_with(
        &self,
        lease: &CellContents,
        attributes: impl FnOnce() -> Attributes,
    ) {
        // Of an exported lease, only the copy has expired.
        if let Some(expired) = &self.expired
            && !self.is_exported(lease.key)
        {
            expired.lock().push((*lease, attributes()));
        }
    }

    /// Whether the key's shard was exported, and has not opened since.
    fn is_exported(&self, key: crate::Key) -> bool {
        self.router().is_some_and(|router| router.is_exported(key))
    }

    /// Buckets in the newest array, and whether leases are still moving into it.
    pub(crate) fn size(&self) -> (usize, bool) {
        let newest = self.newest();
        (newest.len(), newest.parent.is_some())
    }

    /// Cells that were ever used.
    pub(crate) fn cells(&self) -> usize {
        // Without the null cell.
        self.slab.used() as usize - 1
    }

    /// Bytes of the arrays, of all cells that were ever used with their labels, and of the index by
    /// shard.
    pub(crate) fn memory(&self) -> usize {
        let newest = self.newest();
        let parent = newest.parent.load().map_or(0, |parent| parent.len());
        let words = newest.len() + parent + self.slab.used() as usize * cell::CELL_WORDS;
        words * size_of::<u64>()
            + self.names_memory()
            + self.deferrals.bytes_per_cell() * self.cells()
            + self.shard_index.as_ref().map_or(0, |index| index.memory())
    }
}
