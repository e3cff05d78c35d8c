//! Scheduled jobs on coordinating nodes. The keys of jobs are in the last shard.

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tenure::AcquireError;
use tenure::recipes::{Job, JobError, Run, Schedule};

use crate::coordinator::world::{CLIENT, STEP, TTL, World, poll, span};

const PERIOD: Duration = Duration::from_secs(20);

/// The jobs of two machines, after the first call.
fn jobs(world: &Arc<World>) -> [Job; 2] {
    let job = |node: usize| Job::new(&world.nodes[node], "backup", Schedule::every(PERIOD), TTL);
    let jobs = [CLIENT, 0].map(job);
    assert_idle(world, &jobs[0]);
    jobs
}

#[track_caller]
fn assert_idle(world: &Arc<World>, job: &Job) {
    let found = world.run(job.next_run().try_async());
    assert_matches!(found, Err(JobError::NotDue { .. }));
}

#[track_caller]
fn take(world: &Arc<World>, job: &Job, number: u32) -> Run {
    let run = world.run(job.next_run()).unwrap();
    assert_eq!(run.due(), UNIX_EPOCH + number * PERIOD);
    run
}

#[test]
fn each_run_happens_once_through_moves_and_failovers() {
    for has_journals in [false, true] {
        let world = World::new(has_journals);
        let jobs = jobs(&world);
        let mut last_token = None;
        for number in 1..=4 {
            let [runner, other] = [0, 1].map(|at| &jobs[(at + number as usize) % 2]);
            let run = take(&world, runner, number);
            assert!(last_token.replace(run.token()) < Some(run.token()), "I2");
            let mut waiting = pin!(other.next_run());
            world.relocate(2, number as usize % 3);
            assert!(world.run_for(2 * TTL, waiting.as_mut()).is_none());
            world.run(run.finish_async()).unwrap();
            world.relocate(2, (number as usize + 2) % 3);
            assert!(world.run_for(2 * TTL, waiting).is_none());
            assert_idle(&world, runner);
        }
    }
}

#[test]
fn of_two_claims_that_cross_one_gets_the_run() {
    let world = World::new(true);
    let jobs = jobs(&world);
    world.pass(PERIOD);
    let mut tries = (jobs.each_ref()).map(|job| (Box::pin(job.next_run().try_async()), None));
    for _ in 0..20 {
        for (attempt, answer) in tries.iter_mut().filter(|own| own.1.is_none()) {
            if let std::task::Poll::Ready(found) = poll(attempt.as_mut()) {
                *answer = Some(found);
            }
        }
        world.settle();
    }
    assert_matches!(
        tries.map(|own| own.1.unwrap()),
        [Ok(_), Err(JobError::NotDue { .. })] | [Err(JobError::NotDue { .. }), Ok(_)]
    );
}

#[test]
fn the_run_of_a_machine_that_is_cut_off_is_taken_over_within_its_ttl() {
    let world = World::new(true);
    let [crashes, other] = jobs(&world);
    let stale = take(&world, &crashes, 1);
    let mut waiting = pin!(other.next_run());
    assert!(world.run_for(2 * TTL, waiting.as_mut()).is_none());
    world.network().cut_off = Some(CLIENT);
    let run = world.run_for(TTL + 20 * STEP, waiting).unwrap().unwrap();
    assert!(run.due() == stale.due() && run.token() > stale.token());
    assert!(stale.lost().now().is_some());
}

#[test]
fn a_downtime_of_the_job_s_node_skips_no_run_even_of_a_new_job() {
    let world = World::new(true);
    let job = Job::new(world.client(), "backup", Schedule::every(PERIOD), TTL);
    for first in [1, 3] {
        world.network().cut_off = Some(2);
        let mut waiting = pin!(job.next_run());
        assert!(world.run_for(2 * PERIOD, waiting.as_mut()).is_none());
        world.network().cut_off = None;
        let run = world.run(waiting).unwrap();
        assert_eq!(run.due(), UNIX_EPOCH + first * PERIOD);
        world.run(run.finish_async()).unwrap();
        let second = take(&world, &job, first + 1);
        world.run(second.finish_async()).unwrap();
    }
}

#[test]
fn a_run_that_is_done_during_an_outage_is_recorded_afterwards() {
    for is_cancelled in [false, true] {
        let world = World::new(true);
        let [job, other] = jobs(&world);
        let mut finish = Box::pin(take(&world, &job, 1).finish_async());
        world.network().cut_off = Some(CLIENT);
        if is_cancelled {
            assert!(poll(finish.as_mut()).is_pending());
            drop(finish);
        } else {
            let unrecorded = JobError::Unrecorded(AcquireError::Unanswered);
            assert_eq!(world.run(finish), Err(unrecorded));
        }
        world.pass(2 * TTL);
        world.network().cut_off = None;
        assert_idle(&world, &job);
        assert_idle(&world, &other);
    }
}

/// I9. A node keeps the record of an ended lease for a while, but not for the weeks of a mark.
#[test]
fn finished_runs_leave_nothing_in_their_shard() {
    let size_after = |runs: u32| {
        let world = World::new(false);
        let [job, _] = jobs(&world);
        for number in 1..=runs {
            let run = take(&world, &job, number);
            world.run(run.finish_async()).unwrap();
        }
        for _ in 0..60 {
            world.settle();
            world.jump(PERIOD);
        }
        assert_eq!(world.locks(), 1);
        world.nodes[2].freeze(span(2)).unwrap();
        world.nodes[2].export(span(2), 9).unwrap().to_bytes().len()
    };
    let (few, many) = (size_after(2), size_after(12));
    assert!(many < few + 20, "{few} bytes, and then {many}");
}
