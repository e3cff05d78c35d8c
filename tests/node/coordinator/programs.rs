//! One holder runs a random program, on a network that delays, loses, duplicates and reorders.
//! Shards split, merge and move, and leaders hand over. No node crashes and no lock expires, so
//! each `Lost`, `Lapsed` or `Unanswered` is false.
//!
//! `TENURE_TEST_SEED` and `TENURE_TEST_SEEDS` choose the seeds, as for the simulator.

use std::collections::BTreeMap;
use std::pin::pin;

use fastrand::Rng;
use tenure::Mode::{Exclusive, Shared};
use tenure::node::{Change, LogReplica};
use tenure::{AcquireError, Mode, Savepoint, Space, Transaction};
use tenure_test_support::lock_modes::{both, covers};
use tenure_test_support::seeds::Notes;
use tenure_test_support::seeds::{self, Case};

use crate::coordinator::timed::Place::{self, Key, Position};
use crate::coordinator::timed::{Millis, QUIET, TTL, Target, Timed};
use crate::coordinator::world::CLIENT;

const NAMES: [&str; 6] = ["b", "d: a key with a long name", "k", "m", "t", "x"];
/// Another transaction has shared locks on these.
const READ: [Place; 4] = [Key("m"), Key("t"), Position("m"), Position("x")];
const EVENTS: &[&str] = &[
    "grant",
    "refusal",
    "cancellation",
    "rollback",
    "unlock",
    "split",
    "merge",
    "move",
    "hand-over",
];

type Name = &'static str;
type Locks = BTreeMap<Place, Mode>;

#[derive(Clone, Copy, Debug)]
enum Operation {
    TryLock(Target, Mode),
    /// It is cancelled after that time.
    Lock(Target, Mode, Millis),
    Savepoint,
    Rollback,
    Unlock(Name),
    Heartbeat,
    Pass(Millis),
    StallLogs(Millis),
    SplitAt(Name),
    Merge {
        log: usize,
    },
    Move {
        log: usize,
        to: usize,
    },
    HandOver {
        log: usize,
        to: usize,
    },
}

impl Target {
    fn places(self) -> Vec<Place> {
        match self {
            Self::One(key) => vec![Key(key)],
            Self::All(keys) => keys.map(Key).to_vec(),
            Self::Range(first, last) => NAMES
                .into_iter()
                .filter(|at| (first..=last).contains(at))
                .map(Position)
                .collect(),
        }
    }

    fn meets_reader(self, mode: Mode) -> bool {
        mode == Exclusive && self.places().iter().any(|place| READ.contains(place))
    }
}

impl Operation {
    fn random(rng: &mut Rng, names: &[Name]) -> Self {
        let names @ [name, other, ..] = [(); 4].map(|()| *rng.choice(names).unwrap());
        let target = match rng.u8(..4) {
            0 => Target::All(names),
            1 => Target::Range(name.min(other), name.max(other)),
            _ => Target::One(name),
        };
        let mode = rng.choice([Shared, Exclusive]).unwrap();
        let time = rng.choice([1, 3, 10, 200]).unwrap();
        let log = rng.usize(..3);
        let to = rng.usize(..3);
        match rng.u8(..30) {
            0..3 => Self::TryLock(target, mode),
            3..9 if !target.meets_reader(mode) => Self::Lock(target, mode, Millis::MAX),
            9..11 => Self::Savepoint,
            11..14 => Self::Rollback,
            14..16 => Self::Unlock(name),
            16 => Self::Heartbeat,
            17 => Self::Pass(time),
            18..20 => Self::SplitAt(name),
            20 => Self::Merge { log },
            21 => Self::Move { log, to },
            23 => Self::StallLogs(time),
            22 => Self::HandOver { log, to },
            _ => Self::Lock(target, mode, time),
        }
    }
}

struct Run<'w> {
    world: &'w Timed,
    space: Space,
    transaction: Transaction<'w>,
    /// Those that the answers have promised.
    locks: Locks,
    savepoints: Vec<(Savepoint, Locks)>,
    changes: Vec<(&'static str, Change)>,
    notes: Notes,
}

impl<'w> Run<'w> {
    /// Without a time, it does not wait.
    fn lock(&mut self, target: Target, mode: Mode, time: Option<Millis>) {
        let waits = time.is_some();
        let request = target.lock(&mut self.transaction, &self.space, mode, waits);
        let event = match self
            .world
            .run_for(time.unwrap_or(Millis::MAX), pin!(request))
        {
            None => "cancellation",
            Some(Ok(())) if !target.meets_reader(mode) => {
                for place in target.places() {
                    let held = self.locks.entry(place).or_insert(mode);
                    *held = both(*held, mode);
                }
                "grant"
            }
            Some(Err(AcquireError::Held { .. })) if !waits && target.meets_reader(mode) => {
                "refusal"
            }
            Some(answer) => panic!("{answer:?} for {target:?}, {mode:?}"),
        };
        self.notes.insert(event);
    }

    fn leader(&self, log: usize) -> Option<&'w LogReplica> {
        self.world.logs[log]
            .iter()
            .find(|replica| replica.is_leader())
    }

    /// Waits for the changes of shards. A hand-over may lose the new locks of an arriving one.
    fn finish_changes(&mut self) {
        for (event, change) in self.changes.drain(..) {
            if self.world.run(change).is_ok() {
                self.notes.insert(event);
            }
        }
    }

    /// `None` if the operation does not apply.
    fn take(&mut self, operation: Operation) -> Option<()> {
        let world = self.world;
        match operation {
            Operation::TryLock(target, mode) => self.lock(target, mode, None),
            Operation::Lock(target, mode, time) => self.lock(target, mode, Some(time)),
            Operation::Savepoint => self
                .savepoints
                .push((self.transaction.savepoint(), self.locks.clone())),
            Operation::Rollback => {
                let (savepoint, locks) = self.savepoints.pop()?;
                self.transaction.rollback_to(savepoint);
                self.locks = locks;
                self.notes.insert("rollback");
            }
            Operation::Unlock(key) => {
                let was_held = self.locks.remove(&Key(key)).is_some();
                assert_eq!(world.run(self.transaction.unlock_async(key)), Ok(was_held));
                for (_, locks) in &mut self.savepoints {
                    locks.remove(&Key(key));
                }
                self.notes.extend(was_held.then_some("unlock"));
            }
            Operation::Heartbeat => _ = world.run(self.transaction.keep_alive_async()).unwrap(),
            Operation::StallLogs(time) => world.stall_logs(time),
            Operation::Pass(time) => world.pass(time),
            Operation::SplitAt(key) => {
                let split = (0..3)
                    .filter_map(|log| self.leader(log))
                    .find_map(|leader| {
                        let (left, right) = leader
                            .shards()
                            .iter()
                            .find_map(|shard| shard.split_at_key(key))?;
                        Some(leader.split(left, right))
                    })?;
                self.changes.push(("split", split));
            }
            Operation::Merge { log } => {
                let leader = self.leader(log)?;
                let shards = leader.shards();
                let pair = shards
                    .windows(2)
                    .find(|pair| pair[0].join(&pair[1]).is_some())?;
                self.changes
                    .push(("merge", leader.merge(&pair[0], &pair[1])));
            }
            Operation::Move { log, to } => {
                let leader = self.leader(log).filter(|_| log != to)?;
                self.changes
                    .push(("move", leader.move_to(leader.shards().pop()?, to as u64)));
            }
            Operation::HandOver { log, to } => {
                self.finish_changes();
                let leader = self.leader(log)?;
                world.run(leader.hand_over()).unwrap();
                leader.deposed();
                let next = &world.logs[log][to];
                next.elected(to as u64);
                self.changes.push(("hand-over", next.ready()));
            }
        }
        Some(())
    }

    /// The places whose locks are stronger than promised. It panics if one is weaker (I1).
    fn surplus(&self) -> Vec<Place> {
        let mut places = [NAMES.map(Key), NAMES.map(Position)].concat();
        places.retain(|&place| {
            let promised = self.locks.get(&place).copied();
            let found = self.world.mode_at(place);
            let is_kept =
                promised.is_none_or(|mode| found.is_some_and(|found| covers(found, mode)));
            assert!(is_kept, "{place:?} is {found:?}, not {promised:?}");
            found != promised
        });
        places
    }
}

/// Gives the background time to retry its messages, until the condition holds.
fn eventually(world: &Timed, holds: impl Fn() -> bool) -> bool {
    (0..10).any(|attempt| {
        world.pass(attempt * QUIET / 5);
        world.settle();
        holds()
    })
}

#[derive(Clone)]
struct Program {
    seed: u64,
    operations: Vec<Operation>,
}

impl Program {
    fn coordinator(&self) -> usize {
        [CLIENT, CLIENT, 0][self.seed as usize % 3]
    }
}

impl Case for Program {
    type Operation = Operation;

    fn run(&self) -> Notes {
        let world = &Timed::new();
        let reader = world.reader(&READ);
        let mut rng = Rng::with_seed(self.seed);
        world.set_delays(move |_| {
            let copies = rng.choice([0, 1, 1, 1, 1, 1, 1, 1, 2, 2]).unwrap();
            (0..copies)
                .map(|_| rng.choice([1, 1, 1, 1, 2, 3, 5, 10, 25, 150]).unwrap())
                .collect()
        });
        let node = &world.nodes[self.coordinator()];
        let mut run = Run {
            world,
            space: node.space("names"),
            transaction: node.transaction(1, TTL),
            locks: Locks::new(),
            savepoints: vec![],
            changes: vec![],
            notes: Notes::new(),
        };
        run.take(Operation::Savepoint);
        for &operation in &self.operations {
            run.take(operation);
        }
        if !self.seed.is_multiple_of(4) {
            world.run(run.transaction.prepare_async()).unwrap();
        }
        drop(reader);
        // In the other runs, the commit races with the last operations.
        if !self.seed.is_multiple_of(2) {
            run.finish_changes();
            assert!(
                eventually(world, || run.surplus().is_empty()),
                "{:?} stay locked",
                run.surplus()
            );
        }
        world.run(run.transaction.commit_async()).unwrap();
        assert!(
            eventually(world, || world.locks() == 0),
            "a lock has leaked"
        );
        run.notes
    }

    fn describe(&self) -> String {
        format!("node {}", self.coordinator())
    }

    fn operations(&mut self) -> &mut Vec<Operation> {
        &mut self.operations
    }
}

#[test]
fn without_a_crash_no_program_is_told_of_a_loss() {
    seeds::simulate(100, EVENTS, |seed| {
        let mut rng = Rng::with_seed(seed).fork();
        // With few names, the calls for one lock meet often.
        let mut names = NAMES;
        rng.shuffle(&mut names);
        let names = &names[..rng.choice([1, 2, 3, 6]).unwrap()];
        let mut operations = vec![];
        for _ in 0..rng.choice([5, 15, 40]).unwrap() {
            match Operation::random(&mut rng, names) {
                lock @ (Operation::Lock(target, ..) | Operation::TryLock(target, _))
                    if rng.bool() =>
                {
                    operations.extend([Operation::Savepoint, lock, Operation::Rollback]);
                    if rng.bool() {
                        operations.push(Operation::Lock(target, Exclusive, 200));
                    }
                }
                operation => operations.push(operation),
            }
        }
        vec![Program { seed, operations }]
    });
}
