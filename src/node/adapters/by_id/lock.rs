//! A lock that is asked for by the id of its transaction. `node/holder_records/request.rs` has the
//! steps.

use std::fmt;
use std::future::{Future, poll_fn};
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::part::TransactionPart;
use crate::engine::block_on::block_on;
use crate::error::AcquireError;
use crate::manager::coordinated::as_timeout;
use crate::node::holder_records::{Address, Asked, Pending, Progress, Queueing, Target};
use crate::queue::Waiter;
use crate::sync::Arc;
use crate::table::Given;
use crate::transaction::{ByteRange, Shape, Space};
use crate::types::{FencingToken, Key, Mode, ToKey};

type Answer = Result<FencingToken, AcquireError>;

impl<'n> TransactionPart<'n> {
    /// Waits until `key` can be locked in that mode, and locks it, like
    /// [`Transaction::lock`](crate::Transaction::lock).
    ///
    /// A part asks for one lock at a time; further ones wait for their turn. A retried request
    /// gets the same token, or that of a later upgrade.
    ///
    /// # Errors
    ///
    /// Those of that method. [`Aborted`](AcquireError::Aborted) also if the transaction has ended,
    /// or the step was rolled back.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lock(&self, key: impl ToKey, mode: Mode) -> PartLock<'n> {
        let engine = self.address.engine;
        let raw = Key::of_name(&key, self.slot, &engine.seed);
        let target = engine
            .shards()
            .with_name(raw, &key, |given: Given<'_>| match given {
                Given::Bytes(name) => Target::Named(SmallVec::from_slice(name)),
                Given::Nameless | Given::Pinned => Target::Nameless,
            });
        self.ask(raw, target, mode)
    }

    /// Takes the place of the lease with that `token`, and returns a new, higher token. No waiter
    /// gets the key in between. Never waits.
    ///
    /// This is the transfer of a lock between remote holders. The former holder passes its token
    /// on, and then gives up its step or ends. Unlike a [`transfer`](crate::LockManager::transfer)
    /// by token, it has an identity: a retry at the same step gets the same token. If a failover
    /// loses it, the former holder still has its lease, and no call of this transaction ends that.
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Self::try_lock). [`Lapsed`](AcquireError::Lapsed) if the key has no
    /// lease with that token that covers the `mode`, and [`Held`](AcquireError::Held) if the
    /// transaction has a lock on the key already.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{Node, Routing};
    /// use tenure::{HolderId, Mode};
    ///
    /// let node = Node::new("jobs", Routing::Hashed { slots: 16 })?;
    /// node.open(0..16, 1)?;
    /// let ttl = Duration::from_secs(30);
    /// let holder = |owner| node.transaction_by_id(HolderId::new(owner, 1), ttl);
    /// let first = holder(1).try_lock("job", Mode::Exclusive)?;
    /// let second = holder(2).take_over("job", Mode::Exclusive, first)?;
    /// assert!(second > first);
    /// assert_eq!(holder(2).take_over("job", Mode::Exclusive, first), Ok(second));
    /// holder(1).abort().wait()?;
    /// node.validate("job", second)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn take_over(
        &self,
        key: impl ToKey,
        mode: Mode,
        token: FencingToken,
    ) -> Result<FencingToken, AcquireError> {
        let mut lock = self.lock(key, mode);
        lock.asked.succeeds = Some(token);
        lock.try_now()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask(&self, key: Key, target: Target, mode: Mode) -> PartLock<'n> {
        let asked = Asked {
            key,
            target,
            mode,
            step: self.step,
            age: self.age,
            max_hold: self.max_hold,
            upgrades: None,
            succeeds: None,
            is_provisional: false,
        };
        PartLock::new(self.address, asked)
    }

    fn lock_in(&self, space: &Space, shape: Shape, mode: Mode) -> PartLock<'n> {
        let (key, place) = space.target(shape);
        self.ask(key, Target::InSpace(place), mode)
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

#[derive(Debug)]
enum Stage {
    New,
    Waiting(Pending),
    Done,
}

/// A pending lock of a [`TransactionPart`]: a future that resolves to the lock's fencing token.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then leaves the queue, and keeps the locks that it
/// has.
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct PartLock<'n> {
    address: Address<'n>,
    asked: Asked,
    stage: Stage,
}

impl<'n> PartLock<'n> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::node) fn new(address: Address<'n>, asked: Asked) -> Self {
        Self {
            address,
            asked,
            stage: Stage::New,
        }
    }

    /// Names the token under which the transaction holds this lock already.
    ///
    /// The request then fails with [`Lapsed`](AcquireError::Lapsed) if a crash has lost that lock.
    /// Without the token it would be granted as a new lock, although a writer may have come
    /// between.
    pub fn upgrading(mut self, token: FencingToken) -> Self {
        self.asked.upgrades = Some(token);
        self
    }

    /// Blocks the thread until the lock is granted.
    ///
    /// # Errors
    ///
    /// See [`TransactionPart::lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(mut self) -> Result<FencingToken, AcquireError> {
        self.ask_fast().map_or_else(|| self.block(None), Ok)
    }

    /// The token, if the request is new and the table grants it at once.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask_fast(&mut self) -> Option<FencingToken> {
        if !matches!(self.stage, Stage::New) {
            return None;
        }
        let token = self.address.ask_fast(&self.asked)?;
        // The old stage has nothing to drop.
        std::mem::forget(std::mem::replace(&mut self.stage, Stage::Done));
        Some(token)
    }

    /// Blocks the thread until the lock is granted, for `timeout` of real time at most.
    ///
    /// # Errors
    ///
    /// See [`TransactionPart::lock`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        if timeout.is_zero() && matches!(self.stage, Stage::New) {
            return self.try_now().map_err(as_timeout);
        }
        let token = self.ask_fast();
        token.map_or_else(|| self.block(Instant::now().checked_add(timeout)), Ok)
    }

    fn block(&mut self, deadline: Option<Instant>) -> Answer {
        if let Stage::New = self.stage
            && let Poll::Ready(answer) =
                self.advance(self.address.ask(&self.asked, true, None, None))
        {
            return answer;
        }
        let engine = self.address.engine;
        let answer = poll_fn(|context| self.poll_answer(context, None));
        block_on(answer, deadline, Some(engine)).unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Takes the lock now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// See [`TransactionPart::try_lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_now(mut self) -> Result<FencingToken, AcquireError> {
        self.ask_fast().map_or_else(|| self.try_slow(None), Ok)
    }

    pub(in crate::node) fn try_slow(&mut self, queueing: Option<&Queueing>) -> Answer {
        if !matches!(self.stage, Stage::New) {
            return self.block(Some(Instant::now()));
        }
        match self.advance(self.address.ask(&self.asked, false, None, queueing)) {
            Poll::Ready(answer) => answer,
            Poll::Pending => Err(AcquireError::TimedOut),
        }
    }

    pub(in crate::node) fn waiter(&self) -> Option<&Arc<Waiter>> {
        match &self.stage {
            Stage::Waiting(pending) => Some(pending.waiter()),
            Stage::New | Stage::Done => None,
        }
    }

    /// Goes on to the stage after an attempt.
    #[inline]
    fn advance(&mut self, attempt: Result<Progress, AcquireError>) -> Poll<Answer> {
        debug_assert!(
            !matches!(self.stage, Stage::Done),
            "a request has one answer"
        );
        self.stage = Stage::Done;
        self.stage = match attempt? {
            Progress::Granted(token) => return Poll::Ready(Ok(token)),
            Progress::Waits(pending) => Stage::Waiting(pending),
            Progress::Behind | Progress::Again => Stage::New,
        };
        Poll::Pending
    }

    pub(in crate::node) fn poll_answer(
        &mut self,
        context: &Context<'_>,
        queueing: Option<&Queueing>,
    ) -> Poll<Answer> {
        loop {
            let attempt = match &self.stage {
                Stage::New => self
                    .address
                    .ask(&self.asked, true, Some(context.waker()), queueing),
                Stage::Waiting(pending) => {
                    ready!(pending.waiter().poll_answered(context));
                    self.address.finish(pending, false)
                }
                Stage::Done => return Poll::Pending,
            };
            let is_behind = matches!(attempt, Ok(Progress::Behind));
            let answer = self.advance(attempt);
            if answer.is_ready() || is_behind {
                return answer;
            }
        }
    }
}

impl Future for PartLock<'_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.ask_fast() {
            Some(token) => Poll::Ready(Ok(token)),
            None => self.poll_answer(context, None),
        }
    }
}

impl Drop for PartLock<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Stage::Waiting(pending) = &self.stage {
            self.address.cancel(pending);
        }
    }
}

impl fmt::Debug for PartLock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartLock")
            .field("id", &self.address.id)
            .field("mode", &self.asked.mode)
            .field("waiting", &matches!(self.stage, Stage::Waiting(_)))
            .finish_non_exhaustive()
    }
}
