//! Carries out a forwarded call for the lock of a transaction.

use crate::engine::seam::Op;
use crate::error::TransactionError;
use crate::node::wire::forwarded::Call;
use crate::queue::{Phase, TransactionCore};
use crate::sync::Arc;
use crate::transaction::handler::TransactionHandler;
use crate::types::{HolderId, Key, Tick};

impl TransactionHandler<'_> {
    /// The handler for a forwarded call.
    pub(crate) fn for_call(self, call: &Call) -> Self {
        let key = call.lock.0;
        let routes = self.engine.shards().routes();
        // A raw key may have the same form. Its call goes to the key's own position.
        let in_space = key.space_of_lock().is_some()
            && routes.and_then(|routes| routes.at(key, None, |at| at == call.position))
                != Some(true);
        Self {
            in_space,
            ..self.in_part()
        }
    }

    /// The transaction with that id, if it has published a lock on the key. Takes time in the
    /// number of its owner's transactions, unless its guard is here.
    pub(crate) fn find_by_id(self, id: HolderId, key: Key) -> Option<Arc<TransactionCore>> {
        if let Some(core) = self.with_guard(id) {
            return Some(core);
        }
        let all = self.engine.transactions.of_owner(id.owner());
        all.into_iter().find(|core| {
            let state = core.state.lock();
            state.number == id.number() && state.locks.contains_key(&key)
        })
    }

    /// Carries out a call that another node has forwarded for one lock of a transaction. Returns
    /// the tick until which the lock is safe.
    pub(crate) fn receive(self, id: HolderId, call: &Call) -> Result<Tick, TransactionError> {
        let Some(core) = self.with_guard(id) else {
            return self
                .engine
                .node_state()
                .holders
                .receive_call(self.engine, call);
        };
        if let Op::Abort(by) = call.op {
            self.abort(&core, by);
            // A wound spares a transaction that is prepared.
            if core.state.lock().phase == Phase::Prepared {
                return Ok(Tick::ENDLESS);
            }
        }
        let applied = self.apply_to_lock(call.lock, call.op, Some(&core));
        // Afterwards: a wound may have released the lock just now.
        let phase = core.state.lock().phase;
        match (call.op, phase, applied) {
            (
                Op::Abort(_) | Op::Release { .. } | Op::Commit,
                _,
                Err(TransactionError::Moved { .. }),
            ) => applied,
            (Op::Abort(_), ..) => Ok(Tick::ENDLESS),
            (_, Phase::Aborted(by), _) => Err(TransactionError::Aborted { by }),
            _ => applied,
        }
    }
}
