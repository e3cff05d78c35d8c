//! The leases that a session keeps by key and token, since they were exported (`session/parts.rs`).

use super::LeaseHandler;
use crate::engine::seam::GuardOp;
use crate::error::SessionError;
use crate::queue::{LockName, SessionCore};
use crate::sync::Arc;
use crate::table::{GrantId, Layout, LeaseMiss, RenewalFailure};
use crate::types::{Key, Timestamp, Token};

impl<L: Layout> LeaseHandler<'_, L> {
    /// Like [`apply_to_arrived`](Self::apply_to_arrived), but fails if a lease is not here.
    #[inline]
    pub(crate) fn apply_to_moved(
        self,
        core: &SessionCore,
        op: GuardOp,
    ) -> Result<(), SessionError> {
        let shards = self.engine.shards();
        if shards.has_exported()
            && let Some(&(key, _)) = self.apply_to_arrived(core, op).last()
        {
            return Err(shards.departure(key).into());
        }
        Ok(())
    }

    /// Renews, checks or ends the leases that have moved, and are on this node. Returns the others.
    #[inline(never)]
    pub(crate) fn apply_to_arrived(self, core: &SessionCore, op: GuardOp) -> Vec<LockName> {
        let engine = self.engine;
        let mut away = vec![];
        for lease @ (key, token) in core.moved() {
            let name = engine.name(key, token);
            let now = engine.time.now();
            let shards = engine.shards();
            let applied = shards.calling(|| {
                if shards.is_exported(key) {
                    return None;
                }
                Some(self.apply_here(core, &name, op, now))
            });
            match applied {
                None => {
                    if let GuardOp::Renew(_) = op {
                        // The copy on this node is renewed too, since a thaw would make it the
                        // lease again.
                        let _ = self.apply_here(core, &name, op, now);
                    }
                    away.push(lease);
                }
                Some(Err(_)) if matches!(op, GuardOp::Close { .. }) => {
                    if shards.is_exported(key) {
                        away.push(lease);
                    }
                }
                // The shard has thawed, and the session holds the lease again.
                Some(Err(RenewalFailure::InSession)) => _ = core.book.lock().moved.remove(&lease),
                Some(Err(RenewalFailure::Ended(_))) => core.lose_moved(lease),
                Some(_) => {}
            }
        }
        away
    }

    /// Renews, checks or ends one such lease on this node.
    #[inline(never)]
    fn apply_here(
        self,
        core: &SessionCore,
        name: &GrantId,
        op: GuardOp,
        now: Timestamp,
    ) -> Result<(), RenewalFailure> {
        match op {
            GuardOp::Close { unclean } => self
                .release_session_holds(name, unclean)
                .map_err(RenewalFailure::Ended),
            _ if self.owned_until(name).is_none() => Err(RenewalFailure::Ended(LeaseMiss::Expired)),
            GuardOp::Renew(_) => self.renew_by_key(name, core.deadline(), now).map(drop),
            _ => Ok(()),
        }
    }

    /// Whether that lease is here, with a deadline of its own.
    pub(crate) fn is_imported(self, key: Key, token: Token) -> bool {
        let engine = self.engine;
        let name = engine.name(key, token);
        if engine.shards().is_exported(key) || self.owned_until(&name).is_none() {
            return false;
        }
        let in_session = engine
            .queues()
            .read_holder(&name, |holder| Some(holder.session.is_some()));
        in_session != Some(true)
    }

    /// Ends a session, and its leases on this node. Fails if it was over, or a lease has left.
    pub(crate) fn end_session(
        self,
        core: &Arc<SessionCore>,
        unclean: bool,
    ) -> Result<(), SessionError> {
        let mut book = core.book.lock();
        let has_id = book.number.is_some();
        let tick = self.engine.time.current_tick();
        if book.is_part && core.is_over(tick) {
            book.closed_late = Some(tick);
        }
        drop(book);
        let has_ended = self.engine.sessions().end(core, unclean);
        if has_id {
            self.engine.sessions().note(core);
        }
        if !has_ended {
            return Err(SessionError::Over);
        }
        self.apply_to_moved(core, GuardOp::Close { unclean })
    }
}
