//! The peer: mutexes over hash tables of owner, token and deadline. Unless a row says otherwise, it reads the coarse clock
//! that `tenure` reads.
//!
//! In its favour: it has no waiters, and intention locks are only a count; a shard has no state, term or epoch to check;
//! a key is hashed once for a pair, by `foldhash`, and stored inline up to 48 bytes; a release reads no clock and compares
//! no key; no timer reclaims expired leases; and no two shards share a cache line. Its search among ranges compares the
//! first 16 bytes as a number.

use std::hash::{BuildHasher, Hash};
use std::hint::black_box;
use std::time::Duration;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::time::{Coarse, Time};

/// Longer than any run.
pub const TTL: Duration = Duration::from_secs(3_600);

/// This bit is in no owner. With it, the others count the intention locks of a key.
const INTENDED: u64 = 1 << 63;

/// A limit on the leases of a shard that is never reached.
pub const UNLIMITED: usize = usize::MAX;

/// A key as the caller has it, and as the table stores it.
pub trait PeerKey: Hash + Ord {
    type Stored: Send + Sync;

    fn store(&self) -> Self::Stored;
    fn of(stored: &Self::Stored) -> &Self;

    /// A number in the order of the keys, if it is quicker to compare than they are.
    #[inline(always)]
    fn abbreviated(&self) -> Option<u128> {
        None
    }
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

    #[inline(always)]
    fn abbreviated(&self) -> Option<u128> {
        let padded = || std::array::from_fn(|at| self.get(at).copied().unwrap_or(0));
        Some(u128::from_be_bytes(
            self.first_chunk().copied().unwrap_or_else(padded),
        ))
    }
}

pub struct Peer<K: PeerKey + ?Sized, T: Time = Coarse> {
    time: T,
    hasher: RandomState,
    shards: Box<[Line<K::Stored, T::Point>]>,
    /// Empty unless the shards are ranges.
    boundaries: Box<[K::Stored]>,
    abbreviations: Box<[u128]>,
    max_leases_per_shard: usize,
    /// Allocated between the tables of the shards, to keep these apart.
    _spacers: Vec<HashTable<Record<K::Stored, T::Point>>>,
}

/// One cache line. Padding to two would leave half of a cache's sets unused.
#[repr(align(64))]
struct Line<K, P>(Mutex<Shard<K, P>>);

struct Shard<K, P> {
    leases: HashTable<Record<K, P>>,
    last_token: u64,
}

struct Record<K, P> {
    key: K,
    token: u64,
    deadline: P,
    /// Or [`INTENDED`] with a count.
    owner: u64,
}

/// A refusal. All is zero if the shard is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeldBy {
    pub owner: u64,
    pub token: u64,
    pub remaining: Duration,
}

/// The high bits of a number choose one of so many shards.
#[inline(always)]
pub fn shard_of(number: u64, shards: u32) -> u32 {
    (((number >> 32) * u64::from(shards)) >> 32) as u32
}

/// The shard of a key, and its hash.
#[derive(Clone, Copy)]
pub struct Place(usize, u64);

/// A lease. It is not released when it is dropped.
pub struct Guard<'p, K: PeerKey + ?Sized, T: Time = Coarse> {
    shard: &'p Mutex<Shard<K::Stored, T::Point>>,
    hash: u64,
    token: u64,
}

impl<K: PeerKey + ?Sized, T: Time> Peer<K, T> {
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
            time: T::new(),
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
                .filter_map(|it| K::of(it).abbreviated())
                .collect(),
            boundaries,
            ..Self::new(shards, UNLIMITED)
        }
    }

    /// In a shard that the caller names.
    #[inline(always)]
    pub fn in_shard(&self, shard: u32, key: &K) -> Place {
        Place(shard as usize, self.hasher.hash_one(key))
    }

    #[inline(always)]
    pub fn by_hash(&self, key: &K) -> Place {
        let hash = self.hasher.hash_one(key);
        // `HashTable` takes the lowest bits for the place and the highest seven for the tag.
        Place(shard_of(hash << 7, self.shards.len() as u32) as usize, hash)
    }

    #[inline(always)]
    pub fn by_range(&self, key: &K) -> Place {
        let is_passed = |start: &K::Stored| K::of(start) <= key;
        let shard = match key.abbreviated() {
            Some(own) => {
                let first = self.abbreviations.partition_point(|&it| it < own);
                let rest = self.abbreviations.iter().zip(&self.boundaries).skip(first);
                first
                    + rest
                        .take_while(|(it, start)| **it == own && is_passed(start))
                        .count()
            }
            None => self.boundaries.partition_point(is_passed),
        };
        Place(shard, self.hasher.hash_one(key))
    }

    /// An exclusive lease for [`TTL`].
    #[inline(always)]
    pub fn acquire(&self, place: Place, key: &K) -> Option<Guard<'_, K, T>> {
        // A refusal names the holder.
        (self.grant(place, key, 1, TTL))
            .map_err(|held| black_box(held.owner))
            .ok()
    }

    /// An intention lock. All of a key have the token and the deadline of the first.
    #[inline(always)]
    pub fn intend(&self, place: Place, key: &K) -> Option<Guard<'_, K, T>> {
        self.grant(place, key, INTENDED + 1, TTL).ok()
    }

    #[inline(always)]
    pub fn grant(
        &self,
        Place(shard, hash): Place,
        key: &K,
        owner: u64,
        ttl: Duration,
    ) -> Result<Guard<'_, K, T>, HeldBy> {
        let now = self.time.now();
        let shard = &self.shards[shard].0;
        let Shard { leases, last_token } = &mut *shard.lock();
        if leases.len() >= self.max_leases_per_shard {
            return Err(HeldBy::default());
        }
        let hash_of = |lease: &Record<K::Stored, _>| self.hasher.hash_one(K::of(&lease.key));
        let mut entry = leases.entry(hash, |lease| K::of(&lease.key) == key, hash_of);
        if let Entry::Occupied(held) = &mut entry {
            let held = held.get_mut();
            let token = held.token;
            if owner & held.owner & INTENDED != 0 {
                held.owner += 1;
                return Ok(Guard { shard, hash, token });
            }
            if held.deadline > now {
                let (owner, remaining) = (held.owner, T::between(now, held.deadline));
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
            deadline: T::after(now, ttl),
            owner,
        });
        Ok(Guard { shard, hash, token })
    }

    /// Renews by key and token, and says whether the lease was live.
    #[inline(always)]
    pub fn renew(&self, Place(shard, hash): Place, key: &K, token: u64, ttl: Duration) -> bool {
        let now = self.time.now();
        let leases = &mut self.shards[shard].0.lock().leases;
        match leases.find_mut(hash, |lease| K::of(&lease.key) == key) {
            Some(lease) if lease.token == token && lease.deadline > now => {
                lease.deadline = lease.deadline.max(T::after(now, ttl));
                true
            }
            _ => false,
        }
    }

    /// Ends the leases that have expired, and returns their number.
    pub fn sweep(&self) -> u64 {
        let now = self.time.now();
        let sweep = |Line(shard): &Line<_, _>| {
            let leases = &mut shard.lock().leases;
            let before = leases.len();
            leases.retain(|lease| lease.deadline > now);
            (before - leases.len()) as u64
        };
        self.shards.iter().map(sweep).sum()
    }
}

impl<K: PeerKey + ?Sized, T: Time> Guard<'_, K, T> {
    pub fn token(&self) -> u64 {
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

/// Whether the lease was granted and released. Not by `is_some_and`, which the compiler may leave as a call.
#[inline(always)]
pub fn released<K: PeerKey + ?Sized>(granted: Option<Guard<'_, K>>) -> bool {
    match granted {
        Some(guard) => guard.release(),
        None => false,
    }
}
