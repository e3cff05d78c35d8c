//! The address of a cluster's store.

use std::error::Error;
use std::net::SocketAddr;
use std::str::FromStr;

use tokio_postgres::config::{self, SslMode};

use super::address::{Address, Host};

const EXPECTED: &str = "write etcd://HOST:PORT,HOST:PORT or postgres://USER@HOST/DATABASE";
const NO_TLS: &str = "connections to the store can't use TLS: reach it through a local proxy";
const QUOTING: &str = "check the names of its options; quote a password that has spaces, \
                       and percent-encode one in a URL";
const ETCD_PORT: u16 = 2379;

/// It has no `Debug`, since it may have a password.
#[derive(Clone)]
pub(crate) enum StoreUrl {
    /// The endpoints, as `http://HOST:PORT`.
    Etcd(Vec<String>),
    Postgres(Box<tokio_postgres::Config>),
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or((text, ""));
        Ok(match &*scheme.to_lowercase() {
            "etcd" | "http" => Self::Etcd(rest.split(',').map(endpoint).collect::<Result<_, _>>()?),
            "etcds" | "https" => return Err(NO_TLS.to_owned()),
            "postgres" | "postgresql" => postgres(&format!("postgres://{rest}"))?,
            _ if scheme.contains('=') => postgres(text)?,
            _ => return Err(EXPECTED.to_owned()),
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
    if config.get_ssl_mode() == SslMode::Require {
        return Err(NO_TLS.to_owned());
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
        for given in [
            "etcd://one,[::1]:2/",
            "ETCD://one:2379, etcd://[::1]:2",
            "http://one:2379,http://[::1]:2",
        ] {
            let StoreUrl::Etcd(endpoints) = given.parse().expect(given) else {
                panic!("{given}");
            };
            assert_eq!(endpoints, ["http://one:2379", "http://[::1]:2"]);
        }
    }
}
