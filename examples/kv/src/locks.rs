//! How `tenure` is embedded: a process has one `Node`, and a [`LogReplica`] in each Raft group.
//!
//! The store tells the replica of elections, proposes its entries, applies the committed ones, and
//! takes and installs snapshots.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use tenure::node::network::{self, Security};
use tenure::node::{LogReplica, Node, NodeBuilder, Routing};
use tenure::{KeyHash, LockManager};

use crate::network::Network;
use crate::protocol::{Answer, Call, Entry, Keys, PATIENCE, Reply};
use crate::raft::{Options, Raft, StateMachine};
use crate::rows::Rows;

/// The options that all nodes and clients have to share.
pub(crate) fn node() -> NodeBuilder {
    let locks = LockManager::builder().key_hash(KeyHash::Xxh3);
    Node::builder("kv", Routing::Ranges).locks(locks)
}

/// `tenure` carries the calls of its guards by itself. On several machines, give it a secret.
pub(crate) fn network() -> network::Network {
    network::Network::new(Security::none())
        .patience(PATIENCE)
        .connect_timeout(PATIENCE)
}

/// It listens at the port after that of the store's own protocol.
pub(crate) fn address(own: SocketAddr) -> SocketAddr {
    SocketAddr::new(own.ip(), own.port().wrapping_add(1))
}

pub(crate) fn addresses(nodes: &[SocketAddr]) -> Vec<String> {
    nodes.iter().map(|&own| address(own).to_string()).collect()
}

/// This node's replica of one Raft group.
pub(crate) struct Group {
    pub(crate) number: u64,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<State>,
}

/// The state that the group's log replicates.
pub(crate) struct State {
    pub(crate) locks: LogReplica,
    pub(crate) rows: Mutex<Rows>,
}

impl Group {
    /// The first group begins with all keys, and the others with none.
    pub(crate) async fn start(node: &Node, number: u64, options: Options<'_>) -> Result<Self> {
        let keys = (number == 0).then(Keys::default);
        let state = Arc::new(State {
            locks: LogReplica::builder(node, number).shards(&keys).build()?,
            rows: Mutex::new(Rows::new(keys)),
        });
        Ok(Self {
            number,
            raft: Raft::start(options, number, state.clone()).await?,
            state,
        })
    }

    /// Tells the replica when this node leads. Late or wrong news of that does no harm.
    pub(crate) async fn follow_elections(&self, node: u64) -> Result<()> {
        loop {
            let term = self.raft.elected().await?;
            self.state.locks.elected(node);
            self.raft.deposed(term).await;
            self.state.locks.deposed();
        }
    }

    /// Takes each proposal to its log. The replica repeats those that fail.
    pub(crate) async fn propose(&self, network: &Network) -> Result<()> {
        loop {
            let proposal = self.state.locks.next_proposal().await;
            let group = proposal.log();
            let bytes = proposal.into_bytes().into();
            if group == self.number {
                _ = self.raft.propose(Entry::Locks(bytes)).await;
            } else {
                network.broadcast(Call::Proposal { group, bytes });
            }
            // The callers that this entry has woken run first, so that their next locks share the
            // next one.
            tokio::task::yield_now().await;
        }
    }
}

impl StateMachine for State {
    fn apply(&self, index: u64, entry: Entry) -> Result<Reply> {
        // The replica gets each index, so that it notices a gap.
        match &entry {
            Entry::Locks(bytes) => self.locks.apply(index, bytes)?,
            _ => self.locks.apply(index, &[])?,
        }
        let mut rows = self.rows.lock();
        Ok(match entry {
            Entry::Noop | Entry::Locks(_) => Ok(Answer::Done),
            Entry::Change(key, change) => rows.change(key, change),
            Entry::Give(key) => rows.give(key),
            Entry::Take(table) => rows.take(table),
        })
    }

    fn snapshot(&self) -> Result<Bytes> {
        let locks = Bytes::from(self.locks.snapshot()?);
        Ok(postcard::to_vec(&(&*self.rows.lock(), locks))?.into())
    }

    fn restore(&self, index: u64, snapshot: &[u8]) -> Result<()> {
        let (rows, locks) = postcard::from_bytes(snapshot)?;
        self.locks.install(index, locks)?;
        *self.rows.lock() = rows;
        Ok(())
    }
}
