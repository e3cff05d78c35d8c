//! A *bundle* is one message that stands for a copy of each of many requests, its *parts*.
//!
//! To its receiver it is an ordinary request for several holders. It is sent once, and its reply is
//! cut into one for each part. So each call keeps its own deadlines, and retries what was lost.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::RequestName;
use super::unawaited::Unawaited;
use crate::engine::seam::coordination::Place;
use crate::node::client::Coordinator;
use crate::node::wire::{Item, MOST_BYTES, MOST_ITEMS, Op, Request, RequestId, Summary};
use crate::types::{HolderId, Nanos, Timestamp};

/// The operations that can share a message, in the order in which their bundles leave.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shared {
    Confirm(Option<Duration>),
    Commit,
    UnawaitedCommit,
    Abort,
    Rollback(u64, u64),
}

impl Shared {
    pub(crate) fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Confirm(ttl) => Some(Self::Confirm(*ttl)),
            Op::Commit => Some(Self::Commit),
            Op::UnawaitedCommit => Some(Self::UnawaitedCommit),
            Op::Abort => Some(Self::Abort),
            Op::Rollback(steps) => Some(Self::Rollback(steps.start, steps.end)),
            _ => None,
        }
    }

    fn to_op(self) -> Op {
        match self {
            Self::Confirm(ttl) => Op::Confirm(ttl),
            Self::Commit => Op::Commit,
            Self::UnawaitedCommit => Op::UnawaitedCommit,
            Self::Abort => Op::Abort,
            Self::Rollback(first, end) => Op::Rollback(first..end),
        }
    }
}

/// The copy of one request. It has either items or summaries.
pub(crate) struct Part {
    pub(crate) op: Shared,
    pub(crate) place: Place,
    pub(crate) leader: Option<u64>,
    pub(crate) items: Vec<Item>,
    pub(crate) summaries: Vec<Summary>,
}

impl Part {
    fn holders(&self) -> impl Iterator<Item = HolderId> {
        let of_items = self.items.iter().map(|item| item.id);
        of_items.chain(self.summaries.iter().map(|summary| summary.id))
    }

    fn len(&self) -> usize {
        self.items.len() + self.summaries.len()
    }
}

pub(super) type Parts = BTreeMap<RequestName, Part>;

/// The parts that wait for the next bundles to one node.
#[derive(Default)]
pub(super) struct Pool {
    parts: Parts,
    /// Set while it has parts.
    pub(super) due: Option<Timestamp>,
    /// When the last message has left.
    pub(super) left: Timestamp,
}

impl Pool {
    /// Whether a copy has to wait for others, so that messages are this far apart.
    pub(super) fn gathers(&mut self, interval: Nanos, now: Timestamp) -> bool {
        let gathers = self.due.is_some() || now.nanos_since(self.left) < interval;
        if !gathers {
            self.left = now;
        }
        gathers
    }

    pub(super) fn add(&mut self, name: RequestName, part: Part, due: Timestamp) {
        self.parts.insert(name, part);
        self.due = Some(self.due.map_or(due, |own| own.min(due)));
    }

    pub(super) fn take_due(&mut self, now: Timestamp) -> Option<Parts> {
        self.due.take_if(|due| *due <= now)?;
        self.left = now;
        Some(mem::take(&mut self.parts))
    }
}

#[derive(Default)]
struct Bundle {
    parts: Vec<(RequestName, Part)>,
    count: usize,
    bytes: usize,
}

impl Coordinator {
    /// Sends the parts in as few bundles as their operations and the size of a message allow.
    pub(super) fn send_bundles(&self, node: Option<u64>, parts: Parts, now: Timestamp) {
        let mut bundles = BTreeMap::<_, Bundle>::new();
        let mut turns = BTreeMap::new();
        for (name, part) in parts {
            // A receiver takes all items of one holder for one call. So each gets its own turn.
            let earlier = part.holders().filter_map(|id| turns.get(&(part.op, id)));
            let turn = earlier.max().map_or(0_usize, |last| last + 1);
            turns.extend(part.holders().map(|id| ((part.op, id), turn)));
            // An end by name would spoil a summary that comes after it.
            let bundle = bundles
                .entry((part.op, part.summaries.is_empty(), turn))
                .or_default();
            let bytes: usize = part.items.iter().map(Item::size).sum();
            if bundle.count + part.len() > MOST_ITEMS || bundle.bytes + bytes > MOST_BYTES {
                self.send_bundle(node, &mem::take(bundle).parts, now);
            }
            bundle.count += part.len();
            bundle.bytes += bytes;
            bundle.parts.push((name, part));
        }
        for bundle in bundles.values() {
            self.send_bundle(node, &bundle.parts, now);
        }
    }

    fn send_bundle(&self, node: Option<u64>, parts: &[(RequestName, Part)], now: Timestamp) {
        let id = RequestId {
            origin: self.origin,
            call: self.next_number(),
            number: 0,
        };
        // Their shards may have moved to different nodes, so the address varies.
        let Some((_, addressee)) = parts.get(super::spread(id.call as u32, parts.len())) else {
            return;
        };
        let items: Vec<_> = parts.iter().flat_map(|(_, part)| &part.items).collect();
        let summaries: Vec<_> = parts
            .iter()
            .flat_map(|(_, part)| &part.summaries)
            .copied()
            .collect();
        let message = Unawaited {
            node,
            sent: now,
            last_sent: now,
            is_wasted: false,
            parts: parts
                .iter()
                .map(|(name, part)| (*name, part.len()))
                .collect(),
        };
        self.expect_unawaited(RequestName::of(id), message);
        let request = Request {
            id,
            expected: node,
            asks_leader: addressee.leader.is_none(),
            is_retry: false,
            label: None,
            op: &addressee.op.to_op(),
            earlier: None,
            items: &items,
            summaries: &summaries,
        };
        self.host
            .send(addressee.place.clone(), addressee.leader, &request);
    }
}
