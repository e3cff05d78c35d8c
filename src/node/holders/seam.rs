//! The calls of the engine. [`Records`] describes them.

use std::sync::PoisonError;

use super::Holders;
use super::book::State;
use super::orders::Scope;
use crate::engine::journal::ShardCut;
use crate::engine::{Arrival, Call, Departure, Ending, Engine, Leaving, Op, Records};
use crate::error::TransactionError;
use crate::queue::{LockName, Steps, TransactionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::Wide;
use crate::types::HolderId;

impl Records<Wide> for Holders {
    fn open(&self, engine: &Engine, arrival: Arrival<'_>, open_gate: &dyn Fn()) {
        self.open_shard(engine, arrival, open_gate);
    }

    fn reshape(&self, engine: &Engine, whole: &Span, spans: &[&Span]) {
        self.reshape_books(engine, whole, spans);
    }

    fn export(&self, engine: &Engine, span: &Span, departure: Departure) -> Leaving {
        self.export_book(engine, span, departure)
    }

    fn thaw(&self, span: &Span) {
        if let Some(shard) = self.directory().get(span) {
            shard.lock().state = State::Serving;
        }
    }

    fn close(&self, engine: &Engine, span: &Span) {
        self.close_book(engine, span);
    }

    fn cut(&self, engine: &Engine, cut: &mut ShardCut<'_, Wide>) {
        if let Some(shard) = self.directory().get(cut.span) {
            shard.lock().cut(engine, cut);
        }
    }

    fn hold_ranges(&self, cut: &mut dyn FnMut()) {
        let _ranges = self.ranges.write().unwrap_or_else(PoisonError::into_inner);
        cut();
    }

    fn sweep(&self, engine: &Engine) {
        self.sweep_now(engine);
    }

    fn receive(&self, engine: &Engine, call: &Call) -> Result<u64, TransactionError> {
        self.receive_call(engine, call)
    }

    fn follow(&self, engine: &Engine, core: &TransactionCore, op: Op) {
        let id = core.id_in(&core.state.lock());
        // Each call begins by taking an abort.
        self.call_if_known(engine, id, |call| {
            if let Op::Renew(_) = op {
                call.each_record(None, |call, shard, book| {
                    if matches!(book.state, State::Left) {
                        call.note_all_away(shard, &book.records[&id], op);
                    }
                });
                call.forward(op);
            }
        });
    }

    fn abort(&self, engine: &Engine, id: HolderId) {
        // No caller asks whether it was still running.
        self.call_if_known(engine, id, |call| _ = call.abort(Scope::default()));
    }

    fn has_recovered(&self, id: HolderId) -> bool {
        let is_aborted = |end: &Arc<crate::engine::End>| matches!(end.ending, Ending::Aborted(_));
        let core = self.stripe(id).get(&id).map(|own| Arc::clone(&own.core));
        core.is_some_and(|core| core.check_running().is_ok())
            && !self.ended.of(id).iter().any(is_aborted)
    }

    fn detach(&self, engine: &Engine, core: &Arc<TransactionCore>, locks: &[(LockName, Steps)]) {
        self.detach_guard(engine, core, locks);
    }

    fn holder_of(
        &self,
        engine: &Engine,
        owner: u64,
        lock: LockName,
    ) -> Option<Arc<TransactionCore>> {
        self.find_holder(engine, owner, lock)
    }

    fn pass_on(&self, engine: &Engine, core: &TransactionCore, lock: LockName) -> bool {
        let (id, mut had_it) = (core.id_in(&core.state.lock()), false);
        self.call_if_known(engine, id, |call| had_it = call.pass_on(lock));
        had_it
    }

    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "a call has a lifetime"
    )]
    fn release_entry(&self, engine: &Engine, lock: LockName) -> bool {
        self.with_entered(engine, lock, |call| call.count_release())
            .is_some()
    }

    fn counted_token(&self, engine: &Engine, lock: LockName) -> Option<u64> {
        self.with_entered(engine, lock, |_| ())
    }

    fn add_session(&self, id: HolderId, span: &Span) -> Vec<Span> {
        let directory = self.directory();
        // Also in a shard that is exported: the request may wait there for a thaw.
        let is_new =
            |(span, shard): &&(Span, Arc<super::Shard>)| shard.lock().add_session(id, span);
        let new = directory.overlapping(span).filter(is_new);
        new.map(|(span, _)| span.clone()).collect()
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

    fn check_served(
        &self,
        engine: &Engine,
        span: Option<&Span>,
    ) -> Result<(), crate::routing::NotServed> {
        let whole = self.routing.whole();
        self.serving(engine, span.unwrap_or(&whole)).map(drop)
    }
}
