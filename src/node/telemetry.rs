//! A node's reports to the `metrics` and `tracing` facades. `docs/operators/monitoring.md` lists
//! them.
//!
//! | file | job |
//! |---|---|
//! | this file | the handle, and the way of a report to the user's code |
//! | `series.rs`, `events.rs` | the names, labels and descriptions of metrics; those of events |
//! | `recorder.rs` | the handles that the recorder has given to one node |
//! | `sampler.rs` | the alarm that measures a stall while it lasts |
//! | `shards.rs`, `journals.rs`, `logs.rs`, `members.rs`, `calls.rs` | the reports, by subject |
//! | `connections.rs`, `groups.rs` | those of the network; those of a group's member |
//!
//! # Rules
//!
//! 1. *Without the features, a report compiles to nothing.* Its state is in an [`IfOn`], which is
//!    empty then. An argument that takes work is a closure.
//! 2. *Recorders and subscribers are the user's code.* A caller holds no lock, or has called
//!    `postpone`. Their panics reach no caller.
//! 3. *A gauge changes by differences*, unless it is an age. So postponed reports may arrive in any
//!    order, and a node that is dropped late takes nothing from a successor with the same label.
//! 4. *A node at rest sets no alarm*, unless it is a member of a cluster.
//!
//! A grant, a renewal and a release report nothing. Each delta takes one more reading of the clock.

mod calls;
#[cfg(feature = "network")]
mod connections;
mod events;
#[cfg(feature = "group")]
mod groups;
mod journals;
mod logs;
mod members;
mod recorder;
mod sampler;
mod series;
mod shards;

use std::sync::Arc;

#[cfg(feature = "network")]
pub(super) use self::connections::{ConnectionProbe, ConnectionRefusal, Unsent};
use self::events::TelemetryEvent;
#[cfg(feature = "group")]
pub(super) use self::groups::GroupProbe;
pub(super) use self::journals::{BacklogProbe, UncommittedChanges};
pub(super) use self::logs::{LogProbe, ReplicaStanding, ReportedRole};
pub(super) use self::members::{MapCounts, MemberProbe, ReportedStatus, StoreFailure};
use self::recorder::Recorder;
pub(super) use self::sampler::SampleSource;
use self::sampler::Sampler;
use self::series::Series;
pub(super) use self::shards::ShardMovement;
use crate::engine::Engine;
use crate::sync::wake::{catch_panic, run_unless_postponed};

/// A value that exists only with the feature `metrics` or `tracing`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IfOn<T> {
    #[cfg(any(feature = "metrics", feature = "tracing"))]
    value: T,
    #[cfg(not(any(feature = "metrics", feature = "tracing")))]
    value: [std::marker::PhantomData<T>; 0],
}

#[cfg(any(feature = "metrics", feature = "tracing"))]
#[expect(
    clippy::unnecessary_wraps,
    reason = "without the features it is `None`"
)]
impl<T> IfOn<T> {
    #[inline]
    pub(super) fn new(make: impl FnOnce() -> T) -> Self {
        Self { value: make() }
    }

    #[inline]
    fn get(&self) -> Option<&T> {
        Some(&self.value)
    }

    #[inline]
    fn get_mut(&mut self) -> Option<&mut T> {
        Some(&mut self.value)
    }
}

#[cfg(not(any(feature = "metrics", feature = "tracing")))]
impl<T> IfOn<T> {
    #[inline(always)]
    pub(super) fn new(_: impl FnOnce() -> T) -> Self {
        Self { value: [] }
    }

    #[inline(always)]
    fn get(&self) -> Option<&T> {
        let [] = self.value;
        None
    }

    #[inline(always)]
    fn get_mut(&mut self) -> Option<&mut T> {
        let [] = self.value;
        None
    }
}

/// The handle by which the parts of one node report. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Telemetry(IfOn<Arc<NodeReporter>>);

#[cfg(not(any(feature = "metrics", feature = "tracing")))]
const _: () = assert!(size_of::<(Telemetry, LogProbe, MemberProbe, BacklogProbe)>() == 0);

struct NodeReporter {
    label: Box<str>,
    recorder: Recorder,
    sampler: Sampler,
}

impl Telemetry {
    /// Registers the series of the node with that label, which calls the recorder.
    pub(super) fn new(engine: &Engine, label: &str) -> Self {
        let telemetry = Self(IfOn::new(|| {
            Arc::new(NodeReporter {
                label: label.into(),
                recorder: Recorder::register(label, series::is_of_node),
                sampler: Sampler::new(engine),
            })
        }));
        telemetry.follow_deadlocks(engine);
        telemetry
    }

    /// Takes the node's share out of all gauges. The node was dropped.
    #[inline]
    pub(super) fn close(&self) {
        if let Some(reporter) = self.0.get() {
            reporter.record_commits();
            reporter.deliver(|reporter| reporter.recorder.close());
        }
    }
}

impl NodeReporter {
    /// Runs the user's code now, or when the thread's locks are free. Only the latter allocates.
    fn deliver(self: &Arc<Self>, report: impl FnOnce(&Self) + 'static) {
        let reporter = Arc::clone(self);
        run_unless_postponed(move || catch_panic(|| report(&reporter)));
    }

    /// Adds to a counter, or to a gauge.
    fn add(self: &Arc<Self>, series: Series, amount: i64) {
        if cfg!(feature = "metrics") && amount != 0 {
            self.deliver(move |reporter| reporter.recorder.add(series, amount));
        }
    }

    fn count(self: &Arc<Self>, series: Series) {
        self.add(series, 1);
    }

    /// Moves one unit from a gauge to another.
    fn shift(self: &Arc<Self>, from: Option<Series>, to: Option<Series>) {
        if from != to {
            from.inspect(|&from| self.add(from, -1));
            to.inspect(|&to| self.add(to, 1));
        }
    }

    /// Makes the event only if there is a subscriber.
    fn emit(self: &Arc<Self>, event: impl FnOnce() -> TelemetryEvent) {
        if events::has_subscriber() {
            let event = event();
            self.deliver(move |reporter| event.trace(&reporter.label));
        }
    }
}

impl Engine {
    #[cfg(any(feature = "metrics", feature = "tracing"))]
    #[inline]
    pub(super) fn telemetry(&self) -> &Telemetry {
        &self.node_state().telemetry
    }

    /// It does not look up the node's state: the compiler would keep that call.
    #[cfg(not(any(feature = "metrics", feature = "tracing")))]
    #[expect(clippy::unused_self, reason = "the features need it")]
    #[inline(always)]
    pub(super) fn telemetry(&self) -> &Telemetry {
        &Telemetry(IfOn { value: [] })
    }
}

/// A count as the amount of a gauge.
fn amount(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
