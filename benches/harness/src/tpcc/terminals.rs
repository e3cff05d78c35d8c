//! The terminals: tasks or threads that run one transaction after the other, and what is counted of
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use super::script::{Script, TERMINALS, Tape};
use crate::attempt::Attempt;
use crate::check::{Checked, TIMEOUT};
use crate::contender::Contender;
use crate::turns::{Metrics, quantile};

pub(super) const COMMITS: &str = "commits/ms";
pub(super) const P99: &str = "p99, us";
pub(super) const ABORTS: &str = "aborts/1k";

const WORKERS: usize = 2;

const NO_EXCLUSION: &str = "a row has changed while a transaction held its lock";

pub(super) fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    let built = builder.worker_threads(WORKERS).enable_time().build();
    built.expect("a runtime")
}

/// Runs the terminals for that long. A table without [`Contender::attempt`] has no metrics.
type Turn = dyn Fn(&Script, &Runtime, Duration) -> Checked<Metrics>;

/// A contender of any type.
pub struct Entrant {
    pub(super) name: &'static str,
    pub(super) run: Box<Turn>,
}

impl Entrant {
    /// The type of its keys does not matter here: [`Contender::attempt`] always gets bytes.
    pub fn new<K: ?Sized + 'static>(name: &'static str, table: impl Contender<K>) -> Self {
        let table = Arc::new(table);
        Self {
            name,
            run: Box::new(move |script, runtime, length| run(&table, script, runtime, length)),
        }
    }
}

/// The state that the terminals of a run share.
struct Run<C> {
    table: Arc<C>,
    counters: Box<[AtomicU32]>,
    /// No two transactions of a contender have the same id, in any run.
    first_id: u64,
    start: Instant,
    length: Duration,
}

/// The counts of one terminal.
#[derive(Default)]
struct Tally {
    /// Of each commit, in nanoseconds.
    latencies: Vec<f64>,
    aborts: u64,
    writes: u64,
}

/// Commits at least one transaction, if the table has [`Contender::attempt`].
async fn terminal<K: ?Sized, C: Contender<K>>(
    run: &Run<C>,
    number: u64,
    tape: Tape,
) -> Checked<Tally> {
    let mut attempt = Attempt::new(&run.counters, C::BLOCKS);
    let mut id = run.first_id + number;
    let (mut latencies, mut aborts) = (Vec::with_capacity(2_048), 0);
    let mut begun = Instant::now();
    for steps in tape.iter().cycle() {
        loop {
            attempt.begin(steps);
            id += TERMINALS as u64;
            match run.table.attempt(id, &mut attempt).await {
                Some(true) => break,
                Some(false) => aborts += 1,
                None => return Ok(Tally::default()),
            }
            attempt.pause().await;
        }
        if !attempt.is_complete {
            return Err("`attempt` has to await `work` for each step, and then call `commit`");
        }
        if attempt.saw_writer {
            return Err(NO_EXCLUSION);
        }
        let now = Instant::now();
        latencies.push((now - begun).as_nanos() as f64);
        begun = now;
        if now - run.start >= run.length {
            break;
        }
    }
    Ok(Tally {
        latencies,
        aborts,
        writes: attempt.writes,
    })
}

fn run<K: ?Sized + 'static, C: Contender<K>>(
    table: &Arc<C>,
    script: &Script,
    runtime: &Runtime,
    length: Duration,
) -> Checked<Metrics> {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let run = Arc::new(Run {
        table: Arc::clone(table),
        counters: (0..script.counters).map(|_| AtomicU32::new(0)).collect(),
        first_id: RUNS.fetch_add(1, Ordering::Relaxed) << 32,
        start: Instant::now(),
        length,
    });
    let (sender, receiver) = mpsc::channel();
    for (number, tape) in (0..).zip(script.tapes.iter().cloned()) {
        let (run, sender) = (Arc::clone(&run), sender.clone());
        // The receiver has gone if another terminal found a fault.
        let task = async move { drop(sender.send(terminal(&run, number, tape).await)) };
        if C::BLOCKS {
            let runtime = runtime.handle().clone();
            thread::spawn(move || runtime.block_on(task));
        } else {
            runtime.spawn(task);
        }
    }
    drop(sender);
    let receive = |_| match receiver.recv_timeout(length + TIMEOUT) {
        Ok(tally) => tally,
        Err(RecvTimeoutError::Disconnected) => Err("`attempt` has panicked"),
        Err(RecvTimeoutError::Timeout) => Err(
            "a terminal has committed nothing for 30 s: `attempt` stays in a deadlock, always aborts, keeps \
             a lock, is not woken, or blocks its thread without `BLOCKS`",
        ),
    };
    let tallies: Vec<Tally> = (0..TERMINALS).map(receive).collect::<Checked<_>>()?;
    let millis = run.start.elapsed().as_secs_f64() * 1e3;
    let counters = run
        .counters
        .iter()
        .map(|counter| counter.load(Ordering::Relaxed));
    if counters.map(u64::from).sum::<u64>() != tallies.iter().map(|tally| tally.writes).sum::<u64>()
    {
        return Err(NO_EXCLUSION);
    }
    let aborts: u64 = tallies.iter().map(|tally| tally.aborts).sum();
    let latencies: Vec<f64> = tallies
        .into_iter()
        .flat_map(|tally| tally.latencies)
        .collect();
    if latencies.is_empty() {
        return Ok(vec![]);
    }
    let commits = latencies.len() as f64;
    Ok(vec![
        (COMMITS, commits / millis),
        (P99, quantile(&latencies, 0.99) / 1e3),
        (ABORTS, aborts as f64 / commits * 1e3),
    ])
}
