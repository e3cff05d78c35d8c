//! A node hands over all its shards, 200 or 2,000, and gets them back. Ten times the shards should
//! take ten times as long. Each shard has a space with one lock.

use std::time::Instant;

use tenure::node::{Routing, Span};
use tenure::{Mode, Node, Transaction};
use tenure_harness::measure::waited;
use tenure_harness::nodes::{self, OWNER, TTL};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Trial, take_turns};

const BY_CALLER: Routing = Routing::Caller { slots: 2_000 };
const COLUMNS: [&str; 3] = ["200, ms", "2,000, ms", "multiple"];

#[derive(Clone, Copy)]
struct Case {
    routing: Routing,
    is_indexed: bool,
    /// So many shards freeze and close together.
    at_once: usize,
}

pub(super) fn run(plan: &Plan, runs: Option<u64>) {
    let mut table = Table::new(plan, "lasting locks, shards with a space each", &COLUMNS);
    for (label, routing) in [("Caller", BY_CALLER), ("Ranges", Routing::Ranges)] {
        for (way, is_indexed, at_once) in [
            ("all at once", false, usize::MAX),
            ("one by one", false, 1),
            ("one by one, index_shards", true, 1),
        ] {
            let case = Case {
                routing,
                is_indexed,
                at_once,
            };
            let name = format!("{label}, {way}");
            if table.wants(&name) {
                let trials = plan.size([200, 2_000], [2, 20]).map(|shards| {
                    Trial::new("tenure", Kind::Tenure, move |_| {
                        vec![("ms", case.hand_over(shards))]
                    })
                });
                let tracks = take_turns(trials, plan.size(runs.unwrap_or(plan.rounds(9)), 1));
                table.print(&name, &tracks[0].beside(&tracks[1], "ms"), Target::None);
            }
        }
    }
}

impl Case {
    fn node(self) -> Node {
        let mut builder = nodes::builder(self.routing);
        if self.is_indexed {
            builder = builder.index_shards();
        }
        builder.build().expect("valid settings")
    }

    fn span(self, shard: u32) -> Span {
        let bound = |shard| u64::from(shard).to_be_bytes();
        match self.routing {
            Routing::Ranges => Span::keys(bound(shard), bound(shard + 1)),
            _ => shard.into(),
        }
    }

    /// The milliseconds of one way, without those that the thread has waited for a processor.
    fn hand_over(self, shards: u32) -> f64 {
        let (home, other) = (self.node(), self.node());
        let spans: Vec<_> = (0..shards).map(|shard| self.span(shard)).collect();
        for span in &spans {
            home.open(span, 1).expect("a new shard");
        }
        let _guards = spaces(&home, shards);
        let (locks, start, waited_before) = (home.len(), Instant::now(), waited());
        for (from, to, epoch) in [(&home, &other, 2), (&other, &home, 3)] {
            for spans in spans.chunks(self.at_once) {
                from.freeze_all(spans).expect("open");
                for span in spans {
                    let export = from.export(span, epoch).expect("frozen");
                    to.import(&export, epoch).expect("a new epoch");
                }
                from.close_all(spans).expect("frozen");
            }
        }
        let time = start
            .elapsed()
            .saturating_sub(waited().saturating_sub(waited_before));
        assert_eq!(home.len(), locks);
        time.as_secs_f64() * 1e3 / 2.0
    }
}

fn spaces(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    let lock = |shard| {
        let position = u64::from(shard);
        let space = match node.routing() {
            Routing::Ranges => node.space(position),
            _ => node.space(node.shard(shard).key("index")),
        };
        let mut transaction = node.transaction(OWNER, TTL);
        let locked = transaction.try_lock_at(&space, position, Mode::Exclusive);
        locked.expect("free");
        transaction
    };
    (0..shards).map(lock).collect()
}
