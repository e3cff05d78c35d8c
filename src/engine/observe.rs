//! Observers: each change of a lease is emitted as an event, in the order in which it happened to
//! its key.
//!
//! An engine is *observed* while it has event streams, or if introspection is on in a build that
//! reports each change. Then no operation takes a fast path. Each operation that changes a lease
//! holds the lock of the key's queue from before the change until its event is emitted
//! (`queued/observed.rs`). The wheel does not end expired leases itself, but notes their keys for
//! the thread that takes that lock.
//!
//! An engine that is not observed pays nothing for this: the fast paths compare the engine's number
//! anyway, and that comparison fails while the engine is observed.
//!
//! A fast path that is under way while the first observer comes may emit no event.

mod details;
mod events;
pub(crate) mod metrics;
mod scan;
mod snapshot;

use std::task::Waker;

pub(super) use self::events::{EventHandler, ObservedChange, kind_of};
pub(crate) use self::scan::{Scan, Scanned};
use crate::events::{Event, Stream};
use crate::queue::add_weak;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::table::REPORTS_ENDS;

/// No engine has this id, so no thread's state matches it.
const NO_FAST_PATHS: u64 = super::identity::NO_ENGINE;

/// The event streams, and the switch of the fast paths.
#[derive(Debug)]
pub(crate) struct Observers {
    /// `on` and `fast_id` change under this lock.
    streams: Mutex<Vec<Arc<Stream>>>,
    on: AtomicBool,
    /// Changes under that lock, too.
    has_streams: AtomicBool,
    /// The id that the fast paths look for in the thread's state.
    fast_id: AtomicU64,
    /// Replaces `fast_id` for the locks of records. A coordinating node has only these fast paths.
    recorded_id: AtomicU64,
    /// `recorded_id` while the engine is not observed.
    unobserved_id: u64,
    /// Replaces `fast_id` for the grants that write no label. Under introspection, none takes these
    /// paths.
    unlabelled_id: AtomicU64,
    /// Replaces `fast_id` for the grants that write no label and pass no gate. A node never takes
    /// that path.
    ungated_id: AtomicU64,
    role: EngineKind,
    /// The guards take their locks by the coordinator. Changes under the lock of `streams`.
    coordinates: AtomicBool,
    introspection: bool,
}

/// The kinds of engines, which differ in their fast paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EngineKind {
    Manager,
    Node,
}

impl Observers {
    /// `fast_id` is the engine's id, unless its settings rule out the fast paths for good.
    pub(super) fn new(introspection: bool, fast_id: Option<u64>, role: EngineKind) -> Self {
        let is_on = introspection && REPORTS_ENDS;
        let observers = Self {
            streams: Mutex::new(vec![]),
            on: AtomicBool::new(is_on),
            has_streams: AtomicBool::new(false),
            fast_id: AtomicU64::new(NO_FAST_PATHS),
            recorded_id: AtomicU64::new(NO_FAST_PATHS),
            unobserved_id: match fast_id {
                Some(id) if !is_on => id,
                _ => NO_FAST_PATHS,
            },
            unlabelled_id: AtomicU64::new(NO_FAST_PATHS),
            ungated_id: AtomicU64::new(NO_FAST_PATHS),
            role,
            coordinates: AtomicBool::new(false),
            introspection,
        };
        observers.set_fast_id(observers.unobserved_id);
        observers
    }

    /// Whether the engine is observed.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// The engine's id while it may take fast paths. Otherwise an id that no engine has.
    #[inline]
    pub(super) fn fast_id(&self) -> u64 {
        self.fast_id.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn unlabelled_id(&self) -> u64 {
        self.unlabelled_id.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn ungated_id(&self) -> u64 {
        self.ungated_id.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn recorded_id(&self) -> u64 {
        self.recorded_id.load(Ordering::Relaxed)
    }

    fn set_fast_id(&self, id: u64) {
        self.recorded_id.store(id, Ordering::SeqCst);
        // The other fast paths ask no coordinator.
        if self.coordinates.load(Ordering::Relaxed) {
            return;
        }
        self.fast_id.store(id, Ordering::SeqCst);
        if !self.introspection {
            self.unlabelled_id.store(id, Ordering::SeqCst);
        }
        if !self.introspection && self.role == EngineKind::Manager {
            self.ungated_id.store(id, Ordering::SeqCst);
        }
    }

    /// Switches the fast paths off for good, but for those of records.
    pub(super) fn start_coordinating(&self) {
        let _streams = self.streams.lock();
        self.coordinates.store(true, Ordering::Relaxed);
        self.fast_id.store(NO_FAST_PATHS, Ordering::SeqCst);
        self.unlabelled_id.store(NO_FAST_PATHS, Ordering::SeqCst);
    }

    /// A new stream that buffers `capacity` events. Either [`close`](Self::close) finds it, or it
    /// is closed here.
    pub(super) fn subscribe(&self, capacity: usize, is_closed: impl Fn() -> bool) -> Arc<Stream> {
        let stream = Stream::new(capacity);
        let mut streams = self.streams.lock();
        if is_closed() {
            stream.close();
        }
        add_weak(&mut streams, Arc::clone(&stream), |stream| {
            !stream.is_left()
        });
        self.has_streams.store(true, Ordering::SeqCst);
        self.on.store(true, Ordering::SeqCst);
        self.set_fast_id(NO_FAST_PATHS);
        stream
    }

    #[inline]
    fn has_streams(&self) -> bool {
        self.has_streams.load(Ordering::SeqCst)
    }

    /// Writes events to all streams. Allows the fast paths again once the last observer has gone.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn write(&self, events: &(impl Iterator<Item = Event> + Clone), wakes: &mut Vec<Waker>) {
        let mut streams = self.streams.lock();
        let mut gone = false;
        for stream in &*streams {
            if stream.is_left() {
                gone = true;
            } else if let Some(waker) = stream.push(events.clone()) {
                wakes.push(waker);
            }
        }
        if gone {
            self.drop_left(&mut streams);
        }
    }

    /// Drops the streams whose readers have gone. The caller has locked them.
    #[cold]
    #[inline(never)]
    fn drop_left(&self, streams: &mut Vec<Arc<Stream>>) {
        streams.retain(|stream| !stream.is_left());
        self.has_streams
            .store(!streams.is_empty(), Ordering::SeqCst);
        if streams.is_empty() && !(self.introspection && REPORTS_ENDS) {
            self.on.store(false, Ordering::SeqCst);
            self.set_fast_id(self.unobserved_id);
        }
    }

    /// Ends all streams. The caller wakes the returned wakers.
    pub(super) fn close(&self) -> Vec<Waker> {
        let streams = std::mem::take(&mut *self.streams.lock());
        let mut wakes = vec![];
        for stream in &streams {
            if let Some(waker) = stream.close() {
                wakes.push(waker);
            }
        }
        wakes
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn streams(&self) -> usize {
        self.streams.lock().len()
    }
}
