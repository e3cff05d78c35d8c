//! A retried call does no harm, since it names its hold. But a retried release would find the
//! hold gone, and say that the lock was lost. So a node keeps a *receipt* for each release, for
//! longer than a sender retries a call. It moves with the shard. A downgrade gets one too: a hold
//! may have its old mode back under the same token, if another hold has kept that mode.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{GIVE_UP_AFTER, OutboxHandler};
use crate::engine::seam::{Failure, Member, Op};
use crate::node::wire::forwarded::{Call, Receipt};
use crate::routing::Span;
use crate::types::Tick;

const LIFE: Duration = GIVE_UP_AFTER.saturating_mul(2);

/// Its mutex is held throughout a release, and so comes before the lock of a call by id and those
/// of queues.
#[derive(Default)]
pub(super) struct Receipts {
    /// With the ticks at which they are dropped.
    all: BTreeMap<Receipt, Tick>,
    by_tick: BTreeSet<(Tick, Receipt)>,
}

impl OutboxHandler<'_> {
    /// [`apply`](Self::apply), unless the call has a receipt.
    pub(super) fn apply_once(self, call: &Call) -> Option<Result<Tick, Failure>> {
        match (call.op, call.member) {
            // The record of a transaction with an id remembers its commit.
            (Op::Release { .. }, _)
            | (Op::Commit, Member::Owner)
            | (Op::Weaken(_), Member::Guard(_)) => {}
            _ => return self.apply(call),
        }
        let receipt = Receipt {
            position: call.position.as_slice().into(),
            origin: call.origin,
            number: call.number,
        };
        let mut receipts = self.outbox.receipts.lock();
        if receipts.all.contains_key(&receipt) {
            return Some(Ok(Tick::ENDLESS));
        }
        let verdict = self.apply(call)?;
        if verdict.is_ok() {
            self.keep_receipt(&mut receipts, receipt, LIFE);
        }
        Some(verdict)
    }

    fn keep_receipt(self, receipts: &mut Receipts, receipt: Receipt, life: Duration) {
        debug_assert_eq!(
            receipts.all.len(),
            receipts.by_tick.len(),
            "each receipt has one tick"
        );
        let time = &self.engine.time;
        let until = time.after(time.tick_of(time.now()), life.min(LIFE));
        if receipts.all.is_empty() {
            self.drop_receipts_at(until);
        }
        if !receipts.all.contains_key(&receipt) {
            receipts.all.insert(receipt.clone(), until);
            receipts.by_tick.insert((until, receipt));
        }
    }

    fn drop_receipts_at(self, tick: Tick) {
        self.engine.expiry().alarm(tick, move |engine| {
            let receipts = &mut *engine.node_state().outbox.receipts.lock();
            while let Some((until, receipt)) = receipts.by_tick.first() {
                if *until > tick {
                    // A little later, so that one alarm drops many.
                    let next = engine.time.after(*until, Duration::from_secs(1));
                    return engine.outbox().drop_receipts_at(next);
                }
                let removed = receipts.all.remove(receipt);
                debug_assert_eq!(removed, Some(*until), "both collections have the same tick");
                receipts.by_tick.pop_first();
            }
        });
    }

    /// The receipts of a shard in their order, each with the time for which it is still needed.
    pub(crate) fn export_receipts(self, span: &Span) -> Vec<(Receipt, Duration)> {
        let time = &self.engine.time;
        let now = time.now();
        let first = Receipt {
            position: span.start().into(),
            origin: 0,
            number: 0,
        };
        let receipts = self.outbox.receipts.lock();
        let mut saved = vec![];
        for (receipt, &until) in receipts.all.range(first..) {
            if !span.has(&receipt.position) {
                break;
            }
            let life = time.until(until, now);
            if !life.is_zero() {
                saved.push((receipt.clone(), life));
            }
        }
        saved
    }

    pub(crate) fn import_receipts(self, saved: &[(Receipt, Duration)]) {
        let mut receipts = self.outbox.receipts.lock();
        for (receipt, life) in saved {
            self.keep_receipt(&mut receipts, receipt.clone(), *life);
        }
    }
}
