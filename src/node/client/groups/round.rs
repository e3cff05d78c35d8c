//! One heartbeat or check of a group: a call to each node for its cohorts, and one for its loose
//! members. Those that an answer loosens follow in the same round.

use std::time::Duration;

use super::LeaseGroup;
use super::roster::CohortAdmission;
use crate::engine::seam::coordination::{Confirmation, Confirmed, TargetPlace};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::client::batches::{BatchOutcomes, NodeBatch};
use crate::node::client::caller::Caller;
use crate::node::client::calls::ItemOutcome;
use crate::node::client::chores::{Deadline, TermChecks};
use crate::node::client::holder::CoordinatedHolder;
use crate::node::client::{Coordinator, NEVER};
use crate::node::wire::leases::{LeaseOp, PartHeartbeat};
use crate::node::wire::{OpResult, RequestItem, RequestOp};
use crate::sync::{Arc, Mutex};
use crate::table::FIRST_HOLD;
use crate::types::{Nanos, Tick, Timestamp};

/// Whether all answers are durable.
type Answered = Result<bool, TransactionError>;

/// Adds up the results of several calls for one caller. The thread that begins them counts as one.
pub(in crate::node::client) struct RoundTally(Mutex<Sum>);

struct Sum {
    open: usize,
    answered: Answered,
    caller: Option<Caller>,
}

impl RoundTally {
    pub(in crate::node::client) fn new() -> (Confirmation, Self) {
        let (answer, caller) = Caller::new();
        let sum = Sum {
            open: 1,
            answered: Ok(true),
            caller: Some(caller),
        };
        (answer, Self(Mutex::new(sum)))
    }

    pub(in crate::node::client) fn begin(&self) {
        self.0.lock().open += 1;
    }

    /// Returns the sum if that was the last call.
    pub(in crate::node::client) fn end(&self, answered: Answered) -> Option<Answered> {
        let mut sum = self.0.lock();
        sum.answered = both(sum.answered, answered);
        sum.open -= 1;
        (sum.open == 0).then_some(sum.answered)
    }

    /// The caller gets the first result.
    pub(in crate::node::client) fn tell(&self, result: Result<Confirmed, TransactionError>) {
        let caller = self.0.lock().caller.take();
        if let Some(mut caller) = caller {
            caller.tell(result);
        }
    }
}

fn both(one: Answered, other: Answered) -> Answered {
    Ok(one? & other?)
}

/// See the head of this file.
pub(in crate::node::client) struct HeartbeatRound {
    group: Arc<LeaseGroup>,
    ttl: Option<Duration>,
    /// The deadline that a session has once all shards have answered.
    deadline: Option<Tick>,
    tally: RoundTally,
}

impl HeartbeatRound {
    pub(in crate::node::client) fn new(
        group: &Arc<LeaseGroup>,
        ttl: Option<Duration>,
        deadline: Option<Tick>,
    ) -> (Confirmation, Arc<Self>) {
        let (answer, tally) = RoundTally::new();
        let group = Arc::clone(group);
        let round = Self {
            group,
            ttl,
            deadline,
            tally,
        };
        (answer, Arc::new(round))
    }

    pub(in crate::node::client) fn begin(self: &Arc<Self>, coordinator: &Arc<Coordinator>) {
        let group = &self.group;
        let mut roster = group.roster.lock();
        roster.round += 1;
        roster.promised = roster.promised.max(self.deadline.unwrap_or(Tick::ZERO));
        let cohorts = roster.cohorts.values();
        let cohorts: Vec<_> = (cohorts.map(|own| (Arc::clone(&own.deadline), own.seen))).collect();
        let asking = roster.asking.values().filter(|_| self.ttl.is_some());
        let asking: Vec<_> = asking.map(|own| own.place.clone()).collect();
        let strays = std::mem::take(&mut roster.strays);
        drop(roster);
        self.keep_asking(coordinator, asking, &cohorts);
        group.take_out(coordinator, strays);
        let op = RequestOp::Lease(LeaseOp::KeepGroup(group.heartbeat(self.ttl)));
        let entries = cohorts.into_iter().map(|(deadline, seen)| {
            let item = group.item_at(coordinator, TargetPlace::of(deadline.shard.clone()), seen);
            (deadline, vec![item])
        });
        self.send(coordinator, &op, entries, Self::confirm_cohorts);
        self.name_loose(coordinator);
        self.end_call(coordinator, Ok(true));
    }

    /// Prolongs the parts in which a session has only requests that wait. The round does not need
    /// those answers: a session does not depend on a node that has granted it nothing.
    fn keep_asking(
        &self,
        coordinator: &Arc<Coordinator>,
        mut places: Vec<TargetPlace>,
        cohorts: &[(Arc<Deadline>, u64)],
    ) {
        if places.is_empty() {
            return;
        }
        let starts = cohorts.iter().map(|(own, _)| own.shard.start());
        let mut nodes: foldhash::HashSet<_> =
            (starts.filter_map(|start| coordinator.node_at(start))).collect();
        places.dedup_by(|next, first| next.start() == first.start());
        places.retain(|own| (coordinator.node_at(own.start())).is_none_or(|at| nodes.insert(at)));
        let items = places.into_iter();
        let entries = items.map(|place| ((), vec![self.group.item_at(coordinator, place, 0)]));
        let op = RequestOp::Lease(LeaseOp::KeepGroup(self.group.heartbeat(self.ttl)));
        for batch in NodeBatch::for_each_node(coordinator, entries) {
            let group = Arc::clone(&self.group);
            batch.send(coordinator, op.clone(), move |coordinator, answers| {
                group.notice_end(coordinator, answers);
            });
        }
    }

    /// Names the loose members that no call has named since the last round began.
    pub(super) fn name_loose(self: &Arc<Self>, coordinator: &Arc<Coordinator>) {
        let mut roster = self.group.roster.lock();
        let round = roster.round;
        let mut holders = vec![];
        for loose in roster.loose.values_mut() {
            if std::mem::replace(&mut loose.named_by, round) < round {
                holders.push(Arc::clone(&loose.holder));
            }
        }
        drop(roster);
        let op = self.group.op_by_name(self.ttl);
        let entries = holders.into_iter().filter_map(|holder| {
            let items = holder
                .begin_call(&op)
                .inspect_err(|_| _ = holder.leave_group());
            Some((holder, items.ok()?))
        });
        self.send(coordinator, &op, entries, Self::confirm_loose);
    }

    fn send<T: Send + Sync + 'static>(
        self: &Arc<Self>,
        coordinator: &Arc<Coordinator>,
        op: &RequestOp,
        entries: impl Iterator<Item = (T, Vec<RequestItem>)>,
        take: fn(&Arc<Self>, &Arc<Coordinator>, &BatchOutcomes<'_, T>) -> Answered,
    ) {
        for batch in NodeBatch::for_each_node(coordinator, entries) {
            let this = Arc::clone(self);
            self.tally.begin();
            batch.send(coordinator, op.clone(), move |coordinator, answers| {
                this.group.notice_end(coordinator, answers);
                let answered = take(&this, coordinator, answers);
                if answers.is_final {
                    this.end_call(coordinator, answered);
                } else {
                    this.tally.tell(Err(TransactionError::Unanswered));
                }
            });
        }
    }

    fn confirm_cohorts(
        self: &Arc<Self>,
        coordinator: &Arc<Coordinator>,
        answers: &BatchOutcomes<'_, Arc<Deadline>>,
    ) -> Answered {
        let mut answered = Ok(true);
        let mut has_loosened = false;
        for (deadline, _, outcomes) in answers.each() {
            let outcome = &outcomes[0];
            let Ok(OpResult::Part(part)) = &outcome.result else {
                answered = Err(TransactionError::Unanswered);
                continue;
            };
            answered = both(answered, Ok(outcome.is_durable));
            let mut roster = self.group.roster.lock();
            let loosened = roster.confirm(deadline, part, outcome.until);
            has_loosened |= !roster.loose.is_empty();
            drop(roster);
            loosened.iter().for_each(CoordinatedHolder::review);
            if let Some(ttl) = self.ttl {
                (self.group).note_terms(coordinator, outcome, outcome.until, nanos(ttl));
            }
        }
        if has_loosened {
            self.name_loose(coordinator);
        }
        answered
    }

    fn confirm_loose(
        self: &Arc<Self>,
        coordinator: &Arc<Coordinator>,
        answers: &BatchOutcomes<'_, Arc<CoordinatedHolder>>,
    ) -> Answered {
        let mut answered = Ok(true);
        for (holder, items, outcomes) in answers.each() {
            let kept = match self
                .group
                .take_by_name(holder, self.ttl, items, &outcomes[0])
            {
                Err(error @ (TransactionError::Unanswered | TransactionError::Closed)) => {
                    Err(error)
                }
                // A loss is the guard's to report.
                Err(_) => Ok(true),
                Ok(confirmed) => Ok(confirmed.is_durable),
            };
            answered = both(answered, kept);
        }
        let mut roster = self.group.roster.lock();
        roster.read_loose();
        let until = roster.until();
        drop(roster);
        if until > coordinator.now() {
            self.group.tend_by(coordinator, until);
        }
        answered
    }

    fn end_call(&self, coordinator: &Arc<Coordinator>, answered: Answered) {
        if let Some(answered) = self.tally.end(answered)
            && let (Some(session), Some(deadline)) = (&self.group.session, self.deadline)
        {
            let concluded = coordinator.conclude(session, deadline, answered);
            self.tally.tell(concluded);
        }
    }
}

impl LeaseGroup {
    fn heartbeat(&self, ttl: Option<Duration>) -> PartHeartbeat {
        let is_automatic = self.session.is_none();
        PartHeartbeat { ttl, is_automatic }
    }

    pub(in crate::node::client) fn op_by_name(&self, ttl: Option<Duration>) -> RequestOp {
        RequestOp::Lease(LeaseOp::KeepLease(self.heartbeat(ttl), self.id.number()))
    }

    /// Ends a session that a shard has called over: an operator has ended it there.
    fn notice_end<T>(&self, coordinator: &Arc<Coordinator>, answers: &BatchOutcomes<'_, T>) {
        let mut errors = (answers.each()).filter_map(|(.., own)| own[0].result.as_ref().err());
        if let Some(session) = &self.session
            && errors.any(|error| **error == AcquireError::SessionOver)
        {
            coordinator.fail_session(session);
        }
    }

    /// Takes the outcome of a call that has named a member.
    pub(in crate::node::client) fn take_by_name(
        self: &Arc<Self>,
        holder: &Arc<CoordinatedHolder>,
        ttl: Option<Duration>,
        items: &[RequestItem],
        outcome: &ItemOutcome,
    ) -> Result<Confirmed, TransactionError> {
        let mut of_lease = outcome.clone();
        if let Ok(OpResult::Hold(hold)) = &outcome.result {
            of_lease.result = Ok(OpResult::Leases([hold.lease.clone()].into()));
        }
        let confirmed = holder.end_call(&RequestOp::Confirm(ttl), items, &[of_lease])?;
        self.admit(holder, outcome, ttl.map_or(Nanos::ZERO, nanos), false);
        Ok(confirmed)
    }

    /// Takes a grant or a renewal of a member, which has asked for that TTL.
    ///
    /// After a grant, the member goes on asking if a heartbeat may have missed its shard.
    pub(in crate::node::client) fn admit(
        self: &Arc<Self>,
        holder: &Arc<CoordinatedHolder>,
        outcome: &ItemOutcome,
        ttl: Nanos,
        is_grant: bool,
    ) {
        let Ok(OpResult::Hold(hold)) = &outcome.result else {
            return;
        };
        let coordinator = &holder.coordinator;
        let end = |lasts| coordinator.drift.end(outcome.sent, lasts);
        let admission = hold.standing.as_ref().map(|standing| CohortAdmission {
            shard: &standing.shard,
            incarnation: standing.incarnation,
            departures: standing.departures,
            until: end(standing.lasts),
            cap: standing.cap.map_or(NEVER, end),
        });
        let soon = coordinator.now().saturating_add(self.ttl);
        let soon = soon.saturating_plus(coordinator.period_of(self.ttl));
        let admission = admission.filter(|own| own.cap > soon);
        let mut roster = self.roster.lock();
        let is_covered = (admission.as_ref()).is_some_and(|own| roster.has_cohort_for(own));
        if !is_covered && is_grant && roster.is_behind(holder) {
            return;
        }
        roster.admit(holder, admission.as_ref(), hold.number != FIRST_HOLD);
        drop(roster);
        holder.review();
        let until = admission.map_or(outcome.until, |own| own.until);
        self.note_terms(coordinator, outcome, until, ttl);
        if !is_covered {
            self.tend_by(coordinator, until.min(self.limit(coordinator)));
        }
    }

    fn note_terms(
        self: &Arc<Self>,
        coordinator: &Arc<Coordinator>,
        outcome: &ItemOutcome,
        until: Timestamp,
        ttl: Nanos,
    ) {
        let Some(terms) = TermChecks::of(outcome, until, ttl, coordinator.drift) else {
            return;
        };
        let due = terms.check_due(until, coordinator.now());
        let mut roster = self.roster.lock();
        roster.terms.add(terms);
        roster.check_at = roster.check_at.min(due);
        drop(roster);
        self.tend_by(coordinator, due);
    }

    /// Asks the shards to take these strays out of their parts ("strays leave" in `groups.rs`).
    fn take_out(&self, coordinator: &Arc<Coordinator>, strays: Vec<RequestItem>) {
        debug_assert!(self.session.is_none() || strays.is_empty());
        let entries = strays.into_iter().map(|item| ((), vec![item]));
        for batch in NodeBatch::for_each_node(coordinator, entries) {
            let op = RequestOp::Lease(LeaseOp::LeaveGroup);
            batch.send(coordinator, op, |coordinator, answers| {
                for ((), items, outcomes) in answers.each() {
                    if matches!(&outcomes[0].result, Err(own) if **own == AcquireError::Unanswered)
                    {
                        coordinator.add_strays(items);
                    }
                }
            });
        }
    }
}
