//! Keeps a node's view up to date: the leader, the master, and whether the node is cut off.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, timeout};

use super::node::{Group, Leader, POLL_INTERVAL};
use super::types::Types;
use crate::server::stats::Task;

/// Runs until `openraft` stops, and returns the cause.
pub(super) async fn keep_view(group: &Group) -> String {
    let mut changes = group.raft.server_metrics();
    let mut view = View {
        group,
        led_term: 0,
        elected: Instant::now(),
        progress: Progress::default(),
        reviewed: Instant::now(),
        cut_off_for: Duration::ZERO,
        behind_for: Duration::ZERO,
        last_master: None,
    };
    loop {
        let has_stopped = tokio::select! {
            waited = timeout(POLL_INTERVAL, changes.changed()) => matches!(waited, Ok(Err(_))),
            () = group.has_news.notified() => false,
        };
        let metrics = group.metrics();
        if let Err(error) = &metrics.running_state {
            return error.to_string();
        } else if has_stopped {
            return "Raft has stopped".to_owned();
        }
        view.review(&metrics);
    }
}

struct View<'g> {
    group: &'g Group,
    /// The last Raft term in which this node was elected, and when.
    led_term: u64,
    elected: Instant,
    progress: Progress,
    reviewed: Instant,
    /// For how long the node has reached no leader, and has lacked entries.
    cut_off_for: Duration,
    behind_for: Duration,
    last_master: Option<u64>,
}

impl View<'_> {
    fn review(&mut self, metrics: &RaftMetrics<Types>) {
        let group = self.group;
        if metrics.state == ServerState::Leader && self.led_term != metrics.current_term {
            self.led_term = metrics.current_term;
            self.elected = Instant::now();
        }
        self.review_progress(metrics);
        let leader = self.leader(metrics);
        let master = leader.as_ref().and_then(|leader| self.master(leader));
        // The master comes first, so that no client sees a new leader with an outdated master.
        group
            .master
            .send_if_modified(|known| std::mem::replace(known, master) != master);
        if *group.leader.borrow() != leader {
            let address = leader
                .as_ref()
                .map_or("not known", |leader| &leader.address);
            tracing::info!(term = metrics.current_term, "the leader is {address}");
            group.leader.send_replace(leader);
        }
        if let Some(master) = master
            && self
                .last_master
                .replace(master)
                .is_some_and(|last| last != master)
        {
            group.shards.channels.expect_resubscriptions(Duration::ZERO);
        }
        self.review_isolation();
        if group.machine.proposal.expire(2 * group.timing.failover()) {
            let cause =
                "disconnected the clients of its last batch, since no leader has told its outcome";
            group.shards.stats.fail(Task::Commit, cause);
        }
    }

    fn review_progress(&mut self, metrics: &RaftMetrics<Types>) {
        let group = self.group;
        let applied = metrics.last_applied.map_or(0, |applied| applied.index + 1);
        let committed = group.committed.load(Ordering::Relaxed);
        let limit = group.timing.contact() + group.timing.of(0, 3);
        let reached = self.progress.update(applied, committed);
        let is_up_to_date = reached.is_some_and(|reached| reached.elapsed() < limit);
        group.is_up_to_date.store(is_up_to_date, Ordering::Relaxed);
    }

    /// The leader, if this node is in contact with it, or leads a majority.
    fn leader(&self, metrics: &RaftMetrics<Types>) -> Option<Leader> {
        let group = self.group;
        let members = &metrics.membership_config;
        let silence = match metrics.state {
            ServerState::Leader if group.history.obstacle().is_some() => return None,
            ServerState::Leader if members.voter_ids().eq([group.node]) => Duration::ZERO,
            ServerState::Leader => metrics
                .last_quorum_acked
                .map_or(self.elected.elapsed(), |acked| acked.elapsed()),
            _ => group.heard.lock().map(|(_, at)| at.elapsed())?,
        };
        let node = metrics
            .current_leader
            .filter(|_| silence < group.timing.contact())?;
        Some(Leader {
            node,
            term: metrics.current_term,
            address: members.get_node(&node)?.addr.clone(),
        })
    }

    /// The master, if clients can be sent there now.
    fn master(&self, leader: &Leader) -> Option<u64> {
        let group = self.group;
        if leader.node == group.node && !self.master_stays() {
            group.name_master(leader.term, group.node, false);
        }
        let masters = group.masters.lock();
        let master = masters.naming.map_or(leader.node, |naming| naming.node);
        let can_serve = if master == leader.node {
            true
        } else if master == group.node {
            group.can_serve()
        } else {
            group.contacts.is_online(master) && masters.can_serve(master)
        };
        can_serve.then_some(master)
    }

    /// For the leader: whether the latest naming still holds.
    fn master_stays(&self) -> bool {
        let group = self.group;
        let masters = group.masters.lock();
        let Some(naming) = masters.naming else {
            return false;
        };
        // No node could serve before this one was elected.
        let timeout = if self.elected.elapsed() < group.timing.answer() {
            Duration::MAX
        } else {
            group.timing.contact() + group.timing.isolation()
        };
        naming.node == group.node
            || group.members().get_node(&naming.node).is_some() && masters.stays(naming, timeout)
    }

    fn review_isolation(&mut self) {
        let group = self.group;
        // A pause of this process does not count: the leader's calls may be waiting in a socket.
        let step = self.reviewed.elapsed().min(3 * POLL_INTERVAL);
        self.reviewed = Instant::now();
        let prolonged =
            |time: Duration, goes_on: bool| if goes_on { time + step } else { Duration::ZERO };
        self.cut_off_for = prolonged(self.cut_off_for, !group.reaches_leader());
        *group.cut_off_for.lock() = self.cut_off_for;
        self.behind_for = prolonged(self.behind_for, group.lacks_entries());
        let is_far_behind = self.behind_for > group.timing.isolation();
        group.is_far_behind.store(is_far_behind, Ordering::Relaxed);
    }
}

/// How far a follower is behind, in time. Under load it always lacks the latest entries.
#[derive(Default)]
struct Progress {
    /// A number of committed entries that the follower has yet to apply, and when it learned that
    /// number.
    target: Option<(u64, Instant)>,
    /// The follower has applied all entries that were known to be committed at this time.
    reached: Option<Instant>,
}

impl Progress {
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
