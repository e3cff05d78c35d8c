//! The options that say where the nodes are, and how to prove that one may call them.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use tenure::address::{self, lookup};
use tenure::node::network::{Client, Network, NetworkError, Security};
use tenure::runtime::PrivateRuntime;
use tenure::secret::files;

use crate::duration;
use crate::shell::escape;

/// No flag takes the secret itself, since other users of the machine can see flags.
const SECRET: &str = "TENURE_NETWORK_SECRET";
const SECRET_FILE: &str = "TENURE_NETWORK_SECRET_FILE";
/// For a user that has given no credentials.
pub(super) const ADVICE: &str =
    "give --secret-file or TENURE_NETWORK_SECRET, or else --ca-file, --cert-file and --key-file";

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Connection")]
pub(super) struct Options {
    /// HOST:PORT of some nodes. One that works is enough
    #[arg(
        long,
        global = true,
        value_name = "ADDRESS,…",
        env = "TENURE_NODES",
        hide_env_values = true
    )]
    nodes: Option<String>,

    #[command(flatten)]
    credentials: Credentials,

    /// How long to wait for a connection, and then for the shards or a leader
    #[arg(long, global = true, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
}

#[derive(Debug, clap::Args)]
#[group(skip)]
#[expect(clippy::struct_field_names, reason = "they are those of the flags")]
pub(super) struct Credentials {
    /// A file with the cluster's secret. Without it and without certificates,
    /// `TENURE_NETWORK_SECRET` has the secret, or `TENURE_NETWORK_SECRET_FILE` names the file.
    /// Repeat it to accept further secrets, while you replace one
    #[arg(long, global = true, value_name = "FILE")]
    secret_file: Vec<PathBuf>,

    /// For mutual TLS: a PEM file with the authorities to trust
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,

    /// For mutual TLS: a PEM file with this program's certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert_file: Option<PathBuf>,

    /// For mutual TLS: a PEM file with its private key
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration::parse(text)?;
    if timeout.is_zero() {
        return Err("no node can answer in no time: give more than 0".into());
    }
    Ok(timeout)
}

fn read(origin: &str, path: &Path) -> io::Result<Vec<u8>> {
    files::read(path).map_err(|error| io::Error::other(format!("{origin}: {error}")))
}

/// The first lookup of a name may take longer than the timeout.
fn look_up(nodes: &[&str]) -> io::Result<()> {
    let addresses = nodes.iter().copied().flat_map(address::split);
    let hosts = addresses.map(|(host, _)| host.to_owned()).collect();
    PrivateRuntime::without_threads()?.block_on(lookup::prepare(hosts));
    Ok(())
}

/// The error may quote what a peer has sent.
pub(super) fn failure(error: impl Display) -> io::Error {
    io::Error::other(escape::message(&error.to_string()))
}

/// The addresses of an option, or an error that shows no part of a password with a comma.
pub(super) fn split<'a>(flag: &str, addresses: &'a str) -> io::Result<Vec<&'a str>> {
    if addresses.contains('@') {
        return Err(failure(format!(
            "{flag}: write HOST:PORT, without a user or a password"
        )));
    }
    Ok(addresses.split(',').map(str::trim).collect())
}

/// The nodes to call, and the network for that.
pub(super) struct Destination<'a> {
    pub(super) nodes: Vec<&'a str>,
    pub(super) network: Network,
    has_credentials: bool,
}

impl Destination<'_> {
    pub(super) fn explain(&self, error: NetworkError) -> io::Error {
        match error {
            NetworkError::Refused { address, cause } if !self.has_credentials => failure(format!(
                "the handshake with {address} failed ({cause}): {ADVICE}"
            )),
            error => failure(error),
        }
    }
}

impl Options {
    pub(super) fn destination(&self) -> io::Result<Destination<'_>> {
        let nodes = self.nodes.as_deref().filter(|nodes| !nodes.is_empty());
        let nodes =
            nodes.ok_or_else(|| failure("name a node by --nodes HOST:PORT, or in TENURE_NODES"))?;
        let nodes = split("--nodes", nodes)?;
        let security = self.credentials.security()?;
        look_up(&nodes)?;
        let has_credentials = security.is_some();
        let network = Network::new(security.unwrap_or_else(Security::none));
        Ok(Destination {
            nodes,
            network: network.connect_timeout(self.timeout),
            has_credentials,
        })
    }

    pub(super) fn connect(&self) -> io::Result<Client> {
        let destination = self.destination()?;
        let client = destination.network.discover(&destination.nodes).wait();
        client.map_err(|error| destination.explain(error))
    }
}

impl Credentials {
    /// `None` if there are none.
    pub(super) fn security(&self) -> io::Result<Option<Security>> {
        // A script passes an empty value for a setting that it does not have.
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let tls = (&self.ca_file, &self.cert_file, &self.key_file);
        let security = match (tls, &self.secret_file[..]) {
            // A member follows their renewals. A pipe can be read only once.
            ((Some(authorities), Some(certificate), Some(key)), [])
                if authorities.is_file() && certificate.is_file() && key.is_file() =>
            {
                Security::tls_files(authorities, certificate, key)
            }
            ((Some(authorities), Some(certificate), Some(key)), []) => Security::tls(
                read("--ca-file", authorities)?,
                read("--cert-file", certificate)?,
                read("--key-file", key)?,
            ),
            ((None, None, None), []) => match (variable(SECRET), variable(SECRET_FILE)) {
                (Some(secret), _) => Security::secret(secret.as_encoded_bytes()),
                (None, Some(path)) => Security::secret(read(SECRET_FILE, path.as_ref())?),
                (None, None) => return Ok(None),
            },
            ((None, None, None), paths) => {
                let secrets = paths.iter().map(|path| read("--secret-file", path));
                Security::secrets(secrets.collect::<io::Result<Vec<_>>>()?)
            }
            _ => {
                return Err(failure(
                    "give either --secret-file, or all of --ca-file, --cert-file and --key-file",
                ));
            }
        };
        security.map(Some).map_err(failure)
    }
}
