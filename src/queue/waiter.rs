//! A waiter: one acquisition in a key's queue or in a space, and its answer.
//!
//! The queue and the caller each have a reference to it. It gets its answer (`answer.rs`), and
//! leaves its queue, only under the lock of that queue.
//!
//! - *A caller gives up* against *a grant*. If the caller locks the queue first, the grant goes to
//!   the next waiter. If the grant does, the caller finds the lease, and releases it.
//! - *A reuse* against *a late reference*. A thread keeps some waiters, so that a wait
//!   allocates nothing. The thread of the grant, or a search, may still have a reference to one.
//!   `Arc::get_mut` fails then, and otherwise acquires what those threads have released.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

use super::answer::WaiterAnswer;
use super::{AcquireRequest, Acquired, LeaseOptions, PlainRequest, SessionOfSet, WaitPolicy};
use crate::error::AcquireError;
use crate::sync::{Arc, AtomicU32, AtomicU64, MODELLED, Ordering};
use crate::table::SlotInSession;
use crate::types::{Key, Mode, Timestamp};

/// A thread keeps this many waiters besides the last one: readers are granted a key together.
const EARLIER_SPARES: usize = 15;

thread_local! {
    /// Each spare has a request as in [`Waiter::spare`], and no waker.
    static LAST_SPARE: Cell<Option<Arc<Waiter>>> = const { Cell::new(None) };
    static SPARES: RefCell<Vec<Arc<Waiter>>> = const { RefCell::new(Vec::new()) };
}

/// The result of an acquisition that may wait.
#[derive(Debug)]
pub(crate) enum EnterResult {
    Granted(Acquired),
    Waiting(Arc<Waiter>),
}

/// One acquisition that waits.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) request: AcquireRequest,
    pub(crate) hash: u64,
    /// When it joined the queue.
    pub(crate) since: Timestamp,
    /// Its number in the queue. Written under the queue's lock.
    pub(super) number: AtomicU64,
    /// The kind of the mode that an upgrader had when it joined, plus one. Written like `number`.
    pub(super) held_kind: AtomicU32,
    /// It asks for a new lease without options or a session.
    pub(crate) is_plain: bool,
    /// It is made by [`spare`](Self::spare).
    is_reusable: bool,
    /// The record of the `acquire_all` that waits.
    pub(crate) set: Option<SlotInSession>,
    /// The session of that set. Written under the queue's lock, while the waiter is there.
    pub(super) session_of_set: SessionOfSet,
    pub(crate) answer: WaiterAnswer,
}

impl Waiter {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn new(request: AcquireRequest, hash: u64, since: Timestamp) -> Arc<Self> {
        Arc::new(Self {
            is_plain: request.is_bare() && request.upgrade.is_none(),
            request,
            hash,
            since,
            number: AtomicU64::new(0),
            held_kind: AtomicU32::new(0),
            is_reusable: false,
            set: None,
            session_of_set: SessionOfSet::new(),
            answer: WaiterAnswer::new(),
        })
    }

    /// The waiter of a request without a session, a transaction or a stored name, perhaps for a
    /// `set`. It has its waker from the start.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn spare(
        (plain, mode, waits): (&PlainRequest, Mode, WaitPolicy),
        (options, reentrant): (Option<&LeaseOptions>, bool),
        set: Option<SlotInSession>,
        (hash, since): (u64, Timestamp),
        waker: Option<Waker>,
    ) -> Arc<Self> {
        let last = LAST_SPARE.try_with(Cell::take).ok().flatten();
        let mut waiter = last.unwrap_or_else(Self::earlier_spare);
        let own = loop {
            match Arc::get_mut(&mut waiter) {
                Some(own) => break own,
                None => waiter = Self::earlier_spare(),
            }
        };
        own.request.plain = *plain;
        own.request.mode = mode;
        own.request.waits = waits;
        own.request.reentrant = reentrant;
        if options.is_some() || !own.is_plain {
            own.set_options(options);
        }
        own.set = set;
        own.hash = hash;
        own.since = since;
        own.answer.reset(waker);
        waiter
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn set_options(&mut self, options: Option<&LeaseOptions>) {
        self.request.options = options.copied().unwrap_or_default();
        self.request.unwinding = std::thread::panicking();
        self.is_plain = options.is_none();
    }

    #[cold]
    #[inline(never)]
    fn earlier_spare() -> Arc<Self> {
        if let Ok(Some(spare)) = SPARES.try_with(|spares| spares.borrow_mut().pop()) {
            return spare;
        }
        let request = AcquireRequest::plain(PlainRequest::blank(Key::from_raw(0)));
        let mut waiter = Self::new(request, 0, Timestamp::ZERO);
        if let Some(own) = Arc::get_mut(&mut waiter) {
            own.is_reusable = true;
        }
        waiter
    }

    /// Drops the caller's reference to a waiter whose answer it has taken.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn recycle(self: Arc<Self>) {
        // Under a model checker, a spare waiter would outlive the execution that has made it.
        if !MODELLED
            && self.is_reusable
            && self.session_of_set.get().is_none()
            && let Ok(Some(earlier)) = LAST_SPARE.try_with(|last| last.replace(Some(self)))
        {
            earlier.keep();
        }
    }

    #[cold]
    #[inline(never)]
    fn keep(self: Arc<Self>) {
        let _ = SPARES.try_with(|spares| {
            let mut spares = spares.borrow_mut();
            if spares.len() < EARLIER_SPARES {
                spares.push(self);
            }
        });
    }

    /// A waiter with a copy of the request. Unlike [`new`](Self::new), this is not inlined.
    #[inline(never)]
    pub(crate) fn for_request(request: &AcquireRequest, hash: u64, since: Timestamp) -> Arc<Self> {
        Self::new(request.clone(), hash, since)
    }

    #[inline]
    pub(crate) fn key(&self) -> Key {
        self.request.plain.key
    }

    /// Its number in the queue.
    #[inline]
    pub(crate) fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    /// The record of its set, unless it waits in the session of that set. A lease that is granted
    /// to it belongs to this record.
    #[inline]
    pub(crate) fn record(&self) -> Option<SlotInSession> {
        self.set.filter(|_| self.session_of_set.get().is_none())
    }

    /// Takes the answer. If there is none yet, the context's task is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Result<Acquired, AcquireError>> {
        std::task::ready!(self.poll_answered(context));
        self.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Ready if there is an answer, which stays where it is. If there is none yet, the context's
    /// task is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn poll_answered(&self, context: &Context<'_>) -> Poll<()> {
        self.answer.poll(context)
    }

    /// The lease that was granted, if the caller has not taken it yet.
    #[inline]
    pub(crate) fn untaken(&self) -> Option<Acquired> {
        self.answer.untaken()
    }

    /// Whether there is an answer, taken or not.
    pub(crate) fn is_answered(&self) -> bool {
        self.answer.is_given()
    }

    /// Takes the waker, to be woken although there is no answer. A new poll shows that the task is
    /// still there.
    pub(crate) fn ask(&self) -> Option<Waker> {
        self.answer.take_waker()
    }

    /// Takes the answer, if there is one that was not taken before.
    #[inline]
    pub(crate) fn take(&self) -> Option<Result<Acquired, AcquireError>> {
        self.answer.take()
    }

    /// Takes the answer if it is an error.
    pub(crate) fn take_error(&self) -> Option<AcquireError> {
        self.answer.take_error()
    }

    /// Sets the answer, and adds the waker to `wakes`.
    #[inline(never)]
    pub(crate) fn answer_into(
        &self,
        result: Result<Acquired, AcquireError>,
        wakes: &mut Vec<Waker>,
    ) {
        if let Some(waker) = self.answer.give(result) {
            wakes.push(waker);
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
