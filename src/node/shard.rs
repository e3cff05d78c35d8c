//! The handle of a shard.

use std::ops::Range;
use std::time::Duration;

use super::{Node, Routing, Served, ShardInfo, ShardStats, Span};
use crate::error::{AcquireError, LiftError, ReleaseError, RenewError, RevokeError, ValidateError};
use crate::manager::{Acquire, AcquireAll, Durable, Lease, Lost, Session};
use crate::routing::SlotGate;
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::sync::hint::unlikely;
use crate::transaction::{Space, Transaction};
use crate::types::{FencingToken, HashSeed, Key, MAX_SLOTS, OwnerId, Timestamp, ToKey};

/// The calls of a lock manager for the keys of one span, made by [`Node::shard`].
///
/// Each call fails with `NotServed` if the key's shard is not open on the node. For a key outside
/// of the span, the state in that error is [`Unrouted`](super::ShardState::Unrouted). Guards borrow
/// the node, not the handle.
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Node, Routing};
/// use tenure::{AcquireError, ShardState};
///
/// let ttl = Duration::from_secs(30);
/// let node = Node::new("queues", Routing::Caller { slots: 4096 })?;
/// node.open(7, 1)?;
/// let lease = node.shard(7).try_acquire("head", 1, ttl)?;
/// assert_eq!(node.shard(7).stats().leases, 1);
/// let elsewhere = node.shard(8).try_acquire("head", 1, ttl);
/// assert!(matches!(elsewhere, Err(AcquireError::NotServed { state: ShardState::Closed, .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Shard<'n> {
    node: &'n Node,
    span: Span,
}

/// A name that was given to a shard's handle.
struct InShard<'s, K> {
    shard: &'s Shard<'s>,
    named: K,
}

impl<K: ToKey> ToKey for InShard<'_, K> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn to_key(&self, seed: &HashSeed) -> Key {
        let node = self.shard.node;
        let key = self.named.to_key(seed);
        // The lock of a space finds its shards by itself.
        if self.named.is_key_identity() && node.locks.engine().spaces().of(key).is_some() {
            return key;
        }
        let is_inside = match (node.routing, self.shard.span.as_slots()) {
            (Routing::Caller { .. }, _) if !key.is_in_slot(&self.named) => {
                return self
                    .shard
                    .slot()
                    .map_or(Key::UNROUTED, |slot| key.in_slot(slot, seed));
            }
            (Routing::Ranges, None) => self.shard.has_key(key, self.named.key_bytes()),
            (routing, slots) => slots.is_some_and(|slots| slots.contains(&routing.slot(key))),
        };
        if is_inside { key } else { Key::UNROUTED }
    }

    fn name(&self) -> Option<Arc<str>> {
        self.named.name()
    }

    #[inline]
    fn key_bytes(&self) -> Option<&[u8]> {
        self.named.key_bytes()
    }

    #[inline]
    fn is_own_name(&self) -> bool {
        self.named.is_own_name()
    }

    #[inline]
    fn is_key_identity(&self) -> bool {
        self.named.is_key_identity()
    }
}

#[inline(never)]
fn key_in(node: &Node, span: Span, named: &impl ToKey) -> Key {
    node.shard(span).key(named)
}

impl<'n> Shard<'n> {
    #[inline]
    pub(super) fn new(node: &'n Node, span: Span) -> Self {
        Self { node, span }
    }

    #[inline]
    fn inside<K: ToKey>(&self, named: K) -> InShard<'_, K> {
        InShard { shard: self, named }
    }

    /// The slot that names are put in, if the caller routes them and the span is one slot.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn slot(&self) -> Option<u32> {
        let slots = self.span.as_slots()?;
        let is_one = slots.start < MAX_SLOTS && slots.end == slots.start + 1;
        (is_one && matches!(self.node.routing, Routing::Caller { .. })).then_some(slots.start)
    }

    #[inline(never)]
    fn has_key(&self, key: Key, bytes: Option<&[u8]>) -> bool {
        self.node
            .handler()
            .routes
            .at(key, bytes, |position| self.span.has(position))
            == Some(true)
    }
}

/// # Taking locks
impl<'n> Shard<'n> {
    /// Waits for a lease, in any mode and with any option, like
    /// [`LockManager::acquire`](crate::LockManager::acquire).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Acquire<'n> {
        let (raw, _) = self.route(&key);
        self.node.acquire_key(raw, key, owner.into(), ttl)
    }

    /// Returns the key of a name in this shard, and its gate. For the calls that are inlined.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn route(&self, key: &impl ToKey) -> (Key, SlotGate<'n>) {
        let node = self.node;
        let slots = self.span.as_slots();
        let routes = node.handler().routes.routes;
        if let Some(Range { start, end }) = slots
            && let Some(gate) = routes.caller_gate(start)
            && end == start.wrapping_add(1)
            && !key.is_key_identity()
        {
            (node.key(key).in_slot(start, &node.engine().seed), gate)
        } else {
            unlikely();
            // A copy of the span: the original stays in registers.
            let span = slots.map_or_else(|| self.span.clone(), Span::slots);
            let raw = key_in(node, span, key);
            (raw, routes.fast_gate(raw))
        }
    }

    /// Acquires a lease if the key is free, like [`Node::try_acquire`].
    ///
    /// # Errors
    ///
    /// Those of that method.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'n>, AcquireError> {
        let (raw, gate) = self.route(&key);
        self.node
            .acquire_through(Some(gate), raw, key, owner.into(), ttl)
    }

    /// Waits for several keys of the span, like
    /// [`LockManager::acquire_all`](crate::LockManager::acquire_all).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn acquire_all<K: ToKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> AcquireAll<'n> {
        let keys = keys.into_iter().map(|key| self.inside(key));
        self.node.acquire_all(keys, owner, ttl)
    }

    /// Opens a session, like [`LockManager::session`](crate::LockManager::session). It may hold
    /// keys of all shards of the node. Under [`Routing::Caller`], its names are those of this slot.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn session(
        &self,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Session<'n>, AcquireError> {
        Ok(self.node.session(owner, ttl)?.in_slot(self.slot()))
    }

    /// Begins a transaction, like [`LockManager::transaction`](crate::LockManager::transaction). It
    /// may lock keys of all shards of the node. Under [`Routing::Caller`], its names are those of
    /// this slot.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn transaction(&self, owner: impl Into<OwnerId>, ttl: Duration) -> Transaction<'n> {
        self.node.transaction(owner, ttl).in_slot(self.slot())
    }

    /// Returns the space of that name, like [`LockManager::space`](crate::LockManager::space).
    ///
    /// Under [`Routing::Caller`] it is a space of this slot. Under [`Routing::Ranges`] it is the
    /// node's: each position is in the shard of its bytes.
    #[must_use]
    pub fn space(&self, name: impl ToKey) -> Space {
        match self.node.routing {
            Routing::Ranges => self.node.space(name),
            _ => self.node.space(self.key(name)),
        }
    }
}

/// # Calls by key and token
impl Shard<'_> {
    /// Renews a lease by its token, like [`LockManager::renew`](crate::LockManager::renew).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn renew(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let (raw, gate) = self.route(&key);
        (self.node).renew_through(Some(gate), raw, key, token, ttl)
    }

    /// Releases a lease by its token, like [`LockManager::release`](crate::LockManager::release).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    #[inline]
    pub fn release(&self, key: impl ToKey, token: FencingToken) -> Result<(), ReleaseError> {
        self.node.release(self.inside(key), token)
    }

    /// Returns the live lease with that token, like
    /// [`LockManager::validate`](crate::LockManager::validate).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn validate(&self, key: impl ToKey, token: FencingToken) -> Result<Holder, ValidateError> {
        self.node.validate(self.inside(key), token)
    }

    /// Waits until a lease is durable, like [`Node::durable`].
    pub fn durable(&self, key: impl ToKey, token: FencingToken) -> Durable {
        self.node.durable(self.inside(key), token)
    }
}

/// # Who holds a key
impl Shard<'_> {
    /// Returns the live lease of the key, like
    /// [`LockManager::holder`](crate::LockManager::holder).
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn holder(&self, key: impl ToKey) -> Result<Option<Holder>, ValidateError> {
        self.node.holder(self.inside(key))
    }

    /// Returns all live leases of the key, like
    /// [`LockManager::holders`](crate::LockManager::holders).
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn holders(&self, key: impl ToKey) -> Result<Vec<Holder>, ValidateError> {
        self.node.holders(self.inside(key))
    }

    /// Returns a future that resolves when that lease is over here, like
    /// [`LockManager::lost`](crate::LockManager::lost).
    pub fn lost(&self, key: impl ToKey, token: FencingToken) -> Lost {
        self.node.lost(self.inside(key), token)
    }
}

/// # Changing and ending leases
impl<'n> Shard<'n> {
    /// Revokes the leases of the key, like [`LockManager::revoke`](crate::LockManager::revoke).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn revoke(&self, key: impl ToKey) -> Result<Holder, RevokeError> {
        self.node.revoke(self.inside(key))
    }

    /// Acquires a lease in place of those of the key, like
    /// [`LockManager::replace`](crate::LockManager::replace).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn replace(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'n>, AcquireError> {
        self.node.replace(self.inside(key), owner, ttl)
    }

    /// Ends a lock-delay or minimum hold early, like
    /// [`LockManager::lift_delay`](crate::LockManager::lift_delay).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn lift_delay(&self, key: impl ToKey) -> Result<Duration, LiftError> {
        self.node.lift_delay(self.inside(key))
    }

    /// Gives a lease another deadline, like [`LockManager::set_ttl`](crate::LockManager::set_ttl).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn set_ttl(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        self.node.set_ttl(self.inside(key), token, ttl)
    }

    /// Gives a lease to another owner, like
    /// [`LockManager::transfer`](crate::LockManager::transfer).
    ///
    /// # Errors
    ///
    /// Those of that method, and `NotServed`.
    pub fn transfer(
        &self,
        key: impl ToKey,
        token: FencingToken,
        owner: impl Into<OwnerId>,
    ) -> Result<(), RenewError> {
        self.node.transfer(self.inside(key), token, owner)
    }
}

/// # The shard
impl Shard<'_> {
    /// Waits until the node serves `key`, like [`Node::served`].
    pub fn served(&self, key: impl ToKey) -> Served {
        self.node.served(self.inside(key))
    }

    /// Returns the span of the handle.
    #[must_use]
    pub fn span(&self) -> &Span {
        &self.span
    }

    /// Returns the shard in which the span begins, if it is or was on this node.
    #[must_use]
    pub fn info(&self) -> Option<ShardInfo> {
        self.node.routing.check(&self.span).ok()?;
        self.node.info_at(self.span.start())
    }

    /// Counts the leases and the waiters in the span.
    ///
    /// Reads the node's whole table, unless it has an [index](super::NodeBuilder::index_shards).
    /// [`Node::shard_stats`] does that once for all shards.
    #[must_use]
    pub fn stats(&self) -> ShardStats {
        if self.node.routing.check(&self.span).is_err() {
            return ShardStats::default();
        }
        let counts = self.node.handler().counts(std::slice::from_ref(&self.span));
        counts
            .first()
            .map_or_else(ShardStats::default, |&counts| counts.into())
    }

    /// Returns the key as the node stores it.
    ///
    /// Under [`Routing::Caller`] it includes the slot. Pass it to the node, or to a transaction, a
    /// session or an `acquire_all` that spans several shards. Under [`Routing::Ranges`], pass the
    /// name itself instead.
    #[must_use]
    pub fn key(&self, key: impl ToKey) -> Key {
        self.node.key(self.inside(key))
    }
}
