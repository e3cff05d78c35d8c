//! The settings of a server, but for its storage. `builder.rs` documents them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::credentials::Credentials;
use super::error::ServerError;
use super::keyspace::MAX_LEASE;
use crate::{Builder, LockManager, SystemClock};

/// How often the entries of expired locks are dropped. Whether a lock exists does not depend on it.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) listen: SocketAddr,
    pub(super) metrics: Option<SocketAddr>,
    #[cfg(unix)]
    pub(super) unix_socket: Option<(PathBuf, Option<u32>)>,
    /// The files of the certificates and of the private key.
    pub(super) tls: Option<(PathBuf, PathBuf)>,
    pub(super) credentials: Credentials,
    pub(super) snapshot_every: Duration,
    pub(super) databases: u32,
    pub(super) max_clients: u64,
    pub(super) max_waiting: usize,
    pub(super) max_argument: usize,
    /// Zero for none.
    pub(super) idle_timeout: Duration,
    pub(super) token_suffix: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 7379).into(),
            metrics: None,
            #[cfg(unix)]
            unix_socket: None,
            tls: None,
            credentials: Credentials::default(),
            snapshot_every: Duration::from_secs(10),
            databases: 16,
            max_clients: 10_000,
            max_waiting: 100_000,
            max_argument: 64 << 10,
            idle_timeout: Duration::ZERO,
            token_suffix: ":token".to_owned(),
        }
    }
}

impl Config {
    pub(super) fn check(&self) -> Result<(), ServerError> {
        for (is_zero, option, what) in [
            (
                self.snapshot_every.is_zero(),
                "snapshot-every",
                "the time between snapshots",
            ),
            (self.max_clients == 0, "max-clients", "the limit of clients"),
            (
                self.max_argument == 0,
                "max-argument",
                "the size limit of arguments",
            ),
        ] {
            if is_zero {
                return Err(ServerError::invalid(
                    option,
                    format!("{what} is 0: raise it, or keep the default"),
                ));
            }
        }
        #[cfg(unix)]
        if let Some((_, Some(mode @ 0o1000..))) = self.unix_socket {
            let cause =
                format!("{mode:#o} is not a mode of a socket: write it in octal, such as 0o660");
            return Err(ServerError::invalid("unix-socket-mode", cause));
        }
        #[cfg(unix)]
        if self
            .unix_socket
            .as_ref()
            .is_some_and(|(path, _)| path.as_os_str().is_empty())
        {
            return Err(ServerError::invalid(
                "unix-socket",
                "the path of the Unix socket is empty: name a file",
            ));
        }
        self.credentials.check()
    }

    /// A warning if other machines reach a port that asks for no password.
    pub(super) fn exposure(&self) -> Option<String> {
        let is_public = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
        if !self.credentials.are_required() && is_public(&self.listen) {
            return Some(format!(
                "other machines can take and delete locks at {} without a password: set a password or users",
                self.listen
            ));
        }
        let metrics = self.metrics.filter(is_public)?;
        Some(format!(
            "other machines can read the metrics at {metrics} without a password"
        ))
    }

    /// The size limit of a whole command.
    pub(super) fn max_command(&self) -> usize {
        self.max_argument.saturating_mul(16)
    }

    /// The lock manager of a shard, without its reservation.
    pub(super) fn manager(&self) -> Builder {
        LockManager::builder()
            // Clients measure their locks with clocks of their own. A coarse clock that is behind would end them early.
            .clock(SystemClock::new())
            .keep_expired(true)
            .max_ttl(MAX_LEASE)
            .max_waiters_per_key(self.max_waiting)
            .max_waiters(self.max_waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_for_other_machines_without_a_password_is_warned_of() {
        let (mut config, public) = (Config::default(), (Ipv4Addr::UNSPECIFIED, 1).into());
        assert_eq!(config.exposure(), None);
        config.listen = public;
        assert!(config.exposure().is_some_and(|it| it.contains("locks")));
        config.credentials.password = Some("x".to_owned());
        assert_eq!(config.exposure(), None);
        config.metrics = Some(public);
        assert!(config.exposure().is_some_and(|it| it.contains("metrics")));
    }
}
