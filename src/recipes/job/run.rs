//! The guard of a run, and its end.

use std::fmt;
use std::time::SystemTime;

use scopeguard::ScopeGuard;

use super::ledger::{Completion, Ledger};
use super::schedule::Date;
use super::{Job, JobError, Lifetime};
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::recipes::keys::MARK_ATTEMPTS;
use crate::{AcquireError, FencingToken, Lease, Lost, ReleaseError};

/// A run of a [`Job`] that this caller has to do, as a guard.
///
/// Call [`finish`](Self::finish) when the work is done. Dropping the guard gives the run up, as
/// after an error or a panic. Another machine then takes it over at once, or this one after a TTL.
///
/// The guard does not prove that no other machine has taken the run over. So stop the work when
/// [`lost`](Self::lost) resolves, and pass the [`token`](Self::token) along with each write.
#[must_use = "dropping a run gives it up; call `finish` when its work is done"]
pub struct Run {
    /// Before the claim. Its end wakes the clones of the job, which must not retry at once.
    attempt: RunAttempt,
    claim: Lease<'static>,
    completion: Completion,
    lifetime: Lifetime,
    skipped: Option<Date>,
}

/// Leaves the run to other machines for a TTL when it is dropped. Otherwise a run that fails would
/// be retried without a pause.
struct RunAttempt {
    job: Job,
    due: Date,
}

impl Drop for RunAttempt {
    fn drop(&mut self) {
        let job = &self.job;
        let free_at = job.locks.now().saturating_add(job.ttl);
        job.memory.lock().given_up.insert(self.due, free_at);
    }
}

/// A run whose work is done. Its claim keeps other callers away until it has its marks.
pub(super) struct Done {
    claim: Lease<'static>,
    completion: Completion,
    lifetime: Lifetime,
}

impl Run {
    /// The run `due`, which is one of the `latest`.
    pub(super) fn new(
        job: &Job,
        claim: Lease<'static>,
        due: Date,
        ledger: &Ledger,
        latest: &[Date],
    ) -> Result<Self, JobError> {
        Ok(Self {
            skipped: ledger.first_skipped(&job.schedule, latest[0])?,
            lifetime: job.lifetime_of_marks()?,
            completion: ledger.completion(due, latest),
            claim,
            attempt: RunAttempt {
                job: job.clone(),
                due,
            },
        })
    }

    /// Returns the time at which the run was due. It is the same on each machine and in each
    /// attempt, so it can serve as an idempotency key.
    #[must_use]
    pub fn due(&self) -> SystemTime {
        self.attempt.due.time()
    }

    /// Returns the fencing token, which is higher than those of all runs and attempts of the job
    /// that began earlier.
    ///
    /// So a resource rejects the writes of a run once a later one has written to it. If runs may
    /// overlap, give each of them a resource of its own.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.claim.token()
    }

    /// Returns the due time of the oldest run that is left out, because it is too old to be
    /// [caught up](Job::catch_up).
    ///
    /// Each run reports that gap, until one of them has finished.
    #[must_use]
    pub fn skipped(&self) -> Option<SystemTime> {
        self.skipped.map(Date::time)
    }

    /// Returns a future that resolves when the run's lease is over, so that another machine may
    /// take it over; see [`Lease::lost`].
    pub fn lost(&self) -> Lost {
        self.claim.lost()
    }

    /// Records that the run is finished, so that no machine begins it again.
    ///
    /// # Errors
    ///
    /// [`JobError::Lapsed`] and [`JobError::Unrecorded`]. After both, go on with the next run.
    pub fn finish(self) -> Result<(), JobError> {
        blocking(self.finish_with(WaitForAnswer::Block))
    }

    /// Like [`finish`](Self::finish), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped after its first poll, the job goes on as after
    /// [`Unrecorded`](JobError::Unrecorded).
    pub async fn finish_async(self) -> Result<(), JobError> {
        self.finish_with(WaitForAnswer::Yield).await
    }

    async fn finish_with(self, wait: WaitForAnswer) -> Result<(), JobError> {
        let token = self.token();
        let done = Done {
            claim: self.claim,
            completion: self.completion,
            lifetime: self.lifetime,
        };
        let recorded = self.attempt.job.record(done, wait).await;
        let claim = recorded.map_err(JobError::Unrecorded)?;
        let released = match wait {
            WaitForAnswer::Yield => claim.release_async().await,
            _ => claim.release(),
        };
        match released {
            // The coordinator keeps trying.
            Ok(()) | Err(ReleaseError::Unanswered) => Ok(()),
            Err(_) => Err(JobError::Lapsed { token }),
        }
    }
}

impl Job {
    /// Adds the marks of a run, and returns its claim. If that fails or is cancelled, the job
    /// keeps the run for its next call.
    async fn record(
        &self,
        done: Done,
        wait: WaitForAnswer,
    ) -> Result<Lease<'static>, AcquireError> {
        let mut done = scopeguard::guard(done, |done| self.memory.lock().unrecorded.push(done));
        let mut retries = 1..MARK_ATTEMPTS;
        while let Some(&mark) = done.completion.marks.last() {
            match self.mark(mark, done.lifetime, wait).await {
                Ok(()) => _ = done.completion.marks.pop(),
                Err(AcquireError::Unanswered) if retries.next().is_some() => {}
                Err(error) => return Err(error),
            }
        }
        let done = ScopeGuard::into_inner(done);
        for token in done.completion.covered {
            // If it stays, the next run covers it too.
            self.locks.release_in_background(self.key(), token);
        }
        Ok(done.claim)
    }

    pub(super) async fn record_earlier_runs(
        &self,
        wait: WaitForAnswer,
    ) -> Result<(), AcquireError> {
        let next = || self.memory.lock().unrecorded.pop();
        while let Some(done) = next() {
            drop(self.record(done, wait).await?);
        }
        Ok(())
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run")
            .field("due", &self.due())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
