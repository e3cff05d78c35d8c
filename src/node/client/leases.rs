//! The guards of leases. Each has a holder of its own, and one hold of a lease of the engine. A
//! guard has no room for a pointer, so it finds its holder by a number.
//!
//! The holder's record on the shard is the identity of its request. Calls for a plain lease go to
//! that record, which costs a journal least. A guard *names its hold* instead once its lease is in
//! a session, has further holds, or changes its mode (`holder_records/leases.rs`).
//!
//! Only calls by key and re-entries look for the holders of a key. So a holder enters that index
//! at the next such search, and a lease that ends before never does. The search takes the lock of
//! each new holder inside that of [`CoordinatedLeases`].

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Weak;
use std::task::Poll;
use std::time::Duration;
use std::{mem, ptr, slice};

use scopeguard::{ScopeGuard, guard};

use super::caller::Caller;
use super::calls::{CallArguments, ItemOutcome};
use super::holder::{CoordinatedHolder, GuardKind, HolderState, LeaseListing, OptionFlags};
use super::locking::{GrantedTokens, Targets};
use super::upkeep::RequestWatch;
use super::{Coordinator, NEVER};
use crate::clock::limits::Drift;
use crate::engine::seam::coordination::{
    CoordinatedTarget, FIRST_GUARD, LeaseRequest, Patience, PendingEnd,
};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::{AskOptions, LeaseOp};
use crate::node::wire::{OpResult, RequestItem, RequestOp};
use crate::queue::Acquired;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, MutexGuard};
use crate::table::{FIRST_HOLD, Handle};
use crate::types::{Key, Loss, Mode, OwnerId, Tick, Token};

/// So many grants may be over before their replies have come. Then the TTL is too short.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct CoordinatedLeases {
    /// The holders with guards that are not in the index, by the numbers of their ids.
    recent: foldhash::HashMap<u64, Arc<CoordinatedHolder>>,
    /// All other holders with guards.
    indexed: foldhash::HashMap<u64, Arc<CoordinatedHolder>>,
    /// One that is detached stays while it is renewed here.
    index: BTreeMap<(Key, OwnerId, u64), Weak<CoordinatedHolder>>,
    /// A reentrant request was made. Until then, no lease has two holders here.
    has_reentries: bool,
}

impl CoordinatedLeases {
    fn add_to_index(&mut self, holder: &Arc<CoordinatedHolder>) {
        let mut state = holder.state.lock();
        state.listing = LeaseListing::ByKeyToo;
        let entry = state.entry_in_index();
        (self.index).extend(entry.map(|entry| (entry, Arc::downgrade(holder))));
    }

    /// The holders on the key with one of these owners, by their owners and then their age.
    fn find(
        &mut self,
        key: Key,
        owners: RangeInclusive<OwnerId>,
    ) -> impl DoubleEndedIterator<Item = Arc<CoordinatedHolder>> {
        for (number, holder) in mem::take(&mut self.recent) {
            self.add_to_index(&holder);
            self.indexed.insert(number, holder);
        }
        let entries = (key, *owners.start(), 0)..=(key, *owners.end(), u64::MAX);
        (self.index.range(entries)).filter_map(|(_, own)| own.upgrade())
    }

    /// Takes out the holder of a guard that is gone.
    fn take(&mut self, number: u64) -> Option<Arc<CoordinatedHolder>> {
        [&mut self.recent, &mut self.indexed]
            .into_iter()
            .find_map(|guards| {
                let holder = guards.remove(&number)?;
                shrink(guards);
                Some(holder)
            })
    }
}

impl Coordinator {
    /// Acquires leases on all targets, as one holder. The caller has to end it.
    pub(super) async fn acquire_all(
        self: &Arc<Self>,
        targets: &[CoordinatedTarget],
        request: &LeaseRequest,
        kind: HolderKind,
    ) -> Result<(Arc<CoordinatedHolder>, GrantedTokens), AcquireError> {
        for _ in 0..ATTEMPTS {
            let session = request.session.as_ref().map(|core| self.open_session(core));
            let options = AskOptions::of(&request.conditions, session);
            let kind = GuardKind::Lease {
                kind,
                terms: OptionFlags::of(options.as_deref()),
                session: request.session.clone(),
            };
            let holder = guard(self.holder(request.owner, request.ttl, kind), |holder| {
                _ = holder.end();
            });
            holder.join_session(targets, session);
            let mut wanted = Targets::with_capacity(targets.len());
            for target in targets {
                wanted.push((target.clone(), request.mode));
            }
            let mut tokens = (holder.lock(&mut wanted, request.patience, options.as_ref())).await;
            if tokens.is_ok() && session.is_some() {
                let kept = Box::pin(holder.catch_up_with_session()).await;
                tokens = kept.map_err(Into::into).and(tokens);
            }
            match tokens {
                // An operator has ended the session on that shard.
                Err(AcquireError::Aborted { by: None }) if request.session.is_some() => {
                    if let Some(session) = &request.session {
                        self.fail_session(session);
                    }
                    return Err(AcquireError::SessionOver);
                }
                _ if holder.is_session_over() => return Err(AcquireError::SessionOver),
                // The node's part of the session has expired before a heartbeat has found it.
                Err(AcquireError::Lapsed { .. } | AcquireError::SessionOver) => {}
                Err(error) => return Err(error),
                Ok(tokens) => return Ok((ScopeGuard::into_inner(holder), tokens)),
            }
        }
        Err(AcquireError::Unanswered)
    }

    /// Acquires a lease, or a further hold, for a new holder. The caller has to release or detach
    /// its guard.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        target: &CoordinatedTarget,
        request: &mut LeaseRequest,
    ) -> Result<Acquired, AcquireError> {
        if request.conditions.is_reentrant {
            let own = self.lease_to_enter(target.key, request.owner);
            request.conditions.enters = own.map(|own| own.first_holder());
        }
        let (holder, _) =
            (self.acquire_all(slice::from_ref(target), request, HolderKind::Lease)).await?;
        let mut state = holder.state.lock();
        let acquired = holder.acquired(&state).ok_or(AcquireError::SessionOver)?;
        state.listing = LeaseListing::ByNumber;
        state.is_unwinding = std::thread::panicking();
        if request.conditions.enters.is_some() {
            state.rare().hold.enters = request.conditions.enters;
        }
        let number = state.id.number();
        drop(state);
        (self.leases.lock().recent).insert(number, Arc::clone(&holder));
        if let Some(max_hold) = request.conditions.max_hold {
            holder.auto_renew(max_hold);
        }
        if request.conditions.replaces {
            self.refresh_guards(target.key, None, || ());
        }
        Ok(acquired)
    }

    /// The newest holder of that owner on the key.
    fn lease_to_enter(&self, key: Key, owner: OwnerId) -> Option<Arc<CoordinatedHolder>> {
        let mut leases = self.leases.lock();
        leases.has_reentries = true;
        leases.find(key, owner..=owner).next_back()
    }

    /// The holder of the guard with that number.
    pub(super) fn guard(&self, number: u64) -> Option<Arc<CoordinatedHolder>> {
        let number = number
            .checked_sub(FIRST_GUARD)?
            .wrapping_add(self.first_id());
        let leases = self.leases.lock();
        let holder = leases.recent.get(&number);
        holder.or_else(|| leases.indexed.get(&number)).cloned()
    }

    /// The holders of this node's leases on the key.
    pub(super) fn leases_on(&self, key: Key) -> Vec<Arc<CoordinatedHolder>> {
        let mut leases = self.leases.lock();
        leases.find(key, OwnerId(0)..=OwnerId(u64::MAX)).collect()
    }

    /// Those of one owner, the oldest first. None while no two holders can share a lease.
    pub(super) fn leases_of(&self, key: Key, owner: OwnerId) -> Vec<Arc<CoordinatedHolder>> {
        let mut leases = self.leases.lock();
        if !leases.has_reentries {
            return vec![];
        }
        leases.find(key, owner..=owner).collect()
    }
}

impl Drop for CoordinatedHolder {
    #[inline]
    fn drop(&mut self) {
        let state = self.state.lock();
        if state.listing == LeaseListing::ByKeyToo
            && let Some(entry) = state.entry_in_index()
        {
            self.coordinator.leases.lock().index.remove(&entry);
        }
    }
}

impl HolderState {
    fn names_hold(&self) -> bool {
        self.locks.iter().any(|lock| lock.names_hold)
    }

    fn entry_in_index(&self) -> Option<(Key, OwnerId, u64)> {
        let key = self.locks.all().first()?.key();
        Some((key, self.id.owner(), self.id.number()))
    }

    /// Tells the holds of one lease from others, although an upgrade leaves them their tokens.
    pub(super) fn newest_token(&self) -> Option<Token> {
        let upgraded_to = (self.rare.as_ref()).map_or(Token::NONE, |rare| rare.hold.upgraded_to);
        Some(upgraded_to.max(self.locks.last()?.token.to_token()))
    }

    /// From now on, the calls for its one lease name that hold, or else the one that they have.
    pub(super) fn name_hold(&mut self, hold: Option<u64>) {
        if let Some(lock) = self.locks.only() {
            let own = lock.names_hold.then_some(lock.step);
            lock.step = hold.or(own).unwrap_or(FIRST_HOLD);
            lock.names_hold = true;
            lock.set_seen(None);
        }
    }

    /// Takes what a reply says about the lease as a whole.
    #[cold]
    pub(super) fn note_whole(&mut self, outcome: &ItemOutcome, drift: Drift) {
        let lease = match &outcome.result {
            Ok(OpResult::Leases(leases)) => leases.first(),
            Ok(OpResult::Hold(hold)) => Some(&hold.lease),
            _ => None,
        };
        let Some(lease) = lease else { return };
        self.whole = Some(drift.end(outcome.sent, lease.lasts));
        if self.is_listed() {
            self.name_hold(None);
        }
    }
}

impl CoordinatedHolder {
    /// The mode of a lease, until it has ended: that of its guards on this node.
    ///
    /// A reply may name a stronger one, which an upgrade that was given up or a hold on another
    /// node has caused. That may go unnoticed at any time, so no guard counts on it (I1).
    /// `tests/spin/clusters/modes.pml` checks that.
    pub(super) fn mode(&self) -> Option<Mode> {
        let state = self.state.lock();
        let own = state.locks.last()?;
        if !state.is_listed() {
            return Some(own.mode);
        }
        let lease = state.newest_token();
        drop(state);
        let mut mode = own.mode;
        let holders = self.coordinator.leases_of(own.key, self.owner);
        for other in holders
            .iter()
            .filter(|other| !ptr::eq(Arc::as_ptr(other), self))
        {
            let now = self.coordinator.now();
            let is_safe = other.deadline().is_some_and(|until| until > now);
            let state = other.state.lock();
            if let Some(its) = state.locks.last().filter(|_| is_safe && !state.is_detached)
                && state.newest_token() == lease
            {
                mode = mode.join(its.mode);
            }
        }
        Some(mode)
    }

    /// The number of the holder with its lease's first hold, as far as this node knows that.
    fn first_holder(&self) -> u64 {
        let state = self.state.lock();
        let is_first = (state.locks.iter()).any(|own| !own.names_hold || own.step == FIRST_HOLD);
        let enters = state.rare.as_ref().and_then(|rare| rare.hold.enters);
        let entered = enters.filter(|_| !is_first);
        entered.unwrap_or(state.id.number())
    }

    /// The number of its hold, if that is a further one and has a guard.
    pub(super) fn guarded_reentry(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let is_guarded = !state.is_detached;
        let lock = state.locks.only()?;
        (is_guarded && lock.names_hold && lock.step != FIRST_HOLD).then_some(lock.step)
    }

    /// The item of its one lease, which names the hold from now on.
    fn item_of_hold(&self, state: &mut HolderState) -> Option<RequestItem> {
        state.name_hold(None);
        let head = self.head(state);
        Some(state.locks.only()?.item(head))
    }

    /// Begins a change of the lease's mode. Returns its order and its item.
    fn begin_change(&self) -> Result<(u64, RequestItem), TransactionError> {
        self.check()?;
        let mut state = self.state.lock();
        let item = self
            .item_of_hold(&mut state)
            .ok_or(TransactionError::Ended)?;
        let rare = state.rare();
        rare.hold.changes += 1;
        Ok((rare.hold.changes, item))
    }

    /// Weakens its hold in the background. That also gives up each earlier upgrade.
    fn weaken(&self, mode: Mode) -> Result<PendingEnd, TransactionError> {
        let (order, item) = self.begin_change()?;
        let op = RequestOp::Lease(LeaseOp::Weaken { order });
        Ok(self.give_up(op, vec![RequestItem { mode, ..item }]))
    }

    /// The parts of its guard. With its deadline in the past, no fast path takes that.
    fn acquired(&self, state: &HolderState) -> Option<Acquired> {
        let grant = state.locks.last()?;
        let number = state.id.number() - self.coordinator.first_id();
        Some(Acquired {
            handle: Handle::queued(grant.mode.code(), FIRST_GUARD + number),
            token: grant.token.to_token(),
            deadline: Tick::ZERO,
        })
    }

    /// The holders of the other holds of its lease on this node.
    fn others(&self, state: MutexGuard<'_, HolderState>) -> Vec<Arc<Self>> {
        let Some(lease) = state.names_hold().then(|| state.locks.last()).flatten() else {
            return vec![];
        };
        drop(state);
        let mut others = self.coordinator.leases_of(lease.key, self.owner);
        others.retain(|other| !ptr::eq(Arc::as_ptr(other), self));
        others
    }

    /// No guard of the lease counts any longer on what this one has added to it.
    fn withdraw_from_others(&self, mut state: MutexGuard<'_, HolderState>) {
        state.whole = None;
        for other in self.others(state) {
            other.state.lock().whole = None;
        }
    }

    /// Gives up the guard, and keeps its hold.
    pub(super) fn detach_guard(self: &Arc<Self>) {
        let number = self.state.lock().id.number();
        let mut leases = self.coordinator.leases.lock();
        let listed = leases.take(number);
        leases.add_to_index(self);
        drop(leases);
        drop(listed);
        if self.guarded_reentry().is_some() {
            self.give_up(RequestOp::Lease(LeaseOp::Detach), self.items());
        }
        for other in self.others(self.state.lock()) {
            let mut state = other.state.lock();
            let rare = state.rare();
            rare.hold.detached_others = rare.hold.detached_others.saturating_add(1);
        }
        self.detach();
    }

    /// Leaves its leases, perhaps in a panic. The answer says whether they were in force.
    pub(super) fn release(
        &self,
        commit: RequestOp,
        is_panicking: bool,
    ) -> Result<PendingEnd, TransactionError> {
        let state = self.state.lock();
        let number = state.id.number();
        let is_unclean = is_panicking && !state.is_unwinding && self.has_lock_delay();
        self.withdraw_from_others(state);
        let listed = self.coordinator.leases.lock().take(number);
        drop(listed);
        if is_unclean {
            let item = self.item_of_hold(&mut self.state.lock());
            self.lose(Loss::Released);
            self.give_up(RequestOp::Lease(LeaseOp::Fail), item.into_iter().collect());
        }
        self.end_by(commit)
    }

    /// Makes its hold a shared one. That goes on in the background.
    pub(super) fn downgrade(self: &Arc<Self>) -> Result<PendingEnd, TransactionError> {
        self.withdraw_from_others(self.state.lock());
        // Before the call: cancelled or unanswered, it continues (I1).
        if let Some(lock) = self.state.lock().locks.only()
            && lock.mode.covers(Mode::Shared)
        {
            lock.mode = Mode::Shared;
        }
        let (order, mut item) = self.begin_change()?;
        item.mode = Mode::Shared;
        let coordinator = &self.coordinator;
        let op = RequestOp::Lease(LeaseOp::Weaken { order });
        let call = CallArguments {
            op: op.clone(),
            earlier: None,
            items: vec![item],
            timeout: coordinator.persistence(self.ttl),
            cleans_up_since: Some(coordinator.now()),
        };
        let (ending, mut caller) = Caller::new();
        let holder = Arc::clone(self);
        coordinator.begin_call(call, move |_, items, outcomes| {
            // A later upgrade may have replaced the token.
            let is_outdated = holder.state.lock().rare().hold.changes > order;
            caller.tell(if is_outdated {
                Ok(())
            } else {
                holder.end_call(&op, &items, &outcomes).map(drop)
            });
        });
        Ok(ending)
    }

    /// Gives its hold a stronger mode.
    pub(super) async fn upgrade(
        self: Arc<Self>,
        mode: Mode,
        ttl: Duration,
        patience: Patience,
    ) -> Result<Acquired, AcquireError> {
        let coordinator = &self.coordinator;
        let (order, item) = self.begin_change()?;
        let own = self.state.lock().locks.last().map(|grant| grant.mode);
        let own = own.unwrap_or_default();
        // The shard may grant an upgrade whose caller has timed out or left. Without this, the
        // lease would keep the stronger mode.
        let unfinished = guard((), |()| _ = self.weaken(own));
        let items = [RequestItem { mode, ..item }];
        let op = RequestOp::Lease(LeaseOp::Upgrade {
            order,
            ttl: nanos(ttl),
            waits: patience != Patience::None,
        });
        let end = (coordinator.end_of_wait(patience, coordinator.now())).unwrap_or(NEVER);
        let mut call = coordinator.call(op.clone(), None, &items, coordinator.call_timeout());
        let mut watch = RequestWatch::new(&self, false, NEVER);
        let outcomes = poll_fn(|context| match call.poll_until(end, context) {
            Poll::Pending => watch.poll(context).map(|error| Err(error.into())),
            Poll::Ready(outcomes) => Poll::Ready(outcomes.ok_or(AcquireError::TimedOut)),
        })
        .await?;
        drop((call, watch));
        let lease = match &outcomes[0].result {
            Ok(OpResult::Leases(leases)) => leases.first().ok_or(AcquireError::Unanswered)?,
            Ok(_) => return Err(AcquireError::Unanswered),
            Err(error) => {
                if let AcquireError::Lapsed { .. } = **error {
                    self.end_call(&op, &items, &outcomes)?;
                }
                return Err(AcquireError::clone(error));
            }
        };
        self.end_call(&op, &items, &outcomes)?;
        // The reply may be so old that the key has another holder.
        if self.state.lock().until <= coordinator.now() {
            Box::pin(self.confirm(None)).await?;
        }
        ScopeGuard::into_inner(unfinished);
        self.adopt(items[0].token, lease.token, own.join(mode));
        let acquired = self.acquired(&self.state.lock());
        acquired.ok_or(AcquireError::SessionOver)
    }

    /// Takes the token of an upgrade. The shard then forgets the old one.
    fn adopt(&self, old: Token, new: Token, mode: Mode) {
        let mut state = self.state.lock();
        let lease = state.newest_token();
        if let Some(lock) = state.locks.only() {
            lock.token = new;
            lock.newest = new;
            lock.asked_mode = mode;
            lock.mode = mode;
        }
        let items = state.locks.items(self.head(&state));
        for other in self.others(state) {
            let mut state = other.state.lock();
            if state.newest_token() == lease {
                let rare = state.rare();
                rare.hold.upgraded_to = rare.hold.upgraded_to.max(new);
            }
        }
        if new != old {
            self.give_up(RequestOp::Lease(LeaseOp::Adopt), items);
        }
    }
}
