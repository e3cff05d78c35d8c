//! All leases that a key's queue holds.
//!
//! Most are only granted and released, however many share the key. So they are in a list without an
//! order, with bounds of the ticks at which any of them is due. Only a search among many builds a
//! [`QueuedLeaseIndex`], which goes again when it has not been read for a while. So each operation
//! takes amortized time in the logarithm of their number at most, if not said otherwise.

mod index;
mod limits;

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeSet, HashMap};

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use self::index::{IndexedLease, QueuedLeaseIndex};
use self::limits::PermitLimits;
use super::{AcquireRequest, Acquired, LeaseHold, QueuedLease, Waiter};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::types::{KINDS, Loss, Mode, OwnerId, Tick, Timestamp, Token, are_compatible};

/// Fewer leases than this are searched one by one.
const MANY: usize = 16;

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct QueuedLeases {
    #[expect(clippy::vec_box, reason = "a lease is large, and changes its place")]
    all: Vec<Box<QueuedLease>>,
    /// The memory of a lease that has ended.
    spare: Option<Box<QueuedLease>>,
    /// Their places in that list. Empty while there are few.
    places: HashMap<Token, usize, FixedState>,
    index: OnceCell<Box<QueuedLeaseIndex>>,
    /// No lease ends by its own deadline, or has to be maintained, before this tick.
    due: Tick,
    /// No session of a lease ends before this tick. Only an automatic part is sure to last until
    /// its deadline, so it is 0 if there is another one.
    sessions_until: Cell<Tick>,
    /// The number of leases in each kind of mode.
    kinds: [u32; KINDS],
    /// A bit for each of these that is not 0.
    present: u64,
    limits: PermitLimits,
    /// The number of permits that these hold.
    permits: u64,
    /// The limit that counts in place of all others (`engine/queued/attributes.rs`).
    pub(crate) set_limit: Option<u32>,
    in_sessions: usize,
    /// The tokens of the leases that may have former ones.
    upgraded: BTreeSet<Token>,
}

impl Default for QueuedLeases {
    #[inline]
    fn default() -> Self {
        Self {
            all: vec![],
            spare: None,
            places: HashMap::default(),
            index: OnceCell::new(),
            due: Tick::ENDLESS,
            sessions_until: Cell::new(Tick::ENDLESS),
            kinds: [0; KINDS],
            present: 0,
            limits: PermitLimits::default(),
            permits: 0,
            set_limit: None,
            in_sessions: 0,
            upgraded: BTreeSet::new(),
        }
    }
}

impl QueuedLeases {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    #[inline]
    pub(crate) fn has_sessions(&self) -> bool {
        self.in_sessions > 0
    }

    /// The exclusive lease. The key has no other one then, not even in the table.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn exclusive(&self) -> Option<&QueuedLease> {
        (self.all.first().map(Box::as_ref)).filter(|only| matches!(only.mode, Mode::Exclusive))
    }

    /// Gives the key of a plain exclusive lease to its next holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn pass_exclusive(&mut self, token: Token, owner: OwnerId, deadline: Tick) {
        debug_assert!(self.len() == 1 && self.exclusive().is_some());
        self.all[0].pass_to(token, owner, deadline);
        self.due = deadline;
    }

    /// The present token of the lease that has this one, or had it and is still named by it
    /// (`holds.rs`). All methods that take a token accept both, if not said otherwise.
    #[inline]
    pub(crate) fn current(&self, token: Token) -> Token {
        if self.upgraded.is_empty() {
            token
        } else {
            self.current_slow(token)
        }
    }

    /// Takes time in the number of holds that have a former token.
    #[cold]
    fn current_slow(&self, token: Token) -> Token {
        if self.place_of(token).is_some() {
            return token;
        }
        for &later in self.upgraded.range(token..) {
            if let Some(holder) = self.with_present_token(later)
                && holder.former.values().any(|&former| former == token)
            {
                return later;
            }
        }
        token
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn place_of(&self, token: Token) -> Option<usize> {
        if self.all.first()?.token == token {
            Some(0)
        } else if self.all.last()?.token == token {
            Some(self.len() - 1)
        } else {
            self.place_of_slow(token)
        }
    }

    #[inline(never)]
    fn place_of_slow(&self, token: Token) -> Option<usize> {
        if self.places.is_empty() {
            self.all.iter().position(|holder| holder.token == token)
        } else {
            self.places.get(&token).copied()
        }
    }

    /// A former token finds nothing.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn with_present_token(&self, token: Token) -> Option<&QueuedLease> {
        Some(self.all.get(self.place_of(token)?)?)
    }

    #[inline(never)]
    pub(crate) fn get(&self, token: Token) -> Option<&QueuedLease> {
        self.with_present_token(self.current(token))
    }

    /// In the order of their tokens. It sorts them.
    #[inline(never)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueuedLease> {
        let mut sorted: SmallVec<_, 4> = self.unordered().collect();
        sorted.sort_unstable_by_key(|holder| holder.token);
        sorted.into_iter()
    }

    /// In an order that must decide nothing.
    #[inline]
    pub(super) fn unordered(&self) -> impl Iterator<Item = &QueuedLease> {
        self.all.iter().map(Box::as_ref)
    }

    /// A list of the leases, for a caller that changes them one by one.
    #[inline(never)]
    pub(crate) fn tokens_and_owners(&self) -> Vec<(Token, OwnerId)> {
        let mut leases = vec![];
        for holder in self.iter() {
            leases.push((holder.token, holder.owner));
        }
        leases
    }

    /// The index, if there are many leases.
    #[inline]
    fn index(&self) -> Option<&QueuedLeaseIndex> {
        if self.len() < MANY {
            return None;
        }
        let index = self
            .index
            .get_or_init(|| QueuedLeaseIndex::of(&mut self.unordered()));
        index.unread_changes.set(0);
        Some(index)
    }

    #[inline(never)]
    pub(crate) fn insert(&mut self, holder: impl Into<Box<QueuedLease>>) {
        let mut holder = holder.into();
        holder.review();
        if !holder.former.is_empty() {
            self.upgraded.insert(holder.token);
        }
        self.add(holder);
    }

    /// Holds the lease of a grant: its token, its owner and its time. A request that is not bare
    /// gives it a session and attributes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn begin(
        &mut self,
        lease: (Token, OwnerId, Option<Timestamp>),
        hold: LeaseHold,
        request: Option<&AcquireRequest>,
    ) -> &QueuedLease {
        let mut holder = (self.spare.take()).unwrap_or_else(|| Box::new(QueuedLease::blank()));
        holder.begin(lease, hold, request.and_then(|own| own.session.clone()));
        if let Some(request) = request
            && (request.options.permits.is_some() || request.value.is_some())
        {
            holder.take_attributes(request);
        }
        self.add(holder)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn add(&mut self, holder: Box<QueuedLease>) -> &QueuedLease {
        self.count(|| IndexedLease::of(&holder));
        if holder.session.is_some() || self.len() >= MANY / 2 {
            self.add_slow(&holder);
        }
        self.all.push_mut(holder)
    }

    #[inline(never)]
    fn add_slow(&mut self, holder: &QueuedLease) {
        if holder.session.is_some() {
            self.in_sessions += 1;
            let until = self.sessions_until.get_mut();
            *until = holder.sure_until().min(*until);
        }
        if self.places.is_empty() && self.len() >= MANY {
            self.places = self.all.iter().map(|own| own.token).zip(0..).collect();
        }
        if !self.places.is_empty() {
            self.places.insert(holder.token, self.len());
        }
    }

    #[inline(never)]
    pub(crate) fn remove(&mut self, token: Token) -> Option<Box<QueuedLease>> {
        self.take(self.current(token))
    }

    /// The same, but a former token finds nothing.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take(&mut self, token: Token) -> Option<Box<QueuedLease>> {
        let place = self.place_of(token)?;
        let holder = self.all.swap_remove(place);
        self.uncount(|| IndexedLease::of(&holder));
        if self.is_empty() {
            self.due = Tick::ENDLESS;
        }
        if holder.session.is_some() || !self.upgraded.is_empty() || self.all.capacity() > MANY / 2 {
            self.forget(&holder, place);
        }
        Some(holder)
    }

    /// Keeps the memory of a lease that has ended.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn recycle(&mut self, mut holder: Box<QueuedLease>) {
        if holder.is_plain() || holder.wipe() {
            self.spare = Some(holder);
        }
    }

    /// Updates the rest after a lease has left that place to the last one.
    #[inline(never)]
    fn forget(&mut self, holder: &QueuedLease, place: usize) {
        if holder.session.is_some() {
            self.in_sessions -= 1;
            if self.in_sessions == 0 {
                self.sessions_until.set(Tick::ENDLESS);
            }
        }
        if !self.upgraded.is_empty() {
            self.upgraded.remove(&holder.token);
        }
        // A list this small has neither `places` nor an index, and too little memory to free.
        if self.all.capacity() <= MANY / 2 {
            return;
        }
        if !self.places.is_empty() {
            self.places.remove(&holder.token);
            if let Some(moved) = self.all.get(place) {
                self.places.insert(moved.token, place);
            }
        }
        let len = self.len();
        // After that many changes without a search, keeping the index up to date has cost as much
        // as building it anew.
        if (self.index.get()).is_some_and(|index| index.unread_changes.get() > len) {
            self.index.take();
        }
        // Half of the length at which they are built, so that a queue near that length does not
        // build and drop them again and again.
        if len < MANY / 2 {
            self.places = HashMap::default();
            self.index.take();
        }
        if len < self.all.capacity() / 4 {
            self.all.shrink_to(2 * len);
            shrink(&mut self.places);
        }
    }

    /// Changes a lease, but not its token, its owner or its session.
    #[inline]
    pub(crate) fn change<R>(
        &mut self,
        token: Token,
        f: impl FnOnce(&mut QueuedLease) -> R,
    ) -> Option<R> {
        let (place, before) = self.begin_change(token)?;
        let result = f(&mut self.all[place]);
        self.end_change(place, &before);
        Some(result)
    }

    #[inline(never)]
    fn begin_change(&self, token: Token) -> Option<(usize, IndexedLease)> {
        let place = self.place_of(self.current(token))?;
        Some((place, IndexedLease::of(&self.all[place])))
    }

    #[inline(never)]
    fn end_change(&mut self, place: usize, before: &IndexedLease) {
        let holder = &mut self.all[place];
        holder.review();
        let after = IndexedLease::of(holder);
        debug_assert_eq!(before.token, after.token, "it is found by its token");
        if *before != after {
            self.uncount(|| *before);
            if self.len() == 1 {
                self.due = Tick::ENDLESS;
            }
            self.count(|| after);
        }
    }

    /// Notes that a hold is granted to a waiter, which has not taken it yet.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn offer(&mut self, granted: &Acquired, waiter: &Arc<Waiter>) {
        if let Some(place) = self.place_of(granted.token) {
            self.all[place].offer(granted.handle.hold(), waiter);
        }
    }

    /// Whether the waiter may take the hold that it was granted, since that `lasts` until the given
    /// tick. Then its offer is closed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn hand_out(
        &mut self,
        granted: &Acquired,
        lasts: impl FnOnce(Tick) -> bool,
    ) -> bool {
        let Some(place) = self.place_of(granted.token) else {
            return false;
        };
        let holder = &mut self.all[place];
        let is_good = lasts(holder.until_of(granted.handle));
        if is_good && !holder.is_plain() {
            holder.close_offer(granted.handle);
        }
        is_good
    }

    /// Notes that a hold of that lease has no guard any more.
    pub(crate) fn unguard(&mut self, token: Token, number: u64) {
        self.change(token, |holder| holder.unguard(number));
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count(&mut self, read: impl Fn() -> IndexedLease) {
        let entry = read();
        self.kinds[entry.kind] += 1;
        self.present |= 1 << entry.kind;
        self.due = self.due.min(entry.due());
        if entry.limit > 0 {
            self.permits += u64::from(entry.permits);
            self.limits.add(entry.limit);
        }
        if let Some(index) = self.index.get_mut() {
            std::hint::cold_path();
            index.add(read());
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn uncount(&mut self, read: impl Fn() -> IndexedLease) {
        let entry = read();
        self.kinds[entry.kind] -= 1;
        self.present ^= u64::from(self.kinds[entry.kind] == 0) << entry.kind;
        if entry.limit > 0 {
            self.permits -= u64::from(entry.permits);
            self.limits.remove(entry.limit);
        }
        if let Some(index) = self.index.get_mut() {
            std::hint::cold_path();
            index.remove(read());
        }
    }

    /// The number of permits that are held.
    #[inline]
    pub(crate) fn permits(&self) -> u64 {
        self.permits
    }

    /// The limit that counts in place of that one.
    #[inline]
    pub(crate) fn limit_for(&self, of: u32) -> u32 {
        self.set_limit.unwrap_or(of)
    }

    /// The lowest limit of those permits.
    #[inline]
    pub(crate) fn permit_limit(&self) -> Option<u32> {
        self.limits.lowest()
    }

    /// Whether another owner may have a lease in that mode beside all of these, as long as there
    /// are permits.
    fn are_compatible(&self, mode: Mode) -> bool {
        self.present & mode.excluded_kinds() == 0
    }

    /// Whether the leases admit another one in that mode, which takes so many permits.
    #[inline]
    pub(crate) fn admit(&self, mode: Mode, permits: u32) -> bool {
        let exceeds = |of| self.permits + u64::from(permits) > self.limit_for(of).into();
        match mode {
            Mode::Permit { of } if exceeds(of) => false,
            _ if self.is_empty() => true,
            Mode::Exclusive => false,
            _ => self.are_compatible(mode),
        }
    }

    /// Whether the other leases block the upgrade of this one to that mode.
    pub(crate) fn block_upgrade(&self, own: &QueuedLease, mode: Mode) -> bool {
        for (kind, count) in (0..).zip(self.kinds) {
            let has_others = count > u32::from(kind == own.mode.kind());
            if has_others && !are_compatible(mode.kind(), kind) {
                return true;
            }
        }
        false
    }

    /// Up to `most` leases that are live at that tick, in these kinds of modes, which are given as
    /// bits. Never that of the token `but`.
    pub(crate) fn live_of_kinds(
        &self,
        kinds: u64,
        but: Token,
        tick: Tick,
        most: usize,
    ) -> Vec<(Token, OwnerId)> {
        let mut leases = vec![];
        let Some(index) = self.index() else {
            for holder in self.iter() {
                if leases.len() < most
                    && holder.is_of(kinds)
                    && holder.until() > tick
                    && holder.token != but
                {
                    leases.push((holder.token, holder.owner));
                }
            }
            return leases;
        };
        for (kind, deadlines) in index.deadlines.iter().enumerate() {
            if kinds >> kind & 1 == 0 {
                continue;
            }
            for &(_, token) in deadlines {
                if leases.len() >= most {
                    return leases;
                }
                if let Some(holder) = self.get(token)
                    && holder.until() > tick
                    && token != but
                {
                    leases.push((token, holder.owner));
                }
            }
        }
        leases
    }

    /// The lease that the request enters, if there is one. Takes time in the number of the owner's
    /// leases.
    pub(crate) fn entered_by(&self, request: &AcquireRequest) -> Option<Token> {
        let owner = request.plain.owner;
        let entered = if let Some(index) = self.index() {
            let all = || self.unordered().map(|own| (own.owner, own.token)).collect();
            let own = index
                .owners
                .get_or_init(all)
                .range((owner, Token::NONE)..=(owner, Token::ABOVE_ALL));
            let mut own = own.filter_map(|&(_, token)| self.get(token));
            own.find(|holder| holder.is_entered_by(request))
        } else {
            let entered = self.unordered().filter(|own| own.is_entered_by(request));
            entered.min_by_key(|holder| holder.token)
        };
        Some(entered?.token)
    }

    /// The `count` leases that end first, in that order.
    pub(crate) fn first(&self, count: usize) -> Vec<&QueuedLease> {
        let mut holders = vec![];
        if let Some(index) = self.index() {
            for deadlines in &index.deadlines {
                for &(_, token) in deadlines.iter().take(count) {
                    if let Some(holder) = self.get(token) {
                        holders.push(holder);
                    }
                }
            }
        } else {
            for holder in self.iter() {
                holders.push(holder);
            }
        }
        // A heartbeat takes no lock of a queue, so each deadline is read only once.
        holders.sort_by_cached_key(|holder| holder.until());
        holders.into_iter().take(count).collect()
    }

    /// Of the leases in these kinds of modes, the one that lasts longest, or nearly so. Never that
    /// of the token `but`.
    pub(crate) fn last_of(&self, kinds: u64, but: Token) -> Option<&QueuedLease> {
        let mut last = None;
        if let Some(index) = self.index() {
            for (kind, deadlines) in index.deadlines.iter().enumerate() {
                if kinds >> kind & 1 == 1 {
                    let of_kind = deadlines.iter().rfind(|&&(_, token)| token != but);
                    last = last.max(of_kind.copied());
                }
            }
        } else {
            for holder in self.unordered() {
                if holder.is_of(kinds) && holder.token != but {
                    last = last.max(Some((holder.until(), holder.token)));
                }
            }
        }
        let (_, token) = last?;
        self.get(token)
    }

    /// The leases that are over at that tick. Takes time in their number, and in that of all leases
    /// if some are in sessions. With automatic parts, it does that once in a TTL.
    pub(crate) fn over(&self, tick: Tick) -> Vec<(Token, Loss)> {
        let mut over = vec![];
        if tick < self.due.min(self.sessions_until.get()) {
            return over;
        }
        // The index knows only the leases' own deadlines. If a session may have ended, each lease
        // has to be read.
        if tick < self.sessions_until.get()
            && let Some(index) = self.index()
        {
            let mut due = vec![];
            for deadlines in &index.deadlines {
                for &(deadline, token) in deadlines {
                    if deadline > tick {
                        break;
                    }
                    due.push((deadline, token));
                }
            }
            due.sort_unstable();
            for (_, token) in due {
                if let Some(holder) = self.get(token)
                    && let Some(loss) = holder.over(tick)
                {
                    over.push((token, loss));
                }
            }
        } else {
            for holder in self.unordered() {
                if let Some(loss) = holder.over(tick) {
                    over.push((holder.token, loss));
                }
            }
            // The list has no order of its own. Sorting makes the order of the ends depend on the
            // tokens only.
            over.sort_unstable_by_key(|&(token, _)| token);
            let ends = self.unordered().map(QueuedLease::sure_until);
            self.sessions_until.set(ends.fold(Tick::ENDLESS, Tick::min));
        }
        over
    }

    /// The leases that need [`QueuedLease::maintain`] by that tick.
    pub(crate) fn to_maintain(&self, tick: Tick) -> Vec<Token> {
        let mut tokens = vec![];
        if tick < self.due {
            return tokens;
        }
        if let Some(index) = self.index() {
            for &(visit, token) in &index.renewals {
                if visit > tick {
                    break;
                }
                tokens.push(token);
            }
        } else {
            for holder in self.unordered() {
                if holder.visit.is_some_and(|visit| visit <= tick) {
                    tokens.push(holder.token);
                }
            }
            tokens.sort_unstable();
        }
        tokens
    }

    /// No lease ends by its own deadline, or has to be maintained, before this tick. (Sessions have
    /// timers of their own.)
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn due(&self) -> Tick {
        self.due
    }

    /// Makes that tick exact.
    pub(crate) fn update_due(&mut self) {
        self.due = match self.index() {
            Some(index) => index.first_due(),
            None => (self.unordered().map(|own| IndexedLease::of(own).due()))
                .fold(Tick::ENDLESS, Tick::min),
        };
    }

    /// False if no lease is [over](Self::over) at that tick, or has to be maintained.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn may_be_due(&self, tick: Tick) -> bool {
        self.due <= tick || self.sessions_until.get() <= tick && self.may_lose_session(tick)
    }

    #[inline(never)]
    fn may_lose_session(&self, tick: Tick) -> bool {
        self.len() >= MANY || self.unordered().any(|own| own.over(tick).is_some())
    }
}

#[cfg(all(test, not(tenure_loom), not(tenure_shuttle)))]
mod tests;
