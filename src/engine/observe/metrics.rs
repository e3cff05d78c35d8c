//! Counts and times besides those of leases, taken where they add no cost to a fast path.

use crate::engine::report::{DeferredReport, NodeReport};
use crate::engine::thread_state::ThreadState;
use crate::error::Cycle;
use crate::events::Event;
use crate::sync::{AtomicU64, Ordering};
use crate::types::{Key, Nanos, Token};

/// Whether there can be a recorder or a subscriber.
pub(super) const HAS_REPORTERS: bool = cfg!(any(feature = "metrics", feature = "tracing"));

/// The engine's own counts.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    waited: AtomicU64,
    gave_up: AtomicU64,
    deadlocks: AtomicU64,
    #[cfg(any(feature = "metrics", feature = "tracing"))]
    node: std::sync::OnceLock<NodeReport>,
    #[cfg(feature = "histograms")]
    held: TimeHistogram,
    #[cfg(feature = "histograms")]
    waits: TimeHistogram,
}

impl Metrics {
    #[inline]
    pub(crate) fn waited(&self, thread: &mut ThreadState, nanos: Nanos) {
        self.waited.fetch_add(1, Ordering::Relaxed);
        #[cfg(feature = "histograms")]
        self.waits.record(nanos);
        later(thread, || DeferredReport::Waited(nanos));
    }

    pub(crate) fn gave_up(&self, thread: &mut ThreadState) {
        self.gave_up.fetch_add(1, Ordering::Relaxed);
        later(thread, || DeferredReport::GaveUp);
    }

    /// Counts a deadlock. The caller delivers the report, or keeps it for the end of the operation
    /// if it holds a lock.
    pub(crate) fn deadlock(&self, cycle: &Cycle) -> DeferredReport {
        self.deadlocks.fetch_add(1, Ordering::Relaxed);
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        let node = self.node.get().cloned();
        #[cfg(not(any(feature = "metrics", feature = "tracing")))]
        let node = None;
        DeferredReport::Deadlock(Box::new(cycle.clone()), node)
    }

    /// Lets a node report each deadlock, in place of the manager's warning.
    pub(crate) fn report_deadlocks_to(&self, node: NodeReport) {
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        let node = self.node.set(node);
        drop((self, node));
    }

    pub(crate) fn auto_renewal_ended(&self, thread: &mut ThreadState, key: Key, token: Token) {
        later(thread, || DeferredReport::AutoRenewalEnded(key, token));
        let _ = self;
    }

    pub(crate) fn held(&self, thread: &mut ThreadState, nanos: Nanos) {
        #[cfg(feature = "histograms")]
        self.held.record(nanos);
        later(thread, || DeferredReport::Held(nanos));
        let _ = self;
    }

    pub(crate) fn events(&self, thread: &mut ThreadState, events: impl Iterator<Item = Event>) {
        if HAS_REPORTERS {
            thread.reports.extend(events.map(DeferredReport::Event));
        }
        let _ = self;
    }

    /// The numbers of waits that were answered, of waits that were given up, and of deadlocks.
    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        (
            self.waited.load(Ordering::Relaxed),
            self.gave_up.load(Ordering::Relaxed),
            self.deadlocks.load(Ordering::Relaxed),
        )
    }

    #[cfg(feature = "histograms")]
    pub(crate) fn histograms(&self) -> Histograms {
        Histograms {
            held: self.held.get(),
            waited: self.waits.get(),
        }
    }
}

fn later(thread: &mut ThreadState, report: impl FnOnce() -> DeferredReport) {
    if HAS_REPORTERS {
        thread.reports.push(report());
    }
}

/// How long leases were held and acquisitions waited, in nanoseconds: see
/// [`LockManager::histograms`](crate::LockManager::histograms).
#[cfg(feature = "histograms")]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Histograms {
    /// From the grant of a lease to its end; only under
    /// [`introspection`](crate::Builder::introspection).
    pub held: hdrhistogram::Histogram<u64>,
    /// From joining a queue to the answer.
    pub waited: hdrhistogram::Histogram<u64>,
}

/// A histogram of times, precise to two digits.
#[cfg(feature = "histograms")]
#[derive(Debug)]
struct TimeHistogram(crate::sync::Mutex<hdrhistogram::Histogram<u64>>);

#[cfg(feature = "histograms")]
impl Default for TimeHistogram {
    fn default() -> Self {
        let times = hdrhistogram::Histogram::new(2).expect("two digits are in range");
        Self(crate::sync::Mutex::new(times))
    }
}

#[cfg(feature = "histograms")]
impl TimeHistogram {
    fn record(&self, nanos: Nanos) {
        // The histogram grows with its values. If there is no memory for that, this value is not
        // counted.
        let _ = self.0.lock().record(nanos.0);
    }

    fn get(&self) -> hdrhistogram::Histogram<u64> {
        self.0.lock().clone()
    }
}
