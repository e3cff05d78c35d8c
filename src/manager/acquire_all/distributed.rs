//! An acquisition of several keys on a node: by the coordinator, or with journals and exports.

use std::task::{Context, Poll, ready};

use super::{AcquireAll, AcquireAllState, CoordinatedGrant};
use crate::engine::Engine;
use crate::engine::seam::coordination::{CoordinatedTarget, KeyOp, Patience, check_count};
use crate::error::{AcquireError, ValidateError};
use crate::manager::by_key::results;
use crate::manager::coordinated::{self, CoordinatedRequest};
use crate::manager::multi_lease::{Backing, CoordinatedSet};
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::manager::{MultiLease, Session};
use crate::snapshot::Holder;
use crate::table;
use crate::types::{FencingToken, Key, Mode, Token};

impl<'m> AcquireAll<'m> {
    #[cold]
    fn coordinate(&self, patience: Patience) -> CoordinatedRequest<CoordinatedGrant> {
        let mut request =
            coordinated::lease_request(&self.plain(Key::from_raw(0)), Mode::Exclusive);
        request.patience = patience;
        if let Some(max_hold) = self.max_hold {
            request.conditions.max_hold = Some(max_hold);
            // The shards of a set don't know its `max_hold`.
            request.ttl = (self.ttl).min(self.engine.get().time.nearest_ttl(max_hold));
        }
        let targets = self.targets();
        let asking = match self.engine.get().coordinator() {
            Some(coordinator) => targets.map(|targets| coordinator.acquire_all(targets, request)),
            None => Err(AcquireError::Closed),
        };
        CoordinatedRequest::new(async move {
            let (holder, tokens) = asking?.await?;
            Ok(CoordinatedGrant { holder, tokens })
        })
    }

    /// The keys with their places among the shards. Fails for a TTL that no node would grant.
    fn targets(&self) -> Result<Vec<CoordinatedTarget>, AcquireError> {
        let engine = self.engine.get();
        coordinated::check(engine, self.ttl, Mode::Exclusive)?;
        check_count(self.keys.len())?;
        let mut targets = Vec::with_capacity(self.keys.len());
        for &(key, _) in &self.keys {
            let told = engine.table.name_to_tell(key);
            let given = told
                .as_deref()
                .map_or(table::Given::Pinned, table::Given::Bytes);
            targets.push(coordinated::target(engine, key, given)?);
        }
        Ok(targets)
    }

    #[cold]
    pub(super) fn holder_elsewhere(&self) -> Result<Option<Holder>, ValidateError> {
        let engine = self.engine.get();
        // Without targets, the acquisition has failed, and waits for nothing.
        let (Ok(targets), Some(coordinator)) = (self.targets(), engine.coordinator()) else {
            return Ok(None);
        };
        let keys = targets.into_iter().map(|own| (own, Token::NONE)).collect();
        let call = coordinator.on_keys(KeyOp::Holder, keys);
        let mut leases = vec![];
        for found in blocking(results(engine, call, self.keys.len(), WaitForAnswer::Block)) {
            leases.extend(found.map_err(|_| ValidateError::Unanswered)?.leases);
        }
        // The set may have some of its keys. An equal number may also be of another coordinator.
        let other = leases.iter().find(|lease| lease.owner != self.owner);
        Ok(other.or(leases.last()).cloned())
    }

    #[cold]
    pub(super) async fn try_coordinated(
        &self,
        wait: WaitForAnswer,
    ) -> Result<MultiLease<'m>, AcquireError> {
        let pending = self.coordinate(Patience::None);
        let granted = pending.answer(self.engine.get(), wait).await?;
        Ok(self.coordinated_guard(granted))
    }

    /// Makes the request for the coordinator, unless it is under way.
    #[cold]
    pub(super) fn begin_coordinated(&mut self, patience: Patience) {
        if let AcquireAllState::NeedsSession = self.state {
            self.state = AcquireAllState::Coordinated(self.coordinate(patience));
        }
    }

    fn coordinated_guard(&self, granted: CoordinatedGrant) -> MultiLease<'m> {
        let CoordinatedGrant { holder, tokens } = granted;
        MultiLease {
            backing: Backing::Coordinated(CoordinatedSet {
                engine: self.engine.clone(),
                holder,
                releases: true,
            }),
            owner: self.owner,
            held: self.keys.iter().map(|key| key.0).zip(tokens).collect(),
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn poll_coordinated(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<MultiLease<'m>, AcquireError>> {
        self.begin_coordinated(Patience::Default);
        let AcquireAllState::Coordinated(pending) = &mut self.state else {
            return Poll::Pending;
        };
        let granted = ready!(pending.poll(context));
        self.finish(granted.map(|granted| self.coordinated_guard(granted)))
    }
}

/// Lets the journals know the leases of a set that has become complete. Returns `false` if an
/// export has come first.
pub(super) fn note_complete(
    engine: &Engine,
    session: &Session<'_>,
    held: &[(Key, FencingToken)],
) -> bool {
    // A journal's delta has left them out until now.
    for &(key, _) in held {
        engine.note_renewal(key);
    }
    // An export leaves out the keys of an unfinished set. It records them before it reads the
    // session.
    let noted = session.core().moved();
    !noted
        .iter()
        .any(|&(key, _)| engine.shards().is_exported(key))
}
