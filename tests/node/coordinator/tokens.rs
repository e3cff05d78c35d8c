//! A deadline that a call by token has returned is kept (I3).

use std::sync::Arc;

use tenure::{Mode, ReleaseError, Remedy, RenewError, Timestamp, ValidateError};

use crate::coordinator::world::{STEP, TTL, World};

/// The one lock lasts until then, and longer only by the 1 % that allow for other clocks.
#[track_caller]
fn assert_ends_at(world: &Arc<World>, deadline: Timestamp) {
    let left = deadline.saturating_duration_since(world.client().now());
    world.pass(left.saturating_sub(STEP));
    assert_eq!(world.locks(), 1);
    world.pass(left / 99 + 3 * STEP);
    assert_eq!(world.locks(), 0);
}

#[test]
fn a_deposed_leader_confirms_no_call_by_token() {
    let world = World::new(true);
    let old = &world.nodes[0];
    let token = world.run(old.acquire("a", 1, TTL)).unwrap().detach();
    let renewed = world.block(
        || old.renew_at_least("a", token, TTL, token),
        || world.settle(),
    );
    renewed.unwrap();
    world.network().cut_off = Some(0);
    world.relocate(0, 2);
    world.settle();
    world.connect(STEP);
    assert_eq!(old.renew("a", token, 10 * TTL), Err(RenewError::Unanswered));
    assert_eq!(
        old.validate("a", token).err(),
        Some(ValidateError::Unanswered)
    );
    let error = old.release("a", token).unwrap_err();
    assert_eq!(error, ReleaseError::InDoubt);
    assert_eq!(error.remedy(), Remedy::Retry);
}

#[test]
fn a_renewal_outlasts_the_limit_of_the_automatic_one() {
    let world = World::instant();
    let lease = world
        .client()
        .acquire("k", 1, TTL)
        .auto_renew(2 * TTL)
        .wait();
    let renewed = world.nodes[0].renew("k", lease.unwrap().detach(), 5 * TTL);
    assert_ends_at(&world, renewed.unwrap());
}

#[test]
fn a_limit_below_the_ttl_frees_the_key_in_time() {
    let world = World::instant();
    let lease = world
        .client()
        .acquire("k", 1, 5 * TTL)
        .auto_renew(TTL)
        .wait()
        .unwrap();
    assert_ends_at(&world, lease.renew(5 * TTL).unwrap());
}

#[test]
fn a_validated_lease_outlasts_the_expiry_of_its_session() {
    let world = World::instant();
    let session = world.client().session(1, TTL).unwrap();
    world.pass(TTL / 2);
    let token = session.acquire("k").wait().unwrap().detach();
    assert_ends_at(
        &world,
        world.nodes[0].validate("k", token).unwrap().deadline,
    );
}

#[test]
fn a_deposed_leader_confirms_no_call_for_a_range() {
    let world = World::new(true);
    let old = &world.nodes[0];
    let (mut transaction, space) = (old.transaction(1, TTL), old.space("rows"));
    let token = world
        .run(transaction.lock_byte_range(&space, "a".."c", Mode::Exclusive))
        .unwrap();
    let key = space.byte_key("a".."c");
    world
        .block(|| old.renew(key, token, TTL), || world.settle())
        .unwrap();
    world.network().cut_off = Some(0);
    world.relocate(0, 2);
    world.connect(STEP);
    assert_eq!(old.renew(key, token, 10 * TTL), Err(RenewError::Unanswered));
    assert_eq!(
        old.validate(key, token).err(),
        Some(ValidateError::Unanswered)
    );
    assert_eq!(old.release(key, token), Err(ReleaseError::Unanswered));
}

#[test]
fn the_retry_of_a_release_in_doubt_ends_no_further_hold() {
    for is_cancelled in [false, true] {
        let world = World::new(true);
        world.connect(STEP);
        let enter = || world.client().acquire("k", 1, 100 * TTL).reentrant();
        let [token, _] = [(); 2].map(|()| world.run(enter()).unwrap().detach());
        // The shard gets the release, and the client no reply.
        let mut first = Box::pin(world.client().release_async("k", token));
        assert!(crate::coordinator::world::poll(first.as_mut()).is_pending());
        for message in world.take() {
            world.deliver(&message);
        }
        world.commit();
        world.take();
        if is_cancelled {
            drop(first);
        } else {
            world.network().cut_off = Some(crate::coordinator::world::CLIENT);
            assert_eq!(world.run(first), Err(ReleaseError::InDoubt));
            world.network().cut_off = None;
        }
        world.relocate(1, 2);
        world.connect(TTL);
        assert_eq!(world.run(world.client().release_async("k", token)), Ok(()));
        assert_eq!(world.locks(), 1, "the outer hold stays");
        assert_eq!(world.run(world.client().release_async("k", token)), Ok(()));
        assert_eq!(world.locks(), 0);
    }
}
