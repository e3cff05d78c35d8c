//! The JSON: one object, with one entry on each line. Owners and tokens are strings, since many
//! parsers round numbers above 2^53.
//!
//! A list has `complete`, the spans that are `unanswered`, their `silent_members`, the number of
//! `unnamed` locks, the `blocked` keys, and the cursor `next`. That of the members or shards has
//! only the first two. An end has `complete`, the spans that are `unconfirmed`, their
//! `silent_members`, and `was_prepared`. That is null if some spans have not confirmed, or if
//! nothing was found.
//!
//! A key that is not UTF-8 also comes as `key_hex`. One that is truncated has `key_is_cut`.
//! A lock has `permits` and `value` only if it has any; `value_hex` is like `key_hex`.

use std::io::{self, Write};
use std::time::Duration;

use tenure::HolderId;
use tenure::node::Span;
use tenure::node::inspect::{
    BlockedKey, Client, Deadlock, Ended, EndedClient, HotKey, KeyName, Lock, Member, Overview,
    Page, Shard, SilentMember, Wait,
};

use super::words;
use crate::shell::escape::JsonString;
use crate::shell::print::{Object, bytes_field, list, plain, separator, text};

fn millis(time: Option<Duration>) -> String {
    plain(time.map(words::millis))
}

fn spans(spans: &[Span]) -> String {
    let all: Vec<_> = spans.iter().map(|span| text(Some(span))).collect();
    format!("[{}]", all.join(","))
}

fn silent_members(members: &[SilentMember]) -> String {
    let object = |member: &SilentMember| {
        let address = JsonString(&member.address);
        format!(
            r#"{{"address":{address},"spans":{}}}"#,
            spans(&member.spans)
        )
    };
    let all: Vec<_> = members.iter().map(object).collect();
    format!("[{}]", all.join(","))
}

/// Begins the object of a list.
fn begin_list(is_complete: bool, unanswered: &[Span], out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        r#"{{"complete":{is_complete},"unanswered":{},"#,
        spans(unanswered)
    )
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
    begin_list(page.is_complete(), &page.unanswered, out)?;
    write!(
        out,
        r#""silent_members":{},"#,
        silent_members(&page.silent_members)
    )?;
    write!(
        out,
        r#""unnamed":{},"next":{},"#,
        page.unnamed,
        text(page.next)
    )?;
    list("blocked", &page.blocked, blocked_key, out)?;
    write!(out, ",")?;
    list(name, &page.items, object, out)?;
    writeln!(out, "}}")
}

pub(super) fn members(overview: &Overview, out: &mut dyn Write) -> io::Result<()> {
    begin_list(overview.is_complete(), &overview.unanswered, out)?;
    list("members", &overview.members, member, out)?;
    writeln!(out, "}}")
}

fn member(member: &Member, out: &mut dyn Write) -> io::Result<()> {
    let state = words::member_state(member.state);
    write!(
        out,
        r#"{{"address":{},"state":"{state}","#,
        text(member.address.as_ref())
    )?;
    write!(
        out,
        r#""shards":{},"locks":{},"#,
        member.shards,
        plain(member.locks)
    )?;
    write!(out, r#""gone_ms":{},"#, millis(member.gone_for))?;
    write!(out, r#""node":{}}}"#, text(member.label.as_ref()))
}

pub(super) fn shards(overview: &Overview, out: &mut dyn Write) -> io::Result<()> {
    begin_list(overview.is_complete(), &overview.unanswered, out)?;
    list("shards", &overview.shards, shard, out)?;
    writeln!(out, "}}")
}

fn shard(shard: &Shard, out: &mut dyn Write) -> io::Result<()> {
    let state = words::shard_status(shard.status);
    write!(out, r#"{{"span":{},"#, text(Some(&shard.span)))?;
    write!(out, r#""owner":{},"#, text(shard.owner.as_ref()))?;
    write!(out, r#""epoch":{},"state":"{state}","#, plain(shard.epoch))?;
    write!(out, r#""taken_from":{}}}"#, text(shard.taken_from.as_ref()))
}

pub(super) fn client(client: &Client, out: &mut dyn Write) -> io::Result<()> {
    let Client {
        process,
        locks,
        prepared,
        waits,
        ..
    } = client;
    write!(
        out,
        r#"{{"client":{},"process":"{process}","#,
        JsonString(&client.label)
    )?;
    write!(
        out,
        r#""locks":{locks},"prepared":{prepared},"waits":{waits},"#
    )?;
    write!(out, r#""oldest_ms":{},"#, millis(client.oldest))?;
    write!(out, r#""silent_ms":{}}}"#, millis(client.silent_for))
}

fn blocked_key(blocked: &BlockedKey, out: &mut dyn Write) -> io::Result<()> {
    begin(&blocked.key, out)?;
    let left = words::millis(blocked.remaining);
    write!(
        out,
        r#""left_ms":{left},"node":{}}}"#,
        JsonString(&blocked.node)
    )
}

pub(super) fn lock(lock: &Lock, mut out: &mut dyn Write) -> io::Result<()> {
    begin(&lock.key, out)?;
    write!(
        out,
        r#""state":"{}","mode":"{}","#,
        words::state(lock),
        words::mode(lock)
    )?;
    if lock.permits > 0 {
        write!(out, r#""permits":{},"#, lock.permits)?;
    }
    if let Some(value) = &lock.value {
        bytes_field("value", value.as_bytes(), &mut out)?;
    }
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
    write!(out, r#"],"has_more_blockers":{},"#, wait.has_more_blockers)?;
    write!(out, r#""blocked_ms":{}}}"#, millis(wait.blocked_for))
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

/// Begins the object of an end.
fn begin_end(is_complete: bool, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        r#"{{"complete":{is_complete},"unconfirmed":{},"#,
        spans(&ended.unconfirmed)
    )?;
    write!(
        out,
        r#""silent_members":{},"#,
        silent_members(&ended.silent_members)
    )?;
    write!(out, r#""locks":{},"waits":{},"#, ended.locks, ended.waits)?;
    write!(
        out,
        r#""was_prepared":{},"#,
        plain(words::was_prepared(ended))
    )
}

pub(super) fn ended(id: HolderId, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
    begin_end(ended.is_complete(), ended, out)?;
    writeln!(out, r#""holder":"{id}"}}"#)
}

pub(super) fn ended_client(result: &EndedClient, out: &mut dyn Write) -> io::Result<()> {
    begin_end(result.is_complete(), &result.ended, out)?;
    write!(out, r#""process":{},"#, text(result.process))?;
    write!(
        out,
        r#""ambiguous":{},"unnamed":{},"#,
        result.is_ambiguous, result.unnamed
    )?;
    list("found", &result.found, client, out)?;
    writeln!(out, "}}")
}
