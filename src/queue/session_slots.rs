//! The leases of a session that the table holds.
//!
//! Each has a slot in a list, and its cell in the table names that slot. So adding one and taking
//! it out takes no search.

use crate::table::GrantLocation;
use crate::types::{Key, Token};

/// A list with more capacity than this is dropped when it is empty.
const SMALL: usize = 64;

/// The initial capacity of a list.
const INITIAL_CAPACITY: usize = 16;

/// The end of the list of free slots.
const NONE: u32 = u32::MAX;

/// Set in the token of a lease that has no guard. No token has this bit.
const UNGUARDED: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
struct SessionEntry {
    key: Key,
    /// 0 if the slot is free.
    token: Token,
    /// In a free slot, the index of the next free one.
    place: GrantLocation,
}

/// The slots of a session's leases.
#[derive(Debug)]
pub(crate) struct SessionSlots {
    all: Vec<SessionEntry>,
    first_free: u32,
    taken: u32,
}

impl Default for SessionSlots {
    fn default() -> Self {
        Self {
            all: vec![],
            first_free: NONE,
            taken: 0,
        }
    }
}

impl SessionSlots {
    pub(crate) fn len(&self) -> usize {
        self.taken as usize
    }

    /// The slot that the next lease gets. After this, [`add`](Self::add) needs no memory.
    #[inline]
    pub(crate) fn next(&mut self) -> u32 {
        if self.first_free != NONE {
            return self.first_free;
        }
        self.all.reserve(if self.all.is_empty() {
            INITIAL_CAPACITY
        } else {
            1
        });
        self.all.len() as u32
    }

    /// Adds a lease in the [`next`](Self::next) slot.
    #[inline]
    pub(crate) fn add(&mut self, key: Key, token: Token, place: GrantLocation) {
        let slot = SessionEntry { key, token, place };
        match self.all.get_mut(self.first_free as usize) {
            Some(free) => {
                debug_assert_eq!(free.token, Token::NONE, "the slot is free");
                self.first_free = free.place.0 as u32;
                *free = slot;
            }
            None => self.all.push(slot),
        }
        self.taken += 1;
    }

    /// Notes that a lease has no guard any more. False if it is not there.
    pub(crate) fn unguard(&mut self, at: u32, lease: (Key, Token)) -> bool {
        if let Some(slot) = self.all.get_mut(at as usize)
            && (slot.key, slot.token) == lease
        {
            slot.token.0 |= UNGUARDED;
            return true;
        }
        false
    }

    pub(crate) fn is_unguarded(&self, at: u32, token: Token) -> bool {
        let found = self.all.get(at as usize);
        found.is_some_and(|slot| slot.token.0 == token.0 | UNGUARDED)
    }

    /// Takes a lease out. False if it is not there.
    #[inline]
    pub(crate) fn remove(&mut self, at: u32, token: Token) -> bool {
        let found = self.all.get_mut(at as usize);
        let Some(slot) = found.filter(|slot| Token(slot.token.0 & !UNGUARDED) == token) else {
            return false;
        };
        slot.token = Token::NONE;
        slot.place = GrantLocation(u64::from(self.first_free));
        self.first_free = at;
        self.taken -= 1;
        if self.taken == 0 && self.all.len() > SMALL {
            *self = Self::default();
        }
        true
    }

    /// All leases, by key and token, with their places.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ((Key, Token), GrantLocation)> {
        let taken = self.all.iter().filter(|slot| slot.token != Token::NONE);
        taken.map(|slot| ((slot.key, Token(slot.token.0 & !UNGUARDED)), slot.place))
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
