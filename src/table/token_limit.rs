//! Rule `token-limit`: the highest token that may be granted. A table can also be *shut*: then it
//! grants none.
//!
//! A manager with a reservation may grant tokens up to the last one of its block. The fast paths
//! compare with their array's [`grant_limit`](Array::grant_limit) only, and know nothing of blocks.
//! A grant that reaches that limit comes here. The array's limit is first set to the block's
//! *watermark*: the first grant above it requests the next block, and raises the limit to the
//! block's last token. If the next block follows on this one, only the limits rise.
//!
//! # Shutting
//!
//! A lower limit is not enough to shut a table: a thread may have read the old one long ago. So all
//! buckets move to an array that is shut from its creation. When [`Table::shut`] returns, every
//! bucket of the old arrays is `DONE`. A grant that is still under way there fails its
//! compare-and-swap, and is refused by the shut array. Renewals and releases go on.
//!
//! To open the table, all buckets move once more, to an array with a base not below the token
//! before the new block. So every token that is granted there is above all earlier ones. A thread
//! may still set that array's limit by the old token limit. That is harmless: less the new base,
//! the old limit allows no version at all, and the next grant checks the token limit again.
//!
//! | array | token limit | tokens granted |
//! |---|---|---|
//! | open | the block's last token | those of the block |
//! | open, moving to a shut one | 0 | the same, in unmoved buckets (the block is still ours) |
//! | shut | 0 | none |
//! | shut, moving to an open one | 0 | none: the limit of the new array is 0 |
//! | open, all moved | the new block's last token | those above its base, so of the new block |

use super::array::{Allowed, Array};
use super::layout::Layout;
use super::local::TableLocal;
use super::{MAX_TOKEN, Table};
use crate::sync::{Arc, AtomicU64, Ordering};
use crate::types::Token;

/// Groups of buckets that one step of a move takes: less than a tick of work for a thread that has
/// other things to do.
pub(crate) const GROUPS_PER_CALL: usize = 2048;

/// The progress of a move of all buckets.
#[derive(Debug, Default)]
pub(crate) struct MoveProgress {
    moved: usize,
}

#[derive(Debug)]
pub(super) struct TokenLimit {
    /// The greatest token that may be granted.
    last: AtomicU64,
    /// A grant of a greater token than this requests the next block.
    watermark: AtomicU64,
    /// The greatest token that a counter could not be raised to, since no block has it yet
    /// (`raise.rs`).
    wanted: AtomicU64,
}

impl TokenLimit {
    /// Every token there is.
    pub(super) fn all() -> Self {
        Self {
            last: AtomicU64::new(MAX_TOKEN.0),
            watermark: AtomicU64::new(MAX_TOKEN.0),
            wanted: AtomicU64::new(0),
        }
    }

    /// Notes that the next block should reach this token.
    pub(super) fn want(&self, token: Token) {
        // Of several raises the highest counts, in any order. Partner: the acquire in
        // `wanted_beyond`.
        self.wanted.fetch_max(token.0, Ordering::AcqRel);
    }

    /// The greatest token that may be granted without reading this limit.
    pub(super) fn fast_limit(&self) -> Token {
        let watermark = self.watermark.load(Ordering::Acquire);
        Token(watermark.min(self.last.load(Ordering::Acquire)))
    }

    fn set(&self, last: Token, watermark: Token) {
        self.watermark.store(watermark.0, Ordering::Release);
        self.last.store(last.0, Ordering::Release);
    }
}

impl<L: Layout> Table<L> {
    /// Makes the thread's array one that may grant the token `wanted`. False if that can't be done:
    /// the token is not reserved, the table is shut, or there is no memory.
    ///
    /// `next` is the token that would be granted if no particular one were wanted. Only this one
    /// uses up a block: a request for a token beyond the block does not request the next block.
    #[cold]
    pub(super) fn allow(&self, local: &mut TableLocal, wanted: Token, next: Token) -> bool {
        let last = self.last_allowed();
        let watermark = &self.token_limit.watermark;
        let within = if wanted > last { next } else { wanted };
        if within > Token(watermark.load(Ordering::Acquire)) {
            local.wants_block = true;
            // Publishes: the next block has been asked for, so grants may use the rest of this one.
            // Races with `set` for that block: an ordinary store could put the older `last` over
            // its higher watermark. Two threads may both ask, which is harmless. Partner: the
            // acquire in `fast_limit`.
            watermark.fetch_max(last.0, Ordering::AcqRel);
        }
        if wanted > last || local.array.is_shut() {
            return false;
        }
        let far = local.array.base + local.array.version_limit < wanted;
        if far && (!self.raise_base(local, wanted) || local.array.is_shut()) {
            return false;
        }
        local.array.allow(self.token_limit.fast_limit());
        true
    }

    /// All tokens that the newest array grants are above this one.
    pub(crate) fn base(&self) -> Token {
        self.newest().base
    }

    /// The greatest token that may be granted.
    pub(crate) fn last_allowed(&self) -> Token {
        Token(self.token_limit.last.load(Ordering::Acquire))
    }

    /// How far the next block should reach beyond the last one, to have all tokens that counters
    /// are to be raised to.
    pub(crate) fn wanted_beyond(&self) -> u64 {
        let wanted = self.token_limit.wanted.load(Ordering::Acquire);
        Token(wanted).count_above(self.last_allowed())
    }

    /// Allows tokens up to `last`. They follow on those that were allowed before.
    pub(crate) fn extend_allowance(&self, last: Token, watermark: Token) {
        self.token_limit.set(last, watermark);
    }

    /// Shuts a table that no thread has seen yet. False if there is no memory for it.
    pub(crate) fn start_shut(&self) -> bool {
        self.token_limit.set(Token::NONE, Token::NONE);
        let newest = self.newest();
        let shut = Array::first::<L>(newest.len(), newest.base, Allowed::Shut);
        // Publishes the shut array. There is no rival yet, and no lease to move.
        shut.is_some_and(|array| self.current.replace(&newest, Arc::new(array)))
    }

    /// Shuts the table, a step at a time. `None`: call it again. True: from now on nothing is
    /// granted. False: there is no memory for it.
    pub(crate) fn shut(&self, local: &mut TableLocal, progress: &mut MoveProgress) -> Option<bool> {
        self.token_limit.set(Token::NONE, Token::NONE);
        self.move_some(local, progress, true)
    }

    /// Whether the table is shut, and all buckets have moved: then nothing can be granted.
    pub(crate) fn is_shut(&self) -> bool {
        let newest = self.newest();
        newest.is_shut() && !newest.parent.is_some()
    }

    /// Opens a table that is shut, a step at a time like [`shut`](Self::shut): then tokens from
    /// `first` to `last` may be granted.
    pub(crate) fn open(
        &self,
        local: &mut TableLocal,
        progress: &mut MoveProgress,
        (first, last): (Token, Token),
        watermark: Token,
    ) -> Option<bool> {
        // Relaxed: only this thread replaces a shut array, since `resize` refuses to. A maximum,
        // because `raise_base` may have asked for more.
        self.need_base.fetch_max((first - 1).0, Ordering::Relaxed);
        let opened = self.move_some(local, progress, false)?;
        if opened {
            self.token_limit.set(last, watermark);
        }
        Some(opened)
    }

    /// Moves some of the buckets to an array that is `shut`, or else to an open one. True if all
    /// are in one; false if none can be made.
    #[inline(never)]
    fn move_some(
        &self,
        local: &mut TableLocal,
        progress: &mut MoveProgress,
        shut: bool,
    ) -> Option<bool> {
        let newest = self.newest();
        if newest.parent.is_some() {
            // After a whole round, the rest is being moved by other threads, which may have
            // stalled. So this thread moves everything that is left, without waiting for them.
            let is_round = progress.moved >= newest.len();
            let groups = if is_round {
                usize::MAX
            } else {
                GROUPS_PER_CALL
            };
            self.help_resize(local, groups);
            progress.moved = progress.moved.saturating_add(groups);
            return None;
        }
        progress.moved = 0;
        if newest.is_shut() == shut {
            return Some(true);
        }
        let succeeds = self.replace_array(&newest, newest.len(), shut);
        if succeeds { None } else { Some(false) }
    }

    /// Starts a move of all buckets: replaces the newest array by a child. The newest
    /// has no parent. False if that can't be done: no memory, or no tokens.
    #[inline(never)]
    pub(super) fn replace_array(&self, newest: &Arc<Array>, buckets: usize, shut: bool) -> bool {
        // One more than the old base: then every token of the new array is above the old one's of
        // the same version, and copies need not raise versions.
        let base = (newest.base + 1).max(Token(self.need_base.load(Ordering::Relaxed)));
        if base >= MAX_TOKEN {
            return false;
        }
        let allowed = if shut {
            Allowed::Shut
        } else {
            Allowed::UpTo(self.token_limit.fast_limit())
        };
        let parent = Some(Arc::clone(newest));
        let Some(array) = Array::new::<L>(buckets, base, parent, allowed) else {
            return false;
        };
        // Rule `fresh-arrays`: publishes the array, and so starts the move. Races with other
        // threads that resize, raise the base or shut the table. The loser drops its array, which
        // no thread has seen. A caller that needs a certain base, or a shut array, checks the
        // winner's and tries again. Partner: the load in `newest`.
        self.current.replace(newest, Arc::new(array));
        true
    }
}
