//! What a node knows about the waits of coordinators: their turns in its queues, and where the
//! holders of its locks wait. Nothing of it is logged. The coordinators say it again to the next
//! leader.
//!
//! A queue is in the order of its waiters' numbers. A request gets:
//!
//! | if | the number |
//! |---|---|
//! | its turn has waited here before, also under an earlier id | that it had |
//! | it has joined on the shard's last node | made of that time, below those of all newcomers |
//! | neither | that comes next |
//!
//! A turn that is forgotten here counts as one of the last node, and so passes all waiters. So that
//! of a coordinator that is cut off is kept for as long as an earlier one waits.
//!
//! No other lock is taken inside the lock of [`Waits`], and no waiter is dropped there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use crate::node::wire::waits::{ClusterTime, WaitAcknowledgement, WaitAddress, WaitTurn};
use crate::queue::{FIRST_NUMBER, Waiter};
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Timestamp};

/// After this, the coordinator of a withdrawn wait counts as dead.
const LONGEST_OUTAGE: Duration = Duration::from_secs(3_600);

/// See the head of this file.
#[derive(Default)]
pub(super) struct Waits {
    present: foldhash::HashMap<HolderId, QueuedRequest>,
    /// Those of them whose holders have locks, by their arrival.
    with_locks: BTreeMap<ClusterTime, Weak<Waiter>>,
    turns: foldhash::HashMap<HolderId, KnownTurn>,
    /// The numbers that were made of times, while a waiter may have them.
    taken: BTreeSet<u64>,
    announced: foldhash::HashMap<HolderId, Announcement>,
}

/// A request that is in a queue.
#[derive(Clone)]
pub(super) struct QueuedRequest {
    pub(super) waiter: Weak<Waiter>,
    pub(super) address: WaitAddress,
    pub(super) joined: ClusterTime,
    pub(super) arrived: ClusterTime,
}

impl QueuedRequest {
    pub(super) fn queued(&self) -> WaitAcknowledgement {
        WaitAcknowledgement {
            joined: self.joined,
            arrived: self.arrived,
            ..WaitAcknowledgement::default()
        }
    }
}

struct KnownTurn {
    since: u64,
    number: u64,
    used: Timestamp,
    /// Its deadlock was counted.
    was_victim: bool,
    /// Its link has taken it out of its queue, and its caller may still wait.
    is_withdrawn: bool,
}

struct Announcement {
    address: WaitAddress,
    heard: Timestamp,
}

impl Waits {
    /// The number that a turn has had here.
    pub(super) fn number_of(&self, id: HolderId, since: u64) -> Option<u64> {
        let known = self.turns.get(&id).filter(|known| known.since == since)?;
        Some(known.number)
    }

    /// The number for a request that may wait, unless it is a newcomer.
    pub(super) fn position(
        &mut self,
        id: HolderId,
        turn: &WaitTurn,
        now: Timestamp,
    ) -> Option<u64> {
        let number = self.number_of(id, turn.since).or_else(|| {
            // Two nodes may have given the same time.
            let first = turn.joined?.0.clamp(1, FIRST_NUMBER / 2);
            (first..FIRST_NUMBER).find(|&number| self.taken.insert(number))
        })?;
        self.keep_turn(id, turn.since, number, now);
        Some(number)
    }

    /// Gives a holder the turn that it inherits, if that has left the queue.
    pub(super) fn pass_on(&mut self, id: HolderId, turn: &WaitTurn) {
        let earlier = (turn.inherits).map(|number| HolderId::new(id.owner(), number));
        if let Some(earlier) = earlier.filter(|earlier| !self.present.contains_key(earlier))
            && let Some(known) = self.turns.remove(&earlier)
        {
            self.keep_turn(id, turn.since, known.number, known.used);
        }
    }

    pub(super) fn keep_turn(&mut self, id: HolderId, since: u64, number: u64, used: Timestamp) {
        // A late copy of an earlier request changes nothing.
        if self.turns.get(&id).is_none_or(|known| known.since <= since) {
            let turn = KnownTurn {
                since,
                number,
                used,
                was_victim: false,
                is_withdrawn: false,
            };
            self.turns.insert(id, turn);
        }
    }

    pub(super) fn note_withdrawn(&mut self, id: HolderId) {
        if let Some(turn) = self.turns.get_mut(&id) {
            turn.is_withdrawn = true;
        }
    }

    pub(super) fn end_turn(&mut self, id: HolderId, since: u64) {
        if self.number_of(id, since).is_some() {
            self.turns.remove(&id);
        }
    }

    /// Notes that the request at that step was a victim. False if that is no news, or too late.
    pub(super) fn note_victim(&mut self, id: HolderId, step: u64) -> bool {
        let turn = self.turns.get_mut(&id).filter(|turn| turn.since <= step);
        turn.is_some_and(|turn| !std::mem::replace(&mut turn.was_victim, true))
    }

    pub(super) fn enter(&mut self, id: HolderId, wait: QueuedRequest, has_locks: bool) {
        if has_locks {
            self.with_locks.insert(wait.arrived, wait.waiter.clone());
        }
        if let Some(old) = self.present.insert(id, wait) {
            self.with_locks.remove(&old.arrived);
        }
    }

    /// Takes out the request of that step.
    pub(super) fn leave(
        &mut self,
        id: HolderId,
        step: u64,
        now: Timestamp,
    ) -> Option<QueuedRequest> {
        self.of(id).filter(|wait| wait.address.step == step)?;
        let wait = self.present.remove(&id)?;
        self.with_locks.remove(&wait.arrived);
        self.use_turn(id, now);
        Some(wait)
    }

    pub(super) fn use_turn(&mut self, id: HolderId, now: Timestamp) {
        if let Some(turn) = self.turns.get_mut(&id) {
            turn.used = now;
        }
    }

    /// Whether the holder waits here, and has locks.
    pub(super) fn has_locks(&self, id: HolderId) -> bool {
        (self.of(id)).is_some_and(|wait| self.with_locks.contains_key(&wait.arrived))
    }

    pub(super) fn of(&self, id: HolderId) -> Option<&QueuedRequest> {
        self.present.get(&id)
    }

    /// The waiters that have locks, if there are no more than `most`.
    pub(super) fn all_with_locks(&self, most: usize) -> Vec<Weak<Waiter>> {
        if self.with_locks.len() > most {
            return vec![];
        }
        self.with_locks.values().cloned().collect()
    }

    /// Whether a holder of a lock on this node may wait on another one.
    pub(super) fn has_announcements(&self) -> bool {
        !self.announced.is_empty()
    }

    /// Notes where a holder waits. That is kept for as long as the node knows the holder.
    pub(super) fn announce(&mut self, id: HolderId, at: &WaitAddress, heard: Timestamp) {
        if self.announced(id).is_none_or(|known| known.step <= at.step) {
            let address = at.clone();
            self.announced.insert(id, Announcement { address, heard });
        }
    }

    /// The holders whose announcements would be dropped.
    pub(super) fn announced_before(&self, oldest: Timestamp) -> Vec<HolderId> {
        let old = self.announced.iter().filter(|(_, own)| own.heard < oldest);
        old.map(|(&id, _)| id).collect()
    }

    pub(super) fn keep_announced(&mut self, ids: &[HolderId], now: Timestamp) {
        for id in ids {
            if let Some(announcement) = self.announced.get_mut(id) {
                announcement.heard = now;
            }
        }
    }

    /// Where the holder has last said that it waits. That wait may be over.
    pub(super) fn announced(&self, id: HolderId) -> Option<&WaitAddress> {
        Some(&self.announced.get(&id)?.address)
    }

    /// Drops what was not used since then. Returns whether anything is left.
    pub(super) fn keep_since(&mut self, oldest: Timestamp) -> bool {
        self.announced.retain(|_, own| own.heard >= oldest);
        let is_in_use =
            |id: &_, turn: &KnownTurn| turn.used >= oldest || self.present.contains_key(id);
        let in_use = self.turns.iter().filter(|(id, turn)| is_in_use(id, turn));
        let first = in_use.map(|(_, turn)| turn.number).min();
        self.turns.retain(|id, turn| {
            is_in_use(id, turn)
                || turn.is_withdrawn
                    && first.is_some_and(|first| first < turn.number)
                    && turn.used.saturating_add(LONGEST_OUTAGE) >= oldest
        });
        let numbers = self.turns.values().map(|turn| turn.number);
        self.taken = numbers.filter(|&number| number < FIRST_NUMBER).collect();
        shrink(&mut self.announced);
        shrink(&mut self.turns);
        shrink(&mut self.present);
        !self.announced.is_empty() || !self.turns.is_empty()
    }
}
