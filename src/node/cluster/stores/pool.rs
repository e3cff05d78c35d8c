//! The connection pool of a store behind a network.
//!
//! A member calls its store from two threads, and a keep-alive must not wait behind a slow call. So
//! there are two connections, each with a runtime that the calling thread drives. The store starts
//! no thread.
//!
//! A call holds one connection until it returns. It takes its preferred one if that is free, else
//! the other one: two threads never wait for each other. Keep-alives prefer the first connection,
//! and all other calls the second. Only the first watches the log.
//!
//! A third connection is only for the appends of a journal, which has its own thread. Without a
//! journal it never connects.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::node::cluster::{SessionId, StoreError};
use crate::reservation::remote::retry::{Fault, Retrying};
use crate::reservation::remote::runtime::CallerRuntime;
use crate::reservation::remote::{check_name, deadline_after};
use crate::reservation::{ConnectError, ReservationError};

/// How long a call may take unless set.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to the store. Its methods make one attempt each.
pub(super) trait PooledConnection: Retrying + Send {
    /// Sets how long the next calls may take.
    fn set_timeout(&mut self, timeout: Duration);

    /// Returns when the log has an entry above `after`. It may be cancelled at any `await`.
    async fn watch(&mut self, after: u64) -> Result<(), Fault>;
}

pub(super) struct Pool<L> {
    pair: [Mutex<PoolSlot<L>>; 2],
    journal: Mutex<PoolSlot<L>>,
    timeout: Duration,
}

/// A connection, and the runtime on which its calls block.
struct PoolSlot<L> {
    connection: L,
    runtime: CallerRuntime,
}

impl<L> PoolSlot<L> {
    fn new(connection: L) -> Mutex<Self> {
        Mutex::new(Self {
            connection,
            runtime: CallerRuntime::default(),
        })
    }
}

impl<L: PooledConnection> Pool<L> {
    /// Connects to nothing yet.
    pub(super) fn new(timeout: Duration, connection: impl Fn(Duration) -> L) -> Self {
        let timeout = bounded(timeout);
        Self {
            pair: [
                PoolSlot::new(connection(timeout)),
                PoolSlot::new(connection(timeout)),
            ],
            journal: PoolSlot::new(connection(timeout)),
            timeout,
        }
    }

    /// Makes attempts until one succeeds or fails permanently, within the timeout.
    pub(super) fn call<T: Send>(
        &self,
        attempt: impl AsyncFnMut(&mut L) -> Result<T, Fault> + Send,
    ) -> Result<T, StoreError> {
        self.run(1, self.timeout, attempt)
    }

    /// Like [`call`](Self::call), on the connection of the journal.
    pub(super) fn call_for_journal<T: Send>(
        &self,
        attempt: impl AsyncFnMut(&mut L) -> Result<T, Fault> + Send,
    ) -> Result<T, StoreError> {
        let Some(mut guard) = self.journal.try_lock_for(self.timeout) else {
            return Err(StoreError::unavailable(
                "another thread uses the journal's connection",
            ));
        };
        Self::run_on(&mut guard, self.timeout, attempt)
    }

    /// Opens a session: `prepare` is tried again and again, and `publish` once.
    ///
    /// A second `publish` could succeed while the first is still under way. The first could then
    /// bring the session back after its end, when other members have taken its shards.
    pub(super) fn open(
        &self,
        prepare: impl AsyncFnMut(&mut L) -> Result<(), Fault> + Send,
        mut publish: impl AsyncFnMut(&mut L) -> Result<(), Fault> + Send,
    ) -> Result<(), StoreError> {
        // On the connection of the keep-alives, whose shorter timeout then need not cover a login.
        self.run(0, self.timeout, prepare)?;
        let mut is_first = true;
        let published = self.run(0, self.timeout, async |connection| {
            if !std::mem::take(&mut is_first) {
                return Ok(false);
            }
            publish(connection).await.map(|()| true)
        });
        if published? {
            Ok(())
        } else {
            Err(StoreError::unavailable(
                "the connection failed while the session was opened",
            ))
        }
    }

    /// Gives up after a quarter of the term. An attempt says whether the session lives.
    pub(super) fn keep_alive(
        &self,
        term: Duration,
        attempt: impl AsyncFnMut(&mut L) -> Result<bool, Fault> + Send,
    ) -> Result<(), StoreError> {
        let lives = self.run(0, bounded(term / 4).min(self.timeout), attempt)?;
        if lives {
            Ok(())
        } else {
            Err(StoreError::SessionEnded)
        }
    }

    pub(super) fn wait(&self, after: u64, timeout: Duration) -> bool {
        let until = deadline_after(timeout);
        if let Some(mut guard) = self.pair[0].try_lock_until(until.into_std()) {
            let PoolSlot {
                connection,
                runtime,
            } = &mut *guard;
            connection.set_timeout(self.timeout);
            let watched = runtime.block_on(|| async {
                Ok(tokio::time::timeout_at(until, connection.watch(after)).await)
            });
            if let Ok(Ok(Ok(()))) = watched {
                return true;
            }
        }
        // After an error, so that the caller does not spin. The next keep-alive replaces a broken
        // connection.
        std::thread::sleep(until.into_std().saturating_duration_since(Instant::now()));
        false
    }

    fn run<T: Send>(
        &self,
        preferred: usize,
        timeout: Duration,
        attempt: impl AsyncFnMut(&mut L) -> Result<T, Fault> + Send,
    ) -> Result<T, StoreError> {
        let Some(mut guard) = self.take(preferred, timeout) else {
            return Err(StoreError::unavailable(
                "other threads use both connections",
            ));
        };
        Self::run_on(&mut guard, timeout, attempt)
    }

    fn run_on<T: Send>(
        slot: &mut PoolSlot<L>,
        timeout: Duration,
        attempt: impl AsyncFnMut(&mut L) -> Result<T, Fault> + Send,
    ) -> Result<T, StoreError> {
        let PoolSlot {
            connection,
            runtime,
        } = slot;
        connection.set_timeout(timeout);
        let answer = runtime.block_on(|| async { Ok(connection.attempts(attempt).await) });
        answer
            .map_err(|error| StoreError::unavailable(reason(error)))?
            .map_err(store_error)
    }

    fn take(&self, preferred: usize, timeout: Duration) -> Option<MutexGuard<'_, PoolSlot<L>>> {
        let first = &self.pair[preferred];
        let second = &self.pair[1 - preferred];
        // Only a third thread waits, and not for the connection that may be in a long `wait`.
        let free = first.try_lock().or_else(|| second.try_lock());
        free.or_else(|| self.pair[1].try_lock_for(timeout))
    }
}

/// What a connection's earlier appends have removed, so that most need not remove anything.
#[derive(Default)]
pub(super) struct Removed(Option<(SessionId, u64)>);

impl Removed {
    pub(super) fn new(session: SessionId, below: u64) -> Self {
        Self(Some((session, below)))
    }

    /// The number below which the records of that stream are removed, if that is known.
    pub(super) fn below(&self, session: SessionId) -> Option<u64> {
        let (known, below) = self.0?;
        (known == session).then_some(below)
    }
}

/// Zero would mean no limit to `PostgreSQL`, and a deadline has to fit the clock.
pub(super) fn bounded(timeout: Duration) -> Duration {
    timeout.clamp(Duration::from_millis(1), Duration::from_hours(24))
}

pub(super) fn store_error(fault: Fault) -> StoreError {
    match fault {
        // Each server was tried, since another one might have had a good certificate.
        Fault::Transient(reason) if reason.contains("invalid peer certificate") => {
            StoreError::refused(reason)
        }
        Fault::Transient(reason) => StoreError::unavailable(reason),
        Fault::Final(error) => StoreError::refused(reason(error)),
    }
}

/// The cause of an error, without its text about reservations.
fn reason(error: ReservationError) -> String {
    match error {
        ReservationError::Unavailable { reason }
        | ReservationError::Corrupt { reason }
        | ReservationError::Storage { reason } => reason,
        other => other.to_string(),
    }
}

/// Stored content that no member has written.
pub(super) fn foreign(what: &str) -> Fault {
    let reason = format!("{what} was not written by a member: give the cluster another name");
    Fault::Final(ReservationError::Corrupt { reason })
}

/// With a slash, the keys of one cluster could lie among those of another.
pub(super) fn check_cluster(name: &str) -> Result<(), ConnectError> {
    check_name("cluster", name)?;
    if name.contains('/') {
        return Err(ConnectError::Name {
            what: "cluster",
            name: name.to_owned(),
            reason: "it has a slash".to_owned(),
        });
    }
    Ok(())
}
