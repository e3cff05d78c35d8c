//! The counters of all threads. Each thread writes its own, so no operation touches a shared count.

use crate::sync::{Arc, Mutex, Ordering};
use crate::table::ThreadCounters;

/// The counters of all threads that use an engine, and the sums of those that have ended.
#[derive(Debug, Default)]
pub(crate) struct CounterRegistry(Mutex<RegisteredThreads>);

#[derive(Debug, Default)]
struct RegisteredThreads {
    live: Vec<Arc<ThreadCounters>>,
    ended: CounterTotals,
}

/// The sums of the threads' counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CounterTotals {
    pub(crate) leases: i64,
    pub(crate) granted: u64,
    pub(crate) expired: u64,
    pub(crate) revoked: u64,
    /// The longest time from a deadline to the report of its expiry, in ticks.
    pub(crate) lag: u64,
}

impl CounterTotals {
    fn add(&mut self, counters: &ThreadCounters) {
        self.leases += counters.leases();
        self.granted += counters.granted.load(Ordering::Relaxed);
        self.expired += counters.expired.load(Ordering::Relaxed);
        self.revoked += counters.revoked.load(Ordering::Relaxed);
        self.lag = self.lag.max(counters.lag.load(Ordering::Relaxed));
    }
}

impl CounterRegistry {
    /// The counters of one more thread.
    pub(super) fn add(&self) -> Arc<ThreadCounters> {
        let counters = Arc::new(ThreadCounters::default());
        self.0.lock().live.push(Arc::clone(&counters));
        counters
    }

    /// Keeps only the sums of a thread that counts no more.
    pub(super) fn remove(&self, counters: &Arc<ThreadCounters>) {
        let mut threads = self.0.lock();
        threads.ended.add(counters);
        threads.live.retain(|other| !Arc::ptr_eq(other, counters));
    }

    #[inline(never)]
    pub(crate) fn totals(&self) -> CounterTotals {
        let threads = self.0.lock();
        let mut totals = threads.ended;
        for counters in &threads.live {
            totals.add(counters);
        }
        totals
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn len(&self) -> usize {
        self.0.lock().live.len()
    }
}
