//! The leases that belong to a coordinator's set. The engine takes them for single ones. So this
//! file refuses what a manager refuses for them: a renewal by token, and a hold from outside.

use super::book::ShardBook;
use super::call::HolderCall;
use crate::engine::Engine;
use crate::error::{AcquireError, Cycle};
use crate::node::stored_record::HolderKind;
use crate::queue::LockName;
use crate::types::{HolderId, Key, Mode, OwnerId};

impl ShardBook {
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

    /// False also after a transfer.
    pub(super) fn is_in_set(&self, engine: &Engine, owner: OwnerId, lease: LockName) -> bool {
        let (key, token) = lease;
        let of_owner = (key, HolderId::new(owner, 0))..=(key, HolderId::new(owner, u64::MAX));
        let mut locks =
            (self.sets.range(of_owner)).filter_map(|&(_, id)| self.record(id)?.get(key));
        locks.any(|lock| lock.token == token)
            && (engine.leases().owned_until(&engine.name(key, token))).is_some()
    }
}

impl HolderCall<'_> {
    /// Makes a reentrant request a plain one if it may enter none of its owner's leases.
    ///
    /// Fails if it would then wait for one of them.
    #[cold]
    pub(super) fn keep_out_of_groups(
        &mut self,
        book: &ShardBook,
        (key, mode): (Key, Mode),
        may_wait: bool,
    ) -> Result<(), AcquireError> {
        let engine = self.engine;
        let owner = self.id.owner();
        let options = self.queueing.as_mut().and_then(|own| own.options.as_mut());
        let Some(options) = options.filter(|options| options.conditions.is_reentrant) else {
            return Ok(());
        };
        let is_closed = |token| book.is_in_set(engine, owner, (key, token));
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
