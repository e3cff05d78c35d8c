//! Quorums whose nodes fail, hang, or lose leases. The nodes have manual clocks; the client goes by
//! real time.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tenure::recipes::{Claim, Node, NodeError, Quorum, QuorumError, QuorumLease};
use tenure::{FencingToken, LockManager};
use tenure_test_support::ledger::{Ledger, TERM};
use tenure_test_support::task::Task;
use tenure_test_support::threads::within;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::recipes::quorum::managers;

const TTL: Duration = Duration::from_secs(600);
const NAME: &[u8] = b"a";

#[derive(Clone, Copy, Debug)]
enum Link {
    Up,
    Down,
    Hangs,
    /// Answers one more request.
    Dying,
    /// Answers one more request, and no other.
    Freezing,
    /// Answers after the other nodes.
    Far,
    /// Raises no counter, as on a full disk.
    Full,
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
    requests: Arc<AtomicUsize>,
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
        self.requests.fetch_add(1, Ordering::Relaxed);
        let link = *self.link.lock().unwrap();
        match link {
            Link::Up | Link::Full => {}
            Link::Freezing => self.set(Link::Hangs),
            Link::Far => {
                let timer = LockManager::new();
                let lease = timer.try_acquire(0, 0, Duration::from_millis(20));
                lease.unwrap().lost().await;
            }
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
        if at_least > token && matches!(*self.link.lock().unwrap(), Link::Full) {
            return Err(NodeError::NotYet);
        }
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
        requests: Arc::default(),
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

#[test]
fn it_takes_one_round_where_the_tokens_agree_and_two_where_they_do_not() {
    let (quorum, nodes) = quorum_of(managers(3));
    let rounds = || [0, 1, 2].map(|at| nodes[at].requests.swap(0, Ordering::Relaxed));
    let lease = quorum.try_acquire("a", TTL).wait().unwrap();
    assert_eq!(rounds(), [1, 1, 1]);
    let first = lease.token();
    lease.release().wait();
    rounds();

    nodes[0].skip_tokens(5);
    nodes[1].skip_tokens(9);
    let lease = quorum.try_acquire("a", TTL).wait().unwrap();
    assert_eq!(lease.token().get(), first.get() + 10);
    assert_eq!(rounds(), [2, 1, 2]);
    lease.release().wait();
    rounds();

    let lease = quorum.try_acquire("a", TTL).wait().unwrap();
    assert_eq!(lease.token().get(), first.get() + 11);
    assert_eq!(rounds(), [1, 1, 1], "they agree again");
}

#[test]
fn a_lock_outlives_the_loss_of_a_minority() {
    let (quorum, nodes) = quorum_of(managers(3));

    nodes[0].set(Link::Down);
    let mut lease = quorum.try_acquire("a", TTL).wait().unwrap();
    let held = quorum.try_acquire("a", TTL).wait();
    assert_eq!(held.map(drop), Err(QuorumError::Held { majority: 2 }));
    nodes[0].set(Link::Up);
    // The renewal brings the first node in.
    lease.renew().wait().unwrap();
    nodes[1].set(Link::Down);
    lease.renew().wait().unwrap();

    nodes[2].set(Link::Down);
    let failed = lease.renew().wait().unwrap_err();
    assert!(matches!(
        failed,
        QuorumError::Unavailable { majority: 2, .. }
    ));
    assert!(failed.to_string().contains("it is down"), "{failed}");
    assert!(lease.is_live(), "until its deadline");
    let failed = quorum.try_acquire("b", TTL).wait();
    assert!(matches!(failed, Err(QuorumError::Unavailable { .. })));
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
        assert!(nodes[2].locks.holder(NAME).unwrap().is_some());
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
            other.map(|lease| lease.release().wait()).is_ok(),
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
fn a_far_node_replaces_a_near_one_that_does_not_confirm_the_token() {
    within(TIMEOUT, || {
        for link in [Link::Freezing, Link::Full] {
            let (quorum, nodes) = quorum_of(managers(3));
            nodes[0].set(link);
            nodes[1].skip_tokens(5);
            nodes[2].set(Link::Far);
            let granted = quorum.try_acquire(NAME, TTL).wait();
            assert_eq!(granted.map(drop), Ok(()), "{link:?}");
        }
    });
}

/// I2.
#[test]
fn a_node_whose_tokens_are_out_of_reach_is_outvoted() {
    let (quorum, nodes) = quorum_of(managers(3));
    let far = FencingToken::new(1 << 50).unwrap();
    drop(
        nodes[0]
            .locks
            .acquire(NAME, 1, TTL)
            .at_least(far)
            .try_now()
            .unwrap(),
    );
    nodes[1].skip_tokens(5);
    let mut last = None;
    for link in [Link::Up, Link::Far, Link::Up] {
        nodes[1].skip_tokens(1);
        nodes[2].set(link);
        let mut lease = quorum.try_acquire(NAME, TTL).wait().unwrap();
        assert!(Some(lease.token()) > last && lease.token() < far);
        last = Some(lease.token());
        lease.renew().wait().unwrap();
        lease.release().wait();
    }
}

#[test]
fn nodes_that_can_agree_on_no_token_are_unavailable_and_say_why() {
    let (quorum, nodes) = quorum_of(managers(3));
    for (node, bits) in nodes.iter().zip([50, 51]) {
        let far = FencingToken::new(1 << bits).unwrap();
        drop(
            node.locks
                .acquire(NAME, 1, TTL)
                .at_least(far)
                .try_now()
                .unwrap(),
        );
    }
    let refused = quorum.try_acquire(NAME, TTL).wait().map(drop).unwrap_err();
    assert!(refused.to_string().contains("max_raise"), "{refused}");
}

/// I4.
#[test]
fn a_request_that_has_timed_out_and_arrives_later_is_no_witness() {
    /// If it has a place for requests, it fails the first one and keeps it there.
    #[derive(Debug)]
    struct Delays(LockManager, Option<Arc<Mutex<Option<Claim>>>>);
    impl Node for Delays {
        async fn acquire(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
            let kept = self
                .1
                .as_ref()
                .map(|slot| slot.lock().unwrap().replace(claim.clone()));
            if kept == Some(None) {
                return Err(NodeError::Failed("timed out".to_owned()));
            }
            Node::acquire(&self.0, claim).await
        }
        async fn renew(
            &self,
            claim: &Claim,
            token: FencingToken,
            at_least: FencingToken,
        ) -> Result<(), NodeError> {
            Node::renew(&self.0, claim, token, at_least).await
        }
        async fn find(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
            Node::find(&self.0, claim).await
        }
        async fn release(&self, claim: &Claim) {
            Node::release(&self.0, claim).await;
        }
    }
    let (locks, delayed) = (managers(3), Arc::new(Mutex::new(None)));
    let nodes = (0..3).map(|at| Delays(locks[at].clone(), (at == 2).then(|| delayed.clone())));
    let mut lease = Quorum::new(nodes).try_acquire(NAME, TTL).wait().unwrap();
    locks[0].revoke(NAME).unwrap();
    let other = Quorum::new(locks.clone()).try_acquire(NAME, TTL).wait();
    other.unwrap().release().wait();
    let owner = delayed.lock().unwrap().as_ref().unwrap().id();
    locks[2].try_acquire(NAME, owner, TTL).unwrap().detach();
    assert_eq!(lease.renew().wait(), Err(QuorumError::Lost));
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
    within(TIMEOUT, || {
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
    within(TIMEOUT, || {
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
    assert!(nodes[0].locks.holder(NAME).unwrap().is_some());
}

#[test]
fn a_quorum_without_nodes_is_unavailable() {
    let refused = quorum_of(vec![]).0.try_acquire(NAME, TTL).wait();
    assert!(matches!(refused, Err(QuorumError::Unavailable { .. })));
}

#[test]
fn a_request_is_refused_or_waits_until_the_lock_is_free() {
    let (quorum, nodes) = quorum_of(managers(3));
    let request = || quorum.request(NAME, TTL);
    let first = request().wait_timeout(Duration::ZERO).unwrap();
    let held = Some(QuorumError::Held { majority: 2 });
    assert_eq!(request().try_now().err(), held);
    assert_eq!(Task::new(request().try_async()).poll().unwrap().err(), held);
    for timeout in [Duration::ZERO, Duration::from_millis(50)] {
        let deadline = Instant::now() + timeout;
        let timed_out = request().wait_until(deadline).err();
        assert_eq!(timed_out, Some(QuorumError::TimedOut));
        assert!(deadline <= Instant::now());
    }
    let token = first.token();
    let asked = nodes[0].requests.load(Ordering::Relaxed);
    let second = thread::scope(|scope| {
        let second = scope.spawn(|| request().wait());
        eventually("a retry", || {
            nodes[0].requests.load(Ordering::Relaxed) > asked + 2
        });
        first.release().wait();
        second.join().unwrap().unwrap()
    });
    assert!(second.token() > token);
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let (third, ()) =
        (runtime.unwrap()).block_on(async { tokio::join!(biased; request(), second.release()) });
    assert!(third.unwrap().is_live());
}

#[test]
fn a_request_keeps_its_timeout_while_nodes_hang_and_leaves_no_lease() {
    // The nodes hang in the first round, or in the second.
    for link in [Link::Hangs, Link::Freezing] {
        let (quorum, nodes) = quorum_of(managers(3));
        nodes[0].skip_tokens(5);
        nodes[1].set(link);
        nodes[2].set(Link::Hangs);
        let start = Instant::now();
        let answer = (quorum.request(NAME, TTL)).wait_timeout(Duration::from_millis(50));
        assert_eq!(answer.err(), Some(QuorumError::TimedOut));
        assert!(start.elapsed() < TIMEOUT && nodes[0].locks.is_empty());
    }
}
