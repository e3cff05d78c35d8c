//! The costs of locks that last their TTL and move with their shards: of a term, a freeze, a move,
//! and the index by shard.

mod apart;
mod many_shards;
mod shard_move;
mod spread;

use std::time::Duration;

use tenure::Node;
use tenure::node::{NodeBuilder, Routing};
use tenure_harness::measure::{Lane, Meter};
use tenure_harness::nodes::{self, Long, Name, SHARDS, shard_of, ten};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};

pub(crate) use self::apart::run_if_child;

const BY_CALLER: Routing = Routing::Caller { slots: SHARDS };
/// Much shorter than the TTL, as in a cluster.
const TERM: Duration = Duration::from_secs(10);

pub(crate) fn run(plan: &Plan, runs: Option<u64>) {
    apart::join(plan, runs);
    apart::spread(plan, runs);
    terms(plan);
    apart::freeze(plan);
    shard_move::run(plan);
    many_shards::run(plan, runs);
    index(plan);
}

fn terms(plan: &Plan) {
    let columns = ["without, ns", "with, ns", "multiple"];
    let mut table = Table::new(plan, "lasting locks, transaction of 10", &columns);
    let mut row = |name: &str, option: fn(NodeBuilder) -> NodeBuilder, extend: fn(&Node)| {
        if table.wants(name) {
            let without = nodes::by_caller(SHARDS);
            let with = nodes::of_slots(option(nodes::builder(BY_CALLER)), SHARDS);
            let lanes = [lane(&without, |_| (), ten), lane(&with, extend, ten)];
            let figures = plan.compare(name, &lanes, 1, Pace::USUAL);
            table.print(name, &figures, Target::AtMost(1.1));
        }
    };
    row("a term of the node", NodeBuilder::with_term, |node| {
        node.extend_term(node.precise_now().saturating_add(TERM));
    });
    row(
        "a term of each shard",
        NodeBuilder::with_shard_terms,
        |node| {
            let until = node.precise_now().saturating_add(TERM);
            for shard in 0..SHARDS {
                node.extend_shard_term(shard, until).expect("open");
            }
        },
    );
}

fn index(plan: &Plan) {
    let columns = ["without, ns", "with, ns", "multiple"];
    let mut table = Table::new(plan, "lasting locks, cost of index_shards", &columns);
    let by_caller = |node: &Node, key| nodes::pair_in(node, shard_of(key, SHARDS), key);
    index_row(plan, &mut table, "pair, Caller", BY_CALLER, by_caller);
    let (name, routing) = ("pair, Hashed", Routing::Hashed { slots: SHARDS });
    index_row(plan, &mut table, name, routing, |node, key| key.pair(node));
    let (name, routing) = ("pair, Ranges, 40-byte keys", Routing::Ranges);
    index_row(plan, &mut table, name, routing, |node, key| {
        Long::of(key).pair(node)
    });
    index_row(plan, &mut table, "ten locks, Caller", BY_CALLER, ten);
}

fn index_row(
    plan: &Plan,
    table: &mut Table<'_>,
    name: &str,
    routing: Routing,
    operation: impl Fn(&Node, u64) -> bool + Copy + Sync,
) {
    if !table.wants(name) {
        return;
    }
    let builders = [
        nodes::builder(routing),
        nodes::builder(routing).index_shards(),
    ];
    let nodes = builders.map(|builder| match routing {
        Routing::Ranges => nodes::in_ranges::<Long>(builder, SHARDS),
        _ => nodes::of_slots(builder, SHARDS),
    });
    let lanes = nodes.each_ref().map(|node| lane(node, |_| (), operation));
    let figures = plan.compare(name, &lanes, 1, Pace::USUAL);
    table.print(name, &figures, Target::None);
}

/// A contender that runs `prepare` before each round, and then `operation` on random numbers.
fn lane<'n>(
    node: &'n Node,
    prepare: fn(&Node),
    operation: impl Fn(&Node, u64) -> bool + Sync + 'n,
) -> Lane<'n> {
    Lane::tenure(move |seat| {
        prepare(node);
        let mut numbers = seat.numbers();
        seat.measure(|| operation(node, numbers.draw()))
    })
}
