//! A *group* is a set of leases that share one heartbeat: those of a session (`sessions.rs`), or
//! the *automatic* group of all leases with `auto_renew` and one TTL. Each node has a *part* of it
//! (`server/sessions.rs`). A heartbeat names shards, and visits no lease on either side.
//!
//! The members that a shard has found in its part form a *cohort*. That has one deadline, which
//! its members read. The others are *loose*: each heartbeat names them, and asks their shard to
//! take them in. Each member is a holder, so one that is lost leaves the others alone.
//!
//! | a member is | event | it is then |
//! |---|---|---|
//! | asking, in a session | its grant | in a cohort, or loose |
//! | outside | the first renewal of `auto_renew` is due (`renewals.rs`) | loose |
//! | loose | its shard has it in the part | in a cohort |
//! | loose | its shard has only renewed it, as with several holds | loose |
//! | in a cohort | a heartbeat names its key as departed | loose |
//! | in a cohort | a heartbeat finds another incarnation, or has missed departures | loose |
//! | in a cohort | the cohort's deadline passes, or the end of its `max_hold` is near | loose |
//! | in a cohort | a check finds that it is shortened | loose |
//! | any | it is released or lost, or its renewal ends | outside |
//!
//! # Invariants
//!
//! - **Seen departures.** Each member of a cohort was in the part at a count of departures that is
//!   no lower than the cohort's. So a heartbeat that asks from the cohort's count learns if it has
//!   left since. In the same step that moves the deadline on, the departed members get loose.
//! - **Strays leave.** A lease that its guard has given up does not stay in an automatic part. If
//!   its release gets no answer, or it is not released, it is a *stray*. Each heartbeat asks its
//!   shard to take it out, until that has answered. So it expires as if it had been renewed by
//!   name.
//!
//! # Locks
//!
//! In their order: the list of groups; the roster of a group; the state of a holder.

mod roster;
mod round;

use std::collections::BTreeMap;
use std::time::Duration;

pub(super) use self::roster::GroupRoster;
pub(super) use self::round::{HeartbeatRound, RoundTally};
use super::calls::ItemOutcome;
use super::chores::{Alarm, GroupPlace, bring_forward};
use super::holder::{CoordinatedHolder, HolderState};
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{CoordinatedTarget, Detail, TargetPlace};
use crate::node::wire::RequestItem;
use crate::queue::{EndSignal, SessionCore};
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::table::BY_TOKEN;
use crate::types::{HolderId, Key, OwnerId, Timestamp, Token};

pub(super) type LeaseGroups = BTreeMap<GroupName, Arc<LeaseGroup>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupName {
    /// By the id of its core.
    Session(u64),
    /// By its TTL.
    Automatic(Duration),
}

/// See the head of this file.
pub(super) struct LeaseGroup {
    /// That of its parts.
    pub(super) id: HolderId,
    ttl: Duration,
    pub(super) session: Option<Arc<SessionCore>>,
    pub(super) roster: Mutex<GroupRoster>,
    pub(super) alarm: Alarm,
}

impl LeaseGroup {
    pub(super) fn new(id: HolderId, ttl: Duration, session: Option<Arc<SessionCore>>) -> Self {
        Self {
            id,
            ttl,
            session,
            roster: Mutex::new(GroupRoster::new()),
            alarm: Alarm::default(),
        }
    }

    /// The item of a call for its part. Its step is the number of the departures that are `seen`.
    pub(super) fn item_at(
        &self,
        coordinator: &Coordinator,
        place: TargetPlace,
        seen: u64,
    ) -> RequestItem {
        let target = CoordinatedTarget {
            key: Key::from_raw(0),
            place,
            detail: Detail::None,
        };
        RequestItem {
            id: self.id,
            ttl: self.ttl,
            step: seen,
            ..coordinator.item_of(target, Token::NONE, BY_TOKEN)
        }
    }

    /// No member counts on more than this.
    fn limit(&self, coordinator: &Coordinator) -> Timestamp {
        let session = self.session.as_ref();
        session.map_or(NEVER, |session| coordinator.safe_end(session))
    }

    /// Makes sure that [`tend`](Self::tend) runs at that time.
    pub(super) fn tend_by(self: &Arc<Self>, coordinator: &Arc<Coordinator>, at: Timestamp) {
        let this = Arc::downgrade(self);
        self.alarm.set(coordinator, at, move |coordinator| {
            if let Some(group) = this.upgrade() {
                group.tend(coordinator);
            }
        });
    }

    /// Does all that is due by the time.
    fn tend(self: &Arc<Self>, coordinator: &Arc<Coordinator>) {
        self.alarm.clear(coordinator);
        let now = coordinator.now();
        let mut next = NEVER;
        if let Some(session) = &self.session {
            // The thread that ends it early ends its leases too.
            if coordinator.is_over(session) && coordinator.start_of(session.deadline()) <= now {
                coordinator.end_session(session, false);
                return;
            }
            next = coordinator.start_of(session.deadline());
        } else if coordinator.forget_if_empty(self) {
            return;
        }
        let limit = self.limit(coordinator);
        let loss = (self.session.as_ref()).map(|session| coordinator.loss_of(session));
        let mut roster = self.roster.lock();
        let lapsed = roster.loosen_lapsed(limit, now);
        let until = roster.until();
        let mut wakers = vec![];
        if let Some(loss) = loss
            && until.min(limit) <= now
        {
            for signal in roster.watches.drain(..) {
                EndSignal::set_if_watched(&signal, loss, &mut wakers);
            }
        }
        let is_renewal = roster.renew_at <= now;
        let is_due = is_renewal || roster.check_at <= now;
        if is_renewal {
            let period = coordinator.period_of(self.ttl);
            roster.renew_at = bring_forward(now.saturating_plus(period), period);
        }
        if is_due {
            roster.check_at = roster.terms.check_due(until, now);
        }
        let times = [roster.first_of_cohorts(), until, limit].into_iter();
        let ahead = times.filter(|&time| time > now);
        next = ahead.fold(next.min(roster.renew_at).min(roster.check_at), Ord::min);
        drop(roster);
        self.tend_by(coordinator, next);
        wake_all(wakers);
        for holder in lapsed {
            holder.review();
        }
        if is_due {
            let (_, round) = HeartbeatRound::new(self, is_renewal.then_some(self.ttl), None);
            round.begin(coordinator);
        }
    }

    /// Names the members that have got loose since the last heartbeat.
    pub(super) fn keep_newcomers(self: &Arc<Self>, coordinator: &Arc<Coordinator>) {
        let (_, round) = HeartbeatRound::new(self, Some(self.ttl), None);
        round.name_loose(coordinator);
    }
}

impl Coordinator {
    /// Makes the lease a loose member of the automatic group of its TTL, unless it has ended.
    pub(super) fn join_automatic_group(
        self: &Arc<Self>,
        holder: &Arc<CoordinatedHolder>,
    ) -> Option<Arc<LeaseGroup>> {
        let ttl = holder.ttl;
        let period = self.period_of(ttl);
        let next = bring_forward(self.now().saturating_plus(period), period);
        let new = || Arc::new(LeaseGroup::new(self.new_id(OwnerId::default()), ttl, None));
        let mut groups = self.groups.lock();
        if self.is_closed() {
            return None;
        }
        let group = Arc::clone(groups.entry(GroupName::Automatic(ttl)).or_insert_with(new));
        let mut roster = group.roster.lock();
        roster.renew_at = roster.renew_at.min(next);
        let has_joined = roster.add_loose(holder);
        drop((roster, groups));
        group.tend_by(self, next);
        holder.review_watch();
        has_joined.then_some(group)
    }

    /// Ends an automatic group without members. Its parts expire, and its strays with them.
    fn forget_if_empty(&self, group: &LeaseGroup) -> bool {
        let name = GroupName::Automatic(group.ttl);
        let mut groups = self.groups.lock();
        let is_empty = group.roster.lock().len == 0;
        if is_empty && groups.get(&name).is_some_and(|own| own.id == group.id) {
            groups.remove(&name);
        }
        is_empty
    }

    /// Takes the items of leases that may be in an automatic part, and have no guard that counts on
    /// that ("strays leave").
    #[cold]
    pub(super) fn add_strays(&self, items: &[RequestItem]) {
        for item in items
            .iter()
            .filter(|own| own.names_hold && !own.is_by_token)
        {
            if let Some(group) = self.groups.lock().get(&GroupName::Automatic(item.ttl)) {
                group.roster.lock().strays.push(item.clone());
            }
        }
    }
}

impl HolderState {
    #[inline]
    pub(super) fn is_in_cohort(&self) -> bool {
        self.chores.member().is_some_and(GroupPlace::is_in_cohort)
    }

    /// Brings the deadline up to that of its cohort, if it is in one.
    #[inline]
    pub(super) fn read_cohort(&mut self) {
        if let Some(until) = self.chores.member().and_then(GroupPlace::until)
            && let Some(lock) = self.locks.only()
        {
            lock.until = lock.until.max(until);
            self.until = lock.until;
        }
    }
}

impl CoordinatedHolder {
    /// Whether the timer of a group watches its deadline.
    pub(super) fn is_in_cohort(&self) -> bool {
        self.state.lock().is_in_cohort()
    }

    #[inline]
    pub(super) fn group(&self) -> Option<Arc<LeaseGroup>> {
        self.state.lock().chores.member()?;
        let name = match self.session() {
            Some(session) => GroupName::Session(session.id),
            None => GroupName::Automatic(self.ttl),
        };
        self.coordinator.groups.lock().get(&name).cloned()
    }

    /// Follows each change of its place in its group.
    pub(super) fn review(self: &Arc<Self>) {
        let state = self.state.lock();
        let has_cap = state.chores.renewed_until() > Timestamp::ZERO
            || (state.chores.member()).is_some_and(|own| own.review_at(self.ttl).is_some());
        let is_scheduled = has_cap || state.chores.is_scheduled();
        drop(state);
        if is_scheduled {
            self.schedule();
        }
        self.review_watch();
    }

    /// Takes it out of its cohort, if it is in one.
    pub(super) fn loosen(&self) {
        if let Some(group) = self.group() {
            let this = self.share();
            group.roster.lock().loosen(&this);
            this.review();
        }
    }

    /// Runs before the holder takes the outcomes of a call. Another caller may have shortened the
    /// lease, and the next heartbeat has yet to say so.
    #[inline]
    pub(super) fn compare_with_cohort(&self, outcomes: &[ItemOutcome]) {
        let mut state = self.state.lock();
        state.read_cohort();
        let until = state.chores.member().and_then(GroupPlace::until);
        drop(state);
        if let (Some(until), [outcome]) = (until, outcomes)
            && outcome.result.is_ok()
            && outcome.at_most < until
        {
            self.loosen();
        }
    }

    /// Leaves its group. The lease is over, or its end follows. False if it was in none.
    #[inline]
    pub(super) fn leave_group(&self) -> bool {
        self.group().map(|group| self.leave(&group)).is_some()
    }

    fn leave(&self, group: &LeaseGroup) {
        let removed = group.roster.lock().remove(self);
        if let Some(this) = removed {
            this.review();
        }
    }

    /// Leaves its group, although the lease may live on.
    pub(super) fn abandon_group(&self) {
        if self.leave_group() && self.session().is_none() {
            self.coordinator.add_strays(&self.items());
        }
    }
}
