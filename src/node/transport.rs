//! The methods by which a node sends and receives its messages, over a *transport* that the
//! embedder provides. It carries a coordinator's requests, an operator's questions and forwarded
//! calls.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use super::adapters::forwarding::{Packet, Transport};
use super::wire::forwarded::format::{self as forwarded, Message};
use super::wire::{Reply, Serve, format, frame};
use super::{Node, Routing, ShardError, Span, inspect};
use crate::engine::Engine;
use crate::engine::seam::coordination::Place;
use crate::sync::Arc;
use crate::types::Timestamp;

/// A call of a guard, for the node that has its lock; see [`Node::forward_with`].
///
/// # Your own transport
///
/// [The network](crate::manual::network) carries these calls over TCP. To use your own RPC system,
/// send each to its [`leader`](Self::leader), or to the node that serves its [`span`](Self::span).
/// Pass it to [`Node::receive_with`] there, and bring the answer back. Let the queue in front of
/// that call hold at least 200 ms of work: [flow control](crate::manual::overload) reacts to delay,
/// and not to loss.
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Node, Routing};
///
/// let routing = Routing::Hashed { slots: 16 };
/// let server = Node::new("bank", routing)?;
/// server.open(0..16, 1)?;
///
/// let client = Node::builder("bank", routing).coordinating().build()?;
/// client.forward_with(Duration::from_secs(5), move |call| {
///     let bytes = call.bytes().to_vec(); // your transport carries these, and the answer
///     _ = server.receive_with(&bytes, move |answer| _ = call.answer(&answer));
/// });
/// client.try_acquire("alice", 1, Duration::from_secs(30))?.release()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Forwarded guards
///
/// A node that does not [coordinate](super::NodeBuilder::coordinating) grants only its own keys.
/// But a shard may move while your code holds a guard for one of them. The node then sends the
/// guard's calls to the shard's new node. These calls block for their answer, and so does
/// `deadline`. [`Node::forward_with`] has an example.
///
/// - No node answers while the shard is on its way. A heartbeat may then fail with `NotServed`,
///   `Moving` or `Moved`. That is no loss: keep sending heartbeats, and they keep the locks through
///   a move of any length.
/// - A release, unlock or downgrade that times out still takes effect later.
/// - New locks and upgrades are not forwarded. They fail with `NotServed`.
/// - A session continues when one of its leases is lost on another node. Ask the lease, or use a
///   transaction.
/// - Automatic renewal continues on the new node up to its `max_hold`, even if the guard's node has
///   crashed.
/// - Under [`Ranges`](super::Routing::Ranges), the old node forgets a long name a minute after the
///   last deadline that it knows. So if a moved lease is renewed only by its token, its guard says
///   `NotServed` later.
///
/// Each moved lock takes one call, and all of them share a round trip. `prepare` takes two round
/// trips. A further lock of the transaction takes one, to check the moved locks.
///
/// Without forwarding, the calls of such a guard fail with `NotServed` or `Moved`. To continue on
/// the new node, `detach` a lease and use its token, or call
/// [`Transaction::take_moved`](crate::Transaction::take_moved) or
/// [`Session::take_moved`](crate::Session::take_moved).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    address: Address,
    leader: Option<u64>,
    bytes: Vec<u8>,
    sender: Arc<Sender>,
}

/// The position of a call. A transport that follows leaders never asks for its span.
#[derive(Clone, Debug, Eq)]
struct Address {
    place: Place,
    span: OnceLock<Box<Span>>,
}

impl Address {
    fn new(place: Place) -> Self {
        Self {
            place,
            span: OnceLock::new(),
        }
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        self.place == other.place
    }
}

/// The node of a call, which it does not keep running.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    engine: Weak<Engine>,
    fingerprint: u128,
    routing: Routing,
}

impl PartialEq for Sender {
    fn eq(&self, other: &Self) -> bool {
        self.engine.ptr_eq(&other.engine)
    }
}

impl Eq for Sender {}
// A panic of the user's code leaves an engine in order.
impl UnwindSafe for Sender {}
impl RefUnwindSafe for Sender {}

impl Forwarded {
    /// Returns the smallest span that has one of its locks. Send the bytes to the node that serves
    /// it.
    #[must_use]
    pub fn span(&self) -> &Span {
        self.address
            .span
            .get_or_init(|| Box::new(self.address.place.to_span()))
    }

    /// Returns the node to send it to, if the shard is in a [log](super::LogReplica): the name
    /// under which its leader was [elected](super::LogReplica::elected).
    ///
    /// If it is `None`, send it to any node, and take them in turn. A coordinating node learns the
    /// leaders from the answers, so it needs no replica.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.leader
    }

    /// Returns the call, for [`Node::receive`]: about 100 bytes and the key's name, with a version
    /// and a checksum. A coordinator's call for many locks has up to 260 KiB, unless one name is
    /// longer.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the [bytes](Self::bytes) of the call without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Brings an answer to the node that has made this call, like its [`Node::receive`]. So a
    /// transport needs no handle of that node. Does nothing if the node was dropped.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn answer(&self, bytes: &[u8]) -> Result<(), ShardError> {
        self.sender.answer(bytes)
    }
}

impl Sender {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            engine: node.locks.engine().weak_share(),
            fingerprint: node.fingerprint,
            routing: node.routing,
        }
    }

    /// See [`Forwarded::answer`].
    pub(super) fn answer(&self, bytes: &[u8]) -> Result<(), ShardError> {
        let Self {
            engine,
            fingerprint,
            routing,
        } = self;
        let mut is_request = false;
        match engine.upgrade() {
            Some(engine) => {
                _ = dispatch(&engine, None, *fingerprint, *routing, bytes, &mut |_| {
                    is_request = true;
                })?;
            }
            None => _ = format::read(*fingerprint, *routing, bytes, &mut |_| (), &drop)?,
        }
        if is_request {
            return Err(frame::UNKNOWN);
        }
        Ok(())
    }
}

/// # Locks on other nodes
///
/// A [cluster](super::cluster) sets this up by itself.
impl Node {
    /// Lets a [coordinating](super::NodeBuilder::coordinating) node reach the others. On any node,
    /// it lets guards, transactions and sessions continue after their locks have left. It
    /// hands each of their calls to `send`, which takes its bytes to [`receive`](Self::receive) of
    /// the node that serves its span, and brings the answer back to `receive` of this one.
    ///
    /// Calls and answers may be lost, duplicated, late or sent to a wrong node, also to this one.
    /// The node sends a call again until it has an answer, or has heard nothing for five minutes.
    /// `send` runs on the caller's thread or the driver's, outside all locks. It may deliver at
    /// once, but should not wait for a network. It must not own a clone of this node, which would
    /// then never be dropped: use [`Forwarded::answer`].
    ///
    /// A call that returns a result waits for the answer: for one round trip, or until the move has
    /// ended. It blocks its thread, unless it is a form for tasks, such as
    /// [`commit_async`](crate::Transaction::commit_async). After `timeout` it fails with
    /// `Unanswered` on a coordinating node, and elsewhere with
    /// `NotServed`, `Moving` or `Moved`, and may still take effect. That is real time for a thread,
    /// and the node's clock for a task. A renewal or keep-alive fails so after a third of its TTL,
    /// so that the next one comes in time. A drop never waits.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::mpsc;
    /// use std::time::Duration;
    /// use tenure::Mode;
    /// use tenure::node::{Node, Routing};
    ///
    /// let routing = Routing::Hashed { slots: 16 };
    /// let (a, b) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
    /// let (network, calls) = mpsc::channel();
    /// a.forward_with(Duration::from_secs(5), move |call| _ = network.send(call));
    ///
    /// a.open(0..16, 1)?;
    /// let mut transfer = a.transaction(1, Duration::from_secs(30));
    /// transfer.try_lock("alice", Mode::Exclusive)?;
    /// a.freeze(0..16)?;
    /// b.import(&a.export(0..16, 2)?, 2)?;
    /// a.close(0..16)?;
    ///
    /// let (from, to) = (a.clone(), b.clone());
    /// std::thread::spawn(move || {
    ///     let call = calls.recv().ok()?;
    ///     from.receive(&to.receive(call.bytes()).ok()??).ok()
    /// });
    /// transfer.commit()?;
    /// assert!(b.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn forward_with(
        &self,
        timeout: Duration,
        send: impl Fn(Forwarded) + Send + Sync + 'static,
    ) {
        let fingerprint = self.fingerprint;
        let routing = self.routing;
        let logs = Arc::clone(&self.logs);
        let sender = Arc::new(Sender::of(self));
        let send = Box::new(move |packet| {
            let sender = Arc::clone(&sender);
            send(match packet {
                Packet::Call(call) => Forwarded {
                    address: Address::new(Place::of(routing.span_at(&call.position))),
                    leader: logs.leader_at(&call.position),
                    bytes: forwarded::write_call(fingerprint, &call),
                    sender,
                },
                Packet::Request(place, leader, bytes) => Forwarded {
                    address: Address::new(place),
                    leader,
                    bytes,
                    sender,
                },
            });
        });
        self.locks.engine().outbox().set_transport(Some(Transport {
            call_timeout: timeout,
            send,
        }));
    }

    /// Drops the `send` of [`forward_with`](Self::forward_with). Calls that wait for an answer
    /// fail, and so do later ones.
    pub fn stop_forwarding(&self) {
        self.locks.engine().outbox().set_transport(None);
    }

    /// Takes a [forwarded](Self::forward_with) call, and returns the answer for `receive` of its
    /// sender. Or takes such an answer, and returns `None`. It waits for nothing.
    ///
    /// If the call has to wait for a lock or a journal, the answer says so, and its sender asks
    /// again. [`receive_with`](Self::receive_with) saves these retries and their delay. Polling
    /// lengthens a wait by up to a half, or by about a second, and these delays add up along the
    /// queue of a hot key. With a journal, each request also polls for its own answer.
    ///
    /// A node that does not serve the call's span confirms nothing, and answers that the sender
    /// should try again. The bytes carry no signature: take them only from your own nodes.
    ///
    /// # Errors
    ///
    /// [`BadMessage`](ShardError::BadMessage) if the bytes are damaged, or are of another cluster.
    pub fn receive(&self, bytes: &[u8]) -> Result<Option<Vec<u8>>, ShardError> {
        let engine = self.locks.engine();
        let mut reply = None;
        let answer = dispatch(
            engine,
            Some(self),
            self.fingerprint,
            self.routing,
            bytes,
            &mut |request| {
                reply = Some(format::write_reply(
                    self.fingerprint,
                    &self.server.poll(engine, request),
                ));
            },
        )?;
        Ok(answer.or(reply))
    }

    /// Like [`receive`](Self::receive), but hands the answer to `reply` when it is there: at once,
    /// or when a lock is granted or a journal has committed. It waits for nothing.
    ///
    /// `reply` is called once for a call, unless the node is dropped first, and never for an
    /// answer. It runs outside all locks, on the thread that completes the call, and should not
    /// wait for a network. Go on receiving meanwhile: a later message may be the one that frees the
    /// lock.
    ///
    /// [`Forwarded`](Forwarded#your-own-transport) has an example.
    ///
    /// # Errors
    ///
    /// Those of `receive`.
    pub fn receive_with(
        &self,
        bytes: &[u8],
        reply: impl FnOnce(Vec<u8>) + Send + 'static,
    ) -> Result<(), ShardError> {
        let fingerprint = self.fingerprint;
        let engine = self.locks.engine();
        let mut reply = Some(reply);
        let answer = dispatch(
            engine,
            Some(self),
            fingerprint,
            self.routing,
            bytes,
            &mut |request| {
                if let Some(reply) = reply.take() {
                    self.server.receive(engine, request, move |server, answer| {
                        reply(format::write_reply(server.fingerprint, answer));
                    });
                }
            },
        )?;
        if let Some(answer) = answer
            && let Some(reply) = reply
        {
            reply(answer);
        }
        Ok(())
    }
}

impl Node {
    /// Whether a drop, rollback, release or abort of this node still waits for its answer, be it
    /// coordinated or forwarded. That may last for minutes, so give a wait for it a limit.
    pub(crate) fn has_clean_ups(&self) -> bool {
        self.has_clean_ups_begun_by(Timestamp::MAX)
    }

    /// The same for those that began by that time. A busy node may never be without later ones.
    pub(crate) fn has_clean_ups_begun_by(&self, time: Timestamp) -> bool {
        let engine = self.locks.engine();
        let coordinator = engine.any_coordinator();
        coordinator.is_some_and(|coordinator| coordinator.has_clean_ups_begun_by(time))
            || engine.outbox().has_clean_ups_begun_by(time)
    }
}

/// Takes a message. A coordinator's request goes to `serve`. Returns the answer to a guard's call,
/// or that of the `node` to an inspection.
fn dispatch(
    engine: &Engine,
    node: Option<&Node>,
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
    serve: Serve<'_>,
) -> Result<Option<Vec<u8>>, ShardError> {
    let take = |reply: Reply| {
        if let (Some(_), Some(routes)) = (reply.node, &reply.routes) {
            engine.table.note_wish_for_names(routes.wants_names);
        }
        if let Some(coordinator) = engine.any_coordinator() {
            coordinator.receive(reply);
        }
    };
    if format::read(fingerprint, routing, bytes, serve, &take)? {
        return Ok(None);
    }
    if inspect::is_message(bytes) {
        return inspect::receive(engine, node, (fingerprint, routing), bytes);
    }
    let outbox = engine.outbox();
    Ok(match forwarded::read(fingerprint, bytes)? {
        Message::Call(call) => {
            let verdict = outbox.receive(&call);
            Some(forwarded::write_answer(fingerprint, &call, &verdict))
        }
        Message::Answer {
            origin,
            number,
            verdict,
        } => {
            outbox.answer(origin, number, verdict);
            None
        }
    })
}
