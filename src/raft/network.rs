//! The calls that `openraft` makes to other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::call::{Appended, RaftCall};
use super::link::RaftLinks;
use super::store::READ_SIZE;
use super::types::{Types, from_snapshot, size};
use super::wire::decode;

/// The size of an append adapts to the link, so that one takes about this time. A broken connection
/// then loses little, and heartbeats do not wait long behind it.
const APPEND_TIME: Duration = Duration::from_millis(400);
const SMALLEST_APPEND: usize = 16 << 10;

pub(super) struct RaftTransport(pub(super) Arc<RaftLinks>);

pub(super) struct RaftPeer {
    links: Arc<RaftLinks>,
    node: u64,
    sends_heartbeats: bool,
    append_size: usize,
}

impl RaftNetworkFactory<Types> for RaftTransport {
    type Network = RaftPeer;

    async fn new_client(&mut self, node: u64, at: &BasicNode) -> RaftPeer {
        self.0.set_address(node, &at.addr);
        RaftPeer {
            links: Arc::clone(&self.0),
            node,
            sends_heartbeats: false,
            append_size: 4 * SMALLEST_APPEND,
        }
    }

    async fn new_heartbeat_client(&mut self, node: u64, at: &BasicNode) -> RaftPeer {
        RaftPeer {
            sends_heartbeats: true,
            ..self.new_client(node, at).await
        }
    }
}

impl RaftPeer {
    async fn call<T: DeserializeOwned>(&self, call: RaftCall) -> Result<T, Unreachable<Types>> {
        let answer = self.links.call(self.node, call).await;
        answer
            .and_then(|bytes| decode(&bytes))
            .map_err(|error| Unreachable::new(&error))
    }

    /// Keeps the first entries of the request, as many as the link carries in time. Returns their
    /// bytes.
    fn cut(&self, request: &mut AppendEntriesRequest<Types>) -> usize {
        let mut count = 0;
        let mut sum = 0;
        while let Some(entry) = request
            .entries
            .get(count)
            .filter(|_| sum < self.append_size)
        {
            count += 1;
            sum += size(entry);
        }
        request.entries.truncate(count);
        sum
    }

    fn adapt(&mut self, size: usize, time: Duration) {
        let time = time.saturating_sub(self.links.shared.dialer.timing.of(1, 2));
        if time > 2 * APPEND_TIME {
            self.append_size = (self.append_size / 2).max(SMALLEST_APPEND);
        } else if time < APPEND_TIME / 2 && size >= self.append_size {
            self.append_size = (2 * self.append_size).min(READ_SIZE);
        }
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<Appended, Unreachable<Types>> {
        let history = &self.links.shared.dialer.history;
        let answer = self
            .links
            .call(self.node, RaftCall::Heartbeat(request, history.gossip()));
        let answer = answer.await.and_then(|bytes| decode(&bytes));
        let ((answer, is_low), gossip) = answer.map_err(|error| Unreachable::new(&error))?;
        history.merge_gossip(&gossip);
        // A heartbeat names the last entry that the node has acknowledged.
        if matches!(answer, Appended::Conflict) {
            history.warn_of(self.node);
        }
        let mut low = self.links.low_on_disk.lock();
        if is_low {
            low.insert(self.node);
        } else {
            low.remove(&self.node);
        }
        Ok(answer)
    }
}

/// Drops a request that only announces a commit, if one with entries follows within `time`. Calls
/// go one at a time, so the entries would wait for a round trip behind it.
fn merge_commits(
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin,
    time: Duration,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin {
    let merged = stream::unfold(
        Box::pin(requests.peekable()),
        move |mut requests| async move {
            let request = requests.next().await?;
            let next = requests
                .as_mut()
                .next_if(|next| next.prev_log_id == request.prev_log_id);
            let next = if request.entries.is_empty() {
                timeout(time, next).await.ok().flatten()
            } else {
                None
            };
            Some((next.unwrap_or(request), requests))
        },
    );
    Box::pin(merged)
}

impl RaftNetworkV2<Types> for RaftPeer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let before = request.prev_log_id;
        let size = self.cut(&mut request);
        let last = request.entries.last().map(|entry| entry.log_id).or(before);
        let answer = if self.sends_heartbeats {
            self.heartbeat(request).await?
        } else {
            let start = Instant::now();
            let answer = self.call(RaftCall::Append(request)).await;
            if answer.is_ok() {
                self.adapt(size, start.elapsed());
            }
            answer?
        };
        Ok(match (answer, before) {
            (Appended::All, _) => Ok(last),
            (Appended::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Appended::Conflict, None) => Ok(None),
            (Appended::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
        })
    }

    fn stream_append<S>(
        &mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<
        '_,
        Result<BoxStream<'_, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let time = self.links.shared.dialer.timing.notice();
        stream_append_sequential(self, merge_commits(requests, time), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::Vote(request.into())).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::PreVote(request.into())).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self
            .call(RaftCall::Snapshot(vote, from_snapshot(&snapshot.meta)))
            .await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftCall::Transfer(request)).await?)
    }
}
