//! Sets: the records of `acquire_all`.
//!
//! A set takes its keys in their order. If one is in use, the set *gathers*: it keeps the earlier
//! ones, and its future waits for that key without a session (`queued/sets.rs`). A gathering set
//! is due after a third of its TTL. Then it gets a session, which wakes the future.
//!
//! Each lease of a set without a session is in one of two places:
//!
//! - in the table, as a session's lease;
//! - in the key's queue, as a plain lease, if the set has waited for the key, or another caller
//!   waits for it now. The queue names the record. The deadline of that lease is the one that
//!   the set had then: when it passes, the queue asks the record.
//!
//! # Races
//!
//! A lease enters a queue under the locks of both that queue and the list.
//!
//! - *A lease enters a queue* against *the set gets a session*. If the lease comes first, the
//!   session lists it, and the next thread that locks the queue gives it to the session. If the
//!   session comes first, the record takes no such lease, and the queue takes its slow path.
//! - *A lease enters a queue* against *the release*. If the lease comes first, the release finds
//!   that in the record. If the release does, the cell has ended.
//! - *The release* frees the record, and only then locks the queues, as the order of locks demands.
//!   A thread that locks one of them in between finds no record, and ends the lease itself.

use smallvec::SmallVec;

use super::{DeferredKind, DeferredList, DeferredRecord, RecordedLease, own_list};
use crate::engine::observe::FastPath;
use crate::engine::session::{LiveSessions, MIN_POLL_TICKS, SessionHandler};
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::{Engine, EngineBase};
use crate::queue::{Acquired, PlainRequest, SessionCore};
use crate::sync::Arc;
use crate::table::{CellContents, GrantLocation, Layout, SessionLease, SlotInSession};
use crate::types::{FencingToken, Key, Mode, Tick, Timestamp, Token};

/// A set has this many keys at most, since its list is locked while they are granted.
const MOST_KEYS: usize = 256;

impl<L: Layout> SessionHandler<'_, L> {
    /// Grants the keys, which are sorted, up to the first that is in use. Fills in their tokens,
    /// and returns their number. `None` if the case is not that simple; then none is granted.
    ///
    /// The key of `plain` has no meaning. The caller ends the set by
    /// [`release_set`](Self::release_set) or [`forget_set`](Self::forget_set).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_set(
        self,
        plain: &PlainRequest,
        keys: &mut [(Key, FencingToken)],
    ) -> Option<(SlotInSession, usize)> {
        if !(1..=MOST_KEYS).contains(&keys.len()) {
            return None;
        }
        self.with_stamp(plain, |thread, now| {
            let deadline = thread.last.stamp.deadline;
            self.install_hooks();
            let (mut list, set) = self.open_record(thread, own_list(), plain.owner, deadline)?;
            let record = &mut list.records[set.slot as usize];
            let held = self.grant_recorded(thread, record, set, plain, keys);
            record.kind = DeferredKind::Set {
                ttl: plain.ttl,
                deadline,
                awaited: None,
                session: None,
            };
            if let Some(&(awaited, _)) = keys.get(held) {
                if !self.may_gather(now) {
                    self.take_back(thread, &mut list, set.slot);
                    return None;
                }
                self.restart_set(thread, &mut list, set, Some(awaited));
            }
            Some((set, held))
        })
    }

    /// A journal has to leave out the keys of an unfinished set, which takes a session.
    fn may_gather(self, now: Timestamp) -> bool {
        let engine = self.engine;
        engine.queues().lets_sets_wait()
            && !engine.is_closed()
            && !engine.table.has_journals()
            && engine.time.grants_all(now)
    }

    /// Goes on with the `rest` of the keys of a gathering set, like
    /// [`grant_set`](Self::grant_set). `None` if only its session can.
    pub(crate) fn extend_set(
        self,
        set: SlotInSession,
        plain: &PlainRequest,
        rest: &mut [(Key, FencingToken)],
    ) -> Option<usize> {
        self.with_stamp(plain, |thread, now| {
            let mut list = self.engine.sessions.deferred.lock(set.session);
            let record = &mut list.records[set.slot as usize];
            if !self.engine.time.is_before(now, record.deadline()?) || !self.may_gather(now) {
                return None;
            }
            let held = self.grant_recorded(thread, record, set, plain, rest);
            self.restart_set(thread, &mut list, set, rest.get(held).map(|next| next.0));
            Some(held)
        })
    }

    /// Lets the TTL of a set count from the thread's stamp. It gathers if it has a `next` key.
    #[inline(never)]
    fn restart_set(
        self,
        thread: &mut ThreadState,
        list: &mut DeferredList,
        set: SlotInSession,
        next: Option<Key>,
    ) {
        let record = &mut list.records[set.slot as usize];
        let DeferredKind::Set {
            deadline, awaited, ..
        } = &mut record.kind
        else {
            unreachable!("only its guard frees the record of a set");
        };
        *awaited = next;
        *deadline = thread.last.stamp.deadline;
        let mut due = *deadline;
        if next.is_some() {
            let tick = self.engine.time.tick_of(thread.last.now);
            *deadline = (*deadline).max(tick + MIN_POLL_TICKS);
            due = tick + (*deadline - tick) / MIN_POLL_TICKS;
        }
        record.due = due;
        if list.timer.is_some_and(|timer| timer.set_to > due) {
            self.set_list_timer(thread, list, set.session, due);
        }
    }

    /// Called when the future of a gathering set is polled: it keeps its keys for another TTL.
    /// False if it has lost them.
    pub(crate) fn keep_set(self, set: SlotInSession) -> bool {
        let now = self.engine.time.now();
        let mut list = self.engine.sessions.deferred.lock(set.session);
        if let DeferredKind::Set {
            ttl,
            deadline,
            session: None,
            ..
        } = &mut list.records[set.slot as usize].kind
            && self.engine.time.is_before(now, *deadline)
        {
            *deadline = self.poll_deadline(now, *ttl).max(*deadline);
            return true;
        }
        drop(list);
        self.keep_gathering(&self.session_of_set(set))
    }

    /// Releases a set that is live and has no session. If this returns false, nothing has happened.
    ///
    /// It clears `guarded` as soon as the record is free, so that no panic makes the guard use it
    /// again.
    pub(crate) fn release_set(self, guarded: &mut Option<SlotInSession>) -> bool {
        let engine = self.engine;
        let now = engine.time.now();
        let Some(set) = *guarded else {
            return false;
        };
        let Some(mut state) =
            thread_state::take_or_switch(engine.observers.id_for(FastPath::General))
        else {
            return false;
        };
        let mut list = engine.sessions.deferred.lock(set.session);
        let record = &mut list.records[set.slot as usize];
        let releases = record
            .deadline()
            .is_some_and(|deadline| engine.time.is_before(now, deadline))
            && engine.time.vouches_for_all(now);
        let mut queued = SmallVec::<(Key, Token), 4>::new();
        if releases {
            // The last key first: a waiter for an earlier one then finds the later ones free.
            for lease in record.leases.iter().rev() {
                if lease.place == GrantLocation::NONE {
                    queued.push((lease.key, lease.token));
                } else {
                    self.end_unread(&mut state, lease);
                }
            }
            list.free_slot(set.slot);
            *guarded = None;
        }
        drop(list);
        engine.finish(state, now);
        for &lease in &queued {
            engine.queues().release_set_lease(lease);
        }
        releases
    }

    /// Frees the record of a set whose session has ended.
    pub(crate) fn forget_set(self, set: SlotInSession) {
        let mut list = self.engine.sessions.deferred.lock(set.session);
        list.free_slot(set.slot);
    }

    /// Takes the place of the guard of a set, which no caller can renew any more. The cells name
    /// the record, so that stays until the deadline.
    pub(crate) fn detach_set(self, set: SlotInSession) {
        let core = self.session_of_set(set);
        let deadline = core.deadline();
        let end = move |engine: &Engine<L>| {
            engine.sessions().end(&core, true);
            engine.sessions().forget_set(set);
        };
        self.engine.expiry().alarm(deadline, end);
    }

    /// The deadline of a set that has no session.
    pub(crate) fn deadline_of_set(self, set: SlotInSession) -> Option<Tick> {
        let list = self.engine.sessions.deferred.lock(set.session);
        list.records[set.slot as usize].deadline()
    }

    /// The session of a set, which the caller has not ended.
    pub(crate) fn session_of_set(self, set: SlotInSession) -> Arc<SessionCore> {
        self.engine.sessions.session_of_set(self.engine, set)
    }

    /// Gives each gathering set a session.
    pub(in crate::engine::session) fn open_gathering_sets(self) {
        let sessions = &self.engine.sessions;
        for list in sessions.deferred.0.iter() {
            for record in &mut list.lock().records {
                if let DeferredKind::Set {
                    awaited: Some(_), ..
                } = record.kind
                {
                    sessions.session_of(self.engine, record);
                }
            }
        }
    }
}

impl LiveSessions {
    /// Adds the plain lease that `grant` makes to a gathering set, which then lasts as long. `None`
    /// if the set has a session, or is over at `tick`.
    pub(in crate::engine) fn grant_to_set<E>(
        &self,
        set: SlotInSession,
        key: Key,
        tick: Tick,
        grant: impl FnOnce() -> Result<Acquired, E>,
    ) -> Option<Result<Acquired, E>> {
        let mut list = self.deferred.lock(set.session);
        let DeferredRecord { kind, leases, .. } = &mut list.records[set.slot as usize];
        match kind {
            DeferredKind::Set {
                deadline,
                session: None,
                ..
            } if *deadline > tick => Some(grant().inspect(|acquired| {
                *deadline = acquired.deadline.max(*deadline);
                leases.push(RecordedLease {
                    key,
                    token: acquired.token,
                    place: GrantLocation::NONE,
                });
            })),
            _ => None,
        }
    }

    /// Turns the cell of a set's lease into the mark of its key, and returns the lease for the
    /// queue. `None` unless it belongs to a set without a session that is live at `tick`.
    pub(in crate::engine) fn mark_set_lease<L: Layout>(
        &self,
        base: &EngineBase<L>,
        key: Key,
        lease: &SessionLease<L>,
        tick: Tick,
    ) -> Option<CellContents> {
        if !super::is_list(lease.holder.session) {
            return None;
        }
        let mut list = self.deferred.lock(lease.holder.session);
        let (record, at) = list.find(lease.holder.slot, (key, lease.token))?;
        let deadline = record.deadline().filter(|&deadline| deadline > tick)?;
        if !base.table.mark_session_lease(lease) {
            return None;
        }
        record.leases[at].place = GrantLocation::NONE;
        Some(CellContents {
            key,
            token: lease.token,
            owner: record.owner,
            deadline,
            mode: Mode::Exclusive.into(),
        })
    }

    /// The session of a set's lease, and the lease's slot there. `None` if the set is released, or
    /// was never given to a caller.
    pub(in crate::engine) fn set_of_lease<L: Layout>(
        &self,
        base: &EngineBase<L>,
        set: SlotInSession,
        lease: (Key, Token),
    ) -> Option<(Arc<SessionCore>, u32)> {
        let mut list = self.deferred.lock(set.session);
        let (record, at) = list.find(set.slot, lease)?;
        Some((self.session_of(base, record)?, at as u32))
    }

    /// The session of a set whose future or guard is still there.
    pub(in crate::engine) fn session_of_set<L: Layout>(
        &self,
        base: &EngineBase<L>,
        set: SlotInSession,
    ) -> Arc<SessionCore> {
        let mut list = self.deferred.lock(set.session);
        let session = self.session_of(base, &mut list.records[set.slot as usize]);
        session.expect("only its guard frees the record of a set")
    }

    /// The session of a record that is a set. It has no timer of its own.
    pub(super) fn session_of<L: Layout>(
        &self,
        base: &EngineBase<L>,
        record: &mut DeferredRecord,
    ) -> Option<Arc<SessionCore>> {
        let DeferredKind::Set {
            ttl,
            deadline,
            awaited,
            session,
        } = &mut record.kind
        else {
            return None;
        };
        if let Some(core) = session {
            return Some(Arc::clone(core));
        }
        let id = self.next_id();
        let mut core = if awaited.is_some() {
            SessionCore::gathering(id, record.owner, *ttl, *deadline, base.time.last_tick())
        } else {
            SessionCore::new(id, record.owner, *ttl, *deadline)
        };
        let book = core.book.get_mut();
        for &RecordedLease { key, token, .. } in &record.leases {
            let slot = book.in_table.next();
            book.in_table.add(key, token, GrantLocation::NONE);
            book.in_table.unguard(slot, (key, token));
        }
        book.awaited = *awaited;
        if awaited.is_none() {
            book.seal(record.leases.len());
        }
        let core = Arc::new(core);
        // The engine has been closed, and its close may have passed this session's stripe already.
        if !self.insert(&core, || base.is_closed()) {
            core.close();
            core.book.lock().close();
        }
        *session = Some(Arc::clone(&core));
        Some(core)
    }
}
