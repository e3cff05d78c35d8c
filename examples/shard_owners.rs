//! Workers in threads that share the shards of a pool. First there are two, then a third one joins,
//! one dies, and one leaves.

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::recipes::ShardPool;
use tenure::{Fenced, LockManager, OwnerId};

type Failure = Box<dyn Error + Send + Sync>;

const SHARDS: usize = 8;
const TTL: Duration = Duration::from_millis(400);
const INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(2);

/// A shard: counts the writes that it accepted, and rejects those of former owners.
type Shard = Fenced<u64>;

/// The signals that stop a worker.
#[derive(Default)]
struct Signals {
    leave: AtomicBool,
    /// The worker stops at once, without leaving the pool.
    die: AtomicBool,
}

struct World {
    pool: ShardPool,
    shards: Vec<Shard>,
    refused: AtomicU64,
}

/// The loop of a worker.
fn work(world: &World, worker: u64, signals: &Signals) -> Result<(), Failure> {
    let mut member = world.pool.join(worker, TTL)?;
    println!("{worker}: joins");
    while !signals.leave.load(Ordering::Relaxed) {
        if signals.die.load(Ordering::Relaxed) {
            println!("{worker}: dies");
            std::mem::forget(member);
            return Ok(());
        }
        member.keep_alive()?;
        let changes = member.rebalance()?;
        if !changes.lost.is_empty() {
            println!("{worker}: gives up {:?}", changes.lost);
            // A real worker would finish its work on these shards first.
            member.let_go();
        }
        for (shard, token) in changes.gained {
            println!("{worker}: owns shard {shard}, with token {token}");
        }
        for (shard, token) in member.shards() {
            if world.shards[shard]
                .write(token, |writes| *writes += 1)
                .is_err()
            {
                world.refused.fetch_add(1, Ordering::Relaxed);
            }
        }
        thread::sleep(INTERVAL);
    }
    println!("{worker}: leaves");
    member.leave()?;
    Ok(())
}

/// Waits until `workers` share all shards evenly, and prints how many shards have moved.
fn until_even(
    pool: &ShardPool,
    workers: &[u64],
    before: &mut Vec<Option<OwnerId>>,
) -> Result<(), Failure> {
    let start = Instant::now();
    loop {
        let mut owners = vec![];
        for shard in 0..SHARDS {
            owners.push(pool.owner(shard)?.map(|holder| holder.owner));
        }
        let counts: Vec<_> = workers
            .iter()
            .map(|worker| {
                owners
                    .iter()
                    .filter(|owner| **owner == Some(OwnerId(*worker)))
            })
            .map(Iterator::count)
            .collect();
        let (least, most) = (counts.iter().min(), counts.iter().max());
        let even = least
            .zip(most)
            .is_some_and(|(least, most)| most - least <= 1);
        if even && counts.iter().sum::<usize>() == SHARDS {
            let moved = owners
                .iter()
                .zip(&*before)
                .filter(|(now, then)| now != then);
            println!(
                "-- {workers:?} own {counts:?}, {} shards moved",
                moved.count()
            );
            *before = owners;
            return Ok(());
        }
        if start.elapsed() > TIMEOUT {
            return Err(format!("{workers:?} own {counts:?} after {TIMEOUT:?}").into());
        }
        thread::sleep(INTERVAL / 4);
    }
}

fn main() -> Result<(), Failure> {
    let world = World {
        pool: ShardPool::new(&LockManager::new(), "orders", SHARDS),
        shards: (0..SHARDS).map(|_| Shard::default()).collect(),
        refused: AtomicU64::new(0),
    };
    let signals: [Signals; 4] = Default::default();
    let mut owners = vec![None; SHARDS];
    thread::scope(|scope| {
        let (world, signals) = (&world, &signals);
        let start_worker = |worker: u64| {
            let signals = &signals[usize::try_from(worker).unwrap_or(0)];
            scope.spawn(move || work(world, worker, signals))
        };
        let run = |owners: &mut Vec<_>| -> Result<_, Failure> {
            let mut threads = vec![start_worker(1), start_worker(2)];
            until_even(&world.pool, &[1, 2], owners)?;
            threads.push(start_worker(3));
            until_even(&world.pool, &[1, 2, 3], owners)?;
            signals[1].die.store(true, Ordering::Relaxed);
            until_even(&world.pool, &[2, 3], owners)?;
            signals[2].leave.store(true, Ordering::Relaxed);
            until_even(&world.pool, &[3], owners)?;
            Ok(threads)
        };
        let ran = run(&mut owners);
        // The threads have to end, even after an error.
        for signals in signals {
            signals.leave.store(true, Ordering::Relaxed);
        }
        for thread in ran? {
            thread.join().expect("no panic")?;
        }
        Ok::<_, Failure>(())
    })?;
    let writes: Vec<_> = world.shards.into_iter().map(Shard::into_inner).collect();
    let refused = world.refused.into_inner();
    println!("writes to each shard: {writes:?}, refused: {refused}");
    if writes.contains(&0) || !world.pool.members()?.is_empty() {
        return Err("a shard was never written, or a member is left".into());
    }
    Ok(())
}
