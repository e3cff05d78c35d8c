//! The calls of a [`Cluster`](super::Cluster) as goals for the map.
//!
//! A request never needs to know whether its own entry was appended. In each round it checks the
//! map: it ends if the map shows its goal, and else writes its next step into the draft. Changes
//! wait while the shards are being rebalanced, since that would undo them.

use std::sync::Arc;

use super::map::Map;
use super::pending::Reply;
use super::record::{Phase, Record, are_in_order};
use super::{ClusterError, SessionId};
use crate::node::Span;

pub(super) struct Request {
    goal: Goal,
    pub(super) reply: Reply<()>,
    progress: Progress,
}

pub(super) enum Goal {
    Served,
    Rebalanced,
    Moved(Move),
    Unpinned(Span),
    Split(Halves),
    Merged(Halves),
}

pub(super) struct Move {
    pub(super) span: Span,
    pub(super) address: String,
    /// The shard is also pinned to that address.
    pub(super) pins: bool,
}

/// Two neighbors, and the span of both.
pub(super) struct Halves {
    left: Span,
    right: Span,
    whole: Span,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    New,
    /// The deciding step is in the current draft.
    Drafted,
    /// The deciding step is in the log.
    Asked,
    /// The target of a move, with that session, has been the owner.
    Arrived(SessionId),
}

/// Writes the next step of each request into the draft, if its shards are ready for it.
pub(super) fn draft(requests: &mut [Request], map: &mut Map, max_epoch: u64) {
    for request in requests {
        if request.progress == Progress::New && request.step(map, max_epoch).is_some() {
            request.progress = Progress::Drafted;
        }
    }
}

fn pin_of<'m>(map: &'m Map, span: &Span) -> Option<&'m str> {
    map.shards.get(span)?.pin.as_deref()
}

impl Halves {
    pub(super) fn new(left: Span, right: Span) -> Option<Self> {
        let whole = left
            .join(&right)
            .filter(|_| are_in_order([&left, &right]))?;
        Some(Self { left, right, whole })
    }
}

impl Request {
    pub(super) fn new(goal: Goal, reply: Reply<()>) -> Self {
        Self {
            goal,
            reply,
            progress: Progress::New,
        }
    }

    /// Whether it has a step to write, and so continues without its caller.
    pub(super) fn is_change(&self) -> bool {
        !matches!(self.goal, Goal::Served)
    }

    /// Answers the caller if the request has ended. Returns whether it keeps waiting.
    pub(super) fn keeps_waiting(&mut self, map: &Map, max_epoch: u64) -> bool {
        let answer = match self.is_reached(map, max_epoch) {
            Ok(false) => return true,
            Ok(true) => Ok(()),
            Err(error) => Err(error),
        };
        self.reply.send(answer);
        false
    }

    fn is_reached(&mut self, map: &Map, max_epoch: u64) -> Result<bool, ClusterError> {
        let is_asked = self.progress == Progress::Asked;
        let needs = |span: &Span, epochs: u64| match map.shards.get(span) {
            None => Err(ClusterError::NoSuchShard { span: span.clone() }),
            Some(record) if record.epoch + epochs > max_epoch => {
                Err(ClusterError::OutOfEpochs { span: span.clone() })
            }
            Some(_) => Ok(false),
        };
        let pinned = |span: &Span| ClusterError::Pinned { span: span.clone() };
        // A shard that is gone was served first, since only such a shard can be split or merged.
        let has_settled = |span: &Span| {
            map.shards.get(span).is_none_or(|record| {
                matches!(
                    record.phase,
                    Phase::Served | Phase::Offered(_) | Phase::Departing(_)
                )
            })
        };
        match &self.goal {
            Goal::Rebalanced if !is_asked => Ok(false),
            Goal::Served | Goal::Rebalanced if map.is_uneven || !map.is_quiet(max_epoch) => {
                Ok(false)
            }
            Goal::Served | Goal::Rebalanced => match map.orphans().next() {
                Some(exhausted) => needs(&exhausted.span, 1),
                None => Ok(true),
            },
            Goal::Unpinned(span) => match map.shards.get(span) {
                Some(record) => Ok(record.pin.is_none() || is_asked),
                None => needs(span, 0),
            },
            Goal::Moved(Move {
                span,
                address,
                pins,
            }) => {
                let record = map.shards.get(span);
                let target = map.member_at(address);
                let pin = pin_of(map, span);
                if self.progress == Progress::New && pin != Some(address) {
                    match (pins, target) {
                        (true, Some(target)) => {
                            let is_there = record.is_some_and(|record| record.owner == target);
                            return needs(span, if is_there { 0 } else { 2 });
                        }
                        (false, _) if pin.is_some() => return Err(pinned(span)),
                        _ => {}
                    }
                }
                if let Some(record) = record.filter(|record| Some(record.owner) == target) {
                    self.progress = Progress::Arrived(record.owner);
                }
                if let Progress::Arrived(owner) = self.progress {
                    // One read can bring both the end of the target and the takeover.
                    if record.is_some_and(|record| record.owner != owner || map.is_orphan(record)) {
                        return Err(ClusterError::CalledOff);
                    }
                    return Ok(has_settled(span));
                }
                match (record.map(|record| record.phase), target) {
                    (Some(Phase::Offered(to) | Phase::Departing(to)), Some(target))
                        if to == target =>
                    {
                        self.progress = Progress::Asked;
                        Ok(false)
                    }
                    (Some(Phase::Departing(_) | Phase::Changing), _) if is_asked => Ok(false),
                    _ if is_asked => Err(ClusterError::CalledOff),
                    (_, Some(_)) => needs(span, 2),
                    (_, None) => Err(ClusterError::NoSuchMember {
                        address: address.clone(),
                    }),
                }
            }
            Goal::Split(Halves { left, right, whole }) => {
                if is_asked || map.shards.get(left).and(map.shards.get(right)).is_some() {
                    return Ok(has_settled(left) && has_settled(right));
                }
                needs(whole, 1)
            }
            Goal::Merged(Halves { left, right, whole }) => {
                if is_asked || map.shards.get(whole).is_some() {
                    return Ok(has_settled(whole));
                }
                let owner = |span| map.shards.get(span).map(|record| record.owner);
                needs(left, 1)?;
                needs(right, if owner(left) == owner(right) { 1 } else { 2 })?;
                match (pin_of(map, left), pin_of(map, right)) {
                    (one, other) if one == other => Ok(false),
                    (one, _) => Err(pinned(if one.is_some() { left } else { right })),
                }
            }
        }
    }

    /// Records whether the draft is known to be in the log.
    pub(super) fn conclude(&mut self, is_appended: bool) {
        if self.progress == Progress::Drafted {
            self.progress = if is_appended {
                Progress::Asked
            } else {
                Progress::New
            };
        }
    }

    /// `Some` if it has written the deciding step.
    fn step(&self, map: &mut Map, max_epoch: u64) -> Option<()> {
        let ready = |map: &Map, span| {
            let record = map.shards.get(span).filter(|_| !map.is_uneven)?;
            (map.is_served(record) && record.epoch < max_epoch).then(|| record.clone())
        };
        let changed = |span: &Span, from: &Record, epoch: u64| Record {
            span: span.clone(),
            owner: from.owner,
            epoch: epoch + 1,
            phase: Phase::Changing,
            pin: from.pin.clone(),
        };
        match &self.goal {
            Goal::Served => return None,
            Goal::Rebalanced => map.is_uneven = true,
            Goal::Unpinned(span) => {
                let record = map.shards.get(span)?.clone();
                map.shards.put(Record {
                    pin: None,
                    ..record
                });
            }
            Goal::Moved(Move {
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
                    ready(map, span).filter(|record| is_free && record.can_move(max_epoch))?;
                    record.phase = Phase::Offered(target);
                }
                map.shards.put(record);
            }
            Goal::Split(Halves { left, right, whole }) => {
                let record = ready(map, whole)?;
                let halves = [left, right].map(|span| changed(span, &record, record.epoch));
                map.shards.extend(halves);
            }
            Goal::Merged(Halves { left, right, whole }) => {
                let left = ready(map, left)?;
                let right = ready(map, right)?;
                if left.pin != right.pin {
                    return None;
                }
                if left.owner != right.owner {
                    if right.can_move(max_epoch) && map.is_active(left.owner) {
                        map.shards.put(right.in_phase(Phase::Offered(left.owner)));
                    }
                    return None;
                }
                let merged = changed(whole, &left, left.epoch.max(right.epoch));
                map.shards.put(merged);
            }
        }
        Some(())
    }
}
