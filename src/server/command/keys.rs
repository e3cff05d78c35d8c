//! The commands for names of any type, and for whole databases.

use super::arguments::is_flush_mode;
use super::call::{CommandCall, CommandResult};
use super::error::SYNTAX;
use crate::server::table::RecordKind;

pub(super) fn del(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies.count(
        call.args
            .iter()
            .filter(|name| view.remove(name, None))
            .count(),
    );
    Ok(())
}

/// `DELEX name [IFEQ value]`.
pub(super) fn delex(call: &mut CommandCall<'_>) -> CommandResult {
    let value = match call.args[1..] {
        [] => None,
        [condition, value] if condition.eq_ignore_ascii_case(b"IFEQ") => Some(value),
        _ => return Err(SYNTAX.into()),
    };
    let removed = call.view().remove(call.args[0], value);
    call.replies.number(removed.into());
    Ok(())
}

pub(super) fn exists(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies
        .count(call.args.iter().filter(|name| view.exists(name)).count());
    Ok(())
}

pub(super) fn key_type(call: &mut CommandCall<'_>) -> CommandResult {
    let kind = call.view().kind(call.args[0]);
    call.replies.simple(kind.map_or("none", type_of));
    Ok(())
}

pub(super) fn type_of(kind: RecordKind) -> &'static str {
    match kind {
        RecordKind::Item => "list",
        RecordKind::Member => "set",
        RecordKind::Field => "hash",
        RecordKind::Scored => "zset",
        _ => "string",
    }
}

/// As in Redis, it may count locks for a moment after very many have expired at once.
pub(super) fn dbsize(call: &mut CommandCall<'_>) -> CommandResult {
    let count = call.access.keyspaces().map(|mut keyspace| {
        keyspace.sweep();
        keyspace.table().names(call.client.db.into())
    });
    call.replies.count(count.sum());
    Ok(())
}

pub(super) fn flushdb(call: &mut CommandCall<'_>) -> CommandResult {
    flush(call, Some(call.client.db))
}

pub(super) fn flushall(call: &mut CommandCall<'_>) -> CommandResult {
    flush(call, None)
}

fn flush(call: &mut CommandCall<'_>, db: Option<u32>) -> CommandResult {
    if !is_flush_mode(call.args) {
        return Err(SYNTAX.into());
    }
    call.check_operator()?;
    let command = call.command.name;
    let from = call.client.profile.addresses()[0];
    tracing::warn!(db, from, "{command} frees locks whose holders are not told");
    for mut keyspace in call.access.keyspaces() {
        keyspace.clear(db);
    }
    call.replies.ok();
    Ok(())
}
