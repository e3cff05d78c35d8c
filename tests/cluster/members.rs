//! The calls of a member, on a store that works. In real time.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use tenure::node::cluster::{
    Cluster, ClusterBuilder, ClusterError, Memory, Pending, SessionId, Status, Store,
};
use tenure::node::{Node, Routing, Span};
use tenure_test_support::stores::{LONG, SLOTS, assert_held, done, loads, member, take, volatile};

use crate::proxy::{Call, Outcome, Proxy};
use crate::wait_until;

fn with_ranges(store: impl Store, address: &str) -> ClusterBuilder {
    let node = Node::builder("test", Routing::Ranges).grant_before_durable();
    Cluster::builder(node, store, address).term(LONG)
}

#[test]
fn members_that_start_at_once_create_one_cluster_and_spread_it_evenly() {
    let store = Memory::new();
    let joins =
        ["a", "b", "c", "d"].map(|address| member(store.connect(), address).shards(1_201).join());
    let members = joins.map(done);
    let mut loads = loads(&members[3]);
    loads.sort_unstable();
    assert_eq!(loads, [300, 300, 300, 301]);
    // A former owner closes its frozen shards once it has read that they have arrived.
    let shards = || {
        members
            .iter()
            .map(|member| member.node().shards().len())
            .sum::<usize>()
    };
    wait_until(|| shards() == 1_201);
}

#[test]
fn members_that_leave_at_once_hand_all_leases_to_the_last_one() {
    let store = Memory::new();
    let [a, b, c] = ["a", "b", "c"].map(|address| done(member(store.connect(), address).join()));
    let tokens = take(&[&a, &b, &c], 100);
    for leaving in [a.leave(), b.leave()] {
        done(leaving);
    }
    assert_held(&[&c], &tokens);
    assert_eq!(store.read(0).unwrap().sessions.len(), 1);
    done(c.leave());
    assert_eq!(c.node().shards(), []);
    assert_refused!(c.served(), Stopped);
    // The term is longer than `done` waits. No lease was durable before the last member left.
    let d = done(member(store.connect(), "d").join());
    done(d.served());
    assert_held(&[&d], &tokens);
}

#[test]
fn a_moved_shard_stays_until_a_rebalance_and_leaves_no_blob() {
    let store = Memory::new();
    let [a, b] = ["a", "b"].map(|address| done(member(store.connect(), address).shards(4).join()));
    done(b.served());
    let moves: Vec<_> = b
        .routes()
        .shards()
        .map(|route| b.move_shard(route.span, "a"))
        .collect();
    moves.into_iter().for_each(done);
    assert_eq!(loads(&b), [4]);
    done(a.rebalance());
    assert_eq!(loads(&a), [2, 2]);
    let has_blobs =
        |session: &SessionId| (0..20).any(|number| store.blob(*session, number).unwrap().is_some());
    wait_until(|| !store.read(0).unwrap().sessions.iter().any(has_blobs));
}

#[test]
fn ranges_of_keys_move_with_an_export_of_several_blobs() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let spans = [Span::keys("m", ""), Span::keys("b", "m")];
    let a = done(with_ranges(proxy.clone(), "a").spans(spans).join());
    done(a.served());
    let key = |number: usize| format!("n{number}{}", "x".repeat(4_000));
    let take = |number| a.node().try_acquire(key(number), 1, LONG).unwrap().detach();
    let tokens: Vec<_> = (0..300).map(take).collect();
    let b = done(with_ranges(store.connect(), "b").join());
    done(b.move_shard(Span::keys("m", ""), "b"));
    assert!(proxy.count(Call::PutBlob) > 1);
    done(b.split(Span::keys("m", "n2"), Span::keys("n2", "")));
    for (number, token) in tokens.into_iter().enumerate() {
        b.node().validate(key(number), token).unwrap();
    }
    assert_eq!(b.owner_of(key(1)).unwrap().span, Span::keys("m", "n2"));
    assert_eq!(b.owner_of("n2").unwrap().span, Span::keys("n2", ""));
    assert_eq!(b.owner_of("b").unwrap().address.unwrap(), "a");
    assert_eq!(b.owner_of("a"), None);
}

#[test]
fn many_shards_split_and_merge_at_once_with_their_leases() {
    let shards = 200;
    let node = Node::builder("test", Routing::Hashed { slots: 4 * shards });
    let a = Cluster::builder(node, Memory::new(), "a");
    let a = done(a.term(LONG).shards(shards).join());
    let tokens = take(&[&a], 100);
    let halves = |shard| (4 * shard..4 * shard + 2, 4 * shard + 2..4 * shard + 4);
    let split = |(left, right)| a.split(left, right);
    let merge = |(left, right)| a.merge(left, right);
    let all = |calls: Vec<Pending<()>>| calls.into_iter().for_each(done);

    // Each call comes twice, and the second one finds its shards taken.
    let twice = (0..shards).rev().flat_map(|shard| [shard, shard]);
    all(twice
        .filter(|shard| shard % 2 == 0)
        .map(halves)
        .map(split)
        .collect());
    all((0..shards)
        .map(|shard| match shard % 2 {
            0 => merge(halves(shard)),
            _ => split(halves(shard)),
        })
        .collect());

    let expected = (0..shards).flat_map(|shard| match (shard % 2, halves(shard)) {
        (0, (left, right)) => vec![Span::slots(left.start..right.end)],
        (_, (left, right)) => vec![left.into(), right.into()],
    });
    let served = a.node().shards().into_iter().map(|shard| shard.span);
    assert!(served.eq(expected));
    assert_held(&[&a], &tokens);
}

#[test]
fn calls_that_name_no_shard_or_member_are_refused() {
    let a = done(member(Memory::new(), "a").spans([0..4, 4..8, 9..10]).join());
    assert_refused!(a.move_shard(0..3, "a"), NoSuchShard { .. });
    assert_refused!(a.move_shard(0..4, "b"), NoSuchMember { .. });
    assert_refused!(a.split(0..2, 2..5), NoSuchShard { .. });
    assert_refused!(a.merge(4..8, 8..10), NoSuchShard { .. });
    assert_refused!(a.split(0..0, 0..4), NotAdjacent);
    assert_refused!(a.merge(4..8, 0..4), NotAdjacent);
    assert_refused!(a.merge(4..8, Span::keys("", "")), NotAdjacent);
    // These calls ask for the present state.
    done(a.move_shard(0..4, "a"));
    done(a.split(0..4, 4..8));
    done(a.merge(0..2, 2..4));
    assert!(a.routes().shards().all(|route| route.epoch == 1));
}

#[test]
fn waiting_for_a_key_that_no_member_can_serve_fails() {
    let a = with_ranges(Memory::new(), "a");
    let a = done(a.spans([Span::keys("b", "m")]).join());
    assert_eq!(done(a.serving("c")).span, Span::keys("b", "m"));
    assert_refused!(a.serving("z"), NoSuchShard { .. });
    assert_refused!(a.serving((1, 2)), Unroutable);
    done(a.leave());
    assert_refused!(a.serving("c"), Stopped);
}

#[test]
fn bad_options_are_refused_before_the_store_is_asked() {
    let proxy = Proxy::new(&Memory::new());
    let good = || member(proxy.clone(), "a");
    let ranges = Cluster::builder(Node::builder("test", Routing::Ranges), proxy.clone(), "a");
    for builder in [
        good().term(Duration::ZERO),
        good().term(Duration::MAX),
        good().margin(LONG / 2),
        good().shards(0),
        good().shards(SLOTS + 1),
        good().spans([0..2, 1..3]),
        good().spans([0..2, 2..2]),
        good().spans([SLOTS]),
        good().spans([Span::keys("", "")]),
        good().first_epoch(0),
        good().first_epoch(u64::MAX),
        member(proxy.clone(), ""),
        ranges.shards(2),
    ] {
        assert_refused!(ClusterBuilder::join(builder), BadOption { .. });
    }
    assert!(proxy.counts().is_empty());
}

#[test]
fn the_node_of_a_member_refuses_each_change_of_its_shards() {
    let store = Memory::new();
    let a = done(member(store.connect(), "a").spans([0..2, 2..4]).join());
    done(a.served());
    let (node, before) = (a.node().clone(), a.node().shards());
    let other = Node::new(node.name(), node.routing()).unwrap();
    other
        .open(4..6, 1)
        .and_then(|()| other.freeze(4..6))
        .unwrap();
    let answers = [
        node.open(4..6, 9),
        node.import(&other.export(4..6, 2).unwrap(), 2),
        node.split(0..1, 1..2, 9),
        node.merge(0..2, 2..4, 9),
        node.raise_epoch(0..2, 9),
        node.freeze(0..2),
        node.export(0..2, 9).map(drop),
        node.thaw(0..2, 9),
        node.close(0..2),
    ];
    for (call, answer) in answers.into_iter().enumerate() {
        assert_eq!(
            answer,
            Err(tenure::node::ShardError::Managed),
            "call {call}"
        );
    }
    node.extend_term(node.precise_now().saturating_add(10 * LONG));
    assert!(node.term_left().unwrap() <= LONG);
    assert_eq!(node.shards(), before);

    let b = done(member(store.connect(), "b").join());
    assert_eq!(loads(&b), [1, 1]);
}

#[test]
fn a_shard_without_epochs_stays_where_it_is() {
    let store = Memory::new();
    let last = Node::new("test", Routing::Ranges).unwrap().max_epoch();
    let a = member(store.connect(), "a").spans([0..2, 2..4]);
    let a = done(a.first_epoch(last).join());
    let b = done(member(store.connect(), "b").join());
    assert_eq!(loads(&b), [2]);
    for call in [
        a.move_shard(0..2, "b"),
        a.split(0..1, 1..2),
        a.merge(0..2, 2..4),
    ] {
        assert_refused!(call, OutOfEpochs { .. });
    }
    done(a.leave());
    let sessions = store.read(0).unwrap().sessions;
    assert_eq!(sessions.len(), 2);
}

#[test]
fn spare_epochs_revive_a_cluster_with_its_locks_and_higher_tokens() {
    let store = Memory::new();
    let node = || Node::builder("test", Routing::Ranges).epoch_bits(8);
    let join = |node, address| {
        let builder = Cluster::builder(node, store.connect(), address).term(LONG);
        done(builder.first_epoch(253).join())
    };
    let a = join(node(), "a");
    done(a.served());
    assert!(a.check_epochs().is_err());
    let token = a.node().try_acquire("key", 1, LONG).unwrap().detach();
    drop(a);
    crate::end_sessions(&store, &[]);

    let b = join(node().spare_epochs(), "b");
    done(b.served());
    let c = join(node().spare_epochs(), "c");
    done(b.leave());
    done(c.served());
    assert_eq!(c.check_epochs(), Ok(()));
    c.node().release("key", token).unwrap();
    assert!(c.node().try_acquire("key", 2, LONG).unwrap().token() > token);
}

#[test]
fn a_member_at_rest_only_reads_and_keeps_alive_however_many_shards_it_has() {
    for shards in [10, 10_000] {
        let proxy = Proxy::new(&Memory::new());
        let term = Duration::from_secs(8);
        let a = done(
            volatile(proxy.clone(), "a")
                .term(term)
                .shards(shards)
                .join(),
        );
        done(a.served());
        let (started, before) = (Instant::now(), proxy.counts());
        wait_until(|| proxy.count(Call::Read) >= before[&Call::Read] + 4);
        for (call, count) in proxy.counts() {
            // A slow machine makes fewer calls, never more.
            let allowed = match call {
                Call::Read => 2 + started.elapsed().as_millis() as usize / 250,
                Call::KeepAlive => 1 + started.elapsed().as_secs() as usize / 2,
                _ => 0,
            };
            assert!(
                count - before.get(&call).unwrap_or(&0) <= allowed,
                "{call:?} at {shards}"
            );
        }
    }
}

#[test]
fn tasks_join_move_and_leave_without_blocking_their_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    // The store answers only after another task of the same thread has run.
    let open = proxy.block(|_| true);
    let task = runtime.spawn(async move {
        tokio::spawn(async move { drop(open) });
        let a = member(proxy, "a").shards(1).join().await?;
        a.served().await?;
        let version = a.routes().version();
        let changed = a.changed(version);
        let b = member(store.connect(), "b").join().await?;
        changed.await?;
        assert!(a.routes().version() > version);
        a.changed(version).await?;
        a.move_shard(0..SLOTS, "b").await?;
        b.leave().await?;
        Ok::<_, ClusterError>(a.node().shards().len())
    });
    assert_eq!(runtime.block_on(task).unwrap().unwrap(), 1);
}

#[test]
fn a_drop_does_not_wait_for_the_store_and_ends_the_threads() {
    let proxy = Proxy::new(&Memory::new());
    let a = done(member(proxy.clone(), "a").join());
    done(a.served());
    assert!(matches!(a.status(), Status::Joined));
    let (open, gate) = mpsc::channel::<()>();
    let gate = Arc::new(Mutex::new(gate));
    let in_use = Arc::downgrade(&gate);
    let (report, blocked) = mpsc::channel();
    proxy.rule(move |call| {
        let _ = report.send(call);
        let _ = gate.lock().unwrap().recv();
        Outcome::Works
    });
    let (node, never) = (a.node().clone(), a.changed(u64::MAX));
    // The worker is blocked in its first call, whichever that is. Another thread keeps the session.
    wait_until(|| blocked.try_iter().any(|call| call != Call::KeepAlive));
    drop((a, proxy));
    drop(open);
    assert_refused!(never, Stopped);
    assert_eq!(node.shards(), []);
    wait_until(|| in_use.strong_count() == 0);
}
