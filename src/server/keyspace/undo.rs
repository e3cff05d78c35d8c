//! Takes back the changes of a script that is stopped.
//!
//! A script runs within one access to the shards. So its effects are the end of the open batch, no
//! waiter has been served since it began, and no other client has seen its changes. Its tokens stay
//! used.

use smallvec::SmallVec;

use super::error::LockError;
use super::journal::PendingEffects;
use super::watch::NameWatch;
use crate::server::table::{Db, DbTable, NameEntry, NameRecord, RecordKind, ServerTable};

/// How to take back one change.
#[derive(Debug)]
pub(super) enum Undo {
    /// With the name and the token.
    Remove(SmallVec<u8, 64>, u64),
    Put(NameRecord),
    Restore(NameEntry),
    Refill(DbTable),
}

#[derive(Debug)]
pub(super) struct ScriptSavepoint {
    /// The size of the open batch at the beginning.
    batch: usize,
    steps: Vec<(Db, Undo)>,
    /// The bytes of all changes, and of those that add a record.
    pub(super) size: usize,
    pub(super) added: usize,
    /// The watches of the changed names. They are set only if the changes stay.
    pub(super) touched: Vec<NameWatch>,
    pub(super) has_reserve: bool,
    /// The error that the script would have got without the reserve.
    pub(super) overdraft: Option<LockError>,
    /// Records with tokens up to this one are older than the script.
    last_token: u64,
}

impl ScriptSavepoint {
    pub(super) fn new(journal: Option<&PendingEffects>, last_token: u64) -> Self {
        Self {
            batch: journal.map_or(0, PendingEffects::size),
            steps: vec![],
            size: 0,
            added: 0,
            touched: vec![],
            has_reserve: false,
            overdraft: None,
            last_token,
        }
    }

    /// Records how to undo a change of `size` bytes.
    pub(super) fn add(&mut self, db: Db, undo: Undo, size: usize) {
        let size = size + size_of::<Undo>();
        self.size += size;
        if matches!(undo, Undo::Remove(..)) {
            self.added += size;
        }
        self.steps.push((db, undo));
    }

    /// The refusal for a script that has used the reserve although it has released or renewed
    /// nothing.
    pub(super) fn refusal(&self) -> Option<LockError> {
        let is_holder = |record: &NameRecord| {
            record.kind() != RecordKind::Expiry && record.token() <= self.last_token
        };
        let is_of_holder = |(_, undo): &(Db, Undo)| match undo {
            Undo::Remove(..) => false,
            Undo::Put(record) => is_holder(record),
            Undo::Restore(entry) => is_holder(entry.first()),
            Undo::Refill(_) => true,
        };
        self.overdraft
            .filter(|_| !self.steps.iter().any(is_of_holder))
    }

    pub(super) fn keep(self) {
        self.touched.iter().for_each(NameWatch::set);
        for (_, undo) in self.steps {
            if let Undo::Refill(database) = undo {
                database.discard();
            }
        }
    }

    pub(super) fn undo(self, table: &mut ServerTable, journal: Option<&mut PendingEffects>) {
        if let Some(journal) = journal {
            journal.truncate(self.batch);
        }
        for (db, undo) in self.steps.into_iter().rev() {
            match undo {
                Undo::Remove(name, token) => drop(table.remove(db, &name, token)),
                Undo::Put(record) => drop(table.put(db, record)),
                Undo::Restore(entry) => table.reinsert(db, entry),
                Undo::Refill(database) => table.restore(db, database),
            }
        }
    }
}
