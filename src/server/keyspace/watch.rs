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

    pub(super) fn set(&self) {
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
        let watch = self.0.entry((db, name.to_vec())).or_default();
        if watch.has_changed() {
            *watch = Watch::default();
        }
        watch.clone()
    }

    pub(super) fn get(&self, db: Db, name: &[u8]) -> Option<Watch> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&(db, name.to_vec())).cloned()
    }

    pub(super) fn touch(&mut self, db: Db, name: &[u8]) {
        if !self.0.is_empty()
            && let Some(watch) = self.0.remove(&(db, name.to_vec()))
        {
            watch.set();
        }
    }

    pub(super) fn matching(
        &self,
        is_changed: impl Fn(Db, &[u8]) -> bool,
    ) -> impl Iterator<Item = Watch> {
        let changed = self
            .0
            .iter()
            .filter(move |((db, name), _)| is_changed(*db, name));
        changed.map(|(_, watch)| watch.clone())
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.0.values().for_each(Watch::set);
    }
}
