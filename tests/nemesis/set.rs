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
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use fail::FailScenario;
use fastrand::Rng;
use tenure::{Clock, Fenced, FencingToken, Lease, LockManager, StaleToken, Timestamp};
use tenure_test_support::patience::PATIENCE;

use crate::checker::Checker;
use crate::clock::FaultyClock;
use crate::{MS, clear_failpoints, until};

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
        let one_in = match point {
            // In each turn of the wheel and each move of a bucket.
            _ if ["wheel/", "resize/", "rebuild/"]
                .iter()
                .any(|start| point.starts_with(start)) =>
            {
                200
            }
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
    fn set_on(self, pauses: &Arc<AtomicUsize>) {
        for &point in tenure::failpoints::POINTS {
            let Some(one_in) = self.pauses(point) else {
                continue;
            };
            // A stalled driver frees no capacity, and hands no key over.
            let longest = if self == Self::Stall { 10 } else { 2 } * TTL;
            let pauses = Arc::clone(pauses);
            let pause = move || {
                if !thread::panicking() && fastrand::u32(..one_in) == 0 {
                    pauses.fetch_add(1, Ordering::Relaxed);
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
        self.0
            .get(element / 64)
            .is_some_and(|word| word >> (element % 64) & 1 == 1)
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

    /// The number of acknowledged elements, and of those that are lost.
    fn count(self) -> (usize, usize) {
        let set = self.resource.into_set();
        let acknowledged = self.acknowledged.into_inner().unwrap();
        let lost = acknowledged
            .iter()
            .filter(|element| !set.has(**element))
            .count();
        (acknowledged.len(), lost)
    }
}

/// Not ready the first time.
struct Yield(bool);

impl Future for Yield {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

/// A lease that is released when the future that holds it is dropped.
struct Held<'a> {
    checker: &'a Checker,
    key: usize,
    lease: Option<Lease<'a>>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.lease.take() {
            self.checker.release(self.key, lease);
        }
    }
}

/// One run of one resource under one nemesis.
struct Trial {
    nemesis: Nemesis,
    locks: LockManager,
    checker: Checker,
    grants: AtomicUsize,
    refused: AtomicUsize,
    cancelled: AtomicUsize,
    /// The injected faults: pauses, clock faults, and the bucket counts that the table had.
    pauses: Arc<AtomicUsize>,
    clock_faults: AtomicUsize,
    sizes: Mutex<BTreeSet<usize>>,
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
            0 => self.locks.try_acquire(key as u64, me, TTL),
            1 => self
                .locks
                .acquire(key as u64, me, TTL)
                .wait_timeout(timeout),
            _ => self.locks.acquire(key as u64, me, TTL).await,
        };
        let Ok(lease) = granted else {
            return;
        };
        self.checker.granted(&self.locks, key, before, &lease);
        self.grants.fetch_add(1, Ordering::Relaxed);
        let mut held = Held {
            checker: &self.checker,
            key,
            lease: Some(lease),
        };
        if let Some(lease) = &held.lease {
            self.write(&sets[key], key, lease, random).await;
        }
        if random.u8(..4) == 0 {
            held.lease.take().map(Lease::detach);
        }
    }

    async fn write(&self, stored: &StoredSet, key: usize, lease: &Lease<'_>, random: &mut Rng) {
        Yield(false).await;
        let Ok(mut set) = stored.resource.read(lease.token()) else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return;
        };
        if random.bool()
            && let Ok(until) = lease.renew(TTL)
        {
            self.checker.renewed(key, lease, until);
        }
        Yield(false).await;
        // As for a garbage collection, or a page fault on a slow disk.
        if !self.nemesis.pauses_before_writes() && random.u8(..4) == 0 {
            thread::sleep((2 * TTL).mul_f64(random.f64()));
        }
        let element = stored.next.fetch_add(1, Ordering::Relaxed);
        set.add(element);
        match stored.resource.write(lease.token(), set) {
            Ok(()) => _ = stored.acknowledged.lock().unwrap().insert(element),
            Err(_) => _ = self.refused.fetch_add(1, Ordering::Relaxed),
        }
        Yield(false).await;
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
                    self.cancelled.fetch_add(1, Ordering::Relaxed);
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
            self.clock_faults.fetch_add(1, Ordering::Relaxed);
            thread::sleep((2 * TTL).mul_f64(random.f64()));
            clock.heal();
            thread::sleep(TTL.mul_f64(random.f64()));
        }
    }

    fn grow_and_shrink(&self, end: Instant) {
        while Instant::now() < end {
            let grant = |key: u64| self.locks.try_acquire(1_000 + key, 9, 20 * TTL);
            let grow_and_shrink: Vec<_> = (0..3_000).map(grant).collect();
            let mut sizes = self.sizes.lock().unwrap();
            sizes.insert(self.locks.stats().buckets);
            drop(grow_and_shrink);
            sizes.insert(self.locks.stats().buckets);
            thread::sleep(MS);
        }
    }

    /// A round with sets of its own: how many elements were acknowledged, and how many lost.
    fn round(&self, clock: &FaultyClock, fenced: bool) -> (usize, usize) {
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
        let counts = sets.into_iter().map(StoredSet::count);
        counts.fold((0, 0), |(all, lost), (more, more_lost)| {
            (all + more, lost + more_lost)
        })
    }

    fn has_injected_all_faults(&self) -> bool {
        let count = |of: &AtomicUsize| of.load(Ordering::Relaxed);
        let nemesis = self.nemesis;
        (!nemesis.pauses_at_all() || count(&self.pauses) > 0)
            && (!nemesis.disturbs_clock() || count(&self.clock_faults) > 0)
            && (!nemesis.cancels() || count(&self.cancelled) > 0)
            && (!nemesis.resizes() || self.sizes.lock().unwrap().len() > 1)
    }

    /// Checks the manager after the nemesis has stopped.
    fn recover(&self) {
        let timeout = Duration::from_secs(20);
        for key in 0..KEYS {
            let granted = self.locks.acquire(key as u64, 9, TTL).wait_timeout(timeout);
            drop(granted.expect("there is nothing in its way"));
        }
        assert!(until(timeout, || self.locks.is_empty()), "{:?}", self.locks);
        assert_eq!(self.locks.waiting(), 0);
    }
}

/// A clock that the manager and the test share.
#[derive(Clone, Debug)]
struct Shared(Arc<FaultyClock>);

impl Clock for Shared {
    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

fn set_on(nemesis: Nemesis, fenced: bool) {
    let _scenario = FailScenario::setup();
    let clock = Arc::new(FaultyClock::new());
    let locks = LockManager::builder()
        .clock(Shared(Arc::clone(&clock)))
        .build();
    let trial = Trial {
        nemesis,
        locks: locks.unwrap(),
        checker: Checker::new(KEYS),
        grants: AtomicUsize::new(0),
        refused: AtomicUsize::new(0),
        cancelled: AtomicUsize::new(0),
        pauses: Arc::default(),
        clock_faults: AtomicUsize::new(0),
        sizes: Mutex::default(),
        latest: AtomicU64::new(0),
    };
    nemesis.set_on(&trial.pauses);
    let (began, mut acknowledged, mut lost) = (Instant::now(), 0, 0);
    let enough = Duration::from_secs(crate::seconds());
    loop {
        let counts = trial.round(&clock, fenced);
        acknowledged += counts.0;
        lost += counts.1;
        let refused = trial.refused.load(Ordering::Relaxed);
        if fenced {
            assert_eq!(lost, 0, "{nemesis:?}: a fenced resource has lost writes");
        }
        let shown = if fenced { refused > 0 } else { lost > 0 };
        if shown && trial.has_injected_all_faults() && began.elapsed() >= enough {
            break;
        }
        assert!(
            began.elapsed() < enough + PATIENCE,
            "{nemesis:?} does no harm, or nothing: fenced {fenced}, {} pauses, {} warps, {} sizes",
            trial.pauses.load(Ordering::Relaxed),
            trial.clock_faults.load(Ordering::Relaxed),
            trial.sizes.lock().unwrap().len(),
        );
    }
    clear_failpoints();
    trial.recover();
    let count = |of: &AtomicUsize| of.load(Ordering::Relaxed);
    println!(
        "{nemesis:?}, {}: {} grants, {} expiries, {acknowledged} writes acknowledged, {} stale ones refused, \
         {lost} lost; {} pauses, {} clocks bent, {} sizes of the table, {} operations cancelled, in {:.1?}",
        if fenced { "fenced" } else { "unfenced" },
        count(&trial.grants),
        trial.locks.stats().expired,
        count(&trial.refused),
        count(&trial.pauses),
        count(&trial.clock_faults),
        trial.sizes.lock().unwrap().len(),
        count(&trial.cancelled),
        began.elapsed(),
    );
}

fn on_both(nemesis: Nemesis) {
    set_on(nemesis, false);
    set_on(nemesis, true);
}

#[test]
fn paused_as_a_lease_is_granted() {
    on_both(Nemesis::Pauses(GRANT));
}

#[test]
fn paused_inside_of_a_renewal() {
    on_both(Nemesis::Pauses(RENEW));
}

#[test]
fn paused_as_a_lease_ends() {
    on_both(Nemesis::Pauses(RELEASE));
}

#[test]
fn paused_inside_of_the_sweep() {
    on_both(Nemesis::Pauses(SWEEP));
}

#[test]
fn paused_as_the_table_grows_and_shrinks() {
    on_both(Nemesis::Pauses(GROWTH));
}

#[test]
fn paused_as_a_lease_is_handed_over() {
    on_both(Nemesis::Pauses(QUEUE));
}

#[test]
fn a_driver_that_stalls() {
    on_both(Nemesis::Stall);
}

#[test]
fn a_clock_that_jumps_strobes_and_stops() {
    on_both(Nemesis::Clock);
}

#[test]
fn futures_dropped_at_any_await_and_threads_that_give_up() {
    on_both(Nemesis::Cancel);
}

#[test]
fn all_of_them_together() {
    on_both(Nemesis::All);
}
