//! Observers: each change of a lease is emitted as an event, in the order in which it happened to its key.
//!
//! An engine is *observed* while it has event streams, or if introspection is on. Then no operation takes a
//! fast path. Each operation that changes a lease holds the lock of the key's queue from before the change
//! until its event is emitted (`queued/observed.rs`). The wheel does not end expired leases itself, but notes their
//! keys for the thread that takes that lock.
//!
//! An engine that is not observed pays nothing for this: the fast paths compare the engine's number anyway,
//! and that comparison fails while the engine is observed.
//!
//! A fast path that is under way while the first observer comes may emit no event.

mod events;
pub(crate) mod metrics;
mod snapshot;
mod survey;
mod tracked;

use std::task::Waker;

pub(super) use self::events::{Change, EventHandler, kind_of};
pub(super) use self::survey::{Survey, Surveyed};
use self::tracked::Tracked;
use crate::events::{Event, Stream};
use crate::queue::{Request, add_weak};
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::types::Key;

/// No engine has this id, so no thread's state matches it.
const NO_FAST_PATHS: u64 = super::identity::NO_ENGINE;

/// The event streams, what is kept of keys for introspection, and the switch of the fast paths.
#[derive(Debug)]
pub(crate) struct Observers {
    /// `on` and `fast_id` change under this lock.
    streams: Mutex<Vec<Arc<Stream>>>,
    on: AtomicBool,
    /// Changes under that lock, too.
    has_streams: AtomicBool,
    /// The id that the fast paths look for in the thread's state.
    fast_id: AtomicU64,
    /// `fast_id` while the engine is not observed.
    unobserved_id: u64,
    /// The same as `fast_id` for the grant that passes no gate. A node never takes that path.
    ungated_id: AtomicU64,
    is_node: bool,
    /// There if introspection is on.
    tracked: Option<Tracked>,
}

impl Observers {
    /// `fast_id` is the engine's id, unless its settings rule out the fast paths for good.
    pub(super) fn new(introspection: bool, fast_id: Option<u64>, is_node: bool) -> Self {
        let unobserved_id = fast_id.filter(|_| !introspection).unwrap_or(NO_FAST_PATHS);
        Self {
            streams: Mutex::new(vec![]),
            on: AtomicBool::new(introspection),
            has_streams: AtomicBool::new(false),
            fast_id: AtomicU64::new(unobserved_id),
            unobserved_id,
            ungated_id: AtomicU64::new(if is_node {
                NO_FAST_PATHS
            } else {
                unobserved_id
            }),
            is_node,
            tracked: introspection.then(Tracked::default),
        }
    }

    /// Whether the engine is observed.
    #[inline(always)]
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// The engine's id while it may take fast paths. Otherwise an id that no engine has.
    #[inline(always)]
    pub(super) fn fast_id(&self) -> u64 {
        self.fast_id.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(super) fn ungated_id(&self) -> u64 {
        self.ungated_id.load(Ordering::Relaxed)
    }

    fn set_fast_id(&self, id: u64) {
        self.fast_id.store(id, Ordering::SeqCst);
        if !self.is_node {
            self.ungated_id.store(id, Ordering::SeqCst);
        }
    }

    /// A new stream with room for `room` events. Either [`close`](Self::close) finds it, or it is closed here.
    fn subscribe(&self, room: usize, is_closed: impl Fn() -> bool) -> Arc<Stream> {
        let stream = Stream::new(room);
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
    #[inline]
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
            streams.retain(|stream| !stream.is_left());
            self.has_streams
                .store(!streams.is_empty(), Ordering::SeqCst);
            if streams.is_empty() && self.tracked.is_none() {
                self.on.store(false, Ordering::SeqCst);
                self.set_fast_id(self.unobserved_id);
            }
        }
    }

    /// Whether introspection is on.
    #[inline]
    pub(crate) fn keeps_names(&self) -> bool {
        self.tracked.is_some()
    }

    /// Keeps the name of a key that a request asks for.
    #[inline]
    pub(super) fn keep_name(&self, request: &Request) {
        if let (Some(tracked), Some(name)) = (&self.tracked, &request.name) {
            tracked.keep_name(request.plain.key, name);
        }
    }

    /// Keeps the name of a key that is about to get leases by an import.
    pub(super) fn set_name(&self, key: Key, name: &Arc<str>) {
        if let Some(tracked) = &self.tracked {
            tracked.keep_name(key, name);
        }
    }

    /// The name for people of a key that is in use, if introspection has one.
    pub(super) fn name_of(&self, key: Key) -> Option<Arc<str>> {
        self.tracked.as_ref()?.name_of(key)
    }

    /// Forgets a key that is no longer in use.
    pub(super) fn forget(&self, key: Key) {
        if let Some(tracked) = &self.tracked {
            tracked.forget(key);
        }
    }

    /// The number of keys that introspection keeps a name of, or the time of an exclusive lease.
    pub(crate) fn names(&self) -> usize {
        self.tracked.as_ref().map_or(0, Tracked::len)
    }

    /// When the table's lease with that token was granted, if that is known.
    pub(super) fn granted_at(&self, key: Key, token: u64) -> Option<u64> {
        self.tracked.as_ref()?.granted_at(key, token)
    }

    pub(super) fn trim(&self) {
        if let Some(tracked) = &self.tracked {
            tracked.trim();
        }
    }

    /// Ends all streams. The caller wakes the returned wakers.
    pub(super) fn close(&self) -> Vec<Waker> {
        let streams = std::mem::take(&mut *self.streams.lock());
        streams.iter().filter_map(|stream| stream.close()).collect()
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn room(&self) -> usize {
        self.tracked.as_ref().map_or(0, Tracked::capacity)
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn streams(&self) -> usize {
        self.streams.lock().len()
    }
}
