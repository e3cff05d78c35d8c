//! Transactions by id: the part of each that is on this node (`queue/part.rs`).
//!
//! A part is made by the first call that names its id, or by an import. It lists each lock until it
//! has released it. So a lock that has left stays listed, and calls for it are forwarded. So does a
//! lock that is lost, on each later node of its shard.
//!
//! | the part | a lock | keep-alive, prepare, rollback | commit | abort |
//! |---|---|---|---|---|
//! | active, prepared | as the phase allows | done | ends it | ends it |
//! | wounded | `Aborted` | `Aborted` | `Aborted` | ends it |
//! | ended by a commit | `Aborted` | `Ended` | repeated | `Ended` |
//! | ended by an abort | `Aborted` | `Aborted` | `Aborted` | repeated |
//!
//! A repeated commit releases the locks that have arrived since, and gives the same answer. A
//! repeated abort asks again for the locks that have left.
//!
//! A part is forgotten a TTL after its last call and after the end of its last lock. A move does
//! not prolong that. After a rollback it stays for three TTLs, and for as long as it is renewed
//! automatically. The node that has granted the lock may still list it: that node may grant another
//! lock a TTL later, and be asked for both after a further one.
//!
//! Each call holds [`TransactionCore::calls`], inside
//! [`calling`](crate::engine::shards::ShardHandler::calling). A request for a lock gives both up
//! only while it waits. An export and an import take that mutex too. So each of them finds the
//! others complete.

use std::collections::BTreeSet;
use std::ops::Range;
use std::slice;
use std::time::Duration;

use super::TransactionHandler;
use super::listed::{SETTLE, check_not_aborted, check_running};
use super::locks::{lost, moved};
use crate::engine::call::{Answers, Op};
use crate::engine::journal::Commit;
use crate::error::{AcquireError, TransactionError};
use crate::queue::{LockName, Phase, Published, TransactionCore};
use crate::routing::{Routing, ShardState, Span};
use crate::sync::{Arc, Ordering};
use crate::table::Layout;
use crate::types::HolderId;

/// The answers that are missing for the locks that have left, or the error of a lock that is here.
pub(crate) type Confirming = Result<Arc<Answers>, TransactionError>;

/// A lock that the coordinator counts on, and whether this node would have it.
pub(crate) type Expected = (LockName, bool);

impl TransactionCore {
    /// Fails if it was aborted, or has ended.
    pub(crate) fn check_running(&self) -> Result<(), TransactionError> {
        check_running(&self.state.lock())
    }
}

/// A lock that is unknown where it should be was lost with its node.
fn check_expected(
    expected: &[Expected],
    is_known: impl Fn(LockName) -> bool,
) -> Result<(), TransactionError> {
    let unknown = || expected.iter().filter(|(lock, _)| !is_known(*lock));
    match unknown().find(|(_, is_here)| *is_here).or(unknown().next()) {
        Some(&((key, token), true)) => Err(lost(key, token)),
        Some(&((key, token), false)) => Err(moved(key, token)),
        None => Ok(()),
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
    /// The part with that id, which is made if there is none. It is kept for a TTL from now.
    pub(crate) fn part(self, id: HolderId, ttl: Duration) -> Arc<TransactionCore> {
        self.part_kept_for(id, ttl, None)
    }

    /// The same, or for that time.
    pub(super) fn part_kept_for(
        self,
        id: HolderId,
        ttl: Duration,
        kept: Option<Duration>,
    ) -> Arc<TransactionCore> {
        loop {
            if let Some(core) = self.find_part(id, kept) {
                return core;
            }
            let new = self.register(id.owner().0, ttl, self.engine.time.now());
            let mut state = new.state.lock();
            (state.number, state.part) = (id.number(), Some(Box::default()));
            drop(state);
            if !self.add_part(id, &new, kept.unwrap_or(ttl)) {
                self.end(&new);
            }
        }
    }

    /// Lets calls by id find a transaction that has a part, for that time at least. False if the id
    /// has one already.
    pub(crate) fn add_part(
        self,
        id: HolderId,
        core: &Arc<TransactionCore>,
        kept: Duration,
    ) -> bool {
        let has_parts = &self.engine.transactions.has_parts;
        if !has_parts.load(Ordering::Acquire) {
            has_parts.store(true, Ordering::Release);
        }
        let until = self.keep_part(core, kept);
        let is_new = Arc::ptr_eq(
            core,
            &self.engine.transactions.parts.insert(id, core, |_| true),
        );
        if is_new {
            self.forget_at(id, until, core.ttl);
        }
        is_new
    }

    pub(crate) fn known_part(self, id: HolderId) -> Option<Arc<TransactionCore>> {
        self.find_part(id, None)
    }

    fn find_part(self, id: HolderId, kept: Option<Duration>) -> Option<Arc<TransactionCore>> {
        let parts = &self.engine.transactions.parts;
        let core = parts.get(id)?;
        self.keep_part(&core, kept.unwrap_or(core.ttl));
        // It may have been forgotten just before it was kept.
        parts.get(id)
    }

    fn keep_part(self, core: &TransactionCore, kept: Duration) -> u64 {
        let time = &self.engine.time;
        let until = time.after(time.tick_of(time.now()) + 1, kept);
        if let Some(part) = &mut core.state.lock().part {
            part.kept_until = part.kept_until.max(until);
        }
        until
    }

    /// Checks the part at that tick, and within a TTL: the check also keeps the names of its keys.
    fn forget_at(self, id: HolderId, tick: u64, ttl: Duration) {
        let time = &self.engine.time;
        let tick = tick.min(time.after(time.tick_of(time.precise_now()) + 1, ttl));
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
        let locks = core.locks();
        // Until the next check, for the route to a lock that has left.
        for &(key, _) in &locks {
            self.engine.keep_name(key, core.ttl);
        }
        let last = locks
            .iter()
            .filter_map(|&(key, token)| self.deadline(key, token))
            .max();
        if let (Some(last), Some(part)) = (last, &mut core.state.lock().part) {
            part.kept_until = part.kept_until.max(last + 1);
        }
        let needed_until = |state: &Published| {
            let (part, is_running) = (state.part.as_ref(), check_running(state).is_ok());
            let remembers = is_running && part.is_some_and(|part| !part.released.is_empty());
            let is_busy = part.is_some_and(|part| part.asking.is_some())
                || state.renew_until > tick && (remembers || is_running && !state.locks.is_empty());
            let kept = part.map_or(0, |part| part.kept_until);
            // Its locks last as long as it is kept. A late call has to find that they are lost.
            let has_locks = is_running && !state.locks.is_empty();
            let ends = is_busy
                .then_some(tick + 1)
                .into_iter()
                .chain(has_locks.then_some(kept));
            ends.map(|end| time.after(end, core.ttl))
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
            self.forget_at(id, until, core.ttl);
        }
    }

    /// Makes exports of the shard at that position carry the part.
    pub(crate) fn touch(self, id: HolderId, position: &[u8]) {
        if let Some(span) = self.engine.shards().span_at(position) {
            self.engine.transactions.parts.touch(id, &span);
        }
    }

    /// The same for all shards of a lock.
    pub(crate) fn touch_lock(self, id: HolderId, lock: LockName) {
        // A lock whose name or bounds are forgotten is lost. Any shard may have had it.
        let routing = self.engine.node().map(|node| node.routes.routing);
        let all = || (routing == Some(Routing::Ranges)).then(|| Span::keys("", ""));
        if let Some(span) = self.span_of(lock).or_else(all) {
            self.engine.transactions.parts.touch(id, &span);
        }
    }

    /// A span that overlaps all shards of a lock. `None` if its position is forgotten.
    pub(super) fn span_of(self, lock: LockName) -> Option<Span> {
        let (position, range) = self.engine.forward().route_of(lock, Op::Check)?;
        range.or_else(|| self.engine.shards().span_at(&position))
    }

    /// Returns when each call by id has ended that may have made a grant which the caller has read.
    /// The caller holds no lock of a part, a queue or a space.
    pub(in crate::engine) fn await_calls(self) {
        // A part is added before its first grant, which publishes this flag too.
        let has_parts = self.engine.transactions.has_parts.load(Ordering::Acquire);
        if let Some(node) = self.engine.node().filter(|_| has_parts) {
            node.routes.await_calls();
        }
    }

    /// Runs a call for the part; see the head of this file.
    pub(crate) fn call<R>(self, core: &TransactionCore, call: impl FnOnce() -> R) -> R {
        self.engine.shards().calling(|| {
            let _call = core.calls.lock();
            call()
        })
    }

    /// Runs `op` on each of these locks that is here, and forwards it for the others. A loss comes
    /// before other errors.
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

    /// Lists the live locks that a coordinator names before the `detach` of their guard has
    /// arrived.
    fn adopt_expected(self, core: &TransactionCore, expected: &[Expected]) {
        if !self.engine.shards().has_exported() || core.check_running().is_err() {
            return;
        }
        let id = HolderId::new(core.owner, core.state.lock().number);
        for &(lock, _) in expected.iter().filter(|(_, is_here)| *is_here) {
            self.adopt(core, (id, None), lock);
        }
    }

    /// Without a courier, a coordinator that names locks has the others that have left confirmed by
    /// their next nodes.
    fn answerable(self, mut locks: Vec<LockName>, expected: &[Expected]) -> Vec<LockName> {
        if self.engine.shards().has_exported()
            && !expected.is_empty()
            && !self.engine.forward().is_on()
        {
            let named: BTreeSet<_> = expected.iter().map(|((key, _), _)| key).collect();
            locks.retain(|&lock| named.contains(&lock.0) || !self.has_left(lock));
        }
        locks
    }

    /// Whether all shards of an exported lock have closed here.
    fn has_left(self, lock @ (key, _): LockName) -> bool {
        let (spaces, shards) = (self.engine.spaces(), self.engine.shards());
        match spaces.of(key) {
            Some(space) => spaces.has_left(&space, lock),
            None => shards.is_exported(key) && shards.departure(key).state == ShardState::Closed,
        }
    }

    pub(crate) fn keep_part_alive(self, core: &TransactionCore) -> Confirming {
        self.call(core, || {
            core.check_running()?;
            Ok(self.keep_alive(core, core.ttl, true)?.1)
        })
    }

    /// Also returns the wait for the locks in shards with a journal.
    pub(crate) fn prepare_part(
        self,
        core: &TransactionCore,
        expected: &[Expected],
    ) -> Result<(Arc<Answers>, Option<Arc<Commit>>), TransactionError> {
        self.call(core, || {
            self.adopt_expected(core, expected);
            let mut state = core.state.lock();
            check_running(&state)?;
            state.check_forfeits()?;
            check_expected(expected, |lock| state.counts_on(lock))?;
            state.phase = Phase::Prepared;
            // A named lock that another node has released may have been upgraded there.
            let named = expected
                .iter()
                .filter_map(|&((key, _), _)| Some((key, *state.locks.get(&key)?)));
            let mut locks: Vec<_> = named.filter(|&lock| state.has_given_up(lock)).collect();
            drop(state);
            let standing = self.answerable(core.standing_locks(), expected);
            // First: a shard that closes later fails the wait, and one that has closed before is
            // found below.
            let commit = self.commit_of(core, &standing);
            locks.extend(standing);
            Ok((self.apply_to_all(core, locks, Op::Prepare)?, commit))
        })
    }

    pub(crate) fn commit_part(self, core: &TransactionCore, expected: &[Expected]) -> Confirming {
        self.call(core, || {
            self.adopt_expected(core, expected);
            let checked = {
                let state = core.state.lock();
                check_not_aborted(&state)?;
                (state.check_forfeits()).and(check_expected(expected, |lock| state.knows(lock)))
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
            let is_given_up = |lock: &LockName| core.state.lock().has_given_up(*lock);
            let (given_up, standing) = core.locks().into_iter().partition(is_given_up);
            // The rollback of these may not have reached their nodes. Their loss does not matter.
            let _ = self.apply_to_all(core, given_up, Op::Commit);
            let committed =
                self.apply_to_all(core, self.answerable(standing, expected), Op::Commit);
            let first = core.state.lock().part.as_ref().and_then(|part| part.lost);
            first.map_or(checked, |(key, token)| Err(lost(key, token)))?;
            committed
        })
    }

    /// Ends a part for further locks and for wounds. Fails if a wound has come first.
    pub(super) fn end_part(self, core: &TransactionCore) -> Result<(), TransactionError> {
        let mut state = core.state.lock();
        if let (Phase::Aborted(by), Some(part)) = (state.phase, &mut state.part) {
            part.aborted = Some(by);
        } else if state.phase == Phase::Active {
            state.phase = Phase::Prepared;
        }
        let result = check_not_aborted(&state);
        drop(state);
        self.end(core);
        self.fail_request(core);
        core.list_upgrade();
        result
    }

    pub(crate) fn abort_part(self, core: &TransactionCore) -> Confirming {
        self.call(core, || {
            if core.check_running() == Err(TransactionError::Ended) {
                return Err(TransactionError::Ended);
            }
            let answers = self.abort_and_ask(core, None);
            // An error says that the part is aborted.
            let _ = self.end_part(core);
            let repeat = || self.apply_to_all(core, core.locks(), Op::Abort(None));
            answers.map_or_else(repeat, Ok)
        })
    }

    pub(crate) fn roll_part_back(self, core: &TransactionCore, steps: &Range<u64>) -> Confirming {
        self.call(core, || {
            core.check_running()?;
            self.undo(core, steps.clone());
            let op = Op::Rollback(steps.start, steps.end);
            self.apply_to_all(core, core.rolled_back(slice::from_ref(steps)), op)
        })
    }

    /// Notes that these steps are rolled back, and fails a wait of one of them.
    pub(super) fn undo(self, core: &TransactionCore, steps: Range<u64>) {
        self.keep_part(core, core.ttl.saturating_mul(3));
        let mut state = core.state.lock();
        let is_undone = state.part.as_mut().is_some_and(|part| {
            part.undo(steps);
            part.asking
                .is_some_and(|asking| part.is_undone(asking.step))
        });
        drop(state);
        if is_undone {
            self.fail_request(core);
        }
        core.list_upgrade();
    }

    /// Fails the request that waits, or whose task has yet to see its new lock. Inside a
    /// [call](Self::call).
    fn fail_request(self, core: &TransactionCore) {
        let waiter = core.state.lock().waiter.upgrade();
        let aborted = || AcquireError::Aborted { by: None };
        if waiter.is_some_and(|waiter| !self.engine.waits().fail(&waiter, aborted()))
            && let Some(lock) = core.unseen_grant()
        {
            self.withdraw(core, lock, aborted());
        }
    }

    /// Releases the [unseen grant](TransactionCore::unseen_grant) of a part, and gives its task
    /// that error instead. The caller holds `calls`, under which the task takes its answer.
    pub(super) fn withdraw(
        self,
        core: &TransactionCore,
        (key, token): LockName,
        error: AcquireError,
    ) {
        // An error says that it is over.
        let _ = self.release(key, token);
        let waiter = core.state.lock().waiter.upgrade();
        if let Some(waiter) = waiter {
            // The grant has woken the task.
            waiter.answer(Err(error));
        }
    }

    /// Gives up those of these `locks` that have arrived after their steps were rolled back, or
    /// after an abort, and the locks of the steps that are newly `undone`. Inside a
    /// [call](Self::call).
    pub(super) fn settle_part(
        self,
        core: &TransactionCore,
        mut locks: Vec<LockName>,
        undone: &[Range<u64>],
    ) {
        let op = match core.check_running() {
            Ok(()) => {
                locks.extend(core.rolled_back(undone));
                SETTLE
            }
            Err(TransactionError::Aborted { by }) => Op::Abort(by),
            // The commit is on its way.
            Err(_) => return,
        };
        locks.sort_unstable_by_key(|&(key, token)| (token, key));
        locks.dedup();
        // A call may have come since the gate has opened.
        locks.retain(|&lock| core.state.lock().lists(lock));
        // No caller waits for the result.
        let _ = self.apply_to_all(core, locks, op);
    }

    /// Gives up a lock that was granted after the end of the part, or after the rollback of its
    /// step. Inside a [call](Self::call).
    pub(crate) fn settle_grant(self, core: &TransactionCore, lock: LockName, step: u64) {
        let op = match core.check_running() {
            Ok(()) => Op::Rollback(step, step.saturating_add(1)),
            Err(TransactionError::Aborted { by }) => Op::Abort(by),
            Err(_) => Op::Commit,
        };
        // The request fails for another reason.
        let _ = self.apply_to_all(core, vec![lock], op);
    }

    /// Takes the locks that have left with the shard off the lists of parts, if a guard has them.
    /// The guard keeps track of them itself, and may release them without a call to this node.
    pub(in crate::engine) fn forget_guarded(self, exported: &[(HolderId, Vec<LockName>)]) {
        for (id, locks) in exported {
            let Some(core) = self.engine.transactions.parts.get(*id) else {
                continue;
            };
            for (key, _) in locks.iter().copied().filter(|&lock| self.has_left(lock)) {
                let mut state = core.state.lock();
                if state.is_guarded(key) {
                    state.locks.remove(&key);
                }
            }
        }
    }
}
