//! The calls that the coordinator makes for its holders by itself, in few requests: the automatic
//! renewal of leases, and the checks that follow a term.
//!
//! Without a journal, no answer reaches beyond the term of its node. A holder with a longer TTL is
//! checked when half of the known time has passed. So its `deadline` moves on with the term.
//!
//! Each call is brought forward to a multiple of a power of two. So the holders that are due at
//! about the same time share a request to each node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::calls::Outcome;
use super::chores::Slot;
use super::holder::{Holder, State};
use super::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use super::{Coordinator, NEVER};
use crate::engine::ticks::nanos;
use crate::error::TransactionError;
use crate::node::wire::Op;
use crate::sync::Arc;
use crate::types::{Nanos, SharedSort, Timestamp};

/// A call comes early by this part of the time before it, at most.
const EARLIEST: u64 = 8;

#[derive(Default)]
pub(super) struct Schedule {
    holders: BTreeMap<Slot, Arc<Holder>>,
    alarms: BTreeSet<Timestamp>,
}

fn bring_forward(due: Timestamp, pause: Nanos) -> Timestamp {
    let step = 1 << (pause.0 / EARLIEST).max(1).ilog2();
    Timestamp::from_nanos(due.as_nanos() / step * step)
}

impl Holder {
    fn period(&self) -> Nanos {
        nanos((self.ttl / 3).max(self.coordinator.tick))
    }

    /// When the lease has to be renewed next.
    fn renewal_due(&self, state: &State) -> Option<Timestamp> {
        let is_renewed = self.session().is_none() && state.renew_at < state.chores.renewed_until;
        is_renewed.then(|| bring_forward(state.renew_at, self.period()))
    }

    fn check_due(state: &State, now: Timestamp) -> Option<Timestamp> {
        let expected = state.chores.expected_until;
        if state.until.max(now).saturating_add(SHORTEST_PAUSE) >= expected {
            return None;
        }
        let pause = match state.until.saturating_duration_since(now) {
            Duration::ZERO => LONGEST_PAUSE,
            left => (left / 2).max(SHORTEST_PAUSE),
        };
        Some(bring_forward(now.saturating_add(pause), nanos(pause)))
    }

    /// Renews a lease that has just been granted, until its shard ends it at the `max_hold`.
    pub(super) fn renew_until_limit(&self, max_hold: Duration) {
        let now = self.coordinator.now();
        let mut state = self.state.lock();
        state.chores.renewed_until = now.saturating_add(max_hold);
        // A slow grant has used up a part of the TTL.
        let latest = state.until.saturating_sub(self.ttl / 3 * 2);
        state.renew_at = latest.min(now.saturating_plus(self.period()));
        drop(state);
        self.schedule();
    }

    /// A call by token has set the deadline.
    pub(super) fn stop_renewing(&self) {
        let mut state = self.state.lock();
        state.chores.renewed_until = Timestamp::ZERO;
        state.chores.expected_until = Timestamp::ZERO;
    }

    /// Gives the holder its place in the schedule, or none if nothing is left to do.
    #[cold]
    pub(super) fn schedule(&self) {
        let coordinator = &self.coordinator;
        let now = coordinator.now();
        let this = self.share();
        // First, so that the state always has the holder's slot.
        let mut schedule = coordinator.schedule.lock();
        let mut state = self.state.lock();
        let due = [self.renewal_due(&state), Self::check_due(&state, now)];
        let is_needed = state.check().is_ok() && state.until < NEVER && !coordinator.is_closed();
        let due = due.into_iter().flatten().min().filter(|_| is_needed);
        let slot = due.map(|due| (due, coordinator.next_number()));
        let old = std::mem::replace(&mut state.chores.slot, slot);
        drop(state);
        let old = old.and_then(|old| schedule.holders.remove(&old));
        schedule
            .holders
            .extend(slot.map(|slot| (slot, Arc::clone(&this))));
        let alarm = due.filter(|&due| schedule.alarms.insert(due));
        drop(schedule);
        drop(old);
        if let Some(due) = alarm {
            coordinator.host.set_alarm(due);
        }
    }

    /// Begins the call that is due. Returns its TTL, and the node that is likely to get it.
    fn begin_chore(&self, now: Timestamp) -> (Option<Duration>, Option<u64>) {
        let mut state = self.state.lock();
        let is_renewal = self.renewal_due(&state).is_some_and(|due| due <= now);
        if is_renewal {
            state.renew_at = now.saturating_plus(self.period());
        }
        let place = state.locks.iter().next().map(|own| own.place());
        drop(state);
        let node = place.and_then(|place| self.coordinator.node_at(place.start()));
        (is_renewal.then_some(self.ttl), node)
    }
}

impl Coordinator {
    /// Begins the calls that are due. A slow node holds up no other one.
    pub(super) fn fire_schedule(&self, now: Timestamp) {
        let mut schedule = self.schedule.lock();
        while schedule.alarms.first().is_some_and(|&due| due <= now) {
            schedule.alarms.pop_first();
        }
        let mut due = vec![];
        while let Some(first) = schedule.holders.first_entry()
            && first.key().0 <= now
        {
            due.push(first.remove());
        }
        drop(schedule);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for holder in due {
            let (ttl, node) = holder.begin_chore(now);
            holder.schedule();
            if holder.earlier().is_some() {
                holder.spawn_confirm(ttl);
            } else {
                groups.entry((ttl, node)).or_default().push(holder);
            }
        }
        // Origins are random, and a simulation has to replay.
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.order_by_key(|(_, holders)| holders[0].begun);
        for ((ttl, _), holders) in groups {
            let this = Arc::clone(&holders[0].coordinator);
            Arc::clone(&this).start(Box::pin(async move {
                // Each has noted its result.
                let _ = this.confirm_each(&holders, ttl, || ()).await;
                for holder in &holders {
                    holder.schedule();
                }
            }));
        }
    }

    /// Checks the locks of many holders in one call, and renews them if there is a TTL. A holder
    /// that has lost one notes that, and leaves its session.
    ///
    /// Returns whether all answers are durable. It calls `overdue` when the call timeout has
    /// passed, and then listens on for late answers.
    pub(super) async fn confirm_each(
        &self,
        holders: &[Arc<Holder>],
        ttl: Option<Duration>,
        overdue: impl FnOnce(),
    ) -> Result<bool, TransactionError> {
        let op = Op::Confirm(ttl);
        let mut items = vec![];
        let mut parts: Vec<Range<usize>> = vec![];
        for holder in holders {
            let first = items.len();
            items.extend(holder.begin_call(&op).unwrap_or_default());
            parts.push(first..items.len());
        }
        let conclude = |outcomes: &[Outcome]| {
            let mut answered = Ok(true);
            for (holder, own) in holders.iter().zip(&parts) {
                match holder.end_call(&op, &items[own.clone()], &outcomes[own.clone()]) {
                    Ok(confirmed) => answered = answered.map(|all| all && confirmed.is_durable),
                    Err(error @ (TransactionError::Unanswered | TransactionError::Closed)) => {
                        answered = Err(error);
                    }
                    Err(_) => holder.leave_session(),
                }
            }
            answered
        };
        let mut call = self.call(op.clone(), None, &items, self.heartbeat_timeout(&op));
        let early = |outcomes: &[Outcome]| {
            // The answers so far count for their holders.
            let _ = conclude(outcomes);
            overdue();
        };
        let outcomes = self.await_heartbeat(&mut call, &op, early).await;
        conclude(&outcomes)
    }
}
