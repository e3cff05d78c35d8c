//! The queries of deadlock detection on the queues of keys (`engine/deadlock`).

use std::ops::Bound;

use super::{LockedQueue, QueueHandler};
use crate::engine::deadlock::{Blocker, BlockerQuery};
use crate::error::{AcquireError, Cycle};
use crate::queue::{AcquireRequest, AgeRank, KeyQueue, RankQuery, SessionCore, Shortage, Waiter};
use crate::sync::Arc;
use crate::table::{CellContents, Layout};
use crate::types::{Key, Mode, OwnerId, Prevention, Token};

/// The ranks that a transaction of that rank may not wait for. Of older ones, one is enough to
/// fail it.
fn forbidden_for(rule: Prevention, rank: AgeRank) -> RankQuery {
    match rule {
        Prevention::WaitDie => RankQuery {
            start: Bound::Unbounded,
            end: Bound::Excluded(rank),
            most: 1,
        },
        Prevention::WoundWait => RankQuery {
            start: Bound::Excluded(rank),
            end: Bound::Unbounded,
            most: usize::MAX,
        },
    }
}

/// The ranks that may not wait for a transaction of that rank.
fn forbidden_behind(rule: Prevention, rank: AgeRank) -> RankQuery {
    match rule {
        Prevention::WaitDie => forbidden_for(Prevention::WoundWait, rank),
        Prevention::WoundWait => forbidden_for(Prevention::WaitDie, rank),
    }
}

/// The leases that block a request.
struct Excluded {
    /// The kinds of their modes, as bits.
    kinds: u64,
    /// The lease that the request upgrades, which does not block it; or [`Token::NONE`].
    own: Token,
}

/// Whether the first waiter is served before the second.
fn is_ahead(one: &Waiter, other: &Waiter) -> bool {
    let is_earlier = one.request.upgrade.is_some() || one.number() < other.number();
    is_earlier && other.request.upgrade.is_none()
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Runs `f` on the key's queue, if it has one. The caller has postponed wakers.
    #[inline(never)]
    fn with_queue(self, key: Key, f: &mut dyn FnMut(&mut LockedQueue<'_, L>)) {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            let Some(mut queued) = locked.queue() else {
                return;
            };
            queued.queue.index_waiters();
            f(&mut queued);
        });
    }

    /// Reads the key's queue, if it has one.
    fn read_queue<R>(self, key: Key, read: impl FnOnce(&mut KeyQueue) -> R) -> Option<R> {
        let mut stripe = self.engine.queues.0.lock(self.engine.table.hash(key));
        stripe.get_open(key).map(read)
    }

    /// The blockers of the waiter, but not many more than `most`. `None` if it has left its queue.
    pub(in crate::engine) fn blockers(
        self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        let mut found = None;
        self.with_queue(waiter.key(), &mut |queued| {
            found = queued.blockers(waiter, what, most);
        });
        found
    }

    /// Whether the key has another waiter than this one.
    pub(in crate::engine) fn is_awaited(self, key: Key, own: Option<&Arc<Waiter>>) -> bool {
        let is_other = |other| own.is_none_or(|own| Arc::as_ptr(own) != other);
        let has_other =
            self.read_queue(key, |queue| queue.waiters().map(Arc::as_ptr).any(is_other));
        has_other == Some(true)
    }

    /// The owner of the exclusive lease of the key's queue.
    pub(in crate::engine) fn exclusive_owner(self, waiter: &Waiter) -> Option<OwnerId> {
        let mut stripe = self.engine.queues.0.lock(waiter.hash);
        Some(stripe.get_open(waiter.key())?.holders.exclusive()?.owner)
    }

    /// The session of a lease that [`blockers`](Self::blockers) has named.
    pub(in crate::engine) fn session_of(self, key: Key, token: Token) -> Option<Arc<SessionCore>> {
        self.read_queue(key, |queue| queue.holders.get(token)?.session.clone())?
    }

    /// Gives the sets that wait for a key their sessions. The caller has postponed wakers.
    pub(in crate::engine) fn open_sets_of(self, key: Key) {
        self.with_queue(key, &mut |_| {});
    }

    /// Whether the waiter is behind one that waits for a slot within the limit on leases.
    pub(in crate::engine) fn is_behind_full(self, waiter: &Waiter) -> bool {
        if !self.engine.capacity.is_limited() || waiter.request.upgrade.is_some() {
            return false;
        }
        let wants = self.read_queue(waiter.key(), |queue| queue.wants);
        wants.flatten() == Some(Shortage::Capacity)
    }

    /// The waiters behind this one that the rule forbids to wait for it.
    pub(in crate::engine) fn behind(
        self,
        waiter: &Waiter,
        rule: Prevention,
        rank: AgeRank,
    ) -> Vec<Arc<Waiter>> {
        let query = forbidden_behind(rule, rank);
        let behind = self.read_queue(waiter.key(), |queue| {
            queue.index_waiters();
            queue.ranked(query, &|other| is_ahead(waiter, other))
        });
        behind.unwrap_or_default()
    }

    /// The waiters that a lease blocks, directly or through a waiter ahead, although the rule
    /// forbids them to wait for its holder's rank.
    pub(in crate::engine) fn blocked_by(
        self,
        (key, token): (Key, Token),
        rule: Prevention,
        rank: AgeRank,
    ) -> Vec<Arc<Waiter>> {
        let mut blocked = vec![];
        if self.read_queue(key, |queue| queue.has_waiters()) == Some(true) {
            self.with_queue(key, &mut |queued| {
                blocked = queued.blocked_by(token, forbidden_behind(rule, rank));
            });
        }
        blocked
    }

    /// The key's waiter with that number.
    pub(in crate::engine) fn waiter(self, key: Key, number: u64) -> Option<Arc<Waiter>> {
        self.read_queue(key, |queue| queue.waiter(number).cloned())?
    }

    pub(in crate::engine) fn all_waiters(self, all: &mut Vec<Arc<Waiter>>) {
        for stripe in self.engine.queues.0.stripes() {
            for (_, queue) in stripe.lock().queues.iter() {
                queue.copy_waiters(all);
            }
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
        self.base.detector.keep(&cycle, self.base.time.now());
        self.thread.reports.push(self.base.metrics.deadlock(&cycle));
        AcquireError::Deadlock { cycle }
    }

    /// The key's live leases in the table.
    #[inline(never)]
    fn table_leases(&mut self) -> Vec<CellContents> {
        let (in_table, _) = self.base.table.all_of(self.thread, self.key, self.hash);
        let mut leases = vec![];
        for found in in_table {
            leases.push(found.contents);
        }
        leases.retain(|lease| lease.deadline > self.thread.tick);
        leases
    }

    /// The leases that block the request. Other permits count only `with_permits`.
    fn excluded_by(&self, request: &AcquireRequest, with_permits: bool) -> Excluded {
        let held = self.queue.upgraded_by(request);
        let mode = held.map_or(request.mode, |held| request.mode.join(held.mode));
        let has_rivals = with_permits && matches!(mode, Mode::Permit { .. });
        let kinds = mode.excluded_kinds() | u64::from(has_rivals) << mode.kind();
        let own = held.map_or(Token::NONE, |held| held.token);
        Excluded { kinds, own }
    }

    /// Whether a lease in the mode `held` blocks the waiter.
    fn excludes(&self, held: Mode, waiter: &Waiter) -> bool {
        self.excluded_by(&waiter.request, true).kinds >> held.kind() & 1 == 1
    }

    /// See [`QueueHandler::blocked_by`].
    fn blocked_by(&mut self, token: Token, query: RankQuery) -> Vec<Arc<Waiter>> {
        let any = RankQuery { most: 1, ..query };
        if self.queue.ranked(any, &|_| true).is_empty() {
            return vec![];
        }
        let plain = self.table_leases();
        let held = if let Some(holder) = self.queue.holders.get(token) {
            holder.mode
        } else if let Some(lease) = plain.iter().find(|lease| lease.token == token) {
            lease.mode.get()
        } else {
            return vec![];
        };
        self.queue.ranked(query, &|waiter| {
            if self.excludes(held, waiter) {
                return true;
            }
            let ahead = self.queue.firsts_ahead_of(waiter);
            ahead.iter().any(|first| self.excludes(held, first))
        })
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
        let in_table = self.table_leases();
        let queue = &*self.queue;
        let key = self.key;
        let mut found = vec![];
        // The kinds whose leases are in `found` already.
        let mut named = 0;
        let ahead = match what {
            BlockerQuery::Edges => vec![],
            _ => queue.firsts_ahead_of(waiter),
        };
        // The waiter's own request comes first, and then those that it waits behind.
        for behind in [None].into_iter().chain(ahead.into_iter().map(Some)) {
            let request = &behind.unwrap_or(waiter).request;
            let with_permits = match (&what, request.mode) {
                (BlockerQuery::Cycles, _) => false,
                // With a permit to spare, it waits for something else, such as a thaw.
                (BlockerQuery::Knots, Mode::Permit { of }) => {
                    self.missing_permits((request.permits(), of), &mut in_table.iter()) > 0
                }
                _ => true,
            };
            let Excluded { kinds, own } = self.excluded_by(request, with_permits);
            let kinds = kinds & !named;
            if kinds == 0 {
                continue;
            }
            let mut leases = queue
                .holders
                .live_of_kinds(kinds, own, self.thread.tick, most);
            for lease in &in_table {
                if leases.len() < most && kinds >> lease.mode.kind() & 1 == 1 && lease.token != own
                {
                    leases.push((lease.token, lease.owner));
                }
            }
            for (token, owner) in leases {
                found.push(Blocker::Lease {
                    owner,
                    key,
                    token,
                    behind: behind.cloned(),
                });
            }
            if own == Token::NONE {
                named |= kinds;
            }
        }
        let waiters = match (what, waiter.request.rank()) {
            (BlockerQuery::Edges, _) => queue.right_before(waiter),
            (BlockerQuery::Rivals(rule), Some(rank)) => {
                queue.ranked(forbidden_for(rule, rank), &|other| is_ahead(other, waiter))
            }
            _ => vec![],
        };
        for waiter in waiters {
            found.push(Blocker::Waiter(waiter));
        }
        Some(found)
    }
}
