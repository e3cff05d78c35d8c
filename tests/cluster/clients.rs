//! Many clients whose calls travel through a store that takes 10 ms for each call. In real time.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tenure::Lease;
use tenure::node::cluster::Memory;
use tenure_test_support::stores::{LONG, done};

use crate::leaving::coordinator;
use crate::relay::{Call, Outcome, Relay};

const CALL: Duration = Duration::from_millis(10);
const TERM: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(10);

/// Three members with a journal, and clients. Each of those has a renewed lease, and takes and
/// releases one key after another.
#[derive(Clone, Copy, Debug)]
struct Load {
    clients: u64,
    time: Duration,
    ttl: Duration,
    /// The store has the default of `Store::blobs`.
    reads_singly: bool,
}

struct Figures {
    /// Those of each client: a lock and its release.
    pairs: Vec<usize>,
    lost: usize,
    calls: BTreeMap<Call, usize>,
    time: Duration,
}

fn count_calls(stores: &[Relay]) -> BTreeMap<Call, usize> {
    let mut calls = BTreeMap::new();
    for (call, count) in stores.iter().flat_map(Relay::counts) {
        *calls.entry(call).or_default() += count;
    }
    calls
}

impl Load {
    fn run(self) -> Figures {
        let memory = Memory::new();
        let stores: Vec<_> = (0..self.clients + 3).map(|_| Relay::new(&memory)).collect();
        let mut members = Vec::new();
        // In one process, it takes long if all members read of each join.
        let mut pauses = Vec::new();
        for (number, store) in stores.iter().enumerate() {
            let builder = coordinator(store.clone(), &number.to_string()).term(TERM);
            let is_server = number < 3;
            let builder = if is_server {
                builder
            } else {
                builder.routes_only()
            };
            members.push(done(builder.join()));
            if !is_server {
                pauses.push(store.block(|call| call == Call::Read));
            }
        }
        drop(pauses);
        done(members[0].rebalance());
        for store in &stores {
            if self.reads_singly {
                store.read_blobs_singly();
            }
            store.rule(|_| {
                thread::sleep(CALL);
                Outcome::Works
            });
        }
        let clients = &members[3..];
        let leases = on_each(clients, |owner, client| {
            let lease = client.node().acquire(("renewed", owner), owner, self.ttl);
            lease.auto_renew(100 * LONG).wait().unwrap()
        });

        let losses: Vec<_> = leases.iter().map(Lease::lost).collect();

        let (before, started) = (count_calls(&stores), Instant::now());
        let keys = AtomicU64::new(0);
        let pairs = on_each(clients, |owner, client| {
            let mut pairs = 0;
            while started.elapsed() < self.time {
                let key = keys.fetch_add(1, Ordering::Relaxed);
                let lease = client.node().try_acquire(key, owner, LONG);
                pairs += usize::from(lease.is_ok_and(|lease| lease.release().is_ok()));
            }
            pairs
        });
        let (mut calls, time) = (count_calls(&stores), started.elapsed());
        for (call, count) in before {
            *calls.entry(call).or_default() -= count;
        }
        let are_live = on_each(&leases, |_, lease| lease.is_live());
        let mut lost = 0;
        for (loss, is_live) in losses.into_iter().zip(are_live) {
            let is_reported = pin!(loss).poll(&mut Context::from_waker(Waker::noop()));
            lost += usize::from(is_reported.is_ready() || !is_live);
        }
        Figures {
            pairs,
            lost,
            calls,
            time,
        }
    }
}

/// Calls `work` for each item and its number, each on a thread of its own.
fn on_each<'i, I: Sync, T: Send>(items: &'i [I], work: impl Fn(u64, &'i I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let work = &work;
        let spawn = |(number, item)| scope.spawn(move || work(number, item));
        let threads: Vec<_> = (1..).zip(items).map(spawn).collect();
        threads.into_iter().map(|own| own.join().unwrap()).collect()
    })
}

fn float(count: usize) -> f64 {
    u32::try_from(count).unwrap().into()
}

impl Figures {
    fn all_pairs(&self) -> f64 {
        float(self.pairs.iter().sum())
    }

    fn per_pair(&self, is_counted: impl Fn(Call) -> bool) -> f64 {
        let counted = self.calls.iter().filter(|(call, _)| is_counted(**call));
        float(counted.map(|(_, count)| *count).sum()) / self.all_pairs()
    }

    fn print(&self, load: Load) {
        let is_write = |call| {
            use Call::{Append, AppendRecord, PutBlob, RemoveBlobs};
            matches!(call, Append | AppendRecord | PutBlob | RemoveBlobs)
        };
        println!(
            "{load:?}: {:.1} pairs a second, each with {:.1} requests and {:.1} writes; {} lost\n    {:?}",
            self.all_pairs() / self.time.as_secs_f64(),
            self.per_pair(|_| true),
            self.per_pair(is_write),
            self.lost,
            self.calls,
        );
    }
}

#[test]
fn thirty_two_busy_clients_keep_their_renewed_leases_and_all_get_their_turn() {
    let load = Load {
        clients: 32,
        time: TTL * 3 / 2,
        ttl: TTL,
        reads_singly: true,
    };
    let figures = load.run();
    figures.print(load);
    assert_eq!(figures.lost, 0);
    assert!(!figures.pairs.contains(&0), "{:?}", figures.pairs);
    // Members would compete for these.
    assert!(figures.per_pair(|call| call == Call::Append) < 5.0);
}

/// Prints the cost of calls through the store. `CLIENTS`, `TTL` in seconds, and `SINGLY` choose
/// other loads.
#[test]
#[ignore = "it takes over a minute: `.ci/long figures` runs it"]
fn cost() {
    let clients = std::env::var("CLIENTS").unwrap_or("1 8 32".into());
    let ttl = std::env::var("TTL").map_or(TTL, |ttl| Duration::from_secs(ttl.parse().unwrap()));
    for clients in clients.split_whitespace() {
        let load = Load {
            clients: clients.parse().unwrap(),
            time: 2 * ttl,
            ttl,
            reads_singly: std::env::var_os("SINGLY").is_some(),
        };
        let figures = load.run();
        figures.print(load);
        assert_eq!(figures.lost, 0);
        assert!(!figures.pairs.contains(&0), "{:?}", figures.pairs);
    }
}
