//! Leases that share one heartbeat: those of a session, and those with `auto_renew`.

use std::pin::pin;
use std::time::Duration;

use tenure::Mode::Exclusive;
use tenure::{AcquireError, Lease, Loss, Session};

use crate::coordinator::timed::{Cost, Millis, RIVAL, Timed};
use crate::coordinator::world::poll;

const MILLIS: Millis = 3000;
const TTL: Duration = Duration::from_millis(MILLIS);
const LONG: Duration = Duration::from_secs(3600);
const COUNTS: [usize; 2] = [100, 10_000];

/// The keys take turns in the three shards.
fn key(number: usize) -> String {
    format!("{}/{number}", ["b", "k", "x"][number % 3])
}

/// Acquires so many leases, a few hundred at a time.
fn all<'w, F>(world: &Timed, count: usize, request: impl Fn(String) -> F) -> Vec<Lease<'w>>
where
    F: Future<Output = Result<Lease<'w>, AcquireError>>,
{
    let keys: Vec<_> = (0..count).map(key).collect();
    let mut leases = vec![];
    for keys in keys.chunks(500) {
        let requests = keys.iter().map(|key| Box::pin(request(key.clone())));
        let mut requests: Vec<_> = requests.collect();
        for request in &mut requests {
            assert!(poll(request.as_mut()).is_pending());
        }
        leases.extend(requests.into_iter().map(|own| world.run(own).unwrap()));
    }
    leases
}

/// Leases with `auto_renew` that have joined their group. Each has an owner of its own.
fn renewed(world: &Timed, count: usize) -> Vec<Lease<'_>> {
    let leases = all(world, count, |key| {
        let owner: u64 = key[2..].parse().unwrap();
        world.client().acquire(key, owner, TTL).auto_renew(LONG)
    });
    world.pass(MILLIS);
    leases
}

fn assert_safe(world: &Timed, leases: &[Lease<'_>]) {
    let now = world.client().now();
    assert!(leases.iter().all(|lease| lease.deadline() > now));
}

fn is_held(world: &Timed, number: usize) -> bool {
    let request = world.nodes[RIVAL].acquire(key(number), 77_777, TTL);
    let is_held = world.run(request.try_async()).is_err();
    world.pass(10);
    is_held
}

fn revoke(world: &Timed, number: usize) {
    world.nodes[number % 3].revoke(key(number)).unwrap();
}

fn fail_over(world: &Timed) {
    world.logs[1][1].deposed();
    world.logs[1][2].elected(2);
}

/// Numbers take a few more bytes in a longer run.
fn assert_alike([few, many]: [Cost; 2]) {
    println!("{COUNTS:?} leases:\n{few:?}\n{many:?}");
    assert!(many.messages <= few.messages + few.messages / 4 + 6);
    assert!(many.commits <= few.commits + few.commits / 4 + 3);
    assert!(many.message_bytes <= few.message_bytes * 3 / 2);
    assert!(many.log_bytes <= few.log_bytes * 3 / 2);
}

#[test]
fn automatic_renewals_do_not_grow_with_their_leases() {
    for has_failed_over in [false, true] {
        assert_alike(COUNTS.map(|count| {
            let world = Timed::new();
            let leases = renewed(&world, count);
            if has_failed_over {
                fail_over(&world);
                world.pass(MILLIS);
            }
            let cost = world.cost_of(2 * MILLIS);
            assert_safe(&world, &leases);
            assert!(is_held(&world, 1));
            cost
        }));
    }
}

#[test]
fn a_revoked_lease_costs_the_others_of_its_group_no_check() {
    assert_alike(COUNTS.map(|count| {
        let world = Timed::new();
        let mut leases = renewed(&world, count);
        let revoked = leases.remove(1);
        let known = revoked.deadline();
        revoke(&world, 1);
        let cost = world.cost_of(MILLIS);
        assert!(revoked.deadline() <= known.max(world.client().now()));
        assert_eq!(revoked.lost().now(), Some(Loss::Revoked));
        assert_safe(&world, &leases);
        cost
    }));
}

#[test]
fn more_revocations_than_a_node_remembers_are_all_found() {
    let world = Timed::new();
    let leases = renewed(&world, 3600);
    let is_revoked = |number| number % 3 == 1 && number > 1;
    (0..3600)
        .filter(|&number| is_revoked(number))
        .for_each(|number| revoke(&world, number));
    world.pass(MILLIS / 2);
    let now = world.client().now();
    for (number, lease) in leases.iter().enumerate() {
        assert_eq!(lease.deadline() <= now, is_revoked(number), "{number}");
    }
}

/// A heartbeat, while a hundred tasks lock in the session and a hundred release.
fn busy_heartbeat(world: &Timed, session: &Session<'_>) -> Cost {
    let request = |key| session.acquire(format!("{key}/early"));
    let early = all(world, 100, request);
    let mut late: Vec<_> = (0..100)
        .map(|number| Box::pin(session.acquire(format!("{}/late", key(number)))))
        .collect();
    let (late, cost) = world.measure(async {
        for request in &mut late {
            assert!(poll(request.as_mut()).is_pending());
        }
        drop(early);
        session.keep_alive_async().await.unwrap();
        let mut leases = vec![];
        for request in late {
            leases.push(request.await.unwrap());
        }
        leases
    });
    assert!(late.iter().all(|own| own.deadline() >= session.deadline()));
    cost
}

#[test]
fn the_heartbeat_of_a_busy_session_does_not_grow_with_its_leases() {
    for has_failed_over in [false, true] {
        assert_alike(COUNTS.map(|count| {
            let world = Timed::new();
            let session = world.client().session(1, 20 * TTL).unwrap();
            let leases = all(&world, count, |key| session.acquire(key));
            if has_failed_over {
                fail_over(&world);
            }
            world.run(session.keep_alive_async()).unwrap();
            let cost = busy_heartbeat(&world, &session);
            assert_eq!(session.len(), count);
            assert_safe(&world, &leases);
            cost
        }));
    }
}

fn silence(world: &Timed, node: usize) {
    world.set_delays(move |own| {
        if own.from == node || own.to == node {
            vec![]
        } else {
            vec![1]
        }
    });
}

#[test]
fn requests_for_keys_of_a_silent_node_do_not_end_a_session() {
    let world = Timed::new();
    let session = world.client().session(1, TTL).unwrap();
    let lease = world.run(session.acquire(key(0))).unwrap();
    silence(&world, 1);
    for _ in 0..2 {
        let mut request = pin!(session.acquire(key(1)).try_async());
        for _ in 0..6 {
            if world.run_for(MILLIS / 3, request.as_mut()).is_some() {
                break;
            }
            world.run(session.keep_alive_async()).unwrap();
        }
        world.run(session.keep_alive_async()).unwrap();
    }
    assert!(session.is_live());
    assert_safe(&world, &[lease]);
}

#[test]
fn a_silent_node_costs_no_renewed_lease_of_another_one() {
    let world = Timed::new();
    let leases = renewed(&world, 9);
    let watches: Vec<_> = leases.iter().map(Lease::lost).collect();
    silence(&world, 1);
    world.pass(3 * MILLIS);
    for (number, lost) in watches.iter().enumerate() {
        assert_eq!(lost.now(), (number % 3 == 1).then_some(Loss::Expired));
    }
    assert!(is_held(&world, 0) && !is_held(&world, 1));
}

#[test]
fn renewed_leases_last_while_each_commit_takes_a_quarter_of_their_ttl() {
    let world = Timed::new();
    world.commit_time.set(700);
    let request = |number: usize| world.client().acquire(key(3 * number), 1, TTL);
    let (leases, watches): (Vec<_>, Vec<_>) = (0..5)
        .map(|number| {
            let lease = world.run(request(number).auto_renew(LONG)).unwrap();
            let lost = lease.lost();
            (lease, lost)
        })
        .unzip();
    world.pass(10 * MILLIS);
    assert!(watches.iter().all(|lost| lost.now().is_none()));
    assert_safe(&world, &leases);
}

#[test]
fn a_lease_of_a_group_ends_at_its_max_hold() {
    let world = Timed::new();
    let others = renewed(&world, 3);
    let start = world.client().now();
    let request = world.client().acquire(key(3), 1, TTL).auto_renew(5 * TTL);
    let lease = world.run(request).unwrap();
    let lost = lease.lost();
    for _ in 0..49 {
        world.pass(MILLIS / 10);
        assert!(lease.deadline() <= start.saturating_add(5 * TTL + TTL / 100));
    }
    assert!(lost.now().is_none() && is_held(&world, 3));
    world.pass(MILLIS / 5);
    assert_eq!(lost.now(), Some(Loss::MaxHold));
    assert!(!is_held(&world, 3));
    assert_safe(&world, &others);
}

#[test]
fn calls_by_token_treat_a_lease_of_a_group_like_any_other() {
    let world = Timed::new();
    let leases = renewed(&world, 9);
    let token = |number: usize| leases[number].token();
    let client = world.client();
    let renewal = client.renew_async(key(0), token(0), 10 * TTL);
    assert!(world.run(renewal).unwrap() > client.now().saturating_add(9 * TTL));
    let shortening = client.set_ttl_async(key(3), token(3), TTL / 10);
    world.run(shortening).unwrap();
    assert!(leases[3].deadline() <= client.now().saturating_add(TTL / 9));
    let transfer = world.nodes[RIVAL].transfer_async(key(6), token(6), 99);
    world.run(transfer).unwrap();
    world.pass(MILLIS + 100);
    assert!(is_held(&world, 0) && !is_held(&world, 3) && !is_held(&world, 6));
    assert!(leases[6].deadline() <= client.now());
    world.pass(10 * MILLIS);
    assert_safe(&world, &leases[..3]);
}

#[test]
fn a_lease_whose_guard_counts_it_as_lost_expires_while_its_group_lives() {
    let world = Timed::new();
    let others = renewed(&world, 3);
    let request = world.client().acquire(key(3), 1, TTL).auto_renew(LONG);
    let lease = world.run(request).unwrap();
    let lost = lease.lost();
    world.pass(MILLIS);
    // The node gets the heartbeats, and the client gets no answer.
    world.set_delays(|own| if own.from == 0 { vec![] } else { vec![1] });
    world.pass(MILLIS + 100);
    assert_eq!(lost.now(), Some(Loss::Expired));
    world.heal();
    world.pass(3 * MILLIS);
    assert!(is_held(&world, 0) && !is_held(&world, 3));
    assert_safe(&world, &others);
}

#[test]
fn the_next_leader_has_the_deadline_of_the_last_heartbeat() {
    let world = Timed::new();
    let leases = renewed(&world, 300);
    world.pass(3 * MILLIS);
    let known = leases[1].deadline();
    silence(&world, 2);
    fail_over(&world);
    let left = known.saturating_duration_since(world.client().now());
    world.pass(left.as_millis() as Millis - 50);
    assert!(is_held(&world, 1));
    world.pass(MILLIS / 2);
    assert!(!is_held(&world, 1));
}

#[test]
fn nothing_is_due_once_a_detached_lease_has_reached_its_max_hold() {
    let world = Timed::new();
    let request = world.client().acquire(key(0), 1, TTL).auto_renew(2 * TTL);
    let _ = world.run(request).unwrap().detach();
    world.pass(2 * MILLIS - 100);
    assert!(is_held(&world, 0));
    world.pass(4 * MILLIS);
    assert_eq!(world.cost_of(MILLIS).messages, 0);
    assert!(!is_held(&world, 0));
}

#[test]
fn the_wait_of_a_transaction_renews_its_locks_beyond_the_end_of_its_automatic_renewal() {
    let world = Timed::new();
    let rival = world.nodes[RIVAL].acquire(key(1), 2, LONG);
    let _rival = world.run(rival).unwrap();
    let mut transaction = world.client().transaction(1, TTL).auto_renew(2 * TTL);
    world.run(transaction.lock(key(0), Exclusive)).unwrap();
    let mut wait = pin!(transaction.lock(key(1), Exclusive));
    assert!(world.run_for(4 * MILLIS, wait.as_mut()).is_none());
    assert!(is_held(&world, 0));
}

#[test]
fn the_next_leader_has_the_deadline_of_a_lease_that_was_shortened_in_a_group() {
    let world = Timed::new();
    let leases = renewed(&world, 300);
    let shortening = (world.client()).set_ttl_async(key(1), leases[1].token(), TTL / 10);
    world.run(shortening).unwrap();
    fail_over(&world);
    world.pass(MILLIS / 5);
    assert!(!is_held(&world, 1) && is_held(&world, 4));
}

#[test]
fn the_watch_of_a_lease_in_a_group_names_its_revocation() {
    let world = Timed::new();
    let leases = renewed(&world, 3);
    let lost = leases[1].lost();
    world.pass(3 * MILLIS);
    revoke(&world, 1);
    world.pass(20);
    assert_eq!(lost.now(), Some(Loss::Revoked));
}
