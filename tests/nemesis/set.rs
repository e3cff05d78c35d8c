//! The set test: under a lease, workers read a set, pause, and write it back with an element more.
//!
//! This is Jepsen's test of locks. If a worker's lease expires during a pause or a jump of the
//! clock, it writes back a set that lacks the elements that others have added since. Each nemesis
//! runs against two resources. One accepts every write: it *must* lose acknowledged elements, and
//! the test runs until it has, and until the nemesis has injected each of its faults. (Under a
//! nemesis that alone makes no write late, the workers also pause before they write.) The other is
//! [`Fenced`]: it must lose no element, and it must have refused stale writes, or the test has
//! proved nothing.
//!
//! Whatever the nemesis, tokens rise and no two workers hold a key at once by the manager's clock
//! (`checker.rs`): a manager clamps a clock that goes back, so that its own never does. After the
//! nemesis has stopped, every key is granted again, and no lease and no waiter is left.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use fail::FailScenario;
use fastrand::Rng;
use scopeguard::ScopeGuard;
use tenure::{Fenced, FencingToken, Lease, LockManager, StaleToken};
use tenure_test_support::timeout;

use crate::checker::Checker;
use crate::clock::FaultyClock;
use crate::{MS, TIMEOUT, clear_failpoints, until};

const TTL: Duration = Duration::from_millis(8);
const WORKERS: u64 = 4;
const KEYS: usize = 2;
/// How long one set is used. It is copied for each element, so it has to stay small.
const ROUND: Duration = Duration::from_millis(250);

/// The faults of a run. If they make no write late, the workers are paused too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nemesis {
    /// Pauses at the failpoints with these prefixes.
    Pauses(&'static [&'static str]),
    /// The driver thread stalls.
    Stall,
    /// The clock jumps ahead, strobes, and stops.
    Clock,
    /// Futures are dropped at any of their awaits, and blocking waits time out.
    Cancel,
    All,
}

const GRANT: &[&str] = &["grant/"];
const RENEW: &[&str] = &["renew/"];
const RELEASE: &[&str] = &["release/", "kill/"];
const SWEEP: &[&str] = &["wheel/", "queue/sweeping", "queue/hearing"];
const GROWTH: &[&str] = &["resize/", "rebuild/", "cells/"];
const QUEUE: &[&str] = &["wait/", "handover/", "cancel/", "queue/"];
const ANY: &[&str] = &[""];

impl Nemesis {
    /// `Some(n)` if it pauses one in `n` passes of that point.
    fn pauses(self, point: &str) -> Option<u32> {
        let points = match self {
            Self::Pauses(points) => points,
            Self::All => ANY,
            Self::Stall => &["driver/"],
            Self::Clock | Self::Cancel => &[],
        };
        let paused = points.iter().any(|start| point.starts_with(start));
        let one_in = match point.split('/').next() {
            // In each turn of the wheel and each move of a bucket.
            Some("wheel" | "resize" | "rebuild") => 200,
            _ if self == Self::All => 60,
            _ => 12,
        };
        paused.then_some(one_in)
    }

    fn cancels(self) -> bool {
        matches!(self, Self::Cancel | Self::All)
    }

    fn disturbs_clock(self) -> bool {
        matches!(self, Self::Clock | Self::All)
    }

    /// Whether its faults need a table that grows and shrinks.
    fn resizes(self) -> bool {
        self == Self::Pauses(GROWTH) || self == Self::All
    }

    /// Whether it pauses between a grant and its write, and so has to cause late writes by itself.
    fn pauses_before_writes(self) -> bool {
        let alone = [Self::Pauses(GRANT), Self::Pauses(RENEW), Self::All];
        alone.contains(&self)
    }

    /// Whether it pauses threads at some point.
    fn pauses_at_all(self) -> bool {
        let mut points = tenure::failpoints::POINTS.iter();
        points.any(|point| self.pauses(point).is_some())
    }

    /// Sets the failpoints: counted pauses of up to two TTLs, or ten for the driver.
    fn set_on(self, counts: &Arc<Counts>) {
        for &point in tenure::failpoints::POINTS {
            let Some(one_in) = self.pauses(point) else {
                continue;
            };
            // A stalled driver frees no capacity, and hands no key over.
            let longest = if self == Self::Stall { 10 } else { 2 } * TTL;
            let counts = Arc::clone(counts);
            let pause = move || {
                if !thread::panicking() && fastrand::u32(..one_in) == 0 {
                    count(&counts.pauses);
                    thread::sleep(longest.mul_f64(fastrand::f64()));
                }
            };
            fail::cfg_callback(point, pause).unwrap();
        }
    }
}

/// Numbers from 0 on, a bit each.
#[derive(Clone, Debug, Default)]
struct Set(Vec<u64>);

impl Set {
    fn add(&mut self, element: usize) {
        let word = element / 64;
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= 1 << (element % 64);
    }

    fn has(&self, element: usize) -> bool {
        let word = self.0.get(element / 64);
        word.is_some_and(|word| word >> (element % 64) & 1 == 1)
    }
}

/// Where a set is stored.
#[derive(Debug)]
enum Resource {
    Unfenced(Mutex<Set>),
    Fenced(Fenced<Set>),
}

impl Resource {
    fn new(fenced: bool) -> Self {
        if fenced {
            Self::Fenced(Fenced::new(Set::default()))
        } else {
            Self::Unfenced(Mutex::default())
        }
    }

    /// A read that a write depends on presents the token too.
    fn read(&self, token: FencingToken) -> Result<Set, StaleToken> {
        match self {
            Self::Unfenced(set) => Ok(set.lock().unwrap().clone()),
            Self::Fenced(set) => set.write(token, |set| set.clone()),
        }
    }

    fn write(&self, token: FencingToken, new: Set) -> Result<(), StaleToken> {
        match self {
            Self::Unfenced(set) => *set.lock().unwrap() = new,
            Self::Fenced(set) => set.write(token, |set| *set = new)?,
        }
        Ok(())
    }

    fn into_set(self) -> Set {
        match self {
            Self::Unfenced(set) => set.into_inner().unwrap(),
            Self::Fenced(set) => set.into_inner(),
        }
    }
}

/// A key's set in a round.
#[derive(Debug)]
struct StoredSet {
    resource: Resource,
    next: AtomicUsize,
    acknowledged: Mutex<BTreeSet<usize>>,
}

impl StoredSet {
    fn new(fenced: bool) -> Self {
        Self {
            resource: Resource::new(fenced),
            next: AtomicUsize::new(0),
            acknowledged: Mutex::default(),
        }
    }

    /// Counts the acknowledged elements, and those of them that are lost.
    fn audit(self, counts: &Counts) {
        let set = self.resource.into_set();
        for element in self.acknowledged.into_inner().unwrap() {
            count(&counts.acknowledged);
            if !set.has(element) {
                count(&counts.lost);
            }
        }
    }
}

/// Not ready the first time.
fn yield_once() -> impl Future<Output = ()> {
    let mut polls = [Poll::Pending].into_iter();
    poll_fn(move |_| polls.next().unwrap_or(Poll::Ready(())))
}

/// What has happened in a trial.
#[derive(Debug, Default)]
struct Counts {
    grants: AtomicUsize,
    /// Writes that the resource has acknowledged, those of them that are lost, and stale ones.
    acknowledged: AtomicUsize,
    lost: AtomicUsize,
    refused: AtomicUsize,
    /// The injected faults, and the bucket counts that the table had.
    cancelled: AtomicUsize,
    pauses: AtomicUsize,
    clock_faults: AtomicUsize,
    sizes: Mutex<BTreeSet<usize>>,
}

fn count(counter: &AtomicUsize) {
    counter.fetch_add(1, Ordering::Relaxed);
}

fn happened(counter: &AtomicUsize) -> bool {
    counter.load(Ordering::Relaxed) > 0
}

/// One run of one resource under one nemesis.
struct Trial {
    nemesis: Nemesis,
    locks: LockManager,
    checker: Checker,
    counts: Arc<Counts>,
    /// The latest reading of the manager's clock.
    latest: AtomicU64,
}

impl Trial {
    /// Adds an element, and may be dropped at any await.
    async fn add(&self, sets: &[StoredSet], me: u64, random: &mut Rng) {
        let key = random.usize(..KEYS);
        let before = self.checker.before(key);
        let timeout = random.u32(..=2 * 8) * MS;
        let granted = match random.u8(..3) {
            0 => self.locks.try_acquire(key, me, TTL),
            1 => self.locks.acquire(key, me, TTL).wait_timeout(timeout),
            _ => self.locks.acquire(key, me, TTL).await,
        };
        let Ok(lease) = granted else {
            return;
        };
        self.checker.granted(&self.locks, key, before, &lease);
        count(&self.counts.grants);
        // The checker also hears of the release if this future is dropped.
        let lease = scopeguard::guard(lease, |lease| self.checker.release(key, lease));
        self.write(&sets[key], key, &lease, random).await;
        if random.u8(..4) == 0 {
            ScopeGuard::into_inner(lease).detach();
        }
    }

    async fn write(&self, stored: &StoredSet, key: usize, lease: &Lease<'_>, random: &mut Rng) {
        yield_once().await;
        let Ok(mut set) = stored.resource.read(lease.token()) else {
            count(&self.counts.refused);
            return;
        };
        if random.bool()
            && let Ok(until) = lease.renew(TTL)
        {
            self.checker.renewed(key, lease, until);
        }
        yield_once().await;
        // As for a garbage collection, or a page fault on a slow disk.
        if !self.nemesis.pauses_before_writes() && random.u8(..4) == 0 {
            thread::sleep((2 * TTL).mul_f64(random.f64()));
        }
        let element = stored.next.fetch_add(1, Ordering::Relaxed);
        set.add(element);
        match stored.resource.write(lease.token(), set) {
            Ok(()) => _ = stored.acknowledged.lock().unwrap().insert(element),
            Err(_) => count(&self.counts.refused),
        }
        yield_once().await;
    }

    /// Adds elements until `end`, and cancels some futures if the nemesis does that.
    fn work(&self, sets: &[StoredSet], me: u64, end: Instant) {
        let mut random = Rng::new();
        while Instant::now() < end {
            let mut polls = if self.nemesis.cancels() {
                random.u32(1..8)
            } else {
                u32::MAX
            };
            let mut adding = pin!(self.add(sets, me, &mut random));
            let mut context = Context::from_waker(Waker::noop());
            while adding.as_mut().poll(&mut context).is_pending() {
                polls -= 1;
                if polls == 0 {
                    count(&self.counts.cancelled);
                    break;
                }
                thread::sleep(MS / 8);
            }
            self.check_clock();
        }
    }

    /// The manager's clock never goes back, whatever the underlying clock does.
    fn check_clock(&self) {
        let before = self.latest.load(Ordering::Acquire);
        let now = self.locks.now().as_nanos();
        assert!(
            now >= before,
            "the manager's clock falls from {before} to {now}"
        );
        self.latest.fetch_max(now, Ordering::AcqRel);
    }

    fn disturb_clock(&self, clock: &FaultyClock, end: Instant) {
        let mut random = Rng::new();
        while Instant::now() < end {
            match random.u8(..3) {
                0 => clock.jump((3 * TTL).mul_f64(random.f64())),
                1 => clock.strobe((3 * TTL).mul_f64(random.f64())),
                _ => clock.stop(),
            }
            count(&self.counts.clock_faults);
            thread::sleep((2 * TTL).mul_f64(random.f64()));
            clock.heal();
            thread::sleep(TTL.mul_f64(random.f64()));
        }
    }

    fn grow_and_shrink(&self, end: Instant) {
        while Instant::now() < end {
            let grant = |key: u64| self.locks.try_acquire(1_000 + key, 9, 20 * TTL);
            let grow_and_shrink: Vec<_> = (0..3_000).map(grant).collect();
            let mut sizes = self.counts.sizes.lock().unwrap();
            sizes.insert(self.locks.stats().buckets);
            drop(grow_and_shrink);
            sizes.insert(self.locks.stats().buckets);
            thread::sleep(MS);
        }
    }

    /// A round with sets of its own.
    fn round(&self, clock: &FaultyClock, fenced: bool) {
        let sets: Vec<_> = (0..KEYS).map(|_| StoredSet::new(fenced)).collect();
        let end = Instant::now() + ROUND;
        thread::scope(|scope| {
            for me in 0..WORKERS {
                let sets = &sets;
                scope.spawn(move || self.work(sets, me, end));
            }
            if self.nemesis.disturbs_clock() {
                scope.spawn(|| self.disturb_clock(clock, end));
            }
            if self.nemesis.resizes() {
                scope.spawn(|| self.grow_and_shrink(end));
            }
        });
        for set in sets {
            set.audit(&self.counts);
        }
    }

    fn has_injected_all_faults(&self) -> bool {
        let (nemesis, counts) = (self.nemesis, &self.counts);
        (!nemesis.pauses_at_all() || happened(&counts.pauses))
            && (!nemesis.disturbs_clock() || happened(&counts.clock_faults))
            && (!nemesis.cancels() || happened(&counts.cancelled))
            && (!nemesis.resizes() || counts.sizes.lock().unwrap().len() > 1)
    }

    /// Checks the manager after the nemesis has stopped.
    fn recover(&self) {
        for key in 0..KEYS {
            let granted = self.locks.acquire(key, 9, TTL).wait_timeout(TIMEOUT);
            drop(granted.expect("there is nothing in its way"));
        }
        until("the end of all leases", || self.locks.is_empty());
        assert_eq!(self.locks.waiting(), 0);
    }
}

fn set_on(nemesis: Nemesis, fenced: bool) {
    let _scenario = FailScenario::setup();
    let clock = FaultyClock::new();
    let locks = LockManager::builder().clock(clock.clone()).build();
    let trial = Trial {
        nemesis,
        locks: locks.unwrap(),
        checker: Checker::new(KEYS),
        counts: Arc::default(),
        latest: AtomicU64::new(0),
    };
    let counts = &trial.counts;
    nemesis.set_on(counts);
    let (began, enough) = (Instant::now(), Duration::from_secs(crate::seconds()));
    let report = || format!("{nemesis:?}, fenced: {fenced}, {counts:?}");
    let harm = if fenced {
        &counts.refused
    } else {
        &counts.lost
    };
    while !happened(harm) || !trial.has_injected_all_faults() || began.elapsed() < enough {
        let is_in_time = began.elapsed() < enough + timeout::TIMEOUT;
        assert!(is_in_time, "no harm, or not each fault: {}", report());
        trial.round(&clock, fenced);
        let is_safe = !fenced || !happened(&counts.lost);
        assert!(is_safe, "a fenced resource has lost writes: {}", report());
    }
    clear_failpoints();
    trial.recover();
    let (expired, took) = (trial.locks.stats().expired, began.elapsed());
    println!("{}, {expired} expiries, in {took:.1?}", report());
}

/// Declares a test for each nemesis: against the unfenced resource, and then the fenced one.
macro_rules! tests {
    ($($name:ident: $nemesis:expr,)*) => {
        $(#[test]
        fn $name() {
            set_on($nemesis, false);
            set_on($nemesis, true);
        })*
    };
}

tests! {
    paused_as_a_lease_is_granted: Nemesis::Pauses(GRANT),
    paused_inside_of_a_renewal: Nemesis::Pauses(RENEW),
    paused_as_a_lease_ends: Nemesis::Pauses(RELEASE),
    paused_inside_of_the_sweep: Nemesis::Pauses(SWEEP),
    paused_as_the_table_grows_and_shrinks: Nemesis::Pauses(GROWTH),
    paused_as_a_lease_is_handed_over: Nemesis::Pauses(QUEUE),
    a_driver_that_stalls: Nemesis::Stall,
    a_clock_that_jumps_strobes_and_stops: Nemesis::Clock,
    futures_dropped_at_any_await_and_threads_that_give_up: Nemesis::Cancel,
    all_of_them_together: Nemesis::All,
}
