//! Many pools at once: what falls to each worker in all, and what moves.

use std::collections::BTreeMap;

use tenure::recipes::{Member, ShardPool};
use tenure::{LockManager, OwnerId};
use tenure_test_support::setup::{manual, ms};

use crate::recipes::shards::{assert_even, settle};

const POOLS: usize = 300;

/// Pools whose workers join and leave all of them together.
struct Fleet {
    pools: Vec<(ShardPool, Vec<Member>)>,
}

impl Fleet {
    /// As many pools as sizes.
    fn new(locks: &LockManager, sizes: impl Iterator<Item = usize>) -> Self {
        let pool = |(number, shards)| {
            let pool = ShardPool::new(locks, format!("topic {number}"), shards);
            (pool, vec![])
        };
        Self {
            pools: sizes.enumerate().map(pool).collect(),
        }
    }

    fn join(&mut self, worker: u64) {
        for (pool, members) in &mut self.pools {
            members.push(pool.join(worker, ms(100)).expect("not a member"));
        }
    }

    fn leave(&mut self, worker: u64) {
        for (_, members) in &mut self.pools {
            let position = members
                .iter()
                .position(|member| member.worker() == OwnerId(worker));
            let member = members.remove(position.expect("a member"));
            member.leave().expect("live");
        }
    }

    fn settle(&mut self) {
        for (pool, members) in &mut self.pools {
            settle(members);
            assert_even(pool, members);
        }
    }

    /// The owner of each shard of each pool, in order.
    fn owners(&self) -> Vec<u64> {
        let owner = |pool: &ShardPool, shard| pool.owner(shard).unwrap().expect("owned").owner.0;
        let pools = self.pools.iter().map(|(pool, _)| pool);
        pools
            .flat_map(|pool| (0..pool.shards()).map(move |shard| owner(pool, shard)))
            .collect()
    }
}

/// How often each of them is there.
fn counts(owners: impl IntoIterator<Item = u64>) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    for owner in owners {
        *counts.entry(owner).or_default() += 1;
    }
    counts
}

/// Each of so many workers has its part of `all`, but for a quarter of what a single pool can't
/// divide.
fn assert_fair(counts: &BTreeMap<u64, usize>, workers: usize, all: usize, indivisible: usize) {
    let (fair, slack) = (all / workers, indivisible / workers / 4 + 1);
    let is_fair = |count: &usize| count.abs_diff(fair) <= slack;
    assert!(
        counts.len() == workers && counts.values().all(is_fair),
        "{counts:?}, and not {fair} ± {slack} for each of {workers}"
    );
}

#[test]
fn the_shards_of_many_small_pools_fall_to_all_workers() {
    for shards in [1, 4, 5] {
        let (locks, _) = manual();
        let mut fleet = Fleet::new(&locks, std::iter::repeat_n(shards, POOLS));
        (1..=3).for_each(|worker| fleet.join(worker));
        fleet.settle();
        let counts = counts(fleet.owners());
        assert_fair(&counts, 3, POOLS * shards, POOLS * (shards % 3));
    }
}

#[test]
fn the_shards_of_many_pools_of_uneven_sizes_fall_to_all_workers() {
    let (locks, _) = manual();
    let sizes = || (0..POOLS).map(|number| number % 8);
    let mut fleet = Fleet::new(&locks, sizes());
    // Workers whose numbers look alike, and some that don't.
    for worker in [1, 2, 3, 1 << 32, u64::MAX] {
        fleet.join(worker);
    }
    fleet.settle();
    let counts = counts(fleet.owners());
    let indivisible = sizes().map(|shards| shards % 5).sum();
    assert_fair(&counts, 5, sizes().sum(), indivisible);
}

/// The first shard is often the busiest: what has no key goes there, or what was there before the
/// others.
#[test]
fn the_first_shards_of_many_pools_fall_to_all_workers() {
    let (locks, _) = manual();
    let mut fleet = Fleet::new(&locks, std::iter::repeat_n(3, POOLS));
    (1..=3).for_each(|worker| fleet.join(worker));
    fleet.settle();
    let counts = counts(fleet.owners().into_iter().step_by(3));
    assert_fair(&counts, 3, POOLS, POOLS);
}

#[test]
fn shards_of_many_pools_move_only_to_new_members_and_from_leaving_ones() {
    for shards in [1, 4] {
        let (locks, _) = manual();
        let all = POOLS * shards;
        let mut fleet = Fleet::new(&locks, std::iter::repeat_n(shards, POOLS));
        fleet.join(1);
        fleet.settle();
        let mut before = fleet.owners();
        for (workers, joins, worker) in [(2, true, 2), (3, true, 3), (2, false, 1), (3, true, 1)] {
            if joins {
                fleet.join(worker);
            } else {
                fleet.leave(worker);
            }
            fleet.settle();
            let owners = fleet.owners();
            let moved = || before.iter().zip(&owners).filter(|(then, now)| then != now);
            assert!(moved().all(|(then, now)| worker == if joins { *now } else { *then }));
            assert_fair(
                &counts(owners.clone()),
                workers,
                all,
                POOLS * (shards % workers),
            );
            before = owners;
        }
    }
}
