//! The options of a server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::check::check;
use super::config::Config;
use super::credentials::trimmed;
use super::error::{ErrorKind, ServerError};
use super::handle::Server;
use super::storage::Storage;
use super::syntax::{MAX_DURATION, MAX_SIZE};

impl Server {
    /// Begins to configure a server that keeps its tokens and locks in `storage`.
    pub fn builder(storage: Storage) -> ServerBuilder {
        ServerBuilder {
            storage,
            config: Config::default(),
        }
    }
}

/// The options of a [`Server`]. Their names and defaults are those of `tenure serve`.
///
/// [`start`](Self::start) checks all values, and [`check`](Self::check) does so without a start.
#[derive(Clone, Debug)]
#[must_use = "no server runs until `start` is awaited"]
pub struct ServerBuilder {
    storage: Storage,
    config: Config,
}

/// # Listening and starting
impl ServerBuilder {
    /// The address at which clients connect; `127.0.0.1:7379` by default.
    ///
    /// With port 0 the system chooses a port, and [`Server::local_addr`] has it. An address beyond
    /// loopback needs a [`password`](Self::password), [`users`](Self::users) or
    /// [`open_to_anyone`](Self::open_to_anyone).
    pub fn listen(mut self, address: impl Into<SocketAddr>) -> Self {
        self.config.listen = address.into();
        self
    }

    /// Also listens on a Unix socket, without TLS. Its permissions are `mode`, such as `0o660`, or
    /// follow the umask.
    #[cfg(unix)]
    pub fn unix_socket(mut self, path: impl Into<PathBuf>, mode: Option<u32>) -> Self {
        self.config.unix_socket = Some((path.into(), mode));
        self
    }

    /// Serves Prometheus metrics at `/metrics` of this address, without a password and without TLS.
    ///
    /// The address also serves `/livez` and `/readyz`. A node stays ready at the limit of memory or
    /// disk, since holders have to renew. A follower is ready if its leader commits, and it lacks
    /// no entry older than 2 s.
    pub fn metrics(mut self, address: impl Into<SocketAddr>) -> Self {
        self.config.metrics = Some(address.into());
        self
    }

    /// Binds the addresses, opens the storage, and serves clients in tasks of the current Tokio
    /// runtime.
    ///
    /// Clients can connect when it returns. A node finds its group's leader, or takes over its
    /// shards, afterwards.
    ///
    /// # Errors
    ///
    /// See [`ErrorKind`]. An invalid option is refused before anything is written.
    ///
    /// # Panics
    ///
    /// If the runtime was built without I/O or without timers.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the start is completed in the background, and the server shuts
    /// down gracefully.
    pub async fn start(self) -> Result<Server, ServerError> {
        self.config.check()?;
        let backend = self.storage.check(&self.config)?;
        let runtime = tokio::runtime::Handle::try_current().map_err(|_| {
            ServerError::new(
                ErrorKind::Runtime,
                "there is no Tokio runtime: start the server within one",
            )
        })?;
        // In a task: a start that was cancelled half-way would leave threads behind.
        let started = runtime.spawn(Server::start(backend, self.config));
        started.await.map_err(ServerError::task)?
    }

    /// Checks the options, the certificates and keys, and the permission to write the data
    /// directory and the Unix socket.
    ///
    /// It binds, writes and connects to nothing, so a server with these options may be running. It
    /// needs no runtime, and blocks while it reads the files.
    ///
    /// ```
    /// use tenure::server::{Server, Storage};
    ///
    /// let builder = Server::builder(Storage::in_memory()).password("${PASSWORD}");
    /// assert_eq!(builder.check().unwrap_err().option(), Some("password"));
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start), except where they depend on an address being available, on
    /// the contents of the data directory, or on a cluster's store.
    pub fn check(&self) -> Result<(), ServerError> {
        self.config.check()?;
        check(&self.config, &self.storage.clone().check(&self.config)?)
    }
}

/// # Access
impl ServerBuilder {
    /// Requires authentication, and sets the password of clients that name no user.
    ///
    /// Pass a file's content as it is: a byte order mark and white space at the ends are ignored,
    /// also in what clients send. Clients can send 16 KiB at most.
    ///
    /// A password is refused if it is empty, has several lines, or is a placeholder such as
    /// `${PASSWORD}`. Beyond loopback, it is also refused if it has fewer than five characters, is
    /// a sample of this manual, or is a pattern such as all zeros.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.config.credentials.password = Some(trimmed(password));
        self
    }

    /// Requires authentication, and adds users: pairs of a name and a password.
    ///
    /// A name may be repeated, so that a user has two passwords during a rotation. An empty list
    /// without a [`password`](Self::password) is refused.
    pub fn users(
        mut self,
        users: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        let users = users
            .into_iter()
            .map(|(name, password)| (name.into(), trimmed(password)));
        self.config
            .credentials
            .users
            .get_or_insert_default()
            .extend(users);
        self
    }

    /// Sets the password of the user `operator`, and denies these commands to all other clients:
    /// `FLUSHDB`, `FLUSHALL`, `CLIENT KILL`, and those that change a group's members or leader.
    ///
    /// It does not make applications authenticate: [`password`](Self::password) and
    /// [`users`](Self::users) do. It must differ from their passwords, and no user may be named
    /// `operator`.
    pub fn operator_password(mut self, password: impl Into<String>) -> Self {
        self.config.credentials.operator = Some(trimmed(password));
        self
    }

    /// Requires TLS, with the certificate chain and the private key of these PEM files.
    ///
    /// The files are read every second. New connections get a new pair once it has stayed the same
    /// for two readings. A pair that can't be used is logged, and the former one stays. A
    /// certificate outside of its dates is used with a warning, and its host names are not checked.
    pub fn tls(mut self, certificates: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.config.tls = Some((certificates.into(), key.into()));
        self
    }

    /// Also serves clients that send no password. It is the step between no passwords and required
    /// ones.
    ///
    /// Such a node can be in a group with nodes of either kind, so the group serves during the
    /// change.
    pub fn password_optional(mut self, is_optional: bool) -> Self {
        self.config.credentials.are_optional = is_optional;
        self
    }

    /// Allows an address beyond loopback without a password. **Any program that reaches it can take
    /// and delete all locks.** It is for a network that checks its peers itself, like a service
    /// mesh.
    pub fn open_to_anyone(mut self, is_open: bool) -> Self {
        self.config.is_open_to_anyone = is_open;
        self
    }
}

/// # Limits
impl ServerBuilder {
    /// The limit of connected clients; 10,000 by default. It is lowered to what the limit of open
    /// files allows, of which the server keeps 128 for itself.
    pub fn max_clients(mut self, count: usize) -> Self {
        self.config.max_clients = count as u64;
        self
    }

    /// The limit of clients that wait for a lock; 100,000 by default.
    pub fn max_waiting(mut self, count: usize) -> Self {
        self.config.max_waiting = count;
        self
    }

    /// The limit of the memory for locks, in bytes. Beyond it, new locks get the error `OOM`.
    ///
    /// Zero, the default, means half of the memory that the process may use, if the system reports
    /// that.
    ///
    /// A script that changes or removes a holder may exceed the limit by a sixteenth, since many
    /// libraries add a key when they release a lock. That key must not be its first write.
    pub fn max_memory(mut self, bytes: usize) -> Self {
        self.config.max_memory = bytes.min(MAX_SIZE);
        self
    }

    /// The limit of the memory for the requests, transactions, replies and messages of all clients,
    /// in bytes. Beyond it, the client that takes most is disconnected.
    ///
    /// It comes on top of [`max_memory`](Self::max_memory). Zero, the default, means a quarter of
    /// that, but at least three of the [largest requests](crate::server#limits).
    ///
    /// While requests and replies in flight take over half of it, a client with 16 KiB of unsent
    /// replies is paused. A paused client is disconnected if it reads nothing for 5 s. Its locks
    /// stay.
    ///
    /// The sum can briefly exceed the limit by a quarter and one reply. Connections of less than
    /// 1 KiB and the kernel's buffers are not counted: [`max_clients`](Self::max_clients) limits
    /// those.
    pub fn client_memory(mut self, bytes: usize) -> Self {
        self.config.client_memory = bytes.min(MAX_SIZE);
        self
    }

    /// The size limit of a name, value or script, in bytes; 64 KiB by default.
    pub fn max_argument(mut self, bytes: usize) -> Self {
        self.config.max_argument = bytes.min(MAX_SIZE);
        self
    }

    /// Disconnects a client that is idle for this time, unless it is a subscriber. Zero, the
    /// default, means never.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.config.idle_timeout = timeout.min(MAX_DURATION);
        self
    }

    /// The CPU time after which a script is stopped, and its changes are undone; 200 ms by default.
    ///
    /// A script gets this time for each 500 of its arguments, or of the elements in the longest
    /// reply of its commands. It gets 25 times as much at most, and 5 times in a cluster.
    ///
    /// No other command runs meanwhile, so keep it well below the shortest TTL. A single
    /// instruction or command is not interrupted, so huge strings or colliding table keys can
    /// overrun the limit.
    pub fn script_time_limit(mut self, limit: Duration) -> Self {
        self.config.script_time = limit.min(MAX_DURATION);
        self
    }

    /// The memory at which a script is stopped, in bytes; 64 MiB by default.
    ///
    /// With its reply, a script can take twice as much.
    pub fn script_memory(mut self, bytes: usize) -> Self {
        self.config.script_memory = bytes.min(MAX_SIZE);
        self
    }
}

/// # Tokens and commands
impl ServerBuilder {
    /// Raises the tokens to the microseconds since 2026 at each start and failover; on by default.
    ///
    /// So no token repeats after a restart in memory, the loss of a directory, or a restore that
    /// the server can't notice. Tokens have 14 digits or more. They stay below 2^53 until the year
    /// 2311, so a double holds them exactly.
    ///
    /// That needs a right clock, and less than a million grants a second on average. It does
    /// nothing for tokens that were raised beyond the clock. Turn it off only for a resource that
    /// can't store 64 bits: tokens then count from 1, and begin again if the data is lost.
    pub fn clock_tokens(mut self, is_on: bool) -> Self {
        self.config.clock_tokens = is_on;
        self
    }

    /// The suffix by which `GET` reads a lock's fencing token; `:token` by default. An empty one
    /// turns that off.
    ///
    /// A real key of that name comes first. `WATCH` of such a name watches the lock.
    pub fn token_suffix(mut self, suffix: impl Into<String>) -> Self {
        self.config.token_suffix = suffix.into();
        self
    }

    /// The number of databases that `SELECT` accepts; 16 by default. A cluster always has one.
    pub fn databases(mut self, count: u32) -> Self {
        self.config.databases = count;
        self
    }

    /// Grants the permits of Redisson's `RSemaphore`, which are refused by default.
    ///
    /// Its release names no holder, so no server can tell a retry from another release, and a retry
    /// adds a permit. Turn this on only if no client retries: each has Redisson 3.45.1 or later, or
    /// `setRetryAttempts(0)`. Give it to all nodes. `RPermitExpirableSemaphore` needs no option.
    ///
    /// A call whose reply is lost can still cost a permit for good.
    pub fn redisson_semaphores(mut self, are_granted: bool) -> Self {
        self.config.redisson_semaphores = are_granted;
        self
    }
}
