//! The queries of deadlock detection on the queues of keys (`engine/deadlock`).

use std::ops::Bound;

use super::{LockedQueue, QueueHandler};
use crate::engine::deadlock::{Blocker, BlockerQuery};
use crate::error::{AcquireError, Cycle};
use crate::queue::{KeyQueue, Rank, Request, Shortage, Waiter};
use crate::sync::Arc;
use crate::table::{Contents, Layout};
use crate::types::{Key, Mode, OwnerId, Prevention, Token};

/// A search inflates the light leases of a key only if there are more than this.
const FEW_LIGHTS: usize = 16;

type Ranks = (Bound<Rank>, Bound<Rank>);

/// The ranks that a transaction of that rank may not wait for, and how many of these have to be
/// known: one is enough to fail it.
fn forbidden_for(rule: Prevention, rank: Rank) -> (Ranks, usize) {
    match rule {
        Prevention::WaitDie => ((Bound::Unbounded, Bound::Excluded(rank)), 1),
        Prevention::WoundWait => ((Bound::Excluded(rank), Bound::Unbounded), usize::MAX),
    }
}

/// The same for the ranks that may not wait for it.
fn forbidden_behind(rule: Prevention, rank: Rank) -> (Ranks, usize) {
    match rule {
        Prevention::WaitDie => forbidden_for(Prevention::WoundWait, rank),
        Prevention::WoundWait => forbidden_for(Prevention::WaitDie, rank),
    }
}

/// Whether the first waiter is served before the second.
fn is_ahead(one: &Waiter, other: &Waiter) -> bool {
    let is_earlier = one.request.upgrade.is_some() || one.number() < other.number();
    is_earlier && other.request.upgrade.is_none()
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Runs `f` on the key's queue, if it has one. The caller has postponed wakers.
    fn with_queue<R>(
        self,
        key: Key,
        f: impl FnOnce(&mut LockedQueue<'_, L>) -> Option<R>,
    ) -> Option<R> {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            let mut queued = locked.light_queue()?;
            // A search reads all light leases, but finds the others by an index.
            if queued.queue.holders.lights().len() > FEW_LIGHTS {
                queued.queue.holders.inflate();
            }
            f(&mut queued)
        })
    }

    /// The same for a caller that reads only the waiters that are not light.
    fn read_queue<R>(self, key: Key, read: impl FnOnce(&KeyQueue) -> R) -> Option<R> {
        let mut stripe = self.engine.queues.0.lock(self.engine.table.hash(key));
        stripe.get_open(key).map(|queue| read(queue))
    }

    /// The blockers of the waiter, but not many more than `most`. `None` if it has left its queue.
    pub(in crate::engine) fn blockers(
        self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        self.with_queue(waiter.key(), |queued| queued.blockers(waiter, what, most))
    }

    /// Whether the key has another waiter than this one.
    pub(in crate::engine) fn is_awaited(self, key: Key, own: &Arc<Waiter>) -> bool {
        let has_other = |queue: &KeyQueue| queue.waiters().any(|other| !Arc::ptr_eq(other, own));
        self.read_queue(key, has_other) == Some(true)
    }

    /// Whether the waiter is behind one that waits for a slot within the limit on leases.
    pub(in crate::engine) fn is_behind_full(self, waiter: &Waiter) -> bool {
        let wants_slot = |queue: &KeyQueue| queue.wants == Some(Shortage::Capacity);
        self.engine.capacity.is_limited()
            && waiter.request.upgrade.is_none()
            && self.read_queue(waiter.key(), wants_slot) == Some(true)
    }

    /// The waiters behind this one that the rule forbids to wait for it.
    pub(in crate::engine) fn behind(
        self,
        waiter: &Waiter,
        rule: Prevention,
        rank: Rank,
    ) -> Vec<Arc<Waiter>> {
        let (ranks, most) = forbidden_behind(rule, rank);
        let behind = self.read_queue(waiter.key(), |queue| {
            let behind = queue.ranked(ranks).filter(|other| is_ahead(waiter, other));
            behind.take(most).cloned().collect()
        });
        behind.unwrap_or_default()
    }

    /// The same for the waiters that a lease excludes, or that are behind such a one.
    pub(in crate::engine) fn blocked_by(
        self,
        (key, token): (Key, Token),
        rule: Prevention,
        rank: Rank,
    ) -> Vec<Arc<Waiter>> {
        let (ranks, most) = forbidden_behind(rule, rank);
        if self.read_queue(key, KeyQueue::has_waiters) != Some(true) {
            return vec![];
        }
        let blocked = self.with_queue(key, |queued| {
            queued.queue.ranked(ranks).next()?;
            let in_table = queued
                .plain_leases()
                .into_iter()
                .find(|lease| lease.token == token);
            let in_queue = queued.queue.holders.get(token).map(|holder| holder.mode);
            let kind = in_queue.or(in_table.map(|lease| lease.mode.get()))?.kind();
            let is_blocked =
                |waiter: &Arc<Waiter>| queued.excluded_by(&waiter.request, true).0 >> kind & 1 == 1;
            let excludes = |waiter: &&Arc<Waiter>| {
                is_blocked(waiter) || queued.queue.firsts_ahead_of(waiter).any(is_blocked)
            };
            Some(
                queued
                    .queue
                    .ranked(ranks)
                    .filter(excludes)
                    .take(most)
                    .cloned()
                    .collect(),
            )
        });
        blocked.unwrap_or_default()
    }

    /// The key's waiter with that number.
    pub(in crate::engine) fn waiter(self, key: Key, number: u64) -> Option<Arc<Waiter>> {
        self.read_queue(key, |queue| queue.waiter(number).cloned())?
    }

    pub(in crate::engine) fn all_waiters(self, all: &mut Vec<Arc<Waiter>>) {
        let mut keys = vec![];
        for stripe in self.engine.queues.0.stripes() {
            let stripe = stripe.lock();
            let awaited = stripe
                .queues
                .iter()
                .filter(|(_, queue)| queue.has_waiters());
            keys.extend(awaited.map(|(&key, _)| key));
        }
        for key in keys {
            self.with_queue(key, |queued| {
                all.extend(queued.queue.waiters().cloned());
                Some(())
            });
        }
    }

    /// The next number in the order of arrival, which is also the order of age.
    pub(crate) fn take_number(self) -> u64 {
        self.engine.queues.0.take_number()
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// The error for a deadlock of these owners on this key, which is known without a search.
    pub(super) fn deadlock_of(&mut self, owners: &[OwnerId]) -> AcquireError {
        let waits = owners.iter().map(|&owner| (owner, self.key));
        let cycle = Box::new(Cycle {
            waits: waits.collect(),
        });
        self.base.detector.keep(&cycle);
        self.thread.reports.push(self.base.metrics.deadlock(&cycle));
        AcquireError::Deadlock { cycle }
    }

    /// The key's live leases in the table, and its light ones.
    fn plain_leases(&mut self) -> Vec<Contents> {
        let (found, _) = self.base.table.all_of(self.thread, self.key, self.hash);
        let leases = found.into_iter().map(|found| found.contents);
        let lights = self.queue.holders.lights().iter();
        let leases = leases.chain(lights.map(|light| light.contents(self.key)));
        leases
            .filter(|lease| lease.deadline > self.thread.tick)
            .collect()
    }

    /// The kinds of the leases that block the request, as bits, and the token of the one that it
    /// upgrades, or 0. Other permits count only `with_permits`.
    fn excluded_by(&self, request: &Request, with_permits: bool) -> (u64, Token) {
        let held = self.queue.upgraded_by(request);
        let mode = held.map_or(request.mode, |held| request.mode.join(held.mode));
        let has_rivals = with_permits && matches!(mode, Mode::Permit { .. });
        let kinds = mode.excluded_kinds() | u64::from(has_rivals) << mode.kind();
        (kinds, held.map_or(Token::NONE, |held| held.token))
    }

    fn blockers(
        &mut self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        if !self.queue.has(waiter) {
            return None;
        }
        let in_table = self.plain_leases();
        let queue = &*self.queue;
        let key = self.key;
        let mut found = vec![];
        let mut named = 0;
        let follows = !matches!(what, BlockerQuery::Edges);
        let ahead = queue.firsts_ahead_of(waiter).take_while(|_| follows);
        for behind in [None].into_iter().chain(ahead.map(Some)) {
            let request = &behind.unwrap_or(waiter).request;
            let with_permits = match (&what, request.mode) {
                (BlockerQuery::Cycles, _) => false,
                // With a permit to spare, it waits for something else, such as a thaw.
                (BlockerQuery::Knots, Mode::Permit { of }) => {
                    in_table.len() + queue.holders.len() >= of as usize
                }
                _ => true,
            };
            let (kinds, own) = self.excluded_by(request, with_permits);
            let kinds = kinds & !named;
            if kinds == 0 {
                continue;
            }
            let queued = queue
                .holders
                .of_kinds(kinds)
                .filter(|holder| holder.until() > self.thread.tick);
            let others = in_table
                .iter()
                .filter(|lease| kinds >> lease.mode.kind() & 1 == 1);
            let leases = queued.map(|holder| (holder.owner, holder.token));
            let leases = leases.chain(others.map(|lease| (lease.owner, lease.token)));
            let leases = leases.filter(|lease| lease.1 != own).take(most);
            found.extend(leases.map(|(owner, token)| Blocker::Lease {
                owner,
                key,
                token,
                behind: behind.cloned(),
            }));
            named |= if own == Token::NONE { kinds } else { 0 };
        }
        let waiters: Vec<_> = match (what, waiter.request.rank()) {
            (BlockerQuery::Edges, _) => queue.right_before(waiter).collect(),
            (BlockerQuery::Rivals(rule), Some(rank)) => {
                let (ranks, most) = forbidden_for(rule, rank);
                let ahead = queue.ranked(ranks).filter(|other| is_ahead(other, waiter));
                ahead.take(most).collect()
            }
            _ => vec![],
        };
        found.extend(waiters.into_iter().cloned().map(Blocker::Waiter));
        Some(found)
    }
}
