//! Finds the shard that has the keys of a command, and distinguishes the kinds of servers.

use std::fmt::Debug;
use std::sync::Arc;

use super::group::ServerGroup;
use super::topology::{SLOTS, Topology, slot};

/// The errors for a shard that is on its way between two nodes.
pub(super) const MOVING: &str = "TRYAGAIN the shard is moving";
pub(super) const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";

/// The cluster, as the router needs it. The feature `cluster` has the implementation.
pub(super) trait ClusterRouting: Debug + Send + Sync {
    /// A random text that all nodes share.
    fn id(&self) -> &str;

    fn shards(&self) -> usize;

    /// The error for a client whose shard is not served here.
    fn redirect(&self, route: CommandRoute) -> String;

    fn topology(&self) -> Topology;

    /// The error for any client, if this node can't serve shards.
    fn outage(&self) -> Option<String>;
}

#[derive(Debug)]
pub(super) enum Deployment {
    Standalone,
    Group(Arc<ServerGroup>),
    #[cfg_attr(not(feature = "cluster"), expect(dead_code))]
    Cluster(Arc<dyn ClusterRouting>),
}

/// Where the keys of a command are. Outside of a cluster, all is zero.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(feature = "cluster"), expect(dead_code))]
pub(super) struct CommandRoute {
    pub(super) shard: usize,
    pub(super) slot: usize,
    /// The slot that the client has computed. It is another one for `name:token`.
    pub(super) requested: usize,
}

#[derive(Debug)]
pub(super) struct CommandRouter {
    pub(super) placement: Deployment,
    token_suffix: Box<[u8]>,
}

impl CommandRouter {
    pub(super) fn new(placement: Deployment, token_suffix: &str) -> Self {
        Self {
            placement,
            token_suffix: token_suffix.as_bytes().into(),
        }
    }

    /// `None` for a command without keys in a cluster: it is about the shards of this node. The
    /// error is a reply.
    pub(super) fn route<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Option<CommandRoute>, &'static str> {
        let Deployment::Cluster(cluster) = &self.placement else {
            return Ok(Some(CommandRoute::default()));
        };
        let mut slots = keys.map(|name| (slot(self.lock_of(name)), slot(name)));
        let Some((slot, requested)) = slots.next() else {
            return Ok(None);
        };
        if slots.any(|(other, _)| other != slot) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot");
        }
        Ok(Some(CommandRoute {
            shard: slot * cluster.shards() / SLOTS,
            slot,
            requested,
        }))
    }

    /// For `name:token`, the name of the lock. For any other name, the name itself.
    pub(super) fn lock_of<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        name.strip_suffix(&*self.token_suffix)
            .filter(|lock| !lock.is_empty())
            .unwrap_or(name)
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self.placement, Deployment::Cluster(_))
    }

    pub(super) fn group(&self) -> Option<&Arc<ServerGroup>> {
        match &self.placement {
            Deployment::Group(group) => Some(group),
            Deployment::Standalone | Deployment::Cluster(_) => None,
        }
    }

    /// Tells a client whether two nodes serve the same locks.
    pub(super) fn id(&self) -> String {
        match &self.placement {
            Deployment::Standalone => "single".to_owned(),
            Deployment::Group(group) => group.id().unwrap_or_default(),
            Deployment::Cluster(cluster) => cluster.id().to_owned(),
        }
    }

    /// `None` for a standalone server.
    pub(super) fn topology(&self) -> Option<Topology> {
        match &self.placement {
            Deployment::Standalone => None,
            Deployment::Group(group) => Some(group.topology()),
            Deployment::Cluster(cluster) => Some(cluster.topology()),
        }
    }
}
