//! The leader's side of the pipes that other nodes open for their clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::node::ServerGroup;
use crate::raft::pipes::Pipe;
use crate::raft::wire::decode;
use crate::raft::within;
use crate::server::frames::FRAME_HEAD;
use crate::server::keyspace::Receipts;
use crate::server::table::ReplyReceipt;

pub(super) const NOT_SERVING: &str =
    "it does not serve: a majority has to be connected and have room on its disks";

/// Why a pipe is opened.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TunnelOpening {
    /// The Raft term of the leader that it is for.
    pub(super) term: u64,
    pub(super) task: TunnelTask,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TunnelTask {
    /// Run the commands of the client with this address.
    Serve(Box<str>),
    /// Log the last receipt of this tunnel, whose pipe has closed.
    Settle(u64),
}

/// A pipe that another node has opened.
#[derive(Debug)]
pub(crate) struct Opened(Pipe, BytesMut);

/// Cancel safe.
pub(crate) async fn next_pipe(group: &ServerGroup) -> Option<Opened> {
    let (pipe, purpose) = group.incoming.lock().await.recv().await?;
    Some(Opened(pipe, purpose))
}

impl Opened {
    /// Returns the pipe if it has the commands of a client, with the client's address.
    pub(crate) async fn accept(self, group: &ServerGroup) -> Option<(Pipe, Box<str>, Receipts)> {
        let mut pipe = self.0;
        let TunnelOpening { term, task } = decode(&self.1).ok()?;
        let writer = wait_until_serving(group, term).await;
        match (task, writer) {
            (TunnelTask::Serve(client), Some(writer)) => {
                let receipts = Receipts::new(pipe.number, writer, Arc::clone(&pipe.is_open));
                return Some((pipe, client, receipts));
            }
            // The empty frame.
            (TunnelTask::Serve(_), None) => _ = pipe.write_all(&[0; FRAME_HEAD]).await,
            (TunnelTask::Settle(tunnel), Some(writer)) => {
                let access = group.shards.access();
                for mut keyspace in access
                    .inspect()
                    .filter(|keyspace| keyspace.writer == writer)
                {
                    keyspace.log_receipt(&ReplyReceipt::last(tunnel));
                }
            }
            (TunnelTask::Settle(_), None) => {}
        }
        None
    }
}

/// The writer ID of the keyspace of that Raft term. It waits while this node begins to serve, or
/// hands over.
async fn wait_until_serving(group: &ServerGroup, term: u64) -> Option<u64> {
    let mut leader = group.leader.subscribe();
    let mut serving = group.serving.subscribe();
    let decided = async {
        tokio::select! {
            _ = serving.wait_for(Option::is_some) => {}
            _ = leader.wait_for(|leader| leader.as_ref().is_some_and(|leader| leader.node != group.node && leader.term >= term)) => {}
        }
    };
    within(Instant::now(), || group.timing.hand_over(), decided).await;
    let serving = group.serving.borrow();
    (*serving == Some(term)).then(|| group.writer.load(Ordering::Relaxed))
}
