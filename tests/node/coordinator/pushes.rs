//! Nodes push losses, wounds and changes. Waiters and watchers at rest cost the same, however many
//! they are.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tenure::Mode::{Exclusive, Shared};
use tenure::recipes::Election;
use tenure::{AcquireError, Loss, Prevention, TransactionError};
use tenure_test_support::setup::SECOND;

use crate::coordinator::world::{STEP, World, poll};

/// No heartbeat is due within a test.
const LONG: Duration = Duration::from_secs(3600);
/// All waits are long by then, and have made their searches.
const WARM_UP: Duration = Duration::from_secs(8);
const IDLE: Duration = Duration::from_secs(50);

type Waiting<'w> = Pin<Box<dyn Future<Output = ()> + 'w>>;

/// A key in each shard by turns.
fn key(number: usize) -> String {
    format!("{}{number}", ["a", "k", "s"][number % 3])
}

/// Passes that time, and polls futures that must not end.
fn idle(world: &Arc<World>, time: Duration, waiting: &mut [Waiting<'_>]) {
    for _ in 0..time.as_millis() / 250 {
        for future in &mut *waiting {
            assert!(poll(future.as_mut()).is_pending());
        }
        world.pass(25 * STEP);
    }
}

/// Compares the requests and entries of 10 and of 1,000 futures at rest.
#[track_caller]
fn assert_constant(make: impl Fn(&Arc<World>, usize) -> Vec<Waiting<'_>>) {
    let [few, many] = [10, 1000].map(|count| {
        let world = World::new(true);
        let mut waiting = make(&world, count);
        idle(&world, WARM_UP, &mut waiting);
        world.network().requests = [0; 4];
        let before = world.entries();
        idle(&world, IDLE, &mut waiting);
        let requests: usize = world.network().requests.iter().sum();
        (requests, world.entries() - before)
    });
    let is_same = |few: usize, many: usize| many <= few + few / 10 + 3;
    assert!(
        is_same(few.0, many.0) && is_same(few.1, many.1),
        "{few:?}, {many:?}"
    );
}

#[test]
fn watched_leases_at_rest_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        let watch = |number| -> Waiting<'_> {
            let lease = world.run(world.client().acquire(key(number), 1, LONG));
            Box::pin(async move { _ = lease.unwrap().lost().await })
        };
        (0..count).map(watch).collect()
    });
}

#[test]
fn a_watched_set_at_rest_costs_the_same_however_large_it_is() {
    assert_constant(|world, count| {
        let set = world.run(world.client().acquire_all((0..count).map(key), 1, LONG));
        vec![Box::pin(async move {
            let set = set.unwrap();
            set.lost().await;
        })]
    });
}

#[test]
fn watches_by_token_at_rest_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        let watch = |number| -> Waiting<'_> {
            let lease = world.run(world.nodes[0].acquire(key(number), 1, LONG));
            let lost = world.client().lost(key(number), lease.unwrap().detach());
            Box::pin(async move { _ = lost.await })
        };
        (0..count).map(watch).collect()
    });
}

#[test]
fn observers_at_rest_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        let observe = |number| -> Waiting<'_> {
            let mut observer = Election::new(world.client(), key(number)).observe();
            assert_eq!(world.run(observer.changed()), Ok(None));
            Box::pin(async move { _ = observer.changed().await })
        };
        (0..count).map(observe).collect()
    });
}

/// Takes the first three keys for another node.
fn occupy(world: &Arc<World>) {
    for number in 0..3 {
        let lease = world.run(world.nodes[0].acquire(key(number), 0, LONG));
        lease.unwrap().detach();
    }
}

#[test]
fn waiters_at_rest_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        occupy(world);
        let wait = |number: usize| -> Waiting<'_> {
            let request = world.client().acquire(key(number % 3), 1, LONG);
            Box::pin(async move { _ = request.await })
        };
        (0..count).map(wait).collect()
    });
}

#[test]
fn waiting_transactions_with_locks_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        occupy(world);
        let wait = |number: usize| -> Waiting<'_> {
            let mut transaction = world.client().transaction(number as u64 + 1, LONG);
            let lock = transaction.lock(key(number + 4), Exclusive);
            world.run(lock).unwrap();
            Box::pin(async move { _ = transaction.lock(key(number % 3), Exclusive).await })
        };
        (0..count).map(wait).collect()
    });
}

#[test]
fn ranges_that_wait_across_shards_cost_the_same_however_many_they_are() {
    assert_constant(|world, count| {
        let wait = |number: usize| -> Waiting<'_> {
            let space = world.client().space(format!("rows{number}"));
            let owner = 2 * number as u64;
            let mut writer = world.client().transaction(owner, LONG);
            (world.run(writer.lock_bytes(&space, "k", Exclusive))).unwrap();
            Box::pin(async move {
                let mut scan = world.client().transaction(owner + 1, LONG);
                _ = scan.lock_byte_range(&space, "b".."t", Shared).await;
                drop(writer);
            })
        };
        (0..count).map(wait).collect()
    });
}

#[test]
fn the_loss_of_one_lease_of_a_large_set_is_pushed() {
    let world = World::new(true);
    let set = world.run(world.client().acquire_all((0..100).map(key), 1, LONG));
    let set = set.unwrap();
    let lost = set.lost();
    world.pass(WARM_UP);
    assert_eq!(lost.now(), None);
    world.nodes[1].revoke(key(70)).unwrap();
    world.settle();
    assert_eq!(lost.now(), Some(Loss::Revoked));
}

#[test]
fn a_loss_is_pushed_by_the_next_node_of_its_shard() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let lease = world.run(world.client().acquire("s", 1, LONG)).unwrap();
        let lost = lease.lost();
        world.pass(WARM_UP);
        world.relocate(2, 1);
        world.pass(WARM_UP);
        assert_eq!(lost.now(), None);
        world.nodes[1].revoke("s").unwrap();
        world.settle();
        assert_eq!(lost.now(), Some(Loss::Revoked));
    }
}

#[test]
fn a_watch_by_token_outlasts_a_renewal_just_before_the_deadline() {
    let world = World::new(true);
    let lease = world.run(world.nodes[0].acquire("k", 1, SECOND)).unwrap();
    let lost = world.client().lost("k", lease.token());
    world.pass(SECOND.saturating_sub(5 * STEP));
    world.run(lease.renew_async(LONG)).unwrap();
    // No message travels meanwhile.
    (0..10).for_each(|_| world.tick());
    world.pass(SECOND);
    assert_eq!(lost.now(), None);
}

#[test]
fn a_client_that_watches_nothing_any_more_falls_silent() {
    let world = World::new(true);
    let lease = world.run(world.client().acquire("k", 1, LONG)).unwrap();
    let lost = lease.lost();
    world.pass(SECOND);
    world.run(lease.release_async()).unwrap();
    assert_eq!(lost.now(), Some(Loss::Released));
    world.pass(WARM_UP);
    world.network().requests = [0; 4];
    world.pass(WARM_UP);
    assert_eq!(world.network().requests, [0; 4]);
}

#[test]
fn an_observer_is_told_of_a_grant_without_any_time_passing() {
    let world = World::new(false);
    let mut observer = Election::new(world.client(), "k").observe();
    assert_eq!(world.run(observer.changed()), Ok(None));
    let mut changed = pin!(observer.changed());
    assert!(world.run_for(SECOND, changed.as_mut()).is_none());
    world.settle();
    let lease = world.nodes[1].try_acquire("k", 1, LONG).unwrap();
    world.settle();
    let Poll::Ready(Ok(Some(leader))) = poll(changed) else {
        panic!("it was not told");
    };
    assert_eq!(leader.token, lease.token());
}

#[test]
fn a_wound_frees_the_locks_on_all_nodes_of_a_transaction_that_does_not_wait() {
    for has_moved in [false, true] {
        let world = World::with(true, |locks| {
            locks.deadlock_prevention(Prevention::WoundWait)
        });
        world.relocate(2, 0);
        let mut younger = world.client().transaction(1, LONG).with_age(2);
        for key in ["a", "k", "s"] {
            world.run(younger.lock(key, Exclusive)).unwrap();
        }
        if has_moved {
            world.pass(WARM_UP);
            world.relocate(2, 2);
            world.pass(WARM_UP);
        }
        let mut older = world.nodes[0].transaction(2, LONG).with_age(1);
        world.run(older.lock("s", Exclusive)).unwrap();
        world.settle();
        assert_eq!(world.locks(), 1);
        let wounded = TransactionError::Aborted { by: Some(2.into()) };
        assert_eq!(world.run(younger.commit_async()), Err(wounded));
    }
}

#[test]
fn a_cycle_is_found_that_a_transaction_without_a_coordinator_closes_late() {
    let world = World::new(true);
    let [mut first, mut second] = [1, 2].map(|owner| world.client().transaction(owner, LONG));
    let mut local = world.nodes[1].transaction(3, LONG);
    world.run(first.lock("a", Exclusive)).unwrap();
    world.run(second.lock("j", Exclusive)).unwrap();
    world.run(local.lock("k", Exclusive)).unwrap();
    let mut waits = [first.lock("k", Exclusive), second.lock("a", Exclusive)].map(Box::pin);
    let mut any = pin!(std::future::poll_fn(|_| {
        let mut polled = waits.iter_mut().map(|wait| poll(wait.as_mut()));
        polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
    }));
    assert!(world.run_for(2 * WARM_UP, any.as_mut()).is_none());
    let mut last = pin!(local.lock("j", Exclusive));
    let all = pin!(std::future::poll_fn(|_| match poll(last.as_mut()) {
        Poll::Pending => poll(any.as_mut()),
        ready @ Poll::Ready(_) => ready,
    }));
    let ended = world.run_for(4 * SECOND, all);
    assert!(matches!(ended, Some(Err(AcquireError::Deadlock { .. }))));
}

#[test]
fn a_cycle_is_found_after_a_failover_of_a_shard_that_knew_of_a_long_wait() {
    let world = World::new(true);
    world.relocate(2, 0);
    let [mut first, mut second] = [1, 2].map(|owner| world.client().transaction(owner, LONG));
    for key in ["a", "s"] {
        world.run(first.lock(key, Exclusive)).unwrap();
    }
    world.run(second.lock("k", Exclusive)).unwrap();
    let mut wait = pin!(first.lock("k", Exclusive));
    assert!(world.run_for(2 * WARM_UP, wait.as_mut()).is_none());
    world.relocate(2, 2);
    let mut last = pin!(second.lock("s", Exclusive));
    let both = pin!(std::future::poll_fn(|_| match poll(last.as_mut()) {
        Poll::Pending => poll(wait.as_mut()),
        ready @ Poll::Ready(_) => ready,
    }));
    let ended = world.run_for(4 * SECOND, both);
    assert!(matches!(ended, Some(Err(AcquireError::Deadlock { .. }))));
}

#[test]
fn a_range_keeps_its_place_in_all_shards_during_a_long_wait() {
    let world = World::new(true);
    let space = world.client().space("rows");
    let mut writer = world.client().transaction(1, LONG);
    (world.run(writer.lock_bytes(&space, "k", Exclusive))).unwrap();
    let mut scan = world.client().transaction(2, 3 * SECOND);
    let mut range = pin!(scan.lock_byte_range(&space, "b".."t", Shared));
    let there = world.nodes[1].space("rows");
    assert!(world.run_for(2 * WARM_UP, range.as_mut()).is_none());
    world.relocate(2, 1);
    assert!(world.run_for(2 * WARM_UP, range.as_mut()).is_none());
    let mut later = world.nodes[1].transaction(3, LONG);
    assert!(poll(pin!(later.lock_bytes(&there, "s", Exclusive))).is_pending());
    drop(writer);
    world.run(range).unwrap();
}
