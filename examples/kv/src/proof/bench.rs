//! The time of a takeover, and the journal against one log entry for each lock.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Cluster;
use crate::load::Caller;
use crate::network::Network;
use crate::protocol::{Call, Load, Round};

const TAKEOVER_LOCKS: u32 = 10_000;

/// The lowest value, the median and the highest.
fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [
        values[0],
        values[values.len() / 2],
        values[values.len() - 1],
    ]
}

pub(crate) async fn bench(mut cluster: Cluster, rounds: usize) -> Result<()> {
    ensure!(rounds > 0, "it takes at least one round");
    take_over(&mut cluster, rounds).await?;
    for (callers, are_tasks) in [(64, true), (1024, true), (64, false)] {
        compare(&cluster, rounds, callers, are_tasks).await?;
    }
    cluster.check()
}

async fn take_over(cluster: &mut Cluster, rounds: usize) -> Result<()> {
    let (mut client, mut holder) = (cluster.client(), Caller::Client(cluster.client()));
    client.status("").await?;

    println!(
        "Takeover of a shard with {TAKEOVER_LOCKS} locks, in ms after the election: median of {rounds} (lowest to highest)"
    );
    let mut takeovers = Vec::new();
    for _ in 0..rounds {
        let mut releases = Vec::new();
        for first in (0..TAKEOVER_LOCKS).step_by(500) {
            releases.push(holder.acquire(true, 1, first..first + 500).await?);
        }
        let old = client.status("").await?;
        cluster.kill(old.node)?;
        let new = client.status("").await?;
        takeovers.push(new.takeover.as_secs_f64() * 1e3);
        cluster.restart(old.node)?;
        // A release fails unless its lock has survived.
        for requests in releases {
            holder.call_all(requests).await?;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let [low, median, high] = spread(takeovers);
    println!("  {median:.1} ({low:.1} to {high:.1})");
    Ok(())
}

async fn compare(cluster: &Cluster, rounds: usize, callers: u64, are_tasks: bool) -> Result<()> {
    let run = async |has_journal, load| {
        let round = Round {
            has_journal,
            load,
            callers,
        };
        if !are_tasks {
            return round.run(|| Caller::Client(cluster.client())).await;
        }
        let leader = cluster.client().status("").await?.node;
        let rate = Network::new(&cluster.addresses)
            .call(leader, &Call::Bench(round), Duration::from_secs(60))
            .await;
        rate.context("the leader has not finished a round: raise --election-timeout")
    };
    let kind = if are_tasks {
        "tasks of the leader"
    } else {
        "clients over TCP"
    };
    println!(
        "Durable locks a second from {callers} {kind}: median of {rounds} interleaved rounds (lowest to highest)"
    );
    for (name, load) in [
        ("one lock", Load::Together(1)),
        ("10 in a message", Load::Together(10)),
        ("10 in a transaction", Load::InTurn(10)),
    ] {
        let (mut journal, mut entries) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            journal.push(run(true, load).await?);
            entries.push(run(false, load).await?);
        }
        let (journal, entries) = (spread(journal), spread(entries));
        let show = |[low, median, high]: [f64; 3]| format!("{median:.0} ({low:.0} to {high:.0})");
        let ratio = journal[1] / entries[1];
        println!(
            "  {name:19} journal {}, an entry for each lock {}: {ratio:.2} times",
            show(journal),
            show(entries)
        );
    }
    Ok(())
}
