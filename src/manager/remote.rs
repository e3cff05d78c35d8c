//! How a guard waits for the *verdicts*, the answers of the nodes that have its locks now.
//!
//! Each such call is written once, as an `async fn` that takes a [`Wait`]. Its blocking form runs
//! it with [`blocking`].

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{Calling, Confirmed};
use crate::engine::seam::{Answers, Failure, Member, Op, Outcome};
use crate::error::{ReleaseError, RenewError, TransactionError};
use crate::queue::LockName;
use crate::routing::NotServed;
use crate::sync::Arc;
use crate::types::{FencingToken, Tick, Token};

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// From now on, a guard's call on this thread waits for no verdict. For a thread that carries them,
/// and runs wakers.
pub(crate) fn never_wait_on_this_thread() {
    MAY_WAIT.set(false);
}

/// Whether a call may block this thread.
pub(super) fn may_wait() -> bool {
    MAY_WAIT.get()
}

/// How the caller waits for a missing verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    /// The thread blocks, so the call is never pending.
    Block,
    /// The task yields. Its thread may be the one that carries the call.
    Yield,
    /// The verdict counts as missing, so the call is never pending.
    Skip,
}

/// Runs a call that does not [yield](Wait::Yield).
#[inline]
pub(crate) fn blocking<T>(call: impl Future<Output = T>) -> T {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("only `Wait::Yield` is ever pending"),
    }
}

/// Waits for a call of the coordinator in that way. The future is boxed, so that it does not
/// enlarge those of other managers.
#[cold]
#[inline(never)]
pub(crate) fn answer<T, E: From<TransactionError>>(
    engine: &Engine,
    wait: Wait,
    call: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    Box::pin(async move {
        let answer = match wait {
            Wait::Yield => Some(call.await),
            Wait::Block if may_wait() => block_on(call, real_time_limit(engine), Some(engine)),
            _ => match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(answer) => Some(answer),
                Poll::Pending => None,
            },
        };
        answer.unwrap_or_else(|| Err(TransactionError::Unanswered.into()))
    })
}

/// When a blocked thread stops waiting for the coordinator. A call gives up by the node's clock. So
/// it needs this limit only on a clock that no thread may be moving.
fn real_time_limit(engine: &Engine) -> Option<Instant> {
    let coordinator = engine.coordinator()?;
    if engine.time.is_real_time() {
        return None;
    }
    Instant::now().checked_add(coordinator.timeout())
}

/// The calls of one request that have been forwarded.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) answers: Arc<Answers>,
    /// A verdict that is missing counts against this lock.
    pub(crate) lock: Option<LockName>,
}

/// A call of a lease's guard that is remote: its lease has moved, or a coordinator has it.
pub(crate) enum RemoteCall {
    Forwarded(Sent),
    Coordinated(Calling<'static, Confirmed>),
}

/// Why such a call has failed.
pub(crate) enum RemoteFailure {
    Over,
    NotServed(NotServed),
    Unanswered,
    Closed,
}

impl RemoteCall {
    /// The tick until which the lease is safe.
    pub(crate) async fn result(self, engine: &Engine, wait: Wait) -> Result<Tick, RemoteFailure> {
        match self {
            Self::Forwarded(sent) => {
                let outcome = sent.outcome(engine, wait).await;
                outcome
                    .result()
                    .map_err(|((key, _), failure)| match failure {
                        Failure::Unanswered => {
                            RemoteFailure::NotServed(engine.forwarding().refusal(&outcome, key))
                        }
                        _ => RemoteFailure::Over,
                    })
            }
            Self::Coordinated(call) => match answer(engine, wait, call).await {
                Ok(Confirmed { until, .. }) => {
                    Ok(until.map_or(Tick::ENDLESS, |until| engine.time.tick_of(until)))
                }
                Err(TransactionError::Unanswered) => Err(RemoteFailure::Unanswered),
                Err(TransactionError::Closed) => Err(RemoteFailure::Closed),
                Err(_) => Err(RemoteFailure::Over),
            },
        }
    }
}

impl RemoteFailure {
    pub(crate) fn of_renewal(self, token: FencingToken) -> RenewError {
        match self {
            Self::Over => RenewError::Expired { token },
            Self::NotServed(refusal) => refusal.into(),
            Self::Unanswered => RenewError::Unanswered,
            Self::Closed => RenewError::Closed,
        }
    }

    pub(crate) fn of_release(self, token: FencingToken) -> ReleaseError {
        match self {
            Self::Over => ReleaseError::Expired { token },
            Self::NotServed(refusal) => refusal.into(),
            Self::Unanswered => ReleaseError::Unanswered,
            Self::Closed => ReleaseError::Closed,
        }
    }
}

/// Forwards a call for each of these locks.
#[cold]
pub(crate) fn send(engine: &Engine, locks: &[LockName], op: Op, member: Member) -> Sent {
    Sent {
        answers: engine.forwarding().ask(locks.iter().copied(), op, member),
        lock: locks.first().copied(),
    }
}

/// Whether the locks of all these calls were in force, with the errors of a transaction.
pub(crate) async fn confirm(
    engine: &Engine,
    calls: &[Sent],
    wait: Wait,
) -> Result<(), TransactionError> {
    for sent in calls {
        let outcome = sent.outcome(engine, wait).await;
        engine.forwarding().judge(&outcome)?;
    }
    Ok(())
}

/// Runs [`confirm`] for a caller that does not yield. Not inlined: the future would enlarge the
/// frame of each commit.
#[inline(never)]
pub(crate) fn confirm_now(
    engine: &Engine,
    calls: &[Sent],
    wait: Wait,
) -> Result<(), TransactionError> {
    blocking(confirm(engine, calls, wait))
}

impl Sent {
    /// Waits for the verdicts until the timeout of forwarded calls.
    pub(crate) async fn outcome(&self, engine: &Engine, wait: Wait) -> Outcome {
        match self.begin_wait(engine, wait) {
            Some(outcome) => outcome,
            None => poll_fn(|context| self.answers.poll(context)).await,
        }
    }

    /// Returns the outcome, or `None` if the task has to yield for it: the timeout is then set.
    /// This is not part of the future, of which each caller has a copy.
    #[inline(never)]
    fn begin_wait(&self, engine: &Engine, wait: Wait) -> Option<Outcome> {
        if let Some(outcome) = self.answers.outcome() {
            return Some(outcome);
        }
        let lock = self.lock.unwrap_or((crate::Key::from_raw(0), Token(1)));
        let timeout = engine.forwarding().timeout();
        let outcome = match wait {
            Wait::Block if may_wait() => {
                let verdicts = poll_fn(|context| self.answers.poll(context));
                block_on(verdicts, Instant::now().checked_add(timeout), Some(engine))
            }
            Wait::Yield if !timeout.is_zero() => {
                engine
                    .forwarding()
                    .give_up_after(timeout, &self.answers, lock);
                return None;
            }
            _ => None,
        };
        Some(outcome.unwrap_or_else(|| self.answers.outcome_so_far(lock)))
    }
}
