//! One holder: its state, and what it knows of its locks. `holder/confirm.rs` has the calls that
//! check and renew them, and `holder/ends.rs` those that give them up.
//!
//! A client may hold millions of leases, and each is a holder. So its [`HolderState`] has only what
//! each held lease needs. The rest is in boxes:
//!
//! | part | made | dropped |
//! |---|---|---|
//! | [`LockRequests`] | when a transaction asks, or a lease has to wait | when a lease is granted |
//! | [`RareHolderState`] | at a loss, rollback, re-entry or change of a mode | with the holder |
//! | [`WatchState`] | when it is first watched (`watches.rs`) | when its watch ends |

mod confirm;
mod ends;

use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use self::ends::CleanUps;
use super::chores::Chores;
use super::delivery::Asker;
use super::locks::{GrantedStep, HolderLocks, ItemHead};
use super::turns::LockRequests;
use super::watching::WatchState;
use super::{Coordinator, NEVER};
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::AskOptions;
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{Earlier, RequestItem};
use crate::queue::SessionCore;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::types::{FencingToken, HolderId, Interval, Key, Loss, OwnerId, Timestamp, Token};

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

/// The state of any kind of holder. Its flags share one word, so they have no struct for each kind.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct HolderState {
    // Its locks.
    /// A restart takes a new one.
    pub(super) id: HolderId,
    /// Steps begin at 1, and go on after a restart.
    pub(super) next_step: u64,
    pub(super) locks: HolderLocks,

    // How far it has come.
    pub(super) loss: Option<Loss>,
    /// Only a transaction is ever prepared.
    pub(super) is_prepared: bool,
    has_ended: bool,
    /// Its guard is gone, and has left the locks in place.
    pub(super) is_detached: bool,

    // Its deadline and its renewal.
    /// No lock ends before this.
    pub(super) until: Timestamp,
    /// When the next heartbeat is due, if the coordinator sends them.
    pub(super) renew_at: Timestamp,
    pub(super) chores: Chores,

    // A single lease (`leases.rs`).
    pub(super) listing: LeaseListing,
    /// The thread that has got its guard was panicking already.
    pub(super) is_unwinding: bool,
    /// The end of its lease with all holds, by the last reply. It comes earlier if another hold
    /// is left, so it counts only until a check has no answer.
    pub(super) whole: Option<Timestamp>,

    /// How a lock has ended that is found over before its deadline. A watch may know better than
    /// `Revoked`.
    pub(super) early_loss: Loss,

    // The boxes.
    pub(super) requests: Option<Box<LockRequests>>,
    pub(super) rare: Option<Box<RareHolderState>>,
    pub(super) watch: Option<Box<WatchState>>,
}

/// The part of a [`HolderState`] that most holders never need.
#[derive(Default)]
pub(super) struct RareHolderState {
    /// The first step that is lost. It is 0 if the holder is aborted.
    failure: Option<(u64, TransactionError)>,
    clean_ups: CleanUps,
    /// That of a renewal, if it was above the holder's own.
    longest_ttl: Duration,
    pub(super) hold: HoldHistory,
}

/// The state of a single lease that has further holds, or changes its mode.
#[derive(Default)]
pub(super) struct HoldHistory {
    /// The number of the first holder of the lease that it has asked to enter.
    pub(super) enters: Option<u64>,
    /// The other holds of its lease that this node has detached, and not released by token.
    pub(super) detached_others: u32,
    /// The newest token that the upgrade of another guard on this node has given its lease.
    pub(super) upgraded_to: Token,
    /// The number of the changes of its mode.
    pub(super) changes: u64,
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
        self.rare.as_ref()?.clean_ups.earlier.clone()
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
