//! This node as a member of the cluster: its state, and its replies about shards.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use super::options::ClusterConfig;
use crate::node::cluster::{Cluster, ClusterError, Registry, Status};
use crate::server::keyspace::SharedKeyspaces;
use crate::server::router::{self, CommandRoute};
use crate::server::topology::{self, Topology, host_and_port};

pub(super) const ROLLED_BACK: &str = "the cluster's store has lost data, so locks and tokens would be granted twice: stop all \
    nodes, wait for the longest TTL, found the cluster on an empty store, and start them with tokens-above";

pub(crate) struct ServerMember {
    pub(super) config: ClusterConfig,
    /// Distinguishes two clusters of one name.
    pub(super) id: String,
    pub(super) cluster: Cluster,
    pub(super) registry: Arc<Registry>,
    pub(super) shards: Arc<SharedKeyspaces>,
    /// For each shard, whether its keyspace is open here.
    pub(super) serving: Box<[AtomicBool]>,
    /// Notified when the routes change.
    pub(super) changes: watch::Sender<()>,
    /// Why this node serves nothing any more. It goes on running, to tell its clients.
    pub(super) refusal: OnceLock<String>,
    pub(super) has_left: AtomicBool,
}

impl ServerMember {
    pub(super) fn has_stopped(&self) -> bool {
        self.refusal.get().is_some() || self.has_left.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self, reason: &str) {
        if self.refusal.set(reason.to_owned()).is_ok() {
            tracing::error!("{reason}");
            self.changes.send_replace(());
        }
    }

    /// Stops serving if the library's member has failed.
    pub(super) fn check_status(&self) {
        match self.cluster.status() {
            Status::Stopped(ClusterError::Stopped | ClusterError::TermLost)
            | Status::Joined
            | Status::Rejoining => {}
            Status::Stopped(ClusterError::RolledBack { .. }) => self.stop(ROLLED_BACK),
            Status::Stopped(error) => self.stop(&error.to_string()),
        }
    }
}

impl router::ClusterRouting for ServerMember {
    fn id(&self) -> &str {
        &self.id
    }

    fn shards(&self) -> usize {
        self.serving.len()
    }

    fn redirect(
        &self,
        CommandRoute {
            shard,
            slot,
            requested,
        }: CommandRoute,
    ) -> String {
        let owner = self
            .cluster
            .routes()
            .find(shard as u32)
            .and_then(|route| route.address);
        match (owner, self.outage()) {
            // A node that has left still knows the new owners of its shards.
            (Some(owner), _) if owner != self.cluster.address() && self.refusal.get().is_none() => {
                let (host, port) = host_and_port(&owner);
                // With `ASK`, the client does not cache this route for a slot of another node.
                let code = if slot == requested { "MOVED" } else { "ASK" };
                format!("{code} {requested} {host}:{port}")
            }
            (_, Some(outage)) => outage,
            (Some(_), None) => router::MOVING.to_owned(),
            (None, None) => router::NOT_SERVED.to_owned(),
        }
    }

    fn topology(&self) -> Topology {
        let routes = self.cluster.routes();
        let own = self.cluster.address();
        let mut others: Vec<_> = routes
            .members()
            .into_iter()
            .map(|member| member.address)
            .filter(|address| address != own)
            .collect();
        // After a restart, a node is listed twice until its old authority lease ends.
        others.sort();
        others.dedup();
        let member = |address: String, is_myself| {
            let has = |(number, route): &(usize, crate::node::cluster::Route)| {
                if is_myself {
                    self.serving[*number].load(Ordering::Relaxed)
                } else {
                    route.address.as_ref() == Some(&address)
                }
            };
            let shards = routes
                .shards()
                .enumerate()
                .filter(has)
                .map(|(number, _)| number)
                .collect();
            topology::TopologyNode {
                address,
                shards,
                is_myself,
                is_replica: false,
                is_offline: false,
            }
        };
        let members = [member(own.to_owned(), true)]
            .into_iter()
            .chain(others.into_iter().map(|address| member(address, false)));
        Topology {
            members: members.collect(),
            shards: self.serving.len(),
        }
    }

    fn outage(&self) -> Option<String> {
        let cause = match (self.refusal.get(), self.cluster.status()) {
            (Some(refusal), _) => refusal,
            (None, Status::Joined) => return None,
            (None, Status::Rejoining) => "this node can't reach the cluster's store",
            (None, Status::Stopped(_)) => "this node is shutting down",
        };
        Some(format!("CLUSTERDOWN {cause}"))
    }
}

impl fmt::Debug for ServerMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerMember")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}
