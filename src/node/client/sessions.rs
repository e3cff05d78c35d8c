//! Sessions. A session lives on its own node, and its leases are a group (`groups.rs`).
//!
//! It is prolonged only when the shards of all its leases have answered, so one that is cut off
//! expires. The answer to its end has the incarnation of each part. Where that differs from the
//! cohort's, the leases are ended by name.
//!
//! With `auto_renew`, the session's timer on its own node begins the heartbeats
//! (`engine/session/renewal.rs`).
//!
//! A request carries the latest deadline that a heartbeat has asked for. A later heartbeat goes to
//! the request's node too, but does not wait for that. So unless the grant joins a cohort that is
//! there, the request catches up with that heartbeat by a call of its own.

use std::collections::BTreeSet;

use super::calls::CallArguments;
use super::calls::ItemOutcome;
use super::groups::{GroupName, GroupRoster, HeartbeatRound, LeaseGroup, RoundTally};
use super::holder::{CoordinatedHolder, GuardKind, slack};
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{
    Answer, Confirmation, Confirmed, CoordinatedTarget, SessionOp, TargetPlace,
};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::leases::{LeaseOp, RequestSession};
use crate::node::wire::{OpResult, RequestItem, RequestOp};
use crate::queue::{EndSignal, SessionCore, add_watch};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{HolderId, Loss, Nanos, Tick, Timestamp, Token};

const ENDED: Confirmed = Confirmed {
    until: None,
    is_durable: true,
};

/// The leases that one item of a session's end stands for.
struct Reached {
    /// That of their cohort.
    incarnation: Option<u64>,
    leases: Vec<RequestItem>,
}

impl CoordinatedHolder {
    pub(super) fn session(&self) -> Option<&Arc<SessionCore>> {
        match &self.kind {
            GuardKind::Lease { session, .. } => session.as_ref(),
            GuardKind::Transaction => None,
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
    pub(super) fn join_session(
        self: &Arc<Self>,
        targets: &[CoordinatedTarget],
        asked: Option<RequestSession>,
    ) {
        if let (Some(session), [target], Some(asked)) = (self.session(), targets, asked)
            && let Some(group) = self.coordinator.group_of(session)
        {
            let carried = self.coordinator.tick_of(asked.until);
            (group.roster.lock()).add_asking(self, target, carried);
        }
    }

    /// Takes the grant of a lease, if it is in a session.
    #[inline]
    pub(super) fn enter_session(&self, outcome: &ItemOutcome) {
        if let Some(group) = self.session().and_then(|_| self.group()) {
            let ttl = nanos(self.ttl).min(self.session_deadline().nanos_since(outcome.sent));
            group.admit(&self.share(), outcome, ttl, true);
        }
    }

    /// Makes a new lease last as long as its session, if it has missed a heartbeat.
    pub(super) async fn catch_up_with_session(self: &Arc<Self>) -> Result<(), TransactionError> {
        let coordinator = &self.coordinator;
        let Some(group) = self.group() else {
            return Ok(());
        };
        let Some(promised) = group.roster.lock().missed_by(self) else {
            return Ok(());
        };
        let left = (coordinator.start_of(promised)).saturating_duration_since(coordinator.now());
        let ttl = Some(left.max(coordinator.tick));
        let op = group.op_by_name(ttl);
        let items = self.begin_call(&op)?;
        let call = coordinator.call(op, None, &items, coordinator.call_timeout());
        let outcomes = call.await;
        let [outcome] = &outcomes[..] else {
            return Err(TransactionError::Ended);
        };
        if matches!(&outcome.result, Err(error) if **error == AcquireError::SessionOver) {
            return Err(TransactionError::Aborted { by: None });
        }
        group.take_by_name(self, ttl, &items, outcome).map(drop)
    }

    fn end_with_session(&self) -> Vec<RequestItem> {
        self.take_all(TransactionError::Ended, Loss::SessionOver).0
    }
}

impl Coordinator {
    pub(super) fn start_of(&self, tick: Tick) -> Timestamp {
        Timestamp::from_nanos(tick.0.saturating_mul(self.tick.as_nanos() as u64))
    }

    fn tick_of(&self, time: Timestamp) -> Tick {
        Tick(time.as_nanos() / self.tick.as_nanos() as u64)
    }

    /// No part of the session expires before this, whatever the rate of its node's clock is.
    pub(super) fn safe_end(&self, session: &SessionCore) -> Timestamp {
        let end = self.start_of(session.deadline());
        end.saturating_minus(self.drift.of(nanos(session.ttl)))
    }

    /// The time until which the session and its leases are known to be safe.
    pub(super) fn deadline_of(&self, session: &SessionCore) -> Timestamp {
        let group = self.group_of(session);
        let of_leases = group.map_or(NEVER, |group| group.roster.lock().until());
        of_leases.min(self.safe_end(session))
    }

    pub(super) fn is_over(&self, session: &SessionCore) -> bool {
        session.is_over(self.tick_of(self.now()))
    }

    /// The loss of a session whose known deadline has passed. That is a little before its own.
    pub(super) fn loss_of(&self, session: &SessionCore) -> Loss {
        if session.is_capped()
            && self.safe_end(session) <= self.now().saturating_add(slack(session.ttl))
        {
            Loss::MaxHold
        } else {
            Loss::SessionOver
        }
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

    fn group_of(&self, session: &SessionCore) -> Option<Arc<LeaseGroup>> {
        let name = GroupName::Session(session.id);
        self.groups.lock().get(&name).cloned()
    }

    fn open_group(self: &Arc<Self>, session: &Arc<SessionCore>) -> Arc<LeaseGroup> {
        if let Some(group) = self.group_of(session) {
            return group;
        }
        let id = self.id_of_session(session);
        let new = Arc::new(LeaseGroup::new(id, session.ttl, Some(Arc::clone(session))));
        let name = GroupName::Session(session.id);
        let group = Arc::clone(self.groups.lock().entry(name).or_insert(new));
        group.tend_by(self, self.safe_end(session));
        group
    }

    /// What a request says about its session.
    pub(super) fn open_session(self: &Arc<Self>, session: &Arc<SessionCore>) -> RequestSession {
        let group = self.open_group(session);
        let promised = group.roster.lock().promised;
        RequestSession {
            number: group.id.number(),
            lasts: Nanos::ZERO,
            until: self.start_of(promised.max(session.deadline())),
        }
    }

    /// Sets the signal when the known deadline of the session has passed.
    pub(super) fn watch_session(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
        signal: &Arc<EndSignal>,
    ) {
        // The end of the session has set it.
        if signal.get().is_some() {
            return;
        }
        let until = self.deadline_of(session);
        if until <= self.now() {
            signal.set(self.loss_of(session));
            return;
        }
        let group = self.open_group(session);
        let watch = Arc::downgrade(signal);
        add_watch(&mut group.roster.lock().watches, watch, |watch| watch);
        group.tend_by(self, until);
    }

    /// The number of the session's leases. The holds of one lease count once.
    pub(super) fn leases_in(&self, session: &SessionCore) -> usize {
        let Some(group) = self.group_of(session) else {
            return 0;
        };
        let roster = group.roster.lock();
        let mut count = roster.len;
        let keys: BTreeSet<_> = roster.further_holds.iter().map(|name| name.0).collect();
        drop(roster);
        for key in keys {
            let mut leases = BTreeSet::new();
            for holder in self.leases_of(key, session.owner) {
                let is_member = holder.group().is_some_and(|own| own.id == group.id);
                if is_member && !leases.insert(holder.state.lock().newest_token()) {
                    count = count.saturating_sub(1);
                }
            }
        }
        count
    }

    pub(super) fn on_session(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
        op: SessionOp,
    ) -> Confirmation {
        let (ttl, deadline) = match op {
            SessionOp::End => return self.end_session(session, !session.was_closed()),
            _ if self.is_over(session) => return Answer::ready(Err(TransactionError::Ended)),
            SessionOp::KeepAlive(deadline) if deadline <= session.cap() => {
                (Some(session.ttl), deadline)
            }
            // The shards don't know the cap, so the last heartbeat asks for less.
            SessionOp::KeepAlive(_) if !session.is_capped() => {
                let left = (self.start_of(session.cap())).saturating_duration_since(self.now());
                (Some(left.min(session.ttl).max(self.tick)), session.cap())
            }
            SessionOp::KeepAlive(_) | SessionOp::Check => (None, Tick::ZERO),
        };
        let (answer, round) = HeartbeatRound::new(&self.open_group(session), ttl, Some(deadline));
        round.begin(self);
        answer
    }

    /// If all shards have answered, the session lasts until the `deadline`.
    pub(super) fn conclude(
        &self,
        session: &SessionCore,
        deadline: Tick,
        answered: Result<bool, TransactionError>,
    ) -> Result<Confirmed, TransactionError> {
        if self.is_closed() {
            return Err(TransactionError::Closed);
        }
        if answered.is_ok() {
            session.keep_alive(self.tick_of(self.now()), deadline);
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
    /// shards end its leases by themselves ("no timed release" in `client.rs`).
    pub(super) fn end_session(
        self: &Arc<Self>,
        session: &SessionCore,
        has_failed: bool,
    ) -> Confirmation {
        let Some(group) = self.groups.lock().remove(&GroupName::Session(session.id)) else {
            return Answer::ready(Ok(ENDED));
        };
        // A waiter that is woken would withdraw by itself, in any order.
        let _postponed = postpone();
        group.alarm.clear(self);
        let roster = std::mem::replace(&mut *group.roster.lock(), GroupRoster::new());
        let (mut items, reached, requests) = self.take_members(&group, roster);
        let is_closed = session.was_closed();
        let has_failed = has_failed && self.now() < self.start_of(session.deadline());
        if !is_closed && !has_failed {
            items.clear();
        }
        let (answer, tally) = RoundTally::new();
        let tally = Arc::new(tally);
        let overdue = Arc::clone(&tally);
        let timer = self.set_timer(self.now().saturating_add(self.call_timeout()), move |_| {
            overdue.tell(Err(TransactionError::Unanswered));
        });
        for _ in &requests {
            tally.begin();
        }
        let end = move |this: &Arc<Self>, ended: Result<(), TransactionError>| {
            if let Some(answered) = tally.end(ended.map(|()| true)) {
                this.cancel_timer(timer);
                tally.tell(answered.map(|_| ENDED));
            }
        };
        let ttl = session.ttl;
        let withdrawn = end.clone();
        let unclean = !is_closed;
        let order = CallArguments {
            op: RequestOp::Lease(LeaseOp::EndSession { unclean }),
            earlier: None,
            items,
            timeout: self.persistence(ttl),
            cleans_up_since: Some(self.now()),
        };
        self.begin_call(order, move |this, _, outcomes| {
            let mut answered = Ok(());
            let mut missed = vec![];
            for (mut own, outcome) in reached.into_iter().zip(outcomes) {
                match outcome.result {
                    Ok(OpResult::Part(part)) if own.incarnation == Some(part.incarnation) => {}
                    Ok(_) if unclean => {}
                    Ok(_) => missed.append(&mut own.leases),
                    Err(_) => answered = Err(TransactionError::Unanswered),
                }
            }
            this.give_up_then(
                RequestOp::Abort,
                None,
                missed,
                ttl,
                move |this, ended| match ended {
                    // The end of the session has reached it after all.
                    Ok(()) | Err(TransactionError::Lost { .. }) => end(this, answered),
                    Err(error) => end(this, Err(error)),
                },
            );
        });
        // After the leases have ended, or a waiter behind one of these could join them. The last
        // one first, so that none of them is granted because another one has left.
        for request in requests.into_iter().rev() {
            self.give_up_then(
                RequestOp::Abort,
                None,
                vec![request],
                ttl,
                withdrawn.clone(),
            );
        }
        answer
    }

    /// Ends the members. Returns the items for the end of the session, the leases that each stands
    /// for, and the requests under way, which are given up by name.
    fn take_members(
        &self,
        group: &LeaseGroup,
        roster: GroupRoster,
    ) -> (Vec<RequestItem>, Vec<Reached>, Vec<RequestItem>) {
        let mut all = (vec![], vec![]);
        let mut add = |place, incarnation, leases| {
            all.0.push(group.item_at(self, place, u64::MAX));
            all.1.push(Reached {
                incarnation,
                leases,
            });
        };
        for (shard, cohort) in roster.cohorts {
            let members = cohort.members.into_values();
            let leases = members.flat_map(|own| own.end_with_session()).collect();
            add(TargetPlace::of(shard), Some(cohort.incarnation), leases);
        }
        for loose in roster.loose.into_values() {
            let leases = loose.holder.end_with_session();
            if let Some(first) = leases.first() {
                add(first.target.place.clone(), None, leases);
            }
        }
        let mut requests = vec![];
        for asking in roster.asking.into_values() {
            let mut leases = asking.holder.end_with_session();
            if leases.iter().all(|own| own.token == Token::NONE) {
                requests.append(&mut leases);
            }
            add(asking.place, None, leases);
        }
        (all.0, all.1, requests)
    }
}
