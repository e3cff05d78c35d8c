//! The records of holders without a guard, which a node keeps (`node/holder_records.rs`).

use std::sync::Arc;

use crate::engine::Engine;
use crate::queue::{LockName, TransactionCore};
use crate::routing::Span;
use crate::table::Layout;
use crate::types::{HolderId, Key, Mode, OwnerId};

/// The calls of the engine into the records of its node.
pub(crate) trait RecordHost<L: Layout>: Send + Sync {
    /// Ends the records of a transaction whose published locks the engine has released by an abort.
    fn follow_abort(&self, engine: &Engine<L>, core: &TransactionCore);
    /// Gives the locks of a guard to records.
    fn detach(&self, engine: &Engine<L>, core: &Arc<TransactionCore>, locks: &[(LockName, Mode)]);
    /// The transaction of that owner whose record has the lock.
    fn holder_of(
        &self,
        engine: &Engine<L>,
        owner: OwnerId,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>>;
    /// Calls `enter` once, while no coordinator asks for the key. Tells it whether a reentrant
    /// request could meet the lease of a coordinator with that owner number.
    fn with_owner(&self, engine: &Engine<L>, key: Key, owner: OwnerId, enter: &mut dyn FnMut(bool));
    /// Takes a lock that a guard has resumed out of its records. False if they no longer had it.
    fn pass_on(&self, engine: &Engine<L>, core: &TransactionCore, lock: LockName) -> bool;
    /// Takes a release by token that must not end a hold yet, since a coordinator has entered the
    /// lease again. False if the engine has to carry it out.
    fn release_hold(&self, engine: &Engine<L>, lock: LockName) -> bool;

    /// Gives a session a record in each shard here that overlaps the span. Returns these shards.
    fn add_session(&self, id: HolderId, span: &Span) -> Vec<Span>;
    /// Whether one of these shards is served, and has a record of the session.
    fn serves_session(&self, id: HolderId, span: &Span) -> bool;
    /// Drops the records of a session in the span.
    fn forget_session(&self, id: HolderId, span: &Span);
}
