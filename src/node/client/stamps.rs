//! The time of the cluster, which orders the transactions and waits of different nodes: a hybrid
//! logical clock (Kulkarni and others, 2014).
//!
//! It starts at the time of day, runs with the node's clock, and jumps ahead to a later stamp of
//! another node. Only fairness relies on it, and no deadline. The two words publish nothing.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use crate::engine::ticks::nanos;
use crate::node::wire::waits::ClusterTime;
use crate::types::Timestamp;

/// The least distance between two readings, in nanoseconds.
const STEP: u64 = 16;
/// A stamp may be ahead by so much without a jump. Else two nodes would drive each other on.
const TOLERANCE: u64 = 1_000_000;

/// See the head of this file.
#[derive(Default)]
pub(crate) struct Stamps {
    /// From the node's clock.
    offset: AtomicU64,
    last: AtomicU64,
}

impl Stamps {
    /// Not for a simulation, which has to replay.
    pub(crate) fn set_to_time_of_day(&self, now: Timestamp) {
        let time = nanos(UNIX_EPOCH.elapsed().unwrap_or_default());
        self.observe(ClusterTime(time.0), now);
    }

    /// A reading of the node's clock that is later than all earlier ones of this method.
    pub(crate) fn distinct(&self, now: Timestamp) -> Timestamp {
        self.last.fetch_max(now.as_nanos(), Relaxed);
        Timestamp::from_nanos(self.last.fetch_add(STEP, Relaxed))
    }

    pub(crate) fn at(&self, time: Timestamp) -> ClusterTime {
        ClusterTime(time.as_nanos().saturating_add(self.offset.load(Relaxed)))
    }

    pub(crate) fn observe(&self, stamp: ClusterTime, now: Timestamp) {
        if stamp.0.saturating_sub(self.at(now).0) > TOLERANCE {
            self.offset.fetch_max(stamp.0 - now.as_nanos(), Relaxed);
        }
    }
}
