//! Answers that are those of one manager, in cases that the parity test does not reach: amid
//! faults, and for transactions that wait or have permits.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use fastrand::Rng;
use tenure::{AcquireError, FencingToken, LockManager, Mode, ReleaseError};
use tenure_test_support::effort::sample;

use crate::coordinator::world::{CLIENT, Message, TTL, World, poll};

/// It is in shard 1.
const KEY: &str = "k";

/// Runs a future while messages are lost, copied and delayed, commits are late, and shard 1 fails
/// over.
fn run_amid_failovers<T>(world: &Arc<World>, rng: &mut Rng, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut late: Vec<Message> = vec![];
    loop {
        if let Poll::Ready(output) = poll(future.as_mut()) {
            return output;
        }
        let mut messages = world.take();
        messages.extend(late.extract_if(.., |_| rng.u8(..10) == 0));
        for message in messages {
            let fate = rng.u8(..10);
            if fate > 1 {
                world.deliver(&message);
            }
            late.extend(matches!(fate, 1 | 2).then_some(message));
        }
        match rng.u8(..10) {
            0 => world.relocate(1, rng.usize(..3)),
            1..5 => world.commit(),
            _ => world.tick(),
        }
    }
}

#[test]
fn the_release_of_one_of_two_guards_succeeds_if_a_failover_loses_its_reply() {
    for released in 0..2 {
        let world = World::new(true);
        let enter = |_| world.run(world.client().acquire(KEY, 1, 10 * TTL).reentrant());
        let mut guards: Vec<_> = (0..2).flat_map(enter).collect();
        let mut release = pin!(guards.remove(released).release_async());
        assert!(poll(release.as_mut()).is_pending());
        for request in world.take() {
            world.deliver(&request);
        }
        world.commit();
        world.take();
        world.relocate(1, 2);
        assert_eq!(world.run(release), Ok(()));
        assert_eq!(world.locks(), 1);
        assert_eq!(world.run(guards.remove(0).release_async()), Ok(()));
        assert_eq!(world.locks(), 0);
    }
}

#[test]
fn a_release_amid_failovers_never_finds_a_live_lease_expired() {
    let mut failures = vec![];
    for seed in 0..sample(300) {
        let mut rng = Rng::with_seed(seed).fork();
        let world = World::new(true);
        let node = &world.nodes[[0, CLIENT][rng.usize(..2)]];
        let mut choices = rng.fork();
        let program = async {
            let mut guards = vec![];
            let mut history = vec![];
            for _ in 0..8 {
                let call = choices.u8(..6);
                if guards.is_empty() || call < 2 {
                    let request = node.acquire(KEY, 1, 100 * TTL).shared().reentrant();
                    guards.extend(request.try_async().await);
                    history.push((0, guards.len()));
                    continue;
                }
                let at = choices.usize(..guards.len());
                history.push((call, at));
                match call {
                    2 => drop(guards[at].upgrade(100 * TTL).await),
                    3 => drop(guards[at].renew_async(100 * TTL).await),
                    _ => match guards.remove(at).release_async().await {
                        Ok(()) | Err(ReleaseError::Unanswered) => {}
                        Err(error) => return Some(format!("seed {seed}: {error:?} {history:?}")),
                    },
                }
            }
            None
        };
        failures.extend(run_amid_failovers(&world, &mut rng, program));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_request_for_at_least_the_last_token_gets_a_higher_one() {
    for seed in 0..sample(100) {
        let mut rng = Rng::with_seed(seed).fork();
        let world = World::new(seed % 4 > 0);
        let mut choices = rng.fork();
        let program = async {
            let mut last = None;
            for _ in 0..8 {
                let node = &world.nodes[[0, 2, CLIENT][choices.usize(..3)]];
                let mode = [Mode::Shared, Mode::Exclusive, Mode::Permit { of: 2 }];
                let request = node.acquire(KEY, 1, TTL).mode(mode[choices.usize(..3)]);
                let lease = match last {
                    Some(token) => request.at_least(token).await,
                    None => request.await,
                };
                match lease {
                    Ok(lease) => assert!(last.replace(lease.token()) < Some(lease.token())),
                    Err(error) => assert_eq!(error, AcquireError::Unanswered, "seed {seed}"),
                }
            }
        };
        run_amid_failovers(&world, &mut rng, program);
    }
}

#[test]
fn a_request_for_a_token_a_little_above_the_last_one_gets_it() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let request = || world.client().acquire(KEY, 1, TTL);
        let mut last = world.run(request()).unwrap().token();
        for gap in [0, 1, 2, 1_000, 1_000_000] {
            let wanted = FencingToken::new(last.get() + gap).unwrap();
            let token = world.run(request().at_least(wanted)).unwrap().token();
            assert!(token >= wanted && token > last);
            last = token;
        }
    }
}

#[test]
fn a_refused_lock_all_leaves_a_permit_as_it_was() {
    const KEYS: [&str; 3] = ["a", "i", "q"];
    const PERMIT: Mode = Mode::Permit { of: 2 };
    let world = World::instant();
    for locks in [&LockManager::new(), &**world.client()] {
        // The keys are tried in the order of their hashes.
        for (own, held) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0)] {
            let _held = locks.try_acquire(KEYS[held], 1, TTL).unwrap();
            let mut transaction = locks.transaction(2, TTL);
            transaction.try_lock(KEYS[own], PERMIT).unwrap();
            let refused = transaction.lock_all(KEYS.map(|key| (key, Mode::Exclusive)));
            assert!(matches!(refused.try_now(), Err(AcquireError::Held { .. })));
            assert_eq!(locks.holder(KEYS[own]).unwrap().unwrap().mode, PERMIT);
            let try_permit = || locks.acquire(KEYS[own], 3, TTL).mode(PERMIT).try_now();
            let _second = try_permit().unwrap();
            assert!(try_permit().is_err());
            transaction.commit().unwrap();
        }
    }
}

#[test]
fn a_try_behind_a_range_that_waits_in_another_shard_finds_its_position_held() {
    let world = World::new(true);
    let locks = world.client();
    let space = locks.space("names");
    let mut holder = locks.transaction(1, 10 * TTL);
    let lock = holder.lock_byte_range(&space, "x".."y", Mode::Exclusive);
    world.run(lock).unwrap();
    let mut scan = locks.transaction(2, 10 * TTL);
    let mut range = pin!(scan.lock_byte_range(&space, "a".."z", Mode::Shared));
    assert!(world.run_for(TTL / 10, range.as_mut()).is_none());
    let mut late = locks.transaction(3, 10 * TTL);
    for bounds in ["b".."c", "j".."k", "b".."k"] {
        let lock = late.lock_byte_range(&space, bounds, Mode::Exclusive);
        let refusal = world.run(lock.try_async()).unwrap_err();
        assert!(matches!(refusal, AcquireError::Held { .. }), "{refusal:?}");
    }
}
