//! Deadlock detection: finds a cycle of owners that wait for each other, when an acquisition joins a queue.
//!
//! An owner waits for all holders of the key that keep it out by their mode, and for the waiters ahead of it
//! in the queue. One that upgrades its lease waits for holders only. Permits are left out: any of their holders
//! may make room, so a cycle through a permit need not be a deadlock.
//!
//! The search looks for a cycle in the graph of owners (Holt, 1972), breadth first, up to a bound. It starts
//! at the edge that was just added. So the acquisition that closes a cycle finds it, and finds the shortest
//! one.
//!
//! A transfer, a replacement or an upgrade adds edges without a new waiter. They all lead to the lease's owner, so the
//! search is repeated from the waiters of that owner.
//!
//! A waiter behind others in a queue waits for all that those wait for. So each queue is searched once, from
//! the place of the last of its waiters that the search comes to.
//!
//! An edge is added and the search made under one lock, after the acquisition has its place in the queue. If
//! two acquisitions close a cycle together, the later one sees the edges of both. The queues of the keys are
//! locked one at a time, inside that lock. A look at a queue is an operation like others: it may move a part of a
//! resize, or end a lease. So the wakers that it has to call are postponed until the lock is free.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Weak;

use foldhash::fast::RandomState;

use super::grant::Denied;
use super::thread_state::ThreadState;
use super::{Engine, Entered, Seen};
use crate::engine::metrics;
use crate::error::{AcquireError, Cycle};
use crate::queue::{PlainRequest, Request, Waiter};
use crate::sync::shrink::shrink;
use crate::sync::wake::{self, postpone};
use crate::sync::{Arc, Mutex};
use crate::table::Layout;
use crate::types::{Key, Mode, OwnerId, Victim};

/// The longest chain that transactions follow, unless the manager is told to follow longer ones.
const OF_TRANSACTIONS: usize = 64;

/// Number of cycles that are kept for inspection.
const KEPT: usize = 16;

/// The state of deadlock detection.
#[derive(Debug)]
pub(super) struct Detector {
    /// The longest chain of owners that is searched; 0 for no detection.
    pub(super) max_depth: usize,
    victim: Victim,
    waits: Mutex<WaitGraph>,
    found: Mutex<VecDeque<Cycle>>,
}

#[derive(Debug, Default)]
struct WaitGraph {
    /// The waiters of each owner. Those that have ended are dropped now and then.
    by_owner: HashMap<u64, Vec<Weak<Waiter>>, RandomState>,
    /// The number of owners after that was last done.
    cleared: usize,
}

impl WaitGraph {
    fn add(&mut self, waiter: &Arc<Waiter>) {
        if self.by_owner.len() >= 2 * self.cleared + KEPT {
            self.clear();
        }
        let waiters = self.by_owner.entry(waiter.request.plain.owner).or_default();
        let new = Arc::downgrade(waiter);
        waiters.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&new));
        waiters.push(new);
    }

    /// Drops the waiters that have ended.
    fn clear(&mut self) {
        self.by_owner.retain(|_, waiters| {
            waiters.retain(|waiter| waiter.strong_count() > 0);
            !waiters.is_empty()
        });
        self.cleared = self.by_owner.len();
    }

    fn of(&self, owner: u64) -> Vec<Arc<Waiter>> {
        let waiters = self.by_owner.get(&owner);
        let waiters = waiters.into_iter().flatten().filter_map(Weak::upgrade);
        waiters.collect()
    }
}

impl Detector {
    pub(super) fn new(max_depth: usize, victim: Victim) -> Self {
        Self {
            max_depth,
            victim,
            waits: Mutex::new(WaitGraph::default()),
            found: Mutex::new(VecDeque::new()),
        }
    }

    /// The longest chain that this waiter follows. Transactions always look: they take locks one by one, and in
    /// any order.
    fn depth_of(&self, waiter: &Waiter) -> usize {
        match waiter.request.work {
            Some(_) => self.max_depth.max(OF_TRANSACTIONS),
            None => self.max_depth,
        }
    }

    /// Whether a cycle of two with this request is left to the search, which may let the other waiter give way.
    pub(super) fn chooses_for(&self, request: &Request) -> bool {
        request.work.is_some() || self.max_depth >= 2 && self.victim != Victim::Requester
    }

    /// The place of the waiter that gives way. The first one has closed the cycle.
    fn choose(&self, cycle: &[Arc<Waiter>]) -> usize {
        let begun = |waiter: &Waiter| {
            waiter
                .request
                .work
                .map_or(waiter.number(), |work| work.begun)
        };
        let locks = |waiter: &Waiter| waiter.request.work.map_or(0, |work| work.locks);
        let all = || cycle.iter().enumerate();
        let chosen = match self.victim {
            Victim::Requester => None,
            Victim::Youngest => all().max_by_key(|(_, waiter)| begun(waiter)),
            Victim::FewestLocks => {
                all().min_by_key(|(_, waiter)| (locks(waiter), Reverse(begun(waiter))))
            }
        };
        chosen.map_or(0, |(place, _)| place)
    }

    /// Gives back the memory of waiters that have ended.
    pub(super) fn trim(&self) {
        let mut waits = self.waits.lock();
        waits.clear();
        shrink(&mut waits.by_owner);
    }

    /// Keeps a cycle for inspection.
    pub(super) fn keep(&self, cycle: &Cycle) {
        let mut found = self.found.lock();
        if found.len() == KEPT {
            found.pop_front();
        }
        found.push_back(cycle.clone());
    }

    /// The last cycles, the oldest first.
    pub(super) fn last(&self) -> Vec<Cycle> {
        self.found.lock().iter().cloned().collect()
    }
}

/// What each of them waits for.
fn waits_of(waiters: &[Arc<Waiter>]) -> Vec<(OwnerId, Key)> {
    let waits = waiters.iter();
    waits
        .map(|it| (OwnerId(it.request.plain.owner), it.key()))
        .collect()
}

/// A waiter that the search has come to, and the step that led to it.
#[derive(Debug)]
struct Step {
    waiter: Arc<Waiter>,
    from: Option<usize>,
    depth: usize,
}

/// A search under way.
#[derive(Debug, Default)]
struct Search {
    steps: Vec<Step>,
    owners: HashSet<u64, RandomState>,
    /// The queues that were searched: the kinds of modes in which holders counted, as bits, and the number of the
    /// last waiter from which on.
    queues: HashMap<Key, (u64, u64), RandomState>,
}

impl Search {
    /// Whether the search has come to everything that this waiter waits for, because it started from a waiter
    /// further behind in the same queue, and from one that the same holders keep out. An upgrade has no place
    /// among the others.
    fn has_seen(&self, waiter: &Waiter) -> bool {
        let excluded = waiter.request.mode.excluded_kinds();
        let seen = self.queues.get(&waiter.key());
        waiter.request.upgrade.is_none()
            && seen
                .is_some_and(|&(kinds, place)| place >= waiter.number() && excluded & !kinds == 0)
    }

    /// Notes that the search comes to everything that this waiter waits for.
    fn mark_seen(&mut self, waiter: &Waiter) {
        if waiter.request.upgrade.is_none() {
            let (kinds, place) = self.queues.entry(waiter.key()).or_default();
            *kinds |= waiter.request.mode.excluded_kinds();
            *place = waiter.number().max(*place);
        }
    }

    /// The waiters that have led to a step, from the first.
    fn path(&self, to: usize) -> Vec<Arc<Waiter>> {
        let mut path = vec![];
        let mut at = Some(to);
        while let Some(step) = at.map(|at| &self.steps[at]) {
            path.push(Arc::clone(&step.waiter));
            at = step.from;
        }
        path.reverse();
        path
    }
}

impl<L: Layout> Engine<L> {
    /// The cycle that this acquisition has closed by joining a queue. The caller drops the waiters when it holds no
    /// lock, as they may drop a waker.
    pub(super) fn find_cycle(&self, waiter: &Arc<Waiter>) -> Option<Vec<Arc<Waiter>>> {
        if self.detector.depth_of(waiter) == 0 {
            return None;
        }
        // The search keeps references to waiters. They are dropped when the lock is free: the last reference
        // to a waiter drops a waker, which is the user's code.
        let mut steps = vec![];
        let postponed = postpone();
        let found = {
            let mut waits = self.detector.waits.lock();
            waits.add(waiter);
            // The queues are searched one after the other, so a cycle may consist of waits that never existed
            // at the same time. A cycle that the next search finds again existed as a whole between the two. If
            // that finds another one, this may be a deadlock, and no later wait would look for it.
            let mut last = None;
            loop {
                let mut search = Search::default();
                let found = self.search(&waits, &mut search, waiter);
                steps.extend(search.steps);
                let path = found.as_deref().map(waits_of);
                if path.is_none() || path == last {
                    break found;
                }
                last = path;
            }
        };
        drop(postponed);
        wake::discard(steps);
        found
    }

    fn search(
        &self,
        waits: &WaitGraph,
        search: &mut Search,
        waiter: &Arc<Waiter>,
    ) -> Option<Vec<Arc<Waiter>>> {
        let max_depth = self.detector.depth_of(waiter);
        let start = waiter.request.plain.owner;
        search.steps.push(Step {
            waiter: Arc::clone(waiter),
            from: None,
            depth: 1,
        });
        let mut at = 0;
        while let Some(Step { waiter, depth, .. }) = search.steps.get(at) {
            let (waiter, depth) = (Arc::clone(waiter), *depth);
            let seen = search.has_seen(&waiter);
            if !seen && let Some(blockers) = self.blockers(&waiter) {
                search.mark_seen(&waiter);
                for blocker in blockers {
                    if blocker == start {
                        return Some(search.path(at));
                    }
                    if depth < max_depth && search.owners.insert(blocker) {
                        let next = waits.of(blocker).into_iter().map(|waiter| Step {
                            waiter,
                            from: Some(at),
                            depth: depth + 1,
                        });
                        search.steps.extend(next);
                    }
                }
            }
            at += 1;
        }
        None
    }

    /// The error for an acquisition that would wait for its own owner's lease and can't enter it. This
    /// deadlock is known without a search.
    pub(super) fn own_deadlock(&self, thread: &mut ThreadState, request: &Request) -> AcquireError {
        let waits = vec![(OwnerId(request.plain.owner), request.plain.key)];
        let cycle = Box::new(Cycle { waits });
        self.detector.keep(&cycle);
        thread.reports.push(self.metrics.deadlock(&cycle));
        AcquireError::Deadlock { cycle }
    }

    /// The same error if the owner has a lease on the key. An `acquire_all` of another `caller` does not count: the
    /// threads or tasks of one owner take turns.
    pub(crate) fn refuse_own(
        &self,
        plain: PlainRequest,
        caller: usize,
    ) -> Result<(), AcquireError> {
        let now = self.time.now();
        let is_in_the_way = |lease: &Seen| {
            let name = self.name(plain.key, lease.contents.token);
            let other = self.with(now, |thread| {
                self.with_holder(thread, &name, |_, _, queue| {
                    queue
                        .holders
                        .get(name.token)?
                        .session
                        .as_ref()?
                        .book
                        .lock()
                        .caller
                })
            });
            match other {
                Some(other) => other.is_none_or(|other| other == caller),
                // The table holds it, or it has ended.
                None => lease.handle.queued_code().is_none(),
            }
        };
        let holders = self.all_live(plain.key, now);
        if !holders
            .iter()
            .any(|it| it.contents.owner == plain.owner && is_in_the_way(it))
        {
            return Ok(());
        }
        Err(self.with(now, |thread| {
            self.own_deadlock(thread, &Request::plain(plain))
        }))
    }

    /// The place of a new transaction in the order of age. Clock readings can be equal, so it is a number. The shared
    /// counter is left alone if age does not matter.
    #[inline]
    pub(crate) fn transaction_number(&self) -> u64 {
        match self.detector.victim {
            Victim::Requester => 0,
            Victim::Youngest | Victim::FewestLocks => self.queues.take_number(),
        }
    }

    /// Breaks the cycles through an owner that has got a lease ahead of the key's waiters. The caller holds no lock.
    pub(super) fn break_cycles_of(&self, owner: u64) {
        if self.queues.waiting() == 0 {
            return;
        }
        let waiters = self.detector.waits.lock().of(owner);
        for waiter in &waiters {
            if let Some(cycle) = self.fail_other_victims(waiter) {
                self.fail_victim(waiter, &cycle);
            }
        }
        wake::discard(waiters);
    }

    /// Breaks the cycles through a waiter, until there is none or the waiter is the victim. Returns that cycle.
    fn fail_other_victims(&self, waiter: &Arc<Waiter>) -> Option<Cycle> {
        loop {
            let found = self.find_cycle(waiter)?;
            let victim = self.detector.choose(&found);
            let mut waits = waits_of(&found);
            waits.rotate_left(victim);
            let cycle = Cycle { waits };
            if victim == 0 {
                wake::discard(found);
                return Some(cycle);
            }
            self.fail_victim(&found[victim], &cycle);
            wake::discard(found);
        }
    }

    /// Answers a waiter with `Deadlock`, unless it has left its queue meanwhile.
    fn fail_victim(&self, victim: &Arc<Waiter>, cycle: &Cycle) {
        let error = AcquireError::Deadlock {
            cycle: Box::new(cycle.clone()),
        };
        if self.leave_queue(victim, Some(error)) {
            self.detector.keep(cycle);
            metrics::tell(vec![self.metrics.deadlock(cycle)]);
        }
    }

    /// Takes a waiter out of its queue again if it would wait for ever.
    pub(super) fn stay_unless_deadlocked(&self, waiter: Arc<Waiter>) -> Result<Entered, Denied> {
        let Some(cycle) = self.fail_other_victims(&waiter).map(Box::new) else {
            return Ok(Entered::Waiting(waiter));
        };
        self.leave_queue(&waiter, None);
        match waiter.take() {
            // The holder has given way meanwhile.
            Some(Ok(acquired)) => Ok(Entered::Granted(acquired)),
            Some(Err(error)) => Err(Denied::Other(error)),
            None => {
                self.detector.keep(&cycle);
                metrics::tell(vec![self.metrics.deadlock(&cycle)]);
                Err(Denied::Other(AcquireError::Deadlock { cycle }))
            }
        }
    }

    /// The owners that a waiter waits for. `None` if it has left its queue, because it was granted the key or
    /// has given up.
    fn blockers(&self, waiter: &Arc<Waiter>) -> Option<Vec<u64>> {
        let mut mode = waiter.request.mode;
        if matches!(mode, Mode::Permit { .. }) {
            return None;
        }
        let (key, hash) = (waiter.key(), waiter.hash);
        self.with(self.time.now(), |thread| {
            let mut stripe = self.queues.lock(hash);
            let queue = stripe.get(key)?;
            let mine = |other: &Arc<Waiter>| Arc::ptr_eq(other, waiter);
            let place = queue.waiters().position(mine)?;
            let upgraded = waiter
                .request
                .upgrade
                .map(|token| queue.holders.current(token));
            if let Some(held) = upgraded.and_then(|token| queue.holders.get(token)) {
                mode = mode.join(held.mode);
            }
            let holders = queue.holders.iter().filter(|holder| {
                Some(holder.token) != upgraded
                    && holder.until() > thread.now
                    && !mode.is_compatible(holder.mode)
                    && !matches!(holder.mode, Mode::Permit { .. })
            });
            // The first upgrade that no holder keeps out is granted, whichever came first.
            let ahead = if upgraded.is_some() { 0 } else { place };
            let ahead = queue.waiters().take(ahead);
            let mut blockers: Vec<u64> = holders.map(|holder| holder.owner).collect();
            blockers.extend(ahead.map(|other| other.request.plain.owner));
            let (found, _) = self.table.all_of(thread, key, hash);
            let held = found.iter().map(|found| &found.contents);
            let held = held.filter(|lease| {
                lease.deadline > thread.now
                    && !mode.is_compatible(lease.mode.get())
                    && !matches!(lease.mode.get(), Mode::Permit { .. })
            });
            blockers.extend(held.map(|lease| lease.owner));
            if waiter.request.reentrant {
                // It enters its owner's lease, or is told at once that it can't.
                blockers.retain(|&owner| owner != waiter.request.plain.owner);
            }
            Some(blockers)
        })
    }

    /// The last cycles that were found.
    pub(crate) fn deadlocks(&self) -> Vec<Cycle> {
        self.detector.last()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests {
    use std::future::Future;
    use std::task::{Context, Wake, Waker};
    use std::time::Duration;

    use super::*;
    use crate::engine::thread_state;
    use crate::queue::Request;
    use crate::{Acquire, LockManager, ManualClock};

    fn waiter(owner: u64) -> Arc<Waiter> {
        let plain = PlainRequest {
            key: Key::from_raw(1),
            owner,
            ttl: Duration::from_secs(1),
            at_least: 0,
        };
        Waiter::new(Request::plain(plain), 1, 0)
    }

    /// I10: an operation of the search has a waker to call, which waits for a key, and so starts a search too.
    #[test]
    fn a_waker_may_wait_for_a_key_while_its_thread_looks_for_a_cycle() {
        struct Waits(Mutex<Option<std::pin::Pin<Box<Acquire<'static>>>>>);
        impl Wake for Waits {
            fn wake(self: Arc<Self>) {
                let acquire = self.0.lock().take();
                let mut acquire = acquire.expect("woken once");
                let mut context = Context::from_waker(Waker::noop());
                assert!(acquire.as_mut().poll(&mut context).is_pending());
            }
        }
        let hour = Duration::from_secs(3_600);
        let (done, is_done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let builder = LockManager::builder().clock(ManualClock::new());
            let locks = builder.deadlock_detection(8).build().expect("in order");
            let _held = locks.try_acquire("a", 1, hour).expect("free");
            let engine = locks.engine();
            let request = Request::plain(PlainRequest {
                key: locks.key("a"),
                owner: 2,
                ttl: hour,
                at_least: 0,
            });
            let Ok(Entered::Waiting(waiter)) = engine.enter(&request, true) else {
                panic!("it is held");
            };
            let acquire = Box::pin(locks.acquire("a", 3, hour).into_owned());
            let waits = Waits(Mutex::new(Some(acquire)));
            // The next operation of this thread calls it.
            let mut state = thread_state::take(engine);
            state.wakes.push(Waker::from(Arc::new(waits)));
            thread_state::put(state);
            assert!(engine.find_cycle(&waiter).is_none());
            let _ = done.send(locks.waiting());
        });
        let waiting = is_done.recv_timeout(Duration::from_secs(10));
        assert_eq!(waiting, Ok(1), "the waker has given up its place since");
    }

    /// I9: waiters that have ended are dropped now and then, and only those.
    #[test]
    fn waits_that_have_ended_take_no_room_for_long() {
        const MANY: u64 = 10_000;
        let detector = Detector::new(8, Victim::default());
        let stay: Vec<_> = (0..20).map(waiter).collect();
        let mut waits = detector.waits.lock();
        for it in &stay {
            waits.add(it);
        }
        for owner in 0..MANY {
            waits.add(&waiter(owner));
            assert!(waits.by_owner.len() <= 2 * stay.len() + KEPT);
            // The same for waiters of one owner.
            waits.add(&waiter(0));
            assert!(waits.by_owner[&0].len() <= 2);
        }
        for it in &stay {
            let of_owner = waits.of(it.request.plain.owner);
            assert!(of_owner.len() == 1 && Arc::ptr_eq(&of_owner[0], it));
        }
        let many: Vec<_> = (0..MANY).map(waiter).collect();
        for it in &many {
            waits.add(it);
        }
        drop((waits, many));
        detector.trim();
        let waits = detector.waits.lock();
        assert_eq!(waits.by_owner.len(), stay.len());
        assert!(waits.by_owner.capacity() < MANY as usize / 2);
    }
}
