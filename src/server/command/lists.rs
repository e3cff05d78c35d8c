//! Lists.

use std::time::Duration;

use super::arguments::{count, integer, seconds, upper};
use super::call::{BLOCKING, CommandCall, CommandResult};
use super::collections::{from_start, slice, tokens};
use super::error::{CommandError, SYNTAX};
use crate::server::keyspace::{ListEnd, Want};
use crate::server::table::{NameEntry, NameRecord, RecordKind};

/// The end of the list that the command's name refers to.
fn end(call: &CommandCall<'_>) -> ListEnd {
    if call.command.name.trim_start_matches('B').starts_with('L') {
        ListEnd::Left
    } else {
        ListEnd::Right
    }
}

/// `LPUSH` and `RPUSH`, also with an `X`.
pub(super) fn push(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    if view.collection(name, RecordKind::Item)?.is_some() || !call.command.name.ends_with('X') {
        view.push(name, end(call), &call.args[1..])?;
    }
    call.replies
        .count(view.entry(name).map_or(0, NameEntry::count));
    Ok(())
}

/// `LPOP name [count]` and `RPOP`.
pub(super) fn pop(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let end = end(call);
    let count = match call.args[1..] {
        [] => None,
        [word] => Some(count(word)?),
        _ => return Err(CommandError::wrong_arity(call.command.name)),
    };
    match (view.collection(name, RecordKind::Item)?, count) {
        (_, None) => call.replies.bulk_or_nil(view.pop(name, end).as_deref()),
        (None, Some(_)) => call.replies.nil_array(),
        (Some(_), Some(count)) => {
            let items: Vec<_> = std::iter::from_fn(|| view.pop(name, end))
                .take(count)
                .collect();
            call.replies.bulks(items.iter());
        }
    }
    Ok(())
}

/// `BLPOP name… timeout` and `BRPOP`.
pub(super) fn pop_blocking(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let names = call.keys();
    let end = end(call);
    let timeout = seconds(call.args[names.len()])?;
    for &name in &names {
        view.collection(name, RecordKind::Item)?;
        if let Some(item) = view.pop(name, end) {
            call.replies.bulks([name, &item].iter());
            return Ok(());
        }
    }
    if call.is_queued {
        call.replies.nil_array();
        return Ok(());
    }
    call.wait(
        &mut view,
        &names,
        &Want::Item(end, None),
        Duration::ZERO,
        timeout,
    )
}

/// `LMOVE source destination from to`, and `RPOPLPUSH source destination`. With a `B`, a timeout
/// follows.
pub(super) fn shift(call: &mut CommandCall<'_>) -> CommandResult {
    let end = |word| match &*upper(word) {
        b"LEFT" => Ok(ListEnd::Left),
        b"RIGHT" => Ok(ListEnd::Right),
        _ => Err(SYNTAX),
    };
    let (from, to) = match call.args[2..] {
        [from, to, ..] => (end(from)?, end(to)?),
        _ => (ListEnd::Right, ListEnd::Left),
    };
    let timeout = call
        .args
        .last()
        .filter(|_| call.command.has(BLOCKING))
        .map(|word| seconds(word))
        .transpose()?;
    let mut view = call.view();
    let source = call.args[0];
    let destination = call.args[1];
    view.collection(source, RecordKind::Item)?;
    match (view.shift((source, from), (destination, to))?, timeout) {
        (None, Some(timeout)) if !call.is_queued => {
            let want = Want::Item(from, Some((destination.to_vec(), to)));
            call.wait(&mut view, &[source], &want, Duration::ZERO, timeout)?;
        }
        (item, _) => call.replies.bulk_or_nil(item.as_deref()),
    }
    Ok(())
}

pub(super) fn index(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let found = match view.collection(call.args[0], RecordKind::Item)? {
        None => vec![],
        list => integer(call.args[1]).map(|index| slice(list, (index, index), false))?,
    };
    call.replies
        .bulk_or_nil(found.first().map(|item| item.member()));
    Ok(())
}

pub(super) fn range(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let range = (integer(call.args[1])?, integer(call.args[2])?);
    let found = slice(
        view.collection(call.args[0], RecordKind::Item)?,
        range,
        false,
    );
    call.replies.bulks(found.iter().map(|item| item.member()));
    Ok(())
}

pub(super) fn trim(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let start = integer(call.args[1])?;
    let stop = integer(call.args[2])?;
    if let Some(list) = view.collection(name, RecordKind::Item)? {
        let count = list.count();
        let start = from_start(start, count).max(0);
        let stop = from_start(stop, count);
        let dropped = if start > stop {
            slice(Some(list), (0, -1), false)
        } else {
            let head = slice((start > 0).then_some(list), (0, start - 1), false);
            [head, slice(Some(list), (stop.saturating_add(1), -1), false)].concat()
        };
        let dropped = tokens(&dropped);
        view.remove_elements(name, &dropped);
        view.touch(name);
    }
    call.replies.ok();
    Ok(())
}

/// `LREM name count item`.
pub(super) fn remove(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let count = integer(call.args[1])?;
    let all = view
        .collection(name, RecordKind::Item)?
        .into_iter()
        .flat_map(NameEntry::ordered);
    let equal = all
        .filter(|item| item.member() == call.args[2])
        .map(NameRecord::token);
    let limit = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let found: Vec<_> = match count {
        0 => equal.collect(),
        1.. => equal.take(limit).collect(),
        _ => equal.rev().take(limit).collect(),
    };
    view.remove_elements(name, &found);
    call.replies.count(found.len());
    Ok(())
}
