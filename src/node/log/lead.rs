//! A replica that has applied its own claim, and no later one. It proposes one command at a time.

use std::collections::VecDeque;

use super::entry::{Action, Body, LeaderCommand};
use super::proposal::{PendingProposal, Proposal, ProposalTimer};
use super::requests::Requests;
use super::serving::Serving;
use super::setup::Setup;
use super::state::ReplicatedState;
use crate::node::telemetry::{ReplicaStanding, ReportedRole};

/// Further answers to other logs are dropped. Their leaders ask again.
const MOST_ANSWERS: usize = 1024;

pub(super) struct Lead {
    pub(super) name: u64,
    pub(super) serving: Serving,
    /// A probe has come since its last command.
    pub(super) is_probed: bool,
    command: Option<PendingProposal>,
    /// Its last command was a delta. Deltas and requests take turns.
    has_cut: bool,
    answers: VecDeque<Proposal>,
}

impl Lead {
    /// Opens the shards.
    pub(super) fn begin(setup: &Setup, state: &ReplicatedState, name: u64) -> Self {
        debug_assert!(
            state.leader == Some(name) && state.silent_leads > 0,
            "its claim is the last entry with an effect"
        );
        Self {
            name,
            serving: Serving::new(setup, state),
            is_probed: false,
            command: None,
            has_cut: false,
            answers: VecDeque::new(),
        }
    }

    pub(super) fn standing(&self) -> ReplicaStanding {
        ReplicaStanding {
            role: ReportedRole::Leader,
            proposed_at: self.command.as_ref().and_then(PendingProposal::proposed_at),
        }
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.command
            .as_ref()
            .is_some_and(PendingProposal::has_timed_out)
    }

    /// Called when its command has had its effect on the state.
    pub(super) fn note_command(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        action: &Action<'_>,
    ) {
        self.command = None;
        self.is_probed = false;
        self.has_cut = matches!(action, Action::Delta(_));
        self.serving.follow(setup, state, action);
    }

    /// Sends the answer to a message of another log, once.
    pub(super) fn answer(&mut self, answer: Proposal) {
        if self.answers.len() < MOST_ANSWERS {
            self.answers.push_back(answer);
        }
    }

    pub(super) fn proposal(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        requests: &mut Requests,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        self.serving.retry(setup, state, timer);
        // First, since a busy log has a command for each call.
        if let Some(message) = self
            .answers
            .pop_front()
            .or_else(|| requests.message(setup, state, timer))
        {
            return Some(message);
        }
        if self.command.is_none() {
            let command = self.next_command(setup, state, requests, timer);
            // A freeze or a cut may have taken long.
            timer.now = setup.node.now();
            self.command = command.map(|command| PendingProposal::new(command, timer));
        }
        match &mut self.command {
            Some(command) => command.take(&setup.node.retry_throttle, timer),
            None => requests.message(setup, state, timer),
        }
    }

    fn next_command(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        requests: &mut Requests,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        debug_assert!(self.command.is_none(), "one step at a time is proposed");
        if !self.has_cut
            && let Some(delta) = next_delta(setup, state)
        {
            return Some(delta);
        }
        if let Some(action) = self.next_change(setup, state, requests, timer) {
            return Some(propose(setup, state, action));
        }
        if let Some(delta) = next_delta(setup, state) {
            return Some(delta);
        }
        // A cut that finds nothing may end the flushes of frozen shards.
        if requests.has_frozen_shards()
            && let Some(action) = requests.command(setup, state, timer)
        {
            return Some(propose(setup, state, action));
        }
        self.is_probed.then(|| propose(setup, state, Action::Stay))
    }

    fn next_change(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        requests: &mut Requests,
        timer: &mut ProposalTimer,
    ) -> Option<Action<'static>> {
        if !requests.has_frozen_shards() {
            let raise = self.serving.raise(setup, state, timer);
            if raise.is_some() || self.serving.obstacle().is_some() {
                return raise;
            }
        }
        requests.command(setup, state, timer)
    }
}

/// The proposal of a command that follows the last one in the state.
#[inline]
fn propose(setup: &Setup, state: &ReplicatedState, action: Action<'_>) -> Proposal {
    let time = setup.node.now();
    setup.proposal(Body::Command(LeaderCommand {
        tip: state.tip,
        time,
        action,
    }))
}

/// The command with the journal's next delta, if anything has changed.
#[inline]
fn next_delta(setup: &Setup, state: &ReplicatedState) -> Option<Proposal> {
    let delta = setup.journal.cut()?;
    Some(propose(setup, state, Action::Delta(&delta)))
}
