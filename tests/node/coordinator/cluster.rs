//! Members of a cluster, in real time. They need no option.

use std::thread;
use std::time::Duration;

use tenure::Mode::Exclusive;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::{Node, Routing};
use tenure::{Lease, RenewError, TransactionError};

const TTL: Duration = Duration::from_secs(60);

fn members(has_journal: bool, term: Duration) -> [Cluster; 3] {
    let store = Memory::new();
    let members = ["a", "b", "c"].map(|address| {
        let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
        let member = Cluster::builder(node, store.connect(), address)
            .shards(12)
            .term(term);
        if has_journal {
            member
        } else {
            member.lose_locks_on_crash()
        }
        .join()
        .wait()
        .unwrap()
    });
    members[0].rebalance().wait().unwrap();
    members
}

fn transfer(node: &Node, owner: u64, keys: impl Iterator<Item = u64>) {
    let mut transaction = node.transaction(owner, TTL);
    transaction
        .lock_all(keys.map(|key| (key, Exclusive)))
        .wait()
        .unwrap();
    transaction.prepare().unwrap();
    transaction.commit().unwrap();
}

#[test]
fn one_member_commits_a_thousand_transactions_of_ten_keys() {
    for has_journal in [false, true] {
        let members = members(has_journal, TTL);
        let node = members[0].node();
        thread::scope(|scope| {
            for first in 0..10 {
                scope.spawn(move || {
                    for number in (first..1000).step_by(10) {
                        transfer(node, number, 10 * number..10 * number + 10);
                    }
                });
            }
        });
        assert!(
            members
                .iter()
                .all(|member| member.node().is_empty() && !member.node().shards().is_empty())
        );
    }
}

#[test]
fn transactions_that_contend_go_on_while_a_member_leaves() {
    for has_journal in [false, true] {
        let members = members(has_journal, TTL);
        thread::scope(|scope| {
            for owner in 0..4 {
                let members = &members;
                scope.spawn(move || {
                    for round in 0..40 {
                        transfer(
                            members[owner as usize % 2].node(),
                            owner,
                            (0..4).map(|at| (owner + at * round) % 16),
                        );
                        if (owner, round) == (0, 10) {
                            members[2].leave().wait().unwrap();
                        }
                    }
                });
            }
        });
    }
}

#[test]
fn prepared_locks_outlive_a_member_that_is_dropped() {
    let [a, _b, c] = members(true, Duration::from_secs(3));
    let mut transaction = a.node().transaction(1, TTL);
    let session = a.node().session(2, TTL).unwrap();
    let leases: Vec<_> = (100..120_u64)
        .map(|key| session.acquire(key).wait().unwrap())
        .collect();
    transaction
        .lock_all((0..30_u64).map(|key| (key, Exclusive)))
        .wait()
        .unwrap();
    transaction.prepare().unwrap();
    assert!(!c.node().is_empty());
    drop(c);
    let answer = (0..8)
        .map(|_| transaction.keep_alive())
        .find(|answer| *answer != Err(TransactionError::Unanswered));
    answer.unwrap().unwrap();
    transaction.commit().unwrap();
    assert!(leases.iter().all(tenure::Lease::is_live));
    session.close().unwrap();
}

/// The TTL is far above the term.
#[test]
fn durable_leases_outlive_a_member_that_is_dropped_whether_watched_or_not() {
    let term = Duration::from_secs(3);
    let [a, _b, c] = members(true, term);
    let acquire = |key| a.node().acquire(key, 1, TTL).wait().unwrap();
    let leases: Vec<_> = (0..30_u64).map(acquire).collect();
    let watches: Vec<_> = leases.iter().step_by(2).map(Lease::lost).collect();
    let soon = a.node().now().saturating_add(3 * term);
    assert!(leases.iter().all(|lease| lease.deadline() > soon));
    assert!(!c.node().is_empty());
    drop(c);
    thread::sleep(2 * term);
    for lease in &leases {
        let mut answers = (0..8).map(|_| lease.renew(TTL));
        let answer = answers.find(|answer| *answer != Err(RenewError::Unanswered));
        answer.unwrap().unwrap();
    }
    assert!(watches.iter().all(|lost| lost.now().is_none()));
}

#[test]
fn a_member_replaces_a_lease_of_its_own_shard_durably() {
    let term = TTL / 6;
    let members = members(true, term);
    let node = members[0].node();
    let key = (0..1000_u64)
        .find(|key| node.local_holder(key).is_ok())
        .unwrap();
    let lease = node.replace(key, 1, TTL).unwrap();
    assert!(lease.deadline() > node.now().saturating_add(2 * term));
}
