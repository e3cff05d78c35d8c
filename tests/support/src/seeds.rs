//! Runs the cases that seeds decode to, and reports a failure with the shortest case that it finds
//! for the same fault.
//!
//! `TENURE_TEST_SEED=17` runs that seed alone, and `TENURE_TEST_SEEDS=10000` sets the number of
//! seeds. With both, that many run from that seed on. `TENURE_TEST_SHRINK` sets the number of
//! faults that are shrunk, and 0 reports the first as it is. `--nocapture` shows in how many runs
//! each event has happened.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Once, mpsc};
use std::time::Duration;
use std::{panic, thread};

use crate::effort::sample;

/// A case that takes longer is in a deadlock. It is not shrunk.
const CASE_TIMEOUT: Duration = Duration::from_secs(60);
const HANGS: &str = "the run does not end";
/// So many different faults are shrunk. Of the others, only the seeds and the faults are listed.
const REPORTS: u64 = 3;

/// The kinds of events that have happened in a run.
pub type Notes = BTreeSet<&'static str>;

/// One seeded run. Any part of its operations makes a case too.
pub trait Case: Clone + Send + 'static {
    type Operation: Copy + std::fmt::Debug;

    /// Panics at a fault.
    fn run(&self) -> Notes;

    /// Its subject and its options.
    fn describe(&self) -> String;

    fn operations(&mut self) -> &mut Vec<Self::Operation>;

    /// So many lines of a panic tell its fault from others. The first is its location.
    const FAULT_LINES: usize = 1;

    /// The same operation without options, if it has any.
    fn without_options(_operation: Self::Operation) -> Option<Self::Operation> {
        None
    }
}

thread_local! {
    /// The last panic of this thread, while it runs a case.
    static FAILURE: RefCell<Option<String>> = const { RefCell::new(None) };
}

pub fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("the variable is a number"))
}

fn seed_count() -> u64 {
    let all = if cfg!(debug_assertions) { 100 } else { 1_000 };
    variable("TENURE_TEST_SEEDS").unwrap_or(sample(all))
}

pub fn bytes(seed: u64, length: usize) -> Vec<u8> {
    // Seeds that are close together would make similar choices.
    let mut rng = fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    (0..length).map(|_| rng.u8(..)).collect()
}

/// Runs a case on a thread of its own. Returns a panic as its location and message, instead of
/// printing it.
fn check(case: &impl Case) -> Result<Notes, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            FAILURE.with_borrow_mut(|failure| match failure {
                Some(failure) => *failure = info.to_string(),
                None => print(info),
            });
        }));
    });
    let case = case.clone();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        FAILURE.set(Some(String::new()));
        let result = panic::catch_unwind(panic::AssertUnwindSafe(|| case.run()));
        sender.send(result.map_err(|payload| {
            // The hook does not see the panic of a waker.
            let seen = FAILURE.take().filter(|failure| !failure.is_empty());
            seen.or_else(|| payload.downcast_ref::<&str>().map(ToString::to_string))
                .unwrap_or_default()
        }))
    });
    receiver
        .recv_timeout(CASE_TIMEOUT)
        .unwrap_or_else(|_| Err(HANGS.to_owned()))
}

fn fault<C: Case>(failure: &str) -> String {
    failure.lines().take(C::FAULT_LINES).collect()
}

/// Leaves out operations and options for as long as the case has the same fault.
fn shrink<C: Case>(mut case: C, mut failure: String) -> (C, String) {
    let mut keeps_failing = |case: &mut C, shorter: C| match check(&shorter) {
        Err(new) if fault::<C>(&new) == fault::<C>(&failure) => {
            *case = shorter;
            failure = new;
            true
        }
        _ => false,
    };
    for length in [64, 16, 4, 1, 2, 1, 1] {
        let mut at = 0;
        while at < case.operations().len() {
            let mut shorter = case.clone();
            shorter
                .operations()
                .drain(at..case.operations().len().min(at + length));
            if !keeps_failing(&mut case, shorter) {
                at += length;
            }
        }
    }
    for at in 0..case.operations().len() {
        if let Some(without_options) = C::without_options(case.operations()[at]) {
            let mut simpler = case.clone();
            simpler.operations()[at] = without_options;
            keeps_failing(&mut case, simpler);
        }
    }
    (case, failure)
}

fn report(seed: u64, case: impl Case, failure: String) -> String {
    if failure == HANGS {
        return format!("seed {seed} fails on {}: {failure}", case.describe());
    }
    let (mut case, failure) = match variable("TENURE_TEST_SHRINK") {
        Some(0) => (case, failure),
        _ => shrink(case, failure),
    };
    let lines: Vec<_> = case
        .operations()
        .iter()
        .map(|operation| format!("    {operation:?}"))
        .collect();
    format!(
        "seed {seed} fails in {} steps, on {}\n{}\n{failure}",
        lines.len(),
        case.describe(),
        lines.join("\n")
    )
}

/// Runs the cases of so many percent of the seeds. Each of the `events` has to happen in one.
pub fn simulate<C: Case>(percent: u64, events: &[&str], cases: impl Fn(u64) -> Vec<C>) {
    let count = seed_count();
    let only = variable("TENURE_TEST_SEED");
    let seeds = match (only, variable("TENURE_TEST_SEEDS")) {
        (Some(seed), None) => seed..seed + 1,
        (first, _) => first.unwrap_or(0)..first.unwrap_or(0) + (count * percent).div_ceil(100),
    };
    let mut counts = BTreeMap::<_, u64>::new();
    let mut failed = vec![];
    let mut shrunk = BTreeSet::new();
    let reports = variable("TENURE_TEST_SHRINK").unwrap_or(REPORTS).max(1) as usize;
    for seed in seeds {
        for case in cases(seed) {
            match check(&case) {
                Ok(notes) => {
                    for event in notes {
                        *counts.entry(event).or_default() += 1;
                    }
                }
                // For a patch of `tests/deliberate_faults`, the first failure is enough.
                Err(failure) if std::env::var_os("TENURE_BROKEN").is_some() => {
                    panic!("seed {seed} fails on {}: {failure}", case.describe());
                }
                Err(failure) if shrunk.len() < reports && shrunk.insert(fault::<C>(&failure)) => {
                    failed.push(report(seed, case, failure));
                }
                Err(failure) => failed.push(format!(
                    "seed {seed} fails: {}",
                    failure.lines().nth(1).unwrap_or(&failure)
                )),
            }
        }
    }
    println!("the number of runs with each event: {counts:#?}");
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    let missing: Vec<_> = events
        .iter()
        .filter(|event| !counts.contains_key(*event))
        .collect();
    assert!(
        missing.is_empty() || count < 100 || only.is_some(),
        "never happened: {missing:?}"
    );
}
