//! The locks of one holder, and the calls for all of them.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use smallvec::SmallVec;

use super::delivery::Outcome;
use super::tasks::Running;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{
    Answer, Bounds, Calling, Conditions, Confirmed, Detail, Ending, Target,
};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::{Earlier, Found, Item, MOST_ITEMS, Op, Seen};
use crate::queue::{SessionCore, Signal};
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::types::{FencingToken, HolderId, Interval, Key, Loss, Mode, OwnerId, Timestamp, Token};

/// An end or a rollback is repeated for so long at most.
const LONGEST_ENDING: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) enum Kind {
    Transaction,
    /// One lease, or those of an `acquire_all`.
    Lease(Conditions, Option<Arc<SessionCore>>),
}

/// A transaction, a lease or a set of leases.
pub(crate) struct Holder {
    me: Weak<Holder>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) owner: OwnerId,
    pub(super) ttl: Duration,
    pub(super) kind: Kind,
    pub(super) state: Mutex<State>,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct State {
    /// A restart takes a new one.
    pub(super) id: HolderId,
    pub(super) age: Option<u64>,
    pub(super) restarts: u64,
    /// Steps begin at 1, and go on after a restart.
    pub(super) next_step: u64,
    /// The steps that were sent and are not held yet.
    pub(super) asked: Vec<(u64, Target)>,
    /// Its rollbacks and aborts that have no answer yet.
    pub(super) earlier: Option<Arc<Earlier>>,
    /// By the first steps of their requests. They come before all steps that are asked.
    pub(super) held: BTreeMap<u64, Grant>,
    /// The steps in `held` of each key, in their order.
    pub(super) steps: foldhash::HashMap<Key, SmallVec<[u64; 2]>>,
    /// The last step that has locked a range.
    pub(super) last_range: u64,
    /// The bounds of that range, unless a position was asked for since.
    pub(super) newest_range: Option<Arc<Bounds>>,
    /// The first step that is lost. It is 0 if the holder is aborted or has ended.
    failure: Option<(u64, TransactionError)>,
    pub(super) loss: Option<Loss>,
    pub(super) is_prepared: bool,
    /// The steps of a lease are durable, and a downgrade replaces them.
    is_transaction: bool,
    has_ended: bool,
    /// Its guard is gone, and has left the locks in place.
    pub(super) is_detached: bool,
    /// No lock ends before this.
    pub(super) until: Timestamp,
    /// When the next heartbeat is due, if the coordinator sends them.
    pub(super) renew_at: Timestamp,
    /// The end of a lease's `max_hold`.
    pub(super) held_until: Timestamp,
    /// The end of the automatic renewal of each entry that has one.
    pub(super) renewals: BTreeMap<u64, Timestamp>,
    longest_ttl: Duration,
    pub(super) is_upgrading: bool,
    /// The mode that each guard of a lease counts on, by its number.
    pub(super) entries: BTreeMap<u64, Mode>,
    /// Set once a second entry was asked for, or an upgrade was given up.
    pub(super) reentry: Option<Reentry>,
    /// That of the request under way.
    pub(super) waker: Option<Waker>,
    pub(super) signals: Vec<Weak<Signal>>,
    pub(super) is_watched: bool,
    /// They end with the holder.
    pub(super) renewal: Option<Running>,
    pub(super) watch: Option<Running>,
}

/// What a lease needs for its tally (`tally.rs`).
#[derive(Clone, Copy, Default)]
pub(super) struct Reentry {
    /// Its shard counts the releases by token, and that is durable.
    pub(super) is_known: bool,
    /// The number of the entries that were detached, and the mode that they need.
    pub(super) detached: u64,
    pub(super) mode: Option<Mode>,
    /// The end of their automatic renewal.
    pub(super) renewed_until: Option<Timestamp>,
}

/// A request that was granted.
pub(super) struct Grant {
    pub(super) key: Key,
    /// With those of the key's earlier steps.
    pub(super) mode: Mode,
    /// A range has one for each shard, in the order of their steps.
    pub(super) pieces: SmallVec<[Piece; 1]>,
}

#[derive(Clone)]
pub(super) struct Piece {
    pub(super) target: Target,
    pub(super) step: u64,
    pub(super) seen: Option<Seen>,
    pub(super) token: Token,
    /// `token`, or the token of an upgrade that was rolled back. A resource may have seen it.
    pub(super) newest: Token,
    pub(super) until: Timestamp,
    /// Calls with a higher number have begun after `until` was set.
    pub(super) noted: u64,
}

impl Piece {
    /// Takes a later deadline, or an earlier one if the lock was shortened on its shard.
    fn note(&mut self, outcome: &Outcome, number: u64) {
        let is_shortened = outcome.call > self.noted && outcome.at_most < self.until;
        if is_shortened || outcome.until > self.until {
            self.until = outcome.until;
            self.noted = number;
        }
        let token = match outcome.result {
            Ok(Found::Lock(_, token)) => Some(token),
            _ => self.seen.map(|seen| seen.token),
        };
        self.seen = outcome
            .node
            .zip(token)
            .map(|(node, token)| Seen { node, token });
    }
}

impl Grant {
    /// The lowest of its pieces: no resource accepts it for longer than it should.
    pub(super) fn token(&self) -> FencingToken {
        let lowest = self.pieces.iter().map(|piece| piece.newest).min();
        lowest.map_or(FencingToken::MIN, FencingToken::granted)
    }

    pub(super) fn lost(&self) -> TransactionError {
        TransactionError::Lost {
            key: self.key,
            token: self.token(),
        }
    }
}

impl State {
    pub(super) fn check(&self) -> Result<(), TransactionError> {
        self.failure.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// The last step of a key.
    pub(super) fn grant_of(&self, key: Key) -> Option<(u64, &Grant)> {
        let step = *self.steps.get(&key)?.last()?;
        Some((step, self.held.get(&step)?))
    }

    /// Adds a step, or further pieces to it.
    pub(super) fn hold(&mut self, step: u64, mut grant: Grant) {
        debug_assert!(
            (1..self.next_step).contains(&step),
            "a step is noted before it is held"
        );
        self.until = grant
            .pieces
            .iter()
            .map(|piece| piece.until)
            .fold(self.until, Ord::min);
        let steps = self.steps.entry(grant.key).or_default();
        if let Some(last) = steps.last()
            && let Some(before) = self.held.get_mut(last)
        {
            debug_assert!(*last <= step, "the steps of a key rise");
            if *last == step {
                return before.pieces.extend(grant.pieces);
            }
            grant.mode = grant.mode.join(before.mode);
        }
        steps.push(step);
        self.held.insert(step, grant);
        debug_assert!(self.steps.len() <= self.held.len(), "each key has a step");
    }

    /// Notes that a request which has named the token of a key has got this answer.
    pub(super) fn note_upgrade(&mut self, key: Key, seen: Option<Seen>) {
        for step in self.steps.get(&key).into_iter().flatten() {
            for piece in self
                .held
                .get_mut(step)
                .into_iter()
                .flat_map(|grant| &mut grant.pieces)
            {
                piece.seen = seen;
            }
        }
    }

    /// Changes the calls that later requests bring along. Beyond the limit of a message, the oldest
    /// ones come only by themselves.
    fn change_earlier(&mut self, change: impl FnOnce(&mut Earlier)) {
        let earlier = Arc::make_mut(self.earlier.get_or_insert_default());
        change(earlier);
        let Earlier { rollbacks, aborts } = earlier;
        rollbacks.drain(..rollbacks.len().saturating_sub(MOST_ITEMS));
        aborts.drain(..aborts.len().saturating_sub(MOST_ITEMS));
        if rollbacks.is_empty() && aborts.is_empty() {
            self.earlier = None;
        }
    }

    pub(super) fn take_key(&mut self, key: Key) -> BTreeMap<u64, Grant> {
        let mut grants = BTreeMap::new();
        for step in self.steps.remove(&key).unwrap_or_default() {
            let grant = self.held.remove(&step);
            debug_assert!(grant.is_some(), "each step of a key is held");
            if let Some(grant) = grant {
                grants.insert(step, grant);
            }
        }
        grants
    }

    pub(super) fn item(&self, ttl: Duration, step: u64, target: &Target) -> Item {
        let target = Target {
            key: target.key,
            place: target.place.clone(),
            detail: Detail::None,
        };
        Item {
            id: self.id,
            ttl,
            target,
            step,
            mode: Mode::Exclusive,
            token: Token::NONE,
            needs_step: false,
            seen: None,
        }
    }

    /// One for each piece of these steps.
    #[inline(never)]
    pub(super) fn items(&self, ttl: Duration, grants: &BTreeMap<u64, Grant>) -> Vec<Item> {
        let mut items = Vec::with_capacity(grants.len());
        for grant in grants.values() {
            items.extend(grant.pieces.iter().map(|piece| Item {
                token: piece.token,
                needs_step: self.is_transaction,
                seen: piece.seen,
                ..self.item(ttl, piece.step, &piece.target)
            }));
        }
        items
    }

    /// Gives up the steps from `first` on. Returns their items.
    fn take_from(&mut self, ttl: Duration, first: u64) -> Vec<Item> {
        let held;
        let asked;
        if first == 0 {
            held = mem::take(&mut self.held);
            asked = mem::take(&mut self.asked);
            self.steps.clear();
        } else {
            held = self.held.split_off(&first);
            asked = self
                .asked
                .split_off(self.asked.partition_point(|own| own.0 < first));
            for grant in held.values().rev() {
                self.unlist_last_step(grant, first);
            }
        }
        let mut items = self.items(ttl, &held);
        for &(step, ref target) in &asked {
            items.push(self.item(ttl, step, target));
        }
        debug_assert_eq!(
            self.held.is_empty(),
            self.steps.is_empty(),
            "`steps` is the index of `held`"
        );
        if self.held.is_empty() {
            self.until = NEVER;
            self.renew_at = NEVER;
        }
        items
    }

    /// Takes a grant that was given up out of `steps`. The key's last step before `first` inherits
    /// its tokens.
    fn unlist_last_step(&mut self, grant: &Grant, first: u64) {
        let Some(steps) = self.steps.get_mut(&grant.key) else {
            return;
        };
        let given_up = steps.pop();
        debug_assert!(given_up >= Some(first), "earlier steps stay");
        let Some(last) = steps.iter().rfind(|&&step| step < first) else {
            self.steps.remove(&grant.key);
            return;
        };
        let Some(kept) = self.held.get_mut(last) else {
            return debug_assert!(false, "each step of a key is held");
        };
        for (old, new) in kept.pieces.iter_mut().zip(&grant.pieces) {
            if old.target.key == new.target.key {
                old.newest = old.newest.max(new.newest);
            }
        }
    }

    /// Notes for good that a step is lost. Returns the wakers of those who wait for that.
    pub(super) fn fail(&mut self, step: u64, error: TransactionError, loss: Loss) -> Vec<Waker> {
        debug_assert_eq!(
            self.failure.is_some(),
            self.loss.is_some(),
            "a failure has its cause"
        );
        debug_assert!(step < self.next_step, "only a step that was begun can fail");
        if self.failure.is_none_or(|(first, _)| step < first) {
            self.failure = Some((step, error));
        }
        let loss = *self.loss.get_or_insert(loss);
        let mut wakers = vec![];
        for signal in self.signals.drain(..) {
            if let Some(waker) = signal.upgrade().and_then(|signal| signal.set(loss)) {
                wakers.push(waker);
            }
        }
        if let Some(waker) = self.waker.take() {
            wakers.push(waker);
        }
        wakers
    }
}

impl Coordinator {
    pub(super) fn new_id(&self, owner: OwnerId) -> HolderId {
        // It does not wrap, so the ids of one node have the same order in each run.
        HolderId::new(owner, (self.origin >> 1) + self.next_number())
    }

    pub(crate) fn holder(
        self: &Arc<Self>,
        owner: OwnerId,
        ttl: Duration,
        kind: Kind,
    ) -> Arc<Holder> {
        let state = Mutex::new(State {
            id: self.new_id(owner),
            age: None,
            restarts: 0,
            next_step: 1,
            asked: vec![],
            earlier: None,
            held: BTreeMap::new(),
            steps: foldhash::HashMap::default(),
            last_range: 0,
            newest_range: None,
            failure: None,
            loss: None,
            is_prepared: false,
            is_transaction: matches!(kind, Kind::Transaction),
            has_ended: false,
            is_detached: false,
            until: NEVER,
            renew_at: NEVER,
            held_until: NEVER,
            renewals: BTreeMap::new(),
            longest_ttl: ttl,
            is_upgrading: false,
            entries: BTreeMap::new(),
            reentry: None,
            waker: None,
            signals: vec![],
            is_watched: false,
            renewal: None,
            watch: None,
        });
        Arc::new_cyclic(|me| Holder {
            me: Weak::clone(me),
            coordinator: Arc::clone(self),
            owner,
            ttl,
            kind,
            state,
        })
    }

    /// Gives up locks in the background, until that is durable or they have expired. It calls
    /// `answered` if each shard has the call.
    pub(super) fn give_up(
        self: &Arc<Self>,
        op: Op,
        earlier: Option<Arc<Earlier>>,
        items: Vec<Item>,
        ttl: Duration,
        answered: impl FnOnce() + Send + 'static,
    ) -> Ending {
        debug_assert!(!op.waits(), "an end waits in no queue");
        let coordinator = Arc::clone(self);
        let limit = ttl
            .saturating_mul(2)
            .min(LONGEST_ENDING)
            .saturating_add(self.patience());
        self.spawn(Err(TransactionError::Closed), async move {
            let start = coordinator.now();
            let outcomes = coordinator.call(op, earlier, &items, limit).await;
            match worst(&items, &outcomes) {
                // A shard remembers an end for the TTL. A later repeat finds its locks gone.
                Err(TransactionError::Lost { .. })
                    if start.saturating_add(items[0].ttl) <= coordinator.now() =>
                {
                    Err(TransactionError::Unanswered)
                }
                ended => ended.map(|()| answered()),
            }
        })
    }

    /// Waits for that as long as a caller does.
    pub(crate) async fn await_ending(&self, ending: Ending) -> Result<(), TransactionError> {
        let ended = self.within(self.patience(), ending).await;
        ended.unwrap_or(Err(TransactionError::Unanswered))
    }

    /// How long the caller of that operation waits. A heartbeat has to leave time for the next one.
    pub(super) fn patience_for(&self, op: &Op) -> Duration {
        match *op {
            Op::Confirm(Some(ttl)) => self.patience().min(ttl / 3),
            _ => self.patience(),
        }
    }
}

/// The error of a call for a lock that is held.
pub(super) fn error_of(item: &Item, error: &AcquireError) -> TransactionError {
    match *error {
        AcquireError::Lapsed { token } => TransactionError::Lost {
            key: item.target.key,
            token,
        },
        AcquireError::Aborted { by } => TransactionError::Aborted { by },
        AcquireError::Closed => TransactionError::Closed,
        _ => TransactionError::Unanswered,
    }
}

/// The most significant error of a call.
fn worst(items: &[Item], outcomes: &[Outcome]) -> Result<(), TransactionError> {
    debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
    let errors = outcomes.iter().map(|outcome| outcome.result.as_ref().err());
    let failed = items
        .iter()
        .zip(errors)
        .filter_map(|(item, error)| Some((item, error?)));
    let worst = failed.min_by_key(|(item, error)| match error {
        AcquireError::Aborted { .. } => 0,
        AcquireError::Lapsed { token } if token.to_token() == item.token => 1,
        // The commit of its shard has found another lock lost.
        AcquireError::Lapsed { .. } => 2,
        _ => 3,
    });
    worst.map_or(Ok(()), |(item, error)| Err(error_of(item, error)))
}

impl Holder {
    pub(super) fn share(&self) -> Arc<Self> {
        self.me.upgrade().expect("a holder lives in its Arc")
    }

    pub(crate) fn set_age(&self, age: u64) {
        self.state.lock().age = Some(age);
    }

    pub(super) fn earlier(&self) -> Option<Arc<Earlier>> {
        self.state.lock().earlier.clone()
    }

    pub(crate) fn next_step(&self) -> u64 {
        self.state.lock().next_step
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().steps.len()
    }

    pub(crate) fn token(&self, key: Key) -> Option<FencingToken> {
        Some(self.state.lock().grant_of(key)?.1.token())
    }

    /// In the order in which the keys were first locked.
    pub(crate) fn tokens(&self) -> Vec<(Key, FencingToken)> {
        let state = self.state.lock();
        let mut tokens = Vec::with_capacity(state.steps.len());
        for (&step, grant) in &state.held {
            let is_first = state.steps[&grant.key][0] == step;
            if is_first && let Some((_, last)) = state.grant_of(grant.key) {
                tokens.push((grant.key, last.token()));
            }
        }
        tokens
    }

    /// The newest token that covers a position of a space.
    pub(crate) fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken> {
        let state = self.state.lock();
        let mut newest = None;
        for grant in state.held.values() {
            for piece in &grant.pieces {
                if let Detail::InSpace(bounds) = &piece.target.detail
                    && bounds.space == space
                    && position.starts_in(&bounds.interval)
                {
                    newest = newest.max(Some(FencingToken::granted(piece.newest)));
                }
            }
        }
        newest
    }

    /// The time until which all locks are known to be safe. Not in the future after a loss.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        let limit = match self.check() {
            Ok(()) => self.session_deadline(),
            Err(_) => self.coordinator.now(),
        };
        let state = self.state.lock();
        let has_deadline = state.until < NEVER || state.failure.is_some();
        has_deadline.then(|| state.until.min(state.held_until).min(limit))
    }

    /// Fails if a lock is known to be over.
    pub(super) fn check(&self) -> Result<(), TransactionError> {
        if self.coordinator.is_closed() {
            return Err(TransactionError::Closed);
        }
        if self.is_session_over() {
            self.lose(Loss::SessionOver);
        }
        self.state.lock().check()
    }

    /// Counts all locks as lost from now on, whatever their shards say.
    pub(super) fn lose(&self, loss: Loss) {
        let mut state = self.state.lock();
        let error = state
            .held
            .values()
            .next()
            .map_or(TransactionError::Ended, Grant::lost);
        let wakers = state.fail(0, error, loss);
        drop(state);
        wake_all(wakers);
    }

    /// Checks all locks, and with a TTL renews them.
    pub(crate) async fn confirm(
        &self,
        ttl: Option<Duration>,
    ) -> Result<Confirmed, TransactionError> {
        let patience = self.coordinator.patience_for(&Op::Confirm(ttl));
        let op = Op::Confirm(ttl.map(|ttl| self.within_limit(ttl)));
        self.ask_all(patience, op).await
    }

    /// The part of a TTL from now that is within a lease's `max_hold`.
    pub(super) fn within_limit(&self, ttl: Duration) -> Duration {
        let limit = self.state.lock().held_until;
        ttl.min(limit.saturating_duration_since(self.coordinator.now()))
    }

    /// Runs [`confirm`](Self::confirm) in the background.
    pub(crate) fn spawn_confirm(
        self: &Arc<Self>,
        ttl: Option<Duration>,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        let holder = Arc::clone(self);
        self.coordinator
            .spawn(Err(TransactionError::Closed), async move {
                holder.confirm(ttl).await
            })
    }

    pub(crate) async fn keep_alive(
        self: &Arc<Self>,
    ) -> Result<Option<Timestamp>, TransactionError> {
        Ok(self.spawn_confirm(Some(self.ttl)).await?.until)
    }

    pub(crate) async fn prepare(&self) -> Result<(), TransactionError> {
        self.check()?;
        // Also if an error follows: some shards may be prepared.
        self.state.lock().is_prepared = true;
        self.ask_all(self.coordinator.patience(), Op::Prepare)
            .await
            .map(drop)
    }

    /// Makes a call for all locks. It succeeds only if they are still safe at its end.
    ///
    /// The future is boxed, so that its many callers share its code and stay small.
    #[inline(never)]
    pub(super) fn ask_all(&self, patience: Duration, op: Op) -> Calling<'_, Confirmed> {
        debug_assert!(
            matches!(op, Op::Confirm(_) | Op::Prepare),
            "the call keeps the locks"
        );
        Box::pin(self.ask_until_safe(patience, op))
    }

    async fn ask_until_safe(
        &self,
        patience: Duration,
        op: Op,
    ) -> Result<Confirmed, TransactionError> {
        let coordinator = &self.coordinator;
        let end = coordinator.now().saturating_add(patience);
        loop {
            let items = self.begin_call(&op)?;
            let start = coordinator.now();
            let left = end.saturating_duration_since(start);
            let outcomes = coordinator
                .call(op.clone(), self.earlier(), &items, left)
                .await;
            let confirmed = self.end_call(&items, &outcomes)?;
            if confirmed
                .until
                .is_none_or(|until| until > coordinator.now())
            {
                return Ok(confirmed);
            }
            if end <= coordinator.now() {
                return Err(TransactionError::Unanswered);
            }
            coordinator
                .sleep_until(start.saturating_add(coordinator.tick))
                .await;
        }
    }

    /// The items of a call for all locks.
    pub(super) fn begin_call(&self, op: &Op) -> Result<Vec<Item>, TransactionError> {
        self.check()?;
        let mut state = self.state.lock();
        if let Op::Confirm(Some(ttl)) = *op {
            state.longest_ttl = state.longest_ttl.max(ttl);
        }
        Ok(state.items(self.ttl, &state.held))
    }

    /// Takes the outcomes of that call. Those of steps that were given up meanwhile don't count.
    pub(super) fn end_call(
        &self,
        items: &[Item],
        outcomes: &[Outcome],
    ) -> Result<Confirmed, TransactionError> {
        debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
        let now = self.coordinator.now();
        let mut state = self.state.lock();
        let number = self.coordinator.next_number();
        let mut failures = vec![];
        let mut answered = Ok(());
        let mut until = NEVER;
        // The items and the pieces are both in the order of their steps.
        let mut answers = items.iter().zip(outcomes).peekable();
        for grant in state.held.values_mut() {
            let mut loss_of_grant = None;
            for piece in &mut grant.pieces {
                while answers
                    .next_if(|(item, _)| item.step < piece.step)
                    .is_some()
                {}
                if let Some((item, outcome)) = answers.next_if(|(item, _)| item.step == piece.step)
                {
                    let loss = if piece.until <= now {
                        Loss::Expired
                    } else {
                        Loss::Revoked
                    };
                    match outcome
                        .result
                        .as_ref()
                        .map_err(|error| error_of(item, error))
                    {
                        Ok(_) => piece.note(outcome, number),
                        Err(TransactionError::Lost { .. }) => {
                            _ = loss_of_grant.get_or_insert((piece.step, loss))
                        }
                        Err(aborted @ TransactionError::Aborted { .. }) => {
                            failures.push((0, aborted, loss))
                        }
                        Err(error) => answered = Err(error),
                    }
                }
                until = until.min(piece.until);
            }
            if let Some((step, loss)) = loss_of_grant {
                failures.push((step, grant.lost(), loss));
            }
        }
        state.until = until;
        let mut wakers = vec![];
        for (step, error, loss) in failures {
            wakers.extend(state.fail(step, error, loss));
        }
        drop(state);
        wake_all(wakers);
        self.check().and(answered)?;
        let is_durable = outcomes.iter().all(|outcome| outcome.is_durable);
        Ok(Confirmed {
            until: self.deadline(),
            is_durable,
        })
    }

    pub(super) fn give_up(&self, op: Op, items: Vec<Item>) -> Ending {
        let ttl = self.state.lock().longest_ttl;
        self.coordinator
            .give_up(op, self.earlier(), items, ttl, || ())
    }

    /// Sends the rollback of these steps. Each later request brings it along, until it is durable.
    fn send_rollback(
        &self,
        mut state: MutexGuard<'_, State>,
        steps: Range<u64>,
        items: Vec<Item>,
    ) -> Ending {
        if items.is_empty() {
            return Answer::ready(Ok(()));
        }
        state.change_earlier(|earlier| earlier.rollbacks.push(steps.clone()));
        let ttl = state.longest_ttl;
        drop(state);
        let op = Op::Rollback(steps.clone());
        let answered = self.on_answer(move |earlier| earlier.rollbacks.retain(|own| *own != steps));
        self.coordinator.give_up(op, None, items, ttl, answered)
    }

    fn on_answer<F: FnOnce(&mut Earlier)>(&self, change: F) -> impl FnOnce() + use<F> {
        let holder = Weak::clone(&self.me);
        move || {
            if let Some(holder) = holder.upgrade() {
                holder.state.lock().change_earlier(change);
            }
        }
    }

    /// Gives up the steps from `first` on, and forgets their losses.
    pub(crate) fn roll_back(&self, first: u64) -> Ending {
        let mut state = self.state.lock();
        let items = state.take_from(self.ttl, first);
        let steps = first..state.next_step;
        if state.failure.take_if(|(step, _)| *step >= first).is_some() {
            state.loss = None;
        }
        self.send_rollback(state, steps, items)
    }

    /// Releases the lock on a key. False if there is none. Unless it is known to have been in
    /// force, it counts as lost.
    pub(crate) async fn unlock(&self, key: Key) -> Result<bool, TransactionError> {
        let (mut items, grants) = {
            let mut state = self.state.lock();
            let grants = state.take_key(key);
            (state.items(self.ttl, &grants), grants)
        };
        let Some((&first, grant)) = grants.first_key_value() else {
            return self.check().map(|()| false);
        };
        // A summary would have to have its other locks too.
        for item in &mut items {
            item.seen = None;
        }
        let unconfirmed = scopeguard::guard((), |()| {
            let wakers = self.state.lock().fail(first, grant.lost(), Loss::Released);
            wake_all(wakers);
            self.roll_back_each(&grants, &items);
        });
        let coordinator = &self.coordinator;
        let outcomes = coordinator
            .call(
                Op::Confirm(None),
                self.earlier(),
                &items,
                coordinator.patience(),
            )
            .await;
        worst(&items, &outcomes)?;
        scopeguard::ScopeGuard::into_inner(unconfirmed);
        for ending in self.roll_back_each(&grants, &items) {
            coordinator.await_ending(ending).await?;
        }
        Ok(true)
    }

    /// Sends a rollback for each of these grants, which have those items.
    fn roll_back_each(&self, grants: &BTreeMap<u64, Grant>, mut items: &[Item]) -> Vec<Ending> {
        let mut endings = vec![];
        for (&first, grant) in grants {
            let own;
            (own, items) = items.split_at(grant.pieces.len());
            if let Some(last) = own.last() {
                endings.push(self.send_rollback(
                    self.state.lock(),
                    first..last.step + 1,
                    own.to_vec(),
                ));
            }
        }
        endings
    }

    /// Gives up all steps. Later calls fail with that error. Returns their items, and the failure
    /// that has come before.
    pub(super) fn take_all(
        &self,
        error: TransactionError,
        loss: Loss,
    ) -> (Vec<Item>, Result<(), TransactionError>) {
        let mut state = self.state.lock();
        let before = state.check();
        let until = state.until;
        let items = state.take_from(self.ttl, 0);
        let wakers = state.fail(0, error, loss);
        state.until = until;
        state.has_ended |= error == TransactionError::Ended;
        let mut tasks = [None, None];
        if state.has_ended {
            state.failure = Some((0, TransactionError::Ended));
            tasks = [state.renewal.take(), state.watch.take()];
        }
        drop(state);
        drop(tasks);
        wake_all(wakers);
        (items, before)
    }

    /// Keeps a task until the holder ends.
    pub(super) fn keep(&self, task: Running, place: fn(&mut State) -> &mut Option<Running>) {
        let mut task = Some(task);
        let mut state = self.state.lock();
        if !state.has_ended {
            mem::swap(place(&mut state), &mut task);
        }
    }

    /// Whether its lease has to expire after an unclean end, so that a lock-delay follows.
    pub(super) fn has_lock_delay(&self) -> bool {
        matches!(self.kind, Kind::Lease(conditions, _) if !conditions.lock_delay.is_zero())
    }

    /// Releases all locks. The answer says whether each was in force until then.
    pub(crate) fn end(&self) -> Result<Ending, TransactionError> {
        let running = self.check();
        let (items, before) = self.take_all(TransactionError::Ended, Loss::Released);
        self.leave_session();
        if let Err(error) = running.and(before) {
            if !items.is_empty() && !self.has_lock_delay() {
                self.give_up(Op::Abort, items);
            }
            return Err(error);
        }
        Ok(self.give_up(Op::Commit, items))
    }

    pub(crate) async fn commit(&self) -> Result<(), TransactionError> {
        self.coordinator.await_ending(self.end()?).await
    }

    /// Releases all locks of a guard that is dropped. Its work may not be done, so it is no commit.
    pub(crate) fn abandon(&self) {
        let (items, _) = self.take_all(TransactionError::Ended, Loss::Released);
        if !items.is_empty() {
            self.give_up(Op::Abort, items);
        }
    }

    /// Releases all locks, and fails later calls. False if it was aborted or had ended before.
    pub(crate) fn abort(&self) -> bool {
        let (items, before) = self.take_all(TransactionError::Aborted { by: None }, Loss::Revoked);
        self.give_up(Op::Abort, items);
        matches!(before, Ok(()) | Err(TransactionError::Lost { .. }))
    }

    /// Releases all locks, and begins again under a new id.
    pub(crate) fn restart(&self) {
        let mut state = self.state.lock();
        let items = state.take_from(self.ttl, 0);
        let old = mem::replace(&mut state.id, self.coordinator.new_id(self.owner)).number();
        let earlier = state.earlier.clone();
        // A lock whose rollback is late may be on a node that the abort does not go to.
        let has_rollbacks = earlier
            .as_ref()
            .is_some_and(|own| !own.rollbacks.is_empty());
        state.change_earlier(|earlier| {
            earlier.rollbacks.clear();
            earlier.aborts.push(old);
        });
        let ttl = state.longest_ttl;
        state.restarts += 1;
        state.failure = None;
        state.loss = None;
        state.is_prepared = false;
        drop(state);
        let answered = self
            .on_answer(move |earlier| earlier.aborts.retain(|&own| own != old || has_rollbacks));
        self.coordinator
            .give_up(Op::Abort, earlier, items, ttl, answered);
    }

    /// Leaves the locks in place, for calls by id or by token.
    pub(crate) fn detach(&self) -> HolderId {
        let mut state = self.state.lock();
        state.is_detached = true;
        state.id
    }
}

impl std::fmt::Debug for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Holder")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}
