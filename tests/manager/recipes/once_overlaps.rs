//! Several runs of one key that are under way at the same time, since they take longer than their
//! TTL of 10 ticks.

use tenure::LockManager;
use tenure::recipes::{Once, OnceError};
use tenure_test_support::setup::{manual, ms, pass};
use tenure_test_support::task::Task;

use crate::recipes::work;

/// A call whose operation takes so many ticks.
async fn call(
    once: &Once<u32>,
    locks: &LockManager,
    ticks: u64,
    result: Result<u32, ()>,
) -> Result<u32, OnceError<()>> {
    let run = once.run_async("order", async |_| {
        work(locks, ms(ticks)).await;
        result
    });
    run.await
}

#[test]
fn callers_wait_for_a_later_run_beyond_its_lease_and_are_woken_at_its_end() {
    for (result, kept) in [(Ok(2), 2), (Err(()), 1)] {
        let (locks, clock) = manual();
        let once = Once::new(&locks, "pay", ms(10));
        let mut first = Task::pending(call(&once, &locks, 55, Ok(1)));
        pass(&locks, &clock, 50);
        let mut second = Task::pending(call(&once, &locks, 55, result));
        for _ in 0..55 {
            pass(&locks, &clock, 1);
            assert_eq!((first.poll(), once.outcome("order")), (None, None));
        }
        let mut duplicate = Task::pending(call(&once, &locks, 0, Ok(3)));
        let wakes = first.wakes();
        assert_eq!(second.poll(), Some(result.map_err(OnceError::Failed)));
        assert!(first.wakes() > wakes);
        assert_eq!(first.poll().unwrap().ok(), result.ok());
        assert_eq!(duplicate.poll(), Some(Ok(kept)));
        // On a node, only the marks of the successes are left.
        let mut left = locks.iter();
        assert!(left.all(|lease| lease.mode == tenure::Mode::Shared));
        clock.advance(ms(25 * 3_600_000));
        locks.advance();
        assert!(locks.is_empty());
    }
}

#[test]
fn a_run_that_hangs_blocks_no_caller_for_ever() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", ms(10));
    let mut first = Task::pending(call(&once, &locks, 15, Ok(1)));
    pass(&locks, &clock, 15);
    let mut hangs = Task::pending(call(&once, &locks, 1_000, Ok(2)));
    assert_eq!(first.poll(), None);
    let mut callers = vec![first];
    callers.extend((0..20).map(|_| Task::pending(call(&once, &locks, 0, Ok(3)))));
    let mut errors = vec![];
    for _ in 0..40 {
        pass(&locks, &clock, 1);
        callers.retain_mut(|caller| {
            caller
                .poll()
                .map(|outcome| errors.push(outcome.unwrap_err()))
                .is_none()
        });
    }
    errors.retain(|error| !matches!(error, OnceError::Overtaken { .. }));
    assert!(callers.is_empty());
    assert_eq!(errors, vec![OnceError::StillRunning; 20]);
    pass(&locks, &clock, 1_000);
    assert_eq!(
        (hangs.poll(), once.outcome("order")),
        (Some(Ok(2)), Some(2))
    );
}

#[test]
fn a_key_keeps_its_fingerprint_until_its_last_run_ends() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", ms(10));
    let [small, large] = ["100", "900"].map(|request| once.with_fingerprint(request));
    let mut slow = Task::pending(call(&small, &locks, 15, Ok(1)));
    pass(&locks, &clock, 15);
    for fails in [&small, &once] {
        assert_eq!(fails.run("order", |_| Err(())), Err(OnceError::Failed(())));
        assert_eq!(
            large.run("order", |_| Ok::<_, ()>(3)),
            Err(OnceError::KeyReused)
        );
    }
    assert!(matches!(
        slow.poll(),
        Some(Err(OnceError::Overtaken { .. }))
    ));
    assert_eq!(small.outcome("order"), Some(1));
}

#[test]
fn the_success_with_the_highest_token_counts_if_the_newest_run_fails() {
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let (locks, clock) = manual();
        let once = Once::new(&locks, "pay", ms(10));
        let mut runs = [Ok(1), Ok(2), Err(())].map(|result| {
            let run = Task::pending(call(&once, &locks, 15, result));
            pass(&locks, &clock, 15);
            run
        });
        for run in order {
            runs[run].poll();
        }
        assert_eq!(once.outcome("order"), Some(2), "{order:?}");
    }
}

#[test]
fn callers_that_wait_get_the_outcome_however_briefly_it_is_kept() {
    for kept in [0, 3] {
        let (locks, clock) = manual();
        let once = Once::new(&locks, "pay", ms(10)).keep_for(ms(kept));
        let mut first = Task::pending(call(&once, &locks, 2, Ok(1)));
        let mut duplicates =
            [2, 3, 4].map(|outcome| Task::pending(call(&once, &locks, 0, Ok(outcome))));
        pass(&locks, &clock, 2);
        assert_eq!(first.poll(), Some(Ok(1)));
        pass(&locks, &clock, 5);
        // It comes after the outcome's time, and is a new request.
        let mut later = Task::pending(call(&once, &locks, 0, Ok(5)));
        for duplicate in &mut duplicates {
            assert_eq!(duplicate.poll(), Some(Ok(1)));
        }
        assert_eq!(later.poll(), Some(Ok(5)));
    }
}

#[test]
fn an_outcome_that_is_overdue_is_dropped_with_its_last_caller() {
    let (locks, clock) = manual();
    let once = Once::new(&locks, "pay", ms(10)).keep_for(ms(0));
    let outcome = std::sync::Arc::new(());
    let call = || {
        Task::pending(once.run_async("order", async |_| {
            work(&locks, ms(1)).await;
            Ok::<_, ()>(outcome.clone())
        }))
    };
    let [mut first, second, third] = [call(), call(), call()];
    pass(&locks, &clock, 1);
    first.granted();
    once.run("other", |_| Err(())).unwrap_err();
    for (waiter, left) in [(second, 2), (third, 1)] {
        drop(waiter);
        assert_eq!(std::sync::Arc::strong_count(&outcome), left);
    }
}
