//! The settings of a server, except its storage. `builder.rs` documents them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::credentials::Credentials;
use super::error::ServerError;
use super::limits;

#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) listen: SocketAddr,
    pub(super) metrics: Option<SocketAddr>,
    #[cfg(unix)]
    pub(super) unix_socket: Option<(PathBuf, Option<u32>)>,
    /// The files of the certificates and of the private key.
    pub(super) tls: Option<(PathBuf, PathBuf)>,
    pub(super) credentials: Credentials,
    pub(super) is_open_to_anyone: bool,
    pub(super) redisson_semaphores: bool,
    /// Zero until [`fit`](Self::fit) has chosen the default.
    pub(super) max_memory: usize,
    /// Zero for the default, which follows `max_memory`.
    pub(super) client_memory: usize,
    pub(super) databases: u32,
    pub(super) max_clients: u64,
    pub(super) max_waiting: usize,
    pub(super) max_argument: usize,
    pub(super) script_time: Duration,
    pub(super) script_memory: usize,
    /// Zero for none.
    pub(super) idle_timeout: Duration,
    pub(super) token_suffix: String,
    pub(super) clock_tokens: bool,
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
            is_open_to_anyone: false,
            redisson_semaphores: false,
            max_memory: 0,
            client_memory: 0,
            databases: 16,
            max_clients: 10_000,
            max_waiting: 100_000,
            max_argument: 64 << 10,
            script_time: Duration::from_millis(200),
            script_memory: 64 << 20,
            idle_timeout: Duration::ZERO,
            token_suffix: ":token".to_owned(),
            clock_tokens: true,
        }
    }
}

fn is_public(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

impl Config {
    pub(super) fn check(&self) -> Result<(), ServerError> {
        for (is_zero, option, what) in [
            (
                self.script_time.is_zero(),
                "script-time-limit",
                "the time limit of scripts",
            ),
            (
                self.script_memory == 0,
                "script-memory",
                "the memory limit of scripts",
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
        self.credentials.check()?;
        if !self.is_exposed() {
            return Ok(());
        }
        if !self.credentials.are_set() && !self.is_open_to_anyone {
            let cause = format!(
                "any program that reaches {} could take and delete locks: set a password or users, \
                 or else open-to-anyone",
                self.listen
            );
            return Err(ServerError::invalid("password", cause));
        }
        self.credentials.check_strength()
    }

    /// Whether other machines can reach the port of clients and peers.
    pub(super) fn is_exposed(&self) -> bool {
        is_public(&self.listen)
    }

    /// A warning if other machines reach a port that asks for no password, as the options say.
    pub(super) fn exposure(&self) -> Option<String> {
        if !self.credentials.are_required() && self.is_exposed() {
            let advice = if self.credentials.are_optional {
                "turn password-optional off once all clients send one"
            } else {
                "set a password or users"
            };
            return Some(format!(
                "other machines can take and delete locks at {} without a password: {advice}",
                self.listen
            ));
        }
        let metrics = self.metrics.filter(is_public)?;
        Some(format!(
            "other machines can read the metrics at {metrics} without a password"
        ))
    }

    /// Adapts the limits to those of the process. Each client takes one file descriptor.
    pub(super) fn fit(&mut self) {
        if self.max_memory == 0 {
            self.max_memory = limits::default_memory();
        }
        let possible = limits::spare_descriptors().max(1);
        if possible < self.max_clients {
            tracing::warn!(
                "the limit of open files allows only {possible} clients: raise it, or lower max-clients"
            );
            self.max_clients = possible;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_for_other_machines_without_a_password_is_warned_of() {
        let mut config = Config::default();
        let public = (Ipv4Addr::UNSPECIFIED, 1).into();
        assert_eq!(config.exposure(), None);
        config.listen = public;
        assert!(
            config
                .exposure()
                .is_some_and(|warning| warning.contains("locks"))
        );
        config.credentials.password = Some("x".to_owned());
        assert_eq!(config.exposure(), None);
        config.metrics = Some(public);
        assert!(
            config
                .exposure()
                .is_some_and(|warning| warning.contains("metrics"))
        );
    }
}
