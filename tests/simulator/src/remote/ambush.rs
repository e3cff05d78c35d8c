//! Faults that are aimed at one stage of a coordinator's wait, `prepare` or commit.
//!
//! Most stages last for one tick, so a fault at a random time seldom meets them. The plan names an
//! [`Aim`]. The next call that fits gets an *ambush*, which follows one of its requests up to that
//! stage, and causes the fault there. If the call skips the stage, the aim waits for another call.
//!
//! A split or merge needs a commit, so the network delays the call's messages meanwhile. The event
//! of an aim counts only if the fault took effect before the call had its answer.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::LazyLock;

use fastrand::Rng;
use tenure::Mode;
use tenure::node::{Change, LogReplica, Span};

use super::holders::{POSITIONS, Tick};
use super::network::Message;
use super::{Fault, Log, Victim, World};
use tenure_test_support::lock_modes::may_be_beside;

/// An ambush delays a message by no more ticks.
pub(super) const LONGEST_DELAY: Tick = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Operation {
    Wait,
    Prepare,
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Stage {
    /// The request is on its way.
    Sent,
    /// The leader has the request, and has proposed nothing since.
    Received,
    /// The request waits in a queue, or for the log.
    Waiting,
    /// The reply is on its way. A waiter has left its queue.
    Answered,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Split,
    Merge,
    LeaderCrash,
    CoordinatorCrash,
}

const OPERATIONS: [Operation; 3] = [Operation::Wait, Operation::Prepare, Operation::Commit];
const STAGES: [Stage; 4] = [
    Stage::Sent,
    Stage::Received,
    Stage::Waiting,
    Stage::Answered,
];
const HARMS: [Harm; 4] = [
    Harm::Split,
    Harm::Merge,
    Harm::LeaderCrash,
    Harm::CoordinatorCrash,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Aim(Operation, Stage, Harm);

/// The event of each aim.
pub(super) static EVENTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let aims = OPERATIONS.map(|call| STAGES.map(|stage| HARMS.map(|harm| Aim(call, stage, harm))));
    aims.iter()
        .flatten()
        .flatten()
        .map(|aim| format!("{aim:?}"))
        .collect()
});

impl Aim {
    pub(super) fn random(rng: &mut Rng) -> Self {
        // Few transactions get as far as their commit.
        let operation = OPERATIONS[rng.choice([0, 1, 2, 2]).unwrap()];
        // A crash fits each call, and a split or merge only some.
        let harms = if rng.bool() { &HARMS } else { &HARMS[..2] };
        Self(
            operation,
            rng.choice(STAGES).unwrap(),
            *rng.choice(harms).unwrap(),
        )
    }

    fn event(self) -> &'static str {
        let name = format!("{self:?}");
        EVENTS.iter().find(|event| **event == name).unwrap()
    }
}

/// A coordinator's call. It is dropped when the call has its answer, or is cancelled.
pub(super) struct OpenCall {
    pub(super) operation: Operation,
    pub(super) owner: u64,
    pub(super) positions: Vec<usize>,
    /// The row that a wait is for, and its mode.
    pub(super) row: Option<(String, Mode)>,
    /// One of its requests was sent to a leader.
    pub(super) is_sent: Cell<bool>,
}

pub(super) struct Ambush {
    /// The request and its reply carry this number.
    tag: u64,
    aim: Aim,
    call: Weak<OpenCall>,
    coordinator: usize,
    leader: usize,
    position: usize,
    reached: Stage,
    /// Its split or merge, with the tick up to which messages wait for that.
    change: Option<(Change, Tick)>,
}

impl<L: Log> World<L> {
    /// The two shards that a split at that position would make, or that a merge would join.
    fn halves(
        &self,
        node: usize,
        position: usize,
        harm: Harm,
    ) -> Option<(&LogReplica, Span, Span)> {
        let (replica, _, shard) = self.shard_led_by(node, position)?;
        let (left, right) = if harm == Harm::Split {
            (position..POSITIONS)
                .chain(1..position)
                .find_map(|at| super::split_before(&shard, at))?
        } else {
            replica.shards().into_iter().find_map(|other| {
                let pairs = [(shard.clone(), other.clone()), (other, shard.clone())];
                pairs
                    .into_iter()
                    .find(|(left, right)| left.join(right).is_some())
            })?
        };
        Some((replica, left, right))
    }

    fn has_to_wait(&self, call: &OpenCall, node: usize) -> bool {
        call.row.as_ref().is_some_and(|(row, mode)| {
            let holders = self.hosts[node]
                .server
                .node
                .local_holders(row)
                .unwrap_or_default();
            holders
                .iter()
                .any(|held| held.owner.0 != call.owner && !may_be_beside(*mode, held.mode))
        })
    }

    /// Lays an ambush for a call's first request to a leader, if an aim fits. Returns its tag.
    pub(super) fn lay_ambush(
        &mut self,
        call: &Rc<OpenCall>,
        coordinator: usize,
        leader: usize,
    ) -> Option<u64> {
        if self.aims.is_empty() || call.is_sent.get() {
            return None;
        }
        let position = *call
            .positions
            .iter()
            .find(|&&at| self.shard_led_by(leader, at).is_some())?;
        call.is_sent.set(true);
        let fits = |&Aim(operation, stage, harm): &Aim| {
            operation == call.operation
                && (operation != Operation::Wait
                    || stage >= Stage::Waiting
                    || self.has_to_wait(call, leader))
                && (!matches!(harm, Harm::Split | Harm::Merge)
                    || self.halves(leader, position, harm).is_some())
        };
        let aim = self.aims.remove(self.aims.iter().position(fits)?);
        let tag = self.shared.next_serial();
        self.ambushes.push(Ambush {
            tag,
            aim,
            call: Rc::downgrade(call),
            coordinator,
            leader,
            position,
            reached: Stage::Sent,
            change: None,
        });
        Some(tag)
    }

    /// Notes that the request with that tag has arrived.
    pub(super) fn note_arrival(&mut self, tag: u64) {
        let is_it = |ambush: &mut Ambush| ambush.tag == tag && ambush.reached == Stage::Sent;
        let found = self.ambushes.extract_if(.., is_it).next();
        if let Some(ambush) = found {
            self.reach(ambush, Stage::Received);
        }
    }

    /// Notes that a node has sent a reply. That of a wait may only say that it goes on.
    pub(super) fn note_reply(&mut self, reply: &Message) {
        for ambush in &mut self.ambushes {
            if ambush.aim.0 != Operation::Wait && reply.tag == Some(ambush.tag) {
                ambush.reached = Stage::Answered;
            }
        }
    }

    /// Whether a message has to wait for a split or merge.
    pub(super) fn is_delayed(&self, from: usize, to: usize) -> bool {
        self.ambushes.iter().any(|ambush| {
            [(from, to), (to, from)].contains(&(ambush.coordinator, ambush.leader))
                && ambush
                    .change
                    .as_ref()
                    .is_some_and(|(_, until)| self.shared.now() < *until)
        })
    }

    /// Moves each ambush on, at the end of a tick.
    pub(super) fn advance_ambushes(&mut self) {
        for ambush in std::mem::take(&mut self.ambushes) {
            let Some(call) = ambush.call.upgrade() else {
                self.aims.push(ambush.aim);
                self.changes
                    .extend(ambush.change.map(|(change, _)| ("late change", change)));
                continue;
            };
            let is_wait = call.operation == Operation::Wait;
            let is_queued = || {
                let edges = self.hosts[ambush.leader].server.node.waits_for();
                edges.iter().any(|edge| edge.waiter.0 == call.owner)
            };
            let stage = match ambush.reached {
                Stage::Received if !is_wait || is_queued() => Stage::Waiting,
                Stage::Waiting if is_wait && !is_queued() => Stage::Answered,
                same => same,
            };
            match ambush.change.as_ref().and_then(|(change, _)| change.now()) {
                Some(Ok(())) => self.note(ambush.aim.event()),
                Some(Err(_)) => self.aims.push(ambush.aim),
                None => self.reach(ambush, stage),
            }
        }
    }

    /// Causes the fault, if this is its stage.
    fn reach(&mut self, mut ambush: Ambush, stage: Stage) {
        let aim @ Aim(_, wanted, harm) = ambush.aim;
        ambush.reached = stage;
        if stage != wanted || ambush.change.is_some() || ambush.call.strong_count() == 0 {
            return self.ambushes.push(ambush);
        }
        if self.shared.is_calm.get() || self.shard_led_by(ambush.leader, ambush.position).is_none()
        {
            return self.aims.push(aim);
        }
        self.mention(format!(
            "{aim:?} at position {} of node {}",
            ambush.position, ambush.leader
        ));
        let victim = match harm {
            Harm::LeaderCrash => ambush.leader,
            Harm::CoordinatorCrash => ambush.coordinator,
            Harm::Split | Harm::Merge => return self.reshape_under(ambush),
        };
        self.inflict(Fault::Kill(Victim::Node(victim), 3));
        self.note(aim.event());
    }

    fn reshape_under(&mut self, mut ambush: Ambush) {
        let Aim(_, stage, harm) = ambush.aim;
        let change = match self.halves(ambush.leader, ambush.position, harm) {
            Some((replica, left, right)) if harm == Harm::Split => replica.split(left, right),
            Some((replica, left, right)) => replica.merge(left, right),
            None => return self.aims.push(ambush.aim),
        };
        // Some requests arrive while the change is on its way through the log.
        let delay = if stage == Stage::Sent && self.rng.bool() {
            2
        } else {
            LONGEST_DELAY
        };
        ambush.change = Some((change, self.shared.now() + delay));
        self.ambushes.push(ambush);
    }
}
