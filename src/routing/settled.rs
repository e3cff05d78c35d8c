//! Whether a lease in the table proves that its shard is open.
//!
//! A closed shard has no leases. So a caller that has found a live lease needs its gate only while
//! a shard is frozen, arrives or leaves. At all other times the node is *settled*. A refusal and a
//! renewal by token then look for no gate, which takes a hash or a search. A node whose shards have
//! journals or terms of their own is never settled: their gates say more than "open".
//!
//! A change of shards raises the [`generation`](NodeRoutes::generation) before it shuts a gate or
//! adds a lease. If it leaves the node settled, it ends by storing the generation as the settled
//! one. A caller loads that *before* it reads the lease, and the generation *afterwards*. All these
//! accesses are sequentially consistent:
//!
//! - If the numbers are equal, no change has begun in between. The shard was open throughout.
//! - If they differ, the caller asks the gate (rule `gates`). The lease may be a copy, even if the
//!   node has settled again meanwhile.
//!
//! Any earlier load will do as the first. So for its refusals a thread keeps the last one.

use std::cell::Cell;

use super::NodeRoutes;
use crate::sync::Ordering;

/// No generation has this number.
pub(super) const NEVER: u64 = u64::MAX;

/// The settled generation, as one thread has last loaded it.
#[derive(Debug)]
pub(crate) struct LastSettled(Cell<u64>);

impl Default for LastSettled {
    fn default() -> Self {
        Self(Cell::new(NEVER))
    }
}

impl LastSettled {
    /// Whether the node has been settled ever since the last [`refresh`](Self::refresh).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn still_holds(&self, routes: &NodeRoutes) -> bool {
        self.0.get() == routes.generation()
    }

    /// This counts only for the leases that the thread reads from now on.
    #[inline]
    pub(crate) fn refresh(&self, routes: &NodeRoutes) {
        self.0.set(routes.settled_generation());
    }
}

impl NodeRoutes {
    /// Ends a change of shards, after which all leases are in shards whose gates are open.
    pub(crate) fn settle(&self) {
        self.settled.store(self.generation(), Ordering::SeqCst);
    }

    /// The last generation at which the node was settled.
    #[inline]
    pub(crate) fn settled_generation(&self) -> u64 {
        self.settled.load(Ordering::SeqCst)
    }
}
