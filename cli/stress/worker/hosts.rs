//! The hosts of workers: a thread for each, or tasks of two runtimes at once.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use smol::future::{FutureExt, block_on};

use crate::stress::tally::Tally;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stress) enum Host {
    /// A thread of its own, which may block.
    Thread,
    /// A task on tokio's multi-thread runtime.
    Tokio,
    /// A task on smol's executor.
    Smol,
}

impl Host {
    /// Sleeps in the way of the host.
    pub(in crate::stress) async fn sleep(self, time: Duration) {
        match self {
            Self::Thread => thread::sleep(time),
            Self::Tokio => tokio::time::sleep(time).await,
            Self::Smol => _ = smol::Timer::after(time).await,
        }
    }
}

/// A worker with its host, ready to be run.
pub(in crate::stress) type Job = (Host, Pin<Box<dyn Future<Output = Tally> + Send>>);

/// A job for a thread of its own.
pub(in crate::stress) fn job(work: impl Future<Output = Tally> + Send + 'static) -> Job {
    (Host::Thread, Box::pin(work))
}

/// Starts all jobs. The thread ends with the last of them, and returns the sum of their tallies.
/// Each runtime gets half of the `threads`, and one at the least.
pub(in crate::stress) fn start(jobs: Vec<Job>, threads: u32) -> JoinHandle<Tally> {
    thread::spawn(move || run_all(jobs, threads))
}

fn run_all(jobs: Vec<Job>, threads: u32) -> Tally {
    let has_tasks = jobs.iter().any(|(host, _)| *host != Host::Thread);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(threads.div_ceil(2) as usize)
        .enable_time();
    let runtime = has_tasks.then(|| {
        builder
            .build()
            .expect("the system has threads for a runtime")
    });
    let executor = smol::Executor::new();
    let (stop, stopped) = smol::channel::unbounded::<()>();
    let (sender, endings) = std::sync::mpsc::channel();
    let mut tally = Tally::new();
    thread::scope(|scope| {
        for _ in (0..(threads / 2).max(1)).filter(|_| has_tasks) {
            scope.spawn(|| smol::block_on(executor.run(stopped.recv())));
        }
        for (host, job) in jobs {
            let sender = sender.clone();
            let job = async move { _ = sender.send(AssertUnwindSafe(job).catch_unwind().await) };
            match (host, &runtime) {
                (Host::Tokio, Some(runtime)) => drop(runtime.spawn(job)),
                (Host::Smol, _) => executor.spawn(job).detach(),
                _ => drop(scope.spawn(|| block_on(job))),
            }
        }
        drop(sender);
        for ending in endings {
            tally.merge(ending);
        }
        drop(stop);
    });
    tally
}
