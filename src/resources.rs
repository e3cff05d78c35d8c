//! Resources that check fencing tokens: PostgreSQL, SQLite, Redis, files and object stores.
//!
//! A lease can't stop a holder that was paused past its end; only the resource can, by comparing
//! fencing tokens. [`Fenced`](crate::Fenced) does it in memory. This module does it for resources
//! that outlive a process. It has the exact statements, as constants to be pasted and adapted, and
//! for each resource a `read` and a `write` that execute them.
//!
//! | module | one step, because | feature of its functions |
//! |---|---|---|
//! | [`postgres`] | it is one statement, or a trigger | `postgres` |
//! | [`sqlite`] | it is one statement, or a trigger | `sqlite` |
//! | [`redis`] | it is one script | `redis` |
//! | [`file`](mod@file) | the file is locked meanwhile | none |
//! | [`object`] | the store puts only over the version that was read | `object-store` |
//!
//! # The rules, the same everywhere
//!
//! **The token is stored with the data** and is compared in the step that writes. If the client
//! read and compared it first, a pause could come in between. If it were stored elsewhere, a crash
//! could.
//!
//! **Equal is accepted, lower is refused, higher is accepted and remembered.** One holder may write
//! many times.
//!
//! **A read on which a write depends presents the token too**, and raises the *fence*, the highest
//! token that the resource has seen. Otherwise this loses a write, though each write checks:
//!
//! ```text
//!   A, token 33              B, token 34              resource: balance 100, highest 33
//!   reads 100
//!   ... paused past its lease
//!                            granted 34, reads 100    an ordinary read: highest is still 33
//!   ... wakes up
//!   writes 110, token 33                              accepted: it has seen no higher token
//!                            writes 125, token 34     accepted: A's 10 are lost
//! ```
//!
//! Reading for other purposes, such as showing the value, needs no token.
//!
//! **A value that was never written has a fence as well.** If a read finds nothing, it leaves an
//! empty row, field or file with its token, for the same reason.
//!
//! **Deleting forgets the fence**, and then the oldest holder is accepted again. Empty the value
//! instead. Delete such remains when no holder of that time can still be paused: after days, not
//! seconds.
//!
//! **The fence is as durable as the resource.** A failover to a replica that lags behind forgets
//! it, like the data.
//!
//! **After a write that failed, write or sync again before you rely on its token.** The token may
//! be visible without being durable, and a crash would then take it back.
//!
//! # Resources that break the rules
//!
//! Some servers are set up so that none of this holds. The functions here notice, and name the
//! remedy:
//!
//! - [`WriteIgnored`](ResourceError::WriteIgnored): a trigger or a policy of the database drops
//!   writes without an error.
//! - [`ConditionIgnored`](ResourceError::ConditionIgnored): an object store ignores the condition
//!   of a put.
//! - [`NotDurable`](ResourceError::NotDurable): Redis or PostgreSQL is set up to forget tokens.

use std::error::Error;
use std::fmt;

use crate::fence::StaleToken;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
use crate::types::FencingToken;

pub mod file;
pub mod object;
pub mod postgres;
pub mod redis;
pub mod sqlite;

/// Why a read or a write of a resource failed.
///
/// ```
/// use tenure::resources::ResourceError;
/// use tenure::{Fenced, FencingToken};
///
/// let fenced = Fenced::with_highest(100, Some(FencingToken::new(34)?));
/// let refused = fenced.write(FencingToken::new(33)?, |_| ()).unwrap_err();
/// let error: ResourceError<std::io::Error> = refused.into();
/// assert_eq!(error.stale().unwrap().highest.get(), 34);
/// # Ok::<(), tenure::TokenError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResourceError<E> {
    /// The resource has seen a higher token: the lease is over, and nothing was read or written.
    Stale(StaleToken),
    /// Any other error. A write that fails so may have been done. Doing it again with the same
    /// token is safe if it sets the value, and does not add to it.
    Failed(E),
    /// The database accepted the statement and changed no row, although the token is not stale.
    ///
    /// Something in the database drops the write:
    ///
    /// - a policy of row-level security that lets this role see the row and not change it: change
    ///   the policy, or write as a role that it admits;
    /// - a trigger that returns `NULL` (PostgreSQL) or runs `RAISE(IGNORE)` (SQLite), or a rule:
    ///   let it raise an error instead, or remove it from this table.
    ///
    /// Trying again does not help. (A write that would change nothing is `Ok`, even if a trigger
    /// drops it.)
    WriteIgnored,
    /// The object store ignores the condition of a put, so a stale writer could overwrite a later
    /// one.
    ///
    /// Nothing was written to the object. Use a store that honours `If-Match` and `If-None-Match`,
    /// or upgrade this one to a version that does.
    ConditionIgnored,
    /// The object store refused a put that may have been done all the same, and has seen a higher
    /// token since.
    ///
    /// Clients retry a put if its answer is lost. If the first one was done, the store refuses the
    /// second. The lease is over. Acquire it again, and check the stored value before you do the
    /// work again.
    OutcomeUnknown(StaleToken),
    /// The server may forget tokens. Nothing was read or written.
    NotDurable(NotDurable),
}

/// Why a server may forget tokens, and accept a stale one afterwards.
///
/// Its text names the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotDurable {
    /// Redis has `appendonly no`, which is its default: a restart forgets every write since the
    /// last snapshot, or all.
    AppendOnlyOff,
    /// Redis has a `maxmemory`, and `maxmemory-policy` lets it evict keys that have no expiry.
    EvictsKeys,
    /// PostgreSQL has `fsync = off`: see [servers without it](postgres#servers-without-fsync).
    FsyncOff,
    /// PostgreSQL has synchronous standbys, and `postgres::drive` does not run the connection.
    NotDriven,
}

impl fmt::Display for NotDurable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AppendOnlyOff => {
                "this Redis server does not log its writes, so a restart forgets fencing tokens and stale writers \
                 are let in; set `appendonly yes` (`CONFIG SET appendonly yes`, then `CONFIG REWRITE`)"
            }
            Self::EvictsKeys => {
                "this Redis server evicts any key when its memory is full, so it forgets fencing tokens and stale \
                 writers are let in; set `maxmemory-policy noeviction`, or one of the `volatile-` policies"
            }
            Self::FsyncOff => {
                "this PostgreSQL server does not sync its writes, so a crash of its machine forgets fencing tokens \
                 and outcomes; set `fsync = on`"
            }
            Self::NotDriven => {
                "this connection would miss the warning that a commit has not reached the synchronous standby; \
                 spawn `tenure::resources::postgres::drive(connection, drop)` in place of `connection`"
            }
        })
    }
}

impl<E> ResourceError<E> {
    /// The two tokens, if that is why.
    pub const fn stale(&self) -> Option<StaleToken> {
        match self {
            Self::Stale(stale) => Some(*stale),
            _ => None,
        }
    }

    /// Converts the error in [`Failed`](Self::Failed), and keeps all other variants.
    fn map_failure<F>(self, map: impl FnOnce(E) -> F) -> ResourceError<F> {
        match self {
            Self::Stale(stale) => ResourceError::Stale(stale),
            Self::Failed(error) => ResourceError::Failed(map(error)),
            Self::WriteIgnored => ResourceError::WriteIgnored,
            Self::ConditionIgnored => ResourceError::ConditionIgnored,
            Self::OutcomeUnknown(stale) => ResourceError::OutcomeUnknown(stale),
            Self::NotDurable(why) => ResourceError::NotDurable(why),
        }
    }
}

impl<E> From<StaleToken> for ResourceError<E> {
    fn from(stale: StaleToken) -> Self {
        Self::Stale(stale)
    }
}

impl<E: fmt::Display> fmt::Display for ResourceError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale(stale) => stale.fmt(f),
            Self::Failed(error) => write!(
                f,
                "the resource failed: {error}; a write may or may not have been done"
            ),
            Self::WriteIgnored => f.write_str(
                "the database changed no row, although the fencing token is not stale: row-level security, a rule, \
                 or a trigger that returns NULL or runs RAISE(IGNORE) drops the write; let this role change the \
                 row, and let triggers raise an error instead",
            ),
            Self::ConditionIgnored => f.write_str(
                "the object store ignores the conditions of puts (If-Match, If-None-Match), so a stale writer \
                 could overwrite a later one; nothing was written: use a store that honours them",
            ),
            Self::OutcomeUnknown(StaleToken {
                presented, highest, ..
            }) => write!(
                f,
                "it is not known whether the write with fencing token {presented} was done before token {highest} \
                 was seen: the store refused the put, perhaps because an earlier attempt had succeeded; acquire \
                 the lease again, and look at what is stored before you do the work again"
            ),
            Self::NotDurable(why) => why.fmt(f),
        }
    }
}

impl<E: Error + 'static> Error for ResourceError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Failed(error) => Some(error),
            _ => None,
        }
    }
}

/// How often a statement is tried that changes no row, before the database is said to ignore it.
///
/// A row that is deleted or inserted between two statements explains one attempt. Another client
/// that does nothing else can explain ten in a row, now and then.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
const ATTEMPTS: u32 = 30;

/// The row's fence after a statement that changed no row, though its token is not stale.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unchanged {
    /// There is no such row.
    Missing,
    /// The row's fence is the token already.
    Same,
    /// The row's fence is below the token.
    Lower,
}

/// Judges a statement that changed no row by the fence of that row, if there is one.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
fn judge<E>(fence: Option<i64>, token: FencingToken) -> Result<Unchanged, ResourceError<E>> {
    match fence.map(FencingToken::try_from) {
        None => Ok(Unchanged::Missing),
        Some(Ok(highest)) if highest > token => Err(ResourceError::Stale(StaleToken {
            presented: token,
            highest,
        })),
        Some(Ok(highest)) if highest == token => Ok(Unchanged::Same),
        Some(_) => Ok(Unchanged::Lower),
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
