//! Repeats one hot operation, for a profiler or an instruction counter.
//!
//! ```text
//! cargo run --release -p tenure-benches --bin instructions                  lists the operations
//! cargo run --release -p tenure-benches --bin instructions -- pair 1000000  repeats one of them
//! bash .ci/instructions check                                               checks the budgets
//! ```
//!
//! Only instructions within [`measured`] count, not the set-up:
//!
//! ```text
//! valgrind --fair-sched=yes --tool=callgrind --toggle-collect='*instructions::measured*' \
//!     target/release/instructions pair 100000
//! ```
//!
//! | operations | rows of the benchmark `node` |
//! |---|---|
//! | `call_…`, `shard_…` | `everyday` |
//! | `hashed_…`, `caller_…`, `ranges_…` | `real node` |
//! | `path_…` | `whole path` |
//!
//! `matrix.rs` has the options of leases, transactions and managers.

mod matrix;
mod waits;
mod whole_path;

use std::env;
use std::error::Error;
use std::hint::black_box;
use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use tenure::node::{LogReplica, Node, Routing};
use tenure::{
    Acquire, Builder, CoarseClock, FencingToken, HashSeed, KeyHash, Lease, LockManager,
    ManualClock, Mode, OwnerId,
};

use tenure_harness::calls::{Call, Locks};
use tenure_harness::measure::{Meter, Numbers};
use tenure_harness::nodes::{Long, Name};
use tenure_harness::real::rows::{self, Loaded, Row};
use tenure_harness::{crowds, nodes};

const TTL: Duration = Duration::from_secs(60);
const ME: OwnerId = OwnerId(1);

/// More than a tick, so that a deadline that is later by it is a new one.
const LATER: Duration = Duration::from_millis(2);

/// Keys in a batch.
const BATCH: u64 = 16;

/// Keys that take turns, and leases that end together.
const MANY: u64 = 1_000;

/// Leases of a large table. It is as full as one with a million, and quicker to fill.
const LARGE: u64 = 1_000_000 / 4;

/// Shards of a node.
const SHARDS: u32 = 4_096;

/// The same in each run, so that the same keys share a bucket.
const SEED: HashSeed = HashSeed::new(1);

type Done = Result<(), Box<dyn Error>>;
type Operation = fn(u64) -> Done;

/// Repetitions for `.ci/instructions`: fewer of an operation that takes longer. Expiry needs a
/// multiple of [`MANY`].
const OFTEN: u64 = 100_000;
const SOMETIMES: u64 = 10_000;
const RARELY: u64 = 1_000;

/// The operations, by their names in `benches/instructions.txt`, with their repetitions.
const OPERATIONS: [(&str, Operation, u64); 30] = [
    ("pair", pair, OFTEN),
    ("pair_1k_keys", pair_1k_keys, OFTEN),
    ("pair_beside", pair_beside, OFTEN),
    ("pair_of_16_managers", pair_of_16_managers, OFTEN),
    ("pair_shared", pair_shared, OFTEN),
    ("pair_shared_of_4", pair_shared_of_4, OFTEN),
    ("pair_permit_of_4", pair_permit_of_4, OFTEN),
    ("pair_permit_of_100", pair_permit_of_100, SOMETIMES),
    ("lock_all_4", lock_all_4, SOMETIMES),
    ("pair_in_session", pair_in_session, OFTEN),
    ("pair_upgraded", pair_upgraded, SOMETIMES),
    ("pair_subscribed", pair_subscribed, SOMETIMES),
    ("node_pair", node_pair, OFTEN),
    ("node_pair_hashed", node_pair_hashed, OFTEN),
    ("node_pair_journaled", node_pair_journaled, OFTEN),
    ("batch_16", batch_16, SOMETIMES),
    ("refused", refused, OFTEN),
    ("refused_by_sharer", refused_by_sharer, OFTEN),
    ("renew", renew, OFTEN),
    ("renew_shared", renew_shared, OFTEN),
    ("renew_late_enough", renew_late_enough, OFTEN),
    ("renew_by_token", renew_by_token, OFTEN),
    ("validate", validate, OFTEN),
    ("keep_alive", keep_alive, OFTEN),
    ("expiry", expiry, OFTEN),
    ("expiry_by_driver", expiry_by_driver, OFTEN),
    ("large_pair", large_pair, OFTEN),
    ("large_refused", large_refused, OFTEN),
    ("large_renew_by_token", large_renew_by_token, OFTEN),
    ("growth", growth, OFTEN),
];

/// The headline of the benchmark `node`, with the leases that are held. Each is an operation
/// `ROUTING_NAME`.
const ROWS: [(&str, Row, u64, u64); 5] = [
    ("pair", Row::Pair, 10_000, SOMETIMES),
    ("transaction", Row::Transaction, 10_000, RARELY),
    ("refusal", Row::Refusal, 10_000, SOMETIMES),
    ("renewal", Row::Renewal, 10_000, SOMETIMES),
    ("large_pair", Row::Pair, LARGE, SOMETIMES),
];

/// The everyday calls of the benchmark `node`. Each is two operations: `call_NAME` on a manager,
/// `shard_NAME` on a node.
const CALLS: [(&str, Call, u64); 22] = [
    ("integer", Call::TryAcquire, SOMETIMES),
    ("text_12", Call::Text(12), SOMETIMES),
    ("text_40", Call::Text(40), SOMETIMES),
    ("text_120", Call::Text(120), SOMETIMES),
    ("wait", Call::Wait, SOMETIMES),
    ("wait_timeout", Call::WaitTimeout, SOMETIMES),
    ("await", Call::Await, SOMETIMES),
    ("lock_10", Call::Lock(10), RARELY),
    ("try_lock_10", Call::TryLock(10), RARELY),
    ("acquire_all_4", Call::AcquireAll, RARELY),
    ("intention", Call::Intention, RARELY),
    ("tuple", Call::Tuple, SOMETIMES),
    ("row", Call::Row, SOMETIMES),
    ("slice_16", Call::Bytes, SOMETIMES),
    ("array_16", Call::Array, SOMETIMES),
    ("out_100", Call::Outstanding(100), SOMETIMES),
    ("out_10k", Call::Outstanding(10_000), SOMETIMES),
    ("limited", Call::Limited, SOMETIMES),
    ("reentrant", Call::Reentrant, SOMETIMES),
    ("auto_renew", Call::AutoRenew, SOMETIMES),
    ("introspection", Call::Introspection, SOMETIMES),
    ("session_10", Call::Session, RARELY),
];

/// The rows "one more among…" of the benchmark `node`, in their order. Each is an operation
/// `crowd_NAME`.
const CROWDS: [&str; crowds::CASES.len()] = [
    "range",
    "position",
    "over_positions",
    "beside_leases",
    "key_waiter",
    "space_waiter",
    "new_upgrade",
    "any_upgrade",
];

/// The size of their crowds.
const CROWD: u64 = 10_000;

/// An operation or an everyday call.
struct Entry {
    name: String,
    repetitions: u64,
    /// The repetitions of a shorter run. Subtracting its count leaves out everything that happens
    /// only once.
    baseline: u64,
    run: Box<dyn Fn(u64) -> Done>,
}

fn entries() -> impl Iterator<Item = Entry> {
    let operations = OPERATIONS.map(|(name, operation, repetitions)| Entry {
        name: name.to_owned(),
        repetitions,
        baseline: repetitions / 5,
        run: Box::new(operation),
    });
    let waits = waits::OPERATIONS.iter().map(|&(name, operation)| Entry {
        name: name.to_owned(),
        // Multiples of the number of tasks.
        repetitions: 6_400,
        baseline: 1_280,
        run: Box::new(operation),
    });
    let calls = |prefix: &str, run: fn(Call, u64) -> Done| {
        CALLS.map(|(name, call, repetitions)| Entry {
            name: format!("{prefix}_{name}"),
            repetitions,
            // `Times` warms up by itself.
            baseline: 0,
            run: Box::new(move |times| run(call, times)),
        })
    };
    let crowds = CROWDS
        .iter()
        .zip(crowds::CASES)
        .map(|(name, (_, case))| Entry {
            name: format!("crowd_{name}"),
            repetitions: RARELY,
            baseline: 0,
            run: Box::new(move |times| in_crowd(case, times)),
        });
    let headline = rows::ROUTINGS.into_iter().flat_map(|(prefix, routing)| {
        ROWS.map(|(name, row, held, repetitions)| Entry {
            name: format!("{}_{name}", prefix.to_lowercase()),
            repetitions,
            baseline: 0,
            run: Box::new(move |times| match routing {
                Routing::Caller { .. } => on_real_node::<true>(routing, (row, held), times),
                _ => on_real_node::<false>(routing, (row, held), times),
            }),
        })
    });
    headline
        .chain(coordinated())
        .chain(whole_path::entries())
        .chain(operations)
        .chain(waits)
        .chain(calls("call", everyday_on_manager))
        .chain(calls("shard", everyday_on_node))
        .chain(crowds)
        .chain(matrix::entries())
}

/// The calls of a client on one server without a journal.
fn coordinated() -> [Entry; 3] {
    let entry = |name: &str, run: fn(u64) -> Done| Entry {
        name: name.to_owned(),
        repetitions: 1_280,
        baseline: 0,
        run: Box::new(run),
    };
    [
        entry("coordinated_10", |times| coordinate(10, times)),
        entry("coordinated_pair", |times| coordinate(1, times)),
        entry("coordinated_reentry", enter_again),
    ]
}

fn main() -> Done {
    let mut args = env::args().skip(1);
    let Some(name) = args.next() else {
        for entry in entries() {
            println!("{} {} {}", entry.name, entry.repetitions, entry.baseline);
        }
        return Ok(());
    };
    let times: u64 = args.next().map_or(Ok(1_000_000), |arg| arg.parse())?;
    let entry = entries().find(|entry| entry.name == name);
    let entry = entry.ok_or_else(|| format!("{name} is none of the operations"))?;
    let start = Instant::now();
    (entry.run)(times)?;
    let nanos = start.elapsed().as_nanos();
    println!("{times} x {name}: {nanos} ns, set-up included");
    Ok(())
}

/// Runs the part that counts, in this thread. `.ci/instructions` looks for this name.
///
/// Closures must `move` their variables: then these are in registers, as they are in a caller's own
/// loop.
#[inline(never)]
fn measured<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// A manager with the default clock and driver, after everything that happens only once.
fn manager() -> Result<LockManager, Box<dyn Error>> {
    warmed(LockManager::builder().hash_seed(SEED).build()?)
}

/// The same without a driver: the calling thread does all the work of a resize, alike in each run.
fn driverless() -> Result<LockManager, Box<dyn Error>> {
    warmed(
        LockManager::builder()
            .hash_seed(SEED)
            .driver(false)
            .build()?,
    )
}

/// The clock of a node ticks only after hundreds of readings within its resolution. Under valgrind,
/// a slow machine can't make that many in the default millisecond.
fn for_a_node() -> Builder {
    let clock = CoarseClock::with_resolution(Duration::from_millis(20));
    LockManager::builder().hash_seed(SEED).clock(clock)
}

/// The clock's thread sleeps until there are enough readings. Until then no two readings are the
/// same.
fn wake_clock(locks: &LockManager) {
    let start = Instant::now();
    while locks.now() != locks.now() {
        assert!(start.elapsed() < TTL, "the clock's thread does not wake");
        thread::yield_now();
    }
}

fn warmed(locks: LockManager) -> Result<LockManager, Box<dyn Error>> {
    wake_clock(&locks);
    // The thread's registration, the first cells, the wheel.
    for key in 1..=MANY {
        locks.try_acquire(key, ME, TTL)?.release()?;
    }
    Ok(locks)
}

/// Under a clock that stands still, so that no member of the crowd is renewed meanwhile.
fn in_crowd(case: crowds::Case, times: u64) -> Done {
    let builder = LockManager::builder().hash_seed(SEED).driver(false);
    let locks = builder.clock(ManualClock::new()).build()?;
    let mut operation = case(&locks, CROWD);
    let mut repeat = |times| (0..times).all(|number| operation(crowds::scattered(number, CROWD)));
    let succeeded = repeat(times / 5) && measured(|| repeat(times));
    // Ending a crowd takes longer than all the rest.
    std::mem::forget(operation);
    Ok(succeeded.then_some(()).ok_or("the operation has failed")?)
}

/// Repeats an everyday call so many times, after a fifth as many that are not counted.
struct Times(u64);

impl Meter for Times {
    /// Whether all calls succeeded.
    type Reading = bool;

    fn numbers(&self) -> Numbers {
        Numbers::new(0, 1)
    }

    #[inline(always)]
    fn repeat(self, operation: impl FnMut() -> bool) -> bool {
        /// Owns the operation meanwhile, so that its state can live in registers.
        #[inline(never)]
        fn run<F: FnMut() -> bool>(times: u64, operation: F) -> Option<F> {
            let mut operation = operation;
            for _ in 0..times {
                if !operation() {
                    return None;
                }
            }
            Some(operation)
        }
        let warm = run(self.0 / 5, operation);
        measured(move || run(self.0, warm?)).is_some()
    }
}

fn on_real_node<const BY_CALLER: bool>(
    routing: Routing,
    (row, held): (Row, u64),
    times: u64,
) -> Done {
    let locks = for_a_node().driver(false);
    let real = Loaded::<_, BY_CALLER>::node(routing, locks.key_hash(KeyHash::Xxh3), held as usize);
    wake_clock(&real.table.0);
    let all_succeeded = real.repeat(row, Times(times));
    Ok(all_succeeded.then_some(()).ok_or("a call has failed")?)
}

/// A node with a term, 256 shards, and 10,000 leases. Its clock moves only when the caller says
/// so. Otherwise its alarms would depend on the speed of the count.
fn leader(locks: Builder) -> Result<Node, Box<dyn Error>> {
    let builder = nodes::builder(Routing::Ranges).locks(locks).with_term();
    let node = nodes::in_ranges::<Long>(builder, nodes::SHARDS);
    node.extend_term(node.now().saturating_add(nodes::TTL));
    let mut numbers = Numbers::new(0xFF, 0);
    for _ in 0..10_000 {
        let row = Long::of(numbers.draw());
        node.try_acquire(row.as_slice(), nodes::OWNER, nodes::TTL)?
            .detach();
    }
    while node.stats().resizing {
        node.advance();
    }
    Ok(node)
}

/// A client takes and releases one lease, or runs a transaction of several keys. The count has the
/// work of both nodes, and their messages.
fn coordinate(keys: usize, times: u64) -> Done {
    let (client, clock) = client_of_a_leader()?;
    let mut numbers = Numbers::new(0, 1);
    let rows: Vec<_> = (0..keys).map(|_| Long::of(numbers.draw())).collect();
    let once = || -> Done {
        if let [row] = &rows[..] {
            return Ok(client.try_acquire(row.as_slice(), ME, TTL)?.release()?);
        }
        let mut transaction = client.transaction(ME, TTL);
        transaction
            .lock_all(rows.iter().map(|row| (row.as_slice(), Mode::Exclusive)))
            .wait()?;
        transaction.prepare()?;
        Ok(transaction.commit()?)
    };
    let all_succeeded = Times(times).repeat(|| {
        clock.advance(LATER);
        once().is_ok()
    });
    Ok(all_succeeded.then_some(()).ok_or("a call has failed")?)
}

/// A coordinator enters its lease again, reads the mode, and leaves.
fn enter_again(times: u64) -> Done {
    let (client, clock) = client_of_a_leader()?;
    let row = Long::of(Numbers::new(0, 1).draw());
    let enter = || {
        let request = client.acquire(row.as_slice(), ME, TTL);
        request.reentrant().try_now()
    };
    let _outer = enter()?;
    let all_succeeded = Times(times).repeat(|| {
        clock.advance(LATER);
        enter().is_ok_and(|inner| inner.mode() == Mode::Exclusive && inner.release().is_ok())
    });
    Ok(all_succeeded.then_some(()).ok_or("a call has failed")?)
}

fn client_of_a_leader() -> Result<(Node, ManualClock), Box<dyn Error>> {
    let clock = ManualClock::new();
    let locks = || {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        locks.hash_seed(SEED).key_hash(KeyHash::Xxh3)
    };
    let leader = leader(locks())?;
    let client = nodes::builder(Routing::Ranges)
        .locks(locks())
        .coordinating()
        .build()?;
    client.forward_with(TTL, move |call| {
        if let Ok(Some(answer)) = leader.receive(call.bytes()) {
            let _ = call.answer(&answer);
        }
    });
    Ok((client, clock))
}

fn everyday_on_manager(call: Call, times: u64) -> Done {
    everyday::<LockManager>(LockManager::builder().hash_seed(SEED), call, times)
}

fn everyday_on_node(call: Call, times: u64) -> Done {
    everyday::<Node>(for_a_node(), call, times)
}

fn everyday<L: Locks>(builder: Builder, call: Call, times: u64) -> Done {
    let locks: L = call.build(builder);
    wake_clock(locks.manager());
    let all_succeeded = call.repeat(&locks, Times(times));
    all_succeeded
        .then_some(())
        .ok_or("a call has failed".into())
}

/// Acquires and releases so many times, one key after the other.
fn pairs(locks: &LockManager, keys: RangeInclusive<u64>, times: u64) -> Done {
    let (ttl, first, last) = black_box((TTL, *keys.start(), *keys.end()));
    measured(move || {
        let mut key = last;
        for _ in 0..times {
            key = if key == last { first } else { key + 1 };
            locks.try_acquire(key, ME, ttl)?.release()?;
        }
        Ok(())
    })
}

fn pair(times: u64) -> Done {
    pairs(&manager()?, 1..=1, times)
}

fn pair_1k_keys(times: u64) -> Done {
    pairs(&manager()?, 1..=MANY, times)
}

/// Of a key in whose bucket another one is held.
fn pair_beside(times: u64) -> Done {
    let locks = &manager()?;
    pairs(locks, 1..=1, MANY)?;
    let held = locks.try_acquire(1_u64, ME, TTL)?;
    // A bucket counts the tokens of its keys: those of such a key go on from there.
    let goes_on = |key: &u64| {
        let lease = locks.try_acquire(*key, ME, TTL);
        lease.is_ok_and(|lease| lease.token() > held.token())
    };
    let beside = (2..1_000_000)
        .find(goes_on)
        .ok_or("no key shares a bucket")?;
    pairs(locks, beside..=beside, times)
}

/// On one manager after the other.
fn pair_of_16_managers(times: u64) -> Done {
    let all = &(0..16).map(|_| manager()).collect::<Result<Vec<_>, _>>()?;
    let ttl = black_box(TTL);
    measured(move || {
        for (locks, _) in all.iter().cycle().zip(0..times) {
            locks.try_acquire(1_u64, ME, ttl)?.release()?;
        }
        Ok(())
    })
}

/// Acquires a lease that `asks` makes of a plain one, and releases it, while others hold so many
/// like it.
fn pairs_of(times: u64, others: u64, asks: impl Fn(Acquire<'_>) -> Acquire<'_> + Copy) -> Done {
    let locks = &manager()?;
    let lease = |owner: u64| asks(locks.acquire(1_u64, owner, TTL)).try_now();
    let _others = (2..2 + others).map(lease).collect::<Result<Vec<_>, _>>()?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            asks(locks.acquire(1_u64, ME, ttl)).try_now()?.release()?;
        }
        Ok(())
    })
}

fn pair_shared(times: u64) -> Done {
    pairs_of(times, 0, |lease| lease.mode(Mode::Shared))
}

fn pair_shared_of_4(times: u64) -> Done {
    pairs_of(times, 3, |lease| lease.mode(Mode::Shared))
}

fn pair_permit_of_4(times: u64) -> Done {
    pairs_of(times, 3, |lease| lease.permit(4))
}

fn pair_in_session(times: u64) -> Done {
    let locks = &manager()?;
    let session = &locks.session(ME, TTL)?;
    measured(move || {
        for _ in 0..times {
            session.try_acquire(1_u64)?.release()?;
        }
        Ok(())
    })
}

/// A shared lease that is made exclusive before its release.
fn pair_upgraded(times: u64) -> Done {
    let locks = &manager()?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            let mut lease = locks.acquire(1_u64, ME, ttl).shared().try_now()?;
            lease.upgrade(ttl).wait()?;
            lease.release()?;
        }
        Ok(())
    })
}

/// With a subscriber to the manager's events, which reads them.
fn pair_subscribed(times: u64) -> Done {
    let locks = &manager()?;
    let mut events = locks.events(100);
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            locks.try_acquire(1_u64, ME, ttl)?.release()?;
            while let Some(event) = events.try_next() {
                black_box(event?);
            }
        }
        Ok(())
    })
}

/// More permits than the table can count. The clock is that of the matrix.
fn pair_permit_of_100(times: u64) -> Done {
    let locks = &with_manual_clock()?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            locks
                .acquire(1_u64, ME, ttl)
                .permit(100)
                .try_now()?
                .release()?;
        }
        Ok(())
    })
}

fn with_manual_clock() -> Result<LockManager, Box<dyn Error>> {
    let builder = LockManager::builder().hash_seed(SEED).driver(false);
    warmed(builder.clock(ManualClock::new()).build()?)
}

/// Four free keys that are not in order, and the commit. The clock is that of the matrix.
fn lock_all_4(times: u64) -> Done {
    let locks = &with_manual_clock()?;
    let ttl = black_box(TTL);
    measured(move || {
        for turn in 1..=times {
            let mut transaction = locks.transaction(ME, ttl);
            let keys = [3, 1, 4, 2].map(|factor| (turn * factor, Mode::Exclusive));
            black_box(transaction.lock_all(keys).wait()?);
            transaction.commit()?;
        }
        Ok(())
    })
}

/// A node that serves each of its [`SHARDS`] slots as a shard.
fn node(routing: Routing) -> Node {
    let locks = for_a_node();
    let node = nodes::of_slots(nodes::builder(routing).locks(locks), SHARDS);
    wake_clock(&node);
    node
}

/// On one shard after the other, which the caller names.
fn node_pair(times: u64) -> Done {
    let node = &node(Routing::Caller { slots: SHARDS });
    let (ttl, mask) = black_box((TTL, SHARDS - 1));
    measured(move || {
        for key in 0..times {
            let shard = node.shard(key as u32 & mask);
            shard.try_acquire(key, ME, ttl)?.release()?;
        }
        Ok(())
    })
}

/// On the shard of each key's hash.
fn node_pair_hashed(times: u64) -> Done {
    let node = &node(Routing::Hashed { slots: SHARDS });
    let ttl = black_box(TTL);
    measured(move || {
        for key in 0..times {
            node.try_acquire(key, ME, ttl)?.release()?;
        }
        Ok(())
    })
}

/// The same in shards with a journal, without its cuts.
fn node_pair_journaled(times: u64) -> Done {
    let builder = nodes::builder(Routing::Hashed { slots: SHARDS }).grant_before_durable();
    let locks = for_a_node();
    let node = &builder.locks(locks).build()?;
    let log = LogReplica::builder(node, 1).shards(Some(0..SHARDS));
    let log = log.patience(Duration::MAX).build()?;
    log.elected(1);
    nodes::commit(&log);
    wake_clock(node);
    let ttl = black_box(TTL);
    measured(move || {
        for key in 0..times {
            node.try_acquire(key, ME, ttl)?.release()?;
        }
        Ok(())
    })
}

/// All keys of a batch acquired and released, as one operation.
fn batch_16(times: u64) -> Done {
    let locks = &manager()?;
    let (ttl, keys) = black_box((TTL, BATCH));
    measured(move || {
        let (mut granted, mut ended) = (vec![], vec![]);
        for _ in 0..times {
            locks.try_acquire_many_into(0..keys, ME, ttl, &mut granted);
            Lease::release_many_into(granted.drain(..).flatten(), &mut ended);
            assert_eq!(ended.drain(..).flatten().count() as u64, keys);
        }
    });
    Ok(())
}

fn refused(times: u64) -> Done {
    let locks = &manager()?;
    let _held = locks.try_acquire(1_u64, ME, TTL)?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            assert!(black_box(locks.try_acquire(1_u64, ME, ttl)).is_err());
        }
    });
    Ok(())
}

fn refused_by_sharer(times: u64) -> Done {
    let locks = &manager()?;
    let _held = locks.acquire(1_u64, ME, TTL).shared().try_now()?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            assert!(black_box(locks.try_acquire(1_u64, ME, ttl)).is_err());
        }
    });
    Ok(())
}

/// Through the guard, to a later deadline each time.
fn renew(times: u64) -> Done {
    let locks = &manager()?;
    renewals(times, &locks.try_acquire(1_u64, ME, TTL)?)
}

fn renew_shared(times: u64) -> Done {
    let locks = &manager()?;
    renewals(times, &locks.acquire(1_u64, ME, TTL).shared().try_now()?)
}

fn renewals(times: u64, lease: &Lease<'_>) -> Done {
    let first = black_box(TTL);
    measured(move || {
        let mut ttl = first;
        for _ in 0..times {
            ttl += LATER;
            black_box(lease.renew(ttl)?);
        }
        Ok(())
    })
}

/// Through the guard, to the deadline that it has: but for the first time in each tick.
fn renew_late_enough(times: u64) -> Done {
    let locks = manager()?;
    let lease = &locks.try_acquire(1_u64, ME, TTL)?;
    let ttl = black_box(TTL);
    measured(move || {
        for _ in 0..times {
            black_box(lease.renew(ttl)?);
        }
        Ok(())
    })
}

/// By key and token, to a later deadline each time.
fn renew_by_token(times: u64) -> Done {
    let locks = &manager()?;
    let token = locks.try_acquire(1_u64, ME, TTL)?.detach();
    let first = black_box(TTL);
    measured(move || {
        let mut ttl = first;
        for _ in 0..times {
            ttl += LATER;
            black_box(locks.renew(1_u64, token, ttl)?);
        }
        Ok(())
    })
}

fn validate(times: u64) -> Done {
    let locks = &manager()?;
    let token = locks.try_acquire(1_u64, ME, TTL)?.detach();
    measured(move || {
        for _ in 0..times {
            black_box(locks.validate(1_u64, token)?);
        }
        Ok(())
    })
}

/// Of a session.
fn keep_alive(times: u64) -> Done {
    let locks = manager()?;
    let session = &locks.session(ME, TTL)?;
    measured(move || {
        for _ in 0..times {
            black_box(session.keep_alive()?);
        }
        Ok(())
    })
}

/// Of a lease that is left to its deadline: its share of a turn of the wheel that ends [`MANY`].
fn expiry(times: u64) -> Done {
    expiries(times, |locks, clock| {
        clock.advance(2 * TTL);
        measured(move || locks.advance());
    })
}

/// The same with all that moves a lease down the wheel before: a turn whenever there is something
/// to do.
fn expiry_by_driver(times: u64) -> Done {
    expiries(times, |locks, clock| {
        while let Some(due) = locks.next_wakeup() {
            clock.set(due);
            measured(move || locks.advance());
        }
    })
}

/// Grants as many leases, [`MANY`] at a time, and ends each lot by `turn`.
fn expiries(times: u64, turn: impl Fn(&LockManager, &ManualClock)) -> Done {
    let clock = ManualClock::new();
    let builder = LockManager::builder().hash_seed(SEED).clock(clock.clone());
    // Without a driver, as its clock is no real one; and it doesn't grow on the way.
    let locks = builder.initial_capacity(usize::try_from(MANY)?).build()?;
    for _ in 0..times / MANY {
        for key in 0..MANY {
            locks.try_acquire(key, ME, TTL)?.detach();
        }
        turn(&locks, &clock);
        assert!(locks.is_empty());
    }
    Ok(())
}

/// Leaves the keys below `leases` held, and returns their tokens.
fn fill(locks: &LockManager, leases: u64) -> Result<Vec<FencingToken>, Box<dyn Error>> {
    let grant = |key| Ok(locks.try_acquire(key, ME, TTL)?.detach());
    (0..leases).map(grant).collect()
}

/// Of other keys, while [`LARGE`] leases are held.
fn large_pair(times: u64) -> Done {
    let locks = &driverless()?;
    fill(locks, LARGE)?;
    pairs(locks, LARGE..=2 * LARGE, times)
}

fn large_refused(times: u64) -> Done {
    let locks = &driverless()?;
    fill(locks, LARGE)?;
    let ttl = black_box(TTL);
    measured(move || {
        for (key, _) in (0..LARGE).cycle().zip(0..times) {
            assert!(black_box(locks.try_acquire(key, ME, ttl)).is_err());
        }
    });
    Ok(())
}

fn large_renew_by_token(times: u64) -> Done {
    let locks = &driverless()?;
    let tokens = &fill(locks, LARGE)?;
    let first = black_box(TTL);
    measured(move || {
        let mut ttl = first;
        for (key, _) in (0..tokens.len()).cycle().zip(0..times) {
            ttl += LATER;
            black_box(locks.renew(key, tokens[key], ttl)?);
        }
        Ok(())
    })
}

/// A grant that stays, with its share of the resizes.
fn growth(times: u64) -> Done {
    let locks = &driverless()?;
    // Beyond the wheel's horizon: the work of the wheel does not depend on how long the run takes.
    let ttl = black_box(1_000 * TTL);
    measured(move || {
        for key in 0..times {
            locks.try_acquire(key, ME, ttl)?.detach();
        }
        Ok(())
    })
}
