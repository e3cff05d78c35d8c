//! The level, message and fields of each event. Each has the target `tenure` and the field `node`.
//!
//! The values of `kind`, `cause`, `reason` and of a request's `error` are those of the metrics in
//! `series.rs`. There are no spans, since a request's work moves between the threads that bring its
//! messages. The events of a manager have no `node`, and are in `engine/report.rs`.

use std::net::SocketAddr;

use crate::error::Cycle;
use crate::routing::Span;
use crate::types::{FencingToken, Key};

/// Defines [`TelemetryEvent`]. Each field is shown by its `Display`.
macro_rules! events {
    ($($event:ident $level:ident $message:literal { $($field:ident: $type:ty),* $(,)? })+) => {
        #[cfg_attr(
            not(all(feature = "network", feature = "tracing")),
            allow(dead_code, reason = "one feature makes some, and the other reads them")
        )]
        pub(super) enum TelemetryEvent {
            $($event { $($field: $type),* },)+
        }

        impl TelemetryEvent {
            /// Runs the subscriber.
            pub(super) fn trace(&self, node: &str) {
                #[cfg(feature = "tracing")]
                match self {
                    $(Self::$event { $($field),* } => tracing::event!(
                        target: "tenure",
                        tracing::Level::$level,
                        node,
                        $($field = %$field,)*
                        $message
                    ),)+
                }
                let _ = (self, node);
            }
        }
    };
}

events! {
    // Shards have opened, frozen, closed, split or merged. The span now has so many.
    ShardsChanged DEBUG "shards changed" { span: Span, open: i64, frozen: i64 }
    // It was sent or received, or its move was cancelled.
    ShardMoved INFO "shard moved" { span: Span, kind: &'static str }
    // It was taken over, or lost.
    ShardFailedOver WARN "shard failed over" { span: Span, kind: &'static str }
    // The commit lag has reached 3 s.
    CommitsStalled WARN "commits stalled" { seconds: f64 }
    // The changes have committed, or the leadership has ended.
    CommitsResumed INFO "commits no longer stalled" {}
    // The node is at its limit of pending requests.
    RequestRefused DEBUG "request refused" { kind: &'static str }
    // The victim has waited on this node.
    Deadlock WARN "deadlock" { cycle: Cycle }

    // The replica's claim has committed.
    LeadBegan INFO "lead began" { log: u64 }
    LeadEnded INFO "lead ended" { log: u64, cause: &'static str }
    // Its log has committed nothing in time, so it has closed its shards.
    LeadTimedOut WARN "lead timed out" { log: u64 }

    // It has its first term.
    Joined INFO "member joined" {}
    // It grants nothing until its term resumes.
    TermLapsed WARN "term lapsed" {}
    TermResumed INFO "term resumed" {}
    // The cause is `left` or `dropped`.
    Stopped INFO "member stopped" { cause: &'static str }
    // It has stopped for good.
    Failed ERROR "member failed" { error: String }
    PeerJoined INFO "peer joined" { address: String }
    // Another member has called `leave`.
    PeerLeft INFO "peer left" { address: String }
    // Another member's registration has ended: it has crashed, or is partitioned.
    PeerLost WARN "peer lost" { address: String }
    // The members have ended the session of that one, which may be this one, before its term.
    Evicted WARN "member evicted" { address: String }
    StoreFailed WARN "store call failed" { error: String }

    // Each retry of the coordinator.
    RequestRetried TRACE "request repeated" { cause: &'static str }
    RequestFailed DEBUG "request failed" { error: &'static str }
    LockLost WARN "lock lost" { cause: &'static str, owner: u64, key: Key, token: FencingToken }

    // The listener has admitted the node with the label `peer`.
    Accepted DEBUG "connection accepted" { from: SocketAddr, peer: String }
    // Once a second at most for each reason, so that strangers can't fill the log.
    ConnectionRefused WARN "connection refused" { from: SocketAddr, reason: &'static str }
    // The system has given the listener no connection, as when the process has no file left. Once a
    // second at most.
    AcceptFailed WARN "accept failed" { error: String }
    Connected INFO "connected" { address: String }
    // An outbound connection has ended or was not made. A listener that shuts down causes no event.
    // Neither do further failures in a row, but for a first refusal.
    ConnectionFailed WARN "connection failed" { error: String }
    MessageDropped DEBUG "message dropped" { reason: &'static str }
    CertificateReloaded INFO "certificate reloaded" {}
    // The former one stays in use.
    CertificateNotReloaded WARN "certificate not reloaded" { error: String }
    // It is in the last sixth of its lifetime, and in its last 30 days.
    CertificateEnding WARN "certificate expires soon" { reason: String }
    // It has expired, or is not valid yet.
    CertificateInvalid WARN "certificate not valid" { reason: String }
}

/// Whether any subscriber may want events. It runs none of them.
#[inline]
pub(super) fn has_subscriber() -> bool {
    #[cfg(feature = "tracing")]
    return tracing::level_filters::LevelFilter::current()
        != tracing::level_filters::LevelFilter::OFF;
    #[cfg(not(feature = "tracing"))]
    false
}
