//! The calls of a holder whose lock has left, and the *verdicts* (the replies) that it waits for.

use std::collections::BTreeMap;
use std::fmt;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::queue::LockName;
use crate::sync::wake::wake_one;
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Mode, OwnerId, Tick};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Check,
    Renew(Duration),
    Weaken(Mode),
    /// Leaves one hold. It is `unclean` if a panic has dropped its guard.
    Release {
        unclean: bool,
    },
    /// The session has ended, and with it its holds.
    Close {
        unclean: bool,
    },
    /// The guard is given up, and its lock stays.
    Detach,
    /// Like a check, but it is answered when the lease is durable. A shard without a journal
    /// promises no time.
    Durable,
    Prepare,
    Commit,
    Abort(Option<OwnerId>),
    /// The first of these steps, and the one behind the last.
    Rollback(u64, u64),
}

/// The holder that the lock belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Member {
    /// A guard with the number of its hold, or a session without an id, with `BY_TOKEN`. It
    /// follows the lease through a transfer.
    Guard(u64),
    /// A holder without an id, which loses the lock by a transfer.
    Owner,
    Session(HolderId),
    Transaction {
        id: HolderId,
        ttl: Duration,
        age: Option<u64>,
    },
}

/// A node, and the version of an owner's interventions there before a check of a transaction's
/// lock. As long as a check of one lock gives the same stamp, no other lock with that stamp has
/// ended early or left (`lease/interventions.rs`).
pub(crate) type Stamp = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Over,
    Aborted(Option<OwnerId>),
    /// No verdict has come in time. The call may still take effect.
    Unanswered,
}

impl Failure {
    /// Of several failures, the one with the lowest number is reported.
    fn precedence(self) -> u8 {
        match self {
            Self::Aborted(_) => 0,
            Self::Over => 1,
            Self::Unanswered => 2,
        }
    }
}

/// The combined result of several calls.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// The first tick at which one of the locks that are in force may end.
    pub(crate) until: Tick,
    pub(crate) failed: Vec<(LockName, Failure)>,
    /// A receiver has said `Verdict::Later`. So the calls get through, and the holder is to try
    /// again, not to go elsewhere.
    pub(crate) was_put_off: bool,
    /// The locks of checks, each with the tick until which it is safe. It has a stamp if all its
    /// pieces have the same.
    pub(crate) checked: BTreeMap<LockName, (Tick, Option<Stamp>)>,
}

impl Outcome {
    /// The most significant failure, if there is one.
    #[inline(never)]
    pub(crate) fn result(&self) -> Result<Tick, (LockName, Failure)> {
        match self
            .failed
            .iter()
            .min_by_key(|(_, failure)| failure.precedence())
        {
            Some(&worst) => Err(worst),
            None => Ok(self.until),
        }
    }
}

/// The verdicts for the calls of one request. No other lock is taken under its mutex.
pub(crate) struct Answers(Mutex<State>);

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers").finish_non_exhaustive()
    }
}

struct State {
    /// The calls without a verdict, and one more while calls are added.
    open: usize,
    /// Set if the caller no longer waits for those. They count against this lock.
    given_up: Option<LockName>,
    outcome: Outcome,
    waker: Option<Waker>,
}

impl Answers {
    #[inline(never)]
    pub(crate) fn new() -> Arc<Self> {
        let outcome = Outcome {
            until: Tick::ENDLESS,
            failed: vec![],
            was_put_off: false,
            checked: BTreeMap::new(),
        };
        Arc::new(Self(Mutex::new(State {
            open: 1,
            given_up: None,
            outcome,
            waker: None,
        })))
    }

    #[inline(never)]
    pub(crate) fn add_one(&self) {
        self.0.lock().open += 1;
    }

    #[inline(never)]
    pub(crate) fn note(&self, lock: LockName, result: Result<Tick, Failure>) {
        let outcome = &mut self.0.lock().outcome;
        match result {
            Ok(until) => outcome.until = outcome.until.min(until),
            Err(failure) => outcome.failed.push((lock, failure)),
        }
    }

    pub(crate) fn note_later(&self) {
        self.0.lock().outcome.was_put_off = true;
    }

    pub(crate) fn note_check(&self, lock: LockName, until: Tick, stamp: Option<Stamp>) {
        let checked = &mut self.0.lock().outcome.checked;
        let (known_until, known_stamp) = checked.entry(lock).or_insert((until, stamp));
        *known_until = until.min(*known_until);
        if *known_stamp != stamp {
            *known_stamp = None;
        }
    }

    #[inline(never)]
    pub(crate) fn finish_one(&self) {
        let mut state = self.0.lock();
        debug_assert!(state.open > 0, "each call finishes once");
        state.open -= 1;
        let waker = if state.open == 0 {
            state.waker.take()
        } else {
            None
        };
        drop(state);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }

    /// Counts the verdicts that are missing against that lock, and waits for them no longer.
    #[inline(never)]
    pub(crate) fn give_up(&self, lock: LockName) {
        let mut state = self.0.lock();
        state.given_up = Some(lock);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }

    /// `None` while a verdict is missing, unless the wait is given up.
    pub(crate) fn outcome(&self) -> Option<Outcome> {
        let state = self.0.lock();
        let given_up = state.given_up;
        if state.open == 0 {
            return Some(state.outcome.clone());
        }
        drop(state);
        given_up.map(|lock| self.outcome_so_far(lock))
    }

    /// The verdicts so far. A missing verdict counts as a failure of that lock.
    pub(crate) fn outcome_so_far(&self, lock: LockName) -> Outcome {
        let state = self.0.lock();
        let mut outcome = state.outcome.clone();
        if state.open > 0 {
            outcome.failed.push((lock, Failure::Unanswered));
        }
        outcome
    }

    #[inline(never)]
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Outcome> {
        // Cloning and dropping a waker runs user code, which must not happen under the lock.
        let waker = context.waker().clone();
        let old = self.0.lock().waker.replace(waker);
        drop(old);
        self.outcome().map_or(Poll::Pending, Poll::Ready)
    }
}
