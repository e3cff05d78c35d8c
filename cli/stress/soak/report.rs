//! The verdicts of a soak.
//!
//! *Memory* has grown if the trend of any of three figures exceeds its [`Tolerance`]: the resident
//! memory, the allocated memory, and the memory that the manager says it uses. Resident memory is
//! the one that matters, and includes the noise of the allocator. Allocated memory shows a leak
//! anywhere in the program, the manager's own figure a leak of cells or buckets. Growth fails the
//! run.
//!
//! A *latency* drifts if the trend of its median or of its 99th percentile exceeds a part of its
//! first value. That is only a warning, since other programs on the machine can cause it too.

use std::collections::BTreeMap;

use serde::Serialize;

use super::samples::{Sample, Samples};
use super::trend::Trend;
use crate::stress::manager::latencies::{Each, KINDS, Quantiles};
use crate::stress::report::{Report, table};
use crate::stress::tally::Violation;

/// A run of fewer seconds is not judged: threads and the allocator are still settling.
const JUDGED_FROM: usize = 115;
const MEBIBYTE: f64 = 1024.0 * 1024.0;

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
    // An allocator with an arena for each few threads takes long to find its size.
    resident: (2.0 * MEBIBYTE, 0.05),
    heap: (0.25 * MEBIBYTE, 0.02),
    p50_part: 0.25,
    p99_part: 0.5,
};

/// The verdict on memory.
#[derive(Clone, Copy, Debug, Serialize)]
struct MemoryVerdict {
    /// Whether the run was long enough for a verdict.
    judged: bool,
    /// Whether memory has stayed within the tolerance; false if it was not judged.
    flat: bool,
    /// The trend of resident memory in bytes; null on systems that do not tell it, and for the
    /// shortest runs.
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
    /// Whether one of the trends exceeds its tolerance; false if the run was too short for a
    /// verdict.
    drifts: bool,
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
        let grown = exceeds(resident, TOLERANCE.resident)
            || exceeds(heap, TOLERANCE.heap)
            || exceeds(manager, TOLERANCE.heap);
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
        let p50_trend = trend(|seen| seen.p50_ns);
        let p99_trend = trend(|seen| seen.p99_ns);
        let drifts = |trend: Option<Trend>, part: f64| {
            trend.is_some_and(|trend| trend.exceeds(part * trend.from))
        };
        let judged = samples.taken.len() >= JUDGED_FROM;
        Self {
            whole: Quantiles::of(&samples.totals[kind]).unwrap_or_default(),
            p50_trend,
            p99_trend,
            drifts: judged
                && (drifts(p50_trend, TOLERANCE.p50_part) || drifts(p99_trend, TOLERANCE.p99_part)),
        }
    }
}

/// Adds the samples and the verdicts on them to the report of the run.
pub(super) fn extend(report: &mut Report, samples: &Samples) {
    let memory = MemoryVerdict::of(&samples.taken);
    let latency: Each<_> = std::array::from_fn(|kind| LatencyVerdict::of(kind, samples));
    let by_name = || KINDS.iter().map(|&(_, name)| name).zip(&latency);
    let warnings: Vec<_> = by_name()
        .filter(|(_, verdict)| verdict.drifts)
        .map(|(name, _)| format!("{name} has become slower: see the trends"))
        .collect();
    report.column("soak", true);
    report.column("tolerance", TOLERANCE);
    report.column("memory", memory);
    report.column("latency", by_name().collect::<BTreeMap<_, _>>());
    report.column("warnings", &warnings);
    report.column("samples", &samples.taken);

    let mut latencies = table(&["latency", "count", "p50 µs", "p99 µs", "p99.9 µs", "max µs"]);
    let mut trends = table(&["from the second tenth to the last", "from", "to", "rise"]);
    let mut add_trend = |name: &str, trend: Option<Trend>, scale: f64, unit: &str| {
        if let Some(Trend { from, to, rise }) = trend {
            let values = [from, to, rise].map(|value| format!("{:.3} {unit}", value / scale));
            trends.add_row([name.to_owned()].into_iter().chain(values));
        }
    };
    add_trend("resident memory", memory.resident, MEBIBYTE, "MiB");
    add_trend("allocated", memory.heap, MEBIBYTE, "MiB");
    add_trend("the manager's own", memory.manager, MEBIBYTE, "MiB");
    for (name, verdict) in by_name() {
        let whole = &verdict.whole;
        let times = [whole.p50_ns, whole.p99_ns, whole.p999_ns, whole.max_ns];
        let times = times.map(|nanos| format!("{:.2}", exact(nanos) / 1e3));
        latencies.add_row(
            [name.to_owned(), whole.count.to_string()]
                .into_iter()
                .chain(times),
        );
        add_trend(&format!("{name}, p50"), verdict.p50_trend, 1e3, "µs");
        add_trend(&format!("{name}, p99"), verdict.p99_trend, 1e3, "µs");
    }
    report.text(latencies);
    report.text(trends);
    for warning in warnings {
        report.text(format!("warning: {warning}"));
    }
    if !memory.judged {
        let taken = samples.taken.len();
        report.text(format!(
            "Too short to judge whether memory grows: {taken} samples, {JUDGED_FROM} are needed."
        ));
    } else if memory.flat {
        report.text("Memory is flat.");
    } else {
        report.tally.violate(
            Violation::MemoryGrowth,
            "memory has grown beyond the tolerance",
        );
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
