//! One request of a transaction, from its first attempt to its answer: the state machine behind
//! each kind of lock.
//!
//! | stage | a poll finds | next stage |
//! |---|---|---|
//! | `New` | the lock granted, or an error | `Done` |
//! | `New` | it has to wait | `Waiting` |
//! | `New` | a coordinating node | `Coordinated`, and `Done` with its answer |
//! | `Waiting` | no answer | `Waiting` |
//! | `Waiting` | a grant or an error | `Done` |
//! | `Waiting` | the transaction's only lock, which is over by now | `New`, within the same poll |

mod distributed;

use std::fmt;
use std::future::poll_fn;
use std::mem::ManuallyDrop;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::list::LockOfList;
use super::state::TransactionState;
use crate::engine::block_on::block_on;
use crate::engine::seam::coordination::Patience;
use crate::engine::{Engine, SpaceCore, SpaceRequest};
use crate::error::AcquireError;
use crate::manager::coordinated::{CoordinatedRequest, as_timeout};
use crate::manager::remote::WaitForAnswer;
use crate::queue::{
    AcquireRequest, Acquired, AskingTransaction, EnterResult, LockName, PlainRequest, RangeAsk,
    RangeOrder, WaitPolicy, Waiter,
};
use crate::sync::Arc;
use crate::sync::hint::unlikely;
use crate::table::{FIRST_HOLD, Given, Pin, table_can_hold};
use crate::types::{FencingToken, Interval, Key, Mode, Tick, ToKey, Token};

pub(super) type Answer = Result<FencingToken, AcquireError>;

/// An answer that fits into registers. A caller would copy a large one in pieces, also a grant.
pub(super) type BoxedAnswer = Result<FencingToken, Box<AcquireError>>;

/// A transaction buffers a name of up to so many bytes.
const LONGEST_BUFFERED: usize = 1024;

/// The part of a request besides its key and mode.
#[derive(Debug)]
pub(super) enum Target {
    /// The name of the key, for a manager that keeps names.
    Named(Pin),
    /// A name that is not pinned yet: its bytes are in [`TransactionState::name`].
    Buffered,
    InSpace(Box<InSpace>),
}

#[derive(Debug)]
pub(crate) struct InSpace {
    pub(crate) space: Arc<SpaceCore>,
    pub(crate) interval: Interval,
    pub(super) is_numeric: bool,
    pub(super) is_range: bool,
    /// The request fails.
    pub(super) is_backwards: bool,
}

impl InSpace {
    /// Fails unless that engine can grant such a lock.
    pub(crate) fn check(&self, engine: &Engine, mode: Mode) -> Result<(), AcquireError> {
        if self.space.engine != engine.id || matches!(mode, Mode::Permit { .. }) {
            return Err(AcquireError::NotInSpace);
        }
        if self.is_backwards {
            return Err(AcquireError::BackwardsRange);
        }
        Ok(())
    }
}

/// Takes a transaction's request to the queue of its key, or to its `place` in a space. A space
/// searches for the transaction's `own` locks if they are not given.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn enter_request(
    engine: &Engine,
    request: AcquireRequest,
    place: Option<&InSpace>,
    own: Option<&(impl ExactSizeIterator<Item = LockName> + Clone)>,
    may_wait: bool,
) -> Result<EnterResult, AcquireError> {
    if let Some(place) = place {
        let ask = RangeAsk {
            interval: place.interval.clone(),
            is_numeric: place.is_numeric,
            mode: request.mode,
            transaction: request.core().map_or(0, |core| core.id),
            passes: false,
            order: request.order(),
        };
        let asked = SpaceRequest {
            request,
            ask,
            may_wait,
        };
        return engine.requests().enter_space(&place.space, &asked, own);
    }
    let requests = engine.requests();
    Ok(match (request.upgrade, may_wait) {
        (None, true) => requests.enter(&request, true)?,
        (None, false) => EnterResult::Granted(requests.enter_now(&request)?),
        (Some(_), true) => requests.enter_upgrade(&request)?,
        (Some(_), false) => {
            EnterResult::Granted(match engine.leases().upgrade_in_table(&request) {
                Some(acquired) => acquired,
                None => engine.queues().upgrade_now(&request)?,
            })
        }
    })
}

#[derive(Debug)]
enum LockRequestStage {
    New,
    Waiting(Arc<Waiter>),
    Coordinated(CoordinatedRequest<FencingToken>),
    Done,
}

/// See the head of this file. Dropping it gives up the wait.
pub(super) struct LockRequest<'t> {
    pub(super) engine: &'t Engine,
    state: &'t mut TransactionState,
    key: Key,
    mode: Mode,
    // Most requests have nothing to drop in these two, and so make no call for it.
    target: ManuallyDrop<Option<Target>>,
    stage: ManuallyDrop<LockRequestStage>,
}

impl TransactionState {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn plain(&self, key: Key) -> PlainRequest {
        PlainRequest {
            key,
            owner: self.owner,
            ttl: self.ttl,
            at_least: Token::NONE,
        }
    }

    /// The target of a request, on a manager that keeps names.
    #[inline(never)]
    pub(super) fn note_name(
        &mut self,
        engine: &Engine,
        key: Key,
        named: &impl ToKey,
    ) -> Option<Target> {
        engine.shards().with_name(key, named, |given| match given {
            Given::Bytes(name) if name.len() <= LONGEST_BUFFERED => {
                self.name.clear();
                self.name.extend_from_slice(name);
                Some(Target::Buffered)
            }
            _ => engine.shards().pin_given(key, given).map(Target::Named),
        })
    }

    /// Locks a key if the word of its bucket shows that it is free. Then the transaction has no
    /// lock on it, or has lost that lock, which the check detects. Only the locks of spaces are in
    /// no bucket.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_fast(&mut self, engine: &Engine, key: Key, mode: Mode) -> Option<BoxedAnswer> {
        if !self.is_simple() || key.space_of_lock().is_some() || !table_can_hold(mode) {
            return None;
        }
        match engine.grant_if_idle(self.plain(key), mode) {
            Some((acquired, _)) => Some(self.take_short(engine, key, mode, &acquired)),
            None if mode == Mode::Exclusive => None,
            None => self.lock_in_lane(engine, key, mode),
        }
    }

    /// Takes an intention lock on a busy key, if the key's queue has an open lane.
    #[inline(never)]
    fn lock_in_lane(&mut self, engine: &Engine, key: Key, mode: Mode) -> Option<BoxedAnswer> {
        if !mode.is_intention() || self.locks.has(key) {
            return None;
        }
        let acquired = engine.grant_if_open(&self.plain(key), mode)?;
        Some(self.take_short(engine, key, mode, &acquired))
    }

    /// Takes an exclusive lock on a free key, whose name is in [`TransactionState::name`].
    #[inline(never)]
    fn lock_buffered(&mut self, engine: &Engine, key: Key) -> Option<BoxedAnswer> {
        if !self.is_simple() || key.space_of_lock().is_some() {
            return None;
        }
        let granted = engine.grant_named(&self.plain(key), Given::Bytes(&self.name))?;
        Some(self.take_short(engine, key, Mode::Exclusive, &granted.ok()?.0))
    }

    /// Makes the grant of a short path a lock of a simple transaction.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_short(
        &mut self,
        engine: &Engine,
        key: Key,
        mode: Mode,
        acquired: &Acquired,
    ) -> BoxedAnswer {
        debug_assert!(self.is_simple(), "the lock needs nothing but the check");
        let lock = LockOfList::new(key, mode, acquired);
        if !self.push_and_check(engine, lock, acquired.deadline) {
            unlikely();
            self.settle_short(engine)?;
        }
        Ok(FencingToken::granted(lock.token))
    }

    /// Completes a grant on a short path.
    #[inline(never)]
    fn settle_short(&mut self, engine: &Engine) -> Result<(), Box<AcquireError>> {
        self.add_slow(engine)
            .map_err(|error| Box::new(error.into()))
    }

    /// Locks any key that can be granted at once as a plain lease.
    #[inline]
    fn lock_plain(
        &mut self,
        engine: &Engine,
        key: Key,
        mode: Mode,
        is_buffered: bool,
    ) -> Option<Answer> {
        let is_special = self
            .rare
            .as_ref()
            .is_some_and(|rare| rare.is_prepared || rare.coordinated.is_some());
        // As in `lock_fast`, an exclusive lease is granted only if the transaction has none.
        let is_new = mode == Mode::Exclusive && self.is_simple() && key.space_of_lock().is_none();
        if is_special || !table_can_hold(mode) || !is_new && self.locks.has(key) {
            return None;
        }
        let given = if is_buffered {
            Given::Bytes(&self.name)
        } else {
            Given::Pinned
        };
        let acquired = engine
            .queues()
            .grant_plain(&self.plain(key), mode, given)
            .ok()?;
        if self.push_and_check(
            engine,
            LockOfList::new(key, mode, &acquired),
            acquired.deadline,
        ) && self.is_simple()
        {
            return Some(Ok(FencingToken::granted(acquired.token)));
        }
        let settled = self.settle_short(engine).map_err(|error| *error);
        Some(settled.map(|()| FencingToken::granted(acquired.token)))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_new(&mut self, engine: &Engine, lock: LockOfList, deadline: Tick) -> Answer {
        if !(self.push_and_check(engine, lock, deadline) && self.is_simple()) {
            self.add_slow(engine)?;
        }
        Ok(FencingToken::granted(lock.token))
    }
}

impl<'t> LockRequest<'t> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(
        engine: &'t Engine,
        state: &'t mut TransactionState,
        key: Key,
        mode: Mode,
        target: Option<Target>,
    ) -> Self {
        Self {
            engine,
            state,
            key,
            mode,
            target: ManuallyDrop::new(target),
            stage: ManuallyDrop::new(LockRequestStage::New),
        }
    }

    /// The answer, if the lock needs nothing but an empty bucket.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn answer_fast(&mut self) -> Option<BoxedAnswer> {
        let answer = match (&*self.stage, &*self.target, self.mode) {
            (LockRequestStage::New, None, mode) => {
                self.state.lock_fast(self.engine, self.key, mode)?
            }
            (LockRequestStage::New, Some(Target::Buffered), Mode::Exclusive) => {
                self.state.lock_buffered(self.engine, self.key)?
            }
            _ => return None,
        };
        self.stage = ManuallyDrop::new(LockRequestStage::Done);
        self.target = ManuallyDrop::new(None);
        Some(answer)
    }

    /// Answers by [`answer_fast`](Self::answer_fast), or else by `slow`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn answer_or(self, slow: impl FnOnce(&mut LockRequest<'_>) -> Answer) -> Answer {
        // Only a copy is passed on and dropped, so that this one stays in registers.
        let mut this = ManuallyDrop::new(self);
        let engine = this.engine;
        let key = this.key;
        let mode = this.mode;
        if let Some(answer) = this.answer_fast() {
            return answer.map_err(|error| *error);
        }
        slow(&mut LockRequest {
            target: ManuallyDrop::new(this.target.take()),
            stage: std::mem::replace(&mut this.stage, ManuallyDrop::new(LockRequestStage::Done)),
            engine,
            state: this.state,
            key,
            mode,
        })
    }

    /// The answer without a wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is for one lifetime only"
    )]
    pub(super) fn answer_now(self) -> Answer {
        self.answer_or(|this| this.answer_now_slow())
    }

    pub(super) fn is_new(&self) -> bool {
        matches!(*self.stage, LockRequestStage::New)
    }

    #[inline(never)]
    pub(super) fn answer_now_slow(&mut self) -> Answer {
        if let Some(answer) = self.answer_plain() {
            return answer;
        }
        if self.state.coordinated().is_some() {
            return self.coordinate(Patience::None).block(self.engine);
        }
        self.try_here()
    }

    /// Like [`answer_now_slow`](Self::answer_now_slow), for a request that may have been polled.
    pub(super) fn try_now(&mut self) -> Answer {
        if !self.is_new() {
            return Err(AcquireError::TimedOut);
        }
        self.answer_now_slow()
    }

    /// The same in a task.
    pub(super) async fn try_async(&mut self) -> Answer {
        if !self.is_new() {
            return Err(AcquireError::TimedOut);
        }
        if self.state.coordinated().is_some() {
            return self
                .coordinate(Patience::None)
                .answer(self.engine, WaitForAnswer::Yield)
                .await;
        }
        self.try_here()
    }

    /// The answer of this manager without a wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn try_here(&mut self) -> Answer {
        let answer = self
            .begin(false)
            .and_then(|token| token.ok_or(AcquireError::TimedOut));
        if answer.is_err() {
            self.state.check(self.engine)?;
        }
        answer
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn wait(self, timeout: Option<Duration>) -> Answer {
        self.answer_or(|this| this.block(timeout))
    }

    #[inline(never)]
    pub(super) fn poll_slow(&mut self, context: &Context<'_>) -> Poll<BoxedAnswer> {
        let answer = match self.answer_plain() {
            Some(answer) => answer,
            None => std::task::ready!(self.poll(context)),
        };
        Poll::Ready(answer.map_err(Box::new))
    }

    #[inline(never)]
    pub(super) fn block(&mut self, timeout: Option<Duration>) -> Answer {
        if let Some(answer) = self.answer_plain() {
            return answer;
        }
        if timeout == Some(Duration::ZERO) && self.is_new() {
            return self.answer_now_slow().map_err(as_timeout);
        }
        self.block_in_queue(timeout)
    }

    /// Blocks, and keeps the request at the timeout.
    pub(super) fn wait_for(&mut self, timeout: Duration) -> Answer {
        if let LockRequestStage::Done = *self.stage {
            return Err(AcquireError::TimedOut);
        }
        (self.answer_plain()).unwrap_or_else(|| self.block_in_queue(Some(timeout)))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn block_in_queue(&mut self, timeout: Option<Duration>) -> Answer {
        if timeout.is_some() && self.state.coordinated().is_some() && self.is_new() {
            *self.stage = LockRequestStage::Coordinated(self.coordinate(Patience::Endless));
        }
        // `None` if the sum overflows: then there is no limit.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let engine = self.engine;
        let answer = block_on(
            poll_fn(|context| self.poll(context)),
            deadline,
            Some(engine),
        );
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// The answer, if the lock needs no wait and no request.
    #[inline(never)]
    pub(super) fn answer_plain(&mut self) -> Option<Answer> {
        let (LockRequestStage::New, None | Some(Target::Buffered)) = (&*self.stage, &*self.target)
        else {
            return None;
        };
        let is_buffered = self.target.is_some();
        let answer = self
            .state
            .lock_plain(self.engine, self.key, self.mode, is_buffered)?;
        self.stage = ManuallyDrop::new(LockRequestStage::Done);
        self.target = ManuallyDrop::new(None);
        Some(answer)
    }

    /// Does not panic: after the answer, it stays pending.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<Answer> {
        if self.state.coordinated().is_some() {
            return self.poll_coordinated(context);
        }
        loop {
            if let LockRequestStage::New = *self.stage {
                *self.stage = LockRequestStage::Done;
                if let Some(answer) = self.begin(true).transpose() {
                    return Poll::Ready(answer);
                }
            }
            let LockRequestStage::Waiting(waiter) = &*self.stage else {
                return Poll::Pending;
            };
            let answer = std::task::ready!(waiter.poll(context));
            let is_upgrade = waiter.request.upgrade.is_some();
            *self.stage = LockRequestStage::Done;
            match answer {
                // Nothing was done under it, and the transaction has nothing else to lose.
                Ok(late) if self.state.locks.len() == 0 && self.has_expired(&late) => {
                    *self.stage = LockRequestStage::New;
                }
                Ok(acquired) => return Poll::Ready(self.take(&acquired)),
                Err(error) => {
                    if is_upgrade {
                        self.state.announce_upgrade(None);
                    }
                    return Poll::Ready(Err(self.explain(error)));
                }
            }
        }
    }

    /// Whether a grant is over before its task has seen it. A heartbeat may have renewed it.
    fn has_expired(&self, grant: &Acquired) -> bool {
        let time = &self.engine.time;
        let is_over = |deadline| !time.is_before(time.now(), deadline);
        is_over(grant.deadline)
            && self
                .engine
                .transactions()
                .deadline(self.key, grant.token)
                .is_none_or(is_over)
    }

    /// Asks the engine. `None` if the request waits from now on.
    fn begin(&mut self, may_wait: bool) -> Result<Option<FencingToken>, AcquireError> {
        let engine = self.engine;
        if let Some(Target::Buffered) = *self.target {
            let pin = engine
                .shards()
                .pin_given(self.key, Given::Bytes(&self.state.name));
            *self.target = pin.map(Target::Named);
        }
        self.state.check(engine)?;
        let own = self.own_lock()?;
        if let Some(index) = own
            && let lock = *self.state.locks.at(index)
            && self.is_met_by(&lock)
        {
            return Ok(Some(FencingToken::granted(lock.token)));
        }
        if self.state.is_prepared() {
            return Err(AcquireError::Prepared);
        }
        if may_wait {
            self.prepare_to_wait()?;
        }
        let request = self.request(own, may_wait);
        let _call = own.and_then(|_| self.state.hold_imports(engine));
        if own.is_some() {
            self.state.check_not_taken_over()?;
            self.state.announce_upgrade(own);
        }
        let entered = self.enter(request, may_wait);
        if may_wait
            && !matches!(entered, Ok(EnterResult::Granted(_)))
            && let Some(rare) = &mut self.state.rare
        {
            rare.given_up = None;
        }
        match entered {
            Ok(EnterResult::Granted(acquired)) => self.take(&acquired).map(Some),
            Ok(EnterResult::Waiting(waiter)) => {
                *self.stage = LockRequestStage::Waiting(waiter);
                Ok(None)
            }
            Err(error) => {
                if own.is_some() {
                    self.state.announce_upgrade(None);
                }
                Err(self.explain(error))
            }
        }
    }

    /// An upgrade also finds its lock gone if an abort has released it just now.
    fn explain(&self, error: AcquireError) -> AcquireError {
        match error {
            AcquireError::Lapsed { .. } => self
                .state
                .check_running(self.engine)
                .err()
                .map_or(error, Into::into),
            other => other,
        }
    }

    /// The index of the lock that the transaction has on the same key, position or range.
    fn own_lock(&mut self) -> Result<Option<usize>, AcquireError> {
        let engine = self.engine;
        let locks = &self.state.locks;
        let Some(Target::InSpace(asked)) = &*self.target else {
            return match locks.index_of(self.key) {
                Some(_) if engine.spaces().of(self.key).is_some() => Err(AcquireError::NotInSpace),
                index => Ok(index),
            };
        };
        asked.check(engine, self.mode)?;
        while let Some(index) = locks.index_of(self.key) {
            // Its key may be that of another range, or of one that has left in part.
            let name = locks.with_holes()[index].name();
            if engine
                .spaces()
                .has_bounds(&asked.space, name, &asked.interval)
            {
                return Ok(Some(index));
            }
            self.key = self.key.next_range();
        }
        Ok(None)
    }

    /// Whether that lock of the transaction is the answer already.
    fn is_met_by(&self, lock: &LockOfList) -> bool {
        // The token has to be above those of the transaction's other locks there, or a resource
        // would reject it.
        let is_newest = match &*self.target {
            Some(Target::InSpace(asked)) => !asked.is_range && lock.follows_ranges(self.ranges()),
            _ => true,
        };
        is_newest && lock.mode().covers(self.mode)
    }

    fn ranges(&self) -> u32 {
        self.state.rare.as_ref().map_or(0, |rare| rare.ranges)
    }

    /// Lets a search for deadlocks find the transaction.
    fn prepare_to_wait(&mut self) -> Result<(), AcquireError> {
        let engine = self.engine;
        if self.state.locks.len() > 0 {
            self.state.publish(engine)?;
        } else if engine.shards().is_node() {
            // Its owner may have locks here by a guard on another node
            // (`engine/deadlock/search.rs`).
            self.state.core(engine);
        }
        Ok(())
    }

    fn request(&mut self, own: Option<usize>, may_wait: bool) -> AcquireRequest {
        let engine = self.engine;
        let state = &mut *self.state;
        let key = self.key;
        let mut request = AcquireRequest::in_mode(state.plain(key), self.mode);
        let locks = state.locks.len();
        let is_in_space = matches!(*self.target, Some(Target::InSpace(_)));
        if locks > 0 {
            request.waits = WaitPolicy::ForNoSlot;
        }
        if let Some(lock) = own.map(|at| *state.locks.at(at)) {
            request.upgrade = Some(lock.token);
            request.hold = FIRST_HOLD;
            request.mode = lock.mode().join(self.mode);
        }
        if let Some(Target::Named(name)) = &*self.target {
            request.name = Some(name.clone());
        }
        let position = match state.rare.as_ref().and_then(|rare| rare.given_up) {
            Some(given_up) if may_wait && given_up.key == key => Some(given_up.number),
            _ => None,
        };
        let age = state.rare.as_ref().map_or_default(|rare| rare.age);
        request.work = Some(AskingTransaction {
            core: if is_in_space {
                Some(Arc::clone(state.core(engine)))
            } else {
                state.core.clone()
            },
            age,
            locks,
            weight: engine.detector.weight_of(locks, age.given),
            position,
            is_in_space,
            order: RangeOrder::InTurn,
        });
        request
    }

    fn enter(&self, request: AcquireRequest, may_wait: bool) -> Result<EnterResult, AcquireError> {
        let place = match &*self.target {
            Some(Target::InSpace(place)) => Some(&**place),
            _ => None,
        };
        let own = self.state.locks.with_holes().iter().map(LockOfList::name);
        enter_request(self.engine, request, place, Some(&own), may_wait)
    }

    /// Makes a grant a lock of the transaction.
    fn take(&mut self, acquired: &Acquired) -> Answer {
        if let Some(Target::InSpace(asked)) = &*self.target
            && asked.is_range
        {
            self.state.rare().ranges = self.ranges().wrapping_add(1);
        }
        let engine = self.engine;
        let ranges = self.ranges();
        let Some(index) = self.state.locks.index_of(self.key) else {
            let mut lock = LockOfList::new(self.key, self.mode, acquired);
            lock.set_ranges(ranges);
            return self.state.take_new(engine, lock, acquired.deadline);
        };
        let upgraded = self.state.upgrade(engine, index, self.mode, acquired);
        self.state.locks.at(index).set_ranges(ranges);
        upgraded?;
        Ok(FencingToken::granted(acquired.token))
    }

    pub(super) fn describe(&self, f: &mut fmt::Formatter<'_>, name: &str) -> fmt::Result {
        f.debug_struct(name)
            .field("key", &self.key)
            .field("mode", &self.mode)
            .field("owner", &self.state.owner.0)
            .field(
                "waiting",
                &matches!(*self.stage, LockRequestStage::Waiting(_)),
            )
            .finish_non_exhaustive()
    }

    #[cold]
    #[inline(never)]
    fn clear(&mut self) {
        self.give_up();
        *self.target = None;
    }

    /// Leaves the queue. A lock that was granted at this moment passes on, but an upgrade stays.
    #[cold]
    fn give_up(&mut self) {
        let engine = self.engine;
        let waiter = match std::mem::replace(&mut *self.stage, LockRequestStage::Done) {
            LockRequestStage::Waiting(waiter) => waiter,
            LockRequestStage::New | LockRequestStage::Coordinated(_) | LockRequestStage::Done => {
                return;
            }
        };
        self.state.set_given_up(self.key, waiter.number());
        if engine.is_closed() {
            return;
        }
        if waiter.request.upgrade.is_none() && !waiter.request.is_in_space() {
            return engine.queues().leave(&waiter);
        }
        engine.waits().leave(&waiter, None);
        // The next call finds any error again.
        match (waiter.take(), waiter.request.upgrade) {
            (Some(Ok(acquired)), Some(_)) => _ = self.take(&acquired),
            (Some(Ok(acquired)), None) => {
                _ = engine.transactions().release(self.key, acquired.token);
            }
            _ => self.state.announce_upgrade(None),
        }
    }
}

impl Drop for LockRequest<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if !matches!(
            (&*self.stage, &*self.target),
            (LockRequestStage::New | LockRequestStage::Done, None)
        ) {
            self.clear();
        }
    }
}
