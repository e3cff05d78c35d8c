//! Observers: each change of a lease is emitted as an event, in the order in which it happened to
//! its key.
//!
//! An engine is *observed* while it has event streams, or if introspection is on in a build that
//! reports each change. Then no operation takes a fast path. Each operation that changes a lease
//! holds the lock of the key's queue from before the change until its event is emitted
//! (`queued/observed.rs`). The wheel does not end expired leases itself, but notes their keys for
//! the thread that takes that lock.
//!
//! An engine that is not observed pays nothing for this: the fast paths compare the engine's id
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
    /// `on` and `ids` change under this lock.
    streams: Mutex<Vec<Arc<Stream>>>,
    on: AtomicBool,
    /// Changes under that lock, too.
    has_streams: AtomicBool,
    /// For each [`FastPath`], the id that it looks for in the thread's state.
    ids: [AtomicU64; FastPath::ALL.len()],
    /// The id of the fast paths that are allowed, while the engine is not observed.
    unobserved_id: u64,
    kind: EngineKind,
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

/// The groups of fast paths, by what they leave out.
///
/// Each fast path has to check that the thread's state is of this engine. It compares the state's
/// id with that of its group, so switching a group off costs no further test.
#[derive(Clone, Copy, Debug)]
pub(super) enum FastPath {
    /// The locks of records. They emit no event.
    Recorded,
    /// All paths that also ask no coordinator, and leave out nothing else.
    General,
    /// Grants that also write no label.
    Unlabelled,
    /// Grants that also pass no gate.
    Ungated,
}

impl FastPath {
    const ALL: [Self; 4] = [
        Self::Recorded,
        Self::General,
        Self::Unlabelled,
        Self::Ungated,
    ];
}

impl Observers {
    /// `fast_id` is the engine's id, unless its settings rule out the fast paths for good.
    pub(super) fn new(introspection: bool, fast_id: Option<u64>, kind: EngineKind) -> Self {
        let is_on = introspection && REPORTS_ENDS;
        let observers = Self {
            streams: Mutex::new(vec![]),
            on: AtomicBool::new(is_on),
            has_streams: AtomicBool::new(false),
            ids: FastPath::ALL.map(|_| AtomicU64::new(NO_FAST_PATHS)),
            unobserved_id: match fast_id {
                Some(id) if !is_on => id,
                _ => NO_FAST_PATHS,
            },
            kind,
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

    /// The engine's id while it may take that path. Otherwise an id that no engine has.
    #[inline]
    pub(super) fn id_for(&self, path: FastPath) -> u64 {
        self.ids[path as usize].load(Ordering::Relaxed)
    }

    /// Whether the engine may take that path while it is not observed.
    fn allows(&self, path: FastPath) -> bool {
        let grants_alone = || !self.coordinates.load(Ordering::Relaxed);
        let needs_labels = self.introspection;
        let has_gates = self.kind == EngineKind::Node;
        match path {
            FastPath::Recorded => true,
            FastPath::General => grants_alone(),
            FastPath::Unlabelled => !needs_labels && grants_alone(),
            FastPath::Ungated => !needs_labels && !has_gates,
        }
    }

    /// Gives that id to each path that is allowed.
    fn set_fast_id(&self, id: u64) {
        for path in FastPath::ALL {
            if self.allows(path) {
                self.ids[path as usize].store(id, Ordering::SeqCst);
            }
        }
    }

    /// Switches the fast paths of a node off for good, but for those of records. The others would
    /// grant without asking the coordinator.
    pub(super) fn start_coordinating(&self) {
        let _streams = self.streams.lock();
        self.coordinates.store(true, Ordering::Relaxed);
        for path in FastPath::ALL {
            if !self.allows(path) {
                self.ids[path as usize].store(NO_FAST_PATHS, Ordering::SeqCst);
            }
        }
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
