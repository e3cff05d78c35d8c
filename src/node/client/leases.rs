//! The guards of leases. Each has a holder of its own, and one hold of a lease of the engine. A
//! guard has no room for a pointer, so it finds its holder by a number.
//!
//! The holder's record on the shard is the identity of its request. Calls for a plain lease go to
//! that record, which costs a journal least. A guard *names its hold* instead once its lease is in
//! a session, has further holds, or changes its mode (`holder_records/leases.rs`).

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Weak;
use std::task::Poll;
use std::time::Duration;
use std::{ptr, slice};

use scopeguard::{ScopeGuard, guard};

use super::caller::Caller;
use super::calls::Order;
use super::calls::Outcome;
use super::holder::{Holder, Kind, State};
use super::upkeep::Watch;
use super::{Coordinator, NEVER};
use crate::clock::limits::Drift;
use crate::engine::seam::coordination::{Ending, FIRST_GUARD, LeaseRequest, Target};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::{AskOptions, LeaseOp};
use crate::node::wire::{Found, Item, Op};
use crate::queue::{Acquired, LockName};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::table::{FIRST_HOLD, Handle};
use crate::types::{FencingToken, Key, Loss, Mode, OwnerId, Tick, Token};

/// So many grants may be over before their replies have come. Then the TTL is too short.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Leases {
    guards: foldhash::HashMap<u64, Arc<Guard>>,
    /// By the number of their first guards. One that is detached stays while it is renewed here.
    holders: BTreeMap<(Key, OwnerId, u64), Weak<Holder>>,
    /// The holders that watch a lease by its token (`watches.rs`).
    pub(super) watchers: BTreeMap<LockName, Weak<Holder>>,
}

pub(crate) struct Guard {
    pub(super) holder: Arc<Holder>,
    number: u64,
    /// Its thread was panicking already when it asked.
    is_unwinding: bool,
}

impl Coordinator {
    /// Acquires leases on all targets, as one holder. The caller has to end it.
    pub(super) async fn acquire_all(
        self: &Arc<Self>,
        targets: &[Target],
        request: &LeaseRequest,
        kind: HolderKind,
    ) -> Result<(Arc<Holder>, Vec<FencingToken>), AcquireError> {
        let longest_wait = if request.is_persistent {
            Duration::MAX
        } else {
            self.max_wait
        };
        let longest_wait = request.may_wait.then_some(longest_wait);
        for _ in 0..ATTEMPTS {
            let opened = request.session.as_ref().map(|core| self.open_session(core));
            let (session, heartbeats) = opened.unzip();
            let kind = Kind::Lease {
                kind,
                options: AskOptions::of(request.conditions, session),
                session: request.session.clone(),
            };
            let holder = guard(self.holder(request.owner, request.ttl, kind), |holder| {
                _ = holder.end();
            });
            holder.join_session(targets);
            let wanted = targets.iter().map(|target| (target.clone(), request.mode));
            let mut tokens = holder.lock(wanted.collect(), longest_wait).await;
            if let (Ok(_), Some(heartbeats)) = (&tokens, heartbeats) {
                let kept = Box::pin(holder.catch_up_with_session(heartbeats)).await;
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
        self: Arc<Self>,
        target: Target,
        mut request: LeaseRequest,
    ) -> Result<Acquired, AcquireError> {
        if request.conditions.is_reentrant {
            let own = self.newest_lease(target.key, request.owner);
            request.conditions.enters = own.map(|own| own.first_holder());
        }
        let (holder, _) = self
            .acquire_all(slice::from_ref(&target), &request, HolderKind::Lease)
            .await?;
        let number = FIRST_GUARD + self.next_number();
        let listing = (target.key, holder.owner, number);
        holder.state.lock().listing = Some((target, number));
        let weak = Arc::downgrade(&holder);
        let guard = Arc::new(Guard {
            holder,
            number,
            is_unwinding: std::thread::panicking(),
        });
        {
            let mut leases = self.leases.lock();
            leases.holders.insert(listing, weak);
            leases.guards.insert(number, Arc::clone(&guard));
        }
        if let Some(max_hold) = request.conditions.max_hold {
            guard.holder.renew_until_limit(max_hold);
        }
        if request.conditions.replaces {
            self.refresh_guards(listing.0, None, || ());
        }
        guard.acquired().ok_or(AcquireError::SessionOver)
    }

    fn newest_lease(&self, key: Key, owner: OwnerId) -> Option<Arc<Holder>> {
        let leases = self.leases.lock();
        let of_owner = (key, owner, 0)..=(key, owner, u64::MAX);
        let mut newest_first = leases.holders.range(of_owner).rev();
        newest_first.find_map(|(_, own)| own.upgrade())
    }

    pub(super) fn guard(&self, number: u64) -> Option<Arc<Guard>> {
        self.leases.lock().guards.get(&number).cloned()
    }

    /// The holders of this node's leases on the key.
    pub(super) fn leases_on(&self, key: Key) -> Vec<Arc<Holder>> {
        let leases = self.leases.lock();
        let of_key = (key, OwnerId(0), 0)..=(key, OwnerId(u64::MAX), u64::MAX);
        let holders = leases.holders.range(of_key);
        holders.filter_map(|(_, own)| own.upgrade()).collect()
    }

    /// Those of one owner, the oldest first.
    pub(super) fn leases_of(&self, key: Key, owner: OwnerId) -> Vec<Arc<Holder>> {
        let leases = self.leases.lock();
        let holders = leases
            .holders
            .range((key, owner, 0)..=(key, owner, u64::MAX));
        holders.filter_map(|(_, own)| own.upgrade()).collect()
    }
}

impl Drop for Holder {
    #[inline]
    fn drop(&mut self) {
        let state = self.state.lock();
        if let Some((target, number)) = &state.listing {
            let listing = (target.key, self.owner, *number);
            self.coordinator.leases.lock().holders.remove(&listing);
        } else if let Some(lease) = state.lease_by_token() {
            self.coordinator.forget_watcher(lease, self);
        }
    }
}

impl State {
    fn names_hold(&self) -> bool {
        self.locks.iter().any(|(item, _)| item.names_hold)
    }

    /// Tells the holds of one lease from others, although an upgrade leaves them their tokens.
    pub(super) fn newest_token(&self) -> Option<Token> {
        Some(self.upgraded_to.max(self.locks.last()?.token.to_token()))
    }

    /// From now on, the calls for its one lease name that hold, or else the one that they have.
    pub(super) fn name_hold(&mut self, hold: Option<u64>) -> Option<Item> {
        let (item, _) = self.locks.only()?;
        let own = item.names_hold.then_some(item.step);
        item.step = hold.or(own).unwrap_or(FIRST_HOLD);
        item.names_hold = true;
        item.seen = None;
        Some(item.clone())
    }

    /// Takes what a reply says about the lease as a whole.
    #[cold]
    pub(super) fn note_whole(&mut self, outcome: &Outcome, drift: Drift) {
        let lease = match &outcome.result {
            Ok(Found::Leases(leases)) => leases.first(),
            Ok(Found::Hold(hold)) => Some(&hold.lease),
            _ => None,
        };
        let Some(lease) = lease else { return };
        self.whole = Some(drift.end(outcome.sent, lease.lasts));
        if self.listing.is_some() {
            self.name_hold(None);
        }
    }
}

impl Holder {
    /// The mode of a lease, until it has ended: that of its guards on this node.
    ///
    /// A reply may name a stronger one, which an upgrade that was given up or a hold on another
    /// node has caused. That may go unnoticed at any time, so no guard counts on it (I1).
    /// `tests/spin/clusters/modes.pml` checks that.
    pub(super) fn mode(&self) -> Option<Mode> {
        let state = self.state.lock();
        let own = state.locks.last()?;
        if state.listing.is_none() {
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
        let mut items = state.locks.iter().map(|(item, _)| item);
        let is_first = items.any(|own| !own.names_hold || own.step == FIRST_HOLD);
        let entered = self.conditions().enters.filter(|_| !is_first);
        entered.unwrap_or(state.id.number())
    }

    /// The number of its hold, if that is a further one and has a guard.
    pub(super) fn guarded_reentry(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let is_guarded = !state.is_detached;
        let (item, _) = state.locks.only()?;
        (is_guarded && item.names_hold && item.step != FIRST_HOLD).then_some(item.step)
    }

    /// Begins a change of the lease's mode. Returns its order and its item.
    fn begin_change(&self) -> Result<(u64, Item), TransactionError> {
        self.check()?;
        let mut state = self.state.lock();
        let item = state.name_hold(None).ok_or(TransactionError::Ended)?;
        state.changes += 1;
        Ok((state.changes, item))
    }

    /// Weakens its hold in the background. That also gives up each earlier upgrade.
    fn weaken(&self, mode: Mode) -> Result<Ending, TransactionError> {
        let (order, item) = self.begin_change()?;
        let op = Op::Lease(LeaseOp::Weaken { order });
        Ok(self.give_up(op, vec![Item { mode, ..item }]))
    }
}

impl Guard {
    /// The parts of the guard. With its deadline in the past, no fast path takes it.
    pub(super) fn acquired(&self) -> Option<Acquired> {
        let grant = self.holder.state.lock().locks.last()?;
        Some(Acquired {
            handle: Handle::queued(grant.mode.code(), self.number),
            token: grant.token.to_token(),
            deadline: Tick::ZERO,
        })
    }

    /// Takes it out of the node's list.
    fn unlist(&self) {
        let mut leases = self.holder.coordinator.leases.lock();
        let listed = leases.guards.remove(&self.number);
        shrink(&mut leases.guards);
        drop(leases);
        drop(listed);
    }

    /// The holders of the other holds of its lease on this node.
    fn others(&self) -> Vec<Arc<Holder>> {
        let holder = &self.holder;
        let state = holder.state.lock();
        let Some(lease) = state.locks.last().filter(|_| state.names_hold()) else {
            return vec![];
        };
        drop(state);
        let mut others = holder.coordinator.leases_of(lease.key, holder.owner);
        others.retain(|other| !Arc::ptr_eq(other, holder));
        others
    }

    /// No guard of the lease counts any longer on what this one has added to it.
    fn withdraw_from_others(&self) {
        for other in self.others() {
            other.state.lock().whole = None;
        }
        self.holder.state.lock().whole = None;
    }

    /// Gives up the guard, and keeps its hold.
    pub(super) fn detach(&self) {
        self.unlist();
        let holder = &self.holder;
        if holder.guarded_reentry().is_some() {
            let items = holder.state.lock().locks.items();
            holder.give_up(Op::Lease(LeaseOp::Detach), items);
        }
        for other in self.others() {
            let mut state = other.state.lock();
            state.detached_others = state.detached_others.saturating_add(1);
        }
        holder.detach();
    }

    /// Leaves the lease, perhaps in a panic. The answer says whether it was in force.
    pub(super) fn release(
        &self,
        commit: Op,
        is_panicking: bool,
    ) -> Result<Ending, TransactionError> {
        let holder = &self.holder;
        let unclean = is_panicking && !self.is_unwinding && holder.has_lock_delay();
        self.unlist();
        self.withdraw_from_others();
        if unclean {
            let item = holder.state.lock().name_hold(None);
            holder.lose(Loss::Released);
            holder.give_up(Op::Lease(LeaseOp::Fail), item.into_iter().collect());
        }
        holder.end_by(commit)
    }

    /// Makes its hold a shared one. That goes on in the background.
    pub(super) fn downgrade(&self) -> Result<Ending, TransactionError> {
        self.withdraw_from_others();
        let holder = &self.holder;
        // Before the call: cancelled or unanswered, it continues (I1).
        if let Some((_, held)) = holder.state.lock().locks.only()
            && held.mode.covers(Mode::Shared)
        {
            held.mode = Mode::Shared;
        }
        let (order, mut item) = holder.begin_change()?;
        item.mode = Mode::Shared;
        let coordinator = &holder.coordinator;
        let op = Op::Lease(LeaseOp::Weaken { order });
        let call = Order {
            op: op.clone(),
            earlier: None,
            items: vec![item],
            timeout: coordinator.persistence(holder.ttl),
            cleans_up_since: Some(coordinator.now()),
        };
        let (ending, mut caller) = Caller::new();
        let holder = Arc::clone(holder);
        coordinator.begin_call(call, move |_, items, outcomes| {
            // A later upgrade may have replaced the token.
            let is_outdated = holder.state.lock().changes > order;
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
        may_wait: bool,
    ) -> Result<Acquired, AcquireError> {
        let holder = &self.holder;
        let coordinator = &holder.coordinator;
        let (order, item) = holder.begin_change()?;
        let own = holder.state.lock().locks.last().map(|grant| grant.mode);
        let own = own.unwrap_or_default();
        let unfinished = guard((), |()| _ = holder.weaken(own));
        let items = [Item { mode, ..item }];
        let op = Op::Lease(LeaseOp::Upgrade {
            order,
            ttl: nanos(ttl),
            waits: may_wait,
        });
        let end = if may_wait {
            coordinator.now().saturating_add(coordinator.max_wait)
        } else {
            NEVER
        };
        let mut call = coordinator.call(op.clone(), None, &items, coordinator.call_timeout());
        let mut watch = Watch::new(holder, false, NEVER);
        let outcomes = poll_fn(|context| match call.poll_until(end, context) {
            Poll::Pending => watch.poll(context).map(|error| Err(error.into())),
            Poll::Ready(outcomes) => Poll::Ready(outcomes.ok_or(AcquireError::TimedOut)),
        })
        .await?;
        drop((call, watch));
        let lease = match &outcomes[0].result {
            Ok(Found::Leases(leases)) => leases.first().ok_or(AcquireError::Unanswered)?,
            Ok(_) => return Err(AcquireError::Unanswered),
            Err(error) => {
                if let AcquireError::Lapsed { .. } = **error {
                    holder.end_call(&op, &items, &outcomes)?;
                }
                return Err(AcquireError::clone(error));
            }
        };
        holder.end_call(&op, &items, &outcomes)?;
        // The reply may be so old that the key has another holder.
        if holder.state.lock().until <= coordinator.now() {
            Box::pin(holder.confirm(None)).await?;
        }
        ScopeGuard::into_inner(unfinished);
        self.adopt(items[0].token, lease.token, own.join(mode));
        self.acquired().ok_or(AcquireError::SessionOver)
    }

    /// Takes the token of an upgrade. The shard then forgets the old one.
    fn adopt(&self, old: Token, new: Token, mode: Mode) {
        let mut state = self.holder.state.lock();
        let lease = state.newest_token();
        if let Some((item, held)) = state.locks.only() {
            item.token = new;
            item.mode = mode;
            held.newest = new;
            held.mode = mode;
        }
        let items = state.locks.items();
        drop(state);
        for other in self.others() {
            let mut state = other.state.lock();
            if state.newest_token() == lease {
                state.upgraded_to = state.upgraded_to.max(new);
            }
        }
        if new != old {
            self.holder.give_up(Op::Lease(LeaseOp::Adopt(old)), items);
        }
    }
}
