//! The logs that have a replica on one node: their spans and their leaders, and the founders that
//! the node's peers have announced.
//!
//! The replicas lag by different amounts. So of two logs that list a span, that with the higher
//! epoch counts.

use std::sync::{Arc, Weak};

use super::error::LogError;
use super::founders::{Founder, Founders};
use super::liveness::Liveness;
use super::proposal::ProposalTimer;
#[cfg(feature = "network")]
use super::replica::ReplicaCore;
use super::shared::SharedReplica;
use super::state::ReplicatedState;
use crate::routing::{Span, SpanMap};
use crate::sync::Mutex;
use crate::sync::changes::ChangeNotifier;
use crate::types::{Epoch, SlabMap, Timestamp};

/// No other lock is taken under this one.
#[derive(Debug, Default)]
pub(in crate::node) struct Directory(Mutex<Logs>, ChangeNotifier);

#[derive(Debug, Default)]
struct Logs {
    /// By the id of the log.
    leaders: SlabMap<u64, Option<u64>>,
    /// The spans that the replicas were built with, and the ids of their logs.
    given: SpanMap<u64>,
    owners: SpanMap<Owner>,
    liveness: Liveness,
    /// By the id of the log.
    replicas: SlabMap<u64, Weak<SharedReplica>>,
    /// The identities of those that have applied a claim.
    identities: SlabMap<u64, u64>,
    /// By the address of the peer.
    announced: SlabMap<String, Founders>,
}

#[derive(Clone, Copy, Debug)]
struct Owner {
    log: u64,
    /// The span has had this one there.
    epoch: Epoch,
}

impl Directory {
    pub(super) fn add(&self, log: u64, spans: &[Span]) -> Result<(), LogError> {
        let mut logs = self.0.lock();
        if logs.leaders.contains_key(&log) {
            return Err(LogError::Duplicate { log });
        }
        for span in spans {
            if let Some((span, log)) = logs.given.overlapping(span).next().cloned() {
                return Err(LogError::OtherLog { span, log });
            }
        }
        logs.leaders.insert(log, None);
        self.1.note();
        for span in spans {
            logs.given.insert(span.clone(), log);
        }
        Ok(())
    }

    /// Lets the replica hear of rivals.
    pub(super) fn attach(&self, replica: &Arc<SharedReplica>) {
        let weak = Arc::downgrade(replica);
        self.0.lock().replicas.insert(replica.setup.id, weak);
    }

    /// The log's spans stay known: it may live on with other replicas.
    pub(super) fn remove(&self, log: u64, given: &[Span]) {
        let mut logs = self.0.lock();
        let removed = logs.leaders.remove(&log);
        debug_assert!(removed.is_some(), "a replica is removed once");
        logs.liveness.forget(log);
        logs.replicas.remove(&log);
        logs.identities.remove(&log);
        self.1.note();
        for span in given {
            logs.given.remove(span);
        }
    }

    /// Notes the leader of a log, and what it knows about the span.
    pub(super) fn update(&self, log: u64, state: &ReplicatedState, span: &Span) {
        let mut logs = self.0.lock();
        let before = logs.leaders.insert(log, state.leader);
        debug_assert!(before.is_some(), "the log has a replica here");
        if state.leads > 0 && logs.identities.insert(log, state.identity) != Some(state.identity) {
            self.1.note();
        }
        for &(ref span, epoch) in state.shards.overlapping(span) {
            logs.put(span, Owner { log, epoch });
        }
        for (span, left) in state.left.overlapping(span) {
            if let Some(log) = left.to {
                let epoch = left.epoch.saturating_add(1);
                logs.put(span, Owner { log, epoch });
            }
        }
    }

    /// Fails if another log has a part of the span.
    pub(super) fn check_free(&self, log: u64, span: &Span) -> Result<(), LogError> {
        let logs = self.0.lock();
        for (span, owner) in logs.owners.overlapping(span) {
            if owner.log != log {
                return Err(LogError::OtherLog {
                    span: span.clone(),
                    log: owner.log,
                });
            }
        }
        Ok(())
    }

    /// The error of a log that begins with these spans, if a peer has announced a rival.
    pub(super) fn rival_of(&self, log: u64, spans: &[Span]) -> Option<LogError> {
        let logs = self.0.lock();
        let own = logs.founder(log);
        logs.announced.iter().find_map(|(address, others)| {
            let (span, log) = spans.iter().find_map(|span| own.rival_in(span, others))?;
            let address = address.clone();
            Some(LogError::RivalLog { span, log, address })
        })
    }

    pub(in crate::node) fn is_empty(&self) -> bool {
        self.0.lock().leaders.is_empty()
    }

    /// Whether a log has a part of the span, as long as the node has any replica.
    pub(in crate::node) fn manages(&self, span: &Span) -> bool {
        let logs = self.0.lock();
        !logs.leaders.is_empty() && logs.owners.overlaps(span)
    }

    /// The log in which the span begins.
    pub(super) fn log_of(&self, span: &Span) -> Option<u64> {
        Some(self.0.lock().owners.find(span.start())?.1.log)
    }

    /// The shards that overlap the span, each with the leader of its log if that is known.
    pub(in crate::node) fn leaders_in(&self, span: &Span) -> Vec<(Span, u64)> {
        let logs = self.0.lock();
        let mut leaders = vec![];
        for (span, owner) in logs.owners.overlapping(span) {
            if let Some(&Some(leader)) = logs.leaders.get(&owner.log) {
                leaders.push((span.clone(), leader));
            }
        }
        leaders
    }

    /// The leader of the log that has the position, for a caller that looks for it.
    pub(in crate::node) fn leader_at(&self, position: &[u8]) -> Option<u64> {
        let mut logs = self.0.lock();
        let log = logs.owners.find(position)?.1.log;
        let leader = *logs.leaders.get(&log)?;
        logs.liveness.note_caller(log);
        leader
    }

    /// Notes a call that has come to this node, which does not serve its position.
    pub(in crate::node) fn note_misrouted_call(&self, position: &[u8]) {
        self.leader_at(position);
    }

    /// Notes a caller that looks for the leader of that log.
    pub(super) fn note_caller(&self, log: u64) {
        self.0.lock().liveness.note_caller(log);
    }

    /// Notes a command that a standby has applied.
    pub(super) fn note_command(&self, log: u64, leader: u64, now: Timestamp) {
        let Logs {
            liveness, leaders, ..
        } = &mut *self.0.lock();
        liveness.note_command(log, leader, now, leaders);
    }

    /// Whether the standby of an idle log has to probe it now. Its last command came at `since`.
    pub(super) fn wants_probe(
        &self,
        leader: u64,
        since: Timestamp,
        timer: &mut ProposalTimer,
    ) -> bool {
        self.0.lock().liveness.wants_probe(leader, since, timer)
    }
}

/// What the network tells the peers, and hears from them.
#[cfg(feature = "network")]
impl Directory {
    /// Those of the [founders](Self::founders).
    pub(in crate::node) fn changes(&self) -> &ChangeNotifier {
        &self.1
    }

    /// The spans that the node's replicas begin with, in their order.
    pub(in crate::node) fn founders(&self) -> Vec<(Span, Founder)> {
        let logs = self.0.lock();
        let given = logs.given.iter();
        given
            .map(|(span, log)| (span.clone(), logs.founder(*log)))
            .collect()
    }

    /// Replaces what the peer has announced, and tells the replicas whose rivals may have changed.
    pub(in crate::node) fn hear(&self, address: &str, founders: &Founders) {
        let mut logs = self.0.lock();
        let before = logs.announced.remove(address).unwrap_or_default();
        if founders.len() > 0 {
            let copy = Founders::of_sorted(founders.iter().cloned().collect());
            (logs.announced).insert(address.to_owned(), copy.unwrap_or_default());
        }
        if before.iter().eq(founders.iter()) {
            return;
        }
        let mut concerned = SlabMap::new();
        for (span, other) in before.iter().chain(founders.iter()) {
            for (_, log) in logs.given.overlapping(span) {
                // Only these: a replica that is applying an entry holds up the network's thread.
                if logs.founder(*log).yields_to(*other) {
                    concerned.insert(*log, logs.replicas.get(log).cloned());
                }
            }
        }
        drop(logs);
        for replica in concerned.values().flatten().filter_map(Weak::upgrade) {
            replica.change(ReplicaCore::check_rivals);
        }
    }
}

impl Logs {
    fn founder(&self, log: u64) -> Founder {
        let identity = self.identities.get(&log).copied();
        Founder { log, identity }
    }

    fn put(&mut self, span: &Span, owner: Owner) {
        if let Some(known) = self.owners.get_mut(span) {
            *known = std::cmp::max_by_key(owner, *known, |owner| owner.epoch);
            return;
        }
        let later = self
            .owners
            .overlapping(span)
            .filter(|(_, known)| known.epoch >= owner.epoch);
        for part in span.without_all(later.map(|(span, _)| span)) {
            self.owners.take(&part, |known, _| *known);
            self.owners.insert(part, owner);
        }
    }
}
