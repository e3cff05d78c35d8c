//! The common part of all backends behind a network: options, and the connections that the stores
//! of a cluster use too.
//!
//! [`etcd`] and [`postgres`] connect, log in, choose among servers, and classify errors. [`retry`]
//! has the timeouts and retries, and [`runtime`] lets a thread wait for them. [`rest`] checks a
//! connection that has been idle. [`password`] and `tls` have the credentials, which may change.
//!
//! # How to write another backend
//!
//! 1. **A client** is one candidate's connection and the answers that it has had. It
//!    implements [`RemoteCandidate`]: each method makes one attempt, and [`Retrying::retry`] makes
//!    the further ones.
//! 2. **The options** have a field `candidate`, a [`CandidateOptions`], beside those that only this
//!    backend has. Their `connect` calls [`CandidateOptions::check`], makes the client, and has
//!    [`open`] connect it.
//! 3. **The public type** has a field `client`. [`backend!`] makes a [`Reservation`] of it.
//!    `reservation.rs` exports it with a feature of its own.
//!
//! The tests below have the shortest backend, a counter. [`conformance`](super::conformance) has
//! the tests that every backend has to pass; `tests/etcd_and_postgres/postgres.rs` runs them on a
//! real server.
//!
//! [`Reservation`]: super::Reservation

#[cfg(feature = "etcd")]
pub(crate) mod etcd;
pub(crate) mod password;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod rest;
pub(crate) mod retry;
pub(crate) mod runtime;
#[cfg(any(feature = "etcd-tls", feature = "postgres-tls"))]
mod tls;

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

use self::retry::{Fault, Retrying};
pub(super) use self::runtime::block_on;
#[cfg(any(feature = "etcd-tls", feature = "postgres-tls"))]
pub use self::tls::{Tls, TlsError};
use super::{Block, ReservationError};

/// The longest name of a shard or a candidate, in bytes: an etcd key and a `PostgreSQL`
/// notification hold it.
const LONGEST_NAME: usize = 512;

/// A dead holder keeps its shard for a term, so longer ones are mistakes.
const LONGEST_TERM: Duration = Duration::from_hours(24);

/// How long a new connection waits for the lookup of a name whose addresses are known. It is a
/// small part of a keep-alive's timeout.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(50);

/// Why a backend could not be set up.
///
/// ```
/// use std::time::Duration;
/// use tenure::reservation::ConnectError;
///
/// let error = ConnectError::Timeout {
///     timeout: Duration::from_secs(9),
///     term: Duration::from_secs(3),
/// };
/// assert!(error.to_string().contains("shorter"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectError {
    /// The backend can't keep an authority for such a time.
    Term {
        /// The term that was asked for.
        term: Duration,
        /// The shortest term of this backend; the longest is a day.
        shortest: Duration,
        /// Terms of this backend are whole multiples of that.
        step: Duration,
    },
    /// A call could outlast the authority, or may take no time at all.
    Timeout {
        /// The time limit that was asked for.
        timeout: Duration,
        /// The authority's term, below which it has to be.
        term: Duration,
    },
    /// The name of a shard, a candidate, a table or a prefix, or the address of a server, is
    /// unusable.
    Name {
        /// The kind of thing that it names.
        what: &'static str,
        /// The name as it was given.
        name: String,
        /// The fault in it.
        reason: String,
    },
    /// The server could not be asked, or its stored content is no reservation.
    Reservation(ReservationError),
    /// This version of etcd may end a lease early although it was renewed: then two managers grant
    /// at once.
    OldServer {
        /// Its address.
        server: String,
        /// Its version, as it says itself.
        version: String,
    },
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Term {
                term,
                shortest,
                step,
            } => write!(
                f,
                "{term:?} is not a valid term: give a multiple of {step:?}, from {shortest:?} to a day"
            ),
            Self::Timeout { timeout, term } => write!(
                f,
                "a time limit of {timeout:?} doesn't fit a term of {term:?}: give one that is above zero and \
                 shorter than the term, a third of it, say"
            ),
            Self::Name { what, name, reason } => {
                write!(f, "{name:?} does not name a {what}: {reason}")
            }
            Self::Reservation(error) => error.fmt(f),
            Self::OldServer { server, version } => write!(
                f,
                "etcd {version} at {server} may end a lease early although it was renewed, so that two managers \
                 grant at once: upgrade every server of the cluster to 3.4.31, 3.5.13 or later"
            ),
        }
    }
}

impl std::error::Error for ConnectError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Reservation(error) => Some(error),
            _ => None,
        }
    }
}

impl From<ReservationError> for ConnectError {
    fn from(error: ReservationError) -> Self {
        Self::Reservation(error)
    }
}

/// The options that all backends have.
#[derive(Clone, Debug)]
pub(super) struct CandidateOptions {
    pub(super) shard: String,
    /// Other candidates see this name while this one holds the shard.
    pub(super) name: String,
    /// For how long its authority lasts.
    pub(super) term: Duration,
    pub(super) timeout: Option<Duration>,
}

impl CandidateOptions {
    pub(super) fn new(shard: impl Into<String>) -> Self {
        Self {
            shard: shard.into(),
            name: format!("process {}", std::process::id()),
            term: Duration::from_secs(10),
            timeout: None,
        }
    }

    /// How long a call may take: a third of the term unless set, so that a second attempt fits in.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(self.term / 3)
    }

    /// Refuses names and times that can't work. Terms are multiples of `step`, from `shortest` to a
    /// day.
    pub(super) fn check(&self, shortest: Duration, step: Duration) -> Result<(), ConnectError> {
        check_name("shard", &self.shard)?;
        check_name("candidate", &self.name)?;
        let term = self.term;
        let timeout = self.timeout();
        let is_whole = term.as_nanos().is_multiple_of(step.as_nanos());
        if !is_whole || !(shortest..=LONGEST_TERM).contains(&term) {
            return Err(ConnectError::Term {
                term,
                shortest,
                step,
            });
        }
        // Below a millisecond, PostgreSQL would take the limit of a statement for none.
        if timeout < Duration::from_millis(1) || timeout >= term {
            return Err(ConnectError::Timeout { timeout, term });
        }
        Ok(())
    }
}

/// Names are not empty, have no control characters, and are not longer than a key may be.
pub(crate) fn check_name(what: &'static str, name: &str) -> Result<(), ConnectError> {
    let reason = if name.is_empty() {
        "it is empty"
    } else if name.len() > LONGEST_NAME {
        "it is longer than 512 bytes"
    } else if name.chars().any(char::is_control) {
        "it has control characters"
    } else {
        return Ok(());
    };
    Err(ConnectError::Name {
        what,
        name: name.to_owned(),
        reason: reason.to_owned(),
    })
}

/// One candidate's connection and the answers that it has had.
///
/// Methods that return a [`Fault`] make one attempt.
pub(super) trait RemoteCandidate: Retrying {
    /// Reads the shard, so that an error shows when it is opened.
    async fn check(&mut self) -> Result<(), Fault>;

    /// Waits up to `timeout` for the authority. Each step is a call of [`retry`](Retrying::retry).
    async fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError>;

    /// Says for how long the authority lasts, counted from when the call began.
    async fn keep_alive(&mut self) -> Result<Duration, Fault>;

    async fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, Fault>;

    async fn resign(&mut self) -> Result<(), Fault>;
}

/// Connects a client, and checks the shard.
pub(super) fn open<R: RemoteCandidate + Send>(mut client: R) -> Result<R, ReservationError> {
    block_on(|| client.retry(R::check))?;
    Ok(client)
}

/// Implements [`Reservation`](super::Reservation) for a type with a field `client`, a
/// [`RemoteCandidate`], and the setters for its options with a field `candidate`, a
/// [`CandidateOptions`].
///
/// The comments are added to the documentation of the two setters.
macro_rules! backend {
    ($backend:ident, $options:ident {
        $(#[$term:meta])* term,
        $(#[$timeout:meta])* timeout $(,)?
    }) => {
        const _: () = {
            use std::num::NonZeroU64;

            use $crate::reservation::Block;
            use $crate::reservation::remote::retry::Retrying;
            use $crate::reservation::remote::{RemoteCandidate, block_on};

            impl $options {
                /// For how long authority lasts, and so how long a dead holder keeps its shard: 10
                /// s unless set.
                ///
                $(#[$term])*
                pub fn term(mut self, term: Duration) -> Self {
                    self.candidate.term = term;
                    self
                }

                /// The name that others see while this candidate holds the shard; `process` and its
                /// number unless set.
                pub fn name(mut self, name: impl Into<String>) -> Self {
                    self.candidate.name = name.into();
                    self
                }

                /// How long a call may take: a third of the term unless set, and always below the
                /// term.
                ///
                /// Within it, an attempt with a transient failure is retried. A campaign may take
                /// that long for each of its steps, besides the time that it waits.
                $(#[$timeout])*
                pub fn timeout(mut self, timeout: Duration) -> Self {
                    self.candidate.timeout = Some(timeout);
                    self
                }
            }

            impl Reservation for $backend {
                fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError> {
                    block_on(|| self.client.campaign(timeout))
                }

                fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
                    block_on(|| self.client.retry(RemoteCandidate::keep_alive)).map(Some)
                }

                fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
                    block_on(|| {
                        let attempt = async |client: &mut _| RemoteCandidate::reserve(client, tokens).await;
                        self.client.retry(attempt)
                    })
                }

                /// If no server is reached in time, the authority ends with its term.
                fn resign(&mut self) {
                    let _ = block_on(|| self.client.retry(RemoteCandidate::resign));
                }
            }
        };
    };
}
pub(super) use backend;

/// The moment at which a wait of that length is over.
pub(crate) fn deadline_after(after: Duration) -> Instant {
    const FAR: Duration = Duration::from_hours(365 * 24);
    Instant::now() + after.min(FAR)
}

#[cfg(test)]
#[expect(unreachable_pub, reason = "the options of other backends are public")]
mod tests;
