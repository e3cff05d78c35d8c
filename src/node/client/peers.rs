//! Flow control. A *peer* is what the coordinator has measured of another node, and the copies that
//! it holds back for that node. Requests whose node is unknown share a peer that is never slow.
//!
//! | file | job |
//! |---|---|
//! | this file | the table of peers, and its alarm |
//! | `peer.rs` | the states of a node, and which copies may go |
//! | `window.rs`, `line.rs` | how much new work may be on its way; the requests that wait |
//! | `keys.rs` | how many waits for one key may be at the node |
//! | `bundles.rs` | renewals and clean-ups that share a message |
//! | `unawaited.rs` | replies that no call awaits |
//!
//! # Invariants
//!
//! 1. *Flow control only delays, drops or joins copies*, as a network may. Safety needs none of it.
//! 2. *Only new work is refused, before its first copy, and never for a silence.*
//! 3. *Peers share no window and no budget.* So a dead node slows no call to another one.
//! 4. *While a peer holds a copy back, the alarm is set* for the time at which that may change.
//!
//! # Limits
//!
//! - A burst to a node that has kept up so far is sent whole. Leases may expire behind it.
//! - Each coordinator learns only from its own replies. So the queue of a node, and the time until
//!   it recovers, grow with its number of clients. With more clients than twice the messages that
//!   it takes in a second, grants may stop until the overload ends.
//! - A path that suddenly takes over 600 ms looks like a queue for some round trips.
//! - Waiters share no messages. Shared waits, those of transactions with locks, and those sent
//!   before the node was slow have no limit for each key. A node needs the capacity for their
//!   retries.
//!
//! The tests in `tests/load` check the behaviour under overload, in simulated time.

mod bundles;
mod keys;
mod line;
mod peer;
mod unawaited;
mod window;

use std::collections::hash_map::Entry;

use self::bundles::Parts;
pub(super) use self::bundles::{Part, Shared};
pub(super) use self::peer::{Class, Clearance, LONGEST_TIMEOUT, Outgoing, Peer, SHORTEST_TIMEOUT};
pub(super) use self::unawaited::Unawaited;
use self::unawaited::UnawaitedMessages;
pub(super) use self::window::Sample;
use super::Coordinator;
use crate::node::wire::RequestId;
use crate::sync::MutexGuard;
use crate::types::Timestamp;

/// With more peers, those without a backlog are forgotten. Each restart gives a node a new origin.
const CAPACITY: usize = 1 << 12;

/// Names a request of this coordinator. Older calls have lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestName {
    pub(super) call: u64,
    pub(super) number: u64,
}

impl RequestName {
    fn of(RequestId { call, number, .. }: RequestId) -> Self {
        Self { call, number }
    }
}

/// See the head of this file.
#[derive(Default)]
pub(super) struct Peers {
    /// With their origins, in the order of their first use, which is the same in each run.
    all: Vec<(Option<u64>, Peer)>,
    indexes: foldhash::HashMap<Option<u64>, usize>,
    unawaited: UnawaitedMessages,
    alarm: Option<Timestamp>,
}

impl Peers {
    #[inline]
    pub(super) fn get(&mut self, node: Option<u64>) -> &mut Peer {
        // Most clusters are small, and a few comparisons cost less than a hash.
        let near = self.all.iter().take(8).position(|(own, _)| *own == node);
        let index = near.unwrap_or_else(|| self.index_slow(node));
        &mut self.all[index].1
    }

    #[cold]
    fn index_slow(&mut self, node: Option<u64>) -> usize {
        if self.all.len() >= CAPACITY {
            self.all.retain(|(_, peer)| peer.has_backlog());
            self.indexes = self.all.iter().map(|(node, _)| *node).zip(0..).collect();
        }
        match self.indexes.entry(node) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => {
                self.all.push((node, Peer::default()));
                *new.insert(self.all.len() - 1)
            }
        }
    }
}

/// Work that is collected under the lock of the peers, and done after it.
#[derive(Default)]
struct Due {
    parts: Vec<(Option<u64>, Parts)>,
    admitted: Vec<RequestName>,
    next: Option<Timestamp>,
}

impl Due {
    fn again_at(&mut self, time: Option<Timestamp>) {
        self.next = self.next.into_iter().chain(time).min();
    }
}

/// An index below `count`. Multiples of the golden ratio spread evenly, and have no short period.
#[inline]
pub(super) fn spread(turn: u32, count: usize) -> usize {
    ((u64::from(turn.wrapping_mul(0x9e37_79b9)) * count as u64) >> 32) as usize
}

impl Coordinator {
    /// Changes a peer, and then lets go what it no longer has to hold back.
    #[inline]
    pub(super) fn with_peer<T>(
        &self,
        node: Option<u64>,
        now: Timestamp,
        change: impl FnOnce(&mut Peer) -> T,
    ) -> T {
        let mut peers = self.peers.lock();
        let peer = peers.get(node);
        let result = change(peer);
        if peer.has_backlog() {
            let mut due = Due::default();
            peer.take_due(node, now, &mut due);
            self.dispatch(peers, due, now);
        }
        result
    }

    /// Notes a chain of waits through these nodes. If one is slow, waiters pile up on all.
    pub(super) fn note_chain(&self, nodes: &[u64], now: Timestamp) {
        let mut peers = self.peers.lock();
        if nodes.iter().any(|&node| peers.get(Some(node)).is_slow(now)) {
            for &node in nodes {
                peers.get(Some(node)).note_chain(now);
            }
        }
    }

    /// Lets go what is due, if that alarm is the one of the peers.
    pub(super) fn fire_peers(&self, alarm: Timestamp, now: Timestamp) {
        let mut peers = self.peers.lock();
        if peers.alarm.take_if(|set| *set == alarm).is_some() {
            let mut due = Due::default();
            for (node, peer) in &mut peers.all {
                peer.take_due(*node, now, &mut due);
            }
            self.dispatch(peers, due, now);
        }
    }

    #[cold]
    fn dispatch(&self, mut peers: MutexGuard<'_, Peers>, due: Due, now: Timestamp) {
        let alarm = due
            .next
            .filter(|&next| peers.alarm.is_none_or(|set| next < set));
        peers.alarm = alarm.or(peers.alarm);
        drop(peers);
        if let Some(alarm) = alarm {
            self.host.set_alarm(alarm);
        }
        for (node, parts) in due.parts {
            self.send_bundles(node, parts, now);
        }
        for name in due.admitted {
            self.nudge(name.call);
        }
    }
}
