//! The bytes that a client keeps for a lease: those that its end and that of its guards give back.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::node::{Node, Routing};
use tenure::{Acquire, ManualClock, Session};
use tenure_test_support::process::in_own_process;
use tenure_test_support::setup::on;
use tenure_test_support::task::Task;

use super::HEAP;

const TTL: Duration = Duration::from_secs(60);
const LEASES: u64 = 750;

/// The messages for one node.
type Mailbox = Arc<Mutex<Vec<Vec<u8>>>>;

fn take(mailbox: &Mailbox) -> Vec<Vec<u8>> {
    std::mem::take(&mut mailbox.lock().unwrap())
}

/// A client and the server of all keys.
struct Pair {
    server: Node,
    client: Node,
    requests: Mailbox,
    replies: Mailbox,
}

impl Pair {
    fn new() -> Self {
        let clock = ManualClock::new();
        let node = || Node::builder("bank", Routing::Hashed { slots: 1 }).locks(on(&clock));
        let pair = Self {
            server: node().build().unwrap(),
            client: node().coordinating().build().unwrap(),
            requests: Mailbox::default(),
            replies: Mailbox::default(),
        };
        pair.server.open(0..1, 1).unwrap();
        let requests = Arc::clone(&pair.requests);
        pair.client.forward_with(TTL, move |call| {
            requests.lock().unwrap().push(call.into_bytes());
        });
        pair
    }

    fn settle(&self) {
        while !self.requests.lock().unwrap().is_empty() {
            for request in take(&self.requests) {
                let replies = Arc::clone(&self.replies);
                let reply = move |bytes| replies.lock().unwrap().push(bytes);
                self.server.receive_with(&request, reply).unwrap();
            }
            for reply in take(&self.replies) {
                self.client.receive_with(&reply, drop).unwrap();
            }
        }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut task = Task::new(future);
        for _ in 0..10 {
            if let Some(output) = task.poll() {
                return output;
            }
            self.settle();
        }
        panic!("it hangs");
    }
}

type Request = for<'n> fn(&'n Node, &'n Session<'n>, u64) -> Acquire<'n>;

/// The bytes of a client with so many leases. The guards are the caller's, and don't count.
fn bytes_with(count: u64, request: Request, is_watched: bool) -> usize {
    let pair = Pair::new();
    let session = pair.client.session(1, TTL).unwrap();
    let mut leases = Vec::with_capacity(count as usize);
    let mut watches = Vec::with_capacity(count as usize);
    for key in 0..count {
        let lease = pair.run(request(&pair.client, &session, key)).unwrap();
        watches.extend(is_watched.then(|| lease.lost()));
        leases.push(lease);
    }
    pair.settle();
    assert_eq!(pair.server.len() as u64, count);
    let of_guards = size_of_val(&leases[..]);
    let before = HEAP.allocated();
    watches.clear();
    drop(leases);
    drop(session);
    drop(pair.client);
    take(&pair.requests);
    before - HEAP.allocated() - of_guards
}

#[test]
fn a_held_lease_takes_few_bytes_on_its_client() {
    let name = "memory::held_leases::a_held_lease_takes_few_bytes_on_its_client";
    in_own_process(name, || {
        let plain: Request = |client, _, key| client.acquire(key, 1, TTL);
        let with_options: Request = |client, _, key| {
            let request = client.acquire(key, 1, TTL).permit(3);
            request.lock_delay(TTL).min_hold(TTL / 2)
        };
        let renewed: Request = |client, _, key| client.acquire(key, 1, TTL).auto_renew(10 * TTL);
        let in_session: Request = |_, session, key| session.acquire(key);
        let cases = [
            ("plain", plain, false, 350),
            ("with options", with_options, false, 350),
            ("renewed", renewed, false, 500),
            ("in a session", in_session, false, 530),
            ("watched", plain, true, 640),
        ];
        let mut misses = vec![];
        for (kind, request, is_watched, most) in cases {
            let [few, many] = [1, LEASES].map(|count| bytes_with(count, request, is_watched));
            let each = (many - few) / (LEASES as usize - 1);
            println!("{kind}: {each} bytes");
            misses.extend((each > most).then_some((kind, each)));
        }
        assert_eq!(misses, []);
    });
}
