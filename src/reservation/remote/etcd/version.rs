//! Whether a server's version keeps leases that were renewed.
//!
//! A former leader that was stalled (by a slow disk, say) does not know of later renewals, and has
//! leases revoked that its successor has renewed since. Servers from 3.4.31 and 3.5.13 on ignore
//! its requests.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, Error};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{EtcdConnection, EtcdServers, is_denied};
use crate::reservation::remote::retry::{Fault, Reconnect, unavailable};
use crate::reservation::{ConnectError, ReservationError};

/// The first releases of the minor versions that were fixed; later minor versions always were.
const FIRST_FIXED: [(u32, u32, u32); 2] = [(3, 4, 31), (3, 5, 13)];

/// The longest wait for the other servers, when one has answered.
const WAIT_FOR_OTHERS: Duration = Duration::from_secs(1);

impl EtcdConnection {
    /// Returns the error for a server that may end a renewed lease early. Any server may become the
    /// leader, so all are asked. Only the one of this connection has to answer.
    pub(crate) async fn old_server(&mut self) -> Result<Option<ConnectError>, Fault> {
        let own = version_if_old(self.client().await?).await?;
        let mut others = self.servers.clone();
        let server = others.endpoints.remove(self.server);
        if let Some(version) = own {
            return Ok(Some(ConnectError::OldServer { server, version }));
        }
        let answers = ask(others, WAIT_FOR_OTHERS.min(self.attempt_timeout() / 2)).await;
        let mut errors = answers.into_iter().filter_map(Result::err);
        Ok(errors.find(|error| matches!(error, ConnectError::OldServer { .. })))
    }
}

/// Asks all servers concurrently. An error is a server that may end a renewed lease early, or one
/// that does not answer in time.
pub(crate) async fn ask(servers: EtcdServers, limit: Duration) -> Vec<Result<(), ConnectError>> {
    let servers = Arc::new(servers);
    let mut asked = JoinSet::new();
    for server in servers.endpoints.clone() {
        let servers = Arc::clone(&servers);
        asked.spawn(async move {
            let version = async { Ok(version_if_old(servers.connect(&server).await?).await?) };
            let answer = timeout(limit, version).await;
            let reason = match answer {
                Ok(Ok(None)) => return Ok(()),
                Ok(Ok(Some(version))) => return Err(ConnectError::OldServer { server, version }),
                Ok(Err(
                    Fault::Transient(reason)
                    | Fault::Final(ReservationError::Unavailable { reason }),
                )) => format!("{server}: {reason}"),
                Ok(Err(Fault::Final(error))) => format!("{server}: {error}"),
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

async fn version_if_old(mut client: Client) -> Result<Option<String>, Error> {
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
