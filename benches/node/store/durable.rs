//! Durable locks from many tasks: a member with a journal, against one transaction of the same etcd
//! for each lock.
//!
//! Each task takes a new key, and waits until the lock is durable. The member's task then frees the
//! key, which its journal stores too. The contender frees nothing: its keys go with their lease,
//! between the rounds.

use std::time::{Duration, Instant};

use etcd_client::{Client, Compare, CompareOp, PutOptions, Txn, TxnOp};
use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::{Node, Routing};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Metrics, Trial, quantile, take_turns};
use tokio::task::JoinSet;

use super::tables::DURABLE;

const TASKS: u64 = 64;
const TTL: Duration = Duration::from_secs(30);

const RATE: &str = "locks a second";
const MEDIAN: &str = "milliseconds until durable, median";
const P99: &str = "milliseconds until durable, p99";

pub(super) fn run(plan: &Plan, endpoint: &str) {
    let period = Duration::from_millis(plan.size(2_000, 300));
    let node = Node::builder("durable", Routing::Hashed { slots: 1024 });
    let store = Etcd::new([endpoint], "durable").expect("a name");
    let joining = Cluster::builder(node, store, "a").with_journal().join();
    let member = joining.wait().expect("the member joins");
    member.served().wait().expect("all shards are served");

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().build().expect("a runtime");
    let client = runtime
        .block_on(Client::connect([endpoint], None))
        .expect("etcd");
    let trials = [
        Trial::new("Cluster", Kind::Tenure, |_| {
            runtime.block_on(with_journal(&member, period))
        }),
        Trial::new("etcd", Kind::Product, |_| {
            runtime.block_on(with_transactions(client.clone(), period))
        }),
    ];
    let mut tracks = take_turns(trials, plan.rounds(7) + 1);
    // The first round warms both up.
    for track in &mut tracks {
        track.rounds.remove(0);
    }
    let mut table = Table::new(plan, DURABLE, &["Cluster", "a txn each", "ratio"]);
    for (metric, target) in [
        (RATE, Target::AtLeast(10.0)),
        (MEDIAN, Target::None),
        (P99, Target::AtMost(1.0)),
    ] {
        let [theirs, ours, ratio] = tracks[1].beside(&tracks[0], metric);
        table.print(metric, &[ours, theirs, ratio], target);
    }
}

async fn with_journal(member: &Cluster, period: Duration) -> Metrics {
    let lock = |node: Node, task: u64, key: String| async move {
        let lease = node.try_acquire(&key, task, TTL).expect("the key is free");
        lease.durable().await.expect("the lock is stored");
        drop(lease);
        node
    };
    measure(period, member.node(), lock).await
}

async fn with_transactions(mut client: Client, period: Duration) -> Metrics {
    let seconds = TTL.as_secs().cast_signed();
    let lease = client
        .lease_grant(seconds, None)
        .await
        .expect("a lease")
        .id();
    let lock = move |mut client: etcd_client::KvClient, task: u64, key: String| async move {
        let is_free = Compare::create_revision(&*key, CompareOp::Equal, 0);
        let put = TxnOp::put(
            key,
            task.to_string(),
            Some(PutOptions::new().with_lease(lease)),
        );
        let answer = client.txn(Txn::new().when([is_free]).and_then([put])).await;
        assert!(answer.expect("etcd answers").succeeded(), "the key is free");
        client
    };
    let figures = measure(period, &client.kv_client(), lock).await;
    client
        .lease_revoke(lease)
        .await
        .expect("the keys are removed");
    figures
}

/// `lock` takes a task's handle, its number and a key, and gives the handle back.
async fn measure<H, F>(
    period: Duration,
    handle: &H,
    lock: impl Fn(H, u64, String) -> F + Copy + Send + 'static,
) -> Metrics
where
    H: Clone + Send + 'static,
    F: Future<Output = H> + Send,
{
    let (begin, mut tasks) = (Instant::now(), JoinSet::new());
    for task in 0..TASKS {
        let mut handle = handle.clone();
        tasks.spawn(async move {
            let (mut millis, mut asked) = (Vec::new(), Instant::now());
            while asked < begin + period {
                handle = lock(
                    handle,
                    task,
                    format!("locks/account/{task:02}/{:09}", millis.len()),
                )
                .await;
                let now = Instant::now();
                millis.push((now - asked).as_secs_f64() * 1e3);
                asked = now;
            }
            millis
        });
    }
    let millis = tasks.join_all().await.concat();
    let rate = millis.len() as f64 / begin.elapsed().as_secs_f64();
    vec![
        (RATE, rate),
        (MEDIAN, quantile(&millis, 0.5)),
        (P99, quantile(&millis, 0.99)),
    ]
}
