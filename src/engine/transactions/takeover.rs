//! Undoes the changes that a deposed leader has made to a transaction by id, and has never
//! committed.
//!
//! After a move, all that the old node remembers is true. After a takeover it may not be, since the
//! coordinator has gone on with the next leader. So the journal's record wins, according to the
//! deposed leader's state:
//!
//! - *A wound*, and the record has a prepared transaction: it is prepared. The locks that the wound
//!   has released are listed again, live or lost.
//! - *A further lock*, and the record has a prepared transaction: the lock is forgotten, since the
//!   `prepare` has not named it.
//! - *An upgrade*, and the record has the earlier lock: that lock is listed.
//! - *A loss that a commit has found*, and the record has that lock: the commit can be repeated.
//! - *An abort, a commit or a rollback*, and the record has the locks: it stays in effect, since
//!   the coordinator has asked for it.
//!
//! A wound also reaches other nodes, as a forwarded call or in the record of another shard. There
//! it spares a prepared transaction. If the wound has taken a lock for good, the `prepare` that
//! names this lock fails, and the coordinator aborts all parts.

use super::TransactionHandler;
use super::listed::check_not_aborted;
use crate::checkpoint::{Saved, SavedRange};
use crate::engine::Exported;
use crate::engine::call::Op;
use crate::engine::exported::SavedTransaction;
use crate::queue::{LockName, Phase, TransactionCore};
use crate::table::Layout;
use crate::types::OwnerId;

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

    /// Corrects the part of a record, before a takeover imports that.
    pub(in crate::engine) fn forget_uncommitted(self, saved: &SavedTransaction, export: &Exported) {
        let Some(core) = self.engine.transactions.parts.get(saved.id) else {
            return;
        };
        let _call = core.calls.lock();
        if matches!(saved.phase, Phase::Prepared | Phase::Ended) {
            core.take_wound_back();
            self.forget_unprepared(&core, saved, export);
        }
        for &((key, token), _) in saved.locks.iter().filter(|(lock, _)| export.has(*lock)) {
            let is_lost = |own| !export.has((key, own)) && self.deadline(key, own).is_none();
            if let Some(upgrade) = core
                .token_of(key)
                .filter(|&own| own > token && is_lost(own))
            {
                core.state.lock().unlist((key, upgrade));
            }
        }
        if let Some(part) = &mut core.state.lock().part {
            part.lost.take_if(|lock| export.has(*lock));
        }
    }

    /// Takes the locks within the shard off the list if the record has none of their keys.
    fn forget_unprepared(
        self,
        core: &TransactionCore,
        saved: &SavedTransaction,
        export: &Exported,
    ) {
        let state = core.state.lock();
        let part = state.part.as_ref().filter(|_| state.phase != Phase::Ended);
        let keys = part
            .into_iter()
            .flat_map(|part| part.keys_by_position.overlapping(&export.span));
        let unknown = keys.filter(|key| {
            saved
                .locks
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
    fn take_wound_back(&self) {
        let state = &mut *self.state.lock();
        if let (Phase::Aborted(Some(_)), Some(part)) = (state.phase, &mut state.part) {
            state.phase = Phase::Prepared;
            for (key, token) in std::mem::take(&mut part.wounded) {
                state.locks.entry(key).or_insert(token);
            }
        }
    }
}
