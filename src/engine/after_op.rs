//! Deferred work: the steps that follow an operation, once it has done its own work.
//!
//! In the table or under a queue's lock, an operation only notes its deferred work in the thread's
//! state: moved cells, leases that ended, timers that have fired, and wakers of waiters that were
//! granted a lease. At the end of the operation these functions do it, in this order:
//!
//! 1. [`do_deferred_work`] registers the moved cells with the wheel, and gives a resize its share
//!    of time.
//! 2. [`follow_ends`], called by `do_deferred_work`, goes through the keys of the leases that have
//!    ended. It locks the queue of each key, and serves it (`queued/hand_over.rs`).
//!    [`follow_timers`] does the same for timers that are due.
//! 3. [`notify`] puts the thread's state back, and then wakes the waiters. No lock is held: a waker
//!    is user code, and may call the manager.

use scopeguard::{ScopeGuard, guard};

use super::thread_state::{self, ThreadState};
use super::{Engine, report};
use crate::sync::failpoint::failpoint;
use crate::sync::{Ordering, fence, wake};
use crate::table::{Due, Layout, Moved};

/// An operation on many keys wakes waiters as soon as it has this many wakers, rather than at its
/// end.
const WAKES_AT_ONCE: usize = 64;

/// A thread keeps the memory of a list of this many ends.
const KEPT_ENDS: usize = 8;

/// Does all deferred work in the thread's state, including the work that this causes in turn.
#[cold]
pub(super) fn do_deferred_work<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    // One pass is not enough: serving a queue may grant or end further leases.
    while thread.has_deferred_work() {
        schedule_moved(engine, thread);
        if std::mem::take(&mut thread.spilled) {
            engine.table.keep_sized(thread);
        }
        if std::mem::take(&mut thread.resized) {
            engine.timers.wake_driver();
        }
        if std::mem::take(&mut thread.wants_block) {
            engine.authority.want_block();
        }
        if !thread.lease_ends.is_empty() {
            follow_ends(engine, thread);
        }
        if !thread.due.is_empty() {
            follow_timers(engine, thread);
        }
    }
}

/// Gives the slots that are free under the limit on leases to their waiters.
#[inline(never)]
pub(super) fn hand_on_slots<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    engine.queues().hand_on_slots(thread);
}

/// Registers with the wheel the cells that a resize has moved in this operation. Until then the
/// wheel does not visit them, so a long operation calls this between its steps.
fn schedule_moved<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    if thread.moved.is_empty() {
        return;
    }
    // The cells were published some stores ago. Without the fence, the load of a wheel word below
    // could come before that.
    fence(Ordering::SeqCst);
    while let Some(&Moved { cell, deadline }) = thread.moved.last() {
        engine.schedule(cell, engine.table.cell(cell).wheel_word(), deadline);
        thread.moved.pop();
    }
}

/// Serves the queues of the leases that this operation has ended.
fn follow_ends<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    let mut list = std::mem::take(&mut thread.lease_ends);
    // If a panic cuts this loop off, the ends that are left stay noted, including the one under
    // way.
    let mut rest = guard((&mut *thread, &mut list[..]), |(thread, lease_ends)| {
        thread.lease_ends.extend_from_slice(lease_ends);
    });
    while let (thread, lease_ends) = &mut *rest
        && let Some(end) = lease_ends.first_mut()
    {
        engine
            .queues()
            .lock_to_serve(thread, end.key, end.hash)
            .lease_ended(end);
        between_keys(engine, thread);
        lease_ends.split_off_first_mut();
    }
    ScopeGuard::into_inner(rest);
    if thread.lease_ends.is_empty() && list.capacity() <= KEPT_ENDS {
        list.clear();
        thread.lease_ends = list;
    }
}

/// Serves the owners of the timers that this operation has found due.
fn follow_timers<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    let mut dues = std::mem::take(&mut thread.due).into_iter();
    let mut rest = guard((thread, &mut dues), |(thread, dues)| {
        thread.due.extend(dues);
    });
    while let (thread, dues) = &mut *rest
        && let Some(due) = dues.as_slice().first()
    {
        match *due {
            Due::KeyQueue { key, hash } => engine.queues().lock(thread, key, hash).timer_fired(),
            Due::Session(id) => engine.sessions().timer_fired(thread, id),
            Due::Transaction { owner, id } => engine
                .transactions
                .hooks()
                .timer_fired(engine, thread, owner, id),
            Due::Space(number) => {
                if let Some(spaces) = engine.space_hooks.get() {
                    spaces.timer_fired(engine, thread, number);
                }
            }
            Due::Alarm => engine.expiry().alarm_fired(thread),
            Due::Changes => {
                if let Some(journals) = engine.journaling() {
                    journals.follow_notes(engine, thread);
                }
            }
        }
        between_keys(engine, thread);
        dues.next();
    }
    ScopeGuard::into_inner(rest);
}

/// Called between two keys of an operation on many keys. The wheel and the waiters of the first key
/// must not have to wait until the last key is done.
pub(super) fn between_keys<L: Layout>(engine: &Engine<L>, thread: &mut ThreadState) {
    schedule_moved(engine, thread);
    if thread.wakes.len() >= WAKES_AT_ONCE {
        wake::wake_all(std::mem::take(&mut thread.wakes));
    }
}

/// Puts the thread's state back at the end of an operation.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn put(state: Box<ThreadState>) {
    if state.has_notifications() {
        notify(state);
    } else {
        thread_state::put(state);
    }
}

/// Puts the thread's state back, and then wakes the waiters and delivers the reports of this
/// operation.
#[cold]
#[inline(never)]
fn notify(mut state: Box<ThreadState>) {
    let thread = &mut *state;
    // The usual hand-over. The list keeps its memory.
    if thread.wakes.len() == 1
        && thread.reports.is_empty()
        && thread.waiters.is_empty()
        && let Some(waker) = thread.wakes.pop()
    {
        let waker = guard(waker, wake::wake_one);
        thread_state::put(state);
        failpoint!("handover/waking");
        return wake::wake_one(ScopeGuard::into_inner(waker));
    }
    let wakes = guard(std::mem::take(&mut thread.wakes), wake::wake_all);
    let reports = std::mem::take(&mut thread.reports);
    let waiters = std::mem::take(&mut thread.waiters);
    thread_state::put(state);
    failpoint!("handover/waking");
    // Runs user code, which may use the manager.
    drop(wakes);
    if !reports.is_empty() {
        report::deliver(reports);
    }

    wake::discard(waiters);
}
