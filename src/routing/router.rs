//! Finds the shard of any key. Under [`Routing::Ranges`] that takes the name of a long key, which
//! the table keeps.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

use super::{Gate, NodeRoutes, RoutedShard, Routing, ShardMap, ShardState, ShardedLockReadGuard};
use crate::types::{Epoch, Key, Point, Tick};

/// The names of the keys that are in use (`table/names`).
pub(crate) trait KeyNames {
    /// Passes the key's name to `visit`, if it has one.
    fn read(&self, key: Key, visit: &mut dyn FnMut(&[u8]));
    /// Keeps that name as long as the result lives.
    fn hold(&self, key: Key) -> Option<Arc<dyn Any + Send + Sync>>;
}

/// The routes of a node, with the names of its keys.
#[derive(Clone, Copy)]
pub(crate) struct KeyRouter<'t> {
    pub(crate) routes: &'t NodeRoutes,
    pub(super) names: &'t dyn KeyNames,
}

impl Deref for KeyRouter<'_> {
    type Target = NodeRoutes;

    #[inline]
    fn deref(&self) -> &NodeRoutes {
        self.routes
    }
}

impl<'t> KeyRouter<'t> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn new(routes: &'t NodeRoutes, names: &'t dyn KeyNames) -> Self {
        Self { routes, names }
    }

    /// See [`NodeRoutes::map`]. The result outlives this copy.
    pub(crate) fn map(self) -> ShardedLockReadGuard<'t, ShardMap> {
        self.routes.map()
    }

    /// The gate of the key's shard.
    #[inline]
    pub(crate) fn gate(self, key: Key) -> Gate {
        if self.has_fast_gates {
            return self.fast_gate(key).load().unstopped();
        }
        self.gate_slow(key).unstopped()
    }

    #[inline(never)]
    fn gate_slow(self, key: Key) -> Gate {
        if !self.has_ranges() {
            return self.slow_gate(key);
        }
        let gate = self.at(key, None, |position| self.gate_in_map(position));
        gate.unwrap_or_else(|| Gate::without_name(key))
    }

    /// Whether the key's shard was exported, and has not opened since.
    #[inline(never)]
    pub(crate) fn is_exported(self, key: Key) -> bool {
        if !self.has_ranges() && self.gate(key).is_open() {
            return false;
        }
        let is_exported = self.record_of(key, |record| {
            !record.gate.is_open() && record.exported_for > Epoch::NONE
        });
        is_exported == Some(true)
    }

    /// The end of the own term of the key's shard, if that is open or frozen.
    pub(crate) fn term_of(self, key: Key) -> Option<Tick> {
        self.record_of(key, |record| match record.gate.state() {
            ShardState::Closed => None,
            _ => Some(record.term()),
        })?
    }

    /// Reads the record of the key's shard. `read` must take no lock.
    pub(crate) fn record_of<R>(self, key: Key, read: impl FnOnce(&RoutedShard) -> R) -> Option<R> {
        // The map first: no shard changes between the look-ups of the name and of its record.
        let map = self.routes.map_fast();
        self.at(key, None, |position| map.find(position).map(read))?
    }

    /// Runs `f` on the key's position among the spans, if it has one. `bytes` are those of its
    /// name, if known.
    #[inline]
    pub(crate) fn at<R>(
        self,
        key: Key,
        bytes: Option<&[u8]>,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        if self.routing != Routing::Ranges {
            let slot = self.routing.slot(key);
            return (slot < self.routing.slots()).then(|| f(&slot.to_be_bytes()));
        }
        match (key.exact_bytes(&mut [0; 16]), bytes) {
            _ if key == Key::UNROUTED => None,
            (Some(bytes), _) | (None, Some(bytes)) => Some(f(bytes)),
            (None, None) => {
                let mut f = Some(f);
                let mut result = None;
                self.names
                    .read(key, &mut |name| result = f.take().map(|f| f(name)));
                result
            }
        }
    }

    /// The key's position among the spans, if it has one.
    pub(crate) fn point_of(self, key: Key) -> Option<Point> {
        self.at(key, None, Point::new)
    }

    /// The bytes of a key that [needs its name](NodeRoutes::needs_name).
    pub(crate) fn name_of(self, key: Key) -> Option<Arc<[u8]>> {
        if !self.needs_name(key) {
            return None;
        }
        self.at(key, None, |name| name.into())
    }
}
