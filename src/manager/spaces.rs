//! The calls by key and token, for a key that names a position or a range of a space.

use super::lease::{release_error, renew_error};
use super::remote::may_wait;
use super::{Flush, LockManager, Lost};
use crate::engine::{Engine, SeenLease, SpaceCore, SpaceLockMiss};
use crate::error::{DurableError, ReleaseError, RenewError, ValidateError};
use crate::sync::Arc;
use crate::table::{LeaseMiss, RenewalFailure};
use crate::types::{FencingToken, Key, OwnerId, Tick, Token};

/// The name of a lock in a space.
pub(super) struct NameInSpace<'m> {
    engine: &'m Engine,
    space: Arc<SpaceCore>,
    key: Key,
    token: FencingToken,
}

impl LockManager {
    /// `None` if the key is of no space.
    #[inline]
    pub(super) fn in_space(&self, key: Key, token: FencingToken) -> Option<NameInSpace<'_>> {
        Some(NameInSpace {
            engine: &self.engine,
            space: self.engine.spaces().of(key)?,
            key,
            token,
        })
    }
}

impl NameInSpace<'_> {
    fn name(&self) -> (Key, Token) {
        (self.key, self.token.to_token())
    }

    fn failure(&self, gone: SpaceLockMiss) -> RenewError {
        match gone {
            SpaceLockMiss::Ended(ended) => renew_error(RenewalFailure::Ended(ended), self.token),
            SpaceLockMiss::NotServed(refusal) => refusal.into(),
        }
    }

    /// Makes a call. On a coordinating node, a success counts only once the lock's journal has
    /// committed it, as that for a key does. `None` if that has failed.
    fn durably<T>(
        &self,
        call: impl FnOnce() -> Result<T, SpaceLockMiss>,
    ) -> Option<Result<T, SpaceLockMiss>> {
        let engine = self.engine;
        let shards = engine.shards();
        let Some(coordinator) = engine.coordinator() else {
            return Some(call());
        };
        let generation = shards.generation();
        let span = engine.span_of(self.name());
        let result = call();
        let span = match span {
            Some(span) if result.is_ok() && engine.journaling().is_some() => span,
            _ => return Some(result),
        };
        let flush = Flush::new(engine, span);
        // The flush has to be one of the lead that has got the call.
        let is_durable = shards.generation() == generation
            && may_wait()
            && matches!(
                flush.wait_timeout(coordinator.timeout()),
                Some(Ok(()) | Err(DurableError::NoJournal))
            );
        is_durable.then_some(result)
    }

    #[cold]
    pub(super) fn renew(self, deadline: Tick) -> Result<Tick, RenewError> {
        let renewed = self
            .durably(|| {
                self.engine
                    .spaces()
                    .renew(&self.space, self.name(), deadline)
            })
            .ok_or(RenewError::Unanswered)?;
        renewed.map_err(|gone| self.failure(gone))
    }

    pub(super) fn set_deadline(self, deadline: Tick) -> Result<Tick, RenewError> {
        let set = self
            .engine
            .spaces()
            .set_deadline(&self.space, self.name(), deadline);
        set.map_err(|gone| self.failure(gone))
    }

    pub(super) fn transfer(self, owner: OwnerId) -> Result<(), RenewError> {
        let transferred = self
            .engine
            .spaces()
            .transfer(&self.space, self.name(), owner);
        let is_position = transferred.map_err(|gone| self.failure(gone))?;
        if !is_position {
            return Err(RenewError::OfRange { token: self.token });
        }
        Ok(())
    }

    #[cold]
    pub(super) fn release(self) -> Result<(), ReleaseError> {
        let released = self
            .durably(|| self.engine.spaces().release(&self.space, self.name()))
            .ok_or(ReleaseError::Unanswered)?;
        released.map_err(|gone| match gone {
            SpaceLockMiss::Ended(ended) => release_error(ended, self.token),
            SpaceLockMiss::NotServed(refusal) => refusal.into(),
        })
    }

    pub(super) fn validate(self) -> Result<SeenLease, ValidateError> {
        let token = self.token;
        let found = self.durably(|| self.engine.spaces().validate(&self.space, self.name()));
        match found.ok_or(ValidateError::Unanswered)? {
            Ok(seen) => Ok(seen),
            Err(SpaceLockMiss::Ended(LeaseMiss::NeverGranted)) => {
                Err(ValidateError::NeverGranted { token })
            }
            Err(SpaceLockMiss::Ended(_)) => Err(ValidateError::Expired { token }),
            Err(SpaceLockMiss::NotServed(refusal)) => Err(refusal.into()),
        }
    }

    pub(super) fn lost(self) -> Lost {
        Lost::new(self.engine.spaces().signal(&self.space, self.name())).of(self.engine)
    }
}
