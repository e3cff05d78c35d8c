//! `--soak`: all modes for a long time, to find memory that grows and operations that become
//! slower.
//!
//! ```text
//! waves.rs      plain leases by the thousand, on keys that are new or were idle
//! samples.rs    the samples of each second
//! trend.rs      whether a series rises
//! report.rs     the verdicts on memory and latencies
//! plot.rs       the samples, drawn
//! ```
//!
//! The workers are those of `--mode mixed`, on threads and on both runtimes. The waves add what
//! these leave out: they make the table grow and shrink all the time, most of their keys never come
//! back, and each wave is a thread of its own.

mod plot;
mod report;
mod samples;
mod trend;
mod waves;

use std::io;

use self::samples::Samples;
use super::args::Args;
use super::manager::{self, Soak};
use super::report::Report;

/// Runs a soak.
///
/// # Errors
///
/// The errors of writing the plot, and of building the manager.
pub(super) fn run(args: &Args) -> io::Result<Report> {
    if let Some(path) = &args.plot {
        // Better now than in twenty minutes.
        std::fs::File::create(path).map_err(|error| in_plot(path, &error))?;
    }
    let mut samples = Samples::new(args.seconds());
    let soak = Soak {
        sample: &mut |subject| samples.take_if_due(subject),
        load: waves::run,
    };
    let mut report = manager::run(args, Some(soak))?;
    report::extend(&mut report, &samples);
    if let Some(path) = &args.plot {
        std::fs::write(path, plot::draw(&samples.taken)?).map_err(|error| in_plot(path, &error))?;
    }
    Ok(report)
}

fn in_plot(path: &std::path::Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("--plot {}: {error}", path.display()))
}
