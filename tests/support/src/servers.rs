//! Real servers for tests: etcd, PostgreSQL, `PgBouncer` and Redis, each on free loopback ports,
//! with its data in a temporary directory of its own.
//!
//! ```text
//! let server = Postgres::start();      // answers when this returns; gone when it is dropped
//! connect(&server.config());
//! server.kill();                       // SIGKILL, to it and to its children
//! server.restart();                    // the same data, the same port
//! server.pause(); server.resume();     // SIGSTOP, SIGCONT
//! ```
//!
//! `Postgres::shared()` and its like are for tests that harm nothing: they use the server that
//! `TENURE_TEST_POSTGRES`, `TENURE_TEST_ETCD` or `TENURE_TEST_REDIS` names, and where none is
//! named, one that is started for as long as any test of this process uses it. Others use such a
//! server at the same time: take names from [`unique`].
//!
//! No server outlives its test, not even one that is killed: beside each server runs a shell that
//! waits for the end of a pipe, which comes when the test's process is gone, and then kills the
//! server.

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, geteuid, kill_process, waitid};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A server that does not answer by then never will.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Between two looks at a server that starts.
const LOOK: Duration = Duration::from_millis(10);
/// Another process may take a port between our choice and the server's start.
const ATTEMPTS: u32 = 5;
/// Below the ports that Linux gives to outgoing connections: one of those could take the port of a
/// server that is down for a moment.
const PORTS: std::ops::Range<u16> = 15_000..32_000;

/// A name that no other test uses, in this run or in another: letters, digits and underscores.
pub fn unique(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let next = NEXT.fetch_add(1, Ordering::Relaxed);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
    format!("{prefix}_{}_{now}_{next}", std::process::id())
}

/// An etcd of one node.
#[derive(Debug)]
pub struct Etcd(Server);

impl Etcd {
    /// Starts one of one's own.
    pub fn start() -> Self {
        Self(Server::start(Kind::Etcd))
    }

    /// Starts Debian 12's etcd 3.4.23, which may end a renewed lease early.
    pub fn start_old() -> Self {
        let setup = Setup {
            program: Some("/usr/bin/etcd"),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Etcd, setup)))
    }

    /// The same as [`start`](Self::start), with arguments of one's own.
    pub fn start_with(arguments: &[&str]) -> Self {
        let setup = Setup {
            arguments: arguments.iter().map(ToString::to_string).collect(),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Etcd, setup)))
    }

    /// The same, and at [`tls_endpoint`](Self::tls_endpoint) it speaks TLS and demands a client
    /// certificate.
    pub fn start_with_tls(certificates: &Path, arguments: &[&str]) -> Self {
        let setup = Setup {
            arguments: arguments.iter().map(ToString::to_string).collect(),
            certificates: Some(certificates.to_owned()),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Etcd, setup)))
    }

    pub fn tls_endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.0.own().ports[2])
    }

    /// Kills it, and starts it on the same port without its data.
    pub fn restart_empty(&self) {
        self.0.kill();
        fs::remove_dir_all(self.0.own().directory.path().join("data")).expect("its data");
        self.0.restart();
    }

    /// Saves a snapshot with `etcdctl`.
    pub fn back_up(&self) {
        let mut save = Kind::Etcd.command("etcdctl", self.0.own().directory.path());
        save.args(["--command-timeout=60s", "--dial-timeout=60s"]);
        save.args(["--endpoints", &self.endpoint()]);
        run_to_its_end(save.args(["snapshot", "save", "backup"]));
    }

    /// Kills it, and starts it on the same port from that snapshot.
    pub fn restore(&self) {
        let own = self.0.own();
        let (directory, peer) = (own.directory.path(), own.ports[1]);
        let mut restore = Kind::Etcd.command("etcdutl", directory);
        restore
            .args(["snapshot", "restore", "backup"])
            .args(["--name=test", "--data-dir=restored"])
            .arg(format!("--initial-cluster=test=http://127.0.0.1:{peer}"))
            .arg(format!(
                "--initial-advertise-peer-urls=http://127.0.0.1:{peer}"
            ));
        run_to_its_end(&mut restore);
        self.0.kill();
        fs::remove_dir_all(directory.join("data")).expect("its data");
        fs::rename(directory.join("restored"), directory.join("data")).expect("the restored data");
        self.0.restart();
    }

    /// The server that all tests share. It is never killed.
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Etcd>> = Mutex::new(Weak::new());
        shared(&SHARED, || Self(Server::named_or_started(Kind::Etcd)))
    }

    /// Calls a method of etcd's JSON gateway, such as `auth/enable`.
    pub fn call(&self, method: &str, request: &Value) {
        let body = request.to_string();
        let mut stream = TcpStream::connect(self.endpoint().trim_start_matches("http://")).unwrap();
        let head = format!(
            "POST /v3/{method} HTTP/1.0\r\nContent-Length: {}",
            body.len()
        );
        write!(stream, "{head}\r\n\r\n{body}").unwrap();
        let reply = std::io::read_to_string(stream).unwrap();
        assert!(reply.starts_with("HTTP/1.0 200"), "{method}: {reply}");
    }

    /// Stores a fixture of `tests/data`: a JSON array of keys, each with its value in hexadecimal.
    pub fn load(&self, dump: &str) {
        for (key, digits) in serde_json::from_str::<Vec<(String, String)>>(dump).unwrap() {
            let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
            let value: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
            let (key, value) = (BASE64_STANDARD.encode(key), BASE64_STANDARD.encode(value));
            self.call("kv/put", &json!({ "key": key, "value": value }));
        }
    }

    /// Where clients find it: `http://127.0.0.1:…`.
    pub fn endpoint(&self) -> String {
        self.0.address()
    }
}

/// A PostgreSQL cluster with one database.
#[derive(Debug)]
pub struct Postgres(Server);

impl Postgres {
    /// Starts one of one's own.
    pub fn start() -> Self {
        Self(Server::start(Kind::Postgres))
    }

    /// The same with more arguments. A later setting replaces an earlier one.
    pub fn start_with(arguments: &[&str]) -> Self {
        let setup = Setup {
            arguments: arguments.iter().map(ToString::to_string).collect(),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Postgres, setup)))
    }

    /// The same, and all roles but `postgres` need TLS, a client certificate and a password.
    pub fn start_with_tls(certificates: &Path) -> Self {
        let setup = Setup {
            certificates: Some(certificates.to_owned()),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Postgres, setup)))
    }

    /// Starts a hot standby of this one: it follows the primary, and can be read from.
    pub fn standby(&self) -> Self {
        let setup = Setup {
            primary: Some(self.0.own().ports[0]),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::Postgres, setup)))
    }

    /// Saves its database with `pg_dump`.
    pub fn back_up(&self) {
        let mut dump = Kind::Postgres.command("pg_dump", self.0.own().directory.path());
        run_to_its_end(dump.args(["--format=custom", "--file=backup", &self.config()]));
    }

    /// Puts that dump in place of its tables, while it runs.
    pub fn restore(&self) {
        let mut restore = Kind::Postgres.command("pg_restore", self.0.own().directory.path());
        restore.args(["--clean", "--single-transaction", "--dbname"]);
        restore.args([&self.config(), "backup"]);
        // It may lose a deadlock with a statement of a client.
        until(|| restore.output().expect("pg_restore").status.success());
    }

    /// Makes a standby a primary; returns when it can be written to.
    pub fn promote(&self) {
        let own = self.0.own();
        let directory = own.directory.path();
        let mut promote = own.kind.command("pg_ctl", directory);
        promote.args(["promote", "--wait", "--pgdata"]);
        run_to_its_end(promote.arg(directory.join("data")));
    }

    /// The server that all tests share. It is never killed.
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Postgres>> = Mutex::new(Weak::new());
        shared(&SHARED, || Self(Server::named_or_started(Kind::Postgres)))
    }

    /// A connection string, as `tokio_postgres::connect` and `str::parse::<tokio_postgres::Config>`
    /// take it.
    pub fn config(&self) -> String {
        self.0.address()
    }

    pub fn port(&self) -> u16 {
        let config = self.config();
        let port = config
            .split(' ')
            .find_map(|word| word.strip_prefix("port="));
        port.map_or(5432, |port| port.parse().expect("a port"))
    }

    /// Runs each statement in turn on one connection, and returns the rows as lines.
    pub fn psql(&self, statements: &[&str]) -> String {
        let mut psql = Kind::Postgres.command("psql", Path::new("/"));
        psql.args(["-AqtX", "--set=ON_ERROR_STOP=1", &self.config()]);
        psql.args(
            statements
                .iter()
                .flat_map(|statement| ["--command", statement]),
        );
        run_to_its_end(&mut psql).trim().to_owned()
    }
}

/// A `PgBouncer` that pools by transaction, and uses its connections to the server in turn.
#[derive(Debug)]
pub struct PgBouncer(Server);

impl PgBouncer {
    /// Its clients share up to `connections` sessions of the server.
    pub fn start(server: &Postgres, connections: usize) -> Self {
        let setup = Setup {
            pool: Some((server.port(), connections)),
            ..Setup::default()
        };
        Self(Server::Own(Own::start(Kind::PgBouncer, setup)))
    }

    /// As [`Postgres::config`].
    pub fn config(&self) -> String {
        self.0.address()
    }
}

/// A PostgreSQL primary and its synchronous standby.
#[derive(Debug)]
pub struct Replicated {
    pub primary: Postgres,
    pub standby: Postgres,
}

/// A way in which a commit becomes visible on the primary while the standby is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// The primary restarts while the commit waits.
    Restart,
    /// `pg_terminate_backend` ends the wait, and the connection.
    Terminate,
    /// `pg_cancel_backend` ends the wait. The commit is answered with success.
    Cancel,
    /// `synchronous_commit` becomes `local`, also for the sessions that are open.
    Reload,
}

impl Replicated {
    /// By default, its sessions get no warnings.
    pub fn start() -> Self {
        let settings = ["synchronous_standby_names=*", "client_min_messages=error"];
        let setup = Setup {
            arguments: settings.map(|setting| format!("--{setting}")).into(),
            ..Setup::default()
        };
        let primary = Postgres(Server::Own(Own::start(Kind::Postgres, setup)));
        let standby = primary.standby();
        let servers = Self { primary, standby };
        servers.set_synchronous_commit("remote_apply");
        let state = "SELECT sync_state FROM pg_stat_replication";
        until(|| servers.primary.psql(&[state]) == "sync");
        servers
    }

    /// A connection string with both servers.
    pub fn url(&self) -> String {
        let [primary, standby] =
            [&self.primary, &self.standby].map(|server| server.0.own().ports[0]);
        format!("postgres://postgres@127.0.0.1:{primary},127.0.0.1:{standby}/postgres")
    }

    /// Stops the standby, and commits on the primary alone. It leaves what an unanswered commit
    /// leaves.
    pub fn commit_without_standby(&self, statements: &str) {
        self.standby.kill();
        self.primary
            .psql(&["SET synchronous_commit = local", statements]);
    }

    /// Kills the primary, and promotes the standby with the commits that it has.
    pub fn fail_over(&self) {
        self.primary.kill();
        self.standby.restart();
        self.standby.promote();
    }

    /// Stops the standby and makes the call. Fails over when the call has returned, or when a
    /// commit waits for the standby. With a bypass, the first commit of the call gets past the
    /// standby.
    pub fn fail_over_during<T: Send>(
        &self,
        bypass: Option<Bypass>,
        call: impl FnOnce() -> T + Send,
    ) -> T {
        self.standby.kill();
        if bypass == Some(Bypass::Reload) {
            self.set_synchronous_commit("local");
        }
        thread::scope(|scope| {
            let call = scope.spawn(call);
            let waiting = |column: &str| {
                let from = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
                self.primary.psql(&[&format!("SELECT {column} {from}")])
            };
            let mut bypassed = String::new();
            if let Some(bypass) = bypass.filter(|bypass| *bypass != Bypass::Reload) {
                until(|| {
                    bypassed = waiting("backend_xid");
                    !bypassed.is_empty()
                });
                match bypass {
                    Bypass::Terminate => drop(waiting("pg_terminate_backend(pid)")),
                    Bypass::Cancel => drop(waiting("pg_cancel_backend(pid)")),
                    _ => self.primary.restart(),
                }
            }
            let is_new = |commit: &str| bypassed.lines().all(|line| line != commit);
            until(|| call.is_finished() || waiting("backend_xid").lines().any(is_new));
            self.fail_over();
            call.join().expect("the call does not panic")
        })
    }

    fn set_synchronous_commit(&self, level: &str) {
        let set = format!("ALTER SYSTEM SET synchronous_commit = {level}");
        self.primary.psql(&[&set, "SELECT pg_reload_conf()"]);
        until(|| self.primary.psql(&["SHOW synchronous_commit"]) == level);
    }
}

#[track_caller]
fn until(mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < TIMEOUT, "it never happened");
        thread::sleep(LOOK);
    }
}

/// A Redis that logs every write to a file, so that it has them all when it is started again.
#[derive(Debug)]
pub struct Redis(Server);

impl Redis {
    /// Starts one of one's own.
    pub fn start() -> Self {
        Self(Server::start(Kind::Redis))
    }

    /// The server that all tests share. It is never killed.
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Redis>> = Mutex::new(Weak::new());
        shared(&SHARED, || Self(Server::named_or_started(Kind::Redis)))
    }

    /// Where clients find it: `redis://127.0.0.1:…/`.
    pub fn url(&self) -> String {
        self.0.address()
    }
}

/// What can be done to any of them.
pub trait Control: Sync {
    /// Ends it with SIGKILL, and its children; returns when the server is gone.
    fn kill(&self);

    /// Starts it again on the same data and port, and waits until it answers. Kills it first if it
    /// runs.
    fn restart(&self);

    /// Stops it where it stands, and its children, with SIGSTOP: connections stay and nothing
    /// answers.
    fn pause(&self);

    /// Lets it go on, with SIGCONT.
    fn resume(&self);
}

macro_rules! controls {
    ($($server:ident)*) => {$(
        impl Control for $server {
            fn kill(&self) {
                self.0.kill();
            }

            fn restart(&self) {
                self.0.restart();
            }

            fn pause(&self) {
                self.0.signal(Signal::STOP);
            }

            fn resume(&self) {
                self.0.signal(Signal::CONT);
            }
        }
    )*};
}

controls!(Etcd Postgres Redis);

fn shared<T>(slot: &Mutex<Weak<T>>, start: impl FnOnce() -> T) -> Arc<T> {
    // The lock is held during the start: a second caller waits for the server that the first one
    // starts.
    let mut slot = locked(slot);
    slot.upgrade().unwrap_or_else(|| {
        let server = Arc::new(start());
        *slot = Arc::downgrade(&server);
        server
    })
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A test that failed says so itself; the others need not fail after it.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What is particular about a server.
#[derive(Debug, Default)]
struct Setup {
    /// In place of the `etcd` in `PATH`.
    program: Option<&'static str>,
    /// More of them, for its program.
    arguments: Vec<String>,
    /// The port of the server that it is a standby of.
    primary: Option<u16>,
    /// The port of the server behind a pooler, and the size of the pool.
    pool: Option<(u16, usize)>,
    /// A directory with `ca.pem`, `server.pem` and `server.key`.
    certificates: Option<PathBuf>,
}

/// Returns its output.
fn run_to_its_end(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Etcd,
    Postgres,
    PgBouncer,
    Redis,
}

impl Kind {
    fn variable(self) -> &'static str {
        match self {
            Self::Etcd => "TENURE_TEST_ETCD",
            Self::Postgres => "TENURE_TEST_POSTGRES",
            Self::PgBouncer => unreachable!("no pooler is shared"),
            Self::Redis => "TENURE_TEST_REDIS",
        }
    }

    fn address(self, port: u16) -> String {
        match self {
            Self::Etcd => format!("http://127.0.0.1:{port}"),
            Self::Postgres | Self::PgBouncer => {
                format!("host=127.0.0.1 port={port} user=postgres dbname=postgres")
            }
            Self::Redis => format!("redis://127.0.0.1:{port}/"),
        }
    }

    /// The program of that name; a missing one fails the test and says what to install.
    fn program(self, name: &str) -> PathBuf {
        let path = env::var_os("PATH").unwrap_or_default();
        let mut directories: Vec<PathBuf> = env::split_paths(&path).collect();
        // Debian has `pgbouncer` there, and only root's PATH has that directory.
        directories.push("/usr/sbin".into());
        if self == Self::Postgres {
            // Debian keeps its programs out of PATH, by version. initdb and postgres must be of the
            // same.
            let mut versions: Vec<PathBuf> = fs::read_dir("/usr/lib/postgresql")
                .map_or_default(|entries| entries.flatten().map(|entry| entry.path()).collect());
            let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
            versions.sort_by_key(|path| std::cmp::Reverse(number(path)));
            directories.splice(0..0, versions.iter().map(|path| path.join("bin")));
        }
        directories
            .into_iter()
            .map(|directory| directory.join(name))
            .find(|program| program.is_file())
            .unwrap_or_else(|| {
                panic!(
                    "{name} was not found, and this test needs it: run `bash .ci/servers install`"
                )
            })
    }

    fn refuses_root(self) -> bool {
        matches!(self, Self::Postgres | Self::PgBouncer)
    }

    /// Makes what a server needs to be there before its first start.
    fn prepare(self, directory: &Path, setup: &Setup) {
        if !self.refuses_root() {
            return;
        }
        if let Some((user, group)) = user_of_postgres() {
            std::os::unix::fs::chown(directory, Some(user), Some(group)).unwrap_or_else(|error| {
                panic!("giving {} to postgres: {error}", directory.display())
            });
        }
        if self == Self::PgBouncer {
            return;
        }
        if let Some(port) = setup.primary {
            let mut backup = self.command("pg_basebackup", directory);
            backup
                .arg("--pgdata")
                .arg(directory.join("data"))
                .args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync"])
                .args(["--host=127.0.0.1", "--username=postgres", "--no-password"])
                .arg(format!("--port={port}"));
            run_to_its_end(&mut backup);
            return;
        }
        let mut initdb = self.command("initdb", directory);
        initdb
            .arg("--pgdata")
            .arg(directory.join("data"))
            .args([
                "--no-sync",
                "--auth=trust",
                "--username=postgres",
                "--encoding=UTF8",
            ])
            .args(["--no-locale", "--no-instructions"]);
        run_to_its_end(&mut initdb);
        if let Some(certificates) = &setup.certificates {
            demand_tls_of_postgres(&directory.join("data"), certificates).expect("its files");
        }
    }

    /// The server itself, in the foreground. `ports` are one that clients use, and etcd's for peers
    /// and for TLS.
    fn server(self, directory: &Path, ports: [u16; 3], setup: &Setup) -> Command {
        let data = directory.join("data");
        match self {
            Self::Etcd => {
                let [client, peer, _] = ports.map(|port| format!("http://127.0.0.1:{port}"));
                let mut command = self.command(setup.program.unwrap_or("etcd"), directory);
                let mut listeners = client.clone();
                if let Some(certificates) = &setup.certificates {
                    listeners = format!("{client},https://127.0.0.1:{}", ports[2]);
                    command.arg("--client-cert-auth");
                    for (option, name) in [
                        ("--trusted-ca-file", "ca.pem"),
                        ("--cert-file", "server.pem"),
                        ("--key-file", "server.key"),
                    ] {
                        command.arg(option).arg(certificates.join(name));
                    }
                }
                command
                    .arg("--data-dir")
                    .arg(data)
                    .args(["--name", "test", "--initial-cluster-token", &client])
                    .args(["--listen-client-urls", &listeners])
                    .args(["--advertise-client-urls", &client])
                    .args(["--listen-peer-urls", &peer])
                    .args(["--initial-advertise-peer-urls", &peer])
                    .args(["--initial-cluster", &format!("test={peer}")])
                    // A single node elects itself after one of these; leases are not counted in
                    // them.
                    .args(["--heartbeat-interval", "10", "--election-timeout", "100"]);
                command
            }
            Self::Postgres => {
                let mut command = self.command("postgres", directory);
                command.arg("-D").arg(data);
                let port = format!("port={}", ports[0]);
                // The writes of a killed server are with the system already: fsync only guards
                // against the machine's own end, which no test brings about.
                if !setup.arguments.iter().any(|own| own.contains("fsync")) {
                    command.args(["-c", "fsync=off", "-c", "tenure.allow_fsync_off=on"]);
                }
                for setting in [
                    port.as_str(),
                    "listen_addresses=127.0.0.1",
                    "unix_socket_directories=",
                    "max_connections=200",
                    "shared_buffers=16MB",
                ] {
                    command.args(["-c", setting]);
                }
                command
            }
            Self::PgBouncer => {
                let (server, size) = setup.pool.expect("a server behind the pooler");
                let settings = format!(
                    "[databases]\npostgres = host=127.0.0.1 port={server} user=postgres\n\
                     [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\n\
                     auth_type = any\npool_mode = transaction\nserver_round_robin = 1\n\
                     default_pool_size = {size}\n",
                    ports[0]
                );
                fs::write(directory.join("pgbouncer.ini"), settings).expect("its settings");
                let mut command = self.command("pgbouncer", directory);
                command.arg("pgbouncer.ini");
                command
            }
            Self::Redis => {
                let mut command = self.command("redis-server", directory);
                command
                    .args(["--bind", "127.0.0.1", "--port", &ports[0].to_string()])
                    .arg("--dir")
                    .arg(directory)
                    .args(["--save", "", "--appendonly", "yes"])
                    .args(["--appendfsync", "everysec"]);
                command
            }
        }
    }

    /// A program of this server, run as a user that may run it.
    fn command(self, program: &str, directory: &Path) -> Command {
        let mut command = Command::new(self.program(program));
        command
            .current_dir(directory)
            .stdin(Stdio::null())
            // The test's own variables must not configure the server.
            .env_remove("PGDATA")
            .env("LC_ALL", "C")
            // The terminal's signals to the test's group are not for the server: it is ended by the
            // test.
            .process_group(0);
        for (variable, _) in env::vars_os() {
            if variable.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(variable);
            }
        }
        if self.refuses_root()
            && let Some((user, group)) = user_of_postgres()
        {
            command.uid(user).gid(group);
        }
        command
    }

    /// Whether a server at that port answers as it should.
    fn answers(self, port: u16) -> bool {
        let question: Vec<u8> = match self {
            Self::Etcd => b"GET /health HTTP/1.0\r\n\r\n".to_vec(),
            Self::Redis => b"PING\r\n".to_vec(),
            Self::Postgres | Self::PgBouncer => {
                // A startup message: its length, the protocol's version 3.0, the user and the
                // database.
                let body = b"user\0postgres\0database\0postgres\0\0";
                let length = 8 + u32::try_from(body.len()).unwrap();
                [&length.to_be_bytes(), &196_608_u32.to_be_bytes(), &body[..]].concat()
            }
        };
        let answer = || -> std::io::Result<Vec<u8>> {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
            stream.set_read_timeout(Some(Duration::from_secs(2)))?;
            stream.write_all(&question)?;
            let mut answer = Vec::new();
            if self == Self::Etcd {
                stream.read_to_end(&mut answer)?;
            } else {
                answer.resize(5, 0);
                stream.read_exact(&mut answer)?;
            }
            Ok(answer)
        };
        answer().is_ok_and(|answer| match self {
            Self::Etcd => String::from_utf8_lossy(&answer).contains(r#""health":"true""#),
            Self::Redis => answer.starts_with(b"+PONG"),
            // That the authentication was in order; an error while it still recovers.
            Self::Postgres | Self::PgBouncer => answer.starts_with(b"R"),
        })
    }
}

/// The files are in the data directory, so that a standby gets them too.
fn demand_tls_of_postgres(data: &Path, certificates: &Path) -> std::io::Result<()> {
    for name in ["ca.pem", "server.pem", "server.key"] {
        fs::copy(certificates.join(name), data.join(name))?;
        if let Some((user, group)) = user_of_postgres() {
            std::os::unix::fs::chown(data.join(name), Some(user), Some(group))?;
        }
    }
    let settings =
        "ssl=on\nssl_ca_file='ca.pem'\nssl_cert_file='server.pem'\nssl_key_file='server.key'\n";
    fs::write(data.join("postgresql.auto.conf"), settings)?;
    let access = "host all,replication postgres 127.0.0.1/32 trust\n\
                  hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca\n";
    fs::write(data.join("pg_hba.conf"), access)
}

/// The user and group that PostgreSQL runs as if the tests run as root. PostgreSQL refuses to run
/// as root.
fn user_of_postgres() -> Option<(u32, u32)> {
    if !geteuid().is_root() {
        return None;
    }
    let id = |option: &str| {
        let output = Command::new("id").args([option, "postgres"]).output();
        let number = output
            .ok()
            .and_then(|output| String::from_utf8(output.stdout).ok())
            .and_then(|text| text.trim().parse().ok());
        number.unwrap_or_else(|| {
            panic!(
                "PostgreSQL refuses to run as root, and there is no user `postgres`: install it with \
                 `apt-get install postgresql`, which makes one"
            )
        })
    };
    Some((id("-u"), id("-g")))
}

/// A server that was started here, or one that runs already and is named by an environment
/// variable.
#[derive(Debug)]
enum Server {
    Own(Own),
    Named(String),
}

impl Server {
    fn start(kind: Kind) -> Self {
        Self::Own(Own::start(kind, Setup::default()))
    }

    fn named_or_started(kind: Kind) -> Self {
        match env::var(kind.variable()) {
            Ok(address) if !address.is_empty() => Self::Named(address),
            _ => Self::start(kind),
        }
    }

    fn address(&self) -> String {
        match self {
            Self::Own(own) => own.kind.address(own.ports[0]),
            Self::Named(address) => address.clone(),
        }
    }

    fn own(&self) -> &Own {
        match self {
            Self::Own(own) => own,
            Self::Named(address) => panic!(
                "the server at {address} belongs to others too: a test that kills its server starts one of \
                 its own with `start()`"
            ),
        }
    }

    fn kill(&self) {
        locked(&self.own().running).take();
    }

    fn restart(&self) {
        let own = self.own();
        let mut running = locked(&own.running);
        running.take();
        *running = Some(own.run_until_it_answers());
    }

    fn signal(&self, signal: Signal) {
        locked(&self.own().running)
            .as_ref()
            .expect("the server was killed")
            .signal(signal);
    }
}

#[derive(Debug)]
struct Own {
    kind: Kind,
    setup: Setup,
    ports: [u16; 3],
    /// `None` after a kill. Declared before the directory, which is removed after the server's end.
    running: Mutex<Option<Running>>,
    directory: TempDir,
}

impl Own {
    fn start(kind: Kind, setup: Setup) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tenure-test-server-")
            .tempdir()
            .expect("a temporary directory");
        kind.prepare(directory.path(), &setup);
        let mut own = Self {
            kind,
            setup,
            ports: [0; 3],
            running: Mutex::new(None),
            directory,
        };
        for _ in 0..ATTEMPTS {
            own.ports = [free_port(), free_port(), free_port()];
            if let Some(running) = own.run() {
                own.running = Mutex::new(Some(running));
                return own;
            }
        }
        panic!("{kind:?} did not start: {}", own.log());
    }

    /// On its old port. PostgreSQL refuses to start while a process of its previous life still
    /// ends.
    fn run_until_it_answers(&self) -> Running {
        let begin = Instant::now();
        loop {
            if let Some(running) = self.run() {
                return running;
            }
            assert!(
                begin.elapsed() < TIMEOUT,
                "{:?} did not start again: {}",
                self.kind,
                self.log()
            );
            thread::sleep(LOOK);
        }
    }

    /// Starts the server and waits until it answers; `None` if it ended instead.
    fn run(&self) -> Option<Running> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.directory.path().join("log"))
            .expect("a log file");
        let mut command = self
            .kind
            .server(self.directory.path(), self.ports, &self.setup);
        command
            .args(&self.setup.arguments)
            .stdout(log.try_clone().expect("a second handle of the log"))
            .stderr(log);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut running = Running::watched(child);
        let begin = Instant::now();
        loop {
            let answers = self.kind.answers(self.ports[0]);
            // Checked after the answer: if another process at that port has answered, our server
            // has ended for lack of the port.
            if running.has_ended() {
                return None;
            }
            if answers {
                return Some(running);
            }
            assert!(
                begin.elapsed() < TIMEOUT,
                "{:?} does not answer: {}",
                self.kind,
                self.log()
            );
            thread::sleep(LOOK);
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

/// A server's process, killed on drop, and the shell that kills it if we can't.
#[derive(Debug)]
struct Running {
    server: Child,
    watcher: Child,
}

impl Running {
    fn watched(mut server: Child) -> Self {
        let script = format!("read -r _; kill -9 {}", server.id());
        let watcher = Command::new("sh")
            .args(["-c", &script])
            // Our end closes with this process, however it ends, and no other process has it.
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        match watcher {
            Ok(watcher) => Self { server, watcher },
            Err(error) => {
                let _ = server.kill();
                let _ = server.wait();
                panic!("sh, to watch a server: {error}");
            }
        }
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.server.try_wait(), Ok(None))
    }

    /// The server first, so that it has no new children afterwards.
    fn signal(&self, signal: Signal) {
        let server = pid(self.server.id());
        kill_process(server, signal).expect("a signal to a child of ours");
        if signal == Signal::STOP {
            // On a busy machine, its threads run on for a while.
            let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(server), stopped).expect("the state of a child of ours");
        }
        for child in children(self.server.id()) {
            // It may have ended since.
            let _ = kill_process(pid(child), signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Not through `signal`, which panics. Children are only told from others while their parent
        // lives.
        if !self.has_ended() {
            let _ = kill_process(pid(self.server.id()), Signal::STOP);
            let children = children(self.server.id());
            let _ = self.server.kill();
            for child in children {
                let _ = kill_process(pid(child), Signal::KILL);
            }
        }
        // Before the server is reaped, when its number may become another's.
        let _ = self.watcher.kill();
        let _ = self.watcher.wait();
        let _ = self.server.wait();
    }
}

fn pid(number: u32) -> Pid {
    i32::try_from(number)
        .ok()
        .and_then(Pid::from_raw)
        .expect("the number of a process")
}

/// The children of a process, where there is a `/proc`; elsewhere, none are found.
fn children(parent: u32) -> Vec<u32> {
    let Ok(processes) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let number = |name: OsString| name.to_str()?.parse::<u32>().ok();
    processes
        .flatten()
        .filter_map(|entry| number(entry.file_name()))
        .filter(|process| {
            // "12 (name) S 7 …": the name may hold anything, its closing parenthesis is the last.
            let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
            stat.rsplit_once(')')
                .and_then(|(_, rest)| rest.split_whitespace().nth(1)?.parse().ok())
                == Some(parent)
        })
        .collect()
}

/// A port that no process listens on now.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let ports = u32::from(PORTS.end - PORTS.start);
    // Test processes run beside each other: each begins somewhere else.
    let begin = std::process::id().wrapping_mul(2_654_435_761) >> 8;
    loop {
        let next = begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % ports;
        let port = PORTS.start + u16::try_from(next).unwrap();
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}
