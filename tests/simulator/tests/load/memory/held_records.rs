//! The bytes that the replicas of a log keep for a lease: those that their ends give back.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::node::{Forwarded, LogReplica, Node, Routing, Span};
use tenure::{Acquire, ManualClock, Session};
use tenure_test_support::process::in_own_process;
use tenure_test_support::setup::on;
use tenure_test_support::task::Task;

use super::HEAP;

const TTL: Duration = Duration::from_secs(60);
const SLOTS: u32 = 4;
/// The hash maps are then about as full as they are on average.
const LEASES: usize = 1250;

/// A client, and the three replicas of one log.
struct Service {
    clock: ManualClock,
    client: Node,
    servers: [(Node, LogReplica); 3],
    leader: Cell<usize>,
    calls: Arc<Mutex<Vec<Forwarded>>>,
}

impl Service {
    fn new(routing: Routing) -> Self {
        let clock = ManualClock::new();
        let node = || Node::builder("bank", routing).locks(on(&clock));
        let servers = [(); 3].map(|()| {
            let server = node().build().unwrap();
            let replica = match routing {
                Routing::Ranges => LogReplica::builder(&server, 0).shards([Span::keys("", "")]),
                _ => LogReplica::builder(&server, 0).shards(0..SLOTS),
            };
            let replica = replica.build().unwrap();
            (server, replica)
        });
        let service = Self {
            client: node().coordinating().build().unwrap(),
            clock,
            servers,
            leader: Cell::new(0),
            calls: Arc::default(),
        };
        let calls = Arc::clone(&service.calls);
        (service.client).forward_with(TTL, move |call| calls.lock().unwrap().push(call));
        service.servers[0].1.elected(0);
        service.exchange();
        service
    }

    fn leader(&self) -> &(Node, LogReplica) {
        &self.servers[self.leader.get()]
    }

    /// The next replica leads from now on.
    fn fail_over(&self) {
        self.leader().1.deposed();
        self.leader.update(|leader| leader + 1);
        self.leader().1.elected(self.leader.get() as u64);
        self.exchange();
    }

    /// Delivers the calls so far, and commits their entries.
    fn exchange(&self) {
        let (leader, log) = self.leader();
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

    fn pass(&self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.clock.advance(Duration::from_secs(1));
            self.client.advance();
            for (server, _) in &self.servers {
                server.advance();
            }
            self.exchange();
        }
    }

    /// The bytes of the leader, and of a follower that has never led.
    fn into_bytes(self) -> [usize; 2] {
        let all = self.servers.map(|server| {
            let before = HEAP.allocated();
            drop(server);
            before - HEAP.allocated()
        });
        [all[self.leader.get()], all[2]]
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

/// The bytes of the leader, of the follower and of a snapshot with so many leases.
fn bytes_with(count: usize, request: Request, fails_over: bool) -> [usize; 3] {
    let service = Service::new(Routing::Hashed { slots: SLOTS });
    let session = service.client.session(1, TTL).unwrap();
    let acquire = |number| {
        let name = format!("accounts/{number:08}/balance");
        service
            .run(request(&service.client, &session, &name))
            .unwrap()
    };
    let leases: Vec<_> = (0..count).map(acquire).collect();
    service.exchange();
    if fails_over {
        service.fail_over();
    }
    // A snapshot leaves the images as small as they are.
    let replicas = service.servers.iter().map(|(_, replica)| replica);
    let stored = replicas.map(|replica| replica.snapshot().unwrap().len());
    let stored = stored.max().unwrap();
    assert_eq!(service.leader().0.len(), count);
    drop(leases);
    drop(session);
    let [leader, follower] = service.into_bytes();
    [leader, follower, stored]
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
        for (kind, request, fails_over, most) in [
            ("plain", plain, false, [680, 200, 90]),
            ("taken over", plain, true, [720, 200, 90]),
            ("with options", with_options, false, [2550, 760, 145]),
            ("renewed", renewed, false, [2550, 760, 145]),
            ("in a session", in_session, false, [2450, 820, 100]),
        ] {
            let [few, many] = [1, LEASES].map(|count| bytes_with(count, request, fails_over));
            let each = [0, 1, 2].map(|at| (many[at] - few[at]) / (LEASES - 1));
            println!("{kind}: {each:?} bytes on the leader, on a follower and in a snapshot");
            if each.iter().zip(most).any(|(&bytes, most)| bytes > most) {
                misses.push((kind, each));
            }
        }
        assert_eq!(misses, []);
    });
}

/// Each key has two shared leases and a long name, which routing needs. So many of the two are
/// `released`, and the others expire. Asserts that the replicas have none of them then.
fn end_shared_leases(keys: usize, released: u64, fails_over: bool) -> Service {
    const NAME_SIZE: usize = 1000;
    let service = Service::new(Routing::Ranges);
    let mut leases = vec![];
    for number in 0..keys {
        let name = number.to_string() + &"-".repeat(NAME_SIZE);
        for owner in 1..=2 {
            let request = service.client.acquire(&name, owner, TTL).shared();
            leases.push((owner, service.run(request).unwrap()));
        }
    }
    if fails_over {
        service.fail_over();
    }
    assert_eq!(service.leader().0.len(), 2 * keys);
    for (owner, lease) in leases {
        if owner <= released {
            service.run(lease.release_async()).unwrap();
        } else {
            lease.detach();
        }
    }
    service.pass(5 * TTL);
    assert!(service.leader().0.is_empty());
    for (_, replica) in &service.servers {
        assert!(replica.snapshot().unwrap().len() < NAME_SIZE);
    }
    service
}

/// I9. A table keeps the names of the last 8,192 leases that were lost, so a run without a failover
/// is the measure.
#[test]
fn leases_that_were_taken_over_leave_nothing_behind() {
    const KEYS: usize = 1000;
    let name = "memory::held_records::leases_that_were_taken_over_leave_nothing_behind";
    in_own_process(name, || {
        for released in 0..=2 {
            let [usual, after] = [false, true]
                .map(|fails_over| end_shared_leases(KEYS, released, fails_over).into_bytes());
            let more = [0, 1].map(|at| after[at].saturating_sub(usual[at]) / KEYS);
            println!("{released} released: {more:?} more bytes on the leader and on a follower");
            assert!(more.iter().all(|&bytes| bytes < 200));
        }
    });
}

/// I4. The release needs the key's name to reach the log.
#[test]
fn a_release_of_the_last_shared_lease_that_was_taken_over_reaches_each_replica() {
    let name = "accounts/00000001/a name that is longer than a key";
    let service = Service::new(Routing::Ranges);
    let [first, last] = [1, 2].map(|owner| {
        let request = service.client.acquire(name, owner, TTL).shared();
        service.run(request).unwrap()
    });
    service.fail_over();
    service.run(first.release_async()).unwrap();
    let by_token = service.leader().0.release_async(name, last.detach());
    service.run(by_token).unwrap();
    service.pass(Duration::from_secs(1));
    service.fail_over();
    assert!(service.leader().0.is_empty());
}
