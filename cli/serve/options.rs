//! The options of the server: on the command line, in variables, or in a file, in this order.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Run a lock server that Redis clients can use
///
/// Each option can also be a variable, such as `TENURE_LISTEN`, or a line of the file that --config names, such as
/// `listen = "127.0.0.1:7379"`.
#[derive(Clone, Debug, clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Read options from this file, in TOML
    #[arg(long, value_name = "FILE", env = "TENURE_CONFIG")]
    config: Option<PathBuf>,
    /// Where clients connect. Other machines can't, unless this says so
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "TENURE_LISTEN",
        default_value = "127.0.0.1:7379"
    )]
    pub(super) listen: SocketAddr,
    /// Listen on this socket, too
    #[cfg(unix)]
    #[arg(long, value_name = "FILE", env = "TENURE_UNIX_SOCKET")]
    pub(super) unix_socket: Option<PathBuf>,
    /// The directory for tokens and locks
    #[arg(
        long,
        value_name = "DIRECTORY",
        env = "TENURE_DATA",
        default_value = "tenure-data"
    )]
    pub(super) data: PathBuf,
    /// Keep nothing: tokens and locks are gone when the server ends
    #[arg(long, env = "TENURE_IN_MEMORY")]
    pub(super) in_memory: bool,
    /// Repair a data directory whose files are damaged or missing, and exit. The next server grants no lock for this
    /// time: give the longest TTL that clients use
    #[arg(long, value_name = "LONGEST_TTL",
          value_parser = |text: &str| text.parse().map(std::time::Duration::from_secs))]
    pub(super) repair: Option<std::time::Duration>,
    /// With --repair, if the file of tokens is lost: a number above every token that was granted
    #[arg(long, value_name = "TOKEN", requires = "repair")]
    pub(super) tokens_above: Option<u64>,
    /// Seconds between two snapshots of all locks
    #[arg(long, value_name = "SECONDS", env = "TENURE_SNAPSHOT_EVERY", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) snapshot_every: u64,
    /// Share the locks with other servers, as a node of the cluster of that name
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "NAME", env = "TENURE_CLUSTER", requires = "store")]
    pub(super) cluster: Option<String>,
    /// Where the nodes of the cluster meet: `etcd://HOST:PORT,HOST:PORT` or `postgres://USER@HOST/DATABASE`
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "URL", env = "TENURE_STORE", requires = "cluster")]
    pub(super) store: Option<String>,
    /// The address at which clients reach this node, if that is not --listen
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "HOST:PORT", env = "TENURE_ANNOUNCE")]
    pub(super) announce: Option<String>,
    /// Parts of the cluster's locks that move from node to node. The first node sets the number
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "NUMBER", env = "TENURE_SHARDS", default_value_t = 24,
          value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) shards: u16,
    /// Seconds until the shards of a node that has died are served by others
    #[cfg(feature = "cluster")]
    #[arg(long, value_name = "SECONDS", env = "TENURE_TERM", default_value_t = 5,
          value_parser = clap::value_parser!(u64).range(2..=3600))]
    pub(super) term: u64,
    /// Serve clients with TLS, with the certificates of this file, in PEM
    #[arg(
        long,
        value_name = "FILE",
        env = "TENURE_TLS_CERT",
        requires = "tls_key"
    )]
    pub(super) tls_cert: Option<PathBuf>,
    /// The private key of the certificate, in PEM
    #[arg(
        long,
        value_name = "FILE",
        env = "TENURE_TLS_KEY",
        requires = "tls_cert"
    )]
    pub(super) tls_key: Option<PathBuf>,
    /// Tell Prometheus how the server is, at /metrics of this address
    #[arg(long, value_name = "ADDRESS", env = "TENURE_METRICS")]
    pub(super) metrics: Option<SocketAddr>,
    /// The form of the log, which goes to standard error
    #[arg(long, value_enum, env = "TENURE_LOG", default_value = "text")]
    pub(super) log: Log,
    /// The password of clients that name no user
    #[arg(long, env = "TENURE_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// A user and its password; may be repeated
    #[arg(long = "user", value_name = "NAME:PASSWORD", env = "TENURE_USERS", hide_env_values = true,
          value_delimiter = ',', value_parser = user)]
    users: Vec<(String, String)>,
    /// Threads that serve clients. One takes the least processor time for each request
    #[arg(long, value_name = "NUMBER", env = "TENURE_THREADS", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) threads: u16,
    /// The number of separate key spaces
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_DATABASES",
        default_value_t = 16
    )]
    pub(super) databases: u32,
    /// Clients at the same time
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_CLIENTS",
        default_value_t = 10_000
    )]
    pub(super) max_clients: u64,
    /// Clients that wait for a lock at the same time
    #[arg(
        long,
        value_name = "NUMBER",
        env = "TENURE_MAX_WAITING",
        default_value_t = 100_000
    )]
    pub(super) max_waiting: usize,
    /// The longest name, value or script, in bytes
    #[arg(
        long,
        value_name = "BYTES",
        env = "TENURE_MAX_ARGUMENT",
        default_value_t = 65_536
    )]
    pub(super) max_argument: usize,
    /// Seconds after which a silent client is disconnected; 0 for never
    #[arg(
        long,
        value_name = "SECONDS",
        env = "TENURE_IDLE_TIMEOUT",
        default_value_t = 0
    )]
    pub(super) idle_timeout: u64,
    /// `GET name:token` returns the fencing token of the lock `name`: the part after the name
    #[arg(
        long,
        value_name = "TEXT",
        env = "TENURE_TOKEN_SUFFIX",
        default_value = ":token"
    )]
    pub(super) token_suffix: String,
}

/// How the server logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Log {
    /// A line of text for each event
    Text,
    /// A JSON object for each event
    Json,
}

fn user(text: &str) -> Result<(String, String), String> {
    let (name, password) = text.split_once(':').ok_or("write NAME:PASSWORD")?;
    Ok((name.to_owned(), password.to_owned()))
}

impl Options {
    /// Whether clients need no password.
    pub(super) fn is_open(&self) -> bool {
        self.password.is_none() && self.users.is_empty()
    }

    /// The same for a node of a cluster: the store has the tokens, and there is one key space.
    #[cfg(feature = "cluster")]
    pub(super) fn of_a_node(mut self) -> Self {
        (self.in_memory, self.databases) = (true, 1);
        self
    }

    pub(super) fn admits(&self, user: &[u8], password: &[u8]) -> bool {
        let named = self
            .users
            .iter()
            .map(|(user, password)| (&**user, &**password));
        let unnamed = self
            .password
            .iter()
            .map(|password| ("default", &**password));
        let mut found = false;
        for (known, secret) in named.chain(unnamed) {
            found |= same(known.as_bytes(), user) & same(secret.as_bytes(), password);
        }
        found || self.is_open()
    }
}

/// Takes as long for a wrong guess that begins well as for another.
fn same(known: &[u8], given: &[u8]) -> bool {
    let differs = known
        .iter()
        .zip(given)
        .fold(0, |differs, (one, other)| differs | one ^ other);
    known.len() == given.len() && differs == 0
}

/// The arguments, with those of the file that they name before them: the last one of each counts. A variable comes before
/// the file.
pub(crate) fn with_file(arguments: Vec<OsString>) -> io::Result<Vec<OsString>> {
    let serves = arguments.get(1).is_some_and(|command| command == "serve");
    let named = arguments.iter().position(|argument| argument == "--config");
    let file = named.and_then(|at| arguments.get(at + 1)).cloned();
    let joined = || {
        let mut joined = arguments
            .iter()
            .filter_map(|it| it.to_str()?.strip_prefix("--config="));
        joined.next_back().map(OsString::from)
    };
    let file = file
        .or_else(joined)
        .or_else(|| std::env::var_os("TENURE_CONFIG"));
    let Some(file) = file.filter(|_| serves) else {
        return Ok(arguments);
    };
    let mut all = arguments[..2].to_vec();
    all.extend(of_file(Path::new(&file))?);
    all.extend_from_slice(&arguments[2..]);
    Ok(all)
}

fn of_file(path: &Path) -> io::Result<Vec<OsString>> {
    let wrong = |what: String| {
        let text = format!("{}: {what}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    let text = fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
    let table: toml::Table = text
        .parse()
        .map_err(|error: toml::de::Error| wrong(error.to_string()))?;
    let mut arguments = vec![];
    for (name, value) in table {
        let option = name.replace('_', "-");
        let variable = format!("TENURE_{}", option.replace('-', "_").to_uppercase());
        if option == "config" || std::env::var_os(&variable).is_some() {
            continue;
        }
        let mut add = |value: &toml::Value| {
            let text = match value {
                toml::Value::String(text) => text.clone(),
                toml::Value::Integer(number) => number.to_string(),
                _ => return Err(wrong(format!("{name} must be a text or a number"))),
            };
            arguments.push(format!("--{option}={text}").into());
            Ok(())
        };
        match &value {
            toml::Value::Boolean(false) => {}
            toml::Value::Boolean(true) => arguments.push(format!("--{option}").into()),
            toml::Value::Array(values) => values.iter().try_for_each(add)?,
            value => add(value)?,
        }
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn read(arguments: &[&str]) -> Options {
        let arguments = ["tenure", "serve"]
            .iter()
            .chain(arguments)
            .map(OsString::from);
        let mut all = with_file(arguments.collect()).expect("a good file");
        all.remove(1);
        Line::try_parse_from(all)
            .unwrap_or_else(|error| panic!("{error}"))
            .options
    }

    #[test]
    fn the_command_line_comes_before_the_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("tenure.toml");
        let text =
            "databases = 3\nmax_clients = 5\nin-memory = true\nuser = [\"a:b\", \"c:d:e\"]\n";
        fs::write(&path, text).expect("written");
        let path = path.to_str().expect("it is text");
        let options = read(&["--config", path, "--databases", "4"]);
        assert_eq!((options.databases, options.max_clients), (4, 5));
        assert!(options.in_memory && !options.is_open());
        for (user, password, admitted) in [
            ("a", "b", true),
            ("c", "d:e", true),
            ("a", "d:e", false),
            ("default", "", false),
        ] {
            assert_eq!(
                options.admits(user.as_bytes(), password.as_bytes()),
                admitted,
                "{user}"
            );
        }
        assert!(read(&[]).admits(b"default", b"any"), "it is open");
        fs::write(path, "databases = [").expect("written");
        let bad = with_file(
            ["tenure", "serve", "--config", path]
                .map(OsString::from)
                .to_vec(),
        );
        assert!(
            bad.expect_err("no TOML")
                .to_string()
                .contains("tenure.toml")
        );
    }
}
