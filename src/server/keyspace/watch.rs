//! Watches detect any change of a name, for `WATCH`. They are read and written under the mutex of
//! the shards.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::server::table::Db;

/// A flag that is set by the next change of its name, or by the end of its keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameWatch(Arc<AtomicBool>);

impl NameWatch {
    pub(crate) fn has_changed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct NameWatches {
    names: HashMap<(Db, Vec<u8>), NameWatch>,
    /// The bytes of names that may be added before the next sweep.
    allowance: usize,
}

/// The memory of a watch beside its name, and the least that is worth a sweep.
const OVERHEAD: usize = 80;
const SLACK: usize = 64 << 10;

impl NameWatches {
    pub(super) fn watch(&mut self, db: Db, name: &[u8]) -> NameWatch {
        // Drop the watches that no client has any more, before they take more than the others.
        if self.allowance < name.len() + OVERHEAD {
            self.names
                .retain(|_, watch| Arc::strong_count(&watch.0) > 1);
            self.names.shrink_to(2 * self.names.len());
            let sizes = self
                .names
                .keys()
                .map(|(_, watched)| watched.len() + OVERHEAD);
            self.allowance = SLACK + sizes.sum::<usize>();
        }
        self.allowance = self.allowance.saturating_sub(name.len() + OVERHEAD);
        let watch = self.names.entry((db, name.to_vec())).or_default();
        if watch.has_changed() {
            *watch = NameWatch::default();
        }
        watch.clone()
    }

    pub(super) fn get(&self, db: Db, name: &[u8]) -> Option<NameWatch> {
        if self.names.is_empty() {
            return None;
        }
        self.names.get(&(db, name.to_vec())).cloned()
    }

    pub(super) fn touch(&mut self, db: Db, name: &[u8]) {
        if !self.names.is_empty()
            && let Some(watch) = self.names.remove(&(db, name.to_vec()))
        {
            watch.set();
        }
    }

    pub(super) fn matching(
        &self,
        is_changed: impl Fn(Db, &[u8]) -> bool,
    ) -> impl Iterator<Item = NameWatch> {
        let changed = self
            .names
            .iter()
            .filter(move |((db, name), _)| is_changed(*db, name));
        changed.map(|(_, watch)| watch.clone())
    }
}

impl Drop for NameWatches {
    fn drop(&mut self) {
        self.names.values().for_each(NameWatch::set);
    }
}
