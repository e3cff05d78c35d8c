//! A holder's turn in a queue.
//!
//! The node of the key acknowledges a wait with the time at which it has *joined*. Each later
//! request for that lock has this time, so the holder keeps its turn after a timeout, and on the
//! shard's next node (`server/waits.rs`).

use crate::node::wire::Item;
use crate::node::wire::waits::{Stamp, Turn};
use crate::queue::Standing;
use crate::types::Key;

/// What a holder keeps of its waits.
#[derive(Default)]
pub(super) struct Waited {
    /// That of the last wait, until this has its answer.
    turn: Option<KeptTurn>,
    /// It has ever been in a queue.
    pub(super) has_queued: bool,
}

#[derive(Clone, Copy)]
struct KeptTurn {
    key: Key,
    /// A restart ends the turn.
    restarts: u64,
    since: u64,
    joined: Option<Stamp>,
}

impl Waited {
    /// The turn for a request that may wait: the last one, if that was for the same key.
    #[inline]
    pub(super) fn turn_for(&mut self, item: &Item, restarts: u64, standing: Standing) -> Turn {
        let key = item.target.key;
        self.turn
            .take_if(|kept| kept.key != key || kept.restarts != restarts);
        let KeptTurn { since, joined, .. } = *self.turn.get_or_insert(KeptTurn {
            key,
            restarts,
            since: item.step,
            joined: None,
        });
        Turn {
            since,
            joined,
            standing,
        }
    }

    pub(super) fn note_joined(&mut self, joined: Stamp) {
        self.has_queued = true;
        if let Some(turn) = &mut self.turn {
            turn.joined.get_or_insert(joined);
        }
    }

    #[inline]
    pub(super) fn end_turn(&mut self, keys: &[Key]) {
        self.turn.take_if(|turn| keys.contains(&turn.key));
    }
}
