//! How a guard waits for the answer of its coordinator.
//!
//! Each such call is written once, as an `async fn` that takes a [`WaitForAnswer`]. Its blocking
//! form runs it with [`blocking`].

use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{Calling, Confirmed};
use crate::error::{ReleaseError, RenewError, TransactionError};
use crate::types::{FencingToken, Tick};

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// From now on, a guard's call on this thread waits for no answer. For a thread that carries them,
/// and runs wakers.
pub(crate) fn never_wait_on_this_thread() {
    MAY_WAIT.set(false);
}

/// Whether a call may block this thread.
pub(super) fn may_wait() -> bool {
    MAY_WAIT.get()
}

/// How the caller waits for a missing answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitForAnswer {
    /// The thread blocks, so the call is never pending.
    Block,
    /// The task yields. Its thread may be the one that carries the call.
    Yield,
    /// The answer counts as missing, so the call is never pending.
    Skip,
}

/// Runs a call that does not [yield](WaitForAnswer::Yield).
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
    wait: WaitForAnswer,
    call: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    Box::pin(async move {
        let answer = match wait {
            WaitForAnswer::Yield => Some(call.await),
            WaitForAnswer::Block if may_wait() => {
                block_on(call, real_time_limit(engine), Some(engine))
            }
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

/// Why the call of a coordinated lease has failed.
pub(crate) enum RemoteFailure {
    Over,
    Unanswered,
    Closed,
}

/// Waits for the call of a coordinated lease. Returns the tick until which the lease is safe.
pub(crate) async fn confirmed_until(
    engine: &Engine,
    wait: WaitForAnswer,
    call: Calling<'static, Confirmed>,
) -> Result<Tick, RemoteFailure> {
    let answered = match wait {
        WaitForAnswer::Yield => call.await,
        _ => answer(engine, wait, call).await,
    };
    match answered {
        Ok(Confirmed { until, .. }) => {
            Ok(until.map_or(Tick::ENDLESS, |until| engine.time.tick_of(until)))
        }
        Err(TransactionError::Unanswered) => Err(RemoteFailure::Unanswered),
        Err(TransactionError::Closed) => Err(RemoteFailure::Closed),
        Err(_) => Err(RemoteFailure::Over),
    }
}

impl RemoteFailure {
    pub(crate) fn of_renewal(self, token: FencingToken) -> RenewError {
        match self {
            Self::Over => RenewError::Expired { token },
            Self::Unanswered => RenewError::Unanswered,
            Self::Closed => RenewError::Closed,
        }
    }

    pub(crate) fn of_release(self, token: FencingToken) -> ReleaseError {
        match self {
            Self::Over => ReleaseError::Expired { token },
            Self::Unanswered => ReleaseError::Unanswered,
            Self::Closed => ReleaseError::Closed,
        }
    }
}
