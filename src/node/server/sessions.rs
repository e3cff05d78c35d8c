//! The verdicts on the calls of a coordinator's session. Each node has its part of the session in
//! the engine, under its id, and each item names a span in which the session has leases.
//!
//! A heartbeat prolongs that part, *then* checks that the shard still serves. An export stops the
//! shard, *then* reads the session's deadline. So a verdict holds on the next node too.

use super::serve::{Serving, done};
use crate::engine::seam::Op;
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::holder_records::Piece;
use crate::node::wire::leases::{InSession, LeaseOp};
use crate::node::wire::{Digest, Found, Verdict};
use crate::queue::SessionCore;
use crate::sync::Arc;
use crate::types::{HolderId, Nanos, Tick};

/// The positions of a session's leases in their order, each with the digest of its lease.
type Leases = Vec<(Box<[u8]>, Digest)>;

impl Serving<'_> {
    /// The node's part of the session, which lasts for that time at least.
    fn part_of_session(
        &self,
        id: HolderId,
        piece: &Piece<'_>,
        lasts: Nanos,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let time = &self.engine.time;
        let deadline = time.resumed(time.now(), lasts).unwrap_or(time.last_tick());
        let ttl = time.nearest_ttl(piece.item.ttl);
        self.engine.sessions().part_of(id, ttl, deadline)
    }

    /// Prepares the request for a lease in that session.
    pub(super) fn join_session(
        &self,
        piece: &Piece<'_>,
        session: &InSession,
    ) -> Result<(), AcquireError> {
        let id = HolderId::new(piece.item.id.owner(), session.number);
        let sessions = self.engine.sessions();
        let before = self.engine.sessions.with_id(id).map(|core| core.deadline());
        let core = self.part_of_session(id, piece, session.lasts)?;
        // `SessionOver` would say that this part has expired, and the request would come again.
        if core.is_closed_for_good() {
            return Err(AcquireError::Aborted { by: None });
        }
        sessions.record_in(&core, &piece.shard.span);
        if before != Some(core.deadline()) {
            self.prolong_arrived(&core);
        }
        Ok(())
    }

    /// Passes a new deadline on to the journals, and to the leases that have come from other nodes.
    fn prolong_arrived(&self, core: &Arc<SessionCore>) {
        self.engine
            .leases()
            .apply_to_arrived(core, Op::Renew(core.ttl));
        self.engine.sessions().note(core);
    }

    /// Carries out a call for the pieces of one session. A verdict has the digest of the leases
    /// that the call has reached.
    pub(super) fn call_session(&mut self, pieces: &[Piece<'_>], op: LeaseOp) {
        let engine = self.engine;
        let id = pieces[0].item.id;
        let lasts = match op {
            LeaseOp::KeepSession(Some(ttl)) => nanos(ttl),
            _ => Nanos::ZERO,
        };
        let Ok(core) = self.part_of_session(id, &pieces[0], lasts) else {
            return pieces
                .iter()
                .for_each(|piece| self.add(piece, Verdict::Later, false));
        };
        match op {
            LeaseOp::EndSession { .. } => {}
            LeaseOp::KeepSession(Some(_)) => self.prolong_arrived(&core),
            _ => _ = engine.leases().apply_to_arrived(&core, Op::Check),
        }
        let leases = self.leases_of(&core);
        if let LeaseOp::EndSession { unclean } = op {
            self.end_session(&core, pieces, unclean);
        }
        for piece in pieces {
            let horizon = self.horizon(piece).filter(|_| piece.is_served());
            let digest = Found::Digest(digest_in(&leases, piece));
            let verdict = match (horizon, op) {
                (None, _) => Verdict::Later,
                (Some(_), LeaseOp::EndSession { .. }) => done(Ok(digest)),
                // An operator has ended it.
                _ if core.is_closed_for_good() => done(Err(AcquireError::SessionOver)),
                (Some(horizon), _) => {
                    Verdict::Done(self.safe_until(digest, core.until().min(horizon)))
                }
            };
            self.add(piece, verdict, true);
        }
    }

    fn end_session(&self, core: &Arc<SessionCore>, pieces: &[Piece<'_>], unclean: bool) {
        let sessions = self.engine.sessions();
        // So that the shards refuse its late requests.
        for piece in pieces {
            sessions.record_in(core, &piece.shard.span);
        }
        sessions.end(core, unclean);
        sessions.note(core);
        self.engine
            .leases()
            .apply_to_arrived(core, Op::Close { unclean });
    }

    fn leases_of(&self, core: &SessionCore) -> Leases {
        if core.until() == Tick::ZERO {
            return vec![];
        }
        let mut all = core.book.lock().all_leases();
        all.sort_unstable();
        all.dedup();
        let routes = self.engine.node().routes;
        let mut leases = Leases::with_capacity(all.len());
        for lease in all {
            let mut digest = Digest::default();
            digest.add(lease, 0);
            leases.extend(routes.at(lease.0, None, |position| (position.into(), digest)));
        }
        leases.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        leases
    }
}

/// The digest of those that are in the span of the item, and in the shard of the piece.
fn digest_in(leases: &Leases, piece: &Piece<'_>) -> Digest {
    let mut digest = Digest::default();
    if let Some(span) = piece.item.target.place.to_span().within(&piece.shard.span) {
        let first = leases.partition_point(|(position, _)| &**position < span.start());
        let inside = leases[first..].iter();
        for (_, own) in inside.take_while(|(position, _)| span.has(position)) {
            digest.merge(*own);
        }
    }
    digest
}
