//! Light leases: plain leases that a queue holds in a few words each.
//!
//! A queue grants one to each waiter, and to each further sharer of a crowded key; its lanes hold
//! them too (`lanes.rs`). Most are only released. Any other operation on the key first *inflates*
//! all of them: it makes a `Holder` of each. That happens to a lease once at most. So only the
//! grant, the release, `serve` and the search for deadlocks handle light leases, all under the lock
//! of the queue.

use std::collections::VecDeque;
use std::ops::Range;

use crate::sync::MODELLED;
use crate::table::Contents;
use crate::types::{Key, Mode, ModeBits, OwnerId, Tick, Timestamp, Token};

/// A queue has this many light leases at most, since a release moves up to half of them.
pub(super) const MOST: usize = 1_024;

/// A lease that the table could hold, and that is no permit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Light {
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    pub(crate) deadline: Tick,
    pub(crate) mode: ModeBits,
    /// When it was granted, or [`UNKNOWN_TIME`](crate::table::UNKNOWN_TIME).
    pub(super) granted: Timestamp,
}

impl Light {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn of(lease: &Contents, granted: Timestamp) -> Self {
        Self {
            granted,
            token: lease.token,
            owner: lease.owner,
            deadline: lease.deadline,
            mode: lease.mode,
        }
    }

    #[inline]
    pub(crate) fn is_exclusive(&self) -> bool {
        self.mode.kind() == Mode::Exclusive.kind()
    }

    pub(crate) fn contents(&self, key: Key) -> Contents {
        Contents {
            key,
            token: self.token,
            owner: self.owner,
            deadline: self.deadline,
            mode: self.mode,
        }
    }
}

/// The readers of a plain lock that are only counted. Each has a token of its own, but the queue
/// holds one lease for all, which the last of them releases.
///
/// A lease can't be counted like that: it has an owner and a deadline, and its token may end it.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    count: usize,
    /// The token of that lease.
    lease: Token,
}

impl Readers {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The number of readers, less the one that their lease stands for.
    pub(crate) fn further(&self) -> usize {
        self.count.saturating_sub(1)
    }

    /// Counts a reader. True if it is the first: then the caller holds the lease with its token.
    #[inline]
    pub(crate) fn enter(&mut self, token: Token) -> bool {
        if self.is_empty() {
            self.lease = token;
        }
        self.count += 1;
        self.count == 1
    }

    /// Uncounts a reader. For the last one, returns the token of the lease to release.
    #[inline]
    pub(crate) fn leave(&mut self) -> Option<Token> {
        self.count -= 1;
        self.is_empty().then_some(self.lease)
    }
}

/// Tokens that the queue of a plain lock has taken from its bucket in advance, so that most of its
/// grants leave the bucket alone.
///
/// A token that the table issues later is higher. So the queue discards these before such a grant.
#[derive(Debug, Default)]
pub(crate) struct Reserved(Range<u64>);

impl Reserved {
    /// The number of tokens that are taken at once.
    pub(crate) const AT_ONCE: u64 = if MODELLED { 3 } else { 32 };

    /// The next token. If none is left, `reserve` returns the last of the next ones.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn next(&mut self, reserve: impl FnOnce() -> Option<Token>) -> Option<Token> {
        if self.0.is_empty() {
            let end = reserve()?.0 + 1;
            self.0 = end - Self::AT_ONCE..end;
        }
        self.0.next().map(Token)
    }

    #[inline]
    pub(crate) fn discard(&mut self) {
        self.0.end = 0;
    }
}

/// The light leases of a key.
#[derive(Debug)]
pub(crate) struct Lights {
    by_token: VecDeque<Light>,
    /// None of them expires before this tick.
    due: Tick,
}

impl Default for Lights {
    fn default() -> Self {
        Self {
            by_token: VecDeque::new(),
            due: Tick::ENDLESS,
        }
    }
}

impl Lights {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.is_empty()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.by_token.len()
    }

    /// A tick before which none of them expires.
    #[inline]
    pub(crate) fn due(&self) -> Tick {
        self.due
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Light> {
        self.by_token.iter()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn oldest(&self) -> Option<&Light> {
        self.by_token.front()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn replace_only(&mut self, new: Light) {
        debug_assert_eq!(self.len(), 1);
        self.due = new.deadline;
        self.by_token[0] = new;
    }

    /// Whether the oldest of them blocks that mode, and is live at that tick.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn blocks(&self, mode: Mode, tick: Tick) -> bool {
        self.due > tick
            && self
                .oldest()
                .is_some_and(|lease| mode.excluded_kinds() >> lease.mode.kind() & 1 == 1)
    }

    #[inline(never)]
    fn index_of(&self, token: Token) -> Option<usize> {
        let index = self
            .by_token
            .binary_search_by_key(&token, |lease| lease.token);
        index.ok()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn get(&self, token: Token) -> Option<&Light> {
        match self.by_token.front()? {
            oldest if oldest.token == token => Some(oldest),
            _ => self.by_token.get(self.index_of(token)?),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn insert(&mut self, new: Light) {
        debug_assert!(self.len() < MOST, "a full list is inflated first");
        self.due = self.due.min(new.deadline);
        if self
            .by_token
            .back()
            .is_none_or(|lease| lease.token < new.token)
        {
            self.by_token.push_back(new);
        } else {
            self.insert_slow(new);
        }
    }

    #[inline(never)]
    fn insert_slow(&mut self, new: Light) {
        let index = self
            .by_token
            .partition_point(|lease| lease.token < new.token);
        self.by_token.insert(index, new);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn remove(&mut self, token: Token) -> Option<Light> {
        let old = if self.by_token.front()?.token == token {
            self.by_token.pop_front()
        } else if self.by_token.back()?.token == token {
            self.by_token.pop_back()
        } else {
            self.by_token.remove(self.index_of(token)?)
        };
        if self.is_empty() {
            self.due = Tick::ENDLESS;
        }
        old
    }

    /// Takes out the oldest.
    pub(super) fn pop(&mut self) -> Option<Light> {
        self.remove(self.by_token.front()?.token)
    }
}
