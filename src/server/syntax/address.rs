//! Hosts and ports: the grammar of `crate::address`, and the further spellings that Redis takes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use crate::address::{self, Malformed, bracketed};

const EXPECTED: &str = "write HOST:PORT, such as localhost:7379, 10.0.0.1:7379 or [::1]:7379";
const BAD_PORT: &str = "the port must be a number up to 65535";

/// A host, a port, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: Host,
    pub port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// `7379`
    Omitted,
    /// `:7379` or `*:7379`
    All,
    /// A name or an IP address, to which `:PORT` can be appended.
    Named(String),
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = match text.trim().split_once("://") {
            None => text.trim(),
            Some(("redis" | "tcp" | "http", rest)) => rest.trim_end_matches('/'),
            Some(("rediss" | "tls" | "https", _)) => {
                return Err(format!("a URL does not turn TLS on: {EXPECTED}"));
            }
            Some(_) => return Err(EXPECTED.to_owned()),
        };
        if text.contains('@') {
            return Err(format!(
                "a user or a password has no effect here: {EXPECTED}"
            ));
        }
        if text.is_empty() || text.contains(['/', ',']) {
            return Err(EXPECTED.to_owned());
        }
        let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match text.rsplit_once(':') {
            // Redis writes IPv6 without brackets. A short number is as likely the end of the
            // address.
            Some((host, port)) if is_ipv6(host) && is_number(port) => {
                if port.len() < 4 && is_ipv6(text) {
                    return Err(
                        "the last number may be a port: put the IPv6 address in brackets"
                            .to_owned(),
                    );
                }
                (Host::Named(host.to_owned()), Some(port))
            }
            _ if is_ipv6(text) => (Host::Named(format!("[{text}]")), None),
            Some(("" | "*", port)) => (Host::All, Some(port)),
            _ if is_number(text) => (Host::Omitted, Some(text)),
            _ => {
                let (host, port) = address::split(text).map_err(|part| match part {
                    Malformed::Host => EXPECTED,
                    Malformed::Port => BAD_PORT,
                })?;
                let host = Host::Named(bracketed(host));
                return Ok(Self { host, port });
            }
        };
        let port = port.map(str::parse).transpose().or(Err(BAD_PORT))?;
        Ok(Self { host, port })
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Address {
    /// The host, if it is an IP address.
    #[must_use]
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        let Host::Named(host) = &self.host else {
            return None;
        };
        host.trim_matches(['[', ']']).parse().ok()
    }

    /// The address to listen on. Of the addresses of a name, it is the first in IPv4, which all
    /// clients try.
    pub fn resolve(&self, default_port: u16) -> Result<SocketAddr, String> {
        let port = self.port.unwrap_or(default_port);
        match (&self.host, self.ip()) {
            (_, Some(ip)) => Ok((ip, port).into()),
            (Host::Omitted, _) => Ok((Ipv4Addr::LOCALHOST, port).into()),
            (Host::All, _) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
            (Host::Named(host), _) => (host.trim_matches(['[', ']']), port)
                .to_socket_addrs()
                .map_err(|error| error.to_string())?
                .min_by_key(SocketAddr::is_ipv6)
                .ok_or_else(|| "the host has no address".to_owned()),
        }
    }
}

/// An address that clients connect to. It is not resolved, since its name may be known to the
/// clients only.
pub fn parse_announce(text: &str) -> Result<Address, String> {
    let address: Address = text.parse()?;
    if address.port == Some(0) || address.ip().is_some_and(|ip| ip.is_unspecified()) {
        return Err(
            "clients can't connect to that address: write the host and the port that they use"
                .to_owned(),
        );
    }
    Ok(address)
}

/// The `HOST:PORT` of a group's node. It is resolved at each connection.
pub fn parse_peer(text: &str) -> Result<String, String> {
    let address = parse_announce(text)?;
    let port = address.port.unwrap_or(7379);
    match (address.ip(), &address.host) {
        (Some(ip), _) => Ok(SocketAddr::new(ip, port).to_string()),
        (None, Host::Named(host)) => Ok(format!("{}:{port}", host.to_lowercase())),
        (None, Host::Omitted | Host::All) => Err(EXPECTED.to_owned()),
    }
}
