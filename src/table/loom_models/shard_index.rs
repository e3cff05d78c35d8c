//! Rule `gates` with an index by shard: a key stays in the index while a grant of it can succeed.

use super::sweeps::{a_grant_is_refused_or_found, node_workers, set_gate, table_of};
use super::*;
use crate::routing::{Routing, ShardState, Span};
use crate::types::Epoch;

fn indexed_table() -> Arc<Small> {
    let routes = NodeRoutes::new(Routing::Hashed { slots: 1 }, 20, None);
    table_of(routes.and_then(NodeRoutes::indexing_shards))
}

impl Worker {
    /// Settles the notes, and returns the keys of the shard.
    fn indexed_keys(&self) -> Vec<Key> {
        self.table.indexed_keys(&self.local, &[Span::from(0)])
    }

    /// Closes the gate, and says whether the index has a key.
    fn freeze_by_index(&mut self) -> bool {
        set_gate(&self.table, Epoch(1), ShardState::Frozen);
        let keys = self.indexed_keys();
        for &key in &keys {
            let swept = self.table.sweep_key(&mut self.local, key);
            swept.expect("versions are left");
        }
        !keys.is_empty()
    }
}

/// Settling against a grant that has noted its key, with and without a resize.
///
/// Fails if a note goes without a raise of its bucket, or if the key is looked for before the
/// raise.
#[test]
fn a_key_whose_note_is_settled_before_its_grant_is_noted_again() {
    for resizes in [false, true] {
        on_each_path(if resizes { 2 } else { 4 }, move |path| {
            let [mut a, b] = node_workers(&indexed_table(), path, resizes);
            let granter = spawn(b, |b| b.grant_on_node(1).expect("the key is free"));
            if resizes {
                a.help();
            }
            a.indexed_keys();
            let (_, mut b) = granter.join().unwrap();
            assert!(!a.indexed_keys().is_empty(), "the lease is in no export");
            assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
        });
    }
}

/// Freeze against a grant, with and without a resize: a grant that succeeds is found.
///
/// Fails if the grant reads the gate before it notes its key.
#[test]
fn a_grant_is_refused_or_found_in_the_index() {
    a_grant_is_refused_or_found(4, indexed_table, Worker::freeze_by_index);
}

/// A check against a mark that is put for a lease which has just been killed: the kill does not
/// change the bucket.
///
/// Fails if such a mark does not note its key.
#[test]
fn a_key_that_gets_a_mark_after_its_lease_has_ended_is_in_the_index() {
    explore(2, "", || {
        let [mut a, b, c] = workers(&indexed_table(), Path::ByKey, [1; 3]);
        let lease = a.grant_on_node(1).expect("the key is free");
        a.indexed_keys();
        let marker = spawn(b, |b| b.mark(1));
        let releaser = spawn(c, move |c| c.release(&lease));
        let checker = spawn(a, |a| a.indexed_keys());
        let (marked, _) = marker.join().unwrap();
        assert_eq!(releaser.join().unwrap().0, Ok(()));
        let (_, a) = checker.join().unwrap();
        let is_found = !a.indexed_keys().is_empty();
        assert!(is_found || marked == Marked::Free, "a queue is missed");
    });
}
