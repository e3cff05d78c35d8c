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
use super::keyspace::Shards;
use super::lifecycle::Lifecycle;
use super::router::Placement;
use super::standalone;
use super::syntax::{check_literal_path, check_plain_path};

/// Where a server keeps its tokens and locks.
///
/// There is no default. A server that starts with another storage than before grants its tokens and
/// locks again.
#[derive(Clone, Debug)]
pub struct Storage(Choice);

#[derive(Clone, Debug)]
enum Choice {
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
    /// looks unexpanded, such as `~/locks` or `$DATA`.
    #[must_use]
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        Self(Choice::Directory(path.into()))
    }

    /// The server is a node of a [replicated group](crate::manual::server_groups), with that
    /// [directory](Self::directory). Locks are served while a majority of the nodes runs.
    #[must_use]
    pub fn group(directory: impl Into<PathBuf>, options: GroupOptions) -> Self {
        Self(Choice::Group(directory.into(), options))
    }

    /// No persistence, for tests. After a restart all locks are free and **tokens start again**, so
    /// they fence nothing.
    #[must_use]
    pub fn in_memory() -> Self {
        Self(Choice::Memory)
    }

    /// The server is a node of a [cluster](crate::manual::server_clusters), whose store has the
    /// locks. Needs the feature `cluster`.
    #[cfg(feature = "cluster")]
    #[must_use]
    pub fn cluster(options: ClusterOptions) -> Self {
        Self(Choice::Cluster(options))
    }

    pub(super) fn check(self) -> Result<Backend, ServerError> {
        Ok(match self.0 {
            Choice::Memory => Backend::Memory,
            Choice::Directory(path) => Backend::Directory(check_directory(path)?),
            Choice::Group(path, options) => Backend::Group(options.check(check_directory(path)?)?),
            #[cfg(feature = "cluster")]
            Choice::Cluster(options) => Backend::Cluster(options.check()?),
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
pub(super) type Work = Pin<Box<dyn Future<Output = Result<(), ServerError>> + Send>>;

impl Backend {
    /// The most descriptors that a client takes. A node of a group needs a second one to forward
    /// its commands to a leader without pipes.
    pub(super) fn descriptors(&self) -> u64 {
        1 + u64::from(matches!(self, Self::Group(_)))
    }

    /// Opens the storage of a server that has bound `address`.
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))]
    pub(super) async fn open(
        self,
        config: &mut Config,
        address: SocketAddr,
        shards: Arc<Shards>,
        lifecycle: Lifecycle,
    ) -> Result<(Placement, Work), ServerError> {
        Ok(match self {
            Self::Memory => (
                Placement::Standalone,
                Box::pin(standalone::in_memory(shards, lifecycle.stop)),
            ),
            Self::Directory(path) => (
                Placement::Standalone,
                Box::pin(standalone::open(path, shards, lifecycle.stop).await?),
            ),
            Self::Group(options) => {
                let (group, work) = group::open(options, config, shards, lifecycle).await?;
                (Placement::Group(group), Box::pin(work))
            }
            #[cfg(feature = "cluster")]
            Self::Cluster(options) => {
                config.databases = 1;
                let (member, work) =
                    cluster::join(options, config, address, shards, lifecycle).await?;
                (Placement::Cluster(member), Box::pin(work))
            }
        })
    }
}
