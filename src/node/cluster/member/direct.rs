//! A member's listener, and the addresses of the other members' listeners.
//!
//! A member publishes its listener's address as a blob of its session, and joins only once that
//! has worked. So the map's format and each `Store` stay as they are, and a member without a
//! listener ignores it.
//!
//! A store may lose a blob. So once in a term a member reads its own again, and those that it has
//! not found.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::node::cluster::map::Map;
use crate::node::cluster::{SessionId, Store, StoreError};
use crate::node::network::Listener;
use crate::types::SlabMap;

/// The highest number of a blob. The others of a session are removed from the lowest up.
const ADDRESS_BLOB: u64 = u64::MAX >> 1;

/// `None` for a member that has published none.
type Addresses = SlabMap<SessionId, Option<Arc<str>>>;

pub(crate) struct Direct {
    pub(crate) listener: Listener,
    term: Duration,
    /// Only the worker takes this lock.
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Of the members that may have shards.
    addresses: Addresses,
    checked: Option<Check>,
}

/// When this session's address was last found in the store.
#[derive(Clone, Copy)]
struct Check {
    session: SessionId,
    at: Instant,
}

impl Direct {
    pub(crate) fn new(listener: Listener, term: Duration) -> Self {
        Self {
            listener,
            term,
            known: Mutex::default(),
        }
    }

    /// Opens the listener once the cluster exists. Publishes this member's address, and reads those
    /// of new members.
    pub(super) fn follow(
        &self,
        store: &dyn Store,
        session: SessionId,
        map: &Map,
    ) -> Result<(), StoreError> {
        if !map.shards.is_empty() {
            self.listener.open(Some(map.settings.cluster_id));
        }
        let mut known = self.known.lock();
        let last = known.checked.filter(|last| last.session == session);
        let is_due = last.is_none_or(|last| last.at.elapsed() > self.term);
        if is_due {
            if last.is_none() || store.blob(session, ADDRESS_BLOB)?.is_none() {
                store.put_blob(session, ADDRESS_BLOB, self.listener.address().as_bytes())?;
            }
            let at = Instant::now();
            known.checked = Some(Check { session, at });
        }
        let mut addresses = Addresses::new();
        for (&member, _) in map.servers() {
            let address = match known.addresses.get(&member) {
                Some(address) if address.is_some() || !is_due => address.clone(),
                _ => store
                    .blob(member, ADDRESS_BLOB)?
                    .and_then(|blob| Some(str::from_utf8(&blob).ok()?.into())),
            };
            addresses.insert(member, address);
        }
        if addresses != known.addresses {
            let peers = addresses.values().flatten().cloned().collect();
            self.listener.announce(peers);
            known.addresses = addresses;
        }
        Ok(())
    }
}
