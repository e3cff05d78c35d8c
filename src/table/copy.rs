//! Rules `freeze`, `copy` and `rebuild`: a chain is frozen, copied into fresh cells, and freed.
//!
//! A resize copies from one array to another; `growth.rs` has the order of the steps. A *rebuild*
//! does the same within one bucket, with `REBUILD` in place of `FROZEN`.
//!
//! - The word is frozen before the states. In the other order, a grant could link a cell that no
//!   thread freezes.
//! - Any number of threads may freeze and copy one chain. Each has copies of its own, and one CAS
//!   picks the winner.
//! - A slow thread may copy cells that have been freed. By then the word that its CAS expects is
//!   gone.
//! - Only the thread whose CAS retires the old chain frees it.

use scopeguard::{ScopeGuard, guard};

use super::array::{Array, Bucket};
use super::bucket::{ChainHead, FROZEN, REBUILD};
use super::cell::{self, DEAD, DeadlineStamp};
use super::layout::Layout;
use super::local::{Moved, TableLocal};
use super::{BucketWord, CellContents, Table, WALK_CHECK};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;

impl<L: Layout> Table<L> {
    /// Rule `freeze`: no grant, renewal or end succeeds in this bucket after this returns.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn freeze(&self, bucket: Bucket<'_>) -> BucketWord<L> {
        let frozen = loop {
            let word = bucket.load::<L>();
            if !word.is_normal() && word.flag() != REBUILD {
                break word;
            }
            let frozen = word.with_flag(FROZEN);
            // Publishes: the chain is fixed. If a grant, a mark, a release or the end of a rebuild
            // comes first, this fails, and the next round freezes the new chain. If another helper
            // does, the next round finds its word. If this comes first, the others fail, and go on
            // in the newest array.
            if bucket.change(word, frozen) {
                break frozen;
            }
        };
        if frozen.flag() == FROZEN {
            self.freeze_states(bucket, frozen);
        }
        frozen
    }

    /// `HELD -> FROZEN`, `MARK -> FROZEN_MARK` and `SESSION -> FROZEN_SESSION` along the chain of
    /// `word`, for as long as the bucket has that word.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn freeze_states(&self, bucket: Bucket<'_>, word: BucketWord<L>) {
        debug_assert!(
            matches!(word.flag(), FROZEN | REBUILD),
            "rule `freeze`: the word is frozen first"
        );
        let mut at = word.cell();
        while at != 0 {
            let cell = self.cell(at);
            let state = cell.state::<L>();
            // Between the load of the state and its CAS: otherwise a cell that has been freed, and
            // linked elsewhere, could be frozen there.
            if bucket.load_in_order::<L>() != word {
                return;
            }
            let frozen = match state.tag() {
                _ if state.is_held() => state.frozen(),
                cell::MARK => state.with_tag(cell::FROZEN_MARK),
                cell::SESSION => state.with_tag(cell::FROZEN_SESSION),
                _ => state,
            };
            // Publishes: deadline and mode are final, so all helpers make the same copy. If a
            // renewal, a kill, another helper or any other change of the state comes first, this
            // fails, and the same cell is read again. If this comes first, theirs fails, and they
            // look for the copy.
            if frozen == state || cell.change(state, frozen) {
                at = cell.next();
            }
        }
    }

    /// Copies, in private, the frozen leases and marks of a chain. Those whose hash has the bit
    /// `split` go to the second chain of copies. `change` may modify the copy of a lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn copy_chain(
        &self,
        Copying { local, copies }: &mut Copying<'_>,
        bucket: Bucket<'_>,
        word: BucketWord<L>,
        split: u64,
        change: impl Fn(&mut CellContents),
    ) {
        debug_assert!(
            matches!(word.flag(), FROZEN | REBUILD),
            "only a fixed chain is copied"
        );
        let mut at = word.cell();
        let mut steps = 0;
        while at != 0 {
            let source = self.cell(at);
            let state = source.state::<L>();
            // Killed cells are not copied: their ends are reported when the chain is freed
            // (rule `skipped-cells`).
            if state.is_frozen() || matches!(state.tag(), cell::FROZEN_MARK | cell::FROZEN_SESSION)
            {
                let copy = self.cell_for_copy(local);
                let cell = self.cell(copy);
                let key = source.key();
                // Rule `gates`.
                self.copied_keys.add(key);
                // Rule `labels`.
                if !self.copy_label(key, at, copy) {
                    out_of_memory();
                }
                let hash = self.hash(key);
                let chain = &mut copies.chains[usize::from(hash & split != 0)];
                if state.is_frozen() {
                    let mut contents = source.contents_of(key, state);
                    change(&mut contents);
                    cell.prepare::<L>(&contents, *chain);
                    local.moved.push(Moved {
                        cell: copy,
                        deadline: contents.deadline,
                    });
                } else if state.is_mark() {
                    cell.prepare_mark::<L>(key, word.version(), *chain);
                    copies.has_mark = true;
                } else {
                    let stamp = DeadlineStamp::new::<L>(state.deadline(source.era())).in_session();
                    cell.fill(key, source.owner(), &stamp, *chain);
                    cell.start::<L>(source.token(), || stamp);
                    if cell.is_deferred() && !self.copy_deferral(local, at, copy) {
                        out_of_memory();
                    }
                }
                // Rule `hints`.
                let head = ChainHead::over(*chain, copy, hash);
                *chain = if copies.has_mark {
                    head.without_clear()
                } else {
                    head
                };
            }
            at = source.next();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                // Another thread has published its copies: these will be discarded.
                return;
            }
        }
    }

    /// Begins to make copies. Dropping the result discards those that are not published, because
    /// another thread was faster or after a panic.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn copying<'l>(
        &self,
        local: &'l mut TableLocal,
    ) -> ScopeGuard<Copying<'l>, impl FnOnce(Copying<'l>)> {
        let copies = ChainCopies {
            chains: [ChainHead::EMPTY; 2],
            has_mark: false,
        };
        guard(Copying { local, copies }, |Copying { local, copies }| {
            if copies.chains != [ChainHead::EMPTY; 2] {
                self.discard_copies(local, copies.chains);
            }
        })
    }

    #[cold]
    #[inline(never)]
    fn discard_copies(&self, local: &mut TableLocal, chains: [ChainHead; 2]) {
        // Each chain has its leases in the opposite order of `moved`, so one pass from the end
        // finds them.
        for chain in chains {
            let mut at = chain.cell();
            let mut end = local.moved.len();
            while at != 0 {
                let cell = self.cell(at);
                let state = cell.state::<L>();
                if state.is_lease() || state.is_in_session() && cell.is_deferred() {
                    let index = local.moved[..end].iter().rposition(|copy| copy.cell == at);
                    end = index.expect("each copy of a lease is listed");
                    local.moved.remove(end);
                }
                at = cell.next();
            }
            self.free_chain(local, chain.cell());
        }
    }

    /// A cell for a copy (rule `spare-cells`). Grants leave half of the cells to copies, and only a
    /// few buckets are copied at a time. So this fails only if the allocator does, which ends the
    /// process, as it does for every collection of `std`.
    #[inline]
    fn cell_for_copy(&self, local: &mut TableLocal) -> u32 {
        local
            .free
            .pop()
            .or_else(|| self.refill(local))
            .unwrap_or_else(|| out_of_memory())
    }

    /// Frees a chain that this thread alone may free, since its CAS has taken the chain out of use.
    ///
    /// The cells keep their lives. `DEAD` here does not mean that the lease of a handle is over: it
    /// may have been copied, so it is looked up by key (rule `handle-check`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn free_chain(&self, local: &mut TableLocal, first: u32) {
        let mut at = first;
        while at != 0 {
            let cell = self.cell(at);
            let next = cell.next();
            let state = cell.state::<L>();
            if state.is_killed() {
                // Rule `skipped-cells`. The killing thread stops at a bucket that has moved, or
                // races with this: one of the two reports.
                self.report_once(local, self.cell(at), state);
            } else {
                cell.set_state(state.with_tag(DEAD));
            }
            self.give_cell(local, at);
            at = next;
        }
    }

    /// Rule `rebuild`: copies the leases of a bucket in place. That drops its dead cells, and moves
    /// each lease to the era of its deadline. False if that can't be done.
    #[cold]
    pub(crate) fn rebuild_bucket(&self, local: &mut TableLocal, hash: u64) -> bool {
        let array = Arc::clone(&local.array);
        let bucket = array.bucket(hash);
        let word = bucket.load::<L>();
        if word.version() + 1 >= 1 << L::VERSION_BITS {
            // Rule `overflow`. No version is left for it: the move to a new array does the same.
            return self.raise_base(local, array.base + word.version() + 1);
        }
        // Publishes: the chain is fixed, as by a freeze. If this comes first, other changes of the
        // bucket fail, and their threads help with the copy. If a grant, an end or a mark comes
        // first, this fails, and nothing is rebuilt. If a freeze or another rebuild does, that one
        // makes the copies.
        if word.is_normal() && bucket.change(word, word.with_flag(REBUILD)) {
            failpoint!("rebuild/begun");
            self.finish_rebuild(local, &array, array.index(hash));
        }
        true
    }

    /// Finishes a rebuild that has begun. Any number of threads may do it at once: the first one
    /// publishes its copies and frees the old chain.
    pub(super) fn finish_rebuild(&self, local: &mut TableLocal, array: &Arc<Array>, index: usize) {
        let bucket = array.at(index);
        let word = bucket.load::<L>();
        if word.flag() != REBUILD {
            return;
        }
        self.freeze_states(bucket, word);
        let mut copying = self.copying(local);
        self.copy_chain(&mut copying, bucket, word, 0, |_| ());
        failpoint!("rebuild/copied");
        // Publishes the new chain. Races with the other helpers, with an upgrade, and with a resize
        // that freezes the bucket. A loser drops its copies, and leaves the old chain to the
        // winner.
        let published = copying.copies.publish(0, bucket, word, word.version() + 1);
        drop(copying);
        if published {
            let old = guard(local, |local| self.free_chain(local, word.cell()));
            failpoint!("rebuild/published");
            drop(old);
        }
    }
}

#[cold]
fn out_of_memory() -> ! {
    std::alloc::handle_alloc_error(std::alloc::Layout::new::<[u64; cell::CELL_WORDS]>())
}

/// The state of a thread while it makes copies.
pub(super) struct Copying<'l> {
    pub(super) local: &'l mut TableLocal,
    pub(super) copies: ChainCopies,
}

/// Cells filled in private for one bucket or two. The copies of leases are at the end of
/// `TableLocal::moved` too. So are those of deferred leases. Marks and leases in sessions have no
/// deadline, so they are not registered in the wheel.
#[derive(Debug)]
pub(super) struct ChainCopies {
    chains: [ChainHead; 2],
    has_mark: bool,
}

impl ChainCopies {
    /// The first cell of the first chain.
    pub(super) fn first(&self) -> u32 {
        self.chains[0].cell()
    }

    /// Publishes one of the chains by one CAS from `from`. False if another thread has published
    /// its own.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn publish<L: Layout>(
        &mut self,
        chain: usize,
        bucket: Bucket<'_>,
        from: BucketWord<L>,
        version: u64,
    ) -> bool {
        debug_assert!(
            from == BucketWord::UNINIT || from.flag() == REBUILD && version > from.version(),
            "copies fill a new bucket, or end a rebuild with a higher version"
        );
        // Publishes: the bucket is `NORMAL`, with these copies. `from` never repeats, so of all
        // threads that have copied the chain at most one wins, and each lease has one copy. The
        // losers' chains stay in `chains`, and are discarded.
        let won = bucket.change(from, BucketWord::new(version, self.chains[chain]));
        if won {
            self.chains[chain] = ChainHead::EMPTY;
        }
        won
    }
}
