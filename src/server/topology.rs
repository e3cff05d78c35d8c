//! Hash slots, and the nodes that serve them, for the clients of a Redis Cluster.

/// The number of hash slots of a Redis Cluster.
pub(super) const SLOTS: usize = 16_384;

/// A node, and the shards that it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TopologyNode {
    pub(super) address: String,
    pub(super) shards: Vec<usize>,
    pub(super) is_myself: bool,
    /// A node of a group that is not its master.
    pub(super) is_replica: bool,
    /// Reported, since cluster clients would otherwise wait for a connection to the node.
    pub(super) is_offline: bool,
}

/// The nodes, and the shards of each.
#[derive(Debug)]
pub(super) struct Topology {
    pub(super) members: Vec<TopologyNode>,
    /// The number of shards.
    pub(super) shards: usize,
}

impl Topology {
    /// The served slots in order: the address of a node, and the first and last slot of a range.
    /// Adjacent shards of one node are one range.
    pub(super) fn ranges(&self) -> Vec<(&str, (usize, usize))> {
        let first_slot = |shard: usize| (shard * SLOTS).div_ceil(self.shards);
        let mut ranges: Vec<(&str, (usize, usize))> = vec![];
        for shard in 0..self.shards {
            let owner = self
                .members
                .iter()
                .find(|member| member.shards.contains(&shard));
            let Some(owner) = owner else { continue };
            let first = first_slot(shard);
            let last = first_slot(shard + 1) - 1;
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

/// The host and the port of an address. As in Redis, an IPv6 address has no brackets.
pub(super) fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

/// The ID of the node at an address. Clients expect 40 characters.
pub(super) fn node_id(address: &str) -> String {
    sha1_smol::Sha1::from(address).digest().to_string()
}

/// The slot of a name, as all clients compute it. Of a name with `{…}`, only that part counts.
pub(super) fn slot(name: &[u8]) -> usize {
    let part = name.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &name[open + 1..];
        let end = rest.iter().position(|&byte| byte == b'}');
        end.filter(|&end| end > 0).map(|end| &rest[..end])
    });
    let crc = crc16::State::<crc16::XMODEM>::calculate(part.unwrap_or(name));
    usize::from(crc) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_a_redis_cluster() {
        for (name, expected) in [
            ("123456789", 12739),
            ("foo", 12182),
            ("", 0),
            ("{}a", 10875),
            ("{a", 10276),
        ] {
            assert_eq!(slot(name.as_bytes()), expected, "{name}");
        }
        for (name, part) in [("{a}.b", "a"), ("x{a}", "a"), ("{{a}}", "{a")] {
            assert_eq!(slot(name.as_bytes()), slot(part.as_bytes()), "{name}");
        }
    }
}
