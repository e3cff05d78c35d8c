//! The reference by which guards reach their engine.

use crate::engine::Engine;
use crate::sync::Arc;
use crate::table::Cell;

/// A reference to the engine: borrowed from the manager, or owned.
#[derive(Clone)]
pub(crate) enum EngineRef<'m> {
    /// A lease may also know the cell that its token was granted in, which spares its release a
    /// lookup. Here that takes no extra memory.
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

    #[inline]
    pub(crate) fn cell(&self) -> Option<Cell<'_>> {
        match self {
            Self::Borrowed(_, cell) => *cell,
            Self::Owned(_) => None,
        }
    }

    /// Returns the same reference without the borrow.
    #[inline]
    pub(crate) fn to_owned_ref(&self) -> EngineRef<'static> {
        EngineRef::Owned(match self {
            Self::Borrowed(engine, _) => engine.share(),
            Self::Owned(engine) => Arc::clone(engine),
        })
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
