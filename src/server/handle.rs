//! The life of a server: its start, its periodic work, and its shutdown.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::config::{Config, SWEEP_INTERVAL};
use super::error::{ErrorKind, ServerError};
use super::net::{self, Listeners, Shutdown};
use super::node::Node;
use super::storage::Backend;

/// How often the leases of locks without a TTL are renewed. Far shorter than those leases.
const RENEW_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long clients have to read their last replies at a shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// A running lock server. The [module](super) has an example.
///
/// Dropping it begins a graceful shutdown in the background. If the runtime ends before that is complete, the next
/// start recovers as from a crash. So await [`shutdown`](Self::shutdown) before the program ends,
/// and before another server starts with the same address or directory.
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
        let (listeners, local_addr) = Listeners::bind(&config).await?;
        let (metrics, metrics_addr) = match config.metrics {
            Some(address) => Some(net::bind("metrics", address).await?),
            None => None,
        }
        .unzip();
        let opened = backend.open(&mut config, local_addr).await?;
        let (node, failures) = Node::new(config, opened.router);
        let node = Arc::new(node);

        let (shutdown, signal) = watch::channel(false);
        let mut background = JoinSet::new();
        background.spawn(maintain(Arc::clone(&node), signal.clone()));
        if let Some(listener) = metrics {
            background.spawn(net::serve_metrics(listener, Arc::clone(&node), signal));
        }
        let (stop, stopped) = oneshot::channel();
        let supervisor = Supervisor {
            node,
            listeners,
            background,
            shutdown,
            failures,
            leave: opened.leave,
        };
        Ok(Self {
            local_addr,
            metrics_addr,
            recovery_wait: opened.recovery_wait,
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

    /// The time after the start for which no lock is granted, since clients may hold locks from before a crash. Zero if
    /// there is no such wait.
    #[must_use]
    pub fn recovery_wait(&self) -> Duration {
        self.recovery_wait
    }

    /// Shuts the server down gracefully, and waits until that is complete.
    ///
    /// A cluster node first hands its shards over. Clients have up to 5 seconds to read their last replies, and waiting
    /// clients are disconnected. Then the locks are saved. When this returns, the addresses and the data directory are
    /// free for another server.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Storage`] if the locks can't be saved, or a disk failure has stopped the server earlier.
    /// [`ErrorKind::Runtime`] if the server's runtime has shut down. The next start then recovers as from a crash.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shutdown goes on in the background.
    pub async fn shutdown(self) -> Result<(), ServerError> {
        self.run_until(async {}).await
    }

    /// Serves until `signal` completes, and then [shuts down](Self::shutdown).
    ///
    /// Returns earlier if the server has to stop: when the disk fails while a transaction commits.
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
    node: Arc<Node>,
    listeners: Listeners,
    /// Each of these ends at `shutdown`.
    background: JoinSet<()>,
    shutdown: watch::Sender<bool>,
    failures: mpsc::Receiver<io::Error>,
    leave: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Supervisor {
    async fn run(mut self, stopped: oneshot::Receiver<()>) -> Result<(), ServerError> {
        let (node, mut connections) = (self.node, JoinSet::new());
        let failure = tokio::select! {
            never = self.listeners.accept(&node, self.shutdown.subscribe(), &mut connections) => match never {},
            failure = self.failures.recv() => failure,
            _ = stopped => None,
        };
        drop(self.listeners);
        // While clients are still connected, so that they are redirected.
        self.leave.await;

        // Each connection finishes the commands that it has read, and closes.
        self.shutdown.send_replace(true);
        let closed = async { while connections.join_next().await.is_some() {} };
        let _ = timeout(SHUTDOWN_GRACE, closed).await;
        // A client that does not read its replies may still be connected.
        node.router.default_shard().close();
        connections.shutdown().await;
        while self.background.join_next().await.is_some() {}

        // This is the last reference. Its drop frees the directory, and waits for the threads of the manager.
        let saved = spawn_blocking(move || match failure {
            None => node
                .router
                .default_shard()
                .keyspace
                .save(true)
                .map_err(ServerError::storage),
            Some(error) => {
                let cause = format!(
                    "a transaction can't be stored, so the server has stopped: check the disk: {error}"
                );
                tracing::error!("{cause}");
                Err(ServerError::new(ErrorKind::Storage, cause))
            }
        });
        saved.await.map_err(ServerError::task)?
    }
}

/// Sweeps expired locks, renews long leases, and takes snapshots.
async fn maintain(node: Arc<Node>, mut shutdown: Shutdown) {
    let every = |period| {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    };
    let shard = node.router.default_shard();
    let (mut sweep, mut renew) = (every(SWEEP_INTERVAL), every(RENEW_INTERVAL));
    let mut snapshot = every(node.config.snapshot_every);
    // The first tick comes at once.
    snapshot.tick().await;
    loop {
        tokio::select! {
            _ = shutdown.changed() => return,
            _ = sweep.tick() => shard.keyspace.sweep(),
            _ = renew.tick() => shard.keyspace.renew_long_leases(),
            _ = snapshot.tick() => {
                let shard = Arc::clone(shard);
                if let Ok(Err(error)) = spawn_blocking(move || shard.keyspace.save(false)).await {
                    tracing::error!(%error, "snapshot failed, and will be retried");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
