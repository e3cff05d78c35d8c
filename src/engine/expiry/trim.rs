//! Drops the leftovers of keys that are no longer in use: their names (`table/pins.rs`), and their
//! entries in a node's index (`table/shard_index.rs`).
//!
//! Each new key causes a check of old ones, which is enough while new keys come. This file covers
//! an engine that has become idle. All keys are checked when the table has shrunk, when a shard has
//! closed, or on request. A name that was kept for a moved lease goes at its tick.
//!
//! The thread that turns the wheel does a share in each turn, so that no expiry waits long. It
//! first ends any resize: until then the table can't tell cheaply whether a key is in use.

use super::ExpiryHandler;
use crate::table::{GROUPS_PER_CALL, Layout};
use crate::types::{Tick, Timestamp};

impl<L: Layout> ExpiryHandler<'_, L> {
    /// Asks for a check of all keys, if most are not in use.
    pub(crate) fn begin_trim(self) {
        let leases = usize::try_from(self.engine.threads.totals().leases).unwrap_or(0);
        self.engine.table.begin_names_trim(leases);
        self.engine.table.begin_index_trim(leases);
        if self.trim_due() == Some(Tick::ZERO) {
            self.engine.timers.wake_driver();
        }
    }

    /// The tick at which [`trim_some`](Self::trim_some) next has something to do.
    pub(in crate::engine) fn trim_due(self) -> Option<Tick> {
        if self.engine.table.wants_index_trim() {
            return Some(Tick::ZERO);
        }
        self.engine.table.names_due()
    }

    /// Does a share of the work that is due at the clock reading `now`. False if there is none.
    pub(in crate::engine) fn trim_some(self, now: Timestamp) -> bool {
        let engine = self.engine;
        let tick = engine.time.tick_of(now);
        if self.trim_due().is_none_or(|due| due > tick) {
            return false;
        }
        engine.with_cold(now, |thread| {
            if !engine.table.help_resize(thread, GROUPS_PER_CALL) {
                engine.table.catch_up(thread);
                engine.table.trim_names(tick);
                engine.table.trim_index(thread);
            }
        });
        true
    }

    /// Checks all keys now.
    pub(in crate::engine) fn trim_keys(self) {
        self.begin_trim();
        let now = self.engine.time.now();
        while self.trim_some(now) {}
    }
}
