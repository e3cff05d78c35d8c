//! Walks along the chain of a bucket, and the cells that one CAS has unlinked from it.
//!
//! A walk may follow a cell that has been freed and linked elsewhere, even into a cycle. So each
//! walk loads the bucket again from time to time (rule `bounded-walks`), and its result is valid
//! only if the word is unchanged.

use super::array::Bucket;
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, ChainHead, Table, WALK_CHECK};

impl<L: Layout> Table<L> {
    /// Frees the cells from `from` to just before `to`, which this thread's CAS has unlinked.
    #[cold]
    pub(super) fn free_skipped(&self, local: &mut TableLocal, from: u32, to: u32) {
        let mut at = from;
        while at != to {
            let cell = self.cell(at);
            let next = cell.next();
            let state = cell.state::<L>();
            if state.is_killed() {
                // Rule `skipped-cells`: the killing thread may not have reported yet. Whichever
                // thread wins, the cell is `DEAD` afterwards, and this thread frees it.
                self.report_once(local, cell, state);
            }
            self.give_cell(local, at);
            at = next;
        }
    }

    /// The chain that stays when the first cell of `word` is unlinked, with the dead cells behind
    /// it. It begins with a lease or a mark, or is empty; a hint is trusted for that. `None` if the
    /// bucket has changed meanwhile.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn first_kept(
        &self,
        bucket: Bucket<'_>,
        word: BucketWord<L>,
        behind: ChainHead,
    ) -> Option<ChainHead> {
        debug_assert!(word.is_normal(), "a chain that is being copied is fixed");
        // Rule `hints`.
        if word.head().has_hint() {
            return Some(behind);
        }
        let mut at = behind;
        let mut steps = 0;
        while at.cell() != 0 {
            let cell = self.cell(at.cell());
            if cell.state::<L>().is_kept() {
                break;
            }
            at = cell.behind();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                return None;
            }
        }
        Some(at)
    }

    /// Rule `hints`: makes the end of the first lease look for dead cells behind it. Returns the
    /// word that the bucket has then; `None` if it has changed in another way.
    #[inline]
    pub(super) fn drop_clear(bucket: Bucket<'_>, word: BucketWord<L>) -> Option<BucketWord<L>> {
        if !word.head().is_clear() {
            return Some(word);
        }
        let plain = word.with_head(word.head().without_clear());
        // Publishes: a dead cell may be behind the first. Races with the end of the first lease,
        // which trusts the hint. If this comes first, that CAS fails, and the end walks the chain.
        // If any other change comes first, this fails, and the caller's cell may be in front by
        // now.
        bucket.change(word, plain).then_some(plain)
    }

    /// Checks each promise of rule `hints` in a chain that no thread changes.
    #[cfg(all(test, not(tenure_shuttle)))]
    pub(super) fn assert_hints(&self, mut head: ChainHead) {
        let unmarked = head.is_clear().then(|| self.cell(head.cell()).key());
        let first = head;
        while head.cell() != 0 {
            let cell = self.cell(head.cell());
            if head.is_alone() {
                assert!(cell.next() == 0 && head.suggests(self.hash(cell.key())));
            }
            let is_its_mark = cell.state::<L>().is_mark() && Some(cell.key()) == unmarked;
            assert!(head == first || !is_its_mark, "a mark is hidden");
            head = cell.behind();
            assert!(!head.is_clear(), "a link keeps CLEAR");
        }
        assert_eq!(head, ChainHead::EMPTY);
    }

    /// Whether that cell is the second and last of the chain of `word`, behind a lease. Then the
    /// bucket has no mark.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_tail(&self, bucket: Bucket<'_>, word: BucketWord<L>, cell: u32) -> bool {
        let first = self.cell(word.cell());
        let behind = first.behind();
        word.is_normal()
            && behind.is_alone()
            && behind.cell() == cell
            && first.state::<L>().is_held()
            && bucket.load_in_order::<L>() == word
    }

    /// Whether the chain of `word` links the cell; `None` if the bucket has changed meanwhile.
    #[inline]
    pub(super) fn links(&self, bucket: Bucket<'_>, word: BucketWord<L>, cell: u32) -> Option<bool> {
        let mut at = word.cell();
        let mut steps = 0;
        while at != 0 && at != cell {
            at = self.cell(at).next();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                return None;
            }
        }
        (bucket.load_in_order::<L>() == word).then_some(at == cell)
    }
}
