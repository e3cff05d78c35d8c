//! Finds the shard that serves the keys of a command. Only this module tells a standalone server from a cluster node.

use std::fmt::Debug;
use std::sync::Arc;

use super::shard::Shard;

/// The number of hash slots of a Redis Cluster.
pub(super) const SLOTS: usize = 16_384;

/// The cluster, as the router needs it. The feature `cluster` has the implementation.
pub(super) trait Cluster: Debug + Send + Sync {
    /// The local shard that has `slot`, for a client that has named a key in the slot `requested`. The error is the
    /// reply that redirects the client.
    fn locate(&self, slot: usize, requested: usize) -> Result<Arc<Shard>, String>;

    /// The shards that this node serves.
    fn local_shards(&self) -> Vec<Arc<Shard>>;

    fn topology(&self) -> Topology;
}

/// A node, and the shards that it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) address: String,
    pub(super) shards: Vec<usize>,
}

/// Which node serves which shards.
#[derive(Debug)]
pub(super) struct Topology {
    /// This node is the first.
    pub(super) members: Vec<Member>,
    /// The number of shards.
    pub(super) shards: usize,
}

impl Topology {
    /// The served slots in order: the address of a node, and the first and last slot of a range. Adjacent shards of one
    /// node are one range.
    pub(super) fn ranges(&self) -> Vec<(&str, (usize, usize))> {
        let first_slot = |shard: usize| (shard * SLOTS).div_ceil(self.shards);
        let mut ranges: Vec<(&str, (usize, usize))> = vec![];
        for shard in 0..self.shards {
            let owner = self
                .members
                .iter()
                .find(|member| member.shards.contains(&shard));
            let Some(owner) = owner else { continue };
            let (first, last) = (first_slot(shard), first_slot(shard + 1) - 1);
            match ranges.last_mut() {
                Some((address, range)) if *address == owner.address && range.1 + 1 == first => {
                    range.1 = last;
                }
                _ => ranges.push((&owner.address, (first, last))),
            }
        }
        ranges
    }
}

#[derive(Debug)]
pub(super) struct Router {
    /// Has all locks of a standalone server. In a cluster it stays empty, and runs the commands without keys.
    default: Arc<Shard>,
    cluster: Option<Arc<dyn Cluster>>,
    token_suffix: Box<[u8]>,
}

impl Router {
    pub(super) fn new(
        default: Shard,
        cluster: Option<Arc<dyn Cluster>>,
        token_suffix: &str,
    ) -> Self {
        Self {
            default: Arc::new(default),
            cluster,
            token_suffix: token_suffix.as_bytes().into(),
        }
    }

    pub(super) fn default_shard(&self) -> &Arc<Shard> {
        &self.default
    }

    /// The shard that has these keys; `None` for the default shard, which saves a reference count. The error is a
    /// reply.
    pub(super) fn route<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Option<Arc<Shard>>, String> {
        let Some(cluster) = &self.cluster else {
            return Ok(None);
        };
        let mut slots = keys.map(|name| (slot(self.lock_of(name)), slot(name)));
        let Some((of_lock, requested)) = slots.next() else {
            return Ok(None);
        };
        if slots.any(|(other, _)| other != of_lock) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot".to_owned());
        }
        cluster.locate(of_lock, requested).map(Some)
    }

    /// For `name:token`, the name of the lock. For any other name, the name itself.
    pub(super) fn lock_of<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        name.strip_suffix(&*self.token_suffix)
            .filter(|lock| !lock.is_empty())
            .unwrap_or(name)
    }

    /// The shards that have this server's locks.
    pub(super) fn shards(&self) -> Vec<Arc<Shard>> {
        match &self.cluster {
            Some(cluster) => cluster.local_shards(),
            None => vec![Arc::clone(&self.default)],
        }
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// `None` for a standalone server.
    pub(super) fn topology(&self) -> Option<Topology> {
        self.cluster.as_ref().map(|cluster| cluster.topology())
    }
}

/// The slot of a name, as all clients compute it. Of a name with `{…}`, only that part counts.
pub(super) fn slot(name: &[u8]) -> usize {
    let part = name.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &name[open + 1..];
        let end = rest.iter().position(|&byte| byte == b'}');
        end.filter(|&end| end > 0).map(|end| &rest[..end])
    });
    // CRC-16 with the polynomial 0x1021.
    let crc = part.unwrap_or(name).iter().fold(0_u16, |crc, &byte| {
        (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| {
            let shifted = crc << 1;
            if crc & 0x8000 == 0 {
                shifted
            } else {
                shifted ^ 0x1021
            }
        })
    });
    usize::from(crc) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_a_redis_cluster() {
        for (name, expected) in [("123456789", 12739), ("foo", 12182), ("", 0)] {
            assert_eq!(slot(name.as_bytes()), expected, "{name}");
        }
        for (name, part) in [
            ("{a}.b", "a"),
            ("x{a}", "a"),
            ("{}a", "{}a"),
            ("{a", "{a"),
            ("{{a}}", "{a"),
        ] {
            // `slot` of the part alone, which has no braces that count.
            let other = [part, ""].concat();
            assert_eq!(slot(name.as_bytes()), slot(other.as_bytes()), "{name}");
        }
    }
}
