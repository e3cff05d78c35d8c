//! Leases. Each is a holder of one lock, and each of its guards is an *entry*. A guard has no room
//! for a pointer, so it finds its entry by a number. `tally.rs` has the entries that are detached.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use scopeguard::{ScopeGuard, guard};

use super::delivery::Outcome;
use super::holder::{Holder, Kind, error_of};
use super::tasks::race;
use super::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use super::{Coordinator, tally};
use crate::engine::seam::coordination::{Conditions, Ending, LeaseRequest, Target, TokenOp};
use crate::error::{AcquireError, Cycle, TransactionError};
use crate::node::wire::{Ask, Found, Item, Op};
use crate::sync::Arc;
use crate::types::{FencingToken, Key, Loss, Mode, OwnerId, Timestamp};

/// Above the number of any entry that a queue has.
const FIRST_ENTRY: u64 = 1 << 62;
/// So many grants may be over before their replies have come. Then the TTL is too short.
const ATTEMPTS: usize = 3;

/// The entries that have a guard.
#[derive(Default)]
pub(super) struct Leases {
    by_number: BTreeMap<u64, Entry>,
    by_key: BTreeSet<(Key, OwnerId, u64)>,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) holder: Arc<Holder>,
    pub(crate) number: u64,
    /// The token at its grant.
    pub(crate) token: FencingToken,
    target: Target,
}

/// The automatic renewal that the entries of a lease have asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RenewalPlan {
    end: Option<Timestamp>,
    /// Each entry has a `max_hold`, so the lease counts as lost at the end.
    is_limit: bool,
}

impl Coordinator {
    /// Acquires leases on all targets, as one holder. The caller has to end it.
    pub(crate) async fn acquire_all(
        self: &Arc<Self>,
        targets: &[Target],
        request: &LeaseRequest,
    ) -> Result<(Arc<Holder>, Vec<FencingToken>), AcquireError> {
        let longest_wait = if request.is_persistent {
            Duration::MAX
        } else {
            self.max_wait
        };
        let longest_wait = request.may_wait.then_some(longest_wait);
        for _ in 0..ATTEMPTS {
            let kind = Kind::Lease(request.conditions, request.session.clone());
            let holder = guard(self.holder(request.owner, request.ttl, kind), |holder| {
                _ = holder.end();
            });
            holder.join_session();
            let heartbeats = holder.heartbeats();
            let wanted = targets.iter().map(|target| (target.clone(), request.mode));
            let mut tokens = holder.lock(wanted.collect(), longest_wait).await;
            // A heartbeat of the session has missed this lease.
            if tokens.is_ok() && holder.heartbeats() > heartbeats {
                let renewed = holder
                    .ask_all(self.patience(), Op::Confirm(Some(request.ttl)))
                    .await;
                tokens = renewed.map_err(Into::into).and(tokens);
            }
            match tokens {
                _ if holder.is_session_over() => return Err(AcquireError::SessionOver),
                Err(AcquireError::Lapsed { .. }) => {}
                Err(error) => return Err(error),
                Ok(tokens) => return Ok((ScopeGuard::into_inner(holder), tokens)),
            }
        }
        Err(AcquireError::Unanswered)
    }

    /// Acquires a lease. The caller has to release or detach its entry.
    pub(crate) async fn acquire(
        self: Arc<Self>,
        target: Target,
        request: LeaseRequest,
    ) -> Result<Entry, AcquireError> {
        let entry = if request.is_reentrant {
            let last = self.last_entry(target.key, request.owner);
            match Box::pin(self.enter_again(&target, &request)).await? {
                Some(entry) => entry,
                None => {
                    Box::pin(race(
                        self.acquire_new(&target, &request),
                        self.enter_later(&target, &request, last),
                    ))
                    .await?
                }
            }
        } else {
            self.acquire_new(&target, &request).await?
        };
        if let Some(max_hold) = request.max_hold {
            entry.renew_automatically(max_hold);
        }
        Ok(entry)
    }

    async fn acquire_new(
        self: &Arc<Self>,
        target: &Target,
        request: &LeaseRequest,
    ) -> Result<Entry, AcquireError> {
        let (holder, _) = self
            .acquire_all(std::slice::from_ref(target), request)
            .await?;
        let first = self.enter(&holder, target, request.mode, true);
        first.ok_or(AcquireError::SessionOver)
    }

    /// Adds an entry, if the lease covers the mode, and its last guard has not gone.
    fn enter(
        &self,
        holder: &Arc<Holder>,
        target: &Target,
        mode: Mode,
        is_first: bool,
    ) -> Option<Entry> {
        debug_assert!(
            matches!(holder.kind, Kind::Lease(..)),
            "only a lease has entries"
        );
        let number = FIRST_ENTRY + self.next_number();
        let mut state = holder.state.lock();
        let grant = state.locks.grant_of(target.key)?;
        let token = grant.token;
        // An upgrade that is under way may yet be rolled back.
        let settled = if state.is_upgrading {
            state.locks.first()?
        } else {
            grant
        };
        if !settled.mode.covers(mode) || state.entries.is_empty() != is_first {
            return None;
        }
        state.entries.insert(number, mode);
        state.held_until = super::NEVER;
        drop(state);
        let entry = Entry {
            holder: Arc::clone(holder),
            number,
            token,
            target: target.clone(),
        };
        let mut leases = self.leases.lock();
        leases.by_key.insert((target.key, holder.owner, number));
        leases.by_number.insert(number, entry.clone());
        debug_assert_eq!(
            leases.by_key.len(),
            leases.by_number.len(),
            "each entry is in both indexes"
        );
        Some(entry)
    }

    /// The number of the owner's newest guard for the key.
    fn last_entry(&self, key: Key, owner: OwnerId) -> Option<u64> {
        let leases = self.leases.lock();
        let mut own = leases
            .by_key
            .range((key, owner, 0)..=(key, owner, u64::MAX));
        own.next_back().map(|&(.., number)| number)
    }

    /// Enters a lease that another request of the owner gets, after the entry that was `seen`.
    async fn enter_later(
        &self,
        target: &Target,
        request: &LeaseRequest,
        mut seen: Option<u64>,
    ) -> Result<Entry, AcquireError> {
        let start = self.now();
        loop {
            let waited = self.now().saturating_duration_since(start);
            let pause = (waited / 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            if !self.sleep_until(self.now().saturating_add(pause)).await {
                return Err(AcquireError::Closed);
            }
            let last = self.last_entry(target.key, request.owner);
            if last > seen
                && let Some(entry) = self.enter_again(target, request).await?
            {
                return Ok(entry);
            }
            seen = seen.max(last);
        }
    }

    /// Enters the owner's lease, if a guard of this node has one that is in force.
    async fn enter_again(
        &self,
        target: &Target,
        request: &LeaseRequest,
    ) -> Result<Option<Entry>, AcquireError> {
        let key = target.key;
        let owner = request.owner;
        let last = self.last_entry(key, owner);
        let Some(Entry { holder, .. }) = last.and_then(|number| self.entry(number)) else {
            return Ok(None);
        };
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
            holder.ask_all(self.patience(), op).await
        };
        match confirmation.await {
            Ok(_) if fits => Ok(self.enter(&holder, target, request.mode, false)),
            Ok(_)
                if request.may_wait
                    && held.is_some_and(|held| !held.is_compatible(request.mode)) =>
            {
                Err(AcquireError::Deadlock {
                    cycle: Box::new(Cycle {
                        waits: vec![(owner, key)],
                    }),
                })
            }
            Err(TransactionError::Unanswered) => Err(AcquireError::Unanswered),
            _ => Ok(None),
        }
    }

    /// The entry of a guard, if it is one of this coordinator.
    #[cold]
    #[inline(never)]
    pub(crate) fn entry(&self, number: u64) -> Option<Entry> {
        self.leases.lock().by_number.get(&number).cloned()
    }

    /// Releases that entry. False if it is none of this coordinator.
    #[cold]
    #[inline(never)]
    pub(crate) fn drop_guard(&self, number: u64) -> bool {
        self.entry(number).inspect(Entry::drop_guard).is_some()
    }

    /// Detaches that entry. False if it is none of this coordinator.
    #[cold]
    #[inline(never)]
    pub(crate) fn detach(&self, number: u64) -> bool {
        self.entry(number).inspect(Entry::detach).is_some()
    }

    /// Ends the guard whose lease the caller is about to release by token, unless that was entered
    /// again.
    pub(crate) fn end_only_guard(&self, key: Key, token: FencingToken) {
        let leases = self.leases.lock();
        let of_key = leases
            .by_key
            .range((key, OwnerId(0), 0)..=(key, OwnerId(u64::MAX), u64::MAX));
        let mut entries: Vec<_> = of_key
            .filter_map(|(.., number)| leases.by_number.get(number).cloned())
            .collect();
        drop(leases);
        entries.retain(|entry| entry.token == token || entry.holder.token(key) == Some(token));
        entries.retain(|entry| entry.holder.state.lock().reentry.is_none());
        for entry in entries {
            entry.holder.lose(Loss::Released);
        }
    }

    /// Makes a call for a lease that has no guard here.
    pub(crate) async fn by_token(
        &self,
        op: TokenOp,
        target: Target,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Outcome, TransactionError> {
        let id = self.new_id(OwnerId::default());
        let item = Item {
            id,
            ttl,
            target,
            step: 0,
            mode: Mode::Exclusive,
            token: token.to_token(),
            needs_step: false,
            seen: None,
        };
        let mut outcome = self.ask_by_token(op, &item).await?;
        if let Ok(Found::Epoch(epoch)) = outcome.result {
            outcome = self
                .ask_by_token(TokenOp::Release(Some(epoch)), &item)
                .await?;
        }
        if let Err(error) = &outcome.result {
            return Err(error_of(&item, error));
        }
        Ok(outcome)
    }

    async fn ask_by_token(&self, op: TokenOp, item: &Item) -> Result<Outcome, TransactionError> {
        let call = self.call(
            Op::ByToken(op),
            None,
            std::slice::from_ref(item),
            self.patience(),
        );
        call.await.pop().ok_or(TransactionError::Unanswered)
    }
}

impl Holder {
    /// Whether a lease has the options that a further entry asks for. Only its grant sets them.
    fn meets(&self, wanted: &Conditions) -> bool {
        matches!(self.kind, Kind::Lease(own, _) if own.lock_delay >= wanted.lock_delay && own.min_hold >= wanted.min_hold)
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
            if state.entries.is_empty() {
                return Err(TransactionError::Ended);
            }
            state.reentry.get_or_insert_default().is_known
        };
        if !is_known {
            let sent = self.send_count(tally::entered());
            self.coordinator.await_ending(sent).await?;
            self.state.lock().reentry.get_or_insert_default().is_known = true;
        }
        Ok(())
    }

    /// Adds a step to a lease, and rolls the earlier ones back once it is durable. A node remembers
    /// a rollback across its failovers, and would release a lease whose new step was lost (I3).
    async fn replace_steps(&self, item: Item) -> Result<(), TransactionError> {
        let ask = Ask {
            lease: Some(Conditions::default()),
            ..Ask::default()
        };
        self.give_up(Op::Lock(ask), vec![item.clone()]).await?;
        self.give_up(Op::Rollback(0..item.step), vec![item]).await
    }

    /// The mode of a lease, until it has ended.
    pub(crate) fn mode(&self) -> Option<Mode> {
        Some(self.state.lock().locks.last()?.mode)
    }
}

impl Entry {
    fn renew_automatically(&self, max_hold: Duration) {
        let end = self.holder.coordinator.now().saturating_add(max_hold);
        self.holder.state.lock().renewals.insert(self.number, end);
        self.plan_renewal();
    }

    /// Renews the lease for as long as one of its entries has asked for.
    fn plan_renewal(&self) {
        let mut planned = None;
        // Another entry may come or go meanwhile.
        while planned != Some(self.wanted_renewal()) {
            let RenewalPlan { end, is_limit } = *planned.insert(self.wanted_renewal());
            let left = end
                .unwrap_or_default()
                .saturating_duration_since(self.holder.coordinator.now());
            self.holder.auto_renew(left, is_limit && end.is_some());
        }
    }

    fn wanted_renewal(&self) -> RenewalPlan {
        let state = self.holder.state.lock();
        let reentry = state.reentry.unwrap_or_default();
        let of_guards = state.renewals.values().max().copied();
        RenewalPlan {
            end: of_guards.max(reentry.renewed_until),
            is_limit: state.renewals.len() == state.entries.len() && reentry.detached == 0,
        }
    }

    fn unlist(&self) {
        let mut leases = self.holder.coordinator.leases.lock();
        leases
            .by_key
            .remove(&(self.target.key, self.holder.owner, self.number));
        leases.by_number.remove(&self.number);
        debug_assert_eq!(
            leases.by_key.len(),
            leases.by_number.len(),
            "each entry is in both indexes"
        );
    }

    /// Gives up the guard. The lease stays, also when its other guards are released.
    fn detach(&self) {
        self.holder.detach();
        self.unlist();
        let mut state = self.holder.state.lock();
        let mode = state.entries.remove(&self.number);
        let renewed_until = state.renewals.remove(&self.number);
        let is_last = state.entries.is_empty();
        let Some(reentry) = &mut state.reentry else {
            return;
        };
        reentry.detached += 1;
        reentry.mode = mode.into_iter().chain(reentry.mode).reduce(Mode::join);
        reentry.renewed_until = reentry.renewed_until.max(renewed_until);
        let detached = reentry.detached;
        drop(state);
        if is_last {
            self.holder.send_count(tally::detached(detached));
        }
    }

    /// Leaves the lease. The answer says whether it was in force.
    pub(crate) fn release(&self) -> Result<Ending, TransactionError> {
        self.unlist();
        let mut state = self.holder.state.lock();
        state.entries.remove(&self.number);
        let was_renewed = state.renewals.remove(&self.number).is_some();
        let is_last = state.entries.is_empty();
        let detached = state.reentry.map_or(0, |reentry| reentry.detached);
        drop(state);
        if is_last && detached == 0 {
            return self.holder.end();
        }
        if was_renewed {
            self.plan_renewal();
        }
        let left = self.weaken();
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
        Ok(self.holder.coordinator.spawn(closed, leave_to_tokens))
    }

    /// Leaves the lease for a guard that is dropped, perhaps by a panic.
    fn drop_guard(&self) {
        if std::thread::panicking() && self.holder.has_lock_delay() {
            // The entry stays, so that the lease expires, and its lock-delay follows.
            let mut state = self.holder.state.lock();
            state.renewals.remove(&self.number);
            let is_only_entry = state.entries.len() == 1 && !state.is_detached;
            drop(state);
            if !is_only_entry {
                self.detach();
                return self.plan_renewal();
            }
            self.holder.lose(Loss::Released);
        }
        // An error says that the lease is over, which frees the key too.
        let _ = self.release();
    }

    pub(crate) fn downgrade(&self) -> Result<Ending, TransactionError> {
        if let Some(mode) = self.holder.state.lock().entries.get_mut(&self.number)
            && mode.covers(Mode::Shared)
        {
            *mode = Mode::Shared;
        }
        self.weaken()
    }

    /// Gives the lease the mode that its entries need, under one new step. The answer says whether
    /// it is in force.
    fn weaken(&self) -> Result<Ending, TransactionError> {
        let holder = &self.holder;
        let key = self.target.key;
        holder.check()?;
        let mut state = holder.state.lock();
        let detached = state.reentry.and_then(|reentry| reentry.mode);
        let modes = state.entries.values().copied().chain(detached);
        let needed = modes.reduce(Mode::join);
        let mut weaker = None;
        if let Some(mode) = needed
            && let Some(held) = state.locks.grant_of(key)
            && !mode.covers(held.mode)
            && !state.is_upgrading
        {
            let step = state.next_step;
            state.next_step += 1;
            weaker = state.locks.replace_steps(step, mode);
        }
        drop(state);
        let holder = Arc::clone(holder);
        Ok(self
            .holder
            .coordinator
            .spawn(Err(TransactionError::Closed), move || async move {
                let replaced = match weaker {
                    Some(item) => holder.replace_steps(item).await,
                    None => Ok(()),
                };
                // Only the check decides on a loss: a later downgrade may have overtaken this one.
                holder.confirm(None).await?;
                replaced.map_err(|_| TransactionError::Unanswered)
            }))
    }

    /// Gives the lease a stronger mode, and returns its token.
    pub(crate) async fn upgrade(
        &self,
        mode: Mode,
        ttl: Duration,
        may_wait: bool,
    ) -> Result<FencingToken, AcquireError> {
        let holder = &self.holder;
        // Another entry has the holder's one request.
        if std::mem::replace(&mut holder.state.lock().is_upgrading, true) {
            return Err(AcquireError::QueueFull { limit: 1 });
        }
        let _turn = guard((), |()| holder.state.lock().is_upgrading = false);
        let first = holder.next_step();
        // The shard may have granted an upgrade that is given up. The guard keeps its token then,
        // and only a lease with a tally is found by an earlier one.
        let in_doubt = guard((), |()| {
            holder.state.lock().reentry.get_or_insert_default();
            holder.send_count(tally::entered());
        });
        let tokens = match holder
            .lock(
                vec![(self.target.clone(), mode)],
                may_wait.then_some(holder.coordinator.max_wait),
            )
            .await
        {
            Err(held @ AcquireError::Held { .. }) => {
                ScopeGuard::into_inner(in_doubt);
                return Err(held);
            }
            tokens => tokens?,
        };
        let unfinished = guard((), |()| _ = holder.roll_back(first));
        let is_renewed = holder.session().is_none() && holder.next_step() > first;
        holder
            .ask_all(
                holder.coordinator.patience(),
                Op::Confirm(is_renewed.then(|| holder.within_limit(ttl))),
            )
            .await?;
        ScopeGuard::into_inner(unfinished);
        ScopeGuard::into_inner(in_doubt);
        if let Some(own) = holder.state.lock().entries.get_mut(&self.number) {
            *own = own.join(mode);
        }
        Ok(tokens.first().copied().unwrap_or(self.token))
    }
}
