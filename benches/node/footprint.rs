//! The threads of a node, and the memory of an idle shard, as Linux reports them for this process.
//!
//! A shard's memory is the growth of the resident memory by a whole node, divided by its shards.
//! The first node also pays for the thread of the clock, which all nodes share.

use std::fs;

use tenure::Node;
use tenure_harness::measure::Numbers;
use tenure_harness::nodes::{self, Long, Name, shard_of};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};

const SHARDS: u32 = 10_000;

/// The reason for a row without figures, if there is no [`usage`].
pub(crate) const NO_STATUS: &str = "there is no /proc/self/status";

pub(crate) fn run(plan: &Plan) {
    let name = format!("idle node of {SHARDS} shards");
    if !plan.wants(&name) {
        return;
    }
    let table = &mut Table::new(plan, &name, &["value"]);
    if usage().is_none() {
        return table.skip("all rows", NO_STATUS);
    }
    // All are kept, so that none reuses the memory of another.
    let _nodes = [
        weigh(table, "Caller", nodes::by_caller, |node, key| {
            nodes::pair_in(node, shard_of(key, SHARDS), key)
        }),
        weigh(table, "Hashed", nodes::hashed, |node, key| key.pair(node)),
        weigh(
            table,
            "Ranges, 40-byte keys",
            nodes::of_ranges::<Long>,
            |node, key| Long::of(key).pair(node),
        ),
    ];
}

/// Builds a node, uses its shards, and prints what the process has grown by.
fn weigh(
    table: &mut Table<'_>,
    name: &str,
    build: fn(u32) -> Node,
    pair: fn(&Node, u64) -> bool,
) -> Node {
    let before = usage();
    let node = build(SHARDS);
    let mut numbers = Numbers::new(0, 0);
    assert!((0..4 * SHARDS).all(|_| pair(&node, numbers.draw())));
    let (before, after) = before.zip(usage()).expect("read before");
    let threads = after.threads - before.threads;
    table.print(&format!("{name}: threads"), &[threads], Target::AtMost(4.0));
    let bytes = (after.kibibytes - before.kibibytes) * 1024.0 / f64::from(SHARDS);
    table.print(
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
