//! Publish and subscribe. A subscription is at the node to which its client is connected.

use std::sync::Arc;

use super::call::{AfterCommand, CommandCall, CommandResult};
use super::error::{CommandError, NOT_IN_TRANSACTION, SLOW_PATTERN};
use super::subscriptions::Subscriptions;
use crate::server::group;
use crate::server::keyspace::{
    ChannelKind, LockError, SubscriberCounts, SubscriberQuery, Tickets, max_batch,
};
use crate::server::refusals::RefusingLimit;
use crate::server::resp::Replies;
use crate::server::table::ChannelMessage;

const NO_COUNT: &str =
    "ERR a node of a cluster knows its own subscribers only: use a group to count all";
const TOO_MANY_NAMES: &str = "OOM the names of the channels take more than 32 MiB: give a pattern";

/// The command's prefix says in which space it works.
fn space(call: &CommandCall<'_>) -> ChannelKind {
    match call.command.name {
        "PSUBSCRIBE" | "PUNSUBSCRIBE" => ChannelKind::Patterns,
        "SSUBSCRIBE"
        | "SUNSUBSCRIBE"
        | "SPUBLISH"
        | "PUBSUB|SHARDCHANNELS"
        | "PUBSUB|SHARDNUMSUB" => ChannelKind::ShardChannels,
        _ => ChannelKind::Channels,
    }
}

/// A group's leader runs transactions, and has no subscriptions of another node's clients.
fn check_local(call: &CommandCall<'_>) -> CommandResult {
    if call.is_queued && call.node.router.group().is_some() {
        return Err(NOT_IN_TRANSACTION.into());
    }
    Ok(())
}

fn confirm(call: &mut CommandCall<'_>, name: Option<&[u8]>) {
    let [channels, patterns, shard_channels] = call.client.subscriptions.counts();
    call.replies.push(3);
    call.replies.text(&call.command.name.to_lowercase());
    call.replies.bulk_or_nil(name);
    call.replies
        .count(if space(call) == ChannelKind::ShardChannels {
            shard_channels
        } else {
            channels + patterns
        });
}

pub(super) fn subscribe(call: &mut CommandCall<'_>) -> CommandResult {
    check_local(call)?;
    call.client.usage.note_subscription();
    if let Some(error) = call.node.router.group().and_then(|group| group.isolation()) {
        // Libraries that subscribe again by themselves overlook the error.
        call.client.profile.inbox.request_disconnect();
        return Err(CommandError(error));
    }
    let space = space(call);
    let limit = call.node.config.max_memory;
    if call.is_queued && space == ChannelKind::ShardChannels {
        return Err("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client".into());
    }
    let memory: u64 = call
        .args
        .iter()
        .map(|name| Subscriptions::memory(name))
        .sum();
    // The limit has a reserve: a client that waits for a lock must be able to subscribe to its
    // release.
    if call.node.stats.memory.get() + memory > limit.saturating_add(max_batch(limit)) as u64 {
        return Err(LockError::Memory.report(&call.node.stats.refusals).into());
    }
    for name in call.args {
        call.client.subscriptions.add(space, name);
        confirm(call, Some(name));
    }
    Ok(())
}

pub(super) fn unsubscribe(call: &mut CommandCall<'_>) -> CommandResult {
    check_local(call)?;
    let space = space(call);
    let names = match call.args {
        [] => call.client.subscriptions.names(space),
        names => names.iter().map(|name| name.to_vec()).collect(),
    };
    if names.is_empty() {
        confirm(call, None);
    }
    for name in names {
        call.client.subscriptions.remove(space, &name);
        confirm(call, Some(&name));
    }
    Ok(())
}

pub(super) fn publish(call: &mut CommandCall<'_>) -> CommandResult {
    let space = space(call);
    let channel = call.args[0];
    let message = ChannelMessage {
        is_sharded: space == ChannelKind::ShardChannels,
        channel: channel.to_vec(),
        text: call.args[1].to_vec(),
        is_of_script: call.access.is_in_script(),
    };
    let mut tickets = Tickets::new();
    if call.node.router.group().is_some() {
        for mut keyspace in call.access.keyspaces() {
            keyspace.publish(&message);
            tickets.extend(keyspace.ticket());
        }
    } else {
        call.access.publish(message);
    }
    if call.is_queued {
        call.replies
            .count(call.node.shards.channels.receivers(space, channel));
        Ok(())
    } else {
        ask(
            call,
            SubscriberQuery::Receivers(space, channel.to_vec()),
            tickets,
            |counts, replies| replies.count(counts.values().sum()),
        )
    }
}

/// Replies with the subscribers of all nodes of a group. A transaction or a script can't wait, and
/// counts those of this node.
fn ask(
    call: &mut CommandCall<'_>,
    query: SubscriberQuery,
    tickets: Tickets,
    reply: impl FnOnce(SubscriberCounts, &mut Replies) + Send + 'static,
) -> CommandResult {
    let mut counts = call
        .node
        .shards
        .channels
        .answer(&query)
        .map_err(|limit| match limit {
            RefusingLimit::Pattern => CommandError::at_limit(call.node, limit, SLOW_PATTERN),
            _ => CommandError::at_limit(call.node, limit, TOO_MANY_NAMES),
        })?;
    let Some(group) = call
        .node
        .router
        .group()
        .filter(|_| !call.is_queued)
        .map(Arc::clone)
    else {
        reply(counts, call.replies);
        return Ok(());
    };
    let receivers = matches!(query, SubscriberQuery::Receivers(..)).then(|| counts.values().sum());
    let mut account = call.account_for_reply();
    account.set(
        counts
            .keys()
            .map(|name| size_of::<(Vec<u8>, usize)>() + name.len())
            .sum(),
    );
    let task = Box::pin(async move {
        for (name, count) in group::subscribers(&group, query).await {
            *counts.entry(name).or_default() += count;
        }
        let mut replies = Replies::default();
        reply(counts, &mut replies);
        drop(account);
        (replies, tickets)
    });
    call.next = match receivers {
        Some(count) => AfterCommand::Publish(task, count),
        None => AfterCommand::Await(task),
    };
    Ok(())
}

/// `PUBSUB CHANNELS [pattern]` and `SHARDCHANNELS`.
pub(super) fn channels(call: &mut CommandCall<'_>) -> CommandResult {
    let pattern = match call.args {
        [_] => b"*".to_vec(),
        [_, pattern] => pattern.to_vec(),
        _ => {
            return Err(CommandError::quoting(
                "ERR unknown subcommand or wrong number of arguments for '",
                call.args[0],
                "'. Try PUBSUB HELP.",
            ));
        }
    };
    ask(
        call,
        SubscriberQuery::Matching(space(call), pattern),
        Tickets::new(),
        |counts, replies| replies.bulks(counts.keys()),
    )
}

/// `PUBSUB NUMSUB channel…` and `SHARDNUMSUB`.
///
/// Some libraries grant a lock to the only subscriber of a channel. With the count of one node,
/// each node would have a holder.
pub(super) fn numsub(call: &mut CommandCall<'_>) -> CommandResult {
    if space(call) == ChannelKind::Channels && call.node.router.is_cluster() {
        return Err(NO_COUNT.into());
    }
    let names: Vec<_> = call.args[1..].iter().map(|name| name.to_vec()).collect();
    ask(
        call,
        SubscriberQuery::Named(space(call), names.clone()),
        Tickets::new(),
        move |counts, replies| {
            replies.array(2 * names.len());
            for name in names {
                replies.bulk(&name);
                replies.count(counts.get(&name).map_or(0, |count| *count));
            }
        },
    )
}

pub(super) fn numpat(call: &mut CommandCall<'_>) -> CommandResult {
    ask(
        call,
        SubscriberQuery::Matching(ChannelKind::Patterns, b"*".to_vec()),
        Tickets::new(),
        |counts, replies| replies.count(counts.len()),
    )
}
