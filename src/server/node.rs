//! The state that all connections of a server share.

use std::sync::Arc;
use std::time::Instant;

use super::config::Config;
use super::keyspace::{Access, LockError, Room, Shards};
use super::router::{Placement, Router};
use super::scripts::Scripts;
use super::stats::Stats;

/// The error for a command of a single server whose keyspace has closed.
pub(super) const CLOSED: &str = "TRYAGAIN the shard is moving, or the server is shutting down";

#[derive(Debug)]
pub(super) struct Node {
    pub(super) config: Config,
    pub(super) router: Router,
    pub(super) shards: Arc<Shards>,
    pub(super) scripts: Scripts,
    pub(super) stats: Arc<Stats>,
    pub(super) started: Instant,
}

/// The state of the keyspaces that are served here.
#[derive(Debug, Default)]
pub(super) struct Census {
    pub(super) shards: usize,
    pub(super) held: usize,
    pub(super) blocked: usize,
    pub(super) memory: u64,
    pub(super) is_recovering: bool,
    pub(super) is_low_on_disk: bool,
    refusal: Option<&'static str>,
}

impl Node {
    pub(super) fn new(config: Config, placement: Placement, shards: Arc<Shards>) -> Self {
        Self {
            router: Router::new(placement, &config.token_suffix),
            config,
            stats: Arc::clone(&shards.stats),
            shards,
            scripts: Scripts::new(),
            started: Instant::now(),
        }
    }

    pub(super) fn census(&self, access: &Access<'_>) -> Census {
        let group = self.router.group();
        let (held, memory) = group.map_or((0, 0), |it| it.held());
        let mut census = Census {
            held,
            memory: self.stats.memory.get() + memory as u64,
            is_low_on_disk: group.is_some_and(|it| it.is_low_on_disk()),
            ..Census::default()
        };
        for keyspace in access.inspect() {
            let (held, blocked) = keyspace.table().held_and_blocked();
            (census.shards, census.held, census.blocked) = (
                census.shards + 1,
                census.held + held,
                census.blocked + blocked,
            );
            census.is_recovering |= !keyspace.recovery_wait().is_zero();
            census.is_low_on_disk |= keyspace.room() != Room::Plenty && !self.router.is_cluster();
            census.refusal = census.refusal.or(keyspace.refusal());
        }
        census
    }

    /// Why clients should not be sent here, if there is a reason. A server that refuses only new locks for lack of room is
    /// ready: its holders have to renew and release.
    pub(super) fn outage(&self, census: &Census) -> Option<String> {
        let refusal = census
            .refusal
            .or(census.is_recovering.then(|| LockError::Recovering.reply()));
        refusal
            .map(str::to_owned)
            .or_else(|| match &self.router.placement {
                Placement::Standalone => (census.shards == 0).then(|| CLOSED.to_owned()),
                Placement::Group(group) => group.outage(),
                Placement::Cluster(cluster) => cluster.outage(),
            })
    }
}
