//! A replica that has applied its own claim, and no later one. It proposes one step at a time.

use std::collections::VecDeque;

use super::entry::{Action, Body, Step};
use super::proposal::{Proposal, Repeated, Timer};
use super::requests::Requests;
use super::serving::Serving;
use super::setup::Setup;
use super::state::State;
use crate::node::telemetry::{Role, Standing};

/// Further answers to other logs are dropped. Their leaders ask again.
const MOST_ANSWERS: usize = 1024;

pub(super) struct Lead {
    pub(super) name: u64,
    pub(super) serving: Serving,
    /// A probe has come since its last step.
    pub(super) is_probed: bool,
    step: Option<Repeated>,
    /// Its last step was a delta. Deltas and requests take turns.
    has_cut: bool,
    answers: VecDeque<Proposal>,
}

impl Lead {
    /// Opens the shards.
    pub(super) fn begin(setup: &Setup, state: &State, name: u64) -> Self {
        debug_assert!(
            state.leader == Some(name) && state.silent_leads > 0,
            "its claim is the last entry with an effect"
        );
        Self {
            name,
            serving: Serving::new(setup, state),
            is_probed: false,
            step: None,
            has_cut: false,
            answers: VecDeque::new(),
        }
    }

    pub(super) fn standing(&self) -> Standing {
        Standing {
            role: Role::Leader,
            proposed_at: self.step.as_ref().and_then(Repeated::proposed_at),
        }
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.step.as_ref().is_some_and(Repeated::has_timed_out)
    }

    /// Called when its step has had its effect on the state.
    pub(super) fn note_step(&mut self, setup: &Setup, state: &State, action: &Action<'_>) {
        self.step = None;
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
        state: &State,
        requests: &mut Requests,
        timer: &mut Timer,
    ) -> Option<Proposal> {
        self.serving.retry(setup, state, timer);
        // First, since a busy log has a step for each call.
        if let Some(message) = self
            .answers
            .pop_front()
            .or_else(|| requests.message(setup, state, timer))
        {
            return Some(message);
        }
        if self.step.is_none() {
            let step = self.next_step(setup, state, requests, timer);
            // A freeze or a cut may have taken long.
            timer.now = setup.node.now();
            self.step = step.map(|step| Repeated::new(step, timer));
        }
        match &mut self.step {
            Some(step) => step.take(&setup.node.repeats, timer),
            None => requests.message(setup, state, timer),
        }
    }

    fn next_step(
        &mut self,
        setup: &Setup,
        state: &State,
        requests: &mut Requests,
        timer: &mut Timer,
    ) -> Option<Proposal> {
        debug_assert!(self.step.is_none(), "one step at a time is proposed");
        if !self.has_cut
            && let Some(delta) = next_delta(setup, state)
        {
            return Some(delta);
        }
        if let Some(action) = self.next_change(setup, state, requests, timer) {
            return Some(step_of(setup, state, action));
        }
        if let Some(delta) = next_delta(setup, state) {
            return Some(delta);
        }
        // A cut that finds nothing may end the flushes of frozen shards.
        if requests.has_frozen_shards()
            && let Some(action) = requests.step(setup, state, timer)
        {
            return Some(step_of(setup, state, action));
        }
        self.is_probed.then(|| step_of(setup, state, Action::Stay))
    }

    fn next_change(
        &mut self,
        setup: &Setup,
        state: &State,
        requests: &mut Requests,
        timer: &mut Timer,
    ) -> Option<Action<'static>> {
        if !requests.has_frozen_shards() {
            let raise = self.serving.raise(setup, state, timer);
            if raise.is_some() || self.serving.obstacle().is_some() {
                return raise;
            }
        }
        requests.step(setup, state, timer)
    }
}

/// The proposal of a step that follows the last one in the state.
#[inline]
fn step_of(setup: &Setup, state: &State, action: Action<'_>) -> Proposal {
    let time = setup.node.now();
    setup.proposal(Body::Step(Step {
        tip: state.tip,
        time,
        action,
    }))
}

/// The step with the journal's next delta, if anything has changed.
#[inline]
fn next_delta(setup: &Setup, state: &State) -> Option<Proposal> {
    let delta = setup.journal.cut()?;
    Some(step_of(setup, state, Action::Delta(&delta)))
}
