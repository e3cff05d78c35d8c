//! What the tasks of a group's node share, and its view of the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{Instant as _, Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use super::link::Links;
use super::machine::Machine;
use super::memory::Memory;
use super::types::Types;
use super::wire::Dialer;
use crate::server::keyspace::{Room, Shards};
use crate::server::log::Log;
use crate::server::table::Usage;
use crate::server::topology::{Member, Topology};

/// A leader that has not been heard of for this time counts as none. So does this node without answers of a majority.
pub(super) const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(super) node: u64,
    pub(crate) term: u64,
    pub(crate) address: String,
}

pub(crate) struct Group {
    pub(crate) name: String,
    pub(super) node: u64,
    pub(super) peers: Vec<String>,
    pub(super) raft: Raft<Types, Machine>,
    /// That of [Raft's thread](super::thread).
    pub(super) raft_runtime: Handle,
    pub(super) machine: Machine,
    pub(super) log: Arc<Log>,
    pub(super) shards: Arc<Shards>,
    pub(super) memory: Arc<Memory>,
    pub(super) dialer: Dialer,
    pub(super) links: Arc<Links>,
    pub(super) dials: Semaphore,
    /// When the last of them has succeeded.
    pub(super) last_dial: Mutex<tokio::time::Instant>,
    pub(super) acceptor: TlsAcceptor,
    /// `None` while this node is in contact with none.
    pub(crate) leader: watch::Sender<Option<Leader>>,
    /// The highest term of a leader that has called this node, and when it did so last.
    pub(super) heard: Mutex<Option<(u64, Instant)>>,
    /// The number of entries that a leader has said are committed.
    pub(super) committed: AtomicU64,
    /// Whether this node has all entries but those of the last seconds.
    pub(super) is_up_to_date: AtomicBool,
    /// Whether this node's keyspace is open.
    pub(super) is_serving: watch::Sender<bool>,
    pub(super) is_leaving: watch::Sender<bool>,
    /// Held during a change of the members.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Why this node is in no group.
    pub(super) unfounded: Mutex<Option<String>>,
}

impl Group {
    pub(super) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(super) fn hear(&self, request: &AppendEntriesRequest<Types>) {
        let committed = request.leader_commit.map_or(0, |it| it.index + 1);
        self.committed.fetch_max(committed, Ordering::Relaxed);
        let mut heard = self.heard.lock();
        *heard = (*heard).max(Some((request.vote.leader_id.term, Instant::now())));
    }

    /// The room of this node's disk. It is low also if no majority has plenty.
    pub(super) fn room(&self) -> Room {
        let (own, low) = (
            *self.log.room.borrow(),
            self.links.low_on_disk.lock().clone(),
        );
        if own.is_low() || low.is_empty() {
            return own;
        }
        let voters: Vec<_> = self.metrics().membership_config.voter_ids().collect();
        let fit = voters.iter().filter(|it| !low.contains(it)).count();
        if fit == voters.len() {
            own
        } else if 2 * fit > voters.len() {
            Room::Tight
        } else {
            Room::Low
        }
    }

    /// Tells the keyspace how much room there is, until the log ends.
    pub(super) async fn follow_room(&self) {
        let mut own = self.log.room.clone();
        while !matches!(timeout(POLL_INTERVAL, own.changed()).await, Ok(Err(_))) {
            self.shards.set_room(0, self.room());
        }
    }

    pub(crate) fn is_low_on_disk(&self) -> bool {
        self.log.room.borrow().is_low()
    }

    /// Keeps `leader` up to date, until `openraft` stops. Returns why it has.
    pub(super) async fn follow_leader(&self) -> String {
        let mut changes = self.raft.server_metrics();
        let (mut elected, mut progress) = ((0, Instant::now()), Progress::default());
        loop {
            let has_stopped = matches!(timeout(POLL_INTERVAL, changes.changed()).await, Ok(Err(_)));
            let metrics = self.metrics();
            if let Err(error) = &metrics.running_state {
                return error.to_string();
            } else if has_stopped {
                return "Raft has stopped".to_owned();
            }
            if metrics.state == ServerState::Leader && elected.0 != metrics.current_term {
                elected = (metrics.current_term, Instant::now());
            }
            let applied = metrics.last_applied.map_or(0, |it| it.index + 1);
            let is_up_to_date = progress.update(applied, self.committed.load(Ordering::Relaxed));
            self.is_up_to_date.store(is_up_to_date, Ordering::Relaxed);
            let members = &metrics.membership_config;
            let silence = match metrics.state {
                ServerState::Leader if self.memory.obstacle().is_some() => None,
                ServerState::Leader if members.voter_ids().eq([self.node]) => Some(Duration::ZERO),
                ServerState::Leader => Some(
                    metrics
                        .last_quorum_acked
                        .map_or(elected.1.elapsed(), |it| it.elapsed()),
                ),
                _ => self.heard.lock().map(|(_, at)| at.elapsed()),
            };
            let leader = metrics
                .current_leader
                .filter(|_| silence.is_some_and(|it| it < CONTACT_TIMEOUT));
            let leader = leader.and_then(|node| {
                Some(Leader {
                    node,
                    term: metrics.current_term,
                    address: members.get_node(&node)?.addr.clone(),
                })
            });
            if *self.leader.borrow() != leader {
                let address = leader.as_ref().map_or("not known", |it| &it.address);
                tracing::info!(term = metrics.current_term, "the leader is {address}");
                self.leader.send_replace(leader);
            }
        }
    }

    /// Why clients should not be sent here. A node that lacks entries can't stand in for another that restarts.
    pub(crate) fn outage(&self) -> Option<String> {
        let leader = self.leader.borrow().as_ref().map(|it| it.node);
        if leader.is_none_or(|it| it == self.node && !*self.is_serving.borrow()) {
            return Some(self.unavailable(None));
        }
        let is_behind = leader != Some(self.node) && !self.is_up_to_date.load(Ordering::Relaxed)
            || self.memory.obstacle().is_some();
        is_behind.then(|| "LOADING this node is catching up".to_owned())
    }

    /// Why this node has no part in a group.
    pub(super) fn obstacle(&self) -> Option<String> {
        let doubt = self.memory.obstacle().map(str::to_owned);
        doubt.or_else(|| self.unfounded.lock().clone())
    }

    /// The error for a client that has reached no leader, with the failure of its last try.
    pub(super) fn unavailable(&self, failure: Option<&io::Error>) -> String {
        let cause = match (self.obstacle(), failure, self.leader.borrow().is_some()) {
            (Some(obstacle), ..) => obstacle,
            (None, Some(failure), true) => format!("the leader does not take this client: {failure}"),
            _ => "no leader can be reached: a majority of the group has to run, be connected and have room on its \
                  disks, or this node was removed"
                .to_owned(),
        };
        format!("CLUSTERDOWN {cause}")
    }

    /// For cluster clients: the leader has all slots, and the other nodes are its replicas.
    pub(crate) fn topology(&self) -> Topology {
        let (metrics, leader) = (
            self.metrics(),
            self.leader.borrow().as_ref().map(|it| it.node),
        );
        let members = metrics.membership_config.nodes().map(|(node, at)| Member {
            address: at.addr.clone(),
            shards: if Some(*node) == leader {
                vec![0]
            } else {
                vec![]
            },
            is_myself: *node == self.node,
            is_replica: Some(*node) != leader,
            is_offline: *node != self.node
                && Some(*node) != leader
                && self.links.offline.lock().contains(node),
        });
        Topology {
            members: members.collect(),
            shards: 1,
        }
    }

    pub(crate) fn voters(&self) -> usize {
        self.metrics().membership_config.voter_ids().count()
    }

    /// The number, the memory and the databases of the locks that this node has as a follower.
    pub(crate) fn held(&self) -> (usize, usize, Vec<Usage>) {
        self.machine.held()
    }

    /// The name, help and value of each gauge.
    pub(crate) fn gauges(&self) -> [(&'static str, &'static str, u64); 5] {
        let (metrics, leader) = (
            self.metrics(),
            self.leader.borrow().as_ref().map(|it| it.node),
        );
        let next = |id: Option<u64>| id.map_or(0, |index| index + 1);
        let slowest = match &metrics.replication {
            Some(followers) => followers
                .values()
                .map(|it| next(it.map(|it| it.index)))
                .min(),
            None => None,
        };
        let last =
            next(metrics.last_log_index).max(next(metrics.cluster_committed.map(|it| it.index)));
        let lag =
            last.saturating_sub(slowest.unwrap_or(next(metrics.last_applied.map(|it| it.index))));
        [
            (
                "tenure_leader",
                "1 if this node is the leader.",
                (leader == Some(self.node)).into(),
            ),
            (
                "tenure_has_leader",
                "1 if this node is in contact with a leader.",
                leader.is_some().into(),
            ),
            (
                "tenure_term",
                "The term, which each election raises.",
                metrics.current_term,
            ),
            ("tenure_voters", "Nodes that vote.", self.voters() as u64),
            (
                "tenure_lag_entries",
                "Entries that this node has yet to apply; on the leader, that the slowest node lacks.",
                lag,
            ),
        ]
    }
}

/// How far a follower is behind, in time. Under load it always lacks the latest entries.
#[derive(Default)]
struct Progress {
    /// A number of committed entries that it has yet to reach, and when that was known.
    target: Option<(u64, Instant)>,
    /// It has all entries that were known to be committed then.
    reached: Option<Instant>,
}

impl Progress {
    fn update(&mut self, applied: u64, committed: u64) -> bool {
        let present = (committed > 0).then(|| (committed, Instant::now()));
        for target in [self.target.take(), present].into_iter().flatten() {
            if applied < target.0 {
                self.target = Some(target);
                break;
            }
            self.reached = Some(target.1);
        }
        self.reached
            .is_some_and(|it| it.elapsed() < CONTACT_TIMEOUT)
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("name", &self.name)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
