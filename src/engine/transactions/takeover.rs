//! Takes back the changes that a leader has made to a transaction by id, and has never committed.
//!
//! After a move, all that the old node remembers is true. After a lead it may not be, since the
//! coordinator has gone on with the next leader. So the journal's record wins:
//!
//! - *A wound* ends with the lead of a shard that the transaction has asked for, and before the
//!   next one, unless the record there has it. The locks that it has released are listed again. One
//!   whose release has committed is lost, so that transaction still fails.
//! - *A lock or an upgrade* that the record lacks is forgotten at the takeover. Until then the node
//!   forwards calls for it, since its delta may commit late.
//! - *A loss that a commit has found* is forgotten if the record has that lock, or its release.
//! - *An abort, a commit or a rollback* stays in effect. The coordinator has asked for it, and a
//!   late copy of that request would do the same.
//! - *A resumption* that the record lacks is undone at the takeover (`resumed.rs`).
//!
//! A wound also reaches other nodes, as a forwarded call or in the record of another shard. There
//! it spares a prepared transaction. If the wound has taken a lock for good, the `prepare` that
//! names this lock fails, and the coordinator aborts all parts.

use super::TransactionHandler;
use super::listed::check_not_aborted;
use crate::checkpoint::{Saved, SavedRange};
use crate::engine::Exported;
use crate::engine::call::{Call, Member, Op};
use crate::error::AcquireError;
use crate::queue::{LockName, Phase, Steps, TransactionCore, fingerprint};
use crate::routing::Span;
use crate::table::Layout;
use crate::types::{FencingToken, HolderId, OwnerId};

impl Exported {
    fn has(&self, lock: LockName) -> bool {
        let (leases, ranges) = (&self.content.leases, &self.content.ranges);
        leases.binary_search_by_key(&lock, Saved::name).is_ok()
            || ranges.binary_search_by_key(&lock, SavedRange::name).is_ok()
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// Whether an abort from another node is a wound that a transaction in that phase ignores.
    pub(super) fn spares(self, by: Option<OwnerId>, phase: Phase) -> bool {
        by.is_some()
            && matches!(phase, Phase::Prepared | Phase::Ended)
            && self.engine.table.has_journals()
    }

    /// The same for a forwarded call. Such a wound aborts an active transaction here, so that no
    /// `prepare` gets in between.
    pub(super) fn ignores(self, core: &TransactionCore, op: Op) -> bool {
        matches!(op, Op::Abort(by) if self.spares(by, Phase::Prepared)
            && !self.abort(core, by)
            && check_not_aborted(&core.state.lock()).is_ok())
    }

    /// Whether a call forwards a wound that this node has taken back since.
    pub(in crate::engine) fn has_taken_back(self, call: &Call) -> bool {
        let (Op::Abort(Some(_)), Member::Transaction { id, .. }) = (call.op, call.member) else {
            return false;
        };
        let core = self.engine.transactions.parts.get(id);
        core.is_some_and(|core| core.check_running().is_ok())
    }

    /// Called at the end of a lead, with the aborts that have committed in its span.
    pub(in crate::engine) fn take_wounds_back(
        self,
        span: &Span,
        is_aborted: impl Fn(HolderId) -> bool,
    ) {
        for (id, core) in self.engine.transactions.parts.touching(span) {
            if !is_aborted(id) {
                let _call = core.calls.lock();
                core.take_wound_back();
            }
        }
    }

    /// Corrects the parts that know the shard or that it knows, before a takeover opens it.
    pub(in crate::engine) fn forget_uncommitted(self, export: &Exported) {
        let parts = &self.engine.transactions.parts;
        let records = &export.holders.transactions;
        let mut cores = parts.touching(&export.span);
        cores.extend(
            records
                .iter()
                .filter_map(|saved| Some((saved.id, parts.get(saved.id)?))),
        );
        for (id, core) in cores {
            let at = records.binary_search_by_key(&id, |saved| saved.id).ok();
            let saved = at.map(|at| &records[at]);
            let _call = core.calls.lock();
            if !saved.is_some_and(|saved| matches!(saved.phase, Phase::Aborted(_))) {
                core.take_wound_back();
            }
            let recorded = saved.map_or(&[][..], |saved| &saved.locks);
            self.forget_unrecorded(&core, recorded, export);
            core.fail_lost_upgrade(export);
            for &((key, token), _) in recorded.iter().filter(|(lock, _)| export.has(*lock)) {
                let is_lost = |own| !export.has((key, own)) && self.deadline(key, own).is_none();
                if let Some(upgrade) = core
                    .token_of(key)
                    .filter(|&own| own > token && is_lost(own))
                {
                    core.state.lock().unlist((key, upgrade));
                }
            }
            let released = saved.map_or(&[][..], |saved| &saved.released);
            let was_released = |lock| released.iter().any(|(own, _)| *own == fingerprint(lock));
            if let Some(part) = &mut core.state.lock().part {
                part.lost
                    .take_if(|lock| export.has(*lock) || was_released(*lock));
            }
        }
    }

    /// Takes the locks within the shard off the list if the record has none of their keys.
    fn forget_unrecorded(
        self,
        core: &TransactionCore,
        recorded: &[(LockName, Steps)],
        export: &Exported,
    ) {
        let state = core.state.lock();
        let part = state.part.as_ref().filter(|_| state.phase != Phase::Ended);
        let keys = part
            .into_iter()
            .flat_map(|part| part.keys_by_position.overlapping(&export.span));
        let unknown = keys.filter(|key| {
            recorded
                .binary_search_by_key(key, |((key, _), _)| *key)
                .is_err()
        });
        let locks: Vec<_> = unknown
            .filter_map(|key| Some((key, *state.locks.get(&key)?)))
            .collect();
        drop(state);
        for lock in locks.into_iter().filter(|&lock| !export.has(lock)) {
            let span = self.engine.forward().span_of(lock);
            if span.is_some_and(|span| export.span.contains(&span)) {
                core.state.lock().unlist(lock);
            }
        }
    }
}

impl TransactionCore {
    /// Takes an upgrade from a task that has not seen it, if the takeover undoes it. The task would
    /// list it in place of the lock that has survived.
    fn fail_lost_upgrade(&self, export: &Exported) {
        let waiter = self.state.lock().waiter.upgrade();
        if let Some(waiter) = waiter
            && let Some((old, new)) = waiter.request.upgrade.zip(waiter.untaken())
            && export.has((waiter.key(), old))
            && !export.has((waiter.key(), new.token))
        {
            let token = FencingToken::granted(new.token);
            // The grant has woken the task.
            waiter.answer(Err(AcquireError::Moved { token }));
        }
    }

    fn take_wound_back(&self) {
        let state = &mut *self.state.lock();
        if let (Phase::Aborted(Some(_)), Some(part)) = (state.phase, &mut state.part) {
            state.phase = Phase::Active;
            for (key, token) in std::mem::take(&mut part.wounded) {
                state.locks.entry(key).or_insert(token);
            }
        }
    }
}
