//! A node's replica of one group: the code that an embedder writes between its log and a journal,
//! by `docs/replication.md`.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use tenure::node::{Journal, RaftEpochs, ShardError};
use tenure::{Flush, Node, ShardState};

use super::log::{Committed, Log};
use super::plan::Setting;
use super::wire::{POSITIONS, Tick};
use crate::simulator::Notes;

/// An entry that has not committed after so many ticks is proposed again.
const REPEAT: Tick = 6;
/// A hand-over is called off after so many ticks.
const HAND_OVER_TIMEOUT: Tick = 25;

type Shard = Range<usize>;

/// Each may commit late or twice, so it is checked when it is applied.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    Delta(Vec<u8>),
    /// Shows the leader of that term that it still led at that tick.
    Barrier {
        term: u64,
        tick: Tick,
    },
    SplitBefore(usize),
    MergeBefore(usize),
    /// Makes an epoch for shards that have closed, or whose hand-over is called off.
    Raise,
    /// The shard of that position leaves for another group.
    Leave {
        position: usize,
        to: usize,
    },
    Arrive(Transit),
    /// The other group has the shard of the transit with that number.
    Left(u64),
}

/// A shard on its way from one log to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Transit {
    from: usize,
    to: usize,
    /// From 1, among those of the group that it leaves.
    number: u64,
    shard: Shard,
    epoch: u64,
    locks: Vec<u8>,
}

/// The replicated state besides the journal.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct State {
    shards: Vec<Shard>,
    epochs: RaftEpochs,
    departures: u64,
    leaving: Option<Transit>,
    /// By group: the number of its last shard that has arrived.
    arrivals: Vec<u64>,
}

/// The next step after a hand-over.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Transfer { to: usize },
    Leave { position: usize, to: usize },
}

struct HandOver {
    since: Tick,
    flushes: Vec<Flush>,
    /// `None` once it is under way.
    purpose: Option<Purpose>,
}

/// The state of a leader that has applied the first entry of its term.
#[derive(Default)]
pub(super) struct Lead {
    pub(super) term: u64,
    /// The tick of its newest barrier that has committed.
    pub(super) confirmed: Tick,
    open: Vec<Shard>,
    /// With the tick of its last proposal.
    delta: Option<(Vec<u8>, Tick)>,
    hand_over: Option<HandOver>,
}

pub(super) struct Member {
    setting: Setting,
    group: usize,
    at: usize,
    node: Node,
    journal: Journal,
    pub(super) state: State,
    pub(super) lead: Option<Lead>,
    pub(super) notes: Notes,
}

impl State {
    fn shard_of(&self, position: usize) -> Option<Shard> {
        self.shards
            .iter()
            .find(|shard| shard.contains(&position))
            .cloned()
    }

    pub(super) fn has(&self, position: usize) -> bool {
        self.shard_of(position).is_some()
    }
}

impl Member {
    pub(super) fn new(setting: Setting, group: usize, at: usize, node: &Node) -> Self {
        let share = group * POSITIONS / setting.groups..(group + 1) * POSITIONS / setting.groups;
        let journal = Journal::new(node);
        journal.set_format(setting.format).unwrap();
        Self {
            setting,
            group,
            at,
            node: node.clone(),
            journal,
            state: State {
                shards: vec![share],
                arrivals: vec![0; setting.groups],
                ..State::default()
            },
            lead: None,
            notes: Notes::new(),
        }
    }

    pub(super) fn propose(&self, log: &mut impl Log, entry: &Entry) {
        if self.lead.is_some() {
            log.propose(self.at, postcard::to_allocvec(entry).unwrap());
        }
    }

    pub(super) fn compact(&self, log: &mut impl Log) {
        let snapshot = (&self.state, self.journal.snapshot().unwrap());
        log.compact(self.at, postcard::to_allocvec(&snapshot).unwrap());
    }

    /// Applies all that has committed.
    pub(super) fn follow(&mut self, log: &mut impl Log) {
        let term_led = log.term_led(self.at);
        if self
            .lead
            .take_if(|lead| Some(lead.term) != term_led)
            .is_some()
        {
            self.journal.resign();
        }
        while let Some(committed) = log.next(self.at) {
            match committed {
                Committed::Snapshot(bytes) => {
                    let (state, locks): (State, Vec<u8>) = postcard::from_bytes(&bytes).unwrap();
                    self.state = state;
                    self.journal.install(&locks).unwrap();
                    self.notes.insert("snapshot installed");
                }
                Committed::Entry { term, bytes } if bytes.is_empty() => {
                    if term_led == Some(term) {
                        self.lead = Some(Lead {
                            term,
                            ..Lead::default()
                        });
                    }
                }
                Committed::Entry { term, bytes } => {
                    self.apply(postcard::from_bytes(&bytes).unwrap(), term);
                }
            }
        }
    }

    fn apply(&mut self, entry: Entry, term: u64) {
        match entry {
            Entry::Delta(delta) => {
                self.journal.apply(&delta).unwrap();
                if let Some(lead) = &mut self.lead {
                    lead.delta.take_if(|(own, _)| *own == delta);
                }
                self.forget_closed();
            }
            Entry::Barrier { term, tick } => {
                if let Some(lead) = self.lead.as_mut().filter(|lead| lead.term == term) {
                    lead.confirmed = lead.confirmed.max(tick);
                }
            }
            Entry::SplitBefore(position) => self.split_before(position),
            Entry::MergeBefore(position) => self.merge_before(position),
            Entry::Raise => self.raise(),
            Entry::Leave { position, to } => self.leave(position, to, term),
            Entry::Arrive(transit) if transit.number > self.state.arrivals[transit.from] => {
                self.journal.apply(&transit.locks).unwrap();
                self.state.arrivals[transit.from] = transit.number;
                self.state.epochs = self.state.epochs.above(transit.epoch);
                self.state.shards.push(transit.shard);
                self.notes.insert("move to another log");
            }
            Entry::Arrive(_) => {}
            Entry::Left(number) => _ = self.state.leaving.take_if(|own| own.number == number),
        }
    }

    fn state_of(&self, shard: &Shard) -> ShardState {
        let info = self.node.shard(self.setting.span(shard)).info();
        info.map_or(ShardState::Closed, |info| info.state)
    }

    /// A late delta of an earlier leader closes a shard.
    fn forget_closed(&mut self) {
        if let Some(mut lead) = self.lead.take() {
            lead.open
                .retain(|shard| self.state_of(shard) != ShardState::Closed);
            self.lead = Some(lead);
        }
    }

    fn split_before(&mut self, position: usize) {
        let Some(whole) = self
            .state
            .shard_of(position)
            .filter(|own| own.start < position)
        else {
            return;
        };
        let halves = [whole.start..position, position..whole.end];
        let [left, right] = halves.each_ref().map(|half| self.setting.span(half));
        self.reshape(&[whole], &halves, |node, epoch| {
            node.split(&left, &right, epoch)
        });
        self.notes.insert("split");
    }

    fn merge_before(&mut self, position: usize) {
        let left = self
            .state
            .shards
            .iter()
            .find(|own| own.end == position)
            .cloned();
        let Some((left, right)) = left.zip(self.state.shard_of(position)) else {
            return;
        };
        let whole = left.start..right.end;
        let halves = [left, right];
        let [left, right] = halves.each_ref().map(|half| self.setting.span(half));
        self.reshape(&halves, &[whole], |node, epoch| {
            node.merge(&left, &right, epoch)
        });
        self.notes.insert("merge");
    }

    /// Replaces shards. Unless all are open, the leader closes them, and leads the new ones later.
    fn reshape(
        &mut self,
        old: &[Shard],
        new: &[Shard],
        change: impl FnOnce(&Node, u64) -> Result<(), ShardError>,
    ) {
        self.state.shards.retain(|shard| !old.contains(shard));
        self.state.shards.extend_from_slice(new);
        self.state.epochs = self.state.epochs.reshaped();
        let Some(mut lead) = self.lead.take() else {
            return;
        };
        let own_shards: Vec<_> = lead
            .open
            .extract_if(.., |shard| old.contains(shard))
            .collect();
        if own_shards.len() == old.len()
            && own_shards
                .iter()
                .all(|own| self.state_of(own) == ShardState::Open)
        {
            change(&self.node, self.state.epochs.at(lead.term)).unwrap();
            lead.open.extend_from_slice(new);
        } else {
            for shard in &own_shards {
                self.node.close(self.setting.span(shard)).unwrap();
            }
        }
        self.lead = Some(lead);
    }

    fn raise(&mut self) {
        self.state.epochs = self.state.epochs.reshaped().reshaped();
        let Some(mut lead) = self.lead.take() else {
            return;
        };
        lead.hand_over = None;
        for shard in lead
            .open
            .iter()
            .filter(|own| self.state_of(own) == ShardState::Frozen)
        {
            let epoch = self.state.epochs.at(lead.term);
            self.node.thaw(self.setting.span(shard), epoch).unwrap();
        }
        self.lead = Some(lead);
    }

    fn leave(&mut self, position: usize, to: usize, term: u64) {
        let is_free = to != self.group && self.state.leaving.is_none();
        let Some(shard) = self.state.shard_of(position).filter(|_| is_free) else {
            return;
        };
        let span = self.setting.span(&shard);
        let locks = self.journal.snapshot_of(&span).unwrap();
        self.journal.forget(&span).unwrap();
        self.forget_closed();
        self.state.shards.retain(|own| *own != shard);
        self.state.departures += 1;
        self.state.leaving = Some(Transit {
            from: self.group,
            to,
            number: self.state.departures,
            shard,
            epoch: self.state.epochs.at(term),
            locks,
        });
    }

    /// Begins a planned change of the leader, or of a shard's log.
    pub(super) fn hand_over(&mut self, purpose: Purpose, now: Tick) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.hand_over.is_none()) else {
            return;
        };
        let shards = lead.open.iter().filter(|shard| match purpose {
            Purpose::Transfer { .. } => true,
            Purpose::Leave { position, .. } => shard.contains(&position),
        });
        let flushes = shards.map(|shard| self.journal.hand_over(self.setting.span(shard)).unwrap());
        lead.hand_over = Some(HandOver {
            since: now,
            flushes: flushes.collect(),
            purpose: Some(purpose),
        });
    }

    /// Does a leader's work of one tick.
    pub(super) fn work(&mut self, log: &mut impl Log, now: Tick, cuts: bool) {
        let Some(mut lead) = self.lead.take() else {
            return;
        };
        let mut entries = vec![];
        let mut needs_epoch = !self.open_shards(&mut lead);
        if let Some(hand_over) = &mut lead.hand_over {
            needs_epoch |= now > hand_over.since + HAND_OVER_TIMEOUT;
            let is_flushed = hand_over
                .flushes
                .iter()
                .all(|flush| flush.now() == Some(Ok(())));
            match hand_over.purpose.take_if(|_| is_flushed) {
                Some(Purpose::Transfer { to }) => {
                    log.transfer(self.at, to);
                    self.notes.insert("transfer of the lead");
                }
                Some(Purpose::Leave { position, to }) => {
                    entries.push(Entry::Leave { position, to });
                }
                None => {}
            }
        }
        if needs_epoch && now.is_multiple_of(REPEAT) {
            entries.push(Entry::Raise);
        }
        if cuts && let Some(delta) = self.journal.cut() {
            entries.push(Entry::Delta(delta.clone()));
            lead.delta = Some((delta, now));
        } else if let Some((delta, proposed)) = &mut lead.delta
            && now >= *proposed + REPEAT
        {
            entries.push(Entry::Delta(delta.clone()));
            *proposed = now;
        }
        self.lead = Some(lead);
        for entry in &entries {
            self.propose(log, entry);
        }
    }

    /// Leads the shards that are not open yet. False if one needs a higher epoch.
    fn open_shards(&self, lead: &mut Lead) -> bool {
        let mut has_epochs = true;
        for shard in &self.state.shards {
            if lead.open.contains(shard) {
                continue;
            }
            match self
                .journal
                .lead(self.setting.span(shard), self.state.epochs.at(lead.term))
            {
                Ok(()) => lead.open.push(shard.clone()),
                Err(ShardError::StaleEpoch { .. }) => has_epochs = false,
                // This node's replica of the shard's former log is behind.
                Err(ShardError::Overlaps { .. }) => {}
                Err(error) => panic!("a leader can't take {shard:?} over: {error}"),
            }
        }
        has_epochs
    }

    /// Proposes the next step of a move from or to the group of another replica on this node.
    pub(super) fn carry_moves(&self, other: &Self, log: &mut impl Log, now: Tick) {
        if !now.is_multiple_of(REPEAT) {
            return;
        }
        if let Some(transit) = &other.state.leaving
            && transit.to == self.group
            && transit.number > self.state.arrivals[other.group]
        {
            self.propose(log, &Entry::Arrive(transit.clone()));
        }
        if let Some(transit) = &self.state.leaving
            && transit.to == other.group
            && transit.number <= other.state.arrivals[self.group]
        {
            self.propose(log, &Entry::Left(transit.number));
        }
    }
}
