//! Error replies. The first word of each is a code that clients match.

use crate::server::keyspace::{LockError, WrongType};
use crate::{AcquireError, RenewError};

pub(super) const SYNTAX: &str = "ERR syntax error";
pub(super) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const CLOSED: &str = "TRYAGAIN the shard is moving, or the server is shutting down";
pub(crate) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";
/// For a command that would overwrite a lock which a client may hold from before a crash.
pub(super) const RECOVERING: &str =
    "LOADING recovering from a crash: a client may still hold this lock";

/// An error reply.
pub(super) struct CommandError(pub(super) String);

impl CommandError {
    pub(super) fn wrong_arity(command: &str) -> Self {
        let name = command.to_lowercase();
        Self(format!(
            "ERR wrong number of arguments for '{name}' command"
        ))
    }
}

impl From<&str> for CommandError {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        WRONG_TYPE.into()
    }
}

impl From<LockError> for CommandError {
    fn from(error: LockError) -> Self {
        Self(reply_text(&error))
    }
}

/// The reply for an error. Its code tells the client whether a retry can help.
pub(crate) fn reply_text(error: &LockError) -> String {
    let code = match error {
        LockError::Held
        | LockError::Acquire(
            AcquireError::TokensNotReserved { .. } | AcquireError::AuthorityLost,
        )
        | LockError::Renew(RenewError::TokensNotReserved { .. } | RenewError::AuthorityLost) => {
            "TRYAGAIN"
        }
        LockError::Storage(_) => "MISCONF",
        LockError::Acquire(AcquireError::CapacityExceeded { .. }) => "OOM",
        LockError::Acquire(_) | LockError::Renew(_) => "ERR",
    };
    format!("{code} {error}")
}
