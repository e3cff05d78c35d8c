//! Why a node could not listen or connect.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use crate::BuildError;

/// Why a call of the [network](super) failed, or why a [peer](super::Peer) is not connected.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NetworkError {
    /// An option or a secret is invalid.
    BadOption {
        /// Which one, and what it has to be.
        reason: &'static str,
    },
    /// An address is invalid.
    BadAddress {
        /// The address, without any password in it.
        address: String,
        /// What it has to be.
        reason: &'static str,
    },
    /// The certificates or the key can't be used.
    Tls {
        /// What is wrong. It never quotes them.
        reason: String,
    },
    /// Peers would refuse the listener's own certificate. It does not name the listener's address,
    /// is not valid now, or is not from the listener's own authorities.
    #[non_exhaustive]
    Certificate {
        /// The listener's address.
        address: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The node could not be built.
    Build(Arc<BuildError>),
    /// A thread could not be started.
    Thread(Arc<io::Error>),
    /// The system refused to listen at the address.
    Bind {
        /// That address.
        address: String,
        /// The system's error.
        cause: Arc<io::Error>,
    },
    /// A listener without security would be reachable from other machines.
    Exposed {
        /// Its address.
        address: String,
    },
    /// No connection to the address was made, or it has ended.
    Unreachable {
        /// That address.
        address: String,
        /// The last error.
        cause: Arc<io::Error>,
    },
    /// One side did not accept the other's secret or certificate, or they have different kinds of
    /// [`Security`](super::Security). Another kind of server gives this error too.
    Refused {
        /// The listener's address.
        address: String,
        /// The error of the handshake.
        cause: Arc<io::Error>,
    },
    /// The listener has [all its connections](super::Network::max_connections).
    Full {
        /// Its address.
        address: String,
    },
    /// The listener's node has another name, routing, number of epoch bits, key hash or hash seed.
    OtherCluster {
        /// Its address.
        address: String,
        /// The name of its cluster.
        name: String,
    },
    /// The listener is of a cluster with this name, but with another store than the first one that
    /// this node has met. The two know nothing of each other's locks.
    OtherStore {
        /// Its address.
        address: String,
    },
    /// The address of one member leads to another one, as after a stale answer of a name server. It
    /// is tried again until it leads to its own member.
    #[non_exhaustive]
    OtherMember {
        /// That address.
        address: String,
        /// The address of the member that has answered.
        member: String,
    },
    /// The listener has a log that began with the same keys as a log that this node has met before.
    /// The two know nothing of each other's locks.
    #[non_exhaustive]
    RivalLog {
        /// Its address.
        address: String,
        /// The id of its log.
        log: u64,
    },
    /// The listener has shut down, or its member has left.
    Closed {
        /// Its address.
        address: String,
    },
    /// The listener speaks another protocol, or another version of it. Different versions don't
    /// work together: stop all nodes and clients, and then start them all with one version.
    Protocol {
        /// Its address.
        address: String,
    },
    /// Some releases had no answer within the call timeout. Their locks end with their TTL.
    Undelivered,
    /// The network has stopped.
    Stopped,
}

impl NetworkError {
    /// Whether another try needs a change by an operator.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::Refused { .. }
                | Self::OtherCluster { .. }
                | Self::OtherStore { .. }
                | Self::RivalLog { .. }
                | Self::Protocol { .. }
        )
    }

    pub(super) fn is_closed_port(&self) -> bool {
        matches!(self, Self::Unreachable { cause, .. } if cause.kind() == io::ErrorKind::ConnectionRefused)
    }

    pub(super) fn unreachable(address: &str, cause: impl Into<io::Error>) -> Self {
        Self::Unreachable {
            address: address.to_owned(),
            cause: Arc::new(cause.into()),
        }
    }
}

impl fmt::Display for NetworkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadOption { reason } => f.write_str(reason),
            Self::BadAddress { address, reason } => {
                write!(f, "the address {address:?} can't be used: {reason}")
            }
            Self::Tls { reason } => f.write_str(reason),
            Self::Certificate { address, reason } => {
                write!(f, "the certificate of the listener at {address} {reason}")
            }
            Self::Build(error) => write!(f, "could not build the node: {error}"),
            Self::Thread(error) => write!(f, "could not start the network's threads: {error}"),
            Self::Bind { address, cause } => write!(
                f,
                "could not listen at {address} ({cause}): choose a free port on an address of \
                 this machine, or set `Network::bind`"
            ),
            Self::Exposed { address } => write!(
                f,
                "any program that reaches {address} could take and end locks: use `Security::secret` or \
                 `Security::tls_files`, or else `Security::open_to_anyone`"
            ),
            Self::Unreachable { address, cause } => write!(
                f,
                "could not reach {address} ({cause}): check that a node listens there"
            ),
            Self::Refused { address, cause } => write!(
                f,
                "the handshake with {address} failed ({cause}): check that a node listens there, \
                 with the same secret or a trusted certificate for that address"
            ),
            Self::Full { address } => write!(
                f,
                "{address} takes no more connections: raise its `max_connections`, or let the \
                 tasks of a process share one client"
            ),
            Self::OtherCluster { address, name } => write!(
                f,
                "{address} is a node of the cluster {name:?}, with another name, routing, \
                 `epoch_bits`, `key_hash` or hash seed: check the address, and build this node \
                 like the others"
            ),
            Self::OtherStore { address } => write!(
                f,
                "{address} and another node have one cluster name but different stores: stop the \
                 member whose store is wrong, or connect anew if the cluster was set up anew"
            ),
            Self::OtherMember { address, member } => write!(
                f,
                "{address} leads to the member at {member}: check the name server or proxy, and \
                 give each member an address that leads to it alone"
            ),
            Self::RivalLog { address, log } => write!(
                f,
                "log {log} at {address} and another log began with the same keys: stop the wrong \
                 one, or connect anew if the log was set up anew"
            ),
            Self::Closed { address } => write!(f, "{address} has shut down"),
            Self::Protocol { address } => write!(
                f,
                "{address} speaks another protocol, or another version of it: check the \
                 address, or stop all nodes and clients, and then start them all with one version"
            ),
            Self::Undelivered => {
                f.write_str("some releases had no answer in time; their locks end with their TTL")
            }
            Self::Stopped => f.write_str("the network has stopped: connect again"),
        }
    }
}

impl Error for NetworkError {}
