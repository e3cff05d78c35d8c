//! The calls by key and token on a coordinating node, for a lease on any node.

use std::time::Duration;

use super::LockManager;
use super::coordinated::{answer, release_error, renew_error, target};
use super::remote::{Wait, blocking};
use crate::engine::seam::coordination::{Coordination, TokenOp, TokenReply};
use crate::error::{ReleaseError, RenewError, TransactionError, ValidateError};
use crate::snapshot::Holder;
use crate::table::{Given, Name};
use crate::types::{FencingToken, Timestamp};

/// The TTL of a call that has none. It only sets the pause before a repeat.
const ANY_TTL: Duration = Duration::from_secs(10);

impl LockManager {
    /// The name of a lease in this node's table, also if its coordinator has upgraded it.
    #[inline]
    pub(super) fn present_name(&self, name: &Name) -> Name {
        let present = self.engine.leases().counted_token(name.key, name.token);
        Name {
            token: present.unwrap_or(name.token),
            ..*name
        }
    }
}

/// Each returns `None` if this node answers by itself: it has the shard without a journal, or does
/// not coordinate, or the key does not tell its shard.
impl LockManager {
    #[cold]
    fn ask_elsewhere(
        &self,
        op: TokenOp,
        name: &Name,
        bytes: Option<&[u8]>,
        ttl: Duration,
    ) -> Option<Result<TokenReply, TransactionError>> {
        let engine = &*self.engine;
        let coordinator = engine
            .coordinator()
            .filter(|_| name.key.space_of_lock().is_none())?;
        let target = target(engine, name.key, bytes.map_or(Given::Pinned, Given::Bytes)).ok()?;
        let shards = engine.shards();
        let position = target.span.start();
        // With a journal, this node may be deposed. Only a commit makes its answer true (I1).
        if !shards.is_closed_at(position) && !shards.has_journal_at(position) {
            return None;
        }
        let call = coordinator.by_token(op, target, FencingToken::granted(name.token), ttl);
        Some(blocking(answer(engine, Wait::Block, call)))
    }

    #[inline]
    pub(super) fn renew_elsewhere(
        &self,
        name: &Name,
        bytes: Option<&[u8]>,
        ttl: Duration,
    ) -> Option<Result<Timestamp, RenewError>> {
        self.engine.coordinator()?;
        let until = self
            .ask_elsewhere(TokenOp::Renew, name, bytes, ttl)?
            .map(|outcome| outcome.until);
        Some(until.map_err(|error| renew_error(error, FencingToken::granted(name.token))))
    }

    #[inline]
    pub(super) fn release_elsewhere(
        &self,
        name: &Name,
        bytes: Option<&[u8]>,
    ) -> Option<Result<(), ReleaseError>> {
        self.release_coordinated(self.engine.coordinator()?, name, bytes)
    }

    #[cold]
    #[inline(never)]
    fn release_coordinated(
        &self,
        coordinator: &dyn Coordination,
        name: &Name,
        bytes: Option<&[u8]>,
    ) -> Option<Result<(), ReleaseError>> {
        let token = FencingToken::granted(name.token);
        coordinator.end_only_guard(name.key, token);
        let released = self.ask_elsewhere(TokenOp::Release(None), name, bytes, ANY_TTL)?;
        Some(released.map(drop).map_err(|error| match error {
            TransactionError::Unanswered => ReleaseError::InDoubt,
            error => release_error(error, token),
        }))
    }

    #[inline]
    pub(super) fn validate_elsewhere(
        &self,
        name: &Name,
        bytes: Option<&[u8]>,
    ) -> Option<Result<Holder, ValidateError>> {
        self.engine.coordinator()?;
        let key = name.key;
        let token = FencingToken::granted(name.token);
        Some(
            match self.ask_elsewhere(TokenOp::Validate, name, bytes, ANY_TTL)? {
                Ok(TokenReply {
                    lease: Some((owner, mode)),
                    until: deadline,
                }) if deadline > self.now() => {
                    let remaining = deadline.saturating_duration_since(self.now());
                    Ok(Holder {
                        key,
                        owner,
                        mode,
                        token,
                        deadline,
                        remaining,
                    })
                }
                Err(TransactionError::Lost { .. }) => Err(ValidateError::Expired { token }),
                _ => Err(ValidateError::Unanswered),
            },
        )
    }
}
