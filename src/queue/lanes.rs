//! Lanes: per-thread lists of the plain leases of a busy key that all threads may share.
//!
//! If each transaction locks the same key in an intention mode, such as the key of a database
//! table, all threads contend for the lock of its queue. So a queue without waiters may *open*
//! lanes for two modes that exclude neither each other nor any lease of the key. A thread then
//! grants these modes under the mutex of its own lane, with a token from the key's bucket and
//! without a cell. PostgreSQL's fast-path locks work alike.
//!
//! | the key in a lane | grants and releases there | next state |
//! |---|---|---|
//! | closed | fail, and go to the queue | open, by the lane's thread under the lock of the queue |
//! | open | succeed | closed, by any thread under the lock of the queue, which takes the leases |
//!
//! Each access to a queue through its [`QueueStripe`](super::QueueStripe) first closes all its
//! lanes, unless it says otherwise. So a waiter, a search for a cycle, a renewal, an export and a
//! cut find all leases in the queue, and need not handle lanes. The queue's timer closes them too,
//! before any of their leases can expire.
//!
//! - *A grant* against *a stronger request*. The grant takes its token and stores its lease under
//!   the lane's mutex. If the grant locks the lane first, the request finds the lease, and any
//!   later token is higher. If the request locks it first, the grant finds the key closed, and
//!   takes its turn in the queue.
//! - *A release* against *the closing*. It finds its lease in the lane, or else in the queue once
//!   that is unlocked.
//!
//! A lane is locked after a stripe. Under a lane's lock, only the locks for reading a gate are
//! taken.

use std::collections::HashMap;
use std::sync::OnceLock;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;

use super::QueuedLease;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, AtomicUsize, MODELLED, Mutex, MutexGuard, Ordering};
use crate::table::{CellContents, UNKNOWN_TIME};
use crate::types::{Key, Mode, SharedSort, Tick, Timestamp, Token};

const LANE_BITS: u32 = if MODELLED { 1 } else { 5 };
const LANES: usize = 1 << LANE_BITS;

/// A key has at most this many leases in one lane: a [`Seat`] has to fit into a handle beside the
/// mode.
const SEATS: u32 = 1 << 20;

/// One in this many of a thread's intention locks that find another lease opens lanes.
const ONE_IN: u32 = if MODELLED { 2 } else { 8 };

/// Counts the intention locks of a thread that have found another lease of their key.
#[derive(Debug, Default)]
pub(crate) struct Contention(u32);

impl Contention {
    /// Counts one. True if it should open lanes.
    #[inline]
    pub(crate) fn count(&mut self) -> bool {
        self.0 = (self.0 + 1) % ONE_IN;
        self.0 == 0
    }
}

/// The lanes of an engine.
#[derive(Debug)]
pub(crate) struct Lanes {
    /// Allocated when the first key opens one. A thread that misses that goes to the queue.
    lanes: OnceLock<Box<[CachePadded<Mutex<IntentionLane>>; LANES]>>,
    threads: AtomicUsize,
}

/// The keys that are open in one lane.
#[derive(Debug, Default)]
pub(crate) struct IntentionLane(HashMap<Key, OpenKey, RandomState>);

/// One key in one lane.
#[derive(Debug)]
pub(crate) struct OpenKey {
    pub(crate) sharing: Sharing,
    /// The name that routes the key, if it needs one.
    pub(crate) name: Option<Box<[u8]>>,
    /// The leases, and when they were granted. A free seat has the token 0, and the index of the
    /// next such seat as its deadline.
    seats: Vec<(CellContents, Timestamp)>,
    /// The index of the first free seat. The free list ends with the number of seats.
    free: u32,
}

/// The modes that the lanes of a key may grant, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sharing {
    /// `IntentionExclusive` or `Shared`. `IntentionShared` is compatible with both.
    pub(crate) mode: Mode,
    /// They grant before this tick only. The queue's timer fires by then, and no lease of the key
    /// ends earlier.
    pub(crate) until: Tick,
}

impl Sharing {
    #[inline]
    pub(crate) fn allows(self, mode: Mode, deadline: Tick) -> bool {
        let kind = mode.kind();
        (kind == self.mode.kind() || kind == Mode::IntentionShared.kind()) && deadline >= self.until
    }
}

/// The open lanes of a queue.
#[derive(Debug)]
pub(crate) struct OpenLanes {
    pub(crate) sharing: Sharing,
    all: Arc<Lanes>,
    /// A bit for each open lane.
    open: u32,
}

/// The slot of a lease in a lane: `[index in the lane | lane]`, plus one. It is a hint, since the
/// lane may have been closed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seat(pub(crate) u32);

impl Lanes {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            lanes: OnceLock::new(),
            threads: AtomicUsize::new(0),
        })
    }

    /// The lane of a new thread.
    pub(crate) fn assign(&self) -> u32 {
        (self.threads.fetch_add(1, Ordering::Relaxed) % LANES) as u32
    }

    /// `None` if no key has ever opened a lane.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn lock(&self, lane: u32) -> Option<MutexGuard<'_, IntentionLane>> {
        Some(self.lanes.get()?[lane as usize % LANES].lock())
    }

    fn lock_or_make(&self, lane: u32) -> MutexGuard<'_, IntentionLane> {
        let make = || Box::new(std::array::from_fn(|_| CachePadded::default()));
        self.lanes.get_or_init(make)[lane as usize % LANES].lock()
    }

    /// Takes out the lease with that token, if it is in that seat and its deadline `is_live`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn release(
        &self,
        key: Key,
        token: Token,
        Seat(seat): Seat,
        is_live: impl Fn(Tick) -> bool,
    ) -> bool {
        let index = (seat - 1) >> LANE_BITS;
        if let Some(mut lane) = self.lock(seat - 1)
            && let Some(open) = lane.0.get_mut(&key)
            && let Some((lease, _)) = open.seats.get_mut(index as usize)
            && lease.token == token
            && is_live(lease.deadline)
        {
            lease.token = Token::NONE;
            lease.deadline = Tick(open.free.into());
            open.free = index;
            return true;
        }
        false
    }

    /// The lease with that token, if it is in that seat.
    #[inline]
    pub(crate) fn lease(&self, key: Key, token: Token, Seat(seat): Seat) -> Option<CellContents> {
        let lane = self.lock(seat - 1)?;
        let index = (seat - 1) >> LANE_BITS;
        let (lease, _) = lane.0.get(&key)?.seats.get(index as usize)?;
        (lease.token == token).then_some(*lease)
    }
}

impl IntentionLane {
    /// The key, if it is open here for such a lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn open_for(
        &mut self,
        key: Key,
        mode: Mode,
        deadline: Tick,
    ) -> Option<&mut OpenKey> {
        let open = self.0.get_mut(&key)?;
        (open.sharing.allows(mode, deadline) && open.free < SEATS).then_some(open)
    }
}

impl OpenKey {
    /// Holds a lease in the lane of that number.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn hold(&mut self, lane: u32, lease: (CellContents, Timestamp)) -> Seat {
        debug_assert!(self.free < SEATS, "`open_for` has found a free seat");
        let index = self.free;
        if let Some(seat) = self.seats.get_mut(index as usize) {
            debug_assert_eq!(seat.0.token, Token::NONE, "the seat is free");
            self.free = std::mem::replace(seat, lease).0.deadline.0 as u32;
        } else {
            self.seats.push(lease);
            self.free += 1;
        }
        Seat((index << LANE_BITS | lane) + 1)
    }
}

impl OpenLanes {
    /// With no lane yet.
    pub(crate) fn new(all: &Arc<Lanes>, sharing: Sharing) -> Self {
        debug_assert!(
            matches!(sharing.mode, Mode::IntentionExclusive | Mode::Shared),
            "the leases of lanes don't exclude each other"
        );
        let all = Arc::clone(all);
        Self {
            sharing,
            all,
            open: 0,
        }
    }

    /// Opens the key in one more lane.
    pub(crate) fn open(&mut self, key: Key, lane: u32, name: Option<Box<[u8]>>) {
        self.open |= 1 << lane;
        self.all.lock_or_make(lane).0.entry(key).or_insert(OpenKey {
            sharing: self.sharing,
            name,
            seats: vec![],
            free: 0,
        });
    }

    /// Closes the key in all lanes, and returns their leases in the order of their tokens.
    pub(super) fn close(self, key: Key) -> impl Iterator<Item = QueuedLease> {
        let mut leases = vec![];
        for lane in (0..LANES as u32).filter(|lane| self.open >> lane & 1 == 1) {
            let keys = &mut self.all.lock_or_make(lane).0;
            if let Some(open) = keys.remove(&key) {
                for lease in open.seats {
                    if lease.0.token != Token::NONE {
                        leases.push(lease);
                    }
                }
            }
            shrink(keys);
        }
        leases.order_by_key(|(lease, _)| lease.token);
        leases.into_iter().map(|(lease, granted)| {
            QueuedLease::of_contents(&lease, Some(granted).filter(|&time| time != UNKNOWN_TIME))
        })
    }
}
