//! Rules `kill`, `finish-kill` and `skipped-cells`: logical deletion, for a lease that is not
//! simply unlinked from the front of its bucket.
//!
//! A *kill* has two steps. The first is one CAS on the state, `HELD -> KILLED_*`: from there on the
//! lease is over, and the tag says why. The second unlinks the cell or turns it `DEAD`, and reports
//! the end.
//!
//! Each end is reported (counted) exactly once, by the thread that wins one of these:
//!
//! - The CAS on the bucket that unlinks the cell from the front: a release, or the thread that
//!   killed the lease.
//! - The CAS `KILLED_* -> DEAD` on the state: the thread that killed a deeper cell, or one that
//!   frees or skips it.

use scopeguard::{ScopeGuard, guard};

use super::bucket::{ChainHead, DONE, UNINIT};
use super::cell::{
    Cell, CellAt, CellContents, CellState, DEAD, EXCLUSIVE, KILLED_EXPIRED, KILLED_REVOKED,
    KILLED_TAKEN,
};
use super::layout::Layout;
use super::local::TableLocal;
use super::lookup::{FoundLease, NotFound};
use super::{BucketWord, LeaseEnd, Table};
use crate::Key;
use crate::sync::failpoint::failpoint;
use crate::types::{Loss, OwnerId, Tick, Token};

impl<L: Layout> Table<L> {
    /// Ends the live lease of the key if it is exclusive, and so the only one. `None` if it is not.
    ///
    /// `announce` is called with the owner before the lease ends, and its result is dropped
    /// afterwards.
    pub(crate) fn revoke_exclusive<G>(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        announce: impl Fn(OwnerId) -> G,
    ) -> Result<Option<FoundLease<L>>, NotFound> {
        loop {
            let found = self.live(local, key, hash)?;
            if found.contents.mode.kind() != EXCLUSIVE {
                return Ok(None);
            }
            let _announced = announce(found.contents.owner);
            // Races with a renewal, a downgrade, a freeze and other ends; after a loss the lease is
            // looked up again. The state has the mode, so a lease that has been downgraded since
            // stays.
            if self.kill(local, hash, found.cell, found.state, KILLED_REVOKED) {
                return Ok(Some(found));
            }
        }
    }

    /// Ends the live lease of the key with that token; for token 0, the newest one.
    pub(crate) fn revoke(
        &self,
        local: &mut TableLocal,
        (key, hash): (Key, u64),
        token: Token,
    ) -> Result<FoundLease<L>, NotFound> {
        loop {
            let found = self.live_of(local, (key, hash), |lease| {
                token == Token::NONE || lease.token == token
            })?;
            // Races with a renewal, a freeze and other ends. After a loss the lease is looked up
            // again: it may be gone.
            if self.kill(local, hash, found.cell, found.state, KILLED_REVOKED) {
                return Ok(found);
            }
        }
    }

    /// Moves a lease from the table to its queue: no end is noted or counted. False if the
    /// lease is no longer as it was found.
    pub(crate) fn take_out(
        &self,
        local: &mut TableLocal,
        hash: u64,
        found: &FoundLease<L>,
    ) -> bool {
        let lease_ends = local.lease_ends.len();
        let mut silent = guard(local, |local| local.lease_ends.truncate(lease_ends));
        // Publishes: the queue has the lease. If a renewal or an end comes first, this fails, and
        // the queue drops its record. A release that unlinks the cell at the same time finds
        // `KILLED_TAKEN` (`retire`), and goes on in the queue.
        self.kill(&mut silent, hash, found.cell, found.state, KILLED_TAKEN)
    }

    /// Rule `kill`. The caller has found the cell linked in the key's bucket of `local.array`, in
    /// that state. True if this call ended the lease.
    #[inline(never)]
    pub(crate) fn kill(
        &self,
        local: &mut TableLocal,
        hash: u64,
        at: u32,
        state: CellState<L>,
        reason: u64,
    ) -> bool {
        // Read before the CAS: afterwards the cell may be in another life.
        let cell = self.cell(at);
        let contents = cell.contents(state);
        self.kill_seen_slow(local, hash, CellAt { at, cell }, state, &contents, reason)
    }

    /// One copy of [`kill_seen`](Self::kill_seen) for all callers that are not hot.
    #[inline(never)]
    pub(super) fn kill_seen_slow(
        &self,
        local: &mut TableLocal,
        hash: u64,
        found: CellAt<'_>,
        state: CellState<L>,
        contents: &CellContents,
        reason: u64,
    ) -> bool {
        self.kill_seen(local, hash, found, state, contents, reason)
    }

    /// [Kills](Self::kill) a lease whose contents the caller has read.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn kill_seen(
        &self,
        local: &mut TableLocal,
        hash: u64,
        found: CellAt<'_>,
        state: CellState<L>,
        contents: &CellContents,
        reason: u64,
    ) -> bool {
        debug_assert!(state.is_lease());
        if matches!(reason, KILLED_EXPIRED | KILLED_REVOKED) {
            self.keep_name_of_lost(contents.key);
        }
        let killed = state.with_tag(reason);
        debug_assert!(killed.is_killed(), "rule `end-reason`: the tag is a reason");
        let granted = self.granted_for_report(found.at);
        // Publishes: the lease is over, for this reason. If a renewal comes first, the deadline in
        // the state differs and this fails; if this does, the renewal fails. The same holds for a
        // downgrade, for a freeze, which would copy the lease, and for another kill. The loser has
        // changed nothing, and its caller tries again. Partners: the loads of the state in
        // `release` and `put_mark` (see "Orderings" in `table.rs`, and the head of `mark.rs`).
        let won = state.is_held() && found.cell.change(state, killed);
        if !won {
            return false;
        }

        if reason == KILLED_EXPIRED {
            self.keep_expired(contents);
        }
        let note = || LeaseEnd::new(contents, hash, Self::loss(killed)).granted_at(granted);
        let unfinished = guard(&mut *local, |local| {
            self.finish_kill(local, hash, found, killed, contents);
            local.lease_ends.push(note());
        });
        failpoint!("kill/killed");
        ScopeGuard::into_inner(unfinished);
        if self.finish_kill(local, hash, found, killed, contents) || self.notes_all_ends(local) {
            let mut unnoted = guard(local, |local| local.lease_ends.push(note()));
            failpoint!("kill/finished");
            self.note_end(&mut unnoted, note());
            ScopeGuard::into_inner(unnoted);
        }
        true
    }

    fn loss(killed: CellState<L>) -> Loss {
        match killed.tag() {
            KILLED_EXPIRED => Loss::Expired,
            KILLED_REVOKED => Loss::Revoked,
            _ => Loss::Released,
        }
    }

    /// Rule `finish-kill`: unlinks a killed cell or turns it `DEAD`, and reports the end unless
    /// another thread has.
    ///
    /// False if this call has done both, and knows that the key has no mark, and no queue to
    /// notify.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn finish_kill(
        &self,
        local: &mut TableLocal,
        hash: u64,
        CellAt { at, cell }: CellAt<'_>,
        killed: CellState<L>,
        contents: &CellContents,
    ) -> bool {
        debug_assert!(killed.is_killed(), "rule `kill` comes first");
        loop {
            let bucket = local.array.bucket(hash);
            // Partner: a release loads the bucket, then the state; see "Orderings" in `table.rs`.
            let word = bucket.load_in_order::<L>();
            // Another state: another thread has reported. `DONE`: the thread that frees the chain
            // does.
            if cell.state::<L>() != killed
                || !word.is_normal() && matches!(word.flag(), DONE | UNINIT)
            {
                return true;
            }
            if word.is_normal() && word.cell() == at {
                let Some(keep) = self.first_kept(bucket, word, cell.behind()) else {
                    continue;
                };
                if self.unlink_killed(local, hash, word, cell, killed, keep, contents) {
                    // A mark would have been kept, or there would be no hint. The thread that puts
                    // a later one does not find this lease.
                    return keep != ChainHead::EMPTY && !word.head().has_hint();
                }
                continue;
            }
            // Deeper in the chain, or in a bucket that is being copied: the cell stays linked, and
            // dead. (Copies leave killed cells out.) If the end of the first lease beats
            // `drop_clear`, the cell may be in front now.
            let Some(word) = Self::drop_clear(bucket, word) else {
                continue;
            };
            let is_tail = self.is_tail(bucket, word, at);
            let is_linked = if is_tail {
                Some(true)
            } else {
                self.links(bucket, word, at)
            };
            match is_linked {
                Some(true) => {
                    // No release can unlink this cell any more with a word that it loaded while the
                    // lease was held. So the only rivals are the threads that skip or free the cell
                    // (rule `skipped-cells`).
                    self.report_once(local, cell, killed);
                    return !is_tail;
                }
                Some(false) => return true,
                None => {}
            }
        }
    }

    /// Unlinks the first cell of `word`, which this thread has killed, and those before `keep`.
    /// Then reports the end and frees them. False if the bucket has changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[expect(clippy::too_many_arguments, reason = "a step of `finish_kill`")]
    fn unlink_killed(
        &self,
        local: &mut TableLocal,
        hash: u64,
        word: BucketWord<L>,
        cell: Cell<'_>,
        killed: CellState<L>,
        keep: ChainHead,
        contents: &CellContents,
    ) -> bool {
        debug_assert!(word.is_normal() && word.cell() != 0, "the cell is in front");
        // Publishes: the cells are unlinked. If another change of the bucket comes first, this
        // fails, and the caller finds out whether it was a release, or a grant that skipped the
        // cell: those report the end. If this comes first, theirs fails, and this thread alone
        // reports the end and frees the cells.
        if !local.array.bucket(hash).change(word, word.with_head(keep)) {
            return false;
        }
        let first = CellAt {
            at: word.cell(),
            cell,
        };
        let unlinked = guard(local, |local| {
            self.free_killed(local, first, killed, keep);
            local
                .lease_ends
                .push(LeaseEnd::new(contents, hash, Self::loss(killed)));
        });
        failpoint!("kill/unlinked");
        self.free_killed(ScopeGuard::into_inner(unlinked), first, killed, keep);
        true
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn free_killed(
        &self,
        local: &mut TableLocal,
        CellAt { at, cell }: CellAt<'_>,
        killed: CellState<L>,
        keep: ChainHead,
    ) {
        let link = cell.link();
        self.count_end(local, killed, killed.deadline(link.era()), || cell.key());
        cell.set_state(killed.with_tag(DEAD));
        self.give_cell(local, at);
        if link.behind() != keep {
            self.free_skipped(local, link.next(), keep.cell());
        }
    }

    /// Rule `skipped-cells`: `KILLED_* -> DEAD`, and the winner reports.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn report_once(&self, local: &mut TableLocal, cell: Cell<'_>, killed: CellState<L>) {
        debug_assert!(killed.is_killed(), "only an end is reported");
        // These are read before the CAS: afterwards the cell may be in another life.
        let deadline = killed.deadline(cell.era());
        let key = cell.key();
        // Publishes: the end is reported. The killer, a thread that skips the cell and one that
        // frees its chain may all try. The first one counts the end; the others fail, and count
        // nothing.
        if cell.change(killed, killed.with_tag(DEAD)) {
            self.count_end(local, killed, deadline, || key);
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count_end(
        &self,
        local: &mut TableLocal,
        killed: CellState<L>,
        deadline: Tick,
        key: impl FnOnce() -> Key,
    ) {
        match killed.tag() {
            // The lease goes on in its queue.
            KILLED_TAKEN => return,
            KILLED_EXPIRED => local.counters.add_expired(local.tick.ticks_since(deadline)),
            KILLED_REVOKED => local.counters.add_revoked(),
            _ => {}
        }
        local.counters.add_end();
        self.uncount(key);
    }
}
