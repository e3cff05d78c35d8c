//! The methods of a transaction's [`State`] on a node: for locks that have left, and for a
//! transaction that goes on by id.
//!
//! A lock that has left stays in the list. If the node forwards, the check after a grant records it
//! as *remote*, and the request then asks its next node before it answers. Otherwise the check
//! fails with `Moved`.

use scopeguard::ScopeGuard;

use super::Transaction;
use super::list::Lock;
use super::state::State;
use crate::engine::Engine;
use crate::engine::seam::{Member, Op, Outcome};
use crate::error::TransactionError;
use crate::manager::remote::{self, Sent, Wait, blocking};
use crate::queue::{Acquired, LockName, Phase, Steps};
use crate::sync::Arc;
use crate::table::{FIRST_ENTRY, Handle};
use crate::types::{HolderId, Key, Mode, Tick, Token};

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
    #[inline]
    pub(super) fn has_remote(&self) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| !rare.remote.is_empty())
    }

    pub(super) fn token_of(&self, key: Key) -> Option<Token> {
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
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn ask_remote(&mut self, engine: &Engine, op: Op) -> Option<Asked> {
        self.has_remote()
            .then(|| self.ask_remote_slow(engine, op))?
    }

    #[cold]
    fn ask_remote_slow(&mut self, engine: &Engine, op: Op) -> Option<Asked> {
        let time = &engine.time;
        let locks = &self.locks;
        let is_held = |&(key, token): &LockName| {
            (locks.index_of(key)).is_some_and(|at| locks.with_holes()[at].token == token)
        };
        // A stamp stands only for a check.
        let tick = if op == Op::Check {
            time.tick_of(time.now())
        } else {
            Tick::ENDLESS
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
        engine.forwarding().judge(outcome)?;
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
    pub(super) fn adopted(key: Key, token: Token, mode: Mode) -> Lock {
        let acquired = Acquired {
            handle: Handle::queued(mode.code(), FIRST_ENTRY),
            token,
            deadline: Tick::ZERO,
        };
        Lock::new(key, mode, &acquired)
    }

    /// Leaves the locks to records, and returns their id once the nodes of those that have left
    /// know it.
    async fn detach(&mut self, engine: &Engine, wait: Wait) -> HolderId {
        if let Some(holder) = self.rare().coordinated.take() {
            return holder.detach();
        }
        let (id, sent) = self.begin_detach(engine);
        // A caller that is cancelled does not learn the id.
        let abort = scopeguard::guard(id, |id| {
            engine
                .records()
                .inspect(|records| records.abort(engine, id));
        });
        // Calls by id find a lock that is lost.
        sent.outcome(engine, wait).await;
        ScopeGuard::into_inner(abort)
    }

    fn begin_detach(&mut self, engine: &Engine) -> (HolderId, Sent) {
        let core = self.share(engine);
        let mut steps = self.steps();
        let rare = self.rare();
        let age = rare.age.given;
        let is_prepared = rare.is_prepared;
        let mut published = core.state.lock();
        published.age = age;
        if is_prepared && published.phase == Phase::Active {
            published.phase = Phase::Prepared;
        }
        let id = core.id_in(&published);
        // A forfeit that is no abort's is the lock of another transaction.
        let is_aborted = matches!(published.phase, Phase::Aborted(_));
        let is_own = |lock: &&Lock| is_aborted || !published.forfeited.contains(&lock.name());
        let with_steps = |lock: &Lock| (lock.name(), steps.remove(&lock.key).unwrap_or_default());
        let mut locks: Vec<(LockName, Steps)> =
            self.locks.from(0).filter(is_own).map(with_steps).collect();
        drop(published);
        match engine.records() {
            Some(records) => records.detach(engine, &core, &locks),
            None => engine.transactions().abandon(&core),
        }
        locks.retain(|(lock, _)| engine.transactions().is_exported(*lock));
        let answers =
            engine
                .forwarding()
                .ask_with_steps(&mut locks.into_iter(), Op::Detach, core.member());
        self.core = None;
        self.locks.truncate(0);
        // It has nothing to release.
        let _ = self.end(engine, Wait::Skip);
        let sent = Sent {
            answers,
            lock: None,
        };
        (id, sent)
    }
}

impl Transaction<'_> {
    /// Gives up the guard and keeps the locks, and returns the id by which the transaction
    /// continues: see [`Node::transaction_by_id`](crate::Node::transaction_by_id).
    ///
    /// It keeps its age, its renewal and its prepared state. Its locks count as taken at the
    /// [steps](crate::TransactionPart::at_step) that its savepoints give: 0 before the first one,
    /// and [`Savepoint::step`] after each. Their tokens from before earlier upgrades are no longer
    /// known. Without further calls, they end at their deadlines.
    ///
    /// If some have [moved](crate::Node::forward_with), it blocks until their next nodes know the
    /// id. A node that has not answered in time learns it later, or from the locks that `prepare`
    /// and `commit` name.
    ///
    /// [`Savepoint::step`]: super::Savepoint::step
    #[must_use = "only the id can release the locks"]
    pub fn detach(mut self) -> HolderId {
        blocking(self.state.detach(self.engine.get(), Wait::Block))
    }

    /// Like [`detach`](Self::detach), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Cancel safety
    ///
    /// Dropping it releases the locks, since no caller has the id.
    pub async fn detach_async(mut self) -> HolderId {
        self.state.detach(self.engine.get(), Wait::Yield).await
    }
}
