//! The automatic renewal of sessions and sets, and the guard of a set: on a manager, and through
//! moves and failovers.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tenure::{FencingToken, LockManager, Loss, Lost, MultiLease, ReleaseError, Session, Timestamp};
use tenure_test_support::setup::{SECOND, assert_idle, manual, ms, on, pass};
use tenure_test_support::task::Task;

use crate::coordinator::world::{STEP, TTL, World};

/// One in each shard.
const KEYS: [&str; 3] = ["a", "k", "x"];
const MAX_HOLD: Duration = Duration::from_millis(10_500);
/// The time of a few messages, and the allowance for clocks.
const MARGIN: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Session,
    Set,
}

const KINDS: [Kind; 2] = [Kind::Session, Kind::Set];

enum Guard<'m> {
    Session(Session<'m>),
    Set(MultiLease<'m>),
}

impl<'m> Guard<'m> {
    async fn new(kind: Kind, locks: &'m LockManager, keys: &[&str], max_hold: Duration) -> Self {
        match kind {
            Kind::Session => {
                let session = locks.session(1, TTL).unwrap().auto_renew(max_hold);
                for key in keys {
                    session.acquire(key).await.unwrap().detach();
                }
                Self::Session(session)
            }
            Kind::Set => {
                let request = locks.acquire_all(keys, 1, TTL).auto_renew(max_hold);
                Self::Set(request.await.unwrap())
            }
        }
    }

    fn lost(&self) -> Lost {
        match self {
            Self::Session(session) => session.lost(),
            Self::Set(set) => set.lost(),
        }
    }

    /// Renews it by hand, for as long as that kind can.
    async fn renew(&self) -> Option<Timestamp> {
        match self {
            Self::Session(session) => session.keep_alive_async().await.ok(),
            Self::Set(set) => set.renew_async(100 * TTL).await.ok(),
        }
    }
}

/// Calls the test with each case: for a node with local guards and a coordinator, with journals
/// and without.
fn in_each_place<C: Copy + Debug>(
    cases: impl IntoIterator<Item = C>,
    test: impl Fn(&Arc<World>, &LockManager, &[&str], C),
) {
    for case in cases {
        for has_journals in [false, true] {
            println!("{case:?}, journals: {has_journals}, local");
            let world = World::new(has_journals);
            test(&world, &world.nodes[1], &["j", "k", "l"], case);
            println!("{case:?}, journals: {has_journals}, coordinated");
            let world = World::new(has_journals);
            test(&world, world.client(), &KEYS, case);
        }
    }
}

fn pass_until(world: &Arc<World>, time: Timestamp) {
    world.pass(time.saturating_duration_since(world.client().now()));
}

/// The guard has its keys until just before the `end`, and no node has one just after.
fn assert_ends_at(world: &Arc<World>, guard: &Guard<'_>, end: Timestamp) {
    let lost = guard.lost();
    pass_until(world, end.saturating_sub(MARGIN));
    assert_eq!((lost.now(), world.locks()), (None, 3));
    pass_until(world, end.saturating_add(MARGIN));
    assert_eq!((lost.now(), world.locks()), (Some(Loss::MaxHold), 0));
    assert_eq!(guard.lost().now(), Some(Loss::MaxHold));
}

#[test]
fn the_keys_are_held_for_max_hold() {
    in_each_place(KINDS, |world, locks, keys, kind| {
        let end = locks.now().saturating_add(MAX_HOLD);
        let guard = world.run(Guard::new(kind, locks, keys, MAX_HOLD));
        assert_ends_at(world, &guard, end);
    });
}

#[test]
fn no_renewal_by_hand_goes_beyond_max_hold() {
    in_each_place(KINDS, |world, locks, keys, kind| {
        let end = locks.now().saturating_add(MAX_HOLD);
        let guard = world.run(Guard::new(kind, locks, keys, MAX_HOLD));
        for left in [TTL.saturating_sub(ms(100)), SECOND, ms(400)] {
            pass_until(world, end.saturating_sub(left));
            let deadline = world.run(guard.renew()).unwrap();
            assert!(deadline <= end.saturating_add(MARGIN));
        }
        assert_ends_at(world, &guard, end);
    });
}

#[test]
fn a_drop_ends_the_renewals() {
    in_each_place(KINDS, |world, locks, keys, kind| {
        let guard = world.run(Guard::new(kind, locks, keys, Duration::MAX));
        world.pass(3 * TTL);
        assert_eq!(world.locks(), 3);
        drop(guard);
        world.pass(TTL);
        let traffic = || (world.entries(), world.network().requests);
        let before = traffic();
        world.pass(TTL);
        assert_eq!((world.locks(), traffic()), (0, before));
    });
}

#[test]
fn the_renewals_follow_moves_and_failovers() {
    for kind in KINDS {
        for has_journals in [false, true] {
            let world = World::new(has_journals);
            let end = world.client().now().saturating_add(2 * MAX_HOLD);
            let guard = world.run(Guard::new(kind, world.client(), &KEYS, 2 * MAX_HOLD));
            for turn in 0..12 {
                world.pass(ms(1_300));
                world.relocate(turn % 3, (turn + 1 + turn / 3) % 3);
            }
            assert_ends_at(&world, &guard, end);
        }
    }
}

#[test]
fn the_renewals_of_a_local_guard_are_in_the_journal() {
    for kind in KINDS {
        let world = World::new(true);
        let _guard = world.run(Guard::new(kind, &world.nodes[1], &["k"], MAX_HOLD));
        world.pass(2 * TTL);
        world.relocate(1, 2);
        world.pass(STEP);
        let holder = world.run(world.client().holder_async("k")).unwrap();
        assert!(holder.is_some_and(|holder| holder.remaining > TTL / 2));
    }
}

#[test]
fn the_renewals_outlast_a_short_outage_and_report_a_long_one() {
    for (kind, cause) in [
        (Kind::Session, Loss::SessionOver),
        (Kind::Set, Loss::Expired),
    ] {
        let world = World::new(false);
        let guard = world.run(Guard::new(kind, world.client(), &KEYS, Duration::MAX));
        let lost = guard.lost();
        for (outage, loss) in [(TTL / 2, None), (TTL + MARGIN, Some(cause))] {
            world.network().cut_off = Some(2);
            world.pass(outage);
            world.network().cut_off = None;
            world.pass(2 * TTL);
            assert_eq!(lost.now(), loss, "{kind:?}");
        }
        assert_eq!(world.locks(), 0, "{kind:?}");
    }
}

#[test]
fn a_checkpoint_has_the_leases_without_their_renewal() {
    for kind in KINDS {
        let (locks, clock) = manual();
        let guard = Task::new(Guard::new(kind, &locks, &KEYS, MAX_HOLD)).poll();
        pass(&locks, &clock, 6_500);
        let restored = on(&clock).restore(&locks.checkpoint()).unwrap();
        assert_eq!(restored.holder("a").unwrap().unwrap().remaining, ms(2_500));
        drop(guard);
        pass(&restored, &clock, 2_500);
        assert_idle(&restored);
        assert_idle(&locks);
    }
}

#[test]
fn a_manager_that_stalls_for_a_ttl_does_not_blame_max_hold() {
    for (kind, cause) in [
        (Kind::Session, Loss::SessionOver),
        (Kind::Set, Loss::Expired),
    ] {
        let (locks, clock) = manual();
        let guard = Task::new(Guard::new(kind, &locks, &KEYS, MAX_HOLD)).poll();
        clock.advance(2 * MAX_HOLD);
        locks.advance();
        assert_eq!(guard.unwrap().lost().now(), Some(cause));
    }
}

#[test]
fn a_session_near_its_end_is_renewed_at_once_and_is_never_shortened() {
    let world = World::new(false);
    for locks in [&world.nodes[1], world.client()] {
        let session = locks.session(1, TTL).unwrap();
        let lease = world.run(session.acquire("k")).unwrap();
        world.pass(TTL.saturating_sub(MARGIN));
        let session = session.auto_renew(MAX_HOLD);
        world.pass(TTL);
        let promised = lease.deadline();
        let lost = lease.lost();
        assert!(promised > locks.now());
        let session = session.auto_renew(Duration::ZERO);
        pass_until(&world, promised.saturating_sub(STEP));
        assert_eq!(world.locks(), 1);
        world.pass(TTL / 2);
        assert_eq!(session.lost().now(), Some(Loss::MaxHold));
        assert_eq!(lost.now(), Some(Loss::SessionOver));
    }
}

#[test]
fn the_max_hold_of_a_set_counts_from_its_last_grant() {
    // The second one is below the TTL.
    in_each_place([MAX_HOLD, SECOND], |world, locks, keys, max_hold| {
        let rival = world.run(locks.acquire("k", 2, 10 * MAX_HOLD)).unwrap();
        let request = locks.acquire_all(keys, 1, TTL).auto_renew(max_hold);
        let mut request = Box::pin(request.into_owned());
        assert!(world.run_for(2 * MAX_HOLD, request.as_mut()).is_none());
        drop(rival);
        let set = world.run(request).unwrap();
        let end = locks.now().saturating_add(max_hold);
        assert_ends_at(world, &Guard::Set(set), end);
    });
}

#[test]
fn a_set_that_has_lost_a_key_is_no_longer_renewed() {
    in_each_place([Duration::MAX], |world, locks, keys, max_hold| {
        let request = locks.acquire_all(keys, 1, TTL).auto_renew(max_hold);
        let set = world.run(request).unwrap();
        world.run(locks.revoke_async("k")).unwrap();
        assert_eq!(world.run(set.lost()), Loss::Revoked);
        world.pass(TTL + MARGIN);
        assert_eq!(world.locks(), 0);
    });
}

/// Calls the test with a set of a manager and of a coordinator, and a function that lets time pass.
fn with_each_set(
    max_hold: Option<Duration>,
    test: impl Fn(&LockManager, MultiLease<'_>, &dyn Fn(Duration)),
) {
    let (manager, clock) = manual();
    let world = World::instant();
    let on_manager = |time: Duration| pass(&manager, &clock, time.as_millis().try_into().unwrap());
    let sites: [(&LockManager, &dyn Fn(Duration)); 2] = [
        (&manager, &on_manager),
        (world.client(), &|time| world.pass(time)),
    ];
    for (locks, pass) in sites {
        let mut request = locks.acquire_all(KEYS, 1, TTL);
        if let Some(max_hold) = max_hold {
            request = request.auto_renew(max_hold);
        }
        test(locks, request.try_now().unwrap(), pass);
        assert_eq!(held(locks), 0);
    }
    assert_idle(&manager);
}

fn held(locks: &LockManager) -> usize {
    KEYS.iter()
        .filter(|key| locks.holder(key).unwrap().is_some())
        .count()
}

fn token_of(locks: &LockManager, key: &str) -> FencingToken {
    locks.holder(key).unwrap().unwrap().token
}

#[test]
fn an_owned_set_keeps_its_leases_until_it_is_dropped() {
    for max_hold in [None, Some(MAX_HOLD)] {
        with_each_set(max_hold, |locks, set, _| {
            let tokens = set.tokens().to_vec();
            let owned: MultiLease<'static> = set.into_owned();
            assert_eq!((owned.tokens(), held(locks)), (&tokens[..], 3));
            assert!(owned.is_live());
        });
    }
}

#[test]
fn a_detached_set_lasts_until_its_deadline_or_its_releases() {
    with_each_set(None, |locks, set, pass| {
        let tokens = set.detach();
        assert!(tokens.contains(&(locks.key("k"), token_of(locks, "k"))));
        pass(TTL.saturating_sub(MARGIN));
        assert_eq!(locks.release("k", token_of(locks, "k")), Ok(()));
        assert_eq!(held(locks), 2);
        pass(2 * MARGIN);
    });
}

#[test]
fn a_detached_set_is_renewed_until_one_lease_has_ended() {
    with_each_set(Some(Duration::MAX), |locks, set, pass| {
        drop(set.detach());
        pass(3 * TTL);
        assert_eq!(held(locks), 3);
        assert_eq!(locks.release("k", token_of(locks, "k")), Ok(()));
        pass(2 * TTL);
    });
}

#[test]
fn a_set_reports_its_time_and_its_end_as_a_lease_does() {
    with_each_set(None, |_, set, pass| {
        pass(SECOND);
        let left = TTL.saturating_sub(SECOND);
        assert!(set.remaining() <= left && set.remaining() > left.saturating_sub(MARGIN));
        pass(left + MARGIN);
        assert_eq!(set.lost().now(), Some(Loss::Expired));
        assert_eq!(set.remaining(), Duration::ZERO);
        let token = set.tokens()[0].1;
        assert_eq!(set.release(), Err(ReleaseError::Expired { token }));
    });
    with_each_set(None, |locks, set, _| {
        locks.revoke("k").unwrap();
        assert_eq!(set.remaining(), Duration::ZERO);
        let durable = set.durable().wait().unwrap_err();
        assert!(!durable.to_string().contains("session"), "{durable}");
    });
    with_each_set(None, |_, set, _| {
        let lost = set.lost();
        set.release().unwrap();
        assert_eq!(lost.now(), Some(Loss::Released));
    });
}
