//! Members with different terms, and keep-alives without answers. In real time.

use std::thread;
use std::time::{Duration, Instant};

use tenure::node::cluster::{Memory, Store};
use tenure_test_support::stores::{LONG, assert_held, done, eventually, member, take, volatile};

use crate::proxy::{Call, Outcome, Proxy};
use crate::wait_until;

const SHORT: Duration = Duration::from_secs(1);

#[test]
fn a_rolling_restart_changes_the_term_and_keeps_the_locks() {
    let store = Memory::new();
    let start = |term, address| done(member(store.connect(), address).term(term).join());
    let mut members = ["a", "b"].map(|address| start(LONG / 2, address));
    let tokens = take(&members.each_ref(), 100);
    for term in [LONG, LONG / 4] {
        for (member, address) in members.iter_mut().zip(["a", "b"]) {
            done(member.leave());
            *member = start(term, address);
            done(member.rebalance());
            assert!(member.node().term_left().unwrap() <= term);
        }
        assert_held(&members.each_ref(), &tokens);
    }
}

#[test]
fn without_a_journal_a_deadline_of_a_longer_term_outlasts_a_move_and_a_crash() {
    let store = Memory::new();
    let start = |term, address| done(volatile(store.connect(), address).term(term).join());
    let sender = start(6 * SHORT, "sender");
    done(sender.served());
    let lease = sender.node().try_acquire("key", 1, LONG).unwrap();
    let now = Instant::now();
    let promised = (lease.deadline()).saturating_duration_since(sender.node().precise_now());
    lease.detach();
    let target = start(SHORT, "target");
    done(sender.leave());
    drop(target);

    let successor = start(SHORT, "successor");
    eventually(|| successor.node().try_acquire("key", 2, LONG).ok());
    assert!(now.elapsed() >= promised, "I1");
}

#[test]
fn a_member_that_gets_no_answers_stops_keeping_its_session_alive() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let member = done(volatile(proxy.clone(), "a").term(4 * SHORT).join());
    done(member.served());
    let session = store.read(0).unwrap().sessions[0];
    proxy.rule(|_| {
        thread::sleep(SHORT);
        Outcome::Unanswered
    });
    let before = proxy.count(Call::KeepAlive);
    wait_until(|| !store.read(0).unwrap().sessions.contains(&session));
    assert!(proxy.count(Call::KeepAlive) <= before + 1);
}
