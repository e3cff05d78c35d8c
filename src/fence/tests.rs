use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Barrier;
use std::thread;

use super::*;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

/// Runs `work` in four threads at once, with the numbers 0 to 3.
fn in_four_threads(work: impl Fn(u64) + Sync) {
    let (start, work) = (&Barrier::new(4), &work);
    thread::scope(|scope| {
        for lane in 0..4 {
            scope.spawn(move || {
                start.wait();
                work(lane);
            });
        }
    });
}

#[test]
fn a_lower_token_is_refused_and_both_numbers_are_named() {
    let fence = Fence::new();
    assert_eq!(fence.highest(), None);
    assert_eq!(fence.check(token(34)), Ok(()));
    assert_eq!(fence.check(token(34)), Ok(()));
    let stale = fence.check(token(33)).unwrap_err();
    assert_eq!((stale.presented, stale.highest), (token(33), token(34)));
    let text = stale.to_string();
    let parts = ["33", "34", "acquire"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    // The refused token changed nothing.
    assert_eq!(fence.highest(), Some(token(34)));
    assert_eq!(fence.check(FencingToken::MAX), Ok(()));
    let stale = fence.check(token(i64::MAX as u64 - 1)).unwrap_err();
    assert_eq!(stale.highest, FencingToken::MAX);
}

#[test]
fn a_restored_fence_still_refuses_what_it_refused_before() {
    let fence = Fence::with_highest(Some(token(34)));
    assert!(fence.check(token(33)).is_err());
    assert_eq!(fence.check(token(34)), Ok(()));
    let fenced = Fenced::with_highest(0, Some(token(34)));
    assert!(fenced.write(token(33), |value| *value = 1).is_err());
    assert_eq!(fenced.into_inner(), 0);
}

#[test]
fn accepted_tokens_never_fall_whatever_the_threads_do() {
    // After its own check returned, a thread must find every lower token refused.
    let fence = Fence::new();
    in_four_threads(|lane| {
        for step in 0..20_000 {
            let mine = token(2 + step * 4 + lane);
            match fence.check(mine) {
                Ok(()) => assert!(fence.check(token(mine.get() - 1)).is_err()),
                Err(stale) => assert!(stale.highest > mine),
            }
            assert!(fence.highest() >= Some(mine));
        }
    });
    assert_eq!(fence.highest(), Some(token(2 + 19_999 * 4 + 3)));
}

#[test]
fn a_late_write_is_refused_and_its_closure_does_not_run() {
    let fenced = Fenced::new(String::from("free"));
    fenced
        .write(token(34), |value| *value = "B".into())
        .unwrap();
    let refused = fenced.write(token(33), |_| panic!("a refused write ran"));
    assert_eq!(refused.unwrap_err().highest, token(34));
    assert_eq!(fenced.read(String::clone), "B");
    assert_eq!(fenced.highest(), Some(token(34)));
    assert_eq!(fenced.write(token(34), |value| value.len()), Ok(1));
}

#[test]
fn tokens_of_accepted_writes_never_fall() {
    let fenced = Fenced::new(Vec::new());
    in_four_threads(|lane| {
        for step in 0..5_000 {
            let mine = token(1 + step * 4 + lane);
            let _ = fenced.write(mine, |log| log.push(mine));
        }
    });
    let log = fenced.into_inner();
    assert!(log.is_sorted());
    assert_eq!(log.last(), Some(&token(20_000)));
}

#[test]
fn a_panic_in_a_write_keeps_the_value_and_the_token_and_frees_the_lock() {
    let fenced = Fenced::new(1);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        fenced.write(token(5), |value| {
            *value = 2;
            panic!("halfway");
        })
    }));
    assert!(outcome.is_err());
    assert_eq!(fenced.read(|value| *value), 2);
    assert!(fenced.write(token(4), |value| *value = 3).is_err());
    assert_eq!(fenced.write(token(5), |value| *value), Ok(2));
}
