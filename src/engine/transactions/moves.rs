//! Transactions move with their locks. An export has a record of each, and an import joins it to
//! the part that is there.

use std::collections::BTreeMap;
use std::ops::Range;

use super::listed::check_not_aborted;
use super::{Publishers, TransactionHandler};
use crate::checkpoint::{Bounds, Content};
use crate::engine::exported::SavedTransaction;
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::queue::{LockName, Part, Phase, Steps, TransactionCore, fingerprint};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{FencingToken, HolderId};

impl SavedTransaction {
    /// Counts the earlier tokens as released. Without a journal, no upgrade is undone.
    pub(in crate::engine) fn settle_upgrades(&mut self) {
        for ((key, _), tokens) in std::mem::take(&mut self.earlier) {
            let released = |token| (fingerprint((key, token)), vec![]);
            self.released.extend(tokens.into_iter().map(released));
        }
        self.released.sort_by_key(|(lock, _)| *lock);
        self.released.dedup_by_key(|(lock, _)| *lock);
    }

    /// Its id, and its locks that a guard has taken.
    pub(in crate::engine) fn guarded(&self) -> (HolderId, Vec<LockName>) {
        let guarded = self.locks.iter().filter(|(_, steps)| steps.is_empty());
        (self.id, guarded.map(|(lock, _)| *lock).collect())
    }
}

/// The transaction that an import has joined a record to.
pub(in crate::engine) struct Joined {
    core: Arc<TransactionCore>,
    /// The rollbacks that are new to it.
    undone: Vec<Range<u64>>,
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// Takes back the new locks in a frozen shard that were granted to requests by id, and that
    /// their tasks have not seen. No record would have such a lock, so on the next node the request
    /// would wait for its own grant.
    pub(in crate::engine) fn withdraw_unseen(self, span: &Span) {
        for core in self.engine.transactions.parts.touching(span).into_values() {
            let _call = core.calls.lock();
            if let Some(lock) = core.unseen_grant()
                && self.span_of(lock).is_some_and(|own| own.overlaps(span))
            {
                let token = FencingToken::granted(lock.1);
                self.withdraw(&core, lock, AcquireError::Moved { token });
            }
        }
    }

    /// The records of the transactions with a lock in the content, and of the parts that have
    /// touched the shard.
    pub(in crate::engine) fn export(
        self,
        span: &Span,
        content: &Content,
        hints: Option<&Publishers>,
    ) -> Vec<SavedTransaction> {
        let mut by_owner = BTreeMap::<u64, Vec<LockName>>::new();
        for lease in content.by_lease().map(|entries| &entries[0]) {
            by_owner.entry(lease.owner).or_default().push(lease.name());
        }
        let parts = self.engine.transactions.parts.touching(span).into_values();
        let mut cores: BTreeMap<u64, _> = parts.map(|core| (core.id, (core, true))).collect();
        for (&owner, leases) in &by_owner {
            for core in self.engine.transactions.publishers(owner, leases, hints) {
                cores.entry(core.id).or_insert((core, false));
            }
        }
        let now = self.engine.time.now();
        for range in &content.ranges {
            by_owner.entry(range.owner).or_default().push(range.name());
            if let Some(core) = self.publisher(range.owner, range.name()) {
                cores.entry(core.id).or_insert((core, false));
            }
        }
        for locks in by_owner.values_mut() {
            locks.sort_unstable();
        }
        let save = |(core, has_touched): (Arc<TransactionCore>, bool)| {
            let in_shard = by_owner.get(&core.owner).map_or(&[][..], |locks| locks);
            self.save(&core, span, (in_shard, has_touched), now)
        };
        let mut saved: Vec<_> = cores.into_values().filter_map(save).collect();
        saved.sort_by_key(|record| record.id);
        saved
    }

    /// The locks in the span on which a coordinator counts, and that are not among the live ones
    /// `in_shard`. The next node has to know them, or it would take the transaction for sound, and
    /// grant an upgrade as a new lock (I1).
    fn lost_in(self, core: &TransactionCore, span: &Span, in_shard: &[LockName]) -> Vec<LockName> {
        let state = core.state.lock();
        let Some(part) = state
            .part
            .as_ref()
            .filter(|_| check_not_aborted(&state).is_ok())
        else {
            return vec![];
        };
        let listed = |key| Some((key, *state.locks.get(&key)?));
        let mut lost: Vec<_> = part
            .keys_by_position
            .overlapping(span)
            .into_iter()
            .filter_map(listed)
            .collect();
        lost.retain(|&lock| {
            in_shard.binary_search(&lock).is_err()
                && part.standing_mode(lock.0).is_some()
                && !part.has_released(lock)
        });
        // The node keeps the route to each lock of a running part, until the lock is over.
        let is_running = state.phase != Phase::Ended;
        drop(state);
        lost.retain(|&lock| {
            self.span_of(lock)
                .map_or(is_running, |own| own.overlaps(span))
        });
        lost
    }

    /// Takes time in the number of the transaction's locks or of the sorted ones `in_shard`,
    /// whichever is lower.
    fn save(
        self,
        core: &TransactionCore,
        span: &Span,
        (in_shard, has_touched): (&[LockName], bool),
        now: u64,
    ) -> Option<SavedTransaction> {
        let _call = core.calls.lock();
        core.list_upgrade();
        let lost = self.lost_in(core, span, in_shard);
        let (time, state) = (&self.engine.time, core.state.lock());
        let mut locks: Vec<LockName> = if state.locks.len() < in_shard.len() {
            let own = state.locks.iter().map(|(&key, &token)| (key, token));
            own.filter(|lock| in_shard.binary_search(lock).is_ok())
                .collect()
        } else {
            let is_own = |(key, token): &&LockName| state.locks.get(key) == Some(token);
            in_shard.iter().filter(is_own).copied().collect()
        };
        let has_live_locks = !locks.is_empty();
        if !has_live_locks && !has_touched {
            return None;
        }
        locks.extend(lost);
        locks.sort_unstable();
        let part = state.part.as_deref();
        let steps = |key| part.and_then(|part| part.steps.get(&key)).cloned();
        let with_rest = |lock: u64| {
            let rest = part.and_then(|part| part.unreleased.get(&lock)).into_iter();
            (lock, rest.flatten().map(Bounds::of).collect())
        };
        let released = part
            .iter()
            .flat_map(|part| part.released_by_position.overlapping(span));
        let released = released.map(with_rest).collect();
        let with_steps = |lock: LockName| (lock, steps(lock.0).unwrap_or_default());
        let with_earlier = |lock: &LockName| Some((*lock, part?.earlier.get(lock)?.clone()));
        Some(SavedTransaction {
            earlier: locks.iter().filter_map(with_earlier).collect(),
            id: HolderId::new(core.owner, state.number),
            ttl: core.ttl,
            age: state.age,
            phase: part
                .and_then(|part| part.aborted)
                .map_or(state.phase, Phase::Aborted),
            renewed_for: time.until(state.renew_until, now),
            kept_for: match part {
                Some(part) if !has_live_locks => time.until(part.kept_until.saturating_sub(1), now),
                Some(part) => time.until(part.kept_until, now).max(core.ttl),
                None => core.ttl,
            },
            locks: locks.into_iter().map(with_steps).collect(),
            undone: part.map(Part::undone).unwrap_or_default(),
            released,
        })
    }

    /// Joins a record to its transaction here. The leases are there, and the gate is still closed.
    /// `permits` has those that are permits, in order.
    pub(in crate::engine) fn import(
        self,
        saved: &SavedTransaction,
        span: &Span,
        permits: &[LockName],
    ) -> Joined {
        let (time, home) = (&self.engine.time, self.with_guard(saved.id));
        let core = home
            .clone()
            .unwrap_or_else(|| self.part_kept_for(saved.id, saved.ttl, Some(saved.kept_for)));
        let _call = core.calls.lock();
        // Before the gate opens. After that, a lock that the abort has released would look lost.
        if let Phase::Aborted(by) = saved.phase {
            self.abort_as(&core, by);
        }
        // A guard may have passed a lock on since.
        let is_own = |lock| match home {
            Some(_) => core.state.lock().lists(lock),
            None => !self.joins_resumed(&core, lock),
        };
        let locks = saved.locks.iter().filter(|(lock, _)| is_own(*lock));
        let locks: Vec<_> = locks.collect();
        for (lock, _) in &locks {
            self.link(&core, *lock);
        }
        let mut joined = Joined {
            core: Arc::clone(&core),
            undone: vec![],
        };
        // The guard knows its locks.
        if home.is_some() {
            return joined;
        }
        self.engine.transactions.parts.touch(saved.id, span);
        self.register_if_ended(saved.id, &core);
        let renewed_until = time.resumed(time.now(), nanos(saved.renewed_for));
        let shard = span.positions();
        let locate = |(lock, _): &&(LockName, Steps)| self.engine.forward().positions_of(*lock);
        let positions: Vec<_> = locks.iter().map(locate).collect();
        let mut state = core.state.lock();
        state.age = state.age.or(saved.age);
        if !saved.renewed_for.is_zero() {
            state.renew_until = state
                .renew_until
                .max(renewed_until.unwrap_or(time.last_tick()));
        }
        if matches!(saved.phase, Phase::Prepared | Phase::Ended) && state.phase == Phase::Active {
            state.phase = Phase::Prepared;
        }
        for ((lock, steps), positions) in locks.into_iter().zip(&positions) {
            // A lost lock whose position its last node had forgotten may be of another shard, or
            // have a successor here.
            let is_foreign = lock.0.space_of_lock().is_none()
                && positions
                    .as_ref()
                    .is_some_and(|own| own.within(&shard).is_none());
            if is_foreign || state.locks.get(&lock.0).is_some_and(|&own| own > lock.1) {
                continue;
            }
            // Only the record can say whether an earlier lock of the key was upgraded, or lost.
            state.locks.remove(&lock.0);
            state.list(*lock, positions.as_ref().or(Some(&shard)));
            state.has_permit |= permits.binary_search(lock).is_ok();
            if let Some(part) = &mut state.part {
                part.add_steps(lock.0, steps);
            }
        }
        if let Some(part) = &mut state.part {
            for (lock, rest) in &saved.released {
                part.add_released(
                    *lock,
                    Some(&shard),
                    rest.iter().map(Bounds::interval).collect(),
                );
            }
            part.earlier.extend(saved.earlier.iter().cloned());
            joined.undone.clone_from(&saved.undone);
            joined.undone.retain(|steps| part.undo(steps.clone()));
        }
        joined
    }

    /// Runs once the gate is open: the transaction may have ended on either node, or may have to
    /// renew its locks.
    ///
    /// It may have locks in thousands of shards. So this handles only those that have arrived, or
    /// that the record rolls back.
    pub(in crate::engine) fn settle_import(self, saved: &SavedTransaction, joined: &Joined) {
        let core = &joined.core;
        let arrived = || saved.locks.iter().map(|(lock, _)| *lock).collect();
        let is_part = core.state.lock().part.is_some();
        if is_part {
            if saved.phase == Phase::Ended {
                self.mark_ended(core);
            }
            self.call(core, || self.settle_part(core, arrived(), &joined.undone));
        }
        self.renew_arrived(core, arrived());
    }
}
