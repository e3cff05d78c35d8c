//! A range that lies in several shards. Each *piece* is asked for at a step of its own.
//!
//! The first piece goes alone, so that a range that is refused there troubles no other shard. As on
//! a manager, a range that waits holds none of its pieces, and later requests wait behind all of
//! them. So after a refusal it:
//!
//! 1. gives back the pieces that it has,
//! 2. leaves a *placeholder* in each of its shards (`server/placeholders.rs`),
//! 3. waits for the piece that was refused, and then tries the others again.
//!
//! Only earlier requests can refuse it again, and those that it waits for.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use scopeguard::guard;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{FIRST_WINDOW, Locking};
use crate::engine::seam::coordination::{CoordinatedTarget, TargetPlace};
use crate::error::AcquireError;
use crate::node::client::NEVER;
use crate::node::client::holder::CoordinatedHolder;
use crate::node::client::timers::race;
use crate::node::client::watching::Stir;
use crate::node::wire::{OpResult, RequestItem, RequestOp};

/// After this, the placeholders get their keepers. A node drops them after several times as long.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest pause after a refusal.
const MOST_TICKS: u32 = 16;

impl CoordinatedHolder {
    /// Keeps the placeholders of a range, by one request that waits for each piece. Ends only when
    /// the node is dropped.
    async fn keep_places(&self, whole: RequestItem, since: u64) -> Result<(), AcquireError> {
        let coordinator = &self.coordinator;
        (coordinator.sleep_until(coordinator.now().saturating_add(PAUSE))).await;
        let mut keepers = vec![Box::pin(self.keep_place(whole, since))];
        poll_fn(|context| {
            let mut at = 0;
            while let Some(keeper) = keepers.get_mut(at) {
                let Poll::Ready(pieces) = keeper.as_mut().poll(context) else {
                    at += 1;
                    continue;
                };
                let further =
                    (pieces?.into_iter()).map(|own| Box::pin(self.keep_place(own, since)));
                keepers.splice(at..=at, further);
            }
            Poll::Pending
        })
        .await
    }

    /// Keeps the placeholder of one piece. Returns its parts, if it lies in several shards.
    async fn keep_place(
        &self,
        piece: RequestItem,
        since: u64,
    ) -> Result<Vec<RequestItem>, AcquireError> {
        let coordinator = &self.coordinator;
        let items = [piece];
        loop {
            let op = RequestOp::KeepPlace { since, waits: true };
            let mut call = coordinator.call(op, None, &items, coordinator.call_timeout());
            let outcomes = poll_fn(|context| {
                let outcomes = call.poll_until(NEVER, context);
                // That node may not have known the holder when its wait was announced.
                if call.take_queued().is_some() {
                    self.stir(Stir::Forgotten);
                }
                outcomes.map(Option::unwrap_or_default)
            });
            if let Some(Ok(OpResult::Borders(borders))) = outcomes.await.pop().map(|own| own.result)
                && let spans = items[0].target.place.divide(&borders)
                && spans.len() > 1
            {
                let part = |span| {
                    let mut part = items[0].clone();
                    part.target.place = TargetPlace::Range(span);
                    part
                };
                return Ok(spans.into_iter().map(part).collect());
            }
            if !(coordinator.sleep_until(coordinator.now().saturating_add(PAUSE))).await {
                return Err(AcquireError::Closed);
            }
        }
    }
}

impl Locking<'_> {
    /// Locks the pieces into which the range of that item was divided.
    pub(super) async fn lock_pieces(&mut self, whole: RequestItem) -> Result<(), AcquireError> {
        let holder = self.holder;
        let coordinator = &holder.coordinator;
        if self.try_together(1).await? && self.try_rest(usize::MAX).await? {
            return Ok(());
        }
        let first = whole.step;
        let since = holder.turn_for(&mut holder.state.lock(), &whole).since;
        self.give_back(first).await?;
        let step = holder.take_step();
        let items = [RequestItem { step, ..whole }];
        self.placeholders = Some(Box::new(items[0].clone()));
        let _withdrawal = guard(items.to_vec(), |items| {
            holder.send_rollback(holder.state.lock(), step..step + 1, items);
        });
        let op = RequestOp::KeepPlace {
            since,
            waits: false,
        };
        coordinator.call(op, None, &items, PAUSE).await;
        let [whole] = items;
        race(self.wait_for_pieces(), holder.keep_places(whole, since)).await
    }

    async fn wait_for_pieces(&mut self) -> Result<(), AcquireError> {
        let coordinator = &self.holder.coordinator;
        let mut refusals = 0;
        loop {
            let first = self.holder.next_step();
            self.range = Some(first);
            while self.lock_first().await?.is_some() {}
            if self.try_rest(FIRST_WINDOW).await? {
                return Ok(());
            }
            self.give_back(first).await?;
            // Two ranges that both pass could go on refusing each other in step.
            refusals += 1;
            let random =
                xxh3_64_with_seed(self.wanted[self.wanted.len() - 1].0.place.start(), first) as u32;
            let pause = coordinator.tick * (random % refusals.min(MOST_TICKS));
            (coordinator.sleep_until(coordinator.now().saturating_add(pause))).await;
        }
    }

    /// Tries all pieces that are left, at first so many. False if it has to wait for the next one.
    async fn try_rest(&mut self, mut window: usize) -> Result<bool, AcquireError> {
        while !self.wanted.is_empty() {
            if !self.try_together(window).await? {
                return Ok(false);
            }
            window = window.saturating_mul(2);
        }
        Ok(true)
    }

    /// Gives back the pieces from that step on. They are tried last. It awaits the answer: a piece
    /// that stayed during the next wait could close a cycle.
    async fn give_back(&mut self, first: u64) -> Result<(), AcquireError> {
        let key = self.wanted[self.wanted.len() - 1].0.key;
        let holder = self.holder;
        let given_back = holder.items().into_iter().filter(|item| item.step >= first);
        let pieces = given_back.map(|item| (CoordinatedTarget { key, ..item.target }, item.mode));
        self.wanted.splice(..0, pieces.rev());
        Ok(holder
            .coordinator
            .await_ending(holder.roll_back(first))
            .await?)
    }
}
