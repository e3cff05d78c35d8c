//! A client, which finds the leaders and coordinates its own transactions.
//!
//! A transaction locks and reads its rows. To commit, it prepares its locks, stages its values as
//! intents, and stores its outcome in one record. That step decides for all groups. Then it
//! resolves the intents, and releases the locks. If the client stops halfway, the next holder of a
//! row finds the intent, and completes or aborts the transaction.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::network::{CALL_TIMEOUT, Network};
use crate::protocol::{Access, Action, Answer, Call, Entry, Held, Refusal, Reply, Request, Status};
use crate::rows::{Change, Intent, Row};

const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

pub(crate) struct Client {
    network: Network,
    /// The node that has last answered for keys with that first byte.
    leaders: HashMap<Option<u8>, usize>,
}

fn unexpected<T>(answer: &Answer) -> Result<T, Refusal> {
    Err(Refusal::Failed(format!("an unexpected answer: {answer:?}")))
}

impl Client {
    pub(crate) fn new(addresses: &[SocketAddr]) -> Self {
        Self {
            network: Network::new(addresses),
            leaders: HashMap::new(),
        }
    }

    /// Sends requests for one shard to each node in turn, until its leader has answered them all.
    pub(crate) async fn call_all(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Vec<Answer>, Refusal> {
        let first = requests
            .first()
            .and_then(|request| request.key.bytes().next());
        let (leader, call, start) = (
            self.leaders.entry(first).or_default(),
            Call::Requests(requests),
            Instant::now(),
        );
        while start.elapsed() < GIVE_UP_AFTER {
            for _ in 0..self.network.nodes() {
                if let Ok(replies) = self
                    .network
                    .call::<Vec<Reply>>(*leader, &call, CALL_TIMEOUT)
                    .await
                    && !replies
                        .iter()
                        .any(|reply| matches!(reply, Err(Refusal::Elsewhere)))
                {
                    return replies.into_iter().collect();
                }
                *leader = (*leader + 1) % self.network.nodes();
            }
            sleep(Duration::from_millis(20)).await;
        }
        let Call::Requests(requests) = call else {
            return Err(Refusal::Elsewhere);
        };
        Err(Refusal::Failed(format!(
            "no leader has answered {:?}",
            requests.first()
        )))
    }

    pub(crate) async fn call(&mut self, key: &str, action: Action) -> Reply {
        let answers = self
            .call_all(vec![Request {
                key: key.to_owned(),
                action,
            }])
            .await?;
        answers
            .into_iter()
            .next()
            .ok_or(Refusal::Failed("no answer".into()))
    }

    pub(crate) async fn token(&mut self, key: &str, action: Action) -> Result<u64, Refusal> {
        match self.call(key, action).await? {
            Answer::Token(token) => Ok(token),
            other => unexpected(&other),
        }
    }

    pub(crate) async fn status(&mut self, key: &str) -> Result<Status, Refusal> {
        match self.call(key, Action::Status).await? {
            Answer::Status(status) => Ok(status),
            other => unexpected(&other),
        }
    }

    pub(crate) async fn change(&mut self, key: &str, change: Change) -> Result<Row, Refusal> {
        match self.call(key, Action::Change(change)).await? {
            Answer::Row(row) => Ok(row),
            other => unexpected(&other),
        }
    }

    /// Splits the shard of the group `from` at `key`, and moves its right half into a group that
    /// has no keys yet.
    pub(crate) async fn split(&mut self, key: &str, from: u64, to: u64) -> Reply {
        let append = |group, entry| Action::Append { group, entry };
        let table = match self
            .call(key, append(from, Entry::Give(key.into())))
            .await?
        {
            Answer::Table(table) => table,
            other => return unexpected(&other),
        };
        let keys = table.keys.clone();
        self.call(key, append(to, Entry::Take(table))).await?;
        self.call(key, Action::MoveLocks { keys, from, to }).await
    }

    /// Returns whether the transaction of that record has committed. The first proposal for a
    /// record wins.
    async fn decide(&mut self, record: &str, commit: bool) -> Result<bool, Refusal> {
        Ok(self.change(record, Change::Decide { commit }).await?.value == Some(1))
    }
}

pub(crate) struct Transaction {
    id: u64,
    /// Each key that it has asked for, with its token once it has the lock.
    locks: Vec<(String, Option<u64>)>,
}

impl Transaction {
    pub(crate) fn new() -> Self {
        Self {
            id: fastrand::u64(..),
            locks: Vec::new(),
        }
    }

    pub(crate) fn token(&self, key: &str) -> Result<u64, Refusal> {
        let token = self
            .locks
            .iter()
            .find_map(|(locked, token)| token.filter(|_| locked == key));
        token.ok_or_else(|| Refusal::Failed(format!("{key} is not locked")))
    }

    /// Locks a row and returns its value. With `wait` the lock is durable by then; otherwise a
    /// crash may abort the transaction.
    pub(crate) async fn read(
        &mut self,
        client: &mut Client,
        key: &str,
        wait: bool,
    ) -> Result<Option<i64>, Refusal> {
        let token = client
            .token(
                key,
                Action::Lock {
                    id: self.id,
                    last: None,
                    mode: Access::Exclusive,
                    wait,
                },
            )
            .await;
        self.locks.push((key.to_owned(), token.clone().ok()));
        let row = client.change(key, Change::Read { token: token? }).await?;
        let Some(Intent { record, .. }) = row.intent else {
            return Ok(row.value);
        };
        let commit = client.decide(&record, false).await?;
        Ok(client
            .change(key, Change::Resolve { record, commit })
            .await?
            .value)
    }

    /// Writes all of these rows, which it has read, or none. Call [`end`](Self::end) afterwards.
    pub(crate) async fn write(
        &self,
        client: &mut Client,
        writes: &[(&str, i64)],
    ) -> Result<(), Refusal> {
        for (key, _) in &self.locks {
            client
                .call(
                    key,
                    Action::Prepare {
                        id: self.id,
                        lock: Held {
                            last: None,
                            token: self.token(key)?,
                        },
                    },
                )
                .await?;
        }
        let Some((first, _)) = writes.first() else {
            return Ok(());
        };
        let record = format!("{first}\0{:x}", self.id);
        for &(key, value) in writes {
            let intent = Intent {
                value,
                record: record.clone(),
            };
            client
                .change(
                    key,
                    Change::Stage {
                        token: self.token(key)?,
                        intent,
                    },
                )
                .await?;
        }
        let commit = client.decide(&record, true).await?;
        for (key, _) in writes {
            client
                .change(
                    key,
                    Change::Resolve {
                        record: record.clone(),
                        commit,
                    },
                )
                .await?;
        }
        client.call(&record, Action::Change(Change::Remove)).await?;
        commit
            .then_some(())
            .ok_or_else(|| Refusal::Over("a later holder has aborted the transaction".into()))
    }

    /// Releases the locks. With `commit` it fails if one of them had ended, but that undoes no
    /// write.
    pub(crate) async fn end(self, client: &mut Client, commit: bool) -> Result<(), Refusal> {
        let (id, mut result) = (self.id, Ok(()));
        for (key, token) in self.locks {
            let action = match token {
                Some(token) if commit => Action::Commit {
                    id,
                    lock: Held { last: None, token },
                    wait: true,
                },
                _ => Action::Abort { id },
            };
            result = result.and(client.call(&key, action).await.map(drop));
        }
        result
    }
}
