//! What the guards of a coordinating node share: their arguments for the
//! [coordinator](Coordination), the wait for it, and its errors as theirs.
//!
//! Such a node has no fast paths. So each guard turns to the coordinator on its slow path.

use std::fmt;
use std::task::{Context, Poll};
use std::time::Duration;

pub(crate) use super::remote::answer;
use super::remote::{WaitForAnswer, blocking};
use crate::engine::Engine;
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::{
    Conditions, CoordinatedTarget, Coordination, Detail, LeaseRequest, Patience, PendingLocks,
    RemoteGuard, TargetPlace, check_length,
};
use crate::error::{AcquireError, SessionError, TransactionError};
use crate::queue::{Acquired, PlainRequest, check_request};
use crate::sync::Arc;
use crate::table::Given;
use crate::types::{Key, Mode, OwnerId, Timestamp, Token};

/// A `max_hold` shortens no TTL below this, so that the grant outlasts its reply.
const SHORTEST_HOLD: Duration = Duration::from_secs(1);

/// A request for locks that is under way. Dropping it gives the request up.
pub(crate) struct CoordinatedRequest<T>(Box<PendingLocks<T>>);

impl<T> CoordinatedRequest<T> {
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
    pub(crate) async fn answer(
        self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<T, AcquireError> {
        answer(engine, wait, *self.0).await
    }

    pub(crate) fn block(self, engine: &Engine) -> Result<T, AcquireError> {
        blocking(self.answer(engine, WaitForAnswer::Block))
    }
}

impl<T> fmt::Debug for CoordinatedRequest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pending")
    }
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
    check_request(mode, 1, None)
}

/// A key with its place among the shards.
pub(crate) fn target(
    engine: &Engine,
    key: Key,
    given: Given<'_>,
) -> Result<CoordinatedTarget, AcquireError> {
    named_target(engine, key, name_of(engine, key, given))
}

/// The bytes of a key, if its request has to carry them.
pub(super) fn name_of(engine: &Engine, key: Key, given: Given<'_>) -> Option<Arc<[u8]>> {
    match given {
        Given::Bytes(name) => Some(name.into()),
        Given::Nameless | Given::Pinned => engine.shards().routes()?.name_of(key),
    }
}

fn named_target(
    engine: &Engine,
    key: Key,
    name: Option<Arc<[u8]>>,
) -> Result<CoordinatedTarget, AcquireError> {
    let routes = engine.shards().routes().ok_or(AcquireError::Unroutable)?;
    let name = match name.as_deref().map(|name| check_length(name.len())) {
        Some(Err(error)) if routes.needs_name(key) => return Err(error),
        // Only lists would show it.
        Some(Err(_)) => None,
        _ => name,
    };
    let place = match &name {
        Some(name) if routes.needs_name(key) => Some(TargetPlace::Key(Arc::clone(name))),
        _ => routes.at(key, None, |position| match position.try_into() {
            Ok(slot) if !routes.has_ranges() => TargetPlace::Slot(slot),
            _ => TargetPlace::Key(position.into()),
        }),
    };
    let Some(place) = place else {
        engine.shards().check_grant(key)?;
        return Err(AcquireError::Unroutable);
    };
    Ok(CoordinatedTarget {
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
        session: None,
        patience: Patience::None,
    }
}

pub(super) fn acquire(
    engine: &Engine,
    coordinator: &dyn Coordination,
    key: Key,
    name: Option<Arc<[u8]>>,
    mut request: LeaseRequest,
) -> Result<PendingLocks<Acquired>, AcquireError> {
    check(engine, request.ttl, request.mode)?;
    let Conditions { permits, value, .. } = &request.conditions;
    check_request(request.mode, permits.unwrap_or(1), value.as_ref())?;
    let target = named_target(engine, key, name)?;
    if let (Some(max_hold), None) = (request.conditions.max_hold, &request.session) {
        // The coordinator would take the shorter grant for one that a term has cut, and check it.
        let longest = engine.time.nearest_ttl(max_hold.max(SHORTEST_HOLD));
        request.ttl = request.ttl.min(longest);
    }
    Ok(coordinator.acquire(target, request))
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
    let name = name_of(engine, plain.key, given);
    let request = lease_request(plain, mode);
    let asking = acquire(engine, coordinator, plain.key, name, request)?;
    blocking(answer(engine, WaitForAnswer::Block, asking))
}

pub(super) fn session_error(error: TransactionError) -> SessionError {
    match error {
        TransactionError::Unanswered => SessionError::Unanswered,
        TransactionError::Closed => SessionError::Closed,
        _ => SessionError::Over,
    }
}

/// Asks the shards of a guard, and returns its deadline if its leases are in force. Without an
/// answer, the deadline that is known decides. It does not wait beyond that.
pub(super) async fn live_until(
    engine: &Engine,
    guard: &Arc<dyn RemoteGuard>,
    wait: WaitForAnswer,
) -> Option<Timestamp> {
    // The guard has noted the result.
    let _ = answer(engine, wait, Arc::clone(guard).call(GuardOp::Check)).await;
    guard.live_until()
}

/// The error of a wait that had no time.
pub(crate) fn as_timeout(refusal: AcquireError) -> AcquireError {
    match refusal {
        AcquireError::Held { .. } | AcquireError::Delayed { .. } => AcquireError::TimedOut,
        other => other,
    }
}
