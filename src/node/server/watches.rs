//! The calls that place watches in a feed (`feeds.rs`), and the request that waits for another
//! holder of a key.
//!
//! A watch costs its journal nothing until it has news. So a node that is deposed without knowing
//! it reports none: its guards then go by their deadlines and their renewals.

use std::future::poll_fn;
use std::task::{Context, Poll};

use scopeguard::guard;

use super::serve::{ServedRequest, done};
use crate::engine::seam::coordination::SeenHolder;
use crate::node::holder_records::{LeaseCallFailure, ShardPiece};
use crate::node::wire::waits::{Graph, WaitAcknowledgement};
use crate::node::wire::{DoneVerdict, OpResult, ShardVerdict};
use crate::table::{BY_TOKEN, FIRST_HOLD};
use crate::types::{Loss, Tick, Token};

impl ServedRequest<'_> {
    /// Gives the verdict of a watch if it has `news`, or can't have any. False otherwise.
    fn report(
        &mut self,
        piece: &ShardPiece<'_>,
        news: impl FnOnce(&Self, Tick) -> Result<Option<DoneVerdict>, LeaseCallFailure>,
    ) -> bool {
        let horizon = self.horizon(piece).ok_or(LeaseCallFailure::Later);
        let Some(news) = horizon.and_then(|horizon| news(self, horizon)).transpose() else {
            return false;
        };
        self.judge_lease(piece, |_, _| news);
        true
    }

    /// `loss` is how the lease has ended, if it is over.
    fn report_loss(&mut self, piece: &ShardPiece<'_>, loss: Loss) -> bool {
        self.report(piece, |this, _| {
            let is_lost = match piece.confirm_hold(this.engine, None) {
                Err(LeaseCallFailure::Over) => true,
                Err(failure) => return Err(failure),
                // Its strongest hold has lapsed.
                Ok(_) => piece.item.step == BY_TOKEN && loss == Loss::Expired,
            };
            Ok(is_lost.then(|| this.safe_until(OpResult::Loss(loss), Tick::ZERO)))
        })
    }

    /// Watches a lease for its end, or for a guard also for its transfer.
    pub(super) fn watch_lease(&mut self, piece: &ShardPiece<'_>, cause: Loss) {
        let _pin = self.pin(piece);
        if self.report_loss(piece, cause) {
            return;
        }
        let queues = self.engine.queues();
        let name = piece.name(self.engine);
        let signal = queues.signal(&name, Tick::ENDLESS);
        if name.hold == FIRST_HOLD {
            queues.watch_transfer(&name, &signal);
        }
        let feed = self.feed_of(piece);
        let lease = (name.key, name.token, name.hold);
        if feed.watch_lease(piece.item.id, lease, &signal).is_none() {
            self.add(piece, done(Ok(OpResult::Feed(feed.number))), false);
        } else if !self.report_loss(piece, Loss::Revoked) {
            // The engine has no room for the signal.
            self.add(piece, ShardVerdict::Later, false);
        }
    }

    /// Watches the holders of these pieces for a wound, and their waits for new blockers. The first
    /// piece of a range answers for all that are here.
    pub(super) fn watch_holders(&mut self, pieces: &[ShardPiece<'_>]) {
        let (server, engine) = (self.server, self.engine);
        let wounds = engine.detector.wounds();
        let mut aborts = foldhash::HashMap::default();
        let mut named = foldhash::HashSet::default();
        for of_item in pieces.chunk_by(|one, next| one.index == next.index) {
            let first = &of_item[0];
            let item = first.item;
            let abort = aborts.entry(item.id).or_insert_with(|| {
                let feed = self.feed_of(first);
                if let Some(digest) = server.digest_of_blockers(engine, item.id) {
                    feed.watch_wait(item.id, digest, self.arrived);
                }
                let address = self.address(item.id, item.ttl);
                wounds.then(|| address.poll_abort(&Context::from_waker(&feed.alert_of(item.id))))
            });
            if let Some(Poll::Ready(error)) = abort {
                self.add(first, done(Err(error.clone())), true);
                continue;
            }
            let mut graph = Box::new(Graph {
                wounds,
                ..Graph::default()
            });
            for piece in of_item {
                let feed = self.feed_of(piece).number;
                if named.insert((item.id, feed)) {
                    graph.feeds.push((feed, piece.shard.span.clone()));
                }
            }
            self.add(first, done(Ok(OpResult::Graph(graph))), false);
        }
    }

    fn report_change(&mut self, piece: &ShardPiece<'_>, seen: &SeenHolder) -> bool {
        self.report(piece, |this, horizon| {
            let longest = this.longest(piece, horizon)?;
            let lease = match &longest.result {
                Ok(OpResult::Leases(leases)) => leases.first(),
                _ => None,
            };
            let found = lease.map(|own| (own.token, own.owner, own.attributes.value.clone()));
            Ok((found.unwrap_or_default() != *seen).then_some(longest))
        })
    }

    /// Waits until the longest lease of the key is not as it was `seen`.
    pub(super) async fn await_change(&mut self, piece: &ShardPiece<'_>, seen: SeenHolder) {
        let engine = self.engine;
        let queues = engine.queues();
        let _pin = self.pin(piece);
        let name = piece.name(engine);
        let is_free = piece.item.token == Token::NONE;
        let mut is_acknowledged = false;
        while !self.report_change(piece, &seen) {
            let signal = if is_free {
                queues.signal_of_grant(name.key)
            } else {
                let signal = queues.signal(&name, Tick::ENDLESS);
                let (_, owner, value) = &seen;
                queues.watch_change(&name, &signal, |holder| {
                    holder.owner == *owner && holder.attributes.value == *value
                });
                signal
            };
            let signal = guard(signal, |signal| {
                if is_free {
                    queues.unwatch(name.key, &signal);
                }
            });
            if signal.get().is_some() {
                // The key has changed just now, or the engine has no room for the signal.
                if !self.report_change(piece, &seen) {
                    self.add(piece, ShardVerdict::Later, false);
                }
                return;
            }
            if !std::mem::replace(&mut is_acknowledged, true) {
                self.server
                    .acknowledge(engine, self.request, WaitAcknowledgement::default());
            }
            poll_fn(|context| signal.poll(context)).await;
        }
    }
}
