//! The options of a cluster node.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::store::{PasswordOption, StoreConfig, StoreOptions};
use crate::server::credentials::trimmed;
use crate::server::error::ServerError;
use crate::server::syntax::{Address, Host, check_cluster_name, check_token_bound, parse_announce};

/// The cluster that a server joins: see [`Storage::cluster`](crate::server::Storage::cluster). It
/// has to be [founded](Self::found).
///
/// ```
/// use tenure::server::{ClusterOptions, Server, Storage};
///
/// let store = "etcd://10.0.0.1:2379,10.0.0.2:2379";
/// let cluster = ClusterOptions::new("orders", store).announce("node-1");
/// let builder = Server::builder(Storage::cluster(cluster)).listen(([10, 0, 0, 7], 7379));
/// ```
#[derive(Clone)]
#[must_use]
pub struct ClusterOptions {
    name: String,
    store: StoreOptions,
    announce: Option<String>,
    shards: u16,
    term: Duration,
    tokens_above: u64,
}

impl ClusterOptions {
    /// The cluster of that name, whose nodes coordinate through `store`:
    /// `etcd://HOST:PORT,HOST:PORT` or `postgres://USER@HOST/DATABASE`.
    pub fn new(name: impl Into<String>, store: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            store: StoreOptions {
                url: store.into(),
                ..StoreOptions::default()
            },
            announce: None,
            shards: 24,
            term: Duration::from_secs(5),
            tokens_above: 0,
        }
    }

    /// Logs in to the store as that user. For PostgreSQL, it replaces the user and the password of
    /// the URL. A byte order mark and white space around either are ignored.
    pub fn store_user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.store.user = Some((trimmed(name), PasswordOption::Text(trimmed(password))));
        self
    }

    /// Like [`store_user`](Self::store_user), with the password in a regular file.
    ///
    /// The file is read at each login. It may have several passwords, one on each line, and the
    /// first that works is used.
    pub fn store_user_with_password_file(
        mut self,
        name: impl Into<String>,
        file: impl Into<PathBuf>,
    ) -> Self {
        self.store.user = Some((trimmed(name), PasswordOption::File(file.into())));
        self
    }

    /// Connects to the store over TLS only, and trusts only the certificate authorities of that PEM
    /// file.
    ///
    /// A server's certificate has to name its host or IP address. Each new connection reads the
    /// file again, and those of [`store_identity`](Self::store_identity).
    pub fn store_ca(mut self, authorities: impl Into<PathBuf>) -> Self {
        self.store.authorities = Some(authorities.into());
        self
    }

    /// Shows the store a client certificate: the PEM files of its chain and its key. It needs
    /// [`store_ca`](Self::store_ca).
    pub fn store_identity(
        mut self,
        certificates: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.store.identity = Some((certificates.into(), key.into()));
        self
    }

    /// The `HOST:PORT` or `HOST` at which clients reach this node, if that is not the listener's
    /// address.
    ///
    /// A node that listens on all interfaces needs it.
    pub fn announce(mut self, address: impl Into<String>) -> Self {
        self.announce = Some(address.into());
        self
    }

    /// The number of shards, from 1 to 1,024; 24 by default. The first node sets it for the
    /// cluster.
    pub fn shards(mut self, count: u16) -> Self {
        self.shards = count;
        self
    }

    /// The time until others serve the shards of a failed node, in whole seconds from 2 to 3,600; 5
    /// by default. To change it, restart the nodes one at a time.
    pub fn term(mut self, term: Duration) -> Self {
        self.term = term;
        self
    }

    /// Makes all tokens of this node higher than that one, which is 2^62 at most. After the loss of
    /// a store, give all nodes a number above every token that was granted.
    pub fn tokens_above(mut self, token: u64) -> Self {
        self.tokens_above = token;
        self
    }

    pub(crate) fn check(self) -> Result<ClusterConfig, ServerError> {
        let invalid = |option| move |cause: String| ServerError::invalid(option, cause);
        check_cluster_name(&self.name).map_err(invalid("cluster"))?;
        if !(1..=1024).contains(&self.shards) {
            return Err(ServerError::invalid(
                "shards",
                "the number of shards must be from 1 to 1024",
            ));
        }
        if !(2..=3600).contains(&self.term.as_secs()) || self.term.subsec_nanos() != 0 {
            return Err(ServerError::invalid(
                "term",
                "the term must be a whole number of seconds from 2 to 3600",
            ));
        }
        check_token_bound(self.tokens_above).map_err(invalid("tokens-above"))?;
        let announce = self.announce.as_deref().map(parse_announce).transpose();
        Ok(ClusterConfig {
            store: self.store.check()?,
            announce: announce.map_err(invalid("announce"))?,
            name: self.name,
            shards: self.shards,
            term: self.term,
            tokens_above: self.tokens_above,
        })
    }
}

/// Omits the store, which may have passwords.
impl fmt::Debug for ClusterOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterOptions")
            .field("name", &self.name)
            .field("announce", &self.announce)
            .field("shards", &self.shards)
            .field("term", &self.term)
            .finish_non_exhaustive()
    }
}

/// [`ClusterOptions`] that were checked.
pub(crate) struct ClusterConfig {
    pub(super) name: String,
    pub(super) store: StoreConfig,
    announce: Option<Address>,
    pub(super) shards: u16,
    pub(super) term: Duration,
    pub(super) tokens_above: u64,
}

impl ClusterConfig {
    /// The address that clients are redirected to, for a node that has bound `listen`.
    pub(crate) fn announced(&self, mut listen: SocketAddr) -> Result<String, ServerError> {
        let announce = self.announce.as_ref();
        listen.set_port(
            announce
                .and_then(|announce| announce.port)
                .unwrap_or(listen.port()),
        );
        match announce.map(|announce| &announce.host) {
            Some(Host::Named(host)) => Ok(format!("{host}:{}", listen.port())),
            _ if listen.ip().is_unspecified() => Err(ServerError::invalid(
                "announce",
                "a node that listens on all interfaces must announce the HOST:PORT at which clients reach it",
            )),
            _ => Ok(listen.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_address_takes_what_it_lacks_from_the_listener() {
        let options = ClusterOptions::new("name", "etcd://store");
        let announced = |options: ClusterOptions, listen: &str| {
            options
                .check()?
                .announced(listen.parse().expect("an address"))
        };
        let listen = "127.0.0.1:7401";
        assert_eq!(announced(options.clone(), listen).expect("valid"), listen);
        for (given, expected) in [
            ("node", "node:7401"),
            ("redis://node:1", "node:1"),
            (":1", "127.0.0.1:1"),
            ("::1", "[::1]:7401"),
            ("[::1]:1", "[::1]:1"),
            ("::1:7402", "::1:7402"),
        ] {
            assert_eq!(
                announced(options.clone().announce(given), listen).expect(given),
                expected
            );
        }
        let error = announced(options, "0.0.0.0:7401").expect_err("no host");
        assert_eq!(error.option(), Some("announce"));
    }
}
