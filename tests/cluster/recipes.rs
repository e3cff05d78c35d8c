//! Recipes through a move, and through the crash of a member.

use std::time::Duration;

use tenure::node::cluster::{Cluster, Memory, Store};
use tenure::recipes::{Election, Job, Once, Schedule};
use tenure_test_support::stores::{LONG, SLOTS, TIMEOUT, coordinator, done};

use crate::end_sessions;

const PERIOD: Duration = Duration::from_millis(100);

#[test]
fn a_job_a_leader_s_value_and_an_outcome_survive_a_move_and_a_crash() {
    let store = Memory::new();
    let survivor = done(coordinator(store.connect(), "a").shards(1).join());
    done(survivor.served());
    let living = store.read(0).unwrap().sessions;
    let connection = store.connect();
    let crashes = done(coordinator(connection.clone(), "b").join());
    let next_run = |member: &Cluster, ttl| {
        let job = Job::new(member.node(), "report", Schedule::every(PERIOD), ttl);
        let job = job.one_at_a_time().catch_up(usize::MAX);
        job.next_run().wait_timeout(TIMEOUT).unwrap()
    };
    let pay = |member: &Cluster, receipt: u32| {
        let once = Once::new(member.node(), "pay", LONG).share_outcomes();
        once.run("order", |_| Ok::<_, ()>(receipt))
    };
    let election = Election::new(survivor.node(), "api");
    let leadership = election.campaign(1, LONG).value("a:80").wait().unwrap();
    let first = next_run(&survivor, LONG);
    let due = first.due() + PERIOD;
    first.finish().unwrap();
    assert_eq!(pay(&crashes, 1), Ok(1));

    done(survivor.move_shard(0..SLOTS, "b"));
    leadership.set_value("a:81").unwrap();
    let unfinished = next_run(&crashes, Duration::from_secs(2));
    assert_eq!(unfinished.due(), due);
    connection.cut_off();
    drop(crashes);
    end_sessions(&store, &living);

    let again = next_run(&survivor, LONG);
    assert!(again.due() == due && again.token() > unfinished.token());
    again.finish().unwrap();
    assert_eq!(next_run(&survivor, LONG).due(), due + PERIOD);
    let leader = election.leader().unwrap().unwrap();
    assert_eq!(leader.value, Some("a:81".into()));
    assert_eq!(pay(&survivor, 2), Ok(1));
}
