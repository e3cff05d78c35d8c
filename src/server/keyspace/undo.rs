//! Takes back the changes of a script that is stopped.
//!
//! A script runs within one access to the shards. So its effects are the end of the open batch, no waiter has been served
//! since it began, and no other client has seen its changes. Its tokens stay used.

use smallvec::SmallVec;

use super::journal::Journal;
use super::state::{Keyspace, max_batch};
use super::watch::Watch;
use crate::server::table::{Database, Db, Entry, Record};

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
    size: usize,
    /// They are set only if the changes stay.
    pub(super) touched: Vec<Watch>,
    pub(super) has_reserve: bool,
}

impl Savepoint {
    /// `size` is that of the change.
    pub(super) fn add(&mut self, db: Db, undo: Undo, size: usize) {
        self.size += size + size_of::<Undo>();
        self.steps.push((db, undo));
    }
}

impl Keyspace {
    /// Begins one, if there is none.
    pub(super) fn savepoint(&mut self) -> &mut Savepoint {
        self.savepoint.get_or_insert_with(|| Savepoint {
            batch: self.journal.as_ref().map_or(0, Journal::size),
            steps: vec![],
            size: 0,
            touched: vec![],
            has_reserve: false,
        })
    }

    pub(super) fn has_changed_too_much(&self) -> bool {
        self.savepoint
            .as_ref()
            .is_some_and(|it| it.size > max_batch(self.max_memory))
    }

    pub(super) fn end_savepoint(&mut self, is_kept: bool) {
        let Some(savepoint) = self.savepoint.take() else {
            return;
        };
        if is_kept {
            savepoint.touched.iter().for_each(Watch::set);
            for (_, undo) in savepoint.steps {
                if let Undo::Refill(database) = undo {
                    database.discard();
                }
            }
            return;
        }
        if let Some(journal) = &mut self.journal {
            journal.truncate(savepoint.batch);
        }
        for (db, undo) in savepoint.steps.into_iter().rev() {
            match undo {
                Undo::Remove(name, token) => drop(self.table.remove(db, &name, token)),
                Undo::Put(record) => drop(self.table.put(db, record)),
                Undo::Restore(entry) => entry
                    .iter()
                    .for_each(|it| drop(self.table.put(db, it.clone()))),
                Undo::Refill(database) => self.table.restore(db, database),
            }
        }
    }
}
