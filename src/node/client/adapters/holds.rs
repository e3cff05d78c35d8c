//! A lease whose shard was on a node of release 0.3.0 when it needed more than that node knows.
//!
//! Its guards share one holder, which counts them and keeps their `max_hold`. An upgrade and a
//! downgrade are steps of that holder. The lease stays so on any later node.

use std::ops::Range;
use std::time::Duration;

use scopeguard::{ScopeGuard, guard};

use super::tally;
use crate::engine::seam::coordination::{Conditions, Ending, LeaseRequest, Target};
use crate::error::{AcquireError, Cycle, TransactionError};
use crate::node::client::delivery::UNKNOWN_TO_OLD_NODE;
use crate::node::client::holder::{Holder, State};
use crate::node::client::lease_state::Holds;
use crate::node::client::leases::Guard;
use crate::node::client::tasks::race;
use crate::node::client::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use crate::node::client::{Coordinator, NEVER};
use crate::node::wire::{Ask, Item, Op};
use crate::sync::Arc;
use crate::table::FIRST_HOLD;
use crate::types::{FencingToken, Loss, Mode, Timestamp};

/// The automatic renewal that the holds of a lease have asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RenewalPlan {
    end: Option<Timestamp>,
    /// Each hold has a `max_hold`, so the lease counts as lost at the end.
    is_limit: bool,
}

impl State {
    fn holds(&mut self) -> &mut Holds {
        debug_assert!(self.holds.is_some(), "the lease is adapted");
        self.holds.get_or_insert_default()
    }

    /// Whether a release by token ends no guard of the lease.
    pub(in crate::node::client) fn has_tally(&self) -> bool {
        self.holds.as_ref().is_some_and(|own| own.tally.is_some())
    }
}

impl Coordinator {
    /// Acquires a lease that may enter one of its owner.
    pub(in crate::node::client) async fn acquire_reentrant(
        self: &Arc<Self>,
        target: &Target,
        request: &LeaseRequest,
    ) -> Result<Arc<Guard>, AcquireError> {
        if let Some(own) = self.newest_lease(target.key, request.owner) {
            let mut hold = request.clone();
            hold.conditions.enters = own.first_holder();
            drop(own);
            if hold.conditions.enters.is_some() {
                match self.acquire_new(target.clone(), &hold).await {
                    Err(UNKNOWN_TO_OLD_NODE) => {}
                    answer => return answer,
                }
            }
            self.adapt_lease(target, request, true);
        }
        let tried = self.adapted_lease(target, request);
        if let Some(guard) = self.enter_again(target, request).await? {
            return Ok(guard);
        }
        let mut request = request.clone();
        // The shard may not know why that lease can't be entered.
        request.conditions.is_reentrant = tried.as_ref().is_none_or(|own| own.1.check().is_err());
        let (request, tried) = (&request, tried.map(|own| own.0));
        let new = self.acquire_new(target.clone(), request);
        match race(new, self.enter_later(target, request, tried)).await {
            // Its reply may have been the first one of an old node.
            Err(held @ AcquireError::Held { .. }) if tried.is_none() => {
                self.enter_again(target, request).await?.ok_or(held)
            }
            answer => answer,
        }
    }

    /// The owner's newest guard for the key, if its shard can't count its holds.
    fn adapted_lease(&self, target: &Target, request: &LeaseRequest) -> Option<(u64, Arc<Holder>)> {
        let holder = self.adapt_lease(target, request, false)?;
        let last = *holder.state.lock().holds().modes.last_key_value()?.0;
        Some((last, holder))
    }

    /// Adapts the owner's newest lease that allows it, if its node `is_old`, or was at its last
    /// reply. The routes can't tell that: any node answers format 1 in that format.
    fn adapt_lease(
        &self,
        target: &Target,
        request: &LeaseRequest,
        is_old: bool,
    ) -> Option<Arc<Holder>> {
        let holders = self.leases_of(target.key, request.owner);
        holders.into_iter().rfind(|holder| {
            let mut state = holder.state.lock();
            if state.holds.is_some() {
                return true;
            }
            let is_old = is_old || state.is_of_old_node();
            let number = state.listing.as_ref().map(|own| own.1).filter(|_| is_old);
            drop(state);
            let guard = number.and_then(|number| self.guard(number));
            guard.is_some_and(|own| own.adapt())
        })
    }

    /// Enters a lease that another request of the owner gets, after the guard that was `tried`.
    async fn enter_later(
        &self,
        target: &Target,
        request: &LeaseRequest,
        mut tried: Option<u64>,
    ) -> Result<Arc<Guard>, AcquireError> {
        let start = self.now();
        loop {
            let waited = self.now().saturating_duration_since(start);
            let pause = (waited / 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            if !self.sleep_until(self.now().saturating_add(pause)).await {
                return Err(AcquireError::Closed);
            }
            let last = self.adapted_lease(target, request).map(|own| own.0);
            if last > tried
                && let Some(guard) = self.enter_again(target, request).await?
            {
                return Ok(guard);
            }
            tried = tried.max(last);
        }
    }

    /// Enters the owner's lease, if a guard of this node has an adapted one that is in force.
    async fn enter_again(
        &self,
        target: &Target,
        request: &LeaseRequest,
    ) -> Result<Option<Arc<Guard>>, AcquireError> {
        let Some((_, holder)) = self.adapted_lease(target, request) else {
            return Ok(None);
        };
        let key = target.key;
        let held = holder.mode();
        let fits = held.is_some_and(|held| held.covers(request.mode))
            && holder.meets(&request.conditions)
            && holder.session().map(|own| own.id) == request.session.as_ref().map(|own| own.id)
            && holder
                .token(key)
                .is_some_and(|token| token.to_token() >= request.conditions.at_least);
        let confirmation = async {
            if fits {
                holder.announce_reentry().await?;
            }
            let op = Op::Confirm(fits.then_some(request.ttl));
            holder.ask_all(self.call_timeout(), op).await
        };
        match confirmation.await {
            Ok(_) if fits => Ok(self.enter(&holder, request)),
            Ok(_)
                if request.may_wait
                    && held.is_some_and(|held| !held.is_compatible(request.mode)) =>
            {
                let waits = vec![(request.owner, key)];
                Err(AcquireError::Deadlock {
                    cycle: Box::new(Cycle { waits }),
                })
            }
            Err(TransactionError::Unanswered) => Err(AcquireError::Unanswered),
            _ => Ok(None),
        }
    }

    /// Adds a guard, if the lease covers its mode, and its last guard has not gone.
    fn enter(&self, holder: &Arc<Holder>, request: &LeaseRequest) -> Option<Arc<Guard>> {
        let number = self.guard_number();
        let mut state = holder.state.lock();
        // An upgrade that is under way may yet be rolled back.
        let settled = if state.holds().is_upgrading {
            state.locks.first()?
        } else {
            state.locks.last()?
        };
        if !settled.mode.covers(request.mode) || state.holds().modes.is_empty() {
            return None;
        }
        state.holds().modes.insert(number, request.mode);
        state.held_until = NEVER;
        drop(state);
        let guard = self.list_guard(Arc::clone(holder), number);
        if let Some(max_hold) = request.conditions.max_hold {
            guard.renew_adapted(max_hold);
        }
        Some(guard)
    }
}

impl Holder {
    /// The number of the holder with its lease's first hold, as far as this node knows that.
    /// `None` if no shard can enter the lease: it is adapted, or only this node knows its session.
    fn first_holder(&self) -> Option<u64> {
        let entered = self.conditions().enters.filter(|_| !self.has_first_hold());
        let state = self.state.lock();
        let is_apart = state.holds.is_some() || self.session().is_some() && !state.is_in_part;
        (!is_apart).then(|| entered.unwrap_or(state.id.number()))
    }

    fn has_first_hold(&self) -> bool {
        let state = self.state.lock();
        let mut items = state.locks.iter().map(|(item, _)| item);
        items.any(|own| !own.names_hold || own.step == FIRST_HOLD)
    }

    /// Whether a lease has the options that a further hold asks for. Only its grant sets them.
    fn meets(&self, wanted: &Conditions) -> bool {
        let own = self.conditions();
        own.lock_delay >= wanted.lock_delay && own.min_hold >= wanted.min_hold
    }

    /// Sends a count of the tally to the lease's shard, in the background.
    fn send_count(&self, count: Range<u64>) -> Ending {
        debug_assert!(tally::is_count(&count), "a count undoes no request");
        let items = self.state.lock().locks.items();
        // A renewal by token may have any TTL.
        self.coordinator
            .give_up(Op::Rollback(count), None, items, Duration::MAX, || ())
    }

    /// Makes the shard count the releases by token. Fails if the last guard has gone: then nothing
    /// would tell the shard when to end the lease.
    async fn announce_reentry(&self) -> Result<(), TransactionError> {
        let is_known = {
            let mut state = self.state.lock();
            if state.holds().modes.is_empty() {
                return Err(TransactionError::Ended);
            }
            state.holds().tally.get_or_insert_default().is_known
        };
        if !is_known {
            let sent = self.send_count(tally::entered());
            self.coordinator.await_ending(sent).await?;
            let mut state = self.state.lock();
            state.holds().tally.get_or_insert_default().is_known = true;
        }
        Ok(())
    }

    /// Adds a step to a lease, and rolls the earlier ones back once it is durable. A node remembers
    /// a rollback across its failovers, and would release a lease whose new step was lost (I3).
    async fn replace_steps(&self, item: Item) -> Result<(), TransactionError> {
        let ask = Ask {
            is_lease: true,
            ..Ask::default()
        };
        self.give_up(Op::Lock(ask), vec![item.clone()]).await?;
        self.give_up(Op::Rollback(0..item.step), vec![item]).await
    }
}

impl Guard {
    /// Makes the lease an adapted one, unless the guard has a further hold of the engine.
    pub(in crate::node::client) fn adapt(&self) -> bool {
        let mut state = self.holder.state.lock();
        if state.holds.is_some() {
            return true;
        }
        let Some((item, held)) = state.locks.only() else {
            return false;
        };
        if item.names_hold && item.step != FIRST_HOLD {
            return false;
        }
        item.names_hold = false;
        item.step = held.grant;
        let mut holds = Box::<Holds>::default();
        holds.modes.insert(self.number, held.mode);
        let renewed_until = std::mem::take(&mut state.chores.renewed_until);
        let is_renewed = renewed_until > Timestamp::ZERO;
        holds
            .renewals
            .extend(is_renewed.then_some((self.number, renewed_until)));
        state.holds = Some(holds);
        state.whole = None;
        state.is_in_part = false;
        drop(state);
        if is_renewed {
            self.plan_renewal();
        }
        true
    }

    pub(in crate::node::client) fn renew_adapted(&self, max_hold: Duration) {
        let end = self.holder.coordinator.now().saturating_add(max_hold);
        let mut state = self.holder.state.lock();
        state.holds().renewals.insert(self.number, end);
        drop(state);
        self.plan_renewal();
    }

    /// Renews the lease for as long as one of its holds has asked for.
    fn plan_renewal(&self) {
        let mut planned = None;
        // Another hold may come or go meanwhile.
        while planned != Some(self.wanted_renewal()) {
            let RenewalPlan { end, is_limit } = *planned.insert(self.wanted_renewal());
            let left = end
                .unwrap_or_default()
                .saturating_duration_since(self.holder.coordinator.now());
            self.holder.auto_renew(left, is_limit && end.is_some());
        }
    }

    fn wanted_renewal(&self) -> RenewalPlan {
        let mut state = self.holder.state.lock();
        let holds = state.holds();
        let tally = holds.tally.unwrap_or_default();
        let of_guards = holds.renewals.values().max().copied();
        RenewalPlan {
            end: of_guards.max(tally.renewed_until),
            is_limit: holds.renewals.len() == holds.modes.len() && tally.detached == 0,
        }
    }

    /// Gives up the guard. The lease stays, also when its other guards are released.
    pub(in crate::node::client) fn detach_adapted(&self) {
        self.holder.detach();
        let mut state = self.holder.state.lock();
        let holds = state.holds();
        let mode = holds.modes.remove(&self.number);
        let renewed_until = holds.renewals.remove(&self.number);
        let is_last = holds.modes.is_empty();
        let Some(tally) = &mut holds.tally else {
            return;
        };
        tally.detached += 1;
        tally.mode = mode.into_iter().chain(tally.mode).reduce(Mode::join);
        tally.renewed_until = tally.renewed_until.max(renewed_until);
        let detached = tally.detached;
        drop(state);
        if is_last {
            self.holder.send_count(tally::detached(detached));
        }
    }

    /// Leaves the lease. The answer says whether it was in force.
    pub(in crate::node::client) fn release_adapted(
        &self,
        unclean: bool,
    ) -> Result<Ending, TransactionError> {
        if unclean {
            // The hold stays, so that the lease expires, and its lock-delay follows.
            let mut state = self.holder.state.lock();
            state.holds().renewals.remove(&self.number);
            let is_only_hold = state.holds().modes.len() == 1 && !state.is_detached;
            drop(state);
            if !is_only_hold {
                self.detach_adapted();
                self.plan_renewal();
                return Err(TransactionError::Ended);
            }
            self.holder.lose(Loss::Released);
        }
        let mut state = self.holder.state.lock();
        let holds = state.holds();
        holds.modes.remove(&self.number);
        let was_renewed = holds.renewals.remove(&self.number).is_some();
        let is_last = holds.modes.is_empty();
        let detached = holds.tally.map_or(0, |tally| tally.detached);
        drop(state);
        if is_last && detached == 0 {
            return self.holder.end();
        }
        if was_renewed {
            self.plan_renewal();
        }
        let left = self.weaken_adapted();
        if !is_last {
            return left;
        }
        let holder = Arc::clone(&self.holder);
        let leave_to_tokens = move || async move {
            // First, since the count may end the lease.
            let left = async { left?.await }.await;
            left.and(holder.send_count(tally::detached(detached)).await)
        };
        let closed = Err(TransactionError::Closed);
        Ok(self
            .holder
            .coordinator
            .spawn_clean_up(closed, leave_to_tokens))
    }

    pub(in crate::node::client) fn downgrade_adapted(&self) -> Result<Ending, TransactionError> {
        if let Some(mode) = self.holder.state.lock().holds().modes.get_mut(&self.number)
            && mode.covers(Mode::Shared)
        {
            *mode = Mode::Shared;
        }
        self.weaken_adapted()
    }

    /// Gives the lease the mode that its holds need, under one new step. The answer says whether
    /// it is in force.
    fn weaken_adapted(&self) -> Result<Ending, TransactionError> {
        let holder = &self.holder;
        holder.check()?;
        let mut state = holder.state.lock();
        let holds = state.holds();
        let detached = holds.tally.and_then(|tally| tally.mode);
        let modes = holds.modes.values().copied().chain(detached);
        let needed = modes.reduce(Mode::join).filter(|_| !holds.is_upgrading);
        let mut weaker = None;
        if let Some(mode) = needed
            && state
                .locks
                .last()
                .is_some_and(|held| !mode.covers(held.mode))
        {
            let step = state.next_step;
            state.next_step += 1;
            weaker = state.locks.replace_steps(step, mode);
        }
        drop(state);
        let own = Arc::clone(holder);
        let change = move || async move {
            let replaced = match weaker {
                Some(item) => own.replace_steps(item).await,
                None => Ok(()),
            };
            // Only the check decides on a loss: a later downgrade may have overtaken this one.
            own.confirm(None).await?;
            replaced.map_err(|_| TransactionError::Unanswered)
        };
        Ok(holder
            .coordinator
            .spawn_clean_up(Err(TransactionError::Closed), change))
    }

    /// Gives the lease a stronger mode, and returns its token.
    pub(in crate::node::client) async fn upgrade_adapted(
        &self,
        target: Target,
        mode: Mode,
        ttl: Duration,
        may_wait: bool,
    ) -> Result<FencingToken, AcquireError> {
        let holder = &self.holder;
        // Another hold has the holder's one request.
        if std::mem::replace(&mut holder.state.lock().holds().is_upgrading, true) {
            return Err(AcquireError::QueueFull { limit: 1 });
        }
        let _turn = guard((), |()| holder.state.lock().holds().is_upgrading = false);
        let first = holder.next_step();
        // The shard may have granted an upgrade that is given up. The guard keeps its token then,
        // and only a lease with a tally is found by an earlier one.
        let in_doubt = guard((), |()| {
            holder.state.lock().holds().tally.get_or_insert_default();
            holder.send_count(tally::entered());
        });
        let longest_wait = may_wait.then_some(holder.coordinator.max_wait);
        let tokens = match holder.lock(vec![(target, mode)], longest_wait).await {
            Err(held @ AcquireError::Held { .. }) => {
                ScopeGuard::into_inner(in_doubt);
                return Err(held);
            }
            tokens => tokens?,
        };
        let unfinished = guard((), |()| _ = holder.roll_back(first));
        let is_renewed = holder.session().is_none() && holder.next_step() > first;
        let op = Op::Confirm(is_renewed.then(|| holder.within_limit(ttl)));
        holder
            .ask_all(holder.coordinator.call_timeout(), op)
            .await?;
        ScopeGuard::into_inner(unfinished);
        ScopeGuard::into_inner(in_doubt);
        if let Some(own) = holder.state.lock().holds().modes.get_mut(&self.number) {
            *own = own.join(mode);
        }
        tokens.first().copied().ok_or(AcquireError::Unanswered)
    }
}
