//! The calls for leases that a node has in place of those of its manager.

use std::time::Duration;

use super::{Node, Shard};
use crate::error::{AcquireError, RenewError};
use crate::manager::Lease;
use crate::queue::PlainRequest;
use crate::routing::{NotServed, SlotGate, Span};
use crate::snapshot::Holder;
use crate::table::GateChecks;
use crate::types::{FencingToken, Key, OwnerId, Timestamp, ToKey, Token};

/// # Leases
///
/// All other calls for locks are those of the [`LockManager`](crate::LockManager) to which a node
/// dereferences.
impl Node {
    /// Acquires a lease like [`LockManager::try_acquire`](crate::LockManager::try_acquire), in the
    /// shard of `key`.
    ///
    /// # Errors
    ///
    /// Those of that method, [`NotServed`](AcquireError::NotServed),
    /// [`ShardFull`](AcquireError::ShardFull) and [`EpochExhausted`](AcquireError::EpochExhausted).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        let raw = self.key(&key);
        self.acquire_through(None, raw, key, owner.into(), ttl)
    }

    /// The caller may know the key's gate.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn acquire_through(
        &self,
        gate: Option<SlotGate<'_>>,
        key: Key,
        named: impl ToKey,
        owner: OwnerId,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        if self.locks.engine().shards().may_pin(&named) {
            let plain = PlainRequest {
                key,
                owner,
                ttl,
                at_least: Token::NONE,
            };
            let located = self.locks.acquire_named(&plain, &{ named })?;
            return Ok(Lease::new(self.locks.engine(), key, owner, &located));
        }
        let checks = match gate {
            Some(gate) => GateChecks::Gate(gate),
            None => GateChecks::Routed(self.handler().routes.routes),
        };
        self.locks.acquire_now(key, named, owner, ttl, checks)
    }

    /// Renews a lease by its token, like [`LockManager::renew`](crate::LockManager::renew), in the
    /// shard of `key`.
    ///
    /// # Errors
    ///
    /// Those of that method, and [`NotServed`](RenewError::NotServed).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn renew(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        self.renew_through(None, self.key(&key), key, token, ttl)
    }

    /// Returns the live lease of a `key` that this node serves. Unlike
    /// [`holder`](crate::LockManager::holder), it asks no other node, and never blocks.
    ///
    /// # Errors
    ///
    /// [`NotServed`] if this node can't know the answer:
    ///
    /// - The key's shard is not open.
    /// - It is [`Open`](crate::ShardState::Open), but its term has lapsed. Another node may have
    ///   granted the key.
    /// - Under [`Routing::Ranges`](crate::node::Routing::Ranges), the [key of a
    ///   range](crate::Space::key) does not tell its shard. If the node has no such lock and does
    ///   not serve all keys, the state is [`Unrouted`](crate::ShardState::Unrouted). Try to lock
    ///   the range instead.
    pub fn local_holder(&self, key: impl ToKey) -> Result<Option<Holder>, NotServed> {
        self.locks
            .read_known(&key, || self.locks.longest_holder(self.key(&key)))
    }

    /// Like [`local_holder`](Self::local_holder), but returns all live leases of `key`, in the
    /// order of their tokens.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn local_holders(&self, key: impl ToKey) -> Result<Vec<Holder>, NotServed> {
        self.locks
            .read_known(&key, || self.locks.all_holders(self.key(&key)))
    }

    /// Returns a handle for the keys of that span. Under
    /// [`Routing::Caller`](crate::node::Routing::Caller), pass the slot.
    ///
    /// Costs nothing, and looks nothing up: each call on the handle finds out whether its key is
    /// served. So a handle stays good while shards open, split and merge.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn shard(&self, span: impl Into<Span>) -> Shard<'_> {
        Shard::new(self, span.into())
    }
}
