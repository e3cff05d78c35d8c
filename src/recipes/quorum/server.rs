//! A lock server as a node of a quorum.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;

use redis::aio::ConnectionLike;
use redis::{Cmd, FromRedisValue, RedisError};
use tokio::runtime::Handle;

use super::{Claim, Node, NodeError};
use crate::FencingToken;
use crate::runtime::PrivateRuntime;

/// A [lock server](crate::manual::server) as a node of a [`Quorum`](super::Quorum), through a
/// connection that can be cloned.
///
/// Give the connection timeouts well below the TTLs of the locks, and no retries. An ordinary Redis
/// won't do: it has no tokens. A request that meets a broken connection is sent once more, so take
/// a connection that reconnects.
///
/// Each node has to be a server of its own. The nodes of one group or cluster are a single server
/// to a quorum.
///
/// Threads outside Tokio can [wait](super::Asking::wait) for it, or await it with another executor.
/// The runtime in which a connection was opened has to keep running meanwhile: a `current_thread`
/// runtime does not, outside its `block_on`.
///
/// # Examples
///
/// ```no_run
/// # async fn lock() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use redis::aio::{ConnectionManager, ConnectionManagerConfig};
/// use tenure::recipes::{Quorum, Server};
///
/// let timeout = Duration::from_millis(200);
/// let config = ConnectionManagerConfig::new()
///     .set_connection_timeout(Some(timeout))
///     .set_response_timeout(Some(timeout))
///     .set_number_of_retries(0);
/// let mut nodes = vec![];
/// for address in ["redis://a:7379", "redis://b:7379", "redis://c:7379"] {
///     let client = redis::Client::open(address)?;
///     nodes.push(Server::new(ConnectionManager::new_lazy_with_config(client, config.clone())?));
/// }
/// let quorum = Quorum::new(nodes);
/// let lock = quorum.try_acquire("report", Duration::from_secs(10)).await?;
/// lock.release().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Server<C>(C);

impl<C: ConnectionLike + Clone + Send + Sync> Server<C> {
    /// The server at the other end of that connection.
    pub fn new(connection: C) -> Self {
        Self(connection)
    }

    async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, NodeError> {
        let mut connection = self.0.clone();
        let answer = in_tokio(async {
            match command.query_async(&mut connection).await {
                // A connection reconnects only after a request has failed. All these commands are
                // idempotent.
                Err(error) if error.is_io_error() || error.is_unrecoverable_error() => {}
                answer => return answer,
            }
            command.query_async(&mut connection).await
        })
        .await;
        answer.map_err(|error: RedisError| match error.code() {
            Some("TRYAGAIN") => NodeError::NotYet,
            _ => NodeError::Failed(error.to_string()),
        })
    }
}

impl<C> fmt::Debug for Server<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

/// Polls the request inside a Tokio runtime, which the Redis client needs for its sockets and
/// timeouts.
async fn in_tokio<T>(
    request: impl Future<Output = Result<T, RedisError>>,
) -> Result<T, RedisError> {
    let mut request = pin!(request);
    poll_fn(|context| {
        let runtime = match Handle::try_current() {
            Ok(callers) => callers,
            Err(_) => PrivateRuntime::of_process()?.handle().clone(),
        };
        let _inside = runtime.enter();
        request.as_mut().poll(context)
    })
    .await
}

fn to_token(number: u64) -> Result<FencingToken, NodeError> {
    FencingToken::new(number).map_err(|error| NodeError::Failed(error.to_string()))
}

fn command(name: &str, claim: &Claim) -> Cmd {
    let mut command = redis::cmd(name);
    command.arg(claim.name()).arg(claim.id());
    command
}

fn with_ttl(name: &str, claim: &Claim) -> Cmd {
    let mut command = command(name, claim);
    let millis = claim.ttl().as_millis();
    command
        .arg("PX")
        .arg(u64::try_from(millis).unwrap_or(u64::MAX));
    command
}

impl<C: ConnectionLike + Clone + Send + Sync> Node for Server<C> {
    async fn acquire(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
        if let Some(token) = self.ask(&with_ttl("TENURE.LOCK", claim)).await? {
            return to_token(token);
        }
        // The value of a lock that is no quorum's need not be a number.
        let holder = self.ask(redis::cmd("GET").arg(claim.name())).await;
        Err(holder.map_or(NodeError::Held, |holder| claim.refusal(holder)))
    }

    async fn find(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
        let token: Option<u64> = self.ask(&command("TENURE.TOKEN", claim)).await?;
        to_token(token.ok_or(NodeError::Over)?)
    }

    async fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> Result<(), NodeError> {
        let mut command = with_ttl("TENURE.RENEW", claim);
        command.arg("TOKEN").arg(token.get());
        command.arg("ATLEAST").arg(at_least.get());
        let renewed: bool = self.ask(&command).await?;
        if renewed {
            Ok(())
        } else {
            Err(NodeError::Over)
        }
    }

    async fn release(&self, claim: &Claim) {
        // If it can't be reached, the TTL ends the lease.
        let _: Result<(), NodeError> = self.ask(&command("TENURE.UNLOCK", claim)).await;
    }
}
