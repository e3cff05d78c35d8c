//! The leases that a session keeps by key and token, since they were exported (`session/by_id.rs`).

use super::LeaseHandler;
use crate::engine::seam::{Answers, Op};
use crate::error::SessionError;
use crate::queue::{Holder, SessionCore};
use crate::sync::Arc;
use crate::table::{Ended, Layout, RenewalFailure};
use crate::types::{Key, Token};

impl<L: Layout> LeaseHandler<'_, L> {
    /// Renews, checks or ends the leases that have moved. The answers are for those that are on
    /// other nodes.
    pub(crate) fn apply_to_moved(self, core: &SessionCore, op: Op) -> Arc<Answers> {
        let engine = self.engine;
        let mut away = vec![];
        for lease @ (key, token) in core.moved() {
            let name = engine.name(key, token);
            let now = engine.time.now();
            let apply = || match op {
                Op::Close { unclean } => self
                    .release_session_entries(&name, unclean)
                    .map_err(RenewalFailure::Ended),
                _ if self.owned_until(&name).is_none() => {
                    Err(RenewalFailure::Ended(Ended::Expired))
                }
                Op::Renew(_) => self.renew_by_key(&name, core.deadline(), now).map(drop),
                _ => Ok(()),
            };
            match engine
                .shards()
                .calling(|| (!engine.shards().is_exported(key)).then(apply))
            {
                None => {
                    if let Op::Renew(_) = op {
                        // Its copy, for the case of a thaw.
                        let _ = apply();
                    }
                    away.push(lease);
                }
                Some(Err(_)) if matches!(op, Op::Close { .. }) => {
                    away.extend(engine.shards().is_exported(key).then_some(lease));
                }
                // The shard has thawed, and the session holds the lease again.
                Some(Err(RenewalFailure::InSession)) => _ = core.book.lock().moved.remove(&lease),
                Some(Err(RenewalFailure::Ended(_))) => core.lose_moved(lease),
                Some(_) => {}
            }
        }
        engine.forwarding().ask(away, op, core.member())
    }

    /// Whether that lease is here, with a deadline of its own.
    pub(crate) fn is_imported(self, key: Key, token: Token) -> bool {
        let engine = self.engine;
        let name = self.engine.name(key, token);
        let in_session = |holder: &Holder| holder.session.as_ref().map(drop);
        !engine.shards().is_exported(key)
            && self.owned_until(&name).is_some()
            && engine.queues().read_holder(&name, in_session).is_none()
    }

    /// Ends a session, and its leases that have moved. Returns the answers for those, if any lease
    /// ever has.
    pub(crate) fn end_session(
        self,
        core: &Arc<SessionCore>,
        unclean: bool,
    ) -> Result<Option<Arc<Answers>>, SessionError> {
        let mut book = core.book.lock();
        let has_id = book.number.is_some();
        let is_by_id = book.is_by_id;
        let keys = (has_id && !is_by_id).then(|| book.keys());
        let tick = self.engine.time.tick_of(self.engine.time.now());
        if is_by_id && core.is_over(tick) {
            book.closed_late = Some(tick);
        }
        drop(book);
        // A guard has asked for its leases without records.
        for key in keys.into_iter().flatten() {
            self.engine.sessions().record_at(core, key, None);
        }
        // The close of a session by id may be repeated, or have come from another node.
        let has_ended = self.engine.sessions().end(core, unclean) || has_id && core.was_closed();
        if has_id {
            self.engine.sessions().note(core);
        }
        if !has_ended {
            return Err(SessionError::Over);
        }
        let close = || self.apply_to_moved(core, Op::Close { unclean });
        Ok(self.engine.shards().has_exported().then(close))
    }
}
