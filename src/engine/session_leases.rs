//! Leases that last as long as a session, while the table holds them.
//!
//! Such a lease is granted and released here, without the lock of its key's queue. Everything else is up to the queue:
//! whoever has its lock and finds that the key has none, calls [`Engine::take_in_session_lease`] first
//! (`table/session.rs` has the protocol). The session's book knows the lease from its grant to its end, wherever it
//! stands. So the end of the session finds it.
//!
//! Other sessions' leases begin in the queue: those with options, permits, and those of an unfinished `acquire_all`.
//! So do all leases of a manager that is observed or has a limit on its leases.

use super::Engine;
use super::grant::MAX_AT_LEAST;
use super::restore::nanos;

use super::thread_state::{self, ThreadState};
use crate::queue::{
    Acquired, Entry, Holder, KeyQueue, PlainRequest, Request, SessionCore, Stripe, Terms,
};
use crate::sync::{Arc, Ordering};
use crate::table::{Contents, Handle, InSession, Layout, Name, SessionLease};

use crate::types::{Key, Mode};

impl<L: Layout> Engine<L> {
    /// Grants the request if it is for a lease in a session, and simple. `None` says nothing.
    pub(super) fn grant_in_session(&self, request: &Request) -> Option<Acquired> {
        let session = request.session.as_ref()?;
        let permit = matches!(request.mode, Mode::Permit { .. });
        let plain = request.terms == Terms::default() && request.upgrade.is_none() && !permit;
        if !plain || request.unguarded {
            return None;
        }
        self.grant_to_session(session, &request.plain, request.mode)
    }

    /// Grants a lease that lasts as long as the session, if the key has no other lease and no queue. `None` if the case
    /// is not that simple; then nothing has happened.
    pub(crate) fn grant_to_session(
        &self,
        session: &Arc<SessionCore>,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Option<Acquired> {
        let now = self.time.now();
        let mut state = self.take_fast()?;
        let granted = self.grant_on(&mut state, session, plain, mode, now);
        // Its leases are most often released by the thread that has acquired them.
        if state
            .session
            .as_ref()
            .is_none_or(|last| last.id != session.id)
        {
            state.session = Some(Arc::clone(session));
        }

        if state.has_chores() {
            self.with_state(state, now, |_| ());
        } else {
            thread_state::put_back(state);
        }
        granted
    }

    #[inline(always)]
    fn grant_on(
        &self,
        thread: &mut ThreadState,
        session: &SessionCore,
        plain: &PlainRequest,
        mode: Mode,
        now: u64,
    ) -> Option<Acquired> {
        // The manager must be able to grant a lease of that length now.
        let valid = thread.last.is_of(now, plain.ttl) || self.stamp(thread, now, plain.ttl);
        if !valid || plain.at_least > MAX_AT_LEAST {
            return None;
        }
        let (key, hash) = (plain.key, self.table.hash(plain.key));
        let mut book = session.book.lock();
        let until = session.until_if_whole();
        if book.closed || !self.time.is_before(now, until) {
            return None;
        }

        // Under the lock of the book: a thread that ends the session now waits, and then finds the lease there. Nothing
        // may fail between the grant and the entry.
        let holder = InSession::new(session.id, book.in_table.next())?;
        let stamp = thread.last.stamp;
        let ask = plain.ask(hash, stamp.deadline, mode);
        let granted = self.table.grant_in_session(thread, &ask, holder, &stamp)?;
        book.in_table.add(key, granted.token, hash);

        Some(Acquired {
            handle: granted.handle,
            token: granted.token,
            deadline: until,
        })
    }

    /// Releases a session's lease that is still in the table. False if the lease is not there, or is over.
    pub(super) fn release_in_session(
        &self,
        handle: Handle,
        (key, token): (Key, u64),
        now: u64,
    ) -> bool {
        let Some(holder) = self.table.session_of(handle, key, token) else {
            return false;
        };
        let Some(mut state) = self.take_fast() else {
            return false;
        };
        let is_last = |last: &Arc<SessionCore>| last.id == holder.session;
        if !state.session.as_ref().is_some_and(is_last) {
            state.session = self.sessions.get(holder.session);
        }
        let ThreadState { session, local, .. } = &mut *state;
        let ended = session.as_ref().is_some_and(|session| {
            let hash = self.table.hash(key);
            let live = self.time.is_before(now, session.until_if_whole());
            let ended = live && self.table.end_by_handle(local, handle, key, hash);
            if ended {
                session.book.lock().in_table.remove(holder.place, token);
            }
            ended
        });
        if state.has_chores() {
            self.with_state(state, now, |_| ());
        } else {
            thread_state::put_back(state);
        }
        ended
    }

    /// The deadline of a session's lease that is still in the table. `None` if it is not there, or is over.
    #[cold]
    pub(super) fn session_deadline(&self, handle: Handle, name: &Name) -> Option<u64> {
        let holder = self.table.session_of(handle, name.key, name.token)?;
        let until = self.sessions.get(holder.session)?.until();
        (until > 0 && self.table.is_in_place(handle)).then_some(until)
    }

    /// Moves a session's lease from the table to the queue of its key, which has none before. The caller holds the lock
    /// of the queue. Does nothing if the key has no such lease.
    pub(super) fn take_in_session_lease(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        key: Key,
        hash: u64,
    ) {
        // Most managers have no sessions.
        if self.next_session.load(Ordering::Relaxed) == 0
            || stripe.is_closed()
            || stripe.get(key).is_some()
        {
            return;
        }
        while let Some(lease) = self.table.session_lease(thread, key, hash) {
            let Some((session, holder)) = self.session_holder(&lease) else {
                // The session has gone with the manager.
                self.table.end_session_lease(thread, &lease, key, hash);
                continue;
            };
            // The queue comes first: a mark without a queue would stand for ever.
            stripe.get_or_insert(key).holders.insert(holder);
            if self.table.mark_session_lease(&lease) {
                let mut book = session.book.lock();
                book.queue_lease(lease.holder.place, (key, lease.token), hash);
                return;
            }

            // It has ended, or moved.
            if let Some(queue) = stripe.get(key) {
                queue.holders.remove(lease.token);
            }
            stripe.remove(key);
        }
    }

    /// A session's lease as the key's queue would hold it. The table still has it.
    fn session_holder(&self, lease: &SessionLease<L>) -> Option<(Arc<SessionCore>, Holder)> {
        let session = self.sessions.get(lease.holder.session)?;

        let entry = Entry {
            mode: lease.mode,
            unguarded: false,
            ..Entry::plain(u64::MAX)
        };
        let granted = self.time.start_of(lease.deadline).as_nanos();
        let granted = granted.saturating_sub(nanos(session.ttl));
        let mut holder = Holder::new(lease.token, session.owner, Some(granted), entry);
        holder.session = Some(Arc::clone(&session));
        Some((session, holder))
    }

    /// A queue that holds the session's lease on the key, for a caller that only looks. The caller holds the lock of the
    /// key's queue, and there is none.
    pub(super) fn session_queue(
        &self,
        thread: &mut ThreadState,
        key: Key,
        hash: u64,
    ) -> Option<KeyQueue> {
        let lease = self.table.session_lease(thread, key, hash)?;
        let mut queue = KeyQueue::default();
        queue.holders.insert(self.session_holder(&lease)?.1);

        Some(queue)
    }

    /// Ends a lease together with its session, if the table still holds it. False if it does not, or if there are
    /// observers, to whom the queue has to tell it.
    pub(super) fn end_with_session(
        &self,
        thread: &mut ThreadState,
        session: &Arc<SessionCore>,
        (key, token): (Key, u64),
        hash: u64,
    ) -> bool {
        if thread.observed {
            return false;
        }
        while let Some(lease) = self.table.session_lease(thread, key, hash)
            && lease.token == token
        {
            if self.table.end_session_lease(thread, &lease, key, hash) {
                if !session.was_closed() {
                    self.table.keep_expired(&Contents {
                        key,
                        token,
                        owner: session.owner,
                        deadline: session.deadline(),
                        mode: lease.mode.into(),
                    });
                    let lag = thread.now.saturating_sub(session.deadline());
                    thread.counters.add_expired(lag);
                }
                return true;
            }
        }
        false
    }
}
