//! The level, message and fields of each event. Each has the target `tenure` and the field `node`.

use std::net::SocketAddr;

use crate::error::Cycle;
use crate::routing::Span;
use crate::types::{FencingToken, Key};

/// Defines [`Event`]. Each field is shown by its `Display`.
macro_rules! events {
    ($($event:ident $level:ident $message:literal { $($field:ident: $type:ty),* $(,)? })+) => {
        #[cfg_attr(
            not(all(feature = "network", feature = "tracing")),
            allow(dead_code, reason = "one feature makes some, and the other reads them")
        )]
        pub(super) enum Event {
            $($event { $($field: $type),* },)+
        }

        impl Event {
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
    ShardsChanged DEBUG "shards changed" { span: Span, open: i64, frozen: i64 }
    ShardMoved INFO "shard moved" { span: Span, kind: &'static str }
    ShardFailedOver WARN "shard failed over" { span: Span, kind: &'static str }
    CommitsStalled WARN "commits stalled" { seconds: f64 }
    CommitsResumed INFO "commits no longer stalled" {}
    RequestRefused DEBUG "request refused" { kind: &'static str }
    Deadlock WARN "deadlock" { cycle: Cycle }

    LeadBegan INFO "lead began" { log: u64 }
    LeadEnded INFO "lead ended" { log: u64, cause: &'static str }
    LeadTimedOut WARN "lead timed out" { log: u64 }

    Joined INFO "member joined" {}
    TermLapsed WARN "term lapsed" {}
    TermResumed INFO "term resumed" {}
    Stopped INFO "member stopped" { cause: &'static str }
    Failed ERROR "member failed" { error: String }
    PeerJoined INFO "peer joined" { address: String }
    PeerLeft INFO "peer left" { address: String }
    PeerLost WARN "peer lost" { address: String }
    StoreFailed WARN "store call failed" { error: String }

    RequestRetried TRACE "request repeated" { cause: &'static str }
    RequestFailed DEBUG "request failed" { error: &'static str }
    LockLost WARN "lock lost" { cause: &'static str, owner: u64, key: Key, token: FencingToken }

    Accepted DEBUG "connection accepted" { from: SocketAddr, peer: String }
    ConnectionRefused WARN "connection refused" { from: SocketAddr, reason: &'static str }
    Connected INFO "connected" { address: String }
    ConnectionFailed WARN "connection failed" { error: String }
    MessageDropped DEBUG "message dropped" { reason: &'static str }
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
