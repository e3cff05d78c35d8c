//! The bytes of long keys, on a node that routes by ranges. A [`Key`] has only their hash, which has no order.
//!
//! A name has to stay while its key is in use: while an operation holds its *pin*, while the key has a lease or a
//! queue, and while a guard of a lease that has moved may ask where it went.
//!
//! No end of a lease pays for that. Instead, each new name has the two oldest ones checked, and these are dropped if
//! they are not in use. So memory follows the keys in use (I9). The new name takes over the memory of a dropped one.
//!
//! A check holds the lock of the name's stripe, so no pin is taken meanwhile. It reads the pins, *then* the table. A
//! grant publishes its lease, *then* drops its pin, with release. So a check that finds no pin finds the lease.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;

use crate::sync::shrink::{shrink, shrinks};
use crate::sync::{MODELLED, Mutex, MutexGuard};
use crate::types::Key;

const STRIPES: usize = if MODELLED { 1 } else { 64 };
const CHECKED: usize = 2;
/// A name keeps room for so many bytes from the one whose memory it takes over.
const SPARE_BYTES: usize = 128;

#[derive(Debug)]
pub(crate) struct Names(Box<[CachePadded<Mutex<Stripe>>]>);

#[derive(Debug, Default)]
struct Stripe {
    by_key: HashMap<Key, Box<Name>, RandomState>,
    /// The same keys, in the order in which they are checked.
    oldest: VecDeque<Key>,
}

#[derive(Debug)]
struct Name {
    bytes: Vec<u8>,
    /// The name for people, or none. Each other reference to it is a pin.
    text: Arc<str>,
    /// It stays until this tick.
    kept_until: u64,
}

impl Names {
    pub(super) fn new(is_needed: bool) -> Self {
        let stripes = 0..if is_needed { STRIPES } else { 0 };
        Self(stripes.map(|_| CachePadded::default()).collect())
    }

    #[inline(always)]
    fn lock(&self, key: Key) -> MutexGuard<'_, Stripe> {
        // A key with a name is a hash.
        self.0[key.as_raw() as usize % STRIPES].lock()
    }

    /// Runs `f` on the bytes of the key's name, under the lock of its stripe.
    #[inline(always)]
    pub(super) fn with_bytes<R>(&self, key: Key, f: impl FnOnce(&[u8]) -> R) -> Option<R> {
        Some(f(&self.lock(key).by_key.get(&key)?.bytes))
    }

    /// Keeps the key's name as long as the result lives. `None` if there is no name. `now` is a tick. The result
    /// has the name as text if that `is_shown` to people.
    ///
    /// `is_in_use` asks the table, and must take no lock.
    #[inline]
    pub(crate) fn pin(
        &self,
        key: Key,
        bytes: Option<&[u8]>,
        (now, is_shown): (u64, bool),
        is_in_use: impl Fn(Key) -> bool,
    ) -> Option<Arc<str>> {
        let mut stripe = self.lock(key);
        if let Some(name) = stripe.by_key.get(&key) {
            return Some(Arc::clone(&name.text));
        }
        let bytes = bytes?;
        let mut name = stripe
            .drop_unused(now, is_in_use)
            .unwrap_or_else(|| Box::new(Name::new()));
        name.bytes.clear();
        name.bytes.extend_from_slice(bytes);
        name.bytes.shrink_to(SPARE_BYTES);
        if is_shown {
            name.text = String::from_utf8_lossy(bytes).into();
        }
        let pin = Arc::clone(&name.text);
        stripe.by_key.insert(key, name);
        stripe.oldest.push_back(key);
        Some(pin)
    }

    /// Keeps the key's name until that tick, whatever the table says.
    pub(crate) fn keep_until(&self, key: Key, tick: u64) {
        if let Some(name) = self.lock(key).by_key.get_mut(&key) {
            name.kept_until = name.kept_until.max(tick);
        }
    }

    /// Shows all names to `look`, under the lock of one stripe after the other.
    pub(crate) fn for_each(&self, mut look: impl FnMut(Key, &[u8])) {
        for stripe in &self.0 {
            for (&key, name) in &stripe.lock().by_key {
                look(key, &name.bytes);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|it| it.lock().by_key.len()).sum()
    }
}

impl Name {
    #[cold]
    fn new() -> Self {
        Self {
            bytes: Vec::new(),
            // Not `Arc::default`, which shares one count among all empty strings.
            text: Arc::from(""),
            kept_until: 0,
        }
    }

    /// Whether it has to stay, whatever the table says.
    #[inline]
    fn is_kept(&self, now: u64) -> bool {
        let is_kept = Arc::strong_count(&self.text) > 1 || self.kept_until > now;
        // Pairs with the release in the drop of the last pin: the table then shows what that operation has granted.
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
        is_kept
    }
}

impl Stripe {
    /// Drops the oldest names if they are not in use, and returns one of them.
    #[inline]
    fn drop_unused(&mut self, now: u64, is_in_use: impl Fn(Key) -> bool) -> Option<Box<Name>> {
        let mut unused = None;
        for _ in 0..self.oldest.len().min(CHECKED) {
            let key = self.oldest.pop_front()?;
            match self.by_key.entry(key) {
                Entry::Occupied(name) if !name.get().is_kept(now) && !is_in_use(key) => {
                    if unused.replace(name.remove()).is_some() {
                        self.shrink();
                    }
                }
                _ => self.oldest.push_back(key),
            }
        }
        unused
    }

    #[cold]
    fn shrink(&mut self) {
        shrink(&mut self.by_key);
        if let Some(room) = shrinks(self.oldest.len(), self.oldest.capacity()) {
            self.oldest.shrink_to(room);
        }
    }
}
