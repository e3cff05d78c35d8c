//! Rules `handle-release` and `word-release`: a release.
//!
//! There are three paths, tried in this order:
//!
//! 1. [`release_fast`](Table::release_fast): nothing has changed in the bucket since the grant, and
//!    the key has no mark. One CAS on the bucket, which is not even loaded before.
//! 2. [`release_in_place`](Table::release_in_place): the bucket has changed, but the cell is as its
//!    handle saw it.
//! 3. [`release`](Table::release): everything else.
//!
//! A caller that has the token but no handle begins with
//! [`release_by_key_fast`](Table::release_by_key_fast), then takes
//! [`release_by_key`](Table::release_by_key).

use scopeguard::{ScopeGuard, guard};

use super::cell::{
    Cell, CellAt, CellContents, CellState, DEAD, KILLED_EXPIRED, KILLED_RELEASED, KILLED_TAKEN,
};
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, ChainHead, GrantId, Handle, LeaseEnd, Table};
use crate::sync::failpoint::failpoint;
use crate::types::{Loss, Tick, Token};

/// Why a release did not end the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseMiss {
    /// It was over.
    Expired,
    /// No such token was ever granted for the key.
    NeverGranted,
    /// It is not in the table, but the key has a queue: ask there.
    Queued,
}

impl<L: Layout> Table<L> {
    /// Releases a lease that is the first of its bucket, by the word of its grant (rule
    /// `word-release`). False if the case is not that simple; then nothing has happened. The caller
    /// has seen that the deadline is not over.
    ///
    /// The bucket is not read before it is changed. The word that the grant published follows from
    /// the token and the handle, and the CAS replaces that exact word only. If the CAS succeeds,
    /// the lease was still held:
    ///
    /// - In the array of the grant, no bucket word ever repeats.
    /// - In a newer array, the versions of the bucket began above that of this token.
    /// - In an older array, the bucket was frozen before the grant, and is never `NORMAL` again.
    ///
    /// So the CAS does the work of a comparison of key, token and life. The state is still read
    /// first: a lease that another thread is ending already is left to [`release`](Self::release).
    ///
    /// The head of a handle always has a hint. So if the CAS succeeds, no mark of the key is behind
    /// the cell (rule `hints`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_fast(
        &self,
        local: &mut TableLocal,
        handle: Handle,
        token: Token,
    ) -> bool {
        let cell = self.cell(handle.cell());
        Self::release_by_grant_word(local, handle, token, cell)
    }

    /// Releases by key and token, if the lease is the first of its bucket and its deadline
    /// `is_live`. May leave deferred work.
    ///
    /// This is a kill (rule `kill`), not rule `word-release`. The lease's guard may still exist,
    /// and renews by the state alone: the state has to change before the key is free.
    #[inline]
    pub(crate) fn release_by_key_fast(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        is_live: impl Fn(Tick) -> bool,
    ) -> bool {
        let Some(candidate) = self.find_fast(&local.array, name.key, name.hash, 1) else {
            return false;
        };
        let found = CellAt {
            at: candidate.word.cell(),
            cell: candidate.cell,
        };
        let state = candidate.state;
        let lease = candidate.cell.contents(state);
        // Publishes the end. If a renewal, a freeze or another end comes first, this fails, and
        // `release_by_key` decides.
        lease.token == name.token
            && candidate.is_current()
            && is_live(lease.deadline)
            && self.kill_seen_slow(local, name.hash, found, state, &lease, KILLED_RELEASED)
    }

    /// One CAS from the word that the grant published to the same version with the chain behind the
    /// cell.
    ///
    /// `cell` is the handle's, or the one that the lease was granted in. If these differ, the lease
    /// has moved: the word of its grant is gone, and the CAS fails.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_by_grant_word(
        local: &mut TableLocal,
        handle: Handle,
        token: Token,
        cell: Cell<'_>,
    ) -> bool {
        let array = &*local.array;
        let state = cell.state::<L>();
        if state != handle.state() {
            return false;
        }
        let Some(vacancy) = local.free.vacancy() else {
            return false;
        };
        // A token below the base of this array wraps, and is out of range.
        let version = token.0.wrapping_sub(array.base.0) & local.counter_mask;
        if version > array.version_limit {
            return false;
        }
        let granted = BucketWord::<L>::new(version, handle.head());
        let bucket = array.bucket(handle.hash());
        failpoint!("release/before");
        // Publishes: the key is free. Decides against all other changes of the bucket. If a grant,
        // a mark, a freeze or the CAS of `finish_kill` comes first, the word differs and this
        // fails. If this comes first, theirs fails, and they start again. A thread that has killed
        // the cell since the state was read, but has not unlinked it, finds it gone and reports
        // nothing: this release has ended the lease.
        if !bucket.change(granted, granted.with_head(cell.behind())) {
            return false;
        }
        let unlinked = guard(vacancy, |vacancy| {
            // As in `retire`. An ordinary store will do: a lease that its queue takes over has a
            // mark in its bucket, so the CAS above has failed.
            cell.set_state(state.with_tag(DEAD));
            local.counters.add_end();
            vacancy.fill(handle.cell());
        });
        failpoint!("release/unlinked");
        drop(unlinked);
        true
    }

    /// Rule `handle-release` for a lease whose cell is as the handle saw it, wherever that is in
    /// its chain, if its deadline `is_live`. If this returns false, [`release`](Self::release)
    /// decides. May leave deferred work.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release_in_place(
        &self,
        local: &mut TableLocal,
        handle: Handle,
        token: Token,
        is_live: impl Fn(Tick) -> bool,
    ) -> bool {
        let cell = self.cell(handle.cell());
        let state = handle.state::<L>();
        // Rule `handle-release`: the bucket is loaded before the state.
        let word = local.array.bucket(handle.hash()).load_in_order::<L>();
        let lease = cell.contents(state);
        let hash = self.hash(lease.key);
        // Rule `handle-check`. The two words of a handle may be of different copies, so the state
        // alone does not name the lease. No two leases of a bucket have one token.
        let is_releasable = word.is_normal()
            && cell.state_in_order::<L>() == state
            && lease.token == token
            && is_live(lease.deadline)
            && local.array.index(hash) == local.array.index(handle.hash());
        if !is_releasable {
            return false;
        }
        let found = CellAt {
            at: handle.cell(),
            cell,
        };
        if word.cell() != found.at {
            // Rule `end-reason`: one CAS on the bucket can't unlink a deeper cell, so it is killed
            // as released. Races with a renewal, a freeze and other ends.
            return self.kill_seen(local, hash, found, state, &lease, KILLED_RELEASED);
        }
        self.release_first(local, hash, word, found, state, &lease) == Some(Ok(()))
    }

    /// Rule `handle-release`: releases through a handle, wherever the lease is.
    #[inline(never)]
    pub(crate) fn release(
        &self,
        local: &mut TableLocal,
        handle: Handle,
        name: &GrantId,
    ) -> Result<(), LeaseMiss> {
        let cell = self.cell(handle.cell());
        loop {
            // The bucket, *then* the state: if the state is still `HELD`, the lease was linked
            // under `word`, and a CAS on `word` unlinks this lease and no later one. Partner: the
            // kill, which changes the state, then loads the bucket; see "Orderings" in `table.rs`.
            let bucket = local.array.bucket(name.hash);
            let word = bucket.load_in_order::<L>();
            let state = cell.state_in_order::<L>();
            // Rule `handle-check`: if this is not the very lease, held and live, look it up by key.
            // It may live on as a copy.
            if !word.is_normal()
                || !cell.is_named(state, handle, name)
                || state.deadline(cell.era()) <= local.tick
            {
                return self.release_by_key(local, name);
            }
            let found = CellAt {
                at: handle.cell(),
                cell,
            };
            let lease = cell.contents_of(name.key, state);
            // If another operation has come first, the next round finds out which.
            if word.cell() != found.at {
                // Rule `end-reason`, as in `release_in_place`.
                if self.kill_seen_slow(local, name.hash, found, state, &lease, KILLED_RELEASED) {
                    return Ok(());
                }
            } else if let Some(done) =
                self.release_first(local, name.hash, word, found, state, &lease)
            {
                return done;
            }
        }
    }

    /// Ends the first lease of a `NORMAL` word. It was held, in that state, after its bucket had
    /// that word. `None` if the bucket has changed; then nothing has happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_first(
        &self,
        local: &mut TableLocal,
        hash: u64,
        word: BucketWord<L>,
        CellAt { at, cell }: CellAt<'_>,
        state: CellState<L>,
        lease: &CellContents,
    ) -> Option<Result<(), LeaseMiss>> {
        debug_assert_eq!(word.cell(), at, "a deeper cell has to be killed");
        let bucket = local.array.bucket(hash);
        let next = cell.behind();
        let keep = self.first_kept(bucket, word, next)?;
        failpoint!("release/before");
        // Publishes: the cell, and the dead cells behind it, are unlinked. If a grant, a mark, a
        // freeze or a killing thread's CAS on the bucket comes first, this fails, and both words
        // are loaded again. If this comes first, the release counts, even if the state says killed
        // by now: that thread finds the cell gone, and reports nothing. Partner: the CAS in
        // `put_mark`; see the head of `mark.rs`.
        if !bucket.change(word, word.with_head(keep)) {
            return None;
        }

        let granted = self.granted_for_report(at);
        let note = || LeaseEnd::new(lease, hash, Loss::Released).granted_at(granted);
        let report = |local: &mut TableLocal| {
            let taken = self.retire(local, at, cell, state);
            if next != keep {
                self.free_skipped(local, next.cell(), keep.cell());
            }
            taken
        };
        let unlinked = guard(&mut *local, |local| {
            if !report(local) {
                local.lease_ends.push(note());
            }
        });
        failpoint!("release/unlinked");
        ScopeGuard::into_inner(unlinked);
        if report(local) {
            // Its queue took it over before our CAS: it has to be released there.
            return Some(Err(LeaseMiss::Queued));
        }
        if keep != ChainHead::EMPTY && !word.head().has_hint() || self.notes_all_ends(local) {
            // Rule `queue-mark`: is there a mark? Not if the bucket is empty now, or had a hint. A
            // mark that comes later is put by a thread that does not find this lease, so its queue
            // waits for no such end.
            let mut unnoted = guard(local, |local| local.lease_ends.push(note()));
            self.note_end(&mut unnoted, note());
            ScopeGuard::into_inner(unnoted);
        }
        Some(Ok(()))
    }

    /// Reports and frees a cell that this thread's release has unlinked, even if another thread has
    /// killed it meanwhile: the CAS on the bucket has decided.
    ///
    /// True if that kill took the lease over for its queue (`KILLED_TAKEN`): then it has not ended,
    /// and is not counted.
    #[inline]
    fn retire(&self, local: &mut TableLocal, at: u32, cell: Cell<'_>, state: CellState<L>) -> bool {
        // Publishes: the cell is dead. A swap, because it races with `take_out`. If that comes
        // first, its tag shows here, and the caller releases the lease in the queue. If this comes
        // first, `take_out` fails.
        let before = cell.replace_state(state.with_tag(DEAD));
        let taken = before.tag() == KILLED_TAKEN;
        if !taken {
            local.counters.add_end();
            self.uncount(|| cell.key());
        }
        self.give_cell(local, at);
        taken
    }

    /// Ends the lease that `name` names, wherever it lives now.
    #[cold]
    pub(crate) fn release_by_key(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
    ) -> Result<(), LeaseMiss> {
        loop {
            let found = match self.find_named(local, name) {
                Ok(found) => found,
                Err(gone) => return Err(gone.ended(name.token)),
            };
            let expired = found.contents.deadline <= local.tick;
            let reason = if expired {
                KILLED_EXPIRED
            } else {
                KILLED_RELEASED
            };
            // Publishes the end. If a renewal, a freeze or another end comes first, this fails, and
            // the lease is looked up again.
            if self.kill(local, name.hash, found.cell, found.state, reason) {
                return if expired {
                    Err(LeaseMiss::Expired)
                } else {
                    Ok(())
                };
            }
        }
    }
}
