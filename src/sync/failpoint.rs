//! Points at which a test can pause a thread, or make it panic.
//!
//! Without the feature `failpoints`, and in models, [`failpoint!`] compiles to nothing. With it,
//! each is a point of [`fail`], configured by its name, as `tests/nemesis` does. The names may
//! change in any version.
//!
//! # What a panic costs
//!
//! The core itself never panics. But a clock that breaks its contract may: operations read it, even
//! under the lock of a queue. (Wakers, backends and observers may panic too; they are called where
//! that does no harm.) So that nothing is lost even then:
//!
//! - A thread that wins a compare-and-swap has to finish the step. A scope guard does that on the
//!   way out of a panic.
//! - An operation holds its thread's state of the manager while it lasts. On the way out, that
//!   state does the operation's deferred work, and becomes free again (`engine/thread_state.rs`).
//!   If the panic is caught, the thread may go on to use the manager.
//!
//! Wherever the panic comes: no key is granted twice, tokens rise, and all other threads go on.
//! Unless a list below names a cost, no cell, no count and no waiter is lost either, without help
//! from any other thread. The rest of the operation stays undone: a lease that was to be released
//! lasts until its deadline.
//!
//! A panic at these points costs nothing:
//!
//! | point | state at that point |
//! |---|---|
//! | `grant/filled` | a cell is filled in, but not published |
//! | `renew/before` | the lease is unchanged |
//! | `release/unlinked`, `kill/unlinked` | the cell is unlinked, but its end is not counted |
//! | `kill/killed` | the lease is over, but its cell is linked |
//! | `kill/finished` | the lease is over, but its queue is not notified |
//! | `cells/taken` | a batch of free cells has been taken from the table |
//! | `resize/growing`, `resize/shrinking` | there is a new array, but the driver is not notified |
//! | `resize/frozen` | a bucket is frozen; the next thread that needs it moves it |
//! | `resize/copied`, `rebuild/copied` | its leases are copied, but not published |
//! | `resize/published` | the copies are published, but not registered in the wheel |
//! | `resize/done` | the old bucket is done, but its cells are not freed |
//! | `rebuild/begun` | a rebuild has begun; the next thread that needs the bucket finishes it |
//! | `rebuild/published` | the copies are published, but the old cells are not freed |
//! | `wheel/registering` | a cell's word says that it is linked, but it is not yet |
//! | `wait/marked` | a key has a mark and an empty queue |
//! | `wait/queued` | a waiter is in the queue, but has no future; it will be skipped |
//! | `wait/parking` | a thread is about to block; its future leaves the queue |
//! | `handover/settled` | the waiter has its result, but is still in the queue |
//! | `handover/waking` | all is done, but no waiter has been woken |
//! | `cancel/leaving` | the future of a waiter is being dropped; the waiter will be skipped |
//! | `cancel/left` | the waiter has left the queue, but the next one has not been checked |
//! | `queue/taking` | a lease is in the table and in its queue; it stays in the table |
//! | `queue/taken` | the lease is in its queue only |
//! | `queue/emptied` | an empty queue has lost its mark |
//! | `queue/hearing` | the watchers of a lease are notified of its end, but its queue is not |
//! | `queue/sweeping` | a lease of a queue is over, but has not been ended |
//! | `session/opened` | a session has no timer yet; it is dropped |
//! | `session/over` | a session is over, but still has its leases |
//! | `session/winding` | some of its leases have been ended |
//!
//! A panic at these points leaves the key held until the lease's deadline, as a holder that crashes
//! does. If the manager or a session renews the lease, the key is held until that ends.
//!
//! | point | state at that point |
//! |---|---|
//! | `grant/published`, `release/before` | the lease is held, but has no guard |
//! | `renew/after`, unless the guard is dropped | the lease is renewed, but its guard is stale |
//! | `rebuild/published`, in an upgrade | as above |
//! | `handover/granted` | the lease is granted, but its waiter is not notified; it stays next |
//! | `cancel/leaving`, after a grant to that waiter | as above |
//! | `cancel/returning` | the future is about to give back a lease |
//!
//! The other points cost time, tokens or a count:
//!
//! - `wheel/turning`: the position is stored, but no slot is taken. The next turn scans all cells
//!   of the shard.
//! - `wheel/looked`: a cell is visited, but not moved. `wheel/moved`: it is moved, but not visited
//!   again. Both cost the same scan, and another visit.
//! - `driver/turning`: the driver is about to turn the wheel. `driver/sleeping`: it has announced
//!   its sleep. It continues after 50 ms.
//! - `handover/popped`: the waiter has left the queue, but `Stats::waited` does not count it.
//! - `queue/issued`: a lease that is not plain has its token, but is stored nowhere. The token is
//!   lost.
//! - `reservation/renewing`: the authority lease is about to be renewed. The next try comes after
//!   200 ms.
//! - `reservation/reserved`: a block is reserved, but not in use. Its tokens and 200 ms are lost.
//!
//! Two kinds of code have no points. A panic during the unwinding of another one ends the process.
//! And a panic between an atomic operation and the ordinary stores that belong to it (the top of a
//! free list, the counts) would break the table; but nothing there can panic.

/// All points.
#[cfg(all(feature = "failpoints", not(any(tenure_loom, tenure_shuttle))))]
pub const POINTS: &[&str] = &[
    "cancel/leaving",
    "cancel/left",
    "cancel/returning",
    "cells/taken",
    "driver/sleeping",
    "driver/turning",
    "grant/filled",
    "grant/published",
    "handover/granted",
    "handover/popped",
    "handover/settled",
    "handover/waking",
    "kill/finished",
    "kill/killed",
    "kill/unlinked",
    "rebuild/begun",
    "rebuild/copied",
    "rebuild/published",
    "queue/emptied",
    "queue/hearing",
    "queue/taken",
    "queue/taking",
    "queue/issued",
    "queue/sweeping",
    "release/before",
    "release/unlinked",
    "renew/after",
    "renew/before",
    "reservation/renewing",
    "reservation/reserved",
    "resize/copied",
    "resize/done",
    "resize/frozen",
    "resize/growing",
    "resize/published",
    "resize/shrinking",
    "session/opened",
    "session/over",
    "session/winding",
    "wait/marked",
    "wait/parking",
    "wait/queued",
    "wheel/looked",
    "wheel/moved",
    "wheel/registering",
    "wheel/turning",
];

/// A point of that name.
macro_rules! failpoint {
    ($name:literal) => {
        #[cfg(all(feature = "failpoints", not(any(tenure_loom, tenure_shuttle))))]
        $crate::sync::failpoint::reached($name);
    };
}

pub(crate) use failpoint;

#[cfg(all(feature = "failpoints", not(any(tenure_loom, tenure_shuttle))))]
pub(crate) fn reached(name: &'static str) {
    fail::fail_point!(name);
}
