//! The search for a cycle among waiters (Holt, 1972): breadth first from the new waiter, so it
//! finds the shortest.
//!
//! A waiter leads to the leases that block it. A lease leads to the waiters that keep its holder
//! from releasing it:
//!
//! | the lease | leads to |
//! |---|---|
//! | is a lock of a transaction that waits | that transaction's waiter |
//! | any, with `deadlock_detection` | the waiters of its owner outside of transactions |
//! | is not known as a transaction's, with `deadlock_detection` | all waiters of its owner |
//! | has left its guard, in the search for a *knot* | also the waits of its owner's transactions |
//!
//! So a transaction has an identity of its own, and other acquisitions have that of their owner.
//! But a guard is on one node. An owner that works on two has two guards, and only their owner
//! shows that they belong together. That is a guess, so it counts only for a wait that lasts.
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
pub(super) enum Found {
    Nothing,
    /// From the waiter that the search began with.
    Cycle(Vec<Arc<Waiter>>),
    /// There are more edges than the search was to follow.
    TooFar,
}

/// A waiter that the search has reached.
#[derive(Debug)]
struct Step {
    waiter: Arc<Waiter>,
    from: Option<usize>,
    /// The earlier waiter through which the step before has led here.
    through: Option<Arc<Waiter>>,
    /// The number of waiters from the first to this one.
    depth: usize,
}

pub(super) struct Search<'e, L: Layout> {
    waits: WaitHandler<'e, L>,
    steps: Vec<Step>,
    /// The numbers of the waiters in `steps`, except the first.
    seen: HashSet<u64, RandomState>,
    holders: HolderCache,
    /// The last row of the table applies.
    joins_guards: bool,
}

impl<'e, L: Layout> Search<'e, L> {
    pub(super) fn new(waits: WaitHandler<'e, L>, start: &Arc<Waiter>) -> Self {
        let first = Step {
            waiter: Arc::clone(start),
            from: None,
            through: None,
            depth: 1,
        };
        Self {
            waits,
            steps: vec![first],
            seen: HashSet::default(),
            holders: HolderCache::default(),
            joins_guards: false,
        }
    }

    /// Follows this many edges at most.
    pub(super) fn find_cycle(mut self, mut edges: usize) -> Found {
        let start = Arc::clone(&self.steps[0].waiter);
        let max_depth = match start.request.work {
            Some(_) => usize::MAX,
            None => self.waits.engine.detector.policy.max_depth,
        };
        let mut at = 0;
        while let Some(step) = self.steps.get(at) {
            let waiter = Arc::clone(&step.waiter);
            let depth = step.depth;
            let blockers = self
                .blockers(&waiter, BlockerQuery::Cycles, edges)
                .unwrap_or_default();
            if blockers.len() >= edges {
                return Found::TooFar;
            }
            edges -= blockers.len();
            for blocker in blockers {
                let (through, next) = self.follow(&waiter, blocker);
                if through
                    .as_ref()
                    .is_some_and(|other| Arc::ptr_eq(other, &start))
                {
                    return Found::Cycle(self.path(at));
                }
                let depth = depth + usize::from(through.is_some());
                if depth <= max_depth && next.iter().any(|other| Arc::ptr_eq(other, &start)) {
                    return Found::Cycle(self.path(at).into_iter().chain(through).collect());
                }
                if depth < max_depth {
                    self.add(next, at, through.as_ref(), depth + 1);
                }
            }
            at += 1;
        }
        Found::Nothing
    }

    /// A cycle through the first waiter among those that can never go on. A waiter is *stuck* if a
    /// lease that excludes it leads to a stuck one, or if all the permits that it waits for do.
    pub(super) fn find_knot(mut self) -> Option<Vec<Arc<Waiter>>> {
        let start = &self.steps[0].waiter;
        let time = &self.waits.engine.time;
        let lasts = time.part(time.tick_of(start.since), start.request.plain.ttl, 3);
        // Ages rule out such a cycle.
        let is_prevented = self.waits.engine.detector.prevents();
        self.joins_guards = !is_prevented && time.tick_of(time.now()) >= lasts;
        let first = start.number();
        self.seen.insert(first);
        // By the number of a waiter: the waiters that exclude it, and those that each permit leads
        // to.
        let mut stuck: HashMap<u64, [Vec<Vec<Arc<Waiter>>>; 2]> = HashMap::new();
        while let Some(step) = self.steps.get(stuck.len()) {
            let waiter = Arc::clone(&step.waiter);
            let mut edges = [vec![], vec![]];
            let blockers = |what| self.blockers(&waiter, what, usize::MAX).unwrap_or_default();
            let excluding = blockers(BlockerQuery::Cycles);
            let all = blockers(BlockerQuery::Knots);
            let tokens: HashSet<_> = excluding.iter().map(Blocker::token).collect();
            for blocker in all {
                let is_permit = !tokens.contains(&blocker.token());
                let (_, next) = self.follow(&waiter, blocker);
                edges[usize::from(is_permit)].push(next.clone());
                self.add(next, 0, None, 0);
            }
            stuck.insert(waiter.number(), edges);
        }
        loop {
            let leads_on = |next: &Vec<Arc<Waiter>>| {
                next.iter().any(|other| stuck.contains_key(&other.number()))
            };
            let is_stuck = |[excluding, permits]: &[Vec<_>; 2]| {
                excluding.iter().any(leads_on)
                    || !permits.is_empty() && permits.iter().all(leads_on)
            };
            let free: Vec<u64> = stuck
                .iter()
                .filter(|entry| !is_stuck(entry.1))
                .map(|entry| *entry.0)
                .collect();
            if free.is_empty() {
                break;
            }
            for number in free {
                stuck.remove(&number);
            }
        }
        self.steps.truncate(1);
        self.seen.clear();
        let mut at = 0;
        while let Some(step) = self.steps.get(at) {
            let [excluding, permits] = stuck.get(&step.waiter.number())?;
            let is_stuck = |waiter: &&Arc<Waiter>| stuck.contains_key(&waiter.number());
            let is_full = permits
                .iter()
                .all(|next| next.iter().any(|waiter| is_stuck(&waiter)));
            let edges = excluding.iter().chain(permits.iter().filter(|_| is_full));
            let next: Vec<_> = edges.flatten().filter(is_stuck).cloned().collect();
            if next.iter().any(|waiter| waiter.number() == first) {
                return Some(self.path(at));
            }
            self.add(next, at, None, 0);
            at += 1;
        }
        None
    }

    fn add(
        &mut self,
        next: Vec<Arc<Waiter>>,
        from: usize,
        through: Option<&Arc<Waiter>>,
        depth: usize,
    ) {
        let new = next
            .into_iter()
            .filter(|waiter| self.seen.insert(waiter.number()));
        self.steps.extend(new.map(|waiter| Step {
            waiter,
            from: Some(from),
            through: through.cloned(),
            depth,
        }));
    }

    fn blockers(
        &self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        let mut blockers = self.waits.blockers(waiter, what, most)?;
        let detector = &self.waits.engine.detector;
        if detector.is_on() && !waiter.request.is_in_space() {
            let others = detector.owners.lock().other_waits_ahead_of(waiter);
            blockers.extend(others.into_iter().map(Blocker::Waiter));
        }
        Some(blockers)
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
        if engine.detector.is_on() && !enters {
            next = engine.detector.owners.lock().of(owner);
            next.retain(|waiter| transaction.is_none() || waiter.request.work.is_none());
        }
        let has_left_guard = |core: &Arc<TransactionCore>| core.state.lock().has_guard_elsewhere;
        if self.joins_guards
            && owner != from.request.plain.owner
            && transaction.as_ref().is_some_and(has_left_guard)
        {
            let others = engine.transactions.of_owner(owner);
            let guards = others.iter().filter(|core| !core.state.lock().is_by_id);
            next.extend(guards.filter_map(|core| core.waiter()));
        }
        next.extend(transaction.and_then(|core| core.waiter()));
        (behind, next)
    }

    /// The waiters that have led to a step, from the first.
    fn path(&self, to: usize) -> Vec<Arc<Waiter>> {
        let mut path = vec![];
        let mut at = Some(to);
        while let Some(step) = at.map(|at| &self.steps[at]) {
            path.push(Arc::clone(&step.waiter));
            path.extend(step.through.clone());
            at = step.from;
        }
        path.reverse();
        path
    }
}
