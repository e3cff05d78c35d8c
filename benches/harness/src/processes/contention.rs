//! Commits a second and their latency, by the number of clients.
//!
//! A client is a task that begins a transaction when its last one has committed. Each turn has new
//! processes, so that no turn inherits the waiters of another.
//!
//! A transaction locks its keys one by one, restarts after a `Deadlock`, prepares and commits. A
//! *transfer* locks two of 30 accounts in a random order, and then sleeps for 1 ms, which Tokio's
//! timer rounds up. The locks of TPC-C are those of [`crate::tpcc`], with 4 warehouses.
//!
//! Figures are medians of three interleaved rounds. Each turn first warms up for a fifth of its
//! length. A latency includes the restarts. An unfinished transaction counts with its time so far,
//! so no p99 can exceed the length of the turn with its warm-up.
//!
//! | column | meaning |
//! |---|---|
//! | `lowest`, `highest` | the commits a second of the worst round, and of the best |
//! | `over one` | the rate over that of one server in the same round |

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::index;
use tenure::{AcquireError, LockManager, Mode, Transaction};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::cluster::Cluster;
use super::{Result, TTL, runtime};
use crate::attempt::{Attempt, Step};
use crate::plan::{Plan, fail};
use crate::plot::curves::Panel;
use crate::table::{Table, Target};
use crate::tpcc::script::{Script, TERMINALS, Tape};
use crate::turns::{Kind, Metrics, Track, Trial, quantile, take_turns};

const COMMITS: &str = "commits/s";
const P99: &str = "p99, ms";
const RESTARTS: &str = "restarts/s";
const COLUMNS: [&str; 6] = [COMMITS, "lowest", "highest", P99, RESTARTS, "over one"];

const CLIENTS: [usize; 5] = [1, 4, 16, 32, TERMINALS];
const ACCOUNTS: usize = 30;

/// Where the locks are.
struct Setup {
    name: &'static str,
    /// Without servers, the clients call a manager in their own process.
    servers: u32,
}

/// The others are compared with the first.
const SETUPS: &[Setup] = &[
    Setup {
        name: "one server",
        servers: 1,
    },
    Setup {
        name: "three servers",
        servers: 3,
    },
    Setup {
        name: "a manager",
        servers: 0,
    },
];

struct Workload {
    name: &'static str,
    script: Script,
    /// A transaction sleeps that long once it has all its locks.
    work: Duration,
    setups: &'static [Setup],
}

/// Prints a table for each workload, from turns of that length. Returns their curves.
pub fn run(plan: &Plan, length: Duration) -> Vec<Panel> {
    let workloads = [
        Workload {
            name: "transfers",
            script: transfers(),
            work: Duration::from_millis(1),
            setups: SETUPS,
        },
        Workload {
            name: "TPC-C locks",
            script: Script::new(4, plan.size(128, 4)),
            work: Duration::ZERO,
            // `tpcc` measures a manager.
            setups: &SETUPS[..2],
        },
    ];
    let length = plan.size(length, Duration::from_millis(50));
    let mut panels = vec![];
    for workload in &workloads {
        let mut table = Table::new(plan, workload.name, &COLUMNS);
        let mut points = vec![];
        for clients in CLIENTS {
            let row = format!("clients={clients}");
            if !table.wants(&row) {
                continue;
            }
            let trials = workload.setups.iter().map(|setup| {
                Trial::new(setup.name, Kind::Tenure, move |_| {
                    turn(workload, setup, clients, length)
                        .unwrap_or_else(|error| fail(format!("{}: {error}", setup.name)))
                })
            });
            let tracks = take_turns(trials, plan.rounds(3));
            print(&mut table, &row, &tracks);
            points.push((clients, tracks));
        }
        if !points.is_empty() {
            panels.extend([COMMITS, P99].map(|metric| Panel {
                title: workload.name,
                metric,
                is_logarithmic: metric == P99,
                points: points.clone(),
            }));
        }
    }
    panels
}

/// Each transfer locks two accounts, in a random order.
fn transfers() -> Script {
    let mut rng = SmallRng::seed_from_u64(1);
    let lock = |account| {
        let mut step = Step::new(&format!("account/{account}"), Mode::Exclusive);
        step.counter = Some(account as u32);
        step.yields = true;
        step
    };
    let mut transfer = |_| {
        index::sample(&mut rng, ACCOUNTS, 2)
            .iter()
            .map(lock)
            .collect()
    };
    let tape = |_| (0..1_024).map(&mut transfer).collect();
    Script {
        tapes: (0..TERMINALS).map(tape).collect(),
        counters: ACCOUNTS,
    }
}

fn print(table: &mut Table<'_>, row: &str, tracks: &[Track]) {
    for track in tracks {
        let rates = track.values(COMMITS);
        let figures = [
            track.median(COMMITS),
            quantile(&rates, 0.0),
            quantile(&rates, 1.0),
            track.median(P99),
            track.median(RESTARTS),
            track.ratio(&tracks[0], COMMITS),
        ];
        table.print(&format!("{row}, {}", track.name), &figures, Target::None);
    }
}

fn turn(workload: &Workload, setup: &Setup, clients: usize, length: Duration) -> Result<Metrics> {
    let measure = |locks| runtime()?.block_on(measure(locks, workload, clients, length));
    if setup.servers == 0 {
        return measure(LockManager::new());
    }
    let cluster = Cluster::start(setup.servers, Duration::ZERO)?;
    let metrics = measure(LockManager::clone(&cluster.client));
    cluster.finish()?;
    metrics
}

async fn measure(
    locks: LockManager,
    workload: &Workload,
    clients: usize,
    length: Duration,
) -> Result<Metrics> {
    let script = &workload.script;
    let start = Instant::now() + length / 5;
    let turn = Arc::new(Turn {
        locks,
        counters: (0..script.counters).map(|_| AtomicU32::new(0)).collect(),
        work: workload.work,
        start,
        end: start + length,
    });
    let mut tasks = JoinSet::new();
    for (owner, tape) in (1..).zip(&script.tapes[..clients]) {
        tasks.spawn(Arc::clone(&turn).client(owner, Arc::clone(tape)));
    }
    let mut total = Tally::default();
    for tally in tasks.join_all().await {
        let tally = tally?;
        total.commits += tally.commits;
        total.restarts += tally.restarts;
        total.millis.extend(tally.millis);
    }
    Ok(vec![
        (COMMITS, total.commits as f64 / length.as_secs_f64()),
        (P99, quantile(&total.millis, 0.99)),
        (RESTARTS, total.restarts as f64 / length.as_secs_f64()),
    ])
}

/// The state that the clients share.
struct Turn {
    locks: LockManager,
    counters: Box<[AtomicU32]>,
    work: Duration,
    /// The end of the warm-up.
    start: Instant,
    end: Instant,
}

#[derive(Default)]
struct Tally {
    commits: u64,
    restarts: u64,
    /// The latencies. A transaction that the end of the turn cuts off counts with its time so far.
    /// Otherwise those that are stuck would improve the p99.
    millis: Vec<f64>,
}

impl Turn {
    async fn client(self: Arc<Self>, owner: u64, tape: Tape) -> Result<Tally> {
        let mut tally = Tally::default();
        for steps in tape.iter().cycle() {
            let begun = Instant::now();
            if let Ok(result) = timeout_at(self.end, self.transact(owner, steps, &mut tally)).await
            {
                result?;
            }
            let now = Instant::now();
            if now < self.start {
                continue;
            }
            tally.millis.push((now - begun).as_secs_f64() * 1e3);
            if now >= self.end {
                break;
            }
            tally.commits += 1;
        }
        Ok(tally)
    }

    /// The loop of the manual: lock, restart if need be, prepare, write, commit.
    async fn transact(&self, owner: u64, steps: &[Step], tally: &mut Tally) -> Result<()> {
        let mut transaction = self.locks.transaction(owner, TTL);
        let mut attempt = Attempt::new(&self.counters, false);
        attempt.begin(steps);
        while let Err(error) = lock_each(&mut transaction, &mut attempt).await {
            if !error.needs_restart() {
                return Err(error.into());
            }
            transaction.restart();
            attempt.begin(steps);
            tally.restarts += u64::from(Instant::now() >= self.start);
        }
        if !self.work.is_zero() {
            sleep(self.work).await;
        }
        transaction.prepare_async().await?;
        attempt.commit();
        if attempt.saw_writer {
            return Err("a row has changed while a transaction held its lock".into());
        }
        Ok(transaction.commit_async().await?)
    }
}

async fn lock_each(
    transaction: &mut Transaction<'_>,
    attempt: &mut Attempt<'_>,
) -> Result<(), AcquireError> {
    for step in attempt.steps() {
        transaction.lock(step.key(), step.mode()).await?;
        attempt.work(step).await;
    }
    Ok(())
}
