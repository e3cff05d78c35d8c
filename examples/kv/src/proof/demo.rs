//! A transaction across two groups outlives a leader.

use std::time::Instant;

use anyhow::{Result, ensure};
use tenure::AcquireError;

use super::Cluster;
use crate::protocol::{Refusal, TTL};
use crate::rows::Change;
use crate::transaction::Transaction;

pub(crate) async fn demo(mut cluster: Cluster) -> Result<()> {
    let client = &cluster.client()?;
    let mut deposit = Transaction::new(client);
    deposit.read("alice").await?;
    deposit.read("zoe").await?;
    // After a heartbeat, the locks so far are durable.
    deposit.locks.keep_alive_async().await?;
    println!(
        "Three processes are up. A first transaction has locked alice and zoe, in the one shard."
    );

    client.split("m", 0, 1).await?;
    let stale = deposit.token("zoe")?;
    deposit.commit(&[("alice", 100), ("zoe", 100)]).await?;
    let (left, right) = (client.status("alice").await?, client.status("zoe").await?);
    ensure!(left.group != right.group, "the right half has not moved");
    println!(
        "Split at \"m\": zoe has moved to Raft group {}, with her lock. The transaction gives each 100.",
        right.group
    );

    let mut transfer = Transaction::new(client);
    let balances = (transfer.read("alice").await?, transfer.read("zoe").await?);
    ensure!(
        balances == (Some(100), Some(100)),
        "the balances are {balances:?}"
    );
    transfer.locks.keep_alive_async().await?;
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

    let refused = client.locks.acquire("alice", 2, TTL).try_async().await;
    ensure!(
        matches!(refused, Err(AcquireError::Held { token, .. }) if token.get() == tokens.0),
        "a rival has asked for alice, and got {refused:?}"
    );
    println!("A rival is refused: alice is still locked.");

    transfer.commit(&[("alice", 70), ("zoe", 130)]).await?;
    println!(
        "The transfer has committed in both groups, with its old tokens {:#x} and {:#x}.",
        tokens.0, tokens.1
    );

    let mut audit = Transaction::new(client);
    let balances = (audit.read("alice").await?, audit.read("zoe").await?);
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
    Ok(audit.commit(&[]).await?)
}
