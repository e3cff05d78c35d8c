//! The locks of a transaction, in the order in which they were taken.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::queue::Acquired;
use crate::table::Handle;
use crate::types::{Key, Mode, Token};

/// More locks than this have an index. Fewer are searched one by one, if a key may be among them.
pub(super) const FEW: usize = 128;
/// So many locks that the filter does not know are searched rather than added to it.
const SCANNED: usize = 16;
/// The first capacity of the list.
const FIRST: usize = 16;
/// Another transaction has taken the lock.
const RESUMED: u32 = 1 << 31;
// As documented.
const _: () = assert!(size_of::<LockOfList>() == 48);

/// One key, position or range.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockOfList {
    pub(super) key: Key,
    /// 0 if the lock was released early, and left a hole.
    pub(super) token: Token,
    /// Where the lease was granted. If it has changed since, its release takes longer.
    pub(super) handle: Handle,
    /// The code of its mode.
    mode: u32,
    /// [`RESUMED`]. The other bits are those of a position: the number of ranges that the
    /// transaction had locked at its grant.
    ranges: u32,
}

impl LockOfList {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(key: Key, mode: Mode, acquired: &Acquired) -> Self {
        Self {
            key,
            token: acquired.token,
            handle: acquired.handle,
            mode: mode.code() as u32,
            ranges: 0,
        }
    }

    pub(super) fn mode(&self) -> Mode {
        Mode::from_code(self.mode.into())
    }

    pub(super) fn is_permit(&self) -> bool {
        matches!(self.mode(), Mode::Permit { .. })
    }

    pub(super) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode.code() as u32;
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.ranges & RESUMED != 0
    }

    pub(super) fn set_resumed(&mut self, is_resumed: bool) {
        self.ranges = self.ranges & !RESUMED | if is_resumed { RESUMED } else { 0 };
    }

    /// Whether the transaction had locked so many ranges at the grant.
    pub(super) fn follows_ranges(&self, count: u32) -> bool {
        (self.ranges ^ count) & !RESUMED == 0
    }

    pub(super) fn set_ranges(&mut self, count: u32) {
        self.ranges = self.ranges & RESUMED | count & !RESUMED;
    }

    pub(super) fn name(&self) -> (Key, Token) {
        (self.key, self.token)
    }
}

/// A Bloom filter of keys: it has all that were added, and some others. Most keys of a transaction
/// are locked once, and need not be searched for among the others.
#[derive(Debug, Default)]
struct KeyFilter([u64; 8]);

impl KeyFilter {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn bit_of(key: Key) -> (usize, u64) {
        let raw = key.as_raw();
        let mixed = (raw as u64 ^ (raw >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 55;
        ((mixed >> 6) as usize, 1 << (mixed & 63))
    }
}

/// A lock keeps its index in the list until the list is compacted.
#[derive(Debug, Default)]
pub(super) struct LockList {
    locks: Vec<LockOfList>,
    /// `seen` and `by_key` cover the locks before this index. A lock on a free key needs neither,
    /// and does not update them.
    known: usize,
    /// The keys of those locks, and maybe others.
    seen: KeyFilter,
    /// The number of holes, which released locks have left.
    holes: usize,
    /// The indexes of the keys, if the list is longer than [`FEW`].
    #[expect(clippy::box_collection, reason = "most transactions have none")]
    by_key: Option<Box<HashMap<Key, usize, RandomState>>>,
}

impl LockList {
    pub(super) fn len(&self) -> usize {
        self.locks.len() - self.holes
    }

    /// The locks and the holes between them, at their indexes.
    #[inline]
    pub(super) fn with_holes(&self) -> &[LockOfList] {
        &self.locks
    }

    /// The locks from that index on.
    pub(super) fn from(&self, first: usize) -> impl Iterator<Item = &LockOfList> {
        self.locks[first..]
            .iter()
            .filter(|lock| lock.token != Token::NONE)
    }

    /// The keys and tokens of all locks.
    pub(super) fn names(&self) -> impl Iterator<Item = (Key, Token)> {
        self.from(0).map(LockOfList::name)
    }

    /// For changes of anything but the key.
    pub(super) fn at(&mut self, index: usize) -> &mut LockOfList {
        &mut self.locks[index]
    }

    pub(super) fn index_of(&self, key: Key) -> Option<usize> {
        let (word, bit) = KeyFilter::bit_of(key);
        let first = match &self.by_key {
            _ if self.seen.0[word] & bit == 0 => self.known,
            Some(by_key) if by_key.contains_key(&key) => return by_key.get(&key).copied(),
            Some(_) => self.known,
            None => 0,
        };
        let mut rest = self.locks[first..].iter();
        Some(first + rest.position(|lock| lock.key == key && lock.token != Token::NONE)?)
    }

    pub(super) fn token_of(&self, key: Key) -> Option<Token> {
        Some(self.locks[self.index_of(key)?].token)
    }

    /// Whether it has a lock on the key. A series of such calls takes constant time for each.
    #[inline]
    pub(super) fn has(&mut self, key: Key) -> bool {
        if self.locks.len() > self.known + SCANNED {
            self.catch_up();
        }
        self.index_of(key).is_some()
    }

    /// Adds a lock. Its key is new, or the earlier lock on it is lost.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(&mut self, lock: LockOfList) {
        debug_assert!(lock.token != Token::NONE, "only a hole has no token");
        if self.locks.len() == self.locks.capacity() {
            self.grow();
        }
        self.locks.push(lock);
        if self.locks.len() > FEW {
            self.catch_up();
        }
    }

    #[cold]
    #[inline(never)]
    fn grow(&mut self) {
        self.locks.reserve(FIRST);
    }

    /// Makes `seen` and `by_key` cover all locks.
    #[cold]
    #[inline(never)]
    fn catch_up(&mut self) {
        debug_assert!(self.known <= self.locks.len(), "it knows only its locks");
        if self.locks.len() > FEW && self.by_key.is_none() {
            self.by_key = Some(Box::default());
            self.known = 0;
        }
        let new = self.locks.iter().enumerate().skip(self.known);
        for (index, lock) in new.filter(|(_, lock)| lock.token != Token::NONE) {
            let (word, bit) = KeyFilter::bit_of(lock.key);
            self.seen.0[word] |= bit;
            if let Some(by_key) = &mut self.by_key {
                by_key.entry(lock.key).or_insert(index);
            }
        }
        self.known = self.locks.len();
    }

    /// Takes out the lock at that index, and leaves a hole.
    pub(super) fn remove(&mut self, index: usize) {
        let lock = &mut self.locks[index];
        debug_assert!(lock.token != Token::NONE, "a hole is counted once");
        lock.token = Token::NONE;
        self.holes += 1;
        if let Some(by_key) = &mut self.by_key {
            by_key.remove(&lock.key);
        }
    }

    /// Takes out the locks from that index on.
    pub(super) fn truncate(&mut self, first: usize) {
        self.known = self.known.min(first);
        for lock in self.locks.drain(first..) {
            match &mut self.by_key {
                _ if lock.token == Token::NONE => self.holes -= 1,
                Some(by_key) if by_key.get(&lock.key) >= Some(&first) => {
                    by_key.remove(&lock.key);
                }
                _ => {}
            }
        }
        if first <= FEW {
            self.by_key = None;
        }
        if first == 0 {
            self.seen = KeyFilter::default();
        }
    }

    /// Takes out all locks of a transaction that has ended.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.locks.clear();
        self.known = 0;
    }

    pub(super) fn is_small(&self) -> bool {
        self.locks.capacity() <= FEW
    }

    /// Makes a small list that was cleared a new one.
    #[inline]
    pub(super) fn reset(&mut self) {
        debug_assert!(self.locks.is_empty() && self.known == 0, "it was cleared");
        debug_assert!(self.by_key.is_none(), "a small list has no index");
        self.seen = KeyFilter::default();
        self.holes = 0;
    }

    /// Closes the holes if they are the greater part, and returns whether it has. `indices` are
    /// rising indexes, which move with their locks.
    pub(super) fn compact<'m>(&mut self, indices: impl Iterator<Item = &'m mut usize>) -> bool {
        if self.holes <= self.len() + FIRST {
            return false;
        }
        let mut old = 0;
        let mut new = 0;
        for index in indices {
            new += self.locks[old..*index]
                .iter()
                .filter(|lock| lock.token != Token::NONE)
                .count();
            old = std::mem::replace(index, new);
        }
        let locks = std::mem::take(self);
        for lock in locks.from(0) {
            self.push(*lock);
        }
        debug_assert_eq!(self.len(), locks.len(), "each hole was counted");
        true
    }
}
