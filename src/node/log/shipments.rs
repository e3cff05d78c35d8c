//! The leader's work on the shards that have left: it sends their pieces (`transit.rs`).

use super::change::ChangeReply;
use super::entry::{Message, PeerLog};
use super::error::LogError;
use super::proposal::{PendingProposal, Proposal, ProposalTimer};
use super::setup::Setup;
use super::state::ReplicatedState;
use crate::types::SlabMap;

/// One for each departure in the state, by its target.
#[derive(Default)]
pub(super) struct Shipments(SlabMap<PeerLog, Shipment>);

#[derive(Default)]
struct Shipment {
    /// The target has confirmed the bytes before it.
    offset: u64,
    piece: Option<PendingProposal>,
    callers: Vec<ChangeReply>,
}

impl Shipments {
    pub(super) fn proposal(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        state.departures.iter().find_map(|(&to, departure)| {
            let shipment = self.0.entry(to).or_default();
            let piece = shipment.piece.get_or_insert_with(|| {
                let piece = departure.piece(to, state.leads, shipment.offset);
                PendingProposal::new(setup.message(state, to.id, Message::Piece(piece)), timer)
            });
            if piece.has_timed_out() {
                for caller in shipment.callers.drain(..) {
                    caller.send(Err(unanswered(to)));
                }
            }
            piece.take(&setup.node.retry_throttle, timer)
        })
    }

    /// Answers the caller when the shard for that target has arrived.
    pub(super) fn watch(&mut self, to: PeerLog, caller: ChangeReply) {
        self.0.entry(to).or_default().callers.push(caller);
    }

    pub(super) fn note_received(&mut self, to: PeerLog, offset: u64) {
        if let Some(shipment) = self.0.get_mut(&to).filter(|own| own.offset < offset) {
            shipment.offset = offset;
            shipment.piece = None;
        }
    }

    pub(super) fn note_arrived(&mut self, to: PeerLog) {
        for caller in self.0.remove(&to).unwrap_or_default().callers {
            caller.send(Ok(()));
        }
    }

    pub(super) fn fail(&mut self, error: &LogError) {
        for shipment in self.0.values_mut() {
            for caller in shipment.callers.drain(..) {
                caller.send(Err(error.clone()));
            }
        }
    }

    pub(super) fn has_timed_out(&self, to: PeerLog) -> bool {
        let piece = self.0.get(&to).and_then(|shipment| shipment.piece.as_ref());
        piece.is_some_and(PendingProposal::has_timed_out)
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        let silent = self.0.keys().find(|&&to| self.has_timed_out(to));
        silent.map_or(Ok(()), |&to| Err(unanswered(to)))
    }
}

fn unanswered(to: PeerLog) -> LogError {
    LogError::Unanswered {
        log: to.id,
        has_left: true,
    }
}
