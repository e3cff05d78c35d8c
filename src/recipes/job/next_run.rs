//! The choice of a run for a caller, and its wait for one.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::ledger::{Ledger, LedgerEntry};
use super::schedule::Date;
use super::{Job, JobError, Run};
use crate::engine::block_on::block_on;
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::recipes::keys::try_with;
use crate::recipes::timer::within;
use crate::reservation::Authority;
use crate::{AcquireError, FencingToken, Loss, Lost, Mode, Remedy, Timestamp};

/// The longest sleep. The date may be set, or go on while the manager's clock stands still.
const RECHECK: Duration = Duration::from_mins(1);

/// The pause after an error that may pass, as in a failover.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The result of one look at the job.
enum JobFinding {
    Run(Box<Run>),
    Nothing(Idle),
}

/// The events after which a caller without a run has to look again.
struct Idle {
    next: Option<Date>,
    pause: Duration,
    /// The claims of other callers. At the end of one, its run may be free.
    claims: Vec<FencingToken>,
}

impl Job {
    async fn await_run(&self) -> Result<Run, JobError> {
        loop {
            let idle = match self.look(WaitForAnswer::Yield).await {
                Ok(JobFinding::Run(run)) => return Ok(*run),
                Ok(JobFinding::Nothing(idle)) => idle,
                Err(JobError::Acquire(error)) if self.may_pass(&error) => Idle {
                    next: None,
                    pause: RETRY_PAUSE,
                    claims: vec![],
                },
                Err(error) => return Err(error),
            };
            let watch = |&token| self.locks.lost(self.key(), token);
            let ends = any_end(idle.claims.iter().map(watch).collect());
            match within(&self.locks, idle.pause, ends).await {
                Ok(()) | Err(AcquireError::TimedOut) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn may_pass(&self, error: &AcquireError) -> bool {
        let standing = self.locks.standing();
        let has_resigned = standing.is_some_and(|own| own.authority == Authority::Resigned);
        error.remedy() == Remedy::Retry && !has_resigned
    }

    async fn try_run(&self, wait: WaitForAnswer) -> Result<Run, JobError> {
        match self.look(wait).await? {
            JobFinding::Run(run) => Ok(*run),
            JobFinding::Nothing(idle) => Err(JobError::NotDue {
                next: idle.next.map(Date::time),
            }),
        }
    }

    /// Claims a run, if one is free.
    async fn look(&self, wait: WaitForAnswer) -> Result<JobFinding, JobError> {
        // Otherwise a bad TTL would show only when the first run is due.
        coordinated::check(self.locks.engine(), self.ttl, Mode::Shared)?;
        self.record_earlier_runs(wait).await?;
        loop {
            let ledger = self.open(wait).await?;
            let now = Date::of(self.now());
            let count = self.catch_up.saturating_add(1);
            let latest = self.schedule.latest(count, ledger.floor(), now)?;
            let due = match self.choose(&ledger, &latest) {
                Some((free_at, due)) if free_at <= self.locks.now() => due,
                retry => {
                    let retry_at = retry.map(|(free_at, _)| free_at);
                    return self.idle(&ledger, now, retry_at).map(JobFinding::Nothing);
                }
            };
            let owner = LedgerEntry::Claim(due).owner();
            let claim = self.locks.acquire(self.key(), owner, self.ttl).shared();
            let claim = try_with(claim.auto_renew(self.time_limit), wait).await?;
            if let Some(ledger) = self.read(wait).await?
                && ledger.admits(due, claim.token(), self.is_one_at_a_time)
            {
                let run = Run::new(self, claim.into_owned(), due, &ledger, &latest)?;
                return Ok(JobFinding::Run(Box::new(run)));
            }
        }
    }

    /// The run that this caller should try first, with the time from which it may.
    ///
    /// Runs that it has given up come last. So a few that always fail don't starve the others.
    fn choose(&self, ledger: &Ledger, latest: &[Date]) -> Option<(Timestamp, Date)> {
        let mut memory = self.memory.lock();
        let given_up = &mut memory.given_up;
        given_up.retain(|due, _| latest.binary_search(due).is_ok());
        let with_time = |due| (given_up.get(&due).copied().unwrap_or(Timestamp::ZERO), due);
        let mut open = (latest.iter().copied()).filter(|&due| !ledger.is_finished(due));
        if self.is_one_at_a_time {
            return (open.next().filter(|_| ledger.claims.is_empty())).map(with_time);
        }
        (open.filter(|&due| !ledger.is_claimed(due)).map(with_time)).min()
    }

    fn idle(
        &self,
        ledger: &Ledger,
        now: Date,
        retry_at: Option<Timestamp>,
    ) -> Result<Idle, JobError> {
        let next = self.schedule.after(now.max(ledger.floor()))?;
        if next.is_none() && retry_at.is_none() && ledger.claims.is_empty() {
            return Err(JobError::Ended);
        }
        // The marks have half of their TTL left at least.
        let longest = RECHECK.min(self.lifetime_of_marks()?.longest / 4);
        // The watch of a claim may fail, so the caller also wakes at its deadline.
        let expiries = ledger.claims.iter().map(|claim| claim.remaining);
        let pauses = expiries
            .chain(next.map(|next| self.until(next)))
            .chain(retry_at.map(|at| at.saturating_duration_since(self.locks.now())));
        Ok(Idle {
            next,
            pause: pauses.fold(longest, Duration::min),
            claims: ledger.claims.iter().map(|claim| claim.token).collect(),
        })
    }
}

/// Resolves when one of these leases is known to be over.
async fn any_end(mut watches: Vec<Lost>) {
    poll_fn(|context| {
        let has_ended = |watch: &mut Lost| match Pin::new(watch).poll(context) {
            Poll::Ready(Loss::Unwatched) | Poll::Pending => false,
            Poll::Ready(_) => true,
        };
        if watches.iter_mut().any(has_ended) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

type Waiting = Pin<Box<dyn Future<Output = Result<Run, JobError>> + Send>>;

/// A request for a run, made by [`Job::next_run`]: a future that resolves to the [`Run`].
///
/// It waits until a run is due that is neither finished nor under way. It also outlasts the errors
/// that [may pass](Remedy::Retry), such as those of a failover. The future works on every async
/// runtime. Callers have no queue, so the first one to ask gets a run.
///
/// # Errors
///
/// [`JobError::Ended`], [`JobError::BadSchedule`], and [`JobError::Acquire`] with an error that a
/// retry would not cure, such as [`Closed`](AcquireError::Closed).
///
/// # Cancel safety
///
/// May be dropped at any time. A run that it has claimed meanwhile is free again.
#[must_use = "it asks for no run until it is awaited or waited for"]
pub struct NextRun {
    job: Job,
    /// `None` once the future has resolved.
    waiting: Option<Waiting>,
}

impl NextRun {
    pub(super) fn new(job: Job) -> Self {
        Self {
            job: job.clone(),
            waiting: Some(Box::pin(async move { job.await_run().await })),
        }
    }

    /// Blocks the thread until this caller has a run.
    ///
    /// # Errors
    ///
    /// See [`NextRun`].
    pub fn wait(self) -> Result<Run, JobError> {
        self.block(None)
    }

    /// Blocks the thread until this caller has a run, for up to `timeout` of real time. With zero
    /// it tries once.
    ///
    /// # Errors
    ///
    /// Those of [`NextRun`], and [`JobError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<Run, JobError> {
        // `None` if the sum overflows: then there is no limit.
        self.block(Instant::now().checked_add(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), until `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<Run, JobError> {
        self.block(Some(deadline))
    }

    /// Takes a run if one is free now. Never waits for one, but blocks for the answers of other
    /// nodes.
    ///
    /// # Errors
    ///
    /// Those of [`NextRun`], [`JobError::NotDue`], and the errors that a wait would outlast.
    pub fn try_now(self) -> Result<Run, JobError> {
        drop(self.waiting);
        blocking(self.job.try_run(WaitForAnswer::Block))
    }

    /// Like [`try_now`](Self::try_now), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn try_async(self) -> Result<Run, JobError> {
        drop(self.waiting);
        self.job.try_run(WaitForAnswer::Yield).await
    }

    fn block(self, deadline: Option<Instant>) -> Result<Run, JobError> {
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return match self.try_now() {
                Err(JobError::NotDue { .. }) => Err(JobError::TimedOut),
                answer => answer,
            };
        }
        let locks = self.job.locks.clone();
        block_on(self, deadline, Some(locks.engine())).unwrap_or(Err(JobError::TimedOut))
    }
}

impl Future for NextRun {
    type Output = Result<Run, JobError>;

    /// Polls the request. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(waiting) = &mut self.waiting else {
            return Poll::Pending;
        };
        let answer = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(answer)
    }
}

impl fmt::Debug for NextRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextRun")
            .field("job", &self.job)
            .finish_non_exhaustive()
    }
}
