//! Seeded scripts that mix all features, on a manager, a replica and clusters of nodes; see
//! `src/lib.rs`.
//!
//! `support/src/seeds.rs` says how to choose the seeds. The comparisons of journals with
//! the specification take a part of them.

use tenure::Mode;
use tenure::node::Routing;
use tenure_simulator::layout::{NODES, Target, UNITS};
use tenure_simulator::remote::Arbiter;
use tenure_simulator::script::{
    Begin, Change, Failover, GroupCall, Handing, LogOperation, Operation, Script,
};
use tenure_simulator::{self as simulator, Notes, SUBJECTS, Subject, cases};
use tenure_test_support::seeds;

/// The bytes of a script, which make some 200 operations.
const BYTES: usize = 1200;

/// Each of these has to happen, or the simulation shows less than it claims.
const EVENTS: &[&str] = &[
    "moved lease with several entries",
    "wound",
    "crowd",
    "acquire_all",
    "session told of a move",
    "set told of a move",
    "transaction told of a move",
    "heartbeat during a freeze",
    "commit after a move",
    "unpolled grant cancelled after a move",
    "moved lease outlives its guard",
    "guard says that its shard has left",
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
    "range over several shards",
    "prepare",
    "rollback after a move",
    "restart",
    "transaction detached",
    "resume",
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
    "late delta overtakes the claim",
    "lock acknowledged",
    "flush acknowledged",
    "durable prepare",
    "wait for a lost lock",
    "wait on a deposed leader",
    "wait for a stalled log",
    "trial takeover with locks",
    "prepare after a trial",
    "release by token after a trial",
    "transaction told of a loss",
    "holder told of a loss",
    "failover with locks",
    "failover to a replica that lags",
    "leader succeeds itself",
    "crash after a flush",
    "crash without a flush",
    "hand-over",
    "hand-over taken back",
    "failover of several shards",
    "successor replays its log",
    "call by the token of a moved lease",
    "resume",
    "move to another log",
    "move with waiters called off",
    "split",
    "merge",
    "moved lease with several entries",
    "session told of a move",
    "transaction told of a move",
    "commit after a move",
    "rollback after a move",
    "moved lease outlives its guard",
    "guard says that its shard has left",
    "waiter follows its shard",
    "range over several units",
    "acquire_all",
    "upgrade",
];

/// Runs the scripts of each seed. It takes so many percent of the seeds.
fn simulate(percent: u64, events: &[&str], runs: impl Fn(Script) -> Vec<(Script, Subject)>) {
    seeds::simulate(percent, events, |seed| {
        let runs = runs(Script::from_bytes(&seeds::bytes(seed, BYTES))).into_iter();
        runs.map(|(script, subject)| cases::Local(script, subject))
            .collect()
    });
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

/// In a long script, a later change of a key makes up for one that the journal has missed.
#[test]
fn short_scripts_leave_nothing_in_a_journal() {
    const OPERATIONS: usize = 10;
    simulate(
        10,
        &["failover with locks"],
        |Script {
             setting,
             operations,
         }| {
            let parts = operations.chunks(OPERATIONS).map(<[Operation]>::to_vec);
            parts
                .flat_map(|operations| {
                    on_subjects(
                        &Script {
                            setting,
                            operations,
                        },
                        true,
                    )
                })
                .collect()
        },
    );
}

/// Runs the operations of a transaction that renews itself, after it has locked the target.
fn run_transaction(subject: Subject, target: Target, operations: &[Operation]) -> Notes {
    let mut script = Script::from_bytes(&[]);
    script.setting.routing = Routing::Ranges;
    let begin = Begin {
        ttl: 12,
        age: 0,
        max_hold: 40,
    };
    let lock = Operation::Lock(0, begin, target, Mode::Exclusive, false);
    script.operations = [&[lock], operations].concat();
    simulator::run(&script, subject)
}

/// The shards of a range meet on one node after one of them has lost its piece.
#[test]
fn the_rest_of_a_range_that_is_lost_in_part_ends() {
    let move_to = |unit, to| Operation::Shard(unit, Change::Move { to, stages: 4 });
    for meeting in [move_to(0, 1), move_to(1, 0)] {
        let operations = [
            Operation::Shard(1, Change::Split),
            move_to(1, 1),
            Operation::Shard(1, Change::Crash),
            meeting,
            Operation::Pass(20),
            Operation::Group(0, GroupCall::KeepAlive),
        ];
        let notes = run_transaction(Subject::Faults, Target::Range(0, 3), &operations);
        assert!(notes.contains("move with locks") && notes.contains("crash"));
    }
}

/// A guard releases a lock that has moved without its transaction, before any cut.
#[test]
fn the_release_of_an_adopted_lock_is_logged() {
    let failover = Failover {
        to: 1,
        flushes: true,
        handing: Handing::Close,
    };
    let operations = [
        Operation::FailOver(0, failover),
        Operation::Group(0, GroupCall::Resume),
        Operation::Group(0, GroupCall::Finish),
        Operation::Log(LogOperation::Rest(0)),
        Operation::Log(LogOperation::Trial(0, 2)),
    ];
    for target in [Target::Key(0), Target::Range(0, 3)] {
        let notes = run_transaction(Subject::JournaledFaults, target, &operations);
        assert!(notes.contains("resume"));
    }
}

/// One run has a trial takeover after each operation. In each other run, a leader fails after one
/// of the operations.
#[test]
fn a_leader_may_fail_after_any_operation() {
    const OPERATIONS: usize = 24;
    let events = [
        "crash after a flush",
        "crash without a flush",
        "trial takeover with locks",
    ];
    simulate(
        3,
        &events,
        |Script {
             setting,
             operations,
         }| {
            let trials = operations.iter().enumerate().flat_map(|(at, &operation)| {
                [
                    operation,
                    Operation::Log(LogOperation::Trial(at % UNITS, at / UNITS % (NODES + 1))),
                ]
            });
            let failures = (0..2 * OPERATIONS).map(|run| {
                let failover = Failover {
                    to: run % NODES,
                    flushes: run % 2 == 0,
                    handing: [Handing::Crash, Handing::Late][run / 2 % 2],
                };
                let (before, after) = operations[..OPERATIONS].split_at(run / 2 + 1);
                [
                    before,
                    &[Operation::FailOver(run / 4 % UNITS, failover)],
                    after,
                ]
                .concat()
            });
            let scripts = failures.chain([trials.collect()]);
            scripts
                .map(|operations| {
                    (
                        Script {
                            setting,
                            operations,
                        },
                        Subject::JournaledFaults,
                    )
                })
                .collect()
        },
    );
}

#[test]
fn remote_callers_are_told_the_truth() {
    cases::simulate_remote_callers::<Arbiter>();
}

#[test]
fn remote_tenants_keep_their_permits_limits_and_values() {
    cases::simulate_quotas::<Arbiter>();
}

#[test]
fn a_seed_of_remote_callers_replays() {
    cases::assert_seeds_replay::<Arbiter>();
}
