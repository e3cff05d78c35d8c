//! The shards on a node, and their moves.

use super::{Series, Telemetry, TelemetryEvent};
use crate::routing::{ShardMap, ShardState, Span};

/// How a shard has come to a node, or has left it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum ShardMovement {
    Sent,
    Received,
    /// It was to leave, and has stayed.
    Cancelled,
    /// Its former owner has lost its session.
    TakenOver,
    /// This member has closed it, since its own session has ended.
    Lost,
}

/// The numbers of open and of frozen shards that overlap the span.
fn count(map: &ShardMap, span: &Span) -> (i64, i64) {
    let (mut open, mut frozen) = (0, 0);
    for record in map.overlapping(span) {
        open += i64::from(record.gate.state() == ShardState::Open);
        frozen += i64::from(record.gate.state() == ShardState::Frozen);
    }
    (open, frozen)
}

impl Telemetry {
    /// Makes a change of the gates in a span, and reports it. User code is postponed.
    #[inline]
    pub(in crate::node) fn changing_gates(
        &self,
        map: &mut ShardMap,
        span: &Span,
        change: impl FnOnce(&mut ShardMap),
    ) {
        let before = self.0.get().map(|reporter| (reporter, count(map, span)));
        change(map);
        let Some((reporter, (were_open, were_frozen))) = before else {
            return;
        };
        let (open, frozen) = count(map, span);
        if (open, frozen) != (were_open, were_frozen) {
            reporter.add(Series::OpenShards, open - were_open);
            reporter.add(Series::FrozenShards, frozen - were_frozen);
            reporter.emit(|| TelemetryEvent::ShardsChanged {
                span: span.clone(),
                open,
                frozen,
            });
        }
    }

    #[inline]
    pub(in crate::node) fn moved(&self, span: &Span, how: ShardMovement) {
        let Some(reporter) = self.0.get() else {
            return;
        };
        let series = match how {
            ShardMovement::Sent => Series::Sent,
            ShardMovement::Received => Series::Received,
            ShardMovement::Cancelled => Series::Cancelled,
            ShardMovement::TakenOver => Series::TakenOver,
            ShardMovement::Lost => Series::Lost,
        };
        reporter.count(series);
        reporter.emit(|| {
            let (span, kind) = (span.clone(), series.label());
            match how {
                ShardMovement::TakenOver | ShardMovement::Lost => {
                    TelemetryEvent::ShardFailedOver { span, kind }
                }
                ShardMovement::Sent | ShardMovement::Received | ShardMovement::Cancelled => {
                    TelemetryEvent::ShardMoved { span, kind }
                }
            }
        });
    }
}
