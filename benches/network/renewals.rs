//! Many clients, each with a lease that it renews, and a task that locks and releases other keys
//! without a pause. First the cluster is calm, and then each member is replaced.
//!
//! The clients share this process, but each has its own node, threads and connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use tenure::node::network::Client;
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tokio::runtime::Runtime;

use crate::contenders::{self, key};
use crate::members::Members;
use crate::stores::Server;

const TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    pairs: AtomicU64,
    failures: AtomicU64,
}

pub(crate) fn run(plan: &Plan, name: &str, runtime: &Runtime, server: &Server) {
    let mut table = Table::new(
        plan,
        name,
        &["pairs a second", "failed calls", "lost leases"],
    );
    for count in plan.size([32, 320], [2, 4]) {
        let mut members = Members::start(server);
        let clients: Vec<_> = (0..count).map(|_| members.client()).collect();
        let load = Arc::new(Load::default());
        let mut leases = vec![];
        for (number, client) in (0_u64..).zip(&clients) {
            let lease = client
                .acquire(number, number, TTL)
                .auto_renew(Duration::MAX);
            leases.push(lease.wait().expect("the key is free"));
        }
        let work = |(number, client): (u64, &Client)| {
            runtime.spawn(work(client.clone(), number, Arc::clone(&load)))
        };
        let tasks: Vec<_> = (0..).zip(&clients).map(work).collect();
        for (phase, restarts) in [("calm", false), ("rolling restart", true)] {
            let begin = std::time::Instant::now();
            load.pairs.store(0, Ordering::Relaxed);
            for _ in 0..3 {
                if restarts {
                    members.replace_one();
                }
                sleep(plan.size(TTL * 2 / 5, TTL / 100));
            }
            let rate = load.pairs.load(Ordering::Relaxed) as f64 / begin.elapsed().as_secs_f64();
            let lost = leases.iter().filter(|lease| !lease.is_live()).count();
            let failures = load.failures.swap(0, Ordering::Relaxed);
            let figures = [rate, failures as f64, lost as f64];
            table.print(
                &format!("{count} clients, {phase}"),
                &figures,
                Target::AtMost(0.0),
            );
        }
        load.is_over.store(true, Ordering::Relaxed);
        for task in tasks {
            runtime.block_on(task).expect("the task ends");
        }
    }
}

async fn work(client: Client, task: u64, load: Arc<Load>) {
    for number in (0..usize::MAX).take_while(|_| !load.is_over.load(Ordering::Relaxed)) {
        let key = key(task, number);
        let is_done = match client.acquire(&key, task, contenders::TTL).await {
            Ok(lease) => lease.release_async().await.is_ok(),
            Err(_) => false,
        };
        let count = if is_done { &load.pairs } else { &load.failures };
        count.fetch_add(1, Ordering::Relaxed);
    }
}
