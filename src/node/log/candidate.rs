//! A replica that was told that it is elected, and does not lead.
//!
//! After its election it claims the log until it has won once. If another claim displaces it, and
//! it is not told that it was deposed, it *stands by*: it claims again only when the leader has
//! left a probe unanswered. So two replicas that both believe in their election do not take turns,
//! and the log is never left to one that has stopped.
//!
//! | a standby is | event | becomes |
//! |---|---|---|
//! | any | a claim, or a command with a change | quiet: it probes after the time for a commit |
//! | any | a command that only answers a probe | resting: it probes as `liveness.rs` says |
//! | quiet, resting | a probe of any replica | probed: it claims after the time for a commit |

use std::hash::{BuildHasher, RandomState};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry::{Action, Body, LeadClaim};
use super::error::LogError;
use super::proposal::{PendingProposal, Proposal, ProposalTimer};
use super::setup::Setup;
use super::state::ReplicatedState;
use crate::node::telemetry::{ReplicaStanding, ReportedRole};
use crate::routing::Span;
use crate::types::{Epoch, Timestamp};

/// The wait for the answer to a probe doubles so many times at most.
const MOST_DOUBLINGS: u64 = 6;
/// Whatever other logs show, an idle log is probed after so many times the base timeout, or up to
/// twice as many.
const REST: u32 = 60;

pub(super) struct Candidate {
    pub(super) name: u64,
    pub(super) nonce: u64,
    stage: CandidateStage,
    pending: Option<PendingProposal>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CandidateStage {
    Elected,
    /// Its own lead has ended, since a command did not commit. It knows of no later lead.
    TimedOut,
    /// It has applied no claim or command since then.
    Quiet(Timestamp),
    /// The same, and the last command has shown that the leader lives and is idle.
    Resting(Timestamp),
    /// It has applied a probe then, and no claim or command since.
    Probed(Timestamp),
}

impl Candidate {
    fn new(name: u64, stage: CandidateStage) -> Self {
        let nonce = RandomState::new().hash_one(name);
        Self {
            name,
            nonce,
            stage,
            pending: None,
        }
    }

    pub(super) fn elected(name: u64) -> Self {
        Self::new(name, CandidateStage::Elected)
    }

    pub(super) fn timed_out(name: u64) -> Self {
        Self::new(name, CandidateStage::TimedOut)
    }

    pub(super) fn displaced(name: u64, now: Timestamp) -> Self {
        Self::new(name, CandidateStage::Quiet(now))
    }

    pub(super) fn standing(&self) -> ReplicaStanding {
        let role = match self.stage {
            CandidateStage::Elected => ReportedRole::Elected,
            CandidateStage::TimedOut => ReportedRole::TimedOut,
            _ => ReportedRole::Standby,
        };
        let proposed_at = self.pending.as_ref().and_then(PendingProposal::proposed_at);
        ReplicaStanding { role, proposed_at }
    }

    pub(super) fn stands_by(&self) -> bool {
        matches!(
            self.stage,
            CandidateStage::Quiet(_) | CandidateStage::Resting(_) | CandidateStage::Probed(_)
        )
    }

    /// When it applied the last claim or command, if it stands by and the log is not idle.
    pub(super) fn quiet_since(&self) -> Option<Timestamp> {
        match self.stage {
            CandidateStage::Quiet(since) => Some(since),
            _ => None,
        }
    }

    /// Another replica's claim has had an effect, or a journal's delta.
    pub(super) fn note_claim(&mut self, now: Timestamp) {
        self.pending = None;
        if self.stage != CandidateStage::Elected {
            self.stage = CandidateStage::Quiet(now);
        }
    }

    pub(super) fn note_command(&mut self, action: &Action<'_>, now: Timestamp) {
        if self.stands_by() {
            self.pending = None;
            self.stage = match action {
                Action::Stay => CandidateStage::Resting(now),
                _ => CandidateStage::Quiet(now),
            };
        }
    }

    pub(super) fn note_probe(&mut self, now: Timestamp) {
        if let CandidateStage::Quiet(_) | CandidateStage::Resting(_) = self.stage {
            self.stage = CandidateStage::Probed(now);
            self.pending = None;
        }
    }

    pub(super) fn proposal(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        if self.pending.is_none() {
            let body = self.next_entry(setup, state, timer)?;
            self.pending = Some(PendingProposal::new(setup.proposal(body), timer));
        }
        self.pending
            .as_mut()?
            .take(&setup.node.retry_throttle, timer)
    }

    fn next_entry(
        &self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Body<'static>> {
        debug_assert!(self.pending.is_none(), "one entry at a time is proposed");
        match self.stage {
            CandidateStage::Quiet(since) if !state.has_yielded => {
                let is_due = timer.has_passed(since, timer.commit_time());
                return is_due.then_some(Body::Probe(state.tip));
            }
            CandidateStage::Resting(since) if !state.has_yielded => {
                let is_due = self.ends_rest(setup, state, since, timer);
                return is_due.then_some(Body::Probe(state.tip));
            }
            CandidateStage::Probed(since) if !state.has_yielded => {
                // A takeover of many locks may take longer than the base timeout, on each replica.
                let base_timeout =
                    timer.commit_time() * (1 << state.silent_leads.min(MOST_DOUBLINGS));
                if !timer.has_passed(since, base_timeout) {
                    return None;
                }
            }
            _ => {}
        }
        let (spans, above) = new_shards(setup, state).ok()?;
        Some(Body::Claim(LeadClaim {
            tip: state.tip,
            leads: state.leads,
            is_urgent: !self.stands_by(),
            nonce: self.nonce,
            name: self.name,
            spans,
            above,
        }))
    }

    /// Whether an idle log has to be probed now.
    fn ends_rest(
        &self,
        setup: &Setup,
        state: &ReplicatedState,
        since: Timestamp,
        timer: &mut ProposalTimer,
    ) -> bool {
        // Logs and standbys differ in this, so that their probes don't all come at once.
        let spread = xxh3_64_with_seed(&self.name.to_le_bytes(), setup.id) % u64::from(REST);
        let rest = timer.base_timeout * (REST + spread as u32);
        let logs = &setup.node.logs;
        timer.has_passed(since, rest.max(timer.commit_time()))
            || (state.leader).is_none_or(|leader| logs.wants_probe(leader, since, timer))
    }

    pub(super) fn check(&self, setup: &Setup, state: &ReplicatedState) -> Result<(), LogError> {
        new_shards(setup, state)?;
        let is_overdue = self
            .pending
            .as_ref()
            .is_some_and(PendingProposal::has_timed_out);
        if self.stage == CandidateStage::TimedOut || is_overdue {
            return Err(LogError::NotCommitted);
        }
        Ok(())
    }
}

/// The shards that a claim adds to the log, and the epoch above which they begin.
///
/// Before the first claim, the log may have the bare deltas of a journal. Their shards come
/// first.
fn new_shards(setup: &Setup, state: &ReplicatedState) -> Result<(Vec<Span>, Epoch), LogError> {
    let mut above = setup.above_epoch.unwrap_or(Epoch::NONE);
    let mut spans = vec![];
    for span in &setup.spans {
        spans.append(&mut state.never_had(span));
    }
    let mut continued = vec![];
    if state.leads == 0 {
        let known = setup.journal.log().known_spans();
        for span in std::mem::take(&mut spans) {
            spans.append(&mut known.missing(&span));
        }
        for (span, known) in known.iter().filter(|(_, known)| !known.has_left) {
            // A leader may have granted tokens in an epoch of which no delta has committed.
            if setup.above_epoch.is_none() {
                return Err(LogError::UnknownEpoch);
            }
            above = above.max(known.epoch);
            continued.push(span.clone());
        }
    }
    spans.retain(|span| setup.node.logs.check_free(setup.id, span).is_ok());
    spans.append(&mut continued);
    spans.sort_unstable();
    Ok((spans, above))
}
