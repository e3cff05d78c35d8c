//! Measures the rows.

use tenure_harness::measure::{Budget, Lane, interleave, keep_calmest};
use tenure_harness::turns::{Trial, take_turns};

use crate::options::Options;
use crate::rows::Row;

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
            .push(Row::new(name, operation, &keep_calmest(tracks)));
    }

    /// Measures longer tasks. The contenders take turns, so many rounds.
    pub(crate) fn trials(
        &mut self,
        name: &str,
        operation: &'static str,
        rounds: u64,
        trials: Vec<Trial<'_>>,
    ) {
        eprintln!("Measuring {name}");
        self.rows
            .push(Row::new(name, operation, &take_turns(trials, rounds)));
    }
}
