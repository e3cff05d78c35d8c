//! Histories of real runs, checked for linearizability: does every answer that was given have an
//! explanation by operations that happen one after the other, each between its call and its return?
//!
//! Threads and tasks do at random what holders do, on clocks that run and on one that another
//! thread moves, and note the call and the return of each operation, with readings of the manager's
//! clock around it. (Some are held up between their own reading and what they do with it.) Each key
//! is an object of its own, and so is its history, since linearizability is local. It is checked
//! against a specification in the manner of the Jepsen suite for Hazelcast's locks: an owner-aware
//! mutex, a reentrant one, a fenced one, a reentrant fenced one; and one with all modes, upgrades
//! and downgrades. All of them have leases that expire, renewals, releases by guard and by token,
//! look-ups, revocations, sessions, lock-delays, minimum holds, and a queue (`spec.rs`). Snapshots
//! and checkpoints of the whole manager are taken meanwhile: what one says of a key is an operation
//! on that key too. Transactions over positions and ranges have a specification of their own
//! (`ranges.rs`).
//!
//! `TENURE_HISTORIES=50 cargo test --release --test histories -- --nocapture` checks fifty times as
//! many. A workload goes on until enough of what it is about has happened, however long that takes,
//! and prints what there was of it.
//!
//! # The checker
//!
//! `todc-utils`: the algorithm of Wing and Gong with the cache of Lowe (states that were tried with
//! the same operations done are not tried again), in two short files that one can read, without
//! dependencies. The other candidate, `stateright`'s `LinearizabilityTester`, is kept by more
//! people, but has no such cache: a bad history of 17 operations by four processes took it 1.8 s,
//! and `todc-utils` 0.1 ms; one of 41 took that 0.4 ms, and the other was given up on. It also
//! wants one answer from the specification for each operation under way, where here an unknown
//! outcome has two; and it brings a model checker with a web server along.
//!
//! The checker takes deterministic specifications, so each choice is an operation of its own that
//! may be left out: that of a waiter that gave up and may have been granted the key first, for
//! instance (`Need` in `spec.rs`).
//!
//! # Time
//!
//! Expiry is no operation: no process calls it, and it has no answer. Instead the state has a lower
//! bound of the clock. Each operation knows a reading from before its call, and one from after its
//! return. It happens at some time between these, and not before the time of the operations that
//! have happened already. It takes the earliest time that allows its answer. An answer that says
//! that a lease is in force needs a time before the deadline. An answer that says that it is over,
//! or that grants the key to another owner, needs a time not before the deadline. Taking the
//! earliest time loses nothing, since a later time allows less to the operations that follow. If
//! that time is after what the clock said at the return, the answer has no explanation in this
//! place.
//!
//! Deadlines are those that the manager has told, and are compared with the time, to the
//! nanosecond. A deadline that was told must lie at least a TTL after the reading before the call,
//! and at most one and two ticks after that at the return, unless it was later already.
//!
//! So the encoding can't hide
//!
//! - a double grant (I1): of two leases in conflict, one is granted while the other stands in the
//!   state, and only its deadline, a release, a revocation or the end of its session takes it from
//!   there. Each of these is an operation that was seen, or a time that the clock has to have
//!   reached by the return of the grant;
//! - a falling token (I2): the state has the last one, and a grant needs a greater one;
//! - an early end (I3): an answer that a lease is over needs a time not before its deadline, and
//!   fails if the clock had not reached that deadline by the return;
//! - a resurrection (I4): the time never goes back. Once an answer has said that a lease is over,
//!   or its deadline has gone by at the call of any earlier operation, no time is left for an
//!   answer that it is in force;
//! - a renewal that isn't kept (I5): it moves the deadline in the state, and all of the above goes
//!   by that;
//! - an operation on another's lease (I6): leases are named by their tokens, in the state too;
//! - a key that is granted during a lock-delay, or a lock-delay that is longer than by two ticks of
//!   rounding: the state has until when, at least and at the most;
//! - a lease, a waiter or a lock-delay that a list of holders, a snapshot or a checkpoint lacks, or
//!   has too much: what it tells has to be all that the state has;
//! - a waiter out of turn (I7), as far as it shows: the first poll of a task puts it in the queue,
//!   so its place is known to lie between the call and the end of that poll. The place of a blocked
//!   thread lies anywhere until it returns. No acquisition is granted the key past the head of the
//!   queue.
//!
//! # Unknown outcomes
//!
//! - An acquisition that gave up, by its time or since its future was dropped, is in the queue
//!   until then at the most. It may have been granted the key in the meantime, and passed it on.
//!   Its token is unknown, but lies between those before and after it. It becomes known if another
//!   operation sees it.
//! - An acquisition that waits may have been granted leases that were over before it looked: then
//!   it joined the queue once more. Their tokens are unknown in the same way.
//! - An acquisition in a session may have been granted a lease that ended with the session before
//!   it looked. It also leaves the queue with its session, even if it gives up before it hears of
//!   that.
//! - Now and then a process goes away before it has heard the answer. Such an operation happens at
//!   any time after its call, or never: at the end of the history all of them may be left out.
//! - A guard that goes out of scope releases the lease, or finds it over, and says nothing.
//!
//! # What is not checked
//!
//! That an expired lease passes on in time (I8): a lease may be over in the state for as long as it
//! likes. That a waiter's TTL counts from the grant and not from its call: the reading from which
//! it counts is not known. What lies between keys: that `acquire_all` holds all of its keys at one
//! time, that a session ends for all of its leases at once. That a revocation names the first of
//! several leases, and a look-up the last. Two things that aren't linearizable are allowed. As
//! documented, of two operations that end one lease at the same time, a release and a revocation or
//! another release, both may say that they did. And a revocation ends several leases one after the
//! other, so the one that it names may be over by time before the last one is ended.
//!
//! A few histories with many unknown outcomes: their search is given up after a number of steps
//! (`MOST_STEPS` in `spec.rs`). Each workload prints how many of its histories are undecided for
//! that reason, and fails if it is half of them.
//!
//! How long a checkpoint or a snapshot says that a lease of a session lasts, at the most: the
//! session may be kept alive while it is read.
//!
//! # When it fails
//!
//! It prints the least of the history that still has no explanation (`Unit` in `check.rs` says why
//! what is left out can't have been one), as a timeline with a lane for each process.
//! `deliberate_faults.rs` has bad and good histories made by hand, and tests the minimiser.

mod check;
mod deliberate_faults;
mod history;
mod process;
mod ranges;
mod run;
mod spec;
mod workloads;

/// How many times as many histories as by default.
fn scale() -> u64 {
    let scale = std::env::var("TENURE_HISTORIES").ok();
    scale.map_or(1, |text| {
        text.parse().expect("TENURE_HISTORIES is a number")
    })
}
