//! The queues' side of deadlock detection (`engine/deadlock`): they tell the detector which owners a waiter waits for,
//! and take the victim of a cycle out.

use super::{Entered, LockedQueue, QueueHandler};
use crate::engine::Seen;
use crate::engine::grant::Denied;
use crate::engine::observe::metrics;
use crate::error::{AcquireError, Cycle};
use crate::queue::{PlainRequest, Waiter};
use crate::sync::{Arc, wake};
use crate::table::Layout;
use crate::types::{Mode, OwnerId};

impl<L: Layout> QueueHandler<'_, L> {
    /// Takes a waiter out of its queue again if it would wait for ever.
    pub(super) fn stay_unless_deadlocked(self, waiter: Arc<Waiter>) -> Result<Entered, Denied> {
        let Some(cycle) = self.fail_other_victims(&waiter).map(Box::new) else {
            return Ok(Entered::Waiting(waiter));
        };
        self.leave_queue(&waiter, None);
        match waiter.take() {
            // The holder has given way meanwhile.
            Some(Ok(acquired)) => Ok(Entered::Granted(acquired)),
            Some(Err(error)) => Err(Denied::Other(error)),
            None => {
                self.report(&cycle);
                Err(Denied::Other(AcquireError::Deadlock { cycle }))
            }
        }
    }

    /// Breaks the cycles through an owner that has got a lease ahead of the key's waiters.
    pub(super) fn break_cycles_of(self, owner: u64) {
        if self.waiting() == 0 {
            return;
        }
        let waiters = self.engine.detector.waiters_of(owner);
        for waiter in &waiters {
            if let Some(cycle) = self.fail_other_victims(waiter) {
                self.fail_victim(waiter, &cycle);
            }
        }
        wake::discard(waiters);
    }

    /// Breaks the cycles through a waiter, until there is none or the waiter is the victim. Returns that cycle.
    fn fail_other_victims(self, waiter: &Arc<Waiter>) -> Option<Cycle> {
        loop {
            let deadlock = self.engine.detector.find(waiter, |it| self.blockers(it))?;
            let Some(victim) = deadlock.other_victim() else {
                return Some(deadlock.cycle());
            };
            self.fail_victim(victim, &deadlock.cycle());
        }
    }

    /// Answers a waiter with `Deadlock`, unless it has left its queue meanwhile.
    fn fail_victim(self, victim: &Arc<Waiter>, cycle: &Cycle) {
        let error = AcquireError::Deadlock {
            cycle: Box::new(cycle.clone()),
        };
        if self.leave_queue(victim, Some(error)) {
            self.report(cycle);
        }
    }

    fn report(self, cycle: &Cycle) {
        self.engine.detector.keep(cycle);
        metrics::tell(vec![self.engine.metrics.deadlock(cycle)]);
    }

    /// The owners that a waiter waits for. `None` if it has left its queue, because it was granted the key or
    /// has given up.
    pub(in crate::engine) fn blockers(self, waiter: &Arc<Waiter>) -> Option<Vec<u64>> {
        if matches!(waiter.request.mode, Mode::Permit { .. }) {
            return None;
        }
        self.with_key(waiter.key(), waiter.hash, |locked| {
            locked.queue()?.blockers(waiter)
        })
    }

    /// Fails with a deadlock if the owner has a lease on the key. An `acquire_all` of another `caller` does not count:
    /// the threads or tasks of one owner take turns.
    pub(crate) fn refuse_own(self, plain: PlainRequest, caller: usize) -> Result<(), AcquireError> {
        let engine = self.engine;
        let now = engine.time.now();
        let is_in_the_way = |lease: &Seen| {
            let name = engine.name(plain.key, lease.contents.token);
            let other = engine.with(now, |thread| {
                self.with_holder(thread, &name, |queued| {
                    let session = queued.queue.holders.get(name.token)?.session.as_ref()?;
                    session.book.lock().caller
                })
            });
            match other {
                Some(other) => other.is_none_or(|other| other == caller),
                // The table holds it, or it has ended.
                None => lease.handle.queued_code().is_none(),
            }
        };
        let holders = engine.leases().all_live(plain.key, now);
        if !holders
            .iter()
            .any(|it| it.contents.owner == plain.owner && is_in_the_way(it))
        {
            return Ok(());
        }
        let cycle = Box::new(Cycle {
            waits: vec![(OwnerId(plain.owner), plain.key)],
        });
        self.report(&cycle);
        Err(AcquireError::Deadlock { cycle })
    }

    /// The place of a new transaction in the order of age. Clock readings can be equal, so it is a number. The shared
    /// counter is left alone if age does not matter.
    #[inline]
    pub(crate) fn transaction_number(self) -> u64 {
        if self.engine.detector.goes_by_age() {
            self.engine.queues.0.take_number()
        } else {
            0
        }
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// The error for a deadlock of these owners on this key, which is known without a search.
    pub(super) fn deadlock_of(&mut self, owners: &[u64]) -> AcquireError {
        let waits = owners.iter().map(|&owner| (OwnerId(owner), self.key));
        let cycle = Box::new(Cycle {
            waits: waits.collect(),
        });
        self.engine.detector.keep(&cycle);
        self.thread
            .reports
            .push(self.engine.metrics.deadlock(&cycle));
        AcquireError::Deadlock { cycle }
    }

    fn blockers(&mut self, waiter: &Arc<Waiter>) -> Option<Vec<u64>> {
        let (queue, request) = (&*self.queue, &waiter.request);
        let position = queue
            .waiters()
            .position(|other| Arc::ptr_eq(other, waiter))?;
        let upgraded = request.upgrade.map(|token| queue.holders.current(token));
        let held = upgraded.and_then(|token| queue.holders.get(token));
        let mode = held.map_or(request.mode, |held| request.mode.join(held.mode));
        let blocks = |held: Mode| !mode.is_compatible(held) && !matches!(held, Mode::Permit { .. });
        let holders = queue.holders.iter().filter(|holder| {
            Some(holder.token) != upgraded
                && holder.until() > self.thread.now
                && blocks(holder.mode)
        });
        // The first upgrade that no holder keeps out is granted, whichever came first.
        let ahead = queue
            .waiters()
            .take(if upgraded.is_some() { 0 } else { position });
        let mut blockers: Vec<u64> = holders.map(|holder| holder.owner).collect();
        blockers.extend(ahead.map(|other| other.request.plain.owner));
        let (found, _) = self.engine.table.all_of(self.thread, self.key, self.hash);
        let in_table = found.iter().map(|found| &found.contents);
        let in_table =
            in_table.filter(|lease| lease.deadline > self.thread.now && blocks(lease.mode.get()));
        blockers.extend(in_table.map(|lease| lease.owner));
        if request.reentrant {
            // It enters its owner's lease, or is told at once that it can't.
            blockers.retain(|&owner| owner != request.plain.owner);
        }
        Some(blockers)
    }
}
