//! Threads that panic at each failpoint, one after the other.
//!
//! Meanwhile other threads acquire, renew, release, wait for and forget leases of common keys. One
//! more thread waits for the key that the panicking threads use, and no other thread uses that key.
//! The panicking threads are busy with leases, waiters, sessions, and a table that grows and
//! shrinks. After each point, at rest:
//!
//! - no key had two holders, and tokens rose (`checker.rs`);
//! - every wait was served, with no help but from the thread that turns the wheel;
//! - every key can be granted again, and is handed over from a holder to a waiter;
//! - no lease and no waiter is counted any more;
//! - the wheel does not wake up in every tick;
//! - no cell is lost: as many leases as cells were ever used can be held at once. With a limit on
//!   the number of leases, as many as that.

use std::collections::BTreeSet;
use std::fs;
use std::num::NonZeroU64;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fail::FailScenario;
use tenure::failpoints::POINTS;
use tenure::reservation::{Block, Reservation, ReservationError};
use tenure::{AcquireError, Lease, LockManager, ManualClock, Mode, SystemClock};
use tenure_test_support::setup::HOUR;
use tenure_test_support::task::Task;

use crate::checker::Checker;
use crate::{MS, TIMEOUT, until};

/// The TTL of the leases of threads that panic.
const TTL: Duration = Duration::from_millis(25);
/// The number of keys that the surviving threads contend for.
const KEYS: usize = 6;
/// The key that the panicking threads use.
const DOOMED_KEY: usize = KEYS;
/// The first of their other keys.
const PRIVATE_KEYS: usize = 1_000;
/// So many leases that the table grows, and that their release makes it shrink however many free
/// cells the threads have cached. With fewer, only the thread that turns the wheel may shrink it.
const MANY: usize = 6_000;
/// The most leases, in a manager with a limit.
const LIMIT: usize = 8_000;

/// The failpoints that the driver passes while other threads do all the rest.
const DRIVER_POINTS: [&str; 17] = [
    "driver/sleeping",
    "driver/turning",
    "handover/granted",
    "handover/popped",
    "handover/settled",
    "handover/waking",
    "kill/finished",
    "kill/killed",
    "kill/unlinked",
    "queue/emptied",
    "queue/hearing",
    "queue/sweeping",
    "session/over",
    "session/winding",
    "wheel/looked",
    "wheel/moved",
    "wheel/turning",
];

/// The name of the threads that are made to panic.
const DOOMED: &str = "doomed";

/// The payload of an injected panic.
struct Killed;

/// Makes the thread named `doomed` panic at that point. Each of its passes lowers the countdown
/// that is returned, and the pass that reaches 0 panics.
fn kill_at(point: &'static str, doomed: &'static str) -> Arc<AtomicUsize> {
    let shared = Arc::new(AtomicUsize::new(0));
    let countdown = Arc::clone(&shared);
    let callback = move || {
        let is_doomed = thread::current().name() == Some(doomed);
        let shorter = |left: usize| left.checked_sub(1);
        // A second panic would end the process.
        if is_doomed
            && !thread::panicking()
            && countdown.try_update(Ordering::AcqRel, Ordering::Acquire, shorter) == Ok(1)
        {
            // Without the panic hook, which would print.
            resume_unwind(Box::new(Killed));
        }
    };
    fail::cfg_callback(point, callback).unwrap();
    shared
}

/// Runs `body` on a thread that must panic at its first pass of that point.
fn dies_at(point: &'static str, body: impl FnOnce() + Send) {
    kill_at(point, DOOMED).store(1, Ordering::Release);
    let died = thread::scope(|scope| spawn(scope, DOOMED, body).join());
    assert!(died.is_err_and(|cause| cause.is::<Killed>()), "{point}");
    fail::remove(point);
}

/// The pass at which a thread panics, with `to_come` more panics to follow. The last panic comes at
/// the first pass, and so at the key that is waited for. An operation on many cells is interrupted
/// in the middle.
fn countdown_start(point: &str, to_come: usize) -> usize {
    let step = point.strip_prefix("resize/");
    // These are passed for each bucket.
    if matches!(step, Some("copied" | "done" | "frozen" | "published")) {
        fastrand::usize(1..60)
    } else {
        1 + to_come % 4
    }
}

/// The options of the manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Options {
    Plain,
    /// A limit on leases, deadlock detection, names, and a subscriber to all events.
    All,
}

/// The manager and its load, while threads panic.
struct Workload {
    locks: LockManager,
    options: Options,
    checker: Checker,
    grants: AtomicUsize,
    over: AtomicBool,
    /// The wheel is no longer turned.
    is_wheel_stopped: AtomicBool,
}

impl Workload {
    fn new(options: Options, driver: Option<&str>) -> Self {
        let mut builder = LockManager::builder()
            .clock(SystemClock::new())
            .thread_name(driver.unwrap_or("none"))
            .driver(driver.is_some());
        if options == Options::All {
            builder = builder
                .max_keys(LIMIT)
                .deadlock_detection(4)
                .introspection(true);
        }
        Self {
            locks: builder.build().unwrap(),
            options,
            checker: Checker::new(KEYS),
            grants: AtomicUsize::new(0),
            over: AtomicBool::new(false),
            is_wheel_stopped: AtomicBool::new(false),
        }
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Acquires, renews, releases or lets expire.
    fn survive(&self, me: u64) {
        let mut random = fastrand::Rng::with_seed(me);
        while !self.is_over() {
            let key = random.usize(..KEYS);
            let before = self.checker.before(key);
            let ttl = random.u32(1..6) * MS;
            let granted = if random.bool() {
                self.locks.try_acquire(key, me, ttl)
            } else {
                let granted = self.locks.acquire(key, me, ttl).wait_timeout(TIMEOUT);
                assert!(!matches!(granted, Err(AcquireError::TimedOut)), "key {key}");
                granted
            };
            let Ok(lease) = granted else {
                continue;
            };
            self.grants.fetch_add(1, Ordering::Relaxed);
            self.checker.granted(&self.locks, key, before, &lease);
            if random.bool()
                && let Ok(until) = lease.renew(2 * ttl)
            {
                self.checker.renewed(key, &lease, until);
            }
            if random.u8(..4) == 0 {
                lease.detach();
            } else {
                self.checker.release(key, lease);
            }
            if random.u8(..8) == 0 {
                thread::sleep(MS / 2);
            }
        }
    }

    /// Waits for the key that the panicking threads use, again and again.
    fn wait_for_doomed_key(&self) {
        while !self.is_over() {
            let granted = self.locks.acquire(DOOMED_KEY, 7, TTL).wait_timeout(TIMEOUT);
            drop(granted.expect("each waiter is served"));
            thread::sleep(MS / 4);
        }
    }

    fn turn(&self) {
        while !self.is_wheel_stopped.load(Ordering::Acquire) {
            self.locks.advance();
            thread::sleep(MS);
        }
    }

    /// Runs each kind of operation once, unless it panics first.
    fn do_everything(&self) {
        self.hold();
        self.wait();
        self.revoke_and_expire();
        self.share();
        self.open_session();
        self.grow_and_shrink();
        self.expire();
    }

    fn held(&self, key: usize, ttl: Duration) -> Option<Lease<'_>> {
        self.locks.acquire(key, 99, ttl).wait_timeout(10 * MS).ok()
    }

    /// Plain leases, renewed in each way.
    fn hold(&self) {
        for key in [DOOMED_KEY, PRIVATE_KEYS] {
            let Some(lease) = self.held(key, TTL) else {
                continue;
            };
            let _ = lease.renew(2 * TTL);
            let _ = self.locks.renew(key, lease.token(), 3 * TTL);
            // Time for other threads to queue.
            thread::sleep(MS);
            let _ = self.locks.renew(key, lease.token(), 4 * TTL);
            let _ = lease.renew(5 * TTL);
            let _ = lease.release();
        }
        for key in PRIVATE_KEYS..PRIVATE_KEYS + 4 {
            let lease = self.locks.try_acquire(key, 99, TTL);
            let _ = lease.map(|lease| lease.renew(2 * TTL));
        }
    }

    /// Waits behind its own lease. One wait times out at the head of the queue, one behind another,
    /// and one is dropped after the hand-over.
    fn wait(&self) {
        for key in [DOOMED_KEY, PRIVATE_KEYS] {
            let lease = self.held(key, TTL);
            let _ = self.locks.acquire(key, 101, TTL).wait_timeout(MS);
            let mut waiting = Task::new(self.locks.acquire(key, 100, TTL));
            let _ = waiting.poll();
            let _ = self.locks.acquire(key, 101, TTL).wait_timeout(MS);
            drop(lease);
            drop(waiting);
        }
    }

    /// Ends detached leases by key.
    fn revoke_and_expire(&self) {
        for key in [DOOMED_KEY, PRIVATE_KEYS + 1] {
            let _ = self.held(key, TTL).map(Lease::detach);
            let _ = self.locks.revoke(key);
            let _ = self.held(key, MS).map(Lease::detach);
            thread::sleep(2 * MS);
            let _ = self.locks.holder(key);
        }
    }

    /// Leases that are entered again, which moves them to queues; and some that others may share,
    /// of which one is upgraded.
    fn share(&self) {
        for key in [DOOMED_KEY, PRIVATE_KEYS + 2] {
            let again = |ttl| {
                let acquire = self.locks.acquire(key, 99, ttl).reentrant();
                acquire.wait_timeout(10 * MS).ok()
            };
            let outer = self.held(key, TTL);
            drop(again(TTL));
            drop(outer);
            let _ = self.held(key, 2 * MS).map(Lease::detach);
            let _ = again(2 * MS).map(Lease::detach);
            thread::sleep(3 * MS);
            drop(again(TTL));
            let shared = self.held(key, TTL).map(|mut lease| {
                let _ = lease.downgrade();
                lease
            });
            let other = self.locks.acquire(key, 98, TTL).shared().try_now();
            drop(shared);
            let _ = other.map(|mut lease| lease.upgrade(TTL).wait_timeout(MS));
        }
    }

    /// Closes a session with leases in it, and lets one expire.
    fn open_session(&self) {
        for ttl in [TTL, 2 * MS] {
            let Ok(session) = self.locks.session(99, ttl) else {
                continue;
            };
            let of_session = session.acquire(DOOMED_KEY).wait_timeout(10 * MS);
            let _ = of_session.map(Lease::detach);
            for key in [PRIVATE_KEYS + 3, PRIVATE_KEYS + 4] {
                let _ = session.try_acquire(key).map(Lease::detach);
            }
            if ttl < TTL {
                thread::sleep(2 * ttl);
            }
        }
    }

    /// Many leases in buckets that have others, so that dead cells pile up; then so many that the
    /// table grows, and none, so that it shrinks.
    fn grow_and_shrink(&self) {
        let grant = |key| self.locks.try_acquire(key, 99, 20 * TTL).ok();
        let mut leases: Vec<_> = (2_000..2_300).map(grant).collect();
        for _ in 0..5 {
            for (lease, key) in leases.iter_mut().zip(2_000..) {
                *lease = None;
                *lease = grant(key);
            }
        }
        leases.extend((3_000..3_000 + MANY).map(grant));
    }

    /// Reclaims expired leases on this thread.
    fn expire(&self) {
        for key in PRIVATE_KEYS + 10..PRIVATE_KEYS + 30 {
            let _ = self.locks.try_acquire(key, 99, MS).map(Lease::detach);
        }
        let end = Instant::now() + 3 * MS;
        while Instant::now() < end {
            self.locks.advance();
        }
    }

    /// Turns the wheel until `done` holds.
    #[track_caller]
    fn turn_until(&self, what: &str, done: impl Fn() -> bool) {
        until(what, || {
            self.locks.advance();
            done()
        });
    }

    /// The number of cells that were ever used, once no resize is running.
    fn cells_used(&self) -> usize {
        self.turn_until("the end of a resize", || !self.locks.stats().resizing);
        let fresh = LockManager::builder().driver(false).build().unwrap();
        let words = |stats: tenure::Stats| stats.memory_bytes - stats.buckets * size_of::<u64>();
        (words(self.locks.stats()) - words(fresh.stats())) / 64
    }

    /// Checks that the idle manager is as it was at the start.
    fn check(&self, driver: bool) {
        let locks = &self.locks;
        self.turn_until("the end of all leases", || locks.is_empty());
        assert_eq!(locks.waiting(), 0);
        let keys = |private| (0..=DOOMED_KEY).chain(PRIVATE_KEYS..PRIVATE_KEYS + private);
        for key in keys(30).chain(2_000..2_300).chain(3_000..3_000 + MANY) {
            let granted = locks.try_acquire(key, 1, TTL).map(drop);
            assert_eq!(granted, Ok(()), "key {key}");
        }
        for key in keys(5) {
            let first = locks.try_acquire(key, 1, TIMEOUT).expect("free");
            let mut waiting = Task::pending(locks.acquire(key, 2, TIMEOUT));
            assert!(locks.try_acquire(key, 3, TIMEOUT).is_err(), "key {key}");
            drop(first);
            assert!(waiting.poll().is_some(), "key {key}");
        }
        self.turn_until("an idle wheel", || {
            let next = locks.next_wakeup();
            next.is_none_or(|next| next > locks.now().saturating_add(2 * MS))
        });
        assert!(locks.is_empty(), "{} leases out at last", locks.len());
        self.check_cells(driver);
    }

    /// Checks that each cell of the idle manager can hold a lease.
    fn check_cells(&self, driver: bool) {
        let locks = &self.locks;
        let mut cells_used = self.cells_used();
        let mut leases = vec![];
        let capacity = loop {
            let buckets = locks.stats().buckets;
            match locks.try_acquire(100_000 + leases.len(), 1, HOUR) {
                Ok(lease) if self.options == Options::Plain && self.cells_used() > cells_used => {
                    if locks.stats().buckets == buckets {
                        break cells_used;
                    }
                    // A resize may have taken the fresh cells, for its copies. They count too.
                    cells_used = self.cells_used();
                    leases.push(lease);
                }
                Ok(lease) => leases.push(lease),
                Err(full) => {
                    assert_eq!(full, AcquireError::CapacityExceeded { capacity: LIMIT });
                    break LIMIT;
                }
            }
        };
        let out = leases.len();
        assert!(out <= capacity, "{out} leases in a capacity of {capacity}");
        let lost = capacity - out;
        // A live thread caches up to 224 free cells.
        let is_cached = driver && self.options == Options::Plain && lost <= 224;
        assert!(lost == 0 || is_cached, "{lost} of {capacity} lost for ever");
    }
}

fn spawn<'s>(
    scope: &'s thread::Scope<'s, '_>,
    name: &str,
    body: impl FnOnce() + Send + 's,
) -> thread::ScopedJoinHandle<'s, ()> {
    let named = thread::Builder::new().name(name.to_owned());
    named.spawn_scoped(scope, body).unwrap()
}

/// Makes so many threads panic at a point. Returns how many grants the other threads had meanwhile.
///
/// If the driver panics, it is the same thread each time, since the driver survives a panic.
fn die_at(point: &'static str, deaths: usize, options: Options, driver: bool) -> usize {
    scopeguard::defer_on_unwind! { eprintln!("after a panic at {point}"); }
    let workload = Workload::new(options, driver.then_some(DOOMED));
    let events = (options == Options::All).then(|| workload.locks.events(100));
    let countdown = kill_at(point, DOOMED);
    thread::scope(|scope| {
        let workload = &workload;
        let mut others = vec![spawn(scope, "mourner", || workload.wait_for_doomed_key())];
        others.extend((1..3).map(|me| spawn(scope, "survivor", move || workload.survive(me))));
        let turner = (!driver).then(|| spawn(scope, "turner", || workload.turn()));
        // Stops the other threads, also if the test fails.
        scopeguard::defer! {
            workload.over.store(true, Ordering::Release);
            workload.is_wheel_stopped.store(true, Ordering::Release);
        }
        for to_come in (0..deaths).rev() {
            countdown.store(countdown_start(point, to_come), Ordering::Release);
            let busy = if driver { "busy" } else { DOOMED };
            until("a pass of the point", || {
                let died = spawn(scope, busy, || workload.do_everything()).join();
                match died {
                    Err(cause) if !cause.is::<Killed>() => resume_unwind(cause),
                    _ => countdown.load(Ordering::Acquire) == 0,
                }
            });
            let seen = workload.grants.load(Ordering::Relaxed);
            let others_progress = || workload.grants.load(Ordering::Relaxed) > seen + 20;
            until("grants to the other threads", others_progress);
        }
        // The leases of the dead expire.
        thread::sleep(2 * TTL);
        workload.over.store(true, Ordering::Release);
        for other in others {
            other.join().unwrap();
        }
        workload.is_wheel_stopped.store(true, Ordering::Release);
        // The scope would not wait until the thread has returned its cached cells.
        if let Some(turner) = turner {
            turner.join().unwrap();
        }
    });
    fail::remove(point);
    drop(events);
    workload.check(driver);
    workload.grants.into_inner()
}

fn die_at_each(points: &[&'static str], options: Options, driver: bool) {
    let _scenario = FailScenario::setup();
    let deaths = 2 * crate::times();
    let (began, mut grants) = (Instant::now(), 0);
    for point in points {
        grants += die_at(point, deaths, options, driver);
    }
    println!(
        "{options:?}{}: {deaths} deaths at each of {} points, {grants} grants meanwhile, in {:.1?}",
        if driver { ", the driver" } else { "" },
        points.len(),
        began.elapsed(),
    );
}

/// Points that the callers of a manager pass.
fn caller_points() -> Vec<&'static str> {
    let mut points = POINTS.to_vec();
    points.retain(|point| !point.starts_with("driver/") && !point.starts_with("reservation/"));
    points
}

#[test]
fn a_thread_that_dies_at_any_point_costs_nothing_but_its_own_leases() {
    die_at_each(&caller_points(), Options::Plain, false);
}

#[test]
fn a_thread_that_dies_costs_nothing_but_its_own_leases_with_all_options() {
    die_at_each(&caller_points(), Options::All, false);
}

#[test]
fn a_driver_that_panics_goes_on() {
    die_at_each(&DRIVER_POINTS, Options::Plain, true);
}

/// A table of 2,048 buckets grows at 513 cells. Here that is when it takes the last free ones.
#[test]
fn the_copies_of_a_resize_do_not_count_as_lost_cells() {
    let _scenario = FailScenario::setup();
    for count in 513..=528 {
        let workload = Workload::new(Options::Plain, None);
        let locks = &workload.locks;
        let mut leases = vec![];
        let grant = |key| locks.try_acquire(key, 1, HOUR).unwrap();
        // Each thread returns its free cells when it ends.
        thread::scope(|scope| scope.spawn(|| leases.extend((0..count).map(grant))).join()).unwrap();
        thread::scope(|scope| scope.spawn(|| drop(leases)).join()).unwrap();
        workload.turn_until("a small table", || locks.stats().buckets <= 2_048);
        workload.check_cells(false);
    }
}

/// A thread that panicked in a queue leaves no waiter that would hold up others, and no lease that
/// lasts an hour.
#[test]
fn the_waiter_of_a_thread_that_died_in_a_queue_is_skipped() {
    let _scenario = FailScenario::setup();
    for point in ["wait/queued", "cancel/leaving"] {
        let builder = LockManager::builder().clock(ManualClock::new());
        let locks = builder.build().unwrap();
        let held = locks.try_acquire(1, 1, HOUR).unwrap();
        dies_at(point, || drop(locks.acquire(1, 2, HOUR).wait_timeout(MS)));
        let mut next = Task::pending(locks.acquire(1, 3, HOUR));
        drop(held);
        assert!(next.poll().is_some(), "{point}");
        assert_eq!(locks.waiting(), 0);
    }
}

/// Its record is free by then, so it can't get a session.
#[test]
fn the_waiter_of_a_set_that_died_in_a_queue_is_skipped() {
    let _scenario = FailScenario::setup();
    let builder = LockManager::builder().clock(ManualClock::new());
    let locks = builder.build().unwrap();
    let held = locks.try_acquire(2, 1, HOUR).unwrap();
    dies_at("cancel/leaving", || {
        drop(locks.acquire_all([3], 2, HOUR).wait());
        drop(locks.acquire_all([1, 2], 2, HOUR).wait_timeout(MS));
    });
    let mut next = Task::pending(locks.acquire(2, 3, HOUR).min_hold(MS));
    drop(held);
    assert!(next.poll().is_some());
    assert_eq!(locks.waiting(), 0);
}

/// The holder panics in its release. The key is handed over although no other thread touches it and
/// no time passes.
#[test]
fn a_key_is_handed_on_though_its_release_is_cut_off() {
    let _scenario = FailScenario::setup();
    // The table holds a permit that was handed over, and the queue any other lease.
    for (mode, point) in [
        (Mode::Permit { of: 2 }, "release/unlinked"),
        (Mode::Shared, "handover/waking"),
        (Mode::Exclusive, "handover/waking"),
    ] {
        let builder = LockManager::builder().clock(ManualClock::new());
        let locks = builder.build().unwrap();
        let held = locks.try_acquire(1, 1, HOUR).unwrap();
        let mut doomed = Task::pending(locks.acquire(1, 2, HOUR).mode(mode));
        let mut next = Task::pending(locks.acquire(1, 3, HOUR));
        drop(held);
        let doomed = doomed.granted();
        dies_at(point, move || drop(doomed));
        assert!(next.poll().is_some(), "{point}");
        assert_eq!(locks.waiting(), 0);
    }
}

/// A backend with a short authority lease.
#[derive(Default)]
struct Backend {
    last: u64,
}

impl Reservation for Backend {
    fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        Ok(())
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        Ok(Some(60 * MS))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        let block = Block::after(self.last, tokens)?;
        self.last = block.last().get();
        Ok(block)
    }
}

#[test]
fn a_keeper_of_a_reservation_that_panics_goes_on() {
    let _scenario = FailScenario::setup();
    for point in ["reservation/renewing", "reservation/reserved"] {
        let builder = LockManager::builder().clock(SystemClock::new());
        let builder = builder.block_size(NonZeroU64::new(50).unwrap());
        let locks = builder.reservation(Backend::default()).build().unwrap();
        let countdown = kill_at(point, "tenure-reservation");
        let mut last = 0;
        let mut grants = |times| {
            let mut granted = 0;
            until(&format!("{times} grants after {point}"), || {
                // It may be without authority for a while, or without tokens.
                if let Ok(lease) = locks.try_acquire(1, 1, MS) {
                    let token = lease.token().get();
                    assert!(token > last, "{point}: {token} after {last}");
                    (last, granted) = (token, granted + 1);
                }
                granted == times
            });
        };
        for _ in 0..crate::times() {
            countdown.store(1, Ordering::Release);
            until(point, || {
                grants(10);
                countdown.load(Ordering::Acquire) == 0
            });
            grants(100);
        }
        fail::remove(point);
    }
}

/// The text of all Rust files in a directory.
fn sources(path: &Path) -> String {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        entries
            .map(|entry| sources(&entry.unwrap().path()))
            .collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        fs::read_to_string(path).unwrap()
    } else {
        String::new()
    }
}

#[test]
fn the_list_of_points_is_what_the_sources_have_and_the_table_explains() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let text = sources(&src);
    let calls = text.split("failpoint!(\"").skip(1);
    let passed: BTreeSet<_> = calls.filter_map(|call| call.split('"').next()).collect();
    let listed: BTreeSet<_> = POINTS.iter().copied().collect();
    assert_eq!(listed, passed);
    assert_eq!(listed.len(), POINTS.len(), "one twice");
    let table = fs::read_to_string(src.join("sync/failpoint.rs")).unwrap();
    // A name in the first cell of a row, or before a colon in the list, is explained there.
    let rows = table.split("\n//! | `").skip(1);
    let in_rows = rows.flat_map(|row| row.split(" |").next().unwrap().split('`'));
    let list = &table[table.find("The other points cost").expect("the list")..];
    let items = list.match_indices("`:");
    let names = in_rows.chain(items.filter_map(|(end, _)| list[..end].rsplit('`').next()));
    assert_eq!(listed, names.filter(|name| name.contains('/')).collect());
}
