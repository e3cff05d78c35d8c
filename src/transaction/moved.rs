//! The methods of a transaction's [`State`] on a node: for locks that have left, for journals,
//! for the coordinator, and for a transaction that goes on by id.
//!
//! A lock that has left stays in the list. If the node forwards, the check after a grant records it
//! as *remote*, and the request then asks its next node before it answers. Otherwise the check
//! fails with `Moved`.

use scopeguard::ScopeGuard;

use super::Transaction;
use super::handler::{Renewed, earlier};
use super::list::Lock;
use super::state::{RELEASE, State};
use crate::engine::Engine;
use crate::engine::seam::{Commit, CommitFailure, Member, Op, Outcome};
use crate::error::TransactionError;
use crate::manager::remote::{self, Sent, Wait, blocking};
use crate::manager::{coordinated, durable};
use crate::queue::{Acquired, LockName, Phase, Steps};
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle};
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

    /// Called once a new token is published. If its export came first, its next node knows of no
    /// automatic renewal.
    ///
    /// An export flags its shard, *then* reads the published locks. So it has this one, or the flag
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
        if !self.has_remote() {
            return None;
        }
        self.ask_remote_slow(engine, op)
    }

    #[cold]
    fn ask_remote_slow(&mut self, engine: &Engine, op: Op) -> Option<Asked> {
        let time = &engine.time;
        // A stamp stands only for a check.
        let tick = if op == Op::Check {
            time.tick_of(time.now())
        } else {
            Tick::ENDLESS
        };
        let remote = self.rare.as_mut()?.remote.choose(tick, |&(key, token)| {
            self.locks.token_of(key) == Some(token)
        });
        self.ask_for(engine, &remote, op)
    }

    fn ask_for(&mut self, engine: &Engine, locks: &[LockName], op: Op) -> Option<Asked> {
        if locks.is_empty() {
            return None;
        }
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

    /// Asks the nodes of the locks that are remote, and waits for their verdicts.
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

    /// Forwards a renewal for the locks that have left. Returns the first deadline of all locks.
    pub(super) async fn renew_moved(
        &self,
        engine: &Engine,
        renewed: Renewed,
        wait: Wait,
    ) -> Result<Option<Tick>, TransactionError> {
        let sent = remote::send(engine, &renewed.moved, Op::Renew(self.ttl), self.member());
        let outcome = sent.outcome(engine, wait).await;
        let here = renewed.first_deadline?;
        let elsewhere = engine.forwarding().judge(&outcome)?;
        Ok(Some(earlier(here, elsewhere)))
    }

    /// Blocks for the first deadline of locks that have left. `None` if one is not confirmed.
    pub(super) fn deadline_elsewhere(&self, engine: &Engine, locks: &[LockName]) -> Option<Tick> {
        let sent = remote::send(engine, locks, Op::Check, self.member());
        blocking(sent.outcome(engine, Wait::Block)).result().ok()
    }

    /// Prepares the transaction here and on the nodes of the locks that have left, and waits until
    /// the journals have committed that.
    pub(super) async fn prepare_on_node(
        &mut self,
        engine: &Engine,
        wait: Wait,
    ) -> Result<(), TransactionError> {
        loop {
            // So that the prepared state moves with the locks.
            self.share(engine);
            self.check(engine)?;
            // First a check that changes nothing: no call takes the prepared state back from
            // another node.
            remote::confirm(engine, self.unlocking(), wait).await?;
            self.confirm_remote(engine, Op::Check, wait).await?;
            // It stays prepared if an error follows. A transaction that some node would not wound
            // must wait nowhere, or it could close a cycle.
            self.prepare()?;
            let begun = engine.time.now();
            // First: a shard that closes later fails the wait, and one that has closed before is
            // found below.
            let commit = self.wait_for_journals(engine);
            // An export reads the phase after it has flagged its shard. So it has the new one, or
            // this check finds the flag. Without any export, a range is remote if one of its shards
            // has closed.
            if engine.shards().has_exported() || self.has_remote() {
                self.check(engine)?;
                self.confirm_remote(engine, Op::Prepare, wait).await?;
            }
            let Some(commit) = commit else {
                return Ok(());
            };
            match durable::outcome(engine, &commit, wait).await {
                Ok(until) => {
                    self.rare().durable_until = durable::on_any_clock(engine, begun, until);
                    return Ok(());
                }
                // The next leader knows whether the locks have survived.
                Err(CommitFailure::NotServed(..)) if engine.forwarding().is_on() => {}
                Err(why) => return Err(self.explain(engine, why.of_transaction())),
            }
        }
    }

    /// Begins the wait until all locks are durable. `None` if the node has no journal.
    fn wait_for_journals(&self, engine: &Engine) -> Option<Arc<Commit>> {
        let core = self.core.as_ref()?;
        engine.journaling()?;
        let locks: Vec<_> = self.locks.names().collect();
        engine.transactions().commit_of(core, &locks)
    }

    /// Forwards the release of the lock at that index, and waits for the verdict.
    pub(super) async fn unlock_moved(
        &mut self,
        engine: &Engine,
        index: usize,
        wait: Wait,
    ) -> Result<(), TransactionError> {
        let lock = self.locks.at(index).name();
        let sent = remote::send(engine, &[lock], RELEASE, self.member());
        // Cancelled or unanswered, the release continues. So no later request may be answered with
        // this lock (I1).
        let given_up = scopeguard::guard(&mut *self, |state| {
            state.forget(index);
            state.rare().unlocking.push(sent.clone());
        });
        let released = remote::confirm(engine, std::slice::from_ref(&sent), wait).await;
        if let Err(TransactionError::Moved { .. } | TransactionError::Moving { .. }) = released {
            return released;
        }
        ScopeGuard::into_inner(given_up);
        if released.is_err() {
            self.publish_lost(index);
        }
        self.finish_unlock(engine, index, released)
    }

    /// Forwards the release of locks that have left, or else keeps them as
    /// [`unreleased`](Self::unreleased). It does not wait.
    #[cold]
    pub(super) fn release_moved(&mut self, engine: &Engine, moved: Vec<LockName>) {
        if engine.forwarding().is_on() {
            engine.forwarding().ask(moved, RELEASE, self.member());
        } else {
            self.rare().moved.extend(moved);
        }
    }

    /// The locks that it could not release, because they had left and the node does not forward.
    pub(super) fn unreleased(&self) -> &[LockName] {
        self.rare.as_ref().map_or(&[], |rare| &rare.moved)
    }

    /// The forwarded releases of `unlock` that are not known to have found their locks in force.
    pub(super) fn unlocking(&self) -> &[Sent] {
        self.rare.as_ref().map_or(&[], |rare| &rare.unlocking)
    }

    /// Waits for the forwarded release of the key. False if there is none.
    pub(super) async fn confirm_unlock(
        &mut self,
        engine: &Engine,
        key: Key,
        wait: Wait,
    ) -> Result<bool, TransactionError> {
        let found = self
            .unlocking()
            .iter()
            .position(|sent| sent.lock.is_some_and(|lock| lock.0 == key));
        let Some(at) = found else {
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
        stale.retain(|&(key, token)| self.locks.token_of(key) == Some(token));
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

    #[cold]
    #[inline(never)]
    pub(super) fn end_coordinated(
        &mut self,
        engine: &Engine,
        wait: Wait,
    ) -> Result<(), TransactionError> {
        match (self.rare.take().and_then(|rare| rare.coordinated), wait) {
            (Some(holder), Wait::Skip) => holder.abandon(),
            (Some(holder), _) => {
                remote::blocking(coordinated::answer(engine, wait, holder.commit()))?;
            }
            (None, _) => {}
        }
        Ok(())
    }

    /// A lock that another state has taken. It is released by its token.
    pub(super) fn adopted(key: Key, token: Token, mode: Mode) -> Lock {
        let acquired = Acquired {
            handle: Handle::queued(mode.code(), FIRST_HOLD),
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
            if let Some(records) = engine.records() {
                records.abort(engine, id);
            }
        });
        // Calls by id find a lock that is lost.
        sent.outcome(engine, wait).await;
        ScopeGuard::into_inner(abort)
    }

    fn begin_detach(&mut self, engine: &Engine) -> (HolderId, Sent) {
        let core = self.share(engine);
        let steps = self.steps();
        let rare = self.rare();
        let age = rare.age.given;
        let is_prepared = rare.is_prepared;
        let mut published = core.state.lock();
        published.age = age;
        if is_prepared && published.phase == Phase::Active {
            published.phase = Phase::Prepared;
        }
        let id = core.id_in(&published);
        // Without an abort, a lock that was taken over is that of another transaction.
        let is_aborted = matches!(published.phase, Phase::Aborted(_));
        let mut locks: Vec<(LockName, Steps)> = Vec::with_capacity(steps.len());
        for (lock, steps) in self.locks.with_holes().iter().zip(steps) {
            if lock.token != Token::NONE
                && (is_aborted || !published.taken_over.contains(&lock.name()))
            {
                locks.push((lock.name(), steps));
            }
        }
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
    /// Gives up the guard and keeps the locks, and returns the transaction's [id](Self::id).
    ///
    /// It keeps its age, its automatic renewal and its prepared state. The locks end at their
    /// deadlines, unless another transaction [resumes](Self::resume) them, or an operator
    /// [ends](crate::node::inspect::Inspector::end) this one.
    #[must_use = "the locks stay until their deadlines"]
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
