//! A session on a node or under a term: its leases that have moved, their journals, and the
//! coordinator.

use std::time::Duration;

use super::Session;
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::{Coordination, SessionOp};
use crate::engine::ticks::BadTtl;
use crate::error::SessionError;
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::types::{Tick, Timestamp};

impl Session<'_> {
    #[inline]
    pub(super) fn has_exported_lease(&self) -> bool {
        let shards = self.engine.get().shards();
        shards.has_exported() && (self.core.moved().iter()).any(|&(key, _)| shards.is_exported(key))
    }

    /// The coordinator, if it has the session's leases.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn coordinator(&self) -> Option<&dyn Coordination> {
        self.engine.get().coordinator()
    }

    /// Caps a deadline at the end of the session's terms. Fails if one of them has lapsed.
    pub(super) fn confirm(&self, deadline: Tick) -> Result<Tick, SessionError> {
        // Each shard answers for its own term.
        if self.coordinator().is_some() {
            return Ok(deadline);
        }
        let engine = self.engine.get();
        let term_end = engine.authority().term_end_of(&self.core);
        let until = engine.terms().confirm_within(term_end, deadline);
        until.ok_or(SessionError::AuthorityLost)
    }

    /// Keeps a session alive on a node or under a term.
    #[cold]
    #[inline(never)]
    pub(super) fn keep_alive_slow(&self) -> Result<Timestamp, SessionError> {
        // The TTL was in range at the start. So it is too long only near the end of the manager's
        // time.
        let ttl = self.core.ttl;
        if self.coordinator().is_some() {
            return blocking(self.prolong(ttl, WaitForAnswer::Block))
                .unwrap_or(Err(SessionError::Over));
        }
        let now = self.engine.get().time.now();
        let wanted = self.wanted(now, ttl).unwrap_or(Err(SessionError::Over))?;
        self.prolong_here(now, wanted, ttl)
    }

    /// Makes the session and its leases last for `ttl` from now. Fails outright for a bad TTL.
    pub(in crate::manager) async fn prolong(
        &self,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Result<Timestamp, SessionError>, BadTtl> {
        let now = self.engine.get().time.now();
        Ok(match self.wanted(now, ttl)? {
            Ok(deadline) => self.prolong_to(deadline, now, ttl, wait).await,
            Err(error) => Err(error),
        })
    }

    /// Prolongs the session and its leases to the `deadline`, which is `ttl` after `now`.
    async fn prolong_to(
        &self,
        deadline: Tick,
        now: Timestamp,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Timestamp, SessionError> {
        let engine = self.engine.get();
        if let Some(coordinator) = self.coordinator() {
            let renewal = coordinator.on_session(&self.core, SessionOp::KeepAlive(deadline));
            // Boxed, so that the future of a local session stays small.
            let renewed = Box::pin(coordinated::answer(engine, wait, renewal)).await;
            return renewed
                .map_err(coordinated::session_error)?
                .until
                .ok_or(SessionError::Over);
        }
        self.prolong_here(now, deadline, ttl)
    }

    /// The tick to which a heartbeat at that reading prolongs the session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wanted(&self, now: Timestamp, ttl: Duration) -> Result<Result<Tick, SessionError>, BadTtl> {
        let engine = self.engine.get();
        let time = &engine.time;
        let deadline = match engine.terms().deadline_within(Tick::ENDLESS, now, ttl) {
            Err(BadTtl::NoAuthority) if self.core.is_over(time.tick_of(now)) => {
                return Ok(Err(SessionError::Over));
            }
            // The term may be back in time, and a lease that has left is the better explanation.
            Err(BadTtl::NoAuthority) if engine.shards().is_node() => time.deadline_of(now, ttl)?,
            Err(BadTtl::NoAuthority) => return Ok(Err(SessionError::AuthorityLost)),
            deadline => deadline?,
        };
        Ok(Ok(deadline))
    }

    /// Prolongs the session on this node. Returns the time until which all its leases are safe.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn prolong_here(
        &self,
        now: Timestamp,
        wanted: Tick,
        ttl: Duration,
    ) -> Result<Timestamp, SessionError> {
        let engine = self.engine.get();
        let deadline = self.core.keep_alive(engine.time.tick_of(now), wanted);
        let deadline = deadline.ok_or(SessionError::Over)?;
        engine.pass_on_heartbeat(&self.core, ttl)?;
        Ok(engine.time.start_of(self.confirm(deadline)?))
    }

    /// Renews or checks the leases that were exported, and drops those that are over. Fails unless
    /// the others are back. The caller has changed the session before (`engine/queued/frozen.rs`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::manager) fn apply_to_moved(&self, op: GuardOp) -> Result<(), SessionError> {
        self.engine.get().leases().apply_to_moved(&self.core, op)
    }
}
