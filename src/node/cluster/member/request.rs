//! The calls of a [`Cluster`](crate::node::cluster::Cluster) as goals for the map.
//!
//! A request never needs to know whether its own entry was appended. In each round it checks the
//! map: it ends if the map shows its goal, and else writes its next transition into the draft.
//! Changes wait while the shards are being rebalanced, since that would undo them.

use std::sync::Arc;

use crate::node::Span;
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{MapRecord, ShardPhase, are_in_order};
use crate::node::cluster::pending::PendingReply;
use crate::node::cluster::{ClusterError, SessionId};
use crate::types::Epoch;

pub(crate) struct ShardRequest {
    goal: Goal,
    pub(super) reply: PendingReply<()>,
    progress: ShardRequestProgress,
}

pub(crate) enum Goal {
    Served,
    Rebalanced,
    Moved(MoveGoal),
    Unpinned(Span),
    Split(Halves),
    Merged(Halves),
}

pub(crate) struct MoveGoal {
    pub(crate) span: Span,
    pub(crate) address: String,
    /// The shard is also pinned to that address.
    pub(crate) pins: bool,
}

/// Two neighbors, and the span of both.
pub(crate) struct Halves {
    left: Span,
    right: Span,
    whole: Span,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardRequestProgress {
    New,
    /// The deciding transition is in the current draft.
    Drafted,
    /// The deciding transition is in the log.
    Asked,
    /// The target of a move, with that session, has been the owner.
    Arrived(SessionId),
}

/// Writes the next transition of each request into the draft, if its shards are ready for it.
pub(super) fn draft(requests: &mut [ShardRequest], map: &mut Map, max_epoch: Epoch) {
    for request in requests {
        debug_assert!(
            request.progress != ShardRequestProgress::Drafted,
            "the last draft was not concluded"
        );
        if request.progress == ShardRequestProgress::New
            && request.transition(map, max_epoch).is_some()
        {
            request.progress = ShardRequestProgress::Drafted;
        }
    }
}

fn pin_of<'m>(map: &'m Map, span: &Span) -> Option<&'m str> {
    map.shards.get(span)?.pin.as_deref()
}

/// Fails unless the shard exists, and its epoch can rise by so many.
fn require_epochs(
    map: &Map,
    span: &Span,
    epochs: u64,
    max_epoch: Epoch,
) -> Result<(), ClusterError> {
    match map.shards.get(span) {
        None => Err(ClusterError::NoSuchShard { span: span.clone() }),
        Some(record) if record.epoch + epochs > max_epoch => {
            Err(ClusterError::OutOfEpochs { span: span.clone() })
        }
        Some(_) => Ok(()),
    }
}

/// Whether the owner has served the shard at its epoch. A shard that is gone was served first,
/// since only such a shard can be split or merged.
fn has_settled(map: &Map, span: &Span) -> bool {
    map.shards.get(span).is_none_or(|record| {
        matches!(
            record.phase,
            ShardPhase::Served | ShardPhase::Offered(_) | ShardPhase::Departing(_)
        )
    })
}

/// The shard's record, if a request may change it now.
fn changeable<'m>(map: &'m Map, span: &Span, max_epoch: Epoch) -> Option<&'m MapRecord> {
    if map.is_uneven {
        return None;
    }
    let record = map.shards.get(span)?;
    (map.is_served(record) && record.epoch < max_epoch).then_some(record)
}

/// The record of a shard that a split or a merge makes of `from`.
fn reshaped(span: &Span, from: &MapRecord, epoch: Epoch) -> MapRecord {
    MapRecord {
        span: span.clone(),
        owner: from.owner,
        epoch,
        phase: ShardPhase::Changing,
        pin: from.pin.clone(),
    }
}

impl MoveGoal {
    /// Whether the target serves the shard. Updates `progress` by what the map shows.
    fn is_reached(
        &self,
        progress: &mut ShardRequestProgress,
        map: &Map,
        max_epoch: Epoch,
    ) -> Result<bool, ClusterError> {
        let span = &self.span;
        let record = map.shards.get(span);
        let target = map.member_at(&self.address);
        let is_at_target = record.is_some_and(|record| Some(record.owner) == target);
        let pin = pin_of(map, span);
        if *progress == ShardRequestProgress::New && pin != Some(&self.address) {
            if self.pins && target.is_some() {
                let epochs = if is_at_target { 0 } else { 2 };
                require_epochs(map, span, epochs, max_epoch)?;
                return Ok(false);
            }
            if !self.pins && pin.is_some() {
                return Err(ClusterError::Pinned { span: span.clone() });
            }
        }
        if is_at_target && let Some(target) = target {
            *progress = ShardRequestProgress::Arrived(target);
        }
        if let ShardRequestProgress::Arrived(owner) = *progress {
            // One read can bring both the end of the target and the takeover.
            if record.is_some_and(|record| record.owner != owner || map.is_orphan(record)) {
                return Err(ClusterError::CalledOff);
            }
            return Ok(has_settled(map, span));
        }
        let phase = record.map(|record| record.phase);
        if let Some(ShardPhase::Offered(to) | ShardPhase::Departing(to)) = phase
            && Some(to) == target
        {
            *progress = ShardRequestProgress::Asked;
            return Ok(false);
        }
        if *progress == ShardRequestProgress::Asked {
            return match phase {
                Some(ShardPhase::Departing(_) | ShardPhase::Changing) => Ok(false),
                _ => Err(ClusterError::CalledOff),
            };
        }
        if target.is_none() {
            return Err(ClusterError::NoSuchMember {
                address: self.address.clone(),
            });
        }
        require_epochs(map, span, 2, max_epoch)?;
        Ok(false)
    }
}

impl Halves {
    pub(crate) fn new(left: Span, right: Span) -> Option<Self> {
        let whole = left.join(&right)?;
        if !are_in_order([&left, &right]) {
            return None;
        }
        Some(Self { left, right, whole })
    }
}

impl ShardRequest {
    pub(crate) fn new(goal: Goal, reply: PendingReply<()>) -> Self {
        Self {
            goal,
            reply,
            progress: ShardRequestProgress::New,
        }
    }

    /// Whether it has a transition to write, and so continues without its caller.
    pub(super) fn is_change(&self) -> bool {
        !matches!(self.goal, Goal::Served)
    }

    /// Answers the caller if the request has ended. Returns whether it keeps waiting.
    pub(super) fn keeps_waiting(&mut self, map: &Map, max_epoch: Epoch) -> bool {
        let answer = match self.is_reached(map, max_epoch) {
            Ok(false) => return true,
            Ok(true) => Ok(()),
            Err(error) => Err(error),
        };
        self.reply.send(answer);
        false
    }

    fn is_reached(&mut self, map: &Map, max_epoch: Epoch) -> Result<bool, ClusterError> {
        let is_asked = self.progress == ShardRequestProgress::Asked;
        match &self.goal {
            Goal::Rebalanced if !is_asked => Ok(false),
            Goal::Served | Goal::Rebalanced if map.is_uneven || !map.is_quiet(max_epoch) => {
                Ok(false)
            }
            Goal::Served | Goal::Rebalanced => match map.orphans().next() {
                Some(exhausted) => {
                    require_epochs(map, &exhausted.span, 1, max_epoch)?;
                    Ok(false)
                }
                None => Ok(true),
            },
            Goal::Unpinned(span) => match map.shards.get(span) {
                Some(record) => Ok(record.pin.is_none() || is_asked),
                None => Err(ClusterError::NoSuchShard { span: span.clone() }),
            },
            Goal::Moved(goal) => goal.is_reached(&mut self.progress, map, max_epoch),
            Goal::Split(Halves { left, right, whole }) => {
                if is_asked || (map.shards.get(left).is_some() && map.shards.get(right).is_some()) {
                    return Ok(has_settled(map, left) && has_settled(map, right));
                }
                require_epochs(map, whole, 1, max_epoch)?;
                Ok(false)
            }
            Goal::Merged(Halves { left, right, whole }) => {
                if is_asked || map.shards.get(whole).is_some() {
                    return Ok(has_settled(map, whole));
                }
                let left_owner = map.shards.get(left).map(|record| record.owner);
                let right_owner = map.shards.get(right).map(|record| record.owner);
                // With two owners, the right half has to move first.
                let right_epochs = if left_owner == right_owner { 1 } else { 2 };
                require_epochs(map, left, 1, max_epoch)?;
                require_epochs(map, right, right_epochs, max_epoch)?;
                let left_pin = pin_of(map, left);
                if left_pin == pin_of(map, right) {
                    return Ok(false);
                }
                let span = if left_pin.is_some() { left } else { right };
                Err(ClusterError::Pinned { span: span.clone() })
            }
        }
    }

    /// Records whether the draft is known to be in the log.
    pub(super) fn conclude(&mut self, is_appended: bool) {
        if self.progress == ShardRequestProgress::Drafted {
            self.progress = if is_appended {
                ShardRequestProgress::Asked
            } else {
                ShardRequestProgress::New
            };
        }
    }

    /// `Some` if it has written the deciding transition.
    fn transition(&self, map: &mut Map, max_epoch: Epoch) -> Option<()> {
        match &self.goal {
            Goal::Served => return None,
            Goal::Rebalanced => map.is_uneven = true,
            Goal::Unpinned(span) => {
                let record = map.shards.get(span)?.clone();
                map.shards.put(MapRecord {
                    pin: None,
                    ..record
                });
            }
            Goal::Moved(MoveGoal {
                span,
                address,
                pins,
            }) => {
                let mut record = map.shards.get(span)?.clone();
                let target = map.member_at(address)?;
                if *pins {
                    record.pin = Some(Arc::from(&**address));
                }
                if target == record.owner {
                    // An offer that is under way would take the shard from its pin.
                    if !*pins || !map.is_served(&record) {
                        return None;
                    }
                } else {
                    let is_free = record.pin.as_deref().is_none_or(|pin| pin == address);
                    if !is_free || !changeable(map, span, max_epoch)?.can_move(max_epoch) {
                        return None;
                    }
                    record.phase = ShardPhase::Offered(target);
                }
                map.shards.put(record);
            }
            Goal::Split(Halves { left, right, whole }) => {
                let record = changeable(map, whole, max_epoch)?;
                let left = reshaped(left, record, record.epoch + 1);
                let right = reshaped(right, record, record.epoch + 1);
                map.shards.put(left);
                map.shards.put(right);
            }
            Goal::Merged(Halves { left, right, whole }) => {
                let left = changeable(map, left, max_epoch)?;
                let right = changeable(map, right, max_epoch)?;
                if left.pin != right.pin {
                    return None;
                }
                if left.owner != right.owner {
                    if right.can_move(max_epoch) && map.is_active(left.owner) {
                        map.shards
                            .put(right.in_phase(ShardPhase::Offered(left.owner)));
                    }
                    return None;
                }
                let merged = reshaped(whole, left, left.epoch.max(right.epoch) + 1);
                map.shards.put(merged);
            }
        }
        Some(())
    }
}
