//! Each thread keeps the memory of its last transaction for the next one. That saves an allocation,
//! and a transaction is small enough to be moved in registers.

use std::cell::Cell;
use std::time::Duration;

use scopeguard::ScopeGuard;

use super::state::TransactionState;
use crate::engine::Engine;
use crate::types::OwnerId;

thread_local! {
    static SPARE: Cell<Option<Box<TransactionState>>> = const { Cell::new(None) };
}

/// A state whose memory goes to the thread that drops it, unless a panic has cut its end short.
pub(super) type Recycled = ScopeGuard<Box<TransactionState>, fn(Box<TransactionState>)>;

#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn begin(engine: &Engine, owner: OwnerId, ttl: Duration) -> Recycled {
    let spare = SPARE.try_with(Cell::take).ok().flatten();
    let mut state = spare.unwrap_or_default();
    state.begin(engine, owner, ttl);
    scopeguard::guard(state, keep)
}

#[inline]
fn keep(state: Box<TransactionState>) {
    if state.has_ended() && state.locks.is_small() {
        // A thread that is ending frees it.
        let _ = SPARE.try_with(|spare| spare.set(Some(state)));
    }
}
