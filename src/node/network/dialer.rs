//! The connections of one node to listeners: one to each address that it was given or has learned.
//!
//! A task for each address changes its state:
//!
//! | state | event | next state |
//! |---|---|---|
//! | connecting, down | the handshake succeeds | up |
//! | connecting, down | the listener is this very node | own, for good |
//! | connecting, down | the handshake fails | down |
//! | up | the listener is closing, is silent, has gone, or has a rival log | down |
//! | down | some node is up, and none lists the address | forgotten, unless it was given |
//!
//! All changes are made under the lock of `links`, which then publishes a new [`Table`]. A call
//! reads only that. The node is never called under the lock.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::control::News;
use super::error::NetworkError;
use super::events::Events;
use super::lineage::{KnownLogs, Lineage};
use super::link::{self, Incoming, Link};
use super::queue::{self, Budget, Dropped};
use super::security::Security;
use super::table::{Table, Target};
use super::threads::Threads;
use crate::node::log::{Directory, Founders};
use crate::node::pacing::{backoff, jitter};
use crate::node::transport::Sender;
use crate::node::{Forwarded, Node};
use crate::types::SlabMap;

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Between two looks at the node's clean-ups.
const CLEAN_UP_POLL: Duration = Duration::from_millis(2);

/// A listener that a node connects to.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Peer {
    /// Its address, as it was given or learned.
    pub address: String,
    /// Whether calls can go to it now.
    pub is_connected: bool,
    /// Why they can't, once a try has failed.
    pub error: Option<NetworkError>,
}

pub(super) struct Dialer {
    security: Security,
    runtime: Handle,
    origin: u64,
    fingerprint: u128,
    answers: Sender,
    logs: Arc<Directory>,
    /// The node, while it listens.
    own_node: ArcSwapOption<Node>,
    events: Events,
    budget: Budget,
    links: Mutex<Links>,
    table: ArcSwap<Table>,
    turn: AtomicUsize,
    /// Tells of each change of `links`.
    changes: watch::Sender<()>,
    /// Ends the pauses of links that are down: a node may be back.
    has_new_addresses: Notify,
    stopped: CancellationToken,
}

#[derive(Default)]
struct Links {
    states: SlabMap<Arc<str>, State>,
    given: Vec<Arc<str>>,
    lineage: Lineage,
    known_logs: KnownLogs,
    /// The address of the listener that this node has had.
    former: Option<Arc<str>>,
    /// The address and the news of this node's listener.
    own: Option<(Arc<str>, Arc<News>)>,
}

enum State {
    Connecting,
    Up(queue::Sender, Arc<News>),
    Down(NetworkError),
    Own,
}

impl Links {
    fn up(&self) -> impl Iterator<Item = (&queue::Sender, &Arc<News>)> {
        self.states.values().filter_map(|state| match state {
            State::Up(queue, news) => Some((queue, news)),
            _ => None,
        })
    }

    fn wanted(&self) -> BTreeSet<Arc<str>> {
        let learned = self.up().flat_map(|(_, news)| &news.addresses);
        self.given.iter().chain(learned).cloned().collect()
    }

    fn table(&self) -> Table {
        let others = self.up().map(|(queue, news)| Target {
            news: Arc::clone(news),
            queue: Some(queue.clone()),
        });
        let own = self.own.iter().map(|(_, news)| Target {
            news: Arc::clone(news),
            queue: None,
        });
        Table(others.chain(own).collect())
    }
}

impl Dialer {
    pub(super) fn new(security: &Security, threads: &Threads, node: &Node) -> Arc<Self> {
        Arc::new(Self {
            security: security.clone(),
            runtime: threads.handle.clone(),
            origin: node.locks.engine().origin,
            fingerprint: node.fingerprint(),
            answers: Sender::of(node),
            logs: Arc::clone(&node.logs),
            own_node: ArcSwapOption::empty(),
            events: Events::of(node),
            budget: Budget::default(),
            links: Mutex::default(),
            table: ArcSwap::default(),
            turn: AtomicUsize::new(0),
            changes: watch::Sender::new(()),
            has_new_addresses: Notify::new(),
            stopped: CancellationToken::new(),
        })
    }

    /// Becomes the node's transport. The threads then run for as long as the node lives.
    pub(super) fn carry_calls(
        self: &Arc<Self>,
        node: &Node,
        threads: &Arc<Threads>,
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
            dialer.send(call);
        });
    }

    /// Sends a call to the node that claims its key, or else to the next one in turn.
    pub(super) fn send(&self, call: Forwarded) {
        let table = self.table.load();
        let target = table
            .claimant(call.span().start())
            .or_else(|| table.in_turn(self.turn.fetch_add(1, Ordering::Relaxed)));
        match target {
            Some(target) => self.deliver(target, call),
            None => self.events.dropped(Dropped::NotConnected),
        }
    }

    fn deliver(&self, target: &Target, call: Forwarded) {
        if let Some(queue) = &target.queue {
            if let Err(reason) = queue.push(call.into_bytes()) {
                self.events.dropped(reason);
            }
        } else if let Some(node) = &*self.own_node.load() {
            let answers = self.answers.clone();
            _ = node.receive_with(call.bytes(), move |answer| _ = answers.answer(&answer));
        }
    }

    /// Comes before the first address.
    pub(super) fn set_lineage(&self, lineage: Lineage) {
        self.links.lock().lineage = lineage;
    }

    /// Replaces the addresses that are never forgotten.
    pub(super) fn give(self: &Arc<Self>, addresses: Vec<Arc<str>>) {
        self.update(|links| links.given = addresses);
        self.has_new_addresses.notify_waiters();
    }

    /// Lets the calls for this node's own shards skip the network, until `forget_own`.
    pub(super) fn set_own_node(self: &Arc<Self>, node: &Node, address: &Arc<str>) {
        self.own_node.store(Some(Arc::new(node.clone())));
        self.update(|links| {
            links.states.insert(Arc::clone(address), State::Own);
            links.own = Some((Arc::clone(address), Arc::default()));
        });
    }

    pub(super) fn set_own_news(self: &Arc<Self>, news: Arc<News>) {
        self.update(|links| {
            links.known_logs.follow_own(&news.founders);
            if let Some(own) = &mut links.own {
                own.1 = news;
            }
        });
    }

    /// The node no longer listens. Its address may become another node's.
    pub(super) fn forget_own(self: &Arc<Self>) {
        self.update(|links| {
            if let Some((address, _)) = links.own.take() {
                links.former = Some(address);
            }
            links.states.retain(|_, state| !matches!(state, State::Own));
        });
        self.own_node.store(None);
    }

    /// Closes all connections, for good.
    pub(super) fn stop(self: &Arc<Self>) {
        self.stopped.cancel();
        self.update(|_| ());
    }

    pub(super) fn peers(&self) -> Vec<Peer> {
        let links = self.links.lock();
        let peers = links.states.iter().filter_map(|(address, state)| {
            let (is_connected, error) = match state {
                State::Own => return None,
                State::Connecting => (false, None),
                State::Up(..) => (true, None),
                State::Down(error) => (false, Some(error.clone())),
            };
            Some(Peer {
                address: address.to_string(),
                is_connected,
                error,
            })
        });
        peers.collect()
    }

    /// Waits until each known address has been tried once, or for that time.
    pub(super) async fn settle(&self, limit: Duration) {
        let mut changes = self.changes.subscribe();
        let is_connecting = |state: &State| matches!(state, State::Connecting);
        let settled = async {
            while self.links.lock().states.values().any(is_connecting) {
                _ = changes.changed().await;
            }
        };
        _ = timeout(limit, settled).await;
    }

    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Links) -> T) -> T {
        let mut links = self.links.lock();
        let result = change(&mut links);
        if self.stopped.is_cancelled() {
            *links = Links::default();
        }
        let mut new = links.wanted();
        new.retain(|address| !links.states.contains_key(address));
        for address in &new {
            links.states.insert(Arc::clone(address), State::Connecting);
        }
        self.table.store(Arc::new(links.table()));
        drop(links);
        for address in new {
            self.spawn(address, None);
        }
        self.changes.send_replace(());
        result
    }

    /// Begins with a link that is open already.
    pub(super) fn start_with(self: &Arc<Self>, address: Arc<str>, link: Link) {
        self.set_lineage(link.welcome.lineage);
        self.update(|links| links.states.insert(Arc::clone(&address), State::Connecting));
        self.spawn(address, Some(link));
    }

    fn spawn(self: &Arc<Self>, address: Arc<str>, first: Option<Link>) {
        let task = Arc::clone(self).keep_connected(address, first);
        let task = self.stopped.clone().run_until_cancelled_owned(task);
        self.runtime.spawn(task);
    }

    async fn keep_connected(self: Arc<Self>, address: Arc<str>, mut first: Option<Link>) {
        let mut failures = 0;
        for attempt in (0..=u32::MAX).cycle() {
            let mut wake_up = std::pin::pin!(self.has_new_addresses.notified());
            let opened = match first.take() {
                Some(link) => Ok(link),
                None => Link::open(&self.security, &address, &self.events.label, attempt).await,
            };
            let error = match opened.and_then(|link| self.admit(&address, link)) {
                Ok(link) if link.welcome.origin == self.origin => {
                    self.update(|links| links.states.insert(address, State::Own));
                    return;
                }
                Ok(link) => {
                    let since = Instant::now();
                    let error = self.run(&address, link).await;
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
            if !self.note_failure(&address, error) {
                return;
            }
            let pause = backoff(FIRST_PAUSE, failures, LONGEST_PAUSE);
            failures = failures.saturating_add(1);
            tokio::select! {
                () = sleep(jitter(pause, self.origin, attempt)) => {}
                () = wake_up => sleep(FIRST_PAUSE).await,
            }
        }
    }

    fn admit(&self, address: &str, link: Link) -> Result<Link, NetworkError> {
        let link = check(self.fingerprint, address, link)?;
        if !self.links.lock().lineage.follow(link.welcome.lineage) {
            let address = address.to_owned();
            return Err(NetworkError::OtherStore { address });
        }
        if link.welcome.origin != self.origin {
            self.hear_of_logs(address, &link.news)?;
        }
        Ok(link)
    }

    /// Tells the node's replicas of a listener's logs. Fails if no call may go there.
    fn hear_of_logs(&self, address: &str, news: &News) -> Result<(), NetworkError> {
        self.logs.hear(address, &news.founders);
        let followed = self.links.lock().known_logs.follow(&news.founders);
        followed.map_err(|log| NetworkError::RivalLog {
            address: address.to_owned(),
            log,
        })
    }

    /// Whether an operator should hear of a failure, which follows so many others. A listener that
    /// has shut down is none.
    fn is_news(&self, address: &Arc<str>, error: &NetworkError, failures: u32) -> bool {
        let links = self.links.lock();
        if error.is_lasting() {
            return !matches!(links.states.get(address), Some(State::Down(last)) if last.is_lasting());
        }
        let is_closed = matches!(error, NetworkError::Closed { .. });
        failures == 0 && !is_closed && links.former.as_ref() != Some(address)
    }

    /// Returns whether the address is still needed.
    fn note_failure(self: &Arc<Self>, address: &Arc<str>, error: NetworkError) -> bool {
        let is_rival = matches!(error, NetworkError::RivalLog { .. });
        let (is_wanted, is_needed) = self.update(|links| {
            links.states.insert(Arc::clone(address), State::Down(error));
            let is_wanted = links.wanted().contains(address);
            let is_needed = is_wanted || links.up().next().is_none();
            if !is_needed {
                links.states.remove(address);
            }
            (is_wanted, is_needed)
        });
        // A rival that is still dialed counts for as long as it answers.
        if !is_needed || !(is_wanted || is_rival) {
            self.logs.hear(address, &Founders::default());
        }
        is_needed
    }

    /// Returns why the connection has ended.
    async fn run(self: &Arc<Self>, address: &Arc<str>, link: Link) -> NetworkError {
        self.events.connected(address);
        scopeguard::defer! { self.events.disconnected(); }
        let (sender, receiver) = self.budget.queue();
        let state = State::Up(sender, Arc::clone(&link.news));
        self.update(|links| links.states.insert(Arc::clone(address), state));
        let ended = link.run(receiver, |incoming| match incoming {
            Incoming::Answer(answer) => {
                if self.answers.answer(answer).is_err() {
                    self.events.bad_message();
                }
            }
            Incoming::News(news) => self.take_news(address, news),
        });
        match ended.await {
            Ok(()) => match self.links.lock().states.get(address) {
                Some(State::Up(..)) => {
                    NetworkError::unreachable(address, io::ErrorKind::UnexpectedEof)
                }
                Some(State::Down(error)) => error.clone(),
                _ => link::closing(address),
            },
            Err(cause) => NetworkError::unreachable(address, cause),
        }
    }

    fn take_news(self: &Arc<Self>, address: &str, news: News) {
        let refusal = self.hear_of_logs(address, &news).err();
        let end = refusal.or_else(|| news.is_closing.then(|| link::closing(address)));
        let has_new_addresses = self.update(|links| match (links.states.get_mut(address), end) {
            // The queue loses its senders, so this side of the connection is closed.
            (Some(state), Some(error)) => {
                *state = State::Down(error);
                false
            }
            (Some(State::Up(_, known)), None) => {
                let differs = known.addresses != news.addresses;
                *known = Arc::new(news);
                differs
            }
            _ => false,
        });
        if has_new_addresses {
            self.has_new_addresses.notify_waiters();
        }
    }
}

/// Fails unless the listener's node has that fingerprint.
pub(super) fn check(fingerprint: u128, address: &str, link: Link) -> Result<Link, NetworkError> {
    if link.welcome.fingerprint == fingerprint {
        return Ok(link);
    }
    Err(NetworkError::OtherCluster {
        address: address.to_owned(),
        name: link.welcome.name,
    })
}

/// Waits until the releases that the node has begun in the background have their answers.
pub(super) async fn deliver_clean_ups(
    node: &Node,
    call_timeout: Duration,
) -> Result<(), NetworkError> {
    let since = Instant::now();
    let begun_by = node.precise_now();
    while node.has_clean_ups_begun_by(begun_by) {
        if since.elapsed() > call_timeout {
            return Err(NetworkError::Undelivered);
        }
        sleep(CLEAN_UP_POLL).await;
    }
    Ok(())
}
