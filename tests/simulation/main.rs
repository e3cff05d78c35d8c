//! Seeded scripts that mix all features, on a manager, a replica and clusters of nodes; see `simulator/mod.rs`.
//!
//! A failure prints its seed, and the shortest script that it has found with the same fault. `TENURE_TEST_SEED=17` runs
//! that seed alone, and `TENURE_TEST_SEEDS=10000` sets the number of seeds.

mod simulator;

use std::cell::RefCell;
use std::sync::{Once, mpsc};
use std::time::Duration;
use std::{panic, thread};

use self::simulator::script::{Acquisition, Begin, Options, Script, Step};
use self::simulator::{Notes, SUBJECTS, Subject};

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
    "place for a waiter",
    "permit in a transaction",
    "cycle through a permit",
    "several wakers panic",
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

/// Runs a script on a thread of its own. Returns a panic as its place and message, instead of printing it.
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

/// Leaves out steps and options for as long as the script fails at the same place.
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

fn report(seed: u64, subject: Subject, failure: String) -> String {
    if failure == HANGS {
        return format!("seed {seed} fails on {subject:?}: {failure}");
    }
    let (Script { setting, steps }, failure) = shrink(script(seed), subject, failure);
    let lines: Vec<_> = steps.iter().map(|step| format!("    {step:?}")).collect();
    format!(
        "seed {seed} fails on {subject:?}, in {} steps\n{setting:?}\n{}\n{failure}",
        steps.len(),
        lines.join("\n")
    )
}

#[test]
fn every_subject_does_what_the_specification_says() {
    let count =
        variable("TENURE_TEST_SEEDS").unwrap_or(if cfg!(debug_assertions) { 100 } else { 1_000 });
    let seeds = variable("TENURE_TEST_SEED").map_or(0..count, |seed| seed..seed + 1);
    let (mut notes, mut failed) = (Notes::new(), vec![]);
    for (seed, subject) in seeds
        .clone()
        .flat_map(|seed| SUBJECTS.map(|subject| (seed, subject)))
    {
        match check(&script(seed), subject) {
            Ok(new) => notes.extend(new),
            Err(failure) if failed.len() < REPORTS => failed.push(report(seed, subject, failure)),
            Err(_) => failed.push(format!("seed {seed} fails on {subject:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    let missing: Vec<_> = EVENTS
        .iter()
        .filter(|event| !notes.contains(*event))
        .collect();
    assert!(
        missing.is_empty() || seeds.count() < 100,
        "never happened: {missing:?}"
    );
}
