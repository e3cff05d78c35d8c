//! Waiting while the manager has no authority: the turn is kept as long as it campaigns (I7).

use tenure::recipes::{Election, Leadership};
use tenure::reservation::ReservationError;
use tenure_test_support::ledger::{Ledger, TERM, TTL};

use super::*;

fn down() -> ReservationError {
    let reason = "it is down".to_owned();
    ReservationError::Unavailable { reason }
}

/// A future that is polled by hand.
struct Polled<F: Future>(Pin<Box<F>>);

impl<F: Future> Polled<F> {
    fn new(future: F) -> Self {
        Self(Box::pin(future))
    }

    fn poll(&mut self) -> Option<F::Output> {
        match self
            .0
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }
}

/// The backend fails until the authority is lost, and for a second more.
#[test]
fn candidates_keep_their_turn_while_the_manager_campaigns() {
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let election = Election::new(&locks, "leader");
    let first = election.campaign(1, TTL).try_now().expect("free");
    let mut candidates: Vec<_> = (2..6)
        .map(|owner| Polled::new(election.campaign(owner, TTL)))
        .collect();
    assert!(
        candidates
            .iter_mut()
            .all(|candidate| candidate.poll().is_none())
    );
    ledger.shard().fails = Some(down());
    ledger.pass(TERM + SECOND, &[&locks]);
    assert!(!first.is_leader());
    let gone = candidates.iter_mut().filter_map(Polled::poll).count();
    assert_eq!(gone, 0, "{gone} of 4 candidates have left the queue");
    // This candidate comes while no leader can be elected.
    let mut late = Polled::new(election.campaign(6, TTL));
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
        let elected: Leadership = candidate.poll().expect("its turn").expect("elected");
        assert_eq!(elected.owner().0, owner, "I7");
        elected.resign().expect("live");
    }
    assert_eq!(locks.waiting(), 0);
}

#[test]
fn whatever_waits_is_served_when_the_authority_is_back() {
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let _held = locks.try_acquire("a", 1, TTL).expect("free");
    let mut writer = Waiter::new(locks.acquire("a", 2, TTL));
    let mut reader = Waiter::new(locks.acquire("a", 3, TTL).shared());
    assert!(writer.poll().is_pending() && reader.poll().is_pending());
    ledger.shard().fails = Some(down());
    ledger.pass(TERM + SECOND, &[&locks]);
    assert!(writer.poll().is_pending() && reader.poll().is_pending());
    // An acquisition that does not wait is answered at once, also for a key that others wait for.
    for key in ["a", "b"] {
        let refused = locks.try_acquire(key, 4, TTL).err();
        assert_eq!(refused, Some(AcquireError::AuthorityLost), "{key}");
        let refused = locks.acquire(key, 4, TTL).shared().try_now().err();
        assert_eq!(refused, Some(AcquireError::AuthorityLost), "{key}");
    }
    // An acquisition that can wait may do so: the key is free, and the backend will be back.
    let mut late = Waiter::new(locks.acquire("b", 4, TTL));
    assert!(late.poll().is_pending());
    ledger.shard().fails = None;
    ledger.pass(SECOND, &[&locks]);
    assert_eq!((writer.wakes.count(), reader.wakes.count()), (1, 0));
    drop(writer.is_granted().expect("its turn"));
    drop(reader.is_granted().expect("its turn"));
    drop(late.is_granted().expect("its turn"));
    assert_eq!((locks.waiting(), locks.len()), (0, 0));
}

#[test]
fn a_manager_that_resigns_or_closes_keeps_nobody_waiting() {
    for closes in [false, true] {
        let ledger = Ledger::new();
        let locks = ledger.manager(Some(TERM), 1_000);
        let wait = |key, owner| {
            let mut task = Waiter::new(locks.acquire(key, owner, TTL).into_owned());
            assert!(task.poll().is_pending());
            task
        };
        locks.try_acquire("a", 1, TTL).expect("free").detach();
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
            let late = Waiter::new(locks.acquire("c", 1, TTL)).poll();
            assert!(matches!(
                late,
                Poll::Ready(Err(AcquireError::AuthorityLost))
            ));
            AcquireError::AuthorityLost
        };
        for task in &mut tasks {
            assert_eq!(task.wakes.count(), 1, "closes: {closes}");
            let Poll::Ready(Err(error)) = task.poll() else {
                panic!("it waits on");
            };
            assert_eq!(error, expected);
        }
    }
}

/// The authority is taken away while a lease is live. An acquisition of that key waits behind the lease.
#[test]
fn a_key_that_is_held_can_be_waited_for_without_an_authority() {
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let held = locks.try_acquire("a", 1, TTL).expect("free");
    ledger.shard().holder = None;
    ledger.pass(TERM / 2, &[&locks]);
    let mut behind = Waiter::new(locks.acquire("a", 2, TTL));
    let mut beside = Waiter::new(locks.acquire("b", 3, TTL).shared());
    assert!(held.is_live() && locks.try_acquire("b", 4, TTL).is_err());
    assert!(behind.poll().is_pending() && beside.poll().is_pending());
    ledger.pass(TERM, &[&locks]);
    assert!(behind.is_granted().is_some() && beside.is_granted().is_some());
}

/// It has one of its keys, or none, as the authority is lost.
#[test]
fn an_acquisition_of_many_keys_goes_on_when_the_authority_is_back() {
    for blocked in ["a", "b"] {
        let ledger = Ledger::new();
        let locks = ledger.manager(Some(TERM), 1_000);
        let _held = locks.try_acquire(blocked, 1, TTL).expect("free");
        let mut both = Polled::new(locks.acquire_all(["a", "b"], 2, TTL));
        assert!(both.poll().is_none());
        ledger.shard().fails = Some(down());
        for _ in 0..4 {
            ledger.pass(TERM / 3, &[&locks]);
            assert!(both.poll().is_none(), "{blocked}");
        }
        ledger.shard().fails = None;
        ledger.pass(SECOND, &[&locks]);
        let both = both.poll().expect("there is authority").expect("granted");
        assert_eq!(both.tokens().len(), 2);
        both.release().expect("live");
        assert_eq!((locks.waiting(), locks.len()), (0, 0));
    }
}

/// Another manager has the shard. An acquisition is refused, so that its caller can go there. A candidate waits
/// all the same.
#[test]
fn a_standby_answers_at_once_and_takes_candidates() {
    let ledger = Ledger::new();
    let active = ledger.manager(Some(TERM), 1_000);
    let standby = ledger.manager(Some(TERM), 1_000);
    let sent = Waiter::new(standby.acquire("a", 1, TTL)).poll();
    assert!(matches!(
        sent,
        Poll::Ready(Err(AcquireError::AuthorityLost))
    ));
    let election = Election::new(&standby, "leader");
    let mut candidate = Polled::new(election.campaign(1, TTL));
    assert!(candidate.poll().is_none());
    active.resign();
    ledger.pass(SECOND, &[&active, &standby]);
    let elected = candidate.poll().expect("its turn").expect("elected");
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
    let mut upgrade = Polled::new(mine.upgrade(TTL));
    assert!(upgrade.poll().is_none());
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
    let mut keys = ["a", "b"];
    keys.sort_by_key(|key| locks.key(*key));
    let other = locks.try_acquire(keys[1], 1, TTL).expect("free");
    let mut all = Polled::new(locks.acquire_all(keys, 2, TTL));
    assert!(all.poll().is_none());
    let token = |key| locks.holder(key).map(|holder| holder.token);
    let held = token(keys[0]);
    change_block(&ledger, &locks);
    assert_eq!(token(keys[0]), held, "it has lost its key");
    drop(other);
    let all = all.poll().expect("all are free").expect("granted");
    assert_eq!(all.token(locks.key(keys[0])), held);
    let last = all.token(locks.key(keys[1])).expect("it has both");
    assert!(last.get() > 5_000, "I2: {last} is of the new block");
}

#[test]
fn an_upgrade_that_waits_goes_on_when_the_block_has_changed() {
    let ledger = Ledger::new();
    let locks = ledger.manager(None, 10);
    let share = |owner| locks.acquire("a", owner, TTL).shared().try_now();
    let (mut mine, other) = (share(1).expect("free"), share(2).expect("shared"));
    let mut upgrade = Polled::new(mine.upgrade(TTL));
    assert!(upgrade.poll().is_none());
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
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let mut keys = ["a", "b"];
    keys.sort_by_key(|key| locks.key(*key));
    let held = [keys[1], "c"].map(|key| locks.try_acquire(key, 9, TTL).expect("free"));
    let mut all = Polled::new(locks.acquire_all(keys, 1, TTL));
    let mut one = Polled::new(locks.acquire("c", 1, TTL));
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
