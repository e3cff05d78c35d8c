//! A request for locks: all of them, or none.
//!
//! It first tries all at once, in one message for each node. If one is held, it gives back those
//! behind that one in the order of the keys, waits for it, and tries the rest again. So two
//! requests never wait for each other (Havender, 1968).

use std::future::poll_fn;
use std::task::Poll;

use scopeguard::{ScopeGuard, guard};
use smallvec::SmallVec;

use super::delivery::Outcome;
use super::holder::{Grant, Holder, Kind, Piece, State};
use super::protocol::{Ask, Found, Item, Op};
use super::tasks::race;
use crate::engine::seam::coordination::{Bounds, Detail, Target};
use crate::error::{AcquireError, TransactionError};
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::types::{FencingToken, Key, Loss, Mode, Timestamp, Token};

/// After a wait, a request tries so many keys, and twice as many after each success. So it takes
/// linear time, however many are held.
const FIRST_WINDOW: usize = 16;

impl Target {
    fn is_range(&self) -> bool {
        matches!(&self.detail, Detail::InSpace(bounds) if !bounds.interval.is_position())
    }

    /// The two pieces of a range.
    fn divide(&self, border: &[u8]) -> Option<[Self; 2]> {
        let Detail::InSpace(bounds) = &self.detail else {
            return None;
        };
        let (first, rest) = self.span.split_at_key(border)?;
        Some([
            self.piece(bounds.space, first),
            self.piece(bounds.space, rest),
        ])
    }

    /// The piece of a range that lies in the span.
    fn piece(&self, space: Key, span: Span) -> Self {
        let bounds = Bounds {
            space,
            interval: span.positions(),
            is_numeric: false,
        };
        Self {
            key: self.key,
            span,
            detail: Detail::InSpace(Arc::new(bounds)),
        }
    }
}

impl State {
    /// Whether a lock that is held answers the request. In a space, its token has to be above those
    /// of the holder's other locks there.
    fn covers(&self, target: &Target, mode: Mode) -> bool {
        self.grant_of(target.key).is_some_and(|(step, grant)| {
            let is_in_space = matches!(target.detail, Detail::InSpace(_));
            grant.mode.covers(mode) && (!is_in_space || step > self.last_range)
        })
    }
}

impl Holder {
    /// Locks the targets, and returns their tokens in the same order. After an error or a drop, the
    /// holder has the locks that it had before.
    pub(crate) async fn lock(
        self: &Arc<Self>,
        mut wanted: Vec<(Target, Mode)>,
        may_wait: bool,
    ) -> Result<Vec<FencingToken>, AcquireError> {
        self.check()?;
        let keys: Vec<Key> = wanted.iter().map(|(target, _)| target.key).collect();
        wanted.sort_by_key(|(target, _)| target.key);
        wanted.dedup_by(|later, first| {
            let is_same = later.0.key == first.0.key;
            if is_same {
                first.1 = first.1.join(later.1);
            }
            is_same
        });
        let (first, held) = {
            let state = self.state.lock();
            let mut held = vec![];
            for (target, _) in wanted.extract_if(.., |(target, mode)| state.covers(target, *mode)) {
                if let Some((step, grant)) = state.grant_of(target.key) {
                    state.add_items(&mut held, self.ttl, step, grant);
                }
            }
            (state.next_step, held)
        };
        if !held.is_empty() {
            Box::pin(self.check_again(held)).await?;
        }
        let unfinished = guard((), |()| match self.kind {
            // An end takes less memory on its shard than a rollback.
            Kind::Lease(..) if first == 1 => _ = self.end(),
            _ => _ = self.roll_back(first),
        });
        let start = self.coordinator.now();
        let locking = Box::pin(self.lock_in_order(&wanted, may_wait, start));
        race(locking, async {
            Err(Box::pin(self.interruption(first)).await)
        })
        .await?;
        self.refresh(start, first, keys.len()).await?;

        let state = self.state.lock();
        state.check()?;
        ScopeGuard::into_inner(unfinished);
        let mut tokens = Vec::with_capacity(keys.len());
        for &key in &keys {
            if let Some((_, grant)) = state.grant_of(key) {
                tokens.push(grant.token());
            }
        }
        Ok(tokens)
    }

    /// Fails unless the locks are in force that answer a further request for their keys.
    async fn check_again(&self, items: Vec<Item>) -> Result<(), TransactionError> {
        let outcomes = self
            .coordinator
            .call(Op::Confirm(None), &items, self.coordinator.patience())
            .await;
        // Only then, since it takes time in the number of all locks.
        if outcomes.iter().any(|outcome| outcome.result.is_err()) {
            self.end_call(&items, &outcomes)?;
        }
        Ok(())
    }

    /// Keeps the holder's locks alive during a request from that step on, until one is lost.
    async fn interruption(self: &Arc<Self>, first: u64) -> AcquireError {
        let _registered = guard((), |()| {
            let waker = self.state.lock().waker.take();
            drop(waker);
        });
        let failure = poll_fn(|context| {
            let waker = context.waker().clone();
            let old = self.state.lock().waker.replace(waker);
            drop(old);
            self.check().err().map_or(Poll::Pending, Poll::Ready)
        });
        // The upgrade of a lease does not prolong it.
        if matches!(self.kind, Kind::Lease(..)) && first > 1 {
            return failure.await.into();
        }
        let heartbeats = async {
            self.send_heartbeats(super::NEVER).await;
            TransactionError::Closed
        };
        race(failure, heartbeats).await.into()
    }

    /// Renews all locks at the end of a request, if one of them may have little time left.
    async fn refresh(
        &self,
        start: Timestamp,
        first: u64,
        keys: usize,
    ) -> Result<(), TransactionError> {
        let now = self.coordinator.now();
        let left = self.state.lock().until.saturating_duration_since(now);
        let was_slow = now.saturating_duration_since(start) > self.ttl / 3;
        // The keys of a set last for a TTL from the last grant.
        let has_gathered =
            matches!(self.kind, Kind::Lease(..)) && self.next_step() > first + keys as u64;
        if left.is_zero() || was_slow && left < self.ttl / 2 || has_gathered {
            let renewal = self.ask_all(self.coordinator.patience(), Op::Confirm(Some(self.ttl)));
            renewal.await?;
        }
        Ok(())
    }

    async fn lock_in_order(
        &self,
        mut wanted: &[(Target, Mode)],
        may_wait: bool,
        start: Timestamp,
    ) -> Result<(), AcquireError> {
        debug_assert!(
            wanted.is_sorted_by(|one, next| one.0.key < next.0.key),
            "the order of the keys prevents deadlocks"
        );
        let end = may_wait.then(|| start.saturating_add(self.coordinator.max_wait));
        let mut window = wanted.len();
        while !wanted.is_empty() {
            if wanted.len() > 1 {
                let tried = &wanted[..window.min(wanted.len())];
                let granted = self.try_together(tried, may_wait).await?;
                wanted = &wanted[granted..];
                if granted == tried.len() {
                    window *= 2;
                    continue;
                }
                window = FIRST_WINDOW;
            }
            for item in &self.begin_steps(&wanted[..1])? {
                self.lock_one(item, end).await?;
            }
            wanted = &wanted[1..];
        }
        Ok(())
    }

    /// Gives each target a step (invariant 1).
    fn begin_steps(&self, wanted: &[(Target, Mode)]) -> Result<Vec<Item>, AcquireError> {
        let renew_at = self.coordinator.now().saturating_add(self.ttl / 3);
        let mut state = self.state.lock();
        state.check()?;
        if state.is_prepared {
            return Err(AcquireError::Prepared);
        }
        state.renew_at = state.renew_at.min(renew_at);
        let mut items = Vec::with_capacity(wanted.len());
        for (target, mode) in wanted {
            let step = state.next_step;
            state.next_step += 1;
            let old = state.asked.insert(step, target.clone());
            debug_assert!(old.is_none(), "a step is used once");
            // A range may be divided in another way this time. Its earlier step stays named.
            let token = match state.grant_of(target.key) {
                Some((_, grant)) if !target.is_range() => grant.token().to_token(),
                _ => Token::NONE,
            };
            items.push(Item {
                id: state.id,
                ttl: self.ttl,
                target: target.clone(),
                step,
                mode: *mode,
                token,
                needs_step: false,
            });
        }
        Ok(items)
    }

    async fn ask(&self, items: &[Item], waits: bool) -> Vec<Outcome> {
        let lease = match self.kind {
            Kind::Lease(conditions, _) => Some(conditions),
            Kind::Transaction => None,
        };
        let op = Op::Lock(Ask {
            waits,
            age: self.state.lock().age,
            lease,
        });
        self.coordinator
            .call(op, items, self.coordinator.patience())
            .await
    }

    /// Tries keys at once. Returns how many it has got, before the first that it has to wait for.
    async fn try_together(
        &self,
        wanted: &[(Target, Mode)],
        may_wait: bool,
    ) -> Result<usize, AcquireError> {
        let items = self.begin_steps(wanted)?;
        let outcomes = self.ask(&items, false).await;
        for (at, (item, outcome)) in items.iter().zip(outcomes).enumerate() {
            if may_wait
                && matches!(
                    outcome.result,
                    Err(AcquireError::Held { .. } | AcquireError::Delayed { .. })
                )
            {
                self.coordinator
                    .await_ending(self.roll_back(item.step))
                    .await?;
                return Ok(at);
            }
            self.hold(item, [self.piece_of(item.target.clone(), outcome)?].into())?;
        }
        Ok(items.len())
    }

    /// Locks a key, or a range from shard to shard. It waits until the `end`, if there is one.
    async fn lock_one(&self, item: &Item, end: Option<Timestamp>) -> Result<(), AcquireError> {
        let mut next = Some(item.target.clone());
        // The further pieces of a range, from the last to the first.
        let mut later = vec![];
        // An empty range excludes nothing, and no shard would take it along.
        if matches!(&item.target.detail, Detail::InSpace(bounds) if bounds.interval.is_empty()) {
            next = None;
            self.hold(item, SmallVec::new())?;
        }
        while let Some(target) = next.take().or_else(|| later.pop()) {
            let piece = Item {
                target,
                ..item.clone()
            };
            let answer = async {
                self.ask(std::slice::from_ref(&piece), end.is_some())
                    .await
                    .pop()
                    .ok_or(AcquireError::Unanswered)
            };
            let outcome = match end {
                Some(end) => {
                    race(answer, async {
                        Err(Box::pin(self.end_of_wait(&piece, end)).await)
                    })
                    .await?
                }
                None => answer.await?,
            };
            if let Ok(Found::Border(border)) = &outcome.result {
                let [first, rest] = piece
                    .target
                    .divide(border)
                    .ok_or(AcquireError::AcrossShards)?;
                next = Some(first);
                later.push(rest);
            } else {
                self.hold(item, [self.piece_of(piece.target, outcome)?].into())?;
            }
        }
        self.state.lock().asked.remove(&item.step);
        Ok(())
    }

    async fn end_of_wait(&self, item: &Item, end: Timestamp) -> AcquireError {
        let left = end.saturating_duration_since(self.coordinator.now());
        let deadlock = self.coordinator.within(left, self.deadlock(item)).await;
        deadlock.unwrap_or(AcquireError::TimedOut)
    }

    /// The lock that an outcome grants. A refusal may show that the holder has lost others.
    fn piece_of(&self, target: Target, outcome: Outcome) -> Result<Piece, AcquireError> {
        let error = match outcome.result {
            Ok(Found::Granted(key, token)) => {
                return Ok(Piece {
                    target: Target { key, ..target },
                    token,
                    newest: token,
                    until: outcome.until,
                    noted: outcome.call,
                });
            }
            Ok(_) => AcquireError::Unanswered,
            Err(error) => error,
        };
        let mut state = self.state.lock();
        let failure = match error {
            AcquireError::Aborted { by } => Some((0, TransactionError::Aborted { by })),
            AcquireError::Lapsed { .. } => state
                .grant_of(target.key)
                .map(|(step, grant)| (step, grant.lost())),
            _ => None,
        };
        let wakers = failure.map(|(step, cause)| state.fail(step, cause, Loss::Expired));
        drop(state);
        wake_all(wakers.unwrap_or_default());
        Err(error)
    }

    /// Adds pieces to a step, unless the holder has ended meanwhile.
    fn hold(&self, item: &Item, pieces: SmallVec<[Piece; 1]>) -> Result<(), TransactionError> {
        let mut state = self.state.lock();
        state.check()?;
        if item.target.is_range() {
            state.last_range = item.step;
        } else {
            state.asked.remove(&item.step);
        }
        let key = item.target.key;
        let mode = state
            .grant_of(key)
            .map_or(item.mode, |(_, held)| held.mode.join(item.mode));
        state.hold(item.step, Grant { key, mode, pieces });
        Ok(())
    }
}
