//! Three machines in three threads share a job that is due ten times a second.
//!
//! One machine hangs in its run. Another one takes that run over at the time limit, and the later
//! runs don't wait for it.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tenure::LockManager;
use tenure::recipes::{Job, JobError, Schedule};

const PERIOD: Duration = Duration::from_millis(100);
const TTL: Duration = Duration::from_secs(5);
const TIME_LIMIT: Duration = Duration::from_millis(350);
const RUNS: usize = 8;

/// The machine that has made each report. A run may happen again, so its due time is the key.
type Reports = Mutex<BTreeMap<SystemTime, u32>>;

static HAS_HUNG: AtomicBool = AtomicBool::new(false);

fn work(machine: u32, locks: &LockManager, reports: &Reports) -> Result<(), JobError> {
    let job = Job::new(locks, "report", Schedule::every(PERIOD), TTL).time_limit(TIME_LIMIT);
    while reports.lock().expect("no panic").len() < RUNS {
        let run = job.next_run().wait()?;
        let due = run.due().duration_since(UNIX_EPOCH).unwrap_or_default();
        if !HAS_HUNG.swap(true, Ordering::Relaxed) {
            println!("{machine}: hangs in the run of {due:.1?}");
            println!("{machine}: has lost it: {:?}", run.lost().wait());
            continue;
        }
        println!("{machine}: does the run of {due:.1?}");
        reports.lock().expect("no panic").insert(run.due(), machine);
        if let Err(error) = run.finish() {
            println!("{machine}: {error}");
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let (locks, reports) = (&LockManager::new(), &Reports::default());
    thread::scope(|scope| {
        let machines = [1, 2, 3].map(|machine| scope.spawn(move || work(machine, locks, reports)));
        (machines.into_iter()).try_for_each(|machine| machine.join().expect("no panic"))
    })?;
    println!("{} reports", reports.lock().expect("no panic").len());
    Ok(())
}
