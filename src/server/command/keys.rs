//! The commands of Redis that read, list or delete keys.

use std::sync::Arc;
use std::time::Duration;

use super::arguments::{is_flush_mode, seconds};
use super::call::{Call, CommandResult, MAX_REPLY, Next, REPLY_TOO_LARGE};
use super::error::{SYNTAX, WRONG_TYPE};
use super::glob;
use crate::server::keyspace::{Keyspace, Tickets, View, Want, WrongType};
use crate::server::node::{CLOSED, Node};
use crate::server::resp::Replies;
use crate::server::table::{Cursor, Kind, Record};

pub(super) fn get(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    Ok(reply_value(call, &mut view, call.args[0])?)
}

pub(super) fn mget(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    let limit = call.replies.bytes.len() + MAX_REPLY;
    call.replies.array(call.args.len());
    for name in call.args {
        if call.replies.bytes.len() > limit {
            return Err(REPLY_TOO_LARGE.into());
        }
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
        Some(held) if lock.len() < name.len() => call.replies.text(&held.token().to_string()),
        held => call.replies.bulk_or_nil(held.map(Record::value)),
    }
    Ok(())
}

pub(super) fn del(call: &mut Call<'_>) -> CommandResult {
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
pub(super) fn delex(call: &mut Call<'_>) -> CommandResult {
    let value = match call.args[1..] {
        [] => None,
        [condition, value] if condition.eq_ignore_ascii_case(b"IFEQ") => Some(value),
        _ => return Err(SYNTAX.into()),
    };
    let removed = call.view().remove(call.args[0], value);
    call.replies.number(removed.into());
    Ok(())
}

pub(super) fn exists(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    call.replies
        .count(call.args.iter().filter(|name| view.exists(name)).count());
    Ok(())
}

pub(super) fn key_type(call: &mut Call<'_>) -> CommandResult {
    let kind = call.view().kind(call.args[0]);
    call.replies.simple(match kind {
        None => "none",
        Some(Kind::Signal) => "list",
        Some(Kind::Member) => "set",
        Some(_) => "string",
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
    let changed = view.remaining(name).is_some() && view.set_ttl_of_all(name, None);
    call.replies.number(i64::from(changed));
    Ok(())
}

pub(super) fn llen(call: &mut Call<'_>) -> CommandResult {
    let signals = call.view().has_signal(call.args[0])?;
    call.replies.number(signals.into());
    Ok(())
}

pub(super) fn sadd(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    if view
        .kind(call.args[0])
        .is_some_and(|kind| kind != Kind::Member)
    {
        return Err(WRONG_TYPE.into());
    }
    let added = view.add_members(call.args[0], &call.args[1..])?;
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
    if call.is_queued {
        call.replies.nil_array();
        return Ok(());
    }
    call.wait(
        &mut view,
        &Want {
            value: vec![],
            kind: Kind::Signal,
        },
        Duration::ZERO,
        timeout,
    )
}

/// The reply to `BLPOP`.
pub(crate) fn reply_signal(name: &[u8], replies: &mut Replies) {
    replies.bulks([name, b"1"].iter());
}

/// Outside of a transaction, other commands run between its steps. It then finds each name that exists all the while.
pub(super) fn keys(call: &mut Call<'_>) -> CommandResult {
    let (db, pattern) = (call.client.db, call.args[0]);
    if call.is_queued {
        let mut found = Matches::new(pattern);
        for keyspace in call.access.keyspaces() {
            let mut cursor = Cursor::at(db.into());
            while found.add_next(&keyspace, db, &mut cursor) {}
        }
        found.reply(call.replies);
    } else {
        let shards = call.access.served().collect();
        call.next = Next::Await(Box::pin(scan(
            Arc::clone(call.node),
            shards,
            db,
            Matches::new(pattern),
        )));
    }
    Ok(())
}

/// `shards` has the number and the writer of each keyspace.
async fn scan(
    node: Arc<Node>,
    shards: Vec<(usize, u64)>,
    db: u32,
    mut found: Matches,
) -> (Replies, Tickets) {
    let (mut replies, mut tickets) = (Replies::default(), Tickets::new());
    for (number, writer) in shards {
        let mut cursor = Cursor::at(db.into());
        loop {
            {
                let access = node.shards.access();
                let keyspace = access
                    .keyspace(number)
                    .ok()
                    .filter(|it| it.writer == writer);
                let Some(has_more) = keyspace.map(|it| found.add_next(&it, db, &mut cursor)) else {
                    replies.error(CLOSED);
                    return (replies, Tickets::new());
                };
                if !has_more {
                    tickets.extend(access.finish().0);
                    break;
                }
            }
            tokio::task::yield_now().await;
        }
    }
    found.reply(&mut replies);
    (replies, tickets)
}

/// The names that `KEYS` has found, encoded.
struct Matches {
    pattern: Vec<u8>,
    names: Replies,
    count: usize,
}

impl Matches {
    fn new(pattern: &[u8]) -> Self {
        Self {
            pattern: pattern.to_vec(),
            names: Replies::default(),
            count: 0,
        }
    }

    fn add_next(&mut self, keyspace: &Keyspace, db: u32, cursor: &mut Cursor) -> bool {
        keyspace.scan(db, cursor, |name| {
            if glob::matches(&self.pattern, name) {
                self.names.bulk(name);
                self.count += 1;
            }
        })
    }

    fn reply(self, replies: &mut Replies) {
        replies.array(self.count);
        replies.bytes.extend(self.names.bytes);
    }
}

/// As in Redis, it may count locks for a moment after very many have expired at once.
pub(super) fn dbsize(call: &mut Call<'_>) -> CommandResult {
    let count = call.access.keyspaces().map(|mut keyspace| {
        keyspace.sweep();
        keyspace.table().names(call.client.db.into())
    });
    call.replies.count(count.sum());
    Ok(())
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
    for mut keyspace in call.access.keyspaces() {
        keyspace.clear(db);
    }
    call.replies.ok();
    Ok(())
}
