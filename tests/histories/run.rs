//! Runs of real managers, their histories by key, and what is in these.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Clock, CoarseClock, LockManager, ManualClock, SystemClock};
use tenure_test_support::effort::{is_sample, sample};

use crate::check::Spec;
use crate::history::{Answer, Ask, Op};
use crate::process::{Choice, Menu, Pace, Process, Shared};
use crate::spec::was_cut_short;

const MILLI: u64 = 1_000_000;

/// Which clock the manager reads, and which thread turns the wheel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Time {
    /// The default clock and its thread, with the manager's.
    Coarse,
    /// Exact readings and short ticks, with the manager's thread.
    System,
    /// A clock that another thread moves on while operations are under way, and the wheel after it.
    Manual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum As {
    Threads,
    Tasks,
}

const PROCESSES: usize = 4;

/// Rounds of one manager, each on keys of its own.
fn rounds() -> u64 {
    sample(10)
}

const OVERLAPS: (Kind, u64) = (Kind::Overlaps, 100);

/// One workload in one setting.
#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) spec: Spec,
    pub(crate) menu: Menu,
    pub(crate) time: Time,
    pub(crate) processes: As,
    /// Leases of other keys come and go meanwhile, so that the table grows and shrinks.
    pub(crate) resizes: bool,
    /// There must be so many of these for each history that was asked for, in the hundred. Every
    /// workload also wants [`OVERLAPS`].
    pub(crate) wants: &'static [(Kind, u64)],
}

/// What makes a history worth checking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Granted,
    Refused,
    Waited,
    GaveUp,
    Expired,
    Renewed,
    /// A look-up, renewal or release was told that the lease is over.
    FoundOver,
    Revoked,
    EnteredAgain,
    Upgraded,
    Downgraded,
    Deadlocks,
    KeptAlive,
    SessionsOver,
    Lost,
    /// An operation was told that the key is delayed.
    Delayed,
    /// An operation listed all holders of a key, and there was at least one.
    AllSeen,
    /// Operations of different processes on the same key at the same time.
    Overlaps,
}

#[derive(Debug, Default)]
struct Counts {
    histories: u64,
    operations: u64,
    longest: usize,
    /// Of these it is not known whether they are linearizable.
    undecided: u64,
    of: BTreeMap<Kind, u64>,
}

impl Counts {
    fn add(&mut self, kind: Kind, count: u64) {
        *self.of.entry(kind).or_default() += count;
    }

    fn add_history(&mut self, ops: &[Op]) {
        self.histories += 1;
        self.operations += ops.len() as u64;
        self.longest = self.longest.max(ops.len());
        let mut tokens: Vec<u64> = vec![];
        for (at, op) in ops.iter().enumerate() {
            let kind = match (&op.ask, &op.answer) {
                (Ask::Upgrade(_), Answer::Granted { .. }) => Kind::Upgraded,
                (_, Answer::Granted { token, .. }) if tokens.contains(token) => Kind::EnteredAgain,
                (_, Answer::Granted { token, .. }) => {
                    tokens.push(*token);
                    Kind::Granted
                }
                (_, Answer::Held(_)) => Kind::Refused,
                (_, Answer::Delayed { .. }) => Kind::Delayed,
                (_, Answer::Everyone(_)) if op.is_told_of_delay() => Kind::Delayed,
                (_, Answer::Everyone(all)) if !all.holders.is_empty() => Kind::AllSeen,
                (_, Answer::Deadlock) => Kind::Deadlocks,
                (_, Answer::Lost) => Kind::Lost,
                (Ask::KeepAlive { .. }, Answer::Renewed(_)) => Kind::KeptAlive,
                (Ask::Renew { .. }, Answer::Renewed(_)) => Kind::Renewed,
                (Ask::KeepAlive { .. } | Ask::Close { .. }, Answer::Over)
                | (_, Answer::SessionOver) => Kind::SessionsOver,
                (Ask::Revoke, Answer::Found(_)) => Kind::Revoked,
                (Ask::Downgrade(_), Answer::Done) => Kind::Downgraded,
                (Ask::Revoke | Ask::Holder, Answer::Over) => continue,
                (_, Answer::Over | Answer::Lapsed) => Kind::FoundOver,
                _ => continue,
            };
            self.add(kind, 1);
            let later = ops[at + 1..]
                .iter()
                .filter(|other| other.process != op.process);
            let met = later.take_while(|other| other.call < op.ret).count();
            self.add(Kind::Overlaps, met as u64);
        }
    }

    fn has(&self, wants: &[(Kind, u64)], histories: u64) -> bool {
        let of = |kind| self.of.get(kind).copied().unwrap_or(0);
        let mut wants = wants.iter();
        wants.all(|(kind, each)| of(kind) >= (histories * each).div_ceil(100))
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, processes, time) = (self.name, self.processes, self.time);
        write!(f, "{name}, {processes:?}, {time:?} clock")
    }
}

impl Workload {
    fn pace(&self) -> Pace {
        // The real time of a test on the manual clock is short: that is moved on all the time.
        let (unit, rest) = match self.time {
            Time::Coarse => (MILLI, MILLI),
            Time::System => (MILLI / 5, MILLI / 5),
            Time::Manual => (MILLI, MILLI / 20),
        };
        let timeout = match self.processes {
            As::Threads => (0, 2 * rest),
            As::Tasks => (0, 2 * MILLI),
        };
        Pace {
            ttl: (unit / 4, 4 * unit),
            timeout,
            rest: (rest / 4, 2 * rest),
            delay: (1, 3 * unit),
        }
    }

    /// Runs and checks so many histories, and more until there was enough of all that it wants.
    pub(crate) fn check(&self, histories: u64, seed: u64) {
        let began = Instant::now();
        let mut counts = Counts::default();
        let (mut checking, mut runs) = (Duration::ZERO, 0);
        let upgrading = self.upgrading();
        let wants = if is_sample() {
            vec![OVERLAPS]
        } else {
            [self.wants, &[OVERLAPS]].concat()
        };
        while counts.histories < histories
            || !counts.has(&wants, histories)
            // That happens by chance among the few histories of a sample.
            || is_sample() && counts.undecided * 2 > counts.histories
        {
            assert!(
                began.elapsed() < Duration::from_secs(120 + 5 * histories),
                "{self}: there is not enough of {wants:?} in {counts:?}"
            );
            // With the usual menu, a deadlock may take a thousand histories.
            let mut others = wants.iter().filter(|want| want.0 != Kind::Deadlocks);
            let lacks_only_deadlocks =
                counts.histories >= histories && others.all(|want| counts.has(&[*want], histories));
            let workload = if lacks_only_deadlocks {
                &upgrading
            } else {
                self
            };
            let by_key = workload.run(seed.wrapping_add(runs), &mut counts);
            runs += 1;
            let since = Instant::now();
            for ops in by_key.values() {
                counts.add_history(ops);
                let fault = self.spec.fault(ops);
                counts.undecided += u64::from(fault.is_none() && was_cut_short());
                if let Some(fault) = fault {
                    panic!("{self}: {fault}");
                }
            }
            checking += since.elapsed();
        }
        assert!(
            counts.undecided * 2 <= counts.histories,
            "{self}: too many histories take too long to check: {counts:?}"
        );
        let (spec, took) = (self.spec, began.elapsed());
        println!("{self}, {spec:?}, in {took:.1?} ({checking:.1?} of checking): {counts:?}");
    }

    /// The same workload, but its holders mostly upgrade their leases of one key.
    fn upgrading(&self) -> Self {
        let mut workload = self.clone();
        workload.menu.keys = 1;
        workload.menu.choices = &[
            (45, Choice::Try),
            (45, Choice::Upgrade),
            (10, Choice::Release),
        ];
        workload
    }

    /// Those of one run, by key.
    pub(crate) fn histories(&self, seed: u64) -> BTreeMap<u64, Vec<Op>> {
        self.run(seed, &mut Counts::default())
    }

    /// One manager, and some rounds on it.
    fn run(&self, seed: u64, counts: &mut Counts) -> BTreeMap<u64, Vec<Op>> {
        let manual = ManualClock::new();
        let builder = LockManager::builder();
        let (clock, builder): (Box<dyn Clock>, _) = match self.time {
            Time::Coarse => {
                let clock = CoarseClock::shared();
                (Box::new(clock.clone()), builder.clock(clock))
            }
            Time::System => {
                let tick = Duration::from_micros(100);
                let clock = SystemClock::new();
                (Box::new(clock.clone()), builder.clock(clock).tick(tick))
            }
            Time::Manual => {
                let clock = manual.clone();
                (Box::new(clock.clone()), builder.clock(clock).driver(false))
            }
        };
        let manager = builder.build().expect("these options are in order");
        let board = (0..self.menu.keys).map(|_| AtomicU64::new(0));
        let shared = Shared {
            manager: manager.clone(),
            clock,
            point: AtomicU64::new(1),
            board: board.collect(),
            pace: self.pace(),
            menu: self.menu.clone(),
            seed,
        };
        let over = AtomicBool::new(false);
        let ops = thread::scope(|scope| {
            if self.time == Time::Manual {
                scope.spawn(|| turn(&manager, &manual, seed, &over));
            }
            if self.resizes {
                scope.spawn(|| resize(&manager, &over));
            }
            let ops = match self.processes {
                As::Threads => on_threads(&shared),
                As::Tasks => as_tasks(shared),
            };
            over.store(true, Ordering::Release);
            ops
        });
        let stats = manager.stats();
        counts.add(Kind::Expired, stats.expired);
        counts.add(Kind::Waited, stats.waited);
        counts.add(Kind::GaveUp, stats.gave_up);
        let mut by_key: BTreeMap<u64, Vec<Op>> = BTreeMap::new();
        for op in ops {
            by_key.entry(op.key).or_default().push(op);
        }
        for ops in by_key.values_mut() {
            ops.sort_by_key(|op| op.call);
        }
        by_key
    }
}

fn on_threads(shared: &Shared) -> Vec<Op> {
    let together = Barrier::new(PROCESSES);
    thread::scope(|scope| {
        let processes: Vec<_> = (0..PROCESSES)
            .map(|number| {
                let together = &together;
                scope.spawn(move || {
                    let mut process = Process::new(number, shared);
                    let mut panicked = None;
                    for round in 0..rounds() {
                        if together.wait().is_leader() {
                            shared.clear_board();
                        }
                        together.wait();
                        // One that has panicked still comes to the barrier, so that the others
                        // don't wait for ever.
                        if panicked.is_none() {
                            let run = AssertUnwindSafe(|| process.round_on_thread(round));
                            panicked = catch_unwind(run).err();
                        }
                    }
                    if let Some(panicked) = panicked {
                        resume_unwind(panicked);
                    }
                    process.into_ops()
                })
            })
            .collect();
        let all = processes
            .into_iter()
            .map(|thread| thread.join().expect("no panic"));
        all.flatten().collect()
    })
}

fn as_tasks(shared: Shared) -> Vec<Op> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_time()
        .build()
        .expect("a runtime");
    let shared = Arc::new(shared);
    let together = Arc::new(tokio::sync::Barrier::new(PROCESSES));
    runtime.block_on(async {
        let mut tasks = vec![];
        for number in 0..PROCESSES {
            let (shared, together) = (Arc::clone(&shared), Arc::clone(&together));
            tasks.push(tokio::spawn(async move {
                let mut process = Process::new(number, &shared);
                for round in 0..rounds() {
                    if together.wait().await.is_leader() {
                        shared.clear_board();
                    }
                    together.wait().await;
                    process.round_as_task(round).await;
                }
                process.into_ops()
            }));
        }
        let mut all = vec![];
        for task in tasks {
            all.extend(task.await.expect("no panic"));
        }
        all
    })
}

/// Moves the clock on, by no tick, a part of one, or several, and the wheel after it, if not
/// always.
fn turn(manager: &LockManager, clock: &ManualClock, seed: u64, over: &AtomicBool) {
    let mut rng = fastrand::Rng::with_seed(!seed);
    while !over.load(Ordering::Acquire) {
        clock.advance(Duration::from_nanos(rng.u64(0..2 * MILLI)));
        if rng.u8(0..4) == 0 {
            manager.advance();
        }
        thread::sleep(Duration::from_micros(rng.u64(1..60)));
    }
}

/// Has the table grow and shrink.
fn resize(manager: &LockManager, over: &AtomicBool) {
    while !over.load(Ordering::Acquire) {
        let ttl = Duration::from_secs(3_600);
        let leases: Vec<_> = (0..3_000_u64)
            .map(|key| manager.try_acquire((1 << 40) + key, 99, ttl))
            .collect();
        drop(leases);
        manager.advance();
        thread::sleep(Duration::from_millis(1));
    }
}
