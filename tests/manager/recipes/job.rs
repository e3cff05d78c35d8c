//! Scheduled jobs. The manual clock is also their date.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Barrier, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tenure::recipes::{Job, JobError, Run, Schedule};
use tenure::{AcquireError, LockManager, Loss, ManualClock};
use tenure_test_support::ledger::Ledger;
use tenure_test_support::observed::assert_says;
use tenure_test_support::setup::{HOUR, SECOND, limited, manual, manual_with, ms, on};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::TIMEOUT;

const TTL: Duration = Duration::from_secs(9);
const MINUTE: Duration = Duration::from_mins(1);

fn at(hour: u32) -> SystemTime {
    UNIX_EPOCH + hour * HOUR
}

fn hour_of(run: &Run) -> u64 {
    run.due().duration_since(UNIX_EPOCH).unwrap().as_secs() / HOUR.as_secs()
}

/// The job of one more machine.
fn hourly(locks: &LockManager) -> Job {
    Job::new(locks, "backup", Schedule::every(HOUR), TTL)
}

/// Makes the job's first call, which finds no run.
#[track_caller]
fn begun(job: Job) -> Job {
    assert_idle(&job);
    job
}

#[track_caller]
fn assert_idle(job: &Job) {
    assert_matches!(job.next_run().try_now(), Err(JobError::NotDue { .. }));
}

#[track_caller]
fn take(job: &Job, hour: u32) -> Run {
    let run = job.next_run().try_now().unwrap();
    assert_eq!(run.due(), at(hour));
    run
}

/// Finishes all runs that are free, and returns their hours.
fn drain(job: &Job) -> Vec<u64> {
    let runs = std::iter::from_fn(|| job.next_run().try_now().ok());
    let finish = |run: Run| {
        let hour = hour_of(&run);
        run.finish().unwrap();
        hour
    };
    runs.map(finish).collect()
}

/// Too fast for renewals, so the lease of each run ends, as if its machine were paused.
fn jump(locks: &LockManager, clock: &ManualClock, time: Duration) {
    clock.advance(time);
    locks.advance();
}

/// Slowly enough for renewals.
fn pass(locks: &LockManager, clock: &ManualClock, time: Duration) {
    for _ in 0..time.as_secs() {
        jump(locks, clock, SECOND);
    }
}

#[test]
fn one_of_the_waiting_machines_gets_each_run_when_it_is_due() {
    let (locks, clock) = manual();
    let jobs = [hourly(&locks), hourly(&locks)];
    let mut last_token = None;
    for hour in 1..=3 {
        let [mut first, mut second] = jobs.each_ref().map(|job| Task::pending(job.next_run()));
        jump(&locks, &clock, HOUR.saturating_sub(ms(1)));
        assert!(first.poll().is_none() && second.poll().is_none());
        let wakes = first.wakes();
        jump(&locks, &clock, ms(1));
        assert_eq!(first.wakes(), wakes + 1);
        let run = first.granted();
        assert_eq!((run.due(), run.skipped()), (at(hour), None));
        assert!(last_token.replace(run.token()) < Some(run.token()), "I2");
        assert!(second.poll().is_none());
        run.finish().unwrap();
        assert!(second.poll().is_none() && first.poll().is_none());
        assert_eq!(locks.len(), 1);
    }
}

#[test]
fn a_new_job_begins_with_the_run_after_its_first_call() {
    let (locks, clock) = manual();
    let job = hourly(&locks);
    jump(&locks, &clock, 5 * HOUR + MINUTE);
    let refusal = job.next_run().try_now();
    assert_matches!(refusal, Err(JobError::NotDue { next, .. }) if next == Some(at(6)));
    let other = Job::new(&locks, "report", Schedule::every(HOUR), TTL);
    let other = begun(other);
    jump(&locks, &clock, HOUR);
    assert_eq!((drain(&job), drain(&other)), (vec![6], vec![6]));
}

#[test]
fn machines_with_skewed_clocks_agree_on_the_runs() {
    let (locks, clock) = manual();
    jump(&locks, &clock, 10 * HOUR + 30 * MINUTE);
    let skewed = |start: SystemTime| {
        let locks = locks.clone();
        let date = move |locks: &LockManager| start + Duration::from_nanos(locks.now().as_nanos());
        hourly(&locks).date_from(move || date(&locks))
    };
    let early = begun(skewed(UNIX_EPOCH + 20 * MINUTE));
    let late = begun(skewed(UNIX_EPOCH - 2 * HOUR));
    jump(&locks, &clock, 10 * MINUTE);
    assert_eq!(drain(&early), [11]);
    // The late clock passes the hours 9, 10 and 11.
    for _ in 0..3 {
        jump(&locks, &clock, HOUR);
        assert_idle(&late);
    }
    jump(&locks, &clock, HOUR);
    assert_eq!((drain(&late), drain(&early)), (vec![12], vec![13, 14, 15]));
}

#[test]
fn a_late_or_long_run_does_not_delay_the_next_one() {
    let (locks, clock) = manual();
    let [slow, other] = [begun(hourly(&locks)), hourly(&locks)];
    jump(&locks, &clock, 119 * MINUTE);
    let long = take(&slow, 1);
    pass(&locks, &clock, MINUTE);
    assert_eq!(drain(&other), [2]);
    assert_eq!(long.lost().now(), None);
    long.finish().unwrap();
    assert_idle(&slow);
    jump(&locks, &clock, HOUR);
    assert_eq!((drain(&slow), locks.len()), (vec![3], 1));
}

#[test]
fn runs_that_go_one_at_a_time_keep_their_order() {
    let (locks, clock) = manual();
    let [first, second] = [(); 2].map(|()| begun(hourly(&locks).one_at_a_time()));
    jump(&locks, &clock, 2 * HOUR);
    drop(take(&first, 1));
    assert_idle(&first);
    let run = take(&second, 1);
    let mut waiting = Task::pending(first.next_run());
    run.finish().unwrap();
    assert_eq!(waiting.wakes(), 1);
    assert_eq!(waiting.granted().due(), at(2));
}

#[test]
fn a_run_that_is_too_old_to_be_caught_up_still_goes_alone() {
    let (locks, clock) = manual();
    let [first, second] = [(); 2].map(|()| begun(hourly(&locks).one_at_a_time().catch_up(0)));
    jump(&locks, &clock, (2 * HOUR).saturating_sub(SECOND));
    let run = take(&first, 1);
    pass(&locks, &clock, 2 * SECOND);
    assert_idle(&second);
    run.finish().unwrap();
    assert_eq!(take(&second, 2).skipped(), None);
}

#[test]
fn the_runs_of_a_downtime_of_all_machines_are_caught_up_in_their_order() {
    let (locks, clock) = manual();
    drop(begun(hourly(&locks)));
    jump(&locks, &clock, 3 * HOUR);
    assert_eq!(drain(&hourly(&locks)), [1, 2, 3]);
    jump(&locks, &clock, 102 * HOUR);
    assert_eq!(drain(&hourly(&locks)), Vec::from_iter(5..=105));
    assert_eq!(locks.len(), 1);
}

#[test]
fn runs_beyond_the_catch_up_are_left_out_and_reported() {
    for (catch_up, first, skipped) in [(0, 10, Some(at(1))), (8, 2, Some(at(1))), (9, 1, None)] {
        let (locks, clock) = manual();
        let job = begun(hourly(&locks).catch_up(catch_up));
        jump(&locks, &clock, 10 * HOUR);
        let run = take(&job, first);
        assert_eq!(run.skipped(), skipped);
        run.finish().unwrap();
        assert_eq!(drain(&job), Vec::from_iter(u64::from(first) + 1..=10));
        jump(&locks, &clock, HOUR);
        assert_eq!(take(&job, 11).skipped(), None);
    }
}

#[test]
fn a_long_downtime_costs_no_step_for_each_missed_run() {
    let (locks, clock) = manual();
    let calls = std::sync::Arc::new(Mutex::new(0));
    let counted = std::sync::Arc::clone(&calls);
    let schedule = Schedule::from_fn(move |after| {
        *counted.lock().unwrap() += 1;
        Some(after + ms(1))
    });
    let job = begun(Job::new(&locks, "often", schedule, TTL));
    jump(&locks, &clock, 100 * HOUR);
    let run = job.next_run().try_now().unwrap();
    assert_eq!(run.due(), at(100) - ms(100));
    assert!(*calls.lock().unwrap() < 300, "{calls:?}");
}

#[test]
fn a_run_that_is_given_up_goes_to_another_machine_at_once_or_to_the_same_after_a_ttl() {
    let (locks, clock) = manual();
    let [first, second] = [begun(hourly(&locks)), hourly(&locks)];
    jump(&locks, &clock, HOUR);
    let run = take(&first, 1);
    let token = run.token();
    let mut waiting = Task::pending(second.next_run());
    drop(run);
    assert_eq!(waiting.wakes(), 1);
    let run = waiting.granted();
    assert!(run.due() == at(1) && run.token() > token);
    drop(run);
    let mut waiting = Task::pending(first.next_run());
    jump(&locks, &clock, TTL.saturating_sub(ms(1)));
    assert!(waiting.wakes() == 0 && waiting.poll().is_none());
    jump(&locks, &clock, ms(1));
    assert_eq!(waiting.wakes(), 1);
    assert_eq!(waiting.granted().due(), at(1));
}

#[test]
fn runs_that_always_fail_starve_no_other_and_are_left_out_in_the_end() {
    let (locks, clock) = manual();
    let job = begun(hourly(&locks).catch_up(3));
    jump(&locks, &clock, 3 * HOUR);
    for hour in [1, 2] {
        drop(take(&job, hour));
        jump(&locks, &clock, 2 * TTL);
    }
    take(&job, 3).finish().unwrap();
    drop(take(&job, 1));
    jump(&locks, &clock, 3 * HOUR);
    assert_eq!((drain(&job), locks.len()), (vec![4, 5, 6], 1));
}

#[test]
fn the_run_of_a_paused_machine_is_taken_over_and_its_late_end_undoes_nothing() {
    let (locks, clock) = manual();
    let [paused, other] = [begun(hourly(&locks)), hourly(&locks)];
    jump(&locks, &clock, HOUR);
    let stale = take(&paused, 1);
    let (lost, token) = (stale.lost(), stale.token());
    jump(&locks, &clock, 2 * HOUR);
    assert!(lost.now().is_some());
    assert_eq!(drain(&other), [1, 2, 3]);
    let error = stale.finish().unwrap_err();
    assert_matches!(error, JobError::Lapsed { token: own, .. } if own == token);
    assert_says(&error.to_string(), &[&token.to_string(), "TTL"]);
    jump(&locks, &clock, HOUR);
    assert_eq!((drain(&paused), locks.len()), (vec![4], 1));
}

#[test]
fn a_run_that_ends_late_counts_as_finished() {
    let (locks, clock) = manual();
    let job = begun(hourly(&locks));
    jump(&locks, &clock, HOUR);
    let run = take(&job, 1);
    jump(&locks, &clock, MINUTE);
    assert_matches!(run.finish(), Err(JobError::Lapsed { .. }));
    assert_idle(&hourly(&locks));
}

#[test]
fn a_run_that_hangs_is_taken_over_at_its_time_limit() {
    let (locks, clock) = manual();
    let [hangs, other] = [begun(hourly(&locks).time_limit(MINUTE)), hourly(&locks)];
    jump(&locks, &clock, HOUR);
    let run = take(&hangs, 1);
    let lost = run.lost();
    pass(&locks, &clock, MINUTE.saturating_sub(SECOND));
    assert_idle(&other);
    pass(&locks, &clock, 2 * SECOND);
    assert_eq!((lost.now(), drain(&other)), (Some(Loss::MaxHold), vec![1]));
}

#[test]
fn a_job_is_forgotten_only_when_no_machine_asks_for_a_due_run() {
    for (downtime, runs) in [(3, vec![1, 2, 3]), (9, vec![])] {
        let (locks, clock) = manual();
        let job = begun(hourly(&locks).keep_for(3 * HOUR));
        jump(&locks, &clock, downtime * HOUR + MINUTE);
        assert_eq!(drain(&job), runs);
        jump(&locks, &clock, HOUR);
        assert_eq!(drain(&job), [u64::from(downtime) + 1]);
    }
    let (locks, clock) = manual();
    let rare = || Job::new(&locks, "rare", Schedule::every(1000 * HOUR), TTL).keep_for(HOUR);
    begun(rare());
    jump(&locks, &clock, 1000 * HOUR + MINUTE);
    assert_eq!(drain(&rare()), [1000]);
}

#[test]
fn a_waiting_machine_keeps_the_job_beyond_the_longest_ttl() {
    let (locks, clock) = manual_with(LockManager::builder().max_ttl(2 * TTL));
    let mut waiting = Task::pending(hourly(&locks).next_run());
    let marks = locks.holders(hourly(&locks).key()).unwrap();
    let mut polls = 0;
    for _ in 1..HOUR.as_secs() {
        jump(&locks, &clock, SECOND);
        if waiting.wakes() > polls {
            polls = waiting.wakes();
            assert!(waiting.poll().is_none());
        }
    }
    locks.validate(marks[0].key, marks[0].token).unwrap();
    jump(&locks, &clock, SECOND);
    assert_eq!(waiting.granted().due(), at(1));
}

#[test]
fn a_job_whose_state_is_lost_repeats_no_run() {
    let (locks, clock) = manual();
    let job = begun(hourly(&locks));
    jump(&locks, &clock, 2 * HOUR);
    assert_eq!(drain(&job), [1, 2]);
    locks.revoke(job.key()).unwrap();
    assert_idle(&job);
    jump(&locks, &clock, HOUR);
    assert_eq!(drain(&job), [3]);
}

#[test]
fn a_checkpoint_has_the_finished_runs_and_the_one_under_way() {
    let clock = ManualClock::new();
    let locks = on(&clock).build().unwrap();
    let job = begun(hourly(&locks));
    jump(&locks, &clock, 3 * HOUR);
    take(&job, 1).finish().unwrap();
    let crashed = take(&job, 2);
    take(&job, 3).finish().unwrap();
    let checkpoint = locks.checkpoint();
    clock.advance(HOUR);
    let locks = on(&clock).restore(&checkpoint).unwrap();
    let job = hourly(&locks);
    assert_eq!(drain(&job), [4]);
    jump(&locks, &clock, TTL + SECOND);
    let run = take(&job, 2);
    assert!(run.token() > crashed.token());
    run.finish().unwrap();
    assert_eq!((drain(&job), locks.len()), (vec![], 1));
}

/// Checkpoints and journals have these numbers.
#[test]
fn the_owners_of_a_job_s_leases_are_its_stored_form() {
    let (locks, clock) = manual();
    let job = begun(hourly(&locks));
    jump(&locks, &clock, 3 * HOUR);
    take(&job, 1).finish().unwrap();
    let _running = take(&job, 2);
    take(&job, 3).finish().unwrap();
    let holders = locks.holders(job.key()).unwrap();
    let mut owners: Vec<_> = holders.iter().map(|holder| holder.owner.0).collect();
    owners.sort_unstable();
    let expected = [
        1_000_000_007_200_000,
        2_000_000_010_800_000,
        3_000_000_007_199_999,
    ];
    assert_eq!(owners, expected);
}

#[test]
fn a_run_whose_mark_is_refused_stays_claimed_until_the_next_call_records_it() {
    let clock = ManualClock::new();
    let locks = on(&clock).max_keys(3).build().unwrap();
    let [job, other] = [begun(hourly(&locks)), hourly(&locks)];
    jump(&locks, &clock, HOUR);
    let run = take(&job, 1);
    let last_slot = locks.try_acquire("other", 1, HOUR).unwrap();
    let error = run.finish().unwrap_err();
    assert_matches!(
        error,
        JobError::Unrecorded(AcquireError::CapacityExceeded { .. })
    );
    assert_says(&error.to_string(), &["next_run"]);
    drop(last_slot);
    pass(&locks, &clock, 3 * TTL);
    assert_idle(&other);
    assert_idle(&job);
    assert_eq!((drain(&other), locks.len()), (vec![], 1));
}

#[test]
fn a_wait_outlasts_a_full_manager_and_a_try_does_not() {
    let (locks, clock) = limited(2);
    let job = begun(hourly(&locks));
    jump(&locks, &clock, HOUR);
    let last_slot = locks.try_acquire("other", 1, HOUR).unwrap();
    assert_matches!(
        job.next_run().try_now(),
        Err(JobError::Acquire(AcquireError::CapacityExceeded { .. }))
    );
    let mut waiting = Task::pending(job.next_run());
    drop(last_slot);
    jump(&locks, &clock, SECOND);
    assert_eq!(waiting.wakes(), 1);
    assert_eq!(waiting.granted().due(), at(1));
}

#[test]
fn a_job_outlasts_the_terms_of_its_manager_and_ends_with_its_resignation() {
    let (ledger, locks) = Ledger::with_manager();
    let job = begun(Job::new(&locks, "often", Schedule::every(MINUTE), TTL));
    for _ in 0..150 {
        ledger.pass(SECOND, &[&locks]);
    }
    assert_eq!(drain(&job).len(), 2);
    locks.resign();
    assert_matches!(
        Task::new(job.next_run()).poll(),
        Some(Err(JobError::Acquire(AcquireError::AuthorityLost)))
    );
}

#[test]
fn each_way_to_ask_gets_a_due_run_and_only_that() {
    type Ask = fn(&Job) -> Result<Run, JobError>;
    let ways: [(Ask, _); 5] = [
        (|job| job.next_run().wait_timeout(ms(0)), "TimedOut"),
        (|job| job.next_run().wait_timeout(ms(50)), "TimedOut"),
        (|job| job.next_run().wait_until(Instant::now()), "TimedOut"),
        (|job| job.next_run().try_now(), "NotDue"),
        (
            |job| Task::new(job.next_run().try_async()).poll().unwrap(),
            "NotDue",
        ),
    ];
    let (locks, clock) = manual();
    let job = hourly(&locks);
    for (ask, refusal) in ways {
        assert_says(&format!("{:?}", ask(&job).unwrap_err()), &[refusal]);
        jump(&locks, &clock, HOUR);
        Task::new(ask(&job).unwrap().finish_async()).granted();
    }
    jump(&locks, &clock, HOUR);
    assert_eq!(job.next_run().wait().unwrap().due(), at(6));
}

#[test]
fn a_schedule_has_its_offset_and_rounds_up() {
    let daily = |offset| Schedule::every(24 * HOUR).offset(offset);
    for (schedule, first) in [
        (daily(3 * HOUR), at(3)),
        (daily(51 * HOUR), at(3)),
        (daily(24 * HOUR), at(24)),
        (Schedule::every(Duration::from_micros(2500)), at(0) + ms(3)),
        (Schedule::every(Duration::from_nanos(1)), at(0) + ms(1)),
    ] {
        let (locks, _) = manual();
        let refusal = Job::new(&locks, "a", schedule, TTL).next_run().try_now();
        assert_matches!(refusal, Err(JobError::NotDue { next, .. }) if next == Some(first));
    }
}

#[test]
fn a_schedule_ends_when_its_last_run_is_finished() {
    let (locks, clock) = manual();
    let once = Schedule::from_fn(|after| (after < at(1)).then(|| at(1)));
    let [first, second] = [(); 2].map(|()| begun(Job::new(&locks, "a", once.clone(), TTL)));
    jump(&locks, &clock, HOUR);
    let run = take(&first, 1);
    let mut waiting = Task::pending(second.next_run());
    run.finish().unwrap();
    assert_matches!(waiting.poll(), Some(Err(JobError::Ended)));
    let never = Job::new(&locks, "b", Schedule::every(Duration::MAX), TTL);
    assert_matches!(never.next_run().wait(), Err(JobError::Ended));
}

/// I11.
#[test]
fn bad_arguments_fail_at_the_first_call_and_extreme_ones_work() {
    let (locks, clock) = manual();
    let backwards = Schedule::from_fn(|after| Some(after - HOUR));
    for schedule in [Schedule::every(Duration::ZERO), backwards] {
        let error = Job::new(&locks, "a", schedule, TTL).next_run().wait();
        let error = error.unwrap_err();
        assert_matches!(error, JobError::BadSchedule { .. });
        assert_says(&error.to_string(), &["period above zero"]);
    }
    let job = Job::new(&locks, "a", Schedule::every(HOUR), Duration::ZERO);
    assert_matches!(
        job.next_run().wait(),
        Err(JobError::Acquire(AcquireError::TtlTooShort { .. }))
    );
    assert!(locks.is_empty());
    let job = begun(hourly(&locks).catch_up(usize::MAX).keep_for(Duration::MAX));
    jump(&locks, &clock, 2 * HOUR);
    assert_eq!(drain(&job), [1, 2]);
}

#[test]
fn threads_that_race_for_the_same_runs_do_each_once() {
    const RUNS: u32 = 200;
    for is_one_at_a_time in [false, true] {
        let (locks, clock) = manual();
        let machine = || {
            let job = hourly(&locks).catch_up(RUNS as usize).keep_for(RUNS * HOUR);
            if is_one_at_a_time {
                job.one_at_a_time()
            } else {
                job
            }
        };
        begun(machine());
        jump(&locks, &clock, RUNS * HOUR);
        let (start, done) = (Barrier::new(4), Mutex::new(BTreeMap::new()));
        let work = || {
            let job = machine();
            start.wait();
            while done.lock().unwrap().len() < RUNS as usize {
                let Ok(run) = job.next_run().try_now() else {
                    thread::yield_now();
                    continue;
                };
                let mut done = done.lock().unwrap();
                let hour = hour_of(&run);
                assert!(!is_one_at_a_time || hour == done.len() as u64 + 1);
                assert_eq!(done.insert(hour, run.token()), None, "hour {hour}");
                drop(done);
                run.finish().unwrap();
            }
        };
        thread::scope(|scope| [(); 4].map(|()| drop(scope.spawn(work))));
        assert_idle(&machine());
    }
}

/// In real time.
#[test]
fn a_blocked_thread_wakes_by_the_date_with_or_without_a_driver() {
    for has_driver in [true, false] {
        let locks = LockManager::builder().driver(has_driver).build().unwrap();
        let job = Job::new(&locks, "often", Schedule::every(ms(30)), TIMEOUT);
        let start = SystemTime::now();
        let dues = [(); 3].map(|()| {
            let run = job.next_run().wait_timeout(TIMEOUT / 2).unwrap();
            let due = run.due();
            assert!(start < due && due <= SystemTime::now());
            run.finish().unwrap();
            due
        });
        assert_eq!([dues[0] + ms(30), dues[0] + ms(60)], dues[1..]);
    }
}
