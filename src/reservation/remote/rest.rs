//! The check of a connection that has been at rest.
//!
//! A NAT or a firewall forgets an idle connection, and tells neither end. A request over it would
//! wait for its whole timeout. So the first request after a rest follows a *ping*, which the server
//! answers without any work. If that answer is late, a new connection races it. So a slow server
//! loses no time by the check, and a connection is given up only for one that works.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::retry::Fault;

/// The idle time after which TCP probes a connection, so that a NAT keeps it. The system's default
/// is two hours.
pub(super) const TCP_KEEPALIVE: Duration = Duration::from_secs(20);

const REST: Duration = Duration::from_secs(1);

/// The time that a ping has before a new connection is made.
const HEAD_START: Duration = Duration::from_millis(200);

pub(super) fn has_rested(last_used: Instant) -> bool {
    last_used.elapsed() >= REST
}

/// Returns a new connection, or `None` if the ping has succeeded first.
pub(super) async fn replacement<T>(
    ping: impl Future<Output = bool>,
    connect: impl Future<Output = Result<T, Fault>>,
) -> Result<Option<T>, Fault> {
    let mut ping = pin!(ping);
    let mut connect = pin!(connect);
    let race = match timeout(HEAD_START, &mut ping).await {
        Ok(is_alive) => Winner::Ping { is_alive },
        Err(_) => {
            poll_fn(|context| match ping.as_mut().poll(context) {
                Poll::Ready(is_alive) => Poll::Ready(Winner::Ping { is_alive }),
                Poll::Pending => connect.as_mut().poll(context).map(Winner::Connect),
            })
            .await
        }
    };
    match race {
        Winner::Ping { is_alive: true } => Ok(None),
        Winner::Ping { is_alive: false } => connect.await.map(Some),
        Winner::Connect(Ok(connection)) => Ok(Some(connection)),
        // A server that takes no more connections may still serve those that it has.
        Winner::Connect(Err(fault)) => ping.await.then_some(None).ok_or(fault),
    }
}

enum Winner<T> {
    Ping { is_alive: bool },
    Connect(Result<T, Fault>),
}
