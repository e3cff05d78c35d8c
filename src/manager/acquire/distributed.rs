//! An acquisition on a coordinating node, which asks the node of its key.

use std::task::{Context, Poll, ready};

use super::{Acquire, Answer, Extras, State};
use crate::engine::seam::coordination::KeyOp;
use crate::error::{AcquireError, ValidateError};
use crate::manager::by_key::{Named, ask};
use crate::manager::coordinated::{self, Pending};
use crate::manager::remote::Wait;
use crate::queue::{Acquired, WaitPolicy};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::table::Given;

impl Acquire<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_coordinated(&self) -> bool {
        self.engine.get().coordinator().is_some() && !self.is_local
    }

    /// The bytes of its key, if the node needs them for routing.
    pub(super) fn name(&self) -> Option<Arc<[u8]>> {
        let routes = self.engine.get().shards().routes()?;
        match self.extras.as_deref() {
            Some(Extras::Name(name)) => match name.given() {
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
        let asked = ask(self.engine.get(), KeyOp::Holder, (named, None), Wait::Block)?;
        Some(asked.holders_now())
    }

    /// Makes the request for the coordinator. Fails if it was made before.
    pub(super) fn coordinate(&self, may_wait: bool) -> Result<Pending<Acquired>, AcquireError> {
        let given = match (&*self.state, self.extras.as_deref()) {
            (State::New, Some(Extras::Name(name))) => name.given(),
            (State::New, Some(Extras::Request(_)) | None) => Given::Pinned,
            _ => return Err(AcquireError::TimedOut),
        };
        let engine = self.engine.get();
        let options = self.options.unwrap_or_default();
        let mut request = coordinated::lease_request(&self.plain, self.mode);
        request.conditions.lock_delay = options.lock_delay;
        request.conditions.min_hold = options.min_hold;
        request.conditions.max_hold = options.max_hold;
        request.is_persistent = matches!(self.waits, WaitPolicy::Always);
        request.session.clone_from(&self.session);
        request.conditions.is_reentrant = self.reentrant;
        request.may_wait = may_wait;
        let coordinator = engine.coordinator().ok_or(AcquireError::Closed)?;
        Ok(coordinated::acquire(
            engine,
            coordinator,
            self.plain.key,
            given,
            request,
        ))
    }

    #[cold]
    #[inline(never)]
    pub(super) fn try_coordinated(&self) -> Answer {
        self.coordinate(false)?.block(self.engine.get())
    }

    #[cold]
    #[inline(never)]
    pub(super) fn poll_coordinated(&mut self, context: &Context<'_>) -> Poll<Answer> {
        loop {
            if let Some(Extras::Coordinated(pending, _)) = self.extras.as_deref_mut() {
                let answer = ready!(pending.poll(context));
                *self.state = State::Done;
                return Poll::Ready(answer);
            }
            let name = self.name();
            *self.extras = Some(Box::new(Extras::Coordinated(self.coordinate(true)?, name)));
        }
    }
}
