//! The verdicts of a soak.
//!
//! *Memory* has grown if the trend of any of three figures exceeds its [`Tolerance`]: the resident memory, the
//! allocated memory, and the memory that the manager says it uses. Resident memory is the one that matters, and
//! includes the noise of the allocator. Allocated memory shows a leak anywhere in the program, the manager's own figure
//! a leak of cells or buckets. Growth fails the run.
//!
//! A *latency* drifts if the trend of its median or of its 99th percentile exceeds a part of its first value. That is
//! only a warning, since other programs on the machine can cause it too.

use std::io::{self, Write};

use serde::Serialize;

use super::samples::{Sample, Samples, by_name};
use super::trend::Trend;
use crate::stress::latencies::{Each, KINDS, Quantiles};
use crate::stress::report::{self, BAD, table};

/// A run of fewer seconds is not judged: threads and the allocator are still settling.
const JUDGED_FROM: usize = 115;
const MEBIBYTE: f64 = 1024.0 * 1024.0;
/// The tolerance of resident memory: so many bytes, and this part of its first value. (An allocator with an arena for
/// each few threads takes long to find its size.)
const RESIDENT: (f64, f64) = (2.0 * MEBIBYTE, 0.05);
/// The same for allocated memory, and for the manager's own figure.
const HEAP: (f64, f64) = (0.25 * MEBIBYTE, 0.02);
/// The tolerance of a median: this part of its first value.
const P50_PART: f64 = 0.25;
/// The same for a 99th percentile.
const P99_PART: f64 = 0.5;

/// The tolerances, as the report shows them.
#[derive(Clone, Copy, Debug, Serialize)]
struct Tolerance {
    /// Resident memory may rise by so many bytes, and by this part of its first value.
    resident: (f64, f64),
    /// The same for allocated memory, and for the manager's own figure.
    heap: (f64, f64),
    /// A median latency may rise by this part of its first value.
    p50_part: f64,
    /// The same for a 99th percentile.
    p99_part: f64,
}

const TOLERANCE: Tolerance = Tolerance {
    resident: RESIDENT,
    heap: HEAP,
    p50_part: P50_PART,
    p99_part: P99_PART,
};

/// The verdict on memory.
#[derive(Clone, Copy, Debug, Serialize)]
struct MemoryVerdict {
    /// Whether the run was long enough for a verdict.
    judged: bool,
    /// Whether memory has stayed within the tolerance; false if it was not judged.
    flat: bool,
    /// The trend of resident memory in bytes; null on systems that do not tell it, and for the shortest runs.
    resident: Option<Trend>,
    /// The trend of allocated memory in bytes.
    heap: Option<Trend>,
    /// The trend of the manager's own count of its memory, in bytes.
    manager: Option<Trend>,
}

/// The verdict on the latency of one kind of operation.
#[derive(Clone, Copy, Debug, Serialize)]
struct LatencyVerdict {
    /// The latencies of the whole run.
    #[serde(flatten)]
    whole: Quantiles,
    /// The trend of the median in nanoseconds; null for the shortest runs.
    p50_trend: Option<Trend>,
    /// The trend of the 99th percentile in nanoseconds; null for the shortest runs.
    p99_trend: Option<Trend>,
    /// Whether one of the trends exceeds its tolerance; false if the run was too short for a verdict.
    drifts: bool,
}

/// The figures of a soak. `--json` prints them all, by these names.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// All figures of a run without `--soak`.
    #[serde(flatten)]
    run: report::Report,
    /// Always true: tells a soak from other runs.
    soak: bool,
    /// The tolerances of the verdicts.
    tolerance: Tolerance,
    /// The verdict on memory.
    memory: MemoryVerdict,
    /// The verdict on latencies, by kind of operation.
    #[serde(serialize_with = "by_name")]
    latency: Each<LatencyVerdict>,
    /// The latencies that drift, in words. They do not fail the run.
    warnings: Vec<String>,
    /// The samples, one for each second.
    pub(super) samples: Vec<Sample>,
}

impl MemoryVerdict {
    fn of(samples: &[Sample]) -> Self {
        let resident: Option<Vec<f64>> = samples
            .iter()
            .map(|sample| sample.resident_bytes.map(exact))
            .collect();
        let trend = |bytes: fn(&Sample) -> u64| {
            let series: Vec<f64> = samples.iter().map(|sample| exact(bytes(sample))).collect();
            Trend::of(&series)
        };
        let resident = resident.and_then(|resident| Trend::of(&resident));
        let heap = trend(|sample| sample.heap_bytes);
        let manager = trend(|sample| sample.manager_bytes);
        let judged = samples.len() >= JUDGED_FROM;
        let exceeds = |trend: Option<Trend>, (bytes, part): (f64, f64)| {
            trend.is_some_and(|trend| trend.exceeds(bytes + part * trend.from))
        };
        let grown = exceeds(resident, RESIDENT) || exceeds(heap, HEAP) || exceeds(manager, HEAP);
        Self {
            judged,
            flat: judged && !grown,
            resident,
            heap,
            manager,
        }
    }
}

impl LatencyVerdict {
    fn of(kind: usize, samples: &Samples) -> Self {
        let trend = |quantile: fn(&Quantiles) -> u64| {
            let seconds = samples.taken.iter();
            let series: Vec<f64> = seconds
                .filter_map(|sample| Some(exact(quantile(sample.latency[kind].as_ref()?))))
                .collect();
            Trend::of(&series)
        };
        let (p50_trend, p99_trend) = (trend(|told| told.p50_ns), trend(|told| told.p99_ns));
        let drifts = |trend: Option<Trend>, part: f64| {
            trend.is_some_and(|trend| trend.exceeds(part * trend.from))
        };
        let judged = samples.taken.len() >= JUDGED_FROM;
        Self {
            whole: Quantiles::of(&samples.totals[kind]).unwrap_or_default(),
            p50_trend,
            p99_trend,
            drifts: judged && (drifts(p50_trend, P50_PART) || drifts(p99_trend, P99_PART)),
        }
    }
}

impl Report {
    pub(super) fn new(mut run: report::Report, samples: Samples) -> Self {
        let memory = MemoryVerdict::of(&samples.taken);
        if memory.judged && !memory.flat {
            run.violations
                .push("MemoryGrowth: memory has grown beyond the tolerance".to_owned());
            run.passed = false;
        }
        let latency = std::array::from_fn(|kind| LatencyVerdict::of(kind, &samples));
        let drifting = KINDS.iter().zip(&latency);
        let warnings = drifting
            .filter(|(_, verdict)| verdict.drifts)
            .map(|((_, name), _)| format!("{name} has become slower: see the trends"))
            .collect();
        Self {
            run,
            soak: true,
            tolerance: TOLERANCE,
            memory,
            latency,
            warnings,
            samples: samples.taken,
        }
    }

    pub(super) fn passed(&self) -> bool {
        self.run.passed
    }

    /// Prints the figures and the verdict as text.
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        self.run.print_figures(out)?;
        writeln!(out, "{}", self.latencies())?;
        writeln!(out, "{}", self.trends())?;
        for warning in &self.warnings {
            writeln!(out, "warning: {warning}")?;
        }
        let memory = &self.memory;
        if !memory.judged {
            writeln!(
                out,
                "Too short to judge whether memory grows: {} samples, {JUDGED_FROM} are needed.",
                self.samples.len()
            )?;
        } else if memory.flat {
            writeln!(out, "Memory is flat.")?;
        } else {
            writeln!(out, "{BAD}MEMORY HAS GROWN.{BAD:#}")?;
        }
        self.run.verdict(out)
    }

    fn latencies(&self) -> comfy_table::Table {
        let mut table = table(&["latency", "count", "p50 µs", "p99 µs", "p99.9 µs", "max µs"]);
        for ((_, name), verdict) in KINDS.iter().zip(&self.latency) {
            let told = &verdict.whole;
            let mut row = vec![(*name).to_owned(), told.count.to_string()];
            let times = [told.p50_ns, told.p99_ns, told.p999_ns, told.max_ns];
            row.extend(times.map(|nanos| format!("{:.2}", exact(nanos) / 1e3)));
            table.add_row(row);
        }
        report::align_right(&mut table, 2..6);
        table
    }

    fn trends(&self) -> comfy_table::Table {
        let mut table = table(&["from the second tenth to the last", "from", "to", "rise"]);
        let mut row = |name: String, trend: Option<Trend>, scale: f64, unit: &str| {
            let Some(trend) = trend else { return };
            let mut cells = vec![name];
            let values = [trend.from, trend.to, trend.rise];
            cells.extend(values.map(|value| format!("{:.3} {unit}", value / scale)));
            table.add_row(cells);
        };
        row(
            "resident memory".to_owned(),
            self.memory.resident,
            MEBIBYTE,
            "MiB",
        );
        row("allocated".to_owned(), self.memory.heap, MEBIBYTE, "MiB");
        row(
            "the manager's own".to_owned(),
            self.memory.manager,
            MEBIBYTE,
            "MiB",
        );
        for ((_, name), verdict) in KINDS.iter().zip(&self.latency) {
            row(format!("{name}, p50"), verdict.p50_trend, 1e3, "µs");
            row(format!("{name}, p99"), verdict.p99_trend, 1e3, "µs");
        }
        report::align_right(&mut table, 2..4);
        table
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "bytes, nanoseconds and counts here stay far below the 53 bits that are exact"
)]
pub(super) fn exact(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests;
