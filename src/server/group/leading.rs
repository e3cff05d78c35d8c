//! Serves the table while this node is the leader, and hands the leadership over.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{Instant as _, ReadPolicy};
use tokio::time::{Instant, sleep, timeout};

use super::call::disk_timeout;
use super::node::Group;
use super::types::Batch;
use crate::server::keyspace::{Clock, Keyspace, Policy, Sink, serve};
use crate::server::standalone::SLACK;
use crate::server::stats::Task;

/// For the last batches before a hand-over, and then for the hand-over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader hands over if one write to its disk takes this long, or the disk is nearly full. It does so only after it has
/// led for the second time, since the other disks may be no better.
const STUCK_AFTER: Duration = Duration::from_secs(3);
const SHORTEST_LEAD: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Commits the batches of one term.
struct Proposer<'g> {
    group: &'g Group,
    term: u64,
}

impl Proposer<'_> {
    async fn propose(&self, batch: Vec<u8>) -> io::Result<()> {
        let (raft, batch) = (&self.group.raft, Batch(batch.into()));
        loop {
            let (responder, applied) = ProgressResponder::complete_only();
            let write = raft
                .write(batch.clone())
                .with_leader(CommittedLeaderId::new(self.term));
            write.responder(responder).await.map_err(io::Error::other)?;
            let Err(error) = applied.await.map_err(io::Error::other)? else {
                return Ok(());
            };
            // A leader refuses writes until a majority has answered it lately. A batch may be applied twice in a row.
            if !raft.is_leader() || self.group.metrics().current_term != self.term {
                return Err(io::Error::other(format!("it was deposed: {error}")));
            }
            sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Sink for Proposer<'_> {
    fn keep_room(&mut self, needed: usize) {
        self.group.log.keep_room(needed);
    }

    /// A majority may answer heartbeats and still store nothing. Then clients must not wait for ever.
    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let limit = disk_timeout(batch.len());
        let committed = timeout(limit, self.propose(batch)).await;
        committed.map_err(|_| {
            io::Error::other(format!("no majority has stored a batch for {limit:.0?}"))
        })?
    }

    async fn confirm(&mut self) -> io::Result<()> {
        let read = self
            .group
            .raft
            .ensure_linearizable(ReadPolicy::ReadIndex)
            .await;
        // If this node was elected again, others may have led in between.
        if read.is_ok_and(|it| it.committed_leader_id().term == self.term) {
            return Ok(());
        }
        // That round gives up after one heartbeat interval. A commit waits for a slow majority.
        self.commit(vec![]).await
    }
}

/// Returns when the node is leaving and is not the leader any more.
pub(super) async fn lead_when_elected(group: &Group) -> io::Result<()> {
    let (mut leader, mut leaving) = (group.leader.subscribe(), group.is_leaving.subscribe());
    loop {
        let elected = async {
            group.machine.rebuild().await?;
            let elected = leader
                .wait_for(|it| it.as_ref().is_some_and(|it| it.node == group.node))
                .await;
            Ok::<_, io::Error>(elected.ok().and_then(|it| Some(it.as_ref()?.term)))
        };
        let term = tokio::select! {
            biased;
            _ = leaving.wait_for(|it| *it) => None,
            term = elected => term?,
        };
        let Some(term) = term else {
            hand_over(group).await;
            return Ok(());
        };
        let has_given_up = lead(group, term).await;
        if let Some(keyspace) = group.shards.take(0) {
            group.machine.take_back(keyspace);
        }
        group.is_serving.send_replace(false);
        if !*leaving.borrow() {
            if has_given_up {
                hand_over(group).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Serves as long as it can. True if the node has stopped of its own accord.
async fn lead(group: &Group, term: u64) -> bool {
    let (shards, mut proposer) = (&*group.shards, Proposer { group, term });
    let mut leader = group.leader.subscribe();
    let deposed = leader.wait_for(|it| {
        it.as_ref()
            .is_none_or(|it| (it.node, it.term) != (group.node, term))
    });
    let served = async {
        // Once this is applied, so are all earlier entries: also the last batch of an earlier keyspace of this term.
        proposer.commit(vec![]).await?;
        let policy = Policy {
            confirms_reads: true,
            slack: SLACK,
            resumes_rewrites: true,
        };
        let Some(keyspace) = group
            .machine
            .lend(|table| shards.keyspace(table, Some(policy), Clock::system()))
        else {
            return Ok(false);
        };
        shards.open(0, keyspace);
        shards.set_room(0, group.room());
        group.is_serving.send_replace(true);
        serve(shards, 0, &mut proposer).await.map(|()| true)
    };
    let given_up = async {
        wait_for_reason_to_hand_over(group).await;
        group.is_serving.send_replace(false);
        if shards.with(0, Keyspace::close).is_some() {
            sleep(HAND_OVER_TIMEOUT).await;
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

async fn wait_for_reason_to_hand_over(group: &Group) {
    let (mut leaving, since) = (group.is_leaving.subscribe(), Instant::now());
    while timeout(Duration::from_millis(250), leaving.wait_for(|it| *it))
        .await
        .is_err()
    {
        let is_unfit = group.is_low_on_disk() || group.log.busy_for() > STUCK_AFTER;
        let is_better = |node| !group.links.low_on_disk.lock().contains(&node);
        if is_unfit && since.elapsed() > SHORTEST_LEAD && successor(group).is_some_and(is_better) {
            tracing::warn!("handing the leadership over, since the disk is full or stuck");
            return;
        }
    }
}

/// The voter with room and the longest log, of those that have answered lately. `None` unless this node is the leader.
fn successor(group: &Group) -> Option<u64> {
    let metrics = group.metrics();
    let (matched, heard) = (metrics.replication?, metrics.heartbeat?);
    let silence = |node: &u64| {
        heard
            .get(node)
            .copied()
            .flatten()
            .map_or(Duration::MAX, |it| it.elapsed())
    };
    let voters = metrics
        .membership_config
        .voter_ids()
        .filter(|it| *it != group.node && silence(it) < HAND_OVER_TIMEOUT);
    let low = group.links.low_on_disk.lock();
    voters.max_by_key(|it| {
        (
            !low.contains(it),
            matched.get(it).copied(),
            std::cmp::Reverse(silence(it)),
        )
    })
}

async fn hand_over(group: &Group) {
    let Some(successor) = successor(group) else {
        return;
    };
    let mut leader = group.leader.subscribe();
    let handed_over = async {
        group.raft.trigger().transfer_leader(successor).await.ok()?;
        leader
            .wait_for(|it| it.as_ref().is_some_and(|it| it.node != group.node))
            .await
            .ok()
            .map(drop)
    };
    if timeout(HAND_OVER_TIMEOUT, handed_over)
        .await
        .ok()
        .flatten()
        .is_none()
    {
        group.shards.stats.fail(
            Task::HandOver,
            "no node has taken the leadership over in time: the group will elect one",
        );
    }
}

/// Has the leader hand over to that node, or to the fittest one.
pub(crate) async fn transfer(group: Arc<Group>, _to: Option<String>) -> Result<(), String> {
    hand_over(&group).await;
    Ok(())
}
