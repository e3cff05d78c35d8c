//! The keys of recipes, which have to be found under each routing, and their lookups on any node.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use crate::engine::seam::coordination::{KeyFailure, KeyOp, KeyResult};
use crate::manager::by_key::{Named, results};
use crate::manager::remote::WaitForAnswer;
use crate::routing::{NotServed, Routing};
use crate::table::Pin;
use crate::types::Token;
use crate::{
    Acquire, AcquireError, FencingToken, Holder, Key, Lease, LockManager, RenewError, ToKey,
    ValidateError,
};

/// How often the request for a lease that marks work as done may go unanswered. Together, they
/// outlast a failover.
pub(super) const MARK_ATTEMPTS: usize = 3;

/// A key that its manager can route as long as this lives.
#[derive(Clone, Debug)]
pub(super) struct RecipeKey {
    pub(super) key: Key,
    /// Set if the node needs the bytes of its name.
    pub(super) pin: Pinned,
}

#[derive(Debug)]
pub(super) struct Pinned(AssertUnwindSafe<Option<Pin>>);

impl Clone for Pinned {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(self.0.clone()))
    }
}

impl Pinned {
    pub(super) fn is_needed(&self) -> bool {
        self.0.is_some()
    }
}

impl RecipeKey {
    /// The key of that name. If no shard could ever have that, it is one that some shard has.
    pub(super) fn new(locks: &LockManager, name: &impl ToKey) -> Self {
        let key = locks.key(name);
        let routes = locks.engine().shards().routes();
        let has_no_bytes = name.key_bytes().is_none() && !name.is_key_identity();
        match routes.map(|routes| routes.routing) {
            Some(Routing::Ranges) if has_no_bytes && key.exact_bytes(&mut [0; 16]).is_none() => {
                Self::derived(locks, "name", key, 0)
            }
            _ => Self::beside(locks, name, key),
        }
    }

    /// A second key for that name. It has the slot of the first one, or follows it in key order.
    pub(super) fn next_to(locks: &LockManager, name: &impl ToKey) -> Self {
        let first = locks.key(name);
        let mut second = Self::derived(locks, "name", first, 1);
        let routes = locks.engine().shards().routes();
        if let Some(Routing::Hashed { slots }) = routes.map(|routes| routes.routing) {
            // Its low bits are those of a hash. On average, this takes one step for each slot.
            let (hash, slot) = (second.key.as_raw(), first.hashed_slot(slots));
            let mut similar = (0..=u64::MAX).map(|bits| Key::from_raw(hash ^ u128::from(bits)));
            second.key = (similar.find(|key| key.hashed_slot(slots) == slot)).unwrap_or(second.key);
        }
        second
    }

    /// A key that belongs to the recipe of that name. No key that a user can name is equal to it.
    pub(super) fn derived(locks: &LockManager, kind: &str, name: Key, number: u64) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(b"tenure::recipes/");
        bytes.extend_from_slice(kind.as_bytes());
        bytes.push(0);
        bytes.extend_from_slice(&name.as_raw().to_be_bytes());
        bytes.extend_from_slice(&number.to_be_bytes());
        Self::beside(locks, &bytes, name)
    }

    /// If callers choose the slots, a name without one gets that of `other`, or else the first.
    fn beside(locks: &LockManager, name: &impl ToKey, other: Key) -> Self {
        let engine = locks.engine();
        let mut key = locks.key(name);
        if let Some(Routing::Caller { slots }) = engine.shards().routes().map(|own| own.routing)
            && !key.is_in_slot(name)
        {
            let slot = Some(other.slot()).filter(|&slot| slot < slots);
            key = key.in_slot(slot.unwrap_or(0), &engine.seed);
        }
        Self {
            key,
            pin: Pinned(AssertUnwindSafe(engine.shards().pin(key, name))),
        }
    }
}

/// The error of a lookup that has no answer.
pub(super) fn unanswered(failure: KeyFailure) -> AcquireError {
    match failure {
        KeyFailure::Closed => AcquireError::Closed,
        _ => AcquireError::Unanswered,
    }
}

/// The same for a query of the manager.
pub(super) fn unknown(error: ValidateError) -> AcquireError {
    match error {
        ValidateError::NotServed { state, epoch } => NotServed { state, epoch }.into(),
        ValidateError::AuthorityLost => AcquireError::AuthorityLost,
        _ => AcquireError::Unanswered,
    }
}

/// Makes one call for all these leases. `None` on a manager that does not coordinate.
async fn on_any_node(
    locks: &LockManager,
    op: KeyOp,
    leases: &[(Key, Token)],
    wait: WaitForAnswer,
) -> Option<Result<Vec<KeyResult>, AcquireError>> {
    let engine = locks.engine();
    let coordinator = engine.coordinator()?;
    let locate = |&(key, token)| {
        Some((
            Named { key, bytes: None }.target(engine, coordinator)?,
            token,
        ))
    };
    let Some(targets) = leases.iter().map(locate).collect() else {
        return Some(Err(AcquireError::Unroutable));
    };
    let call = coordinator.on_keys(op, targets);
    Some(Ok(results(engine, call, leases.len(), wait).await))
}

/// The holder of each key.
pub(super) async fn holders_of(
    locks: &LockManager,
    keys: &[Key],
    wait: WaitForAnswer,
) -> Result<Vec<Option<Holder>>, AcquireError> {
    let leases: Vec<_> = keys.iter().map(|&key| (key, Token::NONE)).collect();
    let Some(results) = on_any_node(locks, KeyOp::Holder, &leases, wait).await else {
        let holder = |&key| locks.holder(key).map_err(unknown);
        return keys.iter().map(holder).collect();
    };
    let holder = |result: KeyResult| Ok(result.map_err(unanswered)?.leases.pop());
    results?.into_iter().map(holder).collect()
}

/// All leases of the key, in the order of their tokens.
pub(super) async fn all_holders_of(
    locks: &LockManager,
    key: Key,
    wait: WaitForAnswer,
) -> Result<Vec<Holder>, AcquireError> {
    let Some(results) = on_any_node(locks, KeyOp::Holders, &[(key, Token::NONE)], wait).await
    else {
        return locks.holders(key).map_err(unknown);
    };
    let result = results?.pop().ok_or(AcquireError::Unanswered)?;
    Ok(result.map_err(unanswered)?.leases)
}

/// Whether each lease is in force, and was not transferred. If it `releases` them, that says
/// whether it was so until now.
pub(super) async fn are_owned(
    locks: &LockManager,
    leases: &[(Key, Token)],
    releases: bool,
    wait: WaitForAnswer,
) -> Result<Vec<bool>, AcquireError> {
    let op = if releases {
        KeyOp::ReleaseOwn
    } else {
        KeyOp::ValidateOwn
    };
    let Some(results) = on_any_node(locks, op.clone(), leases, wait).await else {
        let engine = locks.engine();
        let names = leases.iter().map(|&(key, token)| engine.name(key, token));
        let is_owned = |name| match op {
            KeyOp::ReleaseOwn => engine.leases().release_if_owned(&name, false),
            _ => engine.leases().owned_until(&name).is_some(),
        };
        return Ok(names.map(is_owned).collect());
    };
    let is_owned = |result: KeyResult| match result {
        Ok(_) => Ok(true),
        Err(KeyFailure::Over) => Ok(false),
        Err(failure) => Err(unanswered(failure)),
    };
    results?.into_iter().map(is_owned).collect()
}

/// Renews a lease without a guard. It is no error if that is over.
pub(super) async fn prolong(
    locks: &LockManager,
    key: Key,
    token: FencingToken,
    ttl: Duration,
    wait: WaitForAnswer,
) -> Result<(), AcquireError> {
    let renewed = match wait {
        WaitForAnswer::Yield => locks.renew_async(key, token, ttl).await,
        _ => locks.renew(key, token, ttl),
    };
    match renewed {
        Ok(_) | Err(RenewError::Expired { .. }) => Ok(()),
        Err(RenewError::NotServed { state, epoch }) => Err(NotServed { state, epoch }.into()),
        Err(RenewError::AuthorityLost) => Err(AcquireError::AuthorityLost),
        Err(RenewError::Closed) => Err(AcquireError::Closed),
        Err(_) => Err(AcquireError::Unanswered),
    }
}

/// Tries to acquire a lease without a guard, and returns its token.
pub(super) async fn try_to_keep(
    acquire: Acquire<'_>,
    wait: WaitForAnswer,
) -> Result<FencingToken, AcquireError> {
    Ok(try_with(acquire, wait).await?.detach())
}

pub(super) async fn try_with(
    acquire: Acquire<'_>,
    wait: WaitForAnswer,
) -> Result<Lease<'_>, AcquireError> {
    match wait {
        WaitForAnswer::Yield => acquire.try_async_slow().await,
        _ => acquire.try_now_slow(),
    }
}
