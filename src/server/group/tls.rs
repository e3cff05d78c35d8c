//! TLS between the nodes of a group, from its secrets and its name.

// That file uses nothing of this crate. So the server needs no feature and no private call for it.
#[allow(clippy::duplicate_mod)]
#[path = "../../node/network/secret.rs"]
mod secret;

use tokio_rustls::rustls::Error;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The first secret is this node's own.
pub(super) fn configure(
    group: &str,
    secrets: &[String],
) -> Result<(TlsAcceptor, TlsConnector), Error> {
    secret::configure(&format!("tenure group {group}"), secrets)
}
