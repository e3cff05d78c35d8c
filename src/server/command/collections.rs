//! The commands that hashes, sets, sorted sets and lists share, and the other commands of sets.

use super::call::{CommandCall, CommandResult};
use crate::server::table::{Element, NameEntry, NameRecord, RecordKind};

/// The first letter of a command says which type it works on.
pub(super) fn kind(call: &CommandCall<'_>) -> RecordKind {
    match call.command.name.as_bytes()[0] {
        b'H' => RecordKind::Field,
        b'S' => RecordKind::Member,
        b'Z' => RecordKind::Scored,
        _ => RecordKind::Item,
    }
}

/// `HLEN`, `SCARD`, `ZCARD` and `LLEN`.
pub(super) fn count(call: &mut CommandCall<'_>) -> CommandResult {
    let count = call
        .view()
        .collection(call.args[0], kind(call))?
        .map_or(0, NameEntry::count);
    call.replies.count(count);
    Ok(())
}

/// `HEXISTS`, `SISMEMBER` and `SMISMEMBER`.
pub(super) fn contains(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    if call.command.name == "SMISMEMBER" {
        call.replies.array(call.args.len() - 1);
    }
    for member in &call.args[1..] {
        let exists = view.element(call.args[0], kind(call), member)?.is_some();
        call.replies.number(exists.into());
    }
    Ok(())
}

/// `HDEL`, `SREM` and `ZREM`.
pub(super) fn remove(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    view.collection(call.args[0], kind(call))?;
    call.replies
        .count(view.remove_members(call.args[0], &call.args[1..]));
    Ok(())
}

pub(super) fn sadd(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let set = view.collection(call.args[0], RecordKind::Member)?;
    let new = call.args[1..]
        .iter()
        .filter(|member| set.is_none_or(|set| set.with_member(member).is_none()));
    let new: Vec<_> = new.map(|member| Element::Member(member)).collect();
    call.replies.count(view.store(call.args[0], &new)?);
    Ok(())
}

pub(super) fn smembers(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let set = view.collection(call.args[0], RecordKind::Member)?;
    call.replies.set(set.map_or(0, NameEntry::count));
    for element in set.into_iter().flat_map(NameEntry::holders) {
        call.replies.bulk(element.member());
    }
    Ok(())
}

/// Resolves an index among `count` elements. A negative one counts from the end.
pub(super) fn from_start(index: i64, count: usize) -> i64 {
    if index < 0 {
        index.saturating_add_unsigned(count as u64)
    } else {
        index
    }
}

/// The elements of a list or a sorted set from one [index](from_start) to another.
pub(super) fn slice(
    collection: Option<&NameEntry>,
    (start, stop): (i64, i64),
    is_reversed: bool,
) -> Vec<&NameRecord> {
    let Some(collection) = collection else {
        return vec![];
    };
    let count = collection.count();
    let start = from_start(start, count);
    let stop = from_start(stop, count);
    let bound = |index: i64| usize::try_from(index.max(0)).map_or(count, |index| index.min(count));
    let start = bound(start);
    let end = bound(stop.saturating_add(1));
    let length = end.saturating_sub(start);
    // Iterate from the nearer end.
    let is_near = start <= count - end;
    let skipped = if is_near { start } else { count - end };
    let all = collection.ordered();
    let mut found: Vec<_> = if is_near == is_reversed {
        all.rev().skip(skipped).take(length).collect()
    } else {
        all.skip(skipped).take(length).collect()
    };
    if !is_near {
        found.reverse();
    }
    found
}

pub(super) fn tokens(elements: &[&NameRecord]) -> Vec<u64> {
    elements.iter().map(|element| element.token()).collect()
}
