//! Errors in the options.

use std::fmt;
use std::path::PathBuf;

use crate::secrets::HIDDEN;

/// Why there are no options. It never contains a secret.
#[derive(Debug)]
pub(crate) enum Error {
    /// The file can't be read, or is not TOML.
    File { path: PathBuf, cause: String },
    /// The file of a secret can't be read.
    SecretFile { origin: String, cause: String },
    /// An option is unknown, has an invalid value, or contradicts another one.
    Invalid { origin: String, cause: String },
}

impl Error {
    pub(super) fn invalid(origin: impl Into<String>, cause: impl Into<String>) -> Self {
        Self::Invalid {
            origin: origin.into(),
            cause: cause.into(),
        }
    }

    /// One source sets an option under two names.
    pub(super) fn repeated(origin: &str, other: &str) -> Self {
        Self::invalid(
            origin,
            format!("{other} sets the same option: keep one of them"),
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // A line of the file may stand in the place of its name.
            Self::File { path, cause } => match path.to_string_lossy().split_once('=') {
                Some((start, _)) => write!(f, "--config {start}={HIDDEN}: {cause}"),
                None => write!(f, "--config {}: {cause}", path.display()),
            },
            Self::SecretFile { origin, cause } | Self::Invalid { origin, cause } => {
                write!(f, "{origin}: {cause}")
            }
        }
    }
}

impl std::error::Error for Error {}
