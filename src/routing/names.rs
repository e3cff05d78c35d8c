//! The bytes of long keys, on a node that routes by ranges. A [`Key`] has only their hash, which has no order.
//!
//! A name has to stay while its key is in use: while an operation holds its *pin*, while the key has a lease or a
//! queue, and while a guard of a lease that has moved may ask where it went.
//!
//! No end of a lease pays for that. Instead, each new name has the two oldest ones checked, and these are dropped if
//! they are not in use. So memory follows the keys in use (I9).
//!
//! The table is asked without the lock of the names. An operation may come and be granted the key in between. But then
//! it has taken a pin, which changes `pins`, and the name stays.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};

use crate::sync::shrink::{shrink, shrinks};
use crate::types::Key;

const STRIPES: usize = 64;
const CHECKED: usize = 2;

#[derive(Debug)]
pub(crate) struct Names(Box<[CachePadded<Mutex<Stripe>>]>);

#[derive(Debug, Default)]
struct Stripe {
    by_key: HashMap<Key, Name, RandomState>,
    /// The keys, but for those that are being checked.
    oldest: VecDeque<Key>,
}

#[derive(Debug)]
struct Name {
    bytes: Arc<[u8]>,
    /// The name for people, or none. Each other reference to it is a pin.
    text: Arc<str>,
    /// How many pins were ever taken.
    pins: u64,
    /// It stays until this tick.
    kept_until: u64,
}

impl Names {
    pub(super) fn new(is_needed: bool) -> Self {
        let stripes = 0..if is_needed { STRIPES } else { 0 };
        Self(stripes.map(|_| CachePadded::default()).collect())
    }

    fn lock(&self, key: Key) -> MutexGuard<'_, Stripe> {
        self.0[key.hashed_slot(STRIPES as u32) as usize].lock()
    }

    pub(super) fn bytes(&self, key: Key) -> Option<Arc<[u8]>> {
        Some(Arc::clone(&self.lock(key).by_key.get(&key)?.bytes))
    }

    /// Keeps the key's name as long as the result lives. `None` if there is no name. `now` is a tick. The result
    /// has the name as text if that `is_shown` to people.
    pub(crate) fn pin(
        &self,
        key: Key,
        bytes: Option<&[u8]>,
        (now, is_shown): (u64, bool),
        is_in_use: impl Fn(Key) -> bool,
    ) -> Option<Arc<str>> {
        let mut stripe = self.lock(key);
        if let Some(name) = stripe.by_key.get_mut(&key) {
            name.pins += 1;
            return Some(Arc::clone(&name.text));
        }
        let bytes = bytes?;
        let shown = if is_shown { bytes } else { &[] };
        let text: Arc<str> = String::from_utf8_lossy(shown).into();
        let name = Name {
            bytes: bytes.into(),
            text: Arc::clone(&text),
            pins: 0,
            kept_until: 0,
        };
        let old: [_; CHECKED] = std::array::from_fn(|_| stripe.take_oldest(now));
        stripe.by_key.insert(key, name);
        stripe.oldest.push_back(key);
        drop(stripe);
        for (old, pins) in old.into_iter().flatten() {
            let unused = (!is_in_use(old)).then_some(pins);
            self.lock(old).drop_if_unused(old, unused, now);
        }
        Some(text)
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

impl Stripe {
    /// The oldest key and its number of pins, if only the table can still need it.
    fn take_oldest(&mut self, now: u64) -> Option<(Key, u64)> {
        let key = self.oldest.pop_front()?;
        let name = self.by_key.get(&key)?;
        if Arc::strong_count(&name.text) > 1 || name.kept_until > now {
            self.oldest.push_back(key);
            return None;
        }
        // Pairs with the release in the drop of the last pin: the table then shows what that operation has granted.
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
        Some((key, name.pins))
    }

    /// `unused` has the pins from before the table was asked, if that does not need the key.
    fn drop_if_unused(&mut self, key: Key, unused: Option<u64>, now: u64) {
        let is_unused = |name: &Name| Some(name.pins) == unused && name.kept_until <= now;
        if !self.by_key.get(&key).is_some_and(is_unused) {
            self.oldest.push_back(key);
            return;
        }
        self.by_key.remove(&key);
        shrink(&mut self.by_key);
        if let Some(room) = shrinks(self.oldest.len(), self.oldest.capacity()) {
            self.oldest.shrink_to(room);
        }
    }
}
