//! The samples of each second: memory, throughput, latencies.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Serialize, Serializer};

use crate::stress::manager::latencies::{Each, KINDS, Quantiles, histogram};
use crate::stress::manager::subject::Subject;
use crate::stress::memory::Memory;
use crate::stress::progress::rate;

const EVERY: Duration = Duration::from_secs(1);

/// The sample of one second.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sample {
    /// Seconds since the start.
    pub(super) second: f64,
    /// Resident memory of the process; null on systems that do not tell it.
    pub(super) resident_bytes: Option<u64>,
    /// Bytes allocated and not freed, in the whole program.
    pub(super) heap_bytes: u64,
    /// The manager's own count of its memory.
    pub(super) manager_bytes: u64,
    /// Leases that are held.
    pub(super) leases: u64,
    /// Buckets of the manager's table.
    pub(super) buckets: u64,
    /// Acquisitions that wait.
    pub(super) waiting: u64,
    /// Leases granted in a second, since the last sample.
    pub(super) grants_per_s: u64,
    /// Leases expired in a second, since the last sample.
    pub(super) expiries_per_s: u64,
    /// The latencies since the last sample, by kind of operation; null for a kind without any.
    #[serde(serialize_with = "by_name")]
    pub(super) latency: Each<Option<Quantiles>>,
}

/// All samples so far.
#[derive(Debug)]
pub(super) struct Samples {
    pub(super) taken: Vec<Sample>,
    /// The latencies of the whole run.
    pub(super) totals: Each<Histogram<u64>>,
    empty: Histogram<u64>,
    begin: Instant,
    last: Instant,
    granted: u64,
    expired: u64,
}

impl Samples {
    /// Capacity for so many samples. All of it is resident from the start, so it does not look like
    /// memory that grows.
    pub(super) fn new(seconds: u64) -> Self {
        let none = Sample {
            second: -1.0,
            resident_bytes: None,
            heap_bytes: 0,
            manager_bytes: 0,
            leases: 0,
            buckets: 0,
            waiting: 0,
            grants_per_s: 0,
            expiries_per_s: 0,
            latency: [Some(Quantiles::default()); _],
        };
        let mut taken = vec![none; usize::try_from(seconds).unwrap_or(0) + 1];
        taken.clear();
        let now = Instant::now();
        Self {
            taken,
            totals: std::array::from_fn(|_| histogram()),
            empty: histogram(),
            begin: now,
            last: now,
            granted: 0,
            expired: 0,
        }
    }

    /// Takes a sample if a second has passed since the last one.
    pub(super) fn take_if_due(&mut self, subject: &Subject) {
        let now = Instant::now();
        let since = now - self.last;
        if since < EVERY || self.taken.len() == self.taken.capacity() {
            return;
        }
        self.last = now;
        let stats = subject.manager.stats();
        let granted = stats.granted - self.granted;
        let expired = stats.expired - self.expired;
        self.granted = stats.granted;
        self.expired = stats.expired;
        let latency = std::array::from_fn(|kind| {
            self.empty.reset();
            subject.latencies.take(kind, &mut self.empty);
            let recent = &self.empty;
            self.totals[kind]
                .add(recent)
                .expect("all have the same bounds");
            Quantiles::of(recent)
        });
        self.taken.push(Sample {
            second: (now - self.begin).as_secs_f64(),
            resident_bytes: Memory::read().map(|memory| memory.resident),
            heap_bytes: Memory::allocated(),
            manager_bytes: stats.memory_bytes as u64,
            leases: stats.leases as u64,
            buckets: stats.buckets as u64,
            waiting: subject.manager.waiting() as u64,
            grants_per_s: rate(granted, since),
            expiries_per_s: rate(expired, since),
            latency,
        });
    }
}

/// As an object with a field for each kind.
fn by_name<T: Serialize, S: Serializer>(each: &Each<T>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(KINDS.iter().map(|kind| kind.1).zip(each))
}
