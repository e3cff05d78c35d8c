//! The values of leaders, and of the members of a pool.

use std::assert_matches;

use tenure::recipes::{Election, Leader, ShardPool};
use tenure::{AcquireError, ManualClock, OwnerId, RenewError, Value};
use tenure_test_support::setup::{HOUR, manual, on};
use tenure_test_support::task::Task;

fn text(leader: Option<Leader>) -> Option<String> {
    Some(leader?.value?.to_string())
}

fn too_long() -> String {
    "x".repeat(Value::MAX_LEN + 1)
}

#[test]
fn a_leader_has_the_value_of_its_campaign_from_its_first_moment() {
    let (locks, _) = manual();
    let election = Election::new(&locks, "e");
    let first = election.campaign(1, HOUR).value("a:80").wait().unwrap();
    let _second = Task::pending(election.campaign(2, HOUR).value("b:80"));
    assert_eq!(text(election.leader().unwrap()).unwrap(), "a:80");
    let refusal = election.campaign(3, HOUR).try_now();
    assert_matches!(refusal, Err(AcquireError::Held { value, .. }) if value == Some("a:80".into()));
    first.resign().unwrap();
    assert_eq!(text(election.observe().wait().unwrap()).unwrap(), "b:80");
    assert_eq!(text(election.depose().unwrap()).unwrap(), "b:80");
    let refusal = election.campaign(3, HOUR).value(too_long()).wait();
    assert_matches!(refusal, Err(AcquireError::ValueTooLong { .. }));
}

#[test]
fn a_new_value_of_the_leader_wakes_its_observers() {
    let (locks, _) = manual();
    let election = Election::new(&locks, "e");
    let leadership = election.campaign(1, HOUR).wait().unwrap();
    let mut observer = election.observe();
    assert_eq!(text(observer.wait().unwrap()), None);
    for (value, seen) in [("a", Some("a")), ("b", Some("b")), ("", None)] {
        let mut waiting = Task::pending(observer.changed());
        leadership.set_value(value).unwrap();
        assert_eq!(waiting.wakes(), 1);
        let leader = waiting.granted().unwrap();
        assert_eq!(leader.token, leadership.token());
        assert_eq!(text(Some(leader)).as_deref(), seen);
        drop(waiting);
        Task::new(leadership.set_value_async(value)).granted();
        assert_eq!(observer.try_now(), Err(AcquireError::TimedOut), "no news");
    }
    let refusal = leadership.set_value(too_long());
    assert_matches!(refusal, Err(RenewError::ValueTooLong { .. }));
}

#[test]
fn a_former_leader_sets_no_value() {
    for is_transferred in [false, true] {
        let (locks, _) = manual();
        let election = Election::new(&locks, "e");
        let former = election.campaign(1, HOUR).value("a").wait().unwrap();
        let _next = Task::pending(election.campaign(2, HOUR).value("a"));
        let token = former.token();
        if is_transferred {
            locks.transfer(election.key(), token, 2).unwrap();
        } else {
            election.depose().unwrap();
        }
        assert_eq!(former.set_value("b"), Err(RenewError::Expired { token }));
        assert_eq!(text(election.leader().unwrap()).unwrap(), "a");
    }
}

#[test]
fn the_members_of_a_pool_list_each_other_s_values() {
    let (locks, clock) = manual();
    let pool = ShardPool::new(&locks, "pool", 4);
    let listed = || {
        let mut members = pool.members_with_values().unwrap();
        members.sort_unstable();
        members
    };
    let first = pool.clone().value("a:80").join(1, HOUR).unwrap();
    let second = pool.join(2, 2 * HOUR).unwrap();
    let first_listed = (OwnerId(1), Some("a:80".into()));
    assert_eq!(listed(), [first_listed, (OwnerId(2), None)]);
    first.set_value("").unwrap();
    Task::new(second.set_value_async("b:80")).granted();
    let second_listed = (OwnerId(2), Some("b:80".into()));
    assert_eq!(listed(), [(OwnerId(1), None), second_listed.clone()]);
    clock.advance(HOUR);
    locks.advance();
    assert_matches!(first.set_value("late"), Err(RenewError::Expired { .. }));
    let members = Task::new(pool.members_with_values_async()).granted();
    assert_eq!(members, [second_listed]);
    let refusal = pool.clone().value(too_long()).join(3, HOUR);
    assert_matches!(refusal, Err(AcquireError::ValueTooLong { .. }));
    drop(pool.join(3, HOUR).expect("the refusal has left nothing"));
}

#[test]
fn a_checkpoint_has_the_values_of_leaders_and_members() {
    let clock = ManualClock::new();
    let locks = on(&clock).build().unwrap();
    let campaign = Election::new(&locks, "e").campaign(1, HOUR);
    let _leadership = campaign.value("a").wait().unwrap();
    let member = ShardPool::new(&locks, "pool", 1).join(2, HOUR).unwrap();
    member.set_value("b").unwrap();
    let locks = on(&clock).restore(&locks.checkpoint()).unwrap();
    let leader = Election::new(&locks, "e").leader().unwrap();
    assert_eq!(text(leader).unwrap(), "a");
    let members = ShardPool::new(&locks, "pool", 1).members_with_values();
    assert_eq!(members, Ok(vec![(OwnerId(2), Some("b".into()))]));
}
