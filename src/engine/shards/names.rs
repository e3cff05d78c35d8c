//! The names of keys in a move: those that routing needs, and those that introspection shows to people.

use std::sync::Arc;

use super::{Exported, NodeHandler};
use crate::table::Layout;
use crate::types::Key;

impl<L: Layout> NodeHandler<'_, L> {
    /// The name that introspection shows for a key.
    pub(super) fn label_of(self, key: Key) -> Option<(Key, Arc<[u8]>)> {
        Some((key, self.engine.observers.name_of(key)?.as_bytes().into()))
    }

    /// Gives introspection the names of an export's keys, before their leases are added: so their grants have names too.
    ///
    /// A name is forgotten when the last lease of its key ends. So after an import that fails, the caller has to
    /// [`forget_names`](Self::forget_names).
    pub(super) fn show_names(self, export: &Exported) {
        let names = export.names.iter().chain(&export.holders.labels);
        let observers = &self.engine.observers;
        for (key, name) in names.filter(|_| observers.keeps_names()) {
            observers.set_name(*key, &String::from_utf8_lossy(name).into());
        }
    }

    /// Undoes [`show_names`](Self::show_names). The keys have no leases.
    pub(super) fn forget_names(self, export: &Exported) {
        for (key, _) in export.names.iter().chain(&export.holders.labels) {
            self.engine.observers.forget(*key);
        }
    }
}
