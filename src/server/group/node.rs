//! The state that the tasks of a group's node share, and its view of the master.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::machine::TableMachine;
use super::master::Masters;
use super::outcomes::LoggedOutcomes;
use crate::raft::pipes::{Pipe, Pipes};
use crate::raft::wire::encode;
use crate::raft::{self, KnownLeader, Outage};
use crate::server::keyspace::SharedKeyspaces;
use crate::server::table::DbUsage;
use crate::server::topology::{Topology, TopologyNode};

const CATCHING_UP: &str = "LOADING this node is catching up";

pub(crate) struct ServerGroup {
    pub(crate) member: Arc<raft::RaftMember>,
    pub(super) machine: Arc<TableMachine>,
    pub(super) shards: Arc<SharedKeyspaces>,
    pub(super) outcomes: Arc<LoggedOutcomes>,
    /// The pipes from this node to itself.
    pub(super) loopback: Arc<Pipes>,
    /// The pipes that other nodes or this one have opened, each with its encoded purpose.
    pub(super) opened: mpsc::UnboundedSender<(Pipe, BytesMut)>,
    pub(super) incoming: tokio::sync::Mutex<mpsc::UnboundedReceiver<(Pipe, BytesMut)>>,
    /// When each node has last failed to report its subscribers.
    pub(super) silent: Mutex<HashMap<u64, Instant>>,
    /// The [master](super::master). `None` while clients can be sent to none.
    pub(crate) master: watch::Sender<Option<u64>>,
    pub(super) masters: Mutex<Masters>,
    pub(super) view: Mutex<GroupView>,
    /// This node has lacked entries for longer than a failover takes, and so lacks messages.
    pub(super) is_far_behind: AtomicBool,
    /// The writer ID of the keyspace that is open. It changes only while `serving` is `None`, which
    /// publishes it.
    pub(super) writer: AtomicU64,
    /// The node shuts down, and has handed over. It forwards no more commands.
    pub(crate) has_left: watch::Sender<bool>,
}

/// The result of the last review (`view.rs`).
#[derive(Clone, Copy)]
pub(super) struct GroupView {
    pub(super) reviewed: Instant,
    /// For how long the node has reached no leader, and has lacked entries.
    pub(super) cut_off_for: Duration,
    pub(super) behind_for: Duration,
    pub(super) last_master: Option<u64>,
}

impl Deref for ServerGroup {
    type Target = raft::RaftMember;

    fn deref(&self) -> &raft::RaftMember {
        &self.member
    }
}

impl ServerGroup {
    pub(super) fn new(
        member: raft::RaftMember,
        machine: Arc<TableMachine>,
        shards: Arc<SharedKeyspaces>,
    ) -> Self {
        let (opened, incoming) = mpsc::unbounded_channel();
        Self {
            member: Arc::new(member),
            outcomes: Arc::clone(&machine.outcomes),
            machine,
            shards,
            loopback: Arc::default(),
            opened,
            incoming: incoming.into(),
            silent: Mutex::default(),
            master: watch::Sender::default(),
            masters: Mutex::default(),
            view: Mutex::new(GroupView {
                reviewed: Instant::now(),
                cut_off_for: Duration::ZERO,
                behind_for: Duration::ZERO,
                last_master: None,
            }),
            is_far_behind: false.into(),
            writer: 0.into(),
            has_left: watch::Sender::default(),
        }
    }

    /// The founder's ID, which distinguishes two groups of one name.
    pub(crate) fn id(&self) -> Option<String> {
        Some(format!("{:016x}", self.founder()?))
    }

    pub(super) async fn wait_for_pipes(&self, leader: &KnownLeader) {
        if leader.node != self.node {
            self.contacts.wait_until(leader.node, true).await;
        }
    }

    pub(super) fn pipes_to(&self, leader: &KnownLeader) -> io::Result<Arc<Pipes>> {
        if leader.node == self.node {
            return Ok(Arc::clone(&self.loopback));
        }
        let offline = || io::Error::other(format!("this node can't connect to {}", leader.address));
        self.contacts.pipes(leader.node).ok_or_else(offline)
    }

    /// Why clients should not be sent here.
    pub(crate) fn outage(&self) -> Option<String> {
        Some(match self.member.outage()? {
            Outage::Unavailable => self.unavailable(None),
            Outage::CatchingUp => CATCHING_UP.to_owned(),
        })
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
            self.contacts.broadcast(encode(&naming));
        }
    }

    /// For how long this node has reached no leader, if that is longer than a failover takes.
    pub(crate) fn cut_off_for(&self) -> Option<Duration> {
        let time = self.view.lock().cut_off_for;
        (time > self.timing.isolation() && !self.reaches_leader()).then_some(time)
    }

    /// Whether this node is the master and has just lost a majority. Its clients will soon time out
    /// or move, and then not know that a command which waits here has not run.
    pub(super) fn is_stranded_master(&self) -> bool {
        let isolation = self.timing.isolation();
        let time = self.view.lock().cut_off_for;
        let voters = self.voters();
        let online = voters.iter().filter(|voter| self.is_online(**voter));
        (isolation / 6..3 * isolation).contains(&time)
            && self.is_named_master()
            && 2 * online.count() <= voters.len()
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
        let master = *self.master.borrow();
        let members = self
            .addresses()
            .into_iter()
            .map(|(node, address)| TopologyNode {
                address,
                shards: if Some(node) == master {
                    vec![0]
                } else {
                    vec![]
                },
                is_myself: node == self.node,
                is_replica: Some(node) != master,
                is_offline: Some(node) != master && !self.is_online(node),
            });
        Topology {
            members: members.collect(),
            shards: 1,
        }
    }

    /// The number, the memory and the databases of the locks that this node has as a follower.
    pub(crate) fn held(&self) -> (usize, usize, Vec<DbUsage>) {
        self.machine.held()
    }
}

impl fmt::Debug for ServerGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerGroup")
            .field("name", &self.name)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
