//! The handler by which a node changes its shards. `moves.rs` has most of its methods.

use crate::engine::Engine;
use crate::routing::KeyRouter;

/// The changes of a node's shards.
#[derive(Clone, Copy)]
pub(crate) struct NodeHandler<'e> {
    pub(super) engine: &'e Engine,
    pub(crate) routes: KeyRouter<'e>,
}

impl Engine {
    /// # Panics
    ///
    /// On a manager without a node, which no code of a node gets.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn node(&self) -> NodeHandler<'_> {
        let routes = self.table.router().expect("a node's engine has routes");
        NodeHandler {
            engine: self,
            routes,
        }
    }
}
