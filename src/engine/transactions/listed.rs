//! Calls for one lock of a part, from its coordinator or from another node. They keep the part's
//! list up to date.
//!
//! Each runs inside a [call](TransactionHandler::call) of the part.
//!
//! A range may lie in several shards, and each of its pieces is released where it is. The part
//! notes which pieces may still be held, and that note moves with it. So a node can distinguish a
//! piece that was released before its shard came from one that was lost.

use std::ops::Range;
use std::time::Duration;

use super::TransactionHandler;
use super::locks::{lost, moved};
use crate::engine::call::{Call, Op};
use crate::engine::ticks::ENDLESS;
use crate::error::TransactionError;
use crate::queue::{Asking, LockName, Phase, Published, TransactionCore, Waiter, fingerprint};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{HolderId, Interval, Key, Mode};

/// A rollback of no further step: it gives a lock the mode of its remaining steps.
pub(super) const SETTLE: Op = Op::Rollback(0, 0);

pub(super) fn check_running(state: &Published) -> Result<(), TransactionError> {
    let aborted = state.part.as_ref().and_then(|part| part.aborted);
    match (state.phase, aborted) {
        (Phase::Aborted(by), _) | (_, Some(by)) => Err(TransactionError::Aborted { by }),
        (Phase::Ended, None) => Err(TransactionError::Ended),
        _ => Ok(()),
    }
}

/// The same, but a commit may be repeated.
pub(super) fn check_not_aborted(state: &Published) -> Result<(), TransactionError> {
    match check_running(state) {
        Err(TransactionError::Ended) => Ok(()),
        checked => checked,
    }
}

/// An abort or a rollback ignores whether a lock was in force.
fn unless_moved(error: TransactionError) -> Result<u64, TransactionError> {
    match error {
        TransactionError::Moved { .. } => Err(error),
        _ => Ok(ENDLESS),
    }
}

impl Published {
    pub(in crate::engine) fn lists(&self, (key, token): LockName) -> bool {
        self.locks.get(&key) == Some(&token)
    }

    /// Whether a part has a lock on that key that only a guard has asked for.
    pub(crate) fn is_guarded(&self, key: Key) -> bool {
        self.locks.contains_key(&key)
            && self
                .part
                .as_ref()
                .is_some_and(|part| !part.steps.contains_key(&key))
    }

    /// Lists a lock of a part, in place of an earlier one of its key.
    pub(crate) fn list(&mut self, (key, token): LockName, positions: Option<&Interval>) {
        let old = self.locks.insert(key, token);
        if let (None, Some(part)) = (old, &mut self.part) {
            part.keys_by_position.insert(positions, key);
        }
        if let (Some(old), Some(part)) = (old.filter(|&old| old != token), &mut self.part) {
            let known = part.earlier.remove(&(key, old));
            // A cut or an export may have listed this upgrade before its task does.
            part.earlier.entry((key, token)).or_insert_with(|| {
                let mut earlier = known.unwrap_or_default();
                earlier.push(old);
                earlier
            });
        }
    }

    pub(crate) fn unlist(&mut self, lock: LockName) {
        if self.lists(lock) {
            self.locks.remove(&lock.0);
            if let Some(part) = &mut self.part {
                part.steps.remove(&lock.0);
                part.earlier.remove(&lock);
            }
        }
    }

    /// Takes out a lock that was given up, except for these pieces on other nodes.
    fn note_released(&mut self, lock: LockName, positions: Option<&Interval>, rest: Vec<Interval>) {
        if let Some(part) = &mut self.part {
            part.add_released(fingerprint(lock), positions, rest);
            for token in part.earlier.remove(&lock).unwrap_or_default() {
                part.add_released(fingerprint((lock.0, token)), positions, vec![]);
            }
            self.unlist(lock);
        }
    }

    /// Whether it has released that lock, or lists an upgrade of it.
    pub(super) fn has_released(&self, lock @ (key, token): LockName) -> bool {
        self.part.as_ref().is_some_and(|part| {
            let is_upgrade = |&own: &u64| {
                part.earlier_tokens((key, own))
                    .binary_search(&token)
                    .is_ok()
            };
            part.has_released(lock) || self.locks.get(&key).is_some_and(is_upgrade)
        })
    }

    /// Whether it counts on that lock, under that token or the one of an upgrade.
    pub(super) fn counts_on(&self, lock @ (key, token): LockName) -> bool {
        self.locks.get(&key).is_some_and(|&own| {
            (own == token || own > token && self.has_released(lock))
                && !self
                    .part
                    .as_ref()
                    .is_some_and(|part| part.is_rolled_back(key))
        })
    }

    /// Whether it lists that lock, or has released it.
    pub(super) fn knows(&self, lock: LockName) -> bool {
        self.lists(lock) || self.has_released(lock)
    }

    /// A part still lists a lock that it has given up on another node.
    pub(super) fn has_given_up(&self, lock: LockName) -> bool {
        self.part.as_ref().is_some_and(|part| {
            part.has_released(lock) && part.rest_of(lock).is_empty() || part.is_rolled_back(lock.0)
        })
    }
}

impl TransactionCore {
    /// The locks that the transaction counts on.
    pub(super) fn standing_locks(&self) -> Vec<LockName> {
        let (mut locks, state) = (self.locks(), self.state.lock());
        locks.retain(|&lock| !state.has_given_up(lock));
        locks
    }

    /// The locks of these steps that have a step that was rolled back.
    pub(super) fn rolled_back(&self, steps: &[Range<u64>]) -> Vec<LockName> {
        let state = self.state.lock();
        let Some(part) = &state.part else {
            return vec![];
        };
        let listed = |key| Some((key, *state.locks.get(&key)?));
        let keys = steps.iter().flat_map(|steps| part.keys_at(steps));
        let mut locks: Vec<_> = keys.filter_map(listed).collect();
        locks.sort_unstable_by_key(|&(key, token)| (token, key));
        locks.dedup();
        locks.retain(|lock| part.mode_after_rollback(lock.0).is_some());
        locks
    }

    /// Its request for a new lock on that key, if that waits.
    fn waiter_for(&self, key: Key) -> Option<Arc<Waiter>> {
        self.waiter()
            .filter(|waiter| waiter.key() == key && waiter.request.upgrade.is_none())
    }

    /// The mode of a listed lock on which the coordinator counts, if it has steps. A request that
    /// waits for it does not count.
    fn mode_by_id(&self, key: Key) -> Option<Mode> {
        let mode = self.state.lock().part.as_ref()?.standing_mode(key);
        mode.filter(|_| self.waiter_for(key).is_none())
    }

    /// A new lock that was granted to its waiter, and that the waiter's task has not seen yet.
    pub(in crate::engine) fn unseen_grant(&self) -> Option<LockName> {
        let waiter = self.state.lock().waiter.upgrade();
        let waiter = waiter.filter(|waiter| waiter.request.upgrade.is_none())?;
        Some((waiter.key(), waiter.untaken()?.token))
    }

    /// Lists the token and the step of a part's upgrade that was granted, and that its task has not
    /// seen yet.
    pub(in crate::engine) fn list_upgrade(&self) {
        let waiter = self.state.lock().waiter.upgrade();
        if let Some(waiter) = &waiter
            && let Some((old, new)) = waiter.request.upgrade.zip(waiter.untaken())
        {
            let mut state = self.state.lock();
            if state.part.is_some() && state.lists((waiter.key(), old)) {
                state.list((waiter.key(), new.token), None);
                if let Some(part) = &mut state.part
                    && let Some(Asking { step, mode, .. }) = part.asking
                {
                    part.add_steps(waiter.key(), &[(step, mode)]);
                }
            }
        }
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// Carries out a call that another node has forwarded for one lock of a transaction.
    pub(in crate::engine) fn apply_to_part(
        self,
        (id, ttl, age): (HolderId, Duration, Option<u64>),
        call: &Call,
    ) -> Result<u64, TransactionError> {
        let home = self.with_guard(id);
        let core = home.clone().unwrap_or_else(|| self.part(id, ttl));
        let applied = if home.is_some() {
            if self.ignores(&core, call.op) {
                return Ok(ENDLESS);
            }
            self.apply_to_lock(call.lock, call.op, Some(&core))
        } else {
            let _call = core.calls.lock();
            self.touch(id, &call.position);
            self.adopt(&core, (id, age), call.lock);
            self.follow(&core, call);
            if self.ignores(&core, call.op) {
                return Ok(ENDLESS);
            }
            self.apply_forwarded(&core, call.lock, call.op)
        };
        // Afterwards: a wound may have released the lock just now.
        match (call.op, check_not_aborted(&core.state.lock())) {
            (Op::Abort(_), _) => applied.or_else(unless_moved),
            (Op::Release { .. } | Op::Commit, Err(aborted)) => {
                applied.or_else(unless_moved).and(Err(aborted))
            }
            (_, checked) => checked.and(applied),
        }
    }

    /// Lists a lock that has come without its transaction, because that had not published it.
    pub(super) fn adopt(
        self,
        core: &TransactionCore,
        (id, age): (HolderId, Option<u64>),
        (key, token): LockName,
    ) {
        // A range still names the guard that has given it up by a restart.
        let own = [core.id, self.id_of_guard(id)];
        if core.token_of(key).is_some_and(|own| own >= token)
            || core.state.lock().has_released((key, token))
            || self.find_own(key, token, core.owner).is_err()
            || self
                .publisher(core.owner, (key, token))
                .is_some_and(|other| !own.contains(&other.id))
        {
            return;
        }
        let positions = self.engine.forward().positions_of((key, token));
        let mut state = core.state.lock();
        state.age = state.age.or(age);
        state.list((key, token), positions.as_ref());
        state.renew_at = 0;
        drop(state);
        self.link(core, (key, token));
        self.touch_lock(id, (key, token));
        self.note(core, [(key, token)]);
    }

    /// Lists a lock that was lost before its guard's `detach` has arrived, so that calls by id find
    /// the loss (I1).
    fn adopt_lost(self, core: &TransactionCore, call: &Call) {
        let (key, token) = call.lock;
        let is_lost = self.owned_until(key, token) == Err(lost(key, token));
        let shard = self
            .engine
            .shards()
            .span_at(&call.position)
            .map(|span| span.positions());
        let mut state = core.state.lock();
        if is_lost && !state.locks.contains_key(&key) && !state.has_released(call.lock) {
            state.list(call.lock, shard.as_ref());
        }
    }

    /// Applies to the part the effect that the forwarded call has had on its own node.
    fn follow(self, core: &TransactionCore, call: &Call) {
        match call.op {
            Op::Abort(by) => _ = self.abort_and_ask(core, by),
            // The caller finds a wound.
            Op::Commit => _ = self.end_part(core),
            Op::Detach => self.adopt_lost(core, call),
            Op::Rollback(first, end) => self.undo(core, first..end),
            _ => {}
        }
        let mut state = core.state.lock();
        if call.op == Op::Prepare && state.phase == Phase::Active {
            state.phase = Phase::Prepared;
        }
        let is_listed = state.lists(call.lock);
        if let Some(part) = state.part.as_mut().filter(|_| is_listed) {
            part.add_steps(call.lock.0, &call.steps);
        }
        drop(state);
        if matches!(call.op, Op::Prepare | Op::Detach) {
            self.note(core, [call.lock]);
        }
        // A request by id has overtaken the call, and would wait for its own transaction.
        if call.op == Op::Detach
            && is_listed
            && let Some(waiter) = core.waiter_for(call.lock.0)
        {
            let refusal = self.engine.shards().departure_at(Some(&call.position));
            self.engine.waits().fail(&waiter, refusal.into());
        }
    }

    fn apply_forwarded(
        self,
        core: &TransactionCore,
        lock @ (key, token): LockName,
        op: Op,
    ) -> Result<u64, TransactionError> {
        let state = core.state.lock();
        let (listed, has_released) = (state.locks.get(&key).copied(), state.has_released(lock));
        let is_aborted = check_not_aborted(&state).is_err();
        let has_ended = state.phase == Phase::Ended;
        let is_rolled_back = state
            .part
            .as_ref()
            .is_some_and(|part| part.is_rolled_back(key));
        drop(state);
        let gives_up = matches!(op, Op::Abort(_) | Op::Release { .. } | Op::Commit);
        match (op, listed) {
            // It was resumed, or the sender's resumption has not committed (I1).
            _ if gives_up && self.is_of_another(Some(core), lock) => Err(lost(key, token)),
            // A piece of a range or a late grant may be left that the abort has not seen.
            _ if gives_up && is_aborted => self.give_up(core, lock, Op::Abort(None)),
            // The end has overtaken it.
            (Op::Detach, Some(own)) if own == token && (is_aborted || has_ended) => {
                self.give_up(core, lock, Op::Commit)
            }
            _ if is_aborted => Err(lost(key, token)),
            // A rollback may have come before the steps.
            (Op::Detach, Some(own)) if own == token => self.apply_to_listed(core, lock, SETTLE),
            // A guard's rollback may come after its `detach`, and after a request by id that has
            // got this very lock (I1).
            (Op::Release { .. } | Op::Weaken(_), Some(own)) if own == token => {
                let op = match (op, core.mode_by_id(key)) {
                    (_, None) => op,
                    (Op::Weaken(mode), Some(needed)) => Op::Weaken(mode.join(needed)),
                    (_, Some(_)) => Op::Check,
                };
                self.apply_to_listed(core, lock, op)
            }
            // Another node has carried out the rollback, and the sender does not know it yet.
            (Op::Check | Op::Renew(_) | Op::Prepare, Some(own))
                if own == token && has_released && is_rolled_back =>
            {
                Ok(self.after_release(op))
            }
            (_, Some(own)) if own == token => self.apply_to_listed(core, lock, op),
            // The sender knows only the token from before an upgrade. A guard's release means that
            // token alone.
            (Op::Check | Op::Renew(_) | Op::Prepare | Op::Rollback(..) | Op::Commit, Some(own))
                if has_released && own > token =>
            {
                self.apply_to_listed(core, (key, own), op)
            }
            (Op::Abort(_), _) => self.give_up(core, lock, op),
            // A piece of a range may have come since.
            (Op::Release { .. } | Op::Commit | Op::Rollback(..), _)
                if has_released && key.space_of_lock().is_some() =>
            {
                self.give_up(core, lock, op)
            }
            _ if has_released || matches!(op, Op::Rollback(..)) => Ok(self.after_release(op)),
            // The guard has shared the key anew while this release was on its way, so the part
            // lists only that lease.
            (Op::Release { .. }, Some(_)) => self.apply_to_lock(lock, op, None),
            _ => Err(lost(key, token)),
        }
    }

    /// The answer for a lock that the transaction has given up. That of a heartbeat has to hold for
    /// the locks taken since.
    fn after_release(self, op: Op) -> u64 {
        let time = &self.engine.time;
        match op {
            Op::Renew(ttl) => time.after(time.tick_of(time.now()), ttl),
            _ => ENDLESS,
        }
    }

    /// Carries out a call for a lock that the part lists. Returns the tick until which the lock is
    /// safe.
    pub(super) fn apply_to_listed(
        self,
        core: &TransactionCore,
        lock: LockName,
        op: Op,
    ) -> Result<u64, TransactionError> {
        let undone = || core.state.lock().part.as_ref()?.mode_after_rollback(lock.0);
        let undone = matches!(op, Op::Rollback(..)).then(undone).flatten();
        match (op, undone) {
            (Op::Rollback(..), None) => Ok(ENDLESS),
            // A lock whose shard may thaw has to stay, with or without a courier.
            _ if self.is_exported(lock) => Err(moved(lock.0, lock.1)),
            (_, Some(Some(mode))) => self.roll_back_to(core, lock, mode),
            (Op::Rollback(..) | Op::Abort(_) | Op::Release { .. } | Op::Commit, _) => {
                self.give_up(core, lock, op)
            }
            _ => self.apply_to_lock(lock, op, Some(core)).or_else(|error| {
                core.list_upgrade();
                let upgraded = core.token_of(lock.0).filter(|&own| own > lock.1);
                self.apply_to_lock((lock.0, upgraded.ok_or(error)?), op, Some(core))
            }),
        }
    }

    /// Gives a lock the mode of its remaining steps. A permit that was made exclusive stays
    /// exclusive.
    fn roll_back_to(
        self,
        core: &TransactionCore,
        (key, token): LockName,
        mode: Mode,
    ) -> Result<u64, TransactionError> {
        if !matches!(mode, Mode::Permit { .. }) {
            let weakened = self.weaken(key, token, mode).map(|_| ENDLESS);
            weakened.or_else(unless_moved)?;
        }
        // The other pieces of a range may still need them.
        if let (None, Some(part)) = (key.space_of_lock(), &mut core.state.lock().part) {
            part.remove_undone_steps(key);
        }
        Ok(ENDLESS)
    }

    /// Releases the local pieces of a lock. Only a release and a commit fail if that was not in
    /// force.
    fn give_up(
        self,
        core: &TransactionCore,
        lock @ (key, token): LockName,
        op: Op,
    ) -> Result<u64, TransactionError> {
        let spaces = self.engine.spaces();
        // Before the release, which may drop its name or its bounds.
        let is_large = core
            .state
            .lock()
            .part
            .as_deref()
            .is_some_and(|part| part.released_by_position.is_large());
        let positions = is_large
            .then(|| self.engine.forward().positions_of(lock))
            .flatten();
        let (released, rest) = match spaces.of(key) {
            Some(space) => self.release_in(&space, lock),
            None => (self.release(key, token), None),
        };
        let is_lost = match released {
            Err(moved @ TransactionError::Moved { .. }) => return Err(moved),
            // The term was valid when the call began.
            Ok(()) | Err(TransactionError::AuthorityLost) => false,
            Err(_) => true,
        };
        let mut state = core.state.lock();
        let is_rolled_back = state
            .part
            .as_ref()
            .is_some_and(|part| part.is_rolled_back(key));
        let is_checked = matches!(op, Op::Release { .. } | Op::Commit) && !is_rolled_back;
        let is_wounded = matches!(
            check_not_aborted(&state),
            Err(TransactionError::Aborted { by: Some(_) })
        );
        // A takeover may undo the wound. The lock is then live or lost, but was never given up
        // (I1).
        if is_wounded && !is_checked && !is_rolled_back && self.engine.table.has_journals() {
            state.unlist(lock);
            return Ok(ENDLESS);
        }
        if !(is_lost && is_checked) {
            state.note_released(lock, positions.as_ref(), rest.unwrap_or_default());
            return Ok(ENDLESS);
        }
        // Another node may have released it, or a piece of its range, before that shard came here.
        let known = state.part.as_mut().filter(|part| part.has_released(lock));
        let left = known.map(|part| {
            if let Some(rest) = rest {
                part.add_released(fingerprint(lock), positions.as_ref(), rest);
            }
            part.rest_of(lock).to_vec()
        });
        drop(state);
        let was_released = left.is_some_and(|left| !spaces.answers_for(&left));
        let mut state = core.state.lock();
        match (op, &mut state.part) {
            // It stays listed, so that a repeated commit finds the loss too: by an earlier token,
            // or on the next node.
            (Op::Commit, Some(part)) if !was_released => _ = part.lost.get_or_insert(lock),
            _ => state.unlist(lock),
        }
        was_released.then_some(ENDLESS).ok_or(lost(key, token))
    }

    /// Before a request for that key: takes out a lock that was given up on another node. Fails if
    /// its shard is not back.
    pub(crate) fn clear_key(
        self,
        core: &TransactionCore,
        key: Key,
    ) -> Result<(), TransactionError> {
        let state = core.state.lock();
        let lock = state.locks.get(&key).map(|&token| (key, token));
        let given_up = lock.filter(|&lock| state.has_released(lock) || state.has_given_up(lock));
        drop(state);
        let cleared = given_up.map(|lock| self.apply_to_listed(core, lock, Op::Abort(None)));
        cleared.transpose().map(drop)
    }
}
