//! The leases of sessions. A session lives on its own node, and has a *part* on each node that has
//! some of its leases (`server/sessions.rs`). Each lease is a holder, so one that is lost leaves
//! the others alone.
//!
//! A heartbeat names the shards, and each answers with a digest of the leases that it has
//! prolonged. Where that differs, the leases of that shard are renewed by name, which finds those
//! that are lost. The session is prolonged only when all have answered, so one that is cut off
//! expires. The answer to its end has such a digest too. Where that differs, the leases are
//! ended by name.
//!
//! A request carries the session's deadline, with that of each heartbeat that has begun. A later
//! heartbeat names the request's position, and the request then checks that it has arrived.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use super::calls::Outcome;
use super::heartbeats::Caller;
use super::holder::{Holder, Kind};
use super::tasks::Running;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{
    Answer, Confirmation, Confirmed, Detail, Place, SessionOp, Target,
};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::leases::{InSession, LeaseOp};
use crate::node::wire::{Digest, Found, Item, Op};
use crate::queue::SessionCore;
use crate::routing::{Span, SpanMap};
use crate::sync::Arc;
use crate::table::BY_TOKEN;
use crate::types::{HolderId, Key, Loss, Nanos, Tick, Timestamp, Token};

/// By the ids of their cores.
pub(super) type Sessions = BTreeMap<u64, Members>;

/// The leases of a session, and its acquisitions under way.
pub(super) struct Members {
    /// That of its parts.
    id: HolderId,
    holders: BTreeMap<HolderId, (Arc<Holder>, Place)>,
    /// The shards that have granted its leases, as they were then.
    shards: SpanMap<()>,
    /// How many have begun.
    heartbeats: u64,
    /// The latest deadline that one of them has asked for.
    promised: Tick,
    /// Ends the leases when the session expires.
    expiry: Option<Running>,
}

/// The holders that one item of a call stands for.
#[derive(Default)]
struct Group {
    /// Those whose leases are in the node's part of the session.
    holders: Vec<Arc<Holder>>,
    /// A lease with several holds comes several times.
    leases: Vec<(Key, Token)>,
}

/// A call for all leases of a session.
#[derive(Default)]
struct Round {
    items: Vec<Item>,
    /// One for each item.
    groups: Vec<Group>,
}

impl Group {
    /// Whether the node's part of the session has had these leases, and no others.
    fn is_reached_by(&mut self, outcome: &Outcome) -> bool {
        self.leases.sort_unstable();
        self.leases.dedup();
        let mut digest = Digest::default();
        for &lease in &self.leases {
            digest.add(lease, 0);
        }
        matches!(outcome.result, Ok(Found::Digest(found)) if found == digest)
    }
}

impl Holder {
    pub(super) fn session(&self) -> Option<&Arc<SessionCore>> {
        match &self.kind {
            Kind::Lease { session, .. } => session.as_ref(),
            Kind::Transaction => None,
        }
    }

    pub(super) fn session_deadline(&self) -> Timestamp {
        self.session()
            .map_or(NEVER, |session| self.coordinator.safe_end(session))
    }

    pub(super) fn is_session_over(&self) -> bool {
        self.session()
            .is_some_and(|session| self.coordinator.is_over(session))
    }

    /// A session ends, *then* takes its members. A holder joins, *then* checks the session.
    #[inline]
    pub(super) fn join_session(self: &Arc<Self>, targets: &[Target]) {
        if let (Some(session), [target]) = (self.session(), targets) {
            let id = self.state.lock().id;
            if let Some(members) = self.coordinator.sessions.lock().get_mut(&session.id) {
                let member = (Arc::clone(self), target.place.clone());
                members.holders.insert(id, member);
            }
        }
    }

    pub(super) fn leave_session(&self) {
        let Some(session) = self.session() else {
            return;
        };
        let id = self.state.lock().id;
        let mut sessions = self.coordinator.sessions.lock();
        let left = sessions
            .get_mut(&session.id)
            .and_then(|members| members.holders.remove(&id));
        drop(sessions);
        drop(left);
    }

    /// Notes the shard that has granted its lease in the session.
    pub(super) fn note_shard(&self, shard: &Span) {
        let mut sessions = self.coordinator.sessions.lock();
        if let Some(members) = self.session().and_then(|own| sessions.get_mut(&own.id)) {
            for piece in members.shards.missing(shard) {
                members.shards.insert(piece, ());
            }
        }
    }

    /// Makes a new lease last as long as its session, if a heartbeat has begun since its request.
    pub(super) async fn catch_up_with_session(
        self: &Arc<Self>,
        heartbeats: u64,
    ) -> Result<(), TransactionError> {
        let coordinator = &self.coordinator;
        let Some(session) = self.session() else {
            return Ok(());
        };
        let missed = {
            let sessions = coordinator.sessions.lock();
            let members = sessions.get(&session.id);
            let missed = members.filter(|own| own.heartbeats > heartbeats);
            missed.map(|own| (own.id, own.promised))
        };
        let Some((id, promised)) = missed else {
            return Ok(());
        };
        let ttl = coordinator
            .start_of(promised)
            .saturating_duration_since(coordinator.now());
        let items = self.begin_call(&Op::Confirm(None))?;
        if let Some(own) = items.first() {
            let item = coordinator.item_for(id, session, own.target.place.clone());
            let op = Op::Lease(LeaseOp::KeepSession(Some(ttl)));
            if coordinator.ask_one(op, &item).await.result.is_err() {
                return Err(TransactionError::Unanswered);
            }
        }
        let op = Op::Confirm(Some(ttl.max(coordinator.tick)));
        self.ask_all(coordinator.call_timeout(), op).await.map(drop)
    }
}

impl Coordinator {
    fn start_of(&self, tick: Tick) -> Timestamp {
        Timestamp::from_nanos(tick.0.saturating_mul(self.tick.as_nanos() as u64))
    }

    /// No part of the session expires before this, whatever the rate of its node's clock is.
    fn safe_end(&self, session: &SessionCore) -> Timestamp {
        let end = self.start_of(session.deadline());
        end.saturating_minus(self.drift.of(nanos(session.ttl)))
    }

    /// The time until which the session and its leases are known to be safe.
    pub(super) fn deadline_of(&self, session: &SessionCore) -> Timestamp {
        let of_leases = self.deadlines_in(session).into_iter();
        of_leases.fold(self.safe_end(session), Ord::min)
    }

    fn is_over(&self, session: &SessionCore) -> bool {
        session.is_over(self.present_tick())
    }

    fn present_tick(&self) -> Tick {
        Tick(self.now().as_nanos() / self.tick.as_nanos() as u64)
    }

    /// The id of the session's parts.
    pub(super) fn id_of_session(&self, session: &SessionCore) -> HolderId {
        let new = || self.new_id(session.owner).number();
        let mut book = session.book.lock();
        HolderId::new(
            session.owner,
            *book.coordinated_number.get_or_insert_with(new),
        )
    }

    /// What a request says about its session, and the number of heartbeats that this covers.
    pub(super) fn open_session(self: &Arc<Self>, session: &Arc<SessionCore>) -> (InSession, u64) {
        let mut sessions = self.sessions.lock();
        let is_new = !sessions.contains_key(&session.id);
        let members = sessions.entry(session.id).or_insert_with(|| Members {
            id: self.id_of_session(session),
            holders: BTreeMap::new(),
            shards: SpanMap::default(),
            heartbeats: 0,
            promised: Tick::ZERO,
            expiry: None,
        });
        let options = InSession {
            number: members.id.number(),
            lasts: Nanos::ZERO,
            until: self.start_of(members.promised.max(session.deadline())),
        };
        let heartbeats = members.heartbeats;
        drop(sessions);
        if is_new {
            let mut expiry = Some(self.run(Arc::clone(self).expire(Arc::clone(session))));
            if let Some(members) = self.sessions.lock().get_mut(&session.id) {
                std::mem::swap(&mut members.expiry, &mut expiry);
            }
        }
        (options, heartbeats)
    }

    async fn expire(self: Arc<Self>, session: Arc<SessionCore>) {
        while !self.is_over(&session) && self.sleep_until(self.start_of(session.deadline())).await {
        }
        // The thread that ends it early ends its leases too.
        if self.start_of(session.deadline()) <= self.now() || self.is_closed() {
            self.end_session(&session, false);
        }
    }

    /// The known deadline of each lease of a session that is not lost. One with a `max_hold` may
    /// end before its session, so it sets no limit to that. Nor does one that its caller has not
    /// got yet.
    pub(super) fn deadlines_in(&self, session: &SessionCore) -> Vec<Timestamp> {
        let sessions = self.sessions.lock();
        let members = sessions.get(&session.id).into_iter();
        let holders = members.flat_map(|members| members.holders.values());
        let holders: Vec<_> = holders.map(|(own, _)| Arc::clone(own)).collect();
        drop(sessions);
        let mut leases = BTreeMap::new();
        for holder in holders {
            let state = holder.state.lock();
            if let (Ok(()), Some(grant)) = (state.check(), state.locks.last()) {
                let is_limit = !holder.has_max_hold() && state.is_listed();
                let until = if is_limit { state.until } else { NEVER };
                leases.insert((grant.key, state.newest_token()), until);
            }
        }
        leases.into_values().collect()
    }

    fn item_for(&self, id: HolderId, session: &SessionCore, place: Place) -> Item {
        let target = Target {
            key: Key::from_raw(0),
            place,
            detail: Detail::None,
        };
        Item {
            id,
            ttl: session.ttl,
            ..self.item_of(target, Token::NONE, BY_TOKEN)
        }
    }

    /// Sorts these members by their shards. A request under way has its own position.
    fn round(
        &self,
        session: &SessionCore,
        id: HolderId,
        members: Vec<(Arc<Holder>, Place, Option<Span>)>,
    ) -> Round {
        let mut round = Round::default();
        let mut groups = BTreeMap::<Box<[u8]>, (Place, Group)>::new();
        for (holder, place, shard) in members {
            let state = holder.state.lock();
            let key = state.locks.last().map(|grant| grant.key);
            let lease = key.zip(state.newest_token());
            drop(state);
            let start = shard.as_ref().map_or(place.start(), Span::start);
            if !groups.contains_key(start) {
                let place = shard.clone().map_or_else(|| place.clone(), Place::of);
                groups.insert(start.into(), (place, Group::default()));
            }
            if let (Some(lease), Some((_, group))) = (lease, groups.get_mut(start)) {
                group.leases.push(lease);
                group.holders.push(holder);
            }
        }
        for (place, group) in groups.into_values() {
            round.items.push(self.item_for(id, session, place));
            round.groups.push(group);
        }
        round
    }

    pub(super) fn on_session(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
        op: SessionOp,
    ) -> Confirmation {
        let deadline = match op {
            SessionOp::End => return self.end_session(session, !session.was_closed()),
            SessionOp::KeepAlive(deadline) => deadline,
            SessionOp::Check => Tick::ZERO,
        };
        if !self.is_over(session) {
            self.open_session(session);
        }
        let mut sessions = self.sessions.lock();
        let mut round = None;
        if let Some(members) = sessions.get_mut(&session.id) {
            members.heartbeats += u64::from(deadline > Tick::ZERO);
            members.promised = members.promised.max(deadline);
            round = Some((members.id, members.list()));
        }
        drop(sessions);
        let round = round.map(|(id, members)| self.round(session, id, members));
        let (answer, mut caller) = Caller::new();
        let coordinator = Arc::clone(self);
        let session = Arc::clone(session);
        self.start(Box::pin(async move {
            let ttl = (deadline > Tick::ZERO).then_some(session.ttl);
            let round = round.unwrap_or_default();
            let answered = coordinator.confirm_round(round, ttl, &mut caller).await;
            if answered == Err(TransactionError::Ended) {
                coordinator.fail_session(&session);
            }
            caller.tell(coordinator.conclude(&session, deadline, answered));
        }));
        answer
    }

    /// Returns whether all answers are durable. The caller is told when the call timeout has
    /// passed.
    async fn confirm_round(
        &self,
        round: Round,
        ttl: Option<Duration>,
        caller: &mut Caller,
    ) -> Result<bool, TransactionError> {
        let Round { items, mut groups } = round;
        let op = Op::Lease(LeaseOp::KeepSession(ttl));
        let mut call = self.call(op.clone(), None, &items, self.heartbeat_timeout(&op));
        let overdue = |_: &[Outcome]| caller.tell(Err(TransactionError::Unanswered));
        let outcomes = self.await_heartbeat(&mut call, &op, overdue).await;
        drop(call);
        let mut errors = outcomes.iter().filter_map(|own| own.result.as_ref().err());
        if errors.any(|error| **error == AcquireError::SessionOver) {
            return Err(TransactionError::Ended);
        }
        let mut answered = Ok(true);
        let mut by_name = vec![];
        for (group, outcome) in groups.iter_mut().zip(&outcomes) {
            match &outcome.result {
                Ok(_) if group.is_reached_by(outcome) => {
                    answered = answered.map(|all| all && outcome.is_durable);
                    for holder in group.holders.drain(..) {
                        // The digest says nothing about a `max_hold`.
                        if holder.has_max_hold() {
                            by_name.push(holder);
                        } else {
                            holder.note_heartbeat(&op, outcome);
                        }
                    }
                }
                Ok(_) => by_name.append(&mut group.holders),
                Err(_) if self.is_closed() => answered = Err(TransactionError::Closed),
                Err(_) => answered = Err(TransactionError::Unanswered),
            }
        }
        let overdue = || caller.tell(Err(TransactionError::Unanswered));
        let named = self.confirm_each(&by_name, ttl, overdue).await;
        Ok(answered? & named?)
    }

    /// If all shards have answered, the session lasts until the `deadline`.
    fn conclude(
        &self,
        session: &SessionCore,
        deadline: Tick,
        answered: Result<bool, TransactionError>,
    ) -> Result<Confirmed, TransactionError> {
        if answered.is_ok() {
            session.keep_alive(self.present_tick(), deadline);
        }
        if self.is_over(session) {
            return Err(TransactionError::Ended);
        }
        Ok(Confirmed {
            until: Some(self.deadline_of(session)),
            is_durable: answered?,
        })
    }

    /// Ends a session that a shard has called over: an operator has ended it there.
    #[cold]
    pub(super) fn fail_session(self: &Arc<Self>, session: &Arc<SessionCore>) {
        if !self.is_over(session) {
            self.host.fail_session(session);
            self.end_session(session, true);
        }
    }

    /// Ends the leases and the acquisitions of a session that is over. If it has expired, the
    /// shards end its leases by themselves (invariant 5).
    fn end_session(self: &Arc<Self>, session: &SessionCore, has_failed: bool) -> Confirmation {
        let ended = Confirmed {
            until: None,
            is_durable: true,
        };
        let Some(mut members) = self.sessions.lock().remove(&session.id) else {
            return Answer::ready(Ok(ended));
        };
        let is_closed = session.was_closed();
        let has_failed = has_failed && self.now() < self.start_of(session.deadline());
        let mut round = self.round(session, members.id, members.list());
        if !is_closed && !has_failed {
            round.items.clear();
        }
        // The requests under way are given up by name.
        let mut named = vec![];
        let mut of_groups = BTreeMap::new();
        for (id, (holder, _)) in &members.holders {
            let (own, _) = holder.take_all(TransactionError::Ended, Loss::SessionOver);
            if own.iter().any(|own| own.token != Token::NONE) {
                of_groups.insert(*id, own);
            } else {
                named.extend(own);
            }
        }
        let ttl = session.ttl;
        let aborted = self.give_up(Op::Abort, None, named, ttl, || ());
        let this = Arc::clone(self);
        let end = move || async move {
            let op = Op::Lease(LeaseOp::EndSession {
                unclean: !is_closed,
            });
            let outcomes = this
                .call(op, None, &round.items, this.persistence(ttl))
                .await;
            let mut named = vec![];
            for (group, outcome) in round.groups.iter_mut().zip(&outcomes) {
                if is_closed && outcome.result.is_ok() && !group.is_reached_by(outcome) {
                    let ids = group.holders.iter().map(|own| own.state.lock().id);
                    named.extend(ids.filter_map(|id| of_groups.remove(&id)).flatten());
                }
            }
            match this.give_up(Op::Abort, None, named, ttl, || ()).await {
                // The end of the session has reached it after all.
                Ok(()) | Err(TransactionError::Lost { .. }) => {}
                Err(error) => return Err(error),
            }
            aborted.await?;
            let is_answered = outcomes.iter().all(|outcome| outcome.result.is_ok());
            is_answered
                .then_some(ended)
                .ok_or(TransactionError::Unanswered)
        };
        let ending = self.spawn_clean_up(Err(TransactionError::Closed), end);
        let this = Arc::clone(self);
        self.spawn(Err(TransactionError::Closed), move || async move {
            let ended = this.within(this.call_timeout(), ending).await;
            ended.unwrap_or(Err(TransactionError::Unanswered))
        })
    }
}

impl Members {
    /// Each holder with its position and its shard. It forgets the shards that have none.
    fn list(&mut self) -> Vec<(Arc<Holder>, Place, Option<Span>)> {
        let mut used = SpanMap::default();
        let mut listed = Vec::with_capacity(self.holders.len());
        for (holder, place) in self.holders.values() {
            let shard = self.shards.find(place.start()).map(|own| own.0.clone());
            if let Some(span) = shard.as_ref().filter(|span| used.get(span).is_none()) {
                used.insert(span.clone(), ());
            }
            listed.push((Arc::clone(holder), place.clone(), shard));
        }
        self.shards = used;
        listed
    }
}

impl Holder {
    /// Takes the answer of a shard whose part of the session has the lease.
    fn note_heartbeat(&self, op: &Op, outcome: &Outcome) {
        let Ok([item]) = <[Item; 1]>::try_from(self.items()) else {
            return;
        };
        let outcome = Outcome {
            result: Ok(Found::Nothing),
            ..outcome.clone()
        };
        // A loss is the guard's to report.
        let _ = self.end_call(op, slice::from_ref(&item), slice::from_ref(&outcome));
    }
}
