//! Rule `by-key`: a lease is looked up by its key; and the walk over all leases.
//!
//! A cell may be recycled while it is read. So a look-up loads the bucket again after it has read
//! the cell, and the result is valid only if the word is the one that the walk began with. It may
//! be out of date a moment later: callers that change the lease do so by a CAS on the exact state
//! that was found.

use super::array::{Array, Bucket};
use super::bucket::{DONE, FROZEN};
use super::cell::{Cell, CellContents, CellLink, CellState, EXCLUSIVE};
use super::layout::Layout;
use super::local::TableLocal;
use super::release::LeaseMiss;
use super::{BucketWord, ChainHead, GrantId, Handle, Table, WALK_CHECK};
use crate::Key;
use crate::types::{SharedSort, Tick, Token};

/// A lease found in its bucket. The bucket's word was the same before and after the walk. The
/// deadline of the lease may have passed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundLease<L: Layout> {
    hash: u64,
    pub(crate) cell: u32,
    pub(crate) state: CellState<L>,
    pub(crate) contents: CellContents,
    /// The era of the deadline, and the chain behind the cell.
    pub(super) link: CellLink,
    /// The bucket's word at the end of the walk.
    pub(super) word: BucketWord<L>,
}

/// No lease of the key with a deadline; the last token of its bucket, and whether the key's queue
/// has to be asked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NotFound {
    newest: Token,
    pub(crate) marked: bool,
}

impl<L: Layout> FoundLease<L> {
    pub(crate) fn handle(&self) -> Handle {
        let head = ChainHead::over(self.link.behind(), self.cell, self.hash);
        Handle::new(self.hash, head, self.state).of_mode(self.contents.mode.get())
    }
}

impl NotFound {
    /// The reason why the key has no live lease with that token.
    ///
    /// The table keeps nothing of a lease that is over, only the last token of the bucket. So a
    /// token that another key of the bucket was given reads as expired here. It names no live lease
    /// of this key in either case.
    pub(crate) fn ended(self, token: Token) -> LeaseMiss {
        if self.marked {
            LeaseMiss::Queued
        } else {
            self.over(token)
        }
    }

    /// The reason why neither the table nor the key's queue has a live lease with that token.
    pub(crate) fn over(self, token: Token) -> LeaseMiss {
        if token > self.newest {
            LeaseMiss::NeverGranted
        } else {
            LeaseMiss::Expired
        }
    }
}

/// The result of [`Table::collect`].
#[derive(Debug, Default)]
pub(crate) struct Collected {
    pub(crate) leases: Vec<CellContents>,
    /// The keys that have a queue, or a session's lease.
    pub(crate) marked: Vec<Key>,
}

impl Collected {
    fn truncate(&mut self, leases: usize, marked: usize) {
        self.leases.truncate(leases);
        self.marked.truncate(marked);
    }
}

/// A lease that a short walk has found. Values read from its cell are valid only if
/// [`is_current`](Self::is_current) holds afterwards.
#[derive(Clone, Copy)]
pub(crate) struct UnconfirmedLease<'t, 'a, L: Layout> {
    bucket: Bucket<'a>,
    pub(super) word: BucketWord<L>,
    pub(super) cell: Cell<'t>,
    pub(super) state: CellState<L>,
}

impl<L: Layout> UnconfirmedLease<'_, '_, L> {
    /// Whether the bucket is still as it was before the walk.
    #[inline]
    pub(super) fn is_current(&self) -> bool {
        self.bucket.load_in_order::<L>() == self.word
    }

    /// The lease, if it is the only one of its key and the bucket is unchanged.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn only_lease(&self, key: Key) -> Option<CellContents> {
        // Behind a lease that may be shared there could be others of the key.
        if !self.state.is_exclusive() && self.cell.next() != 0 {
            return None;
        }
        let found = self.cell.contents_of(key, self.state);
        self.is_current().then_some(found)
    }
}

impl<L: Layout> Table<L> {
    /// False only if the key has no lease and no mark. Changes nothing and takes no lock, so it
    /// gives up at a bucket that is being copied.
    #[inline]
    pub(crate) fn may_have(&self, local: &TableLocal, key: Key) -> bool {
        let bucket = local.array.bucket(self.hash(key));
        let word = bucket.load_in_order::<L>();
        if !word.is_normal() {
            return true;
        }
        let mut at = word.cell();
        for _ in 0..WALK_CHECK {
            if at == 0 {
                // Rule `by-key`.
                return bucket.load_in_order::<L>() != word;
            }
            let cell = self.cell(at);
            if cell.state::<L>().is_kept() && cell.key() == key {
                break;
            }
            at = cell.next();
        }
        true
    }

    /// The newest lease of the key, if it is one of the first `few` cells of its bucket, and all
    /// before it are leases. `None` says nothing: ask [`find`](Self::find).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_fast<'t, 'a>(
        &'t self,
        array: &'a Array,
        key: Key,
        hash: u64,
        few: usize,
    ) -> Option<UnconfirmedLease<'t, 'a, L>> {
        let bucket = array.bucket(hash);
        let word = bucket.load::<L>();
        if !word.is_normal() {
            return None;
        }
        self.find_fast_in(bucket, word, key, few)
    }

    /// The walk of [`find_fast`](Self::find_fast), in the chain of a `NORMAL` word.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_fast_in<'t, 'a>(
        &'t self,
        bucket: Bucket<'a>,
        word: BucketWord<L>,
        key: Key,
        few: usize,
    ) -> Option<UnconfirmedLease<'t, 'a, L>> {
        debug_assert!(word.is_normal(), "the caller has checked the flag");
        let mut at = word.cell();
        for _ in 0..few {
            // The null cell, at the end of the chain, is never held.
            let cell = self.cell(at);
            let state = cell.state::<L>();
            if !state.is_held() {
                return None;
            }
            if cell.key() == key {
                return Some(UnconfirmedLease {
                    bucket,
                    word,
                    cell,
                    state,
                });
            }
            at = cell.next();
        }
        None
    }

    /// The only lease of the key, if [`find_fast`](Self::find_fast) finds it and its deadline
    /// `is_live`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn live_fast(
        &self,
        local: &TableLocal,
        (key, hash): (Key, u64),
        few: usize,
        is_live: impl Fn(Tick) -> bool,
    ) -> Option<CellContents> {
        let candidate = self.find_fast(&local.array, key, hash, few)?;
        candidate
            .only_lease(key)
            .filter(|found| is_live(found.deadline))
    }

    /// The newest lease of the key, even if its deadline has passed.
    pub(crate) fn find(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> Result<FoundLease<L>, NotFound> {
        self.find_where(local, key, hash, |_| true)
    }

    /// The lease that `name` names, even if its deadline has passed.
    pub(crate) fn find_named(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
    ) -> Result<FoundLease<L>, NotFound> {
        self.find_where(local, name.key, name.hash, |lease| name.refers_to(lease))
    }

    /// The newest lease of the key that is `meant`, even if its deadline has passed.
    #[inline]
    pub(super) fn find_where(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        meant: impl Fn(&CellContents) -> bool,
    ) -> Result<FoundLease<L>, NotFound> {
        let ((), found) = self.scan(local, key, hash, |(), found| meant(&found.contents));
        found
    }

    /// All leases of the key, even if their deadlines have passed, in the order of their tokens;
    /// and whether the key has a mark.
    pub(crate) fn all_of(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> (Vec<FoundLease<L>>, bool) {
        loop {
            let (mut all, end) =
                self.scan(local, key, hash, |all: &mut Vec<FoundLease<L>>, found| {
                    all.push(*found);
                    false
                });
            if all
                .iter()
                .all(|lease| self.is_still_held(lease.cell, lease.state))
            {
                all.order_by_key(|lease| lease.contents.token);
                return (all, end.is_err_and(|end| end.marked));
            }
        }
    }

    /// Whether a lease that was seen in a walk is still there, at the end of the walk. If that is
    /// so of all, they were all there at that moment. Otherwise the first of them may have ended
    /// before the last one was read: the end of a lease deep in the chain does not change the
    /// bucket.
    ///
    /// An exclusive lease is the only one of its key.
    fn is_still_held(&self, at: u32, seen: CellState<L>) -> bool {
        if seen.kind() == EXCLUSIVE {
            return true;
        }
        let state = self.cell(at).state_in_order::<L>();
        state.is_lease() && state.life() == seen.life() && state.kind() == seen.kind()
    }

    /// Calls `take` on the leases of the key, from the newest on, until it returns true for one.
    /// Returns that lease, and the value that `take` has built.
    ///
    /// Lock-free; a retry means that the bucket changed. Each try starts with a new value.
    #[inline]
    fn scan<G: Default>(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        take: impl Fn(&mut G, &FoundLease<L>) -> bool,
    ) -> (G, Result<FoundLease<L>, NotFound>) {
        'again: loop {
            let bucket = local.array.bucket(hash);
            let word = bucket.load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, hash);
                continue;
            }
            // A node does not know which tokens were granted elsewhere.
            let newest = Token((local.array.base + word.version()).0 | !local.counter_mask);
            let mut gathered = G::default();
            let mut at = word.cell();
            let mut steps = 0;
            let mut marked = false;
            while at != 0 {
                let cell = self.cell(at);
                let state = cell.state::<L>();
                marked |= state.is_for_queue() && cell.key() == key;
                if state.is_lease() && cell.key() == key {
                    let found = FoundLease {
                        hash,
                        cell: at,
                        state,
                        contents: cell.contents(state),
                        link: cell.link(),
                        word,
                    };
                    // Rule `by-key`. Without this, the cell could be a private one: a grant or a
                    // copy that is not published.
                    if bucket.load_in_order::<L>() != word {
                        continue 'again;
                    }
                    if take(&mut gathered, &found) {
                        return (gathered, Ok(found));
                    }
                }
                at = cell.next();
                steps += 1;
                if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                    continue 'again;
                }
            }
            if bucket.load_in_order::<L>() == word {
                return (gathered, Err(NotFound { newest, marked }));
            }
        }
    }

    /// Collects the leases with a hash that ends in the `bits` low bits of `class`, even if their
    /// deadline has passed, and the keys that have a mark.
    ///
    /// A lease that lasts for the whole call is found exactly once, even if the array is resized
    /// meanwhile.
    pub(crate) fn collect(
        &self,
        local: &mut TableLocal,
        class: usize,
        bits: u32,
        into: &mut Collected,
    ) {
        let class_mask = (1 << bits) - 1;
        'again: loop {
            into.truncate(0, 0);
            let buckets = local.array.len();
            let mut index = class & (buckets - 1);
            while index < buckets {
                // In an array larger than 2^bits the class is several buckets.
                if !self.collect_bucket(local, index, into) {
                    continue 'again;
                }
                index += 1 << bits;
            }
            // In an array smaller than 2^bits, a bucket has the keys of other classes too.
            into.leases
                .retain(|lease| self.hash(lease.key) as usize & class_mask == class);
            into.marked
                .retain(|&key| self.hash(key) as usize & class_mask == class);
            return;
        }
    }

    /// Appends a snapshot of one bucket; false if the thread's array is no longer the newest.
    fn collect_bucket(&self, local: &mut TableLocal, index: usize, into: &mut Collected) -> bool {
        let leases_before = into.leases.len();
        let marked_before = into.marked.len();
        let mut shared = vec![];
        'again: loop {
            into.truncate(leases_before, marked_before);
            shared.clear();
            let bucket = local.array.at(index);
            let word = bucket.load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, index as u64);
                if matches!(word.flag(), FROZEN | DONE) {
                    return false;
                }
                continue;
            }
            let mut at = word.cell();
            let mut steps = 0;
            while at != 0 {
                let cell = self.cell(at);
                let state = cell.state::<L>();
                if state.is_lease() {
                    into.leases.push(cell.contents(state));
                    if !state.is_exclusive() {
                        shared.push((at, state));
                    }
                } else if state.is_for_queue() {
                    into.marked.push(cell.key());
                }
                at = cell.next();
                steps += 1;
                // Rule `bounded-walks`.
                if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                    continue 'again;
                }
            }
            // Rule `by-key`: a shared lease deep in the chain can end without a change of the
            // bucket, so its state is read again.
            if bucket.load_in_order::<L>() == word
                && shared
                    .iter()
                    .all(|&(at, state)| self.is_still_held(at, state))
            {
                return true;
            }
        }
    }
}
