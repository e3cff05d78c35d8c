//! Pinned shards, members that only route, and the routes of a member without a term. In real time.

use tenure::node::ShardState;
use tenure::node::cluster::{Cluster, ClusterError, Memory, Status};
use tenure_test_support::stores::{
    Fixture, SLOTS, assert_held, done, eventually, loads, member, take,
};

use crate::{refusal, wait_until};

const EIGHTH: u32 = SLOTS / 8;

fn eighth(number: u32) -> std::ops::Range<u32> {
    number * EIGHTH..(number + 1) * EIGHTH
}

fn owner(member: &Cluster, slot: u32) -> Option<String> {
    member.routes().find(slot)?.address
}

#[test]
fn pinned_shards_stay_and_the_other_members_divide_the_rest() {
    let store = Memory::new();
    let a = done(member(store.connect(), "a").shards(8).join());
    for number in 4..8 {
        done(a.pin(eighth(number), "a"));
    }
    let [_b, c] = ["b", "c"].map(|address| done(member(store.connect(), address).join()));
    assert_eq!(loads(&c), [4, 2, 2]);
    for route in c.routes().shards().skip(4) {
        assert_eq!(
            [route.address.unwrap(), route.pinned_to.unwrap()],
            ["a", "a"]
        );
    }
    let error = refusal(c.move_shard(eighth(7), "b"));
    assert!(matches!(error, ClusterError::Pinned { span } if span == eighth(7).into()));

    for number in 4..8 {
        done(c.unpin(eighth(number)));
    }
    done(c.rebalance());
    assert_eq!(loads(&c)[0], 3);
}

#[test]
fn a_pinned_shard_is_served_while_its_member_is_away_and_comes_back() {
    let store = Memory::new();
    let join = |address| {
        let builder = member(store.connect(), address).shards(1);
        done(builder.term(3 * Memory::SHORT_TERM).join())
    };
    let (a, b) = (join("a"), join("b"));
    let tokens = take(&[&a], 10);
    assert_refused!(a.pin(0..SLOTS, "c"), NoSuchMember { .. });
    done(a.pin(0..SLOTS, "b"));
    assert_held(&[&b], &tokens);

    done(b.leave());
    assert_held(&[&a], &tokens);
    let b = join("b");
    done(b.served());
    assert_held(&[&b], &tokens);

    drop(b);
    eventually(|| owner(&a, 0).filter(|address| address == "a"));
    let b = join("b");
    done(b.served());
    assert_eq!(owner(&b, 0).unwrap(), "b");
}

#[test]
fn both_halves_keep_a_pin_and_only_equal_pins_merge() {
    let a = done(member(Memory::new(), "a").shards(1).join());
    let pins = || {
        a.routes()
            .shards()
            .filter_map(|route| route.pinned_to)
            .count()
    };
    done(a.pin(0..SLOTS, "a"));
    done(a.split(0..1, 1..SLOTS));
    assert_eq!(pins(), 2);
    done(a.unpin(0..1));
    let error = refusal(a.merge(0..1, 1..SLOTS));
    assert!(matches!(error, ClusterError::Pinned { span } if span == (1..SLOTS).into()));
    done(a.pin(0..1, "a"));
    done(a.merge(0..1, 1..SLOTS));
    assert_eq!(pins(), 1);
    assert_refused!(a.unpin(0..1), NoSuchShard { .. });
}

#[test]
fn a_member_that_only_routes_takes_no_shard_even_if_it_is_the_first_or_the_last() {
    let store = Memory::new();
    let router = member(store.connect(), "router").shards(8).routes_only();
    let router = done(router.join());
    assert_eq!(owner(&router, 0), None);
    assert!(router.routes().members()[0].only_routes);
    let [a, b] = ["a", "b"].map(|address| done(member(store.connect(), address).join()));
    assert_eq!(loads(&router), [4, 4]);
    let tokens = take(&[&a, &b], 20);
    done(router.move_shard(eighth(0), "b"));
    assert_refused!(router.move_shard(eighth(0), "router"), NoSuchMember { .. });

    done(a.leave());
    assert_held(&[&b], &tokens);
    assert_eq!(done(router.serving(0_u64)).address.unwrap(), "b");
    done(b.leave());
    assert_eq!(router.node().shards(), []);
    done(router.leave());
}

#[test]
fn a_member_without_a_term_does_not_name_itself() {
    let store = Memory::new();
    let a = done(member(store.clone(), "a").term(Memory::SHORT_TERM).join());
    eventually(|| a.owner_of("key")?.address);
    store.cut_off();
    wait_until(|| matches!(a.status(), Status::Rejoining));
    let route = a.owner_of("key").unwrap();
    assert_eq!((route.address, route.is_settled), (None, false));
    assert!(a.routes().shards().all(|route| route.address.is_none()));
    store.reconnect();
    eventually(|| a.owner_of("key")?.address);
}

#[test]
fn a_restarted_member_does_not_name_itself_for_the_shards_of_its_predecessor() {
    let store = Memory::new();
    let join = || done(member(store.connect(), "a").shards(1).join());
    done(join().served());
    assert_eq!(owner(&join(), 0), None);
}

/// The term is long, so the store still lists each session of `b`.
#[test]
fn a_member_that_crashes_again_and_again_gets_no_further_shard() {
    let store = Memory::new();
    let join = |address| done(member(store.connect(), address).shards(8).join());
    let (a, b) = (join("a"), join("b"));
    assert_eq!(loads(&a), [4, 4]);
    drop(b);
    for _ in 0..3 {
        let b = join("b");
        let moving = b.rebalance().wait_timeout(Memory::SHORT_TERM / 2);
        assert!(matches!(moving, Err(ClusterError::TimedOut)));
        assert!(b.node().shards().is_empty());
    }
    assert_eq!(a.node().shards().len(), 4);
}

#[test]
fn living_members_with_one_address_share_the_shards_after_a_term() {
    let store = Memory::new();
    let join = || {
        let member = member(store.connect(), "a").term(3 * Memory::SHORT_TERM);
        done(member.shards(8).join())
    };
    let members = [join(), join()];
    done(members[1].served());
    // The first may not have closed the shards yet that it has handed over.
    let open = |member: &Cluster| {
        let shards = member.node().shards().into_iter();
        shards
            .filter(|shard| shard.state == ShardState::Open)
            .count()
    };
    assert_eq!(members.each_ref().map(open), [4, 4]);
}
