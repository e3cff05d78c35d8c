//! The lock-free table of leases.
//!
//! ```text
//! Table ── current ──▶ Array: one word for each bucket ── parent ──▶ the old Array, while a resize goes on
//!                        │
//!                        │  bucket word: [version | fingerprint | flag | first cell]
//!                        ▼
//!                      Cell ── next ──▶ Cell ── next ──▶ 0
//!
//!                      cell: state, key, token, owner, era + next, and two words of the timing wheel
//! ```
//!
//! The hash of a key selects its bucket. Each lease is a cell in the chain of its key's bucket. A grant puts
//! a cell in front of the chain and raises the bucket's version, both by one compare-and-swap (CAS) on the
//! bucket word. Its fencing token is the base of the array plus that version, so tokens rise although idle
//! keys take no memory. Cells are never given back to the system: a thread may look at any cell at any time.
//!
//! # Ground rules
//!
//! - Any thread may change any bucket word, and the state of any linked cell, by a CAS on the exact value
//!   that it has loaded.
//! - The other words of a cell are written by one thread, while the cell is private: before the CAS that
//!   publishes it, and after the one that unlinks it. (The two words of the wheel belong to `wheel`.)
//! - A reader of those words checks afterwards that the state, or the bucket word, is still as it was.
//!   Without that check, what it has read means nothing.
//! - The thread that unlinks a cell, or a whole chain, by its CAS on the bucket frees it. Free cells are
//!   `DEAD`.
//! - No thread waits for another. A thread that finds a move or a rebuild half done finishes it.
//! - A thread that wins a CAS has to do what follows from it: report an end, free a cell, tell the wheel. A
//!   scope guard does that even if a panic comes in between (`sync/failpoint.rs`); `ScopeGuard::into_inner`
//!   disarms it.
//! - A [`Local`] belongs to one thread, which alone reads and writes it, but for its counters.
//!
//! # Rules
//!
//! The code cites the rules of the protocol by number or letter. In short:
//!
//! | rule | says | file |
//! |---|---|---|
//! | 1 | Grant: take a free cell, *then* load the bucket, fill in the cell, publish it by one CAS on the bucket; refuse if a live lease of the key excludes this one | `grant.rs`, `share.rs` |
//! | 2 | Release by handle: load the bucket, *then* the state; unlink the first cell by one CAS, kill a deeper one | `release.rs` |
//! | 3 | Renew: one CAS on the exact state | `renew.rs` |
//! | 4 | Kill: CAS `HELD -> KILLED_*` on the exact state, of a cell that was found linked in its key's bucket | `kill.rs` |
//! | 5 | Finish a kill: unlink the cell if it is the first, otherwise turn it `DEAD` | `kill.rs` |
//! | 6 | A killed cell is turned `DEAD` before it is skipped or freed; the winner of that CAS reports the end | `chain.rs` |
//! | 7 | By key and token: walk, read the cell, load the bucket again, and only then CAS the state | `lookup.rs` |
//! | 8 | A key with a queue has a mark in its bucket: a cell that is no lease and refuses grants. Its leases may be in the table, in the queue, or in both. A session's lease stands for such a mark, until the queue takes it over | `mark.rs`, `session.rs` |
//! | 9 | Freeze: first the word of the bucket, then the states of its cells | `copy.rs` |
//! | 10 | Copy: into fresh cells, published by one CAS; the old chain is freed when all copies stand | `copy.rs` |
//! | 11 | A resize ends when all old buckets are `DONE`; only then may the next one start | `growth.rs` |
//! | 12 | Rebuild: the same copy within one bucket, when dead cells pile up behind a live one | `copy.rs` |
//! | 13 | A walk loads its bucket again every [`WALK_CHECK`] cells: recycled cells can form a cycle | `chain.rs` |
//! | A | Each resize makes a new array; a thread uses the array that it last saw until a bucket's flag sends it on | `array.rs` |
//! | B | When a table shrinks, each new bucket takes the leases of two old ones | `growth.rs` |
//! | C | The wheel may look at any cell at any time, and finds it linked before it ends the lease | `expire.rs` |
//! | D | A handle is checked by life, key, token, tag and deadline; if one differs, the lease is looked up by key | `release.rs` |
//! | E | The tag of a killed cell is the reason that is reported | `kill.rs` |
//! | F | A renewal never shortens | `renew.rs` |
//! | G | Release by the word of the grant: one CAS on a bucket that has not been loaded | `release.rs` |
//! | H | What happens when versions, lives or deadlines outgrow their bits | `layout.rs` |
//! | J | Grants take at most half of the cells; the rest is for the copies of a resize | `grant.rs` |
//! | K | Tokens may be granted up to a limit; a table can be shut, and then grants none | `token_limit.rs` |
//! | L | Raise: one CAS on the bucket raises its version and leaves the chain as it is | `raise.rs` |
//! | M | Hints in the bucket's word spare a grant and an end the walk | `bucket.rs` |
//! | N | On a node, a grant reads its key's gate between the load of the bucket and the CAS; a sweep stops those under way | `sweep.rs`, `shard_index.rs` |
//! | O | In a shard with a journal, a thread notes the key of each change, but for a release by rule G | `changes.rs` |
//! | P | The name of a key is in the label of each of its cells, which is written and read like the cell | `names/` |
//!
//! `docs/architecture.md` defines all of them in full. The protocol is model-checked: `tests/model`.
//!
//! # Orderings
//!
//! - The state is loaded (acquire) before key, token, owner and next; each of these is stored with release.
//!   See `cell.rs`.
//! - Each CAS on a bucket or a state is sequentially consistent. On x86-64, and with `CASAL` on Aarch64, that
//!   costs nothing over acquire-release.
//! - *A kill* changes the state, then loads the bucket. *A release* loads the bucket, then the state. Both
//!   sides are sequentially consistent. If the kill's CAS comes first, the release sees `KILLED`. If the
//!   loads of the release do, the kill does not load an older word of the bucket than the release did. So
//!   both try to unlink the cell from the front, and one of them fails. (With an older word, the kill could
//!   take the cell for a deeper one, and both would report the end.)
//! - *A grant* publishes the cell by its CAS on the bucket, then loads the cell's wheel word. *The wheel*
//!   stores that word, then loads the state. Both sides have a fence in between. If the grant's fence comes
//!   first, the wheel sees the lease. If the wheel's does, the grant sees that it has to register the cell.

mod admission;
mod array;
mod ask;
mod bucket;
mod cell;
mod chain;
mod changes;
mod copy;
mod expire;
mod fetch;
mod free;
mod grant;
mod growth;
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

use self::array::Array;
pub(crate) use self::ask::{Ask, Checks, Given};
use self::bucket::{BucketWord, Head};
use self::cell::State;
pub(crate) use self::cell::{Cell, Contents, Stamp, table_can_hold};
pub(crate) use self::fetch::{CHUNK, Turned};
pub(crate) use self::grant::{ChainGrant, FEW, Granted, MOST_SHARERS, Refused};
pub(crate) use self::growth::buckets_for;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
pub(crate) use self::layout::Narrow;
pub(crate) use self::layout::{Layout, Wide};
pub(crate) use self::loan::LENT_AT_ONCE;
pub(crate) use self::local::{Counters, Due, LastStamp, LeaseEnd, Local, Moved, UNKNOWN_TIME};
pub(crate) use self::lookup::{Collected, Found};
pub(crate) use self::mark::Marked;
pub(crate) use self::names::REPORTS_ENDS;
pub(crate) use self::pins::Pin;
pub(crate) use self::raise::RaiseFailure;
pub(crate) use self::release::Ended;
pub(crate) use self::renew::{RenewalFailure, Wanted};
pub(crate) use self::restore::Origin;
pub(crate) use self::session::{InSession, SessionLease};
use self::slab::Slab;
pub(crate) use self::timer::Visit;
use self::token_limit::TokenLimit;
pub(crate) use self::token_limit::{GROUPS_A_STEP, Steps};
use crate::routing::Routes;
use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, Mutex, SharedArc};
use crate::types::{BucketHasher, Mode};

/// The greatest token: what a signed 64-bit database column holds.
pub(crate) const MAX_TOKEN: u64 = i64::MAX as u64;

/// Cells that a walk passes before it looks at its bucket again (rule 13).
const WALK_CHECK: usize = 32;

/// Where a lease was last seen, and in which state. It is a hint: each use checks that the cell still holds
/// the lease that is meant.
///
/// | lease | `place` | `state` |
/// |---|---|---|
/// | in the table | low bits of the key's hash, head | the state of the cell |
/// | a permit in the table | the number of permits of the key, low bits of the hash, head | the same |
/// | a session's lease in the table | the kind of its mode, low bits of the hash, head | the same, with a tag that no cell has |
/// | held by the key's queue | its seat if it has one, the code of its mode, 0 | `u64::MAX` less the number of the entry |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    /// `[low bits of the key's hash, or code : 32 | head, or 0 : 32]`. The [`Head`] names the cell, and has the hint
    /// that a release expects in the bucket (rule G). Whole words keep results that carry a handle in registers.
    pub(crate) place: u64,
    /// See the table above.
    pub(crate) state: u64,
}

impl Handle {
    #[inline]
    pub(crate) fn new<L: Layout>(hash: u64, head: Head, state: State<L>) -> Self {
        debug_assert!(head.has_hint(), "a release relies on it");
        Self {
            place: hash << 32 | u64::from(head.0),
            state: state.0,
        }
    }

    /// The same for a lease in that mode. The number of permits takes the place of bits of the hash that choose
    /// no bucket, since no array has as many as 2^26.
    #[inline(always)]
    pub(crate) fn of_mode(mut self, mode: Mode) -> Self {
        if let Mode::Permit { .. } = mode {
            self.place = self.place & ((1 << cell::PERMITS_SHIFT) - 1) | cell::permits(mode);
        }
        self
    }

    /// The mode that the lease had when it was last seen.
    pub(crate) fn mode<L: Layout>(self) -> Mode {
        match self.queued_code() {
            Some(code) => Mode::from_code(code),
            None if self.is_in_session() => self.session_mode(),
            None => self.state::<L>().mode(self.place).get(),
        }
    }

    /// The handle of an entry of a lease that the key's queue holds. No cell has a state as high as this
    /// one's.
    pub(crate) fn queued(code: u64, entry: u64) -> Self {
        Self {
            place: code << 32,
            state: u64::MAX - entry,
        }
    }

    /// The same for a lease that is no permit, in that seat of a lane (`queue/lanes.rs`). No seat is 0.
    #[inline(always)]
    pub(crate) fn with_seat(mut self, seat: u32) -> Self {
        self.place |= u64::from(seat) << SEAT_SHIFT;
        self
    }

    /// That seat, if a queue holds the lease.
    #[inline(always)]
    pub(crate) fn seat(self) -> Option<u32> {
        let is_permit = matches!(Mode::from_code(self.queued_code()?), Mode::Permit { .. });
        Some((self.place >> SEAT_SHIFT) as u32).filter(|&seat| seat != 0 && !is_permit)
    }

    /// The number of the entry that this handle's guard belongs to. A plain lease has only the first one.
    pub(crate) fn entry(self) -> u64 {
        match self.cell() {
            // A guard stores `place` and `state` one after the other. While one thread notes there that a
            // plain lease has moved to its queue, another may read the new place with the old state, that of
            // a cell. Such a lease has only its first entry.
            0 => match u64::MAX - self.state {
                entry if entry < MAX_ENTRIES => entry,
                _ => FIRST_ENTRY,
            },
            _ => FIRST_ENTRY,
        }
    }

    /// The code, if the key's queue holds the lease.
    pub(crate) fn queued_code(self) -> Option<u64> {
        (self.cell() == 0).then_some(self.place >> 32)
    }

    #[inline]
    pub(crate) fn cell(self) -> u32 {
        self.head().cell()
    }

    #[inline]
    fn head(self) -> Head {
        Head(self.place as u32)
    }

    /// Whether no cell was behind that of the lease.
    pub(crate) fn was_alone(self) -> bool {
        self.head().is_alone()
    }

    #[inline]
    pub(crate) fn hash(self) -> u64 {
        self.place >> 32
    }

    #[inline]
    pub(crate) fn state<L: Layout>(self) -> State<L> {
        State::from_raw(self.state)
    }
}

/// A seat is above the code of a mode in a handle.
const SEAT_SHIFT: u32 = 32 + 5;

/// The number of the first entry of a lease.
pub(crate) const FIRST_ENTRY: u64 = 0;

/// The numbers of entries are below this, so that no state of a cell reads as one of them.
pub(crate) const MAX_ENTRIES: u64 = 1 << 36;

/// Stands for the number of an entry if the caller has the token but no guard.
pub(crate) const BY_TOKEN: u64 = u64::MAX;

/// Names one grant, with the key's bucket hash at hand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name {
    pub(crate) key: crate::Key,
    pub(crate) hash: u64,
    pub(crate) token: u64,
    /// The number of the entry that the caller's guard belongs to, or [`BY_TOKEN`].
    pub(crate) entry: u64,
}

impl Name {
    /// Whether it may name a lease that has only its first entry. The guard of a later one can meet such a lease after a
    /// takeover that has lost its entry. It must not release or change the first one.
    #[inline]
    pub(crate) fn fits_plain(&self) -> bool {
        matches!(self.entry, FIRST_ENTRY | BY_TOKEN)
    }
}

/// The table; see the head of this file.
#[derive(Debug)]
pub(crate) struct Table<L: Layout> {
    slab: Slab<L>,
    /// The newest array. Never empty.
    current: SharedArc<Array>,
    hasher: BucketHasher,
    /// The store of free cells (`free.rs`).
    free: AtomicU64,
    /// Cells that threads have: out on lease, or in their free lists. The size of the array follows from it.
    handed: AtomicUsize,
    /// The next array's token base is at least this.
    need_base: AtomicU64,
    token_limit: TokenLimit,
    /// The last resize could not be started, for want of memory.
    resize_failed: AtomicBool,
    /// Arrays don't shrink below this many buckets.
    min_buckets: usize,
    /// Each grant gets the very token that it asks for (`restore.rs`).
    pub(crate) exact: bool,
    /// The leases that have expired since they were last asked for, if anyone asks.
    pub(crate) expired: Option<Mutex<Vec<Contents>>>,
    /// The shards, if this is the table of a node (rule N).
    pub(crate) routes: Option<Routes>,
    /// The shards have a limit on their leases.
    pub(crate) counts_leases: bool,
    /// The engine has a limit on its leases (`loan.rs`).
    needs_slots: bool,
    names: Option<Box<names::Names<L>>>,
    notes: sweep::Notes,
    changes: changes::Changes,
    shard_index: Option<Box<shard_index::ShardIndex>>,
}

impl<L: Layout> Table<L> {
    /// `None` if the memory can't be had.
    pub(crate) fn new(buckets: usize, hasher: BucketHasher) -> Option<Self> {
        let min_buckets = buckets.next_power_of_two();
        let first = Arc::new(Array::first::<L>(min_buckets, 0, (MAX_TOKEN, false))?);
        Some(Self {
            slab: Slab::new()?,
            current: SharedArc::new(Some(first)),
            hasher,
            free: AtomicU64::new(0),
            handed: AtomicUsize::new(0),
            need_base: AtomicU64::new(0),
            token_limit: TokenLimit::all(),
            resize_failed: AtomicBool::new(false),
            min_buckets,
            exact: false,
            expired: None,
            routes: None,
            counts_leases: false,
            needs_slots: false,
            names: None,
            notes: sweep::Notes::new(),
            changes: changes::Changes::default(),
            shard_index: None,
        })
    }

    /// What a thread keeps of this table.
    pub(crate) fn local(&self, counters: Arc<Counters>) -> Local {
        let mut local = Local::new(self.newest(), counters);
        local.counter_mask = self.routes.as_ref().map_or(u64::MAX, Routes::counter_mask);
        local.is_limited = self.needs_slots || self.counts_leases;
        local
    }

    #[inline]
    pub(crate) fn hash(&self, key: crate::Key) -> u64 {
        self.hasher.hash(key)
    }

    #[inline(always)]
    pub(crate) fn cell(&self, index: u32) -> Cell<'_> {
        self.slab.cell(index)
    }

    fn newest(&self) -> Arc<Array> {
        self.current.load().expect("there is always a newest array")
    }

    /// Has the leases that expire kept.
    pub(crate) fn keeping_expired(mut self, keeps: bool) -> Self {
        self.expired = keeps.then(Mutex::default);
        self
    }

    /// Keeps a lease that has expired, if anyone asks for those.
    #[inline]
    pub(crate) fn keep_expired(&self, lease: &Contents) {
        // Of an exported lease, only the copy has expired.
        let is_exported = || self.router().is_some_and(|it| it.is_exported(lease.key));
        if let Some(expired) = self.expired.as_ref().filter(|_| !is_exported()) {
            expired.lock().push(*lease);
        }
    }

    /// Buckets in the newest array, and whether leases are still moving into it.
    pub(crate) fn size(&self) -> (usize, bool) {
        let newest = self.newest();
        (newest.len(), newest.parent.is_some())
    }

    /// Cells that were ever used.
    pub(crate) fn cells(&self) -> usize {
        // The null cell is none.
        self.slab.used() as usize - 1
    }

    /// Bytes of the arrays, of all cells that were ever used with their labels, and of the index by shard.
    pub(crate) fn memory(&self) -> usize {
        let newest = self.newest();
        let parent = newest.parent.load().map_or(0, |parent| parent.len());
        let words = newest.len() + parent + self.slab.used() as usize * cell::CELL_WORDS;
        words * size_of::<u64>()
            + self.names_memory()
            + self.shard_index.as_ref().map_or(0, |it| it.memory())
    }
}
