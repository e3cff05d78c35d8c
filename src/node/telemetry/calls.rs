//! The requests of a coordinator, their fate on the node that serves them, and lost locks.

use std::sync::Arc;
use std::task::{Wake, Waker};

use super::{NodeReporter, Series, Telemetry, TelemetryEvent, amount};
use crate::engine::Engine;
use crate::engine::report::NodeReport;
use crate::error::{AcquireError, TransactionError};
use crate::types::{FencingToken, Key, Loss, OwnerId};

/// A lock that its holder has lost.
struct LostLock {
    reporter: Arc<NodeReporter>,
    cause: Series,
    owner: OwnerId,
    key: Key,
    token: FencingToken,
}

impl LostLock {
    fn deliver(&self) {
        self.reporter.count(self.cause);
        self.reporter.emit(|| TelemetryEvent::LockLost {
            cause: self.cause.label(),
            owner: self.owner.0,
            key: self.key,
            token: self.token,
        });
    }
}

impl Wake for LostLock {
    fn wake(self: Arc<Self>) {
        self.deliver();
    }
}

/// # The coordinator
impl Telemetry {
    /// Reports so many copies of requests whose last ones were unanswered, and turned away.
    #[inline]
    pub(in crate::node) fn retried(&self, unanswered: usize, turned_away: usize) {
        if let Some(reporter) = self.0.get() {
            let all = std::iter::repeat_n(Series::RetriesUnanswered, unanswered);
            for series in all.chain(std::iter::repeat_n(Series::RetriesTurnedAway, turned_away)) {
                reporter.count(series);
                let cause = series.label();
                reporter.emit(|| TelemetryEvent::RequestRetried { cause });
            }
        }
    }

    /// Reports a request of any kind that has had no verdict.
    #[inline]
    pub(in crate::node) fn undelivered(&self, error: &AcquireError) {
        match error {
            AcquireError::Unanswered => self.failed(Series::Unanswered),
            AcquireError::NotForwarding => self.failed(Series::NotForwarding),
            _ => {}
        }
    }

    /// Reports the error of a request for locks, unless it is an ordinary answer such as `Held`, or
    /// was [`undelivered`](Self::undelivered).
    #[inline]
    pub(in crate::node) fn not_granted(&self, error: &AcquireError) {
        match error {
            AcquireError::Overloaded => self.failed(Series::Overloaded),
            AcquireError::DiskFull => self.failed(Series::DiskFull),
            AcquireError::TimedOut => self.failed(Series::WaitTimedOut),
            AcquireError::Deadlock { .. } => self.failed(Series::Victims),
            _ => {}
        }
    }

    #[inline]
    fn failed(&self, series: Series) {
        if let Some(reporter) = self.0.get() {
            reporter.count(series);
            let error = series.label();
            reporter.emit(|| TelemetryEvent::RequestFailed { error });
        }
    }

    /// The report of a loss, for a caller under a holder's lock. It wakes the result with the
    /// holder's other wakers. `lock` gives `None` unless the holder has a lock to lose.
    #[inline]
    pub(in crate::node) fn loss_report(
        &self,
        owner: OwnerId,
        (error, loss): (TransactionError, Loss),
        lock: impl FnOnce() -> Option<(Key, FencingToken)>,
    ) -> Option<Waker> {
        let reporter = self.0.get()?;
        let cause = match (error, loss) {
            // A holder's own abort is not reported, so this is an operator's.
            (TransactionError::Aborted { by: None }, _) => Series::Revoked,
            (TransactionError::Aborted { .. }, _) => Series::Aborted,
            (_, Loss::Expired) => Series::Expired,
            (_, Loss::Revoked) => Series::Revoked,
            (_, Loss::SessionOver) => Series::SessionOver,
            (_, Loss::MaxHold) => Series::MaxHold,
            (_, Loss::Released | Loss::Closed | Loss::Unwatched | Loss::Moved | Loss::Over) => {
                return None;
            }
        };
        let (key, token) = match (lock()?, error) {
            (_, TransactionError::Lost { key, token }) => (key, token),
            (first, _) => first,
        };
        let report = LostLock {
            reporter: Arc::clone(reporter),
            cause,
            owner,
            key,
            token,
        };
        Some(Arc::new(report).into())
    }

    /// Reports a lock that its shard has found lost at its release or its commit.
    #[inline]
    pub(in crate::node) fn lost_at_release(&self, owner: OwnerId, key: Key, token: FencingToken) {
        self.lost(Series::FoundAtRelease, owner, key, token);
    }

    /// Reports a lock whose release has found that an operator has ended its holder.
    #[cold]
    pub(in crate::node) fn revoked(&self, owner: OwnerId, key: Key, token: FencingToken) {
        self.lost(Series::Revoked, owner, key, token);
    }

    #[inline]
    fn lost(&self, cause: Series, owner: OwnerId, key: Key, token: FencingToken) {
        if let Some(reporter) = self.0.get() {
            let report = LostLock {
                reporter: Arc::clone(reporter),
                cause,
                owner,
                key,
                token,
            };
            report.deliver();
        }
    }
}

/// # The node that serves
impl Telemetry {
    /// Reports a request beyond the limit. If it `is_deferred`, its sender retries it.
    #[inline]
    pub(in crate::node) fn refused(&self, is_deferred: bool) {
        if let Some(reporter) = self.0.get() {
            let series = if is_deferred {
                Series::Deferred
            } else {
                Series::Refused
            };
            reporter.count(series);
            let kind = series.label();
            reporter.emit(|| TelemetryEvent::RequestRefused { kind });
        }
    }

    #[inline]
    pub(in crate::node) fn pending_requests(&self, count: impl FnOnce() -> usize) {
        if let Some(reporter) = self.0.get() {
            let count = amount(count());
            reporter.deliver(move |own| own.recorder.set(Series::PendingRequests, count));
        }
    }

    /// Makes the engine report its deadlocks as this node's.
    pub(super) fn follow_deadlocks(&self, engine: &Engine) {
        if let Some(reporter) = self.0.get().cloned() {
            engine
                .metrics
                .report_deadlocks_to(NodeReport(Arc::new(move |cycle| {
                    reporter.count(Series::Deadlocks);
                    reporter.emit(|| TelemetryEvent::Deadlock {
                        cycle: cycle.clone(),
                    });
                })));
        }
    }
}
