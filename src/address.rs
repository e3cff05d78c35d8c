//! The grammar of `HOST:PORT`, for the network, the stores and the lock server. Public for the
//! latter, and not covered by semver.
//!
//! A host is a name, an IPv4 address, or an IPv6 address in brackets. That may have a zone, as in
//! `[fe80::1%eth0]`.

pub mod lookup;

use std::net::{IpAddr, Ipv6Addr};

/// A name in DNS has up to 253 bytes.
pub(crate) const LONGEST_HOST: usize = 255;

/// The part of an address that is at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// It is no name and no IP address.
    Host,
    /// It is no number up to 65,535.
    Port,
}

/// The host without its brackets, and the port if there is one.
///
/// # Errors
///
/// The part that is at fault.
pub fn split(address: &str) -> Result<(&str, Option<u16>), Malformed> {
    let (written, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    let inner = written
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let host = inner.unwrap_or(written);
    if !is_host(host) || inner.is_some() != host.contains(':') {
        return Err(Malformed::Host);
    }
    let port = port.map(str::parse).transpose();
    Ok((host, port.or(Err(Malformed::Port))?))
}

/// Whether the text is a name or an IP address, without brackets.
#[must_use]
pub(crate) fn is_host(host: &str) -> bool {
    let is_word = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        !text.is_empty() && text.bytes().all(is_allowed)
    };
    // The system would take `0` for 0.0.0.0, and `10.1` for 10.0.0.1.
    let is_numeric = |text: &str| text.bytes().all(|one| one.is_ascii_digit() || one == b'.');
    host.len() <= LONGEST_HOST
        && match host.split_once('%') {
            Some((ip, zone)) => ip.parse::<Ipv6Addr>().is_ok() && is_word(zone),
            None => host.parse::<IpAddr>().is_ok() || is_word(host) && !is_numeric(host),
        }
}

/// The host as a certificate names it. A zone has a meaning on one machine only.
#[must_use]
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// The host in the form to which `:PORT` can be appended.
#[must_use]
pub fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_both_kinds_of_ip_addresses_are_hosts() {
        for (address, host, port) in [
            ("db-1.svc.:7000", "db-1.svc.", Some(7000)),
            ("10.0.0.1", "10.0.0.1", None),
            ("[::1]", "::1", None),
            ("[fe80::1%eth0.7]:1", "fe80::1%eth0.7", Some(1)),
        ] {
            assert_eq!(split(address), Ok((host, port)));
            assert!(address.starts_with(&bracketed(host)));
        }
        for address in [
            "", ":1", "10.1:1", "::1:1", "[db]:1", "[::1%]:1", "db%1:1", "a,b:1", "[::1:1",
        ] {
            assert_eq!(split(address), Err(Malformed::Host), "{address}");
        }
        for address in ["db:", "db:65536", "[::1]:http"] {
            assert_eq!(split(address), Err(Malformed::Port), "{address}");
        }
    }
}
