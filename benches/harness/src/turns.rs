//! The runner of all comparisons: contenders take turns, and a ratio is taken within each round,
//! where both sides met the same machine.

use serde::Serialize;

/// The kind of a contender, to choose the one to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The crate.
    Tenure,
    /// The crate by another way: single calls instead of batches, say.
    TenureOtherwise,
    /// Hand-rolled, with the crate's coarse clock.
    Coarse,
    /// A product with its own idea of time, or none.
    Product,
    /// A lower bound of the hardware.
    Floor,
}

/// The measurements of one turn. The name of each has its unit.
pub type Metrics = Vec<(&'static str, f64)>;

/// A contender at a task.
pub struct Trial<'t> {
    /// For reports.
    pub name: &'static str,
    /// For ratios.
    pub kind: Kind,
    /// Its turn in the round of that number.
    pub run: Box<dyn FnMut(u64) -> Metrics + 't>,
}

impl<'t> Trial<'t> {
    /// Boxes `run`.
    pub fn new(name: &'static str, kind: Kind, run: impl FnMut(u64) -> Metrics + 't) -> Self {
        let run = Box::new(run);
        Self { name, kind, run }
    }
}

/// The measurements of a contender.
#[derive(Clone, Debug)]
pub struct Track {
    /// Of its [`Trial`].
    pub name: &'static str,
    /// Of its [`Trial`].
    pub kind: Kind,
    /// A round may lack a metric: one without a hand-over has no latency.
    pub rounds: Vec<Metrics>,
}

impl Track {
    /// The names of its metrics, in their order.
    pub fn metrics(&self) -> Vec<&'static str> {
        let mut names = vec![];
        for (name, _) in self.rounds.iter().flatten() {
            if !names.contains(name) {
                names.push(*name);
            }
        }
        names
    }

    /// The values of a metric, in the rounds that have it.
    pub fn values(&self, metric: &str) -> Vec<f64> {
        let values = self.rounds.iter().map(|round| value(round, metric));
        values.flatten().collect()
    }

    /// Over the rounds.
    pub fn median(&self, metric: &str) -> f64 {
        quantile(&self.values(metric), 0.5)
    }

    /// The median of its values over those of `other`, each within a round.
    pub fn ratio(&self, other: &Self, metric: &str) -> f64 {
        let ratio = |(own, others)| Some(value(own, metric)? / value(others, metric)?);
        let ratios = self.rounds.iter().zip(&other.rounds).filter_map(ratio);
        quantile(&ratios.collect::<Vec<_>>(), 0.5)
    }

    /// Its median, that of `other`, and the ratio of the other's values to its own.
    pub fn beside(&self, other: &Self, metric: &str) -> [f64; 3] {
        [
            self.median(metric),
            other.median(metric),
            other.ratio(self, metric),
        ]
    }
}

fn value(round: &Metrics, metric: &str) -> Option<f64> {
    let found = round.iter().find(|(name, _)| *name == metric);
    found.map(|(_, value)| *value)
}

/// Each round gives every contender a turn, and starts with the next one.
pub fn take_turns<'t>(trials: impl IntoIterator<Item = Trial<'t>>, rounds: u64) -> Vec<Track> {
    let mut trials: Vec<_> = trials.into_iter().collect();
    let track = |trial: &Trial<'_>| Track {
        name: trial.name,
        kind: trial.kind,
        rounds: vec![],
    };
    let mut tracks: Vec<_> = trials.iter().map(track).collect();
    for round in 0..rounds {
        for turn in 0..trials.len() {
            let at = (turn + round as usize) % trials.len();
            tracks[at].rounds.push((trials[at].run)(round));
        }
    }
    tracks
}

/// The value below which that share of `values` lies. Not a number if there are none.
pub fn quantile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = (sorted.len().saturating_sub(1) as f64 * share).round();
    sorted.get(at as usize).copied().unwrap_or(f64::NAN)
}

/// The mean of ratios.
pub fn geometric_mean(ratios: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = ratios.len() as f64;
    (ratios.map(f64::ln).sum::<f64>() / count).exp()
}
