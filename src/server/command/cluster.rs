//! `CLUSTER` and the other commands by which clients learn which node serves which slots.

use super::call::{Call, CommandResult};
use super::error::CommandError;
use crate::server::router::{Member, SLOTS, Topology, slot};

fn topology(call: &Call<'_>) -> Result<Topology, CommandError> {
    call.node.router.topology().ok_or_else(|| DISABLED.into())
}

const DISABLED: &str = "ERR This instance has cluster support disabled";

fn require_cluster(call: &Call<'_>) -> CommandResult {
    if call.node.router.is_cluster() {
        Ok(())
    } else {
        Err(DISABLED.into())
    }
}

/// `ASKING`, `READONLY` and `READWRITE` have no effect, since there are no replicas and shards move as a whole.
pub(super) fn acknowledge(call: &mut Call<'_>) -> CommandResult {
    require_cluster(call)?;
    call.replies.ok();
    Ok(())
}

pub(super) fn keyslot(call: &mut Call<'_>) -> CommandResult {
    require_cluster(call)?;
    call.replies.count(slot(call.args[1]));
    Ok(())
}

pub(super) fn myid(call: &mut Call<'_>) -> CommandResult {
    let topology = topology(call)?;
    call.replies.text(&id(&topology.members[0].address));
    Ok(())
}

pub(super) fn info(call: &mut Call<'_>) -> CommandResult {
    let topology = topology(call)?;
    let ranges = topology.ranges();
    let served: usize = ranges
        .iter()
        .map(|(_, (first, last))| last + 1 - first)
        .sum();
    let state = if served == SLOTS { "ok" } else { "fail" };
    let members = &topology.members;
    let size = members.iter().filter(|it| !it.shards.is_empty()).count();
    call.replies.verbatim(&format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{served}\r\n\
         cluster_slots_ok:{served}\r\ncluster_known_nodes:{}\r\ncluster_size:{size}\r\n",
        members.len()
    ));
    Ok(())
}

fn host_and_port(address: &str) -> (&str, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host, port.parse().unwrap_or(0))
}

/// The ID of a node. Clients expect 40 characters.
fn id(address: &str) -> String {
    sha1_smol::Sha1::from(address).digest().to_string()
}

pub(super) fn slots(call: &mut Call<'_>) -> CommandResult {
    let (topology, replies) = (topology(call)?, &mut *call.replies);
    let ranges = topology.ranges();
    replies.array(ranges.len());
    for (address, (first, last)) in ranges {
        let (host, port) = host_and_port(address);
        replies.array(3);
        replies.count(first);
        replies.count(last);
        replies.array(3);
        replies.text(host);
        replies.number(port);
        replies.text(&id(address));
    }
    Ok(())
}

pub(super) fn shards(call: &mut Call<'_>) -> CommandResult {
    let (topology, replies) = (topology(call)?, &mut *call.replies);
    let (members, ranges) = (&topology.members, topology.ranges());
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
        let (host, port) = host_and_port(&member.address);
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
    Ok(())
}

pub(super) fn nodes(call: &mut Call<'_>) -> CommandResult {
    let topology = topology(call)?;
    let ranges = topology.ranges();
    let line = |(index, member): (usize, &Member)| {
        let address = &member.address;
        let (_, port) = host_and_port(address);
        let myself = if index == 0 { "myself," } else { "" };
        let own = ranges.iter().filter(|(owner, _)| owner == address);
        let own: Vec<String> = own
            .map(|(_, (first, last))| format!(" {first}-{last}"))
            .collect();
        let own = own.concat();
        format!(
            "{} {address}@{port} {myself}master - 0 0 {index} connected{own}\n",
            id(address)
        )
    };
    let lines: String = topology.members.iter().enumerate().map(line).collect();
    call.replies.verbatim(&lines);
    Ok(())
}
