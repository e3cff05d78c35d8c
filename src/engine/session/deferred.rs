//! Deferred leases: the table holds them at first, and their queue or session is made only when
//! something needs it.
//!
//! Most leases with an automatic renewal or a lock-delay are released before that matters, and so
//! are most results of `acquire_all`. Each key then gets the cell of a session's lease
//! (`table/session.rs`), which sends every other caller to the key's queue. The cell names a
//! [`Record`] in place of a session. The record has the data from which the queue or session is
//! made.
//!
//! A record changes its kind like this:
//!
//! - `Unfinished` becomes `WithOptions` or `Set` when all its keys are granted. If a key is in use,
//!   it becomes a `Set` that waits for it (`deferred/sets.rs`), or its cells end and it is `Free`.
//! - An unread `WithOptions`, or a `Set` without a session, is `Free` when its guard releases it in
//!   time. Its cells end.
//! - `WithOptions` passes its lease to the key's queue when a thread locks that queue, or when the
//!   record is due. It is `Free` once the queue has a timer.
//! - A `Set` gets a session when a thread locks the queue of one of its keys, when the guard needs
//!   the session, or when the record is due. It is `Free` once its guard has ended the session.
//!   Plain waiters and their hand-overs lock the queue without that.
//!
//! Records are in a few lists, and each thread adds to one of them. A list has one timer, which is
//! set to the first tick at which one of its records is due.
//!
//! # Races
//!
//! The lock of a list comes after that of a key's queue, and before those of a session. It is held
//! from before the first cell is granted until the record is complete, and from before the first
//! cell ends until the record is free.
//!
//! - *A grant* against *a thread that finds its cell*. That thread waits for the list. Then it
//!   finds the record by key and token. Or it finds none, and the cell has ended.
//! - *A release* against *a thread that reads the record*. Both hold the list. If the release comes
//!   first, there is no record, and no cell. If the other thread does, it notes that in the record,
//!   or gives it a session. The guard finds that, and releases the lease in its queue, or closes
//!   the session. So a release by the record never races with a mark.
//! - *A grant* against *the timer*. Both set the timer under the lock of the list, to no later tick
//!   than any record is due.

mod sets;

use std::sync::atomic;
use std::time::Duration;

use crossbeam_utils::CachePadded;

use super::{SessionHandler, Sessions};
use crate::engine::grant::MAX_AT_LEAST;
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::{Base, Stripes, lease_times, stripes};
use crate::queue::{Acquired, Holder, LeaseOptions, LockName, PlainRequest, SessionCore, Timer};
use crate::sync::{Arc, MODELLED, Mutex, MutexGuard};
use crate::table::{Due, Handle, InSession, Layout, Table};
use crate::types::{FencingToken, Key, Mode, OwnerId, Tick, Timestamp, Token};

/// The number of lists. They take the lowest numbers of sessions.
pub(super) const LISTS: usize = if MODELLED { 1 } else { 16 };

/// A list has this many records at most, since its timer scans all of them. Further leases begin in
/// their queues.
const MOST_RECORDS: usize = 1_024;

/// A free record keeps capacity for this many keys.
const KEPT_KEYS: usize = 16;

/// The tick of a record that is never due.
const NEVER: Tick = Tick::ENDLESS;

/// All records.
#[derive(Debug)]
pub(super) struct Deferred(Stripes<CachePadded<Mutex<List>>, LISTS>);

#[derive(Debug, Default)]
struct List {
    records: Vec<Record>,
    /// The slots of the records that are free.
    free: Vec<u32>,
    timer: Option<Timer>,
}

#[derive(Debug)]
struct Record {
    kind: Kind,
    /// The tick at which its queue or its session has something to do.
    due: Tick,
    owner: OwnerId,
    /// Sorted by key.
    leases: Vec<RecordedLease>,
}

#[derive(Debug)]
enum Kind {
    Free,
    /// Another thread sees this only if a panic has interrupted the grant.
    Unfinished,
    WithOptions {
        ttl: Duration,
        deadline: Tick,
        options: LeaseOptions,
        mode: Mode,
        /// In nanoseconds of the manager's clock.
        granted: Timestamp,
        /// The thread was already panicking when it made the request.
        unwinding: bool,
        /// A thread has read the record, and may turn its cell into a mark at any moment.
        is_read: bool,
    },
    /// The keys of an `acquire_all`.
    Set {
        ttl: Duration,
        deadline: Tick,
        /// The key that it waits for, if it still gathers.
        awaited: Option<Key>,
        session: Option<Arc<SessionCore>>,
    },
}

#[derive(Clone, Copy, Debug)]
struct RecordedLease {
    key: Key,
    /// 0 before the grant.
    token: Token,
    handle: Handle,
}

/// The data of a record, for a queue that takes over one of its leases.
pub(super) enum Recorded {
    WithOptions(Box<Holder>),
    /// With the lease's slot in the book of the session.
    InSet(Arc<SessionCore>, u32),
}

/// Whether that number of a session is that of a list.
#[inline]
pub(super) fn is_list(number: u64) -> bool {
    number < LISTS as u64
}

/// The number of the list that this thread adds to.
#[inline]
fn own_list() -> u64 {
    static NEXT: atomic::AtomicU64 = atomic::AtomicU64::new(0);
    thread_local!(static OWN: u64 = NEXT.fetch_add(1, atomic::Ordering::Relaxed));
    OWN.with(|own| own % LISTS as u64)
}

impl Deferred {
    pub(super) fn new() -> Self {
        Self(stripes())
    }

    #[inline]
    fn lock(&self, number: u64) -> MutexGuard<'_, List> {
        debug_assert!(is_list(number), "only a list has records");
        self.0[number as usize % LISTS].lock()
    }

    /// Frees the memory of the lists that are not in use.
    pub(super) fn trim(&self) {
        for list in self.0.iter() {
            let mut list = list.lock();
            if list.free.len() == list.records.len() {
                list.records = vec![];
                list.free = vec![];
            }
        }
    }
}

impl List {
    /// The slot of a record that is free, and no longer counts as such.
    #[inline]
    fn take_slot(&mut self) -> Option<u32> {
        self.free.pop().or_else(|| self.grow())
    }

    #[cold]
    fn grow(&mut self) -> Option<u32> {
        let slot = self.records.len();
        if slot >= MOST_RECORDS {
            return None;
        }
        self.records.push(Record {
            kind: Kind::Free,
            due: NEVER,
            owner: OwnerId(0),
            leases: vec![],
        });
        Some(slot as u32)
    }

    #[inline]
    fn free_slot(&mut self, slot: u32) {
        let record = &mut self.records[slot as usize];
        debug_assert!(!matches!(record.kind, Kind::Free), "a record is freed once");
        record.kind = Kind::Free;
        record.due = NEVER;
        record.leases.clear();
        if record.leases.capacity() > KEPT_KEYS {
            record.leases = vec![];
        }
        self.free.push(slot);
    }

    /// The record in that slot, if it has the lease, and the lease's index there.
    #[inline]
    fn find(&mut self, slot: u32, lease: LockName) -> Option<(&mut Record, usize)> {
        let (key, token) = lease;
        let record = self.records.get_mut(slot as usize)?;
        let at = record
            .leases
            .binary_search_by_key(&key, |lease| lease.key)
            .ok()?;
        (record.leases[at].token == token).then_some((record, at))
    }
}

impl Record {
    /// The deadline of its leases, unless a session has them.
    #[inline]
    fn deadline(&self) -> Option<Tick> {
        match &self.kind {
            Kind::WithOptions { deadline, .. }
            | Kind::Set {
                deadline,
                session: None,
                ..
            } => Some(*deadline),
            _ => None,
        }
    }
}

impl<'e, L: Layout> SessionHandler<'e, L> {
    /// Grants a lease with those options, if the key has no other lease and no queue. `None` if the
    /// case is not that simple.
    #[inline(never)]
    pub(crate) fn grant_with_options(
        self,
        plain: &PlainRequest,
        mode: Mode,
        options: &LeaseOptions,
    ) -> Option<Acquired> {
        // A minimum hold needs the queue even after a release.
        let is_plain = options.max_hold.is_none() && options.lock_delay.is_zero();
        if is_plain || !options.min_hold.is_zero() || matches!(mode, Mode::Permit { .. }) {
            return None;
        }
        let time = &self.engine.time;
        self.with_stamp(plain, |thread, now| {
            let deadline = thread.last.stamp.deadline;
            let due = lease_times::first_due(time, now, plain.ttl, options, deadline)?;
            self.engine.sessions.note_use();
            let (mut list, name) = self.open_record(thread, own_list(), plain.owner, due)?;
            let record = &mut list.records[name.slot as usize];
            let mut lease = [(plain.key, FencingToken::MIN)];
            if self.grant_recorded(thread, record, name, plain, mode, &mut lease) == 0 {
                self.take_back(thread, &mut list, name.slot);
                return None;
            }
            record.kind = Kind::WithOptions {
                ttl: plain.ttl,
                deadline,
                options: *options,
                mode,
                granted: now,
                unwinding: std::thread::panicking(),
                is_read: false,
            };
            debug_assert_eq!(record.leases.len(), 1, "only a set has several leases");
            let RecordedLease { handle, token, .. } = record.leases[0];
            Some(Acquired {
                handle,
                token,
                deadline,
            })
        })
    }

    /// Runs a short grant with the thread's stamp for the request, and the reading of the clock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn with_stamp<R>(
        self,
        plain: &PlainRequest,
        grant: impl FnOnce(&mut ThreadState, Timestamp) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let now = engine.time.now();
        let mut state = thread_state::take_or_switch(engine.observers.fast_id())
            .or_else(|| self.take_first())?;
        // The manager must be able to grant a lease of that length now.
        let is_valid = state.last.is_of(now, plain.ttl) || engine.stamp(&mut state, now, plain.ttl);
        let granted = if is_valid && plain.at_least <= MAX_AT_LEAST {
            grant(&mut state, now)
        } else {
            None
        };
        engine.finish(state, now);
        granted
    }

    /// Makes the thread's state, so that its first grant takes the same way as later ones.
    #[cold]
    fn take_first(self) -> Option<Box<ThreadState>> {
        thread_state::put(thread_state::take(self.engine));
        self.engine.take_fast()
    }

    /// Locks the list of that number, and adds an unfinished record. The caller has
    /// [noted the use](Sessions::note_use) of sessions.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open_record(
        self,
        thread: &mut ThreadState,
        number: u64,
        owner: OwnerId,
        due: Tick,
    ) -> Option<(MutexGuard<'e, List>, InSession)> {
        let mut list = self.engine.sessions.deferred.lock(number);
        if list.timer.is_none_or(|timer| timer.set_to > due) {
            self.set_list_timer(thread, &mut list, number, due)?;
        }
        let slot = list.take_slot()?;
        let record = &mut list.records[slot as usize];
        debug_assert!(record.leases.is_empty(), "a free record has no lease");
        record.kind = Kind::Unfinished;
        record.due = due;
        record.owner = owner;
        let name = InSession {
            session: number,
            slot,
        };
        Some((list, name))
    }

    /// Grants the keys under that record, up to the first that is in use. Fills in their tokens,
    /// and returns their number.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_recorded(
        self,
        thread: &mut ThreadState,
        record: &mut Record,
        name: InSession,
        plain: &PlainRequest,
        mode: Mode,
        keys: &mut [(Key, FencingToken)],
    ) -> usize {
        let table = &self.engine.table;
        let stamp = thread.last.stamp;
        for (held, &mut (key, ref mut token)) in keys.iter_mut().enumerate() {
            // Before the grant: if a panic interrupts that, the timer finds its cell.
            let at = record.leases.len();
            let handle = Handle {
                location: 0,
                state: 0,
            };
            record.leases.push(RecordedLease {
                key,
                token: Token::NONE,
                handle,
            });
            let lease = &mut record.leases[at];
            let ask = PlainRequest { key, ..*plain }.ask(table.hash(key), stamp.deadline, mode);
            let Some(granted) = table.grant_in_session(thread, &ask, name, &stamp) else {
                record.leases.pop();
                return held;
            };
            lease.token = granted.token;
            lease.handle = granted.handle;
            *token = FencingToken::granted(granted.token);
        }
        keys.len()
    }

    #[cold]
    fn take_back(self, thread: &mut ThreadState, list: &mut List, slot: u32) {
        for lease in &list.records[slot as usize].leases {
            self.take_out(thread, lease.key, lease.token);
        }
        list.free_slot(slot);
    }

    /// Ends a lease that no queue can take over. So the word of its grant is enough (rule G).
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_unread(self, thread: &mut ThreadState, lease: &RecordedLease) {
        let cell = self.engine.table.cell(lease.handle.cell());
        let state = cell.state::<L>().0;
        let handle = Handle {
            state,
            ..lease.handle
        };
        if self.engine.counts_leases()
            || !Table::<L>::release_by_grant_word(thread, handle, lease.token, cell)
        {
            self.take_out(thread, lease.key, lease.token);
        }
    }

    /// `None` if there is no cell for a timer.
    #[cold]
    fn set_list_timer(
        self,
        thread: &mut ThreadState,
        list: &mut List,
        number: u64,
        due: Tick,
    ) -> Option<()> {
        let table = &self.engine.table;
        let (cell, word) = match list.timer {
            Some(Timer { cell, .. }) => (cell, table.set_timer(cell, due)),
            None => table.timer(thread, Due::Session(number), due)?,
        };
        list.timer = Some(Timer { cell, set_to: due });
        self.engine.schedule(cell, word, due);
        Some(())
    }

    /// Releases a lease with options that is live, and that no queue has read. False if it is not
    /// such a lease.
    #[inline]
    pub(super) fn release_with_options(
        self,
        thread: &mut ThreadState,
        name: InSession,
        lease: LockName,
        now: Timestamp,
    ) -> bool {
        let mut list = self.engine.sessions.deferred.lock(name.session);
        let Some(Record {
            kind:
                Kind::WithOptions {
                    deadline,
                    options,
                    is_read: false,
                    ..
                },
            leases,
            ..
        }) = list.records.get(name.slot as usize)
        else {
            return false;
        };
        // A panic may begin the lock-delay.
        let releases = (leases[0].key, leases[0].token) == lease
            && self.engine.time.is_before(now, *deadline)
            && (options.lock_delay.is_zero() || !std::thread::panicking());
        if releases {
            self.end_unread(thread, &leases[0]);
            list.free_slot(name.slot);
        }
        releases
    }

    /// The deadline of a lease with options. It counts only if the lease is still in its cell
    /// afterwards.
    pub(super) fn deadline_with_options(self, name: InSession, lease: LockName) -> Option<Tick> {
        let mut list = self.engine.sessions.deferred.lock(name.session);
        list.find(name.slot, lease)?.0.deadline()
    }

    /// Called when the timer of a list has fired.
    #[inline(never)]
    pub(super) fn list_timer_fired(self, thread: &mut ThreadState, number: u64) {
        let engine = self.engine;
        let mut keys = vec![];
        let mut sets = vec![];
        let mut list = engine.sessions.deferred.lock(number);
        for (slot, record) in (0..).zip(&mut list.records) {
            if record.due > thread.tick {
                continue;
            }
            match engine.sessions.session_of(engine, record) {
                Some(session) if session.is_over(thread.tick) => {
                    record.due = NEVER;
                    sets.push(Due::Session(session.id));
                }
                Some(session) if session.gathers() => {
                    record.due = self.next_poll(&session, thread.tick);
                    sets.push(Due::Session(session.id));
                }
                Some(session) => record.due = session.deadline(),
                None => keys.push((slot, record.leases.clone())),
            }
        }
        drop(list);
        thread.due.append(&mut sets);
        for (slot, leases) in keys {
            let are_timed = leases.iter().all(|lease| {
                let hash = engine.table.hash(lease.key);
                engine.queues().lock(thread, lease.key, hash).take_due()
            });
            if are_timed {
                engine.sessions.forget_options(
                    InSession {
                        session: number,
                        slot,
                    },
                    (leases[0].key, leases[0].token),
                );
            }
        }
        let mut list = engine.sessions.deferred.lock(number);
        match list.records.iter().map(|record| record.due).min() {
            // A queue that has got no timer is served at each tick.
            Some(due) if due != NEVER => {
                let due = due.max(thread.tick + 1);
                self.set_list_timer(thread, &mut list, number, due);
            }
            _ => {
                if let Some(timer) = list.timer.take() {
                    engine.table.stop_timer(thread, timer.cell);
                }
            }
        }
    }
}

impl Sessions {
    /// `None` if the lease has ended, or was never given to a caller.
    pub(super) fn recorded<L: Layout>(
        &self,
        base: &Base<L>,
        name: InSession,
        lease: LockName,
    ) -> Option<Recorded> {
        let mut list = self.deferred.lock(name.session);
        let (record, at) = list.find(name.slot, lease)?;
        if let Kind::WithOptions {
            ttl,
            deadline,
            options,
            mode,
            granted,
            unwinding,
            ref mut is_read,
        } = record.kind
        {
            *is_read = true;
            let time = &base.time;
            let mut entry =
                lease_times::entry_of(time, time.tick_of(granted), ttl, &options, deadline);
            entry.mode = mode;
            entry.unwinding = unwinding;
            let holder = Holder::new(record.leases[at].token, record.owner, Some(granted), entry);
            return Some(Recorded::WithOptions(Box::new(holder)));
        }
        Some(Recorded::InSet(self.session_of(base, record)?, at as u32))
    }

    /// Frees the record of a lease that a queue with a timer has taken over, or that has ended.
    #[inline(never)]
    pub(in crate::engine) fn forget_options(&self, name: InSession, lease: LockName) {
        let mut list = self.deferred.lock(name.session);
        if let Some((record, _)) = list.find(name.slot, lease)
            && !matches!(record.kind, Kind::Set { .. })
        {
            list.free_slot(name.slot);
        }
    }
}
