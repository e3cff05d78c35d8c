//! Workers that restart, one after the other or a few at a time, as a deployment has them.

use tenure::OwnerId;
use tenure::recipes::{Member, ShardPool};
use tenure_test_support::setup::{manual, ms};

use crate::recipes::shards::{assert_even, settle};

const WORKERS: u64 = 6;

/// How many shards are where they were after all workers have restarted, so many at a time.
fn same_after_restarts(shards: usize, at_a_time: usize) -> usize {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", shards);
    let join = |members: &mut Vec<Member>, workers: &[u64]| {
        let join = |worker| pool.join(worker, ms(100)).expect("not a member");
        members.extend(workers.iter().copied().map(join));
        settle(members);
        assert_even(&pool, members);
    };
    let owners = || -> Vec<OwnerId> {
        let owner = |shard| pool.owner(shard).unwrap().expect("owned").owner;
        (0..shards).map(owner).collect()
    };
    let mut members = vec![];
    let workers: Vec<u64> = (0..WORKERS).collect();
    for worker in &workers {
        join(&mut members, &[*worker]);
    }
    let before = owners();
    for restarted in workers.chunks(at_a_time) {
        // The oldest members.
        drop(members.drain(..restarted.len()));
        settle(&mut members);
        assert_even(&pool, &members);
        join(&mut members, restarted);
    }
    let same = owners().into_iter().zip(before);
    same.filter(|(now, then)| now == then).count()
}

#[test]
fn a_worker_that_restarts_gets_its_shards_back() {
    for shards in [60, 23, 5] {
        assert_eq!(same_after_restarts(shards, 1), shards);
    }
}

#[test]
fn workers_that_restart_together_get_most_of_their_shards_back() {
    let same = same_after_restarts(60, 2);
    assert!(same >= 40, "{same} of 60");
}
