//! The calls of a guard on a node or under a term, where the table alone does not decide
//! (`engine/lease/holder.rs`).

use std::time::Duration;

use super::{Lease, bad_ttl, release_error, renew_error};
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::{Calling, Confirmed, FIRST_GUARD, RemoteGuard};
use crate::engine::ticks::BadTtl;
use crate::engine::{Engine, ReleaseFailure};
use crate::error::{ReleaseError, RenewError};
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, blocking, confirmed_until};
use crate::queue::LockName;
use crate::sync::Arc;
use crate::table::{Handle, Wide};
use crate::types::{FencingToken, Key, Mode, Tick, Timestamp, Token};

impl Lease<'_> {
    /// Whether a coordinator has the lease. That never changes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_coordinated(&self) -> bool {
        self.engine.get().coordinator().is_some() && self.hold() >= FIRST_GUARD
    }

    /// What the coordinator has of the guard, if it has the lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::manager) fn coordinated(&self) -> Option<Arc<dyn RemoteGuard>> {
        self.engine.get().coordinator()?.guard(self.hold())
    }

    /// Runs a call on this node. `None` if a coordinator has the lease, or if it is exported: then
    /// only its copy may have changed.
    #[inline]
    fn locally<R>(&self, call: impl Fn() -> R) -> Option<R> {
        if self.is_coordinated() {
            return None;
        }
        self.engine.get().shards().for_holder(self.key(), call)
    }

    pub(super) fn tick_of(&self, time: Timestamp) -> Tick {
        self.engine.get().time.tick_of(time)
    }

    pub(super) fn lock_name(&self) -> LockName {
        (self.key(), self.token)
    }

    /// Makes a call that this node has not [carried out](Self::locally). Returns the tick until
    /// which the lease is safe.
    async fn ask(&self, op: GuardOp, wait: WaitForAnswer) -> Result<Tick, RenewError> {
        let engine = self.engine.get();
        let token = self.token();
        if !self.is_coordinated() {
            return Err(engine.shards().departure(self.key()).into());
        }
        let guard = self.coordinated().ok_or(RenewError::Expired { token })?;
        let until = confirmed_until(engine, wait, guard.call(op)).await;
        until.map_err(|why| why.of_renewal(token))
    }

    /// Like [`is_live`](Self::is_live), but it may yield for the answer of a coordinator.
    pub(crate) async fn is_live_with(&self, wait: WaitForAnswer) -> bool {
        let engine = self.engine.get();
        match self.coordinated() {
            Some(guard) => (coordinated::live_until(engine, &guard, wait).await).is_some(),
            None => self.is_live(),
        }
    }

    /// The tick until which the lease is safe, if it is in force. `here` finds its deadline on this
    /// node.
    #[cold]
    pub(super) fn safe_until(&self, here: &dyn Fn() -> Option<Tick>) -> Option<Tick> {
        let engine = self.engine.get();
        if let Some(guard) = self.coordinated() {
            let until = blocking(coordinated::live_until(
                engine,
                &guard,
                WaitForAnswer::Block,
            ));
            return until.map(|until| self.tick_of(until));
        }
        let deadline = engine.shards().for_holder(self.key(), here).flatten()?;
        engine.authority().confirm(self.lock_name(), deadline)
    }

    #[cold]
    pub(super) fn safe_deadline(&self) -> Tick {
        if self.is_coordinated() {
            return self.last_deadline();
        }
        let engine = self.engine.get();
        let here = engine.shards().for_holder(self.key(), || {
            let term = engine.authority().term_end(self.key(), self.token);
            let deadline = self.current_deadline().unwrap_or_else(|| self.ended_by());
            deadline.min(term)
        });
        here.unwrap_or_else(|| self.ended_by())
    }

    /// The deadline to report for a lease that is over. If it has ended early, its own deadline
    /// promises nothing.
    fn ended_by(&self) -> Tick {
        let time = &self.engine.get().time;
        self.known_deadline().min(time.tick_of(time.now()))
    }

    /// Renews the lease on this node. `None` if it is exported: then only its copy is prolonged,
    /// for the case of a thaw.
    pub(crate) fn renew_here(&self, ttl: Duration) -> Option<Result<Tick, RenewError>> {
        let engine = self.engine.get();
        self.locally(|| {
            let name = self.name();
            let now = engine.time.now();
            let wanted = engine
                .time
                .renewal(now, ttl)
                .map_err(|bad| bad_ttl(ttl, bad))?;
            let deadline = match engine.terms().deadline(self.key(), now, ttl) {
                // The term may be renewed in time, and the lease may be over whatever the term is.
                Err(BadTtl::NoAuthority) if engine.shards().is_node() => {
                    engine.time.deadline_of(now, ttl)
                }
                deadline => deadline,
            };
            let deadline = deadline.map_err(|bad| bad_ttl(ttl, bad))?;
            let renewed = if !engine.observers.is_on()
                && let Some(renewed) = engine.renew_fast(self.handle(), &name, &wanted)
            {
                engine.note_renewal(self.key());
                Ok(renewed)
            } else {
                engine.leases().renew_by_key(&name, deadline, now)
            };
            if renewed.is_err() {
                engine.check_traceable(self.key(), self.known_deadline())?;
            }
            let (deadline, handle) =
                renewed.map_err(|failure| renew_error(failure, self.token()))?;
            self.note(deadline, handle);
            let until = engine.authority().confirm(self.lock_name(), deadline);
            until.ok_or(RenewError::AuthorityLost)
        })
    }

    /// Renews the lease on a node or under a term. Also for a TTL that is out of range.
    #[cold]
    #[inline(never)]
    pub(super) fn renew_distributed(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        let until = self
            .renew_here(ttl)
            .unwrap_or_else(|| blocking(self.renew_remote(ttl, WaitForAnswer::Block)));
        Ok(self.engine.get().time.start_of(until?))
    }

    pub(super) async fn renew_remote(
        &self,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Tick, RenewError> {
        let engine = self.engine.get();
        let token = self.token();
        engine
            .time
            .renewal(engine.time.now(), ttl)
            .map_err(|bad| bad_ttl(ttl, bad))?;
        let is_in_session = match self.coordinated() {
            Some(guard) => guard.known().is_in_session && guard.live_until().is_some(),
            None => engine.sessions().has_moved(self.owner, self.lock_name()),
        };
        if is_in_session {
            return Err(RenewError::InSession { token });
        }
        self.ask(GuardOp::Renew(ttl), wait).await
    }

    pub(super) async fn downgrade_with(&mut self, wait: WaitForAnswer) -> Result<(), RenewError> {
        if self.engine.is_closed() {
            return Err(RenewError::Closed);
        }
        let engine = self.engine.get();
        let mode = Mode::Shared;
        let here = self.locally(|| engine.leases().weaken(&self.name(), mode));
        let Some(weaker) = here else {
            // Before the call: cancelled or unanswered, it continues. So the guard must not rely on
            // its old mode (I1).
            let old = self.handle().mode::<Wide>();
            let new = if old.covers(mode) { mode } else { old };
            self.note(
                self.known_deadline(),
                Handle::queued(new.code(), self.hold()),
            );
            return self.ask(GuardOp::Downgrade, wait).await.map(drop);
        };
        if weaker.is_err() {
            engine.check_traceable(self.key(), self.known_deadline())?;
        }
        let handle = weaker.map_err(|unchanged| renew_error(unchanged, self.token()))?;
        self.note(self.known_deadline(), handle);
        // The deadline has to be that of the new handle.
        self.current_deadline();
        Ok(())
    }

    /// Releases the lease here, or asks the coordinator. The guard that remains holds nothing.
    pub(super) fn begin_release(&mut self) -> Release {
        let engine = self.engine.get();
        let token = std::mem::take(&mut self.token);
        if self.engine.is_closed() {
            return Release::Done(Err(ReleaseError::Closed));
        }
        if self.is_coordinated() {
            return Release::by_coordinator(engine, self.hold(), token);
        }
        let deadline = self.known_deadline();
        Release::Done(release_local(
            engine,
            self.handle(),
            deadline,
            self.key(),
            token,
        ))
    }
}

/// A holder's release that has begun.
pub(super) enum Release {
    Done(Result<(), ReleaseError>),
    Remote(Calling<'static, Confirmed>, FencingToken),
}

impl Release {
    /// Begins the release of the coordinator's guard with that number.
    #[cold]
    fn by_coordinator(engine: &Engine, number: u64, token: Token) -> Self {
        let token = FencingToken::granted(token);
        match engine.coordinator().and_then(|own| own.guard(number)) {
            Some(guard) => Self::Remote(guard.call(GuardOp::Release), token),
            None => Self::Done(Err(ReleaseError::Expired { token })),
        }
    }

    /// The [`result`](Self::result), for a caller that does not yield.
    #[inline(never)]
    pub(super) fn result_now(
        self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<(), ReleaseError> {
        blocking(self.result(engine, wait))
    }

    pub(super) async fn result(
        self,
        engine: &Engine,
        wait: WaitForAnswer,
    ) -> Result<(), ReleaseError> {
        match self {
            Self::Done(result) => result,
            Self::Remote(call, token) => {
                let released = confirmed_until(engine, wait, call).await;
                released.map(drop).map_err(|why| why.of_release(token))
            }
        }
    }
}

/// The release of a guard whose bucket has changed since its grant, or whose term has to be
/// checked.
#[cold]
#[inline(never)]
pub(super) fn release_slow(
    engine: &Engine,
    handle: Handle,
    deadline: Tick,
    key: Key,
    token: Token,
) -> Result<(), ReleaseError> {
    if engine.coordinator().is_some() && handle.hold() >= FIRST_GUARD {
        let release = Release::by_coordinator(engine, handle.hold(), token);
        return release.result_now(engine, WaitForAnswer::Block);
    }
    release_local(engine, handle, deadline, key, token)
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn release_local(
    engine: &Engine,
    handle: Handle,
    deadline: Tick,
    key: Key,
    token: Token,
) -> Result<(), ReleaseError> {
    match engine.release_guarded(handle, deadline, key, token) {
        Ok(()) => Ok(()),
        Err(why) => {
            engine.check_traceable(key, deadline)?;
            Err(unreleased(engine, (key, token), why))
        }
    }
}

/// The error of a release that has not found its lease in force here.
#[cold]
#[inline(never)]
pub(super) fn unreleased(engine: &Engine, lease: LockName, why: ReleaseFailure) -> ReleaseError {
    let (key, token) = lease;
    match why {
        ReleaseFailure::Ended(ended) => release_error(ended, FencingToken::granted(token)),
        ReleaseFailure::Lapsed => ReleaseError::AuthorityLost,
        ReleaseFailure::Exported => engine.shards().departure(key).into(),
    }
}

/// Whether a lease with that deadline may have left with its shard. Only its holder could release
/// it there.
pub(super) fn may_be_in_export(engine: &Engine, key: Key, deadline: Tick) -> bool {
    engine.shards().is_exported(key) && engine.time.is_before(engine.time.now(), deadline)
}
