//! Where a server keeps its tokens and locks.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

#[cfg(feature = "cluster")]
use super::cluster::{self, ClusterConfig, ClusterOptions};
use super::config::Config;
use super::error::ServerError;
use super::group::{self, GroupConfig, GroupOptions};
use super::keyspace::SharedKeyspaces;
use super::lifecycle::Lifecycle;
use super::router::Deployment;
use super::standalone;
use super::syntax::{check_literal_path, check_plain_path};
use crate::raft::log::TOKENS;

/// Where a server keeps its tokens and locks.
///
/// There is no default. A server that starts with another storage than before knows nothing of the
/// locks that clients still hold. Its tokens are higher, since they begin at the
/// [clock](super::ServerBuilder::clock_tokens).
#[derive(Clone, Debug)]
pub struct Storage(StorageChoice);

#[derive(Clone, Debug)]
enum StorageChoice {
    Memory,
    Directory(PathBuf),
    Group(PathBuf, GroupOptions),
    #[cfg(feature = "cluster")]
    Cluster(ClusterOptions),
}

impl Storage {
    /// A data directory, which is created if it is missing. A lock that was acknowledged survives
    /// any crash, with its token.
    ///
    /// One server at a time can use it. A path that does not exist is refused if it is empty or
    /// looks unexpanded, such as `~/locks` or `$DATA`. A new directory needs an absolute path: with
    /// a relative one, a restart from another working directory would begin without the locks.
    ///
    /// No lock ends early, whatever the wall clock does. Downtime counts against a TTL only on
    /// Linux, and only if the machine has not restarted. A renewal counts from its arrival, not
    /// from its sync.
    ///
    /// # Disk space
    ///
    /// The file `log/reserve` holds 4 MiB and 1.5 times the size of the locks. If that does not
    /// fit, new locks get `MISCONF`, while renewals and releases use the reserve. If it is used up,
    /// all commands fail until there is space.
    ///
    /// # Copies
    ///
    /// Clients may hold locks that a copy lacks, for a time that the copy does not know. So a
    /// server refuses copied files until they are repaired.
    /// [The manual](crate::manual::server_operations#backups) has the steps.
    ///
    /// - A move to another disk looks like a restore. If the original has not run since, delete
    ///   `log/origin` before the start.
    /// - `chown`, `chmod`, `touch` and hard links make no copy.
    /// - A snapshot of a whole disk is not recognised. Nor is a copy from the last seconds before a
    ///   power loss, if it is written over the original files.
    /// - On a file system without times of creation, fewer copies are recognised.
    /// - A running server keeps renaming `log/witness-…`, so a backup tool may report it as
    ///   missing.
    ///
    /// # After a restart
    ///
    /// A lock may last up to a second longer, and by any downtime that the server can't measure.
    ///
    /// # After a repair
    ///
    /// A lock that a repair has read may have passed to another client since. So its name is
    /// *blocked* for the lock's remaining time. `INFO` counts such names in `tenure_unconfirmed`,
    /// and has `tenure_quiet:1` while no lock at all is granted.
    ///
    /// Reads and renewals find no lock at a blocked name, and a command that would create it gets
    /// `LOADING` or waits. `DEL`, or `TENURE.UNLOCK` with the holder's value, unblocks it. To
    /// shorten the wait for all names, stop the clients that may hold a lock for longer, and repair
    /// again.
    #[must_use]
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        Self(StorageChoice::Directory(path.into()))
    }

    /// The server is a node of a [replicated group](crate::manual::server_groups), with that
    /// [directory](Self::directory). Locks are served while a majority of the nodes runs.
    ///
    /// All nodes need the same `token_suffix`, `databases` and `max_argument`, and all or none must
    /// require passwords. A node that differs is refused. Give them the same `max_memory` too,
    /// since the size of a request follows it.
    ///
    /// # A change of the leader
    ///
    /// A client stays connected if its node reaches the next leader in time, and each command runs
    /// at most once. Waiting clients keep their timeouts, but lose their turn. A client is
    /// disconnected, and its last commands may have run, in these cases:
    ///
    /// - Its node has no leader for twice the leader timeout, or has fallen behind a compaction.
    /// - More than 128 KiB of its replies were lost with the leader.
    ///
    /// A lock lasts longer by the outage, the time of a running script, and up to a second.
    ///
    /// # Copies
    ///
    /// A node whose directory is a copy has no vote until it has heard enough peers with original
    /// directories: two in a group of three, and three in a group of five. So a group of copies
    /// grants nothing. To move a whole group, copy it while all nodes are stopped, and delete
    /// `log/origin` in each copy. An outdated node is logged, and counted in
    /// `tenure_failures_total{task="restore"}`.
    ///
    /// A peer learns of a node's progress within two heartbeats, and may forget the last half
    /// minute in a power loss. A group of one waits 2 s at its start, and stops serving if a larger
    /// group that it belonged to calls it.
    #[must_use]
    pub fn group(directory: impl Into<PathBuf>, options: GroupOptions) -> Self {
        Self(StorageChoice::Group(directory.into(), options))
    }

    /// No persistence, for tests. After a restart **all locks are free**, whatever their holders
    /// believe. The tokens go on rising, so a resource that checks them refuses those holders.
    #[must_use]
    pub fn in_memory() -> Self {
        Self(StorageChoice::Memory)
    }

    /// The server is a node of a [cluster](crate::manual::server_clusters), whose store has the
    /// locks. Needs the feature `cluster`.
    ///
    /// A lock that expires within the node's authority lease stays in memory. Any other is written
    /// to the store before the reply. While the store is down, those fail at once, and all others
    /// after a term.
    ///
    /// A command waits up to 2 s for a shard that moves, and then gets `TRYAGAIN` or `CLUSTERDOWN`.
    /// If the last node restarts, no name is served for a term. After a failover, a lock lasts
    /// longer by the outage, and by up to a second or an eighth of its remaining time.
    #[cfg(feature = "cluster")]
    #[must_use]
    pub fn cluster(options: ClusterOptions) -> Self {
        Self(StorageChoice::Cluster(options))
    }

    pub(super) fn check(self, config: &Config) -> Result<Backend, ServerError> {
        Ok(match self.0 {
            StorageChoice::Memory => Backend::Memory,
            StorageChoice::Directory(path) => Backend::Directory(check_directory(path)?),
            StorageChoice::Group(path, options) => {
                let group = options.check(check_directory(path)?)?;
                if config.is_exposed() {
                    group.check_strength()?;
                }
                Backend::Group(group)
            }
            #[cfg(feature = "cluster")]
            StorageChoice::Cluster(options) => Backend::Cluster(options.check()?),
        })
    }
}

fn check_directory(path: PathBuf) -> Result<PathBuf, ServerError> {
    // However odd its name, a directory that is in use must be found again.
    if let Some(text) = path.to_str().filter(|_| !path.exists()) {
        let checked = check_literal_path(text).and_then(|()| check_plain_path(text));
        checked.map_err(|cause| {
            ServerError::invalid("data", format!("the data directory is refused: {cause}"))
        })?;
    }
    if path.is_relative() && !path.join(TOKENS).exists() {
        let cause = format!(
            "this working directory has no data in {}. If the server has run before, give the \
             absolute path of its directory. A new directory needs an absolute path too",
            path.display()
        );
        return Err(ServerError::invalid("data", cause));
    }
    Ok(path)
}

/// A [`Storage`] that was checked.
pub(super) enum Backend {
    Memory,
    Directory(PathBuf),
    Group(GroupConfig),
    #[cfg(feature = "cluster")]
    Cluster(ClusterConfig),
}

/// The work of an open storage. It ends after the last step of its lifecycle, or earlier with an
/// error.
pub(super) type StorageFuture = Pin<Box<dyn Future<Output = Result<(), ServerError>> + Send>>;

impl Backend {
    /// Opens the storage of a server that has bound `address`.
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))]
    pub(super) async fn open(
        self,
        config: &mut Config,
        address: SocketAddr,
        shards: Arc<SharedKeyspaces>,
        lifecycle: Lifecycle,
    ) -> Result<(Deployment, StorageFuture), ServerError> {
        Ok(match self {
            Self::Memory => (
                Deployment::Standalone,
                Box::pin(standalone::in_memory(shards, lifecycle.stop)),
            ),
            Self::Directory(path) => (
                Deployment::Standalone,
                Box::pin(standalone::open(path, shards, lifecycle.stop).await?),
            ),
            Self::Group(options) => {
                let (group, work) = group::open(options, config, shards, lifecycle).await?;
                (Deployment::Group(group), Box::pin(work))
            }
            #[cfg(feature = "cluster")]
            Self::Cluster(options) => {
                config.databases = 1;
                let (member, work) =
                    cluster::join(options, config, address, shards, lifecycle).await?;
                (Deployment::Cluster(member), Box::pin(work))
            }
        })
    }
}
