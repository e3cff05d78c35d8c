//! The commands of Redis that read, list or delete keys.

use std::sync::Arc;

use super::arguments::{is_flush_mode, seconds};
use super::call::{Call, CommandResult, Next};
use super::error::SYNTAX;
use super::glob;
use crate::server::keyspace::{Record, View, WrongType};
use crate::server::resp::Replies;

pub(super) fn get(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    Ok(reply_value(call, &mut view, call.args[0])?)
}

pub(super) fn mget(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies.array(call.args.len());
    for name in call.args {
        if reply_value(call, &mut view, name).is_err() {
            call.replies.nil();
        }
    }
    Ok(())
}

/// Replies with the value of a name, or with the token that it stands for.
fn reply_value(call: &mut Call<'_>, view: &mut View<'_>, name: &[u8]) -> Result<(), WrongType> {
    let lock = call.source_of(view, name);
    match view.first(lock)? {
        Some(held) if lock.len() < name.len() => call.replies.text(&held.token().get().to_string()),
        held => call.replies.bulk_or_nil(held.map(Record::value)),
    }
    Ok(())
}

pub(super) fn del(call: &mut Call<'_>) -> CommandResult {
    let removed = call.view().remove_all(call.args, None)?;
    call.replies.number(removed);
    Ok(())
}

/// `DELEX name [IFEQ value]`.
pub(super) fn delex(call: &mut Call<'_>) -> CommandResult {
    let value = match call.args[1..] {
        [] => None,
        [condition, value] if condition.eq_ignore_ascii_case(b"IFEQ") => Some(value),
        _ => return Err(SYNTAX.into()),
    };
    let removed = call.view().remove(call.args[0], value)?;
    call.replies.number(i64::from(removed > 0));
    Ok(())
}

pub(super) fn exists(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies
        .count(call.args.iter().filter(|name| view.exists(name)).count());
    Ok(())
}

pub(super) fn key_type(call: &mut Call<'_>) -> CommandResult {
    let (mut view, name) = (call.view(), call.args[0]);
    let is_list = view.signals(name) == Ok(1);
    call.replies.simple(match view.holders(name) {
        Ok([]) => "none",
        Ok(_) => "string",
        Err(WrongType) if is_list => "list",
        Err(WrongType) => "set",
    });
    Ok(())
}

pub(super) fn ttl(call: &mut Call<'_>) -> CommandResult {
    let millis = ttl_millis(&mut call.view(), call.args[0]);
    call.replies.number(if millis < 0 {
        millis
    } else {
        millis.saturating_add(500) / 1000
    });
    Ok(())
}

pub(super) fn pttl(call: &mut Call<'_>) -> CommandResult {
    let millis = ttl_millis(&mut call.view(), call.args[0]);
    call.replies.number(millis);
    Ok(())
}

/// The remaining TTL; -1 if the name has none, and -2 if it does not exist.
pub(super) fn ttl_millis(view: &mut View<'_>, name: &[u8]) -> i64 {
    match view.remaining(name) {
        Some(millis) => millis,
        None if view.exists(name) => -1,
        None => -2,
    }
}

pub(super) fn persist(call: &mut Call<'_>) -> CommandResult {
    let (mut view, name) = (call.view(), call.args[0]);
    let changed = view.remaining(name).is_some() && view.set_ttl_of_all(name, None)?;
    call.replies.number(i64::from(changed));
    Ok(())
}

pub(super) fn llen(call: &mut Call<'_>) -> CommandResult {
    let signals = call.view().signals(call.args[0])?;
    call.replies.count(signals);
    Ok(())
}

pub(super) fn sadd(call: &mut Call<'_>) -> CommandResult {
    let added = call.view().add_members(call.args[0], &call.args[1..])?;
    call.replies.count(added);
    Ok(())
}

pub(super) fn blpop(call: &mut Call<'_>) -> CommandResult {
    let names = call.keys();
    let timeout = seconds(call.args[names.len()])?;
    let mut view = call.view();
    for name in names {
        if view.take_signal(name)? {
            reply_signal(name, call.replies);
            return Ok(());
        }
    }
    let names = names.iter().map(|name| name.to_vec()).collect();
    call.next = Next::WaitForSignal(Arc::clone(call.shard), names, timeout);
    Ok(())
}

/// The reply to `BLPOP`.
pub(crate) fn reply_signal(name: &[u8], replies: &mut Replies) {
    replies.bulks([name, b"1"].iter());
}

pub(super) fn keys(call: &mut Call<'_>) -> CommandResult {
    let mut names = names(call);
    names.retain(|name| glob::matches(call.args[0], name));
    call.replies.bulks(names.iter());
    Ok(())
}

pub(super) fn dbsize(call: &mut Call<'_>) -> CommandResult {
    call.replies.count(names(call).len());
    Ok(())
}

/// The names of the client's database, in all shards of this server.
fn names(call: &Call<'_>) -> Vec<Box<[u8]>> {
    let shards = call.node.router.shards();
    shards
        .iter()
        .flat_map(|shard| shard.keyspace.names(call.client.db))
        .collect()
}

pub(super) fn flushdb(call: &mut Call<'_>) -> CommandResult {
    flush(call, Some(call.client.db))
}

pub(super) fn flushall(call: &mut Call<'_>) -> CommandResult {
    flush(call, None)
}

fn flush(call: &mut Call<'_>, db: Option<u32>) -> CommandResult {
    if !is_flush_mode(call.args) {
        return Err(SYNTAX.into());
    }
    for shard in call.node.router.shards() {
        shard.keyspace.clear(db)?;
    }
    call.replies.ok();
    Ok(())
}
