//! Reports for metrics recorders and tracing subscribers, which are user code.
//!
//! They are kept in the thread's state, and delivered after the operation, with no lock held.

use std::fmt;
use std::sync::Arc;

use crate::error::Cycle;
use crate::events::Event;
use crate::sync::wake::call_each;
use crate::types::{Key, Nanos, Token};

/// The function by which a node reports a deadlock under its own label.
#[derive(Clone)]
#[cfg_attr(
    not(any(feature = "metrics", feature = "tracing")),
    expect(dead_code, reason = "only the features call it")
)]
pub(crate) struct NodeReport(pub(crate) Arc<dyn Fn(&Cycle) + Send + Sync>);

impl fmt::Debug for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeReport").finish_non_exhaustive()
    }
}

/// A report for recorders and subscribers.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(dead_code, reason = "each feature hears of some of it")
)]
pub(crate) enum DeferredReport {
    /// A waiting acquisition got its answer after this many nanoseconds.
    Waited(Nanos),
    /// An acquisition has left its queue with nothing.
    GaveUp,
    /// A lease has ended that was held for this many nanoseconds.
    Held(Nanos),
    Deadlock(Box<Cycle>, Option<NodeReport>),
    /// The manager stops renewing a lease, which has reached its `max_hold`.
    AutoRenewalEnded(Key, Token),
    Event(Event),
}

impl DeferredReport {
    fn deliver(&self) {
        #[cfg(feature = "metrics")]
        self.record();
        #[cfg(feature = "tracing")]
        self.trace();
        #[cfg(any(feature = "metrics", feature = "tracing"))]
        if let Self::Deadlock(cycle, Some(node)) = self {
            node.0(cycle);
        }
        let _ = self;
    }

    #[cfg(feature = "metrics")]
    fn record(&self) {
        use metrics::{counter, histogram};
        match self {
            Self::Waited(nanos) => {
                histogram!("tenure_wait_seconds").record(nanos.to_duration());
            }
            Self::GaveUp => counter!("tenure_waits_given_up_total").increment(1),
            Self::Held(nanos) => {
                histogram!("tenure_hold_seconds").record(nanos.to_duration());
            }
            Self::Deadlock(..) => counter!("tenure_deadlocks_total").increment(1),
            Self::AutoRenewalEnded(..) => counter!("tenure_keepers_given_up_total").increment(1),
            Self::Event(event) => {
                counter!("tenure_events_total", "kind" => event.kind.name()).increment(1);
            }
        }
    }

    #[cfg(feature = "tracing")]
    fn trace(&self) {
        match self {
            Self::Waited(_) | Self::GaveUp | Self::Held(_) | Self::Deadlock(_, Some(_)) => {}
            Self::Deadlock(cycle, None) => tracing::warn!(target: "tenure", %cycle, "deadlock"),
            Self::AutoRenewalEnded(key, token) => tracing::warn!(
                target: "tenure",
                %key,
                token = token.0,
                "not renewed any more: held for as long as it may"
            ),
            Self::Event(event) => tracing::debug!(
                target: "tenure",
                kind = event.kind.name(),
                key = %event.key,
                name = event.name.as_deref(),
                owner = event.owner.0,
                token = event.token.get(),
                mode = %event.mode,
            ),
        }
    }
}

/// Delivers reports to recorders and subscribers. If one of them panics, the other reports are
/// still delivered. The caller holds no lock, or has postponed user code.
pub(crate) fn deliver(reports: Vec<DeferredReport>) {
    call_each(reports, |report| report.deliver());
}
