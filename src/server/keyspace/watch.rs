//! Watches detect any change of a name, for `WATCH`. They are read and written under the mutex of the shards.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::server::table::Db;

/// Is set by the next change of its name, or by the end of its keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watch(Arc<AtomicBool>);

impl Watch {
    pub(crate) fn has_changed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct Watches(HashMap<(Db, Vec<u8>), Watch>);

impl Watches {
    pub(super) fn watch(&mut self, db: Db, name: &[u8]) -> Watch {
        // Before the map grows, drop the watches that no client has any more. It grows anyway if that frees little.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, watch| Arc::strong_count(&watch.0) > 1);
            self.0.reserve(self.0.len());
        }
        self.0.entry((db, name.to_vec())).or_default().clone()
    }

    pub(super) fn touch(&mut self, db: Db, name: &[u8]) {
        if !self.0.is_empty()
            && let Some(watch) = self.0.remove(&(db, name.to_vec()))
        {
            watch.set();
        }
    }

    pub(super) fn touch_all(&mut self, is_changed: impl Fn(Db, &[u8]) -> bool) {
        for (_, watch) in self.0.extract_if(|(db, name), _| is_changed(*db, name)) {
            watch.set();
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.0.values().for_each(Watch::set);
    }
}
