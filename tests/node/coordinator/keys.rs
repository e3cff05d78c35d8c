//! The calls on a key or by token, from a client.

use std::pin::pin;
use std::sync::Arc;

use tenure::{AcquireError, Loss, RenewError, RevokeError, ValidateError};

use crate::coordinator::world::{CALL_TIMEOUT, STEP, TTL, World, poll, span};

/// It is in shard 1.
const KEY: &str = "k: a key with a name of forty bytes ....";

#[test]
fn a_client_finds_the_holder_of_a_key() {
    let world = World::instant();
    let lease = world.nodes[0].try_acquire(KEY, 7, TTL).unwrap();
    let locks = world.client();
    assert_eq!(locks.holder(KEY).unwrap().unwrap().token, lease.token());
    let in_shard = locks.shard(span(1)).holder(KEY).unwrap();
    assert_eq!(in_shard.unwrap().token, lease.token());
    assert_eq!(locks.holders(KEY).unwrap()[0].owner.0, 7);
    world.client().local_holder(KEY).unwrap_err();

    let mut waiting = locks.acquire(KEY, 8, TTL);
    assert!(poll(pin!(&mut waiting)).is_pending());
    assert_eq!(waiting.holder().unwrap().unwrap().owner.0, 7);
    drop(waiting);
    let mut waiting = locks.acquire_all(["a", KEY], 8, TTL);
    assert!(poll(pin!(&mut waiting)).is_pending());
    assert_eq!(waiting.holder().unwrap().unwrap().owner.0, 7);
}

#[test]
fn a_key_whose_node_does_not_answer_is_not_called_free() {
    let world = World::new(false);
    let _lease = world.nodes[1].try_acquire(KEY, 7, 10 * TTL).unwrap();
    world.network().cut_off = Some(1);
    let client = world.client();
    let holder = world.run(client.holder_async(KEY));
    assert_eq!(holder, Err(ValidateError::Unanswered));
    let revoked = world.run(client.revoke_async(KEY));
    assert_eq!(revoked, Err(RevokeError::Unanswered));
}

#[test]
fn no_lease_of_a_session_or_a_set_is_renewed_by_token_or_entered() {
    let world = World::new(true);
    let client = world.client();
    let session = client.session(1, TTL).unwrap();
    let lease = world.run(session.acquire(KEY)).unwrap();
    let set = world.run(client.acquire_all(["j", "x"], 1, TTL)).unwrap();
    for leader in [2, 0, 1] {
        for (key, token) in [
            (KEY, lease.token()),
            ("j", set.token(client.key("j")).unwrap()),
        ] {
            let renewed = world.run(client.renew_async(key, token, 20 * TTL));
            assert_eq!(renewed, Err(RenewError::InSession { token }));
            let entered = world.run(client.acquire(key, 1, TTL).reentrant().try_async());
            assert!(matches!(entered, Err(AcquireError::Held { .. })));
        }
        world.relocate(1, leader);
    }
    world.pass(2 * TTL);
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_release_by_token_frees_the_key_after_a_cancelled_upgrade() {
    for is_granted in [false, true] {
        let world = World::new(false);
        let client = world.client();
        let reader = world.nodes[1].acquire(KEY, 2, TTL).shared().try_now();
        let reader = reader.ok().filter(|_| !is_granted);
        let mut lease = world.run(client.acquire(KEY, 1, TTL).shared()).unwrap();
        assert!(poll(pin!(lease.upgrade(TTL))).is_pending());
        world.settle();
        drop(reader);
        world
            .run(client.release_async(KEY, lease.detach()))
            .unwrap();
        assert_eq!(world.locks(), 0);
    }
}

/// Lets shard 1 fail over while the call is under way. Each of its requests then comes once more.
fn with_failover<T>(world: &Arc<World>, has_committed: bool, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    assert!(poll(call.as_mut()).is_pending());
    let requests = world.take();
    for request in &requests {
        world.deliver(request);
    }
    if has_committed {
        world.commit();
    }
    let _replies = world.take();
    let leader = world.network().owners[1];
    world.relocate(1, if has_committed { 2 } else { leader });
    let result = world.run(call);
    for mut request in requests {
        request.to = world.network().owners[1];
        world.deliver(&request);
    }
    world.pass(CALL_TIMEOUT);
    result
}

#[test]
fn a_release_by_token_ends_one_hold_whatever_a_failover_has_kept() {
    for has_committed in [false, true] {
        let world = World::new(true);
        let client = world.client();
        let enter = || world.run(client.acquire(KEY, 1, 10 * TTL).reentrant());
        let [token, _] = [enter(), enter()].map(|hold| hold.unwrap().detach());
        world.pass(STEP);
        with_failover(&world, has_committed, client.release_async(KEY, token)).unwrap();
        world.run(client.validate_async(KEY, token)).unwrap();
        world.run(client.release_async(KEY, token)).unwrap();
        assert_eq!(world.run(client.holder_async(KEY)), Ok(None));
    }
}

#[test]
fn a_revocation_is_durable_and_names_its_lease_whatever_a_failover_has_kept() {
    for has_committed in [false, true] {
        let world = World::new(true);
        let client = world.client();
        let token = world
            .run(client.acquire(KEY, 1, 10 * TTL))
            .unwrap()
            .detach();
        let revoked = with_failover(&world, has_committed, client.revoke_async(KEY));
        assert_eq!(revoked.unwrap().token, token);
        world.relocate(1, 0);
        assert_eq!(world.run(client.holder_async(KEY)), Ok(None));
    }
}

#[test]
fn a_loss_is_reported_when_it_happens() {
    let world = World::new(true);
    let lease = world
        .run(world.client().acquire(KEY, 1, 100 * TTL))
        .unwrap();
    let watches = [lease.lost(), world.nodes[0].lost(KEY, lease.token())];
    world.relocate(1, 2);
    world.pass(3 * TTL);
    assert!(watches.iter().all(|lost| lost.now().is_none()));
    world.run(world.nodes[0].revoke_async(KEY)).unwrap();
    world.settle();
    assert_eq!(watches.map(|lost| lost.now()), [Some(Loss::Revoked); 2]);
}

#[test]
fn set_ttl_on_the_leader_stops_its_automatic_renewal() {
    let world = World::new(true);
    let leader = &world.nodes[0];
    let request = leader.acquire("a", 1, TTL).auto_renew(100 * TTL);
    let token = world.run(request).unwrap().detach();
    world.run(leader.set_ttl_async("a", token, TTL)).unwrap();
    world.pass(TTL + 2 * STEP);
    assert_eq!(world.locks(), 0);
}
