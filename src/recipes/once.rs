//! Operations that run once for each idempotency key, despite retries and concurrent callers.
//!
//! [`Once`] has the outcomes in memory. [`postgres`] and [`sqlite`] keep them in a table, in the
//! transaction of the operation itself.

mod calls;
mod marks;
mod outcomes;
pub mod postgres;
pub mod sqlite;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use self::marks::Codec;
use self::outcomes::{Call, OnceRun, Outcomes};
use super::keys::{RecipeKey, try_with};
use super::timer::within;
use crate::manager::coordinated::as_timeout;
use crate::manager::remote::WaitForAnswer;
use crate::resources::NotDurable;
use crate::{AcquireError, FencingToken, Key, Lease, LockManager, OwnerId};

/// How long outcomes are kept by default.
const KEPT: Duration = Duration::from_hours(24);

/// How often a caller waits for a new lease, if its lease expires while another process has the
/// database's lock. After that it continues, since the database keeps other callers out, and the
/// TTL may be too short for any attempt.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
const NEW_TURNS: u32 = 3;

type Fingerprint = Arc<[u8]>;

/// Runs an operation once for each idempotency key, and gives its outcome to later callers.
///
/// The first caller with a key runs its operation, and holds a lease meanwhile. The others wait,
/// and get the same outcome. So does a later caller: a client that retries because the response was
/// lost is not charged twice.
///
/// - If the operation succeeds, its outcome is kept for a day, or for [`keep_for`](Self::keep_for).
/// - If it fails or panics, nothing is kept, and the next caller runs its own.
/// - If it takes longer than the TTL, the next caller runs its own as well, with a higher fencing
///   token.
///
/// In the last case two operations may run concurrently. So pass the token of the lease along with
/// each write, to a resource that rejects lower ones ([`Fenced`](crate::Fenced)). Or
/// [renew](Lease::renew) the lease while the operation runs, each time a third of the
/// [remaining](Lease::remaining) time has passed.
///
/// No operation begins after one has succeeded, however late. The success with the highest token
/// counts, as its writes do at the resource. So callers wait for later operations that are under
/// way, even if their leases are over: for as long again as the success took, plus one or two TTLs.
/// Then they fail with [`StillRunning`](OnceError::StillRunning). Only clones know of each other's
/// operations that are under way. Of another `Once`, a late caller learns only a finished success,
/// and then fails with [`Overtaken`](OnceError::Overtaken).
///
/// If the manager's authority lease is shorter than the TTL, the manager renews the lease up to the
/// TTL.
///
/// An outcome that should not be retried, such as a card that was declined, is a success for this
/// purpose: let `T` say so.
///
/// # Where outcomes are kept
///
/// - [`run`](Self::run) and [`run_async`](Self::run_async) keep them in memory, for all clones.
///   Any other `Once` of that name, on this manager or on any node of its cluster, runs nothing
///   meanwhile. It gets the outcome if both [share](Self::share_outcomes) their outcomes, and
///   otherwise fails with [`AlreadyDone`](OnceError::AlreadyDone).
/// - `run_in_postgres` and `run_in_sqlite` keep them in a table. The operation's changes and its
///   outcome commit atomically, in one transaction.
///
/// On a [`Node`](crate::Node), `run` marks each success by a lease that lasts as long as the
/// outcome is kept. It costs two further requests, and survives whatever a lease survives. A
/// process that crashes or is cut off between its operation and that mark can't tell the others, so
/// the operation runs again. Only a transaction rules that out.
///
/// If the node refuses the mark, for example in a full shard, the caller keeps the operation's own
/// lease for that time instead. Other callers then wait for it.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::Once;
///
/// let locks = LockManager::new();
/// let payments = Once::new(&locks, "payments", Duration::from_secs(30));
/// let charge = |receipt: &str| {
///     payments.run("order 42", |lease| {
///         println!("charged under token {}", lease.token());
///         Ok::<_, std::io::Error>(receipt.to_owned())
///     })
/// };
/// assert_eq!(charge("receipt 1")?, "receipt 1");
/// // The client has missed the response, and retries.
/// assert_eq!(charge("receipt 2")?, "receipt 1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Once<T> {
    locks: LockManager,
    name: Arc<str>,
    ttl: Duration,
    kept: Duration,
    max_wait: Option<Duration>,
    fingerprint: Option<Fingerprint>,
    /// Set if outcomes are shared.
    codec: Option<Codec<T>>,
    #[cfg(feature = "sqlite")]
    allows_savepoints: bool,
    outcomes: Arc<Mutex<Outcomes<T>>>,
}

impl<T> Clone for Once<T> {
    fn clone(&self) -> Self {
        Self {
            locks: self.locks.clone(),
            name: Arc::clone(&self.name),
            ttl: self.ttl,
            kept: self.kept,
            max_wait: self.max_wait,
            fingerprint: self.fingerprint.clone(),
            codec: self.codec,
            #[cfg(feature = "sqlite")]
            allows_savepoints: self.allows_savepoints,
            outcomes: Arc::clone(&self.outcomes),
        }
    }
}

/// Without outcomes, which may be secret.
impl<T> fmt::Debug for Once<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once")
            .field("name", &self.name)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

/// Why there is no outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnceError<E> {
    /// The operation has failed. Nothing is kept, so the next call runs it again.
    Failed(E),
    /// The operation has succeeded in another process, or through another [`Once`] of that name,
    /// which has its outcome. This call has run nothing.
    ///
    /// The outcome was not [shared](Once::share_outcomes), is too long for that, or can't be
    /// decoded here.
    AlreadyDone,
    /// The lease that keeps other callers out could not be acquired.
    Acquire(AcquireError),
    /// The operation took longer than its lease. Another caller has retried it meanwhile, and has
    /// failed or hangs.
    ///
    /// That run may have overwritten a part of this one's writes. The next call runs nothing, and
    /// returns the outcome of the success with the highest token.
    Overtaken {
        /// The token of the lease that was over.
        token: FencingToken,
    },
    /// The key was used for a request with another [fingerprint](Once::with_fingerprint).
    KeyReused,
    /// The operation has returned `Ok`, but its transaction had been rolled back. Nothing is kept,
    /// so the next call runs it again.
    RolledBack,
    /// An operation has succeeded, but one with a higher token is overdue and may still replace its
    /// outcome. This call has run nothing. Calls with this key fail until that operation ends, or
    /// its future is dropped.
    StillRunning,
    /// The operation is done, but its stored outcome can't be read as a `T`. No call runs it again.
    Unreadable(E),
    /// The database, or the connection to it, may lose an outcome. This call has run nothing.
    NotDurable(NotDurable),
}

impl<E: fmt::Display> fmt::Display for OnceError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => {
                write!(f, "the operation has failed, and may run again: {error}")
            }
            Self::Unreadable(error) => write!(
                f,
                "the operation is done, but its outcome can't be read: use a type that fits the stored value: {error}"
            ),
            Self::Acquire(error) => error.fmt(f),
            Self::NotDurable(why) => why.fmt(f),
            Self::AlreadyDone => f.write_str(
                "the operation is done, but another caller has its outcome: read what it has stored, call \
                 `share_outcomes` on all machines, or keep longer outcomes in a database",
            ),
            Self::Overtaken { token } => write!(
                f,
                "the lease of token {token} was over before the operation was done, and another caller has begun anew: look \
                 at what is stored, and call again with a longer TTL"
            ),
            Self::KeyReused => f.write_str(
                "the idempotency key was used for another request: give each request a key of its own",
            ),
            Self::StillRunning => f.write_str(
                "the operation has succeeded, but a later run that may replace its outcome has not ended: call again \
                 later, and give the operation a timeout",
            ),
            Self::RolledBack => f.write_str(
                "the transaction was rolled back while the operation went on: let the operation return the errors of \
                 its statements, and call again",
            ),
        }
    }
}

impl<E: std::error::Error + 'static> std::error::Error for OnceError<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Failed(error) | Self::Unreadable(error) => Some(error),
            Self::Acquire(error) => Some(error),
            Self::AlreadyDone
            | Self::NotDurable(_)
            | Self::Overtaken { .. }
            | Self::KeyReused
            | Self::RolledBack
            | Self::StillRunning => None,
        }
    }
}

impl<T> Once<T> {
    /// Refuses the outcome of a request with another fingerprint.
    fn check<E>(&self, stored: Option<&[u8]>) -> Result<(), OnceError<E>> {
        match (self.fingerprint.as_deref(), stored) {
            (Some(own), Some(stored)) if own != stored => Err(OnceError::KeyReused),
            _ => Ok(()),
        }
    }

    /// Gives an operation that is about to begin its whole TTL.
    #[cfg(feature = "sqlite")]
    fn prolong(&self, lease: &Lease<'_>) {
        // A lease that is over is found when the outcome is stored.
        let _ = lease.renew(self.ttl);
    }

    fn key(&self, key: &str) -> RecipeKey {
        RecipeKey::new(&self.locks, &self.name_of(key))
    }

    fn name_of<'n>(&'n self, key: &'n str) -> (&'n str, &'n str, &'n str) {
        ("tenure::recipes/once", &self.name, key)
    }

    /// Waits until no other caller runs the operation. Each call is an owner of its own, so that
    /// none takes another one's lease for its own.
    async fn turn(&self, key: Key, wait: WaitForAnswer) -> Result<Lease<'_>, AcquireError> {
        let turn = self.locks.acquire(key, OwnerId::unique(), self.ttl);
        match (self.max_wait, wait) {
            (Some(Duration::ZERO), _) => try_with(turn, wait).await.map_err(as_timeout),
            (Some(limit), WaitForAnswer::Yield) => within(&self.locks, limit, turn).await?,
            (None, WaitForAnswer::Yield) => turn.await,
            (Some(limit), _) => turn.wait_timeout(limit),
            (None, _) => turn.wait(),
        }
    }
}

impl<T: Clone> Once<T> {
    /// If it waits by blocking the thread, it is ready at the first poll.
    async fn run_with<E>(
        &self,
        key: &str,
        wait: WaitForAnswer,
        operation: impl AsyncFnOnce(&Lease<'_>) -> Result<T, E>,
    ) -> Result<T, OnceError<E>> {
        let name = self.name_of(key);
        let RecipeKey { key, pin: _pin } = self.key(key);
        if let Some(outcome) = self.known(key) {
            return outcome;
        }
        let mark_key = RecipeKey::next_to(&self.locks, &name);
        let call = Call::arrive(self, key);
        let turn = async || {
            // Kept while this caller queues again; see `outcomes.rs`.
            let mut kept = None;
            loop {
                let lease = self.turn(key, wait).await.map_err(OnceError::Acquire)?;
                if !self.must_wait(key, lease.token())? {
                    return Ok(lease);
                }
                drop(kept.replace(lease));
            }
        };
        let (lease, run) = loop {
            let lease = turn().await?;
            let mark = self.read_mark(&mark_key, wait).await;
            if let Some(outcome) = call.answer() {
                return outcome;
            }
            match mark.map_err(OnceError::Acquire)? {
                // A clone has set it just now, and its outcome is about to be final.
                Some(_) if call.has_success() => continue,
                Some(mark) => return self.outcome_in(&mark),
                None => renew(&lease, self.ttl, wait).await,
            }
            if let Some(run) = OnceRun::begin(&call, lease.token())? {
                break (lease, run);
            }
            if let Some(outcome) = call.answer() {
                return outcome;
            }
        };
        let outcome = operation(&lease).await.map_err(OnceError::Failed)?;
        let token = lease.token();
        // Another `Once` may have had its turn meanwhile. A clone is left to `outcomes.rs`.
        if lease.deadline() <= self.locks.now()
            && let Ok(Some(mark)) = self.read_mark(&mark_key, wait).await
            && !call.has_success()
        {
            let later = self.outcome_in::<E>(&mark).ok();
            let later = later.filter(|_| mark.run() > Some(token));
            return later.ok_or(OnceError::Overtaken { token });
        }
        run.finish(outcome);
        let mark = self.own_mark(|| run.success());
        let _lease = if self.set_mark(&mark_key, mark, &lease, wait).await {
            Some(lease)
        } else {
            // Without a mark, only the lease keeps other callers from running it again.
            let kept = self.locks.engine().time.nearest_ttl(self.kept);
            renew(&lease, kept, wait).await;
            let _ = lease.detach();
            None
        };
        // The run has to end before the lease, or the next caller would wait for it.
        let run = { run };
        if let Some(outcome) = run.answer() {
            return outcome;
        }
        // A later run is under way.
        let _turn = turn().await;
        run.answer().unwrap_or(Err(OnceError::Overtaken { token }))
    }
}

/// Renews the lease of a turn. One that is over is found when the outcome is stored.
async fn renew(lease: &Lease<'_>, ttl: Duration, wait: WaitForAnswer) {
    let _ = match wait {
        WaitForAnswer::Yield => lease.renew_async(ttl).await,
        _ => lease.renew(ttl),
    };
}
