//! The methods of a node that let guards follow their locks. `engine/forward/` has the rules.

use std::time::Duration;

use super::message::{self, Message};
use super::{Node, ShardError, Span};
use crate::engine::{Call, Courier};

/// A call of a guard whose lock has left, for the node that has the lock now; see
/// [`Node::forward_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    span: Span,
    bytes: Vec<u8>,
}

impl Forwarded {
    /// Returns the smallest span that has the lock. Send the bytes to the node that serves it.
    #[must_use]
    pub fn span(&self) -> &Span {
        &self.span
    }

    /// Returns the call, for [`Node::receive`]: about 100 bytes and the key's name, with a version
    /// and a checksum.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the same without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// # Guards that follow their locks
///
/// A [cluster](super::cluster) sets this up by itself.
impl Node {
    /// Lets guards, transactions and sessions continue after their locks have left this node. It
    /// hands each of their calls to `send`, which takes its bytes to [`receive`](Self::receive) of
    /// the node that serves its span, and brings the answer back to `receive` of this one.
    ///
    /// Calls and answers may be lost, repeated, late or sent to a wrong node, also to this one. The
    /// node sends a call again until it has an answer, or has heard nothing for five minutes.
    /// `send` runs on the caller's thread or the driver's, outside all locks. It may deliver at
    /// once, but should not wait for a network. It must not own a clone of this node, which would
    /// then never be dropped.
    ///
    /// A call that returns a result waits for the answer: for one round trip, or until the move has
    /// ended. It blocks its thread, unless it is a form for tasks, such as
    /// [`commit_async`](crate::Transaction::commit_async). After `patience` it fails with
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
        patience: Duration,
        send: impl Fn(Forwarded) + Send + Sync + 'static,
    ) {
        let (fingerprint, routing) = (self.fingerprint, self.routing);
        let send = Box::new(move |call: Call| {
            send(Forwarded {
                span: routing.span_at(&call.position),
                bytes: message::write_call(fingerprint, &call),
            });
        });
        self.locks
            .engine()
            .forward()
            .set_courier(Some(Courier { patience, send }));
    }

    /// Drops the `send` of [`forward_with`](Self::forward_with). Calls that wait for an answer
    /// fail, and so do later ones.
    pub fn stop_forwarding(&self) {
        self.locks.engine().forward().set_courier(None);
    }

    /// Takes a [forwarded](Self::forward_with) call, and returns the answer for `receive` of its
    /// sender. Or takes such an answer, and returns `None`. It waits for nothing.
    ///
    /// A node that does not serve the call's span confirms nothing, and answers that the sender
    /// should try again. The bytes carry no signature: take them only from your own nodes.
    ///
    /// # Errors
    ///
    /// [`BadMessage`](ShardError::BadMessage) if the bytes are damaged, or are of another cluster.
    pub fn receive(&self, bytes: &[u8]) -> Result<Option<Vec<u8>>, ShardError> {
        let forward = self.locks.engine().forward();
        Ok(match message::read(self.fingerprint, bytes)? {
            Message::Call(call) => {
                let verdict = forward.receive(&call);
                Some(message::write_answer(self.fingerprint, &call, &verdict))
            }
            Message::Answer(origin, number, verdict) => {
                forward.answer(origin, number, verdict);
                None
            }
        })
    }
}
