//! Keeps a node's view up to date: the leader, and whether the node lacks entries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, timeout};

use super::member::{KnownLeader, POLL_INTERVAL};
use super::service::RaftService;
use super::types::Types;

/// Runs until `openraft` stops, and returns the cause.
pub(super) async fn keep_view(member: &dyn RaftService) -> String {
    let mut changes = member.raft.server_metrics();
    let mut view = ViewUpdater {
        member,
        led_term: 0,
        elected: Instant::now(),
        progress: FollowerLag::default(),
    };
    loop {
        let has_stopped = tokio::select! {
            waited = timeout(POLL_INTERVAL, changes.changed()) => matches!(waited, Ok(Err(_))),
            () = member.has_news.notified() => false,
        };
        let metrics = member.metrics();
        if let Err(error) = &metrics.running_state {
            return error.to_string();
        } else if has_stopped {
            return "Raft has stopped".to_owned();
        }
        view.review(&metrics);
    }
}

struct ViewUpdater<'g> {
    member: &'g dyn RaftService,
    /// The last Raft term in which this node was elected, and when.
    led_term: u64,
    elected: Instant,
    progress: FollowerLag,
}

impl ViewUpdater<'_> {
    fn review(&mut self, metrics: &RaftMetrics<Types>) {
        let member = self.member;
        if metrics.state == ServerState::Leader && self.led_term != metrics.current_term {
            self.led_term = metrics.current_term;
            self.elected = Instant::now();
        }
        self.review_progress(metrics);
        let leader = self.leader(metrics);
        member.before_leader(leader.as_ref(), self.elected);
        if *member.leader.borrow() != leader {
            let address = leader
                .as_ref()
                .map_or("not known", |leader| &leader.address);
            tracing::info!(term = metrics.current_term, "the leader is {address}");
            member.leader.send_replace(leader);
        }
        member.after_leader();
    }

    fn review_progress(&mut self, metrics: &RaftMetrics<Types>) {
        let member = self.member;
        let applied = metrics.last_applied.map_or(0, |applied| applied.index + 1);
        let committed = member.committed.load(Ordering::Relaxed);
        let limit = member.timing.contact() + member.timing.of(0, 3);
        let reached = self.progress.update(applied, committed);
        let is_up_to_date = reached.is_some_and(|reached| reached.elapsed() < limit);
        member.is_up_to_date.store(is_up_to_date, Ordering::Relaxed);
    }

    /// The leader, if this node is in contact with it, or leads a majority.
    fn leader(&self, metrics: &RaftMetrics<Types>) -> Option<KnownLeader> {
        let member = self.member;
        let members = &metrics.membership_config;
        let silence = match metrics.state {
            ServerState::Leader if member.history.obstacle().is_some() => return None,
            ServerState::Leader if members.voter_ids().eq([member.node]) => Duration::ZERO,
            ServerState::Leader => metrics
                .last_quorum_acked
                .map_or(self.elected.elapsed(), |acked| acked.elapsed()),
            _ => member.heard.lock().map(|(_, at)| at.elapsed())?,
        };
        let node = metrics
            .current_leader
            .filter(|_| silence < member.timing.contact())?;
        Some(KnownLeader {
            node,
            term: metrics.current_term,
            address: members.get_node(&node)?.addr.clone(),
        })
    }
}

/// How far a follower is behind, in time. Under load it always lacks the latest entries.
#[derive(Default)]
struct FollowerLag {
    /// A number of committed entries that the follower has yet to apply, and when it learned that
    /// number.
    target: Option<(u64, Instant)>,
    /// The follower has applied all entries that were known to be committed at this time.
    reached: Option<Instant>,
}

impl FollowerLag {
    /// Returns `reached`.
    fn update(&mut self, applied: u64, committed: u64) -> Option<Instant> {
        let present = (committed > 0).then(|| (committed, Instant::now()));
        for target in [self.target.take(), present].into_iter().flatten() {
            if applied < target.0 {
                self.target = Some(target);
                break;
            }
            self.reached = Some(target.1);
        }
        self.reached
    }
}
