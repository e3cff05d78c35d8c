//! Lets the service serve while this node is the leader, and commits its batches.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::time::{Instant, sleep};

use super::hand_over::{hand_over, wait_for_reason};
use super::member::RaftMember;
use super::observer::RaftTask;
use super::service::RaftService;
use super::timing::within;
use super::types::RaftBatch;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl RaftMember {
    /// Appends a batch as the leader of that Raft term, and returns once this node has applied it.
    /// It may be applied twice, with no other batch of the same caller in between.
    pub(crate) async fn propose(&self, term: u64, batch: Bytes) -> io::Result<()> {
        let batch = RaftBatch(batch);
        loop {
            let (responder, applied) = ProgressResponder::complete_only();
            let write = self.raft.write(batch.clone());
            let write = write.with_leader(CommittedLeaderId::new(term));
            write.responder(responder).await.map_err(io::Error::other)?;
            let Err(error) = applied.await.map_err(io::Error::other)? else {
                return Ok(());
            };
            // A leader refuses writes until a majority has answered it lately.
            if !self.raft.is_leader() || self.metrics().current_term != term {
                return Err(io::Error::other(format!("it was deposed: {error}")));
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// As `propose`, for the one batch that callers wait for. The node is not ready while that
    /// takes long.
    pub(crate) async fn propose_awaited(&self, term: u64, batch: Bytes) -> io::Result<()> {
        *self.committing.lock() = Some(Instant::now());
        scopeguard::defer!(*self.committing.lock() = None);
        self.propose(term, batch).await
    }

    /// As `propose_awaited`, with a timeout: a majority may answer heartbeats and still store
    /// nothing.
    pub(crate) async fn commit(&self, term: u64, batch: Bytes) -> io::Result<()> {
        let size = batch.len();
        let start = Instant::now();
        let proposed = self.propose_awaited(term, batch);
        let committed = within(start, || self.timing.commit(size), proposed).await;
        committed.ok_or_else(|| {
            io::Error::other(format!(
                "no majority has stored a batch for {:.0?}",
                start.elapsed()
            ))
        })?
    }

    /// Whether a majority confirms this leader of that Raft term, in a round that begins now. The
    /// round gives up after an election timeout.
    pub(crate) async fn is_confirmed(&self, term: u64) -> bool {
        let read = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        // If this node was elected again, others may have led in between.
        read.is_ok_and(|read| read.committed_leader_id().term == term)
    }
}

/// Returns when the node is leaving and is not the leader any more.
pub(super) async fn lead_when_elected(member: &dyn RaftService) -> io::Result<()> {
    let mut leader = member.leader.subscribe();
    let mut leaving = member.is_leaving.subscribe();
    let mut last_term = 0;
    loop {
        let elected = async {
            member.prepare().await?;
            let elected = leader
                .wait_for(|leader| {
                    leader
                        .as_ref()
                        .is_some_and(|leader| leader.node == member.node)
                })
                .await;
            Ok::<_, io::Error>(elected.ok().and_then(|leader| Some(leader.as_ref()?.term)))
        };
        let term = tokio::select! {
            biased;
            _ = leaving.wait_for(|is_leaving| *is_leaving) => None,
            term = elected => term?,
        };
        let Some(term) = term else {
            hand_over(member).await;
            return Ok(());
        };
        let has_led = std::mem::replace(&mut last_term, term) == term;
        let has_given_up = lead(member, term, has_led).await;
        member.deposed().await;
        member.serving.send_replace(None);
        if !*leaving.borrow() {
            if has_given_up {
                hand_over(member).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Serves as long as it can. True if the node has stopped by its own decision.
async fn lead(member: &dyn RaftService, term: u64, has_led: bool) -> bool {
    let mut leader = member.leader.subscribe();
    let deposed = leader.wait_for(|leader| {
        leader
            .as_ref()
            .is_none_or(|leader| (leader.node, leader.term) != (member.node, term))
    });
    let served = async {
        if has_led {
            // Once this is applied, so is the last batch of the earlier lead of this term.
            member.commit(term, Bytes::new()).await?;
            member.on_settled();
        } else {
            // `openraft` begins a Raft term with an entry. Once that is applied, so are all earlier
            // ones.
            let mut applied = member.adapter.term.subscribe();
            let _ = applied.wait_for(|applied| *applied == term).await;
        }
        member.elected(term).await
    };
    let given_up = async {
        wait_for_reason(member).await;
        member.serving.send_replace(None);
        member.finish().await;
    };
    tokio::select! {
        served = served => served.unwrap_or_else(|error: io::Error| {
            member.observer.fail(RaftTask::Commit, &format_args!("the leader can't commit: {error}"));
            false
        }),
        () = given_up => true,
        _ = deposed => false,
    }
}
