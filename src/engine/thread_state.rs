//! The state that a thread keeps for each engine that it uses: where it is found, and how it is
//! given back.
//!
//! The state of the engine used last is in a thread-local slot. Those of other engines are in a
//! list beside it, each at its engine's number (`identity.rs`), so a thread finds any of them in
//! constant time. An operation takes the state out of the slot, and puts it back at its end, so no
//! borrow has to be tracked.
//!
//! The first entries of the list are *near*: beside the slot, where a grant reaches them without a
//! borrow.
//!
//! Numbers are reused, so the state at a number may be that of an engine that is gone. Only the
//! whole id identifies the engine of a state.
//!
//! A thread gives its states back to their engines when it ends. If an engine is gone, its state is
//! dropped the next time that the thread uses a new engine. Dropping a state may run any code, so
//! the list is never borrowed meanwhile.
//!
//! The slot has no destructor, which spares each access a check whether that has run. The list's
//! destructor empties the slot as well. An operation that runs after that, in a destructor of
//! another thread-local variable, gets a state for itself alone.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::mem::{self, ManuallyDrop};
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Weak;
use std::task::Waker;
use std::thread;

use super::identity::{self, NO_ENGINE, number};
use super::report::DeferredReport;
use super::ticks::Timeline;
use crate::queue::{Contention, EndSignal, SessionCore, Waiter};
use crate::sync::hint::unlikely;
use crate::sync::{Arc, MODELLED, facade};
use crate::table::TableLocal;
use crate::types::{Key, Loss, Timestamp};

/// The interface of an engine for this file: it opens a thread's state, and takes it back.
pub(crate) trait StateOwner: Debug + Send + Sync {
    /// The id of the engine, which no other engine of this process ever has.
    fn id(&self) -> u64;
    /// The table's part of a new thread state.
    fn open(&self) -> TableLocal;
    /// Its lane.
    fn lane(&self) -> u32;
    /// Does the deferred work of an interrupted operation, as far as possible.
    fn wind_up(&self, state: &mut ThreadState);
    /// Takes back the cells and the counters of a state that is dropped.
    fn close(&self, state: &mut ThreadState);
    /// Kept in each state, so that the state can be given back.
    fn weak(&self) -> Weak<dyn StateOwner>;
}

/// A thread's state for one engine.
#[derive(Debug)]
pub(crate) struct ThreadState {
    /// The table's part: free cells, counters, and the deferred work of the running operation.
    pub(crate) local: TableLocal,
    /// Wakers of the waiters that this operation has granted a lease to. They are woken after it.
    pub(crate) wakes: Vec<Waker>,
    /// Reports for metrics recorders and tracing subscribers. They are delivered after the
    /// operation.
    pub(crate) reports: Vec<DeferredReport>,
    /// Waiters that this operation has used. The last reference to a waiter drops a waker, which
    /// must not happen under a lock.
    pub(crate) waiters: Vec<Arc<Waiter>>,
    /// The session that this thread has used last.
    pub(crate) session: Option<Arc<SessionCore>>,
    /// The lane in which it grants the leases of busy keys (`queue/lanes.rs`).
    pub(crate) lane: u32,
    pub(crate) contention: Contention,
    /// The name of the key that it has locked last while the engine was observed. The event of an
    /// end is emitted when the label is gone.
    pub(crate) named: Option<(Key, Arc<str>)>,
    id: u64,
    /// Made while the thread is ending: dropped after one operation.
    transient: bool,
    engine: Weak<dyn StateOwner>,
}

impl ThreadState {
    /// Whether this is the state of the engine with that id.
    #[inline]
    pub(crate) fn is_of(&self, id: u64) -> bool {
        self.id == id
    }

    /// Reads the clock again within an operation, and returns the reading.
    pub(super) fn refresh_now(&mut self, time: &Timeline) -> Timestamp {
        let now = time.now();
        // The thread may have turned the wheel to a later tick than this reading.
        self.tick = self.tick.max(time.tick_of(now));
        self.reading = now;
        now
    }

    /// Sets the signals of the guards that watch for a lease's end. Their tasks are woken after the
    /// operation.
    pub(super) fn signal_loss<'a>(
        &mut self,
        watches: impl IntoIterator<Item = &'a Weak<EndSignal>>,
        loss: Loss,
    ) {
        set_signals(watches, loss, &mut self.wakes);
    }

    /// Wakes that task, if there is one, after the operation.
    #[inline]
    pub(crate) fn wake_later(&mut self, waker: Option<Waker>) {
        if let Some(waker) = waker {
            self.wakes.push(waker);
        }
    }

    /// Whether the operation has left wakers to call, reports to deliver or waiters to drop.
    #[inline]
    pub(crate) fn has_notifications(&self) -> bool {
        !(self.wakes.is_empty() & self.reports.is_empty() & self.waiters.is_empty())
    }
}

/// Sets the signals that still have a watcher, and adds the wakers of their tasks to `wakes`.
pub(super) fn set_signals<'a>(
    watches: impl IntoIterator<Item = &'a Weak<EndSignal>>,
    loss: Loss,
    wakes: &mut Vec<Waker>,
) {
    for watch in watches {
        if let Some(signal) = watch.upgrade()
            && let Some(waker) = signal.set(loss)
        {
            wakes.push(waker);
        }
    }
}

impl Deref for ThreadState {
    type Target = TableLocal;

    #[inline]
    fn deref(&self) -> &TableLocal {
        &self.local
    }
}

impl DerefMut for ThreadState {
    #[inline]
    fn deref_mut(&mut self) -> &mut TableLocal {
        &mut self.local
    }
}

impl Drop for ThreadState {
    #[inline(never)]
    fn drop(&mut self) {
        let Some(engine) = self.engine.upgrade() else {
            return;
        };
        if thread::panicking() {
            // An operation was interrupted by a panic. Its deferred work is done now. A second
            // panic during unwinding would end the process, so it is caught.
            let _ = catch_unwind(AssertUnwindSafe(|| engine.wind_up(self)));
        } else {
            engine.wind_up(self);
        }
        engine.close(self);
    }
}

/// The states of the engines used before the last one.
#[derive(Debug)]
struct ThreadStateList {
    /// By the engine's number, except for those that are near. Boxed, because a state is over a
    /// kilobyte and moves to and from the slot.
    entries: Vec<ListedThreadState>,
    /// [`identity::engines_gone`] at the last sweep.
    swept_at: u64,
}

impl ThreadStateList {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn remove(&mut self, id: u64) -> Option<Box<ThreadState>> {
        let at = number(id);
        if at < NEAR {
            return with_near(at, |entry| entry.take_if(|state| state.id == id));
        }
        self.entries.get_mut(at)?.take_if(|state| state.id == id)
    }

    /// Returns a state that has to be dropped: a second one of the same engine, or one of an engine
    /// that is gone.
    fn insert(&mut self, state: Box<ThreadState>) -> Option<Box<ThreadState>> {
        let at = number(state.id);
        if at < NEAR {
            return with_near(at, |entry| keep_newer(entry, state));
        }
        if at >= self.entries.len() {
            self.entries.resize_with(at + 1, || None);
        }
        keep_newer(&mut self.entries[at], state)
    }

    /// Takes out the states of engines that are gone. Checks the states only if an engine has gone
    /// since the last sweep, so that a thread's first use of n engines does not take n^2 steps.
    fn sweep(&mut self) -> Vec<ThreadState> {
        let gone = identity::engines_gone();
        if mem::replace(&mut self.swept_at, gone) == gone {
            return Vec::new();
        }
        let mut dead = Vec::new();
        for at in 0..NEAR {
            with_near(at, |entry| take_if_dead(entry, &mut dead));
        }
        for entry in &mut self.entries {
            take_if_dead(entry, &mut dead);
        }
        let used = self.entries.iter().rposition(Option::is_some);
        self.entries.truncate(used.map_or(0, |last| last + 1));
        self.entries.shrink_to(2 * self.entries.len());
        dead
    }
}

/// Puts the state into the entry, unless that has one of the same engine or of a later one. Returns
/// the state that is left over.
fn keep_newer(entry: &mut ListedThreadState, state: Box<ThreadState>) -> Option<Box<ThreadState>> {
    match entry {
        Some(there) if there.id >= state.id => Some(state),
        entry => entry.replace(state),
    }
}

/// Moves the entry's state to `dead`, if its engine is gone.
#[inline(never)]
fn take_if_dead(entry: &mut ListedThreadState, dead: &mut Vec<ThreadState>) {
    if let Some(state) = entry.take_if(|state| state.engine.strong_count() == 0) {
        dead.push(*state);
    }
}

/// A thread's list. It gives back the state in the slot as well.
#[derive(Debug)]
struct Others(RefCell<ThreadStateList>);

impl Drop for Others {
    fn drop(&mut self) {
        // All are taken out first: the code that a drop runs must find none.
        let near = with_slots(|slots| slots.near.each_ref().map(Cell::take));
        drop((
            with_last(Cell::take).map(ManuallyDrop::into_inner),
            near.map(|state| state.map(ManuallyDrop::into_inner)),
        ));
    }
}

facade::thread_local! {
    static SLOTS: ThreadStateSlots = const {
        ThreadStateSlots { last: Cell::new(None), near: [const { Cell::new(None) }; NEAR] }
    };
    static OTHERS: Others = const {
        Others(RefCell::new(ThreadStateList { entries: Vec::new(), swept_at: 0 }))
    };
}

type ThreadStateSlot = Cell<Option<ManuallyDrop<Box<ThreadState>>>>;
type ListedThreadState = Option<Box<ThreadState>>;

/// The number of near entries.
const NEAR: usize = if MODELLED { 1 } else { 32 };

struct ThreadStateSlots {
    last: ThreadStateSlot,
    near: [ThreadStateSlot; NEAR],
}

/// Runs `f` on this thread's slot.
#[cfg_attr(not(debug_assertions), inline(always))]
fn with_last<R>(f: impl FnOnce(&ThreadStateSlot) -> R) -> R {
    with_slots(
        #[inline(always)]
        |slots| f(&slots.last),
    )
}

/// Runs `f` on the entry of that number, which is near.
fn with_near<R>(at: usize, f: impl FnOnce(&mut ListedThreadState) -> R) -> R {
    with_slots(|slots| {
        let slot = &slots.near[at];
        let mut entry = slot.take().map(ManuallyDrop::into_inner);
        let result = f(&mut entry);
        slot.set(entry.map(ManuallyDrop::new));
        result
    })
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn with_slots<R>(f: impl FnOnce(&ThreadStateSlots) -> R) -> R {
    // Shuttle drops a thread's variables in the order of their first use, also those without a
    // destructor: the list must be the first.
    #[cfg(tenure_shuttle)]
    let _ = OTHERS.try_with(|_| ());
    // Of the methods of `LocalKey`, only this one is inlined everywhere.
    match SLOTS.try_with(f) {
        Ok(result) => result,
        Err(_) => unreachable!("the slot has no destructor"),
    }
}

/// Runs `f` on this thread's list. `None` if the thread is ending, and the list is gone.
#[cfg_attr(not(debug_assertions), inline(always))]
fn with_list<R>(f: impl FnOnce(&mut ThreadStateList) -> R) -> Option<R> {
    OTHERS.try_with(|others| f(&mut others.0.borrow_mut())).ok()
}

/// Takes the state out of this thread's slot, if it `is_right`.
///
/// Only for operations that call no user code. If such code called the manager, the inner call
/// would put a state of its own into the slot. [`put`] copes with that, and [`put_back`] does not.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn take_if(is_right: impl FnOnce(&ThreadState) -> bool) -> Option<Box<ThreadState>> {
    let state = ManuallyDrop::into_inner(with_last(Cell::take)?);
    if is_right(&state) {
        return Some(state);
    }
    put_back(state);
    None
}

/// Like [`take_if`] for the state with that id, but also takes it from the list, if that is simple.
///
/// For grants, with which a thread usually turns to another engine. The call in here makes the
/// compiler spill registers in other fast paths, so these leave the list to [`take`].
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn take_or_switch(id: u64) -> Option<Box<ThreadState>> {
    let state = ManuallyDrop::into_inner(with_last(Cell::take)?);
    if state.id == id {
        return Some(state);
    }
    unlikely();
    if id == NO_ENGINE {
        put_back(state);
        return None;
    }
    switch(state, id)
}

/// Exchanges `last`, which was in the slot, for the state with that id. If the thread has none,
/// `last` goes back.
#[cold]
#[inline(never)]
fn switch(last: Box<ThreadState>, id: u64) -> Option<Box<ThreadState>> {
    with_slots(|slots| {
        let (Some(from), Some(to)) = (slots.near.get(number(id)), slots.near.get(number(last.id)))
        else {
            return switch_slow(last, id);
        };
        // No state is dropped here, so this needs no stack frame.
        match (from.take(), to.take()) {
            (Some(state), None) if state.id == id => {
                to.set(Some(ManuallyDrop::new(last)));
                Some(ManuallyDrop::into_inner(state))
            }
            (one, other) => {
                // In this order: both may be the same entry, and then `other` is none.
                to.set(other);
                from.set(one);
                switch_slow(last, id)
            }
        }
    })
}

#[cold]
#[inline(never)]
fn switch_slow(last: Box<ThreadState>, id: u64) -> Option<Box<ThreadState>> {
    let mut last = Some(last);
    let exchanged = with_list(|list| {
        let state = list.remove(id)?;
        Some((state, list.insert(last.take()?)))
    });
    if let Some(last) = last {
        put_back(last);
    }
    match exchanged.flatten()? {
        (state, None) => Some(state),
        // Dropping a state may run any code, which a fast path must not. The caller takes a slow
        // one.
        (state, Some(spare)) => {
            put_back(state);
            drop(spare);
            None
        }
    }
}

/// Puts a state back into the empty slot.
#[cfg_attr(not(debug_assertions), inline(always))]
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

/// Puts a state back after an operation that may have called user code. If that code has used a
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

/// Moves a state from the slot to the list. If the slot or the list has one of the same engine
/// already, gives this one back.
#[cold]
#[inline(never)]
fn put_aside(other: Box<ThreadState>) {
    let mine = with_last(Cell::take).map(ManuallyDrop::into_inner);
    let same = mine.as_ref().is_some_and(|mine| mine.id == other.id);
    let mut left = Some(other);
    if !same {
        with_list(|list| left = left.take().and_then(|state| list.insert(state)));
    }
    if let Some(mine) = mine {
        put_back(mine);
    }
    // Outside of the borrow, and with the slot in order: giving a state back may run any code.
    drop(left);
}

/// Gives back this thread's state of an engine that is closing down, and its memory.
#[inline(never)]
pub(crate) fn forget<E: StateOwner>(engine: &E) {
    let id = engine.id();
    let mut last = with_last(Cell::take).map(ManuallyDrop::into_inner);
    let from_slot = last.take_if(|state| state.id == id);
    if let Some(last) = last {
        put_back(last);
    }
    let from_list = with_list(|list| list.remove(id));
    drop((from_slot, from_list));
}

/// Finds or makes the state for `engine`, when the slot was empty or had another engine's state.
#[cold]
#[inline(never)]
fn find<E: StateOwner>(engine: &E, last: Option<Box<ThreadState>>) -> Box<ThreadState> {
    if let Some(last) = last {
        drop(with_list(|list| list.insert(last)));
    }
    let found = with_list(|list| list.remove(engine.id()));
    let transient = found.is_none();
    found.flatten().unwrap_or_else(|| {
        drop(with_list(ThreadStateList::sweep));
        Box::new(ThreadState {
            local: engine.open(),
            wakes: Vec::new(),
            reports: Vec::new(),
            waiters: Vec::new(),
            session: None,
            lane: engine.lane(),
            contention: Contention::default(),
            named: None,
            id: engine.id(),
            transient,
            engine: engine.weak(),
        })
    })
}
