//! Calls of a holder whose lock has left with its shard. They go to the node that has the lock now.
//!
//! | file | job |
//! |---|---|
//! | this file | the outbox: a call is sent, retried and answered |
//! | `node/wire/forwarded.rs` | a call, and its verdict |
//! | `receive.rs`, `transactions.rs` | the node that serves the lock carries the call out |
//! | `retries.rs` | when a call is sent again |
//! | `receipts.rs` | the releases that this node has carried out |
//!
//! A call names one lock. The embedder's transport carries it, and
//! may lose, duplicate, delay or misroute it.
//!
//! | the call | event | becomes |
//! |---|---|---|
//! | due | its shard is here again | carried out here |
//! | due | its last copy may still be queued | due a little later |
//! | due | otherwise | sent; due again after a timeout |
//! | sent | the verdict `Later` | due after a pause that doubles |
//! | sent | a verdict for a part of a range | a new call for the rest |
//! | sent | any other verdict | answered; later verdicts find no call |
//! | due | it is of no use any more, or had no reply for [`GIVE_UP_AFTER`] | given up |
//!
//! The caller of a renewal waits for a third of its TTL at most. It has other locks to keep alive,
//! and the copy of this one.
//!
//! One mutex guards the calls, and no other lock is taken inside it but that of their answers. The
//! thread that takes a call out answers it.

mod receipts;
mod receive;
mod retries;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Weak;
use std::time::Duration;

use self::receipts::Receipts;
use self::retries::{Retries, pause_after_refusal};
use crate::engine::Engine;
use crate::engine::seam::coordination::Place;
use crate::engine::seam::{Answers, Failure, Member, Op, Route};
use crate::node::pacing::Copies;
use crate::node::wire::forwarded::{Call, Verdict};
use crate::queue::{IntervalIndex, LockName, Steps};
use crate::routing::Span;
use crate::sync::wake::{call_each, discard, run_unless_postponed};
use crate::sync::{Arc, Mutex};
use crate::types::{Interval, Mode, Nanos, Tick, Timestamp};

/// A call that has had no verdict for so long is given up.
const GIVE_UP_AFTER: Duration = Duration::from_secs(300);

/// What a transport carries.
pub(crate) enum Packet {
    Call(Box<Call>),
    /// The bytes of a coordinator's request, for the node that serves the span, with its leader.
    Request(Place, Option<u64>, Vec<u8>),
}

/// Takes a call to the node that serves its position.
pub(crate) struct Transport {
    /// How long a guard waits for a verdict: a thread in real time, a task on the clock of its
    /// node.
    pub(crate) call_timeout: Duration,
    pub(crate) send: Box<dyn Fn(Packet) + Send + Sync>,
}

/// The calls that are pending, and the verdicts that this node has given.
#[derive(Default)]
pub(in crate::node) struct Outbox {
    transport: Mutex<Option<Arc<Transport>>>,
    calls: Mutex<Calls>,
    receipts: Mutex<Receipts>,
}

#[derive(Default)]
struct Calls {
    by_number: BTreeMap<u64, Pending>,
    /// Ticks and numbers.
    due: BTreeSet<(Tick, u64)>,
    /// The numbers by the positions of their locks. The index's mode is unused.
    by_position: IntervalIndex<u64>,
    count: u64,
    /// The tick of the next alarm.
    alarm: Option<Tick>,
    retries: Retries,
}

struct Pending {
    call: Call,
    /// The span of a range. The call goes through it from shard to shard.
    range: Option<Span>,
    answers: Weak<Answers>,
    /// The clock reading before it was first sent. Its verdict counts from here.
    asked: Timestamp,
    /// The tick of the last reply, or of its start.
    heard: Tick,
    due: Tick,
    tries: u32,
    /// Those since the last reply.
    copies: Copies,
}

impl Outbox {
    /// `None` without a transport.
    pub(in crate::node) fn call_timeout(&self) -> Option<Duration> {
        Some(self.transport.lock().as_ref()?.call_timeout)
    }

    /// Drops the transport, and gives up all calls.
    pub(in crate::node) fn close(&self) {
        let transport = self.transport.lock().take();
        if let Some(transport) = transport {
            discard(vec![transport]);
        }
        let calls = self.calls.lock().take_all();
        for pending in calls.by_number.into_values() {
            pending.finish(Err(Failure::Unanswered));
        }
    }
}

impl Pending {
    fn positions(&self) -> Interval {
        let first = Bound::Included(&self.call.position[..]);
        let range = self.range.as_ref().filter(|range| !range.is_empty());
        range.map_or_else(|| Interval::of_bytes(first, first), Span::positions)
    }

    /// Whether the call goes on at `next`, where the shard that has answered ends.
    fn continues_at(&self, next: &[u8], has_failed: bool) -> bool {
        // The other parts of a range are released, whatever has become of this one.
        if has_failed && matches!(self.call.op, Op::Check | Op::Prepare) {
            return false;
        }
        next > self.call.position.as_slice()
            && self.range.as_ref().is_some_and(|range| range.has(next))
    }

    #[inline(never)]
    fn finish(self, result: Result<Tick, Failure>) {
        if let Some(answers) = self.answers.upgrade() {
            answers.note(self.call.lock, result);
            answers.finish_one();
        }
    }
}

impl Calls {
    fn insert(&mut self, pending: Pending) {
        let number = pending.call.number;
        debug_assert!(number <= self.count, "the number was given out here");
        debug_assert!(
            !self.by_number.contains_key(&number),
            "no two calls have one number"
        );
        self.due.insert((pending.due, number));
        (self.by_position).insert(Mode::Exclusive, &pending.positions(), number, number);
        self.by_number.insert(number, pending);
    }

    fn remove(&mut self, number: u64) -> Option<Pending> {
        let pending = self.by_number.remove(&number)?;
        let was_due = self.due.remove(&(pending.due, number));
        debug_assert!(was_due, "each call is due at its tick");
        (self.by_position).remove(Mode::Exclusive, &pending.positions(), number);
        Some(pending)
    }

    /// Takes out all calls. Their numbers stay used: a late verdict or a receipt for one of them
    /// must not count for a call through the next transport.
    fn take_all(&mut self) -> Self {
        let all = std::mem::take(self);
        self.count = all.count;
        all
    }

    fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }
}

/// The operations on the outbox. The caller holds no lock, or has postponed its wakers.
#[derive(Clone, Copy)]
pub(crate) struct OutboxHandler<'e> {
    engine: &'e Engine,
    outbox: &'e Outbox,
}

impl Engine {
    pub(crate) fn outbox(&self) -> OutboxHandler<'_> {
        OutboxHandler {
            engine: self,
            outbox: &self.node_state().outbox,
        }
    }
}

impl OutboxHandler<'_> {
    /// Sets the transport. Without one, the calls that are pending are given up.
    pub(crate) fn set_transport(self, transport: Option<Transport>) {
        if let Some(coordinator) = self.engine.any_coordinator() {
            coordinator
                .set_call_timeout(transport.as_ref().map(|transport| transport.call_timeout));
        }
        let Some(transport) = transport else {
            return self.outbox.close();
        };
        let old = self.outbox.transport.lock().replace(Arc::new(transport));
        drop(old);
    }

    pub(crate) fn transport(self) -> Option<Arc<Transport>> {
        self.outbox.transport.lock().clone()
    }

    /// Whether a call that frees or weakens a lock, and began by that time, has no verdict yet.
    pub(crate) fn has_clean_ups_begun_by(self, time: Timestamp) -> bool {
        let calls = self.outbox.calls.lock();
        calls.by_number.values().any(|pending| {
            let keeps_lock = matches!(
                pending.call.op,
                Op::Check | Op::Renew(_) | Op::Durable | Op::Prepare
            );
            !keeps_lock && pending.asked <= time
        })
    }

    /// Sends one call for each of these locks. Without a transport, each is unanswered at once.
    pub(in crate::node) fn ask(
        self,
        locks: &mut dyn Iterator<Item = (LockName, Steps)>,
        op: Op,
        member: Member,
    ) -> Arc<Answers> {
        let forwarding = self.engine.forwarding();
        let is_on = forwarding.is_on();
        let routed = locks.map(|(lock, steps)| {
            let route = if is_on {
                forwarding.route_of(lock, op)
            } else {
                None
            };
            (lock, route, steps)
        });
        self.ask_routed(routed, op, member)
    }

    /// Sends one call for each of these locks, whose routes are known. One without a route is over.
    pub(crate) fn ask_routed(
        self,
        locks: impl IntoIterator<Item = (LockName, Option<Route>, Steps)>,
        op: Op,
        member: Member,
    ) -> Arc<Answers> {
        self.begin_calls(&mut locks.into_iter(), op, member)
    }

    #[inline(never)]
    fn begin_calls(
        self,
        locks: &mut dyn Iterator<Item = (LockName, Option<Route>, Steps)>,
        op: Op,
        member: Member,
    ) -> Arc<Answers> {
        let engine = self.engine;
        let answers = Answers::new();
        let now = engine.time.now();
        let tick = engine.time.tick_of(now);
        let is_on = engine.forwarding().is_on();
        let mut numbers = vec![];
        let mut first = None;
        for (lock, route, steps) in locks {
            if !is_on {
                answers.note(lock, Err(Failure::Unanswered));
                continue;
            }
            let Some((position, range)) = route else {
                answers.note(lock, Err(Failure::Over));
                continue;
            };
            let mut calls = self.outbox.calls.lock();
            let number = calls.next_number();
            answers.add_one();
            numbers.push(number);
            first.get_or_insert(lock);
            calls.insert(Pending {
                call: Call {
                    origin: engine.origin,
                    number,
                    lock,
                    position,
                    op,
                    member,
                    steps,
                },
                range,
                answers: Arc::downgrade(&answers),
                asked: now,
                heard: tick,
                due: tick,
                tries: 0,
                copies: Copies::NONE,
            });
        }
        self.send(numbers);
        answers.finish_one();
        if let (Op::Renew(ttl), Some(lock)) = (op, first)
            && answers.outcome().is_none()
        {
            engine.forwarding().give_up_after(ttl / 3, &answers, lock);
        }
        answers
    }

    /// Carries out or sends the calls with these numbers, once the thread holds no lock: a call may
    /// come back at once.
    fn send(self, numbers: Vec<u64>) {
        if numbers.is_empty() {
            return;
        }
        let engine = self.engine.weak_share();
        run_unless_postponed(move || {
            if let Some(engine) = engine.upgrade() {
                engine.outbox().send_now(&numbers);
            }
        });
    }

    fn send_now(self, numbers: &[u64]) {
        let time = &self.engine.time;
        let Some(transport) = self.transport() else {
            return self.outbox.close();
        };
        let now = time.now();
        let tick = time.tick_of(now);
        let mut calls = self.outbox.calls.lock();
        let Calls {
            by_number,
            due,
            retries,
            ..
        } = &mut *calls;
        let count = by_number.len();
        let mut sent = vec![];
        for &number in numbers {
            let Some(pending) = by_number.get_mut(&number) else {
                continue;
            };
            pending.copies.add(now);
            let silence = retries.silence(&pending.call, pending.copies.count, count);
            due.remove(&(pending.due, number));
            pending.due = time.after(tick, silence);
            pending.tries += 1;
            sent.push((Arc::clone(&transport), pending.call.clone()));
            due.insert((pending.due, number));
        }
        debug_assert_eq!(due.len(), by_number.len(), "each call is due once");
        drop(calls);
        sent.retain(|(_, call)| !self.answer_here(call));
        call_each(sent, |(transport, call)| {
            (transport.send)(Packet::Call(Box::new(call)));
        });
        self.set_alarm();
    }

    /// Answers a call that needs no other node. False if it has to be sent.
    #[inline(never)]
    fn answer_here(self, call: &Call) -> bool {
        debug_assert_eq!(call.origin, self.engine.origin, "no node relays a call");
        let verdict = if self.is_taken_back(call) {
            Verdict::Done {
                left: Ok(Nanos::ZERO),
                next: None,
                stamp: None,
            }
        } else if let Some(verdict) = self.receive_if_here(call) {
            verdict
        } else {
            return false;
        };
        self.settle(call.number, verdict);
        true
    }

    /// Whether a call forwards a wound that has ended with the lead of its shards.
    fn is_taken_back(self, call: &Call) -> bool {
        let (Op::Abort(Some(_)), Member::Transaction { id, .. }) = (call.op, call.member) else {
            return false;
        };
        self.engine.node_state().holders.has_recovered(id)
    }

    fn set_alarm(self) {
        let mut calls = self.outbox.calls.lock();
        let first = calls.due.first().map(|&(tick, _)| tick);
        let Some(due) = first.filter(|&due| calls.alarm.is_none_or(|alarm| due < alarm)) else {
            return;
        };
        calls.alarm = Some(due);
        drop(calls);
        self.engine
            .expiry()
            .alarm(due, move |engine| engine.outbox().retry_due(due));
    }

    /// Runs at the alarm for that tick.
    fn retry_due(self, alarm: Tick) {
        self.outbox.calls.lock().alarm.take_if(|set| *set == alarm);
        let time = &self.engine.time;
        let now = time.precise_now();
        let tick = time.tick_of(now);
        self.retry(&|calls| {
            let due = calls.due.range(..=(tick, u64::MAX));
            let mut numbers: Vec<_> = due.map(|&(_, number)| number).collect();
            numbers.retain(|&number| !self.hold_back(calls, number, now));
            numbers
        });
    }

    /// Postpones a call that is due, if it may be only slow. False if it is sent or given up now.
    fn hold_back(self, calls: &mut Calls, number: u64, now: Timestamp) -> bool {
        let time = &self.engine.time;
        let tick = time.tick_of(now);
        let count = calls.by_number.len();
        if let Some(pending) = calls.by_number.get_mut(&number)
            && !self.is_useless(pending, tick)
            && let Some(delay) = (calls.retries).delay(&pending.call, pending.copies, now, count)
        {
            calls.due.remove(&(pending.due, number));
            pending.due = time.after(tick, delay).max(tick + 1);
            calls.due.insert((pending.due, number));
            return true;
        }
        false
    }

    /// Retries the calls for a shard that has just thawed, arrived or left.
    pub(crate) fn retry_now(self, span: &Span) {
        self.retry(&|calls| {
            let mut numbers = calls.by_position.overlapping(&span.positions());
            numbers.sort_unstable();
            numbers
        });
    }

    /// Whether a call is given up at that tick.
    fn is_useless(self, pending: &Pending, tick: Tick) -> bool {
        let time = &self.engine.time;
        if time.after(pending.heard, GIVE_UP_AFTER) <= tick {
            return true;
        }
        match pending.call.op {
            Op::Check | Op::Prepare | Op::Durable => pending.answers.strong_count() == 0,
            Op::Renew(ttl) => time.after(time.tick_of(pending.asked), ttl) <= tick,
            _ => false,
        }
    }

    /// Sends the calls with the selected numbers again, or gives them up.
    #[inline(never)]
    fn retry(self, select: &dyn Fn(&mut Calls) -> Vec<u64>) {
        let time = &self.engine.time;
        let tick = time.tick_of(time.precise_now());
        let mut calls = self.outbox.calls.lock();
        let mut numbers = vec![];
        let mut useless = vec![];
        for number in select(&mut calls) {
            let pending = calls.by_number.get(&number);
            if !pending.is_some_and(|pending| self.is_useless(pending, tick)) {
                numbers.push(number);
            } else if let Some(pending) = calls.remove(number) {
                useless.push(pending);
            }
        }
        drop(calls);
        for pending in useless {
            pending.finish(Err(Failure::Unanswered));
        }
        self.send(numbers);
        self.set_alarm();
    }

    /// Takes the verdict for the call with that number. One for another node, or for no call, is
    /// dropped.
    pub(crate) fn answer(self, origin: u64, number: u64, verdict: Verdict) {
        if origin != self.engine.origin {
            return;
        }
        let now = self.engine.time.now();
        let mut calls = self.outbox.calls.lock();
        let pending = calls.by_number.get(&number);
        let copies = pending.map_or(Copies::NONE, |pending| pending.copies);
        calls.retries.note_verdict(number, copies, now);
        drop(calls);
        self.settle(number, verdict);
    }

    /// Acts on a verdict of this node or another.
    fn settle(self, number: u64, verdict: Verdict) {
        let time = &self.engine.time;
        let tick = time.tick_of(time.now());
        let mut calls = self.outbox.calls.lock();
        let Some(mut pending) = calls.remove(number) else {
            return;
        };
        pending.copies = Copies::NONE;
        let (left, next, stamp) = match verdict {
            Verdict::Done { left, next, stamp } => (left, next, stamp),
            Verdict::Later => {
                let pause = pause_after_refusal(&pending.call, pending.tries);
                pending.heard = tick;
                pending.due = time.after(tick, pause).max(tick + 1);
                let answers = pending.answers.upgrade();
                calls.insert(pending);
                drop(calls);
                if let Some(answers) = answers {
                    answers.note_later();
                }
                return self.set_alarm();
            }
        };
        let drift = self.engine.node().routes.drift;
        let until = left.map(|left| {
            time.tick_of(drift.end(pending.asked, left))
                .min(time.last_tick())
        });
        if let (Op::Check, Ok(until)) = (pending.call.op, until)
            && let Some(answers) = pending.answers.upgrade()
        {
            answers.note_check(pending.call.lock, until, stamp);
        }
        let Some(next) = next.filter(|next| pending.continues_at(next, until.is_err())) else {
            drop(calls);
            return pending.finish(until);
        };
        let answers = pending.answers.upgrade();
        let lock = pending.call.lock;
        let number = calls.next_number();
        pending.call.number = number;
        pending.call.position = next;
        pending.heard = tick;
        pending.tries = 0;
        calls.insert(pending);
        drop(calls);
        if let Some(answers) = answers {
            answers.note(lock, until);
        }
        self.send(vec![number]);
    }
}
