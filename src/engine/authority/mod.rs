//! The engine's side of a reservation: when it may grant, and which tokens.
//!
//! # How tokens keep rising across a restart
//!
//! A reservation hands out *blocks* of tokens. Its backend stores the last token of a block before any token
//! of it is granted. So a process that starts later gets a block above all tokens that were ever granted. The
//! functions of this path, in order:
//!
//! 1. An engine with a reservation starts closed ([`Engine::close_at_birth`]): it grants nothing.
//! 2. The keeper (`keeper.rs`) wins the *authority*, the right to grant the keys, and reserves a block.
//! 3. [`Engine::open_to_grants`] raises the table's tokens to that block, and lets leases last until the
//!    authority ends.
//! 4. When half of the block is granted, an operation calls `want_block` (`after_op.rs`). The keeper reserves
//!    the next block, and [`Engine::add_block`] allows its tokens. If another client has been handed tokens in
//!    between, [`Engine::change_block`] goes on with the new block.
//! 5. While the keeper renews the authority, [`Engine::extend_limit`] lets leases last longer, and extends sessions
//!    and transactions (`extensions.rs`).
//! 6. If the authority is lost or given up, [`Engine::close_to_grants`] ends all grants. After the authority
//!    has been won again, step 3 follows.
//!
//! # What keeps an engine from granting too much
//!
//! There are two bounds. The *limit* is a point in time (`ticks.rs`): no lease lasts beyond it, and nothing
//! is granted after it. The *allowance* is the last token of the block (`table/token_limit.rs`). A fast path
//! that reaches either bound leaves the decision to a slow one, so a grant pays for neither.
//!
//! A thread may pass the check of the limit, be delayed, and publish its grant after the limit. Its lease is
//! over by then, because it ends at the limit too. The table is shut soon after, and then this can't happen
//! any more.

mod extensions;
mod keeper;

use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use scopeguard::{ScopeGuard, guard};

use self::extensions::Extensions;
pub(crate) use self::keeper::{Keeper, KeeperThread, end, step, tend};
use super::Engine;
use crate::error::AcquireError;
use crate::queue::{Request, Shortage, WaitPolicy};
use crate::reservation::{self, Block, ReservationError, Standing};
#[cfg(feature = "tracing")]
use crate::sync::wake::call_each;
use crate::sync::wake::{Postponed, postpone, wake_before_blocking};
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::table::Layout;

/// The state of an engine's reservation, if it has one.
#[derive(Debug, Default)]
pub(crate) struct Authority {
    /// There is a reservation. Never reset, so that a thread that only asks needs no lock.
    pub(crate) exists: AtomicBool,
    /// Calls the backend. A thread holds this lock while it does the keeper's work.
    keeper: Mutex<Option<Keeper>>,
    /// The thread that holds that lock.
    tended_by: Mutex<Option<ThreadId>>,
    /// The keeper's own thread, if it has one.
    thread: OnceLock<Thread>,
    /// [`wake`](Self::wake) was called since the keeper's thread last began a step.
    woken: AtomicBool,
    /// Half of the block is granted, and the next one is wanted.
    wants_block: AtomicBool,
    state: Mutex<Status>,
    changed: Condvar,
    /// The authority is back, or there is another block. The acquisitions that wait for it have not been served
    /// yet.
    is_back: AtomicBool,
    /// The manager has resigned. A copy of `state.resigns`, for threads that hold the lock of a queue.
    has_resigned: AtomicBool,
    /// Another manager had the authority when this one last asked for it.
    is_elsewhere: AtomicBool,
    /// The last token of the last block. A copy of the one in `state`, for the same threads.
    last_token: AtomicU64,
    extensions: Extensions,
}

#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) is_open: bool,
    pub(crate) resigns: bool,
    pub(crate) block: Option<Block>,
    pub(crate) blocks: u64,
    pub(crate) terms: u64,
    pub(crate) error: Option<ReservationError>,
}

impl Status {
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

/// Exclusive use of the keeper. The wakers of the operations that run meanwhile are called when the keeper is
/// free again.
pub(crate) struct Tending<'a> {
    pub(crate) keeper: MutexGuard<'a, Option<Keeper>>,
    tended_by: &'a Mutex<Option<ThreadId>>,
    /// The last field, and so dropped after the lock of the keeper.
    _postponed: Postponed,
}

impl Drop for Tending<'_> {
    fn drop(&mut self) {
        *self.tended_by.lock() = None;
    }
}

impl Authority {
    /// Waits until no other thread uses the keeper. `None` if this thread uses it already: it is in a call of
    /// the backend, which has called the manager.
    pub(crate) fn tend(&self) -> Option<Tending<'_>> {
        let me = thread::current().id();
        if *self.tended_by.lock() == Some(me) {
            return None;
        }
        let keeper = self.keeper.lock();
        *self.tended_by.lock() = Some(me);
        Some(Tending {
            keeper,
            tended_by: &self.tended_by,
            _postponed: postpone(),
        })
    }

    pub(crate) fn set_thread(&self, thread: Thread) {
        // There is one keeper thread, which calls this once.
        let _ = self.thread.set(thread);
    }

    /// Wakes the keeper's thread, so that it checks what there is to do.
    pub(crate) fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Whether this is the keeper's thread, in a waker that it has called. If the waker blocks, the keeper goes
    /// on from there.
    pub(crate) fn is_kept_here(&self) -> bool {
        let me = thread::current().id();
        let is_keeper = self.thread.get().is_some_and(|thread| thread.id() == me);
        // In a call of the backend, the step is under way.
        is_keeper && *self.tended_by.lock() != Some(me)
    }

    /// Called by the keeper's thread before each step: what was wanted before is seen in this step.
    fn start_step(&self) {
        self.woken.swap(false, Ordering::AcqRel);
    }

    /// Whether there may be something to do that the last step has not seen.
    fn is_woken(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    #[cold]
    pub(super) fn want_block(&self) {
        if !self.wants_block.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    pub(crate) fn wants_block(&self) -> bool {
        self.wants_block.load(Ordering::Acquire)
    }

    pub(crate) fn is_resigning(&self) -> bool {
        self.state.lock().resigns
    }

    /// Whether the manager has the authority, or tries to get it.
    pub(super) fn campaigns(&self) -> bool {
        self.exists.load(Ordering::Acquire) && !self.has_resigned.load(Ordering::Acquire)
    }

    /// Stores the result of the last call of the backend.
    pub(crate) fn record_result(&self, error: Option<ReservationError>) {
        #[cfg(feature = "tracing")]
        call_each(error.iter().cloned().collect(), |error| {
            tracing::warn!(target: "tenure", %error, "reservation");
        });
        let elsewhere = matches!(error, Some(ReservationError::Held { .. }));
        self.is_elsewhere.store(elsewhere, Ordering::Release);
        self.state.lock().error = error;
    }

    pub(crate) fn error(&self) -> Option<ReservationError> {
        self.state.lock().error.clone()
    }

    /// Notes that the tokens of one more block may be granted. They are allowed in the table already.
    fn add(&self, block: Block, is_term: bool) {
        let mut state = self.state.lock();
        state.block = Some(block);
        state.blocks += 1;
        state.terms += u64::from(is_term);
        drop(state);
        self.last_token.store(block.last().get(), Ordering::Release);
        self.is_back.store(true, Ordering::Release);
    }
}

impl<L: Layout> Engine<L> {
    /// Closes an engine that no other thread has seen yet: it grants nothing until it opens. False if there
    /// is no memory for that.
    pub(crate) fn close_at_birth(&self) -> bool {
        self.time.set_limit(0);
        self.table.shut_at_birth()
    }

    /// Stops all grants until the engine opens again. False if there was no memory to shut the table: then a
    /// delayed thread might still publish a grant.
    pub(crate) fn close_to_grants(&self) -> bool {
        {
            let mut state = self.authority.state.lock();
            state.is_open = false;
            self.time.set_limit(0);
        }
        let shut = self.in_steps(|thread, steps| self.table.shut(thread, steps));
        // An `acquire_all` that has some of its keys must start again, because those leases are from before.
        // One that has none keeps its place in the queue. If a token was issued before the table was shut,
        // its lease is in the session's book by the time that the queue can be locked. So each queue is
        // locked once first.
        for stripe in self.queues.stripes() {
            drop(stripe.lock());
        }
        for session in self.sessions.all() {
            let holds = session.book.lock().leases() > 0;
            if holds {
                self.close_endless(&session);
            }
        }
        shut
    }

    /// All tokens that are granted from now on are above this one.
    pub(crate) fn floor(&self) -> u64 {
        self.table.base()
    }

    /// Opens a closed engine: it grants tokens of `block`, and leases that last until the clock reading
    /// `limit` at the latest. False if the engine stays closed, because there is no memory or because it
    /// resigns.
    pub(crate) fn open_to_grants(&self, block: Block, limit: u64) -> bool {
        if !self.open_table(block) {
            return false;
        }
        let opened = self.extend_limit(limit);
        if !opened {
            // The manager resigns. It may have shut the table before this thread opened it.
            self.close_to_grants();
        }
        opened
    }

    /// Goes on with a block that does not follow on the last one. The authority stands meanwhile, and with it
    /// all leases, renewals and waiters. While the table is shut, a grant is refused as it is when a block is
    /// late. False if there is no memory for it, or if the manager resigns.
    pub(crate) fn change_block(&self, block: Block) -> bool {
        let shut = self.in_steps(|thread, steps| self.table.shut(thread, steps));
        if !shut || !self.open_table(block) {
            return false;
        }
        let resigns = self.authority.is_resigning();
        if resigns {
            // As in `open_to_grants`.
            self.close_to_grants();
        }
        !resigns
    }

    /// Opens a table that is shut, for the tokens of `block`. False if there is no memory for it.
    fn open_table(&self, block: Block) -> bool {
        self.authority.wants_block.store(false, Ordering::Release);
        let bounds = (block.first().get(), block.last().get());
        let opened = self.in_steps(|thread, steps| {
            let watermark = watermark(block);
            self.table.open(thread, steps, bounds, watermark)
        });
        if opened {
            self.authority.add(block, true);
        }
        opened
    }

    /// Why a table that is shut does not grant the token `wanted`.
    pub(super) fn shut_error(&self, wanted: u64, now: u64) -> AcquireError {
        if self.time.authority(now) == Some(Duration::ZERO) {
            return AcquireError::AuthorityLost;
        }
        // The block is being changed. This is read first: if the table is still shut after it, it is the block
        // before.
        let before = self.authority.last_token.load(Ordering::Acquire);
        let (wanted, last) = match self.table.last_allowed() {
            0 => (wanted.max(before + 1), before),
            last => (wanted, last),
        };
        AcquireError::TokensNotReserved { wanted, last }
    }

    /// Blocks until leases may be granted, for that time at most. False if they may not be granted by then.
    pub(crate) fn wait_until_open(&self, timeout: Duration) -> bool {
        let until = Instant::now().checked_add(timeout);
        wake_before_blocking();
        loop {
            // Read without the lock: the clock may be the user's code, which may call the manager.
            let now = self.time.now();
            let mut state = self.authority.state.lock();
            // `is_open` alone is not enough: the limit may have passed, and no thread has closed the engine
            // yet.
            let open = state.is_open && self.time.authority(now) != Some(Duration::ZERO);
            if open || state.resigns {
                return open;
            }
            match until {
                Some(until) => {
                    if self
                        .authority
                        .changed
                        .wait_until(&mut state, until)
                        .timed_out()
                    {
                        return false;
                    }
                }
                None => self.authority.changed.wait(&mut state),
            }
        }
    }

    /// Lets leases last until `limit`. False if the manager resigns.
    pub(crate) fn extend_limit(&self, limit: u64) -> bool {
        let mut state = self.authority.state.lock();
        if state.resigns {
            return false;
        }
        self.time.set_limit(limit);
        state.is_open = true;
        drop(state);
        self.authority.is_back.store(true, Ordering::Release);
        self.authority.changed.notify_all();
        self.extend_all();
        true
    }

    /// Allows the tokens of one more block.
    pub(crate) fn add_block(&self, block: Block) {
        // Reset first: a thread that passes the new watermark wants the next block.
        self.authority.wants_block.store(false, Ordering::Release);
        let last = block.last().get();
        self.table.extend_allowance(last, watermark(block));
        self.authority.add(block, false);
    }

    /// The size of the next block, which is `usual` unless a counter is to be raised beyond that.
    pub(crate) fn tokens_of_next_block(&self, usual: NonZeroU64) -> NonZeroU64 {
        usual.saturating_add(self.table.wanted_beyond())
    }

    /// Whether the block begins right after the last token that may be granted.
    pub(crate) fn follows(&self, block: Block) -> bool {
        block.first().get() == self.table.last_allowed() + 1
    }

    /// Stops all grants for good. The authority is given up as soon as no lease is held.
    pub(crate) fn resign(&self) {
        // As in `serve_after_authority`.
        let _postponed = postpone();
        self.authority.state.lock().resigns = true;
        self.authority.has_resigned.store(true, Ordering::Release);
        self.close_to_grants();
        self.authority.changed.notify_all();
        self.authority.wake();
        // The acquisitions that wait for the authority are told that it will not come back.
        self.authority.is_back.store(true, Ordering::Release);
        self.serve_after_authority();
    }

    /// Whether a new acquisition waits for the authority, if the manager has none. While another manager has
    /// the authority, only an acquisition with [`WaitPolicy::Always`] waits: the others had better ask the
    /// other manager.
    pub(super) fn awaits_authority(&self, request: &Request) -> bool {
        let elsewhere = self.authority.is_elsewhere.load(Ordering::Acquire);
        let waits = match request.waits {
            WaitPolicy::Always => true,
            WaitPolicy::ForAll | WaitPolicy::ForNoPlace => !elsewhere,
            WaitPolicy::ForKey => false,
        };
        waits && self.authority.campaigns()
    }

    /// Serves the acquisitions that wait for the authority or for tokens, in the order of their arrival, if any
    /// have come since the last call. No waker runs before all of them are served: it may wait for one.
    ///
    /// The limit is set before the queues are locked here. So this function sees a queue that was served
    /// before, and a queue that is served later sees the new limit.
    pub(crate) fn serve_after_authority(&self) {
        if !self.authority.is_back.swap(false, Ordering::AcqRel) {
            return;
        }
        let _postponed = postpone();
        let unserved = guard(&self.authority.is_back, |it| {
            it.store(true, Ordering::Release);
        });
        let mut turns = vec![];
        for stripe in self.queues.stripes() {
            let mut stripe = stripe.lock();
            if stripe.wants_authority {
                let before = turns.len();
                for (&key, queue) in &stripe.queues {
                    if queue.wants.is_some_and(Shortage::is_for_keeper) {
                        // Upgrades come first.
                        let head = queue.head().filter(|_| queue.upgraders.is_empty());
                        turns.push((head.map_or(0, |head| head.number()), key));
                    }
                }
                stripe.wants_authority = turns.len() > before;
            }
        }
        turns.sort_unstable();
        for (_, key) in turns {
            let hash = self.table.hash(key);
            self.with(self.time.now(), |thread| {
                let mut stripe = self.queues.lock(hash);
                self.serve(thread, &mut stripe, key, hash);
            });
        }
        // Those that wait for a place only may have been left where they stand in line.
        self.with(self.time.now(), |thread| self.hand_on_places(thread));
        ScopeGuard::into_inner(unserved);
    }

    /// Whether no live lease is held, and none will be granted until the engine opens.
    pub(crate) fn is_idle(&self) -> bool {
        if !self.table.is_shut() {
            return false;
        }
        self.advance();
        // The counts may lag: a grant is counted after it is published. So if they say that there is no lease,
        // each place is checked. The table is shut, so no lease appears there, and an operation on a queue
        // holds the queue's lock.
        self.totals().leases <= 0 && self.save().leases.is_empty()
    }

    /// The state of the reservation, for the user.
    pub(crate) fn standing(&self) -> Option<Standing> {
        self.authority.exists.load(Ordering::Acquire).then(|| {
            let remaining = self.time.authority(self.time.now());
            let state = self.authority.state.lock();
            state.standing(remaining)
        })
    }
}

/// The token at which the next block is asked for: half of the block is left.
fn watermark(block: Block) -> u64 {
    let (first, last) = (block.first().get(), block.last().get());
    first + (last - first) / 2
}

/// The default size of a block: 18 seconds of grants, at the highest rate that one key can reach.
pub(crate) const DEFAULT_TOKENS: NonZeroU64 = NonZeroU64::new(1 << 30).unwrap();
