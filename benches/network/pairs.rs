//! Tasks that lock a key and free it, again and again. `contenders.rs` has the kinds of pairs.
//!
//! The rows with the same number of tasks take turns with one contender in the store. Figures are
//! medians of the rounds, after one that warms up. A ratio is the figure of `tenure` over that of
//! the store, within a round. CPU time and context switches are those of the client and the
//! members, without the store's.

use std::cell::LazyCell;
use std::process;
use std::time::{Duration, Instant};

use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Metrics, Track, Trial, quantile, take_turns};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::contenders::{Locker, Pair};
use crate::members::Members;
use crate::stores::Server;
use crate::usage::Usage;

pub(crate) const RATE: &str = "a second";
pub(crate) const MEDIAN: &str = "milliseconds, median";
pub(crate) const P99: &str = "milliseconds, p99";
const WRITES: &str = "writes each";
pub(crate) const CPU: &str = "CPU microseconds each";
pub(crate) const SWITCHES: &str = "context switches each";

/// The rows that share a contender.
struct Rows {
    name: &'static str,
    tasks: u64,
    clients: usize,
    /// The first has the targets.
    pairs: &'static [Pair],
    /// The least ratio of the rates on etcd, and on `PostgreSQL`.
    targets: [f64; 2],
}

const ROWS: [Rows; 4] = [
    Rows {
        name: "1 task",
        tasks: 1,
        clients: 1,
        pairs: &[Pair::Released, Pair::Dropped],
        targets: [0.65, 0.65],
    },
    Rows {
        name: "64 tasks",
        tasks: 64,
        clients: 1,
        pairs: &[
            Pair::Released,
            Pair::Dropped,
            Pair::WithOptions,
            Pair::InSession,
            Pair::Transaction,
        ],
        targets: [2.0, 3.0],
    },
    Rows {
        name: "1,024 tasks",
        tasks: 1_024,
        clients: 1,
        pairs: &[Pair::Released, Pair::Dropped],
        targets: [10.0, 10.0],
    },
    Rows {
        name: "16 tasks",
        tasks: 16,
        clients: 4,
        pairs: &[Pair::HandOver],
        targets: [5.0, 5.0],
    },
];

pub(crate) fn run<'s>(
    plan: &Plan,
    store: &str,
    runtime: &Runtime,
    server: &dyn Fn() -> &'s Server,
) {
    let columns = ["tenure", "the store", "ratio"];
    let mut table = Table::new(plan, &format!("{store}: pairs"), &columns);
    let members = LazyCell::new(|| Members::start(server()));
    for rows in &ROWS {
        let row = |pair: Pair| format!("{}, {}", rows.name, pair.name());
        let mut pairs = rows.pairs.to_vec();
        pairs.retain(|pair| table.wants(&row(*pair)));
        if pairs.is_empty() {
            continue;
        }
        let tracks = compare(plan, runtime, server(), &members, rows, &pairs);
        let (theirs, ours) = tracks.split_first().expect("the store has a track");
        let least = rows.targets[usize::from(matches!(server(), Server::Postgres(_)))];
        for (&pair, ours) in pairs.iter().zip(ours) {
            for metric in [RATE, MEDIAN, P99, WRITES, CPU, SWITCHES] {
                let target = if metric == RATE && pair == rows.pairs[0] {
                    Target::AtLeast(least)
                } else {
                    Target::None
                };
                let [theirs, ours, ratio] = theirs.beside(ours, metric);
                let row = format!("{}: {metric}", row(pair));
                table.print(&row, &[ours, theirs, ratio], target);
            }
        }
    }
}

/// The track of the store, and then one for each pair.
fn compare(
    plan: &Plan,
    runtime: &Runtime,
    server: &Server,
    members: &Members,
    rows: &Rows,
    pairs: &[Pair],
) -> Vec<Track> {
    let turn = Turn {
        server: Some(server),
        processes: [members.ids(), vec![process::id()]].concat(),
        tasks: plan.size(rows.tasks, rows.tasks.min(16)),
        period: Duration::from_millis(plan.size(800, 50)),
    };
    let in_store = runtime.block_on(Locker::in_store(server, rows.clients));
    let tenure = Locker::Tenure((0..rows.clients).map(|_| members.client()).collect());
    let trial = |kind, locker, pair: Pair| {
        let turn = &turn;
        Trial::new(pair.name(), kind, move |round| {
            runtime.block_on(turn.measure(locker, pair, round))
        })
    };
    let mut trials = vec![trial(Kind::Product, &in_store, rows.pairs[0])];
    trials.extend(pairs.iter().map(|pair| trial(Kind::Tenure, &tenure, *pair)));
    let mut tracks = take_turns(trials, plan.rounds(5) + 1);
    for track in &mut tracks {
        track.rounds.remove(0);
    }
    tracks
}

pub(crate) struct Turn<'s> {
    /// The store whose writes are counted.
    pub(crate) server: Option<&'s Server>,
    pub(crate) processes: Vec<u32>,
    pub(crate) tasks: u64,
    pub(crate) period: Duration,
}

impl Turn<'_> {
    async fn writes(&self) -> i64 {
        match self.server {
            Some(server) => server.writes().await,
            None => 0,
        }
    }

    pub(crate) async fn measure(&self, locker: &Locker, pair: Pair, round: u64) -> Metrics {
        // No two turns have a key in common.
        let first_key = (round as usize * 10 + pair as usize) * 10_000_000;
        let mut workers = vec![];
        for task in 0..self.tasks {
            workers.push(locker.worker(pair, task).await);
        }
        let writes = self.writes().await;
        let before = Usage::of(&self.processes);
        let period = self.period;
        let begin = Instant::now();
        let mut tasks = JoinSet::new();
        for mut worker in workers {
            tasks.spawn(async move {
                let mut millis = vec![];
                while begin.elapsed() < period {
                    let asked = Instant::now();
                    worker.pair(first_key + millis.len()).await;
                    millis.push(asked.elapsed().as_secs_f64() * 1e3);
                }
                millis
            });
        }
        let millis = tasks.join_all().await.concat();
        let elapsed = begin.elapsed();
        // The releases of dropped guards count for this turn.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let used = Usage::of(&self.processes).since(before);
        let pairs = millis.len() as f64;
        vec![
            (RATE, pairs / elapsed.as_secs_f64()),
            (MEDIAN, quantile(&millis, 0.5)),
            (P99, quantile(&millis, 0.99)),
            (WRITES, (self.writes().await - writes) as f64 / pairs),
            (CPU, used.cpu_seconds * 1e6 / pairs),
            (SWITCHES, used.context_switches / pairs),
        ]
    }
}
