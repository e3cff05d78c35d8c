//! The values of a `Network`, and their defaults.

use std::net::SocketAddr;
use std::time::Duration;

use super::error::NetworkError;
use super::security::Security;

/// Of a listener that is no member of a cluster.
pub(in crate::node) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct NetworkOptions {
    pub(super) security: Security,
    pub(super) bind: Option<SocketAddr>,
    pub(super) call_timeout: Option<Duration>,
    pub(super) connect_timeout: Duration,
    pub(super) max_connections: Option<usize>,
    pub(super) threads: Option<usize>,
}

impl NetworkOptions {
    pub(super) fn new(security: Security) -> Self {
        Self {
            security,
            bind: None,
            call_timeout: None,
            connect_timeout: Duration::from_secs(10),
            max_connections: None,
            threads: None,
        }
    }

    pub(super) fn check(&self) -> Result<(), NetworkError> {
        let reason = if self.max_connections == Some(0) {
            "`max_connections` has to be 1 or more"
        } else if !(1..=1024).contains(&self.threads.unwrap_or(1)) {
            "choose from 1 to 1,024 `threads`"
        } else if self.call_timeout == Some(Duration::ZERO) {
            "the `patience` has to be above zero"
        } else {
            return Ok(());
        };
        Err(NetworkError::BadOption { reason })
    }
}
