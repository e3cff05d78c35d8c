//! A transaction across two groups outlives a leader.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::Cluster;
use crate::client::Transaction;
use crate::protocol::Refusal;
use crate::rows::Change;

pub(crate) async fn demo(mut cluster: Cluster) -> Result<()> {
    let client = &mut cluster.client();
    let mut deposit = Transaction::new();
    deposit.read(client, "alice", true).await?;
    deposit.read(client, "zoe", true).await?;
    println!(
        "Three processes are up. A first transaction has locked alice and zoe, in the one shard."
    );

    client.split("m", 0, 1).await?;
    deposit
        .write(client, &[("alice", 100), ("zoe", 100)])
        .await?;
    let stale = deposit.token("zoe")?;
    deposit.end(client, true).await?;
    let (left, right) = (client.status("alice").await?, client.status("zoe").await?);
    ensure!(left.group != right.group, "the right half has not moved");
    println!(
        "Split at \"m\": zoe has moved to Raft group {}, with her lock. The transaction gives each 100.",
        right.group
    );

    let mut transfer = Transaction::new();
    let balances = (
        transfer.read(client, "alice", true).await?,
        transfer.read(client, "zoe", true).await?,
    );
    ensure!(
        balances == (Some(100), Some(100)),
        "the balances are {balances:?}"
    );
    let tokens = (transfer.token("alice")?, transfer.token("zoe")?);
    println!(
        "A transfer has locked alice with token {:#x}, and zoe with {:#x}.",
        tokens.0, tokens.1
    );

    let old = client.status("alice").await?;
    let (process, killed) = (cluster.kill(old.node)?, Instant::now());
    println!(
        "kill -9 {process}: node {}, the leader of alice's group in term {}.",
        old.node, old.term
    );
    let new = client.status("alice").await?;
    println!(
        "After {:.0?}, node {} leads that group in term {}.",
        killed.elapsed(),
        new.node,
        new.term
    );

    let mut rival = Transaction::new();
    let refused = rival.read(client, "alice", true).await;
    ensure!(
        refused == Err(Refusal::Busy),
        "a rival has asked for alice, and got {refused:?}"
    );
    rival.end(client, false).await?;
    println!("A rival is refused: alice is still locked.");

    transfer
        .write(client, &[("alice", 70), ("zoe", 130)])
        .await?;
    transfer.end(client, true).await?;
    println!(
        "The transfer has committed in both groups, with its old tokens {:#x} and {:#x}.",
        tokens.0, tokens.1
    );

    let mut audit = Transaction::new();
    let balances = (
        audit.read(client, "alice", false).await?,
        audit.read(client, "zoe", false).await?,
    );
    ensure!(
        balances == (Some(70), Some(130)),
        "the balances are {balances:?}"
    );
    ensure!(
        audit.token("alice")? > tokens.0 && audit.token("zoe")? > tokens.1,
        "a token has fallen"
    );
    let fenced = client.change("zoe", Change::Read { token: stale }).await;
    ensure!(
        matches!(fenced, Err(Refusal::Over(_))),
        "a stale token has got {fenced:?}"
    );
    println!(
        "The next holder reads 70 and 130, with token {:#x} for alice. A stale token is refused.",
        audit.token("alice")?
    );
    Ok(audit.end(client, true).await?)
}
