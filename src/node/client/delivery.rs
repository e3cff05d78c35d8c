//! Connects the plain data of `calls.rs` to threads: its lock, its alarm, the future of a call, and
//! the sequels of calls in the background.
//!
//! Each change of the calls is followed by its effects, outside of the lock. A future leaves its
//! waker under that lock, so the end of its call either is found by it, or finds the waker.
//!
//! A frame leaves at once, unless the network has asked to be woken for it. Its task then takes all
//! requests that have come meanwhile. The requests of sequels that run together share frames too.

use std::borrow::Cow;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use super::calls::{
    Awaiter, CallArguments, CallEffects, CallId, CallSequel, Calls, FrameAddress, ItemOutcome,
    Moment,
};
use super::timers::CoordinatorTimer;
use super::{Coordinator, LOCAL_CALL_TIMEOUT, NEVER};
use crate::error::AcquireError;
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::link::LinkAnswer;
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{Earlier, RequestItem, RequestOp};
use crate::routing::Span;
use crate::sync::wake::{catch_panic, postpone, postpones, run_unless_postponed, wake_all};
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::types::Timestamp;

/// Tells a transport that it has frames to [fetch](Coordinator::flush).
pub(in crate::node) type WakeSender = Arc<dyn Fn() + Send + Sync>;

/// The calls, and what their effects need.
pub(super) struct CallDelivery {
    calls: Calls,
    wake_sender: Option<WakeSender>,
    /// The sender was woken, and has not flushed yet.
    is_woken: bool,
    /// The earliest one that is set.
    alarm: Timestamp,
    /// The lists of sequels that have not run to their end. One may begin a further clean-up.
    unfinished: usize,
}

impl CallDelivery {
    pub(super) fn new(calls: Calls) -> Self {
        Self {
            calls,
            wake_sender: None,
            is_woken: false,
            alarm: NEVER,
            unfinished: 0,
        }
    }
}

/// A holder that asks for further locks.
pub(super) trait Asker: Sync {
    /// Without a lock on its node, a request is *new work*, which needs a credit. `node` runs only
    /// if the holder has any lock.
    fn has_lock_on(&self, node: &dyn Fn() -> Option<u64>) -> bool;

    /// Gives up the steps of these items, which are its newest, and which no node has seen.
    fn forget_unsent(&self, items: &[RequestItem]);

    /// Takes an acknowledgement of its wait that no poll has taken.
    fn note_queued(&self, queued: &WaitAcknowledgement);
}

type EndedCalls = Vec<(CallSequel, Vec<RequestItem>, Vec<ItemOutcome>)>;

/// Runs sequels as a waker. So a chain of calls that are answered at once takes no more stack than
/// one of them.
struct Sequels {
    coordinator: Arc<Coordinator>,
    ended: Mutex<EndedCalls>,
}

impl Wake for Sequels {
    fn wake(self: Arc<Self>) {
        let _postponed = postpone();
        let ended = mem::take(&mut *self.ended.lock());
        for (sequel, items, outcomes) in ended {
            catch_panic(|| sequel(&self.coordinator, items, outcomes));
        }
        self.coordinator.delivery.lock().unfinished -= 1;
    }
}

impl Coordinator {
    /// Changes the calls, and carries out the effects.
    #[inline]
    fn change<T>(&self, change: impl FnOnce(&mut Calls, Moment<'_>) -> T) -> T {
        let moment = self.moment();
        let mut delivery = self.delivery.lock();
        let result = change(&mut delivery.calls, moment);
        self.carry_out(delivery, false, moment);
        result
    }

    #[inline]
    fn moment(&self) -> Moment<'_> {
        Moment {
            now: self.now(),
            node: &*self.host,
        }
    }

    fn carry_out(
        &self,
        mut delivery: MutexGuard<'_, CallDelivery>,
        is_flush: bool,
        moment: Moment<'_>,
    ) {
        let mut wake_sender = None;
        // The caller may hold locks, and may go on to make further calls.
        let sends_later = delivery.calls.is_ready() && postpones();
        if delivery.calls.is_ready() && !sends_later {
            let only_own = delivery.wake_sender.is_some() && !is_flush;
            delivery.calls.make_frames(only_own, moment);
            if only_own && delivery.calls.is_ready() && !mem::replace(&mut delivery.is_woken, true)
            {
                wake_sender.clone_from(&delivery.wake_sender);
            }
        }
        let timeout = delivery.calls.next_timeout();
        let needs_alarm = timeout < delivery.alarm;
        delivery.alarm = delivery.alarm.min(timeout);
        let effects = &mut delivery.calls.effects;
        let effects = (!effects.is_empty()).then(|| mem::take(effects));
        if effects.as_ref().is_some_and(|own| !own.sequels.is_empty()) {
            delivery.unfinished += 1;
        }
        drop(delivery);
        if needs_alarm {
            self.host.set_alarm(timeout);
        }
        if let Some(wake_sender) = wake_sender {
            wake_sender();
        }
        if sends_later && let Some(this) = self.me.upgrade() {
            run_unless_postponed(move || this.send_ready(is_flush));
        }
        if let Some(effects) = effects {
            self.apply(effects);
        }
    }

    fn apply(&self, effects: CallEffects) {
        let telemetry = &self.telemetry;
        telemetry.retried(effects.after_losses, effects.after_refusals);
        for error in &effects.undelivered {
            telemetry.undelivered(error);
        }
        for (address, frame) in effects.frames {
            match address {
                FrameAddress::ThisNode => self.host.serve(frame.bytes()),
                FrameAddress::Transport(place, leader) => self.host.send(place, leader, frame),
            }
        }
        let mut wakers = effects.wakers;
        if !effects.sequels.is_empty()
            && let Some(coordinator) = self.me.upgrade()
        {
            let ended = Mutex::new(effects.sequels);
            wakers.insert(0, Waker::from(Arc::new(Sequels { coordinator, ended })));
        }
        wake_all(wakers);
    }

    fn send_ready(&self, is_flush: bool) {
        let mut delivery = self.delivery.lock();
        delivery.is_woken &= !is_flush;
        if delivery.calls.is_ready() {
            self.carry_out(delivery, is_flush, self.moment());
        }
    }

    /// Sends all frames that are ready.
    #[cfg(feature = "network")]
    pub(in crate::node) fn flush(&self) {
        self.send_ready(true);
    }

    /// Lets frames wait for a [`flush`](Self::flush), until the transport changes.
    #[cfg(feature = "network")]
    pub(in crate::node) fn send_when(&self, wake_sender: WakeSender) {
        let old = self.delivery.lock().wake_sender.replace(wake_sender);
        drop(old);
    }

    /// Sends again at once what a node with a new connection may have missed.
    #[cfg(feature = "network")]
    pub(in crate::node) fn reconnect(&self, node: u64) {
        self.change(|calls, moment| calls.reconnect(node, moment));
    }

    /// Asks again at once for what a silent node has left unanswered.
    #[cfg(feature = "network")]
    pub(in crate::node) fn follow_shards(&self) {
        self.change(Calls::follow_shards);
    }

    /// Takes the call timeout of the node's transport, if it has one.
    pub(in crate::node) fn set_transport(&self, call_timeout: Option<Duration>) {
        let timeout = call_timeout.unwrap_or(LOCAL_CALL_TIMEOUT);
        self.set_call_timeout(timeout);
        let mut delivery = self.delivery.lock();
        let old = delivery.wake_sender.take();
        delivery.is_woken = false;
        drop(delivery);
        drop(old);
        self.change(|calls, moment| {
            calls.set_transport(call_timeout.is_some(), timeout, moment.now);
        });
    }

    pub(in crate::node) fn receive(&self, answer: &LinkAnswer) {
        self.change(|calls, moment| calls.handle_answer(answer, moment));
    }

    /// Does what is due. The alarm for that time has gone off.
    pub(super) fn fire_calls(&self, alarm: Timestamp, now: Timestamp) {
        let moment = Moment {
            now,
            node: &*self.host,
        };
        let mut delivery = self.delivery.lock();
        if delivery.alarm == alarm {
            delivery.alarm = NEVER;
        }
        delivery.calls.handle_timeout(moment);
        self.carry_out(delivery, false, moment);
    }

    pub(super) fn close_calls(&self) {
        self.change(|calls, moment| calls.close(moment.now));
        let old = self.delivery.lock().wake_sender.take();
        drop(old);
    }

    /// Begins a call in the background. The sequel gets its items back, with an outcome for each.
    /// It runs once, outside all locks, and perhaps before this returns.
    #[inline]
    pub(super) fn begin_call(
        &self,
        order: CallArguments,
        sequel: impl FnOnce(&Arc<Self>, Vec<RequestItem>, Vec<ItemOutcome>) + Send + 'static,
    ) -> CallId {
        self.begin(order, Awaiter::Sequel(Box::new(sequel)), false)
    }

    fn begin(&self, order: CallArguments, awaiter: Awaiter, is_new_work: bool) -> CallId {
        let number = self.next_number();
        self.change(|calls, moment| calls.begin(number, order, awaiter, is_new_work, moment))
    }

    /// Ends a call, and drops its sequel. A node forgets a request of it that waits there.
    pub(super) fn cancel_call(&self, call: CallId) {
        drop(self.change(|calls, moment| calls.take(call, moment.now)));
    }

    /// The outcomes that a call would have if it gave up now. `None` if it is over.
    pub(super) fn outcomes_so_far(&self, call: CallId) -> Option<Vec<ItemOutcome>> {
        self.delivery.lock().calls.outcomes_so_far(call)
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.delivery.lock().calls.is_withdrawn()
    }

    /// Fails all waits for locks with `Closed`, and gives their requests up as clean-ups. A grant
    /// may be on its way, and a future that nobody polls would not give that back.
    pub(in crate::node) fn withdraw_waits(&self) {
        let _postponed = postpone();
        let since = self.now();
        let sent = self.change(|calls, moment| calls.refuse_waits(moment.now));
        self.wake_sleepers();
        for (op, items) in sent {
            let RequestOp::Lock(ask) = op else { continue };
            let op = match (ask.options, items[0].is_lease()) {
                (Some(_), _) => RequestOp::Lease(LeaseOp::Withdraw),
                (None, true) => RequestOp::Abort,
                (None, false) => RequestOp::Rollback(items[0].step..items[0].step + 1),
            };
            let order = CallArguments {
                op,
                earlier: None,
                items,
                timeout: self.call_timeout(),
                cleans_up_since: Some(since),
            };
            self.begin_call(order, |_, _, _| ());
        }
    }

    /// Whether a clean-up that began by that time is still under way.
    pub(in crate::node) fn has_clean_ups_begun_by(&self, time: Timestamp) -> bool {
        let delivery = self.delivery.lock();
        delivery.unfinished > 0 || delivery.calls.has_clean_ups_begun_by(time)
    }

    /// The spans that answers have named, each with the origin of its node.
    pub(in crate::node) fn known_places(&self) -> Vec<(Span, u64)> {
        self.delivery.lock().calls.known_places()
    }

    /// The origin of the node that has last said that it serves the position.
    pub(super) fn node_at(&self, position: &[u8]) -> Option<u64> {
        self.delivery.lock().calls.node_at(position)
    }

    /// A call that begins at its first poll. [`CallArguments`] describes the arguments. Items that
    /// it owns are not copied, and [come back](CallFuture::with_items).
    pub(super) fn call<'c>(
        &'c self,
        op: RequestOp,
        earlier: Option<Arc<Earlier>>,
        items: impl Into<Cow<'c, [RequestItem]>>,
        timeout: Duration,
    ) -> CallFuture<'c> {
        let items = items.into();
        CallFuture {
            coordinator: self,
            count: items.len(),
            items,
            stage: CallStage::New(op, earlier, timeout),
            asker: None,
            may_be_new_work: false,
            timer: self.timer(),
            queued: None,
        }
    }

    /// Makes a call for one item, within the call timeout.
    pub(super) async fn ask_one(&self, op: RequestOp, item: &RequestItem) -> ItemOutcome {
        let call = self.call(op, None, std::slice::from_ref(item), self.call_timeout());
        let outcome = call.await.pop();
        outcome.unwrap_or_else(|| ItemOutcome::failed(AcquireError::Unanswered))
    }
}

enum CallStage {
    New(RequestOp, Option<Arc<Earlier>>, Duration),
    Begun(CallId),
    Ended { has_sent: bool },
}

/// Resolves to the outcome of each item. Dropping it cancels the call.
pub(super) struct CallFuture<'c> {
    coordinator: &'c Coordinator,
    /// Those that it owns are with the calls while it is under way.
    items: Cow<'c, [RequestItem]>,
    count: usize,
    stage: CallStage,
    asker: Option<&'c dyn Asker>,
    may_be_new_work: bool,
    timer: CoordinatorTimer<'c>,
    /// The last acknowledgement of its wait, until the caller takes it.
    queued: Option<Box<WaitAcknowledgement>>,
}

impl Future for CallFuture<'_> {
    type Output = Vec<ItemOutcome>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<ItemOutcome>> {
        self.get_mut().poll_outcomes(context)
    }
}

impl<'c> CallFuture<'c> {
    /// Names the holder of a request for locks. New work may be held back or refused. If that ends
    /// before anything was sent, the holder forgets its steps, which then need no rollback.
    pub(super) fn set_asker(&mut self, holder: &'c dyn Asker, may_be_new_work: bool) {
        self.asker = Some(holder);
        self.may_be_new_work = may_be_new_work;
    }

    fn newcomer(&self) -> Option<&'c dyn Asker> {
        self.asker.filter(|_| self.may_be_new_work)
    }

    fn poll_outcomes(&mut self, context: &Context<'_>) -> Poll<Vec<ItemOutcome>> {
        let id = match mem::replace(&mut self.stage, CallStage::Ended { has_sent: true }) {
            CallStage::New(op, earlier, timeout) => {
                let order = CallArguments {
                    op,
                    earlier,
                    items: match &mut self.items {
                        Cow::Borrowed(items) => items.to_vec(),
                        Cow::Owned(items) => mem::take(items),
                    },
                    timeout,
                    cleans_up_since: None,
                };
                let node = || (self.coordinator).node_at(self.items.first()?.target.place.start());
                let is_new_work =
                    (self.newcomer()).is_some_and(|holder| !holder.has_lock_on(&node));
                (self.coordinator).begin(order, Awaiter::Future(None), is_new_work)
            }
            CallStage::Begun(id) => id,
            ended @ CallStage::Ended { .. } => {
                self.stage = ended;
                return Poll::Pending;
            }
        };
        self.stage = CallStage::Begun(id);
        let mut awaiter = Awaiter::Future(Some(context.waker().clone()));
        let mut delivery = self.coordinator.delivery.lock();
        let call = (delivery.calls.get_mut(id)).expect("a call stays until its future takes it");
        if call.queued.is_some() {
            self.queued = call.queued.take();
        }
        if !call.is_over() {
            mem::swap(&mut call.awaiter, &mut awaiter);
            drop(delivery);
            return Poll::Pending;
        }
        let call = delivery.calls.take_ended(id);
        drop(delivery);
        self.stage = CallStage::Ended {
            has_sent: call.has_sent,
        };
        self.take_back(call.items);
        Poll::Ready(call.outcomes)
    }

    fn take_back(&mut self, mut items: Vec<RequestItem>) {
        if let Cow::Owned(own) = &mut self.items {
            items.truncate(self.count);
            *own = items;
        }
    }

    /// Resolves to its items too.
    pub(super) async fn with_items(&mut self) -> (Vec<RequestItem>, Vec<ItemOutcome>) {
        let outcomes = (&mut *self).await;
        if let CallStage::Ended { has_sent: false } = self.stage {
            // Its drop needs them.
            return (self.items.to_vec(), outcomes);
        }
        (mem::take(&mut self.items).into_owned(), outcomes)
    }

    /// Polls the call. `None` once the `limit` has passed; it may be polled again then.
    pub(super) fn poll_until(
        &mut self,
        limit: Timestamp,
        context: &Context<'_>,
    ) -> Poll<Option<Vec<ItemOutcome>>> {
        if let Poll::Ready(outcomes) = self.poll_outcomes(context) {
            return Poll::Ready(Some(outcomes));
        }
        if limit == NEVER || self.timer.poll(limit, context).is_pending() {
            return Poll::Pending;
        }
        if self.coordinator.is_closed() {
            let closed = ItemOutcome::failed(AcquireError::Closed);
            return Poll::Ready(Some(vec![closed; self.count]));
        }
        Poll::Ready(None)
    }

    pub(super) fn take_queued(&mut self) -> Option<WaitAcknowledgement> {
        self.queued.take().map(|queued| *queued)
    }

    /// Whether it is known to wait in a queue.
    pub(super) fn is_queued(&self) -> bool {
        self.queued.is_some()
    }

    /// The outcomes that the call would have if it gave up now.
    pub(super) fn outcomes_so_far(&self) -> Vec<ItemOutcome> {
        let outcomes = match self.stage {
            CallStage::Begun(id) => self.coordinator.outcomes_so_far(id),
            _ => None,
        };
        outcomes.unwrap_or_else(|| vec![ItemOutcome::failed(AcquireError::Unanswered); self.count])
    }
}

impl Drop for CallFuture<'_> {
    fn drop(&mut self) {
        let has_sent = match self.stage {
            CallStage::New(..) => false,
            CallStage::Begun(id) => {
                let call = (self.coordinator).change(|calls, moment| calls.take(id, moment.now));
                call.is_none_or(|call| {
                    self.queued = call.queued.or(self.queued.take());
                    self.take_back(call.items);
                    call.has_sent
                })
            }
            CallStage::Ended { has_sent } => has_sent,
        };
        if !has_sent && let Some(holder) = self.newcomer() {
            holder.forget_unsent(&self.items);
        }
        if let (Some(holder), Some(queued)) = (self.asker, &self.queued) {
            holder.note_queued(queued);
        }
    }
}
