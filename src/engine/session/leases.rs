//! Leases that last as long as a session, while the table holds them.
//!
//! Such a lease is granted and released here, without the lock of its key's queue. Everything else
//! is up to the queue: a thread that has its lock and finds that the key has none calls
//! `take_over_session_lease` first (`table/session.rs` has the protocol). The session's book lists
//! the lease from its grant to its end, in the table or in a queue. So the end of the session finds
//! it.
//!
//! Other sessions' leases begin in the queue: those with options, permits, and those of an
//! unfinished `acquire_all`. So do all leases of a manager that is observed.
//!
//! A deferred lease has the same kind of cell (`options.rs`). So has a lease of a set, with a
//! record in place of a session (`deferred.rs`).
//!
//! # A grant against the end of its session
//!
//! A thread may be descheduled for any time after it has found the session live. Meanwhile the
//! session may end, and other owners may hold the key. So a grant checks the session again when it
//! has its token. It holds the lock of the book throughout:
//!
//! - *Unconfirmed*: the cell is `SESSION`, and the book is locked and lacks the lease. The lease is
//!   confirmed if the session is live at a new reading of the clock. Otherwise it is taken back.
//! - *Confirmed*: the cell is `SESSION`, and the book has the lease. The caller gets it.
//! - *Taken back*: the cell has ended, the book is unchanged, and the session is `OVER`. The caller
//!   gets `SessionOver` from the queue.
//!
//! - *The check* loads the session's word and the clock after the compare-and-swap on the bucket.
//!   That acquires all that the key's earlier holders have seen. If one of them saw the session
//!   over or its deadline passed, so does the check.
//! - *A thread that finds the cell* waits for the book before it reads the session (`holder_of`).
//!   If the grant is confirmed, the lease is real. If it is taken back, that thread finds the
//!   session over. So no caller sees an unconfirmed lease, and no queue takes one over.
//! - *A thread that ends the session* changes its word, and then locks the book. If the check comes
//!   first, that thread finds the lease in the book. If the change does, the lease is taken back.
//!
//! A queue makes the same check under its own lock ([`SessionCore::add_lease`]).

use scopeguard::{ScopeGuard, guard};

use super::deferred::is_list;
use super::{LiveSessions, SessionHandler, options};
use crate::engine::EngineBase;
use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::nanos;
use crate::queue::{
    AcquireRequest, Acquired, KeyQueue, LeaseHold, PlainRequest, QueuedLease, SessionCore,
};
use crate::sync::Arc;
use crate::table::{
    CellContents, GrantId, GrantLocation, Handle, Layout, SessionLease, SlotInSession,
};
use crate::types::{Key, Mode, Tick, Timestamp, Token};

/// What backs a lease while the table holds it.
pub(in crate::engine) enum LeaseBacking {
    /// A session, in that slot of its book.
    Session(Arc<SessionCore>, u32),
    /// The options beside its cell.
    Deferral,
}

impl<L: Layout> SessionHandler<'_, L> {
    /// Grants a request that is in a session or has options, if that is simple. `None` is no
    /// refusal: the queue decides then.
    pub(in crate::engine) fn grant_request(self, request: &AcquireRequest) -> Option<Acquired> {
        let plain = &request.plain;
        let mode = request.mode;
        if request.unguarded || request.upgrade.is_some() || request.work.is_some() {
            return None;
        }
        match &request.session {
            _ if request.value.is_some() => None,
            None => self.grant_with_options(plain, mode, &request.options),
            Some(session) if request.options.is_empty() => self.grant(session, plain, mode),
            Some(_) => None,
        }
    }

    /// Grants a lease that lasts as long as the session, if the key has no other lease and no
    /// queue. `None` if the case is not that simple; then nothing has happened.
    pub(crate) fn grant(
        self,
        session: &Arc<SessionCore>,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Option<Acquired> {
        if matches!(mode, Mode::Permit { .. }) {
            return None;
        }
        self.with_stamp(plain, |thread, now| {
            // Its leases are most often released by the thread that has acquired them.
            if thread
                .session
                .as_ref()
                .is_none_or(|last| last.id != session.id)
            {
                thread.session = Some(Arc::clone(session));
            }
            self.grant_on(thread, session, plain, mode, now)
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_on(
        self,
        thread: &mut ThreadState,
        session: &SessionCore,
        plain: &PlainRequest,
        mode: Mode,
        now: Timestamp,
    ) -> Option<Acquired> {
        let key = plain.key;
        let hash = self.engine.table.hash(plain.key);
        let mut book = session.book.lock();
        if book.closed || !self.engine.time.is_before(now, session.until_if_whole()) {
            return None;
        }

        let holder = SlotInSession::new(session.id, book.in_table.next())?;
        let stamp = thread.last.stamp;
        let ask = plain.ask(hash, stamp.deadline, mode);
        let granted = self
            .engine
            .table
            .grant_in_session(thread, &ask, holder, &stamp)?;
        let token = granted.token;
        // Also takes the lease back if the clock panics.
        let unconfirmed = guard(thread, move |thread| {
            self.take_out(thread, key, token);
        });
        let deadline = self.live_until(session)?;
        ScopeGuard::into_inner(unconfirmed);
        book.in_table.add(key, token, granted.handle.place());

        Some(Acquired {
            handle: granted.handle,
            token,
            deadline,
        })
    }

    /// The deadline of a session that is live at a new reading of the clock. If it is not, it is
    /// over for good.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn live_until(self, session: &SessionCore) -> Option<Tick> {
        let time = &self.engine.time;
        let until = session.until();
        if time.is_before(time.now_for(until), until) {
            return Some(until);
        }
        self.live_until_slow(session)
    }

    /// Decides between the end of the session and a keep-alive that is under way.
    #[cold]
    #[inline(never)]
    fn live_until_slow(self, session: &SessionCore) -> Option<Tick> {
        let time = &self.engine.time;
        (!session.is_over(time.current_tick())).then(|| session.deadline())
    }

    /// Ends a lease that no queue can take over, wherever its cell is by now.
    #[cold]
    #[inline(never)]
    pub(super) fn take_out(self, thread: &mut ThreadState, key: Key, token: Token) {
        let table = &self.engine.table;
        let hash = table.hash(key);
        while let Some(found) = table.session_lease(thread, key, hash)
            && found.token == token
            && !table.end_session_lease(thread, &found, key, hash)
        {}
    }

    /// Releases a session's lease that is still in the table. False if the lease is not there, or
    /// is over.
    #[inline(never)]
    pub(in crate::engine) fn release(
        self,
        handle: Handle,
        key: Key,
        token: Token,
        now: Timestamp,
    ) -> bool {
        let Some(holder) = self.engine.table.session_of(handle, key, token) else {
            return false;
        };
        let Some(mut state) = self.engine.take_fast() else {
            return false;
        };
        let time = &self.engine.time;
        let table = &self.engine.table;
        let mut ended = false;
        if holder == SlotInSession::DEFERRED {
            // A panic may begin its lock-delay, which is up to its queue.
            ended = time.is_before(now, table.deadline_in(handle))
                && !std::thread::panicking()
                && table.end_by_handle(&mut state, handle, key, token);
        } else {
            self.remember(&mut state, holder.session);
            let ThreadState { session, local, .. } = &mut *state;
            if let Some(session) = session
                && time.is_before(now, session.until_if_whole())
                && table.end_by_handle(local, handle, key, token)
            {
                session.book.lock().in_table.remove(holder.slot, token);
                ended = true;
            }
        }
        self.engine.finish(state, now);
        ended
    }

    /// Makes that session the last one of the thread.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn remember(self, thread: &mut ThreadState, id: u64) {
        if thread.session.as_ref().is_none_or(|last| last.id != id) {
            thread.session = self.engine.sessions.get(id);
        }
    }

    /// Notes that a session's lease has no guard any more. False if the table does not hold it for
    /// the session.
    ///
    /// A queue that takes the lease over reads the note as it moves the lease in the book, under
    /// the same lock.
    pub(in crate::engine) fn unguard(self, handle: Handle, key: Key, token: Token) -> bool {
        let Some(holder) = self.engine.table.session_of(handle, key, token) else {
            return false;
        };
        let noted = self.engine.with_fast(|thread| {
            self.remember(thread, holder.session);
            let mut book = thread.session.as_ref()?.book.lock();
            Some(book.in_table.unguard(holder.slot, (key, token)))
        });
        noted == Some(true)
    }

    /// The deadline of a session's lease that is still in the table. `None` if it is not there, or
    /// is over.
    #[cold]
    pub(in crate::engine) fn deadline_of(self, handle: Handle, name: &GrantId) -> Option<Tick> {
        let holder = self.engine.table.session_of(handle, name.key, name.token)?;
        let until = if holder == SlotInSession::DEFERRED {
            self.engine.table.deadline_in(handle)
        } else {
            self.engine.sessions.get(holder.session)?.until()
        };
        (until > Tick::ZERO && self.engine.table.is_in_place(handle)).then_some(until)
    }

    /// Ends a lease together with its session, if the table still holds it. False if it does not,
    /// or if there are observers: then the queue has to emit its event.
    #[inline]
    pub(super) fn end_in_table(
        self,
        thread: &mut ThreadState,
        session: &Arc<SessionCore>,
        (key, token): (Key, Token),
        place: GrantLocation,
    ) -> bool {
        if thread.observed {
            return false;
        }
        if session.was_closed() && self.engine.table.end_in_place(thread, place, token) {
            return true;
        }
        let hash = self.engine.table.hash(key);
        while let Some(lease) = self.engine.table.session_lease(thread, key, hash)
            && lease.token == token
        {
            if !session.was_closed() {
                self.engine.table.keep_name_of_lost(key);
            }
            if self
                .engine
                .table
                .end_session_lease(thread, &lease, key, hash)
            {
                if !session.was_closed() {
                    self.engine.table.keep_expired(&CellContents {
                        key,
                        token,
                        owner: session.owner,
                        deadline: session.deadline(),
                        mode: lease.mode.into(),
                    });
                    let lag = thread.tick.ticks_since(session.deadline());
                    thread.counters.add_expired(lag);
                }
                return true;
            }
        }
        false
    }
}

impl LiveSessions {
    /// A session's lease as the key's queue would hold it. The table still has it. `None` if
    /// it has ended, or is a deferred lease that is no longer as it was found.
    pub(in crate::engine) fn holder_of<L: Layout>(
        &self,
        base: &EngineBase<L>,
        key: Key,
        lease: &SessionLease<L>,
    ) -> Option<(LeaseBacking, QueuedLease)> {
        if lease.holder == SlotInSession::DEFERRED {
            let holder = options::holder_of(&base.time, lease, &base.table.deferral_of(lease)?);
            return Some((LeaseBacking::Deferral, holder));
        }
        let SlotInSession { session, slot } = lease.holder;
        let (session, slot) = if is_list(session) {
            self.set_of_lease(base, lease.holder, (key, lease.token))?
        } else {
            let session = self.get(session)?;
            // Waits until the grant is confirmed or taken back.
            drop(session.book.lock());
            (session, slot)
        };
        let hold = LeaseHold {
            mode: lease.mode,
            unguarded: false,
            ..LeaseHold::plain(Tick::ENDLESS)
        };
        let backing = LeaseBacking::Session(Arc::clone(&session), slot);
        let holder = Self::holder_in(base, session, lease.token, lease.deadline, hold);
        Some((backing, holder))
    }

    /// A lease of the session that was granted one TTL before the tick `deadline`.
    pub(in crate::engine) fn holder_in<L: Layout>(
        base: &EngineBase<L>,
        session: Arc<SessionCore>,
        token: Token,
        deadline: Tick,
        hold: LeaseHold,
    ) -> QueuedLease {
        let granted = base.time.start_of(deadline);
        let granted = granted.saturating_minus(nanos(session.ttl));
        let mut holder = QueuedLease::new(token, session.owner, Some(granted), hold);
        holder.session = Some(session);
        holder
    }

    /// A queue that holds the session's lease on the key, for a caller that only reads. The caller
    /// holds the lock of the key's queue, and there is none.
    pub(in crate::engine) fn as_queue<L: Layout>(
        &self,
        base: &EngineBase<L>,
        thread: &mut ThreadState,
        key: Key,
        hash: u64,
    ) -> Option<KeyQueue> {
        let holder = loop {
            let lease = base.table.session_lease(thread, key, hash)?;
            match self.holder_of(base, key, &lease) {
                Some((_, holder)) => break holder,
                // It may live on as a copy.
                None if lease.holder == SlotInSession::DEFERRED => {}
                None => return None,
            }
        };
        let mut queue = KeyQueue::default();
        queue.holders.insert(holder);
        Some(queue)
    }
}
