//! The calls of a guard on a node or under a term, where the table does not have the last word
//! (`engine/lease/holder.rs`).

use std::time::Duration;

use super::{Lease, bad_ttl, release_error, renew_error};
use crate::engine::{Engine, Failure, Member, Op, Unreleased};
use crate::error::{ReleaseError, RenewError};
use crate::manager::away;
use crate::queue::LockName;
use crate::table::Handle;
use crate::types::{FencingToken, Key, Timestamp};

impl Lease<'_> {
    fn lock_name(&self) -> LockName {
        (self.key, self.token)
    }

    #[inline(always)]
    pub(super) fn member(&self) -> Member {
        Member::Guard(self.entry())
    }

    /// Asks the node that has the lease now. Returns the tick until which it is safe there.
    pub(super) fn ask(&self, op: Op, member: Member) -> Result<u64, RenewError> {
        let engine = self.engine.get();
        match away::ask(engine, &[self.lock_name()], op, member).result() {
            Ok(until) => Ok(until),
            Err((_, Failure::Unanswered)) => Err(engine.shards().departure(self.key).into()),
            Err(_) => Err(RenewError::Expired {
                token: self.token(),
            }),
        }
    }

    /// The tick until which the lease is safe, if it is in force. `here` finds its deadline on this node.
    #[cold]
    pub(super) fn safe_until(&self, member: Member, here: impl Fn() -> Option<u64>) -> Option<u64> {
        let engine = self.engine.get();
        match engine.shards().for_holder(self.key, here) {
            Some(deadline) => engine.authority().confirm(self.lock_name(), deadline?),
            None => self.ask(Op::Check, member).ok(),
        }
    }

    #[cold]
    pub(super) fn safe_deadline(&self) -> u64 {
        let (engine, time) = (self.engine.get(), &self.engine.get().time);
        // The deadline of a lease that has ended early promises nothing.
        let over = || self.known_deadline().min(time.tick_of(time.now()));
        let here = || {
            let term = engine.authority().term_end(self.key, self.token);
            self.current_deadline().unwrap_or_else(over).min(term)
        };
        // The term of this node says nothing about the next one.
        let elsewhere = || {
            self.ask(Op::Check, self.member())
                .unwrap_or_else(|_| over())
        };
        engine
            .shards()
            .for_holder(self.key, here)
            .unwrap_or_else(elsewhere)
    }

    /// Renews the lease on this node. `None` if it is exported: then only its copy is prolonged, for the case of a thaw.
    pub(crate) fn renew_here(&self, ttl: Duration) -> Option<Result<u64, RenewError>> {
        let engine = self.engine.get();
        engine.shards().for_holder(self.key, || {
            let (name, now) = (self.name(), engine.time.now());
            let wanted = engine
                .time
                .renewal(now, ttl)
                .map_err(|bad| bad_ttl(ttl, bad))?;
            let deadline = engine.authority().deadline(self.key, now, ttl);
            let deadline = deadline.map_err(|bad| bad_ttl(ttl, bad))?;
            let is_quiet = !engine.observers.is_on();
            let renewed = match is_quiet.then(|| engine.renew_fast(self.handle(), &name, &wanted)) {
                Some(Some(renewed)) => Ok(renewed),
                _ => engine.leases().renew_by_key(&name, deadline, now),
            };
            let deadline = self.note(renewed.map_err(|it| renew_error(it, self.token()))?);
            let until = engine.authority().confirm(self.lock_name(), deadline);
            until.ok_or(RenewError::AuthorityLost)
        })
    }

    /// Renews an exported lease on its next node, and does not wait for the verdict.
    pub(crate) fn renew_elsewhere(&self, ttl: Duration) {
        let forward = self.engine.get().forward();
        forward.ask([self.lock_name()], Op::Renew(ttl), self.member());
    }

    /// Also for a TTL that is out of range.
    #[cold]
    #[inline(never)]
    pub(super) fn renew_confined(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        let time = &self.engine.get().time;
        let until = self.renew_here(ttl).unwrap_or_else(|| {
            time.renewal(time.now(), ttl)
                .map_err(|bad| bad_ttl(ttl, bad))?;
            if self
                .engine
                .get()
                .sessions()
                .has_moved(self.owner.0, self.lock_name())
            {
                return Err(RenewError::InSession {
                    token: self.token(),
                });
            }
            self.ask(Op::Renew(ttl), self.member())
        });
        Ok(time.start_of(until?))
    }
}

/// The release of a guard whose bucket has changed since its grant, or whose term needs a look.
#[cold]
#[inline(never)]
pub(super) fn release_slow(
    engine: &Engine,
    handle: Handle,
    deadline: u64,
    key: Key,
    token: u64,
) -> Result<(), ReleaseError> {
    match engine.release_guarded(handle, deadline, key, token) {
        Ok(()) => Ok(()),
        Err(why) => unreleased(engine, (key, token), why, Member::Guard(handle.entry())),
    }
}

/// What a holder is told after a release that has not found its lease in force here.
#[cold]
#[inline(never)]
pub(super) fn unreleased(
    engine: &Engine,
    (key, token): LockName,
    unreleased: Unreleased,
    member: Member,
) -> Result<(), ReleaseError> {
    let granted = FencingToken::granted(token);
    match unreleased {
        Unreleased::Ended(ended) => Err(release_error(ended, granted)),
        Unreleased::Lapsed => Err(ReleaseError::AuthorityLost),
        Unreleased::Exported => {
            let op = Op::Release { unclean: false };
            match away::ask(engine, &[(key, token)], op, member).result() {
                Ok(_) => Ok(()),
                Err((_, Failure::Unanswered)) => Err(engine.shards().departure(key).into()),
                Err(_) => Err(ReleaseError::Expired { token: granted }),
            }
        }
    }
}
