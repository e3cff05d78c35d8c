//! What operators are told about the connections of one node.

use std::net::SocketAddr;
use std::sync::Arc;

use super::error::NetworkError;
use super::queue::Dropped;
use crate::node::Node;

/// Why a listener has closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// It has failed the check of the security, or speaks another protocol.
    Stranger,
    /// It has sent or read nothing in time, or had to make room for another handshake.
    Slow,
    Oversized,
    Full,
}

#[derive(Clone, Debug)]
pub(super) struct Events {
    pub(super) label: Arc<str>,
}

#[expect(clippy::unused_self)]
impl Events {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            label: node.label().into(),
        }
    }

    /// A listener has let a peer in. `closed` follows.
    pub(super) fn accepted(&self, _from: SocketAddr, _label: &str) {}

    pub(super) fn closed(&self) {}

    pub(super) fn refused(&self, _from: SocketAddr, _reason: Refused) {}

    /// This node has connected to a listener. `disconnected` follows.
    pub(super) fn connected(&self, _address: &str) {}

    pub(super) fn disconnected(&self) {}

    /// A connection to a listener has ended or was not made. A new try follows.
    pub(super) fn failed(&self, _error: &NetworkError, _is_first: bool) {}

    pub(super) fn dropped(&self, _reason: Dropped) {}

    /// The node has refused a message, which may be of a later version.
    pub(super) fn bad_message(&self) {}
}
