//! Plain locks as the leases of an engine whose clock stands still. So no lease expires, the wheel
//! never turns, and nothing needs a thread.
//!
//! A cell's life wraps, and the table relies on the deadline to tell two rounds of lives apart
//! (rule H). Here time does not change it. Instead, the TTL of all later locks grows whenever a
//! cell is about to wrap.

use std::future::poll_fn;
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;

use crate::engine::block_on::block_on;
use crate::engine::{Conflict, Engine, Joined, NewWaiter, is_counted_reader};
use crate::manager::Builder;
use crate::queue::{Acquired, Entered, PlainRequest, Request, WaitPolicy, Waiter};
use crate::sync::Arc;
use crate::sync::hint::unlikely;
use crate::table::{FIRST_HOLD, Handle, Name, Wide};
use crate::types::{HashSeed, Key, Mode, Tick, Timestamp, Token};

/// The TTLs are below this many seconds, which is within the default limit.
const TTLS: u64 = 1 << 24;

/// A tick that the clock never reaches, and before which no lease ends.
const NEXT_TICK: Tick = Tick(1);

/// The number of reference counts that owned guards use.
const COUNTS: usize = 16;

/// The state of a `Locks` and its clones.
pub(super) struct Shared {
    pub(super) table: Table,
    /// A thread's owned guards share one of these. With one count for all, threads would contend
    /// although their keys differ.
    counted: [OnceLock<Arc<CachePadded<Table>>>; COUNTS],
}

impl Shared {
    pub(super) fn new(seed: HashSeed, floor: Token) -> Self {
        let table = Table {
            engine: Builder::timeless(seed, floor),
        };
        let counted = [const { OnceLock::new() }; COUNTS];
        Self { table, counted }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn counted(&self, index: usize) -> &Arc<CachePadded<Table>> {
        self.counted[index].get_or_init(|| Arc::new(CachePadded::new(self.table.clone())))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.table.engine.forget_thread();
    }
}

/// The reference by which a future or a guard reaches its table.
#[derive(Clone)]
pub(super) enum TableRef<'t> {
    Borrowed(&'t Shared),
    Owned(Arc<CachePadded<Table>>),
}

impl TableRef<'_> {
    #[inline]
    pub(super) fn get(&self) -> &Table {
        match self {
            Self::Borrowed(shared) => &shared.table,
            Self::Owned(table) => table,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn into_owned(self) -> TableRef<'static> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = NEXT.fetch_add(1, Ordering::Relaxed));
        TableRef::Owned(match self {
            Self::Borrowed(shared) => Arc::clone(shared.counted(OWN.with(|own| own % COUNTS))),
            Self::Owned(table) => table,
        })
    }
}

/// How [`Locks::lock_all`](super::Locks::lock_all) locks a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Access {
    /// Beside other readers.
    Read,
    /// Alone.
    Write,
}

impl Access {
    #[inline]
    pub(super) fn mode(self) -> Mode {
        match self {
            Self::Read => Mode::Shared,
            Self::Write => Mode::Exclusive,
        }
    }
}

/// How many callers hold a key, and how many wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// One writer, or any number of readers. A future counts as soon as the key is its own.
    pub holders: usize,
    /// The futures and threads in the key's queue. A future counts from its first poll, and a call
    /// for several keys only for the key that it waits for now.
    pub waiters: usize,
}

/// One of several keys.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) key: Key,
    pub(super) access: Access,
    pub(super) lock: Held,
}

/// A lock that is held.
#[derive(Clone, Copy)]
pub(super) struct Held {
    handle: Handle,
    pub(super) token: Token,
}

impl Held {
    /// Takes the place of a lock that is not granted yet.
    pub(super) const NONE: Self = Self {
        handle: Handle {
            location: 0,
            state: 0,
        },
        token: Token::NONE,
    };
}

/// The place of a future in a queue.
#[derive(Default)]
pub(super) struct Place(Option<Arc<Waiter>>);

impl Place {
    #[inline]
    pub(super) fn is_queued(&self) -> bool {
        self.0.is_some()
    }

    /// Makes the waiter for this place, and returns the queue's reference to it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn fill(
        &mut self,
        (plain, mode): (&PlainRequest, Mode),
        at: (u64, Timestamp),
        waker: Option<Waker>,
    ) -> Arc<Waiter> {
        let waiter = Waiter::plain((plain, mode, WaitPolicy::default()), None, at, waker);
        Arc::clone(self.0.get_or_insert(waiter))
    }
}

#[derive(Clone)]
pub(super) struct Table {
    engine: Arc<Engine>,
}

// No user code runs in the middle of a change, and a lock is never poisoned.
impl RefUnwindSafe for Table {}
impl UnwindSafe for Table {}

impl Table {
    pub(super) fn usage(&self, key: Key) -> Usage {
        let (holders, waiters) = self.engine.queues().count(key);
        Usage { holders, waiters }
    }

    pub(super) fn len(&self) -> usize {
        usize::try_from(self.engine.threads.totals().leases).unwrap_or(0)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn key<K: ?Sized>(&self, key: &(impl Hash + ?Sized)) -> Key {
        Key::of_hash::<K>(key, &self.engine.seed)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn hash(&self, key: Key) -> u64 {
        self.engine.table.hash(key)
    }

    #[inline]
    fn ttl(&self) -> Duration {
        Duration::from_secs(1 + self.engine.rounds.load(Ordering::Relaxed) % TTLS)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn request(&self, key: Key) -> PlainRequest {
        PlainRequest {
            ttl: self.ttl(),
            ..PlainRequest::timeless(key)
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn held(&self, Acquired { handle, token, .. }: Acquired) -> Held {
        if handle.queued_code().is_some() {
            return Held { handle, token };
        }
        self.held_in_table(handle, token)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn held_in_table(&self, handle: Handle, token: Token) -> Held {
        if handle.ends_round::<Wide>() {
            unlikely();
            self.engine.rounds.fetch_add(1, Ordering::Relaxed);
        }
        Held { handle, token }
    }

    /// Locks a key that is not in use.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_fast(&self, key: Key, access: Access) -> Option<Held> {
        let granted = self.engine.timeless(
            #[inline(always)]
            |table| table.stamped(self.ttl())?.grant(key, access.mode()),
        )?;
        Some(self.held_in_table(granted.handle, granted.token))
    }

    /// Locks the first of these keys, up to one that is in use. Returns their number.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn lock_many_fast(&self, members: &mut [Member]) -> usize {
        let locked = self.engine.timeless(
            #[inline(always)]
            |table| {
                let mut table = table.stamped(self.ttl())?;
                for (locked, member) in members.iter_mut().enumerate() {
                    let Some(granted) = table.grant(member.key, member.access.mode()) else {
                        return Some(locked);
                    };
                    member.lock = self.held_in_table(granted.handle, granted.token);
                }
                Some(members.len())
            },
        );
        locked.unwrap_or(0)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_lock(&self, key: Key, access: Access) -> Option<Held> {
        self.lock_fast(key, access)
            .or_else(|| self.try_slow(key, access))
    }

    #[inline(never)]
    fn try_slow(&self, key: Key, access: Access) -> Option<Held> {
        let queues = self.engine.queues();
        let plain = self.request(key);
        let mode = access.mode();
        let acquired = match queues.ask_table(&plain, mode) {
            Ok(acquired) => acquired,
            Err(Conflict::Held) => return None,
            Err(_) => match queues.join(&plain, mode, None) {
                Some(Joined::Granted(acquired)) => acquired,
                Some(Joined::Blocked) => return None,
                None => {
                    let request = Request::in_mode(plain, mode);
                    self.engine.requests().enter_now(&request).ok()?
                }
            },
        };
        Some(self.held(acquired))
    }

    /// Locks the key, or waits for it at that place.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll(
        &self,
        key: Key,
        access: Access,
        place: &mut Place,
        context: &Context<'_>,
    ) -> Poll<Held> {
        if place.is_queued() {
            return self.poll_queued(place, context);
        }
        match self.lock_fast(key, access) {
            Some(held) => Poll::Ready(held),
            None => self.join(key, access, place, context),
        }
    }

    #[inline(never)]
    pub(super) fn join(
        &self,
        key: Key,
        access: Access,
        place: &mut Place,
        context: &Context<'_>,
    ) -> Poll<Held> {
        debug_assert!(!place.is_queued(), "a future has one place");
        let asked = (&self.request(key), access.mode());
        let joined = self.engine.queues().join_fast::<true>(
            asked,
            context.waker(),
            #[inline(always)]
            |at, waker| place.fill(asked, at, Some(waker)),
        );
        match joined {
            Some(Joined::Granted(Acquired { handle, token, .. })) => {
                Poll::Ready(Held { handle, token })
            }
            Some(Joined::Blocked) => Poll::Pending,
            None => self.join_any(key, access, place, context),
        }
    }

    #[inline(never)]
    fn join_any(
        &self,
        key: Key,
        access: Access,
        place: &mut Place,
        context: &Context<'_>,
    ) -> Poll<Held> {
        let queues = self.engine.queues();
        let plain = &self.request(key);
        let mode = access.mode();
        // The second round is for a key that was released during the first.
        for _ in 0..2 {
            if let Ok(acquired) = queues.ask_table(plain, mode) {
                return Poll::Ready(self.held(acquired));
            }
            let mut waker = Some(context.waker().clone());
            let new: NewWaiter<'_> =
                &mut |hash, now| place.fill((plain, mode), (hash, now), waker.take());
            match queues.join(plain, mode, Some(new)) {
                Some(Joined::Granted(acquired)) => return Poll::Ready(self.held(acquired)),
                Some(Joined::Blocked) => return Poll::Pending,
                None => {}
            }
        }
        self.join_slow(&Request::in_mode(*plain, mode), place, context)
    }

    #[cold]
    #[inline(never)]
    fn join_slow(&self, request: &Request, place: &mut Place, context: &Context<'_>) -> Poll<Held> {
        match self.engine.requests().enter(request, true) {
            Ok(Entered::Granted(acquired)) => Poll::Ready(self.held(acquired)),
            Ok(Entered::Waiting(waiter)) => {
                place.0 = Some(waiter);
                self.poll_slow(place, context)
            }
            Err(_) => retry_when_full(context),
        }
    }

    #[inline(never)]
    pub(super) fn poll_queued(&self, place: &mut Place, context: &Context<'_>) -> Poll<Held> {
        if let Some(waiter) = &place.0
            && let Some(Acquired { handle, token, .. }) = waiter.answer.take_if(|_| true)
            && let Some(waiter) = place.0.take()
        {
            waiter.recycle();
            // A queue holds the lock of a waiter, so it is in no cell.
            return Poll::Ready(Held { handle, token });
        }
        self.poll_slow(place, context)
    }

    #[cold]
    #[inline(never)]
    fn poll_slow(&self, place: &mut Place, context: &Context<'_>) -> Poll<Held> {
        let Some(waiter) = &place.0 else {
            return Poll::Pending;
        };
        let answer = ready!(waiter.poll(context));
        place.0 = None;
        match answer {
            Ok(acquired) => Poll::Ready(self.held(acquired)),
            Err(_) => retry_when_full(context),
        }
    }

    /// Gives up that place. A lock that was granted meanwhile passes on.
    #[inline(never)]
    pub(super) fn leave(&self, Place(waiter): Place) {
        let Some(waiter) = waiter else {
            return;
        };
        self.engine.queues().leave_queue(&waiter, None);
        if let Some(acquired) = waiter.answer.take_if(|_| true) {
            self.unlock(waiter.key(), self.held(acquired));
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn unlock(&self, key: Key, Held { handle, token }: Held) {
        if handle.queued_code().is_some() {
            return self.unlock_queued(key, handle, token);
        }
        let released = self.engine.timeless(
            #[inline(always)]
            |mut table| table.release(handle, token).then_some(()),
        );
        if released.is_none() {
            self.unlock_slow(key, handle, token);
        }
    }

    #[inline(never)]
    fn unlock_queued(&self, key: Key, handle: Handle, token: Token) {
        if is_counted_reader(handle) {
            self.unlock_reader(key);
        } else if !self.engine.queues().release_locking::<true>(key, token) {
            self.unlock_slow(key, handle, token);
        }
    }

    #[inline(never)]
    fn unlock_reader(&self, key: Key) {
        if let Some(lease) = self.engine.queues().leave_readers(key) {
            self.unlock_queued(key, Handle::queued(Mode::Shared.code(), FIRST_HOLD), lease);
        }
    }

    /// Unlocks the last key first: a waiter for an earlier one then finds the later ones free.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn unlock_many(&self, mut members: &[Member]) {
        self.engine.timeless(
            #[inline(always)]
            |mut table| {
                while let [rest @ .., Member { lock, .. }] = members
                    && table.release(lock.handle, lock.token)
                {
                    members = rest;
                }
                Some(())
            },
        );
        for member in members.iter().rev() {
            unlikely();
            self.unlock(member.key, member.lock);
        }
    }

    #[cold]
    #[inline(never)]
    fn unlock_slow(&self, key: Key, handle: Handle, token: Token) {
        // The bucket has changed, or the key's queue has taken the lock over.
        self.engine.make_room();
        if handle.queued_code().is_none()
            && self.engine.release_in_place(handle, token, Timestamp::ZERO)
            || self.engine.queues().release_in_queue(key, token)
        {
            return;
        }
        let released = self.engine.release_guarded(handle, NEXT_TICK, key, token);
        debug_assert_eq!(released, Ok(()), "only its guard ends a lock");
    }

    pub(super) fn downgrade(&self, key: Key, held: &mut Held) {
        // A counted reader has no lease of its own.
        if is_counted_reader(held.handle) {
            return;
        }
        let name = Name {
            hold: held.handle.hold(),
            ..self.engine.name(key, held.token)
        };
        let weaker = self.engine.leases().weaken(&name, Mode::Shared);
        debug_assert!(weaker.is_ok(), "only its guard ends a lock");
        held.handle = weaker.unwrap_or(held.handle);
    }
}

/// The only error that a plain lock can meet is a table without a free cell. No release looks for
/// such a caller, so it asks again after the other tasks have run.
#[cold]
fn retry_when_full(context: &Context<'_>) -> Poll<Held> {
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Blocks the thread until `poll` is ready, for that time at most.
#[inline(never)]
pub(super) fn block<T>(
    timeout: Duration,
    mut poll: impl FnMut(&Context<'_>) -> Poll<T>,
) -> Option<T> {
    // `None` if the sum overflows: then there is no limit.
    let deadline = Instant::now().checked_add(timeout);
    let future = poll_fn(|context| match poll(context) {
        // A thread that wakes itself never sleeps until the deadline.
        Poll::Pending if deadline.is_some_and(|end| end <= Instant::now()) => Poll::Ready(None),
        polled => polled.map(Some),
    });
    block_on(future, deadline, None).flatten()
}

/// Runs a poll within the budget of the Tokio task, so that a loop of free locks lets other tasks
/// run.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn cooperate<T>(
    context: &mut Context<'_>,
    poll: impl FnOnce(&Context<'_>) -> Poll<T>,
) -> Poll<T> {
    #[cfg(feature = "tokio")]
    let budget = ready!(tokio::task::coop::poll_proceed(context));
    let output = ready!(poll(context));
    #[cfg(feature = "tokio")]
    budget.made_progress();
    Poll::Ready(output)
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
