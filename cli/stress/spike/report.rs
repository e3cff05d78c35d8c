//! The memory at each stage of a spike, and the verdict on it.

use comfy_table::Table;
use serde::Serialize;

use crate::stress::args::{Args, SPIKE_REST};
use crate::stress::report::{Report, ratio, table};
use crate::stress::tally::{Tally, Violation};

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

/// Compares the stages with their expected values.
fn judge(args: &Args, stages: &[Stage], tally: &mut Tally) {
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
        return tally.unexpected("a spike", "a stage is missing");
    };
    let low = [after_first, trimmed_first, after_second, trimmed];
    let high = [first, second];
    let out = high.map(|stage| (stage, args.keys()));
    let out = out.into_iter().chain(low.map(|stage| (stage, SPIKE_REST)));
    for (stage, leases) in out {
        let detail = format!(
            "{}: {} leases are out, not {leases}",
            stage.name, stage.leases
        );
        tally.violate_times(
            stage.leases.abs_diff(leases.into()),
            Violation::Unaccounted,
            detail,
        );
    }
    let mut check = |holds: bool, stage: &Stage, what: String| {
        if !holds {
            tally.violate(Violation::MemoryGrowth, format!("{}: {what}", stage.name));
        }
    };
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

pub(super) fn of(args: &Args, stages: &[Stage], mut tally: Tally) -> Report {
    judge(args, stages, &mut tally);
    let title = format!(
        "spike: {} threads, {} keys, {SPIKE_REST} of them held throughout{}",
        args.threads,
        args.keys(),
        if args.introspection {
            ", introspection"
        } else {
            ""
        }
    );
    let mut report = Report::new(args, title, tally);
    let start = &stages[0];
    let last = &stages[stages.len() - 1];
    let kept = 64 * last.cells;
    let resident = last.resident_bytes.zip(start.resident_bytes);
    let other = resident.map(|(now, before)| now.saturating_sub(before + kept + 8 * last.buckets));
    report.column("spike", true);
    report.column("introspection", args.introspection);
    report.column("stages", stages);
    report.column("cell_bytes_kept", kept);
    report.column("other_bytes", other);
    report.text(table_of(stages));
    report.text(format!(
        "Buckets are freed, cells are kept: {} MiB of them, for the next spike. They keep their addresses, \
         since any thread may read any of them at any time.",
        mebibytes(kept)
    ));
    if let Some(other) = other.map(mebibytes) {
        report.text(format!(
            "Other memory is resident beyond the start: {other} MiB, which the allocator has not given back."
        ));
    }
    report
}

fn table_of(stages: &[Stage]) -> Table {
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
    for stage in stages {
        table.add_row([
            stage.name.to_owned(),
            format!("{:.1}", stage.seconds),
            stage.leases.to_string(),
            stage.resident_bytes.map_or("?".to_owned(), mebibytes),
            mebibytes(stage.heap_bytes),
            mebibytes(stage.manager_bytes),
            stage.buckets.to_string(),
            stage.cells.to_string(),
            mebibytes(stage.wheel_bytes),
            stage.names.to_string(),
        ]);
    }
    table
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.2}", ratio(bytes, 1 << 20))
}

#[cfg(test)]
mod tests;
