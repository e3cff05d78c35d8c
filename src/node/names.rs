//! The names that a node keeps for operators: the labels of its clients, and the names of keys that
//! no record may have. All are bounded, and forget what was used longest ago.
//!
//! No other lock is taken under the one around them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::label::ClientRun;
use crate::types::{HolderId, Key, Timestamp};

/// A map that keeps the last `N` keys that were put in, and up to as many before those.
struct RecentMap<K, V, const N: usize> {
    newer: BTreeMap<K, V>,
    older: BTreeMap<K, V>,
}

impl<K, V, const N: usize> Default for RecentMap<K, V, N> {
    fn default() -> Self {
        Self {
            newer: BTreeMap::new(),
            older: BTreeMap::new(),
        }
    }
}

impl<K: Ord, V, const N: usize> RecentMap<K, V, N> {
    /// The value of the key, which is made if there is none.
    fn put(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        let known = self.older.remove(&key);
        if self.newer.len() == N && !self.newer.contains_key(&key) {
            self.older = std::mem::take(&mut self.newer);
        }
        (self.newer.entry(key)).or_insert_with(|| known.unwrap_or_else(value))
    }

    fn get(&self, key: &K) -> Option<&V> {
        self.newer.get(key).or_else(|| self.older.get(key))
    }
}

/// A client that has called the node, or whose locks have arrived there.
#[derive(Clone)]
pub(super) struct Acquaintance {
    pub(super) client: Arc<ClientRun>,
    /// The time of one of its last frames. Its link has that of the very last.
    pub(super) heard: Option<Timestamp>,
}

/// See the head of this file.
#[derive(Default)]
pub(super) struct OperatorNames {
    /// This node's own coordinator, which is never forgotten.
    own: Option<Arc<ClientRun>>,
    /// By their origins.
    clients: RecentMap<u64, Acquaintance, 8192>,
    /// The keys that may have been in a deadlock.
    awaited: RecentMap<Key, Arc<[u8]>, 1024>,
    /// The keys that may outlast the record with their name: a minimum hold or a lock-delay blocks
    /// them, or a further hold keeps their lease.
    outlasting: RecentMap<Key, Arc<[u8]>, 16_384>,
}

impl OperatorNames {
    pub(super) fn set_own(&mut self, client: ClientRun) {
        self.own = Some(Arc::new(client));
    }

    /// Notes a frame of a client.
    pub(super) fn note_frame(&mut self, origin: u64, label: Option<&str>, at: Timestamp) {
        let new = || Acquaintance {
            client: Arc::new(ClientRun::new(origin, label)),
            heard: None,
        };
        self.clients.put(origin, new).heard = Some(at);
    }

    /// Notes the last frame of a link that has ended.
    pub(super) fn note_last_frame(&mut self, origin: u64, at: Timestamp) {
        let RecentMap { newer, older } = &mut self.clients;
        if let Some(known) = newer.get_mut(&origin).or_else(|| older.get_mut(&origin)) {
            known.heard = known.heard.max(Some(at));
        }
    }

    /// Notes a client whose lock has arrived.
    pub(super) fn note_client(&mut self, client: &Arc<ClientRun>) {
        self.clients.put(client.origin, || Acquaintance {
            client: Arc::clone(client),
            heard: None,
        });
    }

    /// The coordinator that has made the id, if this node has heard of that.
    pub(super) fn client_of(&self, id: HolderId) -> Option<&Arc<ClientRun>> {
        let maps = [&self.clients.newer, &self.clients.older].into_iter();
        let nearest =
            maps.filter_map(|map| map.range(..=ClientRun::last_origin_of(id)).next_back());
        let nearest = nearest.map(|(_, known)| &known.client).chain(&self.own);
        let makers = nearest.filter(|client| client.has_made(id));
        makers.max_by_key(|client| client.origin)
    }

    pub(super) fn clients(&self) -> Vec<Acquaintance> {
        let RecentMap { newer, older } = &self.clients;
        newer.values().chain(older.values()).cloned().collect()
    }

    pub(super) fn note_awaited(&mut self, key: Key, name: &Arc<[u8]>) {
        self.awaited.put(key, || Arc::clone(name));
    }

    pub(super) fn awaited(&self, key: Key) -> Option<Arc<[u8]>> {
        self.awaited.get(&key).cloned()
    }

    pub(super) fn note_outlasting(&mut self, key: Key, name: &Arc<[u8]>) {
        self.outlasting.put(key, || Arc::clone(name));
    }

    pub(super) fn outlasting(&self, key: Key) -> Option<Arc<[u8]>> {
        self.outlasting.get(&key).cloned()
    }
}
