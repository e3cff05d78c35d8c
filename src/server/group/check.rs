//! The checks of a node's configuration that do not open its log.

use std::path::Path;

use super::options::GroupConfig;
use crate::server::credentials::refuse_guessable;
use crate::server::error::ServerError;

impl GroupConfig {
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Refuses a secret that anyone can guess.
    pub(crate) fn check_strength(&self) -> Result<(), ServerError> {
        refuse_guessable("group-secret", &self.secrets)
    }
}
