//! A request for locks: all of them, or none.
//!
//! It first tries all at once, in one message for each node. If one is held, it gives back those
//! behind that one in the order of the keys, waits for it, and tries the rest again. So two
//! requests never wait for each other (Havender, 1968).
//!
//! `locking/ranges.rs` has the ranges that lie in several shards.

mod ranges;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::future::poll_fn;
use std::pin::pin;
use std::slice;
use std::task::Poll;

use scopeguard::{ScopeGuard, guard};
use smallvec::SmallVec;

use super::NEVER;
use super::calls::ItemOutcome;
use super::delivery::CallFuture;
use super::holder::{CoordinatedHolder, HolderState};
use super::turns::{LEFT_TURN_MEMORY, LeftTurn};
use super::upkeep::RequestWatch;
use crate::engine::seam::coordination::{
    CoordinatedTarget, Detail, Patience, RangeInSpace, TargetPlace, check_count,
};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::leases::AskOptions;
use crate::node::wire::{LastAnswer, LockAsk, OpResult, RequestItem, RequestOp};
use crate::routing::Span;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, MutexGuard};
use crate::types::{FencingToken, Key, Loss, Mode, Timestamp, Token};

/// After a wait, a request tries so many keys, and twice as many after each success. So it takes
/// linear time, however many are held.
const FIRST_WINDOW: usize = 16;

/// A lock is fresh until this part of its TTL has passed.
const FRESH_PART: u32 = 25;

/// The locks that a request has yet to ask for. The next one is the last.
pub(super) type Targets = SmallVec<(CoordinatedTarget, Mode), 1>;
pub(super) type GrantedTokens = SmallVec<FencingToken, 1>;

impl CoordinatedTarget {
    fn is_range(&self) -> bool {
        matches!(&self.detail, Detail::InSpace(bounds) if !bounds.is_position)
    }

    /// The pieces of a range between these borders. There are two at least.
    fn divide(&self, borders: &[Box<[u8]>]) -> Result<Vec<Self>, AcquireError> {
        let spans = self.place.divide(borders);
        match &self.detail {
            Detail::InSpace(bounds) if spans.len() > 1 => Ok(spans
                .into_iter()
                .map(|span| self.piece(bounds.space, span))
                .collect()),
            _ => Err(AcquireError::AcrossShards),
        }
    }

    /// The piece of a range that lies in the span.
    fn piece(&self, space: Key, span: Span) -> Self {
        let bounds = RangeInSpace {
            space,
            interval: span.positions(),
            is_numeric: false,
            is_position: false,
        };
        Self {
            key: self.key,
            place: TargetPlace::Range(span),
            detail: Detail::InSpace(Arc::new(bounds)),
        }
    }
}

impl HolderState {
    /// Whether a lock that is held answers the request. In a space, its token has to be above those
    /// of the holder's other locks there. A range that is locked again lasts for a further TTL, so
    /// it has to be `fresh`.
    fn covers(
        &self,
        target: &CoordinatedTarget,
        mode: Mode,
        fresh: impl FnOnce() -> Timestamp,
    ) -> bool {
        self.locks.grant_of(target.key).is_some_and(|grant| {
            let step = grant.step;
            let requests = self.requests.as_deref();
            let last_range = requests.map_or(0, |own| own.last_range);
            let newest_range = requests.and_then(|own| own.newest_range.as_ref());
            let is_newest = match (&target.detail, newest_range) {
                (Detail::InSpace(bounds), _) if bounds.is_position => step >= last_range,
                (Detail::InSpace(bounds), Some(newest)) => {
                    let is_same = step == last_range && bounds.interval == newest.interval;
                    is_same && !self.is_prepared && self.until >= fresh()
                }
                (Detail::InSpace(_), None) => false,
                _ => true,
            };
            grant.mode.covers(mode) && is_newest
        })
    }
}

impl CoordinatedHolder {
    /// Locks the targets, and returns their tokens in the same order. After an error or a drop, the
    /// holder has the locks that it had before.
    pub(super) async fn lock(
        self: &Arc<Self>,
        wanted: &mut Targets,
        patience: Patience,
        options: Option<&Arc<AskOptions>>,
    ) -> Result<GrantedTokens, AcquireError> {
        self.check()?;
        let keys: SmallVec<Key, 1> = wanted.iter().map(|(target, _)| target.key).collect();
        let given_up = keys.first().filter(|_| patience != Patience::None);
        let first = self.begin_request(wanted, given_up)?;
        // The future may be dropped at any `await`, when a shard has granted a step whose reply is
        // still on its way.
        let unfinished = guard((), |()| self.give_up_request(first));
        let start = self.coordinator.now();
        let is_range = wanted.last().is_some_and(|(target, _)| target.is_range());
        let mut request = Locking {
            holder: self,
            wanted,
            options,
            range: is_range.then_some(first),
            placeholders: None,
            start: Some(start),
            end: self.coordinator.end_of_wait(patience, start),
        };
        {
            // The wait for a first key has nothing to renew.
            let renews = keys.len() > 1 || is_range || self.len() > 0;
            // Nothing but its own answer ends the wait of a lease without a session.
            let may_fail = renews || self.is_transaction() || self.session().is_some();
            let mut watch = may_fail.then(|| RequestWatch::new(self, renews, NEVER));
            let mut locking = pin!(request.lock_in_order());
            poll_fn(
                |context| match (locking.as_mut().poll(context), &mut watch) {
                    (Poll::Pending, Some(watch)) => {
                        watch.poll(context).map(|error| Err(error.into()))
                    }
                    (polled, _) => polled,
                },
            )
            .await
            .inspect_err(|error| self.coordinator.telemetry.not_granted(error))?;
        }
        if let Some(op) = self.refresh(start, first, keys.len()) {
            self.ask_all(self.coordinator.call_timeout(), op).await?;
        }
        let mut state = self.state.lock();
        state.check()?;
        if self.is_transaction() {
            state.end_turn(&keys);
        } else {
            // A lease or a set asks only once, and may be held for long.
            state.requests = None;
        }
        ScopeGuard::into_inner(unfinished);
        let mut tokens = GrantedTokens::with_capacity(keys.len());
        for &key in &keys {
            if let Some(grant) = state.locks.grant_of(key) {
                tokens.push(grant.token);
            }
        }
        Ok(tokens)
    }

    /// Sorts the targets, and drops those that the holder has. Returns the request's first step.
    fn begin_request(
        &self,
        wanted: &mut Targets,
        given_up: Option<&Key>,
    ) -> Result<u64, AcquireError> {
        if wanted.len() > 1 {
            // All requests take their keys in rising order, and the next target is the last.
            wanted.sort_unstable_by_key(|(target, _)| Reverse(target.key));
            wanted.dedup_by(|later, first| {
                let is_same = later.0.key == first.0.key;
                if is_same {
                    first.1 = first.1.join(later.1);
                }
                is_same
            });
        }
        let mut state = self.state.lock();
        if !state.locks.is_empty() {
            let nearly_all = || self.ttl.saturating_sub(self.ttl / FRESH_PART);
            let fresh = || self.coordinator.now().saturating_add(nearly_all());
            wanted.retain(|(target, mode)| !state.covers(target, *mode, fresh));
        }
        let is_new =
            |(target, _): &&(CoordinatedTarget, Mode)| state.locks.grant_of(target.key).is_none();
        // The first count also has the upgrades, which add no key. The exact one takes a lookup for
        // each target, so it is made only at the limit.
        check_count(state.locks.len() + wanted.len())
            .or_else(|_| check_count(state.locks.len() + wanted.iter().filter(is_new).count()))?;
        if let Some((target, _)) = wanted.last()
            && let Detail::InSpace(bounds) = &target.detail
        {
            state.requests().newest_range = target.is_range().then(|| Arc::clone(bounds));
        }
        if given_up.is_some() && self.is_transaction() {
            state.requests().waited.given_up = given_up.copied();
        }
        Ok(state.next_step)
    }

    /// Undoes a request that has failed or was dropped.
    #[cold]
    fn give_up_request(&self, first: u64) {
        if self.is_transaction() {
            self.state.lock().requests().parking.get_or_insert_default();
        } else if self.is_single_lease() {
            // An end takes less memory on its shard than a rollback.
            return drop(self.end());
        }
        self.take_back(first);
    }

    /// Keeps the turn of a lease for its owner's next request, if `max_wait` has ended its wait.
    #[cold]
    fn leave_turn(&self, item: &RequestItem, error: &AcquireError) {
        let joined = self.state.lock().requests().waited.last_joined;
        if let (AcquireError::TimedOut, Some(joined), false) =
            (error, joined, self.is_transaction())
        {
            let turn = LeftTurn {
                key: item.target.key,
                owner: self.owner,
                joined,
                holder: item.id.number(),
            };
            let coordinator = &self.coordinator;
            coordinator.left_turns.lock().0.insert(turn);
            let end = coordinator.now().saturating_add(LEFT_TURN_MEMORY);
            coordinator.set_timer(end, move |own| _ = own.left_turns.lock().0.remove(&turn));
        }
    }

    /// The call that has to follow a request, if a lock may have little time left. An earlier lock
    /// is only checked: another caller may have renewed it by its token.
    fn refresh(&self, start: Timestamp, first: u64, keys: usize) -> Option<RequestOp> {
        let now = self.coordinator.now();
        let ttl = nanos(self.ttl);
        let state = self.state.lock();
        let was_slow = now.nanos_since(start) > ttl / 3;
        // The keys of a set last for a TTL from the last grant.
        let has_gathered = !self.is_transaction() && state.next_step > first + keys as u64;
        // As on the shard's clock: the allowance for clocks is no reason for a further request.
        let left = (state.until.nanos_since(now)).saturating_add(self.coordinator.drift.of(ttl));
        let renews = was_slow && left < ttl / 2 || has_gathered;
        (renews || state.until <= now).then(|| RequestOp::Confirm(renews.then_some(self.ttl)))
    }

    /// Notes if the refusal of that key shows that the holder has lost other locks.
    fn note_refusal(&self, key: Key, error: AcquireError) -> AcquireError {
        let mut state = self.state.lock();
        state.end_turn(&[key]);
        let failure = match error {
            AcquireError::Aborted { by } => Some((0, TransactionError::Aborted { by })),
            AcquireError::Lapsed { .. } => state
                .locks
                .grant_of(key)
                .map(|grant| (grant.step, grant.lost())),
            _ => None,
        };
        let Some((step, cause)) = failure else {
            return error;
        };
        let wakers = self.fail(&mut state, step, cause, Loss::Expired);
        let first = state.check();
        drop(state);
        wake_all(wakers);
        self.review_watch();
        match first {
            // This node may know only of the abort that has followed a wound on another one.
            Err(wound @ TransactionError::Aborted { by: Some(_) }) => wound.into(),
            _ => error,
        }
    }
}

/// A request under way.
struct Locking<'h> {
    holder: &'h CoordinatedHolder,
    /// Keys, or the pieces of one range.
    wanted: &'h mut Targets,
    options: Option<&'h Arc<AskOptions>>,
    /// The first step, if it is for a range.
    range: Option<u64>,
    /// The item of its placeholders, if it is a range that waits across shards.
    placeholders: Option<Box<RequestItem>>,
    /// When it began, until it has taken its first steps.
    start: Option<Timestamp>,
    /// It may wait until then.
    end: Option<Timestamp>,
}

impl<'h> Locking<'h> {
    fn ask<'c>(&self, items: Cow<'c, [RequestItem]>, waits: bool) -> CallFuture<'c>
    where
        'h: 'c,
    {
        let holder = self.holder;
        let left = (waits && !holder.is_transaction()).then(|| {
            (holder.coordinator.left_turns.lock()).take(items[0].target.key, holder.owner)
        });
        let mut state = holder.state.lock();
        let has_turn = waits || self.placeholders.is_some();
        let mut turn = has_turn.then(|| holder.turn_for(&mut state, &items[0]));
        if let (Some(turn), Some(left)) = (&mut turn, left.flatten()) {
            turn.joined = Some(left.joined);
            turn.inherits = Some(left.holder);
        }
        let has_place = self.placeholders.is_some() || turn.is_some_and(|own| own.joined.is_some());
        let op = RequestOp::Lock(LockAsk {
            waits,
            age: state.age(),
            options: self.options.cloned(),
            turn,
        });
        let earlier = state.earlier();
        drop(state);
        let coordinator = &holder.coordinator;
        let mut call = coordinator.call(op, earlier, items, coordinator.call_timeout());
        call.set_asker(holder, !has_place);
        call
    }

    async fn lock_in_order(&mut self) -> Result<(), AcquireError> {
        if let Some((target, _)) = self.wanted.last()
            && let Detail::InSpace(bounds) = &target.detail
            && bounds.interval.is_empty()
        {
            return self.hold_empty();
        }
        let mut window = usize::MAX;
        while !self.wanted.is_empty() {
            if self.wanted.len() > 1 {
                if self.try_together(window).await? {
                    window = window.saturating_mul(2);
                    continue;
                }
                window = FIRST_WINDOW;
            }
            if let Some(whole) = self.lock_first().await? {
                return Box::pin(self.lock_pieces(*whole)).await;
            }
        }
        Ok(())
    }

    fn hold_empty(&mut self) -> Result<(), AcquireError> {
        let step = self.begin_first()?.step;
        let mut state = self.holder.state.lock();
        state.requests().last_range = step;
        state.locks.hold_empty(step);
        Ok(())
    }

    /// The state of the holder, if that may take further steps.
    fn state_for_steps(&mut self) -> Result<MutexGuard<'h, HolderState>, AcquireError> {
        let holder = self.holder;
        let now = (self.start.take()).unwrap_or_else(|| holder.coordinator.now());
        let mut state = holder.state.lock();
        state.check()?;
        if state.is_prepared {
            return Err(AcquireError::Prepared);
        }
        let renew_at = now.saturating_plus(nanos(holder.ttl) / 3);
        state.renew_at = state.renew_at.min(renew_at);
        Ok(state)
    }

    /// Takes out the next target, and gives it a step.
    #[inline]
    fn next_item(&mut self, state: &mut HolderState) -> Option<RequestItem> {
        let (target, mode) = self.wanted.pop()?;
        // A range may be divided in another way this time. Its earlier step stays named.
        let token = match self.range {
            None => state.locks.token_of(target.key),
            Some(_) => Token::NONE,
        };
        state.next_step += 1;
        Some(RequestItem {
            id: state.id,
            kind: self.holder.kind.on_shard(),
            ttl: self.holder.ttl,
            target,
            step: state.next_step - 1,
            mode,
            token,
            needs_step: false,
            names_hold: false,
            is_by_token: false,
            seen: None,
        })
    }

    /// Notes a step for the next target ("noted steps" in `client.rs`).
    fn begin_first(&mut self) -> Result<RequestItem, AcquireError> {
        let mut state = self.state_for_steps()?;
        let item = self.next_item(&mut state).ok_or(AcquireError::Unanswered)?;
        state.locks.ask(slice::from_ref(&item));
        Ok(item)
    }

    /// The same, for so many targets.
    fn begin_next(&mut self, count: usize) -> Result<Vec<RequestItem>, AcquireError> {
        let mut state = self.state_for_steps()?;
        let mut items = Vec::with_capacity(count.min(self.wanted.len()));
        while items.len() < count
            && let Some(item) = self.next_item(&mut state)
        {
            items.push(item);
        }
        state.locks.ask(&items);
        Ok(items)
    }

    /// Puts the pieces of an item in front of the targets. Returns their number.
    fn divide(&mut self, item: &RequestItem, borders: &[Box<[u8]>]) -> Result<usize, AcquireError> {
        let pieces = item.target.divide(borders)?;
        let mut state = self.holder.state.lock();
        // Only the first shard could grant a late copy of that request.
        if let Some(asked) = state.locks.asked_mut(item.step) {
            asked.set_target(pieces[0].clone());
        }
        let count = pieces.len();
        for piece in pieces.into_iter().rev() {
            self.wanted.push((piece, item.mode));
        }
        Ok(count)
    }

    /// Locks the first key or piece, and waits for it if it may. If that lies in several shards, it
    /// divides it instead, and returns its item.
    async fn lock_first(&mut self) -> Result<Option<Box<RequestItem>>, AcquireError> {
        let holder = self.holder;
        let items = [self.begin_first()?];
        let item = &items[0];
        let end = self.end.unwrap_or(NEVER);
        let mut call = self.ask(Cow::Borrowed(&items), self.end.is_some());
        // Most requests never join a queue.
        let prompt = poll_fn(|context| match call.poll_until(end, context) {
            Poll::Pending if self.end.is_some() && (call.is_queued() || holder.expects_cycle()) => {
                Poll::Ready(None)
            }
            other => other,
        });
        let outcomes = if let Some(outcomes) = prompt.await {
            outcomes
        } else {
            let wait = holder.wait(&mut call, item, self.placeholders.as_deref(), end);
            (Box::pin(wait).await).inspect_err(|error| holder.leave_turn(item, error))?
        };
        match &outcomes[0].result {
            Ok(OpResult::Borders(borders)) => {
                self.divide(item, borders)?;
                Ok(Some(Box::new(item.clone())))
            }
            Err(error) => Err(holder.note_refusal(item.target.key, AcquireError::clone(error))),
            Ok(_) => self.hold(&items, &outcomes).map(|()| None),
        }
    }

    /// Tries so many targets at once. False if it has to wait for one, and has given back some.
    async fn try_together(&mut self, count: usize) -> Result<bool, AcquireError> {
        let holder = self.holder;
        let items = self.begin_next(count)?;
        let (mut items, mut outcomes) = self.ask(items.into(), false).with_items().await;
        loop {
            let settled = count_settled(&items, &outcomes);
            self.hold(&items[..settled], &outcomes[..settled])?;
            items.drain(..settled);
            outcomes.drain(..settled);
            let Some(first) = items.iter().map(|item| item.step).min() else {
                return Ok(true);
            };
            for (item, outcome) in items.iter().zip(&outcomes) {
                // This upgrade may be rolled back below. That only weakens its lock, which keeps
                // the new token. The holder's summaries and `token_at` have to count with that.
                if let Ok(OpResult::Lock(_, token)) = outcome.result
                    && item.token != Token::NONE
                {
                    let locks = &mut holder.state.lock().locks;
                    locks.note_token(item.target.key, token);
                    let seen = outcome.node.map(|node| LastAnswer { node, token });
                    locks.note_upgrade(item.target.key, seen);
                }
            }
            let refusal = items.iter().zip(&outcomes).find_map(|(item, outcome)| {
                Some((item.target.key, &**outcome.result.as_ref().err()?))
            });
            match refusal {
                None => (items, outcomes) = Box::pin(self.try_pieces(items, outcomes)).await?,
                Some((_, AcquireError::Held { .. } | AcquireError::Delayed { .. }))
                    if self.end.is_some() =>
                {
                    // If it waited for `b` while it kept `c`, it could deadlock with a request that
                    // has `b` and wants `c`.
                    Box::pin(holder.coordinator.await_ending(holder.roll_back(first))).await?;
                    for item in items.into_iter().rev() {
                        self.wanted.push((item.target, item.mode));
                    }
                    return Ok(false);
                }
                Some((key, error)) => return Err(holder.note_refusal(key, error.clone())),
            }
        }
    }

    /// Replaces each item that lies in several shards by its pieces, and tries all those at once.
    async fn try_pieces(
        &mut self,
        items: Vec<RequestItem>,
        outcomes: Vec<ItemOutcome>,
    ) -> Result<(Vec<RequestItem>, Vec<ItemOutcome>), AcquireError> {
        let mut all = vec![];
        let mut pieces = vec![];
        for (item, outcome) in items.into_iter().zip(outcomes) {
            if let Ok(OpResult::Borders(borders)) = &outcome.result {
                let count = self.divide(&item, borders)?;
                pieces.append(&mut self.begin_next(count)?);
            } else {
                all.push((item, outcome));
            }
        }
        let (pieces, outcomes) = self.ask(pieces.into(), false).with_items().await;
        all.extend(pieces.into_iter().zip(outcomes));
        all.sort_by(|one, other| one.0.target.place.start().cmp(other.0.target.place.start()));
        Ok(all.into_iter().unzip())
    }

    /// Takes these grants, unless the holder has ended meanwhile.
    fn hold(&self, items: &[RequestItem], outcomes: &[ItemOutcome]) -> Result<(), AcquireError> {
        let drift = self.holder.coordinator.drift;
        let session_deadline = self.holder.session_deadline();
        let mut state = self.holder.state.lock();
        state.check()?;
        let mut is_short = false;
        let mut order = vec![];
        // The list of locks takes grants in the order of their steps, but `try_pieces` has sorted
        // the items by position.
        if !items.is_sorted_by_key(|item| item.step) {
            order.extend(0..items.len());
            order.sort_unstable_by_key(|&at| items[at].step);
        }
        for rank in 0..items.len() {
            let at = order.get(rank).copied().unwrap_or(rank);
            let item = &items[at];
            let outcome = &outcomes[at];
            let (key, token) = match &outcome.result {
                Ok(OpResult::Lock(key, token)) => (key.as_deref(), *token),
                Ok(OpResult::Hold(hold)) => (None, hold.lease.token),
                _ => return Err(AcquireError::Unanswered),
            };
            // A session may be near its end.
            let ttl = nanos(item.ttl).min(session_deadline.nanos_since(outcome.sent));
            is_short |= state.chores.note(outcome, ttl, drift);
            if item.token != Token::NONE {
                let seen = outcome.node.map(|node| LastAnswer { node, token });
                state.locks.note_upgrade(item.target.key, seen);
            }
            state.until = state.until.min(outcome.until);
            if let Some(range) = self.range {
                state.requests().last_range = range;
            }
            if let Some(lock) = state.locks.hold(item.step, self.range.unwrap_or(item.step)) {
                lock.note_grant(token, outcome);
                if let Some(&key) = key {
                    lock.set_target(CoordinatedTarget {
                        key,
                        ..lock.target()
                    });
                }
            }
        }
        let mut granted = None;
        if let [outcome] = outcomes
            && let Ok(OpResult::Hold(hold)) = &outcome.result
        {
            granted = Some(outcome);
            state.name_hold(Some(hold.number));
            state.note_whole(outcome, drift);
        }
        let has_age = state.age().is_some();
        drop(state);
        if has_age {
            self.holder.watch_for_wounds(items, outcomes);
        }
        if let Some(outcome) = granted {
            self.holder.enter_session(outcome);
        }
        if is_short {
            self.holder.schedule();
        }
        Ok(())
    }
}

/// The number of first items that are granted, and that a rollback of all others would spare.
fn count_settled(items: &[RequestItem], outcomes: &[ItemOutcome]) -> usize {
    let is_granted =
        |outcome: &&ItemOutcome| !matches!(outcome.result, Err(_) | Ok(OpResult::Borders(_)));
    let mut count = outcomes.iter().take_while(is_granted).count();
    // A rollback takes all steps from its first one on. If the steps are 1, 4, 2 and only 2 is
    // refused, 4 goes too. So only the first item is settled.
    while let Some(first) = items[count..].iter().map(|item| item.step).min()
        && let Some(later) = items[..count].iter().position(|item| item.step > first)
    {
        count = later;
    }
    count
}
