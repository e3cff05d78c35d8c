//! Rule `grant`: a grant.
//!
//! There are three paths, tried in this order:
//!
//! 1. [`grant_fast`](Table::grant_fast), without a walk. One CAS if the bucket is empty, or has one
//!    lease of another key; a refusal if its first cell is the key's.
//! 2. [`grant_chain`](Table::grant_chain): the bucket holds a few leases and no mark of the key. A
//!    short walk, then one CAS, or a refusal if one of them is the key's. For leases that are not
//!    exclusive, this is [`grant_beside`](Table::grant_beside) in `share.rs`.
//! 3. [`grant`](Table::grant): everything else.
//!
//! In all of them the thread has the new cell *before* it loads the bucket. In the other order, a
//! cell of the chain could be released, and come back as the thread's own free cell, while the
//! bucket's word still names it: the cell would be linked to itself.
//!
//! The CAS on the bucket keeps a key from having two conflicting holders. Each grant raises the
//! version, so of two grants that have seen the same word one fails. It walks the chain again, and
//! finds the lease of the other. That holds for any number of leases of the key, in any modes.

use scopeguard::{ScopeGuard, guard};

use super::array::Bucket;
use super::ask::GrantAsk;
use super::cell::{
    Cell, CellContents, CellState, DEAD, DeadlineStamp, EXCLUSIVE, KILLED_EXPIRED, table_can_hold,
};
use super::layout::Layout;
use super::local::{Moved, TableLocal};
use super::{BucketWord, ChainHead, GateChecks, Given, Handle, MAX_TOKEN, Table, WALK_CHECK};
use crate::routing::NoToken;
use crate::sync::Ordering;
use crate::sync::failpoint::failpoint;
use crate::sync::hint::unlikely;
use crate::types::{Key, Mode, Tick, Token, are_compatible};

/// A bucket may keep one dead cell for each live one, and this many more.
pub(super) const DEAD_ALLOWED: usize = 4;

/// Leases that the fast paths read in a bucket, before they fall back to the general path.
pub(crate) const FEW: usize = 4;

/// Leases of one key that the table holds at most. Those beyond are held by the key's queue, since
/// each grant walks past all leases of its bucket.
pub(crate) const MOST_SHARERS: usize = 16;

/// Cells that the short walks pass where a key has several leases: those, some of other keys, and
/// some dead ones.
pub(super) const MOST_CELLS: usize = 2 * MOST_SHARERS;

/// A grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableGrant {
    pub(crate) handle: Handle,
    pub(crate) token: Token,
    /// The cell's wheel word, loaded after the grant was published.
    pub(crate) wheel: u64,
}

impl TableGrant {
    /// To be called after the CAS that publishes the grant: `wheel_word` relies on it.
    #[inline]
    pub(super) fn new(cell: Cell<'_>, handle: Handle, token: Token) -> Self {
        Self {
            handle,
            token,
            wheel: cell.wheel_word(),
        }
    }
}

/// Why there was no grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrantRefusal {
    Held(CellContents),
    /// The table has no conflicting lease, but the key has a queue: ask there.
    Marked,
    /// The table holds the maximum of leases for the key: its queue has to hold further ones.
    Crowded,
    /// A session has the key: its queue has to take over that lease (`session.rs`).
    InSession,
    NoCell,
    NoToken {
        wanted: Token,
    },
    /// The key's gate gives no token (rule `gates`).
    Gate(NoToken),
    /// The key's shard has reached this limit on its leases.
    ShardFull(usize),
}

/// The result of [`Table::grant_fast`] and [`Table::grant_chain`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChainGrant<'t> {
    Held(CellContents),
    Granted(TableGrant, Cell<'t>),
    /// A slower path has to decide. Nothing has happened, but the thread may have to
    /// [settle](Table::settle).
    Neither,
}

impl ChainGrant<'_> {
    #[inline]
    pub(super) fn granted(self) -> Option<TableGrant> {
        match self {
            Self::Granted(granted, _) => Some(granted),
            Self::Held(_) | Self::Neither => None,
        }
    }
}

/// The result of a short walk. `Ok`: the word is `NORMAL`, and its chain has no mark of the key and
/// no conflicting lease; this part of it stays. `Err`: the conflicting lease, or `None` if a slower
/// path has to decide.
pub(super) type ShortWalk = Result<ChainHead, Option<CellContents>>;

/// A chain in which no lease conflicts with a new one.
pub(super) struct FreeChain {
    /// The part of the chain that has to stay linked.
    pub(super) keep: ChainHead,
    /// So many dead cells stay behind live ones that the bucket should be rebuilt.
    pub(super) crowded: bool,
    marked: bool,
    /// Leases of the key that are compatible with the new one.
    sharers: usize,
}

/// The result of a walk along the chain.
pub(super) enum ChainWalk<L: Layout> {
    Free(FreeChain),
    /// A conflicting live lease of the key, in a bucket that has not changed since.
    Held(CellContents),
    /// A lease of the key with a deadline that has passed.
    Expired(u32, CellState<L>),
    /// A session's lease of the key, in a bucket that has not changed since.
    InSession,
    /// The bucket has changed.
    Again,
}

impl<L: Layout> Table<L> {
    /// Grants a lease in a bucket whose word rules out the key, if the thread has a free cell and
    /// no other thread interferes. Refuses an exclusive one, if the first cell is the only lease of
    /// the key and its deadline `is_live`, and its shard is open (rule `gates`). If a node routes
    /// the key, that may be any of the first [`FEW`] cells.
    ///
    /// `stamp` and `is_live` get the `TableLocal`, so that the values that they read there take no
    /// register before it is needed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_fast(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        checks: GateChecks<'_>,
        stamp: impl Fn(&TableLocal) -> DeadlineStamp,
        is_live: impl Fn(&TableLocal, Tick) -> bool,
    ) -> ChainGrant<'_> {
        self.grant_with(
            local,
            ask,
            stamp,
            checks,
            #[inline(always)]
            |local, bucket, word| {
                // On a node with many leases, a branch for the empty bucket would often be
                // mispredicted.
                let is_plain = match checks {
                    GateChecks::Ungated => true,
                    GateChecks::Inlined => self.routes.is_none(),
                    _ => false,
                };
                if is_plain && word.is_empty() {
                    return Ok(ChainHead::EMPTY);
                }
                // This costs every grant 8 instructions, so a plain `try_acquire` leaves it to a
                // call.
                if !matches!(checks, GateChecks::Ungated) && word.head().lacks(ask.hash) {
                    return Ok(word.head());
                }
                let (is_likely, few) = match checks {
                    // Among the many leases of a node, the key's is often not the first.
                    GateChecks::Routed(_) => {
                        unlikely();
                        (word.is_normal(), FEW)
                    }
                    // The fingerprint is known a cache miss earlier than the key, and so is a
                    // branch misprediction.
                    _ => (word.head().suggests(ask.hash), 1),
                };
                if ask.mode == Mode::Exclusive
                    && is_likely
                    && let Some(candidate) = self.find_fast_in(bucket, word, ask.key, few)
                    && let Some(held) = candidate.only_lease(ask.key)
                    && is_live(local, held.deadline)
                {
                    return Err(Some(held));
                }
                Err(None)
            },
        )
    }

    /// Grants a lease if its bucket is empty. `None` if a slower path has to decide; then nothing
    /// has happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_if_empty(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        checks: GateChecks<'_>,
        stamp: &DeadlineStamp,
    ) -> Option<TableGrant> {
        self.grant_with(
            local,
            ask,
            |_| *stamp,
            checks,
            |_, _, word| {
                if word.is_empty() {
                    Ok(ChainHead::EMPTY)
                } else {
                    Err(None)
                }
            },
        )
        .granted()
    }

    /// All fast grants: loads the bucket, lets `walk` decide, and links the thread's next free
    /// cell.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn grant_with(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        stamp: impl Fn(&TableLocal) -> DeadlineStamp,
        checks: GateChecks<'_>,
        walk: impl FnOnce(&TableLocal, Bucket<'_>, BucketWord<L>) -> ShortWalk,
    ) -> ChainGrant<'_> {
        debug_assert!(!self.exact, "no short path leads here");
        debug_assert!(table_can_hold(ask.mode));
        let array = &*local.array;
        let bucket = array.bucket(ask.hash);
        let word = bucket.load::<L>();
        let keep = match walk(local, bucket, word) {
            Ok(keep) => keep,
            Err(Some(held)) if self.is_served(local, ask.key, checks) => {
                return ChainGrant::Held(held);
            }
            Err(_) => return ChainGrant::Neither,
        };
        debug_assert!(word.is_normal(), "no walk accepts a chain that is fixed");
        if let GateChecks::All(given) | GateChecks::Recorded(given, _) = checks
            && self.has_names()
            && (local.free.peek().is_none() || !self.label(local, local.free.top(), ask.key, given))
        {
            return ChainGrant::Neither;
        }
        debug_assert!(
            matches!(checks, GateChecks::All(_) | GateChecks::Recorded(..)) || !self.labels_all()
        );
        let version = word.version() + 1;
        // Rule `gates`: after the load of the bucket.
        let Some(token) = self.admit(local, ask, checks, version, array.base + version) else {
            unlikely();
            return ChainGrant::Neither;
        };
        let new = local.free.top();
        let Some(cell) = self.slab.get(new) else {
            return ChainGrant::Neither;
        };
        // Before the cell is filled in: fewer values then need a register.
        let head = ChainHead::over(keep, new, ask.hash);
        let granted = BucketWord::new(version, head);
        cell.fill(ask.key, ask.owner, &stamp(local), keep);
        let state = cell.start::<L>(checks.stored(token), || stamp(local));
        failpoint!("grant/filled");
        // Publishes: the lease, its token and its hint. Decides between two grants: if another
        // grant, a mark, an end or a freeze comes first, the word differs and this fails, and the
        // caller takes a slower path. If this comes first, theirs fails, and they find this lease.
        // Partner: the wheel, by the fence in `TableGrant::new`.
        if !bucket.change(word, granted) {
            self.withdraw(local);
            return ChainGrant::Neither;
        }
        local.free.drop_peeked();
        local.counters.add_grant();
        let cleanup = Self::registration_guard(local, new, ask.deadline);
        failpoint!("grant/published");
        ScopeGuard::into_inner(cleanup);
        let handle = Handle::new(ask.hash, head, state).of_mode(ask.mode);
        ChainGrant::Granted(TableGrant::new(cell, handle, token), cell)
    }

    /// Grants an exclusive lease, where the bucket holds a few leases and no mark of the key.
    /// Refuses if one of them is the key's and its deadline `is_live`; grants in front of them if
    /// none is the key's.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_chain(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        given: Given<'_>,
        stamp: impl Fn(&TableLocal) -> DeadlineStamp,
        is_live: impl Fn(Tick) -> bool,
    ) -> ChainGrant<'_> {
        self.grant_with(
            local,
            ask,
            stamp,
            GateChecks::All(given),
            #[inline(always)]
            |_, bucket, word| {
                self.walk_short::<false>(word, ask, |at, cell, state| {
                    if !state.is_exclusive() {
                        return Err(self.refuse_by_sharers(bucket, word, at, ask.key, &is_live));
                    }
                    let held = cell.contents_of(ask.key, state);
                    // Rule `by-key`: the cell may have been recycled while it was read.
                    let is_valid = bucket.load_in_order::<L>() == word && is_live(held.deadline);
                    Err(is_valid.then_some(held))
                })
            },
        )
    }

    /// Grants an exclusive lease, if the bucket holds only a few cells, all of other keys. It never
    /// refuses: a slower path has to decide then.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_if_free(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
        checks: GateChecks<'_>,
    ) -> ChainGrant<'_> {
        self.grant_with(
            local,
            ask,
            |local| local.last.stamp,
            checks,
            #[inline(always)]
            |_, _, word| self.walk_short::<false>(word, ask, |_, _, _| Err(None)),
        )
    }

    /// The walk of the fast grants. `on_lease` checks each lease of the key. The walk gives up at a
    /// cell that has to be reported or moved first, or that only the key's queue can interpret.
    ///
    /// `BESIDE` is for keys with several leases. These end in any order and leave dead cells, so
    /// that walk goes further, and drops the dead cells in front: its caller has to free them
    /// (rule `skipped-cells`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn walk_short<const BESIDE: bool>(
        &self,
        word: BucketWord<L>,
        ask: &GrantAsk,
        mut on_lease: impl FnMut(u32, Cell<'_>, CellState<L>) -> Result<(), Option<CellContents>>,
    ) -> ShortWalk {
        if !word.is_normal() {
            return Err(None);
        }
        let mut keep = word.head();
        let mut at = word.head();
        let mut dead = 0;
        // Rule `hints`: the last cell is not read if it is of another key. Behind sharers it seldom
        // is.
        if at.lacks(ask.hash) {
            return Ok(keep);
        }
        for _ in 0..if BESIDE { MOST_CELLS } else { FEW } {
            if at.cell() == 0 {
                return Ok(keep);
            }
            let cell = self.cell(at.cell());
            let state = cell.state::<L>();
            // A lease of another key, or its mark, is passed. So are a few dead cells behind a kept
            // one. A killed or frozen cell needs work first, and a mark of this key needs its
            // queue.
            if state.is_held() {
                if cell.key() == ask.key {
                    on_lease(at.cell(), cell, state)?;
                }
            } else if state.tag() != DEAD {
                if !state.is_for_queue() || cell.key() == ask.key {
                    return Err(None);
                }
            } else if at != keep && dead < DEAD_ALLOWED {
                dead += 1;
            } else if at == keep && BESIDE {
                keep = cell.behind();
            } else {
                return Err(None);
            }
            at = cell.behind();
            if !BESIDE && at.rules_out(ask.hash) {
                return Ok(keep);
            }
        }
        if at.cell() == 0 { Ok(keep) } else { Err(None) }
    }

    /// Grants the lease if no live lease of the key conflicts at `local.tick`: the whole of rule
    /// `grant`.
    ///
    /// Lock-free: a retry means that another operation on this bucket succeeded.
    #[inline(never)]
    pub(crate) fn grant(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
    ) -> Result<TableGrant, GrantRefusal> {
        // Rule `grant`: the cell before the bucket. Without a cell (0), the answer may still be
        // `Held`.
        let new = self.take_cell(local).unwrap_or(0);
        let mut cleanup = guard(&mut *local, |local| self.return_unused(local, new));
        let (granted, word, opening) = loop {
            let local = &mut **cleanup;
            let (word, opening) = self.find_opening(local, ask)?;
            if opening.marked && !ask.admitted {
                return Err(GrantRefusal::Marked);
            }
            if opening.sharers >= MOST_SHARERS {
                return Err(GrantRefusal::Crowded);
            }
            if new == 0 {
                return Err(GrantRefusal::NoCell);
            }
            let Some(version) = self.version_with_token(local, word, ask)? else {
                continue;
            };
            let token = self.token(local, version, ask)?;
            if !self.label(local, new, ask.key, Given::Pinned) {
                return Err(self.unlabelled(ask.key));
            }
            let cell = self.cell(new);
            debug_assert!(table_can_hold(ask.mode));
            let state = cell.prepare::<L>(&ask.contents(token), opening.keep);
            let hinted = ChainHead::over(opening.keep, new, ask.hash);
            // Rule `hints`: the end of a lease in front of its key's mark has to find that mark.
            let head = if opening.marked {
                hinted.without_clear()
            } else {
                hinted
            };
            let bucket = local.array.bucket(ask.hash);
            failpoint!("grant/filled");
            // Publishes the lease, and unlinks the dead cells before `opening.keep`: the winner
            // frees them. Races with all other changes of the bucket, as in `grant_with`. The loser
            // keeps its cell and walks again, since the winner may have the key.
            if bucket.change(word, BucketWord::<L>::new(version, head)) {
                local.counters.add_grant();
                let handle = Handle::new(ask.hash, hinted, state).of_mode(ask.mode);
                let granted = TableGrant::new(cell, handle, token);
                ScopeGuard::into_inner(cleanup);
                break (granted, word, opening);
            }
        };
        self.note_change(local, ask.key);
        let mut cleanup = Self::registration_guard(local, new, ask.deadline);
        failpoint!("grant/published");
        self.clean_up(&mut cleanup, ask.hash, word, &opening);
        ScopeGuard::into_inner(cleanup);
        Ok(granted)
    }

    /// A `NORMAL` word of the key's bucket, under which no lease conflicts with `ask`. Ends the
    /// key's leases that are over, and helps a bucket that is being copied. The result is valid
    /// only if a CAS on that word succeeds.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find_opening(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
    ) -> Result<(BucketWord<L>, FreeChain), GrantRefusal> {
        loop {
            let word = local.array.bucket(ask.hash).load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, ask.hash);
                continue;
            }
            match self.walk_for_grant(local, word, ask) {
                ChainWalk::Free(opening) => return Ok((word, opening)),
                ChainWalk::Held(held) => return Err(GrantRefusal::Held(held)),
                ChainWalk::InSession => return Err(GrantRefusal::InSession),
                ChainWalk::Expired(at, state) => {
                    // Races with a late renewal, and with the wheel. The next walk finds the lease
                    // live or gone.
                    self.kill(local, ask.hash, at, state, KILLED_EXPIRED);
                }
                ChainWalk::Again => {}
            }
        }
    }

    /// The version for a change of `word` that gives `ask` a token (rule `token-limit`). `None`:
    /// the limit has risen, perhaps in another array, so the caller has to load the bucket again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn version_with_token(
        &self,
        local: &mut TableLocal,
        word: BucketWord<L>,
        ask: &GrantAsk,
    ) -> Result<Option<u64>, GrantRefusal> {
        debug_assert!(word.is_normal(), "only a NORMAL bucket gives tokens");
        let base = local.array.base;
        // A grant raises no counter of a node: that would use up the epochs of other shards.
        let at_least = if self.routes.is_some() {
            Token::NONE
        } else {
            ask.at_least
        };
        let version = (word.version() + 1).max(at_least.count_above(base));
        if version <= local.array.grant_limit() {
            return Ok(Some(version));
        }
        let wanted = base.saturating_add(version);
        if wanted > MAX_TOKEN || !self.allow(local, wanted, base + word.version() + 1) {
            return Err(GrantRefusal::NoToken { wanted });
        }
        Ok(None)
    }

    /// The version for a change of `word` that hands out no token, and so ignores the token limit
    /// (rule `overflow`). `None`: the base has risen, so the caller has to load the bucket again.
    #[inline]
    pub(super) fn version_without_token(
        &self,
        local: &mut TableLocal,
        word: BucketWord<L>,
    ) -> Result<Option<u64>, GrantRefusal> {
        debug_assert!(word.is_normal(), "only a NORMAL bucket is raised");
        let version = word.version() + 1;
        if version <= local.array.version_limit {
            return Ok(Some(version));
        }
        let wanted = local.array.base.saturating_add(version);
        if wanted > MAX_TOKEN || !self.raise_base(local, wanted) {
            return Err(GrantRefusal::NoToken { wanted });
        }
        Ok(None)
    }

    /// The duties of the thread whose CAS has replaced `word`, and kept only `opening.keep` of its
    /// chain: rule `skipped-cells`, then rule `rebuild`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn clean_up(
        &self,
        local: &mut TableLocal,
        hash: u64,
        word: BucketWord<L>,
        opening: &FreeChain,
    ) {
        if word.cell() != opening.keep.cell() {
            self.free_skipped(local, word.cell(), opening.keep.cell());
        }
        if opening.crowded {
            self.rebuild_bucket(local, hash);
        }
    }

    /// Until the caller has checked the cell's wheel word, the cell may be unregistered. After a
    /// panic in between, the guard adds the cell to `moved`, whose cells are registered when the
    /// operation is over.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn registration_guard<'l>(
        local: &'l mut TableLocal,
        cell: u32,
        deadline: Tick,
    ) -> ScopeGuard<&'l mut TableLocal, impl FnOnce(&'l mut TableLocal)> {
        guard(local, move |local| {
            local.moved.push(Moved { cell, deadline });
        })
    }

    /// The token of a grant that raises its bucket to that version.
    #[inline]
    pub(super) fn token(
        &self,
        local: &TableLocal,
        version: u64,
        ask: &GrantAsk,
    ) -> Result<Token, GrantRefusal> {
        let counter = local.array.base + version;
        let Some(routes) = &*self.routes else {
            return Ok(if self.exact { ask.at_least } else { counter });
        };
        // Rule `gates`: after the load of the bucket.
        let gate = self
            .gate_for(routes, local, ask.key, Given::Pinned, counter)
            .noting();
        match gate.token(counter) {
            Some(token) if token >= ask.at_least => Ok(token),
            _ => Err(GrantRefusal::Gate(gate.no_token())),
        }
    }

    /// Why a cell of the key could not be labelled.
    #[cold]
    pub(super) fn unlabelled(&self, key: Key) -> GrantRefusal {
        if self.needs_name(key) && self.with_name(key, |_| ()).is_none() {
            return GrantRefusal::Gate(NoToken::Nameless);
        }
        GrantRefusal::NoCell
    }

    /// A free cell for a lease, a mark or a timer. `None` if only those for copies are left.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_cell(&self, local: &mut TableLocal) -> Option<u32> {
        local.free.pop().or_else(|| self.cell_for_grant(local))
    }

    #[cold]
    pub(super) fn cell_for_grant(&self, local: &mut TableLocal) -> Option<u32> {
        self.keep_sized(local);
        local.free.pop().or_else(|| {
            // Rule `spare-cells`. The other half is for copies, so that a full table can still
            // change its size.
            let has_cells = self.cells_in_use.load(Ordering::Relaxed) < L::MAX_LEASES;
            if has_cells { self.refill(local) } else { None }
        })
    }

    /// Gives the thread free cells for its fast grants. May leave deferred work.
    pub(crate) fn restock(&self, local: &mut TableLocal) {
        if local.free.peek().is_none()
            && let Some(cell) = self.cell_for_grant(local)
        {
            self.give_cell(local, cell);
        }
    }

    /// Gives back a cell that was taken for a grant, and may be filled in. 0 is no cell.
    pub(super) fn return_unused(&self, local: &mut TableLocal, new: u32) {
        if new != 0 {
            self.set_dead(new);
            self.give_cell(local, new);
        }
    }

    /// Rule `wheel`: a free cell must not be `HELD`, since the wheel may visit it.
    #[cold]
    pub(super) fn set_dead(&self, new: u32) {
        let cell = self.cell(new);
        cell.set_state(cell.state::<L>().with_tag(DEAD));
    }

    /// The live lease that conflicts with `ask`, if there is one. Ends those that are over.
    pub(crate) fn conflicting_lease(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
    ) -> Option<CellContents> {
        match self.find_opening(local, ask) {
            Err(GrantRefusal::Held(held)) => Some(held),
            _ => None,
        }
    }

    /// Fails as [`grant`](Self::grant) would for the leases and the mark of the key, but grants
    /// nothing.
    pub(crate) fn check_admissible(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
    ) -> Result<(), GrantRefusal> {
        let (_, opening) = self.find_opening(local, ask)?;
        if opening.marked && !ask.admitted {
            return Err(GrantRefusal::Marked);
        }
        Ok(())
    }

    /// Looks for leases and for a mark of the key along the chain of `word`.
    pub(super) fn walk_for_grant(
        &self,
        local: &TableLocal,
        word: BucketWord<L>,
        ask: &GrantAsk,
    ) -> ChainWalk<L> {
        let bucket = local.array.bucket(ask.hash);
        let mut keep = ChainHead::EMPTY;
        let mut marked = false;
        let mut sharers = 0;
        let mut limit = u32::MAX;
        let mut conflicts = Conflicts::default();
        let mut live = 0;
        let mut dead = 0;
        let mut steps = 0;
        let mut at = word.head();
        while at.cell() != 0 {
            let cell = self.cell(at.cell());
            let state = cell.state::<L>();
            if state.is_lease() {
                if keep == ChainHead::EMPTY {
                    keep = at;
                }
                live += 1;
                if cell.key() == ask.key {
                    let contents = cell.contents(state);
                    // Rules `grant` and `kill`: only in an unchanged bucket is this the key's
                    // lease, to refuse by or to kill.
                    if bucket.load_in_order::<L>() != word {
                        return ChainWalk::Again;
                    }
                    if contents.deadline <= local.tick {
                        return ChainWalk::Expired(at.cell(), state);
                    }
                    if contents.mode.kind() == EXCLUSIVE {
                        // An exclusive lease is the only one of its key, so the walk can stop.
                        return ChainWalk::Held(contents);
                    }
                    sharers += 1;
                    if let Mode::Permit { of } = contents.mode.get()
                        && self.heeds_limits_of_holders()
                    {
                        limit = limit.min(of);
                    }
                    conflicts.add(contents, ask.mode);
                }
            } else if state.is_for_queue() {
                if cell.key() == ask.key {
                    if state.is_in_session() {
                        return if bucket.load_in_order::<L>() == word {
                            ChainWalk::InSession
                        } else {
                            ChainWalk::Again
                        };
                    }
                    marked = true;
                }
                if keep == ChainHead::EMPTY {
                    keep = at;
                }
                live += 1;
            } else if keep != ChainHead::EMPTY {
                dead += 1;
            }
            at = cell.behind();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                return ChainWalk::Again;
            }
        }
        // With a queue, other leases of the key may last longer: then the queue says which one
        // conflicts.
        let knows_all = !marked || ask.admitted;
        if knows_all && let Some(held) = conflicts.reported(ask.is_one_too_many(sharers, limit)) {
            // The leases that were seen first may have ended since, and another one been granted.
            return if bucket.load_in_order::<L>() == word {
                ChainWalk::Held(held)
            } else {
                ChainWalk::Again
            };
        }
        ChainWalk::Free(FreeChain {
            keep,
            crowded: dead > live + DEAD_ALLOWED,
            marked,
            sharers,
        })
    }
}

/// The lease that a refusal names, of several that share a key.
#[derive(Debug, Default)]
struct Conflicts {
    /// Of those that exclude the new one, the one that lasts longest.
    longest: Option<CellContents>,
    /// Of the others, the one that ends first: its end frees a permit.
    first: Option<CellContents>,
}

impl Conflicts {
    fn add(&mut self, held: CellContents, wanted: Mode) {
        if are_compatible(wanted.kind(), held.mode.kind()) {
            if self.first.is_none_or(|first| first.outlasts(&held)) {
                self.first = Some(held);
            }
        } else if self.longest.is_none_or(|longest| held.outlasts(&longest)) {
            self.longest = Some(held);
        }
    }

    /// The lease in the way of the new one, if there is one.
    fn reported(self, is_one_too_many: bool) -> Option<CellContents> {
        match self.longest {
            None if is_one_too_many => self.first,
            longest => longest,
        }
    }
}
