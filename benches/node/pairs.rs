//! An acquisition and its release, each pair with a new key on a random shard, beside the baseline.

use tenure::LockManager;
use tenure::node::Routing;

use tenure_harness::baseline::{self, Baseline, UNLIMITED};
use tenure_harness::measure::{Lane, Meter, NS};
use tenure_harness::nodes::{self, Long, Name, OWNER, TTL, shard_of};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Track};

/// A number of shards, and the target for the ratio to the baseline there.
type Size = (u32, Target);

const FASTER: Target = Target::AtLeast(1.3);

const WITH_TARGETS: [Size; 5] = [
    (1, Target::None),
    (16, FASTER),
    (256, FASTER),
    (4_096, FASTER),
    (10_000, Target::None),
];

const NO_TARGETS: [Size; 2] = [(16, Target::None), (4_096, Target::None)];

/// The target for the cost at the most shards, as a multiple of that at one.
const LEVEL: Target = Target::AtMost(1.3);

pub(crate) fn run(plan: &Plan) {
    compare(plan, "Caller", &WITH_TARGETS, |shards| {
        by_caller(shards, None)
    });
    compare(plan, "Hashed", &WITH_TARGETS, |shards| {
        let (node, baseline) = (nodes::hashed(shards), Baseline::<_>::new(shards, UNLIMITED));
        [
            lane(shards, Kind::Tenure, move |key| key.pair(&node)),
            lane(shards, Kind::Coarse, move |key| {
                baseline::released(baseline.acquire(baseline.by_hash(&key), &key))
            }),
        ]
    });
    compare(plan, "separate managers", &[(16, FASTER)], |shards| {
        let managers: Vec<_> = (0..shards).map(|_| LockManager::new()).collect();
        let pair = move |key| {
            let locks = &managers[shard_of(key, shards) as usize];
            nodes::released(locks.try_acquire(key, OWNER, TTL))
        };
        [
            lane(shards, Kind::Tenure, pair),
            baseline_by_caller(shards, UNLIMITED),
        ]
    });
    compare(plan, "Ranges, integer keys", &NO_TARGETS, ranges::<u64>);
    compare(plan, "Ranges, 40-byte keys", &NO_TARGETS, ranges::<Long>);
    let limited = |shards| by_caller(shards, Some(1_000));
    compare(plan, "Caller, max_leases_per_shard", &NO_TARGETS, limited);
}

fn by_caller(shards: u32, limit: Option<usize>) -> [Lane<'static>; 2] {
    let mut builder = nodes::builder(Routing::Caller { slots: shards });
    if let Some(limit) = limit {
        builder = builder.max_leases_per_shard(limit);
    }
    let node = nodes::of_slots(builder, shards);
    let pair = move |key| nodes::pair_in(&node, shard_of(key, shards), key);
    let baseline = baseline_by_caller(shards, limit.unwrap_or(UNLIMITED));
    [lane(shards, Kind::Tenure, pair), baseline]
}

fn baseline_by_caller(shards: u32, limit: usize) -> Lane<'static> {
    let baseline = Baseline::<_>::new(shards, limit);
    lane(shards, Kind::Coarse, move |key| {
        baseline::released(baseline.acquire(baseline.in_shard(shard_of(key, shards), &key), &key))
    })
}

fn ranges<K: Name + 'static>(shards: u32) -> [Lane<'static>; 2] {
    let (node, baseline) = (
        nodes::of_ranges::<K>(shards),
        Baseline::<K>::of_ranges(nodes::boundaries::<K>(shards)),
    );
    [
        lane(shards, Kind::Tenure, move |key| K::of(key).pair(&node)),
        lane(shards, Kind::Coarse, move |key| {
            let key = K::of(key);
            baseline::released(baseline.acquire(baseline.by_range(&key), &key))
        }),
    ]
}

/// A contender that makes a `pair` of each random number.
fn lane(shards: u32, kind: Kind, pair: impl Fn(u64) -> bool + Sync + 'static) -> Lane<'static> {
    Lane::new(
        if kind == Kind::Tenure {
            "tenure"
        } else {
            "baseline"
        },
        kind,
        move |seat| {
            let (pair, mut numbers) = (&pair, seat.numbers());
            // The usual warm-up is too short to bring thousands of the baseline's shards back into
            // the cache.
            let mut warm_up = 4 * shards;
            let mut next = move || pair(numbers.draw());
            while warm_up > 0 && next() {
                warm_up -= 1;
            }
            seat.measure(next)
        },
    )
}

/// Prints a table for one thread and one for two. `contenders` makes `tenure` and the baseline with
/// so many shards. All sizes take turns, so they can be compared with each other as well.
fn compare(
    plan: &Plan,
    name: &str,
    sizes: &[Size],
    contenders: impl Fn(u32) -> [Lane<'static>; 2],
) {
    let mut lanes = vec![];
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let table = format!("pair, {name}, {label}");
        if !plan.wants(&table) {
            continue;
        }
        if lanes.is_empty() {
            lanes.extend(sizes.iter().flat_map(|(shards, _)| contenders(*shards)));
        }
        let tracks = plan.measure(&table, &lanes, threads, Pace::USUAL);
        print(plan, &table, sizes, &tracks);
    }
}

fn print(plan: &Plan, name: &str, sizes: &[Size], tracks: &[Track]) {
    let mut table = Table::new(plan, name, &["tenure, ns", "baseline, ns", "ratio"]);
    let (pairs, _) = tracks.as_chunks();
    for ((shards, target), [tenure, baseline]) in sizes.iter().zip(pairs) {
        let figures = tenure.beside(baseline, NS);
        table.print(&format!("a random shard of {shards}"), &figures, *target);
    }
    if let ([(1, _), .., (most, _)], [[at_one, _], .., [at_most, _]]) = (sizes, pairs) {
        let name = format!("tenure's cost at {most} over its cost at 1");
        table.print(&name, &[at_most.ratio(at_one, NS)], LEVEL);
    }
}
