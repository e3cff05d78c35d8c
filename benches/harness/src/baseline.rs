//! The baseline: mutexes over hash tables of owner, token and deadline. It reads the coarse clock
//! that `tenure` reads.
//!
//! In its favour: it has no waiters, and intention locks are only a count; a shard has no state,
//! term or epoch to check; a key is hashed once for a pair, by `foldhash`, and stored inline up to
//! 48 bytes; a release reads no clock and compares no key; no timer reclaims expired leases; and no
//! two shards share a cache line. Its search among ranges compares the first 16 bytes as a number.

pub mod replicated;
pub(crate) mod routed;

use std::hash::{BuildHasher, Hash};
use std::hint::black_box;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tenure::{Clock, CoarseClock};

use crate::nodes::{TTL, shard_of};

/// This bit is in no owner. With it, the others count the intention locks of a key.
const INTENDED: u64 = 1 << 63;

/// A limit on the leases of a shard that is never reached.
pub const UNLIMITED: usize = usize::MAX;

/// A key as the caller has it, and as the table stores it.
pub trait BaselineKey: Hash + Ord {
    /// The form in the table.
    type Stored: Send + Sync;

    /// Copies the key.
    fn store(&self) -> Self::Stored;
    /// The key again.
    fn of(stored: &Self::Stored) -> &Self;

    /// A number in the order of the keys, if it is quicker to compare than they are.
    #[inline(always)]
    fn abbreviated(&self) -> Option<u128> {
        None
    }
}

impl<K: Copy + Hash + Ord + Send + Sync> BaselineKey for K {
    type Stored = Self;

    #[inline(always)]
    fn store(&self) -> Self {
        *self
    }

    #[inline(always)]
    fn of(stored: &Self) -> &Self {
        stored
    }
}

impl BaselineKey for [u8] {
    type Stored = SmallVec<u8, 48>;

    #[inline(always)]
    fn store(&self) -> Self::Stored {
        SmallVec::from(self)
    }

    #[inline(always)]
    fn of(stored: &Self::Stored) -> &Self {
        stored
    }

    #[inline(always)]
    fn abbreviated(&self) -> Option<u128> {
        let padded = || std::array::from_fn(|at| self.get(at).copied().unwrap_or(0));
        Some(u128::from_be_bytes(
            self.first_chunk().copied().unwrap_or_else(padded),
        ))
    }
}

/// A mutex and a hash table for each shard.
pub struct Baseline<K: BaselineKey + ?Sized> {
    clock: CoarseClock,
    hasher: RandomState,
    shards: Box<[Line<K::Stored>]>,
    /// Empty unless the shards are ranges.
    boundaries: Box<[K::Stored]>,
    abbreviations: Box<[u128]>,
    max_leases_per_shard: usize,
    /// Allocated between the tables of the shards, to keep these apart.
    _spacers: Vec<HashTable<Record<K::Stored>>>,
}

/// One cache line. Padding to two would leave half of a cache's sets unused.
#[repr(align(64))]
struct Line<K>(Mutex<Shard<K>>);

struct Shard<K> {
    leases: HashTable<Record<K>>,
    last_token: u64,
}

struct Record<K> {
    key: K,
    token: u64,
    /// In nanoseconds of the clock.
    deadline: u64,
    /// Or [`INTENDED`] with a count.
    owner: u64,
}

/// A refusal. All is zero if the shard is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeldBy {
    /// The holder.
    pub owner: u64,
    /// Of its lease.
    pub token: u64,
    /// Until its deadline.
    pub remaining: Duration,
}

/// The shard of a key, and its hash.
#[derive(Clone, Copy)]
pub struct Slot(usize, u64);

/// A lease. It is not released when it is dropped.
pub struct Guard<'p, K: BaselineKey + ?Sized> {
    shard: &'p Mutex<Shard<K::Stored>>,
    hash: u64,
    token: u64,
}

impl<K: BaselineKey + ?Sized> Baseline<K> {
    /// An empty table.
    pub fn new(shards: u32, max_leases_per_shard: usize) -> Self {
        let table = || HashTable::with_capacity(2);
        let line = |leases| {
            Line(Mutex::new(Shard {
                leases,
                last_token: 0,
            }))
        };
        let (lines, spacers): (Vec<_>, _) = (0..shards).map(|_| (line(table()), table())).unzip();
        Self {
            clock: CoarseClock::shared(),
            hasher: RandomState::default(),
            shards: lines.into(),
            boundaries: Box::default(),
            abbreviations: Box::default(),
            max_leases_per_shard,
            _spacers: spacers,
        }
    }

    /// With ranges as its shards. All but the first begin at these keys.
    pub fn of_ranges(starts: impl Iterator<Item: std::borrow::Borrow<K>>) -> Self {
        let store = |start| K::store(std::borrow::Borrow::borrow(&start));
        let boundaries: Box<[_]> = starts.map(store).collect();
        let shards = boundaries.len() as u32 + 1;
        Self {
            abbreviations: boundaries
                .iter()
                .filter_map(|start| K::of(start).abbreviated())
                .collect(),
            boundaries,
            ..Self::new(shards, UNLIMITED)
        }
    }

    /// In a shard that the caller names.
    #[inline(always)]
    pub fn in_shard(&self, shard: u32, key: &K) -> Slot {
        Slot(shard as usize, self.hasher.hash_one(key))
    }

    /// In the shard of its hash.
    #[inline(always)]
    pub fn by_hash(&self, key: &K) -> Slot {
        let hash = self.hasher.hash_one(key);
        // `HashTable` takes the lowest bits for the bucket and the highest seven for the tag.
        Slot(shard_of(hash << 7, self.shards.len() as u32) as usize, hash)
    }

    /// In the shard of its range.
    #[inline(always)]
    pub fn by_range(&self, key: &K) -> Slot {
        let is_passed = |start: &K::Stored| K::of(start) <= key;
        let shard = match key.abbreviated() {
            Some(own) => {
                let first = self.abbreviations.partition_point(|&start| start < own);
                let rest = self.abbreviations.iter().zip(&self.boundaries).skip(first);
                first
                    + rest
                        .take_while(|(number, start)| **number == own && is_passed(start))
                        .count()
            }
            None => self.boundaries.partition_point(is_passed),
        };
        Slot(shard, self.hasher.hash_one(key))
    }

    /// An exclusive lease for [`TTL`].
    #[inline(always)]
    pub fn acquire(&self, slot: Slot, key: &K) -> Option<Guard<'_, K>> {
        // A refusal names the holder.
        (self.grant(slot, key, 1, TTL))
            .map_err(|held| black_box(held.owner))
            .ok()
    }

    /// An intention lock. All of a key have the token and the deadline of the first.
    #[inline(always)]
    pub fn intend(&self, slot: Slot, key: &K) -> Option<Guard<'_, K>> {
        self.grant(slot, key, INTENDED + 1, TTL).ok()
    }

    #[inline(always)]
    fn grant(
        &self,
        Slot(shard, hash): Slot,
        key: &K,
        owner: u64,
        ttl: Duration,
    ) -> Result<Guard<'_, K>, HeldBy> {
        let now = self.clock.now().as_nanos();
        let shard = &self.shards[shard].0;
        let Shard { leases, last_token } = &mut *shard.lock();
        if leases.len() >= self.max_leases_per_shard {
            return Err(HeldBy::default());
        }
        let hash_of = |lease: &Record<K::Stored>| self.hasher.hash_one(K::of(&lease.key));
        let mut entry = leases.entry(hash, |lease| K::of(&lease.key) == key, hash_of);
        if let Entry::Occupied(held) = &mut entry {
            let held = held.get_mut();
            let token = held.token;
            if owner & held.owner & INTENDED != 0 {
                held.owner += 1;
                return Ok(Guard { shard, hash, token });
            }
            if held.deadline > now {
                let (owner, remaining) = (held.owner, Duration::from_nanos(held.deadline - now));
                return Err(HeldBy {
                    owner,
                    token,
                    remaining,
                });
            }
        }
        *last_token += 1;
        let token = *last_token;
        entry.insert(Record {
            key: key.store(),
            token,
            deadline: now + ttl.as_nanos() as u64,
            owner,
        });
        Ok(Guard { shard, hash, token })
    }

    /// Renews by key and token, and says whether the lease was live.
    #[inline(always)]
    fn renew(&self, Slot(shard, hash): Slot, key: &K, token: u64, ttl: Duration) -> bool {
        let now = self.clock.now().as_nanos();
        let leases = &mut self.shards[shard].0.lock().leases;
        match leases.find_mut(hash, |lease| K::of(&lease.key) == key) {
            Some(lease) if lease.token == token && lease.deadline > now => {
                lease.deadline = lease.deadline.max(now + ttl.as_nanos() as u64);
                true
            }
            _ => false,
        }
    }

    /// Ends the leases that have expired, and returns their number.
    pub fn sweep(&self) -> u64 {
        let now = self.clock.now().as_nanos();
        let sweep = |Line(shard): &Line<_>| {
            let leases = &mut shard.lock().leases;
            let before = leases.len();
            leases.retain(|lease| lease.deadline > now);
            (before - leases.len()) as u64
        };
        self.shards.iter().map(sweep).sum()
    }
}

impl<K: BaselineKey + ?Sized> Guard<'_, K> {
    pub(crate) fn token(&self) -> u64 {
        self.token
    }

    /// Releases the lease, and says whether it was still in the table.
    #[inline(always)]
    pub fn release(self) -> bool {
        let leases = &mut self.shard.lock().leases;
        let Ok(mut entry) = leases.find_entry(self.hash, |lease| lease.token == self.token) else {
            return false;
        };
        if entry.get().owner > INTENDED + 1 {
            entry.get_mut().owner -= 1;
        } else {
            entry.remove();
        }
        true
    }
}

/// Whether the lease was granted and released. Not by `is_some_and`, which the compiler may leave
/// as a call.
#[inline(always)]
pub fn released<K: BaselineKey + ?Sized>(granted: Option<Guard<'_, K>>) -> bool {
    match granted {
        Some(guard) => guard.release(),
        None => false,
    }
}
