//! The calls of the engine. [`Records`] describes them.

use super::Holders;
use super::book::State;
use crate::engine::Engine;
use crate::engine::seam::{Op, Records};
use crate::queue::{LockName, Steps, TransactionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::Wide;
use crate::types::{HolderId, Key, OwnerId};

impl Records<Wide> for Holders {
    fn follow(&self, engine: &Engine, core: &TransactionCore, op: Op) {
        let id = core.id_in(&core.state.lock());
        // Each call begins by taking an abort.
        self.call_if_known(engine, id, |call| {
            if let Op::Renew(_) = op {
                call.each_record(None, |call, shard, book| {
                    if matches!(book.state, State::Left) {
                        call.note_all_moved(shard, &book.records[&id], op);
                    }
                });
                call.forward(op);
            }
        });
    }

    fn abort(&self, engine: &Engine, id: HolderId) {
        self.call_if_known(engine, id, |call| {
            call.abort_records(None, &[]);
            call.forward(Op::Abort(None));
        });
    }

    fn detach(&self, engine: &Engine, core: &Arc<TransactionCore>, locks: &[(LockName, Steps)]) {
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
