//! Runs the user's code when all locks have been released: wakers, their destructors, and metrics
//! recorders. Such code may do anything.
//!
//! A thread that has to run whole operations under a lock calls [`postpone`] first. Then the code
//! that these operations would run waits until the lock is free.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::mem::{self, ManuallyDrop};
use std::panic::{self, AssertUnwindSafe};
use std::task::Waker;

use crate::sync::facade;

facade::thread_local! {
    /// Whether this thread is waking a waker, and so puts off further ones.
    static WAKING: Cell<Delay> = const { Cell::new(Delay::Off) };

    /// The wakers that come after that one.
    ///
    /// Without a destructor, so that it still works in the destructors of other thread-locals. The
    /// outermost `wake_all` leaves nothing in it.
    static NEXT: RefCell<ManuallyDrop<Vec<Waker>>> =
        const { RefCell::new(ManuallyDrop::new(Vec::new())) };

    static DELAY: Cell<Delay> = const { Cell::new(Delay::Off) };

    /// The work that this thread has postponed. Without a destructor, too: a [`Postponed`] empties
    /// it.
    static POSTPONED: RefCell<Option<ManuallyDrop<Later>>> = const { RefCell::new(None) };
}

/// Whether a thread postpones the user's code.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delay {
    Off,
    /// It does, and there has been none so far.
    Idle,
    /// Some is in `POSTPONED`, or in `NEXT`.
    Pending,
}

impl Delay {
    /// False if it had begun before.
    #[inline]
    fn begin(delay: &Cell<Self>) -> bool {
        let is_first = delay.get() == Self::Off;
        if is_first {
            delay.set(Self::Idle);
        }
        is_first
    }
}

/// Code of the user's that has been postponed.
#[derive(Default)]
struct Later {
    wakes: Vec<Waker>,
    others: Vec<Box<dyn FnOnce()>>,
}

/// While this lives, its thread postpones all code of the user's that its operations would run. The
/// drop runs that code.
#[derive(Debug)]
#[must_use = "dropping it ends the delay"]
pub(crate) struct Postponed {
    /// The thread has not postponed before: otherwise the earlier value does the rest.
    is_first: bool,
}

/// Postpones the user's code, for a caller that is about to run operations under a lock. The result
/// must be dropped after that lock has been released.
#[inline]
pub(crate) fn postpone() -> Postponed {
    Postponed {
        is_first: DELAY.try_with(Delay::begin) == Ok(true),
    }
}

impl Drop for Postponed {
    #[inline]
    fn drop(&mut self) {
        if self.is_first && DELAY.try_with(|delay| delay.replace(Delay::Off)) == Ok(Delay::Pending)
        {
            run_postponed();
        }
    }
}

#[inline(never)]
fn run_postponed() {
    let later = POSTPONED.try_with(|postponed| postponed.borrow_mut().take());
    if let Some(later) = later.ok().flatten().map(ManuallyDrop::into_inner) {
        wake_all(later.wakes);
        for other in later.others {
            catch_panic(other);
        }
    }
}

/// Runs `task` now, or when the thread's [`Postponed`] is dropped.
pub(crate) fn run_unless_postponed(task: impl FnOnce() + 'static) {
    if let Some(task) = unless_postponed(task, |later, task| later.others.push(Box::new(task))) {
        task();
    }
}

/// Drops a waker now, or when the delay is over.
pub(crate) fn drop_unless_postponed(waker: Waker) {
    let waker = unless_postponed(waker, |later, waker| {
        later.others.push(Box::new(move || drop(waker)));
    });
    drop(waker);
}

/// Whether this thread has postponed any code.
pub(crate) fn has_postponed() -> bool {
    let any = POSTPONED.try_with(|postponed| {
        let postponed = postponed.borrow();
        let later = postponed.as_ref();
        later.is_some_and(|later| !later.wakes.is_empty() || !later.others.is_empty())
    });
    any == Ok(true)
}

/// Whether this thread postpones the user's code.
#[inline]
pub(crate) fn postpones() -> bool {
    DELAY
        .try_with(Cell::get)
        .is_ok_and(|delay| delay != Delay::Off)
}

/// Hands `item` to `keep` if this thread postpones the user's code. Returns it otherwise.
fn unless_postponed<T>(item: T, keep: impl FnOnce(&mut Later, T)) -> Option<T> {
    let mut item = Some(item);
    if postpones() {
        let _ = POSTPONED.try_with(|postponed| {
            if let Some(item) = item.take() {
                DELAY.with(|delay| delay.set(Delay::Pending));
                keep(postponed.borrow_mut().get_or_insert_default(), item);
            }
        });
    }
    item
}

/// Wakes them all, even if one of them panics. Such a panic is reported by the panic hook. It does
/// not reach the caller, which has only ended a lease.
///
/// If a waker ends a lease itself, the next waiter is not woken from within, but after that waker
/// has returned or when it blocks. So a queue of any length takes no more stack than one waiter.
pub(crate) fn wake_all(wakes: Vec<Waker>) {
    if wakes.is_empty() {
        return;
    }
    let Some(mut wakes) = unless_postponed(wakes, |later, wakes| later.wakes.extend(wakes)) else {
        return;
    };
    if WAKING.try_with(Delay::begin) != Ok(false) {
        return finish_waking(wakes);
    }
    let _ = NEXT.try_with(|next| next.borrow_mut().append(&mut wakes));
    let _ = WAKING.try_with(|waking| waking.set(Delay::Pending));
    // Only a model's thread that is ending has no list.
    wake_each(wakes);
}

/// Wakes one waker as [`wake_all`] does, but without a list.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn wake_one(waker: Waker) {
    if postpones() || WAKING.try_with(Delay::begin) != Ok(true) {
        return wake_later(waker);
    }
    wake(waker);
    if WAKING.try_with(|waking| waking.replace(Delay::Off)) == Ok(Delay::Pending) {
        wake_all(take_next());
    }
}

#[cold]
fn wake_later(waker: Waker) {
    let Some(waker) = unless_postponed(waker, |later, waker| later.wakes.push(waker)) else {
        return;
    };
    if WAKING.try_with(Delay::begin) != Ok(false) {
        return finish_waking(vec![waker]);
    }
    let mut waker = Some(waker);
    let _ = NEXT.try_with(|next| next.borrow_mut().extend(waker.take()));
    let _ = WAKING.try_with(|waking| waking.set(Delay::Pending));
    // Only a model's thread that is ending has no list.
    waker.into_iter().for_each(wake);
}

#[inline(never)]
fn wake_each(wakes: Vec<Waker>) {
    for waker in wakes {
        wake(waker);
    }
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn wake(waker: Waker) {
    catch_panic(|| waker.wake());
}

/// Wakes these, and all that they add, for the outermost call.
fn finish_waking(mut round: Vec<Waker>) {
    while !round.is_empty() {
        round.into_iter().for_each(wake);
        round = take_next();
    }
    let _ = WAKING.try_with(|waking| waking.set(Delay::Off));
}

/// Takes the wakers that come after the one that this thread is waking, if it is waking one.
fn take_next() -> Vec<Waker> {
    NEXT.try_with(|next| mem::take(&mut **next.borrow_mut()))
        .unwrap_or_default()
}

/// Wakes the wakers that would come after the one that this thread is in, and those that it has
/// postponed. To be called before the thread blocks: it may wait for one of them.
pub(crate) fn wake_before_blocking() {
    loop {
        let mut wakes = take_next();
        let _ = POSTPONED.try_with(|postponed| {
            if let Some(later) = &mut *postponed.borrow_mut() {
                wakes.append(&mut later.wakes);
            }
        });
        if wakes.is_empty() {
            return;
        }
        wake_each(wakes);
    }
}

/// Drops values that may drop a waker, which is the user's code as well.
pub(crate) fn discard<T: 'static>(items: Vec<T>) {
    call_each(items, drop);
}

/// Calls `f`, which runs code of the user's, for each of the items, even if it panics for one of
/// them.
pub(crate) fn call_each<T: 'static>(items: Vec<T>, f: fn(T)) {
    if items.is_empty() {
        return;
    }
    let items = unless_postponed(items, |later, items| {
        later.others.push(Box::new(move || call_each_now(items, f)));
    });
    if let Some(items) = items {
        call_each_now(items, f);
    }
}

fn call_each_now<T>(items: Vec<T>, f: fn(T)) {
    for item in items {
        catch_panic(|| f(item));
    }
}

/// Runs the user's code, and keeps its panics from the caller.
pub(crate) fn catch_panic(f: impl FnOnce()) {
    if let Err(payload) = panic::catch_unwind(AssertUnwindSafe(f)) {
        drop_payload(payload);
    }
}

/// The payload of a panic may panic as it is dropped, and so may the payload of that one.
#[cold]
#[inline(never)]
fn drop_payload(payload: Box<dyn Any + Send>) {
    let dropped = panic::catch_unwind(AssertUnwindSafe(|| drop(payload)));
    mem::forget(dropped.err());
}
