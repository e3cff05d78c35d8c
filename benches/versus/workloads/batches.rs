//! Batches against single calls of the crate's own, in a large table.

use std::hint::black_box;
use std::time::Duration;

use parking_lot::Mutex;
use tenure::{AcquireError, Lease, LockManager, OwnerId, ReleaseError};
use tenure_harness::measure::{Lane, Sample, Seat};
use tenure_harness::nodes::BRIEF_TTL;
use tenure_harness::turns::Kind;

use crate::bench::Bench;
use crate::contenders::granted;
use crate::keys::{Keys, Uniform};

/// An operation is a batch of 16 here: acquired and released at once, or after so many others that
/// the caches have forgotten it. In a small table there is nothing to gain, and guards to be moved.
pub(crate) fn run(bench: &mut Bench) {
    for (name, held, in_flight) in [
        ("batch/1k held", 1_000, 1),
        ("batch/1M held", 1_000_000, 1),
        ("batch/1M held, 64k in flight", 1_000_000, 4_096),
    ] {
        if bench.wants(name) {
            let batches = Batches::new(bench.options.size(held), in_flight);
            let operation = "acquire 16 keys, and release 16";
            bench.slices(name, operation, 1, &batches.lanes());
        }
    }
}

/// Keys in a batch.
const BATCH: usize = 16;

type Granted<'m> = Vec<Result<Lease<'m>, AcquireError>>;
type Ended = Vec<Result<(), ReleaseError>>;

/// A table with many leases held, and batches of other keys.
struct Batches {
    locks: LockManager,
    /// Held all the time, from 1 on. The others are as many, above them.
    held: u64,
    /// How many batches are held before the oldest is released.
    in_flight: usize,
}

/// One lane's batches that are held, as a ring.
struct Ring<'m> {
    granted: Vec<Granted<'m>>,
    oldest: usize,
}

impl Batches {
    fn new(held: u64, in_flight: usize) -> Self {
        let locks = LockManager::new();
        for key in 1..=held {
            granted(&locks, key).detach();
        }
        Self {
            locks,
            held,
            in_flight,
        }
    }

    fn lanes(&self) -> Vec<Lane<'_>> {
        let lane = |name, kind, acquire: Acquire, release: Release| {
            // Outlives the slices: to fill it takes longer than one of them.
            let ring = Mutex::new(Ring {
                granted: (0..self.in_flight)
                    .map(|_| Vec::with_capacity(BATCH))
                    .collect(),
                oldest: 0,
            });
            Lane::new(name, kind, move |seat| {
                self.run(seat, &mut ring.lock(), acquire, release)
            })
        };
        let mut lanes = vec![
            lane("batch", Kind::Tenure, acquire_many, release_many),
            lane(
                "single calls",
                Kind::TenureOtherwise,
                acquire_singly,
                release_singly,
            ),
        ];
        if self.in_flight == 1 {
            lanes.push(Lane::new("single pairs", Kind::TenureOtherwise, |seat| {
                self.run_pairs(seat)
            }));
        }
        lanes
    }

    fn keys(&self, seat: Seat<'_>) -> Uniform {
        Uniform::new(seat, self.held + 1, self.held)
    }

    /// Acquires a batch and releases the oldest, again and again.
    fn run<'m>(
        &'m self,
        seat: Seat<'_>,
        ring: &mut Ring<'m>,
        acquire: Acquire,
        release: Release,
    ) -> Sample {
        let mut keys = self.keys(seat);
        let mut ended = Vec::with_capacity(BATCH);
        let ttl = black_box(BRIEF_TTL);
        seat.measure(|| {
            let granted = &mut ring.granted[ring.oldest];
            ring.oldest = (ring.oldest + 1) % self.in_flight;
            if self.in_flight > 1 {
                release(granted, &mut ended);
            }
            let batch: [u64; BATCH] = std::array::from_fn(|_| keys.next());
            acquire(&self.locks, &batch, ttl, granted);
            black_box(&granted);
            if self.in_flight == 1 {
                release(granted, &mut ended);
            }
            let all = ended.iter().all(Result::is_ok);
            ended.clear();
            all
        })
    }

    /// The same by single calls that release each lease before they acquire the next.
    fn run_pairs(&self, seat: Seat<'_>) -> Sample {
        let mut keys = self.keys(seat);
        let ttl = black_box(BRIEF_TTL);
        seat.measure(|| {
            (0..BATCH).all(|_| {
                let lease = self.locks.try_acquire(keys.next(), OwnerId(2), ttl);
                black_box(lease).is_ok_and(|lease| lease.release().is_ok())
            })
        })
    }
}

type Acquire = for<'m> fn(&'m LockManager, &[u64; BATCH], Duration, &mut Granted<'m>);
type Release = fn(&mut Granted<'_>, &mut Ended);

fn acquire_many<'m>(
    locks: &'m LockManager,
    keys: &[u64; BATCH],
    ttl: Duration,
    granted: &mut Granted<'m>,
) {
    locks.try_acquire_many_into(keys, OwnerId(2), ttl, granted);
}

fn release_many(granted: &mut Granted<'_>, ended: &mut Ended) {
    Lease::release_many_into(granted.drain(..).flatten(), ended);
}

fn acquire_singly<'m>(
    locks: &'m LockManager,
    keys: &[u64; BATCH],
    ttl: Duration,
    granted: &mut Granted<'m>,
) {
    for key in keys {
        granted.push(locks.try_acquire(key, OwnerId(2), ttl));
    }
}

fn release_singly(granted: &mut Granted<'_>, ended: &mut Ended) {
    for lease in granted.drain(..).flatten() {
        ended.push(lease.release());
    }
}
