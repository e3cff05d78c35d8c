//! A message is *unawaited* if no call awaits its reply: a bundle, or a request that was given up.
//!
//! If a node is slower than its callers' timeouts, all its replies are of this kind. Only they show
//! then that it is slow and not dead.

use std::collections::BTreeMap;

use super::{RequestName, Sample};
use crate::node::client::Coordinator;
use crate::node::wire::{Reply, RequestId};
use crate::types::{Nanos, Timestamp};

/// The oldest messages are forgotten beyond this number, this number of parts, or this age.
const MOST_UNAWAITED: usize = 1 << 14;
const MOST_PARTS: usize = 1 << 18;
const OLDEST: Nanos = Nanos(120_000_000_000);

pub(crate) struct Unawaited {
    pub(crate) node: Option<u64>,
    /// When its first copy and its last one were sent.
    pub(crate) sent: Timestamp,
    pub(crate) last_sent: Timestamp,
    /// It is new work, whose caller has given up.
    pub(crate) is_wasted: bool,
    /// The requests of a bundle, each with its number of verdicts.
    pub(crate) parts: Vec<(RequestName, usize)>,
}

#[derive(Default)]
pub(super) struct UnawaitedMessages {
    all: BTreeMap<RequestName, Unawaited>,
    parts: usize,
}

impl UnawaitedMessages {
    fn take(&mut self, name: RequestName) -> Option<Unawaited> {
        self.all
            .remove(&name)
            .inspect(|message| self.parts -= message.parts.len())
    }
}

impl Coordinator {
    pub(crate) fn expect_unawaited(&self, name: RequestName, message: Unawaited) {
        let unawaited = &mut self.peers.lock().unawaited;
        while let Some((&oldest, first)) = unawaited.all.first_key_value()
            && (unawaited.all.len() >= MOST_UNAWAITED
                || unawaited.parts >= MOST_PARTS
                || message.sent.nanos_since(first.sent) > OLDEST)
        {
            unawaited.take(oldest);
        }
        unawaited.parts += message.parts.len();
        unawaited.all.insert(name, message);
    }

    /// Takes a reply that has found no call.
    #[cold]
    pub(crate) fn receive_unawaited(&self, mut reply: Reply, now: Timestamp) {
        let name = RequestName::of(reply.id);
        let message = self.peers.lock().unawaited.take(name);
        let node = reply
            .node
            .or(message.as_ref().and_then(|message| message.node));
        let Some(message) = message else {
            if node.is_some() {
                self.with_peer(node, now, |peer| peer.note_reply(Timestamp::ZERO, now));
            }
            return;
        };
        reply.node = node;
        self.routes.lock().learn(&reply);
        self.with_peer(node, now, |peer| {
            peer.note_reply(message.sent, now);
            // A full queue drops most first copies. A retry has taken this long at least.
            let sample = Sample {
                sent: if reply.is_for_retry {
                    message.last_sent
                } else {
                    message.sent
                },
                arrived: now,
                held: reply.held(),
            };
            if !reply.is_for_retry || sample.is_harmful() {
                peer.note_unawaited(sample, message.is_wasted);
            }
        });
        self.with_peer(message.node, now, |peer| peer.leave(name));
        let count: usize = message.parts.iter().map(|(_, count)| count).sum();
        if count != reply.verdicts.len() {
            reply.verdicts.clear();
        }
        let mut verdicts = reply.verdicts.into_iter();
        for (RequestName { call, number }, count) in message.parts {
            let mut own = Reply::pending(RequestId {
                call,
                number,
                ..reply.id
            });
            own.node = node;
            own.routes = reply.routes.as_ref().map(|_| Box::default());
            own.verdicts.extend(verdicts.by_ref().take(count));
            self.post(own, None);
        }
    }
}
