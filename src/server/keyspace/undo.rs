//! Takes back the changes of a script that is stopped.
//!
//! A script runs within one access to the shards. So its effects are the end of the open batch, no waiter has been served
//! since it began, and no other client has seen its changes. Its tokens stay used.

use smallvec::SmallVec;

use super::journal::Journal;
use super::watch::Watch;
use crate::server::table::{Database, Db, Entry, Record, Table};

/// How to take back one change.
#[derive(Debug)]
pub(super) enum Undo {
    /// With the name and the token.
    Remove(SmallVec<[u8; 64]>, u64),
    Put(Record),
    Restore(Entry),
    Refill(Database),
}

#[derive(Debug)]
pub(super) struct Savepoint {
    /// The size of the open batch at the beginning.
    batch: usize,
    steps: Vec<(Db, Undo)>,
    /// The bytes of the changes.
    pub(super) size: usize,
    /// They are set only if the changes stay.
    pub(super) touched: Vec<Watch>,
    pub(super) has_reserve: bool,
}

impl Savepoint {
    pub(super) fn new(journal: Option<&Journal>) -> Self {
        Self {
            batch: journal.map_or(0, Journal::size),
            steps: vec![],
            size: 0,
            touched: vec![],
            has_reserve: false,
        }
    }

    /// `size` is that of the change.
    pub(super) fn add(&mut self, db: Db, undo: Undo, size: usize) {
        self.size += size + size_of::<Undo>();
        self.steps.push((db, undo));
    }

    pub(super) fn keep(self) {
        self.touched.iter().for_each(Watch::set);
        for (_, undo) in self.steps {
            if let Undo::Refill(database) = undo {
                database.discard();
            }
        }
    }

    pub(super) fn undo(self, table: &mut Table, journal: Option<&mut Journal>) {
        if let Some(journal) = journal {
            journal.truncate(self.batch);
        }
        for (db, undo) in self.steps.into_iter().rev() {
            match undo {
                Undo::Remove(name, token) => drop(table.remove(db, &name, token)),
                Undo::Put(record) => drop(table.put(db, record)),
                Undo::Restore(entry) => entry.iter().for_each(|it| drop(table.put(db, it.clone()))),
                Undo::Refill(database) => table.restore(db, database),
            }
        }
    }
}
