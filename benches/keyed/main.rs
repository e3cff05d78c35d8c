//! Compares the plain lock, leases and the map with other keyed locks, in Tokio tasks.
//! docs/contributors/benchmarks.md says how to run it.
//!
//! A call locks its keys and releases them. Each time is the wall time of a turn over the calls of
//! all tasks, as the median of the rounds. Time spent waiting for a processor is not subtracted.
//! Before a row is measured, each contender is checked for exclusion and for leftover entries.
//!
//! | column | contender |
//! |---|---|
//! | `DashMap` | a `DashMap` of Tokio's `RwLock`s, which removes an entry with its last guard |
//! | `lockable` | `lockable::LockPool` |
//! | `latches` | hashed slots with a mutex and a FIFO queue each |
//! | `leases` | `acquire` and `acquire_all` of a `LockManager` |
//! | `Locks` | the plain lock |
//! | `ratio` | the time of `DashMap` over that of `Locks` |
//!
//! | rows | tasks | keys | the holder |
//! |---|---|---|---|
//! | `no contention` | one for each thread | 1,024 for each task | releases at once |
//! | `hot key` | 8 or 64 | one | yields once |
//! | `Zipf` | 16 | 1,024, with the exponent 0.99 | yields once |
//!
//! So the contended rows include the scheduler. Keys are `u64` and locks are exclusive, unless the
//! row says otherwise. `lockable` and the latches have no shared mode, so their readers exclude
//! each other. Each library keeps its default hash function, and the latches use that of `std`.
//!
//! The tables `values that stay` and `values that go` have the same rows for `LockMap`,
//! `lockable::LockableHashMap`, and a `DashMap` of `Arc<RwLock<Option<u64>>>`. In the first, a
//! writer adds to its value, and the `DashMap` never removes an entry. In the second, writers
//! insert and remove the value in turn. The ratio is against the faster of the two others.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]

mod check;
mod contenders;
mod script;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use tenure::{LockManager, Locks};
use tenure_harness::hand_over::tasks;
use tenure_harness::measure::NS;
use tenure_harness::plan::{Plan, fail};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Trial, take_turns};
use tokio::runtime::Runtime;

use contenders::maps::{DashMapOf, LockMapOf, LockableOf};
use contenders::{KeyedLock, Latches, LockPool, RwLockMap};
use script::Calls::{FourWrites, MostlyReads, Writes};
use script::Contention::{Free, Hot, Zipf};
use script::{Calls, Contention, Key, Script};

const ROUNDS: u64 = 51;

const MAP_COLUMNS: [&str; 4] = ["DashMap, ns", "lockable, ns", "LockMap, ns", "ratio"];
const COLUMNS: [&str; 6] = [
    "DashMap, ns",
    "lockable, ns",
    "latches, ns",
    "leases, ns",
    "Locks, ns",
    "ratio",
];

fn main() {
    let plan = &Plan::parse().of_bench();
    let tables = [
        (Subject::Locks, "keyed", &COLUMNS[..]),
        (Subject::StayingValues, "values that stay", &MAP_COLUMNS),
        (Subject::GoingValues, "values that go", &MAP_COLUMNS),
    ];
    for (subject, name, columns) in tables {
        for (workers, threads) in [(0, "1 thread"), (2, "2 threads")] {
            let mut bench = Bench {
                plan,
                subject,
                runtime: Arc::new(tasks::runtime(workers)),
                table: Table::new(plan, &format!("{name}, {threads}"), columns),
            };
            bench.row::<u64>("no contention, u64", Free, Writes);
            bench.row::<String>("no contention, String of 40 bytes", Free, Writes);
            bench.row::<u64>("hot key, 8 tasks", Hot { tasks: 8 }, Writes);
            bench.row::<u64>("hot key, 64 tasks", Hot { tasks: 64 }, Writes);
            bench.row::<u64>(
                "hot key, 8 tasks, 90 % readers",
                Hot { tasks: 8 },
                MostlyReads,
            );
            bench.row::<u64>("Zipf keys", Zipf, Writes);
            bench.row::<u64>("four keys, no contention", Free, FourWrites);
            bench.row::<u64>("four keys, Zipf", Zipf, FourWrites);
        }
    }
    plan.finish();
}

/// The contenders of a table.
#[derive(Clone, Copy)]
enum Subject {
    Locks,
    StayingValues,
    GoingValues,
}

/// A runtime, and the table of its figures.
struct Bench<'p> {
    plan: &'p Plan,
    subject: Subject,
    runtime: Arc<Runtime>,
    table: Table<'p>,
}

impl Bench<'_> {
    /// Measures and prints a row, if it is wanted.
    fn row<K: Key>(&mut self, name: &str, contention: Contention, calls: Calls) {
        if !self.table.wants(name) {
            return;
        }
        let threads = self.runtime.metrics().num_workers();
        let script = &Arc::new(Script::new(contention, calls, threads));
        // Free keys would pass the check without any lock.
        let contended = &match contention {
            Free => Arc::new(Script::new(Zipf, calls, threads)),
            Hot { .. } | Zipf => Arc::clone(script),
        };
        let (figures, target) = match self.subject {
            Subject::Locks if contention == Free => (self.locks(script, contended), 1.5),
            Subject::Locks => (self.locks(script, contended), 1.0),
            Subject::StayingValues => (self.maps::<K, true>(script, contended), 1.0),
            Subject::GoingValues => (self.maps::<K, false>(script, contended), 1.0),
        };
        self.table.print(name, &figures, Target::AtLeast(target));
    }

    /// The figures of the maps. The ratio is against the faster of the other two.
    fn maps<K: Key, const STAYS: bool>(
        &self,
        script: &Arc<Script<K>>,
        contended: &Arc<Script<K>>,
    ) -> Vec<f64> {
        let trials = [
            self.trial::<K, DashMapOf<K, STAYS>>("DashMap", Kind::Product, script, contended),
            self.trial::<K, LockableOf<K, STAYS>>("lockable", Kind::Product, script, contended),
            self.trial::<K, LockMapOf<K, STAYS>>("LockMap", Kind::Tenure, script, contended),
        ];
        let tracks = take_turns(trials, self.plan.rounds(ROUNDS));
        let [dashmap, lockable, map] = &tracks[..] else {
            unreachable!("each trial has a track");
        };
        let mut figures: Vec<_> = tracks.iter().map(|track| track.median(NS)).collect();
        figures.push(dashmap.ratio(map, NS).min(lockable.ratio(map, NS)));
        figures
    }

    fn locks<K: Key>(&self, script: &Arc<Script<K>>, contended: &Arc<Script<K>>) -> Vec<f64> {
        let trials = [
            self.trial::<K, RwLockMap<K>>("DashMap", Kind::Product, script, contended),
            self.trial::<K, LockPool<K>>("lockable", Kind::Product, script, contended),
            self.trial::<K, Latches>("latches", Kind::Product, script, contended),
            self.trial::<K, LockManager>("leases", Kind::TenureOtherwise, script, contended),
            self.trial::<K, Locks<K>>("Locks", Kind::Tenure, script, contended),
        ];
        let tracks = take_turns(trials, self.plan.rounds(ROUNDS));
        let [dashmap, .., plain] = &tracks[..] else {
            unreachable!("each trial has a track");
        };
        let mut figures: Vec<_> = tracks.iter().map(|track| track.median(NS)).collect();
        figures.push(dashmap.ratio(plain, NS));
        figures
    }

    /// Checks a contender with `contended`, and returns its trial at `script`.
    fn trial<'t, K: Key, L: KeyedLock<K>>(
        &'t self,
        name: &'static str,
        kind: Kind,
        script: &'t Arc<Script<K>>,
        contended: &Arc<Script<K>>,
    ) -> Trial<'t> {
        let length = Duration::from_millis(self.plan.size(10, 1));
        let checked = check::run::<K, L>(Arc::clone(&self.runtime), Arc::clone(contended), length);
        if let Err(fault) = checked {
            fail(format!("`{name}` is not a correct keyed lock: {fault}"));
        }
        let locks = Arc::new(L::default());
        Trial::new(name, kind, move |_| {
            vec![(NS, turn::run(&self.runtime, &locks, script, (), length))]
        })
    }
}
