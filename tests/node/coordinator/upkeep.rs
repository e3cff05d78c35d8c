//! The cost of keeping many leases: heartbeats, automatic renewals and watches.

use std::time::Duration;

use tenure::node::{Node, Routing};
use tenure::{Lease, LockManager, ManualClock};

use crate::coordinator::timed::{Cost, Millis, TTL, Timed};
use crate::coordinator::world::poll;

const LEASES: usize = 1000;

/// The keys take turns in the three shards.
fn key(number: usize) -> String {
    format!("{}/{number:038}", ["b", "k", "x"][number % 3])
}

/// Begins them all at once.
fn all<T>(world: &Timed, requests: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut requests: Vec<_> = requests.map(Box::pin).collect();
    for request in &mut requests {
        assert!(poll(request.as_mut()).is_pending());
    }
    requests.into_iter().map(|own| world.run(own)).collect()
}

#[test]
fn a_heartbeat_of_a_session_grows_with_its_shards_and_not_with_its_leases() {
    for has_failed_over in [false, true] {
        let [few, many] = [3, LEASES].map(|count| {
            let world = Timed::new();
            let session = world.client().session(1, TTL).unwrap();
            let leases = all(&world, (0..count).map(|at| session.acquire(key(at))));
            assert!(leases.iter().all(Result::is_ok));
            if has_failed_over {
                world.logs[1][1].deposed();
                world.logs[1][2].elected(2);
            }
            world.run(session.keep_alive_async()).unwrap();
            world.pass(100);
            let (kept, cost) = world.measure(session.keep_alive_async());
            kept.unwrap();
            assert_eq!(session.len(), count);
            cost
        });
        println!("3 leases: {few:?}\n{LEASES} leases: {many:?}");
        assert_eq!((many.messages, many.commits), (few.messages, few.commits));
        assert!(many.message_bytes <= few.message_bytes + 32);
        assert!(many.log_bytes <= few.log_bytes + 32);
    }
}

#[test]
fn automatic_renewals_share_their_requests() {
    const TTL: Millis = 3000;
    let ttl = Duration::from_millis(TTL);
    let world = Timed::new();
    // They are granted at all times of a TTL.
    let acquire = |at| {
        world
            .client()
            .acquire(key(at), 1, ttl)
            .auto_renew(100 * ttl)
    };
    let leases: Vec<_> = (0..LEASES)
        .map(|at| world.run(acquire(at)).unwrap())
        .collect();
    let cost = world.cost_of(TTL);
    println!("requests in one TTL: {}", cost.messages / 2);
    assert!(cost.messages / 2 <= 300, "{cost:?}");
    let now = world.client().now();
    assert!(leases.iter().all(|lease| lease.deadline() > now));
    assert_eq!(world.locks(), LEASES);
}

#[test]
fn watches_of_idle_leases_cost_the_log_nothing() {
    let [unwatched, watched]: [Cost; 2] = [0, LEASES].map(|count| {
        let world = Timed::new();
        let leases = all(
            &world,
            (0..LEASES).map(|at| world.client().acquire(key(at), 1, TTL)),
        );
        let leases: Vec<_> = leases.into_iter().map(Result::unwrap).collect();
        let watches: Vec<_> = leases.iter().take(count).map(Lease::lost).collect();
        world.pass(1000);
        let cost = world.cost_of(3000);
        assert!(watches.iter().all(|lost| lost.now().is_none()));
        cost
    });
    println!("unwatched: {unwatched:?}\nwatched: {watched:?}");
    assert!(watched.commits <= unwatched.commits);
}

/// Without a journal, no answer reaches beyond the term.
#[test]
fn the_deadline_of_a_lease_above_the_term_moves_on_with_it() {
    let term = Duration::from_secs(3);
    let clock = ManualClock::new();
    let node = || {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder("bank", Routing::Hashed { slots: 1 }).locks(locks)
    };
    let server = node().with_term().build().unwrap();
    let extend = || server.extend_term(server.now().saturating_add(term));
    extend();
    server.open(0..1, 1).unwrap();
    let client = node().coordinating().build().unwrap();
    let target = server.clone();
    client.forward_with(TTL, move |call| {
        let answer = target.receive(call.bytes()).unwrap().unwrap();
        call.answer(&answer).unwrap();
    });
    let lease = client.try_acquire("a", 1, 20 * term).unwrap();
    for step in 1..190 {
        clock.advance(term / 10);
        if step % 3 == 0 {
            extend();
        }
        client.advance();
        assert!(lease.deadline() > client.now(), "step {step}");
    }
}
