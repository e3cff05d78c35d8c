//! The keys of a `Locks` or a `LockMap`, spread by their hashes over *stripes* with a mutex each.
//!
//! No thread holds two of these mutexes at once.
//!
//! With `dashmap`, a pair on a free key of `Locks` takes 74 % more instructions. Its shards have no
//! room for a counter of tokens, and its safe interface can't shrink one of them.

use std::hash::Hash;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, PoisonError};

use hashbrown::HashTable;

use crate::sync::Arc;
use crate::sync::facade::{Mutex, MutexGuard};
use crate::types::{BucketHasher, FencingToken, HashSeed, Key, Token};

/// It does not depend on the machine, so that a seed decides all tokens.
const STRIPES: usize = 64;
/// A stripe's own table uses the lowest and the highest bits of a hash.
const STRIPE_SHIFT: u32 = 48;

/// A stripe's table of more buckets shrinks when it is nearly empty.
const KEPT_BUCKETS: usize = 16;
/// It shrinks when it is filled to less than this part.
const FILLED: usize = 8;

/// The number of reference counts that owned guards use.
const COUNTS: usize = 16;

/// A mutex with its content, in a cache line of their own.
///
/// It is the mutex of `std`: `parking_lot` would take 40 % of the time to build plain locks.
#[repr(align(64))]
struct Stripe<S>(Mutex<S>);

impl<S> Stripe<S> {
    /// User code runs under the mutex only before a change, so its panic has done no harm.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock(&self) -> MutexGuard<'_, S> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The stripes, each with an `S`, and the hashes that lead to them.
pub(super) struct Stripes<S> {
    all: [Stripe<S>; STRIPES],
    seed: HashSeed,
    hasher: BucketHasher,
    /// A holder that panics may leave a value half changed, and poisons nothing.
    not_unwind_safe: PhantomData<dyn Send + Sync>,
}

impl<S> Stripes<S> {
    /// The identity of a borrowed form of `K`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn identity<K: ?Sized>(&self, key: &(impl Hash + ?Sized)) -> Key {
        Key::of_hash::<K>(key, &self.seed)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hash(&self, identity: Key) -> u64 {
        self.hasher.hash(identity)
    }

    /// Locks the stripe of that hash.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn stripe(&self, hash: u64) -> MutexGuard<'_, S> {
        self.all[(hash >> STRIPE_SHIFT) as usize % STRIPES].lock()
    }

    /// Locks the stripe with that index, if there is one.
    pub(super) fn nth(&self, index: usize) -> Option<MutexGuard<'_, S>> {
        self.all.get(index).map(Stripe::lock)
    }

    /// Locks one stripe after the other.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, S>> {
        self.all.iter().map(Stripe::lock)
    }
}

/// Gives back the memory of a stripe's table, if that is nearly empty.
#[inline]
pub(super) fn shrink<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    let (len, buckets) = (table.len(), table.num_buckets());
    if buckets > KEPT_BUCKETS && len < buckets / FILLED {
        table.shrink_to(2 * len + 1, hash);
    }
}

/// The last token of a stripe. So the tokens of a key rise, although a free key is stored nowhere.
pub(super) struct Tokens(pub(super) Token);

impl Tokens {
    #[inline]
    pub(super) fn take(&mut self) -> FencingToken {
        self.0 += 1;
        FencingToken::granted(self.0)
    }
}

/// A reference to the stripes, whose own count shares no cache line with another.
#[repr(align(128))]
pub(super) struct Counted<S>(Arc<Stripes<S>>);

/// The state of a `Locks` or a `LockMap`, and of its clones.
pub(super) struct SharedStripes<S> {
    pub(super) stripes: Arc<Stripes<S>>,
    /// A thread's owned guards share one of these. With one count for all, threads would contend
    /// although their keys differ.
    counted: [OnceLock<Arc<Counted<S>>>; COUNTS],
}

impl<S> SharedStripes<S> {
    /// All tokens are above `floor`.
    pub(super) fn new(seed: HashSeed, floor: Token, stripe: fn(Tokens) -> S) -> Self {
        let stripes = Arc::new(Stripes {
            all: std::array::from_fn(|_| Stripe(Mutex::new(stripe(Tokens(floor))))),
            seed,
            hasher: BucketHasher::new(&seed),
            not_unwind_safe: PhantomData,
        });
        let counted = [const { OnceLock::new() }; COUNTS];
        Self { stripes, counted }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn counted(&self) -> &Arc<Counted<S>> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = NEXT.fetch_add(1, Ordering::Relaxed));
        self.counted[OWN.with(|own| own % COUNTS)]
            .get_or_init(|| Arc::new(Counted(Arc::clone(&self.stripes))))
    }
}

/// The reference by which a future or a guard reaches its stripes.
pub(super) enum StripesRef<'s, S> {
    Borrowed(&'s SharedStripes<S>),
    Owned(Arc<Counted<S>>),
}

impl<S> StripesRef<'_, S> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn into_owned(self) -> StripesRef<'static, S> {
        StripesRef::Owned(match self {
            Self::Borrowed(shared) => Arc::clone(shared.counted()),
            Self::Owned(counted) => counted,
        })
    }
}

impl<S> Clone for StripesRef<'_, S> {
    fn clone(&self) -> Self {
        match self {
            Self::Borrowed(shared) => Self::Borrowed(shared),
            Self::Owned(counted) => Self::Owned(Arc::clone(counted)),
        }
    }
}

impl<S> Deref for StripesRef<'_, S> {
    type Target = Stripes<S>;

    #[inline]
    fn deref(&self) -> &Stripes<S> {
        match self {
            Self::Borrowed(shared) => &shared.stripes,
            Self::Owned(counted) => &counted.0,
        }
    }
}
