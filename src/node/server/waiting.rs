//! The requests that wait: for a lock, or for a wound.

use std::future::poll_fn;
use std::time::Duration;

use scopeguard::{ScopeGuard, guard};

use super::Server;
use super::grants::{asked, conditions};
use super::serve::{Pieces, Serving, done};
use super::waits::Present;
use crate::engine::Engine;
use crate::error::AcquireError;
use crate::node::holders::{Piece, Queueing};
use crate::node::lock::PartLock;
use crate::node::wire::waits::{Queued, WaitAddress};
use crate::node::wire::{Ask, Format, Found, Item, Op, Reply, Request, Verdict};
use crate::queue::Waiter;
use crate::sync::Arc;
use crate::types::Timestamp;

/// No message says that a watch is no longer needed. So it ends after this, and may be sent anew.
const LONGEST_WATCH: Duration = Duration::from_millis(500);

impl Serving<'_> {
    /// Carries out a request that may wait.
    pub(super) async fn wait(mut self) {
        let mut pieces = Pieces::new();
        self.find_pieces(&mut pieces);
        match (self.request.op, pieces.first()) {
            (Op::Lock(ask), Some(piece)) => self.wait_for_lock(piece, ask).await,
            (Op::Watch, Some(piece)) => self.wait_for_wound(piece).await,
            _ => {}
        }
        self.finish();
    }

    async fn wait_for_lock(&mut self, piece: &Piece<'_>, ask: &Ask) {
        let item = piece.item;
        let engine = self.engine;
        let waits = &self.server.waits;
        let address = self.address(item.id, item.ttl);
        let mut queueing = Queueing {
            conditions: conditions(item, ask),
            has_placeholders: self.server.placeholders.has(item.id),
            is_coordinated: true,
            ..Queueing::default()
        };
        if let Some(turn) = &ask.turn {
            queueing.position = waits.lock().position(item.id, turn, self.arrived);
            queueing.standing = Some(turn.standing);
        }
        let asked = asked(engine, item, ask);
        let key = asked.key;
        let mut lock = PartLock::new(address, asked);
        let leave = || {
            let now = engine.time.now();
            waits.lock().leave(item.id, item.step, now)
        };
        let unanswered = guard((), |()| _ = leave());
        let answer = poll_fn(|context| {
            let answer = lock.poll_answer(context, Some(&queueing));
            if let Some(waiter) = lock.waiter() {
                self.note_waiter(item, ask, waiter);
            }
            answer
        })
        .await;
        ScopeGuard::into_inner(unanswered);
        let is_victim = leave().is_some_and(|wait| wait.is_victim);
        let may_return = ask.lease.is_none() && answer == Err(AcquireError::Aborted { by: None });
        if let Some(turn) = ask
            .turn
            .filter(|_| !may_return && !queueing.has_placeholders)
        {
            waits.lock().end_turn(item.id, turn.since);
        }
        match answer {
            // The search has made sure that this node leads.
            Err(error @ AcquireError::Deadlock { .. }) if is_victim => {
                self.add(piece, done(Err(error)), false);
            }
            answer => self.add_answer(piece, ask, key, answer),
        }
    }

    fn note_waiter(&self, item: &Item, ask: &Ask, waiter: &Arc<Waiter>) {
        let stamps = &self.server.stamps;
        let now = self.engine.time.precise_now();
        let weak = Arc::downgrade(waiter);
        let mut waits = self.server.waits.lock();
        if (waits.of(item.id)).is_some_and(|known| known.waiter.ptr_eq(&weak)) {
            return;
        }
        let ticket = ask.turn.and_then(|turn| turn.ticket);
        stamps.observe(ticket.unwrap_or_default(), now);
        let arrived = stamps.at(stamps.distinct(now));
        let wait = Present {
            waiter: weak,
            address: WaitAddress {
                place: item.target.place.first(),
                step: item.step,
            },
            ticket: ticket.unwrap_or(arrived),
            arrived,
            is_old: self.request.format == Format::First,
            is_victim: false,
        };
        let has_locks = ask.turn.is_some_and(|turn| turn.standing.locks > 0);
        waits.enter(item.id, wait, has_locks);
        if let Some(turn) = &ask.turn {
            waits.keep_turn(item.id, turn.since, waiter.number(), now);
        }
    }

    /// Its verdict is a hint. The coordinator then checks its locks.
    async fn wait_for_wound(&mut self, piece: &Piece<'_>) {
        let address = self.address(piece.item.id, piece.item.ttl);
        if let Some(coordinator) = self.engine.any_coordinator() {
            let wound = poll_fn(|context| address.poll_abort(context));
            let error = coordinator.within(LONGEST_WATCH, wound).await;
            self.add(piece, done(error.map_or(Ok(Found::Nothing), Err)), false);
        }
    }
}

impl Server {
    /// The reply to a request that is under way. The copy before this one came at that time.
    ///
    /// A wait gets `Later` while this node may be deposed: the key may be free on its successor.
    pub(super) fn interim(
        &self,
        engine: &Engine,
        request: &Request<'_>,
        before: Option<Timestamp>,
    ) -> Reply {
        let mut reply = Reply::pending(request.id, request.format);
        let Some(item) = request.items.first().filter(|_| request.op.waits()) else {
            return reply;
        };
        let position = item.target.place.start();
        let Some(before) = before else {
            let queued = match request.op {
                Op::Watch => Some(Queued::default()),
                _ => self.acknowledgement(item),
            };
            if let Some(mut queued) = queued {
                queued.needs_copy = true;
                reply.queued = Some(Box::new(queued));
                self.add_routes(engine, request, position, false, &mut reply);
            }
            return reply;
        };
        let shard = self.holders.shard_at(position);
        if shard.is_some_and(|shard| self.proofs.is_in_doubt(engine, &shard, before)) {
            reply.verdicts.push(Verdict::Later);
        } else {
            reply.queued = self.acknowledgement(item).map(Box::new);
        }
        reply
    }

    fn acknowledgement(&self, item: &Item) -> Option<Queued> {
        let mut queued = self.waits.lock().acknowledgement(item.id, item.step)?;
        queued.has_announcements |= !self.probes.lock().is_empty();
        Some(queued)
    }

    /// Drops what no coordinator has repeated since then. Returns whether anything is left.
    pub(super) fn keep_waits_since(&self, engine: &Engine, oldest: Timestamp) -> bool {
        let has_probes = self.probes.lock().keep_since(oldest);
        let has_placeholders = self.placeholders.keep_since(engine, oldest);
        let has_waits = self.waits.lock().keep_since(oldest);
        if !has_waits && engine.queues().waiting() == 0 {
            self.proofs.clear();
        }
        has_probes || has_placeholders || has_waits
    }
}
