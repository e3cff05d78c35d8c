//! Removes the streams that no shard needs. Each member does so when the sessions change, and calls
//! nothing at rest.
//!
//! A stream is removed if its session had ended *before* a map was read, and that map neither lists
//! the session as a member nor names its stream. No later map can name it: an entry names a new
//! stream only on top of a map that lists its session. (The first member's entry is the exception,
//! and nothing is removed before it.) So an entry that the store takes late does no harm.
//!
//! 1. In the first round after the sessions have changed, list the streams.
//! 2. In the next round, the listed streams without a session have ended: a stream is created only
//!    after its session.
//! 3. In later rounds, remove each of these as soon as the map allows it.

use std::collections::BTreeSet;
use std::mem;

use crate::node::cluster::map::Map;
use crate::node::cluster::{SessionId, Store, StoreError};

#[derive(Default)]
pub(crate) struct Sweeper {
    /// The sessions at the last listing.
    sessions: BTreeSet<SessionId>,
    listed: Vec<SessionId>,
    ended: BTreeSet<SessionId>,
}

impl Sweeper {
    /// Call it once after each read, with its result.
    pub(crate) fn sweep(
        &mut self,
        store: &dyn Store,
        map: &Map,
        sessions: &[SessionId],
    ) -> Result<(), StoreError> {
        while let Some(&stream) = self.ended.iter().find(|stream| !map.needs_stream(**stream)) {
            store.remove_stream(stream)?;
            self.ended.remove(&stream);
        }
        let sessions: BTreeSet<_> = sessions.iter().copied().collect();
        for stream in mem::take(&mut self.listed) {
            if !sessions.contains(&stream) {
                self.ended.insert(stream);
            }
        }
        if sessions != self.sessions {
            self.listed = store.streams()?;
            self.sessions = sessions;
        }
        Ok(())
    }
}
