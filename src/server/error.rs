//! The error of the public API.

use std::{fmt, io};

/// Why a server could not start, had to stop, or could not shut down gracefully. Its text says what
/// to do, and never has a password or a private key.
#[derive(Debug)]
pub struct ServerError {
    kind: ErrorKind,
    option: Option<&'static str>,
    message: String,
}

/// The category of a [`ServerError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option has an invalid or unsafe value.
    InvalidOption,
    /// An address or a Unix socket can't be bound.
    Listen,
    /// The certificate or the private key can't be read or used.
    Tls,
    /// Another server uses the data directory.
    InUse,
    /// A file of the data directory is damaged or missing, or the files are copies. The directory
    /// needs `tenure serve --repair`.
    Damaged,
    /// The data directory can't be read or written.
    Storage,
    /// The cluster's store can't be reached, or the cluster or group has other settings than this
    /// node.
    Cluster,
    /// There is no Tokio runtime, or it has shut down.
    Runtime,
}

impl ServerError {
    /// The category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The option at fault, if there is one. It is spelled as in the configuration file of
    /// `tenure serve`, such as `max-clients`.
    #[must_use]
    pub fn option(&self) -> Option<&str> {
        self.option
    }

    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            option: None,
            message: message.into(),
        }
    }

    pub(super) fn invalid(option: &'static str, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidOption, message).about(option)
    }

    pub(super) fn about(self, option: &'static str) -> Self {
        Self {
            option: Some(option),
            ..self
        }
    }

    /// The error of a task that was cancelled. A panic of the task goes on in the caller.
    pub(super) fn task(error: tokio::task::JoinError) -> Self {
        match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Self::new(
                ErrorKind::Runtime,
                "the server's runtime has shut down: shut the server down first",
            ),
        }
    }
}

/// An error of the data directory.
#[doc(hidden)]
impl From<io::Error> for ServerError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ResourceBusy => {
                Self::new(ErrorKind::InUse, error.to_string()).about("data")
            }
            _ => Self::new(ErrorKind::Storage, error.to_string()),
        }
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ServerError {}
