//! The connections of one node to listeners.
//!
//! Each address has a task that dials it, and each connection has one that reads. `peers.rs` has
//! their states. All changes are made under the lock of `peers`, which then publishes a new
//! [`CallTable`]. A call reads only that. The node is never called under the lock.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, mem};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::batching::Batching;
use super::connection::{FrameSender, FramedConnection};
use super::control::{self, ControlFrame, ListenerNews};
use super::error::NetworkError;
use super::events::NetworkEvents;
use super::handshake::{Greeted, closing};
use super::lineage::Lineage;
use super::peers::{AddressState, Peer, Peers};
use super::queue::{Dropped, QueueBudget};
use super::security::Security;
use super::table::{CallTable, CallTarget};
use super::threads::NetworkThreads;
use crate::engine::Engine;
use crate::node::log::{Directory, Founders};
use crate::node::pacing::{backoff, jitter};
use crate::node::transport::CallSender;
use crate::node::{Forwarded, Node};

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Such a try costs the other machine next to nothing, and a restart is found soon.
const LONGEST_PAUSE_AT_CLOSED_PORT: Duration = Duration::from_millis(250);
/// Between two handshakes with an address in doubt lies an eighth of the doubt's age, within these
/// limits. So a short fault ends soon, and a second name of a node costs little.
const SHORTEST_DOUBT: Duration = Duration::from_millis(100);
const LONGEST_DOUBT: Duration = Duration::from_secs(30);
/// Between two looks at the node's clean-ups.
const CLEAN_UP_POLL: Duration = Duration::from_millis(2);

pub(super) struct NodeDialer {
    security: Security,
    runtime: Handle,
    origin: u64,
    fingerprint: u128,
    answers: CallSender,
    batching: Arc<Batching>,
    logs: Arc<Directory>,
    /// The node, while it listens.
    own_node: ArcSwapOption<Node>,
    events: NetworkEvents,
    budget: QueueBudget,
    peers: Mutex<Peers>,
    table: ArcSwap<CallTable>,
    turn: AtomicUsize,
    /// Tells of each change of `peers`.
    changes: watch::Sender<()>,
    /// Ends the pauses of addresses that are down: a node may be back.
    has_new_addresses: Notify,
    stopped: CancellationToken,
}

/// One connection to a node. A later one may have taken its place.
struct DialedConnection {
    origin: u64,
    outlet: Weak<FrameSender>,
}

impl DialedConnection {
    fn target<'p>(&self, peers: &'p mut Peers) -> Option<&'p mut CallTarget> {
        let target = peers.nodes.get_mut(&self.origin)?;
        (Arc::as_ptr(target.outlet.as_ref()?) == self.outlet.as_ptr()).then_some(target)
    }
}

impl NodeDialer {
    pub(super) fn new(security: &Security, threads: &NetworkThreads, node: &Node) -> Arc<Self> {
        let dialer = Arc::new(Self {
            security: security.clone(),
            runtime: threads.handle().clone(),
            origin: node.locks.engine().origin,
            fingerprint: node.fingerprint(),
            answers: CallSender::of(node),
            batching: Batching::new(CallSender::of(node)),
            logs: Arc::clone(&node.logs),
            own_node: ArcSwapOption::empty(),
            events: NetworkEvents::of(node),
            budget: QueueBudget::default(),
            peers: Mutex::default(),
            table: ArcSwap::default(),
            turn: AtomicUsize::new(0),
            changes: watch::Sender::new(()),
            has_new_addresses: Notify::new(),
            stopped: CancellationToken::new(),
        });
        if let Some(certificates) = security.certificates().cloned() {
            let events = NetworkEvents::of(node);
            dialer.spawn(async move { certificates.follow(&events).await });
        }
        dialer
    }

    /// Becomes the node's transport. The threads then run for as long as the node lives.
    pub(super) fn carry_calls(
        self: &Arc<Self>,
        node: &Node,
        threads: &Arc<NetworkThreads>,
        call_timeout: Duration,
    ) {
        let watched = Arc::downgrade(self);
        node.set_atlas(move || {
            watched
                .upgrade()
                .map_or(vec![], |own| own.table.load().places())
        });
        let (dialer, threads) = (Arc::clone(self), Arc::clone(threads));
        node.forward_with(call_timeout, move |call| {
            let _running = &threads;
            dialer.send(&call);
        });
        self.batch_calls(node);
    }

    /// Lets concurrent calls share their frames, until the node's transport changes.
    pub(super) fn batch_calls(&self, node: &Node) {
        let batching = Arc::clone(&self.batching);
        self.spawn(Arc::clone(&batching).run());
        node.send_when(move || batching.wake());
    }

    /// Sends a call to the node that claims its key, or else to the next one in turn.
    pub(super) fn send(&self, call: &Forwarded) {
        let table = self.table.load();
        let target = table
            .claimant(call.position())
            .or_else(|| table.in_turn(self.turn.fetch_add(1, Ordering::Relaxed)));
        match target {
            Some(target) => self.deliver(target, call),
            None => self.events.dropped(Dropped::NotConnected),
        }
    }

    fn deliver(&self, target: &CallTarget, call: &Forwarded) {
        if let Some(outlet) = &target.outlet {
            self.batching.note_frame();
            if let Err(reason) = outlet.send(call.bytes()) {
                self.events.dropped(reason);
            }
        } else if let Some(node) = &*self.own_node.load() {
            let answers = self.answers.clone();
            _ = node.receive_with(call.bytes(), move |answer| _ = answers.answer(&answer));
        }
    }

    /// Comes before the first address.
    pub(super) fn set_lineage(&self, lineage: Lineage) {
        self.peers.lock().lineage = lineage;
    }

    /// Replaces the addresses that are never forgotten.
    pub(super) fn give(self: &Arc<Self>, addresses: Vec<Arc<str>>) {
        self.update(|peers| peers.given = addresses);
        self.has_new_addresses.notify_waiters();
    }

    /// Lets the calls for this node's own shards skip the network, until `forget_own`.
    pub(super) fn set_own_node(self: &Arc<Self>, node: &Node, address: &Arc<str>) {
        self.own_node.store(Some(Arc::new(node.clone())));
        if let Some(certificates) = self.security.certificates() {
            certificates.add_listener(address);
        }
        let own = CallTarget {
            name: Arc::clone(address),
            news: Arc::default(),
            outlet: None,
        };
        self.update(|peers| {
            peers.set(address, AddressState::LeadsTo(self.origin));
            peers.nodes.insert(self.origin, own);
        });
    }

    pub(super) fn set_own_news(self: &Arc<Self>, news: Arc<ListenerNews>) {
        self.update(|peers| {
            peers.known_logs.follow_own(&news.founders);
            if let Some(own) = peers.nodes.get_mut(&self.origin) {
                own.news = news;
            }
        });
    }

    /// Has unanswered calls sent again. The caller holds no lock.
    pub(super) fn shards_have_moved(&self) {
        self.answers.shards_have_moved();
    }

    /// The node no longer listens. Its address may become another node's.
    pub(super) fn forget_own(self: &Arc<Self>) {
        self.update(|peers| {
            if let Some(own) = peers.nodes.remove(&self.origin) {
                // That address has no task yet.
                peers.states.remove(&own.name);
                peers.disconnect(self.origin, &closing(&own.name));
                peers.former = Some(own.name);
            }
        });
        self.own_node.store(None);
    }

    /// Closes all connections, for good.
    pub(super) fn stop(self: &Arc<Self>) {
        self.stopped.cancel();
        self.update(|_| ());
    }

    pub(super) fn peers(&self) -> Vec<Peer> {
        self.peers.lock().list(self.origin)
    }

    /// Waits until each known address has been tried once, or for that time.
    pub(super) async fn settle(&self, limit: Duration) {
        let is_tried = |state: &AddressState| !matches!(state, AddressState::Connecting);
        let settled = self.wait_for(|peers| peers.states.values().all(is_tried).then_some(()));
        _ = timeout(limit, settled).await;
    }

    async fn wait_for<T>(&self, find: impl Fn(&Peers) -> Option<T>) -> T {
        let mut changes = self.changes.subscribe();
        loop {
            if let Some(found) = find(&self.peers.lock()) {
                return found;
            }
            _ = changes.changed().await;
        }
    }

    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Peers) -> T) -> T {
        let mut peers = self.peers.lock();
        let result = change(&mut peers);
        if self.stopped.is_cancelled() {
            *peers = Peers::default();
        }
        let mut new = peers.wanted();
        new.retain(|address| !peers.states.contains_key(address));
        for address in &new {
            peers.set(address, AddressState::Connecting);
        }
        self.table.store(Arc::new(peers.table()));
        drop(peers);
        for address in new {
            self.spawn(Arc::clone(self).keep_connected(address, None));
        }
        self.changes.send_replace(());
        result
    }

    /// Begins with a handshake that is over already.
    pub(super) fn start_with(self: &Arc<Self>, address: Arc<str>, greeted: Greeted) {
        self.set_lineage(greeted.welcome.lineage);
        self.update(|peers| peers.set(&address, AddressState::Connecting));
        self.spawn(Arc::clone(self).keep_connected(address, Some(greeted)));
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stopped.clone().run_until_cancelled_owned(task);
        self.runtime.spawn(task);
    }

    async fn dial(&self, address: &str, attempt: u32) -> Result<Greeted, NetworkError> {
        Greeted::open(&self.security, address, &self.events.label, attempt).await
    }

    async fn keep_connected(self: Arc<Self>, address: Arc<str>, mut first: Option<Greeted>) {
        let mut failures = 0;
        for attempt in (0..=u32::MAX).cycle() {
            // It is made before the dial, so that news during the dial end the pause too.
            let mut wake_up = std::pin::pin!(self.has_new_addresses.notified());
            let dialed = match first.take() {
                Some(greeted) => Ok(greeted),
                None => self.dial(&address, attempt).await,
            };
            let error = match dialed.and_then(|greeted| self.admit(&address, greeted)) {
                Ok(()) => {
                    let since = Instant::now();
                    let error = self.follow(&address).await;
                    // Only a connection that has lasted resets the backoff. Otherwise a listener
                    // that ends each one at once would be dialed at the highest rate.
                    if since.elapsed() > LONGEST_PAUSE {
                        failures = 0;
                    }
                    wake_up.set(self.has_new_addresses.notified());
                    error
                }
                Err(error) => error,
            };
            let is_news = self.is_news(&address, &error, failures);
            self.events.failed(&error, is_news);
            let longest = if error.is_closed_port() {
                LONGEST_PAUSE_AT_CLOSED_PORT
            } else {
                LONGEST_PAUSE
            };
            if !self.note_failure(&address, error) {
                return;
            }
            let pause = backoff(FIRST_PAUSE, failures, longest);
            failures = failures.saturating_add(1);
            tokio::select! {
                () = sleep(jitter(pause, self.origin, attempt)) => {}
                () = wake_up => sleep(FIRST_PAUSE).await,
            }
        }
    }

    /// Waits until an address that leads to a node is down, and returns why.
    async fn follow(self: &Arc<Self>, address: &Arc<str>) -> NetworkError {
        let down = self.wait_for(|peers| match peers.states.get(address)? {
            AddressState::Down(error) => Some(error.clone()),
            _ => None,
        });
        tokio::select! {
            biased;
            error = down => error,
            never = self.dial_while_in_doubt(address) => match never {},
        }
    }

    async fn dial_while_in_doubt(self: &Arc<Self>, address: &Arc<str>) -> ! {
        let mut attempt = 0_u32;
        loop {
            self.wait_for(|peers| peers.doubt(address).map(drop)).await;
            let since = Instant::now();
            while self.peers.lock().doubt(address).is_some() {
                sleep((since.elapsed() / 8).clamp(SHORTEST_DOUBT, LONGEST_DOUBT)).await;
                attempt = attempt.wrapping_add(1);
                if let Ok(greeted) = self.dial(address, attempt).await {
                    _ = self.admit(address, greeted);
                }
            }
        }
    }

    /// Checks the node that has answered, and notes that the address leads there. It keeps the
    /// connection, unless that node has one.
    fn admit(self: &Arc<Self>, address: &Arc<str>, greeted: Greeted) -> Result<(), NetworkError> {
        let Greeted {
            mut connection,
            welcome,
            news,
        } = greeted.check(self.fingerprint, address)?;
        if !self.peers.lock().lineage.follow(welcome.lineage) {
            let address = address.to_string();
            return Err(NetworkError::OtherStore { address });
        }
        let origin = welcome.origin;
        if origin != self.origin {
            self.hear_of_logs(address, &news)?;
        }
        let outlet = Arc::new(connection.open(&self.budget));
        let line = DialedConnection {
            origin,
            outlet: Arc::downgrade(&outlet),
        };
        let target = CallTarget {
            name: welcome.address,
            news,
            outlet: Some(outlet),
        };
        let is_new = self.update(|peers| {
            peers.set(address, AddressState::LeadsTo(origin));
            let is_new = origin != self.origin && !peers.nodes.contains_key(&origin);
            if is_new {
                peers.nodes.insert(origin, target);
            }
            is_new
        });
        if is_new {
            self.spawn(Arc::clone(self).read(Arc::clone(address), line, connection));
            self.answers.reconnected(origin);
            self.answers.shards_have_moved();
        }
        Ok(())
    }

    /// Tells the node's replicas of a listener's logs. Fails if no call may go there.
    fn hear_of_logs(&self, address: &str, news: &ListenerNews) -> Result<(), NetworkError> {
        self.logs.hear(address, &news.founders);
        let followed = self.peers.lock().known_logs.follow(&news.founders);
        followed.map_err(|log| NetworkError::RivalLog {
            address: address.to_owned(),
            log,
        })
    }

    /// Whether an operator should hear of a failure, which follows so many others. A listener that
    /// has shut down is none.
    fn is_news(&self, address: &Arc<str>, error: &NetworkError, failures: u32) -> bool {
        let peers = self.peers.lock();
        if error.is_lasting() {
            return !matches!(peers.states.get(address), Some(AddressState::Down(last)) if last.is_lasting());
        }
        let is_closed = matches!(error, NetworkError::Closed { .. });
        failures == 0 && !is_closed && peers.former.as_ref() != Some(address)
    }

    /// Returns whether the address is still needed.
    fn note_failure(self: &Arc<Self>, address: &Arc<str>, error: NetworkError) -> bool {
        let is_rival = matches!(error, NetworkError::RivalLog { .. });
        let (is_wanted, is_needed) = self.update(|peers| {
            peers.set(address, AddressState::Down(error));
            let is_wanted = peers.wanted().contains(address);
            let is_needed = is_wanted || peers.connected().next().is_none();
            if !is_needed {
                peers.states.remove(address);
            }
            (is_wanted, is_needed)
        });
        // A rival that is still dialed counts for as long as it answers.
        if !is_needed || !(is_wanted || is_rival) {
            self.logs.hear(address, &Founders::default());
        }
        is_needed
    }

    /// Passes on what comes over a connection, until that ends. After its node is removed, the
    /// listener still answers the calls that it has.
    async fn read(
        self: Arc<Self>,
        address: Arc<str>,
        line: DialedConnection,
        mut connection: FramedConnection,
    ) {
        self.events.connected(&address);
        scopeguard::defer! { self.events.disconnected(); }
        let reading = connection.read_all(|frames| {
            for frame in frames {
                if !control::is_control(frame) {
                    self.batching.note_answer();
                    if self.answers.answer(frame).is_err() {
                        self.events.bad_message();
                    }
                } else if let Some(ControlFrame::News(news)) = control::read(frame) {
                    self.take_news(&line, news);
                }
            }
        });
        let cause = reading.await.err();
        let cause = cause.unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
        self.disconnect(&line, &NetworkError::unreachable(&address, cause));
    }

    /// The outlet is dropped, so this side of the connection is closed.
    fn disconnect(self: &Arc<Self>, line: &DialedConnection, error: &NetworkError) {
        self.update(|peers| {
            if line.target(peers).is_some() {
                peers.disconnect(line.origin, error);
            }
        });
    }

    fn take_news(self: &Arc<Self>, line: &DialedConnection, news: ListenerNews) {
        let addresses = self.peers.lock().addresses_of(line.origin);
        for address in addresses {
            let refusal = self.hear_of_logs(&address, &news).err();
            if let Some(error) = refusal.or_else(|| news.is_closing.then(|| closing(&address))) {
                return self.disconnect(line, &error);
            }
        }
        let news = Arc::new(news);
        let before = self.update(|peers| {
            let target = line.target(peers)?;
            Some(mem::replace(&mut target.news, Arc::clone(&news)))
        });
        let Some(before) = before else { return };
        if before.addresses != news.addresses {
            self.has_new_addresses.notify_waiters();
        }
        if !before.claims.iter().eq(news.claims.iter()) {
            self.answers.shards_have_moved();
        }
    }
}

/// Waits until the releases that the node has begun in the background have their answers.
pub(in crate::node) async fn deliver_clean_ups(
    engine: &Engine,
    call_timeout: Duration,
) -> Result<(), NetworkError> {
    let since = Instant::now();
    let begun_by = engine.time.precise_now();
    let coordinator = engine.any_coordinator();
    while coordinator.is_some_and(|own| own.has_clean_ups_begun_by(begun_by)) {
        if since.elapsed() > call_timeout {
            return Err(NetworkError::Undelivered);
        }
        sleep(CLEAN_UP_POLL).await;
    }
    Ok(())
}
