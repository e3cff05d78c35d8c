//! A manager on Tokio's clock.

use std::cell::RefCell;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::{Node, Routing};
use tenure::reservation::Memory;
use tenure::{AcquireError, BuildError, Lease, LockManager, Locks, ManualClock, Mode, Timestamp};
use tenure_test_support::setup::ms;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(30);

fn manager() -> LockManager {
    LockManager::builder()
        .tokio_time()
        .build()
        .expect("in a runtime")
}

fn manager_in(runtime: &Runtime) -> LockManager {
    let _entered = runtime.enter();
    manager()
}

pub(crate) fn paused() -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

/// A runtime of each flavour, in real time.
fn running() -> [Runtime; 2] {
    [Builder::new_current_thread(), Builder::new_multi_thread()]
        .map(|mut builder| builder.enable_time().build().expect("a runtime"))
}

/// How long another owner waits for the key.
async fn wait_for(locks: &LockManager, key: &str) -> Duration {
    let start = Instant::now();
    let granted = timeout(100 * TTL, locks.acquire(key, 99, TTL)).await;
    drop(granted.expect("in time").expect("granted"));
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn leases_sessions_and_transactions_expire_in_paused_time() {
    let locks = manager();
    // The driver sleeps for this one, and has to be woken for the others.
    let _long = locks.try_acquire("long", 1, 1000 * TTL).expect("free");
    sleep(ms(5)).await;

    let lease = locks.try_acquire("k", 1, TTL).expect("free");
    assert_eq!(wait_for(&locks, "k").await, TTL);
    assert!(!lease.is_live());

    let session = locks.session(1, TTL).expect("valid");
    let _lease = session.try_acquire("k").expect("free");
    assert_eq!(wait_for(&locks, "k").await, TTL);

    let mut transaction = locks.transaction(1, TTL);
    transaction.try_lock("k", Mode::Exclusive).expect("free");
    assert_eq!(wait_for(&locks, "k").await, TTL);
    assert!(transaction.commit().is_err());
}

#[tokio::test(start_paused = true)]
async fn renewals_and_lock_delays_run_in_paused_time() {
    let locks = manager();
    let _delayed = locks.acquire("k", 1, TTL).lock_delay(TTL).await;
    assert_eq!(wait_for(&locks, "k").await, 2 * TTL);

    let _renewed = locks.acquire("k", 1, TTL).auto_renew(10 * TTL).await;
    assert!((10 * TTL..=11 * TTL).contains(&wait_for(&locks, "k").await));

    let mut transaction = locks.transaction(1, TTL).auto_renew(10 * TTL);
    transaction.try_lock("k", Mode::Exclusive).expect("free");
    assert!((10 * TTL..=11 * TTL).contains(&wait_for(&locks, "k").await));
}

#[tokio::test(start_paused = true)]
async fn the_alarms_of_a_node_ring_in_paused_time() {
    let builder = || Node::builder("bank", Routing::Hashed { slots: 1 }).tokio_time();
    let node = builder()
        .locks(LockManager::builder())
        .with_term()
        .build()
        .expect("valid");
    node.open(0, 1).expect("new");
    node.extend_term(node.precise_now().saturating_add(TTL));
    let lease = node.try_acquire("k", 1, 10 * TTL).expect("free");
    assert!(timeout(TTL / 2, lease.lost()).await.is_err());
    assert!(timeout(TTL, lease.lost()).await.is_ok());

    let client = builder()
        .coordinating()
        .max_wait(TTL)
        .build()
        .expect("valid");
    client.forward_with(10 * TTL, drop);
    let mut transaction = client.transaction(1, 10 * TTL);
    let answer = timeout(2 * TTL, transaction.lock("k", Mode::Shared)).await;
    assert!(
        matches!(answer, Ok(Err(AcquireError::TimedOut))),
        "{answer:?}"
    );
}

#[test]
fn an_idle_manager_sets_no_timer_and_its_task_ends_with_it() {
    let parks = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&parks);
    let mut builder = Builder::new_current_thread();
    builder.on_thread_park(move || _ = counted.fetch_add(1, Ordering::Relaxed));
    let runtime = builder.enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let tasks = || Handle::current().metrics().num_alive_tasks();
        drop(manager());
        let locks = manager();
        // The table grows, and shrinks again.
        for key in 0..20_000 {
            let _ = locks.try_acquire(key, 1, TTL).expect("free").detach();
        }
        sleep(2 * TTL).await;
        assert_eq!((locks.len(), tasks()), (0, 1));
        // With a timer, Tokio would move its clock while it waits for the thread.
        let (done, waited) = tokio::sync::oneshot::channel();
        let before = Instant::now();
        parks.store(0, Ordering::Relaxed);
        thread::spawn(move || {
            thread::sleep(ms(50));
            done.send(())
        });
        waited.await.expect("sent");
        assert_eq!(Instant::now(), before);
        assert!(parks.load(Ordering::Relaxed) <= 3);

        let _outlives = locks.try_acquire("k", 1, TTL).expect("free").into_owned();
        sleep(ms(1)).await;
        drop(locks);
        sleep(ms(1)).await;
        assert_eq!(tasks(), 0);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn no_thread_is_started() {
    tenure_test_support::process::in_own_process("tokio_time::no_thread_is_started", || {
        let threads = || std::fs::read_dir("/proc/self/task").expect("Linux").count();
        let before = threads();
        for is_paused in [false, true] {
            let runtime = Builder::new_current_thread()
                .enable_time()
                .start_paused(is_paused)
                .build();
            runtime.expect("a runtime").block_on(async {
                let node = Node::builder("bank", Routing::Ranges)
                    .with_term()
                    .tokio_time();
                let _node = node.build().expect("valid");
                let _reserved = is_paused.then(reserved);
                let locks = manager();
                let _lease = locks.try_acquire("k", 1, ms(5));
                wait_for(&locks, "k").await;
                let _plain = Locks::<str>::new().write_owned("k").await;
                assert_eq!(threads(), before);
            });
        }
    });
}

fn reserved() -> LockManager {
    let block = NonZeroU64::new(16).expect("not zero");
    let builder = LockManager::builder()
        .reservation(Memory::new())
        .block_size(block);
    builder.tokio_time().build().expect("valid")
}

#[test]
fn further_blocks_of_tokens_are_reserved() {
    for runtime in running().into_iter().chain([paused()]) {
        runtime.block_on(async {
            let locks = reserved();
            for _ in 0..100 {
                wait_for(&locks, "k").await;
            }
            assert!(locks.standing().expect("reserved").blocks > 5);
        });
    }
}

#[test]
fn a_build_without_a_runtime_or_its_timers_is_refused() {
    let builder = || LockManager::builder().tokio_time();
    assert_eq!(builder().build().err(), Some(BuildError::NoRuntime));
    assert!(builder().clock(ManualClock::new()).build().is_ok());
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    let _entered = runtime.enter();
    assert_eq!(builder().build().err(), Some(BuildError::NoRuntime));
}

#[test]
fn only_a_paused_clock_makes_the_seed_predictable() {
    let key = |runtime: &Runtime| manager_in(runtime).key(("orders", 42));
    let known = key(&paused());
    assert_eq!(key(&paused()), known);
    for runtime in running() {
        assert_ne!(key(&runtime), key(&runtime));
        assert!((0..100).all(|_| key(&runtime) != known));
    }
}

#[test]
fn other_threads_and_runtimes_read_the_clock_of_the_manager() {
    let home = paused();
    let locks = manager_in(&home);
    let lease = locks.try_acquire("k", 1, TTL).expect("free");
    paused().block_on(async {
        sleep(10 * TTL).await;
        assert!(lease.is_live());
        assert!(locks.try_acquire("k", 2, TTL).is_err());
    });
    home.block_on(async { sleep(ms(7)).await });
    let now = thread::scope(|scope| scope.spawn(|| locks.now()).join());
    assert_eq!(now.ok(), Timestamp::ZERO.checked_add(ms(7)));
}

#[test]
fn a_guard_is_released_by_a_thread_that_has_lost_its_context() {
    thread_local!(static GUARD: RefCell<Option<Lease<'static>>> = const { RefCell::new(None) });
    let home = paused();
    let locks = manager_in(&home);
    let lease = || locks.try_acquire("k", 1, TTL).expect("free").into_owned();
    // Tokio's thread-local variable is used later, and so destroyed first.
    let hold = || GUARD.with_borrow_mut(|guard| *guard = Some(lease()));
    thread::scope(|scope| scope.spawn(hold).join()).expect("no panic");

    let gone = paused().handle().clone();
    let _entered = gone.enter();
    let lease = lease();
    tokio::spawn(async move { drop(lease) });
    assert_eq!((locks.len(), locks.now()), (0, Timestamp::ZERO));
}

/// With `panic = "abort"`, even a panic that is caught would end the program.
#[test]
fn nothing_panics_when_a_runtime_that_has_shut_down_drops_a_guard() {
    static PANICS: AtomicU64 = AtomicU64::new(0);
    let name = "tokio_time::nothing_panics_when_a_runtime_that_has_shut_down_drops_a_guard";
    tenure_test_support::process::in_own_process(name, || {
        std::panic::set_hook(Box::new(|panic| {
            eprintln!("{panic}");
            PANICS.fetch_add(1, Ordering::SeqCst);
        }));
        for home in running().into_iter().chain([paused()]) {
            let locks = manager_in(&home);
            for runtime in running().into_iter().chain([paused(), home]) {
                let gone = runtime.handle().clone();
                drop(runtime);
                let _entered = gone.enter();
                let lease = locks.try_acquire("k", 1, TTL).expect("free").into_owned();
                tokio::spawn(async move { drop(lease) });
                assert!(locks.is_empty());
            }
        }
        assert_eq!(PANICS.load(Ordering::SeqCst), 0);
    });
}

#[test]
fn a_paused_clock_stands_still_after_its_runtime() {
    let home = paused();
    let locks = manager_in(&home);
    home.block_on(async { sleep(TTL).await });
    let lease = locks.try_acquire("k", 1, ms(1)).expect("free");
    let before = locks.now();
    drop(home);
    assert!(locks.acquire("k", 2, TTL).wait_timeout(ms(20)).is_err());
    assert_eq!(locks.now(), before);
    lease.release().expect("live");
    assert!(locks.try_acquire("k", 2, TTL).is_ok());
}

/// In real time.
#[test]
fn a_lease_passes_on_whether_the_runtime_runs_is_blocked_or_is_gone() {
    for runtime in running() {
        let locks = manager_in(&runtime);
        let passes_on = |wait: &dyn Fn()| {
            let start = std::time::Instant::now();
            let _lease = locks.try_acquire("k", 1, ms(30)).expect("free");
            wait();
            assert!((ms(30)..TTL).contains(&start.elapsed()));
        };
        let block = || drop(locks.acquire("k", 2, TTL).wait_timeout(TTL));
        passes_on(&|| _ = runtime.block_on(wait_for(&locks, "k")));
        passes_on(&|| runtime.block_on(async { block() }));
        drop(runtime);
        passes_on(&block);
    }
}

#[test]
fn a_loop_of_free_plain_locks_lets_other_tasks_run() {
    let locks = Locks::<u64>::new();
    for takes_several in [false, true] {
        paused().block_on(async {
            let other = tokio::spawn(async {});
            for key in 0..1_000 {
                if takes_several {
                    drop(locks.write_all(&[key, key + 1]).await);
                } else {
                    drop(locks.write(&key).await);
                }
            }
            assert!(other.is_finished());
        });
    }
}
