//! The options of the server. A flag comes first, then a variable, then the file, then the default.
//!
//! Each option is one field of [`Options`]. `#[arg]` declares its flag, variable, default and help, and `#[serde]` its
//! parser. The sources give texts, which the crate `config` merges and deserializes. So a value means the same
//! wherever it is written. An option without a variable is a flag only.
//!
//! ```text
//! flags.rs         the command line
//! variables.rs     the environment, and misspelt variables
//! file.rs          the TOML file
//! layer.rs         the texts of one source, and their merge
//! values.rs        numbers, durations, sizes, booleans, paths
//! address.rs       hosts and ports
//! store_url.rs     the store of a cluster
//! credentials.rs   users and passwords
//! storage.rs       mistakes by which a server would forget its tokens and locks
//! ```

mod address;
mod credentials;
mod file;
mod flags;
mod layer;
mod storage;
#[cfg(feature = "cluster")]
mod store_url;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use self::credentials::{Password, User};
pub(crate) use self::flags::Flags;
use self::layer::Layer;
#[cfg(feature = "cluster")]
pub(super) use self::store_url::{Backend, StoreUrl};
use crate::secrets::HIDDEN;

/// Run a lock server that Redis clients can use
///
/// An option can also be a variable, such as `TENURE_LISTEN`, or a line of the file that --config names, such as
/// `listen = "127.0.0.1:7379"`. A flag comes first, then the variable, then the file.
///
/// A duration is a number of seconds, or has a unit: 30s, 5m, 1h.
#[derive(Clone, Debug, clap::Args, serde::Deserialize)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Read options from this file, in TOML
    #[arg(long, value_name = "FILE", env = "TENURE_CONFIG", action = clap::ArgAction::Append)]
    #[serde(default, deserialize_with = "values::path")]
    config: Option<PathBuf>,
    /// Where clients connect: HOST:PORT, or :PORT for all interfaces. Other machines can't, unless this says so
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "TENURE_LISTEN",
        default_value = "127.0.0.1:7379"
    )]
    #[serde(deserialize_with = "values::local_address::<_, _, 7379>")]
    pub(super) listen: SocketAddr,
    /// Listen on this socket, too
    #[cfg(unix)]
    #[arg(long, value_name = "FILE", env = "TENURE_UNIX_SOCKET")]
    #[serde(default, deserialize_with = "values::path")]
    pub(super) unix_socket: Option<PathBuf>,
    /// The permissions of that socket, in octal [default: by the umask]
    #[cfg(unix)]
    #[arg(long, value_name = "MODE", env = "TENURE_UNIX_SOCKET_MODE")]
    #[serde(default, deserialize_with = "values::mode")]
    pub(super) unix_socket_mode: Option<u32>,
    /// The directory for tokens and locks
    #[arg(
        long,
        value_name = "DIRECTORY",
        env = "TENURE_DATA",
        default_value = "tenure-data"
    )]
    #[serde(deserialize_with = "values::path")]
    pub(super) data: PathBuf,
    /// Keep nothing: tokens and locks are gone when the server ends
    #[arg(long, value_name = "BOOLEAN", env = "TENURE_IN_MEMORY", action = clap::ArgAction::Set,
          num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    #[serde(deserialize_with = "values::boolean")]
    pub(super) in_memory: bool,
    /// Repair a data directory whose files are damaged or missing, and exit. The next server grants no lock for this
    /// time: give the longest TTL that clients use
    #[arg(long, value_name = "LONGEST_TTL", value_parser = values::parse_duration)]
    #[serde(default, deserialize_with = "values::duration")]
    pub(super) repair: Option<Duration>,
    /// With --repair, if the file of tokens is lost: a number above every token that was granted
    #[arg(long, value_name = "TOKEN", requires = "repair")]
    #[serde(default, deserialize_with = "values::number::<_, _, 0, { u64::MAX }>")]
    pub(super) tokens_above: Option<u64>,
    /// The time between two snapshots of all locks
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_SNAPSHOT_EVERY",
        default_value = "10s"
    )]
    #[serde(deserialize_with = "values::seconds::<_, 1, { u64::MAX }>")]
    pub(super) snapshot_every: u64,
    /// Share the locks with other servers, as a node of the cluster of that name
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "NAME", env = "TENURE_CLUSTER")]
    #[serde(default, deserialize_with = "values::name")]
    pub(super) cluster: Option<String>,
    /// The store through which the nodes coordinate: `etcd://HOST:PORT,HOST:PORT` or `postgres://USER@HOST/DATABASE`
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "URL", env = "TENURE_STORE")]
    #[serde(default, deserialize_with = "values::parsed")]
    pub(super) store: Option<StoreUrl>,
    /// The address at which clients reach this node, if that is not --listen. Without a port, that of --listen
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "HOST:PORT", env = "TENURE_ANNOUNCE")]
    #[serde(default, deserialize_with = "values::public_address")]
    announce: Option<address::Address>,
    /// Parts of the cluster's locks that move from node to node. The first node sets the number
    #[cfg(feature = "cluster")]
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_SHARDS",
        default_value = "24"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, 1024>")]
    pub(super) shards: u16,
    /// The time until the shards of a node that has died are served by others
    #[cfg(feature = "cluster")]
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_TERM",
        default_value = "5s"
    )]
    #[serde(deserialize_with = "values::seconds::<_, 2, 3600>")]
    pub(super) term: u64,
    /// Serve clients with TLS, with the certificates of this file, in PEM
    #[arg(long, value_name = "FILE", env = "TENURE_TLS_CERT")]
    #[serde(default, deserialize_with = "values::path")]
    pub(super) tls_cert: Option<PathBuf>,
    /// The private key of the certificate, in PEM
    #[arg(long, value_name = "FILE", env = "TENURE_TLS_KEY")]
    #[serde(default, deserialize_with = "values::path")]
    pub(super) tls_key: Option<PathBuf>,
    /// Serve Prometheus metrics at /metrics of this address, without a password and without TLS
    #[arg(long, value_name = "ADDRESS", env = "TENURE_METRICS")]
    #[serde(default, deserialize_with = "values::local_address::<_, _, 9379>")]
    pub(super) metrics: Option<SocketAddr>,
    /// The form of the log, which goes to standard error: text or json
    #[arg(long, env = "TENURE_LOG", default_value = "text")]
    #[serde(deserialize_with = "values::log")]
    pub(super) log: Log,
    /// The password of clients that name no user
    #[arg(long, value_name = "PASSWORD", env = "TENURE_PASSWORD")]
    #[serde(default, deserialize_with = "values::parsed")]
    password: Option<Password>,
    /// A user and its password; may be repeated, or be a list with commas, as `TENURE_USERS` is. In the file, a comma is
    /// part of the password
    #[arg(
        long = "user",
        alias = "users",
        value_name = "NAME:PASSWORD",
        env = "TENURE_USER"
    )]
    #[serde(default, deserialize_with = "credentials::users")]
    users: Option<Vec<User>>,
    /// Threads that serve clients. One takes the least CPU time for each request
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_THREADS",
        default_value = "1"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, 65_535>")]
    pub(super) threads: u16,
    /// The number of separate key spaces
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_DATABASES",
        default_value = "16"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 0, 4_294_967_295>")]
    pub(super) databases: u32,
    /// Clients at the same time
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_CLIENTS",
        default_value = "10000"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 1, { u64::MAX }>")]
    pub(super) max_clients: u64,
    /// Clients that wait for a lock at the same time
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_WAITING",
        default_value = "100000"
    )]
    #[serde(deserialize_with = "values::number::<_, _, 0, { u64::MAX }>")]
    pub(super) max_waiting: usize,
    /// The longest name, value or script: bytes, or a number with k (1024), m or g
    #[arg(
        long,
        value_name = "SIZE",
        env = "TENURE_MAX_ARGUMENT",
        default_value = "64k"
    )]
    #[serde(deserialize_with = "values::size")]
    pub(super) max_argument: usize,
    /// The time after which a silent client is disconnected; 0 for never
    #[arg(
        long,
        value_name = "DURATION",
        env = "TENURE_IDLE_TIMEOUT",
        default_value = "0"
    )]
    #[serde(deserialize_with = "values::seconds::<_, 0, { u64::MAX }>")]
    pub(super) idle_timeout: u64,
    /// `GET name:token` returns the fencing token of the lock `name`: the part after the name
    #[arg(
        long,
        value_name = "TEXT",
        env = "TENURE_TOKEN_SUFFIX",
        default_value = ":token"
    )]
    pub(super) token_suffix: String,
    /// Settings that are valid but may be mistakes. They are logged once the form of the log is known.
    #[arg(skip)]
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
}

/// How the server logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Log {
    /// A line of text for each event
    Text,
    /// A JSON object for each event
    Json,
}

/// Why there are no options. It never contains a secret.
#[derive(Debug)]
pub(super) enum Error {
    /// The file can't be read, or is not TOML.
    File { path: PathBuf, cause: String },
    /// An option is unknown, has an invalid value, or contradicts another one.
    Invalid { origin: String, cause: String },
}

impl Error {
    fn invalid(origin: impl Into<String>, cause: impl Into<String>) -> Self {
        Self::Invalid {
            origin: origin.into(),
            cause: cause.into(),
        }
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
            Self::Invalid { origin, cause } => write!(f, "{origin}: {cause}"),
        }
    }
}

impl std::error::Error for Error {}

impl Options {
    /// Merges the flags, the variables, the file that one of them names, and the defaults.
    pub(super) fn read(
        flags: &Flags,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Error> {
        let declared = flags::declared();
        let mut warnings = vec![];
        let flags = flags.layer(&declared, &mut warnings)?;
        let environment: Vec<_> = environment.into_iter().collect();
        let variables = variables::layer(&declared, &environment, &mut warnings)?;
        let mut layers = vec![Layer::defaults(&declared)?, variables, flags];
        let mut options: Self = layer::merge(&declared, &layers)?;
        if let Some(path) = &options.config {
            layers.insert(1, file::layer(&declared, path, &mut warnings)?);
            options = layer::merge(&declared, &layers)?;
        }
        options.check()?;
        warnings.extend(storage::check(&options, &layers, &environment)?);
        warnings.extend(options.exposure());
        Ok(Self {
            warnings,
            ..options
        })
    }

    /// Refuses options that are valid by themselves and not together.
    fn check(&self) -> Result<(), Error> {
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
        pair(
            ("--cluster", self.cluster.is_some()),
            ("--store", self.store.is_some()),
        )?;
        if self.repair.is_some() && (self.in_memory || self.is_node()) {
            return Err(Error::invalid(
                "--repair",
                "with --in-memory or --cluster there is no data directory",
            ));
        }
        credentials::check(self.password.as_ref(), self.users.as_deref())
    }

    /// Whether the server is a node of a cluster.
    #[cfg_attr(not(feature = "cluster"), expect(clippy::unused_self))]
    fn is_node(&self) -> bool {
        #[cfg(feature = "cluster")]
        return self.cluster.is_some();
        #[cfg(not(feature = "cluster"))]
        false
    }

    /// A warning if other machines reach a port that asks for no password.
    fn exposure(&self) -> Option<String> {
        let is_public = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
        if self.is_open() && is_public(&self.listen) {
            return Some(format!(
                "other machines can take and delete locks at {} without a password: set --password or --user",
                self.listen
            ));
        }
        let metrics = self.metrics.filter(is_public)?;
        Some(format!(
            "other machines can read the metrics at {metrics} without a password"
        ))
    }

    /// Whether clients need no password.
    pub(super) fn is_open(&self) -> bool {
        self.password.is_none() && self.users.is_none()
    }

    /// Whether a client with these credentials is served.
    pub(super) fn admits(&self, user: &[u8], password: &[u8]) -> bool {
        let mut found = false;
        for (name, secret) in credentials::all(self.password.as_ref(), self.users.as_deref()) {
            found |= credentials::same(name.as_bytes(), user) & secret.is(password);
        }
        found || self.is_open()
    }

    /// The same for a node of a cluster: the store has the tokens, and there is one key space.
    #[cfg(feature = "cluster")]
    pub(super) fn of_a_node(mut self) -> Self {
        (self.in_memory, self.databases) = (true, 1);
        self
    }

    /// The address that clients are sent to, for a node that has bound `listen`.
    #[cfg(feature = "cluster")]
    pub(super) fn announced(&self, mut listen: SocketAddr) -> std::io::Result<String> {
        let announce = self.announce.as_ref();
        listen.set_port(announce.and_then(|it| it.port).unwrap_or(listen.port()));
        match announce.map(|it| &it.host) {
            Some(address::Host::Named(host)) => Ok(format!("{host}:{}", listen.port())),
            _ if listen.ip().is_unspecified() => Err(std::io::Error::new(
                std::io::ErrorKind::InvalidInput,
                "a node of a cluster has to say where clients reach it: set --announce HOST:PORT",
            )),
            _ => Ok(listen.to_string()),
        }
    }
}
