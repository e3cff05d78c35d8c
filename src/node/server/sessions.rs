//! The verdicts on the calls of a coordinator's groups (`client/groups.rs`). Each node has its
//! *part* of a group in the engine, as a session under the group's id. No call visits its leases,
//! but for its end.
//!
//! A reply has the *incarnation* of the part in the item's shard: a number that is new for each
//! part, epoch and span. So an expiry of the part, an import, a takeover, a split and a merge each
//! change it. Within one incarnation, a lease that was in the part stays there until its guard
//! gives it up, its `max_hold` ends, or a reply names it as departed.
//!
//! - A heartbeat prolongs the part, *then* checks that the shard still serves. An export stops the
//!   shard, *then* reads the part's deadline. So a verdict holds on the next node too.
//! - A verdict reads the part's deadline, *then* its departures, and *then* finds its lease there.
//!   So each lease that has not departed by that count has that deadline.

use xxhash_rust::xxh3::Xxh3;

use super::serve::{ServedRequest, done};
use crate::engine::seam::GuardOp;
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::holder_records::{LeaseCallFailure, ShardPiece};
use crate::node::wire::leases::{GroupPart, LeaseOp, LeaseStanding, PartHeartbeat, RequestSession};
use crate::node::wire::{OpResult, ShardVerdict};
use crate::queue::{Departures, SessionCore};
use crate::sync::Arc;
use crate::table::GrantId;
use crate::types::{HolderId, Key, Nanos, OwnerId, Tick};

impl ServedRequest<'_> {
    /// The node's part of the group, which lasts for that time at least.
    fn part(
        &self,
        id: HolderId,
        piece: &ShardPiece<'_>,
        lasts: Nanos,
        is_automatic: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let time = &self.engine.time;
        let deadline = time.resumed(time.now(), lasts).unwrap_or(time.last_tick());
        let ttl = time.nearest_ttl(piece.item.ttl);
        let sessions = self.engine.sessions();
        sessions.part_of_kind(id, ttl, deadline, is_automatic)
    }

    /// The same for a lease that is to enter it.
    fn part_for_lease(
        &self,
        id: HolderId,
        piece: &ShardPiece<'_>,
        lasts: Nanos,
        is_automatic: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let sessions = self.engine.sessions();
        let before = self.engine.sessions.with_id(id).map(|core| core.deadline());
        let core = self.part(id, piece, lasts, is_automatic)?;
        // `SessionOver` would say that this part has expired, and the request would come again.
        if core.is_closed_for_good() {
            return Err(AcquireError::Aborted { by: None });
        }
        sessions.record_in(&core, &piece.shard.span);
        if before != Some(core.deadline()) {
            sessions.note(&core);
        }
        Ok(core)
    }

    /// Prepares the request for a lease in that session.
    pub(super) fn join_session(
        &self,
        piece: &ShardPiece<'_>,
        session: &RequestSession,
    ) -> Result<(), AcquireError> {
        let id = HolderId::new(piece.item.id.owner(), session.number);
        self.part_for_lease(id, piece, session.lasts, false)
            .map(drop)
    }

    fn incarnation(&self, core: &SessionCore, piece: &ShardPiece<'_>) -> u64 {
        let span = &piece.shard.span;
        let epoch = self.engine.node().routes.map().epoch_of(span);
        let mut hasher = Xxh3::new();
        let start = span.start().len() as u64;
        for number in [self.engine.origin, core.id, epoch.0, start] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(span.start());
        hasher.update(span.end());
        hasher.digest()
    }

    /// `None` unless the lease is in the part.
    pub(super) fn standing(
        &self,
        core: &Arc<SessionCore>,
        piece: &ShardPiece<'_>,
        name: &GrantId,
        horizon: Tick,
    ) -> Option<LeaseStanding> {
        let lasts = self.time_until(core.until().min(horizon));
        let departures = core.departures(Departures::count);
        let cap = self.engine.queues().cap_in(name, core)?;
        Some(LeaseStanding {
            shard: piece.shard.span.clone(),
            incarnation: self.incarnation(core, piece),
            departures,
            lasts,
            cap: (cap < Tick::ENDLESS).then(|| self.time_until(cap)),
        })
    }

    /// Lets a lease enter the part of that group, or else renews it by its name.
    pub(super) fn keep_lease(
        &mut self,
        piece: &ShardPiece<'_>,
        heartbeat: PartHeartbeat,
        number: u64,
    ) {
        let engine = self.engine;
        let PartHeartbeat { ttl, is_automatic } = heartbeat;
        let owner = if is_automatic {
            OwnerId::default()
        } else {
            piece.item.id.owner()
        };
        let id = HolderId::new(owner, number);
        let core = match self.part_for_lease(id, piece, heartbeat.lasts(), is_automatic) {
            Err(AcquireError::Aborted { .. }) => {
                return self.add(piece, done(Err(AcquireError::SessionOver)), true);
            }
            opened => opened.ok(),
        };
        let _pin = self.pin(piece);
        let name = piece.name(engine);
        let enter = |core| piece.while_served(|| Ok(engine.queues().enter_part(&name, core)));
        let core = core.as_ref().filter(|&core| enter(core).unwrap_or(false));
        // Also while the term has lapsed: it may be back in time.
        let confirmed = piece.confirm_hold(engine, ttl.filter(|_| core.is_none()));
        self.judge_lease(piece, |this, horizon| {
            let lease = confirmed?;
            let standing = core.and_then(|core| this.standing(core, piece, &name, horizon));
            if !piece.is_served() {
                return Err(LeaseCallFailure::Later);
            }
            Ok(this.found_hold(name.hold, &lease, standing, horizon))
        });
    }

    /// Carries out a call for the pieces of one group.
    pub(super) fn call_group(&mut self, pieces: &[ShardPiece<'_>], op: &LeaseOp) {
        let heartbeat = match *op {
            LeaseOp::KeepGroup(heartbeat) => heartbeat,
            _ => PartHeartbeat::default(),
        };
        let first = &pieces[0];
        let lasts = heartbeat.lasts();
        let Ok(core) = self.part(first.item.id, first, lasts, heartbeat.is_automatic) else {
            return pieces
                .iter()
                .for_each(|piece| self.add(piece, ShardVerdict::Later, false));
        };
        if let LeaseOp::EndSession { unclean } = *op {
            self.end_session(&core, pieces, unclean);
        } else if lasts > Nanos::ZERO {
            self.engine.sessions().note(&core);
        }
        let until = core.until();
        for piece in pieces {
            let part = OpResult::Part(Box::new(self.describe_part(&core, piece)));
            let horizon = self.horizon(piece).filter(|_| piece.is_served());
            let verdict = match (horizon, op) {
                (None, _) => ShardVerdict::Later,
                (Some(_), LeaseOp::EndSession { .. }) => done(Ok(part)),
                // An operator has ended it.
                _ if core.is_closed_for_good() => done(Err(AcquireError::SessionOver)),
                (Some(horizon), _) => ShardVerdict::Done(self.safe_until(part, until.min(horizon))),
            };
            self.add(piece, verdict, true);
        }
    }

    /// The step of the item is the number of departures that its coordinator knows.
    fn describe_part(&mut self, core: &SessionCore, piece: &ShardPiece<'_>) -> GroupPart {
        let routes = self.engine.node().routes;
        let seen = piece.item.step;
        let (departures, mut departed) = core.departures(|all| (all.count(), all.since(seen)));
        if let Some(keys) = &mut departed {
            // The name of a key may have gone with its lease.
            let is_here = |position: &[u8]| piece.shard.span.has(position);
            keys.retain(|&key| routes.at(key, None, is_here) != Some(false));
        }
        let size = departed.as_ref().map_or(0, Vec::len) * size_of::<Key>();
        let room = self.room.checked_sub(size);
        self.room = room.unwrap_or(self.room);
        GroupPart {
            incarnation: self.incarnation(core, piece),
            departures,
            departed: room.and(departed),
        }
    }

    fn end_session(&self, core: &Arc<SessionCore>, pieces: &[ShardPiece<'_>], unclean: bool) {
        let sessions = self.engine.sessions();
        // So that the shards refuse its late requests.
        for piece in pieces {
            sessions.record_in(core, &piece.shard.span);
        }
        sessions.end(core, unclean);
        sessions.note(core);
        // Those that could not enter the part at their import.
        let leases = self.engine.leases();
        leases.apply_to_arrived(core, GuardOp::Close { unclean });
    }
}

impl PartHeartbeat {
    fn lasts(self) -> Nanos {
        self.ttl.map_or(Nanos::ZERO, nanos)
    }
}
