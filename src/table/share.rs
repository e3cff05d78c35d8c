//! Rule `grant` for leases that can share a key: shared ones, permits, and those in an intention
//! mode.
//!
//! All leases of a key are cells in the chain of its bucket, whatever their modes. A grant walks
//! past all of them. If none conflicts, it puts its own cell in front, by one CAS on the word under
//! which it has walked. If that succeeds, no lease and no mark has come since. Leases may have
//! ended, which does no harm.
//!
//! [`grant_beside`](Table::grant_beside) is the fast path. It leaves to [`grant`](Table::grant)
//! whatever has to be ended, moved or unmarked first.

use scopeguard::ScopeGuard;

use super::array::Bucket;
use super::ask::GrantAsk;
use super::cell::{Cell, CellState, DEAD, DeadlineStamp, KILLED_EXPIRED};
use super::grant::{MOST_CELLS, MOST_SHARERS, TableGrant};
use super::layout::Layout;
use super::local::TableLocal;
use super::lookup::FoundLease;
use super::{BucketWord, CellContents, ChainHead, GateChecks, GrantId, LeaseMiss, Table};
use crate::types::{Key, Mode, Tick, are_compatible};

impl<L: Layout> Table<L> {
    /// Grants a lease if the key has no mark, and all its leases are live and compatible with the
    /// new one. `None` if a slower path has to decide; then nothing has happened. The same holds if
    /// the key has leases, and `may_join` returns false.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_beside(
        &self,
        local: &mut TableLocal,
        (ask, checks): (&GrantAsk, GateChecks<'_>),
        stamp: &DeadlineStamp,
        is_live: impl Fn(Tick) -> bool,
        may_join: impl FnOnce() -> bool,
    ) -> Option<TableGrant> {
        let mut first = 0;
        let mut keep = 0;
        let granted = self
            .grant_with(
                local,
                ask,
                |_| *stamp,
                checks,
                #[inline(always)]
                |_, _, word| {
                    let asked = (ask, checks);
                    let (kept, sharers) = match ask.mode {
                        // A permit with another limit is left to the slower path.
                        Mode::Permit { of } => {
                            let most = MOST_SHARERS.min(of as usize);
                            self.walk_beside(word, asked, most, &is_live, |cell, _| {
                                cell.permit_limit() == of
                            })?
                        }
                        mode => {
                            self.walk_beside(word, asked, MOST_SHARERS, &is_live, |_, state| {
                                are_compatible(mode.kind(), state.kind())
                            })?
                        }
                    };
                    if sharers > 0 && !may_join() {
                        return Err(None);
                    }
                    first = word.cell();
                    keep = kept.cell();
                    Ok(kept)
                },
            )
            .granted()?;
        if first != keep {
            // Rule `skipped-cells`: the same CAS has unlinked the dead cells before `keep`.
            let mut cleanup = Self::registration_guard(local, granted.handle.cell(), ask.deadline);
            self.free_skipped(&mut cleanup, first, keep);
            ScopeGuard::into_inner(cleanup);
        }
        Some(granted)
    }

    /// A short walk past the key's leases, if they are fewer than `most`, and each is live and
    /// compatible. Returns the part of the chain that stays, and their number.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn walk_beside(
        &self,
        word: BucketWord<L>,
        (ask, checks): (&GrantAsk, GateChecks<'_>),
        most: usize,
        is_live: &impl Fn(Tick) -> bool,
        is_compatible: impl Fn(Cell<'_>, CellState<L>) -> bool,
    ) -> Result<(ChainHead, usize), Option<CellContents>> {
        let mut sharers = 0;
        let kept = self.walk_short::<true>(
            word,
            ask,
            #[inline(always)]
            |at, cell, state| {
                sharers += 1;
                let fits = is_compatible(cell, state)
                    && is_live(state.deadline(cell.era()))
                    && (sharers > 1 || self.has_same_name(at, ask.key, checks));
                if fits { Ok(()) } else { Err(None) }
            },
        )?;
        if sharers < most {
            Ok((kept, sharers))
        } else {
            Err(None)
        }
    }

    /// Whether a permit is refused at the limit of any holder, and not only at its own. A replica's
    /// stored log has to give the same outcomes for ever, so there it is not.
    pub(crate) fn heeds_limits_of_holders(&self) -> bool {
        !self.exact
    }

    /// The lease to report in the refusal of an exclusive one: of the key's leases from the cell
    /// `at` on, the one that lasts longest.
    #[cold]
    pub(super) fn refuse_by_sharers(
        &self,
        bucket: Bucket<'_>,
        word: BucketWord<L>,
        mut at: u32,
        key: Key,
        is_live: impl Fn(Tick) -> bool,
    ) -> Option<CellContents> {
        let mut longest = None;
        for _ in 0..MOST_CELLS {
            if at == 0 {
                break;
            }
            let cell = self.cell(at);
            let state = cell.state::<L>();
            if state.is_held() && cell.key() == key {
                let held = cell.contents(state);
                if longest.is_none_or(|longest| held.outlasts(&longest)) {
                    longest = Some(held);
                }
            } else if !state.is_held() && state.tag() != DEAD {
                return None;
            }
            at = cell.next();
        }
        let longest = longest?;
        // Rule `by-key`: the values of the walk mean nothing if the bucket has changed.
        let has_seen_all = at == 0 && bucket.load_in_order::<L>() == word;
        (has_seen_all && is_live(longest.deadline)).then_some(longest)
    }

    /// All live leases of the key, in the order of their tokens, and whether it has a mark. Ends
    /// those that are over.
    pub(crate) fn all_live(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> (Vec<FoundLease<L>>, bool) {
        loop {
            let (found, marked) = self.all_of(local, key, hash);
            match found
                .iter()
                .find(|lease| lease.contents.deadline <= local.tick)
            {
                // Races with a late renewal, and with the wheel. The next round finds the lease
                // live or gone.
                Some(over) => _ = self.kill(local, hash, over.cell, over.state, KILLED_EXPIRED),
                None => return (found, marked),
            }
        }
    }

    /// Whether the table holds as many leases of the key as it may.
    pub(crate) fn has_many(&self, local: &mut TableLocal, key: Key, hash: u64) -> bool {
        self.all_live(local, key, hash).0.len() >= MOST_SHARERS
    }

    /// Gives a lease a weaker mode, which is no permit. Its token and its deadline stay. Returns
    /// the lease, and false if its mode does not cover that one: then it stays as it was.
    ///
    /// One CAS on the state.
    pub(crate) fn weaken(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        mode: Mode,
    ) -> Result<(FoundLease<L>, bool), LeaseMiss> {
        debug_assert!(!matches!(mode, Mode::Permit { .. }));
        loop {
            let mut found = self.validate(local, name)?;
            let held = found.contents.mode.get();
            if held == mode || !held.covers(mode) {
                return Ok((found, false));
            }
            let weaker = found.state.with_kind(mode.kind());
            // Publishes the mode: others may be granted the key beside this lease. If a renewal, a
            // kill or a freeze comes first, this fails, and the next round finds out which.
            // Partner: the CAS in `put_mark`. If ours comes first, the queue sees the weaker mode.
            // If that one does, `note_weaker` finds the mark.
            if found.state.is_held() && self.cell(found.cell).change(found.state, weaker) {
                self.note_change(local, name.key);
                self.note_weaker(local, name.key, name.hash);
                found.state = weaker;
                found.contents.mode = mode.into();
                return Ok((found, true));
            }
        }
    }
}
