//! The time of a takeover, and the journal against one log entry for each lock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Cluster;
use crate::load::Caller;
use crate::measure::{Spread, keys};
use crate::network::Network;
use crate::protocol::{Call, Load, PATIENCE, Round, TTL};

const TAKEOVER_LOCKS: usize = 10_000;

pub(crate) async fn bench(mut cluster: Cluster, rounds: usize) -> Result<()> {
    ensure!(rounds > 0, "it takes at least one round");
    println!("Each figure is the median of {rounds} interleaved rounds (lowest to highest).");
    take_over(&mut cluster, rounds).await?;
    for (callers, are_tasks) in [(64, true), (1024, true), (64, false)] {
        compare(&cluster, rounds, callers, are_tasks).await?;
    }
    cluster.check()
}

async fn take_over(cluster: &mut Cluster, rounds: usize) -> Result<()> {
    let client = cluster.client()?;
    let mut times = Spread::default();
    for _ in 0..rounds {
        let keys = keys(&["a"], TAKEOVER_LOCKS);
        let leases = client.locks.acquire_all(keys, 1, TTL).await?;
        let old = client.status("a").await?;
        cluster.kill(old.node)?;
        times.add(client.status("a").await?.takeover.as_secs_f64() * 1e3);
        cluster.restart(old.node)?;
        // It fails unless all have survived.
        leases.release_async().await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    println!("From an election until {TAKEOVER_LOCKS} locks are served: {times:.1} ms");
    Ok(())
}

async fn compare(cluster: &Cluster, rounds: usize, callers: usize, are_tasks: bool) -> Result<()> {
    let client = Arc::new(cluster.client()?);
    let network = Network::new(&cluster.addresses);
    let run = async |has_journal, load| {
        let round = Round {
            has_journal,
            load,
            callers,
        };
        let leader = client.status("a").await?.node;
        if !are_tasks {
            return Caller::Client(Arc::clone(&client)).run(round).await;
        }
        let rate = network.call(leader, &Call::Bench(round), PATIENCE).await;
        rate.context("the leader has not finished a round: raise --election-timeout")
    };
    let place = if are_tasks { "the leader" } else { "a client" };
    println!("Durable locks a second from {callers} tasks of {place}");
    for (name, load) in [
        ("one lock", Load::Together(1)),
        ("10 in a message", Load::Together(10)),
        ("10 in a transaction", Load::InTurn(10)),
    ] {
        let mut journal = Spread::default();
        let mut entries = Spread::default();
        for _ in 0..rounds {
            journal.add(run(true, load).await?);
            entries.add(run(false, load).await?);
        }
        let ratio = journal.median() / entries.median();
        println!(
            "  {name:19} journal {journal}, an entry for each lock {entries}: {ratio:.2} times"
        );
    }
    Ok(())
}
