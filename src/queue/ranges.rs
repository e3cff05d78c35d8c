//! The locks of one space, and their waiters. A position is a range of one string.
//!
//! This is an ordinary data structure: it has no clock, grants no token and wakes no task.
//! `engine/spaces` does that, under the lock of the space.
//!
//! | file | job |
//! |---|---|
//! | this file | the locks: by name, by interval and by deadline |
//! | `waiters.rs` | the waiters, and the order of service |
//! | `index.rs` | the ordered index of both |

mod index;
mod waiters;

use std::collections::{BTreeSet, HashMap};
use std::sync::Weak;

use foldhash::fast::RandomState;

pub(crate) use self::index::IntervalIndex;
use self::waiters::RangeWaiters;
pub(crate) use self::waiters::{RangeAsk, RangeObstacle};
use super::EndSignal;
use crate::sync::shrink::shrink;
use crate::types::{Interval, Key, Mode, OwnerId, Tick, Timestamp, Token};

/// The key and the token of a lock.
pub(crate) type LockName = (Key, Token);

/// A lock on a position or a range.
#[derive(Debug)]
pub(crate) struct RangeLock {
    pub(crate) owner: OwnerId,
    /// The id of its transaction, whose other locks it does not exclude. 0 until one resumes it.
    pub(crate) transaction: u64,
    pub(crate) mode: Mode,
    pub(crate) deadline: Tick,
    /// When it was granted, if that is known.
    pub(crate) granted: Option<Timestamp>,
    /// The interval that was granted.
    pub(crate) whole: Interval,
    /// Its bounds were given as numbers.
    pub(crate) is_numeric: bool,
    /// The pieces that this node has, in order, if some are in shards on other nodes. A lock that
    /// has moved altogether stays until its deadline, so that its holder can learn of the move.
    pub(crate) parts: Option<Vec<Interval>>,
    /// Its transaction knows that a part is elsewhere, and goes on with the rest.
    pub(crate) is_known_in_part: bool,
    pub(crate) was_transferred: bool,
    /// The position in whose shard it is counted, on a node that limits the leases of each.
    pub(crate) counted_at: Option<Box<[u8]>>,
    /// The signals that are set when it ends.
    pub(crate) watches: Vec<Weak<EndSignal>>,
}

impl RangeLock {
    /// A lock of no transaction yet.
    pub(crate) fn new(owner: OwnerId, mode: Mode, whole: Interval, deadline: Tick) -> Self {
        Self {
            owner,
            transaction: 0,
            mode,
            deadline,
            granted: None,
            whole,
            is_numeric: true,
            parts: None,
            is_known_in_part: false,
            was_transferred: false,
            counted_at: None,
            watches: vec![],
        }
    }

    /// The intervals that it locks on this node.
    pub(crate) fn intervals(&self) -> &[Interval] {
        let whole = std::slice::from_ref(&self.whole);
        self.parts.as_deref().unwrap_or(whole)
    }

    pub(crate) fn has_left(&self) -> bool {
        self.intervals().is_empty()
    }

    /// The intervals that were granted and are not on this node.
    #[inline(never)]
    pub(crate) fn missing(&self) -> Vec<Interval> {
        if self.parts.is_none() {
            return vec![];
        }
        let mut missing = vec![self.whole.clone()];
        for part in self.intervals() {
            for piece in std::mem::take(&mut missing) {
                missing.extend(piece.without(part));
            }
        }
        missing
    }
}

/// See the head of this file. Each operation takes time in the logarithm of the number of locks and
/// waiters, and in the number of those that it has to check.
#[derive(Debug, Default)]
pub(crate) struct RangeTable {
    /// Each with its serial number in the index.
    locks: HashMap<LockName, (u64, RangeLock), RandomState>,
    held: IntervalIndex<LockName>,
    deadlines: BTreeSet<(Tick, LockName)>,
    serial: u64,
    /// The transaction that has all locks, if that is known; or 0. It needs no search for a
    /// conflict.
    sole: u64,
    waiters: RangeWaiters,
}

impl RangeTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.locks.is_empty() && self.waiters.is_empty()
    }

    pub(crate) fn get(&self, name: LockName) -> Option<&RangeLock> {
        self.locks.get(&name).map(|(_, lock)| lock)
    }

    /// For changes of fields other than the transaction, the mode, the deadline and the intervals.
    pub(crate) fn get_mut(&mut self, name: LockName) -> Option<&mut RangeLock> {
        self.locks.get_mut(&name).map(|(_, lock)| lock)
    }

    /// In no order.
    pub(crate) fn locks(&self) -> impl Iterator<Item = (LockName, &RangeLock)> {
        self.locks.iter().map(|(&name, (_, lock))| (name, lock))
    }

    /// The names of the locks that overlap the interval, each once.
    #[inline(never)]
    pub(crate) fn overlapping(&self, interval: &Interval) -> Vec<LockName> {
        let mut names = self.held.overlapping(interval);
        names.sort_unstable();
        names.dedup();
        names
    }

    /// One of the locks that overlap the interval.
    pub(crate) fn any_overlapping(&self, interval: &Interval) -> Option<&RangeLock> {
        self.held.find(u64::MAX, interval, |name| self.get(name))
    }

    /// Adds a lock under a name that none has.
    pub(crate) fn insert(&mut self, name: LockName, lock: RangeLock) {
        self.serial += 1;
        for interval in lock.intervals() {
            self.held.insert(lock.mode, interval, self.serial, name);
        }
        let is_sole = self.locks.is_empty() || self.sole == lock.transaction;
        self.sole = if is_sole { lock.transaction } else { 0 };
        self.deadlines.insert((lock.deadline, name));
        self.locks.insert(name, (self.serial, lock));
    }

    /// Takes a lock out. [`next_turn`](Self::next_turn) checks the waiters that it has blocked.
    pub(crate) fn remove(&mut self, name: LockName) -> Option<RangeLock> {
        let (serial, lock) = self.locks.remove(&name)?;
        for interval in lock.intervals() {
            self.held.remove(lock.mode, interval, serial);
            self.waiters.note_free(interval, lock.mode);
        }
        self.deadlines.remove(&(lock.deadline, name));
        shrink(&mut self.locks);
        Some(lock)
    }

    /// Changes a lock in any way.
    pub(crate) fn change<R>(
        &mut self,
        name: LockName,
        change: impl FnOnce(&mut RangeLock) -> R,
    ) -> Option<R> {
        let mut lock = self.remove(name)?;
        let result = change(&mut lock);
        self.insert(name, lock);
        Some(result)
    }

    pub(crate) fn set_deadline(&mut self, name: LockName, deadline: Tick) {
        if let Some((_, lock)) = self.locks.get_mut(&name)
            && lock.deadline != deadline
        {
            self.deadlines.remove(&(lock.deadline, name));
            self.deadlines.insert((deadline, name));
            lock.deadline = deadline;
        }
    }

    /// The lock that ends first, with its deadline.
    pub(crate) fn first_due(&self) -> Option<(Tick, LockName)> {
        self.deadlines.first().copied()
    }

    /// Visits the locks of other transactions that exclude the request, until `visit` returns
    /// something.
    pub(crate) fn find_conflict<'t, R>(
        &'t self,
        ask: &RangeAsk,
        mut visit: impl FnMut(LockName, &'t RangeLock) -> Option<R>,
    ) -> Option<R> {
        if self.sole == ask.transaction {
            return None;
        }
        self.held
            .find(ask.mode.excluded_kinds(), &ask.interval, |name| {
                let other = self
                    .get(name)
                    .filter(|lock| lock.transaction != ask.transaction);
                visit(name, other?)
            })
    }
}
