//! One replica: its role, and what it proposes. `replica/apply.rs` has the effects of entries.

mod apply;

use std::collections::VecDeque;
use std::time::Duration;

use super::candidate::Candidate;
use super::change::ChangeReply;
use super::error::LogError;
use super::lead::Lead;
use super::meter::Meter;
use super::proposal::{Proposal, ProposalTimer, TIMEOUT};
use super::requests::{Request, Requests};
use super::setup::Setup;
use super::state::ReplicatedState;
use crate::node::telemetry::{self, ReplicaStanding};

/// The replica is inspected once in so many times its base timeout, while it is elected.
pub(super) const INSPECTION: u32 = 2;
/// So many inspections make a timeout.
const INSPECTIONS: u32 = TIMEOUT / INSPECTION;

#[derive(Default)]
pub(super) struct ReplicaCore {
    pub(super) state: ReplicatedState,
    pub(super) meter: Meter,
    role: ReplicaRole,
    requests: Requests,
    /// The checksums of the last entries, to compare them with their duplicates.
    recent: VecDeque<u64>,
    /// The error of the next entry.
    refused: Option<LogError>,
    /// An index that has come with two different entries. Only a snapshot mends that.
    diverged: Option<u64>,
    /// Another log begins with the same keys, so this one must not lead (`founders.rs`).
    rival: Option<LogError>,
    /// A log whose proposal has come here, and that has not been heard since.
    misrouted: Option<u64>,
    /// This node's clock when it applied the last command, less the leader's when it made that.
    clock_offset: Option<i128>,
    /// The number of inspections since it was last asked for a proposal.
    unasked: u32,
    /// The number of inspections in a row that have found a shard closed, or an entry refused.
    blocked: u32,
}

#[derive(Default)]
enum ReplicaRole {
    #[default]
    Follower,
    Candidate(Candidate),
    Leader(Box<Lead>),
}

impl ReplicaCore {
    pub(super) fn is_elected(&self) -> bool {
        !matches!(self.role, ReplicaRole::Follower)
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(self.role, ReplicaRole::Leader(_))
    }

    pub(super) fn standing(&self) -> ReplicaStanding {
        match &self.role {
            ReplicaRole::Follower => ReplicaStanding {
                role: telemetry::ReportedRole::Follower,
                proposed_at: None,
            },
            ReplicaRole::Candidate(candidate) => candidate.standing(),
            ReplicaRole::Leader(lead) => lead.standing(),
        }
    }

    pub(super) fn elect(&mut self, name: u64) {
        debug_assert!(!self.is_elected());
        self.role = ReplicaRole::Candidate(Candidate::elected(name));
        self.unasked = 0;
    }

    pub(super) fn depose(&mut self, setup: &Setup) {
        self.step_down(setup, ReplicaRole::Follower, &self.not_leader());
    }

    /// Ends the lead if the log has a rival. Called when a peer's founders or the log's identity
    /// may have changed.
    pub(super) fn check_rivals(&mut self, setup: &Setup) {
        self.rival = setup.node.logs.rival_of(setup.id, &setup.spans);
        if let Some(error) = self.rival.clone() {
            self.requests.fail(&error);
            self.stand_by(setup, &error);
        }
    }

    /// Closes its shards, and fails its requests.
    fn step_down(&mut self, setup: &Setup, next: ReplicaRole, why: &LogError) {
        debug_assert!(
            !matches!(next, ReplicaRole::Leader(_)),
            "only a claim makes a leader"
        );
        if let ReplicaRole::Leader(_) = std::mem::replace(&mut self.role, next) {
            setup.journal.resign();
        }
        std::mem::take(&mut self.requests).fail(why);
        self.misrouted = None;
    }

    fn not_leader(&self) -> LogError {
        LogError::NotLeader {
            leader: self.state.leader,
        }
    }

    pub(super) fn request(&mut self, request: Request, reply: ChangeReply) {
        if let Some(error) = &self.rival {
            return reply.send(Err(error.clone()));
        }
        match &self.role {
            ReplicaRole::Follower => reply.send(Err(self.not_leader())),
            ReplicaRole::Candidate(candidate) if candidate.stands_by() => {
                reply.send(Err(self.not_leader()));
            }
            _ => self.requests.push(request, reply),
        }
    }

    pub(super) fn proposal(
        &mut self,
        setup: &Setup,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        self.unasked = 0;
        self.check_history().ok()?;
        if self.rival.is_some() {
            return None;
        }
        if let ReplicaRole::Leader(lead) = &self.role
            && lead.has_timed_out()
        {
            let next = ReplicaRole::Candidate(Candidate::timed_out(lead.name));
            let why = self.refused.clone().unwrap_or(LogError::NotCommitted);
            self.step_down(setup, next, &why);
        }
        match &mut self.role {
            ReplicaRole::Follower => None,
            ReplicaRole::Candidate(candidate) => candidate.proposal(setup, &self.state, timer),
            ReplicaRole::Leader(lead) => {
                lead.proposal(setup, &self.state, &mut self.requests, timer)
            }
        }
    }

    /// Fails the requests if the replica is stuck. This needs no call of the embedder.
    pub(super) fn inspect(&mut self, setup: &Setup) {
        self.unasked = self.unasked.saturating_add(1);
        let mut result = self.check_proposals(setup);
        if let Err(error) = self.check_obstacles() {
            self.blocked = self.blocked.saturating_add(1);
            if self.blocked >= INSPECTIONS {
                result = Err(error);
            }
        } else {
            self.blocked = 0;
        }
        if let Err(error) = result {
            self.requests.fail(&error);
        }
    }

    pub(super) fn check(&self, setup: &Setup) -> Result<(), LogError> {
        self.check_obstacles()?;
        self.check_proposals(setup)?;
        if let Some(log) = self.misrouted {
            return Err(LogError::Misrouted { log });
        }
        self.requests.shipments.check()?;
        if self.state.leader.is_none() && !self.is_elected() {
            return Err(self.not_leader());
        }
        if self.state.leads == 0 {
            return Ok(());
        }
        for given in &setup.spans {
            if let Some(span) = self.state.never_had(given).first() {
                setup.node.logs.check_free(setup.id, span)?;
                return Err(LogError::NoSuchShard { span: span.clone() });
            }
        }
        let routes = setup.node.handler().routes;
        for (span, epoch) in self.state.shards.iter() {
            routes.check_epochs_left(span, *epoch)?;
        }
        Ok(())
    }

    /// Fails if a commit, or a wait for one, takes longer than the limit.
    pub(super) fn check_commits(&self, setup: &Setup, limit: Duration) -> Result<(), LogError> {
        let now = setup.node.precise_now();
        let journals = setup.node.handler().journals();
        let wait = journals.longest_wait(setup.journal.log(), now);
        let delay = wait.max(self.meter.last.delay(self.standing().proposed_at, now));
        if self.is_elected() && delay > limit {
            return Err(LogError::SlowCommits { delay });
        }
        Ok(())
    }

    fn check_history(&self) -> Result<(), LogError> {
        self.diverged
            .map_or(Ok(()), |index| Err(LogError::Diverged { index }))
    }

    fn check_obstacles(&self) -> Result<(), LogError> {
        self.check_history()?;
        self.rival.clone().map_or(Ok(()), Err)?;
        if let ReplicaRole::Leader(lead) = &self.role
            && let Some(obstacle) = lead.serving.obstacle()
        {
            return Err(obstacle.clone().into());
        }
        self.refused.clone().map_or(Ok(()), Err)
    }

    fn check_proposals(&self, setup: &Setup) -> Result<(), LogError> {
        match &self.role {
            ReplicaRole::Follower => Ok(()),
            _ if self.unasked >= INSPECTIONS => Err(LogError::NotProposed),
            ReplicaRole::Candidate(candidate) => candidate.check(setup, &self.state),
            ReplicaRole::Leader(_) => Ok(()),
        }
    }
}
