//! A request for a position or a range is granted, refused or waits, and the next waiters are
//! served.

use std::time::Duration;

use super::{LockedSpace, SpaceCore, SpaceHandler};
use crate::engine::Denied;
use crate::engine::queued::RequestHandler;
use crate::engine::ticks::{BadTtl, nanos};
use crate::error::{AcquireError, Remedy};
use crate::queue::{
    AcquireRequest, Acquired, EnterResult, LockName, RangeAsk, RangeLock, RangeObstacle,
    RangeOrder, Waiter,
};
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::table::{FIRST_HOLD, Handle, Layout};
use crate::types::{FencingToken, Key, Loss, Mode, Tick};

/// After this many ticks, a waiter that lacked the authority or tokens is tried again. Usually the
/// keeper does it first.
const RETRY_TICKS: u64 = 16;

/// A request of a transaction. If that has a lock with the same key, the request upgrades it.
#[derive(Debug)]
pub(crate) struct SpaceRequest {
    pub(crate) request: AcquireRequest,
    pub(crate) ask: RangeAsk,
    pub(crate) may_wait: bool,
}

impl<L: Layout> RequestHandler<'_, L> {
    /// Asks a space, and searches for a deadlock if the caller has to wait.
    pub(crate) fn enter_space(
        self,
        space: &SpaceCore,
        asked: &SpaceRequest,
        own: Option<&(impl ExactSizeIterator<Item = LockName> + Clone)>,
    ) -> Result<EnterResult, AcquireError> {
        match self.engine.spaces().enter(space, asked, own)? {
            EnterResult::Waiting(waiter) if !waiter.request.is_placeholder() => {
                Ok(self.engine.waits().begin(waiter)?)
            }
            entered => Ok(entered),
        }
    }
}

impl<L: Layout> SpaceHandler<'_, L> {
    /// Grants the request if that is possible. If not, adds a waiter, provided that it may wait.
    /// `own` has the names of the transaction's locks, if the caller knows them all.
    fn enter(
        self,
        space: &SpaceCore,
        asked: &SpaceRequest,
        own: Option<&(impl ExactSizeIterator<Item = LockName> + Clone)>,
    ) -> Result<EnterResult, AcquireError> {
        match self.enter_once(space, asked, own) {
            // Expired leases take slots until they are swept.
            Err(AcquireError::CapacityExceeded { .. } | AcquireError::ShardFull { .. }) => {
                self.engine.expiry().advance();
                self.enter_once(space, asked, own)
            }
            entered => entered,
        }
    }

    #[inline(never)]
    fn enter_once(
        self,
        space: &SpaceCore,
        asked: &SpaceRequest,
        own: Option<&(impl ExactSizeIterator<Item = LockName> + Clone)>,
    ) -> Result<EnterResult, AcquireError> {
        self.with_inlined(space, |locked| locked.enter(asked, own.cloned()))
    }

    /// Takes a waiter out, and answers it with that error, if there is one. False if it has its
    /// answer already.
    pub(in crate::engine) fn leave(
        self,
        waiter: &Arc<Waiter>,
        error: Option<AcquireError>,
    ) -> bool {
        let Some(space) = self.of(waiter.key()) else {
            return false;
        };
        self.with_inlined(&space, |locked| {
            if locked.ask_of(waiter).is_none() {
                return false;
            }
            if !waiter.request.is_placeholder() {
                locked.base.metrics.gave_up(locked.thread);
            }
            if let Some(error) = error {
                locked.thread.wake_later(waiter.answer.give(Err(error)));
            }
            locked.remove_waiter(waiter, false);
            true
        })
    }

    /// Runs `f` under the lock of the waiter's space, if it still waits.
    pub(super) fn with_waiter<R>(
        self,
        waiter: &Arc<Waiter>,
        f: impl FnOnce(&mut LockedSpace<'_, L>, &RangeAsk) -> R,
    ) -> Option<R> {
        self.with(&*self.of(waiter.key())?, |locked| {
            let ask = locked.ask_of(waiter)?.clone();
            Some(f(locked, &ask))
        })
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    fn enter(
        &mut self,
        asked: &SpaceRequest,
        own: Option<impl ExactSizeIterator<Item = LockName> + Clone>,
    ) -> Result<EnterResult, AcquireError> {
        let SpaceRequest {
            request,
            ask,
            may_wait,
        } = asked;
        let base = self.base;
        let plain = &request.plain;
        if base.is_closed() {
            return Err(AcquireError::Closed);
        }
        let waits_for_authority = *may_wait && base.authority.is_awaited_by(request);
        match self.deadline(ask, plain.ttl) {
            Err(BadTtl::NoAuthority) if waits_for_authority => {}
            // A caller that should ask another node gets that error.
            Err(BadTtl::NoAuthority) => {
                return Err(match self.gate(&ask.interval) {
                    Err(error) if error.remedy() == Remedy::Elsewhere => error,
                    _ => AcquireError::AuthorityLost,
                });
            }
            Err(bad) => return Err(plain.refused(Some(bad))),
            Ok(_) => {}
        }
        self.enter_shard(&ask.interval)?;
        let table = &self.state.table;
        let mut ask = ask.clone();
        ask.passes = ask.order == RangeOrder::Passing || table.has_to_pass(&ask, own.clone());
        // A request without a position comes after all waiters.
        let position = request.work.as_ref().and_then(|work| work.position);
        if !ask.order.is_placeholder() && table.admits(&ask, position.unwrap_or(u64::MAX)) {
            match self.grant(request, &ask) {
                Err(AcquireError::AuthorityLost) if waits_for_authority => self.stall(),
                Err(AcquireError::TokensNotReserved { .. }) if *may_wait => self.stall(),
                granted => return granted.map(EnterResult::Granted),
            }
        } else if !may_wait {
            return Err(self.refusal_of(&ask));
        }
        let waiter = Waiter::new(request.clone(), 0, self.now);
        let others = self.state.table.waiters_like(&ask);
        self.queues.count_waiter(&waiter, others)?;
        let table = &mut self.state.table;
        table.add_waiter(Arc::clone(&waiter), ask, own);
        Ok(EnterResult::Waiting(waiter))
    }

    fn refusal_of(&self, ask: &RangeAsk) -> AcquireError {
        let time = &self.base.time;
        let denied = match self.state.table.obstacle(ask) {
            Some(RangeObstacle::Lock(name, lock)) => {
                Denied::held(time, &super::contents(name, lock), self.now)
            }
            Some(RangeObstacle::Placeholder(waiter)) => Denied::Held {
                owner: waiter.request.plain.owner,
                token: FencingToken::MIN.to_token(),
                remaining: nanos(waiter.request.plain.ttl),
                value: None,
            },
            // An earlier waiter is next as soon as the manager can grant.
            None => Denied::Delayed {
                remaining: time.nanos_until(self.state.retry.unwrap_or(Tick::ZERO), self.now),
            },
        };
        denied.into()
    }

    fn stall(&mut self) {
        self.state
            .retry
            .get_or_insert(self.thread.tick + RETRY_TICKS);
    }

    /// The request of a waiter, if it still waits here.
    fn ask_of(&self, waiter: &Arc<Waiter>) -> Option<&RangeAsk> {
        let (found, ask) = self.state.table.waiter(waiter.number())?;
        Arc::ptr_eq(found, waiter).then_some(ask)
    }

    /// Grants a request that no lock and no waiter blocks.
    fn grant(
        &mut self,
        request: &AcquireRequest,
        ask: &RangeAsk,
    ) -> Result<Acquired, AcquireError> {
        let base = self.base;
        let plain = &request.plain;
        let deadline = self.deadline(ask, plain.ttl);
        let mut deadline = deadline.map_err(|bad| plain.refused(Some(bad)))?;
        let gate = self.gate(&ask.interval)?;
        if let Some(token) = request.upgrade {
            let old = self.state.table.get((plain.key, token));
            let old = old.filter(|lock| !lock.was_transferred && lock.parts.is_none());
            let token = FencingToken::granted(token);
            deadline = deadline.max(old.ok_or(AcquireError::Lapsed { token })?.deadline);
        } else if base.capacity.is_limited() && !base.capacity.take_for_new(self.thread) {
            // Unlike a key, it waits for no slot: see `WaitPolicy::ForNoSlot`.
            let capacity = base.capacity.max();
            return Err(AcquireError::CapacityExceeded { capacity });
        }
        let hash = base.table.hash(Key::whole(self.space.number));
        let counter = base
            .table
            .next_counter(self.thread, &plain.ask(hash, Tick::ZERO, Mode::Exclusive));
        let counter = counter.map_err(|refused| base.denial(refused, 0, self.now))?;
        let token = match gate {
            None => counter,
            Some(gate) => gate.token(counter).ok_or_else(|| {
                let epoch = gate.epoch();
                AcquireError::EpochExhausted { epoch: epoch.0 }
            })?,
        };
        let mut lock = RangeLock {
            transaction: ask.transaction,
            granted: Some(self.now),
            is_numeric: ask.is_numeric,
            ..RangeLock::new(plain.owner, ask.mode, ask.interval.clone(), deadline)
        };
        if request.upgrade.is_none() && !self.count(&mut lock, 0) {
            let limit = base.shards().routes().and_then(|routes| routes.limit);
            return Err(AcquireError::ShardFull {
                limit: limit.unwrap_or(0),
            });
        }
        // First the new one, so that the key is in use throughout.
        self.begin((plain.key, token), lock);
        if let Some(old) = request.upgrade {
            self.end((plain.key, old), Loss::Released);
        }
        Ok(Acquired {
            handle: Handle::queued(ask.mode.code(), FIRST_HOLD),
            token,
            deadline,
        })
    }

    fn deadline(&self, ask: &RangeAsk, ttl: Duration) -> Result<Tick, BadTtl> {
        let term = self.term_over(std::slice::from_ref(&ask.interval));
        self.base.terms().deadline_within(term, self.now, ttl)
    }

    /// Grants the locks of the waiters whose turn has come.
    pub(super) fn serve(&mut self) {
        while let Some((waiter, ask)) = self.state.table.next_turn() {
            match self.grant(&waiter.request, &ask) {
                Err(AcquireError::AuthorityLost) if self.base.terms().may_return() => {
                    self.stall();
                }
                Err(AcquireError::TokensNotReserved { .. }) => self.stall(),
                // The waiter stays, since a thaw serves the space again.
                Err(AcquireError::NotServed {
                    state: ShardState::Frozen,
                    ..
                }) => {}
                answer => self.answer(&waiter, answer),
            }
        }
    }

    #[inline(never)]
    pub(super) fn answer(&mut self, waiter: &Arc<Waiter>, answer: Result<Acquired, AcquireError>) {
        let was_granted = answer.is_ok();
        self.thread.wake_later(waiter.answer.give(answer));
        self.remove_waiter(waiter, was_granted);
        let time = self.now.nanos_since(waiter.since);
        self.base.metrics.waited(self.thread, time);
    }

    fn remove_waiter(&mut self, waiter: &Waiter, was_granted: bool) {
        let gone = self.state.table.remove_waiter(waiter.number(), was_granted);
        // The last reference to a waiter may drop a waker, which must not happen under the lock.
        if let Some(gone) = gone {
            self.thread.waiters.push(gone);
        }
        self.queues.uncount_waiter();
    }
}
