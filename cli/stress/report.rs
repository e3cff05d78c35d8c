//! The report of any run: its figures as a table or as JSON, and its verdict.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use comfy_table::{CellAlignment, Table, presets};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::args::{Args, Scenario};
use super::tally::{Count, Tally};

pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default().bold();

/// The counts of every run with workers.
pub(super) const OF_LEASES: &[Count] = &[
    Count::Grants,
    Count::Refusals,
    Count::Renewals,
    Count::Releases,
    Count::LateReleases,
    Count::Pauses,
];
/// The counts that only `--mode transactions` has.
pub(super) const OF_TRANSACTIONS: &[Count] = &[
    Count::Deadlocks,
    Count::LostLocks,
    Count::PositionLocks,
    Count::RangeLocks,
    Count::EarlyUnlocks,
    Count::AbortsByHandle,
    Count::Restarts,
];

/// The figures of a run, in both forms. docs/stress.md explains each column.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) tally: Tally,
    /// The column for the first few violations in words.
    pub(super) details_key: &'static str,
    columns: Vec<(&'static str, Value)>,
    /// Tables and sentences.
    text: Vec<String>,
    /// The labels and the values of the next table.
    rows: Vec<[String; 2]>,
}

impl Report {
    pub(super) fn new(args: &Args, title: String, tally: Tally) -> Self {
        let mut report = Self {
            tally,
            details_key: "violations",
            columns: vec![],
            text: vec![title],
            rows: vec![],
        };
        report.column("threads", args.threads);
        report.column("keys", args.keys());
        report
    }

    /// Adds the options of a run on a manager or on nodes.
    pub(super) fn options(&mut self, args: &Args, seed: u64) {
        self.column("mode", args.scenario());
        self.column("seed", seed);
        self.column("ttl_ms", millis(args.ttl));
        self.column("pause_ms", millis(args.pause()));
    }

    /// Adds a value to the JSON alone.
    pub(super) fn column(&mut self, key: &'static str, value: impl Serialize) {
        let value = serde_json::to_value(value).expect("all maps have strings as keys");
        self.columns.push((key, value));
    }

    /// Adds a value to the JSON and to the next table. A null gets no row.
    pub(super) fn figure(&mut self, key: &'static str, label: &str, value: impl Serialize) {
        self.column(key, value);
        let shown = match &self.columns[self.columns.len() - 1].1 {
            Value::Null => return,
            value if value.is_f64() => format!("{:.2}", value.as_f64().unwrap_or_default()),
            value => value.to_string(),
        };
        self.rows.push([label.to_owned(), shown]);
    }

    /// Adds counts of the tally to the JSON, and to the next table if they are shown.
    pub(super) fn counts(&mut self, counts: &[Count], is_shown: bool) {
        for &count in counts {
            let (key, label) = count.names();
            if is_shown {
                self.figure(key, label, self.tally[count]);
            } else {
                self.column(key, self.tally[count]);
            }
        }
    }

    /// Makes a table of the figures since the last one.
    pub(super) fn end_table(&mut self, heading: &str) {
        let mut table = table(&[heading, ""]);
        table.add_rows(self.rows.drain(..));
        self.text(table);
    }

    /// Adds a table or a sentence to the text alone.
    pub(super) fn text(&mut self, text: impl Display) {
        self.text.push(text.to_string());
    }

    /// Prints the report with its verdict; `Ok(true)` if the run has passed.
    pub(super) fn print(mut self, args: &Args, out: &mut impl Write) -> io::Result<bool> {
        let (passed, sentence) = verdict(&self.tally, args.mode, args.unfenced);
        if args.json {
            self.column(self.details_key, self.tally.details.clone());
            self.column("passed", passed);
            serde_json::Serializer::new(&mut *out).collect_map(self.columns)?;
            writeln!(out)?;
        } else {
            for text in self.text.iter().chain(&self.tally.details) {
                writeln!(out, "{text}")?;
            }
            let style = if passed { GOOD } else { BAD };
            writeln!(out, "{style}{sentence}{style:#}")?;
        }
        Ok(passed)
    }
}

/// Whether the run has passed, and the last line of its text.
fn verdict(tally: &Tally, mode: Option<Scenario>, unfenced: bool) -> (bool, String) {
    let lost = tally[Count::LostWrites];
    let accepted = tally[Count::AcceptedWrites];
    let failure = if tally.violations() > 0 || (lost > 0 && !unfenced) {
        "VIOLATED: see above."
    } else if tally[Count::Grants] == 0 {
        "No lease was granted: this shows nothing."
    } else if mode == Some(Scenario::Transactions) && tally[Count::Commits] == 0 {
        "No transaction was committed: this shows nothing."
    } else if !unfenced {
        return (true, "Nothing was violated.".to_owned());
    } else if lost == 0 {
        "No write was lost without fencing: the control shows nothing."
    } else {
        let lost = format!("{lost} of {accepted} accepted writes were lost");
        return (true, format!("As expected without fencing: {lost}."));
    };
    (false, failure.to_owned())
}

/// A table whose columns after the first are aligned to the right.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_preset(presets::UTF8_BORDERS_ONLY)
        .set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[expect(
    clippy::cast_precision_loss,
    reason = "these counts stay far below the 53 bits that are exact"
)]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

#[cfg(test)]
mod tests;
