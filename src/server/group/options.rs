//! The options of a group's node.

use std::fmt;
use std::path::PathBuf;

use crate::server::error::ServerError;
use crate::server::syntax::{check_cluster_name, check_secrets, parse_peer};

/// The group that a server is a node of: see [`Storage::group`](crate::server::Storage::group).
///
/// ```
/// use tenure::server::{GroupOptions, Server, Storage};
///
/// # let secret = "mR1c9p2Yx7TqLw0eZs4Vb8";
/// let group = GroupOptions::new("orders", secret).peers(["node-1:7379", "node-2:7379", "node-3:7379"]);
/// let builder = Server::builder(Storage::group("/var/lib/tenure", group)).listen(([0, 0, 0, 0], 7379));
/// ```
#[derive(Clone)]
#[must_use]
pub struct GroupOptions {
    name: String,
    secret: String,
    peers: Vec<String>,
}

impl GroupOptions {
    /// The group of that name. Its nodes authenticate each other by the secret: 16 or more random characters.
    ///
    /// During a rotation, give two secrets with a comma between them. The node uses the first, and accepts both.
    pub fn new(name: impl Into<String>, secret: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            secret: secret.into(),
            peers: vec![],
        }
    }

    /// The `HOST:PORT` of each node of a new group, this one included, at which both clients and the other nodes reach it.
    ///
    /// The group is founded once all of them run with empty directories. After that the list has no effect. A node without
    /// it waits to be added to a group. A single address makes a group of the directory of a single server.
    pub fn peers(mut self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.peers.extend(addresses.into_iter().map(Into::into));
        self
    }

    pub(crate) fn check(self, directory: PathBuf) -> Result<GroupConfig, ServerError> {
        let invalid = |option| move |cause: String| ServerError::invalid(option, cause);
        check_cluster_name(&self.name).map_err(invalid("group"))?;
        let secrets = check_secrets(&self.secret).map_err(invalid("group-secret"))?;
        let peers: Result<Vec<_>, _> = self.peers.iter().map(|it| parse_peer(it)).collect();
        let mut peers = peers.map_err(invalid("peers"))?;
        peers.sort();
        if let Some([twice, _]) = peers.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(invalid("peers")(format!(
                "{twice} is listed twice: give each node once"
            )));
        }
        Ok(GroupConfig {
            name: self.name,
            secrets,
            peers,
            directory,
        })
    }
}

/// Without the secret.
impl fmt::Debug for GroupOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupOptions")
            .field("name", &self.name)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// [`GroupOptions`] that were checked.
pub(crate) struct GroupConfig {
    pub(super) name: String,
    pub(super) secrets: Vec<String>,
    /// Sorted.
    pub(super) peers: Vec<String>,
    pub(super) directory: PathBuf,
}
