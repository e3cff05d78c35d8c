//! The calls by key and token on a node or under a term.
//!
//! Such a call counts only while the shard of its key is open, and promises nothing beyond the
//! term. A coordinating node also takes it to the node that has the lease.

use std::time::Duration;

use super::LockManager;
use super::by_key::{Asked, Named, ask};
use super::lease::{self, bad_ttl};
use super::remote::{WaitForAnswer, blocking};
use crate::engine::Engine;
use crate::engine::seam::coordination::KeyOp;
use crate::engine::ticks::{BadTtl, TimedRenewal};
use crate::error::{ReleaseError, RenewError, ValidateError};
use crate::routing::{NotServed, SlotGate};
use crate::snapshot::Holder;
use crate::table::GrantId;
use crate::types::{FencingToken, Key, Tick, Timestamp, ToKey};

/// Fails unless the key's shard is open on this node, and has its term.
fn check_known(engine: &Engine, key: Key) -> Result<(), NotServed> {
    match engine.spaces().of(key) {
        Some(space) => engine.spaces().check_known(&space, key),
        None => engine.terms().check_known(key),
    }
}

/// Fails while another manager may have the authority.
fn check_authority(engine: &Engine) -> Result<(), ValidateError> {
    let has_authority = engine.time.has_authority(engine.time.now());
    has_authority
        .then_some(())
        .ok_or(ValidateError::AuthorityLost)
}

/// The longest lease of a key for which an acquisition waits on this manager.
pub(super) fn obstacle(engine: &Engine, key: Key) -> Result<Option<Holder>, ValidateError> {
    let now = engine.time.now();
    let seen = engine.leases().live(key, now);
    check_known(engine, key)?;
    check_authority(engine)?;
    Ok(seen.map(|seen| Holder::within_term(engine, &seen, now)))
}

impl LockManager {
    /// Renews a lease on a node or under a term. Also for a TTL that is out of range.
    #[inline(never)]
    pub(super) fn renew_distributed(
        &self,
        key: Key,
        named: &impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        self.renew_through(None, key, named, token, ttl)
    }

    /// The same, inlined for the calls of a node. The caller may know the key's gate.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_through(
        &self,
        gate: Option<SlotGate<'_>>,
        key: Key,
        named: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let name = engine.name(key, token.to_token());
        match engine.renew_on_node_fast(&name, gate, named.key_bytes(), ttl) {
            Some(until) => Ok(engine.time.start_of(until)),
            // A copy: the original stays in registers.
            None => self.renew_distributed_slow(key, &{ named }, token, ttl),
        }
    }

    #[cold]
    #[inline(never)]
    fn renew_distributed_slow(
        &self,
        key: Key,
        named: &impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let shards = self.engine.shards();
        let name = engine.name(key, token.to_token());
        let now = engine.time.now();
        let wanted = engine
            .time
            .renewal(now, ttl)
            .map_err(|bad| bad_ttl(ttl, bad))?;
        if let Some(renewed) = self.renew_elsewhere(&name, named.key_bytes(), ttl) {
            return renewed;
        }
        let lock = (name.key, name.token);
        let space = self.in_space(name.key, token);
        let deadline = self
            .deadline_within_term(&name, now, ttl)
            .map_err(|bad| self.ttl_error(key, named, ttl, bad))?;
        let deadline = match space {
            Some(space) => space.renew(deadline)?,
            // A frozen lease is prolonged, too, although the call fails. So heartbeats keep it
            // alive until a thaw.
            None => shards
                .while_open(name.key, named, || {
                    self.renew_and_note(&name, &wanted, deadline, now)
                })
                .map_err(|error| self.unless_deposed(named, &name, error))?,
        };
        let until = engine.authority().confirm(lock, deadline);
        Ok(engine
            .time
            .start_of(until.ok_or(RenewError::AuthorityLost)?))
    }

    /// The deadline that a renewal at `now` asks for. Fails if the term of the lease has lapsed.
    #[inline(never)]
    fn deadline_within_term(
        &self,
        name: &GrantId,
        now: Timestamp,
        ttl: Duration,
    ) -> Result<Tick, BadTtl> {
        let engine = &*self.engine;
        let term = engine.authority().term_end(name.key, name.token);
        let deadline = engine.terms().deadline_within(term, now, ttl);
        if deadline == Err(BadTtl::NoAuthority)
            && engine.shards().is_node()
            && let Ok(beyond_term) = engine.time.deadline_of(now, ttl)
        {
            // The term may be renewed. Until then the renewals keep the lease, as those of a guard
            // do.
            let _ = self.renew_slow(name, beyond_term, now);
        }
        deadline
    }

    /// Renews a lease by its key, and notes that for the journal of its shard.
    #[inline(never)]
    fn renew_and_note(
        &self,
        name: &GrantId,
        wanted: &TimedRenewal<'_>,
        deadline: Tick,
        now: Timestamp,
    ) -> Result<Tick, RenewError> {
        if let Some(renewed) = self.engine.renew_by_key_fast(name, wanted) {
            self.engine.note_renewal(name.key);
            return Ok(renewed);
        }
        let (renewed, _) = lease::renew_by_key(&self.engine, name, deadline, now)?;
        Ok(renewed)
    }

    /// The error for a TTL that was refused. `NotServed` takes precedence over a lapsed term.
    pub(super) fn ttl_error(
        &self,
        key: Key,
        named: &impl ToKey,
        ttl: Duration,
        bad: BadTtl,
    ) -> RenewError {
        let shards = self.engine.shards();
        let _pin = shards.pin(key, named);
        match shards.refusal(key) {
            Some(refusal) if bad == BadTtl::NoAuthority && key.space_of_lock().is_none() => {
                refusal.into()
            }
            _ => bad_ttl(ttl, bad),
        }
    }

    /// The error for a lease that was not found, unless a later leader has granted it.
    #[cold]
    pub(super) fn unless_deposed<E: From<NotServed>>(
        &self,
        named: &impl ToKey,
        name: &GrantId,
        error: E,
    ) -> E {
        let leader = self
            .engine
            .shards()
            .check_leader(named, name.key, name.token);
        leader.err().map_or(error, E::from)
    }

    #[inline(never)]
    pub(super) fn release_distributed(
        &self,
        name: &GrantId,
        named: &impl ToKey,
    ) -> Result<(), ReleaseError> {
        if self.engine.coordinator().is_some()
            && let Some(released) = self.release_elsewhere(name, named.key_bytes())
        {
            return released;
        }
        self.release_in_shard(name, named)
    }

    /// Like [`release`](Self::release), but it never waits, so it suits a drop.
    pub(crate) fn release_in_background(&self, key: Key, token: FencingToken) {
        if self
            .ask(KeyOp::Release, &key, Some(token), WaitForAnswer::Skip)
            .is_none()
        {
            // An error says that the lease is over.
            let _ = self.release(key, token);
        }
    }

    /// Returns what `read` has found while the key's shard was open throughout.
    pub(crate) fn read_known<T>(
        &self,
        named: &impl ToKey,
        read: impl Fn() -> T,
    ) -> Result<T, NotServed> {
        let shards = self.engine.shards();
        let key = self.key(named);
        let _pin = shards.pin(key, named);
        loop {
            let before = shards.generation();
            check_known(&self.engine, key)?;
            let found = read();
            check_known(&self.engine, key)?;
            if shards.generation() == before {
                return Ok(found);
            }
        }
    }

    /// Like [`read_known`](Self::read_known), and also fails without the authority.
    pub(super) fn query<T>(
        &self,
        named: &impl ToKey,
        read: impl Fn() -> T,
    ) -> Result<T, ValidateError> {
        let found = self.read_known(named, read)?;
        check_authority(&self.engine).map(|()| found)
    }

    #[inline(never)]
    fn release_in_shard(&self, name: &GrantId, named: &impl ToKey) -> Result<(), ReleaseError> {
        let confirmed = self
            .engine
            .authority()
            .confirm((name.key, name.token), Tick::ZERO);
        if self.engine.spaces().of(name.key).is_some() {
            self.release_by_name(name)?;
        } else {
            self.in_shard(name.key, named, || {
                if self.engine.leases().release_counted(name) {
                    return Ok(());
                }
                self.release_by_name(name)
            })
            .map_err(|error| self.unless_deposed(named, name, error))?;
        }
        confirmed.map(drop).ok_or(ReleaseError::AuthorityLost)
    }

    /// Runs an operation on the leases of a key. On a node, it fails if the key's shard is not
    /// open.
    pub(super) fn in_shard<T, E: From<NotServed>>(
        &self,
        key: Key,
        named: &impl ToKey,
        operation: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let _pin = self.engine.shards().pin_or_refuse(key, named)?;
        self.engine.shards().in_shard(key, operation)
    }

    /// A live lease as it may be reported: capped at the end of its term. That end may have passed.
    #[inline]
    pub(super) fn capped(&self, holder: Holder) -> Holder {
        let time = &self.engine.time;
        if !time.is_distributed() {
            return holder;
        }
        let term_end = self
            .engine
            .authority()
            .term_end(holder.key, holder.token.to_token());
        let deadline = time.start_of(time.tick_of(holder.deadline).min(term_end));
        let cut_off = holder.deadline.saturating_duration_since(deadline);
        Holder {
            deadline,
            remaining: holder.remaining.saturating_sub(cut_off),
            ..holder
        }
    }
}

/// Each returns `None` if this node answers by itself (`by_key.rs`).
impl LockManager {
    #[inline]
    fn ask_for(&self, op: KeyOp, name: &GrantId, bytes: Option<&[u8]>) -> Option<Asked<'_>> {
        self.engine.coordinator()?;
        let named = Named {
            key: name.key,
            bytes,
        };
        let token = FencingToken::granted(name.token);
        ask(&self.engine, op, (named, Some(token)), WaitForAnswer::Block)
    }

    #[inline(never)]
    fn renew_elsewhere(
        &self,
        name: &GrantId,
        bytes: Option<&[u8]>,
        ttl: Duration,
    ) -> Option<Result<Timestamp, RenewError>> {
        Some(blocking(
            self.ask_for(KeyOp::Renew(ttl), name, bytes)?.deadline(),
        ))
    }

    #[cold]
    #[inline(never)]
    fn release_elsewhere(
        &self,
        name: &GrantId,
        bytes: Option<&[u8]>,
    ) -> Option<Result<(), ReleaseError>> {
        Some(blocking(
            self.ask_for(KeyOp::Release, name, bytes)?.released(),
        ))
    }

    #[inline(never)]
    pub(super) fn validate_elsewhere(
        &self,
        name: &GrantId,
        bytes: Option<&[u8]>,
    ) -> Option<Result<Holder, ValidateError>> {
        Some(blocking(
            self.ask_for(KeyOp::Validate, name, bytes)?.validated(),
        ))
    }
}
