//! Real time: threads take locks while another one cuts, and the leader changes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use tenure_test_support::setup::HOUR;

use super::*;

const KEYS: u64 = 24;

/// Nodes on the system's clock, each with a replica of one log.
fn replicas<const N: usize>(routing: Routing, span: &Span) -> ([Node; N], [LogReplica; N]) {
    let node = || Node::builder("test", routing).grant_before_durable();
    let nodes = [(); N].map(|()| node().build().unwrap());
    let replica = |node| LogReplica::new(node, 0, span).unwrap();
    let replicas = nodes.each_ref().map(replica);
    (nodes, replicas)
}

fn apply(replicas: &[LogReplica], entry: &tenure::node::Proposal) {
    for replica in replicas {
        replica.apply(replica.applied() + 1, entry.bytes()).unwrap();
    }
}

/// Threads that wait for nothing leave some locks. A follower has exactly those, so no change has
/// missed its note.
#[test]
fn at_rest_a_follower_has_the_locks_of_its_leader() {
    for (routing, span) in [(HASHED, Span::from(ALL)), (Routing::Ranges, all())] {
        for round in 0..5 {
            let (nodes, replicas) = replicas::<2>(routing, &span);
            let commit = || {
                while let Some(proposal) = replicas[0].next_proposal().now() {
                    apply(&replicas, &proposal);
                }
            };
            replicas[0].elected(0);
            commit();
            let running = AtomicUsize::new(3);
            thread::scope(|scope| {
                for owner in 0..3 {
                    let (node, running) = (&nodes[0], &running);
                    scope.spawn(move || {
                        scopeguard::defer! { running.fetch_sub(1, Ordering::Release); }
                        churn(node, owner, round);
                    });
                }
                while running.load(Ordering::Acquire) > 0 {
                    commit();
                }
            });
            commit();
            lead_alone(&replicas[1]);
            for key in (0..KEYS).map(name) {
                let [ours, theirs] = nodes
                    .each_ref()
                    .map(|node| node.local_holders(&key).unwrap());
                assert_eq!(ours.len(), theirs.len(), "{key}");
                for (ours, theirs) in ours.iter().zip(theirs) {
                    assert_eq!(
                        (ours.token, ours.owner, ours.mode),
                        (theirs.token, theirs.owner, theirs.mode)
                    );
                }
            }
        }
    }
}

fn name(key: u64) -> String {
    format!("{LONG_NAME}/{key}")
}

fn churn(node: &Node, owner: u64, seed: u64) {
    let (mut random, mut held) = (fastrand::Rng::with_seed(seed * 3 + owner), vec![]);
    for _ in 0..1000 {
        let mode = [Mode::Exclusive, Mode::Shared][random.usize(..2)];
        let acquire = node
            .acquire(name(random.u64(..KEYS)), owner, HOUR)
            .mode(mode);
        held.extend(acquire.wait_timeout(Duration::ZERO));
        if held.len() > random.usize(..4) {
            let mut lease = held.swap_remove(random.usize(..held.len()));
            if random.bool() && lease.downgrade().is_ok() {
                held.push(lease);
            }
        }
    }
    for lease in held {
        let _ = lease.detach();
    }
}

/// I1 across leaders: each key has a flag, which only the holder of a durable lock sets.
#[test]
fn durable_locks_exclude_each_other_while_the_leader_changes_without_warning() {
    let (nodes, replicas) = replicas::<3>(HASHED, &ALL.into());
    let (in_use, done) = ([const { AtomicBool::new(false) }; 4], AtomicUsize::new(0));
    let client = |owner: u64| {
        let (mut random, mut count) = (fastrand::Rng::with_seed(owner), 0);
        while count < 60 {
            let (key, mut any) = (
                random.usize(..in_use.len()),
                nodes.iter().cycle().skip(random.usize(..3)),
            );
            let node = any.next().unwrap();
            let Ok(token) = node
                .try_acquire(key as u64, owner, HOUR)
                .map(tenure::Lease::detach)
            else {
                thread::yield_now();
                continue;
            };
            let mut is_durable = || loop {
                match any.next().unwrap().durable(key as u64, token).wait() {
                    Err(DurableError::Lost { .. }) => return false,
                    Err(_) => thread::yield_now(),
                    Ok(_) => return true,
                }
            };
            if !is_durable() {
                continue;
            }
            assert!(!in_use[key].swap(true, Ordering::SeqCst), "two holders");
            assert!(is_durable(), "a durable lock is lost");
            in_use[key].store(false, Ordering::SeqCst);
            count += 1;
            while is_durable() {
                for node in &nodes {
                    _ = node.release(key as u64, token);
                }
            }
        }
    };
    thread::scope(|scope| {
        for owner in 0..3 {
            let (client, done) = (&client, &done);
            scope.spawn(move || {
                scopeguard::defer! { done.fetch_add(1, Ordering::Release); }
                client(owner);
            });
        }
        let (mut random, mut elections, mut log) = (fastrand::Rng::with_seed(7), 0, vec![]);
        while done.load(Ordering::Acquire) < 3 {
            let replica = &replicas[random.usize(..3)];
            if random.u8(..16) == 0 {
                replica.deposed();
                replica.elected(elections);
                elections += 1;
            }
            log.extend(replica.next_proposal().now());
            // The entries of rival leaders commit in any order.
            if !log.is_empty() && random.bool() {
                apply(&replicas, &log.swap_remove(random.usize(..log.len())));
            }
            thread::yield_now();
        }
        assert!(elections > 3);
    });
}
