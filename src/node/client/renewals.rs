//! The schedule of the calls that the coordinator makes for single holders by itself.
//!
//! | holder | is due | then |
//! |---|---|---|
//! | a lease with `auto_renew` | a third of its TTL after its grant | it joins a group |
//! | a lease in a cohort (`groups.rs`) | a TTL before the end of its `max_hold` | it gets loose |
//! | a loose lease with `auto_renew` | at that end | it leaves its group |
//! | a transaction or a set with `auto_renew` | three times in a TTL | it is renewed |
//! | any other one whose answer a term has cut short | see [`TermChecks`] | it is checked |
//!
//! So a lease that is released early never joins a group, and costs no message.

use std::collections::BTreeMap;
use std::time::Duration;

use super::batches::NodeBatch;
use super::chores::{Alarm, ScheduleSlot, TermChecks, bring_forward};
use super::holder::{CoordinatedHolder, HolderState};
use super::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use super::{Coordinator, NEVER};
use crate::engine::ticks::nanos;
use crate::error::TransactionError;
use crate::node::wire::RequestOp;
use crate::sync::{Arc, Mutex};
use crate::types::{Nanos, Timestamp};

#[derive(Default)]
pub(super) struct RenewalSchedule {
    holders: Mutex<BTreeMap<ScheduleSlot, Arc<CoordinatedHolder>>>,
    alarm: Alarm,
}

impl RenewalSchedule {
    /// Drops the holders. The node was dropped.
    pub(super) fn close(&self) {
        let holders = std::mem::take(&mut *self.holders.lock());
        drop(holders);
    }
}

impl TermChecks {
    /// When locks that are known to last `until` then have to be checked.
    pub(super) fn check_due(self, until: Timestamp, now: Timestamp) -> Timestamp {
        if until.max(now).saturating_add(SHORTEST_PAUSE) >= self.expected_until {
            return NEVER;
        }
        let pause = match until.saturating_duration_since(now) {
            Duration::ZERO => LONGEST_PAUSE,
            left => (left / 2).max(SHORTEST_PAUSE),
        };
        bring_forward(now.saturating_add(pause), nanos(pause))
    }
}

impl CoordinatedHolder {
    /// When the row of the table is due that is not the last one.
    fn renewal_due(&self, state: &HolderState, now: Timestamp) -> Timestamp {
        let period = self.coordinator.period_of(self.ttl);
        let end = state.chores.renewed_until();
        let early = |due| bring_forward(due, period);
        if !self.is_single_lease() {
            // A transaction that has no lock may get some, and one that has failed may restart.
            let due = match state.check() {
                Err(TransactionError::Ended) => NEVER,
                Err(_) if state.is_detached || !self.is_transaction() => NEVER,
                Err(_) => now.saturating_plus(period),
                Ok(()) => {
                    let own_turn = state.chores.plan().map(|plan| plan.own_turn);
                    let due = state.renew_at.max(own_turn.unwrap_or_default());
                    due.min(now.saturating_plus(period))
                }
            };
            return if due.max(now) < end {
                early(due)
            } else {
                NEVER
            };
        }
        match state.chores.member() {
            _ if state.check().is_err() => NEVER,
            Some(member) if member.is_in_cohort() => {
                member.review_at(self.ttl).map_or(NEVER, early)
            }
            _ if self.session().is_some() => NEVER,
            Some(_) => end,
            None if state.renew_at.max(now) < end => early(state.renew_at),
            None => NEVER,
        }
    }

    fn check_due(state: &HolderState, now: Timestamp) -> Timestamp {
        match state.chores.plan() {
            Some(plan) if state.check().is_ok() && !state.is_in_cohort() => {
                plan.terms.check_due(state.until, now)
            }
            _ => NEVER,
        }
    }

    /// Renews the locks for so long. The shard of a lease ends it then, and the locks of a
    /// transaction or a set are left to expire ("no timed release" in `client.rs`).
    pub(crate) fn auto_renew(&self, max_hold: Duration) {
        let now = self.coordinator.now();
        let mut state = self.state.lock();
        state.chores.plan_mut().renewed_until = now.saturating_add(max_hold);
        if !state.locks.is_empty() {
            let mut due = now.saturating_plus(self.coordinator.period_of(self.ttl));
            if !self.is_single_lease() {
                due = state.renew_at;
            }
            // A slow grant has used up a part of the TTL.
            state.renew_at = due.min(state.until.saturating_sub(self.ttl / 3 * 2));
        }
        drop(state);
        self.schedule();
    }

    /// What a guard's renewal for that TTL may ask for. The shards of a set don't know its
    /// `max_hold`. `None` near that end, which the automatic renewals reach.
    #[inline]
    pub(super) fn within_max_hold(&self, ttl: Duration) -> Option<Duration> {
        if self.is_single_lease() {
            return Some(ttl);
        }
        let end = self.state.lock().chores.renewed_until();
        if end == Timestamp::ZERO {
            return Some(ttl);
        }
        let left = end.saturating_duration_since(self.coordinator.now());
        (left > self.slack()).then(|| ttl.min(left))
    }

    /// A call by token has set the deadline.
    pub(super) fn stop_renewing(&self) {
        let mut state = self.state.lock();
        if state.chores.plan().is_none() || self.session().is_some() {
            return;
        }
        let plan = state.chores.plan_mut();
        plan.renewed_until = Timestamp::ZERO;
        plan.terms = TermChecks::default();
        drop(state);
        self.abandon_group();
    }

    /// Gives the holder its place in the schedule, or none if nothing is left to do.
    #[cold]
    pub(super) fn schedule(&self) {
        let coordinator = &self.coordinator;
        let now = coordinator.now();
        let this = self.share();
        // First, so that the state always has the holder's slot.
        let mut holders = coordinator.schedule.holders.lock();
        let mut state = self.state.lock();
        let due = (self.renewal_due(&state, now)).min(Self::check_due(&state, now));
        let is_needed = due < NEVER && !coordinator.is_closed();
        let slot = is_needed.then(|| (due, coordinator.next_number()));
        let old = std::mem::replace(&mut state.chores.plan_mut().slot, slot);
        drop(state);
        let old = old.and_then(|old| holders.remove(&old));
        holders.extend(slot.map(|slot| (slot, Arc::clone(&this))));
        drop(holders);
        drop(old);
        if is_needed {
            (coordinator.schedule.alarm).set(coordinator, due, Coordinator::fire_schedule);
        }
    }

    /// Renews a transaction, a set, or the locks of a request under way, for that TTL.
    pub(super) fn send_heartbeat(self: &Arc<Self>, ttl: Duration) {
        let coordinator = &self.coordinator;
        let next = coordinator
            .now()
            .saturating_plus(coordinator.period_of(self.ttl));
        let mut state = self.state.lock();
        // One that is cut short does not stand for the heartbeat of a wait.
        if ttl < self.ttl {
            state.chores.plan_mut().own_turn = next;
        } else {
            state.renew_at = next;
        }
        drop(state);
        // The holder notes the result.
        drop(self.spawn_confirm(Some(ttl)));
    }
}

impl Coordinator {
    /// The time between two renewals.
    pub(super) fn period_of(&self, ttl: Duration) -> Nanos {
        nanos((ttl / 3).max(self.tick))
    }

    /// Begins the calls that are due.
    fn fire_schedule(self: &Arc<Self>) {
        self.schedule.alarm.clear(self);
        let now = self.now();
        let mut holders = self.schedule.holders.lock();
        let later = holders.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut *holders, later);
        let next = holders.first_key_value().map_or(NEVER, |(slot, _)| slot.0);
        drop(holders);
        self.schedule.alarm.set(self, next, Self::fire_schedule);
        let mut groups = BTreeMap::new();
        let mut checks = vec![];
        for holder in due.into_values() {
            let state = holder.state.lock();
            let is_renewal = holder.renewal_due(&state, now) <= now;
            let needs_check = CoordinatedHolder::check_due(&state, now) < NEVER;
            let left = state.chores.renewed_until().saturating_duration_since(now);
            drop(state);
            if !is_renewal {
                if needs_check {
                    checks.push(Arc::clone(&holder));
                }
            } else if !holder.is_single_lease() {
                holder.send_heartbeat(holder.ttl.min(left));
            } else if holder.session().is_some() {
                holder.loosen();
            } else if left.is_zero() {
                holder.leave_group();
                // So that the loss is reported with its cause, and not only by the release.
                _ = holder.live_until();
            } else if let Some(group) = self.join_automatic_group(&holder) {
                groups.insert(holder.ttl, group);
            }
            holder.schedule();
        }
        for group in groups.into_values() {
            group.keep_newcomers(self);
        }
        self.check_each(checks);
    }

    /// Checks the locks of many holders, in one call for each node.
    fn check_each(self: &Arc<Self>, holders: Vec<Arc<CoordinatedHolder>>) {
        let op = RequestOp::Confirm(None);
        let mut entries = vec![];
        for holder in holders {
            if holder.earlier().is_some() {
                drop(holder.spawn_confirm(None));
            } else if let Ok(items) = holder.begin_call(&op) {
                entries.push((holder, items));
            }
        }
        for batch in NodeBatch::for_each_node(self, entries) {
            batch.send(self, op.clone(), |_, answers| {
                for (holder, items, outcomes) in answers.each() {
                    // The holder notes the result.
                    let _ = holder.end_call(&RequestOp::Confirm(None), items, outcomes);
                    holder.schedule();
                }
            });
        }
    }
}
