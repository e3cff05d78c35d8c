//! Decides when this node stands for election. The timer of `openraft` is fixed: on a slow disk or
//! link it would begin the next election before the votes of the last one have come.
//!
//! A follower stands when its leader has been [silent](Timing::election) for too long. The nodes do
//! so one after the other, the longest log first, since a split vote costs several syncs. A try
//! begins with a pre-vote, which changes no Raft term. The first try skips it if the reports of a
//! majority show that it would succeed. If the connection to the leader has ended too, that try may
//! come [early](Timing::early_election). Raft's safety does not depend on timing.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, sleep};

use super::log::Vote;
use super::member::RaftMember;
use super::random;
use super::rejoin::log_end;
use super::timing::Timing;
use super::types::Types;

/// Each election without a winner doubles the time for the next one, that many times at most.
const MAX_DOUBLINGS: u32 = 3;

struct ElectionTimer {
    /// When a leader was last heard, or when the node started.
    heard: Instant,
    /// The last vote for a candidate, and when it was synced.
    vote: Option<(u64, u64)>,
    voted: Option<Instant>,
    /// The number of elections that this node has voted in since it last heard a leader.
    elections: u32,
    /// The times of the last try, and of the first pre-vote that was granted to another node after
    /// it.
    tried: Option<Instant>,
    pre_voted: Option<Instant>,
    /// From 0 to 1, and new for each try.
    jitter: f64,
}

/// Never returns.
pub(super) async fn campaign_when_due(member: &RaftMember) {
    let timing = &member.timing;
    let mut timer = ElectionTimer {
        heard: Instant::now(),
        vote: member.log.state().vote.map(candidacy),
        voted: None,
        elections: 0,
        tried: None,
        pre_voted: None,
        jitter: jitter(),
    };
    loop {
        let metrics = member.metrics();
        let may_campaign = member.may_campaign.load(Ordering::Relaxed);
        let is_leader = metrics.state == ServerState::Leader;
        // A leader whose hand-over has failed sends no heartbeats. Only the timer of `openraft`
        // ends that state.
        let is_stuck = metrics
            .last_quorum_acked
            .is_some_and(|acked| acked.elapsed() > timing.hand_over());
        member
            .raft
            .runtime_config()
            .elect(may_campaign && is_leader && is_stuck);
        timer.observe(member, is_leader);
        let pauses_heartbeats = is_leader && timer.leads_a_minority(timing, &metrics);
        member.raft.runtime_config().heartbeat(!pauses_heartbeats);
        let rest = timer
            .due(member, &metrics)
            .saturating_duration_since(Instant::now());
        if may_campaign && !is_leader && rest.is_zero() && !member.is_removed() {
            let is_first =
                timer.elections == 0 && timer.tried.is_none_or(|tried| tried < timer.heard);
            let needs_pre_vote = !is_first || !would_win(member, &metrics);
            let _ = member.raft.trigger().elect(needs_pre_vote).await;
            timer.tried = Some(Instant::now());
            timer.pre_voted = None;
            timer.jitter = jitter();
        }
        let longest = timing.heartbeat() / 2;
        sleep(if rest.is_zero() {
            longest
        } else {
            rest.min(longest)
        })
        .await;
    }
}

/// Whether a majority of each set of voters misses the leader of this node's Raft term, and has no
/// longer log.
fn would_win(member: &RaftMember, metrics: &RaftMetrics<Types>) -> bool {
    let last = log_end(member.store.last());
    let would_vote = |node: &&u64| {
        let report = member
            .contacts
            .get(**node)
            .and_then(|contact| contact.report);
        **node == member.node
            || report.is_some_and(|report| {
                report.leaderless == Some(metrics.current_term) && report.last <= last
            })
    };
    let sets = metrics.membership_config.get_joint_config();
    sets.iter()
        .all(|set| 2 * set.iter().filter(would_vote).count() > set.len())
}

fn candidacy(vote: Vote) -> (u64, u64) {
    (vote.term, vote.node)
}

fn jitter() -> f64 {
    f64::from(random() as u16) / f64::from(u16::MAX)
}

impl ElectionTimer {
    fn observe(&mut self, member: &RaftMember, is_leader: bool) {
        let now = Instant::now();
        let vote = member.log.state().vote.map(candidacy);
        if std::mem::replace(&mut self.vote, vote) != vote {
            self.voted = Some(now);
            self.elections += 1;
        } else if member.store.is_saving_vote() {
            self.voted = Some(now);
        }
        self.pre_voted = self.pre_voted.or(member.pre_voted.lock().take());
        let heard = if is_leader {
            Some(now)
        } else {
            member.heard.lock().map(|(_, at)| at)
        };
        if let Some(heard) = heard.filter(|heard| *heard > self.heard) {
            self.heard = heard;
            self.elections = 0;
            self.pre_voted = None;
        }
    }

    /// Whether only a minority follows this leader. One of its followers may reach a majority, so
    /// the leader pauses its heartbeats.
    fn leads_a_minority(&self, timing: &Timing, metrics: &RaftMetrics<Types>) -> bool {
        let acked = metrics.last_quorum_acked.map(|acked| acked.elapsed());
        let silence = acked.or(self.voted.map(|voted| voted.elapsed()));
        let is_voter = |node: &u64| {
            *node != metrics.id
                && metrics
                    .membership_config
                    .voter_ids()
                    .any(|voter| voter == *node)
        };
        let mut followers = metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(node, _)| is_voter(node));
        silence.is_some_and(|silence| silence > timing.contact() + timing.of(0, 3))
            && followers
                .any(|(_, heard)| heard.is_some_and(|heard| heard.elapsed() < timing.contact()))
    }

    /// When this node stands for election, unless it hears a leader before.
    fn due(&self, member: &RaftMember, metrics: &RaftMetrics<Types>) -> Instant {
        let timing: &Timing = &member.timing;
        let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
        let last_leader = metrics.current_leader;
        let last = log_end(member.store.last());
        // The longer log has the earlier turn, since no node votes for a log that is behind its
        // own. The lower ID decides a tie.
        let is_before = |node: &&u64| {
            let contact = member
                .contacts
                .get(**node)
                .filter(|_| Some(**node) != last_leader);
            contact.is_some_and(|contact| {
                (
                    contact.report.map_or(last, |report| report.last),
                    member.node,
                ) > (last, **node)
            })
        };
        let turn = timing.heartbeat() * 3 / 2 + timing.of(1, 0);
        // The connection to the leader has ended since the leader was last heard.
        let has_crashed = last_leader.is_some_and(|leader| {
            let opened = member.contacts.opened(leader);
            opened.is_none_or(|opened| opened > self.heard)
        });
        let early = timing
            .early_election()
            .filter(|_| has_crashed && would_win(member, metrics));
        let first_turn = early.unwrap_or_else(|| timing.election());
        let silence = match voters[..] {
            [only] if only == member.node => Duration::ZERO,
            _ => first_turn + turn * voters.iter().filter(is_before).count() as u32,
        };
        let spread = |time: Duration| time.mul_f64(1.0 + self.jitter);
        let pre_vote = 2 * timing.heartbeat() + timing.of(2, 0);
        let election = (3 * timing.heartbeat() + timing.of(2, 2))
            * (1 << self.elections.saturating_sub(1).min(MAX_DOUBLINGS));
        // The answers to an earlier try may be on their way, and a new election would void its
        // votes.
        let later = [
            self.tried.map(|tried| tried + spread(pre_vote)),
            self.pre_voted
                .map(|pre_voted| pre_voted + pre_vote + timing.of(0, 2)),
            self.voted.map(|voted| voted + spread(election)),
        ];
        later
            .into_iter()
            .flatten()
            .fold(self.heard + silence, Instant::max)
    }
}
