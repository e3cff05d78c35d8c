//! The members of a group. The head of `groups.rs` has their states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use crate::engine::seam::coordination::{CoordinatedTarget, TargetPlace};
use crate::node::client::NEVER;
use crate::node::client::chores::{Deadline, GroupPlace, TermChecks};
use crate::node::client::holder::{CoordinatedHolder, HolderState};
use crate::node::wire::RequestItem;
use crate::node::wire::leases::GroupPart;
use crate::queue::EndSignal;
use crate::routing::Span;
use crate::sync::Arc;
use crate::types::{Key, Tick, Timestamp};

/// The key of a member, and the number of its id.
type GroupedLeaseKey = (Key, u64);

/// The members that a shard has found in one incarnation of its part.
pub(in crate::node::client) struct Cohort {
    pub(in crate::node::client) deadline: Arc<Deadline>,
    pub(in crate::node::client) incarnation: u64,
    /// None of its members is among so many first departures.
    pub(in crate::node::client) seen: u64,
    pub(in crate::node::client) members: BTreeMap<GroupedLeaseKey, Arc<CoordinatedHolder>>,
}

pub(in crate::node::client) struct Loose {
    pub(in crate::node::client) holder: Arc<CoordinatedHolder>,
    /// The number of the last heartbeat that has named it, or 0.
    pub(super) named_by: u64,
}

pub(in crate::node::client) struct AskingLease {
    pub(in crate::node::client) holder: Arc<CoordinatedHolder>,
    pub(in crate::node::client) place: TargetPlace,
    /// The deadline of the session that its request has carried.
    carried: Tick,
}

/// What a shard has said of a lease that is in its part, in the times of this node.
pub(super) struct CohortAdmission<'a> {
    pub(super) shard: &'a Span,
    pub(super) incarnation: u64,
    pub(super) departures: u64,
    /// That of the part.
    pub(super) until: Timestamp,
    pub(super) cap: Timestamp,
}

/// See the head of this file.
pub(in crate::node::client) struct GroupRoster {
    /// None of them is empty.
    pub(in crate::node::client) cohorts: BTreeMap<Span, Cohort>,
    pub(in crate::node::client) loose: BTreeMap<GroupedLeaseKey, Loose>,
    /// No loose member that limits the group's deadline ends before this.
    loose_until: Timestamp,
    pub(in crate::node::client) asking: BTreeMap<GroupedLeaseKey, AskingLease>,
    /// The number of members that are loose or in a cohort.
    pub(in crate::node::client) len: usize,
    /// Those of them that have a further hold of a lease.
    pub(in crate::node::client) further_holds: BTreeSet<GroupedLeaseKey>,
    pub(super) strays: Vec<RequestItem>,
    /// The number of the last heartbeat or check that has begun. They count from 1.
    pub(super) round: u64,
    /// The latest deadline that a heartbeat of a session has asked for.
    pub(in crate::node::client) promised: Tick,
    /// When the next heartbeat of an automatic group is due.
    pub(super) renew_at: Timestamp,
    pub(super) terms: TermChecks,
    pub(super) check_at: Timestamp,
    /// The signals for the deadline of a session.
    pub(in crate::node::client) watches: Vec<Weak<EndSignal>>,
}

impl HolderState {
    fn name(&self) -> Option<GroupedLeaseKey> {
        Some((self.chores.member()?.key, self.id.number()))
    }

    fn enrol(&mut self, key: Key) -> GroupedLeaseKey {
        self.chores.plan_mut().member = Some(GroupPlace {
            key,
            cohort: None,
            cap: NEVER,
        });
        (key, self.id.number())
    }

    /// Keeps the deadline that it has there.
    fn leave_cohort(&mut self) -> Option<Arc<Deadline>> {
        self.read_cohort();
        self.chores.plan_mut().member.as_mut()?.cohort.take()
    }
}

impl CoordinatedHolder {
    /// The limit that it sets to the deadline of its group while it is loose. A lease with a
    /// `max_hold` may end before its session.
    fn limit_in(&self, state: &HolderState) -> Timestamp {
        let may_end = self.session().is_some() && self.has_max_hold();
        if may_end { NEVER } else { state.until }
    }
}

impl GroupRoster {
    pub(in crate::node::client) fn new() -> Self {
        Self {
            cohorts: BTreeMap::new(),
            loose: BTreeMap::new(),
            loose_until: NEVER,
            asking: BTreeMap::new(),
            len: 0,
            further_holds: BTreeSet::new(),
            strays: vec![],
            round: 1,
            promised: Tick::ZERO,
            renew_at: NEVER,
            terms: TermChecks::default(),
            check_at: NEVER,
            watches: vec![],
        }
    }

    pub(super) fn first_of_cohorts(&self) -> Timestamp {
        let deadlines = self.cohorts.values().map(|cohort| cohort.deadline.get());
        deadlines.min().unwrap_or(NEVER)
    }

    /// The time until which all members are known to be safe.
    pub(in crate::node::client) fn until(&self) -> Timestamp {
        self.first_of_cohorts().min(self.loose_until)
    }

    /// Reads the deadlines of the loose members again.
    pub(super) fn read_loose(&mut self) {
        let holders = self.loose.values().map(|loose| &loose.holder);
        let limits = holders.map(|holder| holder.limit_in(&holder.state.lock()));
        self.loose_until = limits.min().unwrap_or(NEVER);
    }

    pub(in crate::node::client) fn add_asking(
        &mut self,
        holder: &Arc<CoordinatedHolder>,
        target: &CoordinatedTarget,
        carried: Tick,
    ) {
        let asking = AskingLease {
            holder: Arc::clone(holder),
            place: target.place.clone(),
            carried,
        };
        let name = holder.state.lock().enrol(target.key);
        self.asking.insert(name, asking);
    }

    /// False if the lease has ended, or is not renewed any more.
    pub(super) fn add_loose(&mut self, holder: &Arc<CoordinatedHolder>) -> bool {
        let mut state = holder.state.lock();
        if state.chores.member().is_some() {
            drop(state);
            self.loosen(holder);
            return true;
        }
        let is_renewed = state.check().is_ok() && state.chores.renewed_until() > Timestamp::ZERO;
        let Some(grant) = state.locks.last().filter(|_| is_renewed) else {
            return false;
        };
        state.name_hold(None);
        let name = state.enrol(grant.key);
        self.len += 1;
        self.put_loose(name, holder, &state);
        true
    }

    fn put_loose(
        &mut self,
        name: GroupedLeaseKey,
        holder: &Arc<CoordinatedHolder>,
        state: &HolderState,
    ) {
        self.loose_until = self.loose_until.min(holder.limit_in(state));
        let holder = Arc::clone(holder);
        let named_by = 0;
        self.loose.insert(name, Loose { holder, named_by });
    }

    fn take_loose(&mut self, name: GroupedLeaseKey) -> Option<Arc<CoordinatedHolder>> {
        let loose = self.loose.remove(&name)?;
        if self.loose.is_empty() {
            self.loose_until = NEVER;
        }
        Some(loose.holder)
    }

    fn take_from_cohort(
        &mut self,
        name: GroupedLeaseKey,
        shard: &Span,
    ) -> Option<Arc<CoordinatedHolder>> {
        let members = &mut self.cohorts.get_mut(shard)?.members;
        let holder = members.remove(&name);
        if members.is_empty() {
            self.cohorts.remove(shard);
        }
        holder
    }

    pub(super) fn loosen(&mut self, holder: &Arc<CoordinatedHolder>) {
        let mut state = holder.state.lock();
        if let Some(name) = state.name()
            && let Some(cohort) = state.leave_cohort()
            && self.take_from_cohort(name, &cohort.shard).is_some()
        {
            self.put_loose(name, holder, &state);
        }
    }

    /// Loosens the cohorts whose deadline, or the `limit`, has passed. Returns their members.
    pub(super) fn loosen_lapsed(
        &mut self,
        limit: Timestamp,
        now: Timestamp,
    ) -> Vec<Arc<CoordinatedHolder>> {
        let cohorts = self.cohorts.values();
        let lapsed = cohorts.filter(|cohort| cohort.deadline.get().min(limit) <= now);
        let holders: Vec<_> =
            (lapsed.flat_map(|cohort| cohort.members.values()).cloned()).collect();
        for holder in &holders {
            self.loosen(holder);
        }
        self.read_loose();
        holders
    }

    /// Returns the reference that the roster has had.
    pub(super) fn remove(&mut self, holder: &CoordinatedHolder) -> Option<Arc<CoordinatedHolder>> {
        let mut state = holder.state.lock();
        let name = state.name()?;
        let cohort = state.leave_cohort();
        state.chores.plan_mut().member = None;
        let removed = match cohort {
            Some(cohort) => self.take_from_cohort(name, &cohort.shard),
            None => self.take_loose(name),
        };
        self.len -= usize::from(removed.is_some());
        self.further_holds.remove(&name);
        removed.or_else(|| Some(self.asking.remove(&name)?.holder))
    }

    /// Whether a heartbeat has asked for a later deadline than the request of that member.
    pub(super) fn is_behind(&self, holder: &CoordinatedHolder) -> bool {
        let name = holder.state.lock().name();
        let asking = name.and_then(|name| self.asking.get(&name));
        asking.is_some_and(|own| own.carried < self.promised)
    }

    /// The deadline that a member has yet to ask for, if it is still asking after its grant.
    pub(in crate::node::client) fn missed_by(&self, holder: &CoordinatedHolder) -> Option<Tick> {
        let name = holder.state.lock().name()?;
        self.asking.contains_key(&name).then_some(self.promised)
    }

    /// Whether a lease of which its shard has said this would join a cohort that is there.
    pub(super) fn has_cohort_for(&self, admission: &CohortAdmission<'_>) -> bool {
        self.cohorts.get(admission.shard).is_some_and(|cohort| {
            cohort.incarnation == admission.incarnation && cohort.seen <= admission.departures
        })
    }

    /// Takes an answer for a member that is asking or loose ("seen departures" in `groups.rs`).
    pub(super) fn admit(
        &mut self,
        holder: &Arc<CoordinatedHolder>,
        admission: Option<&CohortAdmission<'_>>,
        is_further_hold: bool,
    ) {
        let mut state = holder.state.lock();
        let Some(name) = state.name() else { return };
        let was_asking = self.asking.remove(&name).is_some();
        if !was_asking && !self.loose.contains_key(&name) {
            // An earlier answer has admitted it. This one stands for a heartbeat that named none.
            if let Some(admission) = admission
                && let Some(cohort) = self.cohorts.get(admission.shard)
                && (cohort.incarnation, cohort.seen)
                    == (admission.incarnation, admission.departures)
            {
                cohort.deadline.extend(admission.until);
            }
            return;
        }
        self.len += usize::from(was_asking);
        if is_further_hold {
            self.further_holds.insert(name);
        }
        // Of two incarnations, only the next heartbeat tells the later one.
        let fits = |own: &&CohortAdmission<'_>| {
            !self.cohorts.contains_key(own.shard) || self.has_cohort_for(own)
        };
        let Some(admission) = admission.filter(fits) else {
            if was_asking {
                self.put_loose(name, holder, &state);
            }
            return;
        };
        self.take_loose(name);
        let cohort = self.cohorts.entry(admission.shard.clone());
        let cohort = cohort.or_insert_with(|| Cohort {
            deadline: Arc::new(Deadline::new(admission.shard.clone())),
            incarnation: admission.incarnation,
            seen: admission.departures,
            members: BTreeMap::new(),
        });
        if cohort.seen == admission.departures {
            cohort.deadline.extend(admission.until);
        }
        cohort.members.insert(name, Arc::clone(holder));
        if let Some(member) = &mut state.chores.plan_mut().member {
            member.cohort = Some(Arc::clone(&cohort.deadline));
            member.cap = admission.cap;
        }
    }

    /// Takes the answer to a heartbeat for a cohort. Returns the members that have got loose.
    pub(super) fn confirm(
        &mut self,
        deadline: &Arc<Deadline>,
        part: &GroupPart,
        until: Timestamp,
    ) -> Vec<Arc<CoordinatedHolder>> {
        let cohort = self.cohorts.get_mut(&deadline.shard);
        let Some(cohort) = cohort.filter(|own| Arc::ptr_eq(&own.deadline, deadline)) else {
            return vec![];
        };
        let mut holders = vec![];
        if let Some(keys) = part.departed.as_ref()
            && cohort.incarnation == part.incarnation
        {
            cohort.seen = cohort.seen.max(part.departures);
            for &key in keys {
                let of_key = cohort.members.range((key, 0)..=(key, u64::MAX));
                holders.extend(of_key.map(|(_, holder)| Arc::clone(holder)));
            }
        } else {
            holders.extend(cohort.members.values().cloned());
        }
        // First: each keeps the deadline that it has read last.
        for holder in &holders {
            self.loosen(holder);
        }
        deadline.extend(until);
        holders
    }
}
