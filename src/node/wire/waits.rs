//! The messages about waits, and their bytes.
//!
//! A *stamp* is a time of the cluster (`client/stamps.rs`), in eight bytes.
//!
//! - turn: step, option of a stamp and a byte for its pause, standing
//! - standing: stamp, locks, a byte of 1 "restarted" and 2 "spared", rule for victims from 0 to 2
//! - acknowledgement: two stamps, flag "needs a search"
//! - search: stamp, then 0 announce, address, most waits; 1 follow, most waits; 2 confirm; 3 break,
//!   step, option of the next member's id and token, stamp, option of a cycle; 4 report, cycle;
//!   5 watch
//! - cycle: list of (owner, key)
//! - graph: stamp, list of (feed, span), flags "awaited" and "wounds", two lists of waits
//! - wait: id, address, key, number, two stamps, option of age, standing, option of the span of its
//!   range, list of edges
//! - edge: id, address, token or 0, flag "may pass"
//! - address: span, step

use super::MOST_ITEMS;
use crate::engine::seam::coordination::TargetPlace;
use crate::error::Cycle;
use crate::node::bytes::{ByteReader, ByteWriter};
use crate::queue::VictimStanding;
use crate::routing::{Routing, Span};
use crate::types::{HolderId, Key, OwnerId, Token, Victim};

/// A time of the cluster, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterTime(pub(crate) u64);

/// What a request for a lock says about its wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitTurn {
    /// The step at which the holder has first asked for this lock. Requests with the same step
    /// share a place in the queue.
    pub(crate) since: u64,
    /// When it first joined a queue, if that was acknowledged.
    pub(crate) joined: Option<ClusterTime>,
    /// The number of the holder that has joined then, if that was an earlier one of its owner.
    pub(crate) inherits: Option<u64>,
    /// The milliseconds for which it has last paused because no node would take it.
    pub(crate) pause: u8,
    pub(crate) standing: VictimStanding,
}

/// The acknowledgement of a request that waits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WaitAcknowledgement {
    pub(crate) joined: ClusterTime,
    /// When it joined the queue that it is in now.
    pub(crate) arrived: ClusterTime,
    /// It may have closed a cycle that this node does not see.
    pub(crate) needs_search: bool,
}

/// Where a holder waits, and with which request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WaitAddress {
    pub(crate) place: TargetPlace,
    pub(crate) step: u64,
}

/// A step of the search for a deadlock (`client/deadlock.rs`).
#[derive(Clone, Debug)]
pub(crate) struct SearchStep {
    pub(crate) sent: ClusterTime,
    pub(crate) question: SearchQuestion,
}

#[derive(Clone, Debug)]
pub(crate) enum SearchQuestion {
    /// Says where the holder of the items waits, and then follows it.
    Announce { address: WaitAddress, most: usize },
    /// Asks for the wait of each item's holder, and for those on this node that it leads to. If no
    /// more than `most` holders of locks wait here, it asks for all of them.
    Follow { most: usize },
    /// Asks a leader for each item's waiter alone. The item has the waiter's number as its step.
    Confirm,
    /// Ends the wait of such an item.
    Break(Break),
    /// Says that the item's request has failed with this cycle, on its coordinator.
    Report(Cycle),
    /// Has the feeds of the items' shards watch their holders (`server/feeds.rs`).
    Watch,
}

#[derive(Clone, Debug)]
pub(crate) struct Break {
    /// It has no effect unless the waiter is at this step,
    pub(crate) step: u64,
    /// still has this edge, unless that is one of a placeholder,
    pub(crate) next: Option<(HolderId, Token)>,
    /// and this time has not passed.
    pub(crate) until: ClusterTime,
    /// The error of the victim. Without one, the waiter passes those before it.
    pub(crate) cycle: Option<Cycle>,
}

/// A part of the wait-for graph of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Graph {
    pub(crate) read: ClusterTime,
    /// The feeds that watch the holder, each with the span of its shard. A reply names each once.
    pub(crate) feeds: Vec<(u64, Span)>,
    /// A waiter here may wait for the holder that has announced its wait.
    pub(crate) is_awaited: bool,
    /// The node may wound that holder.
    pub(crate) wounds: bool,
    pub(crate) waits: Vec<GraphWait>,
    /// Those placeholders of the item's holder whose pieces are held by a waiter.
    pub(crate) placeholders: Vec<GraphWait>,
}

impl Graph {
    /// Adds the answer of a further node of a range.
    #[cold]
    pub(crate) fn merge(&mut self, other: &Self) {
        self.is_awaited |= other.is_awaited;
        self.feeds.extend_from_slice(&other.feeds);
        self.waits.extend_from_slice(&other.waits);
        self.placeholders.extend_from_slice(&other.placeholders);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct GraphWait {
    pub(crate) id: HolderId,
    pub(crate) address: WaitAddress,
    pub(crate) key: Key,
    /// That of its waiter.
    pub(crate) number: u64,
    /// Unlike its arrival, this stays the same when it asks again.
    pub(crate) joined: ClusterTime,
    pub(crate) arrived: ClusterTime,
    pub(crate) age: Option<u64>,
    pub(crate) standing: VictimStanding,
    /// The whole range, if that has placeholders.
    pub(crate) range: Option<TargetPlace>,
    /// To those of its blockers that may wait themselves. Locks come before earlier waiters.
    pub(crate) edges: Vec<Edge>,
}

impl GraphWait {
    pub(crate) fn edge_to(&self, id: HolderId) -> Option<&Edge> {
        self.edges.iter().find(|edge| edge.to == id)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Edge {
    pub(crate) to: HolderId,
    /// The last that this node knows.
    pub(crate) address: WaitAddress,
    /// That of the lock in the way, or [`Token::NONE`] for an earlier waiter.
    pub(crate) token: Token,
    /// The earlier waiter is in a space.
    pub(crate) may_pass: bool,
}

impl ByteWriter {
    fn stamp(&mut self, stamp: ClusterTime) {
        self.put(stamp.0.to_le_bytes());
    }

    fn standing(&mut self, standing: &VictimStanding) {
        self.stamp(ClusterTime(standing.begun));
        self.number(standing.locks as u64);
        let rule = match standing.rule {
            Victim::Requester => 0,
            Victim::Youngest => 1,
            Victim::FewestLocks => 2,
        };
        let flags = u8::from(standing.was_restarted) | u8::from(standing.is_spared) << 1;
        self.put([flags, rule]);
    }

    pub(super) fn turn(&mut self, turn: &WaitTurn) {
        self.number(turn.since);
        self.option(turn.joined, |out, joined| {
            out.stamp(joined);
            out.put([turn.pause]);
            out.option(turn.inherits, Self::number);
        });
        self.standing(&turn.standing);
    }

    pub(super) fn queued(&mut self, queued: &WaitAcknowledgement) {
        self.stamp(queued.joined);
        self.stamp(queued.arrived);
        self.put([queued.needs_search.into()]);
    }

    fn wait_address(&mut self, address: &WaitAddress) {
        self.any_span(&address.place.to_span());
        self.number(address.step);
    }

    pub(super) fn cycle(&mut self, cycle: &Cycle) {
        let waits = &cycle.waits[..cycle.waits.len().min(MOST_ITEMS)];
        self.list(waits, |out, &(owner, key)| {
            out.number(owner.0);
            out.key(key);
        });
    }

    #[cold]
    pub(super) fn search(&mut self, search: &SearchStep) {
        self.stamp(search.sent);
        match &search.question {
            SearchQuestion::Announce { address, most } => {
                self.put([0]);
                self.wait_address(address);
                self.number(*most as u64);
            }
            SearchQuestion::Follow { most } => self.numbers([1, *most as u64]),
            SearchQuestion::Report(cycle) => {
                self.put([4]);
                self.cycle(cycle);
            }
            SearchQuestion::Confirm => self.put([2]),
            SearchQuestion::Watch => self.put([5]),
            SearchQuestion::Break(order) => {
                self.numbers([3, order.step]);
                self.option(order.next, |out, (id, token)| {
                    out.id(id);
                    out.token(token);
                });
                self.stamp(order.until);
                self.option(order.cycle.as_ref(), Self::cycle);
            }
        }
    }

    #[cold]
    pub(super) fn graph(&mut self, graph: &Graph) {
        self.stamp(graph.read);
        self.list(&graph.feeds, |out, (feed, shard)| {
            out.number(*feed);
            out.any_span(shard);
        });
        self.put([graph.is_awaited, graph.wounds].map(u8::from));
        self.list(&graph.waits, Self::wait);
        self.list(&graph.placeholders, Self::wait);
    }

    fn wait(&mut self, wait: &GraphWait) {
        self.id(wait.id);
        self.wait_address(&wait.address);
        self.key(wait.key);
        self.number(wait.number);
        self.stamp(wait.joined);
        self.stamp(wait.arrived);
        self.option(wait.age, Self::number);
        self.standing(&wait.standing);
        self.option(wait.range.as_ref(), |out, range| {
            out.any_span(&range.to_span());
        });
        self.list(&wait.edges, |out, edge| {
            out.id(edge.to);
            out.wait_address(&edge.address);
            out.token(edge.token);
            out.put([edge.may_pass.into()]);
        });
    }
}

impl ByteReader<'_> {
    fn stamp(&mut self) -> Option<ClusterTime> {
        self.hash().map(ClusterTime)
    }

    fn standing(&mut self) -> Option<VictimStanding> {
        let (begun, locks) = (self.hash()?, self.count(usize::MAX)?);
        let [flags] = self.take().filter(|&[flags]| flags < 4)?;
        Some(VictimStanding {
            begun,
            locks,
            was_restarted: flags & 1 != 0,
            is_spared: flags & 2 != 0,
            rule: match self.take()? {
                [0] => Victim::Requester,
                [1] => Victim::Youngest,
                [2] => Victim::FewestLocks,
                _ => return None,
            },
        })
    }

    pub(super) fn turn(&mut self) -> Option<WaitTurn> {
        let since = self.number()?;
        let back = self.option(|reader| {
            let joined = reader.stamp()?;
            let [pause] = reader.take()?;
            Some((joined, pause, reader.option(Self::number)?))
        })?;
        Some(WaitTurn {
            since,
            joined: back.map(|(joined, ..)| joined),
            inherits: back.and_then(|(.., inherits)| inherits),
            pause: back.map_or(0, |(_, pause, _)| pause),
            standing: self.standing()?,
        })
    }

    pub(super) fn queued(&mut self) -> Option<WaitAcknowledgement> {
        Some(WaitAcknowledgement {
            joined: self.stamp()?,
            arrived: self.stamp()?,
            needs_search: self.is_set()?,
        })
    }

    fn wait_address(&mut self, routing: Routing) -> Option<WaitAddress> {
        Some(WaitAddress {
            place: TargetPlace::of(self.any_span(routing)?).first(),
            step: self.number()?,
        })
    }

    pub(super) fn cycle(&mut self) -> Option<Cycle> {
        let waits = self.at_most(MOST_ITEMS, |reader| {
            Some((OwnerId(reader.number()?), reader.key()?))
        })?;
        Some(Cycle { waits })
    }

    #[cold]
    pub(super) fn search(&mut self, routing: Routing) -> Option<SearchStep> {
        let sent = self.stamp()?;
        let question = match self.take()? {
            [0] => SearchQuestion::Announce {
                address: self.wait_address(routing)?,
                most: self.count(MOST_ITEMS)?,
            },
            [1] => SearchQuestion::Follow {
                most: self.count(MOST_ITEMS)?,
            },
            [2] => SearchQuestion::Confirm,
            [3] => SearchQuestion::Break(Break {
                step: self.number()?,
                next: self.option(|reader| Some((reader.id()?, reader.token_or_none()?)))?,
                until: self.stamp()?,
                cycle: self.option(Self::cycle)?,
            }),
            [4] => SearchQuestion::Report(self.cycle()?),
            [5] => SearchQuestion::Watch,
            _ => return None,
        };
        Some(SearchStep { sent, question })
    }

    #[cold]
    pub(super) fn graph(&mut self, routing: Routing) -> Option<Graph> {
        Some(Graph {
            read: self.stamp()?,
            feeds: self.at_most(self.len(), |reader| {
                Some((reader.number()?, reader.any_span(routing)?))
            })?,
            is_awaited: self.is_set()?,
            wounds: self.is_set()?,
            waits: self.at_most(self.len(), |reader| reader.wait(routing))?,
            placeholders: self.at_most(self.len(), |reader| reader.wait(routing))?,
        })
    }

    fn wait(&mut self, routing: Routing) -> Option<GraphWait> {
        Some(GraphWait {
            id: self.id()?,
            address: self.wait_address(routing)?,
            key: self.key()?,
            number: self.number()?,
            joined: self.stamp()?,
            arrived: self.stamp()?,
            age: self.option(Self::number)?,
            standing: self.standing()?,
            range: self.option(|reader| reader.any_span(routing).map(TargetPlace::of))?,
            edges: self.at_most(self.len(), |reader| {
                Some(Edge {
                    to: reader.id()?,
                    address: reader.wait_address(routing)?,
                    token: reader.token_or_none()?,
                    may_pass: reader.is_set()?,
                })
            })?,
        })
    }
}
