//! The arguments of a grant.

use super::cell::CellContents;
use crate::routing::{KnownGate, NodeRoutes, SlotGate};
use crate::types::{Key, Mode, OwnerId, Tick, Token};

/// A request for a grant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantAsk {
    pub(crate) key: Key,
    pub(crate) hash: u64,
    pub(crate) owner: OwnerId,
    pub(crate) deadline: Tick,
    /// The least token; 0 for any. In an exact table, the token.
    pub(crate) at_least: Token,
    /// The caller holds the lock of the key's queue, and the queue admits the lease. Without this,
    /// a key that has a queue is refused.
    pub(crate) admitted: bool,
    pub(crate) mode: Mode,
    /// Permits of the key that its queue has granted: they count, like those in the table.
    pub(crate) permits_held: usize,
    /// The lowest limit among those.
    pub(crate) permit_limit: u32,
}

impl GrantAsk {
    #[inline]
    pub(crate) fn contents(&self, token: Token) -> CellContents {
        CellContents {
            key: self.key,
            token,
            owner: self.owner,
            deadline: self.deadline,
            mode: self.mode.into(),
        }
    }

    /// Whether a permit must be refused because the key has `others` in the table already, and
    /// `limit` is the lowest of their limits.
    pub(super) fn is_one_too_many(&self, others: usize, limit: u32) -> bool {
        match self.mode {
            Mode::Permit { of } => {
                others + self.permits_held >= of.min(limit).min(self.permit_limit) as usize
            }
            _ => false,
        }
    }
}

/// What a grant knows of the name of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Given<'n> {
    /// If the key has a name, the caller has pinned it.
    Pinned,
    Nameless,
    Bytes(&'n [u8]),
}

/// How a grant finds its gate. It is a constant where the grant is inlined.
///
/// All variants but the last two make no function call, and give up if they would need one. Even a
/// call that is never made would cost the caller registers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GateChecks<'r> {
    /// The table has no gates.
    Ungated,
    /// This is the key's [fast gate](crate::routing::NodeRoutes::fast_gate).
    Gate(SlotGate<'r>),
    /// These are the table's routes. Only a grant looks for the key's fast gate in them.
    Routed(&'r NodeRoutes),
    /// The table may have gates.
    Inlined,
    /// The table may have gates, and that of a journal refuses the grant: for a lease whose end
    /// might not be noted (`changes.rs`).
    Unnoted,
    /// Like `Unnoted`, for a cell that hides its token (`deferred.rs`).
    Deferred,
    /// Like `Inlined`, with a call or a lock if necessary. Only such a grant labels its cell
    /// (rule `labels`).
    All(Given<'r>),
    /// Like `All`, for a coordinator's exclusive lock. Its record knows the gate, and notes the
    /// key.
    Recorded(Given<'r>, &'r KnownGate),
}
