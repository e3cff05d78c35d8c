//! The progress bar.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::args::Args;

/// Events a second.
pub(super) fn rate(events: u64, time: Duration) -> u64 {
    let nanos = time.as_nanos().max(1);
    u64::try_from(u128::from(events) * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
}

/// The progress bar, on standard error. It is hidden with `--json`, and if standard error is no
/// terminal.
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
