//! Counts and times besides those of leases, taken where they cost no fast path anything.
//!
//! Metrics recorders and tracing subscribers are the user's code. Reports for them are kept in the thread's
//! state, and delivered after the operation, with no lock held, when the wakers are woken.

#[cfg(feature = "metrics")]
use std::time::Duration;

use crate::engine::thread_state::ThreadState;
use crate::error::Cycle;
use crate::events::Event;
use crate::sync::wake::call_each;
use crate::sync::{AtomicU64, Ordering};
use crate::types::Key;

/// A report for recorders and subscribers.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(dead_code, reason = "each feature hears of some of it")
)]
pub(crate) enum Report {
    /// A waiting acquisition got its answer after so many nanoseconds.
    Waited(u64),
    /// An acquisition has left its queue with nothing.
    GaveUp,
    /// A lease has ended that was held for so many nanoseconds.
    Held(u64),
    Deadlock(Box<Cycle>),
    /// The manager stops renewing a lease, which has reached its `max_hold`.
    AutoRenewalEnded(Key, u64),
    Event(Event),
}

/// Whether there can be a recorder or a subscriber.
pub(super) const HEARD: bool = cfg!(any(feature = "metrics", feature = "tracing"));

/// The engine's own counts.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    waited: AtomicU64,
    gave_up: AtomicU64,
    deadlocks: AtomicU64,
    #[cfg(feature = "histograms")]
    held: Times,
    #[cfg(feature = "histograms")]
    waits: Times,
}

impl Metrics {
    pub(crate) fn waited(&self, thread: &mut ThreadState, nanos: u64) {
        self.waited.fetch_add(1, Ordering::Relaxed);
        #[cfg(feature = "histograms")]
        self.waits.record(nanos);
        later(thread, || Report::Waited(nanos));
    }

    pub(crate) fn gave_up(&self, thread: &mut ThreadState) {
        self.gave_up.fetch_add(1, Ordering::Relaxed);
        later(thread, || Report::GaveUp);
    }

    /// Counts a deadlock. The caller delivers the report, or keeps it for the end of the operation if it
    /// holds a lock.
    pub(crate) fn deadlock(&self, cycle: &Cycle) -> Report {
        self.deadlocks.fetch_add(1, Ordering::Relaxed);
        Report::Deadlock(Box::new(cycle.clone()))
    }

    pub(crate) fn auto_renewal_ended(&self, thread: &mut ThreadState, key: Key, token: u64) {
        later(thread, || Report::AutoRenewalEnded(key, token));
        let _ = self;
    }

    pub(crate) fn held(&self, thread: &mut ThreadState, nanos: u64) {
        #[cfg(feature = "histograms")]
        self.held.record(nanos);
        later(thread, || Report::Held(nanos));
        let _ = self;
    }

    pub(crate) fn events(&self, thread: &mut ThreadState, events: impl Iterator<Item = Event>) {
        if HEARD {
            thread.reports.extend(events.map(Report::Event));
        }
        let _ = self;
    }

    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (
            load(&self.waited),
            load(&self.gave_up),
            load(&self.deadlocks),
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

fn later(thread: &mut ThreadState, report: impl FnOnce() -> Report) {
    if HEARD {
        thread.reports.push(report());
    }
}

/// Delivers reports to recorders and subscribers. If one of them panics, the others get theirs all the same.
/// The caller holds no lock, or has postponed the user's code.
pub(crate) fn tell(reports: Vec<Report>) {
    call_each(reports, |report| report.tell());
}

impl Report {
    fn tell(&self) {
        #[cfg(feature = "metrics")]
        self.record();
        #[cfg(feature = "tracing")]
        self.trace();
        let _ = self;
    }

    #[cfg(feature = "metrics")]
    fn record(&self) {
        use metrics::{counter, histogram};
        match self {
            Self::Waited(nanos) => {
                histogram!("tenure_wait_seconds").record(Duration::from_nanos(*nanos));
            }
            Self::GaveUp => counter!("tenure_waits_given_up").increment(1),
            Self::Held(nanos) => {
                histogram!("tenure_hold_seconds").record(Duration::from_nanos(*nanos));
            }
            Self::Deadlock(_) => counter!("tenure_deadlocks").increment(1),
            Self::AutoRenewalEnded(..) => counter!("tenure_keepers_given_up").increment(1),
            Self::Event(event) => {
                counter!("tenure_events", "kind" => event.kind.name()).increment(1);
            }
        }
    }

    #[cfg(feature = "tracing")]
    fn trace(&self) {
        match self {
            Self::Waited(_) | Self::GaveUp | Self::Held(_) => {}
            Self::Deadlock(cycle) => tracing::warn!(target: "tenure", %cycle, "deadlock"),
            Self::AutoRenewalEnded(key, token) => tracing::warn!(
                target: "tenure",
                %key,
                token,
                "not renewed any more: held for as long as it may"
            ),
            Self::Event(event) => tracing::debug!(
                target: "tenure",
                kind = event.kind.name(),
                key = %event.key,
                name = event.name.as_deref(),
                owner = event.owner.0,
                token = event.token.get(),
                mode = %event.mode,
            ),
        }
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
struct Times(crate::sync::Mutex<hdrhistogram::Histogram<u64>>);

#[cfg(feature = "histograms")]
impl Default for Times {
    fn default() -> Self {
        let times = hdrhistogram::Histogram::new(2).expect("two digits are in range");
        Self(crate::sync::Mutex::new(times))
    }
}

#[cfg(feature = "histograms")]
impl Times {
    fn record(&self, nanos: u64) {
        // The histogram grows with its values. If there is no memory for that, this value is not counted.
        let _ = self.0.lock().record(nanos);
    }

    fn get(&self) -> hdrhistogram::Histogram<u64> {
        self.0.lock().clone()
    }
}
