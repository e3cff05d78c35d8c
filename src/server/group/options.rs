//! The options of a group's node.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::raft::Timeouts;
use crate::server::error::ServerError;
use crate::server::syntax::{check_cluster_name, check_secrets, parse_peer};

/// The group that a server is a node of: see [`Storage::group`](crate::server::Storage::group).
///
/// ```
/// use tenure::server::{GroupOptions, Server, Storage};
///
/// # let (secret, password) = (String::new(), String::new());
/// let peers = ["node-1:7379", "node-2:7379", "node-3:7379"];
/// let group = GroupOptions::new("orders", secret).peers(peers);
/// let storage = Storage::group("/var/lib/tenure", group);
/// let builder = Server::builder(storage).listen(([0, 0, 0, 0], 7379)).password(password);
/// ```
#[derive(Clone)]
#[must_use]
pub struct GroupOptions {
    name: String,
    secret: String,
    peers: Vec<String>,
    timeouts: Timeouts,
}

fn check_timeouts(timeouts: Timeouts) -> Result<Timeouts, ServerError> {
    for (option, timeout) in [
        ("election-timeout", timeouts.election),
        ("leader-timeout", timeouts.leader),
        ("commit-timeout", timeouts.commit),
    ] {
        if !Timeouts::RANGE.contains(&timeout) {
            let cause = format!("{timeout:?} is out of range: give 100 ms to 10 minutes");
            return Err(ServerError::invalid(option, cause));
        }
    }
    Ok(timeouts)
}

impl GroupOptions {
    /// The group of that name. Its nodes authenticate each other by the secret: 16 or more random
    /// characters. Beyond loopback, a sample or a pattern such as all zeros is refused.
    ///
    /// During a rotation, give two secrets with a comma or a line break between them. The node
    /// uses the first, and accepts both.
    pub fn new(name: impl Into<String>, secret: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            secret: secret.into(),
            peers: vec![],
            timeouts: Timeouts::default(),
        }
    }

    /// The `HOST:PORT` of each node of a new group, this one included, at which both clients and
    /// the other nodes reach it.
    ///
    /// The group is founded once all of them run with empty directories. After that, the list only
    /// serves to find nodes whose addresses have changed. A node without it waits to be added to a
    /// group. A single address makes a group of the directory of a single server. To found a
    /// group of one in an empty directory, send `TENURE.GROUP FOUND`.
    ///
    /// Host names are resolved at each connection, and keep their last addresses while DNS is down.
    pub fn peers(mut self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.peers.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// The time without a heartbeat after which a follower stands for election; 900 ms by default.
    ///
    /// A ninth of it is the interval of heartbeats. Like the other timeouts, it grows on slow disks
    /// and links. Give all nodes the same, and keep it above two round trips. Each timeout may be
    /// from 100 ms to 10 minutes.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.election = timeout;
        self
    }

    /// The time for which a command waits for a leader, before it gets `CLUSTERDOWN`; 3 s by
    /// default.
    ///
    /// After about this time, the node also disconnects its clients. Keep it above three election
    /// timeouts.
    pub fn leader_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.leader = timeout;
        self
    }

    /// The time for which the leader waits for a majority to store a change, before it stops
    /// serving; 5 s by default.
    pub fn commit_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.commit = timeout;
        self
    }

    pub(crate) fn check(self, directory: PathBuf) -> Result<GroupConfig, ServerError> {
        let invalid = |option| move |cause: String| ServerError::invalid(option, cause);
        check_cluster_name(&self.name).map_err(invalid("group"))?;
        let secrets = check_secrets(&self.secret).map_err(invalid("group-secret"))?;
        let peers: Result<Vec<_>, _> = self.peers.iter().map(|peer| parse_peer(peer)).collect();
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
            timeouts: check_timeouts(self.timeouts)?,
        })
    }
}

/// Omits the secret.
impl fmt::Debug for GroupOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupOptions")
            .field("name", &self.name)
            .field("peers", &self.peers)
            .field("timeouts", &self.timeouts)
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
    pub(super) timeouts: Timeouts,
}
