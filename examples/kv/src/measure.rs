//! The keys, the clock and the statistics of the benchmarks.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::try_join_all;

const ROUND: Duration = Duration::from_secs(2);

/// New keys of 40 bytes, which begin with these letters in turn.
pub(crate) fn keys(letters: &[&str], count: usize) -> Vec<String> {
    let customer = fastrand::u64(..);
    let key = |(number, letter)| format!("{letter}/bank/accounts/{customer:016x}/{number:07}");
    (0..count).zip(letters.iter().cycle()).map(key).collect()
}

/// The result of one round.
pub(crate) struct Sample {
    pub(crate) per_second: f64,
    #[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "for `versus-etcd`"))]
    pub(crate) p99: Duration,
}

/// Runs one round, in which each task begins its next operation when the last one has ended.
pub(crate) async fn round<F>(
    tasks: usize,
    operation: impl Fn() -> F + Clone + Send + 'static,
) -> Result<Sample>
where
    F: Future<Output = Result<()>> + Send,
{
    let start = Instant::now();
    let tasks = std::iter::repeat_n(operation, tasks).map(|operation| {
        tokio::spawn(async move {
            let mut times = Vec::new();
            while start.elapsed() < ROUND {
                let begun = Instant::now();
                operation().await?;
                times.push(begun.elapsed());
            }
            anyhow::Ok(times)
        })
    });
    let mut times = Vec::new();
    for of_task in try_join_all(tasks).await? {
        times.extend(of_task?);
    }
    let per_second = f64::from(times.len() as u32) / start.elapsed().as_secs_f64();
    times.sort_unstable();
    let p99 = *times.get(times.len() * 99 / 100).context("no task ran")?;
    Ok(Sample { per_second, p99 })
}

/// The values of one or more rounds. It prints as "median (lowest to highest)".
#[derive(Default)]
pub(crate) struct Spread(Vec<f64>);

impl Spread {
    pub(crate) fn add(&mut self, value: f64) {
        self.0.push(value);
        self.0.sort_by(f64::total_cmp);
    }

    pub(crate) fn median(&self) -> f64 {
        self.0[self.0.len() / 2]
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = f.precision().unwrap_or(0);
        let [median, low, high] = [self.median(), self.0[0], self.0[self.0.len() - 1]];
        write!(f, "{median:.digits$} ({low:.digits$} to {high:.digits$})")
    }
}
