//! A scheduled job through the crash of its runner and of the group's leader.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use tenure::AcquireError;
use tenure::node::Node;
use tenure::recipes::{Job, JobError, Schedule};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::LONG;
use crate::members::Members;

const PERIOD: Duration = Duration::from_millis(500);

fn job(node: &Node, ttl: Duration) -> Job {
    let job = Job::new(node, "report", Schedule::every(PERIOD), ttl);
    job.one_at_a_time().catch_up(usize::MAX)
}

#[test]
fn a_run_is_taken_over_when_the_leader_crashes_in_it_and_no_run_is_repeated_or_skipped() {
    let mut members = Members::founded(3);
    let leader = members.leader();
    let clients = [members.client(), members.client()];
    let jobs = clients.each_ref().map(|client| job(client, LONG));
    let first = jobs[0].next_run().wait_timeout(TIMEOUT).unwrap();
    let mut due = first.due() + PERIOD;
    first.finish().unwrap();

    let on_leader = job(members.get(leader).node(), Duration::from_secs(3));
    let crashed = on_leader.next_run().wait_timeout(TIMEOUT).unwrap();
    assert_eq!(crashed.due(), due);
    let mut token = crashed.token();
    members.crash(leader);
    for job in jobs.iter().cycle().take(12) {
        let run = job.next_run().wait_timeout(TIMEOUT).unwrap();
        assert_eq!((run.due(), run.skipped()), (due, None));
        assert!(run.token() > token, "I2");
        (due, token) = (due + PERIOD, run.token());
        run.finish().unwrap();
    }
    assert!(crashed.lost().now().is_some());
}

#[test]
fn the_runs_of_a_downtime_of_the_whole_group_are_caught_up() {
    let mut members = Members::founded(1);
    let before = job(members.get(0).node(), LONG);
    let run = before.next_run().wait_timeout(TIMEOUT).unwrap();
    let due = run.due();
    run.finish().unwrap();
    members.crash_all();
    thread::sleep(3 * PERIOD);
    members.start_all();
    let after = job(members.get(0).node(), LONG);
    let run = after.next_run().wait_timeout(TIMEOUT).unwrap();
    assert_eq!(run.due(), due + PERIOD);
}

#[test]
fn a_wait_for_a_run_ends_when_its_client_closes() {
    let members = Members::founded(1);
    let client = members.client();
    let job = Job::new(&client, "rare", Schedule::every(1_000_000 * LONG), LONG);
    assert_matches!(job.next_run().try_now(), Err(JobError::NotDue { .. }));
    // After the answer to its lookup, it sleeps for a minute.
    let mut sleeping = Task::new(job.next_run());
    eventually("the lookup", || {
        let wakes = sleeping.wakes();
        assert!(sleeping.poll().is_none());
        thread::sleep(PERIOD);
        sleeping.wakes() == wakes
    });
    let wakes = sleeping.wakes();
    client.close().wait().unwrap();
    assert!(sleeping.wakes() > wakes);
    let closed = Some(JobError::Acquire(AcquireError::Closed));
    assert_eq!(sleeping.poll().unwrap().err(), closed);
    assert_eq!(job.next_run().wait_timeout(TIMEOUT).err(), closed);
}
