//! A shard of 100 leases moves back and forth between two nodes: freeze, export, import and close. Both nodes hold 10,000
//! other leases, or a million.

use std::sync::atomic::{AtomicU64, Ordering};

use tenure::Node;
use tenure::node::{Routing, Span};
use tenure_benches::measure::{Budget, Kind, Lane, interleave};

use crate::nodes::{self, Long, Name, OWNER, TTL};
use crate::plan::{Plan, Table, Target};
use crate::rounds::Calm;

const LEASES: u64 = 100;
/// The numbers of the keys that move begin here.
const MOVING: u64 = 1 << 63;

pub(super) fn run(plan: &Plan) {
    let columns = ["10,000, µs", "million, µs", "multiple"];
    let mut table = Table::new(plan, "lasting locks, move of 100 beside others", columns);
    let (others, rounds) = if plan.test {
        ([10, 1_000], 1)
    } else {
        ([10_000, 1_000_000], 31)
    };
    let routings = [
        ("Caller", Routing::Caller { slots: 2 }),
        ("Ranges, 40-byte keys", Routing::Ranges),
    ];
    for (label, routing) in routings {
        for (index, is_indexed, moves, target) in [
            ("index_shards", true, 20, Target::AtMost(3.0)),
            ("no index", false, 2, Target::None),
        ] {
            let name = format!("{label}, {index}");
            if table.wants(&name) {
                let lanes = others.map(|others| lane(routing, is_indexed, others));
                let tracks = interleave(&lanes, 1, rounds, Budget::Operations(moves));
                let [few, many, multiple] =
                    Calm::new(&name, &tracks).compare(&tracks[0], &tracks[1]);
                table.print(&name, &[few / 1e3, many / 1e3, multiple], target);
            }
        }
    }
}

fn lane(routing: Routing, is_indexed: bool, others: u64) -> Lane<'static> {
    let (staying, moving) = if routing == Routing::Ranges {
        let bound = Long::of(MOVING);
        (Span::keys("", bound), Span::keys(bound, ""))
    } else {
        (Span::from(0), Span::from(1))
    };
    let nodes = [(); 2].map(|()| {
        let mut builder = nodes::builder(routing);
        if is_indexed {
            builder = builder.index_shards();
        }
        let node = builder.build().expect("valid settings");
        fill(&node, &staying, 0..others);
        node
    });
    fill(&nodes[0], &moving, MOVING..MOVING + LEASES);
    let done = AtomicU64::new(0);
    Lane {
        name: "tenure",
        kind: Kind::Tenure,
        run: Box::new(move |seat| {
            seat.measure(|| {
                let done = done.fetch_add(1, Ordering::Relaxed);
                let (from, to) = (&nodes[done as usize % 2], &nodes[1 - done as usize % 2]);
                from.freeze(&moving).expect("open");
                let export = from.export(&moving, done + 2).expect("frozen");
                to.import(&export, done + 2).expect("a new epoch");
                from.close(&moving).expect("frozen");
                to.len() as u64 == others + LEASES
            })
        }),
    }
}

/// Opens a shard with leases on the keys of these numbers.
fn fill(node: &Node, span: &Span, numbers: std::ops::Range<u64>) {
    node.open(span, 1).expect("a new shard");
    let shard = node.shard(span);
    for number in numbers {
        let lease = shard.try_acquire(Long::of(number).as_slice(), OWNER, TTL);
        lease.expect("free").detach();
    }
}
