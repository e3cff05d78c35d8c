//! The recovery of a server at half its capacity, after `SIGSTOP` has stopped it for a while.
//!
//! The load is an open loop: callers arrive at a fixed rate, however many still wait. Each takes a
//! lease on a new key, and releases it. A grant counts only if it comes within the timeout.
//!
//! The *capacity* is the rate of 16 such callers in a closed loop. The server queues 1,024
//! messages, and drops further ones. Each row is from one run.
//!
//! `at the end/s` has the grants in the last second that was measured. `90 % after, s` counts whole
//! seconds, from `SIGCONT` to the first of three in a row that each have 90 % of the former rate.
//! It is `inf`, or `null` in JSON, if that takes over 20 s.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use tenure::Node;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::cluster::Cluster;
use super::{Result, TTL, runtime};
use crate::plan::Plan;
use crate::table::{Table, Target};

const COLUMNS: [&str; 4] = ["capacity/s", "before/s", "at the end/s", "90 % after, s"];

const TIMEOUT: Duration = Duration::from_secs(1);
/// The callers of the closed loop that measures the capacity.
const CALLERS: u64 = 16;
/// The rate has to hold for so many seconds in a row, since a backlog makes a burst of grants.
const STEADY: usize = 3;
/// The seconds after the stall in which the rate has to come back.
const WATCHED: usize = 20;

/// Prints a row for a slow server, and one for a fast one. The time is infinite if the rate has not
/// come back.
pub fn run(plan: &Plan) -> Result<()> {
    let mut table = Table::new(plan, "leases, and a stall of 2 s", &COLUMNS);
    let second = Duration::from_millis(plan.size(1_000, 100));
    for (row, millis) in [("5 ms a message", 5), ("full speed", 0)] {
        if !table.wants(row) {
            continue;
        }
        let delay = Duration::from_millis(millis);
        let capacity = under_load(delay, Load::closed_loop, |load, _| {
            thread::sleep(second / 2);
            Ok(load.rate(2 * second))
        })?;
        if capacity == 0.0 && !plan.test {
            return Err("the server grants no lease".into());
        }
        let arrivals = |load: Arc<Load>| load.open_loop((capacity / 2.0).max(1.0));
        let figures = under_load(delay, arrivals, |load, cluster| {
            thread::sleep(second / 2);
            let before = load.rate(2 * second);
            cluster.signal("STOP")?;
            thread::sleep(2 * second);
            cluster.signal("CONT")?;
            let (last, seconds) = recovery(before, || load.rate(second));
            Ok([capacity, before, last, seconds])
        })?;
        table.print(row, &figures, Target::None);
    }
    Ok(())
}

/// Reads the rate of each second. Returns the last one, and the seconds before it was steady.
fn recovery(before: f64, mut next_rate: impl FnMut() -> f64) -> (f64, f64) {
    let mut rate = 0.0;
    let mut last_slow = 0;
    for second in 1..=WATCHED + STEADY {
        rate = next_rate();
        if rate == 0.0 || rate < 0.9 * before {
            last_slow = second;
        } else if second - last_slow == STEADY {
            return (rate, last_slow as f64);
        }
    }
    (rate, f64::INFINITY)
}

/// Runs `callers` on a new server until `watch` returns. They have a thread of their own, so that
/// their backlog can't delay the measurements.
fn under_load<T, F: Future<Output = ()> + Send + 'static>(
    delay: Duration,
    callers: impl FnOnce(Arc<Load>) -> F,
    watch: impl FnOnce(&Load, &Cluster) -> Result<T>,
) -> Result<T> {
    let cluster = Cluster::start(1, delay)?;
    let load = Arc::new(Load {
        client: cluster.client.clone(),
        callers: AtomicU64::new(1),
        grants: AtomicU64::new(0),
    });
    let runtime = runtime()?;
    runtime.spawn(callers(Arc::clone(&load)));
    let result = thread::scope(|scope| {
        let (_watching, ended) = oneshot::channel::<()>();
        scope.spawn(move || runtime.block_on(ended));
        watch(&load, &cluster)
    });
    cluster.finish()?;
    result
}

struct Load {
    client: Node,
    /// The number of the next caller, which is its key and its owner.
    callers: AtomicU64,
    grants: AtomicU64,
}

impl Load {
    /// Blocks for that long, and returns the grants a second.
    fn rate(&self, length: Duration) -> f64 {
        let start = Instant::now();
        let earlier = self.grants.load(Relaxed);
        thread::sleep(length);
        (self.grants.load(Relaxed) - earlier) as f64 / start.elapsed().as_secs_f64()
    }

    async fn closed_loop(self: Arc<Self>) {
        let mut tasks = JoinSet::<()>::new();
        for _ in 0..CALLERS {
            let load = Arc::clone(&self);
            tasks.spawn(async move {
                loop {
                    Arc::clone(&load).call(Instant::now()).await;
                    // A refusal may be ready at once.
                    yield_now().await;
                }
            });
        }
        tasks.join_all().await;
    }

    async fn open_loop(self: Arc<Self>, per_second: f64) {
        let mut arrival = Instant::now();
        loop {
            sleep_until(arrival).await;
            // All that are due at once, or a busy runtime would slow the arrivals.
            let now = Instant::now();
            while arrival <= now {
                tokio::spawn(Arc::clone(&self).call(arrival));
                arrival += Duration::from_secs_f64(1.0 / per_second);
            }
        }
    }

    async fn call(self: Arc<Self>, arrival: Instant) {
        let number = self.callers.fetch_add(1, Relaxed);
        let deadline = arrival + TIMEOUT;
        if let Ok(Ok(lease)) = timeout_at(deadline, self.client.acquire(number, number, TTL)).await
        {
            self.grants
                .fetch_add(u64::from(Instant::now() <= deadline), Relaxed);
            // The node repeats an unanswered release.
            _ = lease.release_async().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::recovery;

    #[test]
    fn a_burst_of_grants_is_no_recovery() {
        let after = |rates: &[f64]| {
            let mut rates = rates.iter().copied();
            recovery(100.0, || rates.next().unwrap_or(0.0))
        };
        assert_eq!(after(&[200.0, 100.0, 95.0]), (95.0, 0.0));
        assert_eq!(after(&[200.0, 89.0, 91.0, 100.0, 95.0]), (95.0, 2.0));
        assert_eq!(after(&[200.0, 100.0]), (0.0, f64::INFINITY));
    }
}
