//! Members whose calls of the store fail at random, while shards move, split and merge. In real
//! time.
//!
//! The seed fixes the operations and each member's sequence of faults, but not the order of the
//! threads. Set `TENURE_SEED` to run one seed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tenure::FencingToken;
use tenure::node::cluster::{Cluster, ClusterError, Memory, Pending, Store};
use tenure_test_support::stores::journals::journaled;
use tenure_test_support::stores::ledger::Ledger;
use tenure_test_support::stores::{
    LONG, SLOTS, TIMEOUT, assert_held, done, eventually, take, volatile,
};

use crate::proxy::{Outcome, Proxy};
use crate::wait_until;

const ADDRESSES: [&str; 3] = ["a", "b", "c"];
const KEYS: u64 = 48;

fn seeds() -> Vec<u64> {
    match std::env::var("TENURE_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..if cfg!(debug_assertions) { 1 } else { 10 }).collect(),
    }
}

/// One call in six goes wrong.
fn inject_faults(proxy: &Proxy, seed: u64) {
    let random = Mutex::new(Rng::with_seed(seed));
    proxy.rule(move |_| match random.lock().unwrap().u8(..18) {
        0 => Outcome::Fails,
        1 => Outcome::Unanswered,
        2 => Outcome::Late,
        _ => Outcome::Works,
    });
}

fn start(term: Duration, random: &mut Rng) -> ([Cluster; 3], [Proxy; 3]) {
    let store = Memory::new();
    let proxies = ADDRESSES.map(|_| Proxy::new(&store));
    let members = [0, 1, 2].map(|position| {
        inject_faults(&proxies[position], random.u64(..));
        let builder = volatile(proxies[position].clone(), ADDRESSES[position]);
        done(builder.term(term).shards(6).join())
    });
    (members, proxies)
}

fn change(members: &[Cluster], random: &mut Rng) -> Pending<()> {
    let member = &members[random.usize(..members.len())];
    let spans: Vec<_> = member.routes().shards().map(|route| route.span).collect();
    let position = random.usize(..spans.len());
    let span = &spans[position];
    let halves = span.split_at_slot(random.u32(span.as_slots().unwrap()));
    match (random.u8(..8), halves, spans.get(position + 1)) {
        (0 | 1, Some((left, right)), _) => member.split(left, right),
        (2 | 3, _, Some(right)) => member.merge(span, right),
        (4, ..) => member.rebalance(),
        _ => member.move_shard(span, ADDRESSES[random.usize(..3)]),
    }
}

/// Once the store works again, each slot has exactly one server.
fn assert_recovery(members: &[Cluster], proxies: &[Proxy]) {
    for proxy in proxies {
        proxy.heal();
        proxy.deliver();
    }
    eventually(|| {
        for member in members {
            done(member.served());
        }
        let shards = members.iter().flat_map(|member| member.node().shards());
        let mut slots: Vec<_> = shards.map(|shard| shard.span.as_slots().unwrap()).collect();
        slots.sort_by_key(|range| range.start);
        let end = slots
            .iter()
            .try_fold(0, |end, range| (range.start == end).then_some(range.end));
        (end == Some(SLOTS)).then_some(())
    });
}

#[test]
fn no_lease_is_lost_while_calls_fail_and_all_members_keep_their_terms() {
    for seed in seeds() {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let (members, proxies) = start(LONG, &mut random);
        let all = members.each_ref();
        let tokens = take(&all, KEYS);
        let mut changed = 0;
        for _ in 0..20 {
            let calls = [(); 3].map(|()| change(&members, &mut random));
            proxies[random.usize(..3)].deliver();
            changed += calls
                .into_iter()
                .filter_map(|call| match call.wait_timeout(TIMEOUT) {
                    Err(ClusterError::TimedOut) => panic!("a change never ended"),
                    answer => answer.ok(),
                })
                .count();
        }
        assert!(changed > 0);
        assert_recovery(&members, &proxies);
        assert_held(&all, &tokens);
    }
}

/// The last grant of a key, as its holder knows it.
struct Grant {
    token: FencingToken,
    /// The lease is promised until then, at least.
    until: Instant,
}

/// Asks all members for all keys, and never releases. Returns the number of grants.
fn contend(members: &[Cluster], is_over: &AtomicBool) -> usize {
    let mut last: Vec<Option<Grant>> = (0..KEYS).map(|_| None).collect();
    let mut grants = 0;
    while !is_over.load(Ordering::SeqCst) {
        for (key, last) in (0..KEYS).zip(&mut last) {
            for node in members.iter().map(Cluster::node) {
                let ttl = if key % 2 == 0 {
                    LONG
                } else {
                    Duration::from_millis(30)
                };
                let Ok(lease) = node.try_acquire(key, 1, ttl) else {
                    continue;
                };
                let granted = Instant::now();
                let until = granted
                    + lease
                        .deadline()
                        .saturating_duration_since(node.precise_now());
                let token = lease.detach();
                if let Some(last) = last.replace(Grant { token, until }) {
                    assert!(token > last.token, "I2: key {key}");
                    assert!(
                        granted >= last.until,
                        "I1: key {key}, {:?} early",
                        last.until - granted
                    );
                }
                grants += 1;
            }
        }
        thread::sleep(Duration::from_millis(1));
    }
    grants
}

#[test]
fn a_key_has_one_holder_and_rising_tokens_while_members_lose_their_terms() {
    let term = Duration::from_millis(300);
    for seed in seeds() {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let (members, proxies) = start(term, &mut random);
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let contender = scope.spawn(|| contend(&members, &is_over));
            let ending = scopeguard::guard((), |()| is_over.store(true, Ordering::SeqCst));
            for _ in 0..8 {
                let victim = &proxies[random.usize(..3)];
                let partition = random.u32(..25);
                for step in 0..25 {
                    if step == partition {
                        victim.rule(|_| Outcome::Fails);
                    }
                    drop(change(&members, &mut random));
                    proxies[random.usize(..3)].deliver();
                    thread::sleep(term / 16);
                }
                inject_faults(victim, random.u64(..));
            }
            assert_recovery(&members, &proxies);
            drop(ending);
            assert!(contender.join().unwrap() > 0);
        });
    }
}

#[test]
fn no_durable_lock_is_lost_or_revived_while_calls_fail_and_members_crash() {
    let term = Duration::from_millis(400);
    for seed in seeds() {
        println!("seed {seed}");
        let (store, mut random) = (Memory::new(), Rng::with_seed(seed));
        let proxies = ADDRESSES.map(|_| Proxy::new(&store));
        let join = |position: usize, seed| {
            inject_faults(&proxies[position], seed);
            let builder = journaled(proxies[position].clone(), ADDRESSES[position]);
            done(builder.term(term).join())
        };
        let mut members = [0, 1, 2].map(|position| join(position, random.u64(..)));
        let nodes_of =
            |members: &[Cluster; 3]| members.each_ref().map(|member| member.node().clone());
        let (nodes, is_over) = (Mutex::new(nodes_of(&members)), AtomicBool::new(false));
        let client = |number: u64| {
            let mut ledger = Ledger::new(number * KEYS..(number + 1) * KEYS);
            let mut random = Rng::with_seed(seed ^ number);
            while !is_over.load(Ordering::SeqCst) {
                let nodes = nodes.lock().unwrap().clone();
                ledger.step(&nodes, &mut random);
            }
            ledger
        };
        thread::scope(|scope| {
            let clients = [0, 1, 2].map(|number| scope.spawn(move || client(number)));
            let ending = scopeguard::guard((), |()| is_over.store(true, Ordering::SeqCst));
            for _ in 0..10 {
                let (victim, moment, fault) = (random.usize(..3), random.u32(..20), random.u8(..3));
                for step in 0..40 {
                    match fault {
                        _ if step != moment => {}
                        0 => proxies[victim].rule(|_| Outcome::Fails),
                        1 => proxies
                            .iter()
                            .for_each(|proxy| proxy.rule(|_| Outcome::Fails)),
                        _ => {
                            members[victim] = join(victim, random.u64(..));
                            *nodes.lock().unwrap() = nodes_of(&members);
                        }
                    }
                    drop(change(&members, &mut random));
                    proxies[random.usize(..3)].deliver();
                    thread::sleep(term / 16);
                }
                for proxy in &proxies {
                    inject_faults(proxy, random.u64(..));
                }
            }
            assert_recovery(&members, &proxies);
            drop(ending);
            for client in clients {
                let mut ledger = client.join().unwrap();
                assert!(ledger.promises > 0);
                ledger.audit(&nodes_of(&members));
            }
        });
        wait_until(|| store.streams().unwrap().len() == 3);
    }
}
