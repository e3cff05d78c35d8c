//! Events of leases, and the bounded stream that delivers them.

use std::collections::VecDeque;
use std::fmt;
use std::task::{Poll, Waker};

use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp};

/// What happened to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// The lease was granted. If its owner re-enters it, that is `Renewed`.
    Granted,
    /// The deadline was moved, by the holder or by the manager; or the lease was re-entered, or
    /// downgraded. (An upgrade releases one lease and grants another.)
    Renewed,
    /// The holder released the lease, or closed its session.
    Released,
    /// The deadline of the lease passed, or that of its session.
    Expired,
    /// The lease was revoked.
    Revoked,
    /// The manager has stopped renewing the lease, because it has reached its `max_hold`, or the
    /// manager has resigned.
    GivenUp,
    /// The key is no longer held or waited for, and the manager keeps nothing of it.
    Reclaimed,
    /// The lease has left this [`Node`](crate::Node) with its shard. Only its next node knows
    /// whether it goes on.
    Moved,
}

impl EventKind {
    /// The kind in one word, for logs and labels.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Renewed => "renewed",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::GivenUp => "given_up",
            Self::Reclaimed => "reclaimed",
            Self::Moved => "moved",
        }
    }
}

/// A change of a lease; see [`LockManager::events`](crate::LockManager::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// When it happened, on the manager's clock.
    pub at: Timestamp,
    /// The key.
    pub key: Key,
    /// The key's name, if the manager keeps names and the key has one.
    pub name: Option<Arc<str>>,
    /// The owner of the lease.
    pub owner: OwnerId,
    /// The token of the lease. For `Reclaimed`, the token of the key's last lease.
    pub token: FencingToken,
    /// The mode of the lease.
    pub mode: Mode,
    /// The lease's deadline at that time. For a key of an `acquire_all` that still waits for
    /// others, the end of the manager's time.
    pub deadline: Timestamp,
}

/// Events were dropped, because the subscriber was too slow. It should look at the manager's
/// present state, for instance with [`snapshot`](crate::LockManager::snapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missed {
    /// The number of events that were dropped.
    pub count: u64,
}

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} events were missed: take a snapshot, and read faster or ask for more room",
            self.count
        )
    }
}

impl std::error::Error for Missed {}

/// The buffer that the manager writes to, and a subscriber reads.
#[derive(Debug)]
pub(crate) struct Stream {
    ring: Mutex<Ring>,
    /// The subscriber was dropped.
    left: AtomicBool,
}

#[derive(Debug)]
struct Ring {
    events: VecDeque<Event>,
    capacity: usize,
    missed: u64,
    waker: Option<Waker>,
    closed: bool,
}

impl Ring {
    #[inline]
    fn next(&mut self) -> Poll<Option<Result<Event, Missed>>> {
        if self.missed > 0 {
            let count = std::mem::take(&mut self.missed);
            return Poll::Ready(Some(Err(Missed { count })));
        }
        match self.events.pop_front() {
            Some(event) => Poll::Ready(Some(Ok(event))),
            None if self.closed => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

impl Stream {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        let capacity = capacity.max(1);
        Arc::new(Self {
            ring: Mutex::new(Ring {
                events: VecDeque::with_capacity(capacity.min(1024)),
                capacity,
                missed: 0,
                waker: None,
                closed: false,
            }),
            left: AtomicBool::new(false),
        })
    }

    /// Adds events, and drops the oldest ones if the buffer is full. The caller wakes the returned
    /// waker, when it holds no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn push(&self, events: impl Iterator<Item = Event>) -> Option<Waker> {
        let mut ring = self.ring.lock();
        for event in events {
            if ring.events.len() == ring.capacity {
                ring.events.pop_front();
                ring.missed += 1;
            }
            ring.events.push_back(event);
        }
        debug_assert!(ring.events.len() <= ring.capacity, "a stream is bounded");
        ring.waker.take()
    }

    /// Called when the subscriber is dropped. From now on the stream has no waker, so the manager
    /// may drop it under a lock.
    pub(crate) fn leave(&self) {
        self.left.store(true, Ordering::Relaxed);
        let mut ring = self.ring.lock();
        let events = std::mem::take(&mut ring.events);
        let waker = ring.waker.take();
        drop(ring);
        drop(events);
        drop(waker);
    }

    /// Whether the subscriber was dropped.
    pub(crate) fn is_left(&self) -> bool {
        self.left.load(Ordering::Relaxed)
    }

    /// Ends the stream after the events that it has.
    pub(crate) fn close(&self) -> Option<Waker> {
        let mut ring = self.ring.lock();
        ring.closed = true;
        ring.waker.take()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn next(&self, waker: Option<&Waker>) -> Poll<Option<Result<Event, Missed>>> {
        let next = self.ring.lock().next();
        let (Poll::Pending, Some(waker)) = (&next, waker) else {
            return next;
        };
        // Cloning and dropping a waker runs code of the user's, which must not happen under the
        // lock.
        let waker = waker.clone();
        let before = self.ring.lock().waker.replace(waker);
        drop(before);
        // An event that came meanwhile has woken no task, or the one before: so check again.
        self.ring.lock().next()
    }
}
