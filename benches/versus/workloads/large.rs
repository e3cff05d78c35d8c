//! Tasks that each contender does once in a round, with a new table.

use tenure_harness::turns::{Kind, Metrics, Trial};

use crate::bench::Bench;
use crate::contenders::{LeaseTable, Visit, each};
use crate::options::Options;

/// Something large to do to a lease table.
pub(crate) trait Large {
    /// Fewer than for short operations, since each takes seconds.
    const ROUNDS: u64 = 3;

    /// Whether that contender can do it.
    fn suits<T: LeaseTable>(&self) -> bool;

    /// Does it to a table of that name, which `new` makes; returns the measurements.
    fn run<T: LeaseTable>(&self, name: &str, new: &impl Fn() -> T, round: u64) -> Metrics;
}

/// Adds that row if it is wanted, with each contender that is wanted.
pub(crate) fn row<L: Large>(bench: &mut Bench, name: &str, operation: &'static str, large: &L) {
    if !bench.wants(name) {
        return;
    }
    let options = &bench.options.clone();
    let mut collector = Collector {
        options,
        large,
        trials: vec![],
    };
    each(&mut collector);
    let rounds = if options.test {
        1
    } else {
        options.rounds.min(L::ROUNDS)
    };
    bench.trials(name, operation, rounds, collector.trials);
}

struct Collector<'t, L> {
    options: &'t Options,
    large: &'t L,
    trials: Vec<Trial<'t>>,
}

impl<L: Large> Visit for Collector<'_, L> {
    fn table<T: LeaseTable>(
        &mut self,
        name: &'static str,
        kind: Kind,
        new: impl Fn() -> T + 'static,
    ) {
        if self.options.wants(name) && self.large.suits::<T>() {
            let large = self.large;
            self.trials.push(Trial::new(name, kind, move |round| {
                large.run(name, &new, round)
            }));
        }
    }
}
