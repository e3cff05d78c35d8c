//! A holder's turn in a queue.
//!
//! The node of the key acknowledges a wait with the time at which it has *joined*. Each later
//! request for that lock has this time, so the holder keeps its turn after a timeout, and on the
//! shard's next node (`server/waits.rs`).

use std::task::Waker;

use crate::engine::seam::coordination::{Asking, Bounds, Target};
use crate::node::wire::Item;
use crate::node::wire::waits::{Stamp, Turn};
use crate::queue::Standing;
use crate::sync::{Arc, Mutex};
use crate::types::{FencingToken, Key, Mode};

pub(super) type Wanted = Vec<(Target, Mode)>;

/// What a holder keeps for its requests for locks.
#[derive(Default)]
pub(super) struct Requests {
    /// That of the request under way.
    pub(super) waker: Option<Waker>,
    pub(super) waited: Waited,
    pub(super) age: Option<u64>,
    pub(super) restarts: u64,
    /// The last step that has locked a range.
    pub(super) last_range: u64,
    /// The bounds of that range, unless a position was asked for since.
    pub(super) newest_range: Option<Arc<Bounds>>,
    /// Set once a request of a transaction has failed or was dropped.
    pub(super) parking: Option<Arc<Parking>>,
}

/// What a holder keeps of its waits.
#[derive(Default)]
pub(super) struct Waited {
    /// That of the last wait, until this has its answer.
    turn: Option<KeptTurn>,
    /// A key of the last request that could wait, until that has its answer.
    pub(super) given_up: Option<Key>,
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
            pause: 0,
            standing,
        }
    }

    /// Whether the last request was given up, and was for one of these. It may not have had the
    /// time to find a queue.
    pub(super) fn has_given_up_among(&self, wanted: &Wanted) -> bool {
        (wanted.iter()).any(|(target, _)| Some(target.key) == self.given_up)
    }

    pub(super) fn note_joined(&mut self, joined: Stamp) {
        self.has_queued = true;
        if let Some(turn) = &mut self.turn {
            turn.joined.get_or_insert(joined);
        }
    }

    #[inline]
    pub(super) fn end_turn(&mut self, keys: &[Key]) {
        self.given_up = None;
        self.turn.take_if(|turn| keys.contains(&turn.key));
    }
}

/// The place of a request between two waits of a loop (`retries.rs`).
#[derive(Default)]
pub(super) struct Parking {
    pub(super) request: Mutex<Option<Box<Parked>>>,
}

pub(super) struct Parked {
    pub(super) request: Asking<Vec<FencingToken>>,
    pub(super) wanted: Wanted,
    /// Tells it from an earlier stay, whose timer may still go off.
    pub(super) number: u64,
}
