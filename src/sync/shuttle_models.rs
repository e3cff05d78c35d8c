//! Runs shuttle's models. The head of `engine/shuttle_models.rs` says how.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::thread::JoinHandle;
use shuttle::{Config, Runner};

/// The depth for PCT: the number of preemptions in a run, plus one.
const PCT_DEPTH: usize = 4;

/// Runs a model under both schedulers, and prints how often.
pub(crate) fn check(model: impl Fn() + Copy + Send + Sync + 'static) {
    let iterations = std::env::var("TENURE_SHUTTLE_ITERATIONS")
        .map_or(8_000, |number| number.parse().expect("a number"));
    let mut config = Config::new();
    config.stack_size = 1 << 18;
    // Shuttle warns that it assumes sequential consistency.
    config.silence_warnings = true;
    let begun = Instant::now();
    let random = Runner::new(RandomScheduler::new(iterations), config.clone()).run(model);
    let between = Instant::now();
    let pct = Runner::new(PctScheduler::new(PCT_DEPTH, iterations), config).run(model);
    let thread = std::thread::current();
    let line = format!(
        "{}: {random} schedules at random ({:.1} s), {pct} by PCT ({:.1} s)\n",
        thread.name().unwrap_or("a model"),
        (between - begun).as_secs_f64(),
        between.elapsed().as_secs_f64()
    );
    // Not with `eprintln!`: the test harness captures its lines.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Polls once, with a waker that does nothing.
pub(crate) fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Option<F::Output> {
    let mut context = Context::from_waker(Waker::noop());
    match future.as_mut().poll(&mut context) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

pub(crate) fn join<R>(thread: JoinHandle<R>) -> R {
    thread.join().expect("a panic ends the whole run")
}
