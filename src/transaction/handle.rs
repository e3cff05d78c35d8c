//! The handle by which other threads and tasks reach a transaction.

use std::fmt;

use super::Transaction;
use crate::engine::Engine;
use crate::engine::seam::coordination::RemoteTransaction;
use crate::error::TransactionError;
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::queue::TransactionCore;
use crate::sync::Arc;
use crate::types::{HolderId, OwnerId, Timestamp};

/// # From other threads and tools
impl Transaction<'_> {
    /// Returns the id that [lists](crate::Node::inspect) show for the transaction, and that
    /// [`end`](crate::node::inspect::Inspector::end) takes.
    ///
    /// Ask again after a [`restart`](Self::restart), which may change it. The call has the cost of
    /// [`handle`](Self::handle).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let locks = tenure::LockManager::new();
    /// let mut transfer = locks.transaction(7, Duration::from_secs(10));
    /// println!("the transfer is {}", transfer.id());
    /// ```
    #[must_use]
    pub fn id(&mut self) -> HolderId {
        self.handle().id()
    }

    /// Returns a handle by which another thread or task keeps the transaction alive, or aborts it.
    ///
    /// From then on each lock takes the transaction's mutex for a moment.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode, TransactionError};
    ///
    /// let locks = LockManager::new();
    /// let mut query = locks.transaction(1, Duration::from_secs(10));
    /// let handle = query.handle();
    /// query.lock("row", Mode::Exclusive).wait()?;
    /// // The client has disconnected.
    /// std::thread::spawn(move || handle.abort()).join().expect("no panic");
    /// assert!(locks.is_empty());
    /// assert_eq!(query.commit(), Err(TransactionError::Aborted { by: None }));
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn handle(&mut self) -> TransactionHandle {
        let engine = self.engine.get();
        let target = match self.state.coordinated() {
            Some(holder) => HandleTarget::Coordinated(Arc::clone(holder)),
            None => HandleTarget::Local(self.state.share(engine)),
        };
        TransactionHandle {
            target,
            engine: engine.share(),
        }
    }
}

/// A [`Transaction`] as other threads and tasks see it, made by [`Transaction::handle`].
///
/// It works while the transaction waits, and after a [`restart`](Transaction::restart). It keeps
/// neither the transaction nor the manager running.
#[derive(Clone)]
pub struct TransactionHandle {
    engine: Arc<Engine>,
    target: HandleTarget,
}

#[derive(Clone)]
enum HandleTarget {
    Local(Arc<TransactionCore>),
    Coordinated(Arc<dyn RemoteTransaction>),
}

impl TransactionHandle {
    /// Like [`Transaction::id`].
    #[must_use]
    pub fn id(&self) -> HolderId {
        match &self.target {
            HandleTarget::Local(core) => core.id_in(&core.state.lock()),
            HandleTarget::Coordinated(holder) => holder.id(),
        }
    }

    /// Returns the owner of the transaction.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        match &self.target {
            HandleTarget::Local(core) => core.owner,
            HandleTarget::Coordinated(holder) => holder.owner(),
        }
    }

    /// Like [`Transaction::keep_alive`].
    ///
    /// # Errors
    ///
    /// Those of that method, and [`TransactionError::Ended`] once the transaction was committed or
    /// dropped.
    pub fn keep_alive(&self) -> Result<Option<Timestamp>, TransactionError> {
        blocking(self.keep_alive_with(WaitForAnswer::Block))
    }

    /// Like [`keep_alive`](Self::keep_alive), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn keep_alive_async(&self) -> Result<Option<Timestamp>, TransactionError> {
        self.keep_alive_with(WaitForAnswer::Yield).await
    }

    async fn keep_alive_with(
        &self,
        wait: WaitForAnswer,
    ) -> Result<Option<Timestamp>, TransactionError> {
        let engine = &*self.engine;
        let core = match &self.target {
            HandleTarget::Local(core) => core,
            HandleTarget::Coordinated(holder) => {
                return coordinated::answer(engine, wait, holder.keep_alive()).await;
            }
        };
        let first = engine.transactions().keep_alive(core, core.ttl)?;
        Ok(first.map(|tick| self.engine.time.start_of(tick)))
    }

    /// Releases the transaction's locks, and fails its wait and all its later calls with `Aborted`.
    ///
    /// Returns `false` if it was aborted or had ended before: a commit that has begun succeeds. The
    /// transaction's thread may still be at work, so the resource has to check tokens.
    #[expect(clippy::must_use_candidate, reason = "it is called for its effect")]
    pub fn abort(&self) -> bool {
        match &self.target {
            _ if self.engine.is_closed() => false,
            HandleTarget::Local(core) => self.engine.transactions().abort(core, None),
            HandleTarget::Coordinated(holder) => holder.abort(),
        }
    }
}

impl fmt::Debug for TransactionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionHandle")
            .field("owner", &self.owner().0)
            .finish_non_exhaustive()
    }
}
