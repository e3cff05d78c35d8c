//! The options that say where the server is, and how to log in.

use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};
use std::{env, io};

use tenure::address::bracketed;
use tenure::secret::files;
use tenure::server::syntax::{Address, Host};

const DEFAULT_PORT: u16 = 7379;
/// Not a variable of clap, since it comes after all other ways to give a password, and its flag
/// before them.
const PASSWORD_FILE: &str = "TENURE_PASSWORD_FILE";

// `tenure serve` refuses unknown variables that look like credentials or TLS. So these are its own,
// or look like neither.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Options {
    /// HOST:PORT, `rediss://HOST:PORT` for TLS, or the path of a Unix socket. Several are refused
    /// unless they are nodes of one group or cluster
    #[arg(
        long,
        value_name = "ADDRESS,…",
        env = "TENURE_SERVER",
        hide_env_values = true,
        default_value = "127.0.0.1:7379",
        value_parser = parse_servers
    )]
    server: Vec<Servers>,

    /// The user. `NAME:PASSWORD` gives the password too
    #[arg(long, value_name = "NAME", env = "TENURE_USER", hide_env_values = true)]
    user: Option<String>,

    /// The password. Other users of the machine can see a flag, so prefer the variable or a file
    #[arg(long, env = "TENURE_PASSWORD", hide_env_values = true)]
    password: Option<String>,

    /// A file whose first line is the password. It overrides the other ways to give one. Without
    /// any of them, `TENURE_PASSWORD_FILE` names the file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// Use TLS, and trust the certificates of the system
    #[arg(long)]
    tls: bool,

    /// Use TLS, and trust only the certificates in this PEM file
    #[arg(long, value_name = "FILE", env = "TENURE_CA_FILE")]
    pub(super) ca_file: Option<PathBuf>,

    /// The number of the database
    #[arg(long, value_name = "NUMBER", env = "TENURE_DB", default_value_t = 0)]
    pub(super) db: u32,
}

impl Options {
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let lists = self.server.iter();
        lists
            .flat_map(|servers| servers.endpoints.clone())
            .collect()
    }

    /// TLS is for all nodes or none: a failover must not send the password in the clear.
    pub(super) fn uses_tls(&self) -> bool {
        self.tls || self.ca_file.is_some() || self.server.iter().any(|servers| servers.uses_tls)
    }

    /// The user and the password, if there are any.
    pub(super) fn credentials(&self) -> io::Result<Option<(String, String)>> {
        // A script passes an empty value for a setting that it does not have.
        let given = self.user.as_deref().filter(|user| !user.is_empty());
        let (user, attached) = match given {
            Some(user) => user
                .split_once(':')
                .map_or((user, None), |(user, password)| (user, Some(password))),
            None => ("default", None),
        };
        let direct = attached.or(self
            .password
            .as_deref()
            .filter(|password| !password.is_empty()));
        let variable = env::var_os(PASSWORD_FILE).filter(|path| !path.is_empty());
        let password = match (&self.password_file, direct, variable) {
            (Some(path), ..) => first_line("--password-file", path)?,
            (None, None, Some(path)) => first_line(PASSWORD_FILE, path.as_ref())?,
            (None, direct, _) => direct.map(str::to_owned),
        };
        match password {
            Some(password) => Ok(Some((user.to_owned(), password))),
            None if given.is_none() => Ok(None),
            None => Err(io::Error::other(
                "the user needs a password: set TENURE_PASSWORD, or give a --password-file that is not empty",
            )),
        }
    }
}

/// The password in a file. An empty one is none, as in a variable.
fn first_line(origin: &str, path: &Path) -> io::Result<Option<String>> {
    let text =
        files::read_text(path).map_err(|error| io::Error::other(format!("{origin}: {error}")))?;
    Ok(tenure::secret::lines(&text).next().map(str::to_owned))
}

/// The address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A host name or an IP address without brackets, and a port.
    Tcp(String, u16),
    #[cfg(unix)]
    Unix(PathBuf),
}

impl Endpoint {
    fn tcp(host: &str, port: u16) -> Self {
        Self::Tcp(host.trim_matches(['[', ']']).to_owned(), port)
    }

    pub(super) fn host(&self) -> Option<&str> {
        match self {
            Self::Tcp(host, _) => Some(host),
            #[cfg(unix)]
            Self::Unix(_) => None,
        }
    }

    /// A server's `HOST:PORT`, in which IPv6 has no brackets.
    pub(super) fn announced(address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let is_valid = !host.is_empty() && !host.contains(char::is_control);
        is_valid.then_some(Self::tcp(host, port.parse().ok()?))
    }
}

impl Display for Endpoint {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) => write!(out, "{}:{port}", bracketed(host)),
            #[cfg(unix)]
            Self::Unix(path) => path.display().fmt(out),
        }
    }
}

/// One value of `--server`.
#[derive(Clone, Debug, Default)]
struct Servers {
    endpoints: Vec<Endpoint>,
    uses_tls: bool,
}

/// It takes the whole list, since an error about one part could show a piece of a password that has
/// a comma.
fn parse_servers(list: &str) -> Result<Servers, String> {
    let mut servers = Servers::default();
    for text in list.split(',').map(str::trim) {
        #[cfg(unix)]
        {
            let path = text
                .trim_start_matches("unix://")
                .trim_start_matches("unix:");
            if path != text || text.starts_with(['/', '.']) {
                servers.endpoints.push(Endpoint::Unix(path.into()));
                continue;
            }
        }
        if list.contains('@') {
            return Err("give the user and the password with --user and TENURE_PASSWORD".into());
        }
        let url_path = text
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'));
        if url_path
            .is_some_and(|(_, path)| path.starts_with(|character: char| character.is_ascii_digit()))
        {
            return Err("give the database with --db or TENURE_DB, not in the URL".into());
        }
        let secure = text.strip_prefix("rediss://");
        servers.uses_tls |= secure.is_some();
        let address: Address = secure
            .map_or(text, |rest| rest.trim_end_matches('/'))
            .parse()?;
        let host = match &address.host {
            Host::Named(host) => host,
            Host::Omitted | Host::All => "127.0.0.1",
        };
        let port = address.port.unwrap_or(DEFAULT_PORT);
        servers.endpoints.push(Endpoint::tcp(host, port));
    }
    Ok(servers)
}
