//! A lock that is asked for by the id of its transaction.
//!
//! The node keeps only the shared part of such a transaction. So each request makes a [`State`] of
//! its own around that part, with the locks that matter to it, and takes the path of a guard's
//! request (`request.rs`).
//!
//! 1. It waits for its turn, until the request before it has ended. Then, in one call of the part,
//!    it asks for the lock.
//! 2. It waits until its waiter has an answer. Then it takes the answer, in one call of the part.
//!
//! A call that gets the answer also lists the lock with its step, and gives it up again if that was
//! rolled back or the part has ended. No other call and no export comes in between
//! (`engine/transactions/parts.rs`). Wakers are cloned and dropped outside of it.

use std::fmt;
use std::future::{Future, poll_fn};
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use super::part::TransactionPart;
use super::request::{Answer, LockRequest, Paused, Target};
use super::space::{ByteRange, Shape, Space};
use super::state::State;
use crate::engine::block_on::block_on;
use crate::error::AcquireError;
use crate::queue::{Asking, Phase, Published, TransactionCore, Waiter};
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::types::{FencingToken, Key, Mode, ToKey};

impl<'n> TransactionPart<'n> {
    /// Waits until `key` can be locked in that mode, and locks it, like
    /// [`Transaction::lock`](crate::Transaction::lock).
    ///
    /// A part asks for one lock at a time; further ones wait for their turn. A repeated request
    /// gets the same token.
    ///
    /// # Errors
    ///
    /// Those of that method. [`Aborted`](AcquireError::Aborted) also if the transaction has ended,
    /// or the step was rolled back.
    pub fn lock(&self, key: impl ToKey, mode: Mode) -> PartLock<'n> {
        let raw = Key::of_name(&key, self.slot, &self.engine.seed);
        let name = self.engine.shards().name_of(raw, &key);
        let node = self.engine.node();
        let position = node.and_then(|node| node.routes.at(raw, key.key_bytes(), <[u8]>::to_vec));
        let target = name.map(Target::Named);
        PartLock::new(
            *self,
            LockSpec {
                key: raw,
                mode,
                target,
            },
            position,
        )
    }

    fn lock_in(&self, space: &Space, shape: Shape, mode: Mode) -> PartLock<'n> {
        let (key, asked) = space.target(shape);
        let position = Some(
            self.engine
                .spaces()
                .position_of(&asked.space, &asked.interval),
        );
        let target = Some(Target::InSpace(asked));
        PartLock::new(*self, LockSpec { key, mode, target }, position)
    }

    /// Like [`lock`](Self::lock), for a range of a space; see
    /// [`Transaction::lock_range`](crate::Transaction::lock_range). The position 5 is `5..=5`.
    pub fn lock_range(
        &self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> PartLock<'n> {
        self.lock_in(space, Shape::numbers(&range), mode)
    }

    /// Like [`lock_range`](Self::lock_range), for byte strings.
    #[expect(clippy::needless_pass_by_value, reason = "a range is written in place")]
    pub fn lock_byte_range(
        &self,
        space: &Space,
        range: impl ByteRange,
        mode: Mode,
    ) -> PartLock<'n> {
        self.lock_in(space, Shape::strings(&range), mode)
    }
}

/// The arguments of a request.
#[derive(Debug)]
pub(super) struct LockSpec {
    pub(super) key: Key,
    pub(super) mode: Mode,
    pub(super) target: Option<Target>,
}

/// A request that has the turn of its part.
struct Turn {
    core: Arc<TransactionCore>,
    state: State,
    key: Key,
    /// `None` while it is polled.
    request: Option<Paused>,
}

/// A pending lock of a [`TransactionPart`]: a future that resolves to the lock's fencing token.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then leaves the queue, and keeps the locks that it
/// has.
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct PartLock<'n> {
    part: TransactionPart<'n>,
    mode: Mode,
    /// Where the lock is among the spans.
    position: Option<Vec<u8>>,
    /// Until it has the turn.
    spec: Option<LockSpec>,
    turn: Option<Box<Turn>>,
}

/// Fails unless the part may be granted a lock at that step.
fn check(state: &Published, step: u64) -> Result<(), AcquireError> {
    let part = state.part.as_deref();
    match (state.phase, part.and_then(|part| part.aborted)) {
        (Phase::Aborted(by), _) | (_, Some(by)) => Err(AcquireError::Aborted { by }),
        (Phase::Ended, _) => Err(AcquireError::Aborted { by: None }),
        _ if part.is_some_and(|part| part.is_undone(step)) => {
            Err(AcquireError::Aborted { by: None })
        }
        _ => Ok(()),
    }
}

impl<'n> PartLock<'n> {
    pub(super) fn new(
        part: TransactionPart<'n>,
        spec: LockSpec,
        position: Option<Vec<u8>>,
    ) -> Self {
        Self {
            part,
            position,
            mode: spec.mode,
            spec: Some(spec),
            turn: None,
        }
    }

    /// Blocks the thread until the lock is granted.
    ///
    /// # Errors
    ///
    /// See [`TransactionPart::lock`].
    pub fn wait(mut self) -> Result<FencingToken, AcquireError> {
        self.block(None)
    }

    /// Blocks the thread until the lock is granted, for `timeout` of real time at most.
    ///
    /// # Errors
    ///
    /// See [`TransactionPart::lock`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        if timeout.is_zero() && self.spec.is_some() {
            return self.now().map_err(super::keys::as_timeout);
        }
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(&mut self, deadline: Option<Instant>) -> Answer {
        let engine = self.part.engine;
        let answer = block_on(
            poll_fn(|context| self.poll_answer(context)),
            deadline,
            Some(engine),
        );
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }

    /// The answer without a wait.
    pub(super) fn now(mut self) -> Answer {
        match self.advance(&mut None, |request| request.answer_now_slow().into()) {
            Poll::Ready(answer) => answer,
            Poll::Pending => Err(AcquireError::TimedOut),
        }
    }

    fn waiter(&self) -> Option<&Arc<Waiter>> {
        self.turn.as_ref()?.request.as_ref()?.waiter()
    }

    fn poll_answer(&mut self, context: &Context<'_>) -> Poll<Answer> {
        let unwoken = Context::from_waker(Waker::noop());
        loop {
            match self.waiter() {
                Some(waiter) => ready!(waiter.poll_answered(context)),
                None if self.spec.is_none() => return Poll::Pending,
                None => {}
            }
            let mut waker = self.spec.is_some().then(|| context.waker().clone());
            let polled = self.advance(&mut waker, |request| request.poll(&unwoken));
            if polled.is_ready() || self.spec.is_some() {
                return polled;
            }
        }
    }

    /// One call of the part. If the request has to wait for its turn, the part takes the waker.
    fn advance(
        &mut self,
        waker: &mut Option<Waker>,
        ask: impl FnOnce(&mut LockRequest<'_>) -> Poll<Answer>,
    ) -> Poll<Answer> {
        let core = match &self.turn {
            Some(turn) => Arc::clone(&turn.core),
            None => self.find_part().inspect_err(|_| self.spec = None)?,
        };
        self.part.engine.transactions().call(&core, || {
            let key = self.spec.as_ref().map(|spec| spec.key);
            let guarded = key.filter(|&key| core.state.lock().is_guarded(key));
            if let Some(token) = ready!(self.take_turn(&core, waker)?) {
                return Poll::Ready(Ok(token));
            }
            let answer = ready!(self.ask(ask).unwrap_or(Poll::Pending));
            let answer = self.finish(answer);
            // Refused at once, it leaves the lock to its guard, whose release may be on its way.
            if let Some(key) = guarded.filter(|_| answer.is_err())
                && let Some(part) = &mut core.state.lock().part
            {
                part.steps.remove(&key);
            }
            Poll::Ready(answer)
        })
    }

    fn find_part(&self) -> Result<Arc<TransactionCore>, AcquireError> {
        let (part, time) = (self.part, &self.part.engine.time);
        // Before the part is made, which would keep that TTL.
        let deadline = time.deadline_of(time.now(), part.ttl);
        deadline.map_err(|bad| super::request::refused(part.ttl, bad))?;
        Ok(part.core())
    }

    /// Takes the turn, unless it has it. Returns the token if the request is a repeat of one that
    /// was granted.
    fn take_turn(
        &mut self,
        core: &Arc<TransactionCore>,
        waker: &mut Option<Waker>,
    ) -> Poll<Result<Option<FencingToken>, AcquireError>> {
        let Some(spec) = self.spec.take() else {
            return Poll::Ready(Ok(None));
        };
        let (part, transactions) = (self.part, self.part.engine.transactions());
        if let Some(position) = &self.position {
            transactions.touch(part.id, position);
        }
        let mut published = core.state.lock();
        check(&published, part.step)?;
        published.age = published.age.or(part.age);
        let starts_renewal = part.max_hold.filter(|_| published.renew_until == 0);
        let own = published.part.get_or_insert_default();
        if own.asking.is_some() {
            own.next.extend(waker.take());
            self.spec = Some(spec);
            return Poll::Pending;
        }
        drop(published);
        let cleared = transactions.clear_key(core, spec.key);
        cleared.map_err(|error| self.explain(core, error.into()))?;
        if let Some(token) = self.note_step(core, &spec) {
            return Poll::Ready(self.repeat(core, spec.key, token).map(Some));
        }
        if let Some(max_hold) = starts_renewal {
            transactions.renew_for(core, max_hold);
        }
        let is_in_space = matches!(spec.target, Some(Target::InSpace(_)));
        self.turn = Some(Box::new(Turn {
            state: State::of_part(part.engine, core, spec.key, is_in_space),
            core: Arc::clone(core),
            key: spec.key,
            request: Some(Paused::new(spec.key, spec.mode, spec.target)),
        }));
        Poll::Ready(Ok(None))
    }

    /// Gives the request the turn, unless its step has that lock already. Returns the token then.
    fn note_step(
        &self,
        core: &TransactionCore,
        &LockSpec { key, mode, .. }: &LockSpec,
    ) -> Option<u64> {
        let (token, step) = (core.token_of(key), self.part.step);
        let held = token.map(|token| self.part.engine.transactions().mode_of(key, token));
        let mut published = core.state.lock();
        let own = published.part.get_or_insert_default();
        if let Some(held) = held.filter(|_| !own.steps.contains_key(&key)) {
            // A guard has taken it, before all steps.
            own.add_steps(key, &[(0, held.unwrap_or_default())]);
        }
        // A record of release 0.2.0 may have the step of an upgrade that was still waiting.
        let has_mode = held.flatten().is_none_or(|held| held.covers(mode));
        if token.is_some() && own.has_step(key, (step, mode)) && has_mode {
            return token;
        }
        own.asking = Some(Asking { key, step, mode });
        None
    }

    fn repeat(&self, core: &TransactionCore, key: Key, token: u64) -> Answer {
        let owned = self.part.engine.transactions().owned_until(key, token);
        owned.map_err(|error| self.explain(core, error.into()))?;
        Ok(FencingToken::granted(token))
    }

    /// The part's only lock that a request checks is that of its own key. A wound may have released
    /// it just now.
    fn explain(&self, core: &TransactionCore, error: AcquireError) -> AcquireError {
        let (shards, checked) = (
            self.part.engine.shards(),
            check(&core.state.lock(), self.part.step),
        );
        match (checked, error) {
            (Err(ended), _) => ended,
            (_, AcquireError::Moved { .. }) => shards.departure_at(self.position.as_deref()).into(),
            (_, other) => other,
        }
    }

    fn ask<R>(&mut self, ask: impl FnOnce(&mut LockRequest<'_>) -> R) -> Option<R> {
        let turn = self.turn.as_mut()?;
        let mut request = turn
            .request
            .take()?
            .resume(self.part.engine, &mut turn.state);
        let result = ask(&mut request);
        turn.request = Some(request.pause());
        Some(result)
    }

    /// Gives the turn back. A request that still waits gives up. Inside a call of the part.
    fn finish(&mut self, answer: Answer) -> Answer {
        let Some(mut turn) = self.turn.take() else {
            return answer;
        };
        let (engine, asked) = (self.part.engine, (self.part.step, self.mode));
        let before = turn.state.first_token();
        // A range may have got another key, if the part has one with the same hash.
        let key = turn.request.as_ref().map_or(turn.key, Paused::key);
        drop(
            turn.request
                .take()
                .map(|paused| paused.resume(engine, &mut turn.state)),
        );
        let token = turn.state.token_of(key);
        turn.state.leave_part(engine);

        let is_new = token.is_some() && token != before;
        let new = token.filter(|_| is_new);
        let positions = new.and_then(|token| engine.forward().positions_of((key, token)));
        let mut published = turn.core.state.lock();
        if let Some(token) =
            token.filter(|_| is_new && !matches!(published.phase, Phase::Aborted(_)))
        {
            // So that the list knows which lock it replaces.
            published.locks.remove(&key);
            published
                .locks
                .extend(before.filter(|_| key == turn.key).map(|old| (key, old)));
            published.list((key, token), positions.as_ref());
        }
        let checked = check(&published, self.part.step);
        let own = published.part.get_or_insert_default();
        let has_lock = token.is_some() && (answer.is_ok() || is_new);
        if key != turn.key || !has_lock {
            own.remove_step(turn.key, asked);
        }
        if has_lock {
            own.add_steps(key, &[asked]);
        }
        own.asking = None;
        let next = std::mem::take(&mut own.next);
        drop(published);
        engine
            .transactions()
            .note(&turn.core, token.map(|token| (key, token)));
        if let Some(token) = token.filter(|_| checked.is_err() && has_lock) {
            let transactions = engine.transactions();
            transactions.settle_grant(&turn.core, (key, token), self.part.step);
        }
        wake_all(next);
        checked.and(answer.map_err(|error| self.explain(&turn.core, error)))
    }
}

impl Future for PartLock<'_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_answer(context)
    }
}

impl Drop for PartLock<'_> {
    fn drop(&mut self) {
        let Some(core) = self.turn.as_ref().map(|turn| Arc::clone(&turn.core)) else {
            return;
        };
        // It has the waker.
        let _waiter = self.waiter().cloned();
        let transactions = self.part.engine.transactions();
        // No caller asks for the answer.
        let _ = transactions.call(&core, || self.finish(Err(AcquireError::TimedOut)));
    }
}

impl fmt::Debug for PartLock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartLock")
            .field("id", &self.part.id)
            .field("mode", &self.mode)
            .field("waiting", &self.turn.is_some())
            .finish_non_exhaustive()
    }
}
