//! The methods of a transaction's [`State`] on a node: for locks that have left, and as one request
//! of a part.
//!
//! A lock that has left stays in the list. If the node forwards, the check after a grant records it
//! as *remote*, and the request then asks its next node before it answers. Otherwise the check
//! fails with `Moved`.

use std::iter::successors;

use scopeguard::ScopeGuard;

use super::list::Lock;
use super::state::State;
use crate::engine::{Engine, Member, Op, Outcome};
use crate::error::TransactionError;
use crate::manager::remote::{self, Sent, Wait};
use crate::queue::{Acquired, LockName, Part, Phase, TransactionCore};
use crate::sync::Arc;
use crate::table::{FIRST_ENTRY, Handle};
use crate::types::{HolderId, Key, Mode};

/// A request in a space gets the names of so many locks of its part. With more, the space searches
/// for them.
const FEW_LOCKS: usize = 16;

/// The calls for the locks that are remote.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) sent: Sent,
    /// Keeps all locks alive, if the verdicts have not come at once.
    renewal: Option<Arc<()>>,
    /// No second round follows.
    is_last: bool,
}

impl State {
    /// The transaction, as another node has to know it.
    pub(super) fn member(&self) -> Member {
        self.core
            .as_ref()
            .map_or(Member::Owner, |core| core.member())
    }

    /// Whether a lock was on another node at the last check.
    #[inline(always)]
    pub(super) fn has_remote(&self) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| !rare.remote.is_empty())
    }

    pub(super) fn token_of(&self, key: Key) -> Option<u64> {
        Some(self.locks.with_holes()[self.locks.index_of(key)?].token)
    }

    /// Called once a new token is published. If its export came first, its next node knows of no
    /// automatic renewal.
    ///
    /// An export marks its shard, *then* reads the published locks. So it has this one, or the mark
    /// is found here.
    #[cold]
    pub(super) fn forward_renewals_if_left(&self, engine: &Engine, lock: LockName) {
        if let Some(core) = &self.core
            && engine.transactions().is_exported(lock)
        {
            core.state.lock().forwards_renewals = true;
        }
    }

    /// Asks the nodes of the locks that are remote. `None` if there are none.
    #[inline(always)]
    pub(super) fn ask_remote(&mut self, engine: &Engine, op: Op) -> Option<Asked> {
        self.has_remote()
            .then(|| self.ask_remote_slow(engine, op))?
    }

    #[cold]
    fn ask_remote_slow(&mut self, engine: &Engine, op: Op) -> Option<Asked> {
        let (time, locks) = (&engine.time, &self.locks);
        let is_held = |&(key, token): &LockName| {
            (locks.index_of(key)).is_some_and(|at| locks.with_holes()[at].token == token)
        };
        // A stamp stands only for a check.
        let tick = if op == Op::Check {
            time.tick_of(time.now())
        } else {
            u64::MAX
        };
        let remote = self.rare.as_mut()?.remote.choose(tick, is_held);
        self.ask_for(engine, &remote, op)
    }

    fn ask_for(&mut self, engine: &Engine, locks: &[LockName], op: Op) -> Option<Asked> {
        locks.first()?;
        if locks.len() > 1 {
            // Only a transaction with an id gets stamps.
            self.core(engine);
        }
        let sent = remote::send(engine, locks, op, self.member());
        // The next check finds an abort again.
        let waits = sent.answers.outcome().is_none() && self.publish(engine).is_ok();
        let renewal = waits.then(|| engine.transactions().begin_confirming(self.core(engine)));
        Some(Asked {
            sent,
            renewal,
            is_last: op != Op::Check,
        })
    }

    /// Asks them, and waits for their verdicts.
    pub(super) async fn confirm_remote(
        &mut self,
        engine: &Engine,
        op: Op,
        wait: Wait,
    ) -> Result<(), TransactionError> {
        let mut round = self.ask_remote(engine, op);
        while let Some(asked) = round {
            let outcome = asked.sent.outcome(engine, wait).await;
            round = self.take_verdicts(engine, &asked, &outcome)?;
        }
        Ok(())
    }

    /// The forwarded releases of `unlock` that are not known to have found their locks in force.
    pub(super) fn unlocking(&self) -> &[Sent] {
        self.rare.as_ref().map_or(&[], |rare| &rare.unlocking)
    }

    /// Waits for that of the key. False if there is none.
    pub(super) async fn confirm_unlock(
        &mut self,
        engine: &Engine,
        key: Key,
        wait: Wait,
    ) -> Result<bool, TransactionError> {
        let is_of_key = |sent: &Sent| sent.lock.is_some_and(|lock| lock.0 == key);
        let Some(at) = self.unlocking().iter().position(is_of_key) else {
            return Ok(false);
        };
        remote::confirm(engine, &self.unlocking()[at..=at], wait).await?;
        self.rare().unlocking.swap_remove(at);
        Ok(true)
    }

    /// Fails unless the locks on other nodes were in force, and those here have outlasted the wait
    /// for that. Returns the second round, if the check needs one (`checks.rs`).
    pub(super) fn take_verdicts(
        &mut self,
        engine: &Engine,
        asked: &Asked,
        outcome: &Outcome,
    ) -> Result<Option<Asked>, TransactionError> {
        engine.forward().judge(outcome)?;
        let remote = &mut self.rare().remote;
        let mut stale = if asked.is_last {
            vec![]
        } else {
            remote.take_stale(outcome)
        };
        remote.group(outcome);
        stale.retain(|&(key, token)| self.token_of(key) == Some(token));
        if let Some(next) = self.ask_for(engine, &stale, Op::Check) {
            return Ok(Some(Asked {
                is_last: true,
                ..next
            }));
        }
        if asked.renewal.is_some() {
            self.check(engine)?;
        }
        Ok(None)
    }

    /// A lock that another state has taken. It is released by its token.
    pub(super) fn adopted(key: Key, token: u64, mode: Mode) -> Lock {
        let acquired = Acquired {
            handle: Handle::queued(mode.code(), FIRST_ENTRY),
            token,
            deadline: 0,
        };
        Lock::new(key, mode, &acquired)
    }

    /// The state for one request of a part. It has the part's lock on that key first. For a lock in
    /// a space, it has the part's other locks too if they are few, and else those whose keys a
    /// collision could give it.
    pub(super) fn of_part(
        engine: &Engine,
        core: &Arc<TransactionCore>,
        key: Key,
        is_in_space: bool,
    ) -> Self {
        let mut state = Self::default();
        state.begin(engine, core.owner, core.ttl);
        let published = core.state.lock();
        let listed = |key| Some((key, *published.locks.get(&key)?));
        let (age, phase, count) = (published.age, published.phase, published.locks.len());
        let next = |lock: &LockName| listed(lock.0.next_range()).filter(|_| is_in_space);
        let own: Vec<LockName> = successors(listed(key), next).collect();
        let mut others = vec![];
        if is_in_space && count <= FEW_LOCKS {
            others.extend(published.locks.iter().map(|(&key, &token)| (key, token)));
            others.retain(|lock| !own.contains(lock));
        }
        drop(published);
        let has_own = !own.is_empty();
        let mode_of = |(key, token)| ((key, token), engine.transactions().mode_of(key, token));
        // The space needs only the names of the others.
        let others = others.into_iter().map(|lock| (lock, None));
        for ((key, token), mode) in own.into_iter().map(mode_of).chain(others) {
            let mut lock = Self::adopted(key, token, mode.unwrap_or_default());
            lock.set_ranges(u32::MAX);
            state.push(lock, 0);
        }
        let others = count - state.locks.len().min(count);
        state.become_request(Arc::clone(core), (others, has_own));
        state.rare().age.given = age;
        if phase == Phase::Prepared {
            state.set_prepared();
        }
        state
    }

    /// The token that the part had for the key of its request.
    pub(super) fn first_token(&self) -> Option<u64> {
        self.rare.as_ref()?.request?.token
    }

    /// Ends the state of a request, and leaves its locks to the part.
    pub(super) fn leave_part(&mut self, engine: &Engine) {
        self.core = None;
        self.locks.truncate(0);
        // It has nothing to release.
        let _ = self.end(engine, Wait::Skip);
    }

    /// Leaves the locks to a part, and returns its id once the nodes of those that have left know
    /// it.
    pub(super) async fn detach(&mut self, engine: &Engine, wait: Wait) -> HolderId {
        // A caller that is cancelled does not learn the id.
        let abort = scopeguard::guard(self.share(engine), |core| {
            _ = engine.transactions().abort_part(&core);
        });
        let (id, sent) = self.begin_detach(engine);
        // Calls by id find a lock that is lost.
        sent.outcome(engine, wait).await;
        ScopeGuard::into_inner(abort);
        id
    }

    fn begin_detach(&mut self, engine: &Engine) -> (HolderId, Sent) {
        let core = self.share(engine);
        let mut steps = self.steps();
        let mut part = Part::of_guard(&steps);
        for lock in self.locks.from(0) {
            let positions = engine.forward().positions_of(lock.name());
            part.keys_by_position.insert(positions.as_ref(), lock.key);
        }
        let rare = self.rare();
        let (age, is_prepared) = (rare.age.given, rare.is_prepared);
        let mut published = core.state.lock();
        (published.part, published.age) = (Some(Box::new(part)), age);
        if is_prepared && published.phase == Phase::Active {
            published.phase = Phase::Prepared;
        }
        let id = HolderId::new(core.owner, published.number);
        drop(published);
        let transactions = engine.transactions();
        transactions.add_part(id, &core, core.ttl);
        transactions.note_all(&core);
        for lock in self.locks.from(0) {
            transactions.touch_lock(id, lock.name());
        }
        let has_left = |lock: &LockName| transactions.is_exported(*lock);
        let remote = self.locks.from(0).map(Lock::name).filter(has_left);
        let remote = remote.map(|lock| (lock, steps.remove(&lock.0).unwrap_or_default()));
        let answers = engine
            .forward()
            .ask_with_steps(remote, Op::Detach, core.member());
        self.leave_part(engine);
        (
            id,
            Sent {
                answers,
                lock: None,
            },
        )
    }
}
