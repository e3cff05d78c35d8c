//! Where a lock lies among the shards.

use crate::engine::Engine;
use crate::queue::LockName;
use crate::routing::Span;
use crate::table::Layout;

/// The position of a lock, and its span if it is a range that may lie in several shards.
type LockRoute = (Vec<u8>, Option<Span>);

impl<L: Layout> Engine<L> {
    /// `None` if the position of the lock is forgotten.
    #[inline(never)]
    pub(crate) fn route_of(&self, lock: LockName) -> Option<LockRoute> {
        let routes = self.shards().routes()?;
        if let Some(space) = self.spaces().of(lock.0) {
            return self.spaces().route_of(&space, lock);
        }
        Some((routes.at(lock.0, None, <[u8]>::to_vec)?, None))
    }

    /// The smallest span that has all of the lock. `None` if its position is forgotten.
    #[inline(never)]
    pub(crate) fn span_of(&self, lock: LockName) -> Option<Span> {
        let (first, range) = self.route_of(lock)?;
        range.or_else(|| Some(self.shards().routes()?.routing.span_at(&first)))
    }
}
