//! The futures that wait for a journal.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::remote::{WaitForAnswer, may_wait};
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{Answer, Confirmed};
use crate::engine::seam::{Commit, CommitFailure};
use crate::error::{DurableError, TransactionError};
use crate::queue::LockName;
use crate::routing::{NotServed, ShardState, Span};
use crate::sync::Arc;
use crate::types::{FencingToken, Tick, Timestamp};

/// Resolves when locks are durable, with the time until which they are safe whichever node fails.
///
/// That time allows for the [drift](crate::node::NodeBuilder::clock_drift) of the next leader's
/// clock.
///
/// Made by [`Lease::durable`](crate::Lease::durable) and [`Node::durable`](crate::Node::durable),
/// among others. It covers what was done before that call: after a renewal, wait again.
///
/// # Cancel safety
///
/// May be dropped at any time. The locks stay, and become durable all the same.
#[must_use = "it says whether the locks are durable"]
pub struct Durable {
    engine: Arc<Engine>,
    commit: Result<Arc<Commit>, DurableError>,
    /// When the wait began.
    begun: Timestamp,
    /// On a coordinating node, this alone decides.
    coordinated: Option<Answer<Result<Confirmed, TransactionError>>>,
}

/// Resolves when all changes are durable that were made in some shards before
/// [`Node::flush`](crate::Node::flush).
///
/// # Cancel safety
///
/// May be dropped at any time.
#[must_use = "it says whether the changes are durable"]
pub struct Flush(Durable);

impl From<CommitFailure> for DurableError {
    fn from(why: CommitFailure) -> Self {
        match why {
            CommitFailure::Lost((_, token)) => Self::Lost {
                token: FencingToken::granted(token),
            },
            CommitFailure::NotServed(NotServed { state, epoch }, _) => {
                Self::NotServed { state, epoch }
            }
            CommitFailure::Stalled => Self::Stalled,
            CommitFailure::NoJournal => Self::NoJournal,
        }
    }
}

impl CommitFailure {
    /// The error of a `prepare`.
    pub(crate) fn of_transaction(self) -> TransactionError {
        match self {
            Self::Lost((key, token)) => TransactionError::Lost {
                key,
                token: FencingToken::granted(token),
            },
            Self::NotServed(refusal, None) => refusal.into(),
            Self::NotServed(_, Some((key, token))) => TransactionError::Moved {
                key,
                token: FencingToken::granted(token),
            },
            Self::Stalled | Self::NoJournal => TransactionError::Stalled,
        }
    }
}

/// The answer for a guard's call that waits in that way.
pub(crate) async fn outcome(
    engine: &Engine,
    commit: &Commit,
    wait: WaitForAnswer,
) -> Result<Timestamp, CommitFailure> {
    let answer = poll_fn(|context| commit.poll(context));
    let answer = match wait {
        WaitForAnswer::Block if may_wait() => commit
            .now()
            .or_else(|| block_on(answer, None, Some(engine))),
        WaitForAnswer::Yield => Some(answer.await),
        _ => commit.now(),
    };
    answer.unwrap_or(Err(CommitFailure::Stalled))
}

impl Durable {
    /// Waits for locks on this node, which end at that tick at the latest.
    pub(crate) fn new(engine: &Engine, locks: &[LockName], deadline: Tick) -> Self {
        let until = engine.time.start_of(deadline.min(engine.time.last_tick()));
        let commit = match engine.host() {
            _ if engine.is_closed() => Err(DurableError::Closed),
            Some(host) => Ok(host.wait_for_all(engine, locks, until)),
            None => Err(DurableError::NoJournal),
        };
        Self::of(engine, commit)
    }

    pub(crate) fn of(engine: &Engine, commit: Result<Arc<Commit>, DurableError>) -> Self {
        Self {
            engine: engine.share(),
            commit,
            begun: engine.time.now(),
            coordinated: None,
        }
    }

    /// Waits for a coordinator's check of its locks, which each shard answers after a flush.
    pub(crate) fn coordinated(
        engine: &Engine,
        check: Answer<Result<Confirmed, TransactionError>>,
    ) -> Self {
        Self {
            coordinated: Some(check),
            ..Self::of(engine, Err(DurableError::NoJournal))
        }
    }

    /// Returns the answer, if it has come.
    #[must_use]
    pub fn now(&self) -> Option<Result<Timestamp, DurableError>> {
        if let Some(check) = &self.coordinated {
            return check.now().map(durable_until);
        }
        match self.answer(|commit| commit.now().map_or(Poll::Pending, Poll::Ready)) {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending => None,
        }
    }

    fn answer(
        &self,
        here: impl FnOnce(&Commit) -> Poll<Result<Timestamp, CommitFailure>>,
    ) -> Poll<Result<Timestamp, DurableError>> {
        let committed = ready!(here(self.commit.as_ref().map_err(|error| *error)?));
        Poll::Ready(Ok(on_any_clock(&self.engine, self.begun, committed?)))
    }

    /// Blocks the thread until the answer has come. Never call it on the thread that cuts or
    /// applies the journal's deltas.
    ///
    /// # Errors
    ///
    /// See [`DurableError`].
    pub fn wait(self) -> Result<Timestamp, DurableError> {
        self.block(None).unwrap_or(Err(DurableError::Stalled))
    }

    /// Blocks the thread for `timeout` of real time at most. `None` if the answer has not come by
    /// then.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<Timestamp, DurableError>> {
        self.block(Instant::now().checked_add(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    #[must_use]
    pub fn wait_until(&self, deadline: Instant) -> Option<Result<Timestamp, DurableError>> {
        self.block(Some(deadline))
    }

    fn block(&self, deadline: Option<Instant>) -> Option<Result<Timestamp, DurableError>> {
        let answer = poll_fn(|context| self.poll_ref(context));
        match self.now() {
            None if may_wait() => block_on(answer, deadline, Some(&self.engine)),
            known => known,
        }
    }

    fn poll_ref(&self, context: &Context<'_>) -> Poll<Result<Timestamp, DurableError>> {
        if let Some(check) = &self.coordinated {
            return check.poll_ref(context).map(durable_until);
        }
        self.answer(|commit| commit.poll(context))
    }
}

/// The earliest end of locks that are durable `until` then by this node's clock. The next leader
/// counts their time on its own clock, from a commit after `begun`.
pub(crate) fn on_any_clock(engine: &Engine, begun: Timestamp, until: Timestamp) -> Timestamp {
    match engine.shards().routes() {
        Some(routes) if begun < until => routes.drift.end(begun, until.nanos_since(begun)),
        _ => until,
    }
}

fn durable_until(checked: Result<Confirmed, TransactionError>) -> Result<Timestamp, DurableError> {
    match checked {
        Ok(confirmed) if confirmed.is_durable => confirmed.until.ok_or(DurableError::NoJournal),
        Ok(_) => Err(DurableError::NoJournal),
        Err(TransactionError::Lost { token, .. }) => Err(DurableError::Lost { token }),
        Err(TransactionError::Unanswered) => Err(DurableError::Unanswered),
        Err(TransactionError::Closed) => Err(DurableError::Closed),
        Err(_) => Err(DurableError::SessionOver),
    }
}

impl Flush {
    pub(crate) fn new(engine: &Engine, span: Span) -> Self {
        let (Some(host), Some(routes)) = (engine.host(), engine.shards().routes()) else {
            return Self(Durable::of(engine, Err(DurableError::NoJournal)));
        };
        let commit = match routes.routing.check(&span) {
            Ok(()) => Ok(host.flush(engine, span)),
            Err(_) => Err(DurableError::NotServed {
                state: ShardState::Unrouted,
                epoch: 0,
            }),
        };
        Self(Durable::of(engine, commit))
    }

    /// Returns the answer, if it has come.
    #[must_use]
    pub fn now(&self) -> Option<Result<(), DurableError>> {
        Some(self.0.now()?.map(drop))
    }

    /// Blocks the thread, like [`Durable::wait`].
    ///
    /// # Errors
    ///
    /// See [`DurableError`].
    pub fn wait(self) -> Result<(), DurableError> {
        self.0.wait().map(drop)
    }

    /// Blocks the thread for `timeout` of real time at most. `None` if the answer has not come by
    /// then.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<(), DurableError>> {
        Some(self.0.wait_timeout(timeout)?.map(drop))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    #[must_use]
    pub fn wait_until(&self, deadline: Instant) -> Option<Result<(), DurableError>> {
        Some(self.0.wait_until(deadline)?.map(drop))
    }
}

impl Future for Durable {
    type Output = Result<Timestamp, DurableError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_ref(context)
    }
}

impl Future for Flush {
    type Output = Result<(), DurableError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_ref(context).map_ok(drop)
    }
}

impl fmt::Debug for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Durable").field(&self.now()).finish()
    }
}

impl fmt::Debug for Flush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Flush").field(&self.now()).finish()
    }
}
