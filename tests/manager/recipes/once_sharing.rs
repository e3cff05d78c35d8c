//! Outcomes that reach the other `Once`s of a name.

use std::time::Duration;

use tenure::recipes::{Once, OnceError};
use tenure::{LockManager, ManualClock};
use tenure_test_support::observed::assert_says;
use tenure_test_support::setup::{manual, on};
use tenure_test_support::task::Task;

use crate::recipes::work;

const TTL: Duration = Duration::from_secs(10);

type Outcome = Result<String, OnceError<&'static str>>;

/// The `Once` of one more machine.
fn sharing(locks: &LockManager) -> Once<String> {
    Once::new(locks, "pay", TTL).share_outcomes()
}

fn run(once: &Once<String>, key: &str, outcome: &str) -> Outcome {
    once.run(key, |_| Ok(outcome.to_owned()))
}

#[test]
fn an_outcome_of_up_to_1000_bytes_reaches_the_others() {
    let (locks, _) = manual();
    for (key, text) in ["", "a:b:", "Zürich\n", &"x".repeat(1000)]
        .iter()
        .enumerate()
    {
        for own in [text, "other"] {
            let outcome = run(&sharing(&locks), &key.to_string(), own);
            assert_eq!(outcome.as_deref(), Ok(*text));
        }
    }
    let (first, long) = (sharing(&locks), "x".repeat(1001));
    assert_eq!(run(&first, "long", &long), Ok(long.clone()));
    let error = run(&sharing(&locks), "long", "other").unwrap_err();
    assert_eq!(error, OnceError::AlreadyDone);
    assert_says(&error.to_string(), &["share_outcomes", "database"]);
    assert_eq!(run(&first, "long", "other"), Ok(long));
}

/// A `Once` that does not share sets the marks of earlier versions.
#[test]
fn an_operation_is_done_even_if_its_outcome_can_t_travel() {
    let (locks, _) = manual();
    let plain = || Once::new(&locks, "pay", TTL);
    let no_encoding = plain().share_outcomes_with(|_| None, |_| Some(String::new()));
    let no_decoding = plain().share_outcomes_with(|_| Some(vec![1]), |_| None);
    let pairs = [
        (plain(), sharing(&locks)),
        (sharing(&locks), plain()),
        (no_encoding, sharing(&locks)),
        (sharing(&locks), no_decoding),
    ];
    for (key, (first, second)) in pairs.iter().enumerate() {
        run(first, &key.to_string(), "first").unwrap();
        let outcome = run(second, &key.to_string(), "second");
        assert_eq!(outcome, Err(OnceError::AlreadyDone), "pair {key}");
    }
}

#[test]
fn a_shared_outcome_has_its_fingerprint_and_its_time() {
    let (locks, clock) = manual();
    let machine = |request| sharing(&locks).keep_for(TTL).with_fingerprint(request);
    let pay = |request, receipt| run(&machine(request), "order", receipt);
    pay("100 EUR", "1").unwrap();
    assert_eq!(pay("100 EUR", "2").as_deref(), Ok("1"));
    assert_eq!(pay("900 EUR", "3"), Err(OnceError::KeyReused));
    clock.advance(TTL);
    assert_eq!(pay("900 EUR", "4").as_deref(), Ok("4"));
}

#[test]
fn of_runs_that_overlap_the_one_with_the_highest_token_gives_the_outcome() {
    let long = "x".repeat(1001);
    for (is_clone, is_first_to_end) in [(false, false), (false, true), (true, false)] {
        for later_outcome in ["later", &long] {
            let (locks, clock) = manual();
            // Its mark outlasts that of the later run.
            let slow = sharing(&locks).keep_for(100 * TTL);
            let other = if is_clone {
                slow.clone()
            } else {
                sharing(&locks)
            };
            let other = other.keep_for(10 * TTL);
            let mut slow = Task::pending(slow.run_async("order", async |_| {
                work(&locks, TTL + TTL / 4).await;
                Ok::<_, &str>("slow".to_owned())
            }));
            clock.advance(TTL);
            locks.advance();
            let mut later = Task::pending(other.run_async("order", async |_| {
                work(&locks, TTL / 2).await;
                Ok::<_, &str>(later_outcome.to_owned())
            }));
            clock.advance(TTL / 2);
            if is_first_to_end {
                slow.granted();
            }
            assert_eq!(later.granted(), later_outcome);
            let fits = later_outcome != long;
            if !is_first_to_end {
                let seen = slow.poll().unwrap().ok();
                assert_eq!(seen.as_deref(), (fits || is_clone).then_some(later_outcome));
            }
            let expected = fits.then(|| later_outcome.to_owned());
            let expected = expected.ok_or(OnceError::AlreadyDone);
            assert_eq!(run(&sharing(&locks), "order", "third"), expected);
        }
    }
}

#[test]
fn a_checkpoint_has_the_shared_outcomes_in_their_stored_form() {
    let clock = ManualClock::new();
    let locks = on(&clock).build().unwrap();
    let token = sharing(&locks).run("order", |lease| Ok::<_, ()>(lease.token().to_string()));
    let token = token.unwrap();
    let locks = on(&clock).restore(&locks.checkpoint()).unwrap();
    let values: Vec<_> = locks.iter().map(|mark| mark.value).collect();
    assert_eq!(values, [Some(format!("{token}:{token}").into())]);
    assert_eq!(run(&sharing(&locks), "order", "other"), Ok(token));
    let plain = Once::new(&locks, "pay", TTL);
    assert_eq!(run(&plain, "order", "other"), Err(OnceError::AlreadyDone));
}

#[test]
fn a_full_manager_shares_outcomes_from_its_memory() {
    let locks = LockManager::builder().max_keys(1).build().unwrap();
    for own in ["first", "second"] {
        assert_eq!(run(&sharing(&locks), "order", own).as_deref(), Ok("first"));
        assert!(locks.is_empty());
    }
}
