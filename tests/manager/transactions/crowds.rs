//! One more lock or waiter among very many. If it looked at all the others, each of these tests
//! would take hours. The operations `crowd_…` of `benches/instructions.txt` have the exact cost.

use tenure_test_support::setup::hold;

use super::*;

const MANY: u64 = if cfg!(debug_assertions) {
    30_000
} else {
    200_000
};

#[test]
fn ranges_are_locked_beside_many_unrelated_leases() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    for key in 0..MANY {
        hold(&locks, key, 1, HOUR);
    }
    for first in 0..MANY {
        let mut scan = locks.transaction(2, HOUR);
        scan.try_lock_range(&space, first.., Exclusive).unwrap();
        assert_eq!(scan.commit(), Ok(()));
    }
    assert_eq!(locks.len() as u64, MANY);
}

#[test]
fn transactions_have_many_ranges() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let mut both = [1, 2].map(|owner| locks.transaction(owner, HOUR));
    for index in 0..MANY {
        let range = 4 * index..4 * index + 3;
        both[index as usize % 2]
            .try_lock_range(&space, range, Exclusive)
            .unwrap();
    }
    let mut other = locks.transaction(3, HOUR);
    for at in 0..MANY {
        assert_eq!(other.try_lock_at(&space, at, Shared).is_ok(), at % 4 == 3);
    }
    drop(other);
    assert_eq!(both.map(tenure::Transaction::commit), [Ok(()); 2]);
    assert_idle(&locks);
}

#[test]
fn many_transactions_wait_for_one_lock_and_get_it_in_order() {
    for in_space in [false, true] {
        let (locks, _) = manual();
        let (locks, space) = (&locks, &locks.space("rows"));
        let work = |owner: u64| async move {
            let mut work = locks.transaction(owner, HOUR);
            work.try_lock(owner, Exclusive).unwrap();
            let token = if in_space {
                work.lock_at(space, 5, Exclusive).await
            } else {
                work.lock("hot", Exclusive).await
            };
            (token.unwrap(), work)
        };
        let mut holder = Task::new(work(MANY)).poll().unwrap();
        let waiters: Vec<_> = (0..MANY).map(|owner| Task::pending(work(owner))).collect();
        for mut waiter in waiters {
            let before = holder.0;
            assert_eq!(holder.1.commit(), Ok(()));
            holder = waiter.poll().expect("I7");
            assert!(holder.0 > before, "I2");
        }
    }
}

#[test]
fn each_of_many_sharers_upgrades_its_intention() {
    let (locks, _) = manual();
    let mut all: Vec<_> = (0..MANY)
        .map(|owner| locks.transaction(owner, HOUR))
        .collect();
    for mode in [IntentionShared, IntentionExclusive] {
        for work in &mut all {
            Task::new(work.lock("table", mode)).granted();
        }
    }
    let holders = locks.holders("table").unwrap();
    assert_eq!(holders.len(), all.len());
    assert!(
        holders
            .iter()
            .all(|holder| holder.mode == IntentionExclusive)
    );
}

#[test]
fn many_transactions_wait_for_one_position_in_slices() {
    let (locks, _) = manual();
    let space = locks.space("rows");
    let mut holder = locks.transaction(MANY, HOUR);
    holder.try_lock_at(&space, 5, Exclusive).unwrap();
    let mut all: Vec<_> = (0..MANY / 10)
        .map(|owner| locks.transaction(owner, HOUR))
        .collect();
    for work in &mut all {
        drop(Task::pending(work.lock_at(&space, 5, Exclusive)));
    }
    let again = all
        .iter_mut()
        .rev()
        .map(|work| Task::pending(work.lock_at(&space, 5, Exclusive)));
    let mut waits: Vec<_> = again.collect();
    drop(holder);
    waits.last_mut().unwrap().granted();
}

#[test]
fn a_search_for_a_cycle_passes_many_sharers_of_one_owner() {
    let (locks, _) = manual();
    let mut all: Vec<_> = (0..MANY)
        .map(|_| locks.transaction(1, HOUR).auto_renew(HOUR))
        .collect();
    for sharer in &mut all {
        sharer.try_lock("table", Shared).unwrap();
    }
    let mut writer = locks.transaction(2, HOUR);
    writer.try_lock("row", Exclusive).unwrap();
    let _waits = Task::pending(all.last_mut().unwrap().lock("row", Shared));
    assert!(is_deadlock(
        &Task::new(writer.lock("table", Exclusive)).poll()
    ));
}

#[test]
fn a_transaction_waits_for_each_of_its_many_positions() {
    let (locks, _) = manual();
    let (space, mut work) = (locks.space("rows"), locks.transaction(1, HOUR));
    for at in 0..MANY {
        let mut holder = locks.transaction(2, HOUR);
        holder.try_lock_at(&space, at, Exclusive).unwrap();
        let mut waits = Task::pending(work.lock_at(&space, at, Exclusive));
        drop(holder);
        waits.granted();
    }
    assert_eq!(locks.len() as u64, MANY);
}
