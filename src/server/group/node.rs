//! The state that the tasks of a group's node share, and its view of the leader.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use bytes::BytesMut;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use super::contacts::{Contacts, Control};
use super::history::History;
use super::link::Links;
use super::machine::Machine;
use super::master::Masters;
use super::outcomes::Outcomes;
use super::pipes::{Pipe, Pipes};
use super::rejoin::log_end;
use super::store::Store;
use super::timing::Timing;
use super::types::{Types, position};
use super::wire::{Dialer, encode};
use crate::server::keyspace::{Capacity, Shards};
use crate::server::log::Log;
use crate::server::table::Usage;
use crate::server::topology::{Member, Topology};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

const CATCHING_UP: &str = "LOADING this node is catching up";
const REMOVED: &str = "this node was removed from the group: stop it, and delete its directory";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(super) node: u64,
    pub(crate) term: u64,
    pub(crate) address: String,
}

impl Leader {
    /// Whether both are the same node in the same Raft term, at any address.
    pub(super) fn is(&self, other: &Self) -> bool {
        (self.node, self.term) == (other.node, other.term)
    }
}

/// The keyspace that is open on the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Serving {
    pub(super) term: u64,
    pub(super) writer: u64,
}

pub(crate) struct Group {
    pub(crate) name: String,
    pub(super) node: u64,
    pub(super) peers: Vec<String>,
    pub(super) raft: Raft<Types, Machine>,
    /// The runtime that serves the clients.
    pub(super) runtime: Handle,
    /// The runtime of [Raft's thread](super::thread).
    pub(super) raft_runtime: Handle,
    pub(super) machine: Machine,
    pub(super) log: Arc<Log>,
    pub(super) shards: Arc<Shards>,
    pub(super) history: Arc<History>,
    pub(super) dialer: Dialer,
    pub(super) links: Arc<Links>,
    pub(super) store: Store,
    pub(super) timing: Arc<Timing>,
    pub(super) contacts: Arc<Contacts>,
    pub(super) outcomes: Arc<Outcomes>,
    /// The pipes from this node to itself, and those from each other process.
    pub(super) loopback: Arc<Pipes>,
    pub(super) accepted: Mutex<HashMap<u64, Weak<Pipes>>>,
    /// The pipes that other nodes or this one have opened, each with its encoded purpose.
    pub(super) opened: mpsc::UnboundedSender<(Pipe, BytesMut)>,
    pub(super) incoming: tokio::sync::Mutex<mpsc::UnboundedReceiver<(Pipe, BytesMut)>>,
    /// When a node of another version was last logged.
    pub(super) warned_of_version: Mutex<Option<Instant>>,
    pub(super) acceptor: TlsAcceptor,
    /// `None` while this node is in contact with no leader.
    pub(crate) leader: watch::Sender<Option<Leader>>,
    /// The highest Raft term of a leader that has called this node, and the time of its last call.
    pub(super) heard: Mutex<Option<(u64, Instant)>>,
    /// When this node has last granted a pre-vote.
    pub(super) pre_voted: Mutex<Option<Instant>>,
    pub(super) may_campaign: AtomicBool,
    /// The [master](super::master). `None` while clients can be sent to none.
    pub(crate) master: watch::Sender<Option<u64>>,
    pub(super) masters: Mutex<Masters>,
    /// Notified when `masters` has changed.
    pub(super) has_news: Notify,
    /// For how long this node has reached no leader.
    pub(super) cut_off_for: Mutex<Duration>,
    /// This node has lacked entries for longer than a failover takes, and so lacks messages.
    pub(super) is_far_behind: AtomicBool,
    /// The number of entries that a leader has said are committed.
    pub(super) committed: AtomicU64,
    /// Whether this node has all entries but those of the last seconds.
    pub(super) is_up_to_date: AtomicBool,
    /// The keyspace has skipped tokens, and that has not committed. `serving` publishes it.
    pub(super) is_skipping: AtomicBool,
    pub(super) serving: watch::Sender<Option<Serving>>,
    /// When the batch that is in flight was proposed.
    pub(super) committing: Mutex<Option<Instant>>,
    /// The keyspace refuses all commands, or all grants.
    pub(super) is_refusing: AtomicBool,
    /// The node to which an operator has asked this one to hand over.
    pub(super) transfer_target: watch::Sender<Option<u64>>,
    pub(super) is_leaving: watch::Sender<bool>,
    /// The node shuts down, and has handed over. It forwards no more commands.
    pub(crate) has_left: watch::Sender<bool>,
    /// Held during a change of the members.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Why this node is in no group.
    pub(super) founding_error: Mutex<Option<String>>,
}

impl Group {
    /// The founder's ID, which distinguishes two groups of one name.
    pub(crate) fn id(&self) -> Option<String> {
        Some(format!("{:016x}", self.history.founder()?))
    }

    pub(super) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(super) fn members(&self) -> Arc<StoredMembershipOf<Types>> {
        Arc::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// The leader sends a node no entry that removes it, so the node learns of that from the
    /// others.
    pub(super) fn is_removed(&self) -> bool {
        let members = self.members();
        let own = log_end(members.log_id().map(position));
        members.get_node(&self.node).is_some()
            && self.contacts.removal().is_some_and(|removal| removal > own)
    }

    pub(super) async fn wait_for_pipes(&self, leader: &Leader) {
        if leader.node != self.node {
            self.contacts.wait_until(leader.node, true).await;
        }
    }

    pub(super) fn pipes_to(&self, leader: &Leader) -> io::Result<Arc<Pipes>> {
        if leader.node == self.node {
            return Ok(Arc::clone(&self.loopback));
        }
        let contact = self.contacts.get(leader.node);
        let offline = || io::Error::other(format!("this node can't connect to {}", leader.address));
        Ok(contact.ok_or_else(offline)?.pipes)
    }

    pub(super) fn on_leader_call(&self, request: &AppendEntriesRequest<Types>) {
        let committed = request.leader_commit.map_or(0, |commit| commit.index + 1);
        self.committed.fetch_max(committed, Ordering::Relaxed);
        let mut heard = self.heard.lock();
        *heard = (*heard).max(Some((request.vote.leader_id.term, Instant::now())));
    }

    /// Whether a leader has called this node, and its next heartbeats are overdue.
    pub(super) fn misses_leader(&self) -> bool {
        let heard = *self.heard.lock();
        let limit = 2 * self.timing.heartbeat() + self.timing.of(1, 0);
        heard.is_some_and(|(_, at)| at.elapsed() > limit) && self.serving.borrow().is_none()
    }

    /// The capacity of this node's log. It is lower if the disks of other voters are nearly full.
    pub(super) fn capacity(&self) -> Capacity {
        let own = *self.log.capacity.borrow();
        let low = self.links.low_on_disk.lock().clone();
        if own.is_low() || low.is_empty() {
            return own;
        }
        let voters: Vec<_> = self.members().voter_ids().collect();
        let fit = voters.iter().filter(|voter| !low.contains(voter)).count();
        if fit == voters.len() {
            own
        } else if 2 * fit > voters.len() {
            Capacity::Tight
        } else {
            Capacity::Low
        }
    }

    /// Passes the log's capacity on to the keyspace, until the log ends.
    pub(super) async fn follow_capacity(&self) {
        let mut own = self.log.capacity.clone();
        while !matches!(timeout(POLL_INTERVAL, own.changed()).await, Ok(Err(_))) {
            let capacity = self.capacity();
            self.shards.set_capacity(0, capacity);
            let is_quiet = self
                .shards
                .with(0, |keyspace| !keyspace.recovery_wait().is_zero());
            let is_refusing = is_quiet == Some(true) || matches!(capacity, Capacity::None(_));
            self.is_refusing.store(is_refusing, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_low_on_disk(&self) -> bool {
        self.log.capacity.borrow().is_low()
    }

    /// Whether this node is the leader, and a command would succeed.
    pub(super) fn is_ready_leader(&self) -> bool {
        let limit = self.timing.ready();
        self.serving.borrow().is_some()
            && !self.is_refusing.load(Ordering::Relaxed)
            && self
                .committing
                .lock()
                .is_none_or(|since| since.elapsed() < limit)
    }

    /// Whether this node leads, and the log has all tokens (`skip.rs`).
    pub(super) fn vouches_for_tokens(&self) -> bool {
        if self.serving.borrow().is_none() || self.is_skipping.load(Ordering::Relaxed) {
            return false;
        }
        // After a pause of this process, `serving` is out of date.
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        let limit = self.timing.contact();
        let is_recent = acked.is_some_and(|acked| acked.elapsed() < limit);
        self.voters() == 1 || is_recent && self.history.skip.is_awake_for(limit)
    }

    /// Why clients should not be sent here. A node that lacks entries can't stand in for another
    /// that restarts.
    pub(crate) fn outage(&self) -> Option<String> {
        let leader = self.leader.borrow().as_ref().map(|leader| leader.node);
        let is_ready = leader.is_some_and(|node| match self.contacts.get(node) {
            _ if node == self.node => self.is_ready_leader(),
            Some(contact) => {
                contact
                    .answered
                    .is_some_and(|answered| answered.elapsed() < self.timing.ready())
                    && contact.report.is_some_and(|report| report.is_ready)
            }
            None => false,
        });
        if !is_ready || self.is_removed() || *self.is_leaving.borrow() {
            return Some(self.unavailable(None));
        }
        let is_behind = self.lacks_entries() || self.history.obstacle().is_some();
        is_behind.then(|| CATCHING_UP.to_owned())
    }

    /// Whether this node follows a leader, and is more than a few seconds behind it.
    pub(super) fn lacks_entries(&self) -> bool {
        self.follows() && !self.is_up_to_date.load(Ordering::Relaxed)
    }

    /// Whether another node is the leader.
    pub(crate) fn follows(&self) -> bool {
        let leader = self.leader.borrow();
        leader
            .as_ref()
            .is_some_and(|leader| leader.node != self.node)
    }

    /// Whether this node is fit to be the master.
    pub(super) fn can_serve(&self) -> bool {
        self.reaches_leader() && !self.is_far_behind() && !*self.has_left.borrow()
    }

    /// Whether this node is the master, even if it can't serve.
    pub(crate) fn is_named_master(&self) -> bool {
        let naming = self.masters.lock().naming;
        naming.is_some_and(|naming| naming.node == self.node)
    }

    /// Names the master as the leader of that Raft term, and tells the other nodes.
    pub(super) fn name_master(&self, term: u64, node: u64, must_yield: bool) {
        let naming = self.masters.lock().name(term, node, must_yield);
        if let Some(naming) = naming {
            self.contacts.broadcast(&encode(&Control::Naming(naming)));
        }
    }

    /// Whether this node is the leader, or can forward to it.
    pub(crate) fn reaches_leader(&self) -> bool {
        let leader = self.leader.borrow().as_ref().map(|leader| leader.node);
        leader.is_some_and(|node| node == self.node || self.contacts.is_online(node))
    }

    /// For how long this node has reached no leader, if that is longer than a failover takes.
    pub(crate) fn cut_off_for(&self) -> Option<Duration> {
        let time = *self.cut_off_for.lock();
        (time > self.timing.isolation() && !self.reaches_leader()).then_some(time)
    }

    /// Whether this node is the master and has just lost a majority. Its clients will soon time out
    /// or move, and then not know that a command which waits here has not run.
    pub(super) fn is_stranded_master(&self) -> bool {
        let isolation = self.timing.isolation();
        let time = *self.cut_off_for.lock();
        let is_online = |voter: &u64| *voter == self.node || self.contacts.is_online(*voter);
        (isolation / 6..3 * isolation).contains(&time)
            && self.is_named_master()
            && 2 * self.members().voter_ids().filter(is_online).count() <= self.voters()
    }

    pub(crate) fn is_far_behind(&self) -> bool {
        self.is_far_behind.load(Ordering::Relaxed) && self.lacks_entries()
    }

    /// The error for a new subscriber, if this node gets no messages.
    pub(crate) fn isolation(&self) -> Option<String> {
        if self.cut_off_for().is_some() {
            return Some(self.unavailable(None));
        }
        self.is_far_behind().then(|| CATCHING_UP.to_owned())
    }

    /// Why this node takes no part in a group, if there is a reason.
    pub(super) fn obstacle(&self) -> Option<String> {
        let obstacle = self
            .history
            .obstacle()
            .or(self.is_removed().then_some(REMOVED));
        obstacle
            .map(str::to_owned)
            .or_else(|| self.founding_error.lock().clone())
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

    /// For clients: the master has all slots, and the other nodes are its replicas.
    pub(crate) fn topology(&self) -> Topology {
        let metrics = self.metrics();
        let master = *self.master.borrow();
        let members = metrics.membership_config.nodes().map(|(node, at)| Member {
            address: at.addr.clone(),
            shards: if Some(*node) == master {
                vec![0]
            } else {
                vec![]
            },
            is_myself: *node == self.node,
            is_replica: Some(*node) != master,
            is_offline: *node != self.node
                && Some(*node) != master
                && !self.contacts.is_online(*node),
        });
        Topology {
            members: members.collect(),
            shards: 1,
        }
    }

    pub(crate) fn voters(&self) -> usize {
        self.members().voter_ids().count()
    }

    /// The number, the memory and the databases of the locks that this node has as a follower.
    pub(crate) fn held(&self) -> (usize, usize, Vec<Usage>) {
        self.machine.held()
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
