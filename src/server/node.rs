//! The state that all connections of a server share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::budget::MemoryBudget;
use super::clients::ConnectedClients;
use super::config::Config;
use super::keyspace::{KeyspaceAccess, LockError, SharedKeyspaces, max_batch, random};
use super::lua::{self, Interpreter};
use super::router::{CommandRouter, Deployment};
use super::scheduler::Scheduler;
use super::stats::ServerStats;
use super::table::{BLOCKED, Db, DbUsage};

/// The error for a command of a single server whose keyspace has closed.
pub(super) const CLOSED: &str = "TRYAGAIN the shard is moving, or the server is shutting down";

/// However little memory the locks may take, a request may have this size.
const LARGE_REQUEST: usize = 16 << 20;

/// The size limit of a request.
pub(super) fn max_request(config: &Config) -> usize {
    max_batch(config.max_memory)
        .max(LARGE_REQUEST)
        .max(config.max_argument.saturating_mul(16))
}

#[derive(Debug)]
pub(super) struct ServerNode {
    pub(super) config: Config,
    pub(super) router: CommandRouter,
    pub(super) shards: Arc<SharedKeyspaces>,
    /// Taken after the mutex of the shards.
    pub(super) interpreter: Mutex<Interpreter>,
    pub(super) clients: ConnectedClients,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) run_id: u64,
    pub(super) stats: Arc<ServerStats>,
    pub(super) started: Instant,
}

/// The state of the keyspaces that are served here.
#[derive(Debug, Default)]
pub(super) struct KeyspaceSummary {
    pub(super) shards: usize,
    pub(super) held: usize,
    pub(super) blocked: usize,
    pub(super) memory: u64,
    /// The names of each database, and those of them with a TTL.
    pub(super) databases: BTreeMap<Db, (usize, usize)>,
    pub(super) is_durable: bool,
    pub(super) is_recovering: bool,
    pub(super) is_low_on_disk: bool,
    refusal: Option<&'static str>,
}

impl KeyspaceSummary {
    fn add(&mut self, databases: impl IntoIterator<Item = DbUsage>) {
        for usage in databases.into_iter().filter(|usage| usage.db < BLOCKED) {
            let sum = self.databases.entry(usage.db).or_default();
            *sum = (sum.0 + usage.names, sum.1 + usage.expiring);
        }
    }
}

impl ServerNode {
    pub(super) fn new(config: Config, placement: Deployment, shards: Arc<SharedKeyspaces>) -> Self {
        // By default, the largest request fits with its copies on the way to a leader.
        let client_memory = match config.client_memory {
            0 => (config.max_memory / 4).max(max_request(&config).saturating_mul(3)),
            limit => limit,
        };
        let router = CommandRouter::new(placement, &config.token_suffix);
        // The scripts of a cluster's node delay the renewal of its authority lease, and the other
        // nodes would take over.
        let max_extension = if router.is_cluster() { 5 } else { 25 };
        Self {
            router,
            interpreter: Mutex::new(Interpreter::new(lua::ScriptLimits {
                time: config.script_time,
                max_extension,
                memory: config.script_memory,
                cache: max_batch(config.max_memory).min(lua::ScriptLimits::default().cache),
            })),
            budget: Arc::new(MemoryBudget::new(client_memory, Arc::clone(&shards.stats))),
            config,
            stats: Arc::clone(&shards.stats),
            shards,
            clients: ConnectedClients::default(),
            scheduler: Arc::default(),
            run_id: random(),
            started: Instant::now(),
        }
    }

    pub(super) fn summary(&self, access: &KeyspaceAccess<'_>) -> KeyspaceSummary {
        let group = self.router.group();
        let (held, memory, databases) = group.map_or_default(|group| group.held());
        let mut summary = KeyspaceSummary {
            held,
            memory: self.stats.memory.get() + memory as u64,
            is_low_on_disk: group.is_some_and(|group| group.is_low_on_disk()),
            is_durable: !matches!(self.router.placement, Deployment::Standalone),
            ..KeyspaceSummary::default()
        };
        summary.add(databases);
        for keyspace in access.inspect() {
            let (held, blocked) = keyspace.table().held_and_blocked();
            summary.shards += 1;
            summary.held += held;
            summary.blocked += blocked;
            summary.add(keyspace.table().databases());
            summary.is_durable |= keyspace.is_durable();
            summary.is_recovering |= !keyspace.recovery_wait().is_zero();
            summary.is_low_on_disk |= keyspace.capacity().is_low() && !self.router.is_cluster();
            summary.refusal = summary.refusal.or(keyspace.refusal());
        }
        summary
    }

    /// Why clients should not be sent here, if there is a reason. A server that refuses only new
    /// locks for lack of memory or disk space is ready: its holders have to renew and release.
    pub(super) fn outage(&self, summary: &KeyspaceSummary) -> Option<String> {
        let refusal = summary
            .refusal
            .or(summary.is_recovering.then(|| LockError::Recovering.reply()));
        refusal
            .map(str::to_owned)
            .or_else(|| match &self.router.placement {
                Deployment::Standalone => (summary.shards == 0).then(|| CLOSED.to_owned()),
                Deployment::Group(group) => group.outage(),
                Deployment::Cluster(cluster) => cluster.outage(),
            })
    }
}
