//! The recorded transactions that have ended. Books, exports and images store them in one form.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use smallvec::SmallVec;

use super::released_locks::{Released, Rest};
use crate::checkpoint::Bounds;
use crate::engine::ticks::nanos;
use crate::queue::{LockName, TransactionPhase};
use crate::types::{HolderId, OwnerId, Timestamp};

/// Identifies a lock within its transaction. Exports store it, so it is the same in every version.
#[inline]
pub(crate) fn fingerprint((key, token): LockName) -> u64 {
    let raw = key.as_raw();
    mix(mix(mix(raw as u64) ^ (raw >> 64) as u64) ^ token.0)
}

#[inline]
fn mix(word: u64) -> u64 {
    (word ^ word >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The [`fingerprint`]s of some locks. Most ends have few in one journal.
pub(crate) type Fingerprints = SmallVec<u64, 4>;

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransactionEnding {
    Committed,
    /// By a commit, which has left pieces of these ranges to other nodes.
    CommittedInPart(Box<Released>),
    /// By a commit, which has found this lock lost.
    Lost(Box<LockName>),
    /// By a wound of that owner, or else by its coordinator.
    Aborted(Option<OwnerId>),
}

impl TransactionEnding {
    /// That of a commit without a loss. The notes need only have its ranges.
    #[inline(never)]
    pub(crate) fn of_commit(notes: &Released) -> Self {
        let partial = notes.partial();
        if partial.is_empty() {
            Self::Committed
        } else {
            Self::CommittedInPart(Box::new(partial))
        }
    }
}

/// All that stays of a transaction in some shards: the reply to a retry of its end. The shards of
/// one journal share it.
#[derive(Debug)]
pub(crate) struct TransactionEnd {
    pub(crate) id: HolderId,
    pub(crate) ending: TransactionEnding,
    /// The [`fingerprint`]s of the locks that its commit has found in force.
    pub(crate) released: Fingerprints,
    /// It is in no shard. It refuses late requests, and confirms nothing: a failover may have
    /// undone its releases.
    pub(crate) is_shardless: bool,
    /// The number of this node's lists that have it. Changed under a lock of the node's index.
    pub(crate) listings: AtomicU32,
}

impl TransactionEnd {
    /// Several shards share an end with so many released locks at most. Each export has only the
    /// ends of its shard, so those of a large transaction stay small.
    pub(crate) const FEW_LOCKS: usize = 32;

    #[inline]
    pub(crate) fn new(id: HolderId, ending: TransactionEnding, released: Fingerprints) -> Self {
        Self {
            id,
            ending,
            released,
            is_shardless: false,
            listings: AtomicU32::new(0),
        }
    }

    /// That of a commit. The notes need only have its ranges.
    ///
    /// An end with a loss stores no rests. So it leaves out each range that has one: it would
    /// otherwise vouch for pieces that it has not released (I1).
    #[inline]
    pub(crate) fn of_commit(
        id: HolderId,
        lost: Option<LockName>,
        notes: &Released,
        mut released: Fingerprints,
    ) -> Self {
        let Some(lock) = lost else {
            return Self::new(id, TransactionEnding::of_commit(notes), released);
        };
        released.retain(|own| notes.rest_of(*own).is_none_or(<[_]>::is_empty));
        Self::new(id, TransactionEnding::Lost(Box::new(lock)), released)
    }

    /// That of a holder that has released its only lock, which has that [`fingerprint`].
    #[inline]
    pub(crate) fn of_one(id: HolderId, lock: u64) -> Self {
        let mut released = Fingerprints::new();
        released.push(lock);
        Self::new(id, TransactionEnding::Committed, released)
    }

    /// Whether an image may free that lock because of this end. A large transaction has noted its
    /// releases instead.
    #[inline]
    pub(crate) fn stands_for_release(&self, lock: LockName) -> bool {
        self.released.len() <= Self::FEW_LOCKS && self.released.contains(&fingerprint(lock))
    }

    /// The rest of one of its released locks.
    pub(crate) fn rest_of(&self, lock: u64) -> &[Bounds] {
        match &self.ending {
            TransactionEnding::CommittedInPart(ranges) => ranges.rest_of(lock).unwrap_or_default(),
            _ => &[],
        }
    }

    /// Its released locks, in the formats that have no ends.
    #[inline(never)]
    pub(crate) fn notes(&self) -> Vec<(u64, Rest)> {
        let locks = self.released.iter();
        locks
            .map(|&lock| (lock, self.rest_of(lock).to_vec()))
            .collect()
    }

    #[inline(never)]
    pub(crate) fn add_to(&self, notes: &mut Released) {
        for &lock in &self.released {
            notes.add(lock, self.rest_of(lock));
        }
    }

    /// Its phase, in the formats that have no ends.
    pub(crate) fn phase(&self) -> TransactionPhase {
        match self.ending {
            TransactionEnding::Committed
            | TransactionEnding::CommittedInPart(_)
            | TransactionEnding::Lost(_) => TransactionPhase::Ended,
            TransactionEnding::Aborted(by) => TransactionPhase::Aborted(by),
        }
    }

    pub(crate) fn lost(&self) -> Option<LockName> {
        match &self.ending {
            TransactionEnding::Lost(lock) => Some(**lock),
            TransactionEnding::Committed
            | TransactionEnding::CommittedInPart(_)
            | TransactionEnding::Aborted(_) => None,
        }
    }
}

impl PartialEq for TransactionEnd {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
            && self.ending == other.ending
            && self.released == other.released
            && self.is_shardless == other.is_shardless
    }
}

impl Eq for TransactionEnd {}

/// A generation is stored in lists of so many ends. They take half of the memory of an ended
/// transaction, and a list that grew would leave holes in the heap.
const CHUNK: usize = 256;
/// The first list of a generation has room for so many, and grows by this factor.
const GROWTH: usize = 4;

/// The ends of a shard, in *generations* that are dropped together. In an export, the times are
/// those of a clock whose origin is the moment of the export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardEnds<T = Arc<TransactionEnd>>(Vec<(Timestamp, Vec<T>)>);

impl<T> Default for ShardEnds<T> {
    fn default() -> Self {
        Self(vec![])
    }
}

impl<T> ShardEnds<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn push(&mut self, until: Timestamp, end: T) {
        match self.0.last_mut() {
            Some((last, ends)) if *last == until && ends.len() < ends.capacity() => ends.push(end),
            _ => self.push_slow(until, end),
        }
    }

    #[inline(never)]
    fn push_slow(&mut self, until: Timestamp, end: T) {
        let at = self.0.partition_point(|(time, _)| *time <= until);
        let last = self.0[..at].last_mut().filter(|(time, _)| *time == until);
        let mut chunk = match last {
            Some((_, ends)) if ends.len() < CHUNK => {
                if ends.len() == ends.capacity() {
                    ends.reserve_exact((GROWTH * ends.len()).min(CHUNK) - ends.len());
                }
                return ends.push(end);
            }
            Some(_) => Vec::with_capacity(CHUNK),
            None => Vec::with_capacity(GROWTH),
        };
        chunk.push(end);
        self.0.insert(at, (until, chunk));
    }

    /// Each end, with the time until which it is remembered. The oldest come first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (Timestamp, &T)> {
        let generations = self.0.iter();
        generations.flat_map(|(until, ends)| ends.iter().map(move |end| (*until, end)))
    }

    /// `convert` keeps the order of times.
    pub(crate) fn convert_times(&mut self, convert: impl Fn(Timestamp) -> Timestamp) {
        for (until, _) in &mut self.0 {
            *until = convert(*until);
        }
    }

    /// When the oldest generation goes.
    #[inline]
    pub(crate) fn first_due(&self) -> Option<Timestamp> {
        Some(self.0.first()?.0)
    }

    /// Takes out the generations whose time is up.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Self {
        let due = self.0.partition_point(|(until, _)| *until <= now);
        if due == self.0.len() {
            return std::mem::take(self);
        }
        Self(self.0.drain(..due).collect())
    }
}

impl ShardEnds {
    /// The time of the generation that is remembered for at least a TTL from now, and for a quarter
    /// more at most.
    pub(crate) fn generation(now: Timestamp, ttl: Duration) -> Timestamp {
        let ttl = nanos(ttl);
        let width = (ttl.0 / 8).next_power_of_two();
        Timestamp::from_nanos(now.saturating_plus(ttl).as_nanos() | (width - 1))
    }

    /// Adds the ends of a neighboring shard, except those that it has for as long. Returns these.
    pub(crate) fn absorb(
        &mut self,
        other: &Self,
        convert: impl Fn(Timestamp) -> Timestamp,
    ) -> Vec<Arc<TransactionEnd>> {
        self.absorb_converted(other, &convert)
    }

    #[inline(never)]
    fn absorb_converted(
        &mut self,
        other: &Self,
        convert: &dyn Fn(Timestamp) -> Timestamp,
    ) -> Vec<Arc<TransactionEnd>> {
        debug_assert!(
            self.0.is_sorted_by_key(|(until, _)| *until),
            "the oldest generation is first"
        );
        let mut known = foldhash::HashMap::default();
        for (until, end) in self.iter() {
            known.insert(Arc::as_ptr(end), until);
        }
        let mut duplicates = vec![];
        for (until, end) in other.iter() {
            if known.get(&Arc::as_ptr(end)) >= Some(&convert(until)) {
                duplicates.push(Arc::clone(end));
            } else {
                self.push(convert(until), Arc::clone(end));
            }
        }
        duplicates
    }
}
