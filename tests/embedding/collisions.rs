//! Keys that an attacker has chosen with knowledge of the seed. All of them fall into one bucket,
//! whatever the size of the table. The manager is slow then, but correct. Under a seed that the
//! attacker does not know, they are ordinary keys.

use super::*;
use std::hash::Hasher;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use siphasher::sip128::{Hasher128, SipHasher13};
use tenure::{HashSeed, Key, ToKey};

/// Computes from the seed where the manager's table puts keys. It repeats what
/// `src/types/key/seed.rs` does.
struct Placing {
    own: u64,
    shared: SharedSeed,
}

impl Placing {
    fn of(seed: HashSeed) -> Self {
        let (low, high) = (seed.get() as u64, (seed.get() >> 64) as u64);
        let mut hasher = SipHasher13::new_with_keys(low, high);
        hasher.write(b"tenure: buckets");
        let own = hasher.finish128();
        Self {
            own: own.h1,
            shared: SharedSeed::from_u64(own.h2),
        }
    }

    fn hash(&self, key: Key) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.own, &self.shared);
        hasher.write_u128(key.as_raw());
        hasher.finish()
    }

    /// Keys that all have the same hash. Their upper half is the number that the hash multiplies
    /// by, so the exclusive or of the two is 0. The library prints that secret number in its
    /// `Debug` output.
    fn colliding(&self, count: u64) -> Vec<Key> {
        let printed = format!("{:?}", self.shared);
        let digits = printed.split(|c: char| !c.is_ascii_digit());
        let mut numbers = digits.filter_map(|text| text.parse::<u64>().ok());
        let factor = numbers.next().expect("it prints its numbers");
        let raw = |low| u128::from(factor) << 64 | u128::from(low);
        (0..count).map(|low| Key::from_raw(raw(low))).collect()
    }

    /// The most keys that are in one bucket of a table of so many.
    fn longest_chain(&self, keys: &[Key], buckets: usize) -> usize {
        let mut chains = vec![0; buckets];
        for &key in keys {
            chains[self.hash(key) as usize & (buckets - 1)] += 1;
        }
        chains.into_iter().max().unwrap_or(0)
    }
}

fn seeded(seed: HashSeed) -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let locks = on(&clock).hash_seed(seed).build();
    (locks.expect("in order"), clock)
}

/// Finishes a resize under way.
fn settle(locks: &LockManager) {
    while locks.stats().resizing {
        locks.advance();
    }
}

/// Grants, refusals, renewals, looks, ends and expiries of all of them.
fn check_all(locks: &LockManager, clock: &ManualClock, keys: &[Key]) {
    let start = Instant::now();
    let mut tokens = Vec::with_capacity(keys.len());
    for &key in keys {
        let lease = locks.try_acquire(key, 1, SECOND).expect("free");
        tokens.push(lease.detach());
    }
    let granted = start.elapsed();
    settle(locks);
    assert_eq!(locks.len(), keys.len());
    assert_eq!(locks.iter().count(), keys.len());
    let some = || (0..keys.len()).step_by(keys.len().div_ceil(500));
    for at in some() {
        let (key, token) = (keys[at], tokens[at]);
        assert!(locks.try_acquire(key, 2, SECOND).is_err());
        assert!(locks.validate(key, token).is_ok() && locks.renew(key, token, SECOND).is_ok());
        // Keys in different buckets may have equal tokens.
        let mut others = tokens[at..].iter().chain(&tokens[..at]);
        let other = others.find(|&&other| other != token);
        assert!(
            other.is_none_or(|&other| locks.release(key, other).is_err()),
            "I6"
        );
        let mut next = waiting(locks.acquire(key, 3, SECOND), Waker::noop());
        locks.release(key, token).expect("it is live");
        let Poll::Ready(Ok(lease)) = poll(&mut next) else {
            panic!("it is the next");
        };
        assert!(lease.token() > token, "I2");
        tokens[at] = lease.detach();
    }
    // Half are released, and half expire.
    for at in (0..keys.len()).step_by(2) {
        locks.release(keys[at], tokens[at]).expect("it is live");
    }
    clock.advance(2 * SECOND);
    while !locks.is_empty() {
        locks.advance();
    }
    for at in some() {
        let lease = locks.try_acquire(keys[at], 4, SECOND).expect("free");
        assert!(lease.token() > tokens[at], "I2");
    }
    let all = start.elapsed();
    println!(
        "{} keys: granted in {granted:?}, all in {all:?}",
        keys.len()
    );
}

#[test]
fn keys_that_all_collide_are_leased_like_any() {
    let seed = HashSeed::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
    let placing = Placing::of(seed);
    // Each grant walks over all before it: five times as many take twenty-five times as long.
    let keys = placing.colliding(scaled(20_000).max(1_000));
    let hash = placing.hash(keys[0]);
    assert!(keys.iter().all(|&key| placing.hash(key) == hash));
    let (locks, clock) = seeded(seed);
    check_all(&locks, &clock, &keys);
    assert_eq!(
        placing.longest_chain(&keys, locks.stats().buckets),
        keys.len()
    );
}

/// The same keys, and others that come to mind, under a random seed: no chain is longer than chance
/// has it. That the chains are the table's is seen by its walk, which goes bucket by bucket.
#[test]
fn no_keys_collide_under_a_random_seed() {
    let known = Placing::of(HashSeed::new(1));
    let count = scaled(100_000).max(20_000);
    for round in 0..4 {
        let seed = HashSeed::random();
        let placing = Placing::of(seed);
        let name = |at: u64| match round {
            1 => at.to_key(&seed),
            2 => (u128::from(at) << 64).to_key(&seed),
            _ => format!("a long name, the same but for its end: {at}").to_key(&seed),
        };
        let keys: Vec<Key> = match round {
            0 => known.colliding(count),
            _ => (0..count).map(name).collect(),
        };
        let (locks, _clock) = seeded(seed);
        for &key in &keys {
            hold(&locks, key, 1, HOUR);
        }
        settle(&locks);
        let buckets = locks.stats().buckets;
        let walk = locks
            .iter()
            .map(|holder| placing.hash(holder.key) as usize & (buckets - 1));
        assert!(walk.is_sorted(), "where the table has them");
        let longest = placing.longest_chain(&keys, buckets);
        println!("{count} keys in {buckets} buckets: {longest} at the most in one");
        // Of a hundred thousand in a quarter of a million buckets, ten are in one with a chance of
        // 1e-5.
        assert!(
            longest <= 12,
            "{longest} of {count} keys in one of {buckets} buckets"
        );
    }
}

/// Names of more than 15 bytes that collide in the first table, found by trying: a table that grows
/// tells them apart.
#[test]
fn names_that_collide_in_a_small_table_part_as_it_grows() {
    let seed = HashSeed::new(7);
    let placing = Placing::of(seed);
    let (locks, clock) = seeded(seed);
    let buckets = locks.stats().buckets;
    let names = (0..).map(|at: u64| format!("a name that was tried, {at}").to_key(&seed));
    let collide = |key: &Key| placing.hash(*key) as usize & (buckets - 1) == 0;
    let keys: Vec<Key> = names.filter(collide).take(600).collect();
    assert_eq!(placing.longest_chain(&keys, buckets), keys.len());
    check_all(&locks, &clock, &keys);
    let held: Vec<_> = keys
        .iter()
        .map(|&key| locks.try_acquire(key, 1, HOUR).expect("free"))
        .collect();
    settle(&locks);
    let grown = locks.stats().buckets;
    let longest = placing.longest_chain(&keys, grown);
    assert!(
        grown > buckets && longest < keys.len(),
        "{longest} of {grown}"
    );
    drop(held);
}

/// Whether the table places keys as one with that seed would. A walk goes bucket by bucket.
fn places_keys_by(seed: HashSeed, locks: &LockManager) -> bool {
    for key in 0..100_u64 {
        hold(locks, key, 1, HOUR);
    }
    settle(locks);
    let (placing, buckets) = (Placing::of(seed), locks.stats().buckets);
    let bucket = |holder: tenure::Holder| placing.hash(holder.key) as usize & (buckets - 1);
    locks.iter().map(bucket).is_sorted()
}

/// Anyone can compute the seed from the cluster's name, and a checkpoint of the node has it.
#[cfg(feature = "node")]
#[test]
fn the_seed_of_a_node_places_no_keys_there_or_after_a_restore() {
    use tenure::node::{Node, Routing};

    let clock = ManualClock::new();
    let node = Node::builder("bank", Routing::Hashed { slots: 1 }).locks(on(&clock));
    let node = node.build().expect("in order");
    node.open(0, 1).expect("it is closed");
    let checkpoint = node.checkpoint();
    let known = checkpoint.hash_seed();
    assert!(!places_keys_by(known, &node));
    let restored = on(&clock).restore(&checkpoint).expect("in order");
    assert!(!places_keys_by(known, &restored));
    let name = "a name of more than fifteen bytes";
    assert_eq!(restored.key(name), node.key(name));
}

/// Tokens depend on the buckets. Simulations and the managers of a quorum set a seed to get the
/// same ones.
#[test]
fn a_seed_that_is_set_places_keys_also_after_a_restore() {
    let seed = HashSeed::new(7);
    let (locks, clock) = seeded(seed);
    let restored = on(&clock).hash_seed(seed).restore(&locks.checkpoint());
    assert!(places_keys_by(seed, &restored.expect("in order")));
}
