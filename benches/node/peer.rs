//! The peer: mutexes over hash tables of owner, token and deadline, with the coarse clock that `tenure` reads.
//!
//! In its favour: it has no modes and no waiters; a shard has no state and no epoch to check; a key is hashed once for
//! a pair, and only text is stored with an allocation; a release reads no clock and compares no key; no timer reclaims
//! expired leases; and no two shards share a cache line.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash};
use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::{Entry, OccupiedEntry};
use parking_lot::Mutex;
use tenure::{Clock, CoarseClock};

use crate::nodes::{Name, OWNER, TTL, boundaries, shard_of};

/// A limit on the leases of a shard that is never reached.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// A key as the caller has it. The table stores its owned form.
pub(crate) trait PeerKey: Hash + Eq + ToOwned<Owned: Send + Sync> {}

impl<K: Hash + Eq + ToOwned<Owned: Send + Sync> + ?Sized> PeerKey for K {}

pub(crate) struct Peer<K: PeerKey + ?Sized> {
    clock: CoarseClock,
    hasher: RandomState,
    shards: Box<[Line<K::Owned>]>,
    /// Empty unless the shards are ranges.
    boundaries: Box<[K::Owned]>,
    max_leases_per_shard: usize,
    /// Allocated between the tables of the shards, to keep these apart.
    _spacers: Vec<HashTable<Record<K::Owned>>>,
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
    owner: u64,
    deadline: u64,
}

/// A lease. It is not released when it is dropped.
pub(crate) struct Guard<'p, K: PeerKey + ?Sized> {
    shard: &'p Mutex<Shard<K::Owned>>,
    hash: u64,
    token: u64,
}

impl<K: Name> Peer<K> {
    /// With so many equal ranges as its shards.
    pub(crate) fn of_ranges(shards: u32) -> Self {
        Self {
            boundaries: boundaries(shards).collect(),
            ..Self::new(shards, UNLIMITED)
        }
    }

    /// Acquires a key in the shard of its range.
    #[inline(always)]
    pub(crate) fn acquire_by_range(&self, key: &K) -> Option<Guard<'_, K>> {
        let shard = self.boundaries.partition_point(|start| start <= key);
        self.acquire(shard, self.hasher.hash_one(key), key)
    }
}

impl<K: PeerKey + ?Sized> Peer<K> {
    pub(crate) fn new(shards: u32, max_leases_per_shard: usize) -> Self {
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
            max_leases_per_shard,
            _spacers: spacers,
        }
    }

    /// Acquires a key of a shard that the caller names.
    #[inline(always)]
    pub(crate) fn acquire_in(&self, shard: u32, key: &K) -> Option<Guard<'_, K>> {
        self.acquire(shard as usize, self.hasher.hash_one(key), key)
    }

    /// The same in the shard of the key's hash.
    #[inline(always)]
    pub(crate) fn acquire_by_hash(&self, key: &K) -> Option<Guard<'_, K>> {
        let hash = self.hasher.hash_one(key);
        // `HashTable` takes the lowest bits for the place and the highest seven for the tag.
        let shard = shard_of(hash << 7, self.shards.len() as u32);
        self.acquire(shard as usize, hash, key)
    }

    #[inline(always)]
    fn acquire(&self, shard: usize, hash: u64, key: &K) -> Option<Guard<'_, K>> {
        let now = self.clock.now().as_nanos();
        let shard = &self.shards[shard].0;
        let Shard { leases, last_token } = &mut *shard.lock();
        if leases.len() >= self.max_leases_per_shard {
            return None;
        }
        let hash_of = |lease: &Record<K::Owned>| self.hasher.hash_one(lease.key.borrow());
        let entry = leases.entry(hash, |lease| lease.key.borrow() == key, hash_of);
        if let Entry::Occupied(held) = &entry
            && held.get().deadline > now
        {
            // A refusal names the holder.
            black_box(held.get().owner);
            return None;
        }
        *last_token += 1;
        let token = *last_token;
        entry.insert(Record {
            key: key.to_owned(),
            token,
            owner: OWNER.0,
            deadline: now + TTL.as_nanos() as u64,
        });
        Some(Guard { shard, hash, token })
    }
}

impl<K: PeerKey + ?Sized> Guard<'_, K> {
    /// Releases the lease, and says whether it was still in the table.
    #[inline(always)]
    pub(crate) fn release(self) -> bool {
        let mut shard = self.shard.lock();
        let entry = shard
            .leases
            .find_entry(self.hash, |lease| lease.token == self.token);
        entry.map(OccupiedEntry::remove).is_ok()
    }
}

/// Whether the lease was granted and released. Not by `is_some_and`, which the compiler may leave as a call.
#[inline(always)]
pub(crate) fn released<K: PeerKey + ?Sized>(granted: Option<Guard<'_, K>>) -> bool {
    match granted {
        Some(guard) => guard.release(),
        None => false,
    }
}
