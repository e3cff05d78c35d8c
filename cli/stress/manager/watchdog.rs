//! The thread that watches the waiters: it cancels many at once, and finds those that were
//! forgotten.
//!
//! Now and then there is a *lull*: no worker gives up or asks anew until all waiters have been
//! served. In a lull, only the hand-over of a key can help the waiters behind it. The end of a run
//! is a lull as well.
//!
//! The watchdog must not help the manager along. A question about a single key makes the manager
//! maintain that key, so the watchdog uses [`iter`](tenure::LockManager::iter), which only reads.
//!
//! A wait is *forgotten*, and counts as a lost wake-up, if the manager has not woken it and one of
//! these has been true for [`FORGOTTEN`]:
//!
//! - The wait was pending, no sample saw a lease of its key, and none was granted. Then the key is
//!   free, and the first waiter in the queue should have it.
//! - The wait was pending, for a single key and under an owner of its own, and a sample had seen a
//!   lease of that owner. Then it was granted the lease, and was never told.
//!
//! Only this thread's clock judges the manager's threads. So whenever this thread was late itself,
//! these times start anew.
//!
//! A wait that has not ended after [`Subject::stuck`] is forgotten as well, whichever leases are
//! held. Holders keep their keys for a few TTLs at most, and the queue is in order, so this is how
//! a deadlock shows. The same goes for a wait that is left when the run has been over for as long.
//! A wait that was woken gets that time from its last wake on: of several keys, it may have been
//! told of the first alone.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tenure::OwnerId;

use super::subject::Subject;
use super::wait::Order;
use super::waiters::Waiter;
use crate::stress::tally::{Tally, Violation};

/// 20 ticks, and time for a machine that runs other programs too.
const FORGOTTEN: Duration = Duration::from_millis(20 + 2_000);
/// Ticks between two samples.
const SAMPLE_EVERY: u32 = 10;
/// Two samples that are further apart prove nothing about the time in between.
const STALLED: Duration = Duration::from_millis(200);
/// One tick in so many is a storm: it cancels half of the waits that may be cancelled, at once.
const STORM_EVERY: u32 = 64;
/// The time between two lulls.
const LULL_AFTER: Duration = Duration::from_millis(300);
/// The number of owners to remember that have given up all their leases. None of them may turn up
/// as a holder.
const REMEMBERED: usize = 1 << 16;

/// The thread that watches.
#[derive(Debug)]
pub(super) struct Watchdog {
    subject: &'static Subject,
    rng: SmallRng,
    gone: HashSet<OwnerId>,
    sampled: Instant,
    /// The end of the last lull.
    lulled: Instant,
    /// The time at which the run was told to stop.
    stopped: Option<Instant>,
    tally: Tally,
}

impl Watchdog {
    pub(super) fn new(subject: &'static Subject) -> Self {
        Self {
            subject,
            rng: SmallRng::seed_from_u64(!subject.control.seed),
            // With its full size from the start: a soak searches for memory that grows.
            gone: HashSet::with_capacity(REMEMBERED + REMEMBERED / 2),
            sampled: Instant::now(),
            lulled: Instant::now(),
            stopped: None,
            tally: Tally::new(),
        }
    }

    /// Watches until `done`, and returns the violations that it saw.
    ///
    /// Beside the main thread, it is a second one that sleeps as the manager's driver does. On a
    /// busy machine, one of the two may be on time by luck. It does nothing else if no worker
    /// `waits`.
    pub(super) fn run(mut self, waits: bool, done: &AtomicBool) -> Tally {
        for tick in (0_u32..).take_while(|_| !done.load(Relaxed)) {
            self.subject.sample_lateness();
            if !waits {
                continue;
            }
            if self.subject.control.is_stopping() {
                self.stopped.get_or_insert_with(Instant::now);
            }
            self.lull();
            if !self.subject.control.is_quiet() {
                self.cancel();
            }
            if tick % SAMPLE_EVERY == 0 {
                self.sample();
            }
        }
        self.tally
    }

    /// Begins a lull if it is time, and ends it when no waiter is left.
    fn lull(&mut self) {
        if !self.subject.control.is_quiet() {
            self.subject
                .control
                .set_lull(self.lulled.elapsed() > LULL_AFTER);
        } else if self.subject.waiters.entries.lock().by_number.is_empty() {
            self.subject.control.set_lull(false);
            self.lulled = Instant::now();
        }
    }

    /// Cancels the waits that are due, and in a storm half of the others.
    fn cancel(&mut self) {
        let storm = self.rng.random_ratio(1, STORM_EVERY);
        let now = Instant::now();
        let mut counters = vec![];
        for entry in self.subject.waiters.entries.lock().by_number.values() {
            let waiter = &entry.waiter;
            let due = waiter.cancel_at.is_some_and(|due| due <= now);
            if due || (storm && waiter.cancellable && self.rng.random()) {
                counters.push(Arc::clone(&waiter.counter));
            }
        }
        // After the lock: the tasks that this wakes take it to remove their entries.
        for counter in counters {
            counter.order(Order::Cancel);
        }
    }

    /// Scans all leases, and judges the waiters by them.
    fn sample(&mut self) {
        // Before the scan: an owner of this list that is seen in it has a lease after it gave up.
        if self.gone.len() > REMEMBERED {
            self.gone.clear();
        }
        self.gone.extend(self.subject.waiters.gone.lock().drain(..));
        let mut held = HashSet::new();
        let mut owners = HashSet::new();
        let begun = Instant::now();
        for holder in self.subject.manager.iter() {
            held.insert(holder.key);
            owners.insert(holder.owner);
            if self.gone.remove(&holder.owner) {
                let detail = format!("a lease of an owner that has given it up: {holder:?}");
                self.tally.violate(Violation::Ghost, detail);
            }
        }
        let stalled = begun.duration_since(self.sampled) > STALLED;
        self.sampled = begun;
        let stuck = self.subject.stuck();
        let draining = self
            .stopped
            .is_some_and(|stopped| stopped.elapsed() > stuck);
        let mut rescued = vec![];
        for entry in self.subject.waiters.entries.lock().by_number.values_mut() {
            if entry.since > begun {
                continue;
            }
            if stalled {
                entry.idle = None;
                entry.granted = None;
                entry.since = begun;
                entry.woken.1 = begun;
            }
            let wakes = entry.waiter.counter.wakes();
            if wakes != entry.woken.0 {
                entry.woken = (wakes, begun);
            }
            let Waiter { key, owner, .. } = entry.waiter;
            if key.is_some() && owner.is_some_and(|owner| owners.contains(&owner)) {
                entry.granted.get_or_insert(begun);
            }
            if let Some(key) = key {
                let highest = key.highest();
                let idle = entry.idle.filter(|idle| idle.1 == highest);
                let free = !held.contains(&self.subject.manager.key(key.number));
                entry.idle = free.then(|| idle.unwrap_or((begun, highest)));
            }
            let long = |since: Instant| begun.duration_since(since) > FORGOTTEN;
            let why = if entry.idle.is_some_and(|idle| long(idle.0)) {
                "its key is free"
            } else if entry.granted.is_some_and(long) {
                "it was granted its lease"
            } else if begun.duration_since(entry.since) > stuck || draining {
                "all earlier leases must have ended"
            } else {
                continue;
            };
            let is_woken = wakes > 0 && begun.duration_since(entry.woken.1) <= stuck;
            if !is_woken && !std::mem::replace(&mut entry.reported, true) {
                let key = key.map(|key| key.number);
                let detail = format!("still waiting though {why}: key {key:?}, owner {owner:?}");
                self.tally.violate(Violation::LostWakeup, detail);
                rescued.push(Arc::clone(&entry.waiter.counter));
            }
        }
        for counter in rescued {
            counter.order(Order::Rescue);
        }
    }
}
