//! The answer to a waiting acquisition, and the waker of its task.
//!
//! | state | next state | by |
//! |---|---|---|
//! | `WAITING` | `GRANTED`, `REFUSED` | the thread that frees the key, or refuses the waiter |
//! | `GRANTED`, `REFUSED` | `TAKEN` | the caller |
//!
//! The state leaves `WAITING` under the mutex, which guards the waker and the error. A lease is in
//! atomic words, so that its caller takes it without the mutex.
//!
//! - *A poll* against *an answer*. If the poll has the mutex first, the answer takes its waker. If
//!   the answer has it first, the poll finds the new state.
//! - *The words of a lease* are stored before `GRANTED` (`Release`), and loaded after it
//!   (`Acquire`). Only the first answer counts, so they don't change afterwards.

use std::task::{Context, Poll, Waker};

use super::Acquired;
use crate::error::AcquireError;
use crate::sync::{AtomicU32, AtomicU64, Mutex, MutexGuard, Ordering, wake};
use crate::table::Handle;
use crate::types::{Tick, Token};

const WAITING: u32 = 0;
const GRANTED: u32 = 1;
const REFUSED: u32 = 2;
const TAKEN: u32 = 3;

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct WaiterAnswer {
    state: AtomicU32,
    lease: [AtomicU64; 4],
    locked: Mutex<AnswerMailbox>,
}

#[derive(Debug, Default)]
struct AnswerMailbox {
    /// `None` unless it waits.
    waker: Option<Waker>,
    error: Option<AcquireError>,
}

impl WaiterAnswer {
    #[inline]
    pub(super) fn new() -> Self {
        Self {
            state: AtomicU32::new(WAITING),
            lease: std::array::from_fn(|_| AtomicU64::new(0)),
            locked: Mutex::default(),
        }
    }

    /// Makes one that is new or taken wait again, with that waker.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn reset(&mut self, waker: Option<Waker>) {
        self.state = AtomicU32::new(WAITING);
        let locked = self.locked.get_mut();
        debug_assert!(locked.waker.is_none() && locked.error.is_none());
        // The old waker is `None`. An assignment would still test it, in order to drop it.
        std::mem::forget(std::mem::replace(&mut locked.waker, waker));
    }

    /// Locks it, unless it has its answer.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn lock_waiting(&self) -> Option<MutexGuard<'_, AnswerMailbox>> {
        let locked = self.locked.lock();
        (self.state.load(Ordering::Relaxed) == WAITING).then_some(locked)
    }

    /// Answers with a lease. The caller wakes the returned waker, when it holds no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant(&self, acquired: Acquired) -> Option<Waker> {
        let mut locked = self.lock_waiting()?;
        let Handle { location, state } = acquired.handle;
        let words = [location, state, acquired.token.0, acquired.deadline.0];
        for (word, value) in self.lease.iter().zip(words) {
            word.store(value, Ordering::Relaxed);
        }
        self.state.store(GRANTED, Ordering::Release);
        locked.waker.take()
    }

    /// Sets the answer. The caller wakes the returned waker, when it holds no lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn give(&self, result: Result<Acquired, AcquireError>) -> Option<Waker> {
        let error = match result {
            Ok(acquired) => return self.grant(acquired),
            Err(error) => error,
        };
        let mut locked = self.lock_waiting()?;
        locked.error = Some(error);
        self.state.store(REFUSED, Ordering::Relaxed);
        locked.waker.take()
    }

    /// Ready if there is an answer, which stays where it is. If there is none yet, the context's
    /// task is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if self.state.load(Ordering::Relaxed) != WAITING {
            return Poll::Ready(());
        }
        // Cloning and dropping a waker runs user code, which must not happen under the lock. So it
        // is declared before the guard. It is dropped before the answer is taken, which a panic
        // would lose.
        let mut waker = Some(context.waker().clone());
        let Some(mut locked) = self.lock_waiting() else {
            return Poll::Ready(());
        };
        std::mem::swap(&mut locked.waker, &mut waker);
        Poll::Pending
    }

    /// The lease that was granted, if the caller has not taken it yet.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn untaken(&self) -> Option<Acquired> {
        if self.state.load(Ordering::Acquire) != GRANTED {
            return None;
        }
        let word = |index: usize| self.lease[index].load(Ordering::Relaxed);
        Some(Acquired {
            handle: Handle {
                location: word(0),
                state: word(1),
            },
            token: Token(word(2)),
            deadline: Tick(word(3)),
        })
    }

    /// Takes the answer, if it is a lease that `is_selected` picks. No other thread may take it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take_if(&self, is_selected: impl FnOnce(&Acquired) -> bool) -> Option<Acquired> {
        let acquired = self.untaken().filter(is_selected)?;
        self.state.store(TAKEN, Ordering::Relaxed);
        Some(acquired)
    }

    /// Whether there is an answer, taken or not.
    pub(super) fn is_given(&self) -> bool {
        self.lock_waiting().is_none()
    }

    /// Takes the waker, if there is no answer yet.
    pub(super) fn take_waker(&self) -> Option<Waker> {
        self.locked.lock().waker.take()
    }

    /// Takes the answer, if there is one that was not taken before.
    #[inline]
    pub(super) fn take(&self) -> Option<Result<Acquired, AcquireError>> {
        let mut locked = self.locked.lock();
        let answer = match locked.error.take() {
            Some(error) => Err(error),
            None => Ok(self.untaken()?),
        };
        self.state.store(TAKEN, Ordering::Relaxed);
        Some(answer)
    }

    /// Takes the answer if it is an error.
    pub(super) fn take_error(&self) -> Option<AcquireError> {
        let mut locked = self.locked.lock();
        let error = locked.error.take()?;
        self.state.store(TAKEN, Ordering::Relaxed);
        Some(error)
    }
}

/// A search for a cycle may have the last reference to a waiter. Its waker is user code, and the
/// search has postponed such code.
impl Drop for WaiterAnswer {
    fn drop(&mut self) {
        if let Some(waker) = self.locked.get_mut().waker.take() {
            wake::drop_unless_postponed(waker);
        }
    }
}
