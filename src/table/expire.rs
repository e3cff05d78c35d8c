//! Rule `wheel`: how leases expire.
//!
//! Two kinds of threads end a lease after its deadline: the one that turns the wheel
//! ([`Table::visit`]), and any that finds the lease by its key. Both do it by a kill (`kill.rs`),
//! one CAS on the exact state, so a renewal that comes first saves the lease.

use super::Table;
use super::cell::{Cell, CellAt, CellContents, DEAD, KILLED_EXPIRED, TIMER};
use super::layout::Layout;
use super::local::{Due, TableLocal};
use super::lookup::{FoundLease, NotFound};
use super::timer::WheelVisit;
use crate::Key;

impl<L: Layout> Table<L> {
    /// A live lease of the key; if there are several, any of them.
    ///
    /// A lease that is found to be over is ended at once. Otherwise a thread that read the clock
    /// earlier could still renew it, after the caller has seen that it is over (I4).
    pub(crate) fn live(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> Result<FoundLease<L>, NotFound> {
        self.live_of(local, (key, hash), |_| true)
    }

    /// A [live](Self::live) lease of the key for which `meant` is true.
    pub(crate) fn live_of(
        &self,
        local: &mut TableLocal,
        (key, hash): (Key, u64),
        meant: impl Fn(&CellContents) -> bool,
    ) -> Result<FoundLease<L>, NotFound> {
        self.live_where_slow(local, key, hash, &meant)
    }

    /// One copy of [`live_where`](Self::live_where) for all callers that are not hot.
    #[inline(never)]
    fn live_where_slow(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        meant: &dyn Fn(&CellContents) -> bool,
    ) -> Result<FoundLease<L>, NotFound> {
        self.live_where(local, key, hash, meant)
    }

    /// The search of [`live_of`](Self::live_of), compiled for one condition.
    #[inline]
    pub(super) fn live_where(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        meant: impl Fn(&CellContents) -> bool,
    ) -> Result<FoundLease<L>, NotFound> {
        loop {
            let found = self.find_where(local, key, hash, &meant)?;
            if found.contents.deadline > local.tick {
                return Ok(found);
            }
            // Races with a renewal by a thread that read the clock earlier, and with other ends.
            // The next round shows the outcome, whichever thread has won.
            self.kill(local, hash, found.cell, found.state, KILLED_EXPIRED);
        }
    }

    /// The wheel's visit to a cell: ends the lease if its deadline has passed.
    ///
    /// The wheel keeps a cell registered across its lives. So the cell may be private, free, or
    /// hold another lease than the one that was registered. It is killed only once it has been
    /// found in its key's bucket.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn visit(&self, local: &mut TableLocal, at: u32) -> WheelVisit {
        let cell = self.cell(at);
        // The usual result of the second visit to a cell.
        if cell.state_in_order::<L>().tag() == DEAD {
            return WheelVisit::Nothing;
        }
        self.visit_used(local, at, cell)
    }

    #[inline(never)]
    fn visit_used(&self, local: &mut TableLocal, at: u32, cell: Cell<'_>) -> WheelVisit {
        loop {
            let state = cell.state_in_order::<L>();
            if state.tag() == TIMER {
                return self.visit_timer(local, at).unwrap_or(WheelVisit::Nothing);
            }
            if !state.is_lease() {
                if !state.is_in_session() {
                    return WheelVisit::Nothing;
                }
                match self.visit_in_session(local, CellAt { at, cell }, state) {
                    Some(visit) => return visit,
                    None => continue,
                }
            }
            let contents = cell.contents(state);
            // The contents are those of one life only if the state is unchanged.
            if cell.state::<L>() != state {
                continue;
            }
            if !state.is_held() {
                // Frozen. Once the bucket is in the newest array, the thread that published the
                // copy registers it, and this cell is no longer needed.
                let hash = self.hash(contents.key);
                if local.array.bucket(hash).load::<L>().is_normal() {
                    return WheelVisit::Nothing;
                }
                self.help_bucket(local, hash);
                continue;
            }
            if contents.deadline > local.tick {
                return WheelVisit::At(contents.deadline);
            }
            let hash = self.hash(contents.key);
            let bucket = local.array.bucket(hash);
            let word = bucket.load_in_order::<L>();
            if !word.is_normal() {
                self.help_bucket(local, hash);
            } else if self.links(bucket, word, at) == Some(true) {
                if local.observed {
                    // Observers get the ends in order, so this one is left to the thread that takes
                    // the lock of the key's queue. The lease may be renewed before that.
                    local.add_due(Due::KeyQueue {
                        key: contents.key,
                        hash,
                    });
                    return WheelVisit::At(local.tick + 1);
                }
                // Publishes the expiry. If a renewal, a freeze or another end comes first, this
                // fails. The next round reads the state in either case, and returns the tick of the
                // next visit.
                self.kill_seen(
                    local,
                    hash,
                    CellAt { at, cell },
                    state,
                    &contents,
                    KILLED_EXPIRED,
                );
            } else if bucket.load::<L>() == word && cell.state::<L>() == state {
                // Filled in, but not published yet; or unlinked, and about to be `DEAD`.
                return WheelVisit::At(local.tick + 1);
            }
        }
    }
}
