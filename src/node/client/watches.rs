//! The holders that are *watched*: for the report of a loss, for a wound, or during a long wait.
//!
//! One call places the watches of a holder on its nodes, which then send hints (`feeds.rs`). Each
//! event ends in a *review* of the holder. That begins the calls that are due, reports a deadline
//! that has passed, and sets the time of the next review. Holders that are reviewed together share
//! their calls.
//!
//! | event | then |
//! |---|---|
//! | a first signal; a lock on a node that may wound | it places its watches |
//! | a hint of a loss or a wound; the end of a feed | it places them again, which finds the loss |
//! | a hint of new blockers; the end of a feed | its wait searches again (`deadlock.rs`) |
//! | its deadline is near; a hint of a new one | it checks its leases |
//! | it is wounded | it frees its locks on all nodes |
//! | it has ended, or no caller could ask any more | it is no longer watched |
//!
//! - **Timely reports.** Nothing waits for an answer beyond the known deadline. So a loss is
//!   reported then, however late or often the caller asks.
//! - **Lasting watches.** A watch outlasts its signals. A caller that polls drops each signal
//!   before any answer can come. Its next call finds the same watch: while its guard lives, or by
//!   token for [`LINGER`].
//! - **Unseen renewals.** A watch by token sees no renewals, unless they pass through this node. So
//!   it checks the lease each time that half of the known time has passed. If that time runs out
//!   without an answer near its end, the lease is `Unwatched`: its holder may have renewed it. A
//!   node that has answered the check before gets a [`GRACE`] for the last one, despite "timely
//!   reports".
//!
//! A lease in a cohort has no timer and makes no check: its group has it reviewed (`groups.rs`).
//!
//! The lock of [`HolderWatches`] comes before that of a holder's state.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};
use std::task::{Context, Poll};
use std::time::Duration;

use smallvec::SmallVec;

use super::batches::NodeBatch;
use super::calls::ItemOutcome;
use super::feeds::FeedSubscriptions;
use super::holder::{CoordinatedHolder, GuardKind, HolderState, OptionFlags};
use super::locks::HolderLocks;
use super::upkeep::LONGEST_PAUSE;
use super::watching::{LeaseWatch, Stir, WatchState, WatchSubject, WoundWatch};
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::{Confirmed, CoordinatedTarget, TargetPlace};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::leases::{FeedHint, HintEvent, LeaseOp};
use crate::node::wire::waits::SearchQuestion;
use crate::node::wire::{OpResult, RequestItem, RequestOp};
use crate::queue::{EndSignal, LockName, add_watch};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_all;
use crate::table::BY_TOKEN;
use crate::types::{Loss, SharedSort, Timestamp, Token};

/// A watch by token goes on for so long after the last call that has asked for it.
const LINGER: Duration = Duration::from_secs(30);
/// A lease may be renewed just before its deadline, and a watch by token has to ask for that.
const GRACE: Duration = Duration::from_millis(250);
/// A coordinator remembers so many nodes that never wound.
const MOST_PEACEFUL: usize = 1024;

/// The watches of a coordinator. It knows each holder by the number of its id.
#[derive(Default)]
pub(super) struct HolderWatches {
    holders: foldhash::HashMap<u64, Arc<CoordinatedHolder>>,
    by_token: BTreeMap<LockName, Arc<CoordinatedHolder>>,
    /// The next review of each holder that needs one.
    reviews: BTreeSet<(Timestamp, u64)>,
    /// The times of the timers that are set.
    timers: BTreeSet<Timestamp>,
    pub(super) feeds: FeedSubscriptions,
    /// The origins of nodes without wound-wait.
    peaceful: BTreeSet<u64>,
}

/// A call that a review begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Errand {
    Check,
    WatchLeases(Loss),
    WatchWounds,
}

impl HolderWatches {
    fn holder(&self, number: u64) -> Option<Arc<CoordinatedHolder>> {
        self.holders.get(&number).cloned()
    }

    /// The time for a further timer, unless one is set for the first review.
    fn next_timer(&mut self) -> Option<Timestamp> {
        let &(first, _) = self.reviews.first()?;
        let is_needed = self.timers.first().is_none_or(|&set| first < set);
        (is_needed && self.timers.insert(first)).then_some(first)
    }

    /// Returns the feeds that have lost their last member.
    fn remove(&mut self, holder: &CoordinatedHolder, state: &mut HolderState) -> SmallVec<u64, 1> {
        let Some(mut watching) = state.watch.take() else {
            return SmallVec::new();
        };
        let number = watching.number;
        self.holders.remove(&number);
        shrink(&mut self.holders);
        self.reviews.remove(&(watching.review_at, number));
        if let Some(lease) = state.lease_by_token() {
            self.forget_token(lease, holder);
        }
        (watching.feeds).retain(|feed| self.feeds.leave(*feed, number));
        watching.feeds
    }

    /// Takes a holder off that list, unless a later one has replaced it.
    fn forget_token(&mut self, lease: LockName, holder: &CoordinatedHolder) {
        if (self.by_token.get(&lease)).is_some_and(|own| std::ptr::eq(&raw const **own, holder)) {
            self.by_token.remove(&lease);
        }
    }
}

impl HolderState {
    /// The lease of a holder that has only its token.
    fn lease_by_token(&self) -> Option<LockName> {
        let lock = self.locks.iter().next()?;
        lock.is_by_token.then_some((lock.key(), lock.token))
    }

    fn watched_leases(&mut self) -> Option<&mut LeaseWatch> {
        match &mut self.watch.as_mut()?.subject {
            WatchSubject::Leases(leases) => Some(leases),
            _ => None,
        }
    }

    fn needs_watch(&self, now: Timestamp) -> bool {
        let Some(watching) = &self.watch else {
            return false;
        };
        let is_needed = match (&watching.subject, self.check()) {
            _ if watching.wait.is_some() => true,
            (WatchSubject::Leases(leases), checked) => match leases.lingers_until {
                Some(end) => now < end || leases.has_signal(),
                None => checked.is_ok() && (!self.is_detached || leases.has_signal()),
            },
            // A transaction may roll a loss back.
            (WatchSubject::Wounds(_), Ok(()) | Err(TransactionError::Lost { .. })) => {
                !self.is_detached
            }
            _ => false,
        };
        is_needed && watching.number == self.id.number()
    }
}

impl Coordinator {
    /// A holder for a lease whose guard is not here. It only checks and watches that.
    pub(super) fn holder_by_token(
        self: &Arc<Self>,
        target: CoordinatedTarget,
        token: Token,
    ) -> Arc<CoordinatedHolder> {
        let item = self.item_of(target, token, BY_TOKEN);
        let kind = GuardKind::Lease {
            kind: item.kind,
            terms: OptionFlags::default(),
            session: None,
        };
        let holder = self.holder(item.id.owner(), item.ttl, kind);
        holder.state.lock().locks = HolderLocks::by_token(&item);
        holder
    }

    pub(super) fn watcher_of(&self, lease: LockName) -> Option<Arc<CoordinatedHolder>> {
        self.watches.lock().by_token.get(&lease).cloned()
    }

    /// A signal for the end of the lease with that token.
    pub(super) fn watch_by_token(
        self: &Arc<Self>,
        target: CoordinatedTarget,
        token: Token,
    ) -> Arc<EndSignal> {
        let lease = (target.key, token);
        let holder = self.watcher_of(lease).unwrap_or_else(|| {
            let holder = self.holder_by_token(target, token);
            holder.state.lock().early_loss = Loss::Over;
            holder
        });
        let signal = holder.signal();
        if signal.get() == Some(Loss::Unwatched) {
            // The next call may get an answer.
            self.watches.lock().forget_token(lease, &holder);
        }
        signal
    }

    /// Takes the hints of a feed.
    pub(super) fn take_hints(self: &Arc<Self>, hints: &[FeedHint]) {
        let mut holders = vec![];
        let mut wakers = vec![];
        let watches = self.watches.lock();
        for hint in hints {
            let Some(holder) = watches.holder(hint.holder) else {
                continue;
            };
            let mut state = holder.state.lock();
            match (hint.event, state.watched_leases()) {
                (HintEvent::Ended(loss), Some(leases)) => {
                    leases.cause = loss;
                    // A check may find that end first.
                    state.early_loss = loss;
                }
                (HintEvent::NewDeadline, Some(leases)) => leases.is_outdated = true,
                _ => {}
            }
            match (&mut state.watch, hint.event) {
                (Some(watching), HintEvent::NewBlockers) => {
                    wakers.extend(watching.stir(Stir::NewBlockers));
                }
                (None, _) | (_, HintEvent::NewDeadline) => {}
                (Some(watching), _) => watching.place_again(Timestamp::ZERO),
            }
            drop(state);
            holders.push(holder);
        }
        drop(watches);
        wake_all(wakers);
        self.review(&holders);
    }

    /// Lets the members of a feed that is gone place their watches again, at that time.
    pub(super) fn watch_anew(self: &Arc<Self>, feed: u64, members: &BTreeSet<u64>, at: Timestamp) {
        let watches = self.watches.lock();
        let holders = members.iter().filter_map(|&number| watches.holder(number));
        let holders: Vec<_> = holders.collect();
        drop(watches);
        let mut wakers = vec![];
        for holder in &holders {
            if let Some(watching) = &mut holder.state.lock().watch {
                watching.feeds.retain(|own| *own != feed);
                watching.place_again(at);
                wakers.extend(watching.stir(Stir::Forgotten));
            }
        }
        wake_all(wakers);
        self.review(&holders);
    }

    /// See the head of this file.
    fn review(self: &Arc<Self>, holders: &[Arc<CoordinatedHolder>]) {
        let now = self.now();
        let mut rounds: Vec<(Errand, Vec<_>)> = vec![];
        for holder in holders {
            holder.free_after_wound();
            let errands = [holder.begin_check(now), holder.begin_placing(now)];
            for (errand, items) in errands.into_iter().flatten() {
                let entry = (Arc::clone(holder), items);
                match rounds.iter_mut().find(|own| own.0 == errand) {
                    Some((_, entries)) => entries.push(entry),
                    None => rounds.push((errand, vec![entry])),
                }
            }
        }
        for (errand, entries) in rounds {
            self.begin_round(errand, entries);
        }
        // Afterwards: an answer that is there at once counts even beyond the deadline.
        for holder in holders {
            let next = holder.judge_deadline(now);
            holder.plan_review(next, now);
        }
    }

    fn begin_round(
        self: &Arc<Self>,
        errand: Errand,
        entries: Vec<(Arc<CoordinatedHolder>, Vec<RequestItem>)>,
    ) {
        let op = match errand {
            Errand::Check => RequestOp::Confirm(None),
            Errand::WatchLeases(cause) => RequestOp::Lease(LeaseOp::Watch(cause)),
            Errand::WatchWounds => self.search(SearchQuestion::Watch),
        };
        for batch in NodeBatch::for_each_node(self, entries) {
            batch.send(self, op.clone(), move |this, answers| {
                let mut holders = vec![];
                for (holder, items, outcomes) in answers.each() {
                    if errand == Errand::Check {
                        holder.end_check(items, outcomes);
                    } else {
                        holder.end_placing(items, outcomes);
                    }
                    holders.push(Arc::clone(holder));
                }
                this.review(&holders);
            });
        }
    }

    fn review_at(self: &Arc<Self>, at: Timestamp) {
        self.set_timer(at, move |this| {
            let now = this.now().max(at);
            let mut watches = this.watches.lock();
            watches.timers.remove(&at);
            let mut due = vec![];
            while let Some(&(_, number)) = watches.reviews.first().filter(|own| own.0 <= now) {
                watches.reviews.pop_first();
                if let Some(holder) = watches.holder(number) {
                    if let Some(watching) = &mut holder.state.lock().watch {
                        watching.review_at = NEVER;
                    }
                    due.push(holder);
                }
            }
            let next = watches.next_timer();
            drop(watches);
            if let Some(next) = next {
                this.review_at(next);
            }
            this.review(&due);
        });
    }

    /// Sets all signals. The node was dropped.
    pub(super) fn close_watches(&self) {
        let watches = take(&mut *self.watches.lock());
        let mut holders: Vec<_> = watches.holders.into_iter().collect();
        holders.order_by_key(|&(number, _)| number);
        for (_, holder) in holders {
            if (holder.state.lock().watched_leases()).is_some_and(|own| own.is_awaited()) {
                holder.lose(Loss::Closed);
            }
        }
    }
}

impl CoordinatedHolder {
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

    /// Checks the locks, and gives up at that time ("timely reports"). An answer that is there at
    /// once counts even later.
    pub(super) async fn check_until(
        &self,
        until: Option<Timestamp>,
    ) -> Result<Confirmed, TransactionError> {
        let coordinator = &self.coordinator;
        let left = (until.unwrap_or(NEVER)).saturating_duration_since(coordinator.now());
        let answer = coordinator.within(left, self.confirm(None)).await;
        answer.unwrap_or(Err(TransactionError::Unanswered))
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

    /// The time before its deadline in which that is near.
    fn near(&self) -> Duration {
        (self.ttl / 4).min(LONGEST_PAUSE)
    }

    /// Changes its watch, which begins if it has none. The caller has to review it.
    fn change_watch<R>(&self, change: impl FnOnce(&mut WatchState, Option<Loss>) -> R) -> R {
        let coordinator = &self.coordinator;
        let mut watches = coordinator.watches.lock();
        let mut state = self.state.lock();
        let number = state.id.number();
        let mut idle = SmallVec::new();
        if state.watch.as_ref().is_none_or(|own| own.number != number) {
            idle = watches.remove(self, &mut state);
            watches.holders.insert(number, self.share());
            if let Some(lease) = state.lease_by_token() {
                // One that it replaces is still among the holders.
                watches.by_token.insert(lease, self.share());
            }
        }
        let loss = state.loss;
        let watching = state.watch.get_or_insert_with(|| {
            Box::new(WatchState {
                number,
                feeds: SmallVec::new(),
                review_at: NEVER,
                place_at: NEVER,
                subject: WatchSubject::Nothing,
                wait: None,
            })
        });
        let result = change(watching, loss);
        drop((state, watches));
        for feed in idle {
            coordinator.close_feed_later(feed);
        }
        result
    }

    /// Reviews it, if it is watched. To be called when it has ended or failed, or has an earlier
    /// deadline.
    #[inline(never)]
    pub(super) fn review_watch(&self) {
        if self.state.lock().watch.is_some() {
            self.coordinator.review(&[self.share()]);
        }
    }

    /// Has it reviewed by that time, or ends its watch if that is no longer needed.
    fn plan_review(&self, at: Timestamp, now: Timestamp) {
        let coordinator = &self.coordinator;
        let mut watches = coordinator.watches.lock();
        let mut state = self.state.lock();
        let mut idle = SmallVec::new();
        let is_needed = state.needs_watch(now) && !coordinator.is_closed();
        let may_place = state.check().is_ok();
        match &mut state.watch {
            Some(watching) if is_needed => {
                let at = at.min(if may_place { watching.place_at } else { NEVER });
                // A review that comes too early only plans the next one.
                if at < watching.review_at {
                    let before = replace(&mut watching.review_at, at);
                    watches.reviews.remove(&(before, watching.number));
                    watches.reviews.insert((at, watching.number));
                }
            }
            _ => idle = watches.remove(self, &mut state),
        }
        let timer = watches.next_timer();
        drop((state, watches));
        for feed in idle {
            coordinator.close_feed_later(feed);
        }
        if let Some(at) = timer {
            coordinator.review_at(at);
        }
    }

    /// A signal that is set when a lock is over, or is no longer known to be safe.
    pub(super) fn signal(&self) -> Arc<EndSignal> {
        let signal = EndSignal::new();
        // A session that is over has ended its leases.
        let _ = self.check();
        let is_by_token = self.state.lock().lease_by_token().is_some();
        let lingers_until = is_by_token.then(|| self.coordinator.now().saturating_add(LINGER));
        self.change_watch(|watching, loss| {
            if !matches!(watching.subject, WatchSubject::Leases(_)) {
                // By token, a check comes first: the node can't tell why a lease was over before.
                watching.place_at = if is_by_token { NEVER } else { Timestamp::ZERO };
                watching.subject = WatchSubject::Leases(LeaseWatch {
                    signals: vec![],
                    cause: Loss::Revoked,
                    checked: Timestamp::ZERO,
                    is_checking: false,
                    is_outdated: false,
                    was_answered: false,
                    is_ending: false,
                    lingers_until,
                });
            }
            if let WatchSubject::Leases(leases) = &mut watching.subject {
                leases.lingers_until = lingers_until;
                match loss {
                    Some(loss) => drop(signal.set(loss)),
                    None => add_watch(&mut leases.signals, Arc::downgrade(&signal), |own| own),
                }
            }
        });
        // After the signal is there: a close that comes later finds it.
        if self.coordinator.is_closed() {
            self.lose(Loss::Closed);
        }
        self.review_watch();
        signal
    }

    /// The check of its leases, if one is due.
    fn begin_check(&self, now: Timestamp) -> Option<(Errand, Vec<RequestItem>)> {
        self.state.lock().watched_leases()?;
        if self.is_in_cohort() {
            return None;
        }
        let until = self.deadline().and_then(|_| self.watched_until());
        let mut state = self.state.lock();
        state.check().ok()?;
        let leases = state.watched_leases().filter(|own| own.is_awaited())?;
        let due = match until {
            Some(until) => leases.next_check(until, self.near()),
            None if leases.is_checking => NEVER,
            None if leases.checked == Timestamp::ZERO => now,
            None => leases.checked.saturating_add(LONGEST_PAUSE),
        };
        if now < due {
            return None;
        }
        leases.checked = now;
        leases.is_checking = true;
        leases.is_outdated = false;
        Some((Errand::Check, state.locks.items(self.head(&state))))
    }

    fn end_check(&self, items: &[RequestItem], outcomes: &[ItemOutcome]) {
        // The holder notes a loss.
        let is_answered = self
            .end_call(&RequestOp::Confirm(None), items, outcomes)
            .is_ok();
        let Some(until) = self.watched_until() else {
            return self.lose(Loss::Unwatched);
        };
        let mut state = self.state.lock();
        if let Some(leases) = state.watched_leases() {
            leases.is_checking = false;
            leases.was_answered = is_answered;
            if is_answered {
                leases.is_ending = until.saturating_duration_since(leases.checked) <= self.near();
            }
        }
        if is_answered && state.early_loss == Loss::Over {
            state.early_loss = Loss::Revoked;
            if let Some(watching) = &mut state.watch {
                watching.place_again(Timestamp::ZERO);
            }
        }
    }

    /// Reports a loss if the known deadline has passed. Returns when that has to be judged again.
    fn judge_deadline(&self, now: Timestamp) -> Timestamp {
        let mut state = self.state.lock();
        let is_lost = state.check().is_err();
        let Some(leases) = state.watched_leases().filter(|own| own.is_awaited()) else {
            return NEVER;
        };
        let is_unsure = leases.lingers_until.is_some() && !leases.is_ending;
        let last = leases.lingers_until.filter(|&end| now < end);
        let last = last.unwrap_or(NEVER);
        let has_grace = leases.lingers_until.is_some() && leases.is_checking && leases.was_answered;
        let grace = has_grace.then(|| leases.checked.saturating_add(GRACE));
        drop(state);
        let Some(until) = self.watched_until().filter(|_| !is_lost) else {
            return last;
        };
        if let Some(end) = grace.filter(|&end| until <= now && now < end) {
            return end;
        }
        if until <= now && is_unsure && self.deadline_of_guards().is_none() {
            self.lose(Loss::Unwatched);
        }
        if self.lose_unless(Some(until)).is_none() || self.is_in_cohort() {
            return last;
        }
        // No event tells it that another guard has left, on whose deadline it counts.
        let own = self.deadline().filter(|&own| now < own);
        let own = own.unwrap_or(now.saturating_add(LONGEST_PAUSE));
        let mut state = self.state.lock();
        let check =
            (state.watched_leases()).map_or(NEVER, |own| own.next_check(until, self.near()));
        let check = if check <= now { NEVER } else { check };
        until.min(own).min(check).min(last)
    }

    /// The call that places its watches, if that is due.
    fn begin_placing(&self, now: Timestamp) -> Option<(Errand, Vec<RequestItem>)> {
        let mut state = self.state.lock();
        state.check().ok()?;
        let watching = state.watch.as_mut().filter(|own| own.place_at <= now)?;
        watching.place_at = NEVER;
        let (errand, first) = match &mut watching.subject {
            WatchSubject::Nothing => return None,
            WatchSubject::Leases(leases) => {
                let cause = replace(&mut leases.cause, Loss::Revoked);
                (Errand::WatchLeases(cause), 0)
            }
            WatchSubject::Wounds(wounds) => (Errand::WatchWounds, wounds.next_step),
        };
        let mut items = state.locks.items(self.head(&state));
        items.retain(|item| item.step >= first);
        if let Some(WatchSubject::Wounds(wounds)) = state.watch.as_mut().map(|own| &mut own.subject)
        {
            wounds.next_step = items.last()?.step + 1;
        }
        Some((errand, items))
    }

    /// Takes the outcomes of a call that has placed watches. The caller has to review it.
    pub(super) fn end_placing(&self, items: &[RequestItem], outcomes: &[ItemOutcome]) {
        let coordinator = &self.coordinator;
        let mut feeds = vec![];
        for (item, outcome) in items.iter().zip(outcomes) {
            match outcome.result.as_ref().map_err(|error| &**error) {
                Ok(&OpResult::Feed(feed)) => {
                    self.state.lock().early_loss = Loss::Revoked;
                    feeds.push((feed, item.target.place.clone()));
                }
                Ok(OpResult::Graph(graph)) => {
                    for (feed, shard) in &graph.feeds {
                        feeds.push((*feed, TargetPlace::of(shard.clone()).first()));
                    }
                    if let Some(node) = outcome.node.filter(|_| !graph.wounds) {
                        let peaceful = &mut coordinator.watches.lock().peaceful;
                        if peaceful.len() >= MOST_PEACEFUL {
                            peaceful.clear();
                        }
                        peaceful.insert(node);
                    }
                }
                Ok(&OpResult::Loss(loss)) => self.report(item, loss),
                Err(&AcquireError::Aborted { by }) => {
                    self.note_abort(item, TransactionError::Aborted { by });
                }
                _ => self.place_again(coordinator.now().saturating_add(LONGEST_PAUSE)),
            }
        }
        if let Some(item) = items.first() {
            self.join_feeds(item.id.number(), &feeds);
        }
    }

    fn place_again(&self, at: Timestamp) {
        if let Some(watching) = &mut self.state.lock().watch {
            watching.place_again(at);
        }
    }

    fn join_feeds(&self, number: u64, feeds: &[(u64, TargetPlace)]) {
        let coordinator = &self.coordinator;
        let now = coordinator.now();
        let mut watches = coordinator.watches.lock();
        let mut state = self.state.lock();
        let mut requests = vec![];
        if let Some(watching) = state.watch.as_mut().filter(|own| own.number == number) {
            for feed in feeds {
                if !watching.feeds.contains(&feed.0) {
                    watching.feeds.push(feed.0);
                }
                requests.extend(watches.feeds.join((feed.0, &feed.1), number, now));
            }
        }
        drop((state, watches));
        for request in requests {
            coordinator.listen(request);
        }
    }

    /// Reports a loss that a shard has named. That says `Revoked` of any lease that it has not seen
    /// end.
    fn report(&self, item: &RequestItem, loss: Loss) {
        let until = self.deadline().unwrap_or(NEVER);
        let now = self.coordinator.now();
        let mut state = self.state.lock();
        // An upgrade may have replaced the token.
        if (state.locks.only()).is_some_and(|own| own.token != item.token) {
            drop(state);
            return self.place_again(Timestamp::ZERO);
        }
        let loss = match loss {
            Loss::Revoked if until <= now => state.expiry(until, self.slack()),
            loss => loss,
        };
        drop(state);
        if self.check().is_ok() {
            self.lose(loss);
        }
    }

    /// Watches for a wound on the nodes that have granted these locks to a transaction with an age.
    #[cold]
    pub(super) fn watch_for_wounds(&self, items: &[RequestItem], outcomes: &[ItemOutcome]) {
        let coordinator = &self.coordinator;
        let watches = coordinator.watches.lock();
        let is_peaceful =
            |node: Option<u64>| node.is_some_and(|own| watches.peaceful.contains(&own));
        let granted = items.iter().zip(outcomes.iter().map(|own| own.node));
        let exposed: Vec<_> = granted.filter(|&(_, node)| !is_peaceful(node)).collect();
        drop(watches);
        if exposed.is_empty() {
            return;
        }
        let later = coordinator.now().saturating_add(LONGEST_PAUSE);
        let mut firsts = vec![];
        self.change_watch(|watching, _| {
            if let WatchSubject::Nothing = watching.subject {
                watching.subject = WatchSubject::Wounds(WoundWatch::default());
            }
            let WatchSubject::Wounds(wounds) = &mut watching.subject else {
                return;
            };
            for (item, node) in exposed {
                if node.is_some_and(|own| wounds.nodes.contains(&own)) {
                    watching.place_at = watching.place_at.min(later);
                } else {
                    wounds.nodes.extend(node);
                    firsts.push(item.clone());
                }
            }
        });
        if firsts.is_empty() {
            self.review_watch();
        } else {
            let entries = firsts.into_iter().map(|item| (self.share(), vec![item]));
            coordinator.begin_round(Errand::WatchWounds, entries.collect());
        }
    }

    /// Notes that the node of that item has aborted it. A `prepare` finds that out by itself.
    fn note_abort(&self, item: &RequestItem, error: TransactionError) {
        let mut state = self.state.lock();
        if state.id == item.id && !state.is_prepared {
            let wakers = self.fail(&mut state, 0, error, Loss::Revoked);
            drop(state);
            wake_all(wakers);
        }
    }

    /// A wound has freed the locks on one node. This frees the others, once. The holder still lists
    /// them, so its restart brings that abort along.
    fn free_after_wound(&self) {
        let mut state = self.state.lock();
        if let Err(TransactionError::Aborted { by: Some(_) }) = state.check()
            && let Some(watching) = &mut state.watch
            && let WatchSubject::Wounds(_) = replace(&mut watching.subject, WatchSubject::Nothing)
        {
            watching.place_at = NEVER;
            let items = state.locks.items(self.head(&state));
            drop(state);
            self.give_up(RequestOp::Abort, items);
        }
    }

    /// From now on, until [`end_long_wait`](Self::end_long_wait), hints stir its wait.
    pub(super) fn begin_long_wait(&self) {
        self.change_watch(|watching, _| _ = watching.wait.get_or_insert_default());
    }

    pub(super) fn end_long_wait(&self) {
        let wait = (self.state.lock().watch.as_mut()).and_then(|own| own.wait.take());
        drop(wait);
        self.review_watch();
    }

    /// Lets its long wait search again, if it is in one.
    pub(super) fn stir(&self, stir: Stir) {
        let waker = (self.state.lock().watch.as_mut()).and_then(|own| own.stir(stir));
        wake_all(waker.into_iter().collect());
    }

    /// Takes what has stirred its long wait since the last time.
    pub(super) fn poll_stir(&self, context: &Context<'_>) -> Poll<Stir> {
        let waker = context.waker().clone();
        let mut state = self.state.lock();
        let Some(wait) = state.watch.as_mut().and_then(|own| own.wait.as_mut()) else {
            return Poll::Pending;
        };
        let before = wait.waker.replace(waker);
        let stir = wait.stir.take();
        drop(state);
        drop(before);
        stir.map_or(Poll::Pending, Poll::Ready)
    }
}
