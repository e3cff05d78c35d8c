//! An array of buckets: one generation of the table.
//!
//! - Any thread may change a bucket's word, by [`Bucket::change`] only. Ordinary stores fill the
//!   first array, before another thread can see it.
//! - `base`, `version_limit` and `shut` never change, so a thread that has the array needs no
//!   ordering for them.
//! - `grant_limit` is stored without a CAS. A slow thread may put an older, lower limit back: that
//!   only sends the next grant to `token_limit.rs` again.

use crossbeam_utils::CachePadded;

use super::bucket::{BucketWord, ChainHead};
use super::layout::Layout;
use crate::sync::hint::prefetch;
use crate::sync::{Arc, AtomicU64, AtomicUsize, Ordering, SharedArc, zeroed_words};
use crate::types::Token;

/// The buckets of one generation, in a power-of-two number.
///
/// Rule `fresh-arrays`: arrays are never reused. Each resize makes one, with all words `UNINIT`
/// (zero). It is freed when no thread caches it any more. So a thread may work on the array that it
/// last saw, however old: a bucket that has moved says so by its flag.
#[derive(Debug)]
pub(crate) struct Array {
    words: Box<[AtomicU64]>,
    mask: usize,
    /// Tokens of this array are `base + version`.
    pub(crate) base: Token,
    /// The last version that a change may make here: within [`Layout::VERSION_SOFT`] and the range
    /// of tokens.
    pub(crate) version_limit: u64,
    /// The last version that a grant may make here for now: its token is within the token limit. A
    /// grant that reaches it calls `token_limit.rs`, which raises it if possible.
    grant_limit: AtomicU64,
    /// Nothing is ever granted here.
    shut: bool,
    /// The array that the leases of this one come from; none once they all have moved.
    pub(crate) parent: SharedArc<Array>,
    /// Parent buckets that are not `DONE` yet. The thread that counts the last one ends the resize.
    pub(crate) left: CachePadded<AtomicUsize>,
    /// The next group of buckets that a helper moves.
    pub(crate) cursor: CachePadded<AtomicUsize>,
}

/// The tokens that a new array grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    /// Those up to this one need no check of the token limit.
    UpTo(Token),
    /// None, ever.
    Shut,
}

impl Array {
    /// `None` if the allocation fails. The words are zero pages, which take no memory until they
    /// are written.
    pub(crate) fn new<L: Layout>(
        buckets: usize,
        base: Token,
        parent: Option<Arc<Array>>,
        allowed: Allowed,
    ) -> Option<Self> {
        debug_assert!(buckets.is_power_of_two());
        debug_assert!(
            parent.as_ref().is_none_or(|parent| parent.base < base),
            "rule `word-release`: bases rise"
        );
        let left = parent.as_ref().map_or(0, |parent| parent.len());
        let version_limit = L::VERSION_SOFT.min(super::MAX_TOKEN.count_above(base));
        let grant_limit = match allowed {
            Allowed::UpTo(last) => version_limit.min(last.count_above(base)),
            Allowed::Shut => 0,
        };
        Some(Self {
            words: zeroed_words(buckets)?,
            mask: buckets - 1,
            base,
            version_limit,
            grant_limit: AtomicU64::new(grant_limit),
            shut: allowed == Allowed::Shut,
            parent: SharedArc::new(parent),
            left: AtomicUsize::new(left).into(),
            cursor: AtomicUsize::new(0).into(),
        })
    }

    /// The first generation: every bucket `NORMAL` and empty.
    pub(crate) fn first<L: Layout>(buckets: usize, base: Token, allowed: Allowed) -> Option<Self> {
        let array = Self::new::<L>(buckets, base, None, allowed)?;
        for word in &array.words {
            word.store(
                BucketWord::<L>::new(0, ChainHead::EMPTY).0,
                Ordering::Release,
            );
        }
        Some(array)
    }

    /// The last version that a grant may make without reading the token limit.
    ///
    /// Relaxed: a stale limit is only lower, or the table is being shut, and its buckets move away.
    #[inline]
    pub(crate) fn grant_limit(&self) -> u64 {
        self.grant_limit.load(Ordering::Relaxed)
    }

    /// Whether nothing is ever granted here.
    pub(crate) fn is_shut(&self) -> bool {
        self.shut
    }

    /// Lets grants make tokens up to that one. The array is not shut.
    pub(crate) fn allow(&self, token: Token) {
        debug_assert!(!self.shut);
        let limit = self.version_limit.min(token.count_above(self.base));
        self.grant_limit.store(limit, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.words.len()
    }

    #[inline]
    pub(crate) fn index(&self, hash: u64) -> usize {
        hash as usize & self.mask
    }

    #[inline]
    pub(crate) fn bucket(&self, hash: u64) -> Bucket<'_> {
        self.at(hash as usize)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn at(&self, index: usize) -> Bucket<'_> {
        // Not by `[]`, which keeps the length in a register for its message.
        Bucket(
            self.words
                .get(index & self.mask)
                .expect("the mask is below the length"),
        )
    }
}

/// One bucket's atomic word.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket<'a>(&'a AtomicU64);

impl Bucket<'_> {
    #[inline]
    pub(crate) fn prefetch(self) {
        prefetch(self.0);
    }

    #[inline]
    pub(crate) fn load<L: Layout>(self) -> BucketWord<L> {
        BucketWord::from_raw(self.0.load(Ordering::Acquire))
    }

    /// Loads in the total order of all sequentially consistent accesses; see "Orderings" in
    /// `table.rs`.
    #[inline]
    pub(crate) fn load_in_order<L: Layout>(self) -> BucketWord<L> {
        #[cfg(tenure_loom)]
        crate::sync::fence(Ordering::SeqCst);
        BucketWord::from_raw(self.0.load(Ordering::SeqCst))
    }

    /// One CAS on the whole word. No word repeats (`bucket.rs`), so success proves that the chain
    /// is the one that the caller has read under `from`. It proves nothing about the states of its
    /// cells.
    ///
    /// Partner: the acquire in [`load`](Self::load). A thread that reads the new word sees all that
    /// was written to the cells that it links. Success is also sequentially consistent, for the
    /// pairs in "Orderings" in `table.rs`.
    #[inline]
    pub(crate) fn change<L: Layout>(self, from: BucketWord<L>, to: BucketWord<L>) -> bool {
        self.0
            .compare_exchange(from.0, to.0, Ordering::SeqCst, Ordering::Acquire)
            .is_ok()
    }
}
