//! The peer: a mutex and a hash table for each shard, with the coarse clock that `tenure` reads.
//!
//! In its favour: a shard has no state and no epoch to check; a key is hashed once for a pair, and a long key is
//! stored without an allocation; a release reads no clock; no timer reclaims expired leases; and no two shards share
//! a cache line.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::{Entry, OccupiedEntry};
use parking_lot::Mutex;
use tenure::{Clock, CoarseClock};

use crate::nodes::{Name, OWNER, TTL, boundaries, shard_of};

pub(crate) struct Peer<K> {
    clock: CoarseClock,
    hasher: RandomState,
    shards: Box<[Line<K>]>,
    boundaries: Box<[K]>,
    max_leases_per_shard: usize,
    /// Allocated between the tables of the shards, to keep these apart.
    _spacers: Vec<HashTable<Record<K>>>,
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

impl<K: Name> Peer<K> {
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
            boundaries: boundaries(shards).collect(),
            max_leases_per_shard,
            _spacers: spacers,
        }
    }

    /// Acquires and releases a key of a shard that the caller names.
    #[inline(always)]
    pub(crate) fn pair_in(&self, shard: u32, key: K) -> bool {
        self.pair(shard as usize, self.hasher.hash_one(key), key)
    }

    /// The same in the shard of the key's hash.
    #[inline(always)]
    pub(crate) fn pair_by_hash(&self, key: K) -> bool {
        let hash = self.hasher.hash_one(key);
        // `HashTable` takes the lowest bits for the place and the highest seven for the tag.
        let shard = shard_of(hash << 7, self.shards.len() as u32);
        self.pair(shard as usize, hash, key)
    }

    /// The same in the shard of the key's range.
    #[inline(always)]
    pub(crate) fn pair_by_range(&self, key: K) -> bool {
        let shard = self.boundaries.partition_point(|start| *start <= key);
        self.pair(shard, self.hasher.hash_one(key), key)
    }

    #[inline(always)]
    fn pair(&self, shard: usize, hash: u64, key: K) -> bool {
        let shard = &self.shards[shard].0;
        let token = self.acquire(shard, hash, key);
        token.is_some_and(|token| release(shard, hash, key, token))
    }

    #[inline(always)]
    fn acquire(&self, shard: &Mutex<Shard<K>>, hash: u64, key: K) -> Option<u64> {
        let now = self.clock.now().as_nanos();
        let shard = &mut *shard.lock();
        if shard.leases.len() >= self.max_leases_per_shard {
            return None;
        }
        let hash_of = |lease: &Record<K>| self.hasher.hash_one(lease.key);
        let entry = shard.leases.entry(hash, |lease| lease.key == key, hash_of);
        if let Entry::Occupied(held) = &entry
            && held.get().deadline > now
        {
            // A refusal names the holder.
            black_box(held.get().owner);
            return None;
        }
        shard.last_token += 1;
        entry.insert(Record {
            key,
            token: shard.last_token,
            owner: OWNER.0,
            deadline: now + TTL.as_nanos() as u64,
        });
        Some(shard.last_token)
    }
}

#[inline(always)]
fn release<K: Name>(shard: &Mutex<Shard<K>>, hash: u64, key: K, token: u64) -> bool {
    let mut shard = shard.lock();
    let is_it = |lease: &Record<K>| lease.key == key && lease.token == token;
    let entry = shard.leases.find_entry(hash, is_it);
    entry.map(OccupiedEntry::remove).is_ok()
}
