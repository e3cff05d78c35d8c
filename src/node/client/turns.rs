//! A holder's turn in a queue.
//!
//! The node of the key acknowledges a wait with the time at which it has *joined*. Each later
//! request for that lock has this time, so the holder keeps its turn after a timeout, and on the
//! shard's next node (`server/waits.rs`).
//!
//! Each request for a lease is a holder of its own. If `max_wait` ends its wait, it leaves its turn
//! to the next request of its owner for that key.

use std::collections::BTreeSet;
use std::task::Waker;
use std::time::Duration;

use crate::engine::seam::coordination::{CoordinatedTarget, Patience, PendingLocks, RangeInSpace};
use crate::node::wire::RequestItem;
use crate::node::wire::waits::{ClusterTime, WaitTurn};
use crate::queue::VictimStanding;
use crate::sync::{Arc, Mutex};
use crate::types::{FencingToken, Key, Mode, OwnerId};

pub(super) type WantedLocks = Vec<(CoordinatedTarget, Mode)>;

/// What a holder keeps for its requests for locks.
#[derive(Default)]
pub(super) struct LockRequests {
    /// That of the request under way.
    pub(super) waker: Option<Waker>,
    pub(super) waited: Waited,
    pub(super) age: Option<u64>,
    pub(super) restarts: u64,
    /// The last step that has locked a range.
    pub(super) last_range: u64,
    /// The bounds of that range, unless a position was asked for since.
    pub(super) newest_range: Option<Arc<RangeInSpace>>,
    /// Set once a request of a transaction has failed or was dropped.
    pub(super) parking: Option<Arc<Parking>>,
    /// It has asked anew after a `Deadlock` (`retries.rs`).
    pub(super) has_doubted: bool,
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
    pub(super) last_joined: Option<ClusterTime>,
}

#[derive(Clone, Copy)]
struct KeptTurn {
    key: Key,
    /// A restart ends the turn.
    restarts: u64,
    since: u64,
    joined: Option<ClusterTime>,
}

impl Waited {
    /// The turn for a request that may wait: the last one, if that was for the same key.
    #[inline]
    pub(super) fn turn_for(
        &mut self,
        item: &RequestItem,
        restarts: u64,
        standing: VictimStanding,
    ) -> WaitTurn {
        let key = item.target.key;
        self.turn
            .take_if(|kept| kept.key != key || kept.restarts != restarts);
        let KeptTurn { since, joined, .. } = *self.turn.get_or_insert(KeptTurn {
            key,
            restarts,
            since: item.step,
            joined: None,
        });
        WaitTurn {
            since,
            joined,
            inherits: None,
            pause: 0,
            standing,
        }
    }

    /// Whether the last request was given up, and was for one of these. It may not have had the
    /// time to find a queue.
    pub(super) fn has_given_up_among(&self, wanted: &WantedLocks) -> bool {
        (wanted.iter()).any(|(target, _)| Some(target.key) == self.given_up)
    }

    pub(super) fn note_joined(&mut self, joined: ClusterTime) {
        self.has_queued = true;
        self.last_joined = Some(joined);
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

/// For so long, the next request takes over a [`LeftTurn`].
pub(super) const LEFT_TURN_MEMORY: Duration = Duration::from_secs(2);

/// The turn of a lease whose wait has ended at `max_wait`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeftTurn {
    pub(super) key: Key,
    pub(super) owner: OwnerId,
    pub(super) joined: ClusterTime,
    /// The number of the id under which its node knows it.
    pub(super) holder: u64,
}

#[derive(Default)]
pub(super) struct LeftTurns(pub(super) BTreeSet<LeftTurn>);

impl LeftTurns {
    /// Takes out the oldest one of that owner for the key.
    #[inline]
    pub(super) fn take(&mut self, key: Key, owner: OwnerId) -> Option<LeftTurn> {
        let first = LeftTurn {
            key,
            owner,
            joined: ClusterTime(0),
            holder: 0,
        };
        let found = *self.0.range(first..).next()?;
        (found.key == key && found.owner == owner && self.0.remove(&found)).then_some(found)
    }
}

/// The place of a request between two waits of a loop (`retries.rs`).
#[derive(Default)]
pub(super) struct Parking {
    pub(super) request: Mutex<Option<Box<Parked>>>,
}

pub(super) struct Parked {
    pub(super) request: PendingLocks<Vec<FencingToken>>,
    pub(super) wanted: (WantedLocks, Patience),
    /// Tells it from an earlier stay, whose timer may still go off.
    pub(super) number: u64,
}
