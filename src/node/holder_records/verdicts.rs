//! The verdicts of the evaluator on a coordinator's summary, or on the locks that it names.

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;

use super::book::{RecordShard, ShardBook};
use super::call::{Addressee, HolderCall, is_divided};
use super::commit::{EndDrafts, Validation};
use super::record::{HolderRecord, RecordLock};

use crate::error::TransactionError;
use crate::node::ended_transactions::{TransactionEnding, fingerprint};
use crate::node::released_locks::Released;
use crate::node::stored_record::HolderKind;
use crate::node::wire::{Digest, Earlier, LinkRequest, LockSummary, RequestItem, RequestOp};
use crate::queue::{LockName, TransactionCore};
use crate::sync::Arc;
use crate::transaction::handler::{lost, moved};
use crate::types::{HolderId, Key, Mode, SharedSort, Tick, Token};

/// A request renews so many locks for each one that it names, at most. A call for a large record
/// takes many requests, and would otherwise take time in the square of its locks.
const RENEWALS_PER_NAME: usize = 32;

pub(in crate::node) type RecordShards = SmallVec<Arc<RecordShard>, 8>;

/// The part of an item that is in one shard.
pub(in crate::node) struct ShardPiece<'r> {
    pub(in crate::node) item: &'r RequestItem,
    /// The index of the item in its request.
    pub(in crate::node) index: usize,
    pub(in crate::node) shard: Arc<RecordShard>,
}

impl ShardPiece<'_> {
    fn lock(&self) -> LockName {
        (self.item.target.key, self.item.token.max(Token(1)))
    }

    /// The error that makes the coordinator ask again.
    fn unsettled(&self) -> TransactionError {
        let (key, token) = self.lock();
        moved(key, token)
    }
}

/// The present token of a lock that is held, and the tick until which it is safe. `None` for one
/// that has ended as the call has asked.
type LockFinding = Result<Option<(Token, Tick)>, TransactionError>;

/// The records that a call has compared with a summary.
struct Comparison<'s> {
    summary: &'s LockSummary,
    digest: Digest,
    /// Those with a lock that counts.
    shards: &'s mut RecordShards,
}

impl Comparison<'_> {
    fn is_equal(&self) -> bool {
        self.digest == self.summary.digest
    }
}

/// What the ends of a holder say about its locks.
#[derive(Default)]
struct CommitEvidence {
    released: Released,
    lost: Option<LockName>,
}

impl Addressee<'_> {
    /// Only a request for a lock reports a bad TTL.
    #[inline]
    pub(super) fn evaluate<R>(self, f: impl FnMut(&mut HolderCall<'_>) -> R) -> R {
        let ttl = self.engine.time.nearest_ttl(self.ttl);
        self.holders.call(self.engine, self.id, ttl, f)
    }

    /// Carries out the calls that a request may have overtaken. Each still comes by itself, to
    /// become durable in its shards.
    pub(in crate::node) fn catch_up(self, earlier: &Earlier) {
        for &number in &earlier.aborts {
            let id = HolderId::new(self.id.owner(), number);
            self.holders
                .call_if_known(self.engine, id, |call| _ = call.abort_records(None, &[]));
        }
        self.evaluate(|call| {
            for steps in &earlier.rollbacks {
                if call.holder.has_unsettled || !call.holder.core.state.lock().undone.covers(steps)
                {
                    call.roll_back_records(steps, &mut |_, _, _| {});
                }
            }
        });
    }

    /// Carries out an operation for all records on this node. If they have just the locks of the
    /// summary, all in force, it adds their `shards`, and returns the tick until which they are
    /// safe.
    pub(in crate::node) fn by_summary(
        self,
        op: &RequestOp,
        summary: &LockSummary,
        shards: &mut RecordShards,
    ) -> Option<Tick> {
        if let Some((shard, until)) = self.use_at_rest(op, |_, lock| is_summed_up(lock, summary)) {
            shards.push(shard);
            return Some(until);
        }
        let found = &mut Comparison {
            summary,
            digest: Digest::default(),
            shards,
        };
        self.evaluate(|call| match op {
            RequestOp::Abort => call.abort_all(found).then_some(Tick::ZERO),
            RequestOp::Commit | RequestOp::UnawaitedCommit => {
                call.commit_all(found).then_some(Tick::ZERO)
            }
            _ => {
                let ttl = call.begin_confirmation(op).ok()?;
                call.confirm_all(ttl, found)
            }
        })
    }

    /// Carries out an operation for these pieces of the holder's locks, and judges each.
    pub(in crate::node) fn by_name(
        self,
        request: &LinkRequest<'_>,
        pieces: &[ShardPiece<'_>],
    ) -> Vec<LockFinding> {
        let op = request.op;
        if let [piece] = pieces
            && let Some((_, until)) = self.use_at_rest(op, |shard, lock| {
                Arc::ptr_eq(shard, &piece.shard)
                    && lock.id() == piece.lock()
                    && !lacks_step(lock, piece.item)
            })
        {
            let is_held = matches!(op, RequestOp::Confirm(_));
            return vec![Ok(is_held.then_some((piece.item.token, until)))];
        }
        let mut shards: RecordShards = pieces.iter().map(|own| Arc::clone(&own.shard)).collect();
        shards.order_by(|one, other| one.span.start().cmp(other.span.start()));
        shards.dedup_by_key(|shard| Arc::as_ptr(shard));
        self.evaluate(|call| match op {
            RequestOp::Commit | RequestOp::UnawaitedCommit => call.commit_named(&shards, pieces),
            RequestOp::Rollback(steps) => call.roll_back_named(steps, &shards, pieces),
            RequestOp::Abort => {
                call.abort_records(None, &shards);
                pieces.iter().map(|piece| call.check_ended(piece)).collect()
            }
            _ => call.confirm_named(request, pieces),
        })
    }

    pub(super) fn core(self) -> Option<Arc<TransactionCore>> {
        Some(Arc::clone(
            &self.holders.stripe(self.id).active.get(&self.id)?.core,
        ))
    }

    /// Lets waiters find the transaction by its locks, if the node knows it.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "a call has a lifetime"
    )]
    pub(in crate::node) fn publish(self) -> Option<Arc<TransactionCore>> {
        self.holders
            .call_if_known(self.engine, self.id, |call| call.publish());
        self.core()
    }

    /// The key under which a request for that key has got its token. A range gets a later one, if
    /// the transaction has other bounds under its own.
    pub(in crate::node) fn key_of(self, asked: Key, token: Token) -> Key {
        if asked.space_of_lock().is_some()
            && let Some(core) = self.core()
        {
            let mut key = asked;
            while let Some(held) = core.token_of(key) {
                if held == token {
                    return key;
                }
                key = key.next_range();
            }
        }
        asked
    }
}

/// Calls by summary.
impl HolderCall<'_> {
    /// Adds the locks of a record to the digest.
    #[inline]
    fn compare(&self, shard: &Arc<RecordShard>, record: &HolderRecord, found: &mut Comparison<'_>) {
        let before = found.digest;
        for lock in record.locks() {
            if lock.rare.is_none()
                && let [(step, _)] = lock.steps[..]
            {
                if step <= found.summary.last_step {
                    found.digest.add(lock.id(), step);
                }
            } else {
                self.compare_steps(shard, lock, found);
            }
        }
        if found.digest != before {
            found.shards.push(Arc::clone(shard));
        }
    }

    /// Adds a range, or a lock that has answered several requests.
    #[inline(never)]
    fn compare_steps(&self, shard: &RecordShard, lock: &RecordLock, found: &mut Comparison<'_>) {
        let known = lock
            .steps
            .partition_point(|step| step.0 <= found.summary.last_step);
        if known == 0 || !self.compare_borders(shard, lock, &mut found.digest) {
            return;
        }
        for &(step, _) in &lock.steps[..known] {
            // A lock keeps some steps that were rolled back, beside one that stands.
            if lock.steps.len() == 1 || !self.holder.core.state.lock().undone.contains(step) {
                found.digest.add(lock.id(), step);
            }
        }
    }

    /// Adds the borders at which the shard cuts a range. Returns whether the lock's steps count in
    /// this shard. No summary has a range with a piece on another node.
    fn compare_borders(&self, shard: &RecordShard, lock: &RecordLock, digest: &mut Digest) -> bool {
        let Some(extent) = lock.extent().filter(|extent| is_divided(shard, extent)) else {
            return true;
        };
        let missing = self.engine.spaces().missing_pieces(lock.id());
        if missing.is_none_or(|missing| !missing.is_empty()) {
            return false;
        }
        if !shard.span.end().is_empty() && extent.has(shard.span.end()) {
            digest.add_border(lock.id(), shard.span.end(), true);
        }
        let begins_here = shard.span.has(extent.start());
        if !begins_here {
            digest.add_border(lock.id(), shard.span.start(), false);
        }
        begins_here
    }

    /// Begins a check, a heartbeat or a `prepare`. Returns the TTL that its locks get.
    fn begin_confirmation(&mut self, op: &RequestOp) -> Result<Option<Duration>, TransactionError> {
        self.check_not_aborted()?;
        if let RequestOp::Confirm(ttl) = op {
            return Ok(*ttl);
        }
        self.set_prepared()?;
        Ok(Some(self.holder.core.ttl))
    }

    fn confirm_all(&mut self, ttl: Option<Duration>, found: &mut Comparison<'_>) -> Option<Tick> {
        let mut first = Some(Tick::ENDLESS);
        self.each_record(|call, shard, book| {
            if book.is_serving() {
                if call.holder.kind == HolderKind::Lease
                    && book.records[&call.id]
                        .locks()
                        .iter()
                        .any(|lock| call.checker().was_entered(lock))
                {
                    first = None;
                    return;
                }
                call.is_durable = shard.journal.is_some();
                // `None` is less than any tick, so one record that fails makes the summary fail.
                // The coordinator then asks by name, and learns which lock it is.
                first = first.min(call.confirm_record(shard, book, ttl).ok());
                call.compare(shard, &book.records[&call.id], found);
            } else if let Some(ttl) = ttl {
                call.renew_copies(book, ttl);
            }
        });
        first.filter(|_| found.is_equal() && self.moved.is_empty())
    }

    /// It releases nothing if the records differ: their steps have to be checked by name.
    fn commit_all(&mut self, found: &mut Comparison<'_>) -> bool {
        if self.check_not_aborted().is_err() || self.set_prepared().is_err() {
            return false;
        }
        let mut validation = Validation::default();
        let mut drafts = EndDrafts::new();
        let mut is_whole = true;
        self.each_record(|call, shard, book| {
            call.refuse_waiting(book, &|_| true);
            is_whole &= book.is_serving();
            if book.is_serving() {
                let record = &book.records[&call.id];
                call.compare(shard, record, found);
                call.validate_for_commit(shard, record, &mut validation, &mut drafts);
            }
        });
        if !found.is_equal() || validation.error.is_some() {
            return false;
        }
        self.end_committed(&mut drafts, &validation.locks, is_whole);
        self.moved.is_empty()
    }

    fn abort_all(&mut self, found: &mut Comparison<'_>) -> bool {
        self.each_record(|call, shard, book| {
            if book.is_serving() {
                call.compare(shard, &book.records[&call.id], found);
            }
        });
        self.abort_records(None, &[]);
        found.is_equal() && found.shards.iter().all(|shard| shard.has_ended(self.id))
    }
}

/// Calls by name.
impl HolderCall<'_> {
    fn confirm_named(
        &mut self,
        request: &LinkRequest<'_>,
        pieces: &[ShardPiece<'_>],
    ) -> Vec<LockFinding> {
        let op = request.op;
        let ttl = self.begin_confirmation(op);
        let renewed = match ttl {
            Ok(Some(ttl)) => self.renew_records(pieces, ttl),
            _ => foldhash::HashSet::default(),
        };
        let mut findings = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let is_renewed = renewed.contains(&Arc::as_ptr(&piece.shard));
            let ttl = ttl.map(|ttl| ttl.filter(|_| !is_renewed));
            self.is_durable = piece.shard.journal.is_some();
            let mut book = piece.shard.lock();
            let mut finding = ttl.and_then(|ttl| self.confirm_piece(piece, &book, ttl));
            // A hand-over may have upgraded the lock.
            if finding.is_err() && !book.waiting.is_empty() {
                book.catch_up(self.id);
                finding = ttl.and_then(|ttl| self.confirm_piece(piece, &book, ttl));
            }
            if matches!(op, RequestOp::Prepare) {
                book.note_changed(self.id);
            }
            drop(book);
            findings.push(finding.map_err(|error| self.explain(error)));
        }
        findings
    }

    /// Renews whole records, so that a journal gets one heartbeat for each and not each lock.
    /// Returns their shards. It leaves out a record of which the pieces are a small part.
    fn renew_records(
        &mut self,
        pieces: &[ShardPiece<'_>],
        ttl: Duration,
    ) -> foldhash::HashSet<*const RecordShard> {
        let mut counts = foldhash::HashMap::<_, usize>::default();
        for piece in pieces {
            *counts.entry(Arc::as_ptr(&piece.shard)).or_default() += 1;
        }
        let mut renewed = foldhash::HashSet::default();
        for ShardPiece { shard, .. } in pieces {
            let Some(count) = counts.remove(&Arc::as_ptr(shard)) else {
                continue;
            };
            let mut book = shard.lock();
            let is_small =
                |record: &HolderRecord| record.locks().len() <= RENEWALS_PER_NAME * count;
            if book.is_serving()
                && book.record(self.id).is_some_and(is_small)
                && self.confirm_record(shard, &mut book, Some(ttl)).is_ok()
            {
                renewed.insert(Arc::as_ptr(shard));
            }
        }
        renewed
    }

    fn confirm_piece(
        &self,
        piece: &ShardPiece<'_>,
        book: &ShardBook,
        ttl: Option<Duration>,
    ) -> LockFinding {
        let lock = book
            .record(self.id)
            .and_then(|record| record.find(piece.lock()));
        if !book.is_serving() {
            if let (Some(lock), Some(ttl)) = (lock, ttl) {
                self.renew_copy(lock, ttl);
            }
            return Err(piece.unsettled());
        }
        match lock {
            Some(lock) if !lacks_step(lock, piece.item) => {
                Ok(Some((lock.token, self.checker().confirm_lock(lock, ttl)?)))
            }
            _ => Err(self.missing(piece.lock())),
        }
    }

    fn check_ended(&self, piece: &ShardPiece<'_>) -> LockFinding {
        if piece.shard.has_ended(self.id) {
            Ok(None)
        } else {
            Err(piece.unsettled())
        }
    }

    /// Commits the records in these shards. Their ends then judge the pieces, as for a retry.
    fn commit_named(
        &mut self,
        shards: &[Arc<RecordShard>],
        pieces: &[ShardPiece<'_>],
    ) -> Vec<LockFinding> {
        // First, since an end has no steps.
        let mut findings: Vec<_> = pieces.iter().map(|piece| self.check_step(piece)).collect();
        let committed = self.commit_in(shards);
        if let Err(TransactionError::Aborted { .. }) = committed {
            // Locks may have arrived since the wound.
            self.abort_records(None, shards);
        }
        let named = &pieces
            .iter()
            .map(|piece| fingerprint(piece.lock()))
            .collect();
        let mut of_node = None;
        let mut by_shard = foldhash::HashMap::default();
        for (piece, finding) in pieces.iter().zip(&mut findings) {
            // Of a range, a commit in one shard says nothing about the pieces in another.
            let commits = match piece.item.target.key.space_of_lock() {
                Some(_) => by_shard
                    .entry(Arc::as_ptr(&piece.shard))
                    .or_insert_with(|| self.commits(Some(&piece.shard), named)),
                None => of_node.get_or_insert_with(|| self.commits(None, named)),
            };
            let released = match (self.check_released(piece, commits), committed) {
                (Err(_), Err(error)) => Err(error),
                (released, _) => released,
            };
            // Last: a shard that has left has taken its ends along.
            *finding = self.check_ended(piece).and(*finding).and(released);
        }
        findings
    }

    fn check_step(&self, piece: &ShardPiece<'_>) -> LockFinding {
        let mut book = piece.shard.lock();
        book.catch_up(self.id);
        match book
            .record(self.id)
            .and_then(|record| record.find(piece.lock()))
        {
            Some(lock) if lacks_step(lock, piece.item) => Err(self.missing(piece.lock())),
            _ => Ok(None),
        }
    }

    fn commit_in(&mut self, shards: &[Arc<RecordShard>]) -> Result<(), TransactionError> {
        self.check_not_aborted()?;
        self.set_prepared()?;
        if self.holder.has_ranges
            || self
                .ends
                .iter()
                .any(|end| matches!(end.ending, TransactionEnding::CommittedInPart(_)))
        {
            self.find_remainders();
        }
        let mut validation = Validation::default();
        let mut drafts = EndDrafts::new();
        for shard in shards {
            let mut book = shard.lock();
            if book.is_serving() {
                // Without a lock too, so that the end refuses a late request.
                self.record_in(shard, &mut book);
                book.catch_up(self.id);
                self.refuse_waiting(&mut book, &|_| true);
                self.validate_for_commit(
                    shard,
                    &book.records[&self.id],
                    &mut validation,
                    &mut drafts,
                );
            }
        }
        if validation.error == Some(TransactionError::AuthorityLost) {
            return Err(TransactionError::AuthorityLost);
        }
        self.end_committed(&mut drafts, &validation.locks, false);
        Ok(())
    }

    /// Reads the holder's ends in one shard, or in all. The former takes time in the number of all
    /// ends of the shard.
    fn commits(
        &self,
        shard: Option<&RecordShard>,
        named: &foldhash::HashSet<u64>,
    ) -> CommitEvidence {
        let book = shard.map(RecordShard::lock);
        let in_shard = book
            .iter()
            .flat_map(|book| book.ends.iter())
            .map(|(_, end)| end);
        let in_all = self
            .ends
            .iter()
            .filter(|end| shard.is_none() && !end.is_shardless);
        let mut commits = CommitEvidence::default();
        for end in in_shard.chain(in_all).filter(|end| end.id == self.id) {
            for &lock in end.released.iter().filter(|lock| named.contains(lock)) {
                commits.released.add(lock, end.rest_of(lock));
            }
            commits.lost = commits.lost.into_iter().chain(end.lost()).min();
        }
        commits
    }

    /// Fails unless a commit has released the piece while it was in force.
    fn check_released(&self, piece: &ShardPiece<'_>, commits: &CommitEvidence) -> LockFinding {
        if piece.item.token == Token::NONE {
            return Ok(None);
        }
        let lock = piece.lock();
        let rest = commits.released.rest_of(fingerprint(lock));
        let span = piece.item.target.place.to_span().within(&piece.shard.span);
        // An end names only its first loss, and then leaves out the ranges with a rest.
        let may_be_left_out = commits.lost.is_some() && lock.0.space_of_lock().is_some();
        if rest.map_or(!may_be_left_out, |rest| {
            self.has_lost_piece(lock, rest, span.as_ref())
        }) {
            return Err(self.missing(lock));
        }
        commits
            .lost
            .map_or(Ok(None), |(key, token)| Err(lost(key, token)))
    }

    /// Makes a lock a permit again, whose upgrade is rolled back before its caller has got it.
    fn return_permit(&self, piece: &ShardPiece<'_>) {
        let key = piece.item.target.key;
        let mut book = piece.shard.lock();
        let record = book.record(self.id).filter(|_| book.is_serving());
        let Some(lock) = record.and_then(|record| record.get(key)) else {
            return;
        };
        let mode = lock.standing_mode(&self.holder.core.state.lock().undone);
        if let Some(mode @ Mode::Permit { .. }) = mode {
            // The next call finds out if the lock is lost.
            let _ = self.engine.transactions().weaken(key, lock.token, mode);
            self.holder.core.state.lock().has_permit = true;
            book.note(self.id, key);
        }
    }

    fn roll_back_named(
        &mut self,
        steps: &Range<u64>,
        shards: &[Arc<RecordShard>],
        pieces: &[ShardPiece<'_>],
    ) -> Vec<LockFinding> {
        self.record_in_all(shards);
        self.roll_back_records(steps, &mut |_, _, _| {});
        for piece in pieces.iter().filter(|own| own.item.token == Token::NONE) {
            self.return_permit(piece);
        }
        let mut unsettled = foldhash::HashSet::default();
        for shard in shards {
            let mut book = shard.lock();
            // A range stays as it is while one of its pieces is exported.
            let mut kept = self.moved.iter();
            if !book.is_serving() || kept.any(|position| shard.span.has(position)) {
                unsettled.insert(Arc::as_ptr(shard));
            }
            book.note_changed(self.id);
        }
        // The holder's end has overtaken the call, and was for other shards.
        let mut running = Ok(());
        if self.is_aborted_by_coordinator() {
            self.abort_records(None, &[]);
        } else if self.has_committed() {
            let is_idle = |shard: &&Arc<RecordShard>| {
                shard
                    .lock()
                    .record(self.id)
                    .is_some_and(HolderRecord::is_idle)
            };
            let idle: RecordShards = shards.iter().filter(is_idle).cloned().collect();
            running = self.commit_in(&idle);
        } else {
            running = self.check_not_aborted();
        }
        let judge = |piece: &ShardPiece<'_>| {
            if unsettled.contains(&Arc::as_ptr(&piece.shard)) {
                return Err(piece.unsettled());
            }
            running.map(|()| None)
        };
        pieces.iter().map(judge).collect()
    }
}

/// Whether the summary has just that lock.
fn is_summed_up(lock: &RecordLock, summary: &LockSummary) -> bool {
    let mut digest = Digest::default();
    for &(step, _) in lock.steps.iter().filter(|own| own.0 <= summary.last_step) {
        digest.add(lock.id(), step);
    }
    digest == summary.digest && digest != Digest::default()
}

/// Whether the holder counts on a step that the lock has not answered.
///
/// In format 1, a request may get the token of an earlier step whose rollback is still on its way.
/// If a failover loses that request, the token is in force, and yet the rollback ends or weakens
/// its lock (I1).
fn lacks_step(lock: &RecordLock, item: &RequestItem) -> bool {
    item.needs_step
        && lock
            .steps
            .binary_search_by_key(&item.step, |own| own.0)
            .is_err()
}
