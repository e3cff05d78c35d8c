//! The engine's side of a reservation: when it may grant, and which tokens.
//!
//! # How tokens keep rising across a restart
//!
//! A reservation hands out *blocks* of tokens. Its backend stores the last token of a block before
//! any token of it is granted. So a process that starts later gets a block above all tokens that
//! were ever granted. The functions of this path, in order:
//!
//! 1. An engine with a reservation starts closed ([`AuthorityHandler::start_closed`]): it grants
//!    nothing.
//! 2. The keeper (`keeper.rs`) wins the *authority*, the right to grant the keys, and reserves a
//!    block.
//! 3. [`AuthorityHandler::open_to_grants`] raises the table's tokens to that block, and begins the
//!    term.
//! 4. When half of the block is granted, an operation calls `want_block` (`after_op.rs`). The
//!    keeper reserves the next block, and [`AuthorityHandler::add_block`] allows its tokens. If
//!    another client has been handed tokens in between, [`AuthorityHandler::change_block`] goes on
//!    with the new block.
//! 5. While the keeper renews the authority, [`AuthorityHandler::extend_limit`] moves the end of
//!    the term.
//! 6. If the authority is lost or given up, [`AuthorityHandler::close_to_grants`] ends all grants,
//!    and all leases expire with the term (`lapse.rs`). After the authority has been won again,
//!    step 3 follows.
//!
//! # The bounds on grants
//!
//! There are two bounds. The *limit* is a point in time (`ticks/term.rs`): nothing is granted or
//! confirmed after it. The *allowance* is the last token of the block (`table/token_limit.rs`). A
//! fast path that reaches either bound leaves the decision to a slow one, so a grant pays for
//! neither.
//!
//! A thread may pass the check of the limit, be delayed, and publish its grant after the limit. Its
//! lease is not live then, because its term has lapsed. The table is shut soon after, and then this
//! can't happen any more.

mod handler;
mod keeper;
mod lapse;
mod term;

use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

pub(super) use self::handler::AuthorityHandler;
#[cfg(feature = "tokio")]
pub(crate) use self::keeper::run_round_within;
use self::keeper::{InstalledKeeperHooks, KeeperHooks};
pub(crate) use self::keeper::{Keeper, KeeperThread, end, maintain, run_round_in_waker};
pub(super) use self::term::TermHandler;
use super::hooks::HookSlot;
use crate::queue::{AcquireRequest, WaitPolicy};
use crate::reservation::{self, Block, ReservationError, Standing};
use crate::sync::facade::thread::Thread;
use crate::sync::task::TaskSlot;
#[cfg(feature = "tracing")]
use crate::sync::wake::call_each;
use crate::sync::wake::{Postponed, postpone};
use crate::sync::{AtomicBool, AtomicU64, Ordering, facade};
use crate::types::Tick;

/// The state of an engine's reservation, if it has one.
pub(crate) struct AuthorityState {
    hooks: HookSlot<dyn KeeperHooks>,
    /// There is a reservation. Never reset, so that a thread that only reads it needs no lock.
    exists: AtomicBool,
    /// Calls the backend. A thread holds this lock while it does the keeper's work.
    keeper: Mutex<Option<Keeper>>,
    /// The thread that holds that lock.
    maintained_by: Mutex<Option<ThreadId>>,
    /// The keeper's own thread, if it has one.
    thread: OnceLock<Thread>,
    /// Its task, on a paused clock of Tokio.
    pub(super) task: TaskSlot,
    /// [`wake`](Self::wake) was called since the keeper's thread last began a round.
    woken: AtomicBool,
    /// Half of the block is granted, and the next one is wanted.
    wants_block: AtomicBool,
    state: Mutex<AuthorityStatus>,
    changed: Condvar,
    /// The authority is back, or there is another block. The acquisitions that wait for it have not
    /// been served yet.
    is_back: AtomicBool,
    /// The manager has resigned. A copy of `state.resigns`, for threads that hold the lock of a
    /// queue.
    has_resigned: AtomicBool,
    /// Another manager had the authority when this one last asked for it.
    is_elsewhere: AtomicBool,
    /// The last token of the last block. A copy of the one in `state`, for the same threads.
    last_token: AtomicU64,
    /// The tick of the next alarm for the end of a term.
    alarm: AtomicU64,
    /// Held while all leases are ended, and while a term begins. It comes before the locks of
    /// queues.
    ending: crate::sync::Mutex<()>,
}

impl Default for AuthorityState {
    fn default() -> Self {
        Self {
            hooks: HookSlot::new(),
            exists: AtomicBool::default(),
            keeper: Mutex::default(),
            maintained_by: Mutex::default(),
            thread: OnceLock::new(),
            task: TaskSlot::default(),
            woken: AtomicBool::default(),
            wants_block: AtomicBool::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
            is_back: AtomicBool::default(),
            has_resigned: AtomicBool::default(),
            is_elsewhere: AtomicBool::default(),
            last_token: AtomicU64::default(),
            alarm: AtomicU64::new(Tick::ENDLESS.0),
            ending: crate::sync::Mutex::new(()),
        }
    }
}

#[derive(Debug, Default)]
struct AuthorityStatus {
    is_open: bool,
    resigns: bool,
    block: Option<Block>,
    blocks: u64,
    terms: u64,
    error: Option<ReservationError>,
}

impl AuthorityStatus {
    fn standing(&self, remaining: Option<Duration>) -> Standing {
        let authority = match remaining {
            _ if self.resigns => reservation::Authority::Resigned,
            _ if !self.is_open => reservation::Authority::Without,
            None => reservation::Authority::Unlimited,
            Some(Duration::ZERO) => reservation::Authority::Without,
            Some(remaining) => reservation::Authority::For(remaining),
        };
        Standing {
            authority,
            block: self.block,
            blocks: self.blocks,
            terms: self.terms,
            error: self.error.clone(),
        }
    }
}

/// Exclusive use of the keeper. The wakers of the operations that run meanwhile are called when the
/// keeper is free again.
struct Maintenance<'a> {
    keeper: MutexGuard<'a, Option<Keeper>>,
    maintained_by: &'a Mutex<Option<ThreadId>>,
    /// The last field, and so dropped after the lock of the keeper.
    _postponed: Postponed,
}

impl Drop for Maintenance<'_> {
    fn drop(&mut self) {
        *self.maintained_by.lock() = None;
    }
}

impl AuthorityState {
    /// Takes on the reservation of an engine that is being built.
    pub(crate) fn install(&self, keeper: Keeper) {
        self.hooks.install(&InstalledKeeperHooks);
        *self.keeper.lock() = Some(keeper);
        self.exists.store(true, Ordering::Release);
    }

    /// Waits until no other thread uses the keeper. `None` if this thread uses it already: it is in
    /// a call of the backend, which has called the manager.
    #[inline(never)]
    fn maintain(&self) -> Option<Maintenance<'_>> {
        let me = thread::current().id();
        if *self.maintained_by.lock() == Some(me) {
            return None;
        }
        let keeper = self.keeper.lock();
        *self.maintained_by.lock() = Some(me);
        Some(Maintenance {
            keeper,
            maintained_by: &self.maintained_by,
            _postponed: postpone(),
        })
    }

    fn set_thread(&self, thread: Thread) {
        // There is one keeper thread, which calls this once.
        let _ = self.thread.set(thread);
    }

    /// Wakes the keeper's thread, so that it checks what there is to do.
    #[inline(never)]
    pub(crate) fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
        self.task.wake();
    }

    /// Whether this is the keeper's thread, in a waker that it has called. If the waker blocks, the
    /// keeper goes on from there.
    #[inline(never)]
    pub(super) fn is_keeper_thread(&self) -> bool {
        let Some(keeper) = self.thread.get() else {
            return false;
        };
        let is_keeper = keeper.id() == facade::thread::current().id();
        // In a call of the backend, the round is under way.
        is_keeper && *self.maintained_by.lock() != Some(thread::current().id())
    }

    /// Called by the keeper's thread before each round: the round sees all earlier requests.
    fn start_round(&self) {
        self.woken.swap(false, Ordering::AcqRel);
    }

    /// Whether there may be something to do that the last round has not seen.
    fn is_woken(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    #[cold]
    pub(super) fn want_block(&self) {
        if !self.wants_block.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    fn wants_block(&self) -> bool {
        self.wants_block.load(Ordering::Acquire)
    }

    #[inline(never)]
    fn is_resigning(&self) -> bool {
        self.state.lock().resigns
    }

    pub(super) fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::Acquire)
    }

    /// Whether the manager has the authority, or tries to get it.
    pub(super) fn campaigns(&self) -> bool {
        self.exists.load(Ordering::Acquire) && !self.has_resigned()
    }

    /// Stores the result of the last call of the backend.
    #[inline(never)]
    fn record_result(&self, error: Option<ReservationError>) {
        #[cfg(feature = "tracing")]
        call_each(error.iter().cloned().collect(), |error| {
            tracing::warn!(target: "tenure", %error, "reservation");
        });
        let elsewhere = matches!(error, Some(ReservationError::Held { .. }));
        self.is_elsewhere.store(elsewhere, Ordering::Release);
        self.state.lock().error = error;
    }

    #[inline(never)]
    pub(crate) fn error(&self) -> Option<ReservationError> {
        self.state.lock().error.clone()
    }

    /// Notes that the tokens of one more block may be granted. They are allowed in the table
    /// already.
    #[inline(never)]
    fn add(&self, block: Block, is_term: bool) {
        let mut state = self.state.lock();
        state.block = Some(block);
        state.blocks += 1;
        state.terms += u64::from(is_term);
        drop(state);
        self.last_token.store(block.last().get(), Ordering::Release);
        self.is_back.store(true, Ordering::Release);
    }

    /// Whether a new acquisition waits for the authority, if the manager has none. While another
    /// manager has the authority, only an acquisition with [`WaitPolicy::Always`] waits: the others
    /// should ask the other manager.
    pub(super) fn is_awaited_by(&self, request: &AcquireRequest) -> bool {
        let elsewhere = self.is_elsewhere.load(Ordering::Acquire);
        let waits = match request.waits {
            WaitPolicy::Always => true,
            WaitPolicy::ForAll | WaitPolicy::ForNoSlot => !elsewhere,
            WaitPolicy::ForKey => false,
        };
        waits && self.campaigns()
    }
}

/// The default size of a block: 18 seconds of grants, at the highest rate that one key can reach.
pub(crate) const DEFAULT_TOKENS: NonZeroU64 = NonZeroU64::new(1 << 30).unwrap();
