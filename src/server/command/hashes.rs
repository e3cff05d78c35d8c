//! Hashes.

use super::arguments::integer;
use super::call::{CommandCall, CommandResult};
use super::error::{CommandError, OVERFLOW};
use crate::server::resp;
use crate::server::table::{Element, NameEntry, RecordKind};

/// `HSET` and `HMSET`.
pub(super) fn set(call: &mut CommandCall<'_>) -> CommandResult {
    let (name, (pairs, [])) = (call.args[0], call.args[1..].as_chunks()) else {
        return Err(CommandError::wrong_arity(call.command.name));
    };
    let mut view = call.view();
    view.collection(name, RecordKind::Field)?;
    let fields: Vec<_> = pairs
        .iter()
        .map(|[field, value]| Element::Field(field, value))
        .collect();
    let added = view.store(name, &fields)?;
    match call.command.name {
        "HMSET" => call.replies.ok(),
        _ => call.replies.count(added),
    }
    Ok(())
}

pub(super) fn setnx(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let field = call.args[1];
    let is_new = view.element(name, RecordKind::Field, field)?.is_none();
    if is_new {
        view.store(name, &[Element::Field(field, call.args[2])])?;
    }
    call.replies.number(is_new.into());
    Ok(())
}

pub(super) fn incrby(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let field = call.args[1];
    let step = integer(call.args[2])?;
    let old = view
        .element(name, RecordKind::Field, field)?
        .map_or(Some(0), |element| {
            resp::integer(element.field_and_value().1)
        });
    let new = old
        .ok_or("ERR hash value is not an integer")?
        .checked_add(step)
        .ok_or(OVERFLOW)?;
    view.store(name, &[Element::Field(field, new.to_string().as_bytes())])?;
    call.replies.number(new);
    Ok(())
}

/// `HGET` and `HMGET`.
pub(super) fn get(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let start = call.replies.bytes.len();
    if call.command.name == "HMGET" {
        call.replies.array(call.args.len() - 1);
    }
    for field in &call.args[1..] {
        call.check_reply(start)?;
        let element = view.element(call.args[0], RecordKind::Field, field)?;
        call.replies
            .bulk_or_nil(element.map(|element| element.field_and_value().1));
    }
    Ok(())
}

/// `HGETALL`, `HKEYS` and `HVALS`.
pub(super) fn list(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let hash = view.collection(call.args[0], RecordKind::Field)?;
    let count = hash.map_or(0, NameEntry::count);
    let name = call.command.name;
    match name {
        "HGETALL" => call.replies.map(count),
        _ => call.replies.array(count),
    }
    for element in hash.into_iter().flat_map(NameEntry::holders) {
        let (field, value) = element.field_and_value();
        if name != "HVALS" {
            call.replies.bulk(field);
        }
        if name != "HKEYS" {
            call.replies.bulk(value);
        }
    }
    Ok(())
}
