//! The terminals: tasks or threads that run one transaction after the other, and what is counted of them.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tenure_benches::measure::statistics::quantile;
use tenure_benches::turns::Lane;
use tokio::runtime::Runtime;

use super::rows::{Attempt, Rows};
use super::script::{Script, TERMINALS, Tape};

/// A lock manager.
pub(super) trait Contender: Send + Sync + 'static {
    /// Takes the locks of [`Attempt::steps`] in a new transaction, and releases them. Returns `false` after an abort.
    fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> impl Future<Output = bool> + Send;

    /// Lets other terminals run.
    fn pause() -> impl Future<Output = ()> + Send {
        tokio::task::yield_now()
    }
}

/// One run of one contender.
pub(super) struct Outcome {
    pub(super) commits_a_second: f64,
    pub(super) p99_nanos: f64,
    pub(super) aborts_a_commit: f64,
}

/// The state that the terminals of a run share.
struct Run<C> {
    locks: Arc<C>,
    rows: Rows,
    /// No two transactions of a contender have the same id, in any run.
    first_id: u64,
    start: Instant,
    length: Duration,
}

/// The counts of one terminal.
struct Tally {
    /// Of each commit, in nanoseconds.
    latencies: Vec<f64>,
    aborts: u64,
    writes: u64,
}

impl<C: Contender> Run<C> {
    fn start(locks: &Arc<C>, script: &Script, length: Duration) -> Arc<Self> {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            locks: Arc::clone(locks),
            rows: Rows::new(script.counters),
            first_id: RUNS.fetch_add(1, Ordering::Relaxed) << 32,
            start: Instant::now(),
            length,
        })
    }

    /// Commits at least one transaction.
    async fn terminal(self: Arc<Self>, number: usize, tape: Tape) -> Tally {
        let mut attempt = Attempt::new(&self.rows);
        let mut id = self.first_id + number as u64;
        let (mut latencies, mut aborts) = (Vec::with_capacity(2_048), 0);
        let mut begun = Instant::now();
        for steps in tape.iter().cycle() {
            loop {
                attempt.begin(steps);
                id += TERMINALS as u64;
                if self.locks.attempt(id, &mut attempt).await {
                    break;
                }
                aborts += 1;
                C::pause().await;
            }
            let now = Instant::now();
            latencies.push((now - begun).as_nanos() as f64);
            begun = now;
            if now - self.start >= self.length {
                break;
            }
        }
        Tally {
            latencies,
            aborts,
            writes: attempt.writes,
        }
    }

    /// Panics if an update was lost.
    fn end(&self, name: &str, tallies: Vec<Tally>) -> Outcome {
        let seconds = self.start.elapsed().as_secs_f64();
        let writes: u64 = tallies.iter().map(|tally| tally.writes).sum();
        assert_eq!(self.rows.sum(), writes, "{name} has lost an update");
        let aborts: u64 = tallies.iter().map(|tally| tally.aborts).sum();
        let latencies: Vec<f64> = tallies
            .into_iter()
            .flat_map(|tally| tally.latencies)
            .collect();
        let commits = latencies.len() as f64;
        Outcome {
            commits_a_second: commits / seconds,
            p99_nanos: quantile(&latencies, 0.99),
            aborts_a_commit: aborts as f64 / commits,
        }
    }
}

/// A contender whose terminals are tasks.
pub(super) fn on_tasks<'l>(
    name: &'static str,
    locks: impl Contender,
    script: &'l Script,
    runtime: &'l Runtime,
) -> Lane<'l, Outcome> {
    lane(name, locks, script, |terminals| {
        let tasks: Vec<_> = terminals.into_iter().map(|it| runtime.spawn(it)).collect();
        let join = |task| runtime.block_on(task);
        tasks
            .into_iter()
            .map(join)
            .collect::<Result<_, _>>()
            .expect("no panic")
    })
}

/// A contender whose terminals are threads. Its futures block instead of returning `Pending`.
#[cfg(feature = "rocksdb")]
pub(super) fn on_threads<'l>(
    name: &'static str,
    locks: impl Contender,
    script: &'l Script,
) -> Lane<'l, Outcome> {
    use std::task::{Context, Poll, Waker};
    use std::thread::{self, JoinHandle};

    let run = |mut terminal: Terminal| match terminal
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(tally) => tally,
        Poll::Pending => panic!("a terminal on a thread has to block"),
    };
    lane(name, locks, script, move |terminals| {
        let spawn = |terminal| thread::spawn(move || run(terminal));
        let threads: Vec<_> = terminals.into_iter().map(spawn).collect();
        threads
            .into_iter()
            .map(JoinHandle::join)
            .collect::<Result<_, _>>()
            .expect("no panic")
    })
}

type Terminal = std::pin::Pin<Box<dyn Future<Output = Tally> + Send>>;

/// `execute` runs the terminals at the same time, until all have ended.
fn lane<'l>(
    name: &'static str,
    locks: impl Contender,
    script: &'l Script,
    execute: impl Fn(Vec<Terminal>) -> Vec<Tally> + 'l,
) -> Lane<'l, Outcome> {
    let locks = Arc::new(locks);
    let run = move |length| {
        let run = Run::start(&locks, script, length);
        let terminal =
            |(number, tape)| Box::pin(Arc::clone(&run).terminal(number, tape)) as Terminal;
        let terminals = script.tapes.iter().cloned().enumerate().map(terminal);
        run.end(name, execute(terminals.collect()))
    };
    Lane {
        name,
        run: Box::new(run),
    }
}
