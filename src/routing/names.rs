//! The bytes of long keys, on a node that routes by ranges. A [`Key`] has only their hash, which has no order.
//!
//! A name has to stay while its key is in use: while an operation holds its *pin*, while the key has a lease or a
//! queue, and while a guard of a lease that has moved may ask where it went.
//!
//! No end of a lease pays for that. Instead, each new name has the two oldest ones checked, and these are dropped if
//! they are not in use. So memory follows the keys in use (I9). The new name takes over the memory of a dropped one.
//! If no new names come, [`Names::trim`] makes the same checks (`engine/shards/trim.rs`).
//!
//! A check holds the lock of the name's stripe, so no pin is taken meanwhile. It reads the pins, *then* the table. A
//! grant publishes its lease, *then* drops its pin, with release. So a check that finds no pin finds the lease.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;

use crate::sync::shrink::{Round, shrink, shrinks};
use crate::sync::{MODELLED, Mutex, MutexGuard};
use crate::types::Key;

const STRIPES: usize = if MODELLED { 1 } else { 64 };
const CHECKED: usize = 2;
/// A name keeps room for so many bytes from the one whose memory it takes over.
const SPARE_BYTES: usize = 128;

#[derive(Debug)]
pub(crate) struct Names {
    stripes: Box<[CachePadded<Mutex<Stripe>>]>,
    /// No tick in any `kept` is earlier, except while [`Names::trim`] goes through the stripes. It is lowered under the
    /// lock of the stripe that has the tick.
    first_kept: AtomicU64,
    trimming: Round,
}

#[derive(Debug, Default)]
struct Stripe {
    by_key: HashMap<Key, Box<Name>, RandomState>,
    /// The same keys, in the order in which they are checked. Some may have lost their names since.
    oldest: VecDeque<Key>,
    /// The names that stay until a tick, each with that tick or an earlier one.
    kept: BinaryHeap<Reverse<(u64, Key)>>,
}

#[derive(Debug)]
struct Name {
    bytes: Vec<u8>,
    /// The name for people, or none. Each other reference to it is a pin.
    text: Arc<str>,
    /// It stays until this tick. 0 if it is not in `kept`.
    kept_until: u64,
}

impl Names {
    pub(super) fn new(is_needed: bool) -> Self {
        let stripes = 0..if is_needed { STRIPES } else { 0 };
        Self {
            stripes: stripes.map(|_| CachePadded::default()).collect(),
            first_kept: AtomicU64::new(u64::MAX),
            trimming: Round::default(),
        }
    }

    #[inline(always)]
    fn lock(&self, key: Key) -> MutexGuard<'_, Stripe> {
        // A key with a name is a hash.
        self.stripes[key.as_raw() as usize % STRIPES].lock()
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
        name.kept_until = 0;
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

    /// Keeps the key's name until that tick, whatever the table says. True if [`next_due`](Self::next_due) has become
    /// earlier.
    pub(crate) fn keep_until(&self, key: Key, tick: u64) -> bool {
        let (stripe, tick) = (&mut *self.lock(key), tick.max(1));
        let Some(name) = stripe.by_key.get_mut(&key) else {
            return false;
        };
        let is_new = name.kept_until == 0;
        name.kept_until = name.kept_until.max(tick);
        stripe.kept.extend(is_new.then_some(Reverse((tick, key))));
        is_new && self.first_kept.fetch_min(tick, Ordering::Relaxed) > tick
    }

    /// Asks for a check of all names, if most are not in use: the node has only so many `leases`.
    pub(crate) fn begin_trim(&self, leases: usize) {
        let kept: usize = self.stripes.iter().map(|it| it.lock().kept.len()).sum();
        if self.len() > 2 * (leases + kept) {
            self.trimming.begin(STRIPES);
        }
    }

    /// The tick at which [`trim`](Self::trim) next has something to do.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let now = self.trimming.is_under_way().then_some(0);
        now.or(Some(self.first_kept.load(Ordering::Relaxed)).filter(|&it| it < u64::MAX))
    }

    /// Does a share of the checks that are due at the tick `now`. `is_in_use` is as for [`pin`](Self::pin).
    pub(crate) fn trim(&self, now: u64, is_in_use: impl Fn(Key) -> bool) {
        if self.first_kept.load(Ordering::Relaxed) <= now {
            // Races with `keep_until`. If that has a stripe first, its tick is read there. If not, it comes after this.
            self.first_kept.store(u64::MAX, Ordering::Relaxed);
            for stripe in &self.stripes {
                let mut stripe = stripe.lock();
                stripe.drop_kept(now, &is_in_use);
                if let Some(&Reverse((tick, _))) = stripe.kept.peek() {
                    self.first_kept.fetch_min(tick, Ordering::Relaxed);
                }
            }
        }
        self.trimming.step(|at| {
            let mut stripe = self.stripes[at].lock();
            let checked = stripe.by_key.len();
            let stays = |&key: &Key, name: &mut Box<Name>| name.is_kept(now) || is_in_use(key);
            stripe.by_key.retain(stays);
            stripe.shrink();
            checked
        });
    }

    /// Shows all names to `look`, under the lock of one stripe after the other.
    pub(crate) fn for_each(&self, mut look: impl FnMut(Key, &[u8])) {
        for stripe in &self.stripes {
            for (&key, name) in &stripe.lock().by_key {
                look(key, &name.bytes);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.stripes.iter().map(|it| it.lock().by_key.len()).sum()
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
        std::sync::atomic::fence(Ordering::Acquire);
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
                Entry::Occupied(_) => self.oldest.push_back(key),
                Entry::Vacant(_) => {}
            }
        }
        unused
    }

    /// Drops some of the names that were kept until `now` or less, if they are not in use.
    fn drop_kept(&mut self, now: u64, is_in_use: impl Fn(Key) -> bool) {
        for _ in 0..Round::STEP / STRIPES {
            let Some(&Reverse((_, key))) = self.kept.peek().filter(|it| it.0.0 <= now) else {
                break;
            };
            self.kept.pop();
            let Entry::Occupied(mut name) = self.by_key.entry(key) else {
                continue;
            };
            if name.get().kept_until > now {
                self.kept.push(Reverse((name.get().kept_until, key)));
            } else if name.get().is_kept(now) || is_in_use(key) {
                name.get_mut().kept_until = 0;
            } else {
                name.remove();
            }
        }
        self.shrink();
    }

    #[cold]
    fn shrink(&mut self) {
        shrink(&mut self.by_key);
        if self.oldest.len() > 2 * self.by_key.len() {
            self.oldest.clear();
            self.oldest.extend(self.by_key.keys());
        }
        if let Some(room) = shrinks(self.kept.len(), self.kept.capacity()) {
            self.kept.shrink_to(room);
        }
        if let Some(room) = shrinks(self.oldest.len(), self.oldest.capacity()) {
            self.oldest.shrink_to(room);
        }
    }
}
