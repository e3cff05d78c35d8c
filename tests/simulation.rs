//! Seeded scripts that mix all features, on a manager, a replica and clusters of nodes; see
//! `support/src/simulator.rs`.
//!
//! A failure prints its seed, and the shortest script that it has found with the same fault.
//! `TENURE_TEST_SEED=17` runs that seed alone, and `TENURE_TEST_SEEDS=10000` sets the number of
//! seeds. The tests of journals take a part of them.

use std::cell::RefCell;
use std::sync::{Once, mpsc};
use std::time::Duration;
use std::{panic, thread};

use tenure_test_support::simulator::layout::{NODES, UNITS};
use tenure_test_support::simulator::script::{
    Acquisition, Begin, Failover, Handing, LogStep, Options, Script, Step,
};
use tenure_test_support::simulator::{self, Notes, SUBJECTS, Subject};

/// The bytes of a script, which make some 200 steps.
const BYTES: usize = 1200;
/// A script that takes longer is in a deadlock. It is not shrunk.
const PATIENCE: Duration = Duration::from_secs(60);
const HANGS: &str = "the script does not end";

/// Each of these has to happen, or the simulation shows less than it claims.
const EVENTS: &[&str] = &[
    "moved lease with several entries",
    "wound",
    "crowd",
    "acquire_all",
    "moved session kept alive",
    "moved transaction kept alive",
    "heartbeat during a freeze",
    "commit by id after a move",
    "commit after a move",
    "unpolled grant cancelled after a move",
    "guard releases a moved lease",
    "guard renews a moved lease",
    "upgrade",
    "call by the token of a moved lease",
    "revocation",
    "delay lifted",
    "lost() resolves",
    "replica restored",
    "split",
    "merge",
    "new epoch during a lapse",
    "move with locks",
    "slow move with locks",
    "move with waiters called off",
    "takeover",
    "crash",
    "range over several units",
    "late lock by id",
    "prepare",
    "rollback after a move",
    "restart",
    "transaction goes on by id",
    "resume",
    "late message",
    "unconfirmed",
    "over",
    "held",
    "delayed",
    "full",
    "queue full",
    "deadlock",
    "too young",
    "aborted",
    "grant to a waiter",
    "wait cancelled",
    "waiter follows its shard",
    "heartbeat in a compared freeze",
    "release in a compared freeze",
    "commit in a compared freeze",
    "move after a compared freeze",
    "waiter outlasts a compared freeze",
    "acquire_all after a wait",
    "acquire_all starts over",
    "acquire_all keeps a key beyond its TTL",
    "acquire_all loses its shard",
    "slot for a waiter",
    "permit in a transaction",
    "cycle through a permit",
    "several wakers panic",
];

/// The same for the subjects with journals. A failover counts as a move.
const JOURNAL_EVENTS: &[&str] = &[
    "lost delta proposed again",
    "delta repeated",
    "damaged delta refused",
    "gap",
    "replay after a snapshot",
    "deposed leader's delta ignored",
    "deposed leader grants in vain",
    "late delta deposes the new leader",
    "lock acknowledged",
    "flush acknowledged",
    "durable prepare",
    "wait for a lost lock",
    "wait on a deposed leader",
    "wait for a stalled log",
    "trial takeover with locks",
    "prepare after a trial",
    "session closed after a trial",
    "transaction told of a loss",
    "holder told of a loss",
    "failover with locks",
    "failover to a replica that lags",
    "leader succeeds itself",
    "crash after a flush",
    "crash without a flush",
    "hand-over",
    "move to another log",
    "move with waiters called off",
    "split",
    "merge",
    "moved lease with several entries",
    "moved session kept alive",
    "moved transaction kept alive",
    "commit by id after a move",
    "commit after a move",
    "rollback after a move",
    "guard releases a moved lease",
    "guard renews a moved lease",
    "waiter follows its shard",
    "range over several units",
    "acquire_all",
    "upgrade",
];

thread_local! {
    /// The last panic of this thread, while it runs a script.
    static FAILURE: RefCell<Option<String>> = const { RefCell::new(None) };
}

fn variable(name: &str) -> Option<u64> {
    Some(
        std::env::var(name)
            .ok()?
            .parse()
            .expect("the variable is a number"),
    )
}

fn script(seed: u64) -> Script {
    // Seeds that are close together would make similar choices.
    let mut rng = fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    Script::from_bytes(&(0..BYTES).map(|_| rng.u8(..)).collect::<Vec<_>>())
}

/// Runs a script on a thread of its own. Returns a panic as its location and message, instead of
/// printing it.
fn check(script: &Script, subject: Subject) -> Result<Notes, String> {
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
    let (script, (sender, receiver)) = (script.clone(), mpsc::channel());
    thread::spawn(move || {
        FAILURE.set(Some(String::new()));
        let result = panic::catch_unwind(|| simulator::run(&script, subject));
        sender.send(result.map_err(|payload| {
            // The hook does not see the panic of a waker.
            let seen = FAILURE.take().filter(|failure| !failure.is_empty());
            seen.or_else(|| payload.downcast_ref::<&str>().map(ToString::to_string))
                .unwrap_or_default()
        }))
    });
    receiver
        .recv_timeout(PATIENCE)
        .unwrap_or_else(|_| Err(HANGS.to_owned()))
}

/// The same step without options.
fn plain(step: Step) -> Step {
    match step {
        Step::Acquire(slot, acquisition) => Step::Acquire(
            slot,
            Acquisition {
                options: Options::default(),
                ..acquisition
            },
        ),
        Step::Lock(slot, begin, target, mode, waits) => Step::Lock(
            slot,
            Begin {
                max_hold: 0,
                ..begin
            },
            target,
            mode,
            waits,
        ),
        _ => step,
    }
}

/// Leaves out steps and options for as long as the script fails at the same location.
fn shrink(mut script: Script, subject: Subject, mut failure: String) -> (Script, String) {
    let mut keeps_failing = |script: &mut Script, steps: Vec<Step>| {
        let shorter = Script { steps, ..*script };
        let same = check(&shorter, subject)
            .err()
            .filter(|new| new.lines().next() == failure.lines().next());
        same.map(|same| (*script, failure) = (shorter, same))
            .is_some()
    };
    for length in [64, 16, 4, 1, 2, 1, 1] {
        let mut at = 0;
        while at < script.steps.len() {
            let mut steps = script.steps.clone();
            steps.drain(at..steps.len().min(at + length));
            if !keeps_failing(&mut script, steps) {
                at += length;
            }
        }
    }
    for at in 0..script.steps.len() {
        let mut steps = script.steps.clone();
        steps[at] = plain(steps[at]);
        keeps_failing(&mut script, steps);
    }
    (script, failure)
}

/// So many failures are shrunk. Of the others, only the seeds are listed.
const REPORTS: usize = 6;

fn report(name: &str, script: Script, subject: Subject, failure: String) -> String {
    if failure == HANGS {
        return format!("{name} fails on {subject:?}: {failure}");
    }
    let (Script { setting, steps }, failure) = shrink(script, subject, failure);
    let lines: Vec<_> = steps.iter().map(|step| format!("    {step:?}")).collect();
    format!(
        "{name} fails on {subject:?}, in {} steps\n{setting:?}\n{}\n{failure}",
        steps.len(),
        lines.join("\n")
    )
}

/// Runs the scripts of each seed. It takes so many percent of the seeds.
fn simulate(percent: u64, events: &[&str], runs: impl Fn(Script) -> Vec<(Script, Subject)>) {
    let count =
        variable("TENURE_TEST_SEEDS").unwrap_or(if cfg!(debug_assertions) { 100 } else { 1_000 });
    let seed = variable("TENURE_TEST_SEED");
    let seeds = seed.map_or(0..(count * percent).div_ceil(100), |seed| seed..seed + 1);
    let (mut notes, mut failed) = (Notes::new(), vec![]);
    for seed in seeds {
        for (script, subject) in runs(script(seed)) {
            let name = format!("seed {seed}");
            match check(&script, subject) {
                Ok(new) => notes.extend(new),
                // For a patch of `tests/teeth`, the first failure is enough.
                Err(failure) if std::env::var_os("TENURE_BROKEN").is_some() => {
                    panic!("{name} fails on {subject:?}: {failure}");
                }
                Err(failure) if failed.len() < REPORTS => {
                    failed.push(report(&name, script, subject, failure));
                }
                Err(_) => failed.push(format!("{name} fails on {subject:?}")),
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    let missing: Vec<_> = events
        .iter()
        .filter(|event| !notes.contains(*event))
        .collect();
    assert!(
        missing.is_empty() || count < 100 || seed.is_some(),
        "never happened: {missing:?}"
    );
}

fn on_subjects(script: &Script, has_journals: bool) -> Vec<(Script, Subject)> {
    let subjects = SUBJECTS.into_iter();
    let subjects = subjects.filter(|subject| subject.has_journals() == has_journals);
    subjects.map(|subject| (script.clone(), subject)).collect()
}

#[test]
fn every_subject_does_what_the_specification_says() {
    simulate(100, EVENTS, |script| on_subjects(&script, false));
}

#[test]
fn journals_keep_what_they_have_acknowledged() {
    simulate(30, JOURNAL_EVENTS, |script| on_subjects(&script, true));
}

/// One run has a trial takeover after each step. In each other run, a leader fails after one of the
/// steps.
#[test]
fn a_leader_may_fail_after_any_step() {
    const STEPS: usize = 24;
    let events = [
        "crash after a flush",
        "crash without a flush",
        "trial takeover with locks",
    ];
    simulate(3, &events, |Script { setting, steps }| {
        let trials = steps.iter().enumerate().flat_map(|(at, &step)| {
            [
                step,
                Step::Log(LogStep::Trial(at % UNITS, at / UNITS % (NODES + 1))),
            ]
        });
        let failures = (0..2 * STEPS).map(|run| {
            let failover = Failover {
                to: run % NODES,
                flushes: run % 2 == 0,
                handing: [Handing::Crash, Handing::Late][run / 2 % 2],
            };
            let (before, after) = steps[..STEPS].split_at(run / 2 + 1);
            [before, &[Step::FailOver(run / 4 % UNITS, failover)], after].concat()
        });
        let scripts = failures.chain([trials.collect()]);
        scripts
            .map(|steps| (Script { setting, steps }, Subject::JournaledFaults))
            .collect()
    });
}
