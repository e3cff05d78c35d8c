//! The addresses that a node knows, and the nodes to which they lead.
//!
//! A node has one connection to each other node, however many addresses lead there. The handshake
//! tells which node has answered. An address has one of these states:
//!
//! | state | event | next state |
//! |---|---|---|
//! | connecting, down | a handshake succeeds | leads to that node, which may be this one |
//! | connecting, down | the handshake fails | down |
//! | leads to a node | it is in doubt, and a further handshake succeeds | leads to that node |
//! | leads to a node | that is closing, is silent, has gone, or has a rival log | down |
//! | down | some node is connected, and none lists the address | forgotten, unless it was given |
//!
//! # Addresses in doubt
//!
//! A name may lead to a wrong node for a moment, and a connection that is made then stays healthy.
//! The node that was meant would never be called. So an address is dialed again for as long as it
//! is [in doubt](Peers::doubt). That ends no connection to a node which another address leads to.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::error::NetworkError;
use super::lineage::{KnownLogs, Lineage};
use super::table::{CallTable, CallTarget};
use crate::types::SlabMap;

/// A listener that a node connects to.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Peer {
    /// Its address, as it was given or learned.
    pub address: String,
    /// Whether calls can go to it now.
    pub is_connected: bool,
    /// Why they can't, once a try has failed.
    pub error: Option<NetworkError>,
}

#[derive(Default)]
pub(super) struct Peers {
    pub(super) states: SlabMap<Arc<str>, AddressState>,
    /// By their origins. This node is among them while it listens.
    pub(super) nodes: SlabMap<u64, CallTarget>,
    pub(super) given: Vec<Arc<str>>,
    pub(super) lineage: Lineage,
    pub(super) known_logs: KnownLogs,
    /// The address of the listener that this node has had.
    pub(super) former: Option<Arc<str>>,
}

pub(super) enum AddressState {
    Connecting,
    /// With the origin of the node.
    LeadsTo(u64),
    Down(NetworkError),
}

impl Peers {
    /// The other nodes.
    pub(super) fn connected(&self) -> impl Iterator<Item = &CallTarget> {
        self.nodes.values().filter(|node| node.outlet.is_some())
    }

    pub(super) fn wanted(&self) -> BTreeSet<Arc<str>> {
        let learned = self.connected().flat_map(|node| &node.news.addresses);
        self.given.iter().chain(learned).cloned().collect()
    }

    pub(super) fn table(&self) -> CallTable {
        CallTable(self.nodes.values().cloned().collect())
    }

    pub(super) fn addresses_of(&self, origin: u64) -> Vec<Arc<str>> {
        let states = self.states.iter();
        states
            .filter(|(_, state)| matches!(state, AddressState::LeadsTo(node) if *node == origin))
            .map(|(address, _)| Arc::clone(address))
            .collect()
    }

    /// Removes a node, and notes the error for its addresses.
    pub(super) fn disconnect(&mut self, origin: u64, error: &NetworkError) {
        self.nodes.remove(&origin);
        for address in self.addresses_of(origin) {
            self.states
                .insert(address, AddressState::Down(error.clone()));
        }
    }

    /// Changes the state of an address. Its former node is removed if no other one leads there.
    pub(super) fn set(&mut self, address: &Arc<str>, state: AddressState) {
        if let Some(AddressState::LeadsTo(former)) = self.states.insert(Arc::clone(address), state)
            && self.addresses_of(former).is_empty()
        {
            self.nodes.remove(&former);
        }
    }

    /// The node of an address, if the address may be that of another one.
    ///
    /// Members list each other by their own addresses, so any other name is proof. Other listeners
    /// may have several names, and only two listed ones for one node are suspect. A load balancer
    /// is in no list.
    pub(super) fn doubt(&self, address: &Arc<str>) -> Option<&CallTarget> {
        let &AddressState::LeadsTo(origin) = self.states.get(address)? else {
            return None;
        };
        let node = self.nodes.get(&origin);
        let node = node.filter(|node| node.name != *address)?;
        let lists = || self.nodes.values().map(|node| &node.news.addresses);
        let is_listed = lists().any(|list| list.contains(address));
        let is_in_doubt = if self.is_cluster() {
            is_listed
        } else {
            (is_listed || lists().all(Vec::is_empty)) && self.addresses_of(origin).len() > 1
        };
        is_in_doubt.then_some(node)
    }

    fn is_cluster(&self) -> bool {
        self.lineage.0.is_some()
    }

    /// All addresses but those of the node with that origin.
    pub(super) fn list(&self, own: u64) -> Vec<Peer> {
        let peers = self.states.iter().filter_map(|(address, state)| {
            let other = self.doubt(address).filter(|_| self.is_cluster());
            let error = match (state, other) {
                (_, Some(other)) => Some(NetworkError::OtherMember {
                    address: address.to_string(),
                    member: other.name.to_string(),
                }),
                (AddressState::LeadsTo(origin), _) if *origin == own => return None,
                (AddressState::Down(error), _) => Some(error.clone()),
                _ => None,
            };
            Some(Peer {
                address: address.to_string(),
                is_connected: matches!(state, AddressState::LeadsTo(_)) && error.is_none(),
                error,
            })
        });
        peers.collect()
    }
}
