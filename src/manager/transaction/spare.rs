//! Each thread keeps the memory of its last transaction for the next one. That saves an allocation, and a transaction is
//! small enough to be moved in registers.

use std::cell::Cell;

use scopeguard::ScopeGuard;

use super::list::LockList;
use super::state::State;

thread_local! {
    static SPARE: Cell<Option<Box<State>>> = const { Cell::new(None) };
}

/// A state whose memory goes to the thread that drops it. Its transaction has ended by then.
pub(super) type Recycled = ScopeGuard<Box<State>, fn(Box<State>)>;

/// `new` gets an empty list.
#[inline(always)]
pub(super) fn recycled(new: impl FnOnce(LockList) -> State) -> Recycled {
    let spare = SPARE.try_with(Cell::take).ok().flatten();
    let state = match spare {
        Some(mut state) => {
            *state = new(state.locks.take_memory());
            state
        }
        None => Box::new(new(LockList::default())),
    };
    scopeguard::guard(state, keep)
}

#[inline]
fn keep(state: Box<State>) {
    if state.locks.is_small() {
        // A thread that is ending frees it.
        let _ = SPARE.try_with(|spare| spare.set(Some(state)));
    }
}
