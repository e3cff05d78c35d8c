//! Tasks that each lock a new key and release it, again and again.

use std::time::{Duration, Instant};

use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Metrics, Trial, quantile, take_turns};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::contenders::{Locker, key};
use crate::members::Members;
use crate::stores::Server;

const RATE: &str = "pairs a second";
const MEDIAN: &str = "milliseconds, median";
const P99: &str = "milliseconds, p99";
const WRITES: &str = "writes to the store for a pair";

pub(crate) fn run(plan: &Plan, name: &str, runtime: &Runtime, server: &Server) {
    let period = Duration::from_millis(plan.size(2_000, 200));
    let members = Members::start(server);
    let lockers = [
        ("tenure", Kind::Tenure, Locker::Tenure(members.client())),
        (
            "store",
            Kind::Product,
            runtime.block_on(Locker::in_store(server)),
        ),
    ];
    let mut table = Table::new(plan, name, &["tenure", "the store", "ratio"]);
    for tasks in [1, 64, 1_024] {
        let trials = lockers.iter().map(|(name, kind, locker)| {
            Trial::new(name, *kind, move |_| {
                runtime.block_on(measure(server, locker, tasks, period))
            })
        });
        let mut tracks = take_turns(trials, plan.rounds(7) + 1);
        // The first round warms both up.
        for track in &mut tracks {
            track.rounds.remove(0);
        }
        for metric in [RATE, MEDIAN, P99, WRITES] {
            let target = match (tasks, metric, server) {
                (1, MEDIAN, _) => Target::AtMost(1.5),
                (64, RATE, Server::Etcd(_)) => Target::AtLeast(10.0),
                _ => Target::None,
            };
            let [theirs, ours, ratio] = tracks[1].beside(&tracks[0], metric);
            let row = format!("{tasks} at once: {metric}");
            table.print(&row, &[ours, theirs, ratio], target);
        }
    }
}

async fn measure(server: &Server, locker: &Locker, count: u64, period: Duration) -> Metrics {
    let writes = server.writes().await;
    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..count {
        let mut locker = locker.clone();
        tasks.spawn(async move {
            let mut millis = vec![];
            while begin.elapsed() < period {
                let asked = Instant::now();
                locker.pair(task, &key(task, millis.len())).await;
                millis.push(asked.elapsed().as_secs_f64() * 1e3);
            }
            millis
        });
    }
    let millis = tasks.join_all().await.concat();
    let pairs = millis.len() as f64;
    vec![
        (RATE, pairs / begin.elapsed().as_secs_f64()),
        (MEDIAN, quantile(&millis, 0.5)),
        (P99, quantile(&millis, 0.99)),
        (WRITES, (server.writes().await - writes) as f64 / pairs),
    ]
}
