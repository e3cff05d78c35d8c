//! A forwarded call as it travels between nodes, and its *verdict* (the reply).

pub(in crate::node) mod format;

use std::time::Duration;

use crate::engine::seam::{Failure, Member, Op, Stamp};
use crate::queue::{LockName, Steps};
use crate::sync::Arc;
use crate::types::Nanos;

/// A holder's request about one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    /// The sender, and the number of the call there.
    pub(crate) origin: u64,
    pub(crate) number: u64,
    pub(crate) lock: LockName,
    /// Where the lock is among the spans: its slot, its name, or the start of a part of its range.
    pub(crate) position: Vec<u8>,
    pub(crate) op: Op,
    pub(crate) member: Member,
    /// Those of a transaction's lock, for [`Op::Detach`].
    pub(crate) steps: Steps,
}

impl Call {
    /// A pause before the call is sent again. A renewal has to get through within its TTL.
    pub(in crate::node) fn pause(&self, usual: Duration) -> Duration {
        match self.op {
            Op::Renew(ttl) => usual.min(ttl / 8),
            _ => usual,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// For how many more nanoseconds the lock is safe, or why it was not in force. The shard that
    /// says so ends before `next`.
    Done {
        left: Result<Nanos, Failure>,
        next: Option<Vec<u8>>,
        stamp: Option<Stamp>,
    },
    /// The receiver does not serve the position now. Only a renewal may have had an effect.
    Later,
}

/// Names a call that has released or downgraded a lock in force.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Receipt {
    pub(crate) position: Arc<[u8]>,
    pub(crate) origin: u64,
    pub(crate) number: u64,
}
