//! The methods by which a node sends and receives its messages, over a *transport* that the
//! embedder provides. It carries a coordinator's requests and an operator's questions.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

#[cfg(feature = "network")]
use super::server::AnswerStream;
use super::server::ReturnPath;
use super::wire::frame;
use super::wire::link::{self, LinkAnswer, LinkMessage, OpenFrame};
use super::{Node, Routing, ShardError, Span, inspect};
use crate::engine::Engine;
use crate::engine::seam::coordination::TargetPlace;
use crate::sync::Arc;
use crate::types::Timestamp;

/// A call of a coordinator or an operator, for the node that serves its span;
/// see [`Node::forward_with`].
///
/// # Your own transport
///
/// [The network](crate::manual::network) carries these calls over TCP. To use your own RPC system,
/// send each to its [`leader`](Self::leader), or to the node that serves its [`span`](Self::span).
/// Pass it to [`Node::receive_with`] there, and bring the answer back. That may come a second
/// later, since the node keeps a call to push its next news with. So don't let a call hold up the
/// next ones.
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    address: CallPosition,
    leader: Option<u64>,
    content: CallContent,
    sender: Arc<CallSender>,
}

/// The bytes of a call.
#[derive(Clone)]
struct CallContent(Arc<OpenFrame>);

impl PartialEq for CallContent {
    fn eq(&self, other: &Self) -> bool {
        self.0.bytes() == other.0.bytes()
    }
}

impl Eq for CallContent {}
// No code of the user's runs under its lock.
impl UnwindSafe for CallContent {}
impl RefUnwindSafe for CallContent {}

impl fmt::Debug for CallContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.bytes().fmt(f)
    }
}

/// The position of a call. A transport that follows leaders never asks for its span.
#[derive(Clone, Debug, Eq)]
struct CallPosition {
    place: TargetPlace,
    span: OnceLock<Box<Span>>,
}

impl CallPosition {
    fn new(place: TargetPlace) -> Self {
        Self {
            place,
            span: OnceLock::new(),
        }
    }
}

impl PartialEq for CallPosition {
    fn eq(&self, other: &Self) -> bool {
        self.place == other.place
    }
}

/// The node of a call, which it does not keep running.
#[derive(Clone, Debug)]
pub(super) struct CallSender {
    engine: Weak<Engine>,
    fingerprint: u128,
    routing: Routing,
}

impl PartialEq for CallSender {
    fn eq(&self, other: &Self) -> bool {
        self.engine.ptr_eq(&other.engine)
    }
}

impl Eq for CallSender {}
// A panic of the user's code leaves an engine in order.
impl UnwindSafe for CallSender {}
impl RefUnwindSafe for CallSender {}

impl Forwarded {
    /// Returns the smallest span that has one of its locks. Send the bytes to the node that serves
    /// it.
    #[must_use]
    pub fn span(&self) -> &Span {
        self.address
            .span
            .get_or_init(|| Box::new(self.address.place.to_span()))
    }

    /// The start of its span.
    #[cfg(feature = "network")]
    pub(super) fn position(&self) -> &[u8] {
        self.address.place.start()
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
    /// and a checksum. One with many requests or locks has up to 260 KiB, unless one name is
    /// longer.
    ///
    /// Until they are first read, further requests for that node join the call. So read them just
    /// before you write them: calls that wait in your queue then become few and large.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.content.0.bytes()
    }

    /// Returns the [bytes](Self::bytes) of the call without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        match Arc::try_unwrap(self.content.0) {
            Ok(frame) => frame.into_bytes(),
            Err(shared) => shared.bytes().to_vec(),
        }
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

impl CallSender {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            engine: node.locks.engine().weak_share(),
            fingerprint: node.fingerprint,
            routing: node.routing,
        }
    }

    /// See [`Forwarded::answer`].
    pub(super) fn answer(&self, bytes: &[u8]) -> Result<(), ShardError> {
        let message = link::read(self.fingerprint, self.routing, bytes)?;
        match (message, self.engine.upgrade()) {
            (Some(LinkMessage::Frame(_)), _) => return Err(frame::UNKNOWN),
            (Some(LinkMessage::Answer(answer)), Some(engine)) => take_answer(&engine, &answer),
            (None, Some(engine)) => {
                take_other(&engine, None, (self.fingerprint, self.routing), bytes)?;
            }
            (_, None) => {}
        }
        Ok(())
    }

    /// Sends the frames for which [`Node::send_when`] has woken the caller.
    #[cfg(feature = "network")]
    pub(super) fn flush(&self) {
        if let Some(engine) = self.engine.upgrade()
            && let Some(coordinator) = engine.any_coordinator()
        {
            coordinator.flush();
        }
    }

    /// Says that the node with that origin has a new connection, so it may have missed frames.
    #[cfg(feature = "network")]
    pub(super) fn reconnected(&self, origin: u64) {
        if let Some(engine) = self.engine.upgrade()
            && let Some(coordinator) = engine.any_coordinator()
        {
            coordinator.reconnect(origin);
        }
    }

    /// Says that the transport has learned of a new owner of some shards.
    #[cfg(feature = "network")]
    pub(super) fn shards_have_moved(&self) {
        if let Some(engine) = self.engine.upgrade()
            && let Some(coordinator) = engine.any_coordinator()
        {
            coordinator.follow_shards();
        }
    }
}

/// The arguments of [`Node::forward_with`].
pub(super) struct Transport {
    pub(super) call_timeout: Duration,
    sender: Arc<CallSender>,
    send: Box<dyn Fn(Forwarded) + Send + Sync>,
}

impl Transport {
    /// Hands a call to the user's code, for the node that serves that place. The caller holds no
    /// lock.
    pub(super) fn send(&self, place: TargetPlace, leader: Option<u64>, frame: Arc<OpenFrame>) {
        (self.send)(Forwarded {
            address: CallPosition::new(place),
            leader,
            content: CallContent(frame),
            sender: Arc::clone(&self.sender),
        });
    }
}

impl Engine {
    pub(super) fn transport(&self) -> Option<Arc<Transport>> {
        self.node_state().transport.lock().clone()
    }

    /// Without a transport, the calls that are pending are given up.
    fn set_transport(&self, transport: Option<Transport>) {
        let call_timeout = transport.as_ref().map(|own| own.call_timeout);
        self.node_state().replace_transport(transport);
        if let Some(coordinator) = self.any_coordinator() {
            coordinator.set_transport(call_timeout);
        }
    }
}

/// # Locks on other nodes
///
/// A [cluster](super::cluster) sets this up by itself.
impl Node {
    /// Lets a [coordinating](super::NodeBuilder::coordinating) node reach the others. On any node,
    /// it carries the questions of [`inspect`](Self::inspect). A
    /// [local guard](crate::manual::shards#local-guards) sends nothing.
    ///
    /// The node hands each call to `send`, which takes its bytes to [`receive`](Self::receive) of
    /// the node that serves its span, and brings the answer back to `receive` of this one.
    ///
    /// Calls and answers may be lost, duplicated, late or sent to a wrong node, also to this one.
    /// One call may carry many requests. The node sends a request again only if it may be lost, and
    /// gives up a release after five minutes. While it waits for locks, it sends each of their
    /// nodes two calls a second. A node that hears nothing for 1.5 s ends those waits, and gives
    /// them their turns back when it hears of them again.
    /// `send` runs on the caller's thread or the driver's, outside all locks. It may deliver at
    /// once, but should not wait for a network. It must not own a clone of this node, which would
    /// then never be dropped: use [`Forwarded::answer`].
    ///
    /// A call that returns a result waits for the answer: for one round trip, or until a move has
    /// ended. It blocks its thread, unless it is a form for tasks, such as
    /// [`commit_async`](crate::Transaction::commit_async). After `timeout` it fails with
    /// `Unanswered`, and may still take effect. That is real time for a thread, and the node's
    /// clock for a task. A renewal or keep-alive fails so after a third of its TTL, so that the
    /// next one comes in time. A wait for a lock has only its own limit, and outlasts any outage. A
    /// drop never waits.
    ///
    /// It replaces the node's transport, so don't call it on a client or on a node that listens.
    /// [`Forwarded`](Forwarded#your-own-transport) has an example.
    pub fn forward_with(
        &self,
        timeout: Duration,
        send: impl Fn(Forwarded) + Send + Sync + 'static,
    ) {
        self.locks.engine().set_transport(Some(Transport {
            call_timeout: timeout,
            sender: Arc::new(CallSender::of(self)),
            send: Box::new(send),
        }));
    }

    /// Drops the `send` of [`forward_with`](Self::forward_with). Calls that wait for an answer
    /// fail, and so do later ones.
    pub fn stop_forwarding(&self) {
        self.locks.engine().set_transport(None);
    }

    /// Takes a [forwarded](Self::forward_with) call, and returns the answer for `receive` of its
    /// sender. Or takes such an answer, and returns `None`. It waits for nothing.
    ///
    /// If a request has to wait for a lock or a journal, the answer says so, and its sender polls.
    /// [`receive_with`](Self::receive_with) saves these calls and their delay. Polling lengthens a
    /// wait by up to a half, or by about a second, and these delays add up along the queue of a hot
    /// key.
    ///
    /// A node that does not serve the call's span confirms nothing, and answers that the sender
    /// should try again. The bytes carry no signature: take them only from your own nodes.
    ///
    /// # Errors
    ///
    /// [`BadMessage`](ShardError::BadMessage) if the bytes are damaged, or are of another cluster.
    /// [`OtherProtocol`](ShardError::OtherProtocol) if they are of another version.
    pub fn receive(&self, bytes: &[u8]) -> Result<Option<Vec<u8>>, ShardError> {
        let engine = self.locks.engine();
        match link::read(self.fingerprint, self.routing, bytes)? {
            Some(LinkMessage::Frame(frame)) => {
                return Ok(self.server.receive(engine, &frame, None));
            }
            Some(LinkMessage::Answer(answer)) => take_answer(engine, &answer),
            None => return take_other(engine, Some(self), (self.fingerprint, self.routing), bytes),
        }
        Ok(None)
    }

    /// Like [`receive`](Self::receive), but hands the answer to `reply` when it is there: at once,
    /// or when a lock is granted, a journal has committed, or the sender's next call comes. That
    /// takes 1.5 s at most. It waits for nothing.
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
        self.receive_at(bytes, ReturnPath::Once(Box::new(reply)))
            .map(drop)
    }
}

impl Node {
    /// Returns the origin of the coordinator, if the message is a frame.
    fn receive_at(&self, bytes: &[u8], outlet: ReturnPath) -> Result<Option<u64>, ShardError> {
        let engine = self.locks.engine();
        match link::read(self.fingerprint, self.routing, bytes)? {
            Some(LinkMessage::Frame(frame)) => {
                self.server.receive(engine, &frame, Some(outlet));
                return Ok(Some(frame.head.origin));
            }
            Some(LinkMessage::Answer(answer)) => take_answer(engine, &answer),
            None => {
                let cluster = (self.fingerprint, self.routing);
                if let Some(answer) = take_other(engine, Some(self), cluster, bytes)? {
                    outlet.send(answer);
                }
            }
        }
        Ok(None)
    }

    /// Whether a drop, rollback, release or abort of this node that began by that time still waits
    /// for its answer. That may last for minutes, so give a wait for it a limit.
    pub(crate) fn has_clean_ups_begun_by(&self, time: Timestamp) -> bool {
        let engine = self.locks.engine();
        let coordinator = engine.any_coordinator();
        coordinator.is_some_and(|coordinator| coordinator.has_clean_ups_begun_by(time))
    }

    /// Fails this node's waits for locks with `Closed`, and later ones until its transport changes.
    /// Their requests are given up as clean-ups.
    pub(crate) fn withdraw_waits(&self) {
        if let Some(coordinator) = self.locks.engine().any_coordinator() {
            coordinator.withdraw_waits();
        }
    }

    /// Makes the present transport fetch the frames, by [`CallSender::flush`]. The node calls
    /// `wake` once when it has some, outside all locks. Requests that come until then share them.
    #[cfg(feature = "network")]
    pub(super) fn send_when(&self, wake: impl Fn() + Send + Sync + 'static) {
        if let Some(coordinator) = self.locks.engine().any_coordinator() {
            coordinator.send_when(Arc::new(wake));
        }
    }
}

/// A connection of the network to this node. Its drop ends the waits that came over it.
#[cfg(feature = "network")]
pub(super) struct InboundConnection {
    node: Node,
    stream: AnswerStream,
    /// That of the coordinator at its other end.
    origin: Option<u64>,
}

#[cfg(feature = "network")]
impl InboundConnection {
    /// The node passes its answers to `send`, at any time and outside all locks.
    pub(super) fn new(node: &Node, send: impl Fn(Vec<u8>) + Send + Sync + 'static) -> Self {
        Self {
            node: node.clone(),
            stream: Arc::new(send),
            origin: None,
        }
    }

    /// Like [`Node::receive_with`], for the messages of one read. They share their commits.
    pub(super) fn receive<'m>(
        &mut self,
        messages: impl IntoIterator<Item = &'m [u8]>,
    ) -> Result<(), ShardError> {
        let _postponed = crate::sync::wake::postpone();
        let mut result = Ok(());
        for bytes in messages {
            let outlet = ReturnPath::Stream(Arc::clone(&self.stream));
            match self.node.receive_at(bytes, outlet) {
                Ok(origin) => self.origin = origin.or(self.origin),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

#[cfg(feature = "network")]
impl Drop for InboundConnection {
    fn drop(&mut self) {
        if let Some(origin) = self.origin {
            let engine = self.node.locks.engine();
            self.node.server.disconnect(engine, origin, &self.stream);
        }
    }
}

fn take_answer(engine: &Engine, answer: &LinkAnswer) {
    if let Some((_, routes)) = &answer.head.routes {
        engine.table.note_wish_for_names(routes.wants_names);
    }
    if let Some(coordinator) = engine.any_coordinator() {
        coordinator.receive(answer);
    }
}

/// Takes a message that is none of a link. Returns the answer of the `node` to an inspection.
fn take_other(
    engine: &Engine,
    node: Option<&Node>,
    cluster: (u128, Routing),
    bytes: &[u8],
) -> Result<Option<Vec<u8>>, ShardError> {
    if inspect::is_message(bytes) {
        return inspect::receive(engine, node, cluster, bytes);
    }
    // Earlier protocols had these calls of guards.
    if bytes.starts_with(b"tenureFW") {
        return Err(ShardError::OtherProtocol);
    }
    Err(frame::UNKNOWN)
}
