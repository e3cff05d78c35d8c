//! The addresses of etcd's servers.
//!
//! The client puts `http://` before any text that lacks it, and so takes another scheme for a host.

use std::net::Ipv6Addr;

use crate::redact::redact;
use crate::reservation::ConnectError;

const DEFAULT_PORT: u16 = 2379;

const FORMS: &str = "write http://HOST:PORT, https://HOST:PORT or etcd://HOST:PORT,HOST:PORT";

/// Returns one endpoint for each server, in a form that the client reads correctly.
pub(super) fn parse(given: &[String]) -> Result<Vec<String>, ConnectError> {
    let unusable = |text: &str, reason: &str| ConnectError::Name {
        what: "server",
        name: redact(text),
        reason: reason.to_owned(),
    };
    if given.is_empty() {
        return Err(unusable("", "give at least one address"));
    }
    let mut endpoints = Vec::new();
    for list in given {
        if list.contains('@') {
            return Err(unusable(list, "pass the name and the password to `user`"));
        }
        // A scheme also holds for the servers after it that have none.
        let mut scheme = "etcd";
        for mut address in list.split(',').map(str::trim) {
            if let Some(parts) = address.split_once("://") {
                (scheme, address) = parts;
            }
            endpoints.push(endpoint(scheme, address).ok_or_else(|| unusable(list, FORMS))?);
        }
    }
    Ok(endpoints)
}

fn endpoint(scheme: &str, address: &str) -> Option<String> {
    let (prefix, default_port) = match &*scheme.to_ascii_lowercase() {
        // The client then uses TLS if it has certificates.
        "etcd" => ("", DEFAULT_PORT),
        "etcds" => ("https://", DEFAULT_PORT),
        "http" => ("http://", 80),
        "https" => ("https://", 443),
        _ => return None,
    };
    let address = address.trim_end_matches('/');
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, default_port),
    };
    is_host(host).then(|| format!("{prefix}{host}:{port}"))
}

fn is_host(host: &str) -> bool {
    if let Some(inner) = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        let without_zone = inner.split_once('%').map_or(inner, |(address, _)| address);
        return without_zone.parse::<Ipv6Addr>().is_ok();
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !host.is_empty() && host.bytes().all(is_allowed)
}
