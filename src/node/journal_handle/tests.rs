use super::*;
use crate::node::Routing;
use crate::node::holder_records::remote::Remote;
use crate::{HolderId, LockManager, ManualClock, Mode};

const TTL: Duration = Duration::from_secs(30);

/// I9. Each caller gives up its wait, and no time passes.
#[test]
fn a_log_that_commits_nothing_gathers_notes_only_for_live_locks() {
    type Work = fn(&Node, u64);
    let works: [Work; 3] = [
        |node, round| drop(node.try_acquire(round, 1, TTL).unwrap().durable()),
        |node, round| {
            let remote = Remote::new(node.engine(), HolderId::new(1, round), TTL);
            let range = remote
                .try_lock_range(round..round + 1, Mode::Shared)
                .unwrap();
            remote.prepare(&[(&Span::from(0), range)]).unwrap();
            drop(node.flush(0));
            remote.abort(&[(&Span::from(0), range)]).unwrap();
        },
        |node, round| {
            let remote = Remote::new(node.engine(), HolderId::new(round % 2, 0), TTL);
            // A retry, but for the first two.
            let lock = remote.try_lock(7, Mode::Shared).unwrap();
            remote.prepare(&[(&Span::from(0), lock)]).unwrap();
            drop(node.flush(0));
        },
    ];
    for (index, work) in works.into_iter().enumerate() {
        let locks = LockManager::builder().clock(ManualClock::new());
        let node = Node::builder("test", Routing::Hashed { slots: 1 }).locks(locks);
        let node = node.build().unwrap();
        let journal = Journal::new(&node);
        journal.lead(0, 1).unwrap();
        let _in_flight = journal.cut().unwrap();
        (0..20_000).for_each(|round| work(&node, round));
        let notes = journal.log.notes();
        assert!(notes < 5_000, "{index}: {notes}");
    }
}

/// I1. A `LogReplica` drops such a delta before its journal sees it.
#[test]
fn a_delta_of_an_earlier_epoch_changes_no_image() {
    let nodes = [(); 2].map(|()| {
        let locks = LockManager::builder().clock(ManualClock::new());
        let node = Node::builder("test", Routing::Hashed { slots: 1 }).locks(locks);
        node.build().unwrap()
    });
    let [deposed, next] = nodes.each_ref().map(Journal::new);
    deposed.lead(0, 1).unwrap();
    let first = deposed.cut().unwrap();
    deposed.apply(&first).unwrap();
    next.apply(&first).unwrap();
    let _lease = nodes[0].try_acquire("a", 1, TTL).unwrap();
    let late = deposed.cut().unwrap();

    next.lead(0, 2).unwrap();
    next.apply(&next.cut().unwrap()).unwrap();
    next.apply(&late).unwrap();
    drop(nodes[1].try_acquire("a", 2, TTL).unwrap());
    next.resign();
    next.lead(0, 3).unwrap();
    assert!(nodes[1].is_empty());
}
