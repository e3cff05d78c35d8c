//! The seam to the records of holders by id, which a node keeps above the manager
//! (`node/holders.rs`). The engine knows them only by [`Records`].

use std::fmt::Debug;
use std::sync::Arc;

use super::journal::{Log, ShardCut};
use super::{Call, Engine, Holders, Op, SavedTransaction};
use crate::error::TransactionError;
use crate::queue::{LockName, Steps, TransactionCore};
use crate::routing::{NotServed, Span};
use crate::table::Layout;
use crate::types::HolderId;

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
    /// Ends one entry of a lease that a coordinator has entered again. False for any other lease.
    fn release_entry(&self, engine: &Engine<L>, lock: LockName) -> bool;
    /// The present token of such a lease, by any token that it has had.
    fn counted_token(&self, engine: &Engine<L>, lock: LockName) -> Option<u64>;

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
    /// Those that have a record there.
    pub(crate) sessions: &'a [HolderId],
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
