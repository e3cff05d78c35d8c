//! A coordinator and two servers, in simulated time.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tenure::node::{Forwarded, Node, NodeBuilder};
use tenure::{AcquireError, Lease, Loss, Mode, Prevention, Transaction};
use tenure_test_support::setup::{SECOND, hold, move_shard};
use tenure_test_support::task::Task;

use super::logs::leader_on;
use super::observer::Observer;
use super::world::{NOTHING, TTL, World};

const LOST: &str = "tenure_client_lost_locks_total";
const FAILURES: &str = "tenure_client_failures_total";

struct Bank {
    world: World,
    client: Node,
    of_client: Observer,
    servers: [Node; 2],
    of_servers: [Observer; 2],
    /// One key of each server.
    keys: [u64; 2],
    calls: Arc<Mutex<Vec<Forwarded>>>,
    is_cut_off: AtomicBool,
    /// So many further calls go to the wrong server.
    misroutes: AtomicUsize,
}

impl Bank {
    fn new(name: &str) -> Self {
        Self::with(name, |server| server)
    }

    fn with(name: &str, options: fn(NodeBuilder) -> NodeBuilder) -> Self {
        let mut world = World::default();
        let (client, of_client) = world.node_with(name, NodeBuilder::coordinating);
        let [(a, of_a), (b, of_b)] =
            ["a", "b"].map(|server| world.node_with(&format!("{name}-{server}"), options));
        a.open(0..8, 1).unwrap();
        b.open(8..16, 1).unwrap();
        let calls = Arc::<Mutex<Vec<_>>>::default();
        let sent = Arc::clone(&calls);
        client.forward_with(2 * SECOND, move |call| sent.lock().unwrap().push(call));
        let key_of = |server: &Node| {
            (0..99_u64)
                .find(|&key| server.route(key).is_some())
                .unwrap()
        };
        Self {
            keys: [key_of(&a), key_of(&b)],
            world,
            client,
            of_client,
            servers: [a, b],
            of_servers: [of_a, of_b],
            calls,
            is_cut_off: AtomicBool::new(false),
            misroutes: AtomicUsize::new(0),
        }
    }

    fn carry(&self) {
        let calls = std::mem::take(&mut *self.calls.lock().unwrap());
        if self.is_cut_off.load(Ordering::SeqCst) {
            return;
        }
        for call in calls {
            let fewer = |left: usize| left.checked_sub(1);
            let is_wrong = (self.misroutes).try_update(Ordering::SeqCst, Ordering::SeqCst, fewer);
            let is_second = call.span().as_slots().unwrap().start >= 8;
            let server = &self.servers[usize::from(is_second != is_wrong.is_ok())];
            let bytes = call.bytes().to_vec();
            let answer = move |answer: Vec<u8>| _ = call.answer(&answer);
            server.receive_with(&bytes, answer).unwrap();
        }
    }

    fn pass(&self, millis: u64) {
        self.world.pass_with(millis, || self.carry());
    }

    #[track_caller]
    fn run<F: Future>(&self, future: F) -> F::Output {
        let mut task = Task::new(future);
        for _ in 0..10_000 {
            if let Some(output) = task.poll() {
                return output;
            }
            self.pass(10);
        }
        panic!("it still waits");
    }

    /// With a TTL of three seconds.
    fn lease(&self) -> Lease<'_> {
        let lease = self.client.acquire(self.keys[0], 1, 3 * SECOND);
        self.run(lease).unwrap()
    }

    fn transaction(&self, owner: u64, key: u64) -> Transaction<'_> {
        let mut transaction = self.client.transaction(owner, TTL);
        self.run(transaction.lock(key, Mode::Exclusive)).unwrap();
        transaction
    }
}

#[test]
fn calls_without_a_fault_count_no_retry_no_failure_and_no_loss() {
    let bank = Bank::new("calm");
    let lease = bank.lease();
    let refused = bank.client.acquire(bank.keys[0], 2, TTL).try_async();
    assert!(bank.run(refused).is_err());
    bank.run(lease.release_async()).unwrap();
    drop(bank.lease());
    bank.run(bank.transaction(1, bank.keys[1]).commit_async())
        .unwrap();
    drop(bank.transaction(1, bank.keys[1]));
    let session = bank.client.session(1, TTL).unwrap();
    let in_session = bank.run(session.acquire(bank.keys[1])).unwrap();
    bank.run(session.close_async()).unwrap();
    drop(in_session);

    // A long wait, which is repeated only to keep its place.
    hold(&bank.servers[0], bank.keys[0], 9, 20 * SECOND);
    let mut waiter = Task::pending(bank.client.acquire(bank.keys[0], 1, TTL));
    for _ in 0..1_000 {
        bank.pass(10);
        assert!(waiter.poll().is_none());
    }
    assert_eq!(bank.of_servers[0].get("tenure_node_pending_requests"), 1);
    drop(waiter);
    bank.pass(7_000);
    assert_eq!(bank.of_servers[0].get("tenure_node_pending_requests"), 0);
    assert_eq!(bank.of_client.nonzero(""), NOTHING);
    assert_eq!(bank.of_client.events(""), NOTHING);
}

#[test]
fn a_silent_server_counts_retries_and_then_one_failure() {
    let bank = Bank::new("silent");
    bank.is_cut_off.store(true, Ordering::SeqCst);
    let failed = bank.run(bank.client.acquire(bank.keys[0], 1, TTL).try_async());
    assert_eq!(failed.unwrap_err(), AcquireError::Unanswered);
    assert_eq!(
        bank.of_client.nonzero(FAILURES),
        [format!("{FAILURES} error=unanswered 1")]
    );
    assert!(
        bank.of_client
            .get("tenure_client_retries_total cause=unanswered")
            > 1
    );
    assert_eq!(
        bank.of_client
            .get("tenure_client_retries_total cause=turned_away"),
        0
    );
    assert_eq!(
        bank.of_client.events("request f"),
        ["request failed error=unanswered"]
    );
    bank.pass(1_000);
    assert_eq!(bank.of_client.nonzero(LOST), NOTHING);
}

#[test]
fn a_request_at_the_wrong_server_counts_one_retry() {
    let bank = Bank::new("misrouted");
    bank.misroutes.store(1, Ordering::SeqCst);
    let _lease = bank.lease();
    assert_eq!(
        bank.of_client.nonzero(""),
        ["tenure_client_retries_total cause=turned_away 1"]
    );
}

#[test]
fn a_call_without_a_network_and_a_wait_beyond_its_limit_are_failures() {
    let mut world = World::default();
    let (node, observer) = world.node_with("alone", |node| node.coordinating().max_wait(SECOND));
    assert_eq!(
        node.try_acquire("alice", 1, TTL).unwrap_err(),
        AcquireError::NotForwarding
    );
    assert_eq!(
        observer.get("tenure_client_failures_total error=not_forwarding"),
        1
    );
    node.open(0..16, 1).unwrap();
    let _lease = node.try_acquire("alice", 1, TTL).unwrap();
    let mut waiter = Task::pending(node.acquire("alice", 2, TTL));
    world.pass(1_100);
    assert_eq!(waiter.poll().unwrap().unwrap_err(), AcquireError::TimedOut);
    assert_eq!(
        observer.get("tenure_client_failures_total error=timed_out"),
        1
    );
}

#[test]
fn an_overload_counts_on_the_server_and_on_its_client() {
    let bank = Bank::with("overload", |server| server.max_pending_requests(1));
    hold(&bank.servers[0], bank.keys[0], 9, TTL);
    let _waiter = Task::pending(bank.client.acquire(bank.keys[0], 1, TTL));
    bank.pass(1_100);
    let refused = bank.run(bank.client.acquire(bank.keys[0], 2, TTL));
    assert_eq!(refused.unwrap_err(), AcquireError::Overloaded);
    assert_eq!(
        bank.of_client.nonzero(FAILURES),
        [format!("{FAILURES} error=overloaded 1")]
    );
    let at_limit = [
        "tenure_node_pending_requests 1",
        "tenure_node_refusals_total kind=refused 1",
        "tenure_node_shards state=open 1",
    ];
    assert_eq!(bank.of_servers[0].nonzero(""), at_limit);
    assert_eq!(
        bank.of_servers[0].events("request"),
        ["request refused kind=refused"]
    );
    assert_eq!(bank.of_servers[1].nonzero(""), at_limit[2..]);
}

#[test]
fn a_deadlock_across_nodes_counts_once_on_the_node_of_the_victims_key() {
    let bank = Bank::new("deadlock");
    let [first, second] = bank.keys;
    let (mut one, mut other) = (bank.transaction(1, first), bank.transaction(2, second));
    let mut waits = [
        Task::pending(other.lock(first, Mode::Exclusive)),
        Task::pending(one.lock(second, Mode::Exclusive)),
    ];
    let (at, answer) = bank.run(std::future::poll_fn(|_| {
        let ended = (0..2).find_map(|at| Some((at, waits[at].poll()?)));
        ended.map_or(std::task::Poll::Pending, std::task::Poll::Ready)
    }));
    let Err(AcquireError::Deadlock { cycle, .. }) = answer else {
        panic!("{answer:?}")
    };
    bank.pass(100);
    assert_eq!(
        bank.of_client.nonzero(""),
        [format!("{FAILURES} error=deadlock 1")]
    );
    assert_eq!(bank.of_servers[at].get("tenure_node_deadlocks_total"), 1);
    assert_eq!(
        bank.of_servers[1 - at].get("tenure_node_deadlocks_total"),
        0
    );
    assert_eq!(
        bank.of_servers[at].events("deadlock"),
        [format!("deadlock cycle={cycle}")]
    );
}

#[test]
fn a_deadlock_of_local_guards_has_the_label_of_their_node() {
    let (node, observer) = World::default().node("local-deadlock");
    node.open(0..16, 1).unwrap();
    let (mut one, mut other) = (node.transaction(1, TTL), node.transaction(2, TTL));
    one.lock("alice", Mode::Exclusive).wait().unwrap();
    other.lock("bob", Mode::Exclusive).wait().unwrap();
    let _waits = Task::pending(one.lock("bob", Mode::Exclusive));
    let _closes = Task::new(other.lock("alice", Mode::Exclusive)).poll();
    assert_eq!(observer.get("tenure_node_deadlocks_total"), 1);
    assert_eq!(observer.events("deadlock").len(), 1);
}

#[test]
fn a_lease_that_expires_behind_a_partition_is_lost_once() {
    let bank = Bank::new("expired");
    let lease = bank
        .client
        .acquire(bank.keys[0], 7, 3 * SECOND)
        .auto_renew(TTL);
    let lease = bank.run(lease).unwrap();
    bank.is_cut_off.store(true, Ordering::SeqCst);
    assert_eq!(bank.run(lease.lost()), Loss::Expired);
    assert!(
        bank.of_client
            .get("tenure_client_failures_total error=unanswered")
            > 0
    );
    let (key, token) = (bank.client.key(bank.keys[0]), lease.token());
    bank.is_cut_off.store(false, Ordering::SeqCst);
    drop(lease);
    bank.pass(2_000);
    assert_eq!(
        bank.of_client.nonzero(LOST),
        [format!("{LOST} cause=expired 1")]
    );
    let event = format!("lock lost cause=expired owner=7 key={key} token={token}");
    assert_eq!(bank.of_client.events("lock"), [event]);
}

#[test]
fn each_other_loss_has_its_cause() {
    let bank = Bank::new("causes");
    let (server, key) = (&bank.servers[0], bank.keys[0]);
    let mut expected = vec![];
    let mut has_lost = |cause: &str| {
        bank.pass(100);
        expected.push(format!("{LOST} cause={cause} 1"));
        expected.sort();
        assert_eq!(bank.of_client.nonzero(LOST), expected);
    };

    let mut transaction = bank.transaction(1, key);
    server.revoke(key).unwrap();
    assert!(bank.run(transaction.prepare_async()).is_err());
    assert!(bank.run(transaction.commit_async()).is_err());
    has_lost("revoked");

    let lease = bank.lease();
    bank.pass(4_000);
    drop(lease);
    has_lost("found_at_release");

    let lease = bank
        .client
        .acquire(key, 1, 3 * SECOND)
        .auto_renew(5 * SECOND);
    let lease = bank.run(lease).unwrap();
    bank.pass(9_000);
    drop(lease);
    has_lost("max_hold");

    let session = bank.client.session(1, SECOND).unwrap();
    let lease = bank.run(session.acquire(key)).unwrap();
    bank.pass(2_000);
    drop(lease);
    drop(session);
    has_lost("session_over");
}

#[test]
fn a_move_loses_no_lock_and_neither_does_a_watch_of_anothers_lease() {
    let bank = Bank::new("no-loss");
    let [a, b] = &bank.servers;
    let lease = bank.lease();
    move_shard(a, b, 0..8, 2);
    move_shard(b, a, 0..8, 3);
    bank.run(lease.release_async()).unwrap();
    let token = hold(a, bank.keys[0], 9, SECOND);
    assert_eq!(
        bank.run(bank.client.lost(bank.keys[0], token)),
        Loss::Expired
    );
    assert_eq!(bank.of_client.nonzero(LOST), NOTHING);
}

#[test]
fn a_stalled_journal_defers_calls_from_twice_the_limit_on() {
    let mut world = World::default();
    let options = |node: NodeBuilder| node.coordinating().max_pending_requests(1);
    let (node, observer) = world.node_with("deferred", options);
    let _replica = leader_on(&node);
    let mut transactions = [1, 2, 3].map(|owner| node.transaction(owner, TTL));
    for (key, transaction) in (0_u64..).zip(&mut transactions) {
        Task::new(transaction.lock(key, Mode::Exclusive)).granted();
    }
    let [first, second, third] = &mut transactions;
    let _pending = [first, second].map(|own| Task::pending(own.prepare_async()));
    assert_eq!(observer.nonzero("tenure_node_refusals"), NOTHING);
    let _deferred = Task::pending(third.prepare_async());
    world.pass(2_100);
    assert!(observer.get("tenure_node_refusals_total kind=deferred") > 0);
    assert_eq!(observer.get("tenure_node_refusals_total kind=refused"), 0);
    assert_eq!(
        observer.events("request ref")[0],
        "request refused kind=deferred"
    );
    assert_eq!(observer.get("tenure_node_pending_requests"), 2);
    assert_eq!(observer.get("tenure_node_commit_lag_seconds"), 2);
}

#[test]
fn a_wounded_transaction_counts_as_aborted_and_one_that_ends_itself_does_not() {
    let mut world = World::default();
    let locks = world.locks().deadlock_prevention(Prevention::WoundWait);
    let (node, observer) = world.node_with("wound", |node| node.locks(locks).coordinating());
    node.open(0..16, 1).unwrap();
    let mut older = node.transaction(1, TTL).with_age(1);
    let mut younger = node.transaction(2, TTL).with_age(2);
    Task::new(younger.lock("alice", Mode::Exclusive)).granted();
    let mut wounds = Task::new(older.lock("alice", Mode::Exclusive));
    let _ = wounds.poll();
    assert!(younger.keep_alive().is_err());
    drop(wounds);
    drop((older, younger));
    assert_eq!(observer.nonzero(LOST), [format!("{LOST} cause=aborted 1")]);
}

#[test]
fn an_operators_end_counts_once_as_revoked_whichever_call_finds_it() {
    for call in ["commit", "prepare", "keep_alive", "lock", "unlock"] {
        let bank = Bank::new(&format!("ended-{call}"));
        let [key, other] = bank.keys;
        let mut transaction = bank.transaction(7, key);
        let token = transaction.token(key).unwrap();
        if call == "commit" {
            bank.run(transaction.prepare_async()).unwrap();
        }
        let ended = bank.run(bank.client.inspect().force_end(transaction.id()));
        assert_eq!(ended.locks, 1);
        assert!(match call {
            "prepare" => bank.run(transaction.prepare_async()).is_err(),
            "keep_alive" => bank.run(transaction.keep_alive_async()).is_err(),
            "lock" => bank.run(transaction.lock(other, Mode::Shared)).is_err(),
            "unlock" => bank.run(transaction.unlock_async(key)).is_err(),
            _ => true,
        });
        assert!(bank.run(transaction.commit_async()).is_err());
        bank.pass(100);
        let counted = [format!("{LOST} cause=revoked 1")];
        assert_eq!(bank.of_client.nonzero(LOST), counted, "{call}");
        let event = format!("lock lost cause=revoked owner=7 key={key} token={token}");
        assert_eq!(bank.of_client.events("lock"), [event]);
    }
}
