//! The details of a lock in its stored forms: its name, the time of its grant, and its client.
//!
//! A book has the first two in the lock, and the node has the clients (`node/names.rs`). So a grant
//! allocates nothing for them, and a lock that has arrived takes the same short paths as any other.

use std::time::Duration;

use super::record::{GrantTime, RecordLock};
use crate::engine::Engine;
use crate::engine::ticks::nanos;
use crate::node::stored_record::LockDetails;
use crate::types::{HolderId, Nanos, Timestamp};

impl GrantTime {
    /// The time of day, to a tick. `ttl` is that of the lock's holder.
    pub(super) fn date(self, engine: &Engine, ttl: Duration) -> Option<Nanos> {
        let time = &engine.time;
        match self {
            Self::Unknown => None,
            Self::Until(deadline) => {
                let end = time.start_of(deadline.min(time.last_tick()));
                Some(engine.date_of(end.saturating_minus(nanos(ttl))))
            }
            Self::At(date) => Some(date),
        }
    }
}

impl RecordLock {
    /// Dates a lease whose first deadline may be that of its session, or its maximum hold.
    pub(super) fn date_by(&mut self, engine: &Engine, time: impl FnOnce() -> Option<Timestamp>) {
        if matches!(self.granted, GrantTime::Until(_))
            && (self.handle.queued_code().is_some() || self.handle.is_in_session())
            && let Some(time) = time()
        {
            self.granted = GrantTime::At(engine.date_of(time));
        }
    }

    /// `id` and `ttl` are those of its holder.
    pub(super) fn details(
        &self,
        engine: &Engine,
        id: HolderId,
        ttl: Duration,
    ) -> Option<Box<LockDetails>> {
        let details = LockDetails {
            name: self.told_name().cloned(),
            granted_at: self.granted.date(engine, ttl),
            client: engine.node_state().names.lock().client_of(id).cloned(),
        };
        details.boxed()
    }

    /// Takes the details with which it has arrived.
    pub(super) fn take_details(&mut self, engine: &Engine, details: &LockDetails) {
        self.note_told(details.name.as_ref());
        self.granted = details.granted_at.map_or(GrantTime::Unknown, GrantTime::At);
        if let Some(client) = &details.client {
            engine.node_state().names.lock().note_client(client);
        }
    }
}
