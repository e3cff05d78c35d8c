//! `SENTINEL`: the queries by which clients find the master of a group. The name of the master is
//! that of the group.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::call::{AfterCommand, CommandCall, CommandResult};
use super::error::CommandError;
use crate::server::group::{ServerGroup, fail_over};
use crate::server::keyspace::Tickets;
use crate::server::resp::Replies;
use crate::server::sentinel::Roles;
use crate::server::topology::{host_and_port, node_id};

/// It begins like the error of a Redis that is not a sentinel.
const NO_GROUP: &str = "ERR unknown command 'SENTINEL': this server is not a node of a group, so connect without Sentinel";
/// Not nil: go-redis would pass that on to the application, where it means a missing key.
const NO_LEADER: &str =
    "CLUSTERDOWN this node is in contact with no leader, or no master: ask another one";

/// How long a query waits for the end of an election. Clients give up on a sentinel after 2 or 3 s.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

fn group<'a>(call: &CommandCall<'a>) -> Result<&'a Arc<ServerGroup>, CommandError> {
    call.node.router.group().ok_or_else(|| NO_GROUP.into())
}

/// The group, if the argument is its name.
fn named<'a>(call: &CommandCall<'a>) -> Result<&'a Arc<ServerGroup>, CommandError> {
    let group = Some(group(call)?).filter(|group| group.name.as_bytes() == call.args[1]);
    group.ok_or_else(|| "ERR No such master with that name".into())
}

/// Writes the reply at once, or after a short wait if there is no master.
fn answer(
    call: &mut CommandCall<'_>,
    group: &Arc<ServerGroup>,
    write: impl FnOnce(&ServerGroup, &Roles, &mut Replies) + Send + 'static,
) -> CommandResult {
    let roles = Roles::of(group);
    if roles.named.is_some() || call.is_queued {
        write(group, &roles, call.replies);
        return Ok(());
    }
    let group = Arc::clone(group);
    let mut replies = Replies::default();
    replies.is_resp3 = call.replies.is_resp3;
    call.next = AfterCommand::Await(Box::pin(async move {
        let mut master = group.master.subscribe();
        let _ = timeout(ELECTION_WAIT, master.wait_for(Option::is_some)).await;
        write(&group, &Roles::of(&group), &mut replies);
        (replies, Tickets::new())
    }));
    Ok(())
}

/// As [`answer`], for a query that fails without a master. `write` gets the master's address.
fn answer_with_master(
    call: &mut CommandCall<'_>,
    write: fn(&ServerGroup, &Roles, &str, &mut Replies),
) -> CommandResult {
    answer(
        call,
        named(call)?,
        move |group, roles, replies| match roles.master() {
            Some(master) => write(group, roles, master, replies),
            None => replies.error(NO_LEADER),
        },
    )
}

/// Writes the fields that all kinds of nodes have, and then the others. All values are strings.
fn describe(
    name: &str,
    (address, is_online): (&str, bool),
    kind: &str,
    more: &[(&str, &dyn Display)],
    replies: &mut Replies,
) {
    let (host, port) = host_and_port(address);
    let flags = if is_online {
        kind.to_owned()
    } else {
        format!("s_down,{kind},disconnected")
    };
    let common: [(&str, &dyn Display); 5] = [
        ("name", &name),
        ("ip", &host),
        ("port", &port),
        ("runid", &node_id(address)),
        ("flags", &flags),
    ];
    // rueidis looks for this field instead of the flags. The time is not known.
    let down = (!is_online).then_some(("s-down-time", &0 as &dyn Display));
    replies.map(common.len() + usize::from(!is_online) + more.len());
    for (field, value) in common.iter().chain(&down).chain(more) {
        replies.text(field);
        replies.text(&value.to_string());
    }
}

fn describe_master(group: &ServerGroup, roles: &Roles, master: &str, replies: &mut Replies) {
    let term = group
        .leader
        .borrow()
        .as_ref()
        .map_or(0, |leader| leader.term);
    let more: [(&str, &dyn Display); 5] = [
        ("role-reported", &"master"),
        ("config-epoch", &term),
        ("num-slaves", &roles.replicas().count()),
        ("num-other-sentinels", &roles.sentinels().count()),
        ("quorum", &roles.quorum),
    ];
    describe(&group.name, (master, true), "master", &more, replies);
}

pub(super) fn master_address(call: &mut CommandCall<'_>) -> CommandResult {
    if group(call)?.name.as_bytes() != call.args[1] {
        call.replies.nil_array();
        return Ok(());
    }
    answer_with_master(call, |_, _, master, replies| {
        let (host, port) = host_and_port(master);
        replies.bulks([host, &port.to_string()].iter());
    })
}

pub(super) fn master(call: &mut CommandCall<'_>) -> CommandResult {
    answer_with_master(call, describe_master)
}

/// The list is empty without a master, so that a client asks the next node.
pub(super) fn masters(call: &mut CommandCall<'_>) -> CommandResult {
    answer(call, group(call)?, |group, roles, replies| {
        replies.array(roles.master().iter().len());
        if let Some(master) = roles.master() {
            describe_master(group, roles, master, replies);
        }
    })
}

/// `REPLICAS name` and `SLAVES name`.
pub(super) fn replicas(call: &mut CommandCall<'_>) -> CommandResult {
    answer_with_master(call, |_, roles, master, replies| {
        let (host, port) = host_and_port(master);
        replies.array(roles.replicas().count());
        for replica @ (address, is_online) in roles.replicas() {
            let more: [(&str, &dyn Display); 6] = [
                ("role-reported", &"slave"),
                ("master-link-status", if is_online { &"ok" } else { &"err" }),
                ("master-host", &host),
                ("master-port", &port),
                ("slave-priority", &100),
                ("slave-repl-offset", &0),
            ];
            describe(address, replica, "slave", &more, replies);
        }
    })
}

/// It needs no master: while that hangs, clients have to learn that they should not ask it.
pub(super) fn sentinels(call: &mut CommandCall<'_>) -> CommandResult {
    let write = |group: &ServerGroup, roles: &Roles, replies: &mut Replies| {
        if !group.reaches_leader() || roles.online() < roles.quorum {
            return replies.error(NO_LEADER);
        }
        replies.array(roles.sentinels().count());
        for sentinel in roles.sentinels() {
            describe(&node_id(sentinel.0), sentinel, "sentinel", &[], replies);
        }
    };
    let group = named(call)?;
    if !group.reaches_leader() {
        return answer(call, group, write);
    }
    write(group, &Roles::of(group), call.replies);
    Ok(())
}

pub(super) fn myid(call: &mut CommandCall<'_>) -> CommandResult {
    let address = Roles::of(group(call)?).myself.unwrap_or_default();
    call.replies.text(&node_id(&address));
    Ok(())
}

pub(super) fn check_quorum(call: &mut CommandCall<'_>) -> CommandResult {
    answer(call, named(call)?, |_, roles, replies| {
        if roles.master().is_some() {
            let online = roles.online();
            let quorum = roles.quorum;
            replies.simple(&format!(
                "OK {online} usable Sentinels. A majority is {quorum}"
            ));
        } else {
            replies.error("NOQUORUM this node is in contact with no leader of a majority");
        }
    })
}

/// `FAILOVER name`.
pub(super) fn failover(call: &mut CommandCall<'_>) -> CommandResult {
    named(call)?;
    super::group::operate(call, fail_over)
}
