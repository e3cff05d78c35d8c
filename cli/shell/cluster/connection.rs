//! The options that say where the nodes are, and how to prove that one may call them.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use tenure::address::{self, lookup};
use tenure::node::network::{Client, Network, NetworkError, Security};
use tenure::secret::files;

use crate::duration;
use crate::shell::escape;

/// No flag takes the secret itself, since other users of the machine can see flags.
const SECRET: &str = "TENURE_NETWORK_SECRET";
const SECRET_FILE: &str = "TENURE_NETWORK_SECRET_FILE";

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

    /// A file with the cluster's secret. Without it and without certificates,
    /// `TENURE_NETWORK_SECRET` has the secret, or `TENURE_NETWORK_SECRET_FILE` names the file
    #[arg(long, global = true, value_name = "FILE")]
    secret_file: Option<PathBuf>,

    /// For mutual TLS: a PEM file with the authorities to trust
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,

    /// For mutual TLS: a PEM file with this client's certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert_file: Option<PathBuf>,

    /// For mutual TLS: a PEM file with its private key
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// How long to wait for a connection, and then for the shards
    #[arg(long, global = true, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration::parse(text)?;
    if timeout.is_zero() {
        return Err("no shard can answer in no time: give more than 0".into());
    }
    Ok(timeout)
}

fn read(origin: &str, path: &Path) -> io::Result<Vec<u8>> {
    files::read(path).map_err(|error| io::Error::other(format!("{origin}: {error}")))
}

/// The first lookup of a name may take longer than the timeout.
fn look_up(nodes: &str) -> io::Result<()> {
    let addresses = nodes.split(',').map(str::trim).flat_map(address::split);
    let hosts = addresses.map(|(host, _)| host.to_owned()).collect();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_time()
        .build()?
        .block_on(lookup::prepare(hosts));
    Ok(())
}

/// The error may quote what a peer has sent.
pub(super) fn failure(error: impl Display) -> io::Error {
    io::Error::other(escape::message(&error.to_string()))
}

impl Options {
    pub(super) fn connect(&self) -> io::Result<Client> {
        let nodes = self.nodes.as_deref().filter(|nodes| !nodes.is_empty());
        let nodes =
            nodes.ok_or_else(|| failure("name a node by --nodes HOST:PORT, or in TENURE_NODES"))?;
        // An error about one part of the list could show a piece of a password that has a comma.
        if nodes.contains('@') {
            return Err(failure(
                "--nodes: write HOST:PORT, without a user or a password",
            ));
        }
        let security = self.security()?;
        look_up(nodes)?;
        let has_none = security.is_none();
        let network = Network::new(security.unwrap_or_else(Security::none));
        let network = network.connect_timeout(self.timeout);
        let client = network.discover(nodes.split(',').map(str::trim)).wait();
        client.map_err(|error| match error {
            NetworkError::Refused { address, cause } if has_none => failure(format!(
                "the handshake with {address} failed ({cause}): give --secret-file or {SECRET}, \
                 or else --ca-file, --cert-file and --key-file"
            )),
            error => failure(error),
        })
    }

    fn security(&self) -> io::Result<Option<Security>> {
        // A script passes an empty value for a setting that it does not have.
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let tls = (&self.ca_file, &self.cert_file, &self.key_file);
        let security = match (tls, &self.secret_file) {
            ((Some(authorities), Some(certificate), Some(key)), None) => Security::tls(
                read("--ca-file", authorities)?,
                read("--cert-file", certificate)?,
                read("--key-file", key)?,
            ),
            ((None, None, None), Some(path)) => Security::secret(read("--secret-file", path)?),
            ((None, None, None), None) => match (variable(SECRET), variable(SECRET_FILE)) {
                (Some(secret), _) => Security::secret(secret.as_encoded_bytes()),
                (None, Some(path)) => Security::secret(read(SECRET_FILE, path.as_ref())?),
                (None, None) => return Ok(None),
            },
            _ => {
                return Err(failure(
                    "give either --secret-file, or all of --ca-file, --cert-file and --key-file",
                ));
            }
        };
        security.map(Some).map_err(failure)
    }
}
