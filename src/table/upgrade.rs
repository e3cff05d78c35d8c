//! Changes of a lease that one compare-and-swap on its state can't make: a stronger mode with a new
//! token, another owner, an earlier deadline.
//!
//! An upgrade ends one lease and grants another, atomically. Other threads may renew or end the old
//! lease until then, and may acquire the key in a compatible mode. So the bucket is copied in
//! place, as for rule `rebuild` (`copy.rs`), and the copy of the lease is the new one:
//!
//! 1. Bucket `NORMAL -> REBUILD`, and the states of its cells are frozen. From now on nothing comes
//!    to the bucket and nothing in it changes, until one thread has published its copies.
//! 2. If another lease conflicts, or the key has a mark, or the lease has ended, this becomes an
//!    ordinary rebuild.
//! 3. The copies are published, by the same CAS as those of a rebuild. Threads that have met the
//!    bucket meanwhile make copies too, without the upgrade. If one of them is faster, the upgrade
//!    begins anew.
//!
//! The other changes are made in the same way, but the lease keeps its token, and nothing conflicts
//! with them.

use scopeguard::guard;

use super::bucket::REBUILD;
use super::grant::MOST_CELLS;
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, CellContents, ChainHead, GrantId, Handle, Table};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::types::{Mode, Tick};

/// After losing to the copies of other threads this often, the caller falls back to the key's
/// queue.
const ATTEMPTS: usize = 4;

/// The change that a rebuild is to make to one lease.
struct RebuildChange {
    /// The change needs a lease that is still live by this deadline.
    old_deadline: Tick,
    /// The lease afterwards, but with its old token.
    lease: CellContents,
}

impl<L: Layout> Table<L> {
    /// Gives a lease the mode that covers its own and `mode`, a new token, and a deadline that is
    /// not before its old one. `None` if a slower path has to decide; then the lease stays as it
    /// was.
    ///
    /// `tick` reads the clock. A conflicting lease may have expired after the caller's reading, and
    /// this one with it.
    pub(crate) fn upgrade(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        (mode, deadline): (Mode, Tick),
        tick: impl Fn() -> Tick,
    ) -> Option<(CellContents, Handle)> {
        if self.exact {
            return None;
        }
        self.rewrite(local, name, tick, true, |word| {
            self.upgraded(word, name, mode, deadline)
        })
    }

    /// Gives a live lease another deadline, which may be earlier. `None` if a slower path has to
    /// decide; then the lease stays as it was.
    pub(crate) fn set_deadline(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        deadline: Tick,
        tick: impl Fn() -> Tick,
    ) -> Option<(CellContents, Handle)> {
        self.rewrite(local, name, tick, false, |word| {
            let old = self.lease_in(word, name)?;
            Some(RebuildChange {
                old_deadline: old.deadline,
                lease: CellContents { deadline, ..old },
            })
        })
    }

    /// Makes the change that `new` finds for a lease in the chain of a bucket's word. With
    /// `grants`, the lease gets a new token.
    fn rewrite(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        tick: impl Fn() -> Tick,
        grants: bool,
        new: impl Fn(BucketWord<L>) -> Option<RebuildChange>,
    ) -> Option<(CellContents, Handle)> {
        for _ in 0..ATTEMPTS {
            let array = Arc::clone(&local.array);
            let bucket = array.bucket(name.hash);
            let word = bucket.load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, name.hash);
                continue;
            }
            let version = word.version() + 1;
            if version > array.version_limit || grants && version > array.grant_limit() {
                return None;
            }
            // Check first: that costs less than a copy.
            if new(word).is_none() {
                if bucket.load_in_order::<L>() == word {
                    return None;
                }
                continue;
            }
            let token = if grants {
                // Rule `gates`.
                self.gated(local, name.key, array.base + version)?
            } else {
                name.token
            };
            let fixed = word.with_flag(REBUILD);
            // Publishes: the chain is fixed, as by a freeze. If a grant, a mark, a release or
            // another copy comes first, this fails, and the next attempt checks the new chain. If
            // this comes first, theirs fails, and they help with the rebuild.
            if !bucket.change(word, fixed) {
                continue;
            }
            failpoint!("rebuild/begun");
            self.freeze_states(bucket, fixed);
            // These values are valid only if no other thread has published its copies by then.
            let change = new(fixed).filter(|change| change.old_deadline > tick());
            let Some(change) = change else {
                let was_fixed = bucket.load_in_order::<L>() == fixed;
                self.finish_rebuild(local, &array, array.index(name.hash));
                if was_fixed {
                    return None;
                }
                continue;
            };
            let changed = CellContents {
                token,
                ..change.lease
            };

            let mut copying = self.copying(local);
            self.copy_chain(&mut copying, bucket, fixed, 0, |lease| {
                if lease.key == name.key && lease.token == name.token {
                    *lease = changed;
                }
            });
            failpoint!("rebuild/copied");
            let cells = copying.local.moved.iter().map(|copy| copy.cell);
            let copy = cells
                .rev()
                .find(|&at| self.cell(at).token() == token && self.cell(at).key() == name.key);
            let handle = copy.map(|at| {
                if grants {
                    self.relabel(copying.local, at);
                }
                let cell = self.cell(at);
                let head = ChainHead::over(cell.behind(), at, name.hash);
                Handle::new(name.hash, head, cell.state::<L>()).of_mode(changed.mode.get())
            });
            // Rule `word-release`: the word of a grant is in the bucket from that grant on, or
            // never. A deeper copy could come to the front after another thread has reported its
            // end, and its release would report it again.
            let is_deep = grants && copy != Some(copying.copies.first());
            // Publishes the changed lease, and ends the old one in the same step. Races with
            // helpers, whose copies lack the change, and with a resize. If one of them wins, the
            // lease is as it was: these copies are dropped, and the next attempt begins.
            let published = copying
                .copies
                .publish(0, bucket, fixed, version + u64::from(is_deep));
            drop(copying);
            if published {
                if grants {
                    local.counters.add_grant();
                    local.counters.add_end();
                }
                let old = guard(&mut *local, |local| self.free_chain(local, word.cell()));
                failpoint!("rebuild/published");
                drop(old);
                return Some((changed, handle?));
            }
        }
        None
    }

    /// The lease in the chain of that word.
    fn lease_in(&self, word: BucketWord<L>, name: &GrantId) -> Option<CellContents> {
        let mut at = word.cell();
        for _ in 0..MOST_CELLS {
            let cell = self.cell(at);
            let state = cell.state::<L>();
            if state.is_lease() && cell.key() == name.key && cell.token() == name.token {
                return Some(cell.contents(state));
            }
            at = cell.next();
            if at == 0 {
                break;
            }
        }
        None
    }

    /// The change that an upgrade would make. `None` if the chain does not have the lease, has a
    /// mark of its key, or has another lease that conflicts.
    fn upgraded(
        &self,
        word: BucketWord<L>,
        name: &GrantId,
        mode: Mode,
        deadline: Tick,
    ) -> Option<RebuildChange> {
        let mut found = None;
        let mut others = vec![];
        let mut at = word.cell();
        for _ in 0..MOST_CELLS {
            if at == 0 {
                break;
            }
            let cell = self.cell(at);
            let state = cell.state::<L>();
            if cell.key() == name.key {
                if state.is_mark() {
                    return None;
                }
                if state.is_lease() {
                    let lease = cell.contents(state);
                    if lease.token == name.token {
                        found = Some(lease);
                    } else {
                        others.push(lease.mode.get());
                    }
                }
            }
            at = cell.next();
        }
        if at != 0 {
            // The rest of a long chain may have a conflict.
            return None;
        }
        let old = found?;
        let mode = old.mode.get().join(mode);
        let new = CellContents {
            mode: mode.into(),
            deadline: deadline.max(old.deadline),
            ..old
        };
        let alone = others.iter().all(|other| mode.is_compatible(*other));
        alone.then_some(RebuildChange {
            old_deadline: old.deadline,
            lease: new,
        })
    }
}
