//! `tenure` beside the lock managers of Berkeley DB and RocksDB, on one thread and on two.
//!
//! | row | one operation |
//! |---|---|
//! | `free key` | lock a new key of 8 bytes, and release it |
//! | `free key of 40 bytes` | the same with a key that `tenure` hashes, by its default `SipHash` |
//! | `transaction of 10 free keys` | lock 10 new keys of 8 bytes, and release them together |
//! | `16 hot keys` | lock one of 16 keys that all threads share, and release it |
//! | `1 hot key` | the same with one key |
//! | `…, held for 1 µs` | the same, and work for so long in between |
//!
//! All three get the same byte strings, and take turns in one process. Locks are exclusive. A
//! thread blocks while its key is held, which is rare if locks are released at once. Before that,
//! each manager has to show that its locks exclude each other.
//!
//! `tenure` is a `LockManager` with default settings. So each of its locks has a fencing token and
//! a deadline, which the others lack. RocksDB lets a running thread overtake the waiters of a key.
//! The two others serve them in order.
//!
//! A time is the wall-clock time over the operations of all threads, so it includes waiting. A
//! ratio is the rate of `tenure` over that of the other, as the median of the ratios within a
//! round.

mod berkeley_db;
mod manager;
mod rocks_db;

use std::hint::black_box;
use std::time::{Duration, Instant};

use clap::Parser;
use tenure::LockManager;
use tenure_harness::measure::{Lane, Meter, PER_US, Sample, Seat};
use tenure_harness::plan::{Pace, Plan, fail};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::Kind;

use crate::berkeley_db::BerkeleyDb;
use crate::manager::{Caller, Manager, excludes};
use crate::rocks_db::RocksDb;

#[derive(Clone, Copy)]
enum Row {
    Free,
    Long,
    Transaction,
    /// With so many keys, which is a power of two, and so much work under each lock.
    Hot(u64, Duration),
}

const WORK: Duration = Duration::from_micros(1);

const ROWS: [(&str, Row); 7] = [
    ("free key", Row::Free),
    ("free key of 40 bytes", Row::Long),
    ("transaction of 10 free keys", Row::Transaction),
    ("16 hot keys", Row::Hot(16, Duration::ZERO)),
    ("1 hot key", Row::Hot(1, Duration::ZERO)),
    ("16 hot keys, held for 1 µs", Row::Hot(16, WORK)),
    ("1 hot key, held for 1 µs", Row::Hot(1, WORK)),
];

const COLUMNS: [&str; 5] = [
    "tenure, ns",
    "Berkeley, ns",
    "RocksDB, ns",
    "over Berkeley",
    "over RocksDB",
];

fn main() {
    let plan = Plan::parse();
    let (tenure, berkeley, rocks) = (LockManager::new(), BerkeleyDb::new(), RocksDb::new());
    check(&tenure);
    check(&berkeley);
    check(&rocks);
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let mut table = Table::new(&plan, &format!("lock managers, {label}"), &COLUMNS);
        for (name, row) in ROWS {
            if !table.wants(name) {
                continue;
            }
            let lanes = [
                lane(&tenure, Kind::Tenure, row),
                lane(&berkeley, Kind::Product, row),
                lane(&rocks, Kind::Product, row),
            ];
            let tracks = plan.measure(name, &lanes, threads, Pace::USUAL);
            let times = tracks.iter().map(|track| 1e3 / track.median(PER_US));
            let ratios = (tracks[1..].iter()).map(|other| tracks[0].ratio(other, PER_US));
            table.print(name, &times.chain(ratios).collect::<Vec<_>>(), Target::None);
        }
    }
    plan.finish();
}

fn check<M: Manager>(manager: &M) {
    if !excludes(manager) {
        fail(format!("{} lets two threads hold one key", M::NAME));
    }
}

fn lane<M: Manager>(manager: &M, kind: Kind, row: Row) -> Lane<'_> {
    Lane::new(M::NAME, kind, move |seat| {
        repeat(manager.caller(seat.thread), row, seat)
    })
}

#[inline]
fn work_for(time: Duration) {
    if !time.is_zero() {
        let start = Instant::now();
        while start.elapsed() < time {}
    }
}

/// One thread's part of a turn. As in a database, the compiler does not know the length of a key.
fn repeat(mut caller: impl Caller, row: Row, seat: Seat<'_>) -> Sample {
    let mut numbers = seat.numbers();
    match row {
        Row::Free => seat.repeat(move || {
            caller.with_key(black_box(&numbers.draw().to_be_bytes()[..]), || ());
            true
        }),
        Row::Long => seat.repeat(move || {
            let mut key = *b"account/......../balance-in-euro-cents/1";
            key[8..16].copy_from_slice(&numbers.draw().to_be_bytes());
            caller.with_key(black_box(&key[..]), || ());
            true
        }),
        Row::Transaction => seat.repeat(move || {
            let keys = [(); 10].map(|()| numbers.draw().to_be_bytes());
            caller.with_keys(keys.iter().map(|key| black_box(&key[..])), || ());
            true
        }),
        Row::Hot(keys, time) => seat.repeat(move || {
            // The lowest bits of a number are those of its thread.
            let key = numbers.draw() >> 32 & (keys - 1);
            caller.with_key(black_box(&key.to_be_bytes()[..]), || work_for(time));
            true
        }),
    }
}
