//! Reentrant leases. A release by token ends one hold, whichever node it is made on (I1).

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;

use tenure::{AcquireError, FencingToken, Mode, ReleaseError};
use tenure_test_support::effort::sample;

use crate::coordinator::world::{CLIENT, STEP, TTL, World, poll};

/// It is in shard 1.
const KEY: &str = "k";

fn release(world: &Arc<World>, node: usize, token: FencingToken) -> Result<(), ReleaseError> {
    world.block(|| world.nodes[node].release(KEY, token), || world.settle())
}

#[test]
fn a_lease_ends_with_its_last_hold_in_any_order_of_calls_and_moves() {
    for seed in 0..sample(200) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let world = World::new(rng.bool());
        let home = &world.nodes[[0, CLIENT][rng.usize(..2)]];
        let enter = || {
            world
                .run(home.acquire(KEY, 1, 100 * TTL).reentrant())
                .unwrap()
        };
        let mut guards = vec![enter()];
        let token = guards[0].token();
        let mut detached = 0;
        while guards.len() + detached > 0 {
            assert_eq!(world.locks(), 1, "seed {seed}");
            match rng.u8(..8) {
                0 | 1 if !guards.is_empty() => guards.push(enter()),
                call @ 2..=4 if !guards.is_empty() => {
                    let guard = guards.swap_remove(rng.usize(..guards.len()));
                    if call == 2 {
                        assert_eq!(world.run(guard.release_async()), Ok(()), "seed {seed}");
                    } else {
                        assert_eq!(guard.detach(), token);
                        detached += 1;
                    }
                }
                5 | 6 if detached > 0 => {
                    let server = world.network().owners[1];
                    let node = [server, 0, 2, CLIENT][rng.usize(..4)];
                    assert_eq!(release(&world, node, token), Ok(()), "seed {seed}");
                    world.commit();
                    detached -= 1;
                }
                7 => {
                    world.relocate(1, rng.usize(..3));
                    world.commit();
                }
                _ => {}
            }
        }
        world.pass(TTL);
        assert_eq!(world.locks(), 0, "seed {seed}");
    }
}

#[test]
fn a_detached_hold_keeps_its_mode_and_its_renewal() {
    let world = World::instant();
    let enter = || world.client().acquire(KEY, 1, TTL).reentrant();
    let writer = enter().auto_renew(10 * TTL).wait().unwrap();
    let reader = enter().shared().auto_renew(2 * TTL).wait().unwrap();
    let token = writer.detach();
    reader.release().unwrap();
    world.pass(4 * TTL);
    let held = world.nodes[1].validate(KEY, token).unwrap();
    assert_eq!(held.mode, Mode::Exclusive);
    world.nodes[2].release(KEY, token).unwrap();
    assert_eq!(world.locks(), 0);
    assert_eq!(
        world.nodes[2].release(KEY, token),
        Err(ReleaseError::Expired { token })
    );
}

#[test]
fn a_release_by_token_ends_the_only_guard_of_a_lease() {
    let world = World::instant();
    let lease = world.client().try_acquire(KEY, 1, TTL).unwrap();
    world.client().release(KEY, lease.token()).unwrap();
    assert!(lease.deadline() <= world.client().now());
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_release_that_is_retried_after_a_failover_ends_no_further_hold() {
    // Node 1 does not coordinate, so its holds are in the table.
    for home in [1, CLIENT] {
        let world = World::new(true);
        let enter = || world.run(world.nodes[home].acquire(KEY, 1, TTL).reentrant());
        let [token, _] = [enter(), enter()].map(|lease| lease.unwrap().detach());
        world.pass(STEP);
        let mut requests = vec![];
        let released = world.block(
            || world.nodes[0].release(KEY, token),
            || {
                for message in world.take() {
                    world.deliver(&message);
                    requests.extend((message.from == 0).then_some(message));
                }
                world.commit();
            },
        );
        assert_eq!(released, Ok(()));
        world.relocate(1, 2);
        world.settle();
        for mut request in requests {
            request.to = 2;
            world.deliver(&request);
            world.settle();
        }
        assert_eq!(world.locks(), 1, "entered on node {home}");
        assert_eq!(release(&world, 0, token), Ok(()));
        assert_eq!(world.locks(), 0);
    }
}

#[test]
fn a_lease_is_transferred_with_all_its_holds() {
    let world = World::instant();
    let enter = || {
        world
            .client()
            .acquire(KEY, 1, TTL)
            .reentrant()
            .wait()
            .unwrap()
    };
    let [token, _] = [enter(), enter()].map(tenure::Lease::detach);
    world.nodes[1].transfer(KEY, token, 2).unwrap();
    for _ in 0..2 {
        assert_eq!(world.client().validate(KEY, token).unwrap().owner.0, 2);
        world.client().release(KEY, token).unwrap();
    }
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_detached_hold_keeps_its_token_when_another_one_upgrades() {
    let world = World::instant();
    let enter = || {
        world
            .client()
            .acquire(KEY, 1, TTL)
            .shared()
            .reentrant()
            .wait()
            .unwrap()
    };
    let (mut outer, token) = (enter(), enter().detach());
    outer.upgrade(TTL).wait().unwrap();
    outer.release().unwrap();
    for server in [1, 2] {
        world.relocate(1, server);
        for node in [&world.nodes[server], world.client()] {
            node.renew(KEY, token, TTL).unwrap();
            assert_eq!(node.validate(KEY, token).unwrap().mode, Mode::Shared);
        }
    }
    world.client().release(KEY, token).unwrap();
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_lease_keeps_its_token_when_a_granted_upgrade_is_given_up() {
    let world = World::new(true);
    let mut lease = world
        .run(world.client().acquire(KEY, 1, TTL).shared())
        .unwrap();
    assert!(world.run_for(STEP, pin!(lease.upgrade(TTL))).is_none());
    let token = lease.detach();
    world.settle();
    assert_eq!(release(&world, 0, token), Ok(()));
    assert_eq!(world.locks(), 0);
}

#[test]
fn two_first_requests_of_an_owner_get_one_lease() {
    let world = World::new(true);
    let request = || world.client().acquire(KEY, 1, TTL).reentrant();
    let (mut first, mut second) = (pin!(request()), pin!(request()));
    assert!(poll(first.as_mut()).is_pending() && poll(second.as_mut()).is_pending());
    let leases = [first, second].map(|request| world.run(request).unwrap());
    assert_eq!(leases[0].token(), leases[1].token());
    drop(leases);
    world.pass(STEP);
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_panic_under_one_hold_delays_the_next_grant() {
    let world = World::instant();
    let enter = || {
        world
            .client()
            .acquire(KEY, 1, TTL)
            .lock_delay(TTL)
            .reentrant()
            .wait()
            .unwrap()
    };
    let (outer, inner) = (enter(), enter());
    catch_unwind(AssertUnwindSafe(move || {
        let _inner = inner;
        resume_unwind(Box::new(()));
    }))
    .unwrap_err();
    outer.release().unwrap();
    world.pass(TTL / 2);
    let refused = world.nodes[1].try_acquire(KEY, 2, TTL);
    assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
}
