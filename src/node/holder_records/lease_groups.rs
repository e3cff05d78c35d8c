//! The leases that belong to a coordinator's set, or to a session that has come with them from
//! another node. The engine takes them for single ones. So this file refuses what a manager refuses
//! for them: a renewal by token, and a hold from outside.

use super::book::Book;
use super::call::Call;
use crate::engine::Engine;
use crate::error::{AcquireError, Cycle};
use crate::node::stored_record::HolderKind;
use crate::queue::{LockName, SessionCore};
use crate::sync::Arc;
use crate::types::{HolderId, Key, Mode, OwnerId};

/// What a lease belongs to.
pub(super) enum LeaseGroup {
    Set,
    Session(Arc<SessionCore>),
}

impl Book {
    /// Notes a request or a lock, if its holder is a set.
    #[inline]
    pub(super) fn note_kind(&mut self, id: HolderId, key: Key, kind: HolderKind) {
        if kind == HolderKind::Set {
            self.note_set(id, key);
        }
    }

    #[inline(never)]
    fn note_set(&mut self, id: HolderId, key: Key) {
        self.sets.insert((key, id));
    }

    /// `None` also after a transfer.
    pub(super) fn group_of(
        &self,
        engine: &Engine,
        owner: OwnerId,
        lease: LockName,
    ) -> Option<LeaseGroup> {
        let (key, token) = lease;
        engine.leases().owned_until(&engine.name(key, token))?;
        let of_owner = (key, HolderId::new(owner, 0))..=(key, HolderId::new(owner, u64::MAX));
        let mut locks =
            (self.sets.range(of_owner)).filter_map(|&(_, id)| self.record(id)?.get(key));
        if locks.any(|lock| lock.token == token) {
            return Some(LeaseGroup::Set);
        }
        let session = engine.sessions().arrived_with(owner, lease);
        session.map(LeaseGroup::Session)
    }
}

impl Call<'_> {
    /// Makes a reentrant request a plain one if it may enter none of its owner's leases.
    ///
    /// Fails if it would then wait for one of them.
    #[cold]
    pub(super) fn keep_out_of_groups(
        &mut self,
        book: &Book,
        (key, mode): (Key, Mode),
        may_wait: bool,
    ) -> Result<(), AcquireError> {
        let engine = self.engine;
        let owner = self.id.owner();
        let options = self.queueing.as_mut().and_then(|own| own.options.as_mut());
        let Some(options) = options.filter(|options| options.conditions.is_reentrant) else {
            return Ok(());
        };
        let id = options.session.map(|own| HolderId::new(owner, own.number));
        let session = id.and_then(|id| engine.sessions.with_id(id));
        let is_closed = |token| match (book.group_of(engine, owner, (key, token)), &session) {
            (Some(LeaseGroup::Session(its)), Some(own)) => !Arc::ptr_eq(&its, own),
            (group, _) => group.is_some(),
        };
        let mut own = engine.leases().all_live(key, self.now);
        own.retain(|lease| self.holder.core.owns([lease.contents.token]));
        if own.is_empty() || !own.iter().all(|lease| is_closed(lease.contents.token)) {
            return Ok(());
        }
        options.conditions.is_reentrant = false;
        if may_wait && own.iter().any(|lease| !mode.is_compatible(lease.mode)) {
            let waits = [(owner, key)].into_iter().collect();
            let cycle = Box::new(Cycle { waits });
            return Err(AcquireError::Deadlock { cycle });
        }
        Ok(())
    }
}
