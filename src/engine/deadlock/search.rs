//! The search for a cycle among waiters (Holt, 1972): breadth first from the new waiter, so it
//! finds the shortest.
//!
//! A waiter leads to the leases that block it. A lease leads to the waiters that keep its holder
//! from releasing it:
//!
//! | the lease | leads to |
//! |---|---|
//! | is a lock of a transaction that waits | that transaction's waiter |
//! | is a key of an unfinished `acquire_all` | its waiter |
//! | any, with `deadlock_detection` | the waiters of its owner outside of transactions |
//! | is not known as a transaction's, with `deadlock_detection` | all waiters of its owner |
//! | has left its guard, in the search for a *knot* | also the waits of its owner's transactions |
//!
//! So a transaction has an identity of its own, and other acquisitions have that of their owner.
//! But a guard is on one node. An owner that works on two has two guards, and only their owner
//! shows that they belong together. That is a guess, so it counts only for a wait that lasts.
//!
//! An owner is a number on its coordinator, or among the node's own callers. No row leads from one
//! of these to another.
//!
//! A waiter also waits for all waiters before it in its queue. Those lead only to the holders of
//! the same key, so the queue names these at once, and its length does not count. But an earlier
//! waiter outside of a transaction keeps the key until the other waits of its owner are over, so it
//! leads to those too.

use std::collections::{HashMap, HashSet};

use foldhash::fast::RandomState;

use super::{Blocker, BlockerQuery, WaitHandler};
use crate::queue::{HolderCache, TransactionCore, Waiter};
use crate::sync::Arc;
use crate::table::Layout;

#[derive(Debug)]
pub(super) enum CycleSearchResult {
    Nothing,
    /// From the waiter that the search began with.
    Cycle(Vec<Arc<Waiter>>),
    /// There are more edges than the search was to follow.
    TooFar,
}

/// A waiter that the search has reached.
#[derive(Debug)]
struct ReachedWaiter {
    waiter: Arc<Waiter>,
    from: Option<usize>,
    /// The earlier waiter through which the visit before has led here.
    through: Option<Arc<Waiter>>,
    /// The number of waiters from the first to this one.
    depth: usize,
}

/// The waiters that may be stuck, by their numbers.
type Stuck = HashMap<u64, WaitEdges, RandomState>;

/// The waiters that the blockers of one waiter lead to.
#[derive(Default)]
struct WaitEdges {
    /// From the blockers that exclude it.
    excluding: Vec<Arc<Waiter>>,
    /// From each of the permits that it waits for.
    permits: Vec<Vec<Arc<Waiter>>>,
}

impl WaitEdges {
    fn is_stuck(&self, stuck: &Stuck) -> bool {
        any_stuck(&self.excluding, stuck) || self.are_permits_stuck(stuck)
    }

    /// Whether it waits for a permit, and no holder can release one.
    fn are_permits_stuck(&self, stuck: &Stuck) -> bool {
        !self.permits.is_empty() && self.permits.iter().all(|next| any_stuck(next, stuck))
    }

    /// The stuck waiters that keep this one from going on.
    fn to_stuck(&self, stuck: &Stuck) -> Vec<Arc<Waiter>> {
        let mut next = self.excluding.clone();
        if self.are_permits_stuck(stuck) {
            for of_permit in &self.permits {
                next.extend_from_slice(of_permit);
            }
        }
        next.retain(|waiter| stuck.contains_key(&waiter.number()));
        next
    }
}

#[inline(never)]
fn any_stuck(waiters: &[Arc<Waiter>], stuck: &Stuck) -> bool {
    waiters
        .iter()
        .any(|waiter| stuck.contains_key(&waiter.number()))
}

/// The ids of one coordinator that are in use at one time are so close, or closer. Those of two
/// coordinators are not, since their origins are random.
const NEAR: u64 = 1 << 32;

/// Whether a coordinator's holder counts as a transaction. Any other is published only to show its
/// coordinator.
fn has_own_identity(holder: &TransactionCore) -> bool {
    let state = holder.state.lock();
    state.is_coordinated || state.age.is_some()
}

pub(super) struct CycleSearch<'e, L: Layout> {
    waits: WaitHandler<'e, L>,
    visits: Vec<ReachedWaiter>,
    /// The numbers of the waiters in `visits`, except the first.
    seen: HashSet<u64, RandomState>,
    holders: HolderCache,
    /// The rows with `deadlock_detection` apply.
    follows_owners: bool,
    /// The last row of the table applies.
    joins_guards: bool,
}

impl<'e, L: Layout> CycleSearch<'e, L> {
    #[inline(never)]
    pub(super) fn new(waits: WaitHandler<'e, L>, start: &Arc<Waiter>) -> Self {
        let first = ReachedWaiter {
            waiter: Arc::clone(start),
            from: None,
            through: None,
            depth: 1,
        };
        Self {
            waits,
            visits: vec![first],
            seen: HashSet::default(),
            holders: HolderCache::default(),
            follows_owners: waits.engine.detector.is_on(),
            joins_guards: false,
        }
    }

    /// Follows this many edges at most.
    pub(super) fn find_cycle(self, edges: usize) -> CycleSearchResult {
        let waits = self.waits;
        let start = Arc::clone(&self.visits[0].waiter);
        if start.request.work.is_some() || !self.follows_owners {
            return self.find_cycle_within(usize::MAX, edges);
        }
        match self.find_cycle_within(waits.engine.detector.policy.max_depth, edges) {
            // That depth limits the chains of owners, not those of sets and transactions.
            CycleSearchResult::Nothing if waits.set_of(&start).is_some() => {
                let mut search = Self::new(waits, &start);
                search.follows_owners = false;
                search.find_cycle_within(usize::MAX, edges)
            }
            found => found,
        }
    }

    fn find_cycle_within(mut self, max_depth: usize, mut edges: usize) -> CycleSearchResult {
        let start = Arc::clone(&self.visits[0].waiter);
        let mut at = 0;
        while let Some(visit) = self.visits.get(at) {
            let waiter = Arc::clone(&visit.waiter);
            let depth = visit.depth;
            let blockers = self.blockers(&waiter, BlockerQuery::Cycles, edges);
            if blockers.len() >= edges {
                return CycleSearchResult::TooFar;
            }
            edges -= blockers.len();
            for blocker in blockers {
                let (through, next) = self.follow(&waiter, blocker);
                if through
                    .as_ref()
                    .is_some_and(|other| Arc::ptr_eq(other, &start))
                {
                    return CycleSearchResult::Cycle(self.path(at));
                }
                let depth = depth + usize::from(through.is_some());
                if depth <= max_depth && next.iter().any(|other| Arc::ptr_eq(other, &start)) {
                    let mut cycle = self.path(at);
                    if let Some(through) = through {
                        cycle.push(through);
                    }
                    return CycleSearchResult::Cycle(cycle);
                }
                if depth < max_depth {
                    self.add(next, at, through.as_ref(), depth + 1);
                }
            }
            at += 1;
        }
        CycleSearchResult::Nothing
    }

    /// A cycle through the first waiter among those that can never go on. A waiter is *stuck* if a
    /// lease that excludes it leads to a stuck one, or if all the permits that it waits for do.
    #[inline(never)]
    pub(super) fn find_knot(mut self) -> Option<Vec<Arc<Waiter>>> {
        let start = &self.visits[0].waiter;
        let time = &self.waits.engine.time;
        let lasts = time.part(time.tick_of(start.since), start.request.plain.ttl, 3);
        // Ages rule out such a cycle.
        let is_prevented = self.waits.engine.detector.prevents();
        self.joins_guards = !is_prevented && time.current_tick() >= lasts;
        let first = start.number();
        self.seen.insert(first);
        let stuck = self.stuck_waiters();
        self.visits.truncate(1);
        self.seen.clear();
        let mut at = 0;
        while let Some(visit) = self.visits.get(at) {
            let next = stuck.get(&visit.waiter.number())?.to_stuck(&stuck);
            if next.iter().any(|waiter| waiter.number() == first) {
                return Some(self.path(at));
            }
            self.add(next, at, None, 0);
            at += 1;
        }
        None
    }

    /// Follows all edges from the first waiter. Then drops the waiters that can go on, until only
    /// stuck ones are left.
    fn stuck_waiters(&mut self) -> Stuck {
        let mut stuck = Stuck::default();
        // `explore` appends to `visits`, and each visit adds one entry to `stuck`. So the length of
        // `stuck` is the index of the next visit.
        while let Some(visit) = self.visits.get(stuck.len()) {
            let waiter = Arc::clone(&visit.waiter);
            let edges = self.explore(&waiter);
            stuck.insert(waiter.number(), edges);
        }
        loop {
            let mut free = vec![];
            for (&number, edges) in &stuck {
                if !edges.is_stuck(&stuck) {
                    free.push(number);
                }
            }
            if free.is_empty() {
                return stuck;
            }
            for number in free {
                stuck.remove(&number);
            }
        }
    }

    /// The edges of a waiter. Adds the waiters that they lead to as further visits.
    fn explore(&mut self, waiter: &Arc<Waiter>) -> WaitEdges {
        let excluding = self.blockers(waiter, BlockerQuery::Cycles, usize::MAX);
        let all = self.blockers(waiter, BlockerQuery::Knots, usize::MAX);
        let mut tokens: HashSet<u64, RandomState> = HashSet::default();
        for blocker in &excluding {
            tokens.insert(blocker.token().0);
        }
        let mut edges = WaitEdges::default();
        for blocker in all {
            let is_permit = !tokens.contains(&blocker.token().0);
            let (_, next) = self.follow(waiter, blocker);
            if is_permit {
                edges.permits.push(next.clone());
            } else {
                edges.excluding.extend_from_slice(&next);
            }
            self.add(next, 0, None, 0);
        }
        edges
    }

    #[inline(never)]
    fn add(
        &mut self,
        next: Vec<Arc<Waiter>>,
        from: usize,
        through: Option<&Arc<Waiter>>,
        depth: usize,
    ) {
        debug_assert!(from < self.visits.len(), "a step follows an earlier one");
        for waiter in next {
            if self.seen.insert(waiter.number()) {
                self.visits.push(ReachedWaiter {
                    waiter,
                    from: Some(from),
                    through: through.cloned(),
                    depth,
                });
            }
        }
    }

    #[inline(never)]
    fn blockers(&self, waiter: &Arc<Waiter>, what: BlockerQuery, most: usize) -> Vec<Blocker> {
        let Some(mut blockers) = self.waits.blockers(waiter, what, most) else {
            return vec![];
        };
        let detector = &self.waits.engine.detector;
        if self.follows_owners && !waiter.request.is_in_space() {
            let others = detector.owners.lock().other_waits_ahead_of(waiter);
            blockers.extend(others.into_iter().map(Blocker::Waiter));
        }
        blockers
    }

    /// The waiters that a blocker of that waiter leads to, and the earlier waiter through which it
    /// does.
    fn follow(
        &mut self,
        from: &Waiter,
        blocker: Blocker,
    ) -> (Option<Arc<Waiter>>, Vec<Arc<Waiter>>) {
        let engine = self.waits.engine;
        let (owner, key, token, behind) = match blocker {
            Blocker::Waiter(waiter) if waiter.request.is_placeholder() => {
                let next = waiter.request.core().and_then(|core| core.waiter());
                return (None, next.into_iter().collect());
            }
            Blocker::Waiter(waiter) => return (None, vec![waiter]),
            Blocker::Lease {
                owner,
                key,
                token,
                behind,
            } => (owner, key, token, behind),
        };
        let transaction = self.holders.get(&engine.transactions, owner, (key, token));
        let mut next = vec![];
        // A reentrant acquisition enters its owner's lease, or fails at once.
        let enters = from.request.reentrant && from.request.plain.owner == owner;
        if self.follows_owners && !enters {
            next = engine.detector.owners.lock().of(owner);
            next.retain(|waiter| self.keeps_lock(waiter, transaction.as_deref()));
        } else if transaction.is_none()
            && let Some(waiter) = self.waits.waiter_of_set_with(key, token)
        {
            next.push(waiter);
        }
        if self.joins_guards
            && owner != from.request.plain.owner
            && transaction
                .as_ref()
                .is_some_and(|core| core.state.lock().has_guard_elsewhere)
        {
            for other in &engine.transactions.of_owner(owner) {
                let is_recorded = other.state.lock().is_recorded;
                if !is_recorded && let Some(waiter) = other.waiter() {
                    next.push(waiter);
                }
            }
        }
        if let Some(core) = transaction
            && let Some(waiter) = core.waiter()
        {
            next.push(waiter);
        }
        (behind, next)
    }

    /// Whether a waiter with the owner number of a lease keeps that from being released. `holder`
    /// has published the lease.
    fn keeps_lock(&mut self, waiter: &Waiter, holder: Option<&TransactionCore>) -> bool {
        let request = &waiter.request;
        let remote = holder.and_then(|holder| Some((holder, holder.number_on_coordinator()?)));
        if !request.is_of_coordinator() {
            return holder.is_none() || request.work.is_none() && remote.is_none();
        }
        let Some((holder, number)) = remote else {
            return false;
        };
        // The upgrade of a lease has no holder of its own.
        let own = match (request.core(), request.upgrade) {
            (Some(core), _) => (!has_own_identity(holder)).then(|| Arc::clone(core)),
            (None, token) => token.and_then(|token| {
                let all = &self.waits.engine.transactions;
                (self.holders).get(all, request.plain.owner, (request.plain.key, token))
            }),
        };
        let own = own.and_then(|core| core.number_on_coordinator());
        own.is_some_and(|own| own.abs_diff(number) < NEAR)
    }

    /// The waiters that have led to a visit, from the first.
    fn path(&self, to: usize) -> Vec<Arc<Waiter>> {
        let mut path = vec![];
        let mut at = Some(to);
        while let Some(visit) = at.map(|at| &self.visits[at]) {
            path.push(Arc::clone(&visit.waiter));
            if let Some(through) = &visit.through {
                path.push(Arc::clone(through));
            }
            at = visit.from;
        }
        path.reverse();
        path
    }
}
