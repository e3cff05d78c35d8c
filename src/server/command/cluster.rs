//! `CLUSTER` and the other commands by which clients learn which node serves which slots.

use super::call::{CommandCall, CommandResult};
use super::error::CommandError;
use crate::server::resp::Replies;
use crate::server::router::Deployment;
use crate::server::topology::{SLOTS, Topology, TopologyNode, host_and_port, node_id, slot};

fn topology(call: &CommandCall<'_>) -> Result<Topology, CommandError> {
    call.node.router.topology().ok_or_else(|| DISABLED.into())
}

const DISABLED: &str = "ERR This instance has cluster support disabled";

fn require_cluster(call: &CommandCall<'_>) -> CommandResult {
    if call.node.router.is_cluster() || call.node.router.group().is_some() {
        Ok(())
    } else {
        Err(DISABLED.into())
    }
}

/// `ASKING`, `READONLY` and `READWRITE` have no effect, since no replica serves reads, and shards
/// move as a whole.
pub(super) fn acknowledge(call: &mut CommandCall<'_>) -> CommandResult {
    require_cluster(call)?;
    call.replies.ok();
    Ok(())
}

pub(super) fn keyslot(call: &mut CommandCall<'_>) -> CommandResult {
    require_cluster(call)?;
    call.replies.count(slot(call.args[1]));
    Ok(())
}

pub(super) fn myid(call: &mut CommandCall<'_>) -> CommandResult {
    let topology = topology(call)?;
    let myself = topology.members.iter().find(|member| member.is_myself);
    call.replies
        .text(&node_id(myself.map_or("", |member| &member.address)));
    Ok(())
}

pub(super) fn info(call: &mut CommandCall<'_>) -> CommandResult {
    let topology = topology(call)?;
    let ranges = topology.ranges();
    let served: usize = ranges
        .iter()
        .map(|(_, (first, last))| last + 1 - first)
        .sum();
    let state = if served == SLOTS { "ok" } else { "fail" };
    let members = &topology.members;
    let size = members
        .iter()
        .filter(|member| !member.shards.is_empty())
        .count();
    call.replies.verbatim(&format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{served}\r\n\
         cluster_slots_ok:{served}\r\ncluster_known_nodes:{}\r\ncluster_size:{size}\r\n",
        members.len()
    ));
    Ok(())
}

/// The addresses of the replicas that are online.
fn replicas(topology: &Topology) -> Vec<&str> {
    topology
        .members
        .iter()
        .filter(|member| member.is_replica && !member.is_offline)
        .map(|member| &*member.address)
        .collect()
}

pub(super) fn slots(call: &mut CommandCall<'_>) -> CommandResult {
    let topology = topology(call)?;
    let replies = &mut *call.replies;
    let ranges = topology.ranges();
    let replicas = replicas(&topology);
    replies.array(ranges.len());
    for (owner, (first, last)) in ranges {
        replies.array(3 + replicas.len());
        replies.count(first);
        replies.count(last);
        for address in [owner].iter().chain(&replicas) {
            let (host, port) = host_and_port(address);
            replies.array(3);
            replies.text(host);
            replies.number(port.into());
            replies.text(&node_id(address));
        }
    }
    Ok(())
}

pub(super) fn shards(call: &mut CommandCall<'_>) -> CommandResult {
    let topology = topology(call)?;
    let replies = &mut *call.replies;
    let ranges = topology.ranges();
    let replicas = replicas(&topology);
    let masters: Vec<_> = topology
        .members
        .iter()
        .filter(|member| !member.is_replica)
        .collect();
    replies.array(masters.len());
    for member in masters {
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
        replies.text("nodes");
        replies.array(1 + replicas.len());
        describe(&member.address, "master", replies);
        for address in &replicas {
            describe(address, "replica", replies);
        }
    }
    Ok(())
}

fn describe(address: &str, role: &str, replies: &mut Replies) {
    let (host, port) = host_and_port(address);
    replies.map(7);
    replies.text("id");
    replies.text(&node_id(address));
    replies.text("port");
    replies.number(port.into());
    for (name, value) in [
        ("ip", host),
        ("endpoint", host),
        ("role", role),
        ("health", "online"),
    ] {
        replies.text(name);
        replies.text(value);
    }
    replies.text("replication-offset");
    replies.number(0);
}

pub(super) fn nodes(call: &mut CommandCall<'_>) -> CommandResult {
    // Lettuce asks all nodes, and believes the longest list. A node that is cut off has that, since
    // the others have dropped it. Other clients need the list to find those nodes.
    if let Deployment::Cluster(cluster) = &call.node.router.placement
        && call.client.profile.has_library("lettuce")
        && let Some(outage) = cluster.outage()
    {
        return Err(CommandError(outage));
    }
    let topology = topology(call)?;
    let ranges = topology.ranges();
    let leader = ranges
        .first()
        .map_or("-".to_owned(), |(address, _)| node_id(address));
    let line = |(index, member): (usize, &TopologyNode)| {
        let address = &member.address;
        let (host, port) = host_and_port(address);
        let myself = if member.is_myself { "myself," } else { "" };
        let (role, master) = if member.is_replica {
            ("slave", &*leader)
        } else {
            ("master", "-")
        };
        let (fail, link) = if member.is_offline {
            (",fail", "disconnected")
        } else {
            ("", "connected")
        };
        let own = ranges.iter().filter(|(owner, _)| owner == address);
        let own: Vec<String> = own
            .map(|(_, (first, last))| format!(" {first}-{last}"))
            .collect();
        format!(
            "{} {host}:{port}@{port} {myself}{role}{fail} {master} 0 0 {index} {link}{}\n",
            node_id(address),
            own.concat()
        )
    };
    let lines: String = topology.members.iter().enumerate().map(line).collect();
    call.replies.verbatim(&lines);
    Ok(())
}
