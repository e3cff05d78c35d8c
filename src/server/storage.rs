//! Where a server keeps its tokens and locks.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "cluster")]
use super::cluster::{ClusterConfig, ClusterOptions, Membership};
use super::config::Config;
use super::error::ServerError;
use super::keyspace::Keyspace;
use super::recovery;
use super::router::{Cluster, Router};
use super::shard::{Gate, Shard};
use super::syntax::{check_literal_path, check_plain_path};

/// Where a server keeps its tokens and locks.
///
/// There is no default. A server that starts with another storage than before grants its tokens and locks again.
#[derive(Clone, Debug)]
pub struct Storage(Choice);

#[derive(Clone, Debug)]
enum Choice {
    Memory,
    Directory(PathBuf),
    #[cfg(feature = "cluster")]
    Cluster(ClusterOptions),
}

impl Storage {
    /// A data directory, which is created if it is missing. Tokens never go back, and locks survive a graceful restart.
    ///
    /// One server at a time can use it. A path that does not exist is refused if it is empty or looks unexpanded, such
    /// as `~/locks` or `$DATA`.
    #[must_use]
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        Self(Choice::Directory(path.into()))
    }

    /// No persistence, for tests. After a restart all locks are free and **tokens start again**, so they fence nothing.
    #[must_use]
    pub fn in_memory() -> Self {
        Self(Choice::Memory)
    }

    /// The server is a node of a [cluster](crate::manual::clusters), whose store has the tokens. Needs the feature
    /// `cluster`.
    #[cfg(feature = "cluster")]
    #[must_use]
    pub fn cluster(options: ClusterOptions) -> Self {
        Self(Choice::Cluster(options))
    }

    pub(super) fn check(self) -> Result<Backend, ServerError> {
        Ok(match self.0 {
            Choice::Memory => Backend::Memory,
            Choice::Directory(path) => {
                // However odd its name, a directory that is in use must be found again.
                if let Some(text) = path.to_str().filter(|_| !path.exists()) {
                    let checked = check_literal_path(text).and_then(|()| check_plain_path(text));
                    checked.map_err(|cause| {
                        ServerError::invalid(
                            "data",
                            format!("the data directory is refused: {cause}"),
                        )
                    })?;
                }
                Backend::Directory(path)
            }
            #[cfg(feature = "cluster")]
            Choice::Cluster(options) => Backend::Cluster(options.check()?),
        })
    }
}

/// A [`Storage`] that was checked.
pub(super) enum Backend {
    Memory,
    Directory(PathBuf),
    #[cfg(feature = "cluster")]
    Cluster(ClusterConfig),
}

/// A storage that is open.
pub(super) struct Opened {
    pub(super) router: Router,
    pub(super) recovery_wait: Duration,
    /// Hands the shards of a cluster node over to the others.
    pub(super) leave: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Backend {
    /// Opens the storage of a server that has bound `address`.
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))]
    pub(super) async fn open(
        self,
        config: &mut Config,
        address: SocketAddr,
    ) -> Result<Opened, ServerError> {
        let gate = Gate::default();
        let opened = |config: &Config,
                      (keyspace, recovery_wait),
                      cluster: Option<Arc<dyn Cluster>>| Opened {
            router: Router::new(
                Shard::new(keyspace, Arc::clone(&gate)),
                cluster,
                &config.token_suffix,
            ),
            recovery_wait,
            leave: Box::pin(async {}),
        };
        match self {
            Self::Memory => Ok(opened(config, in_memory(config)?, None)),
            Self::Directory(path) => {
                let copy = config.clone();
                let recovered = tokio::task::spawn_blocking(move || recovery::open(&path, &copy));
                Ok(opened(
                    config,
                    recovered.await.map_err(ServerError::task)??,
                    None,
                ))
            }
            #[cfg(feature = "cluster")]
            Self::Cluster(cluster) => {
                config.databases = 1;
                let membership =
                    Arc::new(Membership::join(&cluster, config, address, Arc::clone(&gate)).await?);
                let mut opened = opened(config, in_memory(config)?, Some(membership.clone()));
                opened.leave = Box::pin(membership.start());
                Ok(opened)
            }
        }
    }
}

/// An empty keyspace, which has no recovery wait.
fn in_memory(config: &Config) -> Result<(Keyspace, Duration), ServerError> {
    let manager = config.manager().build();
    let manager = manager.map_err(|error| ServerError::storage(std::io::Error::other(error)))?;
    Ok((Keyspace::new(manager, Duration::ZERO), Duration::ZERO))
}
