//! The leases of sessions. A session lives on its own node. Each of its leases is a holder with the
//! session's TTL, so one that is lost leaves the others alone. A heartbeat renews all in one call.
//! It prolongs the session only when all have answered, so a session that is cut off expires.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::delivery::Outcome;
use super::heartbeats::Caller;
use super::holder::{Holder, Kind};
use super::tasks::Running;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{Answer, Confirmed, Ending};
use crate::error::TransactionError;
use crate::node::wire::{Item, Op};
use crate::queue::SessionCore;
use crate::sync::Arc;
use crate::types::{HolderId, Loss, Tick, Timestamp, Token};

/// By the ids of their cores.
pub(super) type Sessions = BTreeMap<u64, Members>;

/// The leases of a session, and its acquisitions under way.
#[derive(Default)]
pub(super) struct Members {
    holders: BTreeMap<HolderId, Arc<Holder>>,
    /// How many have begun.
    heartbeats: u64,
    /// Ends the leases when the session expires.
    expiry: Option<Running>,
}

impl Holder {
    pub(crate) fn session(&self) -> Option<&Arc<SessionCore>> {
        match &self.kind {
            Kind::Lease(_, session) => session.as_ref(),
            Kind::Transaction => None,
        }
    }

    pub(super) fn session_deadline(&self) -> Timestamp {
        self.session()
            .map_or(NEVER, |session| self.coordinator.deadline_of(session))
    }

    /// The number of its session's heartbeats. Each counts, *then* reads the leases.
    pub(super) fn heartbeats(&self) -> Option<u64> {
        let id = self.session()?.id;
        Some(self.coordinator.sessions.lock().get(&id)?.heartbeats)
    }

    pub(super) fn is_session_over(&self) -> bool {
        self.session()
            .is_some_and(|session| self.coordinator.is_over(session))
    }

    /// A session ends, *then* takes its members. A holder joins, *then* checks the session.
    pub(super) fn join_session(self: &Arc<Self>) {
        let coordinator = &self.coordinator;
        let Some(session) = self.session() else {
            return;
        };
        let id = self.state.lock().id;
        let mut sessions = coordinator.sessions.lock();
        let is_first = !sessions.contains_key(&session.id);
        sessions
            .entry(session.id)
            .or_default()
            .holders
            .insert(id, Arc::clone(self));
        drop(sessions);
        if is_first {
            let mut expiry =
                Some(coordinator.run(Arc::clone(coordinator).expire(Arc::clone(session))));
            if let Some(members) = coordinator.sessions.lock().get_mut(&session.id) {
                std::mem::swap(&mut members.expiry, &mut expiry);
            }
        }
    }

    pub(super) fn leave_session(&self) {
        let id = self.state.lock().id;
        if let Some(session) = self.session()
            && let Some(members) = self.coordinator.sessions.lock().get_mut(&session.id)
        {
            members.holders.remove(&id);
        }
    }
}

impl Coordinator {
    fn deadline_of(&self, session: &SessionCore) -> Timestamp {
        Timestamp::from_nanos(
            session
                .deadline()
                .0
                .saturating_mul(self.tick.as_nanos() as u64),
        )
    }

    fn is_over(&self, session: &SessionCore) -> bool {
        session.is_over(self.present_tick())
    }

    fn present_tick(&self) -> Tick {
        Tick(self.now().as_nanos() / self.tick.as_nanos() as u64)
    }

    async fn expire(self: Arc<Self>, session: Arc<SessionCore>) {
        while !self.is_over(&session) && self.sleep_until(self.deadline_of(&session)).await {}
        self.end_session(&session);
    }

    fn members(&self, session: &SessionCore) -> Vec<Arc<Holder>> {
        let sessions = self.sessions.lock();
        match sessions.get(&session.id) {
            Some(members) => members.holders.values().cloned().collect(),
            None => vec![],
        }
    }

    /// The known deadline of each lease of a session that is not lost.
    pub(crate) fn deadlines_in(&self, session: &SessionCore) -> impl Iterator<Item = Timestamp> {
        self.members(session).into_iter().filter_map(|holder| {
            let state = holder.state.lock();
            (state.check().is_ok() && !state.locks.is_empty()).then_some(state.until)
        })
    }

    /// Checks the leases of a session. Those that are lost leave it.
    pub(crate) fn confirm_session(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        self.confirm_members(session, None, Tick::ZERO)
    }

    /// Renews the leases of a session, and then makes the session last until that tick.
    pub(crate) fn renew_session(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
        ttl: Duration,
        deadline: Tick,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        if let Some(members) = self.sessions.lock().get_mut(&session.id) {
            members.heartbeats += 1;
        }
        self.confirm_members(session, Some(ttl), deadline)
    }

    fn confirm_members(
        self: &Arc<Self>,
        session: &Arc<SessionCore>,
        ttl: Option<Duration>,
        deadline: Tick,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        let op = Op::Confirm(ttl);
        let mut items = vec![];
        let mut asked = vec![];
        for holder in self.members(session) {
            debug_assert_eq!(
                holder.session().map(|own| own.id),
                Some(session.id),
                "a lease joins only its own session"
            );
            let first = items.len();
            items.extend(holder.begin_call(&op).unwrap_or_default());
            asked.push((holder, first..items.len()));
        }
        let (answer, mut caller) = Caller::new();
        let coordinator = Arc::clone(self);
        let session = Arc::clone(session);
        self.start(Box::pin(async move {
            let mut conclude = |outcomes: &[Outcome]| {
                caller.tell(coordinator.conclude(&session, deadline, &asked, &items, outcomes));
            };
            let mut call =
                coordinator.call(op.clone(), None, &items, coordinator.patience_for(&op));
            let outcomes = coordinator
                .await_heartbeat(&mut call, &op, &mut conclude)
                .await;
            conclude(&outcomes);
        }));
        answer
    }

    /// Gives each lease that was `asked` its outcomes. If all have answered, the session lasts
    /// until the `deadline`.
    fn conclude(
        &self,
        session: &SessionCore,
        deadline: Tick,
        asked: &[(Arc<Holder>, Range<usize>)],
        items: &[Item],
        outcomes: &[Outcome],
    ) -> Result<Confirmed, TransactionError> {
        let mut answered = Ok(());
        let mut is_durable = true;
        for (holder, own) in asked {
            match holder.end_call(&items[own.clone()], &outcomes[own.clone()]) {
                Ok(confirmed) => is_durable &= confirmed.is_durable,
                Err(error @ (TransactionError::Unanswered | TransactionError::Closed)) => {
                    answered = Err(error);
                }
                Err(_) => holder.leave_session(),
            }
        }
        if answered.is_ok() {
            session.keep_alive(self.present_tick(), deadline);
        }
        if self.is_over(session) {
            return Err(TransactionError::Ended);
        }
        let until = self
            .deadlines_in(session)
            .fold(self.deadline_of(session), Ord::min);
        answered.map(|()| Confirmed {
            until: Some(until),
            is_durable,
        })
    }

    /// Ends the leases and the acquisitions of a session that is over. Unless it was closed, the
    /// leases are left to expire (invariant 5).
    pub(crate) fn end_session(self: &Arc<Self>, session: &SessionCore) -> Ending {
        let members = self.sessions.lock().remove(&session.id);
        let mut items = vec![];
        for holder in members.iter().flat_map(|members| members.holders.values()) {
            let (own, _) = holder.take_all(TransactionError::Ended, Loss::SessionOver);
            items.extend(
                own.into_iter()
                    .filter(|item| session.was_closed() || item.token == Token::NONE),
            );
        }
        self.give_up(Op::Abort, None, items, session.ttl, || ())
    }
}
