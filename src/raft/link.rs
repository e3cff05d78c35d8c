//! A connection to another node, for one kind of calls.
//!
//! A connection takes three round trips to open, and `openraft` makes new clients for each
//! election. So a task of its own keeps each one, and opens it as soon as the node is online. A
//! call that was given up still runs to its end.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::type_config::alias::StoredMembershipOf;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::call::RaftCall;
use super::contacts::Contacts;
use super::observer::{RaftObserver, RaftTask};
use super::timing::within;
use super::types::{Types, size};
use super::wire::{DialPurpose, RaftDialer, receive_bytes, send};
use crate::secret::tls::stream::PeerStream;

/// The failures of a node are logged at this interval. All are counted.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a connection is opened without a call.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// The transfer of an append may take this many times its usual limit, as long as the node is
/// online.
const TRANSFER_FACTOR: u32 = 8;

/// Heartbeats and elections must not wait behind entries, which wait for the other node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum RaftLane {
    Entries,
    Heartbeats,
    Elections,
    Queries,
}

type QueuedCall = (RaftCall, oneshot::Sender<io::Result<Vec<u8>>>);

/// The connections of this node. Their tasks end when it is dropped.
pub(super) struct RaftLinks {
    pub(super) shared: Arc<LinkContext>,
    /// The nodes whose disks were nearly full at their last heartbeat.
    pub(super) low_on_disk: Mutex<HashSet<u64>>,
    queues: Mutex<HashMap<(u64, RaftLane), mpsc::Sender<QueuedCall>>>,
}

/// The state that the tasks of the links share.
pub(super) struct LinkContext {
    node: u64,
    pub(super) dialer: RaftDialer,
    contacts: Arc<Contacts>,
    observer: Arc<dyn RaftObserver>,
    members: Mutex<HashMap<u64, PeerLocation>>,
}

#[derive(Default)]
struct PeerLocation {
    /// The address in the log, and the one at which the node was found instead. Both are read at
    /// each connection.
    address: String,
    moved_to: Option<String>,
    logged: Option<Instant>,
}

impl LinkContext {
    fn address(&self, node: u64) -> String {
        let members = self.members.lock();
        let member = members
            .get(&node)
            .map(|member| member.moved_to.as_ref().unwrap_or(&member.address));
        member.cloned().unwrap_or_default()
    }

    fn note_failure(&self, node: u64, error: &io::Error) {
        let mut members = self.members.lock();
        let is_due = |member: &&mut PeerLocation| {
            member
                .logged
                .is_none_or(|logged| logged.elapsed() > LOG_INTERVAL)
        };
        let is_due = members
            .get_mut(&node)
            .filter(is_due)
            .map(|member| member.logged = Some(Instant::now()));
        drop(members);
        match is_due {
            Some(()) => self.observer.fail(
                RaftTask::Peer,
                &format_args!("a node can't be reached: {error}"),
            ),
            None => self.observer.count(RaftTask::Peer),
        }
    }
}

impl RaftLinks {
    pub(super) fn new(
        node: u64,
        dialer: RaftDialer,
        contacts: Arc<Contacts>,
        observer: Arc<dyn RaftObserver>,
    ) -> Self {
        let members = Mutex::default();
        Self {
            shared: Arc::new(LinkContext {
                node,
                dialer,
                contacts,
                observer,
                members,
            }),
            low_on_disk: Mutex::default(),
            queues: Mutex::default(),
        }
    }

    pub(super) fn address(&self, node: u64) -> String {
        self.shared.address(node)
    }

    pub(super) fn note_failure(&self, node: u64, error: &io::Error) {
        self.shared.note_failure(node, error);
    }

    pub(super) fn set_address(&self, node: u64, address: &str) {
        let mut members = self.shared.members.lock();
        let member = members.entry(node).or_default();
        if member.address != address {
            address.clone_into(&mut member.address);
            member.moved_to = None;
        }
    }

    /// Also closes the connections to nodes that are no longer members.
    pub(super) fn set_members(&self, members: &StoredMembershipOf<Types>) {
        members
            .nodes()
            .for_each(|(node, at)| self.set_address(*node, &at.addr));
        let is_member = |node: &u64| members.get_node(node).is_some();
        self.shared.members.lock().retain(|node, _| is_member(node));
        self.low_on_disk.lock().retain(is_member);
        self.queues.lock().retain(|(node, _), _| is_member(node));
    }

    pub(super) fn set_moved(&self, mut moved: HashMap<u64, String>) {
        for (node, member) in &mut *self.shared.members.lock() {
            member.moved_to = moved.remove(node).or(member.moved_to.take());
        }
    }

    /// The other members that this node has no connection to.
    pub(super) fn offline(&self) -> impl Iterator<Item = u64> {
        let members: Vec<_> = self.shared.members.lock().keys().copied().collect();
        let is_offline =
            |node: &u64| *node != self.shared.node && !self.shared.contacts.is_online(*node);
        members.into_iter().filter(is_offline)
    }

    /// Opens the connections that this node needs if it stands for election, and wins.
    pub(super) fn prepare(&self, node: u64) {
        for lane in [RaftLane::Entries, RaftLane::Heartbeats, RaftLane::Elections] {
            self.queue(node, lane);
        }
    }

    fn queue(&self, node: u64, lane: RaftLane) -> mpsc::Sender<QueuedCall> {
        let start = || {
            let (queue, calls) = mpsc::channel(2);
            let link = RaftLink {
                shared: Arc::clone(&self.shared),
                node,
                stream: None,
            };
            tokio::spawn(link.run(calls));
            queue
        };
        self.queues
            .lock()
            .entry((node, lane))
            .or_insert_with(start)
            .clone()
    }

    /// Returns the bytes of the answer.
    pub(super) async fn call(&self, node: u64, call: RaftCall) -> io::Result<Vec<u8>> {
        let lane = match call {
            RaftCall::Append(_) | RaftCall::Snapshot(..) => RaftLane::Entries,
            RaftCall::Heartbeat(..) => RaftLane::Heartbeats,
            RaftCall::Vote(_) | RaftCall::PreVote(_) | RaftCall::Transfer(_) => RaftLane::Elections,
            RaftCall::Query(_) => RaftLane::Queries,
        };
        let (reply, answer) = oneshot::channel();
        let sent = self.queue(node, lane).send((call, reply)).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        answer.await.map_err(io::Error::other)?
    }
}

struct RaftLink {
    shared: Arc<LinkContext>,
    node: u64,
    stream: Option<Box<dyn PeerStream>>,
}

impl RaftLink {
    async fn run(mut self, mut calls: mpsc::Receiver<QueuedCall>) {
        loop {
            let next = tokio::select! {
                biased;
                next = calls.recv() => next,
                () = self.wait_until_unconnected() => {
                    self.stream = self.connect().await.ok();
                    continue;
                }
            };
            let Some((call, reply)) = next else {
                return;
            };
            if reply.is_closed() {
                continue;
            }
            let was_connected = self.stream.is_some();
            let mut answer = self.exchange(&call).await;
            // The other node may have restarted since the last call. Any call may be retried.
            if was_connected
                && answer
                    .as_ref()
                    .is_err_and(|error| error.kind() != io::ErrorKind::TimedOut)
            {
                answer = self.exchange(&call).await;
            }
            let failure = answer
                .as_ref()
                .err()
                .map(|error| self.shared.note_failure(self.node, error));
            let _ = reply.send(answer);
            if failure.is_some() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns when the node is online, and this link has no connection to it. Cancel safe.
    async fn wait_until_unconnected(&mut self) {
        let contacts = &self.shared.contacts;
        if let Some(stream) = &mut self.stream {
            // No byte comes without a call. A node that was offline may have lost the connection
            // without notice.
            tokio::select! {
                _ = stream.read_u8() => {}
                () = contacts.wait_until(self.node, false) => {}
            }
            self.stream = None;
        }
        sleep(IDLE_INTERVAL).await;
        contacts.wait_until(self.node, true).await;
    }

    async fn connect(&self) -> io::Result<Box<dyn PeerStream>> {
        let address = self.shared.address(self.node);
        let purpose = DialPurpose::Raft(self.node);
        Ok(self.shared.dialer.connect(&address, purpose).await?.0)
    }

    /// After a timeout, the next call has a new connection: TCP may back off for much longer than a
    /// partition has lasted.
    async fn exchange(&mut self, call: &RaftCall) -> io::Result<Vec<u8>> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let history = &self.shared.dialer.history;
        if let Err(refusal) = history.permit(call).await {
            self.stream = Some(stream);
            return Err(refusal);
        }
        let exchange = async {
            send(&mut stream, call).await?;
            receive_bytes(&mut stream).await
        };
        let answer = within(Instant::now(), self.limit(call), exchange).await;
        let answer = answer.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        let answer = answer.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{}: {error}", self.shared.address(self.node)),
            )
        })?;
        self.stream = Some(stream);
        Ok(answer)
    }

    /// The time limit of a call that begins now. Large entries on a slow link would be lost again
    /// and again with a fixed one.
    fn limit(&self, call: &RaftCall) -> impl FnMut() -> Duration {
        let timing = &self.shared.dialer.timing;
        let start = Instant::now();
        let mut online_for = Duration::ZERO;
        move || match call {
            RaftCall::Heartbeat(..) | RaftCall::PreVote(_) => timing.answer(),
            RaftCall::Transfer(_) => timing.hand_over(),
            RaftCall::Vote(_) | RaftCall::Snapshot(..) | RaftCall::Query(_) => timing.commit(0),
            RaftCall::Append(request) => {
                let opened = self.shared.contacts.opened(self.node);
                if opened.is_some() {
                    online_for = start.elapsed();
                }
                let least = timing.commit(0);
                let size = request.entries.iter().map(size).sum();
                let transfer = TRANSFER_FACTOR * timing.commit(size).saturating_sub(least);
                // The node's other connection was lost meanwhile. This one may be lost too, and TCP
                // does not detect that while it is idle.
                if opened > Some(start) {
                    return timing.of(2, 2) + transfer;
                }
                least + online_for.min(transfer)
            }
        }
    }
}
