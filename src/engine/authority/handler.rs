//! Opens and closes an engine to grants, and gives it its blocks of tokens. `authority.rs` has the
//! order of the steps.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use scopeguard::{ScopeGuard, guard};

use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::Timeline;
use crate::engine::{Engine, checkpoint};
use crate::reservation::{Block, Standing};
use crate::routing::Span;
use crate::sync::Ordering;
use crate::sync::wake::{postpone, wake_before_blocking};
use crate::table::{Layout, MoveProgress};
use crate::types::{Timestamp, Token};

/// The operations that change what an engine may grant.
#[derive(Clone, Copy)]
pub(crate) struct AuthorityHandler<'e, L: Layout> {
    pub(super) engine: &'e Engine<L>,
}

impl<'e, L: Layout> AuthorityHandler<'e, L> {
    pub(in crate::engine) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Closes an engine that no other thread has seen yet: it grants nothing until it opens. False
    /// if there is no memory for that.
    pub(crate) fn start_closed(self) -> bool {
        self.engine.time.begin_term(Timestamp::ZERO);
        self.engine.table.start_shut()
    }

    /// Stops all grants until the engine opens again. False if there was no memory to shut the
    /// table: then a delayed thread might still publish a grant.
    pub(in crate::engine) fn close_to_grants(self) -> bool {
        {
            let mut state = self.engine.authority.state.lock();
            state.is_open = false;
            self.engine.time.stop_grants();
        }
        let shut = self.shut_table();
        // An `acquire_all` that has some of its keys must start again, because those leases are
        // from before. One that has none keeps its position in the queue. If a token was issued
        // before the table was shut, its lease is in the session's book by the time that the queue
        // can be locked. So each queue is locked once first.
        self.engine.queues.synchronize();
        self.engine.sessions().close_gathering();
        self.end_if_lost();
        shut
    }

    /// All tokens that are granted from now on are above this one.
    pub(in crate::engine) fn floor(self) -> Token {
        self.engine.table.base()
    }

    /// Opens a closed engine: it grants tokens of `block` until the clock reading `limit`. No lease
    /// of an earlier term is left. False if the engine stays closed, because there is no memory or
    /// because it resigns.
    #[inline(never)]
    pub(in crate::engine) fn open_to_grants(self, block: Block, limit: Timestamp) -> bool {
        if !self.open_table(block) {
            return false;
        }
        let opened = {
            let _postponed = postpone();
            let _ending = self.engine.authority.ending.lock();
            self.set_limit(limit, Timeline::begin_term)
        };
        if !opened {
            // The manager resigns. It may have shut the table before this thread opened it.
            self.close_to_grants();
        }
        opened
    }

    /// Goes on with a block that does not follow on the last one. The authority stays valid
    /// meanwhile, and with it all leases, renewals and waiters. While the table is shut, a grant is
    /// refused as it is when a block is late. False if there is no memory for it, or if the manager
    /// resigns.
    pub(in crate::engine) fn change_block(self, block: Block) -> bool {
        let shut = self.shut_table();
        if !shut || !self.open_table(block) {
            return false;
        }
        let resigns = self.engine.authority.is_resigning();
        if resigns {
            // As in `open_to_grants`.
            self.close_to_grants();
        }
        !resigns
    }

    /// Shuts the table, so that it grants nothing. False if there is no memory for it.
    #[inline(never)]
    fn shut_table(self) -> bool {
        self.in_steps(|thread, progress| self.engine.table.shut(thread, progress))
    }

    /// Opens a table that is shut, for the tokens of `block`. False if there is no memory for it.
    fn open_table(self, block: Block) -> bool {
        self.engine
            .authority
            .wants_block
            .store(false, Ordering::Release);
        let bounds = (block.first().to_token(), block.last().to_token());
        let opened = self.in_steps(|thread, progress| {
            let watermark = watermark(block);
            self.engine.table.open(thread, progress, bounds, watermark)
        });
        if opened {
            self.engine.authority.add(block, true);
        }
        opened
    }

    /// Blocks until leases may be granted, for that time at most. False if they may not be granted
    /// by then.
    pub(crate) fn wait_until_open(self, timeout: Duration) -> bool {
        let until = Instant::now().checked_add(timeout);
        wake_before_blocking();
        loop {
            // Read without the lock: the clock may be user code, which may call the manager.
            let now = self.engine.time.now();
            let mut state = self.engine.authority.state.lock();
            // `is_open` alone is not enough: the limit may have passed, and no thread has closed
            // the engine yet.
            let has_term = self.engine.time.authority(now) != Some(Duration::ZERO);
            let open = has_term && (state.is_open || self.engine.shards().is_node());
            if open || state.resigns {
                return open;
            }
            let changed = &self.engine.authority.changed;
            match until {
                Some(until) => {
                    if changed.wait_until(&mut state, until).timed_out() {
                        return false;
                    }
                }
                None => changed.wait(&mut state),
            }
        }
    }

    /// Moves the end of the term to `limit`. False if the manager resigns.
    pub(in crate::engine) fn extend_limit(self, limit: Timestamp) -> bool {
        self.set_limit(limit, Timeline::renew_term)
    }

    fn set_limit(self, limit: Timestamp, set: fn(&Timeline, Timestamp)) -> bool {
        let mut state = self.engine.authority.state.lock();
        if state.resigns {
            return false;
        }
        let time = &self.engine.time;
        let was_open = std::mem::replace(&mut state.is_open, true);
        let old = time.horizon_tick();
        set(time, limit);
        drop(state);
        if !was_open || old <= time.tick_of(time.precise_now()) {
            self.engine.authority.is_back.store(true, Ordering::Release);
        }
        self.engine.authority.changed.notify_all();
        self.watch_term(time.safe_tick());
        true
    }

    /// Moves the end of the term of a node, whose embedder keeps it, to `limit`. An earlier limit
    /// than the present one changes nothing.
    pub(crate) fn extend_term(self, limit: Timestamp) {
        let time = &self.engine.time;
        let old = time.safe_tick();
        time.extend_term(limit);
        self.watch_term(time.safe_tick());
        if old <= time.tick_of(time.precise_now()) {
            self.serve_after_lapse(None);
        }
    }

    /// Serves all waiters for the term of a node, or of one of its shards.
    #[inline(never)]
    pub(crate) fn serve_after_lapse(self, span: Option<&Span>) {
        let engine = self.engine;
        // A thread in `wait_until_open` reads the limit under this lock: it sees the new one, or
        // waits already.
        drop(engine.authority.state.lock());
        engine.authority.changed.notify_all();
        let _postponed = postpone();
        engine.queues().serve_for_keeper();
        engine.spaces().serve_in(span);
        if let Some(host) = engine.host() {
            host.term_is_back(engine, span);
        }
    }

    /// Allows the tokens of one more block.
    pub(super) fn add_block(self, block: Block) {
        // Reset first: a thread that passes the new watermark wants the next block.
        self.engine
            .authority
            .wants_block
            .store(false, Ordering::Release);
        let last = block.last().to_token();
        self.engine.table.extend_allowance(last, watermark(block));
        self.engine.authority.add(block, false);
    }

    /// The size of the next block, which is `usual` unless a counter is to be raised beyond that.
    pub(super) fn tokens_of_next_block(self, usual: NonZeroU64) -> NonZeroU64 {
        usual.saturating_add(self.engine.table.wanted_beyond())
    }

    /// Whether the block begins right after the last token that may be granted.
    pub(super) fn follows(self, block: Block) -> bool {
        block.first().to_token() == self.engine.table.last_allowed() + 1
    }

    /// Stops all grants for good. The authority is given up as soon as no lease is held.
    pub(crate) fn resign(self) {
        // As in `serve_waiters`.
        let _postponed = postpone();
        self.engine.authority.state.lock().resigns = true;
        self.engine
            .authority
            .has_resigned
            .store(true, Ordering::Release);
        self.close_to_grants();
        self.engine.authority.changed.notify_all();
        self.engine.authority.wake();
        // The acquisitions that wait for the authority fail: it will not come back.
        self.engine.authority.is_back.store(true, Ordering::Release);
        self.serve_waiters();
    }

    /// Serves the acquisitions that wait for the authority or for tokens, in the order of their
    /// arrival, if any have come since the last call. No waker runs before all of them are served:
    /// it may wait for one.
    ///
    /// The limit is set before the queues are locked here. So this function sees a queue that was
    /// served before, and a queue that is served later sees the new limit.
    #[inline(never)]
    pub(in crate::engine) fn serve_waiters(self) {
        let is_back = &self.engine.authority.is_back;
        if !is_back.swap(false, Ordering::AcqRel) {
            return;
        }
        let _postponed = postpone();
        let unserved = guard(is_back, |flag| flag.store(true, Ordering::Release));
        self.engine.queues().serve_for_keeper();
        self.engine.spaces().serve_in(None);
        ScopeGuard::into_inner(unserved);
    }

    /// Whether no live lease is held, and none will be granted until the engine opens.
    pub(in crate::engine) fn is_idle(self) -> bool {
        if !self.engine.table.is_shut() {
            return false;
        }
        self.engine.expiry().advance();
        // The counts may lag: a grant is counted after it is published. So if they say that there
        // is no lease, the table and the queues are read. The table is shut, so no lease appears
        // there, and an operation on a queue holds the queue's lock.
        self.engine.threads.totals().leases <= 0 && checkpoint::save(self.engine).len() == 0
    }

    /// The state of the reservation, for the user.
    pub(crate) fn standing(self) -> Option<Standing> {
        let authority = &self.engine.authority;
        let time = &self.engine.time;
        if !authority.exists.load(Ordering::Acquire) {
            return None;
        }
        let remaining = time.authority(time.now());
        Some(authority.state.lock().standing(remaining))
    }

    /// Runs an operation of several steps, with its deferred work after each step: some steps move
    /// many leases.
    fn in_steps(self, step: impl Fn(&mut ThreadState, &mut MoveProgress) -> Option<bool>) -> bool {
        let mut progress = MoveProgress::default();
        loop {
            let done = self
                .engine
                .with_cold(self.engine.time.now(), |thread| step(thread, &mut progress));
            if let Some(done) = done {
                return done;
            }
        }
    }
}

/// The token at which the next block is asked for: half of the block is left.
fn watermark(block: Block) -> Token {
    let first = block.first().to_token();
    let last = block.last().to_token();
    first + (last - first) / 2
}
