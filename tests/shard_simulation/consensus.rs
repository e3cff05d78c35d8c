//! The embedder's consensus: it moves, splits and merges shards, gives terms, and replaces nodes.
//!
//! A move takes several steps, and anything may happen in between. The consensus keeps the rules of an embedder: each
//! change takes a higher epoch; an export is imported once at most, and not after a later decision; the importer gets a
//! new term first; and with terms, a takeover waits for the end of the old one. The network keeps every export, and
//! delivers it again where the node can know that it is wrong.

use std::ops::Range;

use tenure::node::{Export, ShardError};
use tenure::{ManualClock, ShardState, Timestamp};

use crate::layout::{KEYS, UNITS, keys_of};
use crate::oracle::{KeyState, overlap};
use crate::world::{Health, LIVES, World};

const TERM: u64 = 30;

/// A shard, as the consensus has it.
#[derive(Clone, Debug)]
pub(crate) struct Placed {
    units: Range<usize>,
    /// The highest epoch that was given out for it, also to an export.
    pub(crate) epoch: u64,
    at: usize,
    phase: Phase,
    /// The exports that may be imported.
    parcels: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Served,
    Frozen,
    /// Its node was given up, and its term ends at that time.
    Orphaned(u64),
}

/// An export, and what the oracle expects in it.
#[derive(Clone, Debug)]
pub(crate) struct Parcel {
    bytes: Vec<u8>,
    units: Range<usize>,
    epoch: u64,
    made: u64,
    keys: Vec<KeyState>,
    imported_by: Option<usize>,
}

impl World<'_> {
    pub(crate) fn place_shards(&mut self) {
        for (at, units) in [0..3, 3..4, 4..UNITS].into_iter().enumerate() {
            self.extend_term(at);
            let shard = self.open(at, units, 1);
            self.placed.push(shard);
        }
    }

    pub(crate) fn placed_at(&self, unit: usize) -> &Placed {
        let mut placed = self.placed.iter();
        placed
            .find(|it| it.units.contains(&unit))
            .expect("the shards cover all units")
    }

    pub(crate) fn consensus_step(&mut self) {
        match self.rng.u32(..100) {
            0 => self.crash(),
            1..3 => self.cut_off(),
            3..9 => self.tidy(),
            9..21 => self.deliver_wrongly(),
            21..24 => self.ask_for_old_epoch(),
            _ => self.change_shard(),
        }
        for at in self.reachable() {
            if self.one_in(4) {
                self.check_node(at);
            }
        }
    }

    fn change_shard(&mut self) {
        // Mostly a change that is under way goes on, so that most keys are served at any time.
        let unsettled = self.placed.iter().position(|it| it.phase != Phase::Served);
        let any = self.rng.usize(..self.placed.len());
        let number = unsettled.filter(|_| !self.one_in(3)).unwrap_or(any);
        let shard = self.placed[number].clone();
        match (shard.phase, self.rng.u32(..10)) {
            (Phase::Served, 0..6) => self.freeze(number),
            (Phase::Served, 6) => self.raise_epoch(number),
            (Phase::Served, 7) => self.split(number),
            (Phase::Served, _) => self.merge(number),
            (Phase::Frozen, 0..2) => self.thaw(number),
            (Phase::Frozen, choice) if choice == 2 || shard.parcels.is_empty() => {
                self.export(number);
            }
            (Phase::Frozen, _) => self.import(number),
            (Phase::Orphaned(_), 0..8) if !shard.parcels.is_empty() => self.import(number),
            (Phase::Orphaned(until), _) if until <= self.now => {
                let (to, epoch) = (self.healthy_node(), shard.epoch + 1);
                self.make_room(to, &shard.units);
                self.placed[number] = self.open(to, shard.units, epoch);
                self.count("takeover");
            }
            (Phase::Orphaned(_), _) => {}
        }
    }

    /// Mostly the next one. Some shards get far ahead of the others.
    fn epoch_above(&mut self, epoch: u64) -> u64 {
        epoch
            + if self.one_in(8) {
                self.rng.u64(2..2000)
            } else {
                1
            }
    }

    fn healthy_node(&mut self) -> usize {
        let mut nodes = self.reachable();
        nodes.retain(|&at| self.servers[at].health == Health::Up);
        self.rng.choice(nodes).expect("one node at most is cut off")
    }

    fn open(&mut self, at: usize, units: Range<usize>, epoch: u64) -> Placed {
        self.note(format!("node {at} opens {units:?} at epoch {epoch}"));
        self.servers[at]
            .node
            .open(self.layout.span(&units), epoch)
            .unwrap();
        self.serve(at, units, epoch)
    }

    /// Tells the oracle that a node serves a shard.
    fn serve(&mut self, at: usize, units: Range<usize>, epoch: u64) -> Placed {
        self.servers[at].book.set(&units, epoch, ShardState::Open);
        Placed {
            units,
            epoch,
            at,
            phase: Phase::Served,
            parcels: vec![],
        }
    }

    fn raise_epoch(&mut self, number: usize) {
        let Placed {
            units, epoch, at, ..
        } = self.placed[number].clone();
        let epoch = self.epoch_above(epoch);
        self.note(format!("node {at} raises {units:?} to epoch {epoch}"));
        self.servers[at]
            .node
            .raise_epoch(self.layout.span(&units), epoch)
            .unwrap();
        self.placed[number] = self.serve(at, units, epoch);
        self.count("epoch raised");
    }

    fn split(&mut self, number: usize) {
        let Placed {
            units, epoch, at, ..
        } = self.placed[number].clone();
        if units.len() < 2 {
            return;
        }
        let (middle, epoch) = (
            self.rng.usize(units.start + 1..units.end),
            self.epoch_above(epoch),
        );
        let (left, right) = (units.start..middle, middle..units.end);
        self.note(format!(
            "node {at} splits {left:?} from {right:?} at epoch {epoch}"
        ));
        let node = self.servers[at].node;
        node.split(self.layout.span(&left), self.layout.span(&right), epoch)
            .unwrap();
        let halves = [self.serve(at, left, epoch), self.serve(at, right, epoch)];
        self.placed.splice(number..=number, halves);
        self.count("split");
    }

    fn merge(&mut self, number: usize) {
        let [left, right, ..] = &self.placed[number..].to_vec()[..] else {
            return;
        };
        if (right.at, right.phase) != (left.at, Phase::Served) {
            return;
        }
        let (at, epoch) = (left.at, self.epoch_above(left.epoch.max(right.epoch)));
        self.note(format!(
            "node {at} merges {:?} and {:?} at epoch {epoch}",
            left.units, right.units
        ));
        let node = self.servers[at].node;
        node.merge(
            self.layout.span(&left.units),
            self.layout.span(&right.units),
            epoch,
        )
        .unwrap();
        self.placed[number] = self.serve(at, left.units.start..right.units.end, epoch);
        self.placed.remove(number + 1);
        self.count("merge");
    }

    fn freeze(&mut self, number: usize) {
        let Placed {
            units, epoch, at, ..
        } = self.placed[number].clone();
        if self.one_in(2) {
            keys_of(&units).for_each(|key| self.check(at, key));
        }
        self.note(format!("node {at} freezes {units:?}"));
        self.servers[at]
            .node
            .freeze(self.layout.span(&units))
            .unwrap();
        self.servers[at].book.set(&units, epoch, ShardState::Frozen);
        self.placed[number].phase = Phase::Frozen;
        self.poll_waiters();
    }

    fn export(&mut self, number: usize) {
        let Placed {
            units,
            mut epoch,
            at,
            parcels,
            ..
        } = self.placed[number].clone();
        if parcels.is_empty() || self.one_in(2) {
            epoch = self.epoch_above(epoch);
            self.placed[number].epoch = epoch;
            self.placed[number].parcels.clear();
        }
        self.note(format!("node {at} exports {units:?} for epoch {epoch}"));
        let export = self.servers[at]
            .node
            .export(self.layout.span(&units), epoch)
            .unwrap();
        self.placed[number].parcels.push(self.parcels.len());
        self.parcels.push(Parcel {
            bytes: export.to_bytes(),
            keys: self.servers[at].book.keys[keys_of(&units)].to_vec(),
            units,
            epoch,
            made: self.now,
            imported_by: None,
        });
    }

    fn thaw(&mut self, number: usize) {
        let Placed {
            units,
            mut epoch,
            at,
            parcels,
            ..
        } = self.placed[number].clone();
        let (node, span) = (self.servers[at].node, self.layout.span(&units));
        if !parcels.is_empty() {
            assert!(
                node.thaw(&span, epoch).is_err(),
                "thawed at the epoch of its export"
            );
            epoch = self.epoch_above(epoch);
            self.count("export lost");
        }
        self.note(format!("node {at} thaws {units:?} at epoch {epoch}"));
        node.thaw(span, epoch).unwrap();
        self.placed[number] = self.serve(at, units, epoch);
        self.count("move called off");
    }

    /// The importer may be the source itself. Otherwise the source stays frozen until it is tidied.
    fn import(&mut self, number: usize) {
        let Placed {
            units,
            epoch,
            at,
            parcels,
            ..
        } = self.placed[number].clone();
        let (to, chosen) = (
            self.healthy_node(),
            parcels[self.rng.usize(..parcels.len())],
        );
        let parcel = self.parcels[chosen].clone();
        let export = Export::from_bytes(&parcel.bytes).unwrap();
        self.extend_term(to);
        if self.servers[to]
            .book
            .shards
            .iter()
            .any(|it| overlap(&it.units, &units))
        {
            let answer = self.servers[to].node.import(&export, epoch);
            self.check_refused(to, "export of a shard that is there", &answer);
        }
        self.make_room(to, &units);
        self.note(format!(
            "node {to} imports {units:?} of time {} at epoch {epoch}",
            parcel.made
        ));
        self.servers[to].node.import(&export, epoch).unwrap();
        for shard in &mut self.servers[at].book.shards {
            shard.is_imported_elsewhere |= shard.units == units;
        }
        let server = &mut self.servers[to];
        for (key, state) in keys_of(&units).zip(&parcel.keys) {
            server.book.keys[key] = state.imported(self.now - parcel.made, server.term);
        }
        self.placed[number] = self.serve(to, units, epoch);
        self.parcels[chosen].imported_by = Some(to);
        self.count("move");
        for (event, has_happened) in [
            ("move with leases", !export.is_empty()),
            (
                "move with a delay",
                parcel.keys.iter().any(|it| it.delay.earliest > parcel.made),
            ),
            (
                "move from a crashed node",
                self.servers[at].health == Health::Crashed,
            ),
        ] {
            if has_happened {
                self.count(event);
            }
        }
    }

    /// Closes what a node still has of these units, as the source of a move or as a zombie.
    fn make_room(&mut self, at: usize, units: &Range<usize>) {
        let mut left_over = self.servers[at].book.shards.clone();
        left_over.retain(|it| overlap(&it.units, units));
        if left_over.is_empty() {
            return;
        }
        let spans: Vec<_> = left_over
            .iter()
            .map(|it| self.layout.span(&it.units))
            .collect();
        self.servers[at].node.close_all(&spans).unwrap();
        for shard in left_over {
            self.note(format!("node {at} closes {:?}", shard.units));
            self.servers[at]
                .book
                .set(&shard.units, shard.epoch, ShardState::Closed);
        }
        self.poll_waiters();
    }

    /// A node learns which shards it has lost.
    fn tidy(&mut self) {
        let at = self
            .rng
            .choice(self.reachable())
            .expect("a crashed node is replaced");
        for shard in self.servers[at].book.shards.clone() {
            let placed = self.placed_at(shard.units.start);
            let is_own = placed.at == at && placed.units == shard.units;
            if !is_own || matches!(placed.phase, Phase::Orphaned(_)) {
                self.make_room(at, &shard.units);
            }
        }
        self.servers[at].health = Health::Up;
    }

    fn give_up(&mut self, at: usize, units: &Range<usize>) {
        let until = if self.layout.options.has_term {
            self.servers[at].term
        } else {
            0
        };
        for shard in &mut self.placed {
            let is_new = !matches!(shard.phase, Phase::Orphaned(_));
            if is_new && shard.at == at && overlap(&shard.units, units) {
                shard.phase = Phase::Orphaned(until);
            }
        }
    }

    fn crash(&mut self) {
        if self.servers.len() == LIVES {
            return;
        }
        let source = self
            .placed
            .iter()
            .find(|it| it.phase == Phase::Frozen)
            .map(|it| it.at);
        let at = source.unwrap_or_else(|| self.healthy_node());
        self.note(format!("node {at} crashes"));
        self.servers[at].health = Health::Crashed;
        self.guards.retain(|it| it.at != at);
        self.waiters.retain(|it| it.at != at);
        self.groups.retain(|_, it| it.at != at);
        self.give_up(at, &(0..UNITS));
        self.start_node();
        self.count("crash");
    }

    /// With terms, a node loses all its shards. Without, it loses one, and the epochs of the others go on rising.
    fn cut_off(&mut self) {
        let Placed {
            mut units,
            at,
            phase,
            ..
        } = self.placed[self.rng.usize(..self.placed.len())].clone();
        if matches!(phase, Phase::Orphaned(_))
            || self.servers.iter().any(|it| it.health == Health::CutOff)
        {
            return;
        }
        if self.layout.options.has_term {
            self.servers[at].health = Health::CutOff;
            units = 0..UNITS;
        }
        self.note(format!("node {at} loses {units:?}, and is not told"));
        self.give_up(at, &units);
    }

    /// Called at each tick. Now and then a term runs out.
    pub(crate) fn heartbeats(&mut self) {
        for at in self.reachable() {
            if self.servers[at].health == Health::Up && self.one_in(10) {
                self.extend_term(at);
            }
        }
    }

    fn extend_term(&mut self, at: usize) {
        if !self.layout.options.has_term {
            return;
        }
        let (now, term) = (self.now, self.now + TERM);
        self.note(format!("node {at} gets a term until {term}"));
        let server = &mut self.servers[at];
        server.node.extend_term(server.timestamp(term));
        server.term = term;
        let mut has_extended_moved = false;
        for key in 0..KEYS {
            let is_served = server.book.serves(key);
            for lease in &mut server.book.keys[key].leases {
                if !is_served {
                    lease.wanted = 0;
                }
                if lease.must_be_live(now) && lease.end.earliest < lease.wanted.min(term) {
                    lease.end.earliest = lease.wanted.min(term);
                    has_extended_moved |= lease.has_moved;
                }
            }
        }
        if has_extended_moved {
            self.count("moved lease extended with the term");
        }
        self.advance(at);
        self.check_waited_keys();
    }

    /// The call has failed, and has changed nothing.
    fn check_refused(&mut self, at: usize, event: &'static str, answer: &Result<(), ShardError>) {
        self.note(format!("node {at}: {event}: {answer:?}"));
        assert!(answer.is_err(), "not refused: {event}");
        self.count(event);
        self.check_node(at);
    }

    fn deliver_wrongly(&mut self) {
        let recent = self.parcels.len().saturating_sub(4)..self.parcels.len();
        let Some(number) = self.rng.choice(recent) else {
            return;
        };
        let Parcel {
            mut bytes,
            units,
            epoch,
            imported_by,
            ..
        } = self.parcels[number].clone();
        let at = self.healthy_node();
        let (node, export) = (self.servers[at].node, Export::from_bytes(&bytes).unwrap());
        let known = self.servers[at].book.known[units.clone()]
            .iter()
            .max()
            .copied();
        match self.rng.u32(..8) {
            0 => {
                let position = self.rng.usize(..bytes.len());
                match self.rng.u32(..3) {
                    0 => bytes.truncate(position),
                    1 => bytes.insert(position, self.rng.u8(..)),
                    _ => bytes[position] ^= 1 << self.rng.u32(..8),
                }
                self.check_refused(at, "export damaged", &Export::from_bytes(&bytes).map(drop));
            }
            1 => {
                let (other, span) = (
                    self.layout.options.node("other", &ManualClock::new()),
                    export.span(),
                );
                other.extend_term(Timestamp::from_nanos(1 << 40));
                let epoch = self.placed.iter().map(|it| it.epoch).max().unwrap_or(0) + 1;
                other
                    .open(span, 1)
                    .and_then(|()| other.freeze(span))
                    .unwrap();
                let answer = node.import(&other.export(span, epoch).unwrap(), epoch);
                assert_eq!(answer, Err(ShardError::ForeignExport));
                self.check_refused(at, "export foreign", &answer);
            }
            2 => self.check_refused(
                at,
                "export for another epoch",
                &node.import(&export, epoch + 1),
            ),
            _ if imported_by == Some(at) => {
                self.check_refused(at, "export repeated", &node.import(&export, epoch));
            }
            _ if known >= Some(epoch) => {
                self.check_refused(at, "export stale", &node.import(&export, epoch));
            }
            _ => {}
        }
    }

    /// A late message of the consensus names an epoch that the node has had for some part of a span.
    fn ask_for_old_epoch(&mut self) {
        let (at, start) = (self.healthy_node(), self.rng.usize(..UNITS));
        let units = start..self.rng.usize(start + 1..=UNITS.min(start + 3));
        let (node, book) = (self.servers[at].node, &self.servers[at].book);
        let epoch = book.known[units.clone()].iter().max().copied().unwrap_or(0);
        let answer = match book.shard_of(keys_of(&units).start) {
            Some(shard) => node.raise_epoch(self.layout.span(&shard.units), shard.epoch),
            None => node.open(self.layout.span(&units), epoch),
        };
        self.check_refused(at, "old epoch refused", &answer);
    }
}
