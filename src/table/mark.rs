//! Rule `queue-mark`: the mark of a queue.
//!
//! A key that has waiters, or leases that the table can't hold, has a *queue* beside the table
//! (`src/queue`). As long as it has one, a *mark* is in its bucket: a cell with the tag `MARK`. A
//! grant that finds the mark is refused. So no thread gets the key between the end of a lease and
//! the first waiter, or beside leases that the queue holds.
//!
//! A key has at most one mark. The thread that holds the lock of the queue puts it and takes it
//! away. In a resize it moves with the leases of its bucket (`FROZEN_MARK`).
//!
//! - Without a mark, any request that is compatible with the key's leases in the table is granted,
//!   by one CAS on the bucket.
//! - With a mark, only a thread that holds the queue's lock grants, and only a request that the
//!   queue and the leases in the table admit. The thread that ends a lease in the table finds the
//!   mark and notifies the queue.
//!
//! The fast paths pay nothing for this. The CAS that puts the mark raises the bucket's version, so
//! a release by the word of the grant fails from then on. And a bucket with a mark is not empty,
//! and a lease in front of its key's mark has no hint.
//!
//! So while a thread holds the queue's lock, no other thread grants the key, and the table and the
//! queue together have all of its leases.
//!
//! # An end against a mark
//!
//! A thread that ends a lease changes the state or the bucket by CAS, *then* looks for a mark in
//! the bucket. (Not if its CAS has emptied the bucket, or has replaced a word with a hint, or only
//! one lease was beside its own: rule `hints`.) A thread that puts a mark changes the bucket by
//! CAS, *then* loads the state of the lease. Both sides are sequentially consistent. If the end
//! comes first, the marking thread sees that the lease is over (a kill), or its CAS fails (a
//! release that unlinks). If the mark comes first, the other thread sees it, and notifies the
//! queue. A downgrade counts as an end here. If several leases share the key, any of them may have
//! ended, so the marking thread makes the queue check all of them.
//!
//! # Leases of the queue
//!
//! A lease that the queue holds has no cell, but a token of the same counter: [`Table::issue`]
//! raises the bucket's version without a grant.

use scopeguard::{ScopeGuard, guard};

use super::array::Bucket;
use super::ask::GrantAsk;
use super::bucket::ChainHead;
use super::cell::{CellState, DEAD, EXCLUSIVE, KILLED_EXPIRED, MARK};
use super::grant::{DEAD_ALLOWED, GrantRefusal};
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, Due, GateChecks, Given, LeaseEnd, Table, WALK_CHECK};
use crate::Key;
use crate::types::{Loss, Token};

/// The result of a request for a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marked {
    /// The mark is set, and the lease was still held afterwards.
    Yes,
    /// The mark is set, but the lease may be over: the queue may have to act.
    Ended,
    /// The key has no live lease, and no mark was set.
    Free,
    /// No cell, or no version, is available for the mark.
    Full,
}

/// A mark, the state it was found in, and the word of its bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoundMark<L: Layout> {
    pub(super) at: u32,
    pub(super) state: CellState<L>,
    pub(super) word: BucketWord<L>,
}

/// Why [`Table::issue_unopposed`] has no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unissued {
    /// The bucket has changed meanwhile.
    Raced,
    /// A slower path has to decide.
    NotSimple,
}

/// The answer of [`Table::peek`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seems {
    Free,
    Held,
    Queued,
    Unknown,
}

impl<L: Layout> Table<L> {
    /// Puts the mark if the key has a live lease. The caller holds the queue's lock, and the key
    /// has no mark.
    pub(crate) fn put_mark(&self, local: &mut TableLocal, key: Key, hash: u64) -> Marked {
        let Some(new) = self.take_cell(local) else {
            return Marked::Full;
        };
        loop {
            let found = match self.find(local, key, hash) {
                Ok(found) if found.contents.deadline <= local.tick => {
                    // Races with a late renewal, and with the wheel. The next round finds the lease
                    // live or gone.
                    self.kill(local, hash, found.cell, found.state, KILLED_EXPIRED);
                    continue;
                }
                Ok(found) => found,
                Err(_) => {
                    self.return_unused(local, new);
                    return Marked::Free;
                }
            };
            // The exact word that the lease was found under. If a release has unlinked the lease
            // since, the word differs and the CAS below fails.
            let word = found.word;
            let version = match self.version_without_token(local, word) {
                Ok(Some(version)) => version,
                Ok(None) => continue,
                Err(_) => {
                    self.return_unused(local, new);
                    return Marked::Full;
                }
            };
            // The lease may be killed before the CAS, and its key leave the index. Its label stays
            // while it is linked.
            if !self.copy_label(key, found.cell, new) {
                self.return_unused(local, new);
                return Marked::Full;
            }
            self.note_key(local, key, local.array.base + version);
            self.cell(new).prepare_mark::<L>(key, version, word.head());
            let bucket = local.array.bucket(hash);
            // Publishes: the key has a queue. Races with a release that unlinks the lease, and with
            // grants. If one of them comes first, this fails, and the lease is looked up again. If
            // this comes first, theirs fails: the release then finds the mark, and a grant of the
            // key is refused.
            if bucket.change(word, BucketWord::<L>::new(version, ChainHead::plain(new))) {
                // The mark is set. But the lease may have been killed before it, by a thread that
                // has found no mark. Partner: `note_end`; see the head of this file.
                let state = self.cell(found.cell).state_in_order::<L>();
                let same = state.is_lease() && state.life() == found.state.life();
                let is_held = same && state.kind() == EXCLUSIVE;
                if self.is_crowded(bucket, new) {
                    // Rule `rebuild`. Dead marks can pile up here: no grant skips them.
                    self.rebuild_bucket(local, hash);
                }
                return if is_held { Marked::Yes } else { Marked::Ended };
            }
        }
    }

    /// Puts the mark of a key that has no lease, for a waiter that waits for something other than
    /// the end of one. The caller holds the queue's lock, and the key has no mark.
    ///
    /// One CAS on the bucket, as by [`issue`](Self::issue), but no token. `Ended` if the mark is
    /// set: the queue has to act. `Yes` if the key has a lease after all; then there is no mark.
    pub(crate) fn put_lone_mark(&self, local: &mut TableLocal, ask: &GrantAsk) -> Marked {
        let Some(new) = self.take_cell(local) else {
            return Marked::Full;
        };
        loop {
            let Ok((word, opening)) = self.find_opening(local, ask) else {
                self.return_unused(local, new);
                return Marked::Yes;
            };
            let version = match self.version_without_token(local, word) {
                Ok(Some(version)) => version,
                Ok(None) => continue,
                Err(_) => {
                    self.return_unused(local, new);
                    return Marked::Full;
                }
            };
            if !self.label(local, new, ask.key, Given::Pinned) {
                self.return_unused(local, new);
                return Marked::Full;
            }
            self.note_key(local, ask.key, local.array.base + version);
            self.cell(new)
                .prepare_mark::<L>(ask.key, version, opening.keep);
            let bucket = local.array.bucket(ask.hash);
            // Publishes the mark, and unlinks the dead cells before it. If a grant of the key comes
            // first, this fails, and the next round finds the lease. If this comes first, the grant
            // fails, and finds the mark.
            if bucket.change(word, BucketWord::<L>::new(version, ChainHead::plain(new))) {
                self.clean_up(local, ask.hash, word, &opening);
                return Marked::Ended;
            }
        }
    }

    /// Whether a chain from `first` on has too many dead cells (rule `rebuild`).
    fn is_crowded(&self, bucket: Bucket<'_>, first: u32) -> bool {
        let word = bucket.load::<L>();
        let mut kept = 0;
        let mut dead = 0;
        let mut steps = 0;
        let mut at = first;
        while at != 0 {
            if self.cell(at).state::<L>().is_kept() {
                kept += 1;
            } else {
                dead += 1;
            }
            at = self.cell(at).next();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                break;
            }
        }
        dead > kept + DEAD_ALLOWED
    }

    /// Takes the mark away, if there is one. The caller holds the queue's lock.
    pub(crate) fn take_mark(&self, local: &mut TableLocal, key: Key, hash: u64) {
        while let Some(FoundMark { at, state, word }) = self.find_mark(local, key, hash) {
            let cell = self.cell(at);
            // Publishes: the key has no queue. The queue's lock excludes all rivals but a freeze.
            // If that comes first, this fails, and the next round finds the copy of the mark. If
            // this comes first, the mark is not copied. Only the exact state will do, since the
            // cell may be another key's mark by now.
            if state.tag() != MARK || !cell.change(state, state.with_tag(DEAD)) {
                continue;
            }
            let bucket = local.array.bucket(hash);
            let next = cell.behind();
            // Publishes: the dead mark is unlinked, if it is in front; the winner frees it. Races
            // with all other changes of the bucket. There is no retry: a grant or a copy that came
            // first may have freed the cell already. If not, it is left to the end of the lease
            // before it.
            if word.cell() == at
                && let Some(keep) = self.first_kept(bucket, word, next)
                && bucket.change(word, word.with_head(keep))
            {
                self.give_cell(local, at);
                if next != keep {
                    self.free_skipped(local, next.cell(), keep.cell());
                }
            } else {
                // Rule `hints`. A loss is tolerated: the dead cell then stays until a grant or a
                // copy drops it.
                Self::drop_clear(bucket, bucket.load());
            }
            return;
        }
    }

    /// Whether the key has a mark.
    pub(crate) fn has_mark(&self, local: &mut TableLocal, key: Key, hash: u64) -> bool {
        self.find_mark(local, key, hash).is_some()
    }

    /// Whether [`note_end`](Self::note_end) has to be called also for a key without a mark.
    #[inline]
    pub(super) fn notes_all_ends(&self, local: &TableLocal) -> bool {
        local.observed || self.has_journals()
    }

    /// A record notes only the release of its own lease.
    #[cold]
    #[inline(never)]
    fn note_end_for_journal(&self, local: &mut TableLocal, key: Key, loss: Loss) {
        if loss == Loss::Released {
            self.note_change(local, key);
        } else {
            self.note_side_effect(local, key);
        }
    }

    /// Called after a lease of the key has ended. If the key has a mark, or the manager has
    /// observers, the end goes on the thread's list, and the queue is notified when the operation
    /// is over.
    pub(super) fn note_end(&self, local: &mut TableLocal, note: LeaseEnd) {
        if self.has_journals() {
            self.note_end_for_journal(local, note.key, note.loss);
        }
        if local.observed || self.find_mark(local, note.key, note.hash).is_some() {
            local.lease_ends.push(note);
        }
    }

    /// Called after a lease of the key has been given a weaker mode. If the key has a mark, its
    /// queue is notified when the operation is over.
    pub(super) fn note_weaker(&self, local: &mut TableLocal, key: Key, hash: u64) {
        if self.find_mark(local, key, hash).is_some() {
            local.add_due(Due::KeyQueue { key, hash });
        }
    }

    /// What the key's bucket and its first cell say about it. It is only a hint.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn peek(&self, local: &TableLocal, key: Key, hash: u64) -> Seems {
        match self.mark_in_front(local, key, hash) {
            Some(_) => Seems::Queued,
            None => self.peek_unmarked(local, key, hash),
        }
    }

    #[inline(never)]
    fn peek_unmarked(&self, local: &TableLocal, key: Key, hash: u64) -> Seems {
        let word = local.array.bucket(hash).load::<L>();
        if !word.is_normal() {
            return Seems::Unknown;
        }
        if word.cell() == 0 || word.head().rules_out(hash) {
            return Seems::Free;
        }
        let cell = self.cell(word.cell());
        if cell.state::<L>().is_lease() && cell.key() == key {
            Seems::Held
        } else {
            Seems::Unknown
        }
    }

    /// The word of the key's bucket and the cell behind the first, if the first is the key's mark.
    /// The answer is only a hint, unless a CAS on that word succeeds.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn mark_in_front(
        &self,
        local: &TableLocal,
        key: Key,
        hash: u64,
    ) -> Option<(BucketWord<L>, u32)> {
        let word = local.array.bucket(hash).load::<L>();
        if !word.is_normal() || word.cell() == 0 {
            return None;
        }
        let cell = self.cell(word.cell());
        (cell.state::<L>().tag() == MARK && cell.key() == key).then(|| (word, cell.next()))
    }

    /// The word of the key's bucket, if the chain is the key's mark and a few dead cells.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn only_mark(
        &self,
        local: &TableLocal,
        key: Key,
        hash: u64,
    ) -> Option<BucketWord<L>> {
        // The lease that the first waiter has found is usually one of these.
        let (word, mut at) = self.mark_in_front(local, key, hash)?;
        for _ in 0..=DEAD_ALLOWED {
            if at == 0 || self.cell(at).state::<L>().tag() != DEAD {
                break;
            }
            at = self.cell(at).next();
        }
        (at == 0).then_some(word)
    }

    /// [`issue`](Self::issue) without a walk past leases, for a key that has a mark. `None` if a
    /// slower path has to decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn issue_fast(&self, local: &mut TableLocal, ask: &GrantAsk) -> Option<Token> {
        let word = self.only_mark(local, ask.key, ask.hash)?;
        let version = self.version_with_token(local, word, ask).ok()??;
        let token = self.token(local, version, ask).ok()?;
        let raised = BucketWord::<L>::new(version, word.head());
        // Publishes the token, as in `issue`.
        let bucket = local.array.bucket(ask.hash);
        bucket.change(word, raised).then_some(token)
    }

    /// One try at a token for the key's queue or a lane, which knows that no lease conflicts. The
    /// table has no limit on leases.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn issue_unopposed(
        &self,
        local: &TableLocal,
        ask: &GrantAsk,
        checks: GateChecks<'_>,
    ) -> Result<Token, Unissued> {
        let array = &*local.array;
        let bucket = array.bucket(ask.hash);
        let word = bucket.load::<L>();
        if !word.is_normal() {
            return Err(Unissued::NotSimple);
        }
        let version = word.version() + 1;
        // Rule `gates`: after the load of the bucket.
        let token = self.admit(local, ask, checks, version, array.base + version);
        let token = token.ok_or(Unissued::NotSimple)?;
        // Publishes the token, as in `issue`. It races with the other lanes, and with a sweep that
        // has closed the gate.
        let raised = bucket.change(word, BucketWord::<L>::new(version, word.head()));
        raised.then_some(token).ok_or(Unissued::Raced)
    }

    /// A token for a lease that the queue holds, greater than every one before. With `mark`, the
    /// same CAS puts the mark. The caller holds the queue's lock, and knows whether the mark is
    /// set.
    ///
    /// One CAS on the bucket, like a grant. Refused if the table has a conflicting live lease.
    pub(crate) fn issue(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        mark: bool,
    ) -> Result<Token, GrantRefusal> {
        debug_assert!(ask.admitted, "only a queue holds leases of its own");
        let new = if mark {
            self.take_cell(local).ok_or(GrantRefusal::NoCell)?
        } else {
            0
        };
        let mut cleanup = guard(&mut *local, |local| self.return_unused(local, new));
        loop {
            let local = &mut **cleanup;
            let (word, opening) = self.find_opening(local, ask)?;
            let Some(version) = self.version_with_token(local, word, ask)? else {
                continue;
            };
            let top = if new == 0 {
                opening.keep
            } else {
                self.cell(new)
                    .prepare_mark::<L>(ask.key, version, opening.keep);
                ChainHead::plain(new)
            };
            let token = self.token(local, version, ask)?;
            if new != 0 && !self.label(local, new, ask.key, Given::Pinned) {
                return Err(self.unlabelled(ask.key));
            }
            let bucket = local.array.bucket(ask.hash);
            // Publishes the version, and so the token: no later grant of the key gets it or a lower
            // one. If any other change of the bucket comes first, this fails, and the chain is
            // walked again: there may be a lease of the key by now. A grant that loses to this
            // takes a higher token, or finds the key's mark.
            if bucket.change(word, BucketWord::<L>::new(version, top)) {
                self.clean_up(ScopeGuard::into_inner(cleanup), ask.hash, word, &opening);
                return Ok(token);
            }
        }
    }

    /// The error for a lease that neither the table nor a queue holds.
    pub(crate) fn over(&self, local: &mut TableLocal, name: &super::GrantId) -> super::LeaseMiss {
        match self.find_where(local, name.key, name.hash, |_| false) {
            Ok(_) => super::LeaseMiss::Expired,
            Err(gone) => gone.over(name.token),
        }
    }

    /// The key's mark, if its bucket has one.
    fn find_mark(&self, local: &mut TableLocal, key: Key, hash: u64) -> Option<FoundMark<L>> {
        self.find_for_queue(local, key, hash, CellState::is_mark)
    }

    /// The key's mark, or a session's lease of the key, whichever is `meant`. The bucket's word is
    /// the same before and after the walk.
    pub(super) fn find_for_queue(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        meant: impl Fn(CellState<L>) -> bool,
    ) -> Option<FoundMark<L>> {
        'again: loop {
            let bucket = local.array.bucket(hash);
            let word = bucket.load_in_order::<L>();
            if !word.is_normal() {
                self.help_bucket(local, hash);
                continue;
            }
            let mut at = word.cell();
            let mut steps = 0;
            while at != 0 {
                let cell = self.cell(at);
                let state = cell.state::<L>();
                if meant(state) && cell.key() == key {
                    // Rule `by-key`: the cell may have been recycled while it was read.
                    if bucket.load_in_order::<L>() != word {
                        continue 'again;
                    }
                    return Some(FoundMark { at, state, word });
                }
                at = cell.next();
                steps += 1;
                // Rule `bounded-walks`.
                if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                    continue 'again;
                }
            }
            if bucket.load_in_order::<L>() == word {
                return None;
            }
        }
    }
}
