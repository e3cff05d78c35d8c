//! The *placeholders* of a range that waits across shards (`client/locking/ranges.rs`): in each
//! shard, a waiter that is never granted. Later requests wait behind it.
//!
//! They have a step of their own, and go with its rollback. A request adds them, *then* checks the
//! step. A rollback is noted, *then* looks for them. The lock of the holder orders the two.
//!
//! The first request gives them a few seconds. A range that waits for longer sends a request for
//! each piece, which waits beside its placeholder. They go with the last of these *keepers*.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::time::Duration;

use scopeguard::guard;

use super::NodeServer;
use super::serve::{ServedRequest, border_in, done};
use crate::engine::Engine;
use crate::engine::seam::coordination::{Detail, RangeInSpace, TargetPlace};
use crate::error::AcquireError;
use crate::node::holder_records::ShardPiece;
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{OpResult, RequestItem, ShardVerdict};
use crate::queue::{RangeOrder, Waiter};
use crate::routing::Span;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::transaction::InSpace;
use crate::types::{HolderId, SharedSort, Timestamp};

/// A sweep keeps the holder of a range that waits for so long. The next one comes before.
const KEPT: Duration = Duration::from_secs(5);

/// See the head of this file. No waiter joins or leaves under its lock.
#[derive(Default)]
pub(super) struct Placeholders {
    /// By holder and step.
    all: Mutex<BTreeMap<(HolderId, u64), OfRange>>,
    /// Written under that lock.
    is_used: AtomicBool,
}

#[derive(Default)]
struct OfRange {
    heard: Timestamp,
    /// The number of the requests that wait beside them.
    keepers: usize,
    whole: Option<TargetPlace>,
    /// By the first position of their pieces.
    waiters: BTreeMap<Box<[u8]>, Arc<Waiter>>,
}

impl OfRange {
    /// Takes them out of their queues, with an answer that ends their keepers.
    fn withdraw(self, engine: &Engine) {
        for waiter in self.waiters.values() {
            engine.waits().leave(waiter, Some(AcquireError::TimedOut));
        }
    }
}

impl Placeholders {
    #[inline]
    pub(super) fn has(&self, id: HolderId) -> bool {
        self.is_used() && !self.steps_of(id).is_empty()
    }

    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    fn read_last<R>(&self, id: HolderId, read: impl FnOnce(&OfRange) -> R) -> Option<R> {
        let all = self.is_used().then(|| self.all.lock())?;
        Some(read(all.range((id, 0)..=(id, u64::MAX)).next_back()?.1))
    }

    /// The range for which the holder waits.
    pub(super) fn range_of(&self, id: HolderId) -> Option<TargetPlace> {
        self.read_last(id, |range| range.whole.clone())?
    }

    /// How a request stands to other waiters, if it is for a piece of that range.
    pub(super) fn order_of(&self, item: &RequestItem) -> Option<RangeOrder> {
        let is_first = self.range_of(item.id)?.start() == item.target.place.start();
        Some(if is_first {
            RangeOrder::InTurn
        } else {
            RangeOrder::LaterPiece
        })
    }

    /// The placeholders of that range, by their first positions.
    pub(super) fn of(&self, id: HolderId) -> BTreeMap<Box<[u8]>, Arc<Waiter>> {
        self.read_last(id, |range| range.waiters.clone())
            .unwrap_or_default()
    }

    fn steps_of(&self, id: HolderId) -> Vec<u64> {
        let all = self.all.lock();
        let own = all.range((id, 0)..=(id, u64::MAX));
        own.map(|(&(_, step), _)| step).collect()
    }

    fn change<R>(&self, range: (HolderId, u64), change: impl FnOnce(&mut OfRange) -> R) -> R {
        let mut all = self.all.lock();
        self.is_used.store(true, Ordering::SeqCst);
        change(all.entry(range).or_default())
    }
}

impl ServedRequest<'_> {
    /// Gives each piece of one holder's range its placeholder, for the turn that began at `since`.
    #[cold]
    pub(super) fn keep_place(&mut self, pieces: &[ShardPiece<'_>], since: u64) {
        let id = pieces[0].item.id;
        self.keep_turn(id, since);
        for piece in pieces {
            // Only the order depends on it, and its keeper tries again.
            let _ = self.add_placeholder(piece);
            self.add(piece, done(Ok(OpResult::Nothing)), false);
        }
        self.withdraw_placeholders_of(id);
        self.server.sweep_later(self.engine);
    }

    /// The range's own requests come before its placeholders.
    fn keep_turn(&self, id: HolderId, since: u64) {
        let next = self.engine.queues().take_number();
        let mut waits = self.server.waits.lock();
        let number = waits.number_of(id, since).unwrap_or(next);
        waits.keep_turn(id, since, number, self.arrived);
    }

    /// Keeps the placeholder of a piece until its shard leaves.
    pub(super) async fn wait_in_place(&mut self, piece: &ShardPiece<'_>, since: u64) {
        let (server, engine) = (self.server, self.engine);
        let item = piece.item;
        if let Some(border) = border_in(item, &piece.shard) {
            let borders = server.borders(&item.target.place.to_span(), border, &mut self.room);
            return self.add(piece, done(Ok(OpResult::Borders(borders))), false);
        }
        let range = (item.id, item.step);
        self.keep_turn(item.id, since);
        server.placeholders.change(range, |own| own.keepers += 1);
        let _keeper = guard((), |()| server.drop_keeper(engine, range));
        let waiter = self.add_placeholder(piece);
        self.withdraw_placeholders_of(item.id);
        server.sweep_later(engine);
        if let Some(waiter) = waiter {
            server.acknowledge(engine, self.request, WaitAcknowledgement::default());
            poll_fn(|context| waiter.poll_answered(context)).await;
        }
        self.add(piece, ShardVerdict::Later, false);
    }

    fn add_placeholder(&self, piece: &ShardPiece<'_>) -> Option<Arc<Waiter>> {
        let item = piece.item;
        let Detail::InSpace(whole) = &item.target.detail else {
            return None;
        };
        let span = item.target.place.to_span().within(&piece.shard.span)?;
        span.as_keys()?;
        let placeholders = &self.server.placeholders;
        let known = placeholders.change((item.id, item.step), |range| {
            range.heard = self.arrived;
            range
                .whole
                .get_or_insert_with(|| TargetPlace::of(Span::of_positions(&whole.interval)));
            range.waiters.get(span.start()).cloned()
        });
        if let Some(known) = known.filter(|waiter| !waiter.is_answered()) {
            return Some(known);
        }
        let bounds = RangeInSpace {
            space: whole.space,
            interval: span.positions(),
            is_numeric: false,
            is_position: false,
        };
        let order = if bounds.interval.start == whole.interval.start {
            RangeOrder::Placeholder
        } else {
            RangeOrder::LaterPlaceholder
        };
        let (key, place) = InSpace::of(self.engine, &bounds);
        let address = self.address(item.id, item.ttl);
        let waiter =
            address.add_placeholder(&piece.shard, key, &place, (item.step, item.mode), order)?;
        let replaced = placeholders.change((item.id, item.step), |range| {
            range
                .waiters
                .insert(span.start().into(), Arc::clone(&waiter))
        });
        if let Some(replaced) = replaced {
            self.engine.waits().leave(&replaced, None);
        }
        Some(waiter)
    }

    /// Drops the placeholders that the holders of this request have given up.
    #[cold]
    pub(super) fn withdraw_placeholders(&self) {
        if let Some((id, _)) = self.request.holder()
            && let Some(earlier) = self.request.earlier
        {
            for &number in &earlier.aborts {
                self.withdraw_placeholders_of(HolderId::new(id.owner(), number));
            }
            self.withdraw_placeholders_of(id);
        }
    }

    #[cold]
    pub(super) fn withdraw_placeholders_of(&self, id: HolderId) {
        self.server.withdraw_placeholders(self.engine, id);
    }
}

impl NodeServer {
    fn drop_keeper(&self, engine: &Engine, range: (HolderId, u64)) {
        let mut all = self.placeholders.all.lock();
        let Some(own) = all.get_mut(&range) else {
            return;
        };
        own.keepers = own.keepers.saturating_sub(1);
        if own.keepers == 0 {
            let gone = all.remove(&range);
            drop(all);
            gone.unwrap_or_default().withdraw(engine);
        }
    }

    /// Drops the placeholders that have no keeper, and were not sent since then. Returns whether
    /// any are left.
    pub(super) fn keep_placeholders_since(&self, engine: &Engine, oldest: Timestamp) -> bool {
        let placeholders = &self.placeholders;
        let mut idle = vec![];
        let mut kept = vec![];
        let mut all = placeholders.all.lock();
        all.retain(|&(id, _), range| {
            let is_kept = range.keepers > 0 || range.heard >= oldest;
            if is_kept {
                kept.push((id, range.waiters.values().next().cloned()));
            } else {
                idle.extend(range.waiters.values().cloned());
            }
            is_kept
        });
        (placeholders.is_used).store(!all.is_empty(), Ordering::SeqCst);
        drop(all);
        let now = engine.time.now();
        let until = engine.time.after(engine.time.tick_of(now), KEPT);
        for (id, waiter) in kept {
            self.waits.lock().use_turn(id, now);
            // The holder may have no lock here, whose heartbeats would keep it known.
            if let Some(core) = waiter.as_ref().and_then(|own| own.request.core()) {
                let mut state = core.state.lock();
                state.kept_until = state.kept_until.max(until);
            }
        }
        // In an order that is the same in each run.
        idle.order_by_key(|waiter| waiter.number());
        for waiter in &idle {
            engine.waits().leave(waiter, None);
        }
        placeholders.is_used()
    }

    /// Takes out the placeholders of the steps that the holder has given up.
    pub(in crate::node) fn withdraw_placeholders(&self, engine: &Engine, id: HolderId) {
        let placeholders = &self.placeholders;
        for step in placeholders.steps_of(id) {
            if self.holders.may_ask(engine, id, step) {
                continue;
            }
            let range = placeholders.all.lock().remove(&(id, step));
            range.unwrap_or_default().withdraw(engine);
        }
    }
}
