//! The records of sets: the table holds the leases of an `acquire_all` at first, and their session
//! is made only when something needs it.
//!
//! Most sets are released before that. Each key gets the cell of a session's lease
//! (`table/session.rs`), which sends every other caller to the key's queue. The cell names a
//! [`DeferredRecord`] in place of a session. The record has the data from which the session is
//! made.
//!
//! A record changes its kind like this:
//!
//! - `Unfinished` becomes a `Set` when all its keys are granted. If a key is in use, it becomes a
//!   `Set` that waits for it (`deferred/sets.rs`), or its cells end and it is `Free`.
//! - A `Set` without a session is `Free` when its guard releases it in time. Its cells end.
//! - A `Set` gets a session when a thread locks the queue of one of its keys, when the guard needs
//!   the session, or when the record is due. It is `Free` once its guard has ended the session.
//!   New waiters and hand-overs lock the queue without that.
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
use scopeguard::{ScopeGuard, guard};

use super::SessionHandler;
use crate::engine::grant::MAX_AT_LEAST;
use crate::engine::observe::FastPath;
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::{LazyStripes, stripes};
use crate::queue::{LockName, PlainRequest, QueueTimer, SessionCore};
use crate::sync::{Arc, MODELLED, Mutex, MutexGuard};
use crate::table::{Due, GrantLocation, Layout, SlotInSession};
use crate::types::{FencingToken, Key, Mode, OwnerId, Tick, Timestamp, Token};

/// The number of lists. They take the lowest numbers of sessions.
pub(super) const LISTS: usize = if MODELLED { 1 } else { 16 };

/// A list has this many records at most, since its timer scans all of them. Further sets begin with
/// a session.
const MOST_RECORDS: usize = 1_024;

/// A free record keeps capacity for this many keys.
const KEPT_KEYS: usize = 16;

/// The tick of a record that is never due.
const NEVER: Tick = Tick::ENDLESS;

/// All records.
#[derive(Debug)]
pub(super) struct Deferred(LazyStripes<CachePadded<Mutex<DeferredList>>, LISTS>);

#[derive(Debug, Default)]
struct DeferredList {
    records: Vec<DeferredRecord>,
    /// The slots of the records that are free.
    free: Vec<u32>,
    timer: Option<QueueTimer>,
}

#[derive(Debug)]
struct DeferredRecord {
    kind: DeferredKind,
    /// The tick at which its session has something to do.
    due: Tick,
    owner: OwnerId,
    /// Sorted by key.
    leases: Vec<RecordedLease>,
}

/// It has a tag of its own: one in the spare values of a field takes longer to test.
#[derive(Debug)]
#[repr(u8)]
enum DeferredKind {
    Free,
    /// Another thread sees this only if a panic has interrupted the grant.
    Unfinished,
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
    /// 0 if a panic has interrupted the grant.
    token: Token,
    /// [`GrantLocation::NONE`] if the key's queue holds the lease.
    place: GrantLocation,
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
    fn lock(&self, number: u64) -> MutexGuard<'_, DeferredList> {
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

impl DeferredList {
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
        self.records.push(DeferredRecord {
            kind: DeferredKind::Free,
            due: NEVER,
            owner: OwnerId(0),
            leases: vec![],
        });
        Some(slot as u32)
    }

    #[inline]
    fn free_slot(&mut self, slot: u32) {
        let record = &mut self.records[slot as usize];
        debug_assert!(
            !matches!(record.kind, DeferredKind::Free),
            "a record is freed once"
        );
        record.kind = DeferredKind::Free;
        record.due = NEVER;
        record.leases.clear();
        if record.leases.capacity() > KEPT_KEYS {
            record.leases = vec![];
        }
        self.free.push(slot);
    }

    /// The record in that slot, if it has the lease, and the lease's index there.
    #[inline]
    fn find(&mut self, slot: u32, lease: LockName) -> Option<(&mut DeferredRecord, usize)> {
        let (key, token) = lease;
        let record = self.records.get_mut(slot as usize)?;
        let at = record
            .leases
            .binary_search_by_key(&key, |lease| lease.key)
            .ok()?;
        (record.leases[at].token == token).then_some((record, at))
    }
}

impl DeferredRecord {
    /// The deadline of its leases, unless a session has them.
    #[inline]
    fn deadline(&self) -> Option<Tick> {
        match &self.kind {
            DeferredKind::Set {
                deadline,
                session: None,
                ..
            } => Some(*deadline),
            _ => None,
        }
    }
}

impl<'e, L: Layout> SessionHandler<'e, L> {
    /// Runs a short grant with the thread's stamp for the request, and the reading of the clock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn with_stamp<R>(
        self,
        plain: &PlainRequest,
        grant: impl FnOnce(&mut ThreadState, Timestamp) -> Option<R>,
    ) -> Option<R> {
        let engine = self.engine;
        let now = engine.time.now();
        let mut state = thread_state::take_or_switch(engine.observers.id_for(FastPath::General))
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

    /// Locks the list of that number, and adds an unfinished record. The caller has installed the
    /// hooks of sessions.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn open_record(
        self,
        thread: &mut ThreadState,
        number: u64,
        owner: OwnerId,
        due: Tick,
    ) -> Option<(MutexGuard<'e, DeferredList>, SlotInSession)> {
        let mut list = self.engine.sessions.deferred.lock(number);
        if list.timer.is_none_or(|timer| timer.set_to > due) {
            self.set_list_timer(thread, &mut list, number, due)?;
        }
        let slot = list.take_slot()?;
        let record = &mut list.records[slot as usize];
        debug_assert!(record.leases.is_empty(), "a free record has no lease");
        record.kind = DeferredKind::Unfinished;
        record.due = due;
        record.owner = owner;
        let name = SlotInSession {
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
        record: &mut DeferredRecord,
        name: SlotInSession,
        plain: &PlainRequest,
        keys: &mut [(Key, FencingToken)],
    ) -> usize {
        let table = &self.engine.table;
        let stamp = thread.last.stamp;
        for (held, &mut (key, ref mut token)) in keys.iter_mut().enumerate() {
            // If a panic interrupts the grant, the timer finds its cell by this.
            let interrupted = guard(&mut record.leases, move |leases| {
                leases.push(RecordedLease {
                    key,
                    token: Token::NONE,
                    place: GrantLocation::NONE,
                });
            });
            let plain = PlainRequest { key, ..*plain };
            let ask = plain.ask(table.hash(key), stamp.deadline, Mode::Exclusive);
            let granted = table.grant_in_session(thread, &ask, name, &stamp);
            let leases = ScopeGuard::into_inner(interrupted);
            let Some(granted) = granted else {
                return held;
            };
            leases.push(RecordedLease {
                key,
                token: granted.token,
                place: granted.handle.place(),
            });
            *token = FencingToken::granted(granted.token);
        }
        keys.len()
    }

    #[cold]
    fn take_back(self, thread: &mut ThreadState, list: &mut DeferredList, slot: u32) {
        for lease in &list.records[slot as usize].leases {
            self.take_out(thread, lease.key, lease.token);
        }
        list.free_slot(slot);
    }

    /// Ends a lease that no queue can take over. So the word of its grant is enough (rule
    /// `word-release`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_unread(self, thread: &mut ThreadState, lease: &RecordedLease) {
        if !self
            .engine
            .table
            .end_in_place(thread, lease.place, lease.token)
        {
            self.take_out(thread, lease.key, lease.token);
        }
    }

    /// `None` if there is no cell for a timer.
    #[cold]
    fn set_list_timer(
        self,
        thread: &mut ThreadState,
        list: &mut DeferredList,
        number: u64,
        due: Tick,
    ) -> Option<()> {
        let table = &self.engine.table;
        let (cell, word) = match list.timer {
            Some(QueueTimer { cell, .. }) => (cell, table.set_timer(cell, due)),
            None => table.timer(thread, Due::Session(number), due)?,
        };
        list.timer = Some(QueueTimer { cell, set_to: due });
        self.engine.schedule(cell, word, due);
        Some(())
    }

    /// Called when the timer of a list has fired.
    #[inline(never)]
    pub(super) fn list_timer_fired(self, thread: &mut ThreadState, number: u64) {
        let engine = self.engine;
        let mut list = engine.sessions.deferred.lock(number);
        for slot in 0..list.records.len() {
            let record = &mut list.records[slot];
            if record.due > thread.tick {
                continue;
            }
            match engine.sessions.session_of(engine, record) {
                Some(session) if session.is_over(thread.tick) => {
                    record.due = NEVER;
                    thread.due.push(Due::Session(session.id));
                }
                Some(session) if session.gathers() => {
                    record.due = self.next_poll(&session, thread.tick);
                    thread.due.push(Due::Session(session.id));
                }
                Some(session) => record.due = session.deadline(),
                // A panic has left it unfinished. A queue ends a cell that has no record.
                None => {
                    for &RecordedLease { key, .. } in &record.leases {
                        let hash = engine.table.hash(key);
                        thread.due.push(Due::KeyQueue { key, hash });
                    }
                    list.free_slot(slot as u32);
                }
            }
        }
        match list.records.iter().map(|record| record.due).min() {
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
