//! The commit of some records, in two passes.
//!
//! A *validation* checks the locks, and drafts the ends. It changes nothing, so the caller can
//! still refuse the call. Then the locks are released, and each book lists its end.

use smallvec::SmallVec;

use super::book::{RecordShard, ShardBook};
use super::call::HolderCall;
use super::record::{HolderRecord, RecordLock};
use crate::checkpoint::Bounds;
use crate::error::TransactionError;
use crate::node::ended_transactions::{TransactionEnd, fingerprint};
use crate::node::released_locks::Released;
use crate::queue::LockName;
use crate::sync::Arc;
use crate::types::{HolderId, Tick};

pub(super) type LockNames = SmallVec<LockName, 16>;
pub(super) type EndDrafts = SmallVec<EndDraft, 1>;

/// The locks that a call has found in the records that are served.
#[derive(Default)]
pub(super) struct Validation {
    /// Under each token that they have had.
    pub(super) locks: LockNames,
    /// A loss comes before other errors.
    pub(super) error: Option<TransactionError>,
}

impl Validation {
    fn fail(&mut self, error: TransactionError) {
        if !matches!(self.error, Some(TransactionError::Lost { .. })) {
            self.error = Some(error);
        }
    }

    #[inline]
    fn add(&mut self, record: &HolderRecord) {
        for lock in record.locks() {
            for &token in lock.earlier() {
                self.locks.push((lock.key, token));
            }
            self.locks.push(lock.id());
        }
    }
}

/// The end of some records, before it is listed.
#[derive(Default)]
pub(super) struct EndDraft {
    pub(super) shards: SmallVec<Arc<RecordShard>, 12>,
    released: SmallVec<u64, 12>,
    /// The notes of those released locks that may have a rest.
    notes: Released,
    lost: Option<LockName>,
    /// The locks that the end does not cover. One is a range that had a piece in an exported shard,
    /// even if that shard has closed or thawed since.
    unchecked: Vec<LockName>,
}

impl EndDraft {
    /// Adds a lock that is in force.
    fn add(&mut self, lock: &RecordLock, rest: &[Bounds]) {
        for name in lock.names().map(fingerprint) {
            self.released.push(name);
            if lock.extent().is_some() {
                self.notes.add(name, rest);
            }
        }
    }

    /// Whether a record of that shard, with so many locks, can share this end.
    fn has_room(&self, shard: &RecordShard, locks: usize) -> bool {
        self.shards[0].journal_id() == shard.journal_id()
            && self.released.len() + locks <= TransactionEnd::FEW_LOCKS
    }
}

/// The locks of a transaction in that book that are not among the `known` ones.
#[cold]
fn locks_besides(book: &ShardBook, id: HolderId, known: &[LockName]) -> Vec<LockName> {
    let mut known = known.to_vec();
    known.sort_unstable();
    let locks = book.record(id).into_iter().flat_map(HolderRecord::locks);
    let names = locks.map(RecordLock::id);
    names
        .filter(|lock| known.binary_search(lock).is_err())
        .collect()
}

impl HolderCall<'_> {
    /// Checks the locks of a record in a serving book, and adds them to the end that it shares.
    pub(super) fn validate_for_commit(
        &self,
        shard: &Arc<RecordShard>,
        record: &HolderRecord,
        validation: &mut Validation,
        drafts: &mut EndDrafts,
    ) {
        let first = drafts.len().saturating_sub(TransactionEnd::FEW_LOCKS);
        let has_room = |draft: &EndDraft| draft.has_room(shard, record.locks().len());
        let at = if let Some(at) = drafts[first..].iter().rposition(has_room) {
            first + at
        } else {
            drafts.push(EndDraft::default());
            drafts.len() - 1
        };
        let draft = &mut drafts[at];
        draft.shards.push(Arc::clone(shard));
        if !record.is_simple() {
            for (lock, rest) in record.released() {
                draft.released.push(lock);
                draft.notes.add(lock, rest);
            }
        }
        validation.add(record);
        for lock in record.locks() {
            let rest = lock.extent().map(|_| self.rest_of(shard, lock));
            let rest = rest.as_deref().unwrap_or_default();
            match self.checker().check(lock) {
                Ok(_) => draft.add(lock, rest),
                Err(TransactionError::Moved { .. }) => draft.unchecked.push(lock.id()),
                Err(TransactionError::Lost { .. }) if self.is_remainder(lock.id()) => {
                    draft.add(lock, rest);
                }
                // A retry. A journal lists a released hold for as long as others keep its lease.
                Err(TransactionError::Lost { .. })
                    if lock.key.space_of_lock().is_none() && self.is_released_by_end(lock.id()) =>
                {
                    draft.add(lock, rest);
                }
                Err(error @ TransactionError::Lost { .. }) => {
                    draft.lost.get_or_insert(lock.id());
                    validation.fail(error);
                }
                Err(error) => validation.fail(error),
            }
        }
        if let Some(any) = record.locks().first()
            && !self.engine.time.vouches_for_all(self.now)
            && self
                .engine
                .authority()
                .confirm(any.id(), Tick::ZERO)
                .is_none()
        {
            validation.error = Some(TransactionError::AuthorityLost);
        }
    }

    /// Whether an end of the transaction has released the lock while it was in force.
    pub(super) fn is_released_by_end(&self, lock: LockName) -> bool {
        let lock = fingerprint(lock);
        let mut listed = self.ends.iter().filter(|end| !end.is_shardless);
        listed.any(|end| end.released.contains(&lock))
    }

    /// Releases the locks that were validated, and lists their ends. `is_whole` says that the
    /// holder has no other records.
    pub(super) fn end_committed(
        &mut self,
        drafts: &mut EndDrafts,
        validated: &[LockName],
        mut is_whole: bool,
    ) {
        debug_assert!(self.is_prepared, "no wound can come during a commit");
        let until = self.generation_of_end();
        let ended = &self.holders.ended;
        for draft in drafts.iter_mut() {
            draft.unchecked.sort_unstable();
            let released = SmallVec::from(&draft.released[..]);
            let new = Arc::new(TransactionEnd::of_commit(
                self.id,
                draft.lost,
                &draft.notes,
                released,
            ));
            // Counted in advance, and once more for as long as this call lists it.
            let mut counted = draft.shards.len() as u32;
            let end = ended.list(&new, counted + 1);
            let stands_for_releases = draft.lost.is_none() && !self.holder.has_ranges;
            for listed in &draft.shards {
                debug_assert_eq!(
                    listed.journal_id(),
                    draft.shards[0].journal_id(),
                    "an end belongs to one journal"
                );
                listed.visit(|shard, book| {
                    if !book.is_serving() {
                        // It was exported since the validation.
                        for lock in book
                            .record(self.id)
                            .into_iter()
                            .flat_map(HolderRecord::locks)
                        {
                            self.note_moved(shard, lock);
                        }
                        is_whole = false;
                        return;
                    }
                    if !Arc::ptr_eq(shard, listed) {
                        // A merge since the validation may have brought further locks.
                        draft
                            .unchecked
                            .extend(locks_besides(book, self.id, validated));
                        draft.unchecked.sort_unstable();
                    }
                    if stands_for_releases && Arc::ptr_eq(shard, listed) {
                        self.unpublish(book);
                        book.release_committed(self.engine, self.id, self.now);
                    } else {
                        self.end_record_except(shard, book, &draft.unchecked);
                    }
                    match counted.checked_sub(1) {
                        Some(left) => counted = left,
                        None => _ = ended.list(&end, 1),
                    }
                    book.add_end(until, &end);
                });
            }
            for _ in 0..=counted {
                ended.unlist(&end);
            }
            self.ends.push(end);
        }
        if is_whole && self.moved.is_empty() {
            self.holder.shards.clear();
        } else {
            self.unlist_ended(drafts);
        }
    }

    /// Takes the locks of a record out of the holder's core.
    #[inline]
    fn unpublish(&self, book: &ShardBook) {
        if self.holder.is_published
            && let Some(record) = book.record(self.id)
        {
            let mut state = self.holder.core.state.lock();
            for lock in record.locks() {
                state.unlist(lock.id());
            }
        }
    }

    /// Takes the books without a record off the holder's list.
    fn unlist_ended(&mut self, drafts: &[EndDraft]) {
        if let [draft] = drafts
            && let [only] = &draft.shards[..]
            && only.has_ended(self.id)
        {
            self.holder.shards.retain(|own| !Arc::ptr_eq(own, only));
        } else {
            self.each_record(|_, _, _| {});
        }
    }
}

impl RecordShard {
    /// Whether it serves, and has no record of that holder.
    pub(in crate::node) fn has_ended(&self, id: HolderId) -> bool {
        let book = self.lock();
        book.is_serving() && !book.records.contains_key(&id)
    }
}
