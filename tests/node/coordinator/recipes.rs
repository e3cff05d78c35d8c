//! Recipes on coordinating nodes.

use std::pin::pin;
use std::task::{Context, Poll};

use tenure::node::{Node, Routing, Span};
use tenure::recipes::{Election, Once, OnceError, ShardPool};
use tenure::{AcquireError, LockManager, Mode, OwnerId, Prevention, ValidateError};

use crate::coordinator::world::{CLIENT, STEP, TTL, World, poll};

#[test]
fn a_deposed_leader_wins_no_election() {
    let world = World::new(true);
    let campaign =
        |node: usize| Election::new(&world.nodes[node], "a").campaign(node as u64, 100 * TTL);
    world.network().cut_off = Some(0);
    world.relocate(0, 2);
    let _leader = world.run(campaign(2)).unwrap();
    assert!(world.run_for(10 * TTL, pin!(campaign(0))).is_none());
}

#[test]
fn a_campaign_waits_through_a_long_term_and_a_failover() {
    let world = World::new(true);
    let campaign = |node: usize| Election::new(&world.nodes[node], "k").campaign(node as u64, TTL);
    let leader = world.run(campaign(CLIENT).auto_renew(100 * TTL)).unwrap();
    let (lost, mut next) = (leader.lost(), pin!(campaign(0)));
    world.relocate(1, 2);
    assert!(world.run_for(25 * TTL, next.as_mut()).is_none());
    assert!(lost.now().is_none() && world.block(|| leader.is_leader(), || world.settle()));
    drop(leader);
    let next = world.run_for(TTL / 2, next).unwrap().unwrap();
    world.block(|| next.resign(), || world.settle()).unwrap();
    assert_eq!(world.locks(), 0);
}

/// The transport runs between two polls, so a call that blocks would get no answer.
#[test]
fn an_operation_that_runs_once_awaits_its_renewal() {
    let routing = Routing::Hashed { slots: 1 };
    let server = Node::new("bank", routing).unwrap();
    server.open(0..1, 1).unwrap();
    let client = Node::builder("bank", routing)
        .coordinating()
        .build()
        .unwrap();
    let (network, calls) = std::sync::mpsc::channel();
    client.forward_with(20 * TTL, move |call| _ = network.send(call));
    let once = Once::new(&client, "payments", 100 * TTL);
    let mut run = pin!(once.run_async("a", async |_| Ok::<_, ()>(7)));
    for _request in ["grant", "lookup of the mark", "renewal", "mark"] {
        assert!(poll(run.as_mut()).is_pending());
        for call in calls.try_iter() {
            call.answer(&server.receive(call.bytes()).unwrap().unwrap())
                .unwrap();
        }
    }
    assert!(matches!(poll(run), Poll::Ready(Ok(7))));
}

/// Under `Ranges`, a key of more than 15 bytes is routed by its name.
#[test]
fn recipes_with_long_names_work_on_a_client_and_on_a_node_that_serves_all() {
    let world = World::instant();
    let alone = Node::new("bank", Routing::Ranges).unwrap();
    alone.open(Span::keys("", ""), 1).unwrap();
    for nodes in [[world.client(), &world.nodes[0]], [&alone; 2]] {
        let [election, other] = nodes.map(|node| Election::new(node, "sixteen bytes .."));
        let mut observer = other.observe();
        let leadership = election.campaign(1, TTL).try_now().unwrap();
        assert_eq!(other.leader().unwrap().unwrap().token, leadership.token());
        let seen = world.run(observer.changed()).unwrap();
        assert_eq!(seen.unwrap().token, leadership.token());
        assert_eq!(other.depose().unwrap().unwrap().owner.0, 1);
        assert!(!leadership.is_leader());

        let once = Once::new(nodes[0], "payments of the bank", TTL);
        for _ in 0..2 {
            let outcome = once.run("a payment with a long name", |_| Ok::<_, ()>(7));
            assert_eq!(outcome.unwrap(), 7);
        }

        let pools = nodes.map(|node| ShardPool::new(node, "partitions of the bank", 6));
        let mut members = [0, 1].map(|at| pools[at].join(at as u64, TTL).unwrap());
        let gained = members
            .each_mut()
            .map(|own| own.rebalance().unwrap().gained.len());
        assert_eq!(gained, [3, 3]);
        members[0].keep_alive().unwrap();
        assert_eq!(pools[1].members().unwrap().len(), 2);
    }
}

#[test]
fn a_pool_whose_node_does_not_answer_is_not_called_empty() {
    let world = World::new(true);
    let pool = ShardPool::new(world.client(), "pool", 1);
    let mut member = world.run(pool.join_async(7, 100 * TTL)).unwrap();
    world.run(member.rebalance_async()).unwrap();
    assert_eq!(world.run(pool.members_async()), Ok(vec![OwnerId(7)]));
    let holder = world.run(pool.owner_async(0)).unwrap();
    assert_eq!(holder.unwrap().owner, OwnerId(7));
    world.network().cut_off = Some(CLIENT);
    let members = world.run(pool.members_async());
    assert_eq!(members, Err(AcquireError::Unanswered));
    let holder = world.run(pool.owner_async(0));
    assert_eq!(holder, Err(ValidateError::Unanswered));
}

#[test]
fn a_query_without_an_answer_fails() {
    let world = World::instant();
    let election = Election::new(&world.nodes[0], "z");
    let _leader = election.campaign(1, 100 * TTL).try_now().unwrap();
    let mut pool_member = ShardPool::new(&world.nodes[0], "pool", 1)
        .join(1, 100 * TTL)
        .unwrap();
    pool_member.rebalance().unwrap();
    let mut one = pin!(world.client().acquire("z", 2, TTL));
    let mut all = pin!(world.client().acquire_all(["z"], 2, TTL));
    assert!(poll(one.as_mut()).is_pending() && poll(all.as_mut()).is_pending());
    world.network().cut_off = Some(CLIENT);
    world.connect(STEP);
    // Node 1 is healthy, but does not coordinate.
    for (node, error) in [(CLIENT, "Unanswered"), (1, "NotServed")] {
        let locks: &LockManager = &world.nodes[node];
        let (election, pool) = (Election::new(locks, "z"), ShardPool::new(locks, "pool", 1));
        let errors = [
            format!("{:?}", locks.holder("z").unwrap_err()),
            format!("{:?}", locks.holders("z").unwrap_err()),
            format!("{:?}", election.leader().unwrap_err()),
            format!("{:?}", election.depose().unwrap_err()),
            format!("{:?}", world.run(election.observe().changed()).unwrap_err()),
            format!("{:?}", pool.owner(0).unwrap_err()),
            format!("{:?}", pool.members().unwrap_err()),
            format!("{:?}", world.run(pool.members_async()).unwrap_err()),
        ];
        assert!(
            errors.iter().all(|own| own.starts_with(error)),
            "{errors:?}"
        );
    }
    assert_eq!(one.holder(), Err(ValidateError::Unanswered));
    assert_eq!(all.holder(), Err(ValidateError::Unanswered));
}

#[test]
fn workers_with_one_number_on_two_coordinators_share_a_pool() {
    let world = World::instant();
    let join = |node: usize| ShardPool::new(&world.nodes[node], "pool", 5).join(1, TTL);
    let mut members = [CLIENT, 0].map(|node| join(node).unwrap());
    let gained = members
        .each_mut()
        .map(|own| own.rebalance().unwrap().gained.len());
    assert!(matches!(gained, [2, 3] | [3, 2]), "{gained:?}");
    assert!(matches!(join(CLIENT), Err(AcquireError::Held { .. })));
}

#[test]
fn of_two_transactions_with_one_owner_number_and_age_exactly_one_gives_way() {
    for rule in [Prevention::WaitDie, Prevention::WoundWait] {
        let world = World::with(false, |locks| locks.deadlock_prevention(rule));
        let [mut left, mut right] =
            [CLIENT, 0].map(|node| world.nodes[node].transaction(1, 100 * TTL).with_age(5));
        world.run(left.lock("k", Mode::Exclusive)).unwrap();
        world.run(right.lock("z", Mode::Exclusive)).unwrap();
        let mut ends = [(left, "z"), (right, "k")].map(|(mut own, key)| {
            let end = async move { own.lock(key, Mode::Exclusive).await.is_ok() };
            (Box::pin(end), None)
        });
        for _ in 0..100 {
            for (end, result) in ends.iter_mut().filter(|own| own.1.is_none()) {
                *result = world.run_for(5 * STEP, end.as_mut());
            }
        }
        let mut results = ends.map(|own| own.1);
        results.sort_unstable();
        assert_eq!(results, [Some(false), Some(true)], "{rule:?}");
    }
}

type Outcome = Result<u32, OnceError<()>>;

#[test]
fn an_operation_runs_on_one_of_two_clients_while_its_outcome_is_kept() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let [first, second] =
            [CLIENT, 0].map(|node| Once::new(&world.nodes[node], "pay", TTL).keep_for(20 * TTL));
        let run = |once: &Once<u32>, request: &str, outcome: u32| -> Outcome {
            let once = once.with_fingerprint(request);
            world.run(once.run_async("order 42", async |_| Ok(outcome)))
        };
        assert_eq!(run(&first, "100 EUR", 1), Ok(1));
        for server in [2, 1, 0] {
            world.relocate(2, server);
            world.pass(5 * TTL);
            assert_eq!(run(&second, "100 EUR", 2), Err(OnceError::AlreadyDone));
            assert_eq!(run(&second, "900 EUR", 2), Err(OnceError::KeyReused));
            assert_eq!(run(&first, "100 EUR", 3), Ok(1));
        }
        world.pass(6 * TTL);
        assert_eq!(run(&second, "900 EUR", 4), Ok(4));
    }
}

#[test]
fn a_client_that_waits_for_another_one_runs_only_if_that_fails() {
    for result in [Ok(1), Err(())] {
        let world = World::with(true, |locks| locks.deadlock_detection(16));
        let [first, second] = [CLIENT, 0].map(|node| Once::new(&world.nodes[node], "pay", TTL));
        let may_end = std::cell::Cell::new(false);
        let end = |_: &mut Context<'_>| {
            if may_end.get() {
                Poll::Ready(result)
            } else {
                Poll::Pending
            }
        };
        let mut running = pin!(first.run_async("a", async |_| std::future::poll_fn(end).await));
        assert!(world.run_for(20 * STEP, running.as_mut()).is_none());
        let mut waiting = pin!(second.run_async("a", async |_| Ok(2)));
        assert!(world.run_for(20 * STEP, waiting.as_mut()).is_none());
        may_end.set(true);
        assert_eq!(world.run(running), result.map_err(OnceError::Failed));
        let expected: Outcome = result.map_or(Ok(2), |_| Err(OnceError::AlreadyDone));
        assert_eq!(world.run(waiting), expected);
    }
}

#[test]
fn an_operation_stays_done_when_its_slot_moves_between_nodes_that_do_not_coordinate() {
    let [from, to] = [(); 2].map(|()| Node::new("bank", Routing::Hashed { slots: 64 }).unwrap());
    from.open(0..32, 1).unwrap();
    let run = |node: &Node, key: u32| -> Outcome {
        Once::new(node, "pay", 100 * TTL).run(&key.to_string(), |_| Ok(key))
    };
    let done: Vec<_> = (0..100).filter(|&key| run(&from, key).is_ok()).collect();
    assert!(done.len() > 35, "about half of the keys are served");
    from.freeze(0..32).unwrap();
    to.import(&from.export(0..32, 2).unwrap(), 2).unwrap();
    assert!(
        done.iter()
            .all(|&key| run(&to, key) == Err(OnceError::AlreadyDone))
    );
}

/// The turn of the operation takes the last slot, so its mark has none.
#[test]
fn an_operation_does_not_run_again_in_a_full_shard() {
    let node = Node::builder("bank", Routing::Hashed { slots: 1 });
    let node = node.max_leases_per_shard(1).build().unwrap();
    node.open(0..1, 1).unwrap();
    let [first, second] = [(); 2].map(|()| Once::new(&node, "pay", TTL));
    assert_eq!(first.run("a", |_| Ok::<_, ()>(1)), Ok(1));
    assert!(poll(pin!(second.run_async("a", async |_| Ok::<_, ()>(2)))).is_pending());
}

#[test]
fn the_heartbeat_of_a_member_that_is_cut_off_gives_up_after_a_third_of_its_ttl() {
    let world = World::new(true);
    let pool = ShardPool::new(world.client(), "pool", 1);
    let member = world.run(pool.join_async(7, TTL)).unwrap();
    world.network().cut_off = Some(CLIENT);
    let failed = world.run_for(TTL / 3 + 5 * STEP, pin!(member.keep_alive_async()));
    assert_eq!(failed, Some(Err(tenure::SessionError::Unanswered)));
    world.network().cut_off = None;
    world.run(member.keep_alive_async()).unwrap();
}

#[test]
fn the_values_of_recipes_reach_another_node_through_moves_and_failovers() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let [own, other] = [world.client(), &world.nodes[0]];
        let campaign = Election::new(own, "z").campaign(1, TTL).value("first");
        let leadership = world.run(campaign.auto_renew(100 * TTL)).unwrap();
        let mut observer = Election::new(other, "z").observe();
        let leader = world.run(observer.try_async()).unwrap().unwrap();
        assert_eq!(leader.value, Some("first".into()));
        let pool = |node| ShardPool::new(node, "pool", 1);
        let member = world.run(pool(own).value("first").join_async(7, 100 * TTL));
        let member = member.unwrap();
        let pay = |node, key: &str, receipt: u32| -> Outcome {
            let once = Once::new(node, "pay", TTL).share_outcomes();
            world.run(once.run_async(key, async |_| Ok(receipt)))
        };
        let mut last = "first";
        for (server, value) in [(1, "second"), (0, "third"), (2, "fourth")] {
            assert_eq!(pay(own, value, 1), Ok(1));
            let mut changed = pin!(observer.changed());
            assert!(world.run_for(10 * STEP, changed.as_mut()).is_none());
            world.relocate(2, server);
            assert!(world.run_for(2 * TTL, changed.as_mut()).is_none());
            assert_eq!(pay(other, value, 2), Ok(1));
            let members = world.run(pool(other).members_with_values_async());
            assert_eq!(members, Ok(vec![(OwnerId(7), Some(last.into()))]));
            world.run(member.set_value_async(value)).unwrap();
            world.run(leadership.set_value_async(value)).unwrap();
            let leader = world.run_for(10 * STEP, changed).unwrap().unwrap();
            assert_eq!(leader.unwrap().value, Some(value.into()));
            last = value;
        }
    }
}
