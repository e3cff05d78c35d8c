use std::fs;

use super::records::decode;
use crate::node::journal_handle::JournalHandle;
use crate::node::stored_record::{CallReceipt, HolderKind, RecordRole};
use crate::node::{Export, Node, Routing};
use crate::types::{Attributes, Mode, Nanos, OwnerId, Token};
use crate::{LockManager, ManualClock};

fn stored(name: &str) -> Vec<u8> {
    fs::read(format!(
        "{}/tests/data/62ec134f/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// The owner 120 has a set. 106 and 107 each have a further hold, and 106 has left another one.
fn assert_has_roles(export: &Export) {
    let records = &export.shard.holders.records;
    let of_owner = |owner| records.iter().filter(move |own| own.id.owner().0 == owner);
    assert!(
        of_owner(120)
            .map(|own| own.role.kind())
            .eq([HolderKind::Set])
    );
    for owner in [106, 107] {
        let (lease, _) = of_owner(owner).find_map(|own| own.locks.first()).unwrap();
        let facts = of_owner(owner).filter_map(|own| own.role.facts());
        let entries = facts
            .filter(|own| !own.is_released)
            .filter_map(|own| own.entry);
        assert!(entries.map(|entry| entry.lease).eq([*lease]), "{owner}");
    }
    let mut undone = records.iter().flat_map(|own| &own.undone);
    assert!(undone.all(|steps| steps.end < 1 << 32));
}

#[test]
fn the_sets_and_further_holds_of_an_old_export_get_their_roles() {
    let export = Export::from_bytes(&stored("hashed.export")).unwrap();
    assert_has_roles(&export);
    assert_eq!(Export::from_bytes(&export.to_bytes()), Ok(export));
}

#[test]
fn so_do_those_of_an_old_journal() {
    let locks = LockManager::builder().clock(ManualClock::new());
    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let node = node.locks(locks).build().unwrap();
    let journal = JournalHandle::new(&node);
    let deltas = stored("hashed.deltas");
    let mut rest = &deltas[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let delta;
        (delta, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
        journal.apply(delta).unwrap();
    }
    journal.install(&journal.snapshot().unwrap()).unwrap();
    journal.lead(0..1024, 100).unwrap();
    node.freeze(0..1024).unwrap();
    assert_has_roles(&node.export(0..1024, 101).unwrap());
}

#[test]
fn the_parts_of_a_receipt_are_joined_and_real_rollbacks_stay() {
    let part = |index: u64, value: u64| {
        let step = (1 << 62) + (index << 50) + value;
        step..step + 1
    };
    let mut undone = vec![
        3..5,
        part(0, 0x7c5e_19a4_d36b),
        part(2, 9),
        part(3, 1),
        part(4, 7),
    ];
    undone.extend([part(6, Mode::Shared.code()), part(8, 500)]);
    let receipt = CallReceipt {
        attributes: Attributes::default(),
        token: Token(1 << 48 | 9),
        owner: OwnerId(7),
        mode: Mode::Shared,
        left: Nanos(500),
    };
    assert_eq!(
        decode(&mut undone, [].into_iter()),
        RecordRole::Call(Some(Box::new(receipt)))
    );
    assert_eq!((undone.len(), &undone[0]), (1, &(3..5)));
}
