//! A wait lives exactly as long as its caller.

use std::pin::Pin;
use std::process::{self, Command, Stdio};
use std::task::{Context, Waker};
use std::time::Duration;
use std::{env, io, thread};

use tenure::node::Node;
use tenure::node::cluster::{Cluster, Memory};
use tenure::recipes::{Campaign, Election};
use tenure::{AcquireError, Mode, OwnerId};
use tenure_test_support::stores::done;
use tenure_test_support::stores::switch::Switch;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::proxy::Proxy;
use crate::{LONG, SLOTS, connect, join, member, plain, server};

/// The address for a waiter in a process of its own.
const WAITER: &str = "TENURE_TEST_WAITER";
/// The call timeout that the outages outlast.
const SHORT: Duration = Duration::from_secs(2);

fn waiters(server: &Node) -> usize {
    server.shard(0..SLOTS).stats().waiters
}

#[track_caller]
fn await_waiters(server: &Node, count: usize) {
    eventually(&format!("{count} waiters"), || waiters(server) == count);
}

/// A campaign that has begun, and is not polled any more.
fn standing_by(node: &Node, owner: u64) -> Campaign {
    let mut campaign = Election::new(node, "boss").campaign(owner, LONG);
    let polled = Pin::new(&mut campaign).poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
    campaign
}

/// A standby campaigns on `standby`, and goes by `end`. The one behind it leads next.
#[track_caller]
fn assert_passed_over(server: &Node, other: &Node, standby: Campaign, end: impl FnOnce(Campaign)) {
    await_waiters(server, 1);
    let next = standing_by(other, 3);
    await_waiters(server, 2);
    end(standby);
    await_waiters(server, 1);
    let key = Election::new(other, "boss").key();
    other.revoke(key).unwrap();
    assert_eq!(next.wait_timeout(TIMEOUT).unwrap().owner(), OwnerId(3));
}

fn lead(node: &Node) -> tenure::recipes::Leadership {
    let campaign = Election::new(node, "boss").campaign(1, LONG);
    campaign.wait().unwrap()
}

#[test]
fn a_standby_that_closes_or_is_dropped_does_not_win() {
    for is_closed in [true, false] {
        let (server, listener) = server(&plain());
        let [other, standby] = [(); 2].map(|()| connect(&plain(), listener.address()));
        let _leader = lead(&other);
        assert_passed_over(&server, &other, standing_by(&standby, 2), |campaign| {
            if is_closed {
                standby.close().wait().unwrap();
                assert_eq!(waiters(&server), 1);
                assert_eq!(campaign.wait().unwrap_err(), AcquireError::Closed);
            }
            drop(standby);
        });
    }
}

#[test]
fn a_client_that_closes_gives_back_the_grants_that_no_caller_has_taken() {
    let (server, listener) = server(&plain());
    let client = connect(&plain(), listener.address());
    let held = ["lease", "row"].map(|key| server.try_acquire(key, 1, LONG).unwrap());
    let leader = lead(&server);
    let campaign = standing_by(&client, 2);
    let mut lease = client.acquire("lease", 2, LONG).into_future();
    let mut work = client.transaction(2, LONG);
    let mut row = work.lock("row", Mode::Exclusive);
    let context = &mut Context::from_waker(Waker::noop());
    assert!(Pin::new(&mut lease).poll(context).is_pending());
    assert!(Pin::new(&mut row).poll(context).is_pending());
    await_waiters(&server, 3);
    drop((held, leader));
    await_waiters(&server, 0);
    // Its answer comes after the grants.
    crate::assert_works(&client);

    client.close().wait().unwrap();
    assert!(server.is_empty());
    assert_eq!(campaign.wait().unwrap_err(), AcquireError::Closed);
}

#[test]
fn a_standby_on_a_member_that_leaves_or_is_dropped_does_not_win() {
    for (leaves, listens) in [(true, true), (true, false), (false, true), (false, false)] {
        let store = Memory::new();
        let start = |address: &str, routes_only| {
            let mut builder = Cluster::builder(crate::node(), store.connect(), address);
            if routes_only {
                builder = builder.routes_only();
            }
            if listens {
                builder = builder.listen_at(&plain(), crate::ANY_PORT);
            }
            join(builder.shards(1))
        };
        let (server, standby) = (start("server", false), start("standby", true));
        let _leader = lead(server.node());
        let campaign = standing_by(standby.node(), 2);
        assert_passed_over(server.node(), server.node(), campaign, |campaign| {
            if leaves {
                done(standby.leave());
                assert_eq!(waiters(server.node()), 1);
            } else {
                drop(standby);
            }
            assert_eq!(campaign.wait().unwrap_err(), AcquireError::Closed);
        });
    }
}

#[test]
fn the_key_of_a_waiter_whose_process_was_killed_goes_to_the_next_one() {
    if let Ok(address) = env::var(WAITER) {
        let _campaign = standing_by(&connect(&plain(), &address), 2);
        _ = io::stdin().read_line(&mut String::new());
        process::exit(0);
    }
    let (server, listener) = server(&plain());
    let other = connect(&plain(), listener.address());
    let leader = lead(&other);
    let mut waiter = Command::new(env::current_exe().unwrap())
        .args([thread::current().name().unwrap(), "--exact"])
        .env(WAITER, listener.address())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    await_waiters(&server, 1);
    let next = standing_by(&other, 3);
    await_waiters(&server, 2);
    waiter.kill().unwrap();
    waiter.wait().unwrap();
    thread::sleep(Duration::from_secs(1));
    leader.resign().unwrap();
    drop(next.wait_timeout(TIMEOUT).unwrap());
}

/// Campaigns and waits of all clients begin in turn, and get the key in that order after the
/// outage.
fn assert_turns_outlast(server: &Node, clients: &[&Node], outage: impl FnOnce()) {
    let leader = lead(clients[0]);
    let key = Election::new(server, "boss").key();
    let count = 2 * clients.len();
    let tokens = thread::scope(|scope| {
        let mut waits = vec![];
        for (turn, &client) in clients.iter().cycle().take(count).enumerate() {
            waits.push(scope.spawn(move || {
                let owner = 2 + turn as u64;
                if turn < clients.len() {
                    let campaign = Election::new(client, "boss").campaign(owner, LONG);
                    campaign.wait_timeout(2 * TIMEOUT).unwrap().token()
                } else {
                    client.acquire(key, owner, LONG).wait().unwrap().token()
                }
            }));
            await_waiters(server, turn + 1);
            // The waiter hears of its turn a moment later.
            thread::sleep(Duration::from_millis(200));
        }
        outage();
        await_waiters(server, count);
        assert!(waits.iter().all(|wait| !wait.is_finished()));
        drop(leader);
        let tokens = waits.into_iter().map(|wait| wait.join().unwrap());
        tokens.collect::<Vec<_>>()
    });
    assert!(tokens.is_sorted(), "{tokens:?}");
}

#[test]
fn waits_keep_their_turns_through_a_partition_that_outlasts_the_call_timeout() {
    let (server, listener) = server(&plain());
    let proxy = Proxy::to(listener.local_address());
    let direct = connect(&plain(), listener.address());
    let cut = connect(&plain().patience(SHORT), &proxy.address);
    assert_turns_outlast(&server, &[&direct, &cut], || {
        proxy.set_cut_off(true);
        await_waiters(&server, 2);
        eventually("the timeout", || !cut.peers()[0].is_connected);
        thread::sleep(SHORT);
        proxy.set_cut_off(false);
    });
}

#[test]
fn waits_keep_their_turns_through_an_outage_of_the_store_that_outlasts_the_call_timeout() {
    let (store, switch) = (Memory::new(), Switch::default());
    let builder = member(switch.wire(store.connect())).term(SHORT);
    let server = join(builder.shards(1).listen(&plain()));
    let client = connect(&plain(), server.address());
    assert_turns_outlast(server.node(), &[&client, server.node()], || {
        switch.cut_off();
        thread::sleep(4 * SHORT);
        switch.reconnect();
        done(server.served());
    });
}
