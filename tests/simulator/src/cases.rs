//! The runs that seeds decode to.

use std::marker::PhantomData;

use tenure_test_support::effort::sample;
use tenure_test_support::seeds::{Case, Notes, bytes, simulate, variable};

use super::Subject;
use super::remote::{self, Fault, Log, Plan};
use super::script::{Acquisition, Begin, Operation, Options, Script};

/// A script of local callers, on one subject.
#[derive(Clone)]
pub struct Local(pub Script, pub Subject);

impl Case for Local {
    type Operation = Operation;

    fn run(&self) -> Notes {
        super::run(&self.0, self.1)
    }

    fn describe(&self) -> String {
        format!("{:?}, {:?}", self.1, self.0.setting)
    }

    fn operations(&mut self) -> &mut Vec<Operation> {
        &mut self.0.operations
    }

    fn without_options(operation: Operation) -> Option<Operation> {
        match operation {
            Operation::Acquire(slot, acquisition) => Some(Operation::Acquire(
                slot,
                Acquisition {
                    options: Options::default(),
                    ..acquisition
                },
            )),
            Operation::Lock(slot, begin, target, mode, waits) => Some(Operation::Lock(
                slot,
                Begin {
                    max_hold: 0,
                    ..begin
                },
                target,
                mode,
                waits,
            )),
            _ => None,
        }
    }
}

/// A plan for remote callers, on that kind of log.
pub struct Remote<L>(pub Plan, PhantomData<fn() -> L>);

impl<L> Remote<L> {
    /// The bytes of a plan, which make some 40 faults.
    const BYTES: usize = 375;

    pub fn of_seed(seed: u64) -> Self {
        Self(Plan::from_bytes(&bytes(seed, Self::BYTES)), PhantomData)
    }
}

impl<L> Clone for Remote<L> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<L: Log + 'static> Case for Remote<L> {
    type Operation = Fault;

    fn run(&self) -> Notes {
        remote::run::<L>(&self.0).0
    }

    fn describe(&self) -> String {
        format!("{:?}", self.0.setting)
    }

    fn operations(&mut self) -> &mut Vec<Fault> {
        &mut self.0.faults
    }
}

/// Runs the remote callers of each seed on that kind of log.
pub fn simulate_remote_callers<L: Log + 'static>() {
    simulate(100, &remote::events(), |seed| {
        vec![Remote::<L>::of_seed(seed)]
    });
}

/// The same with callers of semaphores in place of most others.
pub fn simulate_quotas<L: Log + 'static>() {
    let events = [
        "leader killed",
        "move to another log",
        "permits given back",
        "new value",
        "query with values",
        "grant under a set limit",
        "request above a set limit",
    ];
    simulate(40, &events, |seed| {
        let mut case = Remote::<L>::of_seed(seed);
        let setting = &mut case.0.setting;
        (setting.tenants, setting.transactions, setting.sessions) = (5, 1, 0);
        vec![case]
    });
}

/// Checks that some seeds give the same messages and tokens in each run.
pub fn assert_seeds_replay<L: Log>() {
    for seed in 0..variable("TENURE_TEST_SEEDS").map_or(sample(5), |count| count.div_ceil(20)) {
        let Remote(plan, _) = Remote::<L>::of_seed(seed);
        assert_eq!(
            remote::run::<L>(&plan),
            remote::run::<L>(&plan),
            "seed {seed}"
        );
    }
}
