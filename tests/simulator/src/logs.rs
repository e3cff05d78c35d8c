//! The embedder's replicated logs, with a `LogReplica` for each of them on each node.
//!
//! An entry is proposed, committed and applied in separate operations. One more replica, the
//! *witness*, applies each entry when it commits, and never leads. Each proposal is remembered with
//! the specification of that moment, as a [`Moment`].
//!
//! A replica counts times from its own apply. Its [`Lag`] is the time from a proposal until then.
//!
//! A leader is asked for nothing while its command is in flight, and a deposed one is told so. So
//! no replica retries, gives up or takes over by itself: the remote callers cover that.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use tenure::node::{LogBuilder, LogError, LogReplica, ShardState, Span};
use tenure::{ManualClock, Node};

use super::Notes;
use super::cluster::start_standby;
use super::entries::{Content, state_in};
use super::layout::{KEYS, LOGS, Layout, NODES, UNITS};
use super::script::Setting;
use super::spec::{Delay, Lock};
use tenure_test_support::setup::ms;

pub(crate) const WITNESS: usize = NODES;
/// A wait for a journal fails after so many ticks without a commit, unless the log is slow.
pub(crate) const TIMEOUT: u64 = 14;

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

/// The ticks that a takeover from a replica adds to the locks of a unit. That is the lag of the
/// last command, or of the last one with a change of the unit's shard if that is less.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Lag {
    least: u64,
    pub(crate) most: u64,
}

/// A unit whose shard the proposer of an entry has led, or has sent.
#[derive(Clone, Copy)]
struct Led {
    /// No earlier delta has named its epoch.
    is_new: bool,
    lag: u64,
}

pub(crate) struct Proposal {
    bytes: Vec<u8>,
    content: Content,
    log: usize,
    /// The id of its replica, and the number of the lead in which it was made.
    origin: (u64, u64),
    moment: Rc<Moment>,
    led: [Option<Led>; UNITS],
    is_lost: Cell<bool>,
    has_committed: Cell<bool>,
}

/// An entry, with the state of the witness after it.
struct Entry {
    proposal: Rc<Proposal>,
    has_effect: bool,
    at: u64,
    lag: [Lag; UNITS],
    shards: Vec<Span>,
    snapshot: Vec<u8>,
}

pub(crate) struct Replica {
    pub(crate) subject: LogReplica,
    node: Node,
    id: u64,
    /// The number of its last lead.
    lead: u64,
    /// The number of entries that it has passed.
    applied: usize,
    in_flight: Option<Rc<Proposal>>,
    /// The last epoch that its deltas have named for each unit.
    named: [u64; UNITS],
    /// The tick at which it has last applied its delta in flight.
    pub(crate) committed_at: u64,
    /// Its last commit has taken no more ticks.
    commit_time: u64,
    /// If it takes its hand-over back, that command waits for [`Logs::take_back`].
    is_handing_over: bool,
    has_skipped: bool,
    /// It has refused a damaged copy of its next entry, and has to apply the right bytes.
    has_refused: bool,
    pub(crate) lag: [Lag; UNITS],
}

pub(crate) struct Logs {
    setting: Setting,
    /// By log, and then by node.
    pub(crate) replicas: [Vec<Replica>; LOGS],
    entries: [Vec<Rc<Entry>>; LOGS],
    /// The number of each log's present lead.
    leads: [u64; LOGS],
    /// The commands that may commit, in any order.
    proposals: Vec<Rc<Proposal>>,
    pub(crate) committed: [Committed; UNITS],
    /// The units of the last shard that was moved to another log.
    moving: Range<usize>,
    /// The span of each unit.
    spans: [Span; UNITS],
    /// No shard has had a higher one.
    epoch: u64,
    witness: Node,
    clock: ManualClock,
    now: u64,
    serial: u64,
    pub(crate) notes: Notes,
}

/// A node outside of the run that leads a copy of a log.
pub(crate) struct Standby {
    pub(crate) node: Node,
    replica: LogReplica,
}

fn builder(node: &Node, log: usize) -> LogBuilder {
    LogReplica::builder(node, log as u64).patience(ms(TIMEOUT) / 10)
}

/// Commits the next proposal of one of these replicas in the log of another. `None` if all are at
/// rest.
fn commit_next(replicas: &[(usize, &LogReplica)]) -> Option<Content> {
    let proposal = (replicas.iter()).find_map(|(_, replica)| replica.next_proposal().now())?;
    let (_, replica) = replicas.iter().find(|own| own.0 as u64 == proposal.log())?;
    (replica.apply(replica.applied() + 1, proposal.bytes())).unwrap();
    Some(Content::of(proposal.bytes()))
}

impl Standby {
    fn new(setting: Setting, build: impl FnOnce(&Node) -> LogReplica) -> Self {
        let (node, _) = start_standby(setting, WITNESS + 1);
        let replica = build(&node);
        replica.elected(WITNESS as u64 + 1);
        Self { node, replica }
    }

    pub(crate) fn rest(&self) {
        while let Some(proposal) = self.replica.next_proposal().now() {
            (self
                .replica
                .apply(self.replica.applied() + 1, proposal.bytes()))
            .unwrap();
        }
    }

    /// Moves each shard to a new log, and returns the number of bytes that it takes there.
    fn sizes(&self, log: usize) -> Vec<u64> {
        let other = builder(&self.node, LOGS).build().unwrap();
        other.elected(0);
        for shard in self.replica.shards() {
            drop(self.replica.move_to(shard, LOGS as u64));
        }
        let entries = std::iter::from_fn(|| commit_next(&[(LOGS, &other), (log, &self.replica)]));
        let sizes = entries.filter_map(|content| match content {
            Content::Piece(size) => Some(size),
            _ => None,
        });
        sizes.collect()
    }
}

impl Lag {
    fn exact(ticks: u64) -> Self {
        let (least, most) = (ticks, ticks);
        Self { least, most }
    }
}

impl Proposal {
    /// It only begins epochs, and has no locks.
    fn is_first(&self) -> bool {
        self.led.iter().flatten().any(|led| led.is_new)
    }
}

impl Replica {
    /// A wait fails after so many ticks without a commit at most. A replica allows for four times
    /// its last commit at most, and a wait for four times that.
    pub(crate) fn timeout(&self) -> u64 {
        TIMEOUT.max(16 * self.commit_time)
    }

    pub(crate) fn takes_hand_over_back(&self) -> bool {
        let command = self.in_flight.as_ref();
        self.is_handing_over && command.is_some_and(|own| own.content == Content::Raise)
    }

    pub(crate) fn hand_over(&mut self) {
        _ = self.node.advance();
        drop(self.subject.hand_over());
        self.is_handing_over = true;
    }

    pub(crate) fn depose(&mut self) {
        self.subject.deposed();
        (self.in_flight, self.is_handing_over) = (None, false);
    }

    /// The epoch at which it leads the shard of that span.
    fn epoch_of(&self, span: &Span) -> Option<u64> {
        let mut shards = self.subject.shards().into_iter();
        let shard = shards.find(|shard| self.subject.is_leader() && shard.contains(span))?;
        let info = self.node.shard(shard).info()?;
        matches!(info.state, ShardState::Open | ShardState::Frozen).then_some(info.epoch)
    }

    /// Notes the lag of an entry that it has applied at that tick.
    fn count_lag(&mut self, proposal: &Proposal, now: u64) {
        let (ticks, is_own) = (now - proposal.moment.at, proposal.origin.0 == self.id);
        for (lag, led) in self.lag.iter_mut().zip(proposal.led) {
            *lag = match (led.map(|led| led.is_new), proposal.content) {
                (Some(_), Content::Delta) if is_own => Lag::exact(0),
                (Some(true), Content::Delta | Content::Piece(_)) => Lag::exact(ticks),
                (Some(false), _) if !is_own => Lag {
                    least: lag.least.min(ticks),
                    most: ticks,
                },
                _ => *lag,
            };
        }
    }
}

impl Logs {
    /// The first log has all keys, and the first node leads it.
    pub(crate) fn new(setting: Setting, layout: &Layout, nodes: &[Node]) -> Self {
        let (witness, clock) = start_standby(setting, WITNESS);
        let mut logs = Self {
            setting,
            replicas: Default::default(),
            entries: Default::default(),
            leads: [0; LOGS],
            proposals: vec![],
            committed: Default::default(),
            moving: 0..0,
            spans: std::array::from_fn(|unit| layout.span(&(unit..unit + 1))),
            epoch: 0,
            witness,
            clock,
            now: 0,
            serial: 0,
            notes: Notes::new(),
        };
        logs.begin(0, nodes, vec![layout.span(&(0..UNITS))]);
        (1..LOGS).for_each(|log| logs.begin(log, nodes, vec![]));
        logs
    }

    /// Replaces a log by a new one that has these shards, without locks and without a leader.
    ///
    /// A node that is gone makes the first claim. So the replicas need not be built with shards,
    /// which another log on their nodes may have begun with.
    pub(crate) fn begin(&mut self, log: usize, nodes: &[Node], shards: Vec<Span>) {
        self.replicas[log].clear();
        self.entries[log].clear();
        self.proposals.retain(|proposal| proposal.log != log);
        for node in nodes.iter().chain([&self.witness.clone()]) {
            let replica = self.new_replica(log, node);
            self.replicas[log].push(replica);
        }
        let claim = self.found(log, shards).replica.next_proposal().now();
        let claim = claim.expect("an elected replica claims its log");
        let claim = self.describe(claim, (0, 0), &self.empty_moment(), [None; UNITS]);
        self.append(&claim);
    }

    fn found(&self, log: usize, shards: Vec<Span>) -> Standby {
        Standby::new(self.setting, |node| {
            let builder = builder(node, log).shards(shards).above_epoch(self.epoch);
            builder.build().unwrap()
        })
    }

    fn new_replica(&mut self, log: usize, node: &Node) -> Replica {
        self.serial += 1;
        Replica {
            subject: builder(node, log).build().unwrap(),
            node: node.clone(),
            id: self.serial,
            lead: 0,
            applied: 0,
            in_flight: None,
            named: [0; UNITS],
            committed_at: 0,
            commit_time: 0,
            is_handing_over: false,
            has_skipped: false,
            has_refused: false,
            lag: Default::default(),
        }
    }

    fn empty_moment(&self) -> Rc<Moment> {
        Rc::new(Moment {
            at: self.now,
            ..Moment::default()
        })
    }

    fn describe(
        &self,
        proposal: tenure::node::Proposal,
        origin: (u64, u64),
        moment: &Rc<Moment>,
        led: [Option<Led>; UNITS],
    ) -> Rc<Proposal> {
        let content = Content::of(proposal.bytes());
        let sent = |unit| {
            let is_sent = matches!(content, Content::Piece(_)) && self.moving.contains(&unit);
            let (is_new, lag) = (true, 0);
            is_sent.then_some(Led { is_new, lag })
        };
        Rc::new(Proposal {
            content,
            log: proposal.log() as usize,
            bytes: proposal.into_bytes(),
            origin,
            moment: Rc::clone(moment),
            led: if content.is_command() {
                led
            } else {
                std::array::from_fn(sent)
            },
            is_lost: Cell::new(false),
            has_committed: Cell::new(false),
        })
    }

    pub(crate) fn move_clock(&mut self, ticks: u64) {
        self.now += ticks;
        self.clock.advance(ms(ticks));
        _ = self.witness.advance();
    }

    /// Whether a replica that starts from the last snapshot has no lag.
    pub(crate) fn has_fresh_snapshot(&self, log: usize) -> bool {
        (self.entries[log].last()).is_none_or(|entry| entry.at == self.now)
    }

    /// Elects a replica, and returns its claim.
    pub(crate) fn elect(&mut self, log: usize, node: usize) -> Rc<Proposal> {
        self.catch_up(log, node);
        let replica = &mut self.replicas[log][node];
        replica.depose();
        replica.subject.elected(node as u64);
        let (claim, origin) = (replica.subject.next_proposal().now(), (replica.id, 0));
        let claim = claim.expect("an elected replica claims its log");
        self.describe(claim, origin, &self.empty_moment(), [None; UNITS])
    }

    /// Commits that claim, and lets its replica open the shards. Returns the lag of each unit.
    pub(crate) fn seat(&mut self, node: usize, claim: &Rc<Proposal>) -> [u64; UNITS] {
        let log = claim.log;
        self.append(claim);
        self.catch_up(log, node);
        let replica = &mut self.replicas[log][node];
        assert!(replica.subject.is_leader(), "a claim has no effect");
        replica.lead = self.leads[log];
        let lag = replica.lag.map(|lag| lag.most);
        // A node that has had a shard before may need a higher epoch for it.
        let is_open = |replica: &Replica| {
            let mut shards = replica.subject.shards().into_iter();
            shards.all(|shard| replica.epoch_of(&shard).is_some())
        };
        while !is_open(&self.replicas[log][node]) {
            let step = self.advance(&self.empty_moment(), (log, node));
            step.expect("a new leader opens its shards");
        }
        lag
    }

    pub(crate) fn lead(&mut self, log: usize, node: usize) -> [u64; UNITS] {
        let claim = self.elect(log, node);
        self.seat(node, &claim)
    }

    /// Makes the lag of a replica known. If it is not, the replica replays its whole log now.
    pub(crate) fn fix_lag(&mut self, log: usize, node: usize) {
        self.catch_up(log, node);
        let replica = &self.replicas[log][node];
        let shards = replica.subject.shards();
        let is_open_ended = |(lag, span): (&Lag, &Span)| {
            lag.least != lag.most && shards.iter().any(|shard| shard.contains(span))
        };
        if replica.lag.iter().zip(&self.spans).any(is_open_ended) {
            self.restart((log, node), &replica.node.clone(), usize::MAX);
            self.catch_up(log, node);
            self.notes.insert("successor replays its log");
        }
    }

    /// Moves the shard of these units to another log. Each log is given with its leader.
    pub(crate) fn move_shard(
        &mut self,
        moment: &Rc<Moment>,
        (span, units): (Span, Range<usize>),
        from: (usize, usize),
        to: (usize, usize),
    ) {
        self.moving = units;
        let change = (self.replicas[from.0][from.1].subject).move_to(span, to.0 as u64);
        while change.now().is_none() {
            let step = (self.advance(moment, from)).or_else(|| self.advance(moment, to));
            assert!(step.is_some() || change.now().is_some(), "a move stalls");
        }
        assert_eq!(change.now(), Some(Ok(())));
    }

    /// Commits the command that takes a hand-over back.
    pub(crate) fn take_back(&mut self, (log, node): (usize, usize)) {
        let replica = &mut self.replicas[log][node];
        replica.is_handing_over = false;
        let command = replica.in_flight.clone().expect("it has proposed that");
        self.append(&command);
        self.catch_up(log, node);
    }

    /// Proposes a leader's next command, or a lost one again. Its messages to other logs commit at
    /// once. Returns whether it is at rest.
    pub(crate) fn cut(&mut self, moment: &Rc<Moment>, (log, node): (usize, usize)) -> bool {
        let replica = &self.replicas[log][node];
        // The moment no longer has the locks that have expired.
        _ = replica.node.advance();
        if let Some(proposal) = &replica.in_flight {
            if proposal.is_lost.take() {
                self.proposals.push(Rc::clone(proposal));
                self.notes.insert("lost delta proposed again");
            }
            return false;
        }
        let epochs = self.spans.each_ref().map(|span| replica.epoch_of(span));
        let led = std::array::from_fn(|unit| {
            Some(Led {
                is_new: replica.named[unit] != epochs[unit]?,
                lag: replica.lag[unit].most,
            })
        });
        let (origin, mut is_at_rest) = ((replica.id, replica.lead), true);
        while let Some(proposal) = self.replicas[log][node].subject.next_proposal().now() {
            let proposal = self.describe(proposal, origin, moment, led);
            is_at_rest = false;
            if !proposal.content.is_command() {
                self.append(&proposal);
                continue;
            }
            let replica = &mut self.replicas[log][node];
            let earlier = replica.in_flight.replace(Rc::clone(&proposal));
            assert!(earlier.is_none(), "two commands are in flight");
            if proposal.content == Content::Delta {
                replica.named = epochs.map(|epoch| epoch.unwrap_or(0));
            }
            if !replica.takes_hand_over_back() {
                self.proposals.push(proposal);
            }
        }
        for (unit, led) in led.into_iter().enumerate() {
            if let Some(Led { is_new, .. }) = led.filter(|_| is_at_rest) {
                assert!(!is_new, "no delta begins a new epoch");
                self.take_moment(unit, moment);
            }
        }
        is_at_rest
    }

    fn take_moment(&mut self, unit: usize, moment: &Rc<Moment>) {
        let moment = Rc::clone(moment);
        self.committed[unit] = Committed { moment, added: 0 };
    }

    /// Proposes all lost commands again whose leaders wait for them.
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

    /// Commits a proposal. The oldest is number 0. Returns whether it has an effect.
    pub(crate) fn commit(&mut self, number: usize) -> Option<bool> {
        let proposal = self.take_proposal(number)?;
        let has_effect = self.append(&proposal);
        if !has_effect {
            self.notes.insert("deposed leader's delta ignored");
        }
        Some(has_effect)
    }

    /// Commits an earlier claim or command again. The newest entry is number 0.
    pub(crate) fn duplicate(&mut self, log: usize, number: usize) -> Option<()> {
        let mut entries = self.entries[log].iter().rev();
        let proposal = Rc::clone(&entries.nth(number.checked_rem(entries.len())?)?.proposal);
        (proposal.content.is_command() || proposal.content == Content::Claim).then_some(())?;
        self.append(&proposal);
        self.notes.insert("delta repeated");
        Some(())
    }

    /// Returns whether the entry has an effect: it is no duplicate, and no claim has overtaken it.
    fn append(&mut self, proposal: &Rc<Proposal>) -> bool {
        let (log, content) = (proposal.log, proposal.content);
        let has_effect = !proposal.has_committed.replace(true)
            && (!content.is_command() || proposal.origin.1 == self.leads[log]);
        let witness = &mut self.replicas[log][WITNESS];
        let before = (!has_effect).then(|| witness.subject.snapshot().unwrap());
        witness.applied += 1;
        (witness
            .subject
            .apply(witness.applied as u64, &proposal.bytes))
        .unwrap();
        let snapshot = witness.subject.snapshot().unwrap();
        match before {
            Some(before) => assert!(
                state_in(&before) == state_in(&snapshot),
                "a duplicate, or an entry of a deposed leader, is applied: {content:?}"
            ),
            None => witness.count_lag(proposal, self.now),
        }
        self.entries[log].push(Rc::new(Entry {
            proposal: Rc::clone(proposal),
            has_effect,
            at: self.now,
            lag: witness.lag,
            shards: witness.subject.shards(),
            snapshot,
        }));
        match content {
            _ if !has_effect => {}
            Content::Delta => self.note_delta(proposal),
            _ => {
                self.leads[log] += u64::from(content == Content::Claim);
                self.epoch += 2;
            }
        }
        has_effect
    }

    fn note_delta(&mut self, delta: &Proposal) {
        for (unit, led) in delta.led.into_iter().enumerate() {
            match led {
                Some(Led { is_new: true, lag }) => self.committed[unit].added += lag,
                Some(_) if !delta.is_first() => self.take_moment(unit, &delta.moment),
                _ => {}
            }
        }
    }

    /// Applies the next entry at a replica. After a gap it gets a snapshot.
    pub(crate) fn apply(&mut self, log: usize, node: usize) -> Option<()> {
        let replica = &mut self.replicas[log][node];
        let entry = Rc::clone(self.entries[log].get(replica.applied)?);
        let proposal = &entry.proposal;
        (replica.applied, replica.has_refused) = (replica.applied + 1, false);
        let result = (replica.subject).apply(replica.applied as u64, &proposal.bytes);
        if replica.has_skipped {
            let is_gap = matches!(result, Err(LogError::Gap { .. }));
            assert!(is_gap, "a gap is not reported");
            self.install(log, node);
            self.notes.insert("gap");
            return Some(());
        }
        assert_eq!(result, Ok(()), "an entry is refused");
        assert_eq!(
            replica.subject.shards(),
            entry.shards,
            "two replicas differ"
        );
        if entry.has_effect {
            replica.count_lag(proposal, self.now);
        }
        let ticks = self.now - proposal.moment.at;
        let awaited = replica.in_flight.take_if(|own| Rc::ptr_eq(own, proposal));
        if awaited.is_some() {
            replica.commit_time = ticks;
            if proposal.content == Content::Delta && entry.has_effect {
                replica.committed_at = self.now;
            }
        } else if proposal.origin.0 == replica.id && !entry.has_effect {
            replica.commit_time = replica.commit_time.max(ticks);
        }
        Some(())
    }

    /// Gives a replica the snapshot of the last entry that it has passed.
    fn install(&mut self, log: usize, node: usize) {
        let replica = &mut self.replicas[log][node];
        let Some(last) = replica.applied.checked_sub(1) else {
            return;
        };
        let entry = &self.entries[log][last];
        (replica
            .subject
            .install(replica.applied as u64, &entry.snapshot))
        .unwrap();
        replica.has_skipped = false;
        let age = self.now - entry.at;
        replica.lag = entry.lag.map(|lag| Lag {
            least: lag.least + age,
            most: lag.most + age,
        });
        let shards = replica.subject.shards();
        assert_eq!(shards, entry.shards, "a snapshot leaves a replica behind");
    }

    pub(crate) fn catch_up(&mut self, log: usize, node: usize) {
        while self.apply(log, node).is_some() {}
        if self.replicas[log][node].has_skipped {
            self.install(log, node);
        }
    }

    /// A follower misses its next entry.
    pub(crate) fn skip(&mut self, log: usize, node: usize) -> Option<()> {
        let replica = &mut self.replicas[log][node];
        (replica.applied < self.entries[log].len() && !replica.has_refused).then_some(())?;
        (replica.applied, replica.has_skipped) = (replica.applied + 1, true);
        Some(())
    }

    /// A replica gets its next command with a wrong bit, or without its end.
    pub(crate) fn damage(&mut self, log: usize, node: usize, position: usize) -> Option<()> {
        let replica = &mut self.replicas[log][node];
        let proposal = &self.entries[log].get(replica.applied)?.proposal;
        (proposal.content.is_command() && !replica.has_skipped).then_some(())?;
        let mut bytes = proposal.bytes.clone();
        let at = position * bytes.len() / 256;
        match position % 9 {
            // No bytes stand for an entry of the embedder.
            8 => bytes.truncate(at.max(1)),
            bit => bytes[at] ^= 1 << bit,
        }
        let before = replica.subject.snapshot().unwrap();
        let result = replica.subject.apply(replica.applied as u64 + 1, &bytes);
        assert!(result.is_err(), "damage is applied");
        let after = replica.subject.snapshot();
        assert!(
            after.is_ok_and(|after| after == before),
            "damage has an effect"
        );
        replica.has_refused = true;
        self.notes.insert("damaged delta refused");
        Some(())
    }

    /// Replaces a replica by one that has a snapshot, and so many entries left to replay.
    pub(crate) fn restart(&mut self, (log, at): (usize, usize), node: &Node, replays: usize) {
        let applied = self.entries[log].len().saturating_sub(replays);
        // A node has one replica of a log at a time.
        self.replicas[log].remove(at);
        let replica = Replica {
            applied,
            ..self.new_replica(log, node)
        };
        self.replicas[log].insert(at, replica);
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
    /// is at rest, or takes its hand-over back.
    pub(crate) fn advance(&mut self, moment: &Rc<Moment>, leader: (usize, usize)) -> Option<()> {
        let (log, node) = leader;
        let replica = &self.replicas[log][node];
        let own = replica.in_flight.as_ref();
        let is_own = |other: &Rc<Proposal>| own.is_some_and(|own| Rc::ptr_eq(own, other));
        let proposed = self.proposals.iter().position(is_own);
        let may_cut = !replica.takes_hand_over_back();
        self.apply(log, node)
            .or_else(|| self.commit(proposed?).map(drop))
            .or_else(|| (may_cut && !self.cut(moment, leader)).then_some(()))
    }

    /// Lets a new node take a log over, from the snapshot of that replica.
    pub(crate) fn standby(&mut self, log: usize, from: usize) -> Standby {
        self.catch_up(log, from);
        let source = &self.replicas[log][from].subject;
        let standby = Standby::new(self.setting, |node| {
            let replica = builder(node, log).build().unwrap();
            (replica.install(source.applied(), &source.snapshot().unwrap())).unwrap();
            replica
        });
        commit_next(&[(log, &standby.replica)]);
        assert!(standby.replica.is_leader(), "a claim has no effect");
        assert_eq!(standby.replica.check(), Ok(()));
        standby
    }

    /// Checks that no replica has a lock, a transaction or a session left (I9).
    pub(crate) fn assert_empty(&mut self) {
        /// The epochs differ, and a higher one may take more bytes.
        const SLACK: u64 = 2;
        self.drain();
        for log in 0..LOGS {
            let shards = self.replicas[log][WITNESS].subject.shards();
            let count = shards.len();
            if count == 0 {
                continue;
            }
            let empty = self.found(log, shards).sizes(log);
            for node in 0..=WITNESS {
                let sizes = self.standby(log, node).sizes(log);
                let fits = |(size, empty): (&u64, &u64)| *size <= empty + SLACK;
                assert!(
                    sizes.len() == count && sizes.iter().zip(&empty).all(fits),
                    "something is left in the log (I9) of node {node}: {sizes:?}, not {empty:?}"
                );
            }
        }
    }
}
