//! The progress bar, and the counters behind it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::args::Args;
use super::tally::Tally;

/// The workers' counters for the progress bar.
#[derive(Debug)]
pub(super) struct Progress {
    grants: Vec<AtomicU64>,
}

impl Progress {
    /// Counters for so many workers.
    pub(super) fn new(workers: u32) -> Self {
        Self {
            grants: (0..workers).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Publishes one worker's counts.
    pub(super) fn publish(&self, worker: u32, tally: &Tally) {
        self.grants[worker as usize].store(tally.counts.grants, Relaxed);
    }

    /// The number of workers.
    pub(super) fn workers(&self) -> u32 {
        self.grants.len() as u32
    }

    pub(super) fn grants(&self) -> u64 {
        self.grants.iter().map(|grants| grants.load(Relaxed)).sum()
    }
}

/// Events a second.
pub(super) fn rate(events: u64, time: Duration) -> u64 {
    let nanos = time.as_nanos().max(1);
    u64::try_from(u128::from(events) * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
}

/// The progress bar, on standard error. It is hidden with `--json`, and if standard error is no terminal.
pub(super) fn progress_bar(args: &Args) -> ProgressBar {
    let target = if args.json {
        ProgressDrawTarget::hidden()
    } else {
        ProgressDrawTarget::stderr()
    };
    let bar = ProgressBar::with_draw_target(Some(args.seconds() * 1000), target);
    if let Ok(style) = ProgressStyle::with_template("{bar:30.cyan} {wide_msg}") {
        bar.set_style(style);
    }
    bar
}
