//! Measures the rows.

use tenure_benches::measure::{Budget, Kind, Lane, interleave};

use crate::options::Options;
use crate::rows::{Row, Series, series_of};

/// A contender at a task that is done once in a round: it returns its measurements.
pub(crate) struct Trial<'t> {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) run: Box<dyn FnMut(u64) -> Vec<(&'static str, f64)> + 't>,
}

/// A run.
pub(crate) struct Bench {
    pub(crate) options: Options,
    pub(crate) rows: Vec<Row>,
}

impl Bench {
    /// Whether that row is wanted.
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.options.wants_row(name)
    }

    /// Measures operations of so many threads. The contenders take turns of some milliseconds.
    pub(crate) fn slices(
        &mut self,
        name: &str,
        operation: &'static str,
        threads: u64,
        lanes: &[Lane<'_>],
    ) {
        eprintln!("Measuring {name}");
        let budget = if self.options.test {
            Budget::Operations(100)
        } else {
            Budget::Time(self.options.slice(lanes.len()))
        };
        let tracks = interleave(lanes, threads, self.options.rounds(), budget);
        self.rows
            .push(Row::new(name, operation, &series_of(&tracks)));
    }

    /// Measures longer tasks. The contenders take turns, so many rounds.
    pub(crate) fn trials(
        &mut self,
        name: &str,
        operation: &'static str,
        rounds: u64,
        mut trials: Vec<Trial<'_>>,
    ) {
        eprintln!("Measuring {name}");
        let mut series: Vec<Series> = vec![];
        for round in 0..rounds {
            for turn in 0..trials.len() {
                let index = (turn + round as usize) % trials.len();
                let trial = &mut trials[index];
                for (metric, value) in (trial.run)(round) {
                    let same =
                        |one: &&mut Series| one.contender == trial.name && one.metric == metric;
                    match series.iter_mut().find(same) {
                        Some(series) => series.values.push(value),
                        None => series.push(Series {
                            contender: trial.name,
                            kind: trial.kind,
                            metric,
                            values: vec![value],
                        }),
                    }
                }
            }
        }
        self.rows.push(Row::new(name, operation, &series));
    }
}
