//! A client: a node of `tenure` without shards for the locks, and requests for the rows.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tenure::node::Node;
use tokio::time::sleep;

use crate::locks;
use crate::network::{CALL_TIMEOUT, Network};
use crate::protocol::{Action, Answer, Call, Entry, PATIENCE, Refusal, Reply, Status};
use crate::rows::{Change, Row};

pub(crate) struct Client {
    /// Its leases and transactions lock any key, whichever node serves it.
    pub(crate) locks: Node,
    network: Network,
    /// The node that has last answered a request for a key with that first byte.
    leaders: Mutex<HashMap<Option<u8>, usize>>,
}

fn unexpected<T>(answer: &Answer) -> Result<T, Refusal> {
    Err(Refusal::Failed(format!("an unexpected answer: {answer:?}")))
}

impl Client {
    pub(crate) fn new(addresses: &[SocketAddr]) -> anyhow::Result<Self> {
        let connecting = locks::network().connect(locks::node(), locks::addresses(addresses));
        Ok(Self {
            locks: connecting.wait()?.node().clone(),
            network: Network::new(addresses),
            leaders: Mutex::default(),
        })
    }

    /// Sends a request to each node in turn, until the leader has answered it.
    pub(crate) async fn call(&self, key: &str, action: Action) -> Reply {
        let first = key.bytes().next();
        let mut node = self.leaders.lock().get(&first).copied().unwrap_or(0);
        let call = Call::Request(key.to_owned(), action);
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            for _ in 0..self.network.nodes() {
                match self.network.call(node, &call, CALL_TIMEOUT).await {
                    Err(_) | Ok(Err(Refusal::Elsewhere)) => {
                        node = (node + 1) % self.network.nodes();
                    }
                    Ok(reply) => {
                        self.leaders.lock().insert(first, node);
                        return reply;
                    }
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
        Err(Refusal::Failed(format!("no leader answers for {key:?}")))
    }

    pub(crate) async fn status(&self, key: &str) -> Result<Status, Refusal> {
        match self.call(key, Action::Status).await? {
            Answer::Status(status) => Ok(status),
            other => unexpected(&other),
        }
    }

    pub(crate) async fn change(&self, key: &str, change: Change) -> Result<Row, Refusal> {
        match self.call(key, Action::Change(change)).await? {
            Answer::Row(row) => Ok(row),
            other => unexpected(&other),
        }
    }

    /// Moves the keys from `key` on into a group that has none yet: first the rows, then the locks.
    /// The two need not move together, since a row refuses stale tokens by itself.
    pub(crate) async fn split(&self, key: &str, from: u64, to: u64) -> Reply {
        let append = |group, entry| self.call(key, Action::Append { group, entry });
        let table = match append(from, Entry::Give(key.into())).await? {
            Answer::Table(table) => table,
            other => return unexpected(&other),
        };
        let keys = table.keys.clone();
        append(to, Entry::Take(table)).await?;
        self.call(key, Action::MoveLocks { keys, from, to }).await
    }
}
