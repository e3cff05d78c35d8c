//! Serves the table while this node is the leader.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::time::{Instant, sleep};

use super::hand_over::{hand_over, wait_for_reason};
use super::node::{Group, Serving};
use super::timing::within;
use super::types::Batch;
use crate::server::keyspace::{Clock, Keyspace, Policy, Sink, serve};
use crate::server::recovery::SKIPS_TOKENS;
use crate::server::standalone::SLACK;
use crate::server::stats::Task;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Commits the batches of one Raft term.
struct Proposer<'g> {
    group: &'g Group,
    term: u64,
}

impl Proposer<'_> {
    async fn propose(&self, batch: Vec<u8>) -> io::Result<()> {
        let raft = &self.group.raft;
        let batch = Batch(batch.into());
        loop {
            let (responder, applied) = ProgressResponder::complete_only();
            let write = raft
                .write(batch.clone())
                .with_leader(CommittedLeaderId::new(self.term));
            write.responder(responder).await.map_err(io::Error::other)?;
            let Err(error) = applied.await.map_err(io::Error::other)? else {
                return Ok(());
            };
            // A leader refuses writes until a majority has answered it lately. A batch may be
            // applied twice in a row.
            if !raft.is_leader() || self.group.metrics().current_term != self.term {
                return Err(io::Error::other(format!("it was deposed: {error}")));
            }
            sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Sink for Proposer<'_> {
    fn reserve_space(&mut self, needed: usize) {
        self.group.log.reserve_space(needed);
    }

    /// A majority may answer heartbeats and still store nothing. Then clients must not wait for
    /// ever.
    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let size = batch.len();
        let start = Instant::now();
        let timing = &self.group.timing;
        *self.group.committing.lock() = Some(start);
        scopeguard::defer!(*self.group.committing.lock() = None);
        let proposal = &self.group.machine.proposal;
        proposal.begin(self.term, &batch);
        let committed = within(start, || timing.commit(size), self.propose(batch)).await;
        committed.ok_or_else(|| {
            io::Error::other(format!(
                "no majority has stored a batch for {:.0?}",
                start.elapsed()
            ))
        })??;
        proposal.end();
        if size > 0 {
            // Each batch has the last token.
            self.group.is_skipping.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn confirm(&mut self) -> io::Result<()> {
        let read = self
            .group
            .raft
            .ensure_linearizable(ReadPolicy::ReadIndex)
            .await;
        // If this node was elected again, others may have led in between.
        if read.is_ok_and(|read| read.committed_leader_id().term == self.term) {
            return Ok(());
        }
        // That round gives up after an election timeout. A commit waits for a slow majority.
        self.commit(vec![]).await
    }
}

/// Returns when the node is leaving and is not the leader any more.
pub(super) async fn lead_when_elected(group: &Group) -> io::Result<()> {
    let mut leader = group.leader.subscribe();
    let mut leaving = group.is_leaving.subscribe();
    let mut last_term = 0;
    loop {
        let elected = async {
            group.machine.rebuild().await?;
            let elected = leader
                .wait_for(|leader| {
                    leader
                        .as_ref()
                        .is_some_and(|leader| leader.node == group.node)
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
            hand_over(group).await;
            return Ok(());
        };
        let has_given_up = lead(group, term, std::mem::replace(&mut last_term, term) == term).await;
        if let Some(keyspace) = group.shards.take(0) {
            group.machine.take_back(keyspace);
        }
        group.serving.send_replace(None);
        if !*leaving.borrow() {
            if has_given_up {
                hand_over(group).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Serves as long as it can. True if the node has stopped by its own decision.
async fn lead(group: &Group, term: u64, has_led: bool) -> bool {
    let shards = &*group.shards;
    let mut proposer = Proposer { group, term };
    let mut leader = group.leader.subscribe();
    let deposed = leader.wait_for(|leader| {
        leader
            .as_ref()
            .is_none_or(|leader| (leader.node, leader.term) != (group.node, term))
    });
    let served = async {
        if has_led {
            // Once this is applied, so is the last batch of the earlier keyspace of this term.
            proposer.commit(vec![]).await?;
        } else {
            // `openraft` begins a Raft term with an entry. Once that is applied, so are all earlier
            // ones.
            let mut applied = group.outcomes.term.subscribe();
            let _ = applied.wait_for(|applied| *applied == term).await;
        }
        let policy = Policy {
            confirms_reads: true,
            slack: SLACK,
            resumes_rewrites: true,
        };
        let Some(mut keyspace) = group
            .machine
            .lend(|table| shards.keyspace(table, Some(policy), Clock::system()))
        else {
            return Ok(false);
        };
        let must_skip = group.history.skip.is_owed();
        group.is_skipping.store(must_skip, Ordering::Relaxed);
        if must_skip {
            tracing::warn!("{SKIPS_TOKENS}");
            keyspace.skip_lost_tokens();
        }
        let writer = keyspace.writer;
        shards.open(0, keyspace);
        shards.set_capacity(0, group.capacity());
        group.serving.send_replace(Some(Serving { term, writer }));
        serve(shards, 0, &mut proposer).await.map(|()| true)
    };
    let given_up = async {
        wait_for_reason(group).await;
        group.serving.send_replace(None);
        if shards.with(0, Keyspace::close).is_some() {
            sleep(group.timing.hand_over()).await;
        }
    };
    tokio::select! {
        served = served => served.unwrap_or_else(|error: io::Error| {
            shards.stats.fail(Task::Commit, format_args!("the leader can't commit: {error}"));
            false
        }),
        () = given_up => true,
        _ = deposed => false,
    }
}
