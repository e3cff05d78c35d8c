//! Reentrant leases. A release by token ends one hold, whichever node it is made on (I1).

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;

use tenure::node::Node;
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

/// Whether a reentrant try of owner 1 on that node is refused.
fn is_kept_out(world: &Arc<World>, node: &Node) -> bool {
    let tried = world.run(node.acquire(KEY, 1, TTL).reentrant().try_async());
    matches!(tried, Err(AcquireError::Held { .. }))
}

#[test]
fn an_owner_enters_only_the_leases_of_its_own_coordinator_also_after_moves_and_failovers() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let enter = || world.run(world.client().acquire(KEY, 1, 100 * TTL).reentrant());
        let mut guard = enter().unwrap();
        for server in [1, 2, 0] {
            world.relocate(1, server);
            world.commit();
            assert!(is_kept_out(&world, &world.nodes[0]), "on node {server}");
            // From the second round on, only a further hold is left.
            let next = enter().unwrap();
            assert_eq!(next.token(), guard.token());
            guard = next;
        }
        let token = guard.detach();
        world.pass(2 * TTL);
        assert!(is_kept_out(&world, &world.nodes[2]));
        assert_eq!(enter().unwrap().token(), token);
    }
}

#[test]
fn a_hand_over_lets_in_only_the_waiters_of_its_own_coordinator() {
    let world = World::new(true);
    let first = world.run(world.client().acquire(KEY, 9, 100 * TTL));
    let ask = |node: usize| Box::pin(world.nodes[node].acquire(KEY, 1, 100 * TTL).reentrant());
    let [mut own, mut foreign, mut again] = [CLIENT, 0, CLIENT].map(ask);
    for waiter in [&mut own, &mut foreign, &mut again] {
        assert!(world.run_for(10 * STEP, waiter.as_mut()).is_none());
    }
    drop(first);
    let holds = [own, again].map(|waiter| world.run(waiter).unwrap());
    let token = holds[0].token();
    assert_eq!(holds[1].token(), token);
    assert!(world.run_for(TTL, foreign.as_mut()).is_none());
    drop(holds);
    assert!(world.run(foreign).unwrap().token() > token);
}

#[test]
fn an_owner_of_a_node_that_does_not_coordinate_is_not_that_of_a_client() {
    let world = World::new(false);
    for [holder, other] in [[CLIENT, 1], [1, CLIENT]] {
        let lease = world.run(world.nodes[holder].acquire(KEY, 1, TTL).reentrant());
        assert!(is_kept_out(&world, &world.nodes[other]));
        assert!(!is_kept_out(&world, &world.nodes[holder]));
        drop(lease);
        world.pass(2 * TTL);
    }
}

#[test]
fn the_lease_of_an_equal_owner_on_another_coordinator_is_no_deadlock() {
    let detecting = || World::with(false, |locks| locks.deadlock_detection(16));
    for [holder, waiter] in [[CLIENT, 0], [CLIENT, 1], [1, CLIENT]] {
        for has_moved in [false, true] {
            let world = detecting();
            if has_moved && holder == CLIENT {
                world.relocate(1, 2);
            }
            let lease = world.run(world.nodes[holder].acquire(KEY, 1, 100 * TTL).shared());
            world.relocate(1, 1);
            let mut plain = pin!(world.nodes[waiter].acquire(KEY, 1, TTL));
            assert!(world.run_for(TTL, plain.as_mut()).is_none());
            drop(lease);
            drop(world.run(plain).unwrap());
        }
    }
    // Without that option, a reentrant request fails behind a lease that it can't enter.
    let world = World::new(false);
    let _reader = world.run(world.client().acquire(KEY, 1, 100 * TTL).shared());
    let writer = pin!(world.nodes[0].acquire(KEY, 1, TTL).reentrant());
    assert!(world.run_for(TTL, writer).is_none());

    let world = detecting();
    let _lease = world.run(world.client().acquire(KEY, 1, 100 * TTL));
    let own = world.run(world.client().acquire(KEY, 1, TTL));
    assert!(matches!(own, Err(AcquireError::Deadlock { .. })));
}
