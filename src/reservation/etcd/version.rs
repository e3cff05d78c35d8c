//! Whether a server's version keeps leases that were renewed.
//!
//! A former leader that was stalled (by a slow disk, say) does not know of later renewals, and has
//! leases revoked that its successor has renewed since. Servers from 3.4.31 and 3.5.13 on ignore
//! its requests.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::redact::redact;
use crate::reservation::ConnectError;
use crate::reservation::remote::etcd::{Servers, is_denied};
use crate::reservation::remote::retry::unavailable;

/// The first releases of the minor versions that were fixed; later minor versions always were.
const FIRST_FIXED: [(u32, u32, u32); 2] = [(3, 4, 31), (3, 5, 13)];

/// Asks all servers concurrently. An error is a server that may end a renewed lease early, or one
/// that does not answer in time.
pub(super) async fn ask(servers: Servers, limit: Duration) -> Vec<Result<(), ConnectError>> {
    let servers = Arc::new(servers);
    let mut asked = JoinSet::new();
    for endpoint in servers.endpoints.clone() {
        let servers = Arc::clone(&servers);
        let server = redact(&endpoint);
        asked.spawn(async move {
            let reason = match timeout(limit, version_if_old(&servers, &endpoint)).await {
                Ok(Ok(None)) => return Ok(()),
                Ok(Ok(Some(version))) => return Err(ConnectError::OldServer { server, version }),
                Ok(Err(error)) => format!("{server}: {error}"),
                Err(_) => format!("{server}: no answer within {limit:?}"),
            };
            Err(unavailable(reason).into())
        });
    }
    let mut answers = Vec::new();
    while let Some(answer) = asked.join_next().await {
        answers.push(answer.unwrap_or_else(|error| Err(unavailable(error.to_string()).into())));
    }
    answers
}

async fn version_if_old(servers: &Servers, endpoint: &str) -> Result<Option<String>, Error> {
    let mut client = servers.connect(endpoint).await?;
    match client.status().await {
        Ok(status) if keeps_renewed_leases(status.version()) => Ok(None),
        Ok(status) => Ok(Some(status.version().to_owned())),
        // Old servers tell any user. The need for root came long after the fix, with 3.5.28.
        Err(error) if is_denied(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn keeps_renewed_leases(version: &str) -> bool {
    // "3.6.0-alpha.0" is from before the change; candidates of a release are not.
    let (number, rest) = match version.split_once(['-', '+']) {
        Some((number, rest)) => (number, rest),
        None => (version, ""),
    };
    let parts: Result<Vec<u32>, _> = number.split('.').map(str::parse).collect();
    let Ok([major, minor, patch]) = parts.as_deref() else {
        return false;
    };
    let major = *major;
    let minor = *minor;
    let patch = *patch;
    match FIRST_FIXED
        .iter()
        .find(|fixed| (fixed.0, fixed.1) == (major, minor))
    {
        Some(fixed) => patch >= fixed.2,
        None => (major, minor) > (3, 5) && !rest.starts_with("alpha"),
    }
}

#[cfg(test)]
mod tests;
