//! Growing and shrinking: rules `freeze`, `copy` and `one-resize`.
//!
//! A resize makes a new array, all `UNINIT`, with the old one as its `parent`. Buckets move in
//! *groups*. A group is the buckets of both arrays with indices that agree in the bits that both
//! have:
//!
//! | the table | old buckets in a group | new buckets |
//! |---|---|---|
//! | grows | 1 | 2 |
//! | shrinks (rule `shrink`) | 2 | 1 |
//! | only raises its token base | 1 | 1 |
//!
//! A group moves in four steps, each ended by a CAS:
//!
//! 1. Freeze the old bucket: its word, then the states of its cells. No grant, renewal or end
//!    succeeds there any more.
//! 2. Copy the leases and marks into fresh cells, in private: a chain for each new bucket.
//! 3. Publish the copies: new bucket `UNINIT -> NORMAL`.
//! 4. When all new buckets of the group are published: old bucket `FROZEN -> DONE`. The winner
//!    frees the old cells.
//!
//! Any thread may do any step, several may do the same one, and none waits for another. `copy.rs`
//! has the steps.
//!
//! A slow thread may copy cells that have been freed. By then all new buckets of the group are
//! published, and none is ever `UNINIT` again. So its copies are never published.

use scopeguard::{ScopeGuard, guard};

use super::array::{Array, Bucket};
use super::bucket::{DONE, FROZEN, REBUILD, UNINIT};
use super::fetch::CHUNK;
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, Table};
use crate::sync::failpoint::failpoint;
use crate::sync::{Arc, Ordering};
use crate::types::{Tick, Token};

/// Groups that one refill or spill helps to move. A group that moves with its neighbours costs a
/// fraction of one that an operation has to move by itself, so a resize should be over soon.
const HELP: usize = 512;
/// A table shrinks only if it has more than this many buckets for each cell handed out.
const SHRINK_ABOVE: usize = 16;

/// The fewest buckets for that many cells.
///
/// Two leases in one bucket cost as much as five pairs. So a sparse array is worth its memory while
/// it leaves most of a core's cache to the program: it has 8 buckets for each cell up to 256 KiB,
/// 3 up to 4 MiB, and 1.5 beyond. Twice as many there would make grants somewhat faster, but add a
/// fifth to the memory of a lease.
pub(crate) fn buckets_for(cells: usize) -> usize {
    let thrice = cells.saturating_mul(3);
    match cells {
        // Small tables stay small.
        ..=64 => thrice,
        65..=512 => 1 << 11,
        513..=0x1000 => 8 * cells,
        _ => thrice.clamp(1 << 15, 1 << 19).max(thrice / 2),
    }
}

/// Whether the array should shrink. It then has room for half as many cells again.
fn is_oversized(buckets: usize, cells: usize) -> bool {
    cells.saturating_mul(SHRINK_ABOVE) < buckets && buckets_for(cells + cells / 2) <= buckets / 2
}

fn groups(child: &Array, parent: &Array) -> usize {
    child.len().min(parent.len())
}

/// A bucket of the parent array that is about to move.
#[derive(Clone, Copy)]
struct OldBucket<'a, L: Layout> {
    bucket: Bucket<'a>,
    /// Its word after the freeze: `FROZEN`, or `DONE` if another thread has moved it.
    frozen: BucketWord<L>,
}

impl<'a, L: Layout> OldBucket<'a, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn at(parent: &'a Array, index: usize) -> Self {
        Self {
            bucket: parent.at(index),
            frozen: BucketWord::UNINIT,
        }
    }
}

impl<L: Layout> Table<L> {
    /// Called when the bucket of `hash` in the thread's array is not `NORMAL`. Finishes what is
    /// under way there, or switches the thread to the newest array. The caller then tries again.
    #[cold]
    pub(crate) fn help_bucket(&self, local: &mut TableLocal, hash: u64) {
        let array = Arc::clone(&local.array);
        match array.bucket(hash).load::<L>().flag() {
            UNINIT => {
                if let Some(parent) = array.parent.load() {
                    self.move_groups(local, &array, &parent, array.index(hash), 1);
                }
            }
            REBUILD => self.finish_rebuild(local, &array, array.index(hash)),
            FROZEN | DONE => {
                // Rule `fresh-arrays`: operations look for a newer array only here.
                local.see(self.newest());
                debug_assert!(
                    !Arc::ptr_eq(&local.array, &array),
                    "only a child's move freezes"
                );
            }
            _ => {}
        }
    }

    /// Starts a resize if the number of cells in use requires one, or helps one under way.
    pub(crate) fn keep_sized(&self, local: &mut TableLocal) {
        let newest = self.newest();
        if newest.parent.is_some() {
            self.help(local, &newest, HELP);
            return;
        }
        let cells_in_use = self.cells_in_use.load(Ordering::Relaxed);
        let buckets = newest.len();
        self.hysteresis.pass(local.tick);
        let is_oversized = is_oversized(buckets, cells_in_use);
        if !is_oversized {
            self.hysteresis.note_use();
        }
        let wanted = if buckets_for(cells_in_use) > buckets {
            self.hysteresis.note_growth(local.tick);
            buckets * 2
        } else if is_oversized
            && buckets > self.min_buckets
            && self.hysteresis.kept_until(buckets).is_none()
        {
            self.hysteresis.note_shrinking(local.tick);
            buckets / 2
        } else {
            return;
        };
        let started = self.resize(&newest, wanted);
        if wanted > buckets {
            failpoint!("resize/growing");
        } else {
            failpoint!("resize/shrinking");
        }
        self.resize_failed.store(!started, Ordering::Relaxed);
        // The thread that turns the wheel continues the resize.
        local.resized = started;
    }

    /// Relaxed: it only decides which resize is started.
    /// Switches the thread to the newest array, and returns its number of buckets. A thread that
    /// seldom does anything would otherwise keep an older one alive.
    pub(crate) fn catch_up(&self, local: &mut TableLocal) -> usize {
        local.see(self.newest());
        local.array.len()
    }

    /// Switches the thread to a newer array, if there is one. Otherwise the thread keeps its stamp.
    pub(crate) fn follow_resize(&self, local: &mut TableLocal) {
        let newest = self.newest();
        if !Arc::ptr_eq(&newest, &local.array) {
            local.see(newest);
        }
    }

    /// Returns a probe of whether any thread still keeps the array that is the newest now.
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(crate) fn watch_newest(&self) -> impl Fn() -> bool + use<L> {
        let newest = Arc::downgrade(&self.newest());
        move || newest.strong_count() > 0
    }

    /// Moves up to `count` groups of a resize under way; false if there is none.
    pub(crate) fn help_resize(&self, local: &mut TableLocal, count: usize) -> bool {
        let newest = self.newest();
        let resizing = newest.parent.is_some();
        if resizing {
            // After two rounds, the resize waits for a helper that has stalled before it could
            // count its share. One pass over all groups ends it.
            let stalled = newest.cursor.load(Ordering::Relaxed) >= 2 * newest.len();
            let count = if stalled { usize::MAX } else { count };
            self.help(local, &newest, count);
        }
        resizing
    }

    /// The tick at which [`keep_sized`](Self::keep_sized) next has something to do: at once if a
    /// resize is under way, or the table should shrink.
    pub(crate) fn resize_due(&self) -> Option<Tick> {
        let newest = self.newest();
        if newest.parent.is_some() {
            return Some(Tick::ZERO);
        }
        let cells_in_use = self.cells_in_use.load(Ordering::Relaxed);
        // Not if the last one failed: the driver would try for ever.
        let should_shrink = !self.resize_failed.load(Ordering::Relaxed)
            && is_oversized(newest.len(), cells_in_use)
            && newest.len() > self.min_buckets;
        let kept_until = self.hysteresis.kept_until(newest.len());
        kept_until.or(should_shrink.then_some(Tick::ZERO))
    }

    /// The share of a turn of the wheel in the table's size.
    pub(crate) fn tend_size(&self, local: &mut TableLocal, groups: usize) {
        let Some(due) = self.resize_due() else {
            return;
        };
        if due <= local.tick {
            let is_growing = self.is_growing();
            self.keep_sized(local);
            self.help_resize(local, groups);
            // The cells that it has freed would count as used, and keep the table from shrinking.
            // In a table that grows, the thread is about to need them.
            while !is_growing && self.spill(local) {}
        } else if is_oversized(
            self.newest().len(),
            self.cells_in_use.load(Ordering::Relaxed),
        ) {
            self.hysteresis.note_idle_turn();
        }
    }

    fn is_growing(&self) -> bool {
        let newest = self.newest();
        (newest.parent.load()).is_some_and(|parent| parent.len() < newest.len())
    }

    /// Whether [`resize_due`](Self::resize_due) says at once.
    pub(crate) fn wants_resize(&self) -> bool {
        self.resize_due() == Some(Tick::ZERO)
    }

    /// Starts a resize, unless one is under way (rule `one-resize`). False if that can't be done:
    /// no memory, no tokens, or the table is shut.
    #[inline(never)]
    pub(super) fn resize(&self, newest: &Arc<Array>, buckets: usize) -> bool {
        if newest.parent.is_some() {
            return true;
        }
        // A table that is shut gets no new leases, and need not grow.
        !newest.is_shut() && self.replace_array(newest, buckets, false)
    }

    /// Rule `overflow`: makes the thread's array one that can grant the token `wanted`. False if
    /// that can't be done: no memory, or no tokens.
    #[cold]
    pub(crate) fn raise_base(&self, local: &mut TableLocal, wanted: Token) -> bool {
        // Of several threads that need a higher base, the highest counts. Relaxed: if another
        // thread makes the next array without seeing this, the loop finds its base too low, and
        // replaces it again.
        self.need_base.fetch_max((wanted - 1).0, Ordering::Relaxed);
        loop {
            let newest = self.newest();
            let enough = newest.base + newest.version_limit >= wanted;
            if !enough {
                self.help(local, &newest, newest.len());
                if !self.resize(&newest, newest.len()) {
                    return false;
                }
                // The thread that turns the wheel continues the resize.
                local.resized = true;
            }
            local.see(newest);
            if enough {
                return true;
            }
        }
    }

    fn help(&self, local: &mut TableLocal, child: &Arc<Array>, count: usize) {
        let Some(parent) = child.parent.load() else {
            return;
        };
        let groups = groups(child, &parent);
        let count = count.min(groups);
        // The cursor goes round until the resize is over. So if a helper stalls, others move its
        // share too.
        let start = child.cursor.fetch_add(count, Ordering::Relaxed);
        self.move_groups(local, child, &parent, start, count);
        if count == groups {
            // This thread has seen every parent bucket `DONE`. Another one may not have counted its
            // last bucket yet.
            child.parent.clear();
        }
    }

    /// Moves `count` groups from `start` on, and wraps after the last.
    fn move_groups(
        &self,
        local: &mut TableLocal,
        child: &Array,
        parent: &Array,
        start: usize,
        count: usize,
    ) {
        let groups = groups(child, parent);
        debug_assert!(child.len().max(parent.len()) <= 2 * groups);
        debug_assert!(count <= groups, "one call moves no group twice");
        // Rule `one-resize`: each old bucket is counted once, by the winner of its `DONE`. So the
        // subtraction picks one thread, the last, to end the resize. Partners: the subtractions of
        // the other helpers; it acquires all that they have done.
        let mut done = guard(0, |done| {
            if done > 0 && child.left.fetch_sub(done, Ordering::AcqRel) == done {
                child.parent.clear();
            }
        });
        for group in start..start + count {
            let low = group & (groups - 1);
            let high = low + groups;
            if count >= CHUNK && (group - start).is_multiple_of(CHUNK) {
                self.fetch_for_move(parent, low + CHUNK);
                if parent.len() > groups {
                    self.fetch_for_move(parent, high + CHUNK);
                }
            }
            if child.len() > groups {
                let old = &mut [OldBucket::at(parent, low)];
                self.move_group(local, parent, old, child, [low, high], &mut done);
            } else if parent.len() > groups {
                // Rule `shrink`.
                let old = &mut [OldBucket::at(parent, low), OldBucket::at(parent, high)];
                self.move_into_one(local, parent, old, child, low, &mut done);
            } else {
                let old = &mut [OldBucket::at(parent, low)];
                self.move_into_one(local, parent, old, child, low, &mut done);
            }
        }
    }

    /// Moves a group that has one new bucket. That is rarer than growth, so both kinds of such
    /// groups share one copy of the code.
    #[inline(never)]
    fn move_into_one(
        &self,
        local: &mut TableLocal,
        parent: &Array,
        old: &mut [OldBucket<'_, L>],
        child: &Array,
        new: usize,
        done: &mut usize,
    ) {
        self.move_group(local, parent, old, child, [new], done);
    }

    /// Rule `copy`: the four steps, from those old buckets to those new ones. Counts the buckets
    /// that it turns `DONE`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn move_group<const NEW: usize>(
        &self,
        local: &mut TableLocal,
        parent: &Array,
        old: &mut [OldBucket<'_, L>],
        child: &Array,
        new: [usize; NEW],
        done: &mut usize,
    ) {
        debug_assert_eq!(
            parent.len() / old.len(),
            child.len() / NEW,
            "both arrays have as many groups"
        );
        for OldBucket { bucket, frozen } in &mut *old {
            *frozen = self.freeze(*bucket);
            failpoint!("resize/frozen");
        }
        // If one is `DONE`, all new buckets are published already.
        if old.iter().all(|old| old.frozen.flag() == FROZEN) {
            let mut copying = self.copying(local);
            let split = if NEW > 1 { parent.len() as u64 } else { 0 };
            let mut version = 0;
            for &OldBucket { bucket, frozen } in &*old {
                // Rule `word-release`: above every token that was granted there.
                version = version.max((parent.base + frozen.version() + 1).count_above(child.base));
                self.copy_chain(&mut copying, bucket, frozen, split, |_| ());
            }
            failpoint!("resize/copied");
            for (chain, index) in new.into_iter().enumerate() {
                // Publishes the new bucket. Races with the other helpers only: any operation that
                // meets `UNINIT` becomes one. A loser drops that chain and goes on, since the
                // bucket is published either way.
                copying
                    .copies
                    .publish(chain, child.at(index), BucketWord::<L>::UNINIT, version);
                failpoint!("resize/published");
            }
        }
        for &OldBucket { bucket, frozen } in &*old {
            // Publishes: all new buckets of the group are published. Races with the other helpers
            // only. The winner counts the bucket and frees the old chain; a loser has nothing left
            // to do.
            if frozen.flag() == FROZEN && bucket.change(frozen, frozen.with_flag(DONE)) {
                *done += 1;
                let unfreed = guard(&mut *local, |local| self.free_chain(local, frozen.cell()));
                failpoint!("resize/done");
                self.free_chain(ScopeGuard::into_inner(unfreed), frozen.cell());
            }
        }
    }
}
