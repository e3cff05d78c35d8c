//! The commands that list names or elements: `KEYS`, `SCAN` and its relatives, and `TENURE.LOCKS`.

use std::sync::Arc;
use std::time::Instant;

use tokio::task::yield_now;

use super::arguments::{integer, upper};
use super::call::{AfterCommand, CommandCall, CommandResult, SCRIPT_TIMEOUT};
use super::collections;
use super::error::{CommandError, SLOW_PATTERN, SYNTAX};
use super::keys::type_of;
use crate::server::budget::{MemoryAccount, trim};
use crate::server::glob::GlobBudget;
use crate::server::keyspace::{Keyspace, Tickets};
use crate::server::node::{CLOSED, ServerNode};
use crate::server::refusals::RefusingLimit;
use crate::server::resp::{self, Replies};
use crate::server::table::{NameEntry, RecordKind, ScanCursor};

/// The names that `KEYS` reads between two other commands, and the most that a page of `SCAN` aims
/// at.
const SCAN_BATCH: usize = 1000;
const MAX_COUNT: usize = 10 * SCAN_BATCH;
/// `KEYS` builds a reply up to this size at once. It measures a larger one first.
const SMALL_REPLY: usize = 16 << 10;

const TOO_LARGE: &str =
    "OOM the reply takes more than client-memory: use a pattern, or SCAN with a small COUNT";

/// The results of a command so far, encoded as replies.
#[derive(Default)]
struct ScanResults {
    pattern: Option<Vec<u8>>,
    /// The deadline of the script that runs the command, if any.
    deadline: Option<Instant>,
    /// Ends the search, and is its reply.
    error: Option<(RefusingLimit, &'static str)>,
    found: Replies,
    count: usize,
    /// The bytes of the results. Beyond `room` they are only measured, and beyond `limit` the
    /// search fails.
    size: usize,
    room: usize,
    limit: usize,
}

impl ScanResults {
    fn new(call: &CommandCall<'_>, pattern: Option<&[u8]>) -> Self {
        Self {
            pattern: pattern.map(<[u8]>::to_vec),
            deadline: call.deadline,
            room: call.node.budget.limit,
            limit: call.node.budget.limit,
            ..Self::default()
        }
    }

    fn matches(&mut self, name: &[u8]) -> bool {
        if self
            .deadline
            .is_some_and(|deadline| Instant::now() > deadline)
        {
            self.error = Some((RefusingLimit::Script, SCRIPT_TIMEOUT));
        }
        self.error.is_none()
            && self.pattern.as_ref().is_none_or(|pattern| {
                GlobBudget::new().matches(pattern, name).unwrap_or_else(|| {
                    self.error = Some((RefusingLimit::Pattern, SLOW_PATTERN));
                    false
                })
            })
    }

    fn add(&mut self, word: &[u8]) {
        self.add_with(|found| found.bulk(word));
    }

    fn add_with(&mut self, write: impl FnOnce(&mut Replies)) {
        let before = self.found.bytes.len();
        write(&mut self.found);
        self.count += 1;
        self.size += self.found.bytes.len() - before;
        if self.size > self.room {
            self.found.bytes.clear();
        }
        if self.size > self.limit {
            self.error = Some((RefusingLimit::Reply, TOO_LARGE));
        }
    }

    /// Begins again, with a buffer of that size.
    fn restart(&mut self, size: usize) {
        self.found.bytes = Vec::with_capacity(size);
        self.count = 0;
        self.size = 0;
        self.room = self.limit;
    }

    /// Adds the next names that match. False if the scan is over.
    fn add_next_names(&mut self, keyspace: &Keyspace, cursor: &mut ScanCursor) -> bool {
        let has_more = keyspace.scan(cursor, SCAN_BATCH, |entry| {
            if self.matches(entry.name()) {
                self.add(entry.name());
            }
        });
        has_more && self.error.is_none()
    }

    fn reply(self, node: &ServerNode, replies: &mut Replies) -> CommandResult {
        if let Some((limit, text)) = self.error {
            return Err(CommandError::at_limit(node, limit, text));
        }
        replies.array(self.count);
        replies.append(self.found.bytes);
        Ok(())
    }

    fn reply_page(self, next: u64, call: &mut CommandCall<'_>) -> CommandResult {
        if self.error.is_none() {
            call.replies.array(2);
            call.replies.text(&next.to_string());
        }
        self.reply(call.node, call.replies)
    }
}

/// Outside of a transaction, other commands run between its steps. It then finds each name that
/// exists during the whole scan.
pub(super) fn keys(call: &mut CommandCall<'_>) -> CommandResult {
    let start = ScanCursor::at(call.client.db.into());
    let mut search = ScanResults::new(call, Some(call.args[0]));
    if !call.is_queued {
        let walk = KeysWalk {
            node: Arc::clone(call.node),
            shards: call.access.served().collect(),
            start,
            search,
            account: call.account_for_reply(),
        };
        call.next = AfterCommand::Await(Box::pin(walk.reply()));
        return Ok(());
    }
    for keyspace in call.access.keyspaces() {
        let mut cursor = start;
        while search.add_next_names(&keyspace, &mut cursor) {}
    }
    search.reply(call.node, call.replies)
}

/// A `KEYS` that runs in steps.
struct KeysWalk {
    node: Arc<ServerNode>,
    /// The number and the writer of each keyspace.
    shards: Vec<(usize, u64)>,
    start: ScanCursor,
    search: ScanResults,
    account: MemoryAccount,
}

impl KeysWalk {
    async fn reply(mut self) -> (Replies, Tickets) {
        let mut replies = Replies::default();
        let Some(tickets) = self.find().await else {
            replies.error(CLOSED);
            return (replies, Tickets::new());
        };
        if let Err(CommandError(text)) = self.search.reply(&self.node, &mut replies) {
            replies.error(&text);
        }
        (replies, tickets)
    }

    /// `None` if a keyspace has closed.
    async fn find(&mut self) -> Option<Tickets> {
        self.search.room = SMALL_REPLY;
        let tickets = self.pass().await?;
        if self.search.size <= SMALL_REPLY || self.search.error.is_some() {
            return Some(tickets);
        }
        // This may drop other clients, or this one. The task ends with its connection.
        let size = self.search.size + SMALL_REPLY;
        self.account.set(size);
        while self.node.budget.is_exceeded() {
            yield_now().await;
        }
        self.search.restart(size);
        self.pass().await
    }

    async fn pass(&mut self) -> Option<Tickets> {
        let mut tickets = Tickets::new();
        for (number, writer) in self.shards.clone() {
            let mut cursor = self.start;
            while self.step(number, writer, &mut cursor, &mut tickets)? {
                yield_now().await;
            }
        }
        Some(tickets)
    }

    /// False after the last names of that keyspace.
    fn step(
        &mut self,
        number: usize,
        writer: u64,
        cursor: &mut ScanCursor,
        tickets: &mut Tickets,
    ) -> Option<bool> {
        let access = self.node.shards.access();
        let keyspace = access
            .keyspace(number)
            .ok()
            .filter(|keyspace| keyspace.writer == writer)?;
        let reserved = self.search.found.bytes.capacity();
        let has_more = self.search.add_next_names(&keyspace, cursor);
        drop(keyspace);
        let found = &mut self.search.found.bytes;
        if found.capacity() > reserved {
            trim(found);
            self.account.set(found.capacity());
        }
        if !has_more {
            tickets.extend(access.finish().0);
        }
        Some(has_more)
    }
}

fn cursor(word: &[u8]) -> Result<u64, CommandError> {
    if word.is_empty() {
        return Ok(0);
    }
    let number = str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse::<i128>().ok());
    let number = number
        .filter(|number| number.unsigned_abs() <= u64::MAX.into())
        .ok_or("ERR invalid cursor")?;
    Ok(u64::try_from(number).unwrap_or(u64::MAX))
}

/// `[MATCH pattern] [COUNT count] [TYPE type]`.
struct ScanOptions<'w> {
    pattern: Option<&'w [u8]>,
    count: usize,
    kind: Option<&'w [u8]>,
}

impl<'w> ScanOptions<'w> {
    fn parse(words: &[&'w [u8]], takes_type: bool) -> Result<Self, CommandError> {
        let mut options = Self {
            pattern: None,
            count: 10,
            kind: None,
        };
        for pair in words.chunks(2) {
            match (&*upper(pair[0]), pair.get(1)) {
                (b"MATCH", Some(pattern)) => options.pattern = Some(pattern),
                (b"COUNT", Some(count)) => {
                    let count = usize::try_from(integer(count)?)
                        .ok()
                        .filter(|count| *count > 0);
                    options.count = count.ok_or(SYNTAX)?.min(MAX_COUNT);
                }
                (b"TYPE", Some(kind)) if takes_type => options.kind = Some(kind),
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(options)
    }
}

/// Passes the entries of a page to `found`, and returns the cursor of the next.
///
/// A cursor has 20 bits of a keyspace's writer, its shard, and a stripe: 50 bits, which every
/// client can hold. Another keyspace orders its names differently, so its scan begins again. A name
/// may then come twice, as in Redis.
fn page(
    call: &CommandCall<'_>,
    cursor: u64,
    count: usize,
    mut found: impl FnMut(&Keyspace, &NameEntry),
) -> u64 {
    let position = |shard: usize, writer: u64| (writer & 0xf_ffff) << 30 | (shard as u64) << 16;
    let first = (cursor >> 16 & 0x3fff) as usize;
    for (shard, writer) in call.access.served().filter(|&(shard, _)| shard >= first) {
        let mut walk = ScanCursor::at(call.client.db.into());
        let start = position(shard, writer);
        if cursor & !0xffff == start {
            walk.stripe = (cursor & 0xffff) as usize;
        }
        let Ok(keyspace) = call.access.keyspace(shard) else {
            continue;
        };
        if keyspace.scan(&mut walk, count, |entry| found(&keyspace, entry)) {
            return start | walk.stripe as u64;
        }
    }
    0
}

pub(super) fn scan(call: &mut CommandCall<'_>) -> CommandResult {
    let cursor = cursor(call.args[0])?;
    let options = ScanOptions::parse(&call.args[1..], true)?;
    let mut search = ScanResults::new(call, options.pattern);
    let next = page(call, cursor, options.count, |_, entry| {
        let has_type = |kind: &[u8]| kind.eq_ignore_ascii_case(type_of(entry.kind()).as_bytes());
        if options.kind.is_none_or(has_type) && search.matches(entry.name()) {
            search.add(entry.name());
        }
    });
    search.reply_page(next, call)
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. All elements are on one page, as those of a small collection are
/// in Redis.
pub(super) fn scan_elements(call: &mut CommandCall<'_>) -> CommandResult {
    cursor(call.args[1])?;
    let mut view = call.view();
    let kind = collections::kind(call);
    let Some(collection) = view.collection(call.args[0], kind)? else {
        return ScanResults::default().reply_page(0, call);
    };
    let mut search = ScanResults::new(call, ScanOptions::parse(&call.args[2..], false)?.pattern);
    let elements: Box<dyn Iterator<Item = _>> = match kind {
        RecordKind::Scored => collection.ordered(),
        _ => Box::new(collection.holders()),
    };
    for element in elements {
        if search.matches(element.member()) {
            search.add(element.member());
            match kind {
                RecordKind::Field => search.add(element.field_and_value().1),
                RecordKind::Scored => search.add(resp::double(element.score()).as_bytes()),
                _ => {}
            }
        }
    }
    search.reply_page(0, call)
}

/// `TENURE.LOCKS cursor [MATCH pattern] [COUNT count]`: as `SCAN`, with the kind, the waiters and
/// the holders of each name.
pub(super) fn locks(call: &mut CommandCall<'_>) -> CommandResult {
    let cursor = cursor(call.args[0])?;
    let options = ScanOptions::parse(&call.args[1..], false)?;
    let mut search = ScanResults::new(call, options.pattern);
    let db = call.client.db.into();
    let mut describe = |keyspace: &Keyspace, name: &[u8], entry: Option<&NameEntry>| {
        if !search.matches(name) {
            return;
        }
        let holders: Vec<_> = entry
            .into_iter()
            .flat_map(|entry| keyspace.unexpired(entry))
            .collect();
        search.add_with(|found| {
            found.array(4);
            found.bulk(name);
            found.text(match entry.map(NameEntry::kind) {
                None => "none",
                Some(RecordKind::Exclusive) => "exclusive",
                Some(RecordKind::Shared) => "shared",
                Some(RecordKind::Permit(_)) => "permit",
                Some(kind) => type_of(kind),
            });
            found.count(keyspace.waiting(db, name));
            found.array(holders.len());
            for (holder, remaining) in holders {
                found.array(3);
                found.bulk(holder.member());
                found.number(holder.token().cast_signed());
                found.number(remaining.unwrap_or(-1));
            }
        });
    };
    for keyspace in call.access.keyspaces().filter(|_| cursor == 0) {
        keyspace
            .awaited(db)
            .into_iter()
            .for_each(|name| describe(&keyspace, name, None));
    }
    let next = page(call, cursor, options.count, |keyspace, entry| {
        describe(keyspace, entry.name(), Some(entry));
    });
    search.reply_page(next, call)
}
