//! The calls of the engine. [`RecordHost`] describes them.

use super::HolderRecords;
use crate::engine::Engine;
use crate::engine::seam::RecordHost;
use crate::queue::{LockName, TransactionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::Wide;
use crate::types::{HolderId, Key, Mode, OwnerId};

impl RecordHost<Wide> for HolderRecords {
    fn follow_abort(&self, engine: &Engine, core: &TransactionCore) {
        let id = core.id_in(&core.state.lock());
        // Each call begins by taking an abort.
        self.call_if_known(engine, id, |_| ());
    }

    fn detach(&self, engine: &Engine, core: &Arc<TransactionCore>, locks: &[(LockName, Mode)]) {
        self.detach_guard(engine, core, locks);
    }

    fn holder_of(
        &self,
        engine: &Engine,
        owner: OwnerId,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>> {
        self.find_holder(engine, owner, lock)
    }

    fn with_owner(&self, engine: &Engine, key: Key, owner: OwnerId, enter: &mut dyn FnMut(bool)) {
        self.while_no_coordinator_asks(engine, (key, owner), enter);
    }

    fn pass_on(&self, engine: &Engine, core: &TransactionCore, lock: LockName) -> bool {
        let id = core.id_in(&core.state.lock());
        let mut had_it = false;
        self.call_if_known(engine, id, |call| had_it = call.pass_on(lock));
        had_it
    }

    fn release_hold(&self, engine: &Engine, lock: LockName) -> bool {
        self.defer_release(engine, lock)
    }

    fn add_session(&self, id: HolderId, span: &Span) -> Vec<Span> {
        let mut new = vec![];
        // Also in a shard that is exported: the request may wait there for a thaw.
        for (span, shard) in self.directory().overlapping(span) {
            if shard.lock().add_session(id, span) {
                new.push(span.clone());
            }
        }
        new
    }

    fn serves_session(&self, id: HolderId, span: &Span) -> bool {
        let directory = self.directory();
        let mut shards = directory.overlapping(span);
        shards.any(|(_, shard)| shard.lock().sessions.contains_key(&id))
    }

    fn forget_session(&self, id: HolderId, span: &Span) {
        for (_, shard) in self.directory().overlapping(span) {
            let sessions = &mut shard.lock().sessions;
            sessions.remove(&id);
            if sessions.len() < sessions.capacity() / 4 {
                sessions.shrink_to(2 * sessions.len());
            }
        }
    }
}
