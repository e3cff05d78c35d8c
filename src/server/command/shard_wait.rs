//! Decides whether a command waits for its shard instead of failing.
//!
//! A shard moves within a second. Many clients don't retry a release or a renewal after an error,
//! so a short wait keeps their locks usable through a rollout.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::error::CommandError;
use crate::server::keyspace::LOG_BEHIND;
use crate::server::router::{MOVING, NOT_SERVED};

/// The commands of a connection wait for this time in all, since those for other shards wait behind
/// them. It is below the timeouts of the recipes.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// After this time without a shard that moves, a connection may wait again.
const RECOVERY: Duration = Duration::from_secs(1);

/// The time during which one connection has found shards moving.
#[derive(Debug, Default)]
pub(super) struct ShardWait(Option<Range<Instant>>);

impl ShardWait {
    /// Whether a command with this error is tried again in a moment.
    pub(super) fn waits_after(&mut self, error: &CommandError) -> bool {
        if error.0 != MOVING && error.0 != NOT_SERVED {
            return error.0 == LOG_BEHIND;
        }
        let now = Instant::now();
        let start = match &self.0 {
            Some(outage) if now - outage.end < RECOVERY => outage.start,
            _ => now,
        };
        self.0 = Some(start..now);
        now - start < MAX_WAIT
    }
}
