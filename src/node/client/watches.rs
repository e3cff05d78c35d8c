//! The report of a loss. A request waits on the node of each lease for its end
//! (`server/watches.rs`), and a timer waits for the known deadline.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::holder::{Holder, Kind};
use super::locks::{Held, Presence};
use super::tasks::race;
use super::upkeep::{LONGEST_PAUSE, SHORTEST_PAUSE};
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::Target;
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::{Found, Op};
use crate::queue::{Signal, add_watch};
use crate::sync::Arc;
use crate::types::{Loss, Timestamp, Token};

/// A set with more leases is checked once a second instead.
const MOST_WATCHED: usize = 16;

impl Coordinator {
    /// A holder for a hold whose guard is not here. It only checks and watches that.
    pub(super) fn holder_by_token(
        self: &Arc<Self>,
        target: Target,
        token: Token,
        hold_number: u64,
    ) -> Arc<Holder> {
        let mut item = self.item_of(target, token, hold_number);
        let kind = Kind::Lease {
            options: None,
            session: None,
        };
        let holder = self.holder(item.id.owner(), item.ttl, kind);
        let held = Held {
            key: item.target.key,
            grant: 0,
            mode: item.mode,
            newest: token,
            until: NEVER,
            noted: 0,
            presence: Presence::OnShard,
        };
        let mut state = holder.state.lock();
        item.id = state.id;
        state.locks.ask(std::slice::from_ref(&item));
        if let Some(own) = state.locks.hold(hold_number, held) {
            own.token = token;
        }
        drop(state);
        holder
    }
}

impl Holder {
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
        self.lose_unless(self.deadline_of_whole())
    }

    fn lose_unless(&self, until: Option<Timestamp>) -> Option<Timestamp> {
        let until = until.unwrap_or(NEVER);
        let now = self.coordinator.now();
        if until <= now {
            let loss = self.state.lock().expiry(until, self.slack());
            self.lose(loss);
        }
        (until > now).then_some(until)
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
        }
        signal
    }

    /// Runs for as long as a signal is kept.
    async fn watch(&self) {
        let known = self.safe_until();
        // The known deadline may be out of date, and one by token has none.
        if known.is_none_or(|until| until <= self.coordinator.now()) {
            let is_answered = self.confirm(None).await.is_ok();
            if known.is_none() && !is_answered && self.len() > 0 {
                return self.lose(Loss::Unwatched);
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
        let item = || Some(self.state.lock().locks.iter().nth(at)?.0.clone());
        while let Some(sent) = item() {
            let start = coordinator.now();
            let outcome = coordinator
                .ask_one(Op::Lease(LeaseOp::AwaitLoss), &sent)
                .await;
            let mut pause = LONGEST_PAUSE;
            match outcome.result {
                // An upgrade may have replaced the token, also one that an adapter has under way.
                Ok(Found::Loss(_)) if item().is_some_and(|own| own.token != sent.token) => {
                    pause = Duration::ZERO;
                }
                Ok(Found::Loss(loss)) if self.state.lock().holds.is_none() => {
                    return self.report(loss);
                }
                // The holder notes the result.
                Ok(Found::Loss(_) | Found::OldNode) => _ = self.confirm(None).await,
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
        let state = self.state.lock();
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
        while self.keeps_signal() {
            let until = self.safe_until().unwrap_or(NEVER);
            let now = coordinator.now();
            let left = until.saturating_duration_since(now);
            let is_near = left <= near;
            if is_near || polls {
                // The holder notes the result.
                coordinator.within(left, self.confirm(None)).await;
            }
            if left.is_zero() && self.lose_unless(self.safe_until()).is_none() {
                return;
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
