//! A coordinator's calls that go to a lease itself: those of a guard that names its hold, and
//! those by key or token. The engine carries them out, as it does without a node.
//!
//! Each runs under the lock of the shard's book, so an export has all of it or nothing. One that
//! must not take effect twice leaves a fact or a receipt in the record of its id.
//! A cut writes that with the row of the key.
//!
//! | call | a retry, or a late copy |
//! |---|---|
//! | the request for the lease | gets the same grant, unless its guard has made a change since |
//! | check, renewal, adoption, `detach` | does no harm |
//! | upgrade | finds the lease in its mode, unless a later downgrade refuses it |
//! | downgrade, a guard's release | finds its fact |
//! | by token: release, `set_ttl`, `transfer`; `revoke`, `lift_delay` | gets its receipt |
//! | `set_value`, `keep_permits`, `set_limit`, `clear_limit` | gets its receipt |

use std::time::Duration;

use super::book::{BookState, ShardBook};
use super::call::{Addressee, HolderCall};
use super::verdicts::ShardPiece;
use crate::engine::ticks::nanos;
use crate::engine::{Engine, SeenLease};
use crate::error::{AcquireError, LimitError};
use crate::node::ended_transactions::{TransactionEnd, TransactionEnding};
use crate::node::stored_record::{CallReceipt, Facts};
use crate::node::wire::Digest;
use crate::node::wire::leases::{LeaseOp, LeaseRefusal, RELEASE_MEMORY};
use crate::queue::{AcquireRequest, EnterResult, PlainRequest, WaitPolicy};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::table::{BY_TOKEN, FIRST_HOLD, GrantId, Handle, RenewalFailure};
use crate::types::{Attributes, HolderId, Key, Mode, Nanos, OwnerId, Tick, Token};

/// Why a call has no result.
#[derive(Debug)]
pub(in crate::node) enum LeaseCallFailure {
    Over,
    /// The shard does not serve now.
    Later,
    Refused(LeaseRefusal),
    Denied(AcquireError),
}

impl From<RenewalFailure> for LeaseCallFailure {
    fn from(failure: RenewalFailure) -> Self {
        match failure {
            RenewalFailure::Ended(_) => Self::Over,
            RenewalFailure::InSession => Self::Refused(LeaseRefusal::InSession),
            RenewalFailure::NoMemory => Self::Refused(LeaseRefusal::NoMemory),
        }
    }
}

/// A lease as a call has found it.
#[derive(Clone, Debug)]
pub(in crate::node) struct Sighting {
    pub(in crate::node) token: Token,
    pub(in crate::node) owner: OwnerId,
    pub(in crate::node) mode: Mode,
    pub(in crate::node) deadline: Tick,
    /// That of the hold that the call has named. It is not after the lease's.
    pub(in crate::node) own_deadline: Tick,
    pub(in crate::node) attributes: Attributes,
}

impl From<&SeenLease> for Sighting {
    fn from(seen: &SeenLease) -> Self {
        Self {
            token: seen.contents.token,
            owner: seen.contents.owner,
            mode: seen.mode,
            deadline: seen.contents.deadline,
            own_deadline: seen.contents.deadline,
            attributes: seen.attributes.clone(),
        }
    }
}

/// The result of a call that changes a lease.
#[derive(Debug)]
pub(in crate::node) enum LeaseChange {
    Made,
    Lease(Sighting),
    /// A lock-delay that had so long to go.
    Lifted(Nanos),
}

/// Finds a lease that is in force. The guard of its first hold has lost one that was transferred.
pub(in crate::node) fn sight(
    engine: &Engine,
    name: &GrantId,
) -> Result<Sighting, LeaseCallFailure> {
    let leases = engine.leases();
    let own = match name.hold {
        BY_TOKEN => Tick::ENDLESS,
        FIRST_HOLD => leases.owned_until(name).ok_or(LeaseCallFailure::Over)?,
        _ => engine
            .queues()
            .hold_deadline(name)
            .ok_or(LeaseCallFailure::Over)?,
    };
    let seen = leases.validate(name, engine.time.now());
    let mut lease = Sighting::from(&seen.map_err(|_| LeaseCallFailure::Over)?);
    lease.own_deadline = lease.deadline.min(own);
    Ok(lease)
}

/// Fails for a lease that only its set may renew.
fn check_unbound(
    engine: &Engine,
    book: &ShardBook,
    key: Key,
    lease: &Sighting,
) -> Result<(), LeaseCallFailure> {
    if book.is_in_set(engine, lease.owner, (key, lease.token)) {
        return Err(LeaseCallFailure::Refused(LeaseRefusal::InSession));
    }
    Ok(())
}

/// The nodes may differ in their limits on TTLs, so this ignores them.
fn deadline_after(engine: &Engine, ttl: Nanos) -> Tick {
    let time = &engine.time;
    time.resumed(time.now(), ttl).unwrap_or(time.last_tick())
}

fn renew(
    engine: &Engine,
    book: &ShardBook,
    name: &GrantId,
    ttl: Duration,
) -> Result<(), LeaseCallFailure> {
    let lease = sight(engine, name)?;
    if name.hold == BY_TOKEN {
        check_unbound(engine, book, name.key, &lease)?;
    }
    let deadline = deadline_after(engine, nanos(ttl));
    match engine
        .leases()
        .renew_by_key(name, deadline, engine.time.now())
    {
        // The heartbeat of its session has prolonged it.
        Err(RenewalFailure::InSession) if name.hold != BY_TOKEN => Ok(()),
        renewed => Ok(renewed.map(drop)?),
    }
}

impl ShardBook {
    #[inline]
    pub(super) fn facts(&self, id: HolderId) -> Option<&Facts> {
        self.record(id)?.role.facts()
    }

    /// The caller notes the key.
    pub(super) fn add_facts(&mut self, id: HolderId, facts: &Facts) {
        if let Some(record) = self.record_mut(id) {
            record.role.add_facts(facts);
        }
    }

    fn has_passed(&self, id: HolderId, order: u64) -> bool {
        self.facts(id).is_some_and(|facts| facts.has_passed(order))
    }
}

impl ShardPiece<'_> {
    /// The name of its holder's further hold in the lease, if it has got one.
    pub(in crate::node) fn reentry(&self, engine: &Engine) -> Option<GrantId> {
        self.with_book(|book| Ok(book.reentry(engine, self.item.id)))
            .ok()?
    }

    /// The hold that its item names.
    pub(in crate::node) fn name(&self, engine: &Engine) -> GrantId {
        let key = self.item.target.key;
        let token = self.item.token.max(Token(1));
        let hold = if self.item.names_hold {
            self.item.step
        } else {
            FIRST_HOLD
        };
        GrantId {
            hold,
            ..engine.name(key, token)
        }
    }

    /// Runs `f` with the book of its key. The shard may have split or merged during a wait.
    pub(super) fn with_book<T>(
        &self,
        f: impl FnOnce(&ShardBook) -> Result<T, LeaseCallFailure>,
    ) -> Result<T, LeaseCallFailure> {
        let _postponed = postpone();
        let position = self.item.target.place.start();
        let mut shard = Arc::clone(&self.shard);
        loop {
            let book = shard.lock();
            let BookState::Replaced(parts) = &book.state else {
                return f(&book);
            };
            let part = parts.iter().find(|part| part.span.has(position));
            let part = Arc::clone(part.ok_or(LeaseCallFailure::Later)?);
            drop(book);
            shard = part;
        }
    }

    pub(in crate::node) fn is_served(&self) -> bool {
        self.shard.lock().is_serving()
    }

    /// Runs `f` while the shard serves. No export and no cut comes in between.
    pub(in crate::node) fn while_served<T>(
        &self,
        f: impl FnOnce() -> Result<T, LeaseCallFailure>,
    ) -> Result<T, LeaseCallFailure> {
        self.with_book(|book| {
            if !book.is_serving() {
                return Err(LeaseCallFailure::Later);
            }
            f()
        })
    }

    /// Checks the hold, and renews it if there is a TTL.
    pub(in crate::node) fn confirm_hold(
        &self,
        engine: &Engine,
        ttl: Option<Duration>,
    ) -> Result<Sighting, LeaseCallFailure> {
        let name = self.name(engine);
        self.with_book(|book| {
            let renewed = match ttl {
                // Also the copy of an exported one, for the case of a thaw.
                Some(ttl) if !matches!(book.state, BookState::Left) => {
                    renew(engine, book, &name, ttl)
                }
                _ => Ok(()),
            };
            if !book.is_serving() {
                return Err(LeaseCallFailure::Later);
            }
            renewed?;
            sight(engine, &name)
        })
    }
}

impl Addressee<'_> {
    /// Runs `f` as a call of the holder, with the book of the piece.
    pub(super) fn in_book<T>(
        self,
        piece: &ShardPiece<'_>,
        mut f: impl FnMut(&mut HolderCall<'_>, &mut ShardBook) -> Result<T, LeaseCallFailure>,
    ) -> Result<T, LeaseCallFailure> {
        self.evaluate(|call| {
            let mut book = piece.shard.lock();
            if !book.is_serving() {
                return Err(LeaseCallFailure::Later);
            }
            // A late copy. The guard is gone, and so is its record.
            if has_lasting_end(&call.ends) {
                return Err(LeaseCallFailure::Over);
            }
            let record = call.record_in(&piece.shard, &mut book);
            record.role.add_kind(piece.item.kind);
            call.holder.kind = piece.item.kind;
            book.catch_up(call.id);
            let result = f(call, &mut book);
            book.note(call.id, piece.item.target.key);
            result
        })
    }

    /// Whether the holder's record has the hold of the piece as its lock, or has ended with it. A
    /// commit then releases it, and leaves less behind.
    pub(in crate::node) fn lists(self, piece: &ShardPiece<'_>) -> bool {
        let lock = (piece.item.target.key, piece.item.token);
        if piece.item.step != FIRST_HOLD {
            return false;
        }
        // An end is listed before the book lets go of its record.
        let book = piece.shard.lock();
        let listed = book.record(self.id).and_then(|record| record.get(lock.0));
        listed.is_some_and(|own| own.id() == lock)
            || has_lasting_end(&self.holders.ended.of(self.id))
    }

    /// Leaves the hold of a guard. After an `unclean` end, its lock-delay begins.
    pub(in crate::node) fn leave_hold(
        self,
        piece: &ShardPiece<'_>,
        unclean: bool,
    ) -> Result<LeaseChange, LeaseCallFailure> {
        let name = piece.name(self.engine);
        self.in_book(piece, |call, book| {
            let facts = book.facts(call.id).copied().unwrap_or_default();
            if facts.is_released {
                return Ok(LeaseChange::Made);
            }
            call.pass(book, u64::MAX);
            sight(call.engine, &name)?;
            let leases = call.engine.leases();
            let left = leases.release_remote(&name, unclean);
            left.map_err(|_| LeaseCallFailure::Over)?;
            book.add_facts(
                call.id,
                &Facts {
                    is_released: true,
                    ..facts
                },
            );
            if facts.defers_release {
                let by_token = call.engine.name(name.key, name.token);
                // The lease may have ended with this hold.
                let _ = call.release_by_token(book, &by_token, Digest::default());
            }
            Ok(LeaseChange::Made)
        })
    }

    /// Carries out a call that changes a lease, and waits for nothing.
    pub(in crate::node) fn change_lease(
        self,
        piece: &ShardPiece<'_>,
        op: &LeaseOp,
    ) -> Result<LeaseChange, LeaseCallFailure> {
        let engine = self.engine;
        let name = piece.name(engine);
        match *op {
            LeaseOp::Fail => self.leave_hold(piece, true),
            LeaseOp::Withdraw => self.evaluate(|call| call.withdraw(piece)),
            LeaseOp::Weaken { order } => self.in_book(piece, |call, book| {
                sight(engine, &name)?;
                // A permit has no upgrade to give up.
                if call.pass(book, order) && !matches!(piece.item.mode, Mode::Permit { .. }) {
                    engine.leases().weaken(&name, piece.item.mode)?;
                }
                sight(engine, &name).map(LeaseChange::Lease)
            }),
            LeaseOp::Adopt => self.in_book(piece, |call, book| {
                let lease = sight(engine, &name)?;
                call.adopt_token(book, &name);
                // Only now can a search tell the coordinator of the new token.
                engine.waits().break_cycles_of(lease.owner);
                Ok(LeaseChange::Lease(lease))
            }),
            LeaseOp::Detach => self.in_book(piece, |call, book| {
                engine.queues().unguard_hold(&name);
                if book.facts(call.id).is_some_and(|own| own.defers_release) {
                    // A retry finds the hold gone.
                    let _ = engine.leases().release_remote(&name, false);
                }
                Ok(LeaseChange::Made)
            }),
            _ => self.in_book(piece, |call, book| call.change_once(book, &name, op)),
        }
    }

    /// Begins the upgrade of a guard's hold.
    pub(in crate::node) fn upgrade_hold(
        self,
        piece: &ShardPiece<'_>,
        (order, ttl): (u64, Nanos),
        may_wait: bool,
    ) -> Result<Option<EnterResult>, LeaseCallFailure> {
        let engine = self.engine;
        let name = piece.name(engine);
        let mode = piece.item.mode;
        self.in_book(piece, |call, book| {
            if book.has_passed(call.id, order) {
                return Err(LeaseCallFailure::Denied(AcquireError::TimedOut));
            }
            call.pass(book, order.saturating_sub(1));
            let lease = sight(engine, &name)?;
            // A lease in the table has one hold, which has that mode already.
            if lease.mode.covers(mode) {
                engine.queues().share_mode(&name, mode);
                return Ok(None);
            }
            let is_in_session = check_unbound(engine, book, name.key, &lease).is_err();
            let plain = PlainRequest {
                key: name.key,
                owner: lease.owner,
                ttl: if is_in_session {
                    engine.time.shortest_ttl()
                } else {
                    engine.time.nearest_ttl(ttl.to_duration())
                },
                at_least: Token::NONE,
            };
            let request = AcquireRequest {
                upgrade: Some(name.token),
                hold: name.hold,
                is_remote: true,
                waits: WaitPolicy::ForKey,
                ..AcquireRequest::in_mode(plain, mode)
            };
            let entered = if may_wait {
                engine.requests().enter_upgrade(&request)
            } else {
                let queues = engine.queues();
                // In the order of a manager, whose try begins as a wait.
                match queues.deadlock_of_upgrade(&request) {
                    Some(deadlock) => Err(deadlock),
                    None => {
                        (queues.upgrade_now(&request).map(EnterResult::Granted)).map_err(Into::into)
                    }
                }
            };
            if let Ok(EnterResult::Waiting(waiter)) = &entered {
                call.holder.upgrade = Some(Arc::clone(waiter));
            }
            entered.map(Some).map_err(LeaseCallFailure::Denied)
        })
    }
}

/// Whether their holder has ended. A commit that has left with its shard does not count: a failover
/// may have undone it, together with the adoption of the token that its retry names.
fn has_lasting_end(ends: &[Arc<TransactionEnd>]) -> bool {
    (ends.iter()).any(|end| !end.is_shardless || end.ending != TransactionEnding::Committed)
}

impl HolderCall<'_> {
    /// Gives up the guard's changes of its mode up to that one. False if it had before.
    fn pass(&mut self, book: &mut ShardBook, order: u64) -> bool {
        let is_new = !book.has_passed(self.id, order);
        let passed = Facts {
            last_change: Some(order),
            ..Facts::default()
        };
        book.add_facts(self.id, &passed);
        if is_new && let Some(waiter) = self.holder.upgrade.take() {
            let given_up = Some(AcquireError::TimedOut);
            self.engine.queues().leave_queue(&waiter, given_up);
        }
        is_new
    }

    /// Makes the new token of an upgrade the only one of the guard, also in its record.
    fn adopt_token(&mut self, book: &mut ShardBook, name: &GrantId) {
        let engine = self.engine;
        engine.queues().adopt_token(name);
        let record = book.record_mut(self.id);
        if let Some(lock) = record.and_then(|record| record.get_mut(name.key))
            && lock.token < name.token
        {
            let mut state = self.holder.core.state.lock();
            if state.lists(lock.id()) {
                state.locks.insert(name.key, name.token);
            }
            lock.upgrade(name.token);
            lock.handle = Handle::queued(Mode::Exclusive.code(), FIRST_HOLD);
        }
    }

    /// Ends a holder whose request has no answer. A grant that it has got leaves no trace.
    fn withdraw(&mut self, piece: &ShardPiece<'_>) -> Result<LeaseChange, LeaseCallFailure> {
        let key = piece.item.target.key;
        let mut book = piece.shard.lock();
        if !book.is_serving() {
            return Err(LeaseCallFailure::Later);
        }
        book.catch_up(self.id);
        self.refuse_waiting(&mut book, &|_| true);
        let lock = book.record(self.id).and_then(|record| record.get(key));
        if let Some(name) = lock.map(|lock| self.engine.transactions().name(key, lock.token)) {
            self.engine.queues().cancel_hold(&name);
            book.note(self.id, key);
        }
        drop(book);
        self.abort_records(None, std::slice::from_ref(&piece.shard));
        if !piece.shard.has_ended(self.id) {
            return Err(LeaseCallFailure::Later);
        }
        Ok(LeaseChange::Made)
    }

    fn release_by_token(
        &mut self,
        book: &mut ShardBook,
        name: &GrantId,
        known: Digest,
    ) -> Result<(), LeaseCallFailure> {
        let engine = self.engine;
        sight(engine, name)?;
        let is_uncounted = self.holders.uncounted.has((name.key, name.token));
        if !is_uncounted && !book.defer_release(engine, name, known) {
            let released = engine.leases().release_remote(name, false);
            released.map_err(|_| LeaseCallFailure::Over)?;
        }
        if sight(engine, name).is_ok() {
            let until = engine
                .time
                .after(engine.time.tick_of(self.now), RELEASE_MEMORY);
            let mut state = self.holder.core.state.lock();
            state.kept_until = state.kept_until.max(until);
        }
        Ok(())
    }

    /// Makes a call by key or token, unless it has a receipt.
    fn change_once(
        &mut self,
        book: &mut ShardBook,
        name: &GrantId,
        op: &LeaseOp,
    ) -> Result<LeaseChange, LeaseCallFailure> {
        let known = book.record(self.id).and_then(|own| own.role.receipt());
        let receipt = if let Some(receipt) = known {
            receipt
        } else {
            let receipt = self.change(book, name, op)?;
            if let Some(record) = book.record_mut(self.id) {
                record.role.add_receipt(receipt.clone());
            }
            receipt
        };
        let time = receipt.left;
        match op {
            _ if receipt.token == Token::NONE => Err(LeaseCallFailure::Over),
            LeaseOp::SetTtl(_) | LeaseOp::Amend(_) => {
                let by_token = self.engine.name(name.key, name.token);
                sight(self.engine, &by_token).map(LeaseChange::Lease)
            }
            LeaseOp::LiftDelay => Ok(LeaseChange::Lifted(time)),
            LeaseOp::Revoke => {
                let deadline = self.engine.time.tick_of(self.now.saturating_plus(time));
                Ok(LeaseChange::Lease(Sighting {
                    token: receipt.token,
                    owner: receipt.owner,
                    mode: receipt.mode,
                    deadline,
                    own_deadline: deadline,
                    attributes: receipt.attributes,
                }))
            }
            _ => Ok(LeaseChange::Made),
        }
    }

    /// The receipt has no token if the key has nothing to revoke or lift. A late copy must not find
    /// a later lease.
    fn change(
        &mut self,
        book: &mut ShardBook,
        name: &GrantId,
        op: &LeaseOp,
    ) -> Result<CallReceipt, LeaseCallFailure> {
        let engine = self.engine;
        let mut receipt = CallReceipt {
            token: name.token,
            ..CallReceipt::default()
        };
        match *op {
            LeaseOp::Amend(ref amendment) => _ = engine.queues().amend(name, amendment)?,
            LeaseOp::SetLimit(limit) => match engine.queues().set_limit(name.key, limit) {
                Ok(()) => {}
                Err(LimitError::InUse) => receipt.token = Token::NONE,
                Err(LimitError::OutOfMemory) => {
                    return Err(LeaseCallFailure::Refused(LeaseRefusal::NoMemory));
                }
                Err(_) => return Err(LeaseCallFailure::Later),
            },
            LeaseOp::Release(known) => self.release_by_token(book, name, known)?,
            LeaseOp::Transfer(owner) => engine.requests().transfer(name, owner)?,
            LeaseOp::SetTtl(ttl) => {
                check_unbound(engine, book, name.key, &sight(engine, name)?)?;
                let deadline = deadline_after(engine, ttl);
                engine.leases().set_deadline(name, deadline)?;
            }
            LeaseOp::LiftDelay => match engine.queues().lift_delay(name.key) {
                Some(left) => receipt.left = nanos(left),
                None => receipt.token = Token::NONE,
            },
            LeaseOp::Revoke => {
                let revoked = engine.leases().revoke(name.key, self.now);
                receipt = revoked
                    .first()
                    .map_or(CallReceipt::default(), |first| CallReceipt {
                        token: first.contents.token,
                        owner: first.contents.owner,
                        mode: first.mode,
                        left: engine.time.nanos_until(first.contents.deadline, self.now),
                        attributes: first.attributes.clone(),
                    });
            }
            _ => return Err(LeaseCallFailure::Over),
        }
        Ok(receipt)
    }
}
