//! A node that serves: its socket, the news that it announces, and its shutdown.
//!
//! # A shutdown
//!
//! 1. The node's own clean-ups are delivered.
//! 2. The socket is closed, and the news says that the listener is closing.
//! 3. Each peer stops sending, and closes its side of the connection.
//! 4. The listener answers the calls that it has read, and closes its own side.
//! 5. The connections that are left after [`DRAIN`] are cut.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::address::{self, BoundSocket};
use super::admission::ConnectionLimits;
use super::control::{self, ListenerNews, Welcome};
use super::dialer::{self, NodeDialer};
use super::error::NetworkError;
use super::events::NetworkEvents;
use super::inbound::{DRAIN, InboundContext};
use super::lineage::Lineage;
use super::monitor::{Endpoint, Monitor};
use super::options::NetworkOptions;
use super::peers::Peer;
use super::pending::Pending;
use super::queue::QueueBudget;
use super::threads::NetworkThreads;
use crate::node::{Forwarded, Node};

const MOST_THREADS: usize = 4;
/// Changes that follow each other so closely share their news.
const SHORTEST_NEWS_PAUSE: Duration = Duration::from_millis(10);
/// The most bytes a second that news takes, over all connections.
const NEWS_RATE: f64 = 16e6;
const LONGEST_NEWS_PAUSE: Duration = Duration::from_secs(1);
/// How long a member that joins waits for its first handshakes.
const SETTLING: Duration = Duration::from_secs(1);
/// After `accept` has failed, as it does when the process has no file left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// Between two events for such failures.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// Serves a node's shards over the network; see [`Network::listen`](super::Network::listen).
///
/// Dropping it closes its socket and cuts its connections, like a crash. The node's own calls go on
/// for as long as the node lives.
#[must_use = "dropping a listener closes it"]
pub struct Listener {
    shared: Arc<ListenerState>,
    threads: Arc<NetworkThreads>,
    call_timeout: Duration,
    local_address: SocketAddr,
}

/// What a listener shares with its tasks.
struct ListenerState {
    address: Arc<str>,
    service: InboundContext,
    dialer: Arc<NodeDialer>,
    /// Under a lock, so that the port is free when a drop returns.
    socket: Mutex<Option<TcpListener>>,
    /// News is made and published under this lock, so that none overtakes a later one.
    notice: Mutex<Notice>,
    /// Ends all tasks of the listener.
    closed: CancellationToken,
}

/// The news besides the shards.
#[derive(Default)]
struct Notice {
    is_closing: bool,
    addresses: Vec<Arc<str>>,
}

impl Listener {
    pub(super) fn start(
        options: &NetworkOptions,
        node: &Node,
        bound: BoundSocket,
        call_timeout: Duration,
    ) -> Result<Self, NetworkError> {
        node.keep_names(true);
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        let threads = NetworkThreads::start(options.threads.unwrap_or(cpus.min(MOST_THREADS)))?;
        let address: Arc<str> = bound.address.as_str().into();
        let (socket, local_address) = {
            let _runtime = threads.handle().enter();
            bound.listen()?
        };
        let shared = Arc::new(ListenerState {
            address,
            service: InboundContext {
                node: node.clone(),
                security: options.security.clone(),
                admission: ConnectionLimits::new(options.max_connections),
                budget: QueueBudget::default(),
                events: Arc::new(NetworkEvents::of(node)),
                audience: Arc::default(),
                welcome: OnceLock::new(),
                #[cfg(feature = "group")]
                guests: OnceLock::new(),
                news: watch::Sender::new(Bytes::new()),
            },
            dialer: NodeDialer::new(&options.security, &threads, node),
            socket: Mutex::new(Some(socket)),
            notice: Mutex::default(),
            closed: CancellationToken::new(),
        });
        shared.dialer.set_own_node(node, &shared.address);
        shared.publish(|_| ());
        Ok(Self {
            shared,
            threads,
            call_timeout,
            local_address,
        })
    }

    /// Begins to take connections, as a member of the cluster with that id. Only the first
    /// call counts.
    pub(in crate::node) fn open(&self, cluster_id: Option<u64>) {
        let service = &self.shared.service;
        if service.welcome.get().is_some() {
            return;
        }
        let welcome = Welcome::of(
            &service.node,
            self.address(),
            self.call_timeout,
            Lineage(cluster_id),
        );
        _ = service.welcome.set(welcome.write().into());
        self.shared.dialer.set_lineage(welcome.lineage);
        let tasks = Arc::clone(&self.shared);
        self.threads.handle().spawn(async move {
            let both = async { tokio::join!(tasks.accept_all(), tasks.follow_shards()) };
            tasks.closed.run_until_cancelled(both).await;
        });
    }

    /// Call it before `open`.
    #[cfg(feature = "group")]
    pub(in crate::node) fn serve_guests(&self, guests: super::guests::Guests) {
        _ = self.shared.service.guests.set(guests);
    }

    #[cfg(feature = "group")]
    pub(in crate::node) fn threads(&self) -> &Arc<NetworkThreads> {
        &self.threads
    }

    /// The address that it was given, with the chosen port in place of 0.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// The address of its socket.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The other listeners that its node knows, and whether it is connected to each.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.shared.dialer.peers()
    }

    /// Replaces the addresses of the other listeners, as when a node is added. Clients learn of it
    /// at once.
    ///
    /// # Errors
    ///
    /// [`NetworkError::BadAddress`], or [`NetworkError::BadOption`] for more than 4,096.
    pub fn set_peers(
        &self,
        peers: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<(), NetworkError> {
        self.announce(address::check_all(peers)?);
        Ok(())
    }

    /// Delivers the releases of the guards that its node has dropped, and takes no more calls. Then
    /// it answers those that it has, for two seconds at most, and closes.
    ///
    /// It moves no shard. Hand your leads over first, so that callers find another node at once.
    ///
    /// # Errors
    ///
    /// [`NetworkError::Undelivered`] if a release has no answer within the call timeout. The
    /// listener is closed then too.
    pub fn shutdown(self) -> Pending<()> {
        Arc::clone(&self.threads).run(async move {
            let node = &self.shared.service.node;
            let delivered = dialer::deliver_clean_ups(node.engine(), self.call_timeout).await;
            self.shared.drain().await;
            delivered
        })
    }

    /// Steps 2 to 5 of a shutdown.
    pub(in crate::node) fn drain(&self) -> Pending<()> {
        let shared = Arc::clone(&self.shared);
        self.threads.run(async move {
            shared.drain().await;
            Ok(())
        })
    }

    /// Cuts all connections in both directions.
    pub(in crate::node) fn stop(&self) {
        self.shared.dialer.stop();
        self.shared.close();
    }

    /// Tells clients of these peers, and connects to them.
    pub(in crate::node) fn announce(&self, peers: Vec<Arc<str>>) {
        self.shared.publish(|notice| {
            notice.addresses.clone_from(&peers);
            self.shared.dialer.give(peers);
        });
    }

    /// Fails if a peer refuses this node's security, and none accepts it.
    pub(in crate::node) fn check_security(&self) -> Pending<()> {
        let dialer = Arc::clone(&self.shared.dialer);
        self.threads.run(async move {
            dialer.settle(SETTLING).await;
            let peers = dialer.peers();
            if peers.iter().any(|peer| peer.is_connected) {
                return Ok(());
            }
            let mut errors = peers.into_iter().filter_map(|peer| peer.error);
            let refusal = errors.find(|error| matches!(error, NetworkError::Refused { .. }));
            refusal.map_or(Ok(()), Err)
        })
    }

    /// Starts a monitor, which also sends this listener's heartbeats. It stops with the listener.
    pub(in crate::node) fn monitor(&self) -> Result<Monitor, NetworkError> {
        let service = &self.shared.service;
        Monitor::new(
            &service.security,
            &service.events.label,
            self.endpoint().origin,
            &service.audience,
            &self.shared.closed,
        )
    }

    pub(in crate::node) fn endpoint(&self) -> Endpoint {
        Endpoint {
            address: Arc::clone(&self.shared.address),
            origin: self.shared.service.node.locks.engine().origin,
        }
    }

    /// Fails if peers would refuse its certificate now.
    pub(in crate::node) fn check_certificate(&self) -> Result<(), NetworkError> {
        self.shared.service.security.check_own(self.address())
    }

    /// Whether a node has a connection for its calls.
    pub(in crate::node) fn has_callers(&self) -> bool {
        let service = &self.shared.service;
        service.news.receiver_count() > service.audience.len()
    }

    pub(in crate::node) fn carry_calls(&self) {
        let ListenerState {
            dialer, service, ..
        } = &*self.shared;
        dialer.carry_calls(&service.node, &self.threads, self.call_timeout);
    }

    /// See [`NodeDialer::batch_calls`].
    pub(in crate::node) fn batch_calls(&self) {
        self.shared.dialer.batch_calls(&self.shared.service.node);
    }

    pub(in crate::node) fn call_timeout(&self) -> Duration {
        self.call_timeout
    }

    /// See [`NodeDialer::send`].
    pub(in crate::node) fn send(&self, call: &Forwarded) {
        self.shared.dialer.send(call);
    }
}

impl ListenerState {
    async fn accept_all(self: &Arc<Self>) {
        let accept = || {
            poll_fn(|context| match &*self.socket.lock() {
                Some(socket) => socket.poll_accept(context).map(Some),
                None => Poll::Ready(None),
            })
        };
        let mut last_warning = None::<Instant>;
        while let Some(accepted) = accept().await {
            let (socket, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if last_warning.is_none_or(|last| last.elapsed() >= WARNING_PAUSE) {
                        last_warning = Some(Instant::now());
                        self.service.events.accept_failed(&error);
                    }
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let handshake = self.service.admission.begin(from.ip());
            let has_displaced = handshake.has_displaced;
            let shared = Arc::clone(self);
            tokio::spawn(async move {
                let serving = shared.service.serve(socket, from, handshake);
                shared.closed.run_until_cancelled(serving).await;
            });
            // Lets the displaced one free its file. A busy node that yielded each time would take
            // seconds to let all its clients in.
            if has_displaced {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Announces the node's shards and logs when they have changed.
    async fn follow_shards(&self) {
        let node = &self.service.node;
        let routes = node.handler().routes.routes;
        let (shards, logs) = (&routes.changes, node.logs.changes());
        loop {
            // First, so that no change during the pause is missed.
            let (next_of_shards, next_of_logs) = (shards.next(), logs.next());
            let bytes = self.publish(|_| ()) * (1 + self.service.news.receiver_count());
            // This node's own calls may wait for a shard that it has just taken over.
            self.dialer.shards_have_moved();
            #[expect(clippy::cast_precision_loss, reason = "it is an estimate")]
            let sending = Duration::from_secs_f64(bytes as f64 / NEWS_RATE);
            sleep(sending.clamp(SHORTEST_NEWS_PAUSE, LONGEST_NEWS_PAUSE)).await;
            tokio::select! {
                () = next_of_shards => {}
                () = next_of_logs => {}
            }
        }
    }

    /// Changes the notice, and sends it to all peers with the shards. Returns the length of that.
    fn publish(&self, change: impl FnOnce(&mut Notice)) -> usize {
        let mut notice = self.notice.lock();
        change(&mut notice);
        let news = ListenerNews {
            is_closing: notice.is_closing,
            addresses: notice.addresses.clone(),
            claims: control::claims_of(&self.service.node),
            // After the claims: a log has its identity before it opens a shard.
            founders: control::founders_of(&self.service.node),
        };
        let frame = Bytes::from(news.write());
        let length = frame.len();
        if *self.service.news.borrow() != frame {
            self.service.news.send_replace(frame);
            self.dialer.set_own_news(Arc::new(news));
        }
        length
    }

    async fn drain(&self) {
        self.socket.lock().take();
        self.publish(|notice| notice.is_closing = true);
        _ = timeout(DRAIN, self.service.news.closed()).await;
        self.close();
    }

    fn close(&self) {
        self.socket.lock().take();
        self.closed.cancel();
        self.dialer.forget_own();
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("address", &self.address())
            .field("peers", &self.peers())
            .finish_non_exhaustive()
    }
}
