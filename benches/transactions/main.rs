//! Compares the [transactions](tenure::Transaction) of `tenure` with other lock tables: row locks that are taken one
//! by one, each shared or exclusive, and released together.
//!
//! ```text
//! cargo bench -p tenure-benches --bench transactions                         everything, as Markdown tables
//! cargo bench -p tenure-benches --bench transactions -- -w zipf/2t -c mutex  some rows, some contenders
//! cargo bench -p tenure-benches --bench transactions -- --test               each row once, unmeasured
//! ```
//!
//! `--markdown results/transactions.md` also replaces the recorded results. The path is relative to benches/.
//!
//! With `--features rocksdb` it needs the system's library, as `versus` does. The contenders take turns, and a ratio is
//! the median of the ratios within a round: see [`tenure_benches::measure`].
//!
//! A refused lock aborts its transaction, and the thread goes on with the next one. The time of aborted transactions
//! counts, their locks don't. The keys of a transaction differ.
//!
//! Every contender but `tenure` does less than it, which is in their favour:
//!
//! | contender | it has no | against it |
//! |---|---|---|
//! | sharded mutex | waiting, expiry by itself; it reads no clock at the end | |
//! | lock-db | tokens, deadlines, clock | `release_all` locks each shard of the table, 16 or more |
//! | lockable | tokens, deadlines, clock, shared locks | all keys are in one map, behind one mutex |
//! | rocksdb | tokens | it keeps the writes, reads the rows of shared locks, and refuses a lock beside a busy one |
//!
//! `lockable` is left out of rows with shared locks.

// Counts become ratios here; none of them comes near 2^52.
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss)]

mod contenders;
#[path = "../versus/report/format.rs"]
#[allow(dead_code)]
mod format;
mod honesty;
#[path = "../versus/report/machine.rs"]
mod machine;
#[cfg(feature = "rocksdb")]
mod rocksdb;
#[path = "../versus/rows.rs"]
#[allow(dead_code)]
mod rows;
#[path = "../versus/report/sections.rs"]
#[allow(dead_code)]
mod sections;
mod sharded;
#[path = "../versus/contenders/time.rs"]
#[allow(dead_code)]
mod time;
mod workload;

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use clap::Parser;
use tenure_benches::measure::{Budget, interleave};

use machine::Run;
use rows::{NS, Row, SUCCEEDED, series_of};
use sections::{Column, Section};
use workload::{P99, Workload};

/// The share of transactions that met a refusal.
const ABORTED: &str = "aborted_percent";

/// Names, numbers of locks, and how many percent of them are shared.
const TRANSACTIONS: [(&str, u32, u32); 11] = [
    ("shared pair", 1, 100),
    ("2, 0%", 2, 0),
    ("2, 50%", 2, 50),
    ("2, 90%", 2, 90),
    ("10, 0%", 10, 0),
    ("10, 50%", 10, 50),
    ("7 S + 3 X", 10, 70),
    ("10, 90%", 10, 90),
    ("100, 0%", 100, 0),
    ("100, 50%", 100, 50),
    ("100, 90%", 100, 90),
];

/// Compares transactions of row locks, in one process and in turns.
#[derive(Debug, Parser)]
#[command(name = "transactions", version)]
struct Options {
    /// Only rows whose name contains one of these ("zipf", "uniform/2t", "/10, 50%").
    #[arg(short, long = "workload", value_name = "NAME")]
    workloads: Vec<String>,

    /// Only contenders whose name contains one of these; tenure is always there.
    #[arg(short, long = "contender", value_name = "NAME")]
    contenders: Vec<String>,

    /// Seconds for each row, divided among the contenders and rounds. Disturbed turns are repeated, and take longer.
    #[arg(short, long, default_value_t = 0.25)]
    seconds: f64,

    /// Also write the tables to that Markdown file, which is replaced.
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,

    /// Run each row once, small: shows that it works, measures nothing.
    #[arg(long)]
    test: bool,

    /// Cargo passes it.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> io::Result<()> {
    let mut options = Options::parse();
    options.test |= !options.bench;
    let mut report = Run::this().markdown();
    report += "\nColumns: locks of a transaction, and how many of them are shared.\n";
    print!("{report}");
    for (spread, exponent) in [("uniform", 0.0), ("zipf", 1.0)] {
        for threads in [1, 2] {
            let group = format!("{spread}/{threads}t");
            let mut rows = vec![];
            for (transaction, locks, shared) in TRANSACTIONS {
                let name = format!("{group}/{transaction}");
                if matches(&options.workloads, &name) {
                    let workload = Workload::new(locks, shared, exponent);
                    rows.push(measure(&name, &workload, threads, &options));
                }
            }
            let tables = tables(&group, &rows);
            print!("{tables}");
            report += &tables;
        }
    }
    match &options.markdown {
        Some(file) => fs::write(file, report),
        None => Ok(()),
    }
}

fn matches(wanted: &[String], name: &str) -> bool {
    wanted.is_empty() || wanted.iter().any(|one| name.contains(one.as_str()))
}

fn measure(name: &str, workload: &Workload, threads: u64, options: &Options) -> Row {
    const ROUNDS: u64 = 21;
    eprintln!("Measuring {name}");
    let mut lanes = contenders::lanes(workload);
    lanes.retain(|lane| lane.name == contenders::TENURE || matches(&options.contenders, lane.name));
    let (rounds, budget) = if options.test {
        (1, Budget::Operations(1_000))
    } else {
        let turns = ROUNDS as f64 * lanes.len() as f64;
        let slice = Duration::from_secs_f64(options.seconds / turns);
        (ROUNDS, Budget::Time(slice))
    };
    let mut series = series_of(&interleave(&lanes, threads, rounds, budget));
    series.extend(workload.late(&lanes));
    let mut row = Row::new(name, "a lock of a transaction", &series);
    for entry in row.entries.iter_mut().filter(|entry| entry.metric != NS) {
        entry.to_tenure = None;
        if entry.metric == SUCCEEDED {
            (entry.metric, entry.median) = (ABORTED, 100.0 - entry.median);
        }
    }
    row
}

/// A table for each metric, with a column for each row and a line for each contender.
fn tables(group: &str, rows: &[Row]) -> String {
    let metrics = [
        (NS, "nanoseconds a lock (times as long as tenure)"),
        (P99, "99th percentile of a transaction, nanoseconds a lock"),
        (ABORTED, "aborted transactions, %"),
    ];
    let mut tables = vec![];
    for (metric, title) in metrics {
        let columns = rows.iter().map(|row| Column {
            head: row.name[group.len() + 1..].to_owned(),
            row,
            metric,
        });
        let section = Section {
            name: format!("{group}: {title}"),
            columns: columns.collect(),
        };
        let aborted = |row: &Row| row.of_metric(ABORTED).any(|entry| entry.median > 0.0);
        if rows.is_empty() || (metric == ABORTED && !rows.iter().any(aborted)) {
            continue;
        }
        let heads = section.columns.iter().map(|column| column.head.as_str());
        let heads: Vec<&str> = [""].into_iter().chain(heads).collect();
        let table = format::table(&heads, &section.lines());
        tables.push(format!("\n### {}\n\n{table}", section.name));
    }
    tables.concat()
}
