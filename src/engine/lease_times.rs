//! The times that follow from the options of a queue's lease. These functions change nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ticks::{Timeline, nanos};
use crate::queue::{
    AcquireRequest, AutoRenewal, KeyQueue, LeaseHold, LeaseOptions, QueuedLease, delayed,
};
use crate::types::{Loss, Nanos, Tick, Timestamp, Token};

/// The least length of a lease that the manager renews, in ticks: one tick for each third.
pub(super) const MIN_RENEWED_TICKS: u64 = 3;

/// The hold that the request asks for, counted from `tick`.
#[inline(never)]
pub(super) fn hold(
    time: &Timeline,
    tick: Tick,
    request: &AcquireRequest,
    deadline: Tick,
) -> LeaseHold {
    let mut hold = hold_of(time, tick, request.plain.ttl, &request.options, deadline);
    hold.mode = request.mode;
    hold.unguarded = request.unguarded;
    hold.unwinding = request.unwinding;
    if request.session.is_some() {
        // The session is kept alive, and with it the lease.
        hold.deadline = hold.cap;
        hold.auto_renewal = None;
    }
    if request.is_remote {
        hold.auto_renewal = None;
    }
    hold
}

/// The hold of an exclusive lease with a guard, outside of a session, counted from `tick`.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn hold_of(
    time: &Timeline,
    tick: Tick,
    ttl: Duration,
    options: &LeaseOptions,
    deadline: Tick,
) -> LeaseHold {
    let mut hold = LeaseHold {
        lock_delay: options.lock_delay,
        unguarded: false,
        ..LeaseHold::plain(deadline)
    };
    if !options.min_hold.is_zero() {
        hold.min_until = time.after(tick + 1, options.min_hold);
    }
    if let Some(max_hold) = options.max_hold {
        hold.cap = time.after(tick + 1, max_hold);
        // Long enough for at least one tick between a renewal and the end.
        if deadline < tick + MIN_RENEWED_TICKS {
            hold.deadline = deadline.max((tick + MIN_RENEWED_TICKS).min(time.last_tick()));
        }
        hold.deadline = hold.deadline.min(hold.cap);
        let next = time.part(tick, ttl, 3);
        hold.auto_renewal = Some(AutoRenewal { ttl, next });
        hold.renew_next(tick, next);
    }
    hold
}

/// A tick that is not after the first automatic renewal of a lease, which is granted at the clock
/// reading `now`. `None` if the lease is so short that its hold gets another deadline.
pub(super) fn first_due(
    time: &Timeline,
    now: Timestamp,
    ttl: Duration,
    deadline: Tick,
) -> Option<Tick> {
    let tick = time.tick_of(now);
    let left = deadline.ticks_since(tick);
    // Any earlier tick will do. A quarter is a shift, while a third would be a division.
    let part = time.ticks_in(nanos(ttl) / 4).min(left / 4).max(1);
    (left >= MIN_RENEWED_TICKS).then_some(tick + part)
}

/// The deadline that is reported to other callers. It differs from the lease's own in two cases. If
/// the lease's session has been closed since the lease was found live, it is the deadline that the
/// session had. If the lease is one of an unfinished `acquire_all`, its time begins with the last
/// key, so it is reported as if that were granted now.
pub(super) fn reported_deadline(time: &Timeline, holder: &QueuedLease) -> Tick {
    let deadline = holder.deadline();
    match &holder.session {
        Some(session) if deadline >= time.last_tick() => time
            .deadline_of(time.now(), session.ttl)
            .unwrap_or(deadline),
        _ => deadline,
    }
}

/// How long the lease lasts, as it is reported to other callers.
pub(super) fn remaining(time: &Timeline, holder: &QueuedLease, now: Timestamp) -> Nanos {
    time.nanos_until(reported_deadline(time, holder), now)
}

/// The end of the lock-delay after a lease that has ended in that way.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn delayed_until(
    time: &Timeline,
    holder: &QueuedLease,
    loss: Loss,
    current_tick: Tick,
) -> Option<Tick> {
    if !holder.may_delay() {
        return None;
    }
    let end = match loss {
        _ if is_clean(holder, loss) => None,
        // The lease ended in the middle of this tick.
        Loss::Revoked => Some(current_tick + 1),
        // Not this thread's time: the clock of the thread that found the session over may be ahead.
        _ => Some(holder.deadline()),
    };
    let mut until = holder.delayed_until;
    for (number, hold) in holder.numbered() {
        let has_lapsed = hold.deadline <= current_tick;
        let hold_end = if has_lapsed { Some(hold.deadline) } else { end };
        let mut own = hold.min_until;
        if let Some(end) = hold_end {
            own = own.max(delayed(hold, end, |end, delay| time.after(end, delay)));
        }
        // No caller has had a hold that is still offered.
        if own > current_tick && !holder.is_offered(number) {
            until = until.max(own);
        }
    }
    (until > current_tick).then_some(until)
}

/// The queue's leases that are over at that tick, swept or not, and the end of the key's
/// lock-delay.
pub(super) fn over_and_delayed(
    time: &Timeline,
    queue: &KeyQueue,
    tick: Tick,
) -> (BTreeMap<Token, Loss>, Option<Tick>) {
    let over: BTreeMap<Token, Loss> = queue.holders.over(tick).into_iter().collect();
    let mut lock_delay_end = queue.delayed_until;
    // A lease that is not swept yet counts with the lock-delay that its sweep will begin.
    for (&token, &loss) in &over {
        if let Some(holder) = queue.holders.get(token) {
            lock_delay_end = lock_delay_end.max(delayed_until(time, holder, loss, tick));
        }
    }
    (over, lock_delay_end.filter(|&until| until > tick))
}

/// Whether the holder has ended the lease itself, by a release or by closing its session.
pub(super) fn is_clean(holder: &QueuedLease, loss: Loss) -> bool {
    let closed = holder
        .session
        .as_ref()
        .is_some_and(|session| session.was_closed());
    loss == Loss::Released || loss == Loss::SessionOver && closed
}
