//! Sorted sets. Semaphores and fair locks keep their holders or waiters in them, with a time as the
//! score.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::RangeInclusive;

use super::arguments::{count, float, integer, lenient_float, upper};
use super::call::{CommandCall, CommandResult};
use super::collections::{slice, tokens};
use super::error::{CommandError, SYNTAX, WRONG_TYPE};
use crate::server::resp::Replies;
use crate::server::table::{Element, NameEntry, NameRecord, RecordKind, rank_of};

const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const LIMIT_BY_INDEX: &str =
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
const SCORES_BY_MEMBER: &str =
    "ERR syntax error, WITHSCORES not supported in combination with BYLEX";

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a word of the command"
)]
struct Add {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl Add {
    /// Takes the options off the words.
    fn parse(words: &mut &[&[u8]]) -> Self {
        let mut options = Self::default();
        while let Some((word, rest)) = words.split_first() {
            *match &*upper(word) {
                b"NX" => &mut options.nx,
                b"XX" => &mut options.xx,
                b"GT" => &mut options.gt,
                b"LT" => &mut options.lt,
                b"CH" => &mut options.ch,
                b"INCR" => &mut options.incr,
                _ => break,
            } = true;
            *words = rest;
        }
        options
    }

    /// The new score. `None` if a condition is not met.
    fn score(self, old: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else {
            return Ok((!self.xx).then_some(given));
        };
        let new = if self.incr { old + given } else { given };
        if new.is_nan() && !self.nx {
            return Err("ERR resulting score is not a number (NaN)".into());
        }
        Ok((!(self.nx || self.gt && new <= old || self.lt && new >= old)).then_some(new))
    }
}

/// `ZADD` and `ZINCRBY`.
pub(super) fn add(call: &mut CommandCall<'_>) -> CommandResult {
    let name = call.args[0];
    let mut words = &call.args[1..];
    let mut options = Add::parse(&mut words);
    options.incr |= call.command.name == "ZINCRBY";
    let (pairs @ [_, ..], []) = words.as_chunks() else {
        return Err(SYNTAX.into());
    };
    if options.nx && options.xx {
        return Err("ERR XX and NX options at the same time are not compatible".into());
    } else if u8::from(options.nx) + u8::from(options.gt) + u8::from(options.lt) > 1 {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
    } else if options.incr && pairs.len() > 1 {
        return Err("ERR INCR option supports a single increment-element pair".into());
    }
    let scores: Option<Vec<_>> = pairs.iter().map(|[score, _]| float(score)).collect();
    let scores = scores.ok_or(NOT_A_FLOAT)?;
    let mut view = call.view();
    let set = view.collection(name, RecordKind::Scored)?;
    // A member may be given twice.
    let mut changes = vec![];
    let mut latest = HashMap::new();
    let mut last = None;
    for (given, [_, member]) in scores.into_iter().zip(pairs) {
        let old = latest
            .get(member)
            .copied()
            .or_else(|| Some(set?.with_member(member)?.score()));
        last = options.score(old, given)?;
        if let Some(new) = last.filter(|_| last != old) {
            changes.push(Element::Scored(member, new));
            if pairs.len() > 1 {
                latest.insert(member, new);
            }
        }
    }
    let added = view.store(name, &changes)?;
    match options {
        Add { incr: true, .. } => reply_score(last, call.replies),
        Add { ch: true, .. } => call.replies.count(changes.len()),
        _ => call.replies.count(added),
    }
    Ok(())
}

fn reply_score(score: Option<f64>, replies: &mut Replies) {
    match score {
        Some(score) => replies.double(score),
        None => replies.nil(),
    }
}

/// `ZSCORE` and `ZMSCORE`.
pub(super) fn score(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    if call.command.name == "ZMSCORE" {
        call.replies.array(call.args.len() - 1);
    }
    for member in &call.args[1..] {
        reply_score(
            view.element(call.args[0], RecordKind::Scored, member)?
                .map(NameRecord::score),
            call.replies,
        );
    }
    Ok(())
}

/// `ZRANK` and `ZREVRANK`.
pub(super) fn rank(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let set = view
        .collection(call.args[0], RecordKind::Scored)?
        .filter(|set| set.with_member(call.args[1]).is_some());
    let mut all = set.into_iter().flat_map(NameEntry::ordered);
    let is_wanted = |element: &NameRecord| element.member() == call.args[1];
    let rank = match call.command.name {
        "ZRANK" => all.position(is_wanted),
        _ => all.rev().position(is_wanted),
    };
    match rank {
        Some(rank) => call.replies.count(rank),
        None => call.replies.nil(),
    }
    Ok(())
}

/// The ranks of the scores between two bounds. A bound that begins with `(` is exclusive.
fn ranks(min: &[u8], max: &[u8]) -> Result<RangeInclusive<u64>, CommandError> {
    let bound = |word: &[u8]| {
        let number = word.strip_prefix(b"(").unwrap_or(word);
        // Unlike a score, it may be empty, begin with spaces, or overflow.
        let score = match number {
            [] => Some(0.0),
            _ => lenient_float(number.trim_ascii_start()),
        };
        Some((rank_of(score?), u64::from(number.len() < word.len())))
    };
    let (min, max) = bound(min)
        .zip(bound(max))
        .ok_or("ERR min or max is not a float")?;
    Ok(min.0 + min.1..=max.0 - max.1)
}

fn within(
    set: Option<&NameEntry>,
    ranks: RangeInclusive<u64>,
) -> impl DoubleEndedIterator<Item = &NameRecord> {
    set.map(|set| set.ranked(ranks)).into_iter().flatten()
}

pub(super) fn count_scores(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let ranks = ranks(call.args[1], call.args[2])?;
    call.replies
        .count(within(view.collection(call.args[0], RecordKind::Scored)?, ranks).count());
    Ok(())
}

/// Whether a member is on the `inner` side of a bound of `BYLEX`.
fn member_bound(
    word: &[u8],
    inner: Ordering,
) -> Result<impl Fn(&NameRecord) -> bool, CommandError> {
    if !matches!(word, b"-" | b"+" | [b'(' | b'[', ..]) {
        return Err("ERR min or max not valid string range item".into());
    }
    Ok(move |element: &NameRecord| match word[0] {
        b'-' => inner.is_gt(),
        b'+' => inner.is_lt(),
        b'(' => element.member().cmp(&word[1..]) == inner,
        _ => element.member().cmp(&word[1..]) != inner.reverse(),
    })
}

/// The kind of the bounds of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Index,
    Score,
    Member,
}

/// The elements that `LIMIT offset count` selects.
fn limited<'e>(
    all: impl DoubleEndedIterator<Item = &'e NameRecord>,
    limit: [i64; 2],
    is_reversed: bool,
) -> Vec<&'e NameRecord> {
    let [offset, count] = limit.map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    if is_reversed {
        all.rev().skip(offset).take(count).collect()
    } else {
        all.skip(offset).take(count).collect()
    }
}

/// `ZRANGE`, `ZREVRANGE`, `ZRANGEBYSCORE` and `ZREVRANGEBYSCORE`.
pub(super) fn range(call: &mut CommandCall<'_>) -> CommandResult {
    let command = call.command.name;
    let mut words = call.args[3..].iter();
    let mut by = if command.ends_with("SCORE") {
        By::Score
    } else {
        By::Index
    };
    let mut is_reversed = command.starts_with("ZREV");
    let mut has_scores = false;
    let mut limit = [0, -1];
    while let Some(word) = words.next() {
        match &*upper(word) {
            b"WITHSCORES" => has_scores = true,
            b"LIMIT" if words.len() >= 2 => {
                let mut number = || integer(words.next().ok_or(SYNTAX)?);
                limit = [number()?, number()?];
            }
            b"REV" if command == "ZRANGE" && !is_reversed => is_reversed = true,
            b"BYSCORE" if command == "ZRANGE" && by == By::Index => by = By::Score,
            b"BYLEX" if command == "ZRANGE" && by == By::Index => by = By::Member,
            _ => return Err(SYNTAX.into()),
        }
    }
    let mut view = call.view();
    let name = call.args[0];
    let start = call.args[1];
    let stop = call.args[2];
    let (min, max) = if is_reversed {
        (stop, start)
    } else {
        (start, stop)
    };
    let found = match by {
        By::Index if limit[1] != -1 => return Err(LIMIT_BY_INDEX.into()),
        By::Index => {
            let range = (integer(start)?, integer(stop)?);
            slice(
                view.collection(name, RecordKind::Scored)?,
                range,
                is_reversed,
            )
        }
        By::Score => {
            let ranks = ranks(min, max)?;
            limited(
                within(view.collection(name, RecordKind::Scored)?, ranks),
                limit,
                is_reversed,
            )
        }
        By::Member if has_scores => return Err(SCORES_BY_MEMBER.into()),
        By::Member => {
            let is_above = member_bound(min, Ordering::Greater)?;
            let is_below = member_bound(max, Ordering::Less)?;
            let all = within(view.collection(name, RecordKind::Scored)?, 0..=u64::MAX);
            limited(
                all.filter(|element| is_above(element) && is_below(element)),
                limit,
                is_reversed,
            )
        }
    };
    if has_scores {
        reply_with_scores(&found, call.replies.is_resp3, call.replies);
    } else {
        call.replies
            .bulks(found.iter().map(|element| element.member()));
    }
    Ok(())
}

fn reply_with_scores(elements: &[&NameRecord], has_pairs: bool, replies: &mut Replies) {
    replies.array(if has_pairs {
        elements.len()
    } else {
        2 * elements.len()
    });
    for element in elements {
        if has_pairs {
            replies.array(2);
        }
        replies.bulk(element.member());
        replies.double(element.score());
    }
}

/// `ZREMRANGEBYSCORE` and `ZREMRANGEBYRANK`.
pub(super) fn remove_range(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let start = call.args[1];
    let stop = call.args[2];
    let found = if call.command.name.ends_with("SCORE") {
        let ranks = ranks(start, stop)?;
        within(view.collection(name, RecordKind::Scored)?, ranks)
            .map(NameRecord::token)
            .collect()
    } else {
        let range = (integer(start)?, integer(stop)?);
        tokens(&slice(
            view.collection(name, RecordKind::Scored)?,
            range,
            false,
        ))
    };
    view.remove_elements(name, &found);
    call.replies.count(found.len());
    Ok(())
}

/// `ZPOPMIN name [count]` and `ZPOPMAX`.
pub(super) fn pop(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let name = call.args[0];
    let count = match call.args[1..] {
        [] => 1,
        [word] => count(word)?,
        _ => return Err(SYNTAX.into()),
    };
    let all = within(view.collection(name, RecordKind::Scored)?, 0..=u64::MAX);
    let found: Vec<_> = match call.command.name {
        "ZPOPMIN" => all.take(count).collect(),
        _ => all.rev().take(count).collect(),
    };
    reply_with_scores(
        &found,
        call.replies.is_resp3 && call.args.len() > 1,
        call.replies,
    );
    let found = tokens(&found);
    view.remove_elements(name, &found);
    Ok(())
}

/// `ZINTERSTORE destination count name… [WEIGHTS weight…] [AGGREGATE how]`. Fair semaphores drop
/// expired holders with it, so the members that stay in the destination keep their tokens.
pub(super) fn intersect(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    let destination = call.args[0];
    let count = usize::try_from(integer(call.args[1])?)
        .ok()
        .filter(|count| *count > 0);
    let count = count.ok_or("ERR at least 1 input key is needed for 'zinterstore' command")?;
    let (names, options) = call.args[2..].split_at_checked(count).ok_or(SYNTAX)?;
    if names.iter().any(|name| {
        !matches!(
            view.kind(name),
            None | Some(RecordKind::Scored | RecordKind::Member)
        )
    }) {
        return Err(WRONG_TYPE.into());
    }
    let (weights, aggregate) = intersection_options(options, count)?;
    let weighted = |element: &NameRecord, weight| match element.kind() {
        RecordKind::Scored => element.score() * weight,
        _ => weight,
    };
    // The smallest first, as in Redis: the order decides how a sum is rounded.
    let mut sources: Vec<_> = names.iter().zip(weights).collect();
    sources.sort_by_cached_key(|(name, _)| view.entry(name).map_or(0, NameEntry::count));
    let first = view
        .entry(sources[0].0)
        .into_iter()
        .flat_map(NameEntry::holders);
    let mut found: Vec<_> = first
        .map(|element| {
            (
                element.member().to_vec(),
                zero_if_nan(weighted(element, sources[0].1)),
            )
        })
        .collect();
    for &(name, weight) in &sources[1..] {
        call.check_deadline()?;
        let set = view.entry(name);
        found.retain_mut(|(member, score)| {
            let element = set.and_then(|set| set.with_member(member));
            element
                .map(|element| *score = zero_if_nan(aggregate(*score, weighted(element, weight))))
                .is_some()
        });
    }
    let elements: Vec<_> = found
        .iter()
        .map(|(member, score)| Element::Scored(member, *score))
        .collect();
    view.assign(destination, RecordKind::Scored, &elements)?;
    call.replies.count(found.len());
    Ok(())
}

fn zero_if_nan(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

type Aggregate = fn(f64, f64) -> f64;

fn intersection_options(
    mut words: &[&[u8]],
    count: usize,
) -> Result<(Vec<f64>, Aggregate), CommandError> {
    let (mut weights, mut aggregate): (_, Aggregate) = (vec![1.0; count], |one, other| one + other);
    while let Some(word) = words.split_off_first() {
        match &*upper(word) {
            b"WEIGHTS" => {
                let given: Option<_> = words
                    .split_off(..count)
                    .ok_or(SYNTAX)?
                    .iter()
                    .map(|word| float(word))
                    .collect();
                weights = given.ok_or("ERR weight value is not a float")?;
            }
            b"AGGREGATE" => {
                aggregate = match &*upper(words.split_off_first().ok_or(SYNTAX)?) {
                    b"SUM" => |one, other| one + other,
                    b"MIN" => f64::min,
                    b"MAX" => f64::max,
                    _ => return Err(SYNTAX.into()),
                };
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok((weights, aggregate))
}
