//! All contenders side by side, in the same condition.

use std::ops::Range;

use tenure_harness::measure::{Lane, Sample, Seat};
use tenure_harness::turns::Kind;

use crate::contenders::{LeaseTable, Visit, each, granted};
use crate::options::Options;
use crate::tasks::{Held, Task};

/// The condition that the tables are in before anything is measured.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    /// Keys that were held once and are not any more.
    pub(crate) seen: Range<u64>,
    /// Keys that are held all the time.
    pub(crate) held: Range<u64>,
}

/// One thread's part of a slice of any task.
type Run = dyn Fn(&Task, Seat<'_>) -> Sample + Sync;

/// One contender in its condition.
pub(crate) struct Entrant {
    name: &'static str,
    kind: Kind,
    can: fn(&Task) -> bool,
    run: Box<Run>,
}

/// The lanes of the contenders that can do that task.
pub(crate) fn lanes(entrants: &[Entrant], task: Task) -> Vec<Lane<'_>> {
    let able = entrants.iter().filter(|entrant| (entrant.can)(&task));
    able.map(|entrant| {
        Lane::new(entrant.name, entrant.kind, move |seat| {
            (entrant.run)(&task, seat)
        })
    })
    .collect()
}

/// The contenders that are wanted, in that condition.
pub(crate) fn field(options: &Options, condition: &Condition) -> Vec<Entrant> {
    let mut builder = Builder {
        options,
        condition,
        entrants: vec![],
    };
    each(&mut builder);
    builder.entrants
}

struct Builder<'f> {
    options: &'f Options,
    condition: &'f Condition,
    entrants: Vec<Entrant>,
}

impl Visit for Builder<'_> {
    fn table<T: LeaseTable>(
        &mut self,
        name: &'static str,
        kind: Kind,
        new: impl Fn() -> T + 'static,
    ) {
        self.server(name, kind, || Some(new()));
    }

    fn server<T: LeaseTable>(
        &mut self,
        name: &'static str,
        kind: Kind,
        new: impl Fn() -> Option<T>,
    ) {
        let Condition { seen, held } = self.condition;
        if !self.options.wants(name) || held.end - held.start > T::MOST_HELD {
            return;
        }
        let Some(table) = new() else { return };
        if T::KEEPS_ENTRIES {
            for key in seen.clone() {
                let lease = granted(&table, key);
                let released = table.release(lease);
                assert!(released, "{key} was released before");
            }
        }
        let grant = |key| {
            let lease = granted(&table, key);
            let token = T::token(&lease);
            table.keep(lease);
            token
        };
        let tokens: Vec<u64> = held.clone().map(grant).collect();
        let held = Held {
            first: held.start,
            tokens,
        };
        self.entrants.push(Entrant {
            name,
            kind,
            can: Task::suits::<T>,
            run: Box::new(move |task, seat| task.run(&table, &held, seat)),
        });
    }
}
