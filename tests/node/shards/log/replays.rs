//! A replica that replays an idle log gives no lock its TTL again, and shortens none.

use tenure::{HolderId, Mode};

use super::*;

const TTL: Duration = Duration::from_secs(30);

/// Each holds [`KEY`] for the TTL.
const HOLDERS: [fn(&Node); 4] = [
    |node| _ = hold(node, KEY, 1, TTL),
    |node| {
        let part = node.transaction_by_id(HolderId::new(1, 1), TTL);
        part.try_lock(KEY, Mode::Exclusive).unwrap();
    },
    |node| {
        let session = node.session_by_id(HolderId::new(1, 1), TTL).unwrap();
        let _ = session.try_acquire(KEY).unwrap().detach();
    },
    |node| {
        let request = node.acquire(KEY, 1, SECOND).lock_delay(29 * SECOND);
        let _ = request.wait().unwrap().detach();
    },
];

fn is_free(node: &Node) -> bool {
    assert!(node.holder(KEY).is_ok(), "the key is served");
    node.try_acquire(KEY, 2, TTL).is_ok()
}

#[test]
fn a_replay_of_an_idle_log_gives_no_new_ttl() {
    for (kind, take) in HOLDERS.into_iter().enumerate() {
        for has_snapshot in [false, true] {
            let mut logs = Logs::new();
            take(&logs.node(0));
            logs.settle();
            let index = logs.replica(1).applied();
            let snapshot = logs.replica(1).snapshot().unwrap();
            logs.pass(28 * SECOND);
            logs.restart(0);
            logs.restart(1);
            if has_snapshot {
                logs.replica(1).install(index, &snapshot).unwrap();
            }
            logs.elect(1);
            logs.pass(19 * SECOND / 10);
            assert!(!is_free(&logs.node(1)), "I3, holder {kind}");
            logs.pass(13 * SECOND / 10);
            assert!(is_free(&logs.node(1)), "holder {kind}");
        }
    }
}

#[test]
fn a_lock_ends_although_its_leader_keeps_restarting() {
    let mut logs = Logs::new();
    hold(&logs.node(0), KEY, 1, 100 * SECOND);
    for _ in 0..25 {
        logs.pass(5 * SECOND);
        logs.restart(0);
        logs.elect(0);
    }
    assert!(is_free(&logs.node(0)));
}

#[test]
fn an_idle_lock_of_an_hour_takes_few_entries_and_none_after_its_end() {
    let mut logs = Logs::new();
    logs.hold_durably(0);
    let mut entries_in = |seconds| {
        let before = logs.entries[0].len();
        for _ in 0..seconds {
            logs.clock.advance(SECOND);
            logs.node(0).advance();
            logs.settle();
        }
        logs.entries[0].len() - before
    };
    let count = entries_in(3602);
    assert!(count < 120, "{count}");
    assert_eq!(entries_in(200), 0);
}
