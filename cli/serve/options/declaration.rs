//! The options, and the server that they describe.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, Args, Command};
use tenure::server::{ErrorKind, GroupOptions, Server, ServerBuilder, ServerError, Storage};

#[cfg(feature = "cluster")]
use super::cluster::{self, StoreUrl};
use super::credentials::{self, Password, User};
use super::error::Error;
use super::group::{self, Secret};
use super::values::{self, Log};
use crate::duration;

/// Run a lock server that Redis clients can use
///
/// An option can also be a variable, such as `TENURE_LISTEN`, or a line of the file that --config
/// names, such as `listen = "127.0.0.1:7379"`. A flag comes first, then the variable, then the
/// file.
///
/// A duration needs its unit: 500ms, 30s, 5m, 1h.
#[derive(Clone, Debug, clap::Args, serde::Deserialize)]
#[command(args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub(crate) struct Options {
    /// Read options from this file, in TOML
    #[arg(long, value_name = "FILE", env = "TENURE_CONFIG", action = clap::ArgAction::Append)]
    #[serde(default, deserialize_with = "values::path")]
    pub(super) config: Option<PathBuf>,
    /// Check the options, secrets and certificates, and exit. Nothing is bound or written, so the
    /// server may be running
    #[arg(long, value_name = "BOOLEAN", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    pub(crate) check: bool,
    /// Where clients connect: HOST:PORT, or :PORT for all interfaces. Beyond loopback, the server
    /// needs a password, users or --open-to-anyone
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "TENURE_LISTEN",
        default_value = "127.0.0.1:7379"
    )]
    #[serde(deserialize_with = "values::local_address::<_, _, 7379>")]
    listen: SocketAddr,
    /// Listen on this socket, too
    #[cfg(unix)]
    #[arg(long, value_name = "FILE", env = "TENURE_UNIX_SOCKET")]
    #[serde(default, deserialize_with = "values::path")]
    unix_socket: Option<PathBuf>,
    /// The permissions of that socket, in octal [default: by the umask]
    #[cfg(unix)]
    #[arg(long, value_name = "MODE", env = "TENURE_UNIX_SOCKET_MODE")]
    #[serde(default, deserialize_with = "values::mode")]
    unix_socket_mode: Option<u32>,
    /// The directory for tokens and locks. A relative one is not created if it was last used from
    /// another working directory
    #[arg(
        long,
        value_name = "DIRECTORY",
        env = "TENURE_DATA",
        default_value = "tenure-data"
    )]
    #[serde(deserialize_with = "values::path")]
    pub(crate) data: PathBuf,
    /// Keep nothing, for tests: all locks are free after a restart. The tokens go on rising
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_IN_MEMORY", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    pub(super) in_memory: bool,
    /// Raise the tokens to the time at each start and failover, so that none repeats after a loss
    /// of data. Turn it off only for a resource that can't store 64 bits
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_CLOCK_TOKENS", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    clock_tokens: bool,
    /// Repair a data directory whose files are damaged, missing or restored, and exit. The next
    /// server grants no lock for this time: give the longest TTL that clients use
    #[arg(long, value_name = "LONGEST_TTL", value_parser = duration::parse)]
    #[serde(default, deserialize_with = "values::duration")]
    pub(crate) repair: Option<Duration>,
    /// With --repair or --cluster, if the tokens are lost: a number above every token that was
    /// granted
    #[arg(long, value_name = "TOKEN")]
    #[serde(default, deserialize_with = "values::number::<_, _, 0, { u64::MAX }>")]
    pub(crate) tokens_above: Option<u64>,
    /// Replicate the locks, as a node of the group of that name
    #[arg(long, value_name = "NAME", env = "TENURE_GROUP")]
    #[serde(default, deserialize_with = "group::name")]
    group: Option<String>,
    /// The secret by which the nodes of the group know each other: 16 or more random characters
    #[arg(long, value_name = "PASSWORD", env = "TENURE_GROUP_SECRET")]
    #[serde(default, deserialize_with = "values::parsed")]
    pub(super) group_secret: Option<Secret>,
    /// Read --group-secret from this file
    #[arg(long, value_name = "FILE", env = "TENURE_GROUP_SECRET_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    group_secret_file: Option<PathBuf>,
    /// The nodes of a new group, this one included, with commas between them. A node without them
    /// waits to be added
    #[arg(long, value_name = "HOST:PORT,…", env = "TENURE_PEERS")]
    #[serde(default, deserialize_with = "group::peers")]
    peers: Vec<String>,
    /// The time without a heartbeat after which a follower stands for election. It grows on slow
    /// disks and links [default: 900ms]
    #[arg(long, value_name = "DURATION", env = "TENURE_ELECTION_TIMEOUT", value_parser = duration::parse)]
    #[serde(default, deserialize_with = "values::duration")]
    election_timeout: Option<Duration>,
    /// The time for which a command waits for the group to have a leader [default: 3s]
    #[arg(long, value_name = "DURATION", env = "TENURE_LEADER_TIMEOUT", value_parser = duration::parse)]
    #[serde(default, deserialize_with = "values::duration")]
    leader_timeout: Option<Duration>,
    /// The time for which the leader waits for a majority to store a change, before it stops
    /// serving [default: 5s]
    #[arg(long, value_name = "DURATION", env = "TENURE_COMMIT_TIMEOUT", value_parser = duration::parse)]
    #[serde(default, deserialize_with = "values::duration")]
    commit_timeout: Option<Duration>,
    /// Share the locks with other servers, as a node of the cluster of that name
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "NAME", env = "TENURE_CLUSTER")]
    #[serde(default, deserialize_with = "group::name")]
    cluster: Option<String>,
    /// The store through which the nodes coordinate: `etcd://HOST:PORT,HOST:PORT` or
    /// `postgres://USER@HOST/DATABASE`
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "URL", env = "TENURE_STORE")]
    #[serde(default, deserialize_with = "values::parsed")]
    store: Option<StoreUrl>,
    /// Read --store from this file
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    store_file: Option<PathBuf>,
    /// The user as which this node logs in to the store
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "NAME", env = "TENURE_STORE_USER")]
    #[serde(default)]
    store_user: Option<String>,
    /// Read --store-user from this file
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_USER_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    store_user_file: Option<PathBuf>,
    /// The password of that user
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "PASSWORD", env = "TENURE_STORE_PASSWORD")]
    #[serde(default, deserialize_with = "values::parsed")]
    pub(super) store_password: Option<Password>,
    /// Read --store-password from this file, at each login. With one on each line, all are tried
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_PASSWORD_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    store_password_file: Option<PathBuf>,
    /// Connect to the store over TLS only, and trust the certificate authorities of this file, in
    /// PEM
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_CA")]
    #[serde(default, deserialize_with = "values::path")]
    store_ca: Option<PathBuf>,
    /// Show the store the client certificate of this file, in PEM
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_CERT")]
    #[serde(default, deserialize_with = "values::path")]
    store_cert: Option<PathBuf>,
    /// The private key of that certificate, in PEM
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "FILE", env = "TENURE_STORE_KEY")]
    #[serde(default, deserialize_with = "values::path")]
    store_key: Option<PathBuf>,
    /// The address at which clients reach this node, if that is not --listen. Without a port, that
    /// of --listen
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "HOST:PORT", env = "TENURE_ANNOUNCE")]
    #[serde(default, deserialize_with = "cluster::announce")]
    announce: Option<String>,
    /// Parts of the cluster's locks that move from node to node. The first node sets the number
    #[cfg(feature = "cluster")]
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_SHARDS",
        default_value = "24"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, 1024>")]
    shards: u16,
    /// The time until the shards of a node that has died are served by others
    #[cfg(feature = "cluster")]
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_TERM",
        default_value = "5s"
    )]
    #[serde(deserialize_with = "values::seconds::<_, 2, 3600>")]
    term: u64,
    /// Serve clients with TLS, with the certificates of this file, in PEM. It is reloaded when it
    /// changes
    #[arg(long, value_name = "FILE", env = "TENURE_TLS_CERT")]
    #[serde(default, deserialize_with = "values::path")]
    tls_cert: Option<PathBuf>,
    /// The private key of the certificate, in PEM
    #[arg(long, value_name = "FILE", env = "TENURE_TLS_KEY")]
    #[serde(default, deserialize_with = "values::path")]
    tls_key: Option<PathBuf>,
    /// Serve Prometheus metrics at /metrics of this address, without a password and without TLS
    #[arg(long, value_name = "ADDRESS", env = "TENURE_METRICS")]
    #[serde(default, deserialize_with = "values::local_address::<_, _, 9379>")]
    metrics: Option<SocketAddr>,
    /// The form of the log, which goes to standard error: text or json
    #[arg(long, env = "TENURE_LOG", default_value = "text")]
    #[serde(deserialize_with = "values::log")]
    pub(crate) log: Log,
    /// The password of clients that name no user
    #[arg(long, value_name = "PASSWORD", env = "TENURE_PASSWORD")]
    #[serde(default, deserialize_with = "values::parsed")]
    pub(super) password: Option<Password>,
    /// Read --password from this file
    #[arg(long, value_name = "FILE", env = "TENURE_PASSWORD_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    password_file: Option<PathBuf>,
    /// A user and its password; may be repeated, or be a list with commas, as `TENURE_USERS` is. In
    /// the file, a comma is part of the password
    #[arg(
        long = "user",
        alias = "users",
        value_name = "NAME:PASSWORD",
        env = "TENURE_USER"
    )]
    #[serde(default, deserialize_with = "credentials::users")]
    users: Option<Vec<User>>,
    /// Read the users from this file: one NAME:PASSWORD on each line
    #[arg(
        long,
        alias = "user-file",
        value_name = "FILE",
        env = "TENURE_USERS_FILE"
    )]
    #[serde(default, deserialize_with = "values::path")]
    users_file: Option<PathBuf>,
    /// Also serve clients that send no password: the step between no passwords and required ones
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_PASSWORD_OPTIONAL", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    password_optional: bool,
    /// Listen beyond loopback without a password: any program that reaches the port can take and
    /// delete all locks
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_OPEN_TO_ANYONE", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    open_to_anyone: bool,
    /// The password of the user `operator`. Other clients then can't flush locks, kill clients or
    /// change the group
    #[arg(long, value_name = "PASSWORD", env = "TENURE_OPERATOR_PASSWORD")]
    #[serde(default, deserialize_with = "values::parsed")]
    pub(super) operator_password: Option<Password>,
    /// Read --operator-password from this file
    #[arg(long, value_name = "FILE", env = "TENURE_OPERATOR_PASSWORD_FILE")]
    #[serde(default, deserialize_with = "values::path")]
    operator_password_file: Option<PathBuf>,
    /// Threads that serve clients. One takes the least CPU time for each request
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_THREADS",
        default_value = "1"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, 65_535>")]
    pub(crate) threads: u16,
    /// The number of separate keyspaces
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_DATABASES",
        default_value = "16"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 0, 4_294_967_295>")]
    databases: u32,
    /// The limit of connected clients
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_CLIENTS",
        default_value = "10000"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, { u64::MAX }>")]
    max_clients: u64,
    /// The limit of clients that wait for a lock
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_WAITING",
        default_value = "100000"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 0, { u64::MAX }>")]
    max_waiting: usize,
    /// The limit of the memory for locks, such as 2g [default: half of what the process may use]
    #[arg(long, value_name = "SIZE", env = "TENURE_MAX_MEMORY")]
    #[serde(default, deserialize_with = "values::optional_size")]
    max_memory: Option<usize>,
    /// The limit of the memory for the requests and replies of all clients. Beyond it, the client
    /// that takes most is disconnected [default: follows --max-memory]
    #[arg(long, value_name = "SIZE", env = "TENURE_CLIENT_MEMORY")]
    #[serde(default, deserialize_with = "values::optional_size")]
    client_memory: Option<usize>,
    /// The longest name, value or script: bytes, or a number with k (1024), m or g
    #[arg(
        long,
        value_name = "SIZE",
        env = "TENURE_MAX_ARGUMENT",
        default_value = "64k"
    )]
    #[serde(deserialize_with = "values::size")]
    max_argument: usize,
    /// The CPU time after which a script is stopped and undone; more for one with over 500
    /// arguments. No other command runs meanwhile
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_SCRIPT_TIME_LIMIT",
        default_value = "200ms", value_parser = duration::parse
    )]
    #[serde(deserialize_with = "values::duration")]
    script_time_limit: Option<Duration>,
    /// The memory at which a script is stopped and undone
    #[arg(
        long,
        value_name = "SIZE",
        env = "TENURE_SCRIPT_MEMORY",
        default_value = "64m"
    )]
    #[serde(deserialize_with = "values::size")]
    script_memory: usize,
    /// Grant the permits of Redisson's `RSemaphore`. A retried release adds one, so all clients
    /// need Redisson 3.45.1 or later, or no retries
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_REDISSON_SEMAPHORES", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    redisson_semaphores: bool,
    /// The time after which an idle client is disconnected; 0 for never
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_IDLE_TIMEOUT",
        default_value = "0"
    )]
    #[serde(deserialize_with = "values::seconds::<_, 0, { u64::MAX }>")]
    idle_timeout: u64,
    /// `GET name:token` returns the fencing token of the lock `name`: the part after the name
    #[arg(
        long,
        value_name = "TEXT",
        env = "TENURE_TOKEN_SUFFIX",
        default_value = ":token"
    )]
    token_suffix: String,
    /// Settings that are valid but may be mistakes. They are logged once the form of the log is
    /// known.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) warnings: Vec<String>,
}

/// The declarations of all options.
pub(super) fn declared() -> Vec<Arg> {
    let command = Options::augment_args(Command::new("serve"));
    command.get_arguments().cloned().collect()
}

impl Options {
    /// Refuses options that are valid by themselves and not together.
    pub(super) fn check(&self) -> Result<(), Error> {
        let pair = |(one, has_one), (other, has_other)| match (has_one, has_other) {
            (true, false) => Err(Error::invalid(one, format!("{other} is required with it"))),
            (false, true) => Err(Error::invalid(other, format!("{one} is required with it"))),
            _ => Ok(()),
        };
        pair(
            ("--tls-cert", self.tls_cert.is_some()),
            ("--tls-key", self.tls_key.is_some()),
        )?;
        #[cfg(feature = "cluster")]
        {
            let store = ("--store", self.store.is_some());
            let user = ("--store-user", self.store_user.is_some());
            let authorities = ("--store-ca", self.store_ca.is_some());
            let certificate = ("--store-cert", self.store_cert.is_some());
            pair(("--cluster", self.cluster.is_some()), store)?;
            pair(user, ("--store-password", self.store_password.is_some()))?;
            pair(certificate, ("--store-key", self.store_key.is_some()))?;
            for (option, needed) in [
                (user, store),
                (authorities, store),
                (certificate, authorities),
            ] {
                if option.1 {
                    pair(option, needed)?;
                }
            }
        }
        pair(
            ("--group", self.group.is_some()),
            ("--group-secret", self.group_secret.is_some()),
        )?;
        for (option, is_set) in [
            ("--peers", !self.peers.is_empty()),
            ("--election-timeout", self.election_timeout.is_some()),
            ("--leader-timeout", self.leader_timeout.is_some()),
            ("--commit-timeout", self.commit_timeout.is_some()),
        ] {
            if is_set && self.group.is_none() {
                return Err(Error::invalid(option, "--group is required with it"));
            }
        }
        if self.group.is_some() && (self.in_memory || self.is_node() || self.repair.is_some()) {
            return Err(Error::invalid(
                "--group",
                "it can't be combined with --in-memory, --cluster or --repair",
            ));
        }
        if self.tokens_above.is_some() && self.repair.is_none() && !self.is_node() {
            return Err(Error::invalid(
                "--tokens-above",
                "--repair or --cluster is required with it",
            ));
        }
        if self.repair.is_some() && (self.in_memory || self.is_node()) {
            return Err(Error::invalid(
                "--repair",
                "with --in-memory or --cluster there is no data directory",
            ));
        }
        if self.check && self.repair.is_some() {
            return Err(Error::invalid(
                "--check",
                "it can't be combined with --repair",
            ));
        }
        credentials::check(self.password.as_ref(), self.users.as_deref())
    }

    /// The file that has the value of that field.
    pub(super) fn secret_file(&self, field: &str) -> Option<&Path> {
        match field {
            "password" => self.password_file.as_deref(),
            "users" => self.users_file.as_deref(),
            "operator_password" => self.operator_password_file.as_deref(),
            "group_secret" => self.group_secret_file.as_deref(),
            #[cfg(feature = "cluster")]
            "store" => self.store_file.as_deref(),
            #[cfg(feature = "cluster")]
            "store_user" => self.store_user_file.as_deref(),
            #[cfg(feature = "cluster")]
            "store_password" => self.store_password_file.as_deref(),
            _ => None,
        }
    }

    /// Whether the server is a node of a cluster.
    #[cfg_attr(not(feature = "cluster"), expect(clippy::unused_self))]
    pub(super) fn is_node(&self) -> bool {
        #[cfg(feature = "cluster")]
        return self.cluster.is_some();
        #[cfg(not(feature = "cluster"))]
        false
    }

    pub(crate) fn uses_data(&self) -> bool {
        !self.in_memory && !self.is_node()
    }

    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    fn storage(&self) -> Storage {
        #[cfg(feature = "cluster")]
        if let (Some(name), Some(store)) = (&self.cluster, &self.store) {
            let mut cluster = tenure::server::ClusterOptions::new(name, store.reveal())
                .shards(self.shards)
                .term(Duration::from_secs(self.term))
                .tokens_above(self.tokens_above.unwrap_or(0));
            if let Some(address) = &self.announce {
                cluster = cluster.announce(address);
            }
            if let (Some(user), Some(password)) = (&self.store_user, &self.store_password) {
                // A pipe has been read already.
                cluster = match self
                    .store_password_file
                    .as_ref()
                    .filter(|path| path.is_file())
                {
                    Some(file) => cluster.store_user_with_password_file(user, file),
                    None => cluster.store_user(user, password.reveal()),
                };
            }
            if let Some(authorities) = &self.store_ca {
                cluster = cluster.store_ca(authorities);
            }
            if let (Some(certificates), Some(key)) = (&self.store_cert, &self.store_key) {
                cluster = cluster.store_identity(certificates, key);
            }
            return Storage::cluster(cluster);
        }
        if let (Some(name), Some(secret)) = (&self.group, &self.group_secret) {
            let mut group = GroupOptions::new(name, secret.reveal()).peers(&self.peers);
            if let Some(timeout) = self.election_timeout {
                group = group.election_timeout(timeout);
            }
            if let Some(timeout) = self.leader_timeout {
                group = group.leader_timeout(timeout);
            }
            if let Some(timeout) = self.commit_timeout {
                group = group.commit_timeout(timeout);
            }
            Storage::group(&self.data, group)
        } else if self.in_memory {
            Storage::in_memory()
        } else {
            Storage::directory(&self.data)
        }
    }

    /// The server that the options describe.
    pub(crate) fn server(&self) -> ServerBuilder {
        let mut server = Server::builder(self.storage())
            .listen(self.listen)
            .databases(self.databases)
            .max_clients(usize::try_from(self.max_clients).unwrap_or(usize::MAX))
            .max_memory(self.max_memory.unwrap_or(0))
            .client_memory(self.client_memory.unwrap_or(0))
            .password_optional(self.password_optional)
            .open_to_anyone(self.open_to_anyone)
            .redisson_semaphores(self.redisson_semaphores)
            .max_waiting(self.max_waiting)
            .max_argument(self.max_argument)
            .script_time_limit(self.script_time_limit.unwrap_or_default())
            .script_memory(self.script_memory)
            .idle_timeout(Duration::from_secs(self.idle_timeout))
            .clock_tokens(self.clock_tokens)
            .token_suffix(&self.token_suffix);
        #[cfg(unix)]
        if let Some(path) = &self.unix_socket {
            server = server.unix_socket(path, self.unix_socket_mode);
        }
        if let (Some(certificates), Some(key)) = (&self.tls_cert, &self.tls_key) {
            server = server.tls(certificates, key);
        }
        if let Some(address) = self.metrics {
            server = server.metrics(address);
        }
        if let Some(password) = &self.password {
            server = server.password(password.reveal());
        }
        if let Some(password) = &self.operator_password {
            server = server.operator_password(password.reveal());
        }
        if let Some(users) = &self.users {
            server = server.users(users.iter().map(User::reveal));
        }
        server
    }

    /// The text of the server's error, with the flag at fault.
    #[cfg_attr(not(feature = "cluster"), expect(clippy::unused_self))]
    pub(crate) fn explain(&self, error: &ServerError) -> String {
        #[cfg(feature = "cluster")]
        if let (Some("store"), Some(store)) = (error.option(), &self.store) {
            return format!("--store {store:?}: {error}");
        }
        match (error.option(), error.kind()) {
            (None, _) => error.to_string(),
            // These begin with the path.
            (Some(option), ErrorKind::Tls | ErrorKind::InUse) => format!("--{option} {error}"),
            (Some(option), _) => format!("--{option}: {error}"),
        }
    }
}
