//! The names that no label holds. A name stays:
//!
//! 1. while it has a [`Pin`]: for a call on a slow path, a waiter, an import, a row of a journal,
//!    or a count of a shard;
//! 2. until a tick: for the guard of a lease that has moved, which may ask where it went;
//! 3. while its key has a cell: if it is too long for a label;
//! 4. while it is among the last [`LOST`] of its stripe: for the holder of a lost lease, which
//!    still refers to it by its [`Key`].
//!
//! The first kind is dropped with its last pin. The third costs the end of a lease nothing.
//! Instead, each new name of that kind triggers a check of the two oldest ones, so memory follows
//! the keys in use (I9). If no new names come, [`PinTable::trim`] makes the same checks.
//!
//! A check holds the lock of the name's stripe, so no pin is taken or dropped meanwhile. A grant
//! links its cell, *then* drops its pin. So a check that finds no pin finds the cell. No other lock
//! is taken inside that of a stripe.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;

use crate::sync::shrink::{TrimRound, shrink, shrinks};
use crate::sync::{MODELLED, Mutex};
use crate::types::{Key, Tick};

const STRIPES: usize = if MODELLED { 1 } else { 64 };
const CHECKED: usize = 2;
/// 8,192 in all, as documented.
const LOST: usize = 128;

type SharedPinStripe = Arc<CachePadded<Mutex<PinStripe>>>;

#[derive(Debug)]
pub(super) struct PinTable {
    stripes: Box<[SharedPinStripe]>,
    /// No tick in any `kept` is earlier, except while [`PinTable::trim`] goes through the stripes.
    /// It is lowered under the lock of the stripe that has the tick.
    first_kept: AtomicU64,
    trimming: TrimRound,
}

#[derive(Debug, Default)]
struct PinStripe {
    by_key: HashMap<Key, PinEntry, RandomState>,
    /// The keys of the names that are too long for a label, in the order in which they are checked.
    /// Some may have gone.
    long: VecDeque<Key>,
    /// The names that stay until a tick, each with that tick or an earlier one.
    kept: BinaryHeap<Reverse<(Tick, Key)>>,
    /// The keys of the leases that were lost last, the oldest first. Each entry counts as a pin.
    lost: VecDeque<Key>,
}

#[derive(Debug)]
struct PinEntry {
    bytes: Arc<[u8]>,
    pins: u32,
    /// How many of the pins were taken for another name with the same key.
    collisions: u32,
    /// It stays until this tick. 0 if it is not in `kept`.
    kept_until: Tick,
    /// It stays until a check of `long` drops it.
    is_long: bool,
}

/// Keeps the name of a key, as long as it or a clone lives.
#[derive(Clone, Debug)]
pub(crate) struct Pin(Arc<HeldName>);

/// Keeps the name of a key like a [`Pin`], but without an allocation. A clone takes a lock.
pub(crate) struct HeldName {
    stripe: SharedPinStripe,
    key: Key,
    is_collision: bool,
}

/// The name that the pins have for a key.
pub(super) struct PinnedName {
    pub(super) bytes: Arc<[u8]>,
    /// The key has a pin for other bytes too.
    pub(super) has_collision: bool,
}

impl Pin {
    pub(super) fn new(held: HeldName) -> Self {
        Self(Arc::new(held))
    }

    pub(super) fn erased(self) -> Arc<dyn Any + Send + Sync> {
        self.0
    }
}

impl Clone for HeldName {
    fn clone(&self) -> Self {
        self.stripe.lock().change_slow(self.key, &|name| {
            name.pins += 1;
            name.collisions += u32::from(self.is_collision);
        });
        Self {
            stripe: Arc::clone(&self.stripe),
            ..*self
        }
    }
}

impl Drop for HeldName {
    fn drop(&mut self) {
        self.stripe.lock().change(self.key, |name| {
            name.pins -= 1;
            name.collisions -= u32::from(self.is_collision);
        });
    }
}

impl fmt::Debug for HeldName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

impl PinTable {
    pub(super) fn new() -> Self {
        let mut stripes = vec![];
        while stripes.len() < STRIPES {
            stripes.push(SharedPinStripe::default());
        }
        Self {
            stripes: stripes.into(),
            first_kept: AtomicU64::new(Tick::ENDLESS.0),
            trimming: TrimRound::default(),
        }
    }

    fn stripe(&self, key: Key) -> &SharedPinStripe {
        &self.stripes[key.hashed_slot(STRIPES as u32) as usize]
    }

    /// The key's name, if it is kept here.
    pub(super) fn get(&self, key: Key) -> Option<PinnedName> {
        let stripe = self.stripe(key).lock();
        let name = stripe.by_key.get(&key)?;
        Some(PinnedName {
            bytes: Arc::clone(&name.bytes),
            has_collision: name.collisions > 0,
        })
    }

    /// Pins the key's name, which is `bytes` if it has none yet. One that `is_long` also stays
    /// while its key `has_cell`.
    pub(super) fn pin(
        &self,
        key: Key,
        bytes: &(impl AsRef<[u8]> + Clone + Into<Arc<[u8]>>),
        is_long: bool,
        has_cell: &dyn Fn(Key) -> bool,
    ) -> HeldName {
        let shared = self.stripe(key);
        let mut stripe = shared.lock();
        if is_long && !stripe.by_key.contains_key(&key) {
            stripe.check_long(CHECKED, has_cell);
            stripe.long.push_back(key);
        }
        let name = stripe.name(key, || bytes.clone().into(), is_long);
        let is_collision =
            !std::ptr::eq(&raw const *name.bytes, bytes.as_ref()) && *name.bytes != *bytes.as_ref();
        name.pins += 1;
        name.collisions += u32::from(is_collision);
        drop(stripe);
        HeldName {
            stripe: Arc::clone(shared),
            key,
            is_collision,
        }
    }

    /// Keeps the name of a lease that is being lost, in place of the oldest such name. It fits into
    /// a label.
    pub(super) fn keep_lost(&self, key: Key, bytes: &[u8]) {
        let stripe = &mut *self.stripe(key).lock();
        // The ends of many sharers of one key displace no others.
        if stripe.lost.back() == Some(&key) {
            return;
        }
        stripe.name(key, || bytes.into(), false).pins += 1;
        if stripe.lost.len() == LOST
            && let Some(oldest) = stripe.lost.pop_front()
        {
            stripe.change_slow(oldest, &|name| name.pins -= 1);
        }
        stripe.lost.push_back(key);
        debug_assert!(stripe.lost.len() <= LOST, "lost names are bounded");
    }

    /// Keeps a pinned name until that tick. True if [`next_due`](Self::next_due) has become
    /// earlier.
    pub(super) fn keep_until(&self, key: Key, tick: Tick) -> bool {
        let stripe = &mut *self.stripe(key).lock();
        let tick = tick.max(Tick(1));
        let Some(name) = stripe.by_key.get_mut(&key) else {
            return false;
        };
        let is_new = name.kept_until == Tick::ZERO;
        name.kept_until = name.kept_until.max(tick);
        if !is_new {
            return false;
        }
        stripe.kept.push(Reverse((tick, key)));
        Tick(self.first_kept.fetch_min(tick.0, Ordering::Relaxed)) > tick
    }

    /// Asks for a check of all long names, if most are not in use: the table has only `leases`
    /// leases.
    pub(super) fn begin_trim(&self, leases: usize) {
        let long: usize = self
            .stripes
            .iter()
            .map(|stripe| stripe.lock().long.len())
            .sum();
        if long > 2 * leases {
            self.trimming.begin(STRIPES);
        }
    }

    /// The tick at which [`trim`](Self::trim) next has something to do.
    pub(super) fn next_due(&self) -> Option<Tick> {
        let is_trimming = self.trimming.is_under_way();
        let first_kept = Tick(self.first_kept.load(Ordering::Relaxed));
        if is_trimming {
            return Some(Tick::ZERO);
        }
        (first_kept < Tick::ENDLESS).then_some(first_kept)
    }

    /// Does a share of the checks that are due at `current_tick`.
    pub(super) fn trim(&self, current_tick: Tick, has_cell: &dyn Fn(Key) -> bool) {
        if Tick(self.first_kept.load(Ordering::Relaxed)) <= current_tick {
            // Races with `keep_until`. If that has a stripe first, its tick is read there. If not,
            // it comes after this.
            self.first_kept.store(Tick::ENDLESS.0, Ordering::Relaxed);
            for stripe in &self.stripes {
                let mut stripe = stripe.lock();
                stripe.drop_kept(current_tick, has_cell);
                if let Some(&Reverse((tick, _))) = stripe.kept.peek() {
                    self.first_kept.fetch_min(tick.0, Ordering::Relaxed);
                }
            }
        }
        self.trimming.step(|at| {
            let mut stripe = self.stripes[at].lock();
            let checked = stripe.long.len();
            stripe.check_long(checked, has_cell);
            checked
        });
    }

    pub(super) fn len(&self) -> usize {
        self.stripes
            .iter()
            .map(|stripe| stripe.lock().by_key.len())
            .sum()
    }
}

impl PinEntry {
    /// Whether a pin or a tick keeps it.
    #[inline]
    fn is_held(&self) -> bool {
        self.pins > 0 || self.kept_until > Tick::ZERO
    }
}

impl PinStripe {
    /// The key's name, which is `bytes` if it has none yet. The caller adds a reason to keep it.
    fn name(
        &mut self,
        key: Key,
        bytes: impl FnOnce() -> Arc<[u8]>,
        is_long: bool,
    ) -> &mut PinEntry {
        self.by_key.entry(key).or_insert_with(|| PinEntry {
            bytes: bytes(),
            pins: 0,
            collisions: 0,
            kept_until: Tick::ZERO,
            is_long,
        })
    }

    /// Changes a name, and drops it if nothing keeps it any more.
    fn change(&mut self, key: Key, change: impl FnOnce(&mut PinEntry)) {
        if let Entry::Occupied(mut entry) = self.by_key.entry(key) {
            let name = entry.get_mut();
            change(name);
            debug_assert!(name.collisions <= name.pins, "each collision is a pin");
            if !name.is_held() && !name.is_long {
                entry.remove();
                shrink(&mut self.by_key);
            }
        }
    }

    /// One copy of [`change`](Self::change) for all callers that are not hot.
    #[inline(never)]
    fn change_slow(&mut self, key: Key, change: &dyn Fn(&mut PinEntry)) {
        self.change(key, change);
    }

    /// Drops the oldest long names, if they are not in use.
    #[inline(never)]
    fn check_long(&mut self, count: usize, has_cell: &dyn Fn(Key) -> bool) {
        for _ in 0..count {
            let Some(key) = self.long.pop_front() else {
                break;
            };
            if self.by_key.get(&key).is_some_and(PinEntry::is_held) || has_cell(key) {
                self.long.push_back(key);
            } else {
                self.change_slow(key, &|name| name.is_long = false);
            }
        }
        if let Some(capacity) = shrinks(self.long.len(), self.long.capacity()) {
            self.long.shrink_to(capacity);
        }
    }

    /// Expires some of the names that were kept until `tick` or earlier.
    fn drop_kept(&mut self, tick: Tick, has_cell: &dyn Fn(Key) -> bool) {
        for _ in 0..TrimRound::BATCH / STRIPES {
            let key = match self.kept.peek() {
                Some(&Reverse((until, key))) if until <= tick => key,
                _ => break,
            };
            self.kept.pop();
            match self.by_key.get(&key).map(|name| name.kept_until) {
                // The name has been kept for longer since this entry was made.
                Some(later) if later > tick => self.kept.push(Reverse((later, key))),
                _ => self.change_slow(key, &|name| {
                    name.kept_until = Tick::ZERO;
                    name.is_long = name.is_long && (name.pins > 0 || has_cell(key));
                }),
            }
        }
        if let Some(capacity) = shrinks(self.kept.len(), self.kept.capacity()) {
            self.kept.shrink_to(capacity);
        }
    }
}
