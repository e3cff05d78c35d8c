//! A node hands over all its shards, 200 or 2,000, and gets them back. Each has a space with one lock.

use std::time::Instant;

use tenure::Mode;
use tenure::node::{NodeBuilder, Routing, Span};
use tenure_benches::measure::statistics::quantile;
use tenure_benches::measure::waited;

use crate::nodes::{self, OWNER, TTL};
use crate::plan::{Plan, Table, Target};

pub(super) fn run(plan: &Plan) {
    let columns = ["200, ms", "2,000, ms", "multiple"];
    let mut table = Table::new(plan, "lasting locks, shards with a space each", columns);
    let (sizes, rounds) = if plan.test {
        ([2, 20], 1)
    } else {
        ([200, 2_000], 9)
    };
    for (label, routing) in [
        ("Caller", Routing::Caller { slots: 2_000 }),
        ("Ranges", Routing::Ranges),
    ] {
        for (way, is_indexed, at_once) in [
            ("all at once", false, usize::MAX),
            ("one by one", false, 1),
            ("one by one, index_shards", true, 1),
        ] {
            let name = format!("{label}, {way}");
            if !table.wants(&name) {
                continue;
            }
            let builder = || {
                let builder = nodes::builder(routing);
                if is_indexed {
                    builder.index_shards()
                } else {
                    builder
                }
            };
            let round = |_| sizes.map(|shards| hand_over(builder, shards, at_once));
            let times: Vec<_> = (0..rounds).map(round).collect();
            let median =
                |of: fn(&[f64; 2]) -> f64| quantile(&times.iter().map(of).collect::<Vec<_>>(), 0.5);
            let figures = [
                median(|it| it[0]),
                median(|it| it[1]),
                median(|it| it[1] / it[0]),
            ];
            table.print(&name, &figures, Target::None);
        }
    }
}

/// The milliseconds of one way, without those that the thread has waited for a processor. So many shards freeze and close `at_once`.
fn hand_over(builder: impl Fn() -> NodeBuilder, shards: u32, at_once: usize) -> f64 {
    let [from, to] = [(); 2].map(|()| builder().build().expect("valid settings"));
    let (mut spans, mut transactions) = (vec![], vec![]);
    for shard in 0..shards {
        let position = u64::from(shard);
        let (span, space) = match from.routing() {
            Routing::Ranges => {
                let span = Span::keys(position.to_be_bytes(), (position + 1).to_be_bytes());
                (span, from.space(position))
            }
            _ => (shard.into(), from.space(from.shard(shard).key("index"))),
        };
        from.open(&span, 1).expect("a new shard");
        let mut transaction = from.transaction(OWNER, TTL);
        let locked = transaction.try_lock_at(&space, position, Mode::Exclusive);
        locked.expect("free");
        spans.push(span);
        transactions.push(transaction);
    }
    let (start, waited_before) = (Instant::now(), waited());
    for (from, to, epoch) in [(&from, &to, 2), (&to, &from, 3)] {
        for spans in spans.chunks(at_once) {
            from.freeze_all(spans).expect("open");
            for span in spans {
                let export = from.export(span, epoch).expect("frozen");
                to.import(&export, epoch).expect("a new epoch");
            }
            from.close_all(spans).expect("frozen");
        }
    }
    let waited = waited().saturating_sub(waited_before);
    let time = start.elapsed().saturating_sub(waited);
    assert_eq!(from.len(), spans.len());
    time.as_secs_f64() * 1e3 / 2.0
}
