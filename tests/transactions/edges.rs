//! Transactions in which two features meet: renewal and waits, aborts and restarts, slices and other locks.

use tenure::Mode::{Exclusive, Shared};

use super::{HOUR, Task, manual, ms, pass};

#[test]
fn locks_last_through_a_wait_that_begins_just_before_the_automatic_renewal_ends() {
    for begin in 1..40 {
        let (locks, clock) = manual();
        let held = locks.try_acquire("row", 2, HOUR).expect("free");
        let mut transaction = locks.transaction(1, ms(30)).auto_renew(ms(42));
        transaction.try_lock("table", Shared).expect("free");
        (0..begin + 2).for_each(|_| pass(&locks, &clock, 1));
        let mut wait = Task::pending(transaction.lock("row", Exclusive));
        (0..60).for_each(|_| pass(&locks, &clock, 1));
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
    (0..100).for_each(|_| pass(&locks, &clock, 1));
    assert_eq!(transaction.commit(), Ok(()));
}

/// I7
#[test]
fn a_lock_between_two_slices_does_not_cost_the_wait_its_place() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("row", 3, HOUR).expect("free");
    let (mut first, mut second) = (locks.transaction(1, HOUR), locks.transaction(2, HOUR));
    drop(Task::pending(first.lock("row", Exclusive)));
    let mut later = Task::pending(second.lock("row", Exclusive));
    let index = locks.space("index");
    first.lock_at(&index, 1, Shared).wait().expect("free");
    let mut again = Task::pending(first.lock("row", Exclusive));
    drop(held);
    assert!(matches!(again.poll(), Some(Ok(_))));
    assert_eq!(later.poll(), None);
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
