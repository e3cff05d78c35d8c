//! The methods of a transaction's [`TransactionState`] on a node: for journals, for the
//! coordinator, and for locks that have left.
//!
//! A lock that has left stays in the list, so each check fails with `Moved`. Only a thaw, a
//! rollback or [`take_moved`](Transaction::take_moved) lets the transaction go on.

use super::Transaction;
use super::list::LockOfList;
use super::state::TransactionState;
use crate::engine::Engine;
use crate::engine::seam::Commit;
use crate::error::TransactionError;
use crate::manager::remote::{self, WaitForAnswer};
use crate::manager::{coordinated, durable};
use crate::queue::{Acquired, LockName, TransactionPhase};
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle};
use crate::types::{HolderId, Key, Mode, Tick, Token};

impl TransactionState {
    /// Prepares the transaction, and waits until the journals have committed that.
    pub(super) async fn prepare_on_node(
        &mut self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<(), TransactionError> {
        // So that the prepared state moves with the locks.
        self.share(engine);
        self.check(engine)?;
        // It stays prepared if an error follows: an export may have taken that state along.
        self.prepare()?;
        let begun = engine.time.now();
        // First: a shard that closes later fails the wait, and one that has closed before is found
        // below.
        let commit = self.wait_for_journals(engine);
        // An export reads the phase after it has flagged its shard. So it has the new one, or this
        // check finds the flag.
        if engine.shards().has_exported() {
            self.check(engine)?;
        }
        let Some(commit) = commit else {
            return Ok(());
        };
        let committed = durable::outcome(engine, &commit, wait).await;
        let until = committed.map_err(|why| self.explain(engine, why.of_transaction()))?;
        self.rare().durable_until = durable::on_any_clock(engine, begun, until);
        Ok(())
    }

    /// Begins the wait until all locks are durable. `None` if the node has no journal.
    fn wait_for_journals(&self, engine: &Engine) -> Option<Arc<Commit>> {
        let core = self.core.as_ref()?;
        engine.journaling()?;
        let locks: Vec<_> = self.locks.names().collect();
        engine.transactions().commit_of(core, &locks)
    }

    /// The locks that it could not release, because they had left.
    pub(super) fn unreleased(&self) -> &[LockName] {
        self.rare.as_ref().map_or(&[], |rare| &rare.moved)
    }

    #[cold]
    #[inline(never)]
    pub(super) fn end_coordinated(
        &mut self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<(), TransactionError> {
        match (self.rare.take().and_then(|rare| rare.coordinated), wait) {
            (Some(holder), WaitForAnswer::Skip) => holder.abandon(),
            (Some(holder), _) => {
                remote::blocking(coordinated::answer(engine, wait, holder.commit()))?;
            }
            (None, _) => {}
        }
        Ok(())
    }

    /// A lock that another state has taken. It is released by its token.
    pub(super) fn adopted(key: Key, token: Token, mode: Mode) -> LockOfList {
        let acquired = Acquired {
            handle: Handle::queued(mode.code(), FIRST_HOLD),
            token,
            deadline: Tick::ZERO,
        };
        LockOfList::new(key, mode, &acquired)
    }

    /// Leaves the locks to records, and returns their id.
    fn detach(&mut self, engine: &Engine) -> HolderId {
        if let Some(holder) = self.rare().coordinated.take() {
            return holder.detach();
        }
        let core = self.share(engine);
        let rare = self.rare();
        let age = rare.age.given;
        let is_prepared = rare.is_prepared;
        let mut published = core.state.lock();
        published.age = age;
        if is_prepared && published.phase == TransactionPhase::Active {
            published.phase = TransactionPhase::Prepared;
        }
        let id = core.id_in(&published);
        // Without an abort, a lock that was taken over is that of another transaction.
        let is_aborted = matches!(published.phase, TransactionPhase::Aborted(_));
        let mut locks = vec![];
        for lock in self.locks.with_holes() {
            if lock.token != Token::NONE
                && (is_aborted || !published.taken_over.contains(&lock.name()))
            {
                locks.push((lock.name(), lock.mode()));
            }
        }
        drop(published);
        match engine.records() {
            Some(records) => records.detach(engine, &core, &locks),
            None => engine.transactions().abandon(&core),
        }
        self.core = None;
        self.locks.truncate(0);
        // It has nothing to release.
        let _ = self.end(engine, WaitForAnswer::Skip);
        id
    }
}

/// # Leaving its locks to another transaction
impl Transaction<'_> {
    /// Gives up the guard and keeps the locks, and returns the transaction's [id](Self::id).
    ///
    /// It keeps its age, its automatic renewal and its prepared state. The locks end at their
    /// deadlines, unless another transaction [resumes](Self::resume) them, or an operator
    /// [ends](crate::node::inspect::Inspector::end) this one.
    #[must_use = "the locks stay until their deadlines"]
    pub fn detach(mut self) -> HolderId {
        self.state.detach(self.engine.get())
    }
}
