//! Workers of this version beside workers that order members by joining, as earlier versions do.

use std::collections::BTreeMap;

use tenure::recipes::{Member, ShardPool};
use tenure::{FencingToken, Key, LockManager, OwnerId, Session};
use tenure_test_support::setup::{manual, ms};

const NAME: &str = "pool";
/// More than there are workers.
const SLOTS: u64 = 8;

fn key(locks: &LockManager, kind: &str, number: u64) -> Key {
    let mut bytes = b"tenure::recipes/".to_vec();
    bytes.extend_from_slice(kind.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(&locks.key(NAME).as_raw().to_be_bytes());
    bytes.extend_from_slice(&number.to_be_bytes());
    locks.key(bytes)
}

/// A worker of an earlier version: the remainder falls to the first to join.
struct Earlier {
    locks: LockManager,
    session: Session<'static>,
    slot: FencingToken,
    held: BTreeMap<usize, FencingToken>,
    surplus: Vec<(usize, FencingToken)>,
}

impl Earlier {
    fn slots(locks: &LockManager) -> Vec<FencingToken> {
        let holder = |number| locks.holder(key(locks, "slot", number)).unwrap();
        let mut slots: Vec<_> = (0..SLOTS)
            .filter_map(holder)
            .map(|slot| slot.token)
            .collect();
        slots.sort_unstable();
        slots
    }

    fn join(locks: &LockManager, worker: u64) -> Self {
        let session = locks.session(worker, ms(100)).expect("in range");
        let session = session.into_owned();
        let of_worker = session.try_acquire(key(locks, "worker", worker));
        of_worker.expect("not a member").detach();
        let last = Self::slots(locks).last().copied();
        let above = last.and_then(FencingToken::next);
        let slot = (0..SLOTS).find_map(|number| {
            let slot = session.acquire(key(locks, "slot", number));
            let slot = slot.at_least(above.unwrap_or(FencingToken::MIN));
            Some(slot.try_now().ok()?.detach())
        });
        Self {
            locks: locks.clone(),
            session,
            slot: slot.expect("one is free"),
            held: BTreeMap::new(),
            surplus: vec![],
        }
    }

    fn rebalance(&mut self, pool: &ShardPool) {
        for (shard, token) in self.surplus.drain(..) {
            let released = self.locks.release(pool.key(shard), token);
            released.expect("its own");
        }
        let slots = Self::slots(&self.locks);
        let position = slots.iter().position(|slot| *slot == self.slot);
        let left = pool.shards().saturating_sub(position.expect("a member"));
        let share = left.div_ceil(slots.len());
        while self.held.len() > share {
            self.surplus.extend(self.held.pop_last());
        }
        for shard in 0..pool.shards() {
            if self.held.len() < share
                && let Ok(lease) = self.session.try_acquire(pool.key(shard))
            {
                self.held.insert(shard, lease.detach());
            }
        }
    }
}

enum Worker {
    Earlier(Earlier),
    Now(Member),
}

impl Worker {
    fn rebalance(&mut self, pool: &ShardPool) {
        match self {
            Self::Earlier(worker) => worker.rebalance(pool),
            Self::Now(worker) => _ = worker.rebalance().expect("live"),
        }
    }
}

/// Every shard is owned after a few rounds, evenly, and then stays where it is.
fn assert_at_rest(pool: &ShardPool, workers: &mut [Worker], case: &str) {
    let owners = || -> Vec<Option<OwnerId>> {
        let owner = |shard| pool.owner(shard).unwrap().map(|holder| holder.owner);
        (0..pool.shards()).map(owner).collect()
    };
    let mut round = || {
        let workers = workers.iter_mut();
        workers.for_each(|worker| worker.rebalance(pool));
        owners()
    };
    let at_rest = (0..4).map(|_| round()).last().expect("four rounds");
    assert!(at_rest.iter().all(Option::is_some), "{case}: {at_rest:?}");
    let mut counts = BTreeMap::new();
    for owner in &at_rest {
        *counts.entry(*owner).or_insert(0) += 1;
    }
    let fair = pool.shards() / pool.members().unwrap().len();
    assert!(
        counts
            .values()
            .all(|count| (fair..=fair + 1).contains(count)),
        "{case}: {counts:?}"
    );
    for _ in 0..4 {
        assert_eq!(round(), at_rest, "{case}: shards go to and fro");
    }
}

#[test]
fn workers_of_both_orders_own_every_shard_between_them() {
    for shards in 1..=5 {
        // Each bit says of which version a worker is.
        for versions in 0..16_u64 {
            let (locks, _) = manual();
            let pool = ShardPool::new(&locks, NAME, shards);
            let mut workers = vec![];
            for worker in 0..4 {
                workers.push(if versions >> worker & 1 == 0 {
                    Worker::Earlier(Earlier::join(&locks, worker))
                } else {
                    Worker::Now(pool.join(worker, ms(100)).expect("not a member"))
                });
                let case = format!("{shards} shards, versions {versions:04b}, {worker} joins");
                assert_at_rest(&pool, &mut workers, &case);
            }
            workers.retain(|worker| matches!(worker, Worker::Now(_)));
            if !workers.is_empty() {
                let case = format!("{shards} shards, versions {versions:04b}, after the update");
                assert_at_rest(&pool, &mut workers, &case);
            }
        }
    }
}

/// The example that was published with the order of joining: a program may have it as a test.
#[test]
fn the_published_example_of_five_shards_has_the_answers_it_had() {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "orders", 5);
    let mut first = pool.join(1, ms(100)).expect("not a member");
    assert_eq!(first.rebalance().expect("live").gained.len(), 5);
    let mut second = pool.join(2, ms(100)).expect("not a member");
    assert!(second.rebalance().expect("live").gained.is_empty());
    let lost = first.rebalance().expect("live").lost;
    assert_eq!(lost.len(), 2);
    first.let_go();
    let gained = second.rebalance().expect("live").gained;
    assert!(gained.iter().map(|(shard, _)| shard).eq(&lost));
    second.leave().expect("live");
    assert_eq!(first.rebalance().expect("live").gained.len(), 2);
}
