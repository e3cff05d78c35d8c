//! From the rounds of an interleaved measurement to the figures of a row.

use std::time::Duration;

use tenure_benches::measure::statistics::{calmest, quantile};
use tenure_benches::measure::{Budget, Lane, Sample, Seat, Track, interleave};

use crate::nodes::{Meter, Numbers};
use crate::plan::Plan;

/// The figures of [`compare`].
pub(crate) const COLUMNS: [&str; 3] = ["tenure, ns", "peer, ns", "ratio"];

/// Lets `tenure` and its peer take turns on so many threads.
pub(crate) fn compare(plan: &Plan, name: &str, lanes: &[Lane<'_>; 2], threads: u64) -> [f64; 3] {
    let (rounds, budget) = if plan.test {
        (1, Budget::Operations(100))
    } else {
        (41, Budget::Time(Duration::from_millis(3)))
    };
    let tracks = interleave(lanes, threads, rounds, budget);
    Calm::new(name, &tracks).compare(&tracks[0], &tracks[1])
}

pub(crate) fn geometric_mean(ratios: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = ratios.len() as f64;
    (ratios.map(f64::ln).sum::<f64>() / count).exp()
}

impl Meter for Seat<'_> {
    type Reading = Sample;

    fn numbers(&self) -> Numbers {
        Numbers::new(self.thread, self.round)
    }

    #[inline(always)]
    fn repeat(self, operation: impl FnMut() -> bool) -> Sample {
        self.measure(operation)
    }
}

/// The calmest third of the rounds. All figures are medians over these.
pub(crate) struct Calm(Vec<usize>);

impl Calm {
    /// Panics if an operation of the measurement `name` has failed.
    pub(crate) fn new(name: &str, tracks: &[Track]) -> Self {
        for track in tracks {
            let all_succeeded = track.success_rates.iter().all(|rate| *rate >= 1.0);
            assert!(all_succeeded, "{name}: a call of {} has failed", track.name);
        }
        Self(calmest(tracks))
    }

    /// The nanoseconds of both tracks, and the time of the second over that of the first.
    pub(crate) fn compare(&self, first: &Track, second: &Track) -> [f64; 3] {
        let median = |value: &dyn Fn(usize) -> f64| {
            let values: Vec<f64> = self.0.iter().map(|round| value(*round)).collect();
            quantile(&values, 0.5)
        };
        [
            median(&|round| first.nanos[round]),
            median(&|round| second.nanos[round]),
            median(&|round| second.nanos[round] / first.nanos[round]),
        ]
    }
}
