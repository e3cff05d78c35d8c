//! A *stray* is a message whose reply no call awaits: a bundle, or a request that was given up.
//!
//! If a node is slower than its callers' timeouts, all its replies are of this kind. Only they show
//! then that it is slow and not dead.

use std::collections::BTreeMap;

use super::{RequestName, Sample};
use crate::node::client::Coordinator;
use crate::node::wire::{Format, Reply, RequestId};
use crate::types::{Nanos, Timestamp};

/// The oldest strays are forgotten beyond this number, this number of parts, or this age.
const MOST_STRAYS: usize = 1 << 14;
const MOST_PARTS: usize = 1 << 18;
const OLDEST: Nanos = Nanos(120_000_000_000);

pub(crate) struct Stray {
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
pub(super) struct Strays {
    all: BTreeMap<RequestName, Stray>,
    parts: usize,
}

impl Strays {
    fn take(&mut self, name: RequestName) -> Option<Stray> {
        self.all
            .remove(&name)
            .inspect(|stray| self.parts -= stray.parts.len())
    }
}

impl Coordinator {
    pub(crate) fn expect_stray(&self, name: RequestName, stray: Stray) {
        let strays = &mut self.peers.lock().strays;
        while let Some((&oldest, first)) = strays.all.first_key_value()
            && (strays.all.len() >= MOST_STRAYS
                || strays.parts >= MOST_PARTS
                || stray.sent.nanos_since(first.sent) > OLDEST)
        {
            strays.take(oldest);
        }
        strays.parts += stray.parts.len();
        strays.all.insert(name, stray);
    }

    /// Takes a reply that has found no call.
    #[cold]
    pub(crate) fn receive_stray(&self, mut reply: Reply, now: Timestamp) {
        let name = RequestName::of(reply.id);
        let stray = self.peers.lock().strays.take(name);
        let node = reply.node.or(stray.as_ref().and_then(|stray| stray.node));
        let Some(stray) = stray else {
            if node.is_some() {
                self.with_peer(node, now, |peer| peer.note_reply(Timestamp::ZERO, now));
            }
            return;
        };
        reply.node = node;
        self.routes.lock().learn(&reply);
        self.with_peer(node, now, |peer| {
            peer.note_reply(stray.sent, now);
            // A full queue drops most first copies. A repeat has taken this long at least.
            let sample = Sample {
                sent: if reply.is_for_repeat {
                    stray.last_sent
                } else {
                    stray.sent
                },
                arrived: now,
                held: reply.held(),
            };
            if reply.format == Format::Second && (!reply.is_for_repeat || sample.is_harmful()) {
                peer.note_stray(sample, stray.is_wasted);
            }
        });
        self.with_peer(stray.node, now, |peer| peer.leave(name));
        let count: usize = stray.parts.iter().map(|(_, count)| count).sum();
        if count != reply.verdicts.len() {
            reply.verdicts.clear();
        }
        let mut verdicts = reply.verdicts.into_iter();
        for (RequestName { call, number }, count) in stray.parts {
            let mut own = Reply::pending(
                RequestId {
                    call,
                    number,
                    ..reply.id
                },
                reply.format,
            );
            own.node = node;
            own.routes = reply.routes.as_ref().map(|_| Box::default());
            own.verdicts.extend(verdicts.by_ref().take(count));
            self.post(own, None);
        }
    }
}
