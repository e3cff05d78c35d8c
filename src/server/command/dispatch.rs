//! The path of a request: look it up, authenticate, route, and then queue or execute it.

use super::call::{Call, Client, Command, EXCLUSIVE, NO_AUTH, Next};
use super::error::{CLOSED, CommandError};
use super::table::COMMANDS;
use crate::server::node::Node;
use crate::server::resp::Replies;

/// Answers a request of a client.
pub(crate) fn dispatch(
    node: &Node,
    client: &mut Client,
    words: &[&[u8]],
    replies: &mut Replies,
) -> Next {
    let Some(name) = words.first() else {
        return Next::Continue;
    };
    node.stats.commands.add(1);
    try_dispatch(node, client, words, replies).unwrap_or_else(|CommandError(text)| {
        // A web page can make a browser send a request to this port. The lines of its body would be commands.
        let is_host = name
            .get(..5)
            .is_some_and(|it| it.eq_ignore_ascii_case(b"Host:"));
        if is_host || name.eq_ignore_ascii_case(b"POST") {
            tracing::warn!(
                client = client.id,
                "closed a connection that sent an HTTP request"
            );
            replies.bytes.clear();
            return Next::Close;
        }
        replies.error(&text);
        Next::Continue
    })
}

fn try_dispatch(
    node: &Node,
    client: &mut Client,
    words: &[&[u8]],
    replies: &mut Replies,
) -> Result<Next, CommandError> {
    let (name, args, transaction) = (words[0], &words[1..], &mut client.transaction);
    let command =
        Command::find(COMMANDS, words).map_err(|error| transaction.reject(name, error))?;
    if !client.authenticated && !command.has(NO_AUTH) {
        return Err(transaction.reject(name, "NOAUTH Authentication required.".into()));
    }
    let shard = node.router.route(command.keys(args).iter().copied());
    let shard = shard.map_err(|redirect| transaction.reject(name, CommandError(redirect)))?;
    if transaction.defers(command) {
        transaction.enqueue(command, args)?;
        replies.simple("QUEUED");
        return Ok(Next::Continue);
    }
    let shard = shard.as_ref().unwrap_or(node.router.default_shard());
    let call = Call {
        node,
        shard,
        client,
        table: COMMANDS,
        command,
        args,
        replies,
        next: Next::Continue,
    };
    if command.has(EXCLUSIVE) {
        return Ok(call.execute());
    }
    shard
        .while_open(|| call.execute())
        .ok_or_else(|| CLOSED.into())
}
