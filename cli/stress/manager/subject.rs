//! The manager under test, and the state that its workers share with each other and with the
//! watchdog.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tenure::{Key, LockManager, Mode, OwnerId, Prevention, RevokeError, Timestamp, Victim};

use super::latencies::Latencies;
use super::lateness::Lateness;
use super::queue::Queue;
use super::schedule::DriverWaits;
use super::waiters::Waiters;
use crate::stress::args::{Args, Scenario, TICK};
use crate::stress::checker::resource::Resource;
use crate::stress::checker::{self, CheckedKey, Claim, Clock, Lifetime};
use crate::stress::long_leases::LongLeases;
use crate::stress::tally::{Tally, Violation};
use crate::stress::worker::Control;

/// Time for a busy machine, beside the TTLs.
const STUCK: Duration = Duration::from_secs(10);
/// The most TTLs for which one worker can keep another waiting, with all its keys and renewals.
const LONGEST: u32 = 16;
/// The time for which both clocks are watched at the start.
const IN_STEP: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(in crate::stress) struct Subject {
    pub(in crate::stress) manager: LockManager,
    pub(in crate::stress) control: &'static Control,
    /// The latencies of a soak.
    pub(in crate::stress) latencies: Latencies,
    pub(super) workers: u32,
    pub(super) keys: &'static [CheckedKey],
    pub(super) by_key: HashMap<Key, &'static CheckedKey>,
    /// One for each of the `keys`.
    pub(super) queues: Vec<Queue>,
    pub(super) long_leases: Option<LongLeases>,
    pub(super) waiters: Waiters,
    pub(super) lateness: Lateness,
    driver: DriverWaits,
    owners: AtomicU64,
    /// A moment at which the manager's clock was behind by next to nothing.
    in_step: (Timestamp, Instant),
}

impl Subject {
    /// Builds the manager, with a key for each resource.
    pub(super) fn new(args: &Args, resources: Vec<Resource>) -> io::Result<&'static Self> {
        let control = Control::new(args);
        let mut builder = LockManager::builder().tick(TICK);
        if args.mode == Some(Scenario::Transactions) {
            let victims = [Victim::Requester, Victim::Youngest, Victim::FewestLocks];
            // The longest cycle has all workers in it.
            builder = builder
                .deadlock_detection(args.waiting_workers() as usize)
                .deadlock_victim(victims[(control.seed % 3) as usize]);
            let rules = [Prevention::WaitDie, Prevention::WoundWait];
            if let Some(&rule) = rules.get((control.seed / 3 % 3) as usize) {
                builder = builder.deadlock_prevention(rule);
            }
        }
        let manager = builder.build().map_err(io::Error::other)?;
        let keys = checker::keys("key", args.checked_keys(), resources);
        let long_leases = || LongLeases::new(&manager, args.keys(), args.threads);
        Ok(Box::leak(Box::new(Self {
            control,
            latencies: Latencies::new(),
            workers: args
                .scenario()
                .map_or(args.threads, |_| args.waiting_workers()),
            keys,
            by_key: keys
                .iter()
                .map(|key| (manager.key(key.number), key))
                .collect(),
            queues: keys.iter().map(|_| Queue::default()).collect(),
            long_leases: args.fills().then(long_leases),
            waiters: Waiters::default(),
            in_step: in_step(&manager),
            driver: DriverWaits::new(),
            lateness: Lateness::new(),
            owners: AtomicU64::new(0),
            manager,
        })))
    }

    /// An owner that no other acquisition has.
    pub(in crate::stress) fn owner(&self) -> OwnerId {
        OwnerId(self.owners.fetch_add(1, Relaxed))
    }

    /// Reads the clocks, before a call that grants or renews for the run's TTL.
    pub(super) fn lifetime(&'static self) -> Lifetime {
        Lifetime::from_now(self, self.control.ttl)
    }

    /// Sleeps for a tick, and records how late the thread and the driver were.
    pub(super) fn sample_lateness(&self) {
        self.lateness.sample(&self.manager, &self.driver);
    }

    /// A time that no wait reaches, even if all other workers come first on each of several keys,
    /// and renew their leases as often as a worker ever does.
    pub(super) fn stuck(&self) -> Duration {
        STUCK + self.control.ttl * self.workers * LONGEST
    }

    /// Asks by its token whether a lease is live, and checks the answer.
    pub(super) fn confirm(&self, claim: &mut Claim, tally: &mut Tally) -> bool {
        claim.confirm(tally, |claim| {
            claim.validated(self.manager.validate(claim.key(), claim.token))
        })
    }

    /// Checks that none of these leases is live, after their set or their transaction has ended
    /// them.
    pub(super) fn check_ended(&self, claims: &[Claim], violation: Violation, tally: &mut Tally) {
        for claim in claims {
            if self.manager.validate(claim.key(), claim.token).is_ok() {
                claim.violate(violation, "live after its end", tally);
            }
        }
    }

    /// Ends the leases of a key, as an operator does.
    pub(super) fn revoke(&self, key: &CheckedKey, tally: &mut Tally) {
        let highest = key.highest();
        match key.interrupt(|| self.manager.revoke(key.number)) {
            Ok(holder) if holder.mode == Mode::Exclusive => {
                checker::check_holder(key, holder.token, highest, tally);
            }
            // Of several holders the first is named, and others may have come after it.
            Ok(_) | Err(RevokeError::NotHeld) => {}
            Err(error) => tally.unexpected(key, error),
        }
    }
}

/// An overloaded machine can leave the manager's coarse clock behind by more than it promises.
impl Clock for Subject {
    fn now(&self) -> Option<Timestamp> {
        Some(self.manager.now())
    }

    fn lag(&self, now: Option<Timestamp>, real: Instant) -> Duration {
        let passed = now
            .unwrap_or_default()
            .saturating_duration_since(self.in_step.0);
        real.duration_since(self.in_step.1).saturating_sub(passed)
    }
}

/// Reads both clocks for a while, and returns the readings at which the manager's was furthest
/// ahead.
fn in_step(manager: &LockManager) -> (Timestamp, Instant) {
    let begun = Instant::now();
    let mut best = (manager.now(), Instant::now());
    while begun.elapsed() < IN_STEP {
        let clock = manager.now();
        let real = Instant::now();
        if clock.saturating_duration_since(best.0) > real.duration_since(best.1) {
            best = (clock, real);
        }
    }
    best
}
