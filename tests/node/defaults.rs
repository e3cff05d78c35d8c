//! A node with a log returns no lease before it is durable, unless it was told to.

use tenure::node::{LogReplica, Node, NodeBuilder, Routing};
use tenure::{AcquireError, ManualClock};
use tenure_test_support::setup::{HOUR, SECOND, on};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::eventually;

/// Two nodes with the replicas of one log. The first one leads.
struct Log {
    clock: ManualClock,
    nodes: [Node; 2],
    replicas: [LogReplica; 2],
}

impl Log {
    fn new(options: fn(NodeBuilder) -> NodeBuilder) -> Self {
        let clock = ManualClock::new();
        let nodes = [(); 2].map(|()| {
            let node = Node::builder("test", Routing::Hashed { slots: 4 });
            options(node.locks(on(&clock))).build().unwrap()
        });
        let replicas = (nodes.each_ref()).map(|node| LogReplica::new(node, 1, 0..4).unwrap());
        let log = Self {
            clock,
            nodes,
            replicas,
        };
        log.elect(0);
        log
    }

    fn commit(&self, leader: usize) {
        while let Some(proposal) = self.replicas[leader].next_proposal().now() {
            for replica in &self.replicas {
                replica
                    .apply(replica.applied() + 1, proposal.bytes())
                    .unwrap();
            }
        }
    }

    fn elect(&self, leader: usize) {
        self.replicas[leader].elected(leader as u64);
        self.commit(leader);
    }
}

/// I1
#[test]
fn a_lease_from_the_leader_of_a_log_survives_a_failover() {
    let log = Log::new(|defaults| defaults);
    let mut request = Task::pending(log.nodes[0].acquire("alice", 1, HOUR));
    log.commit(0);
    let lease = request.granted();

    log.elect(1);
    let holder = log.nodes[1].local_holder("alice").unwrap().unwrap();
    assert_eq!(holder.token, lease.token());
}

/// I1
#[test]
fn no_lease_is_returned_if_its_grant_is_lost_in_a_failover() {
    let log = Log::new(|defaults| defaults);
    let [old, new] = &log.nodes;
    let session = old.session(1, HOUR).unwrap();
    let mut tried = Task::pending(old.acquire("alice", 1, HOUR).try_async());
    let mut set = Task::pending(old.acquire_all(["bob", "carol"], 1, HOUR));
    let mut in_session = Task::pending(session.acquire("dave"));

    log.elect(1);
    assert!(new.local_holder("alice").unwrap().is_none());
    assert!(!matches!(tried.poll(), Some(Ok(_))));
    assert!(!matches!(set.poll(), Some(Ok(_))));
    assert!(!matches!(in_session.poll(), Some(Ok(_))));
}

/// The blocking calls have fast paths of their own. The log never commits here.
#[test]
fn a_try_on_a_thread_waits_for_the_log() {
    let log = Log::new(|defaults| defaults);
    let node = &log.nodes[0];
    std::thread::scope(|scope| {
        let by_number = scope.spawn(|| node.try_acquire(7, 1, HOUR).is_ok());
        let by_name = scope.spawn(|| node.try_acquire("a name of over 16 bytes", 1, HOUR).is_ok());
        eventually("both are granted in memory", || node.len() == 2);
        eventually("both give up", || {
            log.clock.advance(SECOND);
            node.advance();
            by_number.is_finished() && by_name.is_finished()
        });
        assert!(!by_number.join().unwrap() && !by_name.join().unwrap());
    });
}

#[test]
fn the_fast_form_grants_at_once_and_only_its_own_keys() {
    let log = Log::new(NodeBuilder::grant_before_durable);
    let lease = log.nodes[0].try_acquire("alice", 1, HOUR).unwrap();
    let durable = lease.durable();
    assert!(durable.now().is_none());
    log.commit(0);
    assert!(matches!(durable.now(), Some(Ok(_))));

    let refused = log.nodes[1].try_acquire("bob", 1, HOUR);
    assert!(matches!(refused, Err(AcquireError::NotServed { .. })));
}

/// It is the manager's method, for a reservation.
#[test]
fn resign_changes_nothing_on_a_node() {
    let node = Node::builder("test", Routing::Hashed { slots: 4 });
    let node = node.locks(on(&ManualClock::new())).build().unwrap();
    node.open(0..4, 1).unwrap();
    let lease = node.try_acquire("a", 1, HOUR).unwrap();
    node.resign();
    lease.renew(HOUR).unwrap();
    drop(node.try_acquire("b", 1, HOUR).unwrap());
}
