//! Whether a series rises. Noise does not count, nor does a rise at the start after which the
//! series stays level.
//!
//! The first tenth is left out: caches fill, threads start, the allocator finds its size. Of the
//! rest the slope is that of Theil and Sen, the median of the slopes between any two points, which
//! a third of the points can't bend, whatever they are. (H. Theil, "A rank-invariant method of
//! linear and polynomial regression analysis", 1950; P. K. Sen, "Estimates of the regression
//! coefficient based on Kendall's tau", 1968.) A series counts as risen only if its last tenth is
//! higher than its second as well.

use serde::Serialize;

/// The most points of a series: more are replaced by medians of windows, since the number of slopes
/// is the square.
const WINDOWS: usize = 300;

/// The trend of a series.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Trend {
    /// The median of the second tenth.
    pub(super) from: f64,
    /// The median of the last tenth.
    pub(super) to: f64,
    /// The rise by the slope, over the run without its first tenth.
    pub(super) rise: f64,
}

impl Trend {
    /// `None` if there are fewer than ten points.
    pub(super) fn of(series: &[f64]) -> Option<Self> {
        let tenth = series.len() / 10;
        if tenth == 0 {
            return None;
        }
        let rest = &series[tenth..];
        Some(Self {
            from: median(&rest[..tenth]),
            to: median(&rest[rest.len() - tenth..]),
            rise: slope(&windows(rest, WINDOWS)),
        })
    }

    /// Whether it has risen by more than that.
    pub(super) fn exceeds(&self, tolerance: f64) -> bool {
        self.rise > tolerance && self.to - self.from > tolerance
    }
}

/// The medians of so many windows at most.
pub(super) fn windows(series: &[f64], most: usize) -> Vec<f64> {
    let width = series.len().div_ceil(most).max(1);
    series.chunks(width).map(median).collect()
}

/// The median slope over the whole length.
fn slope(points: &[f64]) -> f64 {
    let mut slopes = vec![];
    for (at, first) in points.iter().enumerate() {
        for (distance, second) in (1_u32..).zip(&points[at + 1..]) {
            slopes.push((second - first) / f64::from(distance));
        }
    }
    if slopes.is_empty() {
        return 0.0;
    }
    median(&slopes) * f64::from(points.len() as u32 - 1)
}

/// Of a series that is not empty.
pub(super) fn median(series: &[f64]) -> f64 {
    let mut sorted = series.to_vec();
    let middle = sorted.len() / 2;
    *sorted.select_nth_unstable_by(middle, f64::total_cmp).1
}

#[cfg(test)]
mod tests;
