//! An entry has what has changed, whatever else its keys, holders and shards have.

use tenure::{FencingToken, HolderId, Mode, TransactionPart};

use super::*;

const IX: Mode = Mode::IntentionExclusive;

fn part(node: &Node, owner: u64) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(owner, 1), HOUR)
}

impl Logs {
    /// Commits all changes, and returns the bytes of their entries.
    fn bytes(&mut self) -> usize {
        let before = self.entries[0].len();
        self.settle();
        self.entries[0][before..].iter().map(Vec::len).sum()
    }

    /// The next leader has the same leases on [`KEY`].
    #[track_caller]
    fn assert_replicated(&mut self) {
        self.settle();
        let holders = self.node(0).holders(KEY).unwrap();
        self.restart_from_snapshot(1);
        self.elect(1);
        assert_eq!(self.node(1).holders(KEY).unwrap(), holders);
    }
}

/// Runs the scenario beside no holders of [`KEY`], and beside many. It returns its bytes.
#[track_caller]
fn assert_independent_of_others(scenario: impl Fn(&mut Logs, &Node) -> usize) {
    let [alone, beside_some, beside_many] = [0, 100, 1000].map(|others| {
        let mut logs = Logs::new();
        let node = logs.node(0);
        for owner in 0..others {
            part(&node, 10 + owner).try_lock(KEY, IX).unwrap();
        }
        logs.settle();
        let bytes = scenario(&mut logs, &node);
        logs.assert_replicated();
        bytes
    });
    assert!(beside_some < alone + 80, "{beside_some}, {alone}");
    assert!(beside_many < alone + 80, "{beside_many}, {alone}");
}

#[test]
fn a_transaction_logs_no_other_holder_of_its_table() {
    for ending in ["commit", "abort", "rollback"] {
        assert_independent_of_others(|logs, node| {
            let token = part(node, 1).at_step(1).try_lock(KEY, IX).unwrap();
            let mut bytes = logs.bytes();
            logs.clock.advance(SECOND / 100);
            part(node, 1).keep_alive().wait().unwrap();
            bytes += logs.bytes();
            let end = match ending {
                "commit" => part(node, 1).commit([(KEY, token)]),
                "abort" => part(node, 1).abort(),
                _ => part(node, 1).rollback(1..2),
            };
            end.wait().unwrap();
            bytes + logs.bytes()
        });
    }
}

#[test]
fn a_guard_with_options_logs_no_other_holder_of_its_key() {
    assert_independent_of_others(|logs, node| {
        let request = |owner: u64| node.acquire(KEY, owner, HOUR).mode(IX).lock_delay(SECOND);
        let lease = request(1).wait().unwrap();
        let bytes = logs.bytes();
        drop(lease);
        let _ = request(2).wait().unwrap().detach();
        bytes + logs.bytes()
    });
}

#[test]
fn a_heartbeat_logs_no_lock_and_prolongs_all() {
    let [one, many] = [1, 1000].map(|count| {
        let mut logs = Logs::new();
        let node = logs.node(0);
        for key in 0..count {
            part(&node, 1)
                .try_lock(format!("{KEY}/{key}"), Mode::Shared)
                .unwrap();
        }
        logs.settle();
        logs.clock.advance(HOUR / 2);
        part(&node, 1).keep_alive().wait().unwrap();
        let bytes = logs.bytes();
        logs.clock.advance(3 * HOUR / 4);
        logs.elect(1);
        assert_eq!(logs.node(1).len(), count, "I5");
        bytes
    });
    assert!(many < one + 8, "{many}, {one}");
}

/// Durable locks of the transaction: rows that it has read and then written, and ranges. Returns
/// the rows with their first tokens.
fn read_and_write(logs: &mut Logs, node: &Node, count: u64) -> Vec<(String, FencingToken)> {
    let space = node.space("names");
    let mut rows = vec![];
    for at in 0..count {
        let row = format!("{KEY}/{at}");
        let read = part(node, 1).at_step(3 * at).try_lock(&row, Mode::Shared);
        logs.settle();
        let write = part(node, 1).at_step(3 * at + 1);
        write.try_lock(&row, Mode::Exclusive).unwrap();
        let scan = part(node, 1).at_step(3 * at + 2);
        let range = row.clone()..format!("{row}!");
        let range = scan.lock_byte_range(&space, range, Mode::Shared);
        range.wait().unwrap();
        rows.push((row, read.unwrap()));
    }
    logs.settle();
    rows
}

#[test]
fn a_heartbeat_prolongs_ranges_and_upgrades_on_the_followers() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    read_and_write(&mut logs, &node, 20);
    logs.clock.advance(HOUR / 2);
    part(&node, 1).keep_alive().wait().unwrap();
    assert!(logs.bytes() < 200);
    logs.clock.advance(3 * HOUR / 4);
    logs.elect(1);
    assert_eq!(logs.node(1).len(), 40, "I5");
}

#[test]
fn a_heartbeat_of_ranges_survives_a_split_before_its_cut() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    read_and_write(&mut logs, &node, 2);
    logs.clock.advance(HOUR / 2);
    let _split = logs.replica(0).split(left(), right());
    let entry = logs.proposal(0);
    part(&node, 1).keep_alive().wait().unwrap();
    logs.commit(entry);
    logs.deliver();
    assert_eq!(logs.replica(0).shards(), [left(), right()]);
    logs.settle();
    logs.clock.advance(3 * HOUR / 4);
    logs.elect(1);
    assert_eq!(logs.node(1).len(), 4, "I5");
}

#[test]
fn a_short_end_frees_ranges_and_upgrades_and_confirms_each_token_on_the_next_leader() {
    for count in [1, 20] {
        let mut logs = Logs::new();
        let node = logs.node(0);
        let rows = read_and_write(&mut logs, &node, count);
        part(&node, 1).commit(rows.clone()).wait().unwrap();
        assert!(logs.bytes() < 200);
        logs.restart_from_snapshot(1);
        logs.elect(1);
        let next = logs.node(1);
        assert_eq!(next.len(), 0);
        part(&next, 1).commit(rows).wait().unwrap();
    }
}

#[test]
fn the_next_leader_knows_each_token_of_a_lock_that_was_upgraded_often() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    let mut tokens = vec![
        part(&node, 1)
            .at_step(1)
            .try_lock(KEY, Mode::Shared)
            .unwrap(),
    ];
    for step in 2..6 {
        let write = part(&node, 1).at_step(step).try_lock(KEY, Mode::Exclusive);
        tokens.push(write.unwrap());
        logs.settle();
        part(&node, 1).rollback(step..step + 1).wait().unwrap();
    }
    logs.settle();
    logs.elect(1);
    let next = logs.node(1);
    let named = tokens.iter().map(|&token| (KEY, token));
    part(&next, 1).commit(named).wait().unwrap();
}

#[test]
fn an_entry_does_not_repeat_the_bounds_of_its_shard() {
    let [short, long] = [1, 200].map(|length| {
        let mut logs = Logs::new();
        let (left, right) = all().split_at_key("m".repeat(length)).unwrap();
        let _split = logs.replica(0).split(left, right);
        logs.settle();
        hold(&logs.node(0), KEY, 1, HOUR);
        let bytes = logs.bytes();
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
        let token = part(&node, 1).try_lock(KEY, mode).unwrap();
        let mut waiter = tenure_test_support::task::Task::pending(node.acquire(KEY, 2, HOUR));
        logs.settle();
        part(&node, 1).commit([(KEY, token)]).wait().unwrap();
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
        part(&node, 1).try_lock(KEY, IX).unwrap();
        logs.assert_replicated();
    }
}
