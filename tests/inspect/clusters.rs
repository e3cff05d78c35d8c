//! Members of a cluster; in real time.

use std::time::Duration;

use tenure::node::cluster::{Cluster, Memory};
use tenure::node::inspect::{MemberState, Query, ShardStatus};
use tenure::node::{Node, Routing};
use tenure::{Mode, TransactionError};
use tenure_test_support::timeout::eventually;

use crate::world::{HASHED, World, account, names, shards};

#[test]
fn a_member_without_shards_finds_and_ends_a_transaction() {
    let ttl = Duration::from_secs(600);
    let store = Memory::new();
    let member = |label: &str| {
        let node = Node::builder("bank", Routing::Hashed { slots: 16 });
        let builder = Cluster::builder(node.label(label), store.connect(), label);
        builder.term(Duration::from_secs(60)).shards(2)
    };
    let a = member("a").join().wait().unwrap();
    a.served().wait().unwrap();
    let b = member("b").join().wait().unwrap();
    a.move_shard(0..8, "a").wait().unwrap();
    a.move_shard(8..16, "b").wait().unwrap();
    let operator = member("operator").routes_only().join().wait().unwrap();

    let keys: Vec<_> = (0..8).map(account).collect();
    let mut stuck = a.node().transaction(1, ttl);
    let wanted = keys.iter().map(|key| (key, Mode::Exclusive));
    stuck.lock_all(wanted).wait().unwrap();
    let inspector = operator.node().inspect();
    let page = inspector.locks(Query::new()).wait();
    assert_eq!((names(&page.items), page.is_complete()), (keys, true));
    assert!(
        page.items
            .iter()
            .all(|lock| lock.client.as_deref() == Some("a"))
    );
    assert!(page.items.iter().any(|lock| lock.node == "b"));

    let ended = inspector.end(page.items[0].holder.unwrap()).wait();
    assert_eq!((ended.locks, ended.is_complete()), (8, true));
    assert!(a.node().is_empty() && b.node().is_empty());
    assert_eq!(stuck.commit(), Err(TransactionError::Aborted { by: None }));
}

#[test]
fn without_a_cluster_the_nodes_that_answer_are_listed_with_their_shards() {
    let world = World::new(HASHED);
    let ttl = Duration::from_secs(600);
    let _lease = world.servers[1].try_acquire(world.key_on(1), 1, ttl);
    world.silent.set(Some(2));
    let overview = world.run(world.inspect().overview());
    let members = overview.members.iter();
    let members: Vec<_> = members
        .map(|own| (own.label.as_deref(), own.shards, own.locks))
        .collect();
    assert_eq!(members, [(Some("a"), 4, Some(0)), (Some("b"), 4, Some(1))]);
    assert_eq!((overview.shards.len(), overview.unanswered.len()), (12, 4));
    for (shard, (span, server)) in overview.shards.iter().zip(shards(HASHED)) {
        let expected = match server {
            2 => (None, None, ShardStatus::Silent),
            _ => (Some(["a", "b"][server]), Some(1), ShardStatus::Served),
        };
        assert_eq!(shard.span, span);
        assert_eq!(
            (shard.owner.as_deref(), shard.epoch, shard.status),
            expected
        );
    }
}

#[test]
fn more_shards_than_one_reply_has_are_all_listed() {
    let routing = Routing::Hashed { slots: 8192 };
    let table = (0..8192).map(|slot| (slot.into(), 0)).collect();
    let world = World::with(routing, table, crate::world::WITH_NAMES);
    let overview = world.run(world.inspect().overview());
    assert_eq!(
        (overview.shards.len(), overview.members[0].shards),
        (8192, 8192)
    );
}

#[test]
fn a_shard_whose_owner_has_died_names_that_member() {
    let store = Memory::new();
    let member = |address: &str, store: Memory| {
        let node = Node::builder("bank", Routing::Hashed { slots: 16 });
        let builder = Cluster::builder(node, store, address);
        builder.term(Duration::from_secs(2)).shards(1)
    };
    let link = store.connect();
    let dead = member("dead", link.clone()).join().wait().unwrap();
    dead.served().wait().unwrap();
    let operator = member("operator", store.connect())
        .routes_only()
        .join()
        .wait()
        .unwrap();
    link.cut_off();

    // No member takes shards now, so the shard stays with the dead one.
    let inspector = operator
        .node()
        .inspect()
        .timeout(Duration::from_millis(100));
    eventually("the end of its session", || {
        inspector.overview().wait().shards[0].status == ShardStatus::Orphaned
    });
    let overview = inspector.overview().wait();
    assert_eq!(overview.shards[0].owner.as_deref(), Some("dead"));
    let members = overview.members.iter();
    let members: Vec<_> = members
        .map(|own| (own.address.as_deref().unwrap(), own.state, own.shards))
        .collect();
    assert_eq!(
        members,
        [
            ("dead", MemberState::Gone, 1),
            ("operator", MemberState::RoutesOnly, 0)
        ]
    );
    let silent = inspector.locks(Query::new()).wait().silent_members;
    assert_eq!(
        (&*silent[0].address, &silent[0].spans[..]),
        ("dead", &[(0..16).into()][..])
    );

    // The heir has never seen the dead member, and the operator's node still names it.
    let _heir = member("heir", store.connect()).join().wait().unwrap();
    eventually("the takeover", || {
        let overview = inspector.overview().wait();
        let states = overview
            .members
            .iter()
            .map(|own| (own.state, own.shards, own.gone_for.is_some()));
        overview.is_complete()
            && overview.shards[0].owner.as_deref() == Some("heir")
            && states.eq([
                (MemberState::Gone, 0, true),
                (MemberState::Serving, 1, false),
                (MemberState::RoutesOnly, 0, false),
            ])
    });
}
