//! The result of a call by id, which may have to wait for other nodes and for journals.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::engine::seam::{self, Answers, Commit, CommitFailure};
use crate::error::{Remedy, TransactionError};
use crate::node::holder_records::{Address, CLOSED, Outcome, Shard};
use crate::routing::Span;
use crate::sync::Arc;
use crate::types::{Tick, Timestamp};

type SafeUntil = Result<Option<Timestamp>, TransactionError>;

/// The result of a call of a [`TransactionPart`](crate::TransactionPart): `.await` it, or block
/// with [`wait`](Self::wait).
///
/// The call has been made already. The result is pending while a `prepare` waits for a journal, and
/// while other nodes have yet to answer for locks that have left. After five minutes without an
/// answer from them it is [`Moved`](TransactionError::Moved).
///
/// # Cancel safety
///
/// May be dropped at any time. The call continues.
#[must_use = "it says whether the locks were in force"]
pub struct Confirmation {
    engine: Arc<Engine>,
    outcome: Result<Outcome, TransactionError>,
    /// The call has given up locks.
    is_end: bool,
    doubt: Option<Box<Doubt>>,
}

/// An error that may be the opinion of a deposed leader.
struct Doubt {
    span: Option<Span>,
    /// That of the node's shards before the call.
    generation: u64,
    /// Set by `durable`. The error counts once all have succeeded.
    flushes: Vec<Arc<Commit>>,
}

impl Doubt {
    #[cold]
    fn of(address: &Address<'_>, error: TransactionError, generation: u64) -> Option<Box<Self>> {
        let is_verdict = error.remedy() == Remedy::Over && error != TransactionError::Closed;
        (is_verdict && address.engine.journals().is_some()).then(|| {
            Box::new(Self {
                span: address.span.cloned(),
                generation,
                flushes: vec![],
            })
        })
    }

    /// Flushes the shards that the call may have read. Fails if their leads may have changed.
    #[cold]
    fn flush(&mut self, engine: &Engine) -> Result<(), TransactionError> {
        let holders = &engine.node_state().holders;
        let whole = engine.node().routes.routing.whole();
        for shard in holders.shards_in(self.span.as_ref().unwrap_or(&whole)) {
            if let (Some(journals), Some(_)) = (engine.journals(), shard.logged()) {
                self.flushes.push(journals.flush(shard.span.clone()));
            }
        }
        if holders.generation() != self.generation {
            self.flushes.clear();
            return Err(CLOSED);
        }
        Ok(())
    }
}

impl Confirmation {
    #[inline]
    pub(in crate::node) fn new(
        engine: &Engine,
        outcome: Result<Outcome, TransactionError>,
        is_end: bool,
    ) -> Self {
        Self {
            engine: engine.share(),
            outcome,
            is_end,
            doubt: None,
        }
    }

    /// Makes a program's call. A coordinator's request flushes the journals by itself.
    #[inline]
    pub(super) fn of(
        address: &Address<'_>,
        is_end: bool,
        call: impl FnOnce() -> Result<Outcome, TransactionError>,
    ) -> Self {
        let generation = address.holders.generation();
        let mut this = Self::new(address.engine, call(), is_end);
        if let Err(error) = this.outcome {
            this.doubt = Doubt::of(address, error, generation);
        }
        this
    }

    /// Makes the result wait until the call is durable in each shard with a
    /// [journal](crate::node::Journal). No failover undoes it then. A `prepare` waits for that
    /// anyway, unless it fails.
    ///
    /// An error that says that the transaction is over waits too, for a
    /// [flush](crate::Node::flush). A deposed leader says `NotServed` or `Stalled` instead.
    ///
    /// Only the node that serves a lock can say that its end is durable. So a commit, an abort or a
    /// rollback that had to be forwarded fails with [`NotServed`](TransactionError::NotServed), as
    /// does one whose shard closes first. Retry it on the node that serves the shard.
    /// [`Moving`](TransactionError::Moving) says that another piece of a range is on its way.
    /// [`Stalled`](TransactionError::Stalled) says that the log commits nothing.
    pub fn durable(mut self) -> Self {
        let Ok(outcome) = &mut self.outcome else {
            if let Some(doubt) = &mut self.doubt
                && doubt.flushes.is_empty()
                && let Err(error) = doubt.flush(&self.engine)
            {
                self.outcome = Err(error);
            }
            return self;
        };
        let shards = std::mem::take(&mut outcome.shards);
        if let Some(journals) = self.engine.journals()
            && !shards.is_empty()
        {
            let logged = shards.iter().filter_map(|shard| shard.logged());
            let wanted = logged.map(|(log, span)| (log, span, None));
            outcome.commit = Some(journals.wait_for_records(wanted));
        }
        // A shard that closes later fails the wait.
        if shards.iter().any(Shard::has_left) {
            self.outcome = Err(CLOSED);
        } else if let Some(&why) = outcome.why_not_durable.as_deref()
            && self.is_end
            && self.engine.journals().is_some()
        {
            self.outcome = Err(why);
        }
        self
    }

    /// Waits until a `prepare` or a heartbeat is [durable](Self::durable), and returns the time
    /// until which all its locks are safe. `None` if it has no lock, and for the other calls.
    ///
    /// That time is on the node's clock: tell the coordinator its distance from
    /// [`now`](crate::LockManager::now). It is never beyond the end of a term. Of a heartbeat that
    /// was forwarded, it does not say that the next node has it in its journal.
    ///
    /// # Errors
    ///
    /// Those of the call.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. The call continues.
    pub fn safe_until(self) -> impl Future<Output = SafeUntil> + Send + Unpin {
        let durable = self.durable();
        poll_fn(move |context| durable.poll_ref(context))
    }

    /// Like [`safe_until`](Self::safe_until), but blocks the thread.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait_safe_until(self) -> SafeUntil {
        let answer = self.durable().block(None);
        answer.unwrap_or(Err(TransactionError::Closed))
    }

    /// Returns the result, if it is there.
    #[must_use]
    pub fn now(&self) -> Option<Result<(), TransactionError>> {
        Some(self.peek()?.map(drop))
    }

    /// Blocks the thread until the result is there.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait(self) -> Result<(), TransactionError> {
        let answer = self.block(None);
        answer.unwrap_or(Err(TransactionError::Closed)).map(drop)
    }

    /// Blocks the thread for `timeout` of real time at most, and returns the result if it is there.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<(), TransactionError>> {
        Some(self.block(Instant::now().checked_add(timeout))?.map(drop))
    }

    fn block(&self, deadline: Option<Instant>) -> Option<SafeUntil> {
        let answer = poll_fn(|context| self.poll_ref(context));
        self.peek()
            .or_else(|| block_on(answer, deadline, Some(&self.engine)))
    }

    fn peek(&self) -> Option<SafeUntil> {
        let answer = self.answer(
            |answers| answers.outcome().map_or(Poll::Pending, Poll::Ready),
            |commit| commit.now().map_or(Poll::Pending, Poll::Ready),
        );
        match answer {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending => None,
        }
    }

    fn poll_ref(&self, context: &Context<'_>) -> Poll<SafeUntil> {
        self.answer(
            |answers| answers.poll(context),
            |commit| commit.poll(context),
        )
    }

    fn answer(
        &self,
        elsewhere: impl FnOnce(&Answers) -> Poll<seam::Outcome>,
        logged: impl Fn(&Commit) -> Poll<Result<Timestamp, CommitFailure>>,
    ) -> Poll<SafeUntil> {
        let outcome = match &self.outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                for flush in self.doubt.iter().flat_map(|doubt| &doubt.flushes) {
                    ready!(logged(flush)).map_err(CommitFailure::of_transaction)?;
                }
                return Poll::Ready(Err(*error));
            }
        };
        let mut tick = outcome.until.unwrap_or(Tick::ENDLESS);
        if let Some(answers) = &outcome.answers {
            tick = tick.min(
                self.engine
                    .forwarding()
                    .judge(&ready!(elsewhere(answers)))?,
            );
        }
        let mut durable_until = Timestamp::MAX;
        if let Some(commit) = &outcome.commit {
            durable_until = ready!(logged(commit)).map_err(CommitFailure::of_transaction)?;
        }
        let has_locks = tick != Tick::ENDLESS && !self.is_end;
        let until = has_locks.then(|| self.engine.time.start_of(tick));
        Poll::Ready(Ok(until.map(|until| until.min(durable_until))))
    }
}

impl Future for Confirmation {
    type Output = Result<(), TransactionError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_ref(context).map_ok(drop)
    }
}

impl fmt::Debug for Confirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Confirmation").field(&self.now()).finish()
    }
}
