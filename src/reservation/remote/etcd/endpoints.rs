//! The addresses of etcd's servers.
//!
//! The client puts `http://` before any text that lacks it, and so takes another scheme for a host.

use crate::address::{bracketed, split};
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
    let (host, port) = split(address.trim_end_matches('/')).ok()?;
    let port = port.unwrap_or(default_port);
    Some(format!("{prefix}{}:{port}", bracketed(host)))
}

/// The host of an endpoint that [`parse`] has returned.
pub(super) fn host(endpoint: &str) -> Option<String> {
    let address = endpoint.rsplit('/').next()?;
    split(address).ok().map(|(host, _)| host.to_owned())
}
