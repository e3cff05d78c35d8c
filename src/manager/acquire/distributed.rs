//! An acquisition on a coordinating node, which asks the node of its key.

use std::task::{Context, Poll, ready};

use super::{Acquire, AcquireState, Answer, Extras};
use crate::engine::seam::coordination::{KeyOp, Patience, PendingLocks};
use crate::error::{AcquireError, ValidateError};
use crate::manager::by_key::{Named, ask};
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, answer, blocking};
use crate::queue::{AcquireRequest, Acquired, WaitPolicy};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::table::Given;

impl Acquire<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_coordinated(&self) -> bool {
        self.engine.get().coordinator().is_some() && !self.is_local
    }

    /// Lets the timeout of the caller count in place of the node's `max_wait`.
    pub(super) fn lift_max_wait(&mut self) {
        if self.is_coordinated() {
            self.waits = WaitPolicy::Always;
        }
    }

    /// The bytes of its key, if the node needs them for routing.
    pub(super) fn name(&self) -> Option<Arc<[u8]>> {
        let routes = self.engine.get().shards().routes()?;
        match self.extras.as_deref() {
            Some(Extras::Name(name, _)) => match name.given() {
                Given::Bytes(name) => Some(name.into()),
                _ => None,
            },
            Some(Extras::Coordinated(_, name)) => name.clone(),
            _ => routes.name_of(self.plain.key),
        }
    }

    /// The longest lease of its key, or none. `None` if this node answers by itself.
    #[cold]
    pub(super) fn holder_elsewhere(&self) -> Option<Result<Vec<Holder>, ValidateError>> {
        let name = self.name();
        let named = Named {
            key: self.plain.key,
            bytes: name.as_deref(),
        };
        let asked = ask(
            self.engine.get(),
            KeyOp::Holder,
            (named, None),
            WaitForAnswer::Block,
        )?;
        Some(asked.holders_now())
    }

    /// Makes the request for the coordinator. Fails if it was made before.
    pub(super) fn coordinate(
        &self,
        name: Option<Arc<[u8]>>,
        may_wait: bool,
    ) -> Result<PendingLocks<Acquired>, AcquireError> {
        let is_under_way = matches!(self.extras.as_deref(), Some(Extras::Coordinated(..)));
        if is_under_way || !matches!(*self.state, AcquireState::New) {
            return Err(AcquireError::TimedOut);
        }
        let engine = self.engine.get();
        let options = self.options.unwrap_or_default();
        let mut request = coordinated::lease_request(&self.plain, self.mode);
        request.conditions.lock_delay = options.lock_delay;
        request.conditions.min_hold = options.min_hold;
        request.conditions.max_hold = options.max_hold;
        request.conditions.permits = options.permits;
        if let Some(Extras::Name(_, value) | Extras::Request(AcquireRequest { value, .. })) =
            self.extras.as_deref()
        {
            request.conditions.value.clone_from(value);
        }
        request.session.clone_from(&self.session);
        request.conditions.is_reentrant = self.reentrant;
        request.patience = match self.waits {
            _ if !may_wait => Patience::None,
            WaitPolicy::Always => Patience::Endless,
            _ => Patience::Default,
        };
        let coordinator = engine.coordinator().ok_or(AcquireError::Closed)?;
        coordinated::acquire(engine, coordinator, self.plain.key, name, request)
    }

    #[cold]
    #[inline(never)]
    pub(super) fn try_coordinated(&self) -> Answer {
        let asking = self.coordinate(self.name(), false)?;
        blocking(answer(self.engine.get(), WaitForAnswer::Block, asking))
    }

    #[cold]
    #[inline(never)]
    pub(super) fn poll_coordinated(&mut self, context: &Context<'_>) -> Poll<Answer> {
        loop {
            if let Some(Extras::Coordinated(asking, _)) = self.extras.as_deref_mut() {
                let answer = ready!(
                    asking
                        .as_mut()
                        .poll(&mut Context::from_waker(context.waker()))
                );
                *self.state = AcquireState::Done;
                return Poll::Ready(answer);
            }
            let name = self.name();
            let asking = self.coordinate(name.clone(), true);
            let asking = asking.inspect_err(|_| *self.state = AcquireState::Done)?;
            match self.extras.as_deref_mut() {
                Some(extras) => *extras = Extras::Coordinated(asking, name),
                None => *self.extras = Some(Box::new(Extras::Coordinated(asking, name))),
            }
        }
    }
}
