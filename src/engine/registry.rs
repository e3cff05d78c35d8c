//! The counters of all threads. Each thread writes its own, so no operation touches a shared count.

use crate::sync::{Arc, Mutex, Ordering};
use crate::table::Counters;

/// The counters of all threads that use an engine, and the sums of those that have ended.
#[derive(Debug, Default)]
pub(crate) struct Registry(Mutex<Threads>);

#[derive(Debug, Default)]
struct Threads {
    live: Vec<Arc<Counters>>,
    ended: Totals,
}

/// The sums of the threads' counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) leases: i64,
    pub(crate) granted: u64,
    pub(crate) expired: u64,
    pub(crate) revoked: u64,
    /// The longest time from a deadline to the report of its expiry, in ticks.
    pub(crate) lag: u64,
}

impl Totals {
    fn add(&mut self, counters: &Counters) {
        self.leases += counters.leases();
        self.granted += counters.granted.load(Ordering::Relaxed);
        self.expired += counters.expired.load(Ordering::Relaxed);
        self.revoked += counters.revoked.load(Ordering::Relaxed);
        self.lag = self.lag.max(counters.lag.load(Ordering::Relaxed));
    }
}

impl Registry {
    /// The counters of one more thread.
    pub(super) fn add(&self) -> Arc<Counters> {
        let counters = Arc::new(Counters::default());
        self.0.lock().live.push(Arc::clone(&counters));
        counters
    }

    /// Keeps only the sums of a thread that counts no more.
    pub(super) fn remove(&self, counters: &Arc<Counters>) {
        let mut threads = self.0.lock();
        threads.ended.add(counters);
        threads.live.retain(|other| !Arc::ptr_eq(other, counters));
    }

    #[inline(never)]
    pub(crate) fn totals(&self) -> Totals {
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
