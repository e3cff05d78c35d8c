//! Measurements and their statistics.

use serde::Serialize;
use tenure_harness::turns::{Kind, Track, quantile};

/// One measurement of several contenders.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// For example `pair/shared/uniform/1k/2t`.
    pub(crate) name: String,
    /// A description of one operation.
    pub(crate) operation: &'static str,
    pub(crate) entries: Vec<Entry>,
}

/// One number of one contender.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) contender: &'static str,
    pub(crate) kind: Kind,
    /// The name of the number, with its unit: `ns`, for example.
    pub(crate) metric: &'static str,
    /// Over the rounds that count.
    pub(crate) median: f64,
    pub(crate) lower_quartile: f64,
    pub(crate) upper_quartile: f64,
    /// How many rounds count.
    pub(crate) rounds: usize,
    /// The median of the ratios within a round to the crate's own number.
    pub(crate) to_tenure: Option<f64>,
    /// The same to the first floor of the row.
    pub(crate) to_floor: Option<f64>,
}

impl Row {
    pub(crate) fn new(name: &str, operation: &'static str, tracks: &[Track]) -> Self {
        let entry = |track: &Track, metric| {
            let ratio = |kind| {
                let has = |other: &&Track| other.kind == kind && other.metrics().contains(&metric);
                Some(track.ratio(tracks.iter().find(has)?, metric))
            };
            let values = track.values(metric);
            Entry {
                contender: track.name,
                kind: track.kind,
                metric,
                median: quantile(&values, 0.5),
                lower_quartile: quantile(&values, 0.25),
                upper_quartile: quantile(&values, 0.75),
                rounds: values.len(),
                to_tenure: ratio(Kind::Tenure),
                to_floor: ratio(Kind::Floor),
            }
        };
        let mut entries = vec![];
        for track in tracks {
            entries.extend(
                track
                    .metrics()
                    .into_iter()
                    .map(|metric| entry(track, metric)),
            );
        }
        Self {
            name: name.to_owned(),
            operation,
            entries,
        }
    }

    pub(crate) fn of_metric(&self, metric: &str) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.iter();
        entries.filter(move |entry| entry.metric == metric)
    }
}
