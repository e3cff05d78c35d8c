//! The peer: mutexes over hash tables of owner, token and deadline, with the coarse clock that `tenure` reads.
//!
//! In its favour: it has no waiters, and intention locks are only a count; a shard has no state, term or epoch to check;
//! a key is hashed once for a pair, by `foldhash`, and stored inline up to 48 bytes; a release reads no clock and compares
//! no key; no timer reclaims expired leases; and no two shards share a cache line.

use std::hash::{BuildHasher, Hash};
use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tenure::{Clock, CoarseClock};

use crate::nodes::{Name, OWNER, TTL, boundaries, shard_of};

/// A limit on the leases of a shard that is never reached.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// A key as the caller has it, and as the table stores it.
pub(crate) trait PeerKey: Hash + Ord {
    type Stored: Send + Sync;

    fn store(&self) -> Self::Stored;
    fn of(stored: &Self::Stored) -> &Self;
}

impl<K: Copy + Hash + Ord + Send + Sync> PeerKey for K {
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

impl PeerKey for [u8] {
    type Stored = SmallVec<[u8; 48]>;

    #[inline(always)]
    fn store(&self) -> Self::Stored {
        SmallVec::from_slice(self)
    }

    #[inline(always)]
    fn of(stored: &Self::Stored) -> &Self {
        stored
    }
}

pub(crate) struct Peer<K: PeerKey + ?Sized> {
    clock: CoarseClock,
    hasher: RandomState,
    shards: Box<[Line<K::Stored>]>,
    /// Empty unless the shards are ranges.
    boundaries: Box<[K::Stored]>,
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
    deadline: u64,
    owner: u64,
    /// The number of intention locks; 0 for an exclusive lease.
    intentions: u32,
}

/// The shard of a key, and its hash.
#[derive(Clone, Copy)]
pub(crate) struct Place(usize, u64);

/// A lease. It is not released when it is dropped.
pub(crate) struct Guard<'p, K: PeerKey + ?Sized> {
    shard: &'p Mutex<Shard<K::Stored>>,
    hash: u64,
    token: u64,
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

    /// With so many equal ranges of such names as its shards.
    pub(crate) fn of_ranges<N: Name + std::borrow::Borrow<K>>(shards: u32) -> Self {
        let store = |start: N| K::store(start.borrow());
        Self {
            boundaries: boundaries(shards).map(store).collect(),
            ..Self::new(shards, UNLIMITED)
        }
    }

    /// In a shard that the caller names.
    #[inline(always)]
    pub(crate) fn in_shard(&self, shard: u32, key: &K) -> Place {
        Place(shard as usize, self.hasher.hash_one(key))
    }

    #[inline(always)]
    pub(crate) fn by_hash(&self, key: &K) -> Place {
        let hash = self.hasher.hash_one(key);
        // `HashTable` takes the lowest bits for the place and the highest seven for the tag.
        Place(shard_of(hash << 7, self.shards.len() as u32) as usize, hash)
    }

    #[inline(always)]
    pub(crate) fn by_range(&self, key: &K) -> Place {
        let shard = self.boundaries.partition_point(|start| K::of(start) <= key);
        Place(shard, self.hasher.hash_one(key))
    }

    /// An exclusive lease.
    #[inline(always)]
    pub(crate) fn acquire(&self, place: Place, key: &K) -> Option<Guard<'_, K>> {
        self.grant(place, key, 0)
    }

    /// An intention lock. All of a key have the token and the deadline of the first.
    #[inline(always)]
    pub(crate) fn intend(&self, place: Place, key: &K) -> Option<Guard<'_, K>> {
        self.grant(place, key, 1)
    }

    #[inline(always)]
    fn grant(&self, Place(shard, hash): Place, key: &K, intentions: u32) -> Option<Guard<'_, K>> {
        let now = self.clock.now().as_nanos();
        let shard = &self.shards[shard].0;
        let Shard { leases, last_token } = &mut *shard.lock();
        if leases.len() >= self.max_leases_per_shard {
            return None;
        }
        let hash_of = |lease: &Record<K::Stored>| self.hasher.hash_one(K::of(&lease.key));
        let mut entry = leases.entry(hash, |lease| K::of(&lease.key) == key, hash_of);
        if let Entry::Occupied(held) = &mut entry {
            let held = held.get_mut();
            if intentions > 0 && held.intentions > 0 {
                held.intentions += 1;
                let token = held.token;
                return Some(Guard { shard, hash, token });
            }
            if held.deadline > now {
                // A refusal names the holder.
                black_box(held.owner);
                return None;
            }
        }
        *last_token += 1;
        let token = *last_token;
        entry.insert(Record {
            key: key.store(),
            token,
            deadline: now + TTL.as_nanos() as u64,
            owner: OWNER.0,
            intentions,
        });
        Some(Guard { shard, hash, token })
    }

    /// Renews by key and token, and says whether the lease was live.
    #[inline(always)]
    pub(crate) fn renew(&self, Place(shard, hash): Place, key: &K, token: u64) -> bool {
        let now = self.clock.now().as_nanos();
        let leases = &mut self.shards[shard].0.lock().leases;
        match leases.find_mut(hash, |lease| K::of(&lease.key) == key) {
            Some(lease) if lease.token == token && lease.deadline > now => {
                lease.deadline = now + TTL.as_nanos() as u64;
                true
            }
            _ => false,
        }
    }
}

impl<K: PeerKey + ?Sized> Guard<'_, K> {
    pub(crate) fn token(&self) -> u64 {
        self.token
    }

    /// Releases the lease, and says whether it was still in the table.
    #[inline(always)]
    pub(crate) fn release(self) -> bool {
        let leases = &mut self.shard.lock().leases;
        let Ok(mut entry) = leases.find_entry(self.hash, |lease| lease.token == self.token) else {
            return false;
        };
        if entry.get().intentions > 1 {
            entry.get_mut().intentions -= 1;
        } else {
            entry.remove();
        }
        true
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
