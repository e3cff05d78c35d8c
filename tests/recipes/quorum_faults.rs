//! Quorums whose nodes fail, hang, or lose leases. The nodes have manual clocks; the client goes by real time.

use std::future::pending;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tenure::recipes::{Claim, Node, NodeError, Quorum, QuorumError, QuorumLease};
use tenure::{FencingToken, LockManager};

use crate::ledger::{Ledger, TERM};
use crate::quorum::managers;

const TTL: Duration = Duration::from_secs(600);
const NAME: &[u8] = b"a";

#[derive(Clone, Copy, Debug)]
enum Link {
    Up,
    Down,
    Hangs,
    /// Answers one more request.
    Dying,
    /// Says `NotYet` once.
    Busy,
    /// Answers at that time.
    Slow(Instant),
}

/// A user's node, with the required methods only.
#[derive(Clone, Debug)]
struct Remote {
    locks: LockManager,
    link: Arc<Mutex<Link>>,
}

impl Remote {
    fn set(&self, link: Link) {
        *self.link.lock().unwrap() = link;
    }

    fn skip_tokens(&self, count: usize) {
        for _ in 0..count {
            drop(self.locks.try_acquire(NAME, 1, TTL).unwrap());
        }
    }

    async fn reach(&self) -> Result<&LockManager, NodeError> {
        let link = *self.link.lock().unwrap();
        match link {
            Link::Up => {}
            Link::Down => return Err(NodeError::Failed("it is down".to_owned())),
            Link::Hangs => pending().await,
            Link::Dying => self.set(Link::Down),
            Link::Busy => {
                self.set(Link::Up);
                return Err(NodeError::NotYet);
            }
            Link::Slow(until) => thread::sleep(until.saturating_duration_since(Instant::now())),
        }
        Ok(&self.locks)
    }
}

impl Node for Remote {
    async fn acquire(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
        Node::acquire(self.reach().await?, claim).await
    }

    async fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> Result<(), NodeError> {
        Node::renew(self.reach().await?, claim, token, at_least).await
    }

    async fn release(&self, claim: &Claim) {
        if let Ok(locks) = self.reach().await {
            Node::release(locks, claim).await;
        }
    }
}

fn quorum_of(managers: Vec<LockManager>) -> (Quorum<Remote>, Vec<Remote>) {
    let remote = |locks| Remote {
        locks,
        link: Arc::new(Mutex::new(Link::Up)),
    };
    let nodes: Vec<Remote> = managers.into_iter().map(remote).collect();
    (Quorum::new(nodes.clone()), nodes)
}

/// A lock with the shortest TTL that this machine is fast enough for.
fn short_lock(quorum: &Quorum<Remote>) -> QuorumLease<Remote> {
    let mut ttls = (0..10).map(|doubled| Duration::from_millis(200 << doubled));
    ttls.find_map(|ttl| quorum.try_acquire(NAME, ttl).wait().ok())
        .unwrap()
}

fn does_not_hang(test: impl FnOnce() + Send + 'static) {
    let (done, is_done) = mpsc::channel();
    thread::spawn(move || {
        test();
        done.send(())
    });
    is_done.recv_timeout(Duration::from_secs(60)).unwrap();
}

/// I1.
#[test]
fn a_lock_ends_with_the_terms_of_a_majority() {
    let terms = [TERM, 6 * TERM, 30 * TERM];
    let managers = terms.map(|term| Ledger::new().manager(Some(term), 1_000));
    let (quorum, _nodes) = quorum_of(managers.into());
    let began = Instant::now();
    let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
    assert!(lease.deadline() < Instant::now() + terms[1]);
    assert!(lease.deadline() > began + terms[0]);
    lease.renew().wait().unwrap();
    assert!(lease.deadline() < Instant::now() + terms[1]);
}

#[test]
fn a_lost_lock_is_not_live_and_blocks_no_node() {
    let (quorum, nodes) = quorum_of(managers(3));
    let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
    for node in &nodes[..2] {
        node.locks.revoke(NAME).unwrap();
    }
    assert_eq!(lease.renew().wait(), Err(QuorumError::Lost));
    assert!(!lease.is_live());
    assert!(nodes.iter().all(|node| node.locks.is_empty()));
}

#[test]
fn a_node_may_die_before_the_first_renewal() {
    for (link, ahead) in [
        (Link::Up, 5),
        (Link::Hangs, 0),
        (Link::Down, 0),
        (Link::Down, 5),
    ] {
        let (quorum, nodes) = quorum_of(managers(3));
        nodes[2].skip_tokens(ahead);
        nodes[2].set(link);
        let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
        nodes[2].set(Link::Up);
        nodes[0].set(Link::Down);
        for _ in 0..2 {
            assert_eq!(lease.renew().wait(), Ok(()), "{link:?}, {ahead} ahead");
        }
        assert!(nodes[2].locks.holder(NAME).is_some());
    }
}

/// I4.
#[test]
fn a_node_may_lose_its_lease_unless_another_client_gets_the_lock() {
    for (is_taken, renewed) in [(false, Ok(())), (true, Err(QuorumError::Lost))] {
        let (quorum, nodes) = quorum_of(managers(3));
        nodes[2].set(Link::Down);
        let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
        nodes[2].set(Link::Up);
        nodes[0].locks.revoke(NAME).unwrap();
        if is_taken {
            quorum
                .try_acquire(NAME, TTL)
                .wait()
                .unwrap()
                .release()
                .wait();
        }
        assert_eq!(lease.renew().wait(), renewed);
    }
}

/// I4.
#[test]
fn a_silent_node_is_no_witness_after_another_has_lost_its_lease() {
    for (revoked, at_last) in [(1..2, Ok(())), (0..2, Err(QuorumError::Lost))] {
        let (quorum, nodes) = quorum_of(managers(3));
        let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
        for node in &nodes[revoked] {
            node.locks.revoke(NAME).unwrap();
        }
        let other = quorum.try_acquire(NAME, TTL).wait();
        assert_eq!(
            other.map(|it| it.release().wait()).is_ok(),
            at_last.is_err()
        );
        nodes[0].set(Link::Down);
        let deadline = lease.deadline();
        for _ in 0..2 {
            let renewed = lease.renew().wait();
            assert!(matches!(renewed, Err(QuorumError::Unavailable { .. })));
        }
        assert_eq!(lease.deadline(), deadline);
        nodes[0].set(Link::Up);
        assert_eq!(lease.renew().wait(), at_last);
    }
}

#[test]
fn a_node_may_die_between_the_two_rounds() {
    let (quorum, nodes) = quorum_of(managers(3));
    nodes[0].skip_tokens(5);
    nodes[1].set(Link::Dying);
    nodes[2].set(Link::Busy);
    assert_eq!(quorum.try_acquire(NAME, TTL).wait().map(drop), Ok(()));
}

#[test]
fn a_node_that_needs_a_moment_is_asked_again() {
    let (quorum, nodes) = quorum_of(managers(3));
    nodes[0].set(Link::Down);
    nodes[1].set(Link::Busy);
    let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
    nodes[1].set(Link::Busy);
    assert_eq!(lease.renew().wait(), Ok(()));
}

#[test]
fn a_node_that_hangs_blocks_no_call() {
    does_not_hang(|| {
        let (quorum, nodes) = quorum_of(managers(3));
        nodes[0].set(Link::Hangs);
        let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
        lease.renew().wait().unwrap();
        lease.release().wait();
        // A split vote, which the node that hangs would decide.
        let _other = nodes[1].locks.try_acquire(NAME, 1, TTL).unwrap();
        let refused = quorum.try_acquire(NAME, TTL).wait().map(drop);
        assert_eq!(refused, Err(QuorumError::Held { majority: 2 }));
        assert!(nodes[2].locks.is_empty());
    });
}

#[test]
fn a_renewal_that_is_not_answered_by_the_deadline_fails() {
    does_not_hang(|| {
        for link in [Link::Slow, |_| Link::Hangs] {
            let (quorum, nodes) = quorum_of(managers(3));
            let mut lease = short_lock(&quorum);
            for node in &nodes[1..] {
                node.set(link(lease.deadline()));
            }
            assert_eq!(lease.renew().wait(), Err(QuorumError::Lost));
            assert!(!lease.is_live());
        }
    });
}

#[test]
fn a_node_that_is_named_twice_has_one_vote() {
    let locks = managers(2);
    let (quorum, nodes) = quorum_of([0, 0, 1].map(|node| locks[node].clone()).into());
    quorum
        .try_acquire(NAME, TTL)
        .wait()
        .unwrap()
        .release()
        .wait();
    nodes[2].set(Link::Down);
    let refused = quorum.try_acquire(NAME, TTL).wait().map(drop).unwrap_err();
    assert!(refused.to_string().contains("twice"), "{refused}");
    assert!(locks[0].is_empty());
}

#[test]
fn a_lease_that_has_another_owner_is_not_renewed() {
    let (quorum, nodes) = quorum_of(managers(1));
    let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
    nodes[0].locks.transfer(NAME, lease.token(), 7).unwrap();
    assert_eq!(lease.renew().wait(), Err(QuorumError::Lost));
    assert!(nodes[0].locks.holder(NAME).is_some());
}

#[test]
fn a_quorum_without_nodes_is_unavailable() {
    let refused = quorum_of(vec![]).0.try_acquire(NAME, TTL).wait();
    assert!(matches!(refused, Err(QuorumError::Unavailable { .. })));
}
