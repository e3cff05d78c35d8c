//! The seam to the records of holders by id, which a node keeps above the manager
//! (`node/holders.rs`). The engine knows them only by [`Records`], and stores their [`End`]s.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use super::journal::{Log, ShardCut};
use super::{Call, Engine, Holders, Op, SavedTransaction};
use crate::error::TransactionError;
use crate::queue::{LockName, Phase, Steps, TransactionCore};
use crate::routing::{NotServed, Span};
use crate::table::Layout;
use crate::types::{HolderId, OwnerId};

/// The calls of the engine into the records of its node.
pub(crate) trait Records<L: Layout>: Debug + Send + Sync {
    /// A shard opens with those holders. Their locks are in the table. `open_gate` runs when
    /// waiters can find them.
    fn open(&self, engine: &Engine<L>, arrival: Arrival<'_>, open_gate: &dyn Fn());
    /// The shards in `whole` are replaced by these.
    fn reshape(&self, engine: &Engine<L>, whole: &Span, spans: &[&Span]);
    /// Stops the changes of a frozen shard's records, and returns them.
    fn export(&self, engine: &Engine<L>, span: &Span, departure: Departure) -> Leaving;
    /// Lets the records of a frozen shard change again.
    fn thaw(&self, span: &Span);
    /// Drops the records of a shard, whose leases have gone.
    fn close(&self, engine: &Engine<L>, span: &Span);
    /// Adds the changes of a shard's records to a cut.
    fn cut(&self, engine: &Engine<L>, cut: &mut ShardCut<'_, L>);
    /// Runs a cut that reads spaces, while no call by id changes a range.
    fn hold_ranges(&self, cut: &mut dyn FnMut());
    /// Forgets the holders and the ends whose time is up.
    fn sweep(&self, engine: &Engine<L>);

    /// Carries out a forwarded call for a transaction without a guard here. Returns the tick until
    /// which its lock is safe.
    fn receive(&self, engine: &Engine<L>, call: &Call) -> Result<u64, TransactionError>;
    /// Repeats an abort or a renewal for the records of a transaction. The engine has done it for
    /// the locks that are published.
    fn follow(&self, engine: &Engine<L>, core: &TransactionCore, op: Op);
    /// Aborts a transaction as its coordinator would.
    fn abort(&self, engine: &Engine<L>, id: HolderId);
    /// Whether the wound of that transaction has ended with the lead of its shards.
    fn has_recovered(&self, id: HolderId) -> bool;
    /// Gives the locks of a guard to records.
    fn detach(&self, engine: &Engine<L>, core: &Arc<TransactionCore>, locks: &[(LockName, Steps)]);
    /// The transaction of that owner whose record has the lock.
    fn holder_of(
        &self,
        engine: &Engine<L>,
        owner: u64,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>>;
    /// Takes a lock that a guard has resumed out of its records. False if they no longer had it.
    fn pass_on(&self, engine: &Engine<L>, core: &TransactionCore, lock: LockName) -> bool;

    /// Gives a session a record in each shard here that overlaps the span. Returns these shards.
    fn add_session(&self, id: HolderId, span: &Span) -> Vec<Span>;
    /// Whether one of these shards is served, and has a record of the session.
    fn serves_session(&self, id: HolderId, span: &Span) -> bool;
    /// Drops the records of a session in the span.
    fn forget_session(&self, id: HolderId, span: &Span);
    /// Fails unless this node answers for all of the span, or else for all keys.
    fn check_served(&self, engine: &Engine<L>, span: Option<&Span>) -> Result<(), NotServed>;
}

/// A shard that opens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(crate) span: &'a Span,
    pub(crate) journal: Option<&'a Arc<Log>>,
    pub(crate) holders: &'a Holders,
}

/// Why a shard is marked as exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// It moves with all its locks.
    Planned,
    /// The lead of its journal has ended. No caller reads the export.
    Deposed,
}

/// The records of a shard that is exported.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    pub(crate) transactions: Vec<SavedTransaction>,
    pub(crate) sessions: Vec<HolderId>,
}

/// Identifies a lock within its transaction. Exports store it, so it is the same in every version.
#[inline]
pub(crate) fn fingerprint((key, token): LockName) -> u64 {
    let mix = |word: u64| (word ^ word >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let raw = key.as_raw();
    mix(mix(mix(raw as u64) ^ (raw >> 64) as u64) ^ token)
}

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Committed,
    /// By a commit, which has found this lock lost.
    Lost(Box<LockName>),
    /// By a wound of that owner, or else by its coordinator.
    Aborted(Option<OwnerId>),
}

/// All that stays of a transaction in some shards: the reply to a repeat of its end. The shards of
/// one journal share it.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) id: HolderId,
    pub(crate) ending: Ending,
    /// The [`fingerprint`]s of the locks that its commit has found in force.
    pub(crate) released: Box<[u64]>,
    /// It is in no shard. It refuses late requests, and confirms nothing.
    pub(crate) is_stray: bool,
    /// The number of this node's lists that have it. Changed under a lock of the node's index.
    pub(crate) listings: AtomicU32,
}

impl End {
    /// Several shards share an end with so many released locks at most. Each export has only the ends
    /// of its shard, so those of a large transaction stay small.
    pub(crate) const FEW_LOCKS: usize = 32;

    pub(crate) fn new(id: HolderId, ending: Ending, released: Box<[u64]>) -> Self {
        Self {
            id,
            ending,
            released,
            is_stray: false,
            listings: AtomicU32::new(0),
        }
    }

    /// Its phase, in the formats that have no ends.
    pub(crate) fn phase(&self) -> Phase {
        match self.ending {
            Ending::Committed | Ending::Lost(_) => Phase::Ended,
            Ending::Aborted(by) => Phase::Aborted(by),
        }
    }

    pub(crate) fn lost(&self) -> Option<LockName> {
        match &self.ending {
            Ending::Lost(lock) => Some(**lock),
            Ending::Committed | Ending::Aborted(_) => None,
        }
    }
}

impl PartialEq for End {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
            && self.ending == other.ending
            && self.released == other.released
            && self.is_stray == other.is_stray
    }
}

impl Eq for End {}

/// The ends of a shard, in *generations* that are dropped together. Times are in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ends(Vec<(u64, Vec<Arc<End>>)>);

impl Ends {
    /// The time of the generation that is remembered for at least a TTL from now, and for a quarter
    /// more at most.
    pub(crate) fn generation(now: u64, ttl: Duration) -> u64 {
        let ttl = super::ticks::nanos(ttl);
        let width = (ttl / 8).next_power_of_two();
        now.saturating_add(ttl) | (width - 1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, until: u64, end: Arc<End>) {
        let found = match self.0.last() {
            Some((last, _)) if *last == until => Ok(self.0.len() - 1),
            _ => self.0.binary_search_by_key(&until, |(time, _)| *time),
        };
        let at = found.unwrap_or_else(|at| {
            self.0.insert(at, (until, vec![]));
            at
        });
        let ends = &mut self.0[at].1;
        // These lists are half of the memory of an ended transaction, so they do not double.
        if ends.len() == ends.capacity() {
            ends.reserve_exact(ends.len() / 4 + 4);
        }
        ends.push(end);
    }

    /// Each end, with the time until which it is remembered.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Arc<End>)> {
        let generations = self.0.iter();
        generations.flat_map(|(until, ends)| ends.iter().map(move |end| (*until, end)))
    }

    pub(crate) fn last(&self) -> Option<&Arc<End>> {
        self.0.last()?.1.last()
    }

    /// When the oldest generation goes.
    pub(crate) fn first_due(&self) -> Option<u64> {
        Some(self.0.first()?.0)
    }

    /// Takes out the generations whose time is up.
    pub(crate) fn take_due(&mut self, now: u64) -> Self {
        let due = self.0.partition_point(|(until, _)| *until <= now);
        if due == self.0.len() {
            return std::mem::take(self);
        }
        Self(self.0.drain(..due).collect())
    }

    /// Adds the ends of a neighboring shard, except those that it has already. Returns these.
    pub(crate) fn absorb(&mut self, other: &Self, convert: impl Fn(u64) -> u64) -> Vec<Arc<End>> {
        let known: foldhash::HashSet<_> = self.iter().map(|(_, end)| Arc::as_ptr(end)).collect();
        let mut repeated = vec![];
        for (until, end) in other.iter() {
            if known.contains(&Arc::as_ptr(end)) {
                repeated.push(Arc::clone(end));
            } else {
                self.push(convert(until), Arc::clone(end));
            }
        }
        repeated
    }
}
