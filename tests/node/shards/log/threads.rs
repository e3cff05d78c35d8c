//! Real threads and real time. No replica is polled, so each wake-up and each alarm counts.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use tenure::ReleaseError;
use tenure_test_support::timeout::eventually;

use super::*;

/// Two nodes that both have both logs, and both believe that they lead them. (I1, I2)
#[test]
fn locks_exclude_each_other_while_proposals_are_lost_and_shards_move() {
    let nodes = [(); 2].map(|()| Node::new("test", Routing::Ranges).unwrap());
    let logs = [0, 1].map(|id| {
        let builder = |node| LogReplica::builder(node, id).shards((id == 0).then(all));
        nodes
            .each_ref()
            .map(|node| builder(node).patience(SECOND / 50).build().unwrap())
    });
    let lengths = [(); 2].map(|()| Mutex::new(0));
    let is_over = AtomicBool::new(false);
    let grants = AtomicU64::new(0);
    let resource = Mutex::new(None);

    let propose = |replica: &LogReplica| {
        while !is_over.load(Ordering::SeqCst) {
            let proposal = replica.next_proposal().wait_timeout(SECOND);
            if let Some(proposal) = proposal.filter(|_| fastrand::u8(..10) > 0) {
                let mut length = lengths[proposal.log() as usize].lock().unwrap();
                *length += 1;
                for replica in &logs[proposal.log() as usize] {
                    replica.apply(*length, proposal.bytes()).unwrap();
                }
            }
        }
    };
    let release = |node: &Node, token| {
        !matches!(
            node.release(KEY, token),
            Err(ReleaseError::NotServed { .. })
        ) && node.flush(node.span_of(KEY).unwrap()).wait().is_ok()
            && node
                .local_holder(KEY)
                .is_ok_and(|holder| holder.is_none_or(|own| own.token != token))
    };
    let work = |node: &Node| {
        while !is_over.load(Ordering::SeqCst) {
            thread::sleep(SECOND / 1000);
            let Ok(token) = node.try_acquire(KEY, 1, HOUR).map(tenure::Lease::detach) else {
                continue;
            };
            if node.durable(KEY, token).wait().is_ok() {
                let mut last = resource.try_lock().expect("it has no other holder");
                assert!(last.replace(token) < Some(token));
                grants.fetch_add(1, Ordering::SeqCst);
                thread::sleep(SECOND / 500);
            }
            while !is_over.load(Ordering::SeqCst) && !nodes.iter().any(|node| release(node, token))
            {
                thread::sleep(SECOND / 1000);
            }
        }
    };
    thread::scope(|scope| {
        scopeguard::defer! { is_over.store(true, Ordering::SeqCst) }
        for (replica, name) in logs.iter().flat_map(|log| log.iter().zip(0..)) {
            replica.elected(name);
            scope.spawn(|| propose(replica));
        }
        for node in &nodes {
            scope.spawn(|| work(node));
        }
        for round in 0..20 {
            let source = &logs[round % 2];
            let target = 1 - round as u64 % 2;
            eventually("a hand-over", || {
                source
                    .iter()
                    .any(|replica| replica.hand_over().wait().is_ok())
            });
            eventually("a move", || {
                source
                    .iter()
                    .any(|replica| replica.move_to(right(), target).wait().is_ok())
            });
            let before = grants.load(Ordering::SeqCst);
            eventually("a grant", || grants.load(Ordering::SeqCst) > before);
        }
    });
}
