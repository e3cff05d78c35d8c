//! A shard of 100 leases moves back and forth between two nodes: freeze, export, import and close.
//! Both nodes hold 10,000 other leases, or a million.

use std::sync::atomic::{AtomicU64, Ordering};

use tenure::Node;
use tenure::node::{Routing, Span};
use tenure_harness::measure::{Budget, Lane};
use tenure_harness::nodes::{self, Long, Name, OWNER, TTL};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};

const LEASES: u64 = 100;
/// The numbers of the keys that move begin here.
const MOVING: u64 = 1 << 63;

pub(super) fn run(plan: &Plan) {
    let columns = ["10,000, µs", "million, µs", "multiple"];
    let mut table = Table::new(plan, "lasting locks, move of 100 beside others", &columns);
    let others = plan.size([10_000, 1_000_000], [10, 1_000]);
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
                let pace = Pace(31, Budget::Operations(moves));
                let [few, many, multiple] = plan.compare(&name, &lanes, 1, pace);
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
    Lane::tenure(move |seat| {
        seat.measure(|| {
            let done = done.fetch_add(1, Ordering::Relaxed);
            let (from, to) = (&nodes[done as usize % 2], &nodes[1 - done as usize % 2]);
            from.freeze(&moving).expect("open");
            let export = from.export(&moving, done + 2).expect("frozen");
            to.import(&export, done + 2).expect("a new epoch");
            from.close(&moving).expect("frozen");
            to.len() as u64 == others + LEASES
        })
    })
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
