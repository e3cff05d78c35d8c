//! The plumbing of `openraft`: nothing here uses `tenure`.

mod log;
mod machine;
mod network;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use openraft::metrics::RaftServerMetrics;
use openraft::{Config, SnapshotPolicy};

use self::log::Log;
use self::machine::Machine;
pub(crate) use self::machine::StateMachine;
use self::network::Peers;
pub(crate) use self::network::RaftCall;
use self::types::Types;
use crate::protocol::{Entry, Refusal, Reply};

mod types {
    use crate::protocol::{Entry, Reply};

    openraft::declare_raft_types!(
        pub(crate) Types:
            D = Entry,
            R = Reply,
            Node = (),
            LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
    );
}

/// The number of entries between two snapshots. It is low, so that the kills meet many of them.
const SNAPSHOT_INTERVAL: u64 = 500;

/// The options of one node.
#[derive(Clone, Copy)]
pub(crate) struct Options<'o> {
    pub(crate) id: u64,
    pub(crate) addresses: &'o [SocketAddr],
    pub(crate) directory: &'o Path,
    /// In milliseconds. A follower stands for election after a silence of 1.5 to 2 times this.
    pub(crate) election_timeout: u64,
}

#[derive(Clone)]
pub(crate) struct Raft(openraft::Raft<Types, Machine>);

fn leader_term(metrics: &RaftServerMetrics<Types>) -> Option<u64> {
    metrics
        .state
        .is_leader()
        .then_some(metrics.vote.leader_id.term)
}

impl Raft {
    /// Starts a group's replica from its files, or founds the group.
    pub(crate) async fn start(
        options: Options<'_>,
        number: u64,
        group: Arc<dyn StateMachine>,
    ) -> Result<Self> {
        let election_timeout = options.election_timeout;
        let config = Config {
            heartbeat_interval: election_timeout / 4,
            election_timeout_min: election_timeout / 2,
            election_timeout_max: election_timeout,
            install_snapshot_timeout: 10_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_INTERVAL),
            max_in_snapshot_log_to_keep: SNAPSHOT_INTERVAL / 10,
            enable_pre_vote: Some(true),
            backoff: Some("10ms 20ms ...40ms".to_owned()),
            ..Config::default()
        };
        let file = |kind| options.directory.join(format!("{kind}-{number}"));
        let (log, machine) = (
            Log::open(file("log"))?,
            Machine::open(file("snapshot"), group)?,
        );
        let peers = Peers {
            addresses: options.addresses.to_vec(),
            group: number,
        };
        let raft = openraft::Raft::new(
            options.id,
            Arc::new(config.validate()?),
            peers,
            log,
            machine,
        )
        .await?;
        let members: BTreeSet<u64> = (0..options.addresses.len() as u64).collect();
        if options.id == number % members.len() as u64 && !raft.is_initialized().await? {
            raft.initialize(members).await?;
        }
        Ok(Self(raft))
    }

    /// The term in which this node is the leader, as far as it knows.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        leader_term(&self.0.server_metrics().borrow_watched())
    }

    /// Waits until this node is the leader, and returns its term. Fails if Raft has stopped.
    pub(crate) async fn elected(&self) -> Result<u64> {
        let mut metrics = self.0.server_metrics();
        loop {
            if let Some(term) = self.leader_term() {
                return Ok(term);
            }
            if metrics.changed().await.is_err() {
                anyhow::bail!(
                    "Raft has stopped: {:?}",
                    self.0.metrics().borrow_watched().running_state
                );
            }
        }
    }

    pub(crate) async fn deposed(&self, term: u64) {
        let mut metrics = self.0.server_metrics();
        _ = metrics
            .wait_until(|metrics| leader_term(metrics) != Some(term))
            .await;
    }

    /// Appends the entry if this node leads, and returns the result of applying it.
    pub(crate) async fn propose(&self, entry: Entry) -> Reply {
        while self.leader_term().is_some() {
            let (responder, applied) = ProgressResponder::complete_only();
            let write = self.0.write(entry.clone()).responder(responder);
            write.await.map_err(|_| Refusal::Elsewhere)?;
            if let Ok(Ok(applied)) = applied.await {
                return applied.data;
            }
            // A leader refuses entries until a majority has answered it lately.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Err(Refusal::Elsewhere)
    }

    /// Appends the entry if this node leads, and does not wait for its commit.
    pub(crate) async fn submit(&self, entry: Entry) {
        _ = self.0.write(entry).await;
    }
}
