//! Deferred leases: those with an automatic renewal or a lock-delay, until they need their queue.
//!
//! Most of them are released before their options matter. So such a lease begins as the cell of a
//! session's lease (`session.rs`), which sends every other caller to the key's queue. The cell
//! names no session. The data from which the queue is made, the [`Deferral`], is beside the cell:
//! at its index in a slab of its own. It is written while the cell is private, is copied with the
//! cell, and is read like the cell's own words (`cell.rs`). So no release pays for it, and nothing
//! is locked.
//!
//! The lease is *due* no later than at its first renewal or its end. The wheel visits the cell by
//! then, and has the key's queue take the lease over.
//!
//! A lease without a lock-delay is released like a plain one, by rule `word-release`. For that, its
//! handle has the very state of its cell. No other operation may take it for a plain lease. They
//! all compare the token too (rule `handle-check`), so the cell *hides* its token: it has one more
//! bit, which no token has.
//!
//! The states and their races are those of a session's lease. One race is new:
//!
//! - *A grant or a copy* against *the wheel*, as for a plain lease ("Orderings" in `table.rs`). If
//!   the wheel's visit comes before the cell is linked, the thread that links it registers it
//!   again. Otherwise the queue finds the lease by its key, in this cell or in a copy.

use std::sync::OnceLock;
use std::time::Duration;

use super::ask::{GateChecks, GrantAsk};
use super::cell::{CELL_WORDS, Cell, CellAt, CellState, SESSION};
use super::grant::{ChainGrant, TableGrant};
use super::layout::Layout;
use super::local::{Due, Moved, TableLocal, packed, unpacked};
use super::session::{SessionLease, SlotInSession};
use super::slab::Slab;
use super::timer::WheelVisit;
use super::{ChainHead, MAX_TOKEN, Table};
use crate::sync::cold_drop::ColdDrop;
use crate::sync::hint::unlikely;
use crate::sync::{AtomicU64, Ordering};
use crate::types::{OwnerId, Tick, Timestamp, Token};

/// The bit that hides a token.
const HIDDEN: u64 = !MAX_TOKEN.0;

impl GateChecks<'_> {
    /// The token as the cell of such a grant has it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn stored(self, token: Token) -> Token {
        match self {
            Self::Deferred => Token(token.0 | HIDDEN),
            _ => token,
        }
    }
}

impl Cell<'_> {
    /// The token of a session's lease, hidden or not.
    #[inline]
    pub(super) fn session_token(self) -> Token {
        Token(self.token().0 & !HIDDEN)
    }
}

/// What a queue needs to take over a deferred lease, besides the words of its cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deferral {
    pub(crate) owner: OwnerId,
    pub(crate) granted: Timestamp,
    pub(crate) due: Tick,
    pub(crate) ttl: Duration,
    /// Zero if the lease is not renewed.
    pub(crate) max_hold: Duration,
    pub(crate) lock_delay: Duration,
}

type DeferralLine = [AtomicU64; CELL_WORDS];

impl Deferral {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn store(&self, line: &DeferralLine) {
        let store = |at: usize, value| line[at].store(value, Ordering::Release);
        store(0, self.owner.0);
        store(1, self.granted.as_nanos());
        store(2, self.due.0);
        store(3, packed(self.ttl));
        store(4, packed(self.max_hold));
        store(5, packed(self.lock_delay));
    }

    fn load(line: &DeferralLine) -> Self {
        let load = |at: usize| line[at].load(Ordering::Acquire);
        Self {
            owner: OwnerId(load(0)),
            granted: Timestamp::from_nanos(load(1)),
            due: Tick(load(2)),
            ttl: unpacked(load(3)),
            max_hold: unpacked(load(4)),
            lock_delay: unpacked(load(5)),
        }
    }
}

/// The deferrals of all cells. The slab is made for the first of them.
#[derive(Debug)]
pub(super) struct Deferrals<L: Layout>(ColdDrop<OnceLock<Box<Slab<L>>>>);

impl<L: Layout> Deferrals<L> {
    pub(super) fn new() -> Self {
        Self(ColdDrop::default())
    }

    /// `None` if no deferral has needed the chunk of that cell so far.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn line(&self, cell: u32) -> Option<&DeferralLine> {
        Some(self.0.get()?.get(cell)?.0)
    }

    /// `None` if the allocation fails.
    #[inline(never)]
    fn line_or_new(&self, cell: u32) -> Option<&DeferralLine> {
        if self.0.get().is_none() {
            // If another thread has been faster, its slab stays.
            let _ = self.0.set(Box::new(Slab::new()?));
        }
        self.0.get()?.ensure(cell);
        self.line(cell)
    }

    /// The bytes beside each cell that was ever used, at most.
    pub(super) fn bytes_per_cell(&self) -> usize {
        self.0.get().map_or(0, |_| size_of::<DeferralLine>())
    }
}

impl<L: Layout> Table<L> {
    /// Grants a deferred lease with the thread's stamp, if the word of its bucket rules out the
    /// key. The deadline of `ask` is the tick at which it is due, for which the caller registers
    /// its cell.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_deferred_fast(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        deferral: &Deferral,
    ) -> ChainGrant<'_> {
        if !self.store_deferral(local, deferral) {
            return ChainGrant::Neither;
        }
        let mut answer = self.grant_with(
            local,
            &SlotInSession::DEFERRED.ask(ask),
            |local| local.last.stamp.in_session(),
            GateChecks::Deferred,
            #[inline(always)]
            |_, _, word| {
                if word.is_empty() {
                    return Ok(ChainHead::EMPTY);
                }
                unlikely();
                let head = word.head();
                head.rules_out(ask.hash).then_some(head).ok_or(None)
            },
        );
        if let ChainGrant::Granted(TableGrant { handle, .. }, _) = &mut answer {
            let state = handle.state;
            *handle = handle.in_session::<L>(ask.mode);
            // A panic may begin a lock-delay, so that guard has to ask before it releases.
            if deferral.lock_delay.is_zero() {
                debug_assert_eq!(CellState::<L>::from_raw(state).tag(), SESSION);
                handle.state = state;
            }
        }
        answer
    }

    /// The same by a short walk, if the key has no other lease and no mark. May leave deferred
    /// work.
    #[inline]
    pub(crate) fn grant_deferred(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        deferral: &Deferral,
    ) -> Option<TableGrant> {
        if !self.store_deferral(local, deferral) {
            return None;
        }
        let stamp = local.last.stamp.in_session();
        let granted = self.grant_in_chain(local, SlotInSession::DEFERRED.ask(ask), stamp)?;
        Some(TableGrant {
            handle: granted.handle.in_session::<L>(ask.mode),
            ..granted
        })
    }

    /// Stores the deferral beside the cell that the thread's next short grant takes. False if there
    /// is no memory for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn store_deferral(&self, local: &TableLocal, deferral: &Deferral) -> bool {
        // Each such lease may take one of the cells for copies: see `stock_for_timer`.
        if self.cells_in_use.load(Ordering::Relaxed) < L::MAX_LEASES / 2
            && let Some(line) = self.deferrals.line(local.free.top())
        {
            deferral.store(line);
            return true;
        }
        false
    }

    /// Gives the thread a free cell that has memory beside it, if there is any. May leave deferred
    /// work.
    #[inline]
    pub(crate) fn stock_for_deferral(&self, local: &mut TableLocal) {
        if self.deferrals.line(local.free.top()).is_none() {
            self.restock(local);
            if let Some(cell) = local.free.peek() {
                self.deferrals.line_or_new(cell);
            }
        }
    }

    /// Gives the thread a cell for the timer of a queue that has taken over a deferred lease. That
    /// can't be refused, so it may be one of those for copies (rule `spare-cells`).
    pub(crate) fn stock_for_timer(&self, local: &mut TableLocal) {
        self.restock(local);
        if local.free.peek().is_none()
            && let Some(cell) = self.refill(local)
        {
            // Gives back the rest of the batch, or grants could use the cells that are kept for
            // copies.
            self.spill(local);
            self.give_cell(local, cell);
        }
    }

    /// The deferral beside a cell. It is valid only if the cell's state is unchanged afterwards.
    #[inline(never)]
    fn deferral(&self, cell: u32) -> Option<Deferral> {
        self.deferrals.line(cell).map(Deferral::load)
    }

    /// The deferral of a deferred lease. `None` if that is no longer as it was found.
    pub(crate) fn deferral_of(&self, lease: &SessionLease<L>) -> Option<Deferral> {
        let deferral = self.deferral(lease.at);
        deferral.filter(|_| self.cell(lease.at).state::<L>() == lease.state)
    }

    /// Gives the private copy of a deferred lease its deferral, and lists it for the wheel. False
    /// if there is no memory for it.
    #[inline(never)]
    pub(super) fn copy_deferral(&self, local: &mut TableLocal, from: u32, to: u32) -> bool {
        // A cell that has been recycled may have none. Its copy is never published.
        let deferral = self.deferral(from);
        local.moved.push(Moved {
            cell: to,
            deadline: deferral.map_or(Tick::ZERO, |deferral| deferral.due),
        });
        deferral.is_none_or(|deferral| {
            let line = self.deferrals.line_or_new(to);
            line.map(|line| deferral.store(line)).is_some()
        })
    }

    /// The wheel's visit to the cell of a session's lease. `None` if its state has changed.
    #[inline(never)]
    pub(super) fn visit_in_session(
        &self,
        local: &mut TableLocal,
        CellAt { at, cell }: CellAt<'_>,
        state: CellState<L>,
    ) -> Option<WheelVisit> {
        let deferral = self.deferral(at).filter(|_| cell.is_deferred());
        let key = cell.key();
        if cell.state::<L>() != state {
            return None;
        }
        let Some(Deferral { due, .. }) = deferral else {
            return Some(WheelVisit::Nothing);
        };
        if due > local.tick {
            return Some(WheelVisit::At(due));
        }
        let hash = self.hash(key);
        local.add_due(Due::KeyQueue { key, hash });
        Some(WheelVisit::Nothing)
    }
}
