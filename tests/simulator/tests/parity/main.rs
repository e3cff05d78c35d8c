//! A cluster answers as one manager does.
//!
//! The same seeded program runs on a `LockManager`, which the simulator checks against the
//! specification, and on two nodes that coordinate over three servers. Between the calls, shards
//! split, merge and move, and leaders hand over. Each answer has to be the same, unless
//! `differences.rs` lists the reason.
//!
//! `TENURE_TEST_SEED` and `TENURE_TEST_SEEDS` choose the seeds, as for the simulator.

mod answer;
mod cluster;
mod differences;
mod examples;
mod program;
mod recipes;
mod run;

use std::time::Duration;

use tenure::{HashSeed, LockManager, ManualClock};
use tenure_test_support::seeds::Notes;
use tenure_test_support::seeds::{self, Case};

use crate::cluster::{Cluster, Setting};
use crate::differences::{Difference, History};
use crate::program::{Operation, TICK};
use crate::run::Run;

/// After a change of the shards, the waiters find their new node within these milliseconds. Nothing
/// expires in them.
const SETTLING: [u64; 11] = [2, 3, 5, 5, 5, 5, 5, 5, 5, 10, 10];

#[derive(Clone)]
struct Program {
    setting: Setting,
    operations: Vec<Operation>,
}

struct Both<'w> {
    clock: &'w ManualClock,
    manager: &'w LockManager,
    cluster: &'w Cluster,
    runs: [Run<'w>; 2],
}

impl Both<'_> {
    fn pass(&mut self, millis: u64) {
        self.clock.advance(Duration::from_millis(millis));
        self.manager.advance();
        self.cluster.advance();
        self.runs.iter_mut().for_each(Run::poll);
    }

    fn take(&mut self, operation: Operation, notes: &mut Notes) {
        match operation {
            Operation::Pass(ticks) => {
                (0..ticks).for_each(|_| self.pass(TICK));
                for run in self.runs.iter_mut().filter(|_| ticks > 0) {
                    run.recipes.observe(&mut run.log);
                }
            }
            Operation::Reshape(change) => {
                notes.extend(self.cluster.reshape(change));
                for millis in SETTLING {
                    self.pass(millis);
                }
                self.pass(TICK - SETTLING.iter().sum::<u64>());
            }
            _ => {
                for run in &mut self.runs {
                    run.take(operation);
                    run.poll();
                }
            }
        }
    }
}

impl Case for Program {
    type Operation = Operation;

    const FAULT_LINES: usize = 2;

    fn run(&self) -> Notes {
        let clock = ManualClock::new();
        let builder = || {
            let builder = LockManager::builder().clock(clock.clone()).driver(false);
            builder.hash_seed(HashSeed::new(7))
        };
        let manager = builder().build().unwrap();
        let cluster = Cluster::new(self.setting, builder);
        let keys = cluster.keys();
        let mut both = Both {
            clock: &clock,
            manager: &manager,
            cluster: &cluster,
            runs: [
                Run::new([&manager; 2], &keys),
                Run::new(cluster.callers(), &keys),
            ],
        };
        let mut history = History::default();
        let mut notes = Notes::new();
        for &operation in &self.operations {
            history.note(operation, &both.runs[0]);
            both.take(operation, &mut notes);
            history.note_guards(&both.runs[0]);
            let [expected, found] = both.runs.each_mut().map(Run::answers);
            notes.extend(expected.iter().map(|answer| answer.call));
            let verdict = history.judge(&expected, &found).unwrap_or_else(|fault| {
                panic!("{fault}\nmanager: {expected:?}\ncluster: {found:?}")
            });
            notes.extend(verdict.differences.into_iter().map(Difference::name));
            if verdict.has_diverged {
                return notes;
            }
        }
        notes.insert("a program that agrees to its end");
        notes
    }

    fn describe(&self) -> String {
        format!("{:?}", self.setting)
    }

    fn operations(&mut self) -> &mut Vec<Operation> {
        &mut self.operations
    }
}

/// It also fails if a listed difference no longer occurs.
#[test]
fn a_cluster_gives_the_answers_of_one_manager() {
    let mut events = vec!["split", "merge", "move", "hand-over"];
    events.extend(Difference::ALL.map(Difference::name));
    seeds::simulate(1000, &events, |seed| program_of(seed, false));
}

#[test]
fn a_cluster_has_the_permits_limits_and_values_of_one_manager() {
    let events = [
        "split",
        "merge",
        "move",
        "hand-over",
        "set_limit",
        "clear_limit",
        "set_value",
        "keep_permits",
    ];
    seeds::simulate(300, &events, |seed| program_of(seed, true));
}

fn program_of(seed: u64, has_attributes: bool) -> Vec<Program> {
    let mut rng = fastrand::Rng::with_seed(seed).fork();
    let setting = Setting::random(&mut rng);
    let operations = program::random(&mut rng, has_attributes);
    vec![Program {
        setting,
        operations,
    }]
}
