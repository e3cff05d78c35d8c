//! The names of the keys of one call.

use crate::engine::Engine;
use crate::table::Pin;
use crate::types::{Key, ToKey};

/// Keeps the names of several keys known until their leases have them. It is empty unless the
/// manager keeps names.
#[derive(Default)]
pub(crate) struct Names(Vec<(Key, Pin)>);

impl Names {
    pub(crate) fn add(&mut self, engine: &Engine, key: Key, named: &impl ToKey) {
        if let Some(name) = engine.shards().name_to_keep(key, named) {
            self.0.push((key, name));
        }
    }

    /// Called after the last [`add`](Self::add).
    #[inline]
    pub(crate) fn sort(&mut self) {
        if self.0.len() > 1 {
            self.0.sort_unstable_by_key(|name| name.0);
        }
    }

    /// Drops the names. Afterwards it needs no drop.
    #[inline]
    pub(crate) fn free(&mut self) {
        if self.0.capacity() > 0 {
            self.0 = vec![];
        }
    }

    pub(crate) fn of(&self, key: Key) -> Option<Pin> {
        let at = self.0.binary_search_by_key(&key, |name| name.0).ok()?;
        Some(self.0[at].1.clone())
    }
}
