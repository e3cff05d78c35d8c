//! Why the keyspace refuses an operation.

use std::{fmt, io};

use crate::{AcquireError, RenewError};

/// The name's value is of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongType;

/// Why a lock was not granted, or not changed.
#[derive(Debug)]
pub(crate) enum LockError {
    /// Another client has it, or may have it.
    Held,
    Acquire(AcquireError),
    Renew(RenewError),
    Storage(io::Error),
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held => f.write_str("the lock is held"),
            Self::Acquire(error) => error.fmt(f),
            Self::Renew(error) => error.fmt(f),
            Self::Storage(error) => {
                write!(f, "the lock can't be saved, and was not granted: {error}")
            }
        }
    }
}

impl From<io::Error> for LockError {
    fn from(error: io::Error) -> Self {
        Self::Storage(error)
    }
}

impl From<AcquireError> for LockError {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Held { .. } | AcquireError::Delayed { .. } => Self::Held,
            error => Self::Acquire(error),
        }
    }
}
