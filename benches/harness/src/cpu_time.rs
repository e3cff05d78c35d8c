//! CPU time, where the system reports it as Linux does; zero elsewhere.

use std::fs;
use std::time::Duration;

/// The CPU time of all live threads of this process. That of a running thread may lag by a few
/// milliseconds.
pub fn of_process() -> Duration {
    sum(|_| true)
}

/// The CPU time of the threads with that name.
pub fn of_threads(name: &str) -> Duration {
    sum(|named| named == name)
}

fn sum(counts: impl Fn(&str) -> bool) -> Duration {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    let nanos = |thread: fs::DirEntry| -> Option<u64> {
        let file = |name| fs::read_to_string(thread.path().join(name)).ok();
        let counted = counts(file("comm")?.trim());
        let statistics = counted.then(|| file("schedstat")).flatten()?;
        statistics.split_whitespace().next()?.parse().ok()
    };
    Duration::from_nanos(threads.flatten().filter_map(nanos).sum())
}
