//! A holder learns of a loss at its deadline, however it asks, and of no false one (I1, I8).

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::Mode::Exclusive;
use tenure::node::{Node, Routing};
use tenure::recipes::{Election, ShardPool};
use tenure::{Loss, Lost, ManualClock, Timestamp};
use tenure_test_support::setup::{SECOND, on};

use crate::coordinator::world::{CLIENT, STEP, TTL, World};

fn cut_off(world: &World) {
    world.network().cut_off = Some(CLIENT);
}

fn pass_until(world: &Arc<World>, time: Timestamp) {
    while world.client().now() < time {
        world.pass(STEP);
    }
}

/// Calls the `check` with a function that makes a new `Lost`, and with its deadline: once for each
/// kind of guard of a client that is cut off.
fn for_each_guard(check: impl Fn(&Arc<World>, &dyn Fn() -> Lost, Timestamp, &str)) {
    for kind in ["lease", "token", "set", "leader", "session", "member"] {
        let world = &World::new(true);
        let client = world.client();
        let lease = world.run(client.acquire("a", 1, TTL)).unwrap().into_owned();
        let set = world.run(client.acquire_all(["b", "k"], 2, TTL)).unwrap();
        let leader = world.run(Election::new(client, "c").campaign(3, TTL));
        let leader = leader.unwrap();
        let session = client.session(4, TTL).unwrap();
        let _of_session = world.run(session.acquire("d")).unwrap();
        let pool = ShardPool::new(client, "pool", 1);
        let member = world.run(pool.join_async(5, TTL)).unwrap();
        let of_member = world.run(member.keep_alive_async()).unwrap();
        cut_off(world);
        match kind {
            "lease" => check(world, &|| lease.lost(), lease.deadline(), kind),
            "token" => {
                let lost = || client.lost("a", lease.token());
                check(world, &lost, lease.deadline(), kind);
            }
            "set" => check(world, &|| set.lost(), set.deadline(), kind),
            "leader" => check(world, &|| leader.lost(), leader.deadline(), kind),
            "session" => check(world, &|| session.lost(), session.deadline(), kind),
            _ => check(world, &|| member.lost(), of_member, kind),
        }
    }
}

#[test]
fn a_holder_that_polls_learns_of_its_loss_at_the_deadline() {
    for_each_guard(|world, lost, deadline, kind| {
        while world.client().now() < deadline {
            assert_eq!(lost().now(), None, "{kind}");
            world.pass(STEP);
        }
        assert!(lost().now().is_some(), "{kind}");
    });
}

#[test]
fn a_first_watch_after_the_deadline_resolves_at_once() {
    for_each_guard(|world, lost, deadline, kind| {
        pass_until(world, deadline);
        assert!(lost().now().is_some(), "{kind}");
    });
}

#[test]
fn a_caller_that_polls_by_token_learns_of_a_release_on_another_node() {
    let world = World::new(true);
    let lease = world.run(world.nodes[0].acquire("k", 1, TTL)).unwrap();
    let token = lease.token();
    let poll = || {
        world.pass(STEP);
        world.client().lost("k", token).now()
    };
    assert_eq!([poll(), poll()], [None; 2]);
    world.run(lease.release_async()).unwrap();
    assert_eq!(poll(), Some(Loss::Released));
}

#[test]
fn a_caller_that_polls_by_token_learns_that_it_gets_no_answer() {
    let world = World::new(true);
    let lease = world.run(world.nodes[0].acquire("k", 1, TTL)).unwrap();
    cut_off(&world);
    let mut polls = (0..TTL.as_nanos() / STEP.as_nanos()).map(|_| {
        world.pass(STEP);
        world.client().lost("k", lease.token()).now()
    });
    assert_eq!(polls.find_map(|loss| loss), Some(Loss::Unwatched));
}

#[test]
fn a_watch_by_token_invents_no_cause_for_a_lease_that_is_over() {
    let world = World::new(false);
    let lease = world.run(world.client().acquire("k", 1, TTL)).unwrap();
    let token = lease.token();
    world.run(lease.release_async()).unwrap();
    for node in [world.client(), &world.nodes[1]] {
        assert_ne!(world.run(node.lost("k", token)), Loss::Revoked);
    }
}

#[test]
fn a_watch_by_token_calls_no_lease_expired_that_may_have_been_renewed() {
    let world = World::new(true);
    let request = world.nodes[0].acquire("k", 1, 10 * TTL);
    let lease = world.run(request.auto_renew(100 * TTL)).unwrap();
    let lost = world.client().lost("k", lease.token());
    // An outage at the end of the first TTL.
    world.pass(8 * TTL);
    cut_off(&world);
    world.pass(3 * TTL);
    assert_eq!(lost.now(), None);
    assert_eq!(world.run(lost), Loss::Unwatched);
}

/// Makes a blocking check on a client that is cut off, and stops the clock at the deadline.
fn check_until<T: Send>(
    world: &Arc<World>,
    deadline: Timestamp,
    check: impl FnOnce() -> T + Send,
) -> T {
    cut_off(world);
    let (start, mut is_late) = (Instant::now(), false);
    let answer = world.block(check, || {
        is_late = start.elapsed() > 20 * SECOND;
        let has_asked = !world.network().messages.is_empty();
        if is_late || has_asked && world.client().now() < deadline {
            world.tick();
        }
    });
    assert!(!is_late, "it has blocked beyond the deadline");
    answer
}

#[test]
fn a_leader_that_is_cut_off_is_no_leader_at_its_deadline() {
    let world = World::new(true);
    let campaign = Election::new(world.client(), "k").campaign(1, TTL);
    let leader = world.run(campaign).unwrap();
    assert!(!check_until(&world, leader.deadline(), || leader.is_leader()));
}

#[test]
fn a_member_that_is_cut_off_is_not_live_at_its_deadline() {
    let world = World::new(true);
    let pool = ShardPool::new(world.client(), "pool", 1);
    let member = world.run(pool.join_async(1, TTL)).unwrap();
    let deadline = world.run(member.keep_alive_async()).unwrap();
    assert!(!check_until(&world, deadline, || member.is_live()));
}

#[test]
fn the_remaining_time_does_not_count_the_wait_for_an_answer() {
    let world = World::new(true);
    let lease = world.run(world.client().acquire("k", 1, TTL)).unwrap();
    let mut is_delayed = false;
    let remaining = world.block(
        || lease.remaining(),
        || {
            if !is_delayed && !world.network().messages.is_empty() {
                (0..100).for_each(|_| world.tick());
                is_delayed = true;
            }
            if is_delayed {
                world.settle();
            }
        },
    );
    let left = lease
        .deadline()
        .saturating_duration_since(world.client().now());
    assert_eq!(remaining, left);
}

#[test]
fn a_session_follows_the_term_of_its_leases_and_is_lost_with_it() {
    let clock = ManualClock::new();
    let builder = || Node::builder("bank", Routing::Hashed { slots: 1 }).locks(on(&clock));
    let server = builder().with_term().build().unwrap();
    server.open(0..1, 1).unwrap();
    let client = builder().coordinating().build().unwrap();
    let receiver = server.clone();
    client.forward_with(SECOND, move |call| {
        if let Some(answer) = receiver.receive(call.bytes()).unwrap() {
            call.answer(&answer).unwrap();
        }
    });
    let extend_term = || server.extend_term(server.now().saturating_add(9 * SECOND));
    let step = || {
        clock.advance(SECOND);
        client.advance();
    };
    extend_term();
    let session = client.session(1, 60 * SECOND).unwrap();
    let _lease = session.try_acquire("k").unwrap();
    let lost = session.lost();
    for _ in 0..20 {
        extend_term();
        step();
        assert!(session.deadline() > client.now() && lost.now().is_none());
    }
    client.forward_with(SECOND, drop);
    (0..9).for_each(|_| step());
    assert!(!session.is_live() && lost.now().is_some());
}

#[test]
fn a_range_gives_no_token_after_its_deadline() {
    let world = World::new(true);
    let space = world.client().space("rows");
    let mut scan = world.client().transaction(1, TTL);
    let token = world.run(scan.lock_byte_range(&space, "j".."m", Exclusive));
    assert_eq!(scan.token_at(&space, "k"), token.ok());
    world.pass(TTL);
    assert_eq!(scan.token_at(&space, "k"), None);
}

#[test]
fn workers_that_send_heartbeats_are_not_lost_in_an_outage() {
    let world = World::new(true);
    let ttl = 10 * TTL;
    let pool = ShardPool::new(world.client(), "pool", 1);
    let member = world.run(pool.join_async(1, ttl)).unwrap();
    let lost = member.lost();
    world.pass(8 * TTL);
    world.run(member.keep_alive_async()).unwrap();
    cut_off(&world);
    world.pass(3 * TTL);
    world.network().cut_off = None;
    world.run(member.keep_alive_async()).unwrap();
    assert_eq!(lost.now(), None);
}

#[test]
fn the_deadline_of_a_transaction_promises_only_what_is_durable() {
    // A client, and a leader that does not coordinate.
    for node in [CLIENT, 1] {
        let world = World::new(true);
        let node = &world.nodes[node];
        let mut transaction = node.transaction(1, TTL);
        let lock = world.run_without_commits(transaction.lock("k", Exclusive));
        lock.unwrap();
        assert!(transaction.deadline().unwrap() <= node.now());
        world.run(transaction.prepare_async()).unwrap();
        assert!(transaction.deadline().unwrap() > node.now().saturating_add(TTL / 2));
    }
}

#[test]
fn a_transaction_without_a_journal_has_a_deadline_from_its_grant_on() {
    let world = World::new(false);
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock("k", Exclusive)).unwrap();
    assert!(transaction.deadline().unwrap() > world.client().now());
}

/// A world in which the clock of node 2 is 1 % fast.
struct Skewed {
    world: Arc<World>,
    fast: ManualClock,
}

impl Skewed {
    fn new(has_journals: bool) -> Self {
        let (fast, next) = (ManualClock::new(), Cell::new(0));
        let world = World::with(has_journals, |locks| match next.replace(next.get() + 1) {
            2 => locks.clock(fast.clone()),
            _ => locks,
        });
        Self { world, fast }
    }

    /// Passes the time until just before the deadline. Node 2 must still have a lock then.
    #[track_caller]
    fn assert_held_until(&self, deadline: Timestamp) {
        while self.world.client().now().saturating_add(STEP) < deadline {
            self.fast.advance(STEP + STEP / 100);
            self.world.pass(STEP);
        }
        assert_eq!(self.world.nodes[2].iter().count(), 1);
    }
}

const LONG_TTL: Duration = Duration::from_secs(50);

#[test]
fn a_coordinators_deadline_allows_for_a_fast_member() {
    for kind in ["lease", "token", "session", "transaction"] {
        let skewed = Skewed::new(false);
        let (world, client) = (&skewed.world, skewed.world.client());
        let session = client.session(1, LONG_TTL).unwrap();
        let mut transaction = client.transaction(2, LONG_TTL);
        let deadline = match kind {
            "session" => {
                world.run(session.acquire("s")).unwrap().detach();
                session.deadline()
            }
            "transaction" => {
                world.run(transaction.lock("s", Exclusive)).unwrap();
                transaction.deadline().unwrap()
            }
            _ => {
                let lease = world.run(client.acquire("s", 3, LONG_TTL)).unwrap();
                let (own, token) = (lease.deadline(), lease.detach());
                let holder = world.run(client.validate_async("s", token)).unwrap();
                if kind == "lease" {
                    own
                } else {
                    holder.deadline
                }
            }
        };
        skewed.assert_held_until(deadline);
    }
}

#[test]
fn a_durable_deadline_allows_for_a_fast_successor() {
    let skewed = Skewed::new(true);
    let world = &skewed.world;
    let lease = world.nodes[1].try_acquire("k", 1, LONG_TTL).unwrap();
    let durable = lease.durable();
    world.commit();
    world.network().cut_off = Some(1);
    world.relocate(1, 2);
    skewed.assert_held_until(durable.now().unwrap().unwrap());
}
