//! A client's transaction of 10 locks, beside one transaction of etcd for as many keys.
//!
//! Both have three processes, which sync their logs to the same disk. No key is held already.

mod etcd;

use std::sync::Arc;

use anyhow::{Result, ensure};
use tenure::Mode;

use self::etcd::Etcd;
use super::Cluster;
use super::cluster::AREAS;
use crate::client::Client;
use crate::measure::{self, Sample, Spread, keys};
use crate::protocol::TTL;

const KEYS: usize = 10;

#[derive(Clone, Copy)]
enum Contender {
    Etcd { releases: bool },
    Tenure { groups: usize },
}

/// The ratios are to the first one.
const CONTENDERS: [(&str, Contender); 4] = [
    ("etcd, with the release", Contender::Etcd { releases: true }),
    ("etcd, without it", Contender::Etcd { releases: false }),
    ("tenure, in three groups", Contender::Tenure { groups: 3 }),
    ("tenure, in one group", Contender::Tenure { groups: 1 }),
];

#[derive(Default)]
struct Figures {
    rate: Spread,
    p99: Spread,
}

pub(crate) async fn versus_etcd(mut cluster: Cluster, rounds: usize) -> Result<()> {
    ensure!(rounds > 0, "it takes at least one round");
    let etcd = Etcd::start().await?;
    let client = Arc::new(cluster.client()?);
    for (group, area) in (0..).zip(AREAS).skip(1) {
        client.split(area, group - 1, group).await?;
    }
    println!(
        "Transactions of {KEYS} keys: median of {rounds} interleaved rounds (lowest to highest)"
    );
    for tasks in [1, 64] {
        let mut results = CONTENDERS.map(|_| Figures::default());
        for _ in 0..rounds {
            for ((_, contender), figures) in CONTENDERS.into_iter().zip(&mut results) {
                let sample = match contender {
                    Contender::Etcd { releases } => etcd.round(tasks, releases).await?,
                    Contender::Tenure { groups } => round(client.clone(), tasks, groups).await?,
                };
                figures.rate.add(sample.per_second);
                figures.p99.add(sample.p99.as_secs_f64() * 1e3);
            }
        }
        let leaders = super::cluster::leaders(&client).await?;
        println!("{tasks} at a time; the nodes {leaders:?} lead the groups");
        print(&results);
    }
    cluster.check()
}

async fn round(client: Arc<Client>, tasks: usize, groups: usize) -> Result<Sample> {
    let operation = move || transact(client.clone(), keys(&AREAS[..groups], KEYS));
    measure::round(tasks, operation).await
}

/// The locks are durable after the prepare, and their release after the commit.
async fn transact(client: Arc<Client>, keys: Vec<String>) -> Result<()> {
    let mut transaction = client.locks.transaction(1, TTL);
    let locks = keys.iter().map(|key| (key, Mode::Exclusive));
    transaction.lock_all(locks).await?;
    transaction.prepare_async().await?;
    Ok(transaction.commit_async().await?)
}

fn print(results: &[Figures]) {
    for ((name, _), Figures { rate, p99 }) in CONTENDERS.iter().zip(results) {
        println!(
            "  {name:23} {rate} a second, {:.2} times; p99 {p99:.1} ms, {:.2} times",
            rate.median() / results[0].rate.median(),
            p99.median() / results[0].p99.median(),
        );
    }
}
