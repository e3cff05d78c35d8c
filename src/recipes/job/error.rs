//! The errors of a scheduled job.

use std::fmt;
use std::time::SystemTime;

use crate::{AcquireError, FencingToken};

/// Why a caller has no run of a [`Job`](super::Job), or why its run has not ended cleanly.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobError {
    /// A try has found no run for this caller. Each due run is finished, under way, or was given
    /// up by this caller less than a TTL ago.
    #[non_exhaustive]
    NotDue {
        /// When the next run is due, if there is one.
        next: Option<SystemTime>,
    },
    /// The caller has got no run within its timeout.
    TimedOut,
    /// The schedule has no further run, and none is left to do.
    Ended,
    /// The schedule has a period of zero, or has returned a time that is not later than its
    /// argument.
    #[non_exhaustive]
    BadSchedule {
        /// That argument.
        after: SystemTime,
    },
    /// The job's leases could not be read or acquired.
    Acquire(AcquireError),
    /// The run is done, but the other machines could not be told.
    ///
    /// The job keeps the run's lease, and tells them at its next call. If that lease ends first,
    /// another machine repeats the run.
    Unrecorded(AcquireError),
    /// The run now counts as finished, but its lease was over before. Another machine may have
    /// taken it over meanwhile.
    #[non_exhaustive]
    Lapsed {
        /// The token of that lease.
        token: FencingToken,
    },
}

impl From<AcquireError> for JobError {
    fn from(error: AcquireError) -> Self {
        Self::Acquire(error)
    }
}

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotDue { .. } => {
                f.write_str("no run of the job is left for this caller now: wait for the next one")
            }
            Self::TimedOut => {
                f.write_str("this caller has got no run in time: ask again, or wait for longer")
            }
            Self::Ended => f.write_str("the schedule has no further run: stop asking for one"),
            Self::BadSchedule { .. } => f.write_str(
                "the schedule does not advance: give it a period above zero, or let its function \
                 return a time after its argument",
            ),
            Self::Acquire(error) => error.fmt(f),
            Self::Unrecorded(error) => write!(
                f,
                "the run is done, but is not recorded as finished: call `next_run`, which tries \
                 again: {error}"
            ),
            Self::Lapsed { token } => write!(
                f,
                "the lease of token {token} was over before the run was finished: check whether \
                 another machine has repeated the run, and raise the job's TTL or time limit"
            ),
        }
    }
}

impl std::error::Error for JobError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Acquire(error) | Self::Unrecorded(error) => Some(error),
            _ => None,
        }
    }
}
