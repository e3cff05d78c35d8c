//! Waiting while the manager has no authority: the turn is kept as long as it campaigns (I7).

use tenure::recipes::{Election, Leadership};
use tenure_test_support::ledger::down;
use tenure_test_support::ledger::{Ledger, TERM, TTL};
use tenure_test_support::setup::two_keys;

use super::*;

/// The backend fails until the authority is lost, and for a second more.
#[test]
fn candidates_keep_their_turn_while_the_manager_campaigns() {
    let (ledger, locks) = Ledger::with_manager();
    let election = Election::new(&locks, "leader");
    let first = election.campaign(1, TTL).try_now().expect("free");
    let mut candidates: Vec<_> = (2..6)
        .map(|owner| Task::new(election.campaign(owner, TTL)))
        .collect();
    assert!(
        candidates
            .iter_mut()
            .all(|candidate| candidate.poll().is_none())
    );
    ledger.shard().fails = Some(down());
    ledger.pass(TERM + SECOND, &[&locks]);
    assert!(!first.is_leader());
    let gone = candidates.iter_mut().filter_map(Task::poll).count();
    assert_eq!(gone, 0, "{gone} of 4 candidates have left the queue");
    // This candidate comes while no leader can be elected.
    let mut late = Task::new(election.campaign(6, TTL));
    assert!(
        late.poll().is_none(),
        "a candidate stands until it is elected"
    );
    let is_soon = |at| at < locks.now().saturating_add(TERM);
    assert!(
        !locks.next_wakeup().is_some_and(is_soon),
        "the wheel need not turn for them"
    );
    candidates.push(late);

    ledger.shard().fails = None;
    ledger.pass(SECOND, &[&locks]);
    for (owner, candidate) in (2..).zip(&mut candidates) {
        let elected: Leadership = candidate.granted();
        assert_eq!(elected.owner().0, owner, "I7");
        elected.resign().expect("live");
    }
    assert_eq!(locks.waiting(), 0);
}

#[test]
fn whatever_waits_is_served_when_the_authority_is_back() {
    let (ledger, locks) = Ledger::with_manager();
    let _held = locks.try_acquire("a", 1, TTL).expect("free");
    let mut writer = Task::new(locks.acquire("a", 2, TTL));
    let mut reader = Task::new(locks.acquire("a", 3, TTL).shared());
    assert!(writer.poll().is_none() && reader.poll().is_none());
    ledger.shard().fails = Some(down());
    ledger.pass(TERM + SECOND, &[&locks]);
    assert!(writer.poll().is_none() && reader.poll().is_none());
    // An acquisition that does not wait is answered at once, also for a key that others wait for.
    for key in ["a", "b"] {
        let refused = locks.try_acquire(key, 4, TTL).err();
        assert_eq!(refused, Some(AcquireError::AuthorityLost), "{key}");
        let refused = locks.acquire(key, 4, TTL).shared().try_now().err();
        assert_eq!(refused, Some(AcquireError::AuthorityLost), "{key}");
    }
    // An acquisition that can wait may do so: the key is free, and the backend will be back.
    let mut late = Task::pending(locks.acquire("b", 4, TTL));
    ledger.shard().fails = None;
    ledger.pass(SECOND, &[&locks]);
    assert_eq!((writer.wakes(), reader.wakes()), (1, 0));
    drop(writer.granted());
    drop(reader.granted());
    drop(late.granted());
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

#[test]
fn a_manager_that_resigns_or_closes_keeps_nobody_waiting() {
    for closes in [false, true] {
        let (ledger, locks) = Ledger::with_manager();
        let wait = |key, owner| Task::pending(locks.acquire(key, owner, TTL).into_owned());
        hold(&locks, "a", 1, TTL);
        let mut tasks = vec![wait("a", 2), wait("a", 3)];
        ledger.shard().fails = Some(down());
        ledger.pass(TERM + SECOND, &[&locks]);
        tasks.push(wait("b", 4));
        let expected = if closes {
            drop(locks);
            AcquireError::Closed
        } else {
            locks.resign();
            assert_eq!(locks.waiting(), 0);
            let late = Task::new(locks.acquire("c", 1, TTL)).poll();
            assert!(matches!(late, Some(Err(AcquireError::AuthorityLost))));
            AcquireError::AuthorityLost
        };
        for task in &mut tasks {
            assert_eq!(task.wakes(), 1, "closes: {closes}");
            let Some(Err(error)) = task.poll() else {
                panic!("it waits on");
            };
            assert_eq!(error, expected);
        }
    }
}

/// The authority is taken away while a lease is live. An acquisition of that key waits behind the
/// lease.
#[test]
fn a_key_that_is_held_can_be_waited_for_without_an_authority() {
    let (ledger, locks) = Ledger::with_manager();
    let held = locks.try_acquire("a", 1, TTL).expect("free");
    ledger.shard().holder = None;
    ledger.pass(TERM / 2, &[&locks]);
    let mut behind = Task::new(locks.acquire("a", 2, TTL));
    let mut beside = Task::new(locks.acquire("b", 3, TTL).shared());
    assert!(held.is_live() && locks.try_acquire("b", 4, TTL).is_err());
    assert!(behind.poll().is_none() && beside.poll().is_none());
    ledger.pass(TERM, &[&locks]);
    drop((behind.granted(), beside.granted()));
}

/// It has one of its keys, or none, as the authority is lost.
#[test]
fn an_acquisition_of_many_keys_goes_on_when_the_authority_is_back() {
    for blocked in ["a", "b"] {
        let (ledger, locks) = Ledger::with_manager();
        let _held = locks.try_acquire(blocked, 1, TTL).expect("free");
        let mut both = Task::pending(locks.acquire_all(["a", "b"], 2, TTL));
        ledger.shard().fails = Some(down());
        for _ in 0..4 {
            ledger.pass(TERM / 3, &[&locks]);
            assert!(both.poll().is_none(), "{blocked}");
        }
        ledger.shard().fails = None;
        ledger.pass(SECOND, &[&locks]);
        let both = both.granted();
        assert_eq!(both.tokens().len(), 2);
        both.release().expect("live");
        assert_eq!((locks.waiting(), locks.len()), (0, 0));
    }
}

/// Another manager has the shard. An acquisition is refused, so that its caller can go there. A
/// candidate waits all the same.
#[test]
fn a_standby_answers_at_once_and_takes_candidates() {
    let (ledger, active) = Ledger::with_manager();
    let standby = ledger.manager(Some(TERM), 1_000);
    let sent = Task::new(standby.acquire("a", 1, TTL)).poll();
    assert!(matches!(sent, Some(Err(AcquireError::AuthorityLost))));
    let election = Election::new(&standby, "leader");
    let mut candidate = Task::pending(election.campaign(1, TTL));
    active.resign();
    ledger.pass(SECOND, &[&active, &standby]);
    let elected = candidate.granted();
    assert!(elected.is_leader());
}

/// The tokens run out as the last other reader leaves.
#[test]
fn an_upgrade_keeps_its_turn_until_there_are_tokens() {
    let ledger = Ledger::new();
    let locks = ledger.manager(None, 4);
    let share = |owner| locks.acquire("a", owner, TTL).shared().try_now();
    let mut mine = share(1).expect("free");
    let other = share(2).expect("shared");
    let before = mine.token();
    ledger.shard().fails = Some(down());
    while let Ok(lease) = locks.acquire("a", 3, TTL).shared().try_now() {
        drop(lease);
    }
    let mut upgrade = Task::pending(mine.upgrade(TTL));
    drop(other);
    let told = upgrade.poll();
    assert_eq!(told, None, "it has left the queue");
    ledger.shard().fails = None;
    ledger.pass(SECOND, &[&locks]);
    assert_eq!(upgrade.poll(), Some(Ok(())));
    drop(upgrade);
    assert!(mine.is_live() && mine.token() > before, "I2");
}

/// Has the next block reserved, after the backend has handed tokens to another.
fn change_block(ledger: &Ledger, locks: &LockManager) {
    ledger.shard().mark += 5_000;
    let blocks = ledger.shard().blocks.len();
    while ledger.shard().blocks.len() == blocks {
        drop(locks.try_acquire("any other key", 1, TTL));
        locks.tend_reservation(Duration::ZERO);
    }
}

/// It holds one of its keys, and goes on with that.
#[test]
fn an_acquisition_of_many_keys_keeps_them_while_the_block_changes() {
    let ledger = Ledger::new();
    let locks = ledger.manager(None, 10);
    let keys = two_keys(&locks);
    let other = locks.try_acquire(keys[1], 1, TTL).expect("free");
    let mut all = Task::pending(locks.acquire_all(keys, 2, TTL));
    let token = |key| locks.holder(key).unwrap().map(|holder| holder.token);
    let held = token(keys[0]);
    change_block(&ledger, &locks);
    assert_eq!(token(keys[0]), held, "it has lost its key");
    drop(other);
    let all = all.granted();
    assert_eq!(all.token(keys[0]), held);
    let last = all.token(keys[1]).expect("it has both");
    assert!(last.get() > 5_000, "I2: {last} is of the new block");
}

#[test]
fn an_upgrade_that_waits_goes_on_when_the_block_has_changed() {
    let ledger = Ledger::new();
    let locks = ledger.manager(None, 10);
    let share = |owner| locks.acquire("a", owner, TTL).shared().try_now();
    let (mut mine, other) = (share(1).expect("free"), share(2).expect("shared"));
    let mut upgrade = Task::pending(mine.upgrade(TTL));
    change_block(&ledger, &locks);
    assert_eq!(upgrade.poll(), None);
    drop(other);
    assert_eq!(upgrade.poll(), Some(Ok(())));
    drop(upgrade);
    assert!(mine.token().get() > 5_000, "I2");
}

/// The last key is granted just before the authority is lost, and the future is polled after it.
#[test]
fn an_acquisition_of_many_keys_goes_on_as_one_of_a_single_key_does() {
    let (ledger, locks) = Ledger::with_manager();
    let keys = two_keys(&locks);
    let held = [keys[1], locks.key("c")].map(|key| locks.try_acquire(key, 9, TTL).expect("free"));
    let mut all = Task::new(locks.acquire_all(keys, 1, TTL));
    let mut one = Task::new(locks.acquire("c", 1, TTL));
    assert!(all.poll().is_none() && one.poll().is_none());
    ledger.shard().fails = Some(down());
    ledger.pass(Duration::from_millis(8_800), &[&locks]);
    drop(held);
    ledger.pass(Duration::from_millis(400), &[&locks]);
    assert!(
        one.poll().is_none() && all.poll().is_none(),
        "they wait for it"
    );
    ledger.shard().fails = None;
    ledger.pass(SECOND, &[&locks]);
    assert!(all.poll().expect("told").is_ok() && one.poll().expect("told").is_ok());
}
