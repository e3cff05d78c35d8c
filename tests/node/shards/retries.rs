//! The retries of forwarded calls don't flood a slow node, and still repair losses.

use std::sync::mpsc::{Receiver, channel};

use tenure::node::Forwarded;
use tenure_test_support::setup::HOUR;

use super::*;

const CALLS: usize = 1_000;
/// The server takes this time for a call.
const SERVICE: Duration = Duration::from_millis(5);

/// A node that has just dropped the guards of many leases, which had moved to the server.
struct Releases {
    clock: ManualClock,
    sender: Node,
    server: Node,
    queue: Receiver<Forwarded>,
}

impl Releases {
    fn new() -> Self {
        let clock = ManualClock::new();
        let [sender, server] = [(); 2].map(|()| node(Routing::Hashed { slots: 1 }, &clock));
        let (transport, queue) = channel();
        sender.forward_with(Duration::ZERO, move |call| _ = transport.send(call));
        sender.open(0, 1).unwrap();
        let leases: Vec<_> = (0..CALLS as u64)
            .map(|key| sender.try_acquire(key, 1, HOUR).unwrap())
            .collect();
        move_shard(&sender, &server, 0, 2);
        drop(leases);
        assert_eq!(server.len(), CALLS);
        Self {
            clock,
            sender,
            server,
            queue,
        }
    }

    fn stall(&self, length: Duration) {
        for _ in 0..length.as_millis() / SERVICE.as_millis() {
            self.clock.advance(SERVICE);
            self.sender.advance();
        }
    }

    /// Returns the number of calls that the server has got.
    fn serve(&self, length: Duration) -> usize {
        let mut served = 0;
        for _ in 0..length.as_millis() / SERVICE.as_millis() {
            self.stall(SERVICE);
            if let Ok(call) = self.queue.try_recv() {
                let answer = self.server.receive(call.bytes()).unwrap().unwrap();
                self.sender.receive(&answer).unwrap();
                served += 1;
            }
        }
        served
    }
}

#[test]
fn a_slow_or_stalled_server_gets_few_retries() {
    for (stall, most_retries) in [(0, 0), (2, 140), (60, 200)] {
        let releases = Releases::new();
        releases.stall(stall * SECOND);
        let served = releases.serve(10 * SECOND);
        println!("after a stall of {stall} s: {served} messages for {CALLS} calls");
        assert!(served <= CALLS + most_retries);
        assert!(releases.server.is_empty());
    }
}

#[test]
fn one_answer_after_an_outage_releases_the_retries_of_all_calls() {
    let releases = Releases::new();
    releases.stall(20 * SECOND);
    releases.queue.try_iter().for_each(drop);
    assert_eq!(releases.serve(8 * SECOND), CALLS);
    assert!(releases.server.is_empty());
}
