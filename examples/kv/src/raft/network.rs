//! Calls over TCP, for Raft and for clients. A connection carries one call at a time; a message
//! follows its length.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftNetworkV2, Snapshot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Raft;
use super::machine::Saved;
use super::types::Types;
use crate::protocol::{Request, Round};

/// `openraft` suggests a part of the heartbeat interval for an append. But its answer waits for a
/// sync, which may take longer.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
const MOST_DOUBLINGS: u32 = 5;

#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Raft {
        group: usize,
        call: RaftCall,
    },
    /// They run concurrently, and get one list of replies.
    Requests(Vec<Request>),
    /// The node runs a round of the benchmark on its own tasks.
    Bench(Round),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftCall {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, Saved),
}

/// An [`AppendError`] on the wire, without its hint.
#[derive(Serialize, Deserialize)]
enum Rejection {
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let mut bytes = postcard::to_extend(message, vec![0; 4])?;
        let length = u32::try_from(bytes.len() - 4)?;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        Ok(self.0.write_all(&bytes).await?)
    }

    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let length = self.0.read_u32().await?;
        // Memory is taken only for bytes that arrive.
        let mut bytes = Vec::with_capacity(length.min(1 << 16) as usize);
        (&mut self.0)
            .take(length.into())
            .read_to_end(&mut bytes)
            .await?;
        Ok(postcard::from_bytes(&bytes)?)
    }
}

/// Calls one node, and connects when it has to.
pub(crate) struct Link {
    address: SocketAddr,
    idle: Option<Connection>,
}

impl Link {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address,
            idle: None,
        }
    }

    /// A call that fails or is cancelled closes its connection.
    pub(crate) async fn call<T: DeserializeOwned>(&mut self, call: &Call) -> Result<T> {
        let mut connection = match self.idle.take() {
            Some(connection) => connection,
            None => Connection::new(
                TcpStream::connect(self.address)
                    .await
                    .context("can't connect")?,
            )?,
        };
        connection.send(call).await?;
        let answer = connection.receive().await?;
        self.idle = Some(connection);
        Ok(answer)
    }
}

impl Raft {
    /// Answers a call of another replica.
    pub(crate) async fn answer(&self, call: RaftCall, caller: &mut Connection) -> Result<()> {
        match call {
            RaftCall::Append(request) => {
                let answer = self.0.append_entries(request).await?;
                let answer = answer.map_err(|error| match error {
                    AppendError::Conflict { log_id, .. } => Rejection::Conflict(log_id),
                    AppendError::HigherVote(vote) => Rejection::HigherVote(vote),
                });
                caller.send(&answer).await
            }
            RaftCall::Vote(request) => caller.send(&self.0.vote(request).await?).await,
            RaftCall::PreVote(request) => caller.send(&self.0.pre_vote(request).await?).await,
            RaftCall::Snapshot(vote, (meta, snapshot)) => {
                caller
                    .send(
                        &self
                            .0
                            .install_full_snapshot(vote, Snapshot { meta, snapshot })
                            .await?,
                    )
                    .await
            }
        }
    }
}

pub(super) struct Peers {
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) group: usize,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, node: u64, (): &()) -> Peer {
        Peer {
            link: Link::new(self.addresses[node as usize]),
            group: self.group,
            doublings: 0,
        }
    }
}

pub(super) struct Peer {
    link: Link,
    group: usize,
    /// Each timeout in a row doubles the next one, so that a large snapshot gets through at last.
    doublings: u32,
}

impl Peer {
    /// `openraft` leaves timeouts to the network, and sends a node no heartbeat while the last one
    /// is unanswered. Without a timeout, a connection that goes silent would cut that node off.
    async fn call<T: DeserializeOwned>(
        &mut self,
        call: RaftCall,
        option: &RPCOption,
    ) -> Result<T, Unreachable<Types>> {
        let limit = option.soft_ttl().max(SHORTEST_TIMEOUT) * (1 << self.doublings);
        let group = self.group;
        let answer = timeout(limit, self.link.call(&Call::Raft { group, call })).await;
        self.doublings = match answer {
            Ok(_) => 0,
            Err(_) => MOST_DOUBLINGS.min(self.doublings + 1),
        };
        let answer = answer.unwrap_or_else(|elapsed| Err(elapsed.into()));
        answer.map_err(|error| Unreachable::new(&io::Error::other(error)))
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let answer: Result<_, Rejection> = self.call(RaftCall::Append(request), &option).await?;
        Ok(answer.map_err(|rejection| match rejection {
            Rejection::Conflict(log_id) => AppendError::Conflict { log_id, hint: None },
            Rejection::HigherVote(vote) => AppendError::HigherVote(vote),
        }))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::Vote(request), &option).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::PreVote(request), &option).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        Snapshot { meta, snapshot }: SnapshotOf<Types, Bytes>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self
            .call(RaftCall::Snapshot(vote, (meta, snapshot)), &option)
            .await?)
    }
}

#[cfg(test)]
mod tests;
