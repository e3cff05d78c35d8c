//! The JSON: one object, with one entry on each line. Owners and tokens are strings, since many
//! parsers round numbers above 2^53.
//!
//! A list has `complete`, the spans that are `unanswered`, the number of `unnamed` locks, and the
//! cursor `next`. An end has `complete`, the spans that are `unconfirmed`, and `was_prepared`. That
//! is null if some spans have not confirmed, or if nothing was found.
//!
//! A key that is not UTF-8 also comes as `key_hex`. One that is truncated has `key_is_cut`.

use std::io::{self, Write};
use std::time::Duration;

use tenure::HolderId;
use tenure::node::Span;
use tenure::node::inspect::{Deadlock, Ended, HotKey, KeyName, Lock, Page, Wait};

use super::words;
use crate::shell::escape::JsonString;
use crate::shell::print::{bytes_field, separator};

/// Writes one entry.
pub(super) type Object<T> = fn(&T, &mut dyn Write) -> io::Result<()>;

fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(
        || "null".to_owned(),
        |own| JsonString(&own.to_string()).to_string(),
    )
}

fn millis(time: Option<Duration>) -> String {
    time.map_or_else(|| "null".to_owned(), |time| words::millis(time).to_string())
}

fn spans(spans: &[Span]) -> String {
    let all: Vec<_> = spans.iter().map(|span| text(Some(span))).collect();
    format!("[{}]", all.join(","))
}

/// Begins an object with its key.
fn begin(key: &KeyName, mut out: &mut dyn Write) -> io::Result<()> {
    write!(out, "{{")?;
    if key.is_cut {
        write!(out, r#""key_is_cut":true,"#)?;
    }
    bytes_field("key", &words::name(key), &mut out)
}

pub(super) fn page<T>(
    name: &str,
    page: &Page<T>,
    object: Object<T>,
    out: &mut dyn Write,
) -> io::Result<()> {
    write!(
        out,
        r#"{{"complete":{},"unanswered":{},"#,
        page.is_complete(),
        spans(&page.unanswered)
    )?;
    write!(out, r#""unnamed":{},"#, page.unnamed)?;
    write!(out, r#""next":{},"{name}":["#, text(page.next))?;
    for (index, item) in page.items.iter().enumerate() {
        writeln!(out, "{}", separator(index))?;
        object(item, out)?;
    }
    writeln!(out, "{}]}}", if page.items.is_empty() { "" } else { "\n" })
}

pub(super) fn lock(lock: &Lock, out: &mut dyn Write) -> io::Result<()> {
    begin(&lock.key, out)?;
    write!(
        out,
        r#""state":"{}","mode":"{}","#,
        words::state(lock),
        words::mode(lock.mode)
    )?;
    write!(
        out,
        r#""owner":"{}","holder":{},"#,
        lock.owner.0,
        text(lock.holder)
    )?;
    write!(
        out,
        r#""in_session":{},"client":{},"#,
        lock.in_session,
        text(lock.client.as_ref())
    )?;
    write!(
        out,
        r#""age_ms":{},"left_ms":{},"#,
        millis(lock.age),
        millis(lock.remaining)
    )?;
    write!(
        out,
        r#""token":{},"node":{}}}"#,
        text(lock.token),
        JsonString(&lock.node)
    )
}

pub(super) fn wait(wait: &Wait, out: &mut dyn Write) -> io::Result<()> {
    write!(out, r#"{{"waiter":"#)?;
    lock(&wait.waiter, out)?;
    write!(out, r#","blockers":["#)?;
    for (index, blocker) in wait.blockers.iter().enumerate() {
        write!(out, "{}", separator(index))?;
        lock(blocker, out)?;
    }
    write!(out, r#"],"has_more_blockers":{}}}"#, wait.has_more_blockers)
}

pub(super) fn hot_key(hot: &HotKey, out: &mut dyn Write) -> io::Result<()> {
    begin(&hot.key, out)?;
    let [longest, total] = [hot.longest_wait, hot.total_wait].map(words::millis);
    write!(
        out,
        r#""waiters":{},"longest_ms":{longest},"total_ms":{total},"#,
        hot.waiters
    )?;
    write!(out, r#""node":{}}}"#, JsonString(&hot.node))
}

pub(super) fn deadlock(deadlock: &Deadlock, out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        r#"{{"ago_ms":{},"length":{},"#,
        words::millis(deadlock.age),
        deadlock.length
    )?;
    write!(out, r#""node":{},"waits":["#, JsonString(&deadlock.node))?;
    for (index, (owner, key)) in deadlock.waits.iter().enumerate() {
        write!(out, "{}", separator(index))?;
        begin(key, out)?;
        write!(out, r#""owner":"{}","victim":{}}}"#, owner.0, index == 0)?;
    }
    write!(out, "]}}")
}

pub(super) fn ended(id: HolderId, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        r#"{{"complete":{},"unconfirmed":{},"#,
        ended.is_complete(),
        spans(&ended.unconfirmed)
    )?;
    write!(
        out,
        r#""holder":"{id}","locks":{},"waits":{},"#,
        ended.locks, ended.waits
    )?;
    match words::was_prepared(ended) {
        Some(was) => writeln!(out, r#""was_prepared":{was}}}"#),
        None => writeln!(out, r#""was_prepared":null}}"#),
    }
}
