//! The names of keys in a move: those that routing needs, and those that introspection shows to people.

use std::sync::Arc;

use super::NodeHandler;
use crate::table::Layout;
use crate::types::Key;

impl<L: Layout> NodeHandler<'_, L> {
    /// Gives introspection the names of an export's keys, before their leases are added: so their grants have names too.
    ///
    /// A name is forgotten when the last lease of its key ends. So after an import that fails, the caller has to
    /// [`forget_names`](Self::forget_names).
    pub(super) fn show_names(self, names: &[(Key, Arc<[u8]>)]) {
        let observers = &self.engine.observers;
        for (key, name) in names.iter().filter(|_| observers.keeps_names()) {
            observers.set_name(*key, &String::from_utf8_lossy(name).into());
        }
    }

    /// Undoes [`show_names`](Self::show_names). The keys have no leases.
    pub(super) fn forget_names(self, names: &[(Key, Arc<[u8]>)]) {
        for (key, _) in names {
            self.engine.observers.forget(*key);
        }
    }
}
