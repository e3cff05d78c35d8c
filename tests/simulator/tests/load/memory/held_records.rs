//! The bytes that the replicas of a log keep for a lease: those that their ends give back.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::node::{Forwarded, LogReplica, Node, Routing};
use tenure::{Acquire, ManualClock, Session};
use tenure_test_support::process::in_own_process;
use tenure_test_support::setup::on;
use tenure_test_support::task::Task;

use super::HEAP;

const TTL: Duration = Duration::from_secs(60);
const SLOTS: u32 = 4;
/// The hash maps are then about as full as they are on average.
const LEASES: usize = 1250;

/// A client, and the leader and a follower of one log.
struct Service {
    client: Node,
    servers: [(Node, LogReplica); 2],
    calls: Arc<Mutex<Vec<Forwarded>>>,
}

impl Service {
    fn new() -> Self {
        let clock = ManualClock::new();
        let node = || Node::builder("bank", Routing::Hashed { slots: SLOTS }).locks(on(&clock));
        let servers = [(); 2].map(|()| {
            let server = node().build().unwrap();
            let replica = LogReplica::builder(&server, 0).shards(0..SLOTS).build();
            (server, replica.unwrap())
        });
        let service = Self {
            client: node().coordinating().build().unwrap(),
            servers,
            calls: Arc::default(),
        };
        let calls = Arc::clone(&service.calls);
        (service.client).forward_with(TTL, move |call| calls.lock().unwrap().push(call));
        service.servers[0].1.elected(0);
        service.exchange();
        service
    }

    /// Delivers the calls so far, and commits their entries.
    fn exchange(&self) {
        let (leader, log) = &self.servers[0];
        let calls = std::mem::take(&mut *self.calls.lock().unwrap());
        for call in calls {
            let request = call.bytes().to_vec();
            let answer = move |bytes: Vec<u8>| call.answer(&bytes).unwrap();
            leader.receive_with(&request, answer).unwrap();
        }
        while let Some(proposal) = log.next_proposal().now() {
            for (_, replica) in &self.servers {
                replica
                    .apply(replica.applied() + 1, proposal.bytes())
                    .unwrap();
            }
        }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut task = Task::new(future);
        for _ in 0..10 {
            if let Some(output) = task.poll() {
                return output;
            }
            self.exchange();
        }
        panic!("it hangs");
    }
}

type Request = for<'n> fn(&'n Node, &'n Session<'n>, &str) -> Acquire<'n>;

/// The bytes of the leader and of the follower with so many leases.
fn bytes_with(count: usize, request: Request) -> [usize; 2] {
    let service = Service::new();
    let session = service.client.session(1, TTL).unwrap();
    let acquire = |number| {
        let name = format!("accounts/{number:08}/balance");
        service
            .run(request(&service.client, &session, &name))
            .unwrap()
    };
    let leases: Vec<_> = (0..count).map(acquire).collect();
    service.exchange();
    // A snapshot leaves the images as small as they are.
    for (_, replica) in &service.servers {
        replica.snapshot().unwrap();
    }
    assert_eq!(service.servers[0].0.len(), count);
    drop(leases);
    drop(session);
    service.servers.map(|server| {
        let before = HEAP.allocated();
        drop(server);
        before - HEAP.allocated()
    })
}

#[test]
fn a_held_lease_takes_few_bytes_on_each_replica() {
    let name = "memory::held_records::a_held_lease_takes_few_bytes_on_each_replica";
    in_own_process(name, || {
        let plain: Request = |client, _, name| client.acquire(name, 1, TTL);
        let with_options: Request = |client, _, name| client.acquire(name, 1, TTL).lock_delay(TTL);
        let renewed: Request = |client, _, name| client.acquire(name, 1, TTL).auto_renew(10 * TTL);
        let in_session: Request = |_, session, name| session.acquire(name);
        let mut misses = vec![];
        for (kind, request, most) in [
            ("plain", plain, [680, 200]),
            ("with options", with_options, [2550, 760]),
            ("renewed", renewed, [2550, 760]),
            ("in a session", in_session, [2450, 820]),
        ] {
            let [few, many] = [1, LEASES].map(|count| bytes_with(count, request));
            let each = [0, 1].map(|at| (many[at] - few[at]) / (LEASES - 1));
            println!("{kind}: {each:?} bytes on the leader and on a follower");
            if each[0] > most[0] || each[1] > most[1] {
                misses.push((kind, each));
            }
        }
        assert_eq!(misses, []);
    });
}
