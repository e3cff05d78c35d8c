//! The usual guards, recipes and lists, on a client and on a member, through a failover.

use std::assert_matches;

use tenure::node::group::Group;
use tenure::node::inspect::Query;
use tenure::node::{Node, ShardError};
use tenure::recipes::{Election, Once, OnceError};
use tenure::{AcquireError, Mode};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::members::Members;
use crate::{LONG, holder, node};

fn assert_guards_survive(caller: &Node, other: &Node, fail_over: impl FnOnce()) {
    let leadership = Election::new(caller, "indexer")
        .campaign(1, LONG)
        .wait()
        .unwrap();
    let permit = |node: &Node, owner: u64| {
        let acquire = node.acquire("downloads", owner, LONG).permit(2);
        acquire.try_now().map(tenure::Lease::into_owned)
    };
    let permits = [permit(caller, 1).unwrap(), permit(caller, 2).unwrap()];
    let pay = |node, receipt| Once::new(node, "pay", LONG).run("order", |_| Ok::<_, ()>(receipt));
    let payments = Once::new(caller, "pay", LONG);
    assert_eq!(payments.run("order", |_| Ok::<_, ()>(1)), Ok(1));
    let session = caller.session(1, LONG).unwrap();
    let in_session = session.try_acquire("in a session").unwrap();
    let mut transaction = caller.transaction(1, LONG);
    (transaction.try_lock_range(&caller.space("rows"), 10..20, Mode::Exclusive)).unwrap();
    transaction.prepare().unwrap();
    let lock_row = |row| {
        let mut transaction = other.transaction(2, LONG);
        transaction.try_lock_range(&other.space("rows"), row..=row, Mode::Shared)
    };

    std::thread::scope(|scope| {
        let election = Election::new(other, "indexer");
        let successor = scope.spawn(move || {
            let successor = election.campaign(2, LONG).wait_timeout(2 * TIMEOUT);
            successor.unwrap().token()
        });
        eventually("the waiter", || {
            !other.inspect().waits(Query::new()).wait().items.is_empty()
        });
        fail_over();
        leadership.keep_alive().unwrap();
        assert!(!successor.is_finished());
        let token = leadership.token();
        leadership.resign().unwrap();
        assert!(successor.join().unwrap() > token);
    });

    let page = other.inspect().locks(Query::new().prefix("in a")).wait();
    assert!(page.is_complete(), "{page:?}");
    let tokens: Vec<_> = page.items.iter().map(|lock| lock.token).collect();
    assert_eq!(tokens, [Some(in_session.token())]);
    assert_matches!(permit(other, 3), Err(AcquireError::Held { .. }));
    for one in permits {
        one.release().unwrap();
    }
    permit(other, 3).unwrap().release().unwrap();
    assert_eq!(payments.run("order", |_| Ok::<_, ()>(2)), Ok(1));
    assert_eq!(pay(other, 3), Err(OnceError::AlreadyDone));
    session.keep_alive().unwrap();
    in_session.detach();
    session.close().unwrap();
    assert_eq!(holder(other, "in a session"), None);
    assert_matches!(lock_row(15), Err(AcquireError::Held { .. }));
    lock_row(20).unwrap();
    transaction.commit().unwrap();
    lock_row(15).unwrap();
}

#[test]
fn the_guards_of_a_client_survive_a_failover() {
    let mut members = Members::founded(3);
    let (caller, other) = (members.client(), members.client());
    assert_guards_survive(&caller, &other, || _ = members.crash_leader());
}

#[test]
fn the_guards_of_a_member_survive_when_it_takes_the_lead_or_loses_it() {
    for (before, after) in [(0, 1), (1, 0)] {
        let members = Members::founded(3);
        members.elect(before);
        let (caller, other) = (members.get(0).node(), members.get(2).node());
        assert_guards_survive(caller, other, || members.elect(after));
    }
}

#[test]
fn the_shards_of_a_member_are_not_its_user_s_to_change() {
    let members = Members::founded(1);
    let node = members.get(0).node();
    let whole = node.shards()[0].span.clone();
    assert_matches!(node.close(whole), Err(ShardError::Managed));
}

#[tokio::test]
async fn a_member_is_used_and_dropped_inside_a_runtime() {
    let members = Members::new(3);
    Group::found(members.directory(0)).unwrap();
    let (a, b, c) = tokio::try_join!(members.join(0), members.join(1), members.join(2)).unwrap();
    let client = members
        .network
        .connect(node(), [a.address()])
        .await
        .unwrap();
    let lease = b.node().acquire("a", 1, LONG).await.unwrap();
    let token = lease.token();
    let handed_on = async {
        c.admin().hand_over(None).await.unwrap();
        lease.release_async().await.unwrap();
    };
    let (next, ()) = tokio::join!(client.acquire("a", 2, LONG), handed_on);
    assert!(next.unwrap().token() > token);
    a.shutdown().await.unwrap();
    let stopped = b.stopped();
    drop(b);
    stopped.await.unwrap();
}
