//! The answers to a search for a deadlock (`client/deadlock.rs`). Each edge is read from its queue
//! when it is asked for, so none has to be withdrawn.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Weak;

use foldhash::fast::FixedState;

use super::NodeServer;
use super::serve::{ServedRequest, done};
use super::waits::QueuedRequest;
use crate::engine::Engine;
use crate::engine::deadlock::{BlockingTransaction, VictimCandidate};
use crate::engine::seam::coordination::TargetPlace;
use crate::error::Cycle;
use crate::node::holder_records::ShardPiece;
use crate::node::wire::waits::{
    Break, ClusterTime, Edge, Graph, GraphWait, SearchQuestion, SearchStep, WaitAddress,
};
use crate::node::wire::{OpResult, RequestItem};
use crate::queue::{TransactionCore, Waiter};
use crate::sync::Arc;
use crate::types::{HolderId, SharedSort};

/// No less than the size of a wait or an edge in a message, besides its place.
const WAIT_BYTES: usize = 96;
const EDGE_BYTES: usize = 48;

/// The numbers of the waiters that a reply has.
type ListedWaiters = foldhash::HashSet<u64>;
type WaiterFrontier = VecDeque<Arc<Waiter>>;

fn id_of(core: &TransactionCore) -> HolderId {
    core.id_in(&core.state.lock())
}

impl ServedRequest<'_> {
    #[cold]
    pub(super) fn search(&mut self, pieces: &mut [ShardPiece<'_>], search: &SearchStep) {
        let server = self.server;
        server.stamps.observe(search.sent, self.arrived);
        // The order of ids is not the same in each run.
        pieces.order_by_key(|piece| piece.index);
        if let SearchQuestion::Watch = search.question {
            return self.watch_holders(pieces);
        }
        let mut listed = ListedWaiters::default();
        let mut holders = foldhash::HashSet::default();
        let mut of_items = pieces
            .chunk_by(|one, next| one.index == next.index)
            .peekable();
        // The first piece of a range answers for all that are here.
        while let Some([piece, ..]) = of_items.next() {
            let item = piece.item;
            let here = item.target.place.first();
            let mut graph = Box::new(Graph {
                read: server.stamps.at(self.arrived),
                ..Graph::default()
            });
            let mut needs_proof = false;
            if let SearchQuestion::Announce { address, .. } = &search.question {
                self.announce(item, address, &mut graph);
            }
            match &search.question {
                SearchQuestion::Announce { most, .. } | SearchQuestion::Follow { most } => {
                    let own = self.present(item.id).and_then(|wait| wait.waiter.upgrade());
                    let mut open: WaiterFrontier = own.into_iter().collect();
                    if holders.insert(item.id) {
                        for (start, waiter) in server.placeholders.of(item.id) {
                            let wait =
                                self.read(&waiter, &TargetPlace::Key(start.into()), &mut open);
                            graph
                                .placeholders
                                .extend(wait.filter(|wait| !wait.edges.is_empty()));
                        }
                    }
                    self.follow(open, &here, &mut listed, &mut graph);
                    if of_items.peek().is_none() && self.room > 0 {
                        let all = server.waits.lock().all_with_locks(*most);
                        let all = all.iter().filter_map(Weak::upgrade).collect();
                        self.follow(all, &here, &mut listed, &mut graph);
                    }
                }
                SearchQuestion::Confirm => {
                    graph.waits.extend(self.named(item).map(|(_, wait)| wait));
                    needs_proof = !server.proofs.is_recent(self.engine, &piece.shard);
                }
                SearchQuestion::Break(order) => self.break_wait(item, order),
                SearchQuestion::Report(cycle) => self.take_report(item, cycle),
                SearchQuestion::Watch => {}
            }
            self.add(piece, done(Ok(OpResult::Graph(graph))), needs_proof);
        }
        server.sweep_later(self.engine);
    }

    fn present(&self, id: HolderId) -> Option<QueuedRequest> {
        self.server.waits.lock().of(id).cloned()
    }

    /// Lets the holder's locks lead to its wait, and *then* looks for their waiters.
    fn announce(&self, item: &RequestItem, address: &WaitAddress, graph: &mut Graph) {
        let Some(core) = self.address(item.id, item.ttl).publish() else {
            return;
        };
        let mut waits = self.server.waits.lock();
        // Its core leads to a wait on this node.
        if (waits.of(item.id)).is_none_or(|wait| wait.address.step != address.step) {
            waits.announce(item.id, address, self.arrived);
        }
        drop(waits);
        graph.is_awaited = self.engine.waits().may_be_awaited(&core);
    }

    /// Adds these waiters and those that they lead to: the first one, and then as many as fit.
    fn follow(
        &mut self,
        mut open: WaiterFrontier,
        here: &TargetPlace,
        listed: &mut ListedWaiters,
        graph: &mut Graph,
    ) {
        while let Some(waiter) = open.pop_front() {
            // No search could ask for a waiter without a coordinator.
            let is_remote = |core: &Arc<_>| self.present(id_of(core)).is_some();
            let is_full = self.room == 0 && !graph.waits.is_empty();
            if !(is_full && waiter.request.core().is_some_and(is_remote))
                && listed.insert(waiter.number())
            {
                graph.waits.extend(self.read(&waiter, here, &mut open));
            }
        }
    }

    /// Reads a wait for the reply.
    fn read(
        &mut self,
        waiter: &Arc<Waiter>,
        here: &TargetPlace,
        next: &mut WaiterFrontier,
    ) -> Option<GraphWait> {
        let wait = self.server.read(self.engine, waiter, here, next)?;
        let edges = wait.edges.iter();
        let edges = edges.map(|edge| EDGE_BYTES + edge.address.place.start().len());
        let bytes = WAIT_BYTES + wait.address.place.start().len() + edges.sum::<usize>();
        self.room = self.room.saturating_sub(bytes);
        Some(wait)
    }

    /// The waiter whose number is the step of the item.
    fn named(&mut self, item: &RequestItem) -> Option<(Arc<Waiter>, GraphWait)> {
        let waiter = self.engine.waits().waiter(item.target.key, item.step)?;
        let wait = self.read(
            &waiter,
            &item.target.place.first(),
            &mut WaiterFrontier::new(),
        )?;
        (wait.id == item.id).then_some((waiter, wait))
    }

    /// Counts a deadlock, unless another member has chosen that victim too.
    fn take_report(&self, item: &RequestItem, cycle: &Cycle) {
        let wait = self
            .present(item.id)
            .filter(|own| own.address.step == item.step);
        let waits = self.engine.waits();
        if let Some(waiter) = wait.and_then(|wait| wait.waiter.upgrade()) {
            waits.fail_victim(&waiter, cycle);
        } else if self.server.waits.lock().note_victim(item.id, item.step) {
            waits.count_deadlock(cycle);
        }
    }

    fn break_wait(&mut self, item: &RequestItem, order: &Break) {
        if let Some((waiter, wait)) = self.named(item)
            && wait.address.step == order.step
            && order.next.is_none_or(|(next, token)| {
                wait.edge_to(next).is_some_and(|edge| edge.token == token)
            })
            && self.server.stamps.at(self.arrived) <= order.until
        {
            if let Some(cycle) = &order.cycle {
                self.engine.waits().fail_victim(&waiter, cycle);
            } else {
                self.engine.waits().let_pass(&waiter);
            }
        }
    }
}

impl NodeServer {
    /// The wait of a waiter that is in its queue. Its blockers that wait here are added to `next`.
    fn read(
        &self,
        engine: &Engine,
        waiter: &Arc<Waiter>,
        here: &TargetPlace,
        next: &mut WaiterFrontier,
    ) -> Option<GraphWait> {
        let id = id_of(waiter.request.core()?);
        let own = self.describe(waiter, here)?;
        let VictimCandidate {
            age, mut standing, ..
        } = VictimCandidate::of(waiter);
        standing.rule = engine.detector.rule_for(standing.rule);
        standing.is_spared &= !engine.detector.is_on();
        let mut wait = GraphWait {
            id,
            address: own.address,
            key: waiter.key(),
            number: waiter.number(),
            joined: own.joined,
            arrived: own.arrived,
            age,
            standing,
            range: self.placeholders.range_of(id),
            edges: vec![],
        };
        for obstacle in engine.waits().obstacles(waiter)? {
            // The range's own wait meets the earlier waiters there in its time.
            if obstacle.may_pass && waiter.request.is_placeholder() {
                continue;
            }
            let to = id_of(&obstacle.core);
            if let Some(address) = self.address_of(&obstacle, here, next) {
                wait.edges.push(Edge {
                    to,
                    address,
                    token: obstacle.token,
                    may_pass: obstacle.may_pass,
                });
            }
        }
        Some(wait)
    }

    /// Where a blocker waits, if it may.
    fn address_of(
        &self,
        of: &BlockingTransaction,
        here: &TargetPlace,
        next: &mut WaiterFrontier,
    ) -> Option<WaitAddress> {
        if let Some(waiter) = of.core.waiter()
            && let Some(wait) = self.describe(&waiter, here)
        {
            next.push_back(waiter);
            return Some(wait.address);
        }
        let id = id_of(&of.core);
        self.waits.lock().announced(id).cloned()
    }

    /// `None` if its coordinator has gone on to a later step, or has yet to be acknowledged.
    fn describe(&self, waiter: &Arc<Waiter>, here: &TargetPlace) -> Option<QueuedRequest> {
        let core = waiter.request.core()?;
        let id = id_of(core);
        let weak = Arc::downgrade(waiter);
        if core.state.lock().is_coordinated && !waiter.request.is_placeholder() {
            let waits = self.waits.lock();
            let wait = waits.of(id).filter(|wait| wait.waiter.ptr_eq(&weak))?;
            let last = waits.announced(id).map_or(0, |address| address.step);
            return (last <= wait.address.step).then(|| wait.clone());
        }
        Some(QueuedRequest {
            waiter: weak,
            address: WaitAddress {
                place: here.clone(),
                // It has no steps. This tells it from the next wait with its number.
                step: waiter.since.as_nanos(),
            },
            joined: ClusterTime::default(),
            arrived: ClusterTime::default(),
        })
    }

    /// Changes with the edges of a holder's wait and placeholders on this node. It is 0 without any
    /// edge, and `None` if the holder does not wait here.
    ///
    /// A blocker without locks or without a coordinator makes no search of its own. So its edges
    /// count too.
    pub(super) fn digest_of_blockers(&self, engine: &Engine, id: HolderId) -> Option<u64> {
        let own = self.waits.lock().of(id).map(|wait| wait.waiter.clone());
        let mut open: WaiterFrontier = own.and_then(|own| own.upgrade()).into_iter().collect();
        open.extend(self.placeholders.of(id).into_values());
        if open.is_empty() {
            return None;
        }
        // The digest has no places.
        let here = TargetPlace::Slot([0; 4]);
        let mut listed = ListedWaiters::default();
        let mut digest = 0_u64;
        while let Some(waiter) = open.pop_front() {
            let mut next = WaiterFrontier::new();
            if listed.insert(waiter.number())
                && let Some(wait) = self.read(engine, &waiter, &here, &mut next)
            {
                for edge in &wait.edges {
                    let facts = (wait.id, edge.to, edge.address.step, edge.token.0);
                    digest = digest.wrapping_add(FixedState::default().hash_one(facts));
                }
            }
            open.extend(next.into_iter().filter(|blocker| {
                let id = blocker.request.core().map(|core| id_of(core));
                id.is_some_and(|id| !self.waits.lock().has_locks(id))
            }));
        }
        Some(digest)
    }
}
