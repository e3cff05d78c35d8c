//! What the guards of a coordinating node share: their arguments for the
//! [coordinator](Coordination), the wait for it, and its errors as theirs.
//!
//! Such a node has no fast paths. So each guard turns to the coordinator on its slow path.

use std::fmt;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::remote::{Wait, blocking, may_wait};
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::{
    Asking, Conditions, CoordinatedHolder, CoordinatedLease, Coordination, Detail, Ending,
    LeaseRequest, Place, Target,
};
use crate::error::{AcquireError, ReleaseError, RenewError, SessionError, TransactionError};
use crate::queue::{Acquired, PlainRequest};
use crate::sync::Arc;
use crate::table::{Given, Handle};
use crate::types::{FencingToken, Key, MAX_PERMITS, Mode, OwnerId, Tick, Timestamp, Token};

/// A `max_hold` shortens no TTL below this, so that the grant outlasts its reply.
const SHORTEST_HOLD: Duration = Duration::from_secs(1);

/// A request for locks that is under way. Dropping it gives the request up.
pub(crate) struct Pending<T>(Box<Asking<T>>);

impl<T> Pending<T> {
    pub(crate) fn new(
        request: impl Future<Output = Result<T, AcquireError>> + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(Box::pin(request)))
    }

    /// Must not be called again after it was ready.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<Result<T, AcquireError>> {
        (*self.0)
            .as_mut()
            .poll(&mut Context::from_waker(context.waker()))
    }

    /// The answer to a request that waits in no queue.
    pub(crate) async fn answer(self, engine: &Engine, wait: Wait) -> Result<T, AcquireError> {
        answer(engine, wait, *self.0).await
    }

    pub(crate) fn block(self, engine: &Engine) -> Result<T, AcquireError> {
        blocking(self.answer(engine, Wait::Block))
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pending")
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
    Instant::now().checked_add(coordinator.patience())
}

/// Waits for a call of the coordinator that goes on in the background, such as a release.
pub(super) async fn await_ending(
    engine: &Engine,
    ending: Result<Ending, TransactionError>,
    wait: Wait,
) -> Result<(), TransactionError> {
    let coordinator = engine.coordinator().ok_or(TransactionError::Closed)?;
    answer(engine, wait, coordinator.await_ending(ending?)).await
}

/// Fails for a TTL or a mode that no node would grant.
pub(crate) fn check(engine: &Engine, ttl: Duration, mode: Mode) -> Result<(), AcquireError> {
    let plain = PlainRequest {
        key: Key::from_raw(0),
        owner: OwnerId(0),
        ttl,
        at_least: Token::NONE,
    };
    engine
        .time
        .deadline_of(engine.time.now(), ttl)
        .map_err(|bad| plain.refused(Some(bad)))?;
    match mode {
        Mode::Permit { of } if !(1..=MAX_PERMITS).contains(&of) => {
            Err(AcquireError::Permits { of })
        }
        _ => Ok(()),
    }
}

/// A key with its place among the shards.
pub(crate) fn target(engine: &Engine, key: Key, given: Given<'_>) -> Result<Target, AcquireError> {
    let routes = engine.shards().routes().ok_or(AcquireError::Unroutable)?;
    let name = match given {
        Given::Bytes(name) => Some(name.into()),
        Given::Nameless | Given::Pinned => routes.name_of(key),
    };
    let place = match &name {
        Some(name) if routes.needs_name(key) => Some(Place::Key(Arc::clone(name))),
        _ => routes.at(key, None, |position| match position.try_into() {
            Ok(slot) if !routes.has_ranges() => Place::Slot(slot),
            _ => Place::Key(position.into()),
        }),
    };
    let Some(place) = place else {
        engine.shards().check_grant(key)?;
        return Err(AcquireError::Unroutable);
    };
    Ok(Target {
        key,
        place,
        detail: name.map_or(Detail::None, Detail::Name),
    })
}

/// The request for a lease without options, which does not wait.
pub(super) fn lease_request(plain: &PlainRequest, mode: Mode) -> LeaseRequest {
    LeaseRequest {
        owner: plain.owner,
        ttl: plain.ttl,
        mode,
        conditions: Conditions {
            at_least: plain.at_least,
            ..Conditions::default()
        },
        max_hold: None,
        session: None,
        is_reentrant: false,
        may_wait: false,
        is_persistent: false,
    }
}

/// The parts of the guard of an entry. With its deadline in the past, no fast path takes it.
pub(super) fn acquired(entry: &dyn CoordinatedLease, token: FencingToken) -> Acquired {
    let mode = entry.holder().mode().unwrap_or_default();
    Acquired {
        handle: Handle::queued(mode.code(), entry.number()),
        token: token.to_token(),
        deadline: Tick::ZERO,
    }
}

pub(super) fn acquire(
    engine: &Engine,
    coordinator: &dyn Coordination,
    key: Key,
    given: Given<'_>,
    mut request: LeaseRequest,
) -> Pending<Acquired> {
    let target = check(engine, request.ttl, request.mode).and_then(|()| target(engine, key, given));
    if let (Some(max_hold), None) = (request.max_hold, &request.session) {
        // The key is free only when the shard's deadline has passed.
        let longest = engine.time.nearest_ttl(max_hold.max(SHORTEST_HOLD));
        request.ttl = request.ttl.min(longest);
    }
    let asking = target.map(|target| coordinator.acquire(target, request));
    Pending::new(async move {
        let entry = asking?.await?;
        Ok(acquired(&*entry, entry.token()))
    })
}

/// Grants a lease that no fast path has granted, here or by the coordinator.
#[cold]
#[inline(never)]
pub(super) fn grant(
    engine: &Engine,
    plain: &PlainRequest,
    mode: Mode,
) -> Result<Acquired, AcquireError> {
    match engine.coordinator() {
        Some(coordinator) => try_acquire(engine, coordinator, plain, mode, Given::Pinned),
        None => engine.grants().grant(plain, mode),
    }
}

#[cold]
#[inline(never)]
pub(super) fn try_acquire(
    engine: &Engine,
    coordinator: &dyn Coordination,
    plain: &PlainRequest,
    mode: Mode,
    given: Given<'_>,
) -> Result<Acquired, AcquireError> {
    acquire(
        engine,
        coordinator,
        plain.key,
        given,
        lease_request(plain, mode),
    )
    .block(engine)
}

pub(super) fn renew_error(error: TransactionError, token: FencingToken) -> RenewError {
    match error {
        TransactionError::Unanswered => RenewError::Unanswered,
        TransactionError::Closed => RenewError::Closed,
        _ => RenewError::Expired { token },
    }
}

pub(super) fn release_error(error: TransactionError, token: FencingToken) -> ReleaseError {
    match error {
        TransactionError::Unanswered => ReleaseError::Unanswered,
        TransactionError::Closed => ReleaseError::Closed,
        _ => ReleaseError::Expired { token },
    }
}

pub(super) fn session_error(error: TransactionError) -> SessionError {
    match error {
        TransactionError::Unanswered => SessionError::Unanswered,
        TransactionError::Closed => SessionError::Closed,
        _ => SessionError::Over,
    }
}

/// Asks the shards of a holder, and returns its deadline if its locks are in force. Without an
/// answer, the deadline that is known decides.
pub(super) fn live_until(
    engine: &Engine,
    holder: &dyn CoordinatedHolder,
    wait: Wait,
) -> Option<Timestamp> {
    // The holder has noted the result.
    let _ = blocking(answer(engine, wait, holder.confirm(None)));
    holder.live_until()
}

/// Renews the leases of a holder. The `token` is for the error.
pub(super) async fn renew(
    engine: &Engine,
    holder: &dyn CoordinatedHolder,
    token: FencingToken,
    ttl: Duration,
    wait: Wait,
) -> Result<Timestamp, RenewError> {
    let renewed = answer(engine, wait, holder.spawn_confirm(Some(ttl))).await;
    let until = renewed.map_err(|error| renew_error(error, token))?.until;
    Ok(until.unwrap_or_else(|| engine.time.precise_now().saturating_add(ttl)))
}

/// The error of a wait that had no time.
pub(crate) fn as_timeout(refusal: AcquireError) -> AcquireError {
    match refusal {
        AcquireError::Held { .. } | AcquireError::Delayed { .. } => AcquireError::TimedOut,
        other => other,
    }
}
