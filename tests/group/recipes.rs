//! The values of recipes, through the crash of the group's leader.

use std::time::Duration;

use tenure::OwnerId;
use tenure::node::Node;
use tenure::recipes::{Election, Observer, Once, ShardPool};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::LONG;
use crate::members::Members;

/// The observer may report a time without a leader, or an outage, before that.
#[track_caller]
fn await_address(observer: &mut Observer, address: &str) {
    eventually(address, || {
        let leader = observer.wait_timeout(TIMEOUT).ok().flatten();
        leader.and_then(|leader| leader.value) == Some(address.into())
    });
}

#[test]
fn clients_find_the_next_leader_s_address_the_members_and_the_first_outcome() {
    let mut members = Members::founded(3);
    let host = members.leader();
    let crashes = members.get(host).node().clone();
    let [successor, client] = [members.client(), members.client()];
    let campaign = |node: &Node, address| {
        let campaign = Election::new(node, "api").campaign(1, Duration::from_secs(10));
        campaign.value(address).auto_renew(Duration::MAX)
    };
    let pool = |node: &Node| ShardPool::new(node, "workers", 4);
    let pay = |node: &Node, receipt: u32| {
        let once = Once::new(node, "pay", LONG).share_outcomes();
        once.run("order", |_| Ok::<_, ()>(receipt))
    };
    let _first = campaign(&crashes, "a:80").wait().unwrap();
    let _member = pool(&successor).value("b:80").join(2, LONG).unwrap();
    assert_eq!(pay(&crashes, 1), Ok(1));
    let mut observer = Election::new(&client, "api").observe();
    await_address(&mut observer, "a:80");

    members.crash(host);
    let second = campaign(&successor, "b:80").wait_timeout(TIMEOUT).unwrap();
    await_address(&mut observer, "b:80");
    second.set_value("b:81").unwrap();
    await_address(&mut observer, "b:81");
    let listed = pool(&client).members_with_values().unwrap();
    assert_eq!(listed, [(OwnerId(2), Some("b:80".into()))]);
    assert_eq!(pay(&client, 2), Ok(1));
}
