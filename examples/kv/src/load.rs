//! One round of `bench`, and its contender: one log entry for each lock, on the same processes, log
//! and connections.
//!
//! A caller takes some locks, waits until all are durable, and releases them in one message. No
//! release waits for the log. The contender's leader proposes all entries concurrently, so
//! `openraft` batches them.

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::try_join_all;
use tenure::Mode;

use crate::client::Client;
use crate::measure;
use crate::protocol::{Action, Contender, Load, Reply, Round, TTL};
use crate::store::Store;

/// Where the requests come from.
#[derive(Clone)]
pub(crate) enum Caller {
    /// Another process, over TCP.
    Client(Arc<Client>),
    /// A task of the leader's process, as when a database runs its transactions itself.
    Task(Arc<Store>),
}

impl Caller {
    /// Returns the durable locks a second.
    pub(crate) async fn run(self, round: Round) -> Result<f64> {
        let (Load::Together(count) | Load::InTurn(count)) = round.load;
        let operation = move || {
            self.clone()
                .lock(round, measure::keys(&["a"], count as usize))
        };
        Ok(measure::round(round.callers, operation).await?.per_second * f64::from(count))
    }

    async fn lock(self, round: Round, keys: Vec<String>) -> Result<()> {
        match round.load {
            Load::Together(_) if round.has_journal => self.acquire(&keys).await,
            Load::InTurn(_) if round.has_journal => self.transact(&keys).await,
            Load::Together(_) => self.contend(&keys, keys.len()).await,
            Load::InTurn(_) => self.contend(&keys, 1).await,
        }
    }

    async fn acquire(&self, keys: &[String]) -> Result<()> {
        match self {
            // A client's leases are durable when it gets them.
            Self::Client(client) => drop(client.locks.acquire_all(keys, 1, TTL).await?),
            Self::Task(store) => {
                let leases = keys.iter().map(|key| store.node.try_acquire(key, 1, TTL));
                let leases: Vec<_> = leases.collect::<Result<_, _>>()?;
                try_join_all(leases.iter().map(tenure::Lease::durable)).await?;
            }
        }
        Ok(())
    }

    async fn transact(&self, keys: &[String]) -> Result<()> {
        let mut transaction = match self {
            Self::Client(client) => client.locks.transaction(1, TTL),
            Self::Task(store) => store.node.transaction(1, TTL),
        };
        for key in keys {
            transaction.lock(key, Mode::Exclusive).await?;
        }
        Ok(transaction.prepare_async().await?)
    }

    async fn contend(&self, keys: &[String], at_once: usize) -> Result<()> {
        let id = fastrand::u64(..);
        for keys in keys.chunks(at_once) {
            self.call(keys, Contender { id, takes: true }).await?;
        }
        self.call(keys, Contender { id, takes: false }).await?;
        Ok(())
    }

    async fn call(&self, keys: &[String], request: Contender) -> Reply {
        let action = Action::Contender(keys.to_vec(), request);
        match self {
            Self::Client(client) => client.call(&keys[0], action).await,
            Self::Task(store) => store.answer(&keys[0], action).await,
        }
    }
}
