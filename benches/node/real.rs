//! The headline: five calls under each routing, on a node as a database has it, beside the peer.

mod peers;
mod plot;
mod rows;

use std::sync::Arc;

use tenure::node::Routing;
use tenure::{KeyHash, LockManager};
use tenure_benches::measure::{Kind, Lane};

use crate::plan::Target::{self, AtLeast};
use crate::plan::{Plan, Table};
use crate::rounds::{COLUMNS, compare, geometric_mean};
use rows::{ROUTINGS, RealNode, Row};

/// A name, a call, and the target for the peer's time over that of `tenure`.
type Case = (&'static str, Row, Target);

const WORST: Target = AtLeast(0.6);

/// With 10,000 leases out.
const CASES: [Case; 4] = [
    ("pair", Row::Pair, AtLeast(1.0)),
    ("transaction", Row::Transaction, AtLeast(1.0)),
    ("refusal", Row::Refusal, WORST),
    ("renewal by token", Row::Renewal, WORST),
];

const LARGE: [Case; 1] = [("pair, a million out", Row::Pair, WORST)];

/// Under `Ranges`. They don't count for the mean.
const BY_DEFAULT: [Case; 2] = [
    ("pair, SipHash", Row::Pair, AtLeast(0.75)),
    ("transaction, SipHash", Row::Transaction, AtLeast(0.75)),
];

/// The ratio of a case under a routing.
struct Ratio {
    routing: &'static str,
    case: &'static str,
    value: f64,
}

pub(crate) fn run(plan: &Plan) {
    let (usual, large) = if plan.test {
        (100, 1_000)
    } else {
        (10_000, 1_000_000)
    };
    let mut panels = vec![];
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let name = format!("real node, {label}");
        let (mut table, mut ratios) = (Table::new(plan, &name, COLUMNS), vec![]);
        let mut measure = |routing, hash, out, cases: &[Case]| {
            measure(plan, &mut table, threads, (routing, hash, out), cases)
        };
        for routing in ROUTINGS {
            ratios.extend(measure(routing, KeyHash::Xxh3, usual, &CASES));
            ratios.extend(measure(routing, KeyHash::Xxh3, large, &LARGE));
        }
        measure(ROUTINGS[2], KeyHash::SipHash, usual, &BY_DEFAULT);
        if ratios.len() == ROUTINGS.len() * (CASES.len() + LARGE.len()) {
            let mean = geometric_mean(ratios.iter().map(|ratio| ratio.value));
            table.print("geometric mean, without SipHash", &[mean], AtLeast(1.0));
            panels.push((label, ratios));
        }
    }
    if let Some(path) = plan.plot.as_ref().filter(|_| !panels.is_empty()) {
        plot::write(path, &panels).expect("the plot can be written");
    }
}

/// Measures and prints the cases that are wanted, on one node with so many leases `out`.
fn measure(
    plan: &Plan,
    table: &mut Table<'_>,
    threads: u64,
    ((name, routing), hash, out): ((&'static str, Routing), KeyHash, usize),
    cases: &[Case],
) -> Vec<Ratio> {
    let (mut contenders, mut ratios) = (None, vec![]);
    for &(case, row, target) in cases {
        let label = format!("{name}, {case}");
        if !table.wants(&label) {
            continue;
        }
        let (tenure, peer) = contenders.get_or_insert_with(|| {
            let tenure = match routing {
                Routing::Caller { .. } => lanes::<true>(routing, hash, out),
                _ => lanes::<false>(routing, hash, out),
            };
            (tenure, peers::lanes(routing, out))
        });
        let figures = compare(plan, &label, &[tenure(row), peer(row)], threads);
        table.print(&label, &figures, target);
        ratios.push(Ratio {
            routing: name,
            case,
            value: figures[2],
        });
    }
    ratios
}

/// One node, as a contender for each row.
fn lanes<const BY_CALLER: bool>(
    routing: Routing,
    hash: KeyHash,
    out: usize,
) -> Box<dyn Fn(Row) -> Lane<'static>> {
    let locks = LockManager::builder().key_hash(hash);
    let node = Arc::new(RealNode::<BY_CALLER>::new(routing, locks, out));
    Box::new(move |row| {
        let node = Arc::clone(&node);
        Lane {
            name: "tenure",
            kind: Kind::Tenure,
            run: Box::new(move |seat| node.repeat(row, seat)),
        }
    })
}
