//! Deadlock detection and prevention, which run when an acquisition begins to wait.
//!
//! | file | job |
//! |---|---|
//! | this file | the steps of a new wait |
//! | `victim.rs` | the choice of a victim |
//! | `search.rs` | the search for a cycle |
//! | `owners.rs` | the waiters of each owner, for detection outside of transactions |
//! | `sets.rs` | the waits of `acquire_all` beside transactions |
//! | `prevention.rs` | wait-die and wound-wait |
//! | `edges.rs` | the graph, for a detector that sees several managers |
//!
//! A cycle is broken in the first of these ways that applies:
//!
//! 1. If wait-die or wound-wait forbids one of its waits, and that waiter's thread has yet to check
//!    it, the rule is applied.
//! 2. If one of its waiters is in a space and waits only for an earlier waiter, it passes that one,
//!    and none fails. PostgreSQL reorders its queues too.
//! 3. Otherwise a victim fails with `Deadlock`.
//!
//! # Races
//!
//! A waiter joins its queue, *then* is published, *then* searches. It is published under a mutex,
//! in its transaction or under its owner, and the search reads others under theirs. So of several
//! waiters that close a cycle together, the one that is published last finds it.
//!
//! The search takes no lock for long, and so may see waits that never existed at the same time. Or
//! two searches may find the same cycle. So a cycle is confirmed under one lock, and its victim
//! leaves before that lock is free. Only a search that suspects a deadlock takes that lock.
//!
//! Reading a queue is an operation like others: it may move a part of a resize, or end a lease. So
//! the wakers that it has to call are postponed until the search is over.

mod edges;
mod owners;
mod prevention;
mod search;
mod sets;
mod victim;

use std::collections::VecDeque;

pub(crate) use self::edges::{BlockingTransaction, Rival};
use self::owners::Owners;
use self::search::{CycleSearch, CycleSearchResult};
pub(crate) use self::victim::{VictimCandidate, choose, choose_to_pass};
use super::{Denied, Engine, report};
use crate::error::{AcquireError, Cycle};
use crate::queue::{AcquireRequest, AskingTransaction, EnterResult, WaitPolicy, Waiter};
use crate::sync::wake::postpone;
use crate::sync::{Arc, MODELLED, Mutex};
use crate::table::Layout;
use crate::types::{Key, OwnerId, Prevention, Timestamp, Token, Victim};

/// Number of cycles that are kept for inspection.
const KEPT: usize = 16;

/// A transaction with at most this many locks first checks whether any waiter waits for them,
/// before it searches.
const FEW_LOCKS: usize = if MODELLED { 1 } else { 8 };
/// Any other makes that check after this many edges, and one more for each of its locks.
const SHORT_SEARCH: usize = if MODELLED { 1 } else { 16 };

/// How a manager deals with deadlocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeadlockPolicy {
    /// The longest chain of owners that an acquisition outside of a transaction follows; 0 for no
    /// detection.
    pub(crate) max_depth: usize,
    pub(crate) victim: Victim,
    pub(crate) prevention: Option<Prevention>,
}

/// The state of deadlock detection.
#[derive(Debug)]
pub(crate) struct Detector {
    policy: DeadlockPolicy,
    owners: Mutex<Owners>,
    confirming: Mutex<()>,
    found: Mutex<VecDeque<Kept>>,
}

/// A cycle that is kept for inspection.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    pub(crate) cycle: Cycle,
    pub(crate) found: Timestamp,
    /// The number of those before it.
    pub(crate) number: u64,
}

/// A lease or a waiter that blocks a waiter.
#[derive(Debug)]
pub(super) enum Blocker {
    Lease {
        owner: OwnerId,
        key: Key,
        token: Token,
        /// The lease blocks this earlier waiter of the same key, and so blocks the later one
        /// indirectly.
        behind: Option<Arc<Waiter>>,
    },
    /// An earlier waiter.
    Waiter(Arc<Waiter>),
}

impl Blocker {
    pub(super) fn lease(owner: OwnerId, key: Key, token: Token) -> Self {
        Self::Lease {
            owner,
            key,
            token,
            behind: None,
        }
    }

    /// Whether it is a lease that blocks the waiter only through an earlier one.
    fn is_indirect(&self) -> bool {
        matches!(
            self,
            Self::Lease {
                behind: Some(_),
                ..
            }
        )
    }

    /// [`Token::NONE`] for a waiter.
    fn token(&self) -> Token {
        match self {
            Self::Lease { token, .. } => *token,
            Self::Waiter(_) => Token::NONE,
        }
    }

    fn owner(&self) -> OwnerId {
        match self {
            Self::Lease { owner, .. } => *owner,
            Self::Waiter(waiter) => waiter.request.plain.owner,
        }
    }
}

/// Which of a waiter's blockers are wanted.
#[derive(Clone, Copy, Debug)]
pub(super) enum BlockerQuery {
    /// Enough to find each cycle. A wait for a permit has none: any of the holders may release its
    /// permit.
    Cycles,
    /// Enough to find each cycle, and also the holders of permits.
    Knots,
    /// The leases that exclude it, and the waiters right before it.
    Edges,
    /// The leases that exclude it or a waiter before it, and at least those earlier waiters that
    /// this rule forbids it to wait for.
    Rivals(Prevention),
}

impl Detector {
    pub(super) fn new(policy: DeadlockPolicy) -> Self {
        Self {
            policy,
            owners: Mutex::new(Owners::default()),
            confirming: Mutex::new(()),
            found: Mutex::new(VecDeque::new()),
        }
    }

    /// Whether every acquisition that waits looks for a cycle. Transactions do in any case.
    pub(crate) fn is_on(&self) -> bool {
        self.policy.max_depth > 0
    }

    /// Whether the choice of a victim depends on which waiter began first.
    #[inline]
    pub(crate) fn goes_by_age(&self) -> bool {
        self.policy.victim != Victim::Requester
    }

    /// Whether transactions with an age are checked by wait-die or wound-wait.
    pub(crate) fn prevents(&self) -> bool {
        self.policy.prevention.is_some()
    }

    /// The [weight](AskingTransaction::weight) of a transaction with so many locks and that age.
    /// Under a rule of prevention, a waiter that passes would fail those behind it, or be wounded
    /// by them.
    pub(crate) fn weight_of(&self, locks: usize, age: Option<u64>) -> Option<usize> {
        (age.is_none() || !self.prevents()).then_some(locks)
    }

    /// Whether a cycle of two with this request is left to the search, which may choose the other
    /// waiter as its victim.
    pub(super) fn chooses_for(&self, request: &AcquireRequest) -> bool {
        request.work.is_some() || self.policy.max_depth >= 2 && self.goes_by_age()
    }

    /// Whether older transactions wound younger ones.
    pub(crate) fn wounds(&self) -> bool {
        self.policy.prevention == Some(Prevention::WoundWait)
    }

    /// The rule for a cycle that a request closes: that of its coordinator, or else this manager's.
    pub(crate) fn rule_for(&self, wanted: Victim) -> Victim {
        if wanted == Victim::default() {
            self.policy.victim
        } else {
            wanted
        }
    }

    /// The index of the waiter that fails. The first one has closed the cycle.
    fn choose(&self, cycle: &[Arc<Waiter>]) -> usize {
        let is_reported = |waiter: &Arc<Waiter>| victim::reported(waiter).is_some();
        let has_local = !cycle.iter().all(is_reported);
        let mut candidates = vec![];
        for waiter in cycle {
            let mut candidate = VictimCandidate::of(waiter);
            // Times of the cluster are below all numbers. Only a restart makes it count as so old.
            if has_local && is_reported(waiter) && !candidate.standing.was_restarted {
                candidate.standing.begun = waiter.number();
            }
            // Without detection, other acquisitions do not expect to fail.
            let is_transaction = waiter.request.work.is_some() && !candidate.standing.is_spared;
            let may_fail = self.is_on() || is_transaction;
            candidates.push(may_fail.then_some(candidate));
        }
        let wanted = VictimCandidate::of(&cycle[0]).standing.rule;
        choose(self.rule_for(wanted), &candidates)
    }

    /// Frees the memory of waiters that have ended.
    pub(super) fn trim(&self) {
        self.owners.lock().trim();
    }

    /// Keeps a cycle for inspection.
    pub(super) fn keep(&self, cycle: &Cycle, now: Timestamp) {
        let mut found = self.found.lock();
        let number = found.back().map_or(0, |last| last.number + 1);
        if found.len() == KEPT {
            found.pop_front();
        }
        found.push_back(Kept {
            cycle: cycle.clone(),
            found: now,
            number,
        });
    }

    /// The last cycles, the oldest first.
    pub(crate) fn last(&self) -> Vec<Cycle> {
        self.kept().into_iter().map(|kept| kept.cycle).collect()
    }

    /// The same, with their times.
    pub(crate) fn kept(&self) -> Vec<Kept> {
        self.found.lock().iter().cloned().collect()
    }
}

/// The operations on waiters, of keys and of spaces alike. The caller holds no lock of a queue or
/// of a space.
#[derive(Clone, Copy)]
pub(crate) struct WaitHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> WaitHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// Called when a waiter has joined its queue. Takes it out again if it may not wait, or would
    /// wait for ever.
    #[inline]
    pub(super) fn begin(self, waiter: Arc<Waiter>) -> Result<EnterResult, Denied> {
        // No cycle leads to a waiter at the end of a queue, unless it has a lease.
        if !self.engine.detector.is_on() && waiter.request.work.as_ref().is_none_or(has_nothing) {
            if self.set_of(&waiter).is_some() {
                self.break_cycles_of_set(&waiter);
            }
            return Ok(EnterResult::Waiting(waiter));
        }
        self.begin_slow(waiter)
    }

    fn begin_slow(self, waiter: Arc<Waiter>) -> Result<EnterResult, Denied> {
        let engine = self.engine;
        let postponed = postpone();
        if engine.detector.is_on() {
            engine.detector.owners.lock().add(&waiter);
        }
        if let Some(core) = waiter.request.core() {
            let transactions = engine.transactions.hooks();
            match transactions.begin_wait(engine, core, &waiter) {
                Ok(()) => self.prevent(&waiter),
                Err(error) => _ = self.fail(&waiter, error),
            }
        }
        if !self.refuse_slot(&waiter) {
            self.break_cycles(&waiter);
        }
        drop(postponed);
        match waiter.take_error() {
            Some(error) => Err(Denied::Other(error)),
            None => Ok(EnterResult::Waiting(waiter)),
        }
    }

    /// Fails a transaction that has a lock and would wait for a slot, behind another waiter. The
    /// slots may all be those of waiting transactions, and no search would see that cycle.
    pub(crate) fn refuse_slot(self, waiter: &Arc<Waiter>) -> bool {
        let capacity = self.engine.capacity.max();
        waiter.request.waits == WaitPolicy::ForNoSlot
            && self.engine.queues().is_behind_full(waiter)
            && self.fail(waiter, AcquireError::CapacityExceeded { capacity })
    }

    /// Breaks the cycles through an owner that has got a lease ahead of the key's waiters.
    pub(crate) fn break_cycles_of(self, owner: OwnerId) {
        if self.engine.detector.is_on() && self.engine.queues().waiting() > 0 {
            let _postponed = postpone();
            let waiters = self.engine.detector.owners.lock().of(owner);
            for waiter in &waiters {
                self.break_cycles(waiter);
            }
        }
    }

    /// Lets one search at a time break cycles. A wound may begin a call, and a search may be part
    /// of one. So the call comes first.
    fn confirming(self) -> impl Sized {
        let detector = &self.engine.detector;
        let shards = self.engine.shards();
        let call = detector.prevents().then(|| shards.begin_call());
        (detector.confirming.lock(), call)
    }

    /// Breaks the cycles through a waiter. The caller has postponed wakers.
    fn break_cycles(self, waiter: &Arc<Waiter>) {
        if !self.may_be_in_cycle(waiter) {
            return;
        }
        let _confirming = self.confirming();
        // A cycle that the next search finds again existed as a whole between the two.
        let mut last = vec![];
        while let CycleSearchResult::Cycle(waiters) =
            CycleSearch::new(self, waiter).find_cycle(usize::MAX)
        {
            let numbers: Vec<u64> = waiters.iter().map(|member| member.number()).collect();
            if numbers == last {
                self.break_cycle(&waiters);
            }
            last = numbers;
        }
    }

    fn may_be_in_cycle(self, waiter: &Arc<Waiter>) -> bool {
        // If a transaction or a set is at the end of a queue, other waiters can wait only for its
        // locks. With `deadlock_detection`, its owner's other leases count too.
        let locks = match &waiter.request.work {
            _ if self.engine.detector.is_on() && self.has_running_blocker(waiter) => return false,
            _ if self.engine.detector.is_on() => None,
            Some(work) if work.position.is_some() => None,
            Some(work) => Some(work.locks),
            None => self.set_of(waiter).map(|set| set.book.lock().leases()),
        };
        let edges = match locks {
            Some(locks) if locks <= FEW_LOCKS && !self.has_awaited_lock(waiter) => return false,
            Some(locks) => SHORT_SEARCH + locks,
            None => usize::MAX,
        };
        match CycleSearch::new(self, waiter).find_cycle(edges) {
            CycleSearchResult::Nothing => false,
            CycleSearchResult::Cycle(_) => true,
            CycleSearchResult::TooFar => self.has_awaited_lock(waiter),
        }
    }

    /// With `deadlock_detection`: whether the search would end at its first step, because the only
    /// holder of the key does not wait, and the earlier waiters wait for nothing else.
    fn has_running_blocker(self, waiter: &Waiter) -> bool {
        let is_of_key = !waiter.request.is_in_space();
        is_of_key
            && (self.engine.queues().exclusive_owner(waiter))
                .is_some_and(|owner| self.engine.detector.owners.lock().lead_nowhere(owner))
    }

    /// Whether another waiter may wait for a lock of this waiter's transaction or set.
    fn has_awaited_lock(self, waiter: &Arc<Waiter>) -> bool {
        let locks = if let Some(core) = waiter.request.core() {
            core.locks()
        } else if let Some(set) = self.set_of(waiter) {
            set.book.lock().all_leases()
        } else {
            return false;
        };
        for lock in locks {
            if self.is_awaited(lock, Some(waiter)) {
                return true;
            }
        }
        false
    }

    /// Whether a waiter other than this one may wait for that lock.
    fn is_awaited(self, lock: (Key, Token), own: Option<&Arc<Waiter>>) -> bool {
        match self.engine.spaces().of(lock.0) {
            Some(space) => !self.engine.spaces().blocked_by(&space, lock, 1).is_empty(),
            None => self.engine.queues().is_awaited(lock.0, own),
        }
    }

    /// Breaks a *knot*: a cycle through a waiting transaction that no holder of a permit can end.
    ///
    /// A cycle through a permit is no deadlock while another holder can release a permit. So such a
    /// cycle is not looked for when it closes, but each time that the locks of a waiting holder of
    /// a permit are renewed.
    pub(crate) fn break_knot(self, waiter: &Arc<Waiter>) {
        let _postponed = postpone();
        let _confirming = self.confirming();
        if let Some(waiters) = CycleSearch::new(self, waiter).find_knot()
            && let Some(again) = CycleSearch::new(self, waiter).find_knot()
            && again
                .iter()
                .map(Arc::as_ptr)
                .eq(waiters.iter().map(Arc::as_ptr))
        {
            self.break_cycle(&waiters);
        }
    }

    /// Breaks the cycle of these waiters, of which each waits for the next; see the head of this
    /// file.
    fn break_cycle(self, waiters: &[Arc<Waiter>]) {
        debug_assert!(!waiters.is_empty(), "a cycle has its first waiter");
        if self.prevent_in(waiters) || self.reorder(waiters) {
            return;
        }
        let victim = self.engine.detector.choose(waiters);
        let mut cycle = cycle_of(waiters);
        cycle.waits.rotate_left(victim);
        self.fail_victim(&waiters[victim], &cycle);
    }

    /// Lets a waiter of the cycle pass those before it in its space. False if that would break none
    /// of its waits.
    fn reorder(self, cycle: &[Arc<Waiter>]) -> bool {
        let spaces = self.engine.spaces();
        let mut is_behind = vec![];
        for (waiter, next) in waits_of(cycle) {
            is_behind.push(waiter.request.is_in_space() && spaces.is_only_behind(waiter, next));
        }
        let passing = choose_to_pass(&is_behind);
        passing.inspect(|&at| self.let_pass(&cycle[at])).is_some()
    }

    /// From now on, a waiter in a space waits for locks only.
    pub(crate) fn let_pass(self, waiter: &Arc<Waiter>) {
        if let Some(core) = waiter.request.core()
            && let Some(remote) = &mut core.state.lock().remote
        {
            remote.passing = Some(waiter.number());
        }
        self.engine.spaces().let_pass(waiter);
    }

    /// Answers a waiter with `Deadlock`, unless it has its answer already.
    pub(crate) fn fail_victim(self, victim: &Arc<Waiter>, cycle: &Cycle) -> bool {
        let error = AcquireError::Deadlock {
            cycle: Box::new(cycle.clone()),
        };
        let has_failed = self.fail(victim, error);
        if has_failed {
            self.count_deadlock(cycle);
        }
        has_failed
    }

    pub(crate) fn count_deadlock(self, cycle: &Cycle) {
        self.engine.detector.keep(cycle, self.engine.time.now());
        report::deliver(vec![self.engine.metrics.deadlock(cycle)]);
    }

    /// Answers a waiter with that error. False if it has its answer already.
    pub(crate) fn fail(self, waiter: &Arc<Waiter>, error: AcquireError) -> bool {
        self.leave(waiter, Some(error))
    }

    /// Takes a waiter out, and answers it with that error, if there is one. False if it has its
    /// answer already.
    pub(crate) fn leave(self, waiter: &Arc<Waiter>, error: Option<AcquireError>) -> bool {
        if waiter.request.is_in_space() {
            self.engine.spaces().leave(waiter, error)
        } else {
            self.engine.queues().leave_queue(waiter, error)
        }
    }

    /// The blockers of the waiter, but not many more than `most`. `None` if it has its answer.
    fn blockers(
        self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        if waiter.request.is_in_space() {
            self.engine.spaces().blockers(waiter, what, most)
        } else {
            self.engine.queues().blockers(waiter, what, most)
        }
    }
}

/// Each waiter of a cycle with the next.
fn waits_of(cycle: &[Arc<Waiter>]) -> impl Iterator<Item = (&Arc<Waiter>, &Arc<Waiter>)> {
    (0..cycle.len()).map(|at| (&cycle[at], &cycle[(at + 1) % cycle.len()]))
}

/// The owner and the key of each waiter.
fn cycle_of(waiters: &[Arc<Waiter>]) -> Cycle {
    let waits = waiters
        .iter()
        .map(|waiter| (waiter.request.plain.owner, waiter.key()))
        .collect();
    Cycle { waits }
}

/// Whether a transaction has neither a lock nor an earlier position in the queue.
#[inline]
fn has_nothing(work: &AskingTransaction) -> bool {
    work.core.is_none() && work.position.is_none()
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
