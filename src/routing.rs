//! Which shard a key belongs to, whether that shard is served here, and which tokens it grants.
//!
//! This layer knows nothing of leases. The table asks it for the token of each grant, and the
//! engine changes it when a shard opens, closes, splits or merges (`node/moves.rs`).
//!
//! | file | job |
//! |---|---|
//! | `span.rs` | [`Span`], the name of a shard |
//! | `span_map.rs`, `span_tree.rs` | a map from spans, and a tree that speeds up searches |
//! | `gate.rs` | the word that says whether a shard is open, and turns counters into its tokens |
//! | `map.rs` | the shards that a node knows, by span, and the rules for their epochs |
//! | `index.rs` | a copy of the map for grants, under [`Routing::Ranges`] |
//! | `router.rs` | the shard of a key whose name only the table has |
//! | `settled.rs` | whether a lease in the table proves that its shard is open |
//! | `quota.rs` | the number of leases of a shard, if that is limited |
//! | `error.rs` | the states of a shard, and the errors about shards |
//!
//! # Locks
//!
//! With slots, a gate is one atomic word. With ranges, a fast grant finds it in the thread's index,
//! and all others under the read lock of the map. The map's lock comes before those of names and
//! quotas. All three may be taken under the lock of a queue, and none is held across a change of
//! the table.

mod epochs;
mod error;
mod gate;
mod index;
mod map;
mod quota;
mod router;
mod settled;
mod span;
mod span_map;
mod span_tree;

use std::sync::PoisonError;

#[cfg(not(tenure_shuttle))]
pub(crate) use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard};
// Shuttle runs all threads on one, so a lock that it does not know would block them all.
#[cfg(tenure_shuttle)]
pub(crate) use shuttle::sync::{RwLock as ShardedLock, RwLockReadGuard as ShardedLockReadGuard};

pub(crate) use self::epochs::EPOCH_BITS;
use self::epochs::{SPARE_COUNTER_BITS, SPARE_EPOCHS};
pub use self::error::{NotServed, ShardError, ShardState};
pub(crate) use self::gate::{Gate, NoToken, SlotGate};
use self::index::SharedIndex;
pub(crate) use self::index::{KnownGate, LastIndex};
pub(crate) use self::map::{RoutedShard, ShardMap};
use self::quota::LockedCounts;
pub(crate) use self::router::{KeyNames, KeyRouter};
pub(crate) use self::settled::LastSettled;
pub use self::span::Span;
pub(crate) use self::span_map::SpanMap;
use crate::clock::limits::Drift;
use crate::sync::changes::ChangeNotifier;
use crate::sync::hint::unlikely;
use crate::sync::{AtomicU64, Ordering, zeroed_words};
use crate::types::{Epoch, Key, MAX_SLOTS, Tick, Token};

/// How a [`Node`](crate::Node) finds the shard of a key. All nodes of a cluster need the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routing {
    /// A hash of the key selects a slot, and a shard is a range of slots.
    ///
    /// The hash is the same on every platform and in every version. A slot takes 8 bytes.
    Hashed {
        /// The number of slots, from 1 to 2^24.
        slots: u32,
    },
    /// The caller names the slot, by [`Node::shard`](crate::Node::shard), and a shard is a range of
    /// slots. Equal names in different slots are different keys.
    ///
    /// Integers and names of up to 11 bytes are stored exactly, and all others as a hash of 95
    /// bits.
    Caller {
        /// The number of slots, from 1 to 2^24.
        slots: u32,
    },
    /// A shard is a range of keys, in the order of their bytes. An unsigned integer counts as 8
    /// bytes, big-endian. Tuples and negative integers belong to no shard. Nor do raw identities,
    /// unless they look like other keys: pass a UUID as a slice, `&id[..]`.
    /// The keys of a [recipe](crate::recipes) can be routed for as long as a value of it lives.
    ///
    /// A grant searches the bounds of the shards. The node keeps the bytes of names that are longer
    /// than 15 bytes while they are in use, and those of about the last 8,192 leases that expired
    /// or were taken from their holders. So pass such a name itself: its [`Key`] is `Unrouted` on a
    /// node that does not know it at the moment.
    Ranges,
}

impl Routing {
    /// The number of slots; none for ranges.
    pub(crate) fn slots(self) -> u32 {
        match self {
            Self::Hashed { slots } | Self::Caller { slots } => slots,
            Self::Ranges => 0,
        }
    }

    pub(crate) fn is_valid(self) -> bool {
        self == Self::Ranges || (1..=MAX_SLOTS).contains(&self.slots())
    }

    /// The slot of the key. It is out of range if the key has none.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn slot(self, key: Key) -> u32 {
        match self {
            Self::Caller { .. } => key.slot(),
            Self::Hashed { slots } if key != Key::UNROUTED => key.hashed_slot(slots),
            _ => u32::MAX,
        }
    }

    /// The span of all keys.
    #[inline(never)]
    pub(crate) fn whole(self) -> Span {
        match self {
            Self::Ranges => Span::keys("", ""),
            _ => Span::slots(0..self.slots()),
        }
    }

    /// The smallest span with that position.
    pub(crate) fn span_at(self, position: &[u8]) -> Span {
        match position.try_into() {
            Ok(slot) if self != Self::Ranges => u32::from_be_bytes(slot).into(),
            _ => Span::keys(position, [position, &[0]].concat()),
        }
    }

    /// Checks that a shard can have that span.
    pub(crate) fn check(self, span: &Span) -> Result<(), ShardError> {
        let reason = match (span.as_slots(), self) {
            (Some(range), _) if range.start >= MAX_SLOTS => "it begins beyond the last slot",
            _ if span.is_empty() => "it is empty",
            (Some(_), Self::Ranges) => "this node routes by ranges of keys, not by slots",
            (None, Self::Ranges) => return Ok(()),
            (None, _) => "this node routes by slots, not by ranges of keys",
            (Some(range), _) if range.end > self.slots() => "it ends beyond the last slot",
            (Some(_), _) => return Ok(()),
        };
        Err(ShardError::bad_span(span, reason))
    }
}

/// The shards of a node, as grants see them.
#[derive(Debug)]
pub(crate) struct NodeRoutes {
    pub(crate) routing: Routing,
    /// The low bits of a token, which count within a regular epoch.
    pub(crate) counter_bits: u32,
    pub(crate) has_spare_epochs: bool,
    /// Between this node and any other that may have or get a shard.
    pub(crate) drift: Drift,
    /// A copy of each record's gate, for each of its slots. At most one of the two has any, so that
    /// the check of an index also checks the routing.
    hashed_gates: Box<[AtomicU64]>,
    caller_gates: Box<[AtomicU64]>,
    /// Replaces them if the table has an index by shard. They then stay closed, since a grant on
    /// the fast path would not note its key.
    slow_gates: Box<[AtomicU64]>,
    pub(crate) indexes_shards: bool,
    /// [`fast_gate`](Self::fast_gate) is authoritative.
    pub(crate) has_fast_gates: bool,
    /// The leases of each slot, if they are limited (`quota.rs`).
    slot_counts: Box<[AtomicU64]>,
    locked_counts: &'static LockedCounts,
    /// The gate of the keys without a slot. Never opens.
    no_gate: AtomicU64,
    map: ShardedLock<ShardMap>,
    /// Comes before the locks of queues.
    calls: ShardedLock<()>,
    index: SharedIndex,
    /// The number of leases that a shard may have.
    pub(crate) limit: Option<usize>,
    /// Rises before any gate changes.
    generation: AtomicU64,
    /// The last generation at which the node was settled.
    settled: AtomicU64,
    /// Those of `generation`.
    pub(crate) changes: ChangeNotifier,
}

impl NodeRoutes {
    /// `None` if there is no memory for the slots.
    pub(crate) fn new(routing: Routing, epoch_bits: u32, limit: Option<usize>) -> Option<Self> {
        let slots = routing.slots() as usize;
        let (hashed, by_caller) = match routing {
            Routing::Hashed { .. } => (slots, 0),
            _ => (0, slots),
        };
        Some(Self {
            routing,
            counter_bits: i64::BITS - 1 - epoch_bits,
            has_spare_epochs: false,
            drift: Drift::NONE,
            hashed_gates: zeroed_words(hashed)?,
            caller_gates: zeroed_words(by_caller)?,
            slow_gates: Box::default(),
            indexes_shards: false,
            has_fast_gates: routing != Routing::Ranges,
            slot_counts: zeroed_words(limit.map_or(0, |_| slots))?,
            locked_counts: &quota::LOCKED_COUNTS,
            no_gate: AtomicU64::new(Gate::UNROUTED.0),
            map: ShardedLock::default(),
            calls: ShardedLock::default(),
            index: SharedIndex::new(),
            limit,
            generation: AtomicU64::new(0),
            settled: AtomicU64::new(settled::NEVER),
            changes: ChangeNotifier::default(),
        })
    }

    /// These routes, for a table with an index by shard (`table/shard_index.rs`). No shard has
    /// opened yet.
    pub(crate) fn indexing_shards(self) -> Option<Self> {
        Some(Self {
            slow_gates: zeroed_words(self.routing.slots() as usize)?,
            indexes_shards: true,
            has_fast_gates: false,
            ..self
        })
    }

    /// The gate of that slot, if callers route the keys.
    #[inline]
    pub(crate) fn caller_gate(&self, slot: u32) -> Option<SlotGate<'_>> {
        self.caller_gates.get(slot as usize).map(SlotGate)
    }

    /// The gate for the fast path of a grant. If the key has no slot, it is a closed one, and a
    /// slower path decides.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn fast_gate(&self, key: Key) -> SlotGate<'_> {
        if let Some(gate) = self.caller_gate(key.slot()) {
            return gate;
        }
        let slot = key.hashed_slot(self.hashed_gates.len() as u32);
        match self.hashed_gates.get(slot as usize) {
            Some(gate) if key != Key::UNROUTED => SlotGate(gate),
            _ => {
                unlikely();
                SlotGate(&self.no_gate)
            }
        }
    }

    /// The gate of the key's slot on a node with an index by shard.
    pub(crate) fn slow_gate(&self, key: Key) -> Gate {
        let gate = self.slow_gates.get(self.routing.slot(key) as usize);
        SlotGate(gate.unwrap_or(&self.no_gate)).load()
    }

    /// The gate for a grant at that position among ranges, by a search under the lock of the map.
    fn gate_in_map(&self, position: &[u8]) -> Gate {
        let map = self.map_fast();
        map.find(position)
            .map_or(Gate::UNKNOWN, RoutedShard::grant_gate)
    }

    #[inline]
    pub(crate) fn has_ranges(&self) -> bool {
        matches!(self.routing, Routing::Ranges)
    }

    /// Whether the node routes by ranges, and every key is in an open shard of it. Takes time in
    /// the number of shards.
    pub(crate) fn serves_all_keys(&self) -> bool {
        let map = self.map();
        // The end of the open shards so far, which have no gap.
        let mut end: Option<&[u8]> = None;
        for record in map.iter().filter(|record| record.gate.is_open()) {
            if record.span.start() != end.unwrap_or_default() {
                return false;
            }
            end = Some(record.span.end());
        }
        end.is_some_and(<[u8]>::is_empty)
    }

    /// Whether the key can be routed only by its name.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn needs_name(&self, key: Key) -> bool {
        self.has_ranges() && key.exact_bytes(&mut [0; 16]).is_none() && key != Key::UNROUTED
    }

    /// A number that is the same only as long as no gate has changed.
    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    #[inline(never)]
    pub(crate) fn map(&self) -> ShardedLockReadGuard<'_, ShardMap> {
        self.map_fast()
    }

    /// Takes the read lock of the map, inline.
    #[inline]
    fn map_fast(&self) -> ShardedLockReadGuard<'_, ShardMap> {
        self.map.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the records of a span, and then the gates of its slots.
    pub(crate) fn change<R>(&self, span: &Span, change: impl FnOnce(&mut ShardMap) -> R) -> R {
        let mut map = self.map.write().unwrap_or_else(PoisonError::into_inner);
        self.invalidate();
        let result = change(&mut map);
        self.publish_all(&map, span);
        result
    }

    /// Called under the write lock of the map, before a gate changes.
    #[inline(never)]
    fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.index.invalidate();
        self.changes.note();
    }

    #[inline(never)]
    fn publish_all(&self, map: &ShardMap, span: &Span) {
        for record in map.overlapping(span) {
            self.publish(record);
        }
    }

    #[inline(never)]
    fn publish(&self, record: &RoutedShard) {
        let gates = match self.routing {
            _ if self.indexes_shards => &self.slow_gates,
            Routing::Hashed { .. } => &self.hashed_gates,
            _ => &self.caller_gates,
        };
        for slot in record.span.as_slots().unwrap_or_default() {
            // Publishes the state and the epoch. `table/sweep.rs` says how a closed gate stops
            // grants under way.
            gates[slot as usize].store(record.grant_gate().0, Ordering::SeqCst);
        }
    }

    /// Stops the gates of the shards whose own authority terms are over at that tick. Then passes
    /// the earliest end among the others to `then`, under the same lock. Returns whether it has
    /// stopped any, and that end.
    pub(crate) fn stop_lapsed(&self, tick: Tick, then: impl FnOnce(Option<Tick>)) -> (bool, Tick) {
        let mut map = self.map.write().unwrap_or_else(PoisonError::into_inner);
        let mut has_stopped = false;
        let mut next = None;
        for record in map.iter_mut().filter(|record| !record.is_stopped) {
            if record.term() > tick {
                next = Some(record.term().min(next.unwrap_or(Tick::ENDLESS)));
                continue;
            }
            if !has_stopped {
                has_stopped = true;
                self.invalidate();
            }
            record.is_stopped = true;
            self.publish(record);
        }
        then(next);
        (has_stopped, next.unwrap_or(Tick::ENDLESS))
    }

    /// Held by each call that changes a lease without a grant, from its load of the gate to its
    /// end. The caller has postponed wakers.
    pub(crate) fn enter(&self) -> ShardedLockReadGuard<'_, ()> {
        self.calls.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the calls have ended that have [entered](Self::enter) before.
    pub(crate) fn await_calls(&self) {
        drop(self.calls.write().unwrap_or_else(PoisonError::into_inner));
    }

    #[cfg(feature = "group")]
    pub(crate) fn epoch_of(&self, token: Token) -> Epoch {
        epochs::epoch_of(token, self.counter_bits)
    }

    /// The highest epoch: its last token can still be the floor of a checkpoint.
    pub(crate) fn max_epoch(&self) -> Epoch {
        let spare = if self.has_spare_epochs {
            SPARE_EPOCHS
        } else {
            0
        };
        epochs::first_spare(self.counter_bits) + spare - 1
    }

    /// Fails in the last quarter of the regular epochs, or in the last half of the spare ones.
    pub(crate) fn check_epochs_left(&self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        let max = self.max_epoch().0;
        let left = max.saturating_sub(epoch.0);
        let are_spare = self.has_spare_epochs;
        let enough = if are_spare { SPARE_EPOCHS / 2 } else { max / 4 };
        if left >= enough {
            return Ok(());
        }
        let span = span.clone();
        Err(ShardError::FewEpochs {
            span,
            left,
            are_spare,
        })
    }

    /// The highest token of that epoch.
    pub(crate) fn last_token(&self, epoch: Epoch) -> Token {
        epochs::first_token(epoch + 1, self.counter_bits) - 1
    }

    /// The bits in which a token equals the table's counter that it was made from.
    pub(crate) fn counter_mask(&self) -> u64 {
        self.shortest_epoch() / 2 - 1
    }

    /// The number of tokens in the shortest epoch that a shard can have here.
    pub(crate) fn shortest_epoch(&self) -> u64 {
        if self.has_spare_epochs {
            1 << SPARE_COUNTER_BITS
        } else {
            1 << self.counter_bits
        }
    }
}
