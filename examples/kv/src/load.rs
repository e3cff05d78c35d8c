//! One round of the benchmark, and its contender: one log entry for each lock, on the same
//! processes, log and connections.
//!
//! A caller takes some locks, waits until all are durable, and releases them in one message. No
//! release waits for the log. The contender's leader proposes all entries concurrently, so
//! `openraft` batches them.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures_util::future::try_join_all;

use crate::client::Client;
use crate::locks::Store;
use crate::protocol::{Access, Action, Answer, Contender, Held, Load, Refusal, Request, Round};

const LENGTH: Duration = Duration::from_secs(2);

/// Where the requests come from.
pub(crate) enum Caller {
    /// Another process, over TCP.
    Client(Client),
    /// A task of the leader's process, as when a database runs its transactions itself.
    Task(Arc<Store>),
}

/// A request for a key of 40 bytes.
fn request(owner: u64, number: u32, action: Action) -> Request {
    let key = format!("bank/europe/accounts/{owner:08}/{number:010}");
    Request { key, action }
}

impl Caller {
    pub(crate) async fn call_all(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Vec<Answer>, Refusal> {
        match self {
            Self::Client(client) => client.call_all(requests).await,
            Self::Task(store) => store.answer_all(requests).await.into_iter().collect(),
        }
    }

    /// Takes these locks durably, with one message. Returns the requests that release them.
    pub(crate) async fn acquire(
        &mut self,
        has_journal: bool,
        id: u64,
        numbers: Range<u32>,
    ) -> Result<Vec<Request>> {
        let action = if has_journal {
            Action::Acquire { id }
        } else {
            Action::Contender(Contender { id, takes: true })
        };
        let mut requests: Vec<_> = numbers
            .map(|number| request(id, number, action.clone()))
            .collect();
        let answers = self.call_all(requests.clone()).await?;
        for (answer, request) in answers.into_iter().zip(&mut requests) {
            request.action = match answer {
                Answer::Token(token) if has_journal => Action::Release { token, wait: false },
                _ => Action::Contender(Contender { id, takes: false }),
            };
        }
        Ok(requests)
    }

    /// Takes the locks in a transaction, and prepares it. Returns the request that releases them.
    async fn transact(&mut self, owner: u64, numbers: Range<u32>) -> Result<Request> {
        let (id, mut last) = (fastrand::u64(..), None);
        for number in numbers {
            let lock = Action::Lock {
                id,
                last: None,
                mode: Access::Exclusive,
                wait: false,
            };
            match self.call_all(vec![request(owner, number, lock)]).await?[..] {
                [Answer::Token(token)] => last = Some((number, token)),
                ref other => bail!("an unexpected answer: {other:?}"),
            }
        }
        // Both calls cover all locks of the transaction in that shard, whichever they name.
        let (number, token) = last.context("it has no lock")?;
        let lock = Held { last: None, token };
        let prepare = Action::Prepare {
            id,
            lock: lock.clone(),
        };
        self.call_all(vec![request(owner, number, prepare)]).await?;
        let wait = false;
        Ok(request(owner, number, Action::Commit { id, lock, wait }))
    }
}

impl Round {
    /// Returns the durable locks a second.
    pub(crate) async fn run(self, caller: impl Fn() -> Caller) -> Result<f64> {
        let start = Instant::now();
        let tasks =
            (0..self.callers).map(|id| tokio::spawn(self.repeat(caller(), id, start + LENGTH)));
        let counts = try_join_all(tasks).await?;
        let count: u32 = counts.into_iter().sum::<Result<_>>()?;
        Ok(f64::from(count) / start.elapsed().as_secs_f64())
    }

    /// Returns the number of locks.
    async fn repeat(self, mut caller: Caller, id: u64, until: Instant) -> Result<u32> {
        let (Load::Together(batch) | Load::InTurn(batch), mut count) = (self.load, 0);
        while Instant::now() < until {
            let (numbers, mut releases) = (count..count + batch, Vec::new());
            match self.load {
                Load::Together(_) => {
                    releases = caller.acquire(self.has_journal, id, numbers).await?;
                }
                Load::InTurn(_) if self.has_journal => {
                    releases.push(caller.transact(id, numbers).await?);
                }
                Load::InTurn(_) => {
                    for number in numbers {
                        releases.extend(caller.acquire(false, id, number..number + 1).await?);
                    }
                }
            }
            caller.call_all(releases).await?;
            count += batch;
        }
        Ok(count)
    }
}
