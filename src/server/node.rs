//! The state that all connections of a server share.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::sync::mpsc;

use super::config::Config;
use super::router::Router;
use super::scripts::Scripts;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) router: Router,
    pub(super) scripts: Scripts,
    pub(super) stats: Stats,
    pub(super) started: Instant,
    failures: mpsc::Sender<io::Error>,
}

/// The counters of `INFO` and of the metrics.
#[derive(Debug, Default)]
pub(super) struct Stats {
    /// Connections since the start. It also numbers the clients.
    pub(super) connections: Counter,
    pub(super) clients: Counter,
    pub(super) waiting: Counter,
    pub(super) commands: Counter,
    pub(super) granted: Counter,
}

#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the value before.
    pub(super) fn add(&self, count: u64) -> u64 {
        self.0.fetch_add(count, Ordering::Relaxed)
    }

    /// Adds 1 until the guard is dropped. Also returns the value before.
    pub(super) fn enter(&self) -> (u64, impl Drop) {
        let before = self.add(1);
        (
            before,
            scopeguard::guard(self, |it| _ = it.0.fetch_sub(1, Ordering::Relaxed)),
        )
    }
}

impl Node {
    /// The receiver gets the error that forces the server to stop.
    pub(super) fn new(config: Config, router: Router) -> (Self, mpsc::Receiver<io::Error>) {
        let (failures, failed) = mpsc::channel(1);
        let node = Self {
            config,
            router,
            scripts: Scripts::new(),
            stats: Stats::default(),
            started: Instant::now(),
            failures,
        };
        (node, failed)
    }

    /// Stops the server without a final snapshot. The caller has closed the shard.
    pub(super) fn fail(&self, error: io::Error) {
        // One error is enough.
        let _ = self.failures.try_send(error);
    }

    /// The numbers of locks that have expired, and that are held.
    pub(super) fn expired_and_held(&self) -> (u64, usize) {
        let shards = self.router.shards();
        let stats = shards.iter().map(|shard| shard.keyspace.manager.stats());
        stats.fold((0, 0), |(expired, held), it| {
            (expired + it.expired, held + it.leases)
        })
    }

    /// Whether the recovery wait lasts.
    pub(super) fn is_recovering(&self) -> bool {
        self.router.default_shard().keyspace.is_recovering()
    }
}
