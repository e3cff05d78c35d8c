//! Compares the plain lock and leases with other keyed locks, in Tokio tasks.
//!
//! docs/benchmarks.md says how to run it.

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

use contenders::{KeyedLock, Latches, LockPool, RwLockMap};
use script::Calls::{FourWrites, MostlyReads, Writes};
use script::Contention::{Free, Hot, Zipf};
use script::{Calls, Contention, Key, Script};

const ROUNDS: u64 = 51;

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
    for (workers, name) in [(0, "keyed, 1 thread"), (2, "keyed, 2 threads")] {
        let mut bench = Bench {
            plan,
            runtime: Arc::new(tasks::runtime(workers)),
            table: Table::new(plan, name, &COLUMNS),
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
    plan.finish();
}

/// A runtime, and the table of its figures.
struct Bench<'p> {
    plan: &'p Plan,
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
        let target = if contention == Free { 1.5 } else { 1.0 };
        self.table.print(name, &figures, Target::AtLeast(target));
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
