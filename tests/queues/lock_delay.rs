//! `lock_delay`: a key is kept free for a time after a lease; `lift_delay`: an operator ends that time.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use proptest::prelude::*;
use tenure::recipes::Election;
use tenure::replica::{Command, Outcome, Refusal, Replica};
use tenure::{
    AcquireError, EventKind, Events, HashSeed, Key, LiftError, LockManager, ManualClock, OwnerId,
    Timestamp,
};

use crate::{Task, assert_idle, just_under, manual, ms, on, pass};

const MINUTE: Duration = Duration::from_secs(60);

fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// A holder of "a" that crashes: its lease of 10 ms is over, and swept or not.
fn crash(locks: &LockManager, clock: &ManualClock, swept: bool) {
    let lease = locks.acquire("a", 1, ms(10)).lock_delay(MINUTE);
    lease.try_now().expect("free").detach();
    clock.advance(ms(10));
    if swept {
        locks.advance();
    }
}

fn kinds(events: &mut Events) -> Vec<(EventKind, OwnerId)> {
    let next = || events.try_next().map(|event| event.expect("none missed"));
    std::iter::from_fn(next)
        .map(|event| (event.kind, event.owner))
        .collect()
}

#[test]
fn the_first_waiter_is_granted_the_key_when_its_delay_is_lifted() {
    for swept in [true, false] {
        let (locks, clock) = manual();
        crash(&locks, &clock, swept);
        let mut first = pin!(locks.acquire("a", 2, ms(10)));
        let mut second = pin!(locks.acquire("a", 3, ms(10)));
        assert!(poll(first.as_mut()).is_pending() && poll(second.as_mut()).is_pending());
        clock.advance(ms(5));
        assert_eq!(locks.lift_delay("a"), Ok(ms(59_995)));
        let Poll::Ready(lease) = poll(first.as_mut()) else {
            panic!("it is its turn (I7)");
        };
        assert!(poll(second.as_mut()).is_pending(), "I1");
        assert_eq!(lease.expect("granted").remaining(), ms(10));
        assert!(poll(second.as_mut()).is_ready(), "a clean end has no delay");
    }
}

#[test]
fn a_delay_that_is_pending_because_nothing_swept_the_lease_is_lifted() {
    let (locks, clock) = manual();
    crash(&locks, &clock, false);
    assert_eq!(locks.lift_delay("a"), Ok(MINUTE));
    drop(locks.try_acquire("a", 2, ms(10)).expect("free"));

    // The same of a session.
    let session = locks.session(1, ms(10)).expect("in range");
    let session = session.lock_delay(MINUTE);
    session.try_acquire("b").expect("free").detach();
    clock.advance(ms(10));
    assert_eq!(locks.lift_delay("b"), Ok(MINUTE));
    drop(locks.try_acquire("b", 2, ms(10)).expect("free"));
}

#[test]
fn a_minimum_hold_after_a_release_is_lifted() {
    let (locks, _) = manual();
    let lease = locks.acquire("a", 1, ms(10)).min_hold(MINUTE);
    lease.try_now().expect("free").release().expect("live");
    // It counts from within a tick.
    assert_eq!(locks.lift_delay("a"), Ok(MINUTE + ms(1)));
    drop(locks.try_acquire("a", 2, ms(10)).expect("free"));
}

#[test]
fn the_delay_of_a_live_lease_stays() {
    let (locks, clock) = manual();
    let lease = locks.acquire("a", 1, ms(10)).lock_delay(MINUTE);
    lease.min_hold(MINUTE).try_now().expect("free").detach();
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed));
    assert!(locks.holder("a").is_some(), "I3");
    clock.advance(ms(10));
    let refused = locks.try_acquire("a", 2, ms(10)).map(drop);
    assert_eq!(refused, Err(AcquireError::Delayed { remaining: MINUTE }));

    // Of two owners that share a key, one has crashed.
    for (owner, ttl) in [(1, ms(10)), (2, MINUTE * 2)] {
        let lease = locks.acquire("b", owner, ttl).shared().lock_delay(MINUTE);
        lease.try_now().expect("shared").detach();
    }
    clock.advance(ms(10));
    let share = |owner| {
        let lease = locks.acquire("b", owner, ms(10)).shared().try_now();
        lease.map(|lease| _ = lease.detach())
    };
    assert!(share(3).is_err());
    assert_eq!(locks.lift_delay("b"), Ok(MINUTE));
    share(3).expect("nothing keeps the key free");
    locks.revoke("b").expect("held");
    assert!(matches!(share(4), Err(AcquireError::Delayed { .. })));
}

#[test]
fn a_key_that_is_not_kept_free_has_nothing_to_lift() {
    let (locks, clock) = manual();
    assert_eq!(locks.lift_delay("never seen"), Err(LiftError::NotDelayed));
    let held = locks.try_acquire("held", 1, ms(10)).expect("free");
    assert_eq!(locks.lift_delay("held"), Err(LiftError::NotDelayed));
    assert!(held.is_live());
    crash(&locks, &clock, true);
    locks.lift_delay("a").expect("kept free");
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed), "twice");
    crash(&locks, &clock, true);
    clock.advance(MINUTE);
    assert_eq!(locks.lift_delay("a"), Err(LiftError::NotDelayed), "past");
    let error = LiftError::NotDelayed.to_string();
    assert!(error.contains("acquire") && error.contains("revoke"));
}

/// I9: a key that is kept free has a place under `max_keys`.
#[test]
fn the_place_of_a_key_comes_back_when_its_delay_is_lifted() {
    for waits in [false, true] {
        let clock = ManualClock::new();
        let locks = on(&clock).max_keys(1).build().expect("in order");
        crash(&locks, &clock, true);
        let mut waiter = pin!(locks.acquire("a", 2, ms(10)));
        assert!(!waits || poll(waiter.as_mut()).is_pending());
        let other = || locks.try_acquire("b", 3, ms(10)).map(drop);
        let full = Err(AcquireError::CapacityExceeded { capacity: 1 });
        assert_eq!(other(), full);
        locks.lift_delay("a").expect("kept free");
        assert_eq!(locks.len(), usize::from(waits), "the waiter has it");
        assert_eq!(other(), if waits { full } else { Ok(()) });
        drop(locks.try_acquire("c", 3, ms(10)));
        assert_eq!(locks.len(), usize::from(waits));
    }
}

#[test]
fn events_and_snapshots_tell_of_a_lifted_delay_as_of_one_that_is_past() {
    for waits in [false, true] {
        let told = [false, true].map(|lifts| {
            let clock = ManualClock::new();
            let locks = on(&clock).introspection(true).build();
            let locks = locks.expect("in order");
            let mut events = locks.events(100);
            crash(&locks, &clock, true);
            let mut waiter = pin!(locks.acquire("a", 2, ms(10)));
            assert!(!waits || poll(waiter.as_mut()).is_pending());
            assert_eq!(locks.snapshot()[0].delayed, Some(MINUTE));
            if lifts {
                locks.lift_delay("a").expect("kept free");
            } else {
                clock.advance(MINUTE);
                locks.advance();
            }
            let keys = locks.snapshot();
            assert_eq!(keys.len(), usize::from(waits));
            assert!(keys.iter().all(|key| key.delayed.is_none()));
            kinds(&mut events)
        });
        assert_eq!(told[0], told[1]);
        let last = if waits {
            (EventKind::Granted, OwnerId(2))
        } else {
            (EventKind::Reclaimed, OwnerId(1))
        };
        assert_eq!(told[1].last(), Some(&last), "{:?}", told[1]);
    }
}

#[test]
fn the_next_candidate_leads_when_an_operator_lifts_the_delay() {
    let (locks, clock) = manual();
    let election = Election::new(&locks, "indexer");
    let first = election.campaign(1, ms(10)).lock_delay(MINUTE).try_now();
    std::mem::forget(first.expect("free"));
    clock.advance(ms(10));
    let mut next = pin!(election.campaign(2, ms(10)));
    assert!(poll(next.as_mut()).is_pending());
    locks.lift_delay(election.key()).expect("kept free");
    assert_eq!(
        election.leader().map(|leader| leader.owner),
        Some(OwnerId(2))
    );
    assert!(matches!(poll(next.as_mut()), Poll::Ready(Ok(_))));
}

#[test]
fn a_replica_lifts_a_delay_by_command() {
    let mut replica = Replica::new(HashSeed::new(7)).expect("memory");
    let mut other = Replica::new(HashSeed::new(7)).expect("memory");
    let key = replica.key("a");
    let acquire = |owner| Command::acquire(key, OwnerId(owner), ms(10)).lock_delay(MINUTE);
    let lift = Command::LiftDelay { key };
    let log = [
        (0, lift.clone()),
        (0, acquire(1)),
        (5, lift.clone()),
        (10, acquire(2)),
        (10, lift.clone()),
        (10, acquire(3)),
    ];
    let mut outcomes = vec![];
    for (index, (at, command)) in (1..).zip(&log) {
        let at = Timestamp::from_nanos(at * 1_000_000);
        let outcome = replica.apply(command, at, index).expect("in order");
        assert_eq!(other.apply(command, at, index), Ok(outcome.clone()));
        assert_eq!(other.checkpoint(), replica.checkpoint());
        other = Replica::from_checkpoint(&replica.checkpoint()).expect("its own");
        outcomes.push(outcome);
    }
    let remaining = MINUTE;
    assert_eq!(outcomes[0], Outcome::NotDelayed);
    assert_eq!(outcomes[2], Outcome::NotDelayed, "live");
    let delayed = Refusal::Delayed { remaining };
    assert_eq!(outcomes[3], Outcome::Refused(delayed));
    assert_eq!(outcomes[4], Outcome::DelayLifted { remaining });
    assert!(matches!(outcomes[5], Outcome::Granted { token, .. } if token.get() == 6));
}

/// Logs and answers that were stored hold commands and outcomes by their places.
#[test]
fn stored_commands_and_outcomes_keep_their_places() {
    let key = Key::from_raw(7);
    let place = |command: &Command| postcard::to_allocvec(command).expect("memory")[0];
    assert_eq!(place(&Command::Revoke { key }), 3);
    assert_eq!(place(&Command::Advance), 6);
    assert_eq!(place(&Command::LiftDelay { key }), 7);
    let place = |outcome: &Outcome| postcard::to_allocvec(outcome).expect("memory")[0];
    let refused = Outcome::Refused(Refusal::Permits { of: 0 });
    assert_eq!((place(&Outcome::NotHeld), place(&refused)), (7, 8));
    let remaining = MINUTE;
    let lifted = Outcome::DelayLifted { remaining };
    let bytes = postcard::to_allocvec(&lifted).expect("memory");
    assert_eq!(bytes[0], 9);
    assert_eq!(postcard::from_bytes(&bytes), Ok(lifted));
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Acquire { ttl: u64, delay: u64, hold: u64 },
    Release,
    Revoke,
    Lift,
    Pass { ticks: u64, sweeps: bool },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..8_u64, 0..8_u64, 0..8_u64)
            .prop_map(|(ttl, delay, hold)| Step::Acquire { ttl, delay, hold }),
        1 => Just(Step::Release),
        1 => Just(Step::Revoke),
        2 => Just(Step::Lift),
        4 => (1..6_u64, any::<bool>()).prop_map(|(ticks, sweeps)| Step::Pass { ticks, sweeps }),
    ]
}

/// One key, in ticks.
#[derive(Default)]
struct Model {
    now: u64,
    /// Deadline, lock-delay, end of the minimum hold.
    lease: Option<(u64, u64, u64)>,
    kept: u64,
}

impl Model {
    /// The lease ends at that tick.
    fn end(&mut self, at: u64, clean: bool) {
        if let Some((_, delay, hold)) = self.lease.take() {
            let delayed = if clean || delay == 0 { 0 } else { at + delay };
            self.kept = self.kept.max(delayed).max(hold);
        }
    }

    fn pass(&mut self, ticks: u64) {
        self.now += ticks;
        if let Some((deadline, ..)) = self.lease
            && deadline <= self.now
        {
            self.end(deadline, false);
        }
    }

    fn kept(&self) -> Option<Duration> {
        let left = self.kept.saturating_sub(self.now);
        (left > 0).then(|| ms(left))
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_delay_is_lifted_and_no_lease(steps in prop::collection::vec(step(), 1..60)) {
        let (locks, clock) = manual();
        let mut model = Model::default();
        let mut token = None;
        for step in steps {
            match step {
                Step::Acquire { ttl, delay, hold } => {
                    let lease = locks.acquire("a", 1, ms(ttl)).lock_delay(ms(delay));
                    match lease.min_hold(ms(hold)).try_now() {
                        Ok(lease) => {
                            prop_assert!(model.lease.is_none() && model.kept().is_none());
                            let now = model.now;
                            // It counts from within a tick.
                            let hold = if hold > 0 { now + 1 + hold } else { 0 };
                            model.lease = Some((now + ttl, delay, hold));
                            token = Some(lease.detach());
                        }
                        Err(AcquireError::Delayed { remaining }) => {
                            prop_assert!(model.lease.is_none());
                            prop_assert_eq!(Some(remaining), model.kept());
                        }
                        Err(_) => prop_assert!(model.lease.is_some()),
                    }
                }
                Step::Release => {
                    let released = token.map(|token| locks.release("a", token).is_ok());
                    prop_assert_eq!(released.unwrap_or(false), model.lease.is_some());
                    model.end(model.now, true);
                }
                Step::Revoke => {
                    prop_assert_eq!(locks.revoke("a").is_ok(), model.lease.is_some());
                    // In the midst of a tick.
                    model.end(model.now + 1, false);
                }
                Step::Lift => {
                    prop_assert_eq!(locks.lift_delay("a").ok(), model.kept());
                    model.kept = 0;
                }
                Step::Pass { ticks, sweeps } => {
                    clock.advance(ms(ticks));
                    model.pass(ticks);
                    if sweeps {
                        locks.advance();
                    }
                }
            }
            prop_assert_eq!(locks.holder("a").is_some(), model.lease.is_some());
        }
    }
}

/// A lease that is revoked in the midst of a tick is followed by the whole of its lock-delay.
#[test]
fn a_lock_delay_after_a_revocation_is_no_shorter_than_it_says() {
    let (manager, clock) = manual();
    let _lease = manager
        .acquire("k", 1, ms(50))
        .lock_delay(ms(5))
        .try_now()
        .expect("free");
    clock.advance(Duration::from_micros(500));
    manager.revoke("k").expect("held");
    clock.advance(just_under(ms(5)));
    let early = manager.try_acquire("k", 2, ms(10)).map(drop);
    assert!(
        matches!(early, Err(AcquireError::Delayed { .. })),
        "{early:?}"
    );
    pass(&manager, &clock, 2);
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
}

#[test]
fn a_lock_delay_follows_an_unclean_end_only() {
    let (manager, clock) = manual();
    let delayed = || manager.acquire("k", 1, ms(10)).lock_delay(ms(20));
    delayed().try_now().expect("free").release().expect("live");
    let lease = delayed().try_now().expect("no delay after a clean release");
    pass(&manager, &clock, 10);
    assert!(!lease.is_live());
    let refused = manager.try_acquire("k", 2, ms(10)).map(drop);
    assert!(
        matches!(refused, Err(AcquireError::Delayed { .. })),
        "{refused:?}"
    );
    let mut next = Task::pending(manager.acquire("k", 2, ms(10)));
    pass(&manager, &clock, 19);
    assert!(next.poll().is_none());
    assert!(manager.holder("k").is_none());
    pass(&manager, &clock, 2);
    assert!(next.poll().expect("granted").is_ok());
    drop(next);

    let _lease = delayed().try_now().expect("free");
    manager.revoke("k").expect("held");
    assert!(matches!(
        manager.try_acquire("k", 2, ms(10)),
        Err(AcquireError::Delayed { .. })
    ));
    pass(&manager, &clock, 21);
    assert!(manager.try_acquire("k", 2, ms(10)).is_ok());
    assert_idle(&manager);
}
