//! The life of a server: its start and its shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::config::Config;
use super::disconnect::{disconnect_when_unfit, drain};
use super::error::ServerError;
use super::exit_delay::exit_delay_of;
use super::keyspace::SharedKeyspaces;
use super::lifecycle::{Signals, lifecycle};
use super::net::{self, Listeners};
use super::node::ServerNode;
use super::sentinel::SentinelAnnouncer;
use super::storage::Backend;

/// How long clients have to read their last replies at a shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// A running lock server. The [module](super) has an example.
///
/// Dropping it begins a graceful shutdown in the background. If the runtime ends before that is
/// complete, no lock is lost, but clients lose replies, and other nodes have to notice the failure.
/// So await [`shutdown`](Self::shutdown) before the program ends, and before another server starts
/// with the same address or directory.
#[derive(Debug)]
#[must_use = "the server shuts down when this is dropped"]
pub struct Server {
    local_addr: SocketAddr,
    metrics_addr: Option<SocketAddr>,
    recovery_wait: Duration,
    /// Dropped to ask for the shutdown.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), ServerError>>,
}

impl Server {
    pub(super) async fn start(backend: Backend, mut config: Config) -> Result<Self, ServerError> {
        // Without timers this panics now, and not in a task that has opened the storage.
        drop(tokio::time::sleep(Duration::ZERO));
        if let Some(warning) = config.exposure() {
            tracing::warn!("{warning}");
        }
        let stats = Arc::default();
        let (listeners, local_addr) = Listeners::bind(&config, &stats).await?;
        let (metrics, metrics_addr) = match config.metrics {
            Some(address) => Some(net::bind("metrics", address).await?),
            None => None,
        }
        .unzip();
        config.fit();
        let shards = Arc::new(SharedKeyspaces::new(
            config.max_memory,
            config.clock_tokens,
            stats,
        ));
        let (signals, lifecycle) = lifecycle();
        let (placement, work) = backend
            .open(&mut config, local_addr, Arc::clone(&shards), lifecycle)
            .await?;
        let recovery_wait = shards
            .with(0, |keyspace| keyspace.recovery_wait())
            .unwrap_or_default();
        config.listen = local_addr;
        let node = Arc::new(ServerNode::new(config, placement, shards));

        let (shutdown, signal) = watch::channel(false);
        let mut background = JoinSet::new();
        if let Some(listener) = metrics {
            background.spawn(net::serve_metrics(listener, Arc::clone(&node), signal));
        }
        let (stop, stopped) = oneshot::channel();
        let supervisor = Supervisor {
            node,
            listeners,
            background,
            shutdown,
            storage: tokio::spawn(work),
            signals,
        };
        Ok(Self {
            local_addr,
            metrics_addr,
            recovery_wait,
            stop,
            task: tokio::spawn(supervisor.run(stopped)),
        })
    }

    /// The address at which clients connect.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The address of the Prometheus metrics, if they are served.
    #[must_use]
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.metrics_addr
    }

    /// The time after the start for which no lock is granted. It is zero, except after a repair or
    /// a crash of a version without a log.
    #[must_use]
    pub fn recovery_wait(&self) -> Duration {
        self.recovery_wait
    }

    /// Shuts the server down gracefully, and waits until that is complete.
    ///
    /// A node first hands its leadership or its shards over. A group's node then takes up to 9
    /// seconds to disconnect its clients. Clients have up to 5 seconds to read their last replies,
    /// and waiting clients are disconnected. When this returns, the addresses and the data
    /// directory are free for another server.
    ///
    /// A cluster's node that had clients may take 6 seconds, so that they notice that it has left.
    ///
    /// # Errors
    ///
    /// No acknowledged lock is lost in any of these cases:
    ///
    /// - [`Storage`](super::ErrorKind::Storage) if a disk failure has stopped the server.
    /// - [`Cluster`](super::ErrorKind::Cluster) if the shards could not be handed over.
    /// - [`Runtime`](super::ErrorKind::Runtime) if the server's runtime has shut down.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shutdown goes on in the background.
    pub async fn shutdown(self) -> Result<(), ServerError> {
        self.run_until(async {}).await
    }

    /// Serves until `signal` completes, and then [shuts down](Self::shutdown).
    ///
    /// Returns earlier if the server has to stop: when its log can't be written or synced.
    ///
    /// # Errors
    ///
    /// Those of [`shutdown`](Self::shutdown).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the server shuts down in the background.
    pub async fn run_until(self, signal: impl Future<Output = ()>) -> Result<(), ServerError> {
        let Self { stop, mut task, .. } = self;
        let ended = tokio::select! {
            ended = &mut task => ended,
            () = signal => {
                drop(stop);
                task.await
            }
        };
        ended.map_err(ServerError::task)?
    }
}

/// The task that accepts clients, and owns all other tasks of the server.
struct Supervisor {
    node: Arc<ServerNode>,
    listeners: Listeners,
    /// Each of these tasks ends at `shutdown`.
    background: JoinSet<()>,
    shutdown: watch::Sender<bool>,
    storage: JoinHandle<Result<(), ServerError>>,
    signals: Signals,
}

impl Supervisor {
    async fn run(mut self, stopped: oneshot::Receiver<()>) -> Result<(), ServerError> {
        let node = self.node;
        let mut connections = JoinSet::new();
        let Signals { leave, left, stop } = self.signals;
        // Other nodes still connect during the hand-over.
        let handed_over = async {
            let _ = stopped.await;
            drop(leave);
            let _ = left.await;
        };
        let mut announcer = SentinelAnnouncer::new(node.router.group(), &node.shards);
        let failed = tokio::select! {
            never = announcer.run() => match never {},
            never = self.listeners.accept(&node, self.shutdown.subscribe(), &mut connections) => match never {},
            never = disconnect_when_unfit(&node) => match never {},
            ended = &mut self.storage => Some(ended),
            () = handed_over => None,
        };
        drop(self.listeners);
        let exit_delay = exit_delay_of(&node).map(sleep);
        if let Some(group) = node.router.group().filter(|_| failed.is_none()) {
            tokio::select! {
                never = announcer.run() => match never {},
                () = drain(&node, group) => {}
            }
        }
        // Notify the subscribers of the successor before they are disconnected.
        announcer.announce();
        drop(announcer);

        // Each connection finishes the commands that it has read, and closes.
        self.shutdown.send_replace(true);
        let closed = async { while connections.join_next().await.is_some() {} };
        let _ = timeout(SHUTDOWN_GRACE, closed).await;
        connections.shutdown().await;
        while self.background.join_next().await.is_some() {}

        drop(stop);
        let ended = match failed {
            Some(ended) => ended,
            None => self.storage.await,
        };
        // To free a large table takes a while.
        spawn_blocking(move || drop(node))
            .await
            .map_err(ServerError::task)?;
        ended.map_err(ServerError::task)??;
        if let Some(exit_delay) = exit_delay {
            exit_delay.await;
        }
        Ok(())
    }
}
