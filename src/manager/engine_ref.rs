//! The reference by which guards reach their engine.

use std::mem::ManuallyDrop;

use crate::engine::Engine;
use crate::manager::Lease;
use crate::queue::Acquired;
use crate::sync::Arc;
use crate::table::Cell;
use crate::types::{Key, OwnerId};

/// A reference to the engine: borrowed from the manager, or owned.
#[derive(Clone)]
pub(crate) enum EngineRef<'m> {
    /// A lease may also know the cell that its token was granted in, which spares its release a look-up. Here that takes no room.
    Borrowed(&'m Engine, Option<Cell<'m>>),
    /// Can outlive the manager.
    Owned(Arc<Engine>),
}

impl EngineRef<'_> {
    #[inline]
    pub(crate) fn get(&self) -> &Engine {
        match self {
            Self::Borrowed(engine, _) => engine,
            Self::Owned(engine) => engine,
        }
    }

    #[inline(always)]
    pub(crate) fn cell(&self) -> Option<Cell<'_>> {
        match self {
            Self::Borrowed(_, cell) => *cell,
            Self::Owned(_) => None,
        }
    }

    /// Returns the same reference without the borrow.
    pub(crate) fn to_owned_ref(&self) -> EngineRef<'static> {
        EngineRef::Owned(match self {
            Self::Borrowed(engine, _) => engine.share(),
            Self::Owned(engine) => Arc::clone(engine),
        })
    }

    /// Returns `true` if the lease that was granted to a waiter is still in force. The waiter may
    /// take it late. A lease that is not in force is over for good, and there is nothing to
    /// release.
    #[inline]
    pub(crate) fn still_grants(&self, key: Key, acquired: &Acquired) -> bool {
        let engine = self.get();
        if acquired.handle.queued_code().is_some()
            && let Some(deadline) = engine
                .queues()
                .light_deadline(acquired.handle, (key, acquired.token))
            && let now = engine.time.now()
            && engine.time.is_before(now, deadline)
            && engine.time.vouches_for_all(now)
        {
            return !self.is_closed();
        }
        self.still_grants_slow(key, acquired)
    }

    #[inline(never)]
    fn still_grants_slow(&self, key: Key, acquired: &Acquired) -> bool {
        let engine = self.get();
        // A temporary guard, for this check only. It borrows, so it has nothing to drop but the
        // lease, which it does not own.
        let owner = OwnerId::default();
        let lease = ManuallyDrop::new(Lease::with_engine(
            EngineRef::Borrowed(self.get(), None),
            key,
            owner,
            acquired,
        ));
        // If its shard has left, the lease may be in the export. Only its holder could release it there.
        let has_moved = || {
            engine.shards().is_exported(key)
                && engine.time.is_before(engine.time.now(), acquired.deadline)
        };
        let is_here = lease.lasts_by_itself()
            && engine
                .authority()
                .confirm((key, acquired.token), 0)
                .is_some();
        !self.is_closed() && (is_here || has_moved())
    }

    /// Returns `true` if every handle of the manager was dropped. Only an owned reference can see
    /// that.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Borrowed(..) => false,
            Self::Owned(engine) => engine.is_closed(),
        }
    }
}
