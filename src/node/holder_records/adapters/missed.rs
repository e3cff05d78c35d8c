//! Losses that only the names of a call have shown: a crash has lost the lock with its record.
//!
//! The shard remembers them for later calls that name no locks. That of a `prepare` stays on this
//! node. That of a commit is an end, and moves with the shard.

use super::orders::Named;
use crate::error::TransactionError;
use crate::node::ended_transactions::{Ending, fingerprint};
use crate::node::holder_records::book::Shard;
use crate::node::holder_records::call::{Call, Scope};
use crate::queue::LockName;
use crate::routing::Routing;
use crate::sync::Arc;

impl Call<'_> {
    /// If the error is for a lock that a program has named: that lock, and the shards that have to
    /// remember its loss.
    #[cold]
    pub(in crate::node::holder_records) fn missed(
        &self,
        scope: Scope<'_>,
        named: Named<'_>,
        error: TransactionError,
    ) -> Option<(LockName, Vec<Arc<Shard>>)> {
        let TransactionError::Lost { key, token } = error else {
            return None;
        };
        let lock = (key, token.to_token());
        let at = named
            .locks
            .iter()
            .position(|own| named.is_by_id && *own == lock)?;
        // The key of a range does not say which piece is lost.
        let position = (named.locate)(at)
            .position
            .filter(|_| key.space_of_lock().is_none() || self.holders.routing != Routing::Ranges);
        let shards = match (position, scope.span) {
            (Some(position), _) => vec![self.holders.shard_at(&position)?],
            (None, Some(_)) => scope.shards.to_vec(),
            // The call may be misrouted, unless the node serves all keys.
            (None, None) => self
                .holders
                .serving(self.engine, &self.holders.routing.whole())
                .ok()?,
        };
        Some((lock, shards))
    }

    /// Lets later calls find a loss that only the names of a `prepare` have shown.
    #[cold]
    pub(in crate::node::holder_records) fn note_missed(
        &mut self,
        lock: LockName,
        shards: &[Arc<Shard>],
    ) {
        // A late copy may name a lock that was given up in force.
        if self.holder.has_stale_names || !self.ends.is_empty() {
            return;
        }
        // The fast paths don't read it.
        self.publish();
        for shard in shards {
            shard.visit(|shard, book| {
                if book.is_serving() {
                    self.record_in(shard, book).set_missed(Some(lock));
                }
            });
        }
    }

    /// Forgets that loss. The coordinator may have given up its step, which no record knows.
    pub(in crate::node::holder_records) fn forget_missed(&mut self) {
        if self.is_prepared {
            self.holder.has_stale_names = true;
            self.each_record(None, |call, _, book| {
                if let Some(record) = book.record_mut(call.id) {
                    record.set_missed(None);
                }
            });
        }
    }

    /// Keeps the ends that have released these locks in the scope for a further TTL. The retries of
    /// a commit may go on for longer than one, and would then take the locks for lost.
    #[cold]
    pub(in crate::node::holder_records) fn prolong_ends(
        &self,
        scope: Scope<'_>,
        locks: &[LockName],
    ) {
        let until = self.generation_of_end();
        let named: foldhash::HashSet<_> = locks.iter().copied().map(fingerprint).collect();
        for shard in scope.shards {
            shard.visit(|_, book| {
                let mut found = foldhash::HashSet::<u64>::default();
                let mut older = vec![];
                // Most retries find their end among the newest.
                for (generation, end) in book.ends.iter().rev() {
                    let before = found.len();
                    if before == named.len() || !book.is_serving() {
                        break;
                    }
                    if end.id == self.id {
                        found.extend(end.released.iter().filter(|lock| named.contains(lock)));
                    }
                    if found.len() > before && generation < until {
                        older.push(Arc::clone(end));
                    }
                }
                for end in older {
                    book.add_end(until, &self.holders.ended.list(&end, 1));
                }
            });
        }
    }

    /// Lets the retries of a commit find a loss that only its names have shown.
    #[cold]
    pub(in crate::node::holder_records) fn end_missed(
        &self,
        lock: LockName,
        shards: &[Arc<Shard>],
    ) {
        let until = self.generation_of_end();
        for shard in shards {
            shard.visit(|_, book| {
                if book.is_serving() {
                    book.list_end(
                        &self.holders.ended,
                        until,
                        self.id,
                        Ending::Lost(Box::new(lock)),
                    );
                }
            });
        }
    }
}
