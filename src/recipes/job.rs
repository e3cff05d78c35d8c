//! Scheduled jobs: one machine does each run.
//!
//! | file | job |
//! |---|---|
//! | this file | [`Job`], its options, and its marks |
//! | `schedule.rs` | the dates at which runs are due |
//! | `ledger.rs` | the leases that say which runs are finished or under way, and their rules |
//! | `next_run.rs` | the choice of a run, and the wait for one |
//! | `run.rs` | the guard of a run, and its end |

mod error;
mod ledger;
mod next_run;
mod run;
mod schedule;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

pub use self::error::JobError;
use self::ledger::{Ledger, LedgerEntry};
pub use self::next_run::NextRun;
use self::run::Done;
pub use self::run::Run;
use self::schedule::Date;
pub use self::schedule::Schedule;
use super::keys::{RecipeKey, all_holders_of, prolong, try_to_keep};
use crate::manager::remote::WaitForAnswer;
use crate::{AcquireError, Key, LockManager, Timestamp, ToKey};

/// How many missed runs are caught up by default.
const CATCH_UP: usize = 100;

/// How long a job is remembered by default, after a run was due.
const KEPT: Duration = Duration::from_hours(7 * 24);

/// Most runs are finished so soon after they are due.
const USUAL_DELAY: Duration = Duration::from_mins(2);

/// Work that is due by a [`Schedule`], and that one of several machines does each time.
///
/// Each machine makes a job of the same name and schedule, and asks for the
/// [next run](Self::next_run) in a loop. One of them gets each [`Run`], does the work, and calls
/// [`finish`](Run::finish).
///
/// - **A finished run is not repeated.** Its name is its due time, so the machines need not agree
///   on the date. It begins when the first of their clocks has reached that time.
/// - **A downtime skips no run**, whether of the callers or of the locks. Missed runs are
///   [caught up](Self::catch_up), the oldest first.
/// - **A run that is not finished is taken over**: at once if its guard is dropped, and within the
///   TTL if its machine crashes. A machine that has dropped a run retries it only after a TTL.
/// - **A late run does not delay the next one** on another machine, unless the job runs
///   [one at a time](Self::one_at_a_time).
///
/// The first run of a new job is the first one that is due after the first call of `next_run`.
///
/// # Limits
///
/// A machine may crash after its work and before `finish`, or be cut off for longer than the TTL.
/// The run then happens again, with a higher token. So make the work idempotent, or pass the
/// [token](Run::token) along with each write, to a resource that rejects old ones
/// ([`Fenced`](crate::Fenced)).
///
/// The job's state is in leases. So it survives moves, failovers with a journal, and checkpoints;
/// runs that were finished after a checkpoint are repeated. If the state is lost or
/// [forgotten](Self::keep_for), the job begins anew, and catches nothing up.
///
/// A machine whose date is far ahead finishes the runs up to that date. Correct its date, and
/// [revoke](LockManager::revoke) the job's [`key`](Self::key).
///
/// # Cost
///
/// A job has one lease, and one more for each run that is under way or was finished before an
/// earlier one. A run takes seven requests. Each waiting caller looks the job up when a run is due
/// or ends, once a minute, and about once in a TTL during a run.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::{Job, Schedule};
///
/// let locks = LockManager::new();
/// let schedule = Schedule::every(Duration::from_millis(20));
/// let backups = Job::new(&locks, "backup", schedule, Duration::from_secs(10));
/// for _ in 0..3 {
///     let run = backups.next_run().wait()?; // or `.await`
///     println!("backing up for {:?}, with token {}", run.due(), run.token());
///     run.finish()?;
/// }
/// # Ok::<(), tenure::recipes::JobError>(())
/// ```
#[derive(Clone)]
pub struct Job {
    locks: LockManager,
    key: RecipeKey,
    schedule: Schedule,
    ttl: Duration,
    catch_up: usize,
    kept: Duration,
    time_limit: Duration,
    is_one_at_a_time: bool,
    date: Option<Arc<dyn Fn() -> SystemTime + Send + Sync>>,
    memory: Arc<Mutex<JobMemory>>,
}

/// The knowledge that a job and its clones have beside the ledger.
#[derive(Default)]
struct JobMemory {
    /// A new job begins there, even if its first calls get no answer.
    first_call: Option<Date>,
    /// A ledger that is missing from now on was lost. The runs since the first call may be done.
    has_seen_ledger: bool,
    /// The runs that were given up here, each with the time until which it is left to others.
    given_up: BTreeMap<Date, Timestamp>,
    /// The runs that are done, and whose marks are still missing.
    unrecorded: Vec<Done>,
}

/// How long a mark lasts. Both are twice the time for which it is needed.
#[derive(Clone, Copy)]
struct Lifetime {
    /// Until the next run replaces it.
    usual: Duration,
    /// Until the job may be forgotten. A lookup renews a mark that has less than half of this left.
    longest: Duration,
}

/// # Running a job
impl Job {
    /// Returns the job of that name. The lease of each run is renewed by itself, and ends `ttl`
    /// after its machine has crashed.
    ///
    /// In a cluster, choose the TTL [as for an election](super::Election#the-ttl-in-a-cluster).
    #[must_use]
    pub fn new(locks: &LockManager, name: impl ToKey, schedule: Schedule, ttl: Duration) -> Self {
        Self {
            locks: locks.clone(),
            key: RecipeKey::derived(locks, "job", locks.key(name), 0),
            schedule,
            ttl,
            catch_up: CATCH_UP,
            kept: KEPT,
            time_limit: Duration::MAX,
            is_one_at_a_time: false,
            date: None,
            memory: Arc::default(),
        }
    }

    /// Returns a request for the next run that this caller has to do. Await it, block on it, or try
    /// it once, like an [`Acquire`](crate::Acquire).
    pub fn next_run(&self) -> NextRun {
        NextRun::new(self.clone())
    }

    /// Returns the key of the job's leases, for [`LockManager::validate`] and
    /// [`LockManager::revoke`].
    ///
    /// A job does not lock its name. It keeps shared leases on this key: long ones as its record,
    /// and a short one for each run.
    #[must_use]
    pub fn key(&self) -> Key {
        self.key.key
    }
}

/// # Options
impl Job {
    /// Sets how many runs before the latest due one are still done. Default: 100.
    ///
    /// Older runs that are not finished are left out, and [`Run::skipped`] says so. With zero, one
    /// run stands for all that a downtime has missed. This also bounds the retries of a run that
    /// always fails. Give all machines the same number, since the lowest one takes effect.
    #[must_use]
    pub fn catch_up(mut self, runs: usize) -> Self {
        self.catch_up = runs;
        self
    }

    /// Begins a run only when all earlier ones are finished or left out, and none is under way.
    ///
    /// A run that takes too long or fails then delays the later ones. Set this on all machines.
    #[must_use]
    pub fn one_at_a_time(mut self) -> Self {
        self.is_one_at_a_time = true;
        self
    }

    /// Ends the lease of a run that has taken so long, so that it is taken over. Default: no limit.
    ///
    /// The manager can't know whether a run still works. Without a limit, one that hangs is never
    /// taken over.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Sets for how long the job is remembered if no machine asks for a run that is due. Default:
    /// seven days.
    ///
    /// It may be remembered for twice as long. If the manager's
    /// [`max_ttl`](crate::Builder::max_ttl) is too short for that, the job is remembered for at
    /// least half of that after its last lookup.
    #[must_use]
    pub fn keep_for(mut self, time: Duration) -> Self {
        self.kept = time;
        self
    }

    /// Sets the source of the date. Default: [`SystemTime::now`].
    ///
    /// On a [simulated](crate::Clock::is_simulated) clock, the default is the time of that clock,
    /// counted from 1970. So a test makes runs due by advancing its
    /// [`ManualClock`](crate::ManualClock).
    #[must_use]
    pub fn date_from(mut self, date: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.date = Some(Arc::new(date));
        self
    }
}

impl Job {
    fn now(&self) -> SystemTime {
        match &self.date {
            Some(date) => date(),
            None if self.locks.engine().time.is_simulated() => {
                UNIX_EPOCH + Duration::from_nanos(self.locks.now().as_nanos())
            }
            None => SystemTime::now(),
        }
    }

    /// The time until that date, or zero if it has passed.
    fn until(&self, date: Date) -> Duration {
        date.time().duration_since(self.now()).unwrap_or_default()
    }

    fn lifetime_of_marks(&self) -> Result<Lifetime, JobError> {
        let next = self.schedule.after(Date::of(self.now()))?;
        let until_next = next.map_or(Duration::ZERO, |next| self.until(next));
        let time = &self.locks.engine().time;
        let twice = |more| time.nearest_ttl(until_next.saturating_add(more).saturating_mul(2));
        let longest = twice(self.kept.max(self.ttl));
        Ok(Lifetime {
            usual: twice(USUAL_DELAY).min(longest),
            longest,
        })
    }

    /// A node keeps the record of a lease, even of a released one, until the deadline that it finds
    /// when the TTL of the request has passed. So a mark asks only for its usual lifetime, and gets
    /// the rest by its token. Otherwise each run would leave a record for weeks (I9).
    async fn mark(
        &self,
        mark: LedgerEntry,
        lifetime: Lifetime,
        wait: WaitForAnswer,
    ) -> Result<(), AcquireError> {
        let acquire = self.locks.acquire(self.key(), mark.owner(), lifetime.usual);
        let token = try_to_keep(acquire.shared(), wait).await?;
        prolong(&self.locks, self.key(), token, lifetime.longest, wait).await
    }

    async fn read(&self, wait: WaitForAnswer) -> Result<Option<Ledger>, AcquireError> {
        let holders = all_holders_of(&self.locks, self.key(), wait).await?;
        Ok(Ledger::of(&holders))
    }

    /// Reads the ledger, or begins one, and makes its marks last.
    async fn open(&self, wait: WaitForAnswer) -> Result<Ledger, JobError> {
        let now = Date::of(self.now());
        let first_call = *self.memory.lock().first_call.get_or_insert(now);
        let lifetime = self.lifetime_of_marks()?;
        let ledger = loop {
            if let Some(ledger) = self.read(wait).await? {
                break ledger;
            }
            let is_lost = self.memory.lock().has_seen_ledger;
            let floor = if is_lost { now } else { first_call };
            self.mark(LedgerEntry::Floor(floor), lifetime, wait).await?;
        };
        self.memory.lock().has_seen_ledger = true;
        let ttl = lifetime.longest;
        for mark in ledger.marks.iter().filter(|mark| mark.remaining < ttl / 2) {
            // After a failure, the next lookup tries again.
            let _ = prolong(&self.locks, self.key(), mark.token, ttl, wait).await;
        }
        Ok(ledger)
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("key", &self.key())
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
