//! The calls of a guard on a node or under a term, where the table alone does not decide
//! (`engine/lease/holder.rs`).

use std::time::Duration;

use super::{Lease, bad_ttl, release_error, renew_error};
use crate::engine::seam::coordination::{FIRST_GUARD, RemoteGuard};
use crate::engine::seam::{Member, Op};
use crate::engine::ticks::BadTtl;
use crate::engine::{Engine, ReleaseFailure};
use crate::error::{DurableError, ReleaseError, RenewError};
use crate::manager::coordinated;
use crate::manager::durable::{Durable, Losses};
use crate::manager::remote::{self, RemoteCall, Wait, blocking};
use crate::queue::LockName;
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle, Wide};
use crate::types::{FencingToken, Key, Mode, Tick, Timestamp, Token};

impl Lease<'_> {
    /// Whether a coordinator has the lease. Its guard is remote from its grant on.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_coordinated(&self) -> bool {
        self.engine.get().coordinator().is_some() && self.hold() >= FIRST_GUARD
    }

    /// What the coordinator has of the guard, if it has the lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::manager) fn coordinated(&self) -> Option<Arc<dyn RemoteGuard>> {
        self.engine.get().coordinator()?.guard(self.hold())
    }

    /// Runs a call on this node. `None` if the guard is remote. Then only the copy of a lease that
    /// has moved may have changed.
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

    fn lock_name(&self) -> LockName {
        (self.key(), self.token)
    }

    #[inline]
    pub(super) fn member(&self) -> Member {
        Member::Guard(self.hold())
    }

    /// Makes the call of a remote guard. Returns the tick until which the lease is safe.
    async fn ask(&self, op: Op, member: Member, wait: Wait) -> Result<Tick, RenewError> {
        let engine = self.engine.get();
        let until = send(engine, self.lock_name(), op, member).result(engine, wait);
        until.await.map_err(|why| why.of_renewal(self.token()))
    }

    /// Checks the lease on its next node, for a caller that does not yield.
    #[inline(never)]
    fn check_elsewhere(&self, member: Member, wait: Wait) -> Option<Tick> {
        let engine = self.engine.get();
        let sent = remote::send(engine, &[self.lock_name()], Op::Check, member);
        // Later than that, only its next node knows a deadline.
        let left = engine.time.until(self.known_deadline(), engine.time.now());
        if sent.answers.outcome().is_none()
            && (Duration::from_nanos(1)..engine.forwarding().timeout()).contains(&left)
        {
            (engine.forwarding()).give_up_after(left, &sent.answers, self.lock_name());
        }
        blocking(RemoteCall::Forwarded(sent).result(engine, wait)).ok()
    }

    /// Like [`is_live`](Self::is_live), but it may yield for the answer of a coordinator.
    pub(crate) async fn is_live_with(&self, wait: Wait) -> bool {
        let engine = self.engine.get();
        match self.coordinated() {
            Some(guard) => (coordinated::live_until(engine, &guard, wait).await).is_some(),
            None => self.is_live(),
        }
    }

    /// The tick until which the lease is safe, if it is in force. `here` finds its deadline on this
    /// node.
    #[cold]
    pub(super) fn safe_until(
        &self,
        member: Member,
        wait: Wait,
        here: &dyn Fn() -> Option<Tick>,
    ) -> Option<Tick> {
        let engine = self.engine.get();
        if let Some(guard) = self.coordinated() {
            let until = blocking(coordinated::live_until(engine, &guard, wait));
            return until.map(|until| self.tick_of(until));
        }
        match engine.shards().for_holder(self.key(), here) {
            Some(deadline) => engine.authority().confirm(self.lock_name(), deadline?),
            // The answer may have taken longer than the time that it names.
            None => (self.check_elsewhere(member, wait))
                .filter(|&until| engine.time.current_tick() < until),
        }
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
        // The term of this node says nothing about the next one.
        here.or_else(|| self.check_elsewhere(self.member(), Wait::Block))
            .unwrap_or_else(|| self.ended_by())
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

    /// Renews an exported lease on its next node, and does not wait for the verdict.
    pub(crate) fn renew_elsewhere(&self, ttl: Duration) {
        let forward = self.engine.get().forwarding();
        forward.ask([self.lock_name()], Op::Renew(ttl), self.member());
    }

    /// Renews the lease on a node or under a term. Also for a TTL that is out of range.
    #[cold]
    #[inline(never)]
    pub(super) fn renew_distributed(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        let until = self
            .renew_here(ttl)
            .unwrap_or_else(|| blocking(self.renew_remote(ttl, Wait::Block)));
        Ok(self.engine.get().time.start_of(until?))
    }

    async fn renew_remote(&self, ttl: Duration, wait: Wait) -> Result<Tick, RenewError> {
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
        self.ask(Op::Renew(ttl), self.member(), wait).await
    }

    pub(super) async fn downgrade_with(&mut self, wait: Wait) -> Result<(), RenewError> {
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
            return self
                .ask(Op::Weaken(mode), self.member(), wait)
                .await
                .map(drop);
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

    /// Releases the lease here, or forwards that. The guard that remains holds nothing.
    pub(super) fn begin_release(&mut self) -> Release {
        let engine = self.engine.get();
        let token = std::mem::take(&mut self.token);
        if self.engine.is_closed() {
            return Release::Done(Err(ReleaseError::Closed));
        }
        if self.is_coordinated() {
            let lease = (self.key(), token);
            return Release::after(engine, lease, ReleaseFailure::Exported, self.member());
        }
        match engine.release_guarded(self.handle(), self.known_deadline(), self.key(), token) {
            Ok(()) => Release::Done(Ok(())),
            Err(why) => match engine.check_traceable(self.key(), self.known_deadline()) {
                Ok(()) => Release::after(engine, (self.key(), token), why, self.member()),
                Err(refusal) => Release::Done(Err(refusal.into())),
            },
        }
    }
}

/// # In async code on a node
impl Lease<'_> {
    /// Like [`renew`](Self::renew), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn renew_async(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        if self.engine.is_closed() {
            return Err(RenewError::Closed);
        }
        let until = match self.renew_here(ttl) {
            Some(until) => until,
            None => self.renew_remote(ttl, Wait::Yield).await,
        };
        Ok(self.engine.get().time.start_of(until?))
    }

    /// Like [`downgrade`](Self::downgrade), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// A call that was polled continues, so rely on the shared mode only.
    pub async fn downgrade_async(&mut self) -> Result<(), RenewError> {
        self.downgrade_with(Wait::Yield).await
    }

    /// Like [`release`](Self::release), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it is like dropping the guard.
    pub async fn release_async(mut self) -> Result<(), ReleaseError> {
        self.begin_release()
            .result(self.engine.get(), Wait::Yield)
            .await
    }

    /// Waits until the lease is durable in the [journal](crate::node::Journal) of its shard, as it
    /// is now.
    ///
    /// Await the result, or call its `wait`. It gives the time until which the lease is safe,
    /// whichever node fails.
    pub fn durable(&self) -> Durable {
        let engine = self.engine.get();
        if let Some(guard) = self.coordinated() {
            return Durable::coordinated(engine, guard.confirm());
        }

        // One that is over or has left has no deadline here. The journal or the next node answers
        // for it.
        let deadline = engine
            .shards()
            .for_holder(self.key(), || self.current_deadline());
        // The journal would answer for the other holds of the lease.
        if deadline == Some(None) && self.hold() != FIRST_HOLD {
            let token = self.token();
            return Durable::of(engine, Err(DurableError::Lost { token }));
        }
        let deadline = deadline.flatten().unwrap_or(Tick::ENDLESS);
        Durable::of_guard(
            engine,
            &[self.lock_name()],
            &[],
            deadline,
            self.member(),
            Losses::Fail,
        )
    }
}

/// A holder's release that has begun.
pub(super) enum Release {
    Done(Result<(), ReleaseError>),
    Remote(RemoteCall, FencingToken),
}

impl Release {
    /// The next step of a release that has not found its lease in force here.
    fn after(engine: &Engine, lease: LockName, why: ReleaseFailure, member: Member) -> Self {
        Self::Done(Err(match why {
            ReleaseFailure::Ended(ended) => release_error(ended, FencingToken::granted(lease.1)),
            ReleaseFailure::Lapsed => ReleaseError::AuthorityLost,
            ReleaseFailure::Exported => {
                let op = Op::Release { unclean: false };
                let token = FencingToken::granted(lease.1);
                return Self::Remote(send(engine, lease, op, member), token);
            }
        }))
    }

    /// The [`result`](Self::result), for a caller that does not yield.
    #[inline(never)]
    pub(super) fn result_now(self, engine: &Engine, wait: Wait) -> Result<(), ReleaseError> {
        blocking(self.result(engine, wait))
    }

    pub(super) async fn result(self, engine: &Engine, wait: Wait) -> Result<(), ReleaseError> {
        match self {
            Self::Done(result) => result,
            Self::Remote(call, token) => {
                let released = call.result(engine, wait).await;
                released.map(drop).map_err(|why| why.of_release(token))
            }
        }
    }
}

/// Begins the call of a remote guard.
#[cold]
fn send(engine: &Engine, lease: LockName, op: Op, member: Member) -> RemoteCall {
    if let (Some(coordinator), Member::Guard(number)) = (engine.coordinator(), member)
        && let Some(guard) = coordinator.guard(number)
    {
        return RemoteCall::Coordinated(guard.call(op));
    }
    RemoteCall::Forwarded(remote::send(engine, &[lease], op, member))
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
    let member = Member::Guard(handle.hold());
    if engine.coordinator().is_some() && handle.hold() >= FIRST_GUARD {
        return unreleased(engine, (key, token), ReleaseFailure::Exported, member);
    }
    match engine.release_guarded(handle, deadline, key, token) {
        Ok(()) => Ok(()),
        Err(why) => {
            engine.check_traceable(key, deadline)?;
            unreleased(engine, (key, token), why, member)
        }
    }
}

/// The error of a release that has not found its lease in force here.
#[cold]
#[inline(never)]
pub(super) fn unreleased(
    engine: &Engine,
    lease: LockName,
    why: ReleaseFailure,
    member: Member,
) -> Result<(), ReleaseError> {
    Release::after(engine, lease, why, member).result_now(engine, Wait::Block)
}

/// Whether a lease with that deadline may have left with its shard. Only its holder could release
/// it there.
pub(super) fn may_be_in_export(engine: &Engine, key: Key, deadline: Tick) -> bool {
    engine.shards().is_exported(key) && engine.time.is_before(engine.time.now(), deadline)
}
