//! The memory at each stage of a spike, and the verdict on it.

use std::io::{self, Write};

use comfy_table::Table;
use serde::Serialize;

use crate::stress::args::{Args, SPIKE_REST};
use crate::stress::report::{BAD, GOOD, align_right, ratio, table};

/// Free cells that a thread keeps at most, for which the table is sized as well.
const KEPT: u32 = 64;
/// Buckets for each cell in use, at most: half as many again are kept for a while.
const BUCKETS_PER_CELL: u32 = 32;
/// The tolerance of allocated memory: so many bytes, and this part of the expected value.
const NOISE: u64 = 2 << 20;
const NOISE_PART: u64 = 50;

/// The memory at one stage.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Stage {
    /// The name of the stage.
    #[serde(rename = "stage")]
    pub(super) name: &'static str,
    /// Seconds from the stage before, until the table had its size.
    pub(super) seconds: f64,
    /// Leases that are held.
    pub(super) leases: u64,
    /// Resident memory of the process; null on systems that do not tell it.
    pub(super) resident_bytes: Option<u64>,
    /// Bytes allocated and not freed, in the whole program.
    pub(super) heap_bytes: u64,
    /// The manager's own count of its memory.
    pub(super) manager_bytes: u64,
    /// Buckets of the manager's table.
    pub(super) buckets: u64,
    /// Cells of the manager's table, which it never gives back.
    pub(super) cells: u64,
    /// Bytes of the timing wheel.
    pub(super) wheel_bytes: u64,
    /// Names of keys that the manager keeps; 0 without `--introspection`.
    pub(super) names: u64,
}

/// The figures of a spike. `--json` prints them all, by these names.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Always true: tells a spike from other runs.
    spike: bool,
    /// The value of `--threads`.
    threads: u32,
    /// The number of leases at the top of a spike.
    keys: u32,
    /// Whether the manager kept names and ages of leases.
    introspection: bool,
    /// The memory at each stage, in order.
    stages: Vec<Stage>,
    /// Bytes of the cells, which stay for the next spike.
    cell_bytes_kept: u64,
    /// Bytes of other resident memory at the end beyond the start: neither cells nor buckets. Null on systems that do
    /// not tell it.
    other_bytes: Option<u64>,
    /// The violations, in words.
    violations: Vec<String>,
    /// The verdict: nothing was violated. Exit code 0 says the same.
    pub(super) passed: bool,
}

/// Compares the stages with their expected values.
fn judge(args: &Args, stages: &[Stage], violations: &mut Vec<String>) {
    let [
        start,
        first,
        after_first,
        trimmed_first,
        second,
        after_second,
        trimmed,
    ] = stages
    else {
        violations.push("a stage is missing".to_owned());
        return;
    };
    let mut check = |holds: bool, stage: &Stage, what: String| {
        if !holds {
            violations.push(format!("{}: {what}", stage.name));
        }
    };
    let low = [after_first, trimmed_first, after_second, trimmed];
    let high = [first, second];
    let out = high.map(|stage| (stage, args.keys()));
    let out = out.into_iter().chain(low.map(|stage| (stage, SPIKE_REST)));
    for (stage, leases) in out {
        let out = stage.leases;
        let right = out == u64::from(leases);
        check(right, stage, format!("{out} leases are out, not {leases}"));
    }
    // The driver, and the thread that reads memory, have cells as well.
    let kept = KEPT * (args.threads + 2);
    let most = u64::from((SPIKE_REST + kept) * BUCKETS_PER_CELL);
    for stage in low {
        let buckets = stage.buckets;
        let what = format!("{buckets} buckets are left, of {most} at most");
        check(buckets <= most, stage, what);
    }
    // The free cells that one thread keeps may be with another thread the next time.
    let most = first.cells + u64::from(kept) + first.cells / NOISE_PART;
    let what = format!(
        "{} cells are used, {} the first time",
        second.cells, first.cells
    );
    check(second.cells <= most, second, what);
    // Memory for cells is taken in chunks that double.
    let cells = 64 * trimmed.cells.next_power_of_two();
    let expected = start.heap_bytes + cells + 8 * trimmed.buckets;
    for (stage, expected) in [
        (trimmed_first, expected),
        (trimmed, expected),
        (trimmed, trimmed_first.heap_bytes),
    ] {
        let most = expected + NOISE + expected / NOISE_PART;
        let what = format!(
            "{} bytes are allocated, of {most} at most",
            stage.heap_bytes
        );
        check(stage.heap_bytes <= most, stage, what);
    }
}

impl Report {
    pub(super) fn new(args: &Args, stages: Vec<Stage>, mut violations: Vec<String>) -> Self {
        judge(args, &stages, &mut violations);
        let (start, last) = (&stages[0], &stages[stages.len() - 1]);
        let gained = last.resident_bytes.zip(start.resident_bytes);
        let gained = gained.map(|(last, start)| last.saturating_sub(start));
        let kept = 64 * last.cells;
        Self {
            spike: true,
            threads: args.threads,
            keys: args.keys(),
            introspection: args.introspection,
            cell_bytes_kept: kept,
            other_bytes: gained.map(|gained| gained.saturating_sub(kept + 8 * last.buckets)),
            passed: violations.is_empty(),
            stages,
            violations,
        }
    }

    /// Prints the figures and the verdict as text.
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let names = if self.introspection {
            ", introspection"
        } else {
            ""
        };
        writeln!(
            out,
            "spike: {} threads, {} keys, {SPIKE_REST} of them held throughout{names}",
            self.threads, self.keys
        )?;
        writeln!(out, "{}", self.table())?;
        writeln!(
            out,
            "Buckets are freed, cells are kept: {} MiB of them, for the next spike. They keep their addresses, \
             since any thread may look at any of them at any time.",
            mebibytes(self.cell_bytes_kept)
        )?;
        if let Some(other) = self.other_bytes {
            writeln!(
                out,
                "Other memory is resident beyond the start: {} MiB, which the allocator has not given back.",
                mebibytes(other)
            )?;
        }
        for violation in &self.violations {
            writeln!(out, "{violation}")?;
        }
        let (style, text) = if self.passed {
            (GOOD, "Nothing was violated.")
        } else {
            (BAD, "VIOLATED: see above.")
        };
        writeln!(out, "{style}{text}{style:#}")
    }

    fn table(&self) -> Table {
        let mut table = table(&[
            "stage",
            "s",
            "leases",
            "resident MiB",
            "heap MiB",
            "manager MiB",
            "buckets",
            "cells",
            "wheel MiB",
            "names",
        ]);
        for stage in &self.stages {
            let resident = stage.resident_bytes.map_or("?".to_owned(), mebibytes);
            table.add_row([
                stage.name.to_owned(),
                format!("{:.1}", stage.seconds),
                stage.leases.to_string(),
                resident,
                mebibytes(stage.heap_bytes),
                mebibytes(stage.manager_bytes),
                stage.buckets.to_string(),
                stage.cells.to_string(),
                mebibytes(stage.wheel_bytes),
                stage.names.to_string(),
            ]);
        }
        align_right(&mut table, 1..10);
        table
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.2}", ratio(bytes, 1 << 20))
}

#[cfg(test)]
mod tests;
