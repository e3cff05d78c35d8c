//! The interface of an account, with or without a fence in front of it.

use std::error::Error;
use std::io;

use tenure::FencingToken;
use tenure::resources::ResourceError;

pub(super) const KEY: &str = "account/7";
pub(super) const OPENING_BALANCE: u64 = 100;

/// An error that is no part of the story. It ends the story with exit code 1.
pub(super) type Failure = Box<dyn Error + Send + Sync>;
/// The answer of an account. A stale token is part of the story, every other error ends it.
pub(super) type Answer<T> = Result<T, ResourceError<io::Error>>;

/// One account for one run.
pub(super) trait Account {
    /// The SQL statement that writes, if the account is in a database.
    fn statement(&self) -> Option<&'static str> {
        None
    }

    /// A holder's own way to the account.
    fn access(&self) -> Result<Box<dyn Access>, Failure>;

    /// The balance at the end of the story.
    fn balance(&self) -> Result<u64, Failure>;
}

/// One holder's way to the account: a connection of its own, as if it were on a machine of its own.
pub(super) trait Access: Send {
    /// Reads the balance.
    ///
    /// With a fence it counts as a use of the token: otherwise an older holder could still write
    /// between this read and the write that is computed from it.
    fn read(&mut self, token: FencingToken) -> Answer<u64>;

    /// Sets the balance to a value that was computed from an earlier read.
    fn write(&mut self, token: FencingToken, new: u64) -> Answer<()>;
}

#[cfg(feature = "cli")]
pub(super) fn failed(error: impl Into<Failure>) -> ResourceError<io::Error> {
    ResourceError::Failed(io::Error::other(error))
}

/// The same answer, with the database's error turned into one for the user.
#[cfg(feature = "cli")]
pub(super) fn convert<E: Error>(
    error: ResourceError<E>,
    describe: impl FnOnce(E) -> Failure,
) -> ResourceError<io::Error> {
    match error {
        ResourceError::Stale(stale) => ResourceError::Stale(stale),
        ResourceError::Failed(error) => failed(describe(error)),
        other => failed(other.to_string()),
    }
}
