//! A node hands over all its shards, 200 or 2,000, and gets them back. Ten times the shards should take ten times as long,
//! whichever holders their locks have.

use std::time::{Duration, Instant};

use tenure::node::{Routing, Span};
use tenure::{HolderId, Key, Mode, Node, Transaction};
use tenure_benches::measure::statistics::quantile;
use tenure_benches::measure::waited;

use crate::nodes::{self, OWNER, TTL};
use crate::plan::{Plan, Table, Target};

const BY_CALLER: Routing = Routing::Caller { slots: 2_000 };
const COLUMNS: [&str; 3] = ["200, ms", "2,000, ms", "multiple"];
const KEYS_A_SHARD: u64 = 10;

/// Takes locks in so many shards, and returns their guards.
type Fill = fn(&Node, u32) -> Vec<Transaction<'_>>;

#[derive(Clone, Copy)]
struct Case {
    routing: Routing,
    is_indexed: bool,
    /// So many shards freeze and close together.
    at_once: usize,
    fill: Fill,
    /// The guards send a heartbeat after the first way, which is not answered.
    has_calls: bool,
}

pub(super) fn run(plan: &Plan) {
    let mut table = Table::new(plan, "lasting locks, shards with a space each", COLUMNS);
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
                ..Case::of(spaces)
            };
            case.print(plan, &mut table, &format!("{label}, {way}"));
        }
    }
    let mut table = Table::new(plan, "lasting locks, holders in all shards", COLUMNS);
    for (name, case) in [
        ("one transaction", Case::of(guard)),
        (
            "the same with unanswered calls",
            Case {
                has_calls: true,
                ..Case::of(guard)
            },
        ),
        ("one transaction with auto_renew", Case::of(renewed)),
        ("one transaction by id", Case::of(by_id)),
        ("the same after a rollback", Case::of(rolled_back)),
        ("one session by id", Case::of(session)),
        (
            "a transaction for each key, one owner",
            Case::of(of_one_owner),
        ),
    ] {
        case.print(plan, &mut table, name);
    }
}

impl Case {
    fn of(fill: Fill) -> Self {
        Self {
            routing: BY_CALLER,
            is_indexed: false,
            at_once: usize::MAX,
            fill,
            has_calls: false,
        }
    }

    fn print(self, plan: &Plan, table: &mut Table<'_>, name: &str) {
        if !table.wants(name) {
            return;
        }
        let (sizes, rounds) = if plan.test {
            ([2, 20], 1)
        } else {
            ([200, 2_000], plan.runs.unwrap_or(9))
        };
        let round = |_| sizes.map(|shards| self.hand_over(shards));
        let times: Vec<_> = (0..rounds).map(round).collect();
        let median =
            |of: fn(&[f64; 2]) -> f64| quantile(&times.iter().map(of).collect::<Vec<_>>(), 0.5);
        let figures = [
            median(|[few, _]| *few),
            median(|[_, many]| *many),
            median(|[few, many]| many / few),
        ];
        table.print(name, &figures, Target::None);
    }

    fn node(self) -> Node {
        let mut builder = nodes::builder(self.routing);
        if self.is_indexed {
            builder = builder.index_shards();
        }
        let node = builder.build().expect("valid settings");
        node.forward_with(Duration::ZERO, drop);
        node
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
        let guards = (self.fill)(&home, shards);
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
            for guard in guards.iter().filter(|_| self.has_calls) {
                assert_eq!(guard.keep_alive().is_ok(), other.is_empty());
            }
        }
        let time = start
            .elapsed()
            .saturating_sub(waited().saturating_sub(waited_before));
        assert_eq!(home.len(), locks);
        time.as_secs_f64() * 1e3 / 2.0
    }
}

/// Each shard has a space with one lock.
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

fn keys(node: &Node, shards: u32) -> impl Iterator<Item = Key> {
    (0..shards).flat_map(move |shard| (0..KEYS_A_SHARD).map(move |row| node.shard(shard).key(row)))
}

fn holding(
    mut transaction: Transaction<'_>,
    keys: impl IntoIterator<Item = Key>,
) -> Transaction<'_> {
    for key in keys {
        transaction.try_lock(key, Mode::Exclusive).expect("free");
    }
    transaction
}

fn guard(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    vec![holding(
        node.transaction(OWNER, TTL).with_age(1),
        keys(node, shards),
    )]
}

fn renewed(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    vec![holding(
        node.transaction(OWNER, TTL).auto_renew(10 * TTL),
        keys(node, shards),
    )]
}

fn of_one_owner(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    let begin = |(age, key)| holding(node.transaction(OWNER, TTL).with_age(age), [key]);
    (0..).zip(keys(node, shards)).map(begin).collect()
}

/// Every other lock is of step 1.
fn by_id(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    for (number, key) in (0..).zip(keys(node, shards)) {
        let part = node
            .transaction_by_id(HolderId::new(OWNER, 1), TTL)
            .at_step(number % 2);
        part.try_lock(key, Mode::Exclusive).expect("free");
    }
    vec![]
}

fn rolled_back(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    let guards = by_id(node, shards);
    let part = node.transaction_by_id(HolderId::new(OWNER, 1), TTL);
    part.rollback(1..2).wait().expect("it runs");
    guards
}

fn session(node: &Node, shards: u32) -> Vec<Transaction<'_>> {
    let session = node
        .session_by_id(HolderId::new(OWNER, 1), TTL)
        .expect("there is room");
    for key in keys(node, shards) {
        session.try_acquire(key).expect("free").detach();
    }
    vec![]
}
