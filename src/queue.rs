//! The queues of keys.
//!
//! A key's *queue* holds the state of the key that the table cannot hold:
//!
//! - the acquisitions that wait for the key ([`Waiter`]);
//! - leases ([`QueuedLease`]): those that it has granted to a waiter or to one of many sharers, and
//!   those that need more than a cell, because of their options, their session or further holds.
//!   Some of them may be in [`Lanes`];
//! - the signals of guards that watch for the end of a lease ([`EndSignal`]);
//! - the end of the key's *lock-delay*: the tick until which the key is granted to no caller after
//!   a lease. A minimum hold counts as one.
//!
//! Most keys have no queue. The queue is made when a key first needs one, and dropped when it is
//! empty. The key has a *mark* in the table for as long as it has a queue (rule `queue-mark` in
//! `table/mark.rs`). An operation that finds the mark in the bucket goes to the queue.
//!
//! # Locks
//!
//! Queues are locked in *stripes*: each stripe has the queues of the keys with a certain part of
//! the hash. A queue and its key's mark are changed only under the lock of the stripe, and while a
//! key has a queue, it is granted only under that lock. (A lease in the table may end without it:
//! then the thread that ended it locks the queue afterwards.) No user code runs under the lock:
//! wakers are returned to the caller, and woken later.
//!
//! Locks are taken in this order:
//!
//! 1. the lock under which a deadlock is confirmed (`engine/deadlock`);
//! 2. a space (`engine/spaces`);
//! 3. a stripe;
//! 4. a list of sets (`engine/session/deferred.rs`);
//! 5. one of these:
//!    - the published part of a transaction ([`TransactionCore`]);
//!    - a session's [`SessionBook`](session_state::SessionBook), and then the answer of a waiter or
//!      a signal;
//!    - the list of event streams, and then a stream;
//!    - the capacity queue (`engine/capacity.rs`);
//!    - a shard of the map of sessions;
//!    - a lane.
//!
//! A thread holds at most one lock of each kind. On a node, the locks of the records come before
//! all of these (`node/holder_records.rs`).

mod answer;
mod departures;
mod holder;
mod holders;
mod holds;
mod lanes;
mod map;
mod precedence;
mod ranges;
mod reentrants;
mod request;
mod session_slots;
mod session_state;
mod signal;
mod transaction;
mod wait_list;
mod waiter;

use std::sync::{OnceLock, Weak};
use std::task::Waker;

use crossbeam_utils::CachePadded;

pub(crate) use self::departures::{Departures, MOST_DEPARTURES};
use self::holder::HoldWatch;
pub(crate) use self::holder::{
    GuardedHolds, LeaveOutcome, Numbered, Numbering, QueuedLease, delayed,
};
pub(crate) use self::holders::QueuedLeases;
pub(crate) use self::holds::{AutoRenewal, LeaseHold};
pub(crate) use self::lanes::{Contention, Lanes, OpenLanes, Seat, Sharing};
use self::map::QueueMap;
pub(crate) use self::ranges::{
    IntervalIndex, LockName, RangeAsk, RangeLock, RangeObstacle, RangeTable,
};
use self::reentrants::Reentrants;
pub(crate) use self::request::{
    Acquired, LeaseOptions, PlainRequest, RangeOrder, Releasing, WaitPolicy, check_request,
};
pub(crate) use self::session_state::SessionCore;
pub(crate) use self::signal::EndSignal;
pub(crate) use self::transaction::{
    Age, AgeRank, AskingTransaction, HolderCache, Published, Steps, TransactionCore,
    TransactionPhase, Undone, VictimStanding,
};
pub(crate) use self::wait_list::{RankQuery, WaitList};
pub(crate) use self::waiter::{EnterResult, Waiter};
use crate::error::AcquireError;
use crate::sync::{Arc, AtomicU64, AtomicUsize, MODELLED, Mutex, MutexGuard, Ordering};
use crate::table::{BY_TOKEN, CellContents, Pin, SlotInSession, table_can_hold};
use crate::types::{Attributes, Key, Loss, Mode, OwnerId, SharedSort, Tick, Token, Value};

const STRIPES: usize = if MODELLED { 4 } else { 64 };

/// While a queue holds this many leases, its key is *crowded*, and the queue holds further sharers
/// too. With fewer, they go to the table again.
const CROWD: usize = 8;

/// The session that a set has got while it waits.
type SessionOfSet = OnceLock<Arc<SessionCore>>;

/// Everything that an acquisition asks for.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct AcquireRequest {
    pub(crate) plain: PlainRequest,
    pub(crate) mode: Mode,
    pub(crate) reentrant: bool,
    pub(crate) options: LeaseOptions,
    pub(crate) value: Option<Value>,
    pub(crate) session: Option<Arc<SessionCore>>,
    /// The token of the lease that this request upgrades.
    pub(crate) upgrade: Option<Token>,
    /// The hold of the guard that asks for the upgrade, or `BY_TOKEN`.
    pub(crate) hold: u64,
    /// The lease will have no guard: the caller keeps the token.
    pub(crate) unguarded: bool,
    /// The thread was already panicking when it made the request.
    pub(crate) unwinding: bool,
    /// Its guard is on a coordinating node. So only that node renews the lease, and the guard's
    /// token stays valid through an upgrade, whose reply may be lost.
    pub(crate) is_remote: bool,
    /// Keeps the key's name stored, if the manager stores names.
    pub(crate) name: Option<Pin>,
    /// The shortages that the acquisition waits for, besides the end of a lease.
    pub(crate) waits: WaitPolicy,
    /// Set if a transaction makes the request.
    pub(crate) work: Option<AskingTransaction>,
}

impl AcquireRequest {
    #[inline]
    pub(crate) fn is_placeholder(&self) -> bool {
        self.order().is_placeholder()
    }

    #[inline]
    pub(crate) fn order(&self) -> RangeOrder {
        self.work
            .as_ref()
            .map_or(RangeOrder::InTurn, |work| work.order)
    }

    #[inline]
    pub(crate) fn plain(plain: PlainRequest) -> Self {
        Self {
            plain,
            mode: Mode::Exclusive,
            reentrant: false,
            options: LeaseOptions::default(),
            value: None,
            session: None,
            upgrade: None,
            hold: BY_TOKEN,
            unguarded: false,
            unwinding: std::thread::panicking(),
            is_remote: false,
            name: None,
            waits: WaitPolicy::default(),
            work: None,
        }
    }

    #[inline]
    pub(crate) fn in_mode(plain: PlainRequest, mode: Mode) -> Self {
        Self {
            mode,
            ..Self::plain(plain)
        }
    }

    /// The shared part of the transaction that asks, if it has one.
    pub(crate) fn core(&self) -> Option<&Arc<TransactionCore>> {
        self.work.as_ref()?.core.as_ref()
    }

    pub(crate) fn rank(&self) -> Option<AgeRank> {
        Some((self.work.as_ref()?.age.given?, self.plain.owner))
    }

    pub(crate) fn is_in_space(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_in_space)
    }

    /// Whether it asks for a new lease, and for no old position in the queue.
    #[inline]
    pub(crate) fn is_new(&self) -> bool {
        self.upgrade.is_none() && (self.work.as_ref()).is_none_or(|work| work.position.is_none())
    }

    /// The number of permits that it asks for, if its mode is that of a permit.
    #[inline]
    pub(crate) fn permits(&self) -> u32 {
        self.options.permits.unwrap_or(1)
    }

    /// Those of its lease.
    #[inline]
    pub(crate) fn attributes(&self) -> Attributes {
        Attributes {
            permits: self.permits(),
            value: self.value.clone(),
        }
    }

    /// See [`check_request`].
    #[inline]
    pub(crate) fn check(&self) -> Result<(), AcquireError> {
        check_request(self.mode, self.permits(), self.value.as_ref())
    }

    /// Whether it has no options, no value and no session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_bare(&self) -> bool {
        self.options.is_empty() && self.session.is_none() && self.value.is_none()
    }

    /// Whether the table can hold such a lease as a plain one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn fits_table(&self) -> bool {
        table_can_hold(self.mode) && self.is_bare()
    }
}

/// Adds a watch to a list. Watches are dropped now and then when their signal is gone.
pub(crate) fn add_watch<T>(
    watches: &mut Vec<T>,
    watch: T,
    signal: impl Fn(&T) -> &Weak<EndSignal>,
) {
    add_weak(watches, watch, |watch| signal(watch).strong_count() > 0);
}

/// Adds an item to a list, and sometimes drops the items that are gone. The amortized cost is a few
/// checks for each new item, however many items stay.
#[inline]
pub(crate) fn add_weak<T>(list: &mut Vec<T>, new: T, is_there: impl Fn(&T) -> bool) {
    if list.len() == list.capacity() {
        std::hint::cold_path();
        list.retain(is_there);
        // Keeps half of the list free. Otherwise a list of items that stay would be checked in full
        // for each new one.
        list.reserve(list.len() + 1);
    }
    list.push(new);
}

/// The timer of a queue, and the tick that it is set to: [`Tick::ENDLESS`] until it is first set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueTimer {
    pub(crate) cell: u32,
    pub(crate) set_to: Tick,
}

/// A resource that the first waiter lacks, although no lease or lock-delay blocks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// A slot within the limit on leases. The waiter is in the capacity queue
    /// (`engine/capacity.rs`).
    Capacity,
    /// The manager's authority. The queue is served when that is back.
    Authority,
    /// The next block of tokens: `wanted` would have had to be granted, and `last` is the last
    /// token that may be.
    Tokens { wanted: Token, last: Token },
    /// Memory of the table.
    Memory,
}

impl Shortage {
    /// Whether the keeper of the reservation serves the queue when the shortage is over.
    pub(crate) fn is_for_keeper(self) -> bool {
        matches!(self, Self::Authority | Self::Tokens { .. })
    }
}

/// The queue of one key; see the head of this file.
#[derive(Debug, Default)]
pub(crate) struct KeyQueue {
    pub(crate) holders: QueuedLeases,
    /// While lanes are open, the queue has no waiter, and `holders` lacks the leases in them.
    pub(crate) lanes: Option<OpenLanes>,
    /// Its only lease belongs to that set, and has that token (`engine/session/deferred/sets.rs`).
    pub(crate) set: Option<(SlotInSession, Token)>,
    waiters: WaitList,
    /// The waiters from this number on may be of sets that have no session yet.
    new_sets: Option<u64>,
    /// No waiter takes a lower number to pass others (`queue/precedence.rs`).
    run_start: u64,
    /// The holders that wait for a stronger mode, in order. They come before all other waiters.
    upgraders: WaitList,
    /// The lease of one of many upgraders has ended, so all of them are tried when the queue is
    /// served.
    has_lapsed_upgrader: bool,
    /// The end of the lock-delay. Until then the key takes a slot within the limit on leases.
    pub(crate) delayed_until: Option<Tick>,
    /// The signals of guards that watch for the end of a plain lease, with its token. Those without
    /// a token wait for a grant.
    watches: Vec<(Token, HoldWatch)>,
    pub(crate) timer: Option<QueueTimer>,
    /// The resource that the first waiter lacks, if any.
    pub(crate) wants: Option<Shortage>,
    /// The number under which the first waiter is in the capacity queue.
    pub(crate) slot_ticket: Option<u64>,
    /// The tick at which the first waiter is tried again, if no thread will report the end of its
    /// shortage.
    pub(crate) retry: Option<Tick>,
    reentrant: Reentrants,
    /// The key's last lease that has ended. Set only while the engine is observed.
    pub(crate) last: Option<CellContents>,
}

impl KeyQueue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty()
            && !self.has_waiters()
            && self.delayed_until.is_none()
            && self.watches.is_empty()
            && self.lanes.is_none()
            && self.holders.set_limit.is_none()
    }

    /// Prepares an empty queue for another key.
    fn reset(&mut self) {
        debug_assert!(self.is_empty() && self.timer.is_none() && self.set.is_none());
        self.wants = None;
        self.slot_ticket = None;
        self.retry = None;
        self.last = None;
        self.new_sets = None;
        self.waiters.trim();
    }

    /// Closes the key's lanes, if it has any, and takes over their leases.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn close_lanes(&mut self, key: Key) {
        if self.lanes.is_some() {
            self.close_lanes_slow(key);
        }
    }

    #[cold]
    #[inline(never)]
    fn close_lanes_slow(&mut self, key: Key) {
        if let Some(lanes) = self.lanes.take() {
            for holder in lanes.close(key) {
                self.holders.insert(holder);
            }
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn head(&self) -> Option<&Arc<Waiter>> {
        self.waiters.first()
    }

    /// All waiters, in order.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = &Arc<Waiter>> {
        self.upgraders.iter().chain(self.waiters.iter())
    }

    /// The waiters that have joined since the first set without a session did.
    pub(crate) fn take_new_sets(&mut self) -> Vec<Arc<Waiter>> {
        let first = self.new_sets.take();
        first.map_or(vec![], |first| self.waiters.copy_from(first))
    }

    /// Prepares the queries by class and by rank, which would scan a long list.
    pub(crate) fn index_waiters(&mut self) {
        self.waiters.index();
    }

    /// Appends all waiters, in order.
    pub(crate) fn copy_waiters(&self, all: &mut Vec<Arc<Waiter>>) {
        self.upgraders.copy_to(all);
        self.waiters.copy_to(all);
    }

    /// Whether that waiter still waits here.
    pub(crate) fn has(&self, waiter: &Arc<Waiter>) -> bool {
        self.waiter(waiter.number())
            .is_some_and(|found| Arc::ptr_eq(found, waiter))
    }

    #[inline]
    pub(crate) fn has_upgraders(&self) -> bool {
        !self.upgraders.is_empty()
    }

    /// The waiter with that number.
    pub(crate) fn waiter(&self, number: u64) -> Option<&Arc<Waiter>> {
        self.waiters
            .get(number)
            .or_else(|| self.upgraders.get(number))
    }

    /// The waiters of the query that `is_selected` picks. Upgraders come first.
    pub(crate) fn ranked(
        &self,
        query: RankQuery,
        is_selected: &dyn Fn(&Waiter) -> bool,
    ) -> Vec<Arc<Waiter>> {
        let mut found = vec![];
        self.upgraders.add_ranked(query, is_selected, &mut found);
        self.waiters.add_ranked(query, is_selected, &mut found);
        found
    }

    /// The upgraders that may have an answer, in order. Of many, these are the first of each class
    /// (`wait_list.rs`).
    pub(crate) fn upgraders_to_try(&mut self) -> Vec<Arc<Waiter>> {
        let mut some = vec![];
        if !self.upgraders.is_long() {
            self.upgraders.copy_to(&mut some);
            return some;
        }
        for first in self.upgraders.firsts() {
            some.push(Arc::clone(first));
        }
        if self.has_lapsed_upgrader {
            let mut all = self.upgraders.iter();
            match all.find(|waiter| self.upgraded_by(&waiter.request).is_none()) {
                Some(lapsed) => some.push(Arc::clone(lapsed)),
                None => self.has_lapsed_upgrader = false,
            }
        }
        some.order_by_key(|waiter| waiter.number());
        some
    }

    /// Notes that the lease with that token has ended.
    #[inline]
    pub(crate) fn note_end(&mut self, token: Token) {
        self.has_lapsed_upgrader |= self.upgraders.hides_upgrade_of(token);
    }

    /// The lease that the request upgrades.
    pub(crate) fn upgraded_by(&self, request: &AcquireRequest) -> Option<&QueuedLease> {
        self.holders.get(request.upgrade?)
    }

    /// The waiters directly before that one. The first waiter comes after all upgraders, and an
    /// upgrader after no waiter.
    pub(crate) fn right_before(&self, waiter: &Waiter) -> Vec<Arc<Waiter>> {
        let mut before = vec![];
        if waiter.request.upgrade.is_none() {
            match self.waiters.last_before(waiter.number()) {
                Some(last) => before.push(Arc::clone(last)),
                None => self.upgraders.copy_to(&mut before),
            }
        }
        before
    }

    /// The first waiter of each class (`wait_list.rs`) among those before that waiter.
    #[inline(never)]
    pub(crate) fn firsts_ahead_of(&self, waiter: &Waiter) -> Vec<&Arc<Waiter>> {
        if waiter.request.upgrade.is_some() {
            return vec![];
        }
        let number = waiter.number();
        let mut ahead = self.upgraders.firsts();
        for first in self.waiters.firsts() {
            if first.number() < number {
                ahead.push(first);
            }
        }
        ahead
    }

    /// The first waiter, if its caller is gone: then the queue has the only reference to it.
    #[inline]
    pub(crate) fn first_abandoned(&self) -> Option<Arc<Waiter>> {
        let first = self.upgraders.first().or_else(|| self.waiters.first())?;
        (Arc::strong_count(first) == 1).then(|| Arc::clone(first))
    }

    /// Whether there is a waiter that comes before a new acquisition.
    #[inline]
    pub(crate) fn has_waiters(&self) -> bool {
        !self.upgraders.is_empty() || !self.waiters.is_empty()
    }

    #[inline]
    pub(crate) fn is_crowded(&self) -> bool {
        self.holders.len() >= CROWD
    }

    /// Whether only its leases could block a new request at that tick, so that the queue need not
    /// be served first.
    #[inline]
    pub(crate) fn is_quiescent(&self, tick: Tick) -> bool {
        !self.has_waiters()
            && self.timer.is_none_or(|timer| timer.set_to > tick)
            && !self.holders.has_sessions()
            && self.delayed_until.is_none()
            && self.watches.is_empty()
    }

    /// The mode of the first waiter that is no upgrader.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn first_mode(&self) -> Option<Mode> {
        self.head().map(|head| head.request.mode)
    }

    /// Whether the first waiter wants the key exclusively, and waits for leases of the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn has_writer_behind_sharers(&self) -> bool {
        matches!(self.first_mode(), Some(Mode::Exclusive))
            && !self.holders.is_empty()
            && !self.has_upgraders()
    }

    #[inline]
    pub(crate) fn has_reentrants(&self) -> bool {
        !self.reentrant.is_empty()
    }

    /// The next tick at which the queue has to be served.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Tick> {
        let mut due = self.holders.due();
        if self.delayed_until.is_some() || self.retry.is_some() || self.lanes.is_some() {
            std::hint::cold_path();
            let lanes = self.lanes.as_ref().map(|lanes| lanes.sharing.until);
            due = [self.delayed_until, self.retry, lanes]
                .into_iter()
                .flatten()
                .fold(due, Tick::min);
        }
        (due < Tick::ENDLESS).then_some(due)
    }

    #[inline(never)]
    pub(crate) fn has_reentrants_of(&self, owner: OwnerId) -> bool {
        self.reentrant.has(owner)
    }

    /// The waiters that would enter a lease of that owner.
    pub(crate) fn reentrants(&self, owner: OwnerId) -> Vec<Arc<Waiter>> {
        let mut waiters = vec![];
        for number in self.reentrant.of(owner) {
            if let Some(waiter) = self.waiters.get(number) {
                waiters.push(Arc::clone(waiter));
            }
        }
        waiters
    }

    /// Whether the request would wait for ever, because the owner's own leases block it and it
    /// can't enter any of them. False while the owner waits to upgrade one of them: the request may
    /// enter that lease afterwards.
    #[inline(never)]
    pub(crate) fn is_barred_by_own(&self, request: &AcquireRequest) -> bool {
        let owner = request.plain.owner;
        for upgrader in self.upgraders.iter() {
            if upgrader.request.plain.owner == owner
                && self.upgraded_by(&upgrader.request).is_some()
            {
                return false;
            }
        }
        let own = self
            .holders
            .unordered()
            .filter(|holder| holder.is_of_owner(request));
        let mut limit = request.mode.permit_limit();
        let mut permits = request.permits();
        for holder in own {
            limit = limit.min(holder.mode.permit_limit());
            permits = permits.saturating_add(holder.attributes.permits);
            let lacks_permits = limit.is_some_and(|of| permits > self.holders.limit_for(of));
            if lacks_permits || !request.mode.is_compatible(holder.mode) {
                return true;
            }
        }
        false
    }

    /// The upgrader that blocks this upgrade and is blocked by it.
    pub(crate) fn deadlocked_upgrader(&self, request: &AcquireRequest) -> Option<&Arc<Waiter>> {
        if !self.has_upgraders() {
            return None;
        }
        let held = self.upgraded_by(request)?.mode;
        let wanted = held.join(request.mode);
        // The same leases block all upgraders of a class, so the first of each stands for the
        // others (`wait_list.rs`).
        let others = if self.upgraders.is_long() {
            self.upgraders.firsts()
        } else {
            self.upgraders.iter().collect()
        };
        for other in others {
            if let Some(theirs) = self.upgraded_by(&other.request)
                && !wanted.is_compatible(theirs.mode)
                && !theirs.mode.join(other.request.mode).is_compatible(held)
            {
                return Some(other);
            }
        }
        None
    }

    /// Extends the lock-delay to that tick. Returns true if there was none before.
    pub(crate) fn delay_until(&mut self, tick: Tick) -> bool {
        let new = self.delayed_until.is_none();
        self.delayed_until = self.delayed_until.max(Some(tick));
        new
    }

    /// Adds the signal of a guard that watches for the end of the table's lease.
    pub(crate) fn watch(&mut self, token: Token, hold: u64, signal: &Arc<EndSignal>) {
        let watch = (token, (hold, Arc::downgrade(signal)));
        add_watch(&mut self.watches, watch, |(_, (_, signal))| signal);
    }

    /// Sets the signals of the guards of a lease that is over.
    #[inline]
    pub(crate) fn signal_end(&mut self, token: Token, loss: Loss, wakes: &mut Vec<Waker>) {
        if self.has_watches() {
            self.signal_end_slow(token, loss, wakes);
        }
    }

    #[inline(never)]
    fn signal_end_slow(&mut self, token: Token, loss: Loss, wakes: &mut Vec<Waker>) {
        for (_, signal) in &self.take_watches(token) {
            EndSignal::set_if_watched(signal, loss, wakes);
        }
    }

    /// The signals of all leases of the key.
    #[inline(never)]
    pub(crate) fn signals(&self) -> Vec<&Weak<EndSignal>> {
        let mut signals = vec![];
        for (_, (_, signal)) in &self.watches {
            signals.push(signal);
        }
        for holder in self.holders.iter() {
            signals.extend(holder.watches());
        }
        signals
    }

    /// Whether a guard watches for the end of a lease in the table.
    #[inline]
    pub(crate) fn has_watches(&self) -> bool {
        !self.watches.is_empty()
    }

    /// Takes out a signal that is no longer needed.
    pub(crate) fn unwatch(&mut self, signal: &Arc<EndSignal>) {
        let watch = Arc::downgrade(signal);
        self.watches.retain(|(_, (_, other))| !other.ptr_eq(&watch));
    }

    /// Puts back the signals from [`take_watches`](Self::take_watches).
    pub(crate) fn return_watches(&mut self, token: Token, watches: Vec<HoldWatch>) {
        for signal in watches {
            self.watches.push((token, signal));
        }
    }

    /// Takes out the signals of the guards of that lease.
    #[inline(never)]
    pub(crate) fn take_watches(&mut self, token: Token) -> Vec<HoldWatch> {
        let mut signals = vec![];
        // A new list, so that the memory of a long one is freed.
        for (lease, signal) in std::mem::take(&mut self.watches) {
            if lease == token {
                signals.push(signal);
            } else {
                self.watches.push((lease, signal));
            }
        }
        signals
    }
}

/// The queues that share a lock.
#[derive(Debug, Default)]
pub(crate) struct QueueStripe {
    pub(crate) queues: QueueMap,
    /// The first waiters of some of these queues may wait for the authority or for tokens.
    pub(crate) wants_authority: bool,
    closed: bool,
}

impl QueueStripe {
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// The key's queue, with the leases of its lanes.
    #[inline]
    pub(crate) fn get(&mut self, key: Key) -> Option<&mut KeyQueue> {
        let queue = self.get_open(key)?;
        queue.close_lanes(key);
        Some(queue)
    }

    /// The key's queue, for a caller that handles lanes too.
    #[inline]
    pub(crate) fn get_open(&mut self, key: Key) -> Option<&mut KeyQueue> {
        self.queues.get(key)
    }

    /// The key's queue, or a new one.
    #[inline]
    pub(crate) fn get_or_insert(&mut self, key: Key) -> &mut KeyQueue {
        let queue = self.queues.get_or_insert(key);
        queue.close_lanes(key);
        queue
    }

    /// Drops the queue of a key, which is empty.
    #[inline]
    pub(crate) fn remove(&mut self, key: Key) {
        self.queues.remove(key);
    }
}

/// The queues of all keys.
#[derive(Debug)]
pub(crate) struct Queues {
    /// Allocated for the first queue, so that a table without contention stays small.
    written: OnceLock<Box<WrittenByWaits>>,
    pub(crate) lanes: Arc<Lanes>,
    limits: WaitLimits,
}

/// The parts that waits write. They share no cache line with each other, or with the engine.
#[derive(Debug)]
struct WrittenByWaits {
    stripes: [CachePadded<Mutex<QueueStripe>>; STRIPES],
    counts: CachePadded<WaiterCounts>,
}

impl WrittenByWaits {
    fn new() -> Box<Self> {
        Box::new(Self {
            stripes: std::array::from_fn(|_| CachePadded::default()),
            counts: CachePadded::new(WaiterCounts {
                next_number: AtomicU64::new(FIRST_NUMBER),
                waiting: AtomicUsize::new(0),
            }),
        })
    }
}

#[derive(Debug)]
struct WaiterCounts {
    /// The number of the next waiter. One count for all keys, so numbers give the order of arrival
    /// across keys.
    next_number: AtomicU64,
    waiting: AtomicUsize,
}

/// The highest numbers of waiters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimits {
    pub(crate) per_key: usize,
    pub(crate) in_all: usize,
}

/// The number of the first waiter. Lower ones are for waiters that have come with their shard.
pub(crate) const FIRST_NUMBER: u64 = 1 << 63;

impl Queues {
    pub(crate) fn new(limits: WaitLimits) -> Self {
        Self {
            written: OnceLock::new(),
            lanes: Lanes::new(),
            limits,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn written(&self) -> &WrittenByWaits {
        match self.written.get() {
            Some(written) => written,
            None => self.first_written(),
        }
    }

    #[cold]
    #[inline(never)]
    fn first_written(&self) -> &WrittenByWaits {
        self.written.get_or_init(WrittenByWaits::new)
    }

    /// Locks the stripe of a key's queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn lock(&self, hash: u64) -> MutexGuard<'_, QueueStripe> {
        // By the high bits of the hash: the low bits choose the key's bucket.
        self.written().stripes[(hash >> 58) as usize % STRIPES].lock()
    }

    /// All stripes. Lock only one at a time.
    pub(crate) fn stripes(&self) -> impl Iterator<Item = &Mutex<QueueStripe>> {
        self.written().stripes.iter().map(|stripe| &**stripe)
    }

    /// The number of waiters.
    pub(crate) fn waiting(&self) -> usize {
        self.written().counts.waiting.load(Ordering::Relaxed)
    }

    /// The next number in the order of arrival.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take_number(&self) -> u64 {
        self.written()
            .counts
            .next_number
            .fetch_add(1, Ordering::Relaxed)
    }

    /// Counts a waiter, and gives it its number: a new one, or the one that its transaction had.
    /// `of_key` others wait for the same key.
    #[inline]
    pub(crate) fn admit(&self, waiter: &Waiter, of_key: usize) -> Result<(), AcquireError> {
        self.count(of_key)
            .map_err(|limit| AcquireError::QueueFull { limit })?;
        let position = waiter.request.work.as_ref().and_then(|work| work.position);
        let number = position.unwrap_or_else(|| self.take_number());
        waiter.number.store(number, Ordering::Relaxed);
        Ok(())
    }

    /// Fails with the limit that one more waiter would exceed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count(&self, of_key: usize) -> Result<(), usize> {
        let WaitLimits { per_key, in_all } = self.limits;
        if of_key >= per_key {
            return Err(per_key);
        }
        let counted = self.written().counts.waiting.try_update(
            Ordering::Relaxed,
            Ordering::Relaxed,
            |waiting| (waiting < in_all).then_some(waiting + 1),
        );
        counted.map(drop).map_err(|_| in_all)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn uncount(&self) {
        let waiting = &self.written().counts.waiting;
        waiting.fetch_sub(1, Ordering::Relaxed);
    }

    /// Adds the `new` waiter, and returns false if that declines. Fails with the limit that it
    /// would exceed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn push(
        &self,
        queue: &mut KeyQueue,
        new: impl FnOnce() -> Option<Arc<Waiter>>,
    ) -> Result<bool, usize> {
        debug_assert!(queue.lanes.is_none(), "lanes would pass the waiter");
        self.count(queue.waiters.len())?;
        let Some(waiter) = new() else {
            self.uncount();
            return Ok(false);
        };
        let request = &waiter.request;
        let number = match &request.work {
            Some(work) => self.number_of_work(queue, &waiter, work),
            None => self.take_number(),
        };
        waiter.number.store(number, Ordering::Relaxed);
        if request.reentrant {
            queue.reentrant.insert(request.plain.owner, number);
        }
        if waiter.set.is_some() {
            queue.new_sets.get_or_insert(number);
        }
        queue.waiters.insert(waiter);
        Ok(true)
    }

    /// Adds a holder that wants to upgrade its lease. It comes after earlier upgraders, and before
    /// all other waiters.
    pub(crate) fn push_upgrader(
        &self,
        queue: &mut KeyQueue,
        waiter: &Arc<Waiter>,
    ) -> Result<(), AcquireError> {
        debug_assert!(queue.lanes.is_none(), "lanes would pass the waiter");
        self.admit(waiter, queue.waiters.len())?;
        if let Some(held) = queue.upgraded_by(&waiter.request) {
            let kind = held.mode.kind() as u32 + 1;
            waiter.held_kind.store(kind, Ordering::Relaxed);
        }
        queue.upgraders.insert(Arc::clone(waiter));
        queue.upgraders.index();
        Ok(())
    }

    /// Takes a waiter out, wherever it is. False if it was not there.
    #[inline(never)]
    pub(crate) fn remove(&self, queue: &mut KeyQueue, waiter: &Arc<Waiter>) -> bool {
        let request = &waiter.request;
        let wait_list = match request.upgrade {
            Some(_) => &mut queue.upgraders,
            None => &mut queue.waiters,
        };
        let found = wait_list.remove(waiter);
        if found {
            if request.reentrant {
                queue.reentrant.remove(request.plain.owner, waiter.number());
            }
            self.uncount();
        }
        found
    }

    /// Takes out the first waiter that is no upgrader, which has its answer.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn remove_head(&self, queue: &mut KeyQueue) {
        debug_assert!(queue.head().is_some(), "there is a first waiter");
        if queue.has_reentrants()
            && let Some(head) = queue.waiters.first().filter(|head| head.request.reentrant)
        {
            queue
                .reentrant
                .remove(head.request.plain.owner, head.number());
        }
        queue.waiters.remove_first();
        self.uncount();
    }

    /// Refuses all waiters, and all acquisitions that come later. The caller wakes the returned
    /// wakers.
    #[inline(never)]
    pub(crate) fn close(&self) -> Vec<Waker> {
        let mut wakers = vec![];
        for stripe in self.stripes() {
            let stripe = &mut *stripe.lock();
            stripe.closed = true;
            for (key, mut queue) in stripe.queues.take_all() {
                queue.close_lanes(key);
                for waiter in queue.waiters() {
                    self.uncount();
                    waiter.answer_into(Err(AcquireError::Closed), &mut wakers);
                }
                for holder in queue.holders.iter() {
                    for signal in holder.watches() {
                        EndSignal::set_if_watched(signal, Loss::Closed, &mut wakers);
                    }
                }
                for (_, (_, signal)) in &queue.watches {
                    EndSignal::set_if_watched(signal, Loss::Closed, &mut wakers);
                }
            }
        }
        wakers
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
