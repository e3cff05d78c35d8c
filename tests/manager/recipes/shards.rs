//! Shard ownership, case by case.

use std::mem;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use tenure::recipes::{Changes, Member, ShardPool};
use tenure::{AcquireError, LockManager, Loss, OwnerId, SessionError};
use tenure_test_support::clock::ProbedClock;
use tenure_test_support::setup::{HOUR, limited, manual, ms, on, pass};
use tenure_test_support::task::Task;

/// Rounds after which a stable membership shares the shards out evenly.
pub(crate) const ROUNDS: usize = 3;

/// The owner of each shard, as the manager knows it.
fn owners(pool: &ShardPool) -> Vec<Option<OwnerId>> {
    let owner = |shard| pool.owner(shard).unwrap().map(|holder| holder.owner);
    (0..pool.shards()).map(owner).collect()
}

pub(crate) fn settle(members: &mut [Member]) {
    for _ in 0..ROUNDS {
        for member in members.iter_mut() {
            member.rebalance().expect("live");
        }
    }
}

fn join_all(pool: &ShardPool, workers: impl Iterator<Item = u64>) -> Vec<Member> {
    workers
        .map(|worker| pool.join(worker, ms(100)).expect("not a member"))
        .collect()
}

/// All shards are owned, each by a member that knows it, and their numbers differ by one at most.
pub(crate) fn assert_even(pool: &ShardPool, members: &[Member]) {
    let counts: Vec<_> = members
        .iter()
        .map(|member| member.shards().count())
        .collect();
    assert_eq!(counts.iter().sum::<usize>(), pool.shards(), "{counts:?}");
    let least = counts.iter().min().expect("there are members");
    let most = counts.iter().max().expect("there are members");
    assert!(most - least <= 1, "{counts:?}");
    for member in members {
        for (shard, token) in member.shards() {
            let owner = pool.owner(shard).unwrap().expect("owned");
            assert_eq!((owner.owner, owner.token), (member.worker(), token));
            assert_eq!(member.token(shard), Some(token));
        }
    }
}

#[test]
fn a_newcomer_gets_its_share_and_nothing_else_moves() {
    let (locks, _) = manual();
    for shards in [0, 1, 2, 7, 16, 33] {
        let pool = ShardPool::new(&locks, format!("pool of {shards}"), shards);
        let mut members = vec![];
        for worker in 1..=6 {
            let before = owners(&pool);
            members.push(pool.join(worker, ms(100)).expect("not a member"));
            settle(&mut members);
            assert_even(&pool, &members);
            let moved: Vec<_> = owners(&pool).into_iter().zip(before).collect();
            let moved: Vec<_> = moved.iter().filter(|(now, then)| now != then).collect();
            assert!(moved.iter().all(|(now, _)| *now == Some(OwnerId(worker))));
            let newcomer = members.last().expect("it has joined");
            assert_eq!(moved.len(), newcomer.shards().count(), "each once");
        }
        let workers: Vec<_> = (1..=6).map(OwnerId).collect();
        assert_eq!(pool.members().unwrap(), workers);
    }
}

#[test]
fn only_the_shards_of_members_that_leave_move() {
    let (locks, clock) = manual();
    let pool = ShardPool::new(&locks, "pool", 23);
    let mut members = join_all(&pool, 1..=6);
    settle(&mut members);
    for (round, leaver) in [2, 0, 3, 1].into_iter().enumerate() {
        let before = owners(&pool);
        let member = members.remove(leaver);
        let gone = member.worker();
        if round % 2 == 0 {
            member.leave().expect("live");
        } else {
            mem::forget(member);
            pass(&locks, &clock, 50);
            for member in &members {
                member.keep_alive().expect("live");
            }
            settle(&mut members);
            assert_eq!(owners(&pool), before, "the dead are not known to be dead");
            pass(&locks, &clock, 50);
            for member in &members {
                member.keep_alive().expect("live");
            }
        }
        settle(&mut members);
        assert_even(&pool, &members);
        for (now, then) in owners(&pool).into_iter().zip(before) {
            assert!(now == then || then == Some(gone), "{then:?} -> {now:?}");
        }
    }
}

#[test]
fn a_surplus_is_owned_until_the_worker_has_stopped() {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", 4);
    let mut first = pool.join(1, ms(100)).expect("not a member");
    assert_eq!(first.rebalance().expect("live").gained.len(), 4);
    let mut second = pool.join(2, ms(100)).expect("not a member");
    let lost = first.rebalance().expect("live").lost;
    assert_eq!(lost.len(), 2);
    assert!(lost.iter().all(|shard| first.token(*shard).is_none()));
    for shard in &lost {
        assert_eq!(
            pool.owner(*shard).unwrap().map(|holder| holder.owner),
            Some(OwnerId(1))
        );
    }
    assert_eq!(second.rebalance(), Ok(tenure::recipes::Changes::default()));
    first.let_go();
    let gained = second.rebalance().expect("live").gained;
    let gained: Vec<_> = gained.iter().map(|(shard, _)| *shard).collect();
    assert_eq!(gained, lost, "in order");
    // The second way to say so is to call again.
    drop(second);
    first.rebalance().expect("live");
    let mut third = pool.join(3, ms(100)).expect("not a member");
    first.rebalance().expect("live");
    first.rebalance().expect("live");
    assert_eq!(third.rebalance().expect("live").gained.len(), 2);
}

#[test]
fn a_worker_is_a_member_once() {
    let (locks, clock) = manual();
    let pool = ShardPool::new(&locks, "pool", 3);
    let member = pool.join(1, ms(10)).expect("not a member");
    let again = pool.join(1, ms(10)).map(drop);
    assert!(matches!(
        again,
        Err(AcquireError::Held {
            owner: OwnerId(1),
            ..
        })
    ));
    assert_eq!(pool.members().unwrap(), [OwnerId(1)]);
    mem::forget(member);
    assert!(pool.join(1, ms(10)).is_err(), "its session is not over");
    pass(&locks, &clock, 10);
    let member = pool.join(1, ms(10)).expect("its session is over");
    let other = ShardPool::new(&locks, "other", 3);
    assert!(other.join(1, ms(10)).is_ok(), "of another pool");
    drop(member);
    assert_eq!(locks.len(), 0);
}

#[test]
fn a_member_whose_session_is_over_is_told_so() {
    let (locks, clock) = manual();
    let pool = ShardPool::new(&locks, "pool", 3);
    let mut member = pool.join(1, ms(10)).expect("not a member");
    member.rebalance().expect("live");
    let mut lost = Task::pending(member.lost());
    pass(&locks, &clock, 9);
    member.keep_alive().expect("live");
    pass(&locks, &clock, 10);
    assert!(!member.is_live());
    assert_eq!(lost.poll(), Some(Loss::SessionOver));
    assert_eq!(member.keep_alive(), Err(SessionError::Over));
    assert_eq!(member.rebalance(), Err(AcquireError::SessionOver));
    assert_eq!(member.shards().count(), 3, "what it has to stop using");
    let mut next = pool.join(2, ms(10)).expect("not a member");
    assert_eq!(next.rebalance().expect("live").gained.len(), 3);
    assert_eq!(member.leave(), Err(SessionError::Over));
    assert_eq!(next.shards().count(), 3);
    assert!(next.rebalance().expect("live").lost.is_empty());
}

#[test]
fn a_shard_that_was_revoked_is_lost_and_free() {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", 3);
    let mut member = pool.join(1, ms(10)).expect("not a member");
    member.rebalance().expect("live");
    let before = member.token(1).expect("owned");
    locks.revoke(pool.key(1)).expect("held");
    let changes = member.rebalance().expect("live");
    assert_eq!(changes.lost, [1]);
    assert!(matches!(changes.gained[..], [(1, token)] if token > before));
}

#[test]
fn nobody_owns_the_shards_of_the_dead_during_the_lock_delay() {
    let (locks, clock) = manual();
    let pool = ShardPool::new(&locks, "pool", 3).lock_delay(ms(5));
    let mut first = pool.join(1, ms(10)).expect("not a member");
    first.rebalance().expect("live");
    mem::forget(first);
    let mut second = pool.join(2, ms(100)).expect("not a member");
    pass(&locks, &clock, 11);
    assert!(second.rebalance().expect("live").gained.is_empty());
    pass(&locks, &clock, 5);
    assert_eq!(second.rebalance().expect("live").gained.len(), 3);
    second.leave().expect("live");
    let mut third = pool.join(3, ms(10)).expect("not a member");
    assert_eq!(
        third.rebalance().expect("live").gained.len(),
        3,
        "a clean end has none"
    );
}

#[test]
fn all_members_are_seen_whatever_holes_others_left() {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", 200);
    let mut members = join_all(&pool, 0..100);
    assert_eq!(pool.members().unwrap().len(), 100);
    // Two blocks and a half are empty now, before those that are left.
    members.drain(..80);
    let workers: Vec<_> = (80..100).map(OwnerId).collect();
    assert_eq!(pool.members().unwrap(), workers);
    members.extend(join_all(&pool, 200..203));
    settle(&mut members);
    assert_even(&pool, &members);
    let workers: Vec<_> = (80..100).chain(200..203).map(OwnerId).collect();
    assert_eq!(pool.members().unwrap(), workers, "who joins is the last");
    members.clear();
    assert_eq!((pool.members().unwrap(), locks.len()), (vec![], 0));
}

/// The last of them is alone in its block, with the first slot of it.
#[test]
fn the_first_member_beyond_a_block_of_slots_is_seen() {
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", 40);
    let mut members = join_all(&pool, 0..33);
    assert_eq!(pool.members().unwrap().len(), 33);
    members.drain(..32);
    assert_eq!(pool.members().unwrap(), [OwnerId(32)]);
    settle(&mut members);
    assert_even(&pool, &members);
}

#[test]
fn a_manager_with_too_little_capacity_says_so_and_a_member_keeps_its_shards() {
    let (locks, _) = limited(8);
    let pool = ShardPool::new(&locks, "pool", 20);
    let mut member = pool.join(1, ms(10)).expect("not a member");
    let gained = member.rebalance().expect("some").gained.len();
    assert!((1..=8).contains(&gained), "{gained}");
    let full = member.rebalance();
    assert!(
        matches!(full, Err(AcquireError::CapacityExceeded { .. })),
        "{full:?}"
    );
    assert_eq!(member.shards().count(), gained);
}

/// A worker that ends its loop at an error would leave the pool, and all its shards.
#[test]
fn a_shard_whose_token_is_not_reserved_yet_is_taken_later() {
    let clock = tenure::ManualClock::new();
    let builder = on(&clock).reservation(tenure::reservation::Memory::new());
    let locks = builder
        .block_size(NonZeroU64::MIN.saturating_add(9))
        .build();
    let locks = locks.expect("in order");
    let pool = ShardPool::new(&locks, "pool", 1);
    let mut member = pool.join(1, ms(100)).expect("not a member");
    // Each gain takes a token, until none is left.
    while !member.rebalance().expect("live").gained.is_empty() {
        locks.revoke(pool.key(0)).expect("held");
    }
    assert_eq!(member.rebalance(), Ok(Changes::default()));
    locks.tend_reservation(Duration::ZERO);
    assert_eq!(member.rebalance().expect("live").gained.len(), 1);
}

/// I1 among threads: a worker that was told to use a shard is the only one that does.
#[test]
fn workers_in_threads_never_use_a_shard_at_the_same_time() {
    const SHARDS: usize = 13;
    const TURNS: u64 = 300;
    let (locks, _) = manual();
    let pool = ShardPool::new(&locks, "pool", SHARDS);
    let users: Vec<_> = (0..SHARDS).map(|_| AtomicU64::new(0)).collect();
    let worker_loop = |worker: u64| {
        let stop = |shard: usize| {
            assert_eq!(users[shard].swap(0, Ordering::SeqCst), worker, "I1");
        };
        let mut member = pool.join(worker, ms(100)).expect("not a member");
        for turn in 0..TURNS {
            let changes = member.rebalance().expect("live");
            changes.lost.iter().for_each(|shard| stop(*shard));
            for (shard, _) in changes.gained {
                assert_eq!(users[shard].swap(worker, Ordering::SeqCst), 0, "I1");
            }
            if turn % 3 == 0 {
                member.let_go();
            }
            if turn % 40 == worker * 9 {
                member.shards().for_each(|(shard, _)| stop(shard));
                member.leave().expect("live");
                member = pool.join(worker, ms(100)).expect("has left");
            }
        }
        member
    };
    let mut members: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = (1..=4)
            .map(|worker| scope.spawn(move || worker_loop(worker)))
            .collect();
        let joined = threads.into_iter().map(ScopedJoinHandle::join);
        joined.map(|member| member.expect("no panic")).collect()
    });
    settle(&mut members);
    assert_even(&pool, &members);
}

/// A worker is told of all its shards, whenever its membership ends: by the answer, or as those
/// that it still has.
#[test]
fn a_membership_that_ends_during_a_rebalance_forgets_no_shard() {
    const SHARDS: usize = 5;
    let mut answers = [0; 2];
    for reading in 1..60 {
        // The clock jumps by an hour at this reading.
        let due = Arc::new(AtomicUsize::new(0));
        let of_clock = Arc::clone(&due);
        let clock = ProbedClock::with_hook(move |clock| {
            if clock.readings() == of_clock.load(Ordering::Relaxed) {
                clock.time.advance(HOUR);
            }
        });
        let builder = LockManager::builder().clock(clock.clone());
        let locks = builder.driver(false).build().expect("good options");
        let pool = ShardPool::new(&locks, "pool", SHARDS);
        let mut member = pool.join(1, ms(100)).expect("not a member");
        member.rebalance().expect("live");
        assert_eq!(member.shards().count(), SHARDS);
        due.store(clock.readings() + reading, Ordering::Relaxed);
        let lost = match member.rebalance() {
            Ok(changes) => changes.lost.len(),
            Err(_) => 0,
        };
        answers[usize::from(lost > 0)] += 1;
        assert_eq!(
            lost + member.shards().count(),
            SHARDS,
            "at reading {reading}"
        );
    }
    assert!(answers.iter().all(|&count| count > 0), "{answers:?}");
}

/// An operator evicts a worker by revoking all its leases.
#[test]
fn a_member_whose_leases_were_revoked_is_over() {
    let (locks, _clock) = manual();
    let pool = ShardPool::new(&locks, "orders", 2);
    let mut member = pool.join(1, ms(5_000)).unwrap();
    member.rebalance().unwrap();
    let lost = member.lost();
    for lease in locks.iter().collect::<Vec<_>>() {
        locks.revoke(lease.key).unwrap();
    }
    assert!(!member.is_live());
    assert_eq!(member.keep_alive(), Err(tenure::SessionError::Over));
    assert!(lost.now().is_some());
    assert_eq!(member.leave(), Err(tenure::SessionError::Over));
}

#[test]
fn a_member_loses_a_transferred_shard_and_leaves_it_alone() {
    let (locks, _clock) = manual();
    let pool = ShardPool::new(&locks, "orders", 2);
    let mut member = pool.join(1, ms(5_000)).unwrap();
    let gained = member.rebalance().unwrap().gained;
    let _other = pool.join(2, ms(5_000)).unwrap();
    let surplus = member.rebalance().unwrap().lost[0];
    for (shard, token) in gained {
        locks.transfer(pool.key(shard), token, 9).unwrap();
    }
    assert_eq!(member.rebalance().unwrap().lost, [1 - surplus]);
    assert_eq!(member.shards().count(), 0);
    member.leave().unwrap();
    for shard in 0..2 {
        assert_eq!(
            pool.owner(shard).unwrap().map(|holder| holder.owner.0),
            Some(9)
        );
    }
}

#[test]
fn a_member_whose_leases_were_transferred_is_over() {
    let (locks, _clock) = manual();
    let member = ShardPool::new(&locks, "orders", 2)
        .join(1, ms(5_000))
        .unwrap();
    let lost = member.lost();
    for lease in locks.iter().collect::<Vec<_>>() {
        locks.transfer(lease.key, lease.token, 9).unwrap();
    }
    assert!(!member.is_live());
    assert!(lost.now().is_some() && member.lost().now().is_some());
}

#[test]
fn a_member_has_no_token_after_its_deadline() {
    let (locks, clock) = tenure_test_support::setup::manual();
    let ttl = std::time::Duration::from_secs(1);
    let mut member = ShardPool::new(&locks, "pool", 2).join(1, ttl).unwrap();
    member.rebalance().unwrap();
    assert!(member.token(0).is_some());
    clock.advance(ttl);
    assert_eq!(member.token(0), None);
}
