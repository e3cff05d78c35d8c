//! The path of a request: look it up, authenticate, route, and then queue or execute it.

use std::sync::Arc;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::call::{
    AfterCommand, CHANNELS, ClientContext, CommandCall, CommandSpec, KeySpec, NO_AUTH, SUBSCRIBER,
    USES_LOCKS,
};
use super::error::{CommandError, unserved};
use super::forward;
use super::table::COMMANDS;
use crate::server::keyspace::{KeyspaceAccess, LOG_BEHIND};
use crate::server::node::ServerNode;
use crate::server::resp::Replies;
use crate::server::scheduler::{EndedRun, ScriptWork};

/// Answers a request of a client.
pub(crate) fn dispatch(
    node: &Arc<ServerNode>,
    access: &KeyspaceAccess<'_>,
    client: &mut ClientContext,
    words: &[&[u8]],
    replies: &mut Replies,
) -> AfterCommand {
    let Some(name) = words.first() else {
        return AfterCommand::Continue;
    };
    if client.is_forwarding {
        let Some(command) = CommandSpec::find(COMMANDS, words)
            .ok()
            .filter(|command| command.uses_locks())
        else {
            return AfterCommand::Retry;
        };
        client.note(command);
        node.stats.commands.add(1);
        return forward::command(client, replies.is_resp3, words);
    }
    let next = try_dispatch(node, access, client, words, replies);
    if !matches!(next, Ok(AfterCommand::Pause | AfterCommand::Queue)) {
        node.stats.commands.add(1);
    }
    next.unwrap_or_else(|CommandError(text)| {
        // A web page can make a browser send a request to this port. The lines of its body would be
        // commands.
        let is_host = name
            .get(..5)
            .is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"Host:"));
        if is_host || name.eq_ignore_ascii_case(b"POST") {
            tracing::warn!(
                client = client.profile.id,
                "closed a connection that sent an HTTP request"
            );
            return AfterCommand::Abort;
        }
        replies.error(&text);
        AfterCommand::Continue
    })
}

fn try_dispatch(
    node: &Arc<ServerNode>,
    access: &KeyspaceAccess<'_>,
    client: &mut ClientContext,
    words: &[&[u8]],
    replies: &mut Replies,
) -> Result<AfterCommand, CommandError> {
    let name = words[0];
    let args = &words[1..];
    let transaction = &mut client.transaction;
    let command =
        CommandSpec::find(COMMANDS, words).map_err(|error| transaction.reject(name, error))?;
    if !client.authenticated && !command.has(NO_AUTH) {
        return Err(transaction.reject(name, "NOAUTH Authentication required.".into()));
    }
    client.note(command);
    let transaction = &mut client.transaction;
    if !replies.is_resp3 && !client.subscriptions.is_empty() && !command.has(SUBSCRIBER) {
        let command = command.name.to_lowercase();
        let text = format!(
            "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        );
        return Err(transaction.reject(name, CommandError(text)));
    }
    let is_deferred = transaction.defers(command);
    let mut shard = 0;
    // A group decides at `EXEC` which node runs a transaction.
    let is_routed = if node.router.is_cluster() {
        command.uses_locks() || command.has(CHANNELS)
    } else {
        command.uses_locks() && !is_deferred
    };
    let keys = command.keys(args);
    if is_routed
        && let Some(route) = node
            .router
            .route(keys)
            .map_err(|error| transaction.reject(name, error.into()))?
    {
        // The node that has the watches has to get the `EXEC`. `WATCH` within a transaction is an
        // error on any node.
        let stays_remote = transaction.is_watching_remotely && command.name == "WATCH";
        match access
            .keyspace(route.shard)
            .map(drop)
            .map_err(|cause| unserved(node, cause, route))
        {
            _ if transaction.is_open && command.name == "WATCH" => {}
            Ok(()) if !stays_remote => shard = route.shard,
            Ok(()) | Err(None) => return Ok(forward::command(client, replies.is_resp3, words)),
            Err(Some(error)) if client.shard_wait.waits_after(&error) => {
                return Ok(AfterCommand::Pause);
            }
            Err(Some(error)) => return Err(transaction.reject(name, error)),
        }
    }
    // A command for all shards must not leave one out.
    if command.has(USES_LOCKS)
        && let Some(refusal) = access.refusal().filter(|_| !is_deferred)
    {
        return if refusal == LOG_BEHIND {
            Ok(AfterCommand::Pause)
        } else {
            Err(CommandError::of_keyspace(node, refusal))
        };
    }
    if is_deferred {
        transaction.enqueue(command, words, node)?;
        replies.simple("QUEUED");
        return Ok(AfterCommand::Continue);
    }
    let mut execute = |client: &mut ClientContext| {
        let call = CommandCall {
            node,
            access,
            shard,
            client,
            table: COMMANDS,
            command,
            args,
            replies,
            is_queued: false,
            deadline: None,
            next: AfterCommand::Continue,
        };
        call.execute()
    };
    Ok(if command.may_run_lua() {
        schedule(client, command, words, execute)
    } else {
        execute(client)
    })
}

/// Runs a command that may take long, if it is the client's turn.
fn schedule(
    client: &mut ClientContext,
    command: &CommandSpec,
    words: &[&[u8]],
    execute: impl FnOnce(&mut ClientContext) -> AfterCommand,
) -> AfterCommand {
    let transaction = &client.transaction;
    let can_be_undone = transaction.is_open && !transaction.has(|command| !command.can_be_undone());
    let work = if command.keys == KeySpec::Counted || can_be_undone {
        ScriptWork::Script
    } else if transaction.has(CommandSpec::may_run_lua) {
        ScriptWork::Uninterruptible
    } else {
        ScriptWork::Other
    };
    let mut scripts = transaction
        .queue
        .iter()
        .filter(|(command, _)| command.may_run_lua());
    let fingerprint = match scripts.next() {
        Some((_, first)) => fingerprint(first, transaction.queued_bytes),
        None => fingerprint(words, words.len() + transaction.queued_bytes),
    };
    let start = Instant::now();
    if !client.share.begin(work, start) {
        return AfterCommand::Queue;
    }
    let next = execute(client);
    let now = Instant::now();
    let run = EndedRun {
        work,
        fingerprint,
        spent: now - start,
        is_preempted: matches!(next, AfterCommand::Queue),
    };
    client.share.end(run, now);
    next
}

/// A hash of a command's script, and of the magnitude of its input.
fn fingerprint(words: &[impl AsRef<[u8]>], size: usize) -> u64 {
    let script = words.get(1).map_or(&[][..], AsRef::as_ref);
    xxh3_64(script) ^ u64::from(size.leading_zeros())
}
