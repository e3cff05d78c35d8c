//! Timeouts and retries of the calls to a server.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::address::lookup;
use crate::reservation::ReservationError;

/// Between two attempts. A server that restarts is back within a second or so.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// How many different reasons an error names.
const REASONS: usize = 5;

pub(crate) fn unavailable(reason: impl Into<String>) -> ReservationError {
    ReservationError::Unavailable {
        reason: reason.into(),
    }
}

pub(crate) fn no_answer(limit: Duration) -> String {
    format!("no answer within {:.0} ms", limit.as_secs_f64() * 1e3)
}

/// Why one attempt failed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Another attempt, over another connection, may succeed.
    Transient(String),
    /// The server's answer, which a retry would not change.
    Final(ReservationError),
}

impl From<ReservationError> for Fault {
    fn from(error: ReservationError) -> Self {
        Self::Final(error)
    }
}

/// The message of an error, followed by those of its causes that it doesn't quote.
pub(super) fn with_causes(mut message: String, error: &dyn std::error::Error) -> String {
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// A connection to one of several servers, which is made when it is needed.
pub(crate) trait Reconnect {
    /// How long a call may take, with all of its attempts.
    fn timeout(&self) -> Duration;

    /// How long one attempt may take.
    fn attempt_timeout(&self) -> Duration {
        self.timeout()
    }

    /// The server of the next attempt, if it is known beforehand. It has no password.
    fn server(&self) -> Option<String> {
        None
    }

    /// The hosts of all servers, if there is no connection.
    fn hosts_to_dial(&self) -> Option<Vec<String>> {
        None
    }

    /// Has the next attempt connect anew.
    fn disconnect(&mut self);
}

/// The owner of a connection, whose methods make one attempt each.
///
/// An attempt may be cancelled at any `await`, and it may retry one that the server carried out
/// without its answer arriving: neither may do harm.
pub(crate) trait Retrying: Sized {
    fn connection(&mut self) -> &mut impl Reconnect;

    /// [`attempts`](Self::attempts), with the error of a reservation.
    async fn retry<T>(
        &mut self,
        attempt: impl AsyncFnMut(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, ReservationError> {
        self.attempts(attempt).await.map_err(|fault| match fault {
            Fault::Transient(reason) => unavailable(reason),
            Fault::Final(error) => error,
        })
    }

    /// Makes attempts until one succeeds or fails permanently, within the timeout of a call.
    async fn attempts<T>(
        &mut self,
        mut attempt: impl AsyncFnMut(&mut Self) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        // The first lookup of a name may take longer than a call. Later ones hold up nothing.
        let hosts = self.connection().hosts_to_dial();
        if let Some(hosts) = hosts {
            Box::pin(lookup::prepare(hosts)).await;
        }
        let until = Instant::now() + self.connection().timeout();
        // The last attempt alone would hide a refused certificate behind a server that is down.
        let mut reasons = Vec::new();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let limit = self.connection().attempt_timeout().min(left);
            let server = self.connection().server();
            let mut reason = match timeout(limit, attempt(self)).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(Fault::Final(error))) => {
                    if matches!(error, ReservationError::Unavailable { .. }) {
                        self.connection().disconnect();
                    }
                    return Err(Fault::Final(error));
                }
                Ok(Err(Fault::Transient(reason))) => reason,
                Err(_) => no_answer(limit),
            };
            if let Some(server) = server {
                reason = format!("{server}: {reason}");
            }
            reasons.retain(|earlier| *earlier != reason);
            reasons.insert(0, reason);
            reasons.truncate(REASONS);
            // A connection that brings no answers may be dead, without an error that says so.
            self.connection().disconnect();
            if until.saturating_duration_since(Instant::now()) <= PAUSE {
                return Err(Fault::Transient(reasons.join(", and before that: ")));
            }
            sleep(PAUSE).await;
        }
    }
}
