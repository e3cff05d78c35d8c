//! The requests that wait for the end of a lease, or for another holder of a key.
//!
//! A watch costs its journal nothing until it has news. So a node that is deposed without knowing
//! it reports none: its guards then go by their deadlines and their renewals.

use std::future::poll_fn;
use std::time::Duration;

use super::serve::Serving;
use crate::node::holder_records::{Failure, Piece};
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::waits::Queued;
use crate::node::wire::{Done, Found, Verdict};
use crate::table::{BY_TOKEN, FIRST_HOLD};
use crate::types::{Loss, OwnerId, Tick, Token};

/// The engine has no signal for a grant. So a watch reads a key so often that has no such signal.
const PAUSE: Duration = Duration::from_millis(20);

impl Serving<'_> {
    /// The verdict of a watch, if it has news. `loss` is how its lease has ended.
    fn news(
        &self,
        piece: &Piece<'_>,
        op: LeaseOp,
        loss: Loss,
        horizon: Tick,
    ) -> Result<Option<Done>, Failure> {
        let LeaseOp::AwaitChange(owner) = op else {
            let is_lost = match piece.confirm_hold(self.engine, None) {
                Err(Failure::Over) => true,
                Err(failure) => return Err(failure),
                // Its strongest hold has lapsed.
                Ok(_) => piece.item.step == BY_TOKEN && loss == Loss::Expired,
            };
            return Ok(is_lost.then(|| self.safe_until(Found::Loss(loss), Tick::ZERO)));
        };
        let longest = self.longest(piece, horizon)?;
        let seen = match &longest.result {
            Ok(Found::Leases(leases)) => leases.first().map(|own| (own.token, own.owner)),
            _ => None,
        };
        let is_same = seen.unwrap_or((Token::NONE, OwnerId(0))) == (piece.item.token, owner);
        Ok((!is_same).then_some(longest))
    }

    /// Gives the verdict of a watch if it has news, or can't have any. False otherwise.
    fn report(&mut self, piece: &Piece<'_>, op: LeaseOp, loss: Loss) -> bool {
        let horizon = self.horizon(piece).ok_or(Failure::Later);
        let news = horizon.and_then(|horizon| self.news(piece, op, loss, horizon));
        let Some(news) = news.transpose() else {
            return false;
        };
        self.judge_lease(piece, |_, _| news);
        true
    }

    pub(super) async fn watch(&mut self, piece: &Piece<'_>, op: LeaseOp) {
        let engine = self.engine;
        let _pin = self.pin(piece);
        let Some(coordinator) = engine.any_coordinator() else {
            return self.add(piece, Verdict::Later, false);
        };
        let name = piece.name(engine);
        let mut loss = Loss::Revoked;
        let mut is_acknowledged = false;
        while !self.report(piece, op, loss) {
            let signal = (piece.item.token != Token::NONE).then(|| {
                let signal = engine.queues().signal(&name, Tick::ENDLESS);
                if name.hold == FIRST_HOLD || matches!(op, LeaseOp::AwaitChange(_)) {
                    engine.queues().watch_transfer(&name, &signal);
                }
                signal
            });
            if !std::mem::replace(&mut is_acknowledged, true) {
                self.server
                    .acknowledge(engine, self.request, Queued::default());
            }
            match signal {
                // One that is set already says nothing new, or has no room.
                Some(signal) if signal.get().is_none() => {
                    loss = match poll_fn(|context| signal.poll(context)).await {
                        // The shard has left, and may thaw.
                        Loss::Moved | Loss::Closed => Loss::Revoked,
                        loss => loss,
                    };
                }
                _ if coordinator
                    .sleep_until(coordinator.now().saturating_add(PAUSE))
                    .await => {}
                _ => return self.add(piece, Verdict::Later, false),
            }
        }
    }
}
