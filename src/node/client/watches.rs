//! The report of a loss. A request waits on the node of each lease for its end
//! (`server/watches.rs`), and a timer waits for the known deadline.
//!
//! 1. *Nothing waits for an answer beyond the known deadline.* So a loss is reported then, however
//!    late or often the caller asks.
//! 2. *A watch by token outlasts its signals for a while.* A caller that polls drops each signal
//!    before any answer can come. Its next call finds the same watch.
//! 3. *A watch by token sees no renewals*, unless they pass through this node. So it checks the
//!    lease each time that a third of the known time has passed. If that time runs out without an
//!    answer near its end, the lease is `Unwatched`: its holder may have renewed it.

use std::future::poll_fn;
use std::ptr;
use std::task::Poll;
use std::time::Duration;

use super::holder::{Holder, Kind, State, Terms};
use super::locks::Locks;
use super::tasks::race;
use super::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{Confirmed, Target};
use crate::error::TransactionError;
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::{Found, Op};
use crate::queue::{LockName, Signal, add_watch};
use crate::sync::Arc;
use crate::table::BY_TOKEN;
use crate::types::{Loss, Timestamp, Token};

/// A set with more leases is checked once a second instead.
const MOST_WATCHED: usize = 16;
/// A watch by token goes on for so long after the last call that has asked for it.
const LINGER: Duration = Duration::from_secs(30);

impl Coordinator {
    /// A holder for a lease whose guard is not here. It only checks and watches that.
    pub(super) fn holder_by_token(self: &Arc<Self>, target: Target, token: Token) -> Arc<Holder> {
        let item = self.item_of(target, token, BY_TOKEN);
        let kind = Kind::Lease {
            kind: item.kind,
            terms: Terms::default(),
            session: None,
        };
        let holder = self.holder(item.id.owner(), item.ttl, kind);
        holder.state.lock().locks = Locks::by_token(&item);
        holder
    }

    pub(super) fn watcher_of(&self, lease: LockName) -> Option<Arc<Holder>> {
        self.leases.lock().watchers.get(&lease)?.upgrade()
    }

    /// Takes a holder off the list, unless a later one has replaced it.
    pub(super) fn forget_watcher(&self, lease: LockName, holder: &Holder) {
        let watchers = &mut self.leases.lock().watchers;
        if (watchers.get(&lease)).is_some_and(|listed| ptr::eq(listed.as_ptr(), holder)) {
            watchers.remove(&lease);
        }
    }

    /// A signal for the end of the lease with that token.
    pub(super) fn watch_by_token(self: &Arc<Self>, target: Target, token: Token) -> Arc<Signal> {
        let lease = (target.key, token);
        let holder = self.watcher_of(lease).unwrap_or_else(|| {
            let holder = self.holder_by_token(target, token);
            holder.state.lock().early_loss = Loss::Over;
            let weak = Arc::downgrade(&holder);
            self.leases.lock().watchers.insert(lease, weak);
            holder
        });
        let signal = holder.signal();
        if signal.get() == Some(Loss::Unwatched) {
            // The next call may get an answer.
            self.forget_watcher(lease, &holder);
            return signal;
        }
        let end = self.now().saturating_add(LINGER);
        let watcher = Arc::clone(&holder);
        let linger = self.run(async move {
            let _signal = watcher.signal();
            watcher.coordinator.sleep_until(end).await;
        });
        holder.keep(linger, |state| &mut state.renewal);
        signal
    }
}

impl State {
    /// The lease of a holder that has only its token.
    pub(super) fn lease_by_token(&self) -> Option<LockName> {
        let lock = self.locks.iter().next()?;
        lock.is_by_token.then_some((lock.key(), lock.token))
    }
}

impl Holder {
    pub(super) fn review_watch(self: &Arc<Self>) {}

    /// The deadline of the locks. That of a lease may come from another hold on this node, which
    /// can't be left unnoticed.
    fn safe_until(&self) -> Option<Timestamp> {
        let own = self.deadline()?;
        let state = self.state.lock();
        let lease = state.locks.last();
        let Some(lease) = lease.filter(|_| state.whole.is_some() && state.check().is_ok()) else {
            return Some(own);
        };
        drop(state);
        let mut others = self.coordinator.leases_of(lease.key, self.owner);
        others.retain(|other| {
            let its = other.state.lock().locks.last();
            its.is_some_and(|its| its.token == lease.token && its.mode.covers(lease.mode))
        });
        let deadlines = others.iter().filter_map(|other| other.deadline());
        Some(deadlines.fold(own, Ord::max))
    }

    /// The same, with the holds on other nodes that the last check has found.
    pub(super) fn deadline_of_whole(&self) -> Option<Timestamp> {
        let own = self.safe_until()?;
        let state = self.state.lock();
        let whole = state.whole.filter(|_| state.check().is_ok());
        drop(state);
        Some(whole.map_or(own, |whole| whole.min(self.session_deadline()).max(own)))
    }

    /// That deadline, if the locks are known to be in force. Otherwise they count as lost for good.
    pub(super) fn live_until(&self) -> Option<Timestamp> {
        let until = self.lose_unless(self.deadline_of_whole())?;
        // The shard has answered last, and may have shortened the holds of other guards.
        let now = self.coordinator.now();
        let whole = self.state.lock().whole.filter(|&whole| whole > now);
        Some(whole.map_or(until, |whole| whole.min(until)))
    }

    fn lose_unless(&self, until: Option<Timestamp>) -> Option<Timestamp> {
        let until = until.unwrap_or(NEVER);
        let now = self.coordinator.now();
        if until <= now {
            let loss = if self.session_deadline() <= now {
                Loss::SessionOver
            } else {
                self.state.lock().expiry(until, self.slack())
            };
            self.lose(loss);
        }
        (until > now).then_some(until)
    }

    /// Checks the locks, and gives up at that time (rule 1). An answer that is there at once counts
    /// even later.
    pub(super) async fn check_until(
        &self,
        until: Option<Timestamp>,
    ) -> Result<Confirmed, TransactionError> {
        let coordinator = &self.coordinator;
        let left = (until.unwrap_or(NEVER)).saturating_duration_since(coordinator.now());
        let answer = coordinator.within(left, self.confirm(None)).await;
        answer.unwrap_or(Err(TransactionError::Unanswered))
    }

    fn is_by_token(&self) -> bool {
        self.state.lock().lease_by_token().is_some()
    }

    /// For a holder by token: the deadline that the guards of its lease on this node know.
    fn deadline_of_guards(&self) -> Option<Timestamp> {
        let (key, token) = self.state.lock().lease_by_token()?;
        let guards = self.coordinator.guards_of(key, Some(token));
        guards.iter().filter_map(|guard| guard.deadline()).max()
    }

    /// The deadline that a watch waits for.
    fn watched_until(&self) -> Option<Timestamp> {
        self.safe_until().max(self.deadline_of_guards())
    }

    /// A signal that is set when a lock is over, or is no longer known to be safe.
    pub(super) fn signal(self: &Arc<Self>) -> Arc<Signal> {
        let signal = Signal::new();
        // A session that is over has ended its leases.
        let _ = self.check();
        let mut state = self.state.lock();
        if let Some(loss) = state.loss {
            signal.set(loss);
            return signal;
        }
        add_watch(&mut state.signals, Arc::downgrade(&signal), |watch| watch);
        let is_watched = std::mem::replace(&mut state.is_watched, true);
        drop(state);
        if !is_watched {
            let holder = scopeguard::guard(Arc::clone(self), |holder| {
                if holder.coordinator.is_closed() {
                    holder.lose(Loss::Closed);
                }
            });
            let watch = self.coordinator.run(async move { holder.watch().await });
            self.keep(watch, |state| &mut state.watch);
        } else if !self.is_by_token() {
            // After a pause of the process, the timer of the watch may not have gone off yet.
            self.lose_unless(self.safe_until());
        }
        signal
    }

    /// Runs for as long as a signal is kept.
    async fn watch(&self) {
        if self.is_by_token() && self.deadline().is_none() {
            match self.check_until(self.deadline_of_guards()).await {
                Ok(_) => self.state.lock().early_loss = Loss::Revoked,
                Err(_) if self.watched_until().is_none() => return self.lose(Loss::Unwatched),
                Err(TransactionError::Unanswered) => {}
                // The holder has noted the loss.
                Err(_) => return,
            }
        }
        let count = self.state.lock().locks.iter().count();
        let mut events: Vec<_> = match count {
            0..=MOST_WATCHED => (0..count).map(|at| Box::pin(self.await_loss(at))).collect(),
            _ => vec![],
        };
        let events = poll_fn(|context| {
            let mut polled = events.iter_mut().map(|own| own.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        race(events, self.await_deadline(count > MOST_WATCHED)).await;
    }

    /// Waits for the end of its lock with that index, and reports it.
    async fn await_loss(&self, at: usize) {
        let coordinator = &self.coordinator;
        let item = || self.items().into_iter().nth(at);
        while let Some(sent) = item() {
            let start = coordinator.now();
            let outcome = coordinator
                .ask_one(Op::Lease(LeaseOp::AwaitLoss), &sent)
                .await;
            let mut pause = LONGEST_PAUSE;
            match outcome.result {
                // An upgrade may have replaced the token.
                Ok(Found::Loss(_)) if item().is_some_and(|own| own.token != sent.token) => {
                    pause = Duration::ZERO;
                }
                Ok(Found::Loss(loss)) => return self.report(loss),
                _ => {}
            }
            if !coordinator.sleep_until(start.saturating_add(pause)).await {
                return;
            }
        }
    }

    /// Reports a loss that a shard has named. That says `Revoked` of any lease that it has not seen
    /// end.
    fn report(&self, loss: Loss) {
        let now = self.coordinator.now();
        let mut state = self.state.lock();
        state.read_cohort();
        let loss = match loss {
            Loss::Revoked if state.until <= now => state.expiry(state.until, self.slack()),
            loss => loss,
        };
        drop(state);
        if self.check().is_ok() {
            self.lose(loss);
        }
    }

    /// Reports a loss when the known deadline has passed. Shortly before, it asks whether another
    /// caller has prolonged the locks. If it `polls`, it asks all the time.
    async fn await_deadline(&self, polls: bool) {
        let coordinator = &self.coordinator;
        let near = (self.ttl / 4).min(LONGEST_PAUSE);
        let left_at = |now| (self.watched_until().unwrap_or(NEVER)).saturating_duration_since(now);
        let is_by_token = self.is_by_token();
        let check_after = |now: Timestamp| now.saturating_add(left_at(now) / 3);
        let mut next_check = check_after(coordinator.now());
        // The last answer has found the locks near their end.
        let mut is_ending = false;
        while self.keeps_signal() {
            let now = coordinator.now();
            let left = left_at(now);
            let is_near = left <= near;
            let is_due = is_near || polls || is_by_token && next_check <= now;
            // The holder notes the result.
            if is_due && self.check_until(self.watched_until()).await.is_ok() {
                is_ending = left_at(now) <= near;
                next_check = check_after(now);
            }
            if left_at(now).is_zero() {
                if is_by_token && !is_ending && self.deadline_of_guards().is_none() {
                    return self.lose(Loss::Unwatched);
                }
                if self.lose_unless(self.watched_until()).is_none() {
                    return;
                }
            }
            let pause = if is_near {
                (left / 2).max(SHORTEST_PAUSE).min(left)
            } else {
                left.saturating_sub(near).min(LONGEST_PAUSE)
            };
            if !coordinator.sleep_until(now.saturating_add(pause)).await {
                return;
            }
        }
    }

    fn keeps_signal(&self) -> bool {
        let mut state = self.state.lock();
        state.signals.retain(|signal| signal.strong_count() > 0);
        state.is_watched = !state.signals.is_empty();
        state.is_watched
    }
}
