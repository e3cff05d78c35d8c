//! The commands that set or read the TTL of a name.

use super::arguments::invalid_expiry;
use super::arguments::{expiry, integer, positive, to_millis, unix_millis, upper};
use super::call::{CommandCall, CommandResult};
use super::error::{CommandError, SYNTAX};
use crate::server::keyspace::DbView;
use crate::server::table::NameRecord;

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`. A point in time becomes a TTL now, so later
/// steps of the wall clock do not move it.
pub(super) fn expire(call: &mut CommandCall<'_>) -> CommandResult {
    let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
    for word in &call.args[2..] {
        match &*upper(word) {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => return Err(CommandError::quoting("ERR Unsupported option ", word, "")),
        }
    }
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    let command = call.command.name;
    let number = integer(call.args[1])?;
    let unit = if command.starts_with('P') { 1 } else { 1000 };
    let millis = if command.ends_with("AT") {
        number
            .checked_mul(unit)
            .ok_or_else(|| invalid_expiry(command))?
            .saturating_sub(unix_millis())
    } else {
        to_millis(number, (unit, command))?
    };
    let mut view = call.view();
    let name = call.args[0];
    let is_unmet = (nx || xx || gt || lt)
        && match view.remaining(name) {
            Some(remaining) => nx || gt && millis <= remaining || lt && millis >= remaining,
            None => xx || gt,
        };
    let changed = !is_unmet && set_ttl(&mut view, name, millis);
    call.replies.number(i64::from(changed));
    Ok(())
}

/// Deletes the name if no time is left. False if it does not exist.
fn set_ttl(view: &mut DbView<'_>, name: &[u8], millis: i64) -> bool {
    match positive(millis) {
        None => view.exists(name) && view.remove(name, None),
        ttl => view.set_ttl_of_all(name, ttl),
    }
}

/// `GETEX name [EX | PX | EXAT | PXAT number | PERSIST]`.
pub(super) fn getex(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    // An option may be repeated, and its last number counts.
    let mut words = call.args[1..].iter();
    let mut options = None::<(&[u8], &[u8])>;
    let mut persists = false;
    while let Some(word) = words.next() {
        match &*upper(word) {
            b"PERSIST" if options.is_none() => persists = true,
            b"EX" | b"PX" | b"EXAT" | b"PXAT"
                if !persists
                    && options.is_none_or(|(option, _)| option.eq_ignore_ascii_case(word)) =>
            {
                options = Some((word, words.next().ok_or(SYNTAX)?));
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let held = view.first(name)?;
    call.replies.bulk_or_nil(held.map(NameRecord::value));
    match options.filter(|_| held.is_some()) {
        Some((option, number)) => _ = set_ttl(&mut view, name, expiry(option, number, "getex")?),
        None if persists => _ = remove_ttl(&mut view, name),
        None => {}
    }
    Ok(())
}

/// `TTL` and `PTTL`: -1 if the name has none, and -2 if it does not exist.
pub(super) fn ttl(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    call.replies.number(match view.remaining(name) {
        Some(millis) if call.command.name == "TTL" => millis.saturating_add(500) / 1000,
        Some(millis) => millis,
        None if view.exists(name) => -1,
        None => -2,
    });
    Ok(())
}

pub(super) fn persist(call: &mut CommandCall<'_>) -> CommandResult {
    let changed = remove_ttl(&mut call.view(), call.args[0]);
    call.replies.number(changed.into());
    Ok(())
}

fn remove_ttl(view: &mut DbView<'_>, name: &[u8]) -> bool {
    view.remaining(name).is_some() && view.set_ttl_of_all(name, None)
}
