//! A request on a coordinating node: the stage `Coordinated` of `request.rs`.

use std::task::{Context, Poll};

use super::{Answer, InSpace, LockRequest, LockRequestStage, Target};
use crate::engine::Engine;
use crate::engine::seam::coordination::{self, Detail, Patience, RangeInSpace, TargetPlace};
use crate::error::AcquireError;
use crate::manager::coordinated::{self, CoordinatedRequest};
use crate::sync::Arc;
use crate::table::Given;
use crate::types::{FencingToken, Key, Mode};

impl LockRequest<'_> {
    /// Makes the request for the coordinator.
    #[cold]
    #[inline(never)]
    pub(super) fn coordinate(&self, patience: Patience) -> CoordinatedRequest<FencingToken> {
        let engine = self.engine;
        let key = self.key;
        let mode = self.mode;
        let target =
            coordinated::check(engine, self.state.ttl, mode).and_then(|()| match &*self.target {
                Some(Target::InSpace(place)) => place.target(engine, key, mode),
                Some(Target::Buffered) => {
                    coordinated::target(engine, key, Given::Bytes(&self.state.name))
                }
                Some(Target::Named(_)) | None => coordinated::target(engine, key, Given::Pinned),
            });
        let holder = self
            .state
            .coordinated()
            .cloned()
            .ok_or(AcquireError::Closed);
        CoordinatedRequest::new(async move {
            let mut tokens = holder?.lock(vec![(target?, mode)], patience).await?;
            tokens.pop().ok_or(AcquireError::Unanswered)
        })
    }

    #[cold]
    #[inline(never)]
    pub(super) fn poll_coordinated(&mut self, context: &Context<'_>) -> Poll<Answer> {
        if self.is_new() {
            *self.stage = LockRequestStage::Coordinated(self.coordinate(Patience::Default));
        }
        let LockRequestStage::Coordinated(pending) = &mut *self.stage else {
            return Poll::Pending;
        };
        let answer = std::task::ready!(pending.poll(context));
        *self.stage = LockRequestStage::Done;
        Poll::Ready(answer)
    }
}

impl InSpace {
    /// The position or range with its place among the shards, for a coordinator.
    fn target(
        &self,
        engine: &Engine,
        key: Key,
        mode: Mode,
    ) -> Result<coordination::CoordinatedTarget, AcquireError> {
        self.check(engine, mode)?;
        coordination::check_length(self.interval.longest_bound())?;
        let routing = engine
            .shards()
            .routes()
            .ok_or(AcquireError::Unroutable)?
            .routing;
        let spaces = engine.spaces();
        let span = match spaces.extent_of(&self.space, &self.interval) {
            Some(extent) if !self.interval.is_empty() => extent,
            _ => routing.span_at(&spaces.position_of(&self.space, &self.interval)),
        };
        if routing.check(&span).is_err() {
            engine.shards().check_grant(self.space.name)?;
        }
        let bounds = RangeInSpace {
            space: self.space.name,
            interval: self.interval.clone(),
            is_numeric: self.is_numeric,
            is_position: !self.is_range,
        };
        Ok(coordination::CoordinatedTarget {
            key,
            place: TargetPlace::of(span),
            detail: Detail::InSpace(Arc::new(bounds)),
        })
    }
}
