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

use crate::error::Cycle;
use crate::queue::{Request, Waiter};
use crate::sync::shrink::shrink;
use crate::sync::wake::{self, postpone};
use crate::sync::{Arc, Mutex};
use crate::types::{Key, OwnerId, Victim};

/// The longest chain that transactions follow, unless the manager is told to follow longer ones.
const OF_TRANSACTIONS: usize = 64;

/// Number of cycles that are kept for inspection.
const KEPT: usize = 16;

/// The state of deadlock detection.
#[derive(Debug)]
pub(crate) struct Detector {
    /// The longest chain of owners that is searched; 0 for no detection.
    max_depth: usize,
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

/// A cycle that a search has found. Drop it when no lock is held: the last reference to a waiter drops a waker.
#[derive(Debug)]
pub(super) struct Deadlock {
    /// From the one that the search began with.
    waiters: Vec<Arc<Waiter>>,
    victim: usize,
}

impl Deadlock {
    /// The waiter that has to give way, unless that is the one that the search began with.
    pub(super) fn other_victim(&self) -> Option<&Arc<Waiter>> {
        (self.victim > 0).then(|| &self.waiters[self.victim])
    }

    /// The cycle as the victim is told it: its own wait comes first.
    pub(super) fn cycle(&self) -> Cycle {
        let mut waits = waits_of(&self.waiters);
        waits.rotate_left(self.victim);
        Cycle { waits }
    }
}

impl Drop for Deadlock {
    fn drop(&mut self) {
        wake::discard(std::mem::take(&mut self.waiters));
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

    /// Whether every acquisition that waits looks for a cycle. Transactions do in any case.
    pub(super) fn is_on(&self) -> bool {
        self.max_depth > 0
    }

    /// Whether the choice of a victim depends on which waiter began first.
    #[inline]
    pub(super) fn goes_by_age(&self) -> bool {
        self.victim != Victim::Requester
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

    /// Adds a waiter to the graph, and returns the cycle that it has closed. `blockers` names the owners that a waiter
    /// waits for, or `None` if it waits no more.
    pub(super) fn find(
        &self,
        waiter: &Arc<Waiter>,
        blockers: impl Fn(&Arc<Waiter>) -> Option<Vec<u64>>,
    ) -> Option<Deadlock> {
        let max_depth = self.depth_of(waiter);
        if max_depth == 0 {
            return None;
        }
        // The search keeps references to waiters. They are dropped when the lock is free: the last reference
        // to a waiter drops a waker, which is the user's code.
        let mut steps = vec![];
        let postponed = postpone();
        let found = {
            let mut waits = self.waits.lock();
            waits.add(waiter);
            // The queues are searched one after the other, so a cycle may consist of waits that never existed
            // at the same time. A cycle that the next search finds again existed as a whole between the two. If
            // that finds another one, this may be a deadlock, and no later wait would look for it.
            let mut last = None;
            loop {
                let mut search = Search::default();
                let found = search.run(&waits, waiter, max_depth, &blockers);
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
        found.map(|waiters| Deadlock {
            victim: self.choose(&waiters),
            waiters,
        })
    }

    /// The waiters of that owner that are in the graph. The caller drops them when it holds no lock.
    pub(super) fn waiters_of(&self, owner: u64) -> Vec<Arc<Waiter>> {
        self.waits.lock().of(owner)
    }

    /// The index of the waiter that gives way. The first one has closed the cycle.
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
        chosen.map_or(0, |(index, _)| index)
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
    pub(crate) fn last(&self) -> Vec<Cycle> {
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
    /// The shortest cycle from that waiter back to its owner.
    fn run(
        &mut self,
        waits: &WaitGraph,
        waiter: &Arc<Waiter>,
        max_depth: usize,
        blockers: impl Fn(&Arc<Waiter>) -> Option<Vec<u64>>,
    ) -> Option<Vec<Arc<Waiter>>> {
        let start = waiter.request.plain.owner;
        self.steps.push(Step {
            waiter: Arc::clone(waiter),
            from: None,
            depth: 1,
        });
        let mut at = 0;
        while let Some(Step { waiter, depth, .. }) = self.steps.get(at) {
            let (waiter, depth) = (Arc::clone(waiter), *depth);
            let seen = self.has_seen(&waiter);
            if !seen && let Some(blockers) = blockers(&waiter) {
                self.mark_seen(&waiter);
                for blocker in blockers {
                    if blocker == start {
                        return Some(self.path(at));
                    }
                    if depth < max_depth && self.owners.insert(blocker) {
                        let next = waits.of(blocker).into_iter().map(|waiter| Step {
                            waiter,
                            from: Some(at),
                            depth: depth + 1,
                        });
                        self.steps.extend(next);
                    }
                }
            }
            at += 1;
        }
        None
    }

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

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests {
    use std::future::Future;
    use std::task::{Context, Wake, Waker};
    use std::time::Duration;

    use super::*;
    use crate::engine::{Entered, thread_state};
    use crate::queue::PlainRequest;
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
            let Ok(Entered::Waiting(waiter)) = engine.queues().enter(&request, true) else {
                panic!("it is held");
            };
            let acquire = Box::pin(locks.acquire("a", 3, hour).into_owned());
            let waits = Waits(Mutex::new(Some(acquire)));
            // The next operation of this thread calls it.
            let mut state = thread_state::take(engine);
            state.wakes.push(Waker::from(Arc::new(waits)));
            thread_state::put(state);
            let blockers = |waiter: &_| engine.queues().blockers(waiter);
            assert!(engine.detector.find(&waiter, blockers).is_none());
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
