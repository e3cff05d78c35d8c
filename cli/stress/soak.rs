//! `--soak`: all modes for a long time, to find memory that grows and operations that become slower.
//!
//! ```text
//! waves.rs      plain leases by the thousand, on keys that are new or were idle
//! samples.rs    the samples of each second
//! trend.rs      whether a series rises
//! report.rs     the verdicts, as tables or as JSON
//! plot.rs       the samples, drawn
//! ```
//!
//! The workers are those of `--mode mixed`, on threads and on both runtimes. The waves add what these leave out: they
//! make the table grow and shrink all the time, most of their keys never come back, and each wave is a thread of its
//! own.

mod plot;
mod report;
mod samples;
mod trend;
mod waves;

use std::io::{self, Write};

use self::report::Report;
use self::samples::Samples;
use self::waves::Waves;
use super::args::{Args, Scenario};
use super::modes::{self, Soak};

/// Runs a soak and prints its report; `Ok(true)` if nothing was violated and memory has not grown.
///
/// # Errors
///
/// The errors of writing to `out` or to the plot, and of building the manager or a runtime.
pub(super) fn run(args: &Args, out: &mut impl Write) -> io::Result<bool> {
    if let Some(path) = &args.plot {
        // Better now than in twenty minutes.
        std::fs::File::create(path).map_err(|error| in_plot(path, &error))?;
    }
    let mut samples = Samples::new(args.seconds());
    let soak = Soak {
        latencies: samples.latencies(),
        sample: &mut |manager| samples.take_if_due(manager),
        load: |state, latencies, seed| Waves::new(state, latencies, seed).run(),
    };
    let run = modes::run(args, Scenario::Mixed, Some(soak))?;
    let report = Report::new(run, samples);
    if let Some(path) = &args.plot {
        std::fs::write(path, plot::draw(&report)?).map_err(|error| in_plot(path, &error))?;
    }
    if args.json {
        serde_json::to_writer(&mut *out, &report)?;
        writeln!(out)?;
    } else {
        report.print(out)?;
    }
    Ok(report.passed())
}

fn in_plot(path: &std::path::Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("--plot {}: {error}", path.display()))
}
