//! The headline: five calls under each routing, on a node as a database has it, beside a contender.
//!
//! The node has 256 shards and an authority lease. Keys have 40 bytes, and 10,000 other leases are
//! held. There is a table for one thread and one for two, each with these rows under each routing:
//!
//! | row | one operation |
//! |---|---|
//! | `pair` | acquire a new key, and release it |
//! | `transaction` | an intention lock on a table, 10 new rows, and the commit |
//! | `refusal` | ask for a key that is held |
//! | `renewal by token` | renew a lease that is held |
//! | `pair, a million held` | a pair while a million leases are held |
//!
//! `tenure` hashes keys with `KeyHash::Xxh3`, except in the rows named `SipHash`, which have its
//! default. The geometric mean is printed when none of the 15 other rows is missing.
//!
//! A time is that of one operation of one thread. The ratio is the contender's time over that of
//! `tenure`. It is the median of the ratios within a round, so it need not equal the quotient of
//! the two times.

pub mod rows;

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;

use tenure::node::Routing;
use tenure::{KeyHash, LockManager};

use crate::baseline::routed::{BY_CALLER, BY_HASH, BY_RANGE, Routed};
use crate::check::{Abilities, TIMEOUT, check, check_leases};
use crate::contender::Contender;
use crate::measure::{Lane, Sample, Seat};
use crate::nodes::{Long, Name};
use crate::plan::{Pace, Plan, fail};
use crate::table::Table;
use crate::table::Target::{self, AtLeast};
use crate::turns::{Kind, geometric_mean};
use rows::{Loaded, ROUTINGS, Row};

/// A name, a call, and the target for the baseline's time over that of `tenure`.
type Case = (&'static str, Row, Target);

const WORST: Target = AtLeast(0.6);

/// With 10,000 leases held.
const CASES: [Case; 4] = [
    ("pair", Row::Pair, AtLeast(1.0)),
    ("transaction", Row::Transaction, AtLeast(1.0)),
    ("refusal", Row::Refusal, WORST),
    ("renewal by token", Row::Renewal, WORST),
];

const LARGE: [Case; 1] = [("pair, a million held", Row::Pair, WORST)];

/// Under `Ranges`. They don't count for the mean.
const BY_DEFAULT: [Case; 4] = [
    ("pair, SipHash", Row::Pair, AtLeast(0.75)),
    ("transaction, SipHash", Row::Transaction, AtLeast(0.75)),
    ("refusal, SipHash", Row::Refusal, Target::None),
    ("renewal by token, SipHash", Row::Renewal, Target::None),
];

/// The title of a complete table, and the name and ratio of each row that counts for its mean.
pub type Ratios = (String, Vec<(String, f64)>);

/// One thread's part of a slice of any row. The measured loop is inside of it.
type Rows = Box<dyn Fn(Row, Seat<'_>) -> Sample + Sync>;

/// Makes a contender with that routing and so many leases held.
type Enter<'e> = &'e dyn Fn(Routing, usize) -> (Rows, Abilities);

/// Measures `tenure` beside the tables that `new` makes, each after its check.
pub(crate) fn run<C: Contender>(plan: &Plan, name: &'static str, new: impl Fn(Routing) -> C) {
    // Also if the command line picks none of these rows.
    if !plan.list {
        drop(enter::<_, false>(name, || new(ROUTINGS[0].1), 0));
        match check_leases(new(ROUTINGS[0].1)) {
            Ok(true) => {}
            Ok(false) => eprintln!("note: the leases of {name} do not expire, which saves it work"),
            Err(fault) => fail(format!("{name} is not a correct lock table: {fault}")),
        }
    }
    tables(plan, name, &|routing, held| match routing {
        Routing::Caller { .. } => enter::<_, true>(name, || new(routing), held),
        _ => enter::<_, false>(name, || new(routing), held),
    });
}

/// Measures `tenure` beside the baseline.
pub fn run_baseline(plan: &Plan) -> Vec<Ratios> {
    let name = "baseline";
    tables(plan, name, &|routing, held| match routing {
        Routing::Hashed { .. } => enter::<_, false>(name, Routed::<BY_HASH>::new, held),
        Routing::Caller { .. } => enter::<_, true>(name, Routed::<BY_CALLER>::new, held),
        _ => enter::<_, false>(name, Routed::<BY_RANGE>::new, held),
    })
}

fn enter<C: Contender, const BY_CALLER: bool>(
    name: &str,
    new: impl Fn() -> C,
    held: usize,
) -> (Rows, Abilities) {
    let entered = check(new(), Long::of).and_then(|abilities| {
        let loaded = Loaded::<C, BY_CALLER>::new(new(), held);
        let loaded = loaded.ok_or("`acquire` refuses a free key when many others are held")?;
        Ok((boxed(loaded), abilities))
    });
    entered.unwrap_or_else(|fault| fail(format!("{name} is not a correct lock table: {fault}")))
}

fn boxed<C: Contender, const BY_CALLER: bool>(loaded: Loaded<C, BY_CALLER>) -> Rows {
    Box::new(move |row, seat| loaded.repeat(row, seat))
}

fn tenure(routing: Routing, hash: KeyHash, held: usize) -> Rows {
    let locks = LockManager::builder().key_hash(hash);
    match routing {
        Routing::Caller { .. } => boxed(Loaded::<_, true>::node(routing, locks, held)),
        _ => boxed(Loaded::<_, false>::node(routing, locks, held)),
    }
}

fn tables(plan: &Plan, name: &'static str, enter: Enter<'_>) -> Vec<Ratios> {
    let (usual, large) = plan.size((10_000, 1_000_000), (100, 1_000));
    let (column, mut complete) = (format!("{name}, ns"), vec![]);
    let columns = ["tenure, ns", &column, "ratio"];
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let mut table = Table::new(plan, &format!("real node, {label}"), &columns);
        // Measures and prints the cases that are wanted, on one node with so many leases `held`.
        let mut measure = |(prefix, routing), hash, held, cases: &[Case]| {
            let (mut contenders, mut ratios) = (None, vec![]);
            for &(case, row, target) in cases {
                let label = format!("{prefix}, {case}");
                if !table.wants(&label) {
                    continue;
                }
                let ((other, abilities), tenure) = &*contenders
                    .get_or_insert_with(|| (enter(routing, held), tenure(routing, hash, held)));
                if let Some(method) = missing_method(row, *abilities) {
                    table.skip(&label, &format!("it has no `{method}`"));
                    continue;
                }
                let lanes = [
                    Lane::tenure(|seat| tenure(row, seat)),
                    Lane::new(name, Kind::Product, |seat| other(row, seat)),
                ];
                let watchdog = watch(format!(
                    "a call of {name} does not return in the row \"{label}\""
                ));
                let figures = plan.compare(&label, &lanes, threads, Pace::BRIEF);
                drop(watchdog);
                table.print(&label, &figures, target);
                ratios.push((label, figures[2]));
            }
            ratios
        };
        let mut ratios = vec![];
        for routing in ROUTINGS {
            ratios.extend(measure(routing, KeyHash::Xxh3, usual, &CASES));
            ratios.extend(measure(routing, KeyHash::Xxh3, large, &LARGE));
        }
        measure(ROUTINGS[2], KeyHash::SipHash, usual, &BY_DEFAULT);
        if ratios.len() == ROUTINGS.len() * (CASES.len() + LARGE.len()) {
            let mean = geometric_mean(ratios.iter().map(|(_, ratio)| *ratio));
            table.print("geometric mean, without SipHash", &[mean], AtLeast(1.0));
            complete.push((label.to_owned(), ratios));
        }
    }
    complete
}

/// Ends the process with that fault, unless the result is dropped in time.
fn watch(fault: String) -> Sender<()> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        if receiver.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            fail(fault);
        }
    });
    sender
}

fn missing_method(row: Row, abilities: Abilities) -> Option<&'static str> {
    match row {
        Row::Transaction if !abilities.has_transactions => Some("transaction"),
        Row::Renewal if !abilities.renews => Some("renew"),
        _ => None,
    }
}
