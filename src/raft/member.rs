//! The state that the tasks of a group's node share, and its view of the leader.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::advice::Advice;
use super::call::RaftCall;
use super::contacts::Contacts;
use super::history::PeerHistory;
use super::link::RaftLinks;
use super::log::{LogCapacity, RaftLog};
use super::machine::Adapter;
use super::observer::RaftObserver;
use super::pipes::Pipes;
use super::rejoin::log_end;
use super::store::RaftStore;
use super::timing::Timing;
use super::types::{Types, position};
use super::wire::{RaftDialer, decode};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

const REMOVED: &str = "this node was removed from the group: stop it, and delete its directory";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) node: u64,
    pub(crate) term: u64,
    pub(crate) address: String,
}

impl KnownLeader {
    /// Whether both are the same node in the same Raft term, at any address.
    pub(crate) fn is(&self, other: &Self) -> bool {
        (self.node, self.term) == (other.node, other.term)
    }
}

/// Why callers should not be sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// No leader serves, or this node does not take part.
    Unavailable,
    /// It can't stand in for another node that restarts.
    CatchingUp,
}

/// One node's part in a group.
pub(crate) struct RaftMember {
    pub(crate) name: String,
    pub(crate) node: u64,
    pub(crate) peers: Vec<String>,
    pub(super) raft: Raft<Types, Adapter>,
    /// The runtime of the service.
    pub(crate) runtime: Handle,
    /// The runtime of [Raft's thread](super::thread).
    pub(crate) raft_runtime: Handle,
    pub(super) adapter: Adapter,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) observer: Arc<dyn RaftObserver>,
    pub(super) advice: &'static Advice,
    pub(super) history: Arc<PeerHistory>,
    pub(super) dialer: RaftDialer,
    pub(super) links: Arc<RaftLinks>,
    pub(super) store: RaftStore,
    pub(crate) timing: Arc<Timing>,
    pub(crate) contacts: Arc<Contacts>,
    /// The pipes from each other process.
    pub(super) accepted: Mutex<HashMap<u64, Weak<Pipes>>>,
    /// When a node of another version was last logged.
    pub(super) warned_of_version: Mutex<Option<Instant>>,
    /// `None` while this node is in contact with no leader.
    pub(crate) leader: watch::Sender<Option<KnownLeader>>,
    /// The highest Raft term of a leader that has called this node, and the time of its last call.
    pub(super) heard: Mutex<Option<(u64, Instant)>>,
    /// When this node has last granted a pre-vote.
    pub(super) pre_voted: Mutex<Option<Instant>>,
    pub(super) may_campaign: AtomicBool,
    /// Notified when the service has heard from another node.
    pub(super) has_news: Notify,
    /// The number of entries that a leader has said are committed.
    pub(super) committed: AtomicU64,
    /// Whether this node has all entries but those of the last seconds.
    pub(super) is_up_to_date: AtomicBool,
    /// The service has skipped tokens, and that has not committed. `serving` publishes it.
    pub(crate) is_skipping: AtomicBool,
    /// The Raft term in which the service of this node serves.
    pub(crate) serving: watch::Sender<Option<u64>>,
    /// When the batch that is in flight was proposed.
    pub(super) committing: Mutex<Option<Instant>>,
    /// The service refuses all calls, or all grants.
    pub(super) is_refusing: AtomicBool,
    /// The node to which an operator has asked this one to hand over.
    pub(super) transfer_target: watch::Sender<Option<u64>>,
    pub(super) is_leaving: watch::Sender<bool>,
    /// Held during a change of the members.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Why this node is in no group.
    pub(super) founding_error: Mutex<Option<String>>,
}

impl RaftMember {
    /// The founder's ID, which distinguishes two groups of one name.
    pub(crate) fn founder(&self) -> Option<u64> {
        self.history.founder()
    }

    pub(super) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(super) fn members(&self) -> Arc<StoredMembershipOf<Types>> {
        Arc::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// The leader sends a node no entry that removes it, so the node learns of that from the
    /// others.
    pub(crate) fn is_removed(&self) -> bool {
        let members = self.members();
        let own = log_end(members.log_id().map(position));
        members.get_node(&self.node).is_some()
            && self.contacts.removal().is_some_and(|removal| removal > own)
    }

    /// The ID and the address of each member.
    pub(crate) fn addresses(&self) -> Vec<(u64, String)> {
        let members = self.members();
        members
            .nodes()
            .map(|(node, at)| (*node, at.addr.clone()))
            .collect()
    }

    pub(crate) fn has_member(&self, node: u64) -> bool {
        self.members().get_node(&node).is_some()
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        self.members().voter_ids().collect()
    }

    pub(crate) fn is_online(&self, node: u64) -> bool {
        node == self.node || self.contacts.is_online(node)
    }

    /// Returns the [answer](super::RaftService::answer) of another node's service.
    pub(crate) async fn ask(&self, node: u64, query: Vec<u8>) -> io::Result<Vec<u8>> {
        decode(&self.links.call(node, RaftCall::Query(query)).await?)
    }

    /// Whether its directory may be an old copy, and other nodes have to vouch for it.
    pub(crate) fn is_suspect(&self) -> bool {
        self.history.obstacle().is_some()
    }

    /// Whether this node has to [skip](super::skip) tokens before it serves.
    pub(crate) fn owes_skip(&self) -> bool {
        self.history.skip.is_owed()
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
        let limit = self.timing.overdue();
        heard.is_some_and(|(_, at)| at.elapsed() > limit) && self.serving.borrow().is_none()
    }

    /// The capacity of this node's log. It is lower if the disks of other voters are nearly full.
    pub(crate) fn capacity(&self) -> LogCapacity {
        let own = *self.log.capacity.borrow();
        let low = self.links.low_on_disk.lock().clone();
        if own.is_low() || low.is_empty() {
            return own;
        }
        let voters = self.voters();
        let fit = voters.iter().filter(|voter| !low.contains(voter)).count();
        if fit == voters.len() {
            own
        } else if 2 * fit > voters.len() {
            LogCapacity::Tight
        } else {
            LogCapacity::Low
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
        self.voters().len() == 1 || is_recent && self.history.skip.is_awake_for(limit)
    }

    pub(crate) fn outage(&self) -> Option<Outage> {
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
            return Some(Outage::Unavailable);
        }
        let is_behind = self.lacks_entries() || self.history.obstacle().is_some();
        is_behind.then_some(Outage::CatchingUp)
    }

    /// Whether this node follows a leader, and is more than a few seconds behind it.
    pub(crate) fn lacks_entries(&self) -> bool {
        self.follows() && !self.is_up_to_date.load(Ordering::Relaxed)
    }

    /// Whether another node is the leader.
    pub(crate) fn follows(&self) -> bool {
        let leader = self.leader.borrow();
        leader
            .as_ref()
            .is_some_and(|leader| leader.node != self.node)
    }

    /// Whether this node is the leader, or is connected to it.
    pub(crate) fn reaches_leader(&self) -> bool {
        let leader = self.leader.borrow().as_ref().map(|leader| leader.node);
        leader.is_some_and(|node| self.is_online(node))
    }

    /// Why this node takes no part in a group, if there is a reason.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let obstacle = self
            .history
            .obstacle()
            .or(self.is_removed().then_some(REMOVED));
        obstacle
            .map(str::to_owned)
            .or_else(|| self.founding_error.lock().clone())
    }
}

impl fmt::Debug for RaftMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftMember")
            .field("name", &self.name)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
