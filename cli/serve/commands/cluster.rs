//! What clients of a cluster ask: which node has which slots. And where a command belongs.

use std::sync::Arc;

use super::arguments::upper;
use super::{Failed, Server};
use crate::serve::cluster::{Cluster, SLOTS};
use crate::serve::resp::Replies;

/// The slot of a name, as all clients compute it. Of a name with `{…}`, only that part counts.
fn slot(name: &[u8]) -> usize {
    let part = name.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &name[open + 1..];
        let end = rest.iter().position(|&byte| byte == b'}');
        end.filter(|&end| end > 0).map(|end| &rest[..end])
    });
    // CRC-16 with the polynomial 0x1021.
    let sum = part.unwrap_or(name).iter().fold(0_u16, |sum, &byte| {
        (0..8).fold(sum ^ u16::from(byte) << 8, |sum, _| {
            let shifted = sum << 1;
            if sum & 0x8000 == 0 {
                shifted
            } else {
                shifted ^ 0x1021
            }
        })
    });
    usize::from(sum) % SLOTS
}

impl Server {
    /// The server of the shard that has these keys. `None` if there are none, or this is no cluster.
    pub(super) fn route<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Option<Arc<Self>>, Failed> {
        let Some(cluster) = &self.cluster else {
            return Ok(None);
        };
        let mut slots = keys.map(|name| (slot(self.lock_of(name)), slot(name)));
        let Some((of_lock, asked)) = slots.next() else {
            return Ok(None);
        };
        if slots.any(|(other, _)| other != of_lock) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot".into());
        }
        cluster.place(of_lock, asked).map(Some).map_err(Failed)
    }
}

/// `CLUSTER SLOTS`, `SHARDS`, `NODES`, `MYID`, `KEYSLOT name` and `INFO`.
pub(super) fn command(cluster: &Cluster, rest: &[&[u8]], replies: &mut Replies) {
    match &*upper(rest[0]) {
        b"SLOTS" => slots(cluster, replies),
        b"SHARDS" => shards(cluster, replies),
        b"NODES" => replies.verbatim(&nodes(cluster)),
        b"MYID" => replies.text(&id(&cluster.me)),
        b"KEYSLOT" => replies.count(slot(rest[1])),
        _ => {
            let members = cluster.members();
            let served: usize = ranges(cluster)
                .iter()
                .map(|(_, (first, last))| last + 1 - first)
                .sum();
            let state = if served == SLOTS { "ok" } else { "fail" };
            let size = members.iter().filter(|it| !it.shards.is_empty()).count();
            replies.verbatim(&format!(
                    "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{served}\r\ncluster_slots_ok:{served}\r\ncluster_known_nodes:{}\r\ncluster_size:{size}\r\n",
                    members.len()
                ));
        }
    }
}

/// The served slots, each range with its node. Neighbouring shards of one node are one range.
fn ranges(cluster: &Cluster) -> Vec<(String, (usize, usize))> {
    let members = cluster.members();
    let mut ranges: Vec<(String, (usize, usize))> = vec![];
    for shard in 0..cluster.shards.len() {
        let owner = members.iter().find(|member| member.shards.contains(&shard));
        let Some(owner) = owner else { continue };
        let (first, last) = cluster.slots_of(shard);
        match ranges.last_mut() {
            Some((address, range)) if *address == owner.address && range.1 + 1 == first => {
                range.1 = last;
            }
            _ => ranges.push((owner.address.clone(), (first, last))),
        }
    }
    ranges
}

/// The name and the port of an address.
fn parts(address: &str) -> (&str, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host, port.parse().unwrap_or(0))
}

/// Clients expect one of 40 letters.
fn id(address: &str) -> String {
    sha1_smol::Sha1::from(address).digest().to_string()
}

fn slots(cluster: &Cluster, replies: &mut Replies) {
    let ranges = ranges(cluster);
    replies.array(ranges.len());
    for (address, (first, last)) in ranges {
        let (host, port) = parts(&address);
        replies.array(3);
        replies.count(first);
        replies.count(last);
        replies.array(3);
        replies.text(host);
        replies.number(port);
        replies.text(&id(&address));
    }
}

fn shards(cluster: &Cluster, replies: &mut Replies) {
    let (members, ranges) = (cluster.members(), ranges(cluster));
    replies.array(members.len());
    for member in members {
        let own = ranges
            .iter()
            .filter(|(address, _)| *address == member.address);
        let own: Vec<(usize, usize)> = own.map(|(_, range)| *range).collect();
        replies.map(2);
        replies.text("slots");
        replies.array(2 * own.len());
        for (first, last) in own {
            replies.count(first);
            replies.count(last);
        }
        let (host, port) = parts(&member.address);
        replies.text("nodes");
        replies.array(1);
        replies.map(7);
        replies.text("id");
        replies.text(&id(&member.address));
        replies.text("port");
        replies.number(port);
        for (name, value) in [
            ("ip", host),
            ("endpoint", host),
            ("role", "master"),
            ("health", "online"),
        ] {
            replies.text(name);
            replies.text(value);
        }
        replies.text("replication-offset");
        replies.number(0);
    }
}

fn nodes(cluster: &Cluster) -> String {
    let ranges = ranges(cluster);
    let line = |(place, member): (usize, &crate::serve::cluster::Member)| {
        let address = &member.address;
        let (_, port) = parts(address);
        let myself = if place == 0 { "myself," } else { "" };
        let own = ranges.iter().filter(|(owner, _)| owner == address);
        let own: Vec<String> = own
            .map(|(_, (first, last))| format!(" {first}-{last}"))
            .collect();
        let own = own.concat();
        format!(
            "{} {address}@{port} {myself}master - 0 0 {place} connected{own}\n",
            id(address)
        )
    };
    cluster.members().iter().enumerate().map(line).collect()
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
