//! From the rounds of an interleaved measurement to the figures of a row.

use tenure_benches::measure::Track;
use tenure_benches::measure::statistics::{calmest, quantile};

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
