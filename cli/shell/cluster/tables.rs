//! The tables. Each cell is one word, and `-` stands for what is not known.

use std::io::{self, Write};
use std::time::Duration;

use tenure::HolderId;
use tenure::node::inspect::{Deadlock, Ended, HotKey, KeyName, Lock, Wait};

use super::words;
use crate::shell::escape::Word;
use crate::shell::print;

fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn key(key: &KeyName) -> String {
    Word(&words::name(key)).to_string()
}

fn label(label: &str) -> String {
    Word(label.as_bytes()).to_string()
}

fn time(time: Duration) -> String {
    print::time(words::millis(time))
}

fn client(lock: &Lock) -> String {
    cell(lock.client.as_deref().map(label))
}

pub(super) fn locks(locks: &[Lock], mut out: &mut dyn Write) -> io::Result<()> {
    let header = [
        "KEY", "STATE", "MODE", "OWNER", "HOLDER", "CLIENT", "AGE", "LEFT", "TOKEN", "NODE",
    ];
    let row = |lock: &Lock| {
        [
            key(&lock.key),
            words::state(lock).to_owned(),
            words::mode(lock.mode),
            lock.owner.0.to_string(),
            cell(lock.holder),
            client(lock),
            cell(lock.age.map(time)),
            cell(lock.remaining.map(time)),
            cell(lock.token),
            label(&lock.node),
        ]
    };
    print::table(header, || locks.iter().map(row), &mut out)
}

/// One row for each blocker, and for each waiter without any.
pub(super) fn waits(waits: &[Wait], mut out: &mut dyn Write) -> io::Result<()> {
    let header = [
        "KEY", "WAITER", "CLIENT", "WANTS", "WAITED", "BLOCKER", "CLIENT", "STATE", "MODE", "AGE",
    ];
    let row = |waiter: &Lock, blocker: Option<&Lock>| {
        let holder_of = |lock: &Lock| match lock.holder {
            Some(id) => id.to_string(),
            None => format!("owner-{}", lock.owner.0),
        };
        [
            key(&waiter.key),
            holder_of(waiter),
            client(waiter),
            words::mode(waiter.mode),
            cell(waiter.age.map(time)),
            cell(blocker.map(holder_of)),
            cell(blocker.map(client)),
            cell(blocker.map(words::state)),
            cell(blocker.map(|lock| words::mode(lock.mode))),
            cell(blocker.and_then(|lock| lock.age).map(time)),
        ]
    };
    let rows = || {
        waits.iter().flat_map(|wait| {
            let blockers = wait.blockers.iter().map(Some);
            let rest = (wait.blockers.is_empty() || wait.has_more_blockers).then_some(None);
            blockers
                .chain(rest)
                .map(|blocker| row(&wait.waiter, blocker))
        })
    };
    print::table(header, rows, &mut out)
}

pub(super) fn hot_keys(keys: &[HotKey], mut out: &mut dyn Write) -> io::Result<()> {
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
    print::table(header, || keys.iter().map(row), &mut out)
}

/// One row for each wait. Those of one deadlock have one number.
pub(super) fn deadlocks(deadlocks: &[Deadlock], mut out: &mut dyn Write) -> io::Result<()> {
    let rows = || {
        deadlocks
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

pub(super) fn ended(id: HolderId, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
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
