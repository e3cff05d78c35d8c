//! Transactions in which two features meet: renewal and waits, aborts and restarts, slices and
//! other locks.

use tenure::Mode::{Exclusive, Shared};
use tenure_test_support::setup::{HOUR, manual, ms, pass};
use tenure_test_support::task::Task;

#[test]
fn locks_last_through_a_wait_that_begins_just_before_the_automatic_renewal_ends() {
    for begin in 1..40 {
        let (locks, clock) = manual();
        let held = locks.try_acquire("row", 2, HOUR).expect("free");
        let mut transaction = locks.transaction(1, ms(30)).auto_renew(ms(42));
        transaction.try_lock("table", Shared).expect("free");
        pass(&locks, &clock, begin + 2);
        let mut wait = Task::pending(transaction.lock("row", Exclusive));
        pass(&locks, &clock, 60);
        drop(held);
        assert!(matches!(wait.poll(), Some(Ok(_))), "from tick {begin}");
    }
}

#[test]
fn the_automatic_renewal_goes_on_after_an_abort_and_a_restart() {
    let (locks, clock) = manual();
    let mut transaction = locks.transaction(1, ms(30)).auto_renew(HOUR);
    assert!(transaction.handle().abort());
    pass(&locks, &clock, 20);
    transaction.restart();
    transaction.try_lock("row", Exclusive).expect("free");
    pass(&locks, &clock, 100);
    assert_eq!(transaction.commit(), Ok(()));
}

/// I7
#[test]
fn a_lock_between_two_slices_does_not_cost_the_wait_its_place() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("row", 3, HOUR).expect("free");
    let (mut first, mut second) = (locks.transaction(1, HOUR), locks.transaction(2, HOUR));
    // With fewer locks, the second would be passed in any case.
    second.try_lock("own", Exclusive).expect("free");
    drop(Task::pending(first.lock("row", Exclusive)));
    let mut later = Task::pending(second.lock("row", Exclusive));
    let index = locks.space("index");
    first.lock_at(&index, 1, Shared).wait().expect("free");
    let mut again = Task::pending(first.lock("row", Exclusive));
    drop(held);
    assert!(matches!(again.poll(), Some(Ok(_))));
    assert_eq!(later.poll(), None);
}

/// The holder that the returning wait depends on has begun to wait between the slices, directly or
/// further behind it.
#[test]
fn a_wait_that_returns_to_its_place_makes_no_deadlock() {
    for is_direct in [true, false] {
        let (locks, _clock) = manual();
        let rows = locks.space("rows");
        let [mut scan, mut holder, mut other, mut between] =
            [1, 2, 3, 4].map(|owner| locks.transaction(owner, HOUR));
        holder.try_lock_at(&rows, 0, Exclusive).expect("free");
        other.try_lock_at(&rows, 20, Exclusive).expect("free");
        drop(Task::pending(scan.lock_range(&rows, 0..10, Exclusive)));
        let mut between =
            (!is_direct).then(|| Task::pending(between.lock_range(&rows, 9..=20, Exclusive)));
        let from = if is_direct { 9 } else { 15 };
        let mut holder_waits = Task::pending(holder.lock_range(&rows, from..=20, Exclusive));
        let mut again = Task::pending(scan.lock_range(&rows, 0..10, Exclusive));
        assert_eq!(holder_waits.poll(), None);
        drop(other);
        assert!(matches!(holder_waits.poll(), Some(Ok(_))));
        drop(holder_waits);
        drop(holder);
        assert!(matches!(again.poll(), Some(Ok(_))));
        assert_eq!(between.as_mut().and_then(Task::poll), None);
    }
}

/// Only the order of arrival closes the cycle: the scan waits for the first, that for the second,
/// and that behind the scan.
#[test]
fn transactions_that_lock_in_ascending_order_meet_no_deadlock() {
    let (locks, _clock) = manual();
    let rows = locks.space("rows");
    let [mut first, mut second, mut scan] = [1, 2, 3].map(|owner| locks.transaction(owner, HOUR));
    first.try_lock_at(&rows, 1, Exclusive).expect("free");
    second.try_lock_at(&rows, 2, Shared).expect("free");
    let mut scans = Task::pending(scan.lock_range(&rows, 1..=3, Shared));
    let mut second_waits = Task::pending(second.lock_at(&rows, 3, Exclusive));
    let mut first_waits = Task::pending(first.lock_at(&rows, 2, Exclusive));
    assert!(matches!(second_waits.poll(), Some(Ok(_))));
    drop(second_waits);
    drop(second);
    assert!(matches!(first_waits.poll(), Some(Ok(_))));
    drop(first_waits);
    drop(first);
    assert!(matches!(scans.poll(), Some(Ok(_))));
}

/// I7. The holder waits behind one that has nothing to do with the wait that returns.
#[test]
fn a_wait_that_returns_to_its_place_lets_none_pass_without_need() {
    let (locks, _clock) = manual();
    let rows = locks.space("rows");
    let [mut sliced, mut holder, mut other, mut earlier, mut last] =
        [1, 2, 3, 4, 5].map(|owner| locks.transaction(owner, HOUR));
    holder.try_lock_at(&rows, 1, Exclusive).expect("free");
    other.try_lock_at(&rows, 9, Exclusive).expect("free");
    let slice = Task::pending(sliced.lock_at(&rows, 1, Exclusive));
    let _earlier = Task::pending(earlier.lock_range(&rows, 5..=9, Exclusive));
    let mut holder_waits = Task::pending(holder.lock_at(&rows, 5, Exclusive));
    let _last = Task::pending(last.lock_range(&rows, 1..=5, Exclusive));
    drop(slice);
    let _again = Task::pending(sliced.lock_at(&rows, 1, Exclusive));
    assert_eq!(holder_waits.poll(), None);
}

/// I7
#[test]
fn a_wait_that_was_given_up_has_no_place_once_its_key_was_granted() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("row", 3, HOUR).expect("free");
    let (mut first, mut second) = (locks.transaction(1, HOUR), locks.transaction(2, HOUR));
    drop(Task::pending(first.lock("row", Exclusive)));
    drop(held);
    first.lock("row", Exclusive).wait().expect("free");
    assert_eq!(first.unlock("row"), Ok(true));
    let held = locks.try_acquire("row", 3, HOUR).expect("free");
    let mut earlier = Task::pending(second.lock("row", Exclusive));
    let mut later = Task::pending(first.lock("row", Exclusive));
    drop(held);
    assert!(matches!(earlier.poll(), Some(Ok(_))));
    assert_eq!(later.poll(), None);
}

#[test]
fn a_handle_reports_a_lock_that_an_unlock_has_found_lost() {
    let (locks, _clock) = manual();
    let mut transaction = locks.transaction(1, HOUR);
    let handle = transaction.handle();
    transaction.try_lock("row", Exclusive).expect("free");
    locks.revoke("row").expect("it is held");
    let lost = transaction.unlock("row").expect_err("it was revoked");
    assert_eq!(handle.keep_alive(), Err(lost));
}

#[test]
fn a_checkpoint_with_a_range_under_the_key_of_another_space_is_refused() {
    let (locks, _clock) = manual();
    let saved = |name: &str| {
        let mut transaction = locks.transaction(1, HOUR);
        transaction
            .try_lock_range(&locks.space(name), 1..9, Shared)
            .expect("free");
        serde_json::to_value(locks.checkpoint()).expect("it can be written")
    };
    let (mut one, other) = (saved("one"), saved("other"));
    one["ranges"][0]["space"] = other["ranges"][0]["space"].clone();
    let error = serde_json::from_value::<tenure::Checkpoint>(one).expect_err("it is damaged");
    assert!(
        error.to_string().contains("not a key of its space"),
        "{error}"
    );
}
