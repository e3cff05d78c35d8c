//! Kills leaders and followers while clients take locks and transfer money, and two splits move the
//! keys to three groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::task::JoinHandle;
use tokio::{spawn, try_join};

use super::checker::{Holding, Violations, check};
use super::cluster::{AREAS, Cluster, NODES, leaders};
use super::holders::{Holder, pause, unless_refused};
use crate::client::Client;
use crate::protocol::{Refusal, TTL};
use crate::transaction::Transaction;

const ACCOUNTS: [&str; 6] = ["a/0", "a/1", "k/0", "k/1", "t/0", "t/1"];

/// The load between two kills, at least.
const LOCKS_PER_KILL: usize = 50;

#[derive(Default)]
struct Progress {
    kills: AtomicUsize,
    locks: AtomicUsize,
    is_done: AtomicBool,
}

/// Holds locks until the run is over. After each kill, it checks that no released lock has come
/// back.
async fn keep_holding(holder: Holder, progress: Arc<Progress>) -> Result<Vec<Holding>> {
    let (mut history, mut checked) = (Vec::new(), 0);
    while !progress.is_done.load(Relaxed) {
        let kills = progress.kills.load(Relaxed);
        while kills == progress.kills.load(Relaxed) && !progress.is_done.load(Relaxed) {
            let locks = holder.hold().await?;
            progress.locks.fetch_add(locks.len(), Relaxed);
            history.extend(locks);
        }
        for holding in &mut history[checked..] {
            holding.is_revived = holder.validate(holding).await?;
        }
        checked = history.len();
    }
    Ok(history)
}

async fn transfer(client: &Client, from: &str, to: &str) -> Result<(), Refusal> {
    let mut transaction = Transaction::new(client);
    let source = transaction.read(from).await?.unwrap_or(0);
    let target = transaction.read(to).await?.unwrap_or(0);
    transaction
        .commit(&[(from, source - 1), (to, target + 1)])
        .await
}

/// Returns the number of transfers, and what they have added to each account.
async fn keep_transferring(
    client: Client,
    progress: Arc<Progress>,
) -> Result<(usize, [i64; ACCOUNTS.len()])> {
    let (mut count, mut expected) = (0, [0; ACCOUNTS.len()]);
    while !progress.is_done.load(Relaxed) {
        let from = fastrand::usize(..ACCOUNTS.len() - 1);
        let to = fastrand::usize(from + 1..ACCOUNTS.len());
        if unless_refused(transfer(&client, ACCOUNTS[from], ACCOUNTS[to]).await)?.is_some() {
            count += 1;
            expected[from] -= 1;
            expected[to] += 1;
        }
    }
    Ok((count, expected))
}

/// Returns the number of kills that hit a leader.
async fn kill(cluster: &mut Cluster, count: usize, progress: &Progress) -> Result<usize> {
    let (client, mut of_leaders) = (&cluster.client()?, 0);
    for done in 1..=count {
        let enough = progress.locks.load(Relaxed) + LOCKS_PER_KILL;
        while progress.locks.load(Relaxed) < enough {
            cluster.check()?;
            pause(20).await;
        }
        let leaders = leaders(client).await?;
        // Half of the time a leader, and otherwise any node.
        let leader = leaders.get(fastrand::usize(..2 * leaders.len()));
        let node = leader.copied().unwrap_or(fastrand::usize(..NODES));
        cluster.kill(node)?;
        progress.kills.store(done, Relaxed);
        of_leaders += usize::from(leaders.contains(&node));
        // It comes back before, during or after the election.
        pause(600).await;
        cluster.restart(node)?;
        if done % 50 == 0 {
            println!("{done} kills");
        }
    }
    Ok(of_leaders)
}

async fn joined<T>(task: JoinHandle<Result<T>>) -> Result<T> {
    task.await?
}

pub(crate) async fn kills(mut cluster: Cluster, count: usize, is_broken: bool) -> Result<()> {
    let (start, progress) = (Instant::now(), Arc::new(Progress::default()));
    let clients = |count| -> Result<Vec<_>> { (0..count).map(|_| cluster.client()).collect() };
    let hold = |client| keep_holding(Holder { client, is_broken }, Arc::clone(&progress));
    let transfer = |client| keep_transferring(client, Arc::clone(&progress));
    let holders = try_join_all(clients(16)?.into_iter().map(hold).map(spawn).map(joined));
    let tellers = try_join_all(clients(2)?.into_iter().map(transfer).map(spawn).map(joined));
    let client = cluster.client()?;
    let splits = async {
        for (group, area) in (0..).zip(AREAS).skip(1) {
            pause(3_000).await;
            client.split(area, group - 1, group).await?;
        }
        anyhow::Ok(())
    };
    let faults = async {
        let (of_leaders, ()) = try_join!(kill(&mut cluster, count, &progress), splits)?;
        progress.is_done.store(true, Relaxed);
        Ok(of_leaders)
    };
    let (histories, results, of_leaders) = try_join!(holders, tellers, faults)?;
    cluster.check()?;
    println!(
        "{count} kills ({of_leaders} of leaders) and 2 splits in {:.0?}",
        start.elapsed()
    );

    let mut history: Vec<_> = histories.into_iter().flatten().collect();
    let found = check(&mut history);
    println!("{} durable locks: {found}", history.len());
    ensure!(
        found == Violations::default(),
        "the checker has found violations"
    );
    // Such a lock may end without a fault, so the checker would be blind to its loss.
    let is_stuck = |holding: &Holding| holding.until >= holding.asked + TTL;
    ensure!(
        !history.iter().any(is_stuck),
        "a client could not release a lock within its TTL"
    );
    for (index, account) in ACCOUNTS.iter().enumerate() {
        let expected: i64 = results.iter().map(|(_, expected)| expected[index]).sum();
        let balance = Transaction::new(&client).read(account).await?.unwrap_or(0);
        ensure!(
            balance == expected,
            "{account} has {balance}, and should have {expected}"
        );
    }
    let transfers: usize = results.iter().map(|(transfers, _)| transfers).sum();
    ensure!(transfers > 0, "no transfer has committed");
    println!("{transfers} transfers: each balance is right");
    Ok(())
}
