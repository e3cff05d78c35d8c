//! The time of single operations, measured with Criterion.
//!
//! One thread calls, and every iteration leaves the manager as it was. Refusals, large tables,
//! batches and hand-overs are in `versus` and `node`, beside other lock tables.

use std::future::Future;
use std::hint::black_box;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use criterion::{BatchSize, Criterion};
use tenure::{AcquireError, Fenced, FencingToken, Lease, LockManager, Mode, OwnerId};

const ME: OwnerId = OwnerId(1);
const OTHER: OwnerId = OwnerId(2);

/// The key of most benchmarks.
const KEY: u64 = 1;

/// Longer than any of the benchmarks.
const TTL: Duration = Duration::from_secs(3600);

/// More than a tick, so that a renewal with a TTL that is longer by it has a new deadline to write.
const LATER: Duration = Duration::from_millis(2);

fn main() {
    let mut criterion = Criterion::default()
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
        .configure_from_args();
    modes(&mut criterion);
    renew(&mut criterion);
    by_token(&mut criterion);
    sessions(&mut criterion);
    observers(&mut criterion);
    deadlocks(&mut criterion);
    fenced(&mut criterion);
    criterion.final_summary();
}

fn modes(criterion: &mut Criterion) {
    let locks = LockManager::new();
    let acquire = || locks.acquire(black_box(KEY), ME, TTL);
    let release = |lease: Lease<'_>| black_box(lease).release().expect("live");
    let mut group = criterion.benchmark_group("acquire_release");
    group.bench_function("same_key", |bencher| {
        bencher.iter(|| release(locks.try_acquire(black_box(KEY), ME, TTL).expect("free")));
    });
    group.bench_function("shared", |bencher| {
        bencher.iter(|| release(acquire().shared().try_now().expect("free")));
    });
    group.bench_function("permit", |bencher| {
        bencher.iter(|| release(acquire().permit(8).try_now().expect("free")));
    });
    group.bench_function("reentrant", |bencher| {
        let _entered = acquire().reentrant().try_now().expect("free");
        bencher.iter(|| release(acquire().reentrant().try_now().expect("the same owner")));
    });
    group.finish();

    criterion.bench_function("upgrade_downgrade", |bencher| {
        let mut lease = acquire().shared().try_now().expect("free");
        bencher.iter(|| {
            lease.upgrade(TTL).wait().expect("the only holder");
            lease.downgrade().expect("live");
        });
    });
}

fn renew(criterion: &mut Criterion) {
    let locks = LockManager::new();
    let lease = locks.try_acquire(KEY, ME, TTL).expect("free");
    let mut group = criterion.benchmark_group("renew");
    group.bench_function("same_ttl", |bencher| {
        bencher.iter(|| lease.renew(black_box(TTL)).expect("live"));
    });
    let mut ttl = TTL;
    group.bench_function("later_deadline", |bencher| {
        bencher.iter(|| {
            ttl += LATER;
            lease.renew(ttl).expect("live")
        });
    });
    group.finish();
}

fn by_token(criterion: &mut Criterion) {
    let locks = LockManager::new();
    let token = locks.try_acquire(KEY, ME, TTL).expect("free").detach();
    let mut group = criterion.benchmark_group("by_token");
    let mut ttl = TTL;
    group.bench_function("renew", |bencher| {
        bencher.iter(|| {
            ttl += LATER;
            locks.renew(black_box(KEY), token, ttl).expect("live")
        });
    });
    group.bench_function("validate", |bencher| {
        bencher.iter(|| locks.validate(black_box(KEY), token).expect("live"));
    });
    let mut key = KEY;
    group.bench_function("release", |bencher| {
        let granted = || {
            key += 1;
            (key, locks.try_acquire(key, ME, TTL).expect("free").detach())
        };
        bencher.iter_batched(
            granted,
            |(key, token)| locks.release(key, token).expect("live"),
            // Few enough that the table neither grows nor shrinks.
            BatchSize::NumIterations(100),
        );
    });
    group.finish();

    criterion.bench_function("holder", |bencher| {
        bencher.iter(|| locks.holder(black_box(KEY)).unwrap().expect("held"));
    });
}

fn sessions(criterion: &mut Criterion) {
    let locks = LockManager::new();
    let mut group = criterion.benchmark_group("session");
    group.bench_function("open_close", |bencher| {
        bencher.iter(|| {
            let session = locks.session(ME, black_box(TTL)).expect("in range");
            session.close().expect("live");
        });
    });
    let session = locks.session(ME, TTL).expect("in range");
    for key in 1..=1_000_u64 {
        session.try_acquire(key).expect("free").detach();
    }
    group.bench_function("keep_alive", |bencher| {
        bencher.iter(|| session.keep_alive().expect("live"));
    });
    group.bench_function("acquire_release", |bencher| {
        bencher.iter(|| {
            let lease = session.try_acquire(black_box(0_u64)).expect("free");
            lease.release().expect("live");
        });
    });
    group.finish();
}

fn observers(criterion: &mut Criterion) {
    let locks = LockManager::new();
    criterion.bench_function("lost", |bencher| {
        bencher.iter(|| {
            let lease = locks.try_acquire(black_box(KEY), ME, TTL).expect("free");
            let lost = lease.lost();
            lease.release().expect("live");
            lost.wait()
        });
    });
    criterion.bench_function("events", |bencher| {
        let mut events = locks.events(100);
        bencher.iter(|| {
            let lease = locks.try_acquire(black_box(KEY), ME, TTL).expect("free");
            lease.release().expect("live");
            while let Some(event) = events.try_next() {
                black_box(event).expect("none was missed");
            }
        });
    });
    let locks = LockManager::new();
    for key in 0..1_000_u64 {
        locks.try_acquire(key, OTHER, TTL).expect("free").detach();
    }
    criterion.bench_function("snapshot/1000_leases", |bencher| {
        bencher.iter(|| locks.snapshot());
    });
    criterion.bench_function("checkpoint/1000_leases", |bencher| {
        bencher.iter(|| locks.checkpoint());
    });
}

/// The lock that closes a deadlock of so many transactions, and what the search for one costs an
/// acquisition that waits.
fn deadlocks(criterion: &mut Criterion) {
    let mut context = Context::from_waker(Waker::noop());
    for owners in [2, 8, 32] {
        let locks = LockManager::new();
        let begin = |owner: u64| {
            let mut transaction = locks.transaction(owner, TTL);
            transaction.try_lock(owner, Mode::Exclusive).expect("free");
            transaction
        };
        let mut last = begin(owners);
        let mut others: Vec<_> = (1..owners).map(begin).collect();
        let waits = others.iter_mut().zip(2..);
        let mut waits: Vec<_> = waits
            .map(|(other, next)| Box::pin(other.lock(next, Mode::Exclusive)))
            .collect();
        for wait in &mut waits {
            assert!(wait.as_mut().poll(&mut context).is_pending());
        }
        criterion.bench_function(&format!("deadlock/{owners}_transactions"), |bencher| {
            bencher.iter(|| {
                let mut closes = pin!(last.lock(black_box(1_u64), Mode::Exclusive));
                let answer = closes.as_mut().poll(&mut context);
                assert!(matches!(
                    answer,
                    Poll::Ready(Err(AcquireError::Deadlock { .. }))
                ));
            });
        });
    }
    for (name, depth) in [("wait/unchecked", 0), ("wait/checked", 64)] {
        let locks = LockManager::builder().deadlock_detection(depth).build();
        let locks = locks.expect("in order");
        let _held = locks.try_acquire(KEY, OTHER, TTL).expect("free");
        criterion.bench_function(name, |bencher| {
            bencher.iter(|| {
                let mut waits = pin!(locks.acquire(black_box(KEY), ME, TTL));
                assert!(waits.as_mut().poll(&mut context).is_pending());
            });
        });
    }
}

fn fenced(criterion: &mut Criterion) {
    let account = Fenced::new(0_u64);
    criterion.bench_function("fenced_write", |bencher| {
        bencher.iter(|| {
            let write = |balance: &mut u64| *balance = black_box(*balance).wrapping_add(1);
            account
                .write(black_box(FencingToken::MIN), write)
                .expect("not stale");
        });
    });
}
