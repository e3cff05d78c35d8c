//! The state that a thread keeps for each engine that it uses: where it is found, and how it is given back.
//!
//! The state of the engine used last is in a thread-local slot. Those of other engines are in a list beside
//! it. An operation takes the state out of the slot, and puts it back at its end, so no borrow has to be
//! tracked.
//!
//! A thread gives its states back to their engines when it ends. If an engine is gone, its state is dropped
//! the next time that the thread uses a new engine.
//!
//! The slot has no destructor, which spares each access a check whether that has run. The list's destructor
//! empties the slot as well. An operation that runs after that, in a destructor of another thread-local
//! variable, gets a state for itself alone.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Weak;
use std::task::Waker;
use std::thread;

use super::metrics::Report;
use super::ticks::Timeline;
use crate::queue::{SessionCore, Signal, Waiter};
use crate::sync::{Arc, facade};
use crate::table::Local;
use crate::types::Loss;

/// What this file needs of an engine: it opens a thread's state, and takes it back.
pub(crate) trait StateOwner: Debug + Send + Sync {
    /// The number of the engine, which no other engine of this process ever has.
    fn id(&self) -> u64;
    /// The table's part of a new thread state.
    fn open(&self) -> Local;
    /// Does what an operation that was interrupted has left to do, as far as possible.
    fn wind_up(&self, state: &mut ThreadState);
    /// Takes back the cells and the counters of a state that is dropped.
    fn close(&self, state: &mut ThreadState);
    /// Kept in each state, so that the state can be given back.
    fn weak(&self) -> Weak<dyn StateOwner>;
}

/// What a thread keeps for one engine.
#[derive(Debug)]
pub(crate) struct ThreadState {
    /// The table's part: free cells, counters, and what the operation under way leaves to do.
    pub(crate) local: Local,
    /// Wakers of the waiters that this operation has granted a lease to. They are woken after it.
    pub(crate) wakes: Vec<Waker>,
    /// Reports for metrics recorders and tracing subscribers. They are told after the operation.
    pub(crate) reports: Vec<Report>,
    /// Waiters that this operation has looked at. The last reference to a waiter drops a waker, which must not happen
    /// under a lock.
    pub(crate) waiters: Vec<Arc<Waiter>>,
    /// The session that this thread has used last.
    pub(crate) session: Option<Arc<SessionCore>>,
    id: u64,
    /// Made while the thread is ending: dropped after one operation.
    transient: bool,
    engine: Weak<dyn StateOwner>,
}

impl ThreadState {
    /// Whether this is the state of the engine with that number.
    #[inline(always)]
    pub(crate) fn is_of(&self, id: u64) -> bool {
        self.id == id
    }

    /// Reads the clock again within an operation, and returns the reading.
    pub(super) fn refresh_now(&mut self, time: &Timeline) -> u64 {
        let now = time.now();
        // The thread may have turned the wheel to a later tick than this reading.
        self.now = self.now.max(time.tick_of(now));
        now
    }

    /// Sets the signals of the guards that watch for a lease's end. Their tasks are woken after the operation.
    pub(super) fn signal_loss<'a>(
        &mut self,
        watches: impl IntoIterator<Item = &'a Weak<Signal>>,
        loss: Loss,
    ) {
        let signals = watches.into_iter().filter_map(Weak::upgrade);
        self.wakes
            .extend(signals.filter_map(|signal| signal.set(loss)));
    }

    /// Whether there is something to wake or to tell after the operation.
    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        !(self.wakes.is_empty() & self.reports.is_empty() & self.waiters.is_empty())
    }
}

impl Deref for ThreadState {
    type Target = Local;

    #[inline(always)]
    fn deref(&self) -> &Local {
        &self.local
    }
}

impl DerefMut for ThreadState {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Local {
        &mut self.local
    }
}

impl Drop for ThreadState {
    fn drop(&mut self) {
        let Some(engine) = self.engine.upgrade() else {
            return;
        };
        if thread::panicking() {
            // An operation was interrupted by a panic. What it has left to do is done now. A second panic on the
            // way out would end the process, so it is caught.
            let _ = catch_unwind(AssertUnwindSafe(|| engine.wind_up(self)));
        } else {
            engine.wind_up(self);
        }
        engine.close(self);
    }
}

/// The states of the engines used before the last one. Boxed, because a state is over a kilobyte and moves to
/// and from the slot.
#[derive(Debug)]
#[expect(clippy::vec_box, reason = "the box is what moves")]
struct Others(RefCell<Vec<Box<ThreadState>>>);

impl Drop for Others {
    fn drop(&mut self) {
        drop(with_last(Cell::take).map(ManuallyDrop::into_inner));
    }
}

facade::thread_local! {
    static LAST: Slot = const { Cell::new(None) };
    static OTHERS: Others = const { Others(RefCell::new(Vec::new())) };
}

type Slot = Cell<Option<ManuallyDrop<Box<ThreadState>>>>;

/// Runs `f` on this thread's slot.
#[inline(always)]
fn with_last<R>(f: impl FnOnce(&Slot) -> R) -> R {
    // Shuttle drops a thread's variables in the order of their first use, also those without a destructor:
    // the list must be the first.
    #[cfg(tenure_shuttle)]
    let _ = OTHERS.try_with(|_| ());
    // Of the methods of `LocalKey`, only this one is inlined everywhere.
    match LAST.try_with(f) {
        Ok(result) => result,
        Err(_) => unreachable!("the slot has no destructor"),
    }
}

/// Takes the state out of this thread's slot, if it `is_right`.
///
/// Only for operations that call no code of the user's. If such code called the manager, the inner call would
/// put a state of its own into the slot. [`put`] copes with that, and [`put_back`] does not.
#[inline(always)]
pub(crate) fn take_if(is_right: impl FnOnce(&ThreadState) -> bool) -> Option<Box<ThreadState>> {
    let state = ManuallyDrop::into_inner(with_last(Cell::take)?);
    if is_right(&state) {
        return Some(state);
    }
    put_back(state);
    None
}

/// Puts a state back into the empty slot.
#[inline(always)]
pub(crate) fn put_back(state: Box<ThreadState>) {
    with_last(|last| last.set(Some(ManuallyDrop::new(state))));
}

/// This thread's state for `engine`.
pub(crate) fn take<E: StateOwner>(engine: &E) -> Box<ThreadState> {
    match with_last(Cell::take).map(ManuallyDrop::into_inner) {
        Some(state) if state.id == engine.id() => state,
        other => find(engine, other),
    }
}

/// Puts a state back after an operation that may have called code of the user's. If that code has used a
/// manager, there is another state in the slot by now.
pub(crate) fn put(state: Box<ThreadState>) {
    if state.transient {
        drop(state);
        return;
    }
    let other = with_last(|last| last.replace(Some(ManuallyDrop::new(state))));
    if let Some(other) = other.map(ManuallyDrop::into_inner) {
        put_aside(other);
    }
}

/// Moves a state from the slot to the list. If the slot or the list has one of the same engine already, gives
/// this one back.
#[cold]
fn put_aside(other: Box<ThreadState>) {
    let mine = with_last(Cell::take).map(ManuallyDrop::into_inner);
    let same = mine.as_ref().is_some_and(|mine| mine.id == other.id);
    let mut left = Some(other);
    if !same {
        let _ = OTHERS.try_with(|others| {
            let mut others = others.0.borrow_mut();
            let id = left.as_ref().map(|left| left.id);
            if others.iter().all(|state| Some(state.id) != id) {
                others.extend(left.take());
            }
        });
    }
    if let Some(mine) = mine {
        put_back(mine);
    }
    // Outside of the borrow, and with the slot in order: giving a state back may run any code.
    drop(left);
}

/// Gives back this thread's state of an engine that is closing down, and its memory.
pub(crate) fn forget<E: StateOwner>(engine: &E) {
    let last = with_last(Cell::take).map(ManuallyDrop::into_inner);
    let others = OTHERS.try_with(|others| {
        let mut others = others.0.borrow_mut();
        others.extend(last);
        let at = others.iter().position(|state| state.id == engine.id());
        at.map(|at| others.swap_remove(at))
    });
    // Outside of the borrow: the drop may run any code.
    drop(others);
}

/// Finds or makes the state for `engine`, when another engine's state was in the slot.
#[cold]
#[inline(never)]
fn find<E: StateOwner>(engine: &E, last: Option<Box<ThreadState>>) -> Box<ThreadState> {
    let found = OTHERS.try_with(|others| {
        let mut others = others.0.borrow_mut();
        others.extend(last);
        let at = others.iter().position(|state| state.id == engine.id());
        if at.is_none() {
            others.retain(|state| state.engine.strong_count() > 0);
        }
        at.map(|at| others.swap_remove(at))
    });
    let transient = found.is_err();
    found.ok().flatten().unwrap_or_else(|| {
        Box::new(ThreadState {
            local: engine.open(),
            wakes: Vec::new(),
            reports: Vec::new(),
            waiters: Vec::new(),
            session: None,
            id: engine.id(),
            transient,
            engine: engine.weak(),
        })
    })
}
