//! The state of the other nodes, as seen over the persistent connections to them. A node is
//! *online* while it has one.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::pipes::Pipes;
use super::rejoin::LogEnd;
use super::timing::PeerDelays;
use super::wire::encode;

/// A control message. A ping and its answer have the time of the ping, by its sender's clock.
#[derive(Serialize, Deserialize)]
pub(super) enum ControlMessage {
    Ping(Duration),
    /// With the [report](super::RaftService::report) of the node's service.
    Pong(Duration, PingReport, Vec<u8>),
    /// For the other node's [service](super::RaftService::on_message).
    Message(Vec<u8>),
}

/// A node's answer to a ping.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct PingReport {
    /// The time that a write to its disk takes.
    pub(super) sync: Duration,
    /// It is the leader, and a command would succeed there.
    pub(super) is_ready: bool,
    /// It is the leader, and the log has all tokens (`skip.rs`).
    pub(super) vouches_for_tokens: bool,
    pub(super) last: LogEnd,
    /// Its Raft term, if it misses the heartbeats of a leader and may vote.
    pub(super) leaderless: Option<u64>,
    /// The members that it can't connect to.
    pub(super) offline: BTreeSet<u64>,
    /// The entry of its committed membership, if that lacks the node that has pinged.
    pub(super) removal: Option<LogEnd>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RaftContact {
    pub(super) version: String,
    pub(super) pipes: Arc<Pipes>,
    /// `None` before its first answer.
    pub(super) report: Option<PingReport>,
    /// When the connection was opened, and when the node has last answered a ping on it.
    opened: Option<Instant>,
    pub(super) answered: Option<Instant>,
    /// The latest round trips. Their median ignores a pause of either node.
    round_trips: Vec<Duration>,
}

impl RaftContact {
    fn delays(&self) -> Option<PeerDelays> {
        let mut sorted = self.round_trips.clone();
        sorted.sort();
        Some(PeerDelays {
            round_trip: *sorted.get(sorted.len().checked_sub(1)? / 2)?,
            sync: self
                .report
                .as_ref()
                .map_or(Duration::ZERO, |report| report.sync),
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Contacts {
    /// Its receivers are notified when a node goes online or offline.
    online: watch::Sender<HashMap<u64, RaftContact>>,
    /// When each offline node was last online, or was first asked about.
    lost: Mutex<HashMap<u64, Instant>>,
}

impl Contacts {
    pub(super) fn add(&self, node: u64, version: String, pipes: Arc<Pipes>) {
        let contact = RaftContact {
            version,
            pipes,
            opened: Some(Instant::now()),
            ..RaftContact::default()
        };
        self.online
            .send_modify(|online| _ = online.insert(node, contact));
    }

    /// Returns for how long the node has been silent.
    pub(super) fn remove(&self, node: u64) -> Duration {
        let answered = self.get(node).and_then(|contact| contact.answered);
        self.lost.lock().insert(node, Instant::now());
        self.online.send_modify(|online| _ = online.remove(&node));
        answered.map_or(Duration::ZERO, |answered| answered.elapsed())
    }

    pub(crate) fn offline_for(&self, node: u64) -> Duration {
        if self.is_online(node) {
            return Duration::ZERO;
        }
        self.lost
            .lock()
            .entry(node)
            .or_insert_with(Instant::now)
            .elapsed()
    }

    pub(super) fn note_answer(&self, node: u64, round_trip: Duration, report: PingReport) {
        self.online.send_if_modified(|contacts| {
            if let Some(contact) = contacts.get_mut(&node) {
                contact.report = Some(report);
                contact.answered = Some(Instant::now());
                contact.round_trips.insert(0, round_trip);
                contact.round_trips.truncate(5);
            }
            false
        });
    }

    /// Sends a message to the services of the nodes that are online.
    pub(crate) fn broadcast(&self, message: Vec<u8>) {
        let message = &encode(&ControlMessage::Message(message));
        let contacts = self.online.borrow();
        for contact in contacts.values() {
            contact.pipes.send_control(message);
        }
    }

    pub(super) fn get(&self, node: u64) -> Option<RaftContact> {
        self.online.borrow().get(&node).cloned()
    }

    /// The pipes to a node that is online.
    pub(crate) fn pipes(&self, node: u64) -> Option<Arc<Pipes>> {
        Some(Arc::clone(&self.online.borrow().get(&node)?.pipes))
    }

    /// When the present connection to the node was opened. `None` while it is offline.
    pub(super) fn opened(&self, node: u64) -> Option<Instant> {
        self.online.borrow().get(&node)?.opened
    }

    pub(crate) fn is_online(&self, node: u64) -> bool {
        self.online.borrow().contains_key(&node)
    }

    pub(crate) async fn wait_until(&self, node: u64, is_online: bool) {
        let _ = self
            .online
            .subscribe()
            .wait_for(|online| online.contains_key(&node) == is_online)
            .await;
    }

    /// The longest delays among the nodes that are online, if any has answered.
    pub(super) fn delays(&self) -> Option<PeerDelays> {
        let contacts = self.online.borrow();
        let delays = contacts.values().filter_map(RaftContact::delays);
        delays.reduce(|one, other| PeerDelays {
            round_trip: one.round_trip.max(other.round_trip),
            sync: one.sync.max(other.sync),
        })
    }

    /// The latest entry that has removed this node, as the others report it.
    pub(super) fn removal(&self) -> Option<LogEnd> {
        let contacts = self.online.borrow();
        let reports = contacts
            .values()
            .filter_map(|report| report.report.as_ref());
        reports.filter_map(|report| report.removal).max()
    }
}
