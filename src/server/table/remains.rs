//! A table that is freed piece by piece, while its successor is read from the log.
//!
//! Allocators keep freed memory for the thread that has allocated it, and a table is rebuilt on
//! another thread. If the old one were freed at once, the process would stay as large as both. But
//! a small block that a thread has just freed is the next one that it gets.

use std::fmt;

use super::entry::NameEntry;

pub(super) struct Remains {
    /// Each step frees the memory of one name.
    entries: Box<dyn Iterator<Item = NameEntry> + Send + Sync>,
    /// The number of records that were freed.
    freed: usize,
}

impl Remains {
    pub(super) fn new(entries: impl Iterator<Item = NameEntry> + Send + Sync + 'static) -> Self {
        Self {
            entries: Box::new(entries),
            freed: 0,
        }
    }

    /// Makes room for the next record of a successor that has so many. False if nothing is left.
    pub(super) fn make_room(&mut self, records: usize) -> bool {
        while self.freed <= records {
            let Some(entry) = self.entries.next() else {
                return false;
            };
            self.freed += entry.records();
        }
        true
    }
}

impl fmt::Debug for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remains")
            .field("freed", &self.freed)
            .finish_non_exhaustive()
    }
}
