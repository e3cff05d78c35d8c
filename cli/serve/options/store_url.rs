//! The address of a cluster's store.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use tokio_postgres::config::{self, SslMode};

use super::address::{Address, Host};
use crate::secrets::{parse_postgres, redact};

const EXPECTED: &str = "write etcd://HOST:PORT,HOST:PORT or postgres://USER@HOST/DATABASE";
const NO_TLS: &str = "connections to the store can't use TLS: reach it through a local proxy";
const ETCD_PORT: u16 = 2379;

/// The value of `--store`. It is printed without its password.
#[derive(Clone)]
pub(crate) struct StoreUrl {
    pub(crate) backend: Backend,
    redacted: String,
}

#[derive(Clone)]
pub(crate) enum Backend {
    /// The endpoints, as `http://HOST:PORT`.
    Etcd(Vec<String>),
    Postgres(Box<tokio_postgres::Config>),
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or((text, ""));
        let backend = match &*scheme.to_lowercase() {
            "etcd" | "http" => {
                Backend::Etcd(rest.split(',').map(endpoint).collect::<Result<_, _>>()?)
            }
            "etcds" | "https" => return Err(NO_TLS.to_owned()),
            "postgres" | "postgresql" => postgres(&format!("postgres://{rest}"))?,
            _ if scheme.contains('=') => postgres(text)?,
            _ => return Err(EXPECTED.to_owned()),
        };
        Ok(Self {
            backend,
            redacted: redact(text),
        })
    }
}

fn endpoint(text: &str) -> Result<String, String> {
    if text.contains('@') {
        return Err("a user and a password for etcd are not supported".to_owned());
    }
    let text = text
        .trim()
        .trim_start_matches("etcd://")
        .trim_end_matches('/');
    let address: Address = text.parse().map_err(|_| EXPECTED)?;
    let port = address.port.unwrap_or(ETCD_PORT);
    match (address.ip(), address.host) {
        (Some(ip), _) => Ok(format!("http://{}", SocketAddr::new(ip, port))),
        (None, Host::Named(host)) => Ok(format!("http://{host}:{port}")),
        _ => Err(EXPECTED.to_owned()),
    }
}

fn postgres(text: &str) -> Result<Backend, String> {
    let config = parse_postgres(text)?;
    let has_at =
        |host: &config::Host| matches!(host, config::Host::Tcp(name) if name.contains('@'));
    // The rest of the password would be sent to the name server.
    if config.get_hosts().iter().any(has_at) {
        return Err("write an @ in the user or the password as %40".to_owned());
    }
    if config.get_ssl_mode() == SslMode::Require {
        return Err(NO_TLS.to_owned());
    }
    Ok(Backend::Postgres(Box::new(config)))
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted)
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
