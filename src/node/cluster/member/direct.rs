//! A member's listener, and the endpoints of the other members' listeners.
//!
//! A member publishes its endpoint as a blob of its session, and joins only once that has worked.
//! The blob has the origin of its node, as 8 bytes in little-endian order, and then the address. A
//! member without a listener ignores it.
//!
//! A store may lose a blob. So once in a term a member reads its own again, and those that it has
//! not found.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::node::cluster::map::Map;
use crate::node::cluster::{SessionId, Store, StoreError};
use crate::node::network::{Endpoint, Hearing, Listener, Monitor, NetworkError};
use crate::types::SlabMap;

/// The highest number of a blob. The others of a session are removed from the lowest up.
const ENDPOINT_BLOB: u64 = u64::MAX >> 1;

/// `None` for a member that has published none.
type Endpoints = SlabMap<SessionId, Option<Endpoint>>;

pub(crate) struct Direct {
    pub(crate) listener: Listener,
    pub(in crate::node) monitor: Monitor,
    own: Endpoint,
    term: Duration,
    /// Only the worker changes it, and holds the lock for no call of the store.
    known: Mutex<KnownEndpoints>,
}

#[derive(Clone, Default)]
struct KnownEndpoints {
    /// Of the members that may have shards.
    endpoints: Endpoints,
    checked: Option<EndpointCheck>,
}

/// When this session's endpoint was last found in the store.
#[derive(Clone, Copy)]
struct EndpointCheck {
    session: SessionId,
    at: Instant,
}

/// A member with a listener, in another process.
pub(super) struct PeerContact {
    pub(super) session: SessionId,
    pub(super) hearing: Hearing,
    pub(super) hears_us: bool,
    pub(super) has_our_address: bool,
}

impl Direct {
    pub(crate) fn new(listener: Listener, term: Duration) -> Result<Self, NetworkError> {
        Ok(Self {
            monitor: listener.monitor()?,
            own: listener.endpoint(),
            listener,
            term,
            known: Mutex::default(),
        })
    }

    /// Opens the listener once the cluster exists. Publishes this member's endpoint, and reads
    /// those of new members. It monitors them if it `takes_shards`.
    pub(super) fn follow(
        &self,
        store: &dyn Store,
        session: SessionId,
        map: &Map,
        takes_shards: bool,
    ) -> Result<(), StoreError> {
        if !map.shards.is_empty() {
            self.listener.open(Some(map.settings.cluster_id));
        }
        let known = self.known.lock().clone();
        let last = known.checked.filter(|last| last.session == session);
        let is_due = last.is_none_or(|last| last.at.elapsed() > self.term);
        if is_due {
            if last.is_none() || store.blob(session, ENDPOINT_BLOB)?.is_none() {
                let blob = [&self.own.origin.to_le_bytes(), self.own.address.as_bytes()].concat();
                store.put_blob(session, ENDPOINT_BLOB, &blob)?;
            }
            let at = Instant::now();
            self.known.lock().checked = Some(EndpointCheck { session, at });
        }
        let mut endpoints = Endpoints::new();
        for (&member, _) in map.servers() {
            let endpoint = match known.endpoints.get(&member) {
                _ if member == session => Some(self.own.clone()),
                Some(endpoint) if endpoint.is_some() || !is_due => endpoint.clone(),
                _ => (store.blob(member, ENDPOINT_BLOB)?).and_then(|blob| parse(&blob)),
            };
            endpoints.insert(member, endpoint);
        }
        if endpoints != known.endpoints {
            let all: Vec<_> = endpoints.values().flatten().collect();
            (self.listener).announce(all.iter().map(|own| own.address.clone()).collect());
            if takes_shards {
                self.monitor.follow(&all);
            }
            self.known.lock().endpoints = endpoints;
        }
        Ok(())
    }

    /// In the order of their sessions.
    pub(super) fn contacts(&self) -> Vec<PeerContact> {
        let mut contacts = Vec::new();
        for (&session, endpoint) in &self.known.lock().endpoints {
            if let Some(endpoint) = endpoint
                && endpoint.origin != self.own.origin
            {
                contacts.push(PeerContact {
                    session,
                    hearing: self.monitor.hearing(endpoint.origin),
                    hears_us: self.monitor.is_heard_by(endpoint.origin),
                    has_our_address: endpoint.address == self.own.address,
                });
            }
        }
        contacts
    }

    /// Whether this member, another one, or a client reaches the listener. Behind NAT, a member
    /// may not reach itself.
    pub(super) fn is_called(&self) -> bool {
        self.monitor.is_heard_by(self.own.origin)
            || self.contacts().iter().any(|contact| contact.hears_us)
            || self.listener.has_callers()
    }

    /// Whether this member's tries to reach its own address have failed.
    pub(super) fn misses_itself(&self) -> bool {
        self.monitor.hearing(self.own.origin).is_lost()
    }
}

fn parse(blob: &[u8]) -> Option<Endpoint> {
    let (origin, address) = blob.split_first_chunk()?;
    Some(Endpoint {
        address: str::from_utf8(address).ok()?.into(),
        origin: u64::from_le_bytes(*origin),
    })
}
