//! `TENURE.GROUP`: the state and the members of a group.

use std::sync::Arc;

use super::call::{AfterCommand, CommandCall, CommandResult};
use super::error::{CommandError, NOT_IN_TRANSACTION, SYNTAX};
use crate::raft::{self, MemberChange};
use crate::server::group::{self, ServerGroup};
use crate::server::keyspace::Tickets;
use crate::server::resp::Replies;
use crate::server::syntax::parse_peer;

fn group<'a>(call: &CommandCall<'a>) -> Result<&'a Arc<ServerGroup>, CommandError> {
    call.node
        .router
        .group()
        .ok_or_else(|| "ERR this server is not a node of a group".into())
}

fn address(word: &[u8]) -> Result<String, CommandError> {
    parse_peer(&String::from_utf8_lossy(word)).map_err(|cause| CommandError(format!("ERR {cause}")))
}

pub(super) fn status(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.verbatim(&group::status(group(call)?));
    Ok(())
}

pub(super) fn add(call: &mut CommandCall<'_>) -> CommandResult {
    change(
        call,
        MemberChange {
            remove: None,
            add: Some(address(call.args[1])?),
        },
    )
}

pub(super) fn remove(call: &mut CommandCall<'_>) -> CommandResult {
    change(
        call,
        MemberChange {
            remove: Some(address(call.args[1])?),
            add: None,
        },
    )
}

/// `REPLACE old [new]`. Without `new`, the new node has the address of the old one.
pub(super) fn replace(call: &mut CommandCall<'_>) -> CommandResult {
    let ([_, old @ new] | [_, old, new]) = call.args else {
        return Err(SYNTAX.into());
    };
    change(
        call,
        MemberChange {
            remove: Some(address(old)?),
            add: Some(address(new)?),
        },
    )
}

fn change(call: &mut CommandCall<'_>, change: MemberChange) -> CommandResult {
    operate(call, |group| {
        raft::change(Arc::clone(&group.member), change)
    })
}

pub(super) fn found(call: &mut CommandCall<'_>) -> CommandResult {
    operate(call, group::found_alone)
}

/// `TRANSFER [address]`.
pub(super) fn transfer(call: &mut CommandCall<'_>) -> CommandResult {
    let to = match call.args {
        [_] => None,
        [_, to] => Some(address(to)?),
        _ => return Err(SYNTAX.into()),
    };
    operate(call, async move |group| raft::transfer(&*group, to).await)
}

/// Runs an operator's command, and replies when it is done.
pub(super) fn operate<F: Future<Output = Result<(), String>> + Send + 'static>(
    call: &mut CommandCall<'_>,
    work: impl FnOnce(Arc<ServerGroup>) -> F,
) -> CommandResult {
    call.check_operator()?;
    if call.is_queued {
        return Err(NOT_IN_TRANSACTION.into());
    }
    let work = work(Arc::clone(group(call)?));
    call.next = AfterCommand::Await(Box::pin(async move {
        let mut replies = Replies::default();
        match work.await {
            Ok(()) => replies.ok(),
            Err(cause) => replies.error(&format!("ERR {cause}")),
        }
        (replies, Tickets::new())
    }));
    Ok(())
}
