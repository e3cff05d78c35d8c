//! One holder, and the calls for all its locks.
//!
//! A client may hold millions of leases, and each is a holder. So its [`HolderState`] has only what
//! each held lease needs. The rest is in two boxes:
//!
//! | part | made | dropped |
//! |---|---|---|
//! | [`LockRequests`] | when a transaction asks, or a lease has to wait | when a lease is granted |
//! | [`RareHolderState`] | at a loss, rollback, re-entry or change of a mode | with the holder |

use std::mem;
use std::ops::Range;
use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use super::caller::Caller;
use super::calls::CallArguments;
use super::calls::ItemOutcome;
use super::chores::Chores;
use super::delivery::Asker;
use super::locks::{GrantedStep, HolderLocks, ItemHead};
use super::turns::LockRequests;
use super::watching::WatchState;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{Answer, Calling, Confirmed, PendingEnd};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::{AskOptions, LeaseOp};
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{Earlier, MOST_ITEMS, OpResult, RequestItem, RequestOp};
use crate::queue::SessionCore;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::types::{FencingToken, HolderId, Interval, Key, Loss, OwnerId, Timestamp, Token};

/// An end or a rollback is retried for so long at most.
const LONGEST_ENDING: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) enum GuardKind {
    Transaction,
    /// One lease, or those of an `acquire_all`.
    Lease {
        kind: HolderKind,
        terms: OptionFlags,
        session: Option<Arc<SessionCore>>,
    },
}

impl GuardKind {
    /// What its items say of it.
    pub(super) fn on_shard(&self) -> HolderKind {
        match *self {
            Self::Transaction => HolderKind::Transaction,
            Self::Lease { kind, .. } => kind,
        }
    }
}

/// What the options of a lease mean to its coordinator after the request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OptionFlags {
    /// It has an option or a session.
    has_any: bool,
    has_lock_delay: bool,
    has_max_hold: bool,
}

impl OptionFlags {
    pub(super) fn of(options: Option<&AskOptions>) -> Self {
        options.map_or_else(Self::default, |options| Self {
            has_any: true,
            has_lock_delay: !options.conditions.lock_delay.is_zero(),
            has_max_hold: options.conditions.max_hold.is_some(),
        })
    }
}

/// Where `leases.rs` has put the holder of a single lease, once that was granted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseListing {
    None,
    ByNumber,
    ByKeyToo,
}

/// A transaction, a lease or a set of leases.
pub(crate) struct CoordinatedHolder {
    me: Weak<CoordinatedHolder>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) owner: OwnerId,
    pub(super) ttl: Duration,
    pub(super) kind: GuardKind,
    /// A restart keeps it.
    pub(super) begun: Timestamp,
    pub(super) state: Mutex<HolderState>,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct HolderState {
    /// A restart takes a new one.
    pub(super) id: HolderId,
    /// Steps begin at 1, and go on after a restart.
    pub(super) next_step: u64,
    pub(super) locks: HolderLocks,
    pub(super) loss: Option<Loss>,
    pub(super) is_prepared: bool,
    has_ended: bool,
    /// Its guard is gone, and has left the locks in place.
    pub(super) is_detached: bool,
    /// No lock ends before this.
    pub(super) until: Timestamp,
    /// When the next heartbeat is due, if the coordinator sends them.
    pub(super) renew_at: Timestamp,
    pub(super) chores: Chores,
    pub(super) listing: LeaseListing,
    /// The thread that has got its guard was panicking already.
    pub(super) is_unwinding: bool,
    /// The end of its lease with all holds, by the last reply. It comes earlier if another hold
    /// is left, so it counts only until a check has no answer.
    pub(super) whole: Option<Timestamp>,
    /// How a lock has ended that is found over before its deadline.
    pub(super) early_loss: Loss,
    pub(super) requests: Option<Box<LockRequests>>,
    pub(super) rare: Option<Box<RareHolderState>>,
    pub(super) watch: Option<Box<WatchState>>,
}

/// The part of a [`HolderState`] that most holders never need.
#[derive(Default)]
pub(super) struct RareHolderState {
    /// The first step that is lost. It is 0 if the holder is aborted.
    failure: Option<(u64, TransactionError)>,
    /// Its rollbacks and aborts that have no answer yet.
    earlier: Option<Arc<Earlier>>,
    attempt: Option<Arc<TransactionAttempt>>,
    /// That of a renewal, if it was above the holder's own.
    longest_ttl: Duration,
    /// The number of the first holder of the lease that it has asked to enter.
    pub(super) enters: Option<u64>,
    /// The other holds of its lease that this node has detached, and not released by token.
    pub(super) detached_others: u32,
    /// The newest token that the upgrade of another guard on this node has given its lease.
    pub(super) upgraded_to: Token,
    /// The number of the changes of a lease's mode.
    pub(super) changes: u64,
}

/// One id of a transaction, which its rollbacks and its abort share. Later requests bring that
/// abort along until all these are over: a rollback may be for a node that the abort misses.
struct TransactionAttempt {
    holder: Weak<CoordinatedHolder>,
    number: u64,
}

impl TransactionAttempt {
    fn change_earlier(&self, change: impl FnOnce(&mut Earlier)) {
        if let Some(holder) = self.holder.upgrade() {
            holder.state.lock().change_earlier(change);
        }
    }
}

impl Drop for TransactionAttempt {
    fn drop(&mut self) {
        self.change_earlier(|earlier| earlier.aborts.retain(|&own| own != self.number));
    }
}

impl HolderState {
    pub(super) fn check(&self) -> Result<(), TransactionError> {
        if self.has_ended {
            return Err(TransactionError::Ended);
        }
        let failure = self.rare.as_ref().and_then(|rare| rare.failure);
        failure.map_or(Ok(()), |(_, error)| Err(error))
    }

    pub(super) fn requests(&mut self) -> &mut LockRequests {
        self.requests.get_or_insert_default()
    }

    pub(super) fn rare(&mut self) -> &mut RareHolderState {
        self.rare.get_or_insert_default()
    }

    pub(super) fn age(&self) -> Option<u64> {
        self.requests.as_ref()?.age
    }

    pub(super) fn earlier(&self) -> Option<Arc<Earlier>> {
        self.rare.as_ref()?.earlier.clone()
    }

    /// Whether it is a single lease whose caller has got it.
    pub(super) fn is_listed(&self) -> bool {
        self.listing != LeaseListing::None
    }

    /// Takes the waker of the request under way.
    pub(super) fn take_waker(&mut self) -> Option<Waker> {
        self.requests.as_mut()?.waker.take()
    }

    /// Its request for one of these keys has its answer.
    pub(super) fn end_turn(&mut self, keys: &[Key]) {
        if let Some(requests) = &mut self.requests {
            requests.waited.end_turn(keys);
        }
    }

    /// Changes the calls that later requests bring along. Beyond the limit of a message, the oldest
    /// ones come only by themselves.
    fn change_earlier(&mut self, change: impl FnOnce(&mut Earlier)) {
        let place = &mut self.rare().earlier;
        let earlier = Arc::make_mut(place.get_or_insert_default());
        change(earlier);
        let Earlier { rollbacks, aborts } = earlier;
        rollbacks.drain(..rollbacks.len().saturating_sub(MOST_ITEMS));
        aborts.drain(..aborts.len().saturating_sub(MOST_ITEMS));
        if rollbacks.is_empty() && aborts.is_empty() {
            *place = None;
        }
    }

    /// How a lock has ended whose deadline has passed.
    pub(super) fn expiry(&self, deadline: Timestamp, slack: Duration) -> Loss {
        let limit = self.chores.renewed_until();
        if limit > Timestamp::ZERO && limit <= deadline.saturating_add(slack) {
            Loss::MaxHold
        } else {
            Loss::Expired
        }
    }

    /// Gives up the steps from `first` on. Returns their items.
    fn take_from(&mut self, first: u64, head: ItemHead) -> Vec<RequestItem> {
        let items = self.locks.take_from(first, head);
        if self.locks.is_empty() {
            self.until = NEVER;
            self.renew_at = NEVER;
        }
        items
    }

    /// Notes for good that a step is lost. Returns the wakers of those who wait for that.
    pub(super) fn fail(&mut self, step: u64, error: TransactionError, loss: Loss) -> Vec<Waker> {
        debug_assert!(
            self.has_ended || self.check().is_err() == self.loss.is_some(),
            "a failure has its cause"
        );
        debug_assert!(step < self.next_step, "only a step that was begun can fail");
        if !self.has_ended {
            let failure = &mut self.rare().failure;
            if failure.is_none_or(|(first, _)| step < first) {
                *failure = Some((step, error));
            }
        }
        let loss = *self.loss.get_or_insert(loss);
        let mut wakers = vec![];
        if let Some(watching) = &mut self.watch {
            watching.set_signals(loss, &mut wakers);
        }
        if let Some(waker) = self.take_waker() {
            wakers.push(waker);
        }
        wakers
    }
}

impl Coordinator {
    pub(super) fn new_id(&self, owner: OwnerId) -> HolderId {
        HolderId::new(owner, self.first_id() + self.next_number())
    }

    /// Numbers from here on do not wrap, so the ids of one node have the same order in each run.
    pub(super) fn first_id(&self) -> u64 {
        self.origin >> 1
    }

    pub(crate) fn holder(
        self: &Arc<Self>,
        owner: OwnerId,
        ttl: Duration,
        kind: GuardKind,
    ) -> Arc<CoordinatedHolder> {
        let state = Mutex::new(HolderState {
            id: self.new_id(owner),
            next_step: 1,
            locks: HolderLocks::default(),
            loss: None,
            is_prepared: false,
            has_ended: false,
            is_detached: false,
            until: NEVER,
            renew_at: NEVER,
            chores: Chores::default(),
            listing: LeaseListing::None,
            is_unwinding: false,
            whole: None,
            early_loss: Loss::Revoked,
            requests: None,
            rare: None,
            watch: None,
        });
        Arc::new_cyclic(|me| CoordinatedHolder {
            me: Weak::clone(me),
            coordinator: Arc::clone(self),
            owner,
            ttl,
            kind,
            begun: self.stamps.distinct(self.now()),
            state,
        })
    }

    /// Gives up locks in the background, until that is durable or they have expired. It calls
    /// `answered` if each shard has the call.
    pub(super) fn give_up(
        self: &Arc<Self>,
        op: RequestOp,
        earlier: Option<Arc<Earlier>>,
        items: Vec<RequestItem>,
        ttl: Duration,
        answered: impl FnOnce() + Send + 'static,
    ) -> PendingEnd {
        let (ending, mut caller) = Caller::new();
        self.give_up_then(op, earlier, items, ttl, move |_, ended| {
            caller.tell(ended.map(|()| answered()));
        });
        ending
    }

    /// The same, with a sequel for the result. That is dropped if the node is dropped first.
    pub(super) fn give_up_then(
        self: &Arc<Self>,
        op: RequestOp,
        earlier: Option<Arc<Earlier>>,
        items: Vec<RequestItem>,
        ttl: Duration,
        then: impl FnOnce(&Arc<Self>, Result<(), TransactionError>) + Send + 'static,
    ) {
        debug_assert!(!op.waits(), "an end waits in no queue");
        let start = self.now();
        let is_release = matches!(op, RequestOp::Commit | RequestOp::UnawaitedCommit);
        let frees = is_release || matches!(op, RequestOp::Abort);
        let order = CallArguments {
            op,
            earlier,
            items,
            timeout: self.persistence(ttl),
            cleans_up_since: Some(start),
        };
        self.begin_end(order, move |this, items, outcomes| {
            let ended = worst(&items, &outcomes)
                .map_err(|error| this.explain_end(error, &items[0], start, is_release));
            if ended == Err(TransactionError::Unanswered) && frees {
                this.add_strays(&items);
            }
            then(this, ended);
        });
    }

    /// The error for the caller of an end that has failed. It reports a loss that a release finds.
    #[cold]
    fn explain_end(
        &self,
        error: TransactionError,
        first: &RequestItem,
        start: Timestamp,
        is_release: bool,
    ) -> TransactionError {
        let owner = first.id.owner();
        match (error, FencingToken::new(first.token.0)) {
            // A shard remembers an end for the TTL. A later retry finds its locks gone.
            (TransactionError::Lost { .. }, _) if start.saturating_add(first.ttl) <= self.now() => {
                return TransactionError::Unanswered;
            }
            (TransactionError::Lost { key, token }, Ok(_)) if is_release => {
                self.telemetry.lost_at_release(owner, key, token);
            }
            (TransactionError::Aborted { by: None }, Ok(token)) if is_release => {
                self.telemetry.revoked(owner, first.target.key, token);
            }
            _ => {}
        }
        error
    }

    /// For how long an end is retried, for locks with that TTL.
    pub(super) fn persistence(&self, ttl: Duration) -> Duration {
        let time = ttl.saturating_mul(2).min(LONGEST_ENDING);
        time.saturating_add(self.call_timeout())
    }

    /// Waits for that as long as a caller does.
    pub(crate) async fn await_ending(&self, ending: PendingEnd) -> Result<(), TransactionError> {
        let ended = self.within(self.call_timeout(), ending).await;
        ended.unwrap_or(Err(TransactionError::Unanswered))
    }
}

/// A deadline that is so near to the end of a `max_hold` counts as that end. A shard counts from
/// its grant or renewal, and the coordinator from its request or the reply.
pub(super) fn slack(ttl: Duration) -> Duration {
    ttl / 4
}

/// The error of a call for a lock that is held.
pub(super) fn error_of(item: &RequestItem, error: &AcquireError) -> TransactionError {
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
fn worst(items: &[RequestItem], outcomes: &[ItemOutcome]) -> Result<(), TransactionError> {
    debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
    let errors = outcomes.iter().map(|outcome| outcome.result.as_ref().err());
    let failed = items
        .iter()
        .zip(errors)
        .filter_map(|(item, error)| Some((item, error?)));
    let worst = failed.min_by_key(|&(item, error)| match &**error {
        AcquireError::Aborted { .. } => 0,
        AcquireError::Lapsed { token } if token.to_token() == item.token => 1,
        // The commit of its shard has found another lock lost.
        AcquireError::Lapsed { .. } => 2,
        _ => 3,
    });
    worst.map_or(Ok(()), |(item, error)| Err(error_of(item, error)))
}

impl CoordinatedHolder {
    pub(super) fn share(&self) -> Arc<Self> {
        self.me.upgrade().expect("a holder lives in its Arc")
    }

    pub(crate) fn set_age(&self, age: u64) {
        self.state.lock().requests().age = Some(age);
    }

    pub(super) fn earlier(&self) -> Option<Arc<Earlier>> {
        self.state.lock().earlier()
    }

    pub(super) fn is_transaction(&self) -> bool {
        matches!(self.kind, GuardKind::Transaction)
    }

    /// Whether it is neither a transaction nor a set.
    pub(super) fn is_single_lease(&self) -> bool {
        self.kind.on_shard() == HolderKind::Lease
    }

    #[inline]
    pub(super) fn head(&self, state: &HolderState) -> ItemHead {
        ItemHead {
            id: state.id,
            ttl: self.ttl,
            kind: self.kind.on_shard(),
        }
    }

    /// The items of the locks that shards have granted.
    pub(super) fn items(&self) -> Vec<RequestItem> {
        let state = self.state.lock();
        state.locks.items(self.head(&state))
    }

    /// One of those for each node, and each whose node is not known.
    pub(super) fn one_for_each_node(&self) -> Vec<RequestItem> {
        let state = self.state.lock();
        state.locks.one_for_each_node(self.head(&state))
    }

    fn take_from(&self, state: &mut HolderState, first: u64) -> Vec<RequestItem> {
        state.take_from(first, self.head(state))
    }

    /// No lock of it was given more time.
    fn longest_ttl(&self, state: &HolderState) -> Duration {
        (state.rare.as_ref()).map_or(self.ttl, |rare| rare.longest_ttl.max(self.ttl))
    }

    pub(crate) fn next_step(&self) -> u64 {
        self.state.lock().next_step
    }

    /// A step that is for no lock.
    pub(super) fn take_step(&self) -> u64 {
        let mut state = self.state.lock();
        state.next_step += 1;
        state.next_step - 1
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().locks.len()
    }

    pub(crate) fn token(&self, key: Key) -> Option<FencingToken> {
        Some(self.state.lock().locks.grant_of(key)?.token)
    }

    /// In the order in which the keys were first locked.
    pub(crate) fn tokens(&self) -> Vec<(Key, FencingToken)> {
        let state = self.state.lock();
        state
            .locks
            .by_key()
            .map(|grant| (grant.key, grant.token))
            .collect()
    }

    /// The newest token that covers a position of a space, among the locks that are known to last.
    pub(crate) fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken> {
        self.check().ok()?;
        let now = self.coordinator.now();
        let state = self.state.lock();
        let mut newest = None;
        for lock in state.locks.iter() {
            if let Some(bounds) = lock.bounds()
                && now < lock.until
                && bounds.space == space
                && position.starts_in(&bounds.interval)
            {
                newest = newest.max(Some(FencingToken::granted(lock.newest)));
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
        let mut state = self.state.lock();
        state.read_cohort();
        let has_deadline = state.until < NEVER || state.check().is_err();
        has_deadline.then(|| state.until.min(limit))
    }

    /// The same, but not in the future while a failover may lose one of the locks.
    pub(crate) fn durable_deadline(&self) -> Option<Timestamp> {
        let deadline = self.deadline()?;
        let now = self.coordinator.now();
        let state = self.state.lock();
        let is_provisional = state.locks.iter().any(|lock| lock.is_provisional);
        Some(if is_provisional {
            deadline.min(now)
        } else {
            deadline
        })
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
            .locks
            .first()
            .map_or(TransactionError::Ended, GrantedStep::lost);
        let wakers = self.fail(&mut state, 0, error, loss);
        drop(state);
        self.abandon_group();
        wake_all(wakers);
    }

    /// Like [`HolderState::fail`], for a loss that the holder has not asked for. The wakers report
    /// it.
    #[inline]
    pub(super) fn fail(
        &self,
        state: &mut HolderState,
        step: u64,
        error: TransactionError,
        loss: Loss,
    ) -> Vec<Waker> {
        let report = self.loss_report(state, error, loss);
        let mut wakers = state.fail(step, error, loss);
        wakers.extend(report);
        wakers
    }

    /// The report of the first loss of a guard that has locks.
    #[inline]
    fn loss_report(
        &self,
        state: &HolderState,
        error: TransactionError,
        loss: Loss,
    ) -> Option<Waker> {
        let telemetry = &self.coordinator.telemetry;
        telemetry.loss_report(self.owner, (error, loss), || {
            let is_closed = matches!(&self.kind,
                GuardKind::Lease { session: Some(session), .. } if session.was_closed());
            // A holder by token has taken no step: it only watches the lease of another guard.
            let is_guard = state.next_step > 1 && !state.is_detached;
            let first = state.locks.first()?;
            (is_guard && !is_closed && state.loss.is_none()).then_some((first.key, first.token))
        })
    }

    /// Checks all locks, and with a TTL renews them.
    pub(crate) async fn confirm(
        &self,
        ttl: Option<Duration>,
    ) -> Result<Confirmed, TransactionError> {
        let op = RequestOp::Confirm(ttl);
        self.ask_all(self.coordinator.timeout_for(&op), op).await
    }

    pub(crate) async fn keep_alive(
        self: &Arc<Self>,
    ) -> Result<Option<Timestamp>, TransactionError> {
        if let Err(lost @ TransactionError::Lost { .. }) = self.check() {
            self.renew_the_rest();
            return Err(lost);
        }
        Ok(self.spawn_confirm(Some(self.ttl)).await?.until)
    }

    /// Renews the other locks of a transaction that has lost one. A rollback may undo that loss.
    #[cold]
    fn renew_the_rest(self: &Arc<Self>) {
        let op = RequestOp::Confirm(Some(self.ttl));
        let state = self.state.lock();
        let items = state.locks.items(self.head(&state));
        drop(state);
        let order = CallArguments {
            timeout: self.coordinator.timeout_for(&op),
            op: op.clone(),
            earlier: self.earlier(),
            items,
            cleans_up_since: None,
        };
        let this = Arc::clone(self);
        self.coordinator
            .begin_call(order, move |_, items, outcomes| {
                // The caller knows of the loss.
                let _ = this.end_call(&op, &items, &outcomes);
            });
    }

    pub(crate) async fn prepare(&self) -> Result<(), TransactionError> {
        self.check()?;
        // Also if an error follows: some shards may be prepared.
        self.state.lock().is_prepared = true;
        self.ask_until_safe(self.coordinator.call_timeout(), &RequestOp::Prepare)
            .await
            .map(drop)
    }

    /// Makes a call for all locks. It succeeds only if they are still safe at its end.
    ///
    /// The future is boxed, so that its many callers share its code and stay small.
    #[inline(never)]
    pub(super) fn ask_all(&self, call_timeout: Duration, op: RequestOp) -> Calling<'_, Confirmed> {
        debug_assert!(
            matches!(op, RequestOp::Confirm(_) | RequestOp::Prepare),
            "the call keeps the locks"
        );
        Box::pin(async move { self.ask_until_safe(call_timeout, &op).await })
    }

    async fn ask_until_safe(
        &self,
        call_timeout: Duration,
        op: &RequestOp,
    ) -> Result<Confirmed, TransactionError> {
        let coordinator = &self.coordinator;
        let mut start = coordinator.now();
        let end = start.saturating_add(call_timeout);
        loop {
            let items = self.begin_call(op)?;
            let left = end.saturating_duration_since(start);
            let (items, outcomes) = (coordinator
                .call(op.clone(), self.earlier(), items, left)
                .with_items())
            .await;
            if let Some(result) = self.conclude(op, &items, &outcomes, end) {
                return result;
            }
            // An answer may come at once, so the loop would spin without a pause.
            (coordinator.sleep_until(start.saturating_add(coordinator.tick))).await;
            start = coordinator.now();
        }
    }

    /// The result of a call for all locks. `None` if its answers are so old that the locks may be
    /// over, and there is time until the `end` to ask again.
    pub(super) fn conclude(
        &self,
        op: &RequestOp,
        items: &[RequestItem],
        outcomes: &[ItemOutcome],
        end: Timestamp,
    ) -> Option<Result<Confirmed, TransactionError>> {
        let confirmed = match self.end_call(op, items, outcomes) {
            Ok(confirmed) => confirmed,
            Err(error) => return Some(Err(error)),
        };
        let now = self.coordinator.now();
        let is_safe = |until: Option<Timestamp>| until.is_none_or(|own| own > now);
        if is_safe(confirmed.until) || is_safe(self.deadline_of_whole()) {
            return Some(Ok(confirmed));
        }
        (end <= now).then_some(Err(TransactionError::Unanswered))
    }

    /// The items of a call for all locks.
    pub(super) fn begin_call(&self, op: &RequestOp) -> Result<Vec<RequestItem>, TransactionError> {
        self.check()?;
        let mut state = self.state.lock();
        if let RequestOp::Confirm(Some(ttl)) = *op
            && ttl > self.longest_ttl(&state)
        {
            state.rare().longest_ttl = ttl;
        }
        Ok(state.locks.items(self.head(&state)))
    }

    /// Takes the outcomes of that call. Those of steps that were given up meanwhile don't count.
    pub(super) fn end_call(
        &self,
        op: &RequestOp,
        items: &[RequestItem],
        outcomes: &[ItemOutcome],
    ) -> Result<Confirmed, TransactionError> {
        debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
        self.compare_with_cohort(outcomes);
        let now = self.coordinator.now();
        let drift = self.coordinator.drift;
        let mut state = self.state.lock();
        let number = self.coordinator.next_number();
        let mut failure = None;
        let mut answered = Ok(());
        let mut until = NEVER;
        // Both lists are in the order of their steps.
        let mut at = 0;
        let mut expired = None;
        let early_loss = state.early_loss;
        for lock in state.locks.iter_mut() {
            at += items[at..]
                .iter()
                .take_while(|sent| sent.step < lock.step)
                .count();
            if let Some(sent) = items.get(at).filter(|sent| sent.step == lock.step) {
                let loss = if lock.until <= now {
                    expired = Some(lock.until);
                    Loss::Expired
                } else {
                    early_loss
                };
                match outcomes[at]
                    .result
                    .as_ref()
                    .map_err(|error| error_of(sent, error))
                {
                    // The call has named the token from before an upgrade.
                    Err(TransactionError::Lost { .. })
                        if lock.names_hold && lock.token != sent.token =>
                    {
                        answered = Err(TransactionError::Unanswered);
                    }
                    Ok(_) => lock.note(&outcomes[at], number, self.is_transaction()),
                    Err(error @ TransactionError::Lost { .. }) => {
                        _ = failure.get_or_insert((lock.grant, error, loss));
                    }
                    Err(aborted @ TransactionError::Aborted { .. }) => {
                        failure = Some((0, aborted, loss));
                    }
                    Err(error) => answered = Err(error),
                }
            }
            until = until.min(lock.until);
        }
        let needs_review = state.watch.is_some() && (failure.is_some() || until < state.until);
        state.until = until;
        let mut wakers = vec![];
        if let Some((step, error, loss)) = failure {
            let error = state.locks.grant(step).map_or(error, GrantedStep::lost);
            let loss = match (loss, expired) {
                (Loss::Expired, Some(until)) => state.expiry(until, self.slack()),
                _ => loss,
            };
            wakers = self.fail(&mut state, step, error, loss);
        }
        if let [
            outcome @ ItemOutcome {
                result: Ok(OpResult::Leases(_)),
                ..
            },
        ] = outcomes
        {
            state.note_whole(outcome, drift);
        } else if let (Err(_), Some(whole)) = (answered, &mut state.whole) {
            *whole = Timestamp::ZERO;
        }
        let ttl = op
            .renewal()
            .or(matches!(op, RequestOp::Prepare).then_some(self.ttl));
        let first = outcomes
            .iter()
            .filter(|own| own.result.is_ok())
            .min_by_key(|own| own.until);
        let is_short = ttl
            .zip(first)
            .is_some_and(|(ttl, first)| state.chores.note(first, nanos(ttl), drift));
        drop(state);
        if failure.is_some() {
            self.leave_group();
        }
        if is_short {
            self.schedule();
        }
        wake_all(wakers);
        if needs_review {
            self.review_watch();
        }
        self.check().and(answered)?;
        let is_durable = outcomes.iter().all(|outcome| outcome.is_durable);
        Ok(Confirmed {
            until: self.deadline(),
            is_durable,
        })
    }

    pub(super) fn give_up(&self, op: RequestOp, items: Vec<RequestItem>) -> PendingEnd {
        let state = self.state.lock();
        let ttl = self.longest_ttl(&state);
        let earlier = state.earlier();
        drop(state);
        self.coordinator.give_up(op, earlier, items, ttl, || ())
    }

    /// Sends the rollback of these steps. Each later request brings it along, until it is durable.
    pub(super) fn send_rollback(
        &self,
        mut state: MutexGuard<'_, HolderState>,
        steps: Range<u64>,
        items: Vec<RequestItem>,
    ) -> PendingEnd {
        if items.is_empty() {
            return Answer::ready(Ok(()));
        }
        state.change_earlier(|earlier| earlier.rollbacks.push(steps.clone()));
        let ttl = self.longest_ttl(&state);
        let attempt = self.attempt(&mut state);
        drop(state);
        let op = RequestOp::Rollback(steps.clone());
        let answered =
            move || attempt.change_earlier(|earlier| earlier.rollbacks.retain(|own| *own != steps));
        self.coordinator.give_up(op, None, items, ttl, answered)
    }

    fn attempt(&self, state: &mut HolderState) -> Arc<TransactionAttempt> {
        let number = state.id.number();
        let new = || {
            Arc::new(TransactionAttempt {
                holder: Weak::clone(&self.me),
                number,
            })
        };
        Arc::clone(state.rare().attempt.get_or_insert_with(new))
    }

    /// Gives up the steps from `first` on, and forgets their losses.
    pub(crate) fn roll_back(&self, first: u64) -> PendingEnd {
        self.roll_back_with(first, |_| ())
    }

    /// The same for a request that has failed. Its caller has got no token, so its items name none,
    /// and each shard returns the permits that it has upgraded.
    pub(super) fn take_back(&self, first: u64) {
        self.roll_back_with(first, |item| item.token = Token::NONE);
    }

    fn roll_back_with(&self, first: u64, change: fn(&mut RequestItem)) -> PendingEnd {
        let mut state = self.state.lock();
        let mut items = self.take_from(&mut state, first);
        items.iter_mut().for_each(change);
        let steps = first..state.next_step;
        let failure = state.rare.as_mut().map(|rare| &mut rare.failure);
        let undone = failure.and_then(|failure| failure.take_if(|(step, _)| *step >= first));
        if undone.is_some() && !state.has_ended {
            state.loss = None;
        }
        self.send_rollback(state, steps, items)
    }

    /// Releases the lock on a key. False if there is none. Unless it is known to have been in
    /// force, it counts as lost.
    pub(crate) async fn unlock(&self, key: Key) -> Result<bool, TransactionError> {
        let (grant, mut items) = {
            let state = self.state.lock();
            let head = self.head(&state);
            (state.locks.grant_of(key), state.locks.items_of(key, head))
        };
        let Some(grant) = grant else {
            return match self.check() {
                Err(TransactionError::Lost { .. }) | Ok(()) => Ok(false),
                Err(error) => Err(error),
            };
        };
        // A summary would have to have its other locks too.
        for item in &mut items {
            item.seen = None;
        }
        let first = (items.first()).map_or(grant.step, |item| item.step.min(grant.step));
        let lose = || {
            let wakers = self.state.lock().fail(first, grant.lost(), Loss::Released);
            wake_all(wakers);
        };
        // A rollback does not say whether its lock was in force, so a check comes first. If that
        // has no answer or is dropped, the key is released all the same, and counts as lost.
        let unconfirmed = scopeguard::guard((), |()| {
            lose();
            self.roll_back_key(key);
        });
        let coordinator = &self.coordinator;
        let outcomes = coordinator
            .call(
                RequestOp::Confirm(None),
                self.earlier(),
                &items,
                coordinator.call_timeout(),
            )
            .await;
        let confirmed = worst(&items, &outcomes);
        if let Err(lost @ TransactionError::Lost { .. }) = confirmed {
            // As on a manager, a lock that is lost stays in the list.
            scopeguard::ScopeGuard::into_inner(unconfirmed);
            lose();
            return Err(lost);
        }
        confirmed.inspect_err(|&error| {
            let is_revoked = error == TransactionError::Aborted { by: None };
            if is_revoked && self.state.lock().loss.is_none() {
                coordinator.telemetry.revoked(self.owner, key, grant.token);
            }
        })?;
        scopeguard::ScopeGuard::into_inner(unconfirmed);
        for ending in self.roll_back_key(key) {
            coordinator.await_ending(ending).await?;
        }
        Ok(true)
    }

    /// Gives up a key, with a rollback for each of its grants.
    fn roll_back_key(&self, key: Key) -> Vec<PendingEnd> {
        let mut state = self.state.lock();
        let head = self.head(&state);
        let grants = state.locks.take_key(key, head);
        drop(state);
        let mut endings = vec![];
        for (first, items) in grants {
            let last = items.last().map_or(first, |item| item.step);
            endings.push(self.send_rollback(self.state.lock(), first..last + 1, items));
        }
        endings
    }

    /// Gives up all steps. Later calls fail with that error. Returns their items, and the failure
    /// that has come before.
    pub(super) fn take_all(
        &self,
        error: TransactionError,
        loss: Loss,
    ) -> (Vec<RequestItem>, Result<(), TransactionError>) {
        let mut state = self.state.lock();
        state.read_cohort();
        let before = state.check();
        let until = state.until;
        let is_loss = loss == Loss::SessionOver;
        // Before the locks go, since the report names the first of them.
        let report = is_loss.then(|| self.loss_report(&state, error, loss));
        let items = self.take_from(&mut state, 0);
        state.has_ended |= error == TransactionError::Ended;
        let mut wakers = state.fail(0, error, loss);
        wakers.extend(report.flatten());
        // `take_from` has reset it. If it has passed, `deadline` still has to name it.
        state.until = until;
        let is_member = state.chores.member().is_some();
        let is_scheduled = state.chores.is_scheduled();
        let is_watched = state.watch.is_some();
        drop(state);
        if is_member {
            self.leave_group();
        }
        if is_scheduled {
            self.schedule();
        }
        wake_all(wakers);
        if is_watched {
            self.review_watch();
        }
        (items, before)
    }

    /// Whether its lease has to expire after an unclean end, so that a lock-delay follows.
    pub(super) fn has_lock_delay(&self) -> bool {
        self.terms().has_lock_delay
    }

    pub(super) fn has_max_hold(&self) -> bool {
        self.terms().has_max_hold
    }

    fn terms(&self) -> OptionFlags {
        match self.kind {
            GuardKind::Lease { terms, .. } => terms,
            GuardKind::Transaction => OptionFlags::default(),
        }
    }

    pub(super) fn slack(&self) -> Duration {
        slack(self.ttl)
    }

    /// Releases all locks. The answer says whether each was in force until then.
    pub(crate) fn end(&self) -> Result<PendingEnd, TransactionError> {
        self.end_by(RequestOp::Commit)
    }

    /// Like [`end`](Self::end), with that kind of commit.
    pub(super) fn end_by(&self, commit: RequestOp) -> Result<PendingEnd, TransactionError> {
        let running = self.check();
        let (items, before) = self.take_all(TransactionError::Ended, Loss::Released);
        // The reply to its request is missing, so no caller has had the lease. A grant must then
        // leave no trace.
        if let [item] = &items[..]
            && self.terms().has_any
            && item.token == Token::NONE
        {
            return Ok(self.give_up(RequestOp::Lease(LeaseOp::Withdraw), items));
        }
        if let Err(error) = running.and(before) {
            // An abort would free the key at once. A lease with a lock-delay is left to expire.
            if !items.is_empty() && !self.has_lock_delay() {
                self.give_up(RequestOp::Abort, items);
            }
            return Err(error);
        }
        Ok(self.give_up(commit, items))
    }

    pub(crate) async fn commit(&self) -> Result<(), TransactionError> {
        self.coordinator.await_ending(self.end()?).await
    }

    /// Releases all locks of a guard that is dropped. Its work may not be done, so it is no commit.
    pub(crate) fn abandon(&self) {
        if self.state.lock().has_ended {
            return;
        }
        let (items, _) = self.take_all(TransactionError::Ended, Loss::Released);
        if !items.is_empty() {
            self.give_up(RequestOp::Abort, items);
        }
    }

    /// Releases all locks, and fails later calls. False if it was aborted or had ended before.
    pub(crate) fn abort(&self) -> bool {
        let (items, before) = self.take_all(TransactionError::Aborted { by: None }, Loss::Revoked);
        self.give_up(RequestOp::Abort, items);
        matches!(before, Ok(()) | Err(TransactionError::Lost { .. }))
    }

    /// Releases all locks, and begins again under a new id.
    pub(crate) fn restart(&self) {
        let mut state = self.state.lock();
        let items = self.take_from(&mut state, 0);
        let attempt = self.attempt(&mut state);
        state.rare().attempt = None;
        let old = mem::replace(&mut state.id, self.coordinator.new_id(self.owner)).number();
        let earlier = state.earlier();
        state.change_earlier(|earlier| {
            // A node would apply these to the new id. The abort of the old one covers them.
            earlier.rollbacks.clear();
            earlier.aborts.push(old);
        });
        let ttl = self.longest_ttl(&state);
        state.requests().restarts += 1;
        state.rare().failure = None;
        state.loss = None;
        state.is_prepared = false;
        drop(state);
        let answered = move || drop(attempt);
        self.coordinator
            .give_up(RequestOp::Abort, earlier, items, ttl, answered);
    }

    /// Leaves the locks in place, for calls by token.
    pub(crate) fn detach(&self) -> HolderId {
        let mut state = self.state.lock();
        state.is_detached = true;
        let id = state.id;
        drop(state);
        self.review_watch();
        id
    }
}

impl Asker for CoordinatedHolder {
    fn has_lock_on(&self, node: &dyn Fn() -> Option<u64>) -> bool {
        if self.len() == 0 {
            return false;
        }
        let node = node();
        let state = self.state.lock();
        let mut locks = state.locks.iter();
        locks.any(|lock| lock.seen().map(|seen| seen.node) == node)
    }

    fn forget_unsent(&self, items: &[RequestItem]) {
        if let Some(first) = items.iter().map(|item| item.step).min() {
            self.take_from(&mut self.state.lock(), first);
        }
    }

    fn note_queued(&self, queued: &WaitAcknowledgement) {
        let coordinator = &self.coordinator;
        coordinator
            .stamps
            .observe(queued.arrived, coordinator.now());
        self.state
            .lock()
            .requests()
            .waited
            .note_joined(queued.joined);
    }
}

impl std::fmt::Debug for CoordinatedHolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatedHolder")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}
