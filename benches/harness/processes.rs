//! Contention and a stall on real server processes, which it starts on free loopback ports. The
//! modules of [`tenure_harness::processes`] have the method. The stall needs the Unix program
//! `kill`.
//!
//! ```console
//! $ cargo build --release -p tenure-harness --features plot --bin processes
//! $ target/release/processes --plot contention.svg               # all tables, and the plot
//! $ target/release/processes transfers clients=64 --seconds 10   # one point, with longer turns
//! $ target/release/processes stall
//! ```

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use tenure_harness::plan::{Plan, fail};
use tenure_harness::plot::curves;
use tenure_harness::processes::{Result, contention, server, stall};

/// Measures a coordinating client of server processes, which it starts on the loopback interface.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    plan: Plan,

    /// The length of a turn of transactions
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,

    /// Draw the tables of transactions into that SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,

    /// Be a server, with these settings in JSON.
    #[arg(long, hide = true)]
    serve: Option<String>,
}

fn main() {
    run(Options::parse()).unwrap_or_else(|error| fail(error));
}

fn run(options: Options) -> Result<()> {
    if let Some(settings) = options.serve {
        return server::serve(&settings);
    }
    let plan = options.plan;
    let panels = contention::run(&plan, Duration::from_secs(options.seconds));
    if let Some(path) = options.plot.filter(|_| !panels.is_empty()) {
        curves::write(&path, &panels)
            .map_err(|error| format!("{} can't be written: {error}", path.display()))?;
    }
    stall::run(&plan)?;
    plan.finish();
    Ok(())
}
