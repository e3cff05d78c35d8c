//! The tables. Each cell is one word, and `-` stands for what is not known.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use tenure::node::Span;
use tenure::node::inspect::{
    BlockedKey, Client, Deadlock, Ended, HotKey, KeyName, Lock, Member, Overview, Page, Shard, Wait,
};

use super::words;
use crate::shell::escape::Word;
use crate::shell::print::{self, cell, label};

fn key(key: &KeyName) -> String {
    Word(&words::name(key)).to_string()
}

fn time(time: Duration) -> String {
    print::time(words::millis(time))
}

fn client(lock: &Lock) -> String {
    cell(lock.client.as_deref().map(label))
}

/// It has the column of values only if a lock has one.
pub(super) fn locks(page: &Page<Lock>, mut out: &mut dyn Write) -> io::Result<()> {
    let header = [
        "KEY", "STATE", "MODE", "OWNER", "HOLDER", "CLIENT", "AGE", "LEFT", "TOKEN", "NODE",
        "VALUE",
    ];
    let row = |lock: &Lock| {
        [
            key(&lock.key),
            words::state(lock).to_owned(),
            words::mode(lock),
            lock.owner.0.to_string(),
            cell(lock.holder),
            client(lock),
            cell(lock.age.map(time)),
            cell(lock.remaining.map(time)),
            cell(lock.token),
            label(&lock.node),
            cell(lock.value.as_ref().map(|value| Word(value.as_bytes()))),
        ]
    };
    let blocked_row = |blocked: &BlockedKey| {
        header.map(|column| match column {
            "KEY" => key(&blocked.key),
            "STATE" => "blocked".to_owned(),
            "LEFT" => time(blocked.remaining),
            "NODE" => label(&blocked.node),
            _ => "-".to_owned(),
        })
    };
    let rows = || {
        page.items
            .iter()
            .map(row)
            .chain(page.blocked.iter().map(blocked_row))
    };
    if page.items.iter().any(|lock| lock.value.is_some()) {
        return print::table(header, rows, &mut out);
    }
    let [header @ .., _] = header;
    print::table(header, || rows().map(|[row @ .., _]| row), &mut out)
}

/// One row for each blocker, for each blocked key, and for each waiter without any.
pub(super) fn waits(page: &Page<Wait>, mut out: &mut dyn Write) -> io::Result<()> {
    let header = [
        "KEY", "WAITER", "CLIENT", "WANTS", "WAITED", "BLOCKER", "CLIENT", "STATE", "MODE", "AGE",
        "LEFT",
    ];
    let row = |waiter: &Lock, blocker: Option<&Lock>, blocked_for: Option<Duration>| {
        let holder_of = |lock: &Lock| match lock.holder {
            Some(id) => id.to_string(),
            None => format!("owner-{}", lock.owner.0),
        };
        [
            key(&waiter.key),
            holder_of(waiter),
            client(waiter),
            words::mode(waiter),
            cell(waiter.age.map(time)),
            cell(blocker.map(holder_of)),
            cell(blocker.map(client)),
            cell(
                blocker
                    .map(words::state)
                    .or(blocked_for.and(Some("blocked"))),
            ),
            cell(blocker.map(words::mode)),
            cell(blocker.and_then(|lock| lock.age).map(time)),
            cell(blocker.map_or(blocked_for, |lock| lock.remaining).map(time)),
        ]
    };
    let rows = || {
        page.items.iter().flat_map(|wait| {
            let blocked = wait.blocked_for.map(|left| (None, Some(left)));
            let blockers = wait.blockers.iter().map(|lock| (Some(lock), None));
            let has_none = wait.blockers.is_empty() && blocked.is_none();
            let rest = (has_none || wait.has_more_blockers).then_some((None, None));
            let all = blocked.into_iter().chain(blockers).chain(rest);
            all.map(|(blocker, blocked_for)| row(&wait.waiter, blocker, blocked_for))
        })
    };
    print::table(header, rows, &mut out)
}

pub(super) fn hot_keys(page: &Page<HotKey>, mut out: &mut dyn Write) -> io::Result<()> {
    let row = |hot: &HotKey| {
        [
            key(&hot.key),
            hot.waiters.to_string(),
            time(hot.longest_wait),
            time(hot.total_wait),
            label(&hot.node),
        ]
    };
    let header = ["KEY", "WAITERS", "LONGEST", "TOTAL", "NODE"];
    print::table(header, || page.items.iter().map(row), &mut out)
}

/// One row for each wait. Those of one deadlock have one number.
pub(super) fn deadlocks(page: &Page<Deadlock>, mut out: &mut dyn Write) -> io::Result<()> {
    let rows = || {
        page.items
            .iter()
            .zip(1_u64..)
            .flat_map(|(deadlock, number)| {
                let waits = deadlock.waits.iter().enumerate();
                waits.map(move |(at, (owner, awaited))| {
                    [
                        number.to_string(),
                        time(deadlock.age),
                        owner.0.to_string(),
                        key(awaited),
                        if at == 0 { "yes" } else { "no" }.to_owned(),
                        label(&deadlock.node),
                    ]
                })
            })
    };
    print::table(
        ["DEADLOCK", "AGO", "OWNER", "AWAITED", "VICTIM", "NODE"],
        rows,
        &mut out,
    )
}

pub(super) fn members(overview: &Overview, mut out: &mut dyn Write) -> io::Result<()> {
    let row = |member: &Member| {
        [
            cell(member.address.as_deref().map(label)),
            words::member_state(member.state),
            member.shards.to_string(),
            cell(member.locks),
            cell(member.gone_for.map(time)),
            cell(member.label.as_deref().map(label)),
        ]
    };
    let header = ["ADDRESS", "STATE", "SHARDS", "LOCKS", "GONE", "NODE"];
    print::table(header, || overview.members.iter().map(row), &mut out)
}

/// Slots as `0..64`, and keys as `a..m`. An open end is left out.
fn span(span: &Span) -> String {
    let bound = |bytes: &[u8]| {
        if bytes.is_empty() {
            String::new()
        } else {
            Word(bytes).to_string()
        }
    };
    match (span.as_slots(), span.as_keys()) {
        (Some(slots), _) => format!("{slots:?}"),
        (None, Some((start, end))) => format!("{}..{}", bound(start), bound(end)),
        (None, None) => label(&span.to_string()),
    }
}

pub(super) fn shards(overview: &Overview, mut out: &mut dyn Write) -> io::Result<()> {
    let row = |shard: &Shard| {
        [
            span(&shard.span),
            cell(shard.owner.as_deref().map(label)),
            cell(shard.epoch),
            words::shard_status(shard.status),
            cell(shard.taken_from.as_deref().map(label)),
        ]
    };
    let header = ["SPAN", "OWNER", "EPOCH", "STATE", "FROM"];
    print::table(header, || overview.shards.iter().map(row), &mut out)
}

pub(super) fn clients(clients: &[Client], mut out: &mut dyn Write) -> io::Result<()> {
    let row = |client: &Client| {
        [
            label(&client.label),
            client.process.to_string(),
            client.locks.to_string(),
            client.prepared.to_string(),
            client.waits.to_string(),
            cell(client.oldest.map(time)),
            cell(client.silent_for.map(time)),
        ]
    };
    let header = [
        "CLIENT", "PROCESS", "LOCKS", "PREPARED", "WAITS", "OLDEST", "SILENT",
    ];
    print::table(header, || clients.iter().map(row), &mut out)
}

pub(super) fn ended(id: impl Display, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
    let row = [
        id.to_string(),
        ended.locks.to_string(),
        ended.waits.to_string(),
        cell(words::was_prepared(ended).map(|was| if was { "yes" } else { "no" })),
    ];
    print::table(
        ["ENDED", "LOCKS", "WAITS", "PREPARED"],
        || [row.clone()].into_iter(),
        &mut { out },
    )
}
