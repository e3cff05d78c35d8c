//! The embedder's replicated logs, with a journal for each of them on each node.
//!
//! A delta is cut, committed and applied in separate operations. One more replica, the *witness*,
//! applies each entry when it commits, and never leads. Each cut is remembered with the
//! specification of that moment, as a [`Moment`].
//!
//! A replica counts times from its own apply. Its *lag* is the time from the cut of a unit's newest
//! delta until then.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use tenure::node::{Journal, ShardError, ShardState, Span};
use tenure::{ManualClock, Node};

use super::Notes;
use super::cluster::{Cluster, start_standby};
use super::layout::{KEYS, LOGS, Layout, NODES, UNITS};
use super::script::Setting;
use super::spec::{Delay, Lock};
use tenure_test_support::setup::ms;

pub(crate) const WITNESS: usize = NODES;
/// A wait for a journal fails after so many ticks without a commit.
pub(crate) const TIMEOUT: u64 = 14;

/// The epoch and the number of each unit's last delta.
type Versions = [Option<(u64, u64)>; UNITS];

/// What the specification had at some tick.
#[derive(Debug, Default)]
pub(crate) struct Moment {
    pub(crate) at: u64,
    pub(crate) locks: Vec<Lock>,
    pub(crate) delays: [Delay; KEYS],
}

/// What the log has of a unit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Committed {
    pub(crate) moment: Rc<Moment>,
    /// Takeovers since then have added so many ticks.
    pub(crate) added: u64,
}

struct Proposal {
    bytes: Vec<u8>,
    log: usize,
    /// The id of the replica that has cut it.
    origin: u64,
    moment: Rc<Moment>,
    /// The epoch and the lag of each unit that the replica has led.
    led: [Option<(u64, u64)>; UNITS],
    /// It only begins epochs, and has no locks.
    is_first: bool,
    is_lost: Cell<bool>,
}

#[derive(Clone)]
enum Content {
    Delta(Rc<Proposal>),
    /// A span that comes from another log, with the ticks from which it counts.
    Arrival(Vec<u8>, [u64; UNITS]),
    Forget(Span),
}

/// An entry, with the state of the witness after it.
struct Entry {
    content: Content,
    versions: Versions,
    /// For each unit, the tick from which the snapshot counts.
    as_of: [u64; UNITS],
    snapshot: Vec<u8>,
}

pub(crate) struct Replica {
    pub(crate) journal: Journal,
    id: u64,
    /// The number of entries that it has passed.
    applied: usize,
    in_flight: Option<Rc<Proposal>>,
    /// The tick at which it has last applied its delta in flight.
    pub(crate) committed_at: u64,
    has_skipped: bool,
    /// It has refused a damaged copy of its next entry, and has to apply the right bytes.
    has_refused: bool,
    pub(crate) lag: [u64; UNITS],
}

pub(crate) struct Logs {
    /// By log, and then by node.
    pub(crate) replicas: Vec<Vec<Replica>>,
    entries: [Vec<Rc<Entry>>; LOGS],
    /// The deltas that may commit, in any order.
    proposals: Vec<Rc<Proposal>>,
    pub(crate) committed: [Committed; UNITS],
    /// The ids of the locks that the logs have ever had.
    pub(crate) shipped: BTreeSet<u64>,
    /// The span of each unit.
    spans: [Span; UNITS],
    witness: Node,
    clock: ManualClock,
    now: u64,
    serial: u64,
    pub(crate) notes: Notes,
}

impl Logs {
    pub(crate) fn new(setting: Setting, layout: &Layout, nodes: &[Node]) -> Self {
        let (witness, clock) = start_standby(setting, WITNESS);
        let mut logs = Self {
            replicas: vec![],
            entries: Default::default(),
            proposals: vec![],
            committed: Default::default(),
            shipped: BTreeSet::new(),
            spans: std::array::from_fn(|unit| layout.span(&(unit..unit + 1))),
            witness: witness.clone(),
            clock,
            now: 0,
            serial: 0,
            notes: Notes::new(),
        };
        for _ in 0..LOGS {
            let all = nodes.iter().chain([&witness]);
            let replicas = all.map(|node| logs.new_replica(node)).collect();
            logs.replicas.push(replicas);
        }
        logs
    }

    fn new_replica(&mut self, node: &Node) -> Replica {
        let journal = Journal::new(node);
        journal.set_timeout(ms(TIMEOUT));
        self.serial += 1;
        Replica {
            journal,
            id: self.serial,
            applied: 0,
            in_flight: None,
            committed_at: 0,
            has_skipped: false,
            has_refused: false,
            lag: [0; UNITS],
        }
    }

    pub(crate) fn move_clock(&mut self, ticks: u64) {
        self.now += ticks;
        self.clock.advance(ms(ticks));
        _ = self.witness.advance();
    }

    pub(crate) fn versions(&self, log: usize, node: usize) -> Versions {
        let shards = self.replicas[log][node].journal.shards();
        self.spans.each_ref().map(|span| {
            let shard = shards.iter().find(|shard| shard.span.overlaps(span))?;
            Some((shard.epoch, shard.number))
        })
    }

    pub(crate) fn has_epoch(&self, log: usize, unit: usize, epoch: u64) -> bool {
        self.versions(log, WITNESS)[unit].is_some_and(|version| version.0 == epoch)
    }

    pub(crate) fn has_fresh_snapshot(&self, log: usize) -> bool {
        let last = self.entries[log].last();
        last.is_none_or(|entry| entry.as_of == [self.now; UNITS])
    }

    /// Whether the delta that a leader has in flight begins epochs.
    pub(crate) fn is_beginning(&self, (log, node): (usize, usize)) -> bool {
        let in_flight = self.replicas[log][node].in_flight.as_ref();
        in_flight.is_some_and(|proposal| proposal.is_first)
    }

    /// Cuts and proposes a delta, or proposes a lost one again. Returns whether the replica is at
    /// rest.
    pub(crate) fn cut(
        &mut self,
        cluster: &Cluster,
        moment: &Rc<Moment>,
        (log, node): (usize, usize),
    ) -> bool {
        // The moment no longer has the locks that have expired.
        _ = cluster.node(node).advance();
        let (versions, replica) = (self.versions(log, node), &mut self.replicas[log][node]);
        let led = std::array::from_fn(|unit| {
            let at = cluster.shard_of(unit);
            let info = cluster.node(node).shard(cluster.span(at)).info()?;
            let is_led = (cluster.shards[at].log, cluster.shards[at].node) == (log, node)
                && matches!(info.state, ShardState::Open | ShardState::Frozen);
            is_led.then_some((info.epoch, replica.lag[unit]))
        });
        let is_new = |unit: usize| {
            led[unit].is_some_and(|(epoch, _)| versions[unit].is_none_or(|own| own.0 != epoch))
        };
        match (replica.journal.cut(), &replica.in_flight) {
            (Some(bytes), _) => {
                let proposal = Rc::new(Proposal {
                    bytes,
                    log,
                    origin: replica.id,
                    moment: Rc::clone(moment),
                    led,
                    is_first: (0..UNITS).any(is_new),
                    is_lost: Cell::new(false),
                });
                replica.in_flight = Some(Rc::clone(&proposal));
                self.proposals.push(proposal);
                assert_eq!(replica.journal.cut(), None, "two deltas are in flight");
            }
            (None, Some(proposal)) if proposal.is_lost.take() => {
                self.proposals.push(Rc::clone(proposal));
                self.notes.insert("lost delta proposed again");
            }
            (None, Some(_)) => {}
            (None, None) => {
                assert!(!(0..UNITS).any(is_new), "no delta begins a new epoch");
                for unit in (0..UNITS).filter(|&unit| led[unit].is_some()) {
                    self.take_moment(unit, moment);
                }
                return true;
            }
        }
        false
    }

    fn take_moment(&mut self, unit: usize, moment: &Rc<Moment>) {
        let locks = moment.locks.iter().filter(|lock| lock.unit == unit);
        self.shipped.extend(locks.map(|lock| lock.id));
        let moment = Rc::clone(moment);
        self.committed[unit] = Committed { moment, added: 0 };
    }

    /// Proposes all lost deltas again whose leaders wait for them.
    pub(crate) fn propose_lost(&mut self) {
        let awaited = self
            .replicas
            .iter()
            .flatten()
            .flat_map(|replica| &replica.in_flight);
        self.proposals
            .extend(awaited.filter(|own| own.is_lost.take()).cloned());
    }

    fn take_proposal(&mut self, number: usize) -> Option<Rc<Proposal>> {
        let at = number.checked_rem(self.proposals.len())?;
        Some(self.proposals.remove(at))
    }

    pub(crate) fn lose(&mut self, number: usize) -> Option<()> {
        self.take_proposal(number)?.is_lost.set(true);
        Some(())
    }

    /// Commits a proposal. The oldest is number 0.
    pub(crate) fn commit(&mut self, number: usize) -> Option<()> {
        let proposal = self.take_proposal(number)?;
        let log = proposal.log;
        let before = self.versions(log, WITNESS);
        let after = self.append(log, Content::Delta(Rc::clone(&proposal)));
        for unit in 0..UNITS {
            let is_current =
                |(epoch, _): &(u64, u64)| after[unit].is_some_and(|version| version.0 == *epoch);
            match proposal.led[unit].filter(is_current) {
                Some((_, lag)) if proposal.is_first && before[unit] != after[unit] => {
                    self.committed[unit].added += lag;
                }
                // A delta that its leader has given up may commit after a later one.
                Some(_)
                    if before[unit] != after[unit]
                        || !proposal.is_first && self.is_awaited(&proposal) =>
                {
                    self.take_moment(unit, &proposal.moment);
                }
                Some(_) => {}
                None => assert_eq!(
                    before[unit], after[unit],
                    "a delta of a deposed leader is applied"
                ),
            }
        }
        if before == after {
            self.notes.insert("deposed leader's delta ignored");
        }
        Some(())
    }

    fn is_awaited(&self, proposal: &Rc<Proposal>) -> bool {
        let mut awaited = self.replicas[proposal.log]
            .iter()
            .flat_map(|replica| &replica.in_flight);
        awaited.any(|own| Rc::ptr_eq(own, proposal))
    }

    /// Commits an earlier delta again. The newest entry is number 0.
    pub(crate) fn duplicate(&mut self, log: usize, number: usize) -> Option<()> {
        let entries = &self.entries[log];
        let entry = entries
            .iter()
            .rev()
            .nth(number.checked_rem(entries.len())?)?;
        let Content::Delta(_) = entry.content else {
            return None;
        };
        let (content, before) = (entry.content.clone(), entries.last()?.versions);
        let after = self.append(log, content);
        assert_eq!(before, after, "a duplicate delta is applied");
        self.notes.insert("delta repeated");
        Some(())
    }

    /// Takes a span out of a log, and puts it into another one if there is one.
    pub(crate) fn forget(&mut self, log: usize, span: Span, next: Option<usize>) {
        if let Some(next) = next {
            let bytes = self.replicas[log][WITNESS]
                .journal
                .snapshot_of(span.clone())
                .unwrap();
            self.append(next, Content::Arrival(bytes, self.as_of(log)));
        }
        self.append(log, Content::Forget(span));
    }

    fn as_of(&self, log: usize) -> [u64; UNITS] {
        self.replicas[log][WITNESS].lag.map(|lag| self.now - lag)
    }

    fn append(&mut self, log: usize, content: Content) -> Versions {
        let (before, witness) = (
            self.versions(log, WITNESS),
            &mut self.replicas[log][WITNESS],
        );
        assert_eq!(
            content.apply(&witness.journal),
            Ok(()),
            "a whole log has a gap"
        );
        witness.applied += 1;
        let snapshot = witness.journal.snapshot().unwrap();
        self.count_lag((log, WITNESS), before, content.as_of());
        let (versions, as_of) = (self.versions(log, WITNESS), self.as_of(log));
        self.entries[log].push(Rc::new(Entry {
            content,
            versions,
            as_of,
            snapshot,
        }));
        versions
    }

    /// Notes the lag of the units that have changed at a replica.
    fn count_lag(&mut self, (log, node): (usize, usize), before: Versions, as_of: [u64; UNITS]) {
        let after = self.versions(log, node);
        for unit in (0..UNITS).filter(|&unit| before[unit] != after[unit]) {
            self.replicas[log][node].lag[unit] = self.now - as_of[unit];
        }
    }

    /// Applies the next entry at a replica. After a gap it gets a snapshot.
    pub(crate) fn apply(&mut self, log: usize, node: usize) -> Option<()> {
        let (before, replica) = (self.versions(log, node), &mut self.replicas[log][node]);
        let entry = Rc::clone(self.entries[log].get(replica.applied)?);
        (replica.applied, replica.has_refused) = (replica.applied + 1, false);
        let (result, has_skipped) = (entry.content.apply(&replica.journal), replica.has_skipped);
        let mut is_own = false;
        if let Content::Delta(proposal) = &entry.content {
            is_own = proposal.origin == replica.id;
            let awaited = replica.in_flight.take_if(|own| Rc::ptr_eq(own, proposal));
            replica.committed_at = awaited.map_or(replica.committed_at, |_| self.now);
        }
        let as_of = if is_own {
            [self.now; UNITS]
        } else {
            entry.content.as_of()
        };
        self.count_lag((log, node), before, as_of);
        let after = self.versions(log, node);
        match result {
            Ok(()) if has_skipped => {
                let earlier = self.entries[log][self.replicas[log][node].applied - 2].versions;
                let is_missed = |unit: usize| {
                    earlier[unit] != entry.versions[unit] && after[unit] != entry.versions[unit]
                };
                assert!(!(0..UNITS).any(is_missed), "a gap is not reported");
            }
            Ok(()) => assert_eq!(after, entry.versions, "two replicas differ"),
            Err(ShardError::Gap { .. }) if has_skipped => {
                self.install(log, node);
                self.notes.insert("gap");
            }
            Err(error) => panic!("a delta is refused: {error}"),
        }
        Some(())
    }

    /// Gives a replica the snapshot of the last entry that it has passed.
    fn install(&mut self, log: usize, node: usize) {
        let (before, replica) = (self.versions(log, node), &mut self.replicas[log][node]);
        let Some(last) = replica.applied.checked_sub(1) else {
            return;
        };
        let entry = Rc::clone(&self.entries[log][last]);
        replica.journal.apply(&entry.snapshot).unwrap();
        replica.has_skipped = false;
        self.count_lag((log, node), before, entry.as_of);
        let after = self.versions(log, node);
        assert_eq!(after, entry.versions, "a snapshot leaves a replica behind");
    }

    pub(crate) fn catch_up(&mut self, log: usize, node: usize) {
        while self.apply(log, node).is_some() {}
        if self.replicas[log][node].has_skipped {
            self.install(log, node);
        }
    }

    /// A follower misses its next delta.
    pub(crate) fn skip(&mut self, log: usize, node: usize) -> Option<()> {
        let replica = &mut self.replicas[log][node];
        let next = &self.entries[log].get(replica.applied)?.content;
        let may_skip = replica.in_flight.is_none() && !replica.has_refused;
        (matches!(next, Content::Delta(_)) && may_skip).then_some(())?;
        (replica.applied, replica.has_skipped) = (replica.applied + 1, true);
        Some(())
    }

    /// A replica gets its next delta with a wrong bit, or without its end.
    pub(crate) fn damage(&mut self, log: usize, node: usize, position: usize) -> Option<()> {
        let (before, replica) = (self.versions(log, node), &self.replicas[log][node]);
        let Content::Delta(proposal) = &self.entries[log].get(replica.applied)?.content else {
            return None;
        };
        let mut bytes = proposal.bytes.clone();
        let at = position * bytes.len() / 256;
        match position % 9 {
            8 => bytes.truncate(at),
            bit => bytes[at] ^= 1 << bit,
        }
        assert!(replica.journal.apply(&bytes).is_err(), "damage is applied");
        assert_eq!(before, self.versions(log, node), "damage has an effect");
        self.replicas[log][node].has_refused = true;
        self.notes.insert("damaged delta refused");
        Some(())
    }

    /// Replaces a replica by one that has a snapshot, and so many entries left to replay.
    pub(crate) fn restart(&mut self, (log, at): (usize, usize), node: &Node, replays: usize) {
        let applied = self.entries[log].len().saturating_sub(replays);
        self.replicas[log][at] = Replica {
            applied,
            ..self.new_replica(node)
        };
        self.install(log, at);
        if applied > 0 && replays > 0 {
            self.notes.insert("replay after a snapshot");
        }
    }

    /// Commits all proposals, and applies all entries everywhere.
    pub(crate) fn drain(&mut self) {
        while self.commit(0).is_some() {}
        for log in 0..LOGS {
            (0..NODES).for_each(|node| while self.apply(log, node).is_some() {});
        }
    }

    /// The same, and a replica that has skipped the last entry gets its snapshot. What that
    /// remembers takes its time from now on.
    pub(crate) fn catch_up_all(&mut self) {
        self.drain();
        for log in 0..LOGS {
            (0..NODES).for_each(|node| self.catch_up(log, node));
        }
    }

    /// Does the next thing that brings a leader to rest: an apply, a commit or a cut. `None` if it
    /// is at rest.
    pub(crate) fn advance(
        &mut self,
        cluster: &Cluster,
        moment: &Rc<Moment>,
        (log, node): (usize, usize),
    ) -> Option<()> {
        let own = self.replicas[log][node].in_flight.as_ref();
        let is_own = |other: &Rc<Proposal>| own.is_some_and(|own| Rc::ptr_eq(own, other));
        let proposed = self.proposals.iter().position(is_own);
        self.apply(log, node)
            .or_else(|| self.commit(proposed?))
            .or_else(|| (!self.cut(cluster, moment, (log, node))).then_some(()))
    }

    /// Checks that each replica has these shards, with no lock, transaction or session (I9).
    pub(crate) fn assert_empty(&mut self, setting: Setting, shards: &[(usize, Span)]) {
        self.drain();
        let empty = Journal::new(&start_standby(setting, WITNESS).0);
        for (_, span) in shards {
            empty.lead(span.clone(), 1).unwrap();
        }
        empty.apply(&empty.cut().unwrap()).unwrap();
        for (log, span) in shards {
            for node in 0..=WITNESS {
                self.catch_up(*log, node);
                let journal = &self.replicas[*log][node].journal;
                assert_eq!(
                    journal.snapshot_of(span.clone()).unwrap().len(),
                    empty.snapshot_of(span.clone()).unwrap().len(),
                    "something is left in the journal (I9) of node {node}: {:?}",
                    journal.shards()
                );
            }
        }
    }
}

impl Content {
    fn as_of(&self) -> [u64; UNITS] {
        match self {
            Self::Delta(proposal) => [proposal.moment.at; UNITS],
            Self::Arrival(_, as_of) => *as_of,
            Self::Forget(_) => [0; UNITS],
        }
    }

    fn apply(&self, journal: &Journal) -> Result<(), ShardError> {
        match self {
            Self::Delta(proposal) => journal.apply(&proposal.bytes),
            Self::Arrival(bytes, _) => journal.apply(bytes),
            Self::Forget(span) => journal.forget(span.clone()),
        }
    }
}
