//! An entry has what has changed, whatever else its keys, holders and shards have.

use std::sync::mpsc::{self, Receiver};

use tenure::node::Forwarded;
use tenure::{Mode, Transaction};
use tenure_test_support::task::Task;

use super::*;

const IX: Mode = Mode::IntentionExclusive;
/// After this time, a grant is logged although no caller waits for that.
const DEFERRAL: Duration = Duration::from_millis(100);

/// A coordinator of the keys of log 0.
struct Client {
    node: Node,
    calls: Receiver<Forwarded>,
}

impl Client {
    fn of(logs: &Logs) -> Self {
        let node = Node::builder("test", Routing::Ranges).locks(on(&logs.clock));
        let node = node.coordinating().build().unwrap();
        let (transport, calls) = mpsc::channel();
        node.forward_with(HOUR, move |call| _ = transport.send(call));
        Self { node, calls }
    }

    fn begin(&self, owner: u64) -> Transaction<'_> {
        self.node.transaction(owner, HOUR)
    }

    /// Takes its calls to the leader, and commits nothing. False if there was none.
    fn deliver(&self, logs: &Logs, is_answered: bool) -> bool {
        let leader = logs.node(logs.servers(KEY)[0]);
        let calls: Vec<_> = self.calls.try_iter().collect();
        let has_calls = !calls.is_empty();
        for call in calls {
            let bytes = call.bytes().to_vec();
            let reply = move |answer: Vec<u8>| {
                if is_answered {
                    call.answer(&answer).unwrap();
                }
            };
            leader.receive_with(&bytes, reply).unwrap();
        }
        has_calls
    }

    /// Delivers and commits until the call has ended. Time passes only for a retry.
    fn run<F: Future>(&self, logs: &mut Logs, call: F) -> F::Output {
        self.finish(logs, Task::new(call))
    }

    fn finish<F: Future>(&self, logs: &mut Logs, mut task: Task<F>) -> F::Output {
        loop {
            if let Some(output) = task.poll() {
                return output;
            }
            if !self.deliver(logs, true) {
                logs.clock.advance(SECOND / 10);
                self.node.advance();
            }
            logs.settle();
        }
    }

    /// The bytes that a heartbeat logs, half a TTL from now.
    fn later_heartbeat(&self, logs: &mut Logs, transaction: &Transaction<'_>) -> usize {
        logs.clock.advance(HOUR / 2);
        logs.bytes_of(|logs| _ = self.run(logs, transaction.keep_alive_async()).unwrap())
    }
}

impl Logs {
    /// Commits all changes of the work, and returns the bytes of their entries.
    fn bytes_of(&mut self, work: impl FnOnce(&mut Self)) -> usize {
        let before = self.entries[0].len();
        work(self);
        self.pass(DEFERRAL);
        self.entries[0][before..].iter().map(Vec::len).sum()
    }

    /// The next leader has the same leases on [`KEY`].
    #[track_caller]
    fn assert_replicated(&mut self) {
        self.settle();
        let holders = self.node(0).local_holders(KEY).unwrap();
        self.restart_from_snapshot(1);
        self.elect(1);
        assert_eq!(self.node(1).local_holders(KEY).unwrap(), holders);
    }
}

/// Compares the bytes of the scenario beside few holders of [`KEY`], and beside many.
#[track_caller]
fn assert_independent_of_others(scenario: impl Fn(&mut Logs, &Client)) {
    let [few, some, many] = [20, 100, 400].map(|others| {
        let mut logs = Logs::new();
        let client = Client::of(&logs);
        for owner in 0..others {
            let mut other = client.begin(10 + owner);
            client.run(&mut logs, other.lock(KEY, IX)).unwrap();
            let _ = other.detach();
        }
        logs.pass(DEFERRAL);
        let bytes = logs.bytes_of(|logs| scenario(logs, &client));
        logs.assert_replicated();
        bytes
    });
    assert!(some < few + 80 && many < few + 80, "{few}, {some}, {many}");
}

#[test]
fn a_transaction_logs_no_other_holder_of_its_table() {
    for ending in ["commit", "abort", "rollback"] {
        assert_independent_of_others(|logs, client| {
            let mut transaction = client.begin(1);
            client.run(logs, transaction.lock(KEY, IX)).unwrap();
            logs.clock.advance(SECOND / 100);
            client.run(logs, transaction.keep_alive_async()).unwrap();
            match ending {
                "commit" => client.run(logs, transaction.commit_async()).unwrap(),
                "abort" => drop(transaction),
                _ => assert_eq!(client.run(logs, transaction.unlock_async(KEY)), Ok(true)),
            }
            client.deliver(logs, true);
            let holders = logs.node(0).local_holders(KEY).unwrap();
            assert!(holders.iter().all(|holder| holder.owner != 1.into()));
        });
    }
}

#[test]
fn a_guard_with_options_logs_no_other_holder_of_its_key() {
    assert_independent_of_others(|logs, _| {
        let node = logs.node(0);
        let request = |owner: u64| node.acquire(KEY, owner, HOUR).mode(IX).lock_delay(SECOND);
        let lease = request(1).wait().unwrap();
        logs.settle();
        drop(lease);
        let _ = request(2).wait().unwrap().detach();
    });
}

#[test]
fn a_heartbeat_logs_no_lock_and_prolongs_all() {
    let [one, many] = [1, 1000].map(|count| {
        let mut logs = Logs::new();
        let client = Client::of(&logs);
        let mut transaction = client.begin(1);
        let keys = (0..count).map(|key| (format!("{KEY}/{key}"), Mode::Shared));
        client.run(&mut logs, transaction.lock_all(keys)).unwrap();
        logs.pass(DEFERRAL);
        let bytes = client.later_heartbeat(&mut logs, &transaction);
        logs.clock.advance(3 * HOUR / 4);
        logs.elect(1);
        assert_eq!(logs.node(1).len(), count, "I5");
        bytes
    });
    assert!(many < one + 8, "{many}, {one}");
}

/// A transaction with durable locks: rows that it has read and then written, and ranges.
fn read_and_write<'c>(logs: &mut Logs, client: &'c Client, count: u64) -> Transaction<'c> {
    let (mut transaction, space) = (client.begin(1), client.node.space("names"));
    for at in 0..count {
        let row = format!("{KEY}/{at}");
        for mode in [Mode::Shared, Mode::Exclusive] {
            client.run(logs, transaction.lock(&row, mode)).unwrap();
            logs.pass(DEFERRAL);
        }
        let range = row.clone()..format!("{row}!");
        let scan = transaction.lock_byte_range(&space, range, Mode::Shared);
        client.run(logs, scan).unwrap();
    }
    logs.pass(DEFERRAL);
    transaction
}

#[test]
fn a_heartbeat_prolongs_ranges_and_upgrades_on_the_followers() {
    let mut logs = Logs::new();
    let client = Client::of(&logs);
    let transaction = read_and_write(&mut logs, &client, 20);
    let bytes = client.later_heartbeat(&mut logs, &transaction);
    assert!(bytes < 200, "{bytes}");
    logs.clock.advance(3 * HOUR / 4);
    logs.elect(1);
    assert_eq!(logs.node(1).len(), 40, "I5");
}

#[test]
fn a_heartbeat_of_ranges_survives_a_split_before_its_cut() {
    let mut logs = Logs::new();
    let client = Client::of(&logs);
    let transaction = read_and_write(&mut logs, &client, 2);
    logs.clock.advance(HOUR / 2);
    let _split = logs.replica(0).split(left(), right());
    let entry = logs.proposal(0);
    let _heartbeat = Task::pending(transaction.keep_alive_async());
    assert!(client.deliver(&logs, false));
    logs.commit(entry);
    assert_eq!(logs.replica(0).shards(), [left(), right()]);
    logs.settle();
    logs.clock.advance(3 * HOUR / 4);
    logs.elect(1);
    assert_eq!(logs.node(1).len(), 4, "I5");
}

#[test]
fn a_short_end_frees_ranges_and_upgrades_and_its_retry_succeeds_on_the_next_leader() {
    for count in [1, 20] {
        let mut logs = Logs::new();
        let client = Client::of(&logs);
        let commit = Task::pending(read_and_write(&mut logs, &client, count).commit_async());
        let bytes = logs.bytes_of(|logs| assert!(client.deliver(logs, false)));
        assert!(bytes < 200, "{bytes}");
        logs.restart_from_snapshot(1);
        logs.elect(1);
        assert_eq!(logs.node(1).len(), 0);
        client.finish(&mut logs, commit).unwrap();
    }
}

#[test]
fn the_next_leader_knows_a_lock_that_was_upgraded_and_rolled_back_often() {
    let mut logs = Logs::new();
    let client = Client::of(&logs);
    let mut transaction = client.begin(1);
    let read = transaction.lock(KEY, Mode::Shared);
    client.run(&mut logs, read).unwrap();
    for _ in 0..4 {
        let savepoint = transaction.savepoint();
        let write = transaction.lock(KEY, Mode::Exclusive);
        client.run(&mut logs, write).unwrap();
        logs.pass(DEFERRAL);
        transaction.rollback_to(savepoint);
        client.deliver(&logs, true);
    }
    logs.pass(DEFERRAL);
    logs.assert_replicated();
    let holder = logs.node(1).validate(KEY, transaction.token(KEY).unwrap());
    assert_eq!(holder.unwrap().mode, Mode::Shared);
    client.run(&mut logs, transaction.commit_async()).unwrap();
}

#[test]
fn an_entry_does_not_repeat_the_bounds_of_its_shard() {
    let [short, long] = [1, 200].map(|length| {
        let mut logs = Logs::new();
        let (left, right) = all().split_at_key("m".repeat(length)).unwrap();
        let _split = logs.replica(0).split(left, right);
        logs.settle();
        let bytes = logs.bytes_of(|logs| _ = hold(&logs.node(0), KEY, 1, HOUR));
        logs.assert_replicated();
        bytes
    });
    assert!(long < short + 8, "{long}, {short}");
}

#[test]
fn the_waiter_that_a_commit_serves_reaches_the_followers() {
    for mode in [Mode::Exclusive, IX] {
        let mut logs = Logs::new();
        let node = logs.node(0);
        let client = Client::of(&logs);
        let mut transaction = client.begin(1);
        client.run(&mut logs, transaction.lock(KEY, mode)).unwrap();
        let mut waiter = Task::pending(node.acquire(KEY, 2, HOUR));
        logs.pass(DEFERRAL);
        client.run(&mut logs, transaction.commit_async()).unwrap();
        let _lease = waiter.granted();
        logs.assert_replicated();
    }
}

#[test]
fn a_grant_in_place_of_an_expired_lease_takes_that_out_of_the_log() {
    for mode in [Mode::Exclusive, Mode::Shared, IX] {
        let mut logs = Logs::new();
        let node = logs.node(0);
        let _ = node
            .acquire(KEY, 2, SECOND)
            .mode(mode)
            .wait()
            .unwrap()
            .detach();
        logs.settle();
        logs.clock.advance(2 * SECOND);
        let client = Client::of(&logs);
        let mut transaction = client.begin(1);
        client.run(&mut logs, transaction.lock(KEY, IX)).unwrap();
        logs.assert_replicated();
    }
}
