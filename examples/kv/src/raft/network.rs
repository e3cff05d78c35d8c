//! The calls between the replicas of a group.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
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
use tokio::time::error::Elapsed;

use super::Raft;
use super::machine::Saved;
use super::types::Types;
use crate::network::{Connection, Network};
use crate::protocol::Call;

/// `openraft` suggests a part of the heartbeat interval for an append. But its answer waits for a
/// sync, which may take longer.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
const MOST_DOUBLINGS: u32 = 5;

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
    pub(super) group: u64,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, node: u64, (): &()) -> Peer {
        Peer {
            network: Network::new(&self.addresses),
            node: node as usize,
            group: self.group,
            doublings: 0,
        }
    }
}

pub(super) struct Peer {
    network: Network,
    node: usize,
    group: u64,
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
        let call = Call::Raft { group, call };
        let answer = self.network.call(self.node, &call, limit).await;
        self.doublings = match &answer {
            Err(error) if error.is::<Elapsed>() => MOST_DOUBLINGS.min(self.doublings + 1),
            _ => 0,
        };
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
