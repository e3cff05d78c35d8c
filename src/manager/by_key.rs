//! The calls by key and token on a coordinating node, which takes them to the node of the key, and
//! their forms for tasks.

use std::time::Duration;

use super::coordinated::{self, answer, target};
use super::lease::bad_ttl;
use super::remote::{WaitForAnswer, blocking};
use super::{Lease, LockManager, Lost};
use crate::engine::Engine;
use crate::engine::seam::coordination::{
    CoordinatedTarget, Coordination, KeyCall, KeyFailure, KeyOp, KeyReply, KeyResult,
};
use crate::error::{
    AcquireError, LiftError, LimitError, ReleaseError, RenewError, RevokeError, TransactionError,
    ValidateError,
};
use crate::queue::{Acquired, PlainRequest};
use crate::snapshot::Holder;
use crate::table::Given;
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp, ToKey, Token};

/// A key with the bytes of its name, if it has any.
#[derive(Clone, Copy)]
pub(crate) struct Named<'n> {
    pub(crate) key: Key,
    pub(crate) bytes: Option<&'n [u8]>,
}

impl Named<'_> {
    /// `None` if the key does not tell its shard.
    pub(crate) fn target(
        self,
        engine: &Engine,
        coordinator: &dyn Coordination,
    ) -> Option<CoordinatedTarget> {
        if self.key.space_of_lock().is_some() {
            return None;
        }
        let given = self.bytes.map_or(Given::Pinned, Given::Bytes);
        let target = target(engine, self.key, given).ok();
        target.or_else(|| coordinator.target_of(self.key))
    }

    /// The coordinator and the target, unless this node answers by itself. `reach` says what it
    /// does for its own keys.
    fn elsewhere(
        self,
        engine: &Engine,
        reach: Reach,
    ) -> Option<(&dyn Coordination, CoordinatedTarget)> {
        let coordinator = engine.coordinator()?;
        let target = self.target(engine, coordinator)?;
        let shards = engine.shards();
        let position = target.place.start();
        let is_sent = if shards.is_closed_at(position) {
            reach.needs_leader || engine.has_transport()
        } else if shards.has_journal_at(position) {
            // This node may be deposed. Only a commit makes its answer true (I1).
            true
        } else {
            // The guards on this node have to see the change. A refusal is the node's own.
            let _pin = shards.pin_given(self.key, Given::Bytes(position));
            reach.is_change && engine.terms().check_known(self.key).is_ok()
        };
        is_sent.then_some((coordinator, target))
    }
}

/// How a call for a key of this node is carried out.
#[derive(Clone, Copy)]
struct Reach {
    /// It asks the coordinator even on a node without a transport.
    needs_leader: bool,
    is_change: bool,
}

impl Reach {
    fn of(op: &KeyOp, wait: WaitForAnswer) -> Self {
        let is_holders = matches!(op, KeyOp::Validate | KeyOp::Renew(_) | KeyOp::Release);
        Self {
            needs_leader: is_holders || matches!(wait, WaitForAnswer::Yield),
            is_change: !matches!(op, KeyOp::Validate | KeyOp::Holder | KeyOp::Holders),
        }
    }
}

/// A call that the coordinator has begun.
pub(crate) struct Asked<'e> {
    engine: &'e Engine,
    call: KeyCall,
    token: FencingToken,
    wait: WaitForAnswer,
}

/// Begins a call, unless this node answers by itself.
#[cold]
#[inline(never)]
pub(crate) fn ask<'e>(
    engine: &'e Engine,
    op: KeyOp,
    (named, token): (Named<'_>, Option<FencingToken>),
    wait: WaitForAnswer,
) -> Option<Asked<'e>> {
    let (coordinator, target) = named.elsewhere(engine, Reach::of(&op, wait))?;
    let lease = (target, token.map_or(Token::NONE, FencingToken::to_token));
    Some(Asked {
        engine,
        call: coordinator.on_keys(op, vec![lease]),
        token: token.unwrap_or(FencingToken::MIN),
        wait,
    })
}

/// Waits for the results of a call for so many keys.
pub(crate) async fn results(
    engine: &Engine,
    call: KeyCall,
    count: usize,
    wait: WaitForAnswer,
) -> Vec<KeyResult> {
    let results = answer(engine, wait, async {
        Ok::<_, TransactionError>(call.await)
    })
    .await;
    results.unwrap_or_else(|_| vec![Err(KeyFailure::Unanswered); count])
}

impl Asked<'_> {
    async fn result(self) -> KeyResult {
        let mut results = results(self.engine, self.call, 1, self.wait).await;
        results.pop().unwrap_or(Err(KeyFailure::Unanswered))
    }

    /// The result of a renewal, of `set_ttl` or of a transfer.
    pub(super) async fn deadline(self) -> Result<Timestamp, RenewError> {
        Ok(self.renewed().await?.until)
    }

    pub(super) async fn renewed(self) -> Result<KeyReply, RenewError> {
        let token = self.token;
        self.result().await.map_err(|failure| match failure {
            KeyFailure::Over => RenewError::Expired { token },
            KeyFailure::InSession => RenewError::InSession { token },
            KeyFailure::NoMemory => RenewError::OutOfMemory,
            KeyFailure::Unanswered => RenewError::Unanswered,
            KeyFailure::Closed => RenewError::Closed,
        })
    }

    pub(super) async fn limited(self) -> Result<(), LimitError> {
        match self.result().await {
            Ok(_) => Ok(()),
            Err(KeyFailure::Over) => Err(LimitError::InUse),
            Err(KeyFailure::NoMemory) => Err(LimitError::OutOfMemory),
            Err(_) => Err(LimitError::Unanswered),
        }
    }

    pub(super) async fn released(self) -> Result<(), ReleaseError> {
        let token = self.token;
        match self.result().await {
            Ok(_) => Ok(()),
            Err(KeyFailure::Over) => Err(ReleaseError::Expired { token }),
            Err(KeyFailure::Closed) => Err(ReleaseError::Closed),
            Err(_) => Err(ReleaseError::InDoubt),
        }
    }

    pub(super) async fn validated(self) -> Result<Holder, ValidateError> {
        let token = self.token;
        let found = match self.result().await {
            Ok(reply) => reply.leases.into_iter().next(),
            Err(KeyFailure::Over) => return Err(ValidateError::Expired { token }),
            Err(_) => None,
        };
        let live = found.filter(|lease| !lease.remaining.is_zero());
        live.ok_or(ValidateError::Unanswered)
    }

    pub(crate) async fn holders(self) -> Result<Vec<Holder>, ValidateError> {
        match self.result().await {
            Ok(reply) => Ok(reply.leases),
            Err(_) => Err(ValidateError::Unanswered),
        }
    }

    /// The same, for a caller that does not yield.
    #[inline(never)]
    pub(crate) fn holders_now(self) -> Result<Vec<Holder>, ValidateError> {
        blocking(self.holders())
    }

    pub(super) async fn revoked(self) -> Result<Holder, RevokeError> {
        match self.result().await {
            Ok(reply) => reply.leases.into_iter().next().ok_or(RevokeError::NotHeld),
            Err(KeyFailure::Over) => Err(RevokeError::NotHeld),
            Err(_) => Err(RevokeError::Unanswered),
        }
    }

    pub(super) async fn lifted(self) -> Result<Duration, LiftError> {
        match self.result().await {
            Ok(reply) => Ok(reply.lasts),
            Err(KeyFailure::Over) => Err(LiftError::NotDelayed),
            Err(_) => Err(LiftError::Unanswered),
        }
    }
}

impl LockManager {
    /// Begins a call on a coordinating node, unless that answers by itself.
    #[inline]
    pub(crate) fn ask(
        &self,
        op: KeyOp,
        key: &impl ToKey,
        token: Option<FencingToken>,
        wait: WaitForAnswer,
    ) -> Option<Asked<'_>> {
        self.engine.coordinator()?;
        ask(&self.engine, op, (self.named(key), token), wait)
    }

    pub(crate) fn named<'n>(&self, key: &'n impl ToKey) -> Named<'n> {
        Named {
            key: self.key(key),
            bytes: key.key_bytes(),
        }
    }

    /// Fails for a TTL that no node would grant.
    pub(super) fn check_ttl(&self, ttl: Duration) -> Result<(), RenewError> {
        let time = &self.engine.time;
        let checked = time.renewal(time.now(), ttl);
        checked.map(drop).map_err(|bad| bad_ttl(ttl, bad))
    }

    /// The future for the end of a lease on any node, if this one coordinates. A lease that is over
    /// here needs no request.
    #[cold]
    pub(super) fn lost_anywhere(&self, named: Named<'_>, token: FencingToken) -> Option<Lost> {
        let engine = &*self.engine;
        let coordinator = engine.coordinator()?;
        let target = named.target(engine, coordinator)?;
        let token = token.to_token();
        let is_watched = if engine.shards().is_closed_at(target.place.start()) {
            engine.has_transport()
        } else {
            let name = engine.name(named.key, token);
            engine.leases().validate(&name, engine.time.now()).is_ok()
        };
        is_watched.then(|| Lost::new(coordinator.watch(target, token)).of(engine))
    }

    /// Asks the coordinator for a lease in place of the present ones, unless this node answers by
    /// itself.
    #[cold]
    pub(super) async fn replace_anywhere(
        &self,
        named: Named<'_>,
        plain: &PlainRequest,
        wait: WaitForAnswer,
    ) -> Option<Result<Acquired, AcquireError>> {
        let engine = &*self.engine;
        // Like any grant, it returns only a lease that is durable.
        let reach = Reach {
            needs_leader: true,
            is_change: true,
        };
        let (coordinator, target) = named.elsewhere(engine, reach)?;
        let mut request = coordinated::lease_request(plain, Mode::Exclusive);
        request.conditions.replaces = true;
        Some(
            match coordinated::check(engine, plain.ttl, Mode::Exclusive) {
                Ok(()) => answer(engine, wait, coordinator.acquire(target, request)).await,
                Err(error) => Err(error),
            },
        )
    }
}

/// # Calls by key and token in a task
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node, the forms without `_async`
/// block the thread until the node of the key has answered. These forms await that. With a journal,
/// they also wait until the answer is durable, on whichever node they are made. On any other
/// manager they are ready at once.
///
/// All may be dropped at any time. A change that was polled continues.
impl LockManager {
    /// Like [`renew`](Self::renew), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn renew_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        self.check_ttl(ttl)?;
        match self.ask(KeyOp::Renew(ttl), &key, Some(token), WaitForAnswer::Yield) {
            Some(asked) => asked.deadline().await,
            None => self.renew(key, token, ttl),
        }
    }

    /// Like [`release`](Self::release), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn release_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
    ) -> Result<(), ReleaseError> {
        match self.ask(KeyOp::Release, &key, Some(token), WaitForAnswer::Yield) {
            Some(asked) => asked.released().await,
            None => self.release(key, token),
        }
    }

    /// Like [`validate`](Self::validate), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn validate_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
    ) -> Result<Holder, ValidateError> {
        match self.ask(KeyOp::Validate, &key, Some(token), WaitForAnswer::Yield) {
            Some(asked) => asked.validated().await,
            None => self.validate(key, token),
        }
    }

    /// Like [`holder`](Self::holder), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn holder_async(&self, key: impl ToKey) -> Result<Option<Holder>, ValidateError> {
        match self.ask(KeyOp::Holder, &key, None, WaitForAnswer::Yield) {
            Some(asked) => Ok(asked.holders().await?.pop()),
            None => self.query(&key, || self.longest_holder(self.key(&key))),
        }
    }

    /// Like [`holders`](Self::holders), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn holders_async(&self, key: impl ToKey) -> Result<Vec<Holder>, ValidateError> {
        match self.ask(KeyOp::Holders, &key, None, WaitForAnswer::Yield) {
            Some(asked) => asked.holders().await,
            None => self.query(&key, || self.all_holders(self.key(&key))),
        }
    }

    /// Like [`revoke`](Self::revoke), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn revoke_async(&self, key: impl ToKey) -> Result<Holder, RevokeError> {
        match self.ask(KeyOp::Revoke, &key, None, WaitForAnswer::Yield) {
            Some(asked) => asked.revoked().await,
            None => self.revoke(key),
        }
    }

    /// Like [`replace`](Self::replace), for a task. If it is dropped, the former leases may have
    /// ended all the same.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn replace_async(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        let named = self.named(&key);
        let plain = PlainRequest {
            key: named.key,
            owner: owner.into(),
            ttl,
            at_least: Token::NONE,
        };
        let Some(acquired) = self
            .replace_anywhere(named, &plain, WaitForAnswer::Yield)
            .await
        else {
            return self.replace(key, plain.owner, ttl);
        };
        let located = self.engine.locate(acquired?);
        Ok(Lease::new(&self.engine, plain.key, plain.owner, &located))
    }

    /// Like [`lift_delay`](Self::lift_delay), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn lift_delay_async(&self, key: impl ToKey) -> Result<Duration, LiftError> {
        match self.ask(KeyOp::LiftDelay, &key, None, WaitForAnswer::Yield) {
            Some(asked) => asked.lifted().await,
            None => self.lift_delay(key),
        }
    }

    /// Like [`set_ttl`](Self::set_ttl), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_ttl_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        self.check_ttl(ttl)?;
        match self.ask(KeyOp::SetTtl(ttl), &key, Some(token), WaitForAnswer::Yield) {
            Some(asked) => asked.deadline().await,
            None => self.set_ttl(key, token, ttl),
        }
    }

    /// Like [`transfer`](Self::transfer), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn transfer_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        owner: impl Into<OwnerId>,
    ) -> Result<(), RenewError> {
        let owner = owner.into();
        match self.ask(
            KeyOp::Transfer(owner),
            &key,
            Some(token),
            WaitForAnswer::Yield,
        ) {
            Some(asked) => asked.deadline().await.map(drop),
            None => self.transfer(key, token, owner),
        }
    }

    /// Like [`renew_at_least`](Self::renew_at_least), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn renew_at_least_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
        at_least: FencingToken,
    ) -> Result<Timestamp, RenewError> {
        match self
            .renew_at_least_anywhere(
                self.named(&key),
                (token, at_least),
                ttl,
                WaitForAnswer::Yield,
            )
            .await
        {
            Some(renewed) => renewed,
            None => self.renew_at_least(key, token, ttl, at_least),
        }
    }

    /// `None` if this node answers by itself. No node raises its tokens for a lease.
    pub(super) async fn renew_at_least_anywhere(
        &self,
        named: Named<'_>,
        (token, at_least): (FencingToken, FencingToken),
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Option<Result<Timestamp, RenewError>> {
        let is_renewed = at_least <= token && self.check_ttl(ttl).is_ok();
        let op = if is_renewed {
            KeyOp::Renew(ttl)
        } else {
            KeyOp::Validate
        };
        let found = ask(&self.engine, op, (named, Some(token)), wait)?;
        Some(found.deadline().await.and_then(|deadline| {
            if at_least > token {
                let wanted = at_least;
                return Err(RenewError::RaiseTooFar { wanted, most: 0 });
            }
            self.check_ttl(ttl).map(|()| deadline)
        }))
    }
}
