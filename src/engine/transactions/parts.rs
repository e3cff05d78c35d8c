//! Transactions by id: the part of each that is on this node (`queue/part.rs`).
//!
//! A part is made by the first call that names its id, or by an import. It lists each lock until it has released it. So a
//! lock that has left stays listed, and calls for it are forwarded.
//!
//! | the part | a lock | keep-alive, prepare, rollback | commit | abort |
//! |---|---|---|---|---|
//! | active, prepared | as the phase allows | done | ends it | ends it |
//! | wounded | `Aborted` | `Aborted` | `Aborted` | ends it |
//! | ended by a commit | `Aborted` | `Ended` | releases what has arrived since; the same answer | `Ended` |
//! | ended by an abort | `Aborted` | `Aborted` | `Aborted` | nothing |
//!
//! It is forgotten a TTL after its last call and after the end of its last lock.
//!
//! Each call but a lock holds [`TransactionCore::calls`], inside [`calling`](crate::engine::shards::ShardHandler::calling).
//! So a repeated call finds the first one complete, and so does an export.

use std::ops::Range;
use std::time::Duration;

use super::TransactionHandler;
use super::locks::{lost, moved};
use crate::engine::forward::{Answers, Call, Op};
use crate::engine::ticks::ENDLESS;
use crate::error::{AcquireError, TransactionError};
use crate::queue::{LockName, Part, Phase, Published, TransactionCore, fingerprint};
use crate::routing::{ShardState, Span};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{HolderId, Key, Mode};

/// The answers that are missing for the locks that have left, or the error of a lock that is here.
pub(crate) type Confirming = Result<Arc<Answers>, TransactionError>;

/// A lock that the coordinator counts on, and whether this node would have it.
pub(crate) type Expected = (LockName, bool);

fn check_running(state: &Published) -> Result<(), TransactionError> {
    let aborted = state.part.as_ref().and_then(|part| part.aborted);
    match (state.phase, aborted) {
        (Phase::Aborted(by), _) | (_, Some(by)) => Err(TransactionError::Aborted { by }),
        (Phase::Ended, None) => Err(TransactionError::Ended),
        _ => Ok(()),
    }
}

/// The same, but a commit may be repeated.
fn check_not_aborted(state: &Published) -> Result<(), TransactionError> {
    match check_running(state) {
        Err(TransactionError::Ended) => Ok(()),
        checked => checked,
    }
}

/// An abort does not care whether a lock was in force.
fn unless_moved(error: TransactionError) -> Result<u64, TransactionError> {
    match error {
        TransactionError::Moved { .. } => Err(error),
        _ => Ok(ENDLESS),
    }
}

impl Published {
    /// Takes out a lock that was given up while it was in force.
    pub(crate) fn note_released(&mut self, lock: LockName) {
        let Some(part) = &mut self.part else {
            return;
        };
        part.released.insert(fingerprint(lock));
        if self.locks.get(&lock.0) == Some(&lock.1) {
            self.locks.remove(&lock.0);
            part.steps.remove(&lock.0);
        }
    }

    fn has_released(&self, lock: LockName) -> bool {
        self.part.as_ref().is_some_and(|it| it.has_released(lock))
    }

    /// A lock that is unknown where it should be was lost with its node.
    fn check_expected(&self, expected: &[Expected]) -> Result<(), TransactionError> {
        let is_known =
            |lock: LockName| self.locks.get(&lock.0) == Some(&lock.1) || self.has_released(lock);
        let unknown = || expected.iter().filter(|(lock, _)| !is_known(*lock));
        match unknown().find(|(_, is_here)| *is_here).or(unknown().next()) {
            Some(&((key, token), true)) => Err(lost(key, token)),
            Some(&((key, token), false)) => Err(moved(key, token)),
            None => Ok(()),
        }
    }
}

impl TransactionCore {
    /// The locks that the transaction counts on. A part still lists one that it has given up on another node.
    pub(super) fn standing_locks(&self) -> Vec<LockName> {
        let mut locks = self.locks();
        if let Some(part) = &self.state.lock().part {
            locks.retain(|&lock| {
                let is_released = lock.0.space_of_lock().is_none() && part.has_released(lock);
                !is_released && part.mode_after_rollback(lock.0) != Some(None)
            });
        }
        locks
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// The part with that id, which is made if there is none. It is kept for a TTL from now.
    pub(crate) fn part(self, id: HolderId, ttl: Duration) -> Arc<TransactionCore> {
        loop {
            if let Some(core) = self.known_part(id) {
                return core;
            }
            let new = self.register(id.owner().0, ttl, self.engine.time.now());
            let mut state = new.state.lock();
            (state.number, state.part) = (id.number(), Some(Box::default()));
            drop(state);
            if !self.add_part(id, &new) {
                self.end(&new);
            }
        }
    }

    /// Lets calls by id find a transaction that has a part. False if the id has one already.
    pub(crate) fn add_part(self, id: HolderId, core: &Arc<TransactionCore>) -> bool {
        let until = self.keep_part(core);
        let is_new = Arc::ptr_eq(
            core,
            &self.engine.transactions.parts.insert(id, core, |_| true),
        );
        if is_new {
            self.forget_at(id, until);
        }
        is_new
    }

    pub(crate) fn known_part(self, id: HolderId) -> Option<Arc<TransactionCore>> {
        let parts = &self.engine.transactions.parts;
        self.keep_part(&*parts.get(id)?);
        // It may have been forgotten just before it was kept.
        parts.get(id)
    }

    fn keep_part(self, core: &TransactionCore) -> u64 {
        let time = &self.engine.time;
        let until = time.after(time.tick_of(time.now()) + 1, core.ttl);
        if let Some(part) = &mut core.state.lock().part {
            part.kept_until = part.kept_until.max(until);
        }
        until
    }

    fn forget_at(self, id: HolderId, tick: u64) {
        let forget =
            move |engine: &crate::engine::Engine<L>| engine.transactions().forget_if_idle(id);
        self.engine.expiry().alarm(tick, forget);
    }

    fn forget_if_idle(self, id: HolderId) {
        let (time, parts) = (&self.engine.time, &self.engine.transactions.parts);
        let Some(core) = parts.get(id) else {
            return;
        };
        let tick = time.tick_of(time.precise_now());
        let locks = core.locks().into_iter();
        let last = locks
            .filter_map(|(key, token)| self.deadline(key, token))
            .max();
        let needed_until = |state: &Published| {
            let part = state.part.as_ref();
            let is_busy = part.is_some_and(|it| it.asking.is_some())
                || state.renew_until > tick
                    && !state.locks.is_empty()
                    && check_running(state).is_ok();
            let busy = is_busy.then_some(tick).into_iter().chain(last);
            let kept = part.map_or(0, |it| it.kept_until);
            busy.map(|it| time.after(it + 1, core.ttl))
                .fold(kept, u64::max)
        };
        let mut until = 0;
        let is_idle = |core: &Arc<TransactionCore>| {
            until = needed_until(&core.state.lock());
            until <= tick
        };
        if parts.remove(id, is_idle) {
            self.end(&core);
        } else if until < time.last_tick() {
            self.forget_at(id, until);
        }
    }

    /// Has exports of the shard at that position carry the part.
    pub(crate) fn touch(self, id: HolderId, position: &[u8]) {
        if let Some(span) = self.engine.shards().span_at(position) {
            self.engine.transactions.parts.touch(id, &span);
        }
    }

    fn call<R>(self, core: &TransactionCore, call: impl FnOnce() -> R) -> R {
        self.engine.shards().calling(|| {
            let _call = core.calls.lock();
            call()
        })
    }

    /// Runs `op` on each of these locks that is here, and forwards it for the others. A loss comes before other errors.
    fn apply_to_all(self, core: &TransactionCore, locks: Vec<LockName>, op: Op) -> Confirming {
        let (mut away, mut result) = (vec![], Ok(()));
        for lock in locks {
            match self.apply_to_listed(core, lock, op) {
                Ok(_) => {}
                Err(TransactionError::Moved { .. }) => away.push(lock),
                Err(_) if matches!(result, Err(TransactionError::Lost { .. })) => {}
                Err(error) => result = Err(error),
            }
        }
        let answers = self.engine.forward().ask(away, op, core.member());
        result.map(|()| answers)
    }

    pub(crate) fn keep_part_alive(self, core: &TransactionCore) -> Confirming {
        self.call(core, || {
            check_running(&core.state.lock())?;
            Ok(self.keep_alive(core, core.ttl, true)?.1)
        })
    }

    pub(crate) fn prepare_part(self, core: &TransactionCore, expected: &[Expected]) -> Confirming {
        self.call(core, || {
            let mut state = core.state.lock();
            check_running(&state)?;
            state.check_expected(expected)?;
            state.phase = Phase::Prepared;
            drop(state);
            self.apply_to_all(core, core.standing_locks(), Op::Prepare)
        })
    }

    pub(crate) fn commit_part(self, core: &TransactionCore, expected: &[Expected]) -> Confirming {
        self.call(core, || {
            let checked = {
                let state = core.state.lock();
                check_not_aborted(&state)?;
                state.check_expected(expected)
            };
            // These two errors change nothing, so that the call can be repeated.
            if let Err(elsewhere @ TransactionError::Moved { .. }) = checked {
                return Err(elsewhere);
            }
            let has_lapsed = |&(key, token): &LockName| {
                self.owned_until(key, token) == Err(TransactionError::AuthorityLost)
            };
            if (self.engine.time.has_term() || self.engine.time.has_shard_terms())
                && core.locks().iter().any(has_lapsed)
            {
                return Err(TransactionError::AuthorityLost);
            }
            self.end_part(core)?;
            let committed = self.apply_to_all(core, core.standing_locks(), Op::Commit);
            let first = core.state.lock().part.as_ref().and_then(|part| part.lost);
            first.map_or(checked, |(key, token)| Err(lost(key, token)))?;
            committed
        })
    }

    /// Ends a part for further locks and for wounds. Fails if a wound has come first.
    fn end_part(self, core: &TransactionCore) -> Result<(), TransactionError> {
        let mut state = core.state.lock();
        if let (Phase::Aborted(by), Some(part)) = (state.phase, &mut state.part) {
            part.aborted = Some(by);
        } else if state.phase == Phase::Active {
            state.phase = Phase::Prepared;
        }
        let (result, waiter) = (check_not_aborted(&state), state.waiter.upgrade());
        drop(state);
        self.end(core);
        if let Some(waiter) = waiter {
            self.engine
                .waits()
                .fail(&waiter, AcquireError::Aborted { by: None });
        }
        result
    }

    pub(crate) fn abort_part(self, core: &TransactionCore) -> Confirming {
        self.call(core, || {
            if check_running(&core.state.lock()) == Err(TransactionError::Ended) {
                return Err(TransactionError::Ended);
            }
            let answers = self.abort_and_ask(core, None);
            // It says that the part is aborted.
            let _ = self.end_part(core);
            answers.map_or_else(|| self.apply_to_all(core, vec![], Op::Check), Ok)
        })
    }

    pub(crate) fn roll_part_back(self, core: &TransactionCore, steps: &Range<u64>) -> Confirming {
        self.call(core, || {
            check_running(&core.state.lock())?;
            self.undo(core, steps.clone());
            let op = Op::Rollback(steps.start, steps.end);
            self.apply_to_all(core, Self::rolled_back(core, steps), op)
        })
    }

    /// Notes that these steps are rolled back, and fails a wait of one of them.
    fn undo(self, core: &TransactionCore, steps: Range<u64>) {
        let mut state = core.state.lock();
        let waiter = state.waiter.upgrade();
        let is_undone = state.part.as_mut().is_some_and(|part| {
            part.undo(steps);
            part.asking.is_some_and(|step| part.is_undone(step))
        });
        drop(state);
        if let Some(waiter) = waiter.filter(|_| is_undone) {
            self.engine
                .waits()
                .fail(&waiter, AcquireError::Aborted { by: None });
        }
    }

    /// The locks of these steps that have a step that was rolled back.
    fn rolled_back(core: &TransactionCore, steps: &Range<u64>) -> Vec<LockName> {
        let state = core.state.lock();
        let Some(part) = &state.part else {
            return vec![];
        };
        let listed = |key| Some((key, *state.locks.get(&key)?));
        let mut locks: Vec<_> = part.keys_at(steps).filter_map(listed).collect();
        locks.sort_unstable_by_key(|&(key, token)| (token, key));
        locks.dedup();
        locks.retain(|it| part.mode_after_rollback(it.0).is_some());
        locks
    }

    /// Gives up what a part should not have: a lock that was granted or has arrived after its step was rolled back, or after
    /// an abort.
    pub(crate) fn settle_part(self, core: &TransactionCore, key: Option<Key>) {
        self.call(core, || {
            let state = core.state.lock();
            let checked = check_running(&state);
            let own = key.map(|key| state.locks.get(&key).map(|&token| (key, token)));
            drop(state);
            let (locks, op) = match (checked, own) {
                (Ok(()), None) => (Self::rolled_back(core, &(0..u64::MAX)), Op::Rollback(0, 0)),
                (Ok(()), Some(own)) => (own.into_iter().collect(), Op::Rollback(0, 0)),
                (Err(TransactionError::Aborted { by }), None) => (core.locks(), Op::Abort(by)),
                // The commit is on its way.
                (Err(_), None) => return,
                (Err(_), Some(own)) => (own.into_iter().collect(), Op::Commit),
            };
            let is_due = |lock: &LockName| {
                let state = core.state.lock();
                let undone = state
                    .part
                    .as_ref()
                    .and_then(|it| it.mode_after_rollback(lock.0));
                op != Op::Rollback(0, 0) || undone.is_some()
            };
            // No caller waits for the result.
            let _ = self.apply_to_all(core, locks.into_iter().filter(is_due).collect(), op);
        });
    }

    /// Carries out a call that another node has forwarded for one lock of a transaction.
    pub(in crate::engine) fn apply_to_part(
        self,
        (id, ttl, age): (HolderId, Duration, Option<u64>),
        call: &Call,
    ) -> Result<u64, TransactionError> {
        let (lock, op) = (call.lock, call.op);
        if let Some(home) = self.with_guard(id) {
            let applied = self.apply_to_lock(lock, op, Some(&home));
            return match op {
                Op::Abort(_) => applied.or_else(unless_moved),
                _ => check_not_aborted(&home.state.lock()).and(applied),
            };
        }
        let core = self.part(id, ttl);
        let _call = core.calls.lock();
        self.touch(id, &call.position);
        self.adopt(&core, age, lock);
        match op {
            Op::Abort(by) => _ = self.abort_and_ask(&core, by),
            // The check below finds a wound.
            Op::Commit => _ = self.end_part(&core),
            Op::Rollback(first, end) => self.undo(&core, first..end),
            _ => {}
        }
        let mut state = core.state.lock();
        if op == Op::Prepare && state.phase == Phase::Active {
            state.phase = Phase::Prepared;
        }
        let is_listed = state.locks.get(&lock.0) == Some(&lock.1);
        if let Some(part) = state.part.as_mut().filter(|_| is_listed) {
            part.add_steps(lock.0, &call.steps);
        }
        let is_asked = |part: &Part| {
            part.asking
                .is_some_and(|step| part.by_step.contains(&(step, lock.0)))
        };
        let is_asking = state.part.as_deref().is_some_and(is_asked) && !state.has_released(lock);
        let (checked, has_released) = (check_not_aborted(&state), state.has_released(lock));
        drop(state);
        match (op, checked) {
            // What this node has of a range goes, too, if the abort has taken it off the list.
            (Op::Abort(_), _) if !is_listed => self
                .release(lock.0, lock.1)
                .map(|()| ENDLESS)
                .or_else(unless_moved),
            (Op::Abort(_), _) => self.apply_to_listed(&core, lock, op),
            // A lock that was granted during the abort.
            (Op::Release { .. } | Op::Commit, Err(aborted)) => {
                let released = self.release(lock.0, lock.1).map(|()| ENDLESS);
                released.or_else(unless_moved).and(Err(aborted))
            }
            (_, Err(aborted)) => Err(aborted),
            // A rollback may have come before the steps.
            (Op::Detach, _) if is_listed => self.apply_to_listed(&core, lock, Op::Rollback(0, 0)),
            // The call names the token from before an upgrade that is under way here.
            (Op::Check | Op::Renew(_), _) if is_asking && lock.0.space_of_lock().is_none() => {
                let applied = self.apply_to_lock(lock, op, Some(&core));
                applied.map_err(|_| moved(lock.0, lock.1))
            }
            _ if is_listed => self.apply_to_listed(&core, lock, op),
            _ if has_released => Ok(ENDLESS),
            _ => Err(lost(lock.0, lock.1)),
        }
    }

    /// Takes the locks that have left with the shard off the lists of parts, if a guard has them. It keeps track of them
    /// itself, and may release them without a word to this node.
    pub(in crate::engine) fn forget_guarded(self, span: &Span) {
        for core in self.engine.transactions.parts.touching(span).into_values() {
            let is_guarded = |state: &Published, key| {
                state
                    .part
                    .as_ref()
                    .is_some_and(|it| !it.steps.contains_key(&key))
            };
            let has_left = |&(key, token): &LockName| match self.engine.spaces().of(key) {
                Some(space) => self.engine.spaces().has_left(&space, (key, token)),
                None => self
                    .engine
                    .shards()
                    .refusal(key)
                    .is_some_and(|it| it.state == ShardState::Closed),
            };
            for (key, _) in core.locks().into_iter().filter(has_left) {
                let mut state = core.state.lock();
                if is_guarded(&state, key) {
                    state.locks.remove(&key);
                }
            }
        }
    }

    /// Lists a lock that has come without its transaction, because that had not published it.
    fn adopt(self, core: &Arc<TransactionCore>, age: Option<u64>, (key, token): LockName) {
        if core.token_of(key).is_some_and(|own| own >= token)
            || core.state.lock().has_released((key, token))
            || self.find_own(key, token, core.owner).is_err()
            || self
                .publisher(core.owner, (key, token))
                .is_some_and(|other| other.id != core.id)
        {
            return;
        }
        let mut state = core.state.lock();
        state.age = state.age.or(age);
        state.list((key, token));
        state.renew_at = 0;
        drop(state);
        self.link(core, (key, token));
    }

    /// The same for a lock that the part lists, and keeps the list up to date.
    fn apply_to_listed(
        self,
        core: &TransactionCore,
        lock: LockName,
        op: Op,
    ) -> Result<u64, TransactionError> {
        let undone = |key| core.state.lock().part.as_ref()?.mode_after_rollback(key);
        let is_checked = matches!(op, Op::Release { .. });
        let op = match (op, undone(lock.0)) {
            (Op::Rollback(..), None) => return Ok(ENDLESS),
            (Op::Rollback(..), Some(None)) | (Op::Commit | Op::Abort(_), _) => {
                Op::Release { unclean: false }
            }
            // A permit that was made exclusive stays exclusive.
            (Op::Rollback(..), Some(Some(Mode::Permit { .. }))) => Op::Check,
            (Op::Rollback(..), Some(Some(mode))) => Op::Weaken(mode),
            (op, _) => op,
        };
        // A lock whose shard may thaw has to stay, with or without a courier.
        if self.is_exported(lock) {
            return Err(moved(lock.0, lock.1));
        }
        let result = self.apply_to_lock(lock, op, Some(core));
        if !matches!(op, Op::Release { .. }) {
            return result;
        }
        let mut state = core.state.lock();
        let is_commit = state.phase == Phase::Ended;
        match (result, &mut state.part) {
            (Err(TransactionError::Moved { .. }), _) => return result,
            // Another node may have released it, or a part of its range, before that shard came here.
            (Err(_), Some(part)) if (is_commit || is_checked) && !part.has_released(lock) => {
                part.lost = part.lost.or(is_commit.then_some(lock));
                state.locks.remove(&lock.0);
                return result;
            }
            // A rollback gives up the work under the lock, in force or not.
            _ => state.note_released(lock),
        }
        Ok(ENDLESS)
    }
}
