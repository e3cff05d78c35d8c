//! A replica that replays an idle log gives no lock its TTL again, and shortens none.

use std::mem;

use tenure::Mode;
use tenure_test_support::task::Task;

use super::*;

const TTL: Duration = Duration::from_secs(30);

/// Each holds [`KEY`] for the TTL.
const HOLDERS: [fn(&mut Logs); 4] = [
    |logs| _ = hold(&logs.node(0), KEY, 1, TTL),
    hold_by_a_coordinator,
    |logs| {
        let node = logs.node(0);
        let session = node.session(1, TTL).unwrap();
        let _ = (session.id(), session.try_acquire(KEY).unwrap().detach());
        mem::forget(session);
    },
    |logs| {
        let node = logs.node(0);
        let request = node.acquire(KEY, 1, SECOND).lock_delay(29 * SECOND);
        let _ = request.wait().unwrap().detach();
    },
];

/// The coordinator of a transaction crashes.
fn hold_by_a_coordinator(logs: &mut Logs) {
    let client = Node::builder("test", Routing::Ranges).locks(on(&logs.clock));
    let (client, server) = (client.coordinating().build().unwrap(), logs.node(0));
    client.forward_with(HOUR, move |call| {
        let bytes = call.bytes().to_vec();
        let received = server.receive_with(&bytes, move |answer| call.answer(&answer).unwrap());
        received.unwrap();
    });
    let mut work = client.transaction(1, TTL);
    work.try_lock(KEY, Mode::Exclusive).unwrap();
    let mut prepared = Task::pending(work.prepare_async());
    logs.settle();
    assert_eq!(prepared.poll(), Some(Ok(())));
    drop(prepared);
    client.stop_forwarding();
    mem::forget(work);
}

fn is_free(node: &Node) -> bool {
    assert!(node.local_holder(KEY).is_ok(), "the key is served");
    node.try_acquire(KEY, 2, TTL).is_ok()
}

#[test]
fn a_replay_of_an_idle_log_gives_no_new_ttl() {
    for (kind, take) in HOLDERS.into_iter().enumerate() {
        for has_snapshot in [false, true] {
            let mut logs = Logs::new();
            take(&mut logs);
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
