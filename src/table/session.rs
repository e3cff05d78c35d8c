//! Leases that last as long as a session.
//!
//! Such a lease has no deadline of its own, and only the engine knows the session. So the table
//! treats its cell as it treats the mark of a queue (rule `queue-mark`): it refuses all grants of
//! the key, and sends every caller to the key's queue. That queue is created lazily: the first
//! thread that takes its lock creates it, moves the lease there, and turns the cell into the
//! queue's mark. Most leases end before that, and without that lock.
//!
//! While the bucket has the word of the grant, the lease may end by rule `word-release`, which
//! changes no state before its compare-and-swap on that word. So a queue first takes the hint off
//! the word under which it has found the lease. Both are sequentially consistent changes of the
//! same word. If the end comes first, the queue fails, and finds no lease. If the queue does, rule
//! `word-release` fails for good, as it does after any other change of the bucket.
//!
//! From then on, one compare-and-swap on the state of the cell decides what becomes of it:
//!
//! | from `SESSION` to | by |
//! |---|---|
//! | `KILLED_RELEASED` | the guard that releases the lease, or the thread that ends the session |
//! | `MARK` | a thread that holds the lock of the queue |
//! | `FROZEN_SESSION` | any thread that moves the bucket; the copy is `SESSION` |
//!
//! A session's lease is granted like one that may be shared
//! ([`grant_beside`](Table::grant_beside)), but only if the key has no other. It is not registered
//! in the wheel: the session has a timer. `deferred.rs` has the cells of this kind without a
//! session.

use super::ask::GrantAsk;
use super::bucket::NORMAL;
use super::cell::{
    Cell, CellAt, CellState, DEAD, DeadlineStamp, GUARDED_SESSION, KILLED_RELEASED, MARK,
    PERMITS_SHIFT, SESSION,
};
use super::grant::TableGrant;
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, CellContents, ChainHead, GateChecks, Given, Handle, Table};
use crate::types::{Key, Mode, ModeBits, OwnerId, Tick, Token};

/// The cell's owner word is
/// `[number of the session : 40 | index in its list : 21 | kind of the mode : 3]`.
const KIND_BITS: u32 = 3;
const SLOT_BITS: u32 = 21;
const KIND: u64 = (1 << KIND_BITS) - 1;

/// The session that a lease belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotInSession {
    /// The number of the session.
    pub(crate) session: u64,
    /// The lease's index in the session's list of leases.
    pub(crate) slot: u32,
}

impl SlotInSession {
    /// Stands for the session of a deferred lease, which has none.
    pub(crate) const DEFERRED: Self = Self {
        session: u64::MAX >> (SLOT_BITS + KIND_BITS),
        slot: 0,
    };

    /// `None` if the numbers are too high for a cell.
    #[inline]
    pub(crate) fn new(session: u64, slot: u32) -> Option<Self> {
        let fits = session < Self::DEFERRED.session && slot < 1 << SLOT_BITS;
        fits.then_some(Self { session, slot })
    }

    #[inline]
    fn word(self, mode: Mode) -> u64 {
        (self.session << SLOT_BITS | u64::from(self.slot)) << KIND_BITS | mode.kind()
    }

    /// The request for the cell of such a lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn ask(self, ask: &GrantAsk) -> GrantAsk {
        GrantAsk {
            owner: OwnerId(self.word(ask.mode)),
            // Whatever its own mode is: only the queue knows which leases a session's lease is
            // compatible with.
            mode: Mode::Exclusive,
            ..*ask
        }
    }

    #[inline]
    fn of_word(word: u64) -> Self {
        Self {
            session: word >> (SLOT_BITS + KIND_BITS),
            slot: (word >> KIND_BITS) as u32 & ((1 << SLOT_BITS) - 1),
        }
    }
}

impl Cell<'_> {
    /// Of the cell of a session's lease: whether that is a deferred lease.
    #[inline]
    pub(super) fn is_deferred(self) -> bool {
        SlotInSession::of_word(self.owner().0).session == SlotInSession::DEFERRED.session
    }
}

/// Where a session's lease was granted: the location of its first handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrantLocation(pub(crate) u64);

impl GrantLocation {
    /// In no cell that is known.
    pub(crate) const NONE: Self = Self(0);
}

/// A session's lease, found in its bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionLease<L: Layout> {
    pub(super) at: u32,
    pub(super) state: CellState<L>,
    /// The word of the bucket, while the cell was linked.
    word: BucketWord<L>,
    pub(crate) token: Token,
    pub(crate) holder: SlotInSession,
    pub(crate) mode: Mode,
    /// The deadline of a lease that was granted at the same time, with the TTL of the session.
    pub(crate) deadline: Tick,
}

impl Handle {
    /// This handle, for a lease in that mode that lasts as long as a session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn in_session<L: Layout>(self, mode: Mode) -> Self {
        let location = self.location & ((1 << PERMITS_SHIFT) - 1) | mode.kind() << PERMITS_SHIFT;
        let state = self.state::<L>().with_tag(GUARDED_SESSION).0;
        Self { location, state }
    }

    /// Whether the table may hold the lease for a session. (A guard stores its two words one after
    /// the other, so this is a hint too.)
    #[inline]
    pub(crate) fn is_in_session(self) -> bool {
        // No other tag has all bits of `SESSION`, except `GUARDED_SESSION`.
        self.state & SESSION == SESSION && !self.is_queued()
    }

    /// Of a handle in a session.
    #[inline]
    pub(crate) fn place(self) -> GrantLocation {
        GrantLocation(self.location)
    }

    pub(super) fn session_mode(self) -> Mode {
        ModeBits::new(self.location >> PERMITS_SHIFT, 0).get()
    }
}

impl<L: Layout> Table<L> {
    /// Grants a lease to a session, if the key has no other lease and no mark. `stamp` is that of a
    /// lease with the TTL of the session. `None` if a slower path has to decide; then nothing has
    /// happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_in_session(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        holder: SlotInSession,
        stamp: &DeadlineStamp,
    ) -> Option<TableGrant> {
        let stamp = stamp.in_session();
        let alone = holder.ask(ask);
        let unlabelled = if self.labels_all() {
            None
        } else {
            self.grant_if_empty(local, &alone, GateChecks::Unnoted, &stamp)
        };
        let granted = match unlabelled {
            Some(granted) => granted,
            None => self.grant_in_chain(local, alone, stamp)?,
        };
        Some(TableGrant {
            handle: granted.handle.in_session::<L>(ask.mode),
            ..granted
        })
    }

    #[cold]
    #[inline(never)]
    pub(super) fn grant_in_chain(
        &self,
        local: &mut TableLocal,
        ask: GrantAsk,
        stamp: DeadlineStamp,
    ) -> Option<TableGrant> {
        // A journal would miss its end. With fast gates, the others take the fast path too.
        let checks = match (self.has_journals(), self.labels_all()) {
            (false, _) => GateChecks::All(Given::Pinned),
            (true, false) => GateChecks::Unnoted,
            (true, true) => return None,
        };
        self.grant_beside(local, (&ask, checks), &stamp, |_| true, || true)
    }

    /// The session of the lease that the handle points to. The result is valid only if the lease is
    /// still there afterwards.
    #[inline]
    pub(crate) fn session_of(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
    ) -> Option<SlotInSession> {
        let cell = self.cell(handle.cell());
        let state = handle.state::<L>().with_tag(SESSION);
        let named =
            cell.state::<L>() == state && cell.session_token() == token && cell.key() == key;
        named.then(|| SlotInSession::of_word(cell.owner().0))
    }

    /// Ends a lease by rule `word-release`. False if the case is not that simple; then nothing has
    /// happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn end_in_place(
        &self,
        local: &mut TableLocal,
        place: GrantLocation,
        token: Token,
    ) -> bool {
        // If the shard of a key counts its leases, it has to count the end.
        if place == GrantLocation::NONE || self.counts_leases {
            return false;
        }
        let handle = Handle {
            location: place.0,
            state: 0,
        };
        let cell = self.cell(handle.cell());
        // If the CAS succeeds, this is a state of that lease.
        let state = cell.state::<L>();
        Self::release_by_grant_word(local, handle.with_state(state), token, cell)
    }

    /// Ends a lease that [`session_of`](Self::session_of) has found by its handle. False if it is
    /// not there any more.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn end_by_handle(
        &self,
        local: &mut TableLocal,
        handle: Handle,
        key: Key,
        token: Token,
    ) -> bool {
        self.end_in_place(local, handle.place(), token) || self.kill_by_handle(local, handle, key)
    }

    #[inline(never)]
    fn kill_by_handle(&self, local: &mut TableLocal, handle: Handle, key: Key) -> bool {
        let hash = self.hash(key);
        // Rule `kill`: the lease has to be linked in this bucket, and the thread may have an old
        // array. If the lease moves after this, its state changes.
        let mut word = local.array.bucket(hash).load_in_order::<L>();
        if !word.is_normal() {
            word = self.find_bucket(local, hash);
        }

        let state = handle.state::<L>().with_tag(SESSION);
        self.end_at(local, handle.cell(), state, word, key, hash)
    }

    #[cold]
    #[inline(never)]
    fn find_bucket(&self, local: &mut TableLocal, hash: u64) -> BucketWord<L> {
        loop {
            let word = local.array.bucket(hash).load_in_order::<L>();
            if word.is_normal() {
                return word;
            }
            self.help_bucket(local, hash);
        }
    }

    /// The deadline in the cell of that lease. It is valid only if the lease is still there
    /// afterwards.
    #[inline]
    pub(crate) fn deadline_in(&self, handle: Handle) -> Tick {
        handle.state::<L>().deadline(self.cell(handle.cell()).era())
    }

    /// Whether that lease is still where the handle points.
    pub(crate) fn is_in_place(&self, handle: Handle) -> bool {
        let state = handle.state::<L>().with_tag(SESSION);
        self.cell(handle.cell()).state::<L>() == state
    }

    /// The lease that a session has on the key.
    pub(crate) fn session_lease(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> Option<SessionLease<L>> {
        loop {
            let found = self.find_for_queue(local, key, hash, CellState::is_in_session)?;
            let at = found.at;
            let state = found.state;
            let cell = self.cell(at);
            let token = cell.session_token();
            let owner = cell.owner().0;
            let era = cell.era();
            // The values are of one life only if the state is unchanged.
            if cell.state::<L>() == state {
                return Some(SessionLease {
                    at,
                    state,
                    word: found.word,
                    token,
                    holder: SlotInSession::of_word(owner),
                    mode: ModeBits::new(owner & KIND, 0).get(),
                    deadline: state.deadline(era),
                });
            }
        }
    }

    /// Ends that lease. False if it is no longer as it was found.
    pub(crate) fn end_session_lease(
        &self,
        local: &mut TableLocal,
        lease: &SessionLease<L>,
        key: Key,
        hash: u64,
    ) -> bool {
        let word = local.array.bucket(hash).load_in_order::<L>();
        self.end_at(local, lease.at, lease.state, word, key, hash)
    }

    /// Ends a lease that is linked in the thread's bucket, which had that word a moment ago.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end_at(
        &self,
        local: &mut TableLocal,
        at: u32,
        state: CellState<L>,
        word: BucketWord<L>,
        key: Key,
        hash: u64,
    ) -> bool {
        let cell = self.cell(at);
        let killed = state.with_tag(KILLED_RELEASED);
        // Publishes: the lease is over. Decides between its guard, the end of its session, the
        // queue that takes it over (`mark_session_lease`) and a freeze. The loser has changed
        // nothing, and its caller looks the lease up again.
        if state.tag() != SESSION || !cell.change(state, killed) {
            return false;
        }

        let bucket = local.array.bucket(hash);
        // The simple case of `finish_kill`: the cell is alone in its bucket. Unlike there, the word
        // was loaded before the state was changed. That is good enough here: if the bucket has
        // changed since, this CAS fails, and `finish_end` loads it anew.
        let alone = word.head().is_alone() && word.cell() == at;
        // Publishes: the bucket is empty; the winner reports the end and frees the cell. If any
        // other change of the bucket comes first, such as a grant that skips the killed cell, this
        // fails, and rule `finish-kill` decides which thread reports.
        if alone
            && !local.is_limited
            && cell.state::<L>() == killed
            && let Some(vacancy) = local.free.vacancy()
            && bucket.change(word, word.with_head(ChainHead::EMPTY))
        {
            cell.set_state(killed.with_tag(DEAD));
            local.counters.add_end();
            vacancy.fill(at);
            return true;
        }
        self.finish_end(local, hash, CellAt { at, cell }, killed, key);
        true
    }

    #[cold]
    fn finish_end(
        &self,
        local: &mut TableLocal,
        hash: u64,
        found: CellAt<'_>,
        killed: CellState<L>,
        key: Key,
    ) {
        let contents = CellContents {
            key,
            token: Token::NONE,
            owner: OwnerId(0),
            deadline: Tick::ZERO,
            mode: Mode::Exclusive.into(),
        };
        // No queue waits for this end: the key has no mark.

        self.finish_kill(local, hash, found, killed, &contents);
    }

    /// Turns that lease into the mark of the key's queue, which holds the lease from now on. False
    /// if the lease is no longer as it was found. The caller holds the lock of the queue.
    pub(crate) fn take_session_lease(
        &self,
        local: &TableLocal,
        lease: &SessionLease<L>,
        hash: u64,
    ) -> bool {
        let word = lease.word;
        let may_be_of_grant = word.cell() == lease.at && word.head().has_hint();
        // Publishes: the word of the grant is gone. Decides against an end by rule `word-release`;
        // see the head of this file.
        if may_be_of_grant
            && !local
                .array
                .bucket(hash)
                .change(word, word.with_flag(NORMAL))
        {
            return false;
        }
        self.mark_session_lease(lease)
    }

    /// [Takes](Self::take_session_lease) a lease that no thread ends by rule `word-release` from
    /// now on.
    pub(crate) fn mark_session_lease(&self, lease: &SessionLease<L>) -> bool {
        // Publishes: the key has a queue. If the end of the lease (`end_at`) or a freeze comes
        // first, this fails, and the caller retries. If this comes first, that end fails, and finds
        // the lease in the queue.
        lease.state.tag() == SESSION
            && self
                .cell(lease.at)
                .change(lease.state, lease.state.with_tag(MARK))
    }
}
