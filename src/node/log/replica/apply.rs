//! The effect of an entry or a snapshot on a replica. An entry that fails can be applied again.

use super::{ReplicaCore, ReplicaRole};
use crate::node::log::candidate::Candidate;
use crate::node::log::entry::{
    Action, Body, LeadClaim, LeaderCommand, Message, PeerLog, Piece, Receipt, ReplicaEntry,
};
use crate::node::log::error::LogError;
use crate::node::log::format::{self, Snapshot};
use crate::node::log::lead::Lead;
use crate::node::log::setup::Setup;
use crate::node::log::state::{DepartedSpan, ReplicatedState};
use crate::node::telemetry::ShardMovement;
use crate::routing::{ShardError, Span};

/// A duplicate of one of so many last entries is compared with it.
const RECENT: usize = 128;

impl ReplicaCore {
    pub(in crate::node::log) fn apply(
        &mut self,
        setup: &Setup,
        index: u64,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        self.check_history()?;
        let expected = self.state.applied.saturating_add(1);
        let result = if index > expected || index <= setup.after_index && !bytes.is_empty() {
            Err(LogError::Gap {
                expected,
                found: index,
            })
        } else if index <= self.state.applied {
            return self.compare_duplicate(setup, index, bytes);
        } else {
            self.apply_next(setup, index, bytes)
        };
        if let Err(error) = result {
            // The first one is the cause of the gaps that follow.
            self.refused.get_or_insert_with(|| error.clone());
            return Err(error);
        }
        self.refused = None;
        self.state.applied = index;
        debug_assert!(self.recent.len() <= RECENT, "older checksums are dropped");
        if self.recent.len() == RECENT {
            self.recent.pop_back();
        }
        self.recent.push_front(format::checksum_of(bytes));
        Ok(())
    }

    #[cfg(feature = "group")]
    pub(in crate::node::log) fn skip_epochs(
        &mut self,
        setup: &Setup,
        index: u64,
        nonce: u64,
        above: u64,
        epochs: u64,
    ) -> Result<(), LogError> {
        let is_new = index > self.state.applied;
        self.apply(setup, index, &[])?;
        if is_new {
            let claim = LeadClaim {
                tip: self.state.tip,
                leads: self.state.leads,
                is_urgent: true,
                nonce,
                name: 0,
                spans: setup.spans.clone(),
                above: crate::types::Epoch::NONE,
            };
            self.apply_claim(setup, &claim, nonce);
            let whole = &setup.whole();
            let above = self.state.epoch_of(whole).max(crate::types::Epoch(above));
            self.state.raise(whole, above.saturating_add(epochs));
            setup.publish(&self.state, whole);
        }
        Ok(())
    }

    fn compare_duplicate(
        &mut self,
        setup: &Setup,
        index: u64,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let age = usize::try_from(self.state.applied - index).unwrap_or(usize::MAX);
        if self
            .recent
            .get(age)
            .is_none_or(|&first| first == format::checksum_of(bytes))
        {
            return Ok(());
        }
        let error = LogError::Diverged { index };
        self.diverged = Some(index);
        self.stand_by(setup, &error);
        Err(error)
    }

    /// Ends the lead, since another replica has it, or may have.
    pub(super) fn stand_by(&mut self, setup: &Setup, why: &LogError) {
        let now = setup.node.now();
        match &mut self.role {
            ReplicaRole::Follower => {}
            ReplicaRole::Candidate(candidate) => {
                candidate.note_claim(now);
                if candidate.stands_by() {
                    self.requests.fail(why);
                }
            }
            ReplicaRole::Leader(lead) => {
                let next = ReplicaRole::Candidate(Candidate::displaced(lead.name, now));
                self.step_down(setup, next, why);
            }
        }
    }

    fn apply_next(&mut self, setup: &Setup, index: u64, bytes: &[u8]) -> Result<(), LogError> {
        debug_assert_eq!(
            index - 1,
            self.state.applied,
            "each index is applied in turn"
        );
        debug_assert!(
            self.diverged.is_none(),
            "only a snapshot mends a divergence"
        );
        if bytes.is_empty() {
            return Ok(());
        }
        if format::is_of_journal(bytes) {
            return Ok(self.apply_bare_delta(setup, bytes)?);
        }
        let ReplicaEntry { log, body } = format::read_entry(&setup.node, bytes)?;
        let checksum = format::checksum_of(bytes);
        self.meter.note_entry(setup, checksum);
        match body {
            Body::Message(from, message) if log == setup.id => {
                self.apply_message(setup, from, &message)?;
            }
            Body::Message(from, _) => {
                if from.id == setup.id && self.is_leader() {
                    self.misrouted = Some(log);
                }
            }
            _ if log != setup.id => return Err(LogError::WrongLog { log }),
            Body::Claim(LeadClaim { tip, .. })
            | Body::Command(LeaderCommand { tip, .. })
            | Body::Probe(tip)
                if !self.state.agrees_with(tip) =>
            {
                return Err(LogError::Diverged { index });
            }
            Body::Claim(claim) if self.state.admits(&claim) => {
                self.apply_claim(setup, &claim, checksum);
            }
            Body::Command(command) if command.tip == self.state.tip => {
                self.apply_command(setup, &command, checksum)?;
            }
            Body::Probe(tip) if tip == self.state.tip => match &mut self.role {
                ReplicaRole::Follower => {}
                ReplicaRole::Candidate(candidate) => candidate.note_probe(setup.node.now()),
                ReplicaRole::Leader(lead) => lead.is_probed = true,
            },
            // It is late, or a duplicate.
            Body::Claim(_) | Body::Command(_) | Body::Probe(_) => {}
        }
        Ok(())
    }

    /// A delta that a bare journal has cut. After the first claim it is that of a deposed leader.
    fn apply_bare_delta(&mut self, setup: &Setup, bytes: &[u8]) -> Result<(), ShardError> {
        if self.state.leads > 0 {
            // It may also be an entry whose format is damaged.
            return setup.journal.read(bytes).map(drop);
        }
        setup.journal.apply(bytes)?;
        self.stand_by(setup, &self.not_leader());
        Ok(())
    }

    fn apply_claim(&mut self, setup: &Setup, claim: &LeadClaim, checksum: u64) {
        if self.state.leads == 0 && !self.continue_journal(setup, claim) {
            return;
        }
        self.age_locks(setup, &setup.whole());
        self.clock_offset = None;
        self.state.begin_lead(claim);
        self.state.extend_chain(checksum);
        setup.publish(&self.state, &setup.whole());
        self.check_rivals(setup);
        match &self.role {
            // It stands by already.
            _ if self.rival.is_some() => {}
            ReplicaRole::Candidate(candidate) if candidate.nonce == claim.nonce => {
                self.role =
                    ReplicaRole::Leader(Box::new(Lead::begin(setup, &self.state, claim.name)));
            }
            _ => self.stand_by(setup, &self.not_leader()),
        }
    }

    /// Prepares for the first claim. False if that has overlooked a shard or an epoch of the
    /// journal's deltas: its replica makes another one.
    fn continue_journal(&mut self, setup: &Setup, claim: &LeadClaim) -> bool {
        debug_assert!(
            self.state.shards.iter().next().is_none() && self.state.left.iter().next().is_none(),
            "a log has no spans before its first claim"
        );
        let known = setup.journal.log().known_spans();
        let mut present = known.iter().filter(|(_, known)| !known.has_left);
        if !present.all(|(span, known)| known.epoch <= claim.above && claim.covers(span)) {
            return false;
        }
        for (span, known) in known.iter().filter(|(_, known)| known.has_left) {
            self.state.left.insert(
                span.clone(),
                DepartedSpan {
                    to: None,
                    epoch: known.epoch,
                },
            );
        }
        true
    }

    fn apply_command(
        &mut self,
        setup: &Setup,
        command: &LeaderCommand<'_>,
        checksum: u64,
    ) -> Result<(), ShardError> {
        if self.state.leads == 0 || !self.state.allows(&command.action) {
            return Err(ShardError::malformed(
                "it changes a shard that the log lacks",
            ));
        }
        // A reading that lags would take time off the locks.
        let now = setup.node.precise_now();
        self.clock_offset = Some(now.signed() - command.time.signed());
        match &command.action {
            Action::Stay => {}
            Action::Delta(delta) => setup.journal.apply_enclosed(delta)?,
            Action::Split(left, right) => {
                self.reshape(setup, &left.join_or_fail(right)?, &[left, right]);
            }
            Action::Merge(left, right) => {
                let whole = &left.join_or_fail(right)?;
                self.reshape(setup, whole, &[whole]);
            }
            Action::Raise { span, above } => {
                self.age_locks(setup, span);
                self.state.raise(span, *above);
            }
            Action::Yield => self.state.has_yielded = true,
            Action::Leave { span, to } => {
                self.age_locks(setup, span);
                let locks = setup.journal.snapshot_of(span)?;
                // Without memory to close the shard, it stays frozen. Its locks have left anyway.
                let _ = setup.journal.forget(span);
                self.state.leave(span, *to, locks);
                if self.is_leader() {
                    setup.telemetry().moved(span, ShardMovement::Sent);
                }
                setup.publish(&self.state, span);
            }
        }
        self.state.silent_leads = 0;
        self.state.extend_chain(checksum);
        match &mut self.role {
            ReplicaRole::Follower => {}
            ReplicaRole::Candidate(candidate) => {
                if let Some(since) = candidate.quiet_since() {
                    self.meter
                        .note_gap(setup, now.saturating_duration_since(since));
                }
                candidate.note_command(&command.action, now);
                if let Some(leader) = self.state.leader {
                    setup.node.logs.note_command(setup.id, leader, now);
                }
            }
            ReplicaRole::Leader(lead) => {
                lead.note_command(setup, &self.state, &command.action);
                self.requests.note_command(&command.action, now);
            }
        }
        Ok(())
    }

    fn reshape(&mut self, setup: &Setup, whole: &Span, spans: &[&Span]) {
        self.age_locks(setup, whole);
        self.state.reshape(whole, spans);
    }

    /// Counts the time of the locks in a span from the leader's last command, and not from the last
    /// delta of their own shard. So a replica that has applied its log in a rush revives no lock
    /// that had expired by that command. Called before epochs change, and before locks are read.
    fn age_locks(&self, setup: &Setup, span: &Span) {
        if let Some(offset) = self.clock_offset {
            setup
                .journal
                .log()
                .limit_offsets(self.state.shards.overlapping(span), offset);
        }
    }

    fn apply_message(
        &mut self,
        setup: &Setup,
        from: PeerLog,
        message: &Message<'_>,
    ) -> Result<(), ShardError> {
        self.misrouted.take_if(|log| *log == from.id);
        match *message {
            Message::Offer { nonce } => self.answer(setup, from, Message::Accept { nonce }),
            Message::Accept { nonce } => self.requests.note_accept(from, nonce),
            Message::Piece(ref piece) if self.state.has_identity(piece.recipient) => {
                self.apply_piece(setup, from, piece)?;
            }
            Message::Receipt(ref receipt) if self.state.has_identity(receipt.recipient) => {
                self.apply_receipt(from, receipt);
            }
            Message::Piece(_) | Message::Receipt(_) => {}
        }
        Ok(())
    }

    fn answer(&mut self, setup: &Setup, to: PeerLog, message: Message<'_>) {
        if let ReplicaRole::Leader(lead) = &mut self.role {
            lead.answer(setup.message(&self.state, to.id, message));
        }
    }

    fn apply_piece(
        &mut self,
        setup: &Setup,
        from: PeerLog,
        piece: &Piece<'_>,
    ) -> Result<(), ShardError> {
        let arrival = self.state.arrivals.entry(from.identity).or_default();
        // If so, it is a duplicate, or two logs were given these keys.
        let is_here = piece
            .shard
            .as_ref()
            .is_some_and(|(span, _)| self.state.shards.overlaps(span));
        let has_arrived = !is_here && arrival.add(piece, |locks| setup.journal.apply(locks))?;
        let receipt = Receipt {
            recipient: from.identity,
            attempt: arrival.attempt,
            missing_from: arrival.pieces.as_ref().map(|pieces| pieces.len() as u64),
        };
        if has_arrived && let Some((span, epoch)) = &piece.shard {
            debug_assert!(
                receipt.missing_from.is_none(),
                "the receipt confirms the arrival"
            );
            self.state.arrive(span, *epoch);
            setup.publish(&self.state, span);
            if let ReplicaRole::Leader(lead) = &mut self.role {
                lead.serving.open(setup, &self.state, span);
                setup.telemetry().moved(span, ShardMovement::Received);
            }
        }
        self.answer(setup, from, Message::Receipt(receipt));
        Ok(())
    }

    fn apply_receipt(&mut self, from: PeerLog, receipt: &Receipt) {
        let departure = self.state.departures.get(&from);
        if departure.is_none_or(|departure| departure.number != receipt.attempt.departure) {
            return;
        }
        match receipt.missing_from {
            Some(offset) if receipt.attempt.lead == self.state.leads => {
                self.requests.shipments.note_received(from, offset);
            }
            Some(_) => {}
            None => {
                self.state.departures.remove(&from);
                self.requests.shipments.note_arrived(from);
            }
        }
    }

    pub(in crate::node::log) fn snapshot(&self, setup: &Setup) -> Result<Vec<u8>, LogError> {
        self.check_history()?;
        self.age_locks(setup, &setup.whole());
        let locks = setup.journal.snapshot()?;
        Ok(format::write_snapshot(
            &setup.node,
            setup.id,
            &self.state,
            &locks,
        ))
    }

    pub(in crate::node::log) fn install(
        &mut self,
        setup: &Setup,
        index: u64,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let Snapshot { log, state, locks } = if format::is_of_journal(bytes) {
            let state = ReplicatedState {
                applied: index,
                ..ReplicatedState::default()
            };
            Snapshot {
                log: setup.id,
                state,
                locks: bytes,
            }
        } else {
            format::read_snapshot(&setup.node, bytes)?
        };
        if log != setup.id {
            return Err(LogError::WrongLog { log });
        }
        if state.applied < index {
            return Err(LogError::Gap {
                expected: state.applied + 1,
                found: index.saturating_add(1),
            });
        }
        match setup.journal.install(locks) {
            // It is installed, and the shards stay frozen.
            Ok(()) | Err(ShardError::OutOfMemory) => {}
            Err(ShardError::NotADelta) => return Err(LogError::NotASnapshot),
            Err(error) => return Err(error.into()),
        }
        self.state = state;
        self.recent.clear();
        self.refused = None;
        self.diverged = None;
        self.clock_offset = None;
        setup.publish(&self.state, &setup.whole());
        self.check_rivals(setup);
        self.stand_by(setup, &self.not_leader());
        Ok(())
    }
}
