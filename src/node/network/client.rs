//! A node that only calls.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::dialer::{self, NodeDialer};
use super::error::NetworkError;
use super::handshake::Greeted;
use super::options::NetworkOptions;
use super::peers::Peer;
use super::pending::Pending;
use super::threads::NetworkThreads;
use crate::LockManager;
use crate::node::pacing::backoff;
use crate::node::{HandleOrigin, Node, NodeBuilder};

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// How long a new client waits for the other nodes. Without them, its first calls are retried.
const SETTLING: Duration = Duration::from_millis(250);

/// A coordinating [`Node`] without shards, and its connections. It dereferences to that node.
///
/// Cheap to clone, and all tasks of a process can share one.
///
/// # Its end
///
/// The client runs until it is [closed](Self::close), or for as long as a clone, a handle of its
/// node or an owned guard lives. After the last of these, it delivers the releases of dropped
/// guards in the background, and disconnects.
#[derive(Clone)]
pub struct Client {
    node: Node,
    dialer: Arc<NodeDialer>,
    threads: Arc<NetworkThreads>,
    call_timeout: Duration,
}

fn build(node: NodeBuilder) -> Result<Node, NetworkError> {
    let built = node.coordinating().build();
    built.map_err(|error| NetworkError::Build(Arc::new(error)))
}

impl Client {
    /// Without a builder, the first listener gives the node's options.
    pub(super) fn start(
        options: &NetworkOptions,
        node: Option<NodeBuilder>,
        addresses: Result<Vec<Arc<str>>, NetworkError>,
    ) -> Pending<Self> {
        let start = || {
            options.check()?;
            let addresses = addresses?;
            if addresses.is_empty() {
                let reason = "give the address of one node or more";
                return Err(NetworkError::BadOption { reason });
            }
            let node = node.map(build).transpose()?;
            let threads = NetworkThreads::start(options.threads.unwrap_or(1))?;
            let connecting = Self::connect(options.clone(), Arc::clone(&threads), node, addresses);
            Ok(threads.run(connecting))
        };
        start().unwrap_or_else(Pending::failed)
    }

    async fn connect(
        options: NetworkOptions,
        threads: Arc<NetworkThreads>,
        node: Option<Node>,
        addresses: Vec<Arc<str>>,
    ) -> Result<Self, NetworkError> {
        if let Some(certificates) = options.security.certificates().cloned() {
            _ = spawn_blocking(move || certificates.refresh()).await;
        }
        let (address, greeted) = greet_any(&options, node.as_ref(), &addresses).await?;
        let node = match node {
            Some(node) => node,
            None => build(greeted.welcome.builder())?,
        };
        let greeted = greeted.check(node.fingerprint(), &address)?;
        let call_timeout = options.call_timeout.unwrap_or(greeted.welcome.call_timeout);
        let dialer = NodeDialer::new(&options.security, &threads, &node);
        dialer.start_with(address, greeted);
        dialer.give(addresses.clone());
        dialer.settle(SETTLING).await;
        // This client can't know which of two clusters is meant. A learned address is only stale.
        // A rival log at a learned one has stopped the log of the node that lists it.
        for peer in dialer.peers() {
            let is_given = addresses.iter().any(|own| **own == peer.address);
            match peer.error {
                Some(error @ NetworkError::OtherStore { .. }) if is_given => return Err(error),
                Some(error @ NetworkError::RivalLog { .. }) => return Err(error),
                _ => {}
            }
        }
        dialer.carry_calls(&node, &threads, call_timeout);
        let running = Arc::downgrade(&threads);
        node.locks.outlive_handles(move |locks| {
            // A client that was closed has no threads any more.
            if let Some(threads) = running.upgrade() {
                drop(threads.run(serve_last_guards(locks, call_timeout)));
            }
        });
        Ok(Self {
            node: node.handed_out_by(HandleOrigin::Client),
            dialer,
            threads,
            call_timeout,
        })
    }

    /// The node, for all calls about locks. It takes no shard: such calls fail with
    /// [`Managed`](crate::node::ShardError::Managed).
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The listeners that this client knows, and whether it is connected to each.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.dialer.peers()
    }

    /// Withdraws all waits and campaigns, which fail with [`Closed`](crate::AcquireError::Closed).
    /// Then it delivers the releases of the guards that were dropped so far, and disconnects. Later
    /// calls fail with `NotForwarding`, also on clones.
    ///
    /// A drop never waits. So call this before the process exits, or those locks stay until their
    /// TTL ends. It leaves the locks of living guards as they are.
    ///
    /// # Errors
    ///
    /// [`NetworkError::Undelivered`] if a release or a withdrawal has no answer within the call
    /// timeout.
    pub fn close(&self) -> Pending<()> {
        self.node.withdraw_waits();
        let client = self.clone();
        self.threads.run(async move {
            let delivered =
                dialer::deliver_clean_ups(client.node.engine(), client.call_timeout).await;
            client.node.stop_forwarding();
            client.dialer.stop();
            delivered
        })
    }
}

/// Keeps a node without handles running, until its owned guards and their releases are over.
///
/// The drop of a guard tells nobody, since that would slow down the guards of all managers.
async fn serve_last_guards(locks: LockManager, call_timeout: Duration) -> Result<(), NetworkError> {
    let mut checks = 0_u32;
    while locks.has_owned_guards() {
        sleep(backoff(FIRST_PAUSE, checks, LONGEST_PAUSE)).await;
        checks = checks.saturating_add(1);
    }
    dialer::deliver_clean_ups(locks.engine(), call_timeout).await
}

/// Tries all addresses at once, until one works, each has refused for good, or the time is up.
async fn greet_any(
    options: &NetworkOptions,
    node: Option<&Node>,
    addresses: &[Arc<str>],
) -> Result<(Arc<str>, Greeted), NetworkError> {
    let (sender, mut outcomes) = mpsc::channel(1);
    let mut tries = JoinSet::new();
    for address in addresses {
        let (address, sender) = (Arc::clone(address), sender.clone());
        let security = options.security.clone();
        let label = node.map_or("", Node::label).to_owned();
        let fingerprint = node.map(Node::fingerprint);
        tries.spawn(async move {
            for attempt in 0..u32::MAX {
                let opened = Greeted::open(&security, &address, &label, attempt).await;
                let opened = opened.and_then(|greeted| match fingerprint {
                    Some(fingerprint) => greeted.check(fingerprint, &address),
                    None => Ok(greeted),
                });
                let is_last = opened.as_ref().err().is_none_or(NetworkError::is_lasting);
                _ = sender.send((Arc::clone(&address), opened)).await;
                if is_last {
                    return;
                }
                sleep(backoff(FIRST_PAUSE, attempt, LONGEST_PAUSE)).await;
            }
        });
    }
    drop(sender);
    let mut reported = NetworkError::unreachable(&addresses[0], io::ErrorKind::TimedOut);
    let first = timeout(options.connect_timeout, async {
        while let Some((address, outcome)) = outcomes.recv().await {
            match outcome {
                Ok(greeted) => return Some((address, greeted)),
                // A refusal says more than another address that is down.
                Err(error) if rank(&error) >= rank(&reported) => reported = error,
                Err(_) => {}
            }
        }
        None
    });
    first.await.ok().flatten().ok_or(reported)
}

fn rank(error: &NetworkError) -> u8 {
    match error {
        NetworkError::Unreachable { .. } | NetworkError::Closed { .. } => 0,
        NetworkError::Full { .. } => 1,
        _ => 2,
    }
}

impl Deref for Client {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("cluster", &self.node.name())
            .field("peers", &self.peers())
            .finish_non_exhaustive()
    }
}
