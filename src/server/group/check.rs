//! The checks of a node's configuration that do not open its log.

use std::path::Path;

use super::options::GroupConfig;
use super::start::{PUBLIC_SECRET, SAMPLE_SECRET};
use crate::server::error::ServerError;
use crate::server::log::TOKENS;

impl GroupConfig {
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Only a node that has already run with the sample secret may start with it. Such a node has a
    /// used directory.
    pub(crate) fn check_secrets(&self) -> Result<(), ServerError> {
        let is_new = !self.directory.join(TOKENS).exists();
        if is_new && self.secrets.iter().any(|secret| secret == SAMPLE_SECRET) {
            return Err(ServerError::invalid("group-secret", PUBLIC_SECRET));
        }
        Ok(())
    }
}
