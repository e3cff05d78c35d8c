//! The *placeholders* of a range that waits across shards (`client/locking/ranges.rs`): in each
//! shard, a waiter that is never granted. Later requests wait behind it.
//!
//! They have a step of their own, and go with its rollback. A request adds them, *then* checks the
//! step. A rollback is noted, *then* looks for them. The lock of the holder orders the two.

use std::collections::BTreeMap;

use super::Server;
use super::serve::{Serving, done};
use crate::engine::Engine;
use crate::engine::seam::coordination::{Bounds, Detail, Place};
use crate::node::holder_records::Piece;
use crate::node::wire::{Found, Item};
use crate::queue::{Order, Waiter};
use crate::routing::Span;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::transaction::InSpace;
use crate::types::{HolderId, SharedSort, Timestamp};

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
    whole: Option<Place>,
    /// By the first position of their pieces.
    waiters: BTreeMap<Box<[u8]>, Arc<Waiter>>,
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
    pub(super) fn range_of(&self, id: HolderId) -> Option<Place> {
        self.read_last(id, |range| range.whole.clone())?
    }

    /// How a request stands to other waiters, if it is for a piece of that range.
    pub(super) fn order_of(&self, item: &Item) -> Option<Order> {
        let is_first = self.range_of(item.id)?.start() == item.target.place.start();
        Some(if is_first {
            Order::InTurn
        } else {
            Order::LaterPiece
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

    /// Drops those that were not sent again since then. Returns whether any are left.
    pub(super) fn keep_since(&self, engine: &Engine, oldest: Timestamp) -> bool {
        let mut idle = vec![];
        let mut all = self.all.lock();
        all.retain(|_, range| {
            if range.heard < oldest {
                idle.extend(range.waiters.values().cloned());
            }
            range.heard >= oldest
        });
        self.is_used.store(!all.is_empty(), Ordering::SeqCst);
        drop(all);
        // In an order that is the same in each run.
        idle.order_by_key(|waiter| waiter.number());
        for waiter in &idle {
            engine.waits().leave(waiter, None);
        }
        self.is_used()
    }
}

impl Serving<'_> {
    /// Gives each piece of one holder's range its placeholder, for the turn that began at `since`.
    #[cold]
    pub(super) fn keep_place(&mut self, pieces: &[Piece<'_>], since: u64) {
        let id = pieces[0].item.id;
        // The range's own requests come before its placeholders.
        let next = self.engine.queues().take_number();
        let mut waits = self.server.waits.lock();
        let number = waits.number_of(id, since).unwrap_or(next);
        waits.keep_turn(id, since, number, self.arrived);
        drop(waits);
        for piece in pieces {
            // Only the order depends on it, and the next retry tries again.
            let _ = self.add_placeholder(piece);
            self.add(piece, done(Ok(Found::Nothing)), false);
        }
        self.withdraw_placeholders_of(id);
        self.server.sweep_later(self.engine);
    }

    fn add_placeholder(&self, piece: &Piece<'_>) -> Option<()> {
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
                .get_or_insert_with(|| Place::of(Span::of_positions(&whole.interval)));
            range.waiters.get(span.start()).cloned()
        });
        if known.is_some_and(|waiter| !waiter.is_answered()) {
            return Some(());
        }
        let bounds = Bounds {
            space: whole.space,
            interval: span.positions(),
            is_numeric: false,
            is_position: false,
        };
        let order = if bounds.interval.start == whole.interval.start {
            Order::Placeholder
        } else {
            Order::LaterPlaceholder
        };
        let (key, place) = InSpace::of(self.engine, &bounds);
        let address = self.address(item.id, item.ttl);
        let waiter =
            address.add_placeholder(&piece.shard, key, &place, (item.step, item.mode), order)?;
        let replaced = placeholders.change((item.id, item.step), |range| {
            range.waiters.insert(span.start().into(), waiter)
        });
        if let Some(replaced) = replaced {
            self.engine.waits().leave(&replaced, None);
        }
        Some(())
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

impl Server {
    /// Takes out the placeholders of the steps that the holder has given up.
    pub(in crate::node) fn withdraw_placeholders(&self, engine: &Engine, id: HolderId) {
        let placeholders = &self.placeholders;
        for step in placeholders.steps_of(id) {
            if self.holders.may_ask(engine, id, step) {
                continue;
            }
            let range = placeholders.all.lock().remove(&(id, step));
            for waiter in range.unwrap_or_default().waiters.values() {
                engine.waits().leave(waiter, None);
            }
        }
    }
}
