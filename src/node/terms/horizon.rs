//! The terms of single shards, on a node that was built with them.
//!
//! The record of a shard has the end of its term. Slow paths read that. Fast paths read only the
//! *horizon*: the first end among the shards whose gates let grants through
//! (`engine/ticks/term.rs`). A renewal changes the record alone. At the horizon an alarm stops the
//! gates of the shards that have lapsed, and moves the horizon on. Until then, all grants take the
//! slow path.
//!
//! - The shard *has a term*, and its gate lets grants through. It lapses by the clock.
//! - It *has lapsed*, and the alarm has not fired. The gate is the same, but the horizon has
//!   passed. The alarm stops the shard, or it is renewed.
//! - It *is stopped*, and its gate refuses with `AuthorityLost`. A renewal lowers the horizon to
//!   its term if necessary, and *then* opens the gate.
//!
//! A renewal holds the read lock of the map, and the other two changes hold its write lock.
//!
//! A transaction trusts its locks until the horizon that it has last seen. So a horizon that falls
//! is an intervention for all owners, *before* the gate opens. A transaction that gets a lock
//! through that gate finds it after the grant.

use crate::node::handler::NodeHandler;
use crate::routing::{RoutedShard, ShardError, ShardState, Span};
use crate::types::{Epoch, Tick, Timestamp};

impl NodeHandler<'_> {
    /// Lets a shard grant until that reading. An earlier one than its present term changes nothing.
    pub(crate) fn extend_term(self, span: &Span, until: Timestamp) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        let engine = self.engine;
        let time = &engine.time;
        let end = time.tick_of(until).min(time.last_tick());
        let map = self.routes.map();
        let record = map.get(span, &[ShardState::Open, ShardState::Frozen])?;
        if !time.has_shard_terms() {
            return Err(ShardError::NoShardTerms);
        }
        let old = record.extend_term(end);
        let is_stopped = record.is_stopped;
        drop(map);
        let tick = time.tick_of(time.precise_now());
        if end <= tick || !is_stopped && old > tick {
            return Ok(());
        }
        self.routes.change(span, |map| {
            map.update(span, |record| {
                self.lower_horizon(record.term());
                record.is_stopped = false;
            });
        });
        engine.authority().watch_term(end);
        engine.authority().serve_after_lapse(Some(span));
        Ok(())
    }

    /// Called under the write lock of the map, before a gate opens whose term ends at that tick.
    fn lower_horizon(self, end: Tick) {
        let time = &self.engine.time;
        let end = time.start_of(end);
        if time.set_horizon(|old| old.min(end)) {
            self.engine.interventions.count_for_all();
        }
    }

    /// Stops the gates of the shards whose terms are over at that tick. Returns whether there were
    /// any, and the next end.
    pub(crate) fn stop_lapsed(self, tick: Tick) -> (bool, Tick) {
        let time = &self.engine.time;
        self.routes.stop_lapsed(tick, |next| {
            let reading = next.map_or(Timestamp::MAX, |next| time.start_of(next));
            time.set_horizon(|_| reading);
        })
    }

    /// The end of the node's term or of the shard's own, whichever comes first.
    pub(in crate::node) fn end_of_terms(self, record: &RoutedShard) -> Tick {
        let time = &self.engine.time;
        let own = if time.has_shard_terms() {
            record.term()
        } else {
            Tick::ENDLESS
        };
        time.safe_tick().min(own)
    }

    /// Ends the leases of a shard that gets this epoch during a lapse, unless it is the very next
    /// one. Another node may have had an epoch in between.
    pub(crate) fn end_if_superseded(self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        let map = self.routes.map();
        let record = map.get(span, &[ShardState::Open])?;
        let time = &self.engine.time;
        let end = self.end_of_terms(record);
        // A shard that has had no term yet has only imported leases.
        let is_superseded =
            (Tick(1)..=time.tick_of(time.now())).contains(&end) && epoch > record.gate.epoch() + 1;
        let has_journal = record.journal.is_some();
        drop(map);
        if is_superseded && has_journal {
            // The journal would ship the end of locks that are durable.
            return Err(ShardError::NoAuthority);
        }
        if is_superseded {
            let keys = self.scan(std::slice::from_ref(span), true)?.concat();
            self.engine.authority().expire(&keys, Some(span), end);
        }
        Ok(())
    }
}
