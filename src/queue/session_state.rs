//! The state of a session: whether it lives, and the leases, waiters and signals that end with it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Weak;
use std::sync::atomic::{self, AtomicBool};
use std::time::Duration;

use foldhash::fast::RandomState;

use super::departures::Departures;
use super::session_slots::SessionSlots;
use super::{AcquireRequest, EndSignal, Waiter, add_weak};
use crate::routing::Span;
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::table::GrantLocation;
use crate::types::{Key, Loss, OwnerId, Tick, Token};

/// The engine's part of a session.
///
/// The word is one of these:
///
/// - `deadline << 3`: the session lives up to that tick. It may get a later deadline, or end.
/// - `deadline << 3 | GATHERS`: it lives, and its `acquire_all` waits for some of its keys
///   (`manager/acquire_all.rs`). It may also lose `GATHERS`.
/// - `deadline << 3 | OVER`: it has expired. This is final.
/// - `deadline << 3 | OVER | CLOSED`: it was closed. This is final.
///
/// A thread that finds the deadline passed first sets `OVER`, by a compare-and-swap on the word
/// with that deadline. If a keep-alive comes before, the compare-and-swap fails, and the session
/// lives. If it comes after, the keep-alive fails.
#[derive(Debug)]
pub(crate) struct SessionCore {
    pub(crate) id: u64,
    pub(crate) owner: OwnerId,
    pub(crate) ttl: Duration,
    /// The deadline that is reported while the session `GATHERS` keys: the last possible tick.
    last: Tick,
    word: AtomicU64,
    /// The end of its `max_hold`, or [`Tick::ENDLESS`] without automatic renewal. Only the owner of
    /// the guard sets it. The lock of the book publishes it to the timer.
    cap: atomic::AtomicU64,
    /// It is an automatic part (`engine/queued/groups.rs`). Set before other threads find it.
    is_automatic: AtomicBool,
    pub(crate) book: Mutex<SessionBook>,
}

/// The session's bookkeeping: everything that has to be ended with it.
#[derive(Debug, Default)]
pub(crate) struct SessionBook {
    /// The session is over, and nothing is added any more.
    pub(crate) closed: bool,
    /// The timer's cell, while the session has one.
    pub(crate) timer: Option<u32>,
    /// Its leases that queues hold, by key and token, with the hashes of the keys.
    held: HashMap<(Key, Token), u64, RandomState>,
    /// Its leases that the table holds.
    pub(crate) in_table: SessionSlots,
    /// Its acquisitions that may wait. Those that have ended are dropped now and then.
    pub(crate) waiters: Vec<Weak<Waiter>>,
    /// The signals that are set when the session ends.
    pub(crate) watches: Vec<Weak<EndSignal>>,
    /// The key for which it may have a waiter that `waiters` lacks.
    pub(crate) awaited: Option<Key>,
    /// Its leases are those of a finished `acquire_all`, whose holder needs all of them.
    sealed: bool,
    /// The token of the first of these that was lost, and how.
    pub(crate) lost: Option<(Token, Loss)>,
    /// Its leases that have been exported or imported, by key and token. They have deadlines of
    /// their own, wherever they are.
    pub(crate) moved: BTreeSet<(Key, Token)>,
    /// Its id in the cluster, together with its owner, if it has one.
    pub(crate) number: Option<u64>,
    /// The number of the id under which a coordinator sends its leases to their nodes.
    pub(crate) coordinated_number: Option<u64>,
    /// It is a part (`engine/session/parts.rs`), and has no guard on this node.
    pub(crate) is_part: bool,
    /// Those of a part, if it has had any.
    departures: Option<Box<Departures>>,
    /// The tick at which its coordinator has last closed it, if it was over before.
    pub(crate) closed_late: Option<Tick>,
    /// Its close is remembered for so long at least.
    pub(crate) asked_ttl: Duration,
    /// The spans that shards had when it got a record there, or when their journals read a lease
    /// of it (`node/journal/notes.rs`).
    pub(crate) spans: BTreeSet<Span>,
}

/// A lease by key and token, with its place in the table.
type ListedSessionLease = ((Key, Token), GrantLocation);

impl SessionBook {
    /// Adds a lease. False if the session is over.
    pub(crate) fn add_lease(&mut self, key: Key, token: Token, hash: u64) -> bool {
        if !self.closed {
            self.held.insert((key, token), hash);
        }
        !self.closed
    }

    /// Takes out a lease that a queue has held.
    pub(crate) fn remove_lease(&mut self, key: Key, token: Token) {
        self.held.remove(&(key, token));
    }

    /// Takes out a lease of a queue that has ended or has another owner. Returns the signals that
    /// the caller has to set.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn lose_lease(
        &mut self,
        key: Key,
        token: Token,
        loss: Loss,
    ) -> Vec<Weak<EndSignal>> {
        if self.is_part {
            // The coordinator learns of these in other ways.
            let is_known = matches!(loss, Loss::SessionOver | Loss::Moved | Loss::MaxHold);
            self.leave_part(key, token, !is_known);
            return vec![];
        }
        self.remove_lease(key, token);
        if !self.sealed || matches!(loss, Loss::SessionOver | Loss::Moved) {
            return vec![];
        }
        self.lost.get_or_insert((token, loss));
        std::mem::take(&mut self.watches)
    }

    /// Takes a lease out of a part.
    #[cold]
    pub(crate) fn leave_part(&mut self, key: Key, token: Token, is_departure: bool) {
        self.remove_lease(key, token);
        self.moved.remove(&(key, token));
        if is_departure {
            self.departures.get_or_insert_default().add(key);
        }
    }

    /// Notes that a lease is being exported. Returns the signals that the caller has to set.
    pub(crate) fn note_moved(&mut self, key: Key, token: Token) -> Vec<Weak<EndSignal>> {
        self.moved.insert((key, token));
        std::mem::take(&mut self.watches)
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.all_leases().into_iter().map(|(key, _)| key).collect()
    }

    /// The keys and tokens of its leases: in queues, in the table, and moved.
    #[inline(never)]
    pub(crate) fn all_leases(&self) -> Vec<(Key, Token)> {
        let mut all = vec![];
        for &lease in self.held.keys() {
            all.push(lease);
        }
        all.sort_unstable();
        for (lease, _) in self.in_table.iter() {
            all.push(lease);
        }
        for &lease in &self.moved {
            all.push(lease);
        }
        all
    }

    /// From now on, the loss of one lease counts for all. False if fewer than `leases` are left
    /// already.
    pub(crate) fn seal(&mut self, leases: usize) -> bool {
        self.sealed = self.leases() >= leases;
        self.sealed
    }

    /// A queue has taken over the lease in that slot of `in_table`. Returns whether the lease has
    /// no guard.
    pub(crate) fn queue_lease(&mut self, slot: u32, key: Key, token: Token, hash: u64) -> bool {
        let is_unguarded = self.in_table.is_unguarded(slot, token);
        // If the session is over, the thread that winds it up has the lease on its list.
        if self.in_table.remove(slot, token) {
            self.held.insert((key, token), hash);
        }
        is_unguarded
    }

    /// The number of leases.
    pub(crate) fn leases(&self) -> usize {
        self.held.len() + self.in_table.len()
    }

    /// Takes out all leases.
    pub(crate) fn take_leases(&mut self) -> Vec<ListedSessionLease> {
        let mut all = Vec::with_capacity(self.leases());
        if !self.held.is_empty() {
            for lease in std::mem::take(&mut self.held).into_keys() {
                all.push((lease, GrantLocation::NONE));
            }
            // Their waiters wake in an order that is the same in each run.
            all.sort_unstable_by_key(|listed| listed.0);
        }
        for listed in std::mem::take(&mut self.in_table).iter() {
            all.push(listed);
        }
        all
    }

    /// Puts leases back that were taken out.
    pub(crate) fn return_leases(
        &mut self,
        leases: impl Iterator<Item = ListedSessionLease>,
        hash_of: impl Fn(Key) -> u64,
    ) {
        for (lease, _) in leases {
            self.held.insert(lease, hash_of(lease.0));
        }
    }

    /// Whether there is nothing to do when the session ends.
    pub(crate) fn is_empty(&self) -> bool {
        self.leases() == 0 && self.waiters.is_empty() && self.watches.is_empty()
    }

    /// Called when the manager closes. Returns the signals, to be set by the caller.
    pub(crate) fn close(&mut self) -> Vec<Weak<EndSignal>> {
        self.closed = true;
        std::mem::take(&mut self.watches)
    }

    /// Adds a waiter. False if the session is over.
    pub(crate) fn add_waiter(&mut self, waiter: &Arc<Waiter>) -> bool {
        if !self.closed {
            add_weak(&mut self.waiters, Arc::downgrade(waiter), |waiter| {
                waiter.strong_count() > 0
            });
        }
        !self.closed
    }
}

const OVER: u64 = 1;
const CLOSED: u64 = 2;
const GATHERS: u64 = 4;
const FLAGS: u32 = 3;

#[inline]
fn deadline_in(word: u64) -> Tick {
    Tick(word >> FLAGS)
}

impl Waiter {
    /// The session that it waits in.
    #[inline]
    pub(crate) fn session(&self) -> Option<&Arc<SessionCore>> {
        (self.request.session.as_ref()).or_else(|| self.session_of_set.get())
    }

    /// Its request, with that session.
    #[inline(never)]
    pub(crate) fn request_in_session(&self) -> AcquireRequest {
        AcquireRequest {
            session: self.session().cloned(),
            ..self.request.clone()
        }
    }

    /// From now on it waits in the session of its set.
    pub(crate) fn enter_session(&self, session: Arc<SessionCore>) {
        debug_assert!(self.record().is_some() && !self.is_answered());
        self.session_of_set.get_or_init(|| session);
    }
}

impl SessionCore {
    pub(crate) fn new(id: u64, owner: OwnerId, ttl: Duration, deadline: Tick) -> Self {
        Self {
            id,
            owner,
            ttl,
            last: deadline,
            word: AtomicU64::new(deadline.0 << FLAGS),
            cap: atomic::AtomicU64::new(Tick::ENDLESS.0),
            is_automatic: AtomicBool::new(false),
            book: Mutex::new(SessionBook::default()),
        }
    }

    /// The session of an `acquire_all` that has not been granted all its keys yet. `last` is the
    /// last possible tick.
    pub(crate) fn gathering(
        id: u64,
        owner: OwnerId,
        ttl: Duration,
        deadline: Tick,
        last: Tick,
    ) -> Self {
        Self {
            last,
            word: AtomicU64::new(deadline.0 << FLAGS | GATHERS),
            ..Self::new(id, owner, ttl, deadline)
        }
    }

    #[inline]
    pub(crate) fn is_automatic(&self) -> bool {
        self.is_automatic.load(Ordering::Relaxed)
    }

    pub(crate) fn make_automatic(&self) {
        self.is_automatic.store(true, Ordering::Relaxed);
    }

    /// No keep-alive goes beyond this tick.
    #[inline]
    pub(crate) fn cap(&self) -> Tick {
        Tick(self.cap.load(Ordering::Relaxed))
    }

    pub(crate) fn set_cap(&self, cap: Tick) {
        debug_assert!(cap < Tick::ENDLESS, "that stands for no automatic renewal");
        self.cap.store(cap.0, Ordering::Relaxed);
    }

    /// Whether its deadline is the end of its `max_hold`.
    pub(crate) fn is_capped(&self) -> bool {
        self.deadline() >= self.cap()
    }

    /// Whether the manager has yet to renew it.
    pub(crate) fn is_renewed(&self) -> bool {
        self.cap() < Tick::ENDLESS && !self.is_capped()
    }

    /// The loss that its guard reports if it is over, or its term has lapsed. The guard of a set
    /// names the causes of a lease.
    #[cold]
    pub(crate) fn loss(&self) -> Loss {
        let is_set = self.book.lock().sealed;
        let word = self.word.load(Ordering::Acquire);
        if word & (OVER | CLOSED) == OVER && self.is_capped() {
            Loss::MaxHold
        } else if !is_set {
            Loss::SessionOver
        } else if word & CLOSED == 0 {
            Loss::Expired
        } else {
            Loss::Released
        }
    }

    /// Reads the departures of a part.
    pub(crate) fn departures<R>(&self, read: impl FnOnce(&Departures) -> R) -> R {
        let book = self.book.lock();
        read(book.departures.as_deref().unwrap_or(&Departures::default()))
    }

    /// Whether it holds the first keys of an `acquire_all` that waits for the others.
    pub(crate) fn gathers(&self) -> bool {
        self.word.load(Ordering::Acquire) & (GATHERS | OVER) == GATHERS
    }

    /// Whether its `acquire_all` has not got all keys, even if the session is over.
    #[inline]
    pub(crate) fn is_unfinished(&self) -> bool {
        self.word.load(Ordering::Acquire) & GATHERS != 0
    }

    /// The deadline in ticks; 0 if the session is over.
    #[inline]
    pub(crate) fn until(&self) -> Tick {
        let word = self.word.load(Ordering::Acquire);
        if word & OVER == 0 {
            deadline_in(word)
        } else {
            Tick::ZERO
        }
    }

    /// The deadline in ticks; 0 if the session is over, or still gathers keys.
    #[inline]
    pub(crate) fn until_if_whole(&self) -> Tick {
        let word = self.word.load(Ordering::Acquire);
        if word & (OVER | GATHERS) == 0 {
            deadline_in(word)
        } else {
            Tick::ZERO
        }
    }

    /// The session's last deadline, over or not, as it is reported to other callers. An
    /// `acquire_all` has none before its last grant.
    pub(crate) fn deadline(&self) -> Tick {
        let word = self.word.load(Ordering::Acquire);
        if word & GATHERS == 0 {
            deadline_in(word)
        } else {
            self.last
        }
    }

    /// Whether the session is over at that tick. If so, it is over for good.
    pub(crate) fn is_over(&self, tick: Tick) -> bool {
        self.live_word(tick).is_none()
    }

    /// The word, unless the session [is over](Self::is_over) at that tick.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn live_word(&self, tick: Tick) -> Option<u64> {
        let mut word = self.word.load(Ordering::Acquire);
        loop {
            if word & OVER != 0 {
                return None;
            }
            if deadline_in(word) > tick {
                return Some(word);
            }
            match self.change(word, word | OVER) {
                Ok(_) => return None,
                Err(other) => word = other,
            }
        }
    }

    /// Makes the session last until that deadline or longer, as far as its cap allows. Returns its
    /// deadline, or `None` if it is over.
    pub(crate) fn keep_alive(&self, tick: Tick, deadline: Tick) -> Option<Tick> {
        let deadline = deadline.min(self.cap());
        self.move_deadline(tick, |word| {
            deadline_in(word).max(deadline).0 << FLAGS | word & GATHERS
        })
    }

    /// Sets the deadline, earlier or later, when all keys of an `acquire_all` are granted. False if
    /// the session is over.
    pub(crate) fn set_deadline(&self, tick: Tick, deadline: Tick) -> bool {
        self.move_deadline(tick, |_| deadline.0 << FLAGS).is_some()
    }

    /// Takes one compare-and-swap if no other thread moves the deadline, and none if it stays the
    /// same.
    fn move_deadline(&self, tick: Tick, to: impl Fn(u64) -> u64) -> Option<Tick> {
        loop {
            let word = self.live_word(tick)?;
            let new = to(word);
            if new == word || self.change(word, new).is_ok() {
                return Some(deadline_in(new));
            }
        }
    }

    /// Closes the session. False if it was over before.
    pub(crate) fn close(&self) -> bool {
        self.end(|word| Some(word | OVER | CLOSED))
    }

    /// Ends the session as if its deadline had come at the end of this tick. False if it was over
    /// before.
    pub(crate) fn fail(&self, tick: Tick) -> bool {
        self.end(|word| Some(deadline_in(word).min(tick + 1).0 << FLAGS | OVER))
    }

    /// Closes the session if it still waits for keys. False if it doesn't, or was over before.
    pub(crate) fn close_gathering(&self) -> bool {
        self.end(|word| (word & GATHERS != 0).then_some(word | OVER | CLOSED))
    }

    /// Ends a live session by changing its word to `over(word)`, unless that is `None`.
    fn end(&self, over: impl Fn(u64) -> Option<u64>) -> bool {
        let mut word = self.word.load(Ordering::Acquire);
        while word & OVER == 0
            && let Some(over) = over(word)
        {
            match self.change(word, over) {
                Ok(_) => return true,
                Err(other) => word = other,
            }
        }
        false
    }

    /// Whether the session was closed, and has not expired.
    pub(crate) fn was_closed(&self) -> bool {
        self.word.load(Ordering::Acquire) & CLOSED != 0
    }

    /// Adds a lease that is granted now. If it is one of an `acquire_all`, the session lasts for a
    /// whole TTL from now, so that the caller can take notice. False if the session is over at the
    /// tick `tick`, which the caller has read after the lease got its token.
    pub(crate) fn add_lease(
        &self,
        tick: Tick,
        key: Key,
        token: Token,
        hash: u64,
        until: Tick,
    ) -> bool {
        let lives = if self.gathers() {
            self.keep_alive(tick, until).is_some()
        } else {
            !self.is_over(tick)
        };
        lives && self.book.lock().add_lease(key, token, hash)
    }

    fn change(&self, from: u64, to: u64) -> Result<u64, u64> {
        debug_assert!(from & OVER == 0, "the end of a session is final");
        self.word
            .compare_exchange(from, to, Ordering::SeqCst, Ordering::Acquire)
    }
}

/// The end of a session against keep-alives: only the word, without an engine.
#[cfg(all(test, tenure_loom))]
mod loom_models {
    use super::*;
    use crate::sync::exploring::explore;
    use loom::thread;

    /// A keep-alive that was granted holds: a thread that checks the old deadline, or the new one
    /// before its time, finds the session alive. After a keep-alive that was refused, every thread
    /// finds it over.
    #[test]
    fn loom_a_keep_alive_that_is_granted_is_kept() {
        explore(32, "", || {
            let core = Arc::new(SessionCore::new(
                1,
                OwnerId(1),
                Duration::from_millis(10),
                Tick(10),
            ));
            let keeper = {
                let core = Arc::clone(&core);
                // This thread's clock shows 9.
                thread::spawn(move || core.keep_alive(Tick(9), Tick(19)))
            };
            // This thread's clock shows 10, the deadline.
            let over = core.is_over(Tick(10));
            let kept = keeper.join().expect("no panic");
            assert_eq!(kept.is_some(), !over, "one of them has decided");
            assert_eq!(core.is_over(Tick(18)), over);
            assert_eq!(core.until(), if over { Tick::ZERO } else { Tick(19) });
            // A session that is over never lives again.
            assert_eq!(core.keep_alive(Tick(9), Tick(30)).is_some(), !over);
        });
    }

    /// A close against a keep-alive, and against another close: the session ends once.
    #[test]
    fn loom_a_session_ends_once() {
        explore(32, "", || {
            let core = Arc::new(SessionCore::new(
                1,
                OwnerId(1),
                Duration::from_millis(10),
                Tick(10),
            ));
            let closer = {
                let core = Arc::clone(&core);
                thread::spawn(move || core.close())
            };
            let other = {
                let core = Arc::clone(&core);
                thread::spawn(move || core.keep_alive(Tick(9), Tick(19)))
            };
            let again = core.close();
            let closed = closer.join().expect("no panic");
            let _ = other.join().expect("no panic");
            assert!(closed != again, "both or neither ended it");
            assert!(core.is_over(Tick::ZERO), "over before any deadline");
        });
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
