//! The string commands other than `SET`, and counters. Each string is a lock, and its value names
//! the holder.

use super::arguments::{integer, milliseconds_in};
use super::call::{CommandCall, CommandResult};
use super::error::{CommandError, NOT_AN_INTEGER, OVERFLOW};
use super::set::is_granted;
use crate::server::keyspace::{DbView, WrongType};
use crate::server::resp;
use crate::server::table::{NameRecord, RecordKind};

pub(super) fn get(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    Ok(reply_value(call, &mut view, call.args[0])?)
}

pub(super) fn mget(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let start = call.replies.bytes.len();
    call.replies.array(call.args.len());
    for name in call.args {
        call.check_reply(start)?;
        if reply_value(call, &mut view, name).is_err() {
            call.replies.nil();
        }
    }
    Ok(())
}

/// Replies with the value of a name, or with the token that it stands for.
fn reply_value(
    call: &mut CommandCall<'_>,
    view: &mut DbView<'_>,
    name: &[u8],
) -> Result<(), WrongType> {
    let lock = call.source_of(view, name);
    match view.first(lock)? {
        Some(held) if lock.len() < name.len() => call.replies.text(&held.token().to_string()),
        held => call.replies.bulk_or_nil(held.map(NameRecord::value)),
    }
    Ok(())
}

pub(super) fn getdel(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let held = view.first(call.args[0])?;
    call.replies.bulk_or_nil(held.map(NameRecord::value));
    if held.is_some() {
        view.remove(call.args[0], None);
    }
    Ok(())
}

pub(super) fn getset(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies
        .bulk_or_nil(view.first(call.args[0])?.map(NameRecord::value));
    Ok(view.replace(&[[call.args[0], call.args[1]]], None)?)
}

pub(super) fn setnx(call: &mut CommandCall<'_>) -> CommandResult {
    let is_set =
        is_granted(
            call.view()
                .grant(call.args[0], call.args[1], None, RecordKind::Exclusive),
        )?;
    call.replies.number(is_set.into());
    Ok(())
}

/// `SETEX` and `PSETEX`.
pub(super) fn setex(call: &mut CommandCall<'_>) -> CommandResult {
    let unit = if call.command.name == "SETEX" {
        1000
    } else {
        1
    };
    let ttl = milliseconds_in(call.args[1], (unit, call.command.name))?;
    call.view()
        .replace(&[[call.args[0], call.args[2]]], Some(ttl))?;
    call.replies.ok();
    Ok(())
}

/// `MSET` and `MSETNX`.
pub(super) fn mset(call: &mut CommandCall<'_>) -> CommandResult {
    let (mut view, (pairs, [])) = (call.view(), call.args.as_chunks()) else {
        return Err(CommandError::wrong_arity(call.command.name));
    };
    if call.command.name == "MSET" {
        view.replace(pairs, None)?;
        call.replies.ok();
        return Ok(());
    }
    let are_free = pairs
        .iter()
        .all(|[name, _]| !view.exists(name) && !view.is_awaited(name));
    if are_free {
        view.replace(pairs, None)?;
    }
    call.replies.number(are_free.into());
    Ok(())
}

pub(super) fn strlen(call: &mut CommandCall<'_>) -> CommandResult {
    let length = call
        .view()
        .first(call.args[0])?
        .map_or(0, |string| string.value().len());
    call.replies.count(length);
    Ok(())
}

pub(super) fn getrange(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let start = integer(call.args[1])?;
    let stop = integer(call.args[2])?;
    let value = view.first(call.args[0])?.map_or(&[][..], NameRecord::value);
    let index = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 {
            value.len().saturating_sub(distance)
        } else {
            distance
        }
    };
    let part = value.get(index(start)..index(stop).saturating_add(1).min(value.len()));
    call.replies.bulk(
        part.filter(|_| stop >= start || start >= 0)
            .unwrap_or_default(),
    );
    Ok(())
}

/// `INCR`, `DECR`, `INCRBY` and `DECRBY`.
pub(super) fn incr(call: &mut CommandCall<'_>) -> CommandResult {
    let mut step = call.args.get(1).map_or(Ok(1), |word| integer(word))?;
    if call.command.name.starts_with("DECR") {
        step = step.checked_neg().ok_or("ERR decrement would overflow")?;
    }
    let mut view = call.view();
    let name = call.args[0];
    let old = view
        .first(name)?
        .map_or(Some(0), |string| resp::integer(string.value()));
    let new = old
        .ok_or(NOT_AN_INTEGER)?
        .checked_add(step)
        .ok_or(OVERFLOW)?;
    view.overwrite(name, new.to_string().as_bytes())?;
    call.replies.number(new);
    Ok(())
}
