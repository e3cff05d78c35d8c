//! How far the streams of all members have come, so that a member notices one that has got shorter.
//!
//! A stream only grows, until it is removed as a whole. So the store has lost records if
//!
//! - a stream ends below a number that it had before, or
//! - it is gone, and a map that was read *after* that still needs it (`sweeper.rs`).
//!
//! A member knows the end of its own stream exactly, and those of the others as of its last check.
//! A takeover checks after it has read the dead member's stream. So it never serves less than this
//! member has seen there.

use parking_lot::Mutex;

use crate::node::cluster::map::Map;
use crate::node::cluster::{SessionId, Store, StoreError};
use crate::types::SlabMap;

/// The number of each stream's last record. No other lock is taken under this one.
#[derive(Default)]
pub(crate) struct StreamEnds(Mutex<SlabMap<SessionId, u64>>);

/// The streams that had records, and have none now.
pub(crate) struct EmptiedStreams(Vec<SessionId>);

impl StreamEnds {
    /// Records that the store has had that record.
    pub(crate) fn note(&self, stream: SessionId, number: u64) {
        let mut ends = self.0.lock();
        let end = ends.entry(stream).or_default();
        *end = number.max(*end);
    }

    /// Asks the store for the ends of all known streams, and of those of the map's members.
    pub(crate) fn check(&self, store: &dyn Store, map: &Map) -> Result<EmptiedStreams, StoreError> {
        for (member, _) in map.servers() {
            self.note(*member, 0);
        }
        let mut known = Vec::new();
        for (&stream, &end) in &*self.0.lock() {
            known.push((stream, end));
        }
        let ends = store.stream_ends(&known)?;
        let mut gone = Vec::new();
        for ((stream, known), end) in known.into_iter().zip(ends) {
            if end >= known {
                self.note(stream, end);
            } else if end == 0 {
                gone.push(stream);
            } else {
                return Err(StoreError::RolledBack);
            }
        }
        Ok(EmptiedStreams(gone))
    }

    /// Ends a check with a map that was read after it. Forgets the streams that are not needed.
    pub(crate) fn conclude(
        &self,
        EmptiedStreams(gone): EmptiedStreams,
        map: &Map,
        sessions: &[SessionId],
    ) -> Result<(), StoreError> {
        if gone.into_iter().any(|stream| map.needs_stream(stream)) {
            return Err(StoreError::RolledBack);
        }
        self.0
            .lock()
            .retain(|stream, _| sessions.contains(stream) || map.needs_stream(*stream));
        Ok(())
    }
}
