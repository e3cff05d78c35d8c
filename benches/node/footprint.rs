//! The threads of a node, and the memory of an idle shard, as Linux reports them for this process.
//!
//! A shard's memory is the growth of the resident memory by a whole node, divided by its shards. The first node
//! also pays for the thread of the clock, which all nodes share.

use std::fs;

use tenure::Node;

use crate::nodes::{self, Long, Name, Numbers, shard_of};
use crate::plan::{Plan, Target, print_head, print_row};

const SHARDS: u32 = 10_000;

pub(crate) fn run(plan: &Plan) {
    let table = format!("idle node of {SHARDS} shards");
    if !plan.wants(&table) {
        return;
    }
    if usage().is_none() {
        println!("\n{table}: not measured, because there is no /proc/self/status");
        return;
    }
    print_head(&table, [""; 3]);
    // All are kept, so that none reuses the memory of another.
    let _nodes = [
        weigh("Caller", nodes::by_caller, |node, key| {
            nodes::pair_in(node, shard_of(key, SHARDS), key)
        }),
        weigh("Hashed", nodes::hashed, |node, key| key.pair(node)),
        weigh(
            "Ranges, 40-byte keys",
            nodes::of_ranges::<Long>,
            |node, key| Long::of(key).pair(node),
        ),
    ];
}

/// Builds a node, uses its shards, and prints what the process has grown by.
fn weigh(name: &str, build: fn(u32) -> Node, pair: fn(&Node, u64) -> bool) -> Node {
    let before = usage();
    let node = build(SHARDS);
    let mut numbers = Numbers::new(0, 0);
    assert!((0..4 * SHARDS).all(|_| pair(&node, numbers.draw())));
    let (before, after) = before.zip(usage()).expect("read before");
    let threads = after.threads - before.threads;
    print_row(&format!("{name}: threads"), &[threads], Target::AtMost(4.0));
    let bytes = (after.kibibytes - before.kibibytes) * 1024.0 / f64::from(SHARDS);
    print_row(
        &format!("{name}: bytes a shard"),
        &[bytes],
        Target::AtMost(1024.0),
    );
    node
}

pub(crate) struct Usage {
    threads: f64,
    /// Resident, without the pages of the program's code.
    pub(crate) kibibytes: f64,
}

pub(crate) fn usage() -> Option<Usage> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    Some(Usage {
        threads: field("Threads:")?,
        kibibytes: field("RssAnon:")?,
    })
}
