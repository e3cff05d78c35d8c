//! The cell: one cache line for one grant.
//!
//! | word | field | written |
//! |---|---|---|
//! | 0 | state | by CAS while the cell is linked |
//! | 1, 2 | key | while the cell is private |
//! | 3 | token | while the cell is private |
//! | 4 | owner | while the cell is private |
//! | 5 | era and next: a [`CellLink`] | while the cell is private (but see `Cell::set_timer`) |
//! | 6, 7 | the wheel's registration and links | by the wheel, in any life of the cell |
//!
//! The state is `[life : 23 | deadline : 36 | tag : 5]`. The *life* is a generation counter: it
//! rises with each use of the cell, so that no stale CAS succeeds on a later lease. The *deadline*
//! is an offset in ticks from the start of the cell's *era* (`layout.rs`). The tags, and the tags
//! that may follow them:
//!
//! - `DEAD` (0): free, private before a grant, or linked and waiting to be skipped. Next: `HELD`,
//!   only in private.
//! - `HELD`, with the kind of its mode: a lease, up to its deadline; or a cell prepared in private.
//!   Next: `HELD` with a weaker mode, `KILLED_*`, `FROZEN`, `DEAD`.
//! - `MARK`: no lease; the key has a queue (rule `queue-mark`). Next: `FROZEN_MARK`, `DEAD`.
//! - `SESSION`: a lease that lasts as long as its session (`session.rs`); its deadline is that of a
//!   lease granted with it. Next: `MARK`, `KILLED_RELEASED`, `FROZEN_SESSION`.
//! - `FROZEN` (with the kind of its mode), `FROZEN_MARK`, `FROZEN_SESSION`: one of these three that
//!   has been copied, or is about to be. Next: `DEAD`.
//! - `KILLED_EXPIRED`, `KILLED_RELEASED`, `KILLED_REVOKED`: over for that reason, and not yet
//!   reported. Next: `DEAD`; the winner of that CAS reports.
//! - `KILLED_TAKEN`: the key's queue holds the lease from now on (`Table::take_out`). Next: `DEAD`.
//! - `TIMER`: in no bucket; the wheel reports when its deadline comes (`timer.rs`). Next: `TIMER`
//!   with another deadline, `DEAD`.
//!
//! Any thread may read key, token, owner, era and next at any time. It loads the state first.
//! Afterwards it either changes that exact state by CAS, or finds the bucket's word unchanged. So
//! values from two different lives are never used. That needs the orderings of a seqlock: these
//! words are stored with release and loaded with acquire. A reader that sees one word of a later
//! life then also sees, at its check, that the state or the bucket has changed.

use std::marker::PhantomData;

use super::bucket::ChainHead;
use super::layout::Layout;
use super::{GrantId, Handle};
use crate::sync::hint::prefetch;
use crate::sync::{AtomicU64, Ordering, fence_after_rmw};
use crate::types::{Key, Mode, ModeBits, OwnerId, Tick, Token};

/// The two low bits of a tag distinguish a held lease (1) and a frozen one (2) from all else (0 and
/// 3). The three above are then the kind of its mode. So a test for any lease reads two bits.
const CLASS: u64 = 3;
const KIND_SHIFT: u32 = 2;
/// The kind of an exclusive lease.
pub(crate) const EXCLUSIVE: u64 = Mode::Exclusive.kind();

pub(crate) const DEAD: u64 = 0;
pub(crate) const HELD: u64 = 1;
pub(crate) const FROZEN: u64 = 2;
pub(crate) const MARK: u64 = 3;
pub(crate) const KILLED_EXPIRED: u64 = 1 << KIND_SHIFT;
pub(crate) const KILLED_RELEASED: u64 = 2 << KIND_SHIFT;
pub(crate) const KILLED_REVOKED: u64 = 3 << KIND_SHIFT;
pub(crate) const KILLED_TAKEN: u64 = 4 << KIND_SHIFT;
pub(crate) const FROZEN_MARK: u64 = MARK | 1 << KIND_SHIFT;
pub(crate) const TIMER: u64 = MARK | 2 << KIND_SHIFT;
pub(crate) const SESSION: u64 = MARK | 3 << KIND_SHIFT;
pub(crate) const FROZEN_SESSION: u64 = MARK | 4 << KIND_SHIFT;
/// Replaces `SESSION` in the guard of a session's lease; no cell has it. So the operations that
/// compare the guard's state with the cell's never mistake such a lease for one with a deadline.
/// (A deferred lease may hide its token instead: `deferred.rs`.)
pub(crate) const GUARDED_SESSION: u64 = MARK | 7 << KIND_SHIFT;

const TAG_BITS: u32 = 5;
const DEADLINE_SHIFT: u32 = TAG_BITS;

/// One value of a cell's state word.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CellState<L: Layout>(pub(crate) u64, PhantomData<L>);

impl<L: Layout> PartialEq for CellState<L> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<L: Layout> CellState<L> {
    #[inline]
    pub(crate) fn new(life: u64, offset: u64, tag: u64) -> Self {
        debug_assert!(offset < 1 << L::DEADLINE_BITS, "a deadline left its era");
        let word = (life & ((1 << L::LIFE_BITS) - 1)) << (L::DEADLINE_BITS + DEADLINE_SHIFT)
            | offset << DEADLINE_SHIFT
            | tag;
        Self(word, PhantomData)
    }

    #[inline]
    pub(crate) fn from_raw(raw: u64) -> Self {
        Self(raw, PhantomData)
    }

    /// The state of the next lease in this cell: held, in the life after this one.
    #[inline]
    pub(crate) fn next_life(self, stamp: &DeadlineStamp) -> Self {
        let life_shift = L::DEADLINE_BITS + DEADLINE_SHIFT;
        // With all lower bits set, one more carries into the life. A life after the last is the
        // first.
        let next = (self.0 | stamp.below_life).wrapping_add(stamp.state_and_carry);
        Self(
            next & u64::MAX >> (u64::BITS - L::LIFE_BITS - life_shift),
            PhantomData,
        )
    }

    #[inline]
    pub(crate) fn life(self) -> u64 {
        self.0 >> (L::DEADLINE_BITS + DEADLINE_SHIFT)
    }

    #[inline]
    pub(crate) fn tag(self) -> u64 {
        self.0 & ((1 << TAG_BITS) - 1)
    }

    #[inline]
    pub(crate) fn is_held(self) -> bool {
        self.0 & CLASS == HELD
    }

    /// Whether the cell holds an exclusive lease.
    #[inline]
    pub(crate) fn is_exclusive(self) -> bool {
        self.tag() == HELD
    }

    #[inline]
    pub(crate) fn is_frozen(self) -> bool {
        self.0 & CLASS == FROZEN
    }

    /// Whether the cell has a lease, held or frozen.
    #[inline]
    pub(crate) fn is_lease(self) -> bool {
        self.is_held() || self.is_frozen()
    }

    /// The state of this lease when it is about to be copied.
    #[inline]
    pub(crate) fn frozen(self) -> Self {
        debug_assert!(self.is_held());
        Self(self.0 ^ HELD ^ FROZEN, PhantomData)
    }

    /// The kind of a lease's mode.
    #[inline]
    pub(crate) fn kind(self) -> u64 {
        self.tag() >> KIND_SHIFT
    }

    /// The state of this lease in a mode of that kind.
    #[inline]
    pub(crate) fn with_kind(self, kind: u64) -> Self {
        debug_assert!(self.is_lease());
        self.with_tag(self.0 & CLASS | kind << KIND_SHIFT)
    }

    /// The mode of a lease. The uppermost bits of `word` are its number of permits.
    #[inline]
    pub(crate) fn mode(self, word: u64) -> ModeBits {
        ModeBits::new(self.kind(), word >> PERMITS_SHIFT)
    }

    #[inline]
    pub(crate) fn is_killed(self) -> bool {
        self.0 & CLASS == 0 && self.tag() != DEAD
    }

    /// Whether the cell's key has a queue.
    #[inline]
    pub(crate) fn is_mark(self) -> bool {
        matches!(self.tag(), MARK | FROZEN_MARK)
    }

    /// Whether the cell has a session's lease, frozen or not.
    #[inline]
    pub(crate) fn is_in_session(self) -> bool {
        matches!(self.tag(), SESSION | FROZEN_SESSION)
    }

    /// Whether only the key's queue knows the holders of the key.
    #[inline]
    pub(crate) fn is_for_queue(self) -> bool {
        self.is_mark() || self.is_in_session()
    }

    /// Whether the cell has to stay linked.
    #[inline]
    pub(crate) fn is_kept(self) -> bool {
        self.is_lease() || self.is_for_queue()
    }

    /// The deadline in ticks, for a cell of that era.
    #[inline]
    pub(crate) fn deadline(self, era: u64) -> Tick {
        Tick(era << L::ERA_SHIFT) + (self.0 >> DEADLINE_SHIFT & ((1 << L::DEADLINE_BITS) - 1))
    }

    /// This state with another deadline, if that fits the era. It is never before the era.
    #[inline]
    pub(crate) fn with_deadline(self, era: u64, deadline: Tick) -> Option<Self> {
        let offset = deadline - Tick(era << L::ERA_SHIFT);
        (offset < 1 << L::DEADLINE_BITS).then(|| Self::new(self.life(), offset, self.tag()))
    }

    #[inline]
    pub(crate) fn with_tag(self, tag: u64) -> Self {
        Self(self.0 & !((1 << TAG_BITS) - 1) | tag, PhantomData)
    }
}

/// The words of a cell, in its cache line.
pub(crate) const STATE: usize = 0;
const KEY_LOW: usize = 1;
const KEY_HIGH: usize = 2;
const TOKEN: usize = 3;
const OWNER: usize = 4;
/// A [`CellLink`].
const LINK: usize = 5;
const WHEEL: usize = 6;
const WHEEL_NEXT: usize = 7;

/// Words in a cell.
pub(crate) const CELL_WORDS: usize = 8;

/// A view of one cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell<'a>(pub(crate) &'a [AtomicU64; CELL_WORDS]);

/// A cell together with its index, which spares a second look-up in the slab.
#[derive(Clone, Copy, Debug)]
pub(super) struct CellAt<'a> {
    pub(super) at: u32,
    pub(super) cell: Cell<'a>,
}

/// The permits of the key, as the lease sees them, the era of its deadline, and the chain behind
/// it: `[permits : 6 | era : 26 | head : 32]`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CellLink(pub(super) u64);

const PERMIT_BITS: u32 = 6;
pub(super) const PERMITS_SHIFT: u32 = u64::BITS - PERMIT_BITS;

/// The table holds permits of keys that have at most this many. It has to fit into a cell's link,
/// and into a handle beside the bits of the hash that choose a bucket.
const MOST_PERMITS: u32 = (1 << PERMIT_BITS) - 1;

/// Whether the table can hold a lease in that mode.
#[inline]
pub(crate) fn table_can_hold(mode: Mode) -> bool {
    match mode {
        Mode::Permit { of } => (1..=MOST_PERMITS).contains(&of),
        _ => true,
    }
}

/// The number of permits, in the uppermost bits of a word.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn permits(mode: Mode) -> u64 {
    match mode {
        Mode::Permit { of } => u64::from(of) << PERMITS_SHIFT,
        _ => 0,
    }
}

impl CellLink {
    #[inline]
    pub(crate) fn next(self) -> u32 {
        self.behind().cell()
    }

    #[inline]
    pub(crate) fn behind(self) -> ChainHead {
        ChainHead(self.0 as u32)
    }

    #[inline]
    pub(crate) fn era(self) -> u64 {
        self.0 << PERMIT_BITS >> (32 + PERMIT_BITS)
    }
}

/// A deadline as the words of a new cell. Grants of one TTL within one tick share it.
///
/// The era is the deadline's own, so that any deadline fits, and one a whole era later still fits
/// at a renewal. (A renewal never shortens.)
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeadlineStamp {
    pub(crate) deadline: Tick,
    /// A [`CellLink`] with no cell behind.
    link: u64,
    /// A [`CellState`] of life 0, plus one: see [`CellState::next_life`].
    state_and_carry: u64,
    /// The bits of a state below the life. As a constant, they would take an instruction of their
    /// own.
    below_life: u64,
}

impl DeadlineStamp {
    #[inline]
    pub(crate) fn new<L: Layout>(deadline: Tick) -> Self {
        Self::tagged::<L>(deadline, HELD)
    }

    #[inline]
    fn tagged<L: Layout>(deadline: Tick, tag: u64) -> Self {
        let era = deadline.0 >> L::ERA_SHIFT;
        let offset = deadline - Tick(era << L::ERA_SHIFT);
        Self {
            deadline,
            link: era << 32 | u64::from(ChainHead::EMPTY.0),
            state_and_carry: CellState::<L>::new(0, offset, tag).0 + 1,
            below_life: (1 << (L::DEADLINE_BITS + DEADLINE_SHIFT)) - 1,
        }
    }

    /// This stamp, for a lease that lasts as long as its session. The deadline only records when it
    /// was granted.
    #[inline]
    pub(crate) fn in_session(mut self) -> Self {
        self.state_and_carry += SESSION - HELD;
        self
    }

    /// This stamp, for a lease in that mode.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn of_mode(mut self, mode: Mode) -> Self {
        // Not `table_can_hold`: a slow thread may copy a cell that has been freed, and read 0
        // permits.
        debug_assert!(!matches!(mode, Mode::Permit { of } if of > MOST_PERMITS));
        self.state_and_carry += mode.kind() << KIND_SHIFT;
        self.link |= permits(mode);
        self
    }
}

/// The values that a grant writes into its private cell, and that a copy keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CellContents {
    pub(crate) key: Key,
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    pub(crate) deadline: Tick,
    pub(crate) mode: ModeBits,
}

impl CellContents {
    /// Whether this lease ends after the other. If both end at once, the higher token counts as
    /// later: so no answer depends on the order of a chain.
    #[inline]
    pub(super) fn outlasts(&self, other: &Self) -> bool {
        (self.deadline, self.token) > (other.deadline, other.token)
    }
}

impl<'a> Cell<'a> {
    #[inline]
    pub(crate) fn prefetch(self) {
        prefetch(&self.0[STATE]);
    }

    #[inline]
    pub(crate) fn state<L: Layout>(self) -> CellState<L> {
        CellState(self.0[STATE].load(Ordering::Acquire), PhantomData)
    }

    /// The state, in the total order of all sequentially consistent accesses; see "Orderings" in
    /// `table.rs`.
    #[inline]
    pub(crate) fn state_in_order<L: Layout>(self) -> CellState<L> {
        #[cfg(tenure_loom)]
        crate::sync::fence(Ordering::SeqCst);
        CellState(self.0[STATE].load(Ordering::SeqCst), PhantomData)
    }

    #[inline]
    pub(crate) fn set_state<L: Layout>(self, state: CellState<L>) {
        #[cfg(not(tenure_loom))]
        self.0[STATE].store(state.0, Ordering::Release);
        // Loom would let this thread read, afterwards, what another thread's CAS wrote before the
        // store. The language does not: nothing comes between a CAS and the value that it replaces.
        #[cfg(tenure_loom)]
        self.0[STATE].swap(state.0, Ordering::AcqRel);
    }

    /// Stores a state, and returns the one that it replaces. A CAS of another thread either shows
    /// in the result, or fails.
    #[inline]
    pub(crate) fn replace_state<L: Layout>(self, state: CellState<L>) -> CellState<L> {
        CellState(self.0[STATE].swap(state.0, Ordering::AcqRel), PhantomData)
    }

    /// One CAS on the exact state. The state has the life, so success proves that key, token and
    /// owner are still those that the caller has read after `from`. It does not prove that the cell
    /// is linked.
    ///
    /// Partner: the acquire in [`state`](Self::state). Success is also sequentially consistent, for
    /// the pairs in "Orderings" in `table.rs`.
    #[inline]
    pub(crate) fn change<L: Layout>(self, from: CellState<L>, to: CellState<L>) -> bool {
        self.0[STATE]
            .compare_exchange(from.0, to.0, Ordering::SeqCst, Ordering::Acquire)
            .is_ok()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn key(self) -> Key {
        let low = self.0[KEY_LOW].load(Ordering::Acquire);
        let high = self.0[KEY_HIGH].load(Ordering::Acquire);
        Key::from_raw(u128::from(high) << 64 | u128::from(low))
    }

    #[inline]
    pub(crate) fn token(self) -> Token {
        Token(self.0[TOKEN].load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn owner(self) -> OwnerId {
        OwnerId(self.0[OWNER].load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn link(self) -> CellLink {
        CellLink(self.0[LINK].load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn next(self) -> u32 {
        self.link().next()
    }

    #[inline]
    pub(crate) fn behind(self) -> ChainHead {
        self.link().behind()
    }

    #[inline]
    pub(crate) fn era(self) -> u64 {
        self.link().era()
    }

    /// The number of permits of its lease, or 0 if that is no permit.
    #[inline]
    pub(super) fn permit_limit(self) -> u32 {
        (self.link().0 >> PERMITS_SHIFT) as u32
    }

    /// Fills a private cell with a lease, starts its next life, and returns the state.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn prepare<L: Layout>(
        self,
        contents: &CellContents,
        behind: ChainHead,
    ) -> CellState<L> {
        let stamp = DeadlineStamp::new::<L>(contents.deadline).of_mode(contents.mode.get());
        self.fill(contents.key, contents.owner, &stamp, behind);
        self.start(contents.token, || stamp)
    }

    /// Fills a private cell as the mark of a queue. The bucket's version replaces the deadline, so
    /// that the states of two marks differ even if the life has wrapped.
    pub(crate) fn prepare_mark<L: Layout>(self, key: Key, version: u64, behind: ChainHead) {
        let stamp = DeadlineStamp::tagged::<L>(Tick(version), MARK);
        self.fill(key, OwnerId(0), &stamp, behind);
        let _: CellState<L> = self.start(Token::NONE, || stamp);
    }

    /// Makes a private cell a timer.
    pub(crate) fn prepare_timer<L: Layout>(self, key: Key, kind: u64, deadline: Tick) {
        let stamp = DeadlineStamp::tagged::<L>(deadline, TIMER);
        self.fill(key, OwnerId(kind), &stamp, ChainHead::EMPTY);
        let _: CellState<L> = self.start(Token::NONE, || stamp);
    }

    /// Sets a timer to another deadline. The caller holds the lock of the timer's owner, so the CAS
    /// can't fail.
    pub(crate) fn set_timer<L: Layout>(self, deadline: Tick) {
        let stamp = DeadlineStamp::new::<L>(deadline);
        // The wheel may visit the cell between the two stores. Then it reads the new era with the
        // old deadline, and so a time that is too late. That does no harm: the caller loads the
        // wheel's word afterwards, and registers the cell again if it has to.
        self.0[LINK].store(stamp.link, Ordering::Release);
        let state = self.state::<L>();
        let life = state.life();
        let offset = deadline.0 & ((1 << L::ERA_SHIFT) - 1);
        // Publishes the deadline. There is no rival: the wheel only reads timers. It is a CAS
        // because `wheel_word` needs a read-modify-write before its fence. Partner:
        // `WheelTurn::revisit`.
        let set = self.change(state, CellState::new(life, offset, TIMER));
        debug_assert!(set, "a timer has one owner");
    }

    /// The first half of [`prepare`](Self::prepare): all words that don't depend on the bucket.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn fill(self, key: Key, owner: OwnerId, stamp: &DeadlineStamp, behind: ChainHead) {
        let raw = key.as_raw();
        self.0[KEY_LOW].store(raw as u64, Ordering::Release);
        self.0[KEY_HIGH].store((raw >> 64) as u64, Ordering::Release);
        self.0[OWNER].store(owner.0, Ordering::Release);
        // Rule `hints`: a link never keeps `CLEAR`.
        let behind = behind.without_clear().0 & !ChainHead::EMPTY.0;
        self.0[LINK].store(stamp.link | u64::from(behind), Ordering::Release);
    }

    /// The second half: the token, then the state. From here on the wheel may treat the cell as a
    /// lease.
    ///
    /// The stamp is read after the state, so that its words need no registers.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn start<L: Layout>(
        self,
        token: Token,
        stamp: impl FnOnce() -> DeadlineStamp,
    ) -> CellState<L> {
        self.0[TOKEN].store(token.0, Ordering::Release);
        let state = self.state::<L>().next_life(&stamp());
        self.set_state(state);
        state
    }

    /// Rule `handle-check`: whether the cell, in that state, is the grant that the handle and the
    /// name mean.
    #[inline]
    pub(crate) fn is_named<L: Layout>(
        self,
        state: CellState<L>,
        handle: Handle,
        name: &GrantId,
    ) -> bool {
        state.life() == handle.state::<L>().life()
            && state.is_held()
            && self.token() == name.token
            && self.key() == name.key
    }

    /// The words of the cell. They are valid only once the caller's check has passed; see the head
    /// of this file.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn contents<L: Layout>(self, state: CellState<L>) -> CellContents {
        self.contents_of(self.key(), state)
    }

    /// The [contents](Self::contents) of a cell whose key the caller has read.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn contents_of<L: Layout>(self, key: Key, state: CellState<L>) -> CellContents {
        let link = self.link();
        CellContents {
            key,
            token: self.token(),
            owner: self.owner(),
            deadline: state.deadline(link.era()),
            mode: state.mode(link.0),
        }
    }

    #[inline]
    pub(crate) fn wheel(self) -> &'a AtomicU64 {
        &self.0[WHEEL]
    }

    /// The cell's wheel word, loaded after the lease in the cell was published. If it does not
    /// cover the deadline, the cell has to be registered.
    ///
    /// Partner: the wheel stores this word, fences, then loads the state (`WheelTurn::revisit`). If
    /// our fence comes first, the wheel sees the lease. If the wheel's does, we see the word that
    /// it has stored.
    #[inline]
    pub(crate) fn wheel_word(self) -> u64 {
        fence_after_rmw();
        self.0[WHEEL].load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn wheel_next(self) -> &'a AtomicU64 {
        &self.0[WHEEL_NEXT]
    }

    /// Links a free cell to the next one of its batch; the first cell also names the batch below
    /// (`free.rs`).
    #[inline]
    pub(crate) fn set_batch(self, next_in_batch: u32, next_batch: u64) {
        self.0[LINK].store(u64::from(next_in_batch), Ordering::Release);
        self.0[TOKEN].store(next_batch, Ordering::Release);
    }
}
