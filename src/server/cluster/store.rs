//! The cluster's store and its credentials. All connections to it are the library's.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::LockManager;
use crate::node::NodeBuilder;
use crate::node::cluster::{
    Changes, Cluster, ClusterBuilder, Etcd, Pending, Postgres, Registry, Store, StoreError,
};
use crate::reservation::{self, ConnectError, Tls, TlsError};
use crate::server::error::{ErrorKind, ServerError};
use crate::server::syntax::store_url::StoreUrl;
use crate::server::syntax::{check_password, check_user_name};

/// The timeout of a connection attempt or a request of the registry.
const TIMEOUT: Duration = Duration::from_secs(2);

/// It has no `Debug`, since it may have passwords.
#[derive(Clone, Default)]
pub(super) struct StoreOptions {
    pub(super) url: String,
    /// A name and a password.
    pub(super) user: Option<(String, PasswordOption)>,
    pub(super) authorities: Option<PathBuf>,
    /// A certificate chain and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone)]
pub(super) enum PasswordOption {
    Text(String),
    File(PathBuf),
}

/// [`StoreOptions`] that were checked.
#[derive(Clone)]
pub(super) struct StoreConfig {
    /// For `PostgreSQL`, it includes the user, and a password that is in no file.
    url: StoreUrl,
    user: Option<(String, PasswordOption)>,
    tls: Option<Tls>,
}

/// One of the library's stores. It has not connected yet.
pub(super) enum AnyStore {
    Etcd(Etcd),
    Postgres(Postgres),
}

impl StoreOptions {
    /// Reads the certificates.
    pub(super) fn check(self) -> Result<StoreConfig, ServerError> {
        let invalid = |option| move |cause: String| ServerError::invalid(option, cause);
        let mut url: StoreUrl = self.url.parse().map_err(invalid("store"))?;
        if let Some((name, password)) = &self.user {
            check_user_name(name).map_err(invalid("store-user"))?;
            if let PasswordOption::Text(password) = password {
                check_password(password).map_err(invalid("store-password"))?;
            }
            if let StoreUrl::Postgres(config) = &mut url {
                config.user(name);
                if let PasswordOption::Text(password) = password {
                    config.password(password);
                }
            }
        }
        let tls = match (&self.authorities, &self.identity) {
            (Some(authorities), identity) => Some(tls(authorities, identity.as_ref())?),
            (None, None) if !url.demands_tls() => None,
            (None, _) => {
                return Err(ServerError::invalid(
                    "store-ca",
                    "TLS to the store needs it: give the authority that has signed the store's certificate, or the system's bundle",
                ));
            }
        };
        Ok(StoreConfig {
            url,
            user: self.user,
            tls,
        })
    }
}

fn tls(authorities: &Path, identity: Option<&(PathBuf, PathBuf)>) -> Result<Tls, ServerError> {
    let unusable = |option, path: &Path, cause: &str| {
        ServerError::new(ErrorKind::Tls, format!("{}: {cause}", path.display())).about(option)
    };
    let cause = |error| match error {
        TlsError::Authorities | TlsError::Certificate => {
            "the file has no certificate in PEM".to_owned()
        }
        TlsError::Key => "the file has no unencrypted private key in PEM".to_owned(),
        TlsError::File { reason, .. } => reason,
        other @ TlsError::Refused { .. } => other.to_string(),
    };
    let tls = Tls::from_file(authorities);
    let tls = tls.map_err(|error| unusable("store-ca", authorities, &cause(error)))?;
    let Some((certificate, key)) = identity else {
        return Ok(tls);
    };
    let tls = tls.identity_files(certificate, key);
    tls.map_err(|error| match error {
        TlsError::Key | TlsError::File { what: "key", .. } => {
            unusable("store-key", key, &cause(error))
        }
        _ => unusable("store-cert", certificate, &cause(error)),
    })
}

impl StoreConfig {
    /// The number of requests within which a registry has tried each server.
    pub(super) fn servers(&self) -> usize {
        match &self.url {
            StoreUrl::Etcd { servers, .. } => servers.len(),
            StoreUrl::Postgres(_) => 1,
        }
    }

    /// The number of writes that are sent at once. `PostgreSQL` runs them in turn, so a second one
    /// only saves a round trip.
    pub(super) fn concurrency(&self) -> usize {
        match &self.url {
            StoreUrl::Etcd { .. } => 8,
            StoreUrl::Postgres(_) => 2,
        }
    }

    fn endpoints(&self, servers: &[String]) -> Vec<String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        servers
            .iter()
            .map(|server| format!("{scheme}://{server}"))
            .collect()
    }

    /// The library's store for the cluster of that name.
    pub(super) fn open(&self, cluster: &str) -> Result<AnyStore, ConnectError> {
        // The library's names have no slashes.
        let escape = |byte: u8| {
            if byte.is_ascii_graphic() && !b"/%".contains(&byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02x}")
            }
        };
        let name: String = cluster.bytes().map(escape).collect();
        Ok(match &self.url {
            StoreUrl::Etcd { servers, .. } => {
                let store = Etcd::new(self.endpoints(servers), &name)?;
                let store = match &self.user {
                    Some((name, PasswordOption::Text(text))) => store.user(name, text),
                    Some((name, PasswordOption::File(file))) => {
                        store.user_with_password_file(name, file)
                    }
                    None => store,
                };
                AnyStore::Etcd(self.tls.iter().fold(store, Etcd::tls))
            }
            StoreUrl::Postgres(config) => {
                let mut store = Postgres::new((**config).clone(), &name)?;
                if let Some((_, PasswordOption::File(file))) = &self.user {
                    store = store.password_file(file);
                }
                AnyStore::Postgres(self.tls.iter().fold(store, Postgres::tls))
            }
        })
    }

    /// A manager with the reservation of that name. Blocks.
    pub(super) fn reserve(&self, name: &str, term: Duration) -> io::Result<LockManager> {
        let builder = LockManager::builder();
        let builder = match &self.url {
            StoreUrl::Etcd { servers, .. } => {
                let options = reservation::Etcd::options(self.endpoints(servers), name).term(term);
                let options = match &self.user {
                    Some((name, PasswordOption::Text(text))) => options.user(name, text),
                    Some((name, PasswordOption::File(file))) => {
                        options.user_with_password_file(name, file)
                    }
                    None => options,
                };
                let options = self.tls.iter().fold(options, reservation::EtcdOptions::tls);
                builder.reservation(options.connect().map_err(io::Error::other)?)
            }
            StoreUrl::Postgres(config) => {
                let mut options =
                    reservation::Postgres::options((**config).clone(), name).term(term);
                if let Some((_, PasswordOption::File(file))) = &self.user {
                    options = options.password_file(file);
                }
                let options = self
                    .tls
                    .iter()
                    .fold(options, reservation::PostgresOptions::tls);
                builder.reservation(options.connect().map_err(io::Error::other)?)
            }
        };
        builder.build().map_err(io::Error::other)
    }
}

impl AnyStore {
    /// The registry, which stores the server's own records.
    pub(super) fn into_registry(self) -> Registry {
        match self {
            Self::Etcd(store) => store.timeout(TIMEOUT).registry(),
            Self::Postgres(store) => store.timeout(TIMEOUT).registry(),
        }
    }

    /// The sessions and the last index of the library's log, without its entries. Blocks.
    pub(super) fn read_head(&self) -> Result<Changes, StoreError> {
        match self {
            Self::Etcd(store) => store.read(i64::MAX as u64),
            Self::Postgres(store) => store.read(i64::MAX as u64),
        }
    }

    pub(super) fn found(self, name: &str) -> Pending<()> {
        match self {
            Self::Etcd(store) => Cluster::found(store, name),
            Self::Postgres(store) => Cluster::found(store, name),
        }
    }

    pub(super) fn into_member(self, node: NodeBuilder, address: &str) -> ClusterBuilder {
        match self {
            Self::Etcd(store) => Cluster::builder(node, store, address),
            Self::Postgres(store) => Cluster::builder(node, store, address),
        }
    }
}
