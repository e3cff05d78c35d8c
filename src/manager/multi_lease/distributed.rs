//! The leases of an `acquire_all` on a node: with a coordinator, or after some have moved.

use std::time::Duration;

use super::{CoordinatedSet, lost_token};
use crate::engine::seam::GuardOp;
use crate::error::{ReleaseError, RenewError};
use crate::manager::durable::Durable;
use crate::manager::lease::bad_ttl;
use crate::manager::remote::{WaitForAnswer, blocking, confirmed_until};
use crate::manager::{Lost, Session, coordinated};
use crate::sync::Arc;
use crate::types::{FencingToken, Tick, Timestamp};

impl CoordinatedSet<'_> {
    pub(super) fn deadline(&self) -> Timestamp {
        self.holder
            .known()
            .deadline
            .unwrap_or_else(|| self.engine.get().time.precise_now())
    }

    pub(super) fn durable(&self) -> Durable {
        Durable::coordinated(self.engine.get(), self.holder.confirm())
    }

    pub(super) fn is_live(&self) -> bool {
        let check = coordinated::live_until(self.engine.get(), &self.holder, WaitForAnswer::Block);
        blocking(check).is_some()
    }

    /// Renews all leases. The `token` is for the error.
    pub(super) async fn renew(
        &self,
        token: FencingToken,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Timestamp, RenewError> {
        let engine = self.engine.get();
        engine
            .time
            .renewal(engine.time.now(), ttl)
            .map_err(|bad| bad_ttl(ttl, bad))?;
        let call = Arc::clone(&self.holder).call(GuardOp::Renew(ttl));
        let until = confirmed_until(engine, wait, call).await;
        Ok(match until.map_err(|why| why.of_renewal(token))? {
            // It has no key.
            Tick::ENDLESS => engine.time.precise_now().saturating_add(ttl),
            until => engine.time.start_of(until),
        })
    }

    pub(super) fn lost(&self) -> Lost {
        Lost::new(self.holder.signal()).of(self.engine.get())
    }

    /// Releases all leases. The `token` is for an error that names no lease.
    pub(super) async fn release(
        &self,
        token: FencingToken,
        wait: WaitForAnswer,
    ) -> Result<(), ReleaseError> {
        let call = Arc::clone(&self.holder).call(GuardOp::Release);
        let ended = confirmed_until(self.engine.get(), wait, call).await;
        ended.map(drop).map_err(|why| why.of_release(token))
    }

    pub(super) fn detach(mut self) {
        self.releases = false;
        drop(Arc::clone(&self.holder).call(GuardOp::Detach));
    }
}

impl Drop for CoordinatedSet<'_> {
    fn drop(&mut self) {
        if self.releases {
            drop(Arc::clone(&self.holder).call(GuardOp::Abort));
        }
    }
}

/// The latest deadline that the set of this session may report. On a node, the deadline says how
/// long all keys are safe. So it is not in the future if one is lost, or has left.
pub(super) fn limit_of_deadline(session: &Session<'_>) -> Timestamp {
    let time = &session.engine_ref().get().time;
    let limit = match session.apply_to_moved(GuardOp::Check) {
        Ok(()) if !time.is_distributed() || lost_token(session).is_none() => time.last_tick(),
        _ => time.tick_of(time.now()),
    };
    time.start_of(limit)
}
