//! Adds up the verdicts on each item of a call.

use super::PendingCall;
use super::requests::Open;
use crate::clock::limits::Drift;
use crate::engine::seam::coordination::TargetPlace;
use crate::error::AcquireError;
use crate::node::client::NEVER;
use crate::node::wire::{LinkReply, OpResult, ShardVerdict};
use crate::types::{Nanos, Timestamp};

/// The result of a call for one item.
#[derive(Clone, Debug)]
pub(crate) struct ItemOutcome {
    pub(crate) result: Result<OpResult, Box<AcquireError>>,
    /// When the request was first sent that has got the result. The times in that count from here.
    pub(crate) sent: Timestamp,
    /// The time that the shard has named, by its own clock.
    pub(crate) lasts: Nanos,
    /// The lock is safe until then.
    pub(crate) until: Timestamp,
    pub(crate) is_durable: bool,
    /// Its shard has a journal, and has not waited for that.
    pub(crate) is_provisional: bool,
    /// Its shard has promised no more than this, however long the messages took.
    pub(crate) at_most: Timestamp,
    /// The number of the call.
    pub(crate) call: u64,
    /// The node that has answered for all of the item.
    pub(crate) node: Option<u64>,
}

impl ItemOutcome {
    /// That of a call that has just begun.
    #[inline]
    pub(super) fn blank(call: u64, now: Timestamp) -> Self {
        Self {
            result: Ok(OpResult::Nothing),
            sent: now,
            lasts: Nanos::MAX,
            until: NEVER,
            at_most: NEVER,
            call,
            is_durable: true,
            is_provisional: false,
            node: None,
        }
    }

    pub(crate) fn failed(error: AcquireError) -> Self {
        Self {
            result: Err(Box::new(error)),
            sent: Timestamp::ZERO,
            lasts: Nanos::ZERO,
            until: Timestamp::ZERO,
            at_most: Timestamp::ZERO,
            call: 0,
            is_durable: false,
            is_provisional: false,
            node: None,
        }
    }

    /// Adds the result of one shard. An error of any piece counts.
    #[inline]
    fn add(&mut self, result: &Result<OpResult, Box<AcquireError>>) {
        let counts = match (&mut self.result, result) {
            (Ok(OpResult::Nothing), _) | (Ok(_), Err(_)) => true,
            (Ok(OpResult::Graph(known)), Ok(OpResult::Graph(further))) => {
                return known.merge(further);
            }
            (_, Ok(_)) => false,
            (Err(known), Err(_)) => **known == AcquireError::Unanswered,
        };
        if counts {
            self.result.clone_from(result);
        }
    }

    pub(super) fn fail(&mut self, error: &AcquireError) {
        if self.result.is_ok() {
            self.result = Err(Box::new(error.clone()));
        }
    }
}

impl PendingCall {
    /// Adds the verdicts to the outcomes. Returns the items that have to be asked for again.
    pub(super) fn take_verdicts(
        &mut self,
        open: &Open,
        node: u64,
        reply: &LinkReply,
        drift: Drift,
        now: Timestamp,
    ) -> Vec<usize> {
        let mut rest = vec![];
        let mut divided = vec![];
        for (own, verdict) in open.batch.parts(&self.items).zip(&reply.verdicts) {
            let ShardVerdict::Done(done) = verdict else {
                rest.extend_from_slice(own);
                continue;
            };
            let until = drift.end(open.sent, done.lasts);
            let at_most = now.saturating_plus(done.lasts);
            let has_result = !matches!(done.result, Ok(OpResult::Nothing));
            for &index in own {
                let of_outcome = self.outcome_of(index);
                let outcome = &mut self.outcomes[of_outcome];
                outcome.sent = open.sent;
                outcome.lasts = outcome.lasts.min(done.lasts);
                outcome.until = outcome.until.min(until);
                outcome.at_most = outcome.at_most.min(at_most);
                outcome.is_durable &= done.is_durable;
                outcome.is_provisional |= done.is_provisional;
                outcome.node = (index == of_outcome && done.borders.is_empty()).then_some(node);
                if has_result {
                    outcome.add(&done.result);
                }
            }
            if !done.borders.is_empty() {
                self.gives_up = self.gives_up.max(now.saturating_plus(self.timeout));
                divided.extend(own.iter().map(|&index| (index, &done.borders)));
            }
        }
        for (index, borders) in divided {
            self.add_pieces(index, borders, &mut rest);
        }
        rest
    }

    pub(super) fn outcome_of(&self, index: usize) -> usize {
        index
            .checked_sub(self.outcomes.len())
            .map_or(index, |at| self.further[at])
    }

    /// Makes an item of each piece of a range behind the first border.
    #[cold]
    fn add_pieces(&mut self, index: usize, borders: &[Box<[u8]>], rest: &mut Vec<usize>) {
        for span in self.items[index]
            .target
            .place
            .divide(borders)
            .into_iter()
            .skip(1)
        {
            let mut piece = self.items[index].clone();
            piece.target.place = TargetPlace::Range(span);
            rest.push(self.items.len());
            self.further.push(self.outcome_of(index));
            self.items.push(piece);
        }
    }
}
