//! The verdicts on calls that go to a lease itself. `holder_records/leases.rs` carries them out.

use std::future::poll_fn;

use scopeguard::guard;

use super::grants::refused;
use super::serve::{ServedRequest, done, lapsed};
use crate::error::AcquireError;
use crate::node::holder_records::{LeaseCallFailure, LeaseChange, ShardPiece, Sighting};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::{LeaseOp, LeaseStanding, LeaseState, NamedHold, size_of_lease};
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{DoneVerdict, MOST_BYTES, OpResult, RequestOp, ShardVerdict};
use crate::queue::EnterResult;
use crate::routing::ShardState;
use crate::table::{BY_TOKEN, Given, Pin};
use crate::types::{Attributes, Nanos, Tick};

impl ServedRequest<'_> {
    /// Lets the key be routed as long as the result lives.
    pub(super) fn pin(&self, piece: &ShardPiece<'_>) -> Option<Pin> {
        let target = &piece.item.target;
        let shards = self.engine.shards();
        let needs_name = shards.routes()?.needs_name(target.key);
        needs_name.then(|| shards.pin_given(target.key, Given::Bytes(target.place.start())))?
    }

    /// The end of what the node may promise in the shard. `None` if it can't answer for it now. A
    /// verdict that waits for a journal holds beyond the term.
    pub(super) fn horizon(&self, piece: &ShardPiece<'_>) -> Option<Tick> {
        let engine = self.engine;
        let map = engine.node().routes.map();
        let record = map.find(
            piece
                .item
                .target
                .place
                .start()
                .max(piece.shard.span.start()),
        )?;
        let term = engine.node().end_of_terms(record);
        let is_here = record.gate.state() != ShardState::Closed;
        if !is_here || term <= engine.time.tick_of(engine.time.precise_now()) {
            return None;
        }
        Some(piece.shard.logged().map_or(term, |_| Tick::ENDLESS))
    }

    /// Adds the verdict of a call for a key. `judge` gets the [horizon](Self::horizon).
    pub(super) fn judge_lease(
        &mut self,
        piece: &ShardPiece<'_>,
        judge: impl FnOnce(&Self, Tick) -> Result<DoneVerdict, LeaseCallFailure>,
    ) {
        let _pin = self.pin(piece);
        let target = &piece.item.target;
        let routes = self.engine.node().routes;
        let is_at_place = routes.at(target.key, None, |own| own == target.place.start());
        let judged = match self.horizon(piece) {
            _ if is_at_place != Some(true) => {
                Err(LeaseCallFailure::Denied(AcquireError::Unroutable))
            }
            Some(horizon) => judge(self, horizon),
            None => Err(LeaseCallFailure::Later),
        };
        let verdict = match judged {
            // The shard may have closed or lost its term meanwhile, and its leases with it.
            _ if self.horizon(piece).is_none() => ShardVerdict::Later,
            Ok(done) => ShardVerdict::Done(done),
            Err(LeaseCallFailure::Over | LeaseCallFailure::Denied(AcquireError::Lapsed { .. })) => {
                lapsed(piece.item)
            }
            Err(LeaseCallFailure::Later) => ShardVerdict::Later,
            Err(LeaseCallFailure::Refused(refusal)) => done(Ok(OpResult::Refused(refusal))),
            Err(LeaseCallFailure::Denied(error)) => refused(error),
        };
        self.add(piece, verdict, true);
    }

    pub(super) fn state_of(&self, lease: &Sighting, horizon: Tick) -> LeaseState {
        // The items of a request are those of one call.
        let is_shown = match self.request.op {
            RequestOp::Lease(LeaseOp::Amend(_)) => true,
            RequestOp::Confirm(Some(_)) => false,
            _ => (self.request.items.first()).is_some_and(|item| item.step == BY_TOKEN),
        };
        LeaseState {
            token: lease.token,
            owner: lease.owner,
            mode: lease.mode,
            lasts: self.time_until(lease.deadline.min(horizon)),
            attributes: if is_shown {
                lease.attributes.clone()
            } else {
                Attributes::default()
            },
        }
    }

    fn found(&self, lease: &Sighting, horizon: Tick) -> DoneVerdict {
        let found = OpResult::Leases([self.state_of(lease, horizon)].into());
        self.safe_until(found, lease.own_deadline.min(horizon))
    }

    pub(super) fn found_hold(
        &self,
        number: u64,
        lease: &Sighting,
        standing: Option<LeaseStanding>,
        horizon: Tick,
    ) -> DoneVerdict {
        let hold = Box::new(NamedHold {
            number,
            lease: self.state_of(lease, horizon),
            standing,
        });
        self.safe_until(OpResult::Hold(hold), lease.own_deadline.min(horizon))
    }

    fn changed(&self, change: &LeaseChange, horizon: Tick) -> DoneVerdict {
        let made = self.safe_until(OpResult::Nothing, Tick::ZERO);
        match *change {
            LeaseChange::Made => made,
            LeaseChange::Lease(ref lease) => self.found(lease, horizon),
            LeaseChange::Lifted(lasts) => DoneVerdict { lasts, ..made },
        }
    }

    /// Gives the verdict on a check, a renewal or an end, unless that is for the holder's record.
    /// The record of a lease can't stand for a renewal once that has further holds.
    pub(super) fn judge_hold(&mut self, piece: &ShardPiece<'_>) -> bool {
        let engine = self.engine;
        let item = piece.item;
        let address = self.address(item.id, item.ttl);
        match *self.request.op {
            RequestOp::Confirm(ttl)
                if item.names_hold
                    || item.kind == HolderKind::Lease
                        && engine.queues().was_entered(&piece.name(engine)) =>
            {
                // Also while the term has lapsed: it may be back in time.
                let _pin = self.pin(piece);
                let confirmed = piece.confirm_hold(engine, ttl);
                self.judge_lease(piece, |this, horizon| Ok(this.found(&confirmed?, horizon)));
                if item.step == BY_TOKEN && ttl.is_some() {
                    self.hint_deadline(piece);
                }
            }
            RequestOp::Commit | RequestOp::UnawaitedCommit | RequestOp::Abort
                if item.names_hold =>
            {
                if address.lists(piece) {
                    engine.queues().give_up_part(&piece.name(engine));
                    return false;
                }
                self.judge_lease(piece, |this, horizon| {
                    Ok(this.changed(&address.leave_hold(piece, false)?, horizon))
                });
            }
            _ => return false,
        }
        true
    }

    /// Carries out a call that does not wait.
    pub(super) fn call_lease(&mut self, piece: &ShardPiece<'_>, op: &LeaseOp) {
        let address = self.address(piece.item.id, piece.item.ttl);
        self.judge_lease(piece, |this, horizon| match *op {
            LeaseOp::LeaveGroup => piece.while_served(|| {
                this.engine.queues().leave_part(&piece.name(this.engine));
                Ok(this.changed(&LeaseChange::Made, horizon))
            }),
            LeaseOp::Holder => this.longest(piece, horizon),
            LeaseOp::Holders => this.holders(piece, horizon),
            LeaseOp::Upgrade { order, ttl, .. } => {
                address.upgrade_hold(piece, (order, ttl), false)?;
                Ok(this.found(&piece.confirm_hold(this.engine, None)?, horizon))
            }
            _ => Ok(this.changed(&address.change_lease(piece, op)?, horizon)),
        });
        if let LeaseOp::SetTtl(_) = op {
            self.hint_deadline(piece);
        }
    }

    /// The lease of the key that lasts longest, if it has one.
    pub(super) fn longest(
        &self,
        piece: &ShardPiece<'_>,
        horizon: Tick,
    ) -> Result<DoneVerdict, LeaseCallFailure> {
        let leases = self.engine.leases();
        let key = piece.item.target.key;
        let seen = piece.while_served(|| Ok(leases.live(key, self.engine.time.now())))?;
        let states = seen.iter().map(|own| self.state_of(&own.into(), horizon));
        Ok(self.safe_until(OpResult::Leases(states.collect()), Tick::ZERO))
    }

    /// The leases of the key with a higher token than the item's, as far as they fit.
    fn holders(
        &self,
        piece: &ShardPiece<'_>,
        horizon: Tick,
    ) -> Result<DoneVerdict, LeaseCallFailure> {
        let leases = self.engine.leases();
        let key = piece.item.target.key;
        let all = piece.while_served(|| Ok(leases.all_live(key, self.engine.time.now())))?;
        let later = all
            .iter()
            .filter(|own| own.contents.token > piece.item.token);
        let mut room = MOST_BYTES / self.request.items.len();
        let states = later
            .take_while(|own| {
                let size = size_of_lease(own.attributes.value.as_ref());
                let fits = room > 0;
                room = room.saturating_sub(size);
                fits
            })
            .map(|own| self.state_of(&own.into(), horizon));
        Ok(self.safe_until(OpResult::Leases(states.collect()), Tick::ZERO))
    }

    pub(super) async fn wait_for_upgrade(
        &mut self,
        piece: &ShardPiece<'_>,
        order: u64,
        ttl: Nanos,
    ) {
        let engine = self.engine;
        let _pin = self.pin(piece);
        let address = self.address(piece.item.id, piece.item.ttl);
        let mut upgraded = Err(LeaseCallFailure::Later);
        if self.horizon(piece).is_some() {
            upgraded = address.upgrade_hold(piece, (order, ttl), true);
        }
        let answer = match upgraded {
            Ok(Some(EnterResult::Waiting(waiter))) => {
                // An upgrade that was granted meanwhile stays, and its retry finds it.
                let _leaves = guard((), |()| _ = engine.queues().leave_queue(&waiter, None));
                self.server
                    .acknowledge(engine, self.request, WaitAcknowledgement::default());
                let answer = poll_fn(|context| waiter.poll(context)).await;
                answer.map(drop).map_err(LeaseCallFailure::Denied)
            }
            answered => answered.map(drop),
        };
        self.judge_lease(piece, |this, horizon| {
            answer?;
            Ok(this.found(&piece.confirm_hold(engine, None)?, horizon))
        });
    }
}
