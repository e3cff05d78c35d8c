//! Makes the shards of the leader's node agree with the replicated state.
//!
//! A shard that the node can't change in place is closed, and opened again from the journal. One
//! that it can't open yet is tried again: its term may have lapsed, or the replica of its former
//! log on this node may be behind.

use std::collections::BTreeSet;
use std::slice;

use super::entry::Action;
use super::proposal::{ProposalTimer, TIMEOUT};
use super::setup::Setup;
use super::state::ReplicatedState;
use crate::routing::{ShardError, ShardState, Span};
use crate::types::{Epoch, Timestamp};

pub(super) struct Serving {
    /// The log's shards that are neither open nor frozen.
    closed: BTreeSet<Span>,
    /// Why one of them did not open at the last attempt.
    obstacle: Option<ShardError>,
    /// Those for which the node has known a higher epoch than the log's, with that epoch.
    stale: Vec<(Span, Epoch)>,
    last_attempt: Timestamp,
    last_count_of_tokens: Timestamp,
}

impl Serving {
    pub(super) fn new(setup: &Setup, state: &ReplicatedState) -> Self {
        let now = setup.node.now();
        let mut serving = Self {
            closed: BTreeSet::new(),
            obstacle: None,
            stale: vec![],
            last_attempt: now,
            last_count_of_tokens: now,
        };
        serving.open(setup, state, &setup.whole());
        serving
    }

    pub(super) fn obstacle(&self) -> Option<&ShardError> {
        if self.closed.is_empty() {
            return None;
        }
        debug_assert!(self.obstacle.is_some(), "a shard stays closed for a reason");
        self.obstacle.as_ref()
    }

    /// Opens the log's shards in a span that is closed.
    pub(super) fn open(&mut self, setup: &Setup, state: &ReplicatedState, span: &Span) {
        for (span, epoch) in state.shards.overlapping(span) {
            let Err(error) = setup.node.handler().lead(setup.journal.log(), span, *epoch) else {
                continue;
            };
            if let ShardError::StaleEpoch { known, .. } = error {
                self.stale.push((span.clone(), Epoch(known)));
            }
            self.closed.insert(span.clone());
            self.obstacle = Some(error);
        }
    }

    pub(super) fn retry(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) {
        while !self.closed.is_empty()
            && timer.has_passed(self.last_attempt, setup.base_timeout / 16)
        {
            self.last_attempt = timer.now;
            self.stale.clear();
            for span in std::mem::take(&mut self.closed) {
                self.open(setup, state, &span);
            }
        }
    }

    /// The command that gives shards the higher epoch that they need, if any does.
    pub(super) fn raise(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Action<'static>> {
        if let Some((span, above)) = self.stale.pop() {
            return Some(Action::Raise { span, above });
        }
        if !timer.has_passed(self.last_count_of_tokens, setup.base_timeout * TIMEOUT) {
            return None;
        }
        self.last_count_of_tokens = timer.now;
        let node = &setup.node;
        let mut shards = state
            .shards
            .iter()
            .filter_map(|(span, _)| node.info_at(span.start()));
        let is_low = shards.any(|shard| {
            shard.state == ShardState::Open && shard.tokens_left < setup.token_reserve
        });
        let span = setup.whole();
        let has_epochs = state.epoch_of(&span).saturating_add(2) < node.last_epoch();
        (is_low && has_epochs).then_some(Action::Raise {
            span,
            above: Epoch::NONE,
        })
    }

    /// Carries out a command that the state has just taken.
    pub(super) fn follow(&mut self, setup: &Setup, state: &ReplicatedState, action: &Action<'_>) {
        let node = setup.node.handler();
        match action {
            Action::Split(left, right) | Action::Merge(left, right) => {
                let Some(whole) = &left.join(right) else {
                    return;
                };
                let epoch = state.epoch_of(whole);
                if let Action::Split(..) = action {
                    self.change(setup, state, &[whole], whole, &|| {
                        node.reshape([whole], [left, right], whole, epoch)
                    });
                } else {
                    self.change(setup, state, &[left, right], whole, &|| {
                        node.reshape([left, right], [whole], whole, epoch)
                    });
                }
            }
            Action::Raise { span, .. } => {
                for &(ref span, epoch) in state.shards.overlapping(span) {
                    self.change(setup, state, &[span], span, &|| {
                        raise_or_thaw(setup, span, epoch)
                    });
                }
            }
            // The journal has closed it.
            Action::Leave { span, .. } => _ = self.closed.remove(span),
            Action::Stay | Action::Delta(_) | Action::Yield => {}
        }
    }

    /// Replaces the `old` shards by those that the state has in `whole`.
    #[inline(never)]
    fn change(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        old: &[&Span],
        whole: &Span,
        in_place: &dyn Fn() -> Result<(), ShardError>,
    ) {
        if old.iter().all(|&span| !self.closed.contains(span)) && in_place().is_ok() {
            return;
        }
        for &span in old {
            if !self.closed.remove(span) {
                // Without memory for this, it stays frozen, and opening it reports that.
                let _ = setup.node.handler().close(slice::from_ref(span));
            }
        }
        self.open(setup, state, whole);
    }
}

/// Gives a shard that is open or frozen a higher epoch, and leaves it open.
fn raise_or_thaw(setup: &Setup, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
    let node = setup.node.handler();
    match node.reshape([span], [span], span, epoch) {
        Err(ShardError::NotInState { .. }) => node.thaw(span, epoch),
        result => result,
    }
}
