//! Kills leaders and followers while clients take locks and transfer money, and two splits move the
//! keys to three groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio::{spawn, try_join};

use super::checker::{Holding, Violations, check};
use super::cluster::{Cluster, NODES};
use crate::client::{Client, Transaction};
use crate::protocol::{Access, Action, Held, Refusal, Reply, TTL};

/// The first letters of all keys. The splits put each into a group of its own.
const AREAS: [&str; 3] = ["a", "k", "t"];
const ACCOUNTS: [&str; 6] = ["a/0", "a/1", "k/0", "k/1", "t/0", "t/1"];

/// The load between two kills, at least.
const LOCKS_PER_KILL: usize = 50;

#[derive(Default)]
struct Progress {
    kills: AtomicUsize,
    locks: AtomicUsize,
    is_done: AtomicBool,
}

async fn pause(most: u64) {
    sleep(Duration::from_millis(fastrand::u64(..=most))).await;
}

/// Whether a call by token has found its lock.
fn is_live(reply: Reply) -> Result<bool> {
    match reply {
        Ok(_) => Ok(true),
        Err(Refusal::Over(_)) => Ok(false),
        Err(refusal) => bail!(refusal),
    }
}

/// Asks for a random lock in that area. If it is refused, the result is its key.
async fn lock(
    client: &mut Client,
    area: &str,
    id: u64,
    is_lease: bool,
) -> Result<Result<Holding, String>> {
    let (first, is_range) = (fastrand::u8(..8), !is_lease && fastrand::bool());
    let (kind, length) = if is_range {
        ("r", fastrand::u8(..3))
    } else {
        ("k", 0)
    };
    let name = |position| format!("{area}{kind}{position}");
    let covers: Vec<_> = (first..=first + length).map(name).collect();
    let last = is_range.then(|| name(first + length));
    let modes = [
        Access::Exclusive,
        Access::Shared,
        Access::IntentionExclusive,
    ];
    let mode = modes[if is_lease { 0 } else { fastrand::usize(..3) }];
    let action = if is_lease {
        Action::Acquire { id }
    } else {
        Action::Lock {
            id,
            last: last.clone(),
            mode,
            wait: true,
        }
    };
    let asked = Instant::now();
    match client.token(&covers[0], action).await {
        Ok(token) => Ok(Ok(Holding {
            covers,
            mode,
            lock: Held { last, token },
            asked,
            acknowledged: Instant::now(),
            until: asked + TTL,
            is_lost: false,
            is_revived: false,
        })),
        Err(Refusal::Busy | Refusal::Over(_)) => Ok(Err(name(first))),
        Err(refusal) => bail!(refusal),
    }
}

async fn validate(client: &mut Client, holding: &Holding) -> Result<bool> {
    let action = Action::Validate(holding.lock.clone());
    is_live(client.call(&holding.covers[0], action).await)
}

/// Takes a lease, or the locks of a transaction in up to three shards. Holds them, checks them, and
/// releases them.
async fn hold(client: &mut Client) -> Result<Vec<Holding>> {
    let (id, is_lease) = (fastrand::u64(..), fastrand::u8(..3) == 0);
    let (mut locks, mut refused) = (Vec::new(), None);
    let count = if is_lease { 1 } else { fastrand::usize(1..=3) };
    let mut areas = fastrand::choose_multiple(AREAS, count);
    // In one order, so that no two transactions wait for each other.
    areas.sort_unstable();
    for area in areas {
        match lock(client, area, id, is_lease).await? {
            Ok(holding) => locks.push(holding),
            Err(key) => {
                refused = Some(key).filter(|_| !is_lease);
                break;
            }
        }
    }
    // Some locks are held through several kills.
    pause(if fastrand::u8(..100) == 0 { 2_000 } else { 10 }).await;
    for holding in &mut locks {
        let mut is_held = validate(client, holding).await?;
        if !is_lease {
            let lock = holding.lock.clone();
            is_held &= is_live(
                client
                    .call(&holding.covers[0], Action::Prepare { id, lock })
                    .await,
            )?;
        }
        holding.is_lost = !is_held && Instant::now() < holding.until;
    }
    // The first commit releases all locks of the transaction in its shard.
    let released = Instant::now();
    for holding in &mut locks {
        let (lock, token) = (holding.lock.clone(), holding.lock.token);
        let release = if is_lease {
            Action::Release { token, wait: true }
        } else {
            Action::Commit {
                id,
                lock,
                wait: true,
            }
        };
        is_live(client.call(&holding.covers[0], release).await)?;
        holding.until = holding.until.min(released);
    }
    if let Some(key) = refused {
        is_live(client.call(&key, Action::Abort { id }).await)?;
    }
    Ok(locks)
}

/// Holds locks until the run is over. After each kill, it checks that no released lock has come
/// back.
async fn keep_holding(mut client: Client, progress: Arc<Progress>) -> Result<Vec<Holding>> {
    let (mut history, mut checked) = (Vec::new(), 0);
    while !progress.is_done.load(Relaxed) {
        let kills = progress.kills.load(Relaxed);
        while kills == progress.kills.load(Relaxed) && !progress.is_done.load(Relaxed) {
            let locks = hold(&mut client).await?;
            progress.locks.fetch_add(locks.len(), Relaxed);
            history.extend(locks);
        }
        for holding in &mut history[checked..] {
            holding.is_revived = validate(&mut client, holding).await?;
        }
        checked = history.len();
    }
    Ok(history)
}

/// Moves 1 between two accounts, without waiting for its locks before `prepare`. Records it in
/// `expected` if it commits.
async fn transfer(client: &mut Client, expected: &mut [i64; ACCOUNTS.len()]) -> Result<bool> {
    let from = fastrand::usize(..ACCOUNTS.len() - 1);
    let (to, mut transaction) = (
        fastrand::usize(from + 1..ACCOUNTS.len()),
        Transaction::new(),
    );
    let written = async {
        let source = transaction
            .read(client, ACCOUNTS[from], false)
            .await?
            .unwrap_or(0);
        let target = transaction
            .read(client, ACCOUNTS[to], false)
            .await?
            .unwrap_or(0);
        transaction
            .write(
                client,
                &[(ACCOUNTS[from], source - 1), (ACCOUNTS[to], target + 1)],
            )
            .await
    };
    let written = written.await;

    let ended = transaction.end(client, true).await;
    if let Some(failure) = [&written, &ended]
        .into_iter()
        .find(|result| matches!(result, Err(Refusal::Failed(_))))
    {
        failure.clone()?;
    }
    expected[from] -= i64::from(written.is_ok());
    expected[to] += i64::from(written.is_ok());
    Ok(written.is_ok())
}

/// Returns the number of transfers, and what they have added to each account.
async fn keep_transferring(
    mut client: Client,
    progress: Arc<Progress>,
) -> Result<(usize, [i64; ACCOUNTS.len()])> {
    let (mut count, mut expected) = (0, [0; ACCOUNTS.len()]);
    while !progress.is_done.load(Relaxed) {
        count += usize::from(transfer(&mut client, &mut expected).await?);
    }
    Ok((count, expected))
}

/// Returns the number of kills that hit a leader.
async fn kill(cluster: &mut Cluster, count: usize, progress: &Progress) -> Result<usize> {
    let (client, mut of_leaders) = (&mut cluster.client(), 0);
    for done in 1..=count {
        let enough = progress.locks.load(Relaxed) + LOCKS_PER_KILL;
        while progress.locks.load(Relaxed) < enough {
            cluster.check()?;
            pause(20).await;
        }
        let mut leaders = Vec::new();
        for area in AREAS {
            leaders.push(client.status(area).await?.node);
        }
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

pub(crate) async fn kills(mut cluster: Cluster, count: usize) -> Result<()> {
    let (start, progress) = (Instant::now(), Arc::new(Progress::default()));
    let holder = |_| joined(spawn(keep_holding(cluster.client(), Arc::clone(&progress))));
    let teller = |_| {
        joined(spawn(keep_transferring(
            cluster.client(),
            Arc::clone(&progress),
        )))
    };
    let (holders, tellers) = (
        try_join_all((0..16).map(holder)),
        try_join_all((0..2).map(teller)),
    );
    let mut client = cluster.client();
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
        let balance = balance(&mut client, account).await?;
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

async fn balance(client: &mut Client, account: &str) -> Result<i64> {
    let start = Instant::now();
    loop {
        match Transaction::new().read(client, account, false).await {
            // A request that had timed out may have been granted later, for a TTL.
            Err(Refusal::Busy) if start.elapsed() < 2 * TTL => {}
            balance => return Ok(balance?.unwrap_or(0)),
        }
    }
}
