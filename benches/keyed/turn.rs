//! One turn of a contender: tasks repeat their calls until the time is over.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::{JoinSet, yield_now};

use crate::contenders::KeyedLock;
use crate::script::{Call, Key, Script};

/// A reading of the clock costs as much as a fast call.
const CALLS_PER_READING: u64 = 64;
/// Tokio does not promise to run two tasks on two threads, so the wait for that has a bound.
const START_TIMEOUT: Duration = Duration::from_millis(20);

/// Sees each call after its grant and before its release. A timed turn has `()`, at no cost.
pub(crate) trait Observer: Send + Sync + 'static {
    fn enter(&self, _call: &Call) {}
    fn leave(&self, _call: &Call) {}
}

impl Observer for () {}

/// Returns the nanoseconds of wall time over the calls of all tasks.
pub(crate) fn run<K: Key>(
    runtime: &Runtime,
    locks: &Arc<impl KeyedLock<K>>,
    script: &Arc<Script<K>>,
    observer: impl Observer,
    length: Duration,
) -> f64 {
    let turn = Arc::new(Turn {
        script: Arc::clone(script),
        observer,
        length,
        threads: runtime.metrics().num_workers(),
        arrived: AtomicUsize::new(0),
        start: OnceLock::new(),
        is_over: AtomicBool::new(false),
    });
    let mut tasks = JoinSet::new();
    for task in 0..script.tasks.len() {
        let calls = Arc::clone(&turn).repeat(Arc::clone(locks), task);
        tasks.spawn_on(calls, runtime.handle());
    }
    let tallies = runtime.block_on(tasks.join_all());
    let calls: u64 = tallies.iter().map(|tally| tally.calls).sum();
    let elapsed = tallies.iter().map(|tally| tally.elapsed).max();
    elapsed.expect("at least one task").as_nanos() as f64 / calls as f64
}

/// The result of one task.
struct Tally {
    calls: u64,
    /// From the start of the turn to the end of the task.
    elapsed: Duration,
}

/// The state that the tasks share. Its atomics publish no other data.
struct Turn<K, O> {
    script: Arc<Script<K>>,
    observer: O,
    length: Duration,
    threads: usize,
    arrived: AtomicUsize,
    start: OnceLock<Instant>,
    /// Stops all tasks together, so that the contention lasts until the end.
    is_over: AtomicBool,
}

impl<K: Key, O: Observer> Turn<K, O> {
    async fn repeat(self: Arc<Self>, locks: Arc<impl KeyedLock<K>>, task: usize) -> Tally {
        let keys = &self.script.keys[..];
        let owner = task as u64;
        let start = self.start_together();
        let mut calls = 0;
        for call in self.script.tasks[task].iter().cycle() {
            match *call {
                Call::Read(at) => {
                    let _guard = locks.read(&keys[at], owner).await;
                    self.hold(call).await;
                }
                Call::Write(at) => {
                    let _guard = locks.write(&keys[at], owner).await;
                    self.hold(call).await;
                }
                Call::WriteAll(all) => {
                    let _guard = locks.write_all(all.map(|at| &keys[at]), owner).await;
                    self.hold(call).await;
                }
            }
            calls += 1;
            if calls % CALLS_PER_READING == 0 && start.elapsed() >= self.length {
                self.is_over.store(true, Ordering::Relaxed);
            }
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
        }
        let elapsed = start.elapsed();
        Tally { calls, elapsed }
    }

    /// Blocks the thread until each thread runs a task, and returns the start of the turn.
    fn start_together(&self) -> Instant {
        let deadline = Instant::now() + START_TIMEOUT;
        self.arrived.fetch_add(1, Ordering::Relaxed);
        while self.arrived.load(Ordering::Relaxed) < self.threads && Instant::now() < deadline {
            thread::yield_now();
        }
        *self.start.get_or_init(Instant::now)
    }

    async fn hold(&self, call: &Call) {
        self.observer.enter(call);
        if self.script.yields {
            yield_now().await;
        }
        self.observer.leave(call);
    }
}
