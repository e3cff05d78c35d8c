//! One client takes many leases, and then only holds them.
//!
//! Each row has new members, and a client in a new process: this program, with [`HOLDER`] set. So
//! no memory that was freed before hides a lease's. The figures are those of all four processes.
//! Memory is the growth of their resident sets, with the guards.

use std::env;
use std::pin::Pin;
use std::process::{self, Command, Stdio};
use std::task::{Context, Waker};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tenure::node::network::Client;
use tenure::{Lease, Lost, Timestamp};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::quantile;
use tokio::task::JoinSet;

use crate::contenders::{TTL, key};
use crate::members::{self, Members};
use crate::stores::Server;
use crate::usage::Usage;

/// An [`Order`], as JSON.
const HOLDER: &str = "TENURE_BENCH_HOLDER";
const TASKS: usize = 1_000;
/// The CPU time is the median of so many parts of the rest.
const PARTS: u32 = 3;

#[derive(Serialize, Deserialize)]
struct Order {
    cluster: String,
    address: String,
    members: Vec<u32>,
    leases: usize,
    /// They have `auto_renew`, and `lost` watches each.
    are_renewed: bool,
    rest: Duration,
}

/// JSON has no other word for a figure that is not a number than `null`.
#[derive(Serialize, Deserialize)]
struct Figures {
    bytes_per_lease: Option<f64>,
    cores: Option<f64>,
    /// With those that were never granted.
    lost: usize,
}

pub(crate) fn run<'s>(plan: &Plan, store: &str, server: &dyn Fn() -> &'s Server) {
    let mut table = Table::new(plan, &format!("{store}: holding"), &["tenure"]);
    let rows = [
        ("200,000 plain", 200_000, false, Duration::from_secs(3)),
        // Each part has one renewal of each lease, and a lease without any would end.
        ("a million renewed and watched", 1_000_000, true, TTL),
    ];
    for (row, leases, are_renewed, rest) in rows {
        if !table.wants(row) {
            continue;
        }
        let members = Members::start(server());
        let (cluster, address) = members.contact();
        let figures = measure_in_child(&Order {
            cluster: cluster.to_owned(),
            address: address.to_owned(),
            members: members.ids(),
            leases: plan.size(leases, TASKS),
            are_renewed,
            rest: plan.size(rest, Duration::from_millis(30)),
        });
        let lines = [
            ("bytes a lease", figures.bytes_per_lease, 1_000.0),
            ("cores at rest", figures.cores, 0.2),
            ("lost", Some(figures.lost as f64), 0.0),
        ];
        for (metric, figure, most) in lines {
            let figure = figure.unwrap_or(f64::NAN);
            table.print(&format!("{row}: {metric}"), &[figure], Target::AtMost(most));
        }
    }
}

fn measure_in_child(order: &Order) -> Figures {
    let output = Command::new(env::current_exe().expect("this program"))
        .env(HOLDER, serde_json::to_string(order).expect("plain data"))
        .stderr(Stdio::inherit())
        .output();
    serde_json::from_slice(&output.expect("a process").stdout).expect("the client's figures")
}

/// Carries out the order, and prints its figures.
pub(crate) fn run_if_child() {
    let Ok(order) = env::var(HOLDER) else { return };
    let order: Order = serde_json::from_str(&order).expect("an order");
    let client = members::connect(&order.cluster, &order.address);
    let runtime = crate::runtime();
    let processes = [&order.members[..], &[process::id()]].concat();
    let empty = Usage::of(&processes);
    let mut held = runtime.block_on(take_all(&client, &order));
    let cores = (0..PARTS).map(|_| {
        let before = Usage::of(&processes);
        let begin = Instant::now();
        sleep(order.rest / PARTS);
        Usage::of(&processes).since(before).cpu_seconds / begin.elapsed().as_secs_f64()
    });
    let cores = quantile(&cores.collect::<Vec<_>>(), 0.5);
    let bytes = Usage::of(&processes).since(empty).resident_bytes;
    let now = client.now();
    let live = held.iter_mut().flatten().map(|held| held.is_live(now));
    let figures = Figures {
        bytes_per_lease: Some(bytes / order.leases as f64),
        cores: Some(cores),
        lost: order.leases - live.filter(|is_live| *is_live).count(),
    };
    println!("{}", serde_json::to_string(&figures).expect("plain data"));
    // Without a release of each.
    process::exit(0)
}

struct Held {
    lease: Lease<'static>,
    lost: Option<Lost>,
}

impl Held {
    /// Unlike [`Lease::is_live`], it asks no member.
    fn is_live(&mut self, now: Timestamp) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        let poll = |lost: &mut Lost| Pin::new(lost).poll(&mut context).is_ready();
        !self.lost.as_mut().is_some_and(poll) && now < self.lease.deadline()
    }
}

async fn take_all(client: &Client, order: &Order) -> Vec<Vec<Held>> {
    let mut tasks = JoinSet::new();
    for task in 0..TASKS as u64 {
        let count = order.leases / TASKS;
        tasks.spawn(take(client.clone(), task, count, order.are_renewed));
    }
    tasks.join_all().await
}

async fn take(client: Client, task: u64, count: usize, are_renewed: bool) -> Vec<Held> {
    let mut all = Vec::with_capacity(count);
    for number in 0..count {
        let key = key(task, number);
        let acquire = if are_renewed {
            client.acquire(&key, task, TTL).auto_renew(Duration::MAX)
        } else {
            client.acquire(&key, task, 100 * TTL)
        };
        let Ok(lease) = acquire.await else { break };
        let mut held = Held {
            lost: are_renewed.then(|| lease.lost()),
            lease: lease.into_owned(),
        };
        // The first poll begins the watch.
        if held.is_live(client.now()) {
            all.push(held);
        }
    }
    all
}
