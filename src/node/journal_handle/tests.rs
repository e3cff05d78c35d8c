use super::*;
use crate::checkpoint::Saved;
use crate::node::holder_records::remote::ModelledTransaction;
use crate::node::journal::{
    HolderChange, HolderHeader, KeyRow, LockSteps, RecordName, Section, SectionChanges, Start,
    Version,
};
use crate::node::label::ClientRun;
use crate::node::stored_record::{CallReceipt, Facts, FurtherHold, LockDetails, RecordRole};
use crate::node::{Export, Routing};
use crate::queue::{Steps, TransactionPhase};
use crate::types::{Key, OwnerId, Timestamp, Token};
use crate::{HolderId, LockManager, ManualClock, Mode};

const TTL: Duration = Duration::from_secs(30);

/// I9. Each caller gives up its wait, and no time passes.
#[test]
fn a_log_that_commits_nothing_gathers_notes_only_for_live_locks() {
    type Work = fn(&Node, u64);
    let works: [Work; 3] = [
        |node, round| drop(node.try_acquire(round, 1, TTL).unwrap().durable()),
        |node, round| {
            let remote = ModelledTransaction::new(node.engine(), HolderId::new(1, round), TTL);
            let range = remote
                .try_lock_range(round..round + 1, Mode::Shared)
                .unwrap();
            remote.prepare(&[(&Span::from(0), range)]).unwrap();
            drop(node.flush(0));
            remote.abort(&[(&Span::from(0), range)]).unwrap();
        },
        |node, round| {
            let remote = ModelledTransaction::new(node.engine(), HolderId::new(round % 2, 0), TTL);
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
        let journal = JournalHandle::new(&node);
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
    let [deposed, next] = nodes.each_ref().map(JournalHandle::new);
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

/// A snapshot of slot 0, with one record that lists a lease.
fn snapshot_with(node: &Node, role: &RecordRole, details: &LockDetails) -> Vec<u8> {
    let lease = Saved {
        attributes: None,
        key: node.key("a"),
        owner: OwnerId(1),
        token: Token(5),
        mode: Mode::Exclusive,
        entries: 1,
        remaining: Nanos(30_000_000_000),
        options: None,
    };
    let header = HolderHeader::Caller {
        role: role.clone(),
        age: None,
        phase: TransactionPhase::Active,
        renewed_until: Timestamp::ZERO,
        undone: vec![],
    };
    let holder = RecordName::of_caller(HolderId::new(1, 7));
    let mut record = HolderChange::new(holder, TTL, lease.remaining.after_origin(), header);
    let listing = LockSteps {
        steps: Steps::inline([(1, Mode::Exclusive)]),
        details: Some(Box::new(details.clone())),
        ..LockSteps::default()
    };
    record.listed.push((lease.name(), listing));
    let changes = SectionChanges {
        rows: vec![(lease.key, KeyRow::of_hold(&lease, None))],
        holders: vec![record],
        ..SectionChanges::default()
    };
    let version = Version {
        epoch: Epoch(1),
        number: 1,
    };
    let section = Section {
        changes: changes.boxed(),
        ..Section::new(Span::from(0), version, Timestamp::ZERO, Start::Empty)
    };
    let snapshot = Delta {
        sections: vec![section],
        ..Delta::default()
    };
    format::write(node.fingerprint, &snapshot)
}

#[test]
fn roles_and_details_survive_a_snapshot_a_takeover_and_a_move() {
    let receipt = CallReceipt {
        token: Token(3),
        owner: OwnerId(u64::MAX),
        mode: Mode::Permit { of: 4 },
        left: Nanos(9),
        attributes: crate::types::Attributes {
            permits: 3,
            value: Some(b"\0\xff".into()),
        },
    };
    let facts = Facts {
        last_change: Some(0),
        entry: Some(FurtherHold {
            lease: (Key::from_raw(8), Token(2)),
            hold: 6,
        }),
        defers_release: true,
        is_released: false,
        is_uncounted: true,
    };
    let all = LockDetails {
        name: Some(b"a".as_slice().into()),
        granted_at: Some(Nanos(1 << 60)),
        client: Some(ClientRun::new(6, Some("worker-3")).into()),
    };
    let empty_name = LockDetails {
        name: Some([].as_slice().into()),
        ..LockDetails::default()
    };
    for (role, details) in [
        (RecordRole::Transaction, &all),
        (RecordRole::Set, &empty_name),
        (RecordRole::Lease(None), &all),
        (RecordRole::Lease(Some(Box::new(facts))), &empty_name),
        (RecordRole::Call(None), &empty_name),
        (RecordRole::Call(Some(Box::new(receipt))), &all),
    ] {
        let [first, second] = [(); 2].map(|()| {
            let locks = LockManager::builder().clock(ManualClock::new());
            let node = Node::builder("test", Routing::Hashed { slots: 1 }).locks(locks);
            node.build().unwrap()
        });
        let journal = JournalHandle::new(&first);
        journal
            .install(&snapshot_with(&first, &role, details))
            .unwrap();
        journal.install(&journal.snapshot().unwrap()).unwrap();
        journal.lead(0, 2).unwrap();
        first.freeze(0).unwrap();
        let moved = Export::from_bytes(&first.export(0, 3).unwrap().to_bytes()).unwrap();
        second.import(&moved, 3).unwrap();
        second.freeze(0).unwrap();
        let export = second.export(0, 4).unwrap();
        let [record] = &export.shard.holders.records[..] else {
            panic!("{role:?}");
        };
        assert_eq!(record.role, role);
        assert_eq!(
            record.details,
            [(record.locks[0].0, Box::new(details.clone()))]
        );
    }
}
