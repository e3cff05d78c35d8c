//! The calls between nodes.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::{Deserialize, Serialize};

use super::log::{KnownProgress, LogBase};
use super::types::Types;

/// The answer to each is the result of the method of that name.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RaftCall {
    Append(AppendEntriesRequest<Types>),
    /// An append without entries, and the leader's gossip. Its success says only that the node
    /// follows this leader. The answer also says whether its disk is nearly full.
    Heartbeat(AppendEntriesRequest<Types>, KnownProgress),
    Vote(Ballot),
    PreVote(Ballot),
    Snapshot(VoteOf<Types>, Option<LogBase>),
    Transfer(TransferLeaderRequest<Types>),
    /// For the other node's [service](super::RaftService::answer).
    Query(Vec<u8>),
}

/// A request for a vote.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub(super) vote: VoteOf<Types>,
    pub(super) last_log_id: Option<LogIdOf<Types>>,
    /// The leader of the previous Raft term has handed over to the candidate.
    is_transfer: bool,
}

impl From<VoteRequest<Types>> for Ballot {
    fn from(request: VoteRequest<Types>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl Ballot {
    /// Converts it for a node whose vote is `own`. A Raft term has one leader, so the term shows
    /// whether this node's leader has handed over. A node that misses its leader's heartbeats need
    /// not wait for the end of the leader's lease either: no read relies on that.
    pub(super) fn request(
        self,
        own: Option<VoteOf<Types>>,
        misses_leader: bool,
    ) -> VoteRequest<Types> {
        let term = self.vote.leader_id.term;
        VoteRequest {
            leadership_transfer_from: own.filter(|vote| {
                (self.is_transfer || misses_leader)
                    && term.checked_sub(1) == Some(vote.leader_id.term)
            }),
            ..VoteRequest::new(self.vote, self.last_log_id)
        }
    }
}

/// The answer to an append or a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Appended {
    All,
    Conflict,
    HigherVote(VoteOf<Types>),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::All,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}
