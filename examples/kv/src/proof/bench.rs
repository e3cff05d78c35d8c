//! The journal against one log entry for each lock, on the same processes, log and connections; and the time of a takeover.
//!
//! A client takes some locks, waits until all are durable, and releases them in one message. The contender's releases never
//! wait for the log. Its leader proposes all entries concurrently, so `openraft` batches them.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::client::Client;
use crate::protocol::{Access, Action, Answer, Entry, Held, Refusal, Reply, Request};
use crate::raft::Raft;

const CLIENTS: u64 = 64;
const ROUND: Duration = Duration::from_secs(2);
const TAKEOVER_LOCKS: u32 = 10_000;

/// The contender takes or releases a lock with a log entry of its own. It has no deadlines, modes, waiters or tokens.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Contender {
    id: u64,
    takes: bool,
}

impl Contender {
    pub(crate) async fn propose(self, raft: &Raft, term: u64, key: &str) -> Reply {
        let entry = Entry::Contender(key.into(), self);
        raft.submit(term, entry, self.takes).await
    }

    pub(crate) fn apply(self, key: String, table: &mut HashMap<String, u64>) -> Reply {
        match table.get(&key) {
            Some(owner) if *owner != self.id => return Err(Refusal::Busy),
            _ if self.takes => table.insert(key, self.id),
            _ => table.remove(&key),
        };
        Ok(Answer::Token(self.id))
    }
}

/// Takes these locks durably, with one message. Returns the requests that release them.
async fn acquire(
    client: &mut Client,
    has_journal: bool,
    id: u64,
    numbers: Range<u32>,
) -> Result<Vec<Request>> {
    let action = if has_journal {
        Action::Acquire { id }
    } else {
        Action::Contender(Contender { id, takes: true })
    };
    let request = |number| Request {
        key: format!("b{id}/{number}"),
        action: action.clone(),
    };
    let mut requests: Vec<_> = numbers.map(request).collect();
    for (answer, request) in client
        .call_all(requests.clone())
        .await?
        .into_iter()
        .zip(&mut requests)
    {
        request.action = match answer {
            Answer::Token(token) if has_journal => Action::Release { token, wait: false },
            _ => Action::Contender(Contender { id, takes: false }),
        };
    }
    Ok(requests)
}

#[derive(Clone, Copy)]
enum Load {
    /// That many locks in one message.
    Together(u32),
    /// That many locks one after the other, as a transaction takes them while it reads.
    InTurn(u32),
}

/// Takes the locks one after the other, and releases them in one message. The contender grants when it applies an entry, so it
/// waits for each. The journal waits once, at `prepare`.
async fn transact(
    client: &mut Client,
    has_journal: bool,
    owner: u64,
    numbers: Range<u32>,
) -> Result<()> {
    if !has_journal {
        let mut releases = Vec::new();
        for number in numbers {
            releases.extend(acquire(client, false, owner, number..number + 1).await?);
        }
        client.call_all(releases).await?;
        return Ok(());
    }
    let (id, mut key, mut token) = (fastrand::u64(..), String::new(), 0);
    for number in numbers {
        key = format!("b{owner}/{number}");
        let lock = Action::Lock {
            id,
            last: None,
            mode: Access::Exclusive,
            wait: false,
        };
        token = client.token(&key, lock).await?;
    }
    // Both calls cover all locks of the transaction on that node, whichever they name.
    let lock = || Held { last: None, token };
    client
        .call(&key, Action::Prepare { id, lock: lock() })
        .await?;
    client
        .call(
            &key,
            Action::Commit {
                id,
                lock: lock(),
                wait: false,
            },
        )
        .await?;
    Ok(())
}

/// Returns the durable locks a second.
async fn round(cluster: &Cluster, has_journal: bool, load: Load) -> Result<f64> {
    let start = Instant::now();
    let clients = (0..CLIENTS).map(|id| {
        let mut client = cluster.client();
        tokio::spawn(async move {
            let mut count = 0;
            while start.elapsed() < ROUND {
                let (Load::Together(batch) | Load::InTurn(batch)) = load;
                let numbers = count..count + batch;
                if let Load::InTurn(_) = load {
                    transact(&mut client, has_journal, id, numbers).await?;
                } else {
                    let releases = acquire(&mut client, has_journal, id, numbers).await?;
                    client.call_all(releases).await?;
                }
                count += batch;
            }
            anyhow::Ok(count)
        })
    });
    let count: u32 = try_join_all(clients)
        .await?
        .into_iter()
        .sum::<Result<_>>()?;
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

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
    let client = &mut cluster.client();
    client.status("").await?;

    println!(
        "Takeover of a shard with {TAKEOVER_LOCKS} locks, in ms after the election: median of {rounds} (lowest to highest)"
    );
    let (mut totals, mut takeovers) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let mut releases = Vec::new();
        for first in (0..TAKEOVER_LOCKS).step_by(500) {
            releases.push(acquire(client, true, 1, first..first + 500).await?);
        }
        let old = client.status("").await?;
        cluster.kill(old.node)?;
        let new = client.status("").await?;
        totals.push(new.until_served.as_secs_f64() * 1e3);
        takeovers.push(
            new.until_served
                .saturating_sub(new.until_commit)
                .as_secs_f64()
                * 1e3,
        );
        cluster.restart(old.node)?;
        // A release fails unless its lock has survived.
        for requests in releases {
            client.call_all(requests).await?;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    for (name, [low, median, high]) in [
        ("until it is served", spread(totals)),
        ("of that, `Journal::lead`", spread(takeovers)),
    ] {
        println!("  {name:26} {median:.1} ({low:.1} to {high:.1})");
    }

    println!(
        "Durable locks a second from {CLIENTS} clients: median of {rounds} interleaved rounds (lowest to highest)"
    );
    for (name, load) in [
        ("one lock", Load::Together(1)),
        ("10 in a message", Load::Together(10)),
        ("10 in a transaction", Load::InTurn(10)),
    ] {
        let (mut journal, mut entries) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            journal.push(round(&cluster, true, load).await?);
            entries.push(round(&cluster, false, load).await?);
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
    cluster.check()
}
