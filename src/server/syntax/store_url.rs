//! The address of a cluster's store.

use std::error::Error;
use std::net::SocketAddr;
use std::str::FromStr;

use tokio_postgres::config::{self, SslMode};

use super::address::{Address, Host};

const EXPECTED: &str = "write etcd://HOST:PORT,HOST:PORT or postgres://USER@HOST/DATABASE";
const QUOTING: &str = "check the names of its options; quote a password that has spaces, \
                       and percent-encode one in a URL";
const ETCD_PORT: u16 = 2379;

/// It has no `Debug`, since it may have a password.
#[derive(Clone)]
pub(crate) enum StoreUrl {
    Etcd {
        /// Each as `HOST:PORT`.
        servers: Vec<String>,
        /// Whether any of them has a scheme with TLS.
        demands_tls: bool,
    },
    Postgres(Box<tokio_postgres::Config>),
}

impl StoreUrl {
    /// Whether a connection without TLS would go against the URL.
    pub(crate) fn demands_tls(&self) -> bool {
        match self {
            Self::Etcd { demands_tls, .. } => *demands_tls,
            Self::Postgres(config) => config.get_ssl_mode() == SslMode::Require,
        }
    }
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or((text, ""));
        Ok(match &*scheme.to_lowercase() {
            "etcd" | "etcds" | "http" | "https" if !rest.is_empty() => etcd(text)?,
            "postgres" | "postgresql" => postgres(&format!("postgres://{rest}"))?,
            _ if scheme.contains('=') => postgres(text)?,
            _ => return Err(EXPECTED.to_owned()),
        })
    }
}

fn etcd(text: &str) -> Result<StoreUrl, String> {
    if text.contains('@') {
        return Err("a user and a password are not supported in the URL of etcd: give store-user and store-password".to_owned());
    }
    let mut servers = Vec::new();
    let mut demands_tls = false;
    for part in text.split(',').map(str::trim) {
        let (scheme, rest) = part.split_once("://").unwrap_or(("etcd", part));
        match &*scheme.to_lowercase() {
            "etcds" | "https" => demands_tls = true,
            "etcd" | "http" | "redis" | "tcp" => {}
            _ => return Err(EXPECTED.to_owned()),
        }
        servers.push(server(rest.trim_end_matches('/'))?);
    }
    Ok(StoreUrl::Etcd {
        servers,
        demands_tls,
    })
}

fn server(text: &str) -> Result<String, String> {
    let address: Address = text.parse().map_err(|_| EXPECTED)?;
    let port = address.port.unwrap_or(ETCD_PORT);
    match (address.ip(), address.host) {
        (Some(ip), _) => Ok(SocketAddr::new(ip, port).to_string()),
        (None, Host::Named(host)) => Ok(format!("{host}:{port}")),
        _ => Err(EXPECTED.to_owned()),
    }
}

fn postgres(text: &str) -> Result<StoreUrl, String> {
    let config: config::Config = text.parse().map_err(|error: tokio_postgres::Error| {
        let may_quote_password = text.contains("password") || text.matches('@').count() > 1;
        match error.source().map(ToString::to_string) {
            Some(cause) if !may_quote_password || cause.starts_with("invalid value for option") => {
                format!("{error}: {cause}")
            }
            _ => format!("{error}: {QUOTING}"),
        }
    })?;
    let has_at =
        |host: &config::Host| matches!(host, config::Host::Tcp(name) if name.contains('@'));
    // The rest of the password would be sent to the name server.
    if config.get_hosts().iter().any(has_at) {
        return Err("write an @ in the user or the password as %40".to_owned());
    }
    Ok(StoreUrl::Postgres(Box::new(config)))
}

/// Checks the URL of a cluster's store. The error never quotes a password.
pub fn check_store(text: &str) -> Result<(), String> {
    text.parse::<StoreUrl>().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_of_etcd_are_read_in_their_usual_spellings() {
        for (given, has_tls) in [
            ("etcd://one,[::1]:2/", false),
            ("ETCD://one:2379, etcd://[::1]:2", false),
            ("http://one:2379,http://[::1]:2", false),
            ("etcds://one,[::1]:2", true),
            ("http://one,HTTPS://[::1]:2", true),
        ] {
            let StoreUrl::Etcd {
                servers,
                demands_tls,
            } = given.parse().expect(given)
            else {
                panic!("{given}");
            };
            assert_eq!(servers, ["one:2379", "[::1]:2"]);
            assert_eq!(demands_tls, has_tls, "{given}");
        }
    }
}
