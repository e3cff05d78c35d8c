//! The requests that wait: for a lock, an upgrade or an event.
//!
//! Each is acknowledged when it has joined its queue. Its verdict is pushed later.

use std::future::poll_fn;
use std::time::Duration;

use scopeguard::{ScopeGuard, guard};

use super::NodeServer;
use super::grants::{asked, options};
use super::serve::{ServedRequest, ShardPieces, done};
use super::waits::QueuedRequest;
use crate::engine::Engine;
use crate::engine::seam::coordination::Detail;
use crate::error::AcquireError;
use crate::node::holder_records::{Queueing, ShardPiece, WaitingLock};
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::waits::{WaitAcknowledgement, WaitAddress};
use crate::node::wire::{LinkRequest, LockAsk, RequestItem, RequestOp, ShardVerdict};
use crate::queue::Waiter;
use crate::sync::Arc;
use crate::types::{Key, Timestamp};

impl ServedRequest<'_> {
    /// Carries out a request that may wait.
    pub(super) async fn wait(mut self) {
        let mut pieces = ShardPieces::new();
        self.find_pieces(&mut pieces);
        match (self.request.op, pieces.first()) {
            (RequestOp::Lock(ask), Some(piece)) => self.wait_for_lock(piece, ask).await,
            (&RequestOp::KeepPlace { since, .. }, Some(piece)) => {
                Box::pin(self.wait_in_place(piece, since)).await;
            }
            (&RequestOp::Lease(LeaseOp::Upgrade { order, ttl, .. }), Some(piece)) => {
                Box::pin(self.wait_for_upgrade(piece, order, ttl)).await;
            }
            (&RequestOp::Lease(LeaseOp::AwaitNews { feed, seen }), Some(piece)) => {
                Box::pin(self.await_news(piece, feed, seen)).await;
            }
            (RequestOp::Lease(LeaseOp::AwaitChange(owner, value)), Some(piece)) => {
                let seen = (piece.item.token, *owner, value.clone());
                Box::pin(self.await_change(piece, seen)).await;
            }
            _ => {}
        }
        self.finish();
    }

    async fn wait_for_lock(&mut self, piece: &ShardPiece<'_>, ask: &LockAsk) {
        let item = piece.item;
        let engine = self.engine;
        let server = self.server;
        let asked = asked(engine, item, ask);
        let key = asked.key;
        if let Detail::Name(name) = &item.target.detail
            && key.hides_name()
            && (engine.keeps_told_names() || engine.shards().wants_name_of(key))
            && ask.turn.is_some_and(|turn| turn.standing.locks > 0)
        {
            engine.node_state().names.lock().note_awaited(key, name);
        }
        let queueing = self.queueing(item, ask, key);
        server.rejoin_windows.pass(key, queueing.position).await;
        let mut lock = WaitingLock::new(self.address(item.id, item.ttl), asked, queueing);
        let leave = || {
            let now = engine.time.now();
            server.waits.lock().leave(item.id, item.step, now)
        };
        let unanswered = guard((), |()| _ = leave());
        let answer = poll_fn(|context| {
            let answer = lock.poll_answer(context);
            if lock
                .waiter()
                .is_some_and(|waiter| self.note_waiter(item, ask, waiter))
                && answer.is_pending()
                && let Some(queued) = server.acknowledgement(item, ask)
            {
                server.acknowledge(engine, self.request, queued);
            }
            answer
        })
        .await;
        ScopeGuard::into_inner(unanswered);
        if let Err(AcquireError::Deadlock { .. }) = answer {
            server.waits.lock().note_victim(item.id, item.step);
        }
        let wait = leave();
        match answer {
            // Others wait for the victim, and it has changed nothing that has to be durable.
            Err(error @ AcquireError::Deadlock { .. })
                if server.proofs.is_recent(engine, &piece.shard) =>
            {
                self.add(piece, done(Err(error)), false);
            }
            answer => self.add_answer(piece, ask, key, answer),
        }
        // The shard has left. If it comes back, so do the waiters of its other nodes.
        if let (ShardVerdict::Later, Some(turn), Some(wait)) =
            (&self.draft.reply.verdicts[0], ask.turn, wait)
        {
            server.waits.lock().end_turn(item.id, turn.since);
            self.draft.reply.queued = Some(Box::new(wait.queued()));
        }
    }

    /// Finds the place of a request in its queue.
    fn queueing(&self, item: &RequestItem, ask: &LockAsk, key: Key) -> Queueing {
        let mut queueing = Queueing {
            options: options(item, ask),
            piece: self.server.placeholders.order_of(item),
            origin: Some(self.request.id.origin),
            is_coordinated: true,
            ..Queueing::default()
        };
        if let Some(turn) = &ask.turn {
            let mut waits = self.server.waits.lock();
            waits.pass_on(item.id, turn);
            let has_moved = turn.joined.is_some() && waits.number_of(item.id, turn.since).is_none();
            queueing.position = waits.position(item.id, turn, self.arrived);
            queueing.standing = Some(turn.standing);
            drop(waits);
            if has_moved {
                let pause = Duration::from_millis(turn.pause.into());
                self.server.gather(self.engine, key, pause);
            }
        }
        queueing
    }

    /// False if the waiter is known.
    fn note_waiter(&self, item: &RequestItem, ask: &LockAsk, waiter: &Arc<Waiter>) -> bool {
        let stamps = &self.server.stamps;
        let now = self.engine.time.precise_now();
        let weak = Arc::downgrade(waiter);
        let mut waits = self.server.waits.lock();
        if (waits.of(item.id)).is_some_and(|known| known.waiter.ptr_eq(&weak)) {
            return false;
        }
        let joined = ask.turn.and_then(|turn| turn.joined);
        stamps.observe(joined.unwrap_or_default(), now);
        let arrived = stamps.at(stamps.distinct(now));
        let wait = QueuedRequest {
            waiter: weak,
            address: WaitAddress {
                place: item.target.place.first(),
                step: item.step,
            },
            joined: joined.unwrap_or(arrived),
            arrived,
        };
        let has_locks = ask.turn.is_some_and(|turn| turn.standing.locks > 0);
        waits.enter(item.id, wait, has_locks);
        if let Some(turn) = &ask.turn {
            waits.keep_turn(item.id, turn.since, waiter.number(), now);
        }
        true
    }
}

impl NodeServer {
    /// That of a request that waits here, and has come again.
    pub(super) fn acknowledgement_of(
        &self,
        request: &LinkRequest<'_>,
    ) -> Option<WaitAcknowledgement> {
        match request.op {
            RequestOp::Lock(ask) => self.acknowledgement(request.items[0], ask),
            _ => Some(WaitAcknowledgement::default()),
        }
    }

    /// `None` unless the request is in its queue.
    fn acknowledgement(&self, item: &RequestItem, ask: &LockAsk) -> Option<WaitAcknowledgement> {
        let locks = ask.turn?.standing.locks;
        let waits = self.waits.lock();
        let wait = waits
            .of(item.id)
            .filter(|own| own.address.step == item.step);
        let mut queued = wait?.queued();
        let leads_away = waits.has_announcements();
        drop(waits);
        queued.needs_search = self.placeholders.has(item.id)
            || locks > 0 && (leads_away || !self.holders.has_keys(item.id, locks));
        Some(queued)
    }

    /// Drops what no coordinator has needed since then. Returns whether anything is left.
    pub(super) fn keep_waits_since(&self, engine: &Engine, oldest: Timestamp) -> bool {
        let has_feeds = self.sweep_feeds(engine);
        let has_placeholders = self.keep_placeholders_since(engine, oldest);
        let mut announcers = self.waits.lock().announced_before(oldest);
        announcers.retain(|&id| self.holders.knows(id));
        self.waits
            .lock()
            .keep_announced(&announcers, engine.time.now());
        let has_waits = self.waits.lock().keep_since(oldest);
        if !has_waits && engine.queues().waiting() == 0 {
            self.proofs.clear();
        }
        has_feeds || has_placeholders || has_waits
    }
}
